//! `malachi cluster status`: the cluster's health as seen by the connected node.

use client::{ClusterStatus, NodeId, RingStep};
use views::cluster::{Cluster, NodeNames};

use super::Status;
use crate::connect;
use crate::print::{self, Table};
use crate::source::Remote;

pub(super) async fn run(args: Status) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let status = client.cluster().await?;
    let view = Cluster::gather(&mut Remote(&client), &status, Some(client.cluster_id())).await?;
    if args.json {
        return Ok(print::json(&view)?);
    }
    let Cluster { cluster_id, raft_groups: total, degraded_groups, degraded, sick, warnings, nodes, .. } =
        view;
    let mut fields = summary(&status, &NodeNames::from_status(&status));
    fields.splice(..0, cluster_id.map(|id| ("cluster_id", id)));
    fields.push(("healthy_groups", format!("{} of {total}", total - degraded_groups)));
    fields.extend(degraded.into_iter().map(|description| ("degraded", description)));
    fields.extend(sick.into_iter().map(|description| ("sick", description)));
    fields.extend(warnings.into_iter().map(|warning| ("warning", warning)));
    // The rest is worth showing even if this request fails.
    let tier = views::tier::TierStatus::from(client.tier_status().await.unwrap_or_default());
    fields.extend(crate::command::tier::summary(&tier));
    fields.extend(tier.problems.iter().map(|it| ("warning", format!("tiered storage: {}", it.detail))));
    for (field, text) in fields {
        print::line(&format_args!("{field}{}{}", print::separator(), print::printable(&text)))?;
    }
    let mut columns = vec![
        "NODE",
        "STATE",
        "HEALTH",
        "CONNECTED",
        "VNODES",
        "PEER ADDRESS",
        "CLIENT ADDRESS",
        "ATTRIBUTES",
        "ID",
    ];
    if nodes.iter().any(|node| node.kafka.is_some()) {
        columns.extend(["KAFKA ID", "KAFKA ADDRESS"]);
    }
    let mut table = Table::new(&columns);
    for (node, view) in status.nodes.iter().zip(nodes) {
        let mut row = vec![
            print::lossy(&node.name),
            node.state.name().to_owned(),
            node.health.name().to_owned(),
            if node.connected { "yes" } else { "no" }.to_owned(),
            node.vnodes.to_string(),
            print::lossy(&node.peer),
            node.client.as_ref().map(|client| print::lossy(client)).unwrap_or_default(),
            view.attributes.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(","),
            node.node.to_string(),
        ];
        row.extend(view.kafka.into_iter().flat_map(|it| [it.id.to_string(), it.addresses.join(",")]));
        row.resize(columns.len(), String::new());
        table.row(row);
    }
    Ok(table.print("(no nodes)")?)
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

pub(in crate::command) fn describe_step(step: RingStep) -> String {
    match step {
        RingStep::Split { vnode, source, token } => format!("split {source} into {vnode} at {token}"),
        RingStep::Merge { vnode, into } => format!("merge {vnode} into {into}"),
    }
}
