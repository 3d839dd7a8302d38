//! The boundary between the broker and whatever holds its segment replicas.

use std::any::Any;
use std::fmt::Debug;
use std::time::Duration;

use types::{Instant, Offset, RangeId, SegmentId};

use super::{Action, Gauges, Request, RequestId, Status, Totals};
use crate::disk::Completion;

/// The segment replicas of one node, as a state machine. No method blocks or performs I/O.
///
/// [`Request`] specifies each operation, and `sim/tests/worlds/store_conformance.rs` checks every
/// implementation against it. In addition:
///
/// - Requests on one replica take effect in submission order. Their replies may come in any order.
/// - Whatever a reply reports is already as durable as the store can make it.
/// - A failure affects only its own replica.
///
/// The provided methods suit a store that defers no work and cannot lose a replica. `Any` lets a driver take
/// back its concrete store, for example to hand it to a restarted node.
pub trait SegmentStore: Any + Debug + Send {
    /// Loads the replicas, ending with [`Action::Started`] or [`Action::StartFailed`]. Until then, requests
    /// fail with [`Error::Overloaded`](super::Error::Overloaded).
    fn start(&mut self, out: &mut Vec<Action>);

    /// Handles a request. It gets exactly one [`Action::Reply`], in `out` or from a later call.
    fn request(&mut self, now: Instant, id: RequestId, request: Request, out: &mut Vec<Action>);

    /// The status of one replica, or `None` if this store does not have it.
    fn status(&self, segment: SegmentId) -> Option<Status>;

    /// The status of every replica after the segment `after` (exclusive), in segment order.
    fn replicas_after(&self, after: Option<SegmentId>) -> Box<dyn Iterator<Item = (SegmentId, Status)> + '_>;

    /// Whether an opened replica's extent covers every record that it acknowledged, intact or not.
    fn knows_end(&self, segment: SegmentId) -> bool;

    /// Counters since [`start`](Self::start).
    fn totals(&self) -> Totals;

    /// Current gauges. Takes time linear in the number of replicas.
    fn gauges(&self) -> Gauges;

    /// The status of every replica, in segment order.
    fn replicas(&self) -> Box<dyn Iterator<Item = (SegmentId, Status)> + '_> {
        self.replicas_after(None)
    }

    /// Handles the completion of an [`Action::Disk`].
    fn complete(&mut self, _now: Instant, _completion: Completion, _out: &mut Vec<Action>) {}

    /// Submits the appends buffered since the last call. The driver must call this after each event batch, so
    /// that the batch's appends share an fsync. Requests may make no progress until it does.
    fn flush(&mut self, _now: Instant, _out: &mut Vec<Action>) {}

    /// The deadline for calling [`flush`](Self::flush) if no event arrives.
    fn next_flush(&self) -> Option<Instant> {
        None
    }

    /// Runs background work, such as checkpoints and preallocation. Call it a few times per second.
    fn tick(&mut self, _now: Instant, _out: &mut Vec<Action>) {}

    /// A hint that consumers will read the range here, so that its records from `from` on are worth caching.
    fn expect_reader(&mut self, _now: Instant, _range: RangeId, _from: Offset) {}

    /// Changes [`Config::tail_cache_bytes`](super::Config::tail_cache_bytes). The next steps evict any excess.
    fn set_tail_cache_bytes(&mut self, _bytes: usize) {}

    /// Changes [`Config::erasure_period`](super::Config::erasure_period), also for the deletions so far.
    fn set_erasure_period(&mut self, _period: Duration) {}

    /// Records where each replica ends, so that the next start can tell corruption from a torn write. Later
    /// appends are recorded by the [`flush`](Self::flush) that follows their reply. The driver must run the
    /// submitted jobs, but need not report their completions.
    fn checkpoint_for_shutdown(&mut self, _out: &mut Vec<Action>) {}

    /// The log position at which a tail ended that an opened, unsealed replica dropped as torn and still lacks.
    /// The tail may have been acknowledged and then damaged. Restarts do not clear this.
    fn torn_end(&self, _segment: SegmentId) -> Option<u64> {
        None
    }

    /// Segments whose replica was created here but has disappeared without a `Delete` request.
    fn missing_replicas(&self) -> Box<dyn Iterator<Item = SegmentId> + '_> {
        Box::new(std::iter::empty())
    }

    /// Whether the segment is one of the [`missing_replicas`](Self::missing_replicas).
    fn is_missing(&self, segment: SegmentId) -> bool {
        self.missing_replicas().any(|missing| missing == segment)
    }

    /// Stops tracking the existence of sealed replicas whose seal is recorded in the metadata. From then on,
    /// the metadata is enough to detect a missing replica.
    fn release_entries(&mut self, _is_recorded: &dyn Fn(SegmentId) -> bool, _out: &mut Vec<Action>) {}
}
