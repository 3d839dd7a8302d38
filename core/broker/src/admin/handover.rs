//! Has a vnode's leader finish its open transactions before a planned move. Only a cluster at machine version 6 does.

use std::time::Duration;

use metadata::vnode::Ownership;
use types::{Codec, VnodeId};

use super::Admin;
use super::job::{Job, NODE_TIMEOUT};
use crate::jobs::calls::Call;
use crate::transactions::HANDOVER_WAIT_MAX;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, Codec)]
pub(crate) struct PrepareHandover {
    vnode: VnodeId,
    /// The tokens that the leader goes on coordinating.
    kept: Ownership,
}

impl Call for PrepareHandover {
    const KIND: u8 = 221;
    type Host = Admin;
    /// Whether all of the transactions have ended.
    type Reply = bool;

    async fn serve(self, job: &Job) -> bool {
        let Self { vnode, kept } = self;
        job.with_env(move |env| env.deps.transactions.begin_handover(env.deps.ctx, vnode, kept)).await;
        let wait = async {
            while !job.with_env(move |env| env.deps.transactions.continue_handover(env.deps.ctx, vnode)).await
            {
                job.sleep(POLL_INTERVAL).await;
            }
        };
        job.timeout(HANDOVER_WAIT_MAX, wait).await.is_some()
    }
}

pub(super) async fn run(job: Job, vnode: VnodeId, kept: Ownership) {
    job.call_leader(vnode, PrepareHandover { vnode, kept }, HANDOVER_WAIT_MAX + NODE_TIMEOUT).await;
    job.with_env(move |env| env.deps.control.on_handover_prepared(env.deps.ctx, vnode, kept)).await;
}
