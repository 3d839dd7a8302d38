//! Divides `MALACHI_MEMORY_LIMIT` among the pools, caches and tables.
//!
//! The shares leave a reserve for the broker's own work: Raft, repair, disk buffers and the allocator. Most
//! stop growing at a size beyond which more memory brings no more speed. The tail cache borrows what the
//! others rarely use, and returns it under memory pressure (see [`super::tail_cache`]).

use types::limits;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// The memory that the process may use, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit(pub(crate) usize);

impl MemoryLimit {
    /// One password hash alone takes half of this.
    pub(crate) const BYTES_MIN: usize = 128 * MIB;

    /// The default. A cgroup also counts socket buffers and the page cache, so those get a quarter.
    pub(crate) fn share_of(available_bytes: usize) -> Self {
        Self((available_bytes / 4 * 3).max(Self::BYTES_MIN))
    }

    /// The allocator asks for huge pages, whose unused parts can exceed the reserve of a small limit.
    pub(crate) fn choose_page_size(self) {
        if self.0 < 1024 * MIB {
            #[cfg(target_os = "linux")]
            let _ = rustix::thread::disable_transparent_huge_pages(true);
        }
    }

    pub(crate) fn password_hashing_bytes(self) -> usize {
        self.0 / 4
    }

    /// Requests, from their first byte to their reply.
    pub(crate) fn request_bytes(self) -> usize {
        self.0 / 8
    }

    /// The largest Kafka batch: what one user may hold of the requests, and of the replies.
    pub(crate) fn batch_bytes(self) -> usize {
        (self.0 / 16).min(limits::KAFKA_BATCH_BYTES_MAX)
    }

    /// Pages that HTTP reads are collecting, and large Kafka responses without records.
    pub(crate) fn http_page_bytes(self) -> usize {
        self.0 / 16
    }

    /// The free buffers that the log volume keeps for large reads.
    pub(crate) fn read_buffer_bytes(self) -> usize {
        (self.0 / 128).min(64 * MIB)
    }

    /// The send queue to one peer. It mostly refers to batches that another share has paid for.
    pub(crate) fn peer_queue_bytes(self) -> usize {
        self.0 / 4
    }

    /// The tail cache's own share, which it keeps under any memory pressure.
    pub(super) fn tail_cache_bytes_min(self) -> usize {
        limits::TAIL_CACHE_BYTES_DEFAULT.min(self.0 / 32)
    }

    /// The tail cache while memory is plentiful. A small limit has nothing to lend: a burst of requests could use
    /// up its reserve before the cache has shrunk.
    pub(super) fn tail_cache_bytes_max(self) -> usize {
        let wanted = (self.0 / 4).min(1024 * MIB).max(self.0 / 16);
        let lendable = self.0.saturating_sub(512 * MIB) / 2;
        wanted.min(lendable).max(self.tail_cache_bytes_min())
    }

    /// An eighth of the limit, at about 32 KiB each.
    pub fn connections(self) -> usize {
        self.0 / (256 * KIB)
    }

    /// Sizes the core's pools, caches and tables.
    pub(crate) fn apply_to(self, node: &mut broker::Config) {
        node.position_bytes_max = self.0 / 16;
        // A smaller key map would mean more rewrites, so a small limit takes away passes first.
        let key_map_bytes = self.0 / 16;
        let compaction = &mut node.compaction;
        compaction.map_bytes_max = compaction.map_bytes_max.min(key_map_bytes);
        compaction.passes_max = compaction.passes_max.min(key_map_bytes / compaction.map_bytes_max);
        node.store.tail_cache_bytes = self.tail_cache_bytes_max();
        // Journaled frames stay in memory until they are written back.
        node.store.journal_growth_max =
            (self.0 as u64 / 64 / limits::JOURNAL_BYTES).clamp(1, limits::JOURNAL_GROWTH_MAX);
        let budget = &mut node.budget;
        budget.reply_bytes = (self.0 / 8).min(512 * MIB);
        budget.read_cache_bytes = budget.read_cache_bytes.min(self.0 / 64);
        budget.remote_cache_bytes = budget.remote_cache_bytes.min(self.0 / 16);
        budget.replica_bytes = budget.replica_bytes.min(self.request_bytes());
        budget.fetch_session_bytes = budget.fetch_session_bytes.min(self.0 / 32);
        budget.topics = self.0 / (32 * KIB);
        budget.consumers = budget.consumers.min(self.0 / (64 * KIB));
        // About a tenth of the limit, if all of them are both in a table and in a snapshot.
        budget.kafka_producers = budget.kafka_producers.min(self.0 / (4 * KIB));
        budget.producer_requests = budget.producer_requests.min(self.0 / (2 * KIB));
        // Streams and connections have fair shares, and each waits for one thing, so this table cannot fill.
        node.long_polls_max = node.long_polls_max.max(budget.consumers + self.connections());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_cache_grows_with_a_limit_above_512_mib() {
        for (limit_mib, cache_mib) in [
            (128, 4),
            (384, 12),
            (512, 16),
            (768, 128),
            (1024, 256),
            (3072, 768),
            (8192, 1024),
            (65_536, 4096),
        ] {
            let mut node = broker::Config::new(types::NodeId(1), 0);
            MemoryLimit(limit_mib * MIB).apply_to(&mut node);
            assert_eq!(node.store.tail_cache_bytes, cache_mib * MIB, "{limit_mib} MiB");
        }
    }

    #[test]
    fn key_maps_of_all_passes_fit_their_share() {
        for (limit_mib, passes) in [(128, 1), (4095, 1), (4096, 2), (65_536, 4)] {
            let mut node = broker::Config::new(types::NodeId(1), 0);
            node.compaction.passes_max = 4;
            MemoryLimit(limit_mib * MIB).apply_to(&mut node);
            assert_eq!(node.compaction.passes_max, passes, "{limit_mib} MiB");
        }
    }
}
