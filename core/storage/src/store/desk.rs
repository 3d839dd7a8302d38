//! What all copies of a store share: numbers, jobs under way, the budget of the tail cache, open files.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use types::{Instant, Offset, SegmentId};

use super::copy::{Mark, ReadOp, Recheck};
use super::flights::Flights;
use super::journal::Journal;
use super::pace::Pace;
use super::removals::{Cut, Removals};
use super::resting::Resting;
use super::spares::{Piece, Recycled, Spares};
use super::start::Lookup;
use super::{Action, Config, Notice, Reply, RequestId};
use crate::disk::{FileId, Job, JobId, Name, Path, Step};
use crate::format::batch::Nonce;
use crate::format::journal::Spot;
use crate::planted::Bug;
use crate::segment::layout;

/// Copies that are closed at one time so that others can be opened.
const WANTING_MAX: usize = 64;

/// Who waits for a job.
#[derive(Debug)]
pub(super) enum Owner {
    /// The start of the store.
    Start(Lookup),
    /// A flush of a copy to its file, up to a mark.
    Flush { flight: u64, segment: SegmentId, mark: Mark },
    /// A write to the journal that covers copies up to marks, and where it ends.
    Journal { flight: u64, spot: Spot, covered: Vec<(SegmentId, Mark)> },
    /// The journal's files are being made.
    MakeJournal([FileId; 2]),
    /// The removal of what a creation left.
    Unmake(SegmentId),
    /// A cut of a file that nobody has reused.
    Unused(Name, Cut),
    /// The record of the end of a copy that rests.
    Rest,
    /// Zeros ahead of need.
    Piece(Piece),
    /// A read of a copy's log.
    Read(SegmentId, Box<ReadOp>),
    /// The look at a copy's `copy.meta` that ends a verification.
    Recheck(SegmentId, Recheck),
    /// The task a copy is busy with.
    Task(SegmentId),
    /// Nobody: its failure changes nothing.
    Nobody,
}

/// Shared by all copies of one store.
#[derive(Debug)]
pub(super) struct Desk {
    pub(super) config: Config,
    pub(super) now: Instant,
    pub(super) actions: Vec<Action>,
    jobs: BTreeMap<JobId, Owner>,
    next_job: u64,
    next_file: u64,
    random: u64,
    /// Copies whose creation failed half-way in this process lifetime, with their base offsets: what lies in their
    /// directories is ours.
    pub(super) half_created: BTreeMap<SegmentId, Offset>,
    /// Copies that were made here and neither released nor removed in order, those included that are gone.
    pub(super) marks: BTreeSet<SegmentId>,
    /// Those of them that are sealed.
    pub(super) sealed_marks: BTreeSet<SegmentId>,
    /// Open files by last use.
    opened: BTreeMap<u64, SegmentId>,
    /// Copies whose file is being opened or made.
    pub(super) opening: usize,
    /// Copies that wait until they may open or make theirs, in the order they came.
    pub(super) wanting: VecDeque<SegmentId>,
    next_use: u64,
    /// What each flush brought into the tail cache, oldest first, over all copies: its exclusive end, and its bytes.
    cached: VecDeque<(SegmentId, Offset, usize)>,
    cached_bytes: usize,
    /// Appended to since their durable end was last recorded.
    pub(super) unrecorded: BTreeMap<SegmentId, Instant>,
    pub(super) resting: Resting,
    /// Files of removed copies, free for reuse, the oldest first.
    pub(super) recycled: VecDeque<Recycled>,
    /// Those that are on their way there.
    pub(super) recycling: usize,
    next_recycled: u64,
    pub(super) removals: Removals,
    pub(super) spares: Spares,
    pub(super) journal: Journal,
    /// The store takes no requests yet.
    pub(super) starting: bool,
    /// Copies whose latch the start waits for.
    pub(super) latching: usize,
    /// Copies with something to send.
    pub(super) dirty: BTreeSet<SegmentId>,
    /// The last copy of a flight that could not take all that waited.
    pub(super) flushed_last: Option<SegmentId>,
    /// The same for the journal.
    pub(super) journaled_last: Option<SegmentId>,
    /// Copies whose `copy.meta` could not be read yet, the next to try first.
    pub(super) unread: VecDeque<SegmentId>,
    pub(super) flights: Flights,
    pub(super) pace: Pace,
}

impl Desk {
    pub(super) fn new(config: Config) -> Self {
        let random = config.seed;
        let journal = Journal::new(&config);
        Self {
            config,
            now: Instant::default(),
            actions: Vec::new(),
            jobs: BTreeMap::new(),
            next_job: 0,
            next_file: 0,
            random,
            half_created: BTreeMap::new(),
            marks: BTreeSet::new(),
            sealed_marks: BTreeSet::new(),
            opened: BTreeMap::new(),
            opening: 0,
            wanting: VecDeque::new(),
            next_use: 0,
            cached: VecDeque::new(),
            cached_bytes: 0,
            unrecorded: BTreeMap::new(),
            resting: Resting::default(),
            recycled: VecDeque::new(),
            recycling: 0,
            next_recycled: 0,
            removals: Removals::default(),
            spares: Spares::default(),
            journal,
            starting: true,
            latching: 0,
            dirty: BTreeSet::new(),
            flushed_last: None,
            journaled_last: None,
            unread: VecDeque::new(),
            flights: Flights::default(),
            pace: Pace::default(),
        }
    }

    /// Submits a job.
    pub(super) fn run(&mut self, owner: Owner, steps: Vec<Step>) {
        let id = JobId(self.next_job);
        self.next_job += 1;
        self.jobs.insert(id, owner);
        self.actions.push(Action::Disk(Job { id, steps }));
    }

    /// A copy is sealed. Its mark stays until it is released: so far only the copy knows where the segment ends.
    pub(super) fn sealed(&mut self, segment: SegmentId) {
        self.sealed_marks.extend(self.marks.get(&segment));
    }

    /// That a copy was made here matters no more: it was released, or removed in order.
    pub(super) fn unmark(&mut self, segment: SegmentId) {
        self.sealed_marks.remove(&segment);
        if self.marks.remove(&segment) {
            self.run(Owner::Nobody, vec![Step::RemoveDir(layout::mark(segment))]);
        }
    }

    /// Who waits for a completed job; `None` for one this store did not submit.
    pub(super) fn owner_of(&mut self, job: JobId) -> Option<Owner> {
        self.jobs.remove(&job)
    }

    pub(super) fn reply(&mut self, id: RequestId, reply: Reply) {
        self.actions.push(Action::Reply(id, reply));
    }

    pub(super) fn notice(&mut self, notice: Notice) {
        self.actions.push(Action::Notice(notice));
    }

    pub(super) fn new_file(&mut self) -> FileId {
        self.next_file += 1;
        FileId(self.next_file)
    }

    /// The nonce of a new copy.
    pub(super) fn new_nonce(&mut self) -> Nonce {
        if self.config.has_bug(Bug::KeepNonce) {
            return Nonce(0);
        }
        Nonce(self.random())
    }

    /// The salt of a new use of a journal file.
    pub(super) fn new_salt(&mut self) -> u64 {
        self.random()
    }

    /// SplitMix64: all that is needed is that two lives of a copy or file differ.
    fn random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    /// A name for a file that is put aside for reuse.
    pub(super) fn new_recycled(&mut self) -> Name {
        self.next_recycled += 1;
        Name::new(&format!("{:020}.log", self.next_recycled)).expect("digits and a suffix make a name")
    }

    /// Where files wait for reuse.
    pub(super) fn recycle_dir(&self) -> Name {
        Name::new("recycle").expect("lower-case letters make a name")
    }

    /// The path of a file that waits for reuse.
    pub(super) fn recycle_path(&self, name: Name) -> Path {
        Path { dir: Some(self.recycle_dir()), name }
    }

    /// Notes that a copy's file was used now; gives its new stamp.
    pub(super) fn used(&mut self, segment: SegmentId, last: Option<u64>) -> u64 {
        if let Some(last) = last {
            self.opened.remove(&last);
        }
        self.next_use += 1;
        self.opened.insert(self.next_use, segment);
        self.next_use
    }

    /// Notes that a copy's file was closed.
    pub(super) fn closed(&mut self, last: u64) {
        self.opened.remove(&last);
    }

    /// Log files open.
    pub(super) fn open_files(&self) -> usize {
        self.opened.len()
    }

    /// Whether one more file may be opened. However many copies are asked for at one time, the others wait: a
    /// process has only so many descriptors.
    pub(super) fn may_open(&self) -> bool {
        self.opened.len() + self.opening < self.config.open_copies_max.max(1)
    }

    /// Copies to close, least recently used first, when too many are open or others wait for their turn.
    pub(super) fn surplus(&self) -> Vec<SegmentId> {
        let wanted = self.opened.len() + self.opening + self.wanting.len().min(WANTING_MAX);
        let surplus = wanted.saturating_sub(self.config.open_copies_max.max(1));
        self.opened.values().take(surplus).copied().collect()
    }

    /// Takes note of batches that were cached together, and end at `end`.
    pub(super) fn cache(&mut self, segment: SegmentId, end: Offset, bytes: usize) {
        self.cached.push_back((segment, end, bytes));
        self.cached_bytes += bytes;
    }

    /// Bytes in the tail cache.
    pub(super) fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// Where the oldest cached batches end, while the cache is over its budget.
    pub(super) fn cache_surplus(&mut self) -> Option<(SegmentId, Offset)> {
        if self.cached_bytes <= self.config.tail_cache_bytes {
            return None;
        }
        let (segment, end, bytes) = self.cached.pop_front()?;
        self.cached_bytes -= bytes;
        Some((segment, end))
    }
}
