//! Where a Kafka client begins to read the partitions in which its group has no offset. `admin::group_starts` asks this
//! of every node for a few seconds after such an OffsetFetch.

use types::collections::{SortedMap, SortedSet};
use types::quota::Client;
use types::{Codec, KeySpan, TopicId};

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
}

/// What one connection has done in one partition.
#[derive(Clone, Debug, Default, Codec)]
pub(crate) struct Trace {
    /// The results of ListOffsets.
    listed: SortedMap<u64, KeySpan>,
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
    pub(crate) fn start_of(traces: &[Self]) -> Option<Start> {
        let fetched: SortedSet<u64> = traces.iter().flat_map(|trace| trace.fetched.iter().copied()).collect();
        let resets =
            traces.iter().flat_map(|trace| &trace.listed).filter(|(offset, _)| fetched.contains(*offset));
        let span = resets.map(|(_, span)| *span).min_by_key(|span| span.size())?;
        Some(Start { span, offset: traces.iter().filter_map(Self::lowest_position).min()? })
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
    traces: SortedMap<ConnectionId, Trace>,
}

impl StartWatches {
    /// Watches nothing if there is no room for all. [`Self::end`] must follow.
    pub(crate) fn begin(&mut self, ticket: u64, client: &Client, partitions: &[Partition]) {
        if self.watches.len() + partitions.len() <= WATCHES_MAX {
            for partition in partitions {
                self.watches
                    .insert((*partition, ticket), Watch { client: client.clone(), traces: SortedMap::new() });
            }
        }
    }

    pub(crate) fn end(&mut self, ticket: u64, partitions: &[Partition]) {
        for partition in partitions {
            self.watches.remove(&(*partition, ticket));
        }
    }

    /// `None` unless the partition is being watched.
    pub(crate) fn traces(&self, ticket: u64, partition: Partition) -> Option<Vec<Trace>> {
        Some(self.watches.get(&(partition, ticket))?.traces.values().cloned().collect())
    }

    pub(crate) fn on_listed(
        &mut self,
        connection: ConnectionId,
        client: &Client,
        partition: Partition,
        start: Start,
    ) {
        for trace in self.traces_mut(connection, client, partition) {
            trace.listed.insert(start.offset, start.span);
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
        for trace in self.traces_mut(connection, client, partition) {
            trace.fetched.insert(offset);
            if trace.fetched.len() > OFFSETS_MAX {
                trace.fetched.pop_last();
            }
        }
    }

    fn traces_mut(
        &mut self,
        connection: ConnectionId,
        client: &Client,
        partition: Partition,
    ) -> impl Iterator<Item = &mut Trace> {
        let watches = self.watches.range_mut((partition, 0)..=(partition, u64::MAX));
        let own = watches.filter(move |(_, watch)| watch.client == *client);
        own.map(move |(_, watch)| watch.traces.entry(connection).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(connections: &[(&[u64], &[u64])]) -> Option<u64> {
        let span = KeySpan::new(0, 1).expect("a single position is an aligned block");
        let traces = connections.iter().map(|(listed, fetched)| Trace {
            listed: listed.iter().map(|offset| (*offset, span)).collect(),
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
