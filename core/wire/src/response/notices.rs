//! What a page tells its reader besides the records.
//!
//! ```text
//! notices    = expired:u64 at_end:bool reset:bool opt<assignment>
//! assignment = ranges:list<u64> pending:u32 members:u32 topic_ranges:u32
//! ```

use bytes::{BufMut, BytesMut};
use types::codec::{Error, Reader, Writer};

/// Changes that concern a reader. A fetch reports only `expired`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notices {
    /// Unread records before the page's cursor that retention has deleted. An upper bound if the reader has only
    /// some of their range's keys.
    pub expired: u64,
    /// The stream has delivered all records of its ranges.
    pub at_end: bool,
    /// The group was reset. Later records start at the new position, and earlier cursors commit nothing.
    pub reset: bool,
    /// The member's assignment, at the start and after each change.
    pub assignment: Option<Assignment>,
}

/// A member's share of its topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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

impl Notices {
    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        let (expired, at_end, reset) = (r.u64()?, r.bool()?, r.bool()?);
        let mut notices = Self { expired, at_end, reset, assignment: None };
        if r.bool()? {
            let ranges = (0..r.count(8)?).map(|_| r.u64()).collect::<Result<_, _>>()?;
            notices.assignment =
                Some(Assignment { ranges, pending: r.u32()?, members: r.u32()?, topic_ranges: r.u32()? });
        }
        if notices == Self::default() { Err(Error::Invalid("empty notices")) } else { Ok(notices) }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.expired);
        out.put_bool(self.at_end);
        out.put_bool(self.reset);
        out.put_bool(self.assignment.is_some());
        if let Some(Assignment { ranges, pending, members, topic_ranges }) = &self.assignment {
            out.put_count(ranges.len());
            ranges.iter().for_each(|range| out.put_u64(*range));
            out.put_u32(*pending);
            out.put_u32(*members);
            out.put_u32(*topic_ranges);
        }
    }
}
