//! A planned stop. The node gives its work away while its ports still serve, and the driver closes them last.
//!
//! Each [`Stage`] ends as soon as it has nothing to wait for, and at the latest at its share of the grace period. What
//! no other node can take is skipped. Safety rests on none of this: whatever is left fails over, as after a crash.
//!
//! The node calls itself slow from the second stage on, because its peers then give it nothing to lead. That needs no
//! message that an older release lacks.

use std::time::Duration;

use metadata::vnode::Ownership;
use types::collections::SortedMap;
use types::{Instant, VnodeId};

use super::Node;
use crate::api::action::{Action, SealCause};
use crate::api::event::ConnectionId;
use crate::api::kafka::groups::{self, GroupOp, GroupRequest};
use crate::api::kafka::{Request as Kafka, share};
use crate::api::request::Request;
use crate::context::Context;
use crate::metadata::assignments;
use crate::runtime::InternalEvent;
use crate::runtime::tags::Timer;
use crate::transactions::HANDOVER_WAIT_MAX;
use crate::write::placement;

const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// All groups wait meanwhile, and an unordered one that loses an acknowledgement only repeats the job.
const UNORDERED_WAIT_MAX: Duration = Duration::from_secs(2);
/// A client that is silent for this long has moved, or is idle. sarama commits its offsets once a second.
const QUIET_TIME: Duration = Duration::from_millis(1200);
/// A client that still uses partitions after this long cannot be redirected, and moves when the port closes.
const REDIRECT_WAIT_MAX: Duration = Duration::from_secs(2);
/// Clients send a heartbeat every 3 s by default.
const HEARTBEAT_GAP_MAX: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct Stop {
    /// `None` before and after the hand-over.
    progress: Option<Progress>,
    /// The Kafka connections that have used this node as a leader or a coordinator.
    clients: SortedMap<ConnectionId, Client>,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    began_at: Instant,
    stage: Stage,
    /// When that stage began.
    since: Instant,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Share groups get no more records, and acknowledge what they have. Clients drop an acknowledgement once they
    /// know of another leader, so nothing moves yet.
    Acknowledgements,
    /// The ranges that are being written move to other primaries, and open transactions end.
    Partitions,
    /// The Raft groups get other leaders, and with them the groups and transactions get other coordinators.
    Leaderships,
    /// Kafka's clients are sent to those nodes. Some report a closed connection as an error, or give up its group.
    Clients,
}

#[derive(Debug, Default)]
struct Client {
    used_partition_at: Option<Instant>,
    /// Of a member of a classic group.
    heartbeat_at: Option<Instant>,
    is_redirected: bool,
}

impl Stop {
    pub(super) fn on_request(&mut self, now: Instant, connection: ConnectionId, request: &Request) {
        let Request::Kafka(request) = request else { return };
        match &**request {
            Kafka::Produce(_) | Kafka::Fetch(_) | Kafka::Share(share::Request::Begin { .. }) => {
                self.clients.entry(connection).or_default().used_partition_at = Some(now);
            }
            Kafka::Groups(groups::Request::Group(GroupRequest { op: GroupOp::Heartbeat { .. }, .. })) => {
                self.clients.entry(connection).or_default().heartbeat_at = Some(now);
            }
            _ => {}
        }
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.clients.remove(&connection);
    }

    /// Returns whether all clients have had their chance to move. The leaders have been elsewhere `since` then.
    fn redirect_clients(&mut self, ctx: &mut Context, since: Instant) -> bool {
        let now = ctx.rt.now;
        let mut have_moved = true;
        for (&connection, client) in &mut self.clients {
            if !std::mem::replace(&mut client.is_redirected, true) {
                ctx.rt.out.push(Action::Redirect { connection });
            }
            let uses_partitions = client.used_partition_at.is_some_and(|at| now.since(at) < QUIET_TIME);
            let may_follow = uses_partitions && now.since(since) < REDIRECT_WAIT_MAX;
            let misses_coordinator =
                client.heartbeat_at.is_some_and(|at| at <= since && now.since(at) < HEARTBEAT_GAP_MAX);
            have_moved &= !may_follow && !misses_coordinator;
        }
        have_moved
    }
}

impl Stage {
    /// When it ends at the latest, in tenths of the grace period. The last tenth is for the requests in flight.
    fn limit(self) -> u32 {
        match self {
            Self::Acknowledgements => 5,
            Self::Partitions => 7,
            Self::Leaderships | Self::Clients => 9,
        }
    }
}

pub(super) fn begin(node: &mut Node) {
    let rt = &mut node.ctx.rt;
    if rt.is_shutting_down() {
        return;
    }
    node.stop.progress = Some(Progress { began_at: rt.now, stage: Stage::Acknowledgements, since: rt.now });
    rt.begin_shutdown();
    node.drain();
    advance(node);
}

/// Goes through the stages until one has to wait.
pub(super) fn advance(node: &mut Node) {
    while let Some(progress) = node.stop.progress {
        let now = node.ctx.rt.now;
        let limit = node.ctx.rt.config.shutdown_grace * progress.stage.limit() / 10;
        if !work(node, progress) && now.since(progress.began_at) < limit {
            node.ctx.rt.after(CHECK_INTERVAL, Timer::Stop);
            return;
        }
        let next = leave(node, progress.stage);
        node.stop.progress = next.map(|stage| Progress { stage, since: now, ..progress });
    }
}

/// Returns whether the stage is complete.
fn work(node: &mut Node, Progress { stage, since, .. }: Progress) -> bool {
    match stage {
        Stage::Acknowledgements if node.ctx.rt.now.since(since) >= UNORDERED_WAIT_MAX => {
            !node.share_groups.holds_keys(&node.ctx)
        }
        Stage::Acknowledgements => !node.share_groups.awaits_acknowledgements(&node.ctx),
        Stage::Partitions => {
            let have_moved = move_ranges(node);
            let have_ended = end_transactions(node);
            let is_overdue = node.ctx.rt.now.since(since) >= HANDOVER_WAIT_MAX;
            have_moved && have_ended || is_overdue || !has_successor(&node.ctx)
        }
        Stage::Leaderships => node.control.hand_off(&mut node.ctx),
        Stage::Clients => {
            let have_moved = !has_successor(&node.ctx) || node.stop.redirect_clients(&mut node.ctx, since);
            have_moved && !node.share_groups.awaits_acknowledgements(&node.ctx)
        }
    }
}

/// Starts the stage after `stage`, and returns it.
fn leave(node: &mut Node, stage: Stage) -> Option<Stage> {
    let ctx = &mut node.ctx;
    match stage {
        Stage::Acknowledgements if has_successor(ctx) => {
            node.health.announce_stop(ctx);
            for vnode in ctx.raft.led_groups() {
                node.transactions.begin_handover(ctx, vnode, Ownership::Nothing);
            }
            Some(Stage::Partitions)
        }
        Stage::Acknowledgements | Stage::Partitions => Some(Stage::Leaderships),
        Stage::Leaderships => Some(Stage::Clients),
        Stage::Clients => {
            ctx.replicas.checkpoint_for_shutdown(&mut ctx.rt);
            ctx.emit(InternalEvent::HandedOver);
            None
        }
    }
}

/// Whether there is a node that could lead, and is not stopping too.
fn has_successor(ctx: &Context) -> bool {
    let mut others = ctx.meta.cluster().nodes().filter(|(node, _)| *node != ctx.rt.config.node);
    ctx.rt.is_serving() && others.any(|(node, _)| assignments::can_lead(&ctx.rt, &ctx.meta, node))
}

/// Seals the segments that were written lately. Returns whether none is left. Nobody waits for the idle ones.
fn move_ranges(node: &mut Node) -> bool {
    let ctx = &mut node.ctx;
    let mut ranges = Vec::new();
    for &range in node.writer.active_ranges() {
        if let Some((segment, row)) = ctx.meta.state_for(range.topic).active_segment(range)
            && row.replicas.first() == Some(&ctx.rt.config.node)
            && placement::is_slowed(ctx, segment, &row.replicas)
            && !ctx.raft.is_topic_in_doubt(&ctx.meta, range.topic)
        {
            ranges.push(range);
        }
    }
    for &range in &ranges {
        node.writer.roll_active_segment(ctx, range, SealCause::Moved);
    }
    ranges.is_empty()
}

/// Returns whether those that this node coordinates have ended.
fn end_transactions(node: &mut Node) -> bool {
    let led: Vec<VnodeId> = node.ctx.raft.led_groups().collect();
    let mut have_ended = true;
    for vnode in led {
        have_ended &= node.transactions.continue_handover(&mut node.ctx, vnode);
    }
    have_ended
}
