//! Checks a consumer's permissions and names, and bounds the memory of positions by refusing new groups.
//!
//! Every node keeps the positions of all groups, so any consumer could otherwise fill every node's memory by
//! inventing group names. A group that exists is never refused.
//!
//! A topic may use as much of the budget as remains free, so one topic gets at most half of it. The last
//! quarter of that allowance is a reserve, from which each user may take a few groups per hour.

use bytes::Bytes;
use peer::message::group::GroupKey;
use types::{GroupName, limits, name};
use wire::Reason;

use super::commit::Committer;
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;

impl Committer {
    /// Checks that the group has committed before, or that there is room for it.
    pub(super) fn admit_group(
        &mut self,
        ctx: &Context,
        session: &Session,
        key: &GroupKey,
    ) -> Result<(), Reason> {
        let vnode = ctx.meta.state_for(key.topic);
        if vnode.committed_at(key.topic, &key.group).is_some() {
            return Ok(());
        }
        let topic = vnode.expected_position_usage(key.topic);
        let bytes = topic.bytes().saturating_add(ctx.meta.position_bytes());
        let is_below = |quarters: usize| {
            bytes < ctx.rt.config.position_bytes_max / 4 * quarters
                && topic.groups < limits::GROUPS_PER_TOPIC_MAX / 4 * quarters
        };
        if is_below(3) || (is_below(4) && self.reserve.take(&session.user, key, ctx.rt.now)) {
            return Ok(());
        }
        Err(Reason::TooManyGroups)
    }
}

/// Fails with `InvalidGroup` unless the names follow [`types::name`]. A group that already has positions
/// is exempt, because it may be older than the rule.
pub(super) fn check_group_names(
    ctx: &mut Context,
    topic: &Bytes,
    group: &[u8],
    member: Option<&[u8]>,
) -> Result<GroupName, Reason> {
    // The protocol has always allowed the empty name.
    let is_valid = |name: &[u8]| name.is_empty() || name::is_valid(name, limits::GROUP_NAME_BYTES_MAX);
    let group = GroupName::new(group).map_err(|_| Reason::InvalidGroup)?;
    let is_usable = is_valid(group.as_bytes())
        || ctx.meta.topic(topic).is_some_and(|id| ctx.meta.state_for(id).committed_at(id, &group).is_some());
    if is_usable && member.is_none_or(is_valid) { Ok(group) } else { Err(Reason::InvalidGroup) }
}

/// Checks that the session may consume as this group, and that the names are valid.
pub(super) fn authorize_consumer(
    ctx: &mut Context,
    session: &Session,
    topic: &Bytes,
    group: Option<&[u8]>,
    member: Option<&[u8]>,
) -> Result<GroupName, Reason> {
    if !auth::can_consume(ctx, session, topic, group) {
        return Err(Reason::PermissionDenied);
    }
    check_group_names(ctx, topic, group.ok_or(Reason::InvalidGroup)?, member)
}
