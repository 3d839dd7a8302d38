//! Administration of users and ACL grants, and creation of the configured users at startup.
//!
//! Passwords never reach this module. The edge hashes them first.

mod list;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::{self as cluster_state, Grant, PasswordHash, Refusal, UserName};
use types::{Instant, limits};
use wire::Reason;

use crate::api::action::{Action, LogEvent, Reply};
use crate::api::event::{AclGrant, RequestId, UserRequest};
use crate::auth::{Operation, Role, Session};
use crate::metadata::ProposalFailure;
use crate::node::cluster_events::{ClusterEvent, Continuation, Error};
use crate::node::{Context, Node};

/// How long startup waits for the seed users to be created.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);

/// Progress of creating the seed users.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seeding {
    pending: usize,
    /// When the node starts serving even if some are still pending.
    pub(crate) deadline: Instant,
}

impl Node {
    /// Authorizes and handles a user administration request.
    pub(crate) fn handle_user_request(&mut self, id: RequestId, session: &Session, request: UserRequest) {
        let is_allowed = if matches!(request, UserRequest::ChangeOwnPassword { .. }) {
            self.session_user(session).is_some()
        } else {
            self.has_role(session, Role::Admin)
        };
        if !is_allowed {
            return self.ctx.reply(id, Reply::Failed(Reason::PermissionDenied));
        }
        if let Err(reason) = self.dispatch_user_request(id, session, request) {
            self.ctx.reply(id, Reply::Failed(reason));
        }
    }

    fn dispatch_user_request(
        &mut self,
        id: RequestId,
        session: &Session,
        request: UserRequest,
    ) -> Result<(), Reason> {
        match request {
            UserRequest::CheckAdmin => self.ctx.reply(id, Reply::Done),
            UserRequest::Create { username, hash, permissions } => {
                let (username, hash) = (new_user_name(username)?, parse_hash(&hash)?);
                self.ctx.create_user(username, hash, permissions, None, Continuation::User(id));
            }
            UserRequest::Import { username, hash, permissions, role } => {
                let (username, hash) = (new_user_name(username)?, parse_hash(&hash)?);
                self.ctx.create_user(username, hash, permissions, parse_role(role)?, Continuation::User(id));
            }
            UserRequest::ChangeOwnPassword { hash } => {
                let username = Bytes::copy_from_slice(session.user.as_bytes());
                self.ctx.change_password(id, Some(Arc::clone(&session.user)), username, parse_hash(&hash)?);
            }
            UserRequest::SetPermissions { username, permissions } => {
                self.ctx.set_permissions(id, username, permissions)
            }
            UserRequest::Describe { from, max } => self.ctx.reply(id, self.ctx.user_details(&from, max)),
            UserRequest::Delete { username } => self.ctx.delete_user(id, username),
            UserRequest::ChangePassword { username, hash } => {
                let own_user = (username == session.user.as_bytes()).then(|| Arc::clone(&session.user));
                self.ctx.change_password(id, own_user, username, parse_hash(&hash)?);
            }
            UserRequest::SetRole { username, role } => self.ctx.set_role(id, username, parse_role(role)?),
            UserRequest::List => {
                let users = self.ctx.all_users(list::user_bytes)?;
                self.ctx.reply(id, Reply::Users(users));
            }
            UserRequest::ListRoles => {
                let users = self.ctx.all_users(list::user_and_role_bytes)?;
                self.ctx.reply(id, Reply::UsersAndRoles(users));
            }
            UserRequest::ListPage { after, max } => {
                let (users, more) = self.ctx.user_page(after.as_deref(), max);
                self.ctx.reply(id, Reply::UserPage(users, more));
            }
            UserRequest::Grant(acl) => self.ctx.grant(id, parse_grant(acl)?),
            UserRequest::Revoke(acl) => self.ctx.revoke(id, parse_grant(acl)?),
            UserRequest::ListGrants { username } => {
                let grants = self.ctx.acl_grants_of(&username)?;
                self.ctx.reply(id, Reply::AclGrants(grants));
            }
            UserRequest::Unlock { username, address } => {
                UserName::new(&username).map_err(|_| Reason::InvalidUsername)?;
                let address = address.map(|address| Bytes::copy_from_slice(address.as_bytes()));
                self.ctx.unlock(id, username, address);
            }
        }
        Ok(())
    }

    /// Dispatches an event from the cluster Raft group.
    pub(crate) fn on_cluster_event(&mut self, event: ClusterEvent) {
        match event {
            ClusterEvent::AccessChanged => self.reauthorize_consumers(),
            ClusterEvent::SessionsRevoked { user, revision } => {
                // Before the node serves there are no sessions, and this event comes from log replay.
                if self.is_serving() {
                    self.ctx.out.push(Action::SessionsRevoked { user, revision: revision.0 });
                }
            }
            ClusterEvent::ProposalCompleted { continuation, result } => match continuation {
                Continuation::User(id) => self.reply_done_or_failed(id, result.map_err(user_error_reason)),
                Continuation::Password { id, own_user } => {
                    self.on_password_change_result(id, own_user, result)
                }
                Continuation::Acl(id) | Continuation::Policy(id) => {
                    self.reply_done_or_failed(id, result.map_err(cluster_error_reason))
                }
                Continuation::Unlock(id) => self.on_unlock_result(id, result),
                Continuation::Seed(user) => self.on_seed_user_result(user, result),
                Continuation::LoginFailed { id, user, address } => {
                    self.on_login_failure_recorded(id, user, address, result)
                }
                Continuation::LoggedIn { id, session } => self.on_login_success_recorded(id, session, result),
                // A failure is retried by the next periodic check.
                Continuation::ExpireLockouts | Continuation::PurgePolicy => {}
                Continuation::ChangeNode(change) => self.on_node_change_result(*change, result),
                Continuation::Flag(id) => self.on_enable_flag_result(id, result),
                Continuation::Upgrade(step) => {
                    crate::control::upgrade::on_result(&mut self.ctx, step, result)
                }
                Continuation::Control(proposal) => self.on_control_proposal_result(proposal, result),
            },
        }
    }

    fn reply_done_or_failed(&mut self, id: RequestId, result: Result<cluster_state::Reply, Reason>) {
        self.ctx.reply(id, result.map_or_else(Reply::Failed, |_| Reply::Done));
    }

    fn on_unlock_result(&mut self, id: RequestId, result: Result<cluster_state::Reply, Error>) {
        let reply = match result {
            Ok(cluster_state::Reply::LockoutsCleared { addresses }) => {
                Reply::Unlocked(u32::try_from(addresses).unwrap_or(u32::MAX))
            }
            Ok(_) => Reply::Unlocked(0),
            Err(error) => Reply::Failed(cluster_error_reason(error)),
        };
        self.ctx.reply(id, reply);
    }

    /// A user who changes their own password keeps the current session. Their other sessions are revoked
    /// next.
    fn on_password_change_result(
        &mut self,
        id: RequestId,
        own_user: Option<Arc<str>>,
        result: Result<cluster_state::Reply, Error>,
    ) {
        if let (Some(user), Ok(cluster_state::Reply::PasswordChanged { revision, .. })) = (own_user, &result)
        {
            let session = Session { user, revision: revision.0, uses_role: false };
            self.streams.renew_session(id.connection, &session);
            self.ctx.out.push(Action::SessionRenewed { connection: id.connection, session });
        }
        self.reply_done_or_failed(id, result.map_err(user_error_reason));
    }

    /// Creates the missing seed users. Called once the cluster metadata has recovered.
    pub(crate) fn seed_users(&mut self) {
        let cluster = self.ctx.meta.cluster();
        let missing = |seed: &crate::SeedUser| cluster.user(&seed.name).is_none();
        let seeds: Vec<_> = self.ctx.config.seed_users.iter().filter(|seed| missing(seed)).cloned().collect();
        let deadline = self.ctx.now.plus(SEED_TIMEOUT);
        self.seeding = Some(Seeding { pending: seeds.len(), deadline });
        for seed in seeds {
            let continuation = Continuation::Seed(Arc::clone(&seed.name));
            match PasswordHash::new(seed.hash.as_bytes()) {
                Ok(hash) => {
                    let name = Bytes::copy_from_slice(seed.name.as_bytes());
                    self.ctx.create_user(name, hash, seed.permissions, None, continuation);
                }
                Err(_) => self.fail_seed_user(&seed.name, "its password hash is not a PHC string"),
            }
        }
    }

    fn on_seed_user_result(&mut self, user: Arc<str>, result: Result<cluster_state::Reply, Error>) {
        match result {
            Ok(_) => {
                self.ctx.out.push(Action::UserSeeded { user });
                self.finish_seed_user();
            }
            // Another node created the user first.
            Err(Error::Refused(Refusal::UserExists)) => self.finish_seed_user(),
            Err(Error::Refused(refusal)) => self.fail_seed_user(&user, &refusal.to_string()),
            Err(Error::Lost(_)) => self.fail_seed_user(&user, "the user store did not commit"),
        }
    }

    fn fail_seed_user(&mut self, user: &str, reason: &str) {
        self.ctx.log(LogEvent::SeedFailed { detail: format!("{user}: {reason}") });
        self.finish_seed_user();
    }

    fn finish_seed_user(&mut self) {
        if let Some(seeding) = &mut self.seeding {
            seeding.pending = seeding.pending.saturating_sub(1);
        }
    }

    /// Whether seeding has finished or timed out.
    pub(crate) fn is_seeded(&mut self) -> bool {
        let Some(seeding) = self.seeding else { return false };
        if seeding.pending > 0 && seeding.deadline > self.ctx.now {
            return false;
        }
        if seeding.pending > 0 {
            let detail = format!("timed out while creating {} seed users", seeding.pending);
            self.ctx.log(LogEvent::SeedFailed { detail });
        }
        self.seeding = Some(Seeding { pending: 0, ..seeding });
        true
    }
}

impl Context {
    /// A session for `user` at its current revision.
    pub(crate) fn session_of(&self, user: &str) -> Option<Session> {
        let (name, user) = (user, self.meta.cluster().user(user)?);
        Some(Session { user: name.into(), revision: user.revision.0, uses_role: false })
    }
}

fn new_user_name(name: Bytes) -> Result<Bytes, Reason> {
    types::name::is_valid(&name, limits::USER_NAME_BYTES_MAX).then_some(name).ok_or(Reason::InvalidUsername)
}

/// The edge produced or checked this hash, so anything but a PHC string is a bug.
fn parse_hash(hash: &str) -> Result<PasswordHash, Reason> {
    PasswordHash::new(hash.as_bytes()).map_err(|_| Reason::InternalError)
}

fn parse_grant(acl: AclGrant) -> Result<Grant, Reason> {
    let operation = match &acl.operation[..] {
        b"produce" => Operation::Produce,
        b"consume" => Operation::Consume,
        b"group" => Operation::Group,
        _ => return Err(Reason::InvalidOperation),
    };
    Ok(Grant { user: acl.username, operation, pattern: acl.pattern })
}

fn parse_role(role: Option<Bytes>) -> Result<Option<Role>, Reason> {
    match role.as_deref() {
        None => Ok(None),
        Some(b"viewer") => Ok(Some(Role::Viewer)),
        Some(b"operator") => Ok(Some(Role::Operator)),
        Some(b"admin") => Ok(Some(Role::Admin)),
        Some(_) => Err(Reason::InvalidRole),
    }
}

fn user_error_reason(error: Error) -> Reason {
    match error {
        Error::Refused(refusal) => refusal_reason(refusal),
        Error::Lost(ProposalFailure::NotCommitted | ProposalFailure::Unknown) => Reason::PersistFailed,
    }
}

pub(crate) fn cluster_error_reason(error: Error) -> Reason {
    match error {
        Error::Refused(refusal) => refusal_reason(refusal),
        Error::Lost(ProposalFailure::NotCommitted) => Reason::Unavailable,
        Error::Lost(ProposalFailure::Unknown) => Reason::Timeout,
    }
}

/// Maps a refusal to its wire reason.
pub(crate) fn refusal_reason(refusal: Refusal) -> Reason {
    match refusal {
        Refusal::InvalidUserName => Reason::InvalidUsername,
        Refusal::UserExists => Reason::UserExists,
        Refusal::NoSuchUser => Reason::UserNotFound,
        Refusal::InvalidPattern => Reason::InvalidAcl,
        // The operator has to delete some first.
        Refusal::TooManyUsers | Refusal::TooManyGrants | Refusal::TooManyPolicies => Reason::Overloaded,
        Refusal::UnsupportedVersion => Reason::Unavailable,
        Refusal::UnknownCommand => Reason::UpgradePending,
        Refusal::InvalidPolicy => Reason::InvalidPolicy,
        Refusal::InvalidFlag => Reason::InvalidFlag,
        Refusal::FlagUnsupported | Refusal::CapabilitiesChanged => Reason::FlagUnsupported,
        Refusal::NoSuchPolicy => Reason::NoSuchPolicy,
        Refusal::InvalidCommand | Refusal::AlreadyApplied | Refusal::InvalidAddress => Reason::InternalError,
        Refusal::NodeRemoved | Refusal::NoSuchNode => Reason::NoSuchNode,
        Refusal::LastNode => Reason::LastNode,
        Refusal::NotDrained => Reason::NodeNotDrained,
        // The node list changed again during the retry.
        Refusal::StaleRevision => Reason::Unavailable,
        // These apply only to commands that clients cannot send.
        Refusal::InvalidNode
        | Refusal::NodeExists
        | Refusal::NodeNameTaken
        | Refusal::TooManyNodes
        | Refusal::StaleIncarnation
        | Refusal::AlreadySeeded
        | Refusal::NoTopology
        | Refusal::StaleRing
        | Refusal::StaleFence
        | Refusal::ChangePending
        | Refusal::NothingPending
        | Refusal::TokenTaken
        | Refusal::NoSuchVnode
        | Refusal::LastVnode
        | Refusal::TooManyVnodes
        | Refusal::InvalidReplicaSet
        | Refusal::TooManyFlags => Reason::InternalError,
    }
}
