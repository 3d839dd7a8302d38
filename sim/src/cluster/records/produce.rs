//! Producers, which write keyed and keyless records through any node, with or without pipelining.
//!
//! A plain producer hands its requests straight to a node, and stays there while it has any in flight, so
//! they arrive in order. It never retries, and an unanswered request has an unknown outcome.

use std::sync::Arc;

use broker::payload::RouteTable;
use broker::test_hooks::TestHooks;
use broker::{Produce, Reply, Request};
use bytes::{Bytes, BytesMut};
use rand::RngExt;
use rand::rngs::SmallRng;
use types::record::{Header, Record};
use types::{Compression, NodeId, TopicName};
use wire::{Effect, Payload, Reason};

use super::model::value_of;
use super::{RequestKind, bytes};
use crate::cluster::model::Outcome;
use crate::cluster::world::World;
use crate::driver::WALL_MS;
use crate::invariants::{Violation, delivery};

/// A client that writes to one topic.
#[derive(Clone, Debug)]
pub(super) struct Producer {
    number: usize,
    pub(super) topic: usize,
    keys: u32,
    /// Set if the topic grows from one or two partitions to at most four, under readers that check each key's order.
    /// The producer then uses only keys that stay in their partition.
    pub(super) first_partitions: Option<u32>,
    /// Maximum number of requests in flight.
    pub(super) window: usize,
    pub(super) in_flight: usize,
    node: Option<NodeId>,
    /// Kept much longer than a connection would, and even across nodes, so that it is often stale.
    routes: Option<Arc<RouteTable>>,
    /// Maximum number of records per request.
    batch_max: u32,
    /// The last reply, for failure messages.
    pub(super) last_reply: String,
}

impl Producer {
    pub(super) fn new(number: usize, topics: usize, rng: &mut SmallRng) -> Self {
        Self {
            number,
            topic: rng.random_range(0..topics),
            keys: rng.random_range(1..9),
            window: [1, 1, 3, 8][rng.random_range(0..4)],
            first_partitions: None,
            in_flight: 0,
            node: None,
            routes: None,
            batch_max: [1, 3, 10][rng.random_range(0..3)],
            last_reply: String::new(),
        }
    }

    /// A producer of the first topic, with few keys, so that any two requests are likely to share one.
    pub(super) fn pipelined(number: usize, window: usize, rng: &mut SmallRng) -> Self {
        Self {
            window,
            keys: rng.random_range(1..5),
            batch_max: rng.random_range(1..5),
            ..Self::new(number, 1, rng)
        }
    }

    pub(super) fn on_send(&mut self, id: NodeId) {
        self.node = Some(id);
        self.in_flight += 1;
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Picks the keys of a batch. They are private to this producer, and some records have none.
    pub(super) fn keys(&self, rng: &mut SmallRng) -> Vec<Option<Bytes>> {
        let count = rng.random_range(1..=self.batch_max);
        let key = |_| rng.random_bool(0.85).then(|| self.key(rng.random_range(0..self.keys)));
        (0..count).map(key).collect()
    }

    fn key(&self, index: u32) -> Bytes {
        // A hash that is 0 or 1 modulo 12 is the same modulo 2, 3 and 4.
        let hash = types::keyspace::KeyHash::murmur2(12).expect("the count is valid");
        let keys = (0..u32::MAX).map(|number| format!("k{}-{number}", self.number));
        let mut usable =
            keys.filter(|key| self.first_partitions.is_none_or(|count| hash.of(key.as_bytes()) < count));
        usable.nth(index as usize).expect("there are enough keys").into()
    }
}

impl From<Effect> for Outcome {
    fn from(effect: Effect) -> Self {
        if effect == Effect::None { Self::Refused } else { Self::Unknown }
    }
}

pub(super) fn sample(rng: &mut SmallRng, id: (u64, u32), key: Option<Bytes>) -> Record {
    let value = value_of(id, [0, 0, 20, 100, 500][rng.random_range(0..5)]);
    let header = || Header { name: Bytes::from_static(b"h"), value: Bytes::from_static(b"v") };
    let headers = if rng.random_bool(0.1) { vec![header()] } else { Vec::new() };
    // In the past, however wrong a node's clock is, because a fixed topic refuses a timestamp that is far ahead.
    let timestamp = rng.random::<u64>() % (WALL_MS / 2);
    Record { key, value, timestamp, headers }
}

impl World {
    /// Sends a request from a random producer.
    pub(super) fn random_produce(&mut self) -> Result<(), Violation> {
        let mut client = self.records.rng.random_range(0..self.records.producers.len());
        if self.records.splits_by_load() && self.records.rng.random_bool(0.7) {
            // Concentrate the load on one producer, changing every few seconds.
            client = usize::try_from(self.clock.now / 8_000_000).unwrap_or(0) % self.records.producers.len();
        }
        let producer = self.records.producers[client].clone();
        if producer.in_flight >= producer.window && !self.records.idempotent.is_idempotent(client) {
            return Ok(());
        }
        let sticky_node =
            producer.node.filter(|_| producer.in_flight > 0 || self.records.rng.random_bool(0.7));
        let sticky_node = sticky_node.filter(|id| {
            let node = self.nodes.get(id);
            let process = node.and_then(|node| node.process.as_ref());
            process.is_some_and(|process| process.ready)
        });
        // A crash abandons all requests to that node, so switching nodes cannot reorder any.
        let Some(id) = sticky_node.or_else(|| self.random_serving_node()) else { return Ok(()) };
        self.produce_on(id, client)
    }

    /// Sends a producer's next request to a node.
    pub(super) fn produce_on(&mut self, id: NodeId, client: usize) -> Result<(), Violation> {
        if self.records.idempotent.is_idempotent(client) {
            return self.produce_idempotent(id, client);
        }
        let keys = self.records.producers[client].keys(&mut self.records.rng);
        self.produce_keys(id, client, keys)
    }

    /// Sends one record for each of `keys` from a plain producer.
    pub(super) fn produce_keys(
        &mut self,
        id: NodeId,
        client: usize,
        keys: Vec<Option<Bytes>>,
    ) -> Result<(), Violation> {
        let request = self.next_number();
        let rng = &mut self.records.rng;
        let producer = &mut self.records.producers[client];
        let records: Vec<_> =
            (0..).zip(keys).map(|(index, key)| sample(rng, (request, index), key)).collect();
        let topic = producer.topic;
        let count = records.len() as u32;
        let mut encoded = BytesMut::new();
        records.iter().for_each(|record| record.encode(&mut encoded));
        self.records.model.send(request, topic, records, false, true);
        let compression = Compression::ALL[usize::try_from(request % 3).unwrap_or(0)];
        let (records, compression) = match compression::compress(compression, &encoded) {
            Some(compressed) => (compressed, compression),
            None => (encoded.freeze(), Compression::None),
        };
        let topic = Some(bytes(&self.records.topics[topic]));
        let mut produce = Produce { compression, ..Produce::new(topic, records, count) };
        if request.is_multiple_of(11) {
            self.records.producers[client].routes = self.route_table(id, produce.topic.as_deref());
        }
        if let Some(table) = &self.records.producers[client].routes {
            produce.prepare(&table.share()).expect("the records are valid");
        }
        self.records.producers[client].on_send(id);
        self.send_record_request(
            id,
            RequestKind::Produce { producer: client, request },
            0,
            Request::Produce(produce),
        )
    }

    /// A topic's routes according to the Raft replicas on a node.
    fn route_table(&self, id: NodeId, topic: Option<&[u8]>) -> Option<Arc<RouteTable>> {
        let node = &self.nodes.get(&id)?.process.as_ref()?.node;
        let name = TopicName::new(topic?).ok()?;
        let mut vnodes = self.groups_of(id).into_iter().filter_map(|group| node.vnode_metadata(group));
        vnodes.find_map(|vnode| RouteTable::of_topic(vnode, vnode.topic_by_name(&name)?.0)).map(Arc::new)
    }

    /// Records the outcome of a non-idempotent produce request.
    pub(super) fn on_produce_reply(
        &mut self,
        id: NodeId,
        producer: usize,
        request: u64,
        reply: &Reply,
    ) -> Result<(), Violation> {
        self.records.producers[producer].in_flight -= 1;
        self.records.producers[producer].last_reply = format!("{reply:?}");
        if let Some(reason) = self.check_produce_reply(id, request, reply)? {
            return self.settle_produce(request, reason.effect().into(), Some(reason));
        }
        self.settle_produce(request, Outcome::Acked, None)?;
        self.audit_acknowledged(request, false)
    }

    /// Returns the error of a legal reply, or `None` for an acknowledgement.
    pub(super) fn check_produce_reply(
        &self,
        id: NodeId,
        request: u64,
        reply: &Reply,
    ) -> Result<Option<Reason>, Violation> {
        let describe = || format!("node {id} replies to produce {request}: {reply:?}");
        self.clock.log(describe);
        let count = self.records.model.count(request) as u32;
        let acknowledge =
            |stored| delivery::fully_acknowledged(format!("produce {request}"), stored, count).map(|()| None);
        match reply {
            Reply::Ok(Payload::Stored(stored)) => acknowledge(*stored),
            Reply::Ok(Payload::StoredAt(stored)) if stored.is_valid() => acknowledge(stored.count),
            Reply::Failed(Reason::InternalError) => Err(Violation::new("OUTCOME", describe())),
            Reply::Failed(reason) => Ok(Some(*reason)),
            _ => Err(Violation::new("REPLY", describe())),
        }
    }

    /// Records the final outcome of a request.
    pub(super) fn settle_produce(
        &mut self,
        request: u64,
        outcome: Outcome,
        reason: Option<Reason>,
    ) -> Result<(), Violation> {
        if !matches!(outcome, Outcome::Acked) {
            self.check_failed_write(request, reason)?;
        }
        let records = self.records.model.count(request) as u64;
        match outcome {
            Outcome::Acked => {
                self.summary.records_acknowledged += records;
                self.records.kafka.offsets.acknowledged_at.insert(request, self.clock.now);
            }
            Outcome::Unknown => self.summary.records_unknown += records,
            Outcome::Refused => self.summary.records_refused += records,
        }
        self.records.model.record_outcome(request, outcome, reason)
    }

    /// Marks the outcome of a request as unknown after its node crashed.
    pub(super) fn on_produce_abandoned(&mut self, producer: usize, request: u64) {
        self.records.producers[producer].in_flight -= 1;
        self.settle_produce(request, Outcome::Unknown, None)
            .expect("an unknown outcome violates no invariant");
    }
}
