//! Where a Kafka client begins to read the partitions in which its group has no offset. `admin::group_starts` asks this
//! of every node for a few seconds after such an OffsetFetch.

use types::collections::{SortedMap, SortedSet};
use types::quota::Client;
use types::{Codec, GroupName, Instant, KeySpan, TopicId};

use crate::api::event::ConnectionId;

/// Watched partitions, and the offsets that each keeps of one connection.
const WATCHES_MAX: usize = 65_536;
const OFFSETS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub(crate) struct Partition {
    pub(crate) topic: TopicId,
    pub(crate) number: u32,
}

/// An offset, and the keys that its partition had then. A partition that is split off later shares the offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub(crate) struct Start {
    pub(crate) span: KeySpan,
    pub(crate) offset: u64,
    /// Whether a consumer has reset to the partition's end, as `latest` does. Another reset would then skip records.
    pub(crate) is_from_end: bool,
}

/// The OffsetFetch that gave a member no offsets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lookup {
    pub(crate) by: Asker,
    pub(crate) at: Instant,
}

/// A member's connection to its coordinator, in one generation of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub(crate) struct Asker {
    pub(crate) connection: u64,
    pub(crate) generation: u32,
}

/// What the nodes have seen of a member's user and client id in one partition.
#[derive(Debug, Default, Codec)]
pub(crate) struct Observed {
    traces: Vec<Trace>,
    /// The other groups that are being watched there under the same user and client id. Each counts once, because
    /// a member can lose the partition before its reset, which would then be awaited in vain.
    namesakes: u32,
    /// The connections that have listed an offset since the first of all these watches began.
    listers: u32,
}

impl Observed {
    /// Adds another node's. Every node knows of every watch, and only of its own connections.
    pub(crate) fn merge(&mut self, other: Self) {
        self.traces.extend(other.traces);
        self.namesakes = self.namesakes.max(other.namesakes);
        self.listers = self.listers.saturating_add(other.listers);
    }

    /// `None` while the namesakes can account for all resets, because the member may not have begun yet.
    pub(crate) fn start(&self) -> Option<Start> {
        Trace::start_of(&self.traces).filter(|_| self.listers > self.namesakes)
    }
}

/// What one connection has done in one partition.
#[derive(Clone, Debug, Default, Codec)]
struct Trace {
    /// The results of ListOffsets.
    listed: SortedMap<u64, Start>,
    /// The offsets of the fetches that did not continue an earlier one.
    fetched: SortedSet<u64>,
}

impl Trace {
    /// A fetch shows which of the listed offsets the connection was after.
    fn lowest_position(&self) -> Option<u64> {
        self.fetched.first().or(self.listed.keys().next()).copied()
    }

    /// The lowest position of these connections, because any of them may be the member's.
    ///
    /// `None` unless one has fetched at a listed offset, as a reset does. A query for the lag only lists.
    fn start_of(traces: &[Self]) -> Option<Start> {
        let fetched: SortedSet<u64> = traces.iter().flat_map(|trace| trace.fetched.iter().copied()).collect();
        let listed = traces.iter().flat_map(|trace| trace.listed.values());
        let resets = Vec::from_iter(listed.filter(|start| fetched.contains(&start.offset)));
        Some(Start {
            span: resets.iter().map(|reset| reset.span).min_by_key(|span| span.size())?,
            offset: traces.iter().filter_map(Self::lowest_position).min()?,
            is_from_end: resets.iter().any(|reset| reset.is_from_end),
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct StartWatches {
    /// Each has the random ticket of the node that asked for it.
    watches: SortedMap<(Partition, u64), Watch>,
}

#[derive(Debug)]
struct Watch {
    client: Client,
    group: GroupName,
    traces: SortedMap<ConnectionId, Trace>,
    /// How many of `traces` have a listed offset.
    listers: u32,
}

impl StartWatches {
    /// Watches nothing if there is no room for all. [`Self::end`] must follow.
    pub(crate) fn begin(
        &mut self,
        ticket: u64,
        client: &Client,
        group: &GroupName,
        partitions: &[Partition],
    ) {
        if self.watches.len() + partitions.len() <= WATCHES_MAX {
            for partition in partitions {
                let watch = Watch {
                    client: client.clone(),
                    group: group.clone(),
                    traces: SortedMap::new(),
                    listers: 0,
                };
                self.watches.insert((*partition, ticket), watch);
            }
        }
    }

    pub(crate) fn end(&mut self, ticket: u64, partitions: &[Partition]) {
        for partition in partitions {
            self.watches.remove(&(*partition, ticket));
        }
    }

    /// `None` unless the partition is being watched.
    pub(crate) fn observed(&self, ticket: u64, partition: Partition) -> Option<Observed> {
        let own = self.watches.get(&(partition, ticket))?;
        let mut observed = Observed::default();
        let mut namesakes = SortedSet::new();
        let watches = self.watches.range((partition, 0)..=(partition, u64::MAX));
        for (_, watch) in watches.filter(|(_, watch)| watch.client == own.client) {
            observed.listers = observed.listers.max(watch.listers);
            if watch.group == own.group {
                observed.traces.extend(watch.traces.values().cloned());
            } else {
                namesakes.insert(&watch.group);
            }
        }
        observed.namesakes = namesakes.len() as u32;
        Some(observed)
    }

    pub(crate) fn on_listed(
        &mut self,
        connection: ConnectionId,
        client: &Client,
        partition: Partition,
        start: Start,
    ) {
        for watch in self.watches_mut(client, partition) {
            let trace = watch.traces.entry(connection).or_default();
            watch.listers += u32::from(trace.listed.is_empty());
            trace.listed.entry(start.offset).or_insert(start).is_from_end |= start.is_from_end;
            if trace.listed.len() > OFFSETS_MAX {
                trace.listed.pop_last();
            }
        }
    }

    pub(crate) fn on_fetched(
        &mut self,
        connection: ConnectionId,
        client: &Client,
        partition: Partition,
        offset: u64,
    ) {
        for watch in self.watches_mut(client, partition) {
            let trace = watch.traces.entry(connection).or_default();
            trace.fetched.insert(offset);
            if trace.fetched.len() > OFFSETS_MAX {
                trace.fetched.pop_last();
            }
        }
    }

    fn watches_mut(&mut self, client: &Client, partition: Partition) -> impl Iterator<Item = &mut Watch> {
        let watches = self.watches.range_mut((partition, 0)..=(partition, u64::MAX));
        watches.map(|(_, watch)| watch).filter(move |watch| watch.client == *client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(connections: &[(&[u64], &[u64])]) -> Option<u64> {
        let span = KeySpan::new(0, 1).expect("a single position is an aligned block");
        let traces = connections.iter().map(|(listed, fetched)| Trace {
            listed: listed
                .iter()
                .map(|offset| (*offset, Start { span, offset: *offset, is_from_end: true }))
                .collect(),
            fetched: fetched.iter().copied().collect(),
        });
        Trace::start_of(&Vec::from_iter(traces)).map(|start| start.offset)
    }

    #[test]
    fn start_needs_a_reset_and_is_never_above_any_position_of_the_client() {
        assert_eq!(start(&[(&[9], &[9])]), Some(9));
        assert_eq!(start(&[(&[0, 9], &[9])]), Some(9), "it has asked for both watermarks too");
        assert_eq!(start(&[(&[9], &[]), (&[], &[9])]), Some(9), "it reads from a follower");
        assert_eq!(start(&[(&[9], &[])]), None, "it may have asked only for its lag");
        assert_eq!(start(&[(&[9], &[9]), (&[0], &[])]), Some(0), "the member may be the paused one");
        assert_eq!(start(&[(&[9], &[9]), (&[], &[4])]), Some(4));
    }
}
