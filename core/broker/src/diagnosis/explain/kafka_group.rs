//! The part of `explain group` that is about members who use the Kafka protocol.

use wire::response::{KafkaGroup, KafkaMember};

use super::cause::Facts;
use super::group::NAMED_MAX;
use crate::runtime::tags::groups::KafkaAnswer;

pub(super) fn facts(kafka: &KafkaAnswer) -> Facts {
    let group = match kafka {
        Ok(Some(group)) => group,
        Ok(None) => return Facts::new(),
        Err(_) => return vec![("kafka_group", "unknown: its coordinator did not answer".to_owned())],
    };
    let KafkaGroup { state, protocol, generation, members, .. } = &**group;
    let summary = format!("{state}, {protocol} protocol, generation {generation}, {} members", members.len());
    let describe = |KafkaMember { id, client_id, host, partitions, .. }: &KafkaMember| {
        let text = format!("{id}: client {client_id} at {host}, partitions {partitions:?}");
        ("kafka_member", types::name::escape(text.as_bytes()))
    };
    [("kafka_group", summary)].into_iter().chain(members.iter().take(NAMED_MAX).map(describe)).collect()
}

pub(super) fn has_members(kafka: &KafkaAnswer) -> bool {
    matches!(kafka, Ok(Some(group)) if !group.members.is_empty())
}

/// Kafka's name for the group's state, if its members are between two assignments.
pub(super) fn rebalance_state(kafka: &KafkaAnswer) -> Option<&str> {
    let group = kafka.as_ref().ok()?.as_ref()?;
    (!group.members.is_empty() && group.state != "Stable").then_some(&group.state)
}

/// The Kafka members that read any of `ranges`.
pub(super) fn owners(kafka: &KafkaAnswer, ranges: &[u64]) -> Vec<String> {
    let members = kafka.iter().flatten().flat_map(|group| &group.members);
    let owners = members.filter(|member| ranges.iter().any(|range| member.ranges.contains(range)));
    owners.map(|it| types::name::escape(format!("{} at {}", it.id, it.host).as_bytes())).collect()
}
