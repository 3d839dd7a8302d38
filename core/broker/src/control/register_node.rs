//! Registers this node in the cluster metadata and creates the initial ring.
//!
//! The bootstrapping node adds itself and seeds the ring. Any other node proposes its registration to the
//! cluster Raft leader; the peer handshake has already authenticated it. Whenever its entry differs from its
//! configuration, a node updates the entry under its current incarnation.

use bytes::Bytes;
use metadata::cluster::{AddNode, Command, Node as NodeEntry, NodeState, SetNode};
use types::{NodeId, VnodeId};

use super::ControlProposal;
use crate::api::action::{Action, LogEvent, RegistrationConflict};
use crate::api::config::{BootstrapMode, NodeIdentity};
use crate::metadata::CLUSTER;
use crate::mutants::Mutant;
use crate::node::Node;
use crate::node::cluster_events;

impl Node {
    /// Proposes the next registration step, unless one is in flight.
    pub(super) fn register_local_node(&mut self) {
        if self.control.register_in_flight {
            return;
        }
        if let Some(command) = self.next_registration_command() {
            self.control.register_in_flight = true;
            self.ctx
                .propose_cluster(&command, cluster_events::Continuation::Control(ControlProposal::Register));
        }
    }

    /// Logs each new conflict between this node and the node list. Only an operator can resolve one.
    pub(super) fn report_registration_conflict(&mut self) {
        let conflict = self.registration_conflict();
        if conflict.is_some() && conflict != self.control.registration_conflict {
            self.ctx.out.extend(
                conflict.clone().map(|conflict| Action::Log(LogEvent::RegistrationConflict(conflict))),
            );
        }
        self.control.registration_conflict = conflict;
    }

    fn registration_conflict(&self) -> Option<RegistrationConflict> {
        let (node, local, state) = (self.ctx.config.node, &self.ctx.config.identity, self.ctx.meta.cluster());
        if state.is_node_removed(node) {
            return Some(RegistrationConflict::Removed);
        }
        match state.node(node) {
            Some(entry) if entry.name.as_str() == &*local.name => None,
            Some(entry) => Some(RegistrationConflict::Renamed { registered: entry.name.as_str().to_owned() }),
            None => state.node_by_name(&local.name).map(|(by, _)| RegistrationConflict::NameTaken { by }),
        }
    }

    fn next_registration_command(&self) -> Option<Command> {
        let (node, local) = (self.ctx.config.node, &self.ctx.config.identity);
        let state = self.ctx.meta.cluster();
        if state.is_node_removed(node) {
            return None;
        }
        let Some(entry) = state.node(node) else {
            return Some(Command::AddNode(AddNode {
                node,
                name: bytes(&local.name),
                peer: bytes(&local.peer),
                expected: state.nodes_revision(),
            }));
        };
        let flags = super::advertised::flags(&self.ctx.config);
        let has_flags = entry.flags.iter().map(|flag| flag.as_str()).eq(flags.iter().map(String::as_str));
        if !(has_flags && entry_matches(entry, local)) && local.incarnation >= entry.incarnation {
            let stale =
                entry.attributes.iter().filter(|_| self.ctx.config.has_mutant(Mutant::KeepAttributes));
            let attributes = stale.chain(&local.attributes);
            let attributes = attributes.map(|(key, value)| (bytes(key), bytes(value)));
            return Some(Command::SetNode(SetNode {
                node,
                incarnation: local.incarnation,
                peer: bytes(&local.peer),
                client: local.client.as_deref().map(bytes),
                attributes: attributes.collect(),
                flags: flags.iter().map(|flag| bytes(flag)).collect(),
            }));
        }
        let needs_ring = self.ctx.meta.leads(CLUSTER) && state.topology().is_none();
        let BootstrapMode::Create { vnodes } = self.ctx.config.bootstrap else { return None };
        let active = entry.state == NodeState::Active;
        (needs_ring && active).then(|| {
            let count = usize::try_from(vnodes.max(1)).unwrap_or(usize::MAX);
            Command::SeedRing { placements: vec![vec![node]; count] }
        })
    }

    /// Creates the Raft groups of the initial vnodes on the bootstrapping node, and of a joining vnode on
    /// each of its members. A node never recreates a group that it has been a member of.
    pub(super) fn create_new_vnode_groups(&mut self) {
        let node = self.ctx.config.node;
        let Some(topology) = self.ctx.meta.cluster().topology() else { return };
        let bootstraps = matches!(self.ctx.config.bootstrap, BootstrapMode::Create { .. });
        // Only at version 0. Later, a vnode placed on this node alone already has a history on other nodes.
        let initial = topology.placements.iter().filter(|_| bootstraps && topology.version == 0);
        let initial = initial.map(|(vnode, nodes)| (*vnode, &nodes[..]));
        let placed = initial.chain(topology.joining_vnode()).filter(|(_, nodes)| nodes.contains(&node));
        let missing: Vec<(VnodeId, Vec<NodeId>)> = placed
            .filter(|(vnode, _)| !self.ctx.meta.hosts_group(*vnode))
            .map(|(vnode, nodes)| (vnode, nodes.to_vec()))
            .collect();
        for (vnode, nodes) in missing {
            self.ctx.create_raft_group(vnode, &nodes);
        }
    }
}

/// Whether the node list entry matches the node's configuration.
fn entry_matches(entry: &NodeEntry, local: &NodeIdentity) -> bool {
    let attributes = || local.attributes.iter().map(|(key, value)| (&**key, &**value));
    entry.incarnation == local.incarnation
        && entry.state != NodeState::Joining
        && entry.peer.as_str() == &*local.peer
        && entry.client.as_ref().map(|client| client.as_str()) == local.client.as_deref()
        && entry.attributes.iter().map(|(key, value)| (&**key, &**value)).eq(attributes())
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
