#![allow(clippy::unwrap_used)]

use std::net::Ipv4Addr;
use std::time::Duration;

use types::quota::Client;
use wire::Reason;
use wire::clients::{Protocol, Row, TOPICS_MAX};

use super::Activity;
use super::table::{INTERVALS, ROWS_MAX};
use super::users::NAMED_MAX;
use crate::metrics::Metrics;

fn connect(metrics: &Metrics, user: &str, id: &str) -> Activity {
    let activity = Activity::open(&metrics.clients, Protocol::Kafka, Ipv4Addr::LOCALHOST.into(), user.into());
    activity.set_client_id(id);
    activity
}

fn sweep(metrics: &Metrics) -> Vec<Row> {
    metrics.clients.sweep(Duration::from_secs(1), Vec::new())
}

fn find<'a>(rows: &'a [Row], id: &str) -> &'a Row {
    rows.iter()
        .find(|row| row.identity.origin.as_ref().is_some_and(|origin| &*origin.client_id == id))
        .unwrap()
}

#[test]
fn closed_connections_count_until_their_traffic_leaves_the_period() {
    let metrics = Metrics::default();
    let open = connect(&metrics, "ann", "app");
    open.on_received(100);
    connect(&metrics, "ann", "app").on_received(500);
    let rows = sweep(&metrics);
    assert_eq!(rows.len(), 1);
    assert_eq!(rows[0].connections, 1);
    drop(open);
    for seconds in 2..=INTERVALS as u64 {
        assert_eq!(sweep(&metrics)[0].rates.bytes_in, 600_000 / seconds);
    }
    assert!(sweep(&metrics).is_empty());
}

#[test]
fn client_is_throttled_for_as_long_as_its_pause_lasts() {
    let metrics = Metrics::default();
    let long = connect(&metrics, "ann", "long");
    let short = connect(&metrics, "ann", "short");
    long.on_throttled(Duration::from_secs(3600));
    short.on_throttled(Duration::ZERO);
    assert!(sweep(&metrics).iter().all(|row| row.is_throttled));
    let rows = sweep(&metrics);
    assert!(find(&rows, "long").is_throttled);
    assert!(!find(&rows, "short").is_throttled);
}

#[test]
fn waiting_reader_stays_throttled_without_traffic_and_counts_for_its_user() {
    let metrics = Metrics::default();
    let open = [connect(&metrics, "ann", "reader"), connect(&metrics, "ann", "writer")];
    open[0].on_request();
    for _ in 0..20 {
        let waiting = vec![Client { user: "ann".into(), id: "reader".into() }];
        let rows = metrics.clients.sweep(Duration::from_secs(2), waiting);
        assert!(find(&rows, "reader").is_throttled);
        assert!(!find(&rows, "writer").is_throttled);
    }
    assert!(!find(&sweep(&metrics), "reader").is_throttled);
    assert!(metrics.render(None, &[], 0).contains("malachi_user_throttled_seconds_total{user=\"ann\"} 40\n"));
}

#[test]
fn flood_of_ids_hides_neither_its_user_nor_the_largest_by_any_measure() {
    let metrics = Metrics::default();
    connect(&metrics, "ann", "large").on_received(100_000);
    connect(&metrics, "ann", "failing").on_refused(Reason::PermissionDenied);
    let hostile = connect(&metrics, "eve", "");
    for number in 0..3 * ROWS_MAX {
        hostile.set_client_id(&number.to_string());
        hostile.on_received(100);
    }
    let rows = sweep(&metrics);
    assert!(rows.len() <= ROWS_MAX);
    assert_eq!(find(&rows, "large").rates.bytes_in, 100_000_000);
    assert_eq!(find(&rows, "failing").last_error.as_deref(), Some("permission_denied"));
    assert_eq!(&*rows.iter().max_by_key(|row| row.rates.load()).unwrap().identity.user, "eve");
}

#[test]
fn flood_of_users_is_bounded_and_a_late_large_one_gets_a_label() {
    let metrics = Metrics::default();
    for number in 0..2 * ROWS_MAX {
        connect(&metrics, &number.to_string(), "app").on_received(1);
    }
    let rows = sweep(&metrics);
    assert!(rows.len() <= ROWS_MAX);
    assert_eq!(rows.iter().map(|row| row.rates.bytes_in).sum::<u64>(), 2000 * ROWS_MAX as u64);

    connect(&metrics, "late", "app").on_received(5000);
    sweep(&metrics);
    let text = metrics.render(None, &[], 0);
    let series = Vec::from_iter(
        text.lines().filter_map(|line| line.strip_prefix("malachi_user_bytes_received_total")),
    );
    assert_eq!(series.len(), NAMED_MAX + 1);
    assert!(series.contains(&r#"{user="late"} 5000"#), "{series:?}");
}

#[test]
fn busiest_topic_is_named_among_many() {
    let metrics = Metrics::default();
    let client = connect(&metrics, "ann", "app");
    for number in 0..100 {
        client.on_produced(format!("t{number}").as_bytes(), 1, 10);
        if number >= 50 {
            client.on_produced(b"hot", 1, 10);
        }
    }
    let rows = sweep(&metrics);
    assert_eq!(rows[0].topics.len(), TOPICS_MAX);
    assert_eq!(&*rows[0].topics[0], "hot");
}
