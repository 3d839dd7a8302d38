//! Rack-aware placement of segment replicas and vnode members, and feature flags.

use std::sync::Arc;

use types::settings::SPREAD_BY;

use crate::api::config::Rebalance;
use types::VnodeId;
use wire::response::{FlagEnabled, Flags, Rebalancing};

use super::operator::change_node;
use super::*;

/// A cluster with a rack for each node.
pub(super) struct RackedCluster {
    pub(super) cluster: Cluster,
    racks: Vec<&'static str>,
    configure: fn(&mut Config),
}

impl RackedCluster {
    pub(super) fn new(racks: &[&'static str], configure: fn(&mut Config)) -> Self {
        let first = Cluster::new_with(|config| set_rack(config, racks[0], configure));
        let mut racked = Self { cluster: first, racks: vec![racks[0]], configure };
        for rack in &racks[1..] {
            racked.join(rack);
        }
        racked.wait_until_ready();
        racked
    }

    fn join(&mut self, rack: &'static str) -> usize {
        let at = self.racks.len();
        let configure = self.configure;
        self.cluster.nodes.push(TestBroker::started(self.cluster.nodes[0].backend(), |config| {
            set_identity(config, at);
            config.bootstrap = BootstrapMode::Join;
            set_rack(config, rack, configure);
        }));
        (0..at).for_each(|other| self.cluster.connect(other, at));
        self.racks.push(rack);
        at
    }

    fn wait_until_ready(&mut self) {
        let count = self.racks.len();
        self.cluster.wait_until("every node is ready", |cluster| cluster.nodes.iter().all(|node| node.ready));
        self.cluster.wait_until("every node sees all nodes as eligible", |cluster| {
            let active = |node: &TestBroker| eligible_nodes(&node.node.ctx).len() == count;
            cluster.nodes.iter().all(active)
        });
    }

    /// For each segment of `topic`, the racks of its replicas.
    pub(super) fn racks_of(&self, topic: &'static str) -> Vec<SortedSet<&'static str>> {
        let segments = self.cluster.segments(0, topic);
        let racks = |nodes: &[NodeId]| nodes.iter().map(|node| self.racks[node_index(*node)]).collect();
        segments.iter().map(|(_, segment)| racks(&segment.replicas)).collect()
    }

    fn rebalance(&mut self, dry_run: bool) -> Rebalancing {
        let leader = self.cluster.leader(CLUSTER).unwrap();
        let request = Request::Wire(wire::Request::Rebalance { dry_run });
        let Reply::Ok(Payload::Rebalancing(plan)) = self.cluster.call(leader, request) else {
            panic!("expected a rebalance plan")
        };
        plan
    }

    /// The voters of each vnode according to its leader, or `None` while any membership is changing.
    pub(super) fn voters(&self) -> Option<SortedMap<VnodeId, SortedSet<NodeId>>> {
        let leader = self.cluster.leader(CLUSTER)?;
        let meta = &self.cluster.nodes[leader].node.ctx.meta;
        let placements = &meta.cluster().topology()?.placements;
        let stable_voters = |(vnode, placed): (&VnodeId, &Vec<NodeId>)| {
            let leader = self.cluster.leader(*vnode)?;
            let group = self.cluster.nodes[leader].node.ctx.raft.group(*vnode)?;
            let voters: SortedSet<NodeId> = group.members().voters().map(|member| member.node).collect();
            let is_stable =
                group.members().iter().count() == voters.len() && voters == placed.iter().copied().collect();
            is_stable.then_some((*vnode, voters))
        };
        placements.iter().map(stable_voters).collect()
    }

    /// The maximum and minimum number of vnodes per node.
    fn loads(&self) -> Option<(usize, usize)> {
        let voters = self.voters()?;
        let load = |node: usize| voters.values().filter(|nodes| nodes.contains(&id(node))).count();
        let loads: Vec<usize> = (0..self.racks.len()).map(load).collect();
        Some((*loads.iter().max()?, *loads.iter().min()?))
    }
}

fn set_rack(config: &mut Config, rack: &'static str, configure: fn(&mut Config)) {
    config.identity.attributes = [(Arc::from("rack"), Arc::from(rack))].into();
    config.set("placement.spread.by", "rack");
    config.set("replication.factor", 2);
    configure(config);
}

fn node_index(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).unwrap()
}

fn seal(topic: &'static str) -> Request {
    Request::Wire(wire::Request::SealTopic { topic: name(topic) })
}

const TOPICS: [&str; 6] = ["t0", "t1", "t2", "t3", "t4", "t5"];

#[test]
fn replicas_are_spread_across_racks() {
    let mut racked = RackedCluster::new(&["a", "a", "a", "b"], |_| {});
    for topic in TOPICS {
        assert_eq!(racked.cluster.call(0, create(topic)), Reply::DONE);
        assert_eq!(racked.cluster.call(0, produce(topic, &["x"])), produced(1));
        assert_eq!(racked.racks_of(topic), [SortedSet::from(["a", "b"])], "{topic}");
    }
}

/// The cluster-wide counts of segments and vnodes that span too few racks.
fn domain_violations(racked: &RackedCluster) -> (usize, usize) {
    let all = racked.cluster.nodes.iter().map(|node| node.node.gauges().domain_violations);
    all.fold((0, 0), |(segments, vnodes), counts| (segments + counts.segments, vnodes + counts.vnodes))
}

#[test]
fn soft_domain_violations_are_counted_once() {
    let mut racked = RackedCluster::new(&["a", "a"], |config| {
        config.set("placement.min.domains", 2);
    });
    for topic in ["t0", "t1"] {
        assert_eq!(racked.cluster.call(0, create(topic)), Reply::DONE);
        assert_eq!(racked.cluster.call(0, produce(topic, &["x"])), produced(1));
    }
    racked.cluster.advance(Duration::from_secs(1));
    assert_eq!(domain_violations(&racked), (2, 1), "both segments, and the only vnode");
    // Without a minimum there are no violations.
    for node in &mut racked.cluster.nodes {
        node.node.ctx.rt.config.set_limit("placement.min.domains", None);
        node.step(Event::Timer);
    }
    racked.cluster.advance(Duration::from_secs(1));
    assert_eq!(domain_violations(&racked), (0, 0));
}

#[test]
fn hard_domain_minimum_refuses_produces() {
    let mut racked = RackedCluster::new(&["a", "a"], |config| {
        config.set("placement.min.domains", 2);
        config.set("placement.strict.domains", true);
    });
    for topic in TOPICS {
        assert_eq!(racked.cluster.call(0, create(topic)), Reply::DONE);
        for node in 0..2 {
            let reply = racked.cluster.call(node, produce(topic, &["x"]));
            assert_eq!(reply, Reply::Failed(Reason::InsufficientDomains), "{topic} at {node}");
        }
        assert!(racked.racks_of(topic).is_empty(), "nothing is registered");
    }
    racked.join("b");
    racked.wait_until_ready();
    for topic in TOPICS {
        assert_eq!(racked.cluster.call(1, produce(topic, &["x"])), produced(1));
        assert_eq!(racked.racks_of(topic), [SortedSet::from(["a", "b"])]);
    }
}

#[test]
fn topic_policy_overrides_the_spread_attribute() {
    use metadata::cluster::{Command, Policy};
    let mut racked = RackedCluster::new(&["a", "b"], |config| {
        let hall = Arc::from("one");
        config.identity.attributes.insert(Arc::from("hall"), hall);
        config.set("placement.min.domains", 2);
        config.set("placement.strict.domains", true);
    });
    for (topic, spread_by) in [("t0", "hall"), ("t1", "")] {
        let policy = Policy::default().with(SPREAD_BY, spread_by);
        let define = Command::DefinePolicy { name: Bytes::from(topic), policy };
        let leader = racked.cluster.leader(CLUSTER).unwrap();
        let broker = &mut racked.cluster.nodes[leader];
        broker.node.ctx.propose_cluster(&define, crate::runtime::tags::ClusterProposal::Ignore);
        let actions = std::mem::take(&mut broker.node.ctx.rt.out);
        broker.perform(actions);
        assert_eq!(racked.cluster.call(0, create(topic)), Reply::DONE);
        let leader = racked.cluster.leader(FIRST_VNODE).unwrap();
        let broker = &mut racked.cluster.nodes[leader];
        let id = broker.node.ctx.meta.topic_by_name(&TopicName::new(topic.as_bytes()).unwrap()).unwrap().0;
        broker.apply_command(&metadata::vnode::Command::BindTopicPolicy {
            topic: id,
            policy: Some(topic.into()),
        });
        racked.cluster.advance(Duration::from_secs(1));
    }
    // All nodes share one hall. Without an attribute, each node is its own failure domain.
    let reply = racked.cluster.call(0, produce("t0", &["x"]));
    assert_eq!(reply, Reply::Failed(Reason::InsufficientDomains));
    assert_eq!(racked.cluster.call(0, produce("t1", &["x"])), produced(1));
}

#[test]
fn replicas_spread_out_when_a_rack_is_added() {
    let mut racked = RackedCluster::new(&["a", "a"], |_| {});
    for topic in TOPICS {
        assert_eq!(racked.cluster.call(0, create(topic)), Reply::DONE);
        assert_eq!(racked.cluster.call(0, produce(topic, &["x", "y"])), produced(2));
        assert_eq!(racked.cluster.call(0, seal(topic)), Reply::DONE);
        racked.cluster.wait_until("the segment is fully replicated", |cluster| {
            cluster.is_fully_replicated(0, topic, 2)
        });
        assert_eq!(racked.racks_of(topic), [SortedSet::from(["a"])]);
    }
    racked.join("b");
    racked.wait_until_ready();
    for topic in TOPICS {
        for _ in 0..1200 {
            if racked.racks_of(topic) == [SortedSet::from(["a", "b"])] {
                break;
            }
            racked.cluster.advance(Duration::from_millis(100));
        }
        assert_eq!(racked.racks_of(topic), [SortedSet::from(["a", "b"])], "{topic}");
        assert!(racked.cluster.is_fully_replicated(0, topic, 2), "{topic}");
        assert_eq!(racked.cluster.read_all(2, topic), ["x", "y"]);
    }
}

fn use_four_vnodes(config: &mut Config) {
    config.set("vnode.replication.factor", 3);
    config.set("vnode.max.skew", 1);
    if let BootstrapMode::Create { vnodes } = &mut config.bootstrap {
        *vnodes = 4;
    }
}

#[test]
fn vnode_leaders_spread_evenly_and_return_after_an_outage() {
    let racked = RackedCluster::new(&["a", "b", "c"], |config| {
        if let BootstrapMode::Create { vnodes } = &mut config.bootstrap {
            *vnodes = 9;
        }
        config.set_balance_delay(Duration::from_secs(5));
    });
    let mut cluster = racked.cluster;
    let led = |node: &TestBroker| node.node.ctx.raft.led_groups().filter(|group| *group != CLUSTER).count();
    let is_even = |cluster: &Cluster| cluster.nodes.iter().all(|node| led(node) == 3);
    cluster.wait_until("every vnode has three voters", |cluster| {
        (0..9).all(|vnode| cluster.voters(VnodeId(vnode)) == 3)
    });
    cluster.wait_until("each node leads three vnodes", is_even);
    cluster.isolate(2);
    cluster.wait_until("the others lead all", |cluster| led(&cluster.nodes[0]) + led(&cluster.nodes[1]) == 9);
    cluster.reconnect(2);
    cluster.wait_until("the leaders are back", is_even);
}

#[test]
fn manual_rebalance_moves_vnodes() {
    let mut racked = RackedCluster::new(&["a", "a", "b"], use_four_vnodes);
    racked.cluster.wait_until("four vnodes of three members", |cluster| {
        let meta = &cluster.nodes[0].node.ctx.meta;
        let placements = meta.cluster().topology().map(|topology| topology.placements.clone());
        placements.is_some_and(|all| all.len() == 4 && all.values().all(|nodes| nodes.len() == 3))
    });
    racked.join("a");
    racked.join("b");
    racked.wait_until_ready();
    let other = (racked.cluster.leader(CLUSTER).unwrap() + 1) % 5;
    let refused = racked.cluster.call(other, wire::Request::Rebalance { dry_run: false });
    assert_eq!(refused, Reply::Failed(Reason::NotLeaseHolder));
    racked.cluster.advance(Duration::from_secs(20));
    let plan = racked.rebalance(true);
    assert!(plan.move_count > 0 && plan.refusal.is_none(), "{plan:?}");
    assert_eq!(plan.moves.len(), plan.move_count as usize);
    let before = racked.voters().unwrap();
    for moved in &plan.moves {
        let members = &before[&moved.vnode];
        assert!(moved.remove.iter().all(|node| members.contains(node)), "{moved:?} of {members:?}");
        assert!(!moved.add.iter().any(|node| members.contains(node)), "{moved:?} of {members:?}");
    }
    assert_eq!(racked.rebalance(false).move_count, plan.move_count, "the dry run matches the real plan");
    for _ in 0..1200 {
        if racked.loads().is_some_and(|(max, _)| max <= 3) && racked.rebalance(true).move_count == 0 {
            break;
        }
        racked.cluster.advance(Duration::from_millis(100));
    }
    // Twelve members are spread over five nodes, and each vnode spans both racks.
    assert_eq!((racked.loads().map(|(max, _)| max), racked.rebalance(true).move_count), (Some(3), 0));
    for (vnode, nodes) in racked.voters().unwrap() {
        let racks: SortedSet<_> = nodes.iter().map(|node| racked.racks[node_index(*node)]).collect();
        assert_eq!((nodes.len(), racks.len()), (3, 2), "{vnode} at {nodes:?}");
    }
}

#[test]
fn automatic_rebalance_waits_for_a_stable_plan() {
    let mut racked = RackedCluster::new(&["a", "a", "a"], |config| {
        use_four_vnodes(config);
        config.rebalance = Some(Rebalance { interval: Duration::from_secs(20), stabilization: 2 });
    });
    racked.cluster.advance(Duration::from_secs(10));
    racked.join("a");
    racked.wait_until_ready();
    racked.cluster.advance(Duration::from_secs(15));
    let before = racked.voters().unwrap();
    let plan = racked.rebalance(true);
    assert!(plan.move_count > 0, "a node joined");
    for _ in 0..1200 {
        if racked.voters().is_some_and(|now| now != before) && racked.rebalance(true).move_count == 0 {
            return;
        }
        racked.cluster.advance(Duration::from_millis(100));
    }
    panic!("nothing moves: {:?}", racked.rebalance(true));
}

#[test]
fn drained_member_stays_until_it_is_replaced() {
    let mut racked = RackedCluster::new(&["a", "a", "a", "a"], |_| {});
    racked.cluster.advance(Duration::from_secs(20));
    let before = racked.voters().unwrap()[&FIRST_VNODE].clone();
    let draining = before
        .iter()
        .copied()
        .find(|node| Some(node_index(*node)) != racked.cluster.leader(CLUSTER))
        .unwrap();
    let spare = (0..4).find(|node| !before.contains(&id(*node))).unwrap();
    // The only possible replacement is unreachable.
    racked.cluster.isolate(spare);
    racked.cluster.advance(Duration::from_secs(2));
    let leader = racked.cluster.leader(CLUSTER).unwrap();
    let drain = change_node(node_index(draining), wire::request::NodeChange::Drain, false);
    assert!(matches!(racked.cluster.call(leader, drain), Reply::Ok(Payload::NodeChanged(_))));
    racked.cluster.advance(Duration::from_secs(20));
    assert_eq!(racked.voters().unwrap()[&FIRST_VNODE], before);
    racked.cluster.reconnect(spare);
    racked.cluster.wait_until("the spare node replaces the drained one", |cluster| {
        let leader = cluster.leader(FIRST_VNODE);
        let group = leader.and_then(|leader| cluster.nodes[leader].node.ctx.raft.group(FIRST_VNODE));
        group.is_some_and(|group| {
            let voters: SortedSet<NodeId> = group.members().voters().map(|member| member.node).collect();
            voters.contains(&id(spare)) && !voters.contains(&draining) && voters.len() == 3
        })
    });
}

fn flags(reply: Reply) -> Flags {
    let Reply::Ok(Payload::Flags(flags)) = reply else { panic!("{reply:?}") };
    Flags { flags: flags.flags.into_iter().filter(|flag| !flag.name.starts_with(b"format-")).collect() }
}

#[test]
fn feature_flag_requires_support_on_every_node() {
    let list = || Request::Wire(wire::Request::ListFlags);
    let enable = |dry_run| Request::Wire(wire::Request::EnableFlag { flag: name("wide"), dry_run });
    let mut cluster = Cluster::with_nodes(3);
    let support = |cluster: &mut Cluster, node: usize, support: bool| {
        let known = support.then(|| Arc::from("wide"));
        cluster.nodes[node].config.identity.flags = known.into_iter().collect();
        cluster.restart(node);
        cluster.wait_until("the node is ready", |cluster| cluster.nodes[node].ready);
        cluster.advance(Duration::from_secs(5));
    };
    support(&mut cluster, 0, true);
    support(&mut cluster, 1, true);
    let shown = flags(cluster.call(0, list())).flags;
    assert_eq!((shown.len(), shown[0].known, shown[0].enabled), (1, true, false));
    assert_eq!(shown[0].unsupported_by, ["n2"]);
    assert!(flags(cluster.call(2, list())).flags.is_empty(), "this node supports no flags");
    let Reply::Ok(Payload::FlagEnabled(FlagEnabled { refusal, unsupported_by })) =
        cluster.call(0, enable(true))
    else {
        panic!()
    };
    assert_eq!((refusal, unsupported_by), (name("flag_unsupported"), vec![Bytes::from_static(b"n2")]));
    assert_eq!(cluster.call(1, enable(false)), Reply::Failed(Reason::FlagUnsupported));
    let invalid = Request::Wire(wire::Request::EnableFlag { flag: name("Wide!"), dry_run: true });
    assert_eq!(cluster.call(0, invalid), Reply::Failed(Reason::InvalidFlag));
    support(&mut cluster, 2, true);
    let done = Reply::Ok(Payload::FlagEnabled(FlagEnabled { refusal: None, unsupported_by: Vec::new() }));
    assert_eq!(cluster.call(2, enable(true)), done);
    assert!(!flags(cluster.call(2, list())).flags[0].enabled, "a dry run changes nothing");
    assert_eq!(cluster.call(2, enable(false)), done);
    assert_eq!(cluster.call(1, enable(false)), done, "enabling is idempotent");
    cluster.wait_until("every node has the flag enabled", |cluster| {
        cluster.nodes.iter().all(|node| node.node.ctx.meta.cluster().is_enabled("wide"))
    });
    assert!(cluster.nodes.iter().all(|node| node.stop.is_none()));
    cluster.nodes[1].config.identity.flags.clear();
    cluster.restart(1);
    cluster.wait_until("the node without support stops", |cluster| cluster.nodes[1].stop.is_some());
    let Some(crate::StopReason::UnknownFlag { flag, .. }) = &cluster.nodes[1].stop else {
        panic!("{:?}", cluster.nodes[1].stop)
    };
    assert_eq!(flag, "wide");
}

#[test]
fn segments_of_a_range_without_an_assignment_stay_on_four_nodes() {
    let configure = |config: &mut Config| {
        pin_to_release_0_5(config);
        config.set("replication.factor", 3);
    };
    let mut cluster = RackedCluster::new(&["a"; 7], configure).cluster;
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    let ctx = &cluster.nodes[0].node.ctx;
    let range = cluster.nodes[0].root_range();
    let segments = (0..100).map(|seq| types::SegmentId { range, seq: types::SegmentSeq(seq) });
    let nodes = segments.flat_map(|segment| crate::write::placement::choose_replicas(ctx, segment).unwrap());
    assert_eq!(nodes.collect::<SortedSet<_>>().len(), 4);
}
