//! What a page tells its reader besides the records.

use types::codec::Codec;

/// Changes that concern a reader. A fetch reports only `expired`.
///
/// A page's runs follow it on the wire, so it cannot have trailing fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Notices {
    /// Unread records before the page's cursor that retention has deleted. An upper bound if the reader has
    /// only some of their range's keys. In a stream, [`LOST_UNKNOWN`](super::Page::LOST_UNKNOWN) says that compaction
    /// may have removed unread tombstones.
    pub expired: u64,
    /// The stream has delivered all records of its ranges.
    pub at_end: bool,
    /// The group was reset. Later records start at the new position, and earlier cursors commit nothing.
    pub reset: bool,
    /// The member's assignment, at the start and after each change.
    pub assignment: Option<Assignment>,
}

/// A member's share of its topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Assignment {
    /// The ranges that it reads, in ascending order.
    pub ranges: Vec<u64>,
    /// Number of further ranges that it gets once their previous owners have committed.
    pub pending: u32,
    /// Number of members in the group; 0 if unknown.
    pub members: u32,
    /// Number of ranges that the members share.
    pub topic_ranges: u32,
}
