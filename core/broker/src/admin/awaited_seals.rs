//! Tells a vnode's leader that producers wait for the repair of a sealed segment.
//!
//! The message is only a hint, which the primary repeats while it refuses retries. A leader of release 0.5 declines it,
//! as it does any unknown job, and repairs the segment after its usual delay.

use types::{Codec, SegmentId};

use super::Admin;
use super::job::{Job, NODE_TIMEOUT};
use crate::jobs::calls::Call;
use crate::runtime::InternalEvent;

pub(super) async fn report(job: Job, segment: SegmentId) {
    let Some(vnode) = job.with(move |ctx| ctx.meta.owner_of(segment.range.topic)).await else { return };
    job.call_leader(vnode, CompleteSeal { segment }, NODE_TIMEOUT).await;
}

#[derive(Debug, Codec)]
pub(crate) struct CompleteSeal {
    segment: SegmentId,
}

impl Call for CompleteSeal {
    const KIND: u8 = 173;
    type Host = Admin;
    type Reply = ();

    async fn serve(self, job: &Job) {
        job.with(move |ctx| ctx.emit(InternalEvent::SealAwaited(self.segment))).await;
    }
}
