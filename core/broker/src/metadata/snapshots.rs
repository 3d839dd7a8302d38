//! Encodes, decodes and frees the snapshots of vnodes off the core thread.
//!
//! Encoding works on a clone, so the replica keeps applying entries. A received snapshot is decoded before it
//! is saved, which to Raft looks like a slow disk. The cluster Raft group has no topics and stays inline.

use bytes::Bytes;
use metadata::vnode::Vnode;
use raft::SnapshotRequest;
use types::{RaftIndex, VnodeId};

use super::CLUSTER;
use super::catalog::Catalog;
use super::raft_groups::Env;
use crate::api::task::{Output, Priority};
use crate::runtime::Runtime;

pub(super) fn take_snapshot(env: &mut Env<'_>, group: VnodeId, request: SnapshotRequest) {
    if let Some(state) = saved_state(env.meta, group) {
        return env.rt.compute(Priority::Snapshot(group), move || Output::Encoded {
            vnode: group,
            mark: request.mark,
            image: request.image(&state.encode_snapshot()),
        });
    }
    match encode_snapshot(env.meta, group) {
        Some((_, state)) => env.raft.host.save_snapshot(group, &request, &state),
        None => env.raft.host.skip_snapshot(group, &request),
    }
}

/// Returns the local replica's last applied index and its encoded state.
pub(super) fn encode_snapshot(meta: &Catalog, group: VnodeId) -> Option<(RaftIndex, Bytes)> {
    match group {
        CLUSTER => meta.cluster_machine().save(),
        vnode => meta.machines().get(&vnode)?.save(),
    }
}

pub(super) fn saved_state(meta: &Catalog, vnode: VnodeId) -> Option<Vnode> {
    meta.machines().get(&vnode)?.replica_state().cloned()
}

pub(super) fn decode_snapshot(env: &mut Env<'_>, group: VnodeId, incarnation: u64, bytes: Bytes) {
    if !env.meta.machines().contains_key(&group) {
        env.raft.host.install_snapshot(group, incarnation);
        return;
    }
    let supported = env.rt.config.build.version();
    env.rt.compute(Priority::Snapshot(group), move || {
        let state = Vnode::decode_snapshot_up_to(supported, bytes.clone()).ok().map(Box::new);
        Output::Decoded { vnode: group, incarnation, bytes: bytes.clone(), state }
    });
}

/// Call before replacing or dropping a vnode's state. The task then holds the last references to it.
pub(super) fn free_off_thread(rt: &mut Runtime, meta: &Catalog, vnode: VnodeId) {
    if let Some(machine) = meta.machines().get(&vnode) {
        rt.discard(machine.clone());
    }
}
