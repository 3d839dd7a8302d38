//! Makes a backup's cut: all group positions first, and then all ends, while no transaction commits.
//!
//! This is the side of the node that coordinates. `export` is that of the vnodes' leaders.

use archive::Result;
use futures_util::future::join_all;
use metadata::cluster::{Tier, TierChange};
use types::collections::SortedMap;
use types::ring::Ring;
use types::{NodeId, VnodeId};

use super::export::{Begin, Cut, CutOutcome};
use super::ownership::{change, current, failure};
use super::round::{CALL_TIMEOUT, CALLS_MAX, name_of};
use super::{JobContext, pause};

/// The vnodes that have answered an attempt so far.
pub(super) struct Census {
    pub(super) leaders: SortedMap<NodeId, Vec<VnodeId>>,
    /// Describes one that has not.
    pub(super) problem: Option<String>,
    /// Whether all were cut while no transaction committed.
    pub(super) is_atomic: bool,
    /// See [`Export::producer_bytes`].
    pub(super) producer_bytes: u64,
    /// The ring at the cut, before and after its pending change. By the end of the exports, it may have changed again.
    pub(super) rings: Vec<Ring>,
}

/// Fixes the group positions, and then the ends.
pub(super) async fn cut(
    job: &JobContext,
    tier: &Tier,
    nonce: u128,
    vnodes: &[VnodeId],
    failures: u32,
) -> Result<Census> {
    // Before the pause, so that no commit waits for an unavailable vnode or for an fsync.
    let census = begin(job, tier, nonce, vnodes).await?;
    let leaders = Vec::from_iter(census.leaders.keys().copied());
    let paused = if census.problem.is_none() { pause::begin(job, leaders, failures).await } else { None };
    let Some(paused) = paused else { return find_ends(job, census, nonce, failures).await };
    let result = match begin(job, tier, nonce, vnodes).await {
        Ok(census) => find_ends(job, census, nonce, failures).await,
        Err(error) => Err(error),
    };
    let is_atomic = pause::end(job, paused).await;
    Ok(Census { is_atomic, ..result? })
}

async fn find_ends(job: &JobContext, mut census: Census, nonce: u128, failures: u32) -> Result<Census> {
    let asked = census.leaders.clone();
    let calls = asked.iter().map(|(node, vnodes)| {
        job.call(*node, Cut { nonce, vnodes: vnodes.clone(), failures }, 2 * CALL_TIMEOUT)
    });
    for (node, reply) in asked.keys().zip(join_all(calls).await) {
        match reply.unwrap_or_else(|| CutOutcome::Failed("no answer".to_owned())) {
            CutOutcome::Done { producer_bytes } => {
                census.producer_bytes = census.producer_bytes.max(producer_bytes);
            }
            CutOutcome::Moved => return Err(failure("topics moved between vnodes during the round")),
            CutOutcome::Failed(error) => {
                census.problem = Some(format!("{}: {error}", name_of(job, *node).await));
                census.leaders.remove(node);
            }
        }
    }
    Ok(census)
}

/// Has each vnode commit the round's number, and note its group positions.
async fn begin(job: &JobContext, tier: &Tier, nonce: u128, vnodes: &[VnodeId]) -> Result<Census> {
    let round = tier.next_round();
    let mut leaders = SortedMap::<_, Vec<_>>::new();
    let mut problem = None;
    for chunk in vnodes.chunks(CALLS_MAX) {
        let calls =
            chunk.iter().map(|&vnode| job.call_leader(vnode, Begin { nonce, round, vnode }, CALL_TIMEOUT));
        for (vnode, reply) in chunk.iter().zip(join_all(calls).await) {
            match reply {
                // A recovery has lost entries of the cluster Raft group.
                Some((_, Some(higher))) if higher > round => {
                    change(job, tier.epoch, TierChange::Skip { round: higher - 1 }).await?;
                    return Err(failure(format!("vnode {vnode} is in round {higher}")));
                }
                Some((node, Some(_))) => leaders.entry(node).or_default().push(*vnode),
                _ => problem = Some(format!("vnode {vnode} has no quorum")),
            }
        }
    }
    // Every topic is on one of these vnodes now. Each of them notices if one leaves before its export.
    current(job).await?;
    let (now, rings) = job
        .with(|ctx| {
            let rings = ctx.meta.cluster().topology().map(|it| vec![it.ring.clone(), it.ring_after()]);
            (ctx.meta.all_vnodes(), rings.unwrap_or_default())
        })
        .await;
    if now != vnodes {
        return Err(failure("the ring changed during the round"));
    }
    Ok(Census { leaders, problem, is_atomic: false, producer_bytes: 0, rings })
}
