//! What a world supplies to the driver: its queue and machines, its delays, and its reactions to what a node does.
//!
//! By default, an action that a world cannot have caused is a violation, and an observer does nothing.

use std::sync::Arc;

use broker::{
    Actions, Event, Fetched, LogEvent, PeerEvent, Priority, Reply, RequestId, StopReason, TraceEvent, Volume,
};
use bytes::Bytes;
use peer::Message;
use storage::disk::DiskJob;
use types::{NodeId, WallTime};
use wire::Reason;

use super::peer_link::LinkId;
use super::{DriverEvent, Machine};
use crate::harness::Clock;
use crate::invariants::{Violation, ensure};

pub(crate) trait Host: Sized {
    type Event: From<DriverEvent>;
    type NodeState;
    type ProcessState;

    /// The least time that a disk takes to notice a job or to make a step.
    const DISK_MICROS_MIN: u64 = 1;
    /// Whether a node may ask for connections to peers.
    const HAS_PEERS: bool = false;
    /// Whether the workload makes a node publish its quotas.
    const CHANGES_QUOTAS: bool = false;
    /// Whether the workload makes a node renew or revoke sessions, or limit connections.
    const CHANGES_SESSIONS: bool = false;

    fn event_queue(&mut self) -> &mut Clock<Self::Event>;

    fn machine(&mut self, id: NodeId) -> Option<&mut Machine<Self::NodeState, Self::ProcessState>>;

    /// Feeds an event to a node, and decides when its event batch ends.
    fn step_node(&mut self, id: NodeId, event: Event) -> Result<(), Violation>;

    /// How long a task takes. Each has its own delay, so they finish in any order.
    fn task_micros(&mut self, priority: Priority) -> u64;

    /// `traces` are those of the step that replied, if the node records them.
    fn replied(
        &mut self,
        id: NodeId,
        request: RequestId,
        reply: Reply,
        traces: &[TraceEvent],
    ) -> Result<(), Violation>;

    /// The time to tell a node whose own clock shows `own`, and any change in the status of its clock.
    fn read_wall_clock(&mut self, _id: NodeId, own: WallTime) -> (WallTime, Option<Event>) {
        (own, None)
    }

    /// Sees the actions of one step before any is performed, and may reorder them.
    fn before_actions(&mut self, _id: NodeId, _actions: &mut Actions) -> Result<(), Violation> {
        Ok(())
    }

    fn after_actions(&mut self, _id: NodeId) -> Result<(), Violation> {
        Ok(())
    }

    fn before_disk_job(&mut self, _volume: Volume, _job: &DiskJob) -> Result<(), Violation> {
        Ok(())
    }

    fn set_timer(&mut self, _id: NodeId, _micros_ahead: u64) -> Result<(), Violation> {
        Ok(())
    }

    fn became_ready(&mut self, _id: NodeId) -> Result<(), Violation> {
        Ok(())
    }

    /// Fails unless an injected fault explains that the node stops.
    fn stopped(&mut self, id: NodeId, reason: &StopReason) -> Result<(), Violation> {
        check_stop(id, reason, false)
    }

    fn logged(&mut self, _id: NodeId, _event: LogEvent) -> Result<(), Violation> {
        Ok(())
    }

    fn seeded_user(&mut self, _user: Arc<str>) -> Result<(), Violation> {
        Ok(())
    }

    fn pushed(&mut self, _stream: RequestId, _fetched: Fetched) -> Result<(), Violation> {
        unexpected("a node pushed records without a stream")
    }

    fn ended_stream(&mut self, _stream: RequestId, _reason: Reason) -> Result<(), Violation> {
        unexpected("a node ended a stream that was never opened")
    }

    fn redirected(&mut self, _: broker::ConnectionId) {}

    fn asked_for_input(&mut self, _: broker::ConnectionId, _before: types::Instant) -> Result<(), Violation> {
        unexpected("a node asked for the input of a Kafka connection that was never opened")
    }

    fn requested_object(
        &mut self,
        _id: NodeId,
        _number: u64,
        _request: archive::Request,
    ) -> Result<(), Violation> {
        unexpected("a node without a location used one")
    }

    fn completed_handoff(&mut self, _id: NodeId) -> Result<(), Violation> {
        unexpected("a node left without a shutdown request")
    }

    fn suspended(&mut self, _id: NodeId) -> Result<(), Violation> {
        unexpected("a node suspended service without an upgrade")
    }

    fn raised_format(&mut self, _id: NodeId, _format: u16) -> Result<(), Violation> {
        unexpected("a node raised its format without an upgrade")
    }

    /// Sees every message, request and response that a node sends, and returns what its link gets. A Raft message
    /// whose envelopes have all been removed is lost.
    fn check_message(&mut self, _from: NodeId, _to: NodeId, _message: Message) -> Result<Message, Violation> {
        unexpected("a single node tried to contact a peer")
    }

    /// A request has reached a node, whose core may be paused.
    fn request_arrived(&mut self, _id: NodeId, _message: &Message) {}

    /// A node responded after the connection of the request had closed.
    fn responded_too_late(&mut self, _to: NodeId, _message: Message) {}

    /// Carries whole frames to the other end of a link, as [`DriverEvent::Deliver`], or loses them.
    fn carry_frames(&mut self, _sender: LinkId, _frames: Bytes) {
        unreachable!("a world that opens links carries their frames");
    }

    fn closed_link(&mut self, _link: LinkId) {}

    /// Returns what a core gets of an event of its link to `peer`.
    fn filter_peer_event(&mut self, _id: NodeId, _peer: NodeId, event: PeerEvent) -> Option<PeerEvent> {
        Some(event)
    }
}

pub(crate) fn check_stop(id: NodeId, reason: &StopReason, is_explained: bool) -> Result<(), Violation> {
    ensure(is_explained, "START", || format!("node {id} stopped without an injected fault: {reason}"))
}

pub(super) fn unexpected<T>(what: &str) -> Result<T, Violation> {
    Err(Violation::new("REPLY", what))
}
