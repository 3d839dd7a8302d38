//! Kafka's produce requests: checks each batch against its topic, and appends it to its partition's range.
//!
//! - A batch is held until the topic is fixed.
//! - A refused batch neither makes its topic fixed nor gives its range a ledger. A transactional batch that would
//!   is therefore held until its coordinator has confirmed it.
//! - A connection's batches for a partition reach the writer in arrival order. Those without sequence numbers may
//!   first wait for the ones that other nodes have received: see [`switches`](super::switches).
//! - A batch is out of sequence only if a read barrier shows that its segment is still active. A deposed primary
//!   lacks the producer's latest batches, and that error is fatal to some clients.
//! - A held batch outlasts its connection, which a producer with `acks=0` may close at once. The writer refuses
//!   one that its client may have given up.

use std::collections::VecDeque;
use std::task::{Poll, ready};
use std::time::Duration;

use metadata::vnode::{Life, Topic};
use peer::Message;
use peer::message::primary::TransactionStep;
use peer::message::transaction::Answer;
use types::collections::SortedMap;
use types::settings::TopicConfig;
use types::{Instant, NodeId, ProducerId, RangeId, RangeSeq, SegmentId, TopicId, TopicName, limits};
use wire::Reason;

use super::Deps;
use super::kinds::Kinds;
use super::switches::{Admission, Switches};
use crate::api::append::{Appended, Cause, Failure, Outcome, TransactionRefusal};
use crate::api::event::RequestId;
use crate::api::kafka::produce::{Error, Reply, Request, Stored};
use crate::api::session::Session;
use crate::api::trace::Requester;
use crate::context::Context;
use crate::deferred::{Deferred, Freshness};
use crate::metadata::{Catalog, nodes};
use crate::payload::{KafkaBatch, Records};
use crate::probe::probe;
use crate::runtime::abandonment::Receipt;
use crate::runtime::tags::write::{HeldBatchCall, SwitchRpc};
use crate::runtime::tags::{Barrier, Scope, Timer};
use crate::runtime::{CallResult, InternalEvent, Runtime};
use crate::write::{Origin, answer_of, ask_coordinator};

const HOLD_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between the checks for timeouts, and for marks that must be proposed again.
const HOLD_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const HELD_BYTES_MAX: usize = limits::PRODUCE_BYTES_IN_FLIGHT_MAX / 4;
const UNAVAILABLE: Error = Error::Transient(Reason::Unavailable);

type Partition = (TopicId, u32);
/// A request, and the index of one of its batches.
pub(super) type BatchId = (RequestId, u32);

#[derive(Debug)]
pub(crate) struct Produces {
    requests: SortedMap<RequestId, Progress>,
    /// No queue is empty.
    held: SortedMap<Partition, VecDeque<Held>>,
    held_bytes: usize,
    /// The indexes of the batches that a primary has found out of sequence.
    out_of_sequence: Deferred<u32>,
    pub(crate) kinds: Kinds,
    pub(crate) switches: Switches,
}

impl Default for Produces {
    fn default() -> Self {
        Self {
            requests: SortedMap::new(),
            held: SortedMap::new(),
            held_bytes: 0,
            out_of_sequence: Deferred::new(Barrier::KafkaSequence),
            kinds: Kinds::default(),
            switches: Switches::default(),
        }
    }
}

#[derive(Debug)]
struct Progress {
    topic: TopicId,
    batches: Vec<Slot>,
    remaining: usize,
}

#[derive(Debug)]
struct Slot {
    receipt: Option<Receipt>,
    /// The segment that was active when the batch reached the writer.
    segment: Option<SegmentId>,
    /// What the coordinator of a held batch's transaction says. `None` until it is asked.
    confirmation: Option<Poll<Result<(), Error>>>,
    result: Option<Result<Stored, Error>>,
}

#[derive(Debug)]
pub(super) struct Held {
    pub(super) id: BatchId,
    records: Records,
    session: Session,
    deadline: Instant,
}

impl Held {
    fn new(now: Instant, id: BatchId, records: Records, session: &Session) -> Self {
        Self { id, records, session: session.clone(), deadline: now.plus(HOLD_TIMEOUT) }
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.records.records.len()
    }
}

impl Produces {
    /// Handles an authorized request.
    pub(crate) fn on_request(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) {
        match request {
            Request::Append { topic, batches } => self.append(deps, (id, session), &topic, batches),
            Request::NewProducer => {
                // Zero is the producer of the markers that a fetch makes up for gaps.
                let producer =
                    ProducerId(((deps.ctx.rt.random() >> 65) as u64 % ProducerId::TRANSACTIONAL).max(1));
                deps.writer.on_producer_id_issued(producer);
                deps.ctx.reply(id, Reply::Producer(producer));
            }
        }
    }

    fn append(
        &mut self,
        deps: &mut Deps<'_>,
        (id, session): (RequestId, &Session),
        name: &TopicName,
        batches: Vec<(u32, KafkaBatch)>,
    ) {
        if let Some(meant) = batches.first().and_then(|(_, batch)| batch.topic)
            && !deps.ctx.meta.resolve_for_kafka(name).is_ok_and(|topic| topic.id() == meant)
        {
            return deps.ctx.reply(id, Reply::Appended(vec![Err(Error::NoSuchTopicId); batches.len()]));
        }
        let Some((topic, row)) = deps.ctx.meta.topic_by_name(name).filter(|_| !batches.is_empty()) else {
            return deps.ctx.reply(id, Reply::Appended(vec![Err(Error::NoSuchPartition); batches.len()]));
        };
        let rules = Rules::of(row, &deps.ctx.meta.config_of(row), &deps.ctx.rt);
        let slot_of = |batch: &KafkaBatch| Slot {
            receipt: batch.arrival.map(|arrival| Receipt::of_client(id.connection, arrival)),
            segment: None,
            confirmation: None,
            result: None,
        };
        let unanswered = batches.iter().map(|(_, batch)| slot_of(batch)).collect();
        self.requests.insert(id, Progress { topic, batches: unanswered, remaining: batches.len() });
        for (index, (number, batch)) in (0..).zip(batches) {
            let id = (id, index);
            if let Err(error) = rules.check(number, &batch) {
                self.complete(deps.ctx, id, Err(error));
                continue;
            }
            let range = RangeId { topic, seq: RangeSeq(number.into()) };
            let admission = match batch.arrival {
                Some(arrival) => self.switches.on_batch(deps.ctx, id, session, range, arrival),
                None => Admission::Pass,
            };
            let records = batch.into_records(&session.user);
            match admission {
                Admission::Pass => self.submit_or_hold(deps, (topic, number), id, records, session),
                Admission::Hold(queue) => queue.push(Held::new(deps.ctx.rt.now, id, records, session)),
                Admission::Refuse => self.complete(deps.ctx, id, Err(UNAVAILABLE)),
            }
        }
    }

    pub(crate) fn on_switch_answer(
        &mut self,
        deps: &mut Deps<'_>,
        node: NodeId,
        rpc: SwitchRpc,
        response: Option<&Message>,
    ) {
        let number = u32::try_from(rpc.range.seq.0).expect("the range was named by a partition's number");
        let Some(released) = self.switches.on_answer(deps.ctx, node, rpc, response) else { return };
        for Held { id, records, session, .. } in released.batches {
            if !released.is_refused && deps.ctx.rt.is_serving() {
                self.submit_or_hold(deps, (rpc.range.topic, number), id, records, &session);
            } else {
                self.complete(deps.ctx, id, Err(UNAVAILABLE));
            }
        }
    }

    fn submit_or_hold(
        &mut self,
        deps: &mut Deps<'_>,
        partition: Partition,
        id: BatchId,
        records: Records,
        session: &Session,
    ) {
        if !self.held.contains_key(&partition)
            && let Poll::Ready(target) = self.target(deps.ctx, partition, id, &records, session)
        {
            return self.submit(deps, id, records, target);
        }
        let batch = Held::new(deps.ctx.rt.now, id, records, session);
        self.hold(deps.ctx, partition, batch);
    }

    /// The range that takes a partition's batches. Starts to make the topic fixed if necessary.
    fn target(
        &mut self,
        ctx: &mut Context,
        (topic, number): Partition,
        id: BatchId,
        records: &Records,
        session: &Session,
    ) -> Poll<Result<RangeId, Error>> {
        if !ctx.meta.resolve(topic).is_ok_and(|topic| topic.life == Life::Open) {
            // It has changed while the batch was held. The retry passes a read barrier, and learns how.
            return Poll::Ready(Err(UNAVAILABLE));
        }
        self.kinds.check_output(ctx, topic, session).map_err(Error::NotWritable)?;
        let range = RangeId { topic, seq: RangeSeq(number.into()) };
        ready!(self.confirm(ctx, range, id, records))?;
        if ctx.meta.resolve(topic).is_ok_and(|row| row.is_fixed()) {
            return Poll::Ready(Ok(range));
        }
        probe!("kafka: a batch waits for its topic to become fixed");
        self.kinds.mark(ctx, topic, session);
        Poll::Pending
    }

    /// Checks a batch that would be its range's first transactional one. The primary still needs a grant for it.
    fn confirm(
        &mut self,
        ctx: &mut Context,
        range: RangeId,
        (request, index): BatchId,
        records: &Records,
    ) -> Poll<Result<(), Error>> {
        let Some(TransactionStep::Write(producer, write)) = records.transaction.as_deref() else {
            return Poll::Ready(Ok(()));
        };
        if ctx
            .meta
            .state_for(range.topic)
            .ledger(range)
            .is_some_and(|ledger| ledger.provisional_end.is_none())
        {
            return Poll::Ready(Ok(()));
        }
        let progress = self.requests.get_mut(&request).expect("a request stays until its last result");
        let confirmation = &mut progress.batches[index as usize].confirmation;
        if confirmation.is_none() {
            let tag = HeldBatchCall { request, index };
            ask_coordinator(ctx, range, *producer, (Some(write.clone()), None), tag.into());
        }
        *confirmation.get_or_insert(Poll::Pending)
    }

    pub(crate) fn on_confirmation(&mut self, ctx: &mut Context, call: HeldBatchCall, result: CallResult) {
        let Some(progress) = self.requests.get_mut(&call.request) else { return };
        let verdict = match answer_of(result) {
            Answer::Open { .. } => Ok(()),
            Answer::Fenced => Err(Error::Fenced),
            Answer::NotIncluded => Err(Error::NotInTransaction),
            Answer::UnknownProducer => Err(Error::UnknownProducer),
            Answer::Denied => Err(Error::ForeignProducer),
            _ => Err(UNAVAILABLE),
        };
        progress.batches[call.index as usize].confirmation = Some(Poll::Ready(verdict));
        ctx.rt.timers.set(Timer::KafkaProduce, ctx.rt.now);
    }

    fn submit(
        &mut self,
        deps: &mut Deps<'_>,
        (id, index): BatchId,
        records: Records,
        target: Result<RangeId, Error>,
    ) {
        match target {
            Ok(range) => {
                let progress = self.requests.get_mut(&id).expect("a request stays until its last result");
                let slot = &mut progress.batches[index as usize];
                slot.segment = active_segment(&deps.ctx.meta, range);
                let origin = Origin { requester: Requester::Kafka { id, index }, receipt: slot.receipt };
                deps.writer.append(deps.ctx, range, records, origin);
            }
            Err(error) => self.complete(deps.ctx, (id, index), Err(error)),
        }
    }

    fn hold(&mut self, ctx: &mut Context, partition: Partition, batch: Held) {
        if self.held_bytes >= HELD_BYTES_MAX {
            return self.complete(ctx, batch.id, Err(Error::Transient(Reason::Overloaded)));
        }
        self.held_bytes += batch.bytes();
        self.held.entry(partition).or_default().push_back(batch);
        ctx.rt.timers.set_earliest(Timer::KafkaProduce, ctx.rt.now.plus(HOLD_CHECK_INTERVAL));
    }

    pub(crate) fn on_event(&mut self, deps: &mut Deps<'_>, event: &InternalEvent) {
        self.switches.on_event(deps.ctx, event);
        if matches!(event, InternalEvent::MetadataAdvanced) && !self.held.is_empty() {
            deps.ctx.rt.timers.set(Timer::KafkaProduce, deps.ctx.rt.now);
        }
    }

    /// Appends the held batches that have a range by now, and fails those that have waited too long.
    pub(crate) fn on_timer(&mut self, deps: &mut Deps<'_>) {
        for (partition, mut queue) in std::mem::take(&mut self.held) {
            while let Some(first) = queue.front() {
                let target = match self.target(deps.ctx, partition, first.id, &first.records, &first.session)
                {
                    _ if first.deadline <= deps.ctx.rt.now || !deps.ctx.rt.is_serving() => Err(UNAVAILABLE),
                    Poll::Ready(target) => target,
                    Poll::Pending => break,
                };
                let batch = queue.pop_front().expect("the queue has a front");
                self.held_bytes -= batch.bytes();
                self.submit(deps, batch.id, batch.records, target);
            }
            if !queue.is_empty() {
                self.held.insert(partition, queue);
            }
        }
        if !self.held.is_empty() {
            deps.ctx.rt.after(HOLD_CHECK_INTERVAL, Timer::KafkaProduce);
        }
    }

    pub(crate) fn on_appended(
        &mut self,
        ctx: &mut Context,
        (id, index): BatchId,
        result: Result<Appended, Failure>,
    ) {
        let Progress { topic, .. } = &self.requests[&id];
        let result = match result {
            Ok(appended) => locate(&ctx.meta, *topic, &appended).ok_or(Error::Unknown(Reason::Unavailable)),
            Err(failure) => Err(error_of(ctx, failure)),
        };
        if result != Err(Error::WrongSequence) {
            return self.complete(ctx, (id, index), result);
        }
        let name = ctx.meta.topic_name(*topic);
        if name.is_none() || !self.out_of_sequence.defer(ctx, id, Freshness::Topic(name.as_deref()), index) {
            self.complete(ctx, (id, index), Err(UNAVAILABLE));
        }
    }

    pub(crate) fn on_barrier(&mut self, ctx: &mut Context, scope: Scope, confirmed: bool) {
        for (id, index, is_fresh) in self.out_of_sequence.on_barrier(ctx, scope, confirmed) {
            let segment = self.requests[&id].batches[index as usize].segment;
            let is_current =
                is_fresh && segment.is_some_and(|it| active_segment(&ctx.meta, it.range) == segment);
            self.complete(ctx, (id, index), Err(if is_current { Error::WrongSequence } else { UNAVAILABLE }));
        }
    }

    fn complete(&mut self, ctx: &mut Context, (id, index): BatchId, result: Result<Stored, Error>) {
        self.switches.on_result(ctx.rt.now, (id, index));
        let progress = self.requests.get_mut(&id).expect("a request stays until its last result");
        progress.batches[index as usize].result = Some(result);
        progress.remaining -= 1;
        if progress.remaining == 0 {
            ctx.reply(id, Reply::Appended(progress.batches.iter().filter_map(|it| it.result).collect()));
            self.requests.remove(&id);
        }
    }
}

fn active_segment(meta: &Catalog, range: RangeId) -> Option<SegmentId> {
    meta.state_for(range.topic).active_segment(range).map(|(segment, _)| segment)
}

/// Where a batch is in its partition. `None` if its topic has meanwhile been purged. A batch in the trash is
/// acknowledged, because a retry would be a duplicate after an undelete.
fn locate(meta: &Catalog, topic: TopicId, appended: &Appended) -> Option<Stored> {
    let row = meta.stored(topic)?;
    let batch = appended.batches.first()?;
    Some(Stored {
        base: batch.base.0,
        log_start: meta.state_for(topic).start_of(RangeId { topic, seq: batch.range }).0,
        append_time: meta.config_of(row).uses_append_time.then_some(batch.time),
    })
}

fn error_of(ctx: &Context, Failure { cause, outcome }: Failure) -> Error {
    let reason = nodes::produce_failure_reason(&ctx.rt, &ctx.meta, cause.reason());
    match (outcome, cause) {
        (Outcome::Unknown, _) => Error::Unknown(reason),
        (_, Cause::Transaction(TransactionRefusal::NotIncluded)) => Error::NotInTransaction,
        (_, Cause::Transaction(TransactionRefusal::UnknownProducer)) => Error::UnknownProducer,
        (_, Cause::Transaction(TransactionRefusal::Denied)) => Error::ForeignProducer,
        (_, Cause::Fenced) => Error::Fenced,
        (_, Cause::WrongSequence) => Error::WrongSequence,
        // Even `NoSuchTopic`, which no read barrier has confirmed.
        _ => Error::Transient(reason),
    }
}

/// What a topic demands of a batch.
struct Rules {
    life: Life,
    partitions: usize,
    bytes_max: usize,
    record_bytes_max: usize,
    needs_keys: bool,
    /// The lowest and the highest timestamp that a record may have.
    timestamps: [i64; 2],
}

impl Rules {
    fn of(topic: &Topic, config: &TopicConfig, rt: &Runtime) -> Self {
        let settings = &topic.settings;
        let now = rt.wall.0.cast_signed();
        let before_ms =
            config.timestamp_before_ms_max.filter(|ms| *ms < i64::MAX && !config.uses_append_time);
        Self {
            life: topic.life,
            partitions: topic.partition_count(),
            bytes_max: config.message_bytes_max,
            record_bytes_max: config.record_bytes_max,
            needs_keys: settings.is_compacted(),
            timestamps: [before_ms.map_or(i64::MIN, |ms| now.saturating_sub(ms)), rt.timestamp_max(config)],
        }
    }

    fn check(&self, partition: u32, batch: &KafkaBatch) -> Result<(), Error> {
        let [min, max] = self.timestamps;
        if self.life.is_deleted() || partition as usize >= self.partitions {
            Err(Error::NoSuchPartition)
        } else if self.life == Life::Sealed {
            Err(Error::NotWritable("The topic is sealed, and accepts no more records."))
        } else if self.life == Life::Following {
            Err(Error::NotWritable("The topic accepts no producers until `malachi import kafka --finish`."))
        } else if batch.wire_len() > self.bytes_max {
            Err(Error::TooLarge { bytes: batch.wire_len(), max: self.bytes_max })
        } else if batch.decompressed_record_bytes > self.record_bytes_max {
            Err(Error::RecordTooLarge { bytes: batch.decompressed_record_bytes, max: self.record_bytes_max })
        } else if batch
            .timestamps
            .iter()
            .any(|time| *time != KafkaBatch::NO_TIMESTAMP && !(min..=max).contains(time))
        {
            Err(Error::Timestamp { min, max })
        } else if self.needs_keys && batch.has_null_key {
            Err(Error::NullKey)
        } else {
            Ok(())
        }
    }
}
