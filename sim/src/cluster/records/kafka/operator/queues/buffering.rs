//! A worker whose client buffers as Java's does, and whose application renews its slow jobs in time.
//!
//! The client fetches from the leaders of all its assigned partitions at once, until one of them has records. It keeps
//! what the others send later. The application gets one poll's records at a time, and can renew only those.
//!
//! An acknowledgement goes to the session that has brought its record. The client drops it if that session has ended,
//! or if the partition has another leader by then.

use std::collections::VecDeque;

use broker::ConnectionId;
use kafka::messages::share_fetch_response::PartitionData;
use kafka::messages::{MetadataRequest, MetadataResponse, ShareAcknowledgeResponse, ShareFetchResponse};
use kafka::{ErrorCode, Uuid};
use types::NodeId;
use types::collections::{SortedMap, SortedSet};

use super::super::super::unexpected;
use super::super::writers::Partition;
use super::super::{Client, SECOND};
use super::requests::{Assigned, Draft, Limits, Slot};
use super::sessions::Grant;
use super::{BUFFERED, Checked, id_of, queues};
use crate::cluster::world::World;
use crate::invariants::Violation;
use crate::invariants::queues::{Acknowledgement, Action, Answer};

const VERSION: i16 = 2;
/// A little less than the broker waits for a silent session, before it serves the member's other ones again.
const SILENCE: u64 = 3 * SECOND / 2;
const METADATA_BACKOFF: u64 = 3 * SECOND / 10;

/// One process of such a worker.
#[derive(Debug, Default)]
pub(super) struct Consumer {
    /// Its `max.poll.records`.
    poll_records: usize,
    /// Whether the application commits its acknowledgements. Otherwise its next poll sends them, and that fetches too.
    commits: bool,
    renewal_interval: u64,
    /// It keeps each until that node disowns the partition, or leaves the cluster.
    leaders: SortedMap<Partition, NodeId>,
    has_stale_leaders: bool,
    next_metadata_at: u64,
    /// By topic, also of those that it is no longer assigned.
    ids: SortedMap<usize, Uuid>,
    links: SortedMap<NodeId, Link>,
    /// Set from a poll that finds nothing until records arrive.
    wants_records: bool,
    /// What the application has yet to see.
    buffer: VecDeque<Job>,
    /// What is left of the application's last poll.
    running: Vec<Job>,
}

/// The share session on one node.
#[derive(Debug, Default)]
struct Link {
    connection: Option<ConnectionId>,
    epoch: i32,
    partitions: SortedSet<Partition>,
    is_waiting: bool,
    unsent: SortedMap<Slot, Decision>,
}

#[derive(Clone, Copy, Debug)]
struct Job {
    slot: Slot,
    node: NodeId,
    record: usize,
    /// Its index in the record's story.
    delivery: usize,
    /// Its lock cannot time out before this.
    locked_until: u64,
    has_session: bool,
    /// From then on, the broker may take its session for one that has lost it.
    doubted_from: u64,
    /// A fault has let it wait in the buffer.
    is_excused: bool,
    ends_at: u64,
    renews_at: u64,
}

#[derive(Clone, Copy, Debug)]
struct Decision {
    action: Action,
    /// `None` for an offset without a record.
    entry: Option<Entry>,
}

/// Where the stories have an acknowledgement.
#[derive(Clone, Copy, Debug)]
struct Entry {
    record: usize,
    acknowledgement: usize,
}

/// A request in flight.
struct Pending {
    worker: usize,
    node: NodeId,
    sent_at: u64,
    meets_stop: bool,
    decisions: SortedMap<Slot, Decision>,
}

impl Job {
    /// Whether the broker certainly knows that its member works on it.
    fn is_known_at(&self, time: u64) -> bool {
        time < self.locked_until.min(self.doubted_from)
    }
}

impl Consumer {
    fn partition(&self, id: Uuid, number: i32) -> Option<Partition> {
        self.ids.iter().find(|(_, known)| **known == id).map(|(&topic, _)| Partition { topic, number })
    }

    fn drop_link(&mut self, node: NodeId) {
        self.links.remove(&node);
        self.has_stale_leaders = true;
        for job in self.running.iter_mut().chain(&mut self.buffer).filter(|job| job.node == node) {
            job.has_session = false;
            job.doubted_from = 0;
        }
    }

    fn assigned(&self, partitions: impl Iterator<Item = Partition>) -> SortedMap<usize, Assigned> {
        let mut topics = SortedMap::new();
        for Partition { topic, number } in partitions {
            let empty = Assigned { id: self.ids[&topic], partitions: Vec::new() };
            topics.entry(topic).or_insert(empty).partitions.push(number);
        }
        topics
    }
}

/// The application.
impl World {
    fn consumer_of(&mut self, index: usize) -> &mut Consumer {
        &mut self.worker(index).member.consumer
    }

    pub(super) fn run_buffering_worker(&mut self, index: usize) -> Checked {
        if self.worker(index).member.id.is_empty() {
            return Ok(());
        }
        if self.consumer_of(index).poll_records == 0 {
            self.consumer_of(index).poll_records = self.pick(&[1, 1, 5, 500]);
            self.consumer_of(index).commits = self.chance(0.5);
            let lock = queues(self).rules(BUFFERED).lock_min;
            self.consumer_of(index).renewal_interval = self.pick(&[lock / 4, 6 * lock / 10]);
        }
        if self.is_hurried() {
            self.consumer_of(index).poll_records = 500;
        }
        self.forget_broken_links(index);
        self.work_on_jobs(index);
        self.poll_buffer(index);
        self.send_to_leaders(index)
    }

    /// Jobs stay slow for a while after the faults, which then excuse nothing.
    fn is_hurried(&self) -> bool {
        queues(self).draining_since.is_some_and(|since| self.clock.now > since + 12 * SECOND)
    }

    /// Whether the node must know that the application has one of its records.
    pub(super) fn runs_job_from(&mut self, index: usize, node: NodeId) -> bool {
        self.forget_broken_links(index);
        let now = self.clock.now;
        self.consumer_of(index).running.iter().any(|job| job.node == node && job.is_known_at(now))
    }

    fn work_on_jobs(&mut self, index: usize) {
        let now = self.clock.now;
        for mut job in std::mem::take(&mut self.consumer_of(index).running) {
            if job.ends_at <= now {
                let action = if self.is_unlucky(0.03) { Action::Release } else { Action::Accept };
                self.decide(index, job, action);
                continue;
            }
            if job.renews_at <= now {
                job.renews_at = now + self.consumer_of(index).renewal_interval;
                job.doubted_from = job.doubted_from.min(now + SILENCE);
                self.decide(index, job, Action::Renew);
                let consumer = self.consumer_of(index);
                consumer.wants_records |= !consumer.commits;
            }
            self.consumer_of(index).running.push(job);
        }
    }

    /// The story has the acknowledgement as refused until it is sent.
    fn decide(&mut self, index: usize, job: Job, action: Action) {
        let sent_at = self.clock.now;
        let all = &mut self.story(index, job.slot.partition.topic, job.record).acknowledgements;
        let entry = Some(Entry { record: job.record, acknowledgement: all.len() });
        all.push(Acknowledgement { delivery: job.delivery, action, sent_at, answer: Answer::Refused });
        let link = self.consumer_of(index).links.get_mut(&job.node);
        if let Some(link) = link.filter(|_| job.has_session) {
            link.unsent.insert(job.slot, Decision { action, entry });
        }
    }

    fn poll_buffer(&mut self, index: usize) {
        let consumer = self.consumer_of(index);
        if !consumer.running.is_empty() {
            return;
        }
        consumer.wants_records |= consumer.buffer.is_empty();
        let count = consumer.poll_records.min(consumer.buffer.len());
        let jobs = Vec::from_iter(consumer.buffer.drain(..count));
        let now = self.clock.now;
        let lock = queues(self).rules(BUFFERED).lock_min;
        for mut job in jobs {
            let is_slow = !self.is_hurried() && self.chance(0.04 / count as f64);
            job.ends_at = if is_slow { now + self.pick(&[lock / 2, 3 * lock / 2, 2 * lock]) } else { now };
            job.renews_at = now + self.consumer_of(index).renewal_interval;
            self.clock.log(|| format!("the application of worker {index} starts {job:?}"));
            self.summary.buffered_jobs += 1;
            self.summary.buffered_jobs_slow += u64::from(job.ends_at > now + lock);
            let story = self.story(index, job.slot.partition.topic, job.record);
            story.deliveries[job.delivery].seen_at = (!job.is_excused).then_some(now);
            self.consumer_of(index).running.push(job);
        }
    }
}

/// The client's requests.
impl World {
    fn forget_broken_links(&mut self, index: usize) {
        for node in Vec::from_iter(self.consumer_of(index).links.keys().copied()) {
            let connection = self.socket_id(Client::Worker(index), node);
            let consumer = self.consumer_of(index);
            if connection.is_none() || connection != consumer.links[&node].connection {
                consumer.drop_link(node);
            }
        }
    }

    fn send_to_leaders(&mut self, index: usize) -> Checked {
        let assignment = self.worker(index).member.assignment.clone();
        let consumer = self.consumer_of(index);
        let mut wanted: SortedMap<NodeId, SortedSet<Partition>> =
            consumer.links.keys().map(|node| (*node, SortedSet::new())).collect();
        for (topic, Assigned { id, partitions }) in assignment {
            consumer.ids.insert(topic, id);
            for partition in partitions.into_iter().map(|number| Partition { topic, number }) {
                match consumer.leaders.get(&partition) {
                    Some(leader) => _ = wanted.entry(*leader).or_default().insert(partition),
                    None => consumer.has_stale_leaders = true,
                }
            }
        }
        for (node, partitions) in wanted {
            self.send_on_link(index, node, partitions)?;
        }
        self.refresh_leaders(index)
    }

    fn send_on_link(&mut self, index: usize, node: NodeId, partitions: SortedSet<Partition>) -> Checked {
        let sent_at = self.clock.now;
        let member = kafka::string(self.worker(index).member.id.clone());
        let consumer = self.consumer_of(index);
        if !consumer.wants_records && !consumer.links.contains_key(&node) {
            return Ok(());
        }
        let link = consumer.links.entry(node).or_default();
        if link.is_waiting {
            return Ok(());
        }
        let mut decisions = std::mem::take(&mut link.unsent);
        decisions
            .retain(|slot, _| consumer.leaders.get(&slot.partition).is_none_or(|leader| *leader == node));
        let has_partitions = !partitions.is_empty() || !link.partitions.is_empty();
        let fetches = consumer.wants_records && has_partitions && (!consumer.commits || decisions.is_empty());
        if !fetches && decisions.is_empty() {
            return Ok(());
        }
        let epoch = link.epoch;
        link.epoch += 1;
        link.is_waiting = true;
        let acknowledged = SortedSet::from_iter(decisions.keys().map(|slot| slot.partition));
        let mut forgotten = SortedSet::new();
        if fetches {
            forgotten
                .extend(link.partitions.union(&acknowledged).filter(|it| !partitions.contains(it)).copied());
            link.partitions.clone_from(&partitions);
        }
        for job in consumer.running.iter_mut().chain(&mut consumer.buffer) {
            if job.node == node && forgotten.contains(&job.slot.partition) {
                job.doubted_from = 0;
            }
        }
        let draft = Draft {
            group: id_of(BUFFERED),
            member,
            epoch,
            topics: consumer.assigned(partitions.union(&acknowledged).copied()),
            forgotten: consumer.assigned(forgotten.into_iter()),
            actions: decisions.iter().map(|(slot, decision)| (*slot, decision.action)).collect(),
        };
        let limits =
            Limits { records: consumer.poll_records as i32, bytes_min: 1, bytes: 1 << 20, wait_ms: 500 };
        let is_beside_another = consumer.links.values().filter(|link| link.is_waiting).count() > 1;
        self.summary.buffered_requests_at_once += u64::from(is_beside_another);

        let pending = Pending { worker: index, node, sent_at, meets_stop: self.is_stopping(node), decisions };
        for (slot, decision) in &pending.decisions {
            self.set_answer(index, *slot, *decision, Answer::Unknown);
        }
        let socket = (Client::Worker(index), node);
        if fetches {
            let limits = if draft.renews() { Limits::default() } else { limits };
            self.ask(socket, VERSION, draft.fetch(limits), move |world, response| {
                world.on_link_fetched(&pending, &response)
            })?;
        } else {
            self.ask(socket, VERSION, draft.acknowledge(), move |world, response| {
                world.on_link_acknowledged(&pending, &response)
            })?;
        }
        let connection = self.socket_id(Client::Worker(index), node);
        self.consumer_of(index).links.entry(node).or_default().connection = connection;
        Ok(())
    }

    fn refresh_leaders(&mut self, index: usize) -> Checked {
        let now = self.clock.now;
        let client = Client::ShareMember(index);
        let is_due = self.consumer_of(index).has_stale_leaders;
        if !is_due || now < self.consumer_of(index).next_metadata_at || self.requests_in_flight(client) > 0 {
            return Ok(());
        }
        let Some(node) = self.random_serving_node() else { return Ok(()) };
        self.consumer_of(index).next_metadata_at = now + METADATA_BACKOFF;
        self.ask((client, node), 12, MetadataRequest::default().with_topics(None), move |world, response| {
            world.on_leaders(index, &response);
            Ok(())
        })
    }
}

/// The client's responses.
impl World {
    fn on_leaders(&mut self, index: usize, response: &MetadataResponse) {
        let mut nodes = SortedMap::new();
        for broker in &response.brokers {
            let found = self.nodes.iter().find(|(_, node)| node.state.name == *broker.host);
            nodes.extend(found.map(|(id, _)| (broker.node_id.0, *id)));
        }
        let consumer = self.consumer_of(index);
        consumer.has_stale_leaders = false;
        consumer.leaders.retain(|_, leader| nodes.values().any(|node| node == leader));
        for topic in &response.topics {
            for row in &topic.partitions {
                let partition = consumer.partition(topic.topic_id, row.partition_index);
                if let Some((partition, leader)) = partition.zip(nodes.get(&row.leader_id.0)) {
                    consumer.leaders.entry(partition).or_insert(*leader);
                }
            }
        }
    }

    fn partition_of_row(&mut self, index: usize, id: Uuid, number: i32) -> Result<Partition, Violation> {
        let partition = self.consumer_of(index).partition(id, number);
        partition.ok_or_else(|| Violation::new("WIRE", format!("the session has no topic {id}")))
    }

    fn on_link_acknowledged(&mut self, pending: &Pending, response: &ShareAcknowledgeResponse) -> Checked {
        let mut codes = SortedMap::new();
        for topic in &response.responses {
            for row in &topic.partitions {
                let partition = self.partition_of_row(pending.worker, topic.topic_id, row.partition_index)?;
                codes.insert(partition, row.error_code);
            }
        }
        self.on_link_response(pending, response.error_code, &codes)
    }

    fn on_link_fetched(&mut self, pending: &Pending, response: &ShareFetchResponse) -> Checked {
        let index = pending.worker;
        let mut rows = SortedMap::new();
        for topic in &response.responses {
            for row in &topic.partitions {
                rows.insert(self.partition_of_row(index, topic.topic_id, row.partition_index)?, row);
            }
        }
        let codes = rows.iter().map(|(partition, row)| (*partition, row.acknowledge_error_code)).collect();
        self.on_link_response(pending, response.error_code, &codes)?;
        let mut jobs = Vec::new();
        for (partition, row) in rows {
            match ErrorCode::try_from_code(row.error_code) {
                None => jobs.extend(self.take_jobs(pending, partition, row)?),
                Some(ErrorCode::CorruptMessage) => self.on_stopped_at_loss(row)?,
                Some(ErrorCode::NotLeaderOrFollower) => {
                    _ = self.consumer_of(index).leaders.remove(&partition)
                }
                Some(error) if error.is_retriable() => self.consumer_of(index).has_stale_leaders = true,
                Some(_) => return unexpected(row),
            }
        }
        if !jobs.is_empty() {
            self.add_to_buffer(index, jobs);
        }
        Ok(())
    }

    /// `codes` has the result of each partition's acknowledgements.
    fn on_link_response(
        &mut self,
        pending: &Pending,
        code: i16,
        codes: &SortedMap<Partition, i16>,
    ) -> Checked {
        let index = pending.worker;
        let consumer = self.consumer_of(index);
        match ErrorCode::try_from_code(code) {
            None => consumer.links.entry(pending.node).or_default().is_waiting = false,
            Some(ErrorCode::ShareSessionNotFound) => consumer.drop_link(pending.node),
            Some(error) => return unexpected(&error),
        }
        let lock = queues(self).rules(BUFFERED).lock_min;
        let now = self.clock.now;
        for (&slot, &decision) in &pending.decisions {
            let answer = match codes.get(&slot.partition) {
                _ if code != 0 => Answer::Refused,
                Some(result) => self.answer_of(slot.partition, *result)?,
                None => return Err(Violation::new("WIRE", format!("{slot:?} has no result"))),
            };
            self.set_answer(index, slot, decision, answer);
            let consumer = self.consumer_of(index);
            consumer.has_stale_leaders |= answer == Answer::Unknown;
            for job in consumer.running.iter_mut().chain(&mut consumer.buffer).filter(|job| job.slot == slot)
            {
                if decision.action != Action::Renew {
                    // It was meant for an earlier delivery, but may have ended this one.
                    job.locked_until = 0;
                } else if matches!(answer, Answer::ConfirmedAt(at) if at < job.locked_until) {
                    job.locked_until = job.locked_until.max(pending.sent_at + lock);
                    if now < job.doubted_from {
                        job.doubted_from = u64::MAX;
                    }
                }
            }
        }
        Ok(())
    }

    fn set_answer(&mut self, index: usize, slot: Slot, decision: Decision, answer: Answer) {
        if let Some(Entry { record, acknowledgement }) = decision.entry {
            self.story(index, slot.partition.topic, record).acknowledgements[acknowledgement].answer = answer;
        }
    }

    fn take_jobs(
        &mut self,
        pending: &Pending,
        partition: Partition,
        row: &PartitionData,
    ) -> Result<Vec<Job>, Violation> {
        let Pending { worker, node, sent_at, meets_stop, .. } = *pending;
        let holder = self.worker(worker).member.holder;
        let grant = Grant { worker, holder, asked_at: sent_at, may_precede_reset: false, meets_stop };
        let locked_until = sent_at + queues(self).rules(BUFFERED).lock_min;
        let is_slow = self.clock.now > sent_at + SILENCE;
        let mut jobs = Vec::new();
        for (slot, held) in self.add_deliveries(grant, partition, row)? {
            let Some(held) = held else {
                let link = self.consumer_of(worker).links.entry(node).or_default();
                link.unsent.insert(slot, Decision { action: Action::Gap, entry: None });
                continue;
            };
            jobs.push(Job {
                slot,
                node,
                record: held.record,
                delivery: held.delivery,
                locked_until,
                has_session: true,
                doubted_from: if is_slow { 0 } else { u64::MAX },
                is_excused: false,
                ends_at: 0,
                renews_at: 0,
            });
        }
        Ok(jobs)
    }

    /// The broker knows that the application is busy only while a session of its member holds a lock.
    fn add_to_buffer(&mut self, index: usize, mut jobs: Vec<Job>) {
        let now = self.clock.now;
        let holder = self.worker(index).member.holder;
        self.forget_broken_links(index);
        let has_left = queues(self).doubts[holder] <= now;
        // The leaders of two topics must reach each other, and know of the member's subscription.
        let is_calm = queues(self).draining_since.is_some_and(|since| now > since + 4 * SECOND);
        let consumer = self.consumer_of(index);
        consumer.wants_records = false;
        let is_busy = !consumer.running.is_empty();
        let hides = |running: &Job| {
            let has_same_topic =
                jobs.iter().any(|job| job.slot.partition.topic == running.slot.partition.topic);
            running.is_known_at(now) && jobs[0].is_known_at(now) && (has_same_topic || is_calm) && !has_left
        };
        if let Some(in_hand) = consumer.running.iter().copied().find(hides) {
            let detail = format!("at {now}, worker {index} gets {:?} while it runs {in_hand:?}", jobs[0]);
            self.queues_mut().hidden_lock.get_or_insert(detail);
        } else if is_busy {
            self.summary.buffered_jobs_excused += jobs.len() as u64;
            for job in &mut jobs {
                job.is_excused = true;
            }
        }
        self.consumer_of(index).buffer.extend(jobs);
        self.poll_buffer(index);
    }
}
