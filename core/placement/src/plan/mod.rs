//! The planner, which chooses the nodes of automatic assignments.
//!
//! | Function | When | Rules |
//! |---|---|---|
//! | [`layout()`] | A topic is created or grows | All, for the new ranges |
//! | [`extend()`] | A range from release 0.5 gets its assignment | 1, without moving it |
//! | [`repair()`] | A node, a rule or a factor has changed | 1: hard rules, free space, zones, soft rules |
//! | [`balance()`] | Once in each balance delay | 2: a topic's leaders. 3: load and numbers. 4: disks |
//! | [`obstacles()`] | `balance` has no move left | |
//!
//! Each function books what it plans in the [`Cluster`]. A caller passes one `Cluster` through all its topics, so that
//! they do not all choose the same empty node.
//!
//! Invariants:
//! - A later rule never undoes an earlier one, so moves end under a steady load.
//! - `balance` never raises a set's [`Cost`](crate::rules::Cost) or changes its width.
//! - `balance` compares two settled nodes at a time, and only if one can take the other's place. Its mean includes
//!   the nodes that are away, so one that comes and goes changes nothing for the others.

mod balance;
mod board;
mod choice;
mod cluster;
mod disks;
mod effect;
mod layout;
mod leaders;
mod numbers;
mod obstacles;
mod reason;
mod repair;
#[cfg(test)]
mod tests;
mod tolerance;
mod traffic;

use types::{NodeId, RangeSeq};

pub use self::balance::balance;
pub use self::cluster::{Cluster, Counts, Node, Standing};
pub use self::layout::layout;
pub use self::obstacles::{Obstacle, obstacles};
pub use self::reason::Reason;
pub use self::repair::{Repaired, extend, repair};
pub use self::tolerance::Tolerance;
use crate::rules::Rules;

/// What is the same for all ranges of a topic.
#[derive(Clone, Copy, Debug)]
pub struct Topic<'a> {
    pub rules: &'a Rules,
    pub factor: usize,
    /// A draining node without a successor keeps its place if the list would have fewer nodes than this.
    pub width_min: usize,
    /// The size at which its segments are sealed.
    pub segment_bytes: u64,
    /// Breaks ties. It should differ between topics, and stay the same for each.
    pub seed: u64,
    /// False with `auto.leader.rebalance.enable=false`. A leader then changes only if its node must give the range up.
    pub may_move_leaders: bool,
    pub tolerance: Tolerance,
}

/// One range of a topic.
#[derive(Clone, Copy, Debug)]
pub struct Range<'a> {
    pub seq: RangeSeq,
    /// The preferred leader is first.
    pub replicas: &'a [NodeId],
    /// A follower that leads until an election. It stays among the replicas.
    pub stand_in: Option<NodeId>,
    pub load: RangeLoad,
    /// It has lately been moved for a reason that [starts a rest](Reason::starts_rest). It then moves only if rule 2
    /// has no other range, or to take a follower from a node that is far overloaded.
    pub is_resting: bool,
    /// It counts, but never moves.
    pub is_manual: bool,
}

/// A range's part of its nodes' [`NodeLoad`](crate::load::NodeLoad), in bytes per second.
///
/// Each replica's `load` includes `appended`. The leader's `load` and `leader_load` both include the sum of the two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, types::Codec)]
pub struct RangeLoad {
    /// What every replica appends.
    pub appended: u64,
    /// What only the leader carries: the bytes that it serves, and the cost of the requests.
    pub served: u64,
}

impl RangeLoad {
    /// A range with less is quiet. Quiet ranges are balanced by their number.
    pub const BUSY_MIN: u64 = 1024;

    #[must_use]
    pub fn of_leader(self) -> u64 {
        self.appended.saturating_add(self.served)
    }

    #[must_use]
    pub fn is_busy(self) -> bool {
        self.of_leader() >= Self::BUSY_MIN
    }

    /// Whether so much is written that its followers move to emptier disks.
    #[must_use]
    pub fn fills_disks(self) -> bool {
        self.appended >= Self::BUSY_MIN
    }
}

/// A range's new assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub range: RangeSeq,
    /// The preferred leader is first.
    pub replicas: Vec<NodeId>,
    pub reason: Reason,
    /// Whether the open segment must follow now, instead of at its next roll.
    pub is_urgent: bool,
}
