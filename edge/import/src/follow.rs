//! Follows the source until the process ends. Each kind of work has its own loop, so that none waits for another.

use std::rc::Rc;
use std::time::Duration;

use client::Client;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, sleep_until};

use crate::checkpoint::{Checkpoint, INTERVAL};
use crate::entries::{Entry, Status};
use crate::importer::{POLL_INTERVAL, REMINDER_INTERVAL};
use crate::source::Original;
use crate::{Importer, Progress, Result, cannot};

/// How often one loop looks at what another has done.
pub(crate) const TICK: Duration = Duration::from_millis(200);
/// The least time from the start of one round to that of the next.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Each round lists all partitions, and may append to each. This limits that work to 4,000 partitions a second.
const ROUND_INTERVAL_PER_PARTITION: Duration = Duration::from_micros(250);

/// Returns once the target accepts the login, or refuses it for good.
pub async fn wait_for_target(target: &client::Options, on_warning: fn(&str)) {
    let mut remind_at = Instant::now();
    while let Err(error) = Box::pin(Client::connect_with(target.clone())).await {
        let error = cannot("connect to", &target.address)(error);
        if !error.is_temporary() {
            return;
        }
        if Instant::now() >= remind_at {
            remind_at = Instant::now() + REMINDER_INTERVAL;
            on_warning(&format!("{error}; retrying"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Importer<'_> {
    /// Ends only with an error that concerns all topics, and that needs the operator.
    pub(crate) async fn follow(&self) -> Result<()> {
        let loops = [
            self.keep_copying().boxed_local(),
            self.keep_attaching().boxed_local(),
            self.keep_checkpointing().boxed_local(),
            self.keep_reconnecting().boxed_local(),
            self.find_deleted_topics().boxed_local(),
        ];
        let trials = self.trial_clients.iter().map(|client| self.keep_trying(client).boxed_local());
        try_join_all(loops.into_iter().chain(trials)).await.map(drop)
    }

    async fn keep_copying(&self) -> Result<()> {
        let mut interval = POLL_INTERVAL;
        loop {
            let began = Instant::now();
            let bytes_before = self.progress.get().bytes;
            match self.list().await {
                Ok(listed_at) => {
                    let was_following = self.progress.get().phase == "following";
                    self.begin(if was_following { "following" } else { "copying" }, |it| it.copied.get());
                    Box::pin(self.copy(listed_at)).await?;
                    let has_caught_up =
                        self.entries_where(|entry| entry.status == Status::Waiting).is_empty()
                            && self.attached().iter().all(|topic| topic.is_copied());
                    self.begin(if has_caught_up { "following" } else { "copying" }, |it| it.copied.get());
                }
                Err(error) if error.is_temporary() => {
                    self.progress.update(|it| Progress { phase: "retrying", ..it });
                    self.tolerate(error)?;
                }
                Err(error) => return Err(error),
            }
            let has_copied = self.progress.get().bytes > bytes_before;
            interval = round_interval(interval, has_copied, self.source.partition_count.get());
            sleep_until(began + interval).await;
        }
    }

    async fn keep_attaching(&self) -> Result<()> {
        loop {
            let now = Instant::now();
            let due = self.entries_where(|entry| entry.quarantine.is_none() && entry.needs_attaching(now));
            self.attach_all(&due).await?;
            sleep(TICK).await;
        }
    }

    async fn keep_checkpointing(&self) -> Result<()> {
        self.wait_for_listing().await;
        let mut pending: Option<Checkpoint> = None;
        loop {
            let due = Instant::now() + INTERVAL;
            if pending.is_none() {
                match self.begin_checkpoint().await {
                    Ok(checkpoint) => pending = Some(checkpoint),
                    Err(error) => self.tolerate(error)?,
                }
            }
            let mut reached = None;
            while let Some(checkpoint) = &pending {
                if self.has_reached(checkpoint) {
                    reached = pending.take();
                } else if Instant::now() >= due {
                    self.warn_of_delay(checkpoint);
                    break;
                } else {
                    sleep(TICK).await;
                }
            }
            self.store_checkpoint(reached.as_ref()).await?;
            sleep_until(due).await;
        }
    }

    async fn keep_reconnecting(&self) -> Result<()> {
        loop {
            sleep(POLL_INTERVAL).await;
            for error in self.source.reconnect().await {
                self.tolerate(error)?;
            }
        }
    }

    /// Adds the mirrors whose sources were deleted before this process began, so that they stop too.
    async fn find_deleted_topics(&self) -> Result<()> {
        self.wait_for_listing().await;
        let names = loop {
            match self.unlisted_mirrors(&self.checkpoint_client).await {
                Ok(names) => break names,
                Err(error) => self.tolerate(error)?,
            }
            sleep(INTERVAL).await;
        };
        for name in names {
            let original = Rc::new(Original { name: name.into(), ..Original::default() });
            self.entries.borrow_mut().entry(original.name.clone()).or_insert_with(|| Entry::new(original));
        }
        Ok(())
    }

    async fn wait_for_listing(&self) {
        while self.listed_at.get().is_none() {
            sleep(TICK).await;
        }
    }
}

/// A record waits for the next round, and then for all that has piled up before it. So rounds are frequent while
/// records arrive. They slow down gradually, because one empty round may only be a pause of the producers.
fn round_interval(previous: Duration, has_copied: bool, partition_count: usize) -> Duration {
    let wanted = if has_copied {
        ROUND_INTERVAL_PER_PARTITION.saturating_mul(partition_count.try_into().unwrap_or(u32::MAX))
    } else {
        previous * 2
    };
    wanted.clamp(ROUND_INTERVAL_MIN, POLL_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_are_frequent_only_while_records_arrive() {
        let mut interval = POLL_INTERVAL;
        let millis = [false, true, true, false, false, false, false, false, true].map(|has_copied| {
            interval = round_interval(interval, has_copied, 16);
            interval.as_millis()
        });
        assert_eq!(millis, [1000, 100, 100, 200, 400, 800, 1000, 1000, 100]);
    }

    #[test]
    fn large_source_is_listed_less_often() {
        let millis =
            [400, 2000, 4000, usize::MAX].map(|count| round_interval(POLL_INTERVAL, true, count).as_millis());
        assert_eq!(millis, [100, 500, 1000, 1000]);
    }
}
