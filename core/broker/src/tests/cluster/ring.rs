//! Resharding: topics move between vnodes with all their state, and nothing is lost.

use ::metadata::cluster::{ChangeRing, Command as ClusterCommand, RingAction};
use types::{TopicName, VnodeId};
use wire::request::NodeChange;

use super::operator::{as_changed, as_resharding, change_node, reshard};
use super::*;

const TOPICS: [&str; 16] =
    ["t0", "t1", "t2", "t3", "t4", "t5", "t6", "t7", "t8", "t9", "t10", "t11", "t12", "t13", "t14", "t15"];

impl TestBroker {
    /// The number of topics on each vnode. Panics if a topic is not where the ring routes it.
    #[track_caller]
    fn topic_counts(&self) -> Vec<usize> {
        self.try_topic_counts().unwrap_or_else(|misplaced| panic!("{misplaced}"))
    }

    /// The number of topics on each vnode, or a description of a topic that is misplaced in this node's
    /// metadata.
    fn try_topic_counts(&self) -> Result<Vec<usize>, String> {
        let meta = &self.node.ctx.meta;
        let ring = &meta.cluster().topology().unwrap().ring;
        let mut counts = Vec::new();
        for (vnode, token_range) in ring.token_ranges() {
            let state = meta.vnode_state(vnode);
            for (_, topic) in state.topics() {
                let hash = types::keyspace::KeyHash::Xxh32.of(topic.name.as_str().as_bytes());
                if !token_range.covers(hash) || (ring.len() > 1 && !state.owns(&topic.name)) {
                    return Err(format!("{} is on {vnode}", topic.name.as_str()));
                }
            }
            counts.push(state.topic_count());
        }
        Ok(counts)
    }

    fn vnodes(&self) -> usize {
        self.node.ctx.meta.cluster().topology().map_or(0, |topology| topology.ring.len())
    }

    fn is_ring_stable(&self) -> bool {
        self.node.ctx.meta.cluster().topology().is_some_and(|topology| topology.pending.is_none())
    }
}

impl Cluster {
    /// Repeats the reshard request until the ring has `to` vnodes, as the CLI does.
    pub(super) fn reshard(&mut self, to: u32) {
        for _ in 0..300 {
            let Some(leader) = self.leader(CLUSTER) else {
                self.advance(Duration::from_millis(100));
                continue;
            };
            let broker = &self.nodes[leader];
            if broker.is_ring_stable() && broker.vnodes() == to as usize {
                return self.wait_until("every node has the new ring", |cluster| {
                    let is_done = |node: &TestBroker| node.is_ring_stable() && node.vnodes() == to as usize;
                    cluster
                        .nodes
                        .iter()
                        .enumerate()
                        .all(|(at, node)| is_done(node) || cluster.observes_only_first_vnode == Some(at))
                });
            }
            self.call(leader, reshard(to, false));
            self.advance(Duration::from_millis(200));
        }
        panic!("the ring never has {to} vnodes");
    }

    /// Advances 20 ms, in which Raft's messages travel one hop. Otherwise a whole ring change takes no time.
    pub(super) fn advance_one_hop(&mut self) {
        self.hold(|_, _, message| matches!(message, peer::Message::Raft(_)));
        self.advance(Duration::from_millis(20));
        self.hold = None;
        if !self.held.is_empty() {
            self.release();
        }
    }

    #[track_caller]
    fn assert_topics_spread(&mut self, vnodes: usize) {
        // On a node that was isolated, the cluster metadata may be ahead of a vnode's.
        let has_all = |node: &TestBroker| {
            node.try_topic_counts().is_ok_and(|counts| counts.into_iter().sum::<usize>() == TOPICS.len())
        };
        self.wait_until("every node knows every topic", |cluster| cluster.nodes.iter().all(has_all));
        for node in &self.nodes {
            let counts = node.topic_counts();
            assert_eq!(counts.len(), vnodes);
            assert!(vnodes > 8 || counts.iter().all(|topics| *topics > 0), "{counts:?}");
        }
    }
}

fn single_node(vnodes: u32) -> TestBroker {
    let mut broker =
        TestBroker::started(InMemory, |config| config.bootstrap = BootstrapMode::Create { vnodes });
    for _ in 0..100 {
        if broker.ready {
            break;
        }
        broker.advance(Duration::from_millis(100));
    }
    assert!(broker.ready, "{:?}", broker.stop);
    broker
}

fn page_of(fetched: Reply) -> Page {
    let Reply::Fetched(fetched) = fetched else { panic!("{fetched:?}") };
    Page::decode(fetched)
}

#[test]
fn a_fresh_node_spreads_topics_over_its_vnodes() {
    let mut broker = single_node(8);
    for topic in TOPICS {
        assert_eq!(broker.call(create(topic)), Reply::DONE);
        assert_eq!(broker.call(create(topic)), Reply::Failed(Reason::AlreadyExists));
        assert_eq!(broker.call(produce(topic, &[topic])), produced(1));
    }
    let counts = broker.topic_counts();
    assert!(counts.iter().sum::<usize>() == 16 && counts.iter().all(|topics| *topics < 8), "{counts:?}");
    broker.restart();
    for topic in TOPICS {
        assert_eq!(page_of(broker.call(Request::Fetch(fetch(topic)))).values, [topic]);
    }
    assert_eq!(broker.topic_counts(), counts);
    // The lease is released when no work needs it.
    broker.advance(Duration::from_secs(30));
    assert_eq!(broker.node.ctx.meta.cluster().lease().holder, None);
}

#[test]
fn three_nodes_spread_topics_over_the_vnodes() {
    let mut cluster = Cluster::new_with(|config| config.bootstrap = BootstrapMode::Create { vnodes: 8 });
    cluster.join();
    cluster.join();
    cluster.wait_until("every node is ready", |cluster| cluster.nodes.iter().all(|node| node.ready));
    for (at, topic) in TOPICS.into_iter().enumerate() {
        assert_eq!(cluster.call(at % 3, create(topic)), Reply::DONE);
    }
    cluster.wait_until("every vnode has three voters", |cluster| {
        (0..8).all(|vnode| cluster.voters(VnodeId(vnode)) == 3)
    });
    cluster.wait_until("every node has every topic", |cluster| {
        cluster.nodes.iter().all(|node| {
            node.try_topic_counts().is_ok_and(|counts| counts.iter().sum::<usize>() == TOPICS.len())
        })
    });
    let counts = cluster.nodes[0].topic_counts();
    assert!(counts.iter().filter(|topics| **topics > 0).count() >= 6, "{counts:?}");
    assert!(cluster.nodes.iter().all(|node| node.topic_counts() == counts));
}

#[test]
fn single_node_reshards_up_and_down() {
    let mut broker = single_node(1);
    for topic in TOPICS {
        assert_eq!(broker.call(create(topic)), Reply::DONE);
        assert_eq!(broker.call(produce(topic, &["a", "b"])), produced(2));
    }
    let first = page_of(broker.call(Request::Fetch(Fetch { max: 1, ..fetch("t3") })));
    assert_eq!(broker.call(commit("t3", "g", &first.cursor)), Reply::DONE);
    for to in [5_u32, 2, 8, 1] {
        let plan = as_resharding(broker.call(reshard(to, false)));
        assert_eq!((plan.to, plan.refusal), (to, None));
        for _ in 0..200 {
            if broker.is_ring_stable() && broker.vnodes() == to as usize {
                break;
            }
            broker.advance(Duration::from_millis(100));
        }
        assert_eq!((broker.vnodes(), broker.is_ring_stable()), (to as usize, true));
        let counts = broker.topic_counts();
        assert_eq!((counts.len(), counts.iter().sum::<usize>()), (to as usize, TOPICS.len()));
        // The Raft groups of removed vnodes are deleted.
        let groups = broker.node.gauges().cluster.groups;
        assert_eq!(groups, to as usize + 1);
        for topic in TOPICS {
            assert_eq!(broker.call(produce(topic, &["c"])), produced(1));
        }
        let group_fetch = Fetch { group: name("g"), max: 1, ..fetch("t3") };
        assert_eq!(page_of(broker.call(Request::Fetch(group_fetch))).values, ["b"]);
        broker.restart();
        broker.advance(Duration::from_millis(500));
        assert!(broker.ready);
        assert_eq!(broker.topic_counts(), counts);
    }
    let page = page_of(broker.call(Request::Fetch(Fetch { max: 10, ..fetch("t7") })));
    assert_eq!(page.values, ["a", "b", "c", "c", "c", "c"]);
    broker.advance(Duration::from_secs(30));
    assert_eq!(broker.node.ctx.meta.cluster().lease().holder, None);
}

#[test]
fn cluster_reshards_up_and_down_between_produces() {
    let mut cluster = Cluster::with_nodes(3);
    for (at, topic) in TOPICS.into_iter().enumerate() {
        assert_eq!(cluster.call(at % 3, create(topic)), Reply::DONE);
        assert_eq!(cluster.call(at % 3, produce(topic, &["a"])), produced(1));
    }
    for to in [4_u32, 3, 1, 2] {
        cluster.reshard(to);
        cluster.assert_topics_spread(to as usize);
        for (at, topic) in TOPICS.into_iter().enumerate() {
            assert_eq!(cluster.call(at % 3, produce(topic, &["b"])), produced(1));
        }
        cluster.wait_until("removed Raft groups are deleted and the rest are healthy", |cluster| {
            let topology = cluster.nodes[0].node.ctx.meta.cluster().topology().unwrap();
            let healthy = topology.placements.keys().all(|vnode| cluster.voters(*vnode) == 3);
            let groups = |node: &TestBroker| node.node.gauges().cluster.groups;
            healthy && cluster.nodes.iter().all(|node| groups(node) == to as usize + 1)
        });
    }
    for (node, topic) in TOPICS.into_iter().enumerate().take(3) {
        cluster.restart(node);
        cluster.wait_until("the node is ready again", |cluster| cluster.nodes[node].ready);
        assert_eq!(
            page_of(cluster.call(node, Request::Fetch(fetch(topic)))).values,
            ["a", "b", "b", "b", "b"]
        );
    }
}

#[test]
fn split_keeps_the_number_of_copies_while_nodes_are_draining_or_down() {
    let mut cluster = Cluster::with_nodes(3);
    let leader = cluster.leader(CLUSTER).unwrap();
    cluster.isolate((leader + 1) % 3);
    as_changed(cluster.call(leader, change_node((leader + 2) % 3, NodeChange::Drain, false)));
    cluster.advance(Duration::from_secs(5));
    as_resharding(cluster.call(leader, reshard(2, false)));
    cluster.wait_until("the split is done", |cluster| cluster.nodes[leader].vnodes() == 2);
    assert_eq!(cluster.voters(VnodeId(1)), 3);
}

#[test]
fn merge_waits_until_its_recipient_has_as_many_members() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.reshard(2);
    let leader = cluster.leader(CLUSTER).unwrap();
    let absent = (leader + 1) % 3;
    cluster.isolate(absent);
    cluster.advance(Duration::from_secs(10));
    // As if the node had failed while it joined the vnodes, one after the other.
    let nodes = vec![id(leader), id((leader + 2) % 3)];
    let ctx = &mut cluster.nodes[leader].node.ctx;
    let change = ChangeRing {
        expected: ctx.meta.cluster().topology().unwrap().version,
        fence: ctx.meta.cluster().lease().fence,
        action: RingAction::SetPlacement { vnode: FIRST_VNODE, nodes },
    };
    ctx.propose_bytes(CLUSTER, None, &ClusterCommand::ChangeRing(change).encode());
    cluster.wait_until("the recipient has two members", |cluster| {
        cluster.nodes[leader].node.ctx.meta.placement(FIRST_VNODE).len() == 2
    });
    as_resharding(cluster.call(leader, reshard(1, false)));
    cluster.advance(Duration::from_secs(10));
    assert_eq!(cluster.nodes[leader].vnodes(), 2);
    cluster.reconnect(absent);
    cluster.reshard(1);
    assert_eq!(cluster.voters(FIRST_VNODE), 3);
}

/// Isolates or restarts the lease holder at each stage of a ring change. The next holder must finish it.
#[test]
fn ring_change_survives_lease_holder_failure() {
    for step in 0..12_u64 {
        let mut cluster = Cluster::with_nodes(3);
        for (at, topic) in TOPICS.into_iter().enumerate() {
            assert_eq!(cluster.call(at % 3, create(topic)), Reply::DONE);
        }
        let leader = cluster.leader(CLUSTER).unwrap();
        cluster.call(leader, reshard(2, false));
        cluster.advance(Duration::from_millis(20 * step));
        if step % 2 == 0 {
            cluster.restart(leader);
        } else {
            cluster.isolate(leader);
            cluster.advance(Duration::from_secs(20));
            cluster.reconnect(leader);
        }
        cluster.reshard(2);
        cluster.assert_topics_spread(2);
        cluster.reshard(1);
        cluster.assert_topics_spread(1);
    }
}

/// A restarting node may be asked to bootstrap a new vnode's Raft group before it has read its own Raft log.
#[test]
fn node_restarting_during_a_ring_change_recovers_its_log_first() {
    let mut cluster = Cluster::with_nodes_on(OnDisk, 3);
    let leader = cluster.leader(CLUSTER).unwrap();
    let late = (leader + 1) % 3;
    let is_founder = |cluster: &Cluster, node: usize| {
        let topology = cluster.nodes[node].node.ctx.meta.cluster().topology();
        let incoming = topology.and_then(|topology| topology.joining_vnode());
        incoming.is_some_and(|(_, nodes)| nodes.contains(&id(late)))
    };
    // Stall the node's disks, so that it persists nothing about the change.
    cluster.stalled_disk = Some(late);
    cluster.call(leader, reshard(2, false));
    for _ in 0..200 {
        if is_founder(&cluster, leader) {
            break;
        }
        cluster.advance(Duration::from_millis(20));
    }
    assert!(is_founder(&cluster, leader), "the node is a founder of the new vnode");
    cluster.restart_without_recovery(late);
    cluster.deliver_all();
    assert!(is_founder(&cluster, late), "the node has learned of the change");
    assert!(!cluster.nodes[late].node.ctx.raft.hosts_group(CLUSTER), "the node has not read its Raft log");
    cluster.stalled_disk = None;
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[late].ready);
    cluster.reshard(2);
    let stopped = |node: &TestBroker| {
        node.log_events.iter().any(|log_event| matches!(log_event, LogEvent::MetadataStopped { .. }))
    };
    assert!(!cluster.nodes.iter().any(stopped));
    cluster.wait_until("all Raft groups are healthy", |cluster| {
        let groups = |node: &TestBroker| node.node.gauges().cluster.groups;
        (0..2).all(|vnode| cluster.voters(VnodeId(vnode)) == 3)
            && cluster.nodes.iter().all(|node| groups(node) == 3)
    });
}

#[test]
fn exactly_the_routed_vnode_owns_a_topic_name() {
    let broker = single_node(4);
    let meta = &broker.node.ctx.meta;
    let ring = &meta.cluster().topology().unwrap().ring;
    for topic in TOPICS {
        let name = TopicName::new(topic.as_bytes()).unwrap();
        let covering: Vec<VnodeId> = ring
            .iter()
            .map(|(vnode, _)| vnode)
            .filter(|vnode| meta.vnode_state(*vnode).owns(&name))
            .collect();
        let hash = types::keyspace::KeyHash::Xxh32.of(topic.as_bytes());
        assert_eq!(covering, [ring.route(hash).unwrap()], "{topic}");
    }
}

/// A request for a moving topic waits until the topic reaches its new vnode.
#[test]
fn requests_succeed_while_topics_move() {
    let mut cluster = Cluster::with_nodes(3);
    for topic in TOPICS {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
    }
    cluster.assert_topics_spread(1);
    let leader = cluster.leader(CLUSTER).unwrap();
    for to in [4, 1] {
        let mut requests = Vec::new();
        for round in 0..200_usize {
            if round % 10 == 0 {
                cluster.nodes[leader].send(reshard(to, false));
            }
            let at = round % 3;
            let topic = TOPICS[round % TOPICS.len()];
            let cursor = types::cursor::Cursor::for_missing_topic().encode();
            let request = match round % 4 {
                0 => {
                    Request::Wire(wire::Request::DescribeTopic { topic: name(topic), from_range: 0, max: 1 })
                }
                1 => Request::Wire(wire::Request::SplitRange { topic: name(topic), range: 0 }),
                2 => commit(topic, "g", &cursor),
                _ => Request::Wire(wire::Request::SeekTime { topic: name(topic), at_ms: 0 }),
            };
            requests.push((at, topic, cluster.nodes[at].send(request)));
            cluster.advance(Duration::from_millis(20));
        }
        cluster.reshard(to);
        cluster.advance(Duration::from_secs(12));
        for (at, topic, id) in requests {
            let reply = cluster.nodes[at].reply(id);
            // Only the first split of range 0 can succeed.
            let succeeded = !matches!(&reply, None | Some(Reply::Failed(_)))
                || matches!(&reply, Some(Reply::Failed(Reason::Sealed)));
            assert!(succeeded, "{topic} on {at}: {reply:?}");
        }
        let covered = cluster.nodes.iter().all(|node| node.node.ctx.meta.covers_ring());
        assert!(covered, "the ring is covered again");
    }
}

/// Regression (`records` world, seed 3128): the node treated the topics as deleted and removed its replicas.
#[test]
fn stale_vnode_state_does_not_roll_back_a_moved_topic() {
    let mut cluster = Cluster::with_nodes(3);
    cluster.reshard(2);
    let late = cluster.join();
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[late].ready);
    cluster.use_topics(&TOPICS);
    for topic in TOPICS {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
    }
    cluster.assert_topics_spread(2);
    cluster.observes_only_first_vnode = Some(late);
    cluster.advance(Duration::from_secs(10));
    cluster.reshard(1);
    for topic in TOPICS {
        let split = Request::Wire(wire::Request::SplitRange { topic: name(topic), range: 0 });
        assert_eq!(cluster.call(0, split), Reply::Ok(Payload::Split { left: 1, right: 2 }));
    }
    let ranges = |cluster: &Cluster| -> usize {
        let topics = cluster.nodes[late].node.ctx.meta.all_topics();
        topics.map(|(state, topic, _)| state.ranges_of(topic).count()).sum()
    };
    cluster.wait_until("the node applies the splits", |cluster| ranges(cluster) == 3 * TOPICS.len());
    cluster.reshard(2);
    cluster.advance(Duration::from_secs(2));
    assert_eq!(ranges(&cluster), 3 * TOPICS.len());
}

/// Regression (`records` world, seed 9000524): a new Raft replica replays its log from the start, while the
/// state it built as an observer is already current. It mistook topics once created there for topics in
/// transit.
#[test]
fn log_replay_on_a_new_raft_replica_resurrects_no_topic() {
    let mut cluster = Cluster::with_nodes(4);
    for node in 0..4 {
        cluster.nodes[node].config.snapshot_entries = 1_000_000;
        cluster.restart(node);
        cluster.wait_until("the node is ready", |cluster| cluster.nodes[node].ready);
    }
    for topic in TOPICS {
        assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
    }
    cluster.reshard(4);
    for topic in TOPICS {
        assert_eq!(cluster.call(0, wire::Request::DeleteTopic { topic: name(topic) }), Reply::DONE);
    }
    let is_member =
        |cluster: &Cluster, node: usize| cluster.nodes[node].node.ctx.raft.group(FIRST_VNODE).is_some();
    let outside = (0..4).find(|node| !is_member(&cluster, *node)).unwrap();
    let drain = super::operator::change_node((outside + 1) % 4, wire::request::NodeChange::Drain, false);
    assert!(matches!(cluster.call(outside, drain), Reply::Ok(Payload::NodeChanged(_))));
    cluster.wait_until("it is a member", |cluster| is_member(cluster, outside));
    cluster.advance(Duration::from_secs(10));
    assert_eq!(cluster.nodes[outside].node.ctx.meta.all_topics().count(), 0);
}

fn create_fixed(topic: &str) -> Request {
    let create = wire::Request::CreateFixedTopic {
        topic: Some(Bytes::copy_from_slice(topic.as_bytes())),
        partitions: 1,
        settings: Default::default(),
        dry_run: false,
        assignments: Vec::new(),
    };
    create.into()
}

/// Each of these needs a read barrier, which must follow the name to its new vnode.
#[test]
fn requests_that_need_fresh_metadata_wait_for_a_moving_name() {
    let mut cluster = Cluster::with_nodes(4);
    for topic in TOPICS {
        assert_eq!(cluster.call(0, create_fixed(topic)), Reply::DONE);
    }
    let leader = cluster.leader(CLUSTER).unwrap();
    cluster.nodes[leader].send(reshard(3, false));
    let mut requests = Vec::new();
    let mut round = 0;
    while !cluster.nodes.iter().all(|node| node.is_ring_stable() && node.vnodes() == 3) {
        round += 1;
        assert!(round < 1000, "the ring does not grow");
        let at = round % cluster.nodes.len();
        // Not a multiple of the nodes, so that each node gets all of them.
        let topic = TOPICS[round % 15];
        let as_group = Fetch { group: name("g"), ..fetch(topic) };
        let creation = create_fixed(&format!("new{round}"));
        for request in [creation, produce_keyed(topic, &[("k", "v")]), Request::Fetch(as_group)] {
            requests.push((at, request.clone(), cluster.nodes[at].send(request)));
        }
        cluster.advance_one_hop();
    }
    for (at, request, id) in requests {
        let reply = cluster.await_reply(at, id);
        assert!(!matches!(reply, Reply::Failed(_)), "{request:?} on {at}: {reply:?}");
    }
}
