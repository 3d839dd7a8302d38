//! Sealed copies on their way to nodes that hold much less than the others.
//!
//! Owns when that is planned. Every leader works out the same plan from the tables of all vnodes, and makes the moves of
//! its own, so that together they do not overshoot. A move is made like any repair (`mend`), at the same rate: copied, read
//! through, recorded, and only then removed where it was.

use std::collections::BTreeMap;

use metadata::vnode::{SegmentState, Vnode};
use placement::balance::{Balance, Move};
use types::NodeId;

use crate::node::Node;

/// Moves planned in one pass, in the whole cluster.
const MOVES_MAX: usize = 64;
/// A node that lacks no more than so many full segments gets them soon enough by itself.
const SLACK_SEGMENTS: u64 = 4;

impl Node {
    /// Plans anew. Nothing moves while a node is away, comes or goes: repairs come first, and would undo it.
    pub(super) fn balance(&mut self) {
        self.healing.moves.clear();
        let (core, living) = (&self.core, self.living());
        if !core.config.balances || living.able != living.belonging || !living.leaving.is_empty() {
            return;
        }
        let sealed = || {
            core.meta.vnodes().flat_map(Vnode::segments).filter_map(|(id, listed)| match listed.state {
                SegmentState::Active => None,
                SegmentState::Sealed(sealed) => Some((id, &listed.replicas, sealed.byte_size)),
            })
        };
        let mut held: BTreeMap<NodeId, u64> = core.able_nodes().into_iter().map(|node| (node, 0)).collect();
        for (_, set, bytes) in sealed() {
            for node in set {
                held.entry(*node).and_modify(|held| *held += bytes);
            }
        }
        let mut balance = Balance::new(held, core.config.segment_bytes.saturating_mul(SLACK_SEGMENTS));
        for (segment, set, bytes) in sealed() {
            if balance.is_even() || self.healing.moves.len() == MOVES_MAX {
                break;
            }
            let domains = core.segment_domains(segment.range.topic);
            let stays_apart = |it: Move| {
                domains.as_ref().is_none_or(|domains| domains.count(&it.applied(set)) >= domains.count(set))
            };
            if let Some(planned) = balance.offer(set, bytes, stays_apart) {
                self.healing.moves.insert(segment, planned);
                self.healing.settled.remove(&segment);
            }
        }
    }
}
