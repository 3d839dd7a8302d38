//! Ranges that change hands, and resets under running consumers, with the members on any node.

use crate::api::request::Subscribe;

use wire::request::ResetGroup;
use wire::response::Assignment;

use super::members::{as_member, cluster_with_four_ranges, coordinator, fetch_page, produce_numbered};
use super::remote_positions::{OUTSIDER, cluster_with_outsider};
use super::*;

/// A member's stream, and what it has received.
pub(super) struct Subscriber {
    pub(super) node: usize,
    pub(super) stream: RequestId,
    pub(super) assignment: Assignment,
    pub(super) records: u32,
    /// The cursor of the last records.
    pub(super) cursor: Option<Bytes>,
    at_end: bool,
    pub(super) resets: u32,
}

impl Subscriber {
    pub(super) fn open(cluster: &mut Cluster, node: usize, name: &'static str) -> Self {
        Self::open_with(cluster, node, Permissions { admin: true, ..Permissions::default() }, stream_of(name))
    }

    pub(super) fn open_with(
        cluster: &mut Cluster,
        node: usize,
        user: Permissions,
        request: Subscribe,
    ) -> Self {
        let stream = cluster.nodes[node].send_as(user, Request::OpenStream(request));
        let mut new = Self {
            node,
            stream,
            assignment: Assignment::default(),
            records: 0,
            cursor: None,
            at_end: false,
            resets: 0,
        };
        new.read(cluster);
        new
    }

    /// Takes pushes for a second.
    pub(super) fn read(&mut self, cluster: &mut Cluster) -> &Self {
        for _ in 0..10 {
            cluster.advance(Duration::from_millis(100));
            let broker = &mut cluster.nodes[self.node];
            while let Some(at) = broker.pushes.iter().position(|(id, _)| *id == self.stream) {
                let push = broker.pushes.remove(at).1;
                self.records += push.count;
                self.at_end = push.notices.at_end;
                self.resets += u32::from(push.notices.reset);
                if let Some(assignment) = push.notices.assignment {
                    self.assignment = assignment;
                }
                if push.count > 0 {
                    self.cursor = Some(push.cursor);
                }
                broker.step(Event::Pushed { stream: self.stream });
            }
        }
        self
    }

    pub(super) fn ack(&self, cluster: &mut Cluster) {
        let ack = Request::AckStream {
            stream: self.stream.number,
            cursor: self.cursor.clone(),
            count: 0,
            held_ms: 0,
        };
        assert_eq!(cluster.call(self.node, ack), Reply::Acked);
    }
}

pub(super) fn stream_of(name: &'static str) -> Subscribe {
    let consumer = member("g", name);
    Subscribe { notices: true, ..subscription(consumer, 1000, 1000) }
}

pub(super) fn describe(cluster: &mut Cluster, node: usize) -> wire::response::GroupInfo {
    match cluster.call(node, wire::Request::DescribeGroup { topic: name("t"), group: name("g") }) {
        Reply::Ok(Payload::Group(info)) => info,
        reply => panic!("{reply:?}"),
    }
}

fn rewind(cluster: &mut Cluster, node: usize, force: bool) -> Reply {
    let seek = Request::Wire(wire::Request::SeekTime { topic: name("t"), at_ms: 0 });
    let Reply::Ok(Payload::Cursor(start)) = cluster.call(node, seek) else { panic!("no cursor") };
    let reset = ResetGroup {
        topic: name("t"),
        group: name("g"),
        cursor: Some(start),
        source_group: None,
        force,
        dry_run: false,
    };
    cluster.call(node, wire::Request::ResetGroup(reset))
}

/// Runs `test` on a topic of 40 records, once with each node as the first of two, and with a non-member
/// of the vnode on either side.
pub(super) fn on_every_node(test: impl Fn(&mut Cluster, usize, usize)) {
    for node in 0..3 {
        let mut cluster = cluster_with_four_ranges(InMemory);
        produce_numbered(&mut cluster, 0, 0..40);
        test(&mut cluster, node, (node + 1) % 3);
    }
    test(&mut cluster_with_outsider(), OUTSIDER, 1);
    test(&mut cluster_with_outsider(), 1, OUTSIDER);
}

#[test]
fn new_owner_waits_for_the_previous_owners_commit() {
    on_every_node(|cluster, node, other| {
        let mut old = Subscriber::open(cluster, node, "a");
        assert_eq!((old.records, old.at_end), (40, true));
        let mut new = Subscriber::open(cluster, other, "b");
        assert_eq!(
            new.assignment,
            Assignment { ranges: Vec::new(), pending: 2, members: 2, topic_ranges: 4 }
        );
        assert!(!new.at_end);
        old.read(cluster).ack(cluster);
        new.read(cluster);
        assert_eq!((new.assignment.ranges.len(), new.records, new.at_end), (2, 0, true));
        produce_numbered(cluster, 0, 40..80);
        assert_eq!(old.read(cluster).records + new.read(cluster).records, 80);
        // The finished hand-over's timeout ends no stream.
        for _ in 0..16 {
            old.read(cluster).ack(cluster);
            new.read(cluster).ack(cluster);
        }
    });
}

#[test]
fn hand_over_waits_for_a_live_member_and_ends_its_stream_before_giving_up() {
    for is_silent in [false, true] {
        on_every_node(|cluster, node, other| {
            for config in cluster.nodes.iter_mut().map(|broker| &mut broker.node.ctx.rt.config) {
                config.set_period("group.session.timeout.ms", Duration::from_secs(5));
                config.set_period(
                    "group.hand.over.timeout.ms",
                    Duration::from_secs(if is_silent { 300 } else { 10 }),
                );
            }
            let stuck = Subscriber { cursor: None, ..Subscriber::open(cluster, node, "a") };
            let mut new = Subscriber::open(cluster, other, "b");
            for _ in 0..7 {
                stuck.ack(cluster);
                new.read(cluster).ack(cluster);
            }
            assert_eq!(new.records, 0);
            (0..if is_silent { 6 } else { 3 }).for_each(|_| new.read(cluster).ack(cluster));
            assert_eq!(cluster.nodes[node].ended_streams, [(stuck.stream, Reason::NotOwner)]);
            assert_eq!(new.records, 40);
        });
    }
}

#[test]
fn closed_connection_frees_ranges_within_three_seconds() {
    on_every_node(|cluster, node, other| {
        fetch_page(cluster, node, &as_member("a"));
        let mut heir = Subscriber::open(cluster, other, "b");
        cluster.nodes[node].step(Event::Disconnected(ConnectionId(1)));
        assert_eq!(heir.read(cluster).records, 0, "the member may still reconnect");
        cluster.advance(Duration::from_millis(500));
        assert_eq!(heir.read(cluster).records, 40);
    });
}

#[test]
fn lost_node_frees_its_members_ranges_within_three_seconds() {
    on_every_node(|cluster, node, other| {
        Subscriber::open(cluster, node, "a");
        let mut heir = Subscriber::open(cluster, other, "b");
        cluster.isolate(node);
        cluster.advance(Duration::from_secs(2));
        assert_eq!(heir.read(cluster).assignment.ranges.len(), 4);
    });
}

#[test]
fn member_that_reconnects_to_another_node_causes_no_rebalance() {
    on_every_node(|cluster, node, other| {
        fetch_page(cluster, node, &as_member("a"));
        let before = describe(cluster, node).generation;
        cluster.nodes[node].step(Event::Disconnected(ConnectionId(1)));
        cluster.advance(Duration::from_secs(1));
        fetch_page(cluster, other, &as_member("a"));
        cluster.advance(Duration::from_secs(10));
        assert_eq!(describe(cluster, node).generation, before);
    });
}

#[test]
fn new_coordinator_keeps_the_assignment() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let old = coordinator(&cluster);
    let mut members = [(1, "d"), (2, "a"), (1, "c"), (2, "b")]
        .map(|(offset, name)| Subscriber::open(&mut cluster, (old + offset) % 3, name));
    let before = members.each_mut().map(|member| member.read(&mut cluster).assignment.clone());
    assert!(before.iter().all(|assignment| assignment.ranges.len() == 1), "{before:?}");
    let generation = describe(&mut cluster, old).generation;
    cluster.isolate(old);
    cluster.advance(Duration::from_secs(5));
    assert!(describe(&mut cluster, (old + 1) % 3).generation > generation);
    assert_eq!(members.each_mut().map(|member| member.read(&mut cluster).assignment.clone()), before);
}

#[test]
fn stream_follows_a_forced_reset_and_cannot_undo_it() {
    on_every_node(|cluster, node, other| {
        let mut running = Subscriber::open(cluster, node, "a");
        running.ack(cluster);
        assert_eq!(rewind(cluster, other, false), failed(Reason::GroupActive));
        assert!(matches!(rewind(cluster, other, true), Reply::Ok(Payload::GroupReset { .. })));
        running.ack(cluster);
        running.read(cluster);
        assert_eq!((running.resets, running.records, describe(cluster, node).lag), (1, 80, 40));
        running.ack(cluster);
        assert_eq!(describe(cluster, node).lag, 0);
    });
}

#[test]
fn reset_reports_the_lag_in_ranges_that_its_node_has_not_read() {
    on_every_node(|cluster, node, other| {
        let cursor = fetch_page(cluster, node, &Fetch { max: 100, ..fetch("t") }).cursor;
        assert_eq!(cluster.call(node, commit("t", "g", &cursor)), Reply::DONE);
        produce_numbered(cluster, node, 40..70);
        let topic = name("t");
        let group = name("g");
        let cursor = Some(cursor);
        let reset = ResetGroup { topic, group, cursor, source_group: None, force: true, dry_run: true };
        let reply = cluster.call(other, wire::Request::ResetGroup(reset));
        assert!(
            matches!(reply, Reply::Ok(Payload::GroupReset { lag_before: 30, lag_after: 30, .. })),
            "{reply:?}"
        );
    });
}

#[test]
fn consumer_without_a_member_name_blocks_even_a_forced_reset() {
    on_every_node(|cluster, node, other| {
        let page = fetch_page(cluster, node, &fetch("t"));
        assert_eq!(cluster.call(node, commit("t", "g", &page.cursor)), Reply::DONE);
        assert_eq!(rewind(cluster, other, true), failed(Reason::GroupActive));
        cluster.nodes[node].step(Event::Disconnected(ConnectionId(1)));
        assert!(matches!(rewind(cluster, other, false), Reply::Ok(Payload::GroupReset { .. })));
    });
}

#[test]
fn disconnected_consumer_cannot_undo_a_reset_or_a_deletion() {
    on_every_node(|cluster, node, other| {
        let delete = || wire::Request::DeleteGroup { topic: name("t"), group: name("g"), force: false };
        for (group, deletes) in [(name("g"), false), (None, false), (name("g"), true), (None, true)] {
            let request = Fetch { group, max: 10, ..fetch("t") };
            let first = fetch_page(cluster, node, &request).cursor;
            assert_eq!(cluster.call(node, commit("t", "g", &first)), Reply::DONE);
            cluster.nodes[node].step(Event::Disconnected(ConnectionId(1)));
            let reply = if deletes { cluster.call(other, delete()) } else { rewind(cluster, other, false) };
            assert!(matches!(reply, Reply::Ok(_)), "{reply:?}");
            let second = fetch_page(cluster, node, &Fetch { cursor: Some(first.clone()), ..request }).cursor;
            for cursor in [first, second] {
                assert_eq!(cluster.call(node, commit("t", "g", &cursor)), failed(Reason::GroupReset));
                assert_eq!(cluster.call(node, commit("t", "other", &cursor)), Reply::DONE);
            }
            assert_eq!(fetch_page(cluster, node, &Fetch { group: name("g"), ..fetch("t") }).values.len(), 40);
        }
    });
}

#[test]
fn members_cannot_undo_a_reset_that_only_a_failed_coordinator_knew() {
    use peer::Message;
    let mut cluster = cluster_with_four_ranges(InMemory);
    produce_numbered(&mut cluster, 0, 0..40);
    let old = coordinator(&cluster);
    let mut running = Subscriber::open(&mut cluster, (old + 1) % 3, "a");
    running.ack(&mut cluster);
    cluster.hold(move |_, to, message| to == old && matches!(message, Message::MemberHeartbeats(_)));
    assert!(matches!(rewind(&mut cluster, old, true), Reply::Ok(_)));
    cluster.isolate(old);
    cluster.advance(Duration::from_secs(5));
    running.ack(&mut cluster);
    running.read(&mut cluster);
    assert_eq!((running.resets, running.records, describe(&mut cluster, running.node).lag), (1, 80, 40));
    running.ack(&mut cluster);
    assert_eq!(describe(&mut cluster, running.node).lag, 0);
}

/// A reset whose proposal timed out can still be applied, without a new assignment.
#[test]
fn stream_that_missed_a_reset_ends() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    produce_numbered(&mut cluster, 0, 0..40);
    let running = Subscriber::open(&mut cluster, 0, "a");
    let to = types::cursor::Cursor::decode(running.cursor.as_ref().unwrap()).unwrap();
    let to = metadata::vnode::Commit::new(to.topic, "g".into(), to.positions, cluster.nodes[0].wall);
    let leader = coordinator(&cluster);
    cluster.nodes[leader].apply_command(&Command::ResetGroup(to));
    cluster.advance(Duration::from_secs(7));
    assert_eq!(cluster.nodes[0].ended_streams, [(running.stream, Reason::NotOwner)]);
}

/// Otherwise the vnode would refuse all its commits, and its client never learn of that.
#[test]
fn stream_that_is_too_old_to_create_its_group_ends_and_the_next_one_commits() {
    for node in [0, OUTSIDER] {
        let cluster = &mut cluster_with_outsider();
        let old = Subscriber::open(cluster, node, "a");
        let end = types::cursor::Cursor::decode(old.cursor.as_ref().unwrap()).unwrap();
        let other =
            metadata::vnode::Commit::new(end.topic, "other".into(), end.positions, cluster.nodes[0].wall);
        let reset_other = Command::ResetGroup(other);
        let leader = coordinator(cluster);
        for _ in 0..1025 {
            cluster.nodes[leader].apply_command(&reset_other);
        }
        // The session timeout, which would end it too, is longer.
        cluster.advance(Duration::from_secs(8));
        assert_eq!(cluster.nodes[node].ended_streams, [(old.stream, Reason::NotOwner)]);

        let new = Subscriber::open(cluster, node, "a");
        assert_eq!(new.records, 40);
        new.ack(cluster);
        assert_eq!(describe(cluster, node).lag, 0);
    }
}
