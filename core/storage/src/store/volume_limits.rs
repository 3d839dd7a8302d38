//! Notices when the volume limits the appends, and learns what it is short of.
//!
//! A cloud volume caps both its requests and its bytes per second, and tells neither. The journal saves requests,
//! but writes its bytes twice. So the store gets the most from such a volume if it journals just enough to reach both
//! caps together. Many small writes are the exception: they always use the journal, to spare the processor.
//!
//! - The volume is *limiting* from when flushes keep stalling, until they have not for a while or the load has fallen.
//! - The highest recent rates stand for the caps. Their ratio is the price of a request in bytes.
//! - That price is raised and lowered a little in turns. A window that reveals more room raises that cap's estimate,
//!   so the ratio moves towards the true one.
//! - A volume that has used up a quota stalls even small flushes until the next one. Spacing the flushes by a few
//!   milliseconds avoids that. The spacing shrinks while nothing stalls, but hardly so near the known cap.

use std::ops::AddAssign;
use std::time::Duration;

use types::Instant;

/// A flush group has stalled if it takes this part of a window, which is 20 ms by default.
const STALL_DIVISOR: u32 = 50;
/// A window has stalled if such groups fill this part of it.
const STALLED_WINDOW_DIVISOR: u32 = 4;
/// One stalled window may be an accident.
const STALLED_WINDOWS_MIN: u32 = 2;
/// The size of a small group does not explain its stall. This many in one window show that a quota runs out.
const QUOTA_STALLS_MIN: u32 = 6;
/// The volume counts as limiting for this long after a stall, and for as long as its flushes are spaced.
const LIMITING_WINDOWS: u32 = 60;
/// That ends early if the load stays below half of both caps for this long.
const CALM_WINDOWS: u32 = 3;
/// For this long after a quota has run out, the spacing keeps the requests below their cap. Then it shrinks, because
/// a busy processor can look the same. If the stalls return, the cap is real, and the next try comes much later.
const FIRST_TRY_WINDOWS: u32 = 8;
const LATER_TRY_WINDOWS: u32 = 120;
/// A try shrinks any spacing to nothing within this time, so later stalls are not its result.
const TRY_WINDOWS: u32 = 20;
/// What each window leaves of a spacing that shrinks.
const SPACING_DECAY_PERCENT: u32 = 85;
/// The longest spacing, as a part of a window: 10 ms by default. It bounds the harm if the stalls have another cause.
const SPACING_DIVISOR: u32 = 100;
/// What a window that stalls leaves of the estimated caps.
const DECAY_PERCENT: u32 = 97;
/// The price of a request is this much higher in one window, and lower by the same factor in the next.
const PRICE_STEP_PERCENT: u64 = 120;
/// A group that is all journaled has so few requests that no small change of their price buys another file. So in one
/// of this many windows, one file is free.
const FREE_FILE_WINDOWS: u64 = 6;
/// A group with this many writes of at most [`SMALL_WRITE_BYTES_MAX`] journals them all, whatever the price. Their
/// fsyncs would load the processor, whose stalls look like the volume's and so keep the price low.
const SMALL_WRITES_MIN: usize = 8;
/// One default batch of a Kafka producer fits.
const SMALL_WRITE_BYTES_MAX: u64 = 24 * 1024;

/// Cloud volumes count a larger write as several requests.
const REQUEST_BYTES_MAX: u64 = 256 * 1024;
/// The data, the file's metadata and the device's cache flush.
const FILE_REQUESTS: u64 = 3;
/// The journal is zero-filled, so its metadata does not change.
const JOURNAL_REQUESTS: u64 = 2;
/// On average, a flush rewrites half a block before its data and pads half a block after it.
const PADDING_BYTES: u64 = types::limits::BLOCK_BYTES;

/// What the store's flushes asked of a limiting volume in the last window that stalled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeLoad {
    /// An estimate from the number of writes and fsyncs. The file system decides the true number.
    pub requests_per_second: u64,
    pub bytes_per_second: u64,
    /// The least time between the starts of two flushes.
    pub flush_spacing: Duration,
}

/// The estimated work of the device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cost {
    requests: u64,
    bytes: u64,
}

impl Cost {
    /// Writing `bytes` to a replica's log, with an fsync.
    pub(super) fn of_file(bytes: u64) -> Self {
        Self { requests: FILE_REQUESTS + bytes / REQUEST_BYTES_MAX, bytes: bytes + PADDING_BYTES }
    }

    /// Writing `bytes` to the journal, with an fsync.
    pub(super) fn of_journal(bytes: u64) -> Self {
        Self { requests: JOURNAL_REQUESTS + bytes / REQUEST_BYTES_MAX, bytes: bytes + PADDING_BYTES }
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.bytes += other.bytes;
    }
}

/// The flush groups that have completed since `since`.
#[derive(Debug, Default)]
struct Window {
    since: Instant,
    cost: Cost,
    groups: u32,
    stalled: Duration,
    small_stalls: u32,
}

/// What is known of a limiting volume.
#[derive(Debug)]
struct Limit {
    stalled_at: Instant,
    /// When a window last stalled, or used half of a cap.
    busy_at: Instant,
    /// When the spacing may shrink although the requests are near their cap. `None` until a quota has run out.
    next_try: Option<Instant>,
    /// Per second.
    caps: Cost,
    /// Windows since the volume began to limit.
    windows: u64,
    load: VolumeLoad,
}

#[derive(Debug)]
pub(super) struct VolumeLimits {
    window_length: Duration,
    window: Window,
    /// When the last group completed. A group that was queued behind it has waited for that group, not for the volume.
    completed_at: Instant,
    stalled_windows: u32,
    limit: Option<Limit>,
}

impl VolumeLimits {
    pub(super) fn new(window_length: Duration) -> Self {
        Self {
            window_length,
            window: Window::default(),
            completed_at: Instant::default(),
            stalled_windows: 0,
            limit: None,
        }
    }

    pub(super) fn is_limiting(&self) -> bool {
        self.limit.is_some()
    }

    /// `None` unless the volume is limiting.
    pub(super) fn load(&self) -> Option<VolumeLoad> {
        self.limit.as_ref().map(|limit| limit.load)
    }

    /// The least time between the starts of two flushes, if the volume needs one.
    pub(super) fn flush_spacing(&self) -> Option<Duration> {
        self.load().map(|load| load.flush_spacing).filter(|spacing| !spacing.is_zero())
    }

    /// How many replicas of a flush group should use the journal. `candidates` has the bytes of those that may, in
    /// ascending order, and the first ones are meant. `others` is the cost of the rest of the group.
    pub(super) fn journal_count(&self, candidates: &[u64], others: Cost) -> usize {
        let Some(limit) = &self.limit else { return 0 };
        let is_large = others.bytes + candidates.iter().sum::<u64>() >= REQUEST_BYTES_MAX;
        let weight = |cost: Cost| limit.weight(cost, is_large);
        let mut direct = others;
        for bytes in candidates {
            direct += Cost::of_file(*bytes);
        }
        let small_count = candidates.partition_point(|bytes| *bytes <= SMALL_WRITE_BYTES_MAX);
        let count_min = if small_count >= SMALL_WRITES_MIN { small_count } else { 0 };
        let mut best_count = 0;
        let mut best_weight = weight(direct);
        let mut journaled_bytes = 0;
        for (index, bytes) in candidates.iter().enumerate() {
            // The bytes still reach the log later, but with many others.
            direct.requests -= FILE_REQUESTS;
            direct.bytes -= PADDING_BYTES;
            journaled_bytes += bytes;
            let mut cost = direct;
            cost += Cost::of_journal(journaled_bytes);
            if index < count_min || weight(cost) < best_weight {
                best_count = index + 1;
                best_weight = weight(cost);
            }
        }
        best_count
    }

    /// `took` is the disk's own time. A delay on the store's thread says nothing about the volume.
    pub(super) fn on_group_completed(&mut self, now: Instant, took: Duration, cost: Cost) {
        let took = took.min(now.since(self.completed_at));
        self.completed_at = now;
        self.window.cost += cost;
        self.window.groups += 1;
        if took >= self.window_length / STALL_DIVISOR {
            self.window.stalled += took;
            self.window.small_stalls += u32::from(cost.bytes < REQUEST_BYTES_MAX);
        }
        if now.since(self.window.since) >= self.window_length {
            self.end_window(now);
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        let Some(limit) = &self.limit else { return };
        // A flush that is stalling right now ends no window.
        let is_calm = self.window.since.since(limit.busy_at) >= self.window_length * CALM_WINDOWS;
        let quiet = now.since(limit.stalled_at);
        // Only a flush ends a window, so the spacing of an idle store does not shrink.
        let is_spaced = !limit.load.flush_spacing.is_zero() && now.since(self.completed_at) < quiet / 2;
        if is_calm || (quiet >= self.window_length * LIMITING_WINDOWS && !is_spaced) {
            self.limit = None;
        }
    }

    fn end_window(&mut self, now: Instant) {
        let window = std::mem::replace(&mut self.window, Window { since: now, ..Window::default() });
        let elapsed = now.since(window.since);
        let per_second = |count: u64| (u128::from(count) * 1_000_000 / elapsed.as_micros().max(1)) as u64;
        let rates = Cost { requests: per_second(window.cost.requests), bytes: per_second(window.cost.bytes) };
        let lacks_quota = window.small_stalls >= QUOTA_STALLS_MIN;
        let has_stalled = window.stalled >= elapsed / STALLED_WINDOW_DIVISOR;
        self.stalled_windows = if has_stalled { self.stalled_windows.saturating_add(1) } else { 0 };
        if self.limit.is_none()
            && (self.stalled_windows >= STALLED_WINDOWS_MIN || (has_stalled && lacks_quota))
        {
            let load = VolumeLoad::default();
            self.limit =
                Some(Limit { stalled_at: now, busy_at: now, next_try: None, caps: rates, windows: 0, load });
        }
        let Some(limit) = &mut self.limit else { return };
        if has_stalled || lacks_quota {
            limit.on_stalled(now, rates);
        }
        let spacing_max = self.window_length / SPACING_DIVISOR;
        let is_near_cap = rates.requests >= limit.caps.requests * 2 / 3;
        if lacks_quota {
            limit.caps = rates;
            let is_confirmed = limit
                .next_try
                .is_some_and(|at| at <= now && now.since(at) < self.window_length * TRY_WINDOWS);
            let windows = if is_confirmed { LATER_TRY_WINDOWS } else { FIRST_TRY_WINDOWS };
            limit.next_try = limit.next_try.max(Some(now.plus(self.window_length * windows)));
            // A third fewer flushes than the volume has just allowed, which leaves room for bursts.
            limit.load.flush_spacing = (elapsed / window.groups * 3 / 2).min(spacing_max);
        } else if !is_near_cap || limit.next_try <= Some(now) {
            let spacing = limit.load.flush_spacing * SPACING_DECAY_PERCENT / 100;
            limit.load.flush_spacing = if spacing < spacing_max / 20 { Duration::ZERO } else { spacing };
        }
        if has_stalled || rates.requests >= limit.caps.requests / 2 || rates.bytes >= limit.caps.bytes / 2 {
            limit.busy_at = now;
        }
        limit.caps.requests = limit.caps.requests.max(rates.requests);
        limit.caps.bytes = limit.caps.bytes.max(rates.bytes);
        limit.windows += 1;
    }
}

impl Limit {
    /// Only a stall shows that a cap may be lower than it was.
    fn on_stalled(&mut self, now: Instant, rates: Cost) {
        self.stalled_at = now;
        self.load.requests_per_second = rates.requests;
        self.load.bytes_per_second = rates.bytes;
        self.caps.requests = self.caps.requests * u64::from(DECAY_PERCENT) / 100;
        self.caps.bytes = self.caps.bytes * u64::from(DECAY_PERCENT) / 100;
    }

    /// What a group's cost is worth in bytes. For a large group, only the scarcer resource counts. A small one shows
    /// that the volume keeps up, so neither is spent for a small gain in the other.
    fn weight(&self, cost: Cost, is_large: bool) -> u64 {
        let price = self.caps.bytes / self.caps.requests.max(1);
        if !is_large {
            cost.requests * price + cost.bytes
        } else if self.windows % 2 == 1 {
            cost.bytes.max(cost.requests * price * PRICE_STEP_PERCENT / 100)
        } else {
            let free = if self.windows.is_multiple_of(FREE_FILE_WINDOWS) { FILE_REQUESTS } else { 0 };
            let requests = cost.requests.saturating_sub(free);
            cost.bytes.max(requests * price * 100 / PRICE_STEP_PERCENT)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MS: Duration = Duration::from_millis(1);
    const KB: u64 = 1000;

    /// A store that always has a flush group ready.
    struct Flusher {
        limits: VolumeLimits,
        now: Instant,
    }

    impl Flusher {
        fn new() -> Self {
            Self { limits: VolumeLimits::new(SECOND), now: Instant::default() }
        }

        fn flush(&mut self, cost: Cost, took: Duration) {
            self.now = self.now.plus(took);
            self.limits.on_group_completed(self.now, took, cost);
            self.limits.expire(self.now);
        }

        fn repeat(&mut self, took: Duration, period: Duration) {
            let end = self.now.plus(period);
            while self.now < end {
                self.flush(Cost::of_journal(KB), took);
            }
        }

        /// Two seconds with a quota of 40 flushes in each 100 ms.
        fn run_out_of_quota(&mut self) {
            for _ in 0..20 {
                self.repeat(MS, 39 * MS);
                self.flush(Cost::of_journal(KB), 61 * MS);
            }
        }

        /// Flushes as often as the spacing allows, without a stall.
        fn spacing_after(&mut self, period: Duration) -> Option<Duration> {
            let end = self.now.plus(period);
            while self.now < end {
                self.flush(Cost::of_journal(KB), self.limits.flush_spacing().unwrap_or(MS).max(MS));
            }
            self.limits.flush_spacing()
        }

        /// The bytes per second that 20 replicas append in the next 20 s, with `bytes` each in every group.
        fn rate(&mut self, caps: Cost, bytes: u64) -> u64 {
            let start = self.now;
            let mut appended = 0;
            while self.now.since(start) < 20 * SECOND {
                let cost = cost_of(self.limits.journal_count(&[bytes; 20], Cost::default()) as u64, bytes);
                self.flush(cost, time_of(cost, caps));
                appended += 20 * bytes;
            }
            appended * 1000 / self.now.since(start).as_millis() as u64
        }
    }

    fn cost_of(journaled: u64, bytes: u64) -> Cost {
        let mut cost = Cost { requests: 0, bytes: journaled * bytes };
        if journaled > 0 {
            cost += Cost::of_journal(journaled * bytes);
        }
        for _ in journaled..20 {
            cost += Cost::of_file(bytes);
        }
        cost
    }

    fn time_of(cost: Cost, caps: Cost) -> Duration {
        let micros = (cost.requests * 1_000_000 / caps.requests).max(cost.bytes * 1_000_000 / caps.bytes);
        Duration::from_micros(micros)
    }

    fn best_rate(caps: Cost, bytes: u64) -> u64 {
        let times = (0..=20).map(|journaled| time_of(cost_of(journaled, bytes), caps));
        20 * bytes * 1_000_000 / times.min().unwrap().as_micros() as u64
    }

    #[test]
    fn journal_use_comes_close_to_the_best_for_any_caps_and_follows_their_change() {
        let volumes = [(750, 31_000), (100, 31_000), (3000, 10_000), (300, 20_000)];
        for bytes in [30 * KB, 80 * KB, 150 * KB] {
            let mut flusher = Flusher::new();
            for (requests, kilobytes) in volumes {
                let caps = Cost { requests, bytes: kilobytes * KB };
                for _ in 0..4 {
                    flusher.rate(caps, bytes);
                }
                let percent = 100 * flusher.rate(caps, bytes) / best_rate(caps, bytes);
                assert!(percent >= 85, "{percent}% with {bytes} bytes on {caps:?}");
            }
        }
    }

    #[test]
    fn many_small_writes_are_journaled_even_if_requests_seem_cheap() {
        let mut flusher = Flusher::new();
        flusher.rate(Cost { requests: 3000, bytes: 10_000 * KB }, 30 * KB);
        let count = |sizes: &[u64]| flusher.limits.journal_count(sizes, Cost::default());
        assert!(count(&[30 * KB; 40]) < 20);
        assert_eq!(count(&[16 * KB; 40]), 40);
        assert_eq!(count(&[[16 * KB; 20], [200 * KB; 20]].concat()), 20);
    }

    #[test]
    fn busy_volume_or_a_single_stall_is_no_limit() {
        let mut flusher = Flusher::new();
        flusher.repeat(19 * MS, 5 * SECOND);
        assert_eq!(flusher.limits.load(), None);
        for stall in [900 * MS, 30 * SECOND] {
            flusher.repeat(2 * MS, 5 * SECOND - 500 * MS);
            flusher.flush(Cost::of_journal(KB), stall);
            flusher.repeat(2 * MS, 5 * SECOND);
            assert_eq!(flusher.limits.load(), None, "{stall:?}");
        }
    }

    #[test]
    fn spacing_soon_ends_unless_the_stalls_return_without_it() {
        let mut flusher = Flusher::new();
        flusher.run_out_of_quota();
        assert!(flusher.spacing_after(5 * SECOND) > Some(3 * MS));
        assert_eq!(flusher.spacing_after(20 * SECOND), None);

        flusher.run_out_of_quota();
        assert!(flusher.spacing_after(100 * SECOND) > Some(3 * MS));
        assert_eq!(flusher.spacing_after(45 * SECOND), None);
        assert!(!flusher.limits.is_limiting());
    }

    #[test]
    fn large_flushes_that_stall_are_not_spaced() {
        let mut flusher = Flusher::new();
        for _ in 0..200 {
            flusher.flush(Cost::of_file(3000 * KB), 25 * MS);
        }
        assert!(flusher.limits.is_limiting());
        assert_eq!(flusher.limits.flush_spacing(), None);
        // The burst is over.
        for _ in 0..5 {
            flusher.now = flusher.now.plus(SECOND);
            flusher.flush(Cost::of_file(100 * KB), MS);
        }
        assert!(!flusher.limits.is_limiting());
    }

    #[test]
    fn spacing_is_bounded_on_a_volume_that_is_slow_anyway() {
        let mut flusher = Flusher::new();
        flusher.repeat(100 * MS, 10 * SECOND);
        assert_eq!(flusher.limits.flush_spacing(), Some(10 * MS));
    }
}
