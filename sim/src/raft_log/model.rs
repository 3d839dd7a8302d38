//! The reference model: the states a Raft group may have after a restart, given the requests and replies.
//!
//! A group's changes take effect atomically and in request order. A snapshot record lands among them whenever
//! its file is finished. A recovered group therefore has all acknowledged changes, followed by any prefix of
//! those in flight.

use std::fmt;

use bytes::Bytes;
use storage::raft_log::{Append, GroupView, HardState, RaftLog, SnapshotMark};
use types::collections::SortedMap;
use types::{NodeId, RaftIndex, Term, VnodeId};

/// The persistent state of one Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) exists: bool,
    pub(super) term: u64,
    pub(super) vote: Option<u128>,
    pub(super) commit: u64,
    pub(super) snapshot: (u64, u64),
    /// Term and data of the entries after the snapshot.
    pub(super) entries: Vec<(u64, Bytes)>,
}

/// A requested change.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Append(Append),
    Snapshot(SnapshotMark),
    Forget,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { exists, term, vote, commit, snapshot, .. } = self;
        write!(f, "{exists} term {term} vote {vote:?} commit {commit} snapshot {snapshot:?} entries")?;
        // The first eight bytes of each entry are its tag.
        let tag = |data: &Bytes| data.iter().take(8).fold(0_u64, |tag, byte| tag << 8 | u64::from(*byte));
        self.entries.iter().try_for_each(|(term, data)| write!(f, " {term}:{}+{}", tag(data), data.len()))
    }
}

impl State {
    pub(super) fn last(&self) -> u64 {
        self.snapshot.0 + self.entries.len() as u64
    }

    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.snapshot.0 {
            return Some(self.snapshot.1);
        }
        let position = usize::try_from(index.checked_sub(self.snapshot.0 + 1)?).ok()?;
        self.entries.get(position).map(|(term, _)| *term)
    }

    fn truncate_from(&mut self, index: u64) {
        let keep = usize::try_from(index.saturating_sub(self.snapshot.0 + 1)).unwrap_or(usize::MAX);
        self.entries.truncate(keep);
    }

    pub(super) fn apply(&mut self, change: &Change) {
        match change {
            Change::Append(append) => self.append(append),
            Change::Snapshot(mark) => self.take_snapshot(*mark),
            Change::Forget => *self = Self::default(),
        }
    }

    fn append(&mut self, append: &Append) {
        self.exists = true;
        if let Some(from) = append.truncate_from {
            self.truncate_from(from.0);
        }
        if let Some(first) = append.entries.first() {
            self.truncate_from(first.index.0);
        }
        self.entries.extend(append.entries.iter().map(|entry| (entry.term.0, entry.data.clone())));
        if let Some(HardState { term, voted_for, commit }) = append.hard_state {
            (self.term, self.vote) = (term.0, voted_for.map(|node| node.0));
            self.commit = self.commit.max(commit.0);
        }
    }

    fn take_snapshot(&mut self, mark: SnapshotMark) {
        if mark.index.0 <= self.snapshot.0 {
            return;
        }
        self.exists = true;
        if self.term_at(mark.index.0) == Some(mark.term.0) {
            let covered = usize::try_from(mark.index.0 - self.snapshot.0).expect("entries fit in memory");
            self.entries.drain(..covered);
        } else {
            self.entries.clear();
        }
        self.snapshot = (mark.index.0, mark.term.0);
        self.commit = self.commit.max(mark.index.0);
        if mark.term.0 > self.term {
            (self.term, self.vote) = (mark.term.0, None);
        }
    }

    pub(super) fn hard_state(&self) -> HardState {
        let voted_for = self.vote.map(NodeId);
        HardState { term: Term(self.term), voted_for, commit: RaftIndex(self.commit) }
    }

    /// Reads a group's state from the log.
    pub(super) fn from_log(log: &RaftLog, group: VnodeId, view: &GroupView) -> Self {
        let from = RaftIndex(view.snapshot.index.0 + 1);
        let entries = log.entries(group, from, RaftIndex(u64::MAX)).unwrap_or_default();
        Self {
            exists: true,
            term: view.hard_state.term.0,
            vote: view.hard_state.voted_for.map(|node| node.0),
            commit: view.hard_state.commit.0,
            snapshot: (view.snapshot.index.0, view.snapshot.term.0),
            entries: entries.into_iter().map(|entry| (entry.term.0, entry.data)).collect(),
        }
    }
}

/// The expected state of one Raft group.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupModel {
    /// The state that a later flush proves durable. Even a bit flip must not lose it silently.
    proven_durable: State,
    /// Acknowledged in the last flush, in order.
    recent: Vec<Change>,
    /// `proven_durable` plus `recent`: the state that must survive a power loss.
    acknowledged: State,
    /// In-flight changes in request order. Snapshots are in `saving`.
    pub(super) pending: Vec<(u64, Change)>,
    pub(super) saving: Option<(u64, SnapshotMark)>,
    /// The id of a forget request sent during a snapshot save. The snapshot must land before it or not at
    /// all.
    pub(super) save_before: Option<u64>,
    /// The log reported the group as damaged.
    pub(super) damaged: bool,
}

impl GroupModel {
    /// The state once all in-flight changes apply, excluding an in-flight snapshot.
    pub(super) fn accepted(&self) -> State {
        let mut state = self.acknowledged.clone();
        self.pending.iter().for_each(|(_, change)| state.apply(change));
        state
    }

    /// Records that request `id` is durable. Fails if it was acknowledged out of order.
    pub(super) fn acknowledge(&mut self, id: u64) -> Result<(), String> {
        let change = match self.saving {
            Some((save, mark)) if save == id => {
                let forget = self.save_before.take();
                if forget.is_some_and(|forget| !self.pending.iter().any(|(id, _)| *id == forget)) {
                    return Err(format!("request {id} saved a snapshot of a group that was forgotten"));
                }
                self.saving = None;
                Change::Snapshot(mark)
            }
            Some(_) | None => {
                if self.pending.first().map(|(first, _)| *first) != Some(id) {
                    return Err(format!("request {id} was acknowledged before an earlier one"));
                }
                self.pending.remove(0).1
            }
        };
        self.acknowledged.apply(&change);
        self.recent.push(change);
        Ok(())
    }

    /// Request `id` was refused: it changed nothing.
    pub(super) fn refuse(&mut self, id: u64) {
        self.pending.retain(|(pending, _)| *pending != id);
        if self.saving.is_some_and(|(save, _)| save == id) {
            (self.saving, self.save_before) = (None, None);
        }
    }

    /// Marks the group as damaged and drops its in-flight requests.
    pub(super) fn mark_damaged(&mut self) {
        self.damaged = true;
        self.pending.clear();
        (self.saving, self.save_before) = (None, None);
    }

    /// Records that a later flush was acknowledged.
    pub(super) fn mark_proven(&mut self) {
        self.recent.clear();
        self.proven_durable.clone_from(&self.acknowledged);
    }

    /// The states that the group may have after a restart.
    fn possible_states(&self, flipped: bool) -> Vec<State> {
        let save = self.saving.map(|(_, mark)| Change::Snapshot(mark));
        // The position in `pending` of the forget that an in-flight snapshot must precede.
        let before = self.save_before.map(|id| self.pending.iter().position(|(pending, _)| *pending == id));
        let save = save.filter(|_| before != Some(None));
        let pending = self.pending.iter().map(|(_, change)| change);
        let positions = before.flatten().unwrap_or(self.pending.len());
        if flipped {
            let changes: Vec<&Change> = self.recent.iter().chain(pending).collect();
            return prefix_states(
                &self.proven_durable,
                &changes,
                save.as_ref(),
                self.recent.len() + positions,
            );
        }
        prefix_states(&self.acknowledged, &pending.collect::<Vec<_>>(), save.as_ref(), positions)
    }

    /// Checks the recovered state and adopts it as the new baseline.
    pub(super) fn check_recovered(&mut self, recovered: State, flipped: bool) -> Result<(), String> {
        let possible = self.possible_states(flipped);
        if !possible.contains(&recovered) {
            let possible: Vec<String> = possible.iter().map(|state| format!("  {state}")).collect();
            return Err(format!("recovered as\n  {recovered}\nexpected one of\n{}", possible.join("\n")));
        }
        *self = Self { proven_durable: recovered.clone(), acknowledged: recovered, ..Self::default() };
        Ok(())
    }
}

/// Applies each prefix of `changes` to `base`, with the snapshot `save` omitted or inserted at each index in
/// `0..=positions`.
fn prefix_states(base: &State, changes: &[&Change], save: Option<&Change>, positions: usize) -> Vec<State> {
    let mut possible = Vec::new();
    let positions: Vec<Option<usize>> = match save {
        None => vec![None],
        Some(_) => (0..=positions).map(Some).chain([None]).collect(),
    };
    for position in positions {
        let mut state = base.clone();
        for at in 0..=changes.len() {
            possible.push(state.clone());
            if position == Some(at) {
                save.into_iter().for_each(|change| state.apply(change));
                possible.push(state.clone());
            }
            if let Some(change) = changes.get(at) {
                state.apply(change);
            }
        }
    }
    possible
}

/// Every group ever used.
pub(super) type Groups = SortedMap<VnodeId, GroupModel>;

/// Snapshot contents that are unique to `group` and `mark`.
pub(super) fn snapshot_data(group: VnodeId, mark: SnapshotMark) -> Bytes {
    let text = format!("state of group {group} at {} of term {}; ", mark.index, mark.term);
    let repeats = usize::try_from(mark.index.0 % 40).expect("below 40") + 1;
    Bytes::from(text.repeat(repeats))
}
