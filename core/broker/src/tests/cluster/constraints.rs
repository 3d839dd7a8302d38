//! Placement constraints of storage policies and vnodes.

use metadata::cluster::Policy;
use types::settings::{PREFER, REPLICAS, REQUIRE};
use wire::request::NodeChange;

use super::operator::change_node;
use super::placement::RackedCluster;
use super::*;

fn require(selector: &str) -> Policy {
    Policy::default().with(REQUIRE, selector)
}

impl RackedCluster {
    /// One node in each of the racks a to e, and a topic `t` with several segments of two replicas.
    fn with_records() -> Self {
        let mut racked = Self::new(&["a", "b", "c", "d", "e"], |config| config.segment_bytes = 150);
        assert_eq!(racked.cluster.call(0, create("t")), Reply::DONE);
        (0..7).for_each(|_| assert_eq!(racked.cluster.call(0, produce("t", &["x"])), produced(1)));
        racked
    }

    /// Applies the constraints to `t`, and returns the warnings.
    fn constrain(&mut self, policy: Policy) -> Vec<String> {
        let mut call = |request: Request| self.cluster.call(0, request);
        assert_eq!(call(Request::DefinePolicy { name: "p".into(), policy }), Reply::DONE);
        assert_eq!(
            call(wire::Request::BindTopicPolicy { topic: name("t"), name: name("p") }.into()),
            Reply::DONE
        );
        let Reply::Policy(effective) = call(wire::Request::GetPolicy { topic: name("t") }.into()) else {
            panic!()
        };
        self.cluster.advance(Duration::from_secs(40));
        effective.warnings
    }

    #[track_caller]
    fn assert_stored_in(&mut self, racks: &[&'static str]) {
        assert_eq!(self.cluster.call(0, produce("t", &["x"])), produced(1));
        let actual: SortedSet<_> = self.racks_of("t").into_iter().collect();
        assert_eq!(actual, [racks.iter().copied().collect()].into());
    }

    fn violations(&self) -> usize {
        self.cluster.nodes.iter().map(|node| node.node.gauges().domain_violations.segments).sum()
    }
}

#[test]
fn changing_a_policy_moves_old_and_new_segments() {
    let mut racked = RackedCluster::with_records();
    assert!(racked.constrain(require("rack in (d,e)")).is_empty());
    racked.assert_stored_in(&["d", "e"]);
    racked.constrain(require("rack notin (d,e)").with(REPLICAS, 3));
    racked.assert_stored_in(&["a", "b", "c"]);
    racked.constrain(Policy::default().with(REPLICAS, 2).with(PREFER, "rack in (d,e)"));
    racked.assert_stored_in(&["d", "e"]);
    // A range with one replica does not move for a soft rule.
    racked.constrain(require("rack=e").with(REPLICAS, 1));
    racked.assert_stored_in(&["e"]);
    assert_eq!(racked.violations(), 0);
    let Reply::Fetched(fetched) = racked.cluster.call(4, Request::Fetch(fetch("t"))) else { panic!() };
    assert_eq!(Page::decode(fetched).values, ["x"; 11]);
}

#[test]
fn unsatisfiable_constraint_is_reported_and_drops_no_replica() {
    let mut racked = RackedCluster::with_records();
    let warnings = racked.constrain(Policy::default().with(PREFER, "gpu"));
    assert_eq!(warnings, ["no node satisfies \"gpu\"; other nodes are used"]);
    assert_eq!(racked.cluster.call(0, produce("t", &["x"])), produced(1));
    assert_eq!(racked.constrain(require("gpu")), ["no node satisfies \"gpu\"; writes are refused"]);
    assert_eq!(racked.cluster.call(0, produce("t", &["x"])), failed(Reason::InsufficientDomains));
    let before = racked.racks_of("t");
    assert_eq!(racked.violations(), before.len());
    let holder = racked.cluster.segments(0, "t")[0].1.replicas[0];
    let drain = change_node(usize::try_from(holder.0 - 1).unwrap(), NodeChange::Drain, false);
    assert!(!matches!(racked.cluster.call(0, drain), Reply::Failed(_)));
    racked.cluster.advance(Duration::from_secs(60));
    assert_eq!(racked.racks_of("t"), before);
}

#[test]
fn new_cluster_spreads_its_vnodes_over_the_matching_nodes() {
    let mut racked = RackedCluster::new(&["a", "b", "c", "d"], |config| {
        if let BootstrapMode::Create { vnodes } = &mut config.bootstrap {
            *vnodes = 6;
        }
        config.set("vnode.replication.factor", 1);
        config.initial_nodes = Some(4);
        config.set("vnode.max.skew", 1);
        config.set("vnode.require", "rack!=a");
    });
    racked.cluster.advance(Duration::from_secs(60));
    let mut voters: Vec<NodeId> = racked.voters().unwrap().into_values().flatten().collect();
    voters.sort();
    assert_eq!(voters, [1, 1, 2, 2, 3, 3].map(id));
    // Every node still has hints from before the moves.
    for (index, topic) in ["a", "b", "c", "d", "e", "f", "g", "h"].into_iter().enumerate() {
        assert_eq!(racked.cluster.call(index % 4, create(topic)), Reply::DONE);
        for node in 0..4 {
            assert!(matches!(racked.cluster.call(node, Request::Fetch(fetch(topic))), Reply::Fetched(_)));
        }
    }
}

#[test]
fn node_that_a_hard_constraint_needs_cannot_be_stopped() {
    let mut racked = RackedCluster::with_records();
    racked.constrain(require("rack in (d,e)").with(REPLICAS, 3));
    assert_eq!(racked.cluster.call(0, produce("t", &["x"])), produced(1));
    let topic = racked.cluster.segments(0, "t")[0].0.range.topic;
    let ctx = &racked.cluster.nodes[0].node.ctx;
    assert_eq!([2, 3, 4].map(|node| placement_needs(ctx, topic, id(node))), [false, true, true]);
}

#[test]
fn topics_without_a_policy_expire_by_their_own_limits_while_the_policies_are_unreadable() {
    let mut racked = RackedCluster::new(&["a", "b", "c"], |config| {
        config.set("vnode.replication.factor", 1);
        config.segment_bytes = 1;
    });
    for topic in ["t", "unbound"] {
        assert_eq!(racked.cluster.call(0, create(topic)), Reply::DONE);
        assert_eq!(racked.cluster.call(0, produce(topic, &["x"])), produced(1));
    }
    racked.constrain(Policy::default());
    for topic in ["t", "unbound"] {
        let limit = crate::tests::policies::alter(topic, types::settings::RETENTION_BYTES, "0");
        assert_eq!(racked.cluster.call(0, limit), Reply::DONE);
    }
    racked.cluster.isolate(0);
    racked.cluster.advance(Duration::from_secs(130));
    let sealed =
        |topic| racked.cluster.segments(0, topic).iter().filter(|(_, it)| it.sealed_bytes() > 0).count();
    assert_eq!((sealed("t"), sealed("unbound")), (1, 0));
}

/// As when a request was queued on the node before the policy changed.
#[test]
fn excluded_node_opens_no_segment() {
    let mut racked = RackedCluster::new(&["a", "b", "c"], |_| {});
    assert_eq!(racked.cluster.call(0, create("t")), Reply::DONE);
    racked.constrain(require("rack in (b,c)"));
    let broker = &mut racked.cluster.nodes[0];
    let range = broker.root_range();
    broker.node.writer.claim_range(&mut broker.node.ctx, range);
    broker.step(Event::Timer);
    racked.cluster.deliver_all();
    // It would register one with another node as the primary, which would seal and delete it.
    let entry = racked.cluster.nodes[0].node.ctx.meta.state_for(range.topic).range(range).unwrap();
    assert_eq!(entry.next_segment_seq, types::SegmentSeq(0));
}

#[test]
fn own_replication_factor_applies_to_old_and_new_segments() {
    let mut racked = RackedCluster::with_records();
    for (text, count) in [("4", 4), ("1", 1)] {
        let alter = crate::tests::policies::alter("t", REPLICAS, text);
        assert_eq!(racked.cluster.call(4, alter), Reply::DONE);
        racked.cluster.advance(Duration::from_secs(40));
        assert_eq!(racked.cluster.call(0, produce("t", &["x"])), produced(1));
        assert_eq!(racked.racks_of("t").iter().map(|it| it.len()).collect::<SortedSet<_>>(), [count].into());
    }
}
