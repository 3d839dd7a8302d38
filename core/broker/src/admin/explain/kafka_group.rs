//! The part of `explain group` that is about members who use the Kafka protocol.

use wire::response::{KafkaGroup, KafkaMember};

use super::cause::{Cause, Facts};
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

pub(super) fn cause(kafka: &KafkaAnswer, has_native_members: bool) -> Option<Cause> {
    match kafka {
        Err(_) if !has_native_members => {
            let text = "the group has no native members, and its Kafka coordinator did not answer";
            Some(Cause::waiting("coordinator_unreachable", text, "retry, or run `malachi cluster status`"))
        }
        _ if !has_members(kafka) => None,
        _ if has_native_members => {
            let text = "the group has both native and Kafka members, so every record is read twice and they \
                 overwrite each other's commits";
            Some(Cause::stalled(
                "mixed_protocols",
                text,
                "stop the consumers of one protocol, or rename their group",
            ))
        }
        Ok(Some(group)) if group.state != "Stable" => {
            let text = format!("the Kafka group is rebalancing ({})", group.state);
            let next = "if this lasts, look for a consumer that keeps restarting or has stopped polling";
            Some(Cause::waiting("rebalancing", text, next))
        }
        _ => None,
    }
}
