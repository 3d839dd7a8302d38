//! Many produce requests under way at once, in order, with exact counts.
//!
//! Invariants:
//! - `stored + unknown + refused` records are accounted for after every call that returns;
//! - the broker applies one connection's produces to a topic in order, so while nothing is refused the topic
//!   holds the records in the order they were sent;
//! - after a refusal nothing new is sent until everything under way is settled; what may be sent again is
//!   sent one request at a time, in order. Each request names the one before it in its range, and is refused
//!   where that one is missing, so none overtakes another. Without stamps, or with an older broker, requests that were
//!   already behind the refused one may be stored before it: those are counted in [`Progress::overtaken`].
//! - Without stamps only what certainly was not stored is sent again. With them also what may have been, and what
//!   was lost with its connection: the broker tells a repetition from a new request, or says that it cannot.
//! - Records go straight to the brokers that take them, as far as those are known and can be reached (`routes`), and
//!   else to the broker the client was told of. Those with one key go one way until everything under way has arrived.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use types::{Stamp, limits};
use wire::request::Produce;
use wire::{Effect, Reason};

use super::Client;
use super::client::{payload, stored};
use super::connection::{Pending, Session};
use super::progress::{Counter, Progress};
use super::routes::{OfTopic, Ways};
use crate::backoff::Backoff;
use crate::identity::Identity;
use crate::routes::Part;
use crate::{Batch, Error};

/// How long an answer is waited for before it is looked whether its records go elsewhere by now.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Sends batches to one topic. After an error it sends nothing any more.
pub struct Producer {
    client: Client,
    /// The ways that requests go: the client's own, then those to other brokers.
    lanes: Vec<Lane>,
    /// Where those lead; none when everything goes the client's own.
    ways: Option<Arc<Ways>>,
    /// What is known of that by now.
    routes: Arc<OfTopic>,
    topic: Bytes,
    in_flight_max: usize,
    in_flight: VecDeque<InFlight>,
    counter: Counter,
    failed: Option<Error>,
    backoff: Backoff,
    /// Its name, and when that was given. None with an older broker, or when it is not wanted.
    identity: Option<(Identity, Instant)>,
    on_retry: Box<dyn FnMut(Reason) + Send>,
}

/// Who wants to know what became of a batch: one for each of its records, or nobody.
pub(super) type Receipts = Vec<oneshot::Sender<Result<(), Error>>>;

/// One way to a broker.
struct Lane {
    client: Client,
    /// Ends when a request is lost with its connection, and with it everything this producer may send there.
    session: Session,
    /// The broker's address; none for the client's own.
    address: Option<Bytes>,
}

/// What was sent: a batch, or what of one goes one way.
struct InFlight {
    sent: Sent,
    receipts: Receipts,
    answer: Answer,
}

/// A batch on its way, and what it takes to send it again.
struct Sent {
    produce: Produce,
    /// Which batch it is of.
    batch: u64,
    /// Which of the ways it went.
    lane: usize,
    /// Among which requests it keeps its place; see [`Part::slice`].
    slice: Option<usize>,
    /// The same in all repetitions.
    stamp: Option<Stamp>,
    /// It may be stored already: a repetition must be one, and not a new request.
    doubtful: bool,
    /// The last attempt did not come to be sent, for want of a name or of a connection to the broker it was for.
    unsent: bool,
    /// Not repeated after this.
    until: Instant,
}

enum Answer {
    Awaited { pending: Pending, until: Instant },
    Known(Result<u32, Error>),
}

impl Answer {
    /// Waits until it is known. Cancelling loses nothing.
    async fn arrive(&mut self) {
        if let Self::Awaited { pending, until } = self {
            let answer = match timeout_at(*until, pending).await {
                // A task that is gone has answered nothing.
                Ok(answer) => answer.unwrap_or(Err(Error::Closed)),
                Err(_) => Err(Error::TimedOut),
            };
            *self = Self::Known(answer.and_then(payload).and_then(stored));
        }
    }

    async fn known(mut self) -> Result<u32, Error> {
        self.arrive().await;
        match self {
            Self::Known(result) => result,
            Self::Awaited { .. } => unreachable!("it has arrived"),
        }
    }
}

impl Producer {
    pub(super) fn new(client: Client, topic: &str, in_flight_max: usize) -> Self {
        let topic = Bytes::copy_from_slice(topic.as_bytes());
        let lane = Lane { client: client.clone(), session: client.session(), address: None };
        Self {
            lanes: vec![lane],
            ways: None,
            routes: client.routes().topic(&topic),
            backoff: Backoff::new(client.options().seed),
            identity: None,
            topic,
            // A broker remembers so many requests of a producer.
            in_flight_max: in_flight_max.clamp(1, limits::PRODUCER_REQUESTS_MAX),
            client,
            in_flight: VecDeque::new(),
            counter: Counter::default(),
            failed: None,
            on_retry: Box::new(|_| {}),
        }
    }

    /// Calls `hook` before each time that a refused request is sent again.
    pub fn on_retry(&mut self, hook: impl FnMut(Reason) + Send + 'static) {
        self.on_retry = Box::new(hook);
    }

    /// Where the records of settled requests are.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.counter.progress
    }

    /// Sends a batch, waiting while as many as allowed are under way. An error may be that of an earlier
    /// batch; everything under way is then settled and [`progress`](Self::progress) is final.
    pub async fn send(&mut self, batch: Batch) -> Result<(), Error> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        while !self.has_room() {
            self.settle_front().await?;
        }
        self.start(batch, Receipts::new()).await;
        Ok(())
    }

    /// Whether another batch may be under way. Before records go other ways than they did, all have arrived: of two
    /// with one key the later might overtake the earlier.
    pub(super) fn has_room(&self) -> bool {
        let Some((oldest, newest)) = self.in_flight.front().zip(self.in_flight.back()) else { return true };
        let batches = newest.sent.batch - oldest.sent.batch + 1;
        // A request can only follow one that has a stamp, and whose range is known.
        let can_follow = self.ways.is_some() && newest.sent.stamp.is_some();
        batches < self.in_flight_max as u64
            && self.in_flight.len() < limits::PRODUCER_REQUESTS_MAX
            && !self.routes.is_other(self.ways.as_ref())
            && (can_follow || !self.client.keeps_order())
    }

    /// Whether nothing is under way.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Sends a batch whether there is room or not.
    pub(super) async fn start(&mut self, batch: Batch, receipts: Receipts) {
        self.client.look_for_routes(&self.routes);
        if self.is_idle() && self.routes.is_other(self.ways.as_ref()) {
            self.take_ways();
        }
        let parts = match &self.ways {
            Some(ways) => ways.table.split(batch, receipts),
            None => vec![Part { way: 0, slice: Some(0), batch, receipts }],
        };
        let batch = self.counter.hand_over(parts.len());
        let until = Instant::now() + self.client.options().retry_for;
        for Part { way: lane, slice, batch: records, receipts } in parts {
            let produce = records.into_produce(Some(self.topic.clone()));
            let mut sent =
                Sent { produce, batch, lane, slice, stamp: None, doubtful: false, unsent: false, until };
            let answer = self.submit(&mut sent).await;
            self.in_flight.push_back(InFlight { sent, receipts, answer });
        }
    }

    /// From now on records go as is known by now. With nothing under way.
    fn take_ways(&mut self) {
        self.ways = self.routes.ways();
        self.lanes.truncate(1);
        let others = self.ways.iter().flat_map(|ways| &ways.others);
        self.lanes.extend(others.map(|(address, connection)| Lane {
            client: self.client.over(connection),
            session: connection.session(),
            address: Some(address.clone()),
        }));
    }

    /// Sends a batch, stamped if that is wanted and possible.
    async fn submit(&mut self, sent: &mut Sent) -> Answer {
        let stamped = self.stamp(sent).await.and_then(|()| self.follow(sent));
        sent.unsent = stamped.is_err();
        if let Err(error) = stamped {
            return Answer::Known(Err(error));
        }
        let until = Instant::now() + self.client.options().request_timeout;
        let produce = sent.produce.clone();
        let lane = &self.lanes[sent.lane];
        let submitted = match sent.stamp {
            Some(stamp) => lane.client.submit_once(produce, stamp, lane.session).await,
            None => lane.client.submit_produce(produce, lane.session).await,
        };
        match submitted {
            Ok(pending) => Answer::Awaited { pending, until },
            Err(error) => Answer::Known(Err(error)),
        }
    }

    /// Has a request name the one under way before it in its range. If it cannot, it is held back like one that the broker
    /// refused for that.
    fn follow(&self, sent: &mut Sent) -> Result<(), Error> {
        let mut earlier = self.in_flight.iter().rev().map(|other| &other.sent);
        let before = earlier.find(|other| other.slice == sent.slice);
        let before = before.filter(|_| sent.slice.is_some() && self.client.keeps_order());
        match (&mut sent.stamp, before.map(|before| before.stamp)) {
            (None, None) => {}
            (Some(stamp), None) => stamp.after = None,
            (Some(stamp), Some(Some(before))) if before.producer == stamp.producer => {
                stamp.after = Some(before.first)
            }
            (_, Some(_)) => return Err(Error::Refused(Reason::OutOfOrder)),
        }
        Ok(())
    }

    /// Stamps a batch that has no stamp and that nobody can have stored.
    async fn stamp(&mut self, sent: &mut Sent) -> Result<(), Error> {
        let count = sent.produce.count;
        let wanted = self.client.options().idempotent && count > 0 && self.client.can_stamp(&sent.produce);
        if sent.stamp.is_some() || sent.doubtful || !wanted {
            return Ok(());
        }
        // A name whose numbers are used up makes way for another.
        for _ in 0..2 {
            if let Some((identity, at)) = &mut self.identity {
                let stamps = self.in_flight.iter().filter_map(|other| other.sent.stamp);
                let settled = stamps.filter(|stamp| identity.gave(stamp)).map(|stamp| stamp.first).min();
                sent.stamp = identity.stamp(count, settled, at.elapsed());
                if sent.stamp.is_some() {
                    return Ok(());
                }
            }
            let identity = self.client.new_producer(Some(self.topic.clone())).await?;
            self.identity = Some((identity, Instant::now()));
        }
        Ok(())
    }

    /// Waits until the first batch under way is answered; [`settle_front`](Self::settle_front) then goes on
    /// at once. Cancelling loses nothing. Waits for ever when nothing is under way.
    ///
    /// Another broker than the client's own may have been cut off from the rest of its cluster, and answer nothing for
    /// long. It is given up as soon as its records go elsewhere, provided that they can be sent again.
    pub(super) async fn front_answered(&mut self) {
        let Some(front) = self.in_flight.front_mut() else { return std::future::pending().await };
        let lane = &self.lanes[front.sent.lane];
        if front.sent.stamp.is_some()
            && let Some(address) = &lane.address
        {
            while timeout(LOOK_EVERY, front.answer.arrive()).await.is_err() {
                self.routes.ask_soon();
                self.client.look_for_routes(&self.routes);
                if self.routes.leads_past(address) {
                    lane.client.renew();
                }
            }
        }
        front.answer.arrive().await;
    }

    /// Waits until everything under way is settled.
    pub async fn flush(&mut self) -> Result<(), Error> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        while !self.in_flight.is_empty() {
            self.settle_front().await?;
        }
        Ok(())
    }

    /// Waits for the first batch under way, and sends again what may be. Not to be cancelled.
    pub(super) async fn settle_front(&mut self) -> Result<(), Error> {
        if self.is_idle() {
            return Ok(());
        }
        self.front_answered().await;
        let Some(InFlight { sent, receipts, answer }) = self.in_flight.pop_front() else { return Ok(()) };
        match answer.known().await {
            Ok(count) => {
                self.counter.stored(sent.batch, count, false);
                acknowledge(receipts, &Ok(()));
                Ok(())
            }
            Err(error) => self.recover(Refused::new(sent, receipts, error)).await,
        }
    }

    /// Settles everything under way, then sends again what may be.
    async fn recover(&mut self, first: Refused) -> Result<(), Error> {
        let mut refused = VecDeque::from([first]);
        while !self.is_idle() {
            self.front_answered().await;
            let Some(InFlight { sent, receipts, answer }) = self.in_flight.pop_front() else { break };
            match answer.known().await {
                Ok(count) => {
                    let is_behind = |other: &Refused| other.sent.slice == sent.slice;
                    let overtook = !self.client.keeps_order() && refused.iter().any(is_behind);
                    self.counter.stored(sent.batch, count, overtook);
                    acknowledge(receipts, &Ok(()));
                }
                Err(error) => refused.push_back(Refused::new(sent, receipts, error)),
            }
        }
        let mut judge = self.backoff.clone();
        let hopeless = refused.iter().find(|batch| batch.pause(&mut judge).is_none());
        if let Some(error) = hopeless.map(Refused::told) {
            return Err(self.fail(refused, error));
        }
        self.leave_lanes(&mut refused);
        self.routes.ask_soon();
        let mut has_passed = false;
        while let Some(batch) = refused.pop_front() {
            // Once one was taken, whatever stood in the way of the others has passed.
            let at_once =
                std::mem::replace(&mut has_passed, true) || batch.error.reason() == Some(Reason::OutOfOrder);
            if let Err(batch) = self.send_again(batch, at_once).await {
                let error = batch.told();
                refused.push_front(*batch);
                return Err(self.fail(refused, error));
            }
        }
        Ok(())
    }

    /// What was refused is sent again the client's own way, whoever refused it: that broker passes on what is not its
    /// own. Brokers that were lost are not sent anything for a while.
    fn leave_lanes(&mut self, refused: &mut VecDeque<Refused>) {
        for batch in refused {
            let lane = &self.lanes[std::mem::take(&mut batch.sent.lane)];
            let Some(address) = lane.address.as_ref().filter(|_| batch.error.lost_connection()) else {
                continue;
            };
            self.client.routes().avoid(address);
            if matches!(batch.error, Error::TimedOut) {
                lane.client.renew();
            }
        }
        if self.lanes.len() > 1 {
            self.lanes.truncate(1);
            self.ways = None;
            self.routes.forget();
        }
    }

    /// Sends one batch until it is stored, or failed for good.
    async fn send_again(&mut self, mut batch: Refused, mut at_once: bool) -> Result<(), Box<Refused>> {
        loop {
            let Some((reason, pause)) = batch.pause(&mut self.backoff) else {
                return Err(Box::new(batch));
            };
            if !std::mem::take(&mut at_once) {
                (self.on_retry)(reason);
                sleep(pause).await;

                if matches!(batch.error, Error::TimedOut) {
                    self.client.renew();
                }
            }
            if batch.sent.stamp.is_some() || batch.sent.unsent {
                self.prepare_again(&mut batch);
            }
            match self.submit(&mut batch.sent).await.known().await {
                Ok(count) => {
                    self.backoff.reset();
                    self.counter.stored(batch.sent.batch, count, false);
                    acknowledge(batch.receipts, &Ok(()));
                    return Ok(());
                }
                Err(error) => batch.fail(error),
            }
        }
    }

    /// A batch is about to be sent again, over another connection if the last one was lost.
    fn prepare_again(&mut self, batch: &mut Refused) {
        // Nothing is under way that it could overtake.
        self.lanes[0].session = self.client.session();
        if batch.error.reason() == Some(Reason::ProducerForgotten) {
            // It was never stored, and is sent as what it is: a new request, of another name and a later time.
            (self.identity, batch.sent.stamp) = (None, None);
        }
    }

    fn fail(&mut self, failed: VecDeque<Refused>, error: Error) -> Error {
        for batch in failed {
            let count = u64::from(batch.sent.produce.count);
            if batch.sent.doubtful {
                self.counter.progress.unknown += count;
            } else {
                self.counter.progress.refused += count;
            }
            let (error, receipts) = (batch.told(), batch.receipts);
            acknowledge(receipts, &Err(error));
        }
        self.failed = Some(error.clone());
        error
    }
}

/// A batch that was not stored, or perhaps not.
struct Refused {
    sent: Sent,
    receipts: Receipts,
    error: Error,
}

impl Refused {
    fn new(sent: Sent, receipts: Receipts, error: Error) -> Self {
        let mut refused = Self { sent, receipts, error: error.clone() };
        refused.fail(error);
        refused
    }

    /// It was tried and failed.
    fn fail(&mut self, error: Error) {
        // The broker the client was told of takes it all the same.
        self.sent.unsent |= self.sent.lane > 0 && matches!(error, Error::Unconnected(_));
        self.sent.doubtful |= error.effect() == Effect::Unknown && !self.sent.unsent;
        self.error = error;
    }

    /// The error as whoever handed it over is told: of all attempts, not of the last alone.
    fn told(&self) -> Error {
        if self.sent.doubtful && self.error.effect() == Effect::None {
            Error::InDoubt(Arc::new(self.error.clone()))
        } else {
            self.error.clone()
        }
    }

    /// When it is sent again, and what for. Without a stamp only when certainly nothing of it was stored and the refusal
    /// passes by itself.
    fn pause(&self, backoff: &mut Backoff) -> Option<(Reason, Duration)> {
        let reason = self.error.reason();
        if self.sent.stamp.is_none() && !self.sent.unsent {
            let reason = reason?;
            return backoff.pause_after(reason).map(|pause| (reason, pause));
        }
        if Instant::now() >= self.sent.until {
            return None;
        }
        let again = match reason {
            Some(Reason::ProducerForgotten) => !self.sent.doubtful,
            Some(reason) => reason.retry_helps(),
            None => self.error.lost_connection(),
        };
        again.then(|| (reason.unwrap_or(Reason::Unreachable), backoff.pause()))
    }
}

fn acknowledge(receipts: Receipts, result: &Result<(), Error>) {
    for receipt in receipts {
        // Whoever dropped its end does not want to know.
        let _ = receipt.send(result.clone());
    }
}
