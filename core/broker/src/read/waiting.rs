//! Parks the reads that have reached the end, and resumes them when something changes or time runs out.

use bytes::Bytes;
use types::cursor::SpanPosition;
use types::{GroupName, Instant, KeySpan, MemberName, RangeId, RangeSeq, TopicId, VnodeId};

use super::Reader;
use super::high_watermark::{Release, WatermarkWaiter};
use super::long_poll::Pollable;
use super::report::{Checkpoint, Report};
use super::state::{MemberFetch, Read, ReadPurpose};
use crate::api::event::RequestId;
use crate::api::request::Fetch;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::tags::read::ReadTimer;
use crate::write::Writer;

/// The deadline of a stream, which waits for as long as it is open.
const NEVER: Instant = Instant(u64::MAX);

/// A long poll or stream that is waiting for records.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly every entry is the large variant")]
pub(crate) enum PendingFetch {
    /// A fetch waiting until the deadline for its topic to be created. It restarts from scratch when woken.
    NoTopic(Fetch, Instant),
    /// A stream waiting for its topic to be created.
    StreamNoTopic,
    /// A reader that has reached the end of all its ranges.
    AtEnd(Read),
}

impl PendingFetch {
    fn member(&self) -> Option<&MemberFetch> {
        if let Self::AtEnd(read) = self { read.member() } else { None }
    }

    fn into_read(self) -> Option<Read> {
        if let Self::AtEnd(read) = self { Some(read) } else { None }
    }
}

impl Pollable for PendingFetch {
    fn positions(&self) -> Option<&[SpanPosition]> {
        match self {
            Self::AtEnd(read) => Some(read.positions()),
            Self::NoTopic(..) | Self::StreamNoTopic => None,
        }
    }
}

/// A waiting fetch, for diagnostics.
#[derive(Debug)]
pub(crate) struct PollInfo {
    pub(crate) member: Option<MemberName>,
    pub(crate) since: Instant,
    pub(crate) deadline: Instant,
    pub(crate) unavailable: Vec<RangeSeq>,
    pub(crate) has_ranges: bool,
}

impl Reader {
    pub(crate) fn has_poll_capacity(&self) -> bool {
        self.long_polls.has_capacity()
    }

    /// Makes a read wait for records, a stream's without a deadline. The caller checks the capacity.
    pub(crate) fn park(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        read: Read,
        deadline: Option<Instant>,
    ) {
        if read.wakes_seen != self.wakes {
            probe!("read: a read misses a wake-up before it parks");
            // It may have missed a wake-up while `groups` had it.
            return self.checkpoint(ctx, writer, id, read, Checkpoint::Woken(None));
        }
        if let Some(deadline) = deadline {
            ctx.rt.timers.set(ReadTimer::LongPoll(id), deadline);
        }
        self.long_polls.insert(id, read.topic.clone(), deadline.unwrap_or(NEVER), PendingFetch::AtEnd(read));
    }

    /// Makes a stream wait for its topic to be created. The caller checks the capacity.
    pub(crate) fn await_topic(&mut self, id: RequestId, topic: Bytes) {
        self.long_polls.insert(id, topic, NEVER, PendingFetch::StreamNoTopic);
    }

    /// Ends a stream's wait, and returns its read if it has one.
    pub(crate) fn unpark_stream(&mut self, id: RequestId) -> Option<Read> {
        self.long_polls.take(id)?.into_read()
    }

    pub(crate) fn cancel_stream(&mut self, id: RequestId) {
        self.collector.cancel_queued(id);
        self.long_polls.take(id);
    }

    /// Takes the matching members' long polls. The caller ends their waits, and resumes or answers them.
    pub(crate) fn take_member_polls(
        &mut self,
        ctx: &mut Context,
        topic: &[u8],
        matches: impl Fn(&MemberFetch) -> bool,
    ) -> Vec<(RequestId, Read)> {
        let polls = self.long_polls.take_topic_where(topic, |pending| pending.member().is_some_and(&matches));
        polls.iter().for_each(|(id, _)| ctx.rt.timers.cancel(ReadTimer::LongPoll(*id)));
        polls.into_iter().filter_map(|(id, pending)| Some((id, pending.into_read()?))).collect()
    }

    /// Must follow the removal of a long poll that will not read again.
    pub(super) fn on_long_poll_ended(&mut self, ctx: &mut Context, id: RequestId, pending: &PendingFetch) {
        ctx.rt.timers.cancel(ReadTimer::LongPoll(id));
        if let Some(member) = pending.member() {
            self.report(ctx, Report::WaitEnded(member.key.clone(), member.cursor.member.clone()));
        }
    }

    /// Wakes the peers and the reads that wait on `range`.
    pub(super) fn wake_range(&mut self, ctx: &mut Context, writer: &Writer, range: RangeId) {
        self.wakes += 1;
        self.publisher.publish_watermark(ctx, writer, range);
        if self.long_polls.len() == 0 {
            return;
        }
        let vnode = ctx.meta.state_for(range.topic);
        let Some(topic) = vnode.topic(range.topic) else { return };
        // One batch of entries may both seal a range and remove it.
        let span = vnode.range(range).map_or(topic.keyspace.full_span(), |entry| entry.span);
        for (id, pending) in self.long_polls.take_span(topic.name.as_str().as_bytes(), span) {
            self.resume_long_poll(ctx, writer, id, pending, Some(span));
        }
    }

    /// Wakes all reads that wait on a topic.
    pub(super) fn wake_readers(&mut self, ctx: &mut Context, writer: &Writer, topic: &[u8]) {
        self.wakes += 1;
        for (id, pending) in self.long_polls.take_topic(topic) {
            self.resume_long_poll(ctx, writer, id, pending, None);
        }
    }

    pub(super) fn wake_topic(&mut self, ctx: &mut Context, writer: &Writer, topic: TopicId) {
        if let Some(name) = ctx.meta.topic_name(topic) {
            self.wake_readers(ctx, writer, &name);
        }
    }

    fn resume_long_poll(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        pending: PendingFetch,
        span: Option<KeySpan>,
    ) {
        ctx.rt.timers.cancel(ReadTimer::LongPoll(id));
        match pending {
            PendingFetch::NoTopic(request, deadline) => {
                self.start_fetch(ctx, writer, id, request, deadline, false)
            }
            PendingFetch::StreamNoTopic => self.report(ctx, Report::StreamTopicChanged(id)),
            PendingFetch::AtEnd(read) => self.checkpoint(ctx, writer, id, read, Checkpoint::Woken(span)),
        }
    }

    pub(super) fn complete_long_poll(&mut self, ctx: &mut Context, writer: &Writer, id: RequestId) {
        let pending = self.long_polls.take(id).expect("a long poll's timer ends with it");
        self.on_long_poll_ended(ctx, id, &pending);
        match pending {
            PendingFetch::NoTopic(request, _) => self.reply_no_topic(ctx, id, request, false),
            PendingFetch::AtEnd(read) => self.finish_empty_fetch(ctx, writer, id, read),
            PendingFetch::StreamNoTopic => unreachable!("streams have no deadline"),
        }
    }

    /// Resumes what was waiting for a range's watermark. If the query failed, reads skip the range for now.
    pub(super) fn release(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        range: RangeId,
        Release { waiters, succeeded, wakes_polls }: Release,
    ) {
        for waiter in waiters {
            match waiter {
                WatermarkWaiter::Read(id) => {
                    let Some(mut read) = self.collector.resume(id) else { continue };
                    if !succeeded {
                        self.collector.watermarks.skip_unavailable_range(ctx, range, &mut read);
                    }
                    self.continue_read(ctx, writer, id, read);
                }
                WatermarkWaiter::Seek(id) => {
                    self.seeks.on_seek_watermark(ctx, writer, &mut self.collector.watermarks, id, succeeded)
                }
                WatermarkWaiter::Commit(id) => {
                    self.report(ctx, Report::EndRefreshed { id, may_repeat: succeeded })
                }
                WatermarkWaiter::Lag(number) => {
                    self.report(ctx, Report::Watermark { number, range, succeeded })
                }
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
            let release = self.collector.watermarks.on_active_segment_changed(ctx, range);
            self.release(ctx, writer, range, release);
        }
    }

    /// A group's waiting fetches.
    pub(crate) fn polls_of(&self, topic: &[u8], group: &GroupName) -> impl Iterator<Item = PollInfo> {
        self.long_polls.of_topic(topic).filter_map(move |(deadline, pending)| {
            let PendingFetch::AtEnd(read) = pending else { return None };
            let ReadPurpose::Fetch { since, .. } = read.purpose else { return None };
            (read.group.as_ref() == Some(group)).then(|| PollInfo {
                member: read.member().map(|member| member.cursor.member.clone()),
                since,
                deadline,
                unavailable: read.unavailable.iter().copied().collect(),
                has_ranges: !read.positions.is_empty(),
            })
        })
    }

    /// Wakes readers of every topic in `vnode`, or in all vnodes. This node may have missed a topic's
    /// creation.
    pub(super) fn wake_all_readers(&mut self, ctx: &mut Context, writer: &Writer, vnode: Option<VnodeId>) {
        // A read that `groups` has is not among the long polls.
        self.wakes += 1;
        for name in self.long_polls.topics() {
            if ctx.meta.topic(&name).is_some_and(|topic| vnode.is_none() || ctx.meta.owner_of(topic) == vnode)
            {
                self.wake_readers(ctx, writer, &name);
            }
        }
    }
}
