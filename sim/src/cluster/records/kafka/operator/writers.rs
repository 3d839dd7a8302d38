//! Idempotent producers of both protocols, and transactional ones. Their clocks are wrong by up to years.
//!
//! A writer sometimes misses an acknowledgement, and retries after the original has been compacted, deleted or
//! evicted, or its primary has restarted. The last writer has [`version_1`] of transactions.

use broker::{Produce, Reply, Request};
use bytes::BytesMut;
use kafka::ErrorCode;
use kafka::batch::{self, Codec};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::produce_response::PartitionProduceResponse;
use kafka::messages::{EndTxnRequest, InitProducerIdRequest, ProduceRequest};
use rand::RngExt;
use types::collections::{SortedMap, SortedSet};
use types::record::Record;
use types::{NodeId, Offset, ProducerEpoch, ProducerId, ProducerSequence, RangeSeq, Routing, WallTime};
use wire::{Payload, Reason};

use super::super::transactions::{TRANSACTION, transactional_id};
use super::super::{name_of, unexpected};
use super::model::{Model, Place, Visibility};
use super::{Checked, Client, SECOND, WRITERS, is_open, state, version_1};
use crate::cluster::records::{bytes, topic_name};
use crate::cluster::world::World;
use crate::driver::WALL_MS;

pub(super) const FIRST_IDEMPOTENT: usize = 5;
pub(super) const FIRST_TRANSACTIONAL: usize = 11;
const VERSION_1_WRITER: usize = WRITERS - 1;
pub(super) const TRANSACTION_TIMEOUT: u64 = 6 * SECOND;
const MINUTE_MS: i64 = 60_000;
const YEAR_MS: i64 = 365 * 24 * 60 * MINUTE_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Native,
    Idempotent,
    Transactional,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Partition {
    pub(super) topic: usize,
    pub(super) number: i32,
}

#[derive(Debug)]
pub(super) struct Writer {
    kind: Kind,
    pub(super) idle_until: u64,
    /// It then retries only when the faults have ended.
    pub(super) misses_next_ack: bool,
    /// Changes when it gives up a batch outside a transaction, because that may still be stored.
    key_prefix: u64,
    session: Option<Session>,
}

/// One producer id and epoch.
#[derive(Debug, Default)]
pub(super) struct Session {
    pub(super) id: u64,
    pub(super) epoch: i16,

    /// A native writer keeps its topic, and has the partition count in place of a number.
    pub(super) target: Partition,
    /// The broker's time less the simulator's, in milliseconds.
    clock_base_ms: u64,
    sequences: SortedMap<Partition, u32>,
    /// The partitions that have acknowledged a batch, and so must have room for this producer.
    admitted: SortedSet<Partition>,
    /// The records without an acknowledgement.
    batch: Vec<usize>,
    pub(super) transaction: Vec<usize>,
    pub(super) progress: version_1::Progress,
    pub(super) last_error: String,
}

impl Writer {
    pub(super) fn new(client: usize) -> Self {
        let kind = match client {
            ..FIRST_IDEMPOTENT => Kind::Native,
            FIRST_IDEMPOTENT..FIRST_TRANSACTIONAL => Kind::Idempotent,
            _ => Kind::Transactional,
        };
        Self { kind, idle_until: 0, misses_next_ack: false, key_prefix: 0, session: None }
    }

    /// Whether a healthy cluster owes it an acknowledgement.
    pub(super) fn is_owed(&self, model: &Model, has_small_tables: bool) -> bool {
        self.session.as_ref().is_some_and(|session| {
            let has_room = !has_small_tables || session.admitted.contains(&session.target);
            !session.batch.is_empty() && has_room && model.row(session.target.topic).is_some_and(is_open)
        })
    }
}

impl Model {
    pub(super) fn kafka_batch(
        &self,
        partition: i32,
        numbers: &[usize],
        producer: Option<batch::Producer>,
    ) -> PartitionProduceData {
        let mut buffers = vec![Vec::new(); numbers.len()];
        let records = Vec::from_iter(numbers.iter().zip(&mut buffers).map(|(number, buffer)| {
            let record = &self.writes[*number].record;
            let value = (!record.is_tombstone()).then_some(&record.value[..]);
            let plain = batch::Record::new(record.timestamp.cast_signed(), record.key.as_deref(), value);
            let Some(header) = record.headers.first().filter(|_| value.is_some()) else { return plain };
            let name = str::from_utf8(&header.name).expect("a writer's headers have plain names");
            plain.with_headers(&[(name, &header.value[..])], buffer)
        }));
        let batch = kafka::client::batch(&records, Codec::None, producer);
        PartitionProduceData::default().with_index(partition).with_records(Some(batch))
    }

    pub(super) fn locate_batch(&mut self, numbers: &[usize], result: &PartitionProduceResponse) -> Checked {
        for (offset, number) in (result.base_offset.cast_unsigned()..).zip(numbers) {
            self.locate(*number, Place { range: RangeSeq(result.index as u64), offset: Offset(offset) })?;
        }
        Ok(())
    }
}

pub(super) fn produce_request(topic: usize, batches: Vec<PartitionProduceData>) -> ProduceRequest {
    let topic = TopicProduceData::default().with_name(name_of(topic)).with_partition_data(batches);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![topic])
}

impl World {
    pub(super) fn session_of(&mut self, client: usize) -> &mut Session {
        self.careless().writers[client].session.as_mut().expect("the writer has a producer id")
    }

    pub(super) fn end_session(&mut self, client: usize) {
        let writer = &mut self.careless().writers[client];
        let gives_up = writer.session.take().is_some_and(|session| !session.batch.is_empty());
        if gives_up && writer.kind != Kind::Transactional {
            writer.key_prefix += 1;
        }
    }

    pub(super) fn run_writer(&mut self, client: usize, node: NodeId) -> Checked {
        let Writer { kind, idle_until, ref session, .. } = state(self).writers[client];
        if self.clock.now < idle_until {
            return Ok(());
        }
        let Some(session) = session else {
            return if self.healing { Ok(()) } else { self.get_producer_id(client, node, kind) };
        };
        let is_retry = !session.batch.is_empty();
        let may_commit = !is_retry && !session.transaction.is_empty();
        let is_refused = is_retry && !state(self).model.row(session.target.topic).is_some_and(is_open);
        let is_ending = session.progress.ending.is_some();
        if may_commit && (is_ending || self.healing || self.chance(0.4)) {
            return if client == VERSION_1_WRITER {
                self.end_version_1_transaction(client, node)
            } else {
                self.end_careless_transaction(client, node)
            };
        }
        if self.is_unlucky(if is_refused { 0.1 } else { 0.01 }) {
            self.end_session(client);
            return Ok(());
        }
        if !is_retry && (self.healing || !self.make_batch(client, kind)) {
            return Ok(());
        }
        let session = self.session_of(client);
        if kind == Kind::Native {
            self.send_native_batch(client, node, is_retry)
        } else if client == VERSION_1_WRITER && !session.progress.added.contains(&session.target) {
            self.add_careless_partition(client, node)
        } else {
            self.send_kafka_batch(client, node)
        }
    }

    fn get_producer_id(&mut self, client: usize, node: NodeId, kind: Kind) -> Checked {
        if kind == Kind::Native {
            // The Kafka producers keep the fixed topics busy.
            let elastic = self.pick_topic(|row| is_open(row) && !row.is_fixed()).filter(|_| client > 0);
            let Some(topic) = elastic.or_else(|| self.pick_topic(is_open)) else { return Ok(()) };
            let request = wire::Request::NewProducer { topic: Some(bytes(&topic_name(topic))) };
            return self.call_then(client, node, request.into(), move |world, reply| {
                if let Reply::Ok(Payload::Producer { id, now_ms, partitions }) = *reply {
                    let target = Partition { topic, number: partitions.cast_signed() };
                    let clock_base_ms = now_ms - world.clock.now / 1000;
                    let session = Session { id, target, clock_base_ms, ..Session::default() };
                    world.careless().writers[client].session = Some(session);
                }
                Ok(())
            });
        }
        let request = InitProducerIdRequest::default()
            .with_transactional_id((kind == Kind::Transactional).then(|| transactional_id(client)))
            .with_transaction_timeout_ms((TRANSACTION_TIMEOUT / 1000) as i32);
        let initialize = move |world: &mut Self, node| {
            world.ask((Client::Careless(client), node), 5, request, move |world, response| {
                let id = response.producer_id.0.cast_unsigned();
                let session = Session { id, epoch: response.producer_epoch, ..Session::default() };
                world.careless().writers[client].session = (response.error_code == 0).then_some(session);
                Ok(())
            })
        };
        if kind == Kind::Idempotent {
            return initialize(self, node);
        }
        self.with_coordinator((Client::Careless(client), node), TRANSACTION, client, initialize)
    }

    /// Returns `false` if there is no topic to write to.
    fn make_batch(&mut self, client: usize, kind: Kind) -> bool {
        if kind != Kind::Native {
            let may_be_elastic = self.chance(0.01);
            let Some(topic) = self.pick_topic(|row| is_open(row) && (row.is_fixed() || may_be_elastic))
            else {
                return false;
            };
            self.session_of(client).target = self.pick_partition(topic);
        }
        let target = self.session_of(client).target;
        let key_prefix = state(self).writers[client].key_prefix;
        let stem = format!("w{client}.{key_prefix}.{}", target.number);
        let now = self.clock.now;
        let skew_ms = self.pick(&[0, 0, -20 * MINUTE_MS, -10 * YEAR_MS, 20 * MINUTE_MS, 50 * MINUTE_MS]);
        for _ in 0..self.pick(&[1, 2, 4]) {
            // Half of the keys fall out of use, so that their last records stay in old segments.
            let key = self.pick(&[0, now / (2 * SECOND)]) + self.pick(&[0, 1, 2]);
            let mut record = Record {
                key: self.vary_key(target.topic, &stem, key),
                value: "v".repeat(self.pick(&[1, 20, 80])).into(),
                timestamp: (WALL_MS + now / 1000).saturating_add_signed(skew_ms),
                headers: Vec::new(),
            };
            if self.chance(0.2) && record.key.is_some() {
                record = record.into_tombstone();
            }
            self.schedule_record(&mut record);
            let model = &mut self.careless().model;
            let number = model.add(target.topic, record, now);
            if kind == Kind::Transactional {
                model.set_visibility(&[number], Visibility::Forbidden);
            }
            self.session_of(client).batch.push(number);
        }
        true
    }

    /// Favours the first partition, so that it reaches its limits.
    pub(super) fn pick_partition(&mut self, topic: usize) -> Partition {
        let count = state(self).model.row(topic).map_or(1, |row| row.partition_count() as i32);
        let any = self.records.rng.random_range(0..count);
        Partition { topic, number: self.pick(&[0, any, any]) }
    }

    fn send_native_batch(&mut self, client: usize, node: NodeId, is_retry: bool) -> Checked {
        let session = self.session_of(client);
        let Session { id, target, clock_base_ms, .. } = *session;
        let first = *session.sequences.entry(target).or_default();
        let batch = session.batch.clone();
        self.clock.log(|| format!("writer {client} sends {batch:?} to {target:?}"));
        let writes = &state(self).model.writes;
        let mut encoded = BytesMut::new();
        for number in &batch {
            writes[*number].record.encode(&mut encoded);
        }
        let encoded = encoded.freeze();
        let sequence = ProducerSequence {
            producer: ProducerId(id),
            epoch: ProducerEpoch(0),
            first,
            resolved_below: first,
            first_sent_at: WallTime(clock_base_ms + writes[batch[0]].sent_at / 1000),
            after: None,
            is_retry,
        };
        let produce = Produce {
            sequence: Some(sequence),
            routing: Routing::Count(target.number.cast_unsigned()),
            wants_ids: true,
            ..Produce::new(Some(bytes(&topic_name(target.topic))), encoded.clone(), batch.len() as u32)
        };
        self.call_then(client, node, Request::Produce(produce), move |world, reply| match reply {
            Reply::Ok(Payload::StoredAt(stored)) => {
                let Some(ids) = stored.ids(&encoded) else { return unexpected(reply) };
                for (number, id) in batch.iter().zip(ids) {
                    world.careless().model.locate(*number, Place { range: id.range, offset: id.offset })?;
                }
                world.on_batch_stored(client)
            }
            Reply::Ok(Payload::Stored(_)) => world.on_batch_stored(client),
            Reply::Failed(Reason::ProducerForgotten | Reason::OutOfWindow) => {
                world.summary.producer_state_expired += 1;
                world.end_session(client);
                Ok(())
            }
            Reply::Failed(reason) if *reason != Reason::InternalError => {
                world.session_of(client).last_error = reason.as_str().to_owned();
                Ok(())
            }
            _ => unexpected(reply),
        })
    }

    pub(super) fn send_kafka_batch(&mut self, client: usize, node: NodeId) -> Checked {
        let kind = state(self).writers[client].kind;
        let version = if client == VERSION_1_WRITER { 9 } else { 12 };
        let session = self.session_of(client);
        let Session { id, epoch, target, .. } = *session;
        let base_sequence = session.sequences.entry(target).or_default().cast_signed();
        let batch = session.batch.clone();
        let producer = batch::Producer { id: id.cast_signed(), epoch, base_sequence };
        self.clock.log(|| format!("writer {client} sends {batch:?} to {target:?} as {producer:?}"));
        let data = state(self).model.kafka_batch(target.number, &batch, Some(producer));
        let request = produce_request(target.topic, vec![data])
            .with_transactional_id((kind == Kind::Transactional).then(|| transactional_id(client)));
        self.ask((Client::Careless(client), node), version, request, move |world, response| {
            let result = &response.responses[0].partition_responses[0];
            match ErrorCode::try_from_code(result.error_code) {
                None => {
                    world.summary.kafka_batches += 1;
                    world.careless().model.locate_batch(&batch, result)?;
                    return world.on_batch_stored(client);
                }
                Some(error) if error.is_retriable() => {
                    world.session_of(client).last_error = format!("{error:?}: {:?}", result.error_message);
                }
                // The topic is sealed or elastic.
                Some(ErrorCode::InvalidTopicException) => world.end_session(client),
                // The transaction has timed out, or the operator has aborted it.
                Some(ErrorCode::InvalidProducerEpoch | ErrorCode::InvalidTxnState)
                    if kind == Kind::Transactional =>
                {
                    world.end_session(client);
                }
                Some(_) => return unexpected(&(client, world.session_of(client), result)),
            }
            Ok(())
        })
    }

    fn on_batch_stored(&mut self, client: usize) -> Checked {
        let is_transactional = state(self).writers[client].kind == Kind::Transactional;
        let session = self.session_of(client);
        session.admitted.insert(session.target);
        let batch = session.batch.clone();
        if !is_transactional {
            self.careless().model.set_visibility(&batch, Visibility::Required);
        }
        let is_late = state(self).model.writes[batch[0]].sent_at + SECOND < self.clock.now;
        self.summary.late_retries += u64::from(is_late);
        if is_late || self.chance(0.2) {
            self.check_min_insync(batch[0])?;
        }
        let writer = &mut self.careless().writers[client];
        if writer.misses_next_ack {
            writer.misses_next_ack = false;
            writer.idle_until = u64::MAX;
            return Ok(());
        }
        if self.is_unlucky(0.04) {
            let seconds = if is_transactional { 2 } else { self.pick(&[1, 3, 8, 20]) };
            self.careless().writers[client].idle_until = self.clock.now + seconds * SECOND;
            return Ok(());
        }
        self.summary.records_acknowledged += batch.len() as u64;
        let session = self.session_of(client);
        *session.sequences.entry(session.target).or_default() += batch.len() as u32;
        session.batch.clear();
        if is_transactional {
            session.transaction.extend(batch);
            self.deliver_previous_end(client);
        }
        Ok(())
    }

    /// Returns whether the writer asks to commit its transaction, whose records may then appear.
    pub(super) fn choose_end(&mut self, client: usize) -> bool {
        let transaction = self.session_of(client).transaction.clone();
        let commits = self.chance(0.8);
        if commits {
            for number in &transaction {
                let write = &mut self.careless().model.writes[*number];
                write.visibility = Visibility::Allowed;
                write.transaction.clone_from(&transaction);
            }
        }
        commits
    }

    pub(super) fn on_careless_commit(&mut self, transaction: &[usize]) {
        self.careless().model.set_visibility(transaction, Visibility::Required);
        self.summary.transactions_committed += 1;
    }

    /// Without a successful response, the writer starts again with a new epoch.
    fn end_careless_transaction(&mut self, client: usize, node: NodeId) -> Checked {
        let commits = self.choose_end(client);
        let Session { id, epoch, transaction, .. } = std::mem::take(self.session_of(client));
        self.end_session(client);
        let request = EndTxnRequest::default()
            .with_transactional_id(transactional_id(client))
            .with_producer_id(id.cast_signed().into())
            .with_producer_epoch(epoch)
            .with_committed(commits);
        self.with_coordinator(
            (Client::Careless(client), node),
            TRANSACTION,
            client,
            move |world, coordinator| {
                world.ask((Client::Careless(client), coordinator), 5, request, move |world, response| {
                    if response.error_code != 0 {
                        return Ok(());
                    }
                    if commits {
                        world.on_careless_commit(&transaction);
                    }
                    let id = response.producer_id.0.cast_unsigned();
                    let session = Session { id, epoch: response.producer_epoch, ..Session::default() };
                    world.careless().writers[client].session = Some(session);
                    Ok(())
                })
            },
        )
    }
}
