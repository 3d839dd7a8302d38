//! Carries effects from a connection's handlers to the connection, and answers back.

#![allow(clippy::disallowed_types, reason = "nobody waits for this mutex: it only makes handlers `Send`")]

use std::any::Any;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use interface::budget::Charge;
use interface::{Reply, Request};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, TopicName};

use super::call::State;
use crate::ORDINARY_REQUEST_BYTES_MAX;

/// Lower request numbers are left to the driver, for the steps of the login.
const FIRST_NUMBER: u64 = 1 << 32;
/// See [`ComputeJob::is_exclusive`].
pub(super) const CONCURRENT_JOB_BYTES_MAX: usize = 16 * 1024 * 1024;

type Output = Box<dyn Any + Send>;

/// What a handler wants done. See the methods of `Call`.
pub(super) enum Effect {
    Send(u64, Request),
    Run(ComputeJob),
    AllowOverlap,
    Hold(Charge),
    Throttle(Duration),
    Validated { bytes: usize },
    Produced { topic: TopicName, records: u32, bytes: u64 },
    Consumed { topic: TopicName, records: u32, bytes: u64 },
    MemberRefused { group: bytes::Bytes, cause: &'static str },
    Split { topic: TopicName, partition: u32, client_id: bytes::Bytes },
}

pub(super) enum Answer {
    Reply(Reply),
    Computed(Output),
    Elapsed,
}

/// Work that may take long, so the driver decides when it runs, and on which thread.
pub struct ComputeJob {
    pub(super) number: u64,
    pub(super) bytes: usize,
    pub(super) work: Box<dyn FnOnce() -> Output + Send>,
}

/// For [`Connection::on_job_done`](super::Connection::on_job_done).
pub struct JobResult(pub(super) u64, pub(super) Output);

impl ComputeJob {
    /// Whether it handles more than [`ORDINARY_REQUEST_BYTES_MAX`].
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.bytes > ORDINARY_REQUEST_BYTES_MAX
    }

    /// Whether it may allocate so much that a node should run only one such job at a time.
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        self.bytes > CONCURRENT_JOB_BYTES_MAX
    }

    #[must_use]
    pub fn run(self) -> JobResult {
        JobResult(self.number, (self.work)())
    }
}

#[derive(Clone)]
pub(super) struct Mailbox {
    contents: Arc<Mutex<Contents>>,
    woken: Arc<Woken>,
}

pub(super) struct Contents {
    pub(super) now: Instant,
    pub(super) state: State,
    /// The tasks that have something to do, by number.
    pub(super) ready: SortedSet<u64>,
    /// The task that is being polled.
    task: u64,
    /// The task whose response is due next.
    first_task: u64,
    next_number: u64,
    effects: Vec<Effect>,
    questions: SortedMap<u64, Question>,
    alarms: SortedSet<(Instant, u64)>,
}

struct Question {
    task: u64,
    /// Lets a combinator over many futures poll only this one.
    waker: Option<Waker>,
    answer: Option<Answer>,
}

/// Set by a combinator that yields although it could go on.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

impl Mailbox {
    pub(super) fn new(now: Instant) -> Self {
        let contents = Contents {
            now,
            state: State::default(),
            ready: SortedSet::new(),
            task: 0,
            first_task: 0,
            next_number: FIRST_NUMBER,
            effects: Vec::new(),
            questions: SortedMap::new(),
            alarms: SortedSet::new(),
        };
        Self { contents: Arc::new(Mutex::new(contents)), woken: Arc::default() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn push(&self, effect: Effect) {
        self.lock().effects.push(effect);
    }

    /// Pushes an effect that is answered under the number that it is given.
    pub(super) fn ask<T>(&self, effect: impl FnOnce(u64) -> Effect, convert: fn(Answer) -> T) -> Pending<T> {
        let pending = self.open(None, convert);
        self.push(effect(pending.number));
        pending
    }

    pub(super) fn alarm(&self, at: Instant) -> Pending<()> {
        self.open(Some(at), drop)
    }

    fn open<T>(&self, alarm: Option<Instant>, convert: fn(Answer) -> T) -> Pending<T> {
        let mut contents = self.lock();
        let number = contents.next_number;
        let task = contents.task;
        contents.next_number += 1;
        contents.questions.insert(number, Question { task, waker: None, answer: None });
        contents.alarms.extend(alarm.map(|at| (at, number)));
        Pending { mailbox: self.clone(), number, alarm, convert }
    }

    /// Polls the handler of `task` once, and returns its effects in order.
    pub(super) fn poll<F: Future + Unpin>(
        &self,
        task: u64,
        handler: &mut F,
    ) -> (Poll<F::Output>, Vec<Effect>) {
        self.lock().task = task;
        self.woken.0.store(false, Relaxed);
        let result = Pin::new(handler).poll(&mut Context::from_waker(&self.woken.clone().into()));
        let mut contents = self.lock();
        if self.woken.0.load(Relaxed) {
            contents.ready.insert(task);
        }
        (result, std::mem::take(&mut contents.effects))
    }
}

impl Contents {
    /// Drops the answer if its handler has stopped waiting.
    pub(super) fn answer(&mut self, number: u64, answer: Answer) {
        let Some(question) = self.questions.get_mut(&number) else { return };
        question.answer = Some(answer);
        question.waker.take().into_iter().for_each(Waker::wake);
        self.ready.insert(question.task);
    }

    /// Makes `task` the oldest one, and wakes it if it has started.
    pub(super) fn set_first(&mut self, task: u64, has_started: bool) {
        self.first_task = task;
        self.ready.extend(has_started.then_some(task));
    }

    pub(super) fn is_polling_first(&self) -> bool {
        self.task == self.first_task
    }

    pub(super) fn next_alarm(&self) -> Option<Instant> {
        self.alarms.first().map(|(at, _)| *at)
    }

    /// Advances the time, and returns the oldest task that can go on.
    pub(super) fn next_ready(&mut self, now: Instant) -> Option<u64> {
        self.now = now;
        while let Some(&(_, number)) = self.alarms.first().filter(|(at, _)| *at <= now) {
            self.alarms.pop_first();
            self.answer(number, Answer::Elapsed);
        }
        self.ready.pop_first()
    }
}

/// Resolves to a converted answer.
pub(super) struct Pending<T> {
    mailbox: Mailbox,
    number: u64,
    alarm: Option<Instant>,
    convert: fn(Answer) -> T,
}

impl<T> Future for Pending<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut contents = self.mailbox.lock();
        let question = contents.questions.get_mut(&self.number).expect("only a drop removes the question");
        if let Some(answer) = question.answer.take() {
            return Poll::Ready((self.convert)(answer));
        }
        question.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<T> Drop for Pending<T> {
    fn drop(&mut self) {
        let mut contents = self.mailbox.lock();
        contents.questions.remove(&self.number);
        if let Some(at) = self.alarm {
            contents.alarms.remove(&(at, self.number));
        }
    }
}
