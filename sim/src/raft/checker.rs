//! Checks Raft's safety properties against the applied entries and client outcomes.
//!
//! The first member to apply an index defines its entry, and all others must match. States are numbered by
//! the count of applied commands, so checking that a read is linearizable takes one comparison.

use raft::{EntryId, Members};
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, RaftIndex, Term};

use super::state_machine::StateMachine;
use crate::invariants::{Violation, control, ensure};

/// Uniquely identifies a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CommandId(pub(crate) u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CommittedEntry {
    Command(CommandId),
    Members(Members),
}

#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// Excludes the no-op entries that start a term, which are never applied.
    log: SortedMap<RaftIndex, (Term, CommittedEntry)>,
    /// The term of the first member that applied an entry: it was committed in that term or before.
    committed_by: SortedMap<RaftIndex, Term>,
    /// The state after each index that changed it.
    states: SortedMap<RaftIndex, StateMachine>,
    command_indexes: SortedMap<CommandId, RaftIndex>,
    refused: SortedSet<CommandId>,
    acknowledged: SortedSet<CommandId>,
    leaders: SortedMap<Term, (NodeId, u64)>,
    /// The number of commands that a read starting now must observe.
    read_floor: u64,
}

impl Checker {
    /// Records the initial membership entry. Founders start with it, and later members apply it.
    pub(crate) fn on_bootstrap(&mut self, members: &Members) -> Result<(), Violation> {
        let reported = (Term(1), CommittedEntry::Members(members.clone()));
        let known = self.log.entry(RaftIndex(1)).or_insert_with(|| reported.clone());
        ensure(*known == reported, "AGREEMENT", || {
            format!("founders disagree on the first entry: {known:?} and {reported:?}")
        })
    }

    /// Records that `node` applied a command while in `current_term`.
    pub(crate) fn on_applied(
        &mut self,
        node: NodeId,
        current_term: Term,
        entry: EntryId,
        command: CommandId,
    ) -> Result<(), Violation> {
        let index = entry.index;
        ensure(!self.refused.contains(&command), "OUTCOME", || {
            format!("{command:?} was refused but applied at {index}")
        })?;
        if self.record_entry(node, current_term, entry, CommittedEntry::Command(command))? {
            let before = self.command_indexes.insert(command, index);
            ensure(before.is_none(), "ONCE", || {
                format!("{command:?} was applied at both {before:?} and {index}")
            })?;
            let mut state = self.state_at(index);
            state.apply(command);
            self.states.insert(index, state);
        }
        Ok(())
    }

    /// Records that `node` applied a membership change. Returns whether it was the first to do so.
    pub(crate) fn on_members_changed(
        &mut self,
        node: NodeId,
        current_term: Term,
        entry: EntryId,
        members: &Members,
    ) -> Result<bool, Violation> {
        self.record_entry(node, current_term, entry, CommittedEntry::Members(members.clone()))
    }

    /// Checks an applied entry against other members. Returns whether its index is new.
    fn record_entry(
        &mut self,
        node: NodeId,
        current_term: Term,
        entry: EntryId,
        content: CommittedEntry,
    ) -> Result<bool, Violation> {
        let index = entry.index;
        let reported = (entry.term, content);
        if let Some(known) = self.log.get(&index) {
            ensure(*known == reported, "AGREEMENT", || {
                format!("node {node} applied {reported:?} at {index}, but another node applied {known:?}")
            })?;
            return Ok(false);
        }
        let last = self.log.keys().next_back().copied().unwrap_or_default();
        ensure(index > last, "AGREEMENT", || {
            format!(
                "node {node} applied {reported:?} at {index}, which others skipped before applying {last}"
            )
        })?;
        self.log.insert(index, reported);
        self.committed_by.insert(index, current_term);
        Ok(true)
    }

    /// The state after applying every entry up to and including `index`.
    pub(crate) fn state_at(&self, index: RaftIndex) -> StateMachine {
        self.states.range(..=index).next_back().map(|(_, state)| *state).unwrap_or_default()
    }

    /// Checks that a member's state matches the entries it has applied.
    pub(crate) fn check_state(
        &self,
        node: NodeId,
        applied: RaftIndex,
        machine: StateMachine,
    ) -> Result<(), Violation> {
        control::equal(node, applied, machine, self.state_at(applied))
    }

    /// Checks election safety and leader completeness for a new leader. `term_at` describes its log after
    /// index `snapshot`.
    pub(crate) fn on_elected(
        &mut self,
        node: NodeId,
        boot_id: u64,
        term: Term,
        snapshot: RaftIndex,
        term_at: impl Fn(RaftIndex) -> Option<Term>,
    ) -> Result<(), Violation> {
        let other = self.leaders.insert(term, (node, boot_id));
        ensure(other.is_none(), "ELECTION", || {
            format!("node {node} leads in term {term}, and so did {other:?}")
        })?;
        for (index, (entry_term, content)) in self.log.range(snapshot.next()..) {
            let stored_term = term_at(*index);
            // A stale leader may lack entries that later terms have committed. It cannot commit anything
            // itself.
            let is_later = self.committed_by.get(index).is_some_and(|committed| *committed >= term);
            ensure(is_later || stored_term == Some(*entry_term), "COMPLETENESS", || {
                format!(
                    "node {node} leads in term {term} with {stored_term:?} at {index}, where {content:?} of term {entry_term} is committed"
                )
            })?;
        }
        Ok(())
    }

    pub(crate) fn on_acknowledged(&mut self, command: CommandId) -> Result<(), Violation> {
        let index = self.command_indexes.get(&command).copied();
        ensure(index.is_some(), "OUTCOME", || format!("{command:?} was acknowledged but never applied"))?;
        self.acknowledged.insert(command);
        self.read_floor = self.read_floor.max(self.state_at(index.unwrap_or_default()).count);
        Ok(())
    }

    pub(crate) fn on_refused(&mut self, command: CommandId) -> Result<(), Violation> {
        self.refused.insert(command);
        ensure(!self.command_indexes.contains_key(&command), "OUTCOME", || {
            format!("{command:?} was refused but is in the log")
        })
    }

    /// Returns the minimum number of commands that a read starting now must observe.
    pub(crate) fn begin_read(&self) -> u64 {
        self.read_floor
    }

    pub(crate) fn finish_read(&mut self, node: NodeId, floor: u64, seen: u64) -> Result<(), Violation> {
        ensure(seen >= floor, "READS", || {
            format!("a read at node {node} saw {seen} commands, but {floor} had completed before it began")
        })?;
        self.read_floor = self.read_floor.max(seen);
        Ok(())
    }

    /// The latest membership that any node has applied.
    pub(crate) fn members(&self) -> Option<&Members> {
        self.log.values().rev().find_map(|(_, content)| match content {
            CommittedEntry::Members(members) => Some(members),
            CommittedEntry::Command(_) => None,
        })
    }

    /// The highest applied index and the state at that index.
    pub(crate) fn latest_state(&self) -> (RaftIndex, StateMachine) {
        let last = self.log.keys().next_back().copied().unwrap_or_default();
        (last, self.state_at(last))
    }

    pub(crate) fn acknowledged_count(&self) -> u64 {
        self.acknowledged.len() as u64
    }
}
