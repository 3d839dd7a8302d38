//! Builds a Raft directory in which one node is the only voter of every group, for offline recovery.

use bytes::Bytes;
use raft::{Image, ReplicaId};
use storage::raft_log::{self, SnapshotMark};
use types::{NodeId, RaftIndex, VnodeId};

use super::lifecycle::{REGISTRY, TERM};
use crate::registry::{Registration, Registry, ReplicaState};

/// The applied index that the states must have. Index 1 belongs to a group's bootstrap entry.
pub const INDEX: RaftIndex = RaftIndex(2);

/// Returns the name and content of each file, given each group's encoded state. `salt` must be random.
pub fn directory(
    node: NodeId,
    states: impl Iterator<Item = (VnodeId, Bytes)>,
    salt: u32,
) -> Vec<(String, Bytes)> {
    let (mut registry, mut snapshots) = (Registry::default(), Vec::new());
    for (group, encoded) in states {
        let state = ReplicaState::Active { initial_members: Vec::new() };
        registry.set(group, Registration { replica: ReplicaId(1), state });
        snapshots.push((group, Image::encode_for_sole_voter(node, &encoded)));
    }
    snapshots.push((REGISTRY, registry.encode()));
    raft_log::fresh_directory(&snapshots, SnapshotMark { index: INDEX, term: TERM }, salt)
}
