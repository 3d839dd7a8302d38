//! Lets a caller that has reached the end wait until something changes or time runs out.

use bytes::Bytes;
use types::{Instant, KeySpan, RangeId, TopicId, VnodeId};

use super::high_watermark::{Release, WatermarkWaiter};
use super::range_reader::Answer;
use super::{Keys, Reader, complete};
use crate::context::Context;
use crate::metadata::Catalog;
use crate::probe::probe;
use crate::runtime::tags::read::{ReadOutcome, ReadTag, ReadTimer, Refresh, Wake};
use crate::write::Writer;

impl Reader {
    pub(crate) fn can_wait(&self) -> bool {
        self.long_polls.has_capacity()
    }

    /// Completes with `Woken` once a range that holds some of `keys` may have advanced, or the topic was created
    /// or changed. Otherwise it completes with `TimedOut` or `CutOff`.
    ///
    /// The caller checks [`Self::can_wait`]. Earlier changes wake nobody, so it must have read to the end since it
    /// last returned to `Node`: see [`super::Caller::start_recheck`].
    pub(crate) fn wait(
        &mut self,
        ctx: &mut Context,
        topic: Bytes,
        keys: Keys,
        deadline: Option<Instant>,
        tag: ReadTag,
    ) {
        if let Some(deadline) = deadline {
            ctx.rt.timers.set(ReadTimer::LongPoll(tag), deadline);
        }
        self.long_polls.insert(tag, topic, keys);
    }

    /// The keys that a woken caller must read again, or `None` for all of them.
    pub(crate) fn woken_keys(&self, wake: Wake) -> Option<KeySpan> {
        probe!("read: a wake-up follows another that is still queued", wake.number != self.wakes);
        // A later wake-up no longer found the caller, and may have been for other keys.
        wake.keys.filter(|_| wake.number == self.wakes)
    }

    /// Whether the range's next records will cause a wake-up, even if nobody reads it again before.
    pub(crate) fn will_wake(&self, meta: &Catalog, range: RangeId) -> bool {
        !meta.has_remote_primary(range) || self.ranges.watermarks.is_polling(range)
    }

    /// The tags that wait on a topic.
    pub(crate) fn waiting_on(&self, topic: &[u8]) -> Vec<ReadTag> {
        self.long_polls.of_topic(topic)
    }

    pub(super) fn end_waits(&mut self, ctx: &mut Context, tags: Vec<ReadTag>, outcome: ReadOutcome) {
        for tag in tags {
            self.cancel(ctx, tag);
            complete(ctx, tag, outcome);
        }
    }

    /// Wakes the peers and the callers that wait on `range`.
    pub(super) fn wake_range(&mut self, ctx: &mut Context, writer: &Writer, range: RangeId) {
        self.wakes += 1;
        ctx.rt.changes.on_range_changed(range);
        self.publisher.publish_watermark(ctx, writer, range);
        if self.long_polls.len() == 0 {
            return;
        }
        let vnode = ctx.meta.state_for(range.topic);
        let Some(topic) = vnode.stored(range.topic) else { return };
        // One batch of entries may both seal a range and remove it.
        let span = vnode.range(range).map_or(topic.keyspace.full_span(), |entry| entry.span);
        let tags = self.long_polls.of_span(topic.name.as_str().as_bytes(), span);
        self.end_waits(ctx, tags, ReadOutcome::Woken(Wake { keys: Some(span), number: self.wakes }));
    }

    /// Wakes all callers that wait on a topic.
    pub(super) fn wake_readers(&mut self, ctx: &mut Context, topic: &[u8]) {
        self.wakes += 1;
        self.end_waits(
            ctx,
            self.waiting_on(topic),
            ReadOutcome::Woken(Wake { keys: None, number: self.wakes }),
        );
    }

    pub(super) fn wake_topic(&mut self, ctx: &mut Context, topic: TopicId) {
        ctx.rt.changes.on_topic_changed(topic);
        if let Some(name) = ctx.meta.topic_name(topic) {
            self.wake_readers(ctx, &name);
        }
    }

    /// Wakes readers of every topic in `vnode`, or in all vnodes. This node may have missed a topic's
    /// creation.
    pub(super) fn wake_all_readers(&mut self, ctx: &mut Context, vnode: Option<VnodeId>) {
        // A caller whose wake-up is queued is not among the long polls.
        self.wakes += 1;
        ctx.rt.changes.on_all_changed();
        for name in self.long_polls.topics() {
            if ctx.meta.topic(&name).is_some_and(|topic| vnode.is_none() || ctx.meta.owner_of(topic) == vnode)
            {
                self.wake_readers(ctx, &name);
            }
        }
    }

    /// Resumes what was waiting for a range's watermark.
    pub(super) fn release(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        range: RangeId,
        Release { waiters, succeeded, is_disputed, wakes_polls }: Release,
    ) {
        let refresh = if succeeded { Refresh::Answered } else { Refresh::Inconclusive };
        for waiter in waiters {
            match waiter {
                WatermarkWaiter::Read(tag) if is_disputed => self.ranges.answer(ctx, tag, Answer::Disputed),
                WatermarkWaiter::Search(tag) if is_disputed => self.retry_search(ctx, writer, tag),
                WatermarkWaiter::Read(tag) => self.ranges.answer(ctx, tag, Answer::Watermark { succeeded }),
                WatermarkWaiter::Search(tag) => self.resume_search(ctx, writer, tag, succeeded),
                WatermarkWaiter::Refresh(tag) => complete(ctx, tag, ReadOutcome::Refreshed(refresh)),
            }
        }
        if wakes_polls {
            self.wake_range(ctx, writer, range);
        }
    }

    /// Checks the ranges for a change of their active segments.
    pub(super) fn revalidate_watermarks(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        ranges: impl IntoIterator<Item = RangeId>,
    ) {
        for range in ranges {
            let release = self.ranges.watermarks.on_active_segment_changed(ctx, range);
            self.release(ctx, writer, range, release);
        }
    }
}
