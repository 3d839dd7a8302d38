//! Where a consumer group's fetch starts, on any node.

use super::forwarding::primary;
use super::*;

fn group_fetch() -> Fetch {
    Fetch { group: name("g"), max: 1000, ..fetch("t") }
}

fn values(reply: Reply) -> Vec<String> {
    let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
    Page::decode(fetched).values
}

/// An acknowledged commit is honoured even by a node whose metadata does not have it yet.
#[test]
fn group_fetch_sees_a_commit_made_on_another_node() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster.wait_until("every node has the topic", |cluster| (0..3).all(|node| cluster.has_topic(node, "t")));
    assert_eq!(cluster.call(0, produce("t", &["a", "b", "c"])), produced(3));
    let primary = primary(&mut cluster, "t");
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let lagging = (0..3).find(|node| *node != primary && *node != leader).unwrap();
    let two = match cluster.call(leader, Request::Fetch(Fetch { max: 2, ..group_fetch() })) {
        Reply::Fetched(fetched) => fetched.cursor,
        reply => panic!("{reply:?}"),
    };
    cluster.isolate(lagging);
    cluster.deliver_all();
    assert_eq!(cluster.call(leader, commit("t", "g", &two)), Reply::DONE);
    cluster.reconnect_without_catching_up(lagging);
    let is_stale = cluster.nodes[lagging]
        .node
        .ctx
        .meta
        .vnodes()
        .all(|vnode| vnode.topics().all(|(topic, _)| vnode.groups_of(topic).next().is_none()));
    assert!(is_stale, "the node has not applied the commit");
    assert_eq!(values(cluster.call(lagging, Request::Fetch(group_fetch()))), ["c"]);
}

#[test]
fn isolated_node_does_not_tell_a_group_that_the_topic_is_empty() {
    let mut cluster = Cluster::with_nodes(3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    cluster.wait_until("every node has the topic", |cluster| (0..3).all(|node| cluster.has_topic(node, "t")));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let isolated = (leader + 1) % 3;
    cluster.isolate(isolated);
    cluster.deliver_all();
    assert_eq!(cluster.call(isolated, Request::Fetch(group_fetch())), failed(Reason::Unavailable));
}
