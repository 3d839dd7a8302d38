//! A memory budget, shared by all client connections, for receiving large frames.
//!
//! Frames up to [`limits::RECEIVE_UNRESERVED_BYTES`] are exempt. For a larger frame, the connection must
//! reserve its full size and does not read its socket until then.
//!
//! Invariants:
//! - The reservations never exceed the budget.
//! - A reservation covers a whole frame, so partially received frames cannot deadlock.
//! - Reservations are granted in FIFO order.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use prometheus::IntGauge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use types::limits;

/// Bytes per semaphore permit, chosen so that a 2 GiB frame fits the permit count.
const UNIT_BYTES: usize = 1024;

/// The node's receive budget.
#[derive(Debug)]
pub(crate) struct RecvBudget {
    units: Arc<Semaphore>,
    total_units: u32,
    gauges: Gauges,
}

/// Metrics for the receive budget.
#[derive(Clone, Debug)]
pub(crate) struct Gauges {
    /// Bytes currently reserved.
    pub(crate) bytes: IntGauge,
    /// Connections waiting for a reservation.
    pub(crate) waiting: IntGauge,
}

/// Budget for one frame, released on drop.
#[derive(Debug)]
pub(super) struct Reservation {
    _units: OwnedSemaphorePermit,
    _bytes: GaugeIncrement,
    /// The time from which the frame's deadline is measured.
    since: Instant,
}

/// A queued reservation request. Dropping it cancels the request.
pub(super) type PendingReservation = Pin<Box<dyn Future<Output = Reservation> + Send>>;

impl RecvBudget {
    /// Creates a budget of `bytes`, raised to `frame_bytes_max` so that the largest frame cannot wait
    /// forever.
    pub(crate) fn new(bytes: usize, frame_bytes_max: usize, gauges: Gauges) -> Arc<Self> {
        let total_units = u32::try_from(units_of(bytes.max(frame_bytes_max))).unwrap_or(u32::MAX);
        let total_units = total_units.min(u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX));
        Arc::new(Self { units: Arc::new(Semaphore::new(total_units as usize)), total_units, gauges })
    }

    /// Whether a frame of this size, including its length prefix, needs a reservation.
    pub(super) fn applies_to(frame_bytes: usize) -> bool {
        frame_bytes > limits::RECEIVE_UNRESERVED_BYTES
    }

    /// Requests a reservation for one frame.
    pub(super) fn reserve(self: &Arc<Self>, frame_bytes: usize) -> PendingReservation {
        let budget = Arc::clone(self);
        Box::pin(async move {
            let units = u32::try_from(units_of(frame_bytes)).unwrap_or(u32::MAX).min(budget.total_units);
            let waiting = GaugeIncrement::new(&budget.gauges.waiting, 1);
            let permit = Arc::clone(&budget.units).acquire_many_owned(units).await;
            drop(waiting);
            let _units = permit.expect("the semaphore is never closed");
            let _bytes = GaugeIncrement::new(&budget.gauges.bytes, i64::from(units) * UNIT_BYTES as i64);
            Reservation { _units, _bytes, since: Instant::now() }
        })
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.gauges.waiting.get() > 0
    }
}

/// How long a frame may take to arrive while other connections wait for budget.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(limits::RECEIVE_TIMEOUT_MS);
/// The part of `RECEIVE_TIMEOUT` granted up front. The rest is granted in proportion to the bytes received.
const RECEIVE_GRACE: Duration = Duration::from_millis(limits::RECEIVE_TIMEOUT_MS / 6);

impl Reservation {
    /// Sleeps until `deadline`, or forever if it is `None`.
    pub(super) async fn sleep_until(deadline: Option<Instant>) {
        match deadline {
            Some(at) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    /// The time by which more bytes must arrive, given the frame's progress.
    pub(super) fn deadline(&self, received: usize, missing: usize) -> Instant {
        let progress = received as f64 / (received + missing).max(1) as f64;
        self.since + RECEIVE_GRACE + RECEIVE_TIMEOUT.saturating_sub(RECEIVE_GRACE).mul_f64(progress)
    }

    /// Restarts the deadline. Used when no other connection is waiting.
    pub(super) fn extend(&mut self) {
        self.since = Instant::now();
    }
}

/// Adds an amount to a gauge and subtracts it on drop.
#[derive(Debug)]
struct GaugeIncrement(IntGauge, i64);

impl GaugeIncrement {
    fn new(gauge: &IntGauge, amount: i64) -> Self {
        gauge.add(amount);
        Self(gauge.clone(), amount)
    }
}

impl Drop for GaugeIncrement {
    fn drop(&mut self) {
        self.0.sub(self.1);
    }
}

fn units_of(bytes: usize) -> usize {
    bytes.div_ceil(UNIT_BYTES)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    const MIB: usize = 1024 * 1024;

    fn budget(bytes: usize, frame_bytes_max: usize) -> Arc<RecvBudget> {
        let gauge = |name| IntGauge::new(name, name).unwrap();
        RecvBudget::new(bytes, frame_bytes_max, Gauges { bytes: gauge("bytes"), waiting: gauge("waiting") })
    }

    fn poll(pending: &mut PendingReservation) -> Option<Reservation> {
        match pending.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(reservation) => Some(reservation),
            Poll::Pending => None,
        }
    }

    #[tokio::test]
    async fn budget_is_enforced_and_granted_in_fifo_order() {
        let budget = budget(10 * MIB, 4 * MIB);
        let mut queued: Vec<PendingReservation> = (0..4).map(|_| budget.reserve(4 * MIB)).collect();
        let mut reservations: Vec<Option<Reservation>> = queued.iter_mut().map(poll).collect();
        let granted = |reservations: &[Option<Reservation>]| {
            reservations.iter().map(Option::is_some).collect::<Vec<_>>()
        };
        assert_eq!(granted(&reservations), [true, true, false, false]);
        assert_eq!((budget.gauges.bytes.get(), budget.gauges.waiting.get()), (8 * MIB as i64, 2));
        // A small request does not jump the queue.
        let mut late = budget.reserve(MIB);
        assert!(poll(&mut late).is_none());
        reservations[0] = None;
        assert!(poll(&mut queued[3]).is_none());
        reservations[2] = poll(&mut queued[2]);
        assert!(reservations[2].is_some());
        // Cancelled requests leave the queue.
        drop(queued);
        assert!(poll(&mut late).is_some());
        assert!(!budget.has_waiters());
        drop(reservations);
        assert_eq!(budget.gauges.bytes.get(), 0);
    }

    #[tokio::test]
    async fn deadline_grows_with_the_bytes_received() {
        let reservation = budget(MIB, MIB).reserve(MIB).await;
        let allowance = |received| reservation.deadline(received, MIB - received) - reservation.since;
        assert_eq!((allowance(0), allowance(MIB)), (RECEIVE_GRACE, RECEIVE_TIMEOUT));
        assert!(allowance(0) < allowance(MIB / 2) && allowance(MIB / 2) < allowance(MIB));
    }

    #[tokio::test]
    async fn largest_frame_fits_any_budget() {
        let budget = budget(1, 16 * MIB);
        assert!(poll(&mut budget.reserve(16 * MIB + 4)).is_some());
        assert!(
            RecvBudget::applies_to(limits::RECEIVE_UNRESERVED_BYTES + 1)
                && !RecvBudget::applies_to(limits::RECEIVE_UNRESERVED_BYTES)
        );
    }
}
