//! Chooses the replica to read from and falls back to the others on failure.
//!
//! - A complete local replica is tried first, then remote replicas in set order, reachable ones first. For an
//!   active segment, that order starts with the primary, which has all committed records.
//! - A read fails only after it has failed on every replica.
//! - Readers skip records of a sealed segment that every replica reports as corrupt.
//! - Readers also skip records if some replicas lack them and the rest are missing, once a read barrier
//!   confirms the replica set. If all replicas are missing, nothing is skipped, because an operator may
//!   restore them.
//! - A replica on a removed node lacks every record: the operator has declared it lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use metadata::vnode::Segment;
use storage::store::{self, Damage};
use types::{NodeId, Offset, SegmentId, limits};

use crate::api::action::LogEvent;
use crate::metadata::BarrierPurpose;
use crate::node::{Node, StoreWaiter};
use crate::replica::{ReplicaResponse, storage_error};
use crate::write::data_loss::is_data_corruption;

/// The failures so far of each in-flight read.
pub(crate) type ReadAttempts = BTreeMap<(SegmentId, Offset), FailedReplicas>;

/// Maximum number of segments remembered as having missing replicas.
const CONFIRMED_MISSING_MAX: usize = 256;

/// Replica sets in which some replicas were missing and the rest could not serve a read. Stale metadata could
/// explain that, so each set is confirmed before records are skipped.
#[derive(Debug, Default)]
pub(crate) struct MissingReplicas {
    /// The set for which a read barrier is in progress.
    confirming: Option<(SegmentId, Vec<NodeId>)>,
    /// Reads to repeat after that barrier. Each has waiting readers, which bounds their number.
    deferred: BTreeSet<(SegmentId, Offset)>,
    /// Sets that were unchanged after a read barrier, oldest first.
    confirmed: VecDeque<(SegmentId, Vec<NodeId>)>,
}

/// The replicas on which one read has failed.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailedReplicas {
    nodes: Vec<NodeId>,
    /// A replica did not reply, and it may have the records.
    any_unreachable: bool,
    /// A replica failed in a way that may be temporary or fixable.
    may_recover: bool,
    /// Number of replicas that do not exist.
    absent: usize,
    /// A replica is on a node that was removed from the cluster.
    any_removed: bool,
    /// The lowest offset at which a corrupt replica becomes readable again.
    resumes: Option<Offset>,
}

/// Why a read failed on every replica.
#[derive(Clone, Debug)]
pub(crate) enum ReadError {
    /// A store refused or failed.
    Store(store::Error),
    /// A replica that may have the records is unreachable.
    Unavailable,
    /// The records are corrupt or absent in every replica.
    Unrecoverable {
        /// The next readable offset.
        resumes: Offset,
    },
}

impl FailedReplicas {
    fn record(&mut self, replica: NodeId, failure: &ReadError) {
        use store::Error as E;
        self.nodes.push(replica);
        match failure {
            ReadError::Unavailable => self.any_unreachable = true,
            ReadError::Store(E::Damaged(Damage { resume_at: Some(resumes), .. })) => {
                self.resumes = Some(self.resumes.map_or(*resumes, |lowest| lowest.min(*resumes)));
            }
            // The replica ends before the requested offset.
            ReadError::Store(E::EndOfData { .. }) => {}
            // The replica was never sealed and ends at the corruption.
            ReadError::Store(E::Damaged(damage)) if is_data_corruption(*damage) => {}
            ReadError::Store(E::NoSuchSegment) => self.absent += 1,
            ReadError::Store(
                E::Damaged(_)
                | E::Exists
                | E::Sealed { .. }
                | E::Fenced { .. }
                | E::OutOfSync { .. }
                | E::OutOfRange { .. }
                | E::CannotSeal { .. }
                | E::Quarantined(_)
                | E::Storage(_)
                | E::Overloaded,
            )
            | ReadError::Unrecoverable { .. } => self.may_recover = true,
        }
    }
}

impl Node {
    /// The next replica to read `from` on, excluding those in `tried`.
    pub(crate) fn next_read_replica(
        &self,
        segment: SegmentId,
        from: Offset,
        tried: &[NodeId],
    ) -> Option<NodeId> {
        let local = self.ctx.config.node;
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        // The segment is not in the metadata. Try only the local store, which will report it missing.
        let Some(entry) = entry else { return Some(local).filter(|_| tried.is_empty()) };
        let is_primary = entry.is_active() && entry.replicas.first() == Some(&local);
        if tried.is_empty()
            && (is_primary
                || entry.replicas[..] == [local]
                || self.can_read_locally(segment, from, entry.end()))
        {
            return Some(local);
        }
        if is_primary {
            // Followers have no records that the primary does not know about.
            return None;
        }
        let untried = || entry.replicas.iter().copied().filter(|node| !tried.contains(node));
        untried().find(|node| *node != local && self.ctx.liveness.is_up(*node)).or_else(|| untried().next())
    }

    /// Whether the local replica is believed to hold the record at `from`.
    fn can_read_locally(&self, segment: SegmentId, from: Offset, end: Option<Offset>) -> bool {
        let Some(store::Status::Present(extent)) = self.ctx.local_replica(segment) else { return false };
        match extent.state {
            store::State::Quarantined(_) => false,
            store::State::Sealed => !extent.rebuilding && end.is_none_or(|end| extent.end == end),
            store::State::Active | store::State::Stopped(_) => {
                !extent.rebuilding && end.is_none() && from < extent.end
            }
        }
    }

    /// Whether the node has been removed from the cluster and will not answer again.
    pub(crate) fn is_node_gone(&self, node: NodeId) -> bool {
        self.ctx.meta.cluster().is_node_removed(node) && !self.ctx.liveness.is_up(node)
    }

    pub(crate) fn are_replicas_removed(&self, segment: &Segment) -> bool {
        segment.replicas.iter().all(|node| self.is_node_gone(*node))
    }

    fn has_unreachable_replica(&self, segment: SegmentId) -> bool {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        entry.is_some_and(|entry| entry.replicas.iter().any(|node| !self.ctx.liveness.is_up(*node)))
    }

    /// If the records at `from` in a sealed segment are permanently lost, returns the offset that readers
    /// should skip to. Defers the read if that needs confirmation.
    fn unrecoverable_until(
        &mut self,
        segment: SegmentId,
        from: Offset,
        tried: &FailedReplicas,
    ) -> Option<Offset> {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment)?;
        let end = entry.end().filter(|end| from < *end)?;
        let all_replied =
            !tried.any_unreachable && entry.replicas.iter().all(|node| tried.nodes.contains(node));
        if !all_replied || tried.may_recover || tried.absent == tried.nodes.len() {
            return None;
        }
        let (set, missing) = ((segment, entry.replicas.clone()), &mut self.reads.missing_replicas);
        if (tried.absent == 0 && !tried.any_removed && tried.resumes.is_some())
            || missing.confirmed.contains(&set)
        {
            return Some(tried.resumes.unwrap_or(end));
        }
        // A replica may have moved. Skip only if the read finds the same set again after a read barrier.
        if missing.confirming.is_none() {
            let vnode = self.ctx.meta.owner_of(segment.range.topic)?;
            missing.confirming = Some(set);
            self.ctx.start_read_barrier(BarrierPurpose::ReplicaLookup, BTreeSet::from([vnode]));
        }
        if self.reads.has_waiters((segment, from)) {
            self.reads.missing_replicas.deferred.insert((segment, from));
        }
        None
    }

    /// Confirms the pending replica set if the read barrier succeeded and the set is unchanged.
    pub(crate) fn on_missing_replica_barrier(&mut self, confirmed: bool) {
        let is_unchanged = |(segment, set): &(SegmentId, Vec<NodeId>)| {
            let entry = self.ctx.meta.state_for(segment.range.topic).segment(*segment);
            confirmed && entry.is_some_and(|entry| entry.replicas == *set)
        };
        let missing = &mut self.reads.missing_replicas;
        let failed = missing.confirming.as_ref().map(|(segment, _)| *segment).filter(|_| !confirmed);
        missing.confirmed.extend(missing.confirming.take().filter(is_unchanged));
        if missing.confirmed.len() > CONFIRMED_MISSING_MAX {
            missing.confirmed.pop_front();
        }
        for (segment, from) in std::mem::take(&mut missing.deferred) {
            if failed == Some(segment) {
                self.on_read_completed(segment, from, Err(ReadError::Unavailable));
            } else {
                self.start_replica_read(segment, from, limits::READ_WINDOW_BYTES);
            }
        }
    }

    /// Starts a read on the preferred replica, local or remote.
    pub(crate) fn start_replica_read(&mut self, segment: SegmentId, from: Offset, bytes_max: usize) {
        let local = self.ctx.config.node;
        let replica = self.next_read_replica(segment, from, &[]).unwrap_or(local);
        self.request_replica(
            replica,
            StoreWaiter::Read { segment, from },
            store::Request::Read { segment, from, bytes_max },
        );
    }

    /// Completes a read, or retries it on the next replica.
    pub(crate) fn on_replica_read(
        &mut self,
        replica: NodeId,
        segment: SegmentId,
        from: Offset,
        response: ReplicaResponse,
    ) {
        let key = (segment, from);
        let failure = match response {
            ReplicaResponse::Store(store::Reply::Read(batches)) => {
                self.reads.attempts.remove(&key);
                return self.on_read_completed(segment, from, Ok(batches));
            }
            ReplicaResponse::Store(store::Reply::Failed(error)) => ReadError::Store(error),
            ReplicaResponse::Store(reply) => {
                ReadError::Store(storage_error(format!("unexpected reply to a read: {reply:?}")))
            }
            ReplicaResponse::Unreachable | ReplicaResponse::NoReply => ReadError::Unavailable,
        };
        let mut tried = self.reads.attempts.remove(&key).unwrap_or_default();
        if matches!(failure, ReadError::Unavailable) && self.is_node_gone(replica) {
            tried.nodes.push(replica);
            tried.any_removed = true;
        } else {
            tried.record(replica, &failure);
        }
        // A lagging replica is not an error as long as another replica may have the records.
        let is_lagging = matches!(failure, ReadError::Store(store::Error::EndOfData { .. }));
        let next =
            self.next_read_replica(segment, from, &tried.nodes).filter(|_| self.reads.has_waiters(key));
        let Some(next) = next else {
            let any_unreachable = tried.any_unreachable || self.has_unreachable_replica(segment);
            let failure = match self.unrecoverable_until(segment, from, &tried) {
                Some(resumes) => ReadError::Unrecoverable { resumes },
                None if self.reads.missing_replicas.deferred.contains(&key) => return,
                None if any_unreachable && (is_lagging || tried.resumes.is_some()) => ReadError::Unavailable,
                None => failure,
            };
            return self.on_read_completed(segment, from, Err(failure));
        };
        if let ReadError::Store(error) = &failure
            && replica == self.ctx.config.node
            && !is_lagging
        {
            // Another replica will serve the read, but the operator should still learn of the local failure.
            self.ctx.log(LogEvent::ReadFailed { segment, offset: from, detail: error.to_string() });
            self.prioritize_scrub(segment);
        }
        self.reads.attempts.insert(key, tried);
        let bytes_max = limits::READ_WINDOW_BYTES;
        self.request_replica(
            next,
            StoreWaiter::Read { segment, from },
            store::Request::Read { segment, from, bytes_max },
        );
    }
}
