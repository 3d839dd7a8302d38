//! Unfinished Kafka transactions, and the records that they withhold.

use types::VnodeId;
use types::codec::Codec;

/// The oldest unfinished transactions that the user may see.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct TransactionList {
    /// Oldest first.
    pub transactions: Vec<Transaction>,
    /// Whether younger ones are left out.
    pub more: bool,
    /// The vnodes whose coordinator did not answer.
    pub missing: Vec<VnodeId>,
}

/// A transaction that is open, or whose markers are still being written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Transaction {
    /// The transactional id.
    pub id: String,
    /// Tells the transactions of one id apart.
    pub number: u64,
    /// Kafka's name for it, such as `Ongoing`.
    pub state: String,
    pub user: String,
    pub producer: u64,
    pub age_ms: u64,
    pub timeout_ms: u32,
    /// The first few of the topics that it writes to or commits offsets in.
    pub topics: Vec<String>,
}

/// What open transactions keep from a topic's readers of committed records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Withheld {
    /// Sorted by number.
    pub partitions: Vec<WithheldPartition>,
    /// The names of the primaries that did not answer.
    pub missing: Vec<String>,
}

/// The end of a partition, from its oldest open transaction on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct WithheldPartition {
    pub partition: u64,
    /// The last stable offset.
    pub offset: u64,
    /// An upper bound, because markers and aborted records have offsets too.
    pub records: u64,
    pub producer: u64,
    /// The age of the first record.
    pub age_ms: u64,
}
