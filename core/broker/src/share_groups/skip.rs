//! Lists the records that have failed in a share group, and gives one of them up for an operator.
//!
//! A skip rejects the record as a worker would. So it gets its dead letter, or is counted and logged as discarded. A
//! lock that it has meanwhile still holds its key, because that worker may be running.
//!
//! The calls go to the leader of the topic's vnode. They propose only commands that release 0.6 has, because a key can
//! be stuck before an upgrade is finalized. A leader of that release answers that it is overloaded.

use metadata::vnode::{DeadCause, Live, PartitionOutcomes, Run, RunState, SharePartition, StoreOutcomes};
use peer::message::group::GroupKey;
use types::codec::Codec;
use types::cursor::SpanPosition;
use types::{GroupName, KeySpan, RangeSeq, RecordId};

use super::{Job, ShareGroups, ordered, queues};
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::kafka::fetch::start_of;
use crate::metadata::leader_calls::Retry;

/// Each listed record costs a read.
const LISTED_PER_PARTITION_MAX: usize = 32;
const LISTED_MAX: usize = 1024;

/// A share group's progress in one partition, with a start that has passed the expired offsets.
pub(crate) fn retained<'a>(topic: Live<'a>, group: &GroupName, partition: u32) -> Option<SharePartition<'a>> {
    let stored = topic.share_partition(group, partition)?;
    let start = stored.start.max(start_of(topic, topic.chain(partition)?));
    Some(SharePartition { start, ..stored })
}

/// A record that has failed, and is to be delivered again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failed {
    pub(crate) offset: u64,
    pub(crate) deliveries: u16,
}

/// The first such record of the partition. It visits the runs before that.
pub(crate) fn first_failed(stored: SharePartition<'_>) -> Option<Failed> {
    if stored.runs.counts_from(stored.start).available == 0 {
        return None;
    }
    stored.runs.ending_after(stored.start).find_map(|run| match run.state {
        RunState::Available { deliveries: deliveries @ 1.. } => {
            Some(Failed { offset: run.start.max(stored.start), deliveries })
        }
        _ => None,
    })
}

/// The outcome that gives up a record in this state. `None` if it cannot be skipped.
fn outcome_of(state: RunState, keeps_failed: bool) -> Option<RunState> {
    match state {
        RunState::Available { deliveries: deliveries @ 1.. } => {
            Some(RunState::Dead { deliveries, cause: DeadCause::Rejected })
        }
        // It has died while the group had a dead-letter topic.
        RunState::Dead { cause: DeadCause::DeliveryLimit, .. } if keeps_failed => Some(RunState::Finished),
        _ => None,
    }
}

/// Asks for the first records of each partition that can be skipped. The reply is `None` if a retry may succeed.
#[derive(Clone, Debug, Codec)]
pub(crate) struct ListSkippable {
    pub(crate) key: GroupKey,
}

/// Where the records of one partition are stored.
#[derive(Clone, Debug, Codec)]
pub(crate) struct Skippable {
    /// The partition's current range.
    pub(crate) range: RangeSeq,
    pub(crate) records: Vec<SpanPosition>,
}

impl Call for ListSkippable {
    const KIND: u8 = 120;
    const RETRY: Retry = Retry::Idempotent;
    type Host = ShareGroups;
    type Reply = Option<Vec<Skippable>>;

    async fn serve(self, job: &Job) -> Option<Vec<Skippable>> {
        job.with(move |ctx| list(ctx, &self.key)).await
    }
}

fn list(ctx: &Context, key: &GroupKey) -> Option<Vec<Skippable>> {
    queues::check(ctx, key).ok()?;
    let topic = ctx.meta.resolve(key.topic).ok()?;
    let keeps_failed = ctx.meta.share_config(&key.group).keeps_failed();
    let mut room = LISTED_MAX;
    let mut all = Vec::new();
    for partition in 0..topic.partition_count() as u32 {
        let Some(chain) = topic.chain(partition) else { continue };
        let Some(stored) = retained(topic, &key.group, partition) else { continue };
        let runs = stored.runs.ending_after(stored.start);
        let skippable = runs.filter(|run| outcome_of(run.state, keeps_failed).is_some());
        let offsets = skippable.flat_map(|run| run.start.max(stored.start)..run.end);
        let first = offsets.take(room.min(LISTED_PER_PARTITION_MAX));
        let records = Vec::from_iter(first.map(|offset| chain.position_at(offset)));
        if !records.is_empty() {
            room -= records.len();
            all.push(Skippable { range: chain.leaf().seq, records });
        }
    }
    Some(all)
}

/// Gives up a record that has failed.
#[derive(Clone, Debug, Codec)]
pub(crate) struct GiveUp {
    pub(crate) key: GroupKey,
    pub(crate) record: RecordId,
    /// The span of its key alone, which tells its partition after a split.
    pub(crate) slot: KeySpan,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub(crate) enum GiveUpReply {
    Done = 0,
    /// The record was finished or dead before.
    Passed = 1,
    NotFailed = 2,
    /// A retry may succeed, or find the record passed.
    Unavailable = 3,
}

impl Call for GiveUp {
    const KIND: u8 = 121;
    type Host = ShareGroups;
    type Reply = GiveUpReply;

    async fn serve(self, job: &Job) -> GiveUpReply {
        self.run(job).await.err().unwrap_or(GiveUpReply::Done)
    }
}

struct Plan {
    partition: u32,
    /// The record, in its state before the skip.
    before: Run,
    command: StoreOutcomes,
}

impl GiveUp {
    async fn run(self, job: &Job) -> Result<(), GiveUpReply> {
        let key = self.key.clone();
        let Plan { partition, before, command } = job.with(move |ctx| self.plan(ctx)).await?;
        queues::store(job, command).await.map_err(|_| GiveUpReply::Unavailable)?;
        if matches!(before.state, RunState::Dead { .. }) {
            job.with_env(move |env| {
                env.share.dead_letters.on_discarded(env.deps.ctx, &key, partition, before);
                ordered::leader::on_dead_records_finished(
                    env.share,
                    env.deps.ctx,
                    &key,
                    partition,
                    &[before],
                );
            })
            .await;
        }
        Ok(())
    }

    fn plan(self, ctx: &Context) -> Result<Plan, GiveUpReply> {
        let Self { key, record, slot } = self;
        queues::check(ctx, &key).map_err(|_| GiveUpReply::Unavailable)?;
        let topic = ctx.meta.resolve(key.topic).map_err(|_| GiveUpReply::Unavailable)?;
        let mut chains = (0..topic.partition_count() as u32).filter_map(|it| Some((it, topic.chain(it)?)));
        let found = chains.find(|(_, chain)| chain.span().covers(slot));
        let (partition, chain) = found.ok_or(GiveUpReply::Unavailable)?;
        let link = chain.link(record.range).ok_or(GiveUpReply::Unavailable)?;
        let stored = topic.share_partition(&key.group, partition).ok_or(GiveUpReply::Unavailable)?;
        let start = link.partition_offset(record.offset);
        let state = stored.state_at(start).ok_or(GiveUpReply::NotFailed)?;
        let Some(outcome) = outcome_of(state, ctx.meta.share_config(&key.group).keeps_failed()) else {
            return Err(if stored.is_deliverable(start) {
                GiveUpReply::NotFailed
            } else {
                GiveUpReply::Passed
            });
        };
        let before = Run { start, end: start.saturating_add(1), state };
        let runs = vec![Run { state: outcome, ..before }];
        let command = StoreOutcomes {
            topic: key.topic,
            group: key.group,
            reset_epoch: topic.reset_epoch(),
            at: ctx.rt.wall,
            partitions: vec![PartitionOutcomes { partition, span: chain.span(), runs }],
        };
        Ok(Plan { partition, before, command })
    }
}
