//! Divides a topic's ranges among the members of a group.
//!
//! - Balanced: the members' shares of the keyspace are as even as the ranges' widths allow.
//! - Sticky: a range moves only if balance requires it. After a split or merge, parents' owners come first.
//! - Exclusive: a member that loses keys *holds* them until it has committed what it received. It may commit
//!   them but not read them, and the new owner waits. So two members never work on one key at the same time.

mod balance;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use types::collections::{SharedSort, SortedMap};
use types::{Generation, Instant, KeySpan, MemberName, RangeSeq};

/// A range and its owner.
#[derive(Clone, Debug)]
pub(super) struct Owned {
    pub(super) range: RangeSeq,
    pub(super) span: KeySpan,
    pub(super) member: MemberName,
    /// The generation since which the member has read these keys continuously. `None` while they are held.
    pub(super) since: Option<Generation>,
}

/// Keys that their previous owner may still be processing.
#[derive(Debug)]
pub(super) struct Hold {
    pub(super) member: MemberName,
    /// The first generation in which the member does not read them.
    pub(super) revoked: Generation,
    pub(super) deadline: Instant,
    span: KeySpan,
    since: Generation,
}

/// The owners of a topic's current ranges. Both lists are sorted by span, and disjoint.
#[derive(Debug, Default)]
pub(super) struct Assignment {
    owners: Vec<Owned>,
    holds: Vec<Hold>,
    /// Keys that a member has had for longer than the merged range that they are now in, and since when.
    merged: SortedMap<KeySpan, (MemberName, Generation)>,
}

fn overlapping<T>(items: &[T], span: KeySpan, span_of: impl Fn(&T) -> KeySpan) -> &[T] {
    let items = &items[items.partition_point(|item| span_of(item).end() <= span.start())..];
    &items[..items.partition_point(|item| span_of(item).start() < span.end())]
}

impl Assignment {
    pub(super) fn owners(&self) -> &[Owned] {
        &self.owners
    }

    pub(super) fn holds(&self) -> &[Hold] {
        &self.holds
    }

    /// The member's ranges, including those that it is waiting for.
    pub(super) fn ranges_of<'a>(&'a self, member: &'a MemberName) -> impl Iterator<Item = &'a Owned> {
        self.owners.iter().filter(move |owned| owned.member == *member)
    }

    /// The ranges of each member that owns any, in id order.
    pub(super) fn by_member(&self) -> SortedMap<&MemberName, Vec<RangeSeq>> {
        let mut ranges: SortedMap<_, Vec<_>> = SortedMap::new();
        for owned in &self.owners {
            ranges.entry(&owned.member).or_default().push(owned.range);
        }
        ranges.values_mut().for_each(|ranges| ranges.shared_sort());
        ranges
    }

    /// The sorted spans that a cursor issued to `member` in `generation` may commit.
    pub(super) fn committable(&self, member: &MemberName, generation: Generation) -> Vec<KeySpan> {
        let owned = self.ranges_of(member).filter_map(|owned| Some((owned.span, owned.since?)));
        let held =
            self.holds.iter().filter(|hold| hold.member == *member).map(|hold| (hold.span, hold.since));
        let merged = self.merged.iter().filter(|(_, (owner, _))| owner == member);
        let all = owned.chain(held).chain(merged.map(|(span, (_, since))| (*span, *since)));
        let mut spans: Vec<_> = all.filter(|(_, since)| *since <= generation).map(|(span, _)| span).collect();
        spans.shared_sort_by_key(|span| (span.start(), Reverse(span.end())));
        spans.dedup_by(|inner, outer| outer.covers(*inner));
        spans
    }

    /// Takes over an earlier coordinator's decision. Of two claims to the same keys, the later one wins.
    pub(super) fn adopt(&mut self, claim: Owned) {
        let rivals = self.previous(claim.span);
        if rivals.iter().all(|rival| rival.since < claim.since) {
            let at = self.owners.partition_point(|owned| owned.span.end() <= claim.span.start());
            let replaced = at..at + rivals.len();
            self.owners.splice(replaced, [claim]);
        }
    }

    fn previous(&self, span: KeySpan) -> &[Owned] {
        overlapping(&self.owners, span, |owned| owned.span)
    }

    /// Assigns `ranges` to `members` as generation `next`. Both are sorted. New holds end at `deadline`.
    pub(super) fn rebalance(
        &mut self,
        ranges: &[(KeySpan, RangeSeq)],
        members: &[&MemberName],
        next: Generation,
        deadline: Instant,
    ) {
        if members.is_empty() {
            *self = Self::default();
            return;
        }
        let mut owners = Vec::with_capacity(ranges.len());
        for (&(span, range), index) in ranges.iter().zip(self.choose_owners(ranges, members)) {
            let member = members[index];
            let previous = overlapping(&self.owners, span, |owned| owned.span);
            let read = previous.iter().filter(|old| old.member == *member && old.since.is_some());
            let is_kept = read.map(|old| old.span.size()).sum::<u64>() >= span.size();
            let since = previous.iter().filter_map(|old| old.since).max().filter(|_| is_kept);
            for old in previous {
                if let Some(earlier) = old.since.filter(|earlier| Some(*earlier) < since) {
                    self.merged.entry(old.span).or_insert((member.clone(), earlier));
                }
            }
            if !is_kept {
                self.holds.extend(previous.iter().filter_map(|old| {
                    let span = if old.span.covers(span) { span } else { old.span };
                    Some(Hold {
                        member: old.member.clone(),
                        revoked: next,
                        deadline,
                        span,
                        since: old.since?,
                    })
                }));
            }
            owners.push(Owned { range, span, member: member.clone(), since });
        }
        self.owners = owners;
        self.holds.retain(|hold| members.binary_search(&&hold.member).is_ok());
        self.holds.shared_sort_by_key(|hold| hold.span);
        self.activate(next);
    }

    /// For each range, the index of its next owner in `members`.
    fn choose_owners(&self, ranges: &[(KeySpan, RangeSeq)], members: &[&MemberName]) -> Vec<usize> {
        // Members keep ranges in this order, so that they give up new and unread ones first.
        let mut order: Vec<usize> = (0..ranges.len()).collect();
        order.sort_by_cached_key(|at| {
            let (span, range) = ranges[*at];
            self.previous(span).first().map(|old| (old.range != range, old.since.is_none()))
        });
        let mut loads = vec![0; members.len()];
        let mut wishes = Vec::with_capacity(ranges.len());
        for &at in &order {
            let span = ranges[at].0;
            let heirs = self.previous(span).iter().filter_map(|old| members.binary_search(&&old.member).ok());
            let heir = heirs.min_by_key(|heir| loads[*heir]);
            heir.into_iter().for_each(|heir| loads[heir] += span.size());
            wishes.push((span.size(), heir));
        }
        let mut chosen = vec![0; ranges.len()];
        for (at, owner) in order.into_iter().zip(balance::balance(&wishes, members.len())) {
            chosen[at] = owner;
        }
        chosen
    }

    /// Makes all cursors that the member has commit nothing, because another process has taken its name. The
    /// caller rebalances.
    pub(super) fn restart(&mut self, member: &MemberName) {
        self.owners.iter_mut().filter(|owned| owned.member == *member).for_each(|owned| owned.since = None);
        self.holds.retain(|hold| hold.member != *member);
        self.merged.retain(|_, (owner, _)| owner != member);
    }

    /// Ends the matching holds as of generation `next`, and returns whether there were any.
    pub(super) fn release(&mut self, next: Generation, is_over: impl Fn(&Hold) -> bool) -> bool {
        let has_changed = self.holds.extract_if(.., |hold| is_over(hold)).count() > 0;
        if has_changed {
            self.activate(next);
        }
        has_changed
    }

    fn activate(&mut self, next: Generation) {
        for owned in self.owners.iter_mut().filter(|owned| owned.since.is_none()) {
            owned.since = overlapping(&self.holds, owned.span, |hold| hold.span).is_empty().then_some(next);
        }
        self.merged.retain(|&span, (member, _)| {
            let owners = overlapping(&self.owners, span, |owned| owned.span).iter();
            let owned = owners.filter(|it| it.member == *member && it.since.is_some()).map(|it| it.span);
            let holds = overlapping(&self.holds, span, |hold| hold.span).iter();
            let held = holds.filter(|it| it.member == *member).map(|it| it.span);
            owned.chain(held).map(KeySpan::size).sum::<u64>() >= span.size()
        });
    }
}
