//! The requests that a scan is made of, with their retries, and the filter on what they return.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use types::cursor::{Cursor, SpanPosition};
use types::record::RecordScanner;
use types::{Offset, TopicId, limits};
use wire::request::Fetch;
use wire::scan::{FetchSpan, Layout};
use wire::{Page, Payload, Reason, Request, Str, response};

use super::Selection;
use crate::backoff::{Backoff, Causes};
use crate::consumer::SILENCE_MAX;
use crate::link::unexpected_payload;
use crate::tcp::client::string;
use crate::tcp::clock::Clock;
use crate::{Client, Error, Event, Loss, LossCause, batch_codec};

/// The most records that a broker returns for `fetch_span`.
pub(super) const FETCH_RECORDS_MAX: u32 = 4096;

/// Consecutive selected records of one append.
pub(super) struct Run {
    pub(super) append_time: u64,
    /// How many records of the response, selected or not, precede the run.
    pub(super) index: u32,
    pub(super) count: u32,
    records: Bytes,
    /// `None` if the response has no run for these records.
    pub(super) stored: Option<response::Run>,
}

impl Run {
    pub(super) fn append_to(self, page: &mut Page) {
        page.count += self.count;
        page.records.push(self.records);
        // With ids for only some records, none could be matched.
        let has_all = self.stored.is_some() && (page.count == self.count || !page.runs.is_empty());
        match self.stored.filter(|_| has_all) {
            Some(stored) => stored.append_to(&mut page.runs),
            None => page.runs.clear(),
        }
    }
}

/// A response, and its selected records.
pub(super) struct Fetched {
    pub(super) page: Page,
    /// Records skipped because retention had removed them.
    pub(super) expired: u64,
    pub(super) runs: VecDeque<Run>,
}

/// One topic, seen through a selection.
pub(super) struct Source {
    client: Client,
    topic: Str,
    backoff: Backoff,
    pub(super) selection: Selection,
    pub(super) on_event: Box<dyn FnMut(&Event) + Send>,
    pub(super) fail_on_loss: bool,
    pub(super) reconnect_timeout: Duration,
    /// Whether the cursor for new records covers only the key's hash slot, or one partition.
    pub(super) follows_slot: bool,
    causes: Causes,
    clock: Clock,
}

impl Source {
    pub(super) fn new(client: Client, topic: &str, selection: Selection) -> Self {
        let backoff = Backoff::new(client.options().seed);
        let on_retry = std::sync::Arc::clone(&client.options().on_retry);
        Self {
            reconnect_timeout: if selection.follow {
                Duration::MAX
            } else {
                client.options().reconnect_timeout
            },
            client: client.without_retries(),
            topic: string(topic.as_bytes()),
            backoff,
            selection,
            on_event: Box::new(move |event| {
                if let Event::Reconnecting(error) = event {
                    on_retry(error);
                }
            }),
            fail_on_loss: true,
            follows_slot: false,
            causes: Causes::default(),
            clock: Clock::start(),
        }
    }

    /// Where the selection begins.
    pub(super) async fn seek_start(&mut self) -> Result<Cursor, Error> {
        let since_ms = self.selection.since_ms.unwrap_or(0);
        let cluster_time = self.call(Request::ClusterTime, Duration::ZERO);
        let at_ms = crate::tcp::client::in_cluster_time(since_ms, cluster_time).await?;
        self.selection.since_ms = Some(at_ms);
        self.seek(at_ms).await
    }

    pub(super) async fn seek(&mut self, at_ms: u64) -> Result<Cursor, Error> {
        let request = Request::SeekTime { topic: self.topic.clone(), at_ms };
        let Payload::Cursor(token) = self.call(request, Duration::ZERO).await? else {
            return Err(unexpected_payload());
        };
        decode(&token)
    }

    /// A layout whose ranges include every record acknowledged so far.
    pub(super) async fn snapshot(&mut self) -> Result<Layout, Error> {
        let mut failing_since = None;
        loop {
            let latest = self.seek(u64::MAX).await?;
            let request = Request::DescribeLayout { topic: self.topic.clone() };
            let Payload::Layout(mut layout) = self.call(request, Duration::ZERO).await? else {
                return Err(unexpected_payload());
            };
            if layout.extend_to(&latest) {
                return Ok(*layout);
            }
            self.wait_before_retry(&mut failing_since, Error::Refused(Reason::Unavailable)).await?;
        }
    }

    /// Reads up to `max` records of one range before `until`. Also returns the offset that it reached, which
    /// is past `from`.
    pub(super) async fn read(
        &mut self,
        topic: TopicId,
        from: SpanPosition,
        until: Offset,
        max: u32,
    ) -> Result<(Fetched, Offset), Error> {
        let cursor = Cursor::new(topic, vec![from]).encode();
        let fetch = FetchSpan { topic: self.topic.clone(), cursor, until: Some(until), max, wait_ms: 0 };
        let mut failing_since = None;
        loop {
            let fetched = self.fetch(Request::FetchSpan(fetch.clone()), Duration::ZERO).await?;
            if let [reached] = decode(&fetched.page.next_cursor)?.positions[..]
                && reached.range == from.range
                && reached.next > from.next
            {
                self.on_progress();
                return Ok((fetched, reached.next));
            }
            // Either the topic is gone, which the seek reports, or this broker is behind.
            self.seek(0).await?;
            self.wait_before_retry(&mut failing_since, Error::Refused(Reason::Unavailable)).await?;
        }
    }

    /// Waits up to `wait` for the records after `cursor`.
    pub(super) async fn poll(&mut self, cursor: Bytes, wait: Duration) -> Result<Fetched, Error> {
        let topic = self.topic.clone();
        let max = limits::FETCH_RECORDS_MAX;
        let wait_ms = wait.as_millis() as u32;
        let request = match self.follows_slot {
            true => Request::FetchSpan(FetchSpan { topic, cursor, until: None, max, wait_ms }),
            false => Request::FetchCompressed(Fetch {
                topic,
                cursor: Some(cursor),
                max,
                wait_ms,
                ..Fetch::default()
            }),
        };
        self.fetch(request, wait).await.inspect(|_| self.on_progress())
    }

    /// Reports the records that a response skipped, as an error or as events.
    pub(super) fn report_losses(&mut self, fetched: &Fetched) -> Result<(), Error> {
        for (cause, count) in
            [(LossCause::Retention, fetched.expired), (LossCause::Damage, fetched.page.lost)]
        {
            let loss = Loss { cause, count: (count != Page::LOST_UNKNOWN).then_some(count) };
            match count {
                0 => {}
                _ if self.fail_on_loss => return Err(Error::RecordsLost(loss)),
                _ => (self.on_event)(&Event::Lost(loss)),
            }
        }
        Ok(())
    }

    fn on_progress(&mut self) {
        self.backoff.reset();
        if self.causes.end() {
            (self.on_event)(&Event::Reconnected);
        }
    }

    async fn fetch(&mut self, request: Request, wait: Duration) -> Result<Fetched, Error> {
        let response = self.call(request, wait).await.map_err(|error| match error.reason() {
            Some(Reason::NoSuchTopic | Reason::InvalidCursor) => Error::TopicDeleted,
            _ => error,
        });
        let Payload::CompressedBatches(page) = response? else { return Err(unexpected_payload()) };
        let expired = page.notices.expired;
        let appends: Vec<_> = page.batches.iter().map(|batch| (batch.append_time, batch.count)).collect();
        let page = batch_codec::decompress(page, self.client.options().frame_bytes_max)?;
        let period = self.selection.since_ms.unwrap_or(0)..self.selection.until_ms.unwrap_or(u64::MAX);
        let mut runs = VecDeque::new();
        let mut index = 0;
        let mut places = VecDeque::from(page.runs.clone());
        for ((append_time, count), records) in appends.into_iter().zip(&page.records) {
            let stored = places.front_mut().map(|run| run.split_to(count)).filter(|run| run.count == count);
            if places.front().is_some_and(|run| run.count == 0) {
                places.pop_front();
            }
            match &self.selection.key {
                _ if !period.contains(&append_time) => {}
                None => runs.push_back(Run { append_time, index, count, records: records.clone(), stored }),
                Some(key) => {
                    // The records were validated when they were decoded or decompressed.
                    let spans = (0..).zip(RecordScanner::new(records).flatten());
                    runs.extend(spans.filter(|(_, span)| span.key == Some(&key[..])).map(|(at, span)| {
                        let stored = stored.map(|run| response::Run { first: run.id(at), count: 1, ..run });
                        Run {
                            append_time,
                            index: index + at,
                            count: 1,
                            records: records.slice(span.start..span.end),
                            stored,
                        }
                    }));
                }
            }
            index += count;
        }
        Ok(Fetched { page, expired, runs })
    }

    async fn call(&mut self, request: Request, wait: Duration) -> Result<Payload, Error> {
        let mut failing_since = None;
        loop {
            // A retry gets the full request timeout, in case the read is merely slow.
            let is_poll = !wait.is_zero() && !self.causes.is_outage();
            let limit = if is_poll { wait + SILENCE_MAX } else { Duration::MAX };
            let call = self.client.call_with_extra_timeout(request.clone(), wait);
            let result = tokio::time::timeout(limit, call).await.unwrap_or_else(|_| {
                self.client.reset_connection();
                Err(Error::TimedOut)
            });
            match result {
                Ok(payload) => return Ok(payload),
                Err(error) => self.wait_before_retry(&mut failing_since, error).await?,
            }
        }
    }

    /// Fails if the error is permanent, or if an outage has outlasted the reconnect timeout.
    async fn wait_before_retry(
        &mut self,
        failing_since: &mut Option<Instant>,
        error: Error,
    ) -> Result<(), Error> {
        let limit = self.reconnect_timeout;
        let delay = if let Some(delay) = error.reason().and_then(|reason| self.backoff.retry_delay(reason)) {
            // The broker responded, so any earlier outage is over.
            *failing_since = None;
            delay
        } else if error.is_temporary() && failing_since.get_or_insert_with(Instant::now).elapsed() < limit {
            self.backoff.next_delay()
        } else {
            return Err(error);
        };
        if self.causes.is_news(&error, self.clock.now()) {
            (self.on_event)(&Event::Reconnecting(error));
        }
        tokio::time::sleep(delay).await;
        Ok(())
    }
}

pub(super) fn decode(token: &[u8]) -> Result<Cursor, Error> {
    Cursor::decode(token).map_err(|error| Error::Protocol(error.to_string()))
}
