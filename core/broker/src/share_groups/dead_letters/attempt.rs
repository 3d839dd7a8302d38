//! One attempt at the leading dead records of one partition: reads them, appends their dead letters, and finishes them.
//!
//! The read and the append are client requests of the user who configured the dead-letter topic. That user's
//! permissions and consume quota therefore apply to each batch.

use std::time::Duration;

use metadata::machine::Version;
use metadata::vnode::{Command, DeadCause, Live, PartitionOutcomes, RetryDead, Run, RunState, StoreOutcomes};
use peer::message::group::GroupKey;
use types::{GroupName, KeySpan, ResetEpoch, TopicId, TopicName};

use super::target::Target;
use super::{BACKOFF, Cause, in_flight, log};
use crate::api::kafka::fetch::{self, Fetch, Idle, PartitionData, PartitionFetch};
use crate::api::kafka::share_config::DeadLetterTarget;
use crate::api::request::Request;
use crate::api::session::Session;
use crate::api::share_log::ShareEvent;
use crate::auth;
use crate::budget::Charge;
use crate::kafka::fetch::start_of;
use crate::metadata::{CLUSTER, Catalog};
use crate::payload::{Built, DeadRecords, Frames, Holes, Incomplete, MalformedBatch};
use crate::runtime::{ProposalError, VnodeResult};
use crate::share_groups::{Job, queues};

/// The size of a read, and of a batch of dead letters, unless a single one is larger.
const BATCH_BYTES: usize = 1024 * 1024;
/// A read for a few offsets is smaller. It returns at least one batch in any case.
const READ_BYTES_PER_OFFSET: u64 = 4096;
/// Bounds the Raft entry that finishes them.
const RUNS_MAX: usize = 4096;
/// How long an attempt waits for records that are in the object store.
const DOWNLOAD_WAIT: Duration = Duration::from_secs(5);

/// The leading dead runs of one partition, and the state in which they were found.
#[derive(Clone, Debug)]
pub(super) struct Work {
    pub(super) key: GroupKey,
    pub(super) partition: u32,
    pub(super) target: Option<DeadLetterTarget>,
    source: TopicName,
    /// See [`DeadRecords::topic_id`].
    source_id: Option<TopicId>,
    /// Another leader may have finished the runs, and then redelivered them.
    leadership: queues::Leadership,
    /// The group's isolation level. An aborted record is dead if its locks have timed out before any node read it.
    is_committed: bool,
    /// The vnode refuses to finish the runs if the span or the group's epoch has changed since.
    span: KeySpan,
    reset_epoch: ResetEpoch,
    /// Not empty.
    pub(super) runs: Vec<Run>,
    /// The first offset that retention has left.
    log_start: u64,
    /// What the offsets without a record are, from `log_start` on.
    holes: Holes,
}

pub(super) fn dead_runs<'a>(
    topic: Live<'a>,
    group: &GroupName,
    partition: u32,
) -> impl Iterator<Item = &'a Run> + use<'a> {
    topic.share_partition(group, partition).into_iter().flat_map(|stored| stored.runs.dead())
}

/// A needless dead letter is better than none. In a compacted topic, a hole may be anything. In a range that has split,
/// the frames also have the other half's records, so those are no holes. A lost record's key is lost with it, and each
/// half in which its offset is dead writes a letter.
fn holes_in(topic: Live<'_>, is_committed: bool) -> Holes {
    if is_committed && !topic.settings.is_compacted() { Holes::GoneOrAborted } else { Holes::Gone }
}

impl Work {
    /// `None` if the partition has no dead record.
    pub(super) fn of(
        meta: &Catalog,
        topic: Live<'_>,
        key: &GroupKey,
        partition: u32,
        leadership: queues::Leadership,
    ) -> Option<Self> {
        let chain = topic.chain(partition)?;
        let runs: Vec<Run> = dead_runs(topic, &key.group, partition).take(RUNS_MAX).copied().collect();
        let config = meta.share_config(&key.group);
        (!runs.is_empty()).then(|| Self {
            key: key.clone(),
            partition,
            target: config.dead_letters,
            source: topic.name.clone(),
            source_id: (meta.cluster().version() >= Version::RELEASE_0_7).then_some(topic.id()),
            leadership,
            is_committed: config.is_committed,
            span: chain.span(),
            reset_epoch: topic.reset_epoch(),
            runs,
            log_start: start_of(topic, chain),
            holes: holes_in(topic, config.is_committed),
        })
    }

    pub(super) fn start(&self) -> u64 {
        self.runs[0].start
    }

    pub(super) fn end(&self) -> u64 {
        self.runs[self.runs.len() - 1].end
    }

    fn has_expired(&self) -> bool {
        self.start() < self.log_start
    }

    fn runs_below(&self, end: u64) -> impl Iterator<Item = Run> {
        self.runs
            .iter()
            .filter(move |run| run.start < end)
            .map(move |run| Run { end: run.end.min(end), ..*run })
    }

    fn unreadable(&self) -> Cause {
        Cause::Unreadable { partition: self.partition, offset: self.start() }
    }
}

/// Finishes at least one offset, or says why it cannot.
pub(super) async fn run(job: &Job, work: &Work) -> Result<(), Cause> {
    let Some(configured) = &work.target else { return discard(job, work).await };
    match write_letters(job, work, configured).await {
        // Expired records do not count toward the group's limit, so they must not pile up until someone repairs this.
        Err(cause) if work.has_expired() && !cause.is_transient() => pass_expired(job, work).await,
        result => result,
    }
}

async fn write_letters(job: &Job, work: &Work, configured: &DeadLetterTarget) -> Result<(), Cause> {
    let mut room_bytes = BATCH_BYTES;
    loop {
        let session = session_of(job, work, configured).await;
        let target = Target::open(job, session, configured.topic.clone(), work.key.topic).await?;
        in_flight::reserve(job, room_bytes).await;
        let copied = copy(job, work, configured, target, room_bytes).await;
        in_flight::release(job, room_bytes).await;
        match copied? {
            Copied::Below(end) => return finish(job, work, end).await,
            Copied::NeedsRoom(bytes) => room_bytes = bytes,
        }
    }
}

async fn pass_expired(job: &Job, work: &Work) -> Result<(), Cause> {
    finish(job, work, work.log_start).await?;
    let count = work.runs_below(work.log_start).map(|run| run.end - run.start).sum();
    let event = ShareEvent::DeadRecordsExpired { partition: work.partition, offset: work.start(), count };
    let key = work.key.clone();
    job.with_env(move |env| {
        env.share.dead_letters.expired += count;
        log(env.deps.ctx, &key, event);
    })
    .await;
    Ok(())
}

/// The runs wait because some leader has seen a dead-letter topic. This node may only be behind that one.
async fn discard(job: &Job, work: &Work) -> Result<(), Cause> {
    let is_fresh = job.barrier(vec![CLUSTER]).await;
    let group = work.key.group.clone();
    let config = job.with(move |ctx| ctx.meta.share_config(&group)).await;
    if !is_fresh || config.dead_letters.is_some() {
        return Err(Cause::Unconfirmed);
    }
    let mut given_up = work.clone();
    if config.keeps_failed() {
        let is_spent =
            |run: &Run| matches!(run.state, RunState::Dead { cause: DeadCause::DeliveryLimit, .. });
        let topic = work.key.topic;
        let can_retry =
            job.with(move |ctx| ctx.meta.state_for(topic).version() >= Version::RELEASE_0_7).await;
        if can_retry && work.runs.iter().any(is_spent) {
            return retry_spent(job, work).await;
        }
        given_up.runs.retain(|run| !is_spent(run) || run.end <= work.log_start);
    }
    if given_up.runs.is_empty() {
        return Err(Cause::TargetUnset);
    }
    finish(job, &given_up, given_up.end()).await?;
    job.with_env(move |env| {
        for run in given_up.runs {
            env.share.dead_letters.on_discarded(env.deps.ctx, &given_up.key, given_up.partition, run);
        }
    })
    .await;
    Ok(())
}

/// Makes the records available again that have used their deliveries. The next attempt finds the other dead ones.
async fn retry_spent(job: &Job, work: &Work) -> Result<(), Cause> {
    let command = Command::RetryDead(RetryDead {
        topic: work.key.topic,
        group: work.key.group.clone(),
        at: job.with(|ctx| ctx.rt.wall).await,
        partition: work.partition,
        end: work.end(),
    });
    let result: VnodeResult = job.wait(move |env, tag| env.deps.ctx.propose_as_leader(&command, tag)).await;
    result.map(drop).map_err(|_| Cause::Unconfirmed)
}

enum Copied {
    /// Every dead offset below this one has a durable dead letter, or needs none.
    Below(u64),
    NeedsRoom(usize),
}

/// What becomes of one read.
enum Prepared {
    /// Nothing has to be appended.
    Done(Copied),
    Append {
        request: Box<Request>,
        count: u32,
        incomplete: Option<Incomplete>,
        end: u64,
    },
}

async fn copy(
    job: &Job,
    work: &Work,
    configured: &DeadLetterTarget,
    target: Target,
    room_bytes: usize,
) -> Result<Copied, Cause> {
    let Read { frames, end, holes, memory } =
        read(job, work, session_of(job, work, configured).await).await?;
    let dead = DeadRecords {
        topic: work.source.clone(),
        topic_id: work.source_id,
        is_committed: work.is_committed,
        partition: work.partition,
        group: work.key.group.clone(),
        runs: work.runs_below(end).collect(),
        now: job.with(|ctx| ctx.rt.wall).await,
        copies_record: configured.copies_record,
        holes,
        limits: target.form.limits,
        room_bytes,
    };
    let destination = target.clone();
    let prepared = job.compute(move || prepare(&dead, &frames, end, &destination)).await;
    drop(memory);
    match prepared.map_err(|_| work.unreadable())? {
        Prepared::Done(copied) => Ok(copied),
        Prepared::Append { request, count, incomplete, end } => {
            let session = session_of(job, work, configured).await;
            target.append(job, session, *request, work.key.topic).await?;
            job.with_env(move |env| env.share.dead_letters.written += u64::from(count)).await;
            if let Some(incomplete) = incomplete {
                report_incomplete(job, work, incomplete).await;
            }
            Ok(Copied::Below(end))
        }
    }
}

async fn report_incomplete(job: &Job, work: &Work, letters: Incomplete) {
    let event = ShareEvent::DeadLettersIncomplete { partition: work.partition, letters };
    let key = work.key.clone();
    job.with_env(move |env| {
        env.share.dead_letters.incomplete += letters.count;
        log(env.deps.ctx, &key, event);
    })
    .await;
}

fn prepare(
    dead: &DeadRecords,
    frames: &Frames,
    end: u64,
    target: &Target,
) -> Result<Prepared, MalformedBatch> {
    Ok(match dead.build(frames)? {
        Built::Nothing => Prepared::Done(Copied::Below(end)),
        Built::NeedsRoom(bytes) => Prepared::Done(Copied::NeedsRoom(bytes)),
        Built::Letters { letters, rest } => {
            let count = letters.count();
            let incomplete = letters.incomplete;
            let request = Box::new(target.request(dead.partition, letters)?);
            Prepared::Append { request, count, incomplete, end: rest.unwrap_or(end) }
        }
    })
}

/// All of the partition's records from the first dead offset up to `end`, which is greater.
struct Read {
    frames: Frames,
    end: u64,
    holes: Holes,
    memory: Option<Charge>,
}

async fn read(job: &Job, work: &Work, session: Session) -> Result<Read, Cause> {
    if work.has_expired() {
        check_source(job, work, session).await?;
        return Ok(Read { frames: Frames::default(), end: work.log_start, holes: Holes::Gone, memory: None });
    }
    let wanted = (work.end() - work.start()).saturating_mul(READ_BYTES_PER_OFFSET);
    let bytes_max = wanted.min(BATCH_BYTES as u64) as usize;
    let partition = PartitionFetch {
        topic: work.key.topic,
        partition: work.partition,
        offset: work.start(),
        until: work.end(),
        bytes_max,
        span: Some(work.span),
        continues: false,
        turn: 0,
    };
    // The first fetch only starts a download. By the next attempt, other reads could have evicted it from the cache.
    for wait in [Duration::ZERO, DOWNLOAD_WAIT] {
        let request = fetch::Request::Fetch(Fetch {
            partitions: vec![partition],
            idle: Idle::default(),
            wait,
            bytes_min: 1,
            bytes_max,
            accepts_zstd: true,
            is_committed: work.is_committed,
            is_metered: true,
            stops_at_corruption: false,
        });
        let Ok(fetch::Reply::Fetched(mut fetched)) = job.request(session.clone(), request).await else {
            break;
        };
        let Some(Ok(PartitionData { frames, next, has_loss, .. })) = fetched.partitions.pop() else { break };
        if next > work.start() {
            // Nobody can tell whether a lost record was aborted.
            let holes = if has_loss { Holes::Gone } else { work.holes };
            return Ok(Read { frames, end: next, holes, memory: Some(fetched.memory) });
        }
    }
    // A fetch does not tell a denial from a topic that it cannot find.
    check_source(job, work, session).await?;
    Err(work.unreadable())
}

async fn check_source(job: &Job, work: &Work, session: Session) -> Result<(), Cause> {
    let source = work.source.clone();
    let may_read =
        job.with(move |ctx| auth::can_consume(ctx, &session, source.as_str().as_bytes(), None)).await;
    if may_read { Ok(()) } else { Err(Cause::SourceDenied) }
}

/// Finishes the runs below `end`. It repeats a lost proposal, because a new attempt would repeat the dead letters.
async fn finish(job: &Job, work: &Work, end: u64) -> Result<(), Cause> {
    let runs = work.runs_below(end).map(|run| Run { state: RunState::Finished, ..run }).collect();
    let outcomes = StoreOutcomes {
        topic: work.key.topic,
        group: work.key.group.clone(),
        reset_epoch: work.reset_epoch,
        at: job.with(|ctx| ctx.rt.wall).await,
        partitions: vec![PartitionOutcomes { partition: work.partition, span: work.span, runs }],
    };
    let mut failures = 0;
    loop {
        let key = work.key.clone();
        if job.with(move |ctx| queues::check(ctx, &key)).await != Ok(work.leadership) {
            return Err(Cause::Unconfirmed);
        }
        match queues::store(job, outcomes.clone()).await {
            Ok(_) => return Ok(()),
            Err(ProposalError::Refused(_)) => return Err(Cause::Unconfirmed),
            Err(ProposalError::Lost(_)) => job.back_off(failures, BACKOFF.max).await,
        }
        failures = failures.saturating_add(1);
    }
}

/// Each request gets a new session, because a change of password ends the earlier ones.
async fn session_of(job: &Job, work: &Work, configured: &DeadLetterTarget) -> Session {
    let user = auth::RecordedUser::from_stored(&configured.user);
    let source = work.source.clone();
    let target = configured.topic.clone();
    job.with(move |ctx| user.session(ctx, source.as_str().as_bytes(), target.as_str().as_bytes())).await
}
