//! Writes the dead letters of the share groups whose vnode this node leads.
//!
//! The work follows from the replicated state alone, so a new leader continues it. A group has at most one job, which
//! takes one batch from each partition in turn. A partition that fails backs off, while the others go on.
//!
//! Invariants:
//! - A dead record is finished only if its dead letter is durable, if it never was a record of its group's partition,
//!   if it has expired and the target refuses its letter, or if a read barrier has shown that its group has no
//!   dead-letter topic. In an ordered group, the last does not apply to a record that has used its deliveries.
//! - A group has a [`Progress`] exactly while its job runs or its timer is set.

mod attempt;
mod discards;
mod in_flight;
mod target;

use std::mem::{Discriminant, discriminant};
use std::ops::Range;
use std::time::Duration;

use metadata::vnode::Run;
use peer::message::group::GroupKey;
use types::collections::SortedMap;
use types::{Backoff, Instant};
use wire::Reason;

use self::attempt::Work;
use super::{Job, ShareGroups, ordered, queues};
use crate::api::action::LogEvent;
use crate::api::kafka::share_stats::ShareStats;
use crate::api::share_log::ShareEvent;
use crate::context::Context;
use crate::jobs::Jobs;
use crate::runtime::InternalEvent;
use crate::runtime::tags::share_groups::ShareTimer;

const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(250), max: Duration::from_secs(10) };
/// Bounds the attempts of a group whose many partitions all fail.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(20);
/// A download or a failover makes a partition fail once or twice, which is not worth a log line.
const FAILURES_LOGGED_MIN: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct DeadLetters {
    groups: SortedMap<GroupKey, Progress>,
    in_flight: in_flight::InFlight,
    discards: discards::Discards,
    written: u64,
    /// Those of `written` that lack parts of their records.
    incomplete: u64,
    /// The records that have expired while the target refused their letters.
    expired: u64,
}

#[derive(Debug, Default)]
struct Progress {
    is_running: bool,
    /// The offsets of the attempt that is running, in whichever partition.
    at: Range<u64>,
    next_partition: u32,
    /// The partitions whose last attempt has failed.
    failures: SortedMap<u32, Failure>,
    /// The kinds of cause that were logged since the group last had no failure.
    logged: Vec<Discriminant<Cause>>,
}

#[derive(Debug)]
struct Failure {
    cause: Cause,
    count: u32,
    retry_at: Instant,
}

/// Why dead records keep waiting. The text names no topic or user, because not all who see it may know them.
#[derive(Clone, Debug, thiserror::Error)]
enum Cause {
    #[error("the dead-letter topic is the topic that the records come from")]
    SameTopic,
    #[error("the dead-letter topic does not exist")]
    NoTarget,
    #[error(
        "the group has no dead-letter topic. They are retried once the upgrade is finalized, and \
         `malachi group skip` gives one up"
    )]
    TargetUnset,
    #[error("the dead-letter topic lacks errors.deadletterqueue.group.enable=true")]
    NotEnabled,
    #[error("the user who configured the dead-letter topic may not produce to it")]
    TargetDenied,
    #[error("the user who configured the dead-letter topic may not consume the dead records")]
    SourceDenied,
    #[error("the dead-letter topic refuses the records: {0}")]
    Refused(String),
    #[error("the dead-letter topic is unavailable ({})", .0.as_str())]
    Unavailable(Reason),
    #[error("the record at offset {offset} of partition {partition} cannot be read")]
    Unreadable { partition: u32, offset: u64 },
    #[error("the group's settings or state cannot be confirmed")]
    Unconfirmed,
}

impl Cause {
    /// Whether it can end without an operator.
    fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Unreadable { .. } | Self::Unconfirmed)
    }
}

impl DeadLetters {
    pub(super) fn on_event(
        &mut self,
        ctx: &mut Context,
        jobs: &mut Jobs<ShareGroups>,
        event: &InternalEvent,
    ) {
        match event {
            InternalEvent::RecordsDied(key) => self.on_dead_records(ctx, jobs, key),
            InternalEvent::Serving
            | InternalEvent::VnodeLoaded
            | InternalEvent::BecameLeader
            | InternalEvent::OwnershipChanged
            | InternalEvent::SnapshotInstalled(_)
            | InternalEvent::TopicMigrated(_)
            | InternalEvent::TopicCreated(_) => self.find_groups(ctx, jobs),
            _ => {}
        }
    }

    fn find_groups(&mut self, ctx: &mut Context, jobs: &mut Jobs<ShareGroups>) {
        let rows =
            ctx.raft.led_groups().flat_map(|vnode| ctx.meta.vnode_state(vnode).groups_with_dead_records());
        let keys = rows.map(|(topic, group)| GroupKey { topic: *topic, group: group.clone() });
        let found: Vec<GroupKey> = keys.filter(|key| !self.groups.contains_key(key)).collect();
        for key in &found {
            self.on_dead_records(ctx, jobs, key);
        }
    }

    /// Starts the group's job, unless it is running. The group may have dead records, or its timer has fired.
    pub(super) fn on_dead_records(
        &mut self,
        ctx: &mut Context,
        jobs: &mut Jobs<ShareGroups>,
        key: &GroupKey,
    ) {
        if !self.groups.contains_key(key) && !leads(ctx, key) {
            return;
        }
        let progress = self.groups.entry(key.clone()).or_default();
        if !progress.is_running {
            progress.is_running = true;
            ctx.rt.timers.cancel(ShareTimer::DeadLetters(key.clone()));
            let key = key.clone();
            jobs.spawn(move |job| run(job, key));
        }
    }

    /// Counts and logs a `Dead` run that was finished because its group has no dead-letter topic.
    pub(super) fn on_discarded(&mut self, ctx: &mut Context, key: &GroupKey, partition: u32, run: Run) {
        self.discards.add(ctx, key, partition, run);
    }

    pub(super) fn on_discard_timer(&mut self, ctx: &mut Context) {
        self.discards.flush(ctx);
    }

    /// Why dead records of the group keep waiting, if any do.
    pub(super) fn failure(&self, key: &GroupKey) -> Option<String> {
        let failures = self.groups.get(key)?.failures.values();
        failures.max_by_key(|failure| failure.count).map(|failure| failure.cause.to_string())
    }

    /// Whether an attempt may yet finish this offset, even if that has happened already.
    pub(super) fn is_at(&self, key: &GroupKey, offset: u64) -> bool {
        self.groups.get(key).is_some_and(|progress| progress.at.contains(&offset))
    }

    /// Adds the counters of dead letters.
    pub(super) fn stats(&self, others: ShareStats) -> ShareStats {
        ShareStats {
            dead_lettered: self.written,
            incomplete_letters: self.incomplete,
            discarded: self.discards.total() + self.expired,
            ..others
        }
    }

    /// After `None`, the job must end. Its timer is then set if records are left.
    fn next_work(&mut self, ctx: &mut Context, key: &GroupKey) -> Option<Work> {
        let progress = self.groups.get_mut(key)?;
        let retry_at = if let Ok(leadership) = queues::check(ctx, key) {
            if let Some(work) = progress.find_work(ctx, key, leadership) {
                progress.at = work.start()..work.end();
                return Some(work);
            }
            progress.log_recovery(ctx, key);
            progress.failures.values().map(|failure| failure.retry_at).min()
        } else {
            // No event follows a migration that is given up.
            let is_migrating = ctx.meta.state_for(key.topic).migration_of(key.topic).is_some();
            (is_migrating && leads(ctx, key)).then(|| ctx.rt.now.plus(BACKOFF.initial))
        };
        progress.is_running = false;
        match retry_at {
            Some(at) => ctx.rt.timers.set(ShareTimer::DeadLetters(key.clone()), at),
            None => _ = self.groups.remove(key),
        }
        None
    }

    fn on_attempt_ended(&mut self, ctx: &mut Context, work: &Work, result: Result<(), Cause>) {
        let Some(progress) = self.groups.get_mut(&work.key) else { return };
        progress.at = 0..0;
        let earlier = progress.failures.remove(&work.partition).map_or(0, |failure| failure.count);
        let Err(cause) = result else { return progress.log_recovery(ctx, &work.key) };
        let count = earlier.saturating_add(1);
        if count >= FAILURES_LOGGED_MIN && !progress.logged.contains(&discriminant(&cause)) {
            progress.logged.push(discriminant(&cause));
            let target = work.target.as_ref().map(|target| target.topic.clone());
            log(ctx, &work.key, ShareEvent::DeadLettersFailing { target, reason: cause.to_string() });
        }
        let retry_at = ctx.rt.now.plus(BACKOFF.delay(earlier));
        progress.failures.insert(work.partition, Failure { cause, count, retry_at });
    }
}

impl Progress {
    /// Takes the next partition that has dead records and is not backing off.
    fn find_work(&mut self, ctx: &Context, key: &GroupKey, leadership: queues::Leadership) -> Option<Work> {
        let topic = ctx.meta.resolve(key.topic).ok()?;
        let count = topic.partition_count() as u32;
        self.failures.retain(|partition, _| *partition < count);
        let first = self.next_partition.min(count);
        for partition in (first..count).chain(0..first) {
            if attempt::dead_runs(topic, &key.group, partition).next().is_none() {
                self.failures.remove(&partition);
            } else if self.failures.get(&partition).is_none_or(|failure| failure.retry_at <= ctx.rt.now) {
                self.next_partition = partition + 1;
                return Work::of(&ctx.meta, topic, key, partition, leadership);
            }
        }
        None
    }

    fn log_recovery(&mut self, ctx: &mut Context, key: &GroupKey) {
        if self.failures.is_empty() && !self.logged.is_empty() {
            self.logged.clear();
            log(ctx, key, ShareEvent::DeadLettersRecovered);
        }
    }
}

async fn run(job: Job, key: GroupKey) {
    loop {
        let key = key.clone();
        let next = job.with_env(move |env| env.share.dead_letters.next_work(env.deps.ctx, &key));
        let Some(work) = next.await else { return };
        let result = attempt::run(&job, &work).await;
        let has_failed = result.is_err();
        job.with_env(move |env| {
            env.share.dead_letters.on_attempt_ended(env.deps.ctx, &work, result);
            ordered::leader::on_dead_records_finished(
                env.share,
                env.deps.ctx,
                &work.key,
                work.partition,
                &work.runs,
            );
        })
        .await;
        if has_failed {
            job.sleep(PAUSE_AFTER_FAILURE).await;
        }
    }
}

fn leads(ctx: &Context, key: &GroupKey) -> bool {
    ctx.raft.topic_leadership(&ctx.meta, key.topic).is_some()
}

fn log(ctx: &mut Context, key: &GroupKey, event: ShareEvent) {
    let topic = ctx.meta.topic_display_name(key.topic);
    ctx.log(LogEvent::ShareGroup { topic, group: key.group.clone(), event });
}
