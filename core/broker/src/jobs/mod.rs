//! Runs async functions inside the node, for administrative and background work. Work per record uses tags.
//!
//! A job has no access to the node. It queues a closure, which runs within the same step, and waits for its result
//! or for a tag. Anything may change at any `await`. Jobs run in the order in which they are woken, so a
//! simulation stays reproducible.

pub(crate) mod calls;
mod requests;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll, Wake, Waker};
use std::time::Duration;

use futures_channel::oneshot;
use futures_util::future::{AbortHandle, Either, LocalBoxFuture, abortable, select};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use metadata::{cluster, vnode};
use send_wrapper::SendWrapper;
use storage::store;
use types::collections::SortedMap;
use types::{SegmentId, VnodeId};

use crate::api::event::ConnectionId;
use crate::api::task::{Output, Priority};
use crate::context::Context;
use crate::replica::{Attempts, Source};
use crate::runtime::scan::STEP_PAUSE;
use crate::runtime::tags::{Barrier, JobTag};
use crate::runtime::{ClusterResult, ReplicaResponse, VnodeResult};

/// An owner that runs jobs.
pub(crate) trait Host: 'static {
    /// What the closures of its jobs can reach.
    type Env<'a>: AsMut<Context>;
    /// Tells `node` whose job waits for a result.
    const FIRST_TAG: JobTag;
    /// How long a call looks for the leader of a Raft group.
    const LEADER_SEARCH: Duration;
}

type Step<H> = Box<dyn FnOnce(&mut <H as Host>::Env<'_>)>;

/// The jobs of one owner.
pub(crate) struct Jobs<H: Host> {
    /// Created on first use, after which the node must stay on its thread.
    executor: Option<SendWrapper<Executor<H>>>,
    is_runnable: bool,
}

impl<H: Host> Default for Jobs<H> {
    fn default() -> Self {
        Self { executor: None, is_runnable: false }
    }
}

impl<H: Host> std::fmt::Debug for Jobs<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} jobs", self.executor.as_ref().map_or(0, |executor| executor.running.len()))
    }
}

impl<H: Host> Jobs<H> {
    /// Starts a job within this step. The caller bounds their number.
    pub(crate) fn spawn<F: Future<Output = ()> + 'static>(&mut self, job: impl FnOnce(Job<H>) -> F) {
        self.wake().spawn(job);
    }

    /// Starts a job that [`cancel`](Self::cancel) can drop at any `await`.
    pub(crate) fn spawn_for<F: Future<Output = ()> + 'static>(
        &mut self,
        connection: ConnectionId,
        work: impl FnOnce(Job<H>) -> F,
    ) {
        let job = self.wake();
        let work: LocalBoxFuture<'static, ()> = Box::pin(work(job.clone()));
        let (work, handle) = abortable(work);
        let number = job.next_tag();
        job.0.of_clients.borrow_mut().insert(number, (connection, handle));
        job.spawn(move |job| async move {
            _ = work.await;
            job.0.of_clients.borrow_mut().remove(&number);
        });
    }

    /// The number of jobs that belong to a connection.
    pub(crate) fn client_count(&self) -> usize {
        self.executor.as_ref().map_or(0, |executor| executor.job.0.of_clients.borrow().len())
    }

    pub(crate) fn cancel(&mut self, connection: ConnectionId) {
        let job = self.wake();
        let of_clients = job.0.of_clients.borrow();
        for (owner, handle) in of_clients.values() {
            if *owner == connection {
                handle.abort();
            }
        }
    }

    pub(crate) fn complete(&mut self, tag: JobTag, result: Box<dyn Any>) {
        let job = self.wake();
        let sender = job.0.waiting.borrow_mut().remove(&tag);
        if let Some(sender) = sender {
            // The job may have stopped waiting.
            drop(sender.send(result));
        }
    }

    pub(crate) fn is_runnable(&self) -> bool {
        self.is_runnable
    }

    /// The next closure that the owner must run. `None` once every job waits for a tag.
    pub(crate) fn next_step(&mut self) -> Option<Step<H>> {
        let step = self.executor.as_mut()?.next_step();
        self.is_runnable = step.is_some();
        step
    }

    fn wake(&mut self) -> Job<H> {
        self.is_runnable = true;
        self.executor.get_or_insert_with(|| SendWrapper::new(Executor::new())).job.clone()
    }
}

struct Queues<H: Host> {
    spawned: RefCell<Vec<LocalBoxFuture<'static, ()>>>,
    steps: RefCell<VecDeque<Step<H>>>,
    waiting: RefCell<SortedMap<JobTag, oneshot::Sender<Box<dyn Any>>>>,
    next_tag: Cell<u64>,
    of_clients: RefCell<SortedMap<JobTag, (ConnectionId, AbortHandle)>>,
    /// The number of calls of each kind that this node is answering.
    serving: RefCell<SortedMap<u8, usize>>,
    /// Resolves when the last scan in line has had its turn.
    last_turn: Cell<Option<oneshot::Receiver<()>>>,
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Executor<H: Host> {
    job: Job<H>,
    running: FuturesUnordered<LocalBoxFuture<'static, ()>>,
    woken: Arc<Woken>,
}

impl<H: Host> Executor<H> {
    fn new() -> Self {
        let queues: Queues<H> = Queues {
            spawned: RefCell::default(),
            steps: RefCell::default(),
            waiting: RefCell::default(),
            next_tag: Cell::new(H::FIRST_TAG.0),
            of_clients: RefCell::default(),
            serving: RefCell::default(),
            last_turn: Cell::new(None),
        };
        Self { job: Job(Rc::new(queues)), running: FuturesUnordered::new(), woken: Arc::default() }
    }

    fn next_step(&mut self) -> Option<Step<H>> {
        let queues = &self.job.0;
        loop {
            let step = queues.steps.borrow_mut().pop_front();
            if step.is_some() {
                return step;
            }
            let spawned = queues.spawned.take();
            if !self.woken.0.swap(false, Ordering::Relaxed) && spawned.is_empty() {
                return None;
            }
            self.running.extend(spawned);
            let waker = Waker::from(self.woken.clone());
            let mut context = task::Context::from_waker(&waker);
            while self.running.poll_next_unpin(&mut context) == Poll::Ready(Some(())) {}
        }
    }
}

/// What an async function can ask of the node. Dropping a future does not cancel a request that it has made.
pub(crate) struct Job<H: Host>(Rc<Queues<H>>);

impl<H: Host> Clone for Job<H> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<H: Host> Job<H> {
    fn next_tag(&self) -> JobTag {
        JobTag(self.0.next_tag.replace(self.0.next_tag.get() + 1))
    }

    fn queue(&self, step: impl FnOnce(&mut H::Env<'_>) + 'static) {
        let step: Step<H> = Box::new(step);
        self.0.steps.borrow_mut().push_back(step);
    }

    /// Starts an independent job. The caller bounds their number.
    pub(crate) fn spawn<F: Future<Output = ()> + 'static>(&self, job: impl FnOnce(Self) -> F) {
        let future = Box::pin(job(self.clone()));
        self.0.spawned.borrow_mut().push(future);
    }

    /// Runs `step` on the node. This does not yield to other events, so a long loop must also [`sleep`](Self::sleep).
    pub(crate) async fn with_env<T: 'static>(&self, step: impl FnOnce(&mut H::Env<'_>) -> T + 'static) -> T {
        let (sender, receiver) = oneshot::channel();
        self.queue(move |env| drop(sender.send(step(env))));
        receiver.await.expect("every queued step runs")
    }

    pub(crate) async fn with<T: 'static>(&self, step: impl FnOnce(&mut Context) -> T + 'static) -> T {
        self.with_env(|env| step(env.as_mut())).await
    }

    /// Waits for the result that `node` passes to [`Jobs::complete`] with the tag.
    pub(crate) async fn wait<T: 'static>(&self, start: impl FnOnce(&mut H::Env<'_>, JobTag) + 'static) -> T {
        let tag = self.next_tag();
        let (sender, receiver) = oneshot::channel();
        self.0.waiting.borrow_mut().insert(tag, sender);
        self.queue(move |env| start(env, tag));
        *receiver.await.ok().and_then(|result| result.downcast().ok()).expect("a tag has one type of result")
    }

    pub(crate) async fn sleep(&self, delay: Duration) {
        self.wait(move |env, tag| env.as_mut().rt.after(delay, tag)).await
    }

    /// Repeats `step` until it returns true. After their first step, all scans of an owner take turns, one for
    /// each pause, so that many of them delay an append no longer than one does.
    pub(crate) async fn scan<S: 'static>(
        &self,
        mut state: S,
        step: impl Fn(&mut S, &mut H::Env<'_>) -> bool + Copy + 'static,
    ) -> S {
        loop {
            let stepped = self.with_env(move |env| {
                let is_finished = step(&mut state, env);
                (state, is_finished)
            });
            let (next, is_finished) = stepped.await;
            if is_finished {
                return next;
            }
            state = next;
            let (_in_line, turn) = oneshot::channel();
            if let Some(previous) = self.0.last_turn.replace(Some(turn)) {
                _ = previous.await;
            }
            self.sleep(STEP_PAUSE).await;
        }
    }

    /// Sleeps for half to all of a delay that doubles with each of the `failures`, from 250 ms up to `limit`.
    pub(crate) async fn back_off(&self, failures: u32, limit: Duration) {
        let half = limit.min(Duration::from_millis(250 << failures.min(16))) / 2;
        let jitter = self.with(|ctx| (ctx.rt.random() % 1000) as u32).await;
        self.sleep(half + half * jitter / 1000).await;
    }

    pub(crate) async fn timeout<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        match select(Box::pin(work), Box::pin(self.sleep(limit))).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }

    /// Sends a request at bulk priority.
    pub(crate) async fn replica(
        &self,
        source: impl Into<Source>,
        request: store::Request,
    ) -> ReplicaResponse {
        let source: Source = source.into();
        self.wait(move |env, tag| env.as_mut().request_replica(source, tag, request)).await
    }

    /// Adds a response that did not supply the record to `attempts`.
    pub(crate) async fn record(
        &self,
        mut attempts: Attempts,
        source: Source,
        response: ReplicaResponse,
    ) -> Attempts {
        self.with(move |ctx| {
            attempts.record(&ctx.rt, &ctx.meta, source, &response);
            attempts
        })
        .await
    }

    /// The segment's row after a read barrier. `None` if it is gone, or if the barrier failed.
    pub(crate) async fn current_row(&self, segment: SegmentId) -> Option<vnode::Segment> {
        let vnode = self.with(move |ctx| ctx.meta.owner_of(segment.range.topic)).await?;
        if !self.barrier(vec![vnode]).await {
            return None;
        }
        self.with(move |ctx| ctx.meta.segment(segment).cloned()).await
    }

    /// Proposes to the vnode that owns the command's topic.
    pub(crate) async fn propose(&self, command: vnode::Command) -> VnodeResult {
        self.wait(move |env, tag| env.as_mut().propose(&command, tag)).await
    }

    pub(crate) async fn propose_to(&self, vnode: VnodeId, command: vnode::Command) -> VnodeResult {
        self.wait(move |env, tag| env.as_mut().propose_to(vnode, &command, tag)).await
    }

    pub(crate) async fn propose_cluster(&self, command: cluster::Command) -> ClusterResult {
        self.wait(move |env, tag| env.as_mut().propose_cluster(&command, tag)).await
    }

    /// Runs a read barrier, and returns whether it passed.
    pub(crate) async fn barrier(&self, groups: Vec<VnodeId>) -> bool {
        self.barrier_as(Barrier::Job, groups).await
    }

    /// The `purpose` decides how soon the barrier gives up.
    pub(crate) async fn barrier_as(&self, purpose: fn(JobTag) -> Barrier, groups: Vec<VnodeId>) -> bool {
        self.wait(move |env, tag| {
            let ctx: &mut Context = env.as_mut();
            ctx.barriers.start(&mut ctx.rt, purpose(tag), groups);
        })
        .await
    }

    /// Runs `work` off the core thread.
    pub(crate) async fn compute<T: Send + Sync + 'static>(
        &self,
        work: impl FnOnce() -> T + Clone + Send + Sync + 'static,
    ) -> T {
        let output: Arc<dyn Any + Send + Sync> = self
            .wait(|env, tag| {
                env.as_mut().rt.compute(Priority::Background, move || Output::Job(tag.0, Arc::new(work())))
            })
            .await;
        output.downcast().ok().and_then(Arc::into_inner).expect("the driver keeps no copy of an output")
    }
}
