//! A synchronous harness around one store and one disk, for scripted tests.

use std::any::Any;

use bytes::Bytes;
use storage::disk::{Completion, Disk};
use storage::format::batch::{Batch, Flags, Header, Producer, Seed};
use storage::store::{
    Action, Config, Error, Extent, Gauges, LogEvent, MemoryStore, Reply, Request, RequestId, SegmentStore,
    Status, Store,
};
use types::collections::SortedMap;
use types::{Epoch, Instant, Offset, SegmentId, WallTime};

use crate::disk::{Faults, SimDisk};

/// Livelock limit on the disk jobs per call; far more than 10,000 replicas need.
const COMPLETIONS_MAX: u64 = 1_000_000;

/// A running store and the disk that outlives it.
#[derive(Debug)]
pub struct StoreHarness {
    pub disk: SimDisk,
    /// Log events since the last start.
    pub log_events: Vec<LogEvent>,
    /// Directories that the store did not recognize at startup.
    pub foreign: Vec<String>,
    /// The most files open at once since the last start.
    pub peak_open_files: usize,
    pub store: Box<dyn SegmentStore>,
    config: Config,
    now: Instant,
    next_request: u64,
    started: bool,
}

impl StoreHarness {
    /// Starts a store and waits until it accepts requests. Panics if startup fails.
    #[must_use]
    pub fn start(disk: SimDisk, config: &Config) -> Self {
        Self::with_store(Box::new(Store::new(config.clone())), disk, config)
    }

    /// Like [`start`](Self::start), with a [`MemoryStore`].
    #[must_use]
    pub fn in_memory(store: MemoryStore) -> Self {
        Self::with_store(Box::new(store), SimDisk::new(0, Faults::none()), &Config::default())
    }

    fn with_store(store: Box<dyn SegmentStore>, disk: SimDisk, config: &Config) -> Self {
        let mut harness = Self {
            disk,
            log_events: Vec::new(),
            foreign: Vec::new(),
            peak_open_files: 0,
            store,
            config: config.clone(),
            now: Instant(0),
            next_request: 0,
            started: false,
        };
        let mut actions = Vec::new();
        harness.store.start(&mut actions);
        let replies = harness.run_to_idle(actions);
        assert!(replies.is_empty() && harness.started, "the store starts");
        harness
    }

    /// Restarts the store after a power loss.
    #[must_use]
    pub fn after_power_loss(mut self) -> Self {
        self.disk.crash();
        self.restart()
    }

    /// Restarts the store after a process kill, which preserves the page cache.
    #[must_use]
    pub fn after_kill(mut self) -> Self {
        self.disk.kill();
        self.restart()
    }

    /// Stops the store cleanly, acknowledges `late` requests meanwhile, and cuts the power.
    #[must_use]
    pub fn stop(mut self, late: impl IntoIterator<Item = Request>) -> SimDisk {
        let mut actions = Vec::new();
        self.store.checkpoint_for_shutdown(&mut actions);
        self.submit(actions);
        self.call_batch(late);
        self.disk.crash();
        self.disk
    }

    fn restart(self) -> Self {
        if let Some(store) = (&*self.store as &dyn Any).downcast_ref::<MemoryStore>() {
            return Self::in_memory(store.clone());
        }
        let config = Config { seed: self.config.seed.wrapping_add(77), ..self.config };
        Self::start(self.disk, &config)
    }

    /// Sends a request and waits for the reply.
    pub fn call(&mut self, request: Request) -> Reply {
        self.call_batch([request]).remove(0)
    }

    /// Sends all requests before one flush, and returns the replies in request order.
    pub fn call_batch(&mut self, requests: impl IntoIterator<Item = Request>) -> Vec<Reply> {
        let first = self.next_request;
        let mut actions = Vec::new();
        for request in requests {
            let id = RequestId(self.next_request);
            self.next_request += 1;
            self.store.request(self.now, id, request, &mut actions);
        }
        self.store.flush(self.now, &mut actions);
        let mut replies = self.run_to_idle(actions);
        let reply = |id| replies.remove(&RequestId(id)).expect("every request gets a reply");
        (first..self.next_request).map(reply).collect()
    }

    /// Sends a request without waiting. Returns the number of disk jobs submitted.
    pub fn send(&mut self, request: Request) -> usize {
        let id = RequestId(self.next_request);
        self.next_request += 1;
        let mut actions = Vec::new();
        self.store.request(self.now, id, request, &mut actions);
        self.store.flush(self.now, &mut actions);
        self.submit(actions)
    }

    /// Completes one disk job and discards any replies. Returns `false` if the disk is idle.
    pub fn step(&mut self) -> bool {
        let Some(completion) = self.disk.wait() else { return false };
        self.complete(completion);
        true
    }

    /// Completes all disk jobs, which the disk reports to have taken `took`, and discards any replies.
    pub fn complete_all_in(&mut self, took: std::time::Duration) {
        while let Some(completion) = self.disk.wait() {
            self.complete(Completion { took: Some(took), ..completion });
        }
    }

    fn complete(&mut self, completion: Completion) {
        let mut actions = Vec::new();
        self.store.complete(self.now, completion, &mut actions);
        self.store.flush(self.now, &mut actions);
        self.submit(actions);
    }

    fn submit(&mut self, actions: Vec<Action>) -> usize {
        let mut jobs = 0;
        for action in actions {
            if let Action::Disk(job) = action {
                self.disk.submit(job);
                jobs += 1;
            }
        }
        jobs
    }

    /// Creates a replica at offset 0 and epoch 1.
    pub fn create(&mut self, segment: SegmentId) -> Reply {
        self.call(Request::Create {
            segment,
            base: Offset::ZERO,
            epoch: Epoch(1),
            expect_full: false,
            rebuilding: false,
        })
    }

    /// Appends one batch at epoch 1 and returns the new end offset.
    pub fn append(&mut self, segment: SegmentId, payload: &[u8]) -> Result<Offset, Error> {
        match self.call(self.append_request(segment, payload)) {
            Reply::Appended { end } => Ok(end),
            Reply::Failed(error) => Err(error),
            other => panic!("unexpected reply to an append: {other:?}"),
        }
    }

    /// Builds the request that [`append`](Self::append) sends.
    #[must_use]
    pub fn append_request(&self, segment: SegmentId, payload: &[u8]) -> Request {
        let end = match self.status(segment) {
            Some(Status::Present(extent)) => extent.end,
            _ => Offset::ZERO,
        };
        Request::Append { segment, epoch: Epoch(1), batches: vec![batch(segment, end, 1, payload)] }
    }

    /// The replica's status in the store's listing.
    #[must_use]
    pub fn status(&self, segment: SegmentId) -> Option<Status> {
        self.store.replicas().find(|(id, _)| *id == segment).map(|(_, status)| status)
    }

    /// Returns the replica's extent.
    pub fn inspect(&mut self, segment: SegmentId) -> Result<Extent, Error> {
        match self.call(Request::Inspect { segment }) {
            Reply::Inspected(extent) => Ok(extent),
            Reply::Failed(error) => Err(error),
            other => panic!("unexpected reply to an inspect: {other:?}"),
        }
    }

    /// Reads from offset 0. Returns the payloads and the error that ended the scan.
    pub fn read_all(&mut self, segment: SegmentId) -> (Vec<Bytes>, Error) {
        let mut payloads = Vec::new();
        let mut from = Offset::ZERO;
        loop {
            match self.call(Request::Read { segment, from, bytes_max: 1 << 20 }) {
                Reply::Read(batches) => {
                    from = batches.last().map_or(from, |batch| batch.header.end_offset());
                    payloads.extend(batches.into_iter().map(|batch| batch.payload));
                }
                Reply::Failed(error) => return (payloads, error),
                other => panic!("unexpected reply to a read: {other:?}"),
            }
        }
    }

    /// Advances time until the background has written `copy.meta` for every replica.
    pub fn write_meta_files(&mut self) {
        (0..self.gauges().replicas / 32 + 4).for_each(|_| self.idle());
    }

    /// Advances time far enough for idle replicas to checkpoint their end.
    pub fn idle(&mut self) {
        self.tick(std::time::Duration::from_secs(2));
    }

    #[must_use]
    pub fn gauges(&self) -> Gauges {
        self.store.gauges()
    }

    /// Advances time and runs the resulting disk jobs.
    pub fn tick(&mut self, time: std::time::Duration) {
        let actions = self.advance_clock(time);
        self.run_to_idle(actions);
    }

    /// Advances time without running the disk. Returns the number of disk jobs submitted.
    pub fn send_tick(&mut self, time: std::time::Duration) -> usize {
        let actions = self.advance_clock(time);
        self.submit(actions)
    }

    fn advance_clock(&mut self, time: std::time::Duration) -> Vec<Action> {
        self.now = self.now.plus(time);
        let mut actions = Vec::new();
        self.store.tick(self.now, &mut actions);
        actions
    }

    fn run_to_idle(&mut self, actions: Vec<Action>) -> SortedMap<RequestId, Reply> {
        let mut replies = SortedMap::new();
        let mut queue = actions;
        for _ in 0..COMPLETIONS_MAX {
            for action in queue.drain(..) {
                match action {
                    Action::Disk(job) => self.disk.submit(job),
                    Action::Reply(id, reply) => {
                        assert!(replies.insert(id, reply).is_none(), "duplicate reply")
                    }
                    Action::Started { foreign, .. } => {
                        self.started = true;
                        self.foreign = foreign;
                    }
                    Action::StartFailed(error) => panic!("the store failed to start: {error}"),
                    Action::LogEvent(log_event) => self.log_events.push(log_event),
                }
            }
            // Run until the disk is idle, including any work that follows the reply.
            let Some(completion) = self.disk.wait() else { return replies };
            self.peak_open_files = self.peak_open_files.max(self.disk.open_files());
            self.store.complete(self.now, completion, &mut queue);
            self.store.flush(self.now, &mut queue);
        }
        panic!("the store never becomes idle");
    }
}

/// A batch whose append time is 1,000 plus its base offset.
#[must_use]
pub fn batch(segment: SegmentId, base_offset: Offset, record_count: u32, payload: &[u8]) -> Batch {
    let header = Header {
        flags: Flags::default(),
        payload_len: u32::try_from(payload.len()).expect("small payloads"),
        record_count,
        base_offset,
        append_time: WallTime(1000 + base_offset.0),
        epoch: Epoch(1),
        producer: Producer::default(),
        payload_crc: Seed::of(segment).crc(payload),
    };
    Batch { header, payload: Bytes::copy_from_slice(payload) }
}
