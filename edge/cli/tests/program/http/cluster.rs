//! `/api/v1` on three nodes. Each check runs on every node, so it covers leaders and followers alike.

use client::Fetch;
use serde_json::{Value, json};

use super::client::{Http, enable_console};
use super::topics::{all, column, records};
use crate::process::node::{Node, create_topic, runtime, start_cluster, three_nodes, wait_for_topic};
use crate::process::{Broker, wait_for};

fn start() -> ([Node; 3], [Option<Broker>; 3], [Http; 3]) {
    let mut nodes = three_nodes();
    let apis = nodes.each_mut().map(|node| enable_console(&mut node.fixture));
    let brokers = start_cluster(&nodes);
    (nodes, brokers, apis.map(|api| api.login("admin", "admin123")))
}

/// Repeats a GET until its body satisfies `holds`, and returns that body.
#[track_caller]
pub(super) fn eventually(api: &Http, path: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let mut body = Value::Null;
    wait_for(path, || {
        body = api.get(&format!("/api/v1{path}")).json();
        holds(&body)
    });
    body
}

#[test]
fn every_node_reports_load_lag_assignment_and_disks() {
    let (nodes, _brokers, apis) = start();
    let runtime = runtime();
    create_topic(&nodes[0], "t", &runtime);
    for node in &nodes {
        wait_for_topic(node, "t", &runtime);
    }
    let client = runtime.block_on(nodes[0].admin());
    runtime.block_on(client.produce("t", &records(30))).unwrap();
    for api in &apis {
        eventually(api, "/topics/t/ranges", |page| {
            let range = &page["items"][0];
            range["end_offset"] == 30 && range["records"] == 30 && range["bytes"].as_u64() > Some(30)
        });
        eventually(api, "/topics", |page| page["items"][0]["bytes"].as_u64() > Some(30));
        wait_for("the preview", || {
            let preview = json!({ "to": "start", "dry_run": true });
            api.post("/api/v1/topics/t/groups/g", preview).json()["lag_after"] == 30
        });
        eventually(api, "/cluster/nodes/b", |node| node["disks"][1]["total_bytes"].as_u64() > Some(0));
    }
    let fetch = Fetch {
        topic: Some("t".into()),
        group: Some("g".into()),
        member: Some("m:7".into()),
        ..Fetch::default()
    };
    for api in &apis {
        eventually(api, "/topics/t/groups/g", |group| {
            // A fetch joins the group or renews the membership.
            drop(runtime.block_on(client.fetch(fetch.clone())));
            let member = &group["members"][0];
            member["assignment"] == json!([0])
                && member["user"] == "admin"
                && member["address"] == "127.0.0.1"
                && group["lag"] == 30
        });
    }
}

#[test]
fn every_node_reshards_and_a_killed_node_is_reported() {
    let (_nodes, mut brokers, apis) = start();
    for (api, to) in apis.iter().zip([2, 3, 4]) {
        wait_for("a rebalance plan", || {
            let plan = api.post("/api/v1/cluster/rebalance", json!({ "dry_run": true }));
            plan.status == 200 && plan.json()["refusal"].is_null()
        });
        eventually(api, "/cluster", |cluster| {
            // Repeated, because a new leader does not know the target.
            api.post("/api/v1/cluster/reshard", json!({ "to": to }));
            cluster["vnodes"] == to && cluster["pending"].is_null()
        });
    }
    let api = &apis[0];
    eventually(api, "/cluster", |cluster| cluster["vnodes"] == 4 && cluster["degraded_groups"] == 0);
    assert_eq!(column(&all(api, "/cluster/ring?", 3), "share"), json!([0.25, 0.25, 0.25, 0.25]));

    let preview = api.post("/api/v1/cluster/nodes/c/drain", json!({ "dry_run": true })).ok();
    assert!(preview["warnings"][0].as_str().unwrap().starts_with("only two active nodes"), "{preview}");
    assert_eq!(api.get("/api/v1/cluster/nodes/c").ok()["node"]["state"], "active");

    brokers[2].take().unwrap().kill();
    let dead = eventually(api, "/cluster/nodes/c", |node| node["node"]["connected"] == false);
    assert_eq!(dead["disks"], json!([]));
    eventually(api, "/cluster", |cluster| cluster["degraded"].to_string().contains("c is unreachable"));
    for (change, state) in [("drain", "draining"), ("undrain", "active")] {
        eventually(api, "/cluster/nodes/c", |node| {
            api.post(&format!("/api/v1/cluster/nodes/c/{change}"), json!({}));
            node["node"]["state"] == state
        });
    }
    eventually(api, "/cluster", |cluster| {
        api.post("/api/v1/cluster/nodes/c/remove", json!({ "force": true }));
        cluster["nodes"].as_array().is_some_and(|nodes| nodes.len() == 2)
    });
}
