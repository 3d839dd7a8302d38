//! Checks the partial states of non-members against the complete states of members (INV-45).
//!
//! - A partial state has no committed positions, and each of its topics is exactly as on a member at that
//!   index.
//! - A node never takes a topic that it has not loaded for one that does not exist.

use broker::test_hooks::TestHooks;
use metadata::vnode::Vnode;
use types::collections::SortedMap;
use types::{NodeId, RaftIndex, TopicId, VnodeId};

use super::world::World;
use crate::invariants::{Violation, ensure};

/// Complete states kept per vnode. A view that lags further is compared once it has caught up.
const STATES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct PartialViews {
    complete: SortedMap<VnodeId, SortedMap<RaftIndex, Vnode>>,
    /// The index and number of topics of each view when it was last compared.
    compared: SortedMap<(NodeId, VnodeId), (RaftIndex, usize)>,
}

impl PartialViews {
    /// Whether the next owner of a topic of `former` has deleted it. A node can learn that before its view of
    /// the former owner shows the migration.
    fn was_deleted_after_moving(&self, former: &Vnode, topic: TopicId) -> bool {
        let newest = || self.complete.values().filter_map(|states| states.values().next_back());
        let has_taken_over = |state: &Vnode| {
            state.ring_version() > former.ring_version()
                && former.stored(topic).is_some_and(|row| state.owns(&row.name))
        };
        newest().any(has_taken_over) && newest().all(|state| state.stored(topic).is_none())
    }
}

impl World {
    /// A node's state of a vnode. In place of a partial one, the newest complete state that any node has had.
    pub(super) fn complete_state(&self, id: NodeId, vnode: VnodeId) -> Option<&Vnode> {
        let own = self.nodes.get(&id)?.process.as_ref()?.node.vnode_metadata(vnode)?;
        if own.is_partial() {
            self.consistency.views.complete.get(&vnode)?.values().next_back()
        } else {
            Some(own)
        }
    }

    /// Records a complete state, or checks a partial one. Returns whether it is partial.
    pub(super) fn check_view(&mut self, id: NodeId, vnode: VnodeId) -> Result<bool, Violation> {
        let Some(process) = &self.nodes[&id].process else { return Ok(false) };
        let Some(view) = process.node.vnode_metadata(vnode) else { return Ok(false) };
        let views = &mut self.consistency.views;
        let index = view.applied();
        let states = views.complete.entry(vnode).or_default();
        if !view.is_partial() {
            states.entry(index).or_insert_with(|| view.clone());
            if states.len() > STATES_MAX {
                states.pop_first();
            }
            return Ok(false);
        }
        let version = (index, view.topic_count());
        if views.compared.insert((id, vnode), version) == Some(version) {
            return Ok(true);
        }
        ensure(view.position_usage().groups == 0, "INV-45", || {
            format!("node {id} keeps committed positions in its partial state of {vnode}")
        })?;
        let states = &views.complete[&vnode];
        // Members apply entries in batches, so the state at this very index may never have been visible.
        let Some((_, before)) = states.range(..=index).next_back() else { return Ok(true) };
        let after = states.range(index..).next().map_or(before, |(_, state)| state);
        let is_exact = before.applied() == after.applied();
        let wrong = differences(&process.node, vnode, view, before)
            .filter(|topic| view.stored(*topic).is_some() || !views.was_deleted_after_moving(before, *topic))
            .find(|topic| {
                is_exact || before.stored(*topic).is_some() && is_same_topic(before, after, *topic)
            });
        self.summary.compared += 1;
        ensure(wrong.is_none(), "INV-45", || {
            let [own, member] = [view, before].map(|state| state.export(wrong?));
            format!("at index {index} of {vnode}, node {id} has {own:?}, but a member has {member:?}")
        })?;
        Ok(true)
    }

    /// Whether a partial state has all changes to its topics. Its index may lag. `None` if it is complete.
    pub(super) fn is_view_current(&self, id: NodeId, vnode: VnodeId) -> Option<bool> {
        let node = &self.nodes[&id].process.as_ref()?.node;
        let view = node.vnode_metadata(vnode).filter(|view| view.is_partial())?;
        let newest = self.complete_state(id, vnode)?;
        let header = |state: &Vnode| (state.ownership(), state.ring_version(), state.version());
        Some(header(view) == header(newest) && differences(node, vnode, view, newest).next().is_none())
    }
}

/// The topics that `view` has in another state than `complete`, or whose existence the node denies.
fn differences(
    node: &broker::Node,
    vnode: VnodeId,
    view: &Vnode,
    complete: &Vnode,
) -> impl Iterator<Item = TopicId> {
    let changed = view.topics().filter(|(topic, _)| !is_same_topic(view, complete, *topic));
    let denied = complete.topics().filter(move |(topic, row)| {
        view.stored(*topic).is_none()
            && complete.owns(&row.name)
            && node.denies_topic(vnode, *topic, &row.name)
    });
    changed.map(|(topic, _)| topic).chain(denied.map(|(topic, _)| topic))
}

fn is_same_topic(one: &Vnode, other: &Vnode, topic: TopicId) -> bool {
    // A partial state leaves out what a topic's row says about deleted offsets.
    let partial = |state: &Vnode| state.restricted_to([topic]);
    (one.stored(topic) == other.stored(topic) || partial(one).stored(topic) == partial(other).stored(topic))
        && one.ranges_of(topic).eq(other.ranges_of(topic))
        && one.ranges_of(topic).all(|(range, _)| one.segments_of(range).eq(other.segments_of(range)))
}
