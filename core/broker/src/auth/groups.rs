//! Authorization of consumer groups, which comes on top of access to the topic.
//!
//! A `group` grant reserves the groups that it matches for the users who hold one. Other groups stay open to
//! every consumer of the topic, so applications that have no grant keep working. Resetting or deleting a
//! group always needs a grant.

use bytes::Bytes;
use types::{GroupName, limits, name};
use wire::Reason;

use super::{Operation, Role, Session};
use crate::node::Node;

impl Node {
    /// Whether the session may read `topic`, and fetch, commit, join or leave as `group` if there is one.
    pub(crate) fn can_consume(&self, session: &Session, topic: &[u8], group: Option<&[u8]>) -> bool {
        self.is_authorized(session, Operation::Consume, topic)
            && group.is_none_or(|group| self.can_use_group(session, group))
    }

    /// Whether the session may see the group's name, members and position. The caller checks the topic.
    pub(crate) fn can_describe_group(&self, session: &Session, group: &[u8]) -> bool {
        self.can_use_group(session, group) || self.has_role(session, Role::Viewer)
    }

    /// Whether the session may reset or delete the group.
    pub(crate) fn can_manage_group(&self, session: &Session, topic: &[u8], group: &[u8]) -> bool {
        self.has_role(session, Role::Operator)
            || (self.is_authorized(session, Operation::Consume, topic)
                && self.is_authorized(session, Operation::Group, group))
    }

    fn can_use_group(&self, session: &Session, group: &[u8]) -> bool {
        let needs_grant =
            self.ctx.config.group_acl_strict || self.ctx.meta.cluster().is_group_reserved(&acl_name(group));
        !needs_grant || self.is_authorized(session, Operation::Group, group)
    }

    /// Fails with `InvalidGroup` unless the names follow [`types::name`]. A group that already has positions
    /// is exempt, because it may be older than the rule.
    pub(crate) fn check_group_names(
        &mut self,
        topic: &Bytes,
        group: &[u8],
        member: Option<&[u8]>,
    ) -> Result<GroupName, Reason> {
        // The protocol has always allowed the empty name.
        let is_valid = |name: &[u8]| name.is_empty() || name::is_valid(name, limits::GROUP_NAME_BYTES_MAX);
        let group = GroupName::new(group).map_err(|_| Reason::InvalidGroup)?;
        let is_usable = is_valid(group.as_bytes())
            || self
                .topic(topic)
                .is_some_and(|id| self.ctx.meta.state_for(id).committed_at(id, &group).is_some());
        if is_usable && member.is_none_or(is_valid) { Ok(group) } else { Err(Reason::InvalidGroup) }
    }
}

/// An unvalidated group name as text to match patterns against. Only a prefix can match an invalid name.
pub(super) fn acl_name(group: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&group[..group.len().min(limits::GROUP_NAME_BYTES_MAX + 1)])
}
