//! Carries batches of Raft envelopes between nodes.

use bytes::Bytes;
use consensus::RaftEnvelope;
use types::{NodeId, VnodeId};

use super::world::{SimEvent, World};
use crate::invariants::{Violation, ensure};
use crate::raft::links::Arrival;

/// The encoded envelopes that one node sends to another at once.
pub(super) type EnvelopeBatch = Vec<(VnodeId, Bytes)>;

impl World {
    /// Sends a node's outbox, and records the state that each message claims is durable.
    pub(super) fn flush_outbox(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(process) = self.nodes.get_mut(&id).and_then(|node| node.process.as_mut()) else {
            return Ok(());
        };
        let outbox: Vec<(NodeId, EnvelopeBatch)> = process.host.take_outbox().collect();
        for (to, batch) in outbox {
            for (group, envelope) in &batch {
                match RaftEnvelope::decode(envelope.clone()) {
                    Ok(RaftEnvelope::Message(message)) => {
                        self.clock.log(|| format!("node {id} to {to} of {group}: {message:?}"));
                        self.replicas.on_message_sent(*group, &message);
                    }
                    Ok(RaftEnvelope::Heartbeats(heartbeats)) => {
                        for heartbeat in heartbeats {
                            self.clock.log(|| format!("node {id} to {to}: {heartbeat:?}"));
                            self.replicas.on_message_sent(heartbeat.group, &heartbeat.to_message(id));
                        }
                    }
                    Ok(envelope) => self.clock.log(|| format!("node {id} to {to} of {group}: {envelope:?}")),
                    Err(error) => {
                        return Err(Violation::new(
                            "CODEC",
                            format!("undecodable envelope from node {id}: {error}"),
                        ));
                    }
                }
            }
            let arrivals = self.links.send(&mut self.fault_rng, self.clock.now, (id, to), batch);
            self.schedule_arrivals(arrivals);
        }
        Ok(())
    }

    pub(super) fn schedule_arrivals(&mut self, arrivals: Vec<Arrival<EnvelopeBatch>>) {
        for Arrival { at, from, to, payload } in arrivals {
            self.clock.schedule_at(at, SimEvent::Deliver(from, to, payload));
        }
    }

    pub(super) fn deliver(
        &mut self,
        from: NodeId,
        to: NodeId,
        batch: EnvelopeBatch,
    ) -> Result<(), Violation> {
        let Some(node) = self.nodes.get_mut(&to) else { return Ok(()) };
        if self.clock.now < node.paused_until {
            let at = node.paused_until;
            self.clock.schedule_at(at, SimEvent::Deliver(from, to, batch));
            return Ok(());
        }
        let Some(process) = node.process.as_mut().filter(|process| process.is_recovered) else {
            return Ok(());
        };
        self.summary.envelopes += batch.len() as u64;
        for (group, envelope) in batch {
            let is_accepted = process.host.receive(from, group, envelope);
            ensure(is_accepted, "CODEC", || format!("node {to} rejected an envelope from node {from}"))?;
        }
        self.drain_actions(to)
    }
}
