//! The route table of a topic, which the node shares with connections so that they can partition requests.
//! It also tells them how the topic compresses its batches.
//!
//! The node owns each table, and connections hold only weak references. So the node alone bounds their memory,
//! and withdraws a table by dropping it. A table is only a hint: the node checks every result.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};
use std::sync::{Arc, Weak};

use metadata::vnode::{RangeState, Vnode};
use types::settings::TopicCompression;
use types::{Encoding, KeySpan, Position, RangeId, RangeSeq, TopicId};
use wire::request::Routing;

use super::{Decoded, KeyLayout, Records, SubBatch, partition};

/// A topic's active ranges at one moment.
#[derive(Debug)]
pub struct RouteTable(Arc<Table>);

#[derive(Debug)]
struct Table {
    topic: TopicId,
    layout: KeyLayout,
    compression: TopicCompression,
    /// Sorted, and not empty.
    ranges: Vec<(KeySpan, RangeSeq)>,
    /// Counts the requests with keyless records, which go to the ranges in turn.
    rotation: AtomicUsize,
    /// Counts compressed requests, so that equal ones yield different key samples.
    samples: AtomicU32,
    /// Without this, connections that overlap could keep a dropped table in use.
    is_withdrawn: AtomicBool,
}

impl RouteTable {
    /// `ranges` must be sorted. Returns `None` if there are none.
    #[must_use]
    pub fn new(topic: TopicId, layout: KeyLayout, ranges: Vec<(KeySpan, RangeSeq)>) -> Option<Self> {
        let (rotation, samples, is_withdrawn) = Default::default();
        let compression = TopicCompression::Producer;
        (!ranges.is_empty()).then(|| {
            Self(Arc::new(Table { topic, layout, compression, ranges, rotation, samples, is_withdrawn }))
        })
    }

    /// Returns `None` unless the topic accepts writes.
    #[must_use]
    pub fn of_topic(vnode: &Vnode, topic: TopicId) -> Option<Self> {
        let ranges = vnode.active_ranges_of(topic).map(|(id, range)| (range.span, id.seq));
        let layout = KeyLayout::of(vnode.stored(topic)?);
        Self::new(topic, layout, ranges.collect())
    }

    #[must_use]
    pub fn with_compression(mut self, compression: TopicCompression) -> Self {
        Arc::get_mut(&mut self.0).expect("the table is not shared yet").compression = compression;
        self
    }

    pub fn compression(&self) -> TopicCompression {
        self.0.compression
    }

    #[must_use]
    pub fn share(&self) -> Routes {
        Routes(Arc::downgrade(&self.0))
    }

    pub fn memory_bytes(&self) -> usize {
        size_of::<Table>() + self.0.ranges.capacity() * size_of::<(KeySpan, RangeSeq)>()
    }
}

impl Drop for RouteTable {
    fn drop(&mut self) {
        self.0.is_withdrawn.store(true, Relaxed);
    }
}

/// A reference to a [`RouteTable`]. The default refers to none.
#[derive(Clone, Debug, Default)]
pub struct Routes(Weak<Table>);

impl PartialEq for Routes {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

impl Eq for Routes {}

impl Routes {
    /// Whether the holder should ask the node for another table.
    #[must_use]
    #[inline]
    pub fn is_withdrawn(&self) -> bool {
        self.table().is_none()
    }

    /// `None` once the table is withdrawn.
    #[must_use]
    pub fn compression(&self) -> Option<TopicCompression> {
        self.table().map(|table| table.compression)
    }

    fn table(&self) -> Option<Arc<Table>> {
        self.0.upgrade().filter(|table| !table.is_withdrawn.load(Relaxed))
    }

    /// Returns `None` if the node has to partition the request.
    pub fn partition(&self, request: &Records, decoded: &Decoded, routing: Routing) -> Option<Partitioned> {
        let table = self.table()?;
        let Table { topic, layout, compression, ref ranges, .. } = *table;
        let is_plain = request.encoding.is_plain();
        let recompresses =
            compression.native().is_some_and(|codec| Encoding::Native(codec) != request.encoding);
        let seed = if is_plain && !recompresses { 0 } else { table.samples.fetch_add(1, Relaxed) };
        let decompressed = (recompresses && !is_plain).then(|| Records {
            records: decoded.bytes.clone(),
            encoding: Encoding::PLAIN,
            crc: crc32fast::hash(&decoded.bytes),
            ..request.clone()
        });
        let request = decompressed.as_ref().unwrap_or(request);
        let only_range = match routing {
            // If the table lacks the partition, the node either refuses the request or finds the table stale.
            Routing::Partition(number) => ranges.get(number as usize).or(ranges.last()),
            _ => ranges.first().filter(|_| ranges.len() == 1),
        };
        let (mut sub_batches, spans) = if let Some(&(span, seq)) = only_range {
            let records = request.sampled(decoded, layout, seed);
            (vec![SubBatch { range: RangeId { topic, seq }, records }], vec![span])
        } else {
            let rotate = || {
                let (span, _) = ranges[table.rotation.fetch_add(1, Relaxed) % ranges.len()];
                Position(u32::try_from(span.start()).expect("a keyspace has at most 2^32 positions"))
            };
            let range_at = |position: Position| {
                let index = ranges.partition_point(|(span, _)| span.end() <= position.0.into());
                let &(span, seq) = ranges.get(index).filter(|(span, _)| span.contains(position))?;
                Some((RangeId { topic, seq }, span))
            };
            partition((request, decoded), layout.for_request(routing), seed, rotate, range_at)?
        };
        if recompresses {
            partition::compress(&mut sub_batches, compression, layout, seed);
        }
        Some(Partitioned {
            topic,
            routes: self.clone(),
            sub_batches,
            extremes: decoded.extremes(),
            layout,
            spans,
        })
    }
}

/// A request's sub-batches according to a [`RouteTable`], which may be stale.
#[derive(Clone, Debug)]
pub struct Partitioned {
    pub topic: TopicId,
    pub routes: Routes,
    pub sub_batches: Vec<SubBatch>,
    pub extremes: super::Extremes,
    layout: KeyLayout,
    /// The key span that each sub-batch was made for.
    spans: Vec<KeySpan>,
}

impl Partitioned {
    /// Whether each sub-batch holds exactly the request's records for an active range of `topic`. Changes to
    /// other ranges do not matter.
    ///
    /// Spans are compared too, because metadata that is recovered by force may number its ranges differently.
    pub fn is_current(&self, vnode: &Vnode, topic: TopicId) -> bool {
        let is_active = |(sub_batch, span): (&SubBatch, &KeySpan)| {
            vnode.range(sub_batch.range).is_some_and(|it| it.state == RangeState::Active && it.span == *span)
        };
        let entry = vnode.stored(topic).filter(|entry| entry.life.accepts_appends());
        self.topic == topic
            && entry.map(KeyLayout::of) == Some(self.layout)
            && self.sub_batches.iter().zip(&self.spans).all(is_active)
    }
}
