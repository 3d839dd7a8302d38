//! Promotes mirrors: after a comparison with their idle source, or by force.
//!
//! The target opens a topic and then fences its importers, which can time out. It does not record whether the fence
//! held, so both ways repeat the step for the topics that are open already, and succeed only if all are fenced.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use client::{Client, ImportInfo, Reason};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep_until};
use types::collections::SharedSort;

use crate::attach::describe;
use crate::compare::Pair;
use crate::entries::{Entry, Status};
use crate::topic::{Partition, Topic, partitions};
use crate::{Error, Importer, Mode, Progress, Result, Selection, cannot, expiry};

impl Importer<'_> {
    /// Compares, and opens the topics if the source is still unchanged at `next_poll` or later.
    pub(crate) async fn finish(&self, next_poll: Instant) -> Result<bool> {
        let client = &self.attach_client;
        if let Some(name) = self.unlisted_mirrors(client).await?.first() {
            return Err(Error::Changed(format!(
                "topic {name:?} is no longer in Kafka, or this user may not describe it"
            )));
        }
        if !self.copy_final_offsets().await? {
            return Ok(false);
        }
        // Before the comparison, which is downtime.
        self.check_expiry().await?;
        self.compare_all().await?;
        self.progress.update(|it| Progress { phase: "finishing", ..it });
        sleep_until(next_poll).await;
        for topic in self.attached() {
            topic.read_ends(client).await?;
        }
        self.refresh().await?;
        // Offsets that differ from the first copy mean that a group has committed.
        let is_copied = self.copy_final_offsets().await?;
        let topics = self.attached();
        // The source may have a new topic.
        if !is_copied || partitions(&topics).any(|(_, it)| it.compared.get().is_none()) {
            return Ok(false);
        }
        // Records have aged during the comparison.
        self.check_expiry().await?;
        let opened_earlier = self.entries_where(|entry| entry.status == Status::Finished);
        for topic in &topics {
            topic.at(client).finish().await.map_err(cannot("open", topic))?;
            self.change_entry(&topic.name, |entry| entry.status = Status::Finished);
        }
        for Entry { original, .. } in &opened_earlier {
            let target = client.import(&original.name, &original.identity);
            target.finish().await.map_err(cannot("fence the importers of", &original.name))?;
        }
        Ok(true)
    }

    /// The selected mirrors of this source that it has not listed.
    pub(crate) async fn unlisted_mirrors(&self, client: &Client) -> Result<Vec<String>> {
        let is_unlisted =
            |name: &str| self.options.topics.contains(name) && !self.entries.borrow().contains_key(name);
        let mut found = imports(client, &is_unlisted).await?;
        found.retain(|_, import| !import.is_finished && self.source.has_issued(&import.source));
        Ok(found.into_keys().collect())
    }

    pub(crate) fn check_idle(&self) -> Result<()> {
        for (_, partition) in partitions(&self.attached()) {
            partition.check_idle()?;
        }
        Ok(())
    }

    /// Copies the offsets of a source that should be idle. Returns false if it has a new topic to copy first.
    async fn copy_final_offsets(&self) -> Result<bool> {
        let checkpoint = self.begin_checkpoint().await?;
        let listed_at = self.refresh().await?;
        self.check_idle()?;
        Box::pin(self.copy(listed_at)).await?;
        if !self.has_reached(&checkpoint) {
            return Ok(false);
        }
        self.store_checkpoint(Some(&checkpoint)).await.map(|()| true)
    }

    /// Only warns unless the import is finishing, so that the operator knows before the cut-over.
    pub(crate) async fn check_expiry(&self) -> Result<()> {
        let client = &self.attach_client;
        let mut losses = Vec::new();
        for topic in self.attached().iter().filter(|topic| topic.is_created.get()) {
            losses.extend(Box::pin(expiry::by_retention(client, &topic.name)).await?);
            if !topic.is_compacted
                && describe(client, &topic.name).await?.is_some_and(|own| own.settings.is_compacted())
            {
                losses.push(format!(
                    "compaction would delete records of {topic}, which Kafka does not compact"
                ));
            }
        }
        let is_accepted = self.options.allow_expiry || self.options.mode != Mode::Finish;
        expiry::check(losses, is_accepted, |loss| self.warn(format!("after the import, {loss}")))
    }

    async fn compare_all(&self) -> Result<()> {
        self.compare_each(&self.attached(), async |client, topic, partition| {
            let pair = Pair { source: &self.source, client, topic, partition };
            pair.compare(self.options.comparison, &|count| self.advance(count)).await
        })
        .await
    }

    /// Shares the partitions that are not compared yet among the workers. `compare` counts a partition's equal records.
    pub(crate) async fn compare_each(
        &self,
        topics: &[Rc<Topic>],
        compare: impl AsyncFn(&Client, &Topic, &Partition) -> Result<u64>,
    ) -> Result<()> {
        self.begin("comparing", |it| it.compared.get().map_or(0, |_| it.goal));
        let jobs = RefCell::new(partitions(topics).filter(|(_, it)| it.compared.get().is_none()));
        let next = || jobs.borrow_mut().next();
        let workers = self.workers.iter().map(async |client| -> Result<()> {
            while let Some((topic, partition)) = next() {
                partition.compared.set(Some(compare(client, topic, partition).await?));
            }
            Ok(())
        });
        try_join_all(workers).await.map(drop)
    }
}

/// Options of [`force_finish`].
#[derive(Debug)]
pub struct ForceOptions {
    pub topics: Selection,
    /// Turns [`Error::WouldExpire`] into warnings.
    pub allow_expiry: bool,
    pub dry_run: bool,
    pub on_warning: fn(&str),
}

/// What [`force_finish`] has done.
#[derive(Debug)]
pub struct Promotion {
    pub topics: Vec<Promoted>,
    /// The open topics in which an importer's last records may still appear. Another call tries them again.
    pub unfenced: Vec<String>,
}

/// A topic just before [`force_finish`] opens it.
#[derive(Debug)]
pub struct Promoted {
    pub name: String,
    pub import: ImportInfo,
    /// One for each partition. `None` if they cannot be read.
    pub ends: Option<Vec<u64>>,
}

/// Opens the selected topics without their source, above the offsets that it may have used.
pub async fn force_finish(client: &Client, options: &ForceOptions) -> Result<Promotion> {
    let warn = |text: String| (options.on_warning)(&text);
    let is_selected = |name: &str| options.topics.contains(name);
    let mut topics = Vec::new();
    let mut losses = Vec::new();
    let mut opened_earlier = BTreeMap::new();
    for (name, import) in imports(client, &is_selected).await? {
        if import.is_finished {
            opened_earlier.insert(name, import);
            continue;
        }
        losses.extend(expiry::by_retention(client, &name).await?);
        // The source may have been lost before the first checkpoint.
        if client.groups(&name).await.map_err(cannot("list the groups of", &name))?.is_empty() {
            warn(format!(
                "no group has offsets on topic {name:?}, so its consumers follow auto.offset.reset"
            ));
        }
        if let Some(stop) = &import.progress.stop {
            warn(format!(
                "topic {name:?} has stopped, and lacks its source's later records: {}",
                stop.detail
            ));
        }
        let ends = client.import(&name, &import.source).ends().await;
        if let Err(error) = &ends {
            warn(format!("cannot find the ends of topic {name:?}: {error}"));
        }
        topics.push(Promoted { name, import, ends: ends.ok() });
    }
    expiry::check(losses, options.allow_expiry || options.dry_run, warn)?;
    // The fence of an unavailable partition takes its whole timeout, for which the other topics must not wait.
    topics.shared_sort_by_key(|topic| (topic.ends.is_none(), topic.name.clone()));
    let mut unfenced = Vec::new();
    if options.dry_run {
        return Ok(Promotion { topics, unfenced });
    }
    for (name, import) in topics.iter().map(|topic| (&topic.name, &topic.import)).chain(&opened_earlier) {
        let target = client.import(name, &import.source);
        let mut opened = target.force_finish().await;
        if opened.as_ref().is_err_and(|error| error.reason() == Some(Reason::UpgradePending)) {
            warn(format!(
                "new records of topic {name:?} take the offsets of lost ones, because the upgrade is not finalized; \
                 move back the offsets that applications store themselves"
            ));
            opened = target.finish().await;
        }
        let Err(error) = opened else { continue };
        // A partition that is unavailable cannot be fenced. That must not keep the other topics closed.
        let stored = describe(client, name).await?.and_then(|stored| stored.import);
        if !stored.is_some_and(|import| import.is_finished) {
            return Err(cannot("open the topic", name)(error));
        }
        warn(format!(
            "topic {name:?} is open, but an importer's last records may still appear in it: {error}"
        ));
        unfenced.push(name.clone());
    }
    Ok(Promotion { topics, unfenced })
}

/// The target's selected topics that are or were imported.
async fn imports(
    client: &Client,
    is_selected: &dyn Fn(&str) -> bool,
) -> Result<BTreeMap<String, ImportInfo>> {
    let mut found = BTreeMap::new();
    for topic in client.topics("").await.map_err(cannot("list", "the topics"))? {
        let name = String::from_utf8_lossy(&topic.name).into_owned();
        if is_selected(&name) {
            let import = describe(client, &name).await?.and_then(|stored| stored.import);
            found.extend(import.map(|import| (name, import)));
        }
    }
    Ok(found)
}
