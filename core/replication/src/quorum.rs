//! Computes a segment's committed offset from the durable end of each replica.
//!
//! Invariants:
//! - `committed` never exceeds an offset that `ack_count(N)` replicas have reported, and never decreases.
//! - A replica's matched offset only increases, until [`Quorum::forget`] resets it.

use types::{Offset, quorum};

/// The matched offsets of a replica set and the resulting committed offset.
#[derive(Clone, Debug)]
pub struct Quorum {
    /// Exclusive durable end per replica, primary first. `None` if the replica does not exist yet or does not
    /// count.
    matched: Vec<Option<Offset>>,
    committed: Option<Offset>,
}

impl Quorum {
    /// `replicas` includes the primary. Panics if it is zero.
    #[must_use]
    pub fn new(replicas: usize) -> Self {
        assert!(replicas > 0, "a segment has a primary");
        Self { matched: vec![None; replicas], committed: None }
    }

    /// Size of the replica set.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.matched.len()
    }

    /// Records that `replica` has fsynced everything below `end`. Stale reports are ignored.
    ///
    /// Returns whether the committed offset advanced.
    pub fn report(&mut self, replica: usize, end: Offset) -> bool {
        let Some(matched) = self.matched.get_mut(replica) else { return false };
        if *matched >= Some(end) {
            return false;
        }
        *matched = Some(end);
        let quorum_end = self.quorum_end();
        let advanced = quorum_end > self.committed;
        self.committed = self.committed.max(quorum_end);
        if advanced {
            let holders = self.matched.iter().filter(|matched| **matched >= self.committed).count();
            assert!(
                holders >= quorum::ack_count(self.matched.len()),
                "a commit never passes a quorum's fsync"
            );
        }
        advanced
    }

    /// Stops counting a replica that lost data until its next report. The committed offset is unaffected.
    pub fn forget(&mut self, replica: usize) {
        if let Some(matched) = self.matched.get_mut(replica) {
            *matched = None;
        }
    }

    /// Exclusive end that `replica` has acknowledged.
    #[must_use]
    pub fn matched(&self, replica: usize) -> Option<Offset> {
        self.matched.get(replica).copied().flatten()
    }

    /// Exclusive end of what a quorum has fsynced; `None` until a quorum of replicas exists.
    #[must_use]
    pub fn committed(&self) -> Option<Offset> {
        self.committed
    }

    /// The highest offset that a quorum currently holds. This runs for every reply and replica sets are
    /// small, so it counts in place instead of allocating and sorting.
    fn quorum_end(&self) -> Option<Offset> {
        let required = quorum::ack_count(self.matched.len());
        let replicas_at = |end: Offset| self.matched.iter().filter(|matched| **matched >= Some(end)).count();
        self.matched.iter().flatten().copied().filter(|end| replicas_at(*end) >= required).max()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn single_replica_is_a_quorum() {
        let mut quorum = Quorum::new(1);
        assert_eq!(quorum.committed(), None);
        assert!(quorum.report(0, Offset(5)));
        assert!(!quorum.report(0, Offset(5)));
        assert!(!quorum.report(0, Offset(4)));
        assert_eq!(quorum.committed(), Some(Offset(5)));
    }

    #[test]
    fn report_from_unknown_replica_is_ignored() {
        let mut quorum = Quorum::new(2);
        assert!(!quorum.report(2, Offset(9)));
        assert_eq!((quorum.committed(), quorum.matched(2)), (None, None));
    }

    proptest! {
        // P-12, P-13, P-14, checked against the reference implementation in `types`.
        #[test]
        fn committed_tracks_majority_and_never_decreases(
            n in 1_usize..6, steps in prop::collection::vec((0_usize..6, 0_u64..30, any::<bool>()), 0..60),
        ) {
            let mut quorum = Quorum::new(n);
            let mut model = vec![None; n];
            let mut highest = None;
            for (replica, end, forget) in steps {
                let replica = replica % n;
                if forget && end == 0 {
                    quorum.forget(replica);
                    model[replica] = None;
                    continue;
                }
                let advanced = quorum.report(replica, Offset(end));
                model[replica] = model[replica].max(Some(Offset(end)));
                let before = highest;
                highest = highest.max(types::quorum::committed(&model));
                prop_assert_eq!(quorum.committed(), highest);
                prop_assert_eq!(advanced, highest > before);
                prop_assert_eq!(quorum.matched(replica), model[replica]);
            }
        }
    }
}
