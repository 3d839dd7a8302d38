//! What a disk would hold of every copy if all power went now and nothing unsynced were left.
//!
//! A new disk is made of the platter's bytes alone, and a store is started over it: what it then reads is what the
//! next process would. The disk that is looked at does not notice.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use storage::disk::Disk;
use storage::format::batch::Batch;
use storage::segment::layout;
use storage::store::{Action, Config, Extent, Reply, Request, RequestId, State, Status, Store};
use types::{Instant, SegmentId};

use super::consume::decoded;
use super::model::{Name, name_in};
use crate::cluster::node::Node;
use crate::disk::SimDisk;
use crate::invariants::{Violation, ensure, inv_30};

/// Bytes asked for in one read.
const READ_BYTES: usize = 1 << 20;

/// What is left of a copy.
#[derive(Clone, Debug)]
pub(super) struct Held {
    pub(super) extent: Extent,
    /// In order from its base, as far as they can be read.
    pub(super) batches: Vec<Batch>,
    /// The records in them, in order from the base.
    pub(super) names: Vec<Name>,
    /// Not all of it could be read.
    pub(super) is_damaged: bool,
}

impl Held {
    /// Whether it may answer for what it holds.
    pub(super) fn is_intact(&self) -> bool {
        !self.is_damaged && inv_30::answers(&self.extent)
    }
}

struct Look {
    disk: SimDisk,
    store: Store,
    replies: BTreeMap<RequestId, Reply>,
    has_started: bool,
    next: u64,
}

/// The sealed copies that were found intact on one disk, by their directories. One is read again only when a byte of it
/// has changed.
#[derive(Default)]
pub(in crate::cluster) struct Memo(RefCell<BTreeMap<String, Remembered>>);

struct Remembered {
    segment: SegmentId,
    digest: u64,
    held: Rc<Held>,
}

/// Indexes are made anew by whoever misses them.
fn digest(disk: &SimDisk, dir: &str) -> u64 {
    disk.digest_of(dir, |name| !layout::is_index(name))
}

/// What a node's disk would hold, copies whose `copy.meta` explains nothing left out.
pub(super) fn held(node: &Node) -> Result<BTreeMap<SegmentId, Rc<Held>>, Violation> {
    let (disk, mut memo) = (&node.disks[0], node.memo.0.borrow_mut());
    memo.retain(|dir, known| known.digest == digest(disk, dir));
    let mut all = look(disk, disk.remains(|name| !memo.contains_key(name)), &mut memo)?;
    all.extend(memo.values().map(|known| (known.segment, known.held.clone())));
    Ok(all)
}

/// What it would hold of one segment: the same, without a look at the others.
pub(super) fn held_of(node: &Node, segment: SegmentId) -> Result<Option<Rc<Held>>, Violation> {
    let (disk, mut memo, dir) = (&node.disks[0], node.memo.0.borrow_mut(), layout::dir(segment));
    if let Some(known) = memo.get(dir.as_str()).filter(|known| known.digest == digest(disk, dir.as_str())) {
        return Ok(Some(known.held.clone()));
    }
    // Copies and their marks end with the segment's name.
    let left =
        disk.remains(|name| name.ends_with(dir.as_str()) || !(name.contains("-r") && name.contains("-s")));
    Ok(look(disk, left, &mut memo)?.remove(&segment))
}

fn look(
    disk: &SimDisk,
    left: SimDisk,
    memo: &mut BTreeMap<String, Remembered>,
) -> Result<BTreeMap<SegmentId, Rc<Held>>, Violation> {
    let config = Config { preallocate_bytes: (0, 0), spare_files_max: 0, ..Config::default() };
    let mut look =
        Look { disk: left, store: Store::new(config), replies: BTreeMap::new(), has_started: false, next: 0 };
    look.start()?;
    let is_here = |status: &Status| matches!(status, Status::Here(_));
    let segments: Vec<SegmentId> =
        look.store.copies().filter(|(_, status)| is_here(status)).map(|(segment, _)| segment).collect();
    let mut all = BTreeMap::new();
    for segment in segments {
        let Some(held) = look.read(segment)?.map(Rc::new) else { continue };
        if held.is_intact() && held.extent.state == State::Sealed {
            let dir = layout::dir(segment).as_str().to_owned();
            let found = digest(disk, &dir);
            // Not one that the journal had to make whole: it depends on more than its own files.
            if found == digest(&look.disk, &dir) {
                memo.insert(dir, Remembered { segment, digest: found, held: held.clone() });
            }
        }
        all.insert(segment, held);
    }
    Ok(all)
}

impl Look {
    fn start(&mut self) -> Result<(), Violation> {
        let mut out = Vec::new();
        self.store.start(&mut out);
        self.act(out)?;
        while !self.has_started {
            ensure(self.turn()?, "START", || {
                "a store over what the platter holds does not start".to_owned()
            })?;
        }
        Ok(())
    }

    fn read(&mut self, segment: SegmentId) -> Result<Option<Held>, Violation> {
        let Reply::Inspected(extent) = self.call(Request::Inspect { segment })? else { return Ok(None) };
        let mut held = Held { extent, batches: Vec::new(), names: Vec::new(), is_damaged: false };
        let mut from = extent.base;
        while from < extent.end {
            match self.call(Request::Read { segment, from, bytes_max: READ_BYTES })? {
                Reply::Read(batches) => {
                    let end = batches.last().map_or(extent.end, |batch| batch.header.end_offset());
                    held.batches.extend(batches);
                    from = end;
                }
                _ => {
                    held.is_damaged = true;
                    break;
                }
            }
        }
        for batch in &held.batches {
            let records = decoded(batch.header.flags.compression(), &batch.payload)?;
            held.names.extend(records.iter().filter_map(|record| name_in(&record.value)));
        }
        Ok(Some(held))
    }

    fn call(&mut self, request: Request) -> Result<Reply, Violation> {
        let id = RequestId(self.next);
        self.next += 1;
        let mut out = Vec::new();
        self.store.request(Instant(1), id, request, &mut out);
        self.act(out)?;
        loop {
            if let Some(reply) = self.replies.remove(&id) {
                return Ok(reply);
            }
            let is_alive = self.turn()?;
            ensure(is_alive, "INV-5", || "a store over what the platter holds does not answer".to_owned())?;
        }
    }

    /// Goes on; false when there is nothing to go on with.
    fn turn(&mut self) -> Result<bool, Violation> {
        let mut out = Vec::new();
        self.store.flush(Instant(0), &mut out);
        self.act(out)?;
        let mut any = self.disk.step().is_some();
        while let Some(completion) = self.disk.ready() {
            any = true;
            let mut out = Vec::new();
            self.store.complete(Instant(1), completion, &mut out);
            self.act(out)?;
        }
        Ok(any)
    }

    fn act(&mut self, actions: Vec<Action>) -> Result<(), Violation> {
        for action in actions {
            match action {
                Action::Disk(job) => self.disk.submit(job),
                Action::Started { .. } => self.has_started = true,
                Action::StartFailed(error) => {
                    return Err(Violation::new("START", format!("over what the platter holds: {error}")));
                }
                Action::Reply(id, reply) => {
                    self.replies.insert(id, reply);
                }
                Action::Notice(_) => {}
            }
        }
        Ok(())
    }
}
