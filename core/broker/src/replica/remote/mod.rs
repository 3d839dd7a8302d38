//! Answers `Read` and `SeekTime` from the location, as a replica would.
//!
//! A *request* waits for its answer. A fetch must not, so it polls and leaves a *claim*: a request that wakes the
//! range, and then pins its block until a reader has finished it. Claims may fill only a part of the cache. A
//! consumer of a thousand ranges thus reads a few at a time, and does not evict its own blocks unread.
//!
//! Invariants:
//! - Only verified data is cached.
//! - Every attempt starts from the current row, so a request fails only for an object that the row still names.
//! - `Damaged`, the one error that readers may skip, means a gap in a verified index, or a missing or corrupt object
//!   that an operator has given up.

mod cache;
mod downloads;
mod readahead;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use archive::StoreError;
use archive::upload::Block;
use bytes::BytesMut;
use metadata::vnode::{Remote, Segment};
use storage::format::batch::{Batch, Seed};
use storage::format::portable;
use storage::store::{Damage, DamageClass, Error, Reply, Request};
use types::collections::SortedMap;
use types::{Instant, Offset, RangeId, SegmentId, TopicId, WallTime};

use self::cache::{Item, Place, Skip};
use self::downloads::{Downloads, FAILURE_TTL, Target};
use self::readahead::Readahead;
use super::{Source, respond, storage_error};
use crate::api::action::LogEvent;
use crate::api::tier::TierLog;
use crate::metadata::{Barriers, Catalog};
use crate::runtime::tags::Io;
use crate::runtime::{ReplicaResponse, Runtime};

const TIMEOUT: Duration = Duration::from_secs(8);
/// How long a claim pins a block that nobody reads.
const CLAIM_TTL: Duration = Duration::from_secs(3);
const REQUESTS_MAX: usize = 4096;
const CLAIMS_MIN: usize = 4;
const CLAIMS_MAX: usize = 128;
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long, and for how many ranges, `explain` reports a failed read.
const EXPLAINED_FOR: Duration = Duration::from_secs(30);
const EXPLAINED_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct RemoteReader {
    downloads: Downloads,
    readahead: Readahead,
    /// Requests and claims, oldest first.
    waiters: Vec<Waiter>,
    /// By the offset that was polled.
    claims: SortedMap<(RangeId, Offset), Claim>,
    failures: SortedMap<RangeId, Failure>,
    next_log: Instant,
}

/// The last failed read of a range.
#[derive(Debug)]
struct Failure {
    at: Instant,
    offset: Offset,
    error: String,
    /// Whether a reader has learned of it.
    is_taken: bool,
    /// Whether the only copy of the records is missing or corrupt.
    is_loss: bool,
}

#[derive(Clone, Copy, Debug)]
enum Query {
    Read(Offset, usize),
    SeekTime(WallTime),
    Claim(Offset),
}

#[derive(Debug)]
struct Waiter {
    tag: Io,
    segment: SegmentId,
    query: Query,
    deadline: Instant,
    /// The lists and the index above what it awaits.
    pins: Vec<Item>,
}

#[derive(Debug, Default)]
struct Claim {
    /// `None` while it has a waiter.
    expires: Option<Instant>,
    bytes: usize,
    _pins: Vec<Item>,
    failure: Option<ReplicaResponse>,
}

/// How far a query gets with what is cached.
enum Attempt {
    Cached(Remote, Block, Arc<[Batch]>),
    Needs(Target, Offset),
    Answered(ReplicaResponse),
}

impl Attempt {
    fn failed(error: Error) -> Self {
        Self::Answered(failed(error))
    }

    /// The result of a seek.
    fn found(offset: Offset) -> Self {
        Self::Answered(ReplicaResponse::Store(Reply::OffsetForTime(offset)))
    }
}

fn failed(error: Error) -> ReplicaResponse {
    ReplicaResponse::Store(Reply::Failed(error))
}

impl RemoteReader {
    pub(super) fn request(&mut self, rt: &mut Runtime, meta: &Catalog, tag: Io, request: &Request) {
        let query = match *request {
            _ if self.waiters.len() >= REQUESTS_MAX => {
                return respond(rt, Source::Location, tag, failed(Error::Overloaded));
            }
            Request::Read { from, bytes_max, .. } => Query::Read(from, bytes_max),
            Request::SeekTime { at, .. } => Query::SeekTime(at),
            _ => return respond(rt, Source::Location, tag, ReplicaResponse::Unreachable),
        };
        self.enqueue(rt, meta, tag, request.segment(), query);
    }

    /// Reads from the cache. After a miss it claims the block for `wake` if there is room, and that tag comes back.
    pub(crate) fn poll(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        (segment, from): (SegmentId, Offset),
        bytes_max: usize,
        wake: Option<Io>,
    ) -> Option<ReplicaResponse> {
        match self.attempt(rt, meta, segment, Query::Claim(from), &mut Vec::new()) {
            Attempt::Answered(response) => Some(response),
            Attempt::Cached(remote, block, batches) => {
                rt.tier_stats.cache_hits += 1;
                let batches = select(&batches, from, bytes_max, remote.seed, segment);
                self.on_read(rt, meta, segment, &block, &batches);
                Some(ReplicaResponse::Store(Reply::Read(batches)))
            }
            Attempt::Needs(target, _) => {
                let wake = wake?;
                let key = (segment.range, from);
                // A loaded claim misses if its row has been folded or uploaded again.
                if let Some(claim) =
                    self.claims.get(&key).filter(|claim| claim.expires.is_none() || claim.failure.is_some())
                {
                    return claim.failure.clone();
                }
                let bytes = if target.blocks.is_empty() {
                    meta.segment(segment)?.sealed_bytes().min(rt.config.tier.block_bytes as u64) as usize
                } else {
                    target.bytes()
                };
                if self.may_claim(rt, target.topic, bytes) {
                    self.claims.insert(key, Claim { bytes, ..Claim::default() });
                    self.enqueue(rt, meta, wake, segment, Query::Claim(from));
                }
                None
            }
        }
    }

    /// A topic's own claims count twice, which leaves room for other topics.
    fn may_claim(&self, rt: &Runtime, topic: TopicId, mut bytes: usize) -> bool {
        let mut count = 0;
        for ((range, _), claim) in &self.claims {
            let weight = 1 + usize::from(range.topic == topic);
            count += weight;
            bytes += weight * claim.bytes;
        }
        self.claims.len() < CLAIMS_MIN
            || count < CLAIMS_MAX && bytes <= rt.config.budget.remote_cache_bytes / 3 * 2
    }

    /// The first offset from `from` on that may have a timestamp of at least `floor`, as far as the cache can tell.
    pub(crate) fn skip_older(
        &mut self,
        meta: &Catalog,
        range: RangeId,
        mut from: Offset,
        floor: u64,
    ) -> Offset {
        if let Some((_, row)) = meta.state_for(range.topic).segment_at(range, from)
            && let Some(&remote) = row.remote.as_deref().filter(|_| row.start <= from)
        {
            self.downloads.cache.search(
                (row, remote),
                &mut from,
                Skip::TimestampBelow(floor),
                &mut Vec::new(),
            );
        }
        from
    }

    /// Where and why a recent read of the range failed.
    pub(crate) fn last_failure(&self, range: RangeId) -> Option<(Offset, &str)> {
        self.failures.get(&range).map(|failure| (failure.offset, failure.error.as_str()))
    }

    /// The ranges whose readers have lately stopped at a missing or corrupt object, each with its error.
    pub(crate) fn lost_objects(&self) -> impl Iterator<Item = (RangeId, &str)> {
        let losses = self.failures.iter().filter(|(_, failure)| failure.is_loss);
        losses.map(|(range, failure)| (*range, failure.error.as_str()))
    }

    /// True once for each recent failure at `from`. A slow reader polls only after the failed claim has expired.
    pub(crate) fn take_failure(&mut self, range: RangeId, from: Offset) -> bool {
        let Some(failure) = self.failures.get_mut(&range) else { return false };
        if failure.offset != from || failure.is_taken {
            return false;
        }
        failure.is_taken = true;
        true
    }

    pub(crate) fn on_object(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        barriers: &mut Barriers,
        number: u64,
        result: Result<archive::Reply, StoreError>,
    ) {
        self.downloads.on_object(rt, meta, barriers, number, result);
    }

    pub(crate) fn on_decoded(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        number: u64,
        output: Arc<dyn Any + Send + Sync>,
    ) {
        self.downloads.on_decoded(rt, number, output);
        self.advance(rt, meta, 0);
    }

    pub(crate) fn on_barrier(&mut self, rt: &mut Runtime, meta: &Catalog, number: u64, confirmed: bool) {
        self.downloads.on_barrier(rt, number, confirmed);
        self.advance(rt, meta, 0);
    }

    pub(super) fn tick(&mut self, rt: &mut Runtime, meta: &Catalog) {
        if cfg!(any(test, feature = "test-hooks")) {
            self.downloads.cache.check_invariants();
        }
        self.claims.retain(|_, claim| claim.expires.is_none_or(|at| rt.now < at));
        self.failures.retain(|_, failure| rt.now.since(failure.at) < EXPLAINED_FOR);
        self.readahead.forget_idle(rt.now);
        self.downloads.expire_failures(rt.now);
        self.advance(rt, meta, 0);
    }

    fn enqueue(&mut self, rt: &mut Runtime, meta: &Catalog, tag: Io, segment: SegmentId, query: Query) {
        let deadline = rt.now.plus(TIMEOUT);
        let older = self.waiters.len();
        self.waiters.push(Waiter { tag, segment, query, deadline, pins: Vec::new() });
        self.advance(rt, meta, older);
        match self.waiters.len() > older {
            true => rt.tier_stats.cache_misses += 1,
            false => rt.tier_stats.cache_hits += 1,
        }
    }

    /// Answers the waiters from index `first` on, or starts their downloads, oldest first.
    fn advance(&mut self, rt: &mut Runtime, meta: &Catalog, first: usize) {
        // A download evicts, so all waiters first pin what they need.
        let mut attempts = Vec::new();
        for mut waiter in self.waiters.split_off(first) {
            waiter.pins.clear();
            let attempt = self.attempt(rt, meta, waiter.segment, waiter.query, &mut waiter.pins);
            attempts.push((attempt, waiter));
        }
        // Every waiter is about to ask for room again.
        if first == 0 {
            self.downloads.is_congested = false;
        }
        for (attempt, waiter) in attempts {
            match attempt {
                Attempt::Needs(target, _) if rt.now < waiter.deadline => {
                    self.downloads.demand(rt, meta, target);
                    self.waiters.push(waiter);
                }
                Attempt::Needs(target, offset) => self.time_out(rt, &waiter, &target, offset),
                Attempt::Cached(remote, block, batches) => {
                    self.serve(rt, meta, waiter, &remote, &block, &batches);
                }
                Attempt::Answered(response) => {
                    // The next poll finds the same answer, or another row.
                    if let Query::Claim(from) = waiter.query {
                        self.claims.remove(&(waiter.segment.range, from));
                    }
                    respond(rt, Source::Location, waiter.tag, response);
                }
            }
        }
        rt.tier_stats.cache_bytes = (self.downloads.cache.bytes() + self.downloads.running_bytes()) as u64;
    }

    /// Answers a waiter whose block is cached.
    fn serve(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        waiter: Waiter,
        remote: &Remote,
        block: &Block,
        batches: &[Batch],
    ) {
        let response = match waiter.query {
            Query::Read(from, bytes_max) => {
                let batches = select(batches, from, bytes_max, remote.seed, waiter.segment);
                // Lag measurements do not read on.
                if !matches!(waiter.tag, Io::Groups(_)) {
                    self.on_read(rt, meta, waiter.segment, block, &batches);
                }
                ReplicaResponse::Store(Reply::Read(batches))
            }
            Query::SeekTime(at) => {
                let found = batches.iter().find(|batch| batch.header.append_time >= at);
                let offset = found.map_or(block.end, |batch| batch.header.base_offset);
                ReplicaResponse::Store(Reply::OffsetForTime(offset))
            }
            Query::Claim(from) => {
                let expires = Some(rt.now.plus(CLAIM_TTL));
                let bytes = block.span.len as usize;
                let claim = Claim { expires, bytes, _pins: waiter.pins, failure: None };
                self.claims.insert((waiter.segment.range, from), claim);
                ReplicaResponse::NoReply
            }
        };
        respond(rt, Source::Location, waiter.tag, response);
    }

    /// Fails a waiter that still lacks `target` at its deadline. A claim keeps the failure for the next poll.
    fn time_out(&mut self, rt: &mut Runtime, waiter: &Waiter, target: &Target, offset: Offset) {
        let cause = rt.tier_stats.error(rt.now, rt.config.settings().backup_interval).unwrap_or("timed out");
        let error = format!("cannot read {}: {cause}", target.path());
        self.report(rt, waiter.segment, offset, error, |error| TierLog::StoreFailing { error });
        if let Query::Claim(from) = waiter.query {
            let expires = Some(rt.now.plus(FAILURE_TTL));
            let failure = Some(ReplicaResponse::Unreachable);
            self.claims.insert((waiter.segment.range, from), Claim { expires, failure, ..Claim::default() });
        }
        respond(rt, Source::Location, waiter.tag, ReplicaResponse::Unreachable);
    }

    fn attempt(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        segment: SegmentId,
        query: Query,
        pins: &mut Vec<Item>,
    ) -> Attempt {
        let Some((row, remote)) = meta.segment(segment).and_then(|row| Some((row, *row.remote.as_deref()?)))
        else {
            return Attempt::Answered(ReplicaResponse::Unreachable);
        };
        let topic = segment.range.topic;
        let (mut offset, skip) = match query {
            Query::Read(from, _) if from < row.start => {
                return Attempt::failed(Error::OutOfRange { base: row.start });
            }
            Query::Read(from, _) | Query::Claim(from) => (from, Skip::Nothing),
            Query::SeekTime(WallTime(0)) => return Attempt::found(row.start),
            Query::SeekTime(at) => (row.start, Skip::AppendedBefore(at)),
        };
        let place = self.downloads.cache.search((row, remote), &mut offset, skip, pins);
        if let Query::SeekTime(at) = query
            && ends_seek(&place, at)
        {
            return Attempt::found(offset);
        }
        let target = match place {
            Place::Gap(end) => {
                let damage =
                    Damage { position: 0, offset, class: DamageClass::Payload, resume_at: Some(end) };
                return Attempt::failed(Error::Damaged(damage));
            }
            Place::End => return Attempt::failed(Error::EndOfData { end: row.end().unwrap_or(offset) }),
            Place::Block(remote, ref index, number) => {
                let block = index.blocks[number];
                if let Some(Item::Block(batches)) = self.downloads.cache.get((remote.upload, block.span)) {
                    pins.push(Item::Block(batches.clone()));
                    return Attempt::Cached(remote, block, batches);
                }
                Target { topic, remote, blocks: vec![block] }
            }
            Place::Unknown { remote, .. } | Place::Invalid(remote) => {
                Target { topic, remote, blocks: Vec::new() }
            }
        };
        let damage = match place {
            Place::Invalid(_) => Some(format!("{} does not cover offset {offset}", target.path())),
            _ => self.downloads.damage(target.key()),
        };
        let Some(error) = damage else { return Attempt::Needs(target, offset) };
        if meta.accepts_loss_in(topic, &target.remote)
            && let Some(loss) = loss_at(&place, offset)
        {
            self.failures.remove(&segment.range);
            return match query {
                Query::SeekTime(_) => Attempt::found(offset),
                Query::Read(..) | Query::Claim(_) => Attempt::failed(Error::Damaged(loss)),
            };
        }
        self.report_damage(rt, segment, row, offset, error)
    }

    /// Fails an attempt that needs a missing or corrupt object.
    fn report_damage(
        &mut self,
        rt: &mut Runtime,
        segment: SegmentId,
        row: &Segment,
        offset: Offset,
        error: String,
    ) -> Attempt {
        rt.tier_stats.damaged += 1;
        let has_replicas = !row.is_evicted();
        let event = |error| TierLog::Damaged { segment, error, has_replicas };
        self.report(rt, segment, offset, error.clone(), event);
        if let Some(failure) = self.failures.get_mut(&segment.range) {
            failure.is_loss = !has_replicas;
        }
        Attempt::failed(storage_error(error))
    }

    fn report(
        &mut self,
        rt: &mut Runtime,
        segment: SegmentId,
        offset: Offset,
        error: String,
        event: impl FnOnce(String) -> TierLog,
    ) {
        if self.next_log <= rt.now {
            self.next_log = rt.now.plus(LOG_INTERVAL);
            rt.log(LogEvent::Tier(event(error.clone())));
        }
        if self.failures.len() < EXPLAINED_MAX {
            self.failures.insert(
                segment.range,
                Failure { at: rt.now, offset, error, is_taken: false, is_loss: false },
            );
        }
    }

    /// Renews the claims on a block. At its end, releases them and reads ahead.
    fn on_read(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        segment: SegmentId,
        block: &Block,
        read: &[Batch],
    ) {
        let range = segment.range;
        let offsets = block.start..block.end;
        if self.last_failure(range).is_some_and(|(offset, _)| offsets.contains(&offset)) {
            self.failures.remove(&range);
        }
        if read.last().is_some_and(|last| last.header.end_offset() == block.end) {
            self.claims.retain(|(of, from), _| *of != range || !offsets.contains(from));
            self.readahead.advance(rt, meta, &mut self.downloads, segment, block);
        }
        for (_, claim) in self.claims.range_mut((range, block.start)..(range, block.end)) {
            claim.expires = Some(rt.now.plus(CLAIM_TTL));
        }
    }
}

/// Whether a seek for the time `at` ends at the start of `place`, so that it needs no block.
fn ends_seek(place: &Place, at: WallTime) -> bool {
    match place {
        Place::Block(_, index, number) => index.blocks[*number].first_append >= at,
        // A seek stops before a gap, so that the reader learns of it.
        Place::Gap(_) | Place::End => true,
        Place::Unknown { .. } | Place::Invalid(_) => false,
    }
}

/// What is lost with the block, index or list at `place`. A recall needs a block's position in a replica.
fn loss_at(place: &Place, offset: Offset) -> Option<Damage> {
    let (position, offset, end) = match *place {
        Place::Block(_, ref index, number) => {
            let Block { start, end, .. } = index.blocks[number];
            (index.blocks[..number].iter().map(Block::byte_size).sum(), start, end)
        }
        Place::Unknown { end, .. } => (0, offset, end),
        _ => return None,
    };
    Some(Damage { position, offset, class: DamageClass::Payload, resume_at: Some(end) })
}

/// What a replica of `segment` would return of a block whose checksums are those of `seed`.
fn select(
    block: &[Batch],
    from: Offset,
    bytes_max: usize,
    seed: SegmentId,
    segment: SegmentId,
) -> Vec<Batch> {
    let rest = &block[block.partition_point(|batch| batch.header.end_offset() <= from)..];
    let mut bytes = 0;
    let mut batches = Vec::new();
    for batch in rest {
        bytes += batch.header.frame_len();
        if !batches.is_empty() && bytes > bytes_max as u64 {
            break;
        }
        batches.push(batch.clone());
    }
    // A reader pays only for what it gets, so that must not keep the whole block alive.
    if batches.len() < block.len() {
        let mut buffer = BytesMut::with_capacity(batches.iter().map(|batch| batch.payload.len()).sum());
        for batch in &mut batches {
            buffer.extend_from_slice(&batch.payload);
            batch.payload = buffer.split().freeze();
        }
    }
    if seed != segment {
        portable::reseed(&mut batches, Seed::of(seed), Seed::of(segment));
    }
    batches
}
