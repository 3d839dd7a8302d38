//! Requests about all topics, on nodes that hold only some of them.

use metadata::cluster::Policy;
use metadata::vnode::Export;
use types::VnodeId;
use wire::backup::{Request as Step, Response};
use wire::request::NodeChange;

use super::explain::{as_explanation, explain_node, text};
use super::operator::{change_node, reshard};
use super::repair::node_index;
use super::*;
use crate::tests::policies::{bind, define};

pub(super) const TOPICS: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "t"];

/// Five nodes with empty topics, and a node that holds none of the first vnode's.
pub(super) fn cluster_with_outsider(vnodes: u32) -> (Cluster, usize) {
    let mut cluster = Cluster::with_nodes(5);
    cluster.wait_until("there are five voters", |cluster| cluster.voters(CLUSTER) == 5);
    cluster.reshard(vnodes);
    cluster.advance(Duration::from_secs(5));
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    TOPICS.iter().for_each(|topic| assert_eq!(cluster.call(leader, create(topic)), Reply::DONE));
    cluster.advance(Duration::from_secs(1));
    let outsider = (0..5).find(|node| cluster.nodes[*node].node.ctx.meta.is_partial(FIRST_VNODE)).unwrap();
    assert_eq!(cluster.nodes[outsider].node.ctx.meta.vnode_state(FIRST_VNODE).topic_count(), 0);
    (cluster, outsider)
}

fn list(after: Option<Bytes>, max: u32) -> Request {
    Request::Wire(wire::Request::ListTopics { prefix: None, after, max })
}

#[track_caller]
fn names(reply: Reply) -> (Vec<Bytes>, bool) {
    let Reply::Ok(Payload::Topics(page)) = reply else { panic!("{reply:?}") };
    (page.topics.into_iter().map(|topic| topic.name).collect(), page.more)
}

impl Cluster {
    /// A fact of `explain node`, asked at `via`.
    pub(super) fn node_fact(&mut self, via: usize, node: usize, name: &str) -> Option<String> {
        let facts = as_explanation(self.call(via, explain_node(node))).facts;
        facts.iter().find(|(key, _)| key == name).map(|(_, value)| text(value).to_owned())
    }
}

/// The number of requests that jobs have sent since the log was cleared.
fn job_requests(cluster: &Cluster) -> usize {
    cluster.rpc_log.iter().filter(|message| matches!(message, peer::Message::Job { .. })).count()
}

#[test]
fn measured_list_asks_each_node_at_most_twice_for_a_page_and_loads_no_topic() {
    let (mut cluster, outsider) = cluster_with_outsider(4);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    assert_eq!(cluster.call(leader, produce("t", &["a"])), produced(1));
    cluster.advance(Duration::from_secs(1));
    let measure = |cluster: &mut Cluster, after: Option<Bytes>| {
        let reply = cluster.call(outsider, wire::Request::MeasureTopics { prefix: None, after });
        let Reply::Ok(Payload::TopicMeasures(page)) = reply else { panic!("{reply:?}") };
        page
    };
    let wanted = cluster.nodes[outsider].node.ctx.follower.wanted_count();
    cluster.rpc_log.clear();
    let all = measure(&mut cluster, None);
    assert!(job_requests(&cluster) <= 2 * 4, "{:?}", cluster.rpc_log);
    assert_eq!(cluster.nodes[outsider].node.ctx.follower.wanted_count(), wanted);
    assert_eq!(Vec::from_iter(all.topics.iter().map(|topic| topic.summary.name.clone())), TOPICS);
    assert!(!all.more);
    for topic in &all.topics {
        assert_eq!(topic.kind, Some(wire::response::TopicKind::Elastic));
        assert_eq!(topic.active_bytes > 0, topic.summary.name == "t");
    }

    cluster.nodes[outsider].node.ctx.rt.config.scan_batch_max = 2;
    let first = measure(&mut cluster, None);
    let second = measure(&mut cluster, Some(first.topics[7].summary.name.clone()));
    assert_eq!((first.more, second.more), (true, false));
    assert_eq!([first.topics, second.topics].concat(), all.topics);

    let request = wire::Request::MeasureTopics { prefix: None, after: None };
    let nothing = Reply::Ok(Payload::TopicMeasures(Default::default()));
    assert_eq!(cluster.call_as(outsider, Permissions::default(), request), nothing);
}

#[test]
fn pages_are_merged_from_all_vnodes_without_loading_a_topic() {
    let (mut cluster, outsider) = cluster_with_outsider(4);
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.scan_batch_max = 2);
    for node in 0..5 {
        let mut after = None;
        for (index, expected) in TOPICS.chunks(4).enumerate() {
            let (mut page, more) = names(cluster.call(node, list(after, 4)));
            assert_eq!(page, expected);
            assert_eq!(more, index < 2);
            after = page.pop();
        }
        let all = Reply::Ok(Payload::Backup(Response::Topics(TOPICS.map(Bytes::from).to_vec())));
        assert_eq!(cluster.call(node, wire::Request::Backup(Step::Topics)), all);
    }
    cluster.wait_until("every node counts every topic", |cluster| {
        cluster.nodes.iter().all(|node| node.node.gauges().topics == TOPICS.len())
    });
    assert_eq!(cluster.nodes[outsider].node.ctx.meta.vnode_state(FIRST_VNODE).topic_count(), 0);
    let unprivileged = cluster.nodes[outsider].send_as(Permissions::default(), list(None, 0));
    cluster.advance(Duration::from_secs(1));
    assert_eq!(names(cluster.nodes[outsider].reply(unprivileged).unwrap()), (Vec::new(), false));
}

/// Requests to one node at a time are delayed, so that topics move between two answers.
#[test]
fn listing_omits_no_topic_while_the_ring_changes() {
    let (mut cluster, _) = cluster_with_outsider(1);
    let mut sent = Vec::new();
    let mut listed_in_gap = 0;
    for to in [6, 2] {
        let leader = cluster.leader(CLUSTER).unwrap();
        cluster.call(leader, reshard(to, false));
        for tick in 0.. {
            assert!(tick < 3000, "the ring never has {to} vnodes");
            if cluster.nodes[leader].node.vnode_count() == Some(to as usize) {
                break;
            }
            if tick % 3 == 0 {
                if !cluster.held.is_empty() {
                    cluster.release();
                }
                cluster.hold(move |_, to, message| {
                    // Undelayed, all steps of a change can run within one tick, and no request meets the gap.
                    races::carries_entries(message)
                        || (to == tick % 5 && matches!(message, peer::Message::Job { .. }))
                });
            }
            let has_gap = !cluster.nodes[leader].node.ctx.meta.covers_ring();
            sent.extend(
                (0..5).filter(|_| has_gap).map(|node| (node, cluster.nodes[node].send(list(None, 0)))),
            );
            cluster.deliver_all();
            sent.retain(|(node, request)| {
                let Some(reply) = cluster.nodes[*node].reply(*request) else { return true };
                if ![Reason::Migrating, Reason::Unavailable].map(failed).contains(&reply) {
                    assert_eq!(names(reply).0, TOPICS);
                    listed_in_gap += usize::from(has_gap);
                }
                false
            });
            cluster.advance(Duration::from_millis(20));
        }
    }
    assert!(listed_in_gap > 0);
}

#[test]
fn vnode_that_does_not_answer_is_reported() {
    let (mut cluster, outsider) = cluster_with_outsider(1);
    assert_eq!(cluster.call(outsider, define("p", Policy::default())), Reply::DONE);
    assert!(matches!(cluster.call(outsider, change_node(outsider, NodeChange::Drain, false)), Reply::Ok(_)));
    cluster
        .wait_until("it has left", |cluster| cluster.nodes[outsider].node.ctx.raft.group(CLUSTER).is_none());
    cluster.wait_until("no assignment names it", |cluster| {
        let mut states = cluster.nodes.iter().map(|node| node.node.ctx.meta.vnode_state(FIRST_VNODE));
        states.all(|state| state.assigned_counts().all(|(node, _)| node != id(outsider)))
    });
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    cluster.disconnect(outsider, leader);
    assert_eq!(names(cluster.call(outsider, list(None, 0))).0, TOPICS, "a follower answers");
    assert_eq!(as_explanation(cluster.call(outsider, explain_node(outsider))).cause, "drained");

    for member in cluster.nodes[leader].node.ctx.meta.placement(FIRST_VNODE).to_vec() {
        cluster.disconnect(outsider, node_index(member));
    }
    let stop = wire::Request::UpgradeStatus { stop: Some(id(outsider)) };
    let delete = wire::Request::DeletePolicy { name: name("p"), force: false };
    for request in [list(None, 0), stop.into(), delete.into()] {
        assert_eq!(cluster.call(outsider, request), failed(Reason::Unavailable));
    }
    let reply = cluster.call(outsider, change_node(outsider, NodeChange::Remove, true));
    let Reply::Ok(Payload::NodeChanged(preview)) = reply else { panic!("{reply:?}") };
    assert_eq!(preview.refusal, name("unavailable"));
    assert_ne!(as_explanation(cluster.call(outsider, explain_node(outsider))).cause, "drained");
    assert_eq!(cluster.node_fact(outsider, outsider, "segments_at_risk"), None);
    let expected = format!("no member answered for vnode {FIRST_VNODE}");
    assert_eq!(cluster.node_fact(outsider, outsider, "not_counted"), Some(expected));
}

#[test]
fn outsider_sees_bindings_replicas_and_groups_that_it_does_not_hold() {
    let (mut cluster, outsider) = cluster_with_outsider(1);
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    assert_eq!(cluster.call(leader, define("p", Policy::default())), Reply::DONE);
    assert_eq!(cluster.call(leader, bind("t", Some("p"))), Reply::DONE);
    let delete = wire::Request::DeletePolicy { name: name("p"), force: false };
    assert_eq!(cluster.call(outsider, delete), failed(Reason::PolicyInUse));
    let (topic, _) = cluster.nodes[leader].node.ctx.meta.vnode_state(FIRST_VNODE).topics().next().unwrap();
    let range = types::RangeId { topic, seq: types::RangeSeq(0) };
    let place = Step::Place {
        settings: Default::default(),
        segment: types::SegmentId { range, seq: types::SegmentSeq(0) },
        policy: None,
        replicas: None,
    };
    assert_eq!(cluster.call(outsider, wire::Request::Backup(place)), failed(Reason::AlreadyExists));

    TOPICS.iter().for_each(|topic| assert_eq!(cluster.call(leader, produce(topic, &["x"])), produced(1)));
    let replicas = |node| cluster.node_fact(outsider, node, "replicas").unwrap().parse::<usize>().unwrap();
    assert_eq!((0..5).map(replicas).sum::<usize>(), 3 * TOPICS.len());

    let Reply::Fetched(fetched) = cluster.call(leader, Request::Fetch(fetch("t"))) else { panic!() };
    assert_eq!(cluster.call(leader, commit("t", "g", &fetched.cursor)), Reply::DONE);
    let reply = cluster.call(outsider, wire::Request::ListGroups { topic: name("t"), after: None, max: 0 });
    assert!(matches!(&reply, Reply::Ok(Payload::Groups(page)) if page.names == ["g"]), "{reply:?}");
    let reply =
        cluster.call(outsider, wire::Request::DescribeTopic { topic: name("t"), from_range: 0, max: 0 });
    assert!(matches!(&reply, Reply::Ok(Payload::Topic(info)) if info.summary.groups == 1), "{reply:?}");
    let reply = cluster.call(outsider, wire::Request::Backup(Step::Export { topic: "t".into() }));
    let Reply::Ok(Payload::Backup(Response::Export(export))) = reply else { panic!("{reply:?}") };
    assert_eq!(Export::decode(export).unwrap().into_vnode().position_usage().groups, 1);
}

/// Sealed segments of equal size in every topic.
fn cluster_with_segments(rounds: usize) -> Cluster {
    let (mut cluster, _) = cluster_with_outsider(4);
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.segment_bytes = 1000);
    for topic in TOPICS.iter().cycle().take(rounds * TOPICS.len()) {
        assert_eq!(cluster.call(0, produce(topic, &[&"x".repeat(1000)])), produced(1));
    }
    cluster
}

/// Each node's sealed bytes, according to the vnodes' leaders.
fn stored_bytes(cluster: &Cluster) -> Vec<u64> {
    let mut bytes = vec![0; cluster.nodes.len()];
    for ctx in cluster.nodes.iter().map(|node| &node.node.ctx) {
        for (_, segment) in ctx.meta.segments_after(None, |vnode: VnodeId| ctx.raft.leads(vnode)) {
            segment.replicas.iter().for_each(|node| bytes[node_index(*node)] += segment.sealed_bytes());
        }
    }
    bytes
}

#[test]
fn leaders_fill_a_new_node_together_without_overshooting() {
    let mut cluster = cluster_with_segments(6);
    let mean = stored_bytes(&cluster).iter().sum::<u64>() / 6;
    let new = cluster.join();
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.set("segment.balance", true));
    cluster.advance(Duration::from_secs(60));
    cluster.wait_until("the new node has its share", |cluster| stored_bytes(cluster)[new] > mean * 8 / 10);
    cluster.advance(Duration::from_secs(15));
    assert!(stored_bytes(&cluster)[new] < mean * 11 / 10, "{:?}", stored_bytes(&cluster));
}

#[test]
fn size_limit_of_a_node_spans_all_vnodes() {
    let mut cluster = cluster_with_segments(2);
    let limit = stored_bytes(&cluster).into_iter().max().unwrap() - 1;
    cluster.nodes.iter_mut().for_each(|node| node.node.ctx.rt.config.set("retention.node.bytes", limit));
    cluster.advance(cluster.nodes[0].config.retention.interval);
    cluster
        .wait_until("every node fits", |cluster| stored_bytes(cluster).iter().all(|bytes| *bytes <= limit));
}

#[test]
fn job_ends_with_its_connection_and_ignores_late_answers() {
    let (mut cluster, outsider) = cluster_with_outsider(2);
    cluster.hold(|_, _, message| matches!(message, peer::Message::Job { .. }));
    let request = cluster.nodes[outsider].send(list(None, 0));
    cluster
        .wait_until("the job waits", |cluster| cluster.nodes[outsider].node.admin.jobs.client_count() == 1);
    cluster.nodes[outsider].step(Event::Disconnected(request.connection));
    assert_eq!(cluster.nodes[outsider].node.admin.jobs.client_count(), 0);
    cluster.release();
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.nodes[outsider].reply(request), None);
    assert_eq!(names(cluster.call(outsider, list(None, 0))).0, TOPICS);
}

/// Sends more copies of `request` than `node` runs jobs, and keeps the admitted ones waiting for the other nodes.
fn flood(cluster: &mut Cluster, node: usize, permissions: Permissions, request: &Request) {
    cluster.hold(|_, _, message| matches!(message, peer::Message::Job { .. }));
    let ids = Vec::from_iter((0..1100).map(|_| cluster.nodes[node].send_as(permissions, request.clone())));
    cluster.advance(Duration::from_millis(100));
    assert_eq!(cluster.nodes[node].reply(ids[1099]), Some(failed(Reason::Overloaded)));
    cluster.hold = None;
}

fn list_clients() -> Request {
    Request::Wire(wire::Request::ListClients(Box::default()))
}

#[test]
fn user_who_floods_a_node_with_listings_leaves_jobs_for_the_operator() {
    let (mut cluster, outsider) = cluster_with_outsider(1);
    flood(&mut cluster, outsider, Permissions::default(), &list(None, 0));
    let reply = cluster.call(outsider, list_clients());
    assert!(matches!(reply, Reply::Ok(Payload::Clients(_))), "{reply:?}");
    assert_eq!(names(cluster.call(outsider, list(None, 0))).0, TOPICS);
}

#[test]
fn jobs_are_limited_and_make_room_when_they_time_out() {
    let mut cluster = Cluster::with_nodes(3);
    flood(&mut cluster, 0, Permissions { admin: true, ..Permissions::default() }, &list_clients());
    assert_eq!(cluster.nodes[0].node.admin.jobs.client_count(), 1024);
    cluster.time_out_held();
    cluster.wait_until("the jobs have ended", |cluster| cluster.nodes[0].node.admin.jobs.client_count() == 0);
    let reply = cluster.call(0, list_clients());
    assert!(matches!(reply, Reply::Ok(Payload::Clients(_))), "{reply:?}");
}

#[test]
fn topic_with_too_many_ranges_is_refused_without_a_proposal() {
    let (mut cluster, outsider) = cluster_with_outsider(1);
    let elastic = crate::tests::policies::create_with("new", u32::MAX, "retention.ms", "60000");
    let settings = Default::default();
    let assignments = Vec::new();
    let fixed = wire::Request::CreateFixedTopic {
        topic: name("new"),
        partitions: u32::MAX,
        settings,
        dry_run: false,
        assignments,
    };
    for request in [elastic, fixed.into()] {
        cluster.rpc_log.clear();
        assert_eq!(cluster.call(outsider, request), failed(Reason::InvalidPartitions));
        assert!(job_requests(&cluster) <= 1, "only the summary of the topic's vnode is renewed");
        assert!(!cluster.rpc_log.iter().any(|message| matches!(message, peer::Message::Propose(_))));
    }
}
