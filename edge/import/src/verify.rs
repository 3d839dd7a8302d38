//! Compares existing copies with their source in full, and changes nothing in either cluster.
//!
//! A mirror is compared up to its own end, so an importer may follow meanwhile. A promoted topic is compared up to the
//! source's end, because it will get nothing more.

use std::rc::Rc;

use client::{Client, Reason};

use crate::attach::describe;
use crate::compare::Pair;
use crate::entries::{Entry, Status};
use crate::topic::{Partition, Topic};
use crate::{Error, Importer, Result, StopCause};

impl Importer<'_> {
    /// After a temporary error, another call goes on with the partitions that are left.
    pub(crate) async fn verify(&self) -> Result<()> {
        self.list().await?;
        for name in self.unlisted_mirrors(&self.attach_client).await? {
            self.warn(format!("topic {name:?} is not compared, because Kafka does not list it"));
        }
        let mut promoted = Vec::new();
        for entry in self.entries_where(|_| true) {
            if Box::pin(self.find_copy(&entry)).await? {
                promoted.push(entry.original.name.clone());
            }
        }
        let mut topics = self.attached();
        topics.retain(|topic| topic.is_created.get());
        if topics.is_empty() && self.differences.borrow().is_empty() {
            return Err(Error::Refused("no selected topic was imported from this source".to_owned()));
        }
        self.compare_each(&topics, async |client, topic, partition| {
            let is_promoted = promoted.contains(&topic.name);
            match Box::pin(self.verify_partition(client, topic, partition, is_promoted)).await {
                Err(Error::Mismatch(text)) => {
                    self.note_difference(text);
                    Ok(0)
                }
                Err(error) if error.reason() == Some(Reason::DataLoss) => {
                    self.note_difference(error.to_string());
                    Ok(0)
                }
                // Retention has overtaken the comparison.
                Err(error) if error.reason() == Some(Reason::PositionBeyondEnd) => {
                    Err(Error::Unavailable(error.to_string()))
                }
                result => result,
            }
        })
        .await?;
        for name in &promoted {
            self.change_entry(name, |entry| entry.status = Status::Finished);
        }
        let differences = self.differences.borrow();
        let Some(first) = differences.first() else { return Ok(()) };
        Err(Error::Mismatch(format!("found {} difference(s), such as: {first}", differences.len())))
    }

    /// Attaches a topic, which counts as created only if it can be compared. Returns whether it is promoted.
    async fn find_copy(&self, entry: &Entry) -> Result<bool> {
        let client = &self.attach_client;
        let original = &entry.original;
        let mut topic = Topic::new(original, &self.read_settings(&original.name).await?);
        let mut is_promoted = false;
        let stored = describe(client, &topic.name).await?;
        match stored.and_then(|stored| Some((stored.import?, stored.settings))) {
            Some((import, settings)) if import.source == topic.identity => {
                is_promoted = import.is_finished;
                topic.is_compacted |= settings.is_compacted();
                match topic.read_ends(client).await {
                    Ok(()) => topic.is_created.set(true),
                    Err(Error::Stopped(StopCause::DataLoss, text)) => self.note_difference(text),
                    Err(error) => return Err(error),
                }
            }
            _ => self.warn(format!("{topic} is not compared, because it has no copy here")),
        }
        if let Some(earlier) = &entry.copy {
            topic.continue_from(earlier);
        }
        self.change_entry(&original.name, |entry| {
            entry.copy = Some(Rc::new(topic));
            entry.status = Status::Attached;
        });
        Ok(is_promoted)
    }

    async fn verify_partition(
        &self,
        client: &Client,
        topic: &Topic,
        partition: &Partition,
        is_promoted: bool,
    ) -> Result<u64> {
        // The source's start may have moved while other partitions were compared.
        let partition = Partition { log: self.source.list_again(&partition.log).await?, ..partition.clone() };
        let pair = Pair { source: &self.source, client, topic, partition: &partition };
        let start = pair.common_start().await?;
        if start > partition.log.start {
            self.warn(format!("the oldest records of {topic} are deleted here, and are not compared"));
        }
        let end = if is_promoted { partition.log.last_stable } else { partition.copied.get() };
        pair.compare_offsets(start..end.max(start), &|count| self.advance(count)).await
    }

    fn note_difference(&self, text: String) {
        self.warn(text.clone());
        self.differences.borrow_mut().insert(text);
    }
}
