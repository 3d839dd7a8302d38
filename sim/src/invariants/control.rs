//! The replicated metadata and the control plane.
//!
//! INV-45: members of a Raft group at equal applied index have equal state.
//!
//! INV-46: the metadata of a topic is on at least one vnode at all times.
//! Checked when a vnode is first seen without the topic. It must already be on another, because migration
//! removes it from the source only after seeing it on the target. Topics with a delete request are exempt.
//!
//! INV-47: a topic is created only on its owning vnode, and no two vnodes own the same name at once.
//! A vnode rejects names outside its token range. The checks are therefore that topics are created within
//! that range, that a multi-vnode ring assigns token ranges before any creation, and that token ranges never
//! overlap.
//!
//! INV-48: a command from a newer state machine version has no effect on an older version.
//! For this metadata rule, the simulator repeatedly proposes a command in a format that no version supports.
//! It must take effect on no node, and INV-45 checks that the states stay equal. The startup tests cover the
//! related rule that files in a newer format are never opened.
//! With mixed builds, the version rises only when every node supports it, and nothing uses it earlier.
//!
//! INV-49: a deposed lease holder's commands are rejected everywhere, and no two nodes consider themselves
//! the holder at once (C-1, P-33).
//! Fence tokens guarantee the first half of this control plane rule regardless of clocks. It is checked by
//! proposing changes with a stale token. The second half requires monotonic clocks to run at the same rate,
//! as they do in every world. Wall clocks may be arbitrary.
//!
//! INV-50: once a restarted node has announced its new incarnation, no node sees attributes from an earlier
//! one.
//! This control plane rule also covers capabilities, which share the announcement. Each boot has attributes
//! that identify it, and odd boots have an extra one, which exposes leftovers. On every node, the attributes
//! stored for an incarnation must match that boot.
//!
//! C-7: a membership change never leaves a Raft group with fewer reachable voters than it started with.
//! This control plane rule allows a decrease only if the target size is lower. Faults also remove voters, so
//! the check runs only when a reachable voter is removed. A recently reachable voter counts as reachable,
//! because the leader cannot know better.
//!
//! C-13: a leader-only command takes effect only while its proposer leads the vnode.
//! For this control plane rule, the simulator takes each term's leader from the replicas' own roles, and
//! identifies commands by their effects rather than by what the entry claims. It also proposes recognisable
//! commands with a stale term and checks that they are rejected.

use std::fmt::Debug;
use std::sync::Arc;

use metadata::machine::Version;
use metadata::vnode::Ownership;
use types::collections::{SortedMap, SortedSet};
use types::{FenceToken, NodeId, RaftIndex, Term, TokenRange, VnodeId};

use super::{Violation, ensure};

/// Compares a member's state with the expected state at its applied index.
pub(crate) fn equal<M: PartialEq + Debug>(
    node: NodeId,
    applied: RaftIndex,
    state: M,
    expected: M,
) -> Result<(), Violation> {
    ensure(state == expected, "INV-45", || {
        format!("node {node} has state {state:?} at index {applied}, expected {expected:?}")
    })
}

/// Checks a topic's token against the vnode's ownership at creation, in a ring of `vnodes` vnodes.
pub(crate) fn created_on_owner(
    topic: &str,
    token: u32,
    vnode: VnodeId,
    ownership: Ownership,
    vnodes: usize,
) -> Result<(), Violation> {
    let is_assigned = ownership != Ownership::All || vnodes <= 1;
    ensure(is_assigned && ownership.covers(token), "INV-47", || {
        format!(
            "{topic} (token {token}) was created on vnode {vnode}, which owns {ownership:?} in a ring of \
             {vnodes}"
        )
    })
}

/// Checks that the token ranges of two vnodes do not overlap.
pub(crate) fn disjoint(one: (VnodeId, TokenRange), other: (VnodeId, TokenRange)) -> Result<(), Violation> {
    let overlap = one.1.covers(other.1.upto) || other.1.covers(one.1.upto);
    ensure(!overlap, "INV-47", || format!("token ranges {one:?} and {other:?} overlap"))
}

/// Name prefix of the users that future-version commands would create.
pub(crate) const FUTURE_VERSION_PREFIX: &str = "later";

/// Checks that no name comes from a future-version command.
pub(crate) fn unchanged<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<(), Violation> {
    let created = names.into_iter().find(|name| name.starts_with(FUTURE_VERSION_PREFIX));
    ensure(created.is_none(), "INV-48", || format!("a future-version command created {created:?}"))
}

/// Checks, at the moment the cluster reaches `version`, the highest version of each registered node.
pub(crate) fn supported_by_all(
    version: Version,
    mut nodes: impl Iterator<Item = (NodeId, Version)>,
) -> Result<(), Violation> {
    let old = nodes.find(|(_, supported)| *supported < version);
    ensure(old.is_none(), "INV-48", || format!("the cluster rose to {version:?} and left {old:?} behind"))
}

/// Checks that `subject` does not use a version above that of the cluster Raft group.
pub(crate) fn not_ahead(subject: &str, version: Version, cluster: Version) -> Result<(), Violation> {
    ensure(version <= cluster, "INV-48", || format!("{subject} has {version:?} in a cluster at {cluster:?}"))
}

/// Checks that no other node claims the lease at the same instant.
pub(crate) fn sole_holder(
    holder: (NodeId, FenceToken),
    others: impl IntoIterator<Item = (NodeId, FenceToken)>,
) -> Result<(), Violation> {
    match others.into_iter().find(|(other, _)| *other != holder.0) {
        None => Ok(()),
        Some(other) => {
            Err(Violation::new("INV-49", format!("{holder:?} and {other:?} both claim the lease")))
        }
    }
}

/// Checks that a recognisable value proposed with a stale fence token was not applied.
pub(crate) fn stale_fence_rejected<T: PartialEq + Debug>(
    actual: &T,
    stale: &T,
    fence: FenceToken,
) -> Result<(), Violation> {
    ensure(actual != stale, "INV-49", || {
        format!("a change proposed with stale {fence:?} was applied: {stale:?}")
    })
}

/// The attribute that stays the same across boots.
pub(crate) const RACK: &str = "rack";

/// Returns the node's value for [`RACK`].
#[must_use]
pub(crate) fn rack(node: NodeId) -> u128 {
    node.0 % 3
}

/// Returns the attributes that a node announces in a given boot.
#[must_use]
pub(crate) fn attributes(node: NodeId, boot_id: u64) -> SortedMap<Arc<str>, Arc<str>> {
    let pairs = [("life", boot_id.to_string()), (RACK, rack(node).to_string())];
    let mut attributes = SortedMap::from(pairs.map(|(key, value)| (Arc::from(key), Arc::from(value))));
    if boot_id % 2 == 1 {
        attributes.insert(Arc::from("odd"), Arc::from("yes"));
    }
    attributes
}

/// Checks the attributes recorded in the metadata for a boot.
pub(crate) fn attributes_are_current(
    node: NodeId,
    boot_id: u64,
    recorded: &SortedMap<Arc<str>, Arc<str>>,
) -> Result<(), Violation> {
    ensure(*recorded == attributes(node, boot_id), "INV-50", || {
        format!("node {node} has attributes {recorded:?} recorded for boot {boot_id}")
    })
}

/// Compares the reachable voters at the start of a change with those after a voter's removal.
pub(crate) fn enough_reachable_voters(
    (group, removed): (VnodeId, NodeId),
    before: &SortedSet<NodeId>,
    after: &SortedSet<NodeId>,
    target: usize,
) -> Result<(), Violation> {
    ensure(after.len() >= before.len().min(target), "C-7", || {
        format!(
            "{removed} was removed from {group} (target {target} voters): reachable voters went from \
             {before:?} to {after:?}"
        )
    })
}

/// Name prefix of the topics proposed with a stale term.
pub(crate) const STALE_TERM_PREFIX: &str = "c13-";

/// Checks that `node`, which proposed an applied entry, was the leader of that entry's term.
pub(crate) fn proposed_by_leader(
    (group, index, term): (VnodeId, RaftIndex, Term),
    node: NodeId,
    leader: Option<NodeId>,
) -> Result<(), Violation> {
    ensure(leader == Some(node), "C-13", || {
        format!(
            "a command from {node} took effect in {group} at entry {index} of {term:?}, whose leader was \
             {leader:?}"
        )
    })
}

/// Checks that no topic proposed with a stale term exists.
pub(crate) fn stale_term_rejected<'a>(mut names: impl Iterator<Item = &'a str>) -> Result<(), Violation> {
    match names.find(|name| name.starts_with(STALE_TERM_PREFIX)) {
        None => Ok(()),
        Some(name) => Err(Violation::new("C-13", format!("{name} was created with a stale term"))),
    }
}
