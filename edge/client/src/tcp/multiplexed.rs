//! Runs a subscription's stream on the connection that a client's subscriptions share.
//!
//! Only one acknowledgement is in flight at a time, and later progress is coalesced into the next. A fast
//! consumer therefore costs one metadata commit per round trip, and an older cursor never overtakes a newer
//! one.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::{OnceCell, mpsc};
use tokio::time::{Instant, sleep_until, timeout};
use wire::{BatchPage, Payload, Request, Response};

use super::Options;
use super::client::await_payload;
use super::connection::{Connection, PendingResponse, Session, StreamEvent};
use super::consumer::RetryState;
use super::stream::{CLOSE_TIMEOUT, ReceivedPage, Task};
use crate::backoff::Backoff;
use crate::consumer::ACK_INTERVAL;
use crate::link::{into_payload, unexpected_payload};
use crate::{Error, batch_codec};

/// Credit is returned immediately once it exceeds the window divided by this value.
const ACK_WINDOW_DIVISOR: u32 = 4;

struct OpenStream<'a> {
    connection: &'a Connection,
    session: Session,
    stream: u32,
    pushes: mpsc::Receiver<StreamEvent>,
    /// The latest cursor that the application has acknowledged.
    cursor: Option<Bytes>,
    /// Credit not yet returned to the broker, including credit from refused acknowledgements.
    pending_credit: u32,
    /// The in-flight acknowledgement and the credit it returns.
    ack_in_flight: Option<(PendingResponse, u32)>,
}

impl Task {
    /// Opens a stream and runs it until it ends. Returns `Ok` when the application closes the subscription.
    pub(super) async fn run_multiplexed(
        &mut self,
        shared: &OnceCell<Connection>,
        retry: &mut RetryState,
        backoff: &mut Backoff,
    ) -> Result<(), Error> {
        let connection = shared.get_or_try_init(|| Connection::open(Options::clone(&self.options))).await?;
        let session = connection.session();
        let mut pushes = connection.open_stream(self.subscribe.clone(), session).await?;
        let Ok(first) = timeout(self.options.request_timeout, pushes.recv()).await else {
            connection.reset();
            return Err(Error::TimedOut);
        };
        let (stream, _) = decode_push(first)?;
        let mut open = OpenStream {
            connection,
            session,
            stream,
            pushes,
            cursor: None,
            pending_credit: 0,
            ack_in_flight: None,
        };
        let result = self.receive(&mut open, retry, backoff).await;
        // If closing fails, uncommitted records are redelivered to the next consumer.
        let _ = timeout(CLOSE_TIMEOUT, open.close()).await;
        result
    }

    async fn receive(
        &mut self,
        open: &mut OpenStream<'_>,
        retry: &mut RetryState,
        backoff: &mut Backoff,
    ) -> Result<(), Error> {
        let generation = self.generation.fetch_add(1, Ordering::AcqRel) + 1;
        let (mut sent_at, mut retry_at) = (Instant::now(), None);
        let (mut assignment, mut acked_assignment, mut lost) = (0, 0, 0_u64);
        loop {
            // Non-members send heartbeats too: only a request distinguishes an idle topic from a hung broker.
            let next_ack_at = sent_at + if open.pending_credit > 0 { ACK_INTERVAL } else { self.heartbeat };
            let (can_ack, mut is_due) = (open.ack_in_flight.is_none(), false);
            tokio::select! {
                // Report the error that ended the stream, not the acknowledgement failure that follows from
                // it.
                biased;
                pushed = open.pushes.recv() => {
                    let (_, mut page) = decode_push(pushed)?;
                    assignment += u64::from(page.notices.assignment.is_some());
                    // The application gets no empty pushes, so it learns of a gap with the next records.
                    lost = lost.saturating_add(page.lost);
                    if !page.batches.is_empty() {
                        page.lost = std::mem::take(&mut lost);
                        let page = batch_codec::decompress(page, self.options.frame_bytes_max)?;
                        self.deliver(ReceivedPage { generation, assignment, page })?;
                    }
                    retry.reset();
                    backoff.reset();
                }
                (response, count) = await_ack(&mut open.ack_in_flight) => match response? {
                    Response::Error(reason) if reason.is_retriable() => {
                        open.pending_credit += count;
                        retry_at = Some(Instant::now() + backoff.next_delay());
                    }
                    other @ (Response::Ok(_) | Response::Error(_) | Response::UnknownError(_)) => {
                        into_payload(other)?;
                        retry.reset();
                    }
                },
                ack = self.acks.recv() => match ack {
                    None => return Ok(()),
                    Some(ack) if ack.generation == generation => {
                        if std::mem::replace(&mut acked_assignment, ack.assignment) != ack.assignment {
                            open.commit_previous_assignment().await?;
                        }
                        open.cursor = Some(ack.cursor);
                        open.pending_credit += ack.count;
                    }
                    // A stale acknowledgement from an earlier stream. Its records are redelivered on this
                    // one.
                    Some(_) => {}
                },
                () = sleep_until(retry_at.unwrap_or(next_ack_at)), if can_ack => is_due = true,
                () = sleep_until(sent_at + self.options.request_timeout), if !can_ack => {
                    open.connection.reset();
                    return Err(Error::TimedOut);
                }
            }
            let over_threshold = open.pending_credit > self.subscribe.window_effective() / ACK_WINDOW_DIVISOR;
            if is_due || (over_threshold && open.ack_in_flight.is_none() && retry_at.is_none()) {
                open.acknowledge().await?;
                (sent_at, retry_at) = (Instant::now(), None);
            }
        }
    }
}

impl OpenStream<'_> {
    /// Returns the pending credit. With no credit, the request is a heartbeat.
    async fn acknowledge(&mut self) -> Result<(), Error> {
        let count = std::mem::take(&mut self.pending_credit);
        let cursor = self.cursor.clone().filter(|_| count > 0);
        let request = Request::AckStream { stream: self.stream, cursor, count };
        self.ack_in_flight = Some((self.connection.submit(request, self.session).await?, count));
        Ok(())
    }

    /// Sends the cursor that is about to be replaced by one that may cover fewer ranges. If the broker
    /// refuses it, the next owner of those ranges repeats their last records.
    async fn commit_previous_assignment(&mut self) -> Result<(), Error> {
        if self.pending_credit > 0 {
            let request = Request::AckStream { stream: self.stream, cursor: self.cursor.take(), count: 0 };
            drop(self.connection.submit(request, self.session).await?);
        }
        Ok(())
    }

    /// Commits the acknowledged records and closes the stream. The broker handles the two requests in order.
    async fn close(mut self) -> Result<(), Error> {
        if self.pushes.is_closed() {
            return Ok(());
        }
        if self.pending_credit > 0 {
            self.acknowledge().await?;
        }
        let request = Request::CloseStream { stream: self.stream };
        await_payload(self.connection.submit(request, self.session).await?).await.map(drop)
    }
}

/// Waits for the in-flight acknowledgement and returns its response and credit. Never returns if there is
/// none. Cancel safe.
async fn await_ack(ack_in_flight: &mut Option<(PendingResponse, u32)>) -> (Result<Response, Error>, u32) {
    let Some((pending, count)) = ack_in_flight else { return std::future::pending().await };
    let result = (pending.await.unwrap_or(Err(Error::Closed)), *count);
    *ack_in_flight = None;
    result
}

fn decode_push(event: Option<StreamEvent>) -> Result<(u32, BatchPage), Error> {
    let (stream, response) = event.ok_or(Error::Closed)??;
    let Payload::CompressedBatches(page) = into_payload(response)? else { return Err(unexpected_payload()) };
    Ok((stream, page))
}
