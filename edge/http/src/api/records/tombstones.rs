//! Copies the tombstones of a produce request to the other partitions that hold their keys.
//!
//! The search comes before the first write, so a client that gives up during it has stored nothing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use broker::Scan;
use client::tombstones::KeySearch;
use serde::Serialize;
use types::cursor::Cursor;
use types::record::Record;
use utoipa::ToSchema;
use views::partition::Place;
use wire::ApiKey;

use super::page::Stored;
use super::topic::{EARLIEST, LATEST, Topic};
use super::{ApiError, Caller, outcome_unknown, produce_request};

/// A search starts no further fetch after this time, so that the response precedes the timeouts of clients and proxies.
const SEARCH_TIME: Duration = Duration::from_secs(10);

/// Where the tombstones of a request went besides the partitions that their keys hash to.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct TombstoneCopies {
    /// The other partitions that held one of the keys, and got its tombstone.
    partitions: Vec<u32>,
    /// If false, a key may remain in another partition: the caller may not consume, the search took over 10 s or
    /// failed, or a transaction is open. `records/delete-key` searches a topic of any size.
    complete: bool,
}

/// The copies that a search has found to be needed.
pub(super) struct Found {
    copies: BTreeMap<u32, Vec<Record>>,
    is_complete: bool,
}

/// A search that fails is incomplete. It must not keep records from the partitions that work.
pub(super) async fn find(topic: &mut Topic, name: &str, mut search: KeySearch) -> Found {
    let is_complete = read(topic, name, &mut search).await.unwrap_or(false);
    Found { copies: search.into_copies(), is_complete }
}

/// Returns whether `search` has seen every record that was acknowledged before it began.
async fn read(topic: &mut Topic, name: &str, search: &mut KeySearch) -> Result<bool, ApiError> {
    let started = Instant::now();
    let mut cursor = topic.seek(EARLIEST).await?.encode();
    let latest = topic.seek(LATEST).await?;
    let mut ends = BTreeMap::from_iter(latest.positions.iter().map(|at| (at.range, at.next)));
    let is_stable =
        client::partitions::unstable(&mut topic.caller, name).await.is_ok_and(|all| all.is_empty());
    let _memory = topic.reserve_page().await;
    while started.elapsed() < SEARCH_TIME {
        let scan = topic.scan(Some(cursor), Scan::RECORDS_MAX, Scan { span: None, until: None });
        let fetched = topic.fetch(scan).await?;
        for stored in Stored::decode_all(&fetched)? {
            search.observe(Place::in_fixed_topic(stored.id).partition, &stored.record);
        }
        for at in Cursor::decode(&fetched.cursor).map_err(|_| ApiError::unexpected_reply())?.positions {
            if ends.get(&at.range).is_some_and(|end| at.next >= *end) {
                ends.remove(&at.range);
            }
        }
        if fetched.count == 0 || ends.is_empty() {
            return Ok(is_stable);
        }
        cursor = fetched.cursor;
    }
    Ok(false)
}

impl Found {
    /// Follows the request's own records, so any failure leaves its outcome open.
    pub(super) async fn write(self, caller: &mut Caller, topic: &str) -> Result<TombstoneCopies, ApiError> {
        let frame_bytes_max = caller.shared.config.connections.frame_bytes_max;
        for (partition, tombstones) in &self.copies {
            let produce = produce_request(topic, tombstones, Some(*partition), frame_bytes_max)?;
            if caller.send(ApiKey::Produce, broker::Request::Produce(produce)).await.is_err() {
                return Err(outcome_unknown(format!(
                    "The records are stored, but partition {partition} holds the key of a tombstone and may not have \
                     got it. A retry stores the records again."
                )));
            }
        }
        Ok(TombstoneCopies { partitions: self.copies.into_keys().collect(), complete: self.is_complete })
    }
}
