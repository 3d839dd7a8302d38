//! What the owner needs from a group of any protocol, and what such a machine may do.

use std::sync::Arc;

use metadata::vnode::StoredGroup;
use types::{Instant, Rng, TopicId, TopicName, quota};

use super::classic::Classic;
use super::consumer::Consumer;
use super::roster::Roster;
use super::share::Share;
use super::splits::Assigned;
use super::subscribers::client_of;
use super::watches::Watches;
use crate::api::event::RequestId;
use crate::api::kafka::group_config::GroupConfig;
use crate::api::kafka::groups::{
    Cause, Change, Committer, Description, GroupError, GroupReply, GroupState, Identity, SyncGroup,
};
use crate::api::kafka::share_groups::SHARE;

/// The stored number of share groups. No row has it before the upgrade that brings them is finalized.
pub(super) const SHARE_KIND: u8 = 2;

/// `migration` turns the first two into each other.
#[derive(Debug)]
pub(super) enum Machine {
    Classic(Classic),
    Consumer(Consumer),
    Share(Share),
}

/// The inputs and outputs of one call to a machine.
pub(super) struct Step<'a> {
    pub(super) now: Instant,
    /// The bytes by which the group's roster may grow.
    pub(super) room: usize,
    pub(super) rng: Rng,
    pub(super) config: &'a GroupConfig,
    pub(super) topics: &'a Watches,
    pub(super) effects: Effects,
}

#[derive(Debug, Default)]
pub(super) struct Effects {
    pub(super) replies: Vec<(RequestId, GroupReply)>,
    pub(super) announcements: Vec<(RequestId, GroupReply)>,
    pub(super) must_store: bool,
    /// The step was refused for lack of memory.
    pub(super) lacks_room: bool,
    pub(super) wake_at: Option<Instant>,
    pub(super) changes: Vec<Change>,
    pub(super) assigned: Vec<Assigned>,
}

impl Step<'_> {
    pub(super) fn reply(&mut self, id: RequestId, reply: GroupReply) {
        self.effects.replies.push((id, reply));
    }

    /// Replies once the group is stored as this step leaves it, and the commits in flight have ended.
    pub(super) fn announce(&mut self, id: RequestId, reply: GroupReply) {
        self.effects.announcements.push((id, reply));
    }

    /// Reports that [`Machine::to_row`] has changed.
    pub(super) fn store(&mut self) {
        self.effects.must_store = true;
    }

    /// Reports that the members share a topic as if it had this many partitions.
    pub(super) fn assign(&mut self, topic: &TopicName, partitions: u32) {
        let shape = self.topics.get(topic);
        if shape.is_none_or(|shape| shape.is_elastic) {
            let is_elastic = shape.is_some();
            let existing = shape.map_or(partitions, |shape| shape.partitions);
            self.effects.assigned.push(Assigned { topic: topic.clone(), partitions, existing, is_elastic });
            self.store();
        }
    }

    /// Asks for [`Machine::on_timer`] by `at`. That call must ask again for all later deadlines.
    pub(super) fn wake_at(&mut self, at: Instant) {
        self.effects.wake_at = Instant::earliest([self.effects.wake_at, Some(at)]);
    }

    pub(super) fn log(&mut self, change: Change) {
        self.effects.changes.push(change);
    }

    /// Fails with `Full`, and logs that, unless `fits`.
    pub(super) fn ensure_room(&mut self, growth: usize) -> Result<(), GroupError> {
        if growth > self.room { Err(self.refuse_growth()) } else { Ok(()) }
    }

    /// Clients retry this error, whereas `Full` ends them.
    pub(super) fn refuse_growth(&mut self) -> GroupError {
        self.effects.lacks_room = true;
        GroupError::Unavailable
    }

    /// Checks that a group with this many members can take another.
    pub(super) fn ensure_place(&mut self, members: usize, max: usize) -> Result<(), GroupError> {
        if members >= max {
            self.effects.changes.push(Change::Full);
            return Err(GroupError::Full);
        }
        Ok(())
    }
}

impl Default for Machine {
    fn default() -> Self {
        Self::Classic(Classic::default())
    }
}

impl Machine {
    /// The inverse of [`Self::to_row`]. The owner calls [`Self::on_timer`] next.
    pub(super) fn from_row(kind: u8, row: StoredGroup, now: Instant) -> Option<Self> {
        match kind {
            0 => Classic::from_row(row, now).map(Self::Classic),
            1 => Consumer::from_row(row).map(Self::Consumer),
            SHARE_KIND => Share::from_row(row).map(Self::Share),
            _ => None,
        }
    }

    /// The protocol's stored number, and the group's rows.
    pub(super) fn to_row(&self) -> (u8, StoredGroup) {
        match self {
            Self::Classic(group) => (0, group.to_row()),
            Self::Consumer(group) => (1, group.to_row()),
            Self::Share(group) => (SHARE_KIND, group.to_row()),
        }
    }

    /// Kafka's name for the group type.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Classic(_) => "classic",
            Self::Consumer(_) => "consumer",
            Self::Share(_) => SHARE,
        }
    }

    pub(super) fn sync(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        sync: SyncGroup,
    ) -> Result<(), GroupError> {
        match self {
            Self::Classic(group) => group.sync(step, request, sync),
            Self::Consumer(group) => group.classic_sync(step, request, sync),
            Self::Share(_) => Err(GroupError::UnknownMember),
        }
    }

    /// Serves the heartbeat of the classic protocol.
    pub(super) fn heartbeat(
        &mut self,
        step: &mut Step<'_>,
        who: &Identity,
        generation: i32,
    ) -> Result<(), GroupError> {
        match self {
            Self::Classic(group) => group.heartbeat(step, who, generation),
            Self::Consumer(group) => group.classic_heartbeat(step, who, generation),
            Self::Share(_) => Err(GroupError::UnknownMember),
        }
    }

    /// Serves LeaveGroup, with which an administrator can remove members of either protocol.
    pub(super) fn leave(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        members: Vec<(Identity, Option<String>)>,
    ) {
        match self {
            Self::Classic(group) => group.leave(step, request, members),
            Self::Consumer(group) => group.leave(step, request, &members),
            Self::Share(_) => step.reply(request, GroupReply::Failed(GroupError::UnknownMember)),
        }
    }

    pub(super) fn roster(&self) -> &Roster {
        match self {
            Self::Classic(group) => &group.roster,
            Self::Consumer(group) => &group.roster,
            Self::Share(group) => &group.roster,
        }
    }

    pub(super) fn roster_mut(&mut self) -> &mut Roster {
        match self {
            Self::Classic(group) => &mut group.roster,
            Self::Consumer(group) => &mut group.roster,
            Self::Share(group) => &mut group.roster,
        }
    }

    /// Whether the group has no members and expects none.
    pub(super) fn is_vacant(&self) -> bool {
        self.roster().bytes() == 0
    }

    pub(super) fn state(&self) -> GroupState {
        match self {
            Self::Classic(group) => group.state(),
            Self::Consumer(group) => group.state(),
            Self::Share(group) => group.state(),
        }
    }

    pub(super) fn protocol_type(&self) -> Arc<str> {
        match self {
            Self::Classic(group) => group.protocol_type(),
            Self::Consumer(_) => kafka::consumer::PROTOCOL_TYPE.into(),
            Self::Share(_) => SHARE.into(),
        }
    }

    pub(super) fn describe(&self) -> Description {
        match self {
            Self::Classic(group) => group.describe(),
            Self::Consumer(group) => group.describe(),
            Self::Share(group) => group.describe(),
        }
    }

    /// The generation of a group of consumers, and whether a member has this user and client id.
    pub(super) fn generation_and_membership(&self, client: &quota::Client) -> (i32, bool) {
        let is_it = |member| client_of(member) == *client;
        match self {
            Self::Classic(group) => (group.generation(), group.clients().any(is_it)),
            Self::Consumer(group) => (group.generation(), group.clients().any(is_it)),
            Self::Share(_) => (0, false),
        }
    }

    /// The requests that wait inside the machine.
    pub(super) fn parked(&self) -> Vec<RequestId> {
        match self {
            Self::Classic(group) => group.parked(),
            Self::Consumer(_) | Self::Share(_) => Vec::new(),
        }
    }

    pub(super) fn check_commit(&mut self, step: &mut Step<'_>, by: &Committer) -> Result<(), GroupError> {
        match self {
            Self::Share(_) => Err(GroupError::WrongKind),
            // Before KIP-447 a producer named no member, and only its transactional id fenced it.
            _ if by.transaction.is_some()
                && by.generation < 0
                && by.member.is_empty()
                && by.instance.is_none() =>
            {
                Ok(())
            }
            Self::Classic(group) => group.check_commit(step, by),
            Self::Consumer(group) => group.check_commit(by),
        }
    }

    pub(super) fn check_fetch(&self, member: Option<&str>, member_epoch: i32) -> Result<(), GroupError> {
        match self {
            Self::Classic(_) => Ok(()),
            Self::Consumer(group) => group.check_fetch(member, member_epoch),
            Self::Share(_) => Err(GroupError::WrongKind),
        }
    }

    pub(super) fn on_timer(&mut self, step: &mut Step<'_>) {
        match self {
            Self::Classic(group) => group.on_timer(step),
            Self::Consumer(group) => group.on_timer(step),
            Self::Share(group) => group.on_timer(step),
        }
    }

    /// A topic of the roster is newly watched, or has another shape.
    pub(super) fn on_topics_changed(&mut self, step: &mut Step<'_>) {
        match self {
            Self::Classic(group) => group.on_topics_changed(step),
            Self::Consumer(group) => group.on_topics_changed(step),
            // Each member catches up at its next heartbeat.
            Self::Share(_) => {}
        }
    }

    /// Removes the members that may have a position in the topic `id`, which has or had this name.
    pub(super) fn evict_readers(&mut self, step: &mut Step<'_>, name: &TopicName, id: TopicId, cause: Cause) {
        match self {
            Self::Classic(group) => group.evict_readers(step, name, cause),
            Self::Consumer(group) => group.evict_readers(step, name, id, cause),
            // Its members have no positions, and fetch by topic id.
            Self::Share(_) => {}
        }
    }

    /// Every announcement so far has been sent.
    pub(super) fn on_announced(&mut self, step: &mut Step<'_>) {
        match self {
            Self::Classic(group) => group.on_announced(step),
            Self::Consumer(_) | Self::Share(_) => {}
        }
    }
}
