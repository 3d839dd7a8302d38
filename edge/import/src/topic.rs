//! One imported topic: where its copy ends, and when it last had everything.

use std::cell::{Cell, RefCell};
use std::fmt::{self, Display};
use std::rc::Rc;
use std::time::Duration;

use client::{Client, Reason, TopicImport};
use types::mirror::Report;
use types::settings::Changes;

use crate::moment::Moment;
use crate::settings::SourceSettings;
use crate::source::{Log, Original};
use crate::{Error, Result, StopCause, cannot};

/// Only rounds change an attached topic. Other work may hold an older clone, which understates its progress.
#[derive(Clone)]
pub(crate) struct Topic {
    pub(crate) name: Rc<str>,
    pub(crate) identity: String,
    pub(crate) partitions: Vec<Partition>,
    /// What it is created with.
    pub(crate) settings: Vec<(String, String)>,
    /// Whether the source compacts it.
    pub(crate) is_compacted: bool,
    /// `None` unless either cluster compacts it.
    pub(crate) tombstone_retention: Option<Duration>,
    pub(crate) is_created: Cell<bool>,
    /// Keeps the rest of a round away from it.
    pub(crate) has_failed: Cell<bool>,
    /// Follows the reading of its ends.
    pub(crate) attached_at: Moment,
    /// How long it had not caught up then, according to the target.
    pub(crate) behind_when_attached: Duration,
    /// The copy has all the records that the source had then.
    pub(crate) caught_up_at: Cell<Option<Moment>>,
    mark: RefCell<Option<Mark>>,
}

/// A listing that the copy has yet to reach. With overlapping transactions, it never reaches the latest one.
#[derive(Clone)]
struct Mark {
    listed_at: Moment,
    high_watermarks: Vec<u64>,
    /// Whether there has been another listing since.
    is_old: bool,
}

#[derive(Clone)]
pub(crate) struct Partition {
    pub(crate) log: Log,
    /// The last stable offset when this process first saw the partition.
    pub(crate) goal: u64,
    /// The target's end.
    pub(crate) copied: Cell<u64>,
    /// In the last fetch that returned a batch. It sizes the next one.
    pub(crate) bytes_per_offset: Cell<Option<u64>>,
    /// Whether the last copied record was compared since the last error or change of leader.
    pub(crate) is_verified: Cell<bool>,
    /// The number of equal records, once the comparison has passed.
    pub(crate) compared: Cell<Option<u64>>,
}

impl Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "topic {:?}", self.name)
    }
}

impl Topic {
    /// A topic that the target does not have yet.
    pub(crate) fn new(original: &Original, settings: &SourceSettings) -> Self {
        let partition = |log: &Log| Partition {
            log: log.clone(),
            goal: log.last_stable,
            copied: Cell::new(log.start),
            bytes_per_offset: Cell::new(None),
            is_verified: Cell::new(false),
            compared: Cell::new(None),
        };
        Self {
            name: original.name.clone(),
            identity: original.identity.clone(),
            partitions: original.logs.iter().map(partition).collect(),
            settings: settings
                .values
                .iter()
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            is_compacted: settings.values.is_compacted(),
            tombstone_retention: settings.tombstone_retention(&settings.values),
            is_created: Cell::new(false),
            has_failed: Cell::new(false),
            attached_at: Moment::now(),
            behind_when_attached: Duration::ZERO,
            caught_up_at: Cell::new(None),
            mark: RefCell::new(None),
        }
    }

    pub(crate) fn at(&self, client: &Client) -> TopicImport {
        client.import(&self.name, &self.identity)
    }

    pub(crate) async fn check_creation(&self, client: &Client) -> Result<()> {
        let starts = self.copied();
        self.at(client).create(&starts, &self.settings, true).await.map_err(cannot("create", self))
    }

    /// Lets a later process know for how long it can have missed tombstones, if this one never catches up.
    pub(crate) async fn report_beginning(&self, client: &Client) -> Result<()> {
        if self.is_compacted {
            self.at(client)
                .report(Report::default(), Changes::new())
                .await
                .map_err(cannot("update", self))?;
        }
        Ok(())
    }

    pub(crate) fn copied(&self) -> Vec<u64> {
        self.partitions.iter().map(|partition| partition.copied.get()).collect()
    }

    pub(crate) async fn ends(&self, client: &Client) -> Result<Vec<u64>> {
        let result = self.at(client).ends().await;
        match result {
            Err(error) if error.reason() == Some(Reason::DataLoss) => {
                Err(Error::Stopped(StopCause::DataLoss, format!("this cluster has lost records of {self}")))
            }
            result => result.map_err(cannot("find the ends of", self)),
        }
    }

    pub(crate) async fn read_ends(&self, client: &Client) -> Result<()> {
        let mut ends = self.ends(client).await?.into_iter();
        for partition in &self.partitions {
            // A dry run adds no partitions.
            partition.copied.set(ends.next().unwrap_or(0));
        }
        Ok(())
    }

    /// Keeps what was known before the topic was detached. Returns false if the target has lost that copy.
    pub(crate) fn continue_from(&mut self, earlier: &Self) -> bool {
        let is_same_topic = self.is_created.get() && self.identity == earlier.identity;
        if !is_same_topic || !reaches(&self.copied(), &earlier.copied()) {
            return false;
        }
        for (partition, before) in self.partitions.iter_mut().zip(&earlier.partitions) {
            partition.goal = before.goal;
            partition.compared.set(before.compared.get());
        }
        self.caught_up_at.set(earlier.caught_up_at.get());
        self.mark = earlier.mark.clone();
        true
    }

    /// Takes the source's current leaders and offsets. Returns false if the topic has to be attached again.
    pub(crate) fn update(&mut self, original: &Original) -> bool {
        if original.identity != self.identity || original.logs.len() != self.partitions.len() {
            return false;
        }
        for (partition, log) in self.partitions.iter_mut().zip(&original.logs) {
            let has_new_leader =
                log.leader != partition.log.leader || log.leader_epoch != partition.log.leader_epoch;
            if has_new_leader || log.error.is_some() || log.interruptions != partition.log.interruptions {
                partition.is_verified.set(false);
            }
            if !self.is_created.get() {
                partition.copied.set(log.start);
            }
            partition.log = log.clone();
        }
        true
    }

    fn is_available(&self) -> bool {
        !self.has_failed.get() && self.partitions.iter().all(|partition| partition.log.error.is_none())
    }

    /// Whether the copy has all that this round can read.
    pub(crate) fn is_copied(&self) -> bool {
        self.is_available()
            && self.partitions.iter().all(|partition| partition.copied.get() >= partition.log.last_stable)
    }

    /// Advances `caught_up_at`, in the round whose listing began at `listed_at`.
    pub(crate) fn settle(&self, listed_at: Moment) {
        if !self.is_available() {
            return;
        }
        let copied = self.copied();
        let high_watermarks = self.partitions.iter().map(|partition| partition.log.high_watermark).collect();
        let mut pending = None;
        for mark in self.mark.take().into_iter().chain([Mark { listed_at, high_watermarks, is_old: false }]) {
            if reaches(&copied, &mark.high_watermarks) {
                self.caught_up_at.set(Some(mark.listed_at));
                pending = None;
            } else if pending.is_none() {
                pending = Some(Mark { is_old: mark.listed_at < listed_at, ..mark });
            }
        }
        *self.mark.borrow_mut() = pending;
    }

    /// A partition in which only an open transaction keeps the copy from its mark.
    pub(crate) fn open_transaction(&self) -> Option<&Log> {
        // Within one listing, any write can come between the last stable offset and the high watermark.
        let mark = self.mark.borrow().clone().filter(|mark| mark.is_old)?;
        for (partition, end) in self.partitions.iter().zip(mark.high_watermarks) {
            let log = &partition.log;
            if log.error.is_none() && (log.last_stable..end).contains(&partition.copied.get()) {
                return Some(log);
            }
        }
        None
    }

    /// Whether a tombstone can have been written and removed since the copy last caught up.
    pub(crate) fn may_miss_tombstones(&self) -> bool {
        let stored = self.behind_when_attached.saturating_add(self.attached_at.age());
        let behind = self.caught_up_at.get().map_or(stored, |moment| moment.age().min(stored));
        self.tombstone_retention.is_some_and(|retention| behind >= retention)
    }
}

impl Partition {
    pub(crate) fn index(&self) -> u32 {
        self.log.index.cast_unsigned()
    }

    /// Fails if the source has appended anything since this process began, or still may commit something.
    pub(crate) fn check_idle(&self) -> Result<()> {
        let Self { log, goal, .. } = self;
        if log.last_stable != *goal || self.copied.get() > *goal {
            Err(Error::Active(format!("{log} is still written to in Kafka")))
        } else if log.high_watermark > *goal {
            Err(Error::Active(format!(
                "{log} has an open transaction or new records at offset {goal} in Kafka"
            )))
        } else {
            Ok(())
        }
    }
}

pub(crate) fn partitions(topics: &[Rc<Topic>]) -> impl Iterator<Item = (&Topic, &Partition)> {
    topics.iter().flat_map(|topic| topic.partitions.iter().map(move |partition| (&**topic, partition)))
}

/// Whether each partition that has a goal ends there or later.
pub(crate) fn reaches(ends: &[u64], goals: &[u64]) -> bool {
    ends.len() >= goals.len() && ends.iter().zip(goals).all(|(end, goal)| end >= goal)
}

/// Adds up counts that come from the source.
pub(crate) fn sum(counts: impl Iterator<Item = u64>) -> u64 {
    counts.fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_is_open_only_if_it_outlasts_a_listing() {
        let logs = vec![Log { high_watermark: 1, ..Log::default() }];
        let topic = Topic::new(&Original { logs, ..Original::default() }, &SourceSettings::default());
        let first = Moment::now();
        let second = std::iter::repeat_with(Moment::now).find(|moment| *moment > first).expect("time passes");
        for (listed_at, is_open) in [(first, false), (first, false), (second, true)] {
            topic.settle(listed_at);
            assert_eq!(topic.open_transaction().is_some(), is_open);
        }
    }

    #[test]
    fn copy_that_is_always_behind_catches_up_with_earlier_listings() {
        let listing = |high_watermark| Original {
            logs: vec![Log { high_watermark, ..Log::default() }],
            ..Original::default()
        };
        let mut topic = Topic::new(&listing(0), &SourceSettings::default());
        let first = Moment::now();
        for (listed_at, end, copied, expected) in
            [(first, 10, 5, None), (Moment::now(), 20, 9, None), (Moment::now(), 30, 10, Some(first))]
        {
            assert!(topic.update(&listing(end)));
            topic.partitions[0].copied.set(copied);
            topic.settle(listed_at);
            assert!(topic.caught_up_at.get() == expected, "at {copied}");
        }
    }
}
