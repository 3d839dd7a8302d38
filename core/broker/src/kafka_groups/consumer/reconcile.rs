//! The second half of a heartbeat: moves the member toward its target.

use std::time::Duration;

use types::TopicId;
use types::collections::SortedMap;

use super::{Consumer, Member, assignor, partition_count};
use crate::api::event::RequestId;
use crate::api::kafka::consumer_groups::{Heartbeat, Membership, Partitions};
use crate::api::kafka::groups::{Change, GroupError, GroupReply, GroupState};
use crate::kafka_groups::machine::Step;

/// A group with more partitions and subscriptions than this computes targets at most once per interval, so
/// that a wave of joins does not occupy the node.
const LARGE_GROUP: usize = 1000;
const LARGE_GROUP_INTERVAL: Duration = Duration::from_secs(1);

impl Consumer {
    /// Answers a heartbeat that [`Self::admit`] has accepted.
    pub(in crate::kafka_groups) fn reconcile(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        beat: &Heartbeat,
    ) -> Result<(), GroupError> {
        let id = &beat.member.id;
        let is_reassigned = self.approach_target(step, beat)?;

        let member = &self.members[id];
        // A client sends everything when it joins, and after a request has failed.
        let is_complete = beat.rebalance_timeout_ms.is_some() && beat.owned.is_some();
        let assignment = (is_reassigned || is_complete).then(|| member.assigned.clone());
        let epoch = member.visible_epoch();
        let interval = step.config.consumer_heartbeat_interval();
        let reply = GroupReply::Member(Membership { member: id.clone(), epoch, assignment, interval });
        // A client does not repeat what has been acknowledged, so that must be stored too.
        if is_reassigned || epoch != beat.epoch || beat.owned.is_some() || beat.updates_profile() {
            step.announce(request, reply);
        } else {
            step.reply(request, reply);
        }
        Ok(())
    }

    /// Returns whether the member's assignment has changed.
    pub(super) fn approach_target(
        &mut self,
        step: &mut Step<'_>,
        beat: &Heartbeat,
    ) -> Result<bool, GroupError> {
        if self.is_full {
            self.on_topics_changed(step);
            // Otherwise some partitions would silently go unread.
            if self.is_full {
                return Err(step.refuse_growth());
            }
        }
        if self.header.assignment_epoch < self.header.epoch && self.assign_at <= step.now {
            self.compute_targets(step);
        }
        Ok(!self.is_at_target(&self.members[&beat.member.id]) && self.advance(step, beat))
    }

    fn compute_targets(&mut self, step: &mut Step<'_>) {
        let assignor = self.assignor();
        assignor::assign(assignor, &self.header.topics, self.members.values_mut().collect());
        self.header.assignment_epoch = self.header.epoch;
        self.header.topics.iter().for_each(|(topic, (_, count))| step.assign(topic, *count));
        if partition_count(&self.header.topics) + self.members.len() * self.roster.topics().len()
            > LARGE_GROUP
        {
            self.assign_at = step.now.plus(LARGE_GROUP_INTERVAL);
        }
        step.store();
    }

    /// In the assignment epoch, a member holds only partitions of its target.
    pub(super) fn is_at_target(&self, member: &Member) -> bool {
        member.epoch == self.header.assignment_epoch && member.assigned.len() == member.target.len()
    }

    /// Returns whether the member's assignment has changed.
    fn advance(&mut self, step: &mut Step<'_>, beat: &Heartbeat) -> bool {
        let id = &beat.member.id;
        let epoch = self.header.assignment_epoch;
        let member = self.members.get_mut(id).expect("it was admitted");
        let has_released = |it: &Member| {
            it.revoking.is_empty() || beat.owned.as_ref().is_some_and(|owned| owned.is_disjoint(&it.revoking))
        };
        let mut is_reassigned = false;
        while member.epoch != epoch && has_released(member) {
            member.release(&mut self.held);
            let may_keep =
                |it: &(TopicId, u32)| member.target.contains(it) && !member.splits.contains_key(&it.0);
            (member.assigned, member.revoking) = member.assigned.iter().copied().partition(may_keep);
            if member.revoking.is_empty() {
                member.previous_epoch = std::mem::replace(&mut member.epoch, epoch);
            } else {
                is_reassigned = true;
                member.start_deadlines(step);
            }
            step.store();
        }
        if member.epoch == epoch && self.grant(id) {
            is_reassigned = true;
            step.store();
        }
        self.charge_partitions();
        if self.state() == GroupState::Stable
            && let Some(since) = self.rebalancing_since.take()
        {
            let generation = epoch.cast_signed();
            let members = self.members.len();
            step.log(Change::Stable { generation, members, took: step.now.since(since) });
        }
        is_reassigned
    }

    /// For each topic that has split, the first partition that must wait for the readers of its keys.
    fn withheld_from(&self) -> SortedMap<TopicId, u32> {
        let mut withheld_from = SortedMap::new();
        for (&topic, &first) in self.members.values().flat_map(|member| &member.splits) {
            withheld_from.entry(topic).and_modify(|it| *it = first.min(*it)).or_insert(first);
        }
        withheld_from
    }

    /// Whether [`Self::grant`] would give the member a partition.
    pub(super) fn can_grant(&self, member: &Member) -> bool {
        let withheld_from = self.withheld_from();
        let mut free = member.target.iter().filter(|partition| !self.held.contains(*partition));
        free.any(|(topic, number)| withheld_from.get(topic).is_none_or(|first| number < first))
    }

    /// Gives a member the free partitions of its target. Returns whether there were any.
    fn grant(&mut self, id: &str) -> bool {
        let withheld_from = self.withheld_from();
        let member = self.members.get_mut(id).expect("it was admitted");
        let before = member.assigned.len();
        for &(topic, number) in &member.target {
            if withheld_from.get(&topic).is_none_or(|first| number < *first)
                && self.held.insert((topic, number))
            {
                member.assigned.insert((topic, number));
                member.granted_in = member.epoch;
            }
        }
        member.assigned.len() > before
    }
}

impl Member {
    /// Frees the partitions that it was asked to release.
    pub(super) fn release(&mut self, held: &mut Partitions) {
        for partition in std::mem::take(&mut self.revoking) {
            held.remove(&partition);
            self.released_in = self.epoch;
        }
        self.splits.retain(|topic, _| has_topic(&self.assigned, *topic));
        self.deadlines.revocation = None;
    }

    pub(super) fn holds_topic(&self, topic: TopicId) -> bool {
        has_topic(&self.assigned, topic) || has_topic(&self.revoking, topic)
    }

    pub(super) fn on_split(&mut self, topic: TopicId, first_new: u32) {
        if self.holds_topic(topic) {
            self.splits.entry(topic).or_insert(first_new);
        }
    }
}

fn has_topic(partitions: &Partitions, topic: TopicId) -> bool {
    partitions.range((topic, 0)..=(topic, u32::MAX)).next().is_some()
}
