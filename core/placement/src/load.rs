//! What each node carries. The balancer, the placement of new topics and the operator's views all use these figures.

use types::Codec;

/// One node's share of the cluster's work, by the assignments that name it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct NodeLoad {
    /// The ranges of which it is the preferred leader.
    pub leaders: u64,
    /// The ranges of which it is the preferred leader or a follower.
    pub replicas: u64,
    /// The part of `replicas` whose ranges [fill the disks](crate::plan::RangeLoad::fills_disks).
    pub filling: u64,
    /// The bytes per second that it appends as a leader or a follower, and serves to clients, plus the requests' cost.
    pub load: u64,
    /// The part of `load` that comes from the ranges that it leads.
    pub leader_load: u64,
    /// `None` if its log volume reports no size.
    pub disk: Option<DiskUse>,
}

/// The space of a node's log volume, without the headroom into which no segment may grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct DiskUse {
    pub used_bytes: u64,
    pub capacity_bytes: u64,
    /// What the node's own replicas take. Other nodes or programs may use the volume too.
    pub stored_bytes: u64,
}

/// The [`level`] of a node that can store nothing more.
pub(crate) const FULL_LEVEL: u128 = 1 << 56;

/// The fraction of `usable_bytes` that is stored. Thousandths are too coarse for large disks that are nearly empty.
pub(crate) fn level(stored_bytes: u64, usable_bytes: u64) -> u128 {
    u128::from(stored_bytes) * FULL_LEVEL / u128::from(usable_bytes.max(1))
}

impl DiskUse {
    /// From this many thousandths on, a node gives up the ranges that another can take, and gets no sealed segments.
    pub const NEARLY_FULL: u64 = 900;

    /// The used fraction in thousandths, at most 1,000. A volume without capacity is full.
    #[must_use]
    pub fn thousandths(self) -> u64 {
        let used = u128::from(self.used_bytes.min(self.capacity_bytes));
        (used * 1000).checked_div(self.capacity_bytes.into()).map_or(1000, |fraction| fraction as u64)
    }

    #[must_use]
    pub fn is_nearly_full(self) -> bool {
        self.thousandths() >= Self::NEARLY_FULL
    }

    /// What the node stores, and what is free. Nodes that fill equal fractions of this run out of space together, and
    /// those that share a file system store the same.
    pub(crate) fn usable_bytes(self) -> u64 {
        self.stored_bytes.saturating_add(self.capacity_bytes.saturating_sub(self.used_bytes))
    }

    pub(crate) fn level(self) -> u128 {
        level(self.stored_bytes, self.usable_bytes())
    }
}
