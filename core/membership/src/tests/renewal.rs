//! Incarnation renewal and reservation.

use std::time::Duration;

use types::Incarnation;

use super::harness::{Cluster, address, config};
use crate::{Action, Event, Status};

#[test]
fn higher_incarnation_replaces_the_old_one_at_any_address() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.kill("a3:1");
    cluster.start(config(3, "elsewhere:1", 2000), &["a1:1"]);
    let elapsed_ms = cluster.run_until(5, |cluster| {
        ["a1:1", "a2:1"]
            .iter()
            .all(|observer| cluster.view(observer, 3).unwrap().incarnation == Incarnation(2000))
    });
    assert!(elapsed_ms < 1000, "{elapsed_ms} ms");
    let view = cluster.view("a2:1", 3).unwrap();
    assert_eq!((view.address.as_str(), view.status), ("elsewhere:1", Status::Alive));
    assert!(!cluster.saw_status("a1:1", 3, Status::Down));
    assert!(cluster.actions.values().flatten().all(|action| !matches!(action, Action::Duplicate { .. })));
}

#[test]
fn node_declared_dead_rejoins_with_a_higher_incarnation() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.isolated.insert(address("a3:1"));
    cluster.run_until(20, |cluster| cluster.status("a1:1", 3) == Some(Status::Down));
    cluster.isolated.clear();
    cluster.run_until(20, |cluster| cluster.status("a1:1", 3) == Some(Status::Alive));
    let current = cluster.processes[&address("a3:1")].incarnation();
    assert!(current > Incarnation(10));
    assert_eq!(cluster.view("a1:1", 3).unwrap().incarnation, current);
    assert!(cluster.actions("a3:1").contains(&Action::Renewed(current)));
}

#[test]
fn incarnation_never_exceeds_the_persisted_ceiling() {
    let mut cluster = Cluster::with_nodes(2);
    cluster.kill("a2:1");
    let mut at_ceiling = config(2, "a2:1", 20);
    at_ceiling.ceiling = Incarnation(20);
    cluster.auto_persist = false;
    cluster.start(at_ceiling, &["a1:1"]);
    assert!(
        cluster.actions("a2:1").contains(&Action::Reserve(Incarnation(1044))),
        "the next block is requested in advance"
    );
    cluster.run_until(5, |cluster| cluster.status("a1:1", 2) == Some(Status::Alive));
    cluster.isolated.insert(address("a2:1"));
    cluster.run_until(20, |cluster| cluster.status("a1:1", 2) == Some(Status::Down));
    cluster.isolated.clear();
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.processes[&address("a2:1")].incarnation(), Incarnation(20));
    assert_eq!(cluster.status("a1:1", 2), Some(Status::Down));
    // The new ceiling finally becomes durable.
    cluster.feed(&address("a2:1"), Event::Reserved(Incarnation(1044)));
    cluster.run_until(20, |cluster| cluster.status("a1:1", 2) == Some(Status::Alive));
    assert!(cluster.processes[&address("a2:1")].incarnation() > Incarnation(20));
}

#[test]
fn node_restarted_with_a_stale_incarnation_jumps_ahead() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.kill("a3:1");
    cluster.start(config(3, "a3:1", 10 - 5), &["a1:1"]);
    cluster.run_until(10, |cluster| cluster.processes[&address("a3:1")].incarnation() > Incarnation(10));
    cluster.run_until(10, |cluster| {
        let current = cluster.processes[&address("a3:1")].incarnation();
        ["a1:1", "a2:1"].iter().all(|observer| {
            cluster
                .view(observer, 3)
                .is_some_and(|view| view.incarnation == current && view.status == Status::Alive)
        })
    });
}

#[test]
fn next_block_is_reserved_at_half_use() {
    let mut cluster = Cluster::new();
    let mut half_used = config(1, "a1:1", 600);
    half_used.ceiling = Incarnation(1024);
    cluster.start(half_used, &[]);
    assert_eq!(cluster.actions("a1:1"), [Action::Reserve(Incarnation(2048))]);
    let mut fresh = config(2, "a2:1", 1);
    fresh.ceiling = Incarnation(1024);
    cluster.start(fresh, &[]);
    assert_eq!(cluster.actions("a2:1"), []);
}
