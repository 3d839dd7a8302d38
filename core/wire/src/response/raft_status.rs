//! Raft group status: the form shown to operators, and the node-to-node query that collects it.
//!
//! Only the leader knows each member's replication progress, and only a replica's own node knows that the
//! replica has failed.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};
use types::{NodeId, VnodeId, limits};

use super::cluster::list;
use crate::Malformed;
use crate::request::{node, opt_node, put_opt_node};

/// Encoded size of a member.
const MEMBER_BYTES: usize = 16 + 1 + 1 + 8;
/// Minimum encoded group status: no reporting leader and no members.
const STATE_BYTES_MIN: usize = 1 + 8 + 4;
/// Minimum encoded report: a stopped or lost replica.
const REPORT_BYTES_MIN: usize = 8 + 8 + 1;
/// First byte of a status query. It differs from the first byte of every other forwarded query.
const QUERY_TAG: u8 = 0x80;

/// A Raft group as its leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftGroupStatus {
    /// The leader that reported this status. If `None`, `members` is the responding node's local view, which
    /// is empty unless that node is a member.
    pub reported_by: Option<NodeId>,
    /// The commit index.
    pub commit: u64,
    /// Unordered.
    pub members: Vec<RaftMemberInfo>,
}

/// A member of a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftMemberInfo {
    pub node: NodeId,
    /// False for a learner, which is promoted once it has caught up.
    pub voter: bool,
    pub state: RaftMemberState,
    /// The last log index the leader knows the member has; 0 if no leader reported.
    pub match_index: u64,
}

/// The replication state of a Raft group member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RaftMemberState {
    /// Keeping up with the leader.
    InSync,
    /// Responsive, but many entries behind.
    CatchingUp,
    /// Not responding to the leader.
    Unreachable,
    /// The member's log failed, and it is stopped until its node restarts.
    Stopped,
    /// The member's stored state is corrupt or missing. The leader will replace it.
    Lost,
    /// No report is available.
    Unknown,
}

/// One node's report on a Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftGroupReport {
    pub vnode: VnodeId,
    /// The reporting node's term.
    pub term: u64,
    pub reported: ReportedStatus,
}

/// The status a node reports for a Raft group that it leads or whose local replica has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReportedStatus {
    /// The node is the leader and reports the full status.
    Leader(RaftGroupStatus),
    /// The local replica is stopped until the node restarts.
    Stopped,
    /// The local replica is corrupt or missing.
    Lost,
}

impl RaftMemberState {
    /// All variants, indexed by wire number.
    pub const ALL: [Self; 6] =
        [Self::InSync, Self::CatchingUp, Self::Unreachable, Self::Stopped, Self::Lost, Self::Unknown];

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

    fn number(self) -> u8 {
        match self {
            Self::InSync => 0,
            Self::CatchingUp => 1,
            Self::Unreachable => 2,
            Self::Stopped => 3,
            Self::Lost => 4,
            Self::Unknown => 5,
        }
    }

    fn decode(r: &mut Reader) -> Result<Self, Error> {
        Self::ALL.get(usize::from(r.u8()?)).copied().ok_or(Error::Invalid("a Raft member state"))
    }
}

impl RaftMemberInfo {
    fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(Self {
            node: node(r)?,
            voter: r.bool()?,
            state: RaftMemberState::decode(r)?,
            match_index: r.u64()?,
        })
    }

    fn encode(self, out: &mut BytesMut) {
        out.put_u128(self.node.0);
        out.put_bool(self.voter);
        out.put_u8(self.state.number());
        out.put_u64(self.match_index);
    }
}

impl RaftGroupStatus {
    /// Maximum encoded size.
    pub const BYTES_MAX: usize = STATE_BYTES_MIN + 16 + limits::RAFT_MEMBERS_MAX * MEMBER_BYTES;

    pub(super) fn decode(r: &mut Reader) -> Result<Self, Error> {
        let (reported_by, commit) = (opt_node(r)?, r.u64()?);
        let members = list(r, MEMBER_BYTES, RaftMemberInfo::decode)?;
        let fits = members.len() <= limits::RAFT_MEMBERS_MAX;
        if fits { Ok(Self { reported_by, commit, members }) } else { Err(Error::Invalid("a member count")) }
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_opt_node(out, self.reported_by);
        out.put_u64(self.commit);
        out.put_count(self.members.len());
        self.members.iter().for_each(|member| member.encode(out));
    }
}

impl RaftGroupReport {
    fn decode(r: &mut Reader) -> Result<Self, Error> {
        let (vnode, term) = (VnodeId(r.u64()?), r.u64()?);
        let reported = match r.u8()? {
            0 => ReportedStatus::Leader(RaftGroupStatus::decode(r)?),
            1 => ReportedStatus::Stopped,
            2 => ReportedStatus::Lost,
            _ => return Err(Error::Invalid("a Raft group report")),
        };
        Ok(Self { vnode, term, reported })
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.vnode.0);
        out.put_u64(self.term);
        match &self.reported {
            ReportedStatus::Leader(state) => {
                out.put_u8(0);
                state.encode(out);
            }
            ReportedStatus::Stopped => out.put_u8(1),
            ReportedStatus::Lost => out.put_u8(2),
        }
    }

    /// Encodes reports without a frame, for sending to another node.
    #[must_use]
    pub fn encode_list(reports: &[Self]) -> Bytes {
        let mut out = BytesMut::new();
        out.put_count(reports.len());
        reports.iter().for_each(|report| report.encode(&mut out));
        out.freeze()
    }

    /// Decodes the output of [`encode_list`](Self::encode_list) and rejects trailing bytes.
    pub fn decode_list(bytes: Bytes) -> Result<Vec<Self>, Malformed> {
        let mut reader = Reader::new(bytes);
        let reports = list(&mut reader, REPORT_BYTES_MIN, Self::decode)?;
        reader.finish()?;
        Ok(reports)
    }

    /// Encodes a node-to-node status query for the Raft groups of `vnodes`.
    #[must_use]
    pub fn encode_query(vnodes: &[VnodeId]) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(QUERY_TAG);
        out.put_count(vnodes.len());
        vnodes.iter().for_each(|vnode| out.put_u64(vnode.0));
        out.freeze()
    }

    /// Returns the vnodes named by a status query, or `None` if `body` is not one.
    #[must_use]
    pub fn decode_query(body: Bytes) -> Option<Vec<VnodeId>> {
        let mut reader = Reader::new(body);
        let read = |reader: &mut Reader| {
            let kind = reader.u8()?;
            let vnodes = list(reader, 8, |reader| Ok(VnodeId(reader.u64()?)))?;
            let is_query = kind == QUERY_TAG && vnodes.len() <= limits::LIST_ITEMS_MAX as usize;
            if is_query { Ok(vnodes) } else { Err(Error::Invalid("a Raft status query")) }
        };
        let vnodes = read(&mut reader).ok()?;
        reader.finish().ok().map(|()| vnodes)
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
        let mut out = BytesMut::new();
        state(limits::RAFT_MEMBERS_MAX).encode(&mut out);
        assert_eq!(out.len(), RaftGroupStatus::BYTES_MAX);
    }

    fn report((vnode, reported): (u64, ReportedStatus)) -> RaftGroupReport {
        RaftGroupReport { vnode: VnodeId(vnode), term: 7, reported }
    }
}
