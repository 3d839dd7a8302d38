//! Tests for when lockouts trigger, how long they last and when they expire.

use super::*;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

fn address(text: &str) -> Address {
    Address::new(text.as_bytes()).unwrap()
}

fn until(cluster: &Cluster) -> Option<u64> {
    cluster.locked_until("ann", &address("10.0.0.1")).map(|until| until.0)
}

fn count(cluster: &Cluster) -> u32 {
    cluster.lockout("ann", &address("10.0.0.1")).map_or(0, |lockout| lockout.count)
}

fn fail_at(cluster: &mut Cluster, at: u64) -> (u32, Option<u64>, bool) {
    let reply = run(cluster, &failure("ann", "10.0.0.1", at));
    let Reply::FailureRecorded { count, locked_until, locked_now } = reply else { panic!("{reply:?}") };
    (count, locked_until.map(|until| until.0), locked_now)
}

/// Records `failures` failures, each as soon as the previous lock ends, and returns the lock duration of
/// each.
fn locks(cluster: &mut Cluster, failures: u32) -> Vec<u64> {
    let mut now = 1000;
    (1..=failures)
        .map(|expected| {
            let (count, until, _) = fail_at(cluster, now);
            assert_eq!(count, expected);
            let lock = until.map_or(0, |until| until - now);
            now += lock;
            lock
        })
        .collect()
}

#[test]
fn lock_duration_grows_at_each_multiple_of_the_limit() {
    let locks = locks(&mut Cluster::default(), 27);
    let minutes = |failure: usize| locks[failure - 1] / MINUTE;
    assert_eq!([1, 4].map(minutes), [0, 0]);
    assert_eq!([5, 9].map(minutes), [5, 5]);
    assert_eq!([10, 14].map(minutes), [15, 15]);
    assert_eq!([15, 19].map(minutes), [45, 45]);
    assert_eq!([20, 24].map(minutes), [120, 120]);
    assert_eq!([25, 27].map(minutes), [360, 360]);
}

#[test]
fn non_progressive_locks_have_a_fixed_duration() {
    let mut cluster = Cluster::default();
    let rules = LockoutRules { progressive: false, ..RULES };
    for now in 1..=30 {
        let at = WallTime(now * HOUR / 2);
        let attempt = Attempt { user: bytes("ann"), address: bytes("10.0.0.1"), at };
        let reply = run(&mut cluster, &Command::RecordFailure { attempt, rules });
        let Reply::FailureRecorded { locked_until, .. } = reply else { panic!("{reply:?}") };
        assert_eq!(locked_until.map(|until| until.0 - at.0), (now >= 5).then_some(5 * MINUTE));
    }
}

#[test]
fn failure_during_a_lock_does_not_extend_it() {
    let mut cluster = Cluster::default();
    for _ in 0..4 {
        fail_at(&mut cluster, 1000);
    }
    assert_eq!(until(&cluster), None);
    let end = 1000 + 5 * MINUTE;
    assert_eq!(fail_at(&mut cluster, 1000), (5, Some(end), true));
    assert_eq!(fail_at(&mut cluster, 1001), (5, Some(end), false));
    assert_eq!(fail_at(&mut cluster, end - 1), (5, Some(end), false));
    // The lock's end is exclusive, and the count survives it.
    assert_eq!(fail_at(&mut cluster, end), (6, Some(end + 5 * MINUTE), true));
}

#[test]
fn success_or_unlock_clears_the_count() {
    let mut cluster = Cluster::default();
    let success = Command::RecordSuccess { user: bytes("ann"), address: bytes("10.0.0.1") };
    let cleared = |addresses| Reply::LockoutsCleared { addresses };
    locks(&mut cluster, 5);
    assert_eq!(run(&mut cluster, &success), cleared(1));
    assert_eq!((count(&cluster), until(&cluster)), (0, None));
    assert_eq!(run(&mut cluster, &success), cleared(0));

    let unlock = |address: Option<&str>| Command::Unlock { user: bytes("ann"), address: address.map(bytes) };
    locks(&mut cluster, 5);
    run(&mut cluster, &failure("ann", "10.0.0.2", 1000));
    run(&mut cluster, &failure("bob", "10.0.0.2", 1000));
    assert_eq!(run(&mut cluster, &unlock(Some("10.0.0.9"))), cleared(0));
    assert_eq!(run(&mut cluster, &unlock(Some("10.0.0.1"))), cleared(1));
    assert_eq!(count(&cluster), 0);
    locks(&mut cluster, 5);
    assert_eq!(run(&mut cluster, &unlock(None)), cleared(2));
    assert_eq!(cluster.lockout_count(), 1);
    assert_refused(&mut cluster, &unlock(Some("")), Refusal::InvalidAddress);
    assert_refused(&mut cluster, &failure("ann", &"x".repeat(65), 1), Refusal::InvalidAddress);
    assert_refused(&mut cluster, &failure("ann", "10.0.0.1 ", 1), Refusal::InvalidAddress);
}

#[test]
fn count_expires_an_hour_after_the_last_failure() {
    let mut cluster = Cluster::default();
    fail_at(&mut cluster, 1000);
    assert_eq!(fail_at(&mut cluster, 1000 + HOUR - 1).0, 2);
    assert_eq!(fail_at(&mut cluster, 1000 + 2 * HOUR - 1).0, 1);
}

#[test]
fn count_expires_an_hour_after_the_lock_ends() {
    let mut cluster = Cluster::default();
    for _ in 0..5 {
        fail_at(&mut cluster, 1000);
    }
    let expiry = 1000 + 5 * MINUTE + HOUR;
    let mut later = cluster.clone();
    assert_eq!(fail_at(&mut cluster, expiry - 1).0, 6);
    assert_eq!(fail_at(&mut later, expiry), (1, None, false));
}

#[test]
fn sweep_removes_expired_entries() {
    let mut cluster = Cluster::default();
    fail_at(&mut cluster, 1000);
    run(&mut cluster, &failure("bob", "10.0.0.1", 5000));
    let sweep = |at| Command::ExpireLockouts { at: WallTime(at) };
    assert!(!cluster.has_expired_lockouts(WallTime(999 + HOUR)));
    assert_eq!(run(&mut cluster, &sweep(999 + HOUR)), Reply::LockoutsExpired { entries: 0 });
    assert!(cluster.has_expired_lockouts(WallTime(1000 + HOUR)));
    assert_eq!(run(&mut cluster, &sweep(1000 + HOUR)), Reply::LockoutsExpired { entries: 1 });
    assert_eq!((count(&cluster), cluster.lockout_count()), (0, 1));
}

#[test]
fn lock_time_saturates() {
    let mut cluster = Cluster::default();
    for _ in 0..5 {
        fail_at(&mut cluster, u64::MAX - 1);
    }
    assert_eq!(until(&cluster), Some(u64::MAX));
}

#[test]
fn full_table_evicts_the_oldest_failure() {
    let mut cluster = Cluster::default();
    fail_at(&mut cluster, 1000);
    run(&mut cluster, &failure("old", "10.0.0.1", 2000));
    // Eviction follows log order, so this refreshes the entry despite its earlier timestamp.
    fail_at(&mut cluster, 500);
    for i in 0..limits::LOCKOUTS_MAX - 2 {
        run(&mut cluster, &failure(&format!("u{i}"), "10.0.0.1", 1));
    }
    assert_eq!(cluster.lockout_count(), limits::LOCKOUTS_MAX);
    assert!(cluster.lockouts_of("old").next().is_some());
    run(&mut cluster, &failure("new", "10.0.0.1", 1));
    assert_eq!(cluster.lockout_count(), limits::LOCKOUTS_MAX);
    assert!(cluster.lockouts_of("old").next().is_none());
    assert_eq!(count(&cluster), 2);
    let snapshot = cluster.encode_snapshot();
    assert_eq!(Cluster::decode_snapshot(snapshot), Ok(cluster));
}
