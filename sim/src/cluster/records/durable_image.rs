//! Reads the replicas that a disk would hold after a power loss that discards all unsynced data.
//!
//! It copies the durable bytes to a new disk and starts a store on it, which sees what the next boot would.
//! The original disk is unaffected.

use std::cell::RefCell;
use std::rc::Rc;

use storage::disk::{Disk, Path};
use storage::format::batch::Batch;
use storage::format::meta::META_BYTES;
use storage::segment::layout;
use storage::store::{Action, Config, Extent, Reply, Request, RequestId, SegmentStore, State, Status, Store};
use types::collections::SortedMap;
use types::{Instant, SegmentId};

use super::consume::decode_batch;
use super::model::{RecordId, parse_record_id};
use crate::cluster::node::Node;
use crate::disk::{Layer, SimDisk};
use crate::invariants::{Violation, ensure, repair};

/// Size of each read, in bytes.
const READ_BYTES: usize = 1 << 20;

/// The durable contents of one replica.
#[derive(Clone, Debug)]
pub(super) struct ReplicaImage {
    pub(super) extent: Extent,
    /// The readable batches, in order from the base offset.
    pub(super) batches: Vec<Batch>,
    /// The records of `batches`, in order.
    pub(super) record_ids: Vec<RecordId>,
    /// Part of the replica was unreadable.
    pub(super) is_damaged: bool,
}

impl ReplicaImage {
    /// Whether the replica is fully readable and counts towards quorums.
    pub(super) fn is_intact(&self) -> bool {
        !self.is_damaged && repair::is_eligible(&self.extent)
    }
}

struct Inspector {
    disk: SimDisk,
    store: Store,
    replies: SortedMap<RequestId, Reply>,
    has_started: bool,
    next_request: u64,
}

/// Caches a disk's intact sealed replicas by directory. A replica is read again only if its bytes change.
#[derive(Default)]
pub(in crate::cluster) struct ReplicaCache(RefCell<SortedMap<String, CacheEntry>>);

struct CacheEntry {
    segment: SegmentId,
    digest: u64,
    image: Rc<ReplicaImage>,
}

/// Hashes a replica directory, excluding indexes because the store rebuilds them on demand.
fn digest(disk: &SimDisk, dir: &str) -> u64 {
    disk.digest_of(dir, |name| !layout::is_index(name))
}

/// Returns a node's durable replicas, omitting those without a usable `copy.meta`.
pub(super) fn replicas(node: &Node) -> Result<SortedMap<SegmentId, Rc<ReplicaImage>>, Violation> {
    let disk = &node.disks[0];
    let mut cache = node.state.replica_cache.0.borrow_mut();
    cache.retain(|dir, entry| entry.digest == digest(disk, dir));
    let mut all = recover(disk, disk.durable_snapshot(|name| !cache.contains_key(name)), &mut cache)?;
    all.extend(cache.values().map(|entry| (entry.segment, entry.image.clone())));
    Ok(all)
}

/// Returns one durable replica without recovering the others.
pub(super) fn replica(node: &Node, segment: SegmentId) -> Result<Option<Rc<ReplicaImage>>, Violation> {
    let disk = &node.disks[0];
    let mut cache = node.state.replica_cache.0.borrow_mut();
    let dir = layout::dir(segment);
    if let Some(entry) = cache.get(dir.as_str()).filter(|entry| entry.digest == digest(disk, dir.as_str())) {
        return Ok(Some(entry.image.clone()));
    }
    // The names of replica directories and their marker files end with the segment's name.
    // All other names are shorter than a topic id.
    let durable = disk.durable_snapshot(|name| name.len() < 32 || name.ends_with(dir.as_str()));
    Ok(recover(disk, durable, &mut cache)?.remove(&segment))
}

fn recover(
    disk: &SimDisk,
    durable: SimDisk,
    cache: &mut SortedMap<String, CacheEntry>,
) -> Result<SortedMap<SegmentId, Rc<ReplicaImage>>, Violation> {
    let config = Config {
        preallocate_bytes: (0, 0),
        prealloc_files_max: 0,
        state_log_bytes_min: 0,
        ..Config::default()
    };
    let mut inspector = Inspector {
        disk: durable,
        store: Store::new(config),
        replies: SortedMap::new(),
        has_started: false,
        next_request: 0,
    };
    inspector.start()?;
    let is_present = |status: &Status| matches!(status, Status::Present(_));
    let segments: Vec<SegmentId> = inspector
        .store
        .replicas()
        .filter(|(_, status)| is_present(status))
        .map(|(segment, _)| segment)
        .collect();
    let mut all = SortedMap::new();
    for segment in segments {
        let Some(image) = inspector.read(segment)?.map(Rc::new) else { continue };
        // Do not cache a replica that needed journal replay, because it depends on more than its own files.
        // Recovery may only have trimmed the padding behind the seal, which the store does not fsync.
        let is_unchanged = |path: Path, len: usize| {
            let [before, after] = [disk, &inspector.disk]
                .map(|disk| disk.bytes(&path.to_string(), Layer::Durable).and_then(|bytes| bytes.get(..len)));
            before == after
        };
        if image.is_intact()
            && image.extent.state == State::Sealed
            && is_unchanged(layout::meta(segment), META_BYTES)
            && is_unchanged(layout::log(segment, image.extent.base), image.extent.bytes as usize)
        {
            let dir = layout::dir(segment).as_str().to_owned();
            let entry = CacheEntry { segment, digest: digest(disk, &dir), image: image.clone() };
            cache.insert(dir, entry);
        }
        all.insert(segment, image);
    }
    Ok(all)
}

impl Inspector {
    fn start(&mut self) -> Result<(), Violation> {
        let mut out = Vec::new();
        self.store.start(&mut out);
        self.perform(out)?;
        while !self.has_started {
            ensure(self.step()?, "START", || "the store hangs at startup on the durable image".to_owned())?;
        }
        Ok(())
    }

    fn read(&mut self, segment: SegmentId) -> Result<Option<ReplicaImage>, Violation> {
        let Reply::Inspected(extent) = self.call(Request::Inspect { segment })? else { return Ok(None) };
        let mut image =
            ReplicaImage { extent, batches: Vec::new(), record_ids: Vec::new(), is_damaged: false };
        let mut from = extent.base;
        while from < extent.end {
            match self.call(Request::Read { segment, from, bytes_max: READ_BYTES })? {
                Reply::Read(batches) => {
                    let end = batches.last().map_or(extent.end, |batch| batch.header.end_offset());
                    image.batches.extend(batches);
                    from = end;
                }
                _ => {
                    image.is_damaged = true;
                    break;
                }
            }
        }
        for batch in &image.batches {
            let records = decode_batch(batch)?;
            image.record_ids.extend(records.iter().filter_map(|record| parse_record_id(&record.value)));
        }
        Ok(Some(image))
    }

    fn call(&mut self, request: Request) -> Result<Reply, Violation> {
        let id = RequestId(self.next_request);
        self.next_request += 1;
        let mut out = Vec::new();
        self.store.request(Instant(1), id, request, &mut out);
        self.perform(out)?;
        loop {
            if let Some(reply) = self.replies.remove(&id) {
                return Ok(reply);
            }
            let progressed = self.step()?;
            ensure(progressed, "INV-5", || "the store on the durable image does not reply".to_owned())?;
        }
    }

    /// Advances the store and the disk. Returns false if there was nothing to do.
    fn step(&mut self) -> Result<bool, Violation> {
        let mut out = Vec::new();
        self.store.flush(Instant(0), &mut out);
        self.perform(out)?;
        let mut progressed = self.disk.step().is_some();
        while let Some(completion) = self.disk.pop_completion() {
            progressed = true;
            let mut out = Vec::new();
            self.store.complete(Instant(1), completion, &mut out);
            self.perform(out)?;
        }
        Ok(progressed)
    }

    fn perform(&mut self, actions: Vec<Action>) -> Result<(), Violation> {
        for action in actions {
            match action {
                Action::Disk(job) => self.disk.submit(job),
                Action::Started { .. } => self.has_started = true,
                Action::StartFailed(error) => {
                    return Err(Violation::new(
                        "START",
                        format!("the store fails to start on the durable image: {error}"),
                    ));
                }
                Action::Reply(id, reply) => {
                    self.replies.insert(id, reply);
                }
                Action::LogEvent(_) => {}
            }
        }
        Ok(())
    }
}
