//! Attaches a topic to its copy in the target, and detaches or stops it after an error.

use std::rc::Rc;
use std::time::Duration;

use client::{Client, ImportInfo, Reason};
use tokio::time::Instant;
use types::mirror::{DETAIL_BYTES_MAX, Report, Stop};
use types::settings::{self, Changes, Settings};

use crate::entries::{Entry, Status};
use crate::moment::Moment;
use crate::settings::SourceSettings;
use crate::source::Original;
use crate::topic::Topic;
use crate::{Error, Importer, Mode, Options, Result, Source, StopCause, cannot, concurrently};

/// A broker with stale metadata may leave out a topic that exists, which checkpoints must not pass.
const DELETED_AFTER: Duration = Duration::from_secs(10);
/// The pause before another attempt to attach a topic.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// A topic, as the target has it.
pub(crate) struct Stored {
    pub(crate) partitions: usize,
    pub(crate) settings: Settings,
    pub(crate) import: Option<ImportInfo>,
}

/// `None` if the target has no such topic.
pub(crate) async fn describe(client: &Client, name: &str) -> Result<Option<Stored>> {
    let setup = match client.describe_setup(name).await {
        Err(error) if error.reason() == Some(Reason::NoSuchTopic) => return Ok(None),
        result => result.map_err(cannot("describe", format!("topic {name:?}")))?,
    };
    let mut settings = Settings::default();
    settings.merge(setup.settings.into_iter().map(|(name, value)| (name, Some(value))));
    Ok(Some(Stored { partitions: setup.partitions as usize, settings, import: setup.import }))
}

/// `None` unless the target is importing the topic.
pub(crate) async fn describe_mirror(client: &Client, name: &str) -> Result<Option<ImportInfo>> {
    Ok(describe(client, name).await?.and_then(|stored| stored.import).filter(|import| !import.is_finished))
}

impl Importer<'_> {
    pub(crate) async fn attach_all(&self, entries: &[Entry]) -> Result<()> {
        concurrently(entries.iter().map(|entry| self.attach_or_fail(&self.attach_client, entry)))
            .await
            .map(drop)
    }

    pub(crate) async fn attach_or_fail(&self, client: &Client, entry: &Entry) -> Result<()> {
        let began = Instant::now();
        let Err(error) = Box::pin(self.attach(client, entry)).await else { return Ok(()) };
        self.quarantine_if_slow(&entry.original.name, began.elapsed());
        self.fail(client, &entry.original.name, error).await
    }

    async fn attach(&self, client: &Client, entry: &Entry) -> Result<()> {
        let Original { name, identity, error, .. } = &*entry.original;
        if let Some(since) = entry.missing_since {
            return self.on_missing(client, name, since).await;
        }
        if let Some(error) = error {
            return Err(error.clone());
        }
        let Some(stored) = describe(client, name).await? else {
            self.install(entry, Box::pin(self.prepare(client, &entry.original)).await?);
            return Ok(());
        };
        let Some(import) = &stored.import else {
            return Err(Error::Refused(format!("topic {name:?} already exists here, and was not imported")));
        };
        if import.source != *identity {
            let old = &import.source;
            let text = format!(
                "topic {name:?} was recreated, or is in another cluster: it was {old}, and is {identity}"
            );
            // An importer with the wrong address must not mark the topics of another.
            let is_ours = self.source.has_issued(old);
            return Err(if is_ours {
                Error::Stopped(StopCause::Replaced, text)
            } else {
                Error::Changed(text)
            });
        }
        if import.is_finished {
            self.warn(format!(
                "the import of topic {name:?} is already finished; later changes in Kafka are not copied"
            ));
            self.change_entry(name, |entry| entry.status = Status::Finished);
            return Ok(());
        }
        if let Some(stop) = import.progress.stop.as_ref().filter(|stop| self.still_holds(stop.cause, entry)) {
            return Err(Error::Stopped(stop.cause, stop.detail.clone()));
        }
        self.install(entry, Box::pin(self.resume(client, &entry.original, &stored, import)).await?);
        Ok(())
    }

    /// Whether a recorded stop needs no new look at the source.
    fn still_holds(&self, cause: StopCause, entry: &Entry) -> bool {
        match cause {
            StopCause::Diverged => true,
            StopCause::Stale => !self.options.allow_stale,
            // A new process may have other options.
            StopCause::Gap | StopCause::InvalidBatch => entry.status == Status::Stopped,
            StopCause::Truncated => entry.status == Status::Stopped && is_truncated(entry),
            StopCause::Deleted | StopCause::Replaced | StopCause::DataLoss => false,
        }
    }

    async fn on_missing(&self, client: &Client, name: &str, since: Instant) -> Result<()> {
        let mirror = describe_mirror(client, name).await?;
        if mirror.is_none_or(|import| !self.source.has_issued(&import.source)) {
            self.entries.borrow_mut().remove(name);
            self.forget_groups(name);
            return Ok(());
        }
        let text = format!("topic {name:?} is no longer in Kafka, or this user may not describe it");
        let is_deleted =
            self.listed_at.get().is_some_and(|listed_at| since.elapsed() >= DELETED_AFTER + listed_at.age());
        Err(if is_deleted { Error::Stopped(StopCause::Deleted, text) } else { Error::Unavailable(text) })
    }

    fn install(&self, before: &Entry, mut topic: Topic) {
        let name = &before.original.name;
        if let Some(earlier) = &before.copy
            && !topic.continue_from(earlier)
        {
            self.forget_groups(name);
            self.change_entry(name, |entry| entry.starts.clear());
        }
        self.change_entry(name, |entry| {
            entry.copy = Some(Rc::new(topic));
            entry.status = Status::Attached;
        });
    }

    /// Checks a new topic. Only a follower also creates it; the other modes check all topics first.
    async fn prepare(&self, client: &Client, original: &Original) -> Result<Topic> {
        original.check_available()?;
        let settings = self.read_settings(&original.name).await?;
        let mut topic = Topic::new(original, &settings);
        self.check_routing(&topic, &settings)?;
        topic.check_creation(client).await?;
        topic.check_name(client, &self.options).await?;
        if let Some(warning) = topic.adopt_factor(&self.source, client, original.replication_factor).await? {
            self.warn(warning);
        }
        if self.options.mode == Mode::Follow {
            self.create(client, &topic).await?;
        }
        Ok(topic)
    }

    pub(crate) async fn create(&self, client: &Client, topic: &Topic) -> Result<()> {
        let mut target = topic.at(client);
        // After a promotion, an operator may still run a copy to add topics.
        if self.options.mode == Mode::Follow {
            target = self.guarded(target);
        }
        let result = target.create(&topic.copied(), &topic.settings, false).await;
        if result.as_ref().is_err_and(|error| error.reason() == Some(Reason::NotImporting)) {
            return Err(Error::Refused(format!(
                "{topic} gets no mirror, because a selected topic is promoted (leave those out with --exclude-topics)"
            )));
        }
        result.map_err(cannot("create", topic))?;
        topic.is_created.set(true);
        topic.report_beginning(client).await
    }

    async fn resume(
        &self,
        client: &Client,
        original: &Original,
        stored: &Stored,
        import: &ImportInfo,
    ) -> Result<Topic> {
        let described_at = Moment::now();
        let is_dry_run = self.options.mode == Mode::DryRun;
        let settings = self.read_settings(&original.name).await?;
        let mut topic = Topic::new(original, &settings);
        topic.is_created.set(true);
        topic.tombstone_retention = settings.tombstone_retention(&stored.settings);
        let ours = stored.partitions;
        let theirs = original.logs.len();
        if theirs < ours {
            return Err(Error::Unavailable(format!(
                "{topic} has {theirs} partitions in Kafka, and {ours} here"
            )));
        }
        if theirs > ours {
            self.check_routing(&topic, &settings)?;
            if !is_dry_run {
                topic.at(client).grow(theirs as u32).await.map_err(cannot("add partitions to", &topic))?;
            }
        }
        if import.progress.began_at.is_none() && !is_dry_run {
            topic.report_beginning(client).await?;
        }
        // The operator may have raised a limit for the cut-over, so the finish changes no setting.
        if is_dry_run || self.options.mode == Mode::Finish {
            for (name, value) in settings.changes_of(&stored.settings) {
                let value = value.as_deref().unwrap_or("default");
                self.warn(format!("{topic} has {name}={value} in Kafka, but another value here"));
            }
        }
        topic.read_ends(client).await?;
        let complete_at = import.progress.caught_up_at.or(import.progress.began_at).unwrap_or(import.now);
        topic.attached_at = Moment::now();
        topic.behind_when_attached =
            Duration::from_millis(import.now.0.saturating_sub(complete_at.0)) + described_at.age();
        Ok(topic)
    }

    /// Only warns if the operator has accepted that keys change their partitions.
    fn check_routing(&self, topic: &Topic, settings: &SourceSettings) -> Result<()> {
        if !settings.is_elastic || topic.partitions.len() == 1 {
            return Ok(());
        }
        let problem = format!(
            "{topic} is elastic, and its copy would route keys to other partitions, so readers could get a key's new \
             values before its old ones"
        );
        if self.options.allow_rekey {
            self.warn(problem);
            return Ok(());
        }
        Err(Error::Refused(format!(
            "{problem} (restore it from a backup, or accept that with --allow-rekey)"
        )))
    }

    /// Detaches a topic, and records it in the target if it has stopped. Returns the error if it ends the round.
    pub(crate) async fn fail(&self, client: &Client, name: &str, error: Error) -> Result<()> {
        let mut status = Status::Waiting;
        if let Error::Stopped(cause, text) = &error
            && self.options.mode != Mode::DryRun
        {
            match Box::pin(record_stop(client, name, *cause, text)).await {
                Ok(()) => status = Status::Stopped,
                Err(failure) => self.remind(failure.to_string()),
            }
        }
        self.change_entry(name, |entry| {
            if entry.status != Status::Attached {
                entry.retry_at = Instant::now() + RETRY_PAUSE;
            }
            entry.status = status;
        });
        self.tolerate(error)
    }
}

/// Whether the source is not known to have grown back to the copy's ends.
fn is_truncated(entry: &Entry) -> bool {
    let partitions = entry.copy.iter().flat_map(|topic| &topic.partitions);
    partitions.zip(&entry.original.logs).any(|(partition, log)| partition.copied.get() > log.high_watermark)
}

async fn record_stop(client: &Client, name: &str, cause: StopCause, text: &str) -> Result<()> {
    let Some(import) = describe_mirror(client, name).await? else { return Ok(()) };
    if import
        .progress
        .stop
        .as_ref()
        .is_some_and(|stop| stop.cause == cause || stop.cause == StopCause::Diverged)
    {
        return Ok(());
    }
    let printable = text.chars().map(|letter| if letter.is_ascii_graphic() { letter } else { ' ' });
    let stop = Stop { cause, at: import.now, detail: printable.take(DETAIL_BYTES_MAX).collect() };
    let report = Report { stop: Some(stop), ..Report::default() };
    let target = client.import(name, &import.source);
    target.report(report, Changes::new()).await.map_err(cannot("record the stop of", name))
}

impl Topic {
    /// Returns a warning if the topic gets another factor, or keeps a single replica.
    async fn adopt_factor(
        &mut self,
        source: &Source,
        client: &Client,
        factor: usize,
    ) -> Result<Option<String>> {
        let alter = format!("malachi topic alter {} --replicas", types::text::quote(&self.name));
        // A single broker allows no other factor, so nobody has chosen this one.
        if factor <= 1 && source.brokers().len() == 1 {
            let nodes = client.cluster().await.map_err(cannot("describe", "the cluster"))?.nodes.len();
            return Ok((nodes > 1).then(|| {
                format!(
                    "{self} gets the default replication factor, because its factor 1 comes from a single broker \
                     (`{alter} 1` keeps it)"
                )
            }));
        }
        self.settings
            .push((settings::REPLICAS.to_owned(), factor.clamp(1, settings::REPLICAS_MAX).to_string()));
        match self.check_creation(client).await {
            Err(Error::Target(_, client::Error::Refused(Reason::InvalidReplicationFactor))) => {
                self.settings.pop();
                Ok(Some(format!(
                    "{self} gets the default replication factor, because {factor} is not possible here"
                )))
            }
            Ok(()) if factor <= 1 => Ok(Some(format!(
                "{self} keeps its replication factor 1, so one disk can lose it (`{alter} 3` changes that)"
            ))),
            result => result.map(|()| None),
        }
    }

    async fn check_name(&self, client: &Client, options: &Options) -> Result<()> {
        if options.force {
            return Ok(());
        }
        match self.at(client).earlier_reader().await.map_err(cannot("find the consumers of", self))? {
            Some(reader) => Err(Error::ConsumersMaySkip(reader.objection(&self.name))),
            None => Ok(()),
        }
    }
}
