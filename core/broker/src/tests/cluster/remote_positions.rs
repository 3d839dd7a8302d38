//! Consumer groups on a node that is not a member of the topic's vnode, and so stores no positions.

use ::metadata::vnode::{CommitOrder, CommittedOffset, OffsetChanges};
use peer::Message;
use wire::request::ResetGroup;

use super::members::{as_member, cluster_with_four_ranges, coordinator, fetch_page, produce_numbered};
use super::*;

pub(super) const OUTSIDER: usize = 3;

/// Three members with 40 records in `t`, and [`OUTSIDER`].
pub(super) fn cluster_with_outsider() -> Cluster {
    with_records_and_outsider(cluster_with_four_ranges(InMemory))
}

pub(super) fn with_records_and_outsider(mut cluster: Cluster) -> Cluster {
    produce_numbered(&mut cluster, 0, 0..40);
    cluster.join();
    cluster.wait_until("the new node is ready with a partial state", |cluster| {
        cluster.nodes[OUTSIDER].ready && cluster.nodes[OUTSIDER].node.ctx.meta.is_partial(FIRST_VNODE)
    });
    cluster
}

fn as_group(group: &'static str) -> Fetch {
    Fetch { group: name(group), max: 1000, ..fetch("t") }
}

fn cursor_after(cluster: &mut Cluster, max: u32) -> Bytes {
    fetch_page(cluster, 0, &Fetch { max, ..fetch("t") }).cursor
}

fn commit_first(cluster: &mut Cluster, count: u32) {
    let cursor = cursor_after(cluster, count);
    assert_eq!(cluster.call(coordinator(cluster), commit("t", "g", &cursor)), Reply::DONE);
}

#[test]
fn every_fetch_starts_at_the_latest_commit_and_leaves_nothing_behind() {
    for request in [as_group("g"), as_member("a")] {
        let mut cluster = cluster_with_outsider();
        for count in [10, 30, 5] {
            commit_first(&mut cluster, count);
            assert_eq!(fetch_page(&mut cluster, OUTSIDER, &request).values.len(), 40 - count as usize);
        }
        assert_eq!(cluster.nodes[OUTSIDER].node.ctx.meta.position_bytes(), 0);
        cluster.wait_until("the answer is evicted", |cluster| {
            cluster.nodes[OUTSIDER].node.ctx.positions.fetched.is_empty()
        });
    }
}

#[test]
fn request_that_waits_for_positions_or_a_barrier_meets_a_new_deny_rule() {
    use types::acl::{Operation, Resource, Rule};
    let consumer = Permissions { consume: true, ..NO_PERMISSIONS };
    let reported = wire::Request::DescribeLayout { topic: name("t") };
    let fresh = wire::Request::FetchRecord { topic: name("t"), id: "id".into() };
    for after_barrier in [None, Some(reported), Some(fresh)] {
        let waits_for_positions = after_barrier.is_none();
        let mut cluster = cluster_with_outsider();
        let cursor = cursor_after(&mut cluster, 5);
        fetch_page(&mut cluster, OUTSIDER, &fetch("t"));
        cluster.hold(move |_, to, message| match message {
            Message::PositionsReply(_) => true,
            Message::ReadIndexReply(_) => to == OUTSIDER && !waits_for_positions,
            _ => false,
        });
        let request = after_barrier.clone().map_or_else(|| commit("t", "g", &cursor), Into::into);
        let waiting = cluster.nodes[OUTSIDER].send_as(consumer, request);
        cluster.wait_until("a member answers", |cluster| !cluster.held.is_empty());
        let rules = vec![Rule::deny(&user_with(consumer), Operation::Read, Resource::Topic(b"t"))];
        assert_eq!(cluster.call(0, wire::Request::AddRules { rules }), Reply::DONE);
        cluster.wait_until("the rule arrives", |cluster| {
            !cluster.nodes[OUTSIDER].node.ctx.meta.cluster().rules().all().is_empty()
        });
        cluster.release();
        assert_eq!(
            cluster.await_reply(OUTSIDER, waiting),
            failed(Reason::PermissionDenied),
            "{after_barrier:?}"
        );
    }
}

#[test]
fn fetch_does_not_use_an_answer_that_predates_it() {
    let mut cluster = cluster_with_outsider();
    commit_first(&mut cluster, 30);
    fetch_page(&mut cluster, OUTSIDER, &fetch("t"));
    cluster.hold(|_, _, message| matches!(message, Message::PositionsReply(_)));
    cluster.nodes[OUTSIDER].send(wire::Request::DescribeGroup { topic: name("t"), group: name("g") });
    cluster.wait_until("a member answers", |cluster| !cluster.held.is_empty());
    commit_first(&mut cluster, 5);
    let waiting = cluster.nodes[OUTSIDER].send(Request::Fetch(as_group("g")));
    cluster.deliver_all();
    cluster.release();
    let reply = cluster.await_reply(OUTSIDER, waiting);
    assert!(matches!(&reply, Reply::Fetched(fetched) if fetched.count == 35), "{reply:?}");
}

#[test]
fn fetch_fails_rather_than_start_at_unconfirmed_positions() {
    let mut cluster = cluster_with_outsider();
    commit_first(&mut cluster, 30);
    assert_eq!(fetch_page(&mut cluster, OUTSIDER, &as_group("g")).values.len(), 10);
    let stale = (coordinator(&cluster) + 1) % 3;
    let rewound = cursor_after(&mut cluster, 5);
    for other in (0..3).filter(|node| *node != stale) {
        cluster.disconnect(other, stale);
        cluster.disconnect(other, OUTSIDER);
    }
    assert_eq!(cluster.call(coordinator(&cluster), commit("t", "g", &rewound)), Reply::DONE);
    assert_eq!(cluster.call(OUTSIDER, Request::Fetch(as_group("g"))), failed(Reason::Unavailable));
    cluster.reconnect(OUTSIDER);
    assert_eq!(fetch_page(&mut cluster, OUTSIDER, &as_group("g")).values.len(), 35);
}

#[test]
fn pipelined_commits_of_a_new_group_keep_their_order() {
    let mut cluster = cluster_with_outsider();
    let [first, second, last] =
        [30, 20, 10].map(|count| commit("t", "g", &cursor_after(&mut cluster, count)));
    let earlier = [first, second].map(|request| cluster.nodes[OUTSIDER].send(request));
    assert_eq!(cluster.call(OUTSIDER, last), Reply::DONE);
    assert!(earlier.iter().all(|id| cluster.nodes[OUTSIDER].reply(*id) == Some(Reply::DONE)));
    assert_eq!(fetch_page(&mut cluster, 0, &as_group("g")).values.len(), 30);
}

#[test]
fn new_groups_count_against_the_members_memory() {
    let mut cluster = cluster_with_outsider();
    commit_first(&mut cluster, 10);
    cluster.nodes.iter_mut().for_each(|broker| broker.node.ctx.rt.config.position_bytes_max = 100);
    let cursor = cursor_after(&mut cluster, 20);
    assert_eq!(cluster.call(OUTSIDER, commit("t", "new", &cursor)), failed(Reason::TooManyGroups));
    assert_eq!(cluster.call(OUTSIDER, commit("t", "g", &cursor)), Reply::DONE);
}

#[test]
fn group_is_copied_measured_and_deleted() {
    use wire::Request as R;
    let mut cluster = cluster_with_outsider();
    commit_first(&mut cluster, 10);
    let topic = || name("t");
    let group = || name("copy");
    let copy = ResetGroup {
        topic: topic(),
        group: group(),
        cursor: None,
        source_group: name("g"),
        force: false,
        dry_run: false,
    };
    assert!(matches!(cluster.call(OUTSIDER, R::CreateGroup(copy.clone())), Reply::Ok(_)));
    assert_eq!(cluster.call(OUTSIDER, R::CreateGroup(copy)), failed(Reason::AlreadyExists));
    let reply =
        cluster.call(OUTSIDER, R::GroupLag { topic: topic(), group: group(), from_range: 0, max: 10 });
    assert!(matches!(&reply, Reply::Ok(Payload::GroupLag(lag)) if lag.records == 30), "{reply:?}");
    assert_eq!(
        cluster.call(OUTSIDER, R::DeleteGroup { topic: topic(), group: group(), force: false }),
        Reply::DONE
    );
    assert_eq!(
        cluster.call(OUTSIDER, R::DescribeGroup { topic: topic(), group: group() }),
        failed(Reason::NoSuchGroup)
    );
}

#[test]
fn topic_in_transit_is_neither_deleted_nor_without_commits() {
    let mut cluster = cluster_with_outsider();
    let topics = ["t0", "t1", "t2", "t3", "t4", "t5"].map(|name| {
        assert_eq!(cluster.call(OUTSIDER, create(name)), Reply::DONE);
        assert_eq!(cluster.call(0, produce(name, &["a", "b", "c"])), produced(3));
        let cursor = fetch_page(&mut cluster, 0, &Fetch { max: 2, ..fetch(name) }).cursor;
        assert_eq!(cluster.call(0, commit(name, "g", &cursor)), Reply::DONE);
        (name, cluster.nodes[OUTSIDER].node.ctx.meta.topic(&name.into()).unwrap())
    });
    // The node sees topics leave, but nothing of the new vnode.
    cluster.hold(|from, to, message| match message {
        Message::Follow(follow) => from == OUTSIDER && follow.vnode != FIRST_VNODE,
        Message::Observe(observe) => from == OUTSIDER && observe.vnode != CLUSTER,
        Message::Raft(_) | Message::RaftBulk(_) => to == OUTSIDER,
        _ => false,
    });
    cluster.reshard(2);
    let meta = &cluster.nodes[OUTSIDER].node.ctx.meta;
    let (moved, topic) = topics.into_iter().find(|(_, topic)| meta.owner_of(*topic).is_none()).unwrap();
    assert!(cluster.has_topic(OUTSIDER, moved));
    let waiting = cluster.nodes[OUTSIDER].send(Request::Fetch(Fetch { topic: name(moved), ..as_group("g") }));
    let key = crate::groups::GroupKey { topic, group: types::GroupName::new(b"g").unwrap() };
    assert_eq!(
        cluster.nodes[OUTSIDER].node.ctx.positions.committed(&cluster.nodes[OUTSIDER].node.ctx.meta, &key),
        None
    );
    cluster.release();
    cluster.advance(Duration::from_secs(4));
    let reply = cluster.nodes[OUTSIDER].reply(waiting);
    assert!(matches!(&reply, Some(Reply::Fetched(fetched)) if fetched.count == 1), "{reply:?}");
}

/// Returns a member's cursor. Its node, [`OUTSIDER`], takes a node without the topic for the coordinator.
fn with_stale_leader_hint() -> (Cluster, Bytes) {
    let mut cluster = cluster_with_outsider();
    let stale = cluster.join();
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[stale].ready);
    commit_first(&mut cluster, 10);
    let cursor = fetch_page(&mut cluster, OUTSIDER, &as_member("a")).cursor;
    cluster.advance(Duration::from_secs(1));
    assert!(!cluster.has_topic(stale, "t"));
    cluster.nodes[OUTSIDER].node.ctx.raft.note_leader(FIRST_VNODE, id(stale));
    (cluster, cursor)
}

#[test]
fn commit_is_not_retried_at_a_node_that_knows_no_coordinator() {
    let (mut cluster, cursor) = with_stale_leader_hint();
    assert_eq!(cluster.call(OUTSIDER, commit("t", "g", &cursor)), Reply::DONE);
}

#[test]
fn heartbeat_drops_the_hint_to_a_node_that_knows_no_coordinator() {
    let (mut cluster, _) = with_stale_leader_hint();
    let stale = cluster.nodes[OUTSIDER].node.ctx.raft.leader(FIRST_VNODE);
    // These replies would correct the hint too.
    cluster.hold(|_, to, message| {
        to == OUTSIDER && matches!(message, Message::PositionsReply(_) | Message::ReadIndexReply(_))
    });
    cluster.advance(Duration::from_secs(4));
    assert_ne!(cluster.nodes[OUTSIDER].node.ctx.raft.leader(FIRST_VNODE), stale);
}

#[test]
fn load_report_reaches_the_leader_despite_a_stale_hint() {
    let mut cluster = cluster_with_outsider();
    assert_eq!(cluster.call(OUTSIDER, create("u")), Reply::DONE);
    // Makes the outsider the primary.
    (0..3).for_each(|node| avoid(&mut cluster.nodes[OUTSIDER].node.ctx, id(node)));
    assert_eq!(cluster.call(OUTSIDER, produce("u", &["a"])), produced(1));
    let leader = coordinator(&cluster);
    let is_reported = std::rc::Rc::new(std::cell::Cell::new(false));
    cluster.nodes[OUTSIDER].node.ctx.raft.note_leader(FIRST_VNODE, id((leader + 1) % 3));
    let flag = is_reported.clone();
    cluster.hold(move |from, to, message| {
        flag.update(|seen| seen || (from, to) == (OUTSIDER, leader) && matches!(message, Message::Loads(_)));
        // This reply would correct the hint.
        to == OUTSIDER && matches!(message, Message::ReadIndexReply(_))
    });
    cluster.advance(Duration::from_secs(6));
    assert!(is_reported.get());
}

#[test]
fn topic_that_moves_in_parts_reaches_the_nodes_outside_its_vnode() {
    let mut cluster = cluster_with_outsider();
    commit_first(&mut cluster, 10);
    let ctx = &mut cluster.nodes[0].node.ctx;
    let topic = ctx.meta.topic(&Bytes::from("t")).unwrap();
    let offset = CommittedOffset { metadata: "m".repeat(4096).into(), ..CommittedOffset::new(0) };
    let changes = OffsetChanges {
        order: CommitOrder { coordinator_epoch: 1, sequence: 1 },
        offsets: [(0, Some(offset))].into_iter().collect(),
        replaces: None,
        partitions_seen: 0,
        transaction: None,
    };
    let now = ctx.rt.wall;
    let commits = (0..260).map(|number| ::metadata::vnode::Commit {
        kafka: Some(Box::new(changes.clone())),
        ..::metadata::vnode::Commit::new(topic, format!("k{number}").into(), Vec::new(), now)
    });
    ctx.propose(
        &Command::CommitPositions { commits: commits.collect() },
        crate::runtime::tags::Proposal::Ignore,
    );
    cluster.advance(Duration::from_secs(1));
    assert!(cluster.nodes[0].node.ctx.meta.state_for(topic).export(topic).unwrap().encode().len() > 1 << 20);
    fetch_page(&mut cluster, OUTSIDER, &fetch("t"));

    let name = types::TopicName::new(b"t").unwrap();
    let mut vnodes = 1;
    while cluster.nodes[0].node.ctx.meta.vnode_for_name(&name) == FIRST_VNODE {
        vnodes *= 2;
        cluster.reshard(vnodes);
    }
    for node in 0..=OUTSIDER {
        assert_eq!(fetch_page(&mut cluster, node, &as_group("g")).values.len(), 30, "node {node}");
    }
}
