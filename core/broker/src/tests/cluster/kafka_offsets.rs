//! Kafka's committed offsets across vnodes, in outages, and beside native members.

use peer::Message;
use types::collections::SortedSet;
use wire::request::Subject;

use super::kafka_groups::{ask, coordinator, group_name, join, request, start_group};
use super::members::{as_member, fetch_page};
use super::remote_positions::{OUTSIDER, cluster_with_outsider};
use super::*;
use crate::api::kafka::Exchange;
use crate::api::kafka::groups::{Committer, GroupError, GroupOp, GroupReply};
use crate::api::kafka::offsets::{self, CommittedOffset};

const STORED: GroupReply = GroupReply::OffsetsChanged { partitions: 4 };

fn topic() -> TopicName {
    TopicName::new(b"t").unwrap()
}

/// Native requests ask the Kafka coordinator only if some node has the port.
pub(super) fn cluster_with_kafka_port() -> Cluster {
    with_kafka_port(cluster_with_outsider())
}

pub(super) fn with_kafka_port(mut cluster: Cluster) -> Cluster {
    let ctx = &mut cluster.nodes[0].node.ctx;
    ctx.rt.config.kafka.address = Some("n0:9092".into());
    ctx.emit(crate::runtime::InternalEvent::ClusterChanged);
    let node = ctx.rt.config.node;
    cluster.wait_until("every node knows of the port", |cluster| {
        cluster.nodes.iter().all(|it| it.node.ctx.meta.cluster().kafka_address(node, 0).is_some())
    });
    cluster
}

/// Commits `offset` in all four partitions of `t`.
fn commit_of(group: &str, offset: i64) -> Request {
    commit_on(topic(), group, offset)
}

fn commit_on(topic: TopicName, group: &str, offset: i64) -> Request {
    let by = Committer {
        member: "".into(),
        instance: None,
        generation: -1,
        knows_member_epochs: true,
        leader_epoch: None,
        topic_id: None,
        transaction: None,
    };
    let offsets = (0..4).map(|partition| (partition, CommittedOffset::new(offset))).collect();
    request(group, GroupOp::Commit { by, topic, offsets })
}

pub(super) fn commit_offset(cluster: &mut Cluster, group: &str, offset: i64) -> GroupReply {
    ask(cluster, coordinator(cluster, group), commit_of(group, offset))
}

/// Returns the leader of the topic's vnode, and a group at offset 1 that another node coordinates.
pub(super) fn cluster_with_remote_coordinator() -> (Cluster, usize, String) {
    with_remote_coordinator(cluster_with_outsider())
}

pub(super) fn with_remote_coordinator(cluster: Cluster) -> (Cluster, usize, String) {
    let mut cluster = with_kafka_port(cluster);
    cluster.reshard(4);
    cluster.advance(Duration::from_secs(5));
    let leader = cluster.leader(cluster.nodes[0].node.ctx.meta.vnode_for_name(&topic())).unwrap();
    let group = (0..100).map(|it| format!("g{it}")).find(|it| coordinator(&cluster, it) != leader).unwrap();
    assert_eq!(commit_offset(&mut cluster, &group, 1), STORED);
    (cluster, leader, group)
}

fn query(group: &str, is_named: bool) -> Request {
    let topics = is_named.then(|| [(topic(), SortedSet::from([0]))].into());
    offsets::Request::Fetch { group: group_name(group), topics }.into()
}

/// `None` for an error. Panics if the reply says that there is no offset.
fn offset_in(reply: Reply) -> Option<i64> {
    let offsets::Reply::Fetched(fetched) = offsets::Request::reply(reply)? else { panic!() };
    Some(fetched.topics["t"][&0].offset)
}

#[test]
fn query_loads_no_topic_and_fails_rather_than_miss_a_commit() {
    let mut cluster = cluster_with_outsider();
    let stale = (coordinator(&cluster, "g") + 1) % 3;
    cluster.isolate(stale);
    assert_eq!(commit_offset(&mut cluster, "g", 3), STORED);
    for is_named in [true, false] {
        assert_eq!(offset_in(cluster.call(stale, query("g", is_named))), None);
        assert_eq!(offset_in(cluster.call(OUTSIDER, query("g", is_named))), Some(3));
    }
    assert!(cluster.nodes[OUTSIDER].node.ctx.meta.topic_by_name(&topic()).is_none());
}

#[test]
fn offsets_follow_their_topic_and_the_vnode_that_it_has_left_does_not_answer() {
    let mut cluster = cluster_with_outsider();
    let groups = ["a", "b", "c", "d"];
    groups.iter().for_each(|group| assert_eq!(commit_offset(&mut cluster, group, 1), STORED));
    cluster.hold(|from, _, message| from == OUTSIDER && matches!(message, Message::Job { .. }));
    let late = [true, false].map(|is_named| cluster.nodes[OUTSIDER].send(query("a", is_named)));
    let has_moved = [8, 16, 32].into_iter().any(|vnodes| {
        cluster.reshard(vnodes);
        cluster.nodes[0].node.ctx.meta.vnode_for_name(&topic()) != FIRST_VNODE
    });
    assert!(has_moved);
    cluster.release();
    cluster.advance(Duration::from_secs(2));
    assert_eq!(late.map(|id| offset_in(cluster.nodes[OUTSIDER].reply(id).unwrap())), [None, Some(1)]);
    for (node, group) in groups.into_iter().enumerate() {
        assert_eq!(offset_in(cluster.call(node, query(group, true))), Some(1));
        assert_eq!(commit_offset(&mut cluster, group, 2), STORED);
        assert_eq!(offset_in(cluster.call(node, query(group, false))), Some(2));
    }
}

#[test]
fn native_members_start_at_kafka_offsets_and_block_a_reset() {
    let mut cluster = cluster_with_kafka_port();
    assert_eq!(commit_offset(&mut cluster, "far", i64::MAX), STORED);
    let beyond = Request::Fetch(Fetch { group: name("far"), ..fetch("t") });
    assert_eq!(cluster.call(OUTSIDER, beyond), failed(Reason::PositionBeyondEnd));

    assert_eq!(commit_offset(&mut cluster, "g", 2), STORED);
    assert_eq!(fetch_page(&mut cluster, OUTSIDER, &as_member("a")).values.len(), 32);
    assert_eq!(commit_offset(&mut cluster, "g", 0), GroupReply::Failed(GroupError::UnknownMember));
    start_group(&mut cluster, "g");
    let reply =
        cluster.call(OUTSIDER, wire::Request::Explain(Subject::Group { topic: name("t"), group: name("g") }));
    assert!(
        matches!(&reply, Reply::Ok(Payload::Explanation(it)) if it.cause == "mixed_protocols"),
        "{reply:?}"
    );
    let reply = cluster.call(OUTSIDER, wire::Request::GroupProgress { topic: name("t"), group: name("g") });
    let Reply::Ok(Payload::GroupProgress(progress)) = reply else { panic!("{reply:?}") };
    assert_eq!(progress.state, wire::response::GroupState::Stalled);
}

#[test]
fn kafka_members_without_a_commit_are_counted_and_not_called_stalled() {
    let mut cluster = cluster_with_kafka_port();
    start_group(&mut cluster, "g");
    let explain = wire::Request::Explain(Subject::Group { topic: name("t"), group: name("g") });
    let Reply::Ok(Payload::Explanation(it)) = cluster.call(OUTSIDER, explain) else { panic!() };
    assert_eq!(it.cause, "no_commit_yet");
    assert!(it.facts.iter().any(|(name, value)| name == "members" && value != "0"), "{it:?}");
}

#[test]
fn group_is_described_but_not_deleted_while_its_kafka_coordinator_is_silent() {
    let mut cluster = cluster_with_kafka_port();
    assert_eq!(commit_offset(&mut cluster, "g", 2), STORED);
    cluster.hold(|_, _, message| matches!(message, Message::KafkaGroup { .. }));
    let delete = wire::Request::DeleteGroup { topic: name("t"), group: name("g"), force: false };
    let describe = wire::Request::DescribeGroup { topic: name("t"), group: name("g") };
    let ids = [delete, describe].map(|request| cluster.nodes[OUTSIDER].send(request));
    cluster.time_out_held();
    let [deleted, reply] = ids.map(|id| cluster.await_reply(OUTSIDER, id));
    assert_eq!(deleted, failed(Reason::Unavailable));
    assert!(matches!(reply, Reply::Ok(Payload::Group(_))), "{reply:?}");
}

#[test]
fn connected_kafka_coordinator_is_not_called_unreachable() {
    let (mut cluster, leader, group) = cluster_with_remote_coordinator();
    cluster.hold(|_, _, message| matches!(message, Message::KafkaGroup { .. }));
    let subject = Subject::Group { topic: name("t"), group: Some(group.into()) };
    let request = cluster.nodes[leader].send(wire::Request::Explain(subject));
    cluster.time_out_held();
    let explanation = super::explain::as_explanation(cluster.await_reply(leader, request));
    assert_eq!(explanation.cause, "coordinator_not_responding", "{explanation:?}");
}

#[test]
fn coordinator_that_has_lost_its_quorum_sends_no_commit_and_acknowledges_none() {
    for (was_sent, stored) in [(false, 1), (true, 2)] {
        let (mut cluster, leader, group) = cluster_with_remote_coordinator();
        let old = coordinator(&cluster, &group);
        let sent = was_sent.then(|| {
            cluster.hold(|_, _, message| matches!(message, Message::OffsetCommit(_)));
            let id = cluster.nodes[old].send(commit_of(&group, 2));
            cluster.wait_until("the commit is in flight", |cluster| !cluster.held.is_empty());
            cluster.release();
            id
        });
        cluster.hold(move |from, _, it| from == old && matches!(it, Message::Raft(_) | Message::RaftBulk(_)));
        let id = sent.unwrap_or_else(|| cluster.nodes[old].send(commit_of(&group, 2)));
        cluster.advance(Duration::from_secs(6));
        assert_eq!(cluster.nodes[old].reply(id), Some(GroupReply::Failed(GroupError::NotCoordinator).into()));
        assert_eq!(offset_in(cluster.call(leader, query(&group, true))), Some(stored));
    }
}

#[test]
fn delayed_commit_does_not_undo_a_deletion() {
    let (mut cluster, leader, group) = cluster_with_remote_coordinator();
    let node = coordinator(&cluster, &group);
    cluster.hold(|_, _, message| matches!(message, Message::OffsetCommit(_)));
    let id = cluster.nodes[node].send(commit_of(&group, 2));
    let delete =
        wire::Request::DeleteGroup { topic: name("t"), group: Some(group.clone().into()), force: false };
    assert_eq!(cluster.call(leader, delete), Reply::DONE);
    cluster.release();
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.nodes[node].reply(id), Some(GroupReply::Failed(GroupError::Unavailable).into()));
    assert_eq!(commit_offset(&mut cluster, &group, 3), STORED);
}

#[test]
fn delayed_deletion_of_a_group_undoes_no_later_commit() {
    for is_retried in [true, false] {
        let mut cluster = cluster_with_kafka_port();
        assert_eq!(commit_offset(&mut cluster, "g", 1), STORED);
        let delete = wire::Request::DeleteGroup { topic: name("t"), group: name("g"), force: false };
        cluster.hold(|from, _, message| from == OUTSIDER && matches!(message, Message::Propose(_)));
        let delayed = cluster.nodes[OUTSIDER].send(delete.clone());
        cluster.wait_until("the deletion is in flight", |cluster| !cluster.held.is_empty());
        if is_retried {
            assert_eq!(cluster.call(0, delete), Reply::DONE);
        }
        assert_eq!(commit_offset(&mut cluster, "g", 2), STORED);
        cluster.release();
        assert_eq!(cluster.await_reply(OUTSIDER, delayed), failed(Reason::Unavailable));
        assert_eq!(offset_in(cluster.call(0, query("g", true))), Some(2));
    }
}

#[test]
fn delayed_deletion_of_offsets_leaves_the_next_group_alone() {
    let (mut cluster, leader, group) = cluster_with_remote_coordinator();
    let node = coordinator(&cluster, &group);
    cluster.hold(|_, _, message| matches!(message, Message::OffsetCommit(_)));
    let delete = GroupOp::DeleteOffsets { topic: topic(), partitions: (0..4).collect() };
    cluster.nodes[node].send(request(&group, delete.clone()));
    cluster.wait_until("the deletion is in flight", |cluster| !cluster.held.is_empty());
    cluster.hold = None;
    assert_eq!(ask(&mut cluster, node, request(&group, delete)), STORED);
    assert_eq!(commit_offset(&mut cluster, &group, 2), STORED);
    assert_eq!(deliver_commit(&mut cluster, leader, &group), [Some(2); 2]);
}

#[test]
fn deletion_keeps_consumers_out_across_a_failover_until_it_ends_or_is_abandoned() {
    let mut cluster = cluster_with_outsider();
    let old = coordinator(&cluster, "g");
    assert_eq!(commit_offset(&mut cluster, "g", 1), STORED);
    let groups = ["g", "rowless"];
    for group in groups {
        let reply = ask(&mut cluster, old, request(group, GroupOp::BeginDelete));
        assert!(matches!(reply, GroupReply::Described { .. }), "{reply:?}");
    }
    cluster.isolate(old);
    let next = |it: &Cluster| {
        let has_loaded =
            |at: usize, group| it.nodes[at].node.kafka_groups.group(&group_name(group)).is_some();
        (0..3).find(|at| *at != old && groups.into_iter().all(|group| has_loaded(*at, group)))
    };
    cluster.wait_until("another node coordinates", |it| next(it).is_some());
    let new = next(&cluster).unwrap();
    for group in groups {
        for attempt in [request(group, join(Default::default())), commit_of(group, 2)] {
            assert_eq!(ask(&mut cluster, new, attempt), GroupReply::Failed(GroupError::Unavailable));
        }
    }
    assert_eq!(ask(&mut cluster, new, request("rowless", GroupOp::Delete)), GroupReply::Done);
    assert_eq!(ask(&mut cluster, new, commit_of("rowless", 2)), STORED);
    cluster.advance(Duration::from_secs(45));
    assert_eq!(ask(&mut cluster, new, commit_of("g", 2)), STORED);
}

#[test]
fn member_joins_only_after_an_accepted_deletion_of_offsets() {
    let (mut cluster, _, group) = cluster_with_remote_coordinator();
    let node = coordinator(&cluster, &group);
    cluster.nodes[node].node.ctx.rt.config.set_period("group.initial.rebalance.delay.ms", Duration::ZERO);
    cluster.hold(|_, _, message| matches!(message, Message::OffsetCommit(_)));
    let delete = GroupOp::DeleteOffsets { topic: topic(), partitions: [0].into() };
    let deletion = cluster.nodes[node].send(request(&group, delete));
    cluster.wait_until("the deletion is in flight", |cluster| !cluster.held.is_empty());
    let joining = cluster.nodes[node].send(request(&group, join(Default::default())));
    cluster.advance(Duration::from_millis(500));
    assert_eq!(cluster.nodes[node].reply(joining), None);
    cluster.release();
    assert_eq!(cluster.await_reply(node, deletion), STORED.into());
    let joined = crate::api::kafka::groups::Request::reply(cluster.await_reply(node, joining));
    assert!(matches!(joined, Some(GroupReply::Joined(_))), "{joined:?}");
}

fn time_until_expiry(cluster: &mut Cluster, group: &str) -> Option<Duration> {
    let request = wire::Request::GroupProgress { topic: name("t"), group: Some(group.to_owned().into()) };
    let Reply::Ok(Payload::GroupProgress(progress)) = cluster.call(OUTSIDER, request) else { panic!() };
    progress.headroom.offsets_ms().map(Duration::from_millis)
}

#[test]
fn expiry_of_a_lagging_group_is_forecast_from_its_last_member_and_then_reported() {
    const RETENTION: Duration = Duration::from_secs(100);
    let (mut cluster, _, group) = cluster_with_remote_coordinator();
    // Each clock has started at the same reading when its node joined, and the forecast compares two of them.
    let wall = cluster.nodes[0].wall;
    for node in &mut cluster.nodes {
        node.wall = wall;
        node.node.ctx.rt.config.set_period("kafka.group.retention.ms", RETENTION);
    }
    let member = start_group(&mut cluster, &group);
    cluster.advance(Duration::from_secs(30));
    assert_eq!(time_until_expiry(&mut cluster, &group), None, "it has a member");

    let node = coordinator(&cluster, &group);
    ask(&mut cluster, node, request(&group, GroupOp::Leave(vec![(member, None)])));
    let left = time_until_expiry(&mut cluster, &group).unwrap();
    assert!(left.abs_diff(RETENTION) < Duration::from_secs(2), "{left:?}");
    cluster.advance(Duration::from_secs(40));
    let leader = cluster.leader(cluster.nodes[0].node.ctx.meta.vnode_for_name(&topic())).unwrap();
    let swept = cluster.nodes[leader].node.groups.group_lags();
    let passed = left - Duration::from_millis(swept.groups[0].progress.headroom.ms().unwrap());
    assert!((20..=40).contains(&passed.as_secs()), "{passed:?}");
    let subject = Subject::Group { topic: name("t"), group: Some(group.clone().into()) };
    let explanation = super::explain::as_explanation(cluster.call(OUTSIDER, wire::Request::Explain(subject)));
    let cause = explanation.facts.iter().find(|(name, _)| name == "headroom_cause");
    assert!(cause.is_some_and(|(_, value)| value == "offsets_expiry"), "{explanation:?}");

    // The searches for expired groups have set their timers under the default retention.
    cluster.advance(Duration::from_secs(700));
    let expiries = cluster.nodes.iter().flat_map(|node| &node.log_events).filter_map(|event| match event {
        LogEvent::OffsetsExpired { lag, .. } => Some(*lag),
        _ => None,
    });
    assert_eq!(Vec::from_iter(expiries), [36]);
}

/// Returns the groups whose offsets have expired, in that order, each with its lag.
fn expire_idle_groups(cluster: &mut Cluster) -> Vec<(String, u64)> {
    // One search makes the coordinator forget the group, and the next one finds its offsets.
    cluster.advance(Duration::from_secs(1300));
    let events = std::mem::take(&mut cluster.nodes[0].log_events);
    Vec::from_iter(events.into_iter().filter_map(|event| match event {
        LogEvent::OffsetsExpired { group, lag, .. } => Some((group, lag)),
        _ => None,
    }))
}

#[test]
fn lagging_group_outlasts_the_retention_unless_the_table_is_crowded_or_an_operator_has_chosen_it() {
    const DAY_MS: u64 = 86_400_000;
    let mut cluster = with_kafka_port(Cluster::with_nodes(1));
    cluster.succeed(0, create("t"));
    assert_eq!(cluster.call(0, produce("t", &["a", "b", "c"])), produced(3));
    for (group, offset) in [("old", 1), ("newer", 2), ("done", 3)] {
        assert_eq!(commit_offset(&mut cluster, group, offset), GroupReply::OffsetsChanged { partitions: 1 });
        cluster.advance(Duration::from_secs(1));
    }
    cluster.nodes[0].wall.0 += 8 * DAY_MS;
    assert_eq!(expire_idle_groups(&mut cluster), [("done".to_owned(), 0)]);
    assert_eq!(offset_in(cluster.call(0, query("old", true))), Some(1));

    let ctx = &mut cluster.nodes[0].node.ctx;
    let key = crate::groups::GroupKey {
        topic: ctx.meta.topic(&Bytes::from_static(b"t")).unwrap(),
        group: group_name("old"),
    };
    let (_, bytes) = ctx.positions.position_load(&ctx.meta, &key).unwrap();
    ctx.rt.config.position_bytes_max = 2 * bytes as usize;
    assert_eq!(expire_idle_groups(&mut cluster), [("old".to_owned(), 2)]);

    cluster.nodes[0].node.ctx.rt.config.set("kafka.group.retention.ms", 7 * DAY_MS);
    assert_eq!(expire_idle_groups(&mut cluster), [("newer".to_owned(), 1)]);
}

#[test]
fn group_keeps_its_offsets_in_all_topics_while_one_has_a_lag_or_does_not_answer() {
    use crate::admin::group_backlog::IsCaughtUp;
    use crate::jobs::calls::Call;

    const DAY_MS: u64 = 86_400_000;
    let mut cluster = with_kafka_port(Cluster::with_nodes(3));
    cluster.reshard(4);
    cluster.advance(Duration::from_secs(5));
    let name_of = |topic: &str| TopicName::new(topic.as_bytes()).unwrap();
    let leader_of =
        |topic: &str| cluster.leader(cluster.nodes[0].node.ctx.meta.vnode_for_name(&name_of(topic)));
    let mut names = (0..100).map(|it| format!("t{it}"));
    let other: &'static str = names.find(|it| leader_of(it) != leader_of("t")).unwrap().leak();
    for topic in ["t", other] {
        cluster.succeed(0, create(topic));
        assert_eq!(cluster.call(0, produce(topic, &["a", "b", "c"])), produced(3));
    }
    for (group, topic, offset) in
        [("behind", "t", 3), ("behind", other, 1), ("done", "t", 3), ("done", other, 3)]
    {
        let node = coordinator(&cluster, group);
        let reply = ask(&mut cluster, node, commit_on(name_of(topic), group, offset));
        assert_eq!(reply, GroupReply::OffsetsChanged { partitions: 1 });
    }
    let wall = cluster.nodes[0].wall.0 + 8 * DAY_MS;
    for node in &mut cluster.nodes {
        node.wall.0 = wall;
    }
    let expired = |cluster: &Cluster| {
        let events = cluster.nodes.iter().flat_map(|node| &node.log_events);
        Vec::from_iter(events.filter_map(|event| match event {
            LogEvent::OffsetsExpired { group, .. } => Some(group.clone()),
            _ => None,
        }))
    };

    cluster.hold(|_, _, message| matches!(message, Message::Job { kind, .. } if *kind == IsCaughtUp::KIND));
    cluster.advance(Duration::from_secs(1300));
    assert!(!cluster.held.is_empty());
    cluster.time_out_held();
    cluster.advance(Duration::from_secs(10));
    assert_eq!(expired(&cluster), Vec::<String>::new());

    cluster.hold = None;
    cluster.time_out_held();
    cluster.advance(Duration::from_secs(1300));
    assert_eq!(expired(&cluster), ["done", "done"]);
    assert_eq!(offset_in(cluster.call(0, query("behind", true))), Some(3));
}

#[test]
fn no_node_lets_a_native_client_move_the_offsets_of_a_running_kafka_group() {
    let (mut cluster, leader, group) = cluster_with_remote_coordinator();
    let group: &'static str = group.leak();
    let member = start_group(&mut cluster, group);
    start_group(&mut cluster, "uncommitted");
    let cursor = fetch_page(&mut cluster, 0, &Fetch { max: 1000, ..fetch("t") }).cursor;
    for node in 0..=OUTSIDER {
        assert_eq!(cluster.call(node, commit("t", group, &cursor)), failed(Reason::KafkaGroupActive));
        let create = wire::Request::CreateGroup(wire::request::ResetGroup {
            topic: name("t"),
            group: name("uncommitted"),
            cursor: None,
            source_group: name(group),
            force: false,
            dry_run: false,
        });
        assert_eq!(cluster.call(node, create), failed(Reason::AlreadyExists));
    }
    assert_eq!(offset_in(cluster.call(leader, query(group, true))), Some(1));

    let node = coordinator(&cluster, group);
    ask(&mut cluster, node, request(group, GroupOp::Leave(vec![(member, None)])));
    assert_eq!(cluster.call(OUTSIDER, commit("t", group, &cursor)), Reply::DONE);
    assert!(offset_in(cluster.call(leader, query(group, true))) > Some(1));
}

#[test]
fn native_commit_waits_for_a_silent_kafka_coordinator_and_never_passes_without_it() {
    let (mut cluster, leader, group) = cluster_with_remote_coordinator();
    let cursor = fetch_page(&mut cluster, 0, &Fetch { max: 1000, ..fetch("t") }).cursor;
    // A node's messages to itself cannot be held.
    let [running, new] = [("r", OUTSIDER), ("n", leader)].map(|(prefix, node)| -> &'static str {
        let mut names = (0..100).map(|it| format!("{prefix}{it}"));
        names.find(|it| coordinator(&cluster, it) != node).unwrap().leak()
    });
    assert_eq!(cluster.call(OUTSIDER, commit("t", running, &cursor)), Reply::DONE);
    let group: &'static str = group.leak();
    let mut commit_during_silence = |node: usize, group: &'static str, timeouts: u32| {
        cluster.hold(|_, _, message| matches!(message, Message::KafkaGroup { .. }));
        let id = cluster.nodes[node].send(commit("t", group, &cursor));
        for _ in 0..timeouts {
            cluster.advance(Duration::from_millis(100));
            cluster.time_out_held();
        }
        cluster.hold = None;
        cluster.await_reply(node, id)
    };
    for (node, group) in [(OUTSIDER, running), (leader, new), (leader, group)] {
        assert_eq!(commit_during_silence(node, group, 3), failed(Reason::Unavailable), "{group}");
    }
    for (node, group) in [(OUTSIDER, running), (leader, new)] {
        assert_eq!(commit_during_silence(node, group, 1), Reply::DONE, "{group}");
    }
}

/// Sends a commit of offset 2, and holds back its first or second attempt.
fn delay_commit(cluster: &mut Cluster, group: &str, attempts: usize) {
    let node = coordinator(cluster, group);
    for attempt in 0..attempts {
        if attempt == 0 {
            cluster.nodes[node].send(commit_of(group, 2));
        } else {
            cluster.release();
        }
        cluster.hold(|_, _, message| matches!(message, Message::OffsetCommit(_)));
        cluster.wait_until("the commit is in flight", |cluster| !cluster.held.is_empty());
    }
    cluster.hold = None;
}

/// Delivers the delayed commit, and returns the offset of partition 0 before and after.
fn deliver_commit(cluster: &mut Cluster, leader: usize, group: &str) -> [Option<i64>; 2] {
    let stored = |cluster: &Cluster| {
        let meta = &cluster.nodes[leader].node.ctx.meta;
        let (id, _) = meta.topic_by_name(&topic()).unwrap();
        meta.state_for(id).committed_offset(id, &group_name(group), 0).map(|it| it.offset)
    };
    let before = stored(cluster);
    cluster.release();
    cluster.advance(Duration::from_millis(500));
    [before, stored(cluster)]
}

fn commit_natively(cluster: &mut Cluster, topic: &'static str, group: &str, max: u32) {
    let cursor = fetch_page(cluster, 0, &Fetch { max, ..fetch(topic) }).cursor;
    assert_eq!(cluster.call(0, commit(topic, group.to_owned().leak(), &cursor)), Reply::DONE);
}

#[test]
fn delayed_commit_undoes_no_later_write() {
    let (mut cluster, leader, group) = cluster_with_remote_coordinator();
    let node = coordinator(&cluster, &group);
    delay_commit(&mut cluster, &group, 1);
    assert_eq!(commit_offset(&mut cluster, &group, 0), STORED);
    assert_eq!(deliver_commit(&mut cluster, leader, &group), [Some(0); 2]);

    // As OffsetDelete does, and then as DeleteGroups does where the group has no row.
    for partitions in [(0..4).collect(), SortedSet::new()] {
        delay_commit(&mut cluster, &group, 1);
        let delete = GroupOp::DeleteOffsets { topic: topic(), partitions };
        assert_eq!(ask(&mut cluster, node, request(&group, delete)), STORED);
        assert_eq!(deliver_commit(&mut cluster, leader, &group), [None; 2]);
    }

    for attempts in [1, 2] {
        commit_natively(&mut cluster, "t", &group, 1);
        delay_commit(&mut cluster, &group, attempts);
        cluster.nodes[node].node.ctx.emit(crate::runtime::InternalEvent::ClientDisconnected(ConnectionId(1)));
        cluster.advance(Duration::from_millis(200));
        commit_natively(&mut cluster, "t", &group, 1000);
        let [native, after] = deliver_commit(&mut cluster, leader, &group);
        assert!(native > Some(2) && after == native, "{native:?} became {after:?}");
    }

    let pipelined = [3, 4, 5].map(|offset| cluster.nodes[node].send(commit_of(&group, offset)));
    pipelined.into_iter().for_each(|id| assert_eq!(cluster.await_reply(node, id), STORED.into()));
    assert_eq!(offset_in(cluster.call(leader, query(&group, true))), Some(5));
}

#[test]
fn empty_group_is_only_for_the_consumers_of_its_topics() {
    let mut cluster = cluster_with_outsider();
    let owner = Permissions::default();
    let stranger = Permissions { produce: true, ..Permissions::default() };
    assert_eq!(cluster.call(0, create("u")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("u", &["a"])), produced(1));
    for (user, topic) in [(owner, "t"), (stranger, "u")] {
        let username = Some(user_with(user).into());
        let operation = name("consume");
        let grant = wire::request::Acl { username, operation, pattern: name(topic) };
        assert_eq!(cluster.call(0, wire::Request::GrantAcl(grant)), Reply::DONE);
    }
    let node = coordinator(&cluster, "left");
    let member = start_group(&mut cluster, "left");
    ask(&mut cluster, node, request("left", GroupOp::Leave(vec![(member, None)])));
    assert_eq!(commit_offset(&mut cluster, "restored", 1), STORED);
    ask(&mut cluster, node, request("restored", GroupOp::BeginDelete));
    assert_eq!(ask(&mut cluster, node, request("restored", GroupOp::Delete)), GroupReply::Done);
    for (topic, group) in [("t", "native"), ("u", "left"), ("u", "restored")] {
        commit_natively(&mut cluster, topic, group, 1);
    }
    // The next coordinator knows only what was stored.
    cluster.isolate(node);
    let next = |it: &Cluster| {
        (0..3).find(|at| *at != node && it.nodes[*at].node.kafka_groups.epoch(&group_name("left")).is_some())
    };
    cluster.wait_until("another node coordinates", |it| next(it).is_some());
    cluster.advance(Duration::from_secs(5));
    let node = next(&cluster).unwrap();
    for group in ["left", "restored", "native"] {
        let own = commit_on(TopicName::new(b"u").unwrap(), group, 1);
        for attempt in [request(group, join(Default::default())), own] {
            let reply = cluster.call_as(node, stranger, attempt);
            assert_eq!(reply, GroupReply::Failed(GroupError::Denied).into(), "{group}");
        }
    }
    for group in ["left", "restored", "native", "new"] {
        let pipelined = [2, 3].map(|offset| cluster.nodes[node].send_as(owner, commit_of(group, offset)));
        pipelined.into_iter().for_each(|id| assert_eq!(cluster.await_reply(node, id), STORED.into()));
        assert_eq!(offset_in(cluster.call(node, query(group, true))), Some(3));
    }
    // A census without answers does not show that a name is free.
    cluster.hold(|_, _, message| matches!(message, Message::Raft(_) | Message::RaftBulk(_)));
    let broker = &mut cluster.nodes[node];
    let found = std::sync::Arc::default();
    let topic = group_name("new").coordinator_topic();
    let group =
        (0..9999).map(|it| format!("g{it}")).find(|it| group_name(it).coordinator_topic() == topic).unwrap();
    let id = broker.send_as(stranger, request(&group, join(Default::default())));
    let user = user_with(stranger).into();
    broker.node.ctx.emit(crate::runtime::InternalEvent::GroupTopicsFound(group_name(&group), user, found));
    assert_eq!(cluster.await_reply(node, id), GroupReply::Failed(GroupError::Unavailable).into());
}

#[test]
fn offsets_in_the_trash_keep_strangers_out_of_their_group() {
    let mut cluster = cluster_with_outsider();
    let owner = Permissions::default();
    let stranger = Permissions { produce: true, ..Permissions::default() };
    for (user, topic) in [(owner, "t"), (stranger, "u")] {
        let username = Some(user_with(user).into());
        let operation = name("consume");
        let grant = wire::request::Acl { username, operation, pattern: name(topic) };
        cluster.succeed(0, wire::Request::GrantAcl(grant));
    }
    let node = coordinator(&cluster, "restored");
    assert_eq!(commit_offset(&mut cluster, "restored", 1), STORED);
    ask(&mut cluster, node, request("restored", GroupOp::BeginDelete));
    assert_eq!(ask(&mut cluster, node, request("restored", GroupOp::Delete)), GroupReply::Done);
    cluster.succeed(node, super::deletion::delete());
    let reply = cluster.call_as(node, stranger, request("restored", join(Default::default())));
    assert_eq!(reply, GroupReply::Failed(GroupError::Denied).into());
    cluster.succeed(node, super::trash::undelete());
    assert_eq!(cluster.call_as(node, owner, commit_of("restored", 2)), STORED.into());
}

#[test]
fn any_node_shows_native_members_to_those_who_may_see_their_topic() {
    let mut cluster = cluster_with_kafka_port();
    fetch_page(&mut cluster, 0, &as_member("a"));
    let query = || Request::from(offsets::Request::NativeMembers(Some([group_name("g")].into())));
    let members = [(types::MemberName::new(b"a").unwrap(), [(topic(), (0..4).collect())].into())].into();
    let all = offsets::Reply::NativeMembers([(group_name("g"), members)].into());
    assert_eq!(cluster.call(OUTSIDER, query()), all.into());
    let none = offsets::Reply::NativeMembers([].into());
    assert_eq!(cluster.call_as(OUTSIDER, Permissions::default(), query()), none.into());
}

#[test]
fn one_users_queries_leave_room_for_those_of_others() {
    let mut cluster = cluster_with_outsider();
    assert_eq!(commit_offset(&mut cluster, "g", 3), STORED);
    cluster.hold(|_, _, message| matches!(message, Message::Job { .. }));
    let ids = Vec::from_iter((0..700).map(|_| cluster.nodes[OUTSIDER].send(query("g", true))));
    cluster.advance(Duration::from_millis(10));
    assert_eq!(cluster.nodes[OUTSIDER].reply(ids[699]), Some(failed(Reason::Overloaded)));
    cluster.hold = None;
    let consumer = Permissions { consume: true, ..Permissions::default() };
    assert_eq!(offset_in(cluster.call_as(OUTSIDER, consumer, query("g", true))), Some(3));
}

#[test]
fn outsider_lists_the_states_of_more_groups_than_fit_a_page() {
    let mut cluster = cluster_with_outsider();
    let groups = Vec::from_iter((10..20).map(|number| format!("{number}{}", "g".repeat(30_000))));
    for group in &groups {
        assert_eq!(commit_offset(&mut cluster, group, 1), STORED);
    }
    cluster.advance(Duration::from_secs(20));
    let mut from = None;
    let mut listed: Vec<wire::response::GroupRow> = Vec::new();
    for has_next in [true, false] {
        let reply = cluster.call(OUTSIDER, wire::Request::ListGroupStates { topic: None, group: None, from });
        let Reply::Ok(Payload::GroupRows(page)) = reply else { panic!("{reply:?}") };
        assert_eq!(page.next.is_some(), has_next);
        from = page.next.map(Box::new);
        listed.extend(page.rows);
    }
    assert!(listed.iter().map(|row| &row.group[..]).eq(groups.iter().map(String::as_bytes)));
    assert!(listed.iter().all(|row| row.members == Some(0) && row.progress.as_ref().unwrap().lag > 0));
}
