//! What producers and consumers observe.
//!
//! INV-4: an error reply never hides an acknowledgement.
//! Clients rely on errors that guarantee no effect, so no record of such a request may ever be read.
//!
//! INV-5: every request gets exactly one reply.
//! Checked when the node replies, and again when the client decodes the response.
//!
//! INV-6: a success reply to a request that spans several ranges acknowledges every sub-batch.
//! INV-1 and INV-3 track each record of the request. This one checks the count in the reply.
//!
//! INV-10: records of one key are delivered in the order that their acknowledgements imply.
//! A single node guarantees more: a key's records are stored in request arrival order across splits and
//! merges. So are all records of a topic that has only ever had one range.
//! In a cluster, nothing that a connection sent later precedes an acknowledged record, whatever its own
//! outcome. A request's records of one key are stored together, in order, or not at all.
//!
//! OFFSET: each batch that an append returns is stored at those offsets and that time, and holds its records.
//!
//! PREFIX: a primary admits a prefix of the sub-batches in a forwarded `Append`.
//! The sender relies on this to retry the refused ones in order.
//!
//! INV-41: only committed records are delivered, so no reader receives a record that later disappears.
//! A record is committed when the node sends its acknowledgement, or when recovery after a failure or restart
//! makes it durable. A record whose request is in flight must not be delivered, and one that readers have
//! skipped must never appear.
//!
//! INV-42: a consumer group that commits only positions it received never skips a record.
//! This holds across splits, merges, rebalances and restarts. Every record at or after the committed position
//! goes to the group's next reader, unless the group has already received it.
//!
//! INV-43: readers skip only offsets that are no longer stored.
//! In worlds without retention, a record that one reader has received must reach every reader positioned
//! before it.
//!
//! INV-44: a committed position survives any fault that leaves its Raft group with a quorum.
//!
//! INV-53: an idempotent producer's request is stored once, however often it is sent.
//! No record of such a request is readable twice. If the broker lacks the state to deduplicate a retry, it refuses it
//! with a specific error. The broker's `idempotence` module gives the assumptions.
//!
//! P-38: across any splits and merges, a reader that commits every page or follows every cursor receives each
//! record exactly once.
//! INV-3 and INV-42 check that no record is skipped.
//!
//! A consumer group's assignment is balanced, and a rebalance moves no range needlessly.

use std::fmt::Display;

use peer::message::primary::{Outcome, Refusal};
use types::collections::SortedMap;
use types::{MemberName, RangeSeq};
use wire::{Effect, Reason};

use super::{Violation, ensure};

/// Checks that a batch that was read had not been refused with a no-effect error.
pub(crate) fn refused_is_absent(batch: impl Display, refused: Option<Reason>) -> Result<(), Violation> {
    let definite_error = refused.filter(|reason| reason.effect() == Effect::None);
    ensure(definite_error.is_none(), "INV-4", || {
        format!("{batch} was refused with {definite_error:?} but was read")
    })
}

/// Checks the outcomes of one forwarded `Append`. Other refusals can also follow admission.
pub(crate) fn admits_prefix(outcomes: &[Outcome]) -> Result<(), Violation> {
    let is_turned_away =
        |it: &Outcome| matches!(it, Outcome::NotStored(Refusal::Overloaded | Refusal::NotPrimary { .. }));
    ensure(outcomes.iter().skip_while(|it| !is_turned_away(it)).all(is_turned_away), "PREFIX", || {
        format!("a sub-batch was admitted after a refused one: {outcomes:?}")
    })
}

/// Checks that an idle node has answered every request other than long polls.
pub(crate) fn all_answered(unanswered: Option<impl Display>) -> Result<(), Violation> {
    match unanswered {
        None => Ok(()),
        Some(request) => {
            Err(Violation::new("INV-5", format!("{request} has no reply although the node is idle")))
        }
    }
}

/// Checks that a success reply counts every record sent.
pub(crate) fn fully_acknowledged(call: impl Display, stored: u32, sent: u32) -> Result<(), Violation> {
    ensure(stored == sent, "INV-6", || format!("{call}: {stored} of {sent} records are acknowledged"))
}

/// Checks a reader that skipped `skipped` offsets, of which the node reported `counted`. `unavailable` counts
/// the expired or corrupt offsets ahead of it. `is_first_skip` means that no reader skipped from this
/// position earlier in the boot.
pub(crate) fn check_skip(
    reader: impl Display,
    skipped: u64,
    unavailable: u64,
    counted: u64,
    is_first_skip: bool,
) -> Result<(), Violation> {
    ensure(skipped <= unavailable, "INV-43", || {
        format!("{reader} skipped {skipped} offsets, but only {unavailable} are unavailable")
    })?;
    // A reader that lost its cursor may repeat a skip, which the node does not count twice.
    ensure(counted <= skipped && (counted > 0 || skipped == 0 || !is_first_skip), "INV-43", || {
        format!("{reader} skipped {skipped} offsets, but the node counted {counted}")
    })
}

/// Builds the violation for a group that received a record before its committed position.
pub(crate) fn redelivered(group: impl Display, record: impl Display) -> Violation {
    Violation::new("INV-44", format!("{group} received {record} after committing past it"))
}

/// Builds the violation for a record that was delivered twice.
pub(crate) fn delivered_twice(reader: impl Display, record: impl Display) -> Violation {
    Violation::new("P-38", format!("{reader} received {record}, which it had already passed"))
}

/// Each member's ranges, with their widths.
pub(crate) type Shares = SortedMap<MemberName, SortedMap<RangeSeq, u64>>;

/// No range would make the shares more even by moving to the smallest one.
pub(crate) fn balanced(shares: &Shares) -> Result<(), Violation> {
    let total = |ranges: &SortedMap<RangeSeq, u64>| ranges.values().sum::<u64>();
    let smallest = shares.values().map(total).min().unwrap_or(0);
    let is_even =
        shares.values().all(|it| it.values().min().is_none_or(|width| total(it) - width <= smallest));
    ensure(is_even, "BALANCE", || format!("uneven: {shares:?}"))
}

/// A member gives up a range only if keeping it would have made the shares less even.
pub(crate) fn sticky(before: &Shares, after: &Shares) -> Result<(), Violation> {
    let owner = |range| after.iter().find_map(|(member, ranges)| Some((member, *ranges.get(range)?)));
    let mut moves = Vec::new();
    for (from, ranges) in before.iter().filter(|(from, _)| after.contains_key(*from)) {
        moves.extend(ranges.keys().filter_map(owner).filter(|(to, _)| *to != from).map(|to| (from, to)));
    }
    let total = |member: &MemberName| after[member].values().sum::<u64>();
    let is_needless = |&(from, (to, width))| {
        let is_swap = moves.contains(&(to, (from, width)));
        is_swap || total(from) + width <= total(to)
    };
    ensure(!moves.iter().any(is_needless), "STICKY", || format!("{before:?} became {after:?}"))
}
