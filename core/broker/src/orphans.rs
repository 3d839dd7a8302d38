//! Copies that nobody lists: found now and then, and every removal of a copy.
//!
//! Owns which copies may go, and that those that have to go do. A crash between a removal's entry and the removal
//! itself, or a disk that fails while it is under way, leaves a copy that no metadata lists. Does not decide that a
//! topic or a segment ends.
//!
//! Invariants:
//! - ids decide: a copy goes only when the topic with its id does not list it;
//! - nothing is looked for before every entry that was ever acknowledged has been applied, and a copy is made only
//!   after its registration was: so no entry that is still to come can list what is found here;
//! - in one pass the copies are listed first, then every vnode of one unchanged ring says how far the tables have to
//!   be, and only then is compared. If one is silent, or topics are on their way between two, none goes;
//! - a copy goes only after so many passes in a row found it unlisted, and after this process has known it unlisted
//!   for so long;
//! - metadata that is damaged, missing, or of a later version than this build has leads here never: the node stops
//!   or does not serve;
//! - metadata that is *older* than a copy (a range's next segment is still to come, and its copy is here) is not
//!   believed about any: the node does not serve, and a person is told. A topic it has never heard of is not told
//!   from one that was removed long ago: its copies go only by [`Sweep::Delete`];
//! - what cannot be known to be ours is left alone: a copy without a readable `copy.meta` is never removed.
//!
//! A copy that is listed and not this node's any more is not looked for here: whoever moved it removes it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use metadata::vnode::Vnode;
use storage::store::{self, Status};
use types::{Instant, SegmentId, VnodeId};

use crate::action::{Notice, Stop};
use crate::config::Sweep;
use crate::meta::{CLUSTER, Purpose};
use crate::node::{Node, Owner};
use crate::planted::Bug;
use crate::retention::BETWEEN_STEPS;
use crate::upkeep;

/// Removals under way at one time, so that the end of a large topic does not hold up appends.
const REMOVALS_MAX: usize = 64;
/// Pause before removals that failed are tried again.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Longest pause.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// Names told.
const NAMES_MAX: usize = 10;

/// Copies that go.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    /// Not asked for yet, or to be asked for again.
    waiting: BTreeSet<SegmentId>,
    /// Removals under way.
    under_way: BTreeSet<SegmentId>,
    /// Until when nothing more is asked for.
    pub(crate) retry_at: Option<Instant>,
    /// Rounds that failed in a row.
    failures: u32,
    /// Removals that a pass asked for.
    swept: BTreeSet<SegmentId>,
    pass: Pass,
    /// Copies that no topic listed at the last pass.
    seen: BTreeMap<SegmentId, Sighting>,
    /// The last pass was given up, which was told.
    held: bool,
}

/// The search for what an earlier lifetime or a lost removal left.
#[derive(Debug, Default)]
struct Pass {
    /// When the next one begins, or this one goes on; there once the node serves.
    due: Option<Instant>,
    /// The copies are being looked through, a part with each step: up to this one, and these were found.
    walking: Option<(SegmentId, BTreeSet<SegmentId>)>,
    /// It is being learnt whether the tables are up to date: about these copies, by this ring.
    asking: Option<(BTreeSet<SegmentId>, Option<u64>)>,
}

/// A copy that nobody lists.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    since: Instant,
    passes: u32,
}

/// What metadata says to a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// A topic lists it.
    Listed,
    /// Its topic or its segment was removed.
    Removed,
    /// It was never registered, or never begun: the metadata is older than the copy.
    Unheard,
    /// Nobody can say whose it is.
    Unreadable,
}

impl Orphans {
    fn is_removing(&self, segment: SegmentId) -> bool {
        self.waiting.contains(&segment) || self.under_way.contains(&segment)
    }

    /// Copies that no topic listed at the last pass, and those on their way out.
    pub(crate) fn count(&self) -> usize {
        let staying = self.seen.keys().filter(|segment| !self.is_removing(**segment)).count();
        staying + self.waiting.union(&self.under_way).count()
    }

    /// Copies that are to be removed.
    #[cfg(feature = "planted")]
    pub(crate) fn waiting(&self) -> impl Iterator<Item = SegmentId> {
        self.waiting.iter().copied()
    }
}

impl Node {
    fn judge(&self, segment: SegmentId, status: Status) -> Verdict {
        verdict(self.core.meta.of(segment.range.topic), segment, status)
    }

    /// Whether nobody lists a copy and nobody is removing it.
    fn is_unexplained(&self, segment: SegmentId) -> bool {
        // What is left of a copy that is gone is that it was.
        let gone = || self.core.store().is_gone(segment).then_some(Status::Unread);
        let status = self.core.copy(segment).or_else(gone);
        status.is_some_and(|status| self.judge(segment, status) == Verdict::Removed)
            && !self.orphans.is_removing(segment)
    }

    /// Why the metadata cannot be what was here last, if it cannot: it does not know of copies that were made only
    /// after it had been told of them. A topic that is on its way between vnodes is known as one of them gave it away,
    /// which may be long ago: that says nothing.
    pub(crate) fn outdated(&self) -> Option<Stop> {
        let meta = &self.core.meta;
        let is_placed = |segment: &SegmentId| {
            let topic = segment.range.topic;
            let home = meta.home(topic).filter(|home| !meta.is_gone(*home)).map(|home| meta.tables_of(home));
            home.is_some_and(|tables| tables.topic(topic).is_some_and(|row| tables.owns(&row.name)))
        };
        let copies = self.core.store().copies();
        let unheard = copies.filter(|(segment, status)| self.judge(*segment, *status) == Verdict::Unheard);
        let unheard: Vec<SegmentId> = unheard.map(|(segment, _)| segment).filter(is_placed).collect();
        let stop = Stop::Outdated { copies: unheard.len(), names: names(unheard.iter()) };
        (!unheard.is_empty()).then_some(stop)
    }

    /// Begins a pass when one is due, or goes on with it.
    pub(crate) fn keep_orphans(&mut self) {
        let now = self.core.now;
        let off = self.core.config.orphans == Sweep::Off || self.core.config.has_bug(Bug::KeepOrphans);
        if off || !self.serves() || self.orphans.pass.asking.is_some() {
            return;
        }
        let due = *self.orphans.pass.due.get_or_insert(now);
        if due > now {
            return;
        }
        let (after, mut removed) = match self.orphans.pass.walking.take() {
            Some((after, found)) => (Some(after), found),
            None => (None, BTreeSet::new()),
        };
        let (store, most) = (self.core.store(), self.core.config.walk_max);
        let part: Vec<SegmentId> = store.copies_after(after).map(|(segment, _)| segment).take(most).collect();
        removed.extend(part.iter().filter(|segment| self.is_unexplained(**segment)));
        if let Some(last) = part.get(most - 1) {
            self.orphans.pass.walking = Some((*last, removed));
            self.orphans.pass.due = Some(now.plus(BETWEEN_STEPS));
            return;
        }
        removed.extend(store.gone().filter(|segment| self.is_unexplained(*segment)));
        self.orphans.pass.due = Some(now.plus(self.core.config.orphan_sweep.every));
        if removed.is_empty() {
            return self.orphans.seen.clear();
        }
        if self.core.config.has_bug(Bug::SweepCached) {
            return self.sweep(&removed);
        }
        let topology = self.core.meta.cluster().topology();
        let vnodes: Vec<VnodeId> =
            topology.into_iter().flat_map(|ring| ring.placements.keys().copied()).collect();
        self.orphans.pass.asking = Some((removed, topology.map(|ring| ring.version)));
        self.core.confirm(Purpose::Orphans, std::iter::once(CLUSTER).chain(vnodes));
    }

    /// When the next pass begins.
    pub(crate) fn next_orphans(&self) -> Option<Instant> {
        self.orphans.pass.due.filter(|_| self.orphans.pass.asking.is_none())
    }

    /// The tables are known to be up to date, or it cannot be learnt whether they are.
    pub(crate) fn orphans_confirmed(&mut self, confirmed: bool) {
        let Some((asked, version)) = self.orphans.pass.asking.take() else { return };
        let topology = self.core.meta.cluster().topology();
        let detail = if !confirmed {
            "not every vnode answered"
        } else if topology.map(|ring| ring.version) != version {
            "the ring changed meanwhile"
        } else if topology.is_some_and(|ring| ring.pending.is_some()) {
            "the ring is being changed"
        } else if !self.core.meta.covers_ring() {
            "topics are on their way between two vnodes"
        } else {
            self.orphans.held = false;
            return self.sweep(&asked);
        };
        if !std::mem::replace(&mut self.orphans.held, true) {
            self.core.upkeep(upkeep::Notice::OrphanSweepSkipped { detail });
        }
    }

    /// Tells of what nobody lists and removes what has been so for long enough.
    fn sweep(&mut self, asked: &BTreeSet<SegmentId>) {
        let (now, rules) = (self.core.now, self.core.config.orphan_sweep.clone());
        let unlisted: BTreeSet<SegmentId> =
            asked.iter().copied().filter(|segment| self.is_unexplained(*segment)).collect();
        let known = std::mem::take(&mut self.orphans.seen);
        let is_new = unlisted.iter().any(|segment| !known.contains_key(segment));
        if is_new {
            let removing = unlisted.iter().all(|segment| self.may_sweep(*segment));
            let (copies, names) = (unlisted.len(), names(unlisted.iter()));
            self.core.notice(Notice::OrphansFound { copies, names, removing });
        }
        let sighting = |segment: &SegmentId| {
            let before = known.get(segment).copied().unwrap_or(Sighting { since: now, passes: 0 });
            Sighting { passes: before.passes.saturating_add(1), ..before }
        };
        let mut seen: Vec<(SegmentId, Sighting)> =
            unlisted.iter().map(|segment| (*segment, sighting(segment))).collect();
        // Those that stay must not take the places of those that go.
        seen.sort_by_key(|(segment, sighting)| (!self.may_sweep(*segment), sighting.since, *segment));
        seen.truncate(rules.tracked_max.max(1));
        let hasty = self.core.config.has_bug(Bug::SweepAtFirstSight);
        let is_due = |(_, sighting): &&(SegmentId, Sighting)| {
            (sighting.passes >= rules.sightings && now.since(sighting.since) >= rules.min_age) || hasty
        };
        let due = seen.iter().filter(is_due).map(|(segment, _)| *segment);
        let due: Vec<SegmentId> =
            due.filter(|segment| self.may_sweep(*segment)).take(rules.removals_max.max(1)).collect();
        // Of a copy that is gone nothing is removed.
        let here = due.iter().filter(|segment| self.core.copy(**segment).is_some());
        self.orphans.swept.extend(here);
        self.orphans.waiting.extend(due);
        self.orphans.seen = seen.into_iter().collect();
        self.remove_more();
    }

    /// Whether a copy that nobody lists is to go, once that is sure.
    fn may_sweep(&self, segment: SegmentId) -> bool {
        match self.core.config.orphans {
            Sweep::Delete => true,
            // Also of a topic that is gone, if tables or entries that this process has read had it.
            Sweep::Known => self.core.meta.home(segment.range.topic).is_some() && self.is_past(segment),
            Sweep::Report | Sweep::Off => false,
        }
    }

    /// Whether the tables have let go of the offsets that a copy begins at. If not, it may hold what they lost sight of:
    /// the records of a segment that was ended as empty while its copy was missing.
    fn is_past(&self, segment: SegmentId) -> bool {
        let vnode = self.core.meta.of(segment.range.topic);
        let Some(range) = vnode.range(segment.range) else { return true };
        let first =
            vnode.segments_of(segment.range).next().map_or(range.sealed_end, |(_, listed)| listed.start);
        match self.core.copy(segment) {
            Some(Status::Here(extent)) => extent.base < first,
            Some(Status::Deleting) | None => true,
            Some(Status::Creating | Status::Unread | Status::Unreadable) => false,
        }
    }

    /// Removes a copy that nobody lists any more.
    pub(crate) fn remove_copy(&mut self, segment: SegmentId) {
        self.orphans.waiting.insert(segment);
        self.remove_more();
    }

    /// Asks for removals, a bounded number at a time.
    pub(crate) fn remove_more(&mut self) {
        if self.orphans.retry_at.is_some_and(|at| at > self.core.now) {
            return;
        }
        self.orphans.retry_at = None;
        while self.orphans.under_way.len() < REMOVALS_MAX
            && let Some(segment) = self.orphans.waiting.pop_first()
        {
            self.orphans.under_way.insert(segment);
            // Behind whatever the store still does with the copy.
            self.core.ask(Owner::Delete(segment), store::Request::Delete { segment });
        }
    }

    /// The store removed a copy, or could not.
    pub(crate) fn copy_removed(&mut self, segment: SegmentId, result: Result<(), store::Error>) {
        self.orphans.under_way.remove(&segment);
        match result {
            Ok(()) => {
                self.orphans.failures = 0;
                self.orphans.seen.remove(&segment);
                self.scrub.forget(segment);
                if self.orphans.swept.remove(&segment) {
                    self.core.upkeep(upkeep::Notice::OrphanRemoved { segment });
                }
            }
            // Its `copy.meta` does not say that it is ours.
            Err(error @ store::Error::Damaged(_)) => {
                self.orphans.swept.remove(&segment);
                self.removal_failed(segment, &error);
            }
            Err(error) => {
                self.orphans.waiting.insert(segment);
                // Of those that were under way together the first one speaks for all.
                if self.orphans.retry_at.is_none() {
                    self.orphans.failures = self.orphans.failures.saturating_add(1);
                    let pause = RETRY_AFTER.saturating_mul(self.orphans.failures).min(RETRY_AFTER_MAX);
                    self.orphans.retry_at = Some(self.core.now.plus(pause));
                    // What stays as it is is told ever more rarely.
                    if self.orphans.failures.is_power_of_two() {
                        self.removal_failed(segment, &error);
                    }
                }
            }
        }
        self.remove_more();
    }

    /// A copy that an earlier process had made ahead of need was opened. After a crash only that shows whether it was used,
    /// as it was if the metadata is older than it.
    pub(crate) fn unneeded_seen(&mut self, segment: SegmentId, reply: &store::Reply) {
        if matches!(reply, store::Reply::Inspected(extent) if extent.end > extent.base) {
            let detail = "it holds records that the metadata does not know of, which is older than they are";
            return self.core.notice(Notice::CopyLeft { segment, detail: detail.to_owned() });
        }
        if matches!(reply, store::Reply::Inspected(_)) {
            self.remove_copy(segment);
        }
    }

    fn removal_failed(&mut self, segment: SegmentId, error: &store::Error) {
        self.core.notice(Notice::CopyLeft { segment, detail: error.to_string() });
    }

    /// Copies that are here and that no topic lists, those on their way out included; it looks at every one.
    #[cfg(any(test, feature = "planted"))]
    #[must_use]
    pub fn unlisted_copies(&self) -> usize {
        let is_listed = |segment: SegmentId| self.core.meta.lists(segment);
        self.core.store().copies().filter(|(segment, _)| !is_listed(*segment)).count()
    }
}

fn verdict(vnode: &Vnode, segment: SegmentId, status: Status) -> Verdict {
    if vnode.lists(segment) {
        // A segment that is only prepared takes no records.
        let has_records = matches!(status, Status::Here(extent) if extent.end > extent.base);
        return if has_records && vnode.segment(segment).is_none() {
            Verdict::Unheard
        } else {
            Verdict::Listed
        };
    }
    match status {
        Status::Unreadable => return Verdict::Unreadable,
        // One that could not be read yet is asked about once it can be: the store lets the removal wait.
        // A removal that began and failed is asked for again.
        Status::Here(_) | Status::Creating | Status::Unread | Status::Deleting => {}
    }
    match vnode.range(segment.range) {
        Some(range) if segment.seq >= range.next_segment_seq => Verdict::Unheard,
        // A range is never removed but with its topic, and the ids of topics are never used again.
        None if vnode.topic(segment.range.topic).is_some() => Verdict::Unheard,
        Some(_) | None => Verdict::Removed,
    }
}

fn names<'a>(segments: impl Iterator<Item = &'a SegmentId>) -> Vec<String> {
    segments.take(NAMES_MAX).map(ToString::to_string).collect()
}
