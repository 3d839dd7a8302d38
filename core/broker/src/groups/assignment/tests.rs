//! Properties of the assignment under any sequence of joins, leaves, splits, merges and releases.

#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use types::collections::SortedSet;

use super::*;

fn owners(assignment: &Assignment) -> SortedMap<RangeSeq, MemberName> {
    assignment.owners.iter().map(|owned| (owned.range, owned.member.clone())).collect()
}

/// Who may commit each key. Panics if two members may.
fn committers(assignment: &Assignment, members: &SortedSet<MemberName>) -> SortedMap<u64, MemberName> {
    let mut keys = SortedMap::new();
    for member in members {
        for span in assignment.committable(member, Generation(u64::MAX)) {
            (span.start()..span.end()).for_each(|key| assert_eq!(keys.insert(key, member.clone()), None));
        }
    }
    keys
}

fn sorted(shares: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut shares: Vec<_> = shares.collect();
    shares.sort_unstable();
    shares
}

/// The members' shares in ascending order.
fn shares_of(widths: &[u64], owners: impl Iterator<Item = usize>, members: usize) -> Vec<u64> {
    let mut shares = vec![0; members];
    owners.zip(widths).for_each(|(owner, width)| shares[owner] += width);
    sorted(shares.into_iter())
}

fn check(steps: Vec<(u8, u8)>) {
    let mut assignment = Assignment::default();
    let mut members = SortedSet::from([MemberName::new(b"stays").unwrap()]);
    let mut ranges = vec![(KeySpan::new(0, 64).unwrap(), RangeSeq(0))];
    for (step, (kind, pick)) in (1..).zip(steps) {
        let next = Generation(step);
        let name = MemberName::new(&[pick % 7]).unwrap();
        let at = usize::from(pick) % ranges.len();
        let before = owners(&assignment);
        let working = committers(&assignment, &members);
        match kind {
            0 | 1 => drop(members.insert(name.clone())),
            2 => drop(members.remove(&name)),
            3 => drop(assignment.release(next, |hold| hold.member == name)),
            4 => {
                if let Some(span) = ranges.get(at + 1).and_then(|high| ranges[at].0.merge(high.0)) {
                    ranges.splice(at..at + 2, [(span, RangeSeq(2 * step))]);
                }
            }
            _ => {
                if let Some((low, high)) = ranges[at].0.split() {
                    ranges.splice(at..=at, [(low, RangeSeq(2 * step)), (high, RangeSeq(2 * step + 1))]);
                }
            }
        }
        // Each member's share if nothing moves, unless some range has no single previous owner.
        let mut unmoved: Option<SortedMap<_, u64>> = Some(members.iter().map(|it| (it.clone(), 0)).collect());
        for (span, _) in &ranges {
            let heirs: SortedSet<_> = assignment.previous(*span).iter().map(|old| &old.member).collect();
            let heir = heirs.first().filter(|heir| heirs.len() == 1 && members.contains(**heir));
            unmoved = unmoved.zip(heir).map(|(mut shares, heir)| {
                *shares.get_mut(*heir).unwrap() += span.size();
                shares
            });
        }
        let names: Vec<_> = members.iter().collect();
        assignment.rebalance(&ranges, &names, next, Instant(0));
        let after = owners(&assignment);

        let share = |member| assignment.ranges_of(member).map(|owned| owned.span.size()).sum::<u64>();
        let shares = sorted(members.iter().map(share));
        assert_eq!(shares.iter().sum::<u64>(), 64);
        for owned in &assignment.owners {
            assert!(share(&owned.member) - owned.span.size() <= shares[0], "{shares:?} can be more even");
        }

        let is_moved = |owned: &&Owned| {
            before.get(&owned.range).is_some_and(|old| members.contains(old) && *old != owned.member)
        };
        let moved: Vec<_> = assignment.owners.iter().filter(is_moved).collect();
        let was_even = unmoved.is_some_and(|unmoved| sorted(unmoved.into_values()) == shares);
        assert!(moved.is_empty() || !was_even, "{before:?} became {after:?}");
        for owned in &moved {
            let had_it_stayed = share(&before[&owned.range]) + owned.span.size();
            assert!(had_it_stayed > share(&owned.member), "{before:?} became {after:?}");
        }
        if kind <= 2 && ranges.iter().all(|(span, _)| span.size() == ranges[0].0.size()) {
            assert!(moved.iter().all(|owned| owned.member == name), "only a new member takes equal ranges");
        }

        let current = committers(&assignment, &members);
        for (key, member) in working {
            let has_let_go = member == name && matches!(kind, 2 | 3);
            assert!(has_let_go || current.get(&key) == Some(&member), "key {key} was taken away");
        }

        let mut successor = Assignment::default();
        assignment.owners.iter().rev().for_each(|owned| successor.adopt(owned.clone()));
        successor.rebalance(&ranges, &names, next, Instant(0));
        assert_eq!(owners(&successor), after, "a new coordinator moves nothing");
    }
    assignment.release(Generation(1000), |_| true);
    assert!(assignment.owners.iter().all(|owned| owned.since.is_some()));
}

proptest! {
    #[test]
    fn assignment_is_balanced_sticky_and_exclusive(steps in prop::collection::vec((0_u8..8, any::<u8>()), 1..60)) {
        check(steps);
    }

    #[test]
    fn no_assignment_is_more_even(
        ranges in prop::collection::vec((0_u32..4, prop::option::of(0_usize..3)), 1..8),
    ) {
        let ranges: Vec<_> = ranges.into_iter().map(|(bits, owner)| (1_u64 << bits, owner)).collect();
        let widths: Vec<_> = ranges.iter().map(|(width, _)| *width).collect();
        let unevenness = |shares: Vec<u64>| shares.iter().map(|share| share * share).sum::<u64>();
        let every = (0..3_usize.pow(widths.len() as u32))
            .map(|number| shares_of(&widths, (0..8).map(|digit| number / 3_usize.pow(digit) % 3), 3));
        let chosen = shares_of(&widths, balance::balance(&ranges, 3).into_iter(), 3);
        assert_eq!(Some(unevenness(chosen)), every.map(unevenness).min());
    }
}

#[test]
fn three_members_share_six_ranges_by_width() {
    let widths = [1, 1, 1, 1, 2, 2];
    let mut owners = vec![None; 6];
    for (members, expected) in [(1, &[8][..]), (2, &[4, 4]), (3, &[2, 3, 3])] {
        let ranges: Vec<_> = widths.into_iter().zip(owners).collect();
        let chosen = balance::balance(&ranges, members);
        assert_eq!(shares_of(&widths, chosen.iter().copied(), members), expected);
        owners = chosen.into_iter().map(Some).collect();
    }
}

#[test]
fn later_claim_wins_in_either_order() {
    let claim = |n: u8, end| Owned {
        range: RangeSeq(n.into()),
        span: KeySpan::new(0, end).unwrap(),
        member: MemberName::new(&[n]).unwrap(),
        since: Some(Generation(n.into())),
    };
    for claims in [[claim(1, 8), claim(2, 4)], [claim(2, 4), claim(1, 8)]] {
        let mut assignment = Assignment::default();
        claims.into_iter().for_each(|claim| assignment.adopt(claim));
        assert_eq!(owners(&assignment).into_keys().collect::<Vec<_>>(), [RangeSeq(2)]);
    }
}

#[test]
fn cursor_commits_the_keys_that_its_member_has_had_ever_since() {
    let [a, b] = [b"a", b"b"].map(|name| MemberName::new(name).unwrap());
    let whole = KeySpan::new(0, 16).unwrap();
    let (low, high) = whole.split().unwrap();
    let mut assignment = Assignment::default();
    let mut step = |generation, ranges: &[_], members: &[_]| {
        assignment.rebalance(ranges, members, Generation(generation), Instant(0));
        assignment.release(Generation(generation), |_| true);
        assignment.committable(&a, Generation(1))
    };
    let halves = [(low, RangeSeq(1)), (high, RangeSeq(2))];
    let merged = [(whole, RangeSeq(3))];
    assert_eq!(step(1, &halves, &[&a]), [low, high]);
    assert_eq!(step(2, &halves, &[&a, &b]), [low]);
    assert_eq!(step(3, &halves, &[&a]), [low], "the other half was lost and regained");
    assert_eq!(step(4, &merged, &[&a]), [low]);
    assert_eq!(step(5, &merged, &[&b]), []);
    assert_eq!(step(6, &merged, &[&a]), []);
}
