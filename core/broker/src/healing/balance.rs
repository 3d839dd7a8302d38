//! Sealed copies on their way to nodes that hold much less than the others.
//!
//! Owns when that is planned. Every leader works out the same plan from the tables of all vnodes, and makes the moves of
//! its own, so that together they do not overshoot. A move is made like any repair (`mend`), at the same rate: copied, read
//! through, recorded, and only then removed where it was.

use std::collections::BTreeMap;

use metadata::vnode::Segment;
use placement::balance::{Balance, Move};
use types::{NodeId, SegmentId};

use crate::node::{Core, Node};

/// Moves planned in one pass, in the whole cluster.
const MOVES_MAX: usize = 64;
/// A node that lacks no more than so many full segments gets them soon enough by itself.
const SLACK_SEGMENTS: u64 = 4;

/// Bytes of sealed copies on each node that may be given more.
#[derive(Debug)]
pub(super) struct Weights(BTreeMap<NodeId, u64>);

impl Weights {
    pub(super) fn add(&mut self, listed: &Segment) {
        for node in &listed.replicas {
            self.0.entry(*node).and_modify(|held| *held += listed.sealed_bytes());
        }
    }

    /// Once all are added.
    pub(super) fn into_plan(self, core: &Core) -> Plan {
        let balance = Balance::new(self.0, core.config.segment_bytes.saturating_mul(SLACK_SEGMENTS));
        Plan { balance, moves: BTreeMap::new() }
    }
}

/// The moves of one pass.
#[derive(Debug)]
pub(super) struct Plan {
    balance: Balance,
    pub(super) moves: BTreeMap<SegmentId, Move>,
}

impl Plan {
    /// Whether no other segment need be offered.
    pub(super) fn is_complete(&self) -> bool {
        self.balance.is_even() || self.moves.len() == MOVES_MAX
    }

    /// Moves one of a segment's copies, if that helps.
    pub(super) fn offer(&mut self, core: &Core, segment: SegmentId, listed: &Segment) {
        let (set, domains) = (&listed.replicas, core.segment_domains(segment.range.topic));
        let stays_apart = |it: Move| {
            domains.as_ref().is_none_or(|domains| domains.count(&it.applied(set)) >= domains.count(set))
        };
        // An active one weighs nothing, and so stays.
        self.moves
            .extend(self.balance.offer(set, listed.sealed_bytes(), stays_apart).map(|it| (segment, it)));
    }
}

impl Node {
    /// Nothing yet, if there is to be a plan. Nothing moves while a node is away, comes or goes: repairs come first, and
    /// would undo it.
    pub(super) fn weights(&self) -> Option<Weights> {
        let living = self.living();
        let is_calm =
            self.core.config.balances && living.able == living.belonging && living.leaving.is_empty();
        is_calm.then(|| Weights(self.core.able_nodes().into_iter().map(|node| (node, 0)).collect()))
    }
}
