//! Unfinished Kafka transactions, and the records that they withhold.

use serde::Serialize;
use utoipa::ToSchema;
use wire::transactions;

/// The oldest unfinished transactions that the user may see.
#[derive(Debug, Serialize, ToSchema)]
pub struct TransactionList {
    /// Oldest first.
    pub items: Vec<Transaction>,
    /// Whether younger ones are left out.
    pub more: bool,
    /// Ids of the vnodes whose transactions are left out, because their leader did not answer.
    pub missing_vnodes: Vec<u64>,
}

/// A transaction that is open, or is decided and still ending.
#[derive(Debug, Serialize, ToSchema)]
pub struct Transaction {
    pub transactional_id: String,
    /// Tells the transactions of one id apart.
    pub number: u64,
    /// `Ongoing`, `PrepareCommit` or `PrepareAbort`.
    pub state: String,
    pub user: String,
    pub producer_id: String,
    pub age_ms: u64,
    /// The age at which an open transaction is aborted.
    pub timeout_ms: u64,
    /// Up to 16 of the topics that it writes to or commits offsets in.
    pub topics: Vec<String>,
}

/// The result of aborting a transaction.
#[derive(Debug, Serialize, ToSchema)]
pub struct TransactionAborted {
    pub transactional_id: String,
    pub number: u64,
}

/// The records that open transactions keep from a topic's readers.
#[derive(Debug, Serialize, ToSchema)]
pub struct Withheld {
    pub items: Vec<WithheldPartition>,
    /// Names of the nodes whose partitions are left out, because they did not answer.
    pub missing_nodes: Vec<String>,
}

/// The end of a partition, from its oldest open transaction on.
#[derive(Debug, Serialize, ToSchema)]
pub struct WithheldPartition {
    pub partition: u64,
    /// The first withheld offset.
    pub offset: u64,
    /// An upper bound, because markers and aborted records have offsets too.
    pub records: u64,
    pub producer_id: String,
    /// The age of the first withheld record.
    pub age_ms: u64,
}

impl From<transactions::TransactionList> for TransactionList {
    fn from(list: transactions::TransactionList) -> Self {
        let items = list.transactions.into_iter().map(|row| Transaction {
            transactional_id: row.id,
            number: row.number,
            state: row.state,
            user: row.user,
            producer_id: row.producer.to_string(),
            age_ms: row.age_ms,
            timeout_ms: row.timeout_ms.into(),
            topics: row.topics,
        });
        Self {
            items: items.collect(),
            more: list.more,
            missing_vnodes: list.missing.iter().map(|vnode| vnode.0).collect(),
        }
    }
}

impl From<transactions::Withheld> for Withheld {
    fn from(withheld: transactions::Withheld) -> Self {
        let items = withheld.partitions.into_iter().map(|row| WithheldPartition {
            partition: row.partition,
            offset: row.offset,
            records: row.records,
            producer_id: row.producer.to_string(),
            age_ms: row.age_ms,
        });
        Self { items: items.collect(), missing_nodes: withheld.missing }
    }
}
