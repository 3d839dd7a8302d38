//! The requests of transactional producers, and those that list and describe their transactions.

#[cfg(test)]
mod late_end_tests;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use futures_util::future::join_all;
use interface::api::kafka::groups::{Committer, GroupError};
use interface::api::kafka::transactions::{
    Description, Error, IdDigest, InTransaction, Op, Producer, Reply, Request,
};
use kafka::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka::messages::txn_offset_commit_request::TxnOffsetCommitRequestTopic;
use kafka::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka::messages::{
    self, AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, DescribeTransactionsRequest, DescribeTransactionsResponse, EndTxnRequest,
    EndTxnResponse, GroupId, InitProducerIdRequest, InitProducerIdResponse, ListTransactionsRequest,
    ListTransactionsResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse, list_transactions_response,
};
use kafka::{ErrorCode, Matcher, Pattern, PatternError, string};
use types::acl::{Operation, Resource};
use types::collections::SortedSet;
use types::{GroupName, ProducerEpoch, ProducerId, TopicId, TopicName};
use wire::Reason;

use super::consumer_groups::MATCHING_BYTES;
use super::groups::{self, FAN_OUT, text};
use super::{Call, fetch, offsets, produce, topic_ids};

/// Of TxnOffsetCommit.
const TOPIC_ID_VERSION: i16 = 6;
/// Kafka's names. The last two never occur here.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

pub(super) async fn init_producer_id(cx: &Call, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let Some(id) = &request.transactional_id else { return produce::init_producer_id(cx, request).await };
    let current =
        (request.producer_id.0 != -1).then(|| producer(request.producer_id, request.producer_epoch));
    let result = if current.is_none() == (request.producer_epoch == -1) {
        change(cx, id, Op::Init { timeout_ms: request.transaction_timeout_ms.cast_unsigned(), current }).await
    } else {
        Err(Error::InvalidId)
    };
    let (error, id, epoch) = fields(result, cx.version >= 4);
    InitProducerIdResponse::default().with_error_code(error).with_producer_id(id).with_producer_epoch(epoch)
}

/// Adds all partitions or none.
pub(super) async fn add_partitions_to_txn(
    cx: &Call,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let topics = request.v3_and_below_topics;
    let mut prepared: Vec<Result<Prepared, ErrorCode>> = Vec::new();
    for topics in topics.chunks(FAN_OUT) {
        let all = topics.iter().map(|it| prepare(cx, &it.name, it.partitions.iter().copied().max(), None));
        prepared.extend(join_all(all).await);
    }
    // A denial of the id comes before the errors of the partitions.
    if prepared.iter().any(Result::is_err)
        && let Err(error) = authorize(cx, &request.v3_and_below_transactional_id).await
    {
        prepared.fill_with(|| Err(code(error)));
    }
    let own_code = |found: &Result<Prepared, ErrorCode>, partition: i32| {
        offsets::partition_code(found.as_ref().map(|it| it.partitions).map_err(ErrorCode::code), partition)
    };
    let valid: Option<Vec<_>> = std::iter::zip(&topics, &prepared)
        .map(|(topic, found)| {
            let it = found
                .as_ref()
                .ok()
                .filter(|_| topic.partitions.iter().all(|at| own_code(found, *at) == 0))?;
            Some((it.id, it.name.clone(), topic.partitions.iter().map(|at| at.cast_unsigned()).collect()))
        })
        .collect();
    let shared_code = match valid {
        Some(valid) => {
            let by = producer(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
            let result =
                change(cx, &request.v3_and_below_transactional_id, Op::AddPartitions(by, valid)).await;
            fields(result, cx.version >= 2).0
        }
        None => ErrorCode::OperationNotAttempted.code(),
    };
    let results = topics.into_iter().zip(&prepared).map(|(topic, found)| {
        let partitions = topic.partitions.iter().map(|at| {
            let error = Some(own_code(found, *at)).filter(|it| *it != 0).unwrap_or(shared_code);
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*at)
                .with_partition_error_code(error)
        });
        AddPartitionsToTxnTopicResult::default()
            .with_results_by_partition(partitions.collect())
            .with_name(topic.name)
    });
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results.collect())
}

pub(super) async fn add_offsets_to_txn(
    cx: &Call,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let response = AddOffsetsToTxnResponse::default();
    if let Err(of_group) = groups::authorize(cx, Operation::Read, &request.group_id).await {
        let of_id = authorize(cx, &request.transactional_id).await.err().map(GroupError::Transaction);
        return response.with_error_code(groups::code(of_id.unwrap_or(of_group)));
    }
    let Ok(group) = GroupName::new(request.group_id.as_bytes()) else {
        return response.with_error_code(ErrorCode::InvalidGroupId.code());
    };
    let op = Op::AddGroup(producer(request.producer_id, request.producer_epoch), group);
    response.with_error_code(fields(change(cx, &request.transactional_id, op).await, cx.version >= 2).0)
}

/// Returns `None` if the request may be a delayed one for an earlier transaction. Its connection must then close,
/// because after any error a live client would retry on the same one, or not at all.
pub(super) async fn end_txn(cx: &Call, request: EndTxnRequest) -> Option<EndTxnResponse> {
    let producer = producer(request.producer_id, request.producer_epoch);
    let op = Op::End {
        producer,
        is_commit: request.committed,
        raises_epoch: cx.version >= 5,
        connected_at: cx.connected_at,
    };
    let result = change(cx, &request.transactional_id, op).await;
    if result == Err(Error::MayBeLate) {
        return None;
    }
    let (error, id, epoch) = fields(result, cx.version >= 2);
    Some(EndTxnResponse::default().with_error_code(error).with_producer_id(id).with_producer_epoch(epoch))
}

/// Returns `None` if the request may be a delayed one, as [`end_txn`] does.
pub(super) async fn txn_offset_commit(
    cx: &Call,
    request: TxnOffsetCommitRequest,
) -> Option<TxnOffsetCommitResponse> {
    let producer = producer(request.producer_id, request.producer_epoch);
    let by = Committer {
        member: text(&request.member_id),
        instance: request.group_instance_id.as_ref().map(text),
        generation: request.generation_id_or_member_epoch,
        knows_member_epochs: true,
        leader_epoch: None,
        topic_id: None,
        transaction: Some(InTransaction {
            id: IdDigest::of(request.transactional_id.as_bytes()),
            producer,
            may_add: cx.version >= 5,
        }),
    };
    let permitted = authorize(cx, &request.transactional_id).await;
    let ids = request
        .topics
        .iter()
        .filter(|_| cx.version >= TOPIC_ID_VERSION)
        .map(|topic| topic.topic_id)
        .collect();
    let names = topic_ids::resolve(cx, ids).await;
    let mut response = TxnOffsetCommitResponse::default();
    for topics in request.topics.chunks(FAN_OUT) {
        let all =
            topics.iter().map(|topic| send_offsets(cx, &request.group_id, &by, topic, permitted, &names));
        response.topics.extend(join_all(all).await);
    }
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let may_be_late = partitions.any(|partition| partition.error_code == code(Error::MayBeLate).code());
    (!may_be_late).then_some(response)
}

async fn send_offsets(
    cx: &Call,
    group: &GroupId,
    by: &Committer,
    topic: &TxnOffsetCommitRequestTopic,
    permitted: Result<(), Error>,
    names: &topic_ids::Names,
) -> TxnOffsetCommitResponseTopic {
    let partitions = topic.partitions.iter().map(|it| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(it.partition_index)
            .with_committed_offset(it.committed_offset)
            .with_committed_leader_epoch(it.committed_leader_epoch)
            .with_committed_metadata(it.committed_metadata.clone())
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_topic_id(topic.topic_id)
        .with_name(topic.name.clone())
        .with_partitions(partitions.collect());
    let mut by = by.clone();
    let refusal = match (permitted, offsets::name_of(&topic.name, topic.topic_id, names)) {
        (Err(error), _) => Some(code(error)),
        (Ok(()), Ok(name)) => prepare_input(cx, name, group, &topic, &mut by).await.err(),
        (Ok(()), Err(_)) => None,
    };
    let codes = match refusal {
        // The commit tells which permission is missing, or what is wrong with the id.
        None | Some(ErrorCode::TopicAuthorizationFailed) => offsets::commit(cx, group, &by, &topic, names)
            .await
            .partitions
            .iter()
            .map(|it| it.error_code)
            .collect(),
        Some(error) => {
            topic_ids::forget(cx, topic.topic_id);
            vec![error.code(); topic.partitions.len()]
        }
    };
    // Earlier producers know only the errors of the classic group protocol.
    let stale = [GroupError::NotFound, GroupError::StaleEpoch, GroupError::FencedEpoch].map(groups::code);
    let partitions = topic.partitions.iter().zip(codes).map(|(it, error)| {
        let is_too_new = cx.version < TOPIC_ID_VERSION && stale.contains(&error);
        TxnOffsetCommitResponsePartition::default()
            .with_partition_index(it.partition_index)
            .with_error_code(if is_too_new { ErrorCode::IllegalGeneration.code() } else { error })
    });
    TxnOffsetCommitResponseTopic::default()
        .with_topic_id(topic.topic_id)
        .with_partitions(partitions.collect())
        .with_name(topic.name)
}

/// Without a member or a leader epoch, only an offset beyond the end shows that it comes from an earlier topic of
/// this name. `by` then gets the first epoch, for which the group's coordinator refuses the commit.
async fn prepare_input(
    cx: &Call,
    name: &str,
    group: &GroupId,
    topic: &OffsetCommitRequestTopic,
    by: &mut Committer,
) -> Result<(), ErrorCode> {
    let prepared = prepare(cx, name, None, Some(group)).await?;
    if !prepared.is_name_reused || by.generation >= 0 || offsets::earliest_epoch(cx, topic).is_some() {
        return Ok(());
    }
    match fetch::is_any_beyond_end(cx, name, &topic.partitions).await {
        Ok(true) => by.leader_epoch = Some(0),
        Ok(false) => {}
        Err(_) => return Err(code(Error::Unavailable)),
    }
    Ok(())
}

pub(super) async fn describe_transactions(
    cx: &Call,
    mut request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    // Repeating a large transaction's id would multiply the response.
    let mut response = DescribeTransactionsResponse::default();
    let mut seen = SortedSet::new();
    request.transactional_ids.retain(|id| seen.insert(id.clone()));
    for ids in request.transactional_ids.chunks(FAN_OUT) {
        response.transaction_states.extend(join_all(ids.iter().map(|id| describe(cx, id))).await);
    }
    response
}

async fn describe(cx: &Call, id: &messages::TransactionalId) -> TransactionState {
    let described = TransactionState::default().with_transactional_id(id.clone());
    let (it, topics) = match ask(cx, id, Op::Describe).await {
        Ok(Reply::Described(it, topics)) => (it, topics),
        other => return described.with_error_code(code(other.err().unwrap_or(Error::Unavailable)).code()),
    };
    let topics = topics.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(u32::cast_signed).collect();
        TopicData::default().with_topic(string(name.as_str()).into()).with_partitions(partitions)
    });
    let (_, producer, epoch) = fields(Ok(it.producer), true);
    described
        .with_transaction_state(string(it.state))
        .with_transaction_timeout_ms(it.timeout_ms.cast_signed())
        .with_transaction_start_time_ms(it.started.map_or(-1, |(at, _)| at.0.cast_signed()))
        .with_producer_id(producer)
        .with_producer_epoch(epoch)
        .with_topics(topics.collect())
}

pub(super) async fn list_transactions(
    cx: &Call,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let refusal =
        || ListTransactionsResponse::default().with_error_code(ErrorCode::InvalidRegularExpression.code());
    let mut matcher = None;
    if let Some(expression) = request.transactional_id_pattern.filter(|expression| !expression.is_empty()) {
        let compile = move || Pattern::new(&expression).map(Matcher::new).map(Box::new);
        let Ok(compiled) = cx.compute(MATCHING_BYTES, compile).await else { return refusal() };
        matcher = Some(compiled);
    }
    let states = SortedSet::from_iter(request.state_filters.iter().map(|it| it.as_str()));
    let producers = SortedSet::from_iter(request.producer_id_filters.iter().map(|it| it.0.cast_unsigned()));
    let age_ms_min = u64::try_from(request.duration_filter).ok();
    let passes = |it: &Description| {
        (states.is_empty() || states.contains(it.state))
            && (producers.is_empty() || producers.contains(&it.producer.id.0))
            && age_ms_min.is_none_or(|min| it.started.is_some_and(|(_, age_ms)| age_ms > min))
    };
    let mut response = ListTransactionsResponse::default();
    let mut after = None;
    response
        .unknown_state_filters
        .extend(states.iter().filter(|it| !STATES.contains(it)).map(|it| string(*it)));
    while let Ok(Reply::Listed(mut page)) = cx.send(Request::List { after }).await {
        let Some((last, _)) = page.last() else { return response };
        after = Some(last.clone());
        page.retain(|(_, description)| passes(description));
        if let Some(mut lent) = matcher.take() {
            let work = move || matching_ids(&mut lent, page).map(|matched| (lent, matched));
            let Ok((returned, matched)) = cx.compute(MATCHING_BYTES, work).await else { return refusal() };
            matcher = Some(returned);
            page = matched;
        }
        response.transaction_states.extend(page.iter().map(|(id, it)| {
            list_transactions_response::TransactionState::default()
                .with_transactional_id(string(String::from_utf8_lossy(id.as_bytes())).into())
                .with_producer_id(it.producer.id.0.cast_signed().into())
                .with_transaction_state(string(it.state))
        }));
    }
    ListTransactionsResponse::default().with_error_code(ErrorCode::CoordinatorLoadInProgress.code())
}

fn matching_ids(
    matcher: &mut Matcher,
    page: Vec<(GroupName, Description)>,
) -> Result<Vec<(GroupName, Description)>, PatternError> {
    let mut matched = Vec::new();
    for (id, description) in page {
        if matcher.matches(&String::from_utf8_lossy(id.as_bytes()))? {
            matched.push((id, description));
        }
    }
    Ok(matched)
}

/// A topic that the session may use in a transaction.
struct Prepared {
    id: TopicId,
    name: TopicName,
    partitions: u32,
    is_name_reused: bool,
}

async fn prepare(
    cx: &Call,
    name: &str,
    highest_partition: Option<i32>,
    group: Option<&GroupId>,
) -> Result<Prepared, ErrorCode> {
    let name = TopicName::new(name.as_bytes()).map_err(|_| ErrorCode::UnknownTopicOrPartition)?;
    let request = Request::Prepare {
        topic: name.clone(),
        highest_partition: highest_partition.unwrap_or(0).max(0).cast_unsigned(),
        group: group.map(|it| it.0.clone().into_bytes()),
    };
    match cx.send(request).await {
        Ok(Reply::Topic { id, partitions, is_name_reused }) => {
            Ok(Prepared { id, name, partitions, is_name_reused })
        }
        Ok(Reply::Failed(error)) => Err(code(error)),
        Err(Reason::PermissionDenied) => Err(ErrorCode::TopicAuthorizationFailed),
        _ => Err(code(Error::Unavailable)),
    }
}

/// Checks that the session may use the transactional id, for a request that does not reach its coordinator.
async fn authorize(cx: &Call, id: &str) -> Result<(), Error> {
    cx.authorize(Operation::Write, Resource::TransactionalId(id.as_bytes())).await.map_err(|reason| {
        match reason {
            Reason::PermissionDenied => Error::Denied,
            _ => Error::Unavailable,
        }
    })
}

async fn change(cx: &Call, id: &str, op: Op) -> Result<Producer, Error> {
    if let Reply::Producer(producer) = ask(cx, id, op).await? {
        Ok(producer)
    } else {
        Err(Error::Unavailable)
    }
}

/// Asks this node, as the coordinator of `id`. No transaction can begin without passing here.
async fn ask(cx: &Call, id: &str, op: Op) -> Result<Reply, Error> {
    let id = GroupName::new(id.as_bytes()).map_err(|_| Error::InvalidId)?;
    match cx.send(Request::Coordinator(id, op)).await {
        Ok(Reply::Failed(error)) => Err(error),
        Ok(reply) => Ok(reply),
        Err(Reason::PermissionDenied) => Err(Error::Denied),
        Err(_) => Err(Error::Unavailable),
    }
}

/// Negative values become ones that no producer has.
fn producer(id: messages::ProducerId, epoch: i16) -> Producer {
    Producer { id: ProducerId(id.0.cast_unsigned()), epoch: ProducerEpoch(epoch.cast_unsigned().into()) }
}

/// The error code, producer id and epoch of a response.
fn fields(result: Result<Producer, Error>, knows_fencing: bool) -> (i16, messages::ProducerId, i16) {
    let error = match result {
        Ok(it) => return (0, it.id.0.cast_signed().into(), it.epoch.0 as i16),
        Err(Error::Fenced) if knows_fencing => ErrorCode::ProducerFenced,
        Err(error) => code(error),
    };
    (error.code(), messages::ProducerId(-1), -1)
}

pub(super) fn code(error: Error) -> ErrorCode {
    match error {
        Error::NotCoordinator => ErrorCode::NotCoordinator,
        Error::Unavailable | Error::Full => ErrorCode::CoordinatorNotAvailable,
        // No response carries it, because the connection closes. Clients report that with this code.
        Error::MayBeLate => ErrorCode::NetworkException,
        Error::Concurrent => ErrorCode::ConcurrentTransactions,
        Error::Denied => ErrorCode::TransactionalIdAuthorizationFailed,
        Error::InvalidId => ErrorCode::InvalidRequest,
        Error::InvalidTimeout => ErrorCode::InvalidTransactionTimeout,
        Error::NotFound => ErrorCode::TransactionalIdNotFound,
        Error::UnknownProducer => ErrorCode::InvalidProducerIdMapping,
        Error::Fenced => ErrorCode::InvalidProducerEpoch,
        Error::InvalidState => ErrorCode::InvalidTxnState,
        Error::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
        Error::NotWritable => ErrorCode::InvalidTopicException,
    }
}
