//! State of the RPCs that peers send to this node's Raft groups.
//!
//! Tracks forwarded proposals, read index requests, observers' long polls and snapshots being transferred.
//! Each kind of request is bounded, and a peer gets `Overloaded` beyond the limit.

use std::ops::RangeBounds;
use std::time::Duration;

use bytes::Bytes;
use types::collections::SortedMap;
use types::{Instant, NodeId, RaftIndex, VnodeId, limits};

use crate::api::event::CallId;

/// Proposals and reads made for peers are numbered from here. Local ones use lower numbers.
const PEER_NUMBER_BASE: u64 = 1 << 63;
/// Maximum entry bytes per reply. A single entry may exceed it.
pub(super) const ENTRIES_BYTES_MAX: usize = 512 * 1024;
pub(super) const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;
/// How long a cached snapshot is kept after the last chunk request.
const SNAPSHOT_CACHE_TTL: Duration = Duration::from_secs(30);
/// Upper bound on an observer's long poll.
const WAIT_MS_MAX: u32 = 30_000;

/// Identifies an incoming RPC.
pub(super) type Caller = (NodeId, CallId);

#[derive(Debug)]
struct LongPoll {
    caller: Caller,
    from: RaftIndex,
    deadline: Instant,
}

#[derive(Debug)]
struct CachedSnapshot {
    index: RaftIndex,
    state: Bytes,
    used_at: Instant,
}

/// Incoming RPCs that are waiting for a reply.
#[derive(Debug, Default)]
pub(super) struct InboundRpcs {
    proposals: SortedMap<u64, Caller>,
    reads: SortedMap<u64, Caller>,
    next: u64,
    polls: SortedMap<VnodeId, Vec<LongPoll>>,
    poll_count: usize,
    snapshots: SortedMap<VnodeId, CachedSnapshot>,
    /// A group has an entry while its snapshot is being encoded.
    snapshot_waiters: SortedMap<VnodeId, Vec<Caller>>,
    snapshots_to_encode: Vec<VnodeId>,
}

impl InboundRpcs {
    /// Allocates a number for a forwarded proposal, or returns `None` at the limit.
    pub(super) fn register_proposal(&mut self, caller: Caller) -> Option<u64> {
        if self.proposals.len() >= limits::RAFT_PROPOSALS_MAX {
            return None;
        }
        let number = PEER_NUMBER_BASE | self.next;
        self.next += 1;
        self.proposals.insert(number, caller);
        Some(number)
    }

    /// Removes and returns the caller, if a peer forwarded this proposal.
    pub(super) fn take_proposer(&mut self, number: u64) -> Option<Caller> {
        if number < PEER_NUMBER_BASE { None } else { self.proposals.remove(&number) }
    }

    /// Allocates a number for a peer's read index request, or returns `None` at the limit.
    pub(super) fn register_read(&mut self, caller: Caller) -> Option<u64> {
        if self.reads.len() >= limits::RAFT_READS_MAX {
            return None;
        }
        let number = PEER_NUMBER_BASE | self.next;
        self.next += 1;
        self.reads.insert(number, caller);
        Some(number)
    }

    /// Removes and returns the caller, if a peer requested this read.
    pub(super) fn take_reader(&mut self, number: u64) -> Option<Caller> {
        self.reads.remove(&number)
    }

    /// Holds an observer's request until the entry at `from` is applied. Returns `false` at the limit.
    pub(super) fn add_poll(
        &mut self,
        group: VnodeId,
        caller: Caller,
        from: RaftIndex,
        wait_ms: u32,
        now: Instant,
    ) -> bool {
        if self.poll_count >= limits::OBSERVERS_MAX {
            return false;
        }
        self.poll_count += 1;
        let deadline = now.plus(Duration::from_millis(u64::from(wait_ms.min(WAIT_MS_MAX))));
        self.polls.entry(group).or_default().push(LongPoll { caller, from, deadline });
        true
    }

    /// Removes and returns the polls on `group` that entries up to `applied` satisfy.
    pub(super) fn wake(&mut self, group: VnodeId, applied: RaftIndex) -> Vec<(Caller, RaftIndex)> {
        self.take(group..=group, |poll| poll.from <= applied)
            .iter()
            .map(|poll| (poll.caller, poll.from))
            .collect()
    }

    /// The groups on which a poll waits for an entry that has been `applied`.
    pub(super) fn overdue_groups(
        &self,
        applied: impl Fn(VnodeId) -> RaftIndex,
    ) -> impl Iterator<Item = VnodeId> {
        let is_overdue = move |(group, polls): &(&VnodeId, &Vec<LongPoll>)| {
            let applied = applied(**group);
            polls.iter().any(|poll| poll.from <= applied)
        };
        self.polls.iter().filter(is_overdue).map(|(group, _)| *group)
    }

    /// Removes and returns timed-out polls, and evicts unused snapshots.
    pub(super) fn take_expired(&mut self, now: Instant) -> Vec<Caller> {
        self.snapshots.retain(|_, cached| cached.used_at.plus(SNAPSHOT_CACHE_TTL) > now);
        self.polls.retain(|_, polls| !polls.is_empty());
        self.take(.., |poll| poll.deadline <= now).iter().map(|poll| poll.caller).collect()
    }

    /// Removes and returns all polls on `group`, and evicts its snapshot.
    pub(super) fn take_all(&mut self, group: VnodeId) -> Vec<Caller> {
        self.snapshots.remove(&group);
        self.take(group..=group, |_| true).iter().map(|poll| poll.caller).collect()
    }

    pub(super) fn on_peer_disconnected(&mut self, node: NodeId) {
        self.proposals.retain(|_, (sender, _)| *sender != node);
        self.reads.retain(|_, (sender, _)| *sender != node);
        self.take(.., |poll| poll.caller.0 == node);
    }

    fn take(
        &mut self,
        groups: impl RangeBounds<VnodeId>,
        predicate: impl Fn(&LongPoll) -> bool,
    ) -> Vec<LongPoll> {
        let groups = self.polls.range_mut(groups);
        let taken: Vec<_> =
            groups.flat_map(|(_, polls)| polls.extract_if(.., |poll| predicate(poll))).collect();
        self.poll_count -= taken.len();
        taken
    }

    /// Holds a request until a snapshot of `group` is encoded. Returns `false` at the limit.
    pub(super) fn await_snapshot(&mut self, group: VnodeId, caller: Caller) -> bool {
        let waiters = self.snapshot_waiters.entry(group).or_default();
        self.snapshots_to_encode.extend(waiters.is_empty().then_some(group));
        let has_room = waiters.len() < limits::OBSERVERS_MAX;
        waiters.extend(has_room.then_some(caller));
        has_room
    }

    pub(super) fn take_snapshots_to_encode(&mut self) -> Vec<VnodeId> {
        std::mem::take(&mut self.snapshots_to_encode)
    }

    pub(super) fn take_snapshot_waiters(&mut self, group: VnodeId) -> Vec<Caller> {
        self.snapshot_waiters.remove(&group).unwrap_or_default()
    }

    /// Returns the cached snapshot at `index` and renews its TTL.
    pub(super) fn snapshot(&mut self, group: VnodeId, index: RaftIndex, now: Instant) -> Option<Bytes> {
        let cached = self.snapshots.get_mut(&group).filter(|cached| cached.index == index)?;
        cached.used_at = now;
        Some(cached.state.clone())
    }

    pub(super) fn cache_snapshot(&mut self, group: VnodeId, index: RaftIndex, state: Bytes, now: Instant) {
        self.snapshots.insert(group, CachedSnapshot { index, state, used_at: now });
    }

    /// The last index covered by the cached snapshot of `group`.
    pub(super) fn cached_snapshot_index(&self, group: VnodeId) -> Option<RaftIndex> {
        self.snapshots.get(&group).map(|cached| cached.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: VnodeId = VnodeId(1);
    const CALLER: Caller = (NodeId(1), CallId(1));
    const OTHER: Caller = (NodeId(2), CallId(1));

    #[test]
    fn long_poll_ends_on_new_entry_or_timeout() {
        let mut inbound = InboundRpcs::default();
        let now = Instant(0);
        assert!(inbound.add_poll(GROUP, CALLER, RaftIndex(5), 100, now));
        assert!(inbound.add_poll(GROUP, OTHER, RaftIndex(7), 200, now));
        assert_eq!(inbound.wake(GROUP, RaftIndex(4)), []);
        assert_eq!(inbound.wake(VnodeId(2), RaftIndex(9)), []);
        assert_eq!(inbound.wake(GROUP, RaftIndex(5)), [(CALLER, RaftIndex(5))]);
        assert_eq!(inbound.take_expired(Instant(199_999)), []);
        assert_eq!((inbound.take_expired(Instant(200_000)), inbound.poll_count), (vec![OTHER], 0));
    }

    #[test]
    fn disconnect_drops_the_peers_requests() {
        let mut inbound = InboundRpcs::default();
        let now = Instant(0);
        let one = inbound.register_proposal(CALLER);
        let other = inbound.register_proposal(OTHER);
        assert!(inbound.add_poll(GROUP, CALLER, RaftIndex(5), 100, now));
        inbound.on_peer_disconnected(CALLER.0);
        assert_eq!((inbound.poll_count, inbound.take_all(GROUP)), (0, Vec::new()));
        assert_eq!(one.and_then(|number| inbound.take_proposer(number)), None);
        assert_eq!(other.and_then(|number| inbound.take_proposer(number)), Some(OTHER));
        assert_eq!(inbound.take_proposer(3), None);
    }

    #[test]
    fn long_polls_are_bounded() {
        let mut inbound = InboundRpcs::default();
        let add_poll =
            |inbound: &mut InboundRpcs| inbound.add_poll(GROUP, CALLER, RaftIndex(5), 100, Instant(0));
        assert!((0..limits::OBSERVERS_MAX).all(|_| add_poll(&mut inbound)));
        assert!(!add_poll(&mut inbound));
    }
}
