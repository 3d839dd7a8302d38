//! The segment store starts on damaged files. It must answer every request, and serve only what was written.
//!
//! The first input byte selects how the store had stopped. Each following eight bytes damage one file: a log,
//! an index, a replica's metadata, the journal or the state log.

use std::sync::LazyLock;

use bytes::Bytes;
use storage::format::batch::{Batch, Flags, Header, Producer, Seed};
use storage::store::{Action, Config, Reply, Request, RequestId, SegmentStore, Store};
use types::{Epoch, Instant, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

use crate::memory_disk::Disk;

const BATCHES: u64 = 6;
const EPOCH: Epoch = Epoch(1);

fn segments() -> [SegmentId; 2] {
    [1, 2].map(|topic| SegmentId {
        range: RangeId { topic: TopicId(topic), seq: RangeSeq(0) },
        seq: SegmentSeq(0),
    })
}

fn batch(segment: SegmentId, offset: u64) -> Batch {
    let payload = Bytes::from(format!("{segment:?} {offset}").repeat(1 + 3 * offset as usize));
    let header = Header {
        flags: Flags::APPEND_TIME,
        payload_len: payload.len() as u32,
        record_count: 1,
        base_offset: Offset(offset),
        append_time: WallTime(1000 + offset),
        epoch: EPOCH,
        producer: Producer { id: 7, epoch: 1, first_sequence: offset as u32 },
        payload_crc: Seed::of(segment).crc(&payload),
    };
    Batch { header, payload }
}

struct Driver {
    store: Store,
    disk: Disk,
    is_started: bool,
}

impl Driver {
    fn start(mut disk: Disk, uses_journal: bool) -> Self {
        disk.crash();
        let config = Config {
            block_bytes: 512,
            preallocate_bytes: (4096, 4096),
            prealloc_files_max: 0,
            journal_bytes: 16 * 1024,
            state_log_bytes_min: 0,
            journal_replicas_min: if uses_journal { 2 } else { usize::MAX },
            ..Config::default()
        };
        let mut driver = Self { store: Store::new(config), disk, is_started: false };
        let mut actions = Vec::new();
        driver.store.start(&mut actions);
        driver.run_to_idle(actions);
        driver
    }

    /// Sends one request to each segment, concurrently, and returns the replies in the same order.
    fn call(&mut self, request: impl Fn(SegmentId) -> Request) -> [Reply; 2] {
        let mut actions = Vec::new();
        for (id, segment) in (0..).zip(segments()) {
            self.store.request(Instant(0), RequestId(id), request(segment), &mut actions);
        }
        self.run_to_idle(actions).map(|reply| reply.expect("every request is answered"))
    }

    fn run_to_idle(&mut self, mut actions: Vec<Action>) -> [Option<Reply>; 2] {
        let mut replies = [None, None];
        loop {
            self.store.flush(Instant(0), &mut actions);
            for action in actions.drain(..) {
                match action {
                    Action::Disk(job) => self.disk.jobs.push_back(job),
                    Action::Reply(id, reply) => assert!(replies[id.0 as usize].replace(reply).is_none()),
                    Action::Started { .. } => self.is_started = true,
                    Action::StartFailed(_) | Action::LogEvent(_) => {}
                }
            }
            let Some(completion) = self.disk.run_one() else { return replies };
            self.store.complete(Instant(0), completion, &mut actions);
        }
    }
}

/// Intact disks. Bit 0 of the index says that the journal was in use, bit 1 that the segments are sealed, and
/// bit 2 that the state log has their ends.
static DISKS: LazyLock<[Disk; 8]> = LazyLock::new(|| {
    std::array::from_fn(|index| {
        let mut driver = Driver::start(Disk::default(), index & 1 != 0);
        let base = Offset::ZERO;
        driver.call(|segment| Request::Create {
            segment,
            base,
            epoch: EPOCH,
            expect_full: false,
            rebuilding: false,
        });
        for offset in 0..BATCHES {
            driver.call(|segment| Request::Append {
                segment,
                epoch: EPOCH,
                batches: vec![batch(segment, offset)],
            });
        }
        if index & 4 != 0 {
            let mut actions = Vec::new();
            driver.store.checkpoint_for_shutdown(&mut actions);
            driver.run_to_idle(actions);
        }
        if index & 2 != 0 {
            driver.call(|segment| Request::Seal { segment, end: Offset(BATCHES), at: WallTime(2000) });
        }
        driver.disk
    })
});

fn damage(disk: &mut Disk, edits: &[[u8; 8]]) {
    let files: Vec<(String, Bytes)> = disk.read_all().into_iter().collect();
    let file = |index: u8| &files[usize::from(index) % files.len()];
    for &[index, kind, at_high, at_low, len, value, from_high, from_low] in edits {
        let content = disk.content_mut(&file(index).0);
        let at = usize::from(u16::from_be_bytes([at_high, at_low])) % (content.len() + 1);
        let span = content[at..].iter_mut().take(usize::from(len) << (kind >> 6));
        match kind % 4 {
            0 => span.for_each(|byte| *byte ^= value),
            1 => span.for_each(|byte| *byte = value),
            // A misdirected write: valid bytes from elsewhere.
            2 => {
                let source = file(value).1.iter().skip(u16::from_be_bytes([from_high, from_low]).into());
                span.zip(source).for_each(|(byte, source)| *byte = *source);
            }
            _ => content.resize(at + usize::from(len), value),
        }
    }
}

pub(crate) fn run(input: &[u8]) -> bool {
    let [mode, edits @ ..] = input else { return false };
    let mut disk = DISKS[usize::from(mode % 8)].clone();
    damage(&mut disk, edits.as_chunks().0);
    let mut served = 0;
    // The second start reads what the first one repaired.
    for _ in 0..2 {
        let mut driver = Driver::start(disk, mode & 1 != 0);
        if !driver.is_started {
            return false;
        }
        for from in 0..BATCHES {
            let replies =
                driver.call(|segment| Request::Read { segment, from: Offset(from), bytes_max: 1024 });
            for (segment, reply) in segments().into_iter().zip(replies) {
                let Reply::Read(batches) = reply else { continue };
                served += u64::from(!batches.is_empty());
                (from..).zip(batches).for_each(|(offset, read)| assert_eq!(read, batch(segment, offset)));
            }
        }
        driver.call(|segment| Request::SeekTime { segment, at: WallTime(1003) });
        driver.call(|segment| Request::Verify { segment });
        driver.call(|segment| Request::Fence { segment, epoch: Epoch(2) });
        disk = driver.disk;
    }
    served == 4 * BATCHES
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    (0..8).map(|mode| [&[mode][..], &[0; 16]].concat()).collect()
}
