//! Checks the incarnations that nodes use and observe.

use membership::MemberView;
use types::collections::SortedMap;
use types::{Incarnation, NodeId};

use crate::invariants::{Violation, ensure};

#[derive(Debug, Default)]
pub(super) struct Checker {
    /// The last incarnation seen of each member, by observer and boot.
    observed: SortedMap<(NodeId, u64), SortedMap<NodeId, Incarnation>>,
    /// The highest incarnation that each node has used.
    used: SortedMap<NodeId, Incarnation>,
}

impl Checker {
    /// Checks that a new process starts above all of the node's earlier incarnations.
    pub(super) fn on_boot(&mut self, node: NodeId, incarnation: Incarnation) -> Result<(), Violation> {
        let before = self.used.insert(node, incarnation);
        ensure(before.is_none_or(|before| before < incarnation), "C-9", || {
            format!("node {node} started at incarnation {incarnation} after using {before:?}")
        })
    }

    /// Checks that a node's incarnation neither decreases nor exceeds the persisted ceiling.
    pub(super) fn on_incarnation_used(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        ceiling: Option<Incarnation>,
    ) -> Result<(), Violation> {
        let before = self.used.insert(node, incarnation);
        ensure(before.is_none_or(|before| before <= incarnation), "C-9", || {
            format!("node {node} goes back from {before:?} to {incarnation}")
        })?;
        ensure(ceiling.is_some_and(|ceiling| incarnation <= ceiling), "C-9", || {
            format!("node {node} uses {incarnation}, above the persisted ceiling {ceiling:?}")
        })
    }

    /// Checks that an observed incarnation never decreases and was really used.
    pub(super) fn on_member_changed(
        &mut self,
        observer: NodeId,
        boot_id: u64,
        view: &MemberView,
    ) -> Result<(), Violation> {
        let known = self.observed.entry((observer, boot_id)).or_default();
        let before = known.insert(view.node, view.incarnation);
        ensure(before.is_none_or(|before| before <= view.incarnation), "C-9", || {
            format!("node {observer} saw {} go back from {before:?} to {}", view.node, view.incarnation)
        })?;
        let used = self.used.get(&view.node);
        ensure(used.is_some_and(|used| *used >= view.incarnation), "FORGERY", || {
            format!(
                "node {observer} sees {} at incarnation {}, but its highest is {used:?}",
                view.node, view.incarnation
            )
        })
    }
}
