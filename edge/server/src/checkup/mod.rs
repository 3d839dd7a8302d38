//! A node's part of `malachi doctor`: the checks that need its settings, certificates, disks or clock.
//!
//! The core knows none of these, so the driver attaches the report to the node's explanation of itself. Any
//! node forwards `explain`, so one connection checks the whole cluster. Building a report does no I/O.

mod host;
mod passwords;
mod schema_registry;
mod settings;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use broker::cluster_clock::Reading;
use broker::{HeldSplit, LaggingGroup, Node};
use bytes::Bytes;
use types::NodeId;
use views::checkup::{Check, FACT, Finding, NodeReport, Status};
use wire::response::{Explanation, GroupState};

use crate::config::{Config, join};
use crate::driver::Disks;
use crate::identity::Auth;
use crate::tls::Tls;

/// Builds this node's reports.
#[derive(Debug)]
pub(crate) struct Checkup {
    pub(crate) id: NodeId,
    /// The part that cannot change while the process runs.
    fixed: NodeReport,
    pub(crate) configured: Vec<views::setting::Setting>,
    /// The value of [`views::join::FACT`].
    join_settings: Bytes,
    requires_login: bool,
    certificates: Vec<Arc<Tls>>,
    passwords: passwords::Passwords,
    schema_registry: Option<schema_registry::RegistryProbe>,
}

impl Checkup {
    /// `descriptors` is the limit on open files.
    pub(crate) fn new(
        id: NodeId,
        config: &Config,
        descriptors: u64,
        certificates: Vec<Arc<Tls>>,
        auth: Arc<Auth>,
    ) -> Self {
        let mut findings = settings::check(config, descriptors);
        for dir in [&config.storage.log_dir, &config.storage.raft_dir] {
            findings.extend(host::file_system(dir));
        }
        let fixed = NodeReport { findings, ..NodeReport::default() };
        let configured = config.settings.to_vec();
        let join_settings = serde_json::to_vec(&join::settings(&configured)).expect("all keys are strings");
        let requires_login = config.http.requires_login;
        Self {
            id,
            fixed,
            configured,
            join_settings: join_settings.into(),
            requires_login,
            certificates,
            passwords: passwords::Passwords::new(auth),
            schema_registry: config.http.schema_registry.clone().map(schema_registry::RegistryProbe::new),
        }
    }

    /// Adds a report to this node's explanation of itself.
    pub(crate) fn attach(
        &mut self,
        explanation: &mut Explanation,
        node: &Node,
        disks: &Disks,
        clock: Reading,
    ) {
        let json = serde_json::to_string(&self.report(node, disks, clock)).expect("all keys are strings");
        explanation.facts.push((FACT.into(), json.into()));
        // The node that the client asks removes this fact if the client may not see settings.
        if let Some(fact) = explanation.facts.iter_mut().find(|fact| fact.0 == views::join::FACT) {
            fact.1.clone_from(&self.join_settings);
        }
    }

    fn report(&mut self, node: &Node, disks: &Disks, clock: Reading) -> NodeReport {
        let now = SystemTime::now();
        let mut measured: Vec<Finding> = self.passwords.check(node);
        if let Some(probe) = &mut self.schema_registry {
            measured.extend(probe.check());
        }
        measured.extend(self.certificates.iter().flat_map(|tls| host::certificate(tls, now)));
        measured.extend(host::clock(clock, node.registered_peers().next().is_some()));
        for (name, volume) in ["log", "Raft"].into_iter().zip(disks.health()) {
            measured.extend(host::space(name, volume.space()));
            measured.extend(host::fsync(name, volume.fsync_times(), volume.problem()));
        }
        measured.extend(node.group_lags().groups.iter().flat_map(retention_of_group));
        measured.extend(node.held_splits().iter().flat_map(held_split));
        let mut report = self.fixed.clone();
        if node.has_default_produce_quota() {
            report.findings.retain(|finding| finding.detail != settings::NO_QUOTA);
        }
        let overridden = node.overridden_settings();
        report.shared_settings = settings::shared(&self.configured, &overridden);
        let kept_bytes = node.default_retention_bytes().map(|bytes| bytes.to_string());
        report.shared_settings.insert(types::settings::RETENTION_BYTES.to_owned(), kept_bytes);
        measured.extend(settings::check_shared(&report.shared_settings, &overridden, self.requires_login));
        report.is_pending = measured.iter().any(|finding| finding.status == Status::Unknown);
        report.time_ms = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        report.findings.extend(measured);
        report
    }
}

fn held_split(HeldSplit { topic, reader }: &HeldSplit) -> Vec<Finding> {
    let due = format!("topic {topic} is above the split threshold and does not split");
    let Some(reader) = reader else {
        let detail = format!("{due}, because one of its Kafka consumers may have no group");
        let fix = "check that its Kafka groups are stable, or split it with `malachi range split`";
        return Check::single("kafka", Status::Warn, detail, fix);
    };
    let detail = format!(
        "{due}, because Kafka client {:?} of user {:?} has read it without a group",
        reader.id, reader.user
    );
    let fix = format!(
        "if all its Kafka consumers subscribe as groups by now, run `malachi topic alter {topic} --unpin`; otherwise \
         use `malachi range split`, and then restart the others"
    );
    Check::single("kafka", Status::Warn, detail, &fix)
}

/// Warns of a consumer group that has lost records, or will unless it reads faster. One that reads nothing may be
/// idle on purpose, so it gets a warning only on its last day.
fn retention_of_group(LaggingGroup { topic, group, progress, .. }: &LaggingGroup) -> Vec<Finding> {
    let headroom = progress.headroom;
    let left = headroom.ms().map(types::readable::millis);
    let are_offsets_first = headroom.cause() == Some(wire::response::HeadroomCause::OffsetsExpiry);
    let detail = match (progress.state, left) {
        (GroupState::LostRecords, _) => format!("has lost {} record(s)", progress.lost_records),
        (state, _) if !headroom.is_short() && (state == GroupState::Stalled || are_offsets_first) => {
            return Vec::new();
        }
        (_, Some(left)) if are_offsets_first => {
            let detail = format!(
                "group {group} of topic {topic} has a lag of {} and no members, and its offsets expire in about {left}",
                progress.lag
            );
            let fix = "start a consumer, raise MALACHI_KAFKA_GROUP_RETENTION_MS, or delete the group if it is not needed";
            return Check::single("retention", Status::Warn, detail, fix);
        }
        (state @ (GroupState::FallingBehind | GroupState::Blocked | GroupState::Stalled), Some(left)) => {
            format!(
                "is {}, and will lose records in about {left} at this rate",
                state.name().replace('_', " ")
            )
        }
        _ => return Vec::new(),
    };
    let fix = "find the cause with `malachi explain group`; a longer retention buys time";
    Check::single("retention", Status::Warn, format!("group {group} of topic {topic} {detail}"), fix)
}
