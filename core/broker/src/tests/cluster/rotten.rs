//! Ended segments of which no copy that answers is intact.

use super::healing::at;
use super::*;

/// An ended segment with the records `a` and `b` on three nodes, and where those of its copies are.
fn with_ended() -> (Cluster, Vec<usize>) {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.ask(0, create("t")), Reply::Created);
    for value in ["a", "b"] {
        assert_eq!(cluster.ask(0, produce("t", &[value])), Reply::Stored(1));
    }
    let split = Request::Admin(Admin::SplitRange { topic: name("t"), range: 0 });
    assert!(matches!(cluster.ask(0, split), Reply::Split { .. }));
    cluster.until("it ended and is whole", |cluster| cluster.is_healed(0, "t", 3));
    let (_, listed) = cluster.segments(0, "t").remove(0);
    let holders = listed.replicas.iter().map(|node| at(*node)).collect();
    // What was written a moment ago is in memory; what is on the disk counts.
    (0..3).for_each(|node| cluster.restart(node));
    cluster.until("all serve", |cluster| (0..3).all(|node| cluster.nodes[node].ready));
    (cluster, holders)
}

/// A byte of the header of the second batch: one record takes 72 bytes and 18.
const IN_B: usize = 100;

/// Its turn in the scrub would be days away.
#[test]
fn damage_that_another_node_came_upon_is_mended() {
    let (mut cluster, holders) = with_ended();
    let reader = cluster.join();
    cluster.until("it knows", |cluster| cluster.nodes[reader].ready && cluster.knows(reader, "t"));
    cluster.nodes[holders[0]].log.flip(".log", IN_B);
    assert_eq!(cluster.read_all(reader, "t"), ["a", "b"]);
    cluster.until("it is mended", |cluster| cluster.scrubbed(crate::upkeep::Scrubbed::Repaired) == 1);
}

#[test]
fn what_a_node_that_is_away_may_have_is_waited_for_and_mends_the_others() {
    let (mut cluster, holders) = with_ended();
    let (away, rest) = (holders[2], [holders[0], holders[1]]);
    cluster.cut_off(away);
    rest.iter().for_each(|node| cluster.nodes[*node].log.flip(".log", IN_B));
    let Reply::Fetched(fetched) = cluster.ask(rest[0], Request::Fetch(fetch("t"))) else {
        panic!("a is there")
    };
    let page = Page::of(fetched);
    assert_eq!(page.values, ["a"]);
    let behind = Fetch { cursor: Some(page.cursor), ..fetch("t") };
    assert_eq!(cluster.ask(rest[0], Request::Fetch(behind)), Reply::Failed(Reason::Unavailable));
    cluster.connect_again(away);
    cluster.until("all are whole again", |cluster| cluster.is_healed(0, "t", 3));
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), ["a", "b"]);
    }
}

#[test]
fn what_no_copy_has_intact_is_passed_by() {
    let (mut cluster, holders) = with_ended();
    // Each in another place of the same batch.
    for (node, byte) in holders.iter().zip([IN_B, IN_B + 3, IN_B + 70]) {
        cluster.nodes[*node].log.flip(".log", byte);
    }
    assert_eq!(cluster.ask(0, produce("t", &["c"])), Reply::Stored(1));
    for node in 0..3 {
        assert_eq!(cluster.read_all(node, "t"), ["a", "c"]);
    }
}
