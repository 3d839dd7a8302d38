//! Keeps a topic whose requests hang from holding up the others again.
//!
//! A round ends with its slowest request, and a connection to the target answers in order. So after a request that has
//! taken long and failed, a follower handles that topic alone, on a connection that nothing else uses. It rejoins the
//! others once it is attached, and each partition that lacks records has got some.

use std::rc::Rc;
use std::time::Duration;

use client::Client;
use tokio::time::{Instant, sleep};

use crate::entries::{Entry, Status};
use crate::follow::TICK;
use crate::importer::POLL_INTERVAL;
use crate::topic::Topic;
use crate::{Importer, Mode, Result};

/// How many quarantined topics are tried at once.
pub(crate) const TRIALS_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quarantine {
    Queued,
    InTrial,
}

impl Importer<'_> {
    /// Takes note of a failure. The other topics have to wait for those of `--first` anyway.
    pub(crate) fn quarantine_if_slow(&self, name: &str, took: Duration) {
        if self.options.mode == Mode::Follow && took >= POLL_INTERVAL && !self.options.first.matches(name) {
            self.change_entry(name, |entry| entry.quarantine = entry.quarantine.or(Some(Quarantine::Queued)));
        }
    }

    /// Gives the quarantined topics their turns.
    pub(crate) async fn keep_trying(&self, client: &Client) -> Result<()> {
        loop {
            let Some(entry) = self.next_trial() else {
                sleep(TICK).await;
                continue;
            };
            let name = &entry.original.name;
            self.change_entry(name, |entry| entry.quarantine = Some(Quarantine::InTrial));
            let has_passed = Box::pin(self.try_alone(client, &entry)).await?;
            self.change_entry(name, |entry| entry.quarantine = (!has_passed).then_some(Quarantine::Queued));
        }
    }

    /// The topic that has waited the longest.
    fn next_trial(&self) -> Option<Entry> {
        let now = Instant::now();
        let entries = self.entries.borrow();
        let queued = entries.values().filter(|entry| entry.quarantine == Some(Quarantine::Queued));
        let ready = queued.filter(|entry| match (entry.status, &entry.copy) {
            (Status::Attached, Some(topic)) => {
                let listed_at = self.listed_at.get();
                Some(topic.attached_at) <= listed_at && self.first_copied_at.get() == listed_at
            }
            _ => entry.needs_attaching(now),
        });
        ready.min_by_key(|entry| entry.retry_at).cloned()
    }

    /// Returns whether the topic may rejoin the others.
    async fn try_alone(&self, client: &Client, entry: &Entry) -> Result<bool> {
        let (Status::Attached, Some(topic)) = (entry.status, &entry.copy) else {
            return self.attach_or_fail(client, entry).await.map(|()| false);
        };
        // Listings replace the entry's topic meanwhile, so it has to read its ends again afterwards.
        let topic = Rc::new(Topic::clone(topic));
        self.copy_alone(client, &topic).await?;
        self.change_entry(&topic.name, |entry| {
            entry.detach();
            entry.retry_at = Instant::now();
        });
        Ok(!topic.has_failed.get())
    }
}
