//! A node that may lack acknowledged records never reports the end of a topic.

use super::*;

const UNAVAILABLE: Reply = Reply::Failed(Reason::Unavailable);

/// Returns a cluster whose topic has one record, and a fetch from behind that record.
pub(super) fn read_to_the_end(backend: Backend, nodes: usize) -> (Cluster, Fetch) {
    let mut cluster = Cluster::with_nodes_on(backend, nodes);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert_eq!(cluster.call(0, produce("t", &["old"])), produced(1));
    let Reply::Fetched(fetched) = cluster.call(0, Request::Fetch(fetch("t"))) else { panic!() };
    let cursor = Some(fetched.cursor);
    let commit = Commit { topic: name("t"), group: name("g"), cursor: cursor.clone() };
    assert!(!matches!(cluster.call(0, wire::Request::Commit(commit)), Reply::Failed(_)));
    (cluster, Fetch { cursor, ..fetch("t") })
}

fn values(reply: Reply) -> Vec<String> {
    let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
    Page::decode(fetched).values
}

#[test]
fn cut_off_node_reports_no_end_whether_or_not_it_has_noticed() {
    for (node, has_noticed) in (0..3).flat_map(|node| [(node, false), (node, true)]) {
        let (mut cluster, at_end) = read_to_the_end(OnDisk, 3);
        assert!(values(cluster.call(node, Request::Fetch(at_end.clone()))).is_empty());
        cluster.isolate(node);
        cluster.in_flight.retain(|(to, ..)| has_noticed || *to != node);
        cluster.deliver_all();
        assert_eq!(cluster.call((node + 1) % 3, produce("t", &["new"])), produced(1));
        let requests = [
            Request::Fetch(at_end.clone()),
            Request::Fetch(Fetch { wait_ms: 100, ..at_end.clone() }),
            Request::Fetch(Fetch { group: name("g"), ..fetch("t") }),
            Request::Fetch(Fetch { group: name("g"), member: name("m"), ..fetch("t") }),
            Request::Wire(wire::Request::SeekTime { topic: name("t"), at_ms: u64::MAX }),
            Request::Wire(wire::Request::SeekTime { topic: name("t"), at_ms: u64::MAX - 1 }),
        ];
        let ids = requests.map(|request| cluster.nodes[node].send(request));
        cluster.advance(Duration::from_secs(if has_noticed { 7 } else { 20 }));
        let replies = ids.map(|id| cluster.nodes[node].reply(id));
        // The member's fetch can also fail earlier, for lack of a coordinator.
        let errors = [Some(UNAVAILABLE), Some(failed(Reason::NotOwner))];
        assert!(replies.iter().all(|reply| errors.contains(reply)), "{node} {has_noticed}: {replies:?}");
        cluster.reconnect(node);
        cluster.deliver_all();
        assert_eq!(values(cluster.call(node, Request::Fetch(Fetch { wait_ms: 5000, ..at_end }))), ["new"]);
    }
}

#[test]
fn idle_readers_fail_on_the_minority_side_only() {
    for (nodes, member) in [(3, 0), (3, 1), (3, 2), (5, 0)] {
        let (mut cluster, at_end) = read_to_the_end(OnDisk, nodes);
        let outsider = cluster.nodes.iter().rposition(|it| !it.node.ctx.raft.hosts_group(FIRST_VNODE));
        let minority: Vec<usize> = outsider.into_iter().chain([member]).collect();
        let start = |broker: &mut TestBroker| {
            let consumer = Membership { topic: name("t"), group: name("g"), member: None };
            let stream = broker.send(Request::OpenStream(subscription(consumer, 10, 10)));
            (stream, broker.send(Request::Fetch(Fetch { wait_ms: 30_000, ..at_end.clone() })))
        };
        let readers: Vec<_> = cluster.nodes.iter_mut().map(start).collect();
        cluster.advance(Duration::from_secs(1));
        for other in (0..nodes).filter(|node| !minority.contains(node)) {
            minority.iter().for_each(|node| cluster.disconnect(*node, other));
        }
        cluster.advance(Duration::from_secs(5));
        for (node, (stream, poll)) in readers.into_iter().enumerate() {
            let is_cut_off = minority.contains(&node);
            let broker = &mut cluster.nodes[node];
            assert_eq!(broker.reply(poll), is_cut_off.then_some(UNAVAILABLE), "{node} of {minority:?}");
            assert_eq!(broker.ended_streams.pop(), is_cut_off.then_some((stream, Reason::Unavailable)));
        }
    }
}

#[test]
fn records_that_only_the_followers_have_fsynced_are_awaited() {
    for node in 0..3 {
        let (mut cluster, at_end) = read_to_the_end(OnDisk, 3);
        let primary = forwarding::primary(&mut cluster, "t");
        cluster.nodes[primary].log.stalled = true;
        assert_eq!(cluster.call(primary, produce("t", &["new"])), produced(1));
        let id = cluster.nodes[node].send(Request::Fetch(at_end));
        cluster.advance(Duration::from_millis(100));
        cluster.nodes[primary].log.stalled = false;
        cluster.deliver_all();
        assert_eq!(values(cluster.nodes[node].reply(id).unwrap()), ["new"]);
    }
}
