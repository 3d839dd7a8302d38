//! Takes nodes that are connected but make no progress out of service.
//!
//! Every core sends its peers a heartbeat. A node whose storage has failed or hangs says so there and
//! *withdraws*. A stuck core can say nothing, so its peers notice the silence. In both cases this module
//! reports the connection as down to the rest of the node. The usual elections, fencing, failover and
//! placement then apply, and a false alarm cannot lose data. The connection stays open for heartbeats.
//!
//! A withdrawn node whose Raft volume is healthy keeps its votes, or a few bad log volumes would stop every node.
//! Raft messages, and no others, still pass between it and its peers. It gives away what it leads (`hand_over`).
//!
//! A node whose disk is only slow stays in service, but hands over what it leads (`speed`). A node that is
//! stopping calls itself slow for the same effect.
//!
//! Heartbeats are rarer to a peer on which nothing depends, and its link then stops pinging (`pace`).
//!
//! Time is counted in ticks, so that a paused or starved process blames neither its disk nor its peers.

mod hand_over;
mod pace;
mod speed;
mod volumes;

use std::time::Duration;

use peer::Message;
use peer::message::{DiskSpeed, Heartbeat};
use storage::disk::{Completion, ErrorKind};
use types::NodeId;
use types::collections::SortedMap;

use self::pace::Pace;
use self::speed::Speed;
use self::volumes::Volumes;
use crate::api::action::{Action, LogEvent, StopReason};
use crate::api::config::Config;
use crate::api::event::{PeerEvent, Volume};
use crate::api::health_log::HealthLogEvent;
use crate::context::Context;
use crate::metadata::{Catalog, nodes};
use crate::runtime::tags::Timer;
use crate::runtime::{InternalEvent, Phase};

const TICK: Duration = Duration::from_millis(250);
/// How long a peer may be silent, or one disk job may remain the oldest.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const STALL_TICKS: u32 = (STALL_TIMEOUT.as_millis() / TICK.as_millis()) as u32;
/// A fault is announced this long before the node withdraws, in time to hear that the others have it too.
const WITHDRAW_TICKS: u64 = 2;
/// How long a fault must be gone, so that a disk that completes a job now and then does not flap.
const RECOVERY_TICKS: u64 = 8;
/// Starts the fault of a node that has stopped applying the metadata.
pub(crate) const LEFT_BEHIND: &str = "its release does not support machine version";
/// Ends the fault of a node that votes even while it is withdrawn. Release 0.5 could not decode another field.
const KEEPS_VOTE: &str = "; its Raft volume is healthy, so it keeps its vote";

/// The progress of this node and its peers.
#[derive(Debug)]
pub(crate) struct Health {
    node: NodeId,
    volumes: Volumes,
    speed: Speed,
    /// What this node tells its peers.
    local: Heartbeat,
    /// Connected and recently connected peers. A stuck core must not escape by reconnecting.
    peers: SortedMap<NodeId, Peer>,
    ticks: u64,
    /// The first and the latest tick that saw the current fault.
    fault_ticks: Option<(u64, u64)>,
    is_stopping: bool,
}

#[derive(Debug, Default)]
struct Peer {
    /// The tick in which the connection closed.
    closed_at: Option<u64>,
    /// Whether the rest of the node was last notified that the peer is up.
    is_up: bool,
    was_excluded: bool,
    silent_ticks: u32,
    heartbeat: Heartbeat,
    speed: Option<DiskSpeed>,
    pace: Pace,
}

impl Peer {
    fn is_excluded(&self) -> bool {
        self.heartbeat.withdrawn || self.silent_ticks >= STALL_TICKS
    }

    /// Returns the event for the rest of the node if the peer has left or entered service.
    fn update_service(&mut self, ctx: &mut Context, node: NodeId, local: &Heartbeat) -> Option<PeerEvent> {
        if self.closed_at.is_none() && self.heartbeat.full {
            ctx.rt.space.full_peers.insert(node);
        } else {
            ctx.rt.space.full_peers.remove(&node);
        }
        let is_excluded = self.is_excluded();
        let is_up = self.closed_at.is_none() && !is_excluded && !local.withdrawn;
        let is_heard = self.closed_at.is_none() && self.silent_ticks < STALL_TICKS;
        let is_voting_only = is_heard && !is_up && votes(&self.heartbeat) && votes(local);
        ctx.raft.set_voting_only(&mut ctx.rt, node, is_voting_only);
        set_slow(ctx, node, is_up && self.speed.is_some_and(|speed| speed.is_slow));
        let was_up = std::mem::replace(&mut self.is_up, is_up);
        if std::mem::replace(&mut self.was_excluded, is_excluded) != is_excluded {
            let reason = self.heartbeat.fault.clone().unwrap_or_else(silence);
            let name = ctx
                .meta
                .cluster()
                .node(node)
                .map_or_else(|| node.to_string(), |entry| entry.name.as_str().to_owned());
            ctx.rt.liveness.set_excluded(node, is_excluded.then_some(ctx.rt.now));
            ctx.log(LogEvent::Health(if is_excluded {
                HealthLogEvent::PeerExcluded { name, reason }
            } else {
                HealthLogEvent::PeerReturned { name }
            }));
        }
        (was_up != is_up).then_some(if is_up { PeerEvent::Up } else { PeerEvent::Down })
    }
}

impl Health {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            node: config.node,
            volumes: Volumes::default(),
            speed: Speed::default(),
            local: Heartbeat::default(),
            peers: SortedMap::new(),
            ticks: 0,
            fault_ticks: None,
            is_stopping: false,
        }
    }

    pub(crate) fn volumes_mut(&mut self) -> &mut Volumes {
        &mut self.volumes
    }

    pub(crate) fn on_fsyncs_timed(&mut self, times: [Duration; 2]) {
        self.speed.on_timed(times);
        self.volumes.on_timed(times);
    }

    /// Has this node and its peers give it nothing to lead, until it exits.
    pub(crate) fn announce_stop(&mut self, ctx: &mut Context) {
        self.is_stopping = true;
        set_slow(ctx, self.node, true);
        self.send_heartbeats(ctx);
    }

    /// Names the directory whose fsyncs have been slow for a while, and their duration.
    pub(crate) fn describe_slowness(&self, ctx: &Context) -> Option<String> {
        let (volume, ms) = self.speed.lasting()?;
        Some(format!(
            "an fsync in {} took {}",
            ctx.rt.config.directories[volume],
            types::readable::millis(ms.into())
        ))
    }

    pub(crate) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        match event {
            InternalEvent::Started => ctx.rt.timers.set(Timer::Health, ctx.rt.now),
            // Announce it ahead of the replies that report the failed write. Only the next tick retracts
            // that, which bounds the messages when some writes still fit.
            InternalEvent::LogVolumeFull if !self.local.full => {
                self.local.full = true;
                self.send_heartbeats(ctx);
            }
            InternalEvent::ReplicasAudited => self.send_heartbeats(ctx),
            _ => {}
        }
    }

    pub(crate) fn on_disk_completed(&mut self, ctx: &mut Context, volume: Volume, completion: &Completion) {
        self.volumes.on_completed(volume, completion.job);
        if let (Volume::Raft, Err(error)) = (volume, &completion.result)
            && matches!(error.kind, ErrorKind::Full | ErrorKind::Io | ErrorKind::ReadOnly)
        {
            ctx.rt.space.was_raft_volume_full = error.kind == ErrorKind::Full;
        }
    }

    /// Whether the peer has withdrawn or fallen silent.
    pub(crate) fn is_excluded(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(Peer::is_excluded)
    }

    /// The latest heartbeat of a connected peer.
    pub(crate) fn heartbeat(&self, node: NodeId) -> Option<&Heartbeat> {
        self.peers.get(&node).filter(|peer| peer.closed_at.is_none()).map(|peer| &peer.heartbeat)
    }

    fn connected(&self) -> impl Iterator<Item = (&NodeId, &Peer)> {
        self.peers.iter().filter(|(_, peer)| peer.closed_at.is_none())
    }

    /// Whether this node has left its work to the others, so that its clients must move to them.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.local.withdrawn
    }

    /// Whether this node takes part in its Raft groups, which it may do while withdrawn.
    pub(crate) fn keeps_vote(&self) -> bool {
        votes(&self.local)
    }

    /// Whether a disk job on `volume` is stuck.
    pub(crate) fn is_volume_hung(&self, volume: Volume) -> bool {
        self.volumes.is_hung(volume)
    }

    /// Returns what the rest of the node learns from a peer event, in order. Nothing passes while the peer or
    /// this node is out of service.
    pub(crate) fn screen_peer_event(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        event: PeerEvent,
    ) -> [Option<PeerEvent>; 2] {
        if matches!(event, PeerEvent::Up) {
            self.peers.entry(node).or_default().speed = None;
            self.send_heartbeat(ctx, node);
        }
        let Some(peer) = self.peers.get_mut(&node) else { return [None, Some(event)] };
        let withdrawn = self.local.withdrawn;
        if matches!(event, PeerEvent::Up | PeerEvent::Down) {
            ctx.raft.set_voting_only(&mut ctx.rt, node, false);
        }
        let is_dropped = match event {
            PeerEvent::Up => {
                (peer.closed_at, peer.is_up) = (None, false);
                return [peer.update_service(ctx, node, &self.local), None];
            }
            PeerEvent::Down => {
                (peer.closed_at, peer.is_up) = (Some(self.ticks), false);
                ctx.rt.space.full_peers.remove(&node);
                return [None, Some(event)];
            }
            PeerEvent::Message(Message::Heartbeat(heartbeat)) => {
                (peer.heartbeat, peer.silent_ticks) = (heartbeat, 0);
                return [peer.update_service(ctx, node, &self.local), None];
            }
            PeerEvent::Message(Message::DiskSpeed(speed)) => {
                peer.speed = Some(speed);
                return [peer.update_service(ctx, node, &self.local), None];
            }
            PeerEvent::RpcFailed { .. } | PeerEvent::StatusChanged { .. } => return [None, Some(event)],
            PeerEvent::Message(Message::Raft(_) | Message::RaftBulk(_)) => {
                !votes(&self.local) || !votes(&peer.heartbeat)
            }
            PeerEvent::Message(_) => withdrawn || peer.heartbeat.withdrawn,
            // A returning peer's requests can overtake its heartbeat.
            PeerEvent::Request { .. } => withdrawn,
            PeerEvent::Response { .. } => false,
        };
        let was_silent = std::mem::take(&mut peer.silent_ticks) >= STALL_TICKS;
        let change = if was_silent { peer.update_service(ctx, node, &self.local) } else { None };
        [change, (!is_dropped).then_some(event)]
    }

    /// Judges this node and its peers, and sends the heartbeats that are due. Returns the peers' changes.
    pub(crate) fn on_timer(&mut self, ctx: &mut Context) -> Vec<(NodeId, PeerEvent)> {
        ctx.rt.after(TICK, Timer::Health);
        self.ticks += 1;
        self.volumes.tick();
        self.judge_speed(ctx);
        let in_service = self.peers.iter().filter(|(_, peer)| peer.is_up);
        let revocations = ctx.tick_permission_expiry(in_service.map(|(node, peer)| (*node, &peer.heartbeat)));
        ctx.rt.space.was_cluster_full = nodes::is_cluster_full(&ctx.rt, &ctx.meta);
        let local = Heartbeat { revocations, ..self.next_heartbeat(ctx) };
        let ticks = self.ticks;
        if local.withdrawn != self.is_withdrawn() {
            let reason = local.fault.clone().filter(|_| local.withdrawn);
            let event = reason.map_or(HealthLogEvent::Returned, |reason| HealthLogEvent::Withdrew { reason });
            ctx.log(LogEvent::Health(event));
        }
        let has_changed = std::mem::replace(&mut self.local, local) != self.local;
        self.set_paces(ctx);
        for (node, _) in self.connected().filter(|(_, peer)| has_changed || peer.pace.is_due(ticks)) {
            self.send_heartbeat(ctx, *node);
        }
        self.peers.retain(|_, peer| {
            peer.silent_ticks = peer.silent_ticks.saturating_add(peer.closed_at.is_none().into());
            peer.closed_at.is_none_or(|at| ticks - at < u64::from(STALL_TICKS))
        });
        let mut changes = Vec::new();
        for (node, peer) in &mut self.peers {
            changes.extend(peer.update_service(ctx, *node, &self.local).map(|event| (*node, event)));
        }
        self.vote_while_withdrawn(ctx);
        self.stop_if_useless(ctx);
        changes
    }

    fn vote_while_withdrawn(&self, ctx: &mut Context) {
        let only_votes = self.is_withdrawn() && self.keeps_vote();
        ctx.raft.set_only_votes(only_votes);
        if only_votes {
            let in_service = self.connected().filter(|(_, peer)| !peer.is_excluded());
            let in_service: Vec<NodeId> = in_service.map(|(node, _)| *node).collect();
            hand_over::step(ctx, &in_service);
        }
    }

    /// A node that has started without its log volume runs only for the sake of the other nodes.
    fn stop_if_useless(&self, ctx: &mut Context) {
        if matches!(ctx.rt.phase, Phase::Recovering { replicas: None, metadata: true })
            && ctx.meta.cluster().nodes().count() <= 1
            && let Some(problem) = self.volumes.reported(Volume::Log)
        {
            ctx.rt.stop(StopReason::Unreadable { volume: Volume::Log, detail: problem.to_owned() });
        }
    }

    fn judge_speed(&mut self, ctx: &mut Context) {
        // A withdrawn node keeps comparing, so that it does not return as a leader with a slow disk.
        let peers = self.connected().filter(|(_, peer)| !peer.is_excluded());
        let (mut nodes, mut reports): (Vec<_>, Vec<_>) =
            peers.map(|(node, peer)| (*node, peer.speed)).unzip();
        self.speed.tick(&reports);
        nodes.push(self.node);
        reports.push(self.speed.report());
        ctx.rt.liveness.long_fsyncs.clear();
        for (node, report) in nodes.into_iter().zip(reports) {
            if let Some(report) = report.filter(|report| report.fsync_ms >= speed::SLOW_MS) {
                ctx.rt.liveness.long_fsyncs.insert(node, Duration::from_millis(report.fsync_ms.into()));
            }
        }
        ctx.rt.liveness.are_most_disks_slow = self.speed.is_shared();
        let is_slow = self.speed.is_slow();
        if !self.is_stopping && is_slow != ctx.rt.liveness.is_slow(self.node) {
            set_slow(ctx, self.node, is_slow);
            let reason = self.describe_slowness(ctx).filter(|_| is_slow);
            let event = reason.map_or(HealthLogEvent::NoLongerSlow, |reason| HealthLogEvent::Slow { reason });
            ctx.log(LogEvent::Health(event));
            self.send_heartbeats(ctx);
        }
    }

    fn send_heartbeats(&self, ctx: &mut Context) {
        for (node, _) in self.connected() {
            self.send_heartbeat(ctx, *node);
        }
    }

    fn send_heartbeat(&self, ctx: &mut Context, to: NodeId) {
        let echo = self.peers.get(&to).map(|peer| peer.heartbeat.sent_at).unwrap_or_default();
        let heartbeat = Heartbeat { sent_at: ctx.rt.now, echo, ..self.local.clone() };
        let mut speed = self.speed.report();
        if self.is_stopping {
            speed = Some(DiskSpeed { fsync_ms: speed.map_or(0, |speed| speed.fsync_ms), is_slow: true });
        }
        let messages = [
            Some(Message::Heartbeat(heartbeat)),
            speed.map(Message::DiskSpeed),
            ctx.rt.liveness.has_audited_replicas.then_some(Message::ReplicasAudited),
        ];
        ctx.rt.out.extend(messages.into_iter().flatten().map(|message| Action::Send { to, message }));
    }

    fn next_heartbeat(&mut self, ctx: &Context) -> Heartbeat {
        let healthy = Heartbeat {
            full: nodes::is_full(&ctx.rt, self.node),
            leaderless: !ctx.raft.has_cluster_leader(),
            ..Heartbeat::default()
        };
        if let Some(version) = ctx.meta.left_behind() {
            let fault = format!("{LEFT_BEHIND} {}", version.0);
            return Heartbeat { withdrawn: true, fault: Some(fault), ..healthy };
        }
        let raft_log_failed = ctx.raft.has_log_failed();
        let [log_dir, raft_dir] = &ctx.rt.config.directories;
        let stopped = || format!("the Raft log in {raft_dir} stopped after a failed write");
        let raft = self.volumes.fault(Volume::Raft, raft_dir).or_else(|| raft_log_failed.then(stopped));
        let vote = if raft.is_none() { KEEPS_VOTE } else { "" };
        let faults: Vec<String> = self.volumes.fault(Volume::Log, log_dir).into_iter().chain(raft).collect();
        let now = self.ticks;
        let mut fault = self.local.fault.clone();
        if !faults.is_empty() {
            self.fault_ticks = Some((self.fault_ticks.map_or(now, |(first, _)| first), now));
            let chars_max = (Heartbeat::FAULT_BYTES_MAX - vote.len()) / 4;
            fault = Some(faults.join("; ").chars().take(chars_max).chain(vote.chars()).collect());
        }
        self.fault_ticks.take_if(|(_, latest)| now - *latest >= RECOVERY_TICKS);
        let Some((first, _)) = self.fault_ticks else { return healthy };
        // A node whose store has not started serves nothing, however few others there are.
        let has_no_store = matches!(ctx.rt.phase, Phase::Recovering { replicas: None, .. });
        let is_dispensable =
            self.can_others_take_over(&ctx.meta) || (has_no_store && self.connected().count() > 0);
        let withdrawn = now - first >= WITHDRAW_TICKS && is_dispensable;
        Heartbeat { withdrawn, raft_log_failed, fault, ..healthy }
    }

    /// Withdrawing helps only if enough nodes remain. Otherwise, for example when every Raft volume is full,
    /// it would only end the reads and appends that still work.
    fn can_others_take_over(&self, meta: &Catalog) -> bool {
        // A node that is still recovering does not know the registered nodes.
        let nodes = meta.cluster().nodes().count().max(self.connected().count() + 1);
        let sick = 1 + self.connected().filter(|(_, peer)| peer.heartbeat.fault.is_some()).count();
        nodes - sick >= sick.max(2)
    }

    /// The storage fault that `node` reports, if it is this node or a connected one.
    pub(crate) fn fault_of(&self, node: NodeId) -> Option<&str> {
        self.heartbeat_of(node)?.fault.as_deref()
    }

    pub(crate) fn heartbeat_of(&self, node: NodeId) -> Option<&Heartbeat> {
        if node == self.node { Some(&self.local) } else { self.heartbeat(node) }
    }
}

/// Whether the sender exchanges Raft messages.
fn votes(heartbeat: &Heartbeat) -> bool {
    !heartbeat.withdrawn || heartbeat.fault.as_ref().is_some_and(|fault| fault.ends_with(KEEPS_VOTE))
}

fn set_slow(ctx: &mut Context, node: NodeId, is_slow: bool) {
    if ctx.rt.liveness.set_slow(node, is_slow, ctx.rt.now) && is_slow {
        ctx.emit(InternalEvent::NodeBecameSlow);
    }
}

pub(crate) fn silence() -> String {
    format!("the node is connected, but its core has sent nothing for over {} s", STALL_TIMEOUT.as_secs())
}
