//! What the tools say of a group that keeps each key in order.

use types::settings::KEY_ORDER;
use wire::response::{BlockedKey, Blocker, KeyOrder, Verdict};

use super::*;

impl Fixture {
    fn key_order(&mut self) -> KeyOrder {
        self.describe_at(self.node, "g").unwrap().key_order().unwrap().clone()
    }

    fn produce_with_key(&mut self, key: &str) {
        assert_eq!(self.cluster.call(self.node, produce_keyed("t", &[(key, "v")])), produced(1));
    }

    /// Delivers one record, and acknowledges it with `action`. Returns its offset.
    fn work(&mut self, id: &str, action: Ack) -> u64 {
        let delivered = self.deliver(id, 1);
        let [(start, end, _)] = delivered[..] else { panic!("{delivered:?}") };
        assert_eq!(self.acknowledge(id, &[(start, end, action)]), Ok(()));
        start
    }

    /// Lets over a minute pass in which a member asks for records and gets none.
    fn poll_in_vain(&mut self) {
        for _ in 0..9 {
            assert_eq!(self.deliver("idle", 1), []);
            self.cluster.advance(10 * SECOND);
        }
    }

    /// Finishes a new record of another key every second for a minute.
    fn keep_other_keys_moving(&mut self) {
        for _ in 0..60 {
            self.produce_with_key("other");
            self.work("fast", Ack::Accept);
            self.cluster.advance(SECOND);
        }
    }
}

#[test]
fn reports_name_the_keys_with_the_most_waiting_records() {
    let mut it = Fixture::ordered(&[Some("x"), Some("y"), Some("y"), Some("x"), Some("y"), None]);
    assert_eq!(it.deliver("a", 1), [(0, 1, 1)]);
    let order = it.key_order();
    assert_eq!((order.waiting, order.ready), (3, 2));
    let ready = BlockedKey {
        partition: 0,
        offset: 1,
        waiting: 2,
        deliveries: 0,
        state: Blocker::Ready,
        is_stuck: false,
    };
    let [first, second] = &order.blocked_keys[..] else { panic!("{order:?}") };
    assert_eq!(*first, ready);
    assert_eq!((second.offset, second.waiting, second.deliveries, second.is_stuck), (0, 1, 1, false));
    assert!(matches!(&second.state, Blocker::Held { member, .. } if member == "a"), "{order:?}");

    let explanation = as_explanation(it.cluster.call(it.node, explain_group("g")));
    assert_eq!(facts(&explanation, "type"), ["ordered_share"]);
    assert_eq!(facts(&explanation, "records_waiting_for_key"), ["3"]);
    assert_eq!(facts(&explanation, "blocked_key").len(), 2);
    assert_eq!(it.listed_types(), [Some(GroupType::OrderedShare); 2]);
}

#[test]
fn explain_names_a_worker_from_before_the_order_was_set() {
    let mut it = Fixture::with_records();
    assert_eq!(it.deliver("hung", 1), [(0, 1, 1)]);
    it.configure(KEY_ORDER, "true");
    it.configure(RETRY_BACKOFF_MS, "0");
    let explanation = it.expect_cause("unordered_locks");
    assert!(text(&explanation.text).contains("member hung has held offset 0"), "{explanation:?}");
    assert_eq!(facts(&explanation, "locked_records"), ["1"]);

    it.disconnect();
    assert_eq!(it.deliver("new", 1), [(0, 1, 2)]);
    assert_eq!(it.key_order().waiting, 0);
}

#[test]
fn backlog_of_one_busy_key_is_no_trouble() {
    let mut it = Fixture::ordered(&[Some("x"); 80]);
    for offset in 0..60 {
        assert_eq!(it.deliver("a", 10), [(offset, offset + 1, 1)]);
        it.cluster.advance(SECOND);
        assert!(!it.measured_state().is_trouble(), "at offset {offset}");
        assert_eq!(it.acknowledge("a", &[(offset, offset + 1, Ack::Accept)]), Ok(()));
    }
    it.expect_cause("reading");

    it.configure(SHARE_LOCK_MS, "3600000");
    it.deliver("a", 1);
    it.poll_in_vain();
    assert!(!it.measured_state().is_trouble());
    assert!(text(&it.expect_cause("keys_busy").text).contains("19 record(s) of one key wait for offset 60"));
}

#[test]
fn key_that_backs_off_is_named_while_the_others_progress_and_afterwards() {
    let mut it = Fixture::ordered(&[Some("x"); 3]);
    it.configure(RETRY_BACKOFF_MS, "600000");
    assert_eq!(it.work("a", Ack::Release), 0);
    it.keep_other_keys_moving();
    let explanation = it.expect_cause("key_stuck");
    assert_eq!(it.measured_state(), GroupState::Stalled);
    let expected = "2 record(s) of one key wait for offset 0 of partition 0, which was delivered 1 time(s) and is \
         backing off";
    assert_eq!(text(&explanation.text), expected);
    assert_eq!(facts(&explanation, "stuck_key"), [expected]);

    it.poll_in_vain();
    it.expect_cause("key_stuck");
    assert_eq!(it.measured_state(), GroupState::Stalled);
}

#[test]
fn keys_with_more_waiting_records_do_not_hide_a_stuck_one() {
    let mut keys = vec![Some("stuck"); 2];
    keys.extend(["a", "b", "c", "d", "e", "f"].repeat(3).into_iter().map(Some));
    let mut it = Fixture::ordered(&keys);
    it.configure(RETRY_BACKOFF_MS, "600000");
    assert_eq!(it.work("a", Ack::Release), 0);
    let waiting = Vec::from_iter(it.key_order().blocked_keys.iter().map(|key| key.waiting));
    assert_eq!(waiting, [2, 2, 2, 2, 1]);
    assert!(text(&it.expect_cause("key_stuck").text).contains("offset 0 of partition 0"));
}

#[test]
fn key_is_stuck_from_its_second_delivery() {
    let mut it = Fixture::ordered(&[Some("x"); 2]);
    it.configure(RETRY_BACKOFF_MS, "0");
    it.work("a", Ack::Release);
    assert!(!it.key_order().blocked_keys[0].is_stuck);
    assert_eq!(it.deliver("b", 1), [(0, 1, 2)]);
    assert!(text(&it.expect_cause("key_stuck").text).contains("2 time(s) and has been held by member b"));
}

#[test]
fn key_is_stuck_once_it_has_been_held_for_half_of_its_lock() {
    let mut it = Fixture::ordered(&[Some("x"); 2]);
    it.configure(SHARE_LOCK_MS, "200000");
    it.deliver("slow", 1);
    it.keep_other_keys_moving();
    assert_eq!(it.expect_cause("reading").verdict, Verdict::Progressing);
    it.keep_other_keys_moving();
    let explanation = it.expect_cause("key_stuck");
    assert_eq!(explanation.verdict, Verdict::Stalled);
    assert!(text(&explanation.text).contains("held by member slow"), "{explanation:?}");
    assert!(text(&explanation.next).contains("outlives a crash"), "{explanation:?}");
}

#[test]
fn failing_dead_letter_names_the_key_that_it_holds() {
    let mut it = Fixture::ordered(&[Some("x"); 2]);
    it.configure(DEAD_LETTER_TOPIC, "missing");
    it.work("a", Ack::Reject);
    it.cluster.advance(2 * SECOND);
    let explanation = it.expect_cause("dead_letters_failing");
    assert!(text(&explanation.text).contains("wait for offset 0 of partition 0"), "{explanation:?}");
    assert_eq!(it.key_order().blocked_keys[0].state, Blocker::Dead);
}

#[test]
fn only_locks_count_toward_the_limit() {
    let mut keys = vec![Some("x"); 200];
    keys.extend([None; 100]);
    let mut it = Fixture::ordered(&keys);
    it.configure(SHARE_LOCKS, "100");
    it.deliver("a", 1);
    assert_eq!(it.describe_at(it.node, "g").unwrap().full_partitions, 0);
    while !it.deliver("a", 500).is_empty() {}
    assert!(text(&it.expect_cause("lock_limit").text).contains("100 are locked;"));
}

#[test]
fn ordered_group_that_takes_no_ready_record_is_stalled() {
    let mut it = Fixture::ordered(&[Some("x"); 3]);
    it.work("a", Ack::Accept);
    it.measured_state();
    it.cluster.advance(90 * SECOND);
    assert_eq!(facts(&it.expect_cause("no_members"), "state"), ["idle"]);
}

#[test]
fn full_lookahead_names_the_key_that_fills_it() {
    let mut it = Fixture::ordered(&vec![Some("x"); 110_000]);
    it.configure(SHARE_LOCK_MS, "3600000");
    assert_eq!(it.deliver("a", 2000), [(0, 1, 1)]);
    for _ in 0..3 {
        assert_eq!(it.deliver("b", 2000), []);
    }
    let explanation = it.expect_cause("lookahead_full");
    assert!(text(&explanation.text).contains("wait for offset 0 of partition 0"), "{explanation:?}");

    it.cluster.advance(40 * SECOND);
    assert_eq!(it.measured_state(), GroupState::Stalled);
}

#[test]
fn worker_that_renews_its_lock_gets_minutes_before_its_key_is_in_trouble() {
    let mut it = Fixture::ordered(&[Some("x"); 2]);
    it.deliver("slow", 1);
    for round in 1..=32 {
        it.cluster.advance(10 * SECOND);
        assert_eq!(it.acknowledge("slow", &[(0, 1, Ack::Renew)]), Ok(()));
        assert_eq!(it.deliver("idle", 1), []);
        assert!(round > 26 || !it.measured_state().is_trouble(), "in round {round}");
    }
    assert_eq!(it.measured_state(), GroupState::Stalled);
}

#[test]
fn explain_names_the_record_whose_key_cannot_be_read() {
    let mut it = Fixture::new(Cluster::with_nodes_on(OnDisk, 1), create("t"));
    it.configure(KEY_ORDER, "true");
    it.configure(SHARE_LOCK_MS, "3600000");
    for batches in [32, 1] {
        for _ in 0..batches {
            it.produce(2);
        }
        it.cluster.restart(0);
        it.cluster.advance(5 * SECOND);
    }
    it.cluster.nodes[0].corrupt_batch(30, 80);
    assert_eq!(it.deliver("a", 100), [(0, 60, 1)]);
    let mut errors = Vec::new();
    let mut fetch_nothing = |it: &mut Fixture| {
        let acquired = it.lock("a", 0, 100);
        assert_eq!(acquired.locked, []);
        errors.extend(acquired.failed.into_values());
        it.conclude("a", &[]);
    };
    // The group progresses with the earlier records.
    for offset in 0..50 {
        fetch_nothing(&mut it);
        assert_eq!(it.acknowledge("a", &[(offset, offset + 1, Ack::Accept)]), Ok(()));
        it.measured_state();
    }
    assert_eq!(facts(&it.expect_cause("key_unreadable"), "unreadable_record"), ["offset 60 of partition 0"]);
    assert_eq!(it.acknowledge("a", &[(50, 60, Ack::Accept)]), Ok(()));
    for _ in 0..60 {
        fetch_nothing(&mut it);
        it.measured_state();
    }
    it.expect_cause("data_loss");
    errors.dedup();
    assert_eq!(errors, [crate::api::kafka::share::Error::Lost]);
}
