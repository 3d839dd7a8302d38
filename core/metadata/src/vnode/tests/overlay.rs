//! Property tests of `overlay`, in a keyspace small enough to enumerate.

use proptest::prelude::*;

use super::*;
use crate::vnode::overlay::{is_canonical, overlay};

const SLOTS: usize = 32;

fn any_positions() -> impl Strategy<Value = Vec<SpanPosition>> {
    let position = (0..=5_u32, 0..SLOTS as u64, 0..2_u64, 0..2_u64);
    prop::collection::vec(position, 0..20).prop_map(|positions| {
        let position = |(bits, at, range, next): (u32, u64, u64, u64)| {
            let start = at >> bits << bits;
            let span = KeySpan::new(start, start + (1 << bits)).unwrap();
            SpanPosition { range: RangeSeq(range), span, next: Offset(next) }
        };
        let mut positions: Vec<SpanPosition> = positions.into_iter().map(position).collect();
        positions.sort_by_key(|position| (position.span.start(), position.span.size()));
        let mut end = 0;
        positions.retain(|position| {
            let keep = position.span.start() >= end;
            end = if keep { position.span.end() } else { end };
            keep
        });
        positions
    })
}

fn slots(positions: &[SpanPosition]) -> [Option<(RangeSeq, Offset)>; SLOTS] {
    let mut slots = [None; SLOTS];
    for position in positions {
        for slot in position.span.start()..position.span.end() {
            let before = slots[usize::try_from(slot).unwrap()].replace((position.range, position.next));
            assert_eq!(before, None, "spans overlap");
        }
    }
    slots
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn last_commit_wins_for_every_slot(commits in prop::collection::vec(any_positions(), 1..8)) {
        let mut merged = Vec::new();
        let mut expected = [None; SLOTS];
        for commit in &commits {
            prop_assert!(overlay(&mut merged, commit, usize::MAX));
            for (slot, new) in expected.iter_mut().zip(slots(commit)) {
                *slot = new.or(*slot);
            }
            prop_assert_eq!(slots(&merged), expected);
            prop_assert!(is_canonical(&merged));
            prop_assert!(merged.is_sorted_by_key(|position| position.span.start()));
        }
        // The form is canonical: committing the slots all at once or one by one gives the same result.
        let single = |(at, slot): (usize, &Option<(RangeSeq, Offset)>)| {
            let (range, next) = (*slot)?;
            Some(SpanPosition { range, next, span: KeySpan::new(at as u64, at as u64 + 1).unwrap() })
        };
        let singles: Vec<SpanPosition> = expected.iter().enumerate().filter_map(single).collect();
        let mut at_once = Vec::new();
        overlay(&mut at_once, &singles, usize::MAX);
        prop_assert_eq!(&at_once, &merged);
        let mut one_by_one = Vec::new();
        for position in singles.iter().rev() {
            overlay(&mut one_by_one, &[*position], usize::MAX);
        }
        prop_assert_eq!(&one_by_one, &merged);
    }

    #[test]
    fn overlay_over_the_limit_changes_nothing(base in any_positions(), update in any_positions(), max in 0..12_usize) {
        let mut before = Vec::new();
        overlay(&mut before, &base, usize::MAX);
        let mut unbounded = before.clone();
        overlay(&mut unbounded, &update, usize::MAX);
        let mut bounded = before.clone();
        let fits = overlay(&mut bounded, &update, max);
        prop_assert_eq!(fits, update.is_empty() || unbounded.len() <= max);
        prop_assert_eq!(bounded, if fits { unbounded } else { before });
    }
}
