//! Gives batches the codec of their topic.
//!
//! A weaker codec can make a batch thousands of times larger than the request that has paid for it. That growth
//! comes out of the user's response memory, because a request must not wait for the pool of which it holds a part.

use interface::budget::Charge;
use interface::payload::KafkaBatch;
use kafka::batch;
use types::settings::TopicCompression;

use super::{Checked, Refusal, native_bytes};
use crate::ORDINARY_REQUEST_BYTES_MAX;
use crate::kafka::Call;
use crate::kafka::call::{UNCHARGED_RESPONSE_BYTES_MAX, charge_response};

/// Anything less would be free, for each of a connection's pipelined requests.
const PORTION_BYTES_MIN: usize = UNCHARGED_RESPONSE_BYTES_MAX + 1;

/// Holds the memory by which the batches of one request have grown.
#[derive(Default)]
pub(super) struct Recompressor {
    memory: Vec<Charge>,
    /// What is paid for, and not used yet.
    spare_bytes: usize,
}

impl Recompressor {
    pub(super) fn holds_memory(&self) -> bool {
        !self.memory.is_empty()
    }

    pub(super) async fn run(
        &mut self,
        cx: &Call,
        sent: KafkaBatch,
        target: TopicCompression,
    ) -> Result<Checked, Refusal> {
        let mut batch = recompress(cx, sent.clone(), target).await?;
        // A request always needs up to twice its size, for its frame and its batches.
        let growth = batch.stored.len().saturating_sub(2 * sent.stored.len());
        if growth > self.spare_bytes {
            let bytes = growth.max(PORTION_BYTES_MIN);
            let mut memory = charge_response(cx.response_memory.as_ref(), bytes);
            // A request that waited while it holds some of this memory could wait for itself.
            if memory.is_none() && self.memory.is_empty() {
                drop(batch);
                memory = cx.await_memory(bytes).await.ok();
                batch = recompress(cx, sent.clone(), target).await?;
            }
            let Some(memory) = memory else { return Ok(Checked::Postponed(sent)) };
            self.memory.push(memory);
            self.spare_bytes += bytes;
        }
        self.spare_bytes -= growth;
        Ok(Checked::Ready(batch))
    }
}

async fn recompress(cx: &Call, sent: KafkaBatch, target: TopicCompression) -> Result<KafkaBatch, Refusal> {
    let mut job_bytes = native_bytes(&sent.stored);
    if target.is_slow_for(job_bytes) {
        // Only a large job leaves the connection's thread.
        job_bytes = job_bytes.max(ORDINARY_REQUEST_BYTES_MAX + 1);
    }
    let batch = cx.compute(job_bytes, move || sent.recompressed(target)).await.map_err(Refusal::Batch)?;
    let max = cx.settings.batch_bytes_max;
    if batch.wire_len() > max {
        return Err(Refusal::Batch(batch::Error::TooLarge { max }));
    }
    Ok(batch)
}
