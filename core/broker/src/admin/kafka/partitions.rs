//! The partition table for operators. It has its leaders and replicas from the code behind Kafka's Metadata, so that
//! it agrees with `kafka-topics --describe`.

use types::{Codec, TopicId};
use wire::Reason;
use wire::partitions::{PartitionBroker, PartitionInfo, PartitionPage};

use super::{cluster, describe_partitions};
use crate::admin::{count, inspect, page};
use crate::api::kafka::Listener;
use crate::api::kafka::admin::{Broker, Cluster};
use crate::api::session::Session;
use crate::context::Context;
use crate::kafka::fetch::start_of;
use crate::metadata::absent_reason;

/// What a row grows by when its two ends are known.
const ENDS_BYTES: usize = 2 * size_of::<u64>();

/// One page of partitions, without their ends.
pub(crate) fn list(
    ctx: &Context,
    session: &Session,
    id: TopicId,
    from: u32,
    max: u32,
) -> Result<PartitionPage, Reason> {
    let topic = ctx.meta.resolve(id).map_err(absent_reason)?;
    let total = count(topic.partition_count());
    let cluster = possible_leaders(ctx, session)?;
    // The extra row shows that another page follows.
    let numbers = (from..total).take(page::size(max) + 1);
    let described = describe_partitions(&ctx.meta, topic.vnode(), id, topic.row(), numbers)
        .ok_or(Reason::TopicDeleting)?;
    let mut rows = Vec::new();
    for (number, partition) in (from..total).zip(&described.partitions) {
        let replicas = cluster.replicas(&described, partition);
        let describe_replica = |broker: &i32| {
            Some(PartitionBroker {
                broker: broker.cast_unsigned(),
                node: cluster.node_of(*broker)?,
                is_in_sync: replicas.in_sync.contains(broker),
            })
        };
        rows.push(PartitionInfo {
            partition: number,
            start: start_of(topic, topic.chain(number).ok_or(Reason::Unavailable)?),
            end: None,
            stable_end: None,
            leader: replicas.leader.map(i32::cast_unsigned),
            replicas: replicas.all.iter().filter_map(describe_replica).collect(),
        });
    }
    let budget = ctx.rt.config.frame_bytes_max.saturating_sub(page::REPLY_OVERHEAD_BYTES);
    let (partitions, more) = page::take_fitting(rows.into_iter(), max, budget, |row: &PartitionInfo| {
        row.encoded_len() + ENDS_BYTES
    })?;
    Ok(PartitionPage { kind: inspect::kind(topic.row()), total, partitions, more })
}

/// Only a node with a Kafka address leads for Kafka clients. In a cluster without one, every live node can.
fn possible_leaders(ctx: &Context, session: &Session) -> Result<Cluster, Reason> {
    let mut cluster = cluster(ctx, session, Listener::Main)?;
    if cluster.brokers.is_empty() {
        for member in cluster.nodes.values().filter(|member| member.is_up) {
            cluster
                .brokers
                .insert(member.id, Broker { id: member.id, host: String::new(), port: 0, rack: None });
        }
    }
    Ok(cluster)
}
