//! Reads as a consumer on the client port does: each key's records in order, with the ranges taking turns.

use broker::{Fetch, Scan};
use bytes::Bytes;
use types::KeySpan;

use super::ApiError;
use super::page::{PageBuilder, RecordPage, Stored};
use super::topic::Topic;

/// Where a read continues.
#[derive(Clone)]
pub(super) struct Start {
    /// `None` starts at the group's committed position.
    pub(super) cursor: Option<Bytes>,
    pub(super) group: Option<Bytes>,
    /// The partition or the hash slot of the key to read, if there is one.
    pub(super) span: Option<KeySpan>,
}

/// Fills a page.
pub(super) async fn read(
    topic: &mut Topic,
    Start { mut cursor, group, span }: Start,
    mut page: PageBuilder<'_>,
) -> Result<RecordPage, ApiError> {
    let mut max = page.fetch_size();
    let mut more = true;
    // The start of a fetch that is being repeated.
    let mut earlier: Vec<Stored> = Vec::new();
    while more && page.room() > 0 && (page.has_budget() || !earlier.is_empty()) {
        let wait_ms = page.wait_ms();
        let scan = topic.scan(cursor.clone(), max, Scan { span, until: None });
        let fetched = match topic.fetch(Fetch { group: group.clone(), wait_ms, ..scan }).await {
            Ok(fetched) => fetched,
            // The cursor stays before the failure, so the next request reports it.
            Err(_) if page.has_progress() => break,
            Err(error) => return Err(error),
        };
        let mut records = Stored::decode_all(&fetched)?;
        for (stored, earlier) in records.iter_mut().zip(std::mem::take(&mut earlier)) {
            stored.reuse(earlier);
        }
        let ready = page.decode(&mut records).await;
        let matches: Vec<usize> = (0..ready).filter(|index| page.matches(&records[*index])).collect();
        let fitting = matches.get(page.room() as usize).copied().unwrap_or(ready);
        if fitting < records.len() {
            // The cursor is past records that do not fit. Fetch again, and stop before them.
            max = fitting as u32;
            records.truncate(fitting);
            earlier = records;
            continue;
        }
        page.count(&fetched, &records);
        for index in matches {
            page.push(records[index].to_match());
        }
        (cursor, more, max) = (Some(fetched.cursor), fetched.count > 0, page.fetch_size());
    }
    Ok(page.finish(&cursor.unwrap_or_default(), more))
}
