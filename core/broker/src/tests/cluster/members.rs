//! Consumer groups whose members connect to different nodes, under member, node and coordinator failures.

use wire::request::NodeChange;

use super::*;

/// Three nodes with a topic `t` of four ranges.
pub(super) fn cluster_with_four_ranges(backend: Backend) -> Cluster {
    let mut cluster = Cluster::with_nodes_on(backend, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    for range in 0..3 {
        assert!(matches!(cluster.call(0, split(range)), Reply::Ok(Payload::Split { .. })));
    }
    cluster.wait_until("every node has all ranges", |cluster| (0..3).all(|node| ranges(cluster, node) == 4));
    // Wait for leadership to stabilize.
    cluster.advance(Duration::from_secs(15));
    cluster
}

/// The group coordinator: the leader of the topic's vnode.
pub(super) fn coordinator(cluster: &Cluster) -> usize {
    cluster.leader(topic_vnode(cluster)).unwrap()
}

fn topic_vnode(cluster: &Cluster) -> types::VnodeId {
    cluster.nodes[0].node.ctx.meta.vnode_for_name(&TopicName::new(b"t").unwrap())
}

/// The number of active ranges of `t` in `node`'s metadata.
fn ranges(cluster: &Cluster, node: usize) -> usize {
    let meta = &cluster.nodes[node].node.ctx.meta;
    let name = TopicName::new(b"t").unwrap();
    let Some((topic, _)) = meta.topic_by_name(&name) else { return 0 };
    meta.state_for(topic).leaf_ranges_of(topic).count()
}

pub(super) fn as_member(member_id: &'static str) -> Fetch {
    Fetch { group: name("g"), member: name(member_id), max: 1000, ..fetch("t") }
}

pub(super) fn produce_numbered(cluster: &mut Cluster, node: usize, numbers: std::ops::Range<usize>) {
    let keys: Vec<(String, String)> = numbers.map(|n| (format!("k{n}"), n.to_string())).collect();
    let records: Vec<(&str, &str)> = keys.iter().map(|(key, value)| (&**key, &**value)).collect();
    let count = u32::try_from(records.len()).unwrap();
    assert_eq!(cluster.call(node, produce_keyed("t", &records)), produced(count));
}

/// Fetches a page, retrying like a client while there is no coordinator.
pub(super) fn fetch_page(cluster: &mut Cluster, node: usize, request: &Fetch) -> Page {
    for _ in 0..100 {
        match cluster.call(node, Request::Fetch(request.clone())) {
            Reply::Fetched(fetched) => return Page::decode(fetched),
            Reply::Failed(Reason::NotOwner | Reason::Unavailable) => {
                cluster.advance(Duration::from_millis(200));
            }
            reply => panic!("{reply:?}"),
        }
    }
    panic!("no coordinator became available");
}

pub(super) fn commit_cursor(cluster: &mut Cluster, node: usize, cursor: &Bytes) {
    for _ in 0..100 {
        match cluster.call(node, commit("t", "g", cursor)) {
            Reply::DONE => return,
            Reply::Failed(Reason::NotOwner | Reason::Unavailable | Reason::Timeout) => {
                cluster.advance(Duration::from_millis(200));
            }
            reply => panic!("{reply:?}"),
        }
    }
    panic!("the commit never succeeded");
}

/// Joins each `(node, member)` and waits for the assignments to propagate.
pub(super) fn join(cluster: &mut Cluster, members: &[(usize, &'static str)]) {
    for (node, member_id) in members {
        fetch_page(cluster, *node, &as_member(member_id));
    }
    wait_for_rebalance(cluster);
}

fn wait_for_rebalance(cluster: &mut Cluster) {
    cluster.advance(Duration::from_millis(500));
}

/// The sorted records that each of two members receives, without committing.
fn peek(cluster: &mut Cluster, [one, other]: [(usize, &'static str); 2]) -> [Vec<usize>; 2] {
    [one, other].map(|(node, member_id)| numbers(&[fetch_page(cluster, node, &as_member(member_id))]))
}

pub(super) fn numbers(pages: &[Page]) -> Vec<usize> {
    let values = pages.iter().flat_map(|page| &page.values);
    let mut numbers: Vec<usize> = values.map(|value| value.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

/// Each member fetches one page and commits it.
pub(super) fn consume_round(cluster: &mut Cluster, members: &[(usize, &'static str)]) -> Vec<Page> {
    let read = members.iter().map(|(node, member_id)| {
        let page = fetch_page(cluster, *node, &as_member(member_id));
        commit_cursor(cluster, *node, &page.cursor);
        page
    });
    read.collect()
}

pub(super) const MEMBERS: [(usize, &str); 6] = [(0, "a"), (1, "b"), (2, "c"), (0, "d"), (1, "e"), (2, "f")];

#[test]
fn members_on_three_nodes_receive_disjoint_records() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    join(&mut cluster, &MEMBERS);
    for turn in 0..3 {
        produce_numbered(&mut cluster, turn, turn * 60..turn * 60 + 60);
        let pages = consume_round(&mut cluster, &MEMBERS);
        assert_eq!(
            numbers(&pages),
            (turn * 60..turn * 60 + 60).collect::<Vec<_>>(),
            "each record exactly once"
        );
        assert!(
            pages.iter().filter(|page| !page.values.is_empty()).count() >= 2,
            "several members receive records"
        );
        // Committed records are not redelivered on any node.
        assert_eq!(numbers(&consume_round(&mut cluster, &MEMBERS)), [0; 0]);
    }
    let leader = coordinator(&cluster);
    let coordinated = |node: usize| cluster.nodes[node].node.gauges().groups;
    assert_eq!(
        [0, 1, 2].map(coordinated),
        [0, 1, 2].map(|node| if node == leader { (1, 6) } else { (0, 0) })
    );
}

#[test]
fn any_node_can_describe_the_group() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    join(&mut cluster, &MEMBERS);
    produce_numbered(&mut cluster, 0, 0..9);
    for node in 0..3 {
        let describe = Request::Wire(wire::Request::DescribeGroup { topic: name("t"), group: name("g") });
        let Reply::Ok(Payload::Group(info)) = cluster.call(node, describe) else { panic!("no group") };
        let names: Vec<&[u8]> = info.members.iter().map(|member| &member.name[..]).collect();
        assert_eq!(names, [b"a", b"b", b"c", b"d", b"e", b"f"]);
        assert_eq!(info.members.iter().map(|member| member.ranges).sum::<u32>(), 4);
    }
}

#[test]
fn long_polls_take_over_from_a_member_that_leaves_remotely() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    join(&mut cluster, &[(0, "a"), (1, "b"), (2, "c")]);
    produce_numbered(&mut cluster, 0, 0..90);
    let mut read = Vec::new();
    read.extend(consume_round(&mut cluster, &[(0, "a"), (2, "c")]));
    let waiting: Vec<_> = [(0, "a"), (2, "c")]
        .map(|(node, member_id)| {
            let request = Fetch { wait_ms: 20_000, ..as_member(member_id) };
            (node, cluster.nodes[node].send(Request::Fetch(request)))
        })
        .into();
    cluster.deliver_all();
    wait_for_rebalance(&mut cluster);
    // Leave through a node that the member never used.
    assert_eq!(cluster.call(2, leave("b")), Reply::DONE);
    wait_for_rebalance(&mut cluster);
    for (node, id) in waiting {
        if let Some(Reply::Fetched(fetched)) = cluster.nodes[node].reply(id) {
            read.push(Page::decode(fetched));
        }
    }
    assert_eq!(numbers(&read), (0..90).collect::<Vec<_>>());
}

#[test]
fn stale_assignment_does_not_commit_reassigned_ranges() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    join(&mut cluster, &[(1, "a")]);
    produce_numbered(&mut cluster, 0, 0..100);
    let everything = fetch_page(&mut cluster, 1, &as_member("a"));
    assert_eq!(everything.values.len(), 100);
    join(&mut cluster, &[(2, "b"), (0, "c")]);
    // Polling again releases the ranges without a commit.
    join(&mut cluster, &[(1, "a")]);
    let reassigned = peek(&mut cluster, [(2, "b"), (0, "c")]);
    assert!(reassigned.iter().map(Vec::len).sum::<usize>() > 0);
    // Commit the stale cursor through each node.
    for node in 0..3 {
        commit_cursor(&mut cluster, node, &everything.cursor);
        assert_eq!(
            fetch_page(&mut cluster, 1, &as_member("a")).values,
            [""; 0],
            "ranges that a kept are committed"
        );
        assert_eq!(
            peek(&mut cluster, [(2, "b"), (0, "c")]),
            reassigned,
            "reassigned ranges are not committed"
        );
    }
}

#[test]
fn ranges_of_members_on_a_lost_node_are_reassigned() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let leader = coordinator(&cluster);
    let isolated = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    join(&mut cluster, &[(leader, "a"), (isolated, "b"), (isolated, "c"), (other, "d")]);
    produce_numbered(&mut cluster, leader, 0..80);
    cluster.isolate(isolated);
    let survivors = [(leader, "a"), (other, "d")];
    let mut read = Vec::new();
    for _ in 0..25 {
        read.extend(consume_round(&mut cluster, &survivors));
        cluster.advance(Duration::from_secs(2));
    }
    assert_eq!(numbers(&read), (0..80).collect::<Vec<_>>(), "each record exactly once");
    // The isolated node must not serve from its stale assignments, even while its permissions are valid.
    cluster.nodes[isolated].node.ctx.rt.config.permissions_age_max = Duration::from_secs(100);
    let reply = cluster.call(isolated, Request::Fetch(as_member("b")));
    assert_eq!(reply, Reply::Failed(Reason::NotOwner));
    assert_eq!(cluster.call(isolated, leave("b")), Reply::DONE);
}

#[test]
fn members_survive_a_coordinator_restart() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let leader = coordinator(&cluster);
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let survivors = [(others[0], "a"), (others[1], "b"), (others[0], "d"), (others[1], "e")];
    join(&mut cluster, &survivors);
    produce_numbered(&mut cluster, others[0], 0..60);
    let before = fetch_page(&mut cluster, others[0], &as_member("a"));
    cluster.restart(leader);
    let mut read = consume_round(&mut cluster, &survivors);
    for _ in 0..10 {
        read.extend(consume_round(&mut cluster, &survivors));
        cluster.advance(Duration::from_secs(1));
    }
    let mut all = numbers(&read);
    all.dedup();
    assert_eq!(all, (0..60).collect::<Vec<_>>(), "nothing is lost");
    // Commit a cursor that was valid under the previous coordinator.
    commit_cursor(&mut cluster, others[0], &before.cursor);
    assert_eq!(
        numbers(&consume_round(&mut cluster, &survivors)),
        [0; 0],
        "the stale cursor does not rewind the group"
    );
    produce_numbered(&mut cluster, others[1], 60..120);
    assert_eq!(
        numbers(&consume_round(&mut cluster, &survivors)),
        (60..120).collect::<Vec<_>>(),
        "each record exactly once again"
    );
}

/// The first member to reach a new coordinator must not get every range. Existing members keep their
/// assignments, so nothing is read twice, and new members wait briefly.
#[test]
fn new_coordinator_delays_the_first_rebalance() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    let leader = coordinator(&cluster);
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let survivors = [(others[0], "a"), (others[1], "b"), (others[0], "d"), (others[1], "e")];
    join(&mut cluster, &survivors);
    cluster.isolate(leader);
    cluster.wait_until("another node leads", |cluster| {
        others.iter().any(|node| cluster.nodes[*node].node.ctx.raft.leads(topic_vnode(cluster)))
    });
    produce_numbered(&mut cluster, others[0], 0..120);
    // A new member reaches the coordinator first.
    let request_id = cluster.nodes[others[0]].send(Request::Fetch(as_member("new")));
    cluster.deliver_all();
    assert_eq!(cluster.nodes[others[0]].reply(request_id), None, "the new member waits");
    let mut read = Vec::new();
    for _ in 0..40 {
        for (node, member_id) in survivors {
            let page = fetch_page(&mut cluster, node, &as_member(member_id));
            commit_cursor(&mut cluster, node, &page.cursor);
            read.push(page);
        }
        cluster.advance(Duration::from_millis(100));
    }
    let reply = cluster.nodes[others[0]].reply(request_id);
    let Some(Reply::Fetched(fetched)) = reply else { panic!("{reply:?}") };
    read.push(Page::decode(fetched));
    for _ in 0..3 {
        read.extend(consume_round(&mut cluster, &survivors));
        read.extend(consume_round(&mut cluster, &[(others[0], "new")]));
    }
    assert_eq!(numbers(&read), (0..120).collect::<Vec<_>>(), "each record exactly once");
}

#[test]
fn deposed_coordinator_forwards_to_the_new_one() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    join(&mut cluster, &MEMBERS);
    for turn in 0..3 {
        let leader = coordinator(&cluster);
        cluster.isolate(leader);
        cluster.wait_until("another node leads", |cluster| {
            (0..3).any(|node| node != leader && cluster.nodes[node].node.ctx.raft.leads(topic_vnode(cluster)))
        });
        cluster.reconnect(leader);
        cluster.wait_until("exactly one node leads", |cluster| {
            (0..3).filter(|node| cluster.nodes[*node].node.ctx.raft.leads(topic_vnode(cluster))).count() == 1
        });
        cluster.advance(Duration::from_secs(8));
        produce_numbered(&mut cluster, turn, turn * 50..turn * 50 + 50);
        let read = consume_round(&mut cluster, &MEMBERS);
        assert_eq!(numbers(&read), (turn * 50..turn * 50 + 50).collect::<Vec<_>>(), "turn {turn}");
    }
}

#[test]
fn members_keep_their_positions_across_splits_and_merges() {
    let mut cluster = cluster_with_four_ranges(InMemory);
    join(&mut cluster, &MEMBERS);
    let mut read = Vec::new();
    let mut halves = None;
    for turn in 0..12 {
        produce_numbered(&mut cluster, turn % 3, turn * 20..turn * 20 + 20);
        halves = match halves {
            None => match cluster.call(turn % 3, split(3)) {
                Reply::Ok(Payload::Split { left, right }) => Some((left, right)),
                reply => panic!("{reply:?}"),
            },
            Some((left, right)) => match cluster.call(turn % 3, merge(left, right)) {
                Reply::Ok(Payload::Merged(child)) => match cluster.call((turn + 1) % 3, split(child)) {
                    Reply::Ok(Payload::Split { left, right }) => Some((left, right)),
                    reply => panic!("{reply:?}"),
                },
                reply => panic!("{reply:?}"),
            },
        };
        read.extend(consume_round(&mut cluster, &MEMBERS));
    }
    for _ in 0..20 {
        wait_for_rebalance(&mut cluster);
        read.extend(consume_round(&mut cluster, &MEMBERS));
    }
    let mut all = numbers(&read);
    all.dedup();
    assert_eq!(all, (0..240).collect::<Vec<_>>(), "nothing is lost");
}

#[test]
fn group_is_limited_to_a_thousand_members() {
    let mut cluster = cluster_with_four_ranges(OnDisk);
    let names: Vec<&'static str> = (0..1000).map(|n| &*Box::leak(format!("m{n}").into_boxed_str())).collect();
    let requests: Vec<_> = (0..)
        .zip(&names)
        .map(|(n, member_id)| (n % 3, cluster.nodes[n % 3].send(Request::Fetch(as_member(member_id)))))
        .collect();
    cluster.advance(Duration::from_secs(2));
    for (node, id) in requests {
        assert!(matches!(cluster.nodes[node].reply(id), Some(Reply::Fetched(_))));
    }
    let leader = coordinator(&cluster);
    assert_eq!(cluster.nodes[leader].node.gauges().groups, (1, 1000));
    for node in 0..3 {
        let one_more = cluster.call(node, Request::Fetch(as_member("one-more")));
        assert_eq!(one_more, Reply::Failed(Reason::Overloaded));
    }
    produce_numbered(&mut cluster, 0, 0..40);
    let members: Vec<(usize, &'static str)> =
        (0..).zip(names).map(|(n, member_id)| (n % 3, member_id)).collect();
    let pages: Vec<Page> = members
        .iter()
        .map(|(node, member_id)| fetch_page(&mut cluster, *node, &as_member(member_id)))
        .collect();
    assert_eq!(numbers(&pages), (0..40).collect::<Vec<_>>());
    // Silent members expire.
    cluster.advance(Duration::from_secs(80));
    assert_eq!(cluster.nodes[leader].node.gauges().groups, (0, 0));
}

#[test]
fn removed_node_does_not_act_as_coordinator() {
    let mut cluster = Cluster::with_nodes(2);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    assert!(matches!(cluster.call(0, split(0)), Reply::Ok(Payload::Split { .. })));
    cluster.call(0, operator::change_node(1, NodeChange::Shrink, false));
    cluster.advance(Duration::from_secs(10));
    let removed = cluster.call(0, operator::change_node(1, NodeChange::Remove, false));
    assert!(matches!(removed, Reply::Ok(Payload::NodeChanged(_))), "{removed:?}");
    cluster.wait_until("the removed node applies its removal", |cluster| {
        cluster.nodes[1].node.ctx.meta.cluster().nodes().map(|(node, _)| node).eq([id(0)])
    });
    // The removed node keeps forwarding to the remaining one, which is the coordinator.
    fetch_page(&mut cluster, 0, &as_member("a"));
    fetch_page(&mut cluster, 1, &as_member("b"));
    wait_for_rebalance(&mut cluster);
    assert_eq!([0, 1].map(|node| cluster.nodes[node].node.gauges().groups), [(1, 2), (0, 0)]);
}
