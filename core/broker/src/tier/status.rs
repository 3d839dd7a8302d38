//! Reports the state of tiered storage from the metadata and from each node, without asking the location.

use std::time::Duration;

use futures_util::future::join_all;
use metadata::cluster::TierState as State;
use metadata::vnode::Vnode;
use types::collections::SharedSort;
use types::{Codec, NodeId, TopicId, WallTime};
use wire::tier_status::{Backup, NodeStatus, Status, TierState};
use wire::{Payload, Reason};

use super::{JobContext, Tier};
use crate::api::event::RequestId;
use crate::context::Context;
use crate::jobs::calls::Call;

const QUERIES_MAX: usize = 64;
/// Short, because the operator waits for a node that hangs.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Codec)]
pub(super) struct AskStatus {}

impl Call for AskStatus {
    const KIND: u8 = 50;
    type Host = Tier;
    type Reply = NodeStatus;

    async fn serve(self, job: &JobContext) -> NodeStatus {
        job.with(|ctx| of_node(ctx)).await
    }
}

impl Tier {
    /// Replies to `id`.
    pub(crate) fn report_status(&mut self, ctx: &mut Context, id: RequestId) {
        // Without a location, a peer may run a release that does not know the request.
        if ctx.meta.cluster().tier().location().is_none() {
            return reply(ctx, id, Vec::new());
        }
        if self.state.status_queries >= QUERIES_MAX {
            return ctx.reply(id, Err::<Payload, _>(Reason::Overloaded));
        }
        self.state.status_queries += 1;
        let (nodes, names): (Vec<NodeId>, Vec<String>) =
            ctx.meta.cluster().nodes().map(|(node, row)| (node, row.name.as_str().to_owned())).unzip();
        self.spawn(move |job| async move {
            let answers =
                join_all(nodes.into_iter().map(|node| job.call(node, AskStatus {}, NODE_TIMEOUT))).await;
            job.with_env(move |env| {
                env.state.status_queries -= 1;
                reply(env.ctx, id, names.into_iter().zip(answers).collect());
            })
            .await;
        });
    }
}

fn reply(ctx: &mut Context, id: RequestId, mut nodes: Vec<(String, Option<NodeStatus>)>) {
    nodes.shared_sort_by(|a, b| a.0.cmp(&b.0));
    let vnodes =
        if nodes.is_empty() { 0 } else { u32::try_from(ctx.meta.all_vnodes().len()).unwrap_or(u32::MAX) };
    let uncounted_vnodes = nodes
        .iter()
        .filter_map(|(_, node)| Some(node.as_ref()?.led_vnodes))
        .fold(vnodes, u32::saturating_sub);
    let status = Status { nodes, uncounted_vnodes, ..of_cluster(ctx) };
    ctx.reply(id, Payload::TierStatus(Box::new(status)));
}

/// The status without its nodes.
pub(crate) fn of_cluster(ctx: &Context) -> Status {
    let tier = ctx.meta.cluster().tier();
    let age_ms = |at: WallTime| ctx.rt.wall.0.saturating_sub(at.0);
    // The last backups are kept however short that period is.
    let kept =
        ctx.rt.config.settings().kept_period.max(ctx.rt.config.settings().backup_interval.saturating_mul(3));
    let erasure = ctx.rt.config.settings().erase_rewrite.saturating_add(kept.saturating_mul(2));
    let backup_interval_ms =
        u64::try_from(ctx.rt.config.settings().backup_interval.as_millis()).unwrap_or(u64::MAX);
    let rounds_ahead =
        tier.last_sweep.map_or(0, |sweep| sweep.highest_round.saturating_sub(tier.next_round()));
    Status {
        location: tier.location().map(str::to_owned),
        state: match tier.state {
            State::Off => TierState::Off,
            State::Owner => TierState::Owner,
            State::Fenced => TierState::Fenced,
            State::Claiming | State::TakingOver => TierState::TakingOver,
            State::Closing => TierState::Disabling,
        },
        next_round: tier.next_round(),
        backup_interval_ms,
        last_backup: tier.last.map(|it| Backup {
            round: it.round,
            age_ms: age_ms(it.at),
            oldest_topic_age_ms: age_ms(tier.times.as_ref().map_or(it.at, |times| times.oldest())),
            behind: it.behind,
            kept: it.kept,
        }),
        backup_error: tier.round_error.clone(),
        pinned: tier.pinned.iter().copied().collect(),
        protected: tier.protected.iter().copied().collect(),
        without_delete: tier.without_delete,
        sweep_age_ms: tier.last_sweep.map(|it| age_ms(it.at)),
        sweep_error: tier.sweep_error.clone(),
        missing_objects: tier.last_sweep.map_or(0, |it| it.missing),
        erasure_ms: u64::try_from(erasure.as_millis()).unwrap_or(u64::MAX),
        spared_ms: rounds_ahead.saturating_mul(backup_interval_ms),
        overdue_packs: tier.last_sweep.map_or(0, |sweep| sweep.overdue_packs),
        is_clock_in_doubt: tier.last.is_some_and(|last| ctx.rt.confirmed_age_ms(last.at).is_none()),
        ..Status::default()
    }
}

/// The last backup has all the topic's records that are older than this. `None` if the topic has no backups.
pub(crate) fn backup_age_ms(ctx: &Context, state: &Vnode, topic: TopicId) -> Option<u64> {
    let time = ctx.meta.cluster().tier().times.as_ref()?.of(topic)?;
    let is_tiered = ctx.meta.config_of(state.stored(topic)?).tier.value;
    is_tiered.then_some(ctx.rt.wall.0.saturating_sub(time.0))
}

/// Visits no segment.
pub(crate) fn of_node(ctx: &Context) -> NodeStatus {
    let stats = &ctx.rt.tier_stats;
    let has_location = ctx.meta.cluster().tier().location().is_some();
    let [puts, gets, lists, deletes] = stats.requests.each_ref().map(|it| it.sent);
    let mut node = NodeStatus {
        backlog_bytes: if has_location { stats.backlog_bytes } else { 0 },
        untiered_topics: stats.untiered_topics,
        unerased_ranges: stats.unerased_ranges,
        error: stats
            .error(ctx.rt.now, ctx.rt.config.settings().backup_interval)
            .filter(|_| has_location)
            .map(str::to_owned),
        full_in_ms: stats.full_in_ms(ctx.rt.now),
        puts,
        gets,
        lists,
        deletes,
        failed: stats.requests.iter().map(|it| it.failed).sum(),
        damaged: stats.damaged,
        ..NodeStatus::default()
    };
    for vnode in ctx.meta.all_vnodes().into_iter().filter(|vnode| ctx.raft.is_ready_leader(*vnode)) {
        let rows = ctx.meta.vnode_state(vnode);
        node.led_vnodes += 1;
        node.local_bytes = node.local_bytes.saturating_add(rows.all_tier_totals().local_bytes);
        node.remote_bytes = node.remote_bytes.saturating_add(rows.all_tier_totals().remote_bytes);
        for totals in rows.trash().map(|(_, topic)| rows.tier_totals(topic)) {
            node.trash_topics += 1;
            node.trash_bytes =
                node.trash_bytes.saturating_add(totals.remote_bytes).saturating_add(totals.pending_bytes);
        }
    }
    node
}
