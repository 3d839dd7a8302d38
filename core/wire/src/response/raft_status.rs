//! Raft group status: the form shown to operators, and the reports from which it is merged.
//!
//! Only the leader knows each member's replication progress, and only a replica's own node knows that the
//! replica has failed.

use types::codec::Codec;
use types::{NodeId, VnodeId, limits};

/// A Raft group as its leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct RaftGroupStatus {
    /// The leader that reported this status. If `None`, `members` is the responding node's local view, which
    /// is empty unless that node is a member.
    pub reported_by: Option<NodeId>,
    /// The commit index.
    pub commit: u64,
    /// Unordered.
    #[codec(len = ..=limits::RAFT_MEMBERS_MAX)]
    pub members: Vec<RaftMemberInfo>,
}

/// A member of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct RaftMemberInfo {
    pub node: NodeId,
    /// False for a learner, which is promoted once it has caught up.
    pub voter: bool,
    pub state: RaftMemberState,
    /// The last log index the leader knows the member has; 0 if no leader reported.
    pub match_index: u64,
}

/// The replication state of a Raft group member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub enum RaftMemberState {
    /// Keeping up with the leader.
    InSync = 0,
    /// Responsive, but many entries behind.
    CatchingUp = 1,
    /// Not responding to the leader.
    Unreachable = 2,
    /// The member's log failed, and it is stopped until its node restarts.
    Stopped = 3,
    /// The member's stored state is corrupt or missing. The leader will replace it.
    Lost = 4,
    /// No report is available.
    Unknown = 5,
}

/// One node's report on a Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct RaftGroupReport {
    pub vnode: VnodeId,
    /// The reporting node's term.
    pub term: u64,
    pub reported: ReportedStatus,
}

/// The status a node reports for a Raft group that it leads or whose local replica has failed.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum ReportedStatus {
    /// The node is the leader and reports the full status.
    Leader(RaftGroupStatus) = 0,
    /// The local replica is stopped until the node restarts.
    Stopped = 1,
    /// The local replica is corrupt or missing.
    Lost = 2,
}

impl RaftMemberState {
    /// The name used in CLI and JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::InSync => "in_sync",
            Self::CatchingUp => "catching_up",
            Self::Unreachable => "unreachable",
            Self::Stopped => "stopped",
            Self::Lost => "lost",
            Self::Unknown => "unknown",
        }
    }
}

impl RaftGroupStatus {
    /// Maximum encoded size.
    pub const BYTES_MAX: usize =
        Self::BYTES_MIN + NodeId::BYTES_MIN + limits::RAFT_MEMBERS_MAX * RaftMemberInfo::BYTES_MIN;
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn state(members: usize) -> RaftGroupStatus {
        let member = |number: usize| RaftMemberInfo {
            node: NodeId(number as u128),
            voter: number.is_multiple_of(2),
            state: RaftMemberState::ALL[number % RaftMemberState::ALL.len()],
            match_index: number as u64,
        };
        RaftGroupStatus {
            reported_by: Some(NodeId(1)),
            commit: 90_000,
            members: (0..members).map(member).collect(),
        }
    }

    #[test]
    fn reports_round_trip_and_reject_other_input() {
        let reports = [
            ReportedStatus::Leader(state(limits::RAFT_MEMBERS_MAX)),
            ReportedStatus::Stopped,
            ReportedStatus::Lost,
        ];
        let reports: Vec<RaftGroupReport> = (0..).zip(reports).map(report).collect();
        let bytes = reports.to_bytes();
        assert_eq!(Vec::<RaftGroupReport>::from_bytes(bytes.clone()).unwrap(), reports);
        for end in 0..bytes.len() {
            assert!(Vec::<RaftGroupReport>::from_bytes(bytes.slice(..end)).is_err(), "{end}");
        }
    }

    #[test]
    fn oversized_member_list_is_rejected() {
        let reported = ReportedStatus::Leader(state(limits::RAFT_MEMBERS_MAX + 1));
        let bytes = vec![report((0, reported))].to_bytes();
        assert!(Vec::<RaftGroupReport>::from_bytes(bytes).is_err());
    }

    #[test]
    fn largest_status_encodes_to_bytes_max() {
        assert_eq!(state(limits::RAFT_MEMBERS_MAX).to_bytes().len(), RaftGroupStatus::BYTES_MAX);
    }

    fn report((vnode, reported): (u64, ReportedStatus)) -> RaftGroupReport {
        RaftGroupReport { vnode: VnodeId(vnode), term: 7, reported }
    }
}
