//! `redeliver`, which makes the records that dead letters name available again to their share group.

use bytes::Bytes;
use types::TopicId;
use types::codec::Codec;

use crate::Str;

/// The letters of one request.
pub const LETTERS_MAX: usize = 1024;

/// The response has a [`Verdict`] for each of the first letters, and maybe for none. Nothing has happened to the
/// others, for want of time or of room among the topic's unfinished offsets, so ask for them again. To repeat a request
/// is safe.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Redeliver {
    pub topic: Str,
    pub group: Str,
    pub purpose: Purpose,
    pub dry_run: bool,
    /// Selects the records with this key.
    pub key: Option<Bytes>,
    #[codec(len = ..=LETTERS_MAX)]
    pub letters: Vec<Letter>,
}

/// What the caller wants for the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Purpose {
    Deliver = 0,
    /// The caller appends their copies to a topic. A dry run says which records are committed. Afterwards, the request
    /// itself only notes that they were replayed.
    Copy = 1,
}

/// What a dead letter says about its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Letter {
    pub partition: u32,
    pub offset: u64,
    /// Letters have it since release 0.7.
    pub topic: Option<TopicId>,
    /// The letter's timestamp.
    pub written_at_ms: u64,
}

/// What has become of one letter, or would.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Verdict {
    Sent = 0,
    /// The record was replayed before, and has not died since.
    Repeated = 1,
    /// The topic does not have the record.
    Removed = 2,
    /// The letter is about another topic of this name.
    OtherTopic = 3,
    OtherKey = 4,
    /// Only for [`Purpose::Copy`]: no committed record is there, and it may have been one of a transaction.
    Uncommitted = 5,
}
