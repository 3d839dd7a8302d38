//! Observes whole Raft groups without a current local replica, by long-polling a member for applied entries.
//!
//! Tracks the observed groups, the peer to poll and partially received snapshots. Entries arrive in log
//! order, so observed state may be stale but never diverges. Any command based on it is validated again when
//! it is applied.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use peer::message::{Observe, ObserveReply};
use types::collections::SortedMap;
use types::{Instant, NodeId, RaftIndex, Term, VnodeId, limits};

use crate::api::event::RpcId;

/// How long the peer holds a request open when it has no new entries.
const LONG_POLL_MS: u32 = 5_000;
pub(super) const RPC_TIMEOUT: Duration = Duration::from_secs(8);
/// Delay before trying another peer.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
struct ObservedGroup {
    in_flight: Option<(RpcId, NodeId)>,
    /// The peer that last replied, or that a hint pointed to.
    source: Option<NodeId>,
    /// Selects the next candidate.
    failed_attempts: usize,
    retry_at: Option<Instant>,
    partial: Option<PartialSnapshot>,
    /// The index of a received snapshot that is being decoded. Polling waits for it.
    decoding: Option<RaftIndex>,
}

#[derive(Debug)]
struct PartialSnapshot {
    index: RaftIndex,
    total: u64,
    bytes: BytesMut,
}

/// New data from a peer.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Update {
    /// Consecutive entries from the requested index on. Empty entries carry no command.
    Entries(Vec<(Term, Bytes)>),
    /// A snapshot up to and including this index.
    Snapshot(RaftIndex, Bytes),
}

#[derive(Debug, Default)]
pub(super) struct Observer {
    groups: SortedMap<VnodeId, ObservedGroup>,
}

impl Observer {
    /// Replaces the set of observed groups.
    pub(super) fn set_groups(&mut self, observed: impl Iterator<Item = VnodeId>) {
        let mut groups = SortedMap::new();
        for group in observed {
            groups.insert(group, self.groups.remove(&group).unwrap_or_default());
        }
        self.groups = groups;
    }

    pub(super) fn remove(&mut self, group: VnodeId) {
        self.groups.remove(&group);
    }

    /// Groups that have no request in flight and are not backing off.
    pub(super) fn due(&self, now: Instant) -> Vec<VnodeId> {
        let is_due = |group: &ObservedGroup| {
            group.in_flight.is_none() && group.decoding.is_none() && group.retry_at.is_none_or(|at| at <= now)
        };
        self.groups.iter().filter(|(_, group)| is_due(group)).map(|(id, _)| *id).collect()
    }

    /// Requests the entries starting at `from`, from the peer that `choose` picks for the last good source and the
    /// number of failed attempts.
    pub(super) fn poll(
        &mut self,
        id: VnodeId,
        from: RaftIndex,
        choose: impl FnOnce(Option<NodeId>, usize) -> Option<NodeId>,
        send: impl FnOnce(NodeId, Observe) -> RpcId,
    ) {
        let group = self.groups.get_mut(&id).expect("a due group is observed");
        if let Some(node) = choose(group.source, group.failed_attempts) {
            let snapshot_progress = group.partial.as_ref().map(|part| (part.index, part.bytes.len() as u64));
            let rpc = send(node, Observe { vnode: id, from, snapshot_progress, wait_ms: LONG_POLL_MS });
            group.in_flight = Some((rpc, node));
        }
    }

    /// Handles a reply, unless its request was abandoned. `None` means that the RPC failed.
    pub(super) fn on_reply(
        &mut self,
        id: VnodeId,
        from: RaftIndex,
        rpc_id: RpcId,
        reply: Option<ObserveReply>,
        now: Instant,
    ) -> Option<Update> {
        let group = self.groups.get_mut(&id)?;
        let (_, node) = group.in_flight.take_if(|(pending_id, _)| *pending_id == rpc_id)?;
        match reply {
            Some(ObserveReply::Entries(entries)) => {
                group.on_success(node);
                group.partial = None;
                Some(Update::Entries(entries))
            }
            // An isolated peer's snapshot can end before `from`. Asking it again at once would never end.
            Some(ObserveReply::SnapshotChunk { index, .. }) if index < from => {
                group.on_failure(now);
                None
            }
            Some(ObserveReply::SnapshotChunk { index, total, offset, bytes }) => {
                group.on_success(node);
                let state = group.append_chunk(index, total, offset, &bytes)?;
                group.decoding = Some(index);
                Some(Update::Snapshot(index, state))
            }
            Some(ObserveReply::NotHosted { hint }) => {
                group.on_failure(now);
                group.source = hint.filter(|hint| *hint != node);
                None
            }
            Some(ObserveReply::Overloaded) | None => {
                group.on_failure(now);
                None
            }
        }
    }

    /// Resumes polling after an [`Update::Snapshot`]. Returns whether the caller must install that snapshot.
    pub(super) fn finish_snapshot(&mut self, id: VnodeId, index: RaftIndex, is_needed: bool) -> bool {
        let Some(group) = self.groups.get_mut(&id) else { return false };
        group.decoding.take_if(|at| *at == index).is_some() && is_needed
    }

    /// Switches to `node`, which is known to have new entries, and abandons any request in flight to another
    /// peer.
    pub(super) fn switch_source(&mut self, id: VnodeId, node: NodeId) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        if group.in_flight.take_if(|(_, target)| *target != node).is_some() {
            group.partial = None;
        }
        group.source = Some(node);
        group.retry_at = None;
    }
}

impl ObservedGroup {
    fn on_success(&mut self, node: NodeId) {
        self.source = Some(node);
        self.retry_at = None;
    }

    fn on_failure(&mut self, now: Instant) {
        self.source = None;
        self.failed_attempts = self.failed_attempts.wrapping_add(1);
        self.retry_at = Some(now.plus(RETRY_BACKOFF));
        // Chunks from different peers must not be mixed, even for the same index.
        self.partial = None;
    }

    /// Appends a chunk and returns the snapshot once it is complete. A non-contiguous chunk restarts the
    /// transfer.
    fn append_chunk(&mut self, index: RaftIndex, total: u64, offset: u64, bytes: &[u8]) -> Option<Bytes> {
        if total > limits::RAFT_SNAPSHOT_BYTES_MAX as u64 || (bytes.is_empty() && total > 0) {
            self.partial = None;
            return None;
        }
        let continues = |partial: &PartialSnapshot| {
            (partial.index, partial.total) == (index, total) && partial.bytes.len() as u64 == offset
        };
        if !self.partial.as_ref().is_some_and(continues) {
            // Growing the buffer would copy all earlier chunks in one step.
            self.partial = (offset == 0).then(|| PartialSnapshot {
                index,
                total,
                bytes: BytesMut::with_capacity(total as usize),
            });
        }
        let partial = self.partial.as_mut()?;
        partial.bytes.extend_from_slice(bytes);
        if (partial.bytes.len() as u64) < total {
            return None;
        }
        let snapshot = self.partial.take()?;
        (snapshot.bytes.len() as u64 == total).then(|| snapshot.bytes.freeze())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const GROUP: VnodeId = VnodeId(1);
    const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];

    fn observer() -> Observer {
        let mut observer = Observer::default();
        observer.set_groups([GROUP].into_iter());
        observer
    }

    fn poll(observer: &mut Observer, from: u64, rpc: u64) -> (NodeId, Observe) {
        let mut sent = None;
        let choose = |source: Option<NodeId>, failures: usize| source.or(Some(NODES[failures % NODES.len()]));
        observer.poll(GROUP, RaftIndex(from), choose, |to, request| {
            sent = Some((to, request));
            RpcId(rpc)
        });
        sent.unwrap()
    }

    #[test]
    fn source_is_kept_until_it_fails() {
        let mut observer = observer();
        let now = Instant(0);
        assert_eq!(observer.due(now), [GROUP]);
        let (first, request) = poll(&mut observer, 5, 1);
        assert_eq!((first, request.from, request.snapshot_progress), (NODES[0], RaftIndex(5), None));
        assert!(observer.due(now).is_empty());
        let entries = vec![(Term(1), Bytes::from_static(b"x"))];
        let update = observer.on_reply(
            GROUP,
            RaftIndex(5),
            RpcId(1),
            Some(ObserveReply::Entries(entries.clone())),
            now,
        );
        assert_eq!(update, Some(Update::Entries(entries)));
        let (again, _) = poll(&mut observer, 6, 2);
        assert_eq!(again, first);
        observer.on_reply(GROUP, RaftIndex(5), RpcId(2), None, now);
        assert!(observer.due(now).is_empty());
        let later = now.plus(RETRY_BACKOFF);
        assert_eq!(observer.due(later), [GROUP]);
        let (other, _) = poll(&mut observer, 6, 3);
        assert_eq!(other, NODES[1]);
        // A late reply is ignored.
        assert_eq!(
            observer.on_reply(GROUP, RaftIndex(5), RpcId(2), Some(ObserveReply::Entries(Vec::new())), later),
            None
        );
    }

    #[test]
    fn switching_source_abandons_the_in_flight_request() {
        let mut observer = observer();
        let now = Instant(0);
        let (first, _) = poll(&mut observer, 5, 1);
        assert_eq!(first, NODES[0]);
        observer.switch_source(GROUP, NODES[0]);
        assert!(observer.due(now).is_empty(), "a request to this node is already in flight");
        observer.switch_source(GROUP, NODES[1]);
        assert_eq!(observer.due(now), [GROUP]);
        let (second, _) = poll(&mut observer, 5, 2);
        assert_eq!(second, NODES[1]);
        let entries = || Some(ObserveReply::Entries(vec![(Term(1), Bytes::from_static(b"x"))]));
        assert_eq!(observer.on_reply(GROUP, RaftIndex(5), RpcId(1), entries(), now), None);
        assert!(observer.on_reply(GROUP, RaftIndex(5), RpcId(2), entries(), now).is_some());
    }

    #[test]
    fn snapshot_chunks_are_reassembled() {
        let mut observer = observer();
        let chunk = |offset, bytes: &'static [u8]| {
            let bytes = Bytes::from_static(bytes);
            Some(ObserveReply::SnapshotChunk { index: RaftIndex(9), total: 5, offset, bytes })
        };
        let mut exchange = |rpc_id, reply| {
            let (_, request) = poll(&mut observer, 1, rpc_id);
            (
                request.snapshot_progress,
                observer.on_reply(GROUP, RaftIndex(5), RpcId(rpc_id), reply, Instant(0)),
            )
        };
        assert_eq!(exchange(1, chunk(0, b"ab")), (None, None));
        // A chunk that leaves a gap discards the partial snapshot.
        assert_eq!(exchange(2, chunk(3, b"de")), (Some((RaftIndex(9), 2)), None));
        assert_eq!(exchange(3, chunk(0, b"abc")), (None, None));
        let state = Update::Snapshot(RaftIndex(9), Bytes::from_static(b"abcde"));
        assert_eq!(exchange(4, chunk(3, b"de")), (Some((RaftIndex(9), 3)), Some(state)));
        assert_eq!(exchange(5, chunk(0, b"abcdef")).1, None);
    }
}
