//! Producers that repeat themselves: which of their requests a range has, so that none is appended twice.
//!
//! Owns, for each range this node is primary of, what is remembered of producers ([`table`]) and how far back it was
//! read from earlier segments ([`unread`]). Does not place records and does not append them: `segments` asks here first.
//! `docs/idempotence.md` says why this is enough.
//!
//! - A request is judged only while its range takes appends, and against everything the range and its ancestors hold.
//! - What is neither remembered nor certainly new is refused, never appended.
//! - A request that names one to follow is appended behind that one or not at all.
//! - A repetition is answered with the outcome of what it repeats, and not before that has one.

mod table;
mod unread;

use std::collections::BTreeSet;
use std::time::Duration;

use metadata::vnode::{
    RangeState, {Segment, SegmentState},
};
use types::record::Walk;
use types::{KeySpan, Offset, RangeId, SegmentId, SegmentSeq, Stamp, TopicId, WallTime, limits};

use self::table::Table;
pub(crate) use self::table::Verdict;
use self::unread::Unread;
use crate::action::Reply;
use crate::auth::{Operation, Session};
use crate::event::RequestId;
use crate::node::Node;
use crate::planted::Bug;
use crate::produce;
use crate::records::Records;
use crate::segments::{InFlight, State, Waiting};

/// How often producers that fell silent are looked for.
const TICK: Duration = Duration::from_secs(5);

/// What a range knows of producers.
#[derive(Debug, Default)]
pub(crate) struct Producers {
    table: Table,
    unread: Unread,
    /// The last segment of which every append went through here.
    last: Option<SegmentId>,
}

/// Requests that bear a stamp, counted since the start; parts of requests, one for each range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Repeats {
    /// Repetitions that were answered like what they repeat, and stored nothing.
    pub answered: u64,
    /// Those of which an ancestor had some records: the others were appended.
    pub completed: u64,
    /// Refused because it is not known any more whether they repeat something.
    pub forgotten: u64,
    /// Refused because their producer has begun a later life.
    pub fenced: u64,
    /// Refused because they were born later than it is here.
    pub ahead: u64,
    /// Refused because no copy could be read that would tell.
    pub unread: u64,
    /// Reads of earlier segments for what they say of producers.
    pub reads: u64,
}

/// What becomes of a request that bears a stamp.
#[expect(clippy::large_enum_variant, reason = "the large one is the usual one, and none is kept")]
pub(crate) enum Judged {
    /// It is appended, as it is or without what an ancestor has.
    Append(Waiting, Option<Records>),
    /// It has been answered, or is kept until it can be.
    Settled,
}

impl Producers {
    /// What is remembered: producers, and requests of them.
    pub(crate) fn len(&self) -> (usize, usize) {
        self.table.len()
    }

    fn judge(&self, stamp: &Stamp) -> Verdict {
        self.table.judge(stamp, self.unread.bound())
    }

    /// Whether a request needs no [`Node::judge_producer`]: it is its producer's next, and was born by `latest`.
    pub(crate) fn expects(&self, stamp: Option<&Stamp>, latest: WallTime) -> bool {
        stamp.is_some_and(|stamp| stamp.born <= latest && self.table.is_next(stamp, self.unread.bound()))
    }

    /// A request was given its place, below `end`.
    pub(crate) fn took(&mut self, stamp: &Stamp, segment: SegmentId, end: Offset, at: WallTime) {
        self.last = Some(segment);
        self.table.appended(stamp, end, at);
    }
}

impl Node {
    /// A segment of a range begins to take appends at `base`: what was in flight and did not come to be stored is
    /// forgotten, and what others have appended since has to be read.
    pub(crate) fn resume_producers(&mut self, id: RangeId, segment: SegmentId, base: Offset) {
        let forgets = self.core.config.has_bug(Bug::ForgetProducers);
        let keeps = self.core.config.has_bug(Bug::KeepUnstored);
        let vnode = self.core.meta.of(id.topic);
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let end_of = |last: SegmentId| {
            let follows = SegmentSeq(last.seq.0 + 1) == segment.seq;
            if follows { Some(base) } else { vnode.segment(last).and_then(Segment::end) }
        };
        let producers = &mut range.producers;
        match producers.last.and_then(end_of) {
            Some(end) if end == base && !forgets => {
                if !keeps {
                    producers.table.cut(base);
                }
            }
            Some(_) | None => {
                // Whatever lies before `base` is earlier than the range's clock, and than this node's now.
                let bound = range.appended_at.max(self.core.wall);
                producers.table = Table::default();
                producers.unread =
                    if forgets { Unread::nothing() } else { Unread::before(segment, base, bound) };
                self.skip_to_unread(id);
            }
        }
        if let Some(range) = self.ranges.get_mut(&id) {
            range.producers.last = Some(segment);
        }
    }

    /// Judges a request that bears a stamp, of a range that takes appends.
    pub(crate) fn judge_producer(&mut self, id: RangeId, stamp: Stamp, request: Waiting) -> Judged {
        let wall = self.core.wall;
        let accepts = self.core.config.has_bug(Bug::AcceptForgotten);
        let early = self.core.config.has_bug(Bug::EchoEarly);
        let Some(range) = self.ranges.get_mut(&id) else { return Judged::Settled };
        if stamp.born > range.latest_birth(wall) {
            self.repeats.ahead += 1;
            return self.settle_producer(request, Err(produce::Error::Ahead(wall.0)));
        }
        let count = request.records.count;
        let mut verdict = range.producers.judge(&stamp);
        if verdict == Verdict::Forgotten {
            // What had to be read may have expired, or have come to its beginning.
            self.skip_to_unread(id);
            let Some(range) = self.ranges.get(&id) else { return Judged::Settled };
            verdict = range.producers.judge(&stamp);
        }
        let mut is_safe = true;
        for segment in self.ended_with(id, &stamp, &verdict) {
            is_safe &= self.lies_on_a_quorum(segment);
        }
        if !is_safe && !self.core.config.has_bug(Bug::EchoSealed) {
            return self.settle_producer(request, Err(produce::Error::NoQuorum));
        }
        let Some(range) = self.ranges.get_mut(&id) else { return Judged::Settled };
        let overtakes =
            range.producers.table.would_overtake(&stamp) && !self.core.config.has_bug(Bug::Overtake);
        match verdict {
            Verdict::New | Verdict::Partly(_) if overtakes => {
                self.settle_producer(request, Err(produce::Error::OutOfOrder))
            }
            Verdict::New => Judged::Append(request, None),
            Verdict::Stored => {
                self.repeats.answered += 1;
                self.settle_producer(request, Ok(count))
            }
            Verdict::Below(_) if early => self.settle_producer(request, Ok(count)),
            Verdict::Below(end) => {
                self.repeats.answered += 1;
                self.echo(id, end, request)
            }
            Verdict::Partly(spans) => {
                let rest = self.without(id.topic, &stamp, &request.records, &spans);
                match rest {
                    Some(rest) if rest.count == 0 => {
                        self.repeats.answered += 1;
                        self.settle_producer(request, Ok(count))
                    }
                    Some(rest) => {
                        self.repeats.completed += 1;
                        Judged::Append(request, Some(rest))
                    }
                    None => self.settle_producer(request, Err(produce::Error::NoSuchTopic)),
                }
            }
            Verdict::Fenced => {
                self.repeats.fenced += 1;
                self.settle_producer(request, Err(produce::Error::Fenced))
            }
            Verdict::Forgotten if accepts => Judged::Append(request, None),
            Verdict::Forgotten if range.producers.unread.has_failed() => {
                self.repeats.unread += 1;
                self.settle_producer(request, Err(produce::Error::Unavailable))
            }
            Verdict::Forgotten if range.producers.unread.has_more() => {
                range.waiting.push_back(request);
                self.read_back(id);
                Judged::Settled
            }
            Verdict::Forgotten | Verdict::Settled => {
                self.repeats.forgotten += 1;
                self.settle_producer(request, Err(produce::Error::Forgotten))
            }
        }
    }

    /// The ended segments in which what a request repeats may lie.
    fn ended_with(&self, id: RangeId, stamp: &Stamp, verdict: &Verdict) -> Vec<SegmentId> {
        let mut found = Vec::new();
        let tables = || self.core.meta.of(id.topic);
        match verdict {
            Verdict::New | Verdict::Settled | Verdict::Fenced | Verdict::Forgotten => return found,
            Verdict::Below(end) => {
                let at = tables().segment_at(id, Offset(end.0.saturating_sub(1)));
                found.extend(at.filter(|(_, listed)| !listed.is_active()).map(|(segment, _)| segment));
            }
            Verdict::Stored | Verdict::Partly(_) => {}
        }
        // Of what was read back it is not remembered where. Nothing is appended before it was born, or sealed before that.
        let is_since = |(_, listed): &(_, &Segment)| matches!(listed.state, SegmentState::Sealed(sealed) if sealed.at >= stamp.born);
        let parents =
            |range| tables().range(range).into_iter().flat_map(|listed| listed.parents.iter().copied());
        let mut left: BTreeSet<_> = parents(id).collect();
        left.extend((*verdict == Verdict::Stored).then_some(id.seq));
        // Numbers grow from parents to children, so none comes twice.
        while let Some(seq) = left.pop_last() {
            let range = RangeId { seq, ..id };
            // An empty one says nothing of those before it: it may have been sealed by any clock.
            let holds = |(_, listed): &(_, &Segment)| listed.end().is_some_and(|end| end > listed.start);
            let ended = tables().segments_of(range).rev().filter(holds);
            found.extend(ended.take_while(is_since).map(|(segment, _)| segment));
            left.extend(parents(range));
        }
        found
    }

    fn settle_producer(&mut self, request: Waiting, result: Result<u32, produce::Error>) -> Judged {
        self.produced(request.asker, request.bytes(), result);
        Judged::Settled
    }

    /// A repetition of something that was given its place and lies below `end`: it is answered when that is.
    fn echo(&mut self, id: RangeId, end: Offset, request: Waiting) -> Judged {
        let now = self.core.now;
        let count = request.records.count;
        let Some(range) = self.ranges.get_mut(&id) else { return Judged::Settled };
        let has_crew = range.crew.is_some();
        let State::Open(open) = &mut range.state else { return Judged::Settled };
        if end <= open.committed_end {
            return self.settle_producer(request, Ok(count));
        }
        let at = open.in_flight.partition_point(|append| append.end < end);
        if let Some(append) = open.in_flight.get_mut(at).filter(|append| append.end == end) {
            append.echoes.push(request);
            return Judged::Settled;
        }
        if !has_crew {
            // Its append has failed, and the segment is about to end.
            return self.settle_producer(request, Err(produce::Error::Storage));
        }
        // Whoever asked first was told that nobody knows; by now somebody may.
        let Waiting { asker, records } = request;
        let bytes = records.bytes();
        let append = InFlight { asker, count, bytes, end, at: now, records: None, echoes: Vec::new() };
        open.in_flight.insert(at, append);
        self.advance(id);
        Judged::Settled
    }

    /// The records of a request that lie outside some slices; `None` when their topic is gone.
    fn without(
        &self,
        topic: TopicId,
        stamp: &Stamp,
        records: &Records,
        spans: &[KeySpan],
    ) -> Option<Records> {
        let metadata = self.core.meta.of(topic).topic(topic)?;
        let (keyspace, hash) = (metadata.keyspace, metadata.key_hash);
        let (mut kept, mut count) = (bytes::BytesMut::new(), 0);
        let plain = records.plain().ok()?;
        for span in Walk::new(&plain).map_while(Result::ok) {
            let position = match span.key {
                Some(key) => keyspace.position(hash, key),
                None => stamp.keyless_position(keyspace),
            };
            if !spans.iter().any(|slice| slice.contains(position)) {
                kept.extend_from_slice(&plain[span.start..span.end]);
                count += 1;
            }
        }
        Some(records.part(kept.freeze(), count))
    }

    /// Forgets who has been silent for long, and more when a node remembers too much, now and then.
    pub(crate) fn keep_producers(&mut self) {
        let now = self.core.now;
        if self.producers_tick_at > now {
            return;
        }
        self.producers_tick_at = now.plus(TICK);
        let mut requests = 0;
        for range in self.ranges.values_mut() {
            let silent_since =
                range.appended_at.max(self.core.wall).0.saturating_sub(limits::PRODUCER_IDLE_MS);
            range.producers.table.drop_until(WallTime(silent_since));
            requests += range.producers.len().1;
        }
        while requests > limits::PRODUCER_REQUESTS_PER_NODE_MAX {
            let before = requests;
            requests = 0;
            for range in self.ranges.values_mut() {
                range.producers.table.drop_oldest();
                requests += range.producers.len().1;
            }
            if requests == before {
                return;
            }
        }
    }

    /// Names a producer and tells it the time: not earlier than anything its topic holds, as far as is known here.
    pub(crate) fn new_producer(&mut self, id: RequestId, session: &Session, topic: Option<&bytes::Bytes>) {
        let name = topic.cloned().unwrap_or_default();
        let reply = if self.may(session, Operation::Produce, &name) {
            self.topic(&name).ok_or(produce::Error::NoSuchTopic)
        } else {
            Err(produce::Error::Denied)
        };
        let reply = match reply {
            Ok(topic) => Reply::Producer { id: self.draw_producer(), now: self.clock_of(topic) },
            Err(error) => Reply::Failed(error.reason()),
        };
        self.core.reply(id, reply);
    }

    fn draw_producer(&mut self) -> types::ProducerId {
        loop {
            let drawn = self.core.random.u128();
            let half = u64::try_from(drawn >> 64).expect("half of 128 bits");
            if half != 0 {
                return types::ProducerId(half);
            }
        }
    }

    fn clock_of(&self, topic: TopicId) -> WallTime {
        let vnode = self.core.meta.of(topic);
        let active = vnode.ranges_of(topic).filter(|(_, range)| range.state == RangeState::Active);
        let known = active.map(|(id, _)| self.last_time(id).max(self.time_before(id)));
        let ahead = self.outlets.clock_ahead(self.core.now);
        known.max().unwrap_or_default().max(WallTime(self.core.wall.0.saturating_sub(ahead)))
    }
}
