//! Settings, log events and counters of tiered storage.

use std::time::Duration;

use archive::{ErrorKind, Reply, Request, StoreError};
use types::{Instant, SegmentId};

use super::event::Volume;

const MIB: u64 = 1024 * 1024;
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const GROWTH_WINDOW: Duration = Duration::from_secs(300);
/// Over less time, one preallocated segment would look like fast growth.
const GROWTH_TIME_MIN: Duration = Duration::from_secs(60);

/// The periods and sizes of tiered storage. None has an effect until the cluster has a location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierConfig {
    /// Time between sweeps, which delete the objects that no kept manifest reaches.
    pub sweep_interval: Duration,
    /// Time between a vnode leader's scans for segments to upload, evict or fold.
    pub scan_interval: Duration,
    /// Smaller segments wait until adjacent ones total this size, or the oldest has been sealed for `small_age`.
    pub small_bytes: u64,
    pub small_age: Duration,
    /// A volume that is this full evicts regardless of the local limits.
    pub eviction_percent: u8,
    /// A range's last bytes stay local for `producer_state_age`, so that a new primary finds native retries.
    pub producer_state_bytes: u64,
    pub producer_state_age: Duration,
    /// Time between a node's samples of remote blocks. `None` disables them.
    pub scrub_interval: Option<Duration>,
    /// How many adjacent remote rows are folded into one. At least 2.
    pub fold_rows: usize,
    /// The unit of reading and caching.
    pub block_bytes: usize,
    /// The size limit of an object that holds more than one batch.
    pub part_bytes: usize,
}

impl Default for TierConfig {
    fn default() -> Self {
        Self {
            sweep_interval: HOUR,
            scan_interval: Duration::from_secs(5),
            small_bytes: 8 * MIB,
            small_age: DAY,
            eviction_percent: 80,
            producer_state_bytes: 64 * MIB,
            producer_state_age: Duration::from_secs(900),
            scrub_interval: Some(Duration::from_secs(60)),
            fold_rows: 64,
            block_bytes: 1 << 20,
            // A full segment is a little over 64 MiB, and should not need a fifth part.
            part_bytes: 17 << 20,
        }
    }
}

/// Log events of tiered storage. Failed work is always retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TierLog {
    /// A request failed, and the previous one of its kind had not.
    StoreFailing {
        error: String,
    },
    StoreRecovered,
    Uploaded {
        segment: SegmentId,
        segments: usize,
        bytes: u64,
    },
    UploadFailed {
        segment: SegmentId,
        error: String,
    },
    /// A shared upload still holds deleted segments.
    RewriteFailed {
        range: types::RangeId,
        error: String,
    },
    FoldFailed {
        range: types::RangeId,
        error: String,
    },
    Evicted {
        segment: SegmentId,
    },
    Recalled {
        segment: SegmentId,
    },
    /// A recall rebuilds no segment that could take a node above `eviction_percent` or its byte limit.
    RecallPaused,
    /// A segment's object is missing or corrupt. With `has_replicas`, it is uploaded again.
    Damaged {
        segment: SegmentId,
        error: String,
        has_replicas: bool,
    },
    /// `behind` counts the topics and vnodes of which the manifest lacks recent records.
    BackedUp {
        round: u64,
        behind: usize,
    },
    BackupFailed {
        round: u64,
        error: String,
    },
    Swept {
        deleted: u64,
        missing: u64,
    },
    SweepFailed {
        error: String,
    },
    /// Another cluster wrote the manifest of `round`.
    Fenced {
        round: u64,
    },
}

/// The kinds of [`Request`], which index [`TierStats::requests`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Put,
    Get,
    List,
    Delete,
}

/// A sample for the metrics.
#[derive(Clone, Debug, Default)]
pub struct TierGauges {
    pub cluster: wire::tier_status::Status,
    pub node: wire::tier_status::NodeStatus,
    pub stats: TierStats,
}

/// This node's requests of one kind since startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestStats {
    pub sent: u64,
    pub failed: u64,
    pub bytes: u64,
    /// The last request's error and time, if it failed. Reads that work must not hide writes that do not.
    pub error: Option<(Instant, String)>,
}

/// This node's counters since startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierStats {
    pub requests: [RequestStats; 4],
    /// The uploads that were due at the last scan of the vnodes that this node leads.
    pub backlog_bytes: u64,
    /// The live topics of those vnodes whose tiering was off.
    pub untiered_topics: u64,
    /// The ranges with a shared upload that could not be rewritten without its deleted segments.
    pub unerased_ranges: u64,
    pub uploaded_segments: u64,
    pub evicted_segments: u64,
    /// How often a read or scrub found an object missing or corrupt.
    pub damaged: u64,
    pub cache_hits: u64,
    pub cache_misses: u64,
    /// The cache's current size.
    pub cache_bytes: u64,
    /// The log volume's free bytes: two samples at least [`GROWTH_WINDOW`] apart, and the latest.
    free_bytes: Option<[(Instant, u64); 3]>,
}

impl TierStats {
    pub fn on_volume_measured(&mut self, now: Instant, volume: Volume, bytes: u64) {
        if volume != Volume::Log {
            return;
        }
        let [older, newer, latest] = self.free_bytes.get_or_insert([(now, bytes); 3]);
        *latest = (now, bytes);
        if now.since(newer.0) >= GROWTH_WINDOW {
            (*older, *newer) = (*newer, *latest);
        }
    }

    /// When the log volume is full at its recent growth. `None` if that is over 30 days away.
    pub fn full_in_ms(&self, now: Instant) -> Option<u64> {
        let [(since, before), _, (_, free)] = self.free_bytes?;
        let elapsed = Some(now.since(since)).filter(|elapsed| *elapsed >= GROWTH_TIME_MIN)?;
        let left = (elapsed.as_millis() * u128::from(free)).checked_div(before.checked_sub(free)?.into())?;
        u64::try_from(left).ok().filter(|_| left <= 30 * DAY.as_millis())
    }

    /// Counts a request. Pass the result to [`Self::on_reply`].
    pub fn on_request(&mut self, request: &Request) -> Operation {
        let (operation, bytes) = match request {
            Request::Put { data, .. } => (Operation::Put, data.iter().map(|part| part.len() as u64).sum()),
            Request::Get { .. } => (Operation::Get, 0),
            Request::List { .. } => (Operation::List, 0),
            Request::Delete { .. } => (Operation::Delete, 0),
        };
        let stats = &mut self.requests[operation as usize];
        stats.sent += 1;
        stats.bytes += bytes;
        operation
    }

    /// Returns what to log, if the store began or ceased to fail.
    pub fn on_reply(
        &mut self,
        operation: Operation,
        result: &Result<Reply, StoreError>,
        now: Instant,
    ) -> Option<TierLog> {
        let stats = &mut self.requests[operation as usize];
        match result {
            Err(StoreError { kind: ErrorKind::Denied | ErrorKind::Unavailable, detail }) => {
                stats.failed += 1;
                let is_first = stats.error.replace((now, detail.clone())).is_none();
                return is_first.then(|| TierLog::StoreFailing { error: detail.clone() });
            }
            Ok(Reply::Data(data)) => stats.bytes += data.len() as u64,
            // The store answered. Only the caller knows whether the object should exist.
            Ok(_) | Err(_) => {}
        }
        stats.error.take().map(|_| TierLog::StoreRecovered)
    }

    /// The newest error that no success has followed. It expires, because a node may have no reason
    /// to send another request of that kind.
    #[must_use]
    pub fn error(&self, now: Instant, backup_interval: Duration) -> Option<&str> {
        // A failed deletion endangers no record, and the sweep reports it.
        let (at, error) = self.requests[..Operation::Delete as usize]
            .iter()
            .filter_map(|stats| stats.error.as_ref())
            .max()?;
        (now.since(*at) < backup_interval.max(Duration::from_secs(60))).then_some(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(0).plus(Duration::from_secs(seconds))
    }

    #[test]
    fn a_store_error_lasts_until_its_operation_succeeds_or_it_expires() {
        let mut stats = TierStats::default();
        let interval = Duration::from_secs(300);
        let denied = Err(StoreError::new(ErrorKind::Denied, "403"));
        assert!(stats.on_reply(Operation::Put, &denied, at(0)).is_some());
        assert_eq!(stats.on_reply(Operation::Put, &denied, at(1)), None);
        assert_eq!(stats.on_reply(Operation::Get, &Ok(Reply::Done), at(2)), None);
        assert_eq!([3, 301].map(|now| stats.error(at(now), interval)), [Some("403"), None]);
        assert_eq!(stats.on_reply(Operation::Put, &Ok(Reply::Done), at(4)), Some(TierLog::StoreRecovered));
        stats.on_reply(Operation::Delete, &denied, at(4));
        assert_eq!(stats.error(at(5), interval), None);
    }

    #[test]
    fn time_until_full_follows_the_recent_growth() {
        let mut stats = TierStats::default();
        let left =
            [(0, 1000), (10, 990), (300, 700), (600, 700), (900, 100), (910, 800)].map(|(now, free)| {
                stats.on_volume_measured(at(now), Volume::Log, free);
                stats.full_in_ms(at(now))
            });
        assert_eq!(left, [None, None, Some(700_000), None, Some(50_000), None]);
    }
}
