//! The task of a stream consumer without a group. It fetches by cursor, one page ahead of the application, so
//! a reconnect neither skips nor repeats a record.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;
use types::cursor::Cursor;
use wire::request::Fetch;
use wire::{Payload, Reason, Request, Str, features};

use super::builder::Config;
use super::inbox::Delivery;
use super::outage::Outage;
use super::{SILENCE_MAX, Shared};
use crate::tcp::client::{string, unexpected_payload};
use crate::{Client, Error, Event, Options};

/// Long polls are short, because only a response shows that requests still reach the broker.
const WAIT_MS: u32 = 2000;

pub(super) struct Poller {
    options: Arc<Options>,
    config: Config,
    shared: Arc<Shared>,
    outage: Outage,
    client: Option<Client>,
    cursor: Str,
    /// Whether a fetch has found the topic.
    topic_existed: bool,
}

impl Poller {
    pub(super) fn new(
        options: Arc<Options>,
        config: Config,
        shared: Arc<Shared>,
        outage: Outage,
        cursor: Str,
    ) -> Self {
        Self { options, config, shared, outage, client: None, cursor, topic_existed: false }
    }

    pub(super) async fn run(mut self, closed: oneshot::Receiver<()>) -> Result<(), Error> {
        tokio::select! {
            Err(error) = self.read_forever() => self.shared.inbox().fail(error),
            _ = closed => {}
        }
        Ok(())
    }

    async fn read_forever(&mut self) -> Result<Infallible, Error> {
        loop {
            let Err(error) = self.read().await;
            if self.topic_existed
                && matches!(error.reason(), Some(Reason::NoSuchTopic | Reason::InvalidCursor))
            {
                return Err(Error::TopicDeleted);
            }
            self.outage.wait(error, &self.shared).await?;
        }
    }

    async fn read(&mut self) -> Result<Infallible, Error> {
        let missing_topic = Cursor::for_missing_topic().encode();
        let mut is_idle = false;
        loop {
            let wanted = self.shared.inbox().fetch_size();
            let Some(max) = wanted else {
                self.shared.changed.notified().await;
                continue;
            };
            let delivery = self.fetch(max, is_idle).await?;
            self.outage.end(&self.shared);
            let cursor = delivery.page.next_cursor.clone();
            self.topic_existed |= cursor != missing_topic;
            // An empty page can still move the cursor past records that belong to other ranges.
            let has_moved = self.cursor.replace(cursor) != self.cursor;
            let was_idle = std::mem::replace(&mut is_idle, delivery.page.count == 0 && !has_moved);
            let mut inbox = self.shared.inbox();
            inbox.deliver(delivery)?;
            if is_idle && !was_idle {
                inbox.report(if self.topic_existed { Event::CaughtUp } else { Event::WaitingForTopic });
            }
        }
    }

    async fn fetch(&mut self, max: u32, should_wait: bool) -> Result<Delivery, Error> {
        let client = match &self.client {
            Some(client) => client,
            None => self.client.insert(Client::open(Arc::clone(&self.options)).await?),
        };
        let (wait_ms, limit) = match should_wait {
            true => (WAIT_MS, Duration::from_millis(WAIT_MS.into()) + SILENCE_MAX),
            false => (0, Duration::MAX),
        };
        let (topic, cursor) = (string(self.config.topic.as_bytes()), self.cursor.clone());
        let fetch = Fetch { topic, cursor, max, wait_ms, ..Fetch::default() };
        let fetched = timeout(limit, read_page(client, fetch)).await.unwrap_or(Err(Error::TimedOut));
        if matches!(fetched, Err(Error::TimedOut)) {
            client.reset_connection();
        }
        fetched
    }
}

/// Ignores [`Options::checksums`], because only the checksummed response reports lost records.
async fn read_page(client: &Client, fetch: Fetch) -> Result<Delivery, Error> {
    if !client.connection().supports(features::COMPRESSION) {
        return Ok(Delivery { page: client.read(fetch).await?, ..Delivery::default() });
    }
    let wait = Duration::from_millis(fetch.wait_ms.into());
    let payload = client.call_with_extra_timeout(Request::FetchCompressed(fetch), wait).await?;
    let Payload::CompressedBatches(page) = payload else { return Err(unexpected_payload()) };
    Delivery::decode(page, client.options().frame_bytes_max)
}
