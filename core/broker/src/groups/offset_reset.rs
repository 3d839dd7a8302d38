//! Creates, resets and deletes consumer groups on request.
//!
//! The coordinator is first asked whether the group has members. A reset is then a commit through the
//! coordinator, and a deletion an ordinary expiry. `reset_guard` keeps consumers from undoing them.
//!
//! Invariants:
//! - Only a forced reset changes a group that has members.
//! - Each request gets exactly one reply.

use bytes::Bytes;
use types::cursor::{Cursor, SpanPosition};
use types::{GroupName, TopicId};
use wire::Reason;
use wire::request::ResetGroup;

use super::GroupKey;
use super::commit::Proposed;
use crate::api::action::Reply;
use crate::api::event::{AdminRequest, RequestId};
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
        mode: ResetMode,
    },
    Delete,
    /// Reports the group's lag and commit rate.
    Lag {
        from_range: u64,
        max: u32,
        commit_rate: Option<u64>,
    },
}

/// The state that a group must be in for its positions to be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResetMode {
    Missing,
    Idle,
    Existing,
}

/// The topic and group of a request whose outcome depends on whether the group exists.
pub(crate) fn addressed_group(request: &AdminRequest) -> Option<(&wire::Str, &wire::Str)> {
    match request {
        AdminRequest::DescribeGroup { topic, group } | AdminRequest::DeleteGroup { topic, group } => {
            Some((topic, group))
        }
        AdminRequest::ResetGroup(reset) | AdminRequest::CreateGroup(reset) => {
            Some((&reset.topic, &reset.group))
        }
        _ => None,
    }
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
    /// Whether the request must first see the groups that were created or deleted through other nodes.
    pub(crate) fn needs_fresh_groups(&mut self, request: &AdminRequest) -> bool {
        let Some((Some(topic), Some(group))) = addressed_group(request) else { return false };
        let (Some(topic), Ok(group)) = (self.topic(topic), GroupName::new(group)) else { return false };
        let is_read = matches!(request, AdminRequest::DescribeGroup { .. });
        self.metadata_may_be_stale() && !(is_read && self.has_positions(&GroupKey { topic, group }))
    }

    /// Resets a group's positions. Replies once they are committed, or after the checks in a dry run.
    pub(crate) fn reset_group(&mut self, id: RequestId, session: &Session, request: &ResetGroup) {
        // Streams on an older node would not follow.
        let is_forced = request.force && (request.dry_run || self.peers_know_claims());
        match self.plan_reset(session, request, if is_forced { ResetMode::Existing } else { ResetMode::Idle })
        {
            Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            Ok((key, operation)) if is_forced && request.dry_run => {
                self.start_group_operation(id, key, operation)
            }
            Ok((key, operation)) => self.probe_readers(id, key, operation),
        }
    }

    /// Gives a new group its first positions. Any consumer may, since a commit would do the same.
    pub(crate) fn create_group(&mut self, id: RequestId, session: &Session, request: &ResetGroup) {
        match self.plan_reset(session, request, ResetMode::Missing) {
            Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            Ok((key, operation)) => self.start_group_operation(id, key, operation),
        }
    }

    fn plan_reset(
        &mut self,
        session: &Session,
        request: &ResetGroup,
        mode: ResetMode,
    ) -> Result<(GroupKey, GroupOperation), Reason> {
        let ResetGroup { topic, group, cursor, source_group, dry_run, .. } = request;
        let key =
            self.authorize_group(session, topic.as_ref(), group.as_ref(), mode == ResetMode::Missing)?;
        let positions = match (cursor, source_group) {
            (Some(cursor), None) => self.reset_positions_from_cursor(key.topic, cursor)?,
            (None, Some(like)) if !self.can_describe_group(session, like) => {
                return Err(Reason::PermissionDenied);
            }
            (None, Some(like)) => self.reset_positions_from_group(key.topic, like)?,
            (Some(_), Some(_)) | (None, None) => return Err(Reason::InvalidCursor),
        };
        self.admit_group(session, &key).map_err(super::commit::Error::reason)?;
        Ok((key, GroupOperation::Reset { positions, dry_run: *dry_run, mode }))
    }

    /// Deletes a group that has no consumers. Replies once the deletion is committed.
    pub(crate) fn delete_group(
        &mut self,
        id: RequestId,
        session: &Session,
        (topic, group): (Option<&Bytes>, Option<&Bytes>),
    ) {
        match self.authorize_group(session, topic, group, false) {
            Err(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            Ok(key) => self.probe_readers(id, key, GroupOperation::Delete),
        }
    }

    /// Gets the commit rate from the coordinator, then measures the group's lag and replies.
    pub(crate) fn query_group_lag(&mut self, id: RequestId, key: GroupKey, from_range: u64, max: u32) {
        let operation = GroupOperation::Lag { from_range, max, commit_rate: None };
        if self.is_coordinator(&key) || !self.query_members_before(id, &key, operation.clone()) {
            self.run_group_operation(id, key, operation);
        }
    }

    pub(super) fn start_group_operation(&mut self, id: RequestId, key: GroupKey, operation: GroupOperation) {
        if self.is_coordinator(&key) {
            let has_members = self.groups.has_members(&key);
            self.check_group_operation(id, key, operation, has_members);
        } else if !self.query_members_before(id, &key, operation) {
            self.ctx.reply(id, Reply::Failed(Reason::NotOwner));
        }
    }

    /// Runs the operation if the group is in the state that it requires.
    pub(super) fn check_group_operation(
        &mut self,
        id: RequestId,
        key: GroupKey,
        operation: GroupOperation,
        has_members: bool,
    ) {
        let exists = has_members || self.has_positions(&key);
        let refusal = match operation {
            GroupOperation::Lag { .. } => None,
            GroupOperation::Reset { mode: ResetMode::Missing, .. } => exists.then_some(Reason::AlreadyExists),
            _ if !exists => Some(Reason::NoSuchGroup),
            GroupOperation::Reset { mode: ResetMode::Existing, .. } => None,
            GroupOperation::Reset { .. } | GroupOperation::Delete => {
                has_members.then_some(Reason::GroupActive)
            }
        };
        match refusal {
            Some(reason) => self.ctx.reply(id, Reply::Failed(reason)),
            None => self.run_group_operation(id, key, operation),
        }
    }

    fn run_group_operation(&mut self, id: RequestId, key: GroupKey, operation: GroupOperation) {
        match operation {
            GroupOperation::Delete => {
                self.fence_deleted_group(&key);
                self.ctx.delete_group(id, key.topic, &key.group);
            }
            GroupOperation::Lag { from_range, max, commit_rate } => {
                if let Err(reason) =
                    self.measure_lag(key, LagRequester::Client { id, from_range, max }, commit_rate)
                {
                    self.ctx.reply(id, Reply::Failed(reason));
                }
            }
            GroupOperation::Reset { positions, dry_run, mode } => {
                let (lag_before, _) =
                    self.lag(key.topic, &self.ctx.committed_positions(&key.group, key.topic));
                let (lag_after, _) = self.lag(key.topic, &positions);
                if dry_run {
                    return self.ctx.reply(id, Reply::GroupReset { lag_before, lag_after });
                }
                self.remote_members.commits.resets.insert(id, (lag_before, lag_after));
                if mode == ResetMode::Missing {
                    return self.ctx.commit_positions(id, &key.group, key.topic, positions);
                }
                let cursor = Cursor { topic: key.topic, member: None, positions }.encode();
                match self.propose_positions(id, key, Some(&cursor)) {
                    Ok(Proposed::Yes) => {}
                    result => self.finish_commit(id, result.map(drop)),
                }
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
        is_new: bool,
    ) -> Result<GroupKey, Reason> {
        let name = topic.cloned().unwrap_or_default();
        let may_create = is_new && self.can_consume(session, &name, group.map(|group| &group[..]));
        if !may_create && !self.can_manage_group(session, &name, group.map_or(&[], |group| group)) {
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
        let positions = positions::resolve(committed, &[], &[full_span]);
        if positions.len() > types::limits::CURSOR_POSITIONS_MAX {
            Err(Reason::InvalidCursor)
        } else {
            Ok(positions)
        }
    }
}
