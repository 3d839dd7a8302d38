//! Tests the causes that `/ready` reports, and the disk replacement procedure that relies on them.

use crate::process::node::{
    Node, create_topic, runtime, start_cluster, three_nodes, wait_converged, wait_ready,
};
use crate::process::{Broker, wait_for, wait_until};

/// Waits until `/ready` returns 503 with `cause` and a detail that contains `text`. Returns the detail.
#[track_caller]
fn wait_unready(node: &Node, cause: &str, text: &str) -> String {
    let mut response = String::new();
    let found = wait_until(|| {
        response = node.fixture.http("/ready").unwrap_or_default();
        response.starts_with("HTTP/1.1 503") && response.contains(cause) && response.contains(text)
    });
    assert!(found, "{} does not report {cause}: {response}", node.name);
    assert!(node.fixture.http("/health").unwrap().starts_with("HTTP/1.1 200"), "a restart would not help");
    let body: serde_json::Value = serde_json::from_str(response.lines().last().unwrap()).unwrap();
    assert!(body["status"] == "not_ready" && body["cause"] == cause, "{body}");
    body["detail"].as_str().unwrap().to_owned()
}

/// Runs a command against `node` as the administrator, and returns its stdout or its failure.
fn malachi(node: &Node, line: &str) -> Result<String, String> {
    let mut command = node.fixture.command(&line.split(' ').collect::<Vec<_>>());
    command.env("MALACHI_PORT", node.fixture.port.to_string());
    command.env("MALACHI_USER", "admin").env("MALACHI_PASS", "admin123");
    let output = command.current_dir(node.fixture.dir.path()).output().unwrap();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(format!("{output:?}"))
    }
}

/// Starts a node that may warn about the peers that the test kills.
fn spawn(node: &Node) -> Broker {
    let mut broker = node.spawn();
    broker.allow_log(" WARN ");
    broker
}

#[test]
fn voter_and_non_voter_are_unready_until_the_quorum_returns() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    brokers.iter_mut().flatten().for_each(|broker| broker.allow_log(" WARN "));
    let [a, b, _] = &nodes;
    let d = Node::new("d").with_seeds(&a.seed_entry());
    let _non_voter = spawn(&d);
    wait_ready(&[&d]);
    assert_eq!(d.metric("malachi_raft_groups"), Some(0));

    brokers[0].take().unwrap().kill();
    brokers[2].take().unwrap().kill();
    wait_unready(b, "no_quorum", "cluster Raft group");
    wait_unready(&d, "no_quorum", "cluster Raft group");

    let _restarted = spawn(a);
    wait_ready(&[a, b, &d]);
}

/// Follows "Replace a node's disk" in `docs/operators/cluster.md`.
#[test]
fn every_disk_is_replaced_in_turn_under_the_same_name() {
    let nodes = ["a", "b", "c"].map(Node::new);
    let seeds = nodes.each_ref().map(Node::seed_entry).join(",");
    let nodes = nodes.map(|node| node.with_seeds(&seeds));
    let all = nodes.each_ref();
    let mut brokers = all.map(|node| Some(spawn(node)));
    wait_ready(&all);
    wait_converged(&all);
    create_topic(all[0], "t", &runtime());
    std::fs::write(all[0].fixture.dir.path().join("input"), "record\n".repeat(100)).unwrap();

    for (index, node) in nodes.iter().enumerate() {
        let survivor = all[(index + 1) % 3];
        malachi(all[0], "produce t --file input").unwrap();
        brokers[index].take().unwrap().kill();
        std::fs::remove_dir_all(node.fixture.log_dir()).unwrap();
        std::fs::remove_dir_all(node.fixture.raft_dir()).unwrap();
        brokers[index].insert(spawn(node)).allow_log("another node has the same name");

        let detail = wait_unready(node, "not_member", "--force");
        let remove = detail.split('`').nth(1).unwrap().strip_prefix("malachi ").unwrap();
        wait_for("the dry run to pass", || malachi(survivor, &format!("{remove} --dry-run")).is_ok());
        malachi(survivor, remove).unwrap();

        wait_ready(&all);
        wait_converged(&all);
        // Until the old node has left, a group has four voters and cannot survive the next replacement.
        wait_for("no Raft group to be degraded", || {
            malachi(survivor, "cluster status").is_ok_and(|status| status.contains("healthy_groups\t2 of 2"))
        });
        let mut listing = String::new();
        let rebuilt = wait_until(|| {
            listing = malachi(survivor, "segment ls t").unwrap_or_else(|failure| failure);
            let sealed: Vec<&str> = listing.lines().filter(|line| line.contains("\tsealed")).collect();
            let local = sealed.iter().filter(|line| line.contains(&format!("\t{}@", node.name))).count();
            local > index
                && sealed.len() == 3 * local
                && sealed.iter().all(|line| line.contains("\tcomplete"))
        });
        assert!(rebuilt, "{} lacks replicas:\n{listing}", node.name);
    }
    assert_eq!(malachi(all[2], "consume t").unwrap().matches("record").count(), 300);
}
