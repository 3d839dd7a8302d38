//! Reading back: what the broker acknowledged is there, whole, once, and in order.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use client::{Client, Fetch};
use types::record::Walk;

use super::Run;
use super::mark::{self, Mark, Marks};

/// How long reading back waits for a broker that cannot give everything at the moment, and how often it asks.
const PATIENCE: (Duration, Duration) = (Duration::from_secs(30), Duration::from_millis(200));

/// What reading back found.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Verified {
    /// Records the broker acknowledged.
    pub(super) acknowledged: u64,
    /// Records of this run that were read, each counted once.
    pub(super) found: u64,
    /// Acknowledged and not found.
    pub(super) missing: u64,
    /// Found with other bytes than were sent, or in another topic.
    pub(super) damaged: u64,
    /// Found again.
    pub(super) repeated: u64,
    /// Found behind a later record of the same connection and key.
    pub(super) out_of_order: u64,
    /// Found though their request failed; that is allowed.
    pub(super) unacknowledged: u64,
    /// All bytes of values read.
    pub(super) bytes: u64,
    /// Time it took.
    pub(super) elapsed: Duration,
    /// Whether reading failed; what was not come to counts as missing.
    pub(super) broke_off: bool,
}

impl Verified {
    /// Whether the broker kept its word.
    pub(super) fn is_good(&self) -> bool {
        !self.broke_off && self.missing + self.damaged + self.repeated + self.out_of_order == 0
    }
}

/// Reads all topics from their beginning and compares.
pub(super) async fn read_back(run: &Run, client: &Client, marks: Vec<Marks>) -> Verified {
    let begin = Instant::now();
    let mut reader = Reader {
        run,
        marks: marks.into_iter().map(|marks| (marks.connection, marks)).collect(),
        last: BTreeMap::new(),
        topic: 0,
        sent: BytesMut::new(),
        verified: Verified::default(),
    };
    for (number, topic) in run.topics.iter().enumerate() {
        reader.topic = number;
        // One key is in order within each topic.
        reader.last.clear();
        if let Err(error) = reader.read_all(client, topic).await {
            crate::print::error(&error.context(format!("cannot read {topic} back")));
            reader.verified.broke_off = true;
            break;
        }
    }
    let mut verified = reader.finish();
    verified.elapsed = begin.elapsed();
    verified
}

struct Reader<'a> {
    run: &'a Run,
    marks: BTreeMap<u32, Marks>,
    /// Sequence seen last, by connection and key.
    last: BTreeMap<(u32, u64), u64>,
    /// Number of the topic that is read.
    topic: usize,
    /// The record that is compared, as it was sent.
    sent: BytesMut,
    verified: Verified,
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
            let page = match client.read(fetch.clone()).await {
                Ok(page) => page,
                Err(error)
                    if read_at.elapsed() < PATIENCE.0
                        && error.reason().map_or(error.lost_connection(), client::Reason::retry_helps) =>
                {
                    tokio::time::sleep(PATIENCE.1).await;
                    continue;
                }
                Err(error) => return Err(self.run.args.connect.explain(error)),
            };
            read_at = Instant::now();
            if fetch.cursor.replace(page.next_cursor) == fetch.cursor && page.count == 0 {
                return Ok(());
            }
            for slice in &page.records {
                for span in Walk::new(slice) {
                    let span = span?;
                    let value = span.start + span.key.map_or(1, |key| 5 + key.len()) + 4;
                    let (value, rest) = slice[value..span.end].split_at(span.value_bytes);
                    let time = rest.first_chunk().map_or(0, |time| u64::from_be_bytes(*time));
                    self.take_in(&slice[span.start..span.end], value, time);
                }
            }
        }
    }

    fn take_in(&mut self, record: &[u8], value: &[u8], time: u64) {
        self.verified.bytes += value.len() as u64;
        let mark = match self.run.shape.value_bytes {
            mark::BYTES.. => Mark::read(value).filter(|mark| mark.run == self.run.id),
            _ => Mark::read_short(time, self.run.id),
        };
        let Some(mark) = mark else { return };
        let Some(marks) = self.marks.get_mut(&mark.connection).filter(|marks| mark.sequence < marks.sent)
        else {
            // It says to be of this run and is of no connection of it.
            self.verified.damaged += 1;
            return;
        };
        let is_here = self.run.topic_number(mark.connection, mark.sequence) == self.topic;
        self.sent.clear();
        mark.put_record(self.run.shape, &mut self.sent);
        if !is_here || self.sent != record {
            self.verified.damaged += 1;
            return;
        }
        if !marks.see(mark.sequence) {
            self.verified.repeated += 1;
            return;
        }
        self.verified.found += 1;
        if !marks.is_acknowledged(mark.sequence) {
            self.verified.unacknowledged += 1;
        }
        let key = (mark.connection, mark.sequence % u64::from(self.run.args.keys));
        if self.last.insert(key, mark.sequence).is_some_and(|last| last > mark.sequence) {
            self.verified.out_of_order += 1;
        }
    }

    fn finish(self) -> Verified {
        let mut verified = self.verified;
        verified.acknowledged = self.marks.values().map(|marks| marks.acknowledged).sum();
        verified.missing = self.marks.values().map(Marks::missing).sum();
        verified
    }
}
