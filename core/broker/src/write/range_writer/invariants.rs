//! What holds for a range between any two of its steps. Tests and the simulator check it after each.

use super::{OpenSegment, RangeWriter, Shared, WriterState};

impl RangeWriter {
    pub(super) fn check_invariants(&self, shared: &Shared) {
        let is_blocked = matches!(self.state, WriterState::Blocked);
        assert_eq!(shared.blocked.contains(&self.id), is_blocked, "the index of blocked ranges is exact");
        let is_stale = matches!(self.state, WriterState::Stale { .. });
        assert_eq!(shared.stale.contains(&self.id), is_stale, "the index of stale ranges is exact");
        assert_eq!(
            shared.replicated.contains(&self.id),
            self.has_followers(),
            "the index of replicated ranges is exact"
        );
        assert_eq!(
            shared.active.contains(&self.id),
            self.active_at.is_some(),
            "the index of active ranges is exact"
        );
        match &self.state {
            WriterState::Open(open) => self.check_open_segment(open),
            WriterState::Stopped => assert!(self.waiting.is_empty(), "no request waits for an operator"),
            _ => {}
        }
    }

    fn check_open_segment(&self, open: &OpenSegment) {
        let set = self.replica_set.as_ref().expect("an open segment has a replica set");
        assert_eq!((set.segment, set.base), (open.segment, open.base), "the replicas are the segment's own");
        let committed = set.primary.committed().expect("an open segment has a quorum");
        assert!(open.base <= open.committed_end, "the high watermark lies in its segment");
        assert!(open.committed_end <= committed, "readers see only committed records");
        assert!(committed <= open.appended_end, "only appended records are committed");
        let answered_end = open.in_flight.front().map_or(open.appended_end, |oldest| oldest.batch.base);
        assert!(answered_end <= committed, "an append that fails or times out closes its segment");
        assert!(
            open.committed_end <= answered_end,
            "the high watermark waits for the oldest unanswered append"
        );
        if let Some(newest) = open.in_flight.back() {
            assert_eq!(newest.batch.end(), open.appended_end, "appends are answered in order");
        }
    }
}
