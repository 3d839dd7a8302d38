//! Computes targets. Every partition of a subscribed topic goes to exactly one of the topic's subscribers.

use types::TopicId;
use types::collections::{SharedSort, SortedMap, SortedSet};

use super::{Member, Topics};
use crate::api::kafka::consumer_groups::{Assignor, Partitions};

/// Equal subscriptions are balanced after one pass. Overlapping ones can need more.
const PASSES_MAX: usize = 10;

/// The topics that have the same subscribers, and so are interchangeable.
struct Pool {
    /// Ascending indexes of members. Not empty.
    subscribers: Vec<usize>,
    /// Partition counts.
    topics: SortedMap<TopicId, u32>,
    /// Each subscriber's partitions. The number comes first, so that taking the last ones takes from all
    /// topics.
    shares: SortedMap<usize, SortedSet<(u32, TopicId)>>,
}

/// Replaces the targets of `members`, which are sorted by id.
pub(super) fn assign(assignor: Assignor, topics: &Topics, mut members: Vec<&mut Member>) {
    // A static member keeps its position when its id changes.
    members.shared_sort_by_key(|member| (member.profile.instance.is_none(), member.profile.instance.clone()));
    let previous = Vec::from_iter(members.iter_mut().map(|member| std::mem::take(&mut member.target)));
    let mut pools = pools(topics, &members);
    match assignor {
        Assignor::Range => pools.iter_mut().for_each(Pool::divide_into_runs),
        Assignor::Uniform => uniform(&mut pools, &previous),
    }
    for (member, share) in pools.into_iter().flat_map(|pool| pool.shares) {
        members[member].target.extend(share.into_iter().map(|(number, topic)| (topic, number)));
    }
}

/// Those with the fewest subscribers come first, because they leave the least choice.
fn pools(topics: &Topics, members: &[&mut Member]) -> Vec<Pool> {
    let mut by_topic = SortedMap::<_, Vec<usize>>::new();
    for (index, member) in members.iter().enumerate() {
        for topic in member.profile.subscribed().filter_map(|name| topics.get(name)) {
            by_topic.entry(*topic).or_default().push(index);
        }
    }
    let mut pools = SortedMap::<_, SortedMap<_, _>>::new();
    for ((topic, count), subscribers) in by_topic {
        pools.entry((subscribers.len(), subscribers)).or_default().insert(topic, count);
    }
    pools
        .into_iter()
        .map(|((_, subscribers), topics)| Pool { subscribers, topics, shares: SortedMap::new() })
        .collect()
}

/// A member's *load* is its number of partitions in all pools.
fn uniform(pools: &mut [Pool], previous: &[Partitions]) {
    let owners =
        previous.iter().enumerate().flat_map(|(member, target)| target.iter().map(move |it| (*it, member)));
    let owners = SortedMap::from_iter(owners);
    let mut loads = vec![0; previous.len()];
    let free = Vec::from_iter(pools.iter_mut().map(|pool| pool.keep(&owners, &mut loads)));
    pools.iter_mut().zip(free).for_each(|(pool, free)| pool.distribute(free, &mut loads));
    for _ in 0..PASSES_MAX {
        if pools.iter_mut().map(|pool| pool.balance(&mut loads)).sum::<usize>() == 0 {
            break;
        }
    }
}

impl Pool {
    fn divide_into_runs(&mut self) {
        for (&topic, &count) in &self.topics {
            let mut numbers = 0..count;
            for (served, member) in self.subscribers.iter().enumerate() {
                let len = numbers.len().div_ceil(self.subscribers.len() - served);
                self.shares
                    .entry(*member)
                    .or_default()
                    .extend(numbers.by_ref().take(len).map(|it| (it, topic)));
            }
        }
    }

    /// Leaves partitions with the owners that still subscribe, and returns the rest.
    fn keep(
        &mut self,
        owners: &SortedMap<(TopicId, u32), usize>,
        loads: &mut [usize],
    ) -> Vec<(u32, TopicId)> {
        let mut free = Vec::new();
        for (&topic, &count) in &self.topics {
            for number in 0..count {
                match owners
                    .get(&(topic, number))
                    .filter(|owner| self.subscribers.binary_search(owner).is_ok())
                {
                    Some(&owner) => {
                        self.shares.entry(owner).or_default().insert((number, topic));
                        loads[owner] += 1;
                    }
                    None => free.push((number, topic)),
                }
            }
        }
        free
    }

    fn distribute(&mut self, free: Vec<(u32, TopicId)>, loads: &mut [usize]) {
        let mut by_load = self.by_load(loads);
        free.into_iter().for_each(|partition| self.give_to_lightest(partition, &mut by_load, loads));
    }

    /// Moves partitions from the heaviest subscriber to the lightest while that helps. Returns how many.
    fn balance(&mut self, loads: &mut [usize]) -> usize {
        let mut by_load = self.by_load(loads);
        let mut moved = 0;
        while let Some((load, heaviest)) = by_load.pop_last()
            && by_load.first().is_some_and(|(lightest, _)| lightest + 1 < load)
        {
            // It drops out if all its load is in other pools.
            if let Some(partition) = self.shares.get_mut(&heaviest).and_then(SortedSet::pop_last) {
                self.give_to_lightest(partition, &mut by_load, loads);
                loads[heaviest] -= 1;
                by_load.insert((loads[heaviest], heaviest));
                moved += 1;
            }
        }
        moved
    }

    fn by_load(&self, loads: &[usize]) -> SortedSet<(usize, usize)> {
        self.subscribers.iter().map(|member| (loads[*member], *member)).collect()
    }

    fn give_to_lightest(
        &mut self,
        partition: (u32, TopicId),
        by_load: &mut SortedSet<(usize, usize)>,
        loads: &mut [usize],
    ) {
        let (_, lightest) = by_load.pop_first().expect("a pool has a subscriber");
        self.shares.entry(lightest).or_default().insert(partition);
        loads[lightest] += 1;
        by_load.insert((loads[lightest], lightest));
    }
}
