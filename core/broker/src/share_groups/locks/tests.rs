//! The rules of one partition's locks.

use types::NodeId;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const RULES: Rules = Rules {
    lock_duration: Duration::from_secs(30),
    delivery_limit: 3,
    backoff: Duration::ZERO,
    keeps_failed: false,
};

fn empty() -> SharePartition<'static> {
    SharePartition { start: 0, runs: metadata::vnode::Runs::none() }
}

fn at(seconds: u32) -> Step {
    Step { now: Instant(0).plus(seconds * SECOND), reached: WallTime(0), rules: RULES, ticket: Ticket(1) }
}

fn holder(member: &str) -> Arc<Holder> {
    Arc::new(Holder { node: NodeId(1), connection: 1, member: member.into(), user: "user".into() })
}

fn stretch(offsets: Range<u64>, deliveries: u16) -> Stretch {
    Stretch { start: offsets.start, end: offsets.end, deliveries }
}

fn item(offsets: Range<u64>, action: Action) -> Item {
    Item { start: offsets.start, end: offsets.end, action }
}

fn run(offsets: Range<u64>, state: RunState) -> Run {
    Run { start: offsets.start, end: offsets.end, state }
}

/// `a` holds 0..10 and `b` holds 10..20.
fn two_holders(deliveries: u16) -> Locks {
    let mut locks = Locks::default();
    locks.lock(stretch(0..10, deliveries), &holder("a"), at(0));
    locks.lock(stretch(10..20, deliveries), &holder("b"), at(0));
    locks
}

#[test]
fn each_acknowledgement_has_its_outcome() {
    let mut locks = two_holders(1);
    let items = [
        item(0..2, Action::Accept),
        item(2..3, Action::Gap),
        item(3..5, Action::Release),
        item(5..6, Action::Reject),
        item(6..8, Action::Renew),
        item(8..10, Action::Return),
    ];
    let expected = vec![
        run(0..2, RunState::Finished),
        run(2..3, RunState::Finished),
        run(3..5, RunState::Available { deliveries: 1 }),
        run(5..6, RunState::Dead { deliveries: 1, cause: DeadCause::Rejected }),
    ];
    assert_eq!(locks.settle(0, &holder("a"), &items, at(20)), Ok(expected));
    assert_eq!(locks.free(empty()).stretches, [stretch(8..10, 0)]);
    let timed_out = locks.release(|held| held.until <= at(30).now, at(30));
    assert_eq!(timed_out, [run(10..20, RunState::Available { deliveries: 1 })]);
}

#[test]
fn acknowledgement_with_one_foreign_offset_changes_nothing() {
    for foreign in [9..11, 20..21, 9..u64::MAX] {
        let mut locks = two_holders(1);
        let items = [item(0..5, Action::Accept), item(foreign, Action::Accept)];
        assert_eq!(locks.settle(0, &holder("a"), &items, at(1)), Err(NotHeld));
        assert_eq!(locks.held().map(|(offsets, _)| offsets).collect::<Vec<_>>(), [0..10, 10..20]);
    }
}

#[test]
fn offsets_below_the_start_are_ignored() {
    let mut locks = two_holders(1);
    locks.prune(12, at(1).now);
    let items = [item(0..5, Action::Reject), item(5..15, Action::Accept)];
    assert_eq!(locks.settle(12, &holder("b"), &items, at(1)), Ok(vec![run(12..15, RunState::Finished)]));
}

#[test]
fn offset_stays_locked_until_its_proposal_has_ended() {
    let mut locks = two_holders(1);
    locks.settle(0, &holder("a"), &[item(0..10, Action::Accept)], at(1)).unwrap();
    assert_eq!(locks.settle(0, &holder("a"), &[item(0..10, Action::Release)], at(1)), Err(NotHeld));
    locks.on_proposal_ended(Ticket(2), at(2).now);
    assert_eq!(locks.free(empty()).stretches, []);
    // The state has not changed, so the proposal has failed.
    locks.on_proposal_ended(Ticket(1), at(2).now);
    assert_eq!(locks.free(empty()).stretches, [stretch(0..10, 0)]);
}

#[test]
fn last_delivery_ends_as_dead() {
    let mut locks = two_holders(3);
    let dead = RunState::Dead { deliveries: 3, cause: DeadCause::DeliveryLimit };
    assert_eq!(
        locks.settle(0, &holder("a"), &[item(0..10, Action::Release)], at(1)),
        Ok(vec![run(0..10, dead)])
    );
    assert_eq!(locks.release(|_| true, at(1)), [run(10..20, dead)]);
}

#[test]
fn hole_reaches_beyond_its_reporters_locks_and_spares_those_of_others() {
    let mut locks = two_holders(1);
    let hole = [item(5..1_000_000, Action::Hole)];
    assert_eq!(locks.settle(0, &holder("c"), &hole, at(1)), Ok(vec![]));
    assert_eq!(locks.settle(0, &holder("a"), &hole, at(1)), Ok(vec![run(5..1_000_000, RunState::Finished)]));
    assert!(locks.settle(0, &holder("b"), &[item(10..20, Action::Accept)], at(1)).is_ok());
}

#[test]
fn finished_offsets_do_not_count_as_unfinished_whatever_their_distance() {
    let mut locks = Locks::default();
    locks.lock(stretch(7..8, 1), &holder("a"), at(0));
    let runs = [
        run(8..50_000, RunState::Finished),
        run(50_000..50_002, RunState::Available { deliveries: 2 }),
        run(50_003..50_004, RunState::Dead { deliveries: 1, cause: DeadCause::Rejected }),
    ];
    let stretches = vec![stretch(50_000..50_002, 2), stretch(50_002..50_003, 0)];
    assert_eq!(
        locks.free(SharePartition { start: 7, runs: &runs.into_iter().collect() }),
        Free { stretches, frontier: 50_004, unfinished: 5 }
    );
}

#[test]
fn backoff_doubles_and_a_new_leader_starts_it_again() {
    let rules = Rules { backoff: 10 * SECOND, ..RULES };
    assert_eq!([1, 2, 3, 999].map(|it| rules.backoff_after(it).as_secs()), [10, 20, 40, 900]);

    let runs = [run(0..10, RunState::Available { deliveries: 2 })].into_iter().collect();
    let stored = SharePartition { start: 0, runs: &runs };
    let mut old_leader = two_holders(2);
    old_leader.settle(0, &holder("a"), &[item(0..10, Action::Release)], Step { rules, ..at(1) }).unwrap();
    old_leader.on_proposal_ended(Ticket(1), at(5).now);
    for mut locks in [old_leader, Locks::new(stored, at(5).now, rules)] {
        locks.prune(0, at(24).now);
        assert_eq!(locks.free(stored).stretches, []);
        locks.prune(0, at(25).now);
        assert_eq!(locks.free(stored).stretches, [stretch(0..10, 2)]);
    }
}

#[test]
fn fetch_visits_only_the_first_gaps_that_a_replay_has_left() {
    let finished =
        |number: u64| Run { start: 10 * number + 1, end: 10 * number + 10, state: RunState::Finished };
    let free = Locks::default().free(SharePartition { start: 0, runs: &(0..10_000).map(finished).collect() });
    assert_eq!((free.stretches.len(), free.unfinished), (GRANTS_MAX + 1, 10_000));
}
