//! Drives a store and its disk from one thread, like the server's core thread without the broker.
//!
//! As in the server, all available completions are handled before new jobs are submitted.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use server::disk::{Options, RealDisk, Snapshot};
use storage::disk::{Completion, Job};
use storage::store::{Action, Config, Gauges, LogEvent, Reply, Request, RequestId, SegmentStore, Store};

/// The store's tick interval, as in the server.
const TICK: Duration = Duration::from_millis(250);
/// Timeout for `tick_until`.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A started store.
#[derive(Debug)]
pub(crate) struct Engine {
    store: Store,
    disk: RealDisk,
    completions: Receiver<Completion>,
    actions: Vec<Action>,
    jobs: Vec<Job>,
    replies: VecDeque<(RequestId, Reply)>,
    outstanding: usize,
    replicas: Option<usize>,
    next_request: u64,
    opened_at: Instant,
    ticked_at: Instant,
}

impl Engine {
    /// Opens a data directory, making it if it is missing, and starts a store on it.
    pub(crate) fn open(dir: &Path, config: Config) -> anyhow::Result<Self> {
        let (sender, completions) = channel();
        let complete = move |completion| {
            // The receiver is gone only while the engine is being dropped.
            let _ = sender.send(completion);
        };
        let disk = RealDisk::open(dir, &Options::default(), complete)?;
        let now = Instant::now();
        let mut engine = Self {
            store: Store::new(config),
            disk,
            completions,
            actions: Vec::new(),
            jobs: Vec::new(),
            replies: VecDeque::new(),
            outstanding: 0,
            replicas: None,
            next_request: 0,
            opened_at: now,
            ticked_at: now,
        };
        engine.store.start(&mut engine.actions);
        engine.perform()?;
        while engine.replicas.is_none() {
            engine.take_completions()?;
        }
        Ok(engine)
    }

    /// The number of replicas found at startup.
    pub(crate) fn replicas(&self) -> usize {
        self.replicas.unwrap_or(0)
    }

    pub(crate) fn counters(&self) -> Snapshot {
        self.disk.counters()
    }

    /// Queues a request. Its disk jobs are submitted by the next call that waits.
    pub(crate) fn request(&mut self, request: Request) -> anyhow::Result<RequestId> {
        let id = RequestId(self.next_request);
        self.next_request += 1;
        self.store.request(self.now(), id, request, &mut self.actions);
        self.perform()?;
        Ok(id)
    }

    /// Waits for the next reply. Replies may arrive in any order.
    pub(crate) fn reply(&mut self) -> anyhow::Result<(RequestId, Reply)> {
        loop {
            if let Some(reply) = self.replies.pop_front() {
                return Ok(reply);
            }
            self.take_completions()?;
        }
    }

    /// Makes a request and waits for its reply, which must be the only one outstanding.
    pub(crate) fn call(&mut self, request: Request) -> anyhow::Result<Reply> {
        let id = self.request(request)?;
        let (reply_id, reply) = self.reply()?;
        if reply_id != id {
            bail!("a reply to {reply_id:?} while {id:?} was outstanding");
        }
        Ok(reply)
    }

    /// Waits until the disk has nothing left to do.
    pub(crate) fn wait_idle(&mut self) -> anyhow::Result<()> {
        self.submit()?;
        while self.outstanding > 0 {
            self.take_completions()?;
            self.submit()?;
        }
        Ok(())
    }

    /// Ticks as if the idle timeout had passed, so that replicas checkpoint their durable end. The disk jobs
    /// go out with the next submission.
    pub(crate) fn tick_idle(&mut self) -> anyhow::Result<()> {
        let later = self.now().plus(Duration::from_millis(2 * types::limits::IDLE_CHECKPOINT_MS));
        self.store.tick(later, &mut self.actions);
        self.perform()
    }

    /// Ticks the idle store until its gauges satisfy `condition`.
    pub(crate) fn tick_until(&mut self, condition: impl Fn(&Gauges) -> bool) -> anyhow::Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !condition(&self.store.gauges()) {
            if Instant::now() > deadline {
                bail!("timed out waiting for the store: {:?}", self.store.gauges());
            }
            self.store.tick(self.now(), &mut self.actions);
            self.perform()?;
            self.wait_idle()?;
        }
        Ok(())
    }

    pub(crate) fn gauges(&self) -> Gauges {
        self.store.gauges()
    }

    fn now(&self) -> types::Instant {
        types::Instant::default().plus(self.opened_at.elapsed())
    }

    /// Flushes the store and submits its queued jobs.
    fn submit(&mut self) -> anyhow::Result<()> {
        self.store.flush(self.now(), &mut self.actions);
        self.perform()?;
        self.outstanding += self.jobs.len();
        self.disk.submit_all(self.jobs.drain(..));
        Ok(())
    }

    /// Waits for one completion, then handles all that are available.
    fn take_completions(&mut self) -> anyhow::Result<()> {
        self.submit()?;
        if self.outstanding == 0 {
            bail!("deadlock: a reply is pending but no disk job is outstanding");
        }
        let mut next = Some(self.completions.recv().context("the disk threads have stopped")?);
        while let Some(completion) = next {
            self.outstanding -= 1;
            self.store.complete(self.now(), completion, &mut self.actions);
            next = self.completions.try_recv().ok();
        }
        if self.ticked_at.elapsed() >= TICK {
            self.ticked_at = Instant::now();
            self.store.tick(self.now(), &mut self.actions);
        }
        self.perform()
    }

    fn perform(&mut self) -> anyhow::Result<()> {
        for action in self.actions.drain(..) {
            match action {
                Action::Disk(job) => self.jobs.push(job),
                Action::Reply(id, reply) => self.replies.push_back((id, reply)),
                Action::Started { replicas, .. } => self.replicas = Some(replicas),
                Action::StartFailed(error) => bail!("the store did not start: {error}"),
                Action::LogEvent(LogEvent::IndexRebuilt { .. }) => {}
                // The benchmark injects no faults, so any other event indicates data loss.
                Action::LogEvent(event) => bail!("unexpected log event: {event:?}"),
            }
        }
        Ok(())
    }
}
