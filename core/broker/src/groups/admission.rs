//! Checks a consumer's names, and bounds the memory of positions by refusing new groups.
//!
//! A vnode's members keep the positions of its groups, so any consumer could otherwise fill their memory by
//! inventing group names. A group that exists is never refused.
//!
//! A topic may use as much of the budget as remains free, so one topic gets at most half of it. The last
//! quarter of that allowance is a reserve, from which each user may take a few groups per hour.

use std::sync::Arc;

use bytes::Bytes;
use peer::message::group::GroupKey;
use types::{GroupName, limits, name};
use wire::Reason;

use super::commit::Committer;
use super::members::has_positions;
use crate::budget::Table;
use crate::context::Context;

impl Committer {
    /// Checks that the group has committed before, or that there is room for it.
    pub(super) fn admit_group(
        &mut self,
        ctx: &mut Context,
        user: &Arc<str>,
        key: &GroupKey,
    ) -> Result<(), Reason> {
        if has_positions(ctx, key) {
            return Ok(());
        }
        // The load is unknown only for a moment after this node has left the vnode.
        let Some((groups, bytes)) = ctx.positions.position_load(&ctx.meta, key) else { return Ok(()) };
        let is_below = |quarters: u64| {
            bytes < ctx.rt.config.position_bytes_max as u64 / 4 * quarters
                && groups < limits::GROUPS_PER_TOPIC_MAX as u64 / 4 * quarters
        };
        if is_below(3) || (is_below(4) && self.reserve.take(user, key, ctx.rt.now)) {
            return Ok(());
        }
        ctx.rt.refuse_entry(Table::Positions, user);
        Err(Reason::TooManyGroups)
    }
}

/// Fails with `InvalidGroup` unless the names follow [`types::name`]. A group that already has positions
/// is exempt, because a Kafka client may have named it.
pub(super) fn check_group_names(
    ctx: &mut Context,
    topic: &Bytes,
    group: &[u8],
    member: Option<&[u8]>,
) -> Result<GroupName, Reason> {
    let group = GroupName::new(group).map_err(|_| Reason::InvalidGroup)?;
    let is_usable = is_valid_name(group.as_bytes())
        || ctx
            .meta
            .topic(topic)
            .is_some_and(|topic| has_positions(ctx, &GroupKey { topic, group: group.clone() }));
    if is_usable && member.is_none_or(is_valid_name) { Ok(group) } else { Err(Reason::InvalidGroup) }
}

/// The protocol has always allowed the empty name.
pub(super) fn is_valid_name(name: &[u8]) -> bool {
    name.is_empty() || name::is_valid(name, limits::GROUP_NAME_BYTES_MAX)
}
