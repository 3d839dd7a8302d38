//! A consumer's requests to its coordinator, in both group protocols. Every third consumer is a static member.
//!
//! A member polls for new partitions only in the fixed topic. Elsewhere, it relies on the rebalance of a split.

use kafka::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka::messages::join_group_request::JoinGroupRequestProtocol;
use kafka::messages::join_group_response::JoinGroupResponseMember;
use kafka::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka::messages::{
    ConsumerGroupHeartbeatRequest, FindCoordinatorRequest, GroupId, HeartbeatRequest, JoinGroupRequest,
    LeaveGroupRequest, OffsetCommitRequest, OffsetFetchRequest, SyncGroupRequest,
};
use kafka::{ErrorCode, StrBytes, consumer, string};
use rand::RngExt;
use types::NodeId;
use types::collections::SortedMap;

use super::consumer::{Consumer, LATEST, Protocol};
use super::port::CLIENT_ID;
use super::{Checked, Client, name_of, unexpected};
use crate::cluster::world::World;
use crate::invariants::Violation;
use crate::invariants::kafka::{Commits, Owner};

const HEARTBEAT_INTERVAL: u64 = 500_000;
const REBALANCE_TIMEOUT_MS: i32 = 4000;

#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) coordinator: Option<NodeId>,
    id: StrBytes,
    /// Or the member epoch. 0 while it must join.
    pub(super) generation: i32,
    heartbeat_at: u64,
    /// The partitions that the coordinator knows it to own. While they stay, a KIP-848 heartbeat omits them.
    reported: Option<Vec<i32>>,
    committed: SortedMap<i32, i64>,
    /// A commit of its previous assignment, which it sometimes sends late.
    former: Option<Commit>,
    /// It leaves its next generation and that one's members in `unsynced`, for a scenario to assign.
    pub(super) delays_sync: bool,
    pub(super) unsynced: Option<(i32, Vec<JoinGroupResponseMember>)>,
}

#[derive(Clone, Debug)]
pub(super) struct Commit {
    id: StrBytes,
    generation: i32,
    offsets: SortedMap<i32, i64>,
}

impl Member {
    /// Goes back to `epoch`, as if the last heartbeat had got no response.
    pub(super) fn miss_response(&mut self, epoch: i32) {
        (self.generation, self.reported) = (epoch, None);
    }

    pub(super) fn is_settled(&self, offsets: &SortedMap<i32, i64>) -> bool {
        self.generation > 0 && (offsets.is_empty() || self.committed == *offsets)
    }
}

impl Consumer {
    fn group_id(&self) -> GroupId {
        string(group_name(self.group_name)).into()
    }

    pub(super) fn commit(&self) -> Commit {
        Commit { id: self.member.id.clone(), generation: self.member.generation, offsets: self.offsets() }
    }

    /// Its current offsets, under the generation of an earlier commit.
    pub(super) fn commit_as_of(&self, earlier: &Commit) -> Commit {
        Commit { generation: earlier.generation, ..self.commit() }
    }

    /// What a consumer sends that assigns its own partitions.
    pub(super) fn commit_without_membership(&self) -> Commit {
        Commit { generation: -1, ..self.commit() }
    }

    fn assign(&mut self, generation: i32, partitions: &[i32]) {
        if self.positions.keys().any(|held| !partitions.contains(held)) {
            self.member.former = Some(self.commit());
        }
        self.member.generation = generation;
        self.positions =
            partitions.iter().map(|it| (*it, self.positions.get(it).copied().flatten())).collect();
    }

    fn restart(&mut self) {
        self.assign(0, &[]);
        self.member.id = StrBytes::default();
    }

    /// Reacts to an error code of the coordinator. Returns whether there was none.
    fn accepts(&mut self, code: i16) -> Result<bool, Violation> {
        use ErrorCode::*;
        match ErrorCode::try_from_code(code) {
            None | Some(StaleMemberEpoch | UnreleasedInstanceId | MemberIdRequired) => {}
            Some(NotCoordinator | CoordinatorNotAvailable | CoordinatorLoadInProgress) => {
                self.member.coordinator = None
            }
            Some(UnknownMemberId) if self.protocol == Protocol::Classic => self.restart(),
            Some(FencedInstanceId) => self.restart(),
            Some(UnknownMemberId | RebalanceInProgress | IllegalGeneration | FencedMemberEpoch) => {
                self.assign(0, &[])
            }
            Some(error) => unexpected(&(error, &self))?,
        }
        Ok(code == 0)
    }
}

pub(super) fn group_name(group: usize) -> String {
    format!("kafka-{group}")
}

fn instance_id(index: usize) -> Option<StrBytes> {
    index.is_multiple_of(3).then(|| string(format!("static-{index}")))
}

impl World {
    fn commits_of(&mut self, index: usize) -> &mut Commits {
        let group = self.consumer(index).group;
        &mut self.kafka().groups[group].commits
    }

    /// Sends the member's next request. Returns `None` if it is free to fetch.
    pub(super) fn coordinate(&mut self, index: usize, any_node: NodeId) -> Option<Checked> {
        let roll = self.records.rng.random_range(0..200);
        let consumer @ Consumer { member, protocol, positions, .. } = &self.records.kafka.consumers[index];
        let Some(node) = member.coordinator else {
            return (roll < 120).then(|| self.find_coordinator(index, any_node));
        };
        let is_due = member.generation == 0 || member.heartbeat_at <= self.clock.now;
        Some(match roll {
            0..2 if !self.healing && member.generation > 0 => self.leave_group(index, node),
            2..20 if !self.healing => self.commit_offsets(index, node, member.former.clone()?),
            20..70 if !positions.is_empty() && !consumer.is_paused => {
                self.commit_offsets(index, node, consumer.commit())
            }
            _ if is_due && *protocol == Protocol::Consumer => self.consumer_heartbeat(index, node),
            _ if member.generation == 0 => self.join_group(index, node, any_node),
            _ if is_due => self.classic_heartbeat(index, node),
            70..90 => self.fetch_offsets(index, any_node),
            _ if positions.values().any(Option::is_none) => self.fetch_offsets(index, node),
            _ => return None,
        })
    }

    fn find_coordinator(&mut self, index: usize, node: NodeId) -> Checked {
        let request = FindCoordinatorRequest::default().with_key(self.consumer(index).group_id().0);
        self.ask((Client::Consumer(index), node), 3, request, move |world, response| {
            let found =
                world.nodes.iter().find(|(_, node)| node.state.name == *response.host).map(|(id, _)| *id);
            world.consumer(index).member.coordinator = found;
            world.consumer(index).accepts(response.error_code).map(drop)
        })
    }

    fn join_group(&mut self, index: usize, node: NodeId, any_node: NodeId) -> Checked {
        let session_timeout = self.kafka().session_timeout();
        let client = Client::Consumer(index);
        let consumer = self.consumer(index);
        let topic = consumer.topic;
        let protocol = JoinGroupRequestProtocol::default().with_name("rotate".into());
        let request = JoinGroupRequest::default()
            .with_group_id(consumer.group_id())
            .with_member_id(consumer.member.id.clone())
            .with_group_instance_id(instance_id(index))
            .with_session_timeout_ms(session_timeout.as_millis() as i32)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_protocol_type(consumer::PROTOCOL_TYPE.into())
            .with_protocols(vec![protocol.with_metadata(consumer::subscription(&[&name_of(topic)]))]);
        self.ask((client, node), 9, request, move |world, joined| {
            let consumer = world.consumer(index);
            let generation = joined.generation_id;
            if !joined.member_id.is_empty() {
                consumer.member.id = joined.member_id;
            }
            if !consumer.accepts(joined.error_code)? {
                return Ok(());
            } else if std::mem::take(&mut consumer.member.delays_sync) {
                consumer.member.unsynced = Some((generation, joined.members));
                return Ok(());
            } else if joined.members.is_empty() || joined.skip_assignment {
                return world.sync_group(index, node, generation, Vec::new());
            }
            world.assign_next_topic(index, (node, any_node), generation, (joined.members, Vec::new()))
        })
    }

    /// Assigns the topic of the first member that is left, and syncs after the last. Each member reads one topic.
    pub(super) fn assign_next_topic(
        &mut self,
        index: usize,
        (node, any_node): (NodeId, NodeId),
        generation: i32,
        (left, mut assignments): (Vec<JoinGroupResponseMember>, Vec<SyncGroupRequestAssignment>),
    ) -> Checked {
        let Some(subscription) = left.first().map(|member| member.metadata.clone()) else {
            return self.sync_group(index, node, generation, assignments);
        };
        let topic = (0..).find(|it| consumer::subscription(&[&name_of(*it)]) == subscription).expect("ours");
        self.fetch_metadata((Client::Consumer(index), any_node), topic, move |world, view| {
            let Consumer { group, topic: own, .. } = *world.consumer(index);
            if topic == own {
                let fewest = world.kafka().groups[group].assigned.entry(generation).or_insert(i32::MAX);
                *fewest = view.partitions.min(*fewest);
            }
            let (members, left): (Vec<_>, _) = left.into_iter().partition(|it| it.metadata == subscription);
            let count = members.len() as i32;
            assignments.extend((0..).zip(members).map(|(at, member)| {
                let share = (0..view.partitions).filter(|it| (it + generation) % count == at).collect();
                SyncGroupRequestAssignment::default()
                    .with_member_id(member.member_id)
                    .with_assignment(consumer::assignment(&[(&name_of(topic), share)]))
            }));
            world.assign_next_topic(index, (node, any_node), generation, (left, assignments))
        })
    }

    pub(super) fn rejoin_if_grown(&mut self, index: usize) {
        let kafka = self.kafka();
        let consumer = &mut kafka.consumers[index];
        let assigned = kafka.groups[consumer.group].assigned.get(&consumer.member.generation);
        if assigned.is_some_and(|count| *count < consumer.view.partitions) {
            consumer.assign(0, &[]);
        }
    }

    fn sync_group(
        &mut self,
        index: usize,
        node: NodeId,
        generation: i32,
        assignments: Vec<SyncGroupRequestAssignment>,
    ) -> Checked {
        let request = SyncGroupRequest::default()
            .with_group_id(self.consumer(index).group_id())
            .with_member_id(self.consumer(index).member.id.clone())
            .with_group_instance_id(instance_id(index))
            .with_generation_id(generation)
            .with_assignments(assignments);
        self.ask((Client::Consumer(index), node), 4, request, move |world, response| {
            if !world.consumer(index).accepts(response.error_code)? {
                return Ok(());
            }
            match consumer::assigned_partitions(&response.assignment).as_deref() {
                Some([(_, partitions)]) => world.on_assigned(index, generation, partitions),
                // The coordinator of a `consumer` group leaves out a topic without partitions.
                Some([]) if world.consumer(index).alternates => world.on_assigned(index, generation, &[]),
                _ => unexpected(&response),
            }
        })
    }

    fn classic_heartbeat(&mut self, index: usize, node: NodeId) -> Checked {
        let now = self.clock.now;
        let consumer = self.consumer(index);
        consumer.member.heartbeat_at = now + HEARTBEAT_INTERVAL;
        let request = HeartbeatRequest::default()
            .with_group_id(consumer.group_id())
            .with_member_id(consumer.member.id.clone())
            .with_group_instance_id(instance_id(index))
            .with_generation_id(consumer.member.generation);
        self.ask((Client::Consumer(index), node), 4, request, move |world, response| {
            world.consumer(index).accepts(response.error_code).map(drop)
        })
    }

    fn consumer_heartbeat(&mut self, index: usize, node: NodeId) -> Checked {
        let now = self.clock.now;
        let number = self.next_number();
        let consumer = self.consumer(index);
        if consumer.member.id.is_empty() {
            consumer.member.id = string(format!("member-{number}"));
        }
        consumer.member.heartbeat_at = now + HEARTBEAT_INTERVAL;
        let epoch = consumer.member.generation;
        let owned = Vec::from_iter(consumer.positions.keys().copied());
        let mut request = heartbeat_of(index, consumer, epoch);
        let reported = consumer.member.reported.take().filter(|_| epoch > 0);
        if reported.is_none() {
            request.rebalance_timeout_ms = REBALANCE_TIMEOUT_MS;
            request.subscribed_topic_names = Some(vec![name_of(consumer.topic)]);
        }
        if reported.as_ref() != Some(&owned) {
            let topic =
                TopicPartitions::default().with_topic_id(consumer.view.id).with_partitions(owned.clone());
            request.topic_partitions = Some(Vec::from_iter((!owned.is_empty()).then_some(topic)));
        }
        self.ask((Client::Consumer(index), node), 1, request, move |world, response| {
            if !world.consumer(index).accepts(response.error_code)? {
                return Ok(());
            }
            world.consumer(index).member.reported = Some(owned.clone());
            let assigned =
                response.assignment.map(|it| it.topic_partitions.into_iter().flat_map(|it| it.partitions));
            world.on_assigned(index, response.member_epoch, &assigned.map_or(owned, Vec::from_iter))
        })
    }

    fn on_assigned(&mut self, index: usize, generation: i32, partitions: &[i32]) -> Checked {
        let consumer = self.consumer(index);
        let is_new = consumer.member.generation != generation;
        consumer.assign(generation, partitions);
        self.summary.kafka_assignments += u64::from(is_new);
        partitions
            .iter()
            .try_for_each(|it| self.commits_of(index).assign(*it, Owner { generation, client: index }))
    }

    /// The process ends, and a new one takes its place.
    pub(super) fn leave_group(&mut self, index: usize, node: NodeId) -> Checked {
        let socket = (Client::Consumer(index), node);
        let is_static = instance_id(index).is_some();
        let consumer = self.consumer(index);
        let last = heartbeat_of(index, consumer, if is_static { -2 } else { -1 });
        consumer.restart();
        let protocol = consumer.protocol;
        if consumer.alternates {
            consumer.protocol =
                if protocol == Protocol::Classic { Protocol::Consumer } else { Protocol::Classic };
        }
        match protocol {
            Protocol::Consumer => self.ask(socket, 1, last, |_, _| Ok(())),
            _ if is_static => Ok(()),
            _ => {
                let leave = LeaveGroupRequest::default().with_group_id(last.group_id);
                self.ask(socket, 2, leave.with_member_id(last.member_id), |_, _| Ok(()))
            }
        }
    }

    /// The metadata of each offset is the number of its commit.
    pub(super) fn commit_offsets(&mut self, index: usize, node: NodeId, commit: Commit) -> Checked {
        let Commit { id, generation, offsets } = commit;
        if offsets.is_empty() {
            return Ok(());
        }
        let (number, is_stale) = self.commits_of(index).send(Owner { generation, client: index }, &offsets);
        let partitions = offsets.iter().map(|(partition, offset)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(*partition)
                .with_committed_offset(*offset)
                .with_committed_metadata(Some(string(number.to_string())))
        });
        let topic = OffsetCommitRequestTopic::default().with_name(name_of(self.consumer(index).topic));
        let request = OffsetCommitRequest::default()
            .with_group_id(self.consumer(index).group_id())
            .with_member_id(id.clone())
            .with_group_instance_id(instance_id(index))
            .with_generation_id_or_member_epoch(generation)
            .with_topics(vec![topic.with_partitions(partitions.collect())]);
        self.ask((Client::Consumer(index), node), 9, request, move |world, response| {
            let results = &response.topics[0].partitions;
            let code = results[0].error_code;
            if results.iter().any(|result| result.error_code != code) {
                return unexpected(&response);
            }
            world.summary.kafka_commits += u64::from(code == 0);
            world.summary.kafka_stale_commits += u64::from(is_stale);
            let consumer = world.consumer(index);
            if (&id, generation) == (&consumer.member.id, consumer.member.generation)
                && consumer.accepts(code)?
            {
                consumer.member.committed = offsets;
            }
            world.commits_of(index).on_response(number, code == 0)
        })
    }

    pub(super) fn fetch_offsets(&mut self, index: usize, node: NodeId) -> Checked {
        let acknowledged = self.commits_of(index).acknowledged.clone();
        let consumer = self.consumer(index);
        let topic = OffsetFetchRequestTopic::default()
            .with_name(name_of(consumer.topic))
            .with_partition_indexes(consumer.positions.keys().chain(acknowledged.keys()).copied().collect());
        let request =
            OffsetFetchRequest::default().with_group_id(consumer.group_id()).with_topics(Some(vec![topic]));
        self.ask((Client::Consumer(index), node), 7, request, move |world, response| {
            if !world.consumer(index).accepts(response.error_code)? {
                return Ok(());
            }
            for found in response.topics.iter().flat_map(|topic| &topic.partitions) {
                let partition = found.partition_index;
                let offset = found.committed_offset;
                let number = found.metadata.as_ref().and_then(|number| number.parse().ok());
                // After a split, or if it was added, a partition without a commit may get its first retained
                // offset. The member starts there, so the delivery checks cover that.
                let Consumer { topic, group, group_name, .. } = *world.consumer(index);
                let is_original = topic == super::FIXED_TOPIC && partition < super::FIXED_PARTITIONS;
                let is_start = number.is_none() && (!is_original || group != group_name);
                world.commits_of(index).check_fetched(
                    number,
                    if is_start { -1 } else { offset },
                    acknowledged.get(&partition).copied(),
                )?;
                let start_at = move |world: &mut Self, offset: i64| {
                    let position = world.consumer(index).positions.get_mut(&partition);
                    position.into_iter().for_each(|it| _ = it.get_or_insert(offset));
                    Ok(())
                };
                if offset < 0 && world.consumer(index).resets_to_end {
                    world.list_offset(CLIENT_ID, index, node, (partition, LATEST), move |it, end| {
                        start_at(it, end.offset)
                    })?;
                } else {
                    start_at(world, offset.max(0))?;
                }
            }
            Ok(())
        })
    }
}

fn heartbeat_of(index: usize, consumer: &Consumer, epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(consumer.group_id())
        .with_member_id(consumer.member.id.clone())
        .with_instance_id(instance_id(index))
        .with_member_epoch(epoch)
}
