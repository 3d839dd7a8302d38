//! A consumer without a group. It fetches by cursor, one page ahead of the application, so a reconnect
//! neither skips nor repeats a record.

use std::time::Duration;

use bytes::Bytes;
use types::Instant;
use types::cursor::Cursor;
use wire::request::Fetch;
use wire::{Reason, Str};

use super::{Delivery, Inbox, Outage};
use crate::{Error, Event};

/// Long polls are short, because only a response shows that requests still reach the broker.
const WAIT_MS: u32 = 2000;

pub struct Poller {
    outage: Outage,
    cursor: Str,
    /// Whether a fetch has found the topic.
    topic_existed: bool,
    /// Whether the last fetch found nothing new.
    is_idle: bool,
}

impl Poller {
    pub fn new(outage: Outage, cursor: Str) -> Self {
        Self { outage, cursor, topic_existed: false, is_idle: false }
    }

    pub fn cursor(&self) -> Option<&Bytes> {
        self.cursor.as_ref()
    }

    /// Returns `None` until the application has emptied the inbox.
    pub fn next_fetch(&self, inbox: &Inbox) -> Option<Fetch> {
        let (max, wait_ms) = (inbox.fetch_size()?, if self.is_idle { WAIT_MS } else { 0 });
        let topic = Some(inbox.config.topic.clone().into());
        Some(Fetch { topic, cursor: self.cursor.clone(), max, wait_ms, ..Fetch::default() })
    }

    pub fn on_page(&mut self, delivery: Delivery, inbox: &mut Inbox) -> Result<(), Error> {
        self.outage.end(inbox);
        let cursor = delivery.page.next_cursor.clone();
        self.topic_existed = self.topic_existed || cursor != Cursor::for_missing_topic().encode();
        // An empty page can still move the cursor past records that belong to other ranges.
        let has_moved = self.cursor.replace(cursor) != self.cursor;
        let was_idle = std::mem::replace(&mut self.is_idle, delivery.page.count == 0 && !has_moved);
        inbox.deliver(delivery)?;
        if self.is_idle && !was_idle {
            inbox.report(if self.topic_existed { Event::CaughtUp } else { Event::WaitingForTopic });
        }
        Ok(())
    }

    /// Returns the delay before the next fetch, or the error that ends the consumer.
    pub fn on_failure(&mut self, error: Error, inbox: &mut Inbox, now: Instant) -> Result<Duration, Error> {
        self.is_idle = false;
        if self.topic_existed && matches!(error.reason(), Some(Reason::NoSuchTopic | Reason::InvalidCursor)) {
            return Err(Error::TopicDeleted);
        }
        self.outage.on_failure(error, inbox, now)
    }
}
