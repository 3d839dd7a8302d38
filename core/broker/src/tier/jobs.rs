//! Runs async functions inside the node, so that it shares `archive`'s procedures with the CLI.
//!
//! A job has no access to the node. It queues a closure, which runs within the same step, and waits for its result
//! or for a tag. Anything may change at any `await`. Jobs run in the order in which they are woken, so a
//! simulation stays reproducible.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll, Wake, Waker};
use std::time::Duration;

use futures_channel::oneshot;
use futures_util::future::{Either, LocalBoxFuture, select};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use metadata::{cluster, vnode};
use storage::store;
use types::collections::SortedMap;
use types::{SegmentId, VnodeId};

use super::Env;
use crate::api::task::{Output, Priority};
use crate::context::Context;
use crate::replica::{Attempts, Source};
use crate::runtime::tags::{Barrier, JobTag};
use crate::runtime::{ClusterResult, ReplicaResponse, VnodeResult};

type Step = Box<dyn FnOnce(&mut Env<'_>)>;

#[derive(Default)]
struct Queues {
    spawned: RefCell<Vec<LocalBoxFuture<'static, ()>>>,
    steps: RefCell<VecDeque<Step>>,
    waiting: RefCell<SortedMap<JobTag, oneshot::Sender<Box<dyn Any>>>>,
    last_tag: Cell<u64>,
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[derive(Default)]
pub(super) struct Executor {
    pub(super) job: JobContext,
    running: FuturesUnordered<LocalBoxFuture<'static, ()>>,
    woken: Arc<Woken>,
}

impl std::fmt::Debug for Executor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} jobs", self.running.len())
    }
}

impl Executor {
    pub(super) fn complete(&self, tag: JobTag, result: Box<dyn Any>) {
        // The job may have stopped waiting.
        drop(self.job.0.waiting.borrow_mut().remove(&tag).map(|sender| sender.send(result)));
    }

    /// Runs until every job waits for a tag.
    pub(super) fn run(&mut self, env: &mut Env<'_>) {
        let waker = Waker::from(self.woken.clone());
        let queues = &self.job.0;
        loop {
            self.running.extend(queues.spawned.take());
            while self.running.poll_next_unpin(&mut task::Context::from_waker(&waker))
                == Poll::Ready(Some(()))
            {}
            queues.steps.take().into_iter().for_each(|step| step(env));
            if !self.woken.0.swap(false, Ordering::Relaxed) && queues.spawned.borrow().is_empty() {
                return;
            }
        }
    }
}

/// What an async function can ask of the node. Dropping a future does not cancel a request that it has made.
#[derive(Clone, Default)]
pub(crate) struct JobContext(Rc<Queues>);

impl JobContext {
    /// Starts an independent job. The caller bounds their number.
    pub(crate) fn spawn<F: Future<Output = ()> + 'static>(&self, job: impl FnOnce(Self) -> F) {
        let future = Box::pin(job(self.clone()));
        self.0.spawned.borrow_mut().push(future);
    }

    /// Runs `step` on the node. This does not yield to other events, so a long loop must also [`sleep`](Self::sleep).
    pub(crate) async fn with_env<T: 'static>(&self, step: impl FnOnce(&mut Env<'_>) -> T + 'static) -> T {
        let (sender, receiver) = oneshot::channel();
        self.0.steps.borrow_mut().push_back(Box::new(move |env| drop(sender.send(step(env)))));
        receiver.await.expect("every queued step runs")
    }

    pub(crate) async fn with<T: 'static>(&self, step: impl FnOnce(&mut Context) -> T + 'static) -> T {
        self.with_env(|env| step(env.ctx)).await
    }

    /// Waits for the result that `node` passes to [`Tier::complete`](super::Tier::complete) with the tag.
    pub(crate) async fn wait<T: 'static>(&self, start: impl FnOnce(&mut Env<'_>, JobTag) + 'static) -> T {
        let tag = JobTag(self.0.last_tag.replace(self.0.last_tag.get() + 1));
        let (sender, receiver) = oneshot::channel();
        self.0.waiting.borrow_mut().insert(tag, sender);
        self.0.steps.borrow_mut().push_back(Box::new(move |env| start(env, tag)));
        *receiver.await.ok().and_then(|result| result.downcast().ok()).expect("a tag has one type of result")
    }

    pub(crate) async fn sleep(&self, delay: Duration) {
        self.wait(move |env, tag| env.ctx.rt.after(delay, tag)).await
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
        self.wait(move |env, tag| env.ctx.request_replica(source, tag, request)).await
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
        self.wait(move |env, tag| env.ctx.propose(&command, tag)).await
    }

    pub(crate) async fn propose_to(&self, vnode: VnodeId, command: vnode::Command) -> VnodeResult {
        self.wait(move |env, tag| env.ctx.propose_to(vnode, &command, tag)).await
    }

    pub(crate) async fn propose_cluster(&self, command: cluster::Command) -> ClusterResult {
        self.wait(move |env, tag| env.ctx.propose_cluster(&command, tag)).await
    }

    /// Runs a read barrier, and returns whether it passed.
    pub(crate) async fn barrier(&self, groups: Vec<VnodeId>) -> bool {
        self.wait(|env, tag| env.ctx.barriers.start(&mut env.ctx.rt, Barrier::Job(tag), groups)).await
    }

    /// Runs `work` off the core thread.
    pub(crate) async fn compute<T: Send + Sync + 'static>(
        &self,
        work: impl FnOnce() -> T + Clone + Send + Sync + 'static,
    ) -> T {
        let output: Arc<dyn Any + Send + Sync> = self
            .wait(|env, tag| {
                env.ctx.rt.compute(Priority::Background, move || Output::Job(tag.0, Arc::new(work())))
            })
            .await;
        output.downcast().ok().and_then(Arc::into_inner).expect("the driver keeps no copy of an output")
    }

    pub(crate) fn store(&self, location: impl Into<Arc<str>>) -> JobStore {
        JobStore { job: self.clone(), location: location.into() }
    }
}

/// A location, as a job reaches it.
#[derive(Clone)]
pub(crate) struct JobStore {
    job: JobContext,
    location: Arc<str>,
}

impl archive::Store for JobStore {
    async fn perform(&self, request: archive::Request) -> Result<archive::Reply, archive::StoreError> {
        let location = self.location.clone();
        self.job.wait(|env, tag| env.ctx.rt.object(tag, location, request)).await
    }

    async fn compute<T: Send + Sync + 'static>(
        &self,
        work: impl FnOnce() -> T + Clone + Send + Sync + 'static,
    ) -> T {
        self.job.compute(work).await
    }
}
