//! Fences a topic that the metadata shows as sealed or deleting. Only then is the request acknowledged, and a
//! deleting topic trashed or removed. An undelete waits here too, until all segments are sealed.
//!
//! Such a topic gets no new segment, and no prepared one becomes active. An active segment is fenced once:
//!
//! - Its primary confirms that it has applied the change. It admits no more records, and would not resume the
//!   segment after a restart. This takes one RPC per node and no disk write, so it works on full volumes.
//! - Or it is sealed. The vnode leader starts a failover for each primary that does not confirm.
//!
//! The vnode leader and the node with the request both do this work. Any later leader resumes it.

use std::time::Duration;

use metadata::vnode::{Command, Life, Reply as Applied, Segment, TrashStep};
use peer::Message;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, SegmentId, TopicId};
use wire::Reason;

use crate::api::action::{LogEvent, SealCause};
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::tags::admin::{AdminProposal, Closure, TopicChange};
use crate::runtime::tags::maintenance::{CloseRpc, MaintenanceProposal, MaintenanceTimer};
use crate::runtime::{InternalEvent, VnodeResult};

/// How long a request waits for the fences. A forced deletion then goes on without them, for as long again.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a primary has to confirm before its segments fail over.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_MIN: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct Closer {
    jobs: SortedMap<TopicId, ClosingTopic>,
}

#[derive(Debug, Default)]
struct ClosingTopic {
    name: String,
    since: Instant,
    /// The topic's count of undeletes. What was asked or confirmed before the last one is void.
    undone: u64,
    /// The nodes that know that the topic is closed.
    confirmed: SortedSet<NodeId>,
    /// The nodes with an RPC in flight.
    asked: SortedSet<NodeId>,
    is_proposing: bool,
    /// Each has a deadline. It outlives its connection, because nothing else records that a deletion is forced.
    requests: Vec<(RequestId, Closure, Instant)>,
}

impl Closer {
    /// The segments of a closed topic that may still accept records, as far as this node knows.
    pub(crate) fn unfenced<'a>(&self, ctx: &'a Context, topic: TopicId) -> Vec<(SegmentId, &'a Segment)> {
        let job = self.jobs.get(&topic);
        let knows = |node| node == ctx.rt.config.node || job.is_some_and(|job| job.confirmed.contains(&node));
        let active = ctx.meta.state_for(topic).active_segments_of(topic);
        active.filter(|(_, segment)| !knows(segment.replicas[0])).collect()
    }

    pub(super) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        use InternalEvent as E;
        match *event {
            E::TopicClosed(id, topic, closure) => {
                self.start(ctx, topic).requests.push((id, closure, ctx.rt.now.plus(WAIT_MAX)));
                self.step(ctx, topic);
            }
            E::TopicSealed(topic) | E::TopicDeleting(topic) | E::TopicMigrated(topic)
                if is_leader_of_closed(ctx, topic) =>
            {
                self.start(ctx, topic);
            }
            E::Serving | E::BecameLeader | E::OwnershipChanged | E::SnapshotInstalled(_) => {
                let led = ctx.raft.led_groups().map(|vnode| ctx.meta.vnode_state(vnode));
                for topic in led.flat_map(|state| state.closing_topics()).collect::<Vec<_>>() {
                    self.start(ctx, topic);
                }
            }
            E::TopicDeleted { topic, .. } | E::TopicTrashed(topic, _) => self.step(ctx, topic),
            E::Suspended => {
                let requests = std::mem::take(&mut self.jobs).into_values().flat_map(|job| job.requests);
                requests.for_each(|(id, ..)| ctx.reply(id, Err(Reason::Timeout)));
            }
            _ => {}
        }
    }

    fn start(&mut self, ctx: &mut Context, topic: TopicId) -> &mut ClosingTopic {
        ctx.rt.timers.set(MaintenanceTimer::Close(topic), ctx.rt.now);
        let job = self.jobs.entry(topic).or_insert_with(|| ClosingTopic::new(ctx, topic));
        job.follow_undelete(ctx, topic);
        job
    }

    pub(super) fn step(&mut self, ctx: &mut Context, topic: TopicId) {
        let Some(job) = self.jobs.get_mut(&topic) else { return };
        job.follow_undelete(ctx, topic);
        let unfenced = self.unfenced(ctx, topic).into_iter().map(|(id, segment)| (id, segment.replicas[0]));
        let unfenced: Vec<_> = unfenced.collect();
        let Some(job) = self.jobs.get_mut(&topic) else { return };
        let now = ctx.rt.now;
        let life = ctx.meta.life(topic);
        let is_gone = life.is_none() && ctx.meta.is_gone(topic);
        // During a migration, the local rows can be older than the applied command, and lack segments.
        let is_closed = knows_closed(ctx, topic);
        let is_fenced = is_closed && unfenced.is_empty();
        let is_trashed = matches!(life, Some(Life::Trashed { .. }));
        let is_sealed = ctx.meta.state_for(topic).active_segments_of(topic).next().is_none();
        let mut deletes = matches!(life, Some(Life::Deleting { .. }));
        let mut forces = false;
        let undone = job.undone;
        let at = ctx.rt.wall;
        let mut purges = ctx.rt.config.settings().trash_retention.is_zero();
        purges |= ctx.meta.stored(topic).is_some_and(|row| row.deletions.purges);
        job.requests.retain(|&(id, closure, deadline)| {
            let reply = match closure {
                // The vnode refuses it if the wait was in vain.
                Closure::Undelete { forces } if is_sealed || now >= deadline => {
                    let command = Command::Trash { topic, step: TrashStep::Undelete { undone, at, forces } };
                    ctx.propose(&command, AdminProposal(id, TopicChange::Undelete(topic)));
                    return false;
                }
                _ if is_gone => Reply::DONE,
                Closure::Seal if is_fenced => Reply::DONE,
                Closure::Seal if now >= deadline => Reply::Failed(Reason::Timeout),
                Closure::Seal | Closure::Undelete { .. } => return true,
                Closure::Delete(it) if is_trashed && !it.purges => Reply::DONE,
                Closure::Delete(it) if now >= deadline && !it.forces => Reply::Failed(Reason::TopicDeleting),
                _ if now >= deadline.plus(WAIT_MAX) => Reply::Failed(Reason::Timeout),
                Closure::Delete(it) => {
                    deletes = true;
                    purges |= it.purges;
                    forces |= now >= deadline;
                    return true;
                }
            };
            ctx.reply(id, reply);
            false
        });
        let has_work = is_leader_of_closed(ctx, topic) && (deletes || !is_fenced);
        if !has_work && job.requests.is_empty() && !job.is_proposing {
            self.jobs.remove(&topic);
            ctx.rt.timers.cancel(MaintenanceTimer::Close(topic));
            return;
        }
        if !is_gone {
            ctx.follower.want_topic(&ctx.meta, topic);
        }
        ctx.rt.after((now.since(job.since) / 4).clamp(RETRY_MIN, RETRY_MAX), MaintenanceTimer::Close(topic));
        if deletes && (is_fenced || forces) {
            if !std::mem::replace(&mut job.is_proposing, true) {
                let step = if purges { TrashStep::Purge { undone } } else { TrashStep::Enter { undone, at } };
                ctx.propose(&Command::Trash { topic, step }, MaintenanceProposal::DeleteTopic(topic));
            }
        } else if is_closed {
            job.fence(ctx, topic, &unfenced);
        }
    }

    pub(crate) fn on_rpc(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        CloseRpc(topic, undone): CloseRpc,
        response: Option<Message>,
    ) {
        let Some(job) = self.jobs.get_mut(&topic).filter(|job| job.undone == undone) else { return };
        job.asked.remove(&node);
        if response == Some(Message::ConfirmClosedReply(true)) {
            job.confirmed.insert(node);
            ctx.rt.timers.set(MaintenanceTimer::Close(topic), ctx.rt.now);
        }
    }

    /// The next step repeats a proposal that has failed.
    pub(super) fn on_proposal(&mut self, ctx: &mut Context, topic: TopicId, result: VnodeResult) {
        let Some(job) = self.jobs.get_mut(&topic) else { return };
        job.is_proposing = false;
        if result.is_err() && ctx.raft.has_log_failed() {
            // Only a restart helps, so the clients need not wait for their deadlines.
            job.requests.drain(..).for_each(|(id, ..)| ctx.reply(id, Err(Reason::Timeout)));
        }
        if let Ok(Applied::TopicDeleted { segments }) = result {
            ctx.log(LogEvent::TopicDeleted { topic: job.name.clone(), segments: segments.len() });
        } else if result.is_ok() {
            ctx.log(LogEvent::TopicTrashed { topic: job.name.clone(), id: topic });
        }
    }
}

fn undone(meta: &Catalog, topic: TopicId) -> u64 {
    meta.stored(topic).map_or(0, |row| row.deletions.undone)
}

impl ClosingTopic {
    fn new(ctx: &Context, topic: TopicId) -> Self {
        Self {
            name: ctx.meta.topic_display_name(topic),
            since: ctx.rt.now,
            undone: undone(&ctx.meta, topic),
            ..Self::default()
        }
    }

    fn follow_undelete(&mut self, ctx: &mut Context, topic: TopicId) {
        if undone(&ctx.meta, topic) > self.undone {
            for (id, closure, _) in std::mem::replace(self, Self::new(ctx, topic)).requests {
                let is_done = matches!(closure, Closure::Undelete { .. });
                ctx.reply(id, if is_done { Reply::DONE } else { Reply::Failed(Reason::Timeout) });
            }
        }
    }

    fn fence(&mut self, ctx: &mut Context, topic: TopicId, unfenced: &[(SegmentId, NodeId)]) {
        let fails_over = is_leader_of_closed(ctx, topic) && ctx.rt.now.since(self.since) >= CONFIRM_TIMEOUT;
        for &(segment, primary) in unfenced {
            if ctx.rt.liveness.is_up(primary) && self.asked.insert(primary) {
                let message = Message::ConfirmClosed { topic, undeletes: self.undone };
                ctx.rt.call(primary, CloseRpc(topic, self.undone), message, RPC_TIMEOUT);
            }
            if fails_over {
                ctx.emit(InternalEvent::FailoverNeeded(segment, SealCause::PrimaryLost));
            }
        }
    }
}

fn is_leader_of_closed(ctx: &Context, topic: TopicId) -> bool {
    ctx.raft.topic_leadership(&ctx.meta, topic).is_some()
        && ctx.meta.life(topic).is_some_and(|life| !life.accepts_appends())
}

fn knows_closed(ctx: &Context, topic: TopicId) -> bool {
    ctx.serves_topic(topic) && ctx.meta.life(topic).is_some_and(|life| !life.accepts_appends())
}

/// A primary's answer to [`Message::ConfirmClosed`].
pub(crate) fn confirm_closed(ctx: &Context, topic: TopicId, undeletes: u64) -> Message {
    Message::ConfirmClosedReply(knows_closed(ctx, topic) && undone(&ctx.meta, topic) == undeletes)
}
