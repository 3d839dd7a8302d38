//! The ring of vnodes (metadata shards), and their Raft groups.

use serde::Serialize;
use utoipa::ToSchema;
use wire::response::{self, RaftGroupStatus, RaftMemberInfo, VnodeInfo};

use crate::cluster::NodeNames;
use crate::raft_health::GroupHealth;

wire_enum! {
    /// A `stopped` member's log has failed. A `lost` member's state is gone, and the leader replaces it.
    RaftMemberState: InSync, CatchingUp, Unreachable, Stopped, Lost, Unknown
}

/// The whole ring.
#[derive(Debug, Serialize)]
pub struct Ring {
    pub version: u64,
    pub vnodes: Vec<Vnode>,
    /// The change in progress.
    pub pending: Option<RingStep>,
}

/// A metadata shard: one Raft group that owns the topics whose names hash into its part of the ring.
#[derive(Debug, Serialize, ToSchema)]
pub struct Vnode {
    pub vnode: u64,
    /// The inclusive end of its part of the ring.
    #[schema(format = Int64)]
    pub token: u32,
    /// Size of its part, out of 2^32.
    pub hash_slots: u64,
    /// `hash_slots` as a fraction of the ring.
    #[schema(example = 0.25)]
    pub share: f64,
    /// Ids of the assigned nodes, preferred leader first.
    pub members: Vec<String>,
    /// Id of the leader, if known.
    #[schema(required)]
    pub leader: Option<String>,
    /// Number of topics.
    pub topics: u32,
    pub raft_group: RaftGroup,
    /// Each member's problem or pending change. Empty if the Raft group is healthy.
    pub problems: Vec<String>,
}

impl Vnode {
    pub fn new(vnode: &VnodeInfo, names: &NodeNames) -> Self {
        Self {
            vnode: vnode.vnode.0,
            token: vnode.token,
            hash_slots: vnode.hash_slots,
            share: vnode.hash_slots as f64 / types::ring::HASH_SLOTS as f64,
            members: vnode.members.iter().map(ToString::to_string).collect(),
            leader: vnode.leader.map(|node| node.to_string()),
            topics: vnode.topics,
            raft_group: RaftGroup::from(&vnode.group),
            problems: GroupHealth::of_vnode(vnode).problems(names),
        }
    }
}

/// A Raft group as its leader sees it.
#[derive(Debug, Serialize, ToSchema)]
pub struct RaftGroup {
    /// Id of the leader. Null if none answered; `members` is then the local view, which may be empty.
    #[schema(required)]
    pub reported_by: Option<String>,
    pub commit_index: u64,
    pub members: Vec<RaftMember>,
}

/// A member of a Raft group.
#[derive(Debug, Serialize, ToSchema)]
pub struct RaftMember {
    /// The node's id.
    pub id: String,
    /// False for a learner.
    pub voter: bool,
    pub state: RaftMemberState,
    /// The last log index that the leader knows the member has.
    pub match_index: u64,
}

impl From<&RaftGroupStatus> for RaftGroup {
    fn from(group: &RaftGroupStatus) -> Self {
        let member = |member: &RaftMemberInfo| RaftMember {
            id: member.node.to_string(),
            voter: member.voter,
            state: member.state.into(),
            match_index: member.match_index,
        };
        Self {
            reported_by: group.reported_by.map(|node| node.to_string()),
            commit_index: group.commit,
            members: group.members.iter().map(member).collect(),
        }
    }
}

/// A change that adds or removes one vnode.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(tag = "step", rename_all = "snake_case")]
pub enum RingStep {
    /// The new `vnode` takes over the part of `source` up to `token`.
    Split { vnode: u64, source: u64, token: u64 },
    /// `vnode` hands its topics to `into` and is removed.
    Merge { vnode: u64, into: u64 },
}

impl From<response::RingStep> for RingStep {
    fn from(step: response::RingStep) -> Self {
        match step {
            response::RingStep::Split { vnode, source, token } => {
                Self::Split { vnode: vnode.0, source: source.0, token: token.into() }
            }
            response::RingStep::Merge { vnode, into } => Self::Merge { vnode: vnode.0, into: into.0 },
        }
    }
}
