//! Forwards a console's reshard or rebalance to the leader of the cluster Raft group.
//!
//! The CLI reconnects to the leader instead. A browser cannot, because its session exists on one node only.

use bytes::{Buf, Bytes};
use metadata::cluster::Command;
use types::Codec;
use wire::{Payload, Reason, Request, Response, VectoredBuf};

use super::job::{Job, NODE_TIMEOUT};
use super::{Admin, Deps, Outcome, ready, ring};
use crate::jobs::calls::Call;
use crate::metadata::{CLUSTER, cluster_error_reason};
use crate::runtime::CallError;

/// Size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;

/// It is never repeated, because that could undo another operator's later reshard.
#[derive(Clone, Copy, Debug, Codec)]
pub(crate) struct ChangeRing {
    /// `None` for a rebalance.
    vnode_count: Option<u32>,
    dry_run: bool,
}

impl Call for ChangeRing {
    const KIND: u8 = 129;
    type Host = Admin;
    /// A response of the client protocol.
    type Reply = Bytes;

    async fn serve(self, job: &Job) -> Bytes {
        let result = self.run(job).await;
        let mut frame = VectoredBuf::new();
        result.map_or_else(Response::Error, Response::Ok).encode(0, &mut frame);
        frame.advance(LENGTH_BYTES);
        frame.copy_to_bytes(frame.remaining())
    }
}

pub(crate) async fn forward(job: Job, request: Request) -> Outcome {
    let change = ChangeRing::of(&request)?;
    let body = match job.try_call_leader(CLUSTER, change, NODE_TIMEOUT).await {
        Ok((_, body)) => body,
        // Any node can show a dry run's plan, along with the refusal.
        Err(CallError::NoLeader) => change.serve(&job).await,
        Err(CallError::Overloaded) => return Err(Reason::Overloaded),
        Err(CallError::Unknown) => return Err(Reason::Timeout),
    };
    match wire::response::Reply::split(body).and_then(|reply| reply.decode(request.api_key())) {
        Ok(Response::Ok(plan)) => ready(plan),
        Ok(Response::Error(reason)) => Err(reason),
        _ => Err(Reason::InternalError),
    }
}

impl ChangeRing {
    pub(crate) fn of(request: &Request) -> Result<Self, Reason> {
        match *request {
            Request::Reshard { to, dry_run } => Ok(Self { vnode_count: Some(to), dry_run }),
            Request::Rebalance { dry_run } => Ok(Self { vnode_count: None, dry_run }),
            _ => Err(Reason::Unsupported),
        }
    }

    pub(crate) async fn answer(self, job: Job) -> Outcome {
        ready(self.run(&job).await?)
    }

    /// Returns once the next leader, too, would know whether the number of vnodes is fixed.
    async fn run(self, job: &Job) -> Result<Payload, Reason> {
        let plan = job.with_env(move |env| self.start(&mut env.deps)).await?;
        if self.vnode_count.is_some()
            && !self.dry_run
            && let Some(count) = job.with_env(|env| env.deps.control.unstored_vnode_count()).await
        {
            job.propose_cluster(Command::SetVnodeCount(count)).await.map_err(cluster_error_reason)?;
        }
        Ok(plan)
    }

    fn start(self, deps: &mut Deps<'_>) -> Result<Payload, Reason> {
        match self.vnode_count {
            Some(to) => ring::reshard(deps.ctx, deps.control, to, self.dry_run),
            None => ring::rebalance(deps.ctx, deps.control, self.dry_run),
        }
    }
}
