//! The segment that follows the open one, placed and registered before it is needed.
//!
//! Owns when that is done, what becomes of it when the open one ends, and the copies of it that are made meanwhile. Which
//! nodes hold it is `spread`'s, that nothing can be appended to it too early the metadata's: before the seal that goes
//! over to it is recorded, it has no start.
//!
//! ```text
//! three quarters full   it is registered, in the background
//! full                  its copies are made, while what was given out is committed and the end is recorded
//! the end is recorded   it is the active one, in the same entry; appends go on as soon as enough copies are there
//! ```
//!
//! So a roll waits for one entry of the log instead of two, and not for files.
//!
//! Invariants:
//! - A copy of it is made only after its registration committed, and only once the offset that it begins at is given.
//! - Whoever ends a segment for another node, or at another offset than its primary meant, does not go over: what was
//!   prepared is forgotten in that entry, and every node removes its copy when it comes to it. Nothing was in it; a
//!   node that is alone looks first.
//! - A lost primary's successor is of no use: its primary is lost too.

use std::time::Duration;

use metadata::vnode::{PrepareSegment, RangeState};
use replication::primary::Primary;
use storage::store;
use types::{Instant, NodeId, Offset, RangeId, SegmentId, SegmentSeq};

use crate::followers::Crew;
use crate::node::{Node, Owner};
use crate::segments::{EPOCH_FIRST, Open, Range, State};

/// The successor of a segment that ends, while its copies are made.
#[derive(Debug)]
pub(crate) struct Successor {
    pub(crate) segment: SegmentId,
    /// Where it begins, if the segment before it ends where it should.
    pub(crate) base: Offset,
    /// The copies on other nodes.
    pub(crate) crew: Option<Box<Crew>>,
    /// What the store said of the own copy.
    made: Option<Result<(), store::Error>>,
}

impl Open {
    /// Whether it is time to think of what comes next: so much is left that it is there when it is needed.
    pub(crate) fn is_nearly_full(&self, roll_at: u64) -> bool {
        self.bytes >= roll_at - roll_at / 4
    }

    /// The same by age, for a segment that is in use: nobody waits for what follows one that rests.
    pub(crate) fn is_nearly_old(&self, now: Instant, age: Duration) -> bool {
        !self.in_flight.is_empty() && now.since(self.opened_at) >= age - age / 8
    }
}

impl Node {
    /// Registers what follows the open segment of a range, unless that was tried. Nobody waits for it: where it comes to
    /// nothing, the next segment is registered when it is needed.
    pub(crate) fn prepare_next(&mut self, id: RangeId) {
        if !self.core.config.prepares_segments {
            return;
        }
        let Some(Range { state: State::Open(open), .. }) = self.ranges.get_mut(&id) else { return };
        if std::mem::replace(&mut open.next_asked, true) {
            return;
        }
        let Some(range) = self.core.meta.of(id.topic).range(id) else { return };
        let segment = SegmentId { range: id, seq: range.next_segment_seq };
        if range.prepared.is_some() || range.state != RangeState::Active {
            return;
        }
        if let Ok(replicas) = self.core.replicas_for(segment) {
            self.core.prepare_segment(PrepareSegment { segment, replicas });
        }
    }

    /// The open segment of a range is full or old: what was prepared for after it is made, if it is still as it would be
    /// placed now.
    pub(crate) fn make_next(&mut self, id: RangeId, end: Offset) {
        let vnode = self.core.meta.of(id.topic);
        let is_active = vnode.range(id).is_some_and(|range| range.state == RangeState::Active);
        let Some((segment, replicas)) = vnode.prepared_segment(id).filter(|_| is_active) else { return };
        let replicas = replicas.to_vec();
        if !self.is_well_placed(segment, &replicas) {
            return;
        }
        let (epoch, base) = (EPOCH_FIRST, end);
        let request = store::Request::Create { segment, base, epoch, expect_full: true, rebuilding: false };
        self.core.ask(Owner::Create(segment), request);
        let crew = (replicas.len() > 1).then(|| Box::new(Crew::new(self.core.now, segment, base, replicas)));
        let Some((ending, _)) = self.ending(id) else { return };
        ending.next = Some(Box::new(Successor { segment, base, crew, made: None }));
        self.begin_crew(segment);
    }

    /// Whether the nodes of a prepared segment take some, and are as many as would be chosen now.
    fn is_well_placed(&self, segment: SegmentId, replicas: &[NodeId]) -> bool {
        let able = self.core.able_nodes();
        let own_first = replicas.first() == Some(&self.core.config.node);
        own_first
            && replicas.iter().all(|node| able.contains(node))
            && self.core.replicas_for(segment).is_ok_and(|chosen| chosen.len() == replicas.len())
    }

    /// The store answered about the own copy of a segment that is made ahead; `false` when it is no such.
    pub(crate) fn next_made(&mut self, made: SegmentId, result: &Result<(), store::Error>) -> bool {
        let Some((ending, _)) = self.ending(made.range) else { return false };
        let Some(next) = ending.next.as_deref_mut().filter(|next| next.segment == made) else { return false };
        next.made = Some(result.clone());
        if let (Some(crew), Ok(())) = (&mut next.crew, result) {
            crew.primary.own_created();
        }
        true
    }

    /// A segment ended: its successor takes what comes, if the tables say so; if not, or when there is none, another is
    /// opened once somebody waits for it.
    pub(crate) fn go_over(&mut self, id: RangeId, next: Option<Box<Successor>>) {
        let Some(next) = next else { return self.reopen(id) };
        let Successor { segment, base, crew, made } = *next;
        let active = self.core.meta.of(id.topic).active_segment(id);
        let is_next = active.is_some_and(|(active, listed)| (active, listed.start) == (segment, base));
        let Some(range) = self.ranges.get_mut(&id).filter(|_| is_next) else {
            self.remove_copy(segment);
            return self.reopen(id);
        };
        range.state = State::Creating { segment, base };
        if crew.is_some() {
            self.replicated.insert(id);
        }
        range.crew = crew;
        if let Some(crew) = &mut range.crew {
            crew.since = self.core.now;
        }
        match made {
            Some(Ok(())) => self.open_when_there(id),
            Some(Err(error)) => self.created(segment, Err(error)),
            None => {}
        }
    }

    /// Removes the copies here of segments that were prepared behind one that has ended, and are not needed.
    pub(crate) fn drop_unneeded(&mut self, ended: SegmentId) {
        let vnode = self.core.meta.of(ended.range.topic);
        let Some(next) = vnode.range(ended.range).map(|range| range.next_segment_seq) else { return };
        // Only the next number can have been prepared behind it.
        let behind = SegmentId { seq: SegmentSeq(ended.seq.0 + 1), ..ended };
        if behind.seq >= next || vnode.lists(behind) || self.core.copy(behind).is_none() {
            return;
        }
        if self.has_others() {
            return self.remove_copy(behind);
        }
        // Nobody would have told a node that is alone that its metadata was put back from a backup.
        self.core.ask(Owner::Unneeded(behind), store::Request::Inspect { segment: behind });
    }
}

impl Crew {
    /// The copies of a segment with this node as its primary, none of which was asked for yet.
    pub(crate) fn new(now: Instant, segment: SegmentId, base: Offset, replicas: Vec<NodeId>) -> Self {
        let primary = Primary::new(now, Self::RULES, base, replicas.len());
        Self { segment, base, replicas, primary, since: now }
    }
}
