//! A range's auto split status, for `explain`. The primary computes it with the same rules as the vnode
//! leader. That leader tells `doctor` which splits wait for Kafka's consumers.

use types::RangeId;
use types::quota::Client;

use super::decide::{self, Topic};
use super::{AutoSplitter, is_enabled_for, is_led, leaves_of};
use crate::api::maintenance_config::SplitLimit;
use crate::context::Context;
use crate::write::{Rate, Writer};

/// How a range compares with the split threshold. Utilization is in thousandths of the threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SplitStatus {
    /// Auto split is disabled by the topic's policy or by the cluster setting.
    Off { by_policy: bool },
    /// Below the threshold.
    Below(u64),
    /// Above the threshold. The range is split if the load persists.
    Above(u64),
    /// Above the threshold, but a limit prevents the split.
    Limited(u64, SplitLimit),
}

/// A topic that is due to split, but does not for the sake of Kafka's consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldSplit {
    pub topic: String,
    /// The consumer that has read it without a group. `None` while its consumers cannot be matched with members.
    pub reader: Option<Client>,
}

impl AutoSplitter {
    /// Covers the topics whose vnodes this node leads.
    pub(crate) fn held_splits(&self, ctx: &Context) -> Vec<HeldSplit> {
        let mut held: Vec<HeldSplit> = Vec::new();
        for (range, limit) in self.limited.iter().filter(|(range, _)| is_led(ctx, range.topic)) {
            let reader = ctx.meta.state_for(range.topic).splits_held_for(range.topic).cloned();
            let is_held = *limit == SplitLimit::UngroupedReader && reader.is_some();
            if is_held || *limit == SplitLimit::UnverifiedReader {
                held.push(HeldSplit { topic: ctx.meta.topic_display_name(range.topic), reader });
            }
        }
        held.dedup();
        held
    }
}

/// The range's write rate and status, or `None` if it has no open segment on this node.
pub(crate) fn auto_split_status(ctx: &Context, writer: &Writer, id: RangeId) -> Option<(Rate, SplitStatus)> {
    let config = &ctx.rt.config.auto_split;
    let meter = writer.open_meter(id)?;
    let vnode = ctx.meta.state_for(id.topic);
    let topic = vnode.stored(id.topic)?;
    let range = vnode.range(id)?;
    let rate = meter.rate;
    if !is_enabled_for(&ctx.meta, id.topic) {
        return Some((rate, SplitStatus::Off { by_policy: config.enabled }));
    }
    let mut leaves = leaves_of(vnode, id.topic);
    let index = leaves.iter().position(|leaf| leaf.span == range.span)?;
    leaves[index].keys = (meter.keys(), meter.keyless());
    let usage = decide::utilization(config, rate, leaves[index].stored_bytes);
    let status = if usage < decide::SPLIT_AT {
        SplitStatus::Below(usage)
    } else {
        let ranges_in_cluster = ctx.summaries.cluster_leaf_count(&ctx.meta);
        let topic = Topic {
            limit: decide::limit_of(vnode, id.topic),
            leaves: &leaves,
            ranges_kept: topic.range_count(),
            ranges_in_cluster,
        };
        match decide::plan_split(config, &topic, &leaves[index]) {
            Ok(_) => SplitStatus::Above(usage),
            Err(limit) => SplitStatus::Limited(usage, limit),
        }
    };
    Some((rate, status))
}
