//! The importer's state, and the modes that end. Those repeat a round that fails temporarily.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use client::{Client, Reason};
use futures_util::future::LocalBoxFuture;
use tokio::time::{Instant, sleep, sleep_until};
use types::settings::Changes;

use crate::checkpoint::{Checkpoint, INTERVAL};
use crate::copy::WORKERS;
use crate::entries::{Entry, Status};
use crate::fetch::FETCH_BYTES_MAX;
use crate::groups::Sent;
use crate::moment::Moment;
use crate::quarantine::TRIALS_MAX;
use crate::topic::{Partition, partitions, sum};
use crate::{AclReport, Error, Mode, Options, Progress, Report, Result, Source};

/// The time between two looks at an idle source.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(3);
const WARNINGS_MAX: usize = 10_000;
/// How often a lasting problem is mentioned.
pub(crate) const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// An import from one source into one cluster.
pub struct Importer<'a> {
    pub(crate) options: Options,
    pub(crate) source: Source,
    /// A connection answers in order, so each kind of work has its own.
    pub(crate) workers: Vec<Client>,
    pub(crate) attach_client: Client,
    pub(crate) checkpoint_client: Client,
    pub(crate) trial_clients: Vec<Client>,
    pub(crate) entries: RefCell<BTreeMap<Rc<str>, Entry>>,
    /// When the last complete listing began.
    pub(crate) listed_at: Cell<Option<Moment>>,
    /// The last listing up to which the topics of `--first` are known to be copied.
    pub(crate) first_copied_at: Cell<Option<Moment>>,
    /// The offsets last copied, by group and topic.
    pub(crate) groups: RefCell<BTreeMap<(String, Rc<str>), Sent>>,
    /// The settings last copied, by share group.
    pub(crate) share_settings: RefCell<BTreeMap<String, Rc<Changes>>>,
    pub(crate) acls: Cell<Option<AclReport>>,
    /// What [`Mode::Verify`] has found.
    pub(crate) differences: RefCell<BTreeSet<String>>,
    /// Shrinks while the target is overloaded. The target limits appends by their uncompressed size.
    pub(crate) fetch_bytes: Cell<i32>,
    pub(crate) was_overloaded: Cell<bool>,
    pub(crate) progress: &'a Cell<Progress>,
    warnings: RefCell<BTreeSet<String>>,
    reminders: RefCell<BTreeSet<String>>,
    reminders_since: Cell<Instant>,
}

/// The checkpoints of [`Mode::Copy`].
#[derive(Default)]
struct Schedule {
    pending: Option<Checkpoint>,
    last_began_at: Option<Moment>,
}

impl<'a> Importer<'a> {
    /// `target` must open further connections like `client`.
    pub async fn new(
        mut source: Source,
        (client, mut target): (Client, client::Options),
        options: Options,
        progress: &'a Cell<Progress>,
    ) -> Self {
        progress.set(Progress { phase: "reading metadata", ..Progress::default() });
        source.is_followed = options.mode == Mode::Follow;
        let connections = match options.mode {
            Mode::DryRun => 1,
            Mode::Copy | Mode::Finish | Mode::Verify => WORKERS,
            Mode::Follow => WORKERS + 2 + TRIALS_MAX,
        };
        // Workers share a connection rather than wait out a login rate limit.
        target.reconnect_timeout = Duration::ZERO;
        let mut clients = vec![client; WORKERS + 2 + TRIALS_MAX];
        for client in &mut clients[1..connections] {
            let Ok(own) = Box::pin(Client::connect_with(target.clone())).await else { break };
            *client = own;
        }
        Self {
            options,
            source,
            workers: clients[..WORKERS].to_vec(),
            attach_client: clients[WORKERS].clone(),
            checkpoint_client: clients[WORKERS + 1].clone(),
            trial_clients: clients[WORKERS + 2..].to_vec(),
            entries: RefCell::default(),
            listed_at: Cell::new(None),
            first_copied_at: Cell::new(None),
            groups: RefCell::default(),
            share_settings: RefCell::default(),
            acls: Cell::new(None),
            differences: RefCell::default(),
            fetch_bytes: Cell::new(FETCH_BYTES_MAX),
            was_overloaded: Cell::new(false),
            progress,
            warnings: RefCell::default(),
            reminders: RefCell::default(),
            reminders_since: Cell::new(Instant::now()),
        }
    }

    /// Runs until the [`Mode`] is satisfied. It may be cancelled at any time.
    // Boxed, so that it is compiled here, and not in the less optimized caller.
    #[inline(never)]
    pub fn run(&self) -> LocalBoxFuture<'_, Result<()>> {
        if self.options.mode == Mode::Follow {
            return Box::pin(self.follow());
        }
        Box::pin(self.run_rounds())
    }

    async fn run_rounds(&self) -> Result<()> {
        let mut failing_since: Option<Instant> = None;
        let mut schedule = Schedule::default();
        loop {
            let before = self.work_done();
            let result = Box::pin(self.round(&mut schedule)).await;
            match result {
                Ok(true) => return Ok(()),
                Ok(false) => failing_since = None,
                // A source that never answered is more likely misconfigured than down.
                Err(error) if !error.is_temporary() || self.source.brokers().is_empty() => {
                    return Err(error);
                }
                Err(error) => {
                    failing_since = failing_since.filter(|_| self.work_done() == before);
                    let elapsed = failing_since.get_or_insert_with(Instant::now).elapsed();
                    if elapsed >= self.options.retry_timeout {
                        return Err(error);
                    }
                    (self.options.on_warning)(&format!("{error}; retrying"));
                    self.progress.update(|it| Progress { phase: "retrying", ..it });
                    for entry in self.entries.borrow_mut().values_mut() {
                        entry.detach();
                    }
                    sleep(elapsed.clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX)).await;
                }
            }
        }
    }

    /// Changes whenever the import advances.
    fn work_done(&self) -> u64 {
        self.sum_of(|it| it.copied.get().saturating_add(it.compared.get().unwrap_or(0)))
    }

    /// Includes the topics that are no longer attached.
    fn sum_of(&self, count: fn(&Partition) -> u64) -> u64 {
        let topics = Vec::from_iter(self.entries.borrow().values().filter_map(|entry| entry.copy.clone()));
        sum(partitions(&topics).map(|(_, partition)| count(partition)))
    }

    /// Returns whether the import is complete.
    async fn round(&self, schedule: &mut Schedule) -> Result<bool> {
        let mode = self.options.mode;
        if mode == Mode::Verify {
            return Box::pin(self.verify()).await.map(|()| true);
        }
        let mut listed_at = self.refresh().await?;
        let next_poll = Instant::now() + POLL_INTERVAL;
        if mode == Mode::DryRun {
            self.check_partitions(&self.workers, &self.attached()).await?;
            let checkpoint = self.begin_checkpoint().await?;
            self.store_checkpoint(Some(&checkpoint)).await?;
            return self.check_expiry().await.map(|()| true);
        }
        if mode == Mode::Finish {
            self.check_idle()?;
        } else if schedule.pending.is_none() && schedule.last_began_at.is_none_or(|at| at.age() >= INTERVAL) {
            let checkpoint = self.begin_checkpoint().await?;
            schedule.last_began_at = Some(checkpoint.began_at);
            schedule.pending = Some(checkpoint);
            listed_at = self.refresh().await?;
        }
        self.begin("copying", |it| it.copied.get());
        Box::pin(self.copy(listed_at)).await?;
        let is_copied = partitions(&self.attached()).all(|(_, it)| it.copied.get() >= it.goal);
        if mode == Mode::Finish {
            return if is_copied { Box::pin(self.finish(next_poll)).await } else { Ok(false) };
        }
        if schedule.pending.as_ref().is_some_and(|checkpoint| self.has_reached(checkpoint)) {
            self.store_checkpoint(schedule.pending.as_ref()).await?;
            schedule.pending = None;
        }
        let is_blocked = schedule.pending.as_ref().is_some_and(|checkpoint| self.warn_of_delay(checkpoint));
        if is_copied && is_blocked {
            self.store_checkpoint(None).await?;
        }
        if is_copied && (is_blocked || schedule.pending.is_none()) {
            return self.check_expiry().await.map(|()| true);
        }
        sleep_until(next_poll).await;
        Ok(false)
    }

    /// Attaches and creates all topics. Returns the start of a listing that is newer than their ends.
    pub(crate) async fn refresh(&self) -> Result<Moment> {
        let listed_at = loop {
            let listed_at = self.list().await?;
            let detached =
                self.entries_where(|entry| matches!(entry.status, Status::Waiting | Status::Stopped));
            if detached.is_empty() {
                break listed_at;
            }
            self.attach_all(&detached).await?;
        };
        for topic in self.attached() {
            if !topic.is_created.get() && self.options.mode != Mode::DryRun {
                self.create(&self.attach_client, &topic).await?;
            }
        }
        Ok(listed_at)
    }

    pub(crate) fn begin(&self, phase: &'static str, position: fn(&Partition) -> u64) {
        let topics = self.attached();
        let [done, total] = [position, |it| it.log.last_stable]
            .map(|offset| sum(partitions(&topics).map(|(_, it)| offset(it).saturating_sub(it.log.start))));
        self.progress.update(|it| Progress { phase, done: done.min(total), total, ..it });
    }

    pub(crate) fn advance(&self, offsets: u64) {
        self.progress.update(|it| Progress { done: it.done.saturating_add(offsets).min(it.total), ..it });
    }

    /// A follower only mentions an error, and goes on with its other work. The other modes get it back.
    pub(crate) fn tolerate(&self, error: Error) -> Result<()> {
        // Only a new process reads a new password.
        let is_shut_out = matches!(
            error.reason(),
            Some(Reason::PermissionDenied | Reason::InvalidCredentials | Reason::AccountLocked)
        );
        if self.options.mode != Mode::Follow || is_shut_out {
            return Err(error);
        }
        self.remind(match error {
            Error::Stopped(cause, text) => format!("stopped as {}: {text}", cause.name()),
            error => format!("{error}; retrying"),
        });
        Ok(())
    }

    /// Warns once, and again in the report.
    pub(crate) fn warn(&self, text: String) {
        self.warn_unless_in(&mut self.warnings.borrow_mut(), text);
    }

    /// Warns once in each [`REMINDER_INTERVAL`].
    pub(crate) fn remind(&self, text: String) {
        let mut reminders = self.reminders.borrow_mut();
        if self.reminders_since.get().elapsed() >= REMINDER_INTERVAL {
            self.reminders_since.set(Instant::now());
            reminders.clear();
        }
        self.warn_unless_in(&mut reminders, text);
    }

    fn warn_unless_in(&self, known: &mut BTreeSet<String>, text: String) {
        if !known.contains(&text) {
            (self.options.on_warning)(&text);
            if known.len() < WARNINGS_MAX {
                known.insert(text);
            }
        }
    }

    /// What has been done so far.
    #[must_use]
    pub fn report(self) -> Report {
        let topics: Vec<_> = self.entries.borrow().values().map(Entry::report).collect();
        let mut groups: Vec<_> = self.groups.take().into_keys().map(|it| it.0).collect();
        groups.dedup();
        Report {
            groups,
            acls: self.acls.take(),
            copied_records: self.progress.get().records,
            copied_bytes: self.progress.get().bytes,
            compared_records: self.sum_of(|it| it.compared.get().unwrap_or(0)),
            remaining_offsets: sum(topics.iter().map(|it| it.remaining_offsets)),
            finished: !topics.is_empty()
                && self.entries_where(|entry| entry.status != Status::Finished).is_empty(),
            dry_run: self.options.mode == Mode::DryRun,
            verified: self.options.mode == Mode::Verify,
            warnings: self.warnings.take().into_iter().collect(),
            topics,
        }
    }
}
