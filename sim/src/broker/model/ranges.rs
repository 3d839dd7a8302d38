//! The split and merge history of a topic, derived from replies.
//!
//! The node answers range changes in commit order, so the model can predict each result: the new range
//! numbers and spans, or the error. Only changes left unanswered by a crash are learned from a topic
//! description, and each must match an earlier request.

use types::collections::SortedSet;
use wire::Reason;

use super::keyspace::{Span, contains};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum State {
    Active,
    Sealed,
    Replaced,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) struct Range {
    pub(in super::super) span: Span,
    pub(in super::super) state: State,
    /// Ordered by key span.
    pub(in super::super) parents: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Change {
    Split(u64),
    Merge(u64, u64),
}

/// All ranges of a topic, by number.
#[derive(Clone, Debug)]
pub(in super::super) struct Ranges {
    ranges: Vec<Range>,
    /// Changes with an unknown outcome.
    unknown: Vec<Change>,
}

impl Ranges {
    pub(super) fn new(size: u64) -> Self {
        let root = Range { span: (0, size), state: State::Active, parents: Vec::new() };
        Self { ranges: vec![root], unknown: Vec::new() }
    }

    pub(in super::super) fn get(&self, number: u64) -> Option<&Range> {
        self.ranges.get(usize::try_from(number).ok()?)
    }

    pub(in super::super) fn len(&self) -> u64 {
        self.ranges.len() as u64
    }

    /// Iterates over (number, range) in ascending order.
    pub(in super::super) fn iter(&self) -> impl Iterator<Item = (u64, &Range)> {
        (0..).zip(&self.ranges)
    }

    /// Iterates over the ranges that have not been split or merged.
    pub(in super::super) fn leaves(&self) -> impl Iterator<Item = (u64, &Range)> {
        self.iter().filter(|(_, range)| range.state != State::Replaced)
    }

    /// Returns the leaf that contains a key hash.
    pub(in super::super) fn leaf_at(&self, key_hash: u64) -> u64 {
        let covers = |(_, range): &(u64, &Range)| contains(range.span, key_hash);
        self.leaves().find(covers).expect("the leaves cover the keyspace").0
    }

    /// Returns the ranges that previously held any of this range's keys.
    pub(in super::super) fn ancestors(&self, child: u64) -> SortedSet<u64> {
        let mut ancestors = SortedSet::new();
        let parents = |number: u64, ancestors: &mut SortedSet<u64>| {
            ancestors.extend(self.get(number).into_iter().flat_map(|range| &range.parents));
        };
        parents(child, &mut ancestors);
        // Parents have lower numbers than their children.
        for number in (0..child).rev() {
            if ancestors.contains(&number) {
                parents(number, &mut ancestors);
            }
        }
        ancestors
    }

    /// Returns a range's children, transitively.
    pub(in super::super) fn descendants(&self, ancestor: u64) -> SortedSet<u64> {
        let mut descendants = SortedSet::new();
        for (number, range) in self.iter() {
            if range.parents.iter().any(|parent| *parent == ancestor || descendants.contains(parent)) {
                descendants.insert(number);
            }
        }
        descendants
    }

    /// Whether neither the range nor any ancestor resulted from a merge.
    pub(in super::super) fn has_no_merges(&self, number: u64) -> bool {
        let not_merged = |number: &u64| self.get(*number).is_some_and(|range| range.parents.len() < 2);
        not_merged(&number) && self.ancestors(number).iter().all(not_merged)
    }

    fn active(&self, number: u64) -> Result<Span, Reason> {
        let range = self.get(number).ok_or(Reason::NoSuchRange)?;
        if range.state == State::Active { Ok(range.span) } else { Err(Reason::Sealed) }
    }

    /// Returns the spans of the ranges that a change would create.
    fn child_spans(&self, change: Change) -> Result<Vec<Span>, Reason> {
        match change {
            Change::Split(number) => {
                let (start, end) = self.active(number)?;
                let middle = start + (end - start) / 2;
                if middle == start {
                    Err(Reason::CannotSplit)
                } else {
                    Ok(vec![(start, middle), (middle, end)])
                }
            }
            Change::Merge(a, b) => {
                let a = self.active(a)?;
                let b = self.active(b)?;
                let start = a.0.min(b.0);
                let end = a.1.max(b.1);
                let size = a.1 - a.0;
                let are_buddies =
                    a != b && b.1 - b.0 == size && end - start == 2 * size && start % (2 * size) == 0;
                if are_buddies { Ok(vec![(start, end)]) } else { Err(Reason::NotBuddies) }
            }
        }
    }

    /// Returns the error that a change must fail with, if any.
    pub(in super::super) fn refusal(&self, change: Change) -> Option<Reason> {
        self.child_spans(change).err()
    }

    /// Applies a change. Returns the new range numbers, or the error the node must report.
    pub(in super::super) fn apply(&mut self, change: Change) -> Result<Vec<u64>, Reason> {
        let child_spans = self.child_spans(change)?;
        let mut parents = match change {
            Change::Split(number) => vec![number],
            Change::Merge(a, b) => vec![a, b],
        };
        parents.sort_unstable_by_key(|parent| self.get(*parent).map(|range| range.span));
        for parent in &parents {
            if let Some(range) = usize::try_from(*parent).ok().and_then(|index| self.ranges.get_mut(index)) {
                range.state = State::Replaced;
            }
        }
        let first = self.len();
        let child = |span| Range { span, state: State::Active, parents: parents.clone() };
        self.ranges.extend(child_spans.into_iter().map(child));
        Ok((first..self.len()).collect())
    }

    pub(in super::super) fn seal(&mut self) {
        for range in self.ranges.iter_mut().filter(|range| range.state == State::Active) {
            range.state = State::Sealed;
        }
    }

    /// Records a change whose outcome is unknown.
    pub(in super::super) fn mark_unknown(&mut self, change: Change) {
        self.unknown.push(change);
    }

    /// Applies those unknown changes that lead to `described` and discards the rest. The caller compares the
    /// result.
    pub(in super::super) fn reconcile(&mut self, described: &[Range]) {
        while self.ranges.len() < described.len() {
            let next = &described[self.ranges.len()];
            let produces_next = |change: &Change| match (change, &next.parents[..]) {
                (Change::Split(number), [parent]) => number == parent,
                (Change::Merge(a, b), [low, high]) => (a, b) == (low, high) || (a, b) == (high, low),
                _ => false,
            };
            let Some(index) = self.unknown.iter().position(produces_next) else { break };
            let change = self.unknown.remove(index);
            if self.apply(change).is_err() {
                break;
            }
        }
        self.unknown.clear();
    }

    pub(in super::super) fn as_slice(&self) -> &[Range] {
        &self.ranges
    }
}
