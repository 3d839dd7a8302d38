//! Tests the names in log lines.

use std::collections::HashMap;

use broker::SealCause;
use broker::api::maintenance_config::LogEvent as Maintenance;
use broker::api::repair_log::{Failure, RepairLogEvent, SegmentMoveReason};
use types::{Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId};

use super::names::{GENERATION_MAX, Id};
use super::*;
use crate::config::LogFormat;
use crate::telemetry::{FIELD_BYTES_MAX, capture};

const RANGE: RangeId = RangeId { topic: TopicId(7), seq: RangeSeq(0) };
const SEGMENT: SegmentId = SegmentId { range: RANGE, seq: SegmentSeq(1) };
const NODE: NodeId = NodeId(9);
const STORE_EVENT: LogEvent = LogEvent::Store(store::LogEvent::IndexRebuilt { segment: SEGMENT });

type Metadata = HashMap<Id, String>;

impl NameSource for Metadata {
    fn name(&self, id: Id) -> Option<&str> {
        self.get(&id).map(String::as_str)
    }
}

fn metadata(node_name: &str) -> Metadata {
    [(Id::Topic(RANGE.topic), "orders".to_owned()), (Id::Node(NODE), node_name.to_owned())].into()
}

fn line(event: &LogEvent, source: &Metadata) -> String {
    capture(LogFormat::Text, || log(event, &mut Names { source, cache: &mut NameCache::default() }))
}

#[test]
fn ids_are_logged_with_names() {
    let segment = SEGMENT;
    let node = NODE;
    let failed = RepairLogEvent::RepairFailed {
        segment,
        node,
        failure: Failure::NoSource,
        error: None,
        suppressed: 0,
    };
    let moved =
        RepairLogEvent::Moved { segment, replicas: vec![NodeId(1), node], reason: SegmentMoveReason::Drain };
    for (event, expected) in [
        (STORE_EVENT, " segment="),
        (LogEvent::RangeReplaced { range: RANGE }, " range="),
        (LogEvent::SegmentSealed { segment, end: Offset(3), cause: SealCause::Size }, r#"cause="size""#),
        (LogEvent::Maintenance(Maintenance::OrphanRemoved { segment }), " segment="),
        (LogEvent::Repair(failed), r#"node_name="n1" reason="no_source""#),
        (LogEvent::Repair(moved), r#"node_names="?,n1" reason="drain""#),
        (
            LogEvent::ReplicaDeleteFailed { segment, detail: format!("on {node}: busy") },
            r#"node_name="n1" reason="busy""#,
        ),
    ] {
        let line = line(&event, &metadata("n1"));
        assert!(line.contains(r#"topic="orders""#) && line.contains(expected), "{line}");
    }
    let orphans = LogEvent::OrphansFound { replicas: 1, names: vec![segment.to_string()], removing: false };
    assert!(line(&orphans, &metadata("n1")).contains(r#"topics="orders""#));
}

#[test]
fn untrusted_names_are_escaped_and_bounded() {
    let name = format!("a\nERROR \x1b[2J\"{}", "é".repeat(5000));
    let group = name.clone().into();
    for event in [
        LogEvent::GroupRebalanced { topic: "orders".to_owned(), group, generation: 1, members: 1 },
        LogEvent::Repair(RepairLogEvent::Repaired { segment: SEGMENT, node: NODE }),
    ] {
        let line = line(&event, &metadata(&name));
        assert!(line.contains(r"a\nERROR") && !line.trim_end().contains(char::is_control), "{line}");
        assert!(line.len() < 3 * FIELD_BYTES_MAX, "{line}");
    }
}

#[test]
fn deleted_topic_keeps_its_name_until_evicted() {
    let mut names = Names { source: &metadata("n1"), cache: &mut NameCache::default() };
    names.topic(RANGE);
    let nodes = (0..).map(NodeId).take(2 * GENERATION_MAX);
    let without_topic: Metadata = nodes.clone().map(|node| (Id::Node(node), "n".to_owned())).collect();
    names.source = &without_topic;
    assert_eq!(names.topic(RANGE).as_deref(), Some("orders"));
    nodes.for_each(|node| drop(names.node(node)));
    assert_eq!(names.topic(RANGE), None);
}

#[test]
fn empty_gossiped_name_does_not_replace_a_known_one() {
    let mut cache = NameCache::default();
    cache.resolve(Id::Node(NODE), Some("n1"));
    assert_eq!(cache.resolve(Id::Node(NODE), Some("")).as_deref(), Some("n1"));
}

#[test]
fn store_events_wait_for_metadata_at_startup() {
    let mut logger = EventLogger::new();
    assert_eq!(capture(LogFormat::Text, || logger.log(STORE_EVENT, &Metadata::new())), "");
    assert!(capture(LogFormat::Text, || logger.flush(&metadata("n1"))).contains(r#"topic="orders""#));
    assert_ne!(capture(LogFormat::Text, || logger.log(STORE_EVENT, &metadata("n1"))), "");
}

#[test]
fn store_events_are_logged_without_a_name_if_startup_stalls() {
    let mut logger = EventLogger { defer_until: Some(Instant::now()), ..EventLogger::new() };
    logger.log(STORE_EVENT, &Metadata::new());
    let line = capture(LogFormat::Text, || logger.flush_if_due(&Metadata::new()));
    assert!(line.contains("index rebuilt") && !line.contains("topic="), "{line}");
}
