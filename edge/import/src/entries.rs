//! The table of selected topics, and the listing that keeps it current.

use std::rc::Rc;

use client::TopicImport;
use tokio::time::Instant;

use crate::moment::Moment;
use crate::quarantine::Quarantine;
use crate::source::Original;
use crate::topic::{Topic, sum};
use crate::{Error, Importer, Mode, Options, Pattern, Result, TopicReport};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    /// Has to be attached, and delays the checkpoint.
    Waiting,
    Attached,
    /// The target has recorded why.
    Stopped,
    /// Accepts producers, and is never changed again.
    Finished,
}

#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) status: Status,
    /// Keeps it out of the work that the topics share.
    pub(crate) quarantine: Option<Quarantine>,
    /// When a follower next tries to attach it.
    pub(crate) retry_at: Instant,
    /// From the last listing that had it.
    pub(crate) original: Rc<Original>,
    pub(crate) missing_since: Option<Instant>,
    /// Outlasts [`Status::Attached`].
    pub(crate) copy: Option<Rc<Topic>>,
    /// The starts that this process last sent to the target.
    pub(crate) starts: Vec<u64>,
}

impl Entry {
    pub(crate) fn new(original: Rc<Original>) -> Self {
        let now = Instant::now();
        Self {
            status: Status::Waiting,
            quarantine: None,
            retry_at: now,
            original,
            missing_since: Some(now),
            copy: None,
            starts: Vec::new(),
        }
    }

    /// Whether checkpoints cover it.
    pub(crate) fn is_followed(&self) -> bool {
        matches!(self.status, Status::Waiting | Status::Attached)
    }

    /// Whether the source may have an application's output in it that is not being copied.
    pub(crate) fn holds_back_checkpoints(&self) -> bool {
        self.status == Status::Stopped && self.missing_since.is_none()
    }

    /// Includes the stopped topics, because the operator deletes one to have it copied again.
    pub(crate) fn needs_attaching(&self, now: Instant) -> bool {
        matches!(self.status, Status::Waiting | Status::Stopped) && self.retry_at <= now
    }

    fn is_created(&self) -> bool {
        self.copy.as_ref().is_some_and(|topic| topic.is_created.get())
    }

    pub(crate) fn detach(&mut self) {
        if self.status == Status::Attached {
            self.status = Status::Waiting;
        }
    }

    fn on_listed(&mut self) {
        let Some(topic) = &mut self.copy else { return };
        if self.missing_since.is_some() || !Rc::make_mut(topic).update(&self.original) {
            self.detach();
        }
    }

    pub(crate) fn report(&self) -> TopicReport {
        let partitions = self.copy.iter().flat_map(|topic| &topic.partitions);
        let remaining = sum(partitions.map(|it| it.log.high_watermark.saturating_sub(it.copied.get())));
        TopicReport {
            name: self.original.name.to_string(),
            partitions: self.original.logs.len(),
            state: match self.status {
                Status::Attached if self.is_created() => "importing",
                Status::Attached => "new",
                Status::Waiting => "waiting",
                Status::Stopped => "stopped",
                Status::Finished => "finished",
            },
            remaining_offsets: if self.status == Status::Finished { 0 } else { remaining },
        }
    }
}

impl Importer<'_> {
    /// Reads the source's topics and offsets. Returns when that began.
    pub(crate) async fn list(&self) -> Result<Moment> {
        let Options { topics, first, .. } = &self.options;
        let is_first = |name: &str| topics.contains(name) && first.matches(name);
        let is_other = |name: &str| topics.contains(name) && !first.matches(name);
        let began = Moment::now();
        // A schema is written before its records, so it is listed after them. Even its topic may be new.
        let mut originals = Box::pin(self.source.topics(&is_other)).await?;
        originals.extend(Box::pin(self.source.topics(&is_first)).await?);
        if originals.is_empty() {
            let problem = "Kafka has no selected topic that this user may describe".to_owned();
            let had_none = self.entries.borrow().is_empty();
            self.tolerate(if had_none { Error::Refused(problem) } else { Error::Unavailable(problem) })?;
        }
        self.take_listing(originals)?;
        self.listed_at.set(Some(began));
        Ok(began)
    }

    fn take_listing(&self, originals: Vec<Original>) -> Result<()> {
        let mut entries = self.entries.borrow_mut();
        let now = Instant::now();
        for entry in entries.values_mut() {
            entry.missing_since = entry.missing_since.or(Some(now));
        }
        for original in originals.into_iter().map(Rc::new) {
            let entry = entries.entry(original.name.clone()).or_insert_with(|| Entry::new(original.clone()));
            entry.original = original;
            entry.missing_since = None;
        }
        for (name, entry) in entries.iter_mut().filter(|(_, entry)| entry.is_followed()) {
            entry.on_listed();
            if entry.missing_since.is_some() {
                self.warn(format!("topic {name:?} is no longer in Kafka"));
            } else if let Err(error) = entry.original.check_available() {
                self.tolerate(error)?;
            }
        }
        if self.options.mode != Mode::Follow {
            entries.retain(|_, entry| entry.missing_since.is_none());
        }
        Ok(())
    }

    /// Has the target refuse a new mirror or a change of ACLs once a selected topic is promoted.
    pub(crate) fn guarded(&self, target: TopicImport) -> TopicImport {
        let include = self.options.topics.include.as_ref().map_or(".*", Pattern::expression);
        let exclude = self.options.topics.exclude.as_ref().map_or("", Pattern::expression);
        target.unless_promoted(self.source.identity_prefix(), include, exclude)
    }

    pub(crate) fn entries_where(&self, test: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        self.entries.borrow().values().filter(|&entry| test(entry)).cloned().collect()
    }

    pub(crate) fn attached(&self) -> Vec<Rc<Topic>> {
        let entries = self.entries.borrow();
        entries
            .values()
            .filter(|entry| entry.status == Status::Attached)
            .filter_map(|entry| entry.copy.clone())
            .collect()
    }

    pub(crate) fn change_entry(&self, name: &str, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.entries.borrow_mut().get_mut(name) {
            change(entry);
        }
    }
}
