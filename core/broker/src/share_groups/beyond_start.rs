//! Tells what lies above a share group's start offsets, which is more than Kafka's protocol shows.

use metadata::vnode::RunState;
use peer::message::group::GroupKey;
use types::codec::Codec;
use types::collections::SortedMap;
use types::mirror::FinishedRuns;

use super::{Job, ShareGroups, queues};
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::metadata::leader_calls::Retry;

/// It goes to the leader of the topic's vnode, and only at machine version 7. The reply is `None` if a retry may
/// succeed.
#[derive(Clone, Debug, Codec)]
pub(crate) struct InspectBeyondStart {
    pub(crate) key: GroupKey,
    pub(crate) with_runs: bool,
}

#[derive(Clone, Debug, Default, Codec)]
pub(crate) struct BeyondStart {
    /// The number of records that wait for their time, by partition.
    pub(crate) delayed: SortedMap<u32, u64>,
    /// Empty unless they were asked for.
    pub(crate) finished: FinishedRuns,
}

impl Call for InspectBeyondStart {
    const KIND: u8 = 122;
    const RETRY: Retry = Retry::Idempotent;
    type Host = ShareGroups;
    type Reply = Option<BeyondStart>;

    async fn serve(self, job: &Job) -> Option<BeyondStart> {
        job.with(move |ctx| self.answer(ctx)).await
    }
}

impl InspectBeyondStart {
    fn answer(&self, ctx: &Context) -> Option<BeyondStart> {
        queues::check(ctx, &self.key).ok()?;
        let topic = ctx.meta.resolve(self.key.topic).ok()?;
        let delayed = ctx.positions.delayed(&self.key);
        let mut beyond = BeyondStart::default();
        for partition in 0..topic.partition_count() as u32 {
            let span = topic.chain(partition)?.span();
            beyond.delayed.extend(delayed.get(&span.start()).map(|count| (partition, *count)));
            if !self.with_runs {
                continue;
            }
            let runs = topic.share_partition(&self.key.group, partition)?.runs;
            let finished = runs.iter().filter(|run| run.state == RunState::Finished);
            let offsets = Vec::from_iter(finished.map(|run| run.start..run.end));
            if !offsets.is_empty() {
                beyond.finished.insert(partition, offsets);
            }
        }
        Some(beyond)
    }
}
