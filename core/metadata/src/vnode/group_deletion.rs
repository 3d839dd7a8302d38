//! Deletes a consumer group only in the state that its deletion was decided on.
//!
//! A proposal can be held up until its client has retried, and another group has taken the name.

use types::codec::Codec;
use types::{GroupName, ResetEpoch, TopicId, WallTime};

use super::{Commit, Refusal, Reply, SpanPosition, Vnode};

/// What was seen of a group on one topic. A commit, a reset or a deletion changes it.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct GroupBasis {
    /// See [`Vnode::last_reset`].
    pub last_reset: ResetEpoch,
    /// `None` if the group has no positions.
    pub committed_at: Option<WallTime>,
    /// These show a commit whose proposer's clock is behind.
    pub positions: Vec<SpanPosition>,
}

impl Vnode {
    pub(super) fn delete_group_if_unchanged(
        &mut self,
        topic: TopicId,
        group: &GroupName,
        basis: &GroupBasis,
    ) -> Result<Reply, Refusal> {
        self.writable_tables(topic)?;
        // A partial state has no positions, and gets only the commands that the complete one has accepted.
        if let Some(row) = self.tables.positions.get(topic, group) {
            let is_unchanged = self.last_reset(topic, group) == basis.last_reset
                && Some(row.committed_at) == basis.committed_at
                && row.positions == basis.positions;
            if !is_unchanged {
                return Err(Refusal::GroupNotIdle);
            }
        }
        let name = group.as_bytes().to_vec().into();
        self.reset_group(Commit::new(topic, name, Vec::new(), WallTime::default()))
    }
}
