//! Tests that a vnode without a quorum affects only its own topics, also after a restart, and its recovery.

use std::time::Duration;

use types::keyspace::KeyHash;
use wire::response::{RaftGroupStatus, RingPage, VnodeInfo};

use crate::backup::{ok, refused};
use crate::explain::wait_told;
use crate::policies::malachi;
use crate::process::node::{Node, create_topic, runtime, wait_ready};
use crate::process::{Broker, Fixture, wait_for};

const TIMEOUT: Duration = Duration::from_secs(5);

fn spawn(node: &Node) -> Broker {
    let mut broker = node.spawn();
    broker.allow_log(" WARN ");
    broker
}

/// Repeats a command on `node` alone until it succeeds.
#[track_caller]
fn run(node: &Node, line: &str) {
    let args: Vec<&str> = line.split(' ').chain(["--no-direct-routing"]).collect();
    wait_for(&format!("`{line}` on {}", node.name), || malachi(&node.fixture, "admin", &args).is_ok());
}

fn write_record(node: &Node, topic: &str, value: &str) {
    let path = node.fixture.dir.path().join("input");
    std::fs::write(&path, value).unwrap();
    run(node, &format!("produce {topic} --file {}", path.display()));
}

/// Returns the ring once the vnodes are spread over all nodes and no membership is changing.
async fn settled_ring(node: &Node) -> Option<RingPage> {
    let admin = node.try_admin(TIMEOUT).await?;
    let has_voters = |group: &RaftGroupStatus, count: usize| {
        group.members.len() == count
            && group.members.iter().all(|member| member.voter && member.match_index >= group.commit)
    };
    // Only the leader of the cluster Raft group accepts a rebalance.
    if !has_voters(&admin.cluster().await.ok()?.group, 5) || admin.rebalance(false).await.ok()?.move_count > 0
    {
        return None;
    }
    let is_settled = |vnode: &VnodeInfo| {
        has_voters(&vnode.group, 3)
            && vnode.group.members.iter().all(|member| vnode.members.contains(&member.node))
    };
    admin.ring().await.ok().filter(|ring| ring.vnodes.iter().all(is_settled))
}

fn start_spread<const N: usize>(
    names: [&'static str; N],
    vnodes: &str,
) -> ([Node; N], [Option<Broker>; N], Vec<VnodeInfo>) {
    let mut nodes = names.map(Node::new);
    let seeds = nodes[0].seed_entry();
    nodes = nodes.map(|node| {
        // These tests need vnodes that two failures stop, in a ring that stays as it is.
        let fixture = node.fixture.with("MALACHI_LOG_VNODES", vnodes).with("MALACHI_BALANCE_DELAY_MS", "0");
        Node { fixture: fixture.with("MALACHI_VNODE_REPLICATION_FACTOR", "3"), ..node }.with_seeds(&seeds)
    });
    let runtime = runtime();
    let brokers = nodes.each_ref().map(|node| Some(spawn(node)));
    wait_ready(&nodes.each_ref());
    let mut ring = None;
    wait_for("the vnodes to be spread", || {
        ring = nodes.iter().find_map(|node| runtime.block_on(settled_ring(node)));
        ring.is_some()
    });
    (nodes, brokers, ring.unwrap().vnodes)
}

/// Topic names that the ring routes to `vnode`.
fn names_of(vnode: &VnodeInfo) -> impl Iterator<Item = String> {
    let is_owned = |name: &String| {
        u64::from(vnode.token.wrapping_sub(KeyHash::Xxh32.of(name.as_bytes()))) < vnode.hash_slots
    };
    (1000..10_000).map(|number| format!("t{number}")).filter(is_owned)
}

fn back_up_and_restore_the_healthy_topics(node: &Node, topic: &str) {
    let target = Fixture::new();
    let dir = target.dir.path().join("backup").display().to_string();
    let partial = ["backup_partial", "had no quorum"];
    refused(&node.fixture, &format!("backup create {dir}"), &partial);
    assert!(ok(&target, &format!("backup list {dir}")).contains("partial"));
    let _broker = target.start();
    refused(&target, &format!("backup verify {dir}"), &partial);
    refused(&target, &format!("restore {dir}"), &partial);
    ok(&target, &format!("restore {dir} --topic {topic}"));
    assert!(ok(&target, &format!("consume {topic}")).contains("during-the-outage"));
    assert!(ok(&target, &format!("restore {dir} --allow-gaps")).contains("2 topics"));
}

#[test]
fn restarted_node_serves_the_vnodes_that_have_a_quorum() {
    let (nodes, mut brokers, vnodes) = start_spread(["a", "b", "c", "d", "e"], "8");
    let runtime = runtime();
    let ids = nodes.each_ref().map(|node| node.status(&runtime).responder);
    let dead = &vnodes[0];
    let healthy =
        vnodes.iter().find(|vnode| vnode.members.iter().any(|id| !dead.members.contains(id))).unwrap();
    // The first two are a majority of `dead`, and at most one member of `healthy`.
    let mut order = [0, 1, 2, 3, 4];
    order.sort_by_key(|at| (!dead.members.contains(&ids[*at]), healthy.members.contains(&ids[*at])));
    let restarted = &nodes[order[2]];
    let lost = names_of(dead).next().unwrap();
    create_topic(restarted, &lost, &runtime);
    write_record(restarted, &lost, "before-the-outage");

    order[..3].iter().for_each(|at| brokers[*at].take().unwrap().kill());
    brokers[order[2]].insert(spawn(restarted)).wait_for_output("starting without the topics");
    wait_ready(&[restarted]);
    for (at, topic) in order[2..].iter().zip(names_of(healthy)) {
        create_topic(&nodes[order[3]], &topic, &runtime);
        write_record(&nodes[*at], &topic, "during-the-outage");
        wait_told(&restarted.fixture, &format!("consume {topic}"), &["during-the-outage"]);
        run(&nodes[*at], &format!("consume {topic} --group g"));
        wait_told(
            &nodes[*at].fixture,
            &format!("explain range {lost} 0"),
            &["no_metadata_leader", "has no quorum"],
        );
    }
    wait_told(&restarted.fixture, &format!("topic describe {lost}"), &["unavailable"]);
    wait_told(&restarted.fixture, &format!("explain node {}", restarted.name), &["serves no topics of"]);
    back_up_and_restore_the_healthy_topics(restarted, &names_of(healthy).next().unwrap());

    order[..2].iter().for_each(|at| brokers[*at] = Some(spawn(&nodes[*at])));
    write_record(restarted, &lost, "after-the-outage");
    wait_told(&restarted.fixture, &format!("consume {lost}"), &["before-the-outage", "after-the-outage"]);
}

#[test]
fn one_command_recovers_a_vnode_whose_majority_is_destroyed() {
    let (nodes, mut brokers, vnodes) = start_spread(["a", "b", "c", "d", "e", "f"], "4");
    let runtime = runtime();
    let ids = nodes.each_ref().map(|node| node.status(&runtime).responder);
    let mut order = [0, 1, 2, 3, 4, 5];
    order.sort_by_key(|at| !vnodes[0].members.contains(&ids[*at]));
    let [first, second, survivor, other, ..] = order.map(|at| &nodes[at]);
    let topics: Vec<String> = vnodes.iter().flat_map(|vnode| names_of(vnode).take(2)).collect();
    let records: String = (0..600).map(|number| format!("{number}\n")).collect();
    for topic in &topics {
        create_topic(survivor, topic, &runtime);
        write_record(survivor, topic, &records);
        wait_for("every replica to have the records", || {
            let table = malachi(&survivor.fixture, "admin", &["segment", "ls", topic]).unwrap_or_default();
            table.lines().filter(|line| line.trim_end().ends_with("600")).count() >= 3
        });
    }
    let recover = |mode| {
        malachi(&survivor.fixture, "nobody", &["cluster", "recover", first.name, second.name, mode, "--yes"])
    };
    assert_eq!(recover("--force").unwrap_err(), "Error: recovery_failed");

    order[..2].iter().for_each(|at| brokers[*at].take().unwrap().kill());
    // Segments that lost two replicas end in a gap, which is logged as an error.
    brokers.iter_mut().flatten().for_each(|broker| broker.allow_log(" ERROR "));
    let advice: [&str; 2] = [&format!("survivor {}", survivor.name), "malachi cluster recover"];
    wait_told(&other.fixture, &format!("explain range {} 0", topics[0]), &advice);
    wait_for("all nodes to notice the loss", || recover("--dry-run").is_ok());
    let report = recover("--force").unwrap();
    assert!(
        report.contains(&format!("force: vnode {}, from {}", vnodes[0].vnode, survivor.name)),
        "{report}"
    );

    let mut returned = spawn(first);
    returned.allow_log(" ERROR ");
    assert_eq!(returned.wait().code(), Some(78));
    assert!(returned.output().contains("admits no removed node"));
    for topic in &topics {
        write_record(other, topic, "after");
        wait_told(&other.fixture, &format!("consume {topic}"), &[&format!("{records}after\n")]);
    }
    wait_ready(&[survivor, other]);
}
