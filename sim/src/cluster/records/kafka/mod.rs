//! The `kafka` world: Kafka clients share the topics of `records` with its native producers and readers.
//!
//! The clients ([`producer`], [`consumer`], [`member`]) are models that exchange encoded requests with the real
//! connection machine ([`port`]). They use any node, whatever the leader. Their records pass through
//! [`super::model`] like the native ones, and [`crate::invariants::kafka`] adds the rules for offsets and commits.
//!
//! - Topic 0 splits and merges all the time, and so refuses Kafka producers. Topic 1 is fixed, and grows.
//! - There is an [`impatient`] producer of each protocol.
//! - Every third consumer has a rack.
//! - Even seeds have the faults of `records`, and odd ones the brief faults of `pipelines`.
//! - In one seed in three, topic 0 keeps its range until a Kafka write makes it fixed. The operator undoes that,
//!   rarely with a split that races the next write, and later adds partitions.
//! - In one seed in seven, records expire and ranges are removed. There are no Kafka producers then: retries
//!   after an expiry are the subject of [`operator`].

pub mod balance;
pub mod compaction;
mod consumer;
mod fetch_session;
mod gaps;
pub(super) mod impatient;
mod member;
pub mod namesakes;
pub mod operator;
mod port;
mod producer;
pub mod scenarios;
mod scripted_member;
pub mod transactions;

use std::time::Duration;

use broker::{Config, ConnectionId};
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::{MetadataRequest, TopicName};
use kafka::{ErrorCode, Uuid};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use types::NodeId;
use types::collections::SortedMap;
use wire::request::SettingChanges;

use self::consumer::{Consumer, Group, Protocol};
use self::port::{Client, Socket};
use self::producer::Producer;
use super::loss::Loss;
use super::{Records, bytes, topic_name};
use crate::cluster::client::Op;
use crate::cluster::world::{SimEvent, World};
use crate::driver::ProcessId;
use crate::harness::{Options, Outcome, Simulation};
use crate::invariants::Violation;
use crate::invariants::kafka::Offsets;

const FIXED_TOPIC: usize = 1;
/// The partitions that it is created with.
const FIXED_PARTITIONS: i32 = 2;
/// When topic 0 may have its first Kafka write, and its first growth, in microseconds.
const FIRST_WRITE: std::ops::Range<u64> = 4_000_000..12_000_000;
const FIRST_GROWTH: u64 = 15_000_000;
const BRIEF_FAULTS: usize = 30;

type Checked = Result<(), Violation>;

#[derive(Default)]
pub(in crate::cluster) struct Kafka {
    sockets: SortedMap<ConnectionId, Socket>,
    producers: Vec<Producer>,
    consumers: Vec<Consumer>,
    groups: Vec<Group>,
    fetch_sessions: SortedMap<(Client, NodeId), fetch_session::FetchSession>,
    gaps: gaps::Gaps,
    impatient: impatient::Impatient,
    transactions: transactions::Transactions,
    namesakes: Option<namesakes::Namesakes>,
    pub(super) careless: Option<operator::Careless>,
    pub(super) balance: Option<balance::Balance>,
    pub(super) offsets: Offsets,
    pub(in crate::cluster) compaction: Option<compaction::Compaction>,
    /// Whether topic 0 is meant to become fixed.
    converts_topic: bool,
    has_long_sessions: bool,
    /// When each process last reached a quorum of the cluster Raft group.
    quorum_at: SortedMap<ProcessId, u64>,
    is_closed: bool,
}

/// What a client knows of its topic.
#[derive(Clone, Copy, Debug, Default)]
struct View {
    id: Uuid,
    partitions: i32,
}

/// Runs one seed.
pub fn run(seed: u64, options: Options) -> Outcome {
    let mut world = World::new(seed, options);
    let mut records = Records::new(seed);
    let rng = &mut records.rng;
    let kafka = &mut records.kafka;
    let topics = records.topics.len();
    kafka.converts_topic = seed.is_multiple_of(3);
    if seed % 7 == 6 {
        records.loss = Loss::with_long_history(seed);
    } else {
        kafka.producers =
            (0..rng.random_range(2..5)).map(|index| Producer::new(index % topics, rng)).collect();
    }
    for protocol in [Protocol::Classic, Protocol::Consumer, Protocol::None, Protocol::None] {
        let topic = if rng.random() { 0 } else { rng.random_range(0..topics) };
        kafka.add_group(topic, protocol, rng);
    }
    for consumer in &mut kafka.consumers {
        consumer.alternates = seed % 5 < 2;
    }
    for consumer in kafka.consumers.iter_mut().step_by(3) {
        consumer.set_rack(u128::from(seed % 3));
    }
    for producer in &mut records.producers {
        producer.first_partitions = match producer.topic {
            FIXED_TOPIC => Some(2),
            0 if records.kafka.converts_topic => Some(1),
            _ => None,
        };
    }
    world.records = records;
    if topics > FIXED_TOPIC {
        world.add_impatient_producers(&[impatient::Protocol::Native, impatient::Protocol::Kafka]);
    } else {
        world.add_impatient_producers(&[impatient::Protocol::Native]);
    }
    run_world(world, seed.is_multiple_of(2))
}

/// Starts the Kafka clients on at least three nodes, injects faults and heals.
fn run_world(mut world: World, has_long_faults: bool) -> Outcome {
    while world.nodes.len() < 3 {
        world.add_node();
    }
    if world.kafka().converts_topic
        && let Some(settings) = &mut world.records.settings
    {
        settings.split_rate = None;
    }
    world.clock.schedule_in(1_500_000, SimEvent::KafkaTick);
    world.run_script(|world| {
        if has_long_faults { world.run_fault_phase() } else { world.run_brief_faults() }?;
        world.heal()
    })
}

impl Kafka {
    pub(super) fn is_enabled(&self) -> bool {
        !self.groups.is_empty()
            || self.transactions.is_enabled()
            || self.namesakes.is_some()
            || self.careless.is_some()
            || self.balance.is_some()
    }

    pub(super) fn has_transactions(&self) -> bool {
        self.transactions.is_enabled()
    }

    pub(in crate::cluster) fn is_fixed(&self, topic: &str) -> bool {
        self.is_enabled() && topic == topic_name(FIXED_TOPIC)
    }

    /// Whether a split would keep a topic that is meant to become fixed from doing so.
    pub(in crate::cluster) fn awaits_first_write(&self, topic: &str, now: u64) -> bool {
        self.converts_topic && topic == topic_name(0) && now < FIRST_WRITE.end
    }

    pub(in crate::cluster) fn fixed_topic_settings(&self) -> SettingChanges {
        self.transactions.settings()
    }

    pub(super) fn configure(&self, config: &mut Config) {
        self.transactions.configure(config);
        if let Some(careless) = &self.careless {
            careless.configure(config);
        }
        if let Some(balance) = &self.balance {
            balance.configure(config);
        }
        if self.namesakes.is_some() {
            config.set_period("trash.retention.ms", Duration::from_secs(86_400));
        }
        self.compaction.iter().for_each(|compaction| compaction.configure(config));
        if self.is_enabled() {
            config.kafka.address = Some(format!("{}:9092", config.identity.name).into());
            // Room for about three sessions, so that some are declined or evicted.
            config.budget.fetch_session_bytes = 16 * 1024;
            config.set_period("group.initial.rebalance.delay.ms", Duration::from_millis(300));
            config.set_period("group.min.session.timeout.ms", self.session_timeout());
            config.set_period("group.max.session.timeout.ms", self.session_timeout());
            config.set_period("consumer.session.timeout.ms", self.session_timeout());
        }
    }

    /// Usually short, so that a run has many expired members.
    fn session_timeout(&self) -> Duration {
        Duration::from_secs(if self.has_long_sessions { 20 } else { 3 })
    }

    fn add_group(&mut self, topic: usize, protocol: Protocol, rng: &mut SmallRng) {
        for _ in 0..if protocol == Protocol::None { 1 } else { rng.random_range(2..4) } {
            self.consumers.push(Consumer::new(self.groups.len(), topic, protocol, rng));
        }
        self.groups.push(Group::default());
    }
}

impl World {
    fn kafka(&mut self) -> &mut Kafka {
        &mut self.records.kafka
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.records.rng).expect("there is a choice")
    }

    /// Whether a client or its connection misbehaves now.
    fn is_unlucky(&mut self, chance: f64) -> bool {
        let is_calm = self.records.kafka.balance.as_ref().is_some_and(balance::Balance::is_calm);
        !self.healing && !is_calm && self.chance(chance)
    }

    fn run_brief_faults(&mut self) -> Checked {
        self.boot_all();
        self.wait(Self::convergence_blocker)?;
        self.create_missing_topics()?;
        self.start_record_workload();
        for _ in 0..BRIEF_FAULTS {
            let micros = self.pick(&[100_000, 300_000, 300_000, 1_000_000, 2_500_000]);
            self.inject_brief_fault(micros);
            self.run_until(self.clock.now + micros)?;
            self.heal_network();
            if self.is_unlucky(0.1) {
                self.request_reshard()?;
            }
            self.run_until(self.clock.now + 200_000)?;
        }
        self.stall_impatient_producer()
    }

    /// Lets one producer and one consumer act, and sometimes the operator.
    pub(in crate::cluster) fn kafka_tick(&mut self) -> Checked {
        if self.records.kafka.is_closed {
            return Ok(());
        }
        self.accept_open_gaps()?;
        let rng = &mut self.records.rng;
        let kafka = &self.records.kafka;
        if kafka.compaction.is_some() {
            return self.compaction_tick();
        } else if kafka.balance.is_some() {
            return self.balance_tick();
        }
        self.clock.schedule_in(rng.random_range(500..25_000), SimEvent::KafkaTick);
        if kafka.transactions.is_enabled() {
            return self.transactions_tick();
        } else if kafka.namesakes.is_some() {
            return self.namesakes_tick();
        } else if kafka.careless.is_some() {
            return self.careless_tick();
        }
        // The producers share far fewer turns, because each record costs disk work.
        let producer = Some(rng.random_range(0..20)).filter(|index| *index < kafka.producers.len());
        let consumer = rng.random_range(0..kafka.consumers.len());
        self.check_kafka_sockets()?;
        let Some(node) = self.random_serving_node() else { return Ok(()) };
        producer.map_or(Ok(()), |index| self.run_kafka_producer(index, node))?;
        self.run_kafka_consumer(consumer, node)?;
        if self.is_unlucky(0.02) { self.change_partitions(node) } else { Ok(()) }
    }

    fn change_partitions(&mut self, via: NodeId) -> Checked {
        let converts = self.kafka().converts_topic;
        match self.records.rng.random_range(0..20) {
            0 => {
                let topic = Some(bytes(&topic_name(FIXED_TOPIC)));
                let total = self.pick(&[3, 4]);
                self.request(
                    via,
                    Op::Alter(wire::Request::AddPartitions {
                        topic,
                        total,
                        dry_run: false,
                        assignments: Vec::new(),
                    }),
                )
            }
            1 if converts && self.clock.now > FIRST_WRITE.end => self.split_or_merge(),
            _ if converts => self.change_kind(via),
            _ => self.split_or_merge(),
        }
    }

    /// Makes topic 0 elastic again, or adds partitions to it.
    fn change_kind(&mut self, via: NodeId) -> Checked {
        let topic = Some(bytes(&topic_name(0)));
        let request = if self.clock.now > FIRST_GROWTH && self.is_unlucky(0.4) {
            wire::Request::AddPartitions {
                topic,
                total: self.pick(&[2, 3]),
                dry_run: false,
                assignments: Vec::new(),
            }
        } else {
            wire::Request::MakeElastic { topic }
        };
        self.request(via, Op::Alter(request))
    }

    /// Calls `then` only if the node describes the topic.
    fn fetch_metadata(
        &mut self,
        socket: (Client, NodeId),
        topic: usize,
        then: impl FnOnce(&mut Self, View) -> Checked + 'static,
    ) -> Checked {
        let topics = vec![MetadataRequestTopic::default().with_name(Some(name_of(topic)))];
        let exists = self.model.topic(&topic_name(topic)).created.acked > 0;
        self.ask(socket, 12, MetadataRequest::default().with_topics(Some(topics)), move |world, response| {
            let found = &response.topics[0];
            match ErrorCode::try_from_code(found.error_code) {
                None => then(world, View { id: found.topic_id, partitions: found.partitions.len() as i32 }),
                Some(ErrorCode::LeaderNotAvailable) => Ok(()),
                Some(ErrorCode::UnknownTopicOrPartition) if !exists => Ok(()),
                Some(_) => unexpected(&response),
            }
        })
    }

    /// Waits until every producer has stored its remaining batches, and a new one.
    pub(super) fn heal_kafka_producers(&mut self) -> Checked {
        self.wait_for(|world| {
            let stuck = world.records.kafka.producers.iter().find(|producer| !producer.is_finished());
            Ok(stuck.map(|producer| format!("a Kafka producer is stuck: {producer:?}")))
        })
    }

    /// Waits until every group, and a new reader of each topic, has all records. Then all clients disconnect.
    pub(super) fn heal_kafka_consumers(&mut self) -> Checked {
        if !self.kafka().is_enabled() {
            return Ok(());
        }
        let Records { kafka, rng, topics, .. } = &mut self.records;
        if kafka.transactions.is_enabled() {
            self.heal_transactions()?;
        } else {
            (0..topics.len()).for_each(|topic| kafka.add_group(topic, Protocol::None, rng));
            self.wait_for(|world| Ok(world.find_unconsumed()))?;
            self.check_abandoned_writes()?;
        }
        self.kafka().is_closed = true;
        Vec::from_iter(self.kafka().sockets.keys().copied()).into_iter().try_for_each(|id| self.hang_up(id))
    }
}

fn name_of(topic: usize) -> TopicName {
    kafka::string(topic_name(topic)).into()
}

fn unexpected(response: &impl std::fmt::Debug) -> Checked {
    Err(Violation::new("KAFKA-ERROR", format!("no fault explains {response:?}")))
}
