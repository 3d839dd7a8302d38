//! Orders the deletion of a group with its joins and commits.
//!
//! The client's connection deletes the offsets topic by topic, between `BeginDelete` and `Delete`. Meanwhile the
//! group answers joins and commits with a retriable error, so a consumer finds all offsets or none. The group's row
//! records this, so a retry can finish the deletion at the next coordinator.
//!
//! The request that was retried may still be running, and the name may have a new group by then. So each of its steps
//! first reads the group's state on the topics, then sends `ContinueDelete`, and then deletes only that state.

use std::sync::Arc;
use std::time::Duration;

use types::GroupName;

use super::KafkaGroups;
use super::group::Group;
use crate::api::event::RequestId;
use crate::api::kafka::groups::{GroupError, GroupReply};
use crate::context::Context;
use crate::runtime::tags::kafka_groups::KafkaGroupsTimer;

/// How long a group waits for its deletion to go on. Java's admin client retries a silent request after 30 s.
const DELETION_TIMEOUT: Duration = Duration::from_secs(45);

impl KafkaGroups {
    /// Replies once the next coordinator would know of the deletion, and the commits in flight have ended.
    pub(super) fn begin_deletion(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        name: &GroupName,
    ) -> Result<(), GroupError> {
        // A full table must not prevent a deletion. A group without a row then waits only in memory.
        let has_room = self.has_room_for_new_group(ctx, &name.coordinator_topic(), "");
        let group = self.group_to_delete(name);
        group.check_deletable()?;
        if !group.is_deleting && (group.exists() || has_room) {
            group.mark_changed(ctx.rt.wall);
        }
        group.is_deleting = true;
        group.hold(id, GroupReply::Described { description: group.describe() });
        restart_timeout(ctx, name);
        self.advance(ctx, name);
        Ok(())
    }

    /// Replies once a stored change has shown that no other coordinator has ended the deletion.
    pub(super) fn continue_deletion(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        name: &GroupName,
    ) -> Result<(), GroupError> {
        let group = self.groups.get_mut(name).filter(|group| group.is_deleting);
        let group = group.ok_or(GroupError::Unavailable)?;
        if group.exists() {
            group.mark_changed(ctx.rt.wall);
        }
        self.begin_deletion(ctx, id, name)
    }

    pub(super) fn finish_deletion(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        name: &GroupName,
    ) -> Result<(), GroupError> {
        if self.group(name).is_some_and(|group| !group.is_deleting) {
            return Err(GroupError::Unavailable);
        }
        self.delete(ctx, name, Some((id, GroupReply::Done)))
    }

    pub(super) fn is_deleting(&self, name: &GroupName) -> bool {
        self.groups.get(name).is_some_and(|group| group.is_deleting)
    }

    /// Admits consumers again. The client that began the deletion has had neither a success nor a refusal.
    pub(super) fn abandon_deletion(&mut self, ctx: &mut Context, name: &GroupName) {
        let Some(group) = self.groups.get_mut(name).filter(|group| group.is_deleting) else { return };
        group.is_deleting = false;
        // A row that only the deletion has created would make `claims` keep the group's users out.
        if group.payer.is_empty() {
            group.mark_deleted();
        } else {
            group.mark_changed(ctx.rt.wall);
        }
        self.advance(ctx, name);
    }

    /// Adds the group if it has only offsets. It then belongs to no user.
    pub(super) fn group_to_delete(&mut self, name: &GroupName) -> &mut Group {
        self.groups.entry(name.clone()).or_insert_with(|| Group::new(name, Arc::default()))
    }
}

pub(super) fn restart_timeout(ctx: &mut Context, name: &GroupName) {
    ctx.rt.timers.set(KafkaGroupsTimer::Deletion(name.clone()), ctx.rt.now.plus(DELETION_TIMEOUT));
}
