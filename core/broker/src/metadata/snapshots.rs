//! Encodes, decodes and frees the snapshots of vnodes off the core thread.
//!
//! Encoding works on a clone, so the replica keeps applying entries. A received snapshot is decoded before it
//! is saved, which to Raft looks like a slow disk. The cluster Raft group has no topics and stays inline.

use bytes::Bytes;
use metadata::vnode::Vnode;
use raft::SnapshotRequest;
use types::VnodeId;

use super::Metadata;
use crate::api::task::Output;
use crate::runtime::Runtime;

impl Metadata {
    pub(super) fn take_snapshot(&mut self, rt: &mut Runtime, group: VnodeId, request: SnapshotRequest) {
        if let Some(state) = self.saved_state(group) {
            return rt.compute(move || Output::Encoded {
                vnode: group,
                mark: request.mark,
                image: request.image(&state.encode_snapshot()),
            });
        }
        match self.encode_snapshot(group) {
            Some((_, state)) => self.host.save_snapshot(group, &request, &state),
            None => self.host.skip_snapshot(group, &request),
        }
    }

    pub(super) fn saved_state(&self, vnode: VnodeId) -> Option<Vnode> {
        self.shards.get(&vnode)?.state_machine.replica_state().cloned()
    }

    pub(super) fn decode_snapshot(
        &mut self,
        rt: &mut Runtime,
        group: VnodeId,
        incarnation: u64,
        bytes: Bytes,
    ) {
        if !self.shards.contains_key(&group) {
            self.host.install_snapshot(group, incarnation);
            return;
        }
        let supported = self.supported;
        rt.compute(move || {
            let state = Vnode::decode_snapshot_up_to(supported, bytes.clone()).ok().map(Box::new);
            Output::Decoded { vnode: group, incarnation, bytes: bytes.clone(), state }
        });
    }

    /// Call before replacing or dropping a vnode's state. The task then holds the last references to it.
    pub(super) fn free_off_thread(&self, rt: &mut Runtime, vnode: VnodeId) {
        if let Some(shard) = self.shards.get(&vnode) {
            rt.discard(shard.state_machine.clone());
        }
    }

    pub(crate) fn on_computed(&mut self, rt: &mut Runtime, output: Output) {
        match output {
            Output::Nothing => return,
            Output::EncodedForObservers { vnode, snapshot } => {
                self.on_encoded_for_observers(vnode, Some(snapshot))
            }
            Output::Observed { vnode, snapshot, state } => {
                self.on_observed_snapshot(rt, vnode, snapshot, state)
            }
            Output::Encoded { vnode, mark, image } => self.host.save_image(vnode, mark, image),
            Output::Decoded { vnode, incarnation, bytes, state } => {
                let is_current = self.host.install_snapshot(vnode, incarnation);
                match (self.shards.get_mut(&vnode), state) {
                    (Some(shard), Some(state)) if is_current => {
                        shard.state_machine.set_decoded(bytes, *state)
                    }
                    // If decoding failed, restoring repeats it and reports the error.
                    (_, state) => rt.discard((bytes, state)),
                }
            }
        }
        self.drain(rt);
    }
}
