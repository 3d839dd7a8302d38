//! The answers that wait for one caller.
//!
//! A channel that keeps one small vector instead of blocks of 32 slots: most callers have one request under way, so an idle
//! one costs a few hundred bytes, and a busy one touches the same memory each time.
//!
//! - Answers are taken in the order in which they were put, and no more wait than the inbox was made for.
//! - It ends when either side is dropped; what was put before can still be taken.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

#[derive(Debug)]
struct State<T> {
    waiting: Vec<T>,
    waiting_max: usize,
    waker: Option<Waker>,
    is_over: bool,
}

/// A way to put answers in that keeps nothing going.
#[derive(Debug)]
pub(crate) struct Address<T>(Arc<Mutex<State<T>>>);

/// The side that answers; the inbox ends with it.
#[derive(Debug)]
pub(crate) struct Sender<T>(Address<T>);

/// The side that asked.
#[derive(Debug)]
pub(crate) struct Inbox<T>(Address<T>);

/// An inbox for so many answers.
pub(crate) fn new<T>(waiting_max: usize) -> (Sender<T>, Inbox<T>) {
    let state = Arc::new(Mutex::new(State { waiting: Vec::new(), waiting_max, waker: None, is_over: false }));
    (Sender(Address(state.clone())), Inbox(Address(state)))
}

impl<T> Address<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        // No code that holds the lock can panic half-way through a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Never waits; `false` when the inbox is full or over.
    pub(crate) fn put(&self, answer: T) -> bool {
        let mut state = self.lock();
        if state.is_over || state.waiting.len() >= state.waiting_max {
            return false;
        }
        state.waiting.push(answer);
        wake(state);
        true
    }

    fn end(&self) {
        let mut state = self.lock();
        state.is_over = true;
        wake(state);
    }
}

fn wake<T>(mut state: MutexGuard<'_, State<T>>) {
    let waker = state.waker.take();
    drop(state);
    waker.into_iter().for_each(Waker::wake);
}

impl<T> Sender<T> {
    /// See [`Address::put`].
    pub(crate) fn put(&self, answer: T) -> bool {
        self.0.put(answer)
    }
}

impl<T> Inbox<T> {
    /// Waits for answers and moves all of them behind those in `taken`; `false` when there are none and it is over.
    /// Cancelling it loses nothing.
    pub(crate) async fn take_all(&mut self, taken: &mut Vec<T>) -> bool {
        self.wait(|waiting| taken.append(waiting)).await.is_some()
    }

    /// The same for the oldest alone.
    pub(crate) async fn take(&mut self) -> Option<T> {
        self.wait(|waiting| waiting.remove(0)).await
    }

    async fn wait<R>(&mut self, mut take: impl FnMut(&mut Vec<T>) -> R) -> Option<R> {
        let look = poll_fn(|context| {
            let mut state = self.0.lock();
            if !state.waiting.is_empty() {
                return Poll::Ready(Some(take(&mut state.waiting)));
            }
            if state.is_over {
                return Poll::Ready(None);
            }
            if !state.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                state.waker = Some(context.waker().clone());
            }
            Poll::Pending
        });
        look.await
    }

    /// For somebody else who has an answer.
    pub(crate) fn address(&self) -> Address<T> {
        Address(self.0.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl<T> Drop for Inbox<T> {
    fn drop(&mut self) {
        self.0.end();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn it_is_bounded_keeps_the_order_and_gives_what_was_put_before_its_end() {
        let (sender, mut inbox) = new(3);
        let other = inbox.address();
        assert_eq!([sender.put(1), other.put(2), sender.put(3), sender.put(4)], [true, true, true, false]);
        drop(sender);
        assert_eq!(inbox.take().await, Some(1));
        assert!(!other.put(5), "it is over");
        let mut taken = vec![0];
        assert!(inbox.take_all(&mut taken).await);
        assert_eq!(taken, [0, 2, 3]);
        assert!(!inbox.take_all(&mut taken).await);
        let (sender, inbox) = new(1);
        drop(inbox);
        assert!(!sender.put(1), "nobody would take it");
    }

    #[tokio::test]
    async fn whoever_waits_is_woken_by_every_answer_and_by_the_end() {
        let (sender, mut inbox) = new(usize::MAX);
        let thread = std::thread::spawn(move || (0..10_000).all(|number| sender.put(number)));
        let mut taken = Vec::new();
        while inbox.take_all(&mut taken).await {}
        assert!(thread.join().unwrap() && taken.into_iter().eq(0..10_000));
    }
}
