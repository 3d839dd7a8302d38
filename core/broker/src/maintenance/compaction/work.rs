//! The part of a pass that decodes records. It moves to a task and back, so it needs no lock.

use std::collections::VecDeque;

use storage::format::batch::Batch;
use types::{Offset, limits};

use crate::payload::{self, KeyMap, MalformedBatch, Rewriter, Rules, Source};

/// A step ends with the batch that takes it to this many decoded bytes. An append has about as many. Producers
/// wait for the processor and the disk meanwhile, so both are small.
const STEP_BYTES: u64 = 128 * 1024;

#[derive(Clone, Debug)]
pub(super) struct Work {
    pub(super) map: KeyMap,
    /// The range whose keys are mapped.
    pub(super) source: Source,
    /// Of the frames before this offset, only the producers are mapped.
    pub(super) keys_from: Offset,
    /// `None` until the map is complete.
    pub(super) rewriter: Option<Rewriter>,
    /// Contiguous batches, the first of which contains `next`.
    pub(super) input: VecDeque<Batch>,
    pub(super) next: Offset,
    pub(super) output: Vec<Batch>,
    /// Whether anything that was mapped expires later.
    pub(super) has_tombstones: bool,
    pub(super) last_step: Step,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Step {
    pub(super) bytes: u64,
    pub(super) has_removed: bool,
    /// It stopped at a batch that cannot be decoded, and that ends here.
    pub(super) malformed_until: Option<Offset>,
}

impl Work {
    pub(super) fn is_map_closing(&self) -> bool {
        self.rewriter.is_none() && self.map.is_full()
    }

    /// Whether the output is worth an fsync.
    pub(super) fn has_full_output(&self) -> bool {
        self.output.len() >= limits::APPEND_GROUP_BATCHES
            || self.output.iter().map(|it| it.header.frame_len()).sum::<u64>()
                >= limits::PREALLOCATE_BELOW_BYTES
    }

    /// Takes at least one batch.
    pub(super) fn step(&mut self, rules: Rules) {
        self.last_step = Step::default();
        while let Some(batch) = self.input.pop_front() {
            if self.take(&batch, rules).is_err() {
                self.last_step.malformed_until = Some(batch.header.end_offset());
                return;
            }
            self.next = batch.header.end_offset();
            self.last_step.bytes += batch.header.frame_len().max(payload::work_bytes(&batch) as u64);
            if self.last_step.bytes >= STEP_BYTES
                || self.output.len() >= limits::APPEND_GROUP_BATCHES
                || self.is_map_closing()
            {
                return;
            }
        }
    }

    fn take(&mut self, batch: &Batch, rules: Rules) -> Result<(), MalformedBatch> {
        match &mut self.rewriter {
            None if batch.header.end_offset() <= self.keys_from => self.map.add_clean(&self.source, batch),
            None => self.has_tombstones |= self.map.add(&self.source, batch)?,
            Some(it) => self.last_step.has_removed |= it.push(&self.map, batch, rules, &mut self.output)?,
        }
        Ok(())
    }
}
