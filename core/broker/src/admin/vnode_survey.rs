//! Asks every node about the vnodes that it leads, for the lease holder. Only a cluster at machine version 6 does.

use types::Codec;

use super::Admin;
use super::job::{Job, NODE_TIMEOUT};
use crate::control::SurveyReport;
use crate::jobs::calls::Call;
use crate::metadata::nodes;

#[derive(Clone, Copy, Debug, Codec)]
pub(crate) struct SurveyVnodes {}

impl Call for SurveyVnodes {
    const KIND: u8 = 220;
    type Host = Admin;
    type Reply = SurveyReport;

    async fn serve(self, job: &Job) -> SurveyReport {
        job.with_env(|env| {
            let ctx = &*env.deps.ctx;
            SurveyReport::of_node(ctx, env.deps.tier.state.is_cutting(ctx.rt.now))
        })
        .await
    }
}

/// The vnodes of a node that does not answer count as lacking members.
pub(super) async fn run(job: Job) {
    let asked = job.with(|ctx| Vec::from_iter(nodes::reachable_active_nodes(&ctx.rt, &ctx.meta))).await;
    let mut report = SurveyReport::default();
    for (_, answer) in job.ask_each(asked, SurveyVnodes {}, NODE_TIMEOUT).await.answers {
        report.merge(answer);
    }
    job.with_env(move |env| env.deps.control.on_survey(env.deps.ctx, report)).await;
}
