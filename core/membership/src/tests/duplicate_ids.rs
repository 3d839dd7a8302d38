//! Two processes with the same node id, as after cloning a data directory.

use std::time::Duration;

use types::{Incarnation, NodeId};

use super::harness::{Cluster, address, config};
use crate::{Action, Event, Status};

fn duplicate(node: u128, kept: &str, refused: &str) -> Action {
    Action::Duplicate { node: NodeId(node), kept: address(kept), refused: address(refused) }
}

fn superseded(by: &str, incarnation: u64) -> Action {
    Action::Superseded { by: address(by), incarnation: Incarnation(incarnation) }
}

#[test]
fn same_incarnation_at_another_address_is_refused_and_reported() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.start(config(3, "clone:1", 10), &["a1:1"]);
    cluster.run(Duration::from_secs(3));
    assert!(cluster.actions("a1:1").contains(&duplicate(3, "a3:1", "clone:1")));
    assert_eq!(cluster.actions("clone:1").last(), Some(&superseded("a3:1", 10)));
    // The other nodes are unaffected, and the clone has stopped.
    cluster.run(Duration::from_secs(20));
    let view = cluster.view("a1:1", 3).unwrap();
    assert_eq!((view.address.as_str(), view.status, view.incarnation.0), ("a3:1", Status::Alive, 10));
    assert_eq!(cluster.feed(&address("clone:1"), Event::Timer), []);
    let reports = cluster.actions("a1:1").iter().filter(|action| **action == duplicate(3, "a3:1", "clone:1"));
    assert_eq!(reports.count(), 1, "the duplicate is reported once");
}

#[test]
fn lower_incarnation_at_another_address_is_refused() {
    let mut cluster = Cluster::with_nodes(3);
    // Wait out the grace period for delayed packets.
    cluster.run(Duration::from_secs(40));
    cluster.start(config(3, "clone:1", 4), &["a2:1"]);
    cluster.run(Duration::from_secs(3));
    assert!(cluster.actions("a2:1").contains(&duplicate(3, "a3:1", "clone:1")));
    assert_eq!(cluster.actions("clone:1").last(), Some(&superseded("a3:1", 10)));
    assert_eq!(cluster.view("a1:1", 3).unwrap().address, address("a3:1"));
}

#[test]
fn higher_incarnation_supersedes_a_running_process() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.start(config(3, "new:1", 500), &["a1:1"]);
    cluster.run_until(10, |cluster| cluster.actions("a3:1").contains(&superseded("new:1", 500)));
    cluster.run(Duration::from_secs(10));
    for observer in ["a1:1", "a2:1"] {
        let view = cluster.view(observer, 3).unwrap();
        assert_eq!((view.address.as_str(), view.status, view.incarnation.0), ("new:1", Status::Alive, 500));
    }
    assert!(cluster.actions("new:1").iter().all(|action| !matches!(action, Action::Superseded { .. })));
}

#[test]
fn duplicates_in_direct_contact_detect_each_other() {
    let mut cluster = Cluster::new();
    cluster.start(config(1, "a1:1", 10), &[]);
    cluster.start(config(1, "clone:1", 10), &["a1:1"]);
    cluster.run(Duration::from_secs(2));
    assert!(cluster.actions("a1:1").contains(&duplicate(1, "a1:1", "clone:1")));
    assert_eq!(cluster.actions("clone:1").last(), Some(&superseded("a1:1", 10)));
}
