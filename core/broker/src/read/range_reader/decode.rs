//! Has the compute pool decode the batches whose records the node itself must know.
//!
//! A native reader's cursor depends on the offsets in a compacted batch, and on the keys if it reads only some. That
//! cannot be left to the connection, as it is for other batches. A large batch would hold up heartbeats on either
//! thread.
//!
//! Each task pays for its batches from the reply pool until it ends, also if its caller has gone. That bounds their
//! number, because a user whose share is full starts no read.

use std::any::Any;
use std::sync::Arc;
use std::task::Poll;

use types::Offset;

use super::batches::Batches;
use super::{Answer, Found, ReadResult, Target};
use crate::api::task::{Output, Priority};
use crate::budget::Charge;
use crate::context::Context;
use crate::payload::KeyFilter;
use crate::read::{Caller, Reader, complete};
use crate::runtime::tags::read::{ReadOutcome, ReadTag};

/// A caller that discards most records could otherwise go through all cached blocks in one step.
const UNINTERRUPTED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The result of a caller's own work, whose type only that caller knows.
pub(super) type Findings = Arc<dyn Any + Send + Sync>;

/// What a task returns.
#[derive(Clone)]
struct Finished {
    tag: ReadTag,
    product: Product,
    memory: Charge,
}

#[derive(Clone)]
enum Product {
    /// For a suspended read.
    Decoded(Box<Batches>),
    Examined(Findings),
}

/// Suspends a read whose first batch must be decoded, or whose caller has not waited for a long time.
pub(super) fn decode(ctx: &mut Context, caller: &mut Caller, result: ReadResult) -> Poll<ReadResult> {
    let needs_slices = !caller.needs_whole_batches;
    let mut batches = match result {
        Ok(Found::Batches(batches)) if needs_slices && batches.needs_decoding() => batches,
        Ok(Found::Batches(batches)) if caller.uninterrupted_bytes > UNINTERRUPTED_BYTES_MAX => batches,
        other => return Poll::Ready(other),
    };
    let bytes = batches.task_bytes();
    start_task(ctx, caller, bytes, move || {
        if needs_slices {
            batches.decode_ahead();
        }
        Product::Decoded(Box::new(batches))
    });
    Poll::Pending
}

fn start_task(
    ctx: &mut Context,
    caller: &mut Caller,
    bytes: usize,
    work: impl FnOnce() -> Product + Clone + Send + Sync + 'static,
) {
    caller.uninterrupted_bytes = 0;
    let tag = caller.tag;
    let memory = caller.allowance.charge(bytes);
    ctx.rt.compute(Priority::Read, move || {
        Output::Batches(Arc::new(Finished { tag, product: work(), memory }))
    });
}

impl Reader {
    /// Has the keys indexed, for a caller that wants `count` records of the batches that it has just read. That read
    /// must have ended at `filter.until`.
    ///
    /// After `Pending`, the caller drops the batches, and acts as if the read had returned `Pending`.
    pub(crate) fn index_keys(
        &mut self,
        ctx: &mut Context,
        caller: &mut Caller,
        batches: &Batches,
        filter: KeyFilter,
        count: u32,
    ) -> Poll<()> {
        if !batches.needs_index(&filter) {
            return Poll::Ready(());
        }
        let until = filter.until.unwrap_or(Offset(u64::MAX));
        let at = Target { range: batches.segment.range, from: batches.offsets.start, until };
        self.ranges.suspend(caller.tag, at);
        let (batch_count, decoded_bytes) = batches.indexable();
        let bytes = batches.shared_bytes() + decoded_bytes;
        let mut batches = Box::new(batches.clone());
        start_task(ctx, caller, bytes, move || {
            batches.index_ahead(&filter, batch_count, count as usize);
            Product::Decoded(batches)
        });
        Poll::Pending
    }

    /// Runs `work` on the compute pool. The caller's tag comes back, and the caller then takes the
    /// [`findings`](Self::findings). Only the first of the batches is paid for if it is large.
    pub(crate) fn examine<T: Any + Send + Sync>(
        &mut self,
        ctx: &mut Context,
        caller: &mut Caller,
        batches: Batches,
        work: impl FnOnce(Batches) -> T + Clone + Send + Sync + 'static,
    ) {
        self.ranges.findings.insert(caller.tag, None);
        let bytes = batches.task_bytes();
        start_task(ctx, caller, bytes, move || Product::Examined(Arc::new(work(batches))));
    }

    /// `None` if the tag has come back from anything but [`examine`](Self::examine).
    pub(crate) fn findings<T: Any + Clone + Send + Sync>(&mut self, tag: ReadTag) -> Option<T> {
        let findings = self.ranges.findings.remove(&tag)?.expect("a caller waits for its tag");
        Some(Arc::unwrap_or_clone(findings.downcast::<T>().expect("a caller knows what its work returns")))
    }

    pub(crate) fn on_decoded(&mut self, ctx: &mut Context, output: Arc<dyn Any + Send + Sync>) {
        let finished = output.downcast::<Finished>().expect("only `start_task` makes this output");
        let Finished { tag, product, memory } = Arc::unwrap_or_clone(finished);
        // The caller resumes within this step, and pays for what it keeps.
        drop(memory);
        match product {
            Product::Decoded(batches) => self.ranges.answer(ctx, tag, Answer::Decoded(batches)),
            Product::Examined(findings) => {
                if let Some(slot) = self.ranges.findings.get_mut(&tag) {
                    *slot = Some(findings);
                    complete(ctx, tag, ReadOutcome::Readable);
                }
            }
        }
    }
}
