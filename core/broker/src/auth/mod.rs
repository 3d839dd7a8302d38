//! Logins, permission checks, and the creation of the configured users at startup.
//!
//! Users, grants and lockouts live in the cluster metadata, so the checks are free functions. Owners with
//! long-running requests repeat them on `AccessChanged`.

mod access;
mod login;

use std::sync::Arc;
use std::time::Duration;

use metadata::cluster::{Command, CreateUser, PasswordHash, Refusal};
use types::Instant;

use crate::api::action::{Action, LogEvent};
use crate::api::reply::Reply;
use crate::context::Context;
use crate::metadata::cluster_error_reason;
use crate::runtime::tags::auth::AuthProposal;
use crate::runtime::tags::{ClusterProposal, Timer};
use crate::runtime::{ClusterResult, InternalEvent, ProposalError};

pub(crate) use access::{
    can_access_topic, can_consume, can_describe_group, can_manage_group, has_role, is_authorized, user_info,
};
pub(crate) use login::{locked_users, login};

/// How long startup waits for the seed users to be created.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);
const LOCKOUT_SWEEP_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Auth {
    seeds_pending: usize,
    /// When the node serves even if seed users are pending. `None` until the cluster metadata has recovered.
    seed_deadline: Option<Instant>,
}

impl Auth {
    pub(crate) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        match event {
            InternalEvent::ClusterRecovered => self.seed_users(ctx),
            InternalEvent::Serving => ctx.rt.after(Duration::ZERO, Timer::Auth),
            // Before the node serves there are no sessions, and this event comes from log replay.
            InternalEvent::SessionsRevoked { user, revision } if ctx.rt.is_serving() => {
                ctx.rt.out.push(Action::SessionsRevoked { user: Arc::clone(user), revision: revision.0 });
            }
            _ => {}
        }
    }

    /// Removes expired lockouts. Before the node serves, the timer only wakes it at the seed deadline.
    pub(crate) fn on_timer(&self, ctx: &mut Context) {
        if !ctx.rt.is_serving() {
            return;
        }
        ctx.rt.after(LOCKOUT_SWEEP_INTERVAL, Timer::Auth);
        if ctx.meta.cluster().has_expired_lockouts(ctx.rt.wall) {
            ctx.propose_cluster(&Command::ExpireLockouts { at: ctx.rt.wall }, ClusterProposal::Ignore);
        }
    }

    pub(crate) fn on_cluster_proposal(
        &mut self,
        ctx: &mut Context,
        tag: AuthProposal,
        result: ClusterResult,
    ) {
        match tag {
            AuthProposal::Seed(user) => self.on_seed_result(ctx, user, result),
            AuthProposal::LoginFailed { id, user, address } => {
                login::on_failure_recorded(ctx, id, user, address, result)
            }
            AuthProposal::LoggedIn { id, session } => {
                let result = result.map_err(cluster_error_reason);
                ctx.reply(id, result.map_or_else(Reply::Failed, |_| Reply::Authenticated(session)));
            }
        }
    }

    /// Whether seeding has finished or timed out.
    pub(crate) fn is_seeded(&mut self, ctx: &mut Context) -> bool {
        let Some(deadline) = self.seed_deadline else { return false };
        if self.seeds_pending > 0 && deadline <= ctx.rt.now {
            let pending = std::mem::take(&mut self.seeds_pending);
            ctx.log(LogEvent::SeedFailed {
                detail: format!("timed out while creating {pending} seed users"),
            });
        }
        self.seeds_pending == 0
    }

    fn seed_users(&mut self, ctx: &mut Context) {
        self.seed_deadline = Some(ctx.rt.now.plus(SEED_TIMEOUT));
        ctx.rt.after(SEED_TIMEOUT, Timer::Auth);
        let mut seeds = ctx.rt.config.seed_users.to_vec();
        seeds.retain(|seed| ctx.meta.cluster().user(&seed.name).is_none());
        for seed in seeds {
            let Ok(hash) = PasswordHash::new(seed.hash.as_bytes()) else {
                log_seed_failure(ctx, &seed.name, "its password hash is not a PHC string");
                continue;
            };
            let (user, permissions) = (seed.name.to_string().into(), seed.permissions);
            let create = CreateUser { user, hash, permissions, role: None, at: ctx.rt.wall };
            ctx.propose_cluster(&Command::CreateUser(create), AuthProposal::Seed(seed.name));
            self.seeds_pending += 1;
        }
    }

    fn on_seed_result(&mut self, ctx: &mut Context, user: Arc<str>, result: ClusterResult) {
        // The result may come after the deadline.
        self.seeds_pending = self.seeds_pending.saturating_sub(1);
        match result {
            Ok(_) => ctx.rt.out.push(Action::UserSeeded { user }),
            // Another node created the user first.
            Err(ProposalError::Refused(Refusal::UserExists)) => {}
            Err(ProposalError::Refused(refusal)) => log_seed_failure(ctx, &user, &refusal.to_string()),
            Err(ProposalError::Lost(_)) => log_seed_failure(ctx, &user, "the user store did not commit"),
        }
    }
}

fn log_seed_failure(ctx: &mut Context, user: &str, reason: &str) {
    ctx.log(LogEvent::SeedFailed { detail: format!("{user}: {reason}") });
}
