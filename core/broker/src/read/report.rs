//! Hands a consumer group's reads back to `groups` wherever membership matters.
//!
//! The reader never sends records to a member on its own. `groups` checks the assignment, notes the delivery
//! and lets the reply go in one call, so no rebalance can come between them.
//!
//! Reports own their reads, so they wait here, and `ReadsReported` only announces them. They are all taken
//! before the step ends.

use std::sync::Arc;

use peer::message::group::GroupKey;
use types::{Instant, KeySpan, MemberName, RangeId};

use super::Reader;
use super::end_check::WATERMARK_WAIT;
use super::state::Read;
use crate::api::event::{ConnectionId, RequestId};
use crate::api::request::Fetch;
use crate::context::Context;
use crate::runtime::InternalEvent;
use crate::write::Writer;

#[derive(Debug)]
pub(crate) enum Report {
    /// A member's fetch has stopped, and continues with [`Reader::proceed`] if its assignment still holds.
    MemberRead(RequestId, Read, Checkpoint),
    /// The topic of a group's fetch exists now. It needs an assignment, or positions from another node.
    NeedsAssignment(RequestId, Fetch, Instant),
    /// A member's long poll has ended without being woken.
    WaitEnded(GroupKey, MemberName),
    /// A connection reads for a group without a member name.
    UnnamedConsumer(GroupKey, ConnectionId),
    /// A stream's read is full, or has reached the end.
    StreamRead(RequestId, Read),
    /// The topic that a stream waits for may exist now.
    StreamTopicChanged(RequestId),
    /// This node can no longer tell whether a waiting stream has reached the end.
    StreamUnavailable(RequestId),
    /// A commit's query has completed. Unless `may_repeat` is set, the next one needs a backoff.
    EndRefreshed { id: RequestId, may_repeat: bool },
    /// A commit's query has failed at the segment's only replica, which is local.
    EndUnreadable(RequestId),
    /// A lag measurement's query has completed.
    Watermark { number: u64, range: RangeId, succeeded: bool },
}

/// A point at which a member's assignment may have changed since its read last ran.
#[derive(Debug)]
pub(crate) enum Checkpoint {
    /// It is about to reply with records.
    Reply,
    /// It is about to long-poll until this deadline.
    Wait(Instant),
    /// Its long poll was woken for this key span, or for all of them.
    Woken(Option<KeySpan>),
    /// It has passed the `end_check`.
    EndConfirmed,
    /// It has left the queue for reply memory. This user's queue continues after it.
    Admitted(Option<Arc<str>>),
}

impl Reader {
    pub(super) fn report(&mut self, ctx: &mut Context, report: Report) {
        if self.reports.is_empty() {
            ctx.emit(InternalEvent::ReadsReported);
        }
        self.reports.push_back(report);
    }

    pub(crate) fn next_report(&mut self) -> Option<Report> {
        self.reports.pop_front()
    }

    /// Reports a member's read. Any other goes straight on.
    pub(super) fn checkpoint(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        mut read: Read,
        checkpoint: Checkpoint,
    ) {
        read.wakes_seen = self.wakes;
        match read.member() {
            Some(_) => self.report(ctx, Report::MemberRead(id, read, checkpoint)),
            None => self.proceed(ctx, writer, id, read, checkpoint),
        }
    }

    pub(crate) fn proceed(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        id: RequestId,
        mut read: Read,
        checkpoint: Checkpoint,
    ) {
        match checkpoint {
            Checkpoint::Reply => self.reply_to_fetch(ctx, id, read),
            Checkpoint::Wait(deadline) if self.has_poll_capacity() => {
                self.park(ctx, writer, id, read, Some(deadline))
            }
            Checkpoint::Wait(_) => self.finish_empty_fetch(ctx, writer, id, read),
            Checkpoint::Woken(span) => {
                // A wake-up since the checkpoint may have been for another span.
                read.rescan(span.filter(|_| read.wakes_seen == self.wakes));
                self.continue_read(ctx, writer, id, read);
            }
            Checkpoint::EndConfirmed => {
                (read.final_deadline, read.waits) = (Some(ctx.rt.now.plus(WATERMARK_WAIT)), false);
                read.rescan(None);
                self.continue_read(ctx, writer, id, read);
            }
            Checkpoint::Admitted(queue) => {
                read.rescan_all();
                self.continue_read(ctx, writer, id, read);
                if let Some(user) = queue {
                    self.resume_queue(ctx, writer, &user);
                }
            }
        }
    }
}
