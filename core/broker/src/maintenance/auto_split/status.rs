//! A range's auto split status, for `explain`. The primary computes it with the same rules as the vnode
//! leader.

use types::RangeId;

use super::attribute_stored_bytes;
use super::decide::{self, Leaf, Topic};
use super::meter::Rate;
use crate::api::maintenance_config::SplitLimit;
use crate::node::Node;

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

impl Node {
    /// The range's write rate and status, or `None` if it has no open segment on this node.
    pub(crate) fn auto_split_status(&self, id: RangeId) -> Option<(Rate, SplitStatus)> {
        let config = &self.ctx.config.auto_split;
        let writer = self.ranges.get(&id).filter(|range| range.open_end().is_some())?;
        let vnode = self.ctx.meta.state_for(id.topic);
        let (topic, range) = (vnode.topic(id.topic)?, vnode.range(id)?);
        let rate = writer.meter.rate;
        if !super::is_enabled_for(self.ctx.meta.cluster(), config, topic) {
            return Some((rate, SplitStatus::Off { by_policy: config.enabled }));
        }
        let mut leaves: Vec<Leaf> = vnode
            .active_ranges_of(id.topic)
            .map(|(id, range)| Leaf {
                seq: id.seq,
                span: range.span,
                rate: None,
                keys: Default::default(),
                stored_bytes: 0,
                may_merge: range.load_splits > 0,
            })
            .collect();
        attribute_stored_bytes(vnode, id.topic, &mut leaves);
        let index = leaves.iter().position(|leaf| leaf.span == range.span)?;
        leaves[index].keys = (writer.meter.keys(), writer.meter.keyless());
        let usage = decide::utilization(config, rate, leaves[index].stored_bytes);
        let status = if usage < decide::SPLIT_AT {
            SplitStatus::Below(usage)
        } else {
            let ranges_in_cluster = self.ctx.meta.vnodes().map(metadata::vnode::Vnode::leaf_count).sum();
            let topic = Topic { leaves: &leaves, ranges_ever: topic.next_range_seq.0, ranges_in_cluster };
            match decide::plan_split(config, &topic, &leaves[index]) {
                Ok(_) => SplitStatus::Above(usage),
                Err(limit) => SplitStatus::Limited(usage, limit),
            }
        };
        Some((rate, status))
    }
}
