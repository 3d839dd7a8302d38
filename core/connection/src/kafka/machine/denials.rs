//! Which denials go to the audit log: one event for each administrative request whose response has one.
//!
//! The response decides, because a handler may try one permission and then succeed by another.

use kafka::{ApiKey, ErrorCode, Request};

/// An event names this many of the resources that were denied.
pub(super) const TARGETS_MAX: usize = 8;

/// All but what producers and consumers send, who retry without end. FindCoordinator counts, because that is
/// where a tool that may not describe a group is stopped.
pub(super) fn is_administrative(request: &Request) -> bool {
    // A tool resets a group by committing without being a member.
    if let Request::OffsetCommit(commit) = request {
        return commit.member_id.is_empty();
    }
    !matches!(
        request.key(),
        ApiKey::Produce
            | ApiKey::Fetch
            | ApiKey::ShareFetch
            | ApiKey::ShareAcknowledge
            | ApiKey::ListOffsets
            | ApiKey::Metadata
            | ApiKey::OffsetForLeaderEpoch
            | ApiKey::OffsetFetch
            | ApiKey::JoinGroup
            | ApiKey::SyncGroup
            | ApiKey::Heartbeat
            | ApiKey::ConsumerGroupHeartbeat
            | ApiKey::ShareGroupHeartbeat
            | ApiKey::InitProducerId
            | ApiKey::AddPartitionsToTxn
            | ApiKey::AddOffsetsToTxn
            | ApiKey::TxnOffsetCommit
            | ApiKey::EndTxn
    )
}

pub(super) fn is_denial(error: &ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::TopicAuthorizationFailed
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::TransactionalIdAuthorizationFailed
    )
}
