//! Raft group status: the form shown to operators, and the node-to-node query that collects it.
//!
//! Only the leader knows each member's replication progress, and only a replica's own node knows that the
//! replica has failed.

use bytes::{Bytes, BytesMut};
use types::codec::{Codec, Writer};
use types::{NodeId, VnodeId, limits};

use crate::Malformed;

/// First byte of a status query. It differs from the first byte of every other forwarded query.
const QUERY_TAG: u8 = 0x80;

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

impl RaftGroupReport {
    /// Encodes reports without a frame, for sending to another node.
    #[must_use]
    pub fn encode_list(reports: &[Self]) -> Bytes {
        let mut out = BytesMut::new();
        out.put_list(reports);
        out.freeze()
    }

    /// Decodes the output of [`encode_list`](Self::encode_list) and rejects trailing bytes.
    pub fn decode_list(bytes: Bytes) -> Result<Vec<Self>, Malformed> {
        Ok(Vec::from_bytes(bytes)?)
    }

    /// Encodes a node-to-node status query for the Raft groups of `vnodes`.
    #[must_use]
    pub fn encode_query(vnodes: &[VnodeId]) -> Bytes {
        (QUERY_TAG, vnodes.to_vec()).to_bytes()
    }

    /// Returns the vnodes named by a status query, or `None` if `body` is not one.
    #[must_use]
    pub fn decode_query(body: Bytes) -> Option<Vec<VnodeId>> {
        let (tag, vnodes) = <(u8, Vec<VnodeId>)>::from_bytes(body).ok()?;
        (tag == QUERY_TAG && vnodes.len() <= limits::LIST_ITEMS_MAX as usize).then_some(vnodes)
    }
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
    fn reports_and_queries_round_trip_and_reject_other_input() {
        let reports = [
            ReportedStatus::Leader(state(limits::RAFT_MEMBERS_MAX)),
            ReportedStatus::Stopped,
            ReportedStatus::Lost,
        ];
        let reports: Vec<RaftGroupReport> = (0..).zip(reports).map(report).collect();
        let bytes = RaftGroupReport::encode_list(&reports);
        assert_eq!(RaftGroupReport::decode_list(bytes.clone()).unwrap(), reports);
        for end in 0..bytes.len() {
            assert!(RaftGroupReport::decode_list(bytes.slice(..end)).is_err(), "{end}");
        }
        let vnodes = [VnodeId(0), VnodeId(u64::MAX)];
        assert_eq!(
            RaftGroupReport::decode_query(RaftGroupReport::encode_query(&vnodes)),
            Some(vnodes.to_vec())
        );
        let node = crate::request::Subject::Node { node: NodeId(1) };
        assert_eq!(
            RaftGroupReport::decode_query(node.to_bytes()),
            None,
            "an explain subject is not a status query"
        );
        assert!(crate::request::Subject::from_bytes(RaftGroupReport::encode_query(&vnodes)).is_err());
    }

    #[test]
    fn oversized_member_and_vnode_lists_are_rejected() {
        let reported = ReportedStatus::Leader(state(limits::RAFT_MEMBERS_MAX + 1));
        let bytes = RaftGroupReport::encode_list(&[report((0, reported))]);
        assert!(RaftGroupReport::decode_list(bytes).is_err());
        let vnodes = vec![VnodeId(1); limits::LIST_ITEMS_MAX as usize + 1];
        assert_eq!(RaftGroupReport::decode_query(RaftGroupReport::encode_query(&vnodes)), None);
    }

    #[test]
    fn largest_status_encodes_to_bytes_max() {
        assert_eq!(state(limits::RAFT_MEMBERS_MAX).to_bytes().len(), RaftGroupStatus::BYTES_MAX);
    }

    fn report((vnode, reported): (u64, ReportedStatus)) -> RaftGroupReport {
        RaftGroupReport { vnode: VnodeId(vnode), term: 7, reported }
    }
}
