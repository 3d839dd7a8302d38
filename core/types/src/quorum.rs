//! Quorum arithmetic for one replica set (`N`, `Q` and `R` in the data-plane spec).
//!
//! A record is acknowledged once `Q` replicas have it. Any `R = N - Q + 1` replicas include at least one of
//! those.

use crate::codec::Codec;

/// What a write waits for before it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Acks {
    /// A majority, and at least the topic's `min.insync.replicas`.
    All = 0,
    /// Only a majority. This is for Kafka's `acks=0` and `acks=1`.
    Majority = 1,
}

/// Replicas that must hold a record before it is acknowledged: `floor(n / 2) + 1`.
///
/// `n` is the size of the actual replica set, not the configured replication factor. Panics if `n` is 0.
#[must_use]
pub fn ack_count(n: usize) -> usize {
    assert!(n > 0, "an empty replica set has no quorum");
    n / 2 + 1
}

/// Replies required before a segment may be sealed: `n - ack_count(n) + 1`.
#[must_use]
pub fn seal_count(n: usize) -> usize {
    n - ack_count(n) + 1
}

/// The highest end offset held by at least `ack_count(n)` replicas, or `None` until that many have reported.
///
/// `ends` has one item per replica, in any order. A replica that has not reported is `None` and sorts lowest.
#[must_use]
pub fn committed<T: Ord + Copy>(ends: &[Option<T>]) -> Option<T> {
    let mut sorted: Vec<Option<T>> = ends.to_vec();
    sorted.sort_unstable_by(|a, b| b.cmp(a));
    sorted[ack_count(ends.len()) - 1]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn quorum_sizes_match_the_spec() {
        let rows = [(1, 1, 1), (2, 2, 1), (3, 2, 2), (4, 3, 2), (5, 3, 3), (7, 4, 4)];
        for (n, ack, seal) in rows {
            assert_eq!((ack_count(n), seal_count(n)), (ack, seal), "{n} replicas");
        }
    }

    fn ends() -> impl Strategy<Value = Vec<Option<u64>>> {
        prop::collection::vec(prop::option::of(0_u64..12), 1..8)
    }

    /// Replicas that hold everything below `end`.
    fn replicas_at_least(ends: &[Option<u64>], end: u64) -> usize {
        ends.iter().flatten().filter(|replica_end| **replica_end >= end).count()
    }

    proptest! {
        // P-12. The oracle is a brute-force search, independent of the implementation.
        #[test]
        fn committed_is_the_largest_end_a_majority_holds(ends in ends()) {
            let largest = (0..12).rev().find(|end| replicas_at_least(&ends, *end) >= ack_count(ends.len()));
            prop_assert_eq!(committed(&ends), largest);
        }

        // P-13
        #[test]
        fn committed_never_decreases_while_acks_arrive(
            n in 1_usize..8, acks in prop::collection::vec((0_usize..8, 0_u64..50), 0..40),
        ) {
            let mut ends = vec![None; n];
            let mut before = None;
            for (replica, end) in acks {
                let replica_end = &mut ends[replica % n];
                *replica_end = (*replica_end).max(Some(end));
                let now = committed(&ends);
                prop_assert!(now >= before);
                before = now;
            }
        }

        // P-14
        #[test]
        fn an_end_is_committed_exactly_when_a_majority_holds_it(ends in ends(), end in 0_u64..12) {
            let is_committed = committed(&ends).is_some_and(|committed| committed >= end);
            prop_assert_eq!(is_committed, replicas_at_least(&ends, end) >= ack_count(ends.len()));
        }

        #[test]
        fn seal_and_ack_quorums_intersect(n in 1_usize..100) {
            prop_assert!(ack_count(n) + seal_count(n) == n + 1);
            prop_assert!(ack_count(n) * 2 > n);
        }
    }
}
