//! Answers `group_progress`. Only the group's coordinator has the history that a state needs.

use types::Codec;
use wire::response::GroupProgress;
use wire::{Payload, Reason};

use crate::admin::job::{Job, NODE_TIMEOUT};
use crate::admin::{Admin, Outcome, ready};
use crate::groups::GroupKey;
use crate::groups::lag::coordinates;
use crate::jobs::calls::Call;
use crate::metadata::leader_calls::Retry;
use crate::runtime::tags::groups::{LagRequester, Measured};

#[derive(Debug, Codec)]
pub(crate) struct Measure {
    key: GroupKey,
}

impl Call for Measure {
    const KIND: u8 = 130;
    const RETRY: Retry = Retry::Idempotent;
    type Host = Admin;
    type Reply = Measured;

    async fn serve(self, job: &Job) -> Measured {
        let key = self.key;
        job.wait(move |env, tag| {
            let requester = LagRequester::Job(tag);
            let refusal = if !coordinates(env.deps.ctx, key.topic) {
                Measured::Unavailable
            } else if env.deps.with_groups(|groups, deps| groups.measure_lag(deps, key, requester)).is_err() {
                Measured::Overloaded
            } else {
                return;
            };
            env.deps.ctx.rt.complete_job(tag, refusal);
        })
        .await
    }
}

pub(crate) async fn report(job: Job, key: GroupKey) -> Outcome {
    ready(Payload::GroupProgress(measure(&job, key).await?))
}

pub(super) async fn measure(job: &Job, key: GroupKey) -> Result<Box<GroupProgress>, Reason> {
    let topic = key.topic;
    let vnode = job.with(move |ctx| ctx.meta.owner_of(topic)).await.ok_or(Reason::Unavailable)?;
    match job.call_leader(vnode, Measure { key }, NODE_TIMEOUT).await {
        Some((_, Measured::Progress(progress))) => Ok(progress),
        Some((_, Measured::Overloaded)) => Err(Reason::Overloaded),
        Some((_, Measured::Unavailable)) | None => Err(Reason::Unavailable),
    }
}
