//! Passes what the nodes do to the clients, the network and the checkers.

use broker::api::maintenance_config::LogEvent as MaintenanceLogEvent;
use broker::{Event, Fetched, LogEvent, PeerEvent, Priority, Reply, RequestId, StopReason, TraceEvent};
use bytes::{Buf, Bytes};
use connection::ClientEvent;
use peer::Message;
use peer::message::{Category, replica};
use rand::RngExt;
use types::{NodeId, VectoredBuf, WallTime};
use wire::Reason;

use super::node::{Node, NodeState, ProcessState};
use super::world::{SimEvent, World};
use crate::driver::peer_link::LinkId;
use crate::driver::{self, Host};
use crate::harness::Clock;
use crate::invariants::{Violation, deletion, delivery, ensure, resources};

impl Host for World {
    type Event = SimEvent;
    type NodeState = NodeState;
    type ProcessState = ProcessState;

    const HAS_PEERS: bool = true;
    const CHANGES_QUOTAS: bool = true;
    const CHANGES_SESSIONS: bool = true;

    fn event_queue(&mut self) -> &mut Clock<SimEvent> {
        &mut self.clock
    }

    fn machine(&mut self, id: NodeId) -> Option<&mut Node> {
        self.nodes.get_mut(&id)
    }

    fn step_node(&mut self, id: NodeId, event: Event) -> Result<(), Violation> {
        let event = self.intercept_clock_event(id, event);
        self.drive_node(id, |node, now, actions| node.step(now, event, actions))
    }

    fn task_micros(&mut self, priority: Priority) -> u64 {
        // Every tiny block or filtered segment takes a task, so most of those are quick, or a read would take seconds.
        let is_frequent = self.options.is_tiered || priority == Priority::Read;
        let is_quick = is_frequent && self.rng.random_bool(0.9);
        1 << self.rng.random_range(0..if is_quick { 12 } else { 19 })
    }

    fn replied(
        &mut self,
        id: NodeId,
        request: RequestId,
        reply: Reply,
        traces: &[TraceEvent],
    ) -> Result<(), Violation> {
        let returned = traces.iter().filter_map(|event| match event {
            TraceEvent::Stored { id: stored_for, batch } if *stored_for == request => Some(*batch),
            _ => None,
        });
        self.records.returned = returned.collect();
        if Self::is_of_kafka_client(request) {
            self.on_kafka_reply(request, reply);
            Ok(())
        } else if Self::is_on_socket(request) {
            self.on_socket_reply(id, request, reply)
        } else if Self::is_of_read_client(request) {
            self.on_read_reply(request, &reply)
        } else {
            self.on_reply(id, request, reply)
        }
    }

    fn read_wall_clock(&mut self, id: NodeId, own: WallTime) -> (WallTime, Option<Event>) {
        self.read_cluster_clock(id).unwrap_or((own, None))
    }

    fn after_actions(&mut self, id: NodeId) -> Result<(), Violation> {
        self.check_feature_flag(id)?;
        self.check_machine_versions(id)?;
        self.check_node(id)?;
        self.check_loaded_groups(id)
    }

    fn set_timer(&mut self, id: NodeId, micros_ahead: u64) -> Result<(), Violation> {
        self.clock.log(|| format!("node {id} wakes at {}", self.clock.now + micros_ahead));
        // A real process of the old build would have exited when it stopped.
        if self.upgrade.runs_old_build(id) && self.process(id).state.needs_restart {
            return Ok(());
        }
        let now = self.clock.now;
        resources::no_busy_loop(id, now, micros_ahead, &mut self.process(id).state.immediate_wakeups)
    }

    fn became_ready(&mut self, id: NodeId) -> Result<(), Violation> {
        self.on_ready(id)
    }

    fn stopped(&mut self, id: NodeId, reason: &StopReason) -> Result<(), Violation> {
        self.process(id).state.needs_restart = true;
        // Stopping on an unknown flag is expected here. `check_feature_flag` already reports registered nodes that
        // run the old build.
        let is_outdated = matches!(reason, StopReason::UnknownFlag { .. }) && self.upgrade.runs_old_build(id);
        driver::check_stop(id, reason, self.is_faulty(id) || is_outdated)
    }

    fn logged(&mut self, id: NodeId, event: LogEvent) -> Result<(), Violation> {
        self.clock.log(|| format!("node {id} {event:?}"));
        self.records.loss.on_log_event(&event);
        self.check_kafka_skip(id, &event)?;
        self.count_tiering_event(&event);
        match event {
            LogEvent::MetadataStopped { .. } | LogEvent::RaftReplicaLost { .. } => {
                ensure(self.is_faulty(id), "START", || {
                    format!("node {id} logged {event:?} without an injected fault")
                })?;
                self.process(id).state.needs_restart = true;
            }
            LogEvent::Maintenance(MaintenanceLogEvent::OrphanRemoved { segment }) => {
                deletion::unlisted(segment, self.is_listed_replica(segment, id))?;
            }
            LogEvent::Maintenance(
                MaintenanceLogEvent::RangeSplit { .. } | MaintenanceLogEvent::RangesMerged { .. },
            ) => self.summary.auto_range_changes += 1,
            LogEvent::Store(storage::store::LogEvent::Stopped { segment, .. }) => {
                self.records.write_failed.insert((id, segment));
            }
            LogEvent::SegmentOpened { segment, replicas, .. } => {
                if let Some(clocks) = &mut self.records.loss.clocks {
                    clocks.opened_at.insert(segment, self.clock.now);
                }
                self.on_segment_opened(segment, replicas)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn pushed(&mut self, stream: RequestId, fetched: Fetched) -> Result<(), Violation> {
        if Self::is_on_socket(stream) {
            self.pass_to_socket(stream, ClientEvent::Push { stream: stream.number, fetched });
            Ok(())
        } else if Self::is_of_read_client(stream) {
            self.on_read_push(stream, &fetched)
        } else {
            self.on_push(stream, &fetched)
        }
    }

    fn ended_stream(&mut self, stream: RequestId, reason: Reason) -> Result<(), Violation> {
        if Self::is_on_socket(stream) {
            self.pass_to_socket(stream, ClientEvent::StreamEnded { stream: stream.number, reason });
        } else if Self::is_of_read_client(stream) {
            self.on_read_stream_ended(stream, reason);
        } else {
            self.on_stream_ended(stream)?;
        }
        Ok(())
    }

    fn redirected(&mut self, id: broker::ConnectionId) {
        self.redirect_kafka_client(id);
    }

    fn asked_for_input(&mut self, id: broker::ConnectionId, before: types::Instant) -> Result<(), Violation> {
        self.flush_kafka_input(id, before);
        Ok(())
    }

    fn requested_object(
        &mut self,
        id: NodeId,
        number: u64,
        request: archive::Request,
    ) -> Result<(), Violation> {
        self.send_to_store((id, self.nodes[&id].boot_id), number, request);
        Ok(())
    }

    fn completed_handoff(&mut self, id: NodeId) -> Result<(), Violation> {
        let was_leaving = std::mem::take(&mut self.process(id).state.is_leaving);
        ensure(was_leaving, "REPLY", || format!("node {id} left without a shutdown request"))?;
        self.clock.log(|| format!("node {id} finished its graceful shutdown"));
        self.clock.schedule_in(1, SimEvent::FinishShutdown((id, self.nodes[&id].boot_id)));
        self.check_planned_stop(id)
    }

    fn suspended(&mut self, id: NodeId) -> Result<(), Violation> {
        // It joined late. `check_machine_versions` reports registered nodes that are left behind.
        ensure(self.upgrade.runs_old_build(id), "REPLY", || {
            format!("node {id} suspended service without an upgrade")
        })?;
        self.process(id).state.needs_restart = true;
        Ok(())
    }

    fn raised_format(&mut self, id: NodeId, format: u16) -> Result<(), Violation> {
        self.raise_format(id, format)
    }

    fn check_message(&mut self, from: NodeId, to: NodeId, message: Message) -> Result<Message, Violation> {
        let mut message = round_trip(&message)?;
        match &mut message {
            Message::AppendReply(reply) => delivery::admits_prefix(&reply.0)?,
            Message::Raft(envelopes) => {
                let cut = self.network.cut_replica.filter(|(id, _)| [from, to].contains(id));
                let lost = [self.network.muted, cut.map(|(_, vnode)| vnode)];
                envelopes.retain(|envelope| !lost.contains(&Some(envelope.vnode)));
            }
            Message::Replica(request) if request.request == replica::Request::Verify => {
                // The sender also verifies its own replica, which needs no message.
                let verified = [to, from].map(|node| ((node, request.segment), self.clock.now));
                self.records.verified_at.extend(verified);
            }
            _ => {}
        }
        self.on_request_sent(from, to, &message);
        Ok(message)
    }

    fn request_arrived(&mut self, id: NodeId, message: &Message) {
        self.on_request_arrived(id, message);
    }

    fn responded_too_late(&mut self, to: NodeId, message: Message) {
        self.unmatched_replies.push((to, message));
    }

    fn carry_frames(&mut self, sender: LinkId, frames: Bytes) {
        self.send(sender, frames);
    }

    fn closed_link(&mut self, link: LinkId) {
        if self.is_connection_open(link.node, link.peer, link.number) {
            self.disconnect(link.node, link.peer, 2_000_000);
        }
    }

    fn filter_peer_event(&mut self, id: NodeId, peer: NodeId, event: PeerEvent) -> Option<PeerEvent> {
        if matches!(event, PeerEvent::Message(_) | PeerEvent::Request { .. } | PeerEvent::Response { .. }) {
            self.summary.messages += 1;
            self.voters.on_message(peer, id, self.clock.now);
        }
        if let Some(held) = &mut self.network.held_commits
            && matches!(event, PeerEvent::Request { message: Message::OffsetCommit(_), .. })
        {
            held.push((id, Event::Peer(peer, event)));
            return None;
        }
        self.disturb_transaction(id, peer, event)
    }
}

impl World {
    /// Whether disk faults were injected during the node's current boot.
    fn is_faulty(&self, id: NodeId) -> bool {
        self.operator.faulty.get(&id) == Some(&self.nodes[&id].boot_id)
    }
}

/// Encodes and decodes a message, and checks that it is unchanged.
fn round_trip(message: &Message) -> Result<Message, Violation> {
    // A reply uses its request's stream, whose size limit is not known here.
    if message.kind().category() != Category::Reply && !message.fits_stream() {
        return Err(Violation::new("CODEC", format!("{:?} is too large to be sent", message.kind())));
    }
    let mut rope = VectoredBuf::new();
    message.encode(&mut rope);
    let bytes = rope.copy_to_bytes(rope.remaining());
    let decoded = Message::decode(message.kind(), bytes);
    match decoded {
        Ok(decoded) if decoded == *message => Ok(decoded),
        other => Err(Violation::new("CODEC", format!("{message:?} arrives as {other:?}"))),
    }
}
