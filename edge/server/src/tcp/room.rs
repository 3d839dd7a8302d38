//! Memory for large frames while they are received: so much for all client connections together.
//!
//! Owns the budget and the queue for it. A frame below [`limits::RECEIVE_FREE_BYTES`] needs none; a larger one is read on
//! only by a connection that has room for all of it. What has none stays with its sender: the socket is not read.
//!
//! Invariants:
//! - the frames that are read beyond that bound together never exceed the budget;
//! - whoever has room has it for the whole frame, so that somebody always gets on;
//! - room is given in the order in which it was asked for.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use prometheus::IntGauge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use types::limits;

/// What room is counted in: a frame of 2 GiB is a number of these that fits.
const UNIT_BYTES: usize = 1024;

/// The budget of a node.
#[derive(Debug)]
pub(crate) struct Room {
    units: Arc<Semaphore>,
    all: u32,
    gauges: Gauges,
}

/// What is seen of it from outside.
#[derive(Clone, Debug)]
pub(crate) struct Gauges {
    /// Bytes that are given out.
    pub(crate) bytes: IntGauge,
    /// Connections that wait.
    pub(crate) waiting: IntGauge,
}

/// Room for one frame, for as long as it lives.
#[derive(Debug)]
pub(super) struct Share {
    _units: OwnedSemaphorePermit,
    _bytes: Counted,
    /// From when its pace counts.
    since: Instant,
}

/// A place in the queue. Whoever drops it leaves the queue.
pub(super) type Place = Pin<Box<dyn Future<Output = Share> + Send>>;

impl Room {
    /// So many bytes, and at least a frame's worth: a frame that fits nowhere would wait forever.
    pub(crate) fn new(bytes: usize, frame_bytes_max: usize, gauges: Gauges) -> Arc<Self> {
        let all = u32::try_from(units_of(bytes.max(frame_bytes_max))).unwrap_or(u32::MAX);
        let all = all.min(u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX));
        Arc::new(Self { units: Arc::new(Semaphore::new(all as usize)), all, gauges })
    }

    /// Whether a frame of so many bytes, its length included, needs room.
    pub(super) fn is_for(frame_bytes: usize) -> bool {
        frame_bytes > limits::RECEIVE_FREE_BYTES
    }

    /// Queues for room for a frame.
    pub(super) fn queue(self: &Arc<Self>, frame_bytes: usize) -> Place {
        let room = Arc::clone(self);
        Box::pin(async move {
            let units = u32::try_from(units_of(frame_bytes)).unwrap_or(u32::MAX).min(room.all);
            let waits = Counted::of(&room.gauges.waiting, 1);
            let taken = Arc::clone(&room.units).acquire_many_owned(units).await;
            drop(waits);
            let _units = taken.expect("nobody closes it");
            let _bytes = Counted::of(&room.gauges.bytes, i64::from(units) * UNIT_BYTES as i64);
            Share { _units, _bytes, since: Instant::now() }
        })
    }

    /// Whether somebody waits.
    pub(super) fn is_wanted(&self) -> bool {
        self.gauges.waiting.get() > 0
    }
}

/// How long a frame may take to arrive while others wait for its room.
const RECEIVE_WITHIN: Duration = Duration::from_millis(limits::RECEIVE_WITHIN_MS);
/// So much of that is given for nothing; the rest as the bytes come.
const RECEIVE_GRACE: Duration = Duration::from_millis(limits::RECEIVE_WITHIN_MS / 6);

impl Share {
    /// Ends when the frame should have arrived. `None` never does.
    pub(super) async fn overdue(share: Option<Instant>) {
        match share {
            Some(until) => tokio::time::sleep_until(until).await,
            None => std::future::pending().await,
        }
    }

    /// Until when more of the frame is to be there, of which so many bytes have come and so many are missing.
    pub(super) fn until(&self, came: usize, missing: usize) -> Instant {
        let part = came as f64 / (came + missing).max(1) as f64;
        self.since + RECEIVE_GRACE + RECEIVE_WITHIN.saturating_sub(RECEIVE_GRACE).mul_f64(part)
    }

    /// Nobody else needs it: there is no hurry.
    pub(super) fn extend(&mut self) {
        self.since = Instant::now();
    }
}

/// Something that a gauge counts, for as long as it lives.
#[derive(Debug)]
struct Counted(IntGauge, i64);

impl Counted {
    fn of(gauge: &IntGauge, much: i64) -> Self {
        gauge.add(much);
        Self(gauge.clone(), much)
    }
}

impl Drop for Counted {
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

    fn room(bytes: usize, frame_bytes_max: usize) -> Arc<Room> {
        let gauge = |name| IntGauge::new(name, name).unwrap();
        Room::new(bytes, frame_bytes_max, Gauges { bytes: gauge("bytes"), waiting: gauge("waiting") })
    }

    fn poll(place: &mut Place) -> Option<Share> {
        match place.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(share) => Some(share),
            Poll::Pending => None,
        }
    }

    #[tokio::test]
    async fn no_more_is_received_than_there_is_room_for_and_whoever_came_first_goes_first() {
        let room = room(10 * MIB, 4 * MIB);
        let mut places: Vec<Place> = (0..4).map(|_| room.queue(4 * MIB)).collect();
        let mut shares: Vec<Option<Share>> = places.iter_mut().map(poll).collect();
        let has = |shares: &[Option<Share>]| shares.iter().map(Option::is_some).collect::<Vec<_>>();
        assert_eq!(has(&shares), [true, true, false, false]);
        assert_eq!((room.gauges.bytes.get(), room.gauges.waiting.get()), (8 * MIB as i64, 2));
        // A small one does not overtake.
        let mut late = room.queue(MIB);
        assert!(poll(&mut late).is_none());
        shares[0] = None;
        assert!(poll(&mut places[3]).is_none());
        shares[2] = poll(&mut places[2]);
        assert!(shares[2].is_some());
        // Whoever leaves is not waited for.
        drop(places);
        assert!(poll(&mut late).is_some());
        assert!(!room.is_wanted());
        drop(shares);
        assert_eq!(room.gauges.bytes.get(), 0);
    }

    #[tokio::test]
    async fn a_claim_alone_keeps_room_only_for_a_moment() {
        let share = room(MIB, MIB).queue(MIB).await;
        let time = |came| share.until(came, MIB - came) - share.since;
        assert_eq!((time(0), time(MIB)), (RECEIVE_GRACE, RECEIVE_WITHIN));
        assert!(time(0) < time(MIB / 2) && time(MIB / 2) < time(MIB));
    }

    #[tokio::test]
    async fn the_largest_frame_finds_room_however_small_the_budget_is() {
        let room = room(1, 16 * MIB);
        assert!(poll(&mut room.queue(16 * MIB + 4)).is_some());
        assert!(Room::is_for(limits::RECEIVE_FREE_BYTES + 1) && !Room::is_for(limits::RECEIVE_FREE_BYTES));
    }
}
