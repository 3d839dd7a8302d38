//! Acknowledges new partitions only once every node knows of them, or its lease on the old count has ended.
//!
//! A node hashes the keys of HTTP and non-idempotent writes over the partition count that it knows. If it lagged, a
//! record that is written after the growth would go to its key's old partition, where no later tombstone reaches it.

use std::time::Duration;

use types::{Codec, TopicName};

use super::Admin;
use super::job::Job;
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::jobs::calls::{Call, NodeAnswers};
use crate::metadata::barriers::PARTITION_COUNT_LEASE;
use crate::runtime::tags::Barrier;

/// Outlasts the lease of a node that does not answer, even if its clock is slow.
const TIMEOUT: Duration = PARTITION_COUNT_LEASE.saturating_add(Duration::from_millis(500));

/// Has the other nodes pass a read barrier, and then replies.
pub(super) async fn announce(job: Job, id: RequestId, topic: TopicName) {
    let peers = job.with(|ctx| {
        let nodes = ctx.meta.cluster().nodes().map(|(node, _)| node);
        Vec::from_iter(nodes.filter(|node| *node != ctx.rt.config.node))
    });
    let peers = peers.await;
    let all_confirmed = async {
        let NodeAnswers { answers, missing } = job.ask_each(peers, LearnGrowth { topic }, TIMEOUT).await;
        if !missing.is_empty() || answers.iter().any(|(_, is_confirmed)| !is_confirmed) {
            // A node that fails at once may still hold its lease.
            std::future::pending::<()>().await;
        }
    };
    job.timeout(TIMEOUT, all_confirmed).await;
    job.with(move |ctx| ctx.reply(id, Reply::DONE)).await;
}

#[derive(Clone, Debug, Codec)]
pub(crate) struct LearnGrowth {
    topic: TopicName,
}

impl Call for LearnGrowth {
    const KIND: u8 = 190;
    type Host = Admin;
    /// Whether the node's barrier has passed.
    type Reply = bool;

    async fn serve(self, job: &Job) -> bool {
        let vnode = job.with(move |ctx| ctx.meta.vnode_for_name(&self.topic)).await;
        job.barrier_as(Barrier::Census, vec![vnode]).await
    }
}
