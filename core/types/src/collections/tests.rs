//! Compares the collections with those of the standard library, and checks the bounds on their chunks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds};

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use super::{SharedSort, SortedMap, SortedSet};
use crate::{Codec, Rng};

/// Large enough for the smaller size of chunk, so that a few hundred keys fill many.
type Value = [u64; 9];
type Bounds = (Bound<u8>, Bound<u8>);

/// Takes items from both ends, as the bits of `ends` say.
fn from_both_ends<T>(mut items: impl DoubleEndedIterator<Item = T>, mut ends: u64) -> Vec<T> {
    Vec::from_iter(std::iter::from_fn(|| {
        ends = ends.rotate_left(1);
        if ends & 1 == 0 { items.next() } else { items.next_back() }
    }))
}

fn change(
    map: &mut SortedMap<u8, Value>,
    model: &mut BTreeMap<u8, Value>,
    key: u8,
    bounds: Bounds,
    random: u64,
) {
    /// Evaluates the expression for both maps.
    macro_rules! same {
        ($each:ident => $result:expr) => {
            assert_eq!(
                {
                    let $each = &mut *map;
                    $result
                },
                {
                    let $each = &mut *model;
                    $result
                }
            )
        };
    }
    let value = [random; 9];
    let run = (key..=key.saturating_add(40)).map(|key| (key, value));
    match random % 12 {
        0 => same!(each => each.insert(key, value)),
        1 => same!(each => each.extend(run.clone())),
        2 => same!(each => each.extend(run.clone().rev().step_by(2))),
        3 => same!(each => each.append(&mut run.clone().collect())),
        4 => same!(each => each.entry(key).and_modify(|old| old[0] ^= 1).or_insert(value)),
        5 => same!(each => each.remove(&key)),
        6 => same!(each => [each.pop_first(), each.pop_last(), each.remove_entry(&key)]),
        7 => same!(each => each.first_entry().map(|entry| entry.remove())),
        8 => same!(each => each.retain(|other, _| !bounds.contains(other) || other % 32 == key % 32)),
        9 => check(&map.split_off(&key), &model.split_off(&key)),
        _ => {
            same!(each => Vec::from_iter(run.clone().map(|(key, _)| *each.entry(key).or_insert([key.into(); 9]))))
        }
    }
    same!(each => each.get(&key));
    same!(each => each.get_mut(&key));
    same!(each => [each.first_key_value(), each.last_key_value(), each.get_key_value(&key)]);
    same!(each => from_both_ends(each.iter_mut(), random));
    same!(each => from_both_ends(each.clone().into_iter(), random));
}

fn check(map: &SortedMap<u8, Value>, model: &BTreeMap<u8, Value>) {
    assert!(map.iter().eq(model));
    assert_eq!(map.len(), model.len());
    assert!(map.chunks.len() == 1 || map.chunks.iter().all(|rows| !rows.is_empty()));
}

proptest! {
    #[test]
    fn map_behaves_like_a_tree(steps in vec(any::<(u8, Bounds, u64)>(), 0..60)) {
        let mut map = SortedMap::new();
        let mut model = BTreeMap::new();
        for (key, bounds, random) in steps {
            change(&mut map, &mut model, key, bounds, random);
            check(&map, &model);
            let within = model.iter().filter(|(key, _)| bounds.contains(*key));
            prop_assert_eq!(from_both_ends(map.range(bounds), random), from_both_ends(within, random));
            let within = model.iter_mut().filter(|(key, _)| bounds.contains(*key));
            prop_assert_eq!(from_both_ends(map.range_mut(bounds), random), from_both_ends(within, random));
        }
        prop_assert_eq!(map, SortedMap::from_iter(model));
    }

    #[test]
    fn set_behaves_like_a_tree(left in btree_set(any::<u8>(), 0..150), right in btree_set(any::<u8>(), 0..6)) {
        for [first, second] in [[&left, &right], [&right, &left], [&left, &left]] {
            let ours = SortedSet::from_iter(first.clone());
            let theirs = SortedSet::from_iter(second.iter().rev().copied());
            prop_assert!(ours.union(&theirs).eq(first.union(second)));
            prop_assert!(ours.intersection(&theirs).eq(first.intersection(second)));
            prop_assert!(ours.difference(&theirs).eq(first.difference(second)));
            prop_assert_eq!(ours.is_subset(&theirs), first.is_subset(second));
            prop_assert_eq!(ours.is_disjoint(&theirs), first.is_disjoint(second));
            prop_assert_eq!(ours.cmp(&theirs), first.cmp(second));
            prop_assert_eq!(format!("{ours:?}"), format!("{first:?}"));
            prop_assert_eq!(&BTreeSet::from_bytes(ours.to_bytes()).unwrap(), first);
        }
    }

    #[test]
    fn shared_sort_is_stable(mut items in vec((0..20_u8, any::<u32>()), 0..100)) {
        let mut expected = items.clone();
        expected.sort_by_key(|(key, _)| *key);
        items.shared_sort_by_key(|(key, _)| *key);
        prop_assert_eq!(items, expected);
    }
}

#[test]
fn chunks_stay_short_and_few_and_return_their_memory() {
    let orders: [fn(u64) -> u64; 3] =
        [|index| index, |index| u64::MAX - index, |index| Rng::new(index).u64()];
    for key_at in orders {
        let mut map = SortedMap::from_iter((0..100_000).map(|index| (key_at(index), Value::default())));
        assert!(map.chunks.len() < 5000, "{}", map.chunks.len());
        assert!(map.chunks.iter().all(|rows| rows.len() < 100));
        map.retain(|key, _| key % 50 == 0);
        assert!(map.chunks.iter().all(|rows| rows.capacity() <= 4 * rows.len()));
    }
}
