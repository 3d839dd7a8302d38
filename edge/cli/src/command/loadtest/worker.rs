//! Connections at work, in a closed or an open loop.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use client::Error;
use tokio::time::{sleep, sleep_until};

use super::pacer::Beat;
use super::stats::{Recorder, Tally};
use super::wire::Wire;
use super::work::{Ticket, Work};
use super::{Run, stream};

/// A closed loop's pause after a refusal.
const AFTER_ERROR: Duration = Duration::from_millis(5);
/// How long the answers to what was sent last are waited for.
const LAST_ANSWERS: Duration = Duration::from_secs(30);
/// Bytes that an open loop has made and not sent. What is due beyond them is made when there is room: to make it all would
/// take memory, and so time, the more the further it is behind.
const UNSENT_BYTES_MAX: usize = 256 * 1024;

/// One connection's task, and its socket if it sends requests and has not lost it.
pub(super) struct Worker {
    pub(super) work: Work,
    wire: Option<Wire<Ticket>>,
}

impl Worker {
    pub(super) async fn connect(run: &Run, work: Work) -> Result<Self, Error> {
        let wire = if work.streams() { None } else { Some(Wire::open(&run.options).await?) };
        Ok(Self { work, wire })
    }

    /// Works until a time, by a beat or as fast as it is answered, and waits for the last answers.
    pub(super) async fn run(mut self, run: Arc<Run>, beat: Option<Beat>, until: Instant) -> (Self, Tally) {
        let mut tally = Tally::default();
        let Some(wire) = &mut self.wire else {
            if self.work.streams() {
                tally = stream::run(&run, self.work.connection(), until).await;
            } else {
                // In the warm-up.
                tally.lost += 1;
            }
            return (self, tally);
        };
        let recorder = Recorder::new(&run.latencies);
        let mut shift = Shift { run: &run, work: &mut self.work, wire, tally: &mut tally, recorder, until };
        let work = async {
            match beat {
                Some(beat) => shift.open_loop(&beat).await,
                None => shift.closed_loop().await,
            }
        };
        // One timer for the whole time: one for each request would be a part of what is measured.
        let ended = tokio::select! {
            biased;
            ended = work => ended,
            () = pin!(sleep_until((until + LAST_ANSWERS).into())) => Err(Error::TimedOut),
        };
        drop(shift);
        if let (Err(error), Some(wire)) = (&ended, self.wire.take_if(|_| ended.is_err())) {
            tally.lost += 1;
            (0..wire.in_flight().max(1)).for_each(|_| tally.fail(error.to_string()));
            if run.args.rate > 0 {
                run.in_flight.fetch_sub(wire.in_flight(), Ordering::Relaxed);
            }
        }
        (self, tally)
    }
}

/// One time of work.
struct Shift<'a> {
    run: &'a Run,
    work: &'a mut Work,
    wire: &'a mut Wire<Ticket>,
    tally: &'a mut Tally,
    recorder: Recorder<'a>,
    until: Instant,
}

impl Shift<'_> {
    /// Keeps so many requests under way, and sends another for each answer. Answers that come after the time are not
    /// counted, but how long they took is, and what they acknowledge.
    async fn closed_loop(&mut self) -> Result<(), Error> {
        let (mut late, mut now) = (Tally::default(), Instant::now());
        loop {
            while self.wire.in_flight() < self.run.args.in_flight as usize && now < self.until {
                let (request, ticket) = self.work.request(now);
                self.wire.send(&request, ticket);
            }
            if self.wire.in_flight() == 0 {
                return Ok(());
            }
            self.wire.flush().await?;
            let mut answer = Some(self.wire.answer().await?);
            now = Instant::now();
            // What came with it is taken in before anything else is sent.
            let mut ok = true;
            while let Some((ticket, response)) = answer {
                if let Some(ticket) = ticket {
                    let counted = if now <= self.until { &mut *self.tally } else { &mut late };
                    let succeeded = self.work.settle(ticket, response, counted);
                    if succeeded && self.run.times_answers() {
                        self.recorder.add(now - ticket.at);
                    }
                    ok &= succeeded;
                }
                answer = self.wire.ready()?;
            }
            if !ok {
                sleep(AFTER_ERROR).await;
                now = Instant::now();
            }
        }
    }

    /// Sends when it is time to, whatever was answered. Latency counts from the time a request was due, and what was due
    /// in time counts whenever it is sent and answered: leaving it out would leave out the slowest.
    async fn open_loop(&mut self, beat: &Beat) -> Result<(), Error> {
        let (mut due, mut until) = (beat.first, self.until);
        while due < until || self.wire.in_flight() > 0 {
            let now = Instant::now();
            let behind = now.saturating_duration_since(due).as_nanos() / beat.every.as_nanos().max(1);
            let waiting = self.run.in_flight.load(Ordering::Relaxed) as u128 + behind;
            if due <= now && due < until && waiting >= u128::from(self.run.args.max_inflight) {
                // What came after would measure only us.
                self.run.saturated.store(true, Ordering::Relaxed);
                until = due;
                continue;
            }
            while due <= now && due < until && self.wire.unsent_bytes() < UNSENT_BYTES_MAX {
                let (request, ticket) = self.work.request(due);
                self.wire.send(&request, ticket);
                self.run.in_flight.fetch_add(1, Ordering::Relaxed);
                due += beat.every;
            }
            let moved = tokio::select! {
                () = beat.due.notified() => Ok(()),
                moved = self.wire.transfer() => moved,
            };
            self.settle().and(moved)?;
        }
        self.tally.overtime = self.until.elapsed();
        Ok(())
    }

    /// Takes in what has arrived.
    fn settle(&mut self) -> Result<(), Error> {
        while let Some((ticket, response)) = self.wire.ready()? {
            let Some(ticket) = ticket else { continue };
            self.run.in_flight.fetch_sub(1, Ordering::Relaxed);
            if self.work.settle(ticket, response, self.tally) && self.run.times_answers() {
                self.recorder.add(ticket.at.elapsed());
            }
        }
        Ok(())
    }
}
