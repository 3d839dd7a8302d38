//! Logins, permission checks, and the creation of the configured users at startup.
//!
//! Users, grants and lockouts live in the cluster metadata, so the checks are free functions. Owners with
//! long-running requests repeat them on `AccessChanged`.

mod access;
mod authorizer;
mod check;
mod declared;
mod login;
mod names;
mod recorded;
mod seed;
mod sign_on;

use std::sync::Arc;
use std::time::Duration;

use metadata::cluster::Command;

use crate::api::action::Action;
use crate::api::reply::Reply;
use crate::context::Context;
use crate::metadata::cluster_error_reason;
use crate::runtime::tags::auth::AuthProposal;
use crate::runtime::tags::{ClusterProposal, Timer};
use crate::runtime::{ClusterResult, InternalEvent};

pub(crate) use access::{
    can_access_topic, can_consume, can_describe_group, describe_user, has_role, is_revoked, lists_group,
    monitors_group, shown_topic_name, user_info,
};
pub(crate) use authorizer::{
    authorize, authorize_any_topic, authorize_every_topic, is_denied, is_granted, monitors, operations,
    topic_patterns,
};
pub(crate) use check::check_access;
pub(crate) use declared::permits;
pub(crate) use login::locked_users;
pub(crate) use recorded::RecordedUser;

const LOCKOUT_SWEEP_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Auth {
    pub(crate) seeder: seed::Seeder,
    pub(crate) logins: login::Logins,
}

impl Auth {
    pub(crate) fn new() -> Self {
        Self { seeder: seed::Seeder::default(), logins: login::Logins::new() }
    }

    pub(crate) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        match event {
            InternalEvent::ClusterRecovered => self.seeder.start(ctx),
            InternalEvent::ClientDisconnected(connection) => self.logins.forget(*connection),
            InternalEvent::Serving => ctx.rt.after(Duration::ZERO, Timer::Auth),
            // Before the node serves there are no sessions, and this event comes from log replay.
            InternalEvent::SessionsRevoked { user, revision } if ctx.rt.is_serving() => {
                ctx.rt.out.push(Action::SessionsRevoked { user: Arc::clone(user), revision: revision.0 });
            }
            _ => {}
        }
    }

    /// Removes expired lockouts.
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
            AuthProposal::Seed(user) => self.seeder.on_result(ctx, &user, result),
            AuthProposal::Reinstate(id) => {
                let result = result.map_err(cluster_error_reason);
                ctx.reply(id, result.map_or_else(Reply::Failed, |_| Reply::DONE));
            }
            AuthProposal::LoginFailed { id, user, address } => {
                login::on_failure_recorded(ctx, id, user, address, result)
            }
            AuthProposal::Provision(id, subject) => sign_on::on_provisioned(ctx, id, &subject, result),
            AuthProposal::LoggedIn { id, session } => {
                let result = result.map_err(cluster_error_reason);
                ctx.reply(id, result.map_or_else(Reply::Failed, |_| Reply::Authenticated(session)));
            }
        }
    }
}
