//! Collects the report of every node, through the one that the session is with.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use types::collections::SharedSort;
use wire::request::Subject;
use wire::response::{ClusterNode, ClusterStatus, Explanation, Verdict};

use super::Session;
use crate::checkup::Status::{Fail, Unknown, Warn};
use crate::checkup::{CHECKS, Check, Finding, NodeReport};
use crate::cluster::{NodeDetail, NodeNames};
use crate::cluster_health::{LOSS_FACT, LOSS_FIX, OLDER_LOSS_EFFECT, OLDER_LOSS_FACT};
use crate::explain::facts;
use crate::{cluster_health, lossy};

/// How long to wait for measurements in progress.
const PENDING_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The allowed difference from this machine's clock, which is the only outside reference.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);

/// What is known about one node.
#[derive(Debug, Default)]
pub(super) struct Examined {
    pub(super) name: String,
    pub(super) findings: Vec<Finding>,
    /// Empty if the node sent no report.
    pub(super) shared_settings: BTreeMap<String, Option<String>>,
    is_pending: bool,
}

/// Returns all nodes, sorted by name.
pub(super) async fn examine<S: Session>(session: &mut S, status: &ClusterStatus) -> Vec<Examined> {
    let names = NodeNames::from_status(status);
    let mut all = Vec::new();
    // The first request starts a node's measurements, so ask all before waiting for any.
    for node in &status.nodes {
        all.push(ask(session, node, &names).await);
    }
    let deadline = Instant::now() + PENDING_TIMEOUT;
    while all.iter().any(|examined| examined.is_pending) && Instant::now() < deadline {
        S::sleep(POLL_INTERVAL).await;
        for (examined, node) in all.iter_mut().zip(&status.nodes).filter(|(examined, _)| examined.is_pending)
        {
            *examined = ask(session, node, &names).await;
        }
    }
    all.shared_sort_by(|a, b| a.name.cmp(&b.name));
    all
}

async fn ask<S: Session>(session: &mut S, node: &ClusterNode, names: &NodeNames) -> Examined {
    let name = lossy(&node.name);
    let asked_at = SystemTime::now();
    let explanation = match session.explain(Subject::Node { node: node.node }).await {
        Ok(explanation) => explanation,
        Err(error) => {
            let findings = unknown(&CHECKS, &format!("cannot ask the node: {error}"), "retry");
            return Examined { name, findings, ..Examined::default() };
        }
    };
    let mut findings = health(node, &explanation, names);
    let Some(report) = NodeReport::of(&explanation) else {
        findings.extend(unknown(&CHECKS[4..], "the node did not answer", "bring the node back"));
        return Examined { name, findings, ..Examined::default() };
    };
    findings.extend(report.findings);
    let expected = asked_at - CLOCK_TOLERANCE..SystemTime::now() + CLOCK_TOLERANCE;
    if !expected.contains(&(UNIX_EPOCH + Duration::from_millis(report.time_ms))) {
        let detail = format!("over {CLOCK_TOLERANCE:?} from the clock of {}", S::LOCAL_MACHINE);
        findings.extend(Check::single("clock", Warn, detail, "synchronize both with NTP"));
    }
    Examined { name, findings, shared_settings: report.shared_settings, is_pending: report.is_pending }
}

fn unknown(checks: &[&'static str], detail: &str, fix: &str) -> Vec<Finding> {
    // The node table has the Kafka addresses and the zones. Most clusters have no schema registry or anonymous port.
    let checks = checks.iter().filter(|check| !["kafka", "zones", "schemas", "logins"].contains(*check));
    checks.flat_map(|check| Check::single(check, Unknown, detail, fix)).collect()
}

fn health(node: &ClusterNode, explanation: &Explanation, names: &NodeNames) -> Vec<Finding> {
    let mut check = Check::new("cluster");
    if explanation.verdict != Verdict::Progressing {
        let status = if explanation.verdict == Verdict::Stalled { Fail } else { Warn };
        check.add(status, lossy(&explanation.text), lossy(&explanation.next));
    }
    let detail = NodeDetail::new(node, explanation, names);
    for (status, count, state) in [
        (Fail, detail.segments_unavailable, "unavailable"),
        (Warn, cluster_health::under_replicated(explanation), "under-replicated"),
    ] {
        if let Some(count @ 1..) = count {
            let fix = "bring back the missing nodes; `malachi segment ls TOPIC` shows the replicas";
            check.add(status, format!("{count} segment(s) are {state}"), fix);
        }
    }
    for loss in facts(explanation, LOSS_FACT) {
        check.add(Fail, format!("{loss}; Kafka consumers stop there"), LOSS_FIX);
    }
    for loss in facts(explanation, OLDER_LOSS_FACT) {
        let fix = "right after `malachi upgrade finalize`, run `malachi topic accept-loss TOPIC`";
        check.add(Warn, format!("{loss}; {OLDER_LOSS_EFFECT}"), fix);
    }
    check.or_pass("up and serving")
}
