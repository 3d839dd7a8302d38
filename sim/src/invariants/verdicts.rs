//! What `explain` says of a steady state agrees with what the simulator knows. The truth comes from the faults
//! that it injected and from what its clients were acknowledged, never from a node's measurements.
//!
//! VERDICT-GROUP: on every node, a consumer group's state is the one that its commits, the topic's writes and the
//! deleted records imply. A loss has the right count, and a forecast is within a factor of two.
//!
//! VERDICT-RANGE: a range that acknowledges every write through a node is `progressing` there. One that
//! acknowledges none is `stalled`.
//!
//! VERDICT-NODE: a node is `progressing` exactly if it runs, has working disks and reaches a majority. A fault that
//! lasts is `stalled`, unless the node merely is slow.

use wire::response::{Explanation, GroupProgress, GroupState, Verdict};

use super::{Violation, ensure};

/// Record counts of the ranges that one consumer reads.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lane {
    pub(crate) acknowledged: u64,
    pub(crate) committed: u64,
    /// Deleted before they were committed.
    pub(crate) lost: u64,
}

impl Lane {
    pub(crate) fn sum(lanes: &[Self]) -> Self {
        let sum = |count: fn(&Self) -> u64| lanes.iter().map(count).sum();
        Self {
            acknowledged: sum(|it| it.acknowledged),
            committed: sum(|it| it.committed),
            lost: sum(|it| it.lost),
        }
    }

    pub(crate) fn lag(self) -> u64 {
        self.acknowledged - self.committed - self.lost
    }
}

/// A group's true progress while its workload was steady.
#[derive(Debug)]
pub(crate) struct GroupTruth {
    pub(crate) state: GroupState,
    lag: u64,
    lost: u64,
    catch_up_ms: Option<u64>,
}

impl GroupTruth {
    pub(crate) fn between(before: &[Lane], after: &[Lane], elapsed_ms: u64) -> Self {
        let lanes = || before.iter().zip(after);
        let lag = |lanes: &[Lane]| lanes.iter().map(|lane| lane.lag()).sum::<u64>();
        let lost = after.iter().map(|lane| lane.lost).sum();
        let state = if lost > 0 {
            GroupState::LostRecords
        } else if lanes().any(|(old, new)| new.lag() > 0 && new.committed == old.committed) {
            GroupState::Stalled
        } else if lag(after) == 0 {
            GroupState::CaughtUp
        } else if lanes().any(|(old, new)| new.lag() > old.lag()) {
            GroupState::FallingBehind
        } else {
            GroupState::Progressing
        };
        let drained = lag(before).saturating_sub(lag(after));
        let catch_up_ms =
            (lag(after) * elapsed_ms).checked_div(drained).filter(|_| state == GroupState::Progressing);
        Self { state, lag: lag(after), lost, catch_up_ms }
    }

    pub(crate) fn check_progress(&self, said: &GroupProgress) -> Result<(), Violation> {
        let is_near = |truth: u64| said.catch_up_ms.is_some_and(|ms| (truth / 2..=truth * 2).contains(&ms));
        let agrees = (said.state, said.lag, said.lost_records) == (self.state, self.lag, self.lost)
            && self.catch_up_ms.is_none_or(is_near)
            // The topic has an age limit.
            && (self.state != GroupState::FallingBehind || said.headroom.retention_ms().is_some());
        ensure(agrees, "VERDICT-GROUP", || format!("the truth is {self:?}, but a node reports {said:?}"))
    }

    /// A sweep may see a group that keeps up between a write and its commit.
    pub(crate) fn check_swept(&self, said: &[GroupState]) -> Result<(), Violation> {
        let agrees =
            said == [self.state] || self.state == GroupState::CaughtUp && said == [GroupState::Progressing];
        ensure(agrees, "VERDICT-GROUP", || format!("the truth is {self:?}, but the sweeps found {said:?}"))
    }

    pub(crate) fn check_explanation(&self, said: &Explanation) -> Result<(), Violation> {
        let agrees = match self.state {
            GroupState::CaughtUp => said.verdict == Verdict::Progressing && said.cause == "caught_up",
            GroupState::Progressing => said.verdict == Verdict::Progressing && said.cause == "reading",
            GroupState::Stalled => said.verdict == Verdict::Stalled && said.cause != "lost_records",
            state => said.verdict != Verdict::Progressing && said.cause == state.name(),
        };
        ensure(agrees, "VERDICT-GROUP", || format!("the truth is {self:?}, but a node says {said:?}"))
    }
}

/// Of the last `sent` writes through the node that explains the range, `acknowledged` succeeded.
pub(crate) fn check_range(acknowledged: usize, sent: usize, said: &Explanation) -> Result<(), Violation> {
    let truth = match acknowledged {
        0 => Verdict::Stalled,
        _ if acknowledged == sent => Verdict::Progressing,
        _ => return Ok(()),
    };
    ensure(said.verdict == truth, "VERDICT-RANGE", || {
        format!("{acknowledged} of {sent} writes were acknowledged, but the node says {said:?}")
    })
}

/// The condition of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeTruth {
    Healthy,
    Slow,
    /// Down, sick, or without a majority.
    Broken,
}

pub(crate) fn check_node(truth: NodeTruth, said: &Explanation) -> Result<(), Violation> {
    let agrees = match truth {
        NodeTruth::Healthy => said.verdict == Verdict::Progressing,
        NodeTruth::Slow => said.verdict != Verdict::Progressing,
        NodeTruth::Broken => said.verdict == Verdict::Stalled,
    };
    ensure(agrees, "VERDICT-NODE", || format!("the node is {truth:?}, but the verdict is {said:?}"))
}
