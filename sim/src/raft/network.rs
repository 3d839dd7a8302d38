//! Delivers Raft messages, and creates a replica when the first message for it arrives.

use bytes::Bytes;
use raft::{Event, Message, ReplicaId};
use types::NodeId;

use super::links::Arrival;
use super::world::{SimEvent, World};
use crate::invariants::Violation;

impl World {
    pub(super) fn transmit(&mut self, from: NodeId, to: NodeId, bytes: Bytes) {
        let arrivals = self.network.send(&mut self.fault_rng, self.clock.now, (from, to), bytes);
        self.schedule_arrivals(arrivals);
    }

    pub(super) fn schedule_arrivals(&mut self, arrivals: Vec<Arrival<Bytes>>) {
        for Arrival { at, from, to, payload } in arrivals {
            self.clock.schedule_at(at, SimEvent::Deliver(from, to, payload));
        }
    }

    pub(super) fn deliver(&mut self, from: NodeId, to: NodeId, bytes: Bytes) -> Result<(), Violation> {
        let node = &self.nodes[&to];
        if self.clock.now < node.paused_until {
            let at = node.paused_until;
            self.clock.schedule_at(at, SimEvent::Deliver(from, to, bytes));
            return Ok(());
        }
        let message = Message::decode(bytes).map_err(|error| {
            Violation::new("CODEC", format!("undecodable message from node {from}: {error}"))
        })?;
        self.summary.messages += 1;
        self.ensure_replica(to, message.to)?;
        self.step(to, Event::Receive(message))
    }

    /// Creates `replica` on the node if the id is new to it, replacing any older replica.
    fn ensure_replica(&mut self, id: NodeId, replica: ReplicaId) -> Result<(), Violation> {
        let node = &self.nodes[&id];
        let is_new = node.replica.is_none_or(|known| replica > known);
        let is_down = node.process.is_none() && self.is_down.contains(&id);
        if !is_new || is_down {
            return Ok(());
        }
        // A founder gets its replica id from the bootstrap, not from a message.
        if node.replica.is_none() && node.is_founder {
            return Ok(());
        }
        self.clock.log(|| format!("node {id} is replica {} now", replica.0));
        self.delete_replica(id)?;
        let node = self.nodes.get_mut(&id).expect("nodes are never removed");
        node.replica = Some(replica);
        (node.is_lost, node.is_retired) = (false, false);
        self.boot(id)
    }
}
