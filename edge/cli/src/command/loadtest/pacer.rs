//! The clock of an open loop: wakes each connection when its next request is due.
//!
//! By a timer of the kernel (`timerfd_create(2)`): the runtime's counts whole milliseconds, and that would be most of what
//! is to be measured. A thread that sleeps would have to be woken first, and then wake the runtime.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::Notify;

use super::Run;
use super::worker::Worker;

/// Shortest sleep: what is due within it is sent together.
const TICK: Duration = Duration::from_micros(100);

/// When one connection's requests are due.
#[derive(Clone, Debug)]
pub(super) struct Beat {
    pub(super) first: Instant,
    pub(super) every: Duration,
    pub(super) due: Arc<Notify>,
}

/// Spreads the rate evenly over the connections that send requests; `None` for the others.
pub(super) fn beats(run: &Run, workers: &[Worker], begin: Instant) -> Vec<Option<Beat>> {
    if run.args.rate == 0 {
        return vec![None; workers.len()];
    }
    let senders = workers.iter().filter(|worker| !worker.work.streams()).count().max(1);
    let gap = Duration::from_secs(1).div_f64(run.args.rate as f64);
    let every = Duration::from_secs(senders as u64).div_f64(run.args.rate as f64);
    let mut first = begin;
    let beat = |worker: &Worker| {
        if worker.work.streams() {
            return None;
        }
        let beat = Beat { first, every, due: Arc::new(Notify::new()) };
        first += gap;
        Some(beat)
    };
    workers.iter().map(beat).collect()
}

/// Wakes each at its times, and all once more at `until`. Fails when the kernel gives no timer.
pub(super) async fn pace(beats: Vec<Beat>, until: Instant) -> io::Result<()> {
    if beats.is_empty() {
        return Ok(());
    }
    let mut timer = Timer::new()?;
    let mut dues: Vec<(Instant, Beat)> = beats.into_iter().map(|beat| (beat.first, beat)).collect();
    loop {
        let now = Instant::now();
        if now >= until {
            // Whoever still waits has to see that the time is over.
            dues.iter().for_each(|(_, beat)| beat.due.notify_one());
            return Ok(());
        }
        for (due, beat) in dues.iter_mut().filter(|(due, _)| *due <= now) {
            beat.due.notify_one();
            while *due <= now {
                *due += beat.every.max(Duration::from_nanos(1));
            }
        }
        let next = dues.iter().map(|(due, _)| *due).min().unwrap_or(until).min(until);
        timer.sleep(next.saturating_duration_since(now).max(TICK)).await?;
    }
}

/// To the runtime it is a pipe, from which eight bytes come when the time is over.
struct Timer(pipe::Receiver);

impl Timer {
    fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = rustix::time::timerfd_create(TimerfdClockId::Monotonic, flags)?;
        pipe::Receiver::from_owned_fd_unchecked(timer).map(Self)
    }

    /// For more than no time, which would switch it off.
    async fn sleep(&mut self, time: Duration) -> io::Result<()> {
        let it_value = Timespec::try_from(time).map_err(io::Error::other)?;
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        rustix::time::timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        // With room for more, the runtime knows that this was all and does not try again before it waits.
        self.0.read(&mut [0; 16]).await.map(drop)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_timer_wakes_every_time_and_never_early() {
        let mut timer = Timer::new().unwrap();
        for time in [Duration::from_nanos(1), TICK, 20 * TICK].repeat(20) {
            let began = Instant::now();
            tokio::time::timeout(Duration::from_secs(60), timer.sleep(time)).await.unwrap().unwrap();
            assert!(began.elapsed() >= time);
        }
    }
}
