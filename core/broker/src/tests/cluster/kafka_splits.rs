//! Where a Kafka group continues in the partitions without a commit, after its topic has split or was replaced.

use super::kafka_groups::{admin_client, ask, coordinator, group_name, request, start_group};
use super::*;
use crate::api::kafka::Exchange;
use crate::api::kafka::consumer_groups::Heartbeat;
use crate::api::kafka::fetch as fetch_api;
use crate::api::kafka::groups::{Change, Committer, GroupError, GroupOp, GroupReply, Identity};
use crate::api::kafka::offsets::{self, CommittedOffset};
use crate::api::kafka::transactions::{IdDigest, InTransaction};

fn topic() -> TopicName {
    TopicName::new(b"t").unwrap()
}

fn run(cluster: &mut Cluster, group: &str, op: GroupOp) -> GroupReply {
    let reply = ask(cluster, coordinator(cluster, group), request(group, op));
    assert!(!matches!(reply, GroupReply::Failed(_)), "{reply:?}");
    reply
}

fn start_kip_848_group(cluster: &mut Cluster, group: &str) -> Heartbeat {
    subscribe(cluster, group, &["t"])
}

/// Returns the new member's next heartbeat.
fn subscribe(cluster: &mut Cluster, group: &str, topics: &[&str]) -> Heartbeat {
    let topics = Some(topics.iter().map(|it| TopicName::new(it.as_bytes()).unwrap()).collect());
    let rebalance_timeout_ms = Some(60_000);
    let beat = Heartbeat {
        client: admin_client(),
        topics,
        rebalance_timeout_ms,
        owned: Some([].into()),
        ..Heartbeat::default()
    };
    let GroupReply::Member(member) = run(cluster, group, GroupOp::ConsumerHeartbeat(beat)) else { panic!() };
    assert!(!member.assignment.unwrap().is_empty());
    Heartbeat {
        member: Identity { id: member.member, instance: None },
        epoch: member.epoch,
        ..Heartbeat::default()
    }
}

/// What OffsetFetch answers for partitions 0 to 2.
fn offsets_of(cluster: &mut Cluster, node: usize, group: &str) -> [i64; 3] {
    offsets_in(cluster, node, group, "t")
}

fn offsets_in(cluster: &mut Cluster, node: usize, group: &str, topic: &str) -> [i64; 3] {
    offsets_on(cluster, (node, 9), group, topic)
}

fn offsets_on(cluster: &mut Cluster, (node, connection): (usize, u64), group: &str, topic: &str) -> [i64; 3] {
    let topics = Some([(TopicName::new(topic.as_bytes()).unwrap(), (0..3).collect())].into());
    let request = Request::from(offsets::Request::Fetch { group: group_name(group), topics });
    let reply = call_on(cluster, node, connection, request);
    let Some(offsets::Reply::Fetched(fetched)) = offsets::Request::reply(reply) else { panic!() };
    assert_eq!(fetched.topics.len(), 1);
    [0, 1, 2].map(|partition| fetched.topics[topic].get(&partition).map_or(-1, |it| it.offset))
}

#[test]
fn only_groups_that_ran_across_a_split_restart_at_the_first_offset() {
    let mut cluster = Cluster::with_nodes(3);
    let old = coordinator(&cluster, "a");
    let all = |it: &mut Cluster| ["a", "b", "c", "d"].map(|group| offsets_of(it, (old + 1) % 3, group));
    assert_eq!(cluster.call(old, create("t")), Reply::DONE);
    start_group(&mut cluster, "a");
    start_kip_848_group(&mut cluster, "b");
    assert_eq!(all(&mut cluster), [[-1; 3]; 4]);

    cluster.call(old, split(0));
    start_kip_848_group(&mut cluster, "c");
    start_group(&mut cluster, "d");
    let expected = [[0, 0, -1], [0, 0, -1], [-1; 3], [-1; 3]];
    assert_eq!(all(&mut cluster), expected);
    cluster.isolate(old);
    cluster.advance(Duration::from_secs(10));
    assert_eq!(all(&mut cluster), expected);
    let logged = cluster.nodes[(old + 1) % 3].log_events.iter().filter(
        |it| matches!(it, LogEvent::KafkaGroup { change, .. } if matches!(**change, Change::Rewound { .. })),
    );
    assert_eq!(logged.count(), 2);

    cluster.call((old + 1) % 3, split(2));
    cluster.advance(Duration::from_secs(2));
    assert_eq!(all(&mut cluster), [[0; 3]; 4]);
}

#[test]
fn transaction_that_read_before_a_forced_split_cannot_commit_one_half() {
    let mut cluster = Cluster::with_nodes(1);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, wire::Request::PinTopic { topic: name("t"), pinned: true }), Reply::DONE);
    let producer = super::transactions::Client::new(&mut cluster, "x").producer;
    let send_offset = |cluster: &mut Cluster, group: &str, member: &Identity, generation: i32| {
        let by = Committer {
            member: member.id.clone(),
            instance: None,
            generation,
            knows_member_epochs: true,
            leader_epoch: None,
            topic_id: None,
            transaction: Some(InTransaction { id: IdDigest::of(b"x"), producer, may_add: true }),
        };
        let offsets = [(0, CommittedOffset::new(7))].into();
        ask(cluster, 0, request(group, GroupOp::Commit { by, topic: topic(), offsets }))
    };
    let classic = start_group(&mut cluster, "a");
    let beat = start_kip_848_group(&mut cluster, "b");
    let reply = cluster.call(0, wire::Request::ForceSplitRange { topic: name("t"), range: 0 });
    assert!(matches!(reply, Reply::Ok(_)), "{reply:?}");
    let removed = GroupReply::Failed(GroupError::UnknownMember);
    for _ in 0..2 {
        assert_eq!(send_offset(&mut cluster, "a", &classic, 1), removed);
        assert_eq!(send_offset(&mut cluster, "b", &beat.member, beat.epoch), removed);
    }
    let beat = start_kip_848_group(&mut cluster, "b");
    assert_eq!(offsets_of(&mut cluster, 0, "b"), [0, 0, -1], "`latest` would skip what was aborted");
    let reply = send_offset(&mut cluster, "b", &beat.member, beat.epoch);
    assert_eq!(reply, GroupReply::OffsetsChanged { partitions: 2 });
}

#[test]
fn stopped_group_starts_anew_unless_it_has_committed_one_half() {
    let mut cluster = Cluster::with_nodes(1);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let members = ["half", "none"].map(|group| (group, start_group(&mut cluster, group)));
    cluster.call(0, split(0));
    let Identity { id: member, instance } = members[0].1.clone();
    let by = Committer {
        member,
        instance,
        generation: 1,
        knows_member_epochs: false,
        leader_epoch: None,
        topic_id: None,
        transaction: None,
    };
    let offsets = [(0, CommittedOffset::new(7))].into();
    run(&mut cluster, "half", GroupOp::Commit { by, topic: topic(), offsets });
    for (group, member) in members {
        run(&mut cluster, group, GroupOp::Leave(vec![(member, None)]));
    }
    start_kip_848_group(&mut cluster, "none");
    assert_eq!(["half", "none"].map(|group| offsets_of(&mut cluster, 0, group)), [[7, 0, -1], [-1; 3]]);
    run(&mut cluster, "half", GroupOp::DeleteOffsets { topic: topic(), partitions: [1].into() });
    assert_eq!(offsets_of(&mut cluster, 0, "half"), [7, 0, -1]);
    run(&mut cluster, "half", GroupOp::DeleteOffsets { topic: topic(), partitions: [0, 1].into() });
    assert_eq!(offsets_of(&mut cluster, 0, "half"), [-1; 3]);
}

#[test]
fn split_interrupts_the_other_topics_that_a_group_was_reading() {
    let mut cluster = Cluster::with_nodes(1);
    ["t", "other", "later"].into_iter().for_each(|name| _ = cluster.call(0, create(name)));
    let mut beat = subscribe(&mut cluster, "g", &["t", "other"]);
    let first = |it: &mut Cluster| ["other", "later"].map(|topic| offsets_in(it, 0, "g", topic)[0]);
    assert_eq!(first(&mut cluster), [-1, -1]);
    cluster.call(0, split(0));
    assert_eq!(first(&mut cluster)[0], 0, "before the coordinator has noticed");
    cluster.advance(Duration::from_secs(2));
    run(&mut cluster, "g", GroupOp::ConsumerHeartbeat(beat.clone()));
    beat.topics = Some(["t", "other", "later"].map(|it| TopicName::new(it.as_bytes()).unwrap()).into());
    run(&mut cluster, "g", GroupOp::ConsumerHeartbeat(beat));
    assert_eq!(first(&mut cluster), [0, -1]);
}

pub(super) fn cluster_with_kafka_ports(configure: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    for node in 0..3 {
        cluster.nodes[node].config.kafka.address = Some(format!("n{node}:9092").into());
        configure(&mut cluster.nodes[node].config);
        cluster.restart(node);
        cluster.wait_until("all are ready", |cluster| cluster.nodes.iter().all(|it| it.ready));
    }
    cluster.advance(Duration::from_secs(3));
    cluster
}

fn call_on(cluster: &mut Cluster, node: usize, connection: u64, request: Request) -> Reply {
    let broker = &mut cluster.nodes[node];
    broker.last_request += 1;
    let id = RequestId { connection: ConnectionId(connection), number: broker.last_request };
    let session = broker.session(&admin_client().user);
    broker.step(Event::Request { id, session, request });
    cluster.await_reply(node, id)
}

/// Fetches partition 0.
pub(super) fn consume(cluster: &mut Cluster, node: usize, connection: u64, topic: &str, offset: u64) {
    let meta = &cluster.nodes[node].node.ctx.meta;
    let (topic, _) = meta.topic_by_name(&TopicName::new(topic.as_bytes()).unwrap()).unwrap();
    let asked = fetch_api::PartitionFetch {
        topic,
        partition: 0,
        offset,
        until: u64::MAX,
        bytes_max: 100,
        span: None,
        continues: false,
        turn: 0,
    };
    let fetch_api::Request::Fetch(request) = crate::tests::kafka_fetch::kafka_fetch(&[asked], 0) else {
        panic!()
    };
    call_on(cluster, node, connection, fetch_api::Request::Consume(request).into());
}

#[test]
fn interrupted_group_continues_where_it_began_also_under_another_coordinator() {
    let cluster = &mut cluster_with_kafka_ports(|_| {});
    for topic in ["t", "other"] {
        cluster.succeed(0, create(topic));
        assert_eq!(cluster.call(0, produce(topic, &["a", "b", "c"])), produced(3));
    }
    let old = coordinator(cluster, "g");
    subscribe(cluster, "g", &["t", "other"]);
    for topic in ["t", "other"] {
        assert_eq!(offsets_on(cluster, (old, 8), "g", topic), [-1; 3]);
        let topic_name = TopicName::new(topic.as_bytes()).unwrap();
        let partitions = vec![(0, fetch_api::Target::End)];
        let list = fetch_api::Request::ListOffsets { topic: topic_name, partitions, is_committed: false };
        call_on(cluster, (old + 1) % 3, 7, list.into());
        consume(cluster, (old + 1) % 3, 7, topic, 3);
        assert_eq!(cluster.call(0, produce(topic, &["unread"])), produced(1));
    }
    cluster.call(old, split(0));
    assert_eq!(offsets_on(cluster, (old, 8), "g", "t"), [0, 0, -1], "the first asker may not have begun");
    let offsets =
        |cluster: &mut Cluster, node| ["t", "other"].map(|topic| offsets_in(cluster, node, "g", topic));
    assert_eq!(offsets(cluster, old), [[3, 3, -1], [3, -1, -1]]);

    cluster.advance(Duration::from_secs(1));
    cluster.isolate(old);
    let next = |it: &Cluster| {
        (0..3).find(|at| *at != old && it.nodes[*at].node.kafka_groups.group(&group_name("g")).is_some())
    };
    cluster.wait_until("another node coordinates", |it| next(it).is_some());
    let next = next(cluster).unwrap();
    assert_eq!(offsets(cluster, next), [[3, 3, -1], [3, -1, -1]]);
}

#[test]
fn manual_assigner_that_first_commits_after_a_split_gets_the_other_half() {
    let mut cluster = Cluster::with_nodes(1);
    let topic_name = Some("t".into());
    let settings = Default::default();
    let create = wire::Request::CreateTopicWith { topic: topic_name, keyspace_bits: 0, ranges: 2, settings };
    assert_eq!(cluster.call(0, Request::Wire(create)), Reply::DONE);
    let commit = |cluster: &mut Cluster, group| {
        let by = Committer {
            member: "".into(),
            instance: None,
            generation: -1,
            knows_member_epochs: false,
            leader_epoch: None,
            topic_id: None,
            transaction: None,
        };
        let offsets = [(0, CommittedOffset::new(7))].into();
        run(cluster, group, GroupOp::Commit { by, topic: topic(), offsets });
    };
    commit(&mut cluster, "before");
    cluster.call(0, split(1));
    ["before", "after"].into_iter().for_each(|group| commit(&mut cluster, group));
    assert_eq!(["before", "after"].map(|it| offsets_of(&mut cluster, 0, it)), [[7, -1, 7], [7, 0, 0]]);
}

/// Commits offset 200 in partition 0.
fn commit_as(cluster: &mut Cluster, group: &str, member: &Identity, generation: i32) -> GroupReply {
    let by = Committer {
        member: member.id.clone(),
        instance: None,
        generation,
        knows_member_epochs: true,
        leader_epoch: None,
        topic_id: None,
        transaction: None,
    };
    let offsets = [(0, CommittedOffset::new(200))].into();
    ask(cluster, coordinator(cluster, group), request(group, GroupOp::Commit { by, topic: topic(), offsets }))
}

#[test]
fn members_lose_their_positions_when_another_topic_takes_the_name() {
    for restarts in [false, true] {
        let cluster = &mut Cluster::with_nodes(1);
        cluster.succeed(0, create("t"));
        let classic = start_group(cluster, "a");
        let beat = start_kip_848_group(cluster, "b");
        let commit_both = |cluster: &mut Cluster| {
            [commit_as(cluster, "a", &classic, 1), commit_as(cluster, "b", &beat.member, beat.epoch)]
        };
        for reply in commit_both(cluster) {
            assert_eq!(reply, GroupReply::OffsetsChanged { partitions: 1 });
        }
        cluster.succeed(0, wire::Request::PurgeTopic { topic: name("t"), id: None, force: false });
        cluster.succeed(0, create("t"));
        if restarts {
            cluster.restart(0);
            cluster.wait_until("the node is ready", |cluster| cluster.nodes[0].ready);
        }
        for reply in commit_both(cluster) {
            assert!(matches!(reply, GroupReply::Failed(_)), "before the coordinator's scan: {reply:?}");
        }
        cluster.advance(Duration::from_secs(2));
        for reply in commit_both(cluster) {
            assert_eq!(reply, GroupReply::Failed(GroupError::UnknownMember), "restarts: {restarts}");
        }

        let beat = start_kip_848_group(cluster, "b");
        start_group(cluster, "later");
        let starts = ["a", "b", "later"].map(|group| offsets_of(cluster, 0, group)[0]);
        assert_eq!(starts, [0, 0, -1], "a running group must not be left to auto.offset.reset");
        assert_eq!(
            commit_as(cluster, "b", &beat.member, beat.epoch),
            GroupReply::OffsetsChanged { partitions: 1 }
        );
    }
}

#[test]
fn unverified_commit_under_a_reused_name_is_logged_once_for_its_connection() {
    for (is_reused, leader_epoch, lines) in [(true, None, 1), (true, Some(1), 0), (false, None, 0)] {
        let cluster = &mut Cluster::with_nodes(1);
        if is_reused {
            cluster.succeed(0, create("t"));
            cluster.succeed(0, wire::Request::PurgeTopic { topic: name("t"), id: None, force: false });
        }
        cluster.succeed(0, create("t"));
        cluster.succeed(0, wire::Request::PinTopic { topic: name("t"), pinned: true });
        let producer = super::transactions::Client::new(cluster, "x").producer;
        for _ in 0..2 {
            let by = Committer {
                transaction: Some(InTransaction { id: IdDigest::of(b"x"), producer, may_add: true }),
                leader_epoch,
                member: "".into(),
                instance: None,
                generation: -1,
                knows_member_epochs: true,
                topic_id: None,
            };
            let offsets = [(0, CommittedOffset::new(0))].into();
            run(cluster, "g", GroupOp::Commit { by, topic: topic(), offsets });
        }
        let logged = cluster.nodes[0].log_events.iter().filter(|event| {
            let LogEvent::KafkaGroup { change, .. } = event else { return false };
            matches!(**change, Change::UnverifiedCommit { .. })
        });
        assert_eq!(logged.count(), lines, "reused: {is_reused}, leader epoch: {leader_epoch:?}");
    }
}
