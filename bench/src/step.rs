//! Measures the core thread's time per produce request: `make bench ARGS=--core`.
//!
//! Drives one node on real disks with batches of 100-record requests. Only the time inside [`Node::step`] and
//! [`Node::flush`] counts, which covers the request, its write completion and its reply. No sockets are
//! served, so unlike in a broker with few CPUs, nothing else competes for the caches.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use broker::{
    Action, Actions, Config, ConnectionId, Event, Fetch, FetchFormat, Node, Permissions, Produce, Reply,
    Request, RequestId, SeedUser, Session, Volume,
};
use bytes::{Bytes, BytesMut};
use server::disk::{ChannelDisk, Options};
use storage::disk::Disk;
use types::record::Record;
use types::{Compression, NodeId, ProducerEpoch, ProducerId, ProducerSequence, WallTime};
use wire::Payload;

use crate::cases::Scratch;

const RECORDS: u32 = 100;
/// Requests in flight: eight from each of eight producers.
const BATCH_REQUESTS: u32 = 64;
const PRODUCERS: u32 = 8;
const TOPIC: &str = "t";
const WALL: WallTime = WallTime(1_700_000_000_000);

/// Microseconds per request, as medians over all batches.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// Time spent in the core.
    pub core: f64,
    /// The baseline: the time to checksum the request's records, which a connection task does.
    pub checksum: f64,
}

/// Runs `batches` event batches in a temporary directory under `dir`.
///
/// # Errors
///
/// Fails if the disk fails, a request is refused, or acknowledged data is not read back.
pub fn measure(dir: &Path, batches: u32) -> anyhow::Result<Cost> {
    let scratch = Scratch::new(dir, "core")?;
    let mut driver = Driver::start(&scratch.dir)?;
    let mut records = BytesMut::new();
    let record =
        Record { key: Some("key".into()), value: vec![7; 100].into(), timestamp: 0, headers: Vec::new() };
    (0..RECORDS).for_each(|_| record.encode(&mut records));
    let records = records.freeze();
    let mut times = (Vec::new(), Vec::new());
    for batch in 0..batches {
        let started = Instant::now();
        let requests: Vec<Request> =
            (0..BATCH_REQUESTS).map(|at| produce(&records, batch * BATCH_REQUESTS + at)).collect();
        times.1.push(started.elapsed());
        driver.busy = Duration::ZERO;
        let replies = driver.call(requests);
        times.0.push(driver.busy);
        ensure!(
            replies == vec![Reply::Ok(Payload::Stored(RECORDS)); BATCH_REQUESTS as usize],
            "not stored: {replies:?}"
        );
    }
    let read = driver.read_back(&records)?;
    ensure!(
        read == batches * BATCH_REQUESTS,
        "{read} requests of {} were read back",
        batches * BATCH_REQUESTS
    );
    Ok(Cost { core: median(times.0), checksum: median(times.1) })
}

fn median(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times.get(times.len() / 2).map_or(0.0, |time| time.as_secs_f64() * 1e6 / f64::from(BATCH_REQUESTS))
}

/// Builds request `number`, with the producer sequence that the Rust client would use.
fn produce(records: &Bytes, number: u32) -> Request {
    let sequence = ProducerSequence {
        producer: ProducerId(u64::from(number % PRODUCERS) + 1),
        epoch: ProducerEpoch(0),
        first: number / PRODUCERS * RECORDS,
        resolved_below: number / BATCH_REQUESTS * (BATCH_REQUESTS / PRODUCERS) * RECORDS,
        first_sent_at: WallTime(WALL.0 + 1),
        after: None,
    };
    Request::Produce(Produce {
        topic: Some(TOPIC.into()),
        records: records.clone(),
        compression: Compression::None,
        count: RECORDS,
        crc: crc32fast::hash(records),
        sequence: Some(sequence),
    })
}

/// A node with a frozen clock, so that no background work runs.
struct Driver {
    node: Node,
    /// The data volume and the Raft volume.
    disks: [ChannelDisk; 2],
    session: Session,
    requests: u64,
    actions: Actions,
    /// Time spent inside the node.
    busy: Duration,
}

impl Driver {
    fn start(dir: &Path) -> anyhow::Result<Self> {
        let open = |name| ChannelDisk::open(&dir.join(name), &Options::default());
        let mut config = Config::new(NodeId(1), 7);
        let permissions = Permissions { admin: true, produce: true, consume: true };
        config.seed_users = vec![SeedUser { name: "bench".into(), hash: "$none$".into(), permissions }];
        let mut driver = Self {
            node: Node::new(config),
            disks: [open("log")?, open("raft")?],
            session: Session { user: "bench".into(), revision: 0, uses_role: false },
            requests: 0,
            actions: Actions::new(),
            busy: Duration::ZERO,
        };
        driver.run(vec![Event::WallClock(WALL), Event::Start]);
        let replies = driver.call(vec![Request::Wire(wire::Request::CreateTopic {
            topic: Some(TOPIC.into()),
            keyspace_bits: 0,
        })]);
        ensure!(replies == [Reply::DONE], "cannot create the topic: {replies:?}");
        Ok(driver)
    }

    fn call(&mut self, requests: Vec<Request>) -> Vec<Reply> {
        let event = |request| {
            self.requests += 1;
            let id = RequestId { connection: ConnectionId(1), number: self.requests };
            Event::Request { id, session: self.session.clone(), request }
        };
        let events = requests.into_iter().map(event).collect();
        self.run(events)
    }

    /// Runs one event batch, then the resulting disk completions until the disks are idle.
    fn run(&mut self, mut events: Vec<Event>) -> Vec<Reply> {
        let mut replies = Vec::new();
        while !events.is_empty() {
            let started = Instant::now();
            events.drain(..).for_each(|event| self.node.step(types::Instant(1), event, &mut self.actions));
            self.node.flush(&mut self.actions);
            self.busy += started.elapsed();
            for action in self.actions.drain(..) {
                if let Action::Disk(volume, job) = action {
                    self.disks[usize::from(volume == Volume::Raft)].submit(job);
                } else if let Action::Reply { reply, .. } = action {
                    replies.push(reply);
                }
            }
            for (disk, volume) in self.disks.iter_mut().zip([Volume::Log, Volume::Raft]) {
                events.extend(std::iter::from_fn(|| disk.wait()).map(|done| Event::Disk(volume, done)));
            }
        }
        replies
    }

    /// Checks that every batch in the topic equals `records`, and returns their number.
    fn read_back(&mut self, records: &Bytes) -> anyhow::Result<u32> {
        let mut fetch = Fetch {
            topic: Some(TOPIC.into()),
            max: 1000,
            format: FetchFormat::Batches,
            scan: None,
            cursor: None,
            group: None,
            member: None,
            wait_ms: 0,
        };
        let mut read = 0;
        loop {
            let reply =
                self.call(vec![Request::Fetch(fetch.clone())]).pop().context("no reply to a fetch")?;
            let Reply::Fetched(page) = reply else { bail!("unexpected reply to a fetch: {reply:?}") };
            if page.count == 0 {
                return Ok(read);
            }
            ensure!(
                page.slices.iter().all(|run| run.records == records),
                "the records read back differ from those written"
            );
            read += page.count / RECORDS;
            fetch.cursor = Some(page.cursor);
        }
    }
}
