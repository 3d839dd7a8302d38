//! Tests the causes that `/ready` reports, and the disk replacement procedure that relies on them.

use crate::explain::wait_told;
use crate::process::node::{Node, create_topic, runtime, start_cluster, three_nodes, wait_ready};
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
    crate::shell::outcome(node.fixture.cli(line).env("MALACHI_USER", "admin").env("MALACHI_PASS", "admin123"))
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
    for node in [b, &d] {
        wait_told(&node.fixture, &format!("explain node {}", node.name), &["stalled", "cut_off", "stale"]);
        wait_told(&node.fixture, "cluster status", &["warning\tstale"]);
    }

    let _restarted = spawn(a);
    wait_ready(&[a, b, &d]);
}

/// Follows "Replace a dead node" in `docs/operators/cluster.md`, and waits for nothing but `/ready`.
#[test]
fn every_disk_is_replaced_in_turn_under_the_same_name() {
    let nodes = ["a", "b", "c"].map(Node::new);
    let seeds = nodes.each_ref().map(Node::seed_entry).join(",");
    // A killed lease holder delays the replacement until its lease expires.
    let nodes = nodes.map(|node| {
        let fixture = node
            .fixture
            .with("MALACHI_LEASE_DURATION_MS", "3000")
            .with("MALACHI_LEASE_RENEW_DEADLINE_MS", "2500")
            .with("MALACHI_LEASE_RETRY_PERIOD_MS", "300");
        Node { fixture, ..node }.with_seeds(&seeds)
    });
    let all = nodes.each_ref();
    let mut brokers = all.map(|node| Some(spawn(node)));
    wait_ready(&all);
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
        wait_told(&survivor.fixture, &format!("explain node {}", node.name), &["unregistered", remove]);
        wait_for("a dry run without warnings", || {
            malachi(survivor, &format!("{remove} --dry-run --json"))
                .is_ok_and(|report| report.contains(r#""warnings":[]"#))
        });
        let second = format!("cluster remove {} --force --dry-run --json", survivor.name);
        wait_for("a warning about removing a second node", || {
            malachi(survivor, &second).is_ok_and(|report| report.contains("vnode 0 has no majority"))
        });
        // A removal whose reply is lost in an election has still happened.
        wait_for("the removal", || malachi(survivor, &format!("{remove} --yes")).is_ok() || node.is_ready());
        wait_ready(&all);
    }
    assert_eq!(malachi(all[2], "consume t").unwrap().matches("record").count(), 300);
}
