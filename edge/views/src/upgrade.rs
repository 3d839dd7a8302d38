//! Rolling upgrades: releases, the rollback floor, and whether a node can be stopped.

use std::fmt;

use serde::Serialize;
use utoipa::ToSchema;
use wire::Reason;
use wire::response::{
    self, ClusterNode, ClusterStatus, RaftMemberInfo, RaftMemberState, RingPage, UpgradeBlocker,
};

use crate::lossy;
use crate::raft_health::{GroupHealth, all_groups};

/// Endangered Raft groups that are described individually. The rest are only counted.
const DESCRIBED_GROUPS_MAX: usize = 10;

/// The progress of a rolling upgrade.
#[derive(Debug, Serialize, ToSchema)]
pub struct UpgradeStatus {
    /// The version of the metadata commands that the cluster accepts.
    pub machine_version: u16,
    /// The machine version after finalizing.
    pub target_version: u16,
    /// Number of vnodes that have not reached `machine_version` yet.
    pub vnodes_behind: u32,
    /// The oldest release that every node can run.
    pub rollback_floor: String,
    /// Whether some node runs a release newer than the floor, and so can go back.
    pub rollback_free: bool,
    /// What prevents finalizing, one entry per node.
    pub blockers: Vec<String>,
    /// Version caps that have no effect, and nodes that are below the floor.
    pub warnings: Vec<String>,
    /// The feature flags that would raise some node's on-disk format.
    pub format_flags: Vec<String>,
    /// Sorted by name.
    pub nodes: Vec<NodeBuild>,
}

/// What a node last registered about its build.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeBuild {
    pub name: String,
    pub alive: bool,
    pub release: String,
    /// The highest machine version that its release supports.
    pub machine_version_max: u16,
    /// Its `MALACHI_RA_MACHINE_VERSION`.
    #[schema(required)]
    pub version_cap: Option<u16>,
    /// The format of its data directories.
    pub format: u16,
    /// The highest format that its release reads.
    pub format_max: u16,
}

impl From<&response::UpgradeStatus> for UpgradeStatus {
    fn from(status: &response::UpgradeStatus) -> Self {
        let version = status.machine_version;
        let format = status.nodes.iter().map(|node| node.format).max().unwrap_or(0);
        let is_above_floor = |node: &response::NodeBuild| {
            node.release != status.floor && node.machine_version_max >= version && node.format_max >= format
        };
        let warning = |node: &response::NodeBuild| {
            let name = lossy(&node.name);
            if node.machine_version_max < version {
                return Some(format!("{name} has not registered a release with machine version {version}"));
            }
            let cap = node.pin.filter(|cap| *cap < version)?;
            Some(format!("{name} is capped at {cap}, but a cap cannot lower machine version {version}"))
        };
        let view = |node: &response::NodeBuild| NodeBuild {
            name: lossy(&node.name),
            alive: node.alive,
            release: lossy(&node.release),
            machine_version_max: node.machine_version_max,
            version_cap: node.pin,
            format: node.format,
            format_max: node.format_max,
        };
        Self {
            machine_version: version,
            target_version: status.target_version,
            vnodes_behind: status.vnodes_behind,
            rollback_floor: lossy(&status.floor),
            rollback_free: status.nodes.iter().any(is_above_floor),
            blockers: blockers(status),
            warnings: status.nodes.iter().filter_map(warning).collect(),
            format_flags: status.flags.iter().map(|flag| lossy(&flag.name)).collect(),
            nodes: status.nodes.iter().map(view).collect(),
        }
    }
}

fn blockers(status: &response::UpgradeStatus) -> Vec<String> {
    let describe = |(node, blocker): (&response::NodeBuild, UpgradeBlocker)| {
        let name = lossy(&node.name);
        match blocker {
            UpgradeBlocker::Down => format!("{name} is not alive: start it or remove it"),
            UpgradeBlocker::OldBuild => format!("{name} runs release {}: upgrade it", lossy(&node.release)),
            UpgradeBlocker::Pinned(cap) => {
                format!("{name} is capped at {cap}: restart it without MALACHI_RA_MACHINE_VERSION")
            }
        }
    };
    status.blockers().map(describe).collect()
}

/// The oldest release that every node can run, before and after a change.
#[derive(Debug, Serialize, ToSchema)]
pub struct FloorChange {
    pub before: String,
    pub after: String,
}

impl fmt::Display for FloorChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rollback floor: {} before, {} after", self.before, self.after)
    }
}

/// The result of finalizing an upgrade, or of its dry run.
#[derive(Debug, Serialize, ToSchema)]
pub struct Finalized {
    pub dry_run: bool,
    /// The machine version before.
    pub from: u16,
    /// The machine version after. Equal to `from` if there is nothing to finalize.
    pub to: u16,
    pub rollback_floor: FloorChange,
    /// In a dry run, the error code with which the request would be refused.
    #[schema(required)]
    pub refusal: Option<String>,
    /// The causes of the refusal, one entry per node.
    pub blockers: Vec<String>,
}

impl Finalized {
    /// The dry run.
    pub fn plan(status: &response::UpgradeStatus) -> Self {
        let blockers = blockers(status);
        Self {
            dry_run: true,
            from: status.machine_version,
            to: status.target_version,
            rollback_floor: FloorChange {
                before: lossy(&status.floor),
                after: lossy(&status.finalized_floor),
            },
            refusal: (!blockers.is_empty()).then(|| Reason::UpgradePending.as_str().to_owned()),
            blockers,
        }
    }

    /// The result once the cluster has accepted the plan.
    #[must_use]
    pub fn done(self) -> Self {
        Self { dry_run: false, refusal: None, blockers: Vec::new(), ..self }
    }
}

/// Whether a node can be stopped now. The answer reserves nothing, so stop one node at a time.
#[derive(Debug, Serialize, ToSchema)]
pub struct StopCheck {
    /// The node's name.
    pub name: String,
    pub can_stop: bool,
    /// The quorums that would be lost, or that could not be checked.
    pub risks: Vec<String>,
}

impl StopCheck {
    /// `segments_at_risk` comes from an `upgrade_status` request that named the node.
    pub fn new(node: &ClusterNode, cluster: &ClusterStatus, ring: &RingPage, segments_at_risk: u64) -> Self {
        let mut groups =
            all_groups(&cluster.group, ring).filter_map(|group| group_risk(&group, node, cluster));
        let mut risks: Vec<String> = groups.by_ref().take(DESCRIBED_GROUPS_MAX).collect();
        if let more @ 1.. = groups.count() {
            risks.push(format!("{more} more Raft group(s) are at risk"));
        }
        if segments_at_risk > 0 {
            risks.push(format!(
                "{segments_at_risk} segment(s) would have too few live replicas, or no successor that meets \
                 their placement rules. If all nodes are alive, see `malachi policy list`"
            ));
        }
        Self { name: lossy(&node.name), can_stop: risks.is_empty(), risks }
    }
}

fn group_risk(group: &GroupHealth<'_>, node: &ClusterNode, cluster: &ClusterStatus) -> Option<String> {
    if group.state.reported_by.is_none() {
        return Some(format!("{} has no reachable leader", group.name));
    }
    let voters = || group.state.members.iter().filter(|member| member.voter);
    voters().find(|member| member.node == node.node)?;
    // A leader still reports a member as in sync for a moment after its connection has closed.
    let remains = |member: &&RaftMemberInfo| {
        member.node != node.node
            && member.state == RaftMemberState::InSync
            && cluster.nodes.iter().any(|other| other.node == member.node && other.connected)
    };
    let left = voters().filter(remains).count();
    let total = voters().count();
    (2 * left <= total).then(|| format!("{} would have {left} of {total} voters in sync", group.name))
}
