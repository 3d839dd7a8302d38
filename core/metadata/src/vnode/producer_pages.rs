//! Moves a topic's producer snapshots between a cluster and the command line, which may take many requests.
//!
//! `backup create` reads an export without their rows, and then the rows in pages. A restore stages the pages in the
//! vnode, and the command that creates the topic adds them. So no producer ever meets a part of a snapshot.

use bytes::Bytes;
use types::codec::Codec;
use types::collections::SortedMap;
use types::{ProducerId, ProducerKey, RangeId, RangeSeq, TopicId, TopicName, UserTag, limits};

use super::tables::Tables;
use super::{Export, PartId, ProducerRows, Refusal, Reply, Vnode};

/// What each range adds to an encoded page besides its rows.
const RANGE_BYTES: usize = 12;

/// Consecutive rows of one topic's snapshots, by range and key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct ProducerPage(SortedMap<RangeSeq, ProducerRows>);

/// The last row of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct PageEnd {
    range: RangeSeq,
    producer: ProducerId,
    user: u64,
}

impl ProducerPage {
    /// The usual size of a page.
    pub const BYTES: usize = 1024 * 1024;

    /// `None` for the empty page that follows the last row.
    #[must_use]
    pub fn end(&self) -> Option<PageEnd> {
        let (range, rows) = self.0.iter().next_back()?;
        let last = rows.iter().last()?;
        Some(PageEnd { range: *range, producer: last.id, user: last.user.0 })
    }
}

impl Tables {
    fn producer_page(&self, topic: TopicId, after: Option<PageEnd>, bytes: usize) -> ProducerPage {
        let mut page = ProducerPage::default();
        let mut used = 0;
        for (id, range) in self.ranges.of_topic(topic) {
            if after.is_some_and(|end| id.seq < end.range) {
                continue;
            }
            let resumed = after.filter(|end| end.range == id.seq);
            let last_key = resumed.map(|end| ProducerKey::new(end.producer, UserTag(end.user)));
            let mut rows = ProducerRows::default();
            for row in range.producer_rows().after(last_key) {
                rows.push(row);
                if used + rows.byte_size() >= bytes {
                    break;
                }
            }
            if rows.count() > 0 {
                used += RANGE_BYTES + rows.byte_size();
                page.0.insert(id.seq, rows);
                if used >= bytes {
                    break;
                }
            }
        }
        page
    }
}

impl Export {
    /// The size of the rows in the topic's producer snapshots.
    #[must_use]
    pub fn producer_bytes(&self) -> usize {
        self.ranges().map(|(_, range)| range.producer_rows().byte_size()).sum()
    }

    /// Those rows, in pages that exceed `bytes` by about one row.
    pub fn producer_pages(&self, bytes: usize) -> impl Iterator<Item = ProducerPage> {
        let mut after = None;
        std::iter::from_fn(move || {
            let page = self.tables.producer_page(self.topic().0, after, bytes);
            after = Some(page.end()?);
            Some(page)
        })
    }

    /// Leaves out those rows. The export must not be restored until [`add_producers`](Self::add_producers) has put
    /// them back.
    #[must_use]
    pub fn without_producers(mut self) -> Self {
        let used = self.ranges().filter(|(_, range)| range.producer_rows().count() > 0);
        for id in Vec::from_iter(used.map(|(id, _)| id)) {
            self.tables.snapshot_mut(id).clear();
        }
        self
    }

    /// Adds the next page. It may be newer than the export, which then takes only what its snapshots cover.
    pub fn add_producers(&mut self, page: &ProducerPage) -> Result<(), Refusal> {
        let (topic, _) = self.topic();
        for (seq, rows) in &page.0 {
            let range = self.tables.ranges.get_mut(RangeId { topic, seq: *seq });
            if let Some(snapshot) = range.and_then(|range| range.producers.as_mut()) {
                snapshot.append(rows)?;
            }
        }
        Ok(())
    }
}

impl Vnode {
    /// The rows of the topic's producer snapshots that follow `after`, up to about `bytes`.
    #[must_use]
    pub fn producer_page(&self, topic: TopicId, after: Option<PageEnd>, bytes: usize) -> ProducerPage {
        self.tables.producer_page(topic, after, bytes)
    }

    pub(super) fn stage_producers(
        &mut self,
        name: &TopicName,
        part: PartId,
        page: &[u8],
    ) -> Result<Reply, Refusal> {
        if !self.owns(name) {
            return Err(Refusal::NotOwner);
        }
        if self.stored(part.topic).is_some() || self.has_deleted(part.topic) {
            return Err(Refusal::AlreadyExists);
        }
        let earlier = self.staged_producers.iter().filter(|(id, _)| id.topic == part.topic && **id != part);
        if earlier.map(|(_, bytes)| bytes.len()).sum::<usize>() + page.len() > limits::RAFT_SNAPSHOT_BYTES_MAX
        {
            return Err(Refusal::TopicTooLarge);
        }
        // Abandoned restores must not add up. One that is still running is refused, and starts again.
        if self.staged_producers.keys().any(|id| id.topic != part.topic) {
            if part.index > 0 {
                return Err(Refusal::StaleExport);
            }
            self.staged_producers.clear();
        }
        // The copy does not pin the buffer of the entry.
        self.staged_producers.insert(part, Bytes::copy_from_slice(page));
        Ok(Reply::PartStaged)
    }

    pub(super) fn restore_staged(&mut self, mut export: Export, pages: u32) -> Result<Reply, Refusal> {
        let (topic, _) = export.topic();
        for index in 0..pages {
            let bytes = self.staged_producers.get(&PartId { topic, index }).ok_or(Refusal::StaleExport)?;
            let page = ProducerPage::from_bytes(bytes.clone()).map_err(|_| Refusal::InvalidCommand)?;
            export.add_producers(&page)?;
        }
        let reply = self.restore_topic(export)?;
        self.staged_producers.retain(|part, _| part.topic != topic);
        Ok(reply)
    }
}
