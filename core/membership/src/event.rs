//! The inputs and outputs of the membership state machine.

use std::sync::Arc;

use bytes::Bytes;
use types::{Incarnation, Instant, NodeId};

use crate::address::Address;
use crate::digest::Digest;

/// An input to the state machine.
#[derive(Clone, Debug)]
pub enum Event {
    /// Starts probing and discovery. Send it once. Earlier events are stored (seeds, digest) or ignored
    /// (packets).
    Start,
    /// A complete datagram, validated before use. Its source address is not needed, because replies go to the
    /// address that the sender advertises.
    Packet(Bytes),
    /// The time of the last [`Action::WakeAt`] has arrived. An early, late or duplicate timer is harmless.
    Timer,
    /// Updates this node's digest.
    SetDigest(Digest),
    /// Replaces the seed addresses. The list is truncated to [`types::limits::MEMBER_SEEDS_MAX`].
    SetSeeds(Vec<Address>),
    /// The node was removed from the cluster, so it can be forgotten soon after it is down.
    Forget(NodeId),
    /// The ceiling requested by [`Action::Reserve`] is now durable.
    Reserved(Incarnation),
    /// Announces that this node is leaving. Nothing is sent afterwards.
    Leave,
}

/// An effect for the caller to perform. Actions must be performed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a datagram. Loss, duplication and reordering are tolerated.
    Send {
        to: Address,
        /// At most [`types::limits::MEMBER_PACKET_BYTES_MAX`].
        bytes: Bytes,
    },
    /// Deliver an [`Event::Timer`] at this time. Replaces any earlier request.
    WakeAt(Instant),
    /// A member was discovered, or its state changed.
    Changed(MemberView),
    /// The member was removed from the member table.
    Forgotten(NodeId),
    /// Persist this incarnation ceiling, then deliver [`Event::Reserved`]. If that fails, the node must stop.
    Reserve(Incarnation),
    /// This node moved to a higher incarnation, because it was declared dead or its peers remembered a higher
    /// one.
    Renewed(Incarnation),
    /// Two processes claim the same node id. The refused one is notified too. Reported once per pair of
    /// addresses.
    Duplicate {
        node: NodeId,
        /// Address of the process that remains a member.
        kept: Address,
        /// Address of the process that is refused.
        refused: Address,
    },
    /// Another process has this node id, with a higher incarnation or with the same one and an earlier join.
    /// This state machine has stopped, and the process should exit with an error.
    Superseded {
        /// Address of the other process.
        by: Address,
        incarnation: Incarnation,
    },
}

/// A member's status as seen by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// The member responds to probes.
    Alive,
    /// The member missed a probe and has not refuted the suspicion yet. It must not be treated as dead.
    Suspect,
    /// The member did not refute a suspicion in time, or it left.
    Down,
}

/// This node's view of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    pub node: NodeId,
    /// The display name; empty until the member's digest arrives.
    pub name: Arc<str>,
    pub address: Address,
    /// The member's current incarnation. Never decreases (C-9).
    pub incarnation: Incarnation,
    pub status: Status,
    /// The latest digest of this incarnation, if one has arrived.
    pub digest: Option<Digest>,
}
