//! Owns the route tables with which connections partition requests, and checks their results.
//!
//! The node partitions only what a connection could not: a small request without a table, a request whose
//! table was stale, and a sub-batch whose range was retired while it waited.

use metadata::vnode::Vnode;
use types::Routing;
use types::collections::SortedMap;
use types::{Encoding, KeySpan, Position, RangeId, TopicId};

use super::Error;
use crate::metadata::Catalog;
use crate::payload::{self, KeyLayout, Partitioned, Records, RouteTable, Routes, SubBatch};
use crate::probe::probe;

/// Memory for route tables. It holds about 340,000 ranges, or 50,000 topics with one range.
const TABLE_BYTES_MAX: usize = 8 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct Partitioner {
    /// Per-topic round-robin position for the keyless records that the node partitions.
    keyless_rotation: SortedMap<TopicId, u64>,
    /// A stale table stays until a request shows that it is.
    tables: SortedMap<TopicId, RouteTable>,
    table_bytes: usize,
}

impl Partitioner {
    pub(super) fn forget(&mut self, topic: TopicId) {
        self.keyless_rotation.remove(&topic);
        self.withdraw(topic);
    }

    fn withdraw(&mut self, topic: TopicId) {
        if let Some(table) = self.tables.remove(&topic) {
            self.table_bytes -= table.memory_bytes();
        }
    }

    /// Withdraws the topic's table if its codec or level has changed, which no request would show.
    pub(super) fn check_compression(&mut self, meta: &Catalog, topic: TopicId) {
        if self.tables.get(&topic).is_some_and(|table| table.compression() != meta.config(topic).compression)
        {
            self.withdraw(topic);
        }
    }

    pub(super) fn check_all_compressions(&mut self, meta: &Catalog) {
        for topic in Vec::from_iter(self.tables.keys().copied()) {
            self.check_compression(meta, topic);
        }
    }

    pub(super) fn routes(&mut self, meta: &Catalog, topic: TopicId) -> Option<Routes> {
        let live = meta.resolve(topic).ok()?;
        if !self.tables.contains_key(&topic) {
            let table = RouteTable::of_topic(live.vnode(), topic)?;
            self.insert(topic, table.with_compression(meta.config(topic).compression));
        }
        self.tables.get(&topic).map(RouteTable::share)
    }

    fn insert(&mut self, topic: TopicId, table: RouteTable) {
        self.table_bytes += table.memory_bytes();
        // Topic ids are random, so the next one is a random victim.
        while self.table_bytes > TABLE_BYTES_MAX
            && let Some((&victim, _)) = self.tables.range(topic..).chain(&self.tables).next()
        {
            self.withdraw(victim);
        }
        self.tables.insert(topic, table);
    }

    /// Splits a request's records into one sub-batch per range, unless its connection has done so correctly.
    pub(super) fn partition_records(
        &mut self,
        vnode: &Vnode,
        topic: TopicId,
        records: Records,
        routing: Routing,
        partitioned: Option<Partitioned>,
    ) -> Result<Vec<SubBatch>, Error> {
        if let Some(partitioned) = partitioned {
            if partitioned.is_current(vnode, topic) {
                return Ok(partitioned.sub_batches);
            }
            probe!("write: a request was partitioned with a stale route table");
            // The table may have been replaced already, or belong to a former topic of this name.
            if self.tables.get(&partitioned.topic).map(RouteTable::share) == Some(partitioned.routes) {
                self.withdraw(partitioned.topic);
            }
        }
        partition(vnode, topic, self.keyless_rotation.entry(topic).or_default(), records, routing)
    }
}

/// Partitions a sub-batch again after its `original` range was split or merged.
///
/// Keyless records move to a descendant of `original` too. Any other range may already have later requests.
///
/// Deduplication assumes that a frame holds all of its request's records for that range. Idempotent records
/// may therefore move only to ranges contained in `original`. After a merge, another sub-batch of the same
/// request could reach the same range and be mistaken for a duplicate.
pub(super) fn repartition_records(
    vnode: &Vnode,
    original: RangeId,
    records: Records,
) -> Result<Vec<SubBatch>, Error> {
    if records.encoding == Encoding::Kafka {
        probe!("kafka: a batch has waited for a range that is now retired");
        // Its producer expects consecutive offsets in the partition that it chose, and retries.
        return Err(Error::Unavailable);
    }
    if vnode.is_range_removed(original) {
        // Its descendants can no longer be distinguished from other ranges.
        return Err(Error::Unavailable);
    }
    let is_idempotent = records.sequence.is_some();
    let span = vnode.range(original).map(|range| range.span);
    let mut keyless_at = span.map_or(0, |span| span.start());
    // A fixed topic's ranges are never replaced, and its hash may no longer be the one that chose this one.
    let routing = match (vnode.stored(original.topic), u32::try_from(original.seq.0)) {
        (Some(topic), Ok(number)) if topic.is_fixed() => Routing::Partition(number),
        _ => Routing::Current,
    };
    let sub_batches = partition(vnode, original.topic, &mut keyless_at, records, routing)?;
    if is_idempotent {
        let lies_within = |sub_batch: &SubBatch| {
            let inner = vnode.range(sub_batch.range).map(|range| range.span);
            span.zip(inner).is_some_and(|(span, inner)| span.covers(inner))
        };
        if !sub_batches.iter().all(lies_within) {
            probe!("write: an idempotent sub-batch cannot follow a merge");
            // The client retries, and the request is then partitioned from scratch.
            return Err(Error::Unavailable);
        }
    }
    Ok(sub_batches)
}

/// Plain keyless records go to the range at position `rotation`, which then moves on to the next range.
fn partition(
    vnode: &Vnode,
    topic: TopicId,
    rotation: &mut u64,
    records: Records,
    routing: Routing,
) -> Result<Vec<SubBatch>, Error> {
    if let Routing::Partition(number) = routing {
        let (range, _) = vnode.active_range_at(topic, Position(number)).ok_or(Error::Unroutable)?;
        return Ok(vec![SubBatch { range, records }]);
    }
    if let Some(range) = vnode.only_active_range_of(topic) {
        return Ok(vec![SubBatch { range, records }]);
    }
    // The topic may have been deleted or sealed while the request was queued.
    let layout = KeyLayout::of(vnode.stored(topic).ok_or(Error::NoSuchTopic)?).for_request(routing);
    vnode.active_ranges_of(topic).next().ok_or(Error::Unroutable)?;
    let rotate = || {
        let position = *rotation % layout.keyspace.routed_size(layout.hash);
        let position = Position(u32::try_from(position).expect("a keyspace has at most 2^32 positions"));
        *rotation = vnode.active_range_at(topic, position).map_or(0, |(_, range)| range.span.end());
        position
    };
    // Searching the ranges found so far is much faster than searching the vnode's.
    let mut found = SortedMap::<u64, (RangeId, KeySpan)>::new();
    let range_at = |position: Position| {
        let before = found.range(..=u64::from(position.0)).next_back().map(|(_, route)| *route);
        before.filter(|(_, span)| span.contains(position)).or_else(|| {
            let (id, range) = vnode.active_range_at(topic, position)?;
            Some(*found.entry(range.span.start()).or_insert((id, range.span)))
        })
    };
    // The connection has validated the records. One that still fails to parse cannot be routed.
    let decoded = records.decode().map_err(|_| Error::Unroutable)?;
    let split = payload::partition((&records, &decoded), layout, records.crc, rotate, range_at);
    Ok(split.ok_or(Error::Unroutable)?.0)
}

#[cfg(test)]
mod tests {
    use types::keyspace::KeyHash;
    use types::{Keyspace, RangeSeq};

    use super::*;

    #[test]
    fn route_tables_are_bounded_although_connections_refer_to_them() {
        let layout = KeyLayout { keyspace: Keyspace::from_bits(16).unwrap(), hash: KeyHash::Xxh32 };
        let ranges: Vec<_> =
            (0..1 << 16).map(|at| (KeySpan::new(at, at + 1).unwrap(), RangeSeq(at))).collect();
        let mut partitioner = Partitioner::default();
        let mut shared = Vec::new();
        for topic in (0..10).map(TopicId) {
            partitioner.insert(topic, RouteTable::new(topic, layout, ranges.clone()).unwrap());
            shared.push(partitioner.tables[&topic].share());
        }
        let alive = shared.iter().filter(|routes| !routes.is_withdrawn()).count();
        assert_eq!(alive, TABLE_BYTES_MAX / size_of_val(&ranges[..]));
    }
}
