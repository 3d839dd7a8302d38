//! Tests the split and merge policy against a model topic with a chosen load per hash slot.

use std::time::Duration;

use proptest::prelude::*;
use types::collections::SortedSet;
use types::{Instant, KeySpan, Position, RangeSeq};

use super::decide::{Change, History, Leaf, Topic, load_of};
use crate::api::maintenance_config::{AutoSplitConfig, SplitLimit};
use crate::write::Rate;

const SLOTS: u64 = 32;
const SCAN_INTERVAL: Duration = Duration::from_secs(10);

fn config() -> AutoSplitConfig {
    AutoSplitConfig {
        records_per_second: 1000,
        bytes_per_second: u64::MAX,
        stored_bytes: 1000,
        ..AutoSplitConfig::default()
    }
}

#[derive(Clone, Debug)]
struct ModelRange {
    seq: u64,
    span: KeySpan,
    load_splits: u8,
}

/// A topic with a given write rate and stored size in each hash slot.
struct Model {
    config: AutoSplitConfig,
    rates: Vec<u64>,
    sizes: Vec<u64>,
    /// Sorted by span.
    ranges: Vec<ModelRange>,
    next: u64,
    now: Instant,
    history: History,
    limits: SortedSet<(u64, SplitLimit)>,
    split: Vec<KeySpan>,
    merged: Vec<KeySpan>,
    other_ranges: usize,
    unknown: SortedSet<u64>,
}

impl Model {
    fn new(config: AutoSplitConfig, rates: Vec<u64>) -> Self {
        let root = ModelRange { seq: 0, span: KeySpan::new(0, SLOTS).unwrap(), load_splits: 0 };
        Self {
            config,
            rates,
            sizes: vec![0; SLOTS as usize],
            ranges: vec![root],
            next: 1,
            now: Instant(0),
            history: History::default(),
            limits: SortedSet::new(),
            split: Vec::new(),
            merged: Vec::new(),
            other_ranges: 0,
            unknown: SortedSet::new(),
        }
    }

    fn sum_over(amounts: &[u64], span: KeySpan) -> u64 {
        amounts[span.start() as usize..span.end() as usize].iter().sum()
    }

    /// A key sample as large as the meter's, with each slot represented in proportion to its rate.
    fn keys(&self, span: KeySpan) -> Vec<Position> {
        let total = Self::sum_over(&self.rates, span).max(1);
        let slot_samples =
            |slot: u64| vec![Position(slot as u32); (self.rates[slot as usize] * 128 / total) as usize];
        (span.start()..span.end()).flat_map(slot_samples).collect()
    }

    fn leaves(&self) -> Vec<Leaf> {
        let leaf = |range: &ModelRange| Leaf {
            seq: RangeSeq(range.seq),
            span: range.span,
            rate: (!self.unknown.contains(&range.seq))
                .then(|| Rate { records: Self::sum_over(&self.rates, range.span), bytes: 0 }),
            keys: (self.keys(range.span), 0),
            stored_bytes: Self::sum_over(&self.sizes, range.span),
            may_merge: range.load_splits > 0,
        };
        self.ranges.iter().map(leaf).collect()
    }

    /// Evaluates the policy once and applies the resulting change.
    fn step(&mut self) -> Option<Change> {
        self.now = self.now.plus(SCAN_INTERVAL);
        let leaves = self.leaves();
        let ranges_in_cluster = self.ranges.len() + self.other_ranges;
        let topic = Topic { limit: None, leaves: &leaves, ranges_kept: self.next, ranges_in_cluster };
        let (change, limits) = self.history.evaluate(&self.config, self.now, &topic);
        self.limits = limits.into_iter().map(|(seq, limit)| (seq.0, limit)).collect();
        match change {
            Some(Change::Split { range, block }) => self.apply_split(range.0, block),
            Some(Change::Merge { low, high }) => self.apply_merge(low.0, high.0),
            None => {}
        }
        change
    }

    fn apply_split(&mut self, seq: u64, block: KeySpan) {
        let at = self.ranges.iter().position(|range| range.seq == seq).unwrap();
        let range = self.ranges.remove(at);
        self.split.push(range.span);
        let (low, high) = range.span.split().unwrap();
        for (n, span) in [low, high].into_iter().enumerate() {
            let half = ModelRange { seq: self.next, span, load_splits: range.load_splits + 1 };
            self.ranges.insert(at + n, half);
            self.next += 1;
        }
        if let Some(half) = self.ranges[at..at + 2].iter().find(|half| half.span.covers(block)) {
            self.apply_split(half.seq, block);
        }
    }

    fn apply_merge(&mut self, low: u64, high: u64) {
        let at = self.ranges.iter().position(|range| range.seq == low).unwrap();
        let low = self.ranges.remove(at);
        let other = self.ranges.remove(at);
        assert_eq!(other.seq, high, "merged ranges are adjacent");
        let high = other;
        let span = low.span.merge(high.span).unwrap();
        let load_splits = low.load_splits.min(high.load_splits).checked_sub(1).unwrap();
        self.merged.push(span);
        self.ranges.insert(at, ModelRange { seq: self.next, span, load_splits });
        self.next += 1;
    }

    /// Steps until nothing has changed for longer than the split and merge delays.
    fn run_until_stable(&mut self) {
        let wait =
            self.config.merge_after.max(self.config.split_after).as_secs() / SCAN_INTERVAL.as_secs() + 2;
        let mut quiet = 0;
        for _ in 0..20_000 {
            quiet = if self.step().is_some() { 0 } else { quiet + 1 };
            if quiet > wait {
                return;
            }
        }
        panic!("did not converge: {:?}", self.ranges);
    }

    fn load(&self, range: &ModelRange) -> u64 {
        load_of(&self.config, Rate { records: Self::sum_over(&self.rates, range.span), bytes: 0 })
    }
}

fn even(records: u64) -> Vec<u64> {
    vec![records / SLOTS; SLOTS as usize]
}

#[test]
fn hot_range_splits_only_after_sustained_load() {
    let mut model = Model::new(config(), even(1600));
    for _ in 0..6 {
        assert_eq!(model.step(), None, "a brief spike does not split");
    }
    let block = KeySpan::new(0, SLOTS).unwrap();
    assert_eq!(model.step(), Some(Change::Split { range: RangeSeq(0), block }));
    model.run_until_stable();
    assert_eq!(model.ranges.len(), 2, "halves below the limit are not split again");
}

#[test]
fn intermittent_load_does_not_split() {
    let mut model = Model::new(config(), even(1600));
    for round in 0..100 {
        model.rates = even(if round % 5 == 4 { 640 } else { 1600 });
        assert_eq!(model.step(), None);
    }
}

#[test]
fn quiet_ranges_merge_back_except_manual_splits() {
    let mut model = Model::new(config(), even(6400));
    // Start from a manual split.
    model.ranges = vec![
        ModelRange { seq: 1, span: KeySpan::new(0, 16).unwrap(), load_splits: 0 },
        ModelRange { seq: 2, span: KeySpan::new(16, 32).unwrap(), load_splits: 0 },
    ];
    model.next = 3;
    model.run_until_stable();
    assert_eq!(model.ranges.len(), 8);
    model.rates = even(0);
    model.run_until_stable();
    let spans: Vec<KeySpan> = model.ranges.iter().map(|range| range.span).collect();
    assert_eq!(spans, [KeySpan::new(0, 16).unwrap(), KeySpan::new(16, 32).unwrap()]);
}

#[test]
fn range_with_unknown_load_is_not_changed() {
    let mut model = Model::new(config(), even(1600));
    model.run_until_stable();
    model.rates = even(0);
    model.unknown = model.ranges.iter().map(|range| range.seq).take(1).collect();
    model.run_until_stable();
    assert_eq!((model.ranges.len(), model.merged.len()), (2, 0));
    model.unknown.clear();
    model.run_until_stable();
    assert_eq!(model.ranges.len(), 1);
}

#[test]
fn split_descends_to_the_block_that_separates_hot_keys() {
    let mut rates = vec![0; SLOTS as usize];
    (rates[5], rates[6]) = (900, 900);
    let mut model = Model::new(config(), rates);
    let change = std::iter::repeat_with(|| model.step()).take(7).last().flatten();
    let block = KeySpan::new(4, 8).unwrap();
    assert_eq!(change, Some(Change::Split { range: RangeSeq(0), block }));
    assert_eq!(model.ranges.len(), 5, "all splits down to the separating block happen in one step");
    assert!(model.ranges.iter().all(|range| model.load(range) <= 1000));
}

#[test]
fn single_hot_key_is_reported_as_a_limit() {
    let mut rates = vec![1; SLOTS as usize];
    rates[9] = 5000;
    let mut model = Model::new(config(), rates);
    model.run_until_stable();
    assert_eq!(model.ranges.len(), 1);
    assert_eq!(model.limits, [(0, SplitLimit::OneKey)].into());
    let mut narrow = Model::new(config(), even(SLOTS * 2000));
    narrow.config.ranges_per_topic = 1000;
    narrow.run_until_stable();
    assert_eq!(narrow.ranges.len(), SLOTS as usize);
    assert!(
        narrow.limits.iter().all(|(_, limit)| *limit == SplitLimit::SingleSlot) && narrow.limits.len() == 32
    );
}

#[test]
fn small_samples_are_ignored_and_keyless_records_spread_evenly() {
    let root = KeySpan::new(0, SLOTS).unwrap();
    let plan = |keys: Vec<Position>, keyless: u16| {
        let rate = Some(Rate::default());
        let leaf = Leaf {
            seq: RangeSeq(0),
            span: root,
            rate,
            keys: (keys, keyless),
            stored_bytes: 0,
            may_merge: false,
        };
        let topic =
            Topic { limit: None, leaves: std::slice::from_ref(&leaf), ranges_kept: 1, ranges_in_cluster: 1 };
        super::decide::plan_split(&config(), &topic, &leaf)
    };
    assert_eq!(plan(vec![Position(3); 15], 0), Ok(root));
    assert_eq!(plan(vec![Position(3); 16], 0), Err(SplitLimit::OneKey));
    assert_eq!(plan(vec![Position(3); 100], 500), Ok(root), "half of the records have no key");
}

#[test]
fn size_splits_only_written_ranges_and_blocks_merges() {
    let mut model = Model::new(config(), even(0));
    model.sizes = vec![50; SLOTS as usize];
    model.run_until_stable();
    assert_eq!(model.ranges.len(), 1, "an idle range is not split");
    model.rates = even(SLOTS);
    model.run_until_stable();
    assert_eq!(model.ranges.len(), 2);
    model.sizes = vec![1; SLOTS as usize];
    model.run_until_stable();
    assert_eq!(model.ranges.len(), 1, "the ranges merge once retention has shrunk them");
}

fn loads() -> impl Strategy<Value = Vec<u64>> {
    let slot = prop_oneof![3 => 0..20_u64, 2 => 0..200_u64, 1 => 0..3000_u64];
    prop::collection::vec(slot, SLOTS as usize)
}

proptest! {
    /// Under any steady load, the ranges converge within the limits, no block is both split and merged, and
    /// every range that is still overloaded reports a limit.
    #[test]
    fn steady_load_converges_without_oscillation(
        rates in loads(),
        sizes in prop::collection::vec(0..120_u64, SLOTS as usize),
        before in loads(),
        per_topic in 1..40_usize,
        other_ranges in 0..40_usize,
    ) {
        let mut model = Model::new(AutoSplitConfig { ranges_per_topic: per_topic, ranges_in_cluster: 48, ..config() }, before);
        model.other_ranges = other_ranges;
        model.run_until_stable();
        (model.split, model.merged) = (Vec::new(), Vec::new());
        (model.rates, model.sizes) = (rates, sizes);
        let cap = per_topic.max(1).min(48_usize.saturating_sub(other_ranges)).max(model.ranges.len());
        model.run_until_stable();
        let undone = model.merged.iter().find(|span| model.split.contains(span));
        prop_assert_eq!(undone, None, "split and merged under one load");
        prop_assert!(model.ranges.len() <= cap, "{} of {cap}", model.ranges.len());
        for range in &model.ranges {
            let is_limited = model.limits.iter().any(|(seq, _)| *seq == range.seq);
            prop_assert!(model.load(range) < 1000 || is_limited, "{range:?}");
        }
        let spans: Vec<KeySpan> = model.ranges.iter().map(|range| range.span).collect();
        prop_assert!(spans.windows(2).all(|pair| pair[0].end() == pair[1].start()));
        for pair in model.ranges.windows(2) {
            let [low, high] = pair else { continue };
            let size = Model::sum_over(&model.sizes, low.span) + Model::sum_over(&model.sizes, high.span);
            let quiet = model.load(low) + model.load(high) < 250 && size < 250;
            let mergeable = low.load_splits > 0 && high.load_splits > 0 && low.span.is_buddy_of(high.span);
            prop_assert!(!(quiet && mergeable), "two quiet halves are left: {low:?} {high:?}");
        }
    }
}
