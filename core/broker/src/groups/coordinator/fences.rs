//! Fences the generations up to a reset or a deletion, so that their cursors commit nothing.

use std::collections::VecDeque;

use peer::message::group::GroupKey;
use types::Generation;
use types::collections::SortedMap;

use super::{Coordinator, Env, vnode_tag};
use crate::api::event::RequestId;
use crate::metadata::Catalog;

/// Groups whose last reset is remembered.
const FENCES_MAX: usize = 4096;

/// Whether `generation` precedes a reset that followed generation `fence`.
pub(crate) fn is_fenced(generation: Generation, fence: Generation) -> bool {
    fence > Generation(0) && generation <= fence && vnode_tag(generation) == vnode_tag(fence)
}

/// The coordinator's record of resets.
#[derive(Debug, Default)]
pub(super) struct Fences {
    in_flight: SortedMap<RequestId, GroupKey>,
    last: SortedMap<GroupKey, Generation>,
    /// Keys of `last`, oldest first.
    order: VecDeque<GroupKey>,
}

impl Fences {
    pub(super) fn of(&self, key: &GroupKey) -> Generation {
        self.last.get(key).copied().unwrap_or_default()
    }

    pub(super) fn blocks(&self, key: &GroupKey, generation: Generation) -> bool {
        is_fenced(generation, self.of(key)) || self.in_flight.values().any(|other| other == key)
    }

    fn set(&mut self, key: &GroupKey, generation: Generation) {
        if self.last.insert(key.clone(), generation).is_none() {
            self.order.push_back(key.clone());
        }
        if self.order.len() > FENCES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.last.remove(&oldest);
        }
    }
}

impl Coordinator {
    /// Blocks the members' commits, which would follow proposal `id` in the log.
    pub(crate) fn begin_reset(&mut self, id: RequestId, key: GroupKey) {
        self.fences.in_flight.insert(id, key);
    }

    /// Restarts the members if proposal `id` was a reset. Even a failed one has made them lose commits.
    pub(crate) fn fence_after_reset(&mut self, env: &Env<'_>, id: RequestId) {
        let Some(key) = self.fences.in_flight.remove(&id) else { return };
        let first = self.first_generation(env.meta, key.topic);
        let Some(group) = self.groups.get(&key) else { return self.fences.set(&key, first) };
        self.fences.set(&key, group.generation);
        self.rebalance_group(env, &key);
    }

    /// Starts a new generation with the same assignment, if this node coordinates the group.
    pub(crate) fn announce_skip(&mut self, env: &Env<'_>, key: &GroupKey) {
        self.rebalance_group(env, key);
    }

    /// Keeps an evicted member's late commit from bringing the group back.
    pub(crate) fn fence_deleted_group(&mut self, meta: &Catalog, key: &GroupKey) {
        if self.coordinates(meta, key) && !self.has_members(key) {
            let generation = self.first_generation(meta, key.topic);
            self.fences.set(key, generation);
        }
    }
}
