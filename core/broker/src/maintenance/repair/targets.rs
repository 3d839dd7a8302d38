//! Which nodes should get new copies of sealed segments, by their free space.

use placement::load::DiskUse;
use placement::rank::Item;
use placement::repair::{Preferences, preferred_set};
use placement::rules::Rules;
use types::NodeId;
use types::collections::SortedSet;

use super::uses_whole_cluster;
use crate::context::Context;
use crate::metadata::nodes;

/// Prefers no node before machine version 6.
pub(super) fn preferences(ctx: &Context, candidates: &SortedSet<NodeId>) -> Preferences {
    let mut preferences = Preferences::default();
    if !uses_whole_cluster(&ctx.meta) {
        return preferences;
    }
    for node in candidates.iter().copied() {
        let disk = ctx.rt.loads.of(node).disk;
        if disk.is_some_and(DiskUse::is_nearly_full) || takes_no_work(ctx, node) {
            preferences.last_resort.insert(node);
        }
        if let Some(disk) = disk {
            preferences.thousandths.insert(node, disk.thousandths());
        }
    }
    preferences
}

/// Whether the node should get no copy, whatever size its disk reports.
pub(super) fn takes_no_work(ctx: &Context, node: NodeId) -> bool {
    nodes::is_full(&ctx.rt, node) || ctx.rt.loads.held.contains(&node)
}

/// Adds nodes of `alive` to `set` until it has `width`. A last resort is taken if a hard rule needs it.
pub(super) fn fill(
    rules: &Rules,
    item: Item,
    set: &[NodeId],
    width: usize,
    alive: &SortedSet<NodeId>,
    preferences: &Preferences,
) -> Vec<NodeId> {
    let domains = rules.domains.as_ref();
    let preferred = preferred_set(item, set, alive, width, domains, preferences);
    if rules.accepts(&preferred) {
        return preferred;
    }
    let any_node = Preferences { last_resort: SortedSet::new(), ..preferences.clone() };
    let other = preferred_set(item, set, alive, width, domains, &any_node);
    if rules.accepts(&other) { other } else { preferred }
}

/// The `candidates` to which a replica of `set` may move for a placement rule. Only a hard rule outranks free space, or
/// sends a copy to a node that may be flapping.
pub(super) fn for_rules(
    ctx: &Context,
    rules: &Rules,
    set: &[NodeId],
    candidates: &SortedSet<NodeId>,
    preferences: &Preferences,
) -> SortedSet<NodeId> {
    if rules.accepts(set) {
        let roomy = candidates.difference(&preferences.last_resort).copied();
        roomy.filter(|node| !uses_whole_cluster(&ctx.meta) || has_stayed_up(ctx, *node)).collect()
    } else {
        candidates.clone()
    }
}

/// An automatic assignment waits as long before it takes a node for its zone.
fn has_stayed_up(ctx: &Context, node: NodeId) -> bool {
    nodes::is_steady(&ctx.rt, node)
        || ctx.rt.config.balance_delay().is_some() && nodes::is_settled(&ctx.rt, &ctx.meta, node)
}
