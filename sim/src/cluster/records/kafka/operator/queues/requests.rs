//! Builds ShareFetch and ShareAcknowledge requests.

use kafka::messages::share_acknowledge_request::{self, AcknowledgePartition, AcknowledgeTopic};
use kafka::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ForgottenTopic,
};
use kafka::messages::{GroupId, ShareAcknowledgeRequest, ShareFetchRequest};
use kafka::{StrBytes, Uuid};
use types::collections::SortedMap;

use super::super::writers::Partition;
use crate::invariants::queues::Action;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    pub(super) partition: Partition,
    pub(super) offset: i64,
}

/// Some partitions of one topic.
#[derive(Clone, Debug)]
pub(super) struct Assigned {
    pub(super) id: Uuid,
    pub(super) partitions: Vec<i32>,
}

/// What the two requests have in common.
pub(super) struct Draft {
    pub(super) group: GroupId,
    pub(super) member: StrBytes,
    pub(super) epoch: i32,
    /// By topic.
    pub(super) topics: SortedMap<usize, Assigned>,
    /// What a fetch takes out of its session.
    pub(super) forgotten: SortedMap<usize, Assigned>,
    /// Sorted.
    pub(super) actions: Vec<(Slot, Action)>,
}

/// What a fetch asks for. One that renews locks must ask for nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    pub(super) records: i32,
    pub(super) bytes_min: i32,
    pub(super) bytes: i32,
    pub(super) wait_ms: i32,
}

type Batches = SortedMap<i32, Vec<AcknowledgementBatch>>;

impl Draft {
    pub(super) fn renews(&self) -> bool {
        self.actions.iter().any(|(_, action)| *action == Action::Renew)
    }

    /// Names every assigned partition, whether or not the session has it already.
    pub(super) fn fetch(self, limits: Limits) -> ShareFetchRequest {
        let mut topics = Vec::new();
        for (&topic, view) in &self.topics {
            let mut batches = self.batches_of(topic);
            for &number in &view.partitions {
                batches.entry(number).or_default();
            }
            let partitions = batches.into_iter().map(|(number, batches)| {
                FetchPartition::default().with_partition_index(number).with_acknowledgement_batches(batches)
            });
            topics.push(FetchTopic::default().with_topic_id(view.id).with_partitions(partitions.collect()));
        }
        let forget = |it: &Assigned| {
            ForgottenTopic::default().with_topic_id(it.id).with_partitions(it.partitions.clone())
        };
        ShareFetchRequest::default()
            .with_forgotten_topics_data(self.forgotten.values().map(forget).collect())
            .with_is_renew_ack(self.renews())
            .with_group_id(Some(self.group))
            .with_member_id(Some(self.member))
            .with_share_session_epoch(self.epoch)
            .with_max_records(limits.records)
            .with_min_bytes(limits.bytes_min)
            .with_max_bytes(limits.bytes)
            .with_max_wait_ms(limits.wait_ms)
            .with_topics(topics)
    }

    pub(super) fn acknowledge(self) -> ShareAcknowledgeRequest {
        let topics =
            self.topics.iter().map(|(&topic, view)| acknowledged_topic(view.id, self.batches_of(topic)));
        let topics: Vec<AcknowledgeTopic> = topics.filter(|topic| !topic.partitions.is_empty()).collect();
        ShareAcknowledgeRequest::default()
            .with_is_renew_ack(self.renews())
            .with_group_id(Some(self.group))
            .with_member_id(Some(self.member))
            .with_share_session_epoch(self.epoch)
            .with_topics(topics)
    }

    /// Consecutive offsets share a batch, which has a single type if they agree.
    fn batches_of(&self, topic: usize) -> Batches {
        let mut batches = Batches::new();
        let runs =
            self.actions.chunk_by(|(a, _), (b, _)| a.partition == b.partition && a.offset + 1 == b.offset);
        for run in runs.filter(|run| run[0].0.partition.topic == topic) {
            let (first, first_action) = run[0];
            let mut types: Vec<i8> = run.iter().map(|(_, action)| *action as i8).collect();
            if run.iter().all(|(_, action)| *action == first_action) {
                types.truncate(1);
            }
            let batch = AcknowledgementBatch::default()
                .with_first_offset(first.offset)
                .with_last_offset(first.offset + run.len() as i64 - 1)
                .with_acknowledge_types(types);
            batches.entry(first.partition.number).or_default().push(batch);
        }
        batches
    }
}

fn acknowledged_topic(id: Uuid, batches: Batches) -> AcknowledgeTopic {
    let convert = |batch: AcknowledgementBatch| {
        share_acknowledge_request::AcknowledgementBatch::default()
            .with_first_offset(batch.first_offset)
            .with_last_offset(batch.last_offset)
            .with_acknowledge_types(batch.acknowledge_types)
    };
    let partitions = batches.into_iter().map(|(number, batches)| {
        AcknowledgePartition::default()
            .with_partition_index(number)
            .with_acknowledgement_batches(batches.into_iter().map(convert).collect())
    });
    AcknowledgeTopic::default().with_topic_id(id).with_partitions(partitions.collect())
}
