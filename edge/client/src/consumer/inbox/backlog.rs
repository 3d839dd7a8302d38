//! What a member's application has yet to process, and giving up the part that it has not received.

use bytes::Bytes;

use super::{Inbox, is_positional};
use crate::{Event, Records};

/// The records between the broker and the end of their processing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// Whether the application has records, and has neither asked for the next event nor committed them.
    pub is_holding: bool,
    /// Records that the application has not received.
    pub buffered: u32,
    /// Grows whenever the application finishes a record. The inbox has no clock, so the caller notes when.
    pub finished: u64,
}

impl Inbox {
    pub fn backlog(&self) -> Backlog {
        let (returned, finished) = self.commits.progress();
        let count = |(event, _): &(Event, _)| if let Event::Records(it) = event { it.page.count } else { 0 };
        Backlog { is_holding: returned > finished, buffered: self.queue.iter().map(count).sum(), finished }
    }

    /// Drops the records and losses that the application has not received, and returns their credit. What it has
    /// received can still be committed.
    ///
    /// Returns the cursor after the last of those, unless it predates a reset or the current stream. The stream
    /// must continue there, or its next cursor would pass the dropped records.
    pub fn drop_buffered(&mut self) -> Option<Bytes> {
        for (event, _) in std::mem::take(&mut self.queue) {
            if let Event::Records(Records { page, end }) = &event {
                self.release(&end.origin, end.done - page.count);
            } else if !is_positional(&event) {
                self.queue.push_back((event, None));
            }
        }
        self.commits.latest()?.cursor()
    }
}
