//! What becomes of a record that keeps failing in an ordered group, and how an operator gives it up.

use types::RecordId;
use types::settings::{KEY_ORDER, SHARE_DELIVERY_LIMIT};

use super::*;

const X: Option<&str> = Some("x");

impl Fixture {
    /// Waits for the next delivery, which must be of offset 0, and releases it. Returns its count, and the whole
    /// seconds that it took.
    fn fail_first(&mut self) -> (u16, u64) {
        let began = self.cluster.nodes[self.node].now;
        for _ in 0..40 {
            let delivered = self.deliver("a", 10);
            let [(start, end, count)] = delivered[..] else { continue };
            assert_eq!((start, end), (0, 1));
            let waited = self.cluster.nodes[self.node].now.since(began);
            assert_eq!(self.acknowledge("a", &[(0, 1, Ack::Release)]), Ok(()));
            return (count, (waited + SECOND / 10).as_secs());
        }
        panic!("the record was not delivered again");
    }

    fn skippable(&mut self) -> Vec<RecordId> {
        let list =
            wire::Request::NextRecords { topic: name("t"), group: name("g"), ranges: vec![], from_range: 0 };
        let reply = self.cluster.call(self.node, list);
        let Reply::Ok(Payload::NextRecords(page)) = reply else { panic!("{reply:?}") };
        page.records.iter().map(|record| record.id).collect()
    }

    /// Returns whether it has changed something.
    fn skip(&mut self, record: RecordId) -> Result<bool, Reason> {
        let id = Some(record.to_string().into());
        let request = wire::Request::SkipRecord { topic: name("t"), group: name("g"), id };
        match self.cluster.call(self.node, request) {
            Reply::Ok(Payload::Skipped(skipped)) => Ok(skipped.is_some()),
            Reply::Failed(reason) => Err(reason),
            reply => panic!("{reply:?}"),
        }
    }

    fn discarded(&self) -> u64 {
        self.cluster.nodes.iter().map(|it| it.node.gauges().share_groups.discarded).sum()
    }
}

#[test]
fn record_that_has_used_its_deliveries_holds_its_key_and_is_retried_at_the_longest_backoff() {
    let mut it = Fixture::ordered(&[X, X]);
    let attempts = Vec::from_iter((0..7).map(|_| it.fail_first()));
    assert_eq!(attempts, [(1, 0), (2, 1), (3, 2), (4, 4), (5, 8), (5, 16), (5, 16)]);
    let explanation = it.expect_cause("key_stuck");
    assert!(text(&explanation.text).contains("offset 0 of partition 0"), "{explanation:?}");
    assert_eq!(facts(&explanation, "state"), ["stalled"]);

    it.cluster.advance(16 * SECOND);
    assert_eq!(it.deliver("a", 10), [(0, 1, 5)]);
    assert_eq!(it.acknowledge("a", &[(0, 1, Ack::Accept)]), Ok(()));
    assert_eq!(it.deliver("a", 10), [(1, 2, 1)]);
    assert!(!it.measured_state().is_trouble());
    assert_eq!(it.discarded(), 0);
}

#[test]
fn endless_retries_pause_even_without_a_backoff_and_need_no_key_to_be_named() {
    let mut it = Fixture::ordered(&[None]);
    it.configure(RETRY_BACKOFF_MS, "0");
    it.configure(SHARE_DELIVERY_LIMIT, "2");
    let attempts = Vec::from_iter((0..4).map(|_| it.fail_first()));
    assert_eq!(attempts, [(1, 0), (2, 0), (2, 1), (2, 1)]);
    let expected = "offset 0 of partition 0 was delivered 2 time(s) and is backing off";
    assert_eq!(text(&it.expect_cause("key_stuck").text), expected);

    // The leader forgets the keys of a group that no longer fetches.
    it.cluster.advance(200 * SECOND);
    let explanation = as_explanation(it.cluster.call(it.node, explain_group("g")));
    assert_eq!(facts(&explanation, "state"), ["stalled"]);
    assert!(text(&explanation.text).contains("offset 0 of partition 0"), "{explanation:?}");
}

#[test]
fn skip_gives_up_only_a_record_that_has_failed() {
    let mut it = Fixture::ordered(&[X, X]);
    assert_eq!(it.skippable(), []);
    it.fail_first();
    let [first] = it.skippable()[..] else { panic!("one record has failed") };
    assert_eq!(it.skip(RecordId { offset: first.offset.plus(1), ..first }), Err(Reason::NotNextRecord));
    assert_eq!(it.skip(first), Ok(true));
    assert_eq!(it.deliver("a", 10), [(1, 2, 1)]);
    assert_eq!(it.skip(first), Ok(false));
    assert_eq!(it.discarded(), 1);
}

#[test]
fn skipped_record_holds_its_key_while_a_worker_has_it() {
    let mut it = Fixture::ordered(&[X, X]);
    it.fail_first();
    it.cluster.advance(2 * SECOND);
    assert_eq!(it.deliver("a", 10), [(0, 1, 2)]);
    let first = it.skippable()[0];
    assert_eq!(it.skip(first), Ok(true));
    assert_eq!(it.deliver("b", 10), []);
    assert_eq!(it.acknowledge("a", &[(0, 1, Ack::Release)]), Ok(()));
    assert_eq!(it.deliver("b", 10), [(1, 2, 1)]);
}

#[test]
fn records_that_keep_failing_take_turns_and_leave_every_other_fetch_to_the_rest() {
    let mut it = Fixture::ordered(&[None; 3]);
    it.configure(RETRY_BACKOFF_MS, "0");
    it.configure(SHARE_DELIVERY_LIMIT, "2");
    let work = |it: &mut Fixture, time: Duration| {
        let delivered = it.deliver("a", 1);
        let [(offset, end, _)] = delivered[..] else { panic!("{delivered:?}") };
        let has_failed = offset < 3;
        it.cluster.advance(if has_failed { time } else { 2 * SECOND });
        let action = if has_failed { Ack::Release } else { Ack::Accept };
        assert_eq!(it.acknowledge("a", &[(offset, end, action)]), Ok(()));
        offset
    };
    for _ in 0..6 {
        work(&mut it, Duration::ZERO);
    }
    it.produce(20);
    it.cluster.advance(2 * SECOND);
    let order = Vec::from_iter((0..8).map(|_| work(&mut it, Duration::ZERO)));
    assert_eq!(order, [0, 3, 1, 4, 2, 5, 0, 6]);

    // A slow failure leaves as much time to the others.
    let order = Vec::from_iter((0..5).map(|_| work(&mut it, 5 * SECOND)));
    assert_eq!(order, [1, 7, 8, 9, 2]);
}

/// Has offset 0 die while the group has a dead-letter topic, and then unsets that.
fn unset_topic_under_a_dead_record(it: &mut Fixture) {
    it.configure(SHARE_DELIVERY_LIMIT, "2");
    it.fail_first();
    it.fail_first();
    it.configure(DEAD_LETTER_TOPIC, "missing");
    assert_eq!(it.fail_first().0, 2);
    it.configure(DEAD_LETTER_TOPIC, "");
    it.cluster.advance(15 * SECOND);
}

#[test]
fn dead_record_is_retried_when_its_dead_letter_topic_is_unset() {
    let mut it = Fixture::ordered(&[X, X]);
    unset_topic_under_a_dead_record(&mut it);
    assert_eq!(it.fail_first().0, 2);
    assert_eq!(it.discarded(), 0);
}

#[test]
fn dead_record_is_kept_and_can_be_skipped_before_the_upgrade_is_finalized() {
    let cluster = Cluster::with_configured_nodes(InMemory, 3, |config| {
        config.machine_version_pin = Some(metadata::machine::Version::RELEASE_0_6);
    });
    let mut it = Fixture::new(cluster, create("t"));
    it.configure(KEY_ORDER, "true");
    assert_eq!(it.cluster.call(it.node, produce_keyed("t", &[("x", "v"), ("x", "v")])), produced(2));
    unset_topic_under_a_dead_record(&mut it);
    assert_eq!(it.deliver("a", 10), []);
    assert!(text(&it.expect_cause("dead_letters_failing").text).contains("group skip"));

    let first = it.skippable()[0];
    assert_eq!(it.skip(first), Ok(true));
    assert_eq!(it.deliver("a", 10), [(1, 2, 1)]);
    assert_eq!(it.discarded(), 1);
}

#[test]
fn user_who_has_letters_carry_their_records_by_way_of_the_order_answers_for_them() {
    let mut it = Fixture::with_records();
    it.configure(DEAD_LETTER_TOPIC, "dead");
    let target = |it: &Fixture| {
        it.cluster.nodes[it.node].node.ctx.meta.share_config(&member("").group).dead_letters.unwrap()
    };
    let before = target(&it);
    let other = Permissions { admin: true, consume: true, ..Permissions::default() };
    let order = set(ConfigScope::Group(name("g")), KEY_ORDER, "true");
    assert_eq!(it.cluster.call_as(it.node, other, order), Reply::DONE);
    let after = target(&it);
    assert_eq!((before.copies_record, after.copies_record), (false, true));
    assert_ne!(after.user, before.user);
}
