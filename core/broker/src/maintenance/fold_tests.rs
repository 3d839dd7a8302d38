//! Retention enforces its limits on folded rows, and deletes nothing that it would otherwise keep.

use metadata::vnode::{
    AttachRemote, Command, CompactionStep, CreateTopic, Fold, Refusal, RegisterSegment, Remote, RemoteChange,
    Reply, SealSegment, Segment, Span, UploadName, Vnode,
};
use proptest::prelude::*;
use types::collections::SortedMap;
use types::{NodeId, Offset, RaftIndex, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

use super::byte_budgets::Budgets;
use super::retention::count_expired;
use crate::metadata::retention_rules::{Bounds, Limits};

const TOPIC: TopicId = TopicId(1);
const RANGES: [RangeId; 2] =
    [RangeId { topic: TOPIC, seq: RangeSeq(1) }, RangeId { topic: TOPIC, seq: RangeSeq(2) }];

#[derive(Clone, Default)]
struct Log {
    vnode: Vnode,
    applied: u64,
    lists: SortedMap<Remote, Fold>,
}

impl Log {
    /// Each of `segments` is a range's index and a size. All are evicted, and hold one record.
    fn new(segments: &[(usize, u64)]) -> Self {
        let mut log = Self::default();
        log.apply(&Command::CreateTopic(CreateTopic::new("t".into(), TOPIC, 8)));
        log.apply(&Command::SplitRange { range: RangeId { topic: TOPIC, seq: RangeSeq(0) } });
        log.apply(&Command::BeginRound { round: 1 });
        for (at, &(range, byte_size)) in (0..).map(WallTime).zip(segments) {
            let range = RANGES[range];
            let remote = log.remote(0);
            let start = log.vnode.range(range).unwrap().sealed_end;
            let segment = SegmentId { range, seq: SegmentSeq(start.0) };
            let replicas = vec![NodeId(1)];
            log.apply(&Command::RegisterSegment(RegisterSegment { segment, start, replicas, opened_at: at }));
            let seal = SealSegment {
                segment,
                length: 1,
                byte_size,
                sealed_at: at,
                activate_prepared: false,
                lost: 0,
            };
            log.apply(&Command::SealSegment(seal));
            let rows = [(segment.seq, RemoteChange { expected: None, remote: Some(remote) })].into();
            log.apply(&Command::AttachRemote(AttachRemote { round: 1, range, rows }));
            log.apply(&Command::EvictSegments { range, rows: [(segment.seq, remote)].into() });
        }
        log
    }

    fn try_apply(&mut self, command: &Command) -> Option<Refusal> {
        self.applied += 1;
        let Reply::Refused(refusal) = self.vnode.apply(RaftIndex(self.applied), &command.encode()) else {
            return None;
        };
        Some(refusal)
    }

    fn apply(&mut self, command: &Command) {
        assert_eq!(self.try_apply(command), None, "{command:?}");
    }

    fn remote(&self, depth: u8) -> Remote {
        let upload = UploadName { random: self.applied.into(), round: 1 };
        let index = Span { part: 0, position: 0, len: 1 };
        Remote {
            upload,
            index,
            seed: SegmentId { range: RANGES[0], seq: SegmentSeq(0) },
            depth,
            has_gaps: false,
            sharing: Default::default(),
        }
    }

    fn next_step(&mut self, range: RangeId, count: usize) -> Option<Command> {
        if let Some((id, list)) = self.vnode.next_unfold(range) {
            return Some(Command::Compact {
                range,
                step: CompactionStep::Unfold(id.seq, self.lists[&list].clone().into()),
            });
        }
        let rows = self.vnode.next_fold(range, count)?;
        let fold = Fold { list: self.remote(rows[0].1.fold_depth() + 1), rows };
        self.lists.insert(fold.list, fold.clone());
        Some(Command::Compact { range, step: CompactionStep::Fold(fold.into()) })
    }

    fn settle(&mut self, count: usize) {
        for range in RANGES {
            while let Some(command) = self.next_step(range, count) {
                self.apply(&command);
            }
        }
    }

    fn measure(&self, budgets: &mut Budgets, range: RangeId, limits: Limits) {
        self.vnode.segments_of(range).for_each(|(id, row)| budgets.measure(id, row, limits));
    }

    /// Folds and expires until nothing changes, and returns each range's oldest row.
    fn retained(mut self, count: usize, bounds: Bounds) -> [Option<Segment>; 2] {
        loop {
            self.settle(count);
            let mut budgets = Budgets::default();
            let before = self.applied;
            RANGES.into_iter().for_each(|range| self.measure(&mut budgets, range, bounds.budgets));
            for range in RANGES {
                let end = budgets.evicted_end(&self.vnode, range, bounds.budgets, usize::MAX).unwrap();
                let (ids, rows): (Vec<_>, Vec<_>) = self.vnode.segments_of(range).unzip();
                let expired = count_expired(rows.into_iter(), 0, bounds, Offset::ZERO, |_, at| 100 - at.0);
                for &segment in &ids[..expired.max(ids.partition_point(|id| id.seq < end))] {
                    self.apply(&Command::DeleteSegment { segment });
                }
            }
            if self.applied == before {
                assert!(self.vnode.topic_totals(TOPIC).1 <= bounds.budgets.topic.unwrap_or(u64::MAX));
                return RANGES.map(|range| self.vnode.segments_of(range).next().map(|(_, row)| row.clone()));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn folding_does_not_change_what_expires(
        segments in prop::collection::vec((0..2_usize, 1..10_u64), 40..80),
        count in 2..5_usize,
        age_max in prop::option::of(40..100_u64),
        bytes_max in prop::option::of(0..150_u64),
        topic in prop::option::of(0..300_u64),
    ) {
        let budgets = Limits { topic, node: None };
        let bounds = Bounds { age_max, read_age_max: age_max, bytes_max, budgets, ..Bounds::NONE };
        let log = Log::new(&segments);
        let [folded, plain] = [count, usize::MAX].map(|count| log.clone().retained(count, bounds));
        if topic.is_none() {
            prop_assert_eq!(folded, plain);
        } else {
            // By the time a segment is unfolded, deletions in the other range may have made room for it.
            let start = |row: &Option<Segment>| row.as_ref().map_or(u64::MAX, |row| row.start.0);
            prop_assert!(folded.iter().zip(&plain).all(|(folded, plain)| start(folded) <= start(plain)));
        }
    }
}

#[test]
fn rows_that_are_unfolded_during_a_measurement_count_once() {
    let unfolded = Log::new(&[(0, 1); 258]);
    let limits = Limits { topic: Some(258), node: None };
    let mut folded = unfolded.clone();
    let mut budgets = Budgets::default();
    folded.settle(4);
    assert_eq!(
        Vec::from_iter(folded.vnode.segments_of(RANGES[0]).map(|(_, row)| row.fold_depth())),
        [0, 4, 0]
    );
    folded.measure(&mut budgets, RANGES[0], limits);
    unfolded.measure(&mut budgets, RANGES[0], limits);
    assert_eq!(budgets.evicted_end(&unfolded.vnode, RANGES[0], limits, usize::MAX), Some(SegmentSeq(0)));
}

#[test]
fn preview_estimates_the_part_of_a_folded_row_that_expires() {
    let mut log = Log::new(&[(0, 1); 258]);
    log.settle(4);
    let config = crate::api::config::Config::new(NodeId(1), 1);
    let store = Box::new(storage::store::Store::new(config.store.clone()));
    let ctx = crate::context::Context::new(config, store);
    for (bytes_max, topic) in [(Some(65), None), (None, Some(65))] {
        let limits = Bounds { bytes_max, budgets: Limits { topic, node: None }, ..Bounds::NONE };
        let loss = super::preview_loss(&ctx, &log.vnode, TOPIC, limits, &[].into(), Default::default());
        assert_eq!((loss.records, loss.may_be_more), (193, true));
    }
}

#[test]
fn late_fold_is_refused() {
    let mut log = Log::new(&[(0, 1); 4]);
    let fold = log.next_step(RANGES[0], 2).unwrap();
    let mut later = log.clone();
    log.apply(&fold);
    assert_eq!(log.try_apply(&fold), Some(Refusal::StaleRemote));
    later.apply(&Command::BeginRound { round: 3 });
    assert_eq!(later.try_apply(&fold), Some(Refusal::StaleUpload), "a sweep may have deleted the list");
}
