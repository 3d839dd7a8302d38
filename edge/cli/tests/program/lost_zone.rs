//! A zone whose nodes started first, and so got most votes, is lost.

use wire::Request;
use wire::request::SettingChanges;

use crate::process::node::{Node, create_topic, runtime, wait_converged};
use crate::process::{Broker, wait_for};

fn node_in(zone: &str, name: &'static str, seed: Option<&Node>) -> Node {
    let mut node = Node::new(name);
    if let Some(seed) = seed {
        node = node.with_seeds(&seed.seed_entry());
    }
    node.fixture = node.fixture.with("MALACHI_NODE_ATTRIBUTES", &format!("zone={zone}"));
    node
}

fn start(node: &Node) -> Broker {
    let mut broker = node.start();
    broker.allow_log(" WARN ");
    broker
}

/// Creates the topic `mine`, whose partitions are on these nodes.
fn assign(node: &Node, partitions: &[[&Node; 3]]) {
    let runtime = runtime();
    let request = Request::CreateFixedTopic {
        topic: Some("mine".into()),
        partitions: partitions.len().try_into().unwrap(),
        settings: SettingChanges::default(),
        dry_run: false,
        assignments: partitions
            .iter()
            .map(|set| set.map(|it| it.status(&runtime).responder).to_vec())
            .collect(),
    };
    runtime.block_on(async { node.admin().await.call(request).await }).unwrap();
}

#[test]
fn cluster_serves_without_the_zone_that_formed_it() {
    let a1 = node_in("a", "a1", None);
    let a2 = node_in("a", "a2", Some(&a1));
    let b = node_in("b", "b", Some(&a1));
    let c = node_in("c", "c", Some(&a1));
    let zone_a = [start(&a1), start(&a2)];
    let _zone_b = start(&b);
    wait_converged(&[&a1, &a2, &b]);
    let crowded =
        "WARN zones losing zone a would stop: cluster Raft group (2 of 3 voters), vnode 0 (2 of 3 voters)";
    crate::doctor::expect(&b.fixture, "doctor", 2, &[crowded]);
    create_topic(&b, "early", &runtime());
    let unspread = "WARN zones losing zone a would stop partitions that the cluster has not spread: early-0 ";
    crate::doctor::expect(&b.fixture, "doctor", 2, &[unspread]);

    let _zone_c = start(&c);
    let spread = "pass zones the cluster would serve without any one of: zone a, zone b, zone c";
    crate::doctor::expect(&b.fixture, "doctor", 2, &[spread]);

    assign(&b, &[[&a1, &b, &c], [&b, &a1, &a2]]);
    let manual = "WARN zones losing zone a would stop manually assigned partitions: mine-1 Fix: reassign";
    let others = "pass zones the cluster would serve without any one of: zone b, zone c";
    crate::doctor::expect(&b.fixture, "doctor", 2, &[manual, others]);
    b.fixture.run("topic alter mine --auto-assign").unwrap();
    crate::doctor::expect(&b.fixture, "doctor", 2, &[spread]);

    create_topic(&b, "before", &runtime());
    b.fixture.run("produce before --sample 1").unwrap();

    drop(zone_a);
    create_topic(&c, "after", &runtime());
    for topic in ["before", "after"] {
        wait_for("a write without zone a", || c.fixture.run(&format!("produce {topic} --sample 1")).is_ok());
    }
}
