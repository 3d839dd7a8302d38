//! Reads the topics back and checks that every acknowledged record is present, intact, unique and in order.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use client::{Client, Fetch};
use load::{Ledger, Tag, Verification, Verifier};
use types::record::RecordScanner;

use super::{Run, tag};
use crate::failure;

/// Retry timeout and retry interval for transient fetch errors.
const RETRY_TIMING: (Duration, Duration) = (Duration::from_secs(30), Duration::from_millis(200));

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReadBack {
    pub(super) records: Verification,
    /// Total size of the values read.
    pub(super) bytes: u64,
    /// Duration of the verification.
    pub(super) elapsed: Duration,
    /// Whether a fetch failed permanently. Unread records then count as missing.
    pub(super) aborted: bool,
}

impl ReadBack {
    pub(super) fn passed(&self) -> bool {
        !self.aborted && self.records.passed()
    }
}

/// Reads all topics from the beginning and compares them with the ledgers.
pub(super) async fn read_back(run: &Run, client: &Client, ledgers: Vec<Ledger>) -> ReadBack {
    let start = Instant::now();
    let mut reader = Reader {
        run,
        verifier: Verifier::new(ledgers),
        topic: 0,
        expected: BytesMut::new(),
        result: ReadBack::default(),
    };
    for (number, topic) in run.topics.iter().enumerate() {
        reader.topic = number;
        reader.verifier.start_topic();
        if let Err(error) = reader.read_all(client, topic).await {
            failure::report(&error.context(format!("cannot read {topic} back")));
            reader.result.aborted = true;
            break;
        }
    }
    ReadBack { records: reader.verifier.finish(), elapsed: start.elapsed(), ..reader.result }
}

struct Reader<'a> {
    run: &'a Run,
    verifier: Verifier,
    /// Index of the topic being read.
    topic: usize,
    /// Scratch buffer for the regenerated record.
    expected: BytesMut,
    result: ReadBack,
}

impl Reader<'_> {
    async fn read_all(&mut self, client: &Client, topic: &str) -> anyhow::Result<()> {
        let mut fetch = Fetch {
            topic: Some(topic.to_owned().into()),
            max: types::limits::FETCH_RECORDS_MAX,
            ..Fetch::default()
        };
        let mut read_at = Instant::now();
        loop {
            let page = match client.fetch(fetch.clone()).await {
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
            Tag::BYTES.. => Tag::read(value).filter(|tag| tag.run == self.run.id),
            _ => tag::read_compact(timestamp, self.run.id),
        };
        let Some(tag) = tag else { return };
        self.expected.clear();
        self.run.shape.put_record(tag, &mut self.expected);
        let is_intact =
            self.expected == record && self.run.topic_index(tag.connection, tag.sequence) == self.topic;
        let key = tag.sequence % u64::from(self.run.args.keys);
        self.verifier.observe(tag.connection, tag.sequence, key, is_intact);
    }
}
