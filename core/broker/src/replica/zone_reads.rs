//! Keeps reads within this node's zone, for the topics that have consumers there.
//!
//! The other replicas can commit a record before the one in this zone has fsynced it. Reading it from the primary would
//! carry much of a busy topic across zones a second time, so the read is held until the replica has it.
//!
//! - Only the first source of a read changes. A failure still leads to all the others.
//! - A read is held for at most [`HOLD_TIME`]. A replica that takes longer holds no more reads until it has caught up.

use std::time::Duration;

use storage::store::{Request, State, Status};
use types::collections::SortedMap;
use types::{Instant, NodeId, Offset, SegmentId, TopicId};

use super::{Replicas, Source};
use crate::metadata::{Catalog, brokers};
use crate::probe::probe;
use crate::runtime::Runtime;
use crate::runtime::tags::Io;
use crate::runtime::tags::replica::{ReplicaIo, ReplicaTimer};

const HOLD_TIME: Duration = Duration::from_millis(200);
/// Further reads go to another zone at once.
const HELD_MAX: usize = 1024;
/// Longer than any fetch, because consumers announce themselves only between two fetches.
const CONSUMER_LEASE: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct ZoneReads {
    /// Until when each topic has consumers in this zone.
    topics: SortedMap<TopicId, Instant>,
    /// Oldest first.
    held: Vec<Held>,
    /// The local replicas that have let a hold expire, each with the last offset that was read elsewhere.
    lagging: SortedMap<SegmentId, Offset>,
    /// Whether the store has finished a write since `held` was last checked.
    pub(super) has_written: bool,
}

/// The arguments of [`Request::Read`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentRead {
    pub(crate) segment: SegmentId,
    pub(crate) from: Offset,
    pub(crate) bytes_max: usize,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    tag: Io,
    read: SegmentRead,
    until: Instant,
}

impl SegmentRead {
    fn request(self) -> Request {
        Request::Read { segment: self.segment, from: self.from, bytes_max: self.bytes_max }
    }
}

impl Replicas {
    /// Notes that a consumer in this node's zone reads `topic` here.
    pub(crate) fn on_consumer_in_zone(&mut self, now: Instant, topic: TopicId) {
        self.zone.topics.insert(topic, now.plus(CONSUMER_LEASE));
    }

    /// Starts a consumer's read, which would otherwise go to `first`.
    pub(crate) fn read_nearby(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        first: Source,
        tag: Io,
        read: SegmentRead,
    ) {
        let mut source = first;
        if self.zone.topics.contains_key(&read.segment.range.topic)
            && first.node().is_some_and(|node| !is_in_zone(rt, meta, node))
        {
            if self.hold(rt, meta, tag, read) {
                return;
            }
            source = peer_in_zone(rt, meta, read.segment).map_or(first, Source::Node);
        }
        self.request(rt, meta, source, tag, read.request());
    }

    /// Submits a peer's request. If a follower refused the read of a peer in its zone, that peer would try the primary.
    pub(super) fn submit_for_peer(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        tag: ReplicaIo,
        request: Request,
    ) {
        let local = rt.config.node;
        if let Request::Read { segment, from, bytes_max } = request
            && !tag.bulk
            && meta
                .segment(segment)
                .is_some_and(|row| row.is_active() && row.replicas.first() != Some(&local))
            && is_in_zone(rt, meta, tag.node)
            && self.hold(rt, meta, tag.into(), SegmentRead { segment, from, bytes_max })
        {
            return;
        }
        self.submit(rt, tag.into(), request);
    }

    /// Returns whether the read now waits for the local replica.
    fn hold(&mut self, rt: &mut Runtime, meta: &Catalog, tag: Io, read: SegmentRead) -> bool {
        if !self.expects_record(rt, meta, read.segment, read.from) || self.zone.held.len() >= HELD_MAX {
            return false;
        }
        if let Some(missed) = self.zone.lagging.get_mut(&read.segment) {
            *missed = read.from.max(*missed);
            return false;
        }
        let until = rt.now.plus(HOLD_TIME);
        self.zone.held.push(Held { tag, read, until });
        rt.timers.set_earliest(ReplicaTimer::HeldReads, until);
        true
    }

    /// Whether the local replica cannot serve `from` yet, but should once its primary's requests have completed.
    fn expects_record(&self, rt: &Runtime, meta: &Catalog, segment: SegmentId, from: Offset) -> bool {
        let local = rt.config.node;
        let Some(row) = meta.segment(segment).filter(|row| row.replicas.contains(&local)) else {
            return false;
        };
        let is_filling = match self.local(segment) {
            None | Some(Status::Creating) => row.is_active(),
            Some(Status::Present(extent)) => extent.state == State::Active && !extent.rebuilding,
            Some(Status::MetaPending | Status::Unreadable | Status::Deleting) => false,
        };
        is_filling && !rt.liveness.is_slow(local) && !self.can_read_locally(segment, from, row.end())
    }

    /// Starts the held reads that have nothing more to wait for, or no more time.
    pub(super) fn release_held_reads(&mut self, rt: &mut Runtime, meta: &Catalog) {
        let local = Source::Node(rt.config.node);
        for held in std::mem::take(&mut self.zone.held) {
            let Held { tag, read, until } = held;
            if self.expects_record(rt, meta, read.segment, read.from) {
                if rt.now < until {
                    self.zone.held.push(held);
                    continue;
                }
                probe!("replica: a read gives up on a lagging follower in its zone");
                self.zone.lagging.insert(read.segment, read.from);
            }
            let source = match tag {
                // The peer chooses its next source itself.
                Io::Replica(_) => local,
                _ => self.next_source(rt, meta, read.segment, read.from, &[]).unwrap_or(local),
            };
            self.request(rt, meta, source, tag, read.request());
        }
        assert!(self.zone.held.len() <= HELD_MAX, "the number of held reads is bounded");
        if let Some(oldest) = self.zone.held.first() {
            rt.timers.set(ReplicaTimer::HeldReads, oldest.until);
        }
    }

    pub(super) fn tick_zone_reads(&mut self, rt: &Runtime, meta: &Catalog) {
        self.zone.topics.retain(|_, until| rt.now < *until);
        let mut lagging = std::mem::take(&mut self.zone.lagging);
        lagging.retain(|segment, missed| self.expects_record(rt, meta, *segment, *missed));
        self.zone.lagging = lagging;
    }
}

fn is_in_zone(rt: &Runtime, meta: &Catalog, node: NodeId) -> bool {
    let own = brokers::rack(meta, rt.config.node);
    node == rt.config.node || (own.is_some() && brokers::rack(meta, node) == own)
}

fn peer_in_zone(rt: &Runtime, meta: &Catalog, segment: SegmentId) -> Option<NodeId> {
    let is_healthy = |node: NodeId| rt.liveness.is_usable(node) && !rt.liveness.is_slow(node);
    let mut replicas = meta.segment(segment)?.replicas.iter().copied();
    replicas.find(|node| *node != rt.config.node && is_healthy(*node) && is_in_zone(rt, meta, *node))
}
