//! Takes a stored decision to every part of its transaction, until each has made it durable or is gone.

use std::time::Duration;

use metadata::vnode::{Command, CommitOrder, Life, OffsetChanges, OffsetsStep, TransactionKey, TrashStep};
use peer::Message;
use peer::message::follow::TopicKey;
use peer::message::group::{CommitReply, GroupKey, OffsetCommit};
use peer::message::transaction::{Marker, Part};
use types::collections::SortedMap;
use types::{Codec, GroupName, Instant, RangeId, RangeSeq, ResetEpoch, TopicId, TopicName};

use super::{AfterBarrier, COMPLETION_DELAY, NO_REQUEST, Transactions, wake};
use crate::api::kafka::transactions::Change;
use crate::api::trace::Requester;
use crate::context::Context;
use crate::deferred::Freshness;
use crate::metadata::Catalog;
use crate::metadata::leader_calls::{Retry, Target};
use crate::metadata::transaction_row::Row;
use crate::probe::probe;
use crate::runtime::CallResult;
use crate::runtime::tags::transactions::{TransactionsCall, TransactionsProposal};
use crate::write::Writer;

/// Of one transaction.
const IN_FLIGHT_MAX: usize = 256;
/// The pause before a retry is a quarter of the time since the first attempt, within these bounds.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// When a failing marker is logged.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// The attempts in flight, by number.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    last: u64,
    in_flight: SortedMap<u64, Delivery>,
}

#[derive(Clone, Debug)]
struct Delivery {
    id: GroupName,
    /// Which loading of the id has sent it.
    load: u64,
    topic: TopicId,
    name: TopicName,
    part: Part,
}

/// The markers of one transaction that are not durable yet.
#[derive(Debug)]
pub(super) struct Ending {
    due: Vec<Delivery>,
    in_flight: usize,
    failed: Vec<Delivery>,
    retry_at: Instant,
    pub(super) since: Instant,
    is_logged: bool,
}

impl Ending {
    /// With one marker due for each part of the transaction.
    fn new(id: &GroupName, row: &Row, load: u64, now: Instant) -> Self {
        let mut due = Vec::new();
        for (&topic, (name, parts)) in &row.topics {
            for part in parts.iter().cloned() {
                due.push(Delivery { id: id.clone(), load, topic, name: name.clone(), part });
            }
        }
        Self { due, in_flight: 0, failed: Vec::new(), retry_at: now, since: now, is_logged: false }
    }
}

impl Transactions {
    /// Sends those that are due, or finishes the transaction if none is left.
    pub(super) fn send_markers(
        &mut self,
        ctx: &mut Context,
        writer: &mut Writer,
        id: &GroupName,
        marker: Marker,
    ) {
        let now = ctx.rt.now;
        let entry = self.ids.get_mut(id).expect("it is ending");
        assert_eq!(entry.row.marker(), Some(marker), "a marker carries the decision of its row");
        assert_eq!(entry.stored, entry.changed, "no marker leaves before its decision is stored");
        let ending = entry.ending.get_or_insert_with(|| Ending::new(id, &entry.row, entry.load, now));
        if ending.retry_at <= now {
            ending.due.append(&mut ending.failed);
        } else {
            wake(ctx, id, ending.retry_at);
        }
        let count = ending.due.len().min(IN_FLIGHT_MAX - ending.in_flight);
        ending.in_flight += count;
        if ending.in_flight == 0 && ending.failed.is_empty() {
            assert!(ending.due.is_empty(), "a transaction ends only when all its markers are durable");
            return self.finish(ctx, id, marker);
        }
        for delivery in Vec::from_iter(ending.due.drain(..count)) {
            self.deliveries.last += 1;
            let number = self.deliveries.last;
            self.deliveries.in_flight.insert(number, delivery.clone());
            if !self.deliver(ctx, writer, number, delivery, marker) {
                self.on_marker(ctx, number, false);
            }
        }
    }

    fn finish(&mut self, ctx: &mut Context, id: &GroupName, marker: Marker) {
        if marker.is_commit {
            self.stats.committed += 1;
        } else {
            self.stats.aborted += 1;
        }
        self.update(ctx, id, Row::finish);
        let entry = self.ids.get_mut(id).expect("it was just updated");
        entry.ending = None;
        entry.store_at = ctx.rt.now.plus(COMPLETION_DELAY);
    }

    /// Returns whether a result will follow.
    fn deliver(
        &mut self,
        ctx: &mut Context,
        writer: &mut Writer,
        number: u64,
        to: Delivery,
        marker: Marker,
    ) -> bool {
        if !load_topic(ctx, &to.name) {
            return false;
        } else if to.is_gone(&ctx.meta) {
            let needs = Freshness::Topic(Some(to.name.as_str().as_bytes()));
            return self.barriers.defer(ctx, NO_REQUEST, needs, AfterBarrier::Marker(number));
        }
        let transaction = TransactionKey { producer: marker.producer, number: marker.number };
        if ctx.meta.life(to.topic).is_some_and(Life::is_deleted) {
            // Its ranges accept no marker, and this row will have forgotten the outcome by an undelete.
            let step =
                TrashStep::EndTransaction { transaction, is_commit: marker.is_commit, at: ctx.rt.wall };
            ctx.propose(&Command::Trash { topic: to.topic, step }, TransactionsProposal::Marker(number));
            return true;
        }
        match to.part {
            Part::Partition(partition) => {
                let range = RangeId { topic: to.topic, seq: RangeSeq(partition.into()) };
                writer.append_marker(ctx, range, marker, Requester::Marker(number));
            }
            Part::Offsets(group) => {
                let step = if marker.is_commit { OffsetsStep::Commit } else { OffsetsStep::Abort };
                let key = GroupKey { topic: to.topic, group };
                end_offsets(ctx, key, (transaction, step), TransactionsCall::Marker(number));
            }
        }
        true
    }

    pub(super) fn on_topic_checked(&mut self, ctx: &mut Context, number: u64, is_fresh: bool) {
        let to = &self.deliveries.in_flight[&number];
        let is_gone = is_fresh && ctx.meta.is_name_loaded(&to.name) && to.is_gone(&ctx.meta);
        self.on_marker(ctx, number, is_gone);
    }

    pub(crate) fn on_marker(&mut self, ctx: &mut Context, number: u64, is_done: bool) {
        let delivery = self.deliveries.in_flight.remove(&number).expect("an attempt ends once");
        let now = ctx.rt.now;
        let id = delivery.id.clone();
        let topic = delivery.name.clone();
        let Some(entry) = self.ids.get_mut(&id).filter(|entry| entry.load == delivery.load) else { return };
        let ending = entry.ending.as_mut().expect("it waits for its markers");
        assert!(ending.in_flight > 0, "every marker in flight is counted");
        ending.in_flight -= 1;
        wake(ctx, &id, now);
        if is_done {
            return;
        }
        probe!("transactions: a marker is retried");
        let waited = now.since(ending.since);
        if ending.failed.is_empty() {
            ending.retry_at = now.plus((waited / 4).clamp(BACKOFF_MIN, BACKOFF_MAX));
        }
        ending.failed.push(delivery);
        if waited >= STALLED_AFTER && !ending.is_logged {
            ending.is_logged = true;
            super::log(ctx, &id, Change::Stalled { topic });
        }
    }
}

impl Delivery {
    /// Whether nothing of the transaction can be there, if the metadata is up to date. A topic with
    /// transactional records can be neither sealed nor made elastic.
    fn is_gone(&self, meta: &Catalog) -> bool {
        meta.stored(self.topic).is_none_or(|row| match self.part {
            Part::Offsets(_) => false,
            Part::Partition(number) => {
                row.life == Life::Sealed || !row.is_fixed() || number as usize >= row.partition_count()
            }
        })
    }
}

/// Starts to load the topic, or postpones its eviction. Returns whether it is loaded.
fn load_topic(ctx: &mut Context, name: &TopicName) -> bool {
    if ctx.follower.tracks_interest() {
        ctx.follower.load(&mut ctx.rt, &ctx.meta, &ctx.raft, &TopicKey::Name(name.clone()), None);
    }
    ctx.meta.is_name_loaded(name)
}

/// Commits or aborts the offsets that a transaction holds for a group on a topic.
pub(super) fn end_offsets(
    ctx: &mut Context,
    key: GroupKey,
    end: (TransactionKey, OffsetsStep),
    tag: TransactionsCall,
) {
    let order = CommitOrder::default();
    let offsets = SortedMap::new();
    let changes =
        OffsetChanges { order, offsets, replaces: None, partitions_seen: 0, transaction: Some(end) };
    let target = Target::Topic(key.topic);
    let changes = (changes, ResetEpoch::ZERO).to_bytes();
    // The member was checked when the offsets were sent.
    let commit = OffsetCommit { key, user: Default::default(), is_from_member: true, changes };
    ctx.call_leader(target, Message::OffsetCommit(Box::new(commit)), Retry::Idempotent, tag);
}

pub(super) fn has_ended_offsets(result: &CallResult) -> bool {
    matches!(result, Ok((_, Message::OffsetCommitReply(CommitReply::Stored { .. }))))
}
