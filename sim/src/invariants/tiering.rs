//! The rules of tiered storage.
//!
//! - TIER-COPY: the upload or list that a row names holds exactly the batches that the disks had at the seal.
//! - TIER-SWEEP: no sweep deletes an object that a row or a kept manifest needs. Another cluster's may delete only
//!   the uploads of rows that have replicas.
//! - TIER-SAME: seeks, lag and retention do not depend on where a segment is. The usual rules cover reads.
//! - TIER-RESTORE: a manifest restores a prefix of each key, and no position beyond it. Unless it marks a topic as
//!   behind, it has all that was acknowledged before its round. An unavailable vnode costs it no topic that the
//!   manifest before it has.
//! - TIER-ATOMIC: a manifest restores each transaction with all its records and offsets, or with none. Topics
//!   without backups are excepted.
//! - TIER-OWNER: a cluster confirms only its own manifest, and none after a rival's until it has taken over.
//! - UNDELETE: a trashed topic stays until its period ends. The usual rules then cover its records.
//! - TIER-DONE: without faults and writes, nothing is left to upload, evict, recall or sweep.
//!
//! TIER-RESTORE and TIER-ATOMIC also hold for a cut that a client requests, unless it says that it is partial.
//!
//! An object is *needed* if reading the row or restoring the manifest requests it, whatever the sweep believes.

use std::cell::RefCell;
use std::rc::Rc;

use archive::exports::Topic;
use archive::manifest::{self, Manifest};
use archive::restore::transactions::transaction_of;
use archive::restore::{self, Mode};
use archive::{Memory, Reply, Request, Store, StoreError, list, upload};
use metadata::cluster::Cluster;
use metadata::vnode::{self, Export, Segment, UploadName, Vnode};
use storage::format::batch::Batch;
use types::collections::{SortedMap, SortedSet};
use types::settings::{REMOTE_COPY_DISABLE, REMOTE_STORAGE};
use types::{NodeId, Offset, RangeId, SegmentId, TopicId, VnodeId};

use super::{Violation, ensure};

type Paths = SortedSet<String>;

/// What the location must hold.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// Every segment that was ever sealed.
    pub(crate) sealed: SortedMap<SegmentId, Rc<[Batch]>>,
    /// The most that any manifest has restored of each segment before its seal.
    packed: SortedMap<SegmentId, Vec<Batch>>,
    /// The sealed end of each range.
    pub(crate) ends: SortedMap<RangeId, Offset>,
    /// The first offset and the size of each gap that a seal reserved after a torn tail.
    pub(crate) torn_gaps: SortedSet<(RangeId, Offset, u64)>,
    /// The current rows that have a `remote`.
    rows: SortedMap<VnodeId, SortedMap<SegmentId, (Segment, Paths)>>,
    /// The newest intact manifest, and those that it keeps.
    pub(crate) kept: SortedMap<u64, Paths>,
    swept_by_rival: SortedSet<UploadName>,
    /// The newest state of the cluster Raft group.
    pub(crate) cluster: Option<Cluster>,
    /// The transactions workload commits each transaction's number, which may be beyond any end.
    pub(crate) has_arbitrary_commits: bool,
}

/// What a manifest restores of one topic.
pub(crate) struct Restored {
    pub(crate) state: Vnode,
    pub(crate) batches: Vec<Batch>,
    /// Those of `batches` that a COMMIT marker follows in their range.
    pub(crate) committed: Vec<Batch>,
    /// The metadata before any position was moved to the end.
    pub(crate) backed_up: Vnode,
    pub(crate) is_tiered: bool,
    /// It is tiered, and not marked as behind.
    pub(crate) is_complete: bool,
}

/// Collects the batches that a COMMIT marker follows in their range.
#[derive(Default)]
pub(crate) struct Commits {
    open: SortedMap<(RangeId, vnode::TransactionKey), Vec<Batch>>,
    pub(crate) committed: Vec<Batch>,
}

impl Commits {
    /// Takes the next batches of a range.
    pub(crate) fn add(&mut self, range: RangeId, batches: &[Batch]) {
        for batch in batches {
            let Some(transaction) = transaction_of(&batch.header) else { continue };
            let earlier = self.open.entry((range, transaction)).or_default();
            if kafka::batch::is_commit_marker(&batch.payload) {
                self.committed.append(earlier);
            } else {
                earlier.push(batch.clone());
            }
        }
    }
}

/// Notes the objects that a procedure reads.
struct Recorder<'a>(&'a Memory, RefCell<Paths>);

impl Store for Recorder<'_> {
    async fn perform(&self, request: Request) -> Result<Reply, StoreError> {
        if let Request::Get { path, .. } = &request {
            self.1.borrow_mut().insert(path.clone());
        }
        self.0.apply(request)
    }
}

fn run<T>(invariant: &'static str, read: impl Future<Output = archive::Result<T>>) -> Result<T, Violation> {
    Memory::run(read).map_err(|error| Violation::new(invariant, error.detail))
}

/// Ignores the checksums, which depend on the segment's id.
fn starts_with(whole: &[Batch], prefix: &[Batch]) -> bool {
    let fields = |it: &Batch| (it.header.base_offset, it.header.record_count, it.header.append_time);
    prefix.len() <= whole.len()
        && prefix.iter().zip(whole).all(|(a, b)| fields(a) == fields(b) && a.payload == b.payload)
}

/// A policy may have changed since the cut.
fn may_be_untiered(topic: &vnode::Topic) -> bool {
    topic.is_recalled
        || topic.policy.is_some()
        || topic.settings.switch(REMOTE_STORAGE) == Some(false)
        || topic.settings.switch(REMOTE_COPY_DISABLE) == Some(true)
}

fn about(subject: impl std::fmt::Display) -> impl FnOnce(Violation) -> Violation {
    move |it| Violation::new(it.invariant, format!("{subject}: {}", it.detail))
}

/// The rows of the topics that the vnode owns. Another vnode may have changed the others.
pub(crate) fn owned_rows(state: &Vnode) -> impl Iterator<Item = (SegmentId, &Segment)> {
    let topics = state.all_topics().filter(|(_, it)| state.owns(&it.name) && !it.name.is_internal());
    topics.flat_map(|(id, _)| state.ranges_of(id)).flat_map(|(range, _)| state.segments_of(range))
}

impl Checker {
    pub(crate) fn on_sealed(&mut self, segment: SegmentId, batches: Vec<Batch>) -> Result<(), Violation> {
        let packed = self.packed.remove(&segment).unwrap_or_default();
        ensure(starts_with(&batches, &packed), "TIER-RESTORE", || {
            format!("a manifest has batches of {segment} that its seal excludes")
        })?;
        self.sealed.insert(segment, batches.into());
        Ok(())
    }

    /// Takes the newest state of a vnode. Returns the new and changed rows that have a `remote`.
    pub(crate) fn observe(
        &mut self,
        store: &Memory,
        (vnode, state): (VnodeId, &Vnode),
    ) -> Result<Vec<(SegmentId, Segment)>, Violation> {
        let mut before = self.rows.remove(&vnode).unwrap_or_default();
        let mut rows = SortedMap::new();
        let mut changed = Vec::new();
        for (id, row) in owned_rows(state) {
            let end = self.ends.entry(id.range).or_default();
            *end = row.end().unwrap_or(row.start).max(*end);
            let Some(remote) = row.remote.as_deref() else { continue };
            if let Some(same) = before.remove(&id).filter(|(known, _)| known == row) {
                rows.insert(id, same);
            } else if row.is_evicted() || !self.swept_by_rival.contains(&remote.upload) {
                let recorder = Recorder(store, RefCell::default());
                self.check_row(&recorder, row).map_err(about(id))?;
                // Unfolding gives a segment a new id.
                if !row.is_folded() {
                    self.sealed.insert(id, self.sealed[&remote.seed].clone());
                }
                rows.insert(id, (row.clone(), recorder.1.take()));
                changed.push((id, row.clone()));
            }
        }
        self.rows.insert(vnode, rows);
        Ok(changed)
    }

    fn check_row(&self, store: &Recorder<'_>, row: &Segment) -> Result<(), Violation> {
        let remote = row.remote.as_deref().expect("a list that decodes has only remote rows");
        let mut spans = Vec::new();
        if row.is_folded() {
            for (_, inner) in run("TIER-COPY", list::read(store, remote))? {
                self.check_row(store, &inner)?;
                spans.push((inner.start, inner.end()));
            }
        } else {
            let mut batches = Vec::new();
            for block in run("TIER-COPY", upload::read_index(store, remote))?.blocks {
                batches.extend(run("TIER-COPY", upload::read_block(store, remote, &block, remote.seed))?);
            }
            let is_same = self.sealed.get(&remote.seed).is_some_and(|it| starts_with(it, &batches));
            ensure(is_same, "TIER-COPY", || format!("{remote:?} differs from the replicas"))?;
            spans.extend(batches.iter().map(|it| (it.header.base_offset, Some(it.header.end_offset()))));
        }
        let end = spans.iter().try_fold(row.start, |next, (start, end)| end.filter(|_| *start == next));
        ensure(end == row.end(), "TIER-COPY", || format!("{row:?} has only {spans:?}"))
    }

    pub(crate) fn on_deleted(&mut self, path: &str, is_by_rival: bool) -> Result<(), Violation> {
        self.swept_by_rival.extend(upload::parse(path).filter(|_| is_by_rival).map(|(name, _)| name));
        for (id, (row, paths)) in self.rows.values().flatten() {
            ensure(!paths.contains(path) || is_by_rival && !row.is_evicted(), "TIER-SWEEP", || {
                format!("{path} was deleted (by a rival: {is_by_rival}), but {id} needs it: {row:?}")
            })?;
        }
        let round = self.kept.iter().find(|(_, paths)| paths.contains(path)).map(|(round, _)| round);
        ensure(round.is_none(), "TIER-SWEEP", || {
            format!("{path} was deleted (by a rival: {is_by_rival}), but manifest {round:?} needs it")
        })
    }

    /// Restores a manifest that has become the newest. Objects never change, so once is enough.
    pub(crate) fn on_manifest(
        &mut self,
        store: &Memory,
        new: &Manifest,
    ) -> Result<SortedMap<TopicId, Restored>, Violation> {
        let retained = new.retained();
        self.kept.retain(|round, _| retained.contains(round));
        for round in retained {
            if !self.kept.contains_key(&round) {
                self.keep(store, round).map_err(about(format!("manifest {} keeps {round}", new.round)))?;
            }
        }
        self.keep(store, new.round).map_err(about(format!("manifest {}", new.round)))
    }

    /// Whether the topic's policy was deleted by force, which turns its tiering off. No name is defined twice.
    pub(crate) fn lacks_policy(&self, topic: &vnode::Topic) -> bool {
        let bound = self.cluster.as_ref().zip(topic.policy.as_ref());
        bound.is_some_and(|(cluster, name)| cluster.policy(name.as_str()).is_none())
    }

    fn keep(&mut self, store: &Memory, round: u64) -> Result<SortedMap<TopicId, Restored>, Violation> {
        let store = Recorder(store, RefCell::default());
        let mut all = SortedMap::new();
        let manifest = run("TIER-RESTORE", manifest::read(&store, round))?;
        for (id, topic) in run("TIER-RESTORE", manifest.topics(&store))? {
            let name = &topic.export.topic().1.name;
            if !name.is_internal() {
                all.insert(id, self.restore(&store, &manifest, &topic).map_err(about(name.as_str()))?);
            }
        }
        self.kept.insert(round, store.1.take());
        Ok(all)
    }

    fn restore(
        &mut self,
        store: &Recorder<'_>,
        manifest: &Manifest,
        topic: &Topic,
    ) -> Result<Restored, Violation> {
        let (id, listed) = topic.export.topic();
        let mut all = Vec::new();
        let mut commits = Commits::default();
        let mut plan =
            run("TIER-RESTORE", restore::plan(store, topic, Mode::COPY_ALL, &async |_: &[Batch]| {}))?;
        ensure(plan.damaged.is_empty(), "TIER-RESTORE", || format!("{:?}", plan.damaged))?;
        for row in &mut plan.rows {
            row.segment.replicas = vec![NodeId(1)];
            let is_torn = self.torn_gaps.contains(&(row.id.range, row.end(), row.segment.lost()));
            ensure(row.segment.lost() == 0 || is_torn, "TIER-RESTORE", || format!("{row:?} has a gap"))?;
            if is_torn && row.end() == row.segment.start {
                continue;
            }
            let mut reader = row.reader(store, row.segment.start, id);
            let mut batches = Vec::new();
            while let Some(read) = run("TIER-RESTORE", reader.read())? {
                batches.extend(read);
            }
            let source = row.pieces[0].remote.seed;
            let known: &[Batch] = if let Some(sealed) = self.sealed.get(&source) {
                sealed
            } else {
                let packed = self.packed.entry(source).or_default();
                packed.extend(batches.iter().skip(packed.len()).cloned());
                packed
            };
            ensure(starts_with(known, &batches), "TIER-RESTORE", || format!("{row:?} differs from the log"))?;
            commits.add(row.id.range, &batches);
            all.extend(batches);
        }
        let export =
            Export::decode(topic.export.encode_restored(id, None, &restore::segments(&plan.rows, id)));
        let export = export.map_err(|error| Violation::new("TIER-RESTORE", error.to_string()))?;
        self.check_jump(export.clone(), manifest)?;
        let state = export.into_vnode();
        let is_left_out = manifest.untiered.contains(&id);
        // A topic that is behind may have the settings of an earlier backup.
        ensure(!is_left_out || topic.is_behind || may_be_untiered(listed), "TIER-RESTORE", || {
            format!("it is left out, but its tiering is on: {:?}", listed.settings)
        })?;
        let is_tiered = !is_left_out && !listed.is_recalled && !self.lacks_policy(listed);
        let is_complete = is_tiered && !topic.is_behind;
        let backed_up = topic.export.clone().into_vnode();
        // Only a topic that is behind may need its positions moved.
        self.check_prefix(id, &state, if is_complete { &backed_up } else { &state })?;
        Ok(Restored { state, batches: all, committed: commits.committed, backed_up, is_tiered, is_complete })
    }

    /// A restored topic gives out no offset that its original is known to have used.
    fn check_jump(&self, mut export: Export, manifest: &Manifest) -> Result<(), Violation> {
        export.jump(manifest.time);
        let export = Export::decode(export.encode());
        let export = export.map_err(|error| Violation::new("TIER-RESTORE", error.to_string()))?;
        let may_jump = export.topic().1.may_jump();
        for (id, range) in export.ranges().filter(|(_, range)| may_jump && range.is_leaf()) {
            let used = self.ends.get(&id);
            ensure(Some(&range.sealed_end) > used, "TIER-RESTORE", || {
                format!("{id:?} continues at {}, but has reached {used:?}", range.sealed_end)
            })?;
        }
        Ok(())
    }

    fn check_prefix(&self, topic: TopicId, state: &Vnode, groups: &Vnode) -> Result<(), Violation> {
        let mut short = SortedSet::new();
        for (id, range) in state.ranges_of(topic) {
            let follows_cut = range.parents.iter().any(|parent| short.contains(parent));
            ensure(!follows_cut || state.segments_of(id).next().is_none(), "TIER-RESTORE", || {
                format!("{id:?} has records, but an ancestor lacks its last ones")
            })?;
            short.extend((follows_cut || Some(&range.sealed_end) < self.ends.get(&id)).then_some(id.seq));
        }
        for position in groups.groups_of(topic).flat_map(|group| groups.positions(topic, group)) {
            let end = state.range(RangeId { topic, seq: position.range }).map(|it| it.sealed_end);
            ensure(
                self.has_arbitrary_commits || end.is_none_or(|end| position.next <= end),
                "TIER-RESTORE",
                || format!("{position:?} is beyond {end:?}"),
            )?;
        }
        Ok(())
    }

    /// The bytes that the range has had from `first` on. Assumes that it is not compacted.
    pub(crate) fn bytes_from(&self, first: SegmentId) -> u64 {
        let later = self.sealed.range(first..).take_while(|(id, _)| id.range == first.range);
        let batches = later.filter(|(id, _)| id.seq.revision() == 0).flat_map(|(_, batches)| batches.iter());
        batches.map(|batch| batch.header.frame_len()).sum()
    }

    /// The objects of which nothing is needed. A list or rewrite stays as long as the upload that it is named after.
    pub(crate) fn garbage(&self, store: &Memory) -> SortedSet<String> {
        let needed = self.rows.values().flatten().map(|(_, (_, paths))| paths).chain(self.kept.values());
        let needed = SortedSet::from_iter(needed.flatten());
        let uploads = needed.iter().filter_map(|path| upload::parse(path));
        let families = SortedSet::from_iter(uploads.map(|(name, _)| upload::family(name)));
        let is_kept = |path: &String| match upload::parse(path) {
            Some((name, _)) => upload::is_kept(name, &families),
            None => needed.contains(&path),
        };
        store.objects().keys().filter(|path| !is_kept(path)).cloned().collect()
    }
}
