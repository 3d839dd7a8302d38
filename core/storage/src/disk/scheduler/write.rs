//! One contiguous write: resumes after short writes, and decides whether to bypass the page cache.
//!
//! A direct write (`O_DIRECT`) covers whole blocks. It therefore rewrites the head of its first block, which
//! may hold acknowledged records. The head must be exactly what the file holds, so that tearing is harmless.
//!
//! ```text
//! │      block      │      block      │      block      │
//! ├── head ──┼────── slices ────────────────┼── zeros ──┤
//!            at                             data_end    end
//! ```

use std::ops::Range;

use bytes::Bytes;

use super::{Failure, FileSystem};
use crate::disk::{FileId, Output, Step};

/// The data in the last, partial block of a direct write. It saves the next append from reading its head.
/// Any other change to the file discards it.
#[derive(Clone, Debug)]
pub struct LastBlock {
    end: u64,
    bytes: Vec<u8>,
}

/// The arguments of one write call: fill `[at, end)` with [`data`](Self::data) and then zeros.
#[derive(Clone, Copy, Debug)]
pub struct WriteCall<'a> {
    pub file: FileId,
    pub at: u64,
    pub end: u64,
    /// Whether to bypass the page cache. The content is the same either way.
    pub is_direct: bool,
    write: &'a Write,
}

impl<'a> WriteCall<'a> {
    /// The non-empty slices to write at `at`.
    pub fn data(self) -> impl Iterator<Item = &'a [u8]> {
        self.write.data_from(self.at)
    }

    /// Where the slices of the whole write go, without the head. Earlier calls may have written some of them.
    #[must_use]
    pub fn new_data(self) -> Range<u64> {
        self.write.at..self.write.data_end
    }

    /// Where the data ends and the zeros start.
    #[must_use]
    pub fn zeros_at(self) -> u64 {
        self.write.data_end.max(self.at)
    }
}

/// The part of a coalesced write that belongs to one step.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) job: usize,
    pub(super) step: usize,
    pub(super) end: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) file: FileId,
    at: u64,
    pub(super) data_end: u64,
    end: u64,
    /// `Some` for a direct write.
    head: Option<Vec<u8>>,
    slices: Vec<Bytes>,
    /// Where the next call starts. `None` before the first.
    position: Option<u64>,
    pub(super) spans: Vec<Span>,
    pub(super) failure: Option<Failure>,
}

/// Checks that a `Write` or `Zero` step may run. A refusal poisons the file, like a failed write.
pub(super) fn admit(fs: &mut impl FileSystem, file: FileId, at: u64, step: &Step) -> Result<(), Failure> {
    fs.check_writable(file)?;
    let data = if let Step::Write { data, .. } = step { Some(&data[..]) } else { None };
    fs.admit(file, at, len(step), data).inspect_err(|_| fs.poison(file))
}

/// The number of bytes that a step writes or zeroes.
pub(super) fn len(step: &Step) -> u64 {
    match step {
        Step::Write { data, .. } => data.iter().map(|slice| slice.len() as u64).sum(),
        Step::Zero { len, .. } => *len,
        _ => 0,
    }
}

impl Write {
    pub(super) fn new(file: FileId, at: u64) -> Self {
        let slices = Vec::new();
        let spans = Vec::new();
        Self { file, at, data_end: at, end: at, head: None, slices, position: None, spans, failure: None }
    }

    /// Adds a `Write` or `Zero` step that starts at `data_end`, and returns where it ends. Data replaces any
    /// zeros planned for its region.
    pub(super) fn add(&mut self, step: &Step) -> u64 {
        let end = self.data_end + len(step);
        if let Step::Write { data, .. } = step {
            self.slices.extend_from_slice(data);
            self.data_end = end;
        }
        self.end = self.end.max(end);
        end
    }

    /// Makes the next call, and returns whether the write has finished. A failure poisons the file.
    pub(super) fn step<F: FileSystem>(&mut self, fs: &mut F) -> bool {
        if self.position.is_none() {
            self.head = self.direct_head(fs);
        }
        let file = self.file;
        let at = self.position.unwrap_or(self.start());
        let end = self.end;
        let call = WriteCall { file, at, end, is_direct: self.head.is_some(), write: self };
        match if at < end { fs.write(call) } else { Ok(0) } {
            Ok(bytes) => self.position = Some(at + bytes),
            Err(failure) => {
                fs.poison(file);
                self.failure = Some(failure);
            }
        }
        if self.position == Some(end) && self.head.is_some() {
            let len = self.data_end % F::BLOCK_BYTES;
            let mut bytes = Vec::with_capacity(len as usize);
            self.data_from(self.data_end - len).for_each(|slice| bytes.extend_from_slice(slice));
            fs.replace_last_block(file, Some(LastBlock { end: self.data_end, bytes }));
        }
        self.is_finished()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.failure.is_some() || self.position == Some(self.end)
    }

    /// Everything before this position has been written.
    pub(super) fn written_end(&self) -> u64 {
        self.position.unwrap_or(0).max(self.at)
    }

    /// Returns the head, or `None` if the write must go through the page cache.
    fn direct_head<F: FileSystem>(&self, fs: &mut F) -> Option<Vec<u8>> {
        let last_block = fs.replace_last_block(self.file, None);
        let len = self.at % F::BLOCK_BYTES;
        // Zeros that only pad a block go through the page cache, which already holds that block.
        let is_padding = self.data_end == self.at && len > 0;
        let is_eligible = self.end > self.at && self.end.is_multiple_of(F::BLOCK_BYTES) && !is_padding;
        if !is_eligible || !fs.open_direct(self.file) {
            return None;
        }
        match last_block {
            Some(block) if block.end == self.at => Some(block.bytes),
            _ if len == 0 => Some(Vec::new()),
            _ => {
                let read = Step::Read { file: self.file, at: self.at - len, len: len as usize };
                let Ok(Output::Data(head)) = fs.run(&read) else { return None };
                let mut head = Vec::from(head);
                // Pad with zeros past the end of the file.
                head.resize(len as usize, 0);
                Some(head)
            }
        }
    }

    fn start(&self) -> u64 {
        self.at - self.head.as_ref().map_or(0, |head| head.len() as u64)
    }

    fn data_from(&self, at: u64) -> impl Iterator<Item = &[u8]> {
        let mut skip = at - self.start();
        let slices = self.head.as_deref().into_iter().chain(self.slices.iter().map(|slice| &slice[..]));
        slices.filter_map(move |slice| {
            let skipped = skip.min(slice.len() as u64);
            skip -= skipped;
            Some(&slice[skipped as usize..]).filter(|rest| !rest.is_empty())
        })
    }
}
