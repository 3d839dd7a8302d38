//! INV-12: ids are never reused.
//!
//! A recreated topic has a new id and shares no record, cursor or position with the deleted one.

use types::{Offset, SegmentId, TopicId};

use super::{Violation, ensure};

/// Checks that a new topic's id has not been seen before.
pub fn new_topic(name: &str, id: TopicId, seen: bool) -> Result<(), Violation> {
    ensure(!seen, "INV-12", || format!("topic {name} was created with the reused id {id}"))
}

/// Reports an unexplained change of the id behind a topic name, unless `allowed` is true.
pub fn topic(
    name: &str,
    id: Option<TopicId>,
    known: Option<TopicId>,
    allowed: bool,
) -> Result<(), Violation> {
    ensure(allowed, "INV-12", || format!("topic {name} has id {id:?}, expected {known:?}"))
}

/// Checks that a segment id is opened only once.
pub fn segment(segment: SegmentId, seen: bool) -> Result<(), Violation> {
    ensure(!seen, "INV-12", || format!("{segment} is opened a second time"))
}

/// Checks that a segment's start offset has not changed.
pub fn same_start(segment: SegmentId, before: Offset, now: Offset) -> Result<(), Violation> {
    ensure(before == now, "INV-12", || format!("the start of {segment} changed from {before} to {now}"))
}
