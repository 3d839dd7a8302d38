//! The model of a consumer group: its committed position and its members' assignments.
//!
//! Commits apply in arrival order, so an acknowledged commit replaces all earlier ones for the key spans it
//! covers. A commit with an unknown outcome can take effect only at the next boot, because a failed log
//! accepts no further writes.
//!
//! The model learns assignments from the cursors that members receive. Once a later generation assigns a span
//! to another member, an older cursor no longer commits that span.

use std::rc::Rc;

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};

use super::keyspace::{Span, contains};
use super::position::{CommitEffect, Position};
use super::{BootId, CallId};
use crate::invariants::{Violation, ensure};

/// Silence after which a member may have been evicted, in microseconds.
const SESSION_TIMEOUT: u64 = 29_000_000;

/// The member and generation that a cursor was issued to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) struct CursorOwner {
    pub(in super::super) group: Bytes,
    pub(in super::super) member: Bytes,
    pub(in super::super) generation: u64,
    /// The boot in which the cursor was issued.
    pub(in super::super) boot_id: BootId,
}

/// A commit that has not been acknowledged.
#[derive(Clone, Debug)]
pub(in super::super) struct PendingCommit {
    pub(in super::super) position: Rc<Position>,
    /// The effect on each key span. `None` applies the commit everywhere.
    pub(in super::super) effects: Option<Vec<(Span, CommitEffect)>>,
}

impl PendingCommit {
    fn effect_at(&self, key_hash: u64) -> CommitEffect {
        let Some(effects) = &self.effects else { return CommitEffect::Applied };
        let slice = effects.iter().find(|(span, _)| contains(*span, key_hash));
        slice.map_or(CommitEffect::Ignored, |(_, effect)| *effect)
    }
}

#[derive(Clone, Debug, Default)]
pub(in super::super) struct Group {
    /// The last acknowledged or observed position.
    pub(in super::super) position: Position,
    /// In-flight commits, in arrival order.
    pending: Vec<(CallId, PendingCommit)>,
    /// Commits with an unknown outcome, in arrival order.
    unknown: Vec<(BootId, PendingCommit)>,
    /// Incremented on each change, so a page requested before a commit cannot overwrite the newer position.
    pub(in super::super) version: u64,
    /// Whether the group certainly has, or may have, a committed position.
    pub(in super::super) committed: bool,
    pub(in super::super) maybe_committed: bool,
    pub(in super::super) members: Members,
}

impl Group {
    pub(in super::super) fn on_commit_requested(&mut self, call: CallId, commit: PendingCommit) {
        self.pending.push((call, commit));
    }

    fn take(&mut self, call: CallId) -> Option<PendingCommit> {
        let index = self.pending.iter().position(|(id, _)| *id == call)?;
        Some(self.pending.remove(index).1)
    }

    /// Returns the positions possible if any of the in-flight commits has already been applied.
    pub(in super::super) fn possible_position(&self, key_hashes: &[u64]) -> Position {
        let mut candidates = self.position.clone();
        for (_, commit) in &self.pending {
            candidates.overlay(&commit.position, key_hashes, |key_hash| weaken(commit.effect_at(key_hash)));
        }
        candidates
    }

    /// Whether no commit is in flight or has an unknown outcome.
    pub(in super::super) fn is_certain(&self) -> bool {
        self.pending.is_empty() && self.unknown.is_empty()
    }

    /// Applies an acknowledged commit.
    pub(in super::super) fn on_commit_acked(&mut self, call: CallId, key_hashes: &[u64]) {
        if let Some(commit) = self.take(call) {
            self.position.overlay(&commit.position, key_hashes, |key_hash| commit.effect_at(key_hash));
            self.version += 1;
            self.maybe_committed = true;
            self.committed |= commit
                .effects
                .is_none_or(|effects| effects.iter().all(|(_, effect)| *effect == CommitEffect::Applied));
        }
    }

    pub(in super::super) fn on_commit_failed(&mut self, call: CallId, boot_id: BootId, unknown: bool) {
        if let Some(commit) = self.take(call)
            && unknown
        {
            self.unknown.push((boot_id, commit));
        }
    }

    pub(in super::super) fn on_crash(&mut self, boot_id: BootId) {
        self.unknown.extend(self.pending.drain(..).map(|(_, commit)| (boot_id, commit)));
        self.members = Members::default();
    }

    /// Widens the position to allow for unknown commits from earlier boots, which recovery may have applied.
    pub(in super::super) fn on_ready(&mut self, boot_id: BootId, key_hashes: &[u64]) {
        let (before, current) = self.unknown.drain(..).partition(|(commit_boot, _)| *commit_boot < boot_id);
        self.unknown = current;
        let before: Vec<(BootId, PendingCommit)> = before;
        for (_, commit) in before {
            self.position
                .overlay(&commit.position, key_hashes, |key_hash| weaken(commit.effect_at(key_hash)));
            self.version += 1;
            self.maybe_committed = true;
        }
    }

    /// Narrows the position to the observed `start` of a page, unless it changed since `version`.
    pub(in super::super) fn observe_start(&mut self, start: Position, version: u64) {
        if self.version == version {
            self.position = start;
        }
    }
}

fn weaken(effect: CommitEffect) -> CommitEffect {
    match effect {
        CommitEffect::Applied | CommitEffect::MaybeApplied => CommitEffect::MaybeApplied,
        CommitEffect::Ignored => CommitEffect::Ignored,
    }
}

/// The members of a group during one boot.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct Members {
    /// Generation and member count of the last logged assignment.
    pub(in super::super) assignment: Option<(u64, usize)>,
    /// Each member's key spans, by generation.
    assignments: SortedMap<u64, SortedMap<Bytes, Vec<Span>>>,
    /// Time of each member's last activity, in microseconds.
    last_seen: SortedMap<Bytes, u64>,
    /// Members whose last request was to leave.
    left: SortedSet<Bytes>,
    /// Whether a range waits for its previous owner, so that nobody reads it.
    pub(in super::super) is_handing_over: bool,
    /// The connection on which each member last fetched or subscribed.
    connections: SortedMap<Bytes, u64>,
    /// The last logged assignment, unless it was replaced within the same step.
    pub(in super::super) shares: Option<crate::invariants::delivery::Shares>,
}

impl Members {
    /// Refreshes a member's session when its request arrives.
    pub(in super::super) fn on_request(&mut self, member: &Bytes, now: u64) {
        self.last_seen.insert(member.clone(), now);
        self.left.remove(member);
    }

    pub(in super::super) fn attach(&mut self, member: &Bytes, connection: u64) {
        self.connections.insert(member.clone(), connection);
    }

    /// The connection's members may be evicted from now on.
    pub(in super::super) fn on_disconnect(&mut self, connection: u64) {
        self.last_seen.retain(|member, _| self.connections.get(member) != Some(&connection));
    }

    /// Refreshes a member's session when it gets a reply.
    pub(in super::super) fn on_reply(&mut self, member: &Bytes, now: u64) {
        self.last_seen.insert(member.clone(), now);
    }

    /// Records a leave request from a member that has no open stream.
    pub(in super::super) fn mark_left(&mut self, member: &Bytes) {
        self.left.insert(member.clone());
    }

    /// Whether the member's last request was to leave.
    pub(in super::super) fn has_left(&self, member: &Bytes) -> bool {
        self.left.contains(member)
    }

    pub(in super::super) fn leave(&mut self, member: &Bytes) {
        self.last_seen.remove(member);
    }

    /// Records a member's spans. Within a generation they must be stable and disjoint from those of other
    /// members.
    pub(in super::super) fn record_assignment(
        &mut self,
        member: &Bytes,
        generation: u64,
        spans: &[Span],
    ) -> Result<(), Violation> {
        let owners = self.assignments.entry(generation).or_default();
        for (other, other_spans) in owners.iter() {
            let same = other == member;
            let overlap = other_spans.iter().find(|a| spans.iter().any(|b| a.0 < b.1 && b.0 < a.1));
            let is_valid = if same { other_spans == spans } else { overlap.is_none() };
            ensure(is_valid, "MEMBERS", || {
                format!(
                    "in generation {generation}, {} reads {spans:?} and {} reads {other_spans:?}",
                    member.escape_ascii(),
                    other.escape_ascii()
                )
            })?;
        }
        owners.insert(member.clone(), spans.to_vec());
        Ok(())
    }

    /// Predicts the effect, per span, of committing a member's cursor to `group` now.
    pub(in super::super) fn commit_effects(
        &self,
        group: &Bytes,
        owner: &CursorOwner,
        spans: &[Span],
        boot_id: BootId,
        now: u64,
    ) -> Vec<(Span, CommitEffect)> {
        if owner.group != *group {
            // One group's assignments say nothing about another's.
            return spans.iter().map(|span| (*span, CommitEffect::MaybeApplied)).collect();
        }
        // A member that left or may have timed out gets a new assignment when it returns.
        let same = self.assignment.is_some_and(|(generation, _)| generation == owner.generation);
        if owner.boot_id == boot_id && same && self.is_alive(&owner.member, now) {
            return spans.iter().map(|span| (*span, CommitEffect::Applied)).collect();
        }
        let taken: Vec<Span> =
            if owner.boot_id == boot_id { self.taken_over(owner, now) } else { Vec::new() };
        let mut effects: Vec<(Span, CommitEffect)> =
            taken.into_iter().map(|span| (span, CommitEffect::Ignored)).collect();
        effects.extend(spans.iter().map(|span| (*span, CommitEffect::MaybeApplied)));
        effects
    }

    /// Returns the spans that later generations assigned to other members. Members that may have timed out
    /// are ignored, because an empty group has no assignments.
    fn taken_over(&self, owner: &CursorOwner, now: u64) -> Vec<Span> {
        let later = self.assignments.range(owner.generation + 1..).flat_map(|(_, owners)| owners);
        let others = later.filter(|(member, _)| **member != owner.member && self.is_alive(member, now));
        others.flat_map(|(_, spans)| spans.iter().copied()).collect()
    }

    /// Whether the member is alive and the last logged assignment had no other members.
    pub(in super::super) fn is_sole_member(&self, member: &Bytes, now: u64) -> bool {
        self.assignment.is_some_and(|(_, count)| count == 1)
            && !self.is_handing_over
            && self.is_alive(member, now)
    }

    /// Whether the member has neither left nor exceeded the session timeout.
    fn is_alive(&self, member: &Bytes, now: u64) -> bool {
        self.last_seen.get(member).is_some_and(|last_seen| now - last_seen < SESSION_TIMEOUT)
    }
}
