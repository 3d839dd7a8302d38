//! A worker's share session: fetches records, decides what becomes of them, and adds both to their stories.
//!
//! Each session has a connection of its own, and one request in flight. A worker may keep records across fetches, and
//! acknowledges them however late. It repeats no acknowledgement whose response is lost. In an ordered group, it
//! also keeps them across sessions, and renews the locks of a few slow jobs for seconds.
//!
//! `QUEUE-BOUND`: a response has at most the offsets that were asked for, and a record's last delivery is alone.

use broker::ConnectionId;
use kafka::messages::share_fetch_response::PartitionData;
use kafka::messages::{ShareAcknowledgeResponse, ShareFetchResponse};
use kafka::{ErrorCode, Uuid};
use rand::RngExt;
use types::NodeId;
use types::collections::SortedMap;

use super::super::super::unexpected;
use super::super::model::Place;
use super::super::readers::record_of;
use super::super::writers::Partition;
use super::super::{Client, SECOND, state};
use super::doubts::{Leadership, Regime};
use super::keys::always_fails;
use super::requests::{Assigned, Draft, Limits, Slot};
use super::{Checked, ORDERED, QueueId, id_of, is_progress_visible, queues};
use crate::cluster::world::World;
use crate::invariants::queues::{Acknowledgement, Action, Answer, Delivery, Story};
use crate::invariants::{Violation, ensure};

const FINAL_EPOCH: i32 = -1;
/// After this long, a lock of the shortest duration may time out while its node is about to return it.
const SLOW_RESPONSE: u64 = 6 * SECOND / 10;

#[derive(Debug)]
pub(super) struct Session {
    /// Its own number, or in an ordered group that of its member.
    pub(super) holder: usize,
    pub(super) node: NodeId,
    /// That of its first request.
    pub(super) connection: Option<ConnectionId>,
    /// By topic. Only their partitions may change.
    pub(super) topics: SortedMap<usize, Assigned>,
    /// That of its first topic, when it was opened.
    pub(super) regime: Option<Regime>,
    version: i16,
    epoch: i32,
    /// `None` for an offset without a record.
    held: SortedMap<Slot, Option<Held>>,
    has_ended: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    pub(super) record: usize,
    /// Its index in the record's story.
    pub(super) delivery: usize,
    count: u16,
    /// The worker only renews it until then.
    busy_until: u64,
    /// As of its delivery.
    leadership: Option<Leadership>,
    is_from_earlier_session: bool,
}

/// A request in flight.
struct Pending {
    worker: usize,
    sent_at: u64,
    may_precede_reset: bool,
    meets_stop: bool,
    acknowledged: Vec<Acknowledged>,
}

/// The fetch that has brought some records.
#[derive(Clone, Copy)]
pub(super) struct Grant {
    pub(super) worker: usize,
    pub(super) holder: usize,
    pub(super) asked_at: u64,
    pub(super) may_precede_reset: bool,
    /// Whether its node was stopping when it was sent.
    pub(super) meets_stop: bool,
}

struct Acknowledged {
    partition: Partition,
    held: Held,
    /// Its index in the record's story.
    acknowledgement: usize,
}

impl Session {
    fn partition(&self, id: Uuid, number: i32) -> Result<Partition, Violation> {
        let found = self.topics.iter().find(|(_, view)| view.id == id);
        let partition = found.map(|(&topic, _)| Partition { topic, number });
        partition.ok_or_else(|| Violation::new("WIRE", format!("the session has no topic {id}")))
    }
}

/// Requests.
impl World {
    fn share_session(&mut self, index: usize) -> &mut Session {
        self.worker(index).session.as_mut().expect("a response is dropped with its session")
    }

    pub(super) fn story(&mut self, index: usize, topic: usize, record: usize) -> &mut Story {
        let group = self.worker(index).group;
        self.queues_mut().queue(QueueId { group, topic }).stories.entry(record).or_default()
    }

    /// Hangs up. Unless the group is ordered, that releases the session's records a little later.
    pub(super) fn drop_share_session(&mut self, index: usize) {
        self.doubt_session(index);
        self.close_sockets_of(Client::Worker(index));
        let Some(mut session) = self.worker(index).session.take() else { return };
        if queues(self).group_of(index).is_ordered() && !self.is_unlucky(0.2) {
            for held in session.held.values_mut().flatten() {
                held.is_from_earlier_session = true;
            }
            self.worker(index).member.kept = session.held;
        }
    }

    /// The worker has no request in flight. A new session is opened on `node`.
    pub(super) fn continue_share_session(&mut self, index: usize, node: NodeId) -> Checked {
        let assignment = self.worker(index).member.assignment.clone();
        let goes_on = queues(self).workers[index].session.as_ref().is_some_and(|session| {
            let connection = self.socket_id(Client::Worker(index), session.node);
            let is_connected = connection.is_some() && connection == session.connection;
            is_connected && !session.has_ended && session.topics.keys().eq(assignment.keys())
        });
        if goes_on {
            self.share_session(index).topics = assignment;
            return self.send_share_request(index);
        }
        self.drop_share_session(index);
        let Some(&topic) = assignment.keys().next() else { return Ok(()) };
        let node = self.worker(index).next_node.take().unwrap_or(node);
        let group = self.worker(index).group;
        let version = self.pick(&[1, 2, 2]);
        let is_ordered = queues(self).groups[group].is_ordered();
        let holder = if is_ordered { self.worker(index).member.holder } else { self.add_holder() };
        let mut held = std::mem::take(&mut self.worker(index).member.kept);
        held.retain(|slot, _| assignment.contains_key(&slot.partition.topic));
        let session = Session {
            holder,
            node,
            connection: None,
            topics: assignment,
            regime: self.regime(QueueId { group, topic }, node),
            version,
            epoch: 0,
            held,
            has_ended: false,
        };
        self.worker(index).session = Some(session);
        self.send_share_request(index)?;
        let connection = self.socket_id(Client::Worker(index), node);
        self.share_session(index).connection = connection;
        Ok(())
    }

    fn send_share_request(&mut self, index: usize) -> Checked {
        let Session { node, version, epoch, .. } = *self.share_session(index);
        let closes = epoch > 0 && self.is_unlucky(0.03);
        let now = self.clock.now;
        let is_busy = self.share_session(index).held.values().flatten().any(|held| now < held.busy_until);
        let may_renew = version > 1 && !closes && self.is_unlucky(if is_busy { 0.5 } else { 0.1 });
        let group = self.worker(index).group;
        let topics = self.share_session(index).topics.clone();
        let may_precede_reset = topics.keys().any(|&topic| self.leader_lacks_reset(QueueId { group, topic }));
        let mut pending = Pending {
            worker: index,
            sent_at: now,
            may_precede_reset,
            meets_stop: self.is_stopping(node),
            acknowledged: Vec::new(),
        };
        let draft = Draft {
            group: id_of(group),
            member: kafka::string(self.worker(index).member.id.clone()),
            epoch: if closes { FINAL_EPOCH } else { epoch },
            topics,
            forgotten: SortedMap::new(),
            actions: if epoch == 0 { Vec::new() } else { self.work_on_records(&mut pending, may_renew) },
        };
        self.share_session(index).epoch += 1;
        if closes {
            self.doubt_session(index);
            self.share_session(index).has_ended = true;
        }
        let socket = (Client::Worker(index), node);
        if (closes || !draft.actions.is_empty()) && self.chance(0.3) {
            return self.ask(socket, version, draft.acknowledge(), move |world, response| {
                world.on_share_acknowledged(&pending, &response)
            });
        }
        let limits = if draft.renews() { Limits::default() } else { self.choose_share_limits() };
        self.ask(socket, version, draft.fetch(limits), move |world, response| {
            world.on_share_fetched(&pending, limits, &response)
        })
    }

    /// Few bytes make the node return most of the offsets that it has locked.
    fn choose_share_limits(&mut self) -> Limits {
        Limits {
            records: if self.healing { 200 } else { self.pick(&[1, 5, 20, 200]) },
            bytes_min: self.pick(&[0, 1, 1, 2000]),
            bytes: self.pick(&[1, 600, 1 << 20, 1 << 20]),
            wait_ms: self.pick(&[0, 100, 400]),
        }
    }

    /// Chooses the acknowledgements of a request, and adds them to their stories.
    fn work_on_records(&mut self, pending: &mut Pending, may_renew: bool) -> Vec<(Slot, Action)> {
        let index = pending.worker;
        let share = if self.healing { 1.0 } else { self.pick(&[0.0, 0.5, 1.0, 1.0, 1.0]) };
        let mut actions = Vec::new();
        for (slot, held) in self.share_session(index).held.clone() {
            let is_busy = !self.healing && held.is_some_and(|held| pending.sent_at < held.busy_until);
            let action = match held {
                _ if is_busy && may_renew => Action::Renew,
                _ if is_busy || !self.chance(share) => continue,
                Some(held) => self.choose_action(index, held, may_renew),
                None => Action::Gap,
            };
            actions.push((slot, action));
            if action != Action::Renew {
                self.share_session(index).held.remove(&slot);
            }
            let Some(held @ Held { record, delivery, .. }) = held else { continue };
            let sent_at = pending.sent_at;
            let sent = &mut self.story(index, slot.partition.topic, record).acknowledgements;
            pending.acknowledged.push(Acknowledged {
                partition: slot.partition,
                held,
                acknowledgement: sent.len(),
            });
            sent.push(Acknowledgement { delivery, action, sent_at, answer: Answer::Unknown });
        }
        actions
    }

    fn choose_action(&mut self, index: usize, held: Held, may_renew: bool) -> Action {
        let has_failing_key = self.worker(index).group == ORDERED
            && always_fails(&state(self).model.writes[held.record].record);
        if self.healing && has_failing_key {
            return Action::Reject;
        }
        if self.healing {
            return if held.count == 1 && self.chance(0.1) { Action::Release } else { Action::Accept };
        }
        // Some records fail on every worker.
        let is_poison = has_failing_key || held.record.is_multiple_of(16);
        match self.records.rng.random_range(0..100) {
            0..70 if may_renew => Action::Renew,
            _ if is_poison => Action::Release,
            0..10 => Action::Release,
            10..15 => Action::Reject,
            _ => Action::Accept,
        }
    }
}

/// Responses.
impl World {
    fn on_share_acknowledged(&mut self, pending: &Pending, response: &ShareAcknowledgeResponse) -> Checked {
        let mut codes = SortedMap::new();
        for topic in &response.responses {
            for row in &topic.partitions {
                let partition =
                    self.share_session(pending.worker).partition(topic.topic_id, row.partition_index)?;
                codes.insert(partition, row.error_code);
            }
        }
        self.on_share_response(pending, response.error_code, &codes)
    }

    fn on_share_fetched(
        &mut self,
        pending: &Pending,
        limits: Limits,
        response: &ShareFetchResponse,
    ) -> Checked {
        let mut rows = SortedMap::new();
        for topic in &response.responses {
            for row in &topic.partitions {
                let partition =
                    self.share_session(pending.worker).partition(topic.topic_id, row.partition_index)?;
                rows.insert(partition, row);
            }
        }
        let codes: SortedMap<Partition, i16> =
            rows.iter().map(|(partition, row)| (*partition, row.acknowledge_error_code)).collect();
        self.on_share_response(pending, response.error_code, &codes)?;

        let group = self.worker(pending.worker).group;
        let limit = queues(self).rules(group).limit_max.cast_signed();
        let acquired = || rows.values().flat_map(|row| &row.acquired_records);
        let count: i64 = acquired().map(|it| it.last_offset - it.first_offset + 1).sum();
        let count_max = if acquired().any(|it| it.delivery_count >= limit) { 1 } else { limits.records };
        ensure(count <= i64::from(count_max), "QUEUE-BOUND", || format!("{limits:?} gets {response:?}"))?;
        for (partition, row) in rows {
            match ErrorCode::try_from_code(row.error_code) {
                None => self.on_share_records(pending, partition, row)?,
                Some(ErrorCode::CorruptMessage) => self.on_stopped_at_loss(row)?,
                Some(error) if error.is_retriable() => self.on_share_error(pending.worker),
                Some(_) => return unexpected(row),
            }
        }
        Ok(())
    }

    /// `codes` has the result of each partition's acknowledgements.
    fn on_share_response(
        &mut self,
        pending: &Pending,
        code: i16,
        codes: &SortedMap<Partition, i16>,
    ) -> Checked {
        let index = pending.worker;
        let now = self.clock.now;
        self.note_doubts();
        if now - pending.sent_at > SLOW_RESPONSE || code != 0 {
            self.doubt_session(index);
        }
        match ErrorCode::try_from_code(code) {
            None => {}
            // The node was unavailable when the session was to be opened.
            Some(ErrorCode::ShareSessionNotFound) => self.share_session(index).has_ended = true,
            Some(error) => return unexpected(&error),
        }
        let mut answers = SortedMap::new();
        for (partition, result) in codes {
            let answer = self.answer_of(*partition, *result)?;
            if answer == Answer::Unknown {
                self.on_share_error(index);
            }
            answers.insert(*partition, answer);
        }
        for &Acknowledged { partition, held, acknowledgement } in &pending.acknowledged {
            let answer = if code == 0 { answers.get(&partition).copied() } else { Some(Answer::Refused) };
            let answer =
                answer.ok_or_else(|| Violation::new("WIRE", format!("{partition:?} has no result")))?;
            self.story(index, partition.topic, held.record).acknowledgements[acknowledgement].answer = answer;
            self.summary.share_acks_confirmed += u64::from(answer == Answer::ConfirmedAt(now));
            self.summary.share_acks_refused += u64::from(answer == Answer::Refused);
            if answer == Answer::ConfirmedAt(now) && queues(self).group_of(index).is_ordered() {
                self.count_survival(partition.topic, held);
            }
        }
        Ok(())
    }

    pub(super) fn answer_of(&self, partition: Partition, code: i16) -> Result<Answer, Violation> {
        match ErrorCode::try_from_code(code) {
            None if is_progress_visible(self, partition.topic) => Ok(Answer::ConfirmedAt(self.clock.now)),
            None => Ok(Answer::Unknown),
            Some(ErrorCode::InvalidRecordState) => Ok(Answer::Refused),
            Some(error) if error.is_retriable() => Ok(Answer::Unknown),
            Some(error) => unexpected(&(partition, error)).map(|()| Answer::Unknown),
        }
    }

    /// Counts what the lock of an ordered group has outlived, once its acknowledgement is confirmed.
    fn count_survival(&mut self, topic: usize, held: Held) {
        let leaderships = held.leadership.zip(self.leadership(topic));
        self.summary.ordered_acks_inherited += u64::from(leaderships.is_some_and(|(then, now)| then != now));
        self.summary.ordered_acks_reconnected += u64::from(held.is_from_earlier_session);
    }

    /// Sometimes the worker tries another node.
    fn on_share_error(&mut self, index: usize) {
        self.doubt_session(index);
        if self.chance(0.1) {
            self.share_session(index).has_ended = true;
        }
    }

    /// A new lock replaces what the worker had at its offset.
    fn on_share_records(&mut self, pending: &Pending, partition: Partition, row: &PartitionData) -> Checked {
        let Pending { worker, sent_at, may_precede_reset, meets_stop, .. } = *pending;
        let holder = self.share_session(worker).holder;
        let grant = Grant { worker, holder, asked_at: sent_at, may_precede_reset, meets_stop };
        let held = self.add_deliveries(grant, partition, row)?;
        self.share_session(worker).held.extend(held);
        Ok(())
    }

    /// Returns the acquired offsets. A batch may also have other records.
    pub(super) fn add_deliveries(
        &mut self,
        grant: Grant,
        partition: Partition,
        row: &PartitionData,
    ) -> Result<SortedMap<Slot, Option<Held>>, Violation> {
        ensure(!grant.meets_stop || row.acquired_records.is_empty(), "QUEUE-STOP", || {
            format!("a node that is stopping grants {row:?}")
        })?;
        self.summary.queue_fetches_while_stopping += u64::from(grant.meets_stop);
        let mut slots = SortedMap::new();
        let Ok(fetched) = kafka::client::fetched(row.records.as_deref().unwrap_or_default()) else {
            return unexpected(row).map(|()| slots);
        };
        let mut records: SortedMap<i64, _> = fetched.records.into_iter().map(|it| (it.offset, it)).collect();
        for acquired in &row.acquired_records {
            for offset in acquired.first_offset..=acquired.last_offset {
                let slot = Slot { partition, offset };
                let mut held = None;
                if let Some(found) = records.remove(&offset) {
                    let record = self.identify_delivered(grant.worker, slot, &record_of(found))?;
                    held =
                        Some(self.add_delivery(grant, slot, record, acquired.delivery_count.cast_unsigned()));
                }
                slots.insert(slot, held);
            }
        }
        Ok(slots)
    }

    /// Checks the record's contents and offset, and returns its number.
    fn identify_delivered(
        &mut self,
        index: usize,
        Slot { partition, offset }: Slot,
        record: &types::record::Record,
    ) -> Result<usize, Violation> {
        let is_committed = queues(self).group_of(index).reads_committed();
        let model = &mut self.careless().model;
        let topic = partition.topic;
        let number = if is_committed { model.on_read(topic, record) } else { model.identify(topic, record) }?;
        let offset = offset.cast_unsigned();
        let stored = state(self).model.topics[topic].stored.as_ref();
        let chain = stored.and_then(|stored| stored.vnode.chain(stored.id, partition.number.cast_unsigned()));
        if let Some(link) = chain.and_then(|chain| chain.locate(offset)) {
            let place = Place { range: link.range.seq, offset: link.range_offset(offset) };
            self.careless().model.locate(number, place)?;
        }
        Ok(number)
    }

    fn add_delivery(&mut self, grant: Grant, slot: Slot, record: usize, count: u16) -> Held {
        let group = self.worker(grant.worker).group;
        let delivery = Delivery {
            holder: grant.holder,
            asked_at: grant.asked_at,
            received_at: self.clock.now,
            count,
            may_precede_reset: grant.may_precede_reset,
            seen_at: None,
        };
        self.summary.share_deliveries += 1;
        self.summary.share_redeliveries += u64::from(count > 1);
        let mut busy_until = 0;
        if queues(self).groups[group].is_ordered() {
            self.count_ordered_delivery(record);
            if self.is_unlucky(0.02) {
                busy_until = self.clock.now + self.pick(&[SECOND, 3 * SECOND, 6 * SECOND]);
            }
        }
        let leadership = self.leadership(slot.partition.topic);
        let queue = self.queues_mut().queue(QueueId { group, topic: slot.partition.topic });
        queue.slots.entry(record).or_insert(slot);
        let end = queue.delivered_ends.entry(slot.partition.number).or_default();
        *end = (slot.offset + 1).max(*end);
        let deliveries = &mut queue.stories.entry(record).or_default().deliveries;
        deliveries.push(delivery);
        let delivery = deliveries.len() - 1;
        Held { record, delivery, count, busy_until, leadership, is_from_earlier_session: false }
    }

    fn count_ordered_delivery(&mut self, number: usize) {
        let record = &state(self).model.writes[number].record;
        let key_bytes = record.key.as_ref().map(|key| key.len());
        let is_tombstone = record.is_tombstone();
        self.summary.ordered_deliveries += 1;
        self.summary.ordered_null_keys += u64::from(key_bytes.is_none());
        self.summary.ordered_empty_keys += u64::from(key_bytes == Some(0));
        self.summary.ordered_tombstones += u64::from(is_tombstone);
    }
}
