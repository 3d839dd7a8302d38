//! The requests that fill the cache. Readers share them, and none is cancelled.
//!
//! A failed download keeps its slot during its backoff. That limits the rate of requests to a failing store,
//! and yet one bad object delays no other.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use archive::upload::{self, Block, Index};
use archive::{ErrorKind, Reply, Request, StoreError};
use bytes::Bytes;
use metadata::vnode::{Remote, Span};
use storage::format::batch::Batch;
use types::collections::SortedMap;
use types::{Backoff, Instant, Rng, TopicId};

use super::cache::{Cache, Item, Key};
use crate::api::task::{Output, Priority};
use crate::metadata::{Barriers, Catalog};
use crate::runtime::Runtime;
use crate::runtime::tags::{Barrier, Object};

/// Readahead may take half of these.
const DOWNLOADS_MAX: usize = 32;
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(2) };
/// A reader sends a second request after this long, so that one dead connection does not fail it.
const HEDGE_AFTER: Duration = Duration::from_secs(4);
/// How long a failure is reported without asking the store again.
pub(super) const FAILURE_TTL: Duration = Duration::from_secs(1);
/// Entries of this size may always be pinned, so that a cache that is smaller than a block still works.
const PINNED_BYTES_MIN: usize = 4 * 1024 * 1024;
const ENTRY_OVERHEAD_BYTES: usize = 512;

/// What one request reads.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) topic: TopicId,
    pub(super) remote: Remote,
    /// Adjacent in one part. Without any, the target is the index or list.
    pub(super) blocks: Vec<Block>,
}

type Decoded = Vec<Result<Item, StoreError>>;

impl Target {
    fn first(&self) -> Span {
        self.blocks.first().map_or(self.remote.index, |block| block.span)
    }

    pub(super) fn key(&self) -> Key {
        (self.remote.upload, self.first())
    }

    pub(super) fn path(&self) -> String {
        upload::path(self.remote.upload, self.first().part)
    }

    /// The cache entries that it makes, with their estimated sizes.
    fn entries(&self) -> impl Iterator<Item = (Key, usize)> {
        let Remote { upload, index, .. } = self.remote;
        let blocks =
            self.blocks.iter().map(|block| (block.span, block.batches as usize * size_of::<Batch>()));
        let all = blocks.chain(self.blocks.is_empty().then_some((index, index.len as usize)));
        all.map(move |(span, decoded)| ((upload, span), span.len as usize + decoded + ENTRY_OVERHEAD_BYTES))
    }

    pub(super) fn bytes(&self) -> usize {
        self.entries().map(|(_, bytes)| bytes).sum()
    }

    fn request(&self) -> Request {
        let last = self.blocks.last().map_or(self.remote.index, |block| block.span);
        Request::Get { path: self.path(), range: self.first().position.into()..upload::byte_range(last).end }
    }

    fn decode(&self, mut data: Bytes) -> Decoded {
        let remote = &self.remote;
        if remote.depth > 0 {
            let rows = archive::list::decode(&data, remote);
            return vec![rows.map(|rows| Item::List(rows.into_iter().map(|(_, row)| row).collect()))];
        } else if self.blocks.is_empty() {
            return vec![Index::decode(&data, remote).map(|index| Item::Index(index.into()))];
        }
        let decode = |block: &Block| {
            // A block must not keep the buffer of the whole response alive.
            let own = Bytes::copy_from_slice(&data.split_to(data.len().min(block.span.len as usize)));
            block.decode(own, remote, remote.seed).map(|batches| Item::Block(batches.into()))
        };
        self.blocks.iter().map(decode).collect()
    }
}

#[derive(Debug)]
struct Download {
    target: Target,
    location: Arc<str>,
    /// Whether the first response was corrupt.
    is_repeated: bool,
    state: State,
}

/// ```text
/// Running ──▶ cached
///    ├──▶ Confirming ──▶ Damaged (missing), or BackingOff if the barrier fails
///    ├──▶ Damaged (corrupt twice)
///    └──▶ BackingOff
/// ```
///
/// `Damaged` and `BackingOff` expire, and a waiter then starts a new download.
#[derive(Debug)]
enum State {
    Running {
        since: Instant,
    },
    /// The object was not found, which stale metadata would explain. Waits for a read barrier.
    Confirming,
    BackingOff {
        until: Instant,
    },
    Damaged {
        until: Instant,
        error: String,
    },
}

#[derive(Debug, Default)]
pub(super) struct Downloads {
    pub(super) cache: Cache,
    all: SortedMap<u64, Download>,
    last: u64,
    /// A waiter has found no room. Nothing starts before it, or small downloads could starve a large one.
    pub(super) is_congested: bool,
    /// Failures since the last success.
    failures: u32,
}

impl Downloads {
    fn of(&self, key: Key) -> impl Iterator<Item = &State> {
        let covers = move |target: &Target| {
            target.remote.upload == key.0 && target.entries().any(|(own, _)| own == key)
        };
        self.all.values().filter(move |download| covers(&download.target)).map(|download| &download.state)
    }

    /// Why the bytes at `key` cannot be read, if their object is missing or corrupt.
    pub(super) fn damage(&self, key: Key) -> Option<String> {
        self.of(key).find_map(|state| {
            if let State::Damaged { error, .. } = state { Some(error.clone()) } else { None }
        })
    }

    pub(super) fn is_absent(&mut self, key: Key) -> bool {
        self.cache.get(key).is_none() && self.of(key).next().is_none()
    }

    pub(super) fn running_bytes(&self) -> usize {
        self.all
            .values()
            .filter(|download| matches!(download.state, State::Running { .. }))
            .map(|download| download.target.bytes())
            .sum()
    }

    /// Downloads `target` for a waiter, unless that is in progress or there is no room.
    pub(super) fn demand(&mut self, rt: &mut Runtime, meta: &Catalog, target: Target) {
        let is_needed = match Vec::from_iter(self.of(target.key()))[..] {
            [] => true,
            [State::Running { since }] => rt.now.since(*since) >= HEDGE_AFTER,
            _ => false,
        };
        if is_needed && !self.start(rt, meta, target, false) {
            self.is_congested = true;
        }
    }

    pub(super) fn start(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        target: Target,
        is_readahead: bool,
    ) -> bool {
        let share = if is_readahead { 2 } else { 1 };
        let capacity = rt.config.budget.remote_cache_bytes;
        let has_slot = !self.is_congested && self.all.len() < DOWNLOADS_MAX / share;
        let Some(location) = meta.cluster().tier().location().filter(|_| has_slot) else { return false };
        let running = self.running_bytes();
        let bytes = target.bytes();
        let is_alone = running == 0 && !is_readahead;
        if !is_alone && running + bytes > capacity / 2 / share {
            return false;
        }
        let room = capacity.saturating_sub(running + bytes);
        self.cache.shrink(room);
        if self.cache.bytes() > if is_alone { capacity.max(PINNED_BYTES_MIN) } else { room } {
            return false;
        }
        self.last += 1;
        let location = Arc::<str>::from(location);
        let state = State::Running { since: rt.now };
        rt.object(Object::Read(self.last), location.clone(), target.request());
        self.all.insert(self.last, Download { target, location, is_repeated: false, state });
        assert!(self.all.len() <= DOWNLOADS_MAX, "the number of downloads is bounded");
        true
    }

    pub(super) fn on_object(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        barriers: &mut Barriers,
        number: u64,
        result: Result<Reply, StoreError>,
    ) {
        let download = self.all.get_mut(&number).expect("a download waits for its response");
        assert!(matches!(download.state, State::Running { .. }), "only a running download has a request");
        match result {
            Ok(Reply::Data(data)) => {
                let target = download.target.clone();
                rt.compute(Priority::Read, move || Output::Download(number, Arc::new(target.decode(data))));
            }
            Err(StoreError { kind: ErrorKind::NotFound, .. }) => {
                download.state = State::Confirming;
                barriers.start(rt, Barrier::Download(number), meta.owner_of(download.target.topic));
            }
            Err(StoreError { kind: ErrorKind::Corrupt, detail }) => {
                let error = format!("{}: {detail}", download.target.path());
                self.on_corrupt(rt, number, error);
            }
            _ => self.back_off(rt, number),
        }
    }

    pub(super) fn on_barrier(&mut self, rt: &mut Runtime, number: u64, confirmed: bool) {
        let Some(download) = self.all.get_mut(&number).filter(|_| confirmed) else {
            return self.back_off(rt, number);
        };
        assert!(matches!(download.state, State::Confirming), "only an object that was not found is missing");
        let error = format!("{} is missing", download.target.path());
        download.state = State::Damaged { until: rt.now.plus(FAILURE_TTL), error };
    }

    pub(super) fn on_decoded(&mut self, rt: &mut Runtime, number: u64, output: Arc<dyn Any + Send + Sync>) {
        let decoded: Decoded = Arc::unwrap_or_clone(output.downcast().expect("the task returns its items"));
        assert!(
            matches!(self.all[&number].state, State::Running { .. }),
            "a download runs until it is decoded"
        );
        let mut failure = None;
        for ((key, bytes), item) in self.all[&number].target.entries().zip(decoded) {
            match item {
                Ok(item) => self.cache.insert(key, item, bytes),
                Err(error) => failure = Some(error.detail),
            }
        }
        self.failures = 0;
        match failure {
            Some(error) => self.on_corrupt(rt, number, error),
            None => _ = self.all.remove(&number),
        }
    }

    /// The damage may have happened in transit, so it takes a second response to fail a reader.
    fn on_corrupt(&mut self, rt: &mut Runtime, number: u64, error: String) {
        let Some(download) = self.all.get_mut(&number).filter(|download| download.target.blocks.len() <= 1)
        else {
            // A reader downloads the bad block alone when it gets there.
            self.all.remove(&number);
            return;
        };
        if download.is_repeated {
            download.state = State::Damaged { until: rt.now.plus(FAILURE_TTL), error };
        } else {
            download.is_repeated = true;
            rt.object(Object::Read(number), download.location.clone(), download.target.request());
        }
    }

    fn back_off(&mut self, rt: &mut Runtime, number: u64) {
        let delay = BACKOFF.jittered(self.failures, &mut Rng::new(rt.random() as u64));
        self.failures = self.failures.saturating_add(1);
        if let Some(download) = self.all.get_mut(&number) {
            download.state = State::BackingOff { until: rt.now.plus(delay) };
        }
    }

    pub(super) fn expire_failures(&mut self, now: Instant) {
        self.all.retain(|_, download| match download.state {
            State::BackingOff { until } | State::Damaged { until, .. } => now < until,
            State::Running { .. } | State::Confirming => true,
        });
    }
}
