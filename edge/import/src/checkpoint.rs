//! Keeps the groups' offsets behind the records, in case the source is lost.
//!
//! An application writes its output, and then commits or deletes its input. A *checkpoint* therefore reads the
//! partitions' starts, then the groups' offsets, and then all high watermarks. It stores the first two only once every
//! partition is copied up to its watermark. The last stable offset would not do: an open transaction can hold it below
//! the output of one that has committed.
//!
//! Nothing tells which topics an application writes. So no checkpoint is stored while any topic has stopped, unless the
//! source no longer has that topic either.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::Reason;
use tokio::time::Instant;
use types::mirror::{FinishedRuns, Report};
use types::settings::Changes;

use crate::attach::{Stored, describe};
use crate::entries::{Entry, Status};
use crate::groups::GroupOffsets;
use crate::moment::Moment;
use crate::source::Original;
use crate::topic::{Topic, reaches};
use crate::{Error, Importer, Mode, Result, cannot, concurrently};

/// How often a checkpoint starts. Each change that it stores is an audit event.
pub(crate) const INTERVAL: Duration = Duration::from_secs(15);

pub(crate) struct Checkpoint {
    /// Before the groups were read.
    pub(crate) began_at: Moment,
    /// After that. Every followed topic has to catch up with a later listing.
    read_at: Moment,
    topics: BTreeMap<Rc<str>, Part>,
}

/// What a checkpoint stores for one topic.
struct Part {
    /// Has the partitions' starts.
    original: Rc<Original>,
    groups: Vec<GroupOffsets>,
}

impl Importer<'_> {
    pub(crate) async fn begin_checkpoint(&self) -> Result<Checkpoint> {
        let began_at = Moment::now();
        let mut topics = BTreeMap::<Rc<str>, Part>::new();
        for Entry { original, .. } in self.entries_where(Entry::is_followed) {
            topics.insert(original.name.clone(), Part { original, groups: Vec::new() });
        }
        for offsets in Box::pin(self.read_groups()).await? {
            if let Some(part) = topics.get_mut(&offsets.topic) {
                part.groups.push(offsets);
            }
        }
        Ok(Checkpoint { began_at, read_at: Moment::now(), topics })
    }

    /// The topics for which the checkpoint waits.
    fn lagging(&self, checkpoint: &Checkpoint) -> Vec<Entry> {
        self.entries_where(|entry| {
            let caught_up_at = entry.copy.as_ref().and_then(|topic| topic.caught_up_at.get());
            entry.is_followed() && caught_up_at < Some(checkpoint.read_at)
        })
    }

    pub(crate) fn has_reached(&self, checkpoint: &Checkpoint) -> bool {
        self.lagging(checkpoint).is_empty()
    }

    /// Says what has held up the checkpoint for a whole interval. Returns whether it is an open transaction.
    pub(crate) fn warn_of_delay(&self, checkpoint: &Checkpoint) -> bool {
        if checkpoint.read_at.age() < INTERVAL {
            return false;
        }
        let lagging = self.lagging(checkpoint);
        if let Some(log) = lagging.iter().find_map(|entry| entry.copy.as_ref()?.open_transaction()) {
            self.warn(format!(
                "the groups' offsets are not copied while {log} has an open transaction in Kafka"
            ));
            return true;
        }
        if let Some(entry) = lagging.first().filter(|_| self.options.mode == Mode::Follow) {
            self.remind(format!("the groups' offsets wait for topic {:?} to catch up", entry.original.name));
        }
        false
    }

    /// Stores a checkpoint that the copy has reached. With or without one, it updates the topics' ages and settings,
    /// and the ACLs.
    pub(crate) async fn store_checkpoint(&self, checkpoint: Option<&Checkpoint>) -> Result<()> {
        let stopped = self.entries_where(Entry::holds_back_checkpoints);
        for Entry { original, .. } in &stopped {
            self.remind(format!(
                "the groups' offsets and the deletion of old records wait for the stopped topic {:?}; delete it \
                 here, or leave it out with --exclude-topics",
                original.name
            ));
        }
        let is_held = !stopped.is_empty();
        let entries = self.entries_where(Entry::is_followed);
        let jobs = entries.iter().map(|entry| async move {
            let stored = Box::pin(self.store_topic(entry, checkpoint, is_held)).await;
            match stored.or_else(|error| self.tolerate(error)) {
                Err(error) if concerns_only_one_group(&error) => Ok(Some(error)),
                result => result.map(|()| None),
            }
        });
        let refusal = concurrently(jobs).await?.into_iter().flatten().next();
        Box::pin(self.copy_acls()).await.or_else(|error| self.tolerate(error))?;
        refusal.map_or(Ok(()), Err)
    }

    async fn store_topic(&self, entry: &Entry, checkpoint: Option<&Checkpoint>, is_held: bool) -> Result<()> {
        let Some(topic) = &entry.copy else { return Ok(()) };
        let mut checkpoint_at = None;
        if let Some(checkpoint) = checkpoint
            && let Some(part) = checkpoint.topics.get(&topic.name)
            && part.original.identity == topic.identity
        {
            if is_held {
                Box::pin(self.start_new_groups(topic, part)).await.or_else(|error| self.tolerate(error))?;
            } else {
                match self.store_part(topic, part, &entry.starts).await {
                    Ok(()) => checkpoint_at = Some(checkpoint.began_at),
                    Err(error) => self.tolerate(error)?,
                }
            }
        }
        // A detached topic's name may now belong to another, with other settings.
        if entry.status != Status::Attached || matches!(self.options.mode, Mode::DryRun | Mode::Finish) {
            return Ok(());
        }
        let began = Instant::now();
        let result = self.report_progress(topic, checkpoint_at).await;
        match &result {
            Ok(()) => {}
            // It may only have waited behind the request of another topic.
            Err(Error::Target(_, error)) if error.is_connection_lost() => {}
            Err(_) => {
                self.quarantine_if_slow(&topic.name, began.elapsed());
                self.change_entry(&topic.name, Entry::detach);
            }
        }
        result
    }

    /// Has the groups that the target lacks begin at the partitions' starts. Without offsets, they would skip everything.
    async fn start_new_groups(&self, topic: &Topic, part: &Part) -> Result<()> {
        if part.groups.is_empty() {
            return Ok(());
        }
        let client = &self.checkpoint_client;
        let stored = client.groups(&topic.name).await.map_err(cannot("list the groups of", topic))?;
        for read in &part.groups {
            if stored.binary_search(&Bytes::from(read.group.clone())).is_ok() {
                continue;
            }
            self.groups.borrow_mut().remove(&(read.group.clone(), topic.name.clone()));
            let uncommitted =
                GroupOffsets { offsets: Vec::new(), finished: FinishedRuns::new(), ..read.clone() };
            self.store_group(topic, &uncommitted).await.or_else(|error| self.tolerate(error))?;
        }
        Ok(())
    }

    async fn store_part(&self, topic: &Topic, part: &Part, known_starts: &[u64]) -> Result<()> {
        Box::pin(self.forget_lost_groups(topic, &part.groups)).await?;
        let mut result = Ok(());
        for offsets in &part.groups {
            match self.store_group(topic, offsets).await {
                Ok(()) => {}
                Err(error) if concerns_only_one_group(&error) => result = Err(error),
                Err(error) => return Err(error),
            }
        }
        let starts = Vec::from_iter(part.original.logs.iter().map(|log| log.start));
        if self.options.mode != Mode::DryRun
            && starts != known_starts
            && starts.iter().any(|start| *start > 0)
        {
            let target = topic.at(&self.checkpoint_client);
            target.trim(&starts).await.map_err(cannot("delete old records of", topic))?;
            self.change_entry(&topic.name, |entry| entry.starts = starts);
        }
        result
    }

    /// Takes one Raft entry.
    async fn report_progress(&self, topic: &Topic, checkpoint_at: Option<Moment>) -> Result<()> {
        let client = &self.checkpoint_client;
        let caught_up_at = topic.caught_up_at.get();
        let copied = topic.copied();
        let replaced = || Error::Unavailable(format!("{topic} was deleted or restored here"));
        // While the source is idle, no append would find that out.
        if !reaches(&topic.ends(client).await?, &copied) {
            return Err(replaced());
        }
        let Some(Stored { settings, import: Some(import), .. }) = describe(client, &topic.name).await? else {
            return Err(replaced());
        };
        let report = Report {
            caught_up_at: caught_up_at.map(|moment| moment.on_clock(import.now)),
            checkpoint_at: checkpoint_at.map(|moment| moment.on_clock(import.now)),
            stop: None,
        };
        let mut changes = Changes::new();
        match self.read_settings(&topic.name).await {
            Ok(theirs) => {
                changes = theirs.changes_of(&settings);
                if theirs.tombstone_retention(&settings) != topic.tombstone_retention {
                    self.change_entry(&topic.name, Entry::detach);
                }
            }
            Err(error) => self.tolerate(error)?,
        }
        let target = topic.at(client);
        if !changes.is_empty() {
            match target.report(report.clone(), changes).await.map_err(cannot("copy the settings of", topic))
            {
                // A policy may forbid them.
                Err(error) if !error.is_temporary() => self.warn(error.to_string()),
                result => return result,
            }
        }
        target.report(report, Changes::new()).await.map_err(cannot("update", topic))
    }
}

/// Such a refusal lasts, so it must hold up neither the other groups, nor the ACLs, nor the deletion of old records.
fn concerns_only_one_group(error: &Error) -> bool {
    matches!(error, Error::GroupSettings(_))
        || matches!(error.reason(), Some(Reason::TooManyGroups | Reason::InvalidGroup | Reason::Unsupported))
}
