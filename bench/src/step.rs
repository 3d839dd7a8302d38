//! What a produce request costs the core when it has a processor to itself: `make bench ARGS=--core`.
//!
//! One node over real disks, given bursts of requests of a hundred records as a driver would. Only the time inside
//! [`Node::step`] and [`Node::flush`] counts: taking the request, the completion of its write, and its answer. No socket is
//! served meanwhile, so nobody carries the records through the same caches, as happens in a broker on few processors.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use broker::{
    Action, Actions, Config, ConnectionId, Event, Fetch, Form, Node, Permissions, Produce, Reply, Request,
    RequestId, SeedUser, Session, Volume,
};
use bytes::{Bytes, BytesMut};
use server::disk::{ChannelDisk, Options};
use storage::disk::Disk;
use types::record::Record;
use types::{Compression, NodeId, ProducerEpoch, ProducerId, Stamp, WallTime};

use crate::cases::Scratch;

const RECORDS: u32 = 100;
/// Requests under way: eight of each of eight producers.
const BURST: u32 = 64;
const PRODUCERS: u32 = 8;
const TOPIC: &str = "t";
const WALL: WallTime = WallTime(1_700_000_000_000);

/// Microseconds for one request, medians over all bursts.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// In the core.
    pub core: f64,
    /// For the checksum of its records, which its connection takes: the baseline.
    pub checksum: f64,
}

/// Runs so many bursts in a directory; what is made there is removed again.
///
/// # Errors
/// When the disk fails, a request is refused, or anything acknowledged is not read back.
pub fn measure(dir: &Path, bursts: u32) -> anyhow::Result<Cost> {
    let scratch = Scratch::new(dir, "core")?;
    let mut driver = Driver::start(&scratch.dir)?;
    let mut records = BytesMut::new();
    let record =
        Record { key: Some("key".into()), value: vec![7; 100].into(), timestamp: 0, headers: Vec::new() };
    (0..RECORDS).for_each(|_| record.encode(&mut records));
    let records = records.freeze();
    let mut times = (Vec::new(), Vec::new());
    for burst in 0..bursts {
        let began = Instant::now();
        let requests: Vec<Request> = (0..BURST).map(|at| produce(&records, burst * BURST + at)).collect();
        times.1.push(began.elapsed());
        driver.busy = Duration::ZERO;
        let replies = driver.ask(requests);
        times.0.push(driver.busy);
        ensure!(replies == vec![Reply::Stored(RECORDS); BURST as usize], "not stored: {replies:?}");
    }
    let read = driver.read_back(&records)?;
    ensure!(read == bursts * BURST, "{read} requests of {} were read back", bursts * BURST);
    Ok(Cost { core: median(times.0), checksum: median(times.1) })
}

fn median(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times.get(times.len() / 2).map_or(0.0, |time| time.as_secs_f64() * 1e6 / f64::from(BURST))
}

/// The request of that number, stamped as the Rust client does.
fn produce(records: &Bytes, number: u32) -> Request {
    let stamp = Stamp {
        producer: ProducerId(u64::from(number % PRODUCERS) + 1),
        epoch: ProducerEpoch(0),
        first: number / PRODUCERS * RECORDS,
        settled: number / BURST * (BURST / PRODUCERS) * RECORDS,
        born: WallTime(WALL.0 + 1),
        after: None,
    };
    Request::Produce(Produce {
        topic: Some(TOPIC.into()),
        records: records.clone(),
        compression: Compression::None,
        count: RECORDS,
        crc: crc32fast::hash(records),
        stamp: Some(stamp),
    })
}

/// A node whose time stands still, so that nothing but requests is worked on.
struct Driver {
    node: Node,
    /// Of records, and of the metadata.
    disks: [ChannelDisk; 2],
    session: Session,
    requests: u64,
    actions: Actions,
    /// Spent in the node.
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
            session: Session { user: "bench".into(), revision: 0 },
            requests: 0,
            actions: Actions::new(),
            busy: Duration::ZERO,
        };
        driver.run(vec![Event::Wall(WALL), Event::Start]);
        let made = driver.ask(vec![Request::CreateTopic { topic: Some(TOPIC.into()), keyspace_bits: 0 }]);
        ensure!(made == [Reply::Created], "the topic is not made: {made:?}");
        Ok(driver)
    }

    fn ask(&mut self, requests: Vec<Request>) -> Vec<Reply> {
        let event = |request| {
            self.requests += 1;
            let id = RequestId { connection: ConnectionId(1), number: self.requests };
            Event::Request { id, session: self.session.clone(), request }
        };
        let events = requests.into_iter().map(event).collect();
        self.run(events)
    }

    /// One burst, and those that the disks make of it until they rest.
    fn run(&mut self, mut events: Vec<Event>) -> Vec<Reply> {
        let mut replies = Vec::new();
        while !events.is_empty() {
            let began = Instant::now();
            events.drain(..).for_each(|event| self.node.step(types::Instant(1), event, &mut self.actions));
            self.node.flush(&mut self.actions);
            self.busy += began.elapsed();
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

    /// How many batches the topic has, each of which must be these records.
    fn read_back(&mut self, records: &Bytes) -> anyhow::Result<u32> {
        let mut fetch = Fetch {
            topic: Some(TOPIC.into()),
            max: 1000,
            form: Form::Batches,
            cursor: None,
            group: None,
            member: None,
            wait_ms: 0,
        };
        let mut read = 0;
        loop {
            let reply =
                self.ask(vec![Request::Fetch(fetch.clone())]).pop().context("a fetch is not answered")?;
            let Reply::Fetched(page) = reply else { bail!("a fetch is answered {reply:?}") };
            if page.count == 0 {
                return Ok(read);
            }
            ensure!(page.runs.iter().all(|run| run.records == records), "other records were read back");
            read += page.count / RECORDS;
            fetch.cursor = Some(page.cursor);
        }
    }
}
