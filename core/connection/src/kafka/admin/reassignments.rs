//! AlterPartitionReassignments, ListPartitionReassignments and ElectLeaders.

use std::time::Duration;

use interface::api::kafka::admin::{Cluster, Partition, Reply, Request, Topic};
use interface::api::kafka::assignments::{Change, Obstacle};
use kafka::ErrorCode;
use kafka::messages::alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
use kafka::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka::messages::elect_leaders_request::TopicPartitions;
use kafka::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId, ElectLeadersRequest,
    ElectLeadersResponse, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};
use types::acl::{Operation, Resource};
use types::collections::{SortedMap, SortedSet};
use types::settings::REPLICAS_MAX;
use types::{Instant, NodeId, TopicName};
use wire::Reason;

use super::{Call, Failure, RETRY_PAUSE, ask, cluster_failure, deadline, each, ensure, status};
use crate::kafka::repeats::merged;

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;
/// Keeps a Raft entry small.
const CHANGES_PER_COMMAND: usize = 256;
/// How long an unclean election waits for a failover.
const FAILOVER_WAIT: Duration = Duration::from_secs(5);

/// The node requests of one Kafka request.
#[derive(Clone, Copy)]
struct Controller<'a> {
    cx: &'a Call,
    deadline: Instant,
    to_change: bool,
}

/// One partition of a request, and what to do with it.
struct Planned {
    number: i32,
    change: Result<Change, Failure>,
}

impl Controller<'_> {
    /// Repeats a request that was transiently refused, because admin clients do not.
    async fn send(self, request: Request) -> Result<Reply, Reason> {
        loop {
            let result = self.cx.send(request.clone()).await;
            let retry_at = self.cx.now().plus(RETRY_PAUSE);
            let is_transient =
                matches!(result, Err(Reason::Unavailable | Reason::Migrating | Reason::StalePermissions));
            if !is_transient || retry_at >= self.deadline {
                return result;
            }
            self.cx.sleep_until(retry_at).await;
        }
    }

    /// Kafka checks the permission before anything else.
    async fn authorized_cluster(self) -> Result<Cluster, Failure> {
        if self.to_change {
            self.send(Request::MayPlace).await.map_err(cluster_failure)?;
        } else {
            self.cx.authorize(Operation::Describe, Resource::Cluster).await.map_err(cluster_failure)?;
        }
        ask!(self, Request::Cluster(self.cx.listener), Cluster).map_err(cluster_failure)
    }

    async fn unsettled_topics(self) -> Result<Vec<String>, Failure> {
        let names = ask!(self, Request::Unsettled { to_change: self.to_change }, Unsettled)
            .map_err(cluster_failure)?;
        Ok(names.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect())
    }

    async fn topic(self, name: &str) -> Result<Option<Topic>, Failure> {
        let Ok(topic) = TopicName::new(name.as_bytes()) else { return Ok(None) };
        match ask!(self, Request::Placement { topic, to_change: self.to_change }, Placement) {
            Ok(topic) => Ok(Some(topic)),
            Err(Reason::NoSuchTopic) => Ok(None),
            Err(reason) => Err(cluster_failure(reason)),
        }
    }

    /// Makes the valid changes of `plan`, and replaces those that fail by their errors.
    async fn carry_out(self, topic: &TopicName, plan: &mut [Planned]) {
        for chunk in plan.chunks_mut(CHANGES_PER_COMMAND) {
            let mut changes = SortedMap::new();
            for planned in &*chunk {
                if let Ok(change) = &planned.change {
                    changes.insert(planned.number.cast_unsigned(), change.clone());
                }
            }
            if changes.is_empty() {
                continue;
            }
            let result = ask!(self, Request::Place(topic.clone(), changes), Obstacles);
            for planned in chunk.iter_mut().filter(|planned| planned.change.is_ok()) {
                match result.as_ref().map(|obstacles| obstacles.get(&planned.number.cast_unsigned())) {
                    Ok(None) => {}
                    Ok(Some(obstacle)) => planned.change = Err(refusal(*obstacle)),
                    Err(reason) => planned.change = Err(cluster_failure(*reason)),
                }
            }
        }
    }
}

fn refusal(obstacle: Obstacle) -> Failure {
    match obstacle {
        Obstacle::NoSuchPartition => Reason::NoSuchTopic.into(),
        Obstacle::Invalid => Reason::InvalidAssignment.into(),
        Obstacle::Elastic => Failure::new(
            ErrorCode::InvalidReplicaAssignment,
            "An elastic topic cannot be assigned by hand. Move it with a policy or `malachi cluster drain`.",
        ),
        Obstacle::NoReassignment => {
            Failure::new(ErrorCode::NoReassignmentInProgress, "No partition reassignment is in progress.")
        }
        Obstacle::ElectionNotNeeded => {
            Failure::new(ErrorCode::ElectionNotNeeded, "Leader election not needed for topic partition.")
        }
        Obstacle::PreferredUnavailable => {
            Failure::new(ErrorCode::PreferredLeaderNotAvailable, "The preferred leader was not available.")
        }
    }
}

fn unknown(message: &str) -> Failure {
    Failure::new(ErrorCode::UnknownTopicOrPartition, message)
}

fn partition_of(topic: &Topic, number: i32) -> Option<&Partition> {
    topic.partitions.get(usize::try_from(number).ok()?)
}

/// The partition's number of replicas, or the one that it is being reassigned to.
pub(super) fn factor_of(cluster: &Cluster, topic: &Topic, partition: &Partition) -> usize {
    match (&partition.assignment, &partition.automatic) {
        (Some(assigned), _) => assigned.replicas.len(),
        (None, Some(automatic)) => automatic.replicas.len(),
        (None, None) => usize::from(topic.replication_factor).min(cluster.nodes.len()),
    }
}

/// Validates the brokers of one partition. Tools match these messages.
pub(super) fn nodes_of(
    cluster: &Cluster,
    brokers: &[BrokerId],
    factor: Option<usize>,
) -> Result<Vec<NodeId>, Failure> {
    let invalid = |what: &str| {
        Failure::new(
            ErrorCode::InvalidReplicaAssignment,
            &format!("The manual partition assignment includes {what}."),
        )
    };
    let mut nodes = Vec::new();
    for &BrokerId(id) in brokers {
        let Some(node) = cluster.node_of(id) else {
            return Err(invalid(&format!("broker {id}, but no such broker is registered")));
        };
        if nodes.contains(&node) {
            return Err(invalid(&format!("the broker {id} more than once")));
        }
        if cluster.nodes[&node].is_draining {
            return Err(invalid(&format!("broker {id}, which is draining")));
        }
        nodes.push(node);
    }
    match (nodes.len(), factor) {
        (0, _) => Err(invalid("an empty replica list")),
        (count, _) if count > REPLICAS_MAX => Err(invalid(&format!("more than {REPLICAS_MAX} replicas"))),
        (count, Some(factor)) if count != factor => Err(invalid(&format!(
            "a partition with {count} replica(s), but this is not consistent with previous partitions, which have \
             {factor} replica(s)"
        ))),
        _ => Ok(nodes),
    }
}

pub(in crate::kafka) async fn alter_partition_reassignments(
    cx: &Call,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let controller = Controller { cx, deadline: deadline(cx, request.timeout_ms), to_change: true };
    let cluster = &controller.authorized_cluster().await;
    let may_resize = request.allow_replication_factor_change;
    let alter = |asked: ReassignableTopic| async move {
        let plan = match reassign_topic(controller, cluster, &asked, may_resize).await {
            Ok(plan) => plan,
            Err(failure) => {
                all_failed(asked.partitions.iter().map(|partition| partition.partition_index), &failure)
            }
        };
        let partitions = plan.into_iter().map(|planned| {
            let (code, message) = status(&planned.change);
            let response = ReassignablePartitionResponse::default().with_partition_index(planned.number);
            response.with_error_code(code).with_error_message(message)
        });
        ReassignableTopicResponse::default().with_name(asked.name).with_partitions(partitions.collect())
    };
    let topics = merged(
        request.topics,
        |topic| topic.name.clone(),
        |first, later| first.partitions.extend(later.partitions),
    );
    let responses = each(topics, alter).await;
    let (code, message) = status(cluster);
    AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(may_resize)
        .with_error_code(code)
        .with_error_message(message)
        .with_responses(responses)
}

fn all_failed(numbers: impl Iterator<Item = i32>, failure: &Failure) -> Vec<Planned> {
    numbers.map(|number| Planned { number, change: Err(failure.clone()) }).collect()
}

async fn reassign_topic(
    controller: Controller<'_>,
    cluster: &Result<Cluster, Failure>,
    asked: &ReassignableTopic,
    may_resize: bool,
) -> Result<Vec<Planned>, Failure> {
    let cluster = cluster.as_ref().map_err(Failure::clone)?;
    let name = asked.name.as_str();
    let topic = controller
        .topic(name)
        .await?
        .ok_or_else(|| unknown(&format!("Unable to find a topic named {name}.")))?;
    let mut plan = Vec::new();
    for partition in &asked.partitions {
        let change = reassignment(cluster, &topic, partition, may_resize);
        plan.push(Planned { number: partition.partition_index, change });
    }
    controller.carry_out(&topic.name, &mut plan).await;
    Ok(plan)
}

fn reassignment(
    cluster: &Cluster,
    topic: &Topic,
    asked: &ReassignablePartition,
    may_resize: bool,
) -> Result<Change, Failure> {
    let number = asked.partition_index;
    let missing = || unknown(&format!("Unable to find partition {}:{number}.", topic.name.as_str()));
    let partition = partition_of(topic, number).ok_or_else(missing)?;
    let Some(brokers) = &asked.replicas else { return Ok(Change::Cancel) };
    let target = nodes_of(cluster, brokers, None)?;
    let factor = factor_of(cluster, topic, partition);
    let message = format!("The replication factor is changed from {factor} to {}", target.len());
    ensure(may_resize || target.len() == factor, ErrorCode::InvalidReplicationFactor, &message)?;
    let reported = cluster.replicas(topic, partition).all.into_iter().filter_map(|id| cluster.node_of(id));
    Ok(Change::Reassign { target, reported: reported.collect() })
}

pub(in crate::kafka) async fn list_partition_reassignments(
    cx: &Call,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let listed = list(cx, request).await;
    let (code, message) = status(&listed);
    let response = ListPartitionReassignmentsResponse::default().with_topics(listed.unwrap_or_default());
    response.with_error_code(code).with_error_message(message)
}

async fn list(
    cx: &Call,
    request: ListPartitionReassignmentsRequest,
) -> Result<Vec<OngoingTopicReassignment>, Failure> {
    let controller = Controller { cx, deadline: deadline(cx, request.timeout_ms), to_change: false };
    let cluster = &controller.authorized_cluster().await?;
    let lists_all = request.topics.is_none();
    let mut wanted = SortedMap::<String, SortedSet<i32>>::new();
    for topic in request.topics.unwrap_or_default() {
        wanted.entry(topic.name.as_str().to_owned()).or_default().extend(topic.partition_indexes);
    }
    let names =
        if lists_all { controller.unsettled_topics().await? } else { wanted.keys().cloned().collect() };
    let wanted = &wanted;
    let describe = |name: String| async move {
        let topic = controller.topic(&name).await?;
        let mut partitions = topic.map(|topic| ongoing(cluster, &topic)).unwrap_or_default();
        if let Some(numbers) = wanted.get(&name) {
            partitions.retain(|partition| numbers.contains(&partition.partition_index));
        }
        let listed = OngoingTopicReassignment::default().with_name(kafka::string(name).into());
        Ok::<_, Failure>(listed.with_partitions(partitions))
    };
    let mut topics = each(names, describe).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    topics.retain(|topic| !topic.partitions.is_empty());
    Ok(topics)
}

fn ongoing(cluster: &Cluster, topic: &Topic) -> Vec<OngoingPartitionReassignment> {
    let ids = |nodes: &[NodeId]| Vec::from_iter(cluster.broker_ids(nodes).into_iter().map(BrokerId));
    let mut listed = Vec::new();
    for (number, partition) in (0..).zip(&topic.partitions) {
        if let Some(assigned) = partition.assignment.as_deref().filter(|assigned| assigned.is_reassigning) {
            listed.push(
                OngoingPartitionReassignment::default()
                    .with_partition_index(number)
                    .with_replicas([ids(&assigned.replicas), ids(&assigned.removing)].concat())
                    .with_adding_replicas(ids(&assigned.adding))
                    .with_removing_replicas(ids(&assigned.removing)),
            );
        }
    }
    listed
}

pub(in crate::kafka) async fn elect_leaders(cx: &Call, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let controller = Controller { cx, deadline: deadline(cx, request.timeout_ms), to_change: true };
    let kind = request.election_type;
    let mut cluster = controller.authorized_cluster().await;
    if cluster.is_ok() && ![PREFERRED, UNCLEAN].contains(&kind) {
        cluster = Err(Failure::new(ErrorCode::InvalidRequest, &format!("Unknown election type {kind}")));
    }
    let elects_all = request.topic_partitions.is_none();
    let mut topics = merged(
        request.topic_partitions.unwrap_or_default(),
        |asked| asked.topic.clone(),
        |first, later| first.partitions.extend(later.partitions),
    );
    if elects_all && cluster.is_ok() {
        let whole = |name: String| TopicPartitions::default().with_topic(kafka::string(name).into());
        match controller.unsettled_topics().await {
            Ok(names) => topics = names.into_iter().map(whole).collect(),
            Err(failure) => cluster = Err(failure),
        }
    }
    let cluster = &cluster;
    let wait_until = controller.deadline.min(cx.now().plus(FAILOVER_WAIT));
    let elect = |asked: TopicPartitions| async move {
        let numbers = (!elects_all).then_some(&asked.partitions[..]);
        let refreshed;
        let mut cluster = cluster;
        if kind == UNCLEAN && cluster.is_ok() {
            refreshed = await_failovers(controller, asked.topic.as_str(), numbers, wait_until).await;
            cluster = &refreshed;
        }
        let plan = match elect_in(controller, cluster, asked.topic.as_str(), numbers, kind).await {
            Ok(plan) => plan,
            // Only a partition can carry the error.
            Err(failure) => all_failed(numbers.unwrap_or(&[0]).iter().copied(), &failure),
        };
        let mut result = ReplicaElectionResult::default().with_topic(asked.topic);
        for planned in plan {
            let (code, message) = status(&planned.change);
            if !elects_all || code != ErrorCode::ElectionNotNeeded.code() {
                let partition = PartitionResult::default().with_partition_id(planned.number);
                result.partition_result.push(partition.with_error_code(code).with_error_message(message));
            }
        }
        result
    };
    let results = each(topics, elect).await;
    let (code, _) = status(cluster);
    ElectLeadersResponse::default().with_error_code(code).with_replica_election_results(results)
}

/// Waits while one of the partitions has a replica that is up, but no leader yet. An operator who has just restarted
/// that replica would otherwise hear that it cannot lead, a moment before it does.
async fn await_failovers(
    controller: Controller<'_>,
    name: &str,
    numbers: Option<&[i32]>,
    until: Instant,
) -> Result<Cluster, Failure> {
    let cx = controller.cx;
    loop {
        let cluster = ask!(controller, Request::Cluster(cx.listener), Cluster).map_err(cluster_failure)?;
        let Some(topic) = controller.topic(name).await? else { return Ok(cluster) };
        let may_fail_over = |partition| {
            let replicas = cluster.replicas(&topic, partition);
            replicas.leader.is_none() && replicas.offline.len() < replicas.all.len()
        };
        let is_waiting = match numbers {
            Some(numbers) => {
                numbers.iter().filter_map(|number| partition_of(&topic, *number)).any(may_fail_over)
            }
            None => topic.partitions.iter().any(may_fail_over),
        };
        let retry_at = cx.now().plus(RETRY_PAUSE);
        if !is_waiting || retry_at >= until {
            return Ok(cluster);
        }
        cx.sleep_until(retry_at).await;
    }
}

/// Without `numbers`, in all partitions.
async fn elect_in(
    controller: Controller<'_>,
    cluster: &Result<Cluster, Failure>,
    name: &str,
    numbers: Option<&[i32]>,
    kind: i8,
) -> Result<Vec<Planned>, Failure> {
    let cluster = cluster.as_ref().map_err(Failure::clone)?;
    let topic = controller.topic(name).await?.ok_or_else(|| unknown(&format!("No such topic as {name}")))?;
    let all: Vec<i32> = (0..).take(topic.partitions.len()).collect();
    let mut plan = Vec::new();
    for &number in numbers.unwrap_or(&all) {
        plan.push(Planned { number, change: election(cluster, &topic, number, kind) });
    }
    controller.carry_out(&topic.name, &mut plan).await;
    Ok(plan)
}

fn election(cluster: &Cluster, topic: &Topic, number: i32, kind: i8) -> Result<Change, Failure> {
    let missing = || unknown(&format!("No such partition as {}-{number}", topic.name.as_str()));
    let replicas = cluster.replicas(topic, partition_of(topic, number).ok_or_else(missing)?);
    match replicas.leader {
        Some(leader) if kind == UNCLEAN || replicas.all.first() == Some(&leader) => {
            Err(refusal(Obstacle::ElectionNotNeeded))
        }
        Some(_) => Ok(Change::ElectPreferred),
        None if kind == PREFERRED => Err(refusal(Obstacle::PreferredUnavailable)),
        None => Err(Failure::new(
            ErrorCode::EligibleLeadersNotAvailable,
            "Eligible topic partition leaders are not available. No election gives up acknowledged records; see \
             `malachi explain partition`.",
        )),
    }
}

#[cfg(test)]
mod tests {
    use kafka::messages::CreateTopicsRequest;
    use kafka::messages::create_topics_request::CreatableTopic;

    use super::*;
    use crate::kafka::testing::Broker;

    #[test]
    fn each_partition_has_its_own_error_and_the_permission_comes_first() {
        let mut broker = Broker::with(|_| {});
        let admin = broker.connect("admin");
        let name = || kafka::messages::TopicName(kafka::string("t"));
        let topic =
            CreatableTopic::default().with_name(name()).with_num_partitions(5).with_replication_factor(1);
        assert_eq!(
            broker.call(admin, 7, CreateTopicsRequest::default().with_topics(vec![topic])).topics[0]
                .error_code,
            0
        );

        let invalid = ErrorCode::InvalidReplicaAssignment.code();
        let missing = ErrorCode::UnknownTopicOrPartition.code();
        let targets = [Some(vec![1]), None, Some(vec![]), Some(vec![1, 1]), Some(vec![-1]), Some(vec![1])];
        let partitions = (0..).zip(targets).map(|(number, target)| {
            let replicas = target.map(|ids| ids.into_iter().map(BrokerId).collect());
            ReassignablePartition::default().with_partition_index(number).with_replicas(replicas)
        });
        let topic = ReassignableTopic::default().with_name(name()).with_partitions(partitions.collect());
        let alter = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
        let results = broker.call(admin, 1, alter.clone()).responses.remove(0).partitions;
        assert_eq!(
            Vec::from_iter(results.iter().map(|result| result.error_code)),
            [0, ErrorCode::NoReassignmentInProgress.code(), invalid, invalid, invalid, missing]
        );
        let list = ListPartitionReassignmentsRequest::default().with_topics(None);
        let listed = broker.call(admin, 0, list.clone());
        assert!(listed.error_code == 0 && listed.topics.is_empty(), "{listed:?}");

        let topic = TopicPartitions::default().with_topic(name()).with_partitions(vec![0, -1]);
        let elect = ElectLeadersRequest::default().with_topic_partitions(Some(vec![topic]));
        let results =
            broker.call(admin, 2, elect.clone()).replica_election_results.remove(0).partition_result;
        assert_eq!(
            Vec::from_iter(results.iter().map(|result| result.error_code)),
            [ErrorCode::ElectionNotNeeded.code(), missing]
        );

        let producer = broker.connect("producer");
        let codes = [
            broker.call(producer, 1, alter).error_code,
            broker.call(producer, 0, list).error_code,
            broker.call(producer, 2, elect).error_code,
        ];
        assert_eq!(codes, [ErrorCode::ClusterAuthorizationFailed.code(); 3]);
    }
}
