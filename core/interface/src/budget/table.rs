//! Names the tables that refuse new entries when they are full. `docs/reference/bounded-tables.md` describes them.

/// A table whose entries cannot be evicted without harming their users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    Topics,
    Ranges,
    Positions,
    KafkaGroups,
    KafkaProducers,
    TransactionalIds,
    OpenTransactions,
    AbortedTransactions,
    RecordLocks,
}

impl Table {
    pub const ALL: [Self; 9] = [
        Self::Topics,
        Self::Ranges,
        Self::Positions,
        Self::KafkaGroups,
        Self::KafkaProducers,
        Self::TransactionalIds,
        Self::OpenTransactions,
        Self::AbortedTransactions,
        Self::RecordLocks,
    ];

    /// The name in logs and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Topics => "topics",
            Self::Ranges => "ranges",
            Self::Positions => "positions",
            Self::KafkaGroups => "kafka_groups",
            Self::KafkaProducers => "kafka_producers",
            Self::TransactionalIds => "transactional_ids",
            Self::OpenTransactions => "open_transactions",
            Self::AbortedTransactions => "aborted_transactions",
            Self::RecordLocks => "record_locks",
        }
    }
}
