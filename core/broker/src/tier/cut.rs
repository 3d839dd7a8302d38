//! Makes a backup's cut: all group positions first, and then all ends, while no transaction commits.
//!
//! Rounds and `backup create` share it. This is the side of the node that coordinates, and [`Cut`] is that of the
//! vnodes' leaders, which keep what they find.

use archive::Result;
use futures_util::future::join_all;
use metadata::cluster::{Tier, TierChange};
use types::collections::SortedMap;
use types::ring::Ring;
use types::{NodeId, VnodeId};

use super::export::{Begin, Cut, CutOutcome};
use super::ownership::{change, current, failure};
use super::requested::parts::{Note, NoteOutcome};
use super::round::{CALL_TIMEOUT, CALLS_MAX, name_of};
use super::{JobContext, pause};

/// Who needs a cut.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// The next round of this tier.
    Round(&'a Tier),
    /// A client. The cut then changes no metadata, and needs no location.
    Request,
}

/// What a vnode's leader says when it is asked to note the group positions.
enum Noted {
    By(NodeId),
    NoQuorum,
    /// It has committed this round, which is higher than the next one.
    InRound(u64),
    TooManyCuts,
}

/// The vnodes that have answered an attempt so far.
pub(super) struct Census {
    pub(super) leaders: SortedMap<NodeId, Vec<VnodeId>>,
    /// Describes one that has not.
    pub(super) problem: Option<String>,
    /// Whether all were cut while no transaction committed.
    pub(super) is_atomic: bool,
    /// See [`Export::producer_bytes`](super::export::Export::producer_bytes).
    pub(super) producer_bytes: u64,
    /// The ring at the cut, before and after its pending change. By the end of the exports, it may have changed again.
    pub(super) rings: Vec<Ring>,
}

/// Fixes the group positions, and then the ends.
pub(super) async fn cut(
    job: &JobContext,
    purpose: Purpose<'_>,
    nonce: u128,
    vnodes: &[VnodeId],
    failures: u32,
) -> Result<Census> {
    // Before the pause, so that no commit waits for an unavailable vnode or for an fsync.
    let census = begin(job, purpose, nonce, vnodes).await?;
    let leaders = Vec::from_iter(census.leaders.keys().copied());
    let paused = if census.problem.is_none() { pause::begin(job, leaders, failures).await } else { None };
    let Some(paused) = paused else { return find_ends(job, census, nonce, failures).await };
    let result = match begin(job, purpose, nonce, vnodes).await {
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

/// Has each vnode note its group positions, and commit the number of a round.
async fn begin(job: &JobContext, purpose: Purpose<'_>, nonce: u128, vnodes: &[VnodeId]) -> Result<Census> {
    let mut leaders = SortedMap::<_, Vec<_>>::new();
    let mut problem = None;
    for chunk in vnodes.chunks(CALLS_MAX) {
        let calls = chunk.iter().map(|&vnode| note_positions(job, purpose, nonce, vnode));
        for (vnode, noted) in chunk.iter().zip(join_all(calls).await) {
            match noted {
                Noted::By(node) => leaders.entry(node).or_default().push(*vnode),
                Noted::NoQuorum => problem = Some(format!("vnode {vnode} has no quorum")),
                // A recovery has lost entries of the cluster Raft group.
                Noted::InRound(higher) => {
                    if let Purpose::Round(tier) = purpose {
                        change(job, tier.epoch, TierChange::Skip { round: higher - 1 }).await?;
                    }
                    return Err(failure(format!("vnode {vnode} is in round {higher}")));
                }
                Noted::TooManyCuts => return Err(failure("too many backups are running")),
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

async fn note_positions(job: &JobContext, purpose: Purpose<'_>, nonce: u128, vnode: VnodeId) -> Noted {
    match purpose {
        Purpose::Round(tier) => {
            let round = tier.next_round();
            match job.call_leader(vnode, Begin { nonce, round, vnode }, CALL_TIMEOUT).await {
                Some((_, Some(higher))) if higher > round => Noted::InRound(higher),
                Some((node, Some(_))) => Noted::By(node),
                _ => Noted::NoQuorum,
            }
        }
        Purpose::Request => match job.call_leader(vnode, Note { nonce, vnode }, CALL_TIMEOUT).await {
            Some((node, NoteOutcome::Done)) => Noted::By(node),
            Some((_, NoteOutcome::TooManyCuts)) => Noted::TooManyCuts,
            Some((_, NoteOutcome::NoQuorum)) | None => Noted::NoQuorum,
        },
    }
}
