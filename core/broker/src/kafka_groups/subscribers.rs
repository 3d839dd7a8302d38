//! Lists the members that read some topics by their user and client id, which is all that a Fetch tells of a consumer.

use types::collections::{SortedMap, SortedSet};
use types::quota::{self, Client};
use types::{Codec, TopicName, VnodeId, limits};

use super::KafkaGroups;
use super::group::Group;
use super::leadership::leadership;
use crate::api::kafka::groups::{self, GroupState};
use crate::context::Context;
use crate::runtime::elastic_readers::Readers;

/// The members that some coordinators have. Share groups are left out, because they keep no position in a client.
#[derive(Debug, Default, PartialEq, Eq, Codec)]
pub(crate) struct Subscribers {
    /// The coordinator topics whose groups are included.
    covered: SortedSet<TopicName>,
    clients: SortedMap<(TopicName, Client), Members>,
}

/// One client's members in the groups that subscribe to one topic.
#[derive(Debug, Default, PartialEq, Eq, Codec)]
pub(crate) struct Members {
    pub(crate) readers: Readers,
    /// The sum of their generations, so that a rebalance changes it.
    generations: u64,
    pub(crate) is_rebalancing: bool,
}

impl Subscribers {
    /// Whether every coordinator has answered.
    pub(crate) fn is_complete(&self) -> bool {
        self.covered.len() == limits::COORDINATOR_TOPICS as usize
    }

    pub(crate) fn get(&self, topic: &TopicName, client: &Client) -> Option<&Members> {
        self.clients.get(&(topic.clone(), client.clone()))
    }

    /// Leaves out an answer that overlaps, as one can while a coordinator topic migrates.
    pub(crate) fn merge(&mut self, other: Self) {
        if other.covered.iter().any(|topic| self.covered.contains(topic)) {
            return;
        }
        self.covered.extend(other.covered);
        for (key, other) in other.clients {
            let members = self.clients.entry(key).or_default();
            members.readers.merge(&other.readers);
            members.generations = members.generations.wrapping_add(other.generations);
            members.is_rebalancing |= other.is_rebalancing;
        }
    }

    fn add_group(&mut self, topic: &TopicName, group: &Group) {
        let description = group.describe();
        for member in description.members.iter().filter(|_| !description.is_share) {
            let members = self.clients.entry((topic.clone(), client_of(&member.client))).or_default();
            let assigned = member.partitions.iter().filter(|(name, _)| name == topic);
            members.readers.add(assigned.flat_map(|(_, partitions)| partitions.iter().copied()));
            members.generations += u64::from(description.generation.cast_unsigned());
            members.is_rebalancing |= description.state != GroupState::Stable;
        }
    }
}

/// As the member's sessions have it.
pub(super) fn client_of(member: &groups::Client) -> Client {
    Client { user: member.user.clone(), id: quota::client_id(member.id.as_bytes()).into() }
}

impl KafkaGroups {
    /// The subscribers of `topics` among the groups that this node coordinates as the leader of `vnode`.
    pub(crate) fn subscribers(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        topics: &SortedSet<TopicName>,
    ) -> Subscribers {
        let is_loaded = |name: &TopicName| match self.topics.get(name) {
            Some(topic) if topic.epoch.is_some() => topic.is_current(ctx, name),
            _ => ctx
                .meta
                .vnode_state(vnode)
                .coordinator(name)
                .is_none_or(|(_, rows)| rows.groups().next().is_none()),
        };
        let all = (0..limits::COORDINATOR_TOPICS).map(TopicName::coordinator);
        let led = all.filter(|name| leadership(ctx, name).is_some_and(|(led, _)| led == vnode));
        let mut found = Subscribers { covered: led.filter(is_loaded).collect(), clients: SortedMap::new() };
        for topic in topics {
            for group in self.watches.groups_of(topic).filter_map(|name| self.groups.get(name)) {
                if found.covered.contains(&group.topic) {
                    found.add_group(topic, group);
                }
            }
        }
        found
    }
}
