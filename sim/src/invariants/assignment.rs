//! A consumer group's assignment is balanced, and a rebalance moves no range needlessly.

use std::collections::BTreeMap;

use types::{MemberName, RangeSeq};

use super::{Violation, ensure};

/// Each member's ranges.
pub type Shares = BTreeMap<MemberName, Vec<RangeSeq>>;

/// The members' range counts differ by at most one.
pub fn balanced(members: &[broker::MemberInfo]) -> Result<(), Violation> {
    let counts = || members.iter().map(|member| member.ranges);
    ensure(counts().max() <= counts().min().map(|min| min + 1), "BALANCE", || format!("uneven: {members:?}"))
}

/// A member gives up a range only if it gets no other member's, and is left with no fewer than the recipient.
pub fn sticky(before: &Shares, after: &Shares) -> Result<(), Violation> {
    let owner = |range| after.iter().find(|(_, ranges)| ranges.contains(range)).map(|(member, _)| member);
    let mut moves = Vec::new();
    for (from, ranges) in before {
        moves.extend(ranges.iter().filter_map(owner).filter(|to| *to != from).map(|to| (from, to)));
    }
    let is_needless = |(from, to): &(&MemberName, &MemberName)| {
        after.get(*from).is_some_and(|kept| kept.len() < after[*to].len())
            || moves.iter().any(|(_, other)| other == from)
    };
    ensure(!moves.iter().any(is_needless), "STICKY", || format!("{before:?} became {after:?}"))
}
