//! Producers, which write keyed and keyless records through any node, with or without pipelining.
//!
//! A producer stays on one node while it has requests in flight, so they arrive in order. Unless it is
//! idempotent it never retries, and an unanswered request has an unknown outcome.

use broker::{Produce, Reply, Request};
use bytes::{Bytes, BytesMut};
use rand::Rng;
use rand::rngs::SmallRng;
use types::record::{Header, Record};
use types::{Compression, NodeId};
use wire::reason::Effect;

use super::model::value_of;
use super::{RequestKind, bytes};
use crate::cluster::model::Outcome;
use crate::cluster::world::World;
use crate::invariants::{Violation, inv_06};

/// A client that writes to one topic.
#[derive(Clone, Debug)]
pub(super) struct Producer {
    number: usize,
    topic: usize,
    keys: u32,
    /// Maximum number of requests in flight.
    window: usize,
    in_flight: usize,
    node: Option<NodeId>,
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
            in_flight: 0,
            node: None,
            batch_max: [1, 3, 10][rng.random_range(0..3)],
            last_reply: String::new(),
        }
    }

    pub(super) fn topic(&self) -> usize {
        self.topic
    }

    pub(super) fn on_send(&mut self, id: NodeId) {
        self.node = Some(id);
        self.in_flight += 1;
    }

    /// Records a reply, or the loss of one.
    pub(super) fn on_reply(&mut self, reply: String) {
        self.in_flight -= 1;
        self.last_reply = reply;
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Picks a key that is private to this producer, or sometimes none.
    fn key(&self, rng: &mut SmallRng) -> Option<Bytes> {
        rng.random_bool(0.85)
            .then(|| Bytes::from(format!("k{}-{}", self.number, rng.random_range(0..self.keys))))
    }
}

fn sample(rng: &mut SmallRng, id: (u64, u32), key: Option<Bytes>) -> Record {
    let value = value_of(id, [0, 0, 20, 100, 500][rng.random_range(0..5)]);
    let header = || Header { name: Bytes::from_static(b"h"), value: Bytes::from_static(b"v") };
    let headers = if rng.random_bool(0.1) { vec![header()] } else { Vec::new() };
    Record { key, value, timestamp: rng.random(), headers }
}

impl World {
    /// Sends a request from a random producer.
    pub(super) fn random_produce(&mut self) -> Result<(), Violation> {
        let mut client = self.records.rng.random_range(0..self.records.producers.len());
        if self.records.splits_by_load() && self.records.rng.random_bool(0.7) {
            // Concentrate the load on one producer, changing every few seconds.
            client = usize::try_from(self.now / 8_000_000).unwrap_or(0) % self.records.producers.len();
        }
        let producer = self.records.producers[client].clone();
        if producer.in_flight >= producer.window {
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
        if self.retry_or_register(id, client)? {
            return Ok(());
        }
        let request = self.next_number();
        let rng = &mut self.records.rng;
        let producer = &mut self.records.producers[client];
        let count = rng.random_range(1..=producer.batch_max);
        let mut records = Vec::new();
        for index in 0..count {
            let key = producer.key(rng);
            records.push(sample(rng, (request, index), key));
        }
        let topic = producer.topic;
        let mut encoded = BytesMut::new();
        records.iter().for_each(|record| record.encode(&mut encoded));
        self.records.model.send(
            request,
            topic,
            records,
            self.records.idempotent.is_idempotent(client),
            self.records.idempotent.keeps_order,
        );
        let compression = Compression::ALL[usize::try_from(request % 3).unwrap_or(0)];
        let (records, compression) = match compression::compress(compression, &encoded) {
            Some(compressed) => (compressed, compression),
            None => (encoded.freeze(), Compression::None),
        };
        let crc = crc32fast::hash(&records);
        let topic = Some(bytes(&self.records.topics[topic]));
        let produce = Produce { topic, records, compression, count, crc, sequence: None };
        if self.send_first_attempt(id, client, request, produce.clone())? {
            return Ok(());
        }
        self.records.producers[client].on_send(id);
        self.send_record_request(
            id,
            RequestKind::Produce { producer: client, request },
            0,
            Request::Produce(produce),
        )
    }

    /// Records the outcome of a non-idempotent produce request.
    pub(super) fn on_produce_reply(
        &mut self,
        id: NodeId,
        producer: usize,
        request: u64,
        reply: &Reply,
    ) -> Result<(), Violation> {
        self.log(|| format!("node {id} replies to produce {request}: {reply:?}"));
        self.records.producers[producer].in_flight -= 1;
        self.records.producers[producer].last_reply = format!("{reply:?}");
        let count = u32::try_from(self.records.model.count(request)).unwrap_or(u32::MAX);
        let (outcome, reason) = match reply {
            Reply::Stored(stored) => {
                inv_06::fully_acknowledged(format!("produce {request}"), *stored, count)?;
                (Outcome::Acked, None)
            }
            Reply::Failed(wire::Reason::InternalError) => {
                return Err(Violation::new(
                    "OUTCOME",
                    format!("unexpected reply to produce {request}: {reply:?}"),
                ));
            }
            Reply::Failed(reason) => match reason.effect() {
                Effect::None => (Outcome::Refused, Some(*reason)),
                Effect::Unknown => (Outcome::Unknown, Some(*reason)),
            },
            other => {
                return Err(Violation::new(
                    "REPLY",
                    format!("unexpected reply to produce {request}: {other:?}"),
                ));
            }
        };
        let records = u64::from(count);
        match outcome {
            Outcome::Acked => self.summary.records_acknowledged += records,
            Outcome::Unknown => self.summary.records_unknown += records,
            Outcome::Refused => self.summary.records_refused += records,
        }
        self.records.model.record_outcome(request, outcome, reason)?;
        if outcome == Outcome::Acked { self.audit_acknowledged(request, false) } else { Ok(()) }
    }

    /// Marks the outcome of a request as unknown after its node crashed.
    pub(super) fn on_produce_abandoned(&mut self, producer: usize, request: u64) {
        self.records.producers[producer].in_flight -= 1;
        let count = self.records.model.count(request);
        self.summary.records_unknown += u64::try_from(count).unwrap_or(0);
        let result = self.records.model.record_outcome(request, Outcome::Unknown, None);
        result.expect("an unknown outcome violates no invariant");
    }
}
