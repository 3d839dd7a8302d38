//! Counts the packets of a link in virtual time, and the time until it drops a frozen peer.

use bytes::Bytes;
use types::{NodeId, RaftIndex, RangeId, RangeSeq, TopicId, VnodeId};

use super::*;
use crate::link::tests::{Pair, START, raft, setup, take_all};
use crate::link::{Link, Received};
use crate::message::primary::{Append, SubBatch};
use crate::message::{Heartbeat, Observe, ReadIndexReply};
use crate::{Message, PeerIdentity};

const NEW: u64 = PeerIdentity::QUIET_LINKS;
const STEP_MS: u64 = 10;

/// Two ends that send an idle node's heartbeats, and are ticked only when they ask for it.
struct Rig {
    pair: Pair,
    ms: u64,
    /// The writes of both ends.
    packets: u64,
    frozen: Option<usize>,
}

impl Rig {
    fn new(features: [u64; 2]) -> Self {
        let [mut a, mut b] = [setup(1), setup(2)];
        a.identity.features = features[0];
        b.identity.features = features[1];
        let mut rig = Self { pair: Pair::new(a, b), ms: 0, packets: 0, frozen: None };
        rig.run(12_000);
        rig.pair.events = [Vec::new(), Vec::new()];
        rig
    }

    fn quiet() -> Self {
        let rig = Self::new([NEW; 2]);
        assert!(rig.pair.links.iter().all(Link::is_quiet));
        rig
    }

    fn now(&self) -> Instant {
        START.plus(Duration::from_millis(self.ms))
    }

    /// Returns the packets that were sent.
    fn run(&mut self, ms: u64) -> u64 {
        let before = self.packets;
        for _ in 0..ms / STEP_MS {
            self.ms += STEP_MS;
            for side in [0, 1] {
                if self.frozen != Some(side) && self.pair.errors[side].is_none() {
                    self.step(side);
                }
            }
        }
        self.packets - before
    }

    fn step(&mut self, side: usize) {
        let now = self.now();
        if self.pair.links[side].next_wake() <= now {
            _ = self.pair.links[side].tick(now);
        }
        if !self.pair.links[side].incoming().is_empty() || !self.pair.links[side].events.is_empty() {
            self.pair.feed(side, &[], now);
        }
        if let crate::link::State::Failed(error) = &self.pair.links[side].state {
            self.pair.errors[side] = Some(error.clone());
            return;
        }
        if self.ms.is_multiple_of(limits::PEER_IDLE_HEARTBEAT_MS) {
            self.pair.links[side].send(&Message::Heartbeat(Heartbeat::default())).unwrap();
        }
        let bytes = take_all(&mut self.pair.links[side]);
        self.packets += u64::from(!bytes.is_empty());
        self.pair.links[1 - side].incoming().extend_from_slice(&bytes);
    }

    /// Freezes the other end, and returns the milliseconds until `side` drops it.
    fn time_to_drop(&mut self, side: usize) -> u64 {
        self.frozen = Some(1 - side);
        let start = self.ms;
        while self.pair.errors[side].is_none() {
            assert!(self.ms < start + 60_000, "the peer is never dropped");
            self.run(STEP_MS);
        }
        assert_eq!(self.pair.errors[side], Some(Error::IdleTimeout));
        self.ms - start
    }

    fn call(&mut self, message: &Message) {
        let now = self.now();
        self.pair.links[0].call(message, now, now.plus(Duration::from_secs(600))).unwrap();
    }

    fn reports(&self, side: usize) -> usize {
        self.pair.events[side].iter().filter(|event| **event == Received::Silent).count()
    }

    fn request(&self) -> Option<crate::CallId> {
        self.pair.events[1].iter().find_map(|event| match event {
            Received::Request { call, .. } => Some(*call),
            _ => None,
        })
    }
}

fn forwarded_append() -> Message {
    let range = RangeId { topic: TopicId(1), seq: RangeSeq(0) };
    let sub_batch = SubBatch {
        encoding: types::Encoding::PLAIN,
        count: 1,
        crc: 0,
        records: Bytes::from_static(b"record").into(),
        sequence: None,
        user: types::UserTag(0),
        transaction: None,
        import: None,
        acks: types::Acks::All,
        is_pipelined: false,
    };
    Message::Append(Append { range, sub_batches: vec![sub_batch] })
}

#[test]
fn idle_link_carries_only_heartbeats_even_with_a_long_poll() {
    let mut rig = Rig::quiet();
    let poll = Observe { vnode: VnodeId(1), from: RaftIndex(1), snapshot_progress: None, wait_ms: 600_000 };
    rig.call(&Message::Observe(poll));
    rig.run(3000);
    assert_eq!(rig.run(60_000), 2 * 20);
    assert_eq!(rig.pair.errors, [None, None]);
}

#[test]
fn link_to_an_older_peer_or_through_a_relay_stays_fast() {
    for features in [[NEW, 0], [0, NEW], [NEW | PeerIdentity::RELAYED, NEW]] {
        for side in [0, 1] {
            let mut rig = Rig::new(features);
            assert!(rig.run(60_000) >= 2 * 180, "{features:?}");
            assert!(rig.time_to_drop(side) <= 1500 + STEP_MS, "{features:?}");
            assert_eq!(rig.reports(side), 0);
        }
    }
}

#[test]
fn raft_traffic_or_a_watch_at_one_end_makes_both_ends_fast_for_a_while() {
    let uses: [fn(&mut Link, Instant); 2] = [|link, _| link.send(&raft(1, 1)).unwrap(), Link::watch];
    for use_link in uses {
        for side in [0, 1] {
            let mut rig = Rig::quiet();
            let now = rig.now();
            use_link(&mut rig.pair.links[0], now);
            rig.run(4000);
            assert!(rig.time_to_drop(side) <= 1500 + STEP_MS);
            assert_eq!(rig.reports(side), 1);
        }
        let mut rig = Rig::quiet();
        let now = rig.now();
        use_link(&mut rig.pair.links[0], now);
        rig.run(9000);
        assert_eq!(rig.run(60_000), 2 * 20);
    }
}

#[test]
fn request_makes_the_link_fast_until_its_reply_and_costs_no_ping() {
    let request = Message::ReadIndex { vnode: VnodeId(1) };
    let mut rig = Rig::quiet();
    rig.call(&request);
    rig.run(20_000);
    assert!(rig.time_to_drop(0) <= 1500 + STEP_MS);

    let mut rig = Rig::quiet();
    rig.run(100);
    rig.call(&request);
    assert_eq!(rig.run(100), 1);
    let call = rig.request().unwrap();
    rig.pair.links[1].reply(call, &Message::ReadIndexReply(ReadIndexReply::Overloaded)).unwrap();
    assert_eq!(rig.run(2000), 1);
}

#[test]
fn reported_peer_is_dropped_when_the_reporter_drops_it_unless_it_answers() {
    for has_called in [false, true] {
        let mut rig = Rig::quiet();
        rig.run(100);
        rig.frozen = Some(1);
        rig.run(600);
        if has_called {
            rig.call(&Message::ReadIndex { vnode: VnodeId(1) });
        }
        let now = rig.now();
        rig.pair.links[0].suspect(now);
        assert_eq!(600 + rig.time_to_drop(0), 1500);
        assert_eq!(rig.reports(0), 0, "a report causes no reports");
    }
    let mut rig = Rig::quiet();
    rig.run(1000);
    let now = rig.now();
    rig.pair.links[0].suspect(now);
    assert_eq!(rig.run(1500), 2, "a ping and its pong");
    assert!(rig.pair.links[0].is_quiet());
}

#[test]
fn report_reaches_the_peer_and_checks_the_link_that_carries_it() {
    let mut rig = Rig::quiet();
    rig.run(1000);
    let now = rig.now();
    rig.pair.links[0].report_silent(NodeId(9), now);
    rig.run(500);
    assert!(rig.pair.events[1].contains(&Received::Reported(NodeId(9))));
    let now = rig.now();
    rig.pair.links[0].report_silent(NodeId(9), now);
    assert_eq!(rig.time_to_drop(0), 1200);
    assert_eq!(rig.reports(0), 0);
}

#[test]
fn quiet_link_finds_a_frozen_peer_by_itself_and_survives_a_local_pause() {
    let mut rig = Rig::quiet();
    assert!(rig.time_to_drop(0) <= 5200 + STEP_MS);
    assert_eq!(rig.reports(0), 1);

    let mut rig = Rig::quiet();
    rig.ms += 60_000;
    rig.run(10_000);
    assert_eq!(rig.pair.errors, [None, None]);
}

#[test]
fn forwarded_batch_never_arrives_after_a_long_pause_of_its_sender() {
    // The pause starts before the watch is written, before its pong is read, or not at all.
    for (steps_before, pause_ms, arrives) in [(0, 2000, false), (1, 2000, false), (0, 0, true)] {
        let mut rig = Rig::quiet();
        rig.run(100);
        rig.call(&forwarded_append());
        rig.run(steps_before * STEP_MS);
        assert_eq!(rig.request(), None);
        rig.frozen = Some(0);
        rig.run(pause_ms);
        rig.frozen = None;
        rig.run(1000);
        assert_eq!(rig.request().is_some(), arrives, "{steps_before} {pause_ms}");
    }
}

#[test]
fn reports_are_limited() {
    let mut limit = ReportLimit::default();
    let admitted = (0..3000).filter(|ms| limit.admit(START.plus(Duration::from_millis(1000 + ms)))).count();
    assert_eq!(admitted, 2 * REPORTS_MAX as usize);
}
