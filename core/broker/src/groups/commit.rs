//! Commits a consumer group's positions.
//!
//! This module validates the group name and cursor and replies to the client. The metadata state machine
//! merges the new positions with the stored ones.

use bytes::Bytes;
use types::cursor::Cursor;
use wire::Reason;

use crate::api::action::Reply;
use crate::api::event::{Commit, RequestId};
use crate::auth::Session;
use crate::groups;
use crate::metadata::MetadataError;
use crate::metadata::stale_wait::DeferredRequest;
use crate::mutants::Mutant;
use crate::node::Node;

/// Why a commit failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The session may not consume.
    #[error("not allowed to consume")]
    Denied,
    /// The group's name is null or invalid.
    #[error("invalid group name")]
    InvalidGroup,
    #[error("no such topic")]
    NoSuchTopic,
    /// The cursor was not issued for this topic.
    #[error("the cursor does not belong to this topic")]
    InvalidCursor,
    /// The group's coordinator is unknown or unreachable.
    #[error("the coordinator cannot be reached")]
    NotOwner,
    /// Too many commits are being forwarded to coordinators.
    #[error("too many commits in flight")]
    Overloaded,
    /// The metadata proposal was refused or failed.
    #[error("metadata: {0}")]
    Meta(#[from] MetadataError),
}

impl Error {
    /// The error code sent to the client.
    #[must_use]
    pub fn reason(self) -> Reason {
        match self {
            Self::Denied => Reason::PermissionDenied,
            Self::InvalidGroup => Reason::InvalidGroup,
            Self::NoSuchTopic | Self::Meta(MetadataError::NoSuchTopic) => Reason::NoSuchTopic,
            // The positions passed local validation, so a refusal means that no broker issued this cursor.
            Self::InvalidCursor | Self::Meta(MetadataError::Refused) => Reason::InvalidCursor,
            Self::NotOwner => Reason::NotOwner,
            Self::Overloaded => Reason::Overloaded,
            Self::Meta(MetadataError::TooManyGroups) => Reason::TooManyGroups,
            Self::Meta(MetadataError::Unavailable) => Reason::Unavailable,
            Self::Meta(MetadataError::Migrating) => Reason::Migrating,
            Self::Meta(MetadataError::Unknown) => Reason::Timeout,
            Self::Meta(
                MetadataError::Sealed
                | MetadataError::NoSuchRange
                | MetadataError::CannotSplit
                | MetadataError::NotBuddies
                | MetadataError::InsufficientDomains
                | MetadataError::TooManyRanges
                | MetadataError::AlreadyExists
                | MetadataError::InvalidTopicName,
            ) => Reason::InternalError,
        }
    }
}

impl Node {
    /// Handles a commit request. The reply follows once the positions are committed to the metadata.
    pub(crate) fn commit(&mut self, id: RequestId, session: &Session, request: &Commit) {
        if self.metadata_may_be_stale() && self.commit_needs_fresh_metadata(request) {
            return self.defer_until_fresh(id, DeferredRequest::Commit(session.clone(), request.clone()));
        }
        self.commit_with_fresh_metadata(id, session, request);
    }

    /// Whether the cursor names a topic or range that the local metadata does not know yet.
    fn commit_needs_fresh_metadata(&mut self, request: &Commit) -> bool {
        let cursor = request.cursor.as_ref().and_then(|token| Cursor::decode(token).ok());
        let Some(cursor) = cursor.filter(|cursor| !cursor.is_for_missing_topic()) else { return false };
        let topic = request.topic.as_ref().and_then(|name| self.topic(name));
        topic.is_none_or(|topic| {
            cursor.topic != topic || !self.could_issue_positions(topic, &cursor.positions)
        })
    }

    /// Handles a commit request without waiting for the metadata to catch up.
    pub(crate) fn commit_with_fresh_metadata(&mut self, id: RequestId, session: &Session, request: &Commit) {
        let ack_early = self.ctx.config.has_mutant(Mutant::LoseCommit);
        match self.try_commit(id, session, request) {
            Ok(Proposed::Yes) if ack_early => self.ctx.reply(id, Reply::Committed),
            Ok(Proposed::Yes) => {}
            Ok(Proposed::Nothing) => self.ctx.reply(id, Reply::Committed),
            Err(error) => self.ctx.reply(id, Reply::Failed(error.reason())),
        }
    }

    fn try_commit(&mut self, id: RequestId, session: &Session, request: &Commit) -> Result<Proposed, Error> {
        let name = request.topic.clone().unwrap_or_default();
        if !self.can_consume(session, &name, request.group.as_deref()) {
            return Err(Error::Denied);
        }
        let group = request.group.as_ref().ok_or(Error::InvalidGroup)?;
        let group = self.check_group_names(&name, group, None).map_err(|_| Error::InvalidGroup)?;
        let topic = self.topic(&name).ok_or(Error::NoSuchTopic)?;
        let key = groups::GroupKey { topic, group };
        self.admit_group(session, &key)?;
        self.propose_positions(id, key, request.cursor.as_ref())
    }

    /// Proposes the cursor's positions, limited to a member's own assignment. Completes in
    /// [`Node::on_positions_committed`].
    pub(crate) fn propose_positions(
        &mut self,
        id: RequestId,
        key: groups::GroupKey,
        token: Option<&Bytes>,
    ) -> Result<Proposed, Error> {
        let Some(token) = token else { return Ok(Proposed::Nothing) };
        let topic = key.topic;
        let cursor = Cursor::decode(token).map_err(|_| Error::InvalidCursor)?;
        if cursor.is_for_missing_topic() {
            return Ok(Proposed::Nothing);
        }
        if cursor.topic != topic || !self.knows_positions(topic, &cursor.positions) {
            return Err(Error::InvalidCursor);
        }
        let Cursor { member, mut positions, .. } = cursor;
        let is_reset = member.is_none() && self.remote_members.commits.is_reset(id);
        if member.is_none() && !is_reset && self.reads.fetches.has_fetched(id.connection) {
            self.groups.local.attach_unnamed(key.clone(), id.connection);
        }
        if (member.is_some() || is_reset) && !self.is_coordinator(&key) {
            return self.forward_commit(id, key, token.clone()).map(|()| Proposed::Yes);
        }
        // Checked after forwarding, because the coordinator may assign ranges that this node has not seen.
        if !self.ctx.meta.state_for(topic).are_at_range_boundaries(topic, &positions)
            || self.is_past_end(topic, &positions)
        {
            return Err(Error::InvalidCursor);
        }
        if let Some(identity) = &member
            && !self.ctx.config.has_mutant(Mutant::CommitForOthers)
        {
            positions = self.groups.owned_positions(&key, identity, positions);
        }
        if positions.is_empty() {
            return Ok(Proposed::Nothing);
        }
        self.ctx.commit_positions(id, &key.group, topic, positions);
        if is_reset {
            self.groups.fences.begin(id, key);
        }
        Ok(Proposed::Yes)
    }

    /// Routes the result of a commit proposal to the peer or client that requested it.
    pub(crate) fn on_positions_committed(&mut self, id: RequestId, result: Result<(), MetadataError>) {
        self.fence_after_reset(id);
        let result = result.map_err(Error::Meta);
        if !self.complete_forwarded_commit(id, result) {
            self.finish_commit(id, result);
        }
    }

    /// Replies to a local client's commit, whether it was proposed here or by a remote coordinator.
    pub(crate) fn finish_commit(&mut self, id: RequestId, result: Result<(), Error>) {
        if self.on_stream_commit(id, result) || self.ctx.config.has_mutant(Mutant::LoseCommit) {
            return;
        }
        let reply = match (result, self.take_pending_reset(id)) {
            (Ok(()), Some((lag_before, lag_after))) => Reply::GroupReset { lag_before, lag_after },
            (Ok(()), None) => Reply::Committed,
            (Err(error), _) => Reply::Failed(error.reason()),
        };
        self.ctx.reply(id, reply);
    }
}

/// Whether a commit resulted in a proposal.
pub(crate) enum Proposed {
    /// The reply follows when the proposal completes.
    Yes,
    /// There was nothing to commit.
    Nothing,
}
