//! Share groups that keep each key in order: grants, stored locks, failovers, splits and bounds.

use std::sync::Arc;

use types::settings::{KEY_ORDER, RETRY_BACKOFF_MS, SHARE_LOCK_MS, SHARE_LOCKS};

use super::*;
use crate::runtime::InternalEvent;
use crate::share_groups::ordered::calls::{AcquireInOrder, ReadKeys};

const A: Option<&str> = Some("a");
const B: Option<&str> = Some("b");

impl Fixture {
    /// Three nodes, and an ordered group on one partition whose records have these keys.
    pub(super) fn ordered(keys: &[Option<&str>]) -> Self {
        let mut it = Self::new(Cluster::with_nodes(3), create("t"));
        it.set_for_group(KEY_ORDER, "true");
        it.produce_keys(keys);
        it
    }

    fn set_for_group(&mut self, setting: &'static str, value: &'static str) {
        self.cluster.succeed(self.node, set(ConfigScope::Group(name("g")), setting, value));
        self.cluster.advance(SECOND / 10);
    }

    fn produce_keys(&mut self, keys: &[Option<&str>]) {
        for keys in keys.chunks(5000) {
            let mut records = BytesMut::new();
            for key in keys {
                let key = key.map(|key| Bytes::copy_from_slice(key.as_bytes()));
                Record { key, value: "v".into(), timestamp: 0, headers: Vec::new() }.encode(&mut records);
            }
            let count = keys.len() as u32;
            let request = Request::Produce(Produce::new(name("t"), records.freeze(), count));
            assert_eq!(self.cluster.call(self.node, request), produced(count));
        }
    }

    fn accept_one(&mut self, id: &str, offset: u64) {
        assert_eq!(self.acknowledge(id, &[(offset, offset + 1, Ack::Accept)]), Ok(()));
    }

    fn stored_lock_count(&self) -> usize {
        let topic = self.cluster.nodes[self.node].node.ctx.meta.resolve(self.topic).unwrap();
        topic.share_locks(&member("").group).unwrap().len()
    }

    fn holding_user(&self) -> Arc<str> {
        let topic = self.cluster.nodes[self.node].node.ctx.meta.resolve(self.topic).unwrap();
        let (_, lock) = topic.share_locks(&member("").group).unwrap().iter().next().unwrap();
        lock.holder.user.clone()
    }

    fn leave(&mut self, id: &str, user: Arc<str>) {
        let Member { group, id: member } = member(id);
        let left = InternalEvent::OrderedMemberLeft { group, member, user, topics: vec![self.topic] };
        self.cluster.with_context(self.node, |ctx| ctx.rt.emit(left));
    }

    fn replace_leader(&mut self) {
        self.cluster.isolate(self.cluster.leader(FIRST_VNODE).unwrap());
        self.cluster.advance(10 * SECOND);
    }
}

fn is_call(message: &Message, wanted: u8) -> bool {
    matches!(message, Message::Job { kind, .. } if *kind == wanted)
}

#[test]
fn key_has_one_record_in_flight_and_only_a_null_key_never_waits() {
    let mut it = Fixture::ordered(&[A, B, A, None, None, Some(""), Some(""), B]);
    assert_eq!(it.deliver("x", 10), [(0, 2, 1), (3, 6, 1)]);
    assert_eq!(it.deliver("y", 10), []);
    assert_eq!(it.acknowledge("y", &[(0, 1, Ack::Accept)]), Err(Error::NotHeld));
    assert_eq!(it.acknowledge("x", &[(0, 3, Ack::Accept)]), Err(Error::NotHeld));
    let items = [(0, 1, Ack::Accept), (1, 2, Ack::Release), (3, 5, Ack::Accept), (5, 6, Ack::Reject)];
    assert_eq!(it.acknowledge("x", &items), Ok(()));
    it.cluster.advance(3 * SECOND);
    assert_eq!(it.deliver("y", 10), [(1, 2, 2), (2, 3, 1), (6, 7, 1)]);
}

#[test]
fn fetch_leaves_their_share_to_the_other_members() {
    let mut it = Fixture::ordered(&[A]);
    it.deliver("x", 10);
    it.accept_one("x", 0);
    it.produce_keys(&[None; 8]);
    assert_eq!(it.deliver("y", 10), [(1, 5, 1)]);
    assert_eq!(it.deliver("x", 10), [(5, 9, 1)]);
}

#[test]
fn acknowledgement_wakes_a_fetch_on_another_node_without_a_timer() {
    let mut it = Fixture::ordered(&[A, A]);
    it.deliver("x", 10);
    let first = it.node;
    let second = (first + 1) % 3;
    it.node = second;
    let fetches = it.park(2);
    it.node = first;
    let before = it.cluster.nodes[first].now;
    it.accept_one("x", 0);
    it.node = second;
    assert_eq!(it.take_replies(&fetches), [(1, 2, 1)]);
    assert!(it.cluster.nodes[first].now.since(before) < SECOND / 10);
}

#[test]
fn lock_outlives_its_session_and_an_undelivered_one_does_not() {
    let mut it = Fixture::ordered(&[A, B, A]);
    assert_eq!(it.deliver("x", 1), [(0, 1, 1)]);
    assert_eq!(offsets(&it.lock("x", 0, 1)), [(1, 2, 1)]);
    it.disconnect();
    assert_eq!(it.deliver("y", 10), [(1, 2, 1)]);
    it.open("x");
    it.accept_one("x", 0);
    assert_eq!(it.deliver("y", 10), [(2, 3, 1)]);
}

#[test]
fn record_whose_lock_times_out_comes_again_before_its_successor_and_after_its_backoff() {
    let mut it = Fixture::ordered(&[A, A]);
    it.set_for_group(RETRY_BACKOFF_MS, "5000");
    it.deliver("x", 10);
    it.cluster.advance(20 * SECOND);
    assert_eq!(it.acknowledge("x", &[(0, 1, Ack::Renew)]), Ok(()));
    it.cluster.advance(25 * SECOND);
    let fetches = it.park(1);
    it.cluster.advance(9 * SECOND);
    assert_eq!(it.take_replies(&fetches), []);
    assert_eq!(it.acknowledge("x", &[(0, 1, Ack::Renew)]), Err(Error::NotHeld));
    it.cluster.advance(2 * SECOND);
    assert_eq!(it.take_replies(&fetches), [(0, 1, 2)]);
}

#[test]
fn new_leader_keeps_the_locks_for_the_duration_that_their_holders_were_told() {
    let mut it = Fixture::ordered(&[A, B, A, B]);
    it.set_for_group(RETRY_BACKOFF_MS, "0");
    assert_eq!(it.deliver("x", 10), [(0, 2, 1)]);
    it.set_for_group(SHARE_LOCK_MS, "15000");
    it.replace_leader();
    assert_eq!(it.deliver("y", 10), []);
    it.cluster.advance(25 * SECOND);
    it.accept_one("x", 0);
    assert_eq!(it.deliver("y", 10), [(2, 3, 1)]);
    it.cluster.advance(7 * SECOND);
    assert_eq!(it.deliver("y", 10), [(1, 2, 2)]);
}

#[test]
fn acknowledgement_follows_the_locks_to_the_next_leader() {
    let mut it = Fixture::ordered(&[A, A]);
    it.deliver("x", 10);
    it.cluster.isolate(it.cluster.leader(FIRST_VNODE).unwrap());
    it.accept_one("x", 0);
    it.cluster.advance(10 * SECOND);
    assert_eq!(it.deliver("y", 10), [(1, 2, 1)]);
}

#[test]
fn deposed_leader_confirms_no_renewal() {
    let mut it = Fixture::ordered(&[A]);
    it.node = it.cluster.leader(FIRST_VNODE).unwrap();
    it.deliver("x", 10);
    let old = it.node;
    it.cluster.hold(move |from, to, _| from == old || to == old);
    assert!(it.acknowledge("x", &[(0, 1, Ack::Renew)]).is_err());
}

#[test]
fn grant_whose_reply_is_lost_is_withdrawn_without_a_delivery() {
    let mut it = Fixture::ordered(&[A, A]);
    it.deliver("x", 10);
    it.accept_one("x", 0);
    let leader = it.cluster.leader(FIRST_VNODE).unwrap();
    it.cluster.hold(move |from, _, message| from == leader && matches!(message, Message::JobReply(_)));
    let fetch = it.cluster.nodes[it.node].send(acquire("x", vec![wanted(it.topic, 0)], 1, SECOND));
    it.cluster.advance(SECOND / 10);
    assert_eq!(it.stored_lock_count(), 1);
    assert!(it.cluster.rpc_log.iter().any(|message| is_call(message, AcquireInOrder::KIND)));
    it.cluster.disconnect(leader, it.node);
    it.cluster.release();
    it.cluster.connect(leader, it.node);
    it.cluster.advance(2 * SECOND);
    assert_eq!(it.take_replies(&[fetch]), []);
    assert_eq!(it.deliver("y", 10), [(1, 2, 1)]);
}

#[test]
fn only_the_own_locks_of_a_member_that_leaves_end_early() {
    let mut it = Fixture::ordered(&[A, B]);
    it.set_for_group(RETRY_BACKOFF_MS, "0");
    it.deliver("x", 1);
    it.deliver("y", 1);
    let user = it.holding_user();
    it.leave("x", user);
    it.leave("y", "mallory".into());
    assert_eq!(it.deliver("z", 10), []);
    it.cluster.advance(2 * SECOND);
    assert_eq!(it.deliver("z", 10), [(0, 1, 2)]);
    it.accept_one("y", 1);
}

#[test]
fn acknowledgement_from_before_a_split_frees_its_key_in_either_half() {
    let names: Vec<String> = (0..8).map(|number| format!("key{number}")).collect();
    let keys: Vec<Option<&str>> = names.iter().chain(&names).map(|key| Some(key.as_str())).collect();
    let mut it = Fixture::ordered(&keys);
    assert_eq!(it.deliver("x", 20), [(0, 8, 1)]);
    it.cluster.call(it.node, split(0));
    it.cluster.advance(SECOND);
    for partition in [0, 1] {
        assert_eq!(offsets(&it.lock("x", partition, 20)), []);
    }
    assert_eq!(it.acknowledge("x", &[(0, 8, Ack::Accept)]), Ok(()));
    let halves = [0, 1].map(|partition| offsets(&it.lock("x", partition, 20)));
    assert!(halves.iter().all(|half| !half.is_empty()), "{halves:?}");
    let mut delivered: Vec<u64> =
        halves.concat().into_iter().flat_map(|(start, end, _)| start..end).collect();
    delivered.sort_unstable();
    assert_eq!(delivered, Vec::from_iter(8..16));
}

#[test]
fn record_is_not_granted_before_its_key_is_known() {
    let mut it = Fixture::ordered(&[A, B]);
    it.cluster.hold(|_, _, message| is_call(message, ReadKeys::KIND));
    assert_eq!(it.deliver("x", 10), []);
    it.cluster.advance(3 * SECOND);
    it.cluster.release();
    it.cluster.advance(SECOND);
    assert_eq!(it.deliver("x", 10), [(0, 2, 1)]);
}

#[test]
fn aborted_record_holds_no_key() {
    let mut it = Fixture::new(Cluster::with_nodes(3), create_fixed(1));
    it.set_for_group(KEY_ORDER, "true");
    it.set_for_group(SHARE_ISOLATION, "read_committed");
    let producer = transactions::Client::new(&mut it.cluster, "x");
    producer.write(&mut it.cluster, "t", 0, "v");
    it.produce(1);
    assert_eq!(it.deliver("x", 10), []);
    producer.end(&mut it.cluster, false).unwrap();
    assert_eq!(it.deliver("x", 10), [(1, 2, 1)]);
    it.accept_one("x", 1);
    assert_eq!(it.deliver("x", 10), []);
    let topic = it.cluster.nodes[it.node].node.ctx.meta.resolve(it.topic).unwrap();
    assert_eq!(topic.share_partition(&member("").group, 0).unwrap().start, 3);
}

#[test]
fn waiting_records_do_not_count_as_locks() {
    let mut keys = vec![A; 300];
    keys.extend([None; 150]);
    let mut it = Fixture::ordered(&keys);
    it.set_for_group(SHARE_LOCKS, "100");
    let mut delivered = it.deliver("x", 500);
    delivered.extend(it.deliver("x", 500));
    assert_eq!(delivered, [(0, 1, 1), (300, 399, 1)]);
    assert_eq!(it.deliver("x", 500), []);
}

#[test]
fn lookahead_passes_100_000_waiting_records_and_then_stops_without_stopping_their_key() {
    let mut keys = vec![A; 110_001];
    keys[100_001] = B;
    keys[110_000] = None;
    let mut it = Fixture::ordered(&keys);
    it.set_for_group(SHARE_LOCK_MS, "600000");
    assert_eq!(it.deliver("x", 2000), [(0, 1, 1)]);
    assert_eq!(it.deliver("x", 2000), [(100_001, 100_002, 1)]);
    it.accept_one("x", 100_001);
    assert_eq!(it.deliver("x", 2000), []);
    it.accept_one("x", 0);
    assert_eq!(it.deliver("x", 2000), [(1, 2, 1)]);

    it.replace_leader();
    assert_eq!(it.deliver("x", 2000), []);
    it.accept_one("x", 1);
    assert_eq!(it.deliver("x", 2000), [(2, 3, 1)]);
}

#[test]
fn node_that_has_missed_the_config_opens_no_session() {
    let mut it = Fixture::with_records();
    let stale = (it.cluster.leader(crate::metadata::CLUSTER).unwrap() + 1) % 3;
    it.cluster.hold(move |from, to, _| from == stale || to == stale);
    let begin = share::Request::Begin { member: member("x"), opens: true };
    assert_eq!(it.cluster.call(stale, begin), failed(Reason::Unavailable));
}

#[test]
fn member_that_leaves_an_idle_queue_gets_records_when_it_returns() {
    let mut it = Fixture::ordered(&[A]);
    it.deliver("x", 10);
    let user = it.holding_user();
    it.cluster.advance(70 * SECOND);
    it.leave("x", user);
    it.cluster.advance(4 * SECOND);
    assert_eq!(it.deliver("x", 10), [(0, 1, 2)]);
}

#[test]
fn backoff_passes_while_nobody_fetches() {
    let mut it = Fixture::ordered(&[A]);
    it.set_for_group(RETRY_BACKOFF_MS, "5000");
    it.deliver("x", 10);
    assert_eq!(it.acknowledge("x", &[(0, 1, Ack::Release)]), Ok(()));
    it.cluster.advance(70 * SECOND);
    assert_eq!(it.deliver("x", 10), [(0, 1, 2)]);
}
