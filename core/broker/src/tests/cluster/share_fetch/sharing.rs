//! A member that has sessions with several nodes: it gets one batch at a time, and does not wait at an empty node.

use super::*;
use crate::api::kafka::share::{Narrow, Purpose, Sharing, Turn};
use crate::api::kafka::share_groups::{Place, Topic};
use crate::metadata::assignments;

/// The default of the clients.
const WAIT: Duration = Duration::from_millis(500);

impl Fixture {
    /// Sends a fetch of one record for the member `x`, which takes turns.
    fn fetch_in_turn(&mut self, node: usize, holding_for: Option<Duration>) -> RequestId {
        self.node = node;
        self.open("x");
        let turn = Some(Turn { purpose: Purpose::Take, holding_for });
        let request = share::Acquire {
            member: member("x"),
            topics: vec![wanted(self.topic, 0)],
            records_max: 1,
            wait: WAIT,
            sharing: Sharing { turn, ..Sharing::default() },
        };
        self.cluster.nodes[node].send(share::Request::Acquire(request))
    }

    fn deliver_in_turn(&mut self, node: usize, holding_for: Option<Duration>) -> Vec<Offsets> {
        let fetch = self.fetch_in_turn(node, holding_for);
        let acquired = as_acquired(self.cluster.await_reply(node, fetch));
        assert!(acquired.failed.is_empty(), "{acquired:?}");
        self.conclude("x", &[]);
        offsets(&acquired)
    }

    fn acknowledge_at(&mut self, node: usize, offset: u64, action: Ack) {
        let before = std::mem::replace(&mut self.node, node);
        assert_eq!(self.acknowledge("x", &[(offset, offset + 1, action)]), Ok(()));
        self.node = before;
    }

    /// The partitions of each of three members of librdkafka, after a few seconds of their heartbeats.
    fn narrowed(&mut self) -> [Vec<u32>; 3] {
        let mut assigned = [const { Vec::new() }; 3];
        for _ in 0..6 {
            for (rank, partitions) in (0..).zip(&mut assigned) {
                let topics = vec![Topic { id: self.topic, partitions: 3 }];
                let place = Place { rank, peers: 3 };
                let reply = self.call(share::Request::Narrow(Narrow {
                    member: member(&format!("m{rank}")),
                    topics,
                    place,
                }));
                let share::Reply::Narrowed(Some(topics)) = reply else { panic!("{reply:?}") };
                *partitions = topics.iter().flat_map(|wanted| wanted.partitions.to_vec()).collect();
            }
            self.cluster.advance(WAIT);
        }
        assigned
    }
}

#[test]
fn only_one_of_simultaneous_fetches_gets_records_and_the_other_follows_without_a_timer() {
    let mut it = Fixture::ordered(&[None; 4]);
    for node in [0, 1] {
        it.deliver_in_turn(node, None);
        it.acknowledge_at(node, node as u64, Ack::Accept);
    }
    let fetches = [0, 1].map(|node| it.fetch_in_turn(node, None));
    let got = [0, 1].map(|node| {
        it.node = node;
        it.take_replies(&[fetches[node]])
    });
    assert_eq!(got.concat(), [(2, 3, 1)]);
    let loser = usize::from(got[1].is_empty());
    it.acknowledge_at(1 - loser, 2, Ack::Accept);
    it.node = loser;
    assert_eq!(it.take_replies(&[fetches[loser]]), [(3, 4, 1)]);
}

#[test]
fn member_that_fetches_while_it_works_gets_nothing_also_from_a_new_leader() {
    let mut it = Fixture::ordered(&[None; 4]);
    let leader = it.cluster.leader(FIRST_VNODE).unwrap();
    let first = (leader + 1) % 3;
    let second = (leader + 2) % 3;
    assert_eq!(it.deliver_in_turn(first, None), [(0, 1, 1)]);
    for round in 0..16 {
        if round == 8 {
            it.cluster.isolate(leader);
            it.cluster.advance(10 * SECOND);
        }
        assert_eq!(it.deliver_in_turn(second, None), []);
        assert_eq!(it.deliver_in_turn(first, Some(SECOND)), []);
    }
    assert_eq!(it.deliver("y", 1), [(1, 2, 1)]);
}

#[test]
fn fetch_of_a_busy_member_leaves_a_new_record_to_the_next_one() {
    let mut it = Fixture::ordered(&[None]);
    assert_eq!(it.deliver_in_turn(0, None), [(0, 1, 1)]);
    it.fetch_in_turn(1, None);
    let others = it.park(1);
    it.produce(1);
    it.cluster.advance(SECOND / 20);
    assert_eq!(it.take_replies(&others), [(1, 2, 1)]);
}

#[test]
fn lock_of_a_silent_session_stops_its_member_only_briefly_or_until_a_renewal_is_overdue() {
    for is_renewed in [false, true] {
        let mut it = Fixture::ordered(&[Some("a"), Some("a"), Some("b")]);
        assert_eq!(it.deliver_in_turn(0, None), [(0, 1, 1)]);
        it.cluster.advance(7 * SECOND);
        if is_renewed {
            it.acknowledge_at(0, 0, Ack::Renew);
        }
        // A member that does not fetch meanwhile may be at work.
        it.cluster.advance(5 * SECOND);
        assert_eq!(it.deliver_in_turn(1, None), []);
        let later = Vec::from_iter((0..8).flat_map(|_| it.deliver_in_turn(1, None)));
        assert_eq!(later, Vec::from_iter((!is_renewed).then_some((2, 3, 1))));
        if is_renewed {
            it.cluster.advance(5 * SECOND);
            let at_last = (0..8).map(|_| it.deliver_in_turn(1, None)).find(|got| !got.is_empty());
            assert_eq!(at_last, Some(vec![(2, 3, 1)]));
        }
    }
}

#[test]
fn node_that_always_has_records_lets_the_others_have_their_turn() {
    let mut it = Fixture::ordered(&[None; 20]);
    assert_eq!(it.deliver_in_turn(0, None), [(0, 1, 1)]);
    let waiting = it.fetch_in_turn(1, None);
    it.cluster.advance(SECOND / 5);
    // Its acknowledgement travels with this fetch, and is not stored yet.
    let eager = it.fetch_in_turn(0, None);
    assert_eq!(it.take_replies(&[eager]), []);
    it.node = 1;
    assert_eq!(it.take_replies(&[waiting]), [(1, 2, 1)]);
}

#[test]
fn empty_fetch_waits_only_until_its_member_has_a_record_elsewhere() {
    for mut it in [Fixture::new(Cluster::with_nodes(3), create("t")), Fixture::ordered(&[])] {
        it.cluster.succeed(0, create("u"));
        let empty = add_group(&mut it.cluster, "u");
        it.open("x");
        let request = share::Request::Acquire(share::Acquire {
            member: member("x"),
            topics: vec![wanted(empty, 0)],
            records_max: 1,
            wait: 20 * SECOND,
            sharing: Sharing { elsewhere: vec![wanted(it.topic, 0)], ..Sharing::default() },
        });
        let fetch = it.cluster.nodes[it.node].send(request);
        it.cluster.advance(2 * SECOND);
        assert!(it.cluster.nodes[it.node].reply(fetch).is_none());
        it.produce(1);
        it.cluster.advance(SECOND / 10);
        let acquired = as_acquired(it.cluster.nodes[it.node].reply(fetch).unwrap());
        assert!(acquired.locked.is_empty() && acquired.failed.is_empty(), "{acquired:?}");
        assert_eq!(it.deliver("y", 1), [(0, 1, 1)]);
    }
}

#[test]
fn members_of_librdkafka_divide_the_nodes_and_join_a_backlog_only_if_its_node_answers() {
    let mut it = Fixture::new(Cluster::with_nodes(3), create_fixed(3));
    it.produce(1);
    let full = (0..3).find(|partition| !it.lock("x", *partition, 1).locked.is_empty()).unwrap();
    let meta = &it.cluster.nodes[it.node].node.ctx.meta;
    let range = meta.resolve(it.topic).unwrap().chain(full).unwrap().tail().range;
    let leader = assignments::automatic(meta, range).unwrap().preferred_leader();
    let leader = (0..3).find(|node| id(*node) == leader).unwrap();
    it.node = (leader + 1) % 3;
    // The homes rotate by the clock, and a member has two of them just afterwards.
    it.cluster.wait_until("a rotation has begun", |cluster| cluster.nodes[0].wall.0 % 20_000 < 1000);
    let mut idle = it.narrowed();
    idle.sort();
    assert_eq!(idle, [[0], [1], [2]]);

    // The record's lock ends meanwhile.
    it.cluster.isolate(leader);
    it.cluster.advance(35 * SECOND);
    let served = |assigned: [Vec<u32>; 3]| assigned.iter().filter(|own| own.contains(&full)).count();
    assert_eq!(served(it.narrowed()), 1);
    it.cluster.reconnect(leader);
    it.cluster.advance(2 * SECOND);
    assert_eq!(served(it.narrowed()), 3);
}
