//! Makes one node the only voter, for recovery: of one group while it runs, or offline of every group.

use bytes::Bytes;
use raft::{Image, Member, ReplicaId};
use storage::raft_log::{self, SnapshotMark};
use types::{NodeId, RaftIndex, VnodeId};

use super::lifecycle::{REGISTRY, TERM};
use super::persistence::LogRequest;
use super::{Host, Stage};
use crate::registry::{Registration, Registry, ReplicaState};

/// The applied index that the states must have. Index 1 belongs to a group's bootstrap entry.
pub const INDEX: RaftIndex = RaftIndex(2);

/// Returns the name and content of each file, given each group's encoded state. `salt` must be random.
pub fn directory(
    node: NodeId,
    states: impl Iterator<Item = (VnodeId, Bytes)>,
    salt: u32,
) -> Vec<(String, Bytes)> {
    let mut registry = Registry::default();
    let mut snapshots = Vec::new();
    for (group, encoded) in states {
        let state = ReplicaState::Active { initial_members: Vec::new() };
        registry.set(group, Registration { replica: ReplicaId(1), state });
        snapshots.push((group, Image::encode_for_sole_voter(node, &encoded)));
    }
    snapshots.push((REGISTRY, registry.encode()));
    raft_log::fresh_directory(&snapshots, SnapshotMark { index: INDEX, term: TERM }, salt)
}

impl Host {
    /// Replaces the group's log by a snapshot of `state` in which this node is the only voter. Call it until it
    /// returns `true`. A crash leaves the old replica or the new one, and no other group is affected.
    ///
    /// The old members must never form a quorum again. `mark` must exceed their indexes, terms and replica ids.
    pub fn force(&mut self, group: VnodeId, mark: raft::SnapshotMark, state: &[u8]) -> bool {
        let last_id = ReplicaId(mark.index.0);
        match self.slots.get(&group).map(|slot| (slot.replica, &slot.stage)) {
            Some((_, Stage::Running(running))) if running.applied() >= mark.index => return true,
            Some((replica, Stage::Running(_))) => {
                let image = Image::encode_forced(Member { replica, node: self.config.node }, last_id, state);
                let incarnation = self.reset_slot(group, replica);
                self.write_image(LogRequest::Force(group, incarnation), group, mark, image);
            }
            None | Some((_, Stage::Lost)) => self.join(group, last_id),
            Some((_, Stage::Preparing | Stage::Loaded(_))) => {}
        }
        false
    }

    /// Whether the log has been read. Until then, [`Self::has_replica`] omits the stored replicas.
    #[must_use]
    pub fn is_log_loaded(&self) -> bool {
        self.is_loaded
    }

    /// Whether the log or any replica is still waiting for storage.
    #[must_use]
    pub fn is_loading(&self) -> bool {
        !self.is_loaded
            || self.slots.values().any(|slot| matches!(slot.stage, Stage::Preparing | Stage::Loaded(_)))
    }

    /// The stored entries that the running replica of `group` has not applied.
    #[must_use]
    pub fn unapplied_entries(&self, group: VnodeId) -> Vec<raft_log::Entry> {
        let bounds = self.group(group).zip(self.log.group(group));
        let entries = bounds.and_then(|(running, stored)| {
            self.log.entries(group, running.applied().next(), stored.last.index.next())
        });
        entries.unwrap_or_default()
    }
}
