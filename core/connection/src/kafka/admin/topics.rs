//! CreateTopics, DeleteTopics and CreatePartitions.
//!
//! Of a replica assignment only the length counts, as the replication factor. The cluster places each segment by its
//! own rules.

use interface::api::kafka::admin::{Cluster, Request, Setting};
use kafka::messages::create_partitions_request::CreatePartitionsTopic;
use kafka::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka::messages::create_topics_request::CreatableTopic;
use kafka::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka::messages::delete_topics_request::DeleteTopicState;
use kafka::messages::delete_topics_response::DeletableTopicResult;
use kafka::messages::{
    BrokerId, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse,
};
use kafka::{ErrorCode, Uuid};
use types::acl::{Operation, Resource};
use types::collections::SortedSet;
use types::settings::{REPLICAS, REPLICAS_MAX};
use types::{Instant, TopicId};
use wire::Reason;

use super::configs::{self, Changes};
use super::metadata::{find_by_name, name_of};
use super::{Call, Failure, ask, bytes, change, deadline, distinct, each, ensure, ensure_unique, status};

/// Bounds the response, which lists every setting of every topic.
const CREATIONS_MAX: usize = 2000;

pub(in crate::kafka) async fn create_topics(cx: &Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let deadline = deadline(cx, request.timeout_ms);
    let dry_run = request.validate_only;
    let defaults = &defaults(cx, request.topics.len()).await;
    let create = |(topic, is_unique): (CreatableTopic, bool)| async move {
        let created = match ensure_unique(is_unique).and(defaults.as_ref().map_err(Failure::clone)) {
            Ok(defaults) => create_if_permitted(cx, &topic, defaults, deadline, dry_run).await,
            Err(failure) => Err(failure),
        };
        let (code, message) = status(&created);
        created.unwrap_or_default().with_name(topic.name).with_error_code(code).with_error_message(message)
    };
    let topics = distinct(request.topics, |topic| topic.name.clone());
    CreateTopicsResponse::default().with_topics(each(topics, create).await)
}

/// Only a user who may read the new topic's configs learns how it was created.
async fn create_if_permitted(
    cx: &Call,
    topic: &CreatableTopic,
    defaults: &(Cluster, Vec<Setting>),
    deadline: Instant,
    dry_run: bool,
) -> Result<CreatableTopicResult, Failure> {
    let resource = Resource::Topic(topic.name.as_bytes());
    let is_denied = cx.authorize(Operation::Create, resource).await == Err(Reason::PermissionDenied);
    ensure(!is_denied, ErrorCode::TopicAuthorizationFailed, "Authorization failed.")?;
    let created = create_topic(cx, topic, defaults, deadline, dry_run).await?;
    let operations = cx.operations(resource).await.unwrap_or_default();
    if cx.version < 5 || operations.contains(Operation::DescribeConfigs) {
        return Ok(created);
    }
    Ok(CreatableTopicResult::default()
        .with_topic_id(created.topic_id)
        .with_topic_config_error_code(ErrorCode::TopicAuthorizationFailed.code()))
}

async fn defaults(cx: &Call, topics: usize) -> Result<(Cluster, Vec<Setting>), Failure> {
    let message = format!("One request can create at most {CREATIONS_MAX} topics.");
    ensure(topics <= CREATIONS_MAX, ErrorCode::PolicyViolation, &message)?;
    Ok((ask!(cx, Request::Cluster(cx.listener), Cluster)?, configs::defaults_for(cx, topics).await?))
}

async fn create_topic(
    cx: &Call,
    topic: &CreatableTopic,
    (cluster, defaults): &(Cluster, Vec<Setting>),
    deadline: Instant,
    dry_run: bool,
) -> Result<CreatableTopicResult, Failure> {
    let name = topic.name.as_str();
    let partitions = partition_count(cluster, topic)?;
    let mut changes = Changes::default();
    for config in &topic.configs {
        let message = format!("Null value not supported for topic configs: {}", config.name);
        ensure(config.value.is_some(), ErrorCode::InvalidConfig, &message)?;
        changes.set(&config.name, config.value.as_deref())?;
    }
    let mut settings = changes.to_wire();
    let factor = explicit_factor(topic)?;
    if let Some(factor) = factor {
        settings.0.push((bytes(REPLICAS), Some(bytes(&factor.to_string()))));
    }
    let factor = factor.unwrap_or(cluster.replication_factor);
    let brokers = cluster.nodes.values().filter(|node| !node.is_draining).count();
    let create = wire::Request::CreateFixedTopic {
        topic: Some(bytes(name)),
        partitions,
        settings,
        dry_run,
        assignments: Vec::new(),
    };
    // Streams looks for the words about deletion, and then retries.
    let taken = |why| Failure::new(ErrorCode::TopicAlreadyExists, &format!("Topic '{name}' {why}."));
    change(cx, deadline, create).await.map_err(|reason| match reason {
        Reason::AlreadyExists => taken("already exists"),
        Reason::TopicDeleting => taken("is marked for deletion"),
        Reason::InvalidReplicationFactor if factor > brokers => Failure::new(
            ErrorCode::InvalidReplicationFactor,
            &format!(
                "The replication factor of {factor} cannot be reached because only {brokers} broker(s) are \
                 registered and not draining."
            ),
        ),
        Reason::PermissionDenied => Failure::new(
            ErrorCode::TopicAuthorizationFailed,
            "`produce` is not enough for these configs. Only `manage` or a Create ACL allows \
             cleanup.policy=compact, retention that is unlimited or above the default, and \
             retention.bytes if the cluster limits the size of topics. Settings that Kafka lacks need \
             `manage`. See `malachi acl grant`.",
        ),
        Reason::InvalidTopicName => Failure::new(
            ErrorCode::InvalidTopicException,
            &format!(
                "Topic name is invalid: it needs 1 to {} ASCII letters, digits, '.', '_' or '-', and cannot \
                 be '.' or '..'.",
                types::limits::TOPIC_NAME_BYTES_MAX
            ),
        ),
        _ => reason.into(),
    })?;
    let created = if dry_run || !may_describe(cx, name).await {
        None
    } else {
        find_by_name(cx, name, false).await.ok()
    };
    let configs = defaults.iter().map(|default| {
        let own = changes.value_of(default.name);
        CreatableTopicConfigs::default()
            .with_name(kafka::string(default.name))
            .with_value(Some(kafka::string(own.unwrap_or(&default.value))))
            .with_config_source(if own.is_some() { configs::FROM_TOPIC } else { configs::source(default) })
    });
    Ok(CreatableTopicResult::default()
        .with_topic_id(Uuid::from_u128(created.map_or(0, |it| it.topic.id.0)))
        .with_num_partitions(partitions.cast_signed())
        .with_replication_factor(factor.try_into().unwrap_or(i16::MAX))
        .with_configs(Some(configs.collect())))
}

/// `None` if the topic follows the cluster's default.
fn explicit_factor(topic: &CreatableTopic) -> Result<Option<usize>, Failure> {
    let factor = match topic.assignments.first() {
        Some(assignment) => assignment.broker_ids.len(),
        None if topic.replication_factor == -1 => return Ok(None),
        None => usize::try_from(topic.replication_factor).unwrap_or(0),
    };
    let message = format!("The replication factor must be 1 to {REPLICAS_MAX}, or -1 for the default.");
    ensure((1..=REPLICAS_MAX).contains(&factor), ErrorCode::InvalidReplicationFactor, &message)?;
    Ok(Some(factor))
}

fn partition_count(cluster: &Cluster, topic: &CreatableTopic) -> Result<u32, Failure> {
    let count = topic.num_partitions;
    let factor = topic.replication_factor;
    if topic.assignments.is_empty() {
        return Ok(if count == -1 { cluster.partitions } else { count.try_into().unwrap_or(0) });
    }
    let message = "With an assignment, the partition count and the replication factor must be -1.";
    ensure(count == -1 && factor == -1, ErrorCode::InvalidRequest, message)?;
    let numbers: SortedSet<i32> = topic.assignments.iter().map(|it| it.partition_index).collect();
    let count = i32::try_from(topic.assignments.len()).unwrap_or(i32::MAX);
    let message = "The partitions must be numbered consecutively from 0.";
    ensure(numbers.into_iter().eq(0..count), ErrorCode::InvalidReplicaAssignment, message)?;
    check_replicas(cluster, topic.assignments.iter().map(|it| &it.broker_ids[..]))?;
    Ok(count.cast_unsigned())
}

fn check_replicas<'a>(
    cluster: &Cluster,
    mut sets: impl Iterator<Item = &'a [BrokerId]>,
) -> Result<(), Failure> {
    let mut factor = None;
    let is_valid = sets.all(|set| {
        let known: SortedSet<i32> = set.iter().map(|id| id.0).filter(|id| cluster.has_broker(*id)).collect();
        !set.is_empty() && known.len() == set.len() && *factor.get_or_insert(set.len()) == set.len()
    });
    let message = "Each partition needs the same number of distinct, registered brokers.";
    ensure(is_valid, ErrorCode::InvalidReplicaAssignment, message)
}

pub(in crate::kafka) async fn delete_topics(cx: &Call, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let deadline = deadline(cx, request.timeout_ms);
    let mut topics = request.topics;
    topics.extend(
        request.topic_names.into_iter().map(|name| DeleteTopicState::default().with_name(Some(name))),
    );
    let delete = |(mut topic, is_unique): (DeleteTopicState, bool)| async move {
        let (code, message) = status(&delete_topic(cx, &mut topic, is_unique, deadline).await);
        let result = DeletableTopicResult::default().with_name(topic.name).with_topic_id(topic.topic_id);
        result.with_error_code(code).with_error_message(message)
    };
    let topics = distinct(topics, |topic| (topic.name.clone(), topic.topic_id));
    DeleteTopicsResponse::default().with_responses(each(topics, delete).await)
}

/// Spares a request whose denial would be audited, although the client did not ask for it.
async fn may_describe(cx: &Call, name: &str) -> bool {
    let operations = cx.operations(Resource::Topic(name.as_bytes())).await;
    operations.is_some_and(|operations| operations.contains(Operation::Describe))
}

/// Fills in the name of a topic that is given by its id.
async fn delete_topic(
    cx: &Call,
    topic: &mut DeleteTopicState,
    is_unique: bool,
    deadline: Instant,
) -> Result<(), Failure> {
    ensure_unique(is_unique)?;
    let message = "Give either a topic's name or its id.";
    ensure(topic.name.is_some() == topic.topic_id.is_nil(), ErrorCode::InvalidRequest, message)?;
    if let Some(name) = &topic.name {
        let deleted = change(cx, deadline, wire::Request::DeleteTopic { topic: Some(bytes(name)) }).await;
        // A user who may only describe the topic still learns that it does not exist.
        if deleted == Err(Reason::PermissionDenied)
            && may_describe(cx, name).await
            && find_by_name(cx, name, false).await == Err(Reason::NoSuchTopic)
        {
            return Err(Reason::NoSuchTopic.into());
        }
        return Ok(deleted?);
    }
    let failure = |reason| match reason {
        Reason::NoSuchTopic => Failure::new(ErrorCode::UnknownTopicId, "No topic has this id."),
        _ => Failure::from(reason),
    };
    let id = TopicId(topic.topic_id.as_u128());
    let name = name_of(cx, id).await.map_err(failure)?;
    topic.name = Some(kafka::string(name.as_str()).into());
    change(cx, deadline, interface::Request::from(Request::DeleteTopic(name, id))).await.map_err(failure)
}

pub(in crate::kafka) async fn create_partitions(
    cx: &Call,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let deadline = deadline(cx, request.timeout_ms);
    let dry_run = request.validate_only;
    let grow = |(topic, is_unique): (CreatePartitionsTopic, bool)| async move {
        let grown = async {
            ensure_unique(is_unique)?;
            let resource = Resource::Topic(topic.name.as_bytes());
            if cx.authorize(Operation::Alter, resource).await == Err(Reason::PermissionDenied) {
                return Err(Failure::from(Reason::PermissionDenied));
            }
            grow_topic(cx, &topic, deadline, dry_run).await
        };
        let (code, message) = status(&grown.await);
        CreatePartitionsTopicResult::default()
            .with_name(topic.name)
            .with_error_code(code)
            .with_error_message(message)
    };
    let topics = distinct(request.topics, |topic| topic.name.clone());
    CreatePartitionsResponse::default().with_results(each(topics, grow).await)
}

async fn grow_topic(
    cx: &Call,
    topic: &CreatePartitionsTopic,
    deadline: Instant,
    dry_run: bool,
) -> Result<(), Failure> {
    let total = u32::try_from(topic.count).unwrap_or(0);
    // Some clients send an empty list for none.
    if let Some(assignments) = topic.assignments.as_ref().filter(|it| !it.is_empty()) {
        let current = find_by_name(cx, &topic.name, false).await?.topic;
        let count = current.partitions.len();
        let added = (total as usize).saturating_sub(count);
        let message = "Each new partition needs exactly one assignment.";
        ensure(added == 0 || added == assignments.len(), ErrorCode::InvalidReplicaAssignment, message)?;
        let cluster = ask!(cx, Request::Cluster(cx.listener), Cluster)?;
        check_replicas(&cluster, assignments.iter().map(|it| &it.broker_ids[..]))?;
        let factor = usize::from(current.replication_factor).min(cluster.nodes.len());
        let message = format!("Each partition of this topic has {factor} replica(s).");
        ensure(assignments[0].broker_ids.len() == factor, ErrorCode::InvalidReplicaAssignment, &message)?;
    }
    let add = wire::Request::AddPartitions {
        topic: Some(bytes(&topic.name)),
        total,
        dry_run,
        assignments: Vec::new(),
    };
    change(cx, deadline, add).await.map_err(|reason| match reason {
        Reason::TopicNotFixed => Failure::new(
            ErrorCode::InvalidPartitions,
            "This elastic topic's partitions follow its ranges. Add one with `malachi range split`.",
        ),
        _ => reason.into(),
    })
}
