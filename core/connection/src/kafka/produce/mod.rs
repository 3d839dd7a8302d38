//! Produce and InitProducerId.
//!
//! The connection validates each batch and sends one node request per topic. Every value of `acks` waits for a
//! quorum. With `acks=all`, the request's timeout ends that wait, and the batches may still be stored.

mod recompress;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod unacknowledged;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, join_all, select};
use interface::api::kafka::produce::{Error, Reply, Request, Stored};
use interface::api::kafka::transactions::IdDigest;
use interface::arrival;
use interface::payload::KafkaBatch;
use kafka::ErrorCode;
use kafka::batch::{self, Record, Records};
use kafka::messages::produce_request::TopicProduceData;
use kafka::messages::produce_response::{
    BatchIndexAndErrorMessage, PartitionProduceResponse, TopicProduceResponse,
};
use kafka::messages::{InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse};
use types::acl::{Operation, Resource};
use types::collections::SortedSet;
use types::settings::TopicCompression;
use types::{Acks, Instant, TopicId, TopicName};
use wire::Reason;

use self::recompress::Recompressor;
pub(super) use self::unacknowledged::Unacknowledged;
use super::groups::FAN_OUT;
use super::mailbox::CONCURRENT_JOB_BYTES_MAX;
use super::redirects::Arrival;
use super::{Call, redirects, topic_ids};
use crate::ORDINARY_REQUEST_BYTES_MAX;

/// The native size up to which validating a compressed batch is an ordinary job. librdkafka's batches of 1 MB fit.
const ORDINARY_NATIVE_BYTES_MAX: usize = 2 * ORDINARY_REQUEST_BYTES_MAX;
/// The invalid records that one response names.
const RECORD_ERRORS_MAX: usize = 10_000;
/// From this version on, a batch adds its partition to its transaction.
const IMPLICIT_ADDITION_VERSION: i16 = 12;
const TOPIC_ID_VERSION: i16 = 13;

/// For a producer without a transactional id.
pub(super) async fn init_producer_id(cx: &Call, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let result = if (request.producer_id.0 == -1) != (request.producer_epoch == -1) {
        Err(ErrorCode::InvalidRequest)
    } else {
        // A producer that names its current id gets a new one too, as in Kafka.
        match cx.send(Request::NewProducer).await {
            Ok(Reply::Producer(id)) => Ok(id.0.cast_signed()),
            Err(Reason::PermissionDenied) => Err(ErrorCode::ClusterAuthorizationFailed),
            Ok(_) | Err(_) => Err(ErrorCode::CoordinatorLoadInProgress),
        }
    };
    let (code, id, epoch) = result.map_or_else(|error| (error.code(), -1, -1), |id| (0, id, 0));
    InitProducerIdResponse::default()
        .with_error_code(code)
        .with_producer_id(id.into())
        .with_producer_epoch(epoch)
}

pub(super) async fn produce(cx: &Call, mut request: ProduceRequest) -> ProduceResponse {
    let mut responses = take_turn(cx, &mut request).await;
    while !request.topic_data.is_empty() {
        responses.extend(take_turn(cx, &mut request).await);
    }
    ProduceResponse::default().with_responses(responses)
}

/// Takes the batches out of `request`, except those with `acks=0` that have to wait for the memory of the others.
async fn take_turn(cx: &Call, request: &mut ProduceRequest) -> Vec<TopicProduceResponse> {
    let refusal = (!(-1..=1).contains(&request.acks)).then_some(Refusal::Acks);
    let acks = if request.acks == -1 { Acks::All } else { Acks::Majority };
    let started_at = cx.now();
    let mut produce = Produce {
        cx,
        acks,
        drops_unsequenced: cx.is_abandoned && request.acks != 0,
        inline_bytes: ORDINARY_REQUEST_BYTES_MAX,
        record_errors: RECORD_ERRORS_MAX,
        recompressor: Recompressor::default(),
        is_silent: request.acks == 0,
        rest: Vec::new(),
    };
    let mut responses = Vec::with_capacity(request.topic_data.len());
    let mut appends = Vec::new();
    // Without a response, the client would not learn of a redirect, and lose its batch.
    let may_redirect = request.acks != 0;
    if may_redirect {
        redirects::refresh(cx).await;
    }
    let transactional_id: Option<Arc<str>> = request.transactional_id.as_ref().map(|id| id.as_str().into());
    let id_digest = transactional_id.as_ref().map(|id| IdDigest::of(id.as_bytes())).unwrap_or_default();
    let ids = request
        .topic_data
        .iter()
        .filter(|_| cx.version >= TOPIC_ID_VERSION)
        .map(|topic| topic.topic_id)
        .collect();
    let names = topic_ids::resolve_for_batches(cx, ids).await;
    // Together, so that the waits for topics that the node has yet to load do not add up.
    let mut targets = Vec::with_capacity(request.topic_data.len());
    for topics in request.topic_data.chunks(FAN_OUT) {
        targets.extend(join_all(topics.iter().map(|topic| target_of(cx, topic, &names, refusal))).await);
    }
    let waited = cx.arrival.waited + cx.now().since(started_at);
    for (topic, target) in std::mem::take(&mut request.topic_data).into_iter().zip(targets) {
        // A response for each topic in each turn would grow with their product.
        if !produce.rest.is_empty() {
            produce.rest.push(topic);
            continue;
        }
        let id = (!topic.topic_id.is_nil()).then_some(TopicId(topic.topic_id.as_u128()));
        let (response, append) = produce.prepare(topic, target).await;
        if let Some(mut append) = append {
            let is_closed = cx.state(|state| state.has_client_closed);
            for (_, batch) in &mut append.batches {
                batch.topic = id;
                if batch.sequence.is_none() && request.acks != 0 {
                    batch.arrival = Some(arrival::Arrival { waited, is_closed, ..cx.arrival });
                }
                if batch.sequence.is_some_and(|sequence| sequence.producer.is_transactional()) {
                    // Leaving the id out must not skip its check.
                    batch.transactional_id = Some(transactional_id.clone().unwrap_or_default());
                    batch.id_digest = id_digest;
                }
            }
            if may_redirect {
                append.redirect(cx);
            }
            appends.push((responses.len(), append.request(cx).map(|request| cx.send(request)), append));
        }
        responses.push(response);
    }
    // The batches behind a redirected one are recognized by the time since its response.
    let redirected = cx.state(|state| state.redirects.take_unsent());
    request.topic_data = std::mem::take(&mut produce.rest);
    if redirected.is_empty() && request.topic_data.is_empty() {
        cx.allow_overlap();
    }
    // The memory of recompressed batches is charged only until this handler ends.
    let has_timeout = request.acks == -1 && request.timeout_ms > 0 && !produce.recompressor.holds_memory();
    let timeout = Duration::from_millis(request.timeout_ms.cast_unsigned().into());
    let deadline = has_timeout.then(|| cx.now().plus(timeout));
    // The node replies in any order, but a batch's result depends on that of its predecessor.
    cx.await_turn().await;
    let mut unsequenced = Vec::new();
    for (index, reply, append) in appends {
        let batches = append.batches.iter().filter(|(_, batch)| may_redirect && batch.sequence.is_none());
        unsequenced.extend(batches.map(|(partition, _)| (append.topic.clone(), *partition)));
        let reply = match reply {
            Ok(pending) => await_results(cx, pending, deadline, append.batches.len()).await,
            Err(reason) => Err(reason),
        };
        produce.finish(append, reply, &mut responses[index]).await;
    }
    let now = cx.now();
    for (topic, partition) in unsequenced {
        cx.state(|state| state.redirects.on_answered(now, &topic, partition));
    }
    for (topic, partition) in redirected {
        cx.state(|state| state.redirects.on_refusal_sent(now, &topic, partition));
    }
    if let Some(id) = transactional_id {
        report_denied_id(cx, &id, &mut responses).await;
    }
    responses
}

/// After `deadline`, the outcome of all the append's batches is unknown.
async fn await_results(
    cx: &Call,
    pending: impl Future<Output = Result<Reply, Reason>> + Unpin,
    deadline: Option<Instant>,
    batch_count: usize,
) -> Result<Reply, Reason> {
    let Some(deadline) = deadline else { return pending.await };
    match select(pending, cx.sleep_until(deadline)).await {
        Either::Left((reply, _)) => reply,
        Either::Right(_) => Ok(Reply::Appended(vec![Err(Error::Unknown(Reason::Timeout)); batch_count])),
    }
}

/// The size of the batches that are dropped unread if the request is [abandoned](Call::is_abandoned).
pub(super) fn droppable_bytes(request: &ProduceRequest) -> usize {
    if request.acks == 0 {
        return 0;
    }
    let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    let batches = partitions.filter_map(|partition| partition.records.as_ref());
    batches.filter(|records| batch::lacks_producer(records)).map(Bytes::len).sum()
}

/// The node's denial does not say whether it was for the topic or for the transactional id.
async fn report_denied_id(cx: &Call, id: &str, responses: &mut [TopicProduceResponse]) {
    let mut denied = Vec::new();
    for topic in responses {
        let entries = topic.partition_responses.iter_mut();
        denied.extend(entries.filter(|entry| entry.error_code == Refusal::Denied.code().code()));
    }
    let resource = Resource::TransactionalId(id.as_bytes());
    if !denied.is_empty() && cx.authorize(Operation::Write, resource).await == Err(Reason::PermissionDenied) {
        for entry in denied {
            entry.error_code = ErrorCode::TransactionalIdAuthorizationFailed.code();
            entry.error_message = Some("The user may not write with this transactional id.".into());
        }
    }
}

/// A topic whose batches are worth validating.
struct Target {
    topic: TopicName,
    /// The error is transient.
    compression: Result<TopicCompression, Reason>,
}

async fn target_of(
    cx: &Call,
    data: &TopicProduceData,
    by_id: &topic_ids::Names,
    refusal: Option<Refusal>,
) -> Result<Target, Refusal> {
    if let Some(refusal) = refusal {
        return Err(refusal);
    }
    let topic = name_of(data, by_id)?;
    let compression = cx.may_produce(&topic).await;
    if compression == Err(Reason::PermissionDenied) {
        return Err(Refusal::Denied);
    }
    Ok(Target { topic, compression })
}

fn name_of(topic: &TopicProduceData, by_id: &topic_ids::Names) -> Result<TopicName, Refusal> {
    match by_id.get(&topic.topic_id) {
        None => TopicName::new(topic.name.as_bytes()).map_err(|_| Refusal::Node(Error::NoSuchPartition)),
        Some(Ok(name)) => Ok(name.clone()),
        Some(Err(Reason::NoSuchTopic)) => Err(Refusal::Node(Error::NoSuchTopicId)),
        Some(Err(Reason::PermissionDenied)) => Err(Refusal::Denied),
        Some(Err(reason)) => Err(Refusal::Node(Error::Transient(*reason))),
    }
}

/// One request, and what is left of its limits.
struct Produce<'a> {
    cx: &'a Call,
    acks: Acks,
    /// Whether the client has given the request up, and may have sent these batches again.
    drops_unsequenced: bool,
    /// Uncompressed bytes that may be validated without a job.
    inline_bytes: usize,
    record_errors: usize,
    recompressor: Recompressor,
    /// Whether the request has `acks=0`, so that its client sends no batch again.
    is_silent: bool,
    /// The batches of the next turn.
    rest: Vec<TopicProduceData>,
}

/// The valid batches of one topic, each with its partition.
struct Append {
    topic: TopicName,
    batches: Vec<(u32, KafkaBatch)>,
    /// The partitions whose batches are refused, so that the client moves to their leaders.
    redirected: SortedSet<u32>,
    /// The partitions whose batches are [`Checked::Postponed`].
    postponed: SortedSet<u32>,
    /// Why the topic's codec is unknown. No batch is sent then, but [`Unacknowledged`] must know them all.
    failure: Option<Reason>,
}

/// A batch that the connection does not refuse for good.
enum Checked {
    Ready(KafkaBatch),
    /// There is no memory for it beside the rest of its request, so the client must send it again.
    Postponed(KafkaBatch),
}

impl Append {
    /// Responses keep their order, so the client learns of a redirect only when its earlier batches have ended.
    fn redirect(&mut self, cx: &Call) {
        for (partition, batch) in &self.batches {
            let arrival = Arrival {
                received_at: cx.received_at,
                crc: batch.crc,
                is_sequenced: batch.sequence.is_some(),
                has_successor: cx.has_successor,
            };
            if cx.state(|state| state.redirects.refuses_batch(&self.topic, *partition, arrival)) {
                self.redirected.insert(*partition);
            }
        }
    }

    fn request(&mut self, cx: &Call) -> Result<Request, Reason> {
        for (partition, KafkaBatch { sequence, .. }) in &mut self.batches {
            if let Some(sequence) = sequence {
                cx.state(|state| state.unacknowledged.on_send(&self.topic, *partition, sequence));
            }
        }
        if let Some(reason) = self.failure {
            return Err(reason);
        }
        let batches = self.batches.iter().filter(|(partition, _)| !self.redirected.contains(partition));
        let batches = batches.filter(|(partition, _)| !self.postponed.contains(partition));
        Ok(Request::Append { topic: self.topic.clone(), batches: batches.cloned().collect() })
    }
}

impl Produce<'_> {
    /// Validates a topic's batches. In the response, exactly those of the [`Append`] have no error yet.
    async fn prepare(
        &mut self,
        mut data: TopicProduceData,
        target: Result<Target, Refusal>,
    ) -> (TopicProduceResponse, Option<Append>) {
        const UNKNOWN: Refusal = Refusal::Node(Error::NoSuchPartition);
        // A copy, because a slice would keep the request in memory beside its batches.
        let mut response =
            TopicProduceResponse::default().with_name(kafka::string(data.name.as_str()).into());
        response.topic_id = data.topic_id;
        let mut batches = Vec::new();
        let mut postponed = SortedSet::new();
        let mut rest = Vec::new();
        for partition in std::mem::take(&mut data.partition_data) {
            if !rest.is_empty() {
                rest.push(partition);
                continue;
            }
            let mut entry =
                PartitionProduceResponse::default().with_index(partition.index).with_base_offset(-1);
            let records = partition.records.clone().unwrap_or_default();
            match (&target, u32::try_from(partition.index)) {
                (Err(refusal), _) => refusal.report(&mut entry),
                (Ok(_), Err(_)) => UNKNOWN.report(&mut entry),
                (Ok(target), Ok(number)) => {
                    match self.check(records, target.compression.unwrap_or_default()).await {
                        Ok(Checked::Ready(batch)) => batches.push((number, batch)),
                        Ok(Checked::Postponed(_)) if self.is_silent && self.recompressor.holds_memory() => {
                            rest.push(partition);
                            continue;
                        }
                        Ok(Checked::Postponed(batch)) => {
                            postponed.insert(number);
                            batches.push((number, batch));
                        }
                        Err(refusal) => refusal.report(&mut entry),
                    }
                }
            }
            response.partition_responses.push(entry);
        }
        if !rest.is_empty() {
            self.rest.push(data.with_partition_data(rest));
        }
        let append = target.ok().filter(|_| !batches.is_empty()).map(|Target { topic, compression }| {
            Append { topic, batches, redirected: SortedSet::new(), postponed, failure: compression.err() }
        });
        (response, append)
    }

    async fn check(&mut self, records: Bytes, compression: TopicCompression) -> Result<Checked, Refusal> {
        if self.drops_unsequenced && batch::lacks_producer(&records) {
            return Err(Refusal::Node(Error::Transient(Reason::Unavailable)));
        }
        let max = self.cx.settings.batch_bytes_max;
        if self.cx.is_trimmed
            && let Ok(head) = <&[u8; batch::HEADER_BYTES]>::try_from(&records[..])
        {
            let described = batch::without_records(head, max).map_err(Refusal::Batch)?;
            return Ok(Checked::Postponed(KafkaBatch::new(described)));
        }
        if records.len() > max {
            return Err(Refusal::Batch(batch::Error::TooLarge { max }));
        }
        let mut batch = self.validate(records).await?;
        batch.acks = self.acks;
        self.cx.count_validated(native_bytes(&batch.stored));
        if batch.needs_recompression(compression) {
            return Box::pin(self.recompressor.run(self.cx, batch, compression)).await;
        }
        Ok(Checked::Ready(batch))
    }

    /// A compressed batch does not declare its size, so one that turns out to be large starts again as a larger job.
    async fn validate(&mut self, records: Bytes) -> Result<KafkaBatch, Refusal> {
        let cx = self.cx;
        let version = cx.version;
        let max = cx.settings.batch_bytes_max;
        let len = records.len();
        let is_compressed = batch::is_compressed(&records);
        if !is_compressed {
            let result = if len <= self.inline_bytes {
                self.inline_bytes -= len;
                validate(&records, version, max)
            } else {
                cx.compute(len, move || validate(&records, version, max)).await
            };
            return result.inspect_err(|_| cx.count_validated(len));
        }
        let larger_job =
            |bytes| if bytes < CONCURRENT_JOB_BYTES_MAX { CONCURRENT_JOB_BYTES_MAX } else { max };
        let mut is_ordinary = len <= ORDINARY_REQUEST_BYTES_MAX;
        let mut limit = max.min(if is_ordinary { ORDINARY_NATIVE_BYTES_MAX } else { larger_job(len) });
        loop {
            let records = records.clone();
            let job_bytes = if is_ordinary { ORDINARY_REQUEST_BYTES_MAX } else { limit };
            let refusal = match cx.compute(job_bytes, move || validate(&records, version, limit)).await {
                Ok(batch) => return Ok(batch),
                Err(refusal) => refusal,
            };
            if refusal.code() != ErrorCode::MessageTooLarge || limit == max {
                // The size of an invalid batch is unknown, so the quota counts the most that it can have cost.
                cx.count_validated(if refusal.may_follow_decompression() { limit } else { len });
                return Err(refusal);
            }
            is_ordinary = false;
            limit = max.min(larger_job(limit));
        }
    }

    async fn finish(
        &mut self,
        append: Append,
        reply: Result<Reply, Reason>,
        response: &mut TopicProduceResponse,
    ) {
        let Append { topic, batches, redirected, postponed, .. } = append;
        let mut results = reply.map(|reply| match reply {
            Reply::Appended(results) => results.into_iter(),
            Reply::Producer(_) => unreachable!("the request was an append"),
        });
        let mut records = 0_u32;
        let mut value_bytes = 0;
        let entries = response.partition_responses.iter_mut();
        let entries: Vec<_> = entries.filter(|entry| entry.error_code == 0).collect();
        for ((partition, batch), entry) in batches.into_iter().zip(entries) {
            let mut result = match &mut results {
                _ if redirected.contains(&partition) => Err(Refusal::NotLeader),
                _ if postponed.contains(&partition) => {
                    Err(Refusal::Node(Error::Transient(Reason::Overloaded)))
                }
                Ok(results) => results.next().expect("each batch has a result").map_err(Refusal::Node),
                Err(Reason::PermissionDenied) => Err(Refusal::Denied),
                // The request did not reach its handler.
                Err(reason) => Err(Refusal::Node(Error::Transient(*reason))),
            };
            if let Some(sequence) = batch.sequence {
                let next = match result {
                    Ok(_) => Some(sequence.kafka_next(batch.count)),
                    Err(refusal) => refusal.code().is_retriable().then_some(sequence.first),
                };
                if self.cx.state(|it| it.unacknowledged.on_result(&topic, partition, sequence, next)) {
                    result = Err(match result {
                        Ok(_) => Refusal::Node(Error::Unknown(Reason::Unavailable)),
                        Err(Refusal::Node(Error::WrongSequence)) => {
                            Refusal::Node(Error::Transient(Reason::OutOfOrder))
                        }
                        Err(refusal) => refusal,
                    });
                }
            }
            match result {
                Ok(Stored { base, log_start, append_time }) => {
                    (entry.base_offset, entry.log_start_offset) =
                        (base.cast_signed(), log_start.cast_signed());
                    entry.log_append_time_ms = append_time.map_or(-1, |time| time.0.cast_signed());
                    records = records.saturating_add(batch.count);
                    value_bytes += batch.value_bytes as u64;
                }
                Err(refusal) => {
                    if matches!(refusal, Refusal::Node(Error::NoSuchTopicId)) {
                        topic_ids::forget(self.cx, response.topic_id);
                    }
                    refusal.report(entry);
                    entry.record_errors = self.invalid_records(batch.stored, refusal).await;
                }
            }
        }
        if records > 0 {
            self.cx.count_produced(&topic, records, value_bytes);
        }
    }

    /// Names the records that broke a topic's rule, so that a producer can tell them from the rest of the batch.
    async fn invalid_records(&mut self, stored: Bytes, refusal: Refusal) -> Vec<BatchIndexAndErrorMessage> {
        let limit = self.record_errors;
        let (Refusal::Node(error @ (Error::NullKey | Error::Timestamp { .. })), 1..) = (refusal, limit)
        else {
            return Vec::new();
        };
        let bytes = native_bytes(&stored);
        let find = move || {
            let is_invalid = |record: &Record<'_>| match error {
                Error::Timestamp { min, max } => {
                    record.timestamp != KafkaBatch::NO_TIMESTAMP && !(min..=max).contains(&record.timestamp)
                }
                _ => record.key.is_none(),
            };
            let message = kafka::string(error.to_string());
            let name = |record: Record<'_>| {
                BatchIndexAndErrorMessage::default()
                    .with_batch_index(record.offset_delta.cast_signed())
                    .with_batch_index_error_message(Some(message.clone()))
            };
            Records::of(&stored)
                .map(|all| all.iter().flatten().filter(is_invalid).take(limit).map(name).collect())
        };
        let found: Vec<_> = self.cx.compute(bytes, find).await.unwrap_or_default();
        self.record_errors -= found.len();
        found
    }
}

fn native_bytes(stored: &[u8]) -> usize {
    batch::Header::of(stored).map_or(0, |header| header.native_bytes as usize)
}

fn validate(records: &[u8], version: i16, native_bytes_max: usize) -> Result<KafkaBatch, Refusal> {
    let valid = batch::validate(records, version, native_bytes_max).map_err(Refusal::Batch)?;
    let is_marked = valid.header.transactional;
    let mut batch = KafkaBatch::new(valid);
    batch.may_add = version >= IMPLICIT_ADDITION_VERSION;
    match (is_marked, batch.sequence.is_some_and(|it| it.producer.is_transactional())) {
        (true, false) => Err(Refusal::Node(Error::UnknownProducer)),
        (false, true) => Err(Refusal::Node(Error::NotInTransaction)),
        _ => Ok(batch),
    }
}

/// Why a partition's batch is not acknowledged.
#[derive(Clone, Copy)]
enum Refusal {
    Acks,
    Denied,
    NotLeader,
    Batch(batch::Error),
    Node(Error),
}

impl Refusal {
    fn may_follow_decompression(self) -> bool {
        use batch::Error::{Malformed, Offsets, TooLarge, Undecodable};
        matches!(self, Self::Node(_) | Self::Batch(Malformed | Offsets | TooLarge { .. } | Undecodable))
    }

    fn code(self) -> ErrorCode {
        match self {
            Self::Acks => ErrorCode::InvalidRequiredAcks,
            Self::Node(Error::NotInTransaction) => ErrorCode::InvalidTxnState,
            Self::Node(Error::UnknownProducer) => ErrorCode::InvalidProducerIdMapping,
            Self::Node(Error::ForeignProducer) => ErrorCode::TransactionalIdAuthorizationFailed,
            Self::Denied => ErrorCode::TopicAuthorizationFailed,
            Self::NotLeader => ErrorCode::NotLeaderOrFollower,
            Self::Batch(error) => error.code(),
            Self::Node(Error::NoSuchPartition) => ErrorCode::UnknownTopicOrPartition,
            Self::Node(Error::NoSuchTopicId) => ErrorCode::UnknownTopicId,
            Self::Node(Error::NotWritable(_)) => ErrorCode::InvalidTopicException,
            Self::Node(Error::TooLarge { .. }) => ErrorCode::MessageTooLarge,
            Self::Node(Error::NullKey | Error::RecordTooLarge { .. }) => ErrorCode::InvalidRecord,
            Self::Node(Error::Timestamp { .. }) => ErrorCode::InvalidTimestamp,
            Self::Node(Error::Fenced) => ErrorCode::InvalidProducerEpoch,
            Self::Node(Error::WrongSequence) => ErrorCode::OutOfOrderSequenceNumber,
            Self::Node(Error::Transient(_)) => ErrorCode::NotEnoughReplicas,
            Self::Node(Error::Unknown(Reason::NotEnoughReplicas)) => ErrorCode::NotEnoughReplicasAfterAppend,
            Self::Node(Error::Unknown(_)) => ErrorCode::RequestTimedOut,
        }
    }

    fn report(self, entry: &mut PartitionProduceResponse) {
        entry.error_code = self.code().code();
        entry.error_message = Some(match self {
            Self::Acks => "acks must be -1, 0 or 1.".into(),
            Self::Denied => "The user may not produce to this topic.".into(),
            Self::NotLeader => "Another broker leads this partition. The batch was not stored.".into(),
            Self::Batch(batch::Error::TooLarge { max }) => kafka::string(format!(
                "The batch exceeds {max} bytes, as sent or uncompressed. A node accepts a sixteenth of its \
                 MALACHI_MEMORY_LIMIT, and at most 56 MiB."
            )),
            Self::Batch(error) => kafka::string(error.to_string()),
            // Kafka's text. Each record's own message has the bounds.
            Self::Node(Error::Timestamp { .. }) => {
                "One or more records have been rejected due to invalid timestamp".into()
            }
            Self::Node(error) => kafka::string(error.to_string()),
        });
    }
}
