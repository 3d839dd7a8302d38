//! The place after any record of a page. It becomes a cursor only when somebody needs one.
//!
//! A page's cursor is after all its records. To get an earlier one, the keys of every run that is not finished
//! move back to their first unfinished record.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use types::cursor::{Cursor, SpanPosition};
use types::{RecordId, limits};
use wire::response::Run;

/// What is kept of a page until it is committed. It does not keep the records alive.
#[derive(Debug, Default)]
pub(crate) struct Origin {
    pub(crate) topic: Arc<str>,
    /// Identifies the consumer within this process.
    pub(crate) consumer: u64,
    /// See [`Config::activity`](crate::consumer::Config::activity).
    pub(crate) activity: Arc<AtomicU64>,
    /// Counts that consumer's assignments.
    pub(super) assignment: u64,
    /// The number of the checkpoint before the first record. Each record adds one.
    pub(super) number: u64,
    pub(super) count: u32,
    pub(super) bytes: usize,
    pub(super) runs: Vec<Run>,
    /// The cursor after the last record. Empty for a selection.
    pub(super) cursor: Bytes,
    /// The cursor of the page before. It stands in for a place within this page that no cursor can express.
    pub(super) previous: Bytes,
}

impl Origin {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.cursor.len() + size_of_val(&self.runs[..])
    }
}

/// The place after the first `done` records of a page.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoint {
    pub(crate) origin: Arc<Origin>,
    pub(crate) done: u32,
}

impl Checkpoint {
    /// Orders the checkpoints of one consumer, from 1.
    pub(super) fn number(&self) -> u64 {
        self.origin.number + u64::from(self.done)
    }

    /// The place after the record with this id, if the page has it.
    pub(super) fn after(origin: &Arc<Origin>, id: &str) -> Option<Self> {
        let id = RecordId::parse(id.as_bytes(), origin.runs.first()?.first.topic).ok()?;
        let index = (0..).zip(origin.runs.iter().flat_map(|run| run.ids())).find(|(_, it)| *it == id)?.0;
        Some(Self { origin: Arc::clone(origin), done: index + 1 })
    }

    pub(crate) fn cursor(&self) -> Option<Bytes> {
        let Origin { count, runs, cursor, previous, .. } = &*self.origin;
        let cursor = if self.done == *count {
            cursor.clone()
        } else {
            let mut unfinished = runs.clone();
            let mut done = self.done;
            unfinished.iter_mut().for_each(|run| done -= run.split_to(done).count);
            rewind(cursor, &unfinished).filter(|_| !runs.is_empty()).unwrap_or_else(|| previous.clone())
        };
        (!cursor.is_empty()).then_some(cursor)
    }
}

/// Moves `cursor` back before `runs`, which are in the order of their delivery.
fn rewind(cursor: &[u8], runs: &[Run]) -> Option<Bytes> {
    let mut cursor = Cursor::decode(cursor).ok()?;
    for Run { first, span, .. } in runs.iter().rev().filter(|run| run.count > 0) {
        cursor.set(SpanPosition { range: first.range, span: *span, next: first.offset });
    }
    (cursor.positions.len() <= limits::CURSOR_POSITIONS_MAX).then(|| cursor.encode())
}
