//! `malachi cluster status`: the cluster's health as seen by the connected node.

use client::{Client, ClusterNode, ClusterStatus, NodeId, Reason, RingPage, RingStep};
use serde_json::{Value, json};

use super::{NodeNames, Status, raft_health};
use crate::connect;
use crate::print::{self, Table};

pub(super) async fn run(args: Status) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let status = client.cluster().await?;
    let ring = match client.ring().await {
        // The cluster is still bootstrapping.
        Err(error) if error.reason() == Some(Reason::NoRing) => RingPage::default(),
        ring => ring?,
    };
    let names = NodeNames::from_status(&status);
    let (descriptions, degraded, total) =
        raft_health::describe_degraded(raft_health::all_groups(&status.group, &ring), &names);
    let cluster_id = client.cluster_id().map(|id| id.to_string());
    let sick = describe_sick(&client, &status).await;
    let warnings = warnings(&client, &status).await;
    if args.json {
        let mut report = to_json(&status, &descriptions, degraded);
        report["cluster_id"] = cluster_id.into();
        report["warnings"] = warnings.into();
        report["sick"] = sick.into();
        return Ok(print::line(&report)?);
    }
    let mut fields = summary(&status, &names);
    fields.splice(..0, cluster_id.map(|id| ("cluster_id", id)));
    fields.push(("healthy_groups", format!("{} of {total}", total - degraded)));
    fields.extend(descriptions.into_iter().map(|description| ("degraded", description)));
    fields.extend(sick.into_iter().map(|description| ("sick", description)));
    fields.extend(warnings.into_iter().map(|warning| ("warning", warning)));
    for (field, text) in fields {
        print::line(&format_args!("{field}{}{}", print::separator(), print::printable(&text)))?;
    }
    let mut table = Table::new(&[
        "NODE",
        "STATE",
        "HEALTH",
        "CONNECTED",
        "VNODES",
        "PEER ADDRESS",
        "CLIENT ADDRESS",
        "ATTRIBUTES",
        "ID",
    ]);
    for node in &status.nodes {
        table.row(vec![
            print::lossy(&node.name),
            node.state.name().to_owned(),
            node.health.name().to_owned(),
            if node.connected { "yes" } else { "no" }.to_owned(),
            node.vnodes.to_string(),
            print::lossy(&node.peer),
            node.client.as_ref().map(|client| print::lossy(client)).unwrap_or_default(),
            attributes(node).join(","),
            node.node.to_string(),
        ]);
    }
    Ok(table.print("(no nodes)")?)
}

/// Problems that the tables do not show, taken from the reporting node's explanation of itself.
async fn warnings(client: &Client, status: &ClusterStatus) -> Vec<String> {
    if status.nodes.iter().all(|node| node.node != status.responder) {
        return vec!["the reporting node is not a member of the cluster; see its `/ready`".to_owned()];
    }
    // The status must print even if this detail is unavailable.
    let Ok(explanation) = client.explain_node(status.responder).await else { return Vec::new() };
    let facts = explanation.facts.iter().filter(|(name, _)| {
        matches!(
            &name[..],
            b"view" | b"relayed" | b"no_quorum" | b"disk_fault" | b"full" | b"foreign_cluster"
        )
    });
    facts.map(|(_, text)| print::lossy(text)).collect()
}

/// Describes the nodes that run but are out of service. The connected broker answers without asking them.
async fn describe_sick(client: &Client, status: &ClusterStatus) -> Vec<String> {
    let mut sick = Vec::new();
    for node in status.nodes.iter().filter(|node| !node.connected) {
        // The status must print even if this detail is unavailable.
        let Ok(explanation) = client.explain_node(node.node).await else { break };
        if matches!(&explanation.cause[..], b"withdrawn" | b"unresponsive") {
            sick.push(format!("{}: {}", print::lossy(&node.name), print::lossy(&explanation.text)));
        }
    }
    sick
}

fn summary(status: &ClusterStatus, names: &NodeNames) -> Vec<(&'static str, String)> {
    let name_or_unknown =
        |node: Option<NodeId>| node.map_or_else(|| "unknown".to_owned(), |node| names.name_of(node));
    let members = |voter: bool| {
        let members = status.group.members.iter().filter(|member| member.voter == voter);
        members.map(|member| names.name_of(member.node)).collect::<Vec<_>>().join(",")
    };
    let mut fields = vec![
        ("reported_by", names.name_of(status.responder)),
        ("leader", name_or_unknown(status.leader)),
        ("term", status.term.to_string()),
        ("voters", members(true)),
    ];
    if status.group.members.iter().any(|member| !member.voter) {
        fields.push(("learners", members(false)));
    }
    fields.push(("vnodes", status.vnodes.to_string()));
    fields.push(("ring_version", status.ring_version.to_string()));
    if let Some(step) = status.pending {
        fields.push(("pending", describe_step(step)));
    }
    fields.push(("lease_holder", status.lease.map_or_else(|| "none".to_owned(), |node| names.name_of(node))));
    fields.push(("leaderless_groups", status.leaderless.to_string()));
    fields.extend(status.unlisted.iter().map(|node| ("unregistered", describe_unregistered(*node))));
    fields
}

fn describe_unregistered(node: NodeId) -> String {
    format!("{node} is connected, but is new, was removed, or has a duplicate name")
}

fn attributes(node: &ClusterNode) -> Vec<String> {
    let pair = |(key, value): &(bytes::Bytes, bytes::Bytes)| {
        format!("{}={}", print::lossy(key), print::lossy(value))
    };
    node.attributes.iter().map(pair).collect()
}

pub(in crate::command) fn describe_step(step: RingStep) -> String {
    match step {
        RingStep::Split { vnode, source, token } => format!("split {source} into {vnode} at {token}"),
        RingStep::Merge { vnode, into } => format!("merge {vnode} into {into}"),
    }
}

pub(in crate::command) fn step_json(step: RingStep) -> Value {
    match step {
        RingStep::Split { vnode, source, token } => {
            json!({ "step": "split", "vnode": vnode.0, "source": source.0, "token": token })
        }
        RingStep::Merge { vnode, into } => json!({ "step": "merge", "vnode": vnode.0, "into": into.0 }),
    }
}

fn to_json(status: &ClusterStatus, descriptions: &[String], degraded: usize) -> Value {
    let id = |node: Option<NodeId>| node.map(|node| node.to_string());
    let node = |node: &ClusterNode| {
        let attribute = |(key, value): &(bytes::Bytes, bytes::Bytes)| {
            (print::lossy(key), Value::from(print::lossy(value)))
        };
        json!({
            "id": node.node.to_string(),
            "name": print::lossy(&node.name),
            "state": node.state.name(),
            "health": node.health.name(),
            "connected": node.connected,
            "vnodes": node.vnodes,
            "peer": print::lossy(&node.peer),
            "client": node.client.as_ref().map(|client| print::lossy(client)),
            "incarnation": node.incarnation,
            "attributes": node.attributes.iter().map(attribute).collect::<serde_json::Map<_, _>>(),
        })
    };
    json!({
        "reported_by": status.responder.to_string(),
        "leader": id(status.leader),
        "term": status.term,
        "raft_group": raft_health::to_json(&status.group),
        "degraded_groups": degraded,
        "degraded": descriptions,
        "ring_version": status.ring_version,
        "vnodes": status.vnodes,
        "pending": status.pending.map(step_json),
        "lease_holder": id(status.lease),
        "leaderless_groups": status.leaderless,
        "unregistered": status.unlisted.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "nodes": status.nodes.iter().map(node).collect::<Vec<_>>(),
    })
}
