//! Decodes compacted batches off the core thread. A native reader's cursor depends on the offsets of their records,
//! so this cannot be left to the connection, as it is for other batches.
//!
//! Large batches are decoded here too. They would hold up heartbeats, on either thread.

use std::any::Any;
use std::sync::Arc;
use std::task::Poll;

use super::batches::Batches;
use super::{Answer, Found, RangeReader, ReadResult};
use crate::api::task::{Output, Priority};
use crate::context::Context;
use crate::read::{Caller, Reader};
use crate::runtime::tags::read::ReadTag;

/// Bounds the memory of the tasks, and the wait of a snapshot behind them. Further reads decode on the core thread.
const TASKS_MAX: usize = 16;
/// A caller that discards most records could otherwise go through all cached blocks in one step.
const UNINTERRUPTED_BYTES_MAX: usize = 8 * 1024 * 1024;

impl RangeReader {
    /// Suspends a read whose first batch must be decoded, or whose caller has not waited for a long time.
    pub(super) fn decode(
        &mut self,
        ctx: &mut Context,
        caller: &mut Caller,
        result: ReadResult,
    ) -> Poll<ReadResult> {
        let mut batches = match result {
            Ok(Found::Batches(batches)) if !caller.needs_whole_batches && batches.needs_decoding() => batches,
            Ok(Found::Batches(batches)) if caller.uninterrupted_bytes > UNINTERRUPTED_BYTES_MAX => batches,
            other => return Poll::Ready(other),
        };
        caller.uninterrupted_bytes = 0;
        let needs_slices = !caller.needs_whole_batches;
        if let Some(bytes) = batches.large_bytes().filter(|_| needs_slices) {
            // The reply pool bounds the number of these tasks.
            caller.allowance.reserve(bytes + batches.shared_bytes());
        } else if self.decoding >= TASKS_MAX {
            if needs_slices {
                batches.decode_ahead();
            }
            return Poll::Ready(Ok(Found::Batches(batches)));
        }
        self.decoding += 1;
        let tag = caller.tag;
        ctx.rt.compute(Priority::Read, move || {
            if needs_slices {
                batches.decode_ahead();
            }
            Output::Batches(Arc::new((tag, batches)))
        });
        Poll::Pending
    }
}

impl Reader {
    pub(crate) fn on_decoded(&mut self, ctx: &mut Context, output: Arc<dyn Any + Send + Sync>) {
        let (tag, batches): (ReadTag, Batches) =
            Arc::unwrap_or_clone(output.downcast().expect("the task returns its batches"));
        self.ranges.decoding -= 1;
        self.ranges.answer(ctx, tag, Answer::Decoded(Box::new(batches)));
    }
}
