//! Admin requests that list and change quotas, and the quota on creating and deleting partitions.

use std::time::Duration;

use metadata::cluster::{Command, Scope};
use types::Codec;
use types::quota::{Entity, Kind};
use types::settings::Changes;
use wire::request::SettingChanges;
use wire::{Payload, Reason};

use super::settings::lossy;
use super::{Outcome, propose_cluster, ready};
use crate::api::event::RequestId;
use crate::api::session::Session;
use crate::budget::Meter;
use crate::context::Context;
use crate::runtime::tags::admin::ClusterChange;

/// A response's correlation id and status.
const HEADER_BYTES: usize = 6;

pub(crate) fn list(ctx: &Context) -> Outcome {
    let quotas = ctx.meta.cluster().quotas();
    if HEADER_BYTES + quotas.encoded_len() > ctx.rt.config.frame_bytes_max {
        return Err(Reason::Unsupported);
    }
    ready(Payload::Quotas(quotas.clone()))
}

pub(crate) fn set(
    ctx: &mut Context,
    id: RequestId,
    entity: Entity,
    rates: &SettingChanges,
    dry_run: bool,
) -> Outcome {
    let changes: Changes =
        rates.0.iter().map(|(name, rate)| (lossy(name), rate.as_ref().map(lossy))).collect();
    if changes.len() < rates.0.len() || ctx.meta.cluster().quotas().changed(&entity, changes.clone()).is_err()
    {
        return Err(Reason::InvalidQuota);
    }
    if dry_run {
        return ready(Payload::Empty);
    }
    propose_cluster(
        ctx,
        id,
        &Command::Configure { scope: Scope::Quota(entity), changes },
        ClusterChange::Plain,
    )
}

/// The partitions that clients have recently created or deleted through this node.
#[derive(Debug)]
pub(super) struct Mutations(Meter);

impl Default for Mutations {
    fn default() -> Self {
        Self(Meter::new(Kind::Mutations))
    }
}

impl Mutations {
    /// Counts a valid request, or refuses it because earlier ones have used up the quota.
    pub(super) fn admit(
        &mut self,
        ctx: &Context,
        session: &Session,
        partitions: usize,
    ) -> Result<(), Reason> {
        let limit = ctx.meta.cluster().quotas().limit(&session.client(), Kind::Mutations);
        let Some(limit) = limit else { return Ok(()) };
        if !session.may_overdraw && !self.0.delay(&limit, ctx.rt.now).is_zero() {
            return Err(Reason::RateLimited);
        }
        self.0.record(&limit, partitions as f64, ctx.rt.now);
        Ok(())
    }

    /// How long the session's requests will be refused.
    pub(super) fn delay(&self, ctx: &Context, session: &Session) -> Duration {
        let limit = ctx.meta.cluster().quotas().limit(&session.client(), Kind::Mutations);
        limit.map_or(Duration::ZERO, |limit| self.0.delay(&limit, ctx.rt.now))
    }
}
