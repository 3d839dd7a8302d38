//! Takes nodes that are connected but make no progress out of service.
//!
//! Every core sends its peers a heartbeat. A node whose storage has failed or hangs says so there and
//! *withdraws*. A stuck core can say nothing, so its peers notice the silence. In both cases this module
//! reports the connection as down to the rest of the node. The usual elections, fencing, failover and
//! placement then apply, and a false alarm cannot lose data. The connection stays open for heartbeats.
//!
//! Time is counted in ticks, so that a paused or starved process blames neither its disk nor its peers.

mod space;
mod volumes;

use std::collections::BTreeMap;
use std::time::Duration;

use peer::Message;
use peer::message::Heartbeat;
use storage::disk::{Completion, ErrorKind};
use types::{NodeId, VnodeId};

use self::volumes::Volumes;
use super::{Node, STORE_TICK};
use crate::admin::explain::Cause;
use crate::api::action::{Action, LogEvent};
use crate::api::event::{PeerEvent, Volume};
use crate::mutants::Mutant;

/// How long a peer may be silent, or one disk job may remain the oldest.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const STALL_TICKS: u32 = 40;
const _: () = assert!(STORE_TICK.as_millis() * STALL_TICKS as u128 == STALL_TIMEOUT.as_millis());
const HEARTBEAT_TICKS: u64 = 4;
/// A fault is announced this long before the node withdraws, in time to hear that the others have it too.
const WITHDRAW_TICKS: u64 = 2;
/// How long a fault must be gone, so that a disk that completes a job now and then does not flap.
const RECOVERY_TICKS: u64 = 8;
/// Starts the fault of a node that has stopped applying the metadata.
const LEFT_BEHIND: &str = "its release does not support machine version";

/// A node left or returned to service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthLogEvent {
    /// This node withdrew.
    Withdrew { reason: String },
    /// This node is in service again.
    Returned,
    /// The named peer withdrew or fell silent.
    PeerExcluded { name: String, reason: String },
    /// The named peer is in service again.
    PeerReturned { name: String },
    /// This node started without some vnodes.
    StartedPartially { unloaded: usize },
    /// It now serves the topics of this vnode too.
    VnodeLoaded { vnode: VnodeId },
}

/// The progress of this node and its peers.
#[derive(Debug, Default)]
pub(crate) struct HealthMonitor {
    pub(super) volumes: Volumes,
    /// What this node tells its peers.
    local: Heartbeat,
    /// Connected and recently connected peers. A stuck core must not escape by reconnecting.
    peers: BTreeMap<NodeId, Peer>,
    ticks: u64,
    /// The first and the latest tick that saw the current fault.
    fault_ticks: Option<(u64, u64)>,
    /// Whether a job on the Raft volume ran out of space, and no I/O error has followed.
    raft_volume_was_full: bool,
    /// [`Node::is_cluster_full`] at the latest tick, for checks that run for every range.
    was_cluster_full: bool,
}

#[derive(Debug, Default)]
struct Peer {
    /// The tick in which the connection closed.
    closed_at: Option<u64>,
    /// Whether the rest of the node was last told that the peer is up.
    is_up: bool,
    was_excluded: bool,
    /// The peer runs an older build, so its silence means nothing.
    lacks_heartbeats: bool,
    silent_ticks: u32,
    heartbeat: Heartbeat,
}

impl Peer {
    fn is_excluded(&self) -> bool {
        self.heartbeat.withdrawn || self.silent_ticks >= STALL_TICKS
    }
}

impl HealthMonitor {
    pub(super) fn on_disk_completed(&mut self, volume: Volume, completion: &Completion) {
        self.volumes.on_completed(volume, completion.job);
        if let (Volume::Raft, Err(error)) = (volume, &completion.result)
            && matches!(error.kind, ErrorKind::Full | ErrorKind::Io | ErrorKind::ReadOnly)
        {
            self.raft_volume_was_full = error.kind == ErrorKind::Full;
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
}

impl Node {
    /// Whether this node has left its work to the others, so that its clients must move to them.
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.health.local.withdrawn
    }

    /// Whether a disk job on `volume` is stuck.
    #[must_use]
    pub fn is_volume_hung(&self, volume: Volume) -> bool {
        self.health.volumes.is_hung(volume)
    }

    /// Names this node's unusable data directories and their faults.
    #[must_use]
    pub fn storage_fault(&self) -> Option<&str> {
        self.health.local.fault.as_deref()
    }

    /// Passes a peer event on, unless the peer or this node is out of service.
    pub(super) fn screen_peer_event(&mut self, node: NodeId, event: PeerEvent) {
        if matches!(event, PeerEvent::Up) {
            self.health.peers.entry(node).or_default();
            self.ctx
                .out
                .push(Action::Send { to: node, message: Message::Heartbeat(self.health.local.clone()) });
        }
        let Some(peer) = self.health.peers.get_mut(&node) else { return self.on_peer_event(node, event) };
        match event {
            PeerEvent::Up => {
                (peer.closed_at, peer.is_up) = (None, false);
                self.update_peer_service(node);
            }
            PeerEvent::Down => {
                (peer.closed_at, peer.is_up) = (Some(self.health.ticks), false);
                self.on_peer_event(node, event);
            }
            PeerEvent::Message(Message::Heartbeat(heartbeat)) => {
                (peer.heartbeat, peer.silent_ticks, peer.lacks_heartbeats) = (heartbeat, 0, false);
                self.update_peer_service(node);
            }
            PeerEvent::Message(_) | PeerEvent::Request { .. } | PeerEvent::Response { .. } => {
                let is_dropped = match event {
                    PeerEvent::Message(_) => self.health.local.withdrawn || peer.heartbeat.withdrawn,
                    // A returning peer's requests can overtake its heartbeat.
                    PeerEvent::Request { .. } => self.health.local.withdrawn,
                    _ => false,
                };
                if std::mem::take(&mut peer.silent_ticks) >= STALL_TICKS {
                    self.update_peer_service(node);
                }
                if !is_dropped {
                    self.on_peer_event(node, event);
                }
            }
            PeerEvent::RpcFailed { .. } | PeerEvent::StatusChanged { .. } => self.on_peer_event(node, event),
        }
    }

    pub(super) fn on_peer_without_heartbeats(&mut self, node: NodeId) {
        let Some(peer) = self.health.peers.get_mut(&node) else { return };
        (peer.heartbeat, peer.silent_ticks, peer.lacks_heartbeats) = (Heartbeat::default(), 0, true);
        self.update_peer_service(node);
    }

    /// Tells the rest of the node if a peer has left or entered service.
    fn update_peer_service(&mut self, node: NodeId) {
        let Some(peer) = self.health.peers.get_mut(&node) else { return };
        let is_excluded = peer.is_excluded();
        let is_up = peer.closed_at.is_none() && !is_excluded && !self.health.local.withdrawn;
        let was_up = std::mem::replace(&mut peer.is_up, is_up);
        if std::mem::replace(&mut peer.was_excluded, is_excluded) != is_excluded {
            let reason = peer.heartbeat.fault.clone().unwrap_or_else(silence);
            let name = self.lookup_node_name(node).map_or_else(|| node.to_string(), str::to_owned);
            self.ctx.liveness.set_excluded(node, is_excluded.then_some(self.ctx.now));
            self.ctx.log(LogEvent::Health(if is_excluded {
                HealthLogEvent::PeerExcluded { name, reason }
            } else {
                HealthLogEvent::PeerReturned { name }
            }));
        }
        if was_up != is_up {
            self.on_peer_event(node, if is_up { PeerEvent::Up } else { PeerEvent::Down });
        }
    }

    /// Judges this node and its peers, and sends the heartbeats that are due. Runs every [`STORE_TICK`].
    pub(super) fn tick_health(&mut self) {
        if self.ctx.config.has_mutant(Mutant::TrustConnected) {
            return;
        }
        self.health.ticks += 1;
        self.health.volumes.tick();
        self.health.was_cluster_full = self.is_cluster_full();
        let (local, ticks) = (self.next_heartbeat(), self.health.ticks);
        if local.withdrawn != self.is_withdrawn() {
            let reason = local.fault.clone().filter(|_| local.withdrawn);
            let event = reason.map_or(HealthLogEvent::Returned, |reason| HealthLogEvent::Withdrew { reason });
            self.ctx.log(LogEvent::Health(event));
        }
        if local != self.health.local || ticks.is_multiple_of(HEARTBEAT_TICKS) {
            for (to, _) in self.health.connected() {
                self.ctx.out.push(Action::Send { to: *to, message: Message::Heartbeat(local.clone()) });
            }
        }
        self.health.local = local;
        self.health.peers.retain(|_, peer| {
            let is_expected = peer.closed_at.is_none() && !peer.lacks_heartbeats;
            peer.silent_ticks = peer.silent_ticks.saturating_add(is_expected.into());
            peer.closed_at.is_none_or(|at| ticks - at < u64::from(STALL_TICKS))
        });
        for node in self.health.peers.keys().copied().collect::<Vec<_>>() {
            self.update_peer_service(node);
        }
    }

    fn next_heartbeat(&mut self) -> Heartbeat {
        let healthy = Heartbeat {
            full: self.is_out_of_space(),
            leaderless: !self.has_cluster_leader(),
            ..Heartbeat::default()
        };
        if let Some(version) = self.ctx.meta.left_behind() {
            let fault = format!("{LEFT_BEHIND} {}", version.0);
            return Heartbeat { withdrawn: true, fault: Some(fault), ..healthy };
        }
        let (raft_log_failed, health) = (self.has_raft_log_failed(), &mut self.health);
        let [log_dir, raft_dir] = &self.ctx.config.directories;
        let stopped = || format!("the Raft log in {raft_dir} stopped after a failed write");
        let raft = health.volumes.fault(Volume::Raft, raft_dir).or_else(|| raft_log_failed.then(stopped));
        let faults: Vec<String> =
            health.volumes.fault(Volume::Log, log_dir).into_iter().chain(raft).collect();
        let (now, mut fault) = (health.ticks, health.local.fault.clone());
        if !faults.is_empty() {
            health.fault_ticks = Some((health.fault_ticks.map_or(now, |(first, _)| first), now));
            fault = Some(faults.join("; ").chars().take(Heartbeat::FAULT_BYTES_MAX / 4).collect());
        }
        health.fault_ticks.take_if(|(_, latest)| now - *latest >= RECOVERY_TICKS);
        let Some((first, _)) = health.fault_ticks else { return healthy };
        let withdrawn = now - first >= WITHDRAW_TICKS && self.can_others_take_over();
        Heartbeat { withdrawn, raft_log_failed, fault, ..healthy }
    }

    /// Withdrawing helps only if enough nodes remain. Otherwise, for example when every Raft volume is full,
    /// it would only end the reads and appends that still work.
    fn can_others_take_over(&self) -> bool {
        // A node that is still recovering does not know the registered nodes.
        let nodes = self.ctx.meta.cluster().nodes().count().max(self.health.connected().count() + 1);
        let sick = 1 + self.health.connected().filter(|(_, peer)| peer.heartbeat.fault.is_some()).count();
        nodes - sick >= sick.max(2)
    }

    /// The storage fault that `node` reports, if it is this node or a connected one.
    pub(crate) fn fault_of(&self, node: NodeId) -> Option<&str> {
        self.heartbeat_of(node)?.fault.as_deref()
    }

    fn heartbeat_of(&self, node: NodeId) -> Option<&Heartbeat> {
        if node == self.ctx.config.node { Some(&self.health.local) } else { self.health.heartbeat(node) }
    }

    /// Explains a node that is connected but has a storage fault or a stuck core.
    pub(crate) fn sickness(&self, node: NodeId) -> Option<Cause> {
        let heartbeat = self.heartbeat_of(node)?;
        let since = self.ctx.liveness.dead_since(node).map(|since| self.ctx.now.since(since));
        let Some(fault) = &heartbeat.fault else {
            let next = "restart the node if it does not return; the others treat it as dead";
            let cause = || Cause::stalled("unresponsive", silence(), next).since(since);
            return self.health.is_excluded(node).then(cause);
        };
        let next = if fault.starts_with(LEFT_BEHIND) {
            "restart the node on the release that the others run"
        } else if heartbeat.raft_log_failed {
            "repair the volume or free space on it, then restart the node"
        } else {
            "check the volume; a hang clears by itself, but after an I/O error or removed files, repair or \
             replace the directory and restart the node"
        };
        let cause = if heartbeat.withdrawn {
            Cause::stalled("withdrawn", format!("the node has withdrawn from the cluster: {fault}"), next)
        } else if heartbeat.raft_log_failed {
            Cause::stalled("raft_log_failed", fault, next)
        } else {
            Cause::stalled("directory_unusable", fault, next)
        };
        Some(cause.since(since))
    }
}

fn silence() -> String {
    format!("the node is connected, but its core has sent nothing for over {} s", STALL_TIMEOUT.as_secs())
}
