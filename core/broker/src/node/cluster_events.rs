//! Proposes user, ACL and lockout changes to the cluster Raft group and turns the outcomes into events.
//!
//! Authorization is checked in `users`, and the login flow is in `login`.

use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use metadata::cluster::{
    Attempt, Command, CreateUser, Grant, LockoutRules, PasswordHash, Refusal, Reply, Role, UserRevision,
};

use crate::api::action::Credentials;
use crate::api::event::RequestId;
use crate::auth::{Permissions, Session};
use crate::metadata::{Outcome, ProposalFailure};
use crate::node::Context;

/// Default lockout rules: five failures lock for five minutes, and repeated lockouts last progressively
/// longer.
pub(crate) const LOCKOUT_RULES: LockoutRules = LockoutRules {
    attempts_max: NonZeroU32::new(5).expect("five is not zero"),
    duration_ms: 300_000,
    progressive: true,
    retention_ms: 3_600_000,
};

/// Identifies what to resume when a proposal completes.
#[derive(Debug)]
pub(crate) enum Continuation {
    /// A request that changes a user.
    User(RequestId),
    /// A password change. `own_user` is set if users are changing their own password.
    Password { id: RequestId, own_user: Option<Arc<str>> },
    /// A request that grants or revokes an ACL entry.
    Acl(RequestId),
    /// A request that defines or removes a storage policy.
    Policy(RequestId),
    /// A request that clears a lockout.
    Unlock(RequestId),
    /// Creation of a seed user at startup.
    Seed(Arc<str>),
    /// A login that failed.
    LoginFailed { id: RequestId, user: Arc<str>, address: Arc<str> },
    /// A successful login that resets the failure count.
    LoggedIn { id: RequestId, session: Session },
    /// Periodic lockout expiry. No client is waiting.
    ExpireLockouts,
    /// Removal of a deleted policy that no topic uses. No client is waiting.
    PurgePolicy,
    /// A request that drains, undrains or removes a node.
    ChangeNode(Box<crate::control::PendingNodeChange>),
    /// A request that enables a feature flag.
    Flag(RequestId),
    /// A step towards a higher machine version.
    Upgrade(crate::control::upgrade::UpgradeProposal),
    /// A step of this node's control loop.
    Control(crate::control::ControlProposal),
}

/// Why a proposal to the cluster Raft group failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Error {
    Refused(Refusal),
    Lost(ProposalFailure),
}

/// An event from the cluster Raft group, delivered in log order.
#[derive(Debug)]
pub(crate) enum ClusterEvent {
    /// A proposal made by this node succeeded or failed.
    ProposalCompleted { continuation: Continuation, result: Result<Reply, Error> },
    /// The user's sessions older than `revision` are invalid. Emitted on every node.
    SessionsRevoked { user: Arc<str>, revision: UserRevision },
    /// A user may have lost access to a topic or consumer group. Emitted on every node.
    AccessChanged,
}

/// Converts an outcome into events. The proposer's completion precedes any session revocation.
pub(crate) fn events_from_outcome(
    outcome: Outcome<Reply, Continuation>,
) -> Vec<crate::metadata::MetadataEvent> {
    use crate::metadata::MetadataEvent as Event;
    match outcome {
        Outcome::Applied { reply, continuation } => {
            let revoked = revoked_sessions(&reply);
            let changed = matches!(
                reply,
                Reply::UserChanged | Reply::UserDeleted { .. } | Reply::Granted | Reply::Revoked
            );
            let changed = changed.then_some(ClusterEvent::AccessChanged);
            let result =
                if let Reply::Refused(refusal) = reply { Err(Error::Refused(refusal)) } else { Ok(reply) };
            let done =
                continuation.map(|continuation| ClusterEvent::ProposalCompleted { continuation, result });
            done.into_iter().chain(revoked).chain(changed).map(Event::Cluster).collect()
        }
        Outcome::Failed { continuation, failure } => {
            vec![Event::Cluster(ClusterEvent::ProposalCompleted {
                continuation,
                result: Err(Error::Lost(failure)),
            })]
        }
    }
}

fn revoked_sessions(reply: &Reply) -> Option<ClusterEvent> {
    match reply {
        Reply::UserDeleted { user: Some(user), revision } | Reply::PasswordChanged { user, revision } => {
            Some(ClusterEvent::SessionsRevoked { user: user.shared(), revision: *revision })
        }
        Reply::UserDeleted { user: None, .. }
        | Reply::UserCreated { .. }
        | Reply::UserChanged
        | Reply::Granted
        | Reply::Revoked
        | Reply::FailureRecorded { .. }
        | Reply::LockoutsCleared { .. }
        | Reply::LockoutsExpired { .. }
        | Reply::PolicyDefined
        | Reply::PolicyDeleted
        | Reply::NodesChanged(_)
        | Reply::RingChanged { .. }
        | Reply::LeaseGranted(_)
        | Reply::LeaseHeld { .. }
        | Reply::LeaseReleased
        | Reply::FlagEnabled
        | Reply::Upgraded(_)
        | Reply::Refused(_) => None,
    }
}

/// Proposals to the cluster Raft group.
impl Context {
    pub(crate) fn create_user(
        &mut self,
        user: Bytes,
        hash: PasswordHash,
        permissions: Permissions,
        role: Option<Role>,
        continuation: Continuation,
    ) {
        let create = CreateUser { user, hash, permissions, role, at: self.wall };
        self.propose_cluster(&Command::CreateUser(create), continuation);
    }

    pub(crate) fn delete_user(&mut self, id: RequestId, user: Bytes) {
        self.propose_cluster(&Command::DeleteUser { user }, Continuation::User(id));
    }

    pub(crate) fn change_password(
        &mut self,
        id: RequestId,
        own_user: Option<Arc<str>>,
        user: Bytes,
        hash: PasswordHash,
    ) {
        let continuation = Continuation::Password { id, own_user };
        self.propose_cluster(&Command::ChangePassword { user, hash, at: self.wall }, continuation);
    }

    pub(crate) fn set_permissions(&mut self, id: RequestId, user: Bytes, permissions: Permissions) {
        let command = Command::SetPermissions { user, permissions, at: self.wall };
        self.propose_cluster(&command, Continuation::User(id));
    }

    pub(crate) fn set_role(&mut self, id: RequestId, user: Bytes, role: Option<Role>) {
        self.propose_cluster(&Command::SetRole { user, role, at: self.wall }, Continuation::User(id));
    }

    pub(crate) fn grant(&mut self, id: RequestId, grant: Grant) {
        self.propose_cluster(&Command::Grant(grant), Continuation::Acl(id));
    }

    pub(crate) fn revoke(&mut self, id: RequestId, grant: Grant) {
        self.propose_cluster(&Command::Revoke(grant), Continuation::Acl(id));
    }

    pub(crate) fn unlock(&mut self, id: RequestId, user: Bytes, address: Option<Bytes>) {
        self.propose_cluster(&Command::Unlock { user, address }, Continuation::Unlock(id));
    }

    pub(crate) fn record_failure(&mut self, id: RequestId, user: Arc<str>, address: Arc<str>) {
        let attempt = Attempt { user: to_bytes(&user), address: to_bytes(&address), at: self.wall };
        let rules = self.config.lockout;
        let continuation = Continuation::LoginFailed { id, user, address };
        self.propose_cluster(&Command::RecordFailure { attempt, rules }, continuation);
    }

    pub(crate) fn record_success(&mut self, id: RequestId, session: Session, address: &str) {
        let command = Command::RecordSuccess { user: to_bytes(&session.user), address: to_bytes(address) };
        self.propose_cluster(&command, Continuation::LoggedIn { id, session });
    }

    pub(crate) fn expire_lockouts(&mut self) {
        self.propose_cluster(&Command::ExpireLockouts { at: self.wall }, Continuation::ExpireLockouts);
    }

    /// Looks up a user's credentials. An unknown user has no hash and revision 0.
    pub(crate) fn credentials(&self, user: &str, locked: bool) -> Credentials {
        match self.meta.cluster().user(user) {
            Some(user) => Credentials { hash: Some(user.hash.shared()), revision: user.revision.0, locked },
            None => Credentials { hash: None, revision: 0, locked },
        }
    }
}

fn to_bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
