//! Reads an entire file through a sequence of bounded read jobs.

use bytes::{Bytes, BytesMut};
use types::limits;

use crate::disk::{FileId, Output, Path, Step};

#[derive(Debug)]
pub(super) struct FileReader {
    pub(super) file: FileId,
    len: Option<u64>,
    data: BytesMut,
}

pub(super) enum ReadProgress {
    /// Run this step and pass its output to [`FileReader::step`].
    Step(Step),
    /// The complete file content.
    Done(Bytes),
}

impl FileReader {
    /// Returns a reader and the step that opens the file, whose output the reader expects first.
    pub(super) fn open(file: FileId, path: Path) -> (Self, Step) {
        (Self { file, len: None, data: BytesMut::new() }, Step::Open { file, path })
    }

    pub(super) fn bytes_read(&self) -> usize {
        self.data.len()
    }

    /// Consumes the output of the last step.
    pub(super) fn step(&mut self, output: Output) -> ReadProgress {
        let mut eof = false;
        match output {
            Output::Length(len) => {
                self.len = Some(len);
                // Growing the buffer would copy all earlier reads in one step.
                self.data.reserve(len.min(limits::RAFT_SNAPSHOT_BYTES_MAX as u64) as usize);
            }
            Output::Data(data) => {
                eof = data.is_empty();
                self.data.extend_from_slice(&data);
            }
            Output::Done | Output::Frames(_) | Output::Entries(_) => eof = true,
        }
        let at = self.data.len() as u64;
        let remaining = self.len.unwrap_or_default().saturating_sub(at);
        if eof || remaining == 0 {
            return ReadProgress::Done(std::mem::take(&mut self.data).freeze());
        }
        let len = usize::try_from(remaining).unwrap_or(usize::MAX).min(limits::SCAN_WINDOW_BYTES);
        ReadProgress::Step(Step::Read { file: self.file, at, len })
    }
}
