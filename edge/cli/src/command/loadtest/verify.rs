//! Reads the topics back and checks that every acknowledged record is present, intact, unique and in order.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use client::{Client, Fetch};
use types::record::RecordScanner;

use super::Run;
use super::tag::{self, Ledger, RecordTag};
use crate::failure;

/// Retry timeout and retry interval for transient fetch errors.
const RETRY_TIMING: (Duration, Duration) = (Duration::from_secs(30), Duration::from_millis(200));

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Verification {
    /// Records the broker acknowledged.
    pub(super) acknowledged: u64,
    /// Distinct records of this run that were read.
    pub(super) found: u64,
    /// Records that were acknowledged but not found.
    pub(super) missing: u64,
    /// Records with unexpected bytes, or in the wrong topic.
    pub(super) corrupt: u64,
    /// Extra occurrences of records already found.
    pub(super) duplicates: u64,
    /// Records found after a later record with the same connection and key.
    pub(super) out_of_order: u64,
    /// Records found although their request failed, which is allowed.
    pub(super) unacknowledged: u64,
    /// Total size of the values read.
    pub(super) bytes: u64,
    /// Duration of the verification.
    pub(super) elapsed: Duration,
    /// Whether a fetch failed permanently. Unread records then count as missing.
    pub(super) aborted: bool,
}

impl Verification {
    pub(super) fn passed(&self) -> bool {
        !self.aborted && self.missing + self.corrupt + self.duplicates + self.out_of_order == 0
    }
}

/// Reads all topics from the beginning and compares them with the ledgers.
pub(super) async fn read_back(run: &Run, client: &Client, ledgers: Vec<Ledger>) -> Verification {
    let start = Instant::now();
    let mut verifier = Verifier {
        run,
        ledgers: ledgers.into_iter().map(|ledger| (ledger.connection, ledger)).collect(),
        last: BTreeMap::new(),
        topic: 0,
        expected: BytesMut::new(),
        result: Verification::default(),
    };
    for (number, topic) in run.topics.iter().enumerate() {
        verifier.topic = number;
        // Per-key order holds only within a topic.
        verifier.last.clear();
        if let Err(error) = verifier.read_all(client, topic).await {
            failure::report(&error.context(format!("cannot read {topic} back")));
            verifier.result.aborted = true;
            break;
        }
    }
    let mut result = verifier.finish();
    result.elapsed = start.elapsed();
    result
}

struct Verifier<'a> {
    run: &'a Run,
    ledgers: BTreeMap<u32, Ledger>,
    /// Sequence seen last, by connection and key.
    last: BTreeMap<(u32, u64), u64>,
    /// Index of the topic being read.
    topic: usize,
    /// Scratch buffer for the regenerated record.
    expected: BytesMut,
    result: Verification,
}

impl Verifier<'_> {
    async fn read_all(&mut self, client: &Client, topic: &str) -> anyhow::Result<()> {
        let mut fetch = Fetch {
            topic: Some(topic.to_owned().into()),
            max: types::limits::FETCH_RECORDS_MAX,
            ..Fetch::default()
        };
        let mut read_at = Instant::now();
        loop {
            let page = match client.read(fetch.clone()).await {
                Ok(page) => page,
                Err(error)
                    if read_at.elapsed() < RETRY_TIMING.0
                        && error
                            .reason()
                            .map_or(error.is_connection_lost(), client::Reason::is_retriable) =>
                {
                    tokio::time::sleep(RETRY_TIMING.1).await;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            read_at = Instant::now();
            if fetch.cursor.replace(page.next_cursor) == fetch.cursor && page.count == 0 {
                return Ok(());
            }
            for slice in &page.records {
                for span in RecordScanner::new(slice) {
                    let span = span?;
                    let value = span.start + span.key.map_or(1, |key| 5 + key.len()) + 4;
                    let (value, rest) = slice[value..span.end].split_at(span.value_bytes);
                    let timestamp = rest.first_chunk().map_or(0, |timestamp| u64::from_be_bytes(*timestamp));
                    self.check_record(&slice[span.start..span.end], value, timestamp);
                }
            }
        }
    }

    fn check_record(&mut self, record: &[u8], value: &[u8], timestamp: u64) {
        self.result.bytes += value.len() as u64;
        let tag = match self.run.shape.value_bytes {
            tag::BYTES.. => RecordTag::read(value).filter(|tag| tag.run == self.run.id),
            _ => RecordTag::read_compact(timestamp, self.run.id),
        };
        let Some(tag) = tag else { return };
        let Some(ledger) = self.ledgers.get_mut(&tag.connection).filter(|ledger| tag.sequence < ledger.sent)
        else {
            // The tag has this run's id, but no connection sent that record.
            self.result.corrupt += 1;
            return;
        };
        let in_right_topic = self.run.topic_index(tag.connection, tag.sequence) == self.topic;
        self.expected.clear();
        tag.put_record(self.run.shape, &mut self.expected);
        if !in_right_topic || self.expected != record {
            self.result.corrupt += 1;
            return;
        }
        if !ledger.mark_seen(tag.sequence) {
            self.result.duplicates += 1;
            return;
        }
        self.result.found += 1;
        if !ledger.is_acknowledged(tag.sequence) {
            self.result.unacknowledged += 1;
        }
        let key = (tag.connection, tag.sequence % u64::from(self.run.args.keys));
        if self.last.insert(key, tag.sequence).is_some_and(|last| last > tag.sequence) {
            self.result.out_of_order += 1;
        }
    }

    fn finish(self) -> Verification {
        let mut result = self.result;
        result.acknowledged = self.ledgers.values().map(|ledger| ledger.acknowledged).sum();
        result.missing = self.ledgers.values().map(Ledger::missing).sum();
        result
    }
}
