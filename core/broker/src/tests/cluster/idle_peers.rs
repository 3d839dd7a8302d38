//! What nodes send to peers on which nothing depends, and which links they keep fast.

use std::cell::RefCell;
use std::rc::Rc;

use super::*;

/// The heartbeats from each node to each other one within 30 s, once earlier causes have worn off.
fn count_heartbeats(cluster: &mut Cluster) -> SortedMap<(usize, usize), usize> {
    cluster.advance(Duration::from_secs(6));
    let counts = Rc::new(RefCell::new(SortedMap::new()));
    let shared = Rc::clone(&counts);
    cluster.hold(move |from, to, message| {
        if matches!(message, peer::Message::Heartbeat(_)) {
            *shared.borrow_mut().entry((from, to)).or_default() += 1;
        }
        false
    });
    for node in &mut cluster.nodes {
        node.watched.clear();
    }
    cluster.advance(Duration::from_secs(30));
    counts.take()
}

#[test]
fn idle_peers_get_a_third_of_the_heartbeats_unless_a_disk_slows_down() {
    let mut cluster = Cluster::with_nodes(4);
    let counts = count_heartbeats(&mut cluster);
    assert!(counts.len() == 12 && counts.values().all(|count| (9..=10).contains(count)), "{counts:?}");
    assert!(cluster.nodes.iter().all(|node| node.watched.is_empty()));

    cluster.nodes[3].step(Event::FsyncsTimed([Duration::from_millis(100); 2]));
    for ((from, _), count) in count_heartbeats(&mut cluster) {
        assert!(if from == 3 { count >= 28 } else { count <= 10 }, "{count} from {from}");
    }
}

#[test]
fn unfinalized_cluster_keeps_all_links_fast() {
    let mut cluster = Cluster::with_configured_nodes(InMemory, 4, pin_to_release_0_5);
    let counts = count_heartbeats(&mut cluster);
    assert!(counts.len() == 12 && counts.values().all(|count| *count >= 28), "{counts:?}");
    assert!(cluster.nodes.iter().all(|node| node.watched.len() == 3));
}

#[test]
fn primary_watches_the_members_of_its_vnode_only_while_it_is_busy() {
    let mut cluster = Cluster::with_nodes(6);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["a"])), produced(1));
    let primary = forwarding::primary(&mut cluster, "t");
    count_heartbeats(&mut cluster);
    assert!(cluster.nodes.iter().all(|node| node.watched.is_empty()));

    assert_eq!(cluster.call(0, produce("t", &["b"])), produced(1));
    cluster.advance(Duration::from_millis(300));
    let members = cluster.nodes[primary].node.ctx.meta.placement(FIRST_VNODE).to_vec();
    let others: SortedSet<NodeId> = members.into_iter().filter(|node| *node != id(primary)).collect();
    assert!((2..5).contains(&others.len()));
    assert_eq!(cluster.nodes[primary].watched, others);
}
