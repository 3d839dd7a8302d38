//! Metadata. Only a topic that the request names can have an error, and a partition only where Kafka gives
//! one: some clients fail the whole response on any.

use std::ops::Range;
use std::time::Duration;

use interface::api::kafka::admin::{Cluster, Reply, Request, VisibleTopic};
use interface::api::kafka::share;
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka::messages::{BrokerId, MetadataRequest, MetadataResponse};
use kafka::{ErrorCode, Uuid};
use types::acl::Resource;
use types::collections::SortedMap;
use types::{TopicId, TopicName};
use wire::Reason;

use super::topics::NEW_PARTITIONS_MAX;
use super::{Call, ask, bytes, distinct, each};

/// Tools probe for these. An empty topic of that name would tell them that there are no groups.
const KAFKA_INTERNAL_TOPICS: [&str; 3] = ["__consumer_offsets", "__transaction_state", "__share_group_state"];
/// The approximate memory of one topic or partition in a response.
pub(super) const PARTITION_BYTES: usize = 200;
/// For this part of its time as a slow node, a broker may be stopping and has sent its consumers elsewhere.
const LEAVING: Range<Duration> = Duration::from_millis(1500)..Duration::from_secs(30);

pub(super) type Found = Result<VisibleTopic, (MetadataRequestTopic, ErrorCode)>;

/// Fails if this node cannot answer. An empty response would say that there are no topics.
pub(in crate::kafka) async fn metadata(
    cx: &Call,
    request: MetadataRequest,
) -> Result<MetadataResponse, Reason> {
    // librdkafka drops a broker that is not listed, but keeps it as a group's coordinator, and then waits for it
    // forever in `send_offsets_to_transaction` (its issue 5511). Its admin calls go to every listed broker, but
    // name no topic.
    let names_topics = request.topics.as_ref().is_some_and(|it| !it.is_empty());
    let lists_down = names_topics && cx.state(|state| state.is_librdkafka);
    let earlier = ask!(cx, Request::Cluster(cx.listener), Cluster)?;
    let found: Vec<Found> = match request.topics.filter(|topics| cx.version > 0 || !topics.is_empty()) {
        None => ask!(cx, Request::AllTopics, AllTopics)?.into_iter().map(Ok).collect(),
        Some(topics) => find_all(cx, topics, request.allow_auto_topic_creation).await,
    };
    let partitions: usize = found.iter().flatten().map(|it| it.topic.partitions.len()).sum();
    let size = (found.len() + partitions) * PARTITION_BYTES;
    cx.reserve(size).await?;
    let mut cluster = ask!(cx, Request::Cluster(cx.listener), Cluster)?;
    cluster.ignore_audits_since(&earlier);
    // A client forgets the brokers that are not listed, and would have none left when this node closes its port.
    let lists_down = lists_down || cluster.is_in_minority;
    let brokers =
        cluster.brokers.values().chain(cluster.recently_down.iter().filter(|_| lists_down)).map(|broker| {
            MetadataResponseBroker::default()
                .with_node_id(BrokerId(broker.id))
                .with_host(kafka::string(&broker.host))
                .with_port(broker.port.into())
                .with_rack(broker.rack.as_ref().map(kafka::string))
        });
    let mut response = MetadataResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(Some(super::cluster::cluster_id(cx)))
        .with_controller_id(BrokerId(cluster.local));
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = cluster.allowed;
    }
    let with_operations = request.include_topic_authorized_operations;
    let deliverers =
        if names_topics { find_deliverers(cx, &cluster, &found).await } else { SortedMap::new() };
    let leaving = cluster.nodes.values().filter(|node| node.slow_for.is_some_and(|it| LEAVING.contains(&it)));
    let leaving: Vec<BrokerId> = leaving.map(|node| BrokerId(node.id)).collect();
    let topics = move || found.into_iter().map(|it| describe(&cluster, it, with_operations)).collect();
    response.topics = cx.compute(size, topics).await;
    name_deliverers(&mut response, &deliverers);
    if cx.state(|state| state.is_sarama) {
        hide_leaving_brokers(&mut response, leaving);
    }
    if with_operations {
        add_operations_of_missing(cx, &mut response).await;
    }
    if cx.version == 0 {
        hide_offline_replicas(&mut response);
    }
    Ok(response)
}

/// The brokers that wait for acknowledgements of ordered groups, by topic and partition. One that is stopping counts
/// only for librdkafka, because other producers would use up their retries there.
async fn find_deliverers(
    cx: &Call,
    cluster: &Cluster,
    found: &[Found],
) -> SortedMap<(TopicId, u32), BrokerId> {
    let mut deliverers = SortedMap::new();
    if cluster.brokers.len() < 2 {
        return deliverers;
    }
    let request = share::Request::Deliverers(found.iter().flatten().map(|it| it.topic.id).collect());
    let Ok(share::Reply::Deliverers(topics)) = cx.send(request).await else { return deliverers };
    let is_librdkafka = cx.state(|state| state.is_librdkafka);
    for (topic, partitions) in topics {
        for (number, broker) in partitions {
            let broker = broker.cast_signed();
            if cluster.brokers.contains_key(&broker) && (is_librdkafka || !cluster.is_slow(broker)) {
                deliverers.insert((topic, number), BrokerId(broker));
            }
        }
    }
    deliverers
}

/// A client that learned of another leader would drop its acknowledgements.
fn name_deliverers(response: &mut MetadataResponse, deliverers: &SortedMap<(TopicId, u32), BrokerId>) {
    for topic in &mut response.topics {
        let id = TopicId(topic.topic_id.as_u128());
        for partition in topic.partitions.iter_mut().filter(|partition| partition.error_code == 0) {
            let Some(&broker) = deliverers.get(&(id, partition.partition_index.cast_unsigned())) else {
                continue;
            };
            partition.leader_id = broker;
            if !partition.replica_nodes.contains(&broker) {
                partition.replica_nodes.push(broker);
                partition.isr_nodes.push(broker);
            }
        }
    }
}

/// sarama does not notice that an idle connection was closed, and would report an error when it next uses the restarted
/// broker. It closes the connection to one that is not listed.
fn hide_leaving_brokers(response: &mut MetadataResponse, mut leaving: Vec<BrokerId>) {
    let partitions = || response.topics.iter().flat_map(|topic| &topic.partitions);
    leaving.retain(|id| partitions().all(|partition| partition.leader_id != *id));
    let Some(staying) = response.brokers.iter().find(|broker| !leaving.contains(&broker.node_id)) else {
        return;
    };
    if leaving.contains(&response.controller_id) {
        response.controller_id = staying.node_id;
    }
    response.brokers.retain(|broker| !leaving.contains(&broker.node_id));
}

/// A tool can so learn whether it may create a topic.
async fn add_operations_of_missing(cx: &Call, response: &mut MetadataResponse) {
    let missing = [ErrorCode::UnknownTopicOrPartition.code(), ErrorCode::InvalidTopicException.code()];
    for topic in &mut response.topics {
        if missing.contains(&topic.error_code)
            && let Some(name) = topic.name.clone()
            && let Some(operations) = cx.operations(Resource::Topic(name.as_bytes())).await
        {
            topic.topic_authorized_operations = operations.0;
        }
    }
}

/// Clients of version 0 expect an address for every replica.
fn hide_offline_replicas(response: &mut MetadataResponse) {
    for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.replica_nodes.retain(|id| !partition.offline_replicas.contains(id));
        if partition.error_code == 0 && !partition.offline_replicas.is_empty() {
            partition.error_code = ErrorCode::ReplicaNotAvailable.code();
        }
    }
}

pub(super) async fn find_all(
    cx: &Call,
    topics: Vec<MetadataRequestTopic>,
    allows_creation: bool,
) -> Vec<Found> {
    let topics = distinct(topics, |it| (it.topic_id, it.name.clone().filter(|_| it.topic_id.is_nil())));
    let look_up = |(topic, _): (MetadataRequestTopic, bool)| async move {
        let lookup = if has_only_id(&topic) {
            find_by_id(cx, TopicId(topic.topic_id.as_u128())).await.map(Lookup::Found)
        } else {
            look_up_name(cx, name_in(&topic)).await
        };
        (topic, lookup)
    };
    let lookups = each(topics, look_up).await;
    let new_count = lookups.iter().filter(|(_, lookup)| matches!(lookup, Ok(Lookup::Creatable))).count();
    let partitions =
        if allows_creation && new_count > 0 { admit(cx, new_count).await } else { Err(Reason::NoSuchTopic) };
    let finish = |(topic, lookup): (MetadataRequestTopic, Result<Lookup, Reason>)| async move {
        let found = match (lookup, partitions) {
            (Ok(Lookup::Found(found)), _) => Ok(found),
            (Ok(Lookup::Creatable), Ok(partitions)) => create(cx, name_in(&topic), partitions).await,
            (Ok(Lookup::Creatable), Err(reason)) | (Err(reason), _) => Err(reason),
        };
        found.map_err(|reason| {
            if has_only_id(&topic) {
                (topic.with_name(None), code(reason, ErrorCode::UnknownTopicId))
            } else {
                (topic, code(reason, ErrorCode::UnknownTopicOrPartition))
            }
        })
    };
    each(lookups, finish).await
}

/// Java sends an empty name with an id.
fn has_only_id(topic: &MetadataRequestTopic) -> bool {
    !topic.topic_id.is_nil() || topic.name.is_none()
}

fn name_in(topic: &MetadataRequestTopic) -> &str {
    topic.name.as_ref().map_or("", |name| name.as_str())
}

/// Returns the partitions of each new topic, unless together they are more than CreateTopics would accept.
async fn admit(cx: &Call, topic_count: usize) -> Result<u32, Reason> {
    let partitions = ask!(cx, Request::Cluster(cx.listener), Cluster)?.partitions;
    if topic_count.saturating_mul(partitions as usize) > NEW_PARTITIONS_MAX {
        return Err(Reason::InvalidPartitions);
    }
    Ok(partitions)
}

pub(super) async fn name_of(cx: &Call, id: TopicId) -> Result<TopicName, Reason> {
    let name = ask!(cx, Request::TopicNames { ids: vec![id], has_batches: false }, TopicNames)?
        .pop()
        .ok_or(Reason::InternalError)??;
    TopicName::new(&name).map_err(|_| Reason::NoSuchTopic)
}

async fn find_by_id(cx: &Call, id: TopicId) -> Result<VisibleTopic, Reason> {
    let found = find_by_name(cx, name_of(cx, id).await?.as_str()).await?;
    if found.topic.id == id { Ok(found) } else { Err(Reason::NoSuchTopic) }
}

enum Lookup {
    Found(VisibleTopic),
    /// It does not exist, but the cluster creates topics on demand.
    Creatable,
}

fn request_for(name: &str) -> Result<Request, Reason> {
    Ok(Request::Topic(TopicName::new(name.as_bytes()).map_err(|_| Reason::InvalidTopicName)?))
}

async fn look_up_name(cx: &Call, name: &str) -> Result<Lookup, Reason> {
    match cx.send(request_for(name)?).await? {
        Reply::Topic(topic) => Ok(Lookup::Found(topic)),
        Reply::Missing { may_create: true } if !KAFKA_INTERNAL_TOPICS.contains(&name) => {
            Ok(Lookup::Creatable)
        }
        _ => Err(Reason::NoSuchTopic),
    }
}

pub(super) async fn find_by_name(cx: &Call, name: &str) -> Result<VisibleTopic, Reason> {
    match look_up_name(cx, name).await? {
        Lookup::Found(topic) => Ok(topic),
        Lookup::Creatable => Err(Reason::NoSuchTopic),
    }
}

async fn create(cx: &Call, name: &str, partitions: u32) -> Result<VisibleTopic, Reason> {
    let topic = Some(bytes(name));
    let settings = Default::default();
    match cx
        .send(wire::Request::CreateFixedTopic {
            topic,
            partitions,
            settings,
            dry_run: false,
            assignments: Vec::new(),
        })
        .await
    {
        // Kafka's answer says whether the topic existed before the request. Clients ask again.
        Ok(_) => {
            super::quotas::throttle_mutations(cx).await;
            Err(Reason::NoSuchTopic)
        }
        Err(Reason::AlreadyExists) => ask!(cx, request_for(name)?, Topic),
        Err(reason) => Err(reason),
    }
}

fn code(reason: Reason, unknown: ErrorCode) -> ErrorCode {
    match reason {
        Reason::NoSuchTopic => unknown,
        Reason::InvalidTopicName => ErrorCode::InvalidTopicException,
        Reason::PermissionDenied => ErrorCode::TopicAuthorizationFailed,
        Reason::TooManyTopics | Reason::RangeLimit | Reason::TooManyRanges | Reason::InvalidPartitions => {
            ErrorCode::PolicyViolation
        }
        _ => ErrorCode::LeaderNotAvailable,
    }
}

pub(super) fn describe(cluster: &Cluster, found: Found, with_operations: bool) -> MetadataResponseTopic {
    let mut response = MetadataResponseTopic::default();
    let VisibleTopic { topic, allowed } = match found {
        Ok(found) => found,
        Err((asked, code)) => {
            return response.with_name(asked.name).with_topic_id(asked.topic_id).with_error_code(code.code());
        }
    };
    if with_operations {
        response.topic_authorized_operations = allowed;
    }
    let ids = |ids: Vec<i32>| ids.into_iter().map(BrokerId).collect();
    let partitions = (0..).zip(&topic.partitions).map(|(number, partition)| {
        let replicas = cluster.replicas(&topic, partition);
        MetadataResponsePartition::default()
            .with_partition_index(number)
            .with_error_code(if replicas.leader.is_some() { 0 } else { ErrorCode::LeaderNotAvailable.code() })
            .with_leader_id(BrokerId(replicas.leader.unwrap_or(-1)))
            .with_leader_epoch(topic.leader_epoch.cast_signed())
            .with_replica_nodes(ids(replicas.all))
            .with_isr_nodes(ids(replicas.in_sync))
            .with_offline_replicas(ids(replicas.offline))
    });
    response
        .with_name(Some(kafka::string(topic.name.as_str()).into()))
        .with_topic_id(Uuid::from_u128(topic.id.0))
        .with_is_internal(KAFKA_INTERNAL_TOPICS.contains(&topic.name.as_str()))
        .with_partitions(partitions.collect())
}
