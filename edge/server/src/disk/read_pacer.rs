//! Paces large reads while the volume is being written, so that a backlog does not delay producers.
//!
//! Thread and I/O priorities would not do: they have no effect on a cloud volume's or a host's quota. Instead:
//!
//! - A large read reaches the device in pieces, so a flush waits for one piece and not for all of it.
//! - One thread runs all paced reads. It pauses in proportion to the time that a read took, so no device speed is
//!   configured.
//! - A volume with a quota is fast until the quota is used up, and then stalls reads and flushes alike. Each stalled
//!   read therefore doubles a second pause, which then shrinks slowly.
//!
//! Writes earn credit for unpaced reads, so pacing cannot make a node's consumer slower than its producers.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use types::limits::READ_WINDOW_BYTES;

const MIB: usize = 1 << 20;
/// The most that cloud volumes count as one request. Smaller pieces would use up their quota of requests.
const PIECE_BYTES: usize = 256 * 1024;
/// Unpaced bytes for each byte written. A volume that keeps stalling grants one.
const CREDIT_PER_BYTE: u64 = 4;
/// One segment of the default size, so that a short backlog is not paced.
const CREDIT_MAX: u64 = 64 << 20;
/// Pacing ends this long after the last write.
const IDLE_AFTER: Duration = Duration::from_millis(100);
/// The same on a volume that stalls, where writes may be waiting and not absent.
const IDLE_AFTER_STALLING: Duration = Duration::from_secs(1);
/// Bounds the wait of the jobs behind a read that stalled.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// A read has stalled if it takes this long, plus [`STALL_PER_MIB`].
const STALL: Duration = Duration::from_millis(20);
const STALL_PER_MIB: Duration = Duration::from_millis(10);
/// The pause per MiB after one stall, which may have been chance.
const BACKOFF_FIRST: Duration = Duration::from_millis(16);
/// The backoff loses a sixteenth this often.
const BACKOFF_DECAY_INTERVAL: Duration = Duration::from_secs(1);

/// Shared by the threads of one volume. `written` is always the volume's total of written bytes.
#[derive(Debug)]
pub(super) struct ReadPacer {
    percent: u32,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    credit: u64,
    written: u64,
    /// When a read first saw that total.
    written_at: Option<Instant>,
    backoff: Option<Backoff>,
}

/// The pause that keeps reads within the volume's quota.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    per_mib: Duration,
    stalled_at: Instant,
    decayed_at: Instant,
}

impl ReadPacer {
    /// The paced thread reads for `percent` of its time, from 1 to 100. At 100, nothing is paced.
    pub(super) fn new(percent: u32) -> Self {
        let state = Mutex::new(State { credit: CREDIT_MAX, written: 0, written_at: None, backoff: None });
        Self { percent: percent.clamp(1, 100), state }
    }

    /// Whether a read of `bytes` must go to the paced thread. If not, it is charged to the credit.
    pub(super) fn must_pace(&self, bytes: usize, written: u64, now: Instant) -> bool {
        let Some(mut state) = self.contended(bytes, written, now) else { return false };
        let Some(credit) = state.credit.checked_sub(bytes as u64) else { return true };
        state.credit = credit;
        false
    }

    /// The most that one system call may take of a read of `bytes`.
    pub(super) fn piece_bytes(&self, bytes: usize, written: u64, now: Instant) -> usize {
        if self.contended(bytes, written, now).is_some() { PIECE_BYTES } else { usize::MAX }
    }

    /// Records that reading `bytes` took `elapsed`. Returns the pause that is due if the read was paced.
    pub(super) fn on_read(&self, bytes: usize, elapsed: Duration, written: u64, now: Instant) -> Duration {
        let Some(mut state) = self.contended(bytes, written, now) else { return Duration::ZERO };
        let mib = bytes as f64 / MIB as f64;
        if elapsed >= STALL + STALL_PER_MIB.mul_f64(mib) {
            state.on_stall(elapsed, now);
        }
        let backoff = state.backoff.map_or(Duration::ZERO, |backoff| backoff.per_mib.mul_f64(mib));
        (elapsed * (100 - self.percent) / self.percent).max(backoff).min(PAUSE_MAX)
    }

    /// The updated state, if a read of `bytes` competes with writes.
    fn contended(&self, bytes: usize, written: u64, now: Instant) -> Option<MutexGuard<'_, State>> {
        if bytes < READ_WINDOW_BYTES || self.percent == 100 {
            return None;
        }
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.decay_backoff(now);
        if written > state.written {
            let per_byte = if state.keeps_stalling() { 1 } else { CREDIT_PER_BYTE };
            state.credit = (state.credit + (written - state.written) * per_byte).min(CREDIT_MAX);
            state.written = written;
            state.written_at = Some(now);
        }
        let idle_after = if state.backoff.is_some() { IDLE_AFTER_STALLING } else { IDLE_AFTER };
        let is_written = state.written_at.is_some_and(|at| now.duration_since(at) < idle_after);
        is_written.then_some(state)
    }
}

impl State {
    fn keeps_stalling(&self) -> bool {
        self.backoff.is_some_and(|backoff| backoff.per_mib > BACKOFF_FIRST)
    }

    fn on_stall(&mut self, elapsed: Duration, now: Instant) {
        let per_mib = match self.backoff {
            // Reads that were in flight together have met the same stall.
            Some(backoff) if now.duration_since(backoff.stalled_at) < elapsed => return,
            Some(backoff) => (backoff.per_mib * 2).min(PAUSE_MAX),
            None => BACKOFF_FIRST,
        };
        self.backoff = Some(Backoff { per_mib, stalled_at: now, decayed_at: now });
        // Saved credit would be spent in one burst, and cause the next stall.
        self.credit = self.credit.min(4 * MIB as u64);
    }

    fn decay_backoff(&mut self, now: Instant) {
        while let Some(backoff) = &mut self.backoff
            && now.duration_since(backoff.decayed_at) >= BACKOFF_DECAY_INTERVAL
        {
            backoff.decayed_at += BACKOFF_DECAY_INTERVAL;
            backoff.per_mib -= backoff.per_mib / 16;
            if backoff.per_mib < BACKOFF_FIRST / 2 {
                self.backoff = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// How many reads of 1 MiB come before the first paced one, up to 1,000.
    fn unpaced_reads(pacer: &ReadPacer, written: usize, now: Instant) -> usize {
        (0..1000).take_while(|_| !pacer.must_pace(MIB, written as u64, now)).count()
    }

    /// Lets `count` reads stall one after the other, and returns when the last one ended.
    fn stall(pacer: &ReadPacer, count: u32, mut now: Instant) -> Instant {
        for _ in 0..count {
            now += 50 * MS;
            pacer.on_read(MIB, 50 * MS, 1, now);
        }
        now
    }

    #[test]
    fn reads_are_paced_only_while_the_volume_is_written() {
        let pacer = ReadPacer::new(25);
        let now = Instant::now();
        assert_eq!(unpaced_reads(&pacer, 0, now), 1000);
        assert_eq!(unpaced_reads(&pacer, 1, now), 64);
        assert_eq!(pacer.piece_bytes(MIB, 1, now), PIECE_BYTES);
        assert_eq!(unpaced_reads(&pacer, 1, now + IDLE_AFTER), 1000);
        assert_eq!(pacer.piece_bytes(MIB, 1, now + IDLE_AFTER), usize::MAX);
        assert_eq!(unpaced_reads(&pacer, 2, now + IDLE_AFTER), 0);
        assert_eq!(unpaced_reads(&ReadPacer::new(100), 1, now), 1000);
    }

    #[test]
    fn writes_earn_bounded_credit() {
        let pacer = ReadPacer::new(25);
        let now = Instant::now();
        assert_eq!(unpaced_reads(&pacer, 500 * MIB, now), 64);
        assert_eq!(unpaced_reads(&pacer, 503 * MIB, now), 12);
        assert_eq!(unpaced_reads(&pacer, 502 * MIB, now), 0, "another thread saw an older total");
    }

    #[test]
    fn pause_is_proportional_and_bounded_and_spares_small_reads() {
        let pacer = ReadPacer::new(25);
        let now = Instant::now();
        unpaced_reads(&pacer, 1, now);
        assert_eq!(pacer.on_read(MIB, 2 * MS, 1, now), 6 * MS);
        assert_eq!(pacer.on_read(MIB, 5000 * MS, 1, now), PAUSE_MAX);
        assert!(!pacer.must_pace(READ_WINDOW_BYTES - 1, 1, now));
    }

    #[test]
    fn each_stall_doubles_the_pause_of_fast_reads_and_time_takes_it_back() {
        let pacer = ReadPacer::new(25);
        let now = stall(&pacer, 3, Instant::now());
        assert_eq!(pacer.on_read(MIB, MS, 1, now), 64 * MS);
        pacer.on_read(MIB, 50 * MS, 1, now + MS);
        assert_eq!(pacer.on_read(MIB / 2, MS, 1, now + MS), 32 * MS, "that was the same stall");
        assert_eq!(pacer.on_read(MIB, MS, 2, now + 1000 * MS), 60 * MS);
        assert_eq!(pacer.on_read(MIB, MS, 3, now + 60_000 * MS), 3 * MS);
    }

    #[test]
    fn a_reader_keeps_up_with_the_writes_on_a_volume_that_keeps_stalling() {
        let pacer = ReadPacer::new(25);
        let now = stall(&pacer, 10, Instant::now());
        assert_eq!(unpaced_reads(&pacer, 1, now), 4, "the writes may only be waiting");
        assert_eq!(unpaced_reads(&pacer, 1 + 10 * MIB, now), 10);
    }
}
