//! What the tools say of records that wait for their time.

use types::record::Header;
use types::settings::{DELIVERY_DELAY_MS, DELIVERY_TIME_HEADER, KEY_ORDER, RETENTION_MS};

use super::*;

const HOUR_MS: u64 = 3_600_000;

/// Writes `count` records without a key, whose header `at` is an hour ahead.
fn schedule(it: &mut Fixture, count: u32) {
    let at = Bytes::from((it.cluster.nodes[0].wall.0 + HOUR_MS).to_string());
    let mut records = BytesMut::new();
    for _ in 0..count {
        let headers = vec![Header { name: "at".into(), value: at.clone() }];
        Record { key: None, value: "v".into(), timestamp: 0, headers }.encode(&mut records);
    }
    let request = Request::Produce(Produce::new(name("t"), records.freeze(), count));
    assert_eq!(it.cluster.call(it.node, request), produced(count));
}

#[test]
fn waiting_records_are_no_lag_on_any_node_and_no_trouble() {
    for (setting, value) in [(DELIVERY_TIME_HEADER, "at"), (DELIVERY_DELAY_MS, "3600000")] {
        for order in ["false", "true"] {
            let mut it = Fixture::new(Cluster::with_nodes(3), create("t"));
            it.configure(KEY_ORDER, order);
            it.configure(setting, value);
            // Each measurement finds a record that no fetch has seen yet.
            for round in 0..30 {
                schedule(&mut it, 1);
                assert!(!it.measured_state().is_trouble(), "{setting}, {order}, round {round}");
                assert_eq!(it.deliver("a", 10), []);
                it.cluster.advance(SECOND);
            }
            assert_eq!([0, 1, 2].map(|node| it.lag_at(node)), [0; 3]);
            assert_eq!(facts(&it.expect_cause("caught_up"), "delayed_records"), ["30"]);
            let delayed = it.describe_at(it.node, "g").unwrap().delayed.unwrap();
            assert!(delayed.next_due_ms.is_some_and(|left| left <= HOUR_MS), "{delayed:?}");

            it.cluster.advance(10 * SECOND);
            let leader = it.cluster.leader(FIRST_VNODE).unwrap();
            assert_eq!(it.cluster.nodes[leader].node.group_lags().groups[0].delayed, Some(30));
        }
    }
}

#[test]
fn delay_that_outlasts_the_records_is_trouble_and_keeps_them_until_it_is_corrected() {
    let mut it = Fixture::new(Cluster::with_nodes(3), create("t"));
    it.cluster.succeed(it.node, set(ConfigScope::Topic(name("t")), RETENTION_MS, "3600000"));
    it.configure(DELIVERY_DELAY_MS, "7200000");
    it.produce(3);
    assert_eq!(it.deliver("a", 10), []);
    it.cluster.advance(2 * SECOND);
    assert_eq!(it.measured_state(), GroupState::Stalled);
    it.expect_cause("delay_beyond_retention");

    it.configure(DELIVERY_DELAY_MS, "1000");
    assert_eq!(it.deliver("a", 10), [(0, 3, 1)]);
    assert!(!it.measured_state().is_trouble());
}

#[test]
fn due_record_behind_a_waiting_one_is_lag() {
    let mut it = Fixture::new(Cluster::with_nodes(3), create("t"));
    it.configure(DELIVERY_TIME_HEADER, "at");
    schedule(&mut it, 2);
    it.produce(3);
    assert_eq!(it.deliver("a", 1), [(2, 3, 1)]);
    assert_eq!(it.acknowledge("a", &[(2, 3, Ack::Accept)]), Ok(()));
    it.cluster.advance(2 * SECOND);
    assert_eq!(it.lag_at(it.node), 2);
    it.cluster.advance(40 * SECOND);
    assert_eq!(it.measured_state(), GroupState::Stalled);
}

#[test]
fn explain_says_when_waiting_records_hold_back_a_due_one() {
    let mut it = Fixture::new(Cluster::with_nodes(1), create("t"));
    it.configure(DELIVERY_TIME_HEADER, "at");
    for _ in 0..22 {
        schedule(&mut it, 5000);
    }
    it.produce(1);
    for _ in 0..4 {
        assert_eq!(it.deliver("a", 2000), []);
    }
    assert!(text(&it.expect_cause("delay_limit").text).contains("even if they are due"));
}
