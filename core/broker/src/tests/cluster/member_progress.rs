//! Members that name their process: rewinds, the processing timeout, eviction and fencing, on any node.

use wire::request::Process;

use super::hand_over::{Subscriber, describe, on_every_node, stream_of};
use super::members::{cluster_with_four_ranges, coordinator, produce_numbered};
use super::*;
use crate::api::request::Subscribe;

const OWNER: Permissions = Permissions { admin: true, produce: false, consume: false };
const STRANGER: Permissions = Permissions { admin: false, produce: false, consume: true };

fn process_of(name: &'static str, started_ms: u64) -> Subscribe {
    Subscribe {
        process: Some(Process { started_ms, id: 0, processing_timeout_ms: 300_000 }),
        ..stream_of(name)
    }
}

pub(super) fn join(cluster: &mut Cluster, node: usize, name: &'static str, started_ms: u64) -> Subscriber {
    Subscriber::open_with(cluster, node, OWNER, process_of(name, started_ms))
}

impl Subscriber {
    fn end(&self, cluster: &Cluster) -> Option<Reason> {
        let ended = &cluster.nodes[self.node].ended_streams;
        ended.iter().find(|(id, _)| *id == self.stream).map(|(_, reason)| *reason)
    }

    pub(super) fn report(&self, cluster: &mut Cluster, cursor: Option<Bytes>, held_ms: u32) -> Reply {
        cluster.call(self.node, Request::AckStream { stream: self.stream.number, cursor, count: 0, held_ms })
    }
}

#[test]
fn rewound_member_hands_over_at_the_last_record_that_it_kept() {
    on_every_node(|cluster, node, other| {
        let request = Subscribe { window: 5, ..process_of("a", 1) };
        let mut old = Subscriber::open_with(cluster, node, OWNER, request);
        let stream = old.stream.number;
        let kept = old.cursor.clone();
        cluster.call(node, Request::AckStream { stream, cursor: None, count: 100, held_ms: 0 });
        assert_eq!(old.read(cluster).records, 40);
        let mut new = join(cluster, other, "b", 1);
        old.read(cluster);
        assert_eq!(cluster.call(node, Request::RewindStream { stream, cursor: kept.clone() }), Reply::DONE);
        assert_eq!(new.read(cluster).assignment.pending, 2, "the kept records are not committed");
        assert_eq!(old.report(cluster, kept, 0), Reply::Acked);
        assert_eq!(new.read(cluster).assignment.ranges.len(), 2);
        assert_eq!(old.read(cluster).records - 40 + new.records, 35);
    });
}

#[test]
fn member_that_never_commits_stays_in_the_group_if_it_has_rewound() {
    on_every_node(|cluster, node, other| {
        for config in cluster.nodes.iter_mut().map(|broker| &mut broker.node.ctx.rt.config) {
            config.set_period("group.session.timeout.ms", Duration::from_secs(5));
            config.set_period("group.hand.over.timeout.ms", Duration::from_secs(6));
        }
        let mut old = join(cluster, node, "a", 1);
        for rewinds in [true, false] {
            let mut new = join(cluster, other, "b", 1);
            let cursor = old.read(cluster).cursor.clone();
            if rewinds {
                cluster.call(node, Request::RewindStream { stream: old.stream.number, cursor });
            }
            assert_eq!(new.records, 0);
            for _ in 0..7 {
                old.report(cluster, None, 0);
                new.read(cluster).report(cluster, None, 0);
            }
            let expected = if rewinds { (None, 2) } else { (Some(Reason::NotOwner), 4) };
            assert_eq!((old.end(cluster), new.assignment.ranges.len()), expected);
            cluster.call(other, Request::CloseStream { stream: new.stream.number });
            old.read(cluster).report(cluster, None, 0);
        }
    });
}

#[test]
fn blocked_member_is_named_and_then_loses_its_ranges() {
    on_every_node(|cluster, node, other| {
        let blocked = join(cluster, node, "a", 1);
        let mut heir = join(cluster, other, "b", 1);
        for (held_ms, is_blocked) in [(19_999, false), (20_000, true), (299_999, true)] {
            assert_eq!(blocked.report(cluster, None, held_ms), Reply::Acked);
            (0..4).for_each(|_| heir.read(cluster).ack(cluster));
            let clients = describe(cluster, other).clients;
            let states: Vec<_> = clients.iter().map(|it| (it.held_ms, it.is_blocked)).collect();
            assert_eq!(states, [(Some(held_ms.into()), is_blocked), (Some(0), false)]);
            assert_eq!(clients[0].user, user_with(OWNER));
        }
        blocked.report(cluster, None, 300_000);
        assert_eq!((blocked.end(cluster), heir.read(cluster).records), (Some(Reason::ProcessingTimeout), 40));
    });
}

#[test]
fn evicted_member_is_told_and_may_join_again() {
    on_every_node(|cluster, node, other| {
        let evict = || {
            Request::Wire(wire::Request::EvictMember {
                topic: name("t"),
                group: name("g"),
                member: name("a"),
            })
        };
        for _ in 0..2 {
            let mut evicted = join(cluster, node, "a", 1);
            assert_eq!((evicted.end(cluster), evicted.records), (None, 40));
            assert_eq!(cluster.call(other, evict()), Reply::DONE);
            assert_eq!(evicted.read(cluster).end(cluster), Some(Reason::MemberEvicted));
        }
        assert_eq!(cluster.call(other, evict()), Reply::Failed(Reason::NoSuchMember));
        let denied = cluster.nodes[other].send_as(STRANGER, evict());
        cluster.advance(Duration::from_secs(1));
        assert_eq!(cluster.nodes[other].reply(denied), Some(Reply::Failed(Reason::PermissionDenied)));
    });
}

#[test]
fn only_a_newer_process_of_the_same_user_fences_a_member() {
    for is_same_node in [true, false] {
        on_every_node(|cluster, node, other| {
            let other = if is_same_node { node } else { other };
            let older = join(cluster, node, "a", 2);
            let newer = join(cluster, other, "a", 3);
            assert_eq!((older.end(cluster), newer.records), (Some(Reason::MemberFenced), 40));
            let late = wire::request::Commit { topic: name("t"), group: name("g"), cursor: older.cursor };
            cluster.call(node, wire::Request::Commit(late));
            assert_eq!(describe(cluster, node).lag, 40, "the fenced process commits nothing");

            let generation = describe(cluster, node).generation;
            for at in [node, other] {
                for started_ms in [1, 2] {
                    let late = join(cluster, at, "a", started_ms);
                    assert_eq!((late.end(cluster), late.records), (Some(Reason::MemberFenced), 0));
                }
                let stranger = Subscriber::open_with(cluster, at, STRANGER, process_of("a", 9));
                assert_eq!((stranger.end(cluster), stranger.records), (Some(Reason::MemberNameTaken), 0));
            }
            let reconnected = join(cluster, node, "a", 3);
            assert_eq!((newer.end(cluster), reconnected.end(cluster)), (None, None));
            assert_eq!(describe(cluster, node).generation, generation);
        });
    }
}

#[test]
fn new_coordinator_keeps_the_newer_process_whichever_reports_first() {
    for (offset, user, reason) in [1, 2].into_iter().flat_map(|offset| {
        [(offset, OWNER, Reason::MemberFenced), (offset, STRANGER, Reason::MemberNameTaken)]
    }) {
        let mut cluster = cluster_with_four_ranges(InMemory);
        produce_numbered(&mut cluster, 0, 0..40);
        let old = coordinator(&cluster);
        let mut newer = join(&mut cluster, (old + offset) % 3, "a", 2);
        cluster.isolate(old);
        let at = (old + 3 - offset) % 3;
        let mut rival = Subscriber::open_with(&mut cluster, at, user, process_of("a", 1));
        for _ in 0..8 {
            // Like a client, it tries again while there is no coordinator.
            if rival.read(&mut cluster).end(&cluster).is_some_and(|end| end != reason) {
                rival = Subscriber::open_with(&mut cluster, at, user, process_of("a", 1));
            }
        }
        assert_eq!((rival.end(&cluster), rival.records), (Some(reason), 0));
        assert_eq!((newer.read(&mut cluster).end(&cluster), newer.assignment.ranges.len()), (None, 4));
    }
}
