//! CreateTopics, DeleteTopics and CreatePartitions.

use std::sync::Arc;

use interface::api::kafka::admin::{Cluster, Request, Setting, Topic};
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
use types::collections::SortedMap;
use types::settings::{REPLICAS, REPLICAS_MAX};
use types::{Instant, NodeId, TopicId};
use wire::Reason;

use super::configs::{self, Changes};
use super::metadata::{find_by_name, name_of};
use super::reassignments::{factor_of, nodes_of};
use super::{Call, Failure, ask, bytes, change, deadline, distinct, each, ensure, ensure_unique, status};

/// Bounds the response, which lists every setting of every topic.
const CREATIONS_MAX: usize = 2000;
/// Kafka's limit on the partitions that one request creates. Above it, the whole request fails.
pub(super) const NEW_PARTITIONS_MAX: usize = 10_000;

pub(in crate::kafka) async fn create_topics(cx: &Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let deadline = deadline(cx, request.timeout_ms);
    let dry_run = request.validate_only;
    let topics = distinct(request.topics, |topic| topic.name.clone());
    let defaults = &admit(cx, &topics).await;
    let create = |(topic, is_unique): (CreatableTopic, bool)| async move {
        let created = match (defaults, ensure_unique(is_unique)) {
            (Ok(defaults), Ok(())) => create_if_permitted(cx, &topic, defaults, deadline, dry_run).await,
            (Ok(_), Err(failure)) => Err(failure),
            (Err(failure), _) => Err(failure.clone()),
        };
        let (code, message) = status(&created);
        created.unwrap_or_default().with_name(topic.name).with_error_code(code).with_error_message(message)
    };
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

/// Checks the size of the request, and returns what its topics inherit.
async fn admit(cx: &Call, topics: &[(CreatableTopic, bool)]) -> Result<(Cluster, Vec<Setting>), Failure> {
    let cluster = ask!(cx, Request::Cluster(cx.listener), Cluster)?;
    let mut partitions = 0_usize;
    for (topic, _) in topics.iter().filter(|(_, is_unique)| *is_unique) {
        partitions = partitions.saturating_add(match topic.num_partitions {
            _ if !topic.assignments.is_empty() => topic.assignments.len(),
            -1 => cluster.partitions as usize,
            count => usize::try_from(count).unwrap_or(0),
        });
    }
    // Kafka's tests compare the whole message, so it cannot state the limit.
    let message = "Excessively large number of partitions per request.";
    ensure(partitions <= NEW_PARTITIONS_MAX, ErrorCode::PolicyViolation, message)?;
    let message = format!("One request can create at most {CREATIONS_MAX} topics.");
    ensure(topics.len() <= CREATIONS_MAX, ErrorCode::PolicyViolation, &message)?;
    Ok((cluster, configs::defaults_for(cx, topics.len()).await?))
}

async fn create_topic(
    cx: &Call,
    topic: &CreatableTopic,
    (cluster, defaults): &(Cluster, Vec<Setting>),
    deadline: Instant,
    dry_run: bool,
) -> Result<CreatableTopicResult, Failure> {
    let name = topic.name.as_str();
    check_name(name)?;
    // Streams looks for the words about deletion, and then retries.
    let taken = |why| Failure::new(ErrorCode::TopicAlreadyExists, &format!("Topic '{name}' {why}."));
    let layout = layout(cluster, topic);
    let changes = initial_configs(topic);
    // A tool that makes sure that a topic exists may name brokers that have left since, or obsolete configs.
    if (layout.is_err() || changes.is_err()) && find_by_name(cx, name).await.is_ok() {
        return Err(taken("already exists"));
    }
    let changes = changes?;
    let mut settings = changes.to_wire();
    let Layout { partitions, factor, assignments } = layout?;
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
        assignments,
    };
    change(cx, deadline, create).await.map_err(|reason| match reason {
        Reason::AlreadyExists => taken("already exists"),
        Reason::TopicDeleting => taken("is marked for deletion"),
        Reason::InvalidReplicationFactor if factor > brokers => Failure::new(
            ErrorCode::InvalidReplicationFactor,
            &format!(
                "Unable to replicate the partition {factor} time(s): The target replication factor of {factor} \
                 cannot be reached because only {brokers} broker(s) are registered and not draining."
            ),
        ),
        Reason::PermissionDenied => Failure::new(
            ErrorCode::TopicAuthorizationFailed,
            "`produce` is not enough for these configs. Only `manage` or a Create ACL allows \
             cleanup.policy=compact, retention that is unlimited or above the default, and \
             retention.bytes if the cluster limits the size of topics. The same goes for settings that Kafka \
             lacks. See `malachi acl grant`.",
        ),
        _ => reason.into(),
    })?;
    let created =
        if dry_run || !may_describe(cx, name).await { None } else { find_by_name(cx, name).await.ok() };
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

fn check_name(name: &str) -> Result<(), Failure> {
    let message = "Creation of internal topic __cluster_metadata is prohibited.";
    ensure(name != "__cluster_metadata", ErrorCode::InvalidRequest, message)?;
    let message = format!(
        "Topic name is invalid: it needs 1 to {} ASCII letters, digits, '.', '_' or '-', and cannot be '.' or '..'.",
        types::limits::TOPIC_NAME_BYTES_MAX
    );
    ensure(types::TopicName::new(name.as_bytes()).is_ok(), ErrorCode::InvalidTopicException, &message)
}

/// Of several values for one name, only the last counts.
fn initial_configs(topic: &CreatableTopic) -> Result<Changes, Failure> {
    let mut values = SortedMap::new();
    for config in &topic.configs {
        let message = format!("Null value not supported for topic configs: {}", config.name);
        ensure(config.value.is_some(), ErrorCode::InvalidConfig, &message)?;
        values.insert(config.name.as_str(), config.value.as_deref());
    }
    let mut changes = Changes::default();
    for (name, value) in values {
        changes.set(name, value)?;
    }
    Ok(changes)
}

/// The partitions and replicas of a new topic.
struct Layout {
    partitions: u32,
    /// `None` if the topic follows the cluster's default.
    factor: Option<usize>,
    assignments: Vec<Vec<NodeId>>,
}

fn layout(cluster: &Cluster, topic: &CreatableTopic) -> Result<Layout, Failure> {
    let count = topic.num_partitions;
    let factor = topic.replication_factor;
    if topic.assignments.is_empty() {
        let message = "Replication factor must be larger than 0, or -1 to use the default value.";
        ensure(factor > 0 || factor == -1, ErrorCode::InvalidReplicationFactor, message)?;
        let message = "Number of partitions was set to an invalid non-positive value.";
        ensure(count > 0 || count == -1, ErrorCode::InvalidPartitions, message)?;
        let factor = usize::try_from(factor).ok();
        let message = format!("The replication factor can be at most {REPLICAS_MAX}.");
        ensure(factor <= Some(REPLICAS_MAX), ErrorCode::InvalidReplicationFactor, &message)?;
        let partitions = u32::try_from(count).unwrap_or(cluster.partitions);
        return Ok(Layout { partitions, factor, assignments: Vec::new() });
    }
    let message =
        |field: &str| format!("A manual partition assignment was specified, but {field} was not set to -1.");
    ensure(factor == -1, ErrorCode::InvalidRequest, &message("replication factor"))?;
    ensure(count == -1, ErrorCode::InvalidRequest, &message("numPartitions"))?;
    let mut sets = SortedMap::new();
    let mut factor = None;
    for assignment in &topic.assignments {
        let number = assignment.partition_index;
        let message = format!("Found multiple manual partition assignments for partition {number}");
        ensure(!sets.contains_key(&number), ErrorCode::InvalidReplicaAssignment, &message)?;
        let nodes = nodes_of_new(cluster, number, &assignment.broker_ids, factor)?;
        factor = Some(nodes.len());
        sets.insert(number, nodes);
    }
    let count = i32::try_from(sets.len()).unwrap_or(i32::MAX);
    let message = "partitions should be a consecutive 0-based integer sequence";
    ensure(sets.keys().copied().eq(0..count), ErrorCode::InvalidReplicaAssignment, message)?;
    Ok(Layout { partitions: count.cast_unsigned(), factor, assignments: sets.into_values().collect() })
}

/// A new partition also needs a leader.
fn nodes_of_new(
    cluster: &Cluster,
    number: i32,
    brokers: &[BrokerId],
    factor: Option<usize>,
) -> Result<Vec<NodeId>, Failure> {
    let nodes = nodes_of(cluster, brokers, factor)?;
    let message = format!(
        "All brokers specified in the manual partition assignment for partition {number} are fenced or in \
         controlled shutdown."
    );
    ensure(
        nodes.iter().any(|node| cluster.nodes[node].is_up),
        ErrorCode::InvalidReplicaAssignment,
        &message,
    )?;
    Ok(nodes)
}

pub(in crate::kafka) async fn delete_topics(cx: &Call, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let deadline = deadline(cx, request.timeout_ms);
    let mut topics = request.topics;
    topics.extend(
        request.topic_names.into_iter().map(|name| DeleteTopicState::default().with_name(Some(name))),
    );
    let delete = |(mut topic, is_unique): (DeleteTopicState, bool)| async move {
        let (mut code, message) = status(&delete_topic(cx, &mut topic, is_unique, deadline).await);
        // Older clients do not know this code.
        if cx.version < 3 && code == ErrorCode::TopicDeletionDisabled.code() {
            code = ErrorCode::InvalidRequest.code();
        }
        let result = DeletableTopicResult::default().with_name(topic.name).with_topic_id(topic.topic_id);
        result.with_error_code(code).with_error_message(message)
    };
    let topics = distinct(topics, |topic| (topic.name.clone(), topic.topic_id));
    DeleteTopicsResponse::default().with_responses(each(topics, delete).await)
}

/// Spares a request whose denial would cost a read barrier, and count against the client.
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
            && find_by_name(cx, name).await == Err(Reason::NoSuchTopic)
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
    let find = |(asked, is_unique): (CreatePartitionsTopic, bool)| async move {
        let current = find_to_grow(cx, &asked.name, is_unique).await;
        Growth { asked, current }
    };
    let growths = each(distinct(request.topics, |topic| topic.name.clone()), find).await;
    let added = growths.iter().map(Growth::added).fold(0, usize::saturating_add);
    let message = "Excessively large number of additional partitions per request.";
    let admitted = &ensure(added <= NEW_PARTITIONS_MAX, ErrorCode::PolicyViolation, message);
    let grow = |Growth { asked, current }: Growth| async move {
        let grown = match admitted.clone().and(current) {
            Ok(current) => grow_topic(cx, &current, &asked, deadline, dry_run).await,
            Err(failure) => Err(failure),
        };
        let (code, message) = status(&grown);
        CreatePartitionsTopicResult::default()
            .with_name(asked.name)
            .with_error_code(code)
            .with_error_message(message)
    };
    CreatePartitionsResponse::default().with_results(each(growths, grow).await)
}

/// One topic of a request for more partitions.
struct Growth {
    asked: CreatePartitionsTopic,
    current: Result<Arc<Topic>, Failure>,
}

impl Growth {
    fn added(&self) -> usize {
        let Ok(current) = &self.current else { return 0 };
        usize::try_from(self.asked.count).unwrap_or(0).saturating_sub(current.partitions.len())
    }
}

async fn find_to_grow(cx: &Call, name: &str, is_unique: bool) -> Result<Arc<Topic>, Failure> {
    ensure_unique(is_unique)?;
    if cx.authorize(Operation::Alter, Resource::Topic(name.as_bytes())).await == Err(Reason::PermissionDenied)
    {
        return Err(Reason::PermissionDenied.into());
    }
    match find_by_name(cx, name).await {
        Ok(visible) => Ok(visible.topic),
        Err(Reason::NoSuchTopic | Reason::InvalidTopicName) => Err(Failure::new(
            ErrorCode::UnknownTopicOrPartition,
            "This server does not host this topic-partition.",
        )),
        Err(reason) => Err(reason.into()),
    }
}

async fn grow_topic(
    cx: &Call,
    current: &Topic,
    topic: &CreatePartitionsTopic,
    deadline: Instant,
    dry_run: bool,
) -> Result<(), Failure> {
    let total = u32::try_from(topic.count).unwrap_or(0);
    let cluster = ask!(cx, Request::Cluster(cx.listener), Cluster)?;
    let assignments = added_assignments(&cluster, current, topic)?;
    let add = wire::Request::AddPartitions { topic: Some(bytes(&topic.name)), total, dry_run, assignments };
    change(cx, deadline, add).await.map_err(|reason| match reason {
        Reason::TopicNotFixed => Failure::new(
            ErrorCode::InvalidPartitions,
            "This elastic topic's partitions follow its ranges. Add one with `malachi range split`.",
        ),
        _ => reason.into(),
    })
}

/// Validates a growth. The result is empty if the cluster places the new partitions.
fn added_assignments(
    cluster: &Cluster,
    current: &Topic,
    asked: &CreatePartitionsTopic,
) -> Result<Vec<Vec<NodeId>>, Failure> {
    let count = i32::try_from(current.partitions.len()).unwrap_or(i32::MAX);
    let total = asked.count;
    ensure(
        total != count,
        ErrorCode::InvalidPartitions,
        &format!("Topic already has {count} partition(s)."),
    )?;
    let name = current.name.as_str();
    let message =
        format!("The topic {name} currently has {count} partition(s); {total} would not be an increase.");
    ensure(total > count, ErrorCode::InvalidPartitions, &message)?;
    let Some(assignments) = &asked.assignments else { return Ok(Vec::new()) };
    let added = (count..total).len();
    let given = assignments.len();
    let message = format!(
        "Attempted to add {added} additional partition(s), but only {given} assignment(s) were specified."
    );
    ensure(added == given, ErrorCode::InvalidReplicaAssignment, &message)?;
    let factor = current.partitions.first().map(|first| factor_of(cluster, current, first));
    let numbered = (count..total).zip(assignments);
    numbered
        .map(|(number, assignment)| nodes_of_new(cluster, number, &assignment.broker_ids, factor))
        .collect()
}
