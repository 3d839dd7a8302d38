//! The S3 server, and a broker with its own prefix in it.

use std::ops::Range;
use std::process::{Command, Stdio};
use std::time::Duration;

use client::{Batch, Client, Depth, Error, Fetch, Page};
use futures_util::future::try_join_all;
use load::s3::{self, Minio, Proxy};
use location::Location;

use crate::broker::Broker;
use crate::retry;

pub(super) const TOPIC: &str = "log";
pub(super) const RECORD_BYTES: usize = 1024;
const BUCKET: &str = "bench";
const LATENCY: Duration = Duration::from_millis(30);
const BATCH_RECORDS: usize = 100;

pub(super) type Settings<'a> = &'a [(&'a str, &'a str)];

pub(super) struct Bucket {
    minio: Minio,
    pub(super) proxy: Proxy,
}

impl Bucket {
    pub(super) fn start() -> Self {
        let minio = Minio::start(&std::env::temp_dir(), BUCKET).expect("failed to start MinIO");
        let proxy = Proxy::start(minio.port).expect("failed to start the proxy");
        proxy.set_latency(LATENCY);
        Self { minio, proxy }
    }

    /// The objects below `prefix`, with their sizes.
    pub(super) fn objects(&self, prefix: &str) -> Vec<(String, u64)> {
        let all = self.minio.objects(BUCKET).expect("failed to list the bucket");
        all.iter()
            .filter_map(|(name, size)| Some((name.strip_prefix(&format!("{prefix}/"))?.to_owned(), *size)))
            .collect()
    }

    pub(super) fn open(&self, prefix: &str) -> Location {
        Location::open_with(&url(prefix), s3::variables(self.proxy.port)).expect("the location is invalid")
    }
}

pub(super) fn url(prefix: &str) -> String {
    format!("s3://{BUCKET}/{prefix}")
}

pub(super) struct Case {
    pub(super) broker: Broker,
    pub(super) client: Client,
    program: String,
    variables: Vec<(String, String)>,
}

impl Case {
    /// Without a location or a topic. Once it has them, it uploads and evicts as early as it can.
    pub(super) async fn start(program: &str, bucket: &Bucket, settings: Settings<'_>) -> Self {
        let mut broker = Broker::new(program);
        let variables = s3::variables(bucket.proxy.port);
        variables.iter().for_each(|(name, value)| broker.set(&[(name, value)]));
        broker.set(&[
            ("MALACHI_AUTO_SPLIT", "false"),
            ("MALACHI_TIER_SCAN_INTERVAL_MS", "200"),
            ("MALACHI_TIER_SMALL_SEGMENT_BYTES", "0"),
            ("MALACHI_TIER_LOCAL_MAX_AGE_MS", "0"),
            ("MALACHI_TIER_PRODUCER_STATE_BYTES", "0"),
            ("MALACHI_TIER_SCRUB_INTERVAL_MS", "0"),
        ]);
        broker.set(settings);
        Self { client: broker.start().await, broker, program: program.to_owned(), variables }
    }

    /// Empties the cache.
    pub(super) async fn restart(&mut self) {
        self.broker.kill();
        self.client = self.broker.start().await;
    }

    pub(super) fn command(&self, arguments: &str) {
        let mut command = Command::new(&self.program);
        command.args(arguments.split(' ')).args(["--port", &self.broker.port().to_string()]);
        let out = command
            .envs(self.variables.clone())
            .stdin(Stdio::null())
            .output()
            .expect("failed to run the CLI");
        assert!(out.status.success(), "`{arguments}` failed: {}", String::from_utf8_lossy(&out.stderr));
    }

    pub(super) fn enable(&self, prefix: &str) {
        self.command(&format!("tier enable {}", url(prefix)));
    }

    /// Writes the records with these numbers. The first creates its topic.
    pub(super) async fn write(&self, topic: &str, numbers: Range<u64>) -> Result<(), Error> {
        if numbers.start == 0 {
            retry("the topic", async || self.client.create_topic(topic, 0).await).await;
        }
        let mut producer = self.client.producer(topic, 16);
        for first in numbers.clone().step_by(BATCH_RECORDS) {
            let mut batch = Batch::with_capacity(BATCH_RECORDS * (RECORD_BYTES + 32));
            for number in (first..numbers.end).take(BATCH_RECORDS) {
                batch.push_parts(None, &value(number), 0);
            }
            producer.send(batch).await?;
        }
        producer.flush().await
    }

    async fn totals(&self) -> Option<(u64, u64, u64)> {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let node = self.client.tier_status().await.ok()?.nodes.pop()?.1?;
        Some((node.backlog_bytes, node.local_bytes, node.remote_bytes))
    }

    pub(super) async fn wait_for_uploads(&self) {
        retry("the uploads", async || self.totals().await.filter(|(backlog, ..)| *backlog == 0).ok_or(()))
            .await;
    }

    /// Waits until all sealed segments are uploaded, backed up and evicted. Returns their size.
    pub(super) async fn evict(&self) -> u64 {
        self.wait_for_uploads().await;
        retry("the eviction", async || {
            self.command("tier backup");
            self.totals().await.and_then(|(_, local, remote)| (local == 0).then_some(remote)).ok_or(())
        })
        .await
    }

    /// The sizes of the topic's rows.
    pub(super) async fn rows(&self) -> Result<Vec<u64>, Error> {
        Ok(self.client.segments(TOPIC, Depth::Metadata).await?.iter().map(|it| it.bytes).collect())
    }

    /// Returns the numbers of a topic's records, which must be consecutive and intact.
    pub(super) async fn read(&self, topic: &str) -> Result<Range<u64>, Error> {
        read_in_step(std::slice::from_ref(&self.client), topic).await
    }
}

/// Each client fetches one page, and waits for the others.
pub(super) async fn read_in_step(clients: &[Client], topic: &str) -> Result<Range<u64>, Error> {
    let fetch = Fetch { topic: Some(topic.to_owned().into()), max: 1000, ..Fetch::default() };
    let mut readers = vec![(fetch, None::<Range<u64>>); clients.len()];
    loop {
        let pages =
            try_join_all(clients.iter().zip(&readers).map(|(it, (fetch, _))| it.fetch(fetch.clone())))
                .await?;
        if pages.iter().all(|page| page.count == 0) {
            assert!(readers.iter().all(|it| it.1 == readers[0].1), "the readers disagree");
            return Ok(readers.swap_remove(0).1.unwrap_or_default());
        }
        for (page, (fetch, read)) in pages.into_iter().zip(&mut readers) {
            for number in numbers(&page) {
                let read = read.get_or_insert(number..number);
                assert_eq!(std::mem::replace(&mut read.end, number + 1), number, "a record is missing");
            }
            fetch.cursor = Some(page.next_cursor);
        }
    }
}

pub(super) fn numbers(page: &Page) -> Vec<u64> {
    let number = |record: client::Record| {
        let number = u64::from_be_bytes(*record.value.first_chunk().expect("a record is truncated"));
        assert!(record.value[..] == value(number), "record {number} is corrupt");
        number
    };
    page.decode_records().expect("a malformed page").into_iter().map(number).collect()
}

fn value(number: u64) -> [u8; RECORD_BYTES] {
    let mut value = [number as u8; RECORD_BYTES];
    value[..size_of::<u64>()].copy_from_slice(&number.to_be_bytes());
    value
}
