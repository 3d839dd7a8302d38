//! Bounds the memory of committed positions, by refusing new consumer groups.
//!
//! Every node keeps the positions of all groups, so any consumer could otherwise fill every node's memory by
//! inventing group names. A group that exists is never refused.
//!
//! A topic may use as much of the budget as remains free, so one topic gets at most half of it. The last
//! quarter of that allowance is a reserve, from which each user may take a few groups per hour.

use types::limits;

use super::GroupKey;
use super::commit::Error;
use crate::auth::Session;
use crate::metadata::MetadataError;
use crate::node::Node;

impl Node {
    /// Checks that the group has committed before, or that there is room for it.
    pub(crate) fn admit_group(&mut self, session: &Session, key: &GroupKey) -> Result<(), Error> {
        let vnode = self.ctx.meta.state_for(key.topic);
        if vnode.committed_at(key.topic, &key.group).is_some() {
            return Ok(());
        }
        let topic = vnode.expected_position_usage(key.topic);
        let bytes = topic.bytes().saturating_add(self.ctx.meta.position_bytes());
        let is_below = |quarters: usize| {
            bytes < self.ctx.config.position_bytes_max / 4 * quarters
                && topic.groups < limits::GROUPS_PER_TOPIC_MAX / 4 * quarters
        };
        if is_below(3) || (is_below(4) && self.groups.reserve.take(&session.user, key, self.ctx.now)) {
            return Ok(());
        }
        Err(Error::Meta(MetadataError::TooManyGroups))
    }
}
