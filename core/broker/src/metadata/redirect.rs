//! Decides whether a command reached the wrong vnode during a topic migration, and where it can go instead.
//!
//! A refused command changed nothing, so retrying it is safe. Commands with an unknown outcome are never
//! redirected.

use bytes::Bytes;
use metadata::vnode::{Command, Ownership, Refusal, Scope, Vnode};
use types::{TopicId, TopicName, VnodeId};

use super::FIRST_VNODE;
use super::catalog::{Catalog, token_of};

/// Returns the decoded command if `group` refused it because another vnode owns, or will own, its topic.
pub(super) fn misrouted_command(
    meta: &Catalog,
    group: VnodeId,
    command: &Bytes,
    refusal: Refusal,
) -> Option<Command> {
    let command = Command::read(command)?;
    is_misrouted(meta, group, command.scope().routed_topic(), refusal).then_some(command)
}

/// A "no such topic" refusal also counts, if the topic is known to have migrated away from `group`.
pub(super) fn is_misrouted(meta: &Catalog, group: VnodeId, topic: Option<TopicId>, refusal: Refusal) -> bool {
    if matches!(refusal, Refusal::NotOwner | Refusal::Migrating) {
        return true;
    }
    let is_unknown = matches!(refusal, Refusal::NoSuchTopic | Refusal::NoSuchRange | Refusal::NoSuchSegment);
    let is_known = |topic: TopicId| meta.stored(topic).is_some();
    is_unknown && topic.is_some_and(|topic| is_known(topic) && meta.owner_of(topic) != Some(group))
}

/// Whether the topic exists but is currently in no vnode's local state.
pub(super) fn is_in_transit(meta: &Catalog, topic: TopicId) -> bool {
    meta.owner_of(topic).is_none() && meta.stored(topic).is_some()
}

/// The vnode that accepts `command` according to the local metadata, or `None` during a migration.
pub(super) fn writable_vnode_for_command(meta: &Catalog, command: &Command) -> Option<VnodeId> {
    match command.scope() {
        Scope::Creates(name, _) => {
            Some(meta.vnode_for_name(&name)).filter(|owner| accepts_name(meta, *owner, &name))
        }
        other => writable_vnode_for_topic(meta, other.routed_topic()?),
    }
}

/// The vnode that accepts commands for `topic`. An unknown topic maps to the first vnode, since any vnode
/// will refuse it.
pub(super) fn writable_vnode_for_topic(meta: &Catalog, topic: TopicId) -> Option<VnodeId> {
    let state = meta.state_for(topic);
    let Some(row) = state.stored(topic) else { return Some(FIRST_VNODE) };
    let owner = meta.owner_of(topic)?;
    (accepts_name(meta, owner, &row.name) && state.migration_of(topic).is_none()).then_some(owner)
}

fn accepts_name(meta: &Catalog, vnode: VnodeId, name: &TopicName) -> bool {
    let state: &Vnode = meta.vnode_state(vnode);
    state.ownership() == Ownership::All || meta.covers(vnode, token_of(name))
}

/// The vnode that owns what a command acts on. `None` if the topic is unknown, or the proposer must name the vnode.
pub(super) fn owner_of(meta: &Catalog, scope: &Scope) -> Option<VnodeId> {
    match scope {
        Scope::Creates(name, _) => Some(meta.vnode_for_name(name)),
        other => meta.owner_of(other.routed_topic()?),
    }
}
