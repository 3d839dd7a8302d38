//! Plans how to grow or shrink the ring, one vnode at a time.
//!
//! The plan depends only on the ring and the target count. The executor performs the first step and plans
//! again, so it keeps no state and can resume after an interruption.
//!
//! Growing halves the largest token range, with ties going to the larger vnode id. No range grows and no
//! token moves.
//!
//! Shrinking merges the two neighbours with the smallest combined range, with ties going to the pair whose
//! first vnode has the larger id. A token is the *end* of its range, so the first vnode is removed and its
//! successor keeps its token. Starting from an evenly divided ring, shrinking undoes the splits exactly, in
//! reverse order.

use types::{Ring, VnodeId, limits};

const _: () = assert!(
    (limits::VNODES_MAX as u64) < types::ring::HASH_SLOTS / 2,
    "there is always a token range to halve"
);

/// Adds or removes one vnode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// A new vnode takes the lower half of the token range of `source`.
    Split { source: VnodeId, vnode: VnodeId, token: u32 },
    /// `vnode` gives its token range to its successor `into` and leaves the ring.
    Merge { vnode: VnodeId, into: VnodeId },
}

/// Why planning failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The ring has no vnodes.
    #[error("empty_ring")]
    EmptyRing,
    /// The target is zero or above `VNODES_MAX`.
    #[error("invalid_vnode_count")]
    InvalidVnodeCount,
}

impl Step {
    /// Applies the step to `ring`. It must come from a plan for that ring.
    pub fn apply(self, ring: &mut Ring) {
        match self {
            Self::Split { vnode, token, .. } => ring.add(vnode, token).expect("planned for this ring"),
            Self::Merge { vnode, .. } => {
                ring.remove(vnode).expect("planned for this ring");
            }
        }
    }
}

/// The steps that bring `ring` to `target` vnodes. `next` must exceed every id ever used, because ids are
/// never reused.
pub fn plan(ring: &Ring, next: VnodeId, target: usize) -> Result<Vec<Step>, Error> {
    if ring.is_empty() {
        return Err(Error::EmptyRing);
    }
    if target == 0 || target > limits::VNODES_MAX {
        return Err(Error::InvalidVnodeCount);
    }
    let mut ring = ring.clone();
    let mut next = next;
    let mut steps = Vec::new();
    while ring.len() != target {
        let step = if ring.len() < target {
            split_largest(&ring, next)?
        } else {
            merge_smallest_pair(&ring).ok_or(Error::EmptyRing)?
        };
        if let Step::Split { .. } = step {
            next = VnodeId(next.0.saturating_add(1));
        }
        step.apply(&mut ring);
        steps.push(step);
    }
    Ok(steps)
}

fn split_largest(ring: &Ring, vnode: VnodeId) -> Result<Step, Error> {
    let (source, token_range) = ring.largest().ok_or(Error::EmptyRing)?;
    let token = token_range.midpoint().expect("the largest token range has more than one token");
    Ok(Step::Split { source, vnode, token })
}

/// Returns `None` if the ring has fewer than two vnodes.
fn merge_smallest_pair(ring: &Ring) -> Option<Step> {
    let merged_size = |(vnode, token_range): (VnodeId, types::TokenRange)| {
        let into = ring.successor(vnode)?;
        let size = token_range.slot_count() + ring.token_range(into).ok()?.slot_count();
        Some((size, std::cmp::Reverse(vnode), into))
    };
    let (_, std::cmp::Reverse(vnode), into) = ring.token_ranges().filter_map(merged_size).min()?;
    Some(Step::Merge { vnode, into })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use types::ring::HASH_SLOTS;

    fn reshard(ring: &mut Ring, next: &mut VnodeId, target: usize) -> Vec<Step> {
        let steps = plan(ring, *next, target).unwrap();
        for step in &steps {
            step.apply(ring);
            if let Step::Split { vnode, .. } = step {
                *next = VnodeId(vnode.0 + 1);
            }
        }
        steps
    }

    fn tokens(ring: &Ring) -> Vec<u32> {
        let mut tokens: Vec<u32> = ring.iter().map(|(_, token)| token).collect();
        tokens.sort_unstable();
        tokens
    }

    #[test]
    fn invalid_input_is_rejected() {
        let ring = Ring::initial(2).unwrap();
        assert_eq!(plan(&Ring::default(), VnodeId(0), 1), Err(Error::EmptyRing));
        assert_eq!(plan(&ring, VnodeId(2), 0), Err(Error::InvalidVnodeCount));
        assert_eq!(plan(&ring, VnodeId(2), limits::VNODES_MAX + 1), Err(Error::InvalidVnodeCount));
        assert_eq!(plan(&ring, VnodeId(2), 2), Ok(vec![]));
    }

    #[test]
    fn ties_go_to_the_larger_id_and_merges_undo_splits() {
        let ring = Ring::initial(2).unwrap();
        let split =
            |source, vnode, token| Step::Split { source: VnodeId(source), vnode: VnodeId(vnode), token };
        let grown = plan(&ring, VnodeId(2), 4).unwrap();
        assert_eq!(grown, [split(1, 2, 1 << 30), split(0, 3, 3 << 30)]);
        let mut four = ring.clone();
        grown.iter().for_each(|step| step.apply(&mut four));
        let merge = |vnode, into| Step::Merge { vnode: VnodeId(vnode), into: VnodeId(into) };
        assert_eq!(plan(&four, VnodeId(4), 2), Ok(vec![merge(3, 0), merge(2, 1)]));
    }

    #[test]
    fn halving_an_even_ring_removes_every_second_vnode() {
        let mut ring = Ring::initial(8).unwrap();
        reshard(&mut ring, &mut VnodeId(8), 4);
        let left: Vec<u64> = ring.iter().map(|(vnode, _)| vnode.0).collect();
        assert_eq!(left, [0, 2, 4, 6]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

        #[test]
        fn growing_then_shrinking_restores_the_ring(boot in 1..40_u32, more in 0..80_usize) {
            let first = Ring::initial(boot).unwrap();
            let mut ring = first.clone();
            let mut next = VnodeId(u64::from(boot));
            reshard(&mut ring, &mut next, first.len() + more);
            reshard(&mut ring, &mut next, first.len());
            prop_assert_eq!(ring, first);
        }

        #[test]
        fn replanning_after_each_step_gives_the_same_ring(
            boot in 1..12_u32,
            targets in prop::collection::vec(1..40_usize, 1..6),
        ) {
            let mut ring = Ring::initial(boot).unwrap();
            let mut next = VnodeId(u64::from(boot));
            for target in targets {
                let mut stepwise = ring.clone();
                let mut stepwise_next = next;
                let before = ring.clone();
                reshard(&mut ring, &mut next, target);
                for _ in 0..100 {
                    let Some(step) = plan(&stepwise, stepwise_next, target).unwrap().first().copied() else { break };
                    let largest = stepwise.largest().unwrap().1.slot_count();
                    step.apply(&mut stepwise);
                    if let Step::Split { vnode, .. } = step {
                        stepwise_next = VnodeId(vnode.0 + 1);
                        prop_assert!(stepwise.largest().unwrap().1.slot_count() <= largest);
                    }
                }
                prop_assert_eq!(&stepwise, &ring);
                prop_assert_eq!(ring.len(), target);
                prop_assert_eq!(plan(&ring, next, target), Ok(vec![]));
                // Surviving vnodes keep their tokens, and no range exceeds four times an even share.
                let (small, large) = if ring.len() < before.len() { (&ring, &before) } else { (&before, &ring) };
                let all = tokens(large);
                prop_assert!(tokens(small).iter().all(|token| all.contains(token)));
                let even_share = HASH_SLOTS / ring.len() as u64;
                prop_assert!(ring.largest().unwrap().1.slot_count() <= 4 * even_share, "{:?}", ring);
            }
        }
    }
}
