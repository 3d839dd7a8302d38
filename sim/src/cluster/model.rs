//! The metadata model: derives the legal final states from the replies that clients received.
//!
//! It knows nothing of nodes, Raft groups or logs. A change with an unknown outcome may be applied at most
//! once. A refused change must not be applied.

use metadata::cluster::{Address, Cluster};
use metadata::vnode::{Life, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::{TopicName, VnodeId};

use crate::invariants::{Violation, ensure};

/// How many times an operation was acknowledged or left with an unknown outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct OutcomeCount {
    pub(super) acked: u64,
    pub(super) unknown: u64,
}

impl OutcomeCount {
    pub(super) fn record(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Acked => self.acked += 1,
            Outcome::Unknown => self.unknown += 1,
            Outcome::Refused => {}
        }
    }

    fn allows(self, count: u64) -> bool {
        (self.acked..=self.acked + self.unknown).contains(&count)
    }

    pub(super) fn possibly_applied(self) -> bool {
        self.acked + self.unknown > 0
    }
}

/// The outcome of a change as its client saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Acked,
    Unknown,
    Refused,
}

/// The history of a topic. Topic names are never reused.
#[derive(Clone, Debug, Default)]
pub(super) struct Topic {
    pub(super) create_requests: u64,
    pub(super) created: OutcomeCount,
    pub(super) sealed: OutcomeCount,
    pub(super) deleted: OutcomeCount,
    pub(super) delete_requested: bool,
    pub(super) splits: OutcomeCount,
    pub(super) merges: OutcomeCount,
    /// Ranges created by acknowledged splits and merges.
    pub(super) children: SortedSet<u64>,
    pub(super) groups: SortedMap<String, OutcomeCount>,
}

/// The history of a user. Usernames are never reused.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct User {
    pub(super) created: OutcomeCount,
    pub(super) deleted: OutcomeCount,
    /// Logins that failed.
    pub(super) failures: OutcomeCount,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    /// Each range as it was first seen, because the metadata removes retired ones.
    ranges: SortedMap<types::RangeId, metadata::vnode::Range>,
    removed_ranges: SortedMap<types::TopicId, u64>,
    pub(super) topics: SortedMap<String, Topic>,
    pub(super) users: SortedMap<String, User>,
}

/// The source address of failed logins.
pub(super) const ADDRESS: &str = "192.0.2.1";

impl Model {
    pub(super) fn topic(&mut self, name: &str) -> &mut Topic {
        self.topics.entry(name.to_owned()).or_default()
    }

    pub(super) fn user(&mut self, name: &str) -> &mut User {
        self.users.entry(name.to_owned()).or_default()
    }

    /// Records a range created by a split or merge, and checks that its number is new.
    pub(super) fn add_child_range(&mut self, name: &str, child: u64) -> Result<(), Violation> {
        let is_new = self.topic(name).children.insert(child);
        ensure(is_new, "OUTCOME", || format!("range {child} of {name} was created twice"))
    }

    /// Remembers new ranges. Returns how many have been removed in the run so far.
    pub(super) fn observe_ranges(&mut self, state: &Vnode) -> u64 {
        for (id, range) in state.ranges_after(None) {
            self.ranges.entry(id).or_insert_with(|| range.clone());
        }
        self.removed_ranges.extend(state.topics().map(|(id, topic)| (id, topic.removed_ranges())));
        self.removed_ranges.values().sum()
    }

    /// Checks the metadata of a fully caught-up node.
    pub(super) fn check(
        &self,
        cluster: &Cluster,
        vnodes: &SortedMap<VnodeId, &Vnode>,
    ) -> Result<(), Violation> {
        for (name, topic) in &self.topics {
            self.check_topic(name, topic, vnodes)?;
        }
        for vnode in vnodes.values() {
            for (_, topic) in vnode.topics() {
                let is_known = self.topics.contains_key(topic.name.as_str())
                    || topic.name.as_str() == super::records::recreation::TOPIC
                    || topic.origin.is_some();
                ensure(is_known, "OUTCOME", || {
                    format!("topic {} exists but was never requested", topic.name.as_str())
                })?;
            }
        }
        let address = Address::new(ADDRESS.as_bytes()).expect("the address is valid");
        for (name, user) in &self.users {
            let exists = cluster.user(name).is_some();
            // Deleting a nonexistent user succeeds, and an unanswered create may commit after that.
            let valid_present = exists
                && user.created.possibly_applied()
                && (user.deleted.acked == 0 || user.created.acked == 0);
            let valid_absent = !exists && (user.created.acked == 0 || user.deleted.possibly_applied());
            ensure(valid_present || valid_absent, "DURABILITY", || {
                format!("{name} exists: {exists}; {user:?}")
            })?;
            let failures = cluster.lockout(name, &address).map_or(0, |lockout| u64::from(lockout.count));
            // Only deleting the user resets its failure count.
            let is_valid = user.failures.allows(failures) || user.deleted.possibly_applied();
            ensure(is_valid, "EXACTLY-ONCE", || format!("{name} has {failures} failed logins; {user:?}"))?;
        }
        Ok(())
    }

    fn check_topic(
        &self,
        name: &str,
        topic: &Topic,
        vnodes: &SortedMap<VnodeId, &Vnode>,
    ) -> Result<(), Violation> {
        let key = TopicName::new(name.as_bytes()).expect("generated topic names are valid");
        let owners: Vec<_> =
            vnodes.iter().filter_map(|(id, vnode)| Some((id, vnode, vnode.topic_by_name(&key)?))).collect();
        ensure(owners.len() <= 1, "C-3", || format!("{name} is on {} vnodes", owners.len()))?;
        let Some((owner, vnode, (id, row))) = owners.first().copied() else {
            let valid_absent = topic.created.acked == 0 || topic.deleted.possibly_applied();
            return ensure(valid_absent, "DURABILITY", || format!("{name} is missing; {topic:?}"));
        };
        let is_valid = topic.created.possibly_applied() && topic.deleted.acked == 0;
        ensure(is_valid, "OUTCOME", || format!("{name} should not exist; {topic:?}"))?;
        ensure(vnode.owns(&key), "INV-47", || format!("{name} is on {owner}, which does not own it"))?;
        let is_sealed = row.life == Life::Sealed;
        let is_valid = if is_sealed { topic.sealed.possibly_applied() } else { topic.sealed.acked == 0 };
        ensure(is_valid, "DURABILITY", || format!("{name} is sealed: {is_sealed}; {topic:?}"))?;
        // `load_splits` identifies automatic splits and merges. A merge of two automatically split parents
        // whose result has a count of 0 may be either manual or automatic.
        let mut splits = 0;
        let mut merges = 0;
        let mut ambiguous = 0;
        let is_present = |range| vnode.range(range).is_some() || vnode.is_range_removed(range);
        let ranges = || self.ranges.iter().filter(|(range, _)| range.topic == id && is_present(**range));
        ensure(ranges().count() as u64 == row.next_range_seq.0, "OUTCOME", || {
            format!("a range of {name} was never seen")
        })?;
        for (&range, row) in ranges() {
            let by_load = |seq: &types::RangeSeq| {
                self.ranges
                    .get(&types::RangeId { seq: *seq, ..range })
                    .is_some_and(|range| range.load_splits > 0)
            };
            match row.parents.len() {
                0 => {}
                1 => splits += u64::from(row.load_splits == 0),
                _ if row.load_splits > 0 => {}
                _ if row.parents.iter().all(by_load) => ambiguous += 1,
                _ => merges += 1,
            }
        }
        let merged = (merges..=merges + ambiguous).any(|merges| topic.merges.allows(merges));
        let is_valid = splits % 2 == 0 && topic.splits.allows(splits / 2) && merged;
        ensure(is_valid, "EXACTLY-ONCE", || {
            format!("{name} has {splits} ranges from splits and {merges} from merges; {topic:?}")
        })?;
        let present: SortedSet<u64> = ranges().map(|(range, _)| range.seq.0).collect();
        ensure(topic.children.is_subset(&present), "DURABILITY", || {
            format!("{name} has ranges {present:?}; {topic:?}")
        })?;
        for (group, count) in &topic.groups {
            let exists = vnode.groups_of(id).any(|known| known.as_bytes() == group.as_bytes());
            let is_valid = if exists { count.possibly_applied() } else { count.acked == 0 };
            ensure(is_valid, "DURABILITY", || {
                format!("group {group} of {name} exists: {exists}; {count:?}")
            })?;
        }
        Ok(())
    }
}
