//! Registers this node in the cluster metadata and creates the initial ring.
//!
//! The bootstrapping node adds itself and seeds the ring. Any other node proposes its registration to the
//! cluster Raft leader; the peer handshake has already authenticated it. Whenever its entry differs from its
//! configuration, a node updates the entry under its current incarnation.

use bytes::Bytes;
use metadata::cluster::{AddNode, Command, Node as NodeEntry, NodeState, SetNode};
use types::{NodeId, VnodeId};

use crate::api::action::{LogEvent, RegistrationConflict};
use crate::api::config::{BootstrapMode, NodeIdentity};
use crate::context::Context;
use crate::metadata::{CLUSTER, FIRST_VNODE, brokers};
use crate::runtime::tags::control::ControlClusterProposal;

/// Whether the cluster metadata lists this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registration {
    /// The node is an active or draining member.
    Member,
    /// The node has not loaded the cluster metadata, or has not finished joining.
    Pending,
    /// The node cannot join, because node `by` is registered under its name.
    NameTaken { by: NodeId },
    /// Another node has the Kafka broker id that this node asks for.
    BrokerIdTaken { by: NodeId },
    /// This node asks for another Kafka broker id than the one that it joined with.
    BrokerIdChanged { registered: i32 },
    /// The node was permanently removed.
    Removed,
}

#[derive(Debug, Default)]
pub(super) struct Registrar {
    in_flight: bool,
    /// The conflict between this node and the node list found by the last pass.
    conflict: Option<RegistrationConflict>,
}

impl Registrar {
    /// Proposes the next step, and logs each new conflict. Only an operator can resolve one.
    pub(super) fn reconcile(&mut self, ctx: &mut Context) {
        if !self.in_flight
            && let Some(command) = next_registration_command(ctx)
        {
            self.in_flight = true;
            ctx.propose_cluster(&command, ControlClusterProposal::Register);
        }
        let before = std::mem::replace(&mut self.conflict, registration_conflict(ctx));
        if let Some(conflict) = self.conflict.clone().filter(|_| self.conflict != before) {
            ctx.log(LogEvent::RegistrationConflict(conflict));
        }
    }

    pub(super) fn on_result(&mut self) {
        self.in_flight = false;
    }
}

/// This node's registration, according to its local metadata.
pub(crate) fn registration(ctx: &Context) -> Registration {
    let config = &ctx.rt.config;
    let state = ctx.meta.cluster();
    if state.is_node_removed(config.node) {
        return Registration::Removed;
    }
    if let Some(wanted) = config.kafka.broker_id
        && let Some(registered) = state.broker_id(config.node)
        && registered != wanted
    {
        return Registration::BrokerIdChanged { registered };
    }
    match state.node(config.node).map(|entry| entry.state) {
        Some(NodeState::Active | NodeState::Draining) => Registration::Member,
        // An older state may list the node that this one replaced. A removal, in contrast, is final.
        None if ctx.meta.is_cluster_recovered() => {
            if let Some((by, _)) = state.node_by_name(&config.identity.name) {
                return Registration::NameTaken { by };
            }
            let holder = config.kafka.broker_id.and_then(|id| state.node_of_broker(id));
            holder.map_or(Registration::Pending, |by| Registration::BrokerIdTaken { by })
        }
        Some(NodeState::Joining) | None => Registration::Pending,
    }
}

fn registration_conflict(ctx: &Context) -> Option<RegistrationConflict> {
    match registration(ctx) {
        Registration::Removed => Some(RegistrationConflict::Removed),
        Registration::NameTaken { by } => Some(RegistrationConflict::NameTaken { by }),
        Registration::BrokerIdTaken { by } => Some(RegistrationConflict::BrokerIdTaken { by }),
        Registration::BrokerIdChanged { registered } => {
            Some(RegistrationConflict::BrokerIdChanged { registered })
        }
        Registration::Member | Registration::Pending => {
            let name = ctx.meta.cluster().node(ctx.rt.config.node)?.name.as_str();
            let is_renamed = name != &*ctx.rt.config.identity.name;
            is_renamed.then(|| RegistrationConflict::Renamed { registered: name.to_owned() })
        }
    }
}

fn next_registration_command(ctx: &Context) -> Option<Command> {
    let node = ctx.rt.config.node;
    let local = &ctx.rt.config.identity;
    let state = ctx.meta.cluster();
    if state.is_node_removed(node) {
        return None;
    }
    let Some(entry) = state.node(node) else {
        return Some(Command::AddNode(AddNode {
            node,
            name: bytes(&local.name),
            peer: bytes(&local.peer),
            expected: state.nodes_revision(),
            broker_id: ctx.rt.config.kafka.broker_id.map(i32::cast_unsigned),
        }));
    };
    let flags = super::advertised::flags(&ctx.rt.config);
    let has_flags = entry.flags.iter().map(|flag| flag.as_str()).eq(flags.iter().map(String::as_str));
    if !(has_flags && entry_matches(entry, local)) && local.incarnation >= entry.incarnation {
        let attributes = local.attributes.iter().map(|(key, value)| (bytes(key), bytes(value)));
        return Some(Command::SetNode(SetNode {
            node,
            incarnation: local.incarnation,
            peer: bytes(&local.peer),
            client: local.client.as_deref().map(bytes),
            attributes: attributes.collect(),
            flags: flags.iter().map(|flag| bytes(flag)).collect(),
        }));
    }
    if let Some(declaration) = ctx.meta.settings().missing_declaration(ctx.meta.cluster()) {
        return Some(declaration);
    }
    let addresses = brokers::addresses_of(&ctx.rt.config.kafka);
    let incarnation = local.incarnation;
    if incarnation >= entry.incarnation && state.kafka_addresses(node).is_some_and(|old| *old != addresses) {
        return Some(Command::SetKafkaAddresses { node, incarnation, addresses });
    }
    // No node serves without a ring, so it comes after the versions and the format. A ring at a lower version
    // would also look like a cluster whose upgrade was never finalized.
    let version = state.version().min(ctx.meta.vnode_state(FIRST_VNODE).version());
    let has_version = version >= super::upgrade::initial_version(&ctx.rt.config);
    let needs_ring = ctx.raft.leads(CLUSTER) && state.topology().is_none() && has_version;
    let BootstrapMode::Create { vnodes } = ctx.rt.config.bootstrap else { return None };
    let active = entry.state == NodeState::Active;
    (needs_ring && active).then(|| {
        let count = usize::try_from(vnodes.max(1)).unwrap_or(usize::MAX);
        super::upgrade::initial_flag(ctx).unwrap_or(Command::SeedRing { placements: vec![vec![node]; count] })
    })
}

/// Creates the Raft groups of the initial vnodes on the bootstrapping node, and of a joining vnode on
/// each of its members. A node never recreates a group that it has been a member of.
pub(super) fn create_new_vnode_groups(ctx: &mut Context) {
    let node = ctx.rt.config.node;
    let Some(topology) = ctx.meta.cluster().topology() else { return };
    let bootstraps = matches!(ctx.rt.config.bootstrap, BootstrapMode::Create { .. });
    // Only at version 0. Later, a vnode placed on this node alone already has a history on other nodes.
    let initial = topology.placements.iter().filter(|_| bootstraps && topology.version == 0);
    let initial = initial.map(|(vnode, nodes)| (*vnode, &nodes[..]));
    let placed = initial.chain(topology.joining_vnode()).filter(|(_, nodes)| nodes.contains(&node));
    let missing: Vec<(VnodeId, Vec<NodeId>)> = placed
        .filter(|(vnode, _)| !ctx.raft.hosts_group(*vnode))
        .map(|(vnode, nodes)| (vnode, nodes.to_vec()))
        .collect();
    for (vnode, nodes) in missing {
        ctx.raft.create_raft_group(&mut ctx.rt, vnode, &nodes);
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
