//! Keeps removed nodes out of a recovered cluster.
//!
//! Members that were declared lost and return after all are a majority of their old Raft group. They would
//! elect a second leader, which could acknowledge commits and delete replicas. Nothing from them may reach this
//! node, and they are instructed to stop.

use peer::Message;
use types::NodeId;
use types::collections::SortedSet;

use super::Recovery;
use crate::api::action::{Action, StopReason};
use crate::api::event::PeerEvent;
use crate::context::Context;
use crate::metadata::forced;

/// Both sets describe current connections.
#[derive(Debug, Default)]
pub(super) struct Fence {
    /// Peers that were registered while connected. After an ordinary removal they may hand over their work.
    members: SortedSet<NodeId>,
    expelled: SortedSet<NodeId>,
}

impl Recovery {
    /// Returns what the rest of the node learns from a peer event.
    pub(crate) fn screen(&mut self, ctx: &mut Context, node: NodeId, event: PeerEvent) -> Option<PeerEvent> {
        let Fence { members, expelled } = &mut self.fence;
        let cluster = ctx.meta.cluster();
        match event {
            PeerEvent::Up | PeerEvent::Down => _ = (members.remove(&node), expelled.remove(&node)),
            PeerEvent::Message(Message::Heartbeat(_)) if ctx.meta.is_cluster_recovered() => {
                members.extend(cluster.node(node).map(|_| node));
            }
            _ => {}
        }
        match event {
            PeerEvent::Down | PeerEvent::RpcFailed { .. } | PeerEvent::StatusChanged { .. } => Some(event),
            _ if cluster.is_node_removed(node)
                && !members.contains(&node)
                && forced::was_forced(&ctx.meta) =>
            {
                expelled.insert(node).then(|| {
                    ctx.rt.out.push(Action::Send { to: node, message: Message::Expelled });
                    PeerEvent::Down
                })
            }
            PeerEvent::Message(Message::Expelled) => {
                ctx.rt.stop(StopReason::Expelled);
                None
            }
            _ => Some(event),
        }
    }
}
