//! The heal phase for consumer groups. Each group must receive every record, show no lag on any node, assign
//! every range to a live member, and become empty once its members leave.

use types::{NodeId, TopicName};
use wire::response::GroupInfo;

use super::super::model::record_label;
use crate::cluster::world::World;
use crate::invariants::Violation;

impl World {
    /// Lets the consumers catch up and then leave.
    pub(in crate::cluster::records) fn heal_groups(&mut self) -> Result<(), Violation> {
        self.wait_for(|world| Ok(world.find_unskipped()))?;
        // The members that hang must have lost their ranges for this, and must not have taken any since.
        self.wait_for(|world| Ok(world.find_undelivered().or_else(|| world.find_unfenced())))?;
        self.stop_applications(|seat| seat.hangs);
        if !self.records.groups.is_enabled() {
            self.stop_applications(|_| true);
            return Ok(());
        }
        self.records.slowdown = 5;
        let since = self.clock.now;
        self.wait_for(|world| Ok(world.find_lagging_group(since)))?;
        for group in &self.records.groups.groups {
            group.check_suspect_redeliveries()?;
        }
        self.records.groups.is_leaving = true;
        self.stop_applications(|_| true);
        self.wait_for(|world| {
            let mut consumers = world.records.groups.consumers.iter();
            let remaining = consumers.position(|consumer| {
                consumer.stream.is_some() || (consumer.member.is_some() && !consumer.has_left)
            });
            Ok(remaining.map(|index| format!("consumer {index} has not left")))
        })?;
        let since = self.clock.now;
        self.wait_for(|world| Ok(world.find_nonempty_group(since)))
    }

    /// Describes a required record that some group has not received, if any.
    pub(super) fn find_undelivered(&self) -> Option<String> {
        let records = &self.records;
        let missing = records.groups.groups.iter().find_map(|group| {
            let missing = records.model.required(group.topic).difference(&group.progress.seen).next()?;
            Some((group, *missing))
        });
        let last_replies = |group: &super::Group| {
            let consumers = records
                .groups
                .consumers
                .iter()
                .filter(|consumer| records.groups.groups[consumer.group].name == group.name);
            consumers
                .map(|consumer| format!("{:?} {}", consumer.member, consumer.last_reply))
                .collect::<Vec<_>>()
                .join("; ")
        };
        missing.map(|(group, record)| {
            format!(
                "group {} has not received {} of topic r{}: {}",
                group.name,
                record_label(record),
                group.topic,
                last_replies(group)
            )
        })
    }

    /// Applies `find_problem` to each node's description of each group. A description that is missing or
    /// older than `since` is also a problem.
    fn check_descriptions(
        &self,
        since: u64,
        find_problem: impl Fn(usize, NodeId, &GroupInfo) -> Option<String>,
    ) -> Option<String> {
        for index in 0..self.records.groups.groups.len() {
            for id in self.nodes.keys() {
                match self.records.groups.descriptions.get(&(index, *id)) {
                    Some((sent_at, info)) if *sent_at >= since => {
                        if let Some(problem) = find_problem(index, *id, info) {
                            return Some(problem);
                        }
                    }
                    Some(_) | None => return Some(format!("node {id} has not described group {index}")),
                }
            }
        }
        None
    }

    /// Describes a group with lag, wrong members or unassigned ranges, if any.
    fn find_lagging_group(&self, since: u64) -> Option<String> {
        self.check_descriptions(since, |index, id, info| {
            let group = &self.records.groups.groups[index];
            // A stream that only skips other members' records gets no push to commit, so an inexact lag may
            // stay above zero.
            let uses_stream = self
                .records
                .groups
                .consumers
                .iter()
                .any(|consumer| consumer.group == index && consumer.uses_stream);
            let seats =
                self.records.groups.seats.iter().filter(|seat| seat.group == index && !seat.is_stopped);
            let uses_stream = uses_stream || seats.clone().count() > 0;
            if info.lag > 0 && (info.lag_exact || !uses_stream) {
                return Some(format!("node {id} reports that {} lags by {}", group.name, info.lag));
            }
            let consumers = self.records.groups.consumers.iter().filter(|consumer| consumer.group == index);
            let mut names: Vec<&[u8]> =
                consumers.filter_map(|consumer| consumer.member.as_ref()).map(String::as_bytes).collect();
            names.extend(seats.map(|seat| seat.name.as_bytes()));
            names.sort_unstable();
            let mut members: Vec<&[u8]> = info.members.iter().map(|member| &member.name[..]).collect();
            members.sort_unstable();
            if names != members {
                return Some(format!(
                    "node {id} reports that {} has members {:?}, expected {names:?}",
                    group.name, info.members
                ));
            }
            let topic = TopicName::new(self.records.topics[group.topic].as_bytes()).ok()?;
            let state = self.latest_state_of(&self.records.topics[group.topic])?;
            let (topic, _) = state.topic_by_name(&topic)?;
            let leaves = state.leaf_ranges_of(topic).count();
            let owned: usize =
                info.members.iter().map(|member| usize::try_from(member.ranges).unwrap_or(usize::MAX)).sum();
            let is_owned = names.is_empty() || owned == leaves;
            (!is_owned)
                .then(|| format!("node {id}: {owned} of {leaves} ranges of {} are assigned", group.name))
        })
    }

    /// Describes a group that still reports members after all have left, if any.
    fn find_nonempty_group(&self, since: u64) -> Option<String> {
        self.check_descriptions(since, |index, id, info| {
            (!info.members.is_empty())
                .then(|| format!("node {id} reports that group {index} still has {:?}", info.members))
        })
    }
}
