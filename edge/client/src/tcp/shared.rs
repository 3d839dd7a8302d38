//! A subscription's stream on the connection that those of one client share.
//!
//! One acknowledgement is on its way at a time. What the reader gets done meanwhile goes into the next, so that a fast
//! reader costs the metadata one commit for each round trip, and an older cursor never overtakes a newer one.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OnceCell, mpsc};
use tokio::time::{Instant, sleep_until, timeout};
use wire::{BatchPage, Payload, Request, Response};

use super::Options;
use super::client::{mismatch, payload, settled};
use super::connection::{Connection, Pending, Session, Streamed};
use super::consumer::Trouble;
use super::stream::{Arrived, CLOSING, Task};
use crate::backoff::Backoff;
use crate::{Error, packing};

/// Least time between acknowledgements while the stream has credit to spare: each costs the brokers a sync, on the device
/// that the records wait for.
const ACK_EVERY: Duration = Duration::from_millis(20);
/// So large a part of the window is given back at once.
const WINDOW_SHARE: u32 = 4;

/// A stream that the broker has opened.
struct Open<'a> {
    connection: &'a Connection,
    session: Session,
    stream: u32,
    pushes: mpsc::Receiver<Streamed>,
    /// The newest cursor of the reader.
    cursor: Option<Bytes>,
    /// Credit that was not sent yet, or refused.
    owed: u32,
    /// The acknowledgement on its way, and its credit.
    sent: Option<(Pending, u32)>,
}

impl Task {
    /// One stream from its opening to its end; `Ok` when the reader wants nothing more.
    pub(super) async fn share(
        &mut self,
        shared: &OnceCell<Connection>,
        trouble: &mut Trouble,
        backoff: &mut Backoff,
    ) -> Result<(), Error> {
        let connection = shared.get_or_try_init(|| Connection::open(Options::clone(&self.options))).await?;
        let session = connection.session();
        let mut pushes = connection.stream(self.subscribe.clone(), session).await?;
        let Ok(first) = timeout(self.options.request_timeout, pushes.recv()).await else {
            connection.renew();
            return Err(Error::TimedOut);
        };
        let (stream, _) = page_of(first)?;
        let mut open = Open { connection, session, stream, pushes, cursor: None, owed: 0, sent: None };
        let result = self.receive(&mut open, trouble, backoff).await;
        // What was not committed is pushed again to whoever reads next.
        let _ = timeout(CLOSING, open.close()).await;
        result
    }

    async fn receive(
        &mut self,
        open: &mut Open<'_>,
        trouble: &mut Trouble,
        backoff: &mut Backoff,
    ) -> Result<(), Error> {
        let connection = self.connection.fetch_add(1, Ordering::AcqRel) + 1;
        let (mut sent_at, mut again_at) = (Instant::now(), None);
        loop {
            // Without a member too: only a question tells a quiet topic from a broker that hangs.
            let beat_at = sent_at + if open.owed > 0 { ACK_EVERY } else { self.heartbeat };
            let (is_free, mut is_due) = (open.sent.is_none(), false);
            tokio::select! {
                // Why a stream ended comes before what that does to its acknowledgement.
                biased;
                pushed = open.pushes.recv() => {
                    let page = packing::unpack(page_of(pushed)?.1, self.options.frame_bytes_max)?;
                    self.give(Arrived { connection, page })?;
                    trouble.over();
                    backoff.reset();
                }
                (answer, count) = answered(&mut open.sent) => match answer? {
                    Response::Error(reason) if reason.retry_helps() => {
                        open.owed += count;
                        again_at = Some(Instant::now() + backoff.pause());
                    }
                    other @ (Response::Ok(_) | Response::Error(_) | Response::UnknownError(_)) => {
                        payload(other)?;
                        trouble.over();
                    }
                },
                ack = self.acks.recv() => match ack {
                    None => return Ok(()),
                    Some(ack) if ack.connection == connection => {
                        open.cursor = Some(ack.cursor);
                        open.owed += ack.count;
                    }
                    // What it acknowledges is pushed again on this stream.
                    Some(_) => {}
                },
                () = sleep_until(again_at.unwrap_or(beat_at)), if is_free => is_due = true,
                () = sleep_until(sent_at + self.options.request_timeout), if !is_free => {
                    open.connection.renew();
                    return Err(Error::TimedOut);
                }
            }
            let is_much = open.owed > self.subscribe.window_effective() / WINDOW_SHARE;
            if is_due || (is_much && open.sent.is_none() && again_at.is_none()) {
                open.acknowledge().await?;
                (sent_at, again_at) = (Instant::now(), None);
            }
        }
    }
}

impl Open<'_> {
    /// Sends what is owed; with nothing, that the member is alive.
    async fn acknowledge(&mut self) -> Result<(), Error> {
        let count = std::mem::take(&mut self.owed);
        let cursor = self.cursor.clone().filter(|_| count > 0);
        let request = Request::AckStream { stream: self.stream, cursor, count };
        self.sent = Some((self.connection.submit(request, self.session).await?, count));
        Ok(())
    }

    /// Commits what the reader got done, and ends the stream: the broker does one after the other.
    async fn close(mut self) -> Result<(), Error> {
        if self.pushes.is_closed() {
            return Ok(());
        }
        if self.owed > 0 {
            self.acknowledge().await?;
        }
        let request = Request::CloseStream { stream: self.stream };
        settled(self.connection.submit(request, self.session).await?).await.map(drop)
    }
}

/// The answer to the acknowledgement on its way, and its credit; never, when none is. Cancelling loses nothing.
async fn answered(sent: &mut Option<(Pending, u32)>) -> (Result<Response, Error>, u32) {
    let Some((pending, count)) = sent else { return std::future::pending().await };
    let answered = (pending.await.unwrap_or(Err(Error::Closed)), *count);
    *sent = None;
    answered
}

fn page_of(streamed: Option<Streamed>) -> Result<(u32, BatchPage), Error> {
    let (stream, response) = streamed.ok_or(Error::Closed)??;
    let Payload::Packed(page) = payload(response)? else { return Err(mismatch()) };
    Ok((stream, page))
}
