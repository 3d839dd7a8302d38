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
        loop {
            let next_poll = Instant::now() + POLL_INTERVAL;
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
            sleep_until(next_poll).await;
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
