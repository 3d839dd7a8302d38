//! Paces an open loop by waking each connection when its next request is due.
//!
//! The pacer uses `timerfd_create(2)`. Tokio's timer has millisecond resolution, which would dominate the
//! measured latency, and a sleeping thread would add a second wakeup.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::Notify;

/// Minimum sleep. Requests due within one tick are sent together.
const TICK: Duration = Duration::from_micros(100);

/// One connection's send schedule.
#[derive(Clone, Debug)]
pub struct Schedule {
    pub first: Instant,
    pub interval: Duration,
    pub due: Arc<Notify>,
}

/// Spreads `rate` requests per second evenly over `senders` connections. A rate of 0 yields no schedules.
pub fn schedules(rate: u64, senders: usize, start: Instant) -> Vec<Schedule> {
    let time_for = |requests: usize| Duration::from_secs(requests as u64).div_f64(rate as f64);
    let schedule = |sender| Schedule {
        first: start + time_for(sender),
        interval: time_for(senders),
        due: Arc::default(),
    };
    if rate == 0 { Vec::new() } else { (0..senders).map(schedule).collect() }
}

/// Wakes each connection on its schedule, and all of them at `deadline`. Fails if the kernel timer does.
pub async fn pace(schedules: Vec<Schedule>, deadline: Instant) -> io::Result<()> {
    if schedules.is_empty() {
        return Ok(());
    }
    let mut timer = Timer::new()?;
    let mut next_due: Vec<(Instant, Schedule)> =
        schedules.into_iter().map(|schedule| (schedule.first, schedule)).collect();
    loop {
        let now = Instant::now();
        if now >= deadline {
            // Wake the idle workers so that they notice the deadline.
            next_due.iter().for_each(|(_, schedule)| schedule.due.notify_one());
            return Ok(());
        }
        for (due, schedule) in next_due.iter_mut().filter(|(due, _)| *due <= now) {
            schedule.due.notify_one();
            while *due <= now {
                *due += schedule.interval.max(Duration::from_nanos(1));
            }
        }
        let next = next_due.iter().map(|(due, _)| *due).min().unwrap_or(deadline).min(deadline);
        timer.sleep(next.saturating_duration_since(now).max(TICK)).await?;
    }
}

/// A timerfd, registered with Tokio as a pipe. It yields eight bytes on expiry.
#[derive(Debug)]
pub struct Timer(pipe::Receiver);

impl Timer {
    pub fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = rustix::time::timerfd_create(TimerfdClockId::Monotonic, flags)?;
        pipe::Receiver::from_owned_fd_unchecked(timer).map(Self)
    }

    /// Returns immediately if `deadline` has passed.
    pub async fn sleep_until(&mut self, deadline: Instant) -> io::Result<()> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() { Ok(()) } else { self.sleep(remaining).await }
    }

    /// `duration` must be nonzero, because zero disarms the timer.
    async fn sleep(&mut self, duration: Duration) -> io::Result<()> {
        let it_value = Timespec::try_from(duration).map_err(io::Error::other)?;
        let one_shot = Itimerspec { it_interval: Timespec::default(), it_value };
        rustix::time::timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &one_shot)?;
        // An oversized buffer causes a short read, which lets Tokio clear readiness without another system
        // call.
        self.0.read(&mut [0; 16]).await.map(drop)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn senders_take_turns() {
        let start = Instant::now();
        let millis =
            |schedule: &Schedule| ((schedule.first - start).as_millis(), schedule.interval.as_millis());
        assert!(schedules(8, 3, start).iter().map(millis).eq([(0, 375), (125, 375), (250, 375)]));
        assert!(schedules(0, 3, start).is_empty());
    }

    #[tokio::test]
    async fn a_timer_wakes_every_time_and_never_early() {
        let mut timer = Timer::new().unwrap();
        for duration in [Duration::from_nanos(1), TICK, 20 * TICK].repeat(20) {
            let began = Instant::now();
            tokio::time::timeout(Duration::from_secs(60), timer.sleep(duration)).await.unwrap().unwrap();
            assert!(began.elapsed() >= duration);
            tokio::time::timeout(Duration::from_secs(60), timer.sleep_until(began)).await.unwrap().unwrap();
        }
    }
}
