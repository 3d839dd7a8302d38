//! Which copy is read, and which one when that fails.
//!
//! Owns the order of copies and what was tried for each read. Does not judge what a reader may be given.
//!
//! - A copy that is whole and here is read first; then those of other nodes in the order of the set, those that can be
//!   reached before the others. Of an active segment the primary comes first that is known to hold all.
//! - A read fails when it has failed on every copy, never earlier.
//! - What is damaged in every copy of an ended segment, all of which have answered, is given up: readers go on behind it.
//! - So is what some copies lack and the others are gone with, once the tables are known to list no further one. While no
//!   copy at all is there, readers wait for whoever took them away.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use storage::store::{self, Damage};
use types::{NodeId, Offset, SegmentId, limits};

use crate::action::Notice;
use crate::copies::{CopyAnswer, unreadable};
use crate::loss::is_rot;
use crate::meta::Purpose;
use crate::node::{Node, Owner};

/// What became of reads that are on their way.
pub(crate) type Tried = BTreeMap<(SegmentId, Offset), Failures>;

/// Segments remembered with copies that are gone.
const ABSENCES_MAX: usize = 256;

/// Sets of copies of which some were gone and the rest no help, by tables that may have been old.
#[derive(Debug, Default)]
pub(crate) struct Absences {
    /// The tables are being brought up to date for this one.
    asked: Option<(SegmentId, Vec<NodeId>)>,
    /// They were, after that was seen; the latest last.
    sure: VecDeque<(SegmentId, Vec<NodeId>)>,
}

/// Copies that have failed a read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Failures {
    nodes: Vec<NodeId>,
    /// One of them did not answer: what the others lack it may have.
    missed: bool,
    /// One of them may give another answer once something was done about it.
    may_recover: bool,
    /// So many are not there.
    absent: usize,
    /// The first offset at which one of those that are damaged there goes on.
    resumes: Option<Offset>,
}

/// Why a read failed on every copy.
#[derive(Clone, Debug)]
pub(crate) enum Unread {
    /// A store refused or failed.
    Store(store::Error),
    /// A copy that may hold it cannot be reached.
    Unavailable,
    /// It is damaged in every copy there is, or not in it: nobody will be given it.
    Rotten {
        /// Where one of them goes on.
        resumes: Offset,
    },
}

impl Failures {
    /// One more copy has failed.
    fn note(&mut self, holder: NodeId, unread: &Unread) {
        use store::Error as E;
        self.nodes.push(holder);
        match unread {
            Unread::Unavailable => self.missed = true,
            Unread::Store(E::Damaged(Damage { resumes: Some(resumes), .. })) => {
                self.resumes = Some(self.resumes.map_or(*resumes, |least| least.min(*resumes)));
            }
            // It is short.
            Unread::Store(E::EndOfData { .. }) => {}
            // It was never sealed, and ends at its damage.
            Unread::Store(E::Damaged(damage)) if is_rot(*damage) => {}
            Unread::Store(E::NoSuchSegment) => self.absent += 1,
            Unread::Store(
                E::Damaged(_)
                | E::Exists
                | E::Sealed { .. }
                | E::Fenced { .. }
                | E::OutOfSync { .. }
                | E::OutOfRange { .. }
                | E::CannotSeal { .. }
                | E::Latched(_)
                | E::Storage(_)
                | E::Overloaded,
            )
            | Unread::Rotten { .. } => self.may_recover = true,
        }
    }
}

impl Node {
    /// The next copy to be asked for what lies at an offset, after those that were.
    pub(crate) fn next_holder(&self, segment: SegmentId, from: Offset, tried: &[NodeId]) -> Option<NodeId> {
        let own = self.core.config.node;
        let listed = self.core.meta.of(segment.range.topic).segment(segment);
        // A segment that nobody lists has no other copies: its own says that there is none.
        let Some(listed) = listed else { return Some(own).filter(|_| tried.is_empty()) };
        let is_primary = listed.is_active() && listed.replicas.first() == Some(&own);
        if tried.is_empty()
            && (is_primary || listed.replicas[..] == [own] || self.is_whole(segment, from, listed.end()))
        {
            return Some(own);
        }
        if is_primary {
            // What others hold of it says nothing that this node does not know.
            return None;
        }
        let left = || listed.replicas.iter().copied().filter(|node| !tried.contains(node));
        left().find(|node| *node != own && self.core.liveness.is_up(*node)).or_else(|| left().next())
    }

    /// Whether the copy that is here has what lies at an offset, for all this node knows.
    fn is_whole(&self, segment: SegmentId, from: Offset, end: Option<Offset>) -> bool {
        let Some(store::Status::Here(extent)) = self.core.copy(segment) else { return false };
        match extent.state {
            store::State::Latched(_) => false,
            store::State::Sealed => !extent.rebuilding && end.is_none_or(|end| extent.end == end),
            store::State::Active | store::State::Stopped(_) => {
                !extent.rebuilding && end.is_none() && from < extent.end
            }
        }
    }

    /// Whether a copy of a segment lies on a node that cannot be reached.
    fn misses_holders(&self, segment: SegmentId) -> bool {
        let listed = self.core.meta.of(segment.range.topic).segment(segment);
        listed.is_some_and(|listed| listed.replicas.iter().any(|node| !self.core.liveness.is_up(*node)))
    }

    /// Where readers go on, if nobody will ever be given what every copy has failed to give: the segment has ended, and
    /// nobody else holds one.
    fn given_up_to(&mut self, segment: SegmentId, from: Offset, tried: &Failures) -> Option<Offset> {
        let listed = self.core.meta.of(segment.range.topic).segment(segment)?;
        let end = listed.end().filter(|end| from < *end)?;
        let all_told = !tried.missed && listed.replicas.iter().all(|node| tried.nodes.contains(node));
        if !all_told || tried.may_recover || tried.absent == tried.nodes.len() {
            return None;
        }
        let (set, absences) = ((segment, listed.replicas.clone()), &mut self.reads.absences);
        if (tried.absent == 0 && tried.resumes.is_some()) || absences.sure.contains(&set) {
            return Some(tried.resumes.unwrap_or(end));
        }
        // A copy may lie elsewhere by now. This reader fails, and is moved when it finds the same again.
        if absences.asked.is_none() {
            let home = self.core.meta.home(segment.range.topic)?;
            absences.asked = Some(set);
            self.core.confirm(Purpose::Holders, BTreeSet::from([home]));
        }
        None
    }

    /// The tables are up to date, or that could not be found out.
    pub(crate) fn holders_confirmed(&mut self, confirmed: bool) {
        let is_listed = |(segment, set): &(SegmentId, Vec<NodeId>)| {
            let listed = self.core.meta.of(segment.range.topic).segment(*segment);
            confirmed && listed.is_some_and(|listed| listed.replicas == *set)
        };
        let absences = &mut self.reads.absences;
        absences.sure.extend(absences.asked.take().filter(is_listed));
        if absences.sure.len() > ABSENCES_MAX {
            absences.sure.pop_front();
        }
    }

    /// Asks for records of a segment, wherever they are.
    pub(crate) fn ask_store(&mut self, segment: SegmentId, from: Offset, bytes_max: usize) {
        let own = self.core.config.node;
        let holder = self.next_holder(segment, from, &[]).unwrap_or(own);
        self.ask_copy(
            holder,
            Owner::Read { segment, from },
            store::Request::Read { segment, from, bytes_max },
        );
    }

    /// A copy answered a read, or did not.
    pub(crate) fn read_answered(
        &mut self,
        holder: NodeId,
        segment: SegmentId,
        from: Offset,
        answer: CopyAnswer,
    ) {
        let key = (segment, from);
        let unread = match answer {
            CopyAnswer::Store(store::Reply::Read(batches)) => {
                self.reads.tried.remove(&key);
                return self.read(segment, from, Ok(batches));
            }
            CopyAnswer::Store(store::Reply::Failed(error)) => Unread::Store(error),
            CopyAnswer::Store(reply) => {
                Unread::Store(unreadable(format!("not what was asked for: {reply:?}")))
            }
            CopyAnswer::Unreachable | CopyAnswer::Unanswered => Unread::Unavailable,
        };
        let mut tried = self.reads.tried.remove(&key).unwrap_or_default();
        tried.note(holder, &unread);
        // One that is short is no failure while another may have it.
        let is_short = matches!(unread, Unread::Store(store::Error::EndOfData { .. }));
        let next = self.next_holder(segment, from, &tried.nodes).filter(|_| self.reads.is_wanted(key));
        let Some(next) = next else {
            let is_missed = tried.missed || self.misses_holders(segment);
            let unread = match self.given_up_to(segment, from, &tried) {
                Some(resumes) => Unread::Rotten { resumes },
                None if is_missed && (is_short || tried.resumes.is_some()) => Unread::Unavailable,
                None => unread,
            };
            return self.read(segment, from, Err(unread));
        };
        if let Unread::Store(error) = &unread
            && holder == self.core.config.node
            && !is_short
        {
            // Readers are given it by another; whoever looks after this node should know all the same.
            self.core.notice(Notice::ReadFailed { segment, offset: from, detail: error.to_string() });
            self.scrub_first(segment);
        }
        self.reads.tried.insert(key, tried);
        let bytes_max = limits::READ_WINDOW_BYTES;
        self.ask_copy(next, Owner::Read { segment, from }, store::Request::Read { segment, from, bytes_max });
    }
}
