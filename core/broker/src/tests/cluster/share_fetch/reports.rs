//! What the tools say of a share group: its lag and state, its locks, the metrics and `explain group`.

mod delayed;
mod failing;
mod key_order;

use types::acl::{Operation, Resource, Rule};
use types::settings::{DEAD_LETTER_TOPIC, RETRY_BACKOFF_MS, SHARE_LOCK_MS, SHARE_LOCKS};
use wire::response::{DeadLetterTopic, Explanation, GroupState, GroupType, ShareGroup};

use super::*;
use crate::api::overview::{self, Listing, Subject};
use crate::tests::cluster::explain::{as_explanation, explain_group, text};
use crate::tests::cluster::remote_positions::OUTSIDER;
use crate::tests::lag::{facts, lag_request};

impl Fixture {
    fn configure(&mut self, setting: &'static str, value: &'static str) {
        self.cluster.succeed(self.node, set(ConfigScope::Group(name("g")), setting, value));
        self.cluster.advance(SECOND / 10);
    }

    #[track_caller]
    fn expect_cause(&mut self, cause: &str) -> Explanation {
        let explanation = as_explanation(self.cluster.call(self.node, explain_group("g")));
        assert_eq!(text(&explanation.cause), cause, "{explanation:?}");
        explanation
    }

    fn measured_state(&mut self) -> GroupState {
        let request = wire::Request::GroupProgress { topic: name("t"), group: name("g") };
        let reply = self.cluster.call(self.node, request);
        let Reply::Ok(Payload::GroupProgress(progress)) = reply else { panic!("{reply:?}") };
        progress.state
    }

    fn lag_at(&mut self, node: usize) -> u64 {
        let reply = self.cluster.call(node, lag_request("g"));
        let Reply::Ok(Payload::GroupLag(lag)) = reply else { panic!("{reply:?}") };
        lag.records
    }

    fn describe_at(&mut self, node: usize, group: &'static str) -> Option<Box<ShareGroup>> {
        let request = wire::Request::DescribeShareGroup { topic: name("t"), group: name(group) };
        let reply = self.cluster.call(node, request);
        let Reply::Ok(Payload::ShareGroup(group)) = reply else { panic!("{reply:?}") };
        group
    }

    /// The type of `g` in the native protocol's list of groups, and in the HTTP API's.
    fn listed_types(&mut self) -> [Option<GroupType>; 2] {
        let request = wire::Request::ListGroupStates { topic: None, group: None, from: None };
        let reply = self.cluster.call(self.node, request);
        let Reply::Ok(Payload::GroupRows(page)) = reply else { panic!("{reply:?}") };
        let request = overview::Request::List(Listing::all(Subject::Groups(None)));
        let reply = self.cluster.call(self.node, Request::Overview(Box::new(request)));
        let Reply::Overview(report) = reply else { panic!("{reply:?}") };
        let row = report.rows.get(&overview::group_key("t", b"g")).unwrap().clone();
        [page.rows[0].group_type, types::Codec::from_bytes(row).ok()]
    }
}

#[test]
fn every_node_reports_the_lag_without_the_finished_records() {
    let mut it = Fixture::with_records();
    it.cluster.join();
    it.cluster.wait_until("the new node is ready with a partial state", |cluster| {
        cluster.nodes[OUTSIDER].ready && cluster.nodes[OUTSIDER].node.ctx.meta.is_partial(FIRST_VNODE)
    });
    it.deliver("a", 5);
    assert_eq!(it.acknowledge("a", &[(1, 2, Ack::Release), (2, 5, Ack::Accept)]), Ok(()));
    it.cluster.advance(SECOND / 10);
    for node in 0..=OUTSIDER {
        assert_eq!(it.lag_at(node), 3);
        let group = it.describe_at(node, "g").unwrap();
        assert_eq!((group.locked, group.redeliveries, group.dead), (1, 1, 0));
        assert_eq!(group.oldest_lock.map(|lock| (lock.member, lock.offset)), Some(("a".to_owned(), 0)));
        assert_eq!(it.describe_at(node, "other"), None);
        let next =
            wire::Request::NextRecords { topic: name("t"), group: name("g"), ranges: vec![], from_range: 0 };
        let reply = it.cluster.call(node, next);
        let Reply::Ok(Payload::NextRecords(listed)) = reply else { panic!("{reply:?}") };
        assert_eq!(Vec::from_iter(listed.records.iter().map(|record| record.id.offset.0)), [1]);
    }
    let leader = it.cluster.leader(FIRST_VNODE).unwrap();
    let stats = it.cluster.nodes[leader].node.gauges().share_groups;
    assert_eq!((stats.locked, stats.acquired, stats.accepted, stats.released), (1, 5, 3, 1));
}

#[test]
fn one_locked_record_never_stalls_the_group() {
    let mut it = Fixture::new(Cluster::with_nodes(1), create("t"));
    it.configure(SHARE_LOCK_MS, "3600000");
    it.produce(1);
    it.deliver("slow", 1);
    for offset in 1..=60 {
        it.produce(1);
        it.deliver("fast", 1);
        assert_eq!(it.acknowledge("fast", &[(offset, offset + 1, Ack::Accept)]), Ok(()));
        it.cluster.advance(SECOND);
        assert!(!it.measured_state().is_trouble(), "at offset {offset}");
    }
    assert_eq!(facts(&it.expect_cause("reading"), "lag"), ["1"]);

    it.cluster.advance(90 * SECOND);
    assert!(!it.measured_state().is_trouble());
    assert!(text(&it.expect_cause("all_locked").text).contains("member slow has held offset 0"));
}

#[test]
fn group_that_takes_no_available_record_is_stalled() {
    let mut it = Fixture::with_records();
    it.measured_state();
    it.cluster.advance(40 * SECOND);
    assert_eq!(it.measured_state(), GroupState::Stalled);
    assert_eq!(facts(&it.expect_cause("no_members"), "type"), ["share"]);
}

#[test]
fn explain_names_a_backoff() {
    let mut it = Fixture::with_records();
    it.configure(RETRY_BACKOFF_MS, "600000");
    it.deliver("a", 6);
    assert_eq!(it.acknowledge("a", &[(0, 1, Ack::Release), (1, 6, Ack::Accept)]), Ok(()));
    it.cluster.advance(60 * SECOND);
    assert_eq!(facts(&it.expect_cause("backing_off"), "backing_off_records"), ["1"]);
    assert!(!it.measured_state().is_trouble());
}

#[test]
fn explain_names_the_limit_on_locks() {
    let mut it = Fixture::with_records();
    it.configure(SHARE_LOCKS, "100");
    it.configure(SHARE_LOCK_MS, "3600000");
    it.produce(95);
    assert_eq!(it.deliver("a", 500), [(0, 100, 1)]);
    assert!(text(&it.expect_cause("lock_limit").text).contains(SHARE_LOCKS));

    it.cluster.advance(40 * SECOND);
    assert_eq!(it.measured_state(), GroupState::Stalled);
    it.expect_cause("lock_limit");
}

#[test]
fn explain_names_a_failing_dead_letter_topic() {
    let mut it = Fixture::with_records();
    it.configure(DEAD_LETTER_TOPIC, "missing");
    it.deliver("a", 6);
    assert_eq!(it.acknowledge("a", &[(0, 1, Ack::Reject), (1, 6, Ack::Accept)]), Ok(()));
    it.cluster.advance(2 * SECOND);
    assert_eq!(facts(&it.expect_cause("dead_letters_failing"), "dead_records_waiting"), ["1"]);

    for offset in 6..46 {
        it.produce(1);
        it.deliver("a", 1);
        assert_eq!(it.acknowledge("a", &[(offset, offset + 1, Ack::Accept)]), Ok(()));
        it.cluster.advance(SECOND);
    }
    assert_eq!(facts(&it.expect_cause("dead_letters_failing"), "state"), ["stalled"]);
}

#[test]
fn discarded_records_count_in_the_total_and_do_not_wait() {
    let mut it = Fixture::with_records();
    it.deliver("a", 6);
    assert_eq!(it.acknowledge("a", &[(0, 4, Ack::Reject), (4, 6, Ack::Accept)]), Ok(()));
    it.cluster.advance(2 * SECOND);
    let group = it.describe_at(it.node, "g").unwrap();
    let details = group.details.unwrap();
    assert_eq!((group.dead, details.dead_total), (0, 4));
    assert_eq!((details.dead_letter_topic, details.key_order), (DeadLetterTopic::Unset, None));
    let explanation = it.expect_cause("caught_up");
    assert_eq!(facts(&explanation, "dead_records_total"), ["4"]);
    assert_eq!(facts(&explanation, "dead_records_waiting"), ["0"]);
    assert_eq!(facts(&explanation, "discards_dead_records").len(), 1);
}

#[test]
fn dead_letter_topic_is_named_only_to_those_who_may_see_the_configs() {
    let mut it = Fixture::with_records();
    it.configure(DEAD_LETTER_TOPIC, "dlq.secret");
    it.deliver("a", 1);
    assert_eq!(it.acknowledge("a", &[(0, 1, Ack::Reject)]), Ok(()));
    it.cluster.advance(2 * SECOND);
    let consumer = Permissions { consume: true, ..Permissions::default() };
    let rules = vec![Rule::deny(&user_with(consumer), Operation::DescribeConfigs, Resource::Group(b"g"))];
    assert_eq!(it.cluster.call(it.node, wire::Request::AddRules { rules }), Reply::DONE);
    it.cluster.advance(SECOND);

    let details = it.describe_at(it.node, "g").unwrap().details.unwrap();
    assert_eq!(details.dead_letter_topic, DeadLetterTopic::Named("dlq.secret".into()));
    assert_eq!(facts(&it.expect_cause("dead_letters_failing"), "dead_letter_topic"), ["dlq.secret"]);

    let request = wire::Request::DescribeShareGroup { topic: name("t"), group: name("g") };
    let reply = it.cluster.call_as(it.node, consumer, request);
    let Reply::Ok(Payload::ShareGroup(Some(group))) = reply else { panic!("{reply:?}") };
    assert_eq!(group.details.unwrap().dead_letter_topic, DeadLetterTopic::Hidden);
    let explanation = as_explanation(it.cluster.call_as(it.node, consumer, explain_group("g")));
    assert_eq!(facts(&explanation, "dead_records_total"), ["1"]);
    assert!(!format!("{explanation:?}").contains("dlq.secret"), "{explanation:?}");
}

#[test]
fn lists_mark_a_share_group() {
    assert_eq!(Fixture::with_records().listed_types(), [Some(GroupType::Share); 2]);
}

#[test]
fn cluster_that_is_not_finalized_reports_a_share_group_as_release_0_5_does() {
    let cluster = Cluster::with_configured_nodes(InMemory, 3, pin_to_release_0_5);
    let mut it = Fixture::new(cluster, create("t"));
    it.produce(1);
    it.deliver("a", 1);
    let group = it.describe_at(it.node, "g").unwrap();
    assert_eq!((group.locked, group.details), (1, None));
    assert_eq!(it.listed_types(), [None; 2]);
}
