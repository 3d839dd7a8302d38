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
/// The wait after a page with records. Any wait lets the broker use the high watermarks that it has. Without one,
/// it asks the primary of each range that it reads to the end, one after the other.
const CATCH_UP_WAIT_MS: u32 = 1;
/// The same after the first [`Event::CaughtUp`], which steady traffic must not hold back. It outlasts a segment
/// roll, and saves the read barrier of an empty page.
const FOLLOW_WAIT_MS: u32 = 100;

pub struct Poller {
    outage: Outage,
    cursor: Str,
    /// Whether a fetch has found the topic.
    topic_existed: bool,
    /// Whether the last fetch found nothing new.
    is_idle: bool,
    /// Whether the last fetch returned records.
    is_busy: bool,
    has_caught_up: bool,
}

impl Poller {
    pub fn new(outage: Outage, cursor: Str) -> Self {
        Self { outage, cursor, topic_existed: false, is_idle: false, is_busy: false, has_caught_up: false }
    }

    pub fn cursor(&self) -> Option<&Bytes> {
        self.cursor.as_ref()
    }

    /// Whether the next fetch is a long poll.
    pub fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Returns `None` until the application has emptied the inbox.
    pub fn next_fetch(&self, inbox: &Inbox) -> Option<Fetch> {
        let size = inbox.fetch_size()?;
        let (max, wait_ms) = if self.is_busy {
            (size, if self.has_caught_up { FOLLOW_WAIT_MS } else { CATCH_UP_WAIT_MS })
        } else {
            // A large page that has timed out on a slow link would do so again.
            (size.min(inbox.config.max), if self.is_idle { WAIT_MS } else { 0 })
        };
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
        self.is_busy = delivery.page.count > 0;
        self.has_caught_up |= self.is_idle && self.topic_existed;
        inbox.deliver(delivery)?;
        if self.is_idle && !was_idle {
            inbox.report(if self.topic_existed { Event::CaughtUp } else { Event::WaitingForTopic });
        }
        Ok(())
    }

    /// Returns the delay before the next fetch, or the error that ends the consumer.
    pub fn on_failure(&mut self, error: Error, inbox: &mut Inbox, now: Instant) -> Result<Duration, Error> {
        self.is_idle = false;
        self.is_busy = false;
        if self.topic_existed && matches!(error.reason(), Some(Reason::NoSuchTopic | Reason::InvalidCursor)) {
            return Err(Error::TopicDeleted);
        }
        self.outage.on_failure(error, inbox, now)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::task::{Poll, Waker};

    use wire::Page;

    use super::*;
    use crate::Batch;
    use crate::consumer::Config;

    #[test]
    fn busy_consumer_waits_briefly_for_large_pages_and_returns_events_of_the_usual_size() {
        let mut poller = Poller::new(Outage::new(Duration::MAX, 0), None);
        let mut inbox = Inbox::new(Config::new("t"));
        let mut events = Vec::new();
        let fetches = [1000, 2500, 0, 1, 2].map(|count| {
            let fetch = poller.next_fetch(&inbox).unwrap();
            let mut batch = Batch::default();
            (0..count).for_each(|_| batch.push_parts(None, b"v", 0));
            let mut page = Page { count, next_cursor: "c".into(), ..Page::default() };
            page.records.push(batch.into_produce(None).records);
            poller.on_page(Delivery { page, ..Delivery::default() }, &mut inbox).unwrap();
            while let Poll::Ready(Some(Ok(Event::Records(records)))) = inbox.poll(Waker::noop()) {
                events.push(records.iter().count());
            }
            (fetch.max, fetch.wait_ms)
        });
        assert_eq!(fetches, [(1000, 0), (16_000, 1), (16_000, 1), (1000, 2000), (16_000, 100)]);
        assert_eq!(events, [1000, 1000, 1000, 500, 1, 2]);
        poller.on_failure(Error::TimedOut, &mut inbox, Instant(0)).unwrap();
        while inbox.poll(Waker::noop()).is_ready() {}
        assert_eq!(poller.next_fetch(&inbox).map(|fetch| (fetch.max, fetch.wait_ms)), Some((1000, 0)));
    }
}
