//! A reader's possible positions in a topic, tracked per key.
//!
//! For each key, a position counts how many produced records (stored or not) the reader has passed. For each
//! keyless record, it says whether the reader has passed it. Unlike the broker's offsets, this representation
//! is unaffected by splits and merges.
//!
//! A lost reply makes a position uncertain, in which case it lists every candidate.

use std::rc::Rc;

use super::keyspace::{Span, contains};

/// Whether the reader has passed a keyless record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum KeylessState {
    Unread,
    Read,
    Either,
}

/// The effect of a commit on one key span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum CommitEffect {
    Applied,
    MaybeApplied,
    Ignored,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct BitSet(Vec<u64>);

impl BitSet {
    fn has(&self, index: usize) -> bool {
        self.0.get(index / 64).is_some_and(|word| word >> (index % 64) & 1 == 1)
    }

    fn set(&mut self, index: usize, on: bool) {
        if index / 64 >= self.0.len() {
            if !on {
                return;
            }
            self.0.resize(index / 64 + 1, 0);
        }
        let bit = 1 << (index % 64);
        if on { self.0[index / 64] |= bit } else { self.0[index / 64] &= !bit }
    }

    fn end(&self) -> usize {
        self.0.len() * 64
    }
}

#[derive(Clone, Debug, Default)]
pub(in super::super) struct Position {
    /// Candidates by key index: sorted, distinct and never empty. A missing key is at the beginning.
    keyed: Vec<Vec<usize>>,
    read: BitSet,
    either: BitSet,
    /// Keyless records delivered in the page that returned this position.
    in_page: BitSet,
    /// The key spans that the position covers. `None` covers the whole keyspace.
    covers: Option<Rc<[Span]>>,
}

/// The candidate list of a key with no records read.
static BEGINNING: [usize; 1] = [0];

impl Position {
    /// The position before the first record.
    pub(in super::super) fn beginning() -> Self {
        Self::default()
    }

    /// Returns the possible numbers of this key's records that the reader has passed.
    pub(in super::super) fn candidates(&self, key: usize) -> &[usize] {
        self.keyed.get(key).map_or(&BEGINNING, |candidates| &candidates[..])
    }

    pub(in super::super) fn set_candidates(&mut self, key: usize, candidates: Vec<usize>) {
        if key >= self.keyed.len() {
            self.keyed.resize(key + 1, vec![0]);
        }
        self.keyed[key] = candidates;
    }

    pub(in super::super) fn keyless(&self, index: usize) -> KeylessState {
        match (self.either.has(index), self.read.has(index)) {
            (true, _) => KeylessState::Either,
            (false, true) => KeylessState::Read,
            (false, false) => KeylessState::Unread,
        }
    }

    pub(in super::super) fn set_keyless(&mut self, index: usize, state: KeylessState) {
        self.either.set(index, state == KeylessState::Either);
        self.read.set(index, state == KeylessState::Read);
    }

    /// Marks a keyless record as delivered in the current page.
    pub(in super::super) fn mark_keyless_delivered(&mut self, index: usize) {
        self.set_keyless(index, KeylessState::Read);
        self.in_page.set(index, true);
    }

    pub(in super::super) fn covers(&self) -> Option<&[Span]> {
        self.covers.as_deref()
    }

    pub(in super::super) fn covers_hash(&self, key_hash: u64) -> bool {
        self.covers().is_none_or(|spans| spans.iter().any(|span| contains(*span, key_hash)))
    }

    /// Restricts the position to the given key spans.
    pub(in super::super) fn restricted_to(mut self, covers: Option<Rc<[Span]>>) -> Self {
        self.covers = covers;
        self.in_page = BitSet::default();
        self
    }

    /// Extends the position to the whole keyspace. Keys that it does not cover start at the beginning.
    pub(in super::super) fn extended_to_keyspace(&self, key_hashes: &[u64]) -> Self {
        if self.covers.is_none() {
            return Self { in_page: BitSet::default(), ..self.clone() };
        }
        let mut out = Self::beginning();
        for (key, key_hash) in key_hashes.iter().enumerate() {
            if self.covers_hash(*key_hash) {
                out.set_candidates(key, self.candidates(key).to_vec());
            }
        }
        for index in 0..self.keyless_len() {
            // A keyless record is known to be in a covered span only if it arrived in the page.
            let state = match self.keyless(index) {
                KeylessState::Unread => KeylessState::Unread,
                KeylessState::Read if self.in_page.has(index) => KeylessState::Read,
                KeylessState::Read | KeylessState::Either => KeylessState::Either,
            };
            out.set_keyless(index, state);
        }
        out
    }

    /// Applies a rebalance to a stream's position. Retained spans keep their position, and new spans start at
    /// `committed`.
    pub(in super::super) fn reassign(&mut self, committed: &Self, key_hashes: &[u64]) {
        for (key, key_hash) in key_hashes.iter().enumerate() {
            if self.covers_hash(*key_hash) {
                self.union_candidates(key, committed.candidates(key));
            } else {
                self.set_candidates(key, committed.candidates(key).to_vec());
            }
        }
        for index in 0..self.keyless_len().max(committed.keyless_len()) {
            self.union_keyless(index, committed.keyless(index));
        }
        self.covers = None;
    }

    /// Combines two observations of the same position, keeping the more precise parts of each.
    pub(in super::super) fn refined(mut self, other: &Self) -> Self {
        for (key, candidates) in self.keyed.iter_mut().enumerate() {
            if candidates.len() > 1 && other.candidates(key).len() < candidates.len() {
                *candidates = other.candidates(key).to_vec();
            }
        }
        for index in 0..self.keyless_len() {
            if self.keyless(index) == KeylessState::Either {
                self.set_keyless(index, other.keyless(index));
            }
            if other.in_page.has(index) {
                self.in_page.set(index, true);
            }
        }
        self
    }

    /// An exclusive upper bound on the indexes of tracked keyless records.
    fn keyless_len(&self) -> usize {
        self.read.end().max(self.either.end())
    }

    /// Adds all candidates of `other`.
    pub(in super::super) fn union(&mut self, other: &Self) {
        for key in 0..self.keyed.len().max(other.keyed.len()) {
            self.union_candidates(key, other.candidates(key));
        }
        for index in 0..self.keyless_len().max(other.keyless_len()) {
            self.union_keyless(index, other.keyless(index));
        }
    }

    fn union_candidates(&mut self, key: usize, others: &[usize]) {
        if self.candidates(key) != others {
            let mut candidates = [self.candidates(key), others].concat();
            candidates.sort_unstable();
            candidates.dedup();
            self.set_candidates(key, candidates);
        }
    }

    fn union_keyless(&mut self, index: usize, other: KeylessState) {
        if self.keyless(index) != other {
            self.set_keyless(index, KeylessState::Either);
        }
    }

    /// Applies a commit of `new`. `effect` gives the commit's effect at each key hash.
    pub(in super::super) fn overlay(
        &mut self,
        new: &Self,
        key_hashes: &[u64],
        effect: impl Fn(u64) -> CommitEffect,
    ) {
        for (key, key_hash) in key_hashes.iter().enumerate() {
            if !new.covers_hash(*key_hash) {
                continue;
            }
            match effect(*key_hash) {
                CommitEffect::Applied => self.set_candidates(key, new.candidates(key).to_vec()),
                CommitEffect::MaybeApplied => self.union_candidates(key, new.candidates(key)),
                CommitEffect::Ignored => {}
            }
        }
        // The model does not know which span holds a keyless record.
        let covers_all = new.covers.is_none();
        let is_applied = match new.covers() {
            None => effect(0) == CommitEffect::Applied,
            Some(spans) => spans.iter().all(|span| effect(span.0) == CommitEffect::Applied),
        };
        for index in 0..self.keyless_len().max(new.keyless_len()) {
            if is_applied && (covers_all || new.in_page.has(index)) {
                self.set_keyless(index, new.keyless(index));
            } else {
                self.union_keyless(index, new.keyless(index));
            }
        }
    }
}
