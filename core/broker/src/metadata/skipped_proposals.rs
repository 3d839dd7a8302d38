//! Resolves proposals whose entries were never applied locally because a snapshot covered them.
//!
//! Without this, they would wait until they time out. A proposal succeeds if the state proves that it took
//! effect. Otherwise its outcome is reported as unknown.

use bytes::Bytes;
use metadata::vnode::{Command, Reply};
use types::{RaftIndex, RangeId, RangeSeq, VnodeId};

use super::origin::Origin;
use super::{CLUSTER, Metadata};
use crate::runtime::ProposalFailure;

impl Metadata {
    /// Called after installing a snapshot, and when a leader reports the index of a forwarded proposal.
    pub(super) fn resolve_skipped_proposals(&mut self, group: VnodeId) {
        let applied = match group {
            CLUSTER => self.cluster().applied(),
            vnode => {
                self.shards.get(&vnode).map_or(RaftIndex::ZERO, |shard| shard.state_machine.state().applied())
            }
        };
        for (key, entry) in self.forwarder.committed_through(group, applied) {
            let inferred = (group != CLUSTER).then(|| self.infer_result(group, &entry)).flatten();
            match inferred.and_then(|inferred| Some((self.pending.remove(&key)?, inferred))) {
                Some((proposal, (command, reply))) => {
                    self.forwarder.take(key);
                    self.complete(group, proposal, &command, reply);
                }
                None => self.on_proposal_lost(key, ProposalFailure::Unknown),
            }
        }
    }

    /// Returns the entry's command and reply if the state proves that it was applied. This works only for
    /// topic creation, where the proposer picks a unique id.
    fn infer_result(&self, vnode: VnodeId, entry: &Bytes) -> Option<(Bytes, Reply)> {
        let (_, command) = Origin::decode_entry(entry).ok()?;
        let Some(Command::CreateTopic(create)) = Command::read(&command) else { return None };
        self.vnode_state(vnode).topic(create.id)?;
        let root = RangeId { topic: create.id, seq: RangeSeq(0) };
        Some((command, Reply::TopicCreated { root }))
    }
}
