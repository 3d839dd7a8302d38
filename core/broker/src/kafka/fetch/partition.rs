//! Reads one partition of a fetch along its chain of ranges, within the fetch's byte limits.
//!
//! Invariants:
//! - `next` passes an offset only if its batch is in the reply, or if no record can ever be read there. A client
//!   cannot be told of lost records, so it passes those only once an operator has accepted their loss.
//! - A fetch that does not continue the previous one reads nothing until the metadata is confirmed. A node that
//!   has missed a split would deliver a moved key's later records without its earlier ones.

use std::ops::{ControlFlow, Range};
use std::task::Poll;

use metadata::vnode::Link;
use storage::format::batch::Batch;
use types::cursor::SpanPosition;
use types::settings::{Defaults, FETCH_BYTES};
use types::{KeySpan, Offset, RangeId, RangeSeq, limits};

use super::{error_at, projection, start_of};
use crate::api::kafka::fetch::{Error, Fetch, PartitionData, PartitionFetch};
use crate::api::maintenance_config::SkipOrigin;
use crate::context::Context;
use crate::kafka::Deps;
use crate::metadata::Catalog;
use crate::payload::{Frames, Projection};
use crate::probe::probe;
use crate::read::{Batches, Caller, Found, Gap};
use crate::runtime::tags::read::ReadError;
use crate::skips::SkipTracker;

/// Clients ask for 50 MB, but a larger reply is no faster. This also bounds what one reply filters.
const REPLY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Sizes the first read of a partition that wants only some offsets.
const OFFSET_BYTES_GUESS: u64 = 1280;

#[derive(Debug)]
pub(super) struct Partition {
    pub(super) asked: PartitionFetch,
    /// The index of its topic in the fetch.
    pub(super) topic: usize,
    pub(super) rank: Rank,
    pub(super) caller: Caller,
    pub(super) state: State,
    /// The keys that the client takes the partition to have.
    pub(super) span: Option<KeySpan>,
    pub(super) stops_at_corruption: bool,
    /// As of the last visit.
    bounds: Range<u64>,
    /// The last stable offset, if the partition has transactions.
    stable: Option<u64>,
    /// Whether that offset keeps this fetch from further records.
    is_blocked: bool,
    next: u64,
    frames: Frames,
    /// Whether `next` has passed lost records.
    has_loss: bool,
    /// Whether another partition has needed the room of its frames.
    is_discarded: bool,
    /// The range at whose end the last visit stopped, if a wake-up will follow its next records.
    idle_in: Option<RangeSeq>,
    /// The high watermark when this fetch first found records.
    first_end: Option<u64>,
}

/// A partition's place in the order of its fetch. The lowest comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) turn: u64,
    /// Unique in the fetch.
    pub(super) tiebreak: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Needs the end check of its topic.
    Unconfirmed,
    /// Has records, and waits for other partitions' reads.
    Queued,
    Reading(Read),
    /// At the end.
    Idle,
    /// A wake-up tells when to try again.
    Unavailable,
    /// A wake-up follows the download, which outlives the fetch.
    Downloading,
    /// Has more records than the reply can take, or should wait for.
    Full,
    Failed(Error),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Read {
    range: RangeId,
    /// What it has reserved of the reply. 0 if it is expected to find the end.
    bytes: usize,
}

impl State {
    pub(super) fn waits(self) -> bool {
        matches!(self, Self::Idle | Self::Unavailable | Self::Downloading)
    }
}

/// What the partitions of a fetch share.
#[derive(Debug, Default)]
pub(super) struct Totals {
    bytes_min: usize,
    bytes_max: usize,
    accepts_zstd: bool,
    bytes: usize,
    /// The room that full partitions have left unused. As in Kafka, it counts toward `bytes_min`.
    slack: usize,
    is_full: bool,
    /// The sum of the partitions' charges.
    pub(super) memory: usize,
    /// The store reads in flight, and their size.
    reads: usize,
    reserved: usize,
    /// The first partition that has taken records so far. One before it still gets a batch of any size, because it
    /// would starve if its reads are always slower.
    first: Option<Rank>,
    /// Whether the reply has a batch above a limit.
    has_oversized: bool,
    has_overflowed: bool,
}

fn is_primary_down(ctx: &Context, range: RangeId) -> bool {
    let Ok(topic) = ctx.meta.resolve(range.topic) else { return false };
    let primary = topic.vnode().active_segment(range).and_then(|(_, segment)| segment.replicas.first());
    primary.is_some_and(|node| !ctx.rt.liveness.is_up(*node))
}

/// Whether the rest of a limit is not worth another read.
fn is_nearly_used(bytes: usize, limit: usize) -> bool {
    bytes > 0 && bytes >= limit - limit / 16
}

impl Totals {
    pub(super) fn new(
        &Fetch { bytes_min, bytes_max, accepts_zstd, .. }: &Fetch,
        defaults: &Defaults,
    ) -> Self {
        let bytes_max = defaults.number(FETCH_BYTES).map_or(bytes_max, |limit| bytes_max.min(limit as usize));
        Self { bytes_min, bytes_max: bytes_max.min(REPLY_BYTES_MAX), accepts_zstd, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(super) fn suffice(&self) -> bool {
        self.is_full || self.bytes + self.slack >= self.bytes_min
    }

    /// Whether a partition that has records need not queue.
    pub(super) fn has_slot(&self) -> bool {
        self.reads == 0
            || self.reads < limits::READS_AHEAD_PER_READER_MAX
                && !is_nearly_used(self.bytes + self.reserved, self.bytes_max)
    }

    /// Whether only partitions after this one have taken records, or none.
    pub(super) fn leads(&self, rank: Rank) -> bool {
        self.first.is_none_or(|first| rank < first)
    }

    /// Counts a batch of `bytes` for a partition that had `room` left. The batches of all other partitions must go if
    /// the reply cannot hold them too, or would have two oversized ones.
    fn add(&mut self, rank: Rank, bytes: usize, room: usize) {
        let exceeds_reply = bytes > self.bytes_max.saturating_sub(self.bytes);
        let exceeds_partition = bytes > room;
        if exceeds_reply || (exceeds_partition && self.has_oversized) {
            probe!("kafka: an oversized batch displaces those of other partitions", !self.is_empty());
            self.bytes = 0;
            self.has_overflowed = true;
        }
        self.has_oversized |= exceeds_reply || exceeds_partition;
        self.bytes += bytes;
        if bytes > 0 && self.leads(rank) {
            self.first = Some(rank);
        }
    }

    /// Whether the partition just visited took an oversized batch, for which all others must make room.
    pub(super) fn take_overflow(&mut self) -> bool {
        std::mem::take(&mut self.has_overflowed)
    }
}

/// Where a partition reads next.
#[derive(Clone, Copy)]
struct Place {
    link: Link,
    tail: RangeId,
    projection: Projection,
    has_records: bool,
}

impl Partition {
    pub(super) fn new(asked: PartitionFetch, topic: usize, rank: Rank, mut caller: Caller) -> Self {
        (caller.needs_whole_batches, caller.announces_end) = (true, !asked.continues);
        caller.skips_downloads = true;
        let state = State::Unconfirmed;
        let frames = Frames::default();
        Self {
            asked,
            topic,
            rank,
            caller,
            state,
            span: asked.span,
            stops_at_corruption: false,
            bounds: 0..0,
            stable: None,
            is_blocked: false,
            next: asked.offset,
            frames,
            is_discarded: false,
            has_loss: false,
            idle_in: None,
            first_end: None,
        }
    }

    /// Whether the client must act, so that the fetch should not wait for records. A client that receives a
    /// transient error at once would retry without a pause.
    pub(super) fn is_urgent(&self) -> bool {
        matches!(self.state, State::Failed(Error::Unresolved | Error::Split | Error::OutOfRange))
            || self.state.waits() && self.next > self.asked.offset && self.caller.allowance.bytes == 0
    }

    /// Whether the followers have committed records that the local primary cannot read yet.
    pub(super) fn awaits_fsync(&self) -> bool {
        self.state == State::Idle && self.next < self.bounds.end && !self.is_blocked
    }

    /// Whether it wants only some offsets, and waiting would bring no more of them.
    pub(super) fn has_ended(&self) -> bool {
        self.asked.until < u64::MAX && matches!(self.state, State::Full | State::Failed(_))
    }

    pub(super) fn has_advanced(&self) -> bool {
        self.next > self.asked.offset
    }

    /// Before the upgrade is finalized, an ordered share group stops at a corrupt batch that other readers pass.
    fn error_at(&self, ctx: &Context, gap: Gap) -> Option<Error> {
        let blocks_keys = self.stops_at_corruption && gap.is_corrupt && gap.is_open_loss();
        error_at(ctx, gap).or(blocks_keys.then_some(Error::Storage))
    }

    fn is_complete(&self) -> bool {
        self.next >= self.asked.until
    }

    pub(super) fn discard(&mut self) {
        self.is_discarded |= self.caller.allowance.bytes > 0;
    }

    pub(super) fn into_result(self) -> Result<PartitionData, Error> {
        let idle_in = self.idle_in.filter(|_| self.next == self.asked.offset && !self.awaits_fsync());
        let Self { bounds, asked, .. } = self;
        match self.state {
            State::Failed(error @ (Error::Unresolved | Error::Split)) => return Err(error),
            // The next fetch meets any error again.
            _ if self.next > asked.offset => {}
            State::Idle | State::Full | State::Downloading => {}
            State::Queued | State::Reading(_) if self.next < bounds.end && !self.is_blocked => {}
            State::Failed(error) => return Err(error),
            _ => return Err(Error::Unavailable),
        }
        let bounds = bounds.start..bounds.end.max(self.next);
        let span = self.span.ok_or(Error::Unavailable)?;
        let (frames, next) =
            if self.is_discarded { (Frames::default(), asked.offset) } else { (self.frames, self.next) };
        // After a seal, only a lower bound is known until the ledger follows.
        let floor = if self.caller.reads_uncommitted || next == asked.offset { bounds.start } else { next };
        let stable = self.stable.map_or(bounds.end, |stable| stable.max(floor).min(bounds.end));
        Ok(PartitionData { bounds, stable, span, frames, next, has_loss: self.has_loss, idle_in })
    }

    /// Reads until it has to wait or stop. `is_confirmed` describes the metadata of the topic, or has its error.
    pub(super) fn visit(
        &mut self,
        deps: &mut Deps<'_>,
        totals: &mut Totals,
        skips: &mut SkipTracker,
        is_confirmed: Result<bool, Error>,
    ) {
        self.idle_in = None;
        let mut resumed = None;
        if let State::Reading(read) = self.state {
            totals.reads -= usize::from(read.bytes > 0);
            totals.reserved -= read.bytes;
            resumed = Some(read);
        } else {
            self.caller.start_pass();
        }
        self.state = loop {
            if self.is_complete() {
                break State::Full;
            }
            let place = is_confirmed.map_err(State::Failed).and_then(|it| self.locate(deps, it));
            // The offset may now be in a child range, and a read that has learned of records needs a slot.
            let is_current = |read: &Read| {
                place.is_ok_and(|it| it.link.range == read.range && (read.bytes > 0 || !it.has_records))
            };
            if resumed.take_if(|read| !is_current(read)).is_some() {
                probe!("kafka: a read is outdated when it resumes");
                deps.reader.cancel(deps.ctx, self.caller.tag);
            }
            let step = match place {
                Ok(place) => self.read(deps, totals, skips, place, resumed.take()),
                Err(State::Failed(Error::OutOfRange)) if self.pass_jump(&deps.ctx.meta) => continue,
                Err(State::Failed(Error::OutOfRange)) if self.pass_expired_replay(deps, skips) => continue,
                Err(state) => break state,
            };
            if let ControlFlow::Break(state) = step {
                break state;
            }
        };
    }

    fn locate(&mut self, deps: &Deps<'_>, is_confirmed: bool) -> Result<Place, State> {
        if !is_confirmed && (!self.asked.continues || !self.caller.waits) {
            return Err(State::Unconfirmed);
        }
        // A client that fetches by name may have its offset from the topic that has the name now.
        let topic = deps.ctx.meta.resolve(self.asked.topic).map_err(|_| State::Failed(Error::Unresolved))?;
        let chain = topic.chain(self.asked.partition).ok_or(State::Failed(Error::Unresolved))?;
        // The first growth changes the span of partition 0, but takes none of its records.
        if topic.is_fixed() {
            self.span = Some(chain.span());
        }
        if *self.span.get_or_insert(chain.span()) != chain.span() {
            probe!("kafka: a partition splits under its consumer");
            return Err(State::Failed(Error::Split));
        }
        let tail = chain.tail();
        let readable = deps.reader.bounds(deps.ctx, deps.writer, tail.range).committed;
        let committed = deps.writer.unpublished(tail.range).map_or(readable, |it| it.end.max(readable));
        self.bounds = start_of(topic, chain)..tail.partition_offset(committed);
        let stable = deps.reader.stable(deps.ctx, deps.writer, tail.range);
        self.stable = stable.as_ref().map(|it| tail.partition_offset(it.end));
        let is_limited = !self.caller.reads_uncommitted && stable.is_some_and(|it| it.end < readable);
        self.is_blocked = is_limited && self.stable <= Some(self.next);
        let Some(link) = chain.locate(self.next).filter(|_| self.next >= self.bounds.start) else {
            return Err(if is_confirmed { State::Failed(Error::OutOfRange) } else { State::Unconfirmed });
        };
        let projection = projection(topic, chain, link, link.range_offset(self.next));
        Ok(Place {
            link,
            tail: tail.range,
            projection,
            has_records: self.next < tail.partition_offset(readable) && !self.is_blocked,
        })
    }

    /// Passes a jump below the first retained offset, and returns whether it has. The client would otherwise reset its
    /// offset, by default to the end, although none of the records that it waits for has expired.
    fn pass_jump(&mut self, meta: &Catalog) -> bool {
        let Ok(topic) = meta.resolve(self.asked.topic) else { return false };
        let Some(chain) = topic.chain(self.asked.partition) else { return false };
        let at = chain.position_at(self.next);
        let range = topic.range_id(at.range);
        let Some(jump) = topic.vnode().jump_at(range, at.next) else { return false };
        if topic.vnode().is_lost_checkpoint(range, at.next) {
            return false;
        }
        self.next += jump.end.since(at.next);
        true
    }

    /// Moves to the first retained offset if retention has overtaken a replay. Returns whether it has.
    fn pass_expired_replay(&mut self, deps: &mut Deps<'_>, skips: &mut SkipTracker) -> bool {
        let topic = self.asked.topic;
        let next = self.next;
        let start = self.bounds.start;
        let Ok(live) = deps.ctx.meta.resolve(topic) else { return false };
        let is_replayed =
            |chain: &_| live.vnode().is_replayed(*chain, self.caller.allowance.user(), next..next + 1);
        let chain = live.chain(self.asked.partition).filter(|it| next < start && is_replayed(it));
        let Some(at) = chain.map(|chain| chain.position_at(next)) else { return false };
        let gap = Gap::expired(live.vnode(), live.range_id(at.range), at.next..at.next.plus(start - next));
        skips.log_skip(deps.ctx, (topic, None, None), SkipOrigin::Cursor, at, gap);
        self.next = start;
        true
    }

    /// The size of the next read.
    fn reserve(
        &mut self,
        deps: &mut Deps<'_>,
        totals: &mut Totals,
        place: Place,
    ) -> ControlFlow<State, usize> {
        if !place.has_records {
            return ControlFlow::Continue(0);
        }
        deps.reader.follow_end(deps.ctx, place.tail);
        // A follower of a busy partition is always a little behind, and would chase the end instead of replying.
        let first_end = *self.first_end.get_or_insert(self.bounds.end);
        let has_enough = self.next >= first_end && !totals.is_empty() && totals.suffice();
        if totals.is_full || self.is_discarded || has_enough {
            return ControlFlow::Break(State::Full);
        } else if !totals.has_slot() {
            return ControlFlow::Break(State::Queued);
        }
        let room = totals.bytes_max.saturating_sub(totals.bytes + totals.reserved);
        self.caller.window_bytes = window(self.room().min(room).min(self.wanted_bytes()));
        ControlFlow::Continue(self.caller.window_bytes)
    }

    /// Estimates the size of the remaining offsets from that of the earlier ones.
    fn wanted_bytes(&self) -> usize {
        let taken = self.caller.allowance.bytes as u64;
        let per_offset = taken.checked_div(self.next - self.asked.offset).unwrap_or(OFFSET_BYTES_GUESS);
        usize::try_from((self.asked.until - self.next).saturating_mul(per_offset + 1)).unwrap_or(usize::MAX)
    }

    fn room(&self) -> usize {
        self.asked.bytes_max.saturating_sub(self.caller.allowance.bytes)
    }

    fn read(
        &mut self,
        deps: &mut Deps<'_>,
        totals: &mut Totals,
        skips: &mut SkipTracker,
        place: Place,
        resumed: Option<Read>,
    ) -> ControlFlow<State> {
        let range = place.link.range;
        let Projection { from, selected, .. } = place.projection;
        let bytes = match resumed {
            Some(read) => read.bytes,
            None => self.reserve(deps, totals, place)?,
        };
        let allowance = &mut self.caller.allowance;
        allowance.sibling_bytes = totals.memory + totals.reserved - allowance.memory.amount();
        allowance.is_overtaken = !totals.is_empty() && totals.leads(self.rank);
        let result = deps.reader.read(deps.ctx, deps.writer, &mut self.caller, range, from..Offset(u64::MAX));
        totals.bytes_max = totals.bytes_max.min(self.caller.allowance.bytes_max);
        let Poll::Ready(result) = result else {
            totals.reads += usize::from(bytes > 0);
            totals.reserved += bytes;
            return ControlFlow::Break(State::Reading(Read { range, bytes }));
        };
        ControlFlow::Break(match result {
            Ok(Found::Batches(batches)) => return self.take(deps, totals, place, batches),
            Ok(Found::Gap(_))
                if deps
                    .ctx
                    .meta
                    .resolve(range.topic)
                    .is_ok_and(|topic| topic.vnode().is_lost_checkpoint(range, from)) =>
            {
                State::Failed(Error::OutOfRange)
            }
            Ok(Found::Gap(gap)) => {
                if let Some(error) = self.error_at(deps.ctx, gap) {
                    skips.log_stop(deps.ctx, range, from);
                    return ControlFlow::Break(State::Failed(error));
                }
                let at = SpanPosition { range: range.seq, span: selected, next: from };
                let user = gap.is_loss().then(|| self.caller.allowance.user().to_owned());
                skips.log_skip(deps.ctx, (range.topic, None, user), SkipOrigin::Cursor, at, gap);
                self.has_loss |= gap.is_loss();
                self.next = place.link.partition_offset(gap.next);
                return ControlFlow::Continue(());
            }
            // The cached watermark may be far behind, and librdkafka would report the end of the partition there.
            Ok(Found::End) if is_primary_down(deps.ctx, range) => {
                deps.reader.retry_later(deps.ctx, range);
                State::Unavailable
            }
            Ok(Found::End) => {
                self.idle_in = deps.reader.will_wake(&deps.ctx.meta, range).then_some(range.seq);
                State::Idle
            }
            Err(ReadError::Downloading) => State::Downloading,
            Err(error @ (ReadError::ObjectStoreUnavailable | ReadError::ObjectUnreadable)) => {
                State::Failed(error.into())
            }
            // The offset follows records that only the followers have fsynced.
            Err(ReadError::BeyondEnd) if self.next <= self.bounds.end => State::Idle,
            Ok(Found::OverBudget) if place.has_records => {
                totals.is_full = true;
                State::Full
            }
            Err(error @ (ReadError::BeyondEnd | ReadError::Storage)) => State::Failed(error.into()),
            Ok(Found::OverBudget | Found::Replaced | Found::Removed)
            | Err(ReadError::Unavailable | ReadError::Overloaded) => {
                deps.reader.retry_later(deps.ctx, range);
                State::Unavailable
            }
        })
    }

    fn take(
        &mut self,
        deps: &mut Deps<'_>,
        totals: &mut Totals,
        place: Place,
        mut batches: Batches,
    ) -> ControlFlow<State> {
        let Place { link, projection, .. } = place;
        let zstd = totals.accepts_zstd;
        let end = batches.offsets.end;
        let mut unpaid = batches.shared_bytes();
        let mut bytes = 0;
        while !self.is_discarded && !self.is_complete() {
            let is_first = totals.leads(self.rank);
            let room = self.room().min(totals.bytes_max.saturating_sub(totals.bytes));
            let accepts = |batch: &Batch| {
                bytes = projection.served_bytes(batch, zstd);
                let converted = projection.converted_bytes(batch, zstd);
                totals.is_full |= converted.is_some_and(|it| !self.caller.allowance.can_grow(it));
                is_first || (bytes <= room && !(totals.is_full && converted.is_some()))
            };
            let Some(batch) = batches.next_whole_if(accepts) else { break };
            totals.add(self.rank, bytes, self.room());
            let memory = std::mem::take(&mut unpaid) + projection.converted_bytes(batch, zstd).unwrap_or(0);
            self.caller.allowance.add(memory + size_of::<(Projection, Batch)>());
            totals.memory += memory + size_of::<(Projection, Batch)>();
            self.caller.allowance.bytes += bytes;
            self.next = link.partition_offset(batch.header.end_offset());
            let batch = batch.clone();
            if !batches.is_aborted(&batch) {
                self.frames.push(projection, batch);
            }
        }
        let has_left_some = !batches.offsets.is_empty() && !self.is_complete();
        deps.reader.finish(deps.ctx, deps.writer, &mut self.caller, batches, None);
        // After a restart, only a read shows how far a sole replica reaches.
        self.bounds.end = self.bounds.end.max(link.partition_offset(end));
        // A fetch that waits for `bytes_min` must leave memory for the user's other readers.
        totals.is_full |= is_nearly_used(totals.bytes, totals.bytes_max)
            || (has_left_some && totals.bytes + bytes > totals.bytes_max)
            || !self.caller.allowance.can_grow(limits::READ_WINDOW_BYTES);
        if !has_left_some && !is_nearly_used(self.caller.allowance.bytes, self.asked.bytes_max) {
            return ControlFlow::Continue(());
        }
        totals.slack += self.room();
        deps.reader.read_ahead(deps.ctx, deps.writer, link.range, end, window(self.asked.bytes_max));
        ControlFlow::Break(State::Full)
    }
}

fn window(bytes: usize) -> usize {
    bytes.clamp(limits::READ_AHEAD_BYTES, limits::CATCH_UP_READ_BYTES_MAX)
}
