//! Decides how often each peer gets a heartbeat, and which links must stay fast without traffic of their own.
//!
//! Most pairs of nodes in a large cluster have nothing to do with each other. Every change of a heartbeat is sent at
//! once anyway, so theirs only have to show that the core runs.

use ::metadata::machine::Version;
use peer::message::{Heartbeat, Revocations};
use types::collections::SortedSet;
use types::{NodeId, VnodeId, limits};

use super::{Health, TICK};
use crate::api::action::Action;
use crate::context::Context;

const HEARTBEAT_TICKS: u64 = 4;
const IDLE_HEARTBEAT_TICKS: u64 = limits::PEER_IDLE_HEARTBEAT_MS / TICK.as_millis() as u64;
/// How long heartbeats stay frequent after their reason has gone.
const LINGER_TICKS: u64 = 5 * HEARTBEAT_TICKS;

/// The ticks that matter for one peer.
#[derive(Debug, Default)]
pub(super) struct Pace {
    frequent_until: u64,
    next_watch: u64,
}

impl Pace {
    /// Whether an unchanged heartbeat goes out in this tick.
    pub(super) fn is_due(&self, tick: u64) -> bool {
        tick.is_multiple_of(if tick < self.frequent_until { HEARTBEAT_TICKS } else { IDLE_HEARTBEAT_TICKS })
    }
}

impl Health {
    pub(super) fn set_paces(&mut self, ctx: &mut Context) {
        let failover_starters = take_failover_starters(ctx);
        // A node of release 0.5 would not report a silent peer to the nodes whose links to that peer are quiet.
        let watches_all = ctx.meta.cluster().version() < Version::RELEASE_0_6;
        let has_news = is_unusual(&self.local) || self.speed.matters_to_peers();
        for (node, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.closed_at.is_none()) {
            let is_watched = watches_all || failover_starters.contains(node);
            if is_watched && self.ticks >= peer.pace.next_watch {
                peer.pace.next_watch = self.ticks + HEARTBEAT_TICKS;
                ctx.rt.out.push(Action::WatchPeer(*node));
            }
            if is_watched || has_news || !peer.is_up || is_unusual(&peer.heartbeat) {
                peer.pace.frequent_until = self.ticks + LINGER_TICKS;
            }
        }
    }
}

/// A report of revocations counts only if it echoes a recent heartbeat, so both ends must send often.
fn is_unusual(heartbeat: &Heartbeat) -> bool {
    heartbeat.fault.is_some() || heartbeat.revocations != Revocations::default()
}

/// The nodes that would have to fail over the ranges to which this node has appended since the last tick. A non-member
/// does not learn of a vnode's elections, so these are all its members.
fn take_failover_starters(ctx: &mut Context) -> SortedSet<NodeId> {
    let topics = std::mem::take(&mut ctx.rt.liveness.written_topics);
    let vnodes: SortedSet<VnodeId> =
        topics.into_iter().filter_map(|topic| ctx.meta.owner_of(topic)).collect();
    let mut nodes = SortedSet::new();
    for vnode in vnodes {
        nodes.extend(ctx.meta.placement(vnode).iter().copied());
        nodes.extend(ctx.raft.leader(vnode));
    }
    nodes
}
