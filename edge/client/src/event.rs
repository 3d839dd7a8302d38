//! What consumers and producers report to the application.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use types::codec::Reader;

use crate::{Error, Loss, Page, Record};

/// An item of a [`StreamConsumer`](crate::StreamConsumer). Its `Display` form is one line for a log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Event {
    /// The next records.
    Records(Records),
    /// There is nothing more to read for now.
    CaughtUp,
    /// The member's ranges have changed. With manual commits, commit now: a range moves to its new owner once
    /// the records that were read from it are committed.
    Assigned {
        /// The ids of all ranges that the member now reads. May be empty.
        ranges: Vec<u64>,
    },
    /// For some seconds now, ranges of this member have been waiting for their previous owner to commit.
    WaitingForHandOver,
    /// The member lost contact with its group. Its uncommitted records will be delivered again, possibly to
    /// another member.
    AssignmentLost,
    /// Some members of the group have nothing to read, because a range has only one owner.
    MoreMembersThanRanges {
        /// Members of the group.
        members: u32,
        /// Current ranges of the topic.
        ranges: u32,
    },
    /// The consumer skipped records that no longer exist.
    Lost(Loss),
    /// An operator moved the group. The next records come from the new position.
    GroupReset,
    /// The topic does not exist yet. Reading starts when it is created.
    WaitingForTopic,
    /// A topic that matched a pattern was deleted. The consumer goes on with the others.
    TopicDeleted,
    /// Reading failed with this error and is being retried. Each cause is reported once a minute.
    Reconnecting(Error),
    /// The outage is over.
    Reconnected,
}

impl Event {
    /// The variant's name in snake case, for structured logs.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Records(_) => "records",
            Self::CaughtUp => "caught_up",
            Self::Assigned { .. } => "assigned",
            Self::WaitingForHandOver => "waiting_for_hand_over",
            Self::AssignmentLost => "assignment_lost",
            Self::MoreMembersThanRanges { .. } => "more_members_than_ranges",
            Self::Lost(_) => "lost",
            Self::GroupReset => "group_reset",
            Self::WaitingForTopic => "waiting_for_topic",
            Self::TopicDeleted => "topic_deleted",
            Self::Reconnecting(_) => "reconnecting",
            Self::Reconnected => "reconnected",
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Records(records) => write!(f, "records received: {}", records.len()),
            Self::CaughtUp => f.write_str("caught up"),
            Self::Assigned { ranges } => match ranges.len() {
                0 => f.write_str("assigned no ranges"),
                1 => write!(f, "assigned 1 range {ranges:?}"),
                count @ 2..=16 => write!(f, "assigned {count} ranges {ranges:?}"),
                count => write!(f, "assigned {count} ranges"),
            },
            Self::WaitingForHandOver => {
                f.write_str("waiting for another member to commit and hand over ranges")
            }
            Self::AssignmentLost => Error::AssignmentLost.fmt(f),
            Self::MoreMembersThanRanges { members, ranges } => write!(
                f,
                "the group has more members ({members}) than ranges ({ranges}); split the topic to give each \
                 member work"
            ),
            Self::Lost(loss) => loss.fmt(f),
            Self::GroupReset => f.write_str("the group was reset; continuing from its new position"),
            Self::WaitingForTopic => f.write_str("the topic does not exist; waiting for it to be created"),
            Self::TopicDeleted => Error::TopicDeleted.fmt(f),
            Self::Reconnecting(error) => write!(f, "reconnecting ({error})"),
            Self::Reconnected => f.write_str("reconnected"),
        }
    }
}

/// One or more records, in order for each key. Clones share the data.
#[derive(Clone, Debug)]
pub struct Records {
    pub(crate) topic: Arc<str>,
    pub(crate) page: Page,
    pub(crate) origin: Origin,
}

/// Where a page stands among everything that consumers have read.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Origin {
    /// Identifies the consumer within this process.
    pub(crate) consumer: u64,
    /// Counts that consumer's assignments.
    pub(crate) assignment: u64,
    /// Counts that consumer's pages, from 1.
    pub(crate) number: u64,
}

impl Records {
    /// The topic of these records.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The number of records, at least 1.
    #[must_use]
    #[allow(clippy::len_without_is_empty, reason = "never empty")]
    pub fn len(&self) -> usize {
        self.page.count as usize
    }

    /// Decodes the records without copying their keys and values.
    pub fn iter(&self) -> impl Iterator<Item = Record> {
        self.page.records.iter().flat_map(|slice| {
            let mut reader = Reader::new(slice.clone());
            // The slices were validated on arrival, so decoding fails only at the end of one.
            std::iter::from_fn(move || Record::decode(&mut reader).ok())
        })
    }

    /// The records in their wire encoding.
    #[must_use]
    pub fn page(&self) -> &Page {
        &self.page
    }

    /// The position after these records. A consumer without a group resumes there with
    /// [`Start::Cursor`](crate::Start::Cursor). The records of a selection have an empty cursor.
    #[must_use]
    pub fn cursor(&self) -> &Bytes {
        &self.page.next_cursor
    }
}

/// A change in a producer's delivery. Its `Display` form is one line for a log.
#[derive(Clone, Debug)]
pub enum ProducerEvent {
    /// A request failed with this error, and is about to be sent again.
    Retrying(Error),
    /// The request that was being retried is stored.
    Recovered,
}

impl fmt::Display for ProducerEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Retrying(error) if error.is_connection_lost() => write!(f, "reconnecting ({error})"),
            Self::Retrying(error) => write!(f, "retrying ({error})"),
            Self::Recovered => f.write_str("recovered"),
        }
    }
}
