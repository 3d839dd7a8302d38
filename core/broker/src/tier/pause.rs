//! Pauses the commits of Kafka transactions on all nodes, for rounds and for `backup create`.
//!
//! A cut between [`begin`] and a successful [`end`] has all records, markers and offsets of every transaction that
//! committed before it, and no marker or offset of any other. That is a state which the cluster really had, so it
//! also holds for transactions that read each other's output.

use std::time::Duration;

use futures_util::future::join_all;
use types::codec::Codec;
use types::collections::SortedMap;
use types::{NodeId, Term, VnodeId};

use super::ownership::current;
use super::round::CALL_TIMEOUT;
use super::{Env, JobContext};
use crate::jobs::calls::Call;
use crate::metadata::CLUSTER;

/// A pause ends by itself after this long. Each further attempt gets twice the time.
const LENGTH_FIRST: Duration = Duration::from_secs(2);
const DOUBLINGS_MAX: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What the vnodes' leaders have answered.
#[derive(Codec)]
pub(crate) struct Paused {
    nonce: u128,
    nodes: SortedMap<NodeId, Settled>,
}

/// A node without an unfinished commit. If it has the same value later, it has begun none.
#[derive(Clone, PartialEq, Eq, Codec)]
pub(super) struct Settled {
    /// Those of the vnodes that it leads.
    terms: SortedMap<VnodeId, Term>,
    commits: u64,
}

/// Stops new commits, and waits for the markers of the others.
#[derive(Codec)]
pub(super) struct Pause {
    nonce: u128,
    failures: u32,
}

/// Ends a [`Pause`]. The reply says whether the node has stayed as it `was`.
#[derive(Codec)]
pub(super) struct Resume {
    nonce: u128,
    was: Settled,
}

/// The longest pause after this many failed attempts.
pub(super) fn length(failures: u32) -> Duration {
    LENGTH_FIRST * 2_u32.pow(failures.min(DOUBLINGS_MAX))
}

/// `None` if a vnode has no leader among `nodes`, or a commit does not finish.
pub(crate) async fn begin(job: &JobContext, nodes: Vec<NodeId>, failures: u32) -> Option<Paused> {
    let nonce = job.with(|ctx| ctx.rt.random()).await;
    let calls = nodes.iter().map(|node| job.call(*node, Pause { nonce, failures }, length(failures) / 2));
    let replies = join_all(calls).await;
    let settled = nodes.iter().zip(replies).filter_map(|(node, reply)| Some((*node, reply??)));
    let paused = Paused { nonce, nodes: settled.collect() };
    if paused.covers_all_vnodes(job).await {
        return Some(paused);
    }
    end(job, paused).await;
    None
}

/// Returns whether no transaction has committed since [`begin`].
pub(crate) async fn end(job: &JobContext, paused: Paused) -> bool {
    let resume = |was: &Settled| Resume { nonce: paused.nonce, was: was.clone() };
    let calls = paused.nodes.iter().map(|(node, was)| job.call(*node, resume(was), CALL_TIMEOUT));
    let has_held = join_all(calls).await.into_iter().all(|reply| reply == Some(true));
    // A vnode that was added meanwhile may have coordinated transactions.
    has_held && current(job).await.is_ok() && paused.covers_all_vnodes(job).await
}

impl Paused {
    async fn covers_all_vnodes(&self, job: &JobContext) -> bool {
        let vnodes = job.with(|ctx| ctx.meta.all_vnodes()).await;
        vnodes.iter().all(|vnode| self.nodes.values().any(|node| node.terms.contains_key(vnode)))
    }
}

fn terms(Env { ctx, .. }: &mut Env<'_>) -> SortedMap<VnodeId, Term> {
    let led = ctx.raft.led_groups().filter(|group| *group != CLUSTER && ctx.raft.is_ready_leader(*group));
    led.filter_map(|vnode| Some((vnode, ctx.raft.serving_term(vnode)?))).collect()
}

fn settled(env: &mut Env<'_>) -> Option<Settled> {
    let terms = terms(env);
    let commits = env.transactions.settled_commits(&env.ctx.meta, &Vec::from_iter(terms.keys().copied()))?;
    Some(Settled { terms, commits })
}

impl Call for Pause {
    const KIND: u8 = 28;
    type Host = super::Tier;
    type Reply = Option<Settled>;

    async fn serve(self, job: &JobContext) -> Option<Settled> {
        let nonce = self.nonce;
        let length = length(self.failures);
        let pause = job.with_env(move |env| {
            !terms(env).is_empty() && env.transactions.pause_commits(env.ctx.rt.now, nonce, length)
        });
        if !pause.await {
            return None;
        }
        let deadline = job.with(move |ctx| ctx.rt.now.plus(length / 2)).await;
        while job.with(|ctx| ctx.rt.now).await < deadline {
            if let Some(settled) = job.with_env(settled).await {
                return Some(settled);
            }
            job.sleep(POLL_INTERVAL).await;
        }
        job.with_env(move |env| env.transactions.resume_commits(env.ctx, nonce)).await;
        None
    }
}

impl Call for Resume {
    const KIND: u8 = 29;
    type Host = super::Tier;
    type Reply = bool;

    async fn serve(self, job: &JobContext) -> bool {
        let Self { nonce, was } = self;
        let is_unchanged = job.with_env(settled).await.as_ref() == Some(&was);
        job.with_env(move |env| env.transactions.resume_commits(env.ctx, nonce)).await;
        // A deposed leader knows nothing of its successor's commits.
        is_unchanged
            && job.barrier(was.terms.keys().copied().collect()).await
            && job.with_env(terms).await == was.terms
    }
}
