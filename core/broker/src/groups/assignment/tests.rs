//! Properties of the assignment under any sequence of joins, leaves, splits, merges and releases.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

fn owners(assignment: &Assignment) -> BTreeMap<RangeSeq, MemberName> {
    assignment.owners.iter().map(|owned| (owned.range, owned.member.clone())).collect()
}

/// Who may commit each key. Panics if two members may.
fn committers(assignment: &Assignment, members: &BTreeSet<MemberName>) -> BTreeMap<u64, MemberName> {
    let mut keys = BTreeMap::new();
    for member in members {
        for span in assignment.committable(member, Generation(u64::MAX)) {
            (span.start()..span.end()).for_each(|key| assert_eq!(keys.insert(key, member.clone()), None));
        }
    }
    keys
}

fn check(steps: Vec<(u8, u8)>) {
    let mut assignment = Assignment::default();
    let mut members = BTreeSet::from([MemberName::new(b"stays").unwrap()]);
    let mut ranges = vec![(KeySpan::new(0, 64).unwrap(), RangeSeq(0))];
    for (step, (kind, pick)) in (1..).zip(steps) {
        let (next, name) = (Generation(step), MemberName::new(&[pick % 7]).unwrap());
        let at = usize::from(pick) % ranges.len();
        let (before, working) = (owners(&assignment), committers(&assignment, &members));
        // The most ranges that may move between members that are still there.
        let moves_max = match kind {
            0 | 1 => usize::from(members.insert(name.clone())) * (ranges.len() / members.len()),
            2 => {
                members.remove(&name);
                0
            }
            3 => {
                assignment.release(next, |hold| hold.member == name);
                0
            }
            4 => {
                if let Some(span) = ranges.get(at + 1).and_then(|high| ranges[at].0.merge(high.0)) {
                    ranges.splice(at..at + 2, [(span, RangeSeq(2 * step))]);
                }
                1
            }
            _ => {
                if let Some((low, high)) = ranges[at].0.split() {
                    ranges.splice(at..=at, [(low, RangeSeq(2 * step)), (high, RangeSeq(2 * step + 1))]);
                }
                0
            }
        };
        let names: Vec<_> = members.iter().collect();
        assignment.rebalance(&ranges, &names, next, Instant(0));
        let after = owners(&assignment);

        let counts: Vec<_> = members.iter().map(|member| assignment.ranges_of(member).count()).collect();
        assert_eq!(counts.iter().sum::<usize>(), ranges.len());
        assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");

        let moved = before
            .iter()
            .filter(|(range, old)| members.contains(old) && after.get(range).is_some_and(|new| new != *old));
        assert!(moved.count() <= moves_max, "{before:?} became {after:?}");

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
    let (halves, merged) = ([(low, RangeSeq(1)), (high, RangeSeq(2))], [(whole, RangeSeq(3))]);
    assert_eq!(step(1, &halves, &[&a]), [low, high]);
    assert_eq!(step(2, &halves, &[&a, &b]), [low]);
    assert_eq!(step(3, &halves, &[&a]), [low], "the other half was lost and regained");
    assert_eq!(step(4, &merged, &[&a]), [low]);
    assert_eq!(step(5, &merged, &[&b]), []);
    assert_eq!(step(6, &merged, &[&a]), []);
}
