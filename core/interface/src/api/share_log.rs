//! Log events of share groups. None has a record's contents.

pub use metadata::vnode::DeadCause;
use types::TopicName;

use crate::payload::Incomplete;

/// What has happened to one share group on one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareEvent {
    /// `count` dead records were finished, because the group has no dead-letter topic. `partition` and `offset` are
    /// those of the first one.
    Discarded { partition: u32, offset: u64, count: u64, cause: DeadCause },
    /// Retention has removed `count` records from `offset` on, while the target refused their dead letters.
    DeadRecordsExpired { partition: u32, offset: u64, count: u64 },
    /// Dead letters were written without parts of their records.
    DeadLettersIncomplete { partition: u32, letters: Incomplete },
    /// Dead records keep waiting. Each kind of reason is logged once until the group recovers.
    DeadLettersFailing { target: Option<TopicName>, reason: String },
    /// No dead record is held up any longer.
    DeadLettersRecovered,
}
