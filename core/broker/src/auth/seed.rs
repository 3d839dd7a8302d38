//! Creates the configured default users at startup.
//!
//! A new cluster changes its Raft members and leader just when its nodes propose these users, so proposals
//! get lost. A node retries each user until it exists, even after startup has stopped waiting for it.

use std::sync::Arc;
use std::time::Duration;

use metadata::cluster::scram::without_verifiers;
use metadata::cluster::{Command, CreateUser, PasswordHash, Permissions, Refusal};
use types::Instant;
use wire::Reason;

use crate::api::action::{Action, LogEvent};
use crate::api::config::SeedUser;
use crate::context::Context;
use crate::runtime::tags::Timer;
use crate::runtime::tags::auth::AuthProposal;
use crate::runtime::{ClusterResult, ProposalError};

/// How long startup waits for the users.
const STARTUP_WAIT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct Seeder {
    /// The users that this node has not seen in the metadata yet.
    missing: Vec<SeedUser>,
    in_flight: usize,
    /// When the node serves even if users are missing. `None` until the cluster metadata has recovered.
    deadline: Option<Instant>,
}

impl Seeder {
    pub(super) fn start(&mut self, ctx: &mut Context) {
        self.deadline = Some(ctx.rt.now.plus(STARTUP_WAIT));
        self.missing = ctx.rt.config.seed_users.clone();
        self.missing.retain(|seed| ctx.meta.cluster().user(&seed.name).is_none());
        self.propose_missing(ctx);
    }

    /// Runs on `Timer::SeedUsers`. Proposes nothing until all earlier proposals have completed.
    pub(crate) fn propose_missing(&mut self, ctx: &mut Context) {
        self.remove_existing(ctx);
        if self.missing.is_empty() {
            return;
        }
        ctx.rt.after(RETRY_INTERVAL, Timer::SeedUsers);
        if self.in_flight > 0 {
            return;
        }
        self.missing.retain(|seed| {
            let cluster = ctx.meta.cluster();
            // Without an administrator, nobody else could create a user.
            let is_needed = seed.permissions.admin && !cluster.stored_hashes().any(|it| it.is_administrator);
            if cluster.is_user_deleted(&seed.name) && !is_needed {
                log_failure(ctx, &seed.name, "it was deleted; only `malachi user create` brings it back");
                return false;
            }
            let Ok(hash) = PasswordHash::new(seed.hash.as_bytes()) else {
                log_failure(ctx, &seed.name, "its password hash is not a PHC string");
                return false;
            };
            let user = seed.name.to_string().into();
            let permissions = seed.permissions;
            let create = CreateUser { user, hash, permissions, role: None, at: ctx.rt.wall };
            ctx.propose_cluster(&Command::CreateUser(create), AuthProposal::Seed(Arc::clone(&seed.name)));
            true
        });
        self.in_flight = self.missing.len();
    }

    pub(super) fn on_result(&mut self, ctx: &mut Context, user: &str, result: ClusterResult) {
        self.in_flight -= 1;
        self.remove_existing(ctx);
        match result {
            Err(ProposalError::Lost(_)) => return,
            Ok(_) | Err(ProposalError::Refused(Refusal::UserExists)) => {}
            Err(ProposalError::Refused(refusal)) => log_failure(ctx, user, &refusal.to_string()),
        }
        self.missing.retain(|seed| *seed.name != *user);
    }

    /// Whether startup may finish. Logs a warning if it does so while users are missing.
    pub(crate) fn may_serve(&mut self, ctx: &mut Context) -> bool {
        let Some(deadline) = self.deadline else { return false };
        self.remove_existing(ctx);
        if self.missing.is_empty() {
            return true;
        }
        let is_overdue = deadline <= ctx.rt.now;
        if is_overdue {
            let detail =
                format!("{} user(s) are not committed yet; the node keeps retrying", self.missing.len());
            ctx.log(LogEvent::SeedFailed { detail });
        }
        is_overdue
    }

    /// The salted hash shows whether this node created a user, even if the proposal's outcome is unknown.
    /// The driver must learn of it, because no other node has a password that this one generated.
    fn remove_existing(&mut self, ctx: &mut Context) {
        self.missing.retain(|seed| {
            let Some(user) = ctx.meta.cluster().user(&seed.name) else { return true };
            if without_verifiers(user.hash.as_str()) == without_verifiers(&seed.hash) {
                ctx.rt.out.push(Action::UserSeeded { user: Arc::clone(&seed.name) });
            }
            false
        });
    }
}

/// The next command of [`Login::Reinstate`](crate::api::request::Login::Reinstate). The permission comes last, so that
/// a client with the account's earlier password never has it.
pub(super) fn reinstatement(ctx: &Context, name: &str) -> Result<Command, Reason> {
    let seed =
        ctx.rt.config.seed_users.iter().find(|seed| *seed.name == *name).ok_or(Reason::UserNotFound)?;
    let hash = PasswordHash::new(seed.hash.as_bytes()).map_err(|_| Reason::InternalError)?;
    let user = name.to_owned().into();
    let at = ctx.rt.wall;
    Ok(match ctx.meta.cluster().user(name) {
        None => Command::CreateUser(CreateUser { user, hash, permissions: seed.permissions, role: None, at }),
        Some(row) if row.hash != hash => Command::ChangePassword { user, hash, at },
        Some(row) => {
            let admin = row.permissions.admin || seed.permissions.admin;
            Command::SetPermissions { user, permissions: Permissions { admin, ..row.permissions }, at }
        }
    })
}

fn log_failure(ctx: &mut Context, user: &str, reason: &str) {
    ctx.log(LogEvent::SeedFailed { detail: format!("{user}: {reason}") });
}
