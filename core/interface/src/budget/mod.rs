//! Divides memory, table entries and bandwidth among users.
//!
//! A [`Pool`] shares a fixed amount, a [`Meter`] enforces quotas, and `Reserve` rations the last entries of a
//! replicated table. The server uses the first two for the resources that it owns.

mod pool;
mod quota;
mod reserve;
mod table;

use types::limits;

pub use pool::{Account, Charge, Pool, Usage, Waiting, has_slot};
pub use quota::{ByteRates, Meter};
pub use reserve::Reserve;
pub use table::Table;

/// Large enough never to be reached, and small enough to add to.
const UNLIMITED: usize = usize::MAX / 8;

/// The sizes of a node's pools, caches and tables. The server derives them from its memory limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Records that are being read for clients or sent to them.
    pub reply_bytes: usize,
    /// Each of the three read caches: readahead, reads that several readers share, and partly delivered batches.
    pub read_cache_bytes: usize,
    /// Blocks, indexes and lists from the location, including those being downloaded.
    pub remote_cache_bytes: usize,
    /// Batches from one peer that wait for the disk.
    pub replica_bytes: usize,
    /// Push streams, plus the group members that fetch through this node.
    pub consumers: usize,
    /// Topics in the cluster, including the trash, beyond which this node creates none. It also limits the ranges.
    pub topics: usize,
    /// Requests of native producers that are remembered for deduplication.
    pub producer_requests: usize,
    /// Kafka producers that are remembered, counted once per partition.
    pub kafka_producers: usize,
    /// The partitions of Kafka's fetch sessions, and those that connections keep between full fetches.
    pub fetch_session_bytes: usize,
    pub consume_rates: ByteRates,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            reply_bytes: UNLIMITED,
            read_cache_bytes: 128 * 1024 * 1024,
            remote_cache_bytes: 256 * 1024 * 1024,
            replica_bytes: limits::REPLICA_CALL_BYTES_PER_NODE_MAX,
            consumers: limits::STREAMS_MAX,
            topics: UNLIMITED,
            producer_requests: limits::PRODUCER_REQUESTS_PER_NODE_MAX,
            kafka_producers: limits::KAFKA_PRODUCERS_PER_NODE_MAX,
            fetch_session_bytes: 512 * 1024 * 1024,
            consume_rates: ByteRates::default(),
        }
    }
}

/// The state of the budgets for reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadGauges {
    /// See [`Limits::reply_bytes`].
    pub replies: Usage,
    /// Bytes in both read caches.
    pub cached_bytes: usize,
    /// Fetches and pushes that a quota has delayed since startup.
    pub throttled: u64,
}
