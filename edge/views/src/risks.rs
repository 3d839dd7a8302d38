//! Finds what a node change endangers: Raft majorities, and records that no other node can supply.

use types::NodeId;
use wire::request::{NodeChange, Subject};
use wire::response::{ClusterStatus, NodeState, RaftMemberInfo, RaftMemberState};

use crate::raft_health::{GroupHealth, all_groups};
use crate::{Source, lossy};

/// Returns one warning per risk. Call it before making the change.
pub async fn find(
    source: &mut impl Source,
    status: &ClusterStatus,
    node: NodeId,
    change: NodeChange,
) -> Vec<String> {
    let remaining =
        status.nodes.iter().filter(|other| other.state == NodeState::Active && other.node != node).count();
    match change {
        NodeChange::ForceRemove => of_forced_removal(source, status, node).await,
        NodeChange::Shrink if remaining == 1 => {
            vec!["only one active node remains; every record will depend on its disk".to_owned()]
        }
        NodeChange::Drain | NodeChange::Shrink if remaining == 2 => {
            vec!["only two active nodes remain; the cluster loses quorum if either fails".to_owned()]
        }
        NodeChange::Drain | NodeChange::Shrink | NodeChange::Undrain | NodeChange::Remove => Vec::new(),
    }
}

/// A check that fails is a warning too, so that it cannot block the removal.
async fn of_forced_removal(source: &mut impl Source, status: &ClusterStatus, node: NodeId) -> Vec<String> {
    let is_up = |id: NodeId| status.nodes.iter().any(|listed| listed.node == id && listed.connected);
    let mut warnings = match source.ring().await {
        Ok(ring) => {
            all_groups(&status.group, &ring).filter_map(|group| group_risk(&group, node, is_up)).collect()
        }
        Err(error) => vec![format!("cannot check the Raft groups: {error}")],
    };
    let facts =
        source.explain(Subject::Node { node }).await.map(|explanation| explanation.facts).unwrap_or_default();
    match facts.iter().find(|(name, _)| name == "segments_at_risk").map(|(_, count)| lossy(count)) {
        Some(count) if count == "0" => {}
        Some(count) => warnings.push(format!(
            "{count} segment(s) may have records that no other reachable node holds; removal can lose them"
        )),
        None => warnings.push("cannot check whether the node holds the last replica of a segment".to_owned()),
    }
    if let Some((_, reason)) = facts.iter().find(|(name, _)| name == "not_counted") {
        warnings.push(format!("more segments may be at risk: {}", lossy(reason)));
    }
    warnings
}

/// Dropping a voter is itself a Raft entry, so the majority is counted from all current voters.
fn group_risk(group: &GroupHealth<'_>, node: NodeId, is_up: impl Fn(NodeId) -> bool) -> Option<String> {
    let members = &group.state.members;
    let voters = group.voters();
    let has_failed =
        |member: &&RaftMemberInfo| matches!(member.state, RaftMemberState::Stopped | RaftMemberState::Lost);
    let works = |id: NodeId| is_up(id) && members.iter().filter(has_failed).all(|member| member.node != id);
    let left = voters.iter().filter(|id| **id != node && works(**id)).count();
    let total = voters.len();
    (voters.contains(&node) && 2 * left <= total).then(|| {
        format!(
            "{} has no majority without this node ({left} of {total} voters), and removal cannot restore one; \
             bring voters back, or see `malachi cluster recover`",
            group.name
        )
    })
}
