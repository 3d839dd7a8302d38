//! Crash recovery for one unsealed replica: finds the true end of its log and decides whether it can stay in
//! service.
//!
//! ```text
//!            S = synced watermark = max(`durable before` of any valid header, copy.meta, state log)
//!            │
//! ├─frames───┼──frames──┤bad├──?──?──┤        bad at or above S: its flush never completed, so nothing in it
//!            S          P                     was acknowledged. This is a torn tail and is dropped.
//!
//! ├─frames──┤bad├──frames──┼──?──┤            bad below S: it was fsynced and may have been acknowledged. This
//!           P              S                  is corruption: the bytes are kept and the replica is quarantined.
//! ```
//!
//! The journal provides a watermark too. Frames are journaled only when everything before them is durable in
//! the log file or the journal (see `store::replica::log`), so bad bytes before a journaled frame are also
//! corruption. That proves nothing about the log file itself, so only the file's own `S` determines what
//! needs another fsync. The same holds for the part of a checkpoint that was only in the journal.
//!
//! Rules, each checked by a simulator invariant:
//! - Corrupt data is never truncated or overwritten (INV-22). Only a torn tail is dropped (INV-23).
//! - The scan continues behind corruption, so a corrupt log has its true end too. If the corruption may have
//!   erased the last frames without a trace, the end is reported as unknown.
//! - Frames between `S` and the end may exist only in the page cache, if the process was killed before its
//!   fsync or the fsync failed. They are rewritten and fsynced before the end is reported.
//! - A dropped tail is zeroed and fsynced before the replica accepts appends. Otherwise a later recovery
//!   could mistake its remains for frames that follow the new ones.
//! - The end of a dropped tail is recorded before the tail is erased, because it may have been acknowledged.
//! - If the journal has the frames that follow the end of the log, they are replayed first.
//! - A corrupt or quarantined log keeps its bytes, except that frames found only in the journal are
//!   written back so that they can be salvaged with the rest.
//!
//! Memory use is one scan window, regardless of file and frame sizes.

use bytes::Bytes;
use types::limits::SCAN_WINDOW_BYTES;
use types::{Offset, WallTime};

use crate::disk::{FileId, Step};
use crate::format::batch::HEADER_BYTES;
use crate::format::meta::Meta;
use crate::format::state_log::Checkpoint;
use crate::segment::index::SparseIndex;
use crate::segment::scan::{Scan, Stop, TailSearch};
use crate::store::replay::{JournalReplay, Patch};
use crate::store::{Damage, DamageClass};

/// Bytes examined on each side of the checkpoint when the frame before it is corrupt.
const PROBE_BYTES: usize = 16;
/// The read size after a patch. A full journal has thousands, and usually only zeros follow each.
const PATCH_WINDOW_BYTES: usize = 16 * 1024;

/// The outcome of a completed recovery.
#[derive(Debug)]
pub(crate) struct RecoveryResult {
    /// Exclusive durable end.
    pub(crate) end: Offset,
    /// Byte position of `end`.
    pub(crate) position: u64,
    /// When the last frame was appended.
    pub(crate) last_time: WallTime,
    /// Sparse index of the intact frames.
    pub(crate) index: SparseIndex,
    /// Corruption that must be preserved. If set, the replica must be taken out of service.
    pub(crate) damage: Option<Damage>,
    /// Records beyond `end` may have been acknowledged.
    pub(crate) end_unknown: bool,
}

/// The I/O that recovery needs next.
#[derive(Debug)]
pub(crate) enum RecoveryStep {
    /// Read the log at this position and length.
    Read(u64, usize),
    /// Run these steps as one job.
    Run(Vec<Step>),
    /// Record the torn tail between these positions, which the next steps may erase.
    RecordTorn(u64, u64),
    /// The result is ready.
    Done,
}

/// Recovery state machine for one unsealed replica's log, open as `file`.
#[derive(Debug)]
pub(crate) struct Recovery {
    meta: Meta,
    checkpoint: Checkpoint,
    file: FileId,
    file_len: u64,
    stage: Stage,
    scan: Scan,
    synced_watermark: u64,
    /// Journaled frames of this replica that have not been written back to its log.
    replay: JournalReplay,
    patched: bool,
    /// Where the torn frames in the log or the journal end, until that has been reported.
    torn_end: Option<u64>,
    result: RecoveryResult,
}

#[derive(Debug)]
enum Stage {
    Scan,
    /// Writing journaled frames back to the log.
    Patch(Patch),
    Tail(Box<TailSearch>),
    /// Writing journaled frames back to the log of a replica that is out of service. The scan of a corrupt
    /// log then continues.
    Salvage,
    /// Reading around the checkpoint, to tell whether the corruption before it extends past it.
    Probe,
    /// Rewriting `[at, position)`.
    Rewrite {
        at: u64,
        read: Option<Bytes>,
        erase: (u64, u64),
    },
    Sync,
    Done,
}

impl Recovery {
    /// Starts recovery of a log file of `file_len` bytes.
    #[must_use]
    pub(crate) fn new(
        meta: Meta,
        checkpoint: Checkpoint,
        file: FileId,
        file_len: u64,
        replay: JournalReplay,
    ) -> Self {
        let result = RecoveryResult {
            end: meta.base,
            position: 0,
            last_time: WallTime::default(),
            index: SparseIndex::default(),
            damage: None,
            end_unknown: false,
        };
        let scan = Scan::new(meta.identity(), 0, meta.base, file_len);
        let synced_watermark = checkpoint.written;
        let mut recovery = Self {
            meta,
            checkpoint,
            file,
            file_len,
            stage: Stage::Scan,
            scan,
            synced_watermark,
            // A previous process may have replayed some patches and been killed before its fsync.
            patched: !replay.patches.is_empty(),
            torn_end: None,
            replay,
            result,
        };
        recovery.after_scan();
        recovery
    }

    /// Returns the next step. Call again after each [`on_read`](Self::on_read) and each successful job.
    #[must_use]
    pub(crate) fn advance(&mut self) -> RecoveryStep {
        // The end of a corrupt log is known only after its second scan.
        let has_end = !matches!(self.stage, Stage::Salvage | Stage::Scan) && !self.result.end_unknown;
        if let Some(end) = self.torn_end.take_if(|_| has_end).filter(|end| *end > self.result.position) {
            return RecoveryStep::RecordTorn(self.result.position, end);
        }
        let file = self.file;
        match &mut self.stage {
            Stage::Scan => read_step(self.scan.next_read()),
            Stage::Patch(patch) => {
                let write = Step::Write { file, at: patch.position, data: vec![patch.bytes.clone()] };
                self.file_len = self.file_len.max(patch.position + patch.bytes.len() as u64);
                self.patched = true;
                let position = self.result.position;
                let end = self.result.end;
                self.scan = Scan::new(self.meta.identity(), position, end, self.file_len);
                self.scan.set_window(PATCH_WINDOW_BYTES);
                self.stage = Stage::Scan;
                RecoveryStep::Run(vec![write])
            }
            Stage::Tail(search) => read_step(search.next_read()),
            Stage::Probe => {
                RecoveryStep::Read(self.result.position.saturating_sub(PROBE_BYTES as u64), 2 * PROBE_BYTES)
            }
            Stage::Salvage => {
                self.stage = Stage::Done;
                let ends = self.replay.patches.iter().map(|patch| patch.position + patch.bytes.len() as u64);
                self.file_len = ends.fold(self.file_len, u64::max);
                if let Some(damage) = self.result.damage {
                    self.scan =
                        Scan::new(self.meta.identity(), damage.position, damage.offset, self.file_len);
                    self.stage = Stage::Scan;
                    self.after_scan();
                }
                let write = |patch: Patch| Step::Write { file, at: patch.position, data: vec![patch.bytes] };
                let mut steps: Vec<Step> =
                    std::mem::take(&mut self.replay.patches).into_iter().map(write).collect();
                steps.push(Step::Sync(file));
                RecoveryStep::Run(steps)
            }
            Stage::Rewrite { at, read: None, .. } if *at < self.result.position => {
                let remaining = usize::try_from(self.result.position - *at).unwrap_or(usize::MAX);
                RecoveryStep::Read(*at, remaining.min(SCAN_WINDOW_BYTES))
            }
            Stage::Rewrite { at, read: Some(data), .. } => {
                let write = Step::Write { file, at: *at, data: vec![data.clone()] };
                *at += data.len() as u64;
                let Stage::Rewrite { read, .. } = &mut self.stage else { unreachable!("matched above") };
                *read = None;
                RecoveryStep::Run(vec![write])
            }
            Stage::Rewrite { read: None, erase: (from, to), .. } => {
                let at = *from;
                let len = *to - *from;
                self.stage = Stage::Sync;
                let mut steps = vec![Step::Zero { file, at, len }, Step::Sync(file)];
                if len == 0 {
                    steps.remove(0);
                }
                RecoveryStep::Run(steps)
            }
            Stage::Sync => {
                self.stage = Stage::Done;
                RecoveryStep::Done
            }
            Stage::Done => RecoveryStep::Done,
        }
    }

    /// Consumes the result of the last requested read.
    pub(crate) fn on_read(&mut self, data: Bytes) {
        match &mut self.stage {
            Stage::Scan => {
                let index = &mut self.result.index;
                let synced_watermark = &mut self.synced_watermark;
                let last_time = &mut self.result.last_time;
                self.scan.feed(data, &mut |found| {
                    *synced_watermark = (*synced_watermark).max(found.durable_before);
                    *last_time = (*last_time).max(found.header.append_time);
                    index.add_frame(found.entry());
                    true
                });
                self.after_scan();
            }
            Stage::Tail(search) => {
                search.feed(&data);
                if search.next_read().is_none() {
                    self.after_tail();
                }
            }
            Stage::Rewrite { read, at, .. } => {
                if data.is_empty() {
                    // The file shrank unexpectedly, so the rest of the range cannot be made durable.
                    *at = self.result.position;
                }
                *read = Some(data).filter(|data| !data.is_empty());
            }
            Stage::Probe => {
                // Data up to the checkpoint and only padding after it: no later frame was erased.
                let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
                let sides = data.split_at_checked(PROBE_BYTES);
                self.result.end_unknown =
                    sides.is_none_or(|(before, after)| is_zero(before) || !is_zero(after));
                self.stage = Stage::Done;
            }
            Stage::Patch(_) | Stage::Salvage | Stage::Sync | Stage::Done => {}
        }
    }

    #[must_use]
    pub(crate) fn file_len(&self) -> u64 {
        self.file_len
    }

    /// Valid only after [`RecoveryStep::Done`].
    #[must_use]
    pub(crate) fn into_result(self) -> RecoveryResult {
        self.result
    }

    fn after_scan(&mut self) {
        let (position, end) = match self.scan.stop() {
            None => return,
            Some(Stop::Limit { position, end }) => (position, end),
            Some(Stop::Bad(damage)) => (damage.position, damage.offset),
        };
        self.result.position = position;
        self.result.end = end;
        if self.result.damage.is_some() {
            return self.after_damaged_scan();
        }
        let covers =
            |patch: &Patch| (patch.position..patch.position + patch.bytes.len() as u64).contains(&position);
        if let Some(at) = self.replay.patches.iter().position(covers) {
            self.stage = Stage::Patch(self.replay.patches.remove(at));
            return;
        }
        self.stage = Stage::Tail(Box::new(TailSearch::new(self.meta.identity(), position, self.file_len)));
        if position >= self.file_len {
            self.after_tail();
        }
    }

    /// Skips further corruption, or settles the end of a corrupt log.
    fn after_damaged_scan(&mut self) {
        let is_corrupt = self.result.position < self.synced_watermark;
        if is_corrupt && self.scan.skip_damage() {
            return;
        }
        let is_unsupported =
            matches!(self.scan.stop(), Some(Stop::Bad(Damage { class: DamageClass::Unsupported, .. })));
        self.result.end_unknown = is_corrupt || is_unsupported;
        self.stage = Stage::Done;
        let at = self.synced_watermark;
        let end = self.result.position;
        if at < end && !is_unsupported {
            // The segment may be sealed with these frames, so they must be durable.
            self.stage = Stage::Rewrite { at, read: None, erase: (end, end) };
        }
        if self.result.position < self.checkpoint.position && !is_unsupported {
            (self.result.position, self.result.end) = (self.checkpoint.position, self.checkpoint.end);
            if self.result.position == self.synced_watermark {
                self.stage = Stage::Probe;
            }
        }
    }

    fn after_tail(&mut self) {
        let Stage::Tail(search) = std::mem::replace(&mut self.stage, Stage::Done) else { return };
        let synced = self.synced_watermark.max(search.synced_watermark);
        let position = self.result.position;
        let class = match self.scan.stop() {
            Some(Stop::Bad(damage)) => damage.class,
            Some(Stop::Limit { .. }) | None => DamageClass::Truncated,
        };
        let journal_watermark = self.journal_watermark();
        let corrupt = position < synced.max(journal_watermark);
        self.torn_end = Some(self.replay.torn_end.max(search.torn_end));
        if corrupt || class == DamageClass::Unsupported {
            self.result.damage = Some(Damage { position, offset: self.result.end, class, resume_at: None });
            self.synced_watermark = synced.max(journal_watermark);
            self.stage = Stage::Salvage;
            return;
        }
        if self.meta.quarantined.is_some() {
            self.stage = self.salvage_stage();
            return;
        }
        if position <= synced && search.clean && search.frames_end == position && !self.patched {
            return;
        }
        // A torn header never decodes, but erase it anyway so that it does not confuse manual inspection.
        let header_end =
            if search.clean { position } else { self.file_len.min(position + HEADER_BYTES as u64) };
        let erase_to = search.frames_end.max(header_end);
        self.stage = Stage::Rewrite { at: synced.min(position), read: None, erase: (position, erase_to) };
    }

    /// The log position below which the data is known to have been durable, in the log file or the journal.
    fn journal_watermark(&self) -> u64 {
        let starts = self.replay.patches.iter().map(|patch| patch.position);
        starts.max().unwrap_or(0).max(self.replay.durable_end).max(self.checkpoint.position)
    }

    fn salvage_stage(&self) -> Stage {
        if self.replay.patches.is_empty() && !self.patched { Stage::Done } else { Stage::Salvage }
    }
}

fn read_step(bytes: Option<(u64, usize)>) -> RecoveryStep {
    bytes.map_or(RecoveryStep::Done, |(at, len)| RecoveryStep::Read(at, len))
}
