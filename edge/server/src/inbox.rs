//! A small bounded channel for the replies to one client.
//!
//! It uses one vector instead of blocks of 32 slots. Most clients have one request in flight, so an idle
//! inbox costs a few hundred bytes and a busy one reuses the same memory.
//!
//! - Messages are delivered in FIFO order, and at most `capacity` are queued.
//! - Dropping either half closes the channel. Messages already queued can still be received.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

#[derive(Debug)]
struct State<T> {
    queue: Vec<T>,
    capacity: usize,
    waker: Option<Waker>,
    is_closed: bool,
}

/// An additional sending handle. It neither keeps the channel open nor closes it on drop.
#[derive(Debug)]
pub(crate) struct Handle<T>(Arc<Mutex<State<T>>>);

/// The sending half. Dropping it closes the channel.
#[derive(Debug)]
pub struct Sender<T>(Handle<T>);

/// The receiving half. Dropping it closes the channel.
#[derive(Debug)]
pub(crate) struct Inbox<T>(Handle<T>);

/// Creates a channel that holds up to `capacity` messages.
pub(crate) fn new<T>(capacity: usize) -> (Sender<T>, Inbox<T>) {
    let state = Arc::new(Mutex::new(State { queue: Vec::new(), capacity, waker: None, is_closed: false }));
    (Sender(Handle(state.clone())), Inbox(Handle(state)))
}

impl<T> Handle<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        // No code that holds the lock can panic half-way through a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a message without blocking. Returns `false` if the channel is full or closed.
    pub(crate) fn try_send(&self, message: T) -> bool {
        let mut state = self.lock();
        if state.is_closed || state.queue.len() >= state.capacity {
            return false;
        }
        state.queue.push(message);
        wake(state);
        true
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        wake(state);
    }
}

fn wake<T>(mut state: MutexGuard<'_, State<T>>) {
    let waker = state.waker.take();
    drop(state);
    waker.into_iter().for_each(Waker::wake);
}

impl<T> Sender<T> {
    /// See [`Handle::try_send`].
    pub(crate) fn try_send(&self, message: T) -> bool {
        self.0.try_send(message)
    }
}

impl<T> Inbox<T> {
    /// Waits for messages and appends all of them to `received`. Returns `false` once the channel is closed
    /// and empty. Cancel safe.
    pub(crate) async fn recv_all(&mut self, received: &mut Vec<T>) -> bool {
        self.wait(|queue| received.append(queue)).await.is_some()
    }

    /// Waits for the oldest message. Returns `None` once the channel is closed and empty.
    pub(crate) async fn recv(&mut self) -> Option<T> {
        self.wait(|queue| queue.remove(0)).await
    }

    async fn wait<R>(&mut self, mut take: impl FnMut(&mut Vec<T>) -> R) -> Option<R> {
        let poll = poll_fn(|context| {
            let mut state = self.0.lock();
            if !state.queue.is_empty() {
                return Poll::Ready(Some(take(&mut state.queue)));
            }
            if state.is_closed {
                return Poll::Ready(None);
            }
            if !state.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                state.waker = Some(context.waker().clone());
            }
            Poll::Pending
        });
        poll.await
    }

    /// Returns a handle for an additional sender.
    pub(crate) fn handle(&self) -> Handle<T> {
        Handle(self.0.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl<T> Drop for Inbox<T> {
    fn drop(&mut self) {
        self.0.close();
        // A session's handle can outlive the connection, and must not keep unread replies in memory.
        self.0.lock().queue = Vec::new();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn remaining_handle_keeps_no_message_alive() {
        let message = Arc::new(());
        let (_sender, inbox) = new(1);
        let handle = inbox.handle();
        assert!(handle.try_send(message.clone()));
        drop(inbox);
        assert_eq!(Arc::strong_count(&message), 1);
    }

    #[tokio::test]
    async fn inbox_is_bounded_fifo_and_drains_after_close() {
        let (sender, mut inbox) = new(3);
        let other = inbox.handle();
        assert_eq!(
            [sender.try_send(1), other.try_send(2), sender.try_send(3), sender.try_send(4)],
            [true, true, true, false]
        );
        drop(sender);
        assert_eq!(inbox.recv().await, Some(1));
        assert!(!other.try_send(5), "the channel is closed");
        let mut received = vec![0];
        assert!(inbox.recv_all(&mut received).await);
        assert_eq!(received, [0, 2, 3]);
        assert!(!inbox.recv_all(&mut received).await);
        let (sender, inbox) = new(1);
        drop(inbox);
        assert!(!sender.try_send(1), "the receiver was dropped");
    }

    #[tokio::test]
    async fn receiver_wakes_on_every_message_and_on_close() {
        let (sender, mut inbox) = new(usize::MAX);
        let thread = std::thread::spawn(move || (0..10_000).all(|number| sender.try_send(number)));
        let mut received = Vec::new();
        while inbox.recv_all(&mut received).await {}
        assert!(thread.join().unwrap() && received.into_iter().eq(0..10_000));
    }
}
