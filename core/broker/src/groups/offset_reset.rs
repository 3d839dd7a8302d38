//! Resets a consumer group's committed positions, or deletes the group, on request.
//!
//! The coordinator must first confirm that the group has no members. A reset is then an ordinary commit, and
//! a deletion an ordinary expiry. After a forced reset, an active member's next fetch starts at the new
//! position. A push stream keeps its old position and overwrites the reset with its next commit.
//!
//! Invariants:
//! - Nothing changes unless a coordinator reported no members or the request is forced.
//! - Each request gets exactly one reply.

use bytes::Bytes;
use types::cursor::{Cursor, SpanPosition};
use types::{GroupName, TopicId};
use wire::Reason;
use wire::request::ResetGroup;

use super::GroupKey;
use crate::api::action::Reply;
use crate::api::event::RequestId;
use crate::auth::Session;
use crate::groups::lag::LagRequester;
use crate::metadata::MetadataError;
use crate::node::Node;
use crate::read::positions;

/// An operation that needs information from the group's coordinator.
#[derive(Clone, Debug)]
pub(super) enum GroupOperation {
    /// Replaces the committed positions.
    Reset {
        positions: Vec<SpanPosition>,
        dry_run: bool,
    },
    Delete,
    /// Reports the group's lag and commit rate.
    Lag {
        from_range: u64,
        max: u32,
        commit_rate: Option<u64>,
    },
}

impl GroupOperation {
    /// Adds the commit rate reported by the coordinator to a lag query.
    pub(super) fn with_commit_rate(self, rate: Option<u64>) -> Self {
        match self {
            Self::Lag { from_range, max, .. } => Self::Lag { from_range, max, commit_rate: rate },
            Self::Reset { .. } | Self::Delete => self,
        }
    }
}

/// A group's lag in records, before and after a reset.
pub(crate) type LagChange = (u64, u64);

impl Node {
    /// Resets a group's positions. Replies once they are committed, or after the checks in a dry run.
    pub(crate) fn reset_group(&mut self, id: RequestId, session: &Session, request: &ResetGroup) {
        let ResetGroup { topic, group, cursor, source_group, force, dry_run } = request;
        let operation = self.authorize_group(session, topic.as_ref(), group.as_ref()).and_then(|key| {
            let positions = match (cursor, source_group) {
                (Some(cursor), None) => self.reset_positions_from_cursor(key.topic, cursor)?,
                (None, Some(like)) if !self.can_describe_group(session, like) => {
                    return Err(Reason::PermissionDenied);
                }
                (None, Some(like)) => self.reset_positions_from_group(key.topic, like)?,
                (Some(_), Some(_)) | (None, None) => return Err(Reason::InvalidCursor),
            };
            self.admit_group(session, &key).map_err(super::commit::Error::reason)?;
            Ok((key, GroupOperation::Reset { positions, dry_run: *dry_run }))
        });
        self.start_group_operation(id, operation, *force);
    }

    /// Deletes a group. Replies once the deletion is committed.
    pub(crate) fn delete_group(
        &mut self,
        id: RequestId,
        session: &Session,
        (topic, group): (Option<&Bytes>, Option<&Bytes>),
        force: bool,
    ) {
        let operation = self.authorize_group(session, topic, group).map(|key| (key, GroupOperation::Delete));
        self.start_group_operation(id, operation, force);
    }

    /// Gets the commit rate from the coordinator, then measures the group's lag and replies.
    pub(crate) fn query_group_lag(&mut self, id: RequestId, key: GroupKey, from_range: u64, max: u32) {
        let operation = GroupOperation::Lag { from_range, max, commit_rate: None };
        if self.is_coordinator(&key) || !self.query_members_before(id, &key, operation.clone()) {
            self.run_group_operation(id, key, operation);
        }
    }

    fn start_group_operation(
        &mut self,
        id: RequestId,
        operation: Result<(GroupKey, GroupOperation), Reason>,
        force: bool,
    ) {
        match operation {
            Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            Ok((key, operation)) if force => self.run_group_operation(id, key, operation),
            Ok((key, operation)) if self.is_coordinator(&key) => {
                let has_members = self.groups.groups.get(&key).is_some_and(|group| !group.members.is_empty());
                self.run_group_operation_if_idle(id, key, operation, has_members);
            }
            // Only the remote coordinator knows the members.
            Ok((key, operation)) => {
                if !self.query_members_before(id, &key, operation) {
                    self.ctx.reply(id, Reply::Failed(Reason::NotOwner));
                }
            }
        }
    }

    /// Runs the operation, but refuses to reset or delete a group that has members.
    pub(super) fn run_group_operation_if_idle(
        &mut self,
        id: RequestId,
        key: GroupKey,
        operation: GroupOperation,
        has_members: bool,
    ) {
        if has_members && !matches!(operation, GroupOperation::Lag { .. }) {
            self.ctx.reply(id, Reply::Failed(Reason::GroupActive));
        } else {
            self.run_group_operation(id, key, operation);
        }
    }

    fn run_group_operation(&mut self, id: RequestId, key: GroupKey, operation: GroupOperation) {
        match operation {
            GroupOperation::Delete => self.ctx.delete_group(id, key.topic, &key.group),
            GroupOperation::Lag { from_range, max, commit_rate } => {
                if let Err(reason) =
                    self.measure_lag(key, LagRequester::Client { id, from_range, max }, commit_rate)
                {
                    self.ctx.reply(id, Reply::Failed(reason));
                }
            }
            GroupOperation::Reset { positions, dry_run } => {
                let (lag_before, _) =
                    self.lag(key.topic, &self.ctx.committed_positions(&key.group, key.topic));
                let (lag_after, _) = self.lag(key.topic, &positions);
                if dry_run {
                    return self.ctx.reply(id, Reply::GroupReset { lag_before, lag_after });
                }
                self.remote_members.commits.resets.insert(id, (lag_before, lag_after));
                self.ctx.commit_positions(id, &key.group, key.topic, positions);
            }
        }
    }

    /// Removes and returns the lag change, if commit `id` was a reset.
    pub(crate) fn take_pending_reset(&mut self, id: RequestId) -> Option<LagChange> {
        self.remote_members.commits.resets.remove(&id)
    }

    pub(crate) fn on_group_deleted(&mut self, id: RequestId, result: Result<(), MetadataError>) {
        let reply = match result {
            Ok(()) => Reply::Done,
            Err(error) => Reply::Failed(match error {
                MetadataError::NoSuchTopic => Reason::NoSuchTopic,
                MetadataError::Migrating => Reason::Migrating,
                MetadataError::Unavailable => Reason::Unavailable,
                MetadataError::Unknown => Reason::Timeout,
                // The command's idle check always passes, so the only possible refusal is a missing group.
                MetadataError::Refused => Reason::NoSuchGroup,
                _ => Reason::InternalError,
            }),
        };
        self.ctx.reply(id, reply);
    }

    fn authorize_group(
        &mut self,
        session: &Session,
        topic: Option<&Bytes>,
        group: Option<&Bytes>,
    ) -> Result<GroupKey, Reason> {
        let name = topic.cloned().unwrap_or_default();
        if !self.can_manage_group(session, &name, group.map_or(&[], |group| group)) {
            return Err(Reason::PermissionDenied);
        }
        let group = self.check_group_names(&name, group.ok_or(Reason::InvalidGroup)?, None)?;
        let topic = topic.and_then(|name| self.topic(name)).ok_or(Reason::NoSuchTopic)?;
        Ok(GroupKey { topic, group })
    }

    /// Decodes a cursor, which must cover the whole topic and belong to no member.
    fn reset_positions_from_cursor(
        &self,
        topic: TopicId,
        token: &Bytes,
    ) -> Result<Vec<SpanPosition>, Reason> {
        let cursor = Cursor::decode(token).map_err(|_| Reason::InvalidCursor)?;
        let full_span = self.ctx.meta.state_for(topic).full_span_of(topic).ok_or(Reason::NoSuchTopic)?;
        let covered: u64 = cursor.positions.iter().map(|position| position.span.size()).sum();
        let is_valid = cursor.topic == topic && cursor.member.is_none() && covered == full_span.size();
        if is_valid
            && self.could_issue_positions(topic, &cursor.positions)
            && !self.is_past_end(topic, &cursor.positions)
        {
            Ok(cursor.positions)
        } else {
            Err(Reason::InvalidCursor)
        }
    }

    /// Another group's positions according to the local metadata. Spans that it never committed start at the
    /// beginning.
    fn reset_positions_from_group(
        &self,
        topic: TopicId,
        source: &Bytes,
    ) -> Result<Vec<SpanPosition>, Reason> {
        let source = GroupName::new(source).map_err(|_| Reason::InvalidGroup)?;
        let vnode = self.ctx.meta.state_for(topic);
        let committed = vnode.positions(topic, &source);
        let full_span =
            vnode.full_span_of(topic).filter(|_| !committed.is_empty()).ok_or(Reason::NoSuchGroup)?;
        Ok(positions::coalesce(positions::resolve(committed, &[], &[full_span])))
    }
}
