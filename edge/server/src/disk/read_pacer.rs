//! Paces large reads while the volume is being written, so that a backlog does not delay producers.
//!
//! A reader thread pauses in proportion to the time that its read took, so no device speed is configured.
//! Thread and I/O priorities would not do: they have no effect on a cloud volume's or a host's quota.
//!
//! Writes earn credit for unpaced reads, so pacing cannot make a node's consumers slower than its producers.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use types::limits::READ_WINDOW_BYTES;

/// Unpaced bytes for each byte of frames written.
const CREDIT_PER_BYTE: u64 = 2;
/// One segment of the default size, so that recovering a log is not paced.
const CREDIT_MAX: u64 = 64 << 20;
/// Pacing ends this long after the last write.
const IDLE_AFTER: Duration = Duration::from_millis(100);
/// Bounds the wait of the jobs behind a read that stalled.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Shared by the reader threads of one volume.
#[derive(Debug)]
pub(super) struct ReadPacer {
    percent: u32,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    credit: u64,
    /// The volume's total of written bytes.
    written: u64,
    /// When a read first saw that total.
    written_at: Option<Instant>,
}

impl ReadPacer {
    /// A paced thread reads for `percent` of its time, from 1 to 100.
    pub(super) fn new(percent: u32) -> Self {
        let state = Mutex::new(State { credit: CREDIT_MAX, written: 0, written_at: None });
        Self { percent: percent.clamp(1, 100), state }
    }

    /// The pause after reading `bytes` in `elapsed`, when `written` bytes have been written in total.
    pub(super) fn pause(&self, bytes: usize, elapsed: Duration, written: u64, now: Instant) -> Duration {
        if bytes < READ_WINDOW_BYTES {
            return Duration::ZERO;
        }
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if written > state.written {
            let credit = (state.credit + (written - state.written) * CREDIT_PER_BYTE).min(CREDIT_MAX);
            *state = State { credit, written, written_at: Some(now) };
        }
        if state.written_at.is_none_or(|at| now.duration_since(at) >= IDLE_AFTER) {
            return Duration::ZERO;
        }
        if let Some(credit) = state.credit.checked_sub(bytes as u64) {
            state.credit = credit;
            return Duration::ZERO;
        }
        (elapsed * (100 - self.percent) / self.percent).min(PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const MS: Duration = Duration::from_millis(1);

    /// How many reads of 1 MiB come before the first pause, up to 1,000.
    fn unpaced_reads(pacer: &ReadPacer, written: usize, now: Instant) -> usize {
        (0..1000).take_while(|_| pacer.pause(MIB, MS, written as u64, now).is_zero()).count()
    }

    #[test]
    fn reads_are_paced_only_while_the_volume_is_written() {
        let pacer = ReadPacer::new(25);
        let now = Instant::now();
        assert_eq!(unpaced_reads(&pacer, 0, now), 1000);
        assert_eq!(unpaced_reads(&pacer, 1, now), 64);
        assert_eq!(unpaced_reads(&pacer, 1, now + IDLE_AFTER), 1000);
        assert_eq!(unpaced_reads(&pacer, 2, now + IDLE_AFTER), 0);
        assert_eq!(unpaced_reads(&ReadPacer::new(100), 1, now), 1000);
    }

    #[test]
    fn writes_earn_bounded_credit() {
        let pacer = ReadPacer::new(25);
        let now = Instant::now();
        assert_eq!(unpaced_reads(&pacer, 500 * MIB, now), 64);
        assert_eq!(unpaced_reads(&pacer, 503 * MIB, now), 6);
        assert_eq!(unpaced_reads(&pacer, 502 * MIB, now), 0, "another thread saw an older total");
    }

    #[test]
    fn pause_is_proportional_and_bounded_and_spares_small_reads() {
        let pacer = ReadPacer::new(25);
        let now = Instant::now();
        unpaced_reads(&pacer, 1, now);
        assert_eq!(pacer.pause(MIB, 2 * MS, 1, now), 6 * MS);
        assert_eq!(pacer.pause(MIB, 5000 * MS, 1, now), PAUSE_MAX);
        assert_eq!(pacer.pause(READ_WINDOW_BYTES - 1, MS, 1, now), Duration::ZERO);
    }
}
