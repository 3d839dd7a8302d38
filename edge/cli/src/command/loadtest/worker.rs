//! Drives one connection in a closed or open loop.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use client::Error;
use load::Recorder;
use load::pacer::Schedule;
use tokio::time::{sleep, sleep_until};

use super::connection::RawConnection;
use super::stats::Tally;
use super::workload::{Ticket, Workload};
use super::{Run, stream};

/// Delay after an error in a closed loop.
const ERROR_BACKOFF: Duration = Duration::from_millis(5);
/// How long to wait for in-flight requests after the deadline.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Send buffer limit in an open loop. Overdue requests beyond it are generated later, because buffering them
/// all would cost more memory and time the further the loop falls behind.
const UNSENT_BYTES_MAX: usize = 256 * 1024;

/// A workload and its connection. Subscribers and workers whose connection failed have none.
pub(super) struct Worker {
    pub(super) workload: Workload,
    connection: Option<RawConnection<Ticket>>,
}

impl Worker {
    pub(super) async fn connect(run: &Run, workload: Workload) -> Result<Self, Error> {
        let connection =
            if workload.is_subscriber() { None } else { Some(RawConnection::open(&run.options).await?) };
        Ok(Self { workload, connection })
    }

    /// Runs until `deadline`, then waits for in-flight requests. A `schedule` selects the open loop.
    pub(super) async fn run(
        mut self,
        run: Arc<Run>,
        schedule: Option<Schedule>,
        deadline: Instant,
    ) -> (Self, Tally) {
        let mut tally = Tally::default();
        let Some(connection) = &mut self.connection else {
            if self.workload.is_subscriber() {
                tally = stream::run(&run, self.workload.connection(), deadline).await;
            } else {
                // The connection was lost during the warm-up.
                tally.lost_connections += 1;
            }
            return (self, tally);
        };
        let recorder = Recorder::new(&run.latencies);
        let mut phase = Phase {
            run: &run,
            workload: &mut self.workload,
            connection,
            tally: &mut tally,
            recorder,
            deadline,
        };
        let send_loop = async {
            match schedule {
                Some(schedule) => phase.open_loop(&schedule).await,
                None => phase.closed_loop().await,
            }
        };
        // One timer covers the phase, because per-request timers would distort the measurement.
        let result = tokio::select! {
            biased;
            result = send_loop => result,
            () = pin!(sleep_until((deadline + DRAIN_TIMEOUT).into())) => Err(Error::TimedOut),
        };
        drop(phase);
        if let (Err(error), Some(connection)) = (&result, self.connection.take_if(|_| result.is_err())) {
            tally.lost_connections += 1;
            (0..connection.in_flight().max(1)).for_each(|_| tally.record_error(error.to_string()));
            if run.args.rate > 0 {
                run.in_flight.fetch_sub(connection.in_flight(), Ordering::Relaxed);
            }
        }
        (self, tally)
    }
}

/// A worker's state during the warm-up or the measurement.
struct Phase<'a> {
    run: &'a Run,
    workload: &'a mut Workload,
    connection: &'a mut RawConnection<Ticket>,
    tally: &'a mut Tally,
    recorder: Recorder<'a>,
    deadline: Instant,
}

impl Phase<'_> {
    /// Keeps `--in-flight` requests outstanding. Responses after the deadline count towards latency and
    /// verification, but not throughput.
    async fn closed_loop(&mut self) -> Result<(), Error> {
        let mut late = Tally::default();
        let mut now = Instant::now();
        loop {
            while self.connection.in_flight() < self.run.args.in_flight as usize && now < self.deadline {
                let (request, ticket) = self.workload.next_request(now);
                self.connection.send(&request, ticket);
            }
            if self.connection.in_flight() == 0 {
                return Ok(());
            }
            self.connection.flush().await?;
            let mut next = Some(self.connection.next_response().await?);
            now = Instant::now();
            // Process all buffered responses before sending again.
            let mut ok = true;
            while let Some((ticket, response)) = next {
                if let Some(ticket) = ticket {
                    let counted = if now <= self.deadline { &mut *self.tally } else { &mut late };
                    let succeeded = self.workload.on_response(ticket, response, counted);
                    if succeeded && self.run.measures_response_latency() {
                        self.recorder.add(now - ticket.sent_at);
                    }
                    ok &= succeeded;
                }
                next = self.connection.try_next_response()?;
            }
            if !ok {
                sleep(ERROR_BACKOFF).await;
                now = Instant::now();
            }
        }
    }

    /// Sends on schedule regardless of responses. Latency is measured from the scheduled time, and every
    /// request due before the deadline counts however late it completes. This avoids coordinated omission.
    async fn open_loop(&mut self, schedule: &Schedule) -> Result<(), Error> {
        let mut due = schedule.first;
        let mut deadline = self.deadline;
        while due < deadline || self.connection.in_flight() > 0 {
            let now = Instant::now();
            let overdue = now.saturating_duration_since(due).as_nanos() / schedule.interval.as_nanos().max(1);
            let outstanding = self.run.in_flight.load(Ordering::Relaxed) as u128 + overdue;
            if due <= now && due < deadline && outstanding >= u128::from(self.run.args.max_inflight) {
                // Beyond this point the run would measure only the load generator's own queue.
                self.run.saturated.store(true, Ordering::Relaxed);
                deadline = due;
                continue;
            }
            while due <= now && due < deadline && self.connection.unsent_bytes() < UNSENT_BYTES_MAX {
                let (request, ticket) = self.workload.next_request(due);
                self.connection.send(&request, ticket);
                self.run.in_flight.fetch_add(1, Ordering::Relaxed);
                due += schedule.interval;
            }
            let transferred = tokio::select! {
                () = schedule.due.notified() => Ok(()),
                transferred = self.connection.transfer() => transferred,
            };
            self.process_responses().and(transferred)?;
        }
        self.tally.overtime = self.deadline.elapsed();
        Ok(())
    }

    /// Handles all buffered responses.
    fn process_responses(&mut self) -> Result<(), Error> {
        while let Some((ticket, response)) = self.connection.try_next_response()? {
            let Some(ticket) = ticket else { continue };
            self.run.in_flight.fetch_sub(1, Ordering::Relaxed);
            if self.workload.on_response(ticket, response, self.tally) && self.run.measures_response_latency()
            {
                self.recorder.add(ticket.sent_at.elapsed());
            }
        }
        Ok(())
    }
}
