//! What the reads for one reply share: who pays for them, and how sure they must be of the end.

use types::quota::Client;
use types::{Instant, limits};

use super::end_check::WATERMARK_WAIT;
use super::range_reader::budget::Allowance;
use super::range_reader::prefetch::Lookahead;
use crate::runtime::tags::read::ReadTag;

/// The caller keeps this for one reply, and passes it to each read. It visits its ranges in *passes*: one at
/// first, and one after each wake-up.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) tag: ReadTag,
    pub(crate) allowance: Allowance,
    /// The freshness ticket issued when the request arrived.
    pub(crate) ticket: u64,
    /// Whether the caller will wait for new records at the end, so that remote primaries must be polled.
    pub(crate) waits: bool,
    /// Whether the caller reports the end even though it waits.
    pub(crate) announces_end: bool,
    /// Whether the caller has records to reply with, and leaves a segment whose watermark is unknown to its next reply.
    pub(crate) skips_unknown_watermark: bool,
    /// The size of a store read.
    pub(crate) window_bytes: usize,
    /// How many more records the reply takes. If this is set, a read of a backlog may exceed `window_bytes`.
    pub(crate) wanted_records: u32,
    /// Whether what another caller has left of a batch will not do.
    pub(crate) needs_whole_batches: bool,
    /// Whether the caller also reads open and aborted transactions.
    pub(crate) reads_uncommitted: bool,
    /// Whether the caller goes on with its other ranges while one is downloaded, and then waits for a wake-up.
    pub(crate) skips_downloads: bool,
    /// Whether it waits for that, even if it would not wait for new records.
    pub(super) awaits_download: bool,
    /// Whether a primary has disputed a range's active segment in any pass.
    pub(crate) was_disputed: bool,
    /// What it has read from cached blocks since it last let other events run.
    pub(super) uninterrupted_bytes: usize,
    /// Set once the end is confirmed: how long the caller may still wait for an unavailable range.
    pub(super) final_deadline: Option<Instant>,
    /// Whether this pass has waited for a disk or a peer. No wake-up reaches a caller meanwhile.
    pub(super) was_suspended: bool,
    pub(super) is_recheck: bool,
    /// The freshness ticket issued when an offset first seemed to be beyond the end of its range.
    pub(super) bounds_ticket: Option<u64>,
    /// Whether the read barrier passed that tells such an offset from one in a segment that is not known here.
    pub(super) bounds_barrier: Option<bool>,
    pub(super) lookahead: Lookahead,
}

impl Caller {
    /// `client` pays for a reply of up to `bytes_max`.
    pub(crate) fn new(tag: ReadTag, client: Client, bytes_max: usize) -> Self {
        Self {
            tag,
            allowance: Allowance::new(client, bytes_max),
            ticket: 0,
            waits: true,
            announces_end: false,
            skips_unknown_watermark: false,
            window_bytes: limits::READ_WINDOW_BYTES,
            wanted_records: 0,
            needs_whole_batches: false,
            reads_uncommitted: false,
            skips_downloads: false,
            awaits_download: false,
            was_disputed: false,
            uninterrupted_bytes: 0,
            final_deadline: None,
            was_suspended: false,
            is_recheck: false,
            bounds_ticket: None,
            bounds_barrier: None,
            lookahead: Lookahead::default(),
        }
    }

    /// For the node's own reads. They have the empty user name, to which no quota applies.
    pub(crate) fn of_node(tag: ReadTag) -> Self {
        Self::new(tag, Client { user: "".into(), id: "".into() }, usize::MAX)
    }

    pub(crate) fn start_pass(&mut self) {
        self.bounds_barrier = self.bounds_barrier.filter(|has_passed| *has_passed);
        self.allowance.was_queued = false;
        self.was_suspended = false;
        self.is_recheck = false;
    }

    /// Whether a caller that is about to wait may have missed a wake-up, and must first visit all its ranges
    /// again.
    pub(crate) fn start_recheck(&mut self) -> bool {
        let is_needed = self.was_suspended && (self.waits || self.awaits_download);
        self.was_suspended = false;
        self.is_recheck |= is_needed;
        is_needed
    }

    /// The recheck that follows polls the primaries of the other ranges, whose new records end the wait.
    pub(crate) fn await_download(&mut self) {
        if !self.awaits_download && !self.waits {
            self.was_suspended = true;
        }
        self.awaits_download = true;
    }

    /// Whether this pass only looks for what the previous one may have missed.
    pub(crate) fn is_recheck(&self) -> bool {
        self.is_recheck
    }

    /// Follows a successful `confirm_end`. From now on, a read finds the end only after all records that were
    /// acknowledged before the ticket.
    pub(crate) fn on_end_confirmed(&mut self, now: Instant) {
        self.final_deadline = Some(now.plus(WATERMARK_WAIT));
        self.waits = false;
    }

    pub(crate) fn final_deadline(&self) -> Option<Instant> {
        self.final_deadline
    }

    /// Whether the client will be notified that it has reached the end, so that cached watermarks will not do.
    pub(super) fn reports_end(&self) -> bool {
        !self.waits || self.announces_end
    }
}
