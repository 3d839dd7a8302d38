//! Runs backup rounds and sweeps on the leader of the cluster Raft group. `export` is the other nodes' side.
//!
//! ```text
//! check ownership ─▶ Begin on each vnode ─▶ Cut, then Export on each node ─▶ commit the nonce ─▶ manifest ─▶ sweep
//! ```
//!
//! Safety needs no single coordinator: of two attempts at one round, only one can create the manifest.
//!
//! The cluster owns the location if it has committed the newest manifest's nonce, and is *fenced* otherwise. A fenced
//! cluster writes `protected/ROUND` for its last manifest, and every sweep keeps what that reaches.
//!
//! Each node writes *packs* of the batches that have no upload yet, the quietest topics first. A topic whose uploads
//! lag is cut at its uploaded prefix. A compacted one keeps its previous backup instead, because a prefix could lack a
//! key entirely. If a topic is behind, or no pause held, `archive::common_cut` gives the manifest's `held` exports,
//! which a restore prefers.
//!
//! An unavailable vnode keeps its previous exports, and there is no sweep. If the newest manifests are damaged, those
//! come from the last intact one, unless a later sweep may be deleting its objects. The vnode is then listed as
//! omitted.
//!
//! The sweep first reads all kept manifests, exports and lists, and stops if one is unreadable. It spares the uploads
//! of the last two rounds. A copying restore names its own with a round a week ahead, and so needs no hold.

use std::time::Duration;

use archive::exports::{self, Topic, Totals};
use archive::manifest::{Held, Keep, Manifest, Origin, Shard, Users};
use archive::{Result, common_cut};
use futures_util::future::join_all;
use metadata::cluster::{Cluster, Command, LastSweep, Tier, TierChange, TierState};
use metadata::vnode::{Remote, UploadName};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, SegmentId, VnodeId, WallTime};

use super::cut::{Census, Purpose, cut};
use super::export::{self, Attempt, Export, Exported, Written};
use super::ownership::{self, Survey, change, current, failure, intact, log};
use super::store::JobStore;
use super::{JobContext, copy, erasure};
use crate::api::session::{permission_names, role_name};
use crate::api::tier::TierLog;
use crate::context::Context;
use crate::metadata::{CLUSTER, Catalog};
use crate::runtime::tags::ClusterProposal;

const TICK: Duration = Duration::from_millis(500);
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Calls to vnode leaders that are in flight at once.
pub(super) const CALLS_MAX: usize = 64;
/// This many attempts fail if a vnode does not answer, so that an election does not make a backup partial.
const STRICT_ATTEMPTS: u32 = 2;
const BACKOFF_MAX: Duration = Duration::from_secs(60);
const EARLY_ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// Bounds the time between two looks for another owner, which is a quarter of the kept period.
const WATCH_INTERVAL_MIN: Duration = Duration::from_secs(1);
const WATCH_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// After this long, the node that ran `tier disable` has presumably stopped.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(60);

/// This node's part in backup rounds. A restart loses nothing that the next round does not rebuild.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    pub(super) attempt: Attempt,
    /// The last attempt whose exports from this node are in a confirmed manifest.
    pub(super) written: Attempt,
    /// What this node's last sweep did not find.
    missing: SortedSet<UploadName>,
    /// The nonce of the last manifest that this process has written.
    last_nonce: Option<u128>,
    /// The tier's epoch and the time at the last look for another owner.
    watched: Option<(u64, Instant)>,
    is_sweeping: bool,
    requested_at: Option<Instant>,
}

impl Rounds {
    /// Whether a confirmed manifest of this cluster names the row's upload. After an election, the vnode's new
    /// leader knows that only from the next round on.
    pub(crate) fn is_backed_up(
        &self,
        meta: &Catalog,
        vnode: VnodeId,
        segment: SegmentId,
        remote: &Remote,
    ) -> bool {
        remote.upload.round >= meta.cluster().tier().first_round
            && self.is_exported(meta, vnode, segment, remote)
    }

    /// Like [`Self::is_backed_up`], also for an upload of an earlier owner.
    pub(super) fn is_exported(
        &self,
        meta: &Catalog,
        vnode: VnodeId,
        segment: SegmentId,
        remote: &Remote,
    ) -> bool {
        let tier = meta.cluster().tier();
        let written = &self.written;
        let row = written.exported.get(&vnode).and_then(|state| state.segment(segment));
        tier.epoch == written.epoch && row.is_some_and(|row| row.remote.as_deref() == Some(remote))
    }

    /// Whether to look for another owner now. A cluster that was just fenced does so at once.
    fn begin_watch(&mut self, ctx: &Context) -> bool {
        let tier = ctx.meta.cluster().tier();
        let interval =
            (ctx.rt.config.settings().kept_period / 4).clamp(WATCH_INTERVAL_MIN, WATCH_INTERVAL_MAX);
        let is_recent =
            self.watched.is_some_and(|(epoch, at)| epoch == tier.epoch && ctx.rt.now.since(at) < interval);
        if is_recent || !ctx.raft.leads(CLUSTER) {
            return false;
        }
        self.watched = Some((tier.epoch, ctx.rt.now));
        true
    }

    /// Asks for a round, because an eviction waits for one. May be called at any rate.
    pub(crate) fn request_early(&mut self, ctx: &mut Context) {
        let tier = ctx.meta.cluster().tier();
        let now = ctx.rt.now;
        let is_due = self.requested_at.is_none_or(|at| now.since(at) >= EARLY_ROUND_INTERVAL);
        if is_due && tier.is_owner() && !tier.is_round_wanted() {
            self.requested_at = Some(now);
            let command = Command::ChangeTier { epoch: tier.epoch, change: TierChange::RequestRound };
            ctx.propose_cluster(&command, ClusterProposal::Ignore);
        }
    }
}

/// A time in the future came from a wrong clock, and delays nothing for more than two periods.
fn has_passed(ctx: &Context, since: Option<WallTime>, period: Duration) -> bool {
    since.is_none_or(|at| Duration::from_millis(at.0.abs_diff(ctx.rt.wall.0)) >= period)
}

fn is_round_due(ctx: &mut Context) -> bool {
    let tier = ctx.meta.cluster().tier();
    let is_old = has_passed(ctx, tier.last.map(|it| it.at), ctx.rt.config.settings().backup_interval);
    ctx.raft.leads(CLUSTER) && tier.is_owner() && (is_old || tier.is_round_wanted())
}

pub(super) async fn run(job: JobContext) {
    let interval = job.with(|ctx| ctx.rt.config.settings().backup_interval).await;
    let tick = TICK.min(interval);
    let mut failures = 0;
    let mut seen = (0, Duration::ZERO);
    loop {
        let (state, epoch, round) = job
            .with(|ctx| {
                let tier = ctx.meta.cluster().tier();
                (tier.state, tier.epoch, tier.next_round())
            })
            .await;
        seen = (epoch, if seen.0 == epoch { seen.1 + tick } else { Duration::ZERO });
        if state == TierState::Closing && seen.1 >= CLOSING_TIMEOUT {
            _ = change(&job, epoch, TierChange::Resume).await;
        }
        let is_strict = failures < STRICT_ATTEMPTS;
        if job.with(is_round_due).await
            && let Err(error) = Box::pin(attempt(&job, failures)).await
        {
            if !is_strict {
                report(&job, epoch, round, error.detail).await;
            }
            failures = failures.saturating_add(1);
            job.back_off(failures, interval.min(BACKOFF_MAX)).await;
        } else {
            failures = 0;
            if job.with_env(|env| env.state.rounds.begin_watch(env.ctx)).await {
                // The node reports the store's errors itself.
                _ = Box::pin(ownership::watch(&job)).await;
            }
            job.sleep(tick).await;
        }
    }
}

async fn report(job: &JobContext, epoch: u64, round: u64, error: String) {
    log(job, TierLog::BackupFailed { round, error: error.clone() }).await;
    _ = change(job, epoch, TierChange::RoundFailed(error)).await;
}

async fn attempt(job: &JobContext, failures: u32) -> Result<()> {
    let is_strict = failures < STRICT_ATTEMPTS;
    let tier = current(job).await?;
    let Some(location) = tier.location().filter(|_| tier.is_owner()) else { return Ok(()) };
    let store = job.store(location);
    let epoch = tier.epoch;
    let round = tier.next_round();
    let Some(survey) = ownership::check(job, &store, &tier).await? else { return Ok(()) };
    change(job, epoch, TierChange::Begin { round }).await?;
    let (mut manifest, previous) = new_manifest(job, &tier, &survey).await;
    let nonce = manifest.nonce;

    let vnodes = job.with(|ctx| ctx.meta.all_vnodes()).await;
    let Census { leaders, mut problem, is_atomic, producer_bytes, rings } =
        cut(job, Purpose::Round(&tier), nonce, &vnodes, failures).await?;
    if let Some(problem) = problem.take_if(|_| is_strict) {
        return Err(failure(problem));
    } else if is_strict && !is_atomic {
        return Err(failure("the commits of transactions could not be paused"));
    }
    manifest.cut_at = job.with(|ctx| ctx.rt.wall).await;
    let missing = job.with_env(|env| env.state.rounds.missing.clone()).await;
    let request = Export {
        nonce,
        epoch,
        round,
        is_strict,
        vnodes: Vec::new(),
        previous,
        missing,
        rewrite_before: manifest.rewrite_before,
        producer_bytes,
    };
    let timeout = request.time_limit(&job.with(|ctx| ctx.rt.config.settings().clone()).await) + CALL_TIMEOUT;
    let calls = leaders
        .iter()
        .map(|(node, vnodes)| job.call(*node, Export { vnodes: vnodes.clone(), ..request.clone() }, timeout));
    let mut exporters = Vec::new();
    for (&node, reply) in leaders.keys().zip(join_all(calls).await) {
        match reply.unwrap_or_else(|| Exported::Failed("no answer".to_owned())) {
            Exported::Done { shards, untiered } => {
                manifest.untiered.extend(untiered);
                manifest.shards.extend(shards);
                exporters.push(node);
            }
            Exported::Failed(error) => problem = Some(format!("{}: {error}", name_of(job, node).await)),
        }
    }
    if let Some(problem) = problem.take_if(|_| is_strict || exporters.is_empty()) {
        return Err(failure(problem));
    }
    // After the exports, so that each dead record in them has its dead-letter topic.
    let groups = job.with(|ctx| ctx.meta.cluster().group_settings().clone()).await;
    for (group, own) in &groups {
        manifest.group_settings.insert(String::from_utf8_lossy(group.as_bytes()).into_owned(), own.clone());
    }
    let since = survey.intact.as_ref().map_or(manifest.time, |it| it.time);
    export::carry_over(job, &store, &mut manifest, (vnodes, rings), (&request.previous, since)).await?;
    // A vnode that is missing may have had part of a transaction.
    let is_atomic = is_atomic && problem.is_none();
    if !is_atomic || manifest.totals().behind > 0 {
        // Another owner's topics may have other records under the same ids.
        let before = survey.intact.as_ref().filter(|before| before.round >= tier.first_round);
        let before = before.filter(|_| !request.previous.is_empty());
        Box::pin(hold_back(job, &store, &mut manifest, before, is_atomic)).await?;
    }

    if !ownership::write(job, &store, epoch, survey.newest(), &manifest).await? {
        return Err(failure("another manifest was written first"));
    }
    job.with_env(move |env| env.state.rounds.last_nonce = Some(nonce)).await;
    let summary = ownership::summary(&manifest);
    change(job, epoch, ownership::confirmation(&manifest)).await?;
    log(job, TierLog::BackedUp { round, behind: summary.behind as usize }).await;
    join_all(exporters.into_iter().map(|node| job.call(node, Written { nonce }, CALL_TIMEOUT))).await;
    match problem {
        Some(problem) => report(job, epoch, round, problem).await,
        None => job.spawn(|job| sweep(job, store, epoch, manifest)),
    }
    Ok(())
}

pub(super) async fn name_of(job: &JobContext, node: NodeId) -> String {
    job.with(move |ctx| ctx.meta.cluster().node(node).map_or(node.to_string(), |it| it.name.to_string()))
        .await
}

/// Applies [`common_cut`] to a manifest that follows `before`.
async fn hold_back(
    job: &JobContext,
    store: &JobStore,
    manifest: &mut Manifest,
    before: Option<&Manifest>,
    is_atomic: bool,
) -> Result<()> {
    let new = &*manifest;
    let topics = intact(|| new.copied_topics(store)).await?;
    let mut topics = topics.ok_or_else(|| failure("the new exports are damaged"))?;
    let previous = match before {
        Some(before) => intact(|| before.topics(store)).await?.unwrap_or_default(),
        None => SortedMap::new(),
    };
    let before = before.cloned();
    let time = manifest.time;
    let work = move || {
        let held = common_cut::hold_back(&mut topics, &previous, is_atomic);
        let totals = topics.values().map(Topic::totals).fold(Totals::default(), Totals::plus);
        (held, totals, common_cut::lags(&topics, time, &previous, before.as_ref()))
    };
    let (held, totals, lags) = job.compute(work).await;
    manifest.lags = lags;
    if !held.is_empty() {
        let mut writer = copy::writer(job, store, manifest.round).await;
        manifest.held = Some(Held { exports: exports::append(&mut writer, held).await?, totals });
        writer.finish().await?;
    }
    Ok(())
}

/// Returns a manifest without topics, and the shards whose objects it may share.
async fn new_manifest(job: &JobContext, tier: &Tier, survey: &Survey) -> (Manifest, Vec<Shard>) {
    let round = tier.next_round();
    let (mut manifest, cluster) = job
        .with(move |ctx| {
            let new =
                Manifest::new(round, ctx.rt.random(), ctx.rt.wall, ctx.rt.config.cluster, Origin::Round);
            (new, ctx.meta.cluster().clone())
        })
        .await;
    let mut shards = Vec::new();
    if let Some(previous) = &survey.intact {
        let times: Vec<_> = previous.kept.values().copied().chain([previous.time]).collect();
        let mut keep = job.with(move |ctx| keep_rule(ctx, &times)).await;
        // The sweep of a manifest that was damaged since may still be deleting what that did not keep.
        let sweeps = tier.confirmed_after_max(previous.round, previous.nonce, survey.newest());
        let is_shareable = sweeps < keep.last;
        // A copy of this cluster may have written a damaged one. Its sweeps spare `previous`, but no older manifest.
        let damaged = survey.listed.iter().filter(|round| **round > previous.round).count();
        keep.last = keep.last.saturating_sub(sweeps.max(damaged));
        let last_nonce = job.with_env(|env| env.state.rounds.last_nonce).await;
        if last_nonce != Some(previous.nonce) && previous.origin == Origin::Round && is_shareable {
            manifest.handovers.insert(previous.round, manifest.time);
        }
        manifest.keep_after(previous, keep);
        manifest.age_packs(previous, job.with(|ctx| erasure::rewrite_interval(ctx)).await);
        manifest.kept.retain(|round, _| survey.listed.binary_search(round).is_ok());
        shards.extend(previous.shards.iter().filter(|it| it.vnode.is_some() && is_shareable).cloned());
    }
    manifest.pinned = cluster.tier().pinned.clone();
    manifest.quotas = cluster.quotas().clone();
    manifest.settings = cluster.live_settings().clone();
    let describe = move || {
        let json = |policy| serde_json::Value::from(crate::api::policy::settings(policy)).to_string();
        let policies = cluster.policies().map(|(name, policy)| (name.to_string(), json(policy))).collect();
        Manifest { users: users(&cluster), rules: cluster.rules().all().clone(), policies, ..manifest }
    };
    (job.compute(describe).await, shards)
}

/// Lengthens the kept period by any jump of the clock, which would otherwise expire every manifest.
fn keep_rule(ctx: &Context, times: &[WallTime]) -> Keep {
    let jump = |at: &WallTime| {
        let age = ctx.rt.confirmed_age_ms(*at);
        age.map_or(u64::MAX, |age| ctx.rt.wall.0.saturating_sub(at.0).saturating_sub(age))
    };
    let settings = ctx.rt.config.settings();
    let jump = times.iter().map(jump).max().unwrap_or(0);
    let period = settings.kept_period.saturating_add(Duration::from_millis(jump));
    Keep { every: settings.kept_spacing, period, ..Keep::default() }
}

fn users(cluster: &Cluster) -> Users {
    let mut users = Users::new();
    for (name, row) in cluster.users() {
        let user = users.entry(name.to_string()).or_default();
        let permissions = permission_names(row.permissions).into_iter().flatten();
        user.permissions = permissions.map(|it| String::from_utf8_lossy(&it).into_owned()).collect();
        user.password_hash = row.hash.shared().to_string();
        user.role = row.role.map(|role| role_name(role).to_owned());
    }
    users
}

/// Runs beside later rounds, if a sweep is due.
async fn sweep(job: JobContext, store: JobStore, epoch: u64, manifest: Manifest) {
    let may_start = job.with_env(move |env| {
        let tier = env.ctx.meta.cluster().tier();
        // Deleted records must be gone after two kept periods.
        let interval =
            env.ctx.rt.config.tier.sweep_interval.min(env.ctx.rt.config.settings().kept_period / 2);
        has_passed(env.ctx, tier.last_sweep.map(|it| it.at), interval)
            && tier.epoch == epoch
            && !std::mem::replace(&mut env.state.rounds.is_sweeping, true)
    });
    if !may_start.await {
        return;
    }
    let error = match archive::sweep::sweep(&store, &manifest).await {
        Ok(report) => {
            let uploads = report.missing.iter().map(|(upload, _)| *upload).collect();
            job.with_env(|env| env.state.rounds.missing = uploads).await;
            let deleted = report.manifests.deleted + report.parts.deleted;
            let missing = report.missing_count as u64;
            log(&job, TierLog::Swept { deleted, missing }).await;
            let swept = LastSweep {
                at: manifest.time,
                missing,
                highest_round: report.highest_round,
                overdue_packs: report.overdue_packs,
            };
            _ = change(&job, epoch, TierChange::Swept(swept)).await;
            // A retention lock denies the deletion of every young object.
            let expects_denials = job.with(|ctx| ctx.meta.cluster().tier().without_delete).await;
            report.parts.last_denial.or(report.manifests.last_denial).filter(|_| !expects_denials)
        }
        Err(error) => Some(error),
    };
    if let Some(error) = error {
        log(&job, TierLog::SweepFailed { error: error.detail.clone() }).await;
        _ = change(&job, epoch, TierChange::SweepFailed(error.detail)).await;
    }
    job.with_env(|env| env.state.rounds.is_sweeping = false).await;
}
