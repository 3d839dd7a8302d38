//! Packs ranges into shares that are as even as possible, and moves few of them.
//!
//! Widths are powers of two, so each divides all wider ones. Giving the widest remaining range to the smallest
//! share is then optimal, and the shares that result can be filled in any way, as long as wide ranges come first.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use types::collections::SharedSort;

/// Takes each range's width and present owner, and returns its next owner, an index below `members`. Of equally
/// wide ranges, an owner keeps the earlier ones.
pub(super) fn balance(ranges: &[(u64, Option<usize>)], members: usize) -> Vec<usize> {
    let mut widest_first: Vec<usize> = (0..ranges.len()).collect();
    widest_first.shared_sort_by_key(|at| Reverse(ranges[*at].0));
    let shares = best_shares(widest_first.iter().map(|at| ranges[*at].0), members);

    // The width of each member's ranges that are not placed yet.
    let mut unplaced = vec![0; members];
    let mut widest = vec![shares[0]; members];
    for (width, owner) in ranges.iter().filter_map(|(width, owner)| Some((*width, (*owner)?))) {
        unplaced[owner] += width;
        widest[owner] = widest[owner].max(width);
    }
    // The large shares go to those who need one to keep a wide range, and then to those who have the most.
    let mut ranked: Vec<usize> = (0..members).collect();
    ranked.shared_sort_by_key(|member| (widest[*member], unplaced[*member], Reverse(*member)));
    let mut targets = vec![0; members];
    ranked.into_iter().zip(shares).for_each(|(member, share)| targets[member] = share);

    let mut room = targets.clone();
    let mut chosen = vec![0; ranges.len()];
    for class in widest_first.chunk_by(|a, b| ranges[*a].0 == ranges[*b].0) {
        let width = ranges[class[0]].0;
        let mut free = Vec::new();
        for &at in class {
            ranges[at].1.into_iter().for_each(|owner| unplaced[owner] -= width);
            match ranges[at].1.filter(|owner| room[*owner] >= width) {
                Some(owner) => (chosen[at], room[owner]) = (owner, room[owner] - width),
                None => free.push(at),
            }
        }
        // A range goes where it displaces the fewest narrower ones.
        let offer = |member: usize, room: u64| {
            (room >= width).then(|| (i128::from(room) - i128::from(unplaced[member]), Reverse(member)))
        };
        let mut takers: BinaryHeap<_> = (0..members).filter_map(|it| offer(it, room[it])).collect();
        for at in free {
            let (_, Reverse(taker)) = takers.pop().expect("the shares have room for all ranges");
            (chosen[at], room[taker]) = (taker, room[taker] - width);
            takers.extend(offer(taker, room[taker]));
        }
    }
    undo_needless_moves(ranges, &mut chosen, &mut targets);
    chosen
}

/// The widths of the most even shares, in ascending order.
fn best_shares(widest_first: impl Iterator<Item = u64>, members: usize) -> Vec<u64> {
    let mut shares = BinaryHeap::from(vec![Reverse(0); members]);
    for width in widest_first {
        shares.peek_mut().expect("a group with an assignment has a member").0 += width;
    }
    shares.into_sorted_vec().into_iter().rev().map(|share| share.0).collect()
}

/// Returns a range to its owner wherever that only swaps the widths of two shares.
fn undo_needless_moves(ranges: &[(u64, Option<usize>)], chosen: &mut [usize], shares: &mut [u64]) {
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for (&(width, owner), taker) in ranges.iter().zip(&mut *chosen) {
            if let Some(owner) = owner.filter(|owner| shares[*owner] + width == shares[*taker]) {
                shares.swap(owner, *taker);
                (*taker, has_changed) = (owner, true);
            }
        }
    }
}
