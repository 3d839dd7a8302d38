//! The checks of `malachi doctor` and of the console's Doctor page.
//!
//! Each node checks itself. [`examine`] collects those reports, and adds what concerns the whole cluster.

mod cluster;
mod kafka;
mod lockouts;
mod nodes;
mod queries;
mod zones;

use std::time::Duration;

use serde::Serialize;
use types::collections::SharedSort;
use utoipa::ToSchema;
use wire::{Payload, Reason, Request};

use crate::Source;
use crate::checkup::{CHECKS, Finding, Status};

/// A session with the cluster to examine: the CLI's connection, or the caller of an HTTP request.
pub trait Session: Source {
    /// Names the machine that runs the checks. The nodes' clocks are compared with its clock.
    const LOCAL_MACHINE: &'static str;

    /// Sends one request and waits for its response.
    fn call(&mut self, request: Request) -> impl Future<Output = Result<Payload, Self::Error>> + Send;

    /// Why the broker refused a request. `None` for any other failure.
    fn reason(error: &Self::Error) -> Option<Reason>;

    /// Waits for `duration`.
    fn sleep(duration: Duration) -> impl Future<Output = ()> + Send;
}

/// How a cluster compares with the production checklist.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = DoctorReport)]
pub struct Report {
    /// The worst status of any finding.
    pub status: Status,
    /// In the order of the checklist. A check can have several.
    pub findings: Vec<Row>,
    /// The checks that were left out on request.
    pub skipped: Vec<String>,
    /// The number of the cluster's nodes, including those that did not answer.
    pub node_count: usize,
}

/// A finding and the nodes that it applies to.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = DoctorFinding)]
pub struct Row {
    #[serde(flatten)]
    pub finding: Finding,
    /// Node names, sorted. Empty if the finding is about the cluster.
    pub nodes: Vec<String>,
}

impl Report {
    /// The number of findings that have `status`.
    pub fn count(&self, status: Status) -> usize {
        self.findings.iter().filter(|row| row.finding.status == status).count()
    }
}

/// Checks the cluster, and reports all but the `skipped` checks. Waits up to 10 s for the nodes' measurements.
///
/// Fails only if the list of nodes cannot be read. Any other failure becomes an unknown finding.
pub async fn examine<S: Session>(session: &mut S, skipped: Vec<String>) -> Result<Report, S::Error> {
    let status = session.cluster().await?;
    let nodes = nodes::examine(session, &status).await;
    let findings = cluster::check(session, &status, &nodes).await;
    let mut rows: Vec<Row> = findings.into_iter().map(|finding| Row { finding, nodes: Vec::new() }).collect();
    for node in nodes {
        for finding in node.findings {
            match rows.iter_mut().find(|row| row.finding == finding) {
                Some(row) if row.nodes.contains(&node.name) => {}
                Some(row) => row.nodes.push(node.name.clone()),
                None => rows.push(Row { finding, nodes: vec![node.name.clone()] }),
            }
        }
    }
    rows.retain(|row| !skipped.contains(&row.finding.check));
    rows.shared_sort_by_key(|row| CHECKS.iter().position(|check| *check == row.finding.check));
    let worst = rows.iter().map(|row| row.finding.status).max().unwrap_or(Status::Pass);
    Ok(Report { status: worst, findings: rows, skipped, node_count: status.nodes.len() })
}
