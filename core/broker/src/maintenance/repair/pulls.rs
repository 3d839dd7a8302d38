//! The target's part of a copy that a vnode's leader has ordered: it reads from the source, and appends locally.
//!
//! An order is a lease. The target works on it for [`LEASE`] at most, answers with its progress, and forgets it. The
//! copy goes on only if the leader orders again, so it ends soon after that leader is deposed, paused or cut off.
//!
//! A stale order is as harmless as a stale append, because it causes nothing else. The store takes a batch only for a
//! replica that exists and is not sealed, only at its end, and only under an epoch that has not been fenced.
//!
//! The repair rate limit holds at both ends, whichever leaders order the copies. The target counts what it reads. It
//! also tells the source of each read, and learns from the answer how long to leave that source alone.
//!
//! The records go straight from a source to the target, so all nodes share the rebuild of a lost one, even if one vnode
//! has all its segments. If an order fails, the leader copies the rest itself. That tells it which end is at fault, and
//! gets around a broken link between the two.

use std::time::Duration;

use peer::Message;
use peer::message::copy::{Order, Progress};
use types::collections::{SharedSort, SortedMap};
use types::{Instant, NodeId, limits};

use super::backfill::{Backfill, BackfillPurpose};
use super::rate_limit::RateLimit;
use crate::api::event::CallId;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::maintenance::{BackfillStep, CopyRpc, RepairTimer};

/// No read begins later than this after its order has arrived.
pub(super) const LEASE: Duration = Duration::from_millis(500);
/// Further orders are refused, and their leaders copy by themselves.
const PULLS_MAX: usize = 1024;
const CHARGE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Pulls {
    /// In the order of their arrival.
    running: SortedMap<u64, Pull>,
    last_number: u64,
    /// When each source's limit allows this node's next read.
    source_ready_at: SortedMap<NodeId, Instant>,
    /// The limit on what other nodes pull from this one.
    sends: RateLimit,
}

#[derive(Debug)]
struct Pull {
    leader: NodeId,
    call: CallId,
    order: Order,
    expires_at: Instant,
    /// A later order copies the same segment.
    is_superseded: bool,
    backfill: Backfill,
}

impl Pulls {
    pub(super) fn on_order(
        &mut self,
        ctx: &mut Context,
        limit: &RateLimit,
        leader: NodeId,
        call: CallId,
        order: Order,
    ) {
        if !ctx.rt.is_serving() || self.running.len() >= PULLS_MAX {
            return ctx.rt.respond(leader, call, Message::CopyReply(Progress { next: None, bytes: 0 }));
        }
        for earlier in self.running.values_mut().filter(|pull| pull.order.segment == order.segment) {
            probe!("repair: an order to copy supersedes another");
            earlier.is_superseded = true;
        }
        self.last_number += 1;
        let purpose = BackfillPurpose::Pull(self.last_number);
        let nodes = (order.source.into(), ctx.rt.config.node);
        let mut backfill = Backfill::new(order.segment, purpose, nodes, (order.from, order.end), order.epoch);
        backfill.largest_batch = Some(order.largest_batch as usize);
        let expires_at = ctx.rt.now.plus(LEASE);
        let pull = Pull { leader, call, order, expires_at, is_superseded: false, backfill };
        self.running.insert(self.last_number, pull);
        self.resume(ctx, limit);
    }

    pub(super) fn on_reply(
        &mut self,
        ctx: &mut Context,
        limit: &mut RateLimit,
        number: u64,
        step: BackfillStep,
        reply: ReplicaResponse,
    ) {
        let pull = self.running.get_mut(&number).expect("a pull outlives its requests");
        let read_before = pull.backfill.bytes_read();
        let has_failed = pull.backfill.on_reply(ctx, Some(&mut *limit), step, reply).is_some();
        let bytes = pull.backfill.bytes_read() - read_before;
        if bytes > 0 {
            ctx.rt.call(pull.order.source, CopyRpc::Charge, Message::CopyCharge { bytes }, CHARGE_TIMEOUT);
        }
        if has_failed {
            let progress = Progress { next: None, bytes: pull.backfill.bytes_read() };
            ctx.rt.respond(pull.leader, pull.call, Message::CopyReply(progress));
            self.running.remove(&number);
        }
        self.resume(ctx, limit);
    }

    /// Counts a target's read against this node's limit. Returns the answer.
    pub(super) fn charge_as_source(&mut self, ctx: &Context, bytes: u64) -> Message {
        self.sends.charge(ctx, bytes.min(limits::REPLICA_FRAME_BYTES_MAX as u64));
        let wait = self.sends.wait(ctx.rt.now);
        Message::CopyChargeReply { wait_micros: wait.as_micros().try_into().unwrap_or(u64::MAX) }
    }

    pub(super) fn on_charged(&mut self, now: Instant, source: NodeId, wait: Duration) {
        self.source_ready_at.retain(|_, at| *at > now);
        self.source_ready_at.insert(source, now.plus(wait));
    }

    /// Lets the next read fail at once, so that the leader picks another source. This one may return with a new limit.
    pub(super) fn on_disconnected(&mut self, source: NodeId) {
        self.source_ready_at.remove(&source);
    }

    /// Answers the orders that have ended, and starts the reads that may start, the most urgent first.
    pub(super) fn resume(&mut self, ctx: &mut Context, limit: &RateLimit) {
        let now = ctx.rt.now;
        let has_repairs = self.running.values().any(|pull| !pull.order.priority.is_balancing);
        let idle = self.running.iter().filter(|(_, pull)| pull.backfill.is_throttled());
        let mut idle: Vec<u64> = idle.map(|(number, _)| *number).collect();
        idle.shared_sort_by_key(|number| self.running[number].order.priority);
        for number in idle {
            let pull = self.running.get_mut(&number).expect("it was just listed");
            if let Some(progress) = pull.final_progress(now) {
                ctx.rt.respond(pull.leader, pull.call, Message::CopyReply(progress));
                self.running.remove(&number);
                continue;
            }
            ctx.rt.timers.set_earliest(RepairTimer::Read, pull.expires_at);
            if pull.is_superseded || pull.order.priority.is_balancing && has_repairs {
                continue;
            }
            match self.source_ready_at.get(&pull.order.source) {
                Some(at) if *at > now => ctx.rt.timers.set_earliest(RepairTimer::Read, *at),
                _ => pull.backfill.advance(ctx, Some(limit)),
            }
        }
    }
}

impl Pull {
    /// The answer to the order, if no further read may begin under it.
    fn final_progress(&self, now: Instant) -> Option<Progress> {
        let next = self.backfill.next_offset();
        let bytes = self.backfill.bytes_read();
        let has_ended =
            next >= self.order.end || now >= self.expires_at || self.order.is_throttled && bytes > 0;
        has_ended.then_some(Progress { next: Some(next), bytes })
    }
}
