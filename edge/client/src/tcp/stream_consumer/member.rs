//! The task of a stream consumer in a group, which runs a [`Member`] on a connection of its own.

use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use wire::Reason;

use super::Shared;
use crate::consumer::{CLOSE_TIMEOUT, Member, Message, Stream};
use crate::link::{Link, Received};
use crate::tcp::clock::Clock;
use crate::tcp::connection::Ticket;
use crate::tcp::failover::Brokers;
use crate::tcp::socket::Socket;
use crate::{Error, Options};

struct Task {
    member: Member,
    shared: Arc<Shared>,
    brokers: Brokers,
    frame_bytes_max: usize,
    clock: Clock,
}

pub(super) async fn run(
    member: Member,
    options: Arc<Options>,
    shared: Arc<Shared>,
    closed: oneshot::Receiver<()>,
) -> Result<(), Error> {
    let brokers = Brokers::new(Options::clone(&options));
    let frame_bytes_max = options.frame_bytes_max;
    let mut task = Task { member, shared, brokers, frame_bytes_max, clock: Clock::start() };
    let mut joined = None;
    tokio::select! {
        result = task.read_to_end(&mut joined) => result.unwrap_or_else(|error| task.shared.inbox().fail(error)),
        _ = closed => {}
    }
    let Some((socket, stream)) = joined.filter(|(_, stream)| stream.is_open()) else { return Ok(()) };
    let left = timeout(CLOSE_TIMEOUT, task.leave(socket, stream)).await.unwrap_or(Err(Error::TimedOut));
    // A commit must not wait for a task that has ended.
    left.inspect_err(|error| task.shared.inbox().fail(error.clone()))
}

impl Task {
    /// Cancel safe: the stream in use stays in `joined`.
    async fn read_to_end(&mut self, joined: &mut Option<(Socket, Stream)>) -> Result<(), Error> {
        while let Err(error) = self.read(joined).await {
            *joined = None;
            let delay = self.member.on_failure(error, &mut self.shared.inbox(), self.clock.now())?;
            sleep(delay).await;
        }
        Ok(())
    }

    async fn read(&mut self, joined: &mut Option<(Socket, Stream)>) -> Result<(), Error> {
        while self.shared.inbox().is_paused() {
            self.shared.changed.notified().await;
        }
        if self.shared.inbox().is_finished() {
            return std::future::pending().await;
        }
        let (mut socket, _) = self.brokers.connect().await?;
        self.brokers.advance();
        let stream = Stream::open(&mut socket.link, &mut self.shared.inbox(), self.clock.now());
        let (socket, stream) = joined.insert((socket, stream));
        while !self.shared.inbox().may_leave() {
            self.step(socket, stream).await?;
        }
        Ok(())
    }

    async fn leave(&mut self, mut socket: Socket, mut stream: Stream) -> Result<(), Error> {
        stream.leave();
        loop {
            match self.step(&mut socket, &mut stream).await {
                Err(Error::Refused(Reason::StreamClosed)) => return Ok(()),
                result => result?,
            }
        }
    }

    /// Sends the next request if it is due, then waits for one thing to happen. Cancel safe.
    async fn step(&mut self, socket: &mut Socket, stream: &mut Stream) -> Result<(), Error> {
        if !stream.is_waiting() {
            self.brokers.refresh_if_due(socket);
        }
        let wake_at = stream.poll(&mut socket.link, &mut self.shared.inbox(), self.clock.now());
        tokio::select! {
            biased;
            received = socket.read(Link::receive) => match received? {
                Received::Response(Ticket::Hello, response) => {
                    self.brokers.on_hello(socket, response);
                    Ok(())
                }
                received => {
                    let message = Message::decode(received, self.frame_bytes_max)?;
                    self.member.on_message(stream, message, &mut self.shared.inbox(), self.clock.now())
                }
            },
            () = self.clock.sleep_until(wake_at) => stream.on_timer(&mut socket.link, self.clock.now()),
            () = self.shared.changed.notified(), if !stream.is_waiting() => Ok(()),
        }
    }
}
