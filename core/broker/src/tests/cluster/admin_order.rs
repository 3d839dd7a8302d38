//! Requests and logins that follow an acknowledged admin operation, on a node that has not applied it.

use peer::Message;
use types::acl::Filter;
use wire::Request as R;
use wire::request::{Acl, Commit, Depth, ResetGroup, Subject};

use super::members::fetch_page;
use super::races::carries_entries;
use super::regressions::SECOND;
use super::*;
use crate::{Credentials, Login};

/// Returns a cluster, its leader and a node that is a Raft member among 3 nodes, but not among 4.
fn cluster_of(count: usize) -> (Cluster, usize, usize) {
    let mut cluster = Cluster::with_nodes(count);
    cluster.advance(SECOND);
    cluster.use_topics(&["t"]);
    let leaders = [FIRST_VNODE, CLUSTER].map(|group| cluster.leader(group).unwrap());
    let followers = (0..count).filter(|node| !leaders.contains(node));
    let other = followers.min_by_key(|node| cluster.nodes[*node].node.ctx.raft.hosts_group(FIRST_VNODE));
    (cluster, leaders[0], other.unwrap())
}

pub(super) fn is_update(message: &Message) -> bool {
    carries_entries(message) || matches!(message, Message::FollowReply(_))
}

pub(super) fn lag(cluster: &mut Cluster, node: usize) {
    cluster.hold(move |_, to, message| to == node && is_update(message));
}

/// Every operation on topic "t" that leaves it usable.
fn topic_requests() -> Vec<Request> {
    let t = || name("t");
    let g = || name("g");
    let reset = ResetGroup {
        topic: t(),
        group: g(),
        cursor: None,
        source_group: name("h"),
        force: false,
        dry_run: true,
    };
    let stream = subscription(member("g", "m"), 0, 0);
    let operations = [
        R::NewProducer { topic: t() },
        R::Routes { topic: t() },
        R::DescribeTopic { topic: t(), from_range: 0, max: 0 },
        R::DescribeLayout { topic: t() },
        R::DescribeSetup { topic: t() },
        R::MakeElastic { topic: t() },
        R::AutoAssign { topic: t() },
        R::PinTopic { topic: t(), pinned: false },
        R::AddPartitions { topic: t(), total: 2, dry_run: true, assignments: Vec::new() },
        R::ForceSplitRange { topic: t(), range: 7 },
        R::ListSegments { topic: t(), from_range: 0, from_segment: 0, max: 0, depth: Depth::Metadata },
        R::SeekTime { topic: t(), at_ms: 0 },
        R::Commit(Commit { topic: t(), group: g(), cursor: None }),
        R::ListGroups { topic: t(), after: None, max: 0 },
        R::DescribeGroup { topic: t(), group: g() },
        R::GroupLag { topic: t(), group: g(), from_range: 0, max: 0 },
        R::NextRecords { topic: t(), group: g(), ranges: Vec::new(), from_range: 0 },
        R::SkipRecord { topic: t(), group: g(), id: None },
        R::CreateGroup(reset.clone()),
        R::ResetGroup(reset),
        R::DeleteGroup { topic: t(), group: g(), force: false },
        R::EvictMember { topic: t(), group: g(), member: name("absent") },
        R::GetPolicy { topic: t() },
        R::BindTopicPolicy { topic: t(), name: None },
        R::Explain(Subject::Range { topic: t(), range: 0 }),
        R::Explain(Subject::Group { topic: t(), group: g() }),
    ];
    let others = [
        create("t"),
        Request::CheckProduce { topic: t(), is_kafka: false },
        produce("t", &["a"]),
        Request::Fetch(fetch("t")),
        Request::Fetch(Fetch { group: g(), ..fetch("t") }),
        leave("m"),
        Request::OpenStream(stream),
        split(7),
        merge(7, 8),
    ];
    operations.into_iter().map(Request::Wire).chain(others).collect()
}

fn grant(operation: &'static str, pattern: &'static str) -> R {
    let username = Some(user_with(NO_PERMISSIONS).into());
    R::GrantAcl(Acl { username, operation: name(operation), pattern: name(pattern) })
}

#[test]
fn every_operation_finds_a_new_topic() {
    for count in [3, 4] {
        let (mut cluster, leader, node) = cluster_of(count);
        lag(&mut cluster, node);
        assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
        assert!(!cluster.has_topic(node, "t"));
        let mut ids = Vec::new();
        // Separate connections, so that no request merely waits behind another.
        for (number, request) in (100..).zip(topic_requests()) {
            let id = RequestId { connection: ConnectionId(number), number };
            let session =
                cluster.nodes[node].session(&user_with(Permissions { admin: true, ..NO_PERMISSIONS }));
            ids.push((id, format!("{request:?}")));
            cluster.nodes[node].step(Event::Request { id, session, request });
        }
        cluster.deliver_all();
        cluster.release();
        for (id, shown) in ids {
            let reply = cluster.await_reply(node, id);
            assert!(
                !matches!(reply, Reply::Failed(Reason::NoSuchTopic | Reason::Unavailable)),
                "{shown}: {reply:?}"
            );
        }
    }
}

#[test]
fn first_produce_learns_the_routes_of_a_topic_that_its_node_lacks() {
    for count in [3, 4] {
        let (mut cluster, leader, node) = cluster_of(count);
        lag(&mut cluster, node);
        assert_eq!(cluster.call(leader, create("new")), Reply::DONE);
        let id = cluster.nodes[node].send(Request::CheckProduce { topic: name("new"), is_kafka: false });
        cluster.deliver_all();
        cluster.release();
        let reply = cluster.await_reply(node, id);
        assert!(matches!(&reply, Reply::Routes(routes) if routes.compression().is_some()), "{reply:?}");
    }
}

#[test]
fn append_is_forwarded_again_until_the_primary_has_the_topic() {
    let (mut cluster, leader, node) = cluster_of(3);
    lag(&mut cluster, node);
    let ids = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|topic| {
        assert_eq!(cluster.call(leader, create(topic)), Reply::DONE);
        cluster.nodes[leader].send(produce(topic, &["a"]))
    });
    cluster.deliver_all();
    use peer::message::primary::{Outcome, Refusal};
    let refused = [Outcome::NotStored(Refusal::NoSuchTopic)];
    assert!(cluster.rpc_log.iter().any(|it| matches!(it, Message::AppendReply(reply) if reply.0 == refused)));
    cluster.release();
    ids.into_iter().for_each(|id| assert_eq!(cluster.await_reply(leader, id), produced(1)));
}

#[test]
fn produce_does_not_overtake_one_that_waits_for_a_new_topic_or_grant() {
    let changes = [create("t"), grant("produce", "t").into()];
    for (count, last) in [(3, 0), (3, 1), (4, 0), (4, 1)] {
        let (mut cluster, leader, node) = cluster_of(count);
        assert_eq!(cluster.call(node, changes[1 - last].clone()), Reply::DONE);
        lag(&mut cluster, node);
        assert_eq!(cluster.call(leader, changes[last].clone()), Reply::DONE);
        let first = cluster.nodes[node].send_as(NO_PERMISSIONS, produce("t", &["first"]));
        // The change arrives, but the barrier does not end.
        cluster.release();
        cluster.hold(|_, _, message| matches!(message, Message::ReadIndexReply(_)));
        cluster.advance(SECOND / 2);
        let second = cluster.nodes[node].send_as(NO_PERMISSIONS, produce("t", &["second"]));
        cluster.deliver_all();
        assert_eq!(cluster.nodes[node].reply(first), None);
        cluster.release();
        assert_eq!([first, second].map(|id| cluster.await_reply(node, id)), [produced(1), produced(1)]);
        assert_eq!(fetch_page(&mut cluster, leader, &fetch("t")).values, ["first", "second"]);
    }
}

#[test]
fn lists_and_descriptions_show_new_topics_ranges_and_grants() {
    let (mut cluster, leader, node) = cluster_of(3);
    assert_eq!(cluster.call(node, create("t")), Reply::DONE);
    lag(&mut cluster, node);
    for change in [create("u"), split(0), grant("produce", "t").into()] {
        assert!(matches!(cluster.call(leader, change), Reply::Ok(_)));
    }
    let requests = [
        R::ListTopics { prefix: None, after: None, max: 0 },
        R::DescribeTopic { topic: name("t"), from_range: 0, max: 0 },
        R::ListAcls { username: Some(user_with(NO_PERMISSIONS).into()) },
    ];
    let ids = requests.clone().map(|request| cluster.nodes[node].send(request));
    let explain = cluster.nodes[node].send(R::Explain(Subject::Range { topic: name("t"), range: 2 }));
    cluster.release();
    assert_eq!(ids.map(|id| cluster.await_reply(node, id)), requests.map(|it| cluster.call(leader, it)));
    assert!(matches!(cluster.await_reply(node, explain), Reply::Ok(_)));
}

#[test]
fn node_that_is_cut_off_lists_the_rules_of_a_user_but_not_all() {
    let (mut cluster, _, node) = cluster_of(3);
    cluster.isolate(node);
    let list = |filter: Filter| R::ListRules { filter: Box::new(filter), after: None };
    assert!(matches!(cluster.call(node, list(Filter::of_user("ann"))), Reply::Ok(_)));
    assert_eq!(cluster.call(node, list(Filter::default())), failed(Reason::Unavailable));
}

#[test]
fn made_up_names_share_barriers_and_delay_no_other_topic() {
    let (mut cluster, _, node) = cluster_of(3);
    assert_eq!(cluster.call(node, create("t")), Reply::DONE);
    cluster.rpc_log.clear();
    cluster.hold(|_, _, message| matches!(message, Message::ReadIndexReply(_)));
    let routes = |number: u32| R::Routes { topic: Some(number.to_string().into()) };
    let ids: Vec<_> = (0..200).map(|number| cluster.nodes[node].send(routes(number))).collect();
    assert_eq!(cluster.call(node, produce("t", &["a"])), produced(1));
    cluster.release();
    ids.into_iter().for_each(|id| assert_eq!(cluster.await_reply(node, id), failed(Reason::NoSuchTopic)));
    let barrier = Message::ReadIndex { vnode: FIRST_VNODE };
    assert_eq!(cluster.rpc_log.iter().filter(|message| **message == barrier).count(), 2);
}

#[test]
fn refusal_that_cannot_be_confirmed_is_retriable() {
    for cut_off in [lag, Cluster::isolate] {
        let (mut cluster, leader, node) = cluster_of(3);
        cut_off(&mut cluster, node);
        assert_eq!(cluster.call(leader, create("t")), Reply::DONE);
        assert_eq!(cluster.call(leader, grant("produce", "t")), Reply::DONE);
        assert_eq!(cluster.call(node, produce("t", &["a"])), failed(Reason::Unavailable));
        assert_eq!(
            cluster.call_as(node, NO_PERMISSIONS, produce("t", &["a"])),
            failed(Reason::StalePermissions)
        );
    }
}

/// Otherwise a new grant would be overlooked, or a permitted request would fail on a node without a quorum.
#[test]
fn exactly_the_denied_requests_wait_for_new_permissions() {
    let mut broker = TestBroker::with_topic();
    let role = |role| R::SetRole { username: Some(user_with(NO_PERMISSIONS).into()), role: name(role) };
    let changes =
        [role("viewer"), role("operator"), grant("consume", "t"), grant("group", "h"), grant("group", "g")];
    for change in changes {
        assert_eq!(broker.call(change), Reply::DONE);
        for user in test_users() {
            let session = broker.session(&user.name);
            for request in topic_requests().into_iter().chain([Request::CheckAdmin]) {
                let waits =
                    crate::needs::lacks_access(&broker.node.ctx, &session, &request.needs()).is_some();
                let reply = broker.call_in_session(&session, request.clone());
                assert_eq!(
                    waits,
                    reply == failed(Reason::PermissionDenied),
                    "{session:?} {request:?}: {reply:?}"
                );
            }
            broker.step(Event::Disconnected(ConnectionId(1)));
        }
    }
}

fn create_ann() -> Request {
    let change = NewPassword::Create { username: "ann".into(), permissions: NO_PERMISSIONS };
    Request::SetPassword { change, hash: "$first$".into() }
}

/// Starts a login of "ann" by password, by certificate or JWT, and by a session that the node holds valid.
fn start_logins(broker: &mut TestBroker) -> [RequestId; 3] {
    let logins = [
        Login::Credentials { username: "ann".into(), address: "192.0.2.7".into() },
        Login::Proven { username: "ann".into() },
        Login::Resumed { username: "ann".into(), revision: broker.session("ann").revision },
    ];
    logins.map(|login| {
        broker.last_request += 1;
        let id = RequestId { connection: ConnectionId(1), number: broker.last_request };
        broker.step(Event::Login { id, login });
        id
    })
}

fn log_in(cluster: &mut Cluster, node: usize) -> [Reply; 3] {
    start_logins(&mut cluster.nodes[node]).map(|id| cluster.await_reply(node, id))
}

#[test]
fn login_sees_a_new_user_a_new_password_and_a_deletion() {
    for count in [3, 4] {
        let (mut cluster, leader, node) = cluster_of(count);
        let change = NewPassword::Change { username: "ann".into() };
        for (change, hash) in [
            (create_ann(), Some("$first$")),
            (Request::SetPassword { change, hash: "$second$".into() }, Some("$second$")),
            (R::DeleteUser { username: name("ann") }.into(), None),
        ] {
            lag(&mut cluster, node);
            assert_eq!(cluster.call(leader, change), Reply::DONE);
            let ids = start_logins(&mut cluster.nodes[node]);
            cluster.deliver_all();
            cluster.release();
            let [password, proven, resumed] = ids.map(|id| cluster.await_reply(node, id));
            assert!(matches!(password, Reply::Credentials(it) if it.is_fresh && it.hash.as_deref() == hash));
            assert_eq!(matches!(proven, Reply::Authenticated(_)), hash.is_some());
            assert_eq!(resumed, failed(Reason::InvalidCredentials));
        }
    }
}

#[test]
fn node_refuses_logins_30_seconds_after_it_last_confirmed_its_users() {
    for (count, is_isolated) in [(3, true), (4, false)] {
        let (mut cluster, leader, _) = cluster_of(count);
        let raft = |node: &usize| &cluster.nodes[*node].node.ctx.raft;
        let followers = (0..count).filter(|node| *node != leader && !raft(node).leads(CLUSTER));
        let node = followers.min_by_key(|node| raft(node).hosts_group(CLUSTER)).unwrap();
        assert_eq!(cluster.call(leader, create_ann()), Reply::DONE);
        // An idle node stays confirmed.
        cluster.advance(35 * SECOND);

        if is_isolated {
            cluster.isolate(node)
        } else {
            lag(&mut cluster, node)
        }
        assert_eq!(cluster.call(leader, R::DeleteUser { username: name("ann") }), Reply::DONE);
        cluster.advance(24 * SECOND);
        let [password, others @ ..] = log_in(&mut cluster, node);
        assert!(others.iter().all(|reply| matches!(reply, Reply::Authenticated(_))), "{others:?}");
        cluster.advance(6 * SECOND);
        assert_eq!(log_in(&mut cluster, node), [(); 3].map(|()| failed(Reason::StalePermissions)));
        assert!(matches!(password, Reply::Credentials(Credentials { is_fresh: false, .. })));
        assert_eq!(cluster.call(node, Request::CheckAdmin), failed(Reason::Unavailable));

        if is_isolated {
            cluster.reconnect(node)
        } else {
            cluster.release()
        }
        cluster.advance(2 * SECOND);
        assert_eq!(log_in(&mut cluster, node)[1], failed(Reason::InvalidCredentials));
    }
}

#[test]
fn open_sessions_of_a_cut_off_node_get_only_descriptions_after_30_seconds() {
    for node in 0..3 {
        let mut cluster = Cluster::with_nodes(3);
        assert_eq!(cluster.call(node, create("t")), Reply::DONE);
        assert_eq!(cluster.call(node, produce("t", &["a"])), produced(1));
        assert_eq!(cluster.call(node, produce("t", &["b"])), produced(1));
        let [reading, acking] = ["g", "h"].map(|group| {
            let consumer = Membership { topic: name("t"), group: name(group), member: None };
            cluster.nodes[node].send(Request::OpenStream(subscription(consumer, 10, 1)))
        });
        cluster.wait_until("both streams push a record", |cluster| cluster.nodes[node].pushes.len() == 2);

        cluster.isolate(node);
        cluster.advance(20 * SECOND);
        assert_eq!(cluster.call(node, Request::CheckAdmin), Reply::DONE);
        cluster.advance(11 * SECOND);
        let ack = Request::AckStream { stream: acking.number, cursor: None, count: 1, held_ms: 0 };
        for request in [ack, Request::Fetch(fetch("t")), produce("t", &["c"]), Request::CheckAdmin] {
            assert_eq!(cluster.call(node, request), failed(Reason::Unavailable));
        }
        cluster.nodes[node].step(Event::Pushed { stream: reading });
        cluster.wait_until("both streams end", |cluster| cluster.nodes[node].ended_streams.len() == 2);
        assert_eq!(cluster.nodes[node].ended_streams, [acking, reading].map(|id| (id, Reason::Unavailable)));
        assert_eq!(cluster.nodes[node].pushes.len(), 2);
        let explain = R::Explain(Subject::Range { topic: name("t"), range: 0 });
        assert!(matches!(cluster.call(node, explain), Reply::Ok(_)));

        cluster.reconnect(node);
        cluster.advance(10 * SECOND);
        assert_eq!(cluster.read_all(node, "t"), ["a", "b"]);
    }
}

#[test]
fn login_does_not_depend_on_an_observed_member_that_is_cut_off() {
    let mut cluster = Cluster::with_nodes(4);
    let observer = (0..4).find(|node| !cluster.nodes[*node].node.ctx.raft.hosts_group(CLUSTER)).unwrap();
    let leader = cluster.leader(CLUSTER).unwrap();
    let source = (0..4).find(|node| ![observer, leader].contains(node)).unwrap();
    let others = || (0..4).filter(move |node| ![observer, source].contains(node));
    others().for_each(|node| cluster.disconnect(observer, node));
    cluster.advance(3 * SECOND);
    others().for_each(|node| cluster.disconnect(source, node));
    others().for_each(|node| cluster.connect(observer, node));
    assert_eq!(cluster.call(leader, create_ann()), Reply::DONE);
    assert!(matches!(log_in(&mut cluster, observer)[1], Reply::Authenticated(_)));
}
