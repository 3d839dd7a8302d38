//! Makes the cuts that `backup create` asks for, on the node that it is connected to.
//!
//! ```text
//! Note on each vnode ─▶ Cut, then Finish on each node ─▶ ReadPage for the client, with Renew meanwhile ─▶ Release
//! ```
//!
//! The cut is a round's, from [`super::cut`]. The vnodes' leaders keep their [`parts`] of it, so no node holds the
//! metadata of the whole cluster. No pause of commits waits for the client, and a cut that it stops asking for is
//! forgotten after [`CUT_LEASE`].
//!
//! An outage makes the cut partial instead of failing it, because that is when a backup is needed most.

pub(crate) mod parts;

use std::time::Duration;

use archive::Result;
use futures_util::future::{join, join_all};
use types::collections::SortedMap;
use types::{Instant, NodeId, VnodeId};
use wire::Reason;
use wire::backup::{CUT_LEASE, Cut, CutId, CutPage};

use self::parts::{Findings, Finish, ReadPage, Release, Renew};
use super::cut::{Purpose, cut};
use super::ownership::failure;
use super::round::CALL_TIMEOUT;
use super::{JobContext, Tier};
use crate::context::Context;

/// Cuts that one node coordinates at once.
const CUTS_MAX: usize = 4;
/// A vnode or range that is unavailable for this long has an outage, not an election or a failover.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the commits of transactions are paused before the cut settles for not being atomic.
const PAUSES_MAX: u32 = 5;
/// After this long, an attempt that fails is the last.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A [`Finish`] waits for unavailable ranges, with several calls in a row.
const FINISH_TIMEOUT: Duration = Duration::from_secs(120);
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// The cuts that this node coordinates. Each has a job, and only that removes it.
#[derive(Debug, Default)]
pub(crate) struct Cuts(SortedMap<CutId, Requested>);

#[derive(Debug)]
struct Requested {
    wanted_until: Instant,
    /// That of the latest attempt.
    nonce: Option<u128>,
    progress: Progress,
}

#[derive(Debug)]
enum Progress {
    Cutting,
    Made(Made),
    Failed,
}

/// What an attempt has achieved.
#[derive(Debug)]
struct Made {
    /// The node that has each vnode's topics.
    holders: SortedMap<VnodeId, NodeId>,
    missing: Vec<VnodeId>,
    is_atomic: bool,
    findings: Findings,
}

impl Made {
    fn has_outage(&self) -> bool {
        !self.missing.is_empty() || self.findings.has_unconfirmed_end
    }
}

impl Cuts {
    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Extends the lease, unless that has ended.
    fn renew(&mut self, now: Instant, id: CutId) -> Result<&Requested, Reason> {
        let requested = self.0.get_mut(&id).filter(|requested| now < requested.wanted_until);
        let requested = requested.ok_or(Reason::Unavailable)?;
        requested.wanted_until = now.plus(CUT_LEASE);
        Ok(requested)
    }

    /// `None` until the cut is made. `Unavailable` if it has failed or is forgotten.
    pub(crate) fn poll(&mut self, now: Instant, id: CutId) -> Result<Option<Cut>, Reason> {
        match &self.renew(now, id)?.progress {
            Progress::Cutting => Ok(None),
            Progress::Made(made) => Ok(Some(Cut {
                vnodes: made.holders.keys().copied().collect(),
                missing: made.missing.clone(),
                is_atomic: made.is_atomic,
            })),
            Progress::Failed => Err(Reason::Unavailable),
        }
    }

    pub(crate) fn end(&mut self, now: Instant, id: CutId) {
        if let Some(requested) = self.0.get_mut(&id) {
            requested.wanted_until = now;
        }
    }
}

impl Tier {
    /// Starts a cut, or fails with `Overloaded`.
    pub(crate) fn begin_cut(&mut self, ctx: &mut Context) -> Result<CutId, Reason> {
        let Cuts(cuts) = &mut self.state.requested_cuts;
        if cuts.len() >= CUTS_MAX {
            return Err(Reason::Overloaded);
        }
        let id = CutId(ctx.rt.random());
        let wanted_until = ctx.rt.now.plus(CUT_LEASE);
        cuts.insert(id, Requested { wanted_until, nonce: None, progress: Progress::Cutting });
        self.spawn(move |job| run(job, id));
        Ok(id)
    }
}

/// Fetches a page from the node that has it. `Unavailable` if that fails, or if the cut has no such vnode.
pub(crate) async fn read(
    job: &JobContext,
    id: CutId,
    vnode: VnodeId,
    position: u64,
    len: u32,
) -> Result<CutPage, Reason> {
    let find = job.with_env(move |env| {
        let requested = env.state.requested_cuts.renew(env.ctx.rt.now, id).ok()?;
        let Progress::Made(made) = &requested.progress else { return None };
        Some((*made.holders.get(&vnode)?, ReadPage { nonce: requested.nonce?, vnode, position, len }))
    });
    let (holder, request) = find.await.ok_or(Reason::Unavailable)?;
    job.call(holder, request, CALL_TIMEOUT).await.flatten().ok_or(Reason::Unavailable)
}

async fn with_cut<T: 'static>(
    job: &JobContext,
    id: CutId,
    step: impl FnOnce(&mut Requested) -> T + 'static,
) -> T {
    job.with_env(move |env| step(env.state.requested_cuts.0.get_mut(&id).expect("its job is running"))).await
}

async fn now(job: &JobContext) -> Instant {
    job.with(|ctx| ctx.rt.now).await
}

async fn is_wanted(job: &JobContext, id: CutId) -> bool {
    now(job).await < with_cut(job, id, |requested| requested.wanted_until).await
}

async fn run(job: JobContext, id: CutId) {
    let make = async {
        let progress = Box::pin(make(&job, id)).await.map_or(Progress::Failed, Progress::Made);
        with_cut(&job, id, move |requested| requested.progress = progress).await;
    };
    join(make, renew_while_wanted(&job, id)).await;
    release_attempt(&job, id).await;
    job.with_env(move |env| _ = env.state.requested_cuts.0.remove(&id)).await;
}

async fn renew_while_wanted(job: &JobContext, id: CutId) {
    let mut renewed_at = now(job).await;
    while is_wanted(job, id).await {
        let now = now(job).await;
        if now.since(renewed_at) >= RENEWAL_INTERVAL
            && let Some(nonce) = with_cut(job, id, |requested| requested.nonce).await
        {
            renewed_at = now;
            job.spawn(move |job| async move { _ = job.ask_nodes(Renew { nonce }, RENEWAL_INTERVAL).await });
        }
        job.sleep(LEASE_CHECK_INTERVAL).await;
    }
}

/// Waits for no node. One that misses this forgets its part when the lease ends.
async fn release_attempt(job: &JobContext, id: CutId) {
    if let Some(nonce) = with_cut(job, id, |requested| requested.nonce.take()).await {
        job.spawn(move |job| async move { _ = job.ask_nodes(Release { nonce }, RENEWAL_INTERVAL).await });
    }
}

/// Repeats attempts until one is whole, or the next is unlikely to be better.
async fn make(job: &JobContext, id: CutId) -> Option<Made> {
    let began = now(job).await;
    let mut failed_pauses = 0;
    let mut outage_since = None;
    while is_wanted(job, id).await {
        let nonce = job.with(|ctx| ctx.rt.random()).await;
        with_cut(job, id, move |requested| requested.nonce = Some(nonce)).await;
        let attempted_at = now(job).await;
        match attempt(job, nonce, failed_pauses).await {
            Ok(made) if made.has_outage() => {
                // A vnode is asked only at the start of an attempt, and a range until its end.
                let asked_at = if made.missing.is_empty() { now(job).await } else { attempted_at };
                if asked_at.since(*outage_since.get_or_insert(attempted_at)) >= OUTAGE_TIMEOUT {
                    return Some(made);
                }
            }
            Ok(made) if made.is_atomic || !made.findings.has_transactions => return Some(made),
            Ok(made) => {
                outage_since = None;
                failed_pauses += 1;
                if failed_pauses == PAUSES_MAX {
                    return Some(made);
                }
            }
            Err(_) if attempted_at.since(began) >= FAILURE_TIMEOUT => break,
            Err(_) => {}
        }
        release_attempt(job, id).await;
        job.sleep(RETRY_PAUSE * failed_pauses.max(1)).await;
    }
    release_attempt(job, id).await;
    None
}

async fn attempt(job: &JobContext, nonce: u128, failed_pauses: u32) -> Result<Made> {
    let vnodes = job.with(|ctx| ctx.meta.all_vnodes()).await;
    let census = Box::pin(cut(job, Purpose::Request, nonce, &vnodes, failed_pauses)).await?;
    let calls = census.leaders.keys().map(|node| job.call(*node, Finish { nonce }, FINISH_TIMEOUT));
    let mut findings = Findings::default();
    for reply in join_all(calls).await {
        findings.add(reply.flatten().ok_or_else(|| failure("a node has not finished its part"))?);
    }
    let mut holders = SortedMap::new();
    for (node, led) in &census.leaders {
        holders.extend(led.iter().map(|vnode| (*vnode, *node)));
    }
    let missing = Vec::from_iter(vnodes.into_iter().filter(|vnode| !holders.contains_key(vnode)));
    // A vnode that is missing may have had part of a transaction.
    let is_atomic = census.is_atomic && missing.is_empty() && !findings.has_late_transactions;
    Ok(Made { holders, missing, is_atomic, findings })
}
