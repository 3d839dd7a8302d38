//! Reading past records that are corrupt in the only replica.

use types::Offset;

use super::*;
use wire::request::Subject;

/// Bytes of a batch of two records of one byte each.
const BATCH: usize = 72 + 2 * 18;

/// A topic with a sealed segment of five two-record batches, and one record in the next segment.
pub(super) fn broker_with_sealed_segment() -> TestBroker {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    for pair in ["ab", "cd", "ef", "gh", "ij"] {
        assert_eq!(broker.call(produce("t", &[&pair[..1], &pair[1..]])), produced(2));
    }
    broker.restart();
    assert_eq!(broker.call(produce("t", &["k"])), produced(1));
    broker.restart();
    broker.log_events.clear();
    broker
}

impl TestBroker {
    /// Damages a byte of a batch of the first segment.
    pub(super) fn corrupt_batch(&mut self, batch: usize, byte: usize) {
        self.log.flip("s0/00000000000000000000.log", batch * BATCH + byte);
    }

    fn read_concatenated(&mut self) -> String {
        let mut values = String::new();
        let mut cursor = None;
        loop {
            let page = self.fetch_page(Fetch { cursor: cursor.clone(), ..fetch("t") });
            if page.values.is_empty() {
                return values;
            }
            values.extend(page.values.iter().map(String::as_str));
            cursor = Some(page.cursor);
        }
    }

    /// The half-open offset ranges that readers skipped as corrupt.
    pub(super) fn skipped_offsets(&self) -> Vec<(u64, u64)> {
        let skipped = |log_event: &LogEvent| match log_event {
            LogEvent::Maintenance(crate::api::maintenance_config::LogEvent::Skipped {
                to,
                offsets,
                lost,
                ..
            }) => {
                assert_eq!(offsets, lost);
                Some((to.0 - offsets, to.0))
            }
            _ => None,
        };
        self.log_events.iter().filter_map(skipped).collect()
    }
}

#[test]
fn readers_skip_a_corrupt_batch_in_the_only_replica() {
    // Corrupt the payload in one run, and the batch header in the other.
    for byte in [80, 9] {
        let mut broker = broker_with_sealed_segment();
        broker.corrupt_batch(2, byte);
        assert_eq!(broker.read_concatenated(), "abcdghijk");
        assert_eq!(broker.skipped_offsets(), [(4, 6)]);
        // A second reader gets the same records, and the skip is not logged again.
        assert_eq!(broker.read_concatenated(), "abcdghijk");
        assert_eq!(broker.skipped_offsets(), [(4, 6)]);
        assert_eq!(broker.call(produce("t", &["l"])), produced(1));
        assert_eq!(broker.read_concatenated(), "abcdghijkl");
    }
}

#[test]
fn fetch_reply_reports_the_number_of_lost_records() {
    let mut broker = broker_with_sealed_segment();
    broker.corrupt_batch(2, 80);
    let mut read = |cursor, max| match broker.call(Request::Fetch(Fetch { cursor, max, ..fetch("t") })) {
        Reply::Fetched(fetched) => (fetched.count, fetched.lost, Some(fetched.cursor)),
        reply => panic!("{reply:?}"),
    };
    for _ in 0..2 {
        let before = read(None, 3);
        let across = read(before.2, 3);
        let after = read(across.2, 3);
        assert_eq!(
            [(before.0, before.1), (across.0, across.1), (after.0, after.1)],
            [(3, 0), (3, 2), (3, 0)]
        );
    }
}

#[test]
fn first_last_and_adjacent_batches_may_be_corrupt() {
    let mut broker = broker_with_sealed_segment();
    broker.corrupt_batch(0, 80);
    broker.corrupt_batch(3, 80);
    broker.corrupt_batch(4, 9);
    assert_eq!(broker.read_concatenated(), "cdefk");
    let mut damaged = broker.skipped_offsets();
    // Adjacent corrupt batches may be reported separately.
    damaged.dedup_by(|next, last| {
        let joins = next.0 == last.1;
        last.1 = if joins { next.1 } else { last.1 };
        joins
    });
    assert_eq!(damaged, [(0, 2), (6, 10)]);
}

#[test]
fn group_reads_and_commits_past_corruption() {
    let mut broker = broker_with_sealed_segment();
    broker.corrupt_batch(1, 80);
    let group_fetch = || Fetch { group: name("g"), max: 100, ..fetch("t") };
    let first = broker.fetch_page(group_fetch());
    let mut values = first.values.clone();
    let mut cursor = first.cursor;
    while values.len() < 9 {
        let page = broker.fetch_page(Fetch { cursor: Some(cursor), ..group_fetch() });
        assert!(!page.values.is_empty(), "{values:?}");
        values.extend(page.values);
        cursor = page.cursor;
    }
    assert_eq!(values.concat(), "abefghijk");
    assert_eq!(broker.call(commit("t", "g", &cursor)), Reply::DONE);
    assert_eq!(broker.call(produce("t", &["l"])), produced(1));
    assert_eq!(broker.fetch_page(group_fetch()).values, ["l"]);
}

#[test]
fn io_error_is_not_treated_as_data_loss() {
    let mut broker = broker_with_sealed_segment();
    broker.log.fail_reads = Some(ErrorKind::Io);
    assert_eq!(broker.call(Request::Fetch(fetch("t"))), failed(Reason::Storage));
    broker.log.fail_reads = None;
    assert_eq!(broker.read_concatenated(), "abcdefghijk");
    assert!(broker.skipped_offsets().is_empty());
}

#[test]
fn explain_range_lists_the_damaged_offsets() {
    let mut broker = broker_with_sealed_segment();
    broker.corrupt_batch(2, 80);
    assert_eq!(broker.read_concatenated(), "abcdghijk");
    let subject = Subject::Range { topic: name("t"), range: 0 };
    let Reply::Ok(Payload::Explanation(explanation)) = broker.call(wire::Request::Explain(subject)) else {
        panic!("expected an explanation")
    };
    let fact = explanation.facts.iter().find(|(name, _)| name == "damaged").unwrap();
    let text = std::str::from_utf8(&fact.1).unwrap();
    assert!(text.contains(&format!("offsets {} to {}", Offset(4), Offset(6))), "{text}");
}

#[test]
fn deleted_sealed_segment_is_a_reported_gap_for_reads_and_seeks() {
    for restarts in [true, false] {
        let mut broker = broker_with_sealed_segment();
        let (segment, _) = broker.node.ctx.replicas.store().replicas().next().unwrap();
        broker.log.remove(&segment.to_string());
        if restarts {
            broker.restart();
        }
        let sought = broker.call(wire::Request::SeekTime { topic: name("t"), at_ms: 1 });
        let Reply::Ok(Payload::Cursor(cursor)) = sought else { panic!("{sought:?}") };
        for cursor in [None, Some(cursor)] {
            let reply = broker.call(Request::Fetch(Fetch { cursor, ..fetch("t") }));
            assert!(matches!(&reply, Reply::Fetched(it) if (it.count, it.lost) == (1, 10)), "{reply:?}");
        }
    }
}

#[test]
fn repair_does_not_keep_reporting_the_only_replica() {
    let mut broker = broker_with_sealed_segment();
    broker.corrupt_batch(2, 80);
    assert_eq!(broker.read_concatenated(), "abcdghijk");
    for _ in 0..12 {
        broker.advance(Duration::from_secs(5));
    }
    assert_eq!(broker.node.gauges().under_replicated_segments, 1, "repair has checked it");
    assert!(!broker.log_events.iter().any(|it| matches!(it, LogEvent::Repair(_))), "{:?}", broker.log_events);
    assert_eq!(broker.read_concatenated(), "abcdghijk");
}

#[test]
fn consumer_gets_the_records_before_a_gap_in_a_page_of_their_own() {
    let mut broker = broker_with_sealed_segment();
    broker.corrupt_batch(2, 80);
    let mut cursor = None;
    for expected in [(4, 0), (5, 2)] {
        let request = Fetch { cursor, format: crate::FetchFormat::Compressed, ..fetch("t") };
        let Reply::Fetched(page) = broker.call(Request::Fetch(request)) else { panic!("no page") };
        assert_eq!((page.count, page.lost), expected);
        cursor = Some(page.cursor);
    }
}
