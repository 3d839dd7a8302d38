//! Reads a selection of a topic's records: one key, a period, or the newest few.
//!
//! Each condition narrows the offsets to read in each range, so the cost depends on the selection and not on
//! the size of the topic. For `last`, a first pass goes backwards and only counts, which keeps memory bounded.

mod merge;
mod source;

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use types::cursor::{Cursor, SpanPosition};
use types::{KeySpan, Offset};
use wire::scan::{Layout, TimeBound};
use wire::{Page, Reason};

use self::merge::{Direction, Merge, Plan};
use self::source::{Source, decode};
use super::Client;
use crate::partitions::{self, OffsetError};
use crate::{Error, Event};

/// Long-poll timeout of a following scan.
const WAIT: Duration = Duration::from_secs(2);

/// The conditions that a record must all meet. The default selects the whole topic.
///
/// Times are the broker's append times in Unix milliseconds, not the producer's timestamps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Only records with exactly this key. Ranges that cannot hold it are not read, but any range of a fixed
    /// topic can. A scan that begins before a topic's first split follows all of its later ranges.
    pub key: Option<Bytes>,
    /// Only records in this partition of a fixed topic.
    pub partition: Option<u32>,
    /// Only records at or after this offset of `partition`. It must be retained, or be the partition's end.
    pub offset: Option<u64>,
    /// Only records appended at or after this time.
    pub since_ms: Option<u64>,
    /// Only records appended before this time.
    pub until_ms: Option<u64>,
    /// Of the stored records that meet the other conditions, only the newest this many, over all ranges.
    pub last: Option<u64>,
    /// Continue with new records: forever, or until this machine's clock reaches `until_ms`.
    pub follow: bool,
}

impl Selection {
    /// The keys to read, unless they are all of the topic's.
    fn span(&self, layout: &Layout) -> Result<Option<KeySpan>, Error> {
        match self.partition {
            Some(partition) => {
                layout.span_of_partition(partition).map(Some).ok_or(Error::Refused(Reason::NoSuchPartition))
            }
            None => Ok(self.key.as_ref().and_then(|key| layout.slot_of(key))),
        }
    }

    fn first_offset(&self) -> Offset {
        Offset(self.offset.unwrap_or(0))
    }

    /// How long to wait for new records. `None` if the scan does not follow, or no longer does.
    fn wait(&self) -> Option<Duration> {
        let until = self.until_ms.map_or(Duration::MAX, Duration::from_millis);
        let left = until.checked_sub(UNIX_EPOCH.elapsed().unwrap_or_default())?;
        self.follow.then_some(left.clamp(Duration::from_millis(1), WAIT))
    }
}

impl Client {
    /// Starts reading the selected records on a connection of its own, without a consumer group.
    ///
    /// Fails with `no_such_topic`, or like [`partitions::check_position`].
    pub async fn scan(&self, topic: &str, selection: Selection) -> Result<Scanner, Error> {
        if selection.offset.is_some() && selection.partition.is_none() {
            return Err(Error::InvalidUsage("an offset needs a partition"));
        }
        let mut client = Self::open(self.connection().options()).await?;
        if let Some(partition) = selection.partition {
            match partitions::check_position(&mut client, topic, partition, selection.offset).await {
                Ok(()) => {}
                Err(OffsetError::Refused(reason, _)) => return Err(Error::Refused(reason)),
                Err(OffsetError::Failed(error)) => return Err(error),
            }
        }
        let follows = selection.wait().is_some();
        let mut source = Source::new(client, topic, selection);
        let start = source.seek_start().await?;
        let (layout, mut plan) = plan(&mut source, &start).await?;
        if let Some(count) = source.selection.last {
            plan = Merge::new(layout.clone(), plan, Direction::Backward).last(&mut source, count).await?;
        }
        let tail = follows.then(|| end_of(&layout, &source.selection)).transpose()?;
        source.follows_slot = source.selection.span(&layout)?.is_some();
        Ok(Scanner { source, stored: Merge::new(layout, plan, Direction::Forward), tail })
    }
}

/// Reads the records of a [`Selection`]. Created by [`Client::scan`].
///
/// Records that were stored when the scan began come in the order of their append times. Records with the
/// same key are always in order.
pub struct Scanner {
    source: Source,
    stored: Merge,
    /// The cursor from which to follow once `stored` is exhausted.
    tail: Option<Bytes>,
}

impl Scanner {
    /// Registers a hook for [`Event::Reconnecting`], [`Event::Reconnected`] and [`Event::Lost`].
    pub fn on_event(&mut self, hook: impl FnMut(&Event) + Send + 'static) {
        self.source.on_event = Box::new(hook);
    }

    /// Sets whether damaged records, and those that expire during the scan, end it with
    /// [`Error::RecordsLost`] (the default) or are skipped with an event. Their count covers all keys.
    pub fn fail_on_loss(&mut self, fail: bool) {
        self.source.fail_on_loss = fail;
    }

    pub(super) fn set_reconnect_timeout(&mut self, timeout: Duration) {
        self.source.reconnect_timeout = timeout;
    }

    /// Returns the next records, or `None` at the end of the selection. Cancel safe.
    ///
    /// A page has no cursor and is never empty. An outage is retried forever with [`Selection::follow`], and
    /// otherwise for [`Options::reconnect_timeout`](super::Options::reconnect_timeout).
    pub async fn next(&mut self) -> Result<Option<Page>, Error> {
        loop {
            if let Some(page) = self.stored.next_page(&mut self.source).await? {
                return Ok(Some(page));
            }
            let Some(tail) = &self.tail else { return Ok(None) };
            let Some(wait) = self.source.selection.wait() else {
                // The period is over, but a slow reader may not have seen all of it yet.
                let (layout, plan) = plan(&mut self.source, &decode(tail)?).await?;
                (self.stored, self.tail) = (Merge::new(layout, plan, Direction::Forward), None);
                continue;
            };
            let fetched = self.source.poll(tail.clone(), wait).await?;
            self.source.report_losses(&fetched)?;
            let mut page = Page::default();
            fetched.runs.into_iter().for_each(|run| run.append_to(&mut page));
            self.tail = Some(fetched.page.next_cursor);
            if page.count > 0 {
                return Ok(Some(page));
            }
        }
    }
}

/// Finds the offsets from `start` to the end of the selection, in the ranges that can hold its key.
async fn plan(source: &mut Source, start: &Cursor) -> Result<(Layout, Plan), Error> {
    let end = match source.selection.until_ms {
        Some(until_ms) => Some(source.seek(TimeBound::End.encode(until_ms)).await?),
        None => None,
    };
    let layout = source.snapshot().await?;
    if layout.topic != start.topic {
        return Err(Error::TopicDeleted);
    }
    let slot = source.selection.span(&layout)?;
    let mut plan = Plan::new();
    for (&seq, range) in &layout.ranges {
        let span = slot.unwrap_or(range.span);
        let cut = |cursor: &Cursor| {
            let index = cursor.positions.partition_point(|at| at.span.end() <= span.start());
            // Along a key's history, range numbers only grow.
            match cursor.positions.get(index) {
                Some(at) if at.range > seq => range.end,
                Some(at) if at.range == seq => at.next.min(range.end),
                _ => Offset::ZERO,
            }
        };
        if range.span.covers(span) {
            let first = cut(start).max(source.selection.first_offset());
            plan.insert(seq, first..end.as_ref().map_or(range.end, cut));
        }
    }
    Ok((layout, plan))
}

/// The cursor after the last record of `layout`, for one key, one partition or all.
fn end_of(layout: &Layout, selection: &Selection) -> Result<Bytes, Error> {
    let slot = selection.span(layout)?;
    let mut positions = Vec::new();
    for (&seq, range) in &layout.ranges {
        let span = slot.unwrap_or(range.span);
        if range.children.is_empty() && range.span.covers(span) {
            // An open transaction can hold the range's end before the first offset.
            positions.push(SpanPosition { range: seq, span, next: range.end.max(selection.first_offset()) });
        }
    }
    positions.sort_unstable_by_key(|at| at.span.start());
    let is_disjoint = positions.is_sorted_by(|a, b| a.span.end() <= b.span.start());
    if !is_disjoint || positions.len() > types::limits::CURSOR_POSITIONS_MAX {
        return Err(Error::Protocol("invalid topic layout".to_owned()));
    }
    Ok(Cursor::new(layout.topic, positions).encode())
}
