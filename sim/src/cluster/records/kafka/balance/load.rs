//! The clients.
//!
//! - *Streams* write to one partition each at a fixed rate, so the checks know every node's load. They are not
//!   idempotent.
//! - A move lasts milliseconds, and a stream would seldom meet it. So one more such producer pipelines a *burst* to a
//!   partition as soon as its assignment changes.
//! - An idempotent producer of each protocol and a reader of each topic act at random.

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use types::NodeId;
use types::collections::SortedMap;
use types::keyspace::KeyHash;
use wire::Reason;

use super::super::{FIXED_TOPIC, producer};
use super::watch::Partition;
use super::{Checked, PARTITIONS, SECOND, TICK, state};
use crate::cluster::records::idempotent::IdempotentProducers;
use crate::cluster::records::produce::Producer;
use crate::cluster::records::{Records, bytes};
use crate::cluster::world::{SimEvent, World};
use crate::invariants::balance::SEAMLESS;
use crate::invariants::{Violation, ensure};

/// The native producers are numbered: the streams, the one for bursts, and the idempotent one.
const STREAMS: usize = 3;
const BURSTING: usize = STREAMS;
const IDEMPOTENT: usize = BURSTING + 1;
/// The requests in flight. A stream loses its turns while it has so many.
const WINDOW: usize = 12;
const BURSTS_MAX: u64 = 12;
/// What the broker counts for a request, and the mean size of a request's record.
const REQUEST_BYTES: u64 = 1024;
const RECORD_BYTES: u64 = 160;

#[derive(Default)]
pub(super) struct Load {
    streams: Vec<Stream>,
    burst: Option<Burst>,
    /// The node of each producer that is not idempotent.
    connections: SortedMap<usize, NodeId>,
    /// Only the streams write, and nobody reads.
    pub(super) is_steady: bool,
}

#[derive(Clone, Copy, Debug)]
struct Stream {
    partition: Partition,
    /// The ticks from one request to the next.
    period: u64,
}

impl Stream {
    /// The bytes per second of the replica at `position`.
    fn load_at(self, position: usize) -> u64 {
        let bytes = if position == 0 { REQUEST_BYTES + RECORD_BYTES } else { RECORD_BYTES };
        bytes * SECOND / (self.period * TICK)
    }
}

#[derive(Clone, Copy)]
struct Burst {
    partition: Partition,
    requests_left: usize,
    pause: u64,
}

pub(super) fn add_clients(records: &mut Records, rng: &mut SmallRng) {
    records.producers = (0..=IDEMPOTENT).map(|client| Producer::pipelined(client, WINDOW, rng)).collect();
    records.idempotent = IdempotentProducers::among(IDEMPOTENT..IDEMPOTENT + 1, rng);
    records.kafka.producers = vec![producer::Producer::new(FIXED_TOPIC, rng)];
}

impl World {
    /// Moves the streams to partitions that one node leads, as far as it has enough of them.
    pub(super) fn shift_load(&mut self) {
        let hot = self.pick(&self.ids());
        let mut partitions = Vec::from_iter(state(self).watch.lists.keys().copied());
        partitions.shuffle(&mut self.records.rng);
        partitions.sort_by_key(|partition| state(self).watch.lists[partition].replicas[0] != hot);
        let mut streams = Vec::new();
        for partition in partitions.into_iter().take(STREAMS) {
            streams.push(Stream { partition, period: self.pick(&[3, 4, 4, 8]) });
        }
        self.clock.log(|| format!("balance: the load shifts to {streams:?}"));
        self.balance().load.streams = streams;
    }

    /// What the streams make each of `nodes` carry, in bytes per second.
    pub(super) fn loads_of(&self, nodes: &[NodeId]) -> SortedMap<NodeId, u64> {
        let mut loads = SortedMap::from_iter(nodes.iter().map(|node| (*node, 0)));
        for stream in &state(self).load.streams {
            for (position, node) in state(self).watch.lists[&stream.partition].replicas.iter().enumerate() {
                if let Some(load) = loads.get_mut(node) {
                    *load += stream.load_at(position);
                }
            }
        }
        loads
    }

    /// What each stream makes the leader of its partition carry.
    pub(super) fn busy_partitions(&self) -> SortedMap<Partition, u64> {
        state(self).load.streams.iter().map(|stream| (stream.partition, stream.load_at(0))).collect()
    }

    pub(super) fn run_balance_clients(&mut self) -> Checked {
        let is_draining = self.records.is_draining;
        for (client, stream) in state(self).load.streams.clone().into_iter().enumerate() {
            if !is_draining && (state(self).ticks + client as u64).is_multiple_of(stream.period) {
                self.write_to_partition(client, stream.partition)?;
            }
        }
        if state(self).load.is_steady && !is_draining {
            return Ok(());
        }
        let Some(node) = self.random_serving_node() else { return Ok(()) };
        if state(self).topics > 0 && !is_draining && self.chance(0.04) {
            self.produce_on(node, IDEMPOTENT)?;
        }
        if state(self).topics > FIXED_TOPIC && (is_draining || self.chance(0.03)) {
            self.run_kafka_producer(0, node)?;
        }
        let wants_records = if is_draining { self.find_unread().is_some() } else { self.chance(0.05) };
        if wants_records { self.random_fetch() } else { Ok(()) }
    }

    fn write_to_partition(&mut self, client: usize, partition: Partition) -> Checked {
        if self.records.producers[client].in_flight >= WINDOW {
            return Ok(());
        }
        let Some(node) = self.connection_of(client) else { return Ok(()) };
        let hash = KeyHash::murmur2(PARTITIONS[partition.topic].into()).expect("the count is valid");
        let mut keys = (0..u32::MAX).map(|number| bytes(&format!("k{client}-{}-{number}", partition.topic)));
        let key = keys.find(|key| hash.of(key) == partition.number);
        self.records.producers[client].topic = partition.topic;
        self.produce_keys(node, client, vec![key])
    }

    /// A producer changes its node only while it has nothing in flight, so its requests arrive in order.
    fn connection_of(&mut self, client: usize) -> Option<NodeId> {
        let is_ready = |id: &NodeId| {
            self.nodes.get(id).is_some_and(|node| node.process.as_ref().is_some_and(|it| it.ready))
        };
        let current = state(self).load.connections.get(&client).copied().filter(is_ready);
        if current.is_some() && (!self.records.producers[client].is_idle() || self.chance(0.9)) {
            return current;
        }
        let node = self.random_serving_node()?;
        self.balance().load.connections.insert(client, node);
        Some(node)
    }

    /// Takes a partition whose assignment has just changed.
    pub(super) fn start_burst(&mut self, partition: Partition) {
        let balance = state(self);
        let is_wanted = balance.is_calm() && !balance.load.is_steady && balance.load.burst.is_none();
        if is_wanted && self.summary.move_bursts < BURSTS_MAX {
            let pause = self.pick(&[300, 1500, 6000]);
            self.balance().load.burst = Some(Burst { partition, requests_left: WINDOW, pause });
            self.summary.move_bursts += 1;
            self.clock.schedule_in(1, SimEvent::Burst);
        }
    }

    pub(in crate::cluster) fn continue_burst(&mut self) -> Checked {
        let burst = self.balance().load.burst.take().expect("a burst has one event at a time");
        if burst.requests_left > 1 {
            self.balance().load.burst = Some(Burst { requests_left: burst.requests_left - 1, ..burst });
            self.clock.schedule_in(burst.pause, SimEvent::Burst);
        }
        self.write_to_partition(BURSTING, burst.partition)
    }

    pub(super) fn find_busy_producer(&self) -> Option<String> {
        let busy = self.records.producers.iter().find(|producer| !producer.is_idle());
        busy.map(|producer| format!("{producer:?} still has requests in flight"))
            .or_else(|| state(self).switching.find_busy())
    }

    /// From now on, no new write or fetch may fail.
    pub(super) fn begin_calm(&mut self) {
        self.clock.log(|| "balance: calm begins".to_owned());
        self.balance().isr.calm_since = self.clock.now;
        self.balance().calm_from = Some(self.next_number());
        self.balance().calm_since = self.clock.now;
    }

    /// A write that hangs until the next fault must not be blamed on that.
    pub(super) fn end_calm(&mut self) -> Checked {
        // One at a time, because the streams may take turns so that one always has a request in flight.
        for client in 0..self.records.producers.len() {
            self.expect_within(20 * SECOND, SEAMLESS, |world| {
                let producer = &world.records.producers[client];
                (!producer.is_idle()).then(|| format!("{producer:?} still has requests in flight"))
            })?;
        }
        self.expect_within(20 * SECOND, SEAMLESS, |world| state(world).switching.find_busy())?;
        self.clock.log(|| "balance: calm ends".to_owned());
        self.balance().calm_from = None;
        Ok(())
    }

    /// Takes a write that was not acknowledged, in any world.
    pub(in crate::cluster::records) fn check_failed_write(
        &self,
        request: u64,
        reason: Option<Reason>,
    ) -> Checked {
        let calm_from = self.records.kafka.balance.as_ref().and_then(|balance| balance.calm_from);
        if calm_from.is_none_or(|first| request < first) {
            return Ok(());
        }
        Err(Violation::new(
            SEAMLESS,
            format!("produce {request} fails with {reason:?}, although there is no fault"),
        ))
    }

    /// A node serves before it is connected to every other. It takes those for unreachable meanwhile.
    pub(super) fn may_be_connecting(&self, id: NodeId, at: u64) -> bool {
        self.nodes[&id].process.as_ref().is_some_and(|process| at < process.state.started_at + SECOND)
    }

    /// Takes a fetch that has failed, in any world.
    pub(in crate::cluster::records) fn check_failed_read(
        &self,
        id: NodeId,
        sent_at: u64,
        reason: Reason,
    ) -> Checked {
        let balance = self.records.kafka.balance.as_ref();
        let is_calm = balance.is_some_and(|balance| balance.is_calm() && sent_at >= balance.calm_since);
        let is_new = self.may_be_connecting(id, sent_at);
        ensure(!is_calm || is_new, SEAMLESS, || {
            format!("a fetch fails with {reason:?}, although there is no fault")
        })
    }
}
