//! The cluster's limits on topics and ranges.

use wire::Request as R;

use super::*;
use crate::tests::fixed_writes::grow;
use crate::tests::topic_kinds::create_fixed;

const USER: Permissions = Permissions { admin: false, produce: true, consume: true };

fn elastic(topic: &str, ranges: u32) -> Request {
    let topic = Some(topic.to_owned().into());
    R::CreateTopicWith { topic, keyspace_bits: 0, ranges, settings: Default::default() }.into()
}

/// Has room for 8 ranges per topic.
fn limited(nodes: usize, topics: usize) -> Cluster {
    let mut cluster = Cluster::with_nodes(nodes);
    for broker in &mut cluster.nodes {
        broker.node.ctx.rt.config.budget.topics = topics;
    }
    cluster
}

/// Sends a creation of 30 ranges to each of `nodes` at once, and counts those that succeed.
fn race(cluster: &mut Cluster, nodes: &[usize]) -> usize {
    let mut sent = Vec::new();
    for (number, &node) in nodes.iter().enumerate() {
        sent.push((node, cluster.nodes[node].send(elastic(&format!("t{number}"), 30))));
    }
    let replies = Vec::from_iter(sent.into_iter().map(|(node, id)| cluster.await_reply(node, id)));
    assert!(
        replies.iter().all(|reply| [Reply::DONE, failed(Reason::RangeLimit)].contains(reply)),
        "{replies:?}"
    );
    replies.iter().filter(|reply| **reply == Reply::DONE).count()
}

#[test]
fn greedy_user_is_refused_and_the_trash_stays() {
    for (ranges, deletes, fitting, reason) in [
        (16, false, 3, Reason::RangeLimit),
        (16, true, 3, Reason::RangeLimit),
        (1, true, 7, Reason::TooManyTopics),
    ] {
        let broker = &mut TestBroker::new_on(InMemory, |config| {
            config.budget.topics = 8;
            config.set_period("trash.retention.ms", Duration::from_secs(3600));
        });
        assert_eq!(broker.call_as(USER, create("t")), Reply::DONE);
        assert_eq!(broker.call(R::DeleteTopic { topic: name("t") }), Reply::DONE);
        let grant = wire::request::Acl {
            username: Some(user_with(USER).into()),
            operation: name("manage"),
            pattern: name("app.*"),
        };
        assert_eq!(broker.call(R::GrantAcl(grant)), Reply::DONE);
        for number in 0..8 {
            let topic = format!("app.{number}");
            let expected = if number < fitting { Reply::DONE } else { failed(reason) };
            assert_eq!(broker.call_as(USER, elastic(&topic, ranges)), expected);
            if deletes {
                broker.call_as(USER, R::DeleteTopic { topic: Some(topic.into()) }.into());
            }
            broker.advance(Duration::from_secs(2));
        }
        assert_eq!(broker.call(R::UndeleteTopic { topic: name("t"), id: None, force: false }), Reply::DONE);
    }
}

#[test]
fn full_cluster_refuses_each_kind_of_growth_until_a_purge() {
    let cluster = &mut limited(3, 8);
    for request in [create_fixed(2), create("one"), elastic("rest", 61)] {
        assert_eq!(cluster.call(0, request), Reply::DONE);
    }
    let requests: [Request; 5] = [
        R::AddPartitions { topic: name("t"), total: 3, dry_run: true, assignments: Vec::new() }.into(),
        grow(3),
        create("new"),
        R::CreateFixedTopic {
            topic: name("fixed"),
            partitions: 1,
            settings: Default::default(),
            dry_run: false,
            assignments: Vec::new(),
        }
        .into(),
        R::SplitRange { topic: name("one"), range: 0 }.into(),
    ];
    for request in &requests {
        assert_eq!(cluster.call(1, request.clone()), failed(Reason::RangeLimit), "{request:?}");
    }
    assert_eq!(cluster.call(1, create("one")), failed(Reason::AlreadyExists));

    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let ctx = &mut cluster.nodes[leader].node.ctx;
    let range =
        types::RangeId { topic: ctx.meta.topic(&Bytes::from("one")).unwrap(), seq: types::RangeSeq(0) };
    ctx.propose_as_leader(&Command::SplitByLoad { range }, crate::runtime::tags::Proposal::Ignore);
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.nodes[leader].node.ctx.meta.vnode_state(FIRST_VNODE).footprint().ranges, 64);

    assert_eq!(cluster.call(2, R::PurgeTopic { topic: name("rest"), id: None, force: false }), Reply::DONE);
    for request in requests {
        assert!(matches!(cluster.call(1, request), Reply::Ok(_)));
    }
}

#[test]
fn concurrent_requests_through_all_nodes_share_the_room() {
    assert_eq!(race(&mut limited(3, 8), &[0, 1, 2, 0, 1, 2]), 2);
}

#[test]
fn vnodes_share_the_room_also_on_nodes_that_are_not_their_members() {
    let cluster = &mut limited(5, 8);
    cluster.reshard(4);
    cluster.advance(Duration::from_secs(5));
    assert_eq!(race(cluster, &[0; 8]), 2);
    for number in 0..10 {
        assert_eq!(
            cluster.call(number % 5, elastic(&format!("late{number}"), 30)),
            failed(Reason::RangeLimit)
        );
    }
}

#[test]
fn concurrent_requests_through_all_nodes_and_vnodes_share_the_room() {
    let cluster = &mut limited(5, 8);
    cluster.reshard(4);
    cluster.advance(Duration::from_secs(5));
    assert_eq!(race(cluster, &[0, 1, 2, 3, 4, 0, 1, 2, 3, 4]), 2);
}

/// Fails the node's requests for a turn until it replies.
fn call_without_turn(cluster: &mut Cluster, node: usize, request: Request) -> Reply {
    cluster.hold(|_, _, message| matches!(message, peer::Message::Job { leader_of: Some(group), .. } if *group == CLUSTER));
    let request = cluster.nodes[node].send(request);
    for _ in 0..600 {
        cluster.advance(Duration::from_millis(100));
        for (from, action) in std::mem::take(&mut cluster.held) {
            if let Action::SendRequest { to, rpc, .. } = action {
                cluster.in_flight.push_back((from, to, PeerEvent::RpcFailed { rpc }));
            }
        }
        if let Some(reply) = cluster.nodes[node].reply(request) {
            cluster.hold = None;
            return reply;
        }
    }
    panic!("no reply");
}

#[test]
fn node_that_gets_no_turn_uses_only_its_share_of_the_room() {
    let cluster = &mut limited(3, 8);
    cluster.advance(Duration::from_secs(5));
    let node = (cluster.leader(CLUSTER).unwrap() + 1) % 3;
    assert_eq!(call_without_turn(cluster, node, elastic("large", 30)), failed(Reason::Unavailable));
    assert_eq!(call_without_turn(cluster, node, elastic("small", 20)), Reply::DONE);
    assert_eq!(cluster.call(node, elastic("large", 30)), Reply::DONE);
}

#[test]
fn one_user_cannot_take_all_ranges() {
    let broker = &mut TestBroker::new_on(InMemory, |config| config.budget.topics = 128);
    let other = Permissions { consume: false, ..USER };
    for user in [USER, other] {
        // The first request creates the user.
        broker.call_as(user, Request::Fetch(fetch("t")));
        let grant = wire::request::Acl {
            username: Some(user_with(user).into()),
            operation: name("manage"),
            pattern: name("t*"),
        };
        assert_eq!(broker.call(R::GrantAcl(grant)), Reply::DONE);
    }
    let mut created = 0;
    for number in 0..16 {
        created += usize::from(broker.call_as(USER, elastic(&format!("t{number}"), 64)) == Reply::DONE);
    }
    assert_eq!(created * 64, 768 + 128, "three quarters of the limit, and one ration");
    assert_eq!(broker.node.gauges().table_refusals[crate::budget::Table::Ranges as usize], 2);
    assert_eq!(broker.call_as(other, elastic("t-other", 64)), Reply::DONE);
}
