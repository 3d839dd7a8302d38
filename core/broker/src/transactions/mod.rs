//! The coordinator of Kafka transactions.
//!
//! A transactional id hashes to a coordinator topic, as a group does, and the leader of that topic's vnode
//! coordinates it. Its [`Row`] changes in memory at once, and is stored by one proposal at a time.
//!
//! Invariants:
//! - No reply and no marker leaves before the row that it follows from is stored.
//! - A reply follows a proposal or a read barrier that began after its request, so none is from a deposed
//!   coordinator.
//! - A transaction begins only once all markers of the previous one are durable.
//! - Every transaction ends without its producer: an open one times out, and markers are retried for as long as
//!   their topic exists.
//!
//! 1. **Add.** A request, or in transaction version 2 a primary's question, adds a partition to the id's row.
//! 2. **Offsets.** The group's coordinator has the topic added, and that topic's vnode holds the offsets as *pending*.
//! 3. **Decide.** EndTxn, a timeout or InitProducerId stores the outcome. EndTxn is answered then.
//! 4. **Markers.** The coordinator takes the outcome to each partition and to the pending offsets.
//! 5. **Complete.** This shares the next transaction's first entry. A new coordinator that lacks it repeats the
//!    markers.
//!
//! An id's producer ids are equal to its topic's number modulo the number of topics, so a partition finds the
//! coordinator from a batch alone. The row keeps the previous id and epoch until the next transaction begins, so a
//! repeated request gets the same answer. Pending offsets can arrive after their transaction's abort, so a vnode's
//! leader asks about old ones.
//!
//! After a forced recovery, one COMMIT marker proves a lost decision, and the other open transactions are aborted.
//! Every id gets a new producer id, so no epoch or number is used twice.

mod handover;
mod invariants;
mod late_ends;
mod markers;
mod orphans;
mod pause;
mod requests;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::time::Duration;

use metadata::vnode::{Command, Coordinator, StoreGroup, Usage};
use types::collections::SortedMap;
use types::{Codec, GroupName, Instant, ProducerId, Term, TopicName, VnodeId, limits};

use crate::api::action::LogEvent;
use crate::api::event::{ConnectionId, RequestId};
use crate::api::kafka::transactions::{Change, Error, Stats, coordinator_topic};
use crate::context::Context;
use crate::deferred::Deferred;
use crate::kafka_groups::leadership::{Coordinated, TopicOwner};
use crate::metadata::transaction_row::{ID_BYTES, Row, State, Step};
use crate::probe::probe;
use crate::runtime::tags::transactions::{TransactionsCall, TransactionsProposal, TransactionsTimer};
use crate::runtime::tags::{Barrier, Proposal, Scope, Timer};
use crate::runtime::{CallResult, InternalEvent, Runtime, VnodeResult};
use crate::write::Writer;
use late_ends::Deciders;
use requests::{Response, TransactionWork};

pub(crate) use handover::HANDOVER_WAIT_MAX;
pub(crate) use requests::may_see;

/// The longest time between two checks of an unused id's age.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);
/// How long the completion of a transaction waits to share a proposal with the next one's beginning. If it is
/// lost, the next coordinator only repeats the markers.
const COMPLETION_DELAY: Duration = Duration::from_millis(250);
/// For barriers, which do not end with a connection.
const NO_REQUEST: RequestId = RequestId { connection: ConnectionId(u64::MAX), number: 0 };

#[derive(Debug)]
pub(crate) struct Transactions {
    /// The coordinator topics that this node has opened or is opening.
    topics: SortedMap<TopicName, Coordinated<TransactionWork>>,
    /// The ids of the open ones.
    ids: SortedMap<GroupName, Entry>,
    by_producer: SortedMap<ProducerId, GroupName>,
    /// How often this process has loaded an id.
    loads: u64,
    barriers: Deferred<AfterBarrier>,
    deliveries: markers::Deliveries,
    orphans: orphans::Orphans,
    pauses: pause::Pauses,
    handovers: SortedMap<VnodeId, handover::Handover>,
    usage: Usage,
    stats: Stats,
}

#[derive(Debug)]
struct Entry {
    row: Row,
    /// Its coordinator topic.
    topic: TopicName,
    /// Unique in this process, so that a late result for an earlier entry of the id is ignored. The topic's epoch would
    /// not do: a forced recovery can set it back.
    load: u64,
    /// The row is being deleted.
    has_expired: bool,
    /// The number of changes that were made, proposed and stored.
    changed: u64,
    proposed: u64,
    stored: u64,
    /// Until then, only a reply makes a proposal necessary.
    store_at: Instant,
    /// When an open transaction times out.
    deadline: Instant,
    /// Of the open transaction.
    deciders: Deciders,
    /// Replies, each with the change that it waits for.
    held: Vec<(u64, Response)>,
    /// The requests that wait for the markers, a backup's cut or a handover, oldest first.
    parked: Vec<TransactionWork>,
    ending: Option<markers::Ending>,
}

#[derive(Debug)]
enum AfterBarrier {
    /// Leaves if the topic still has this epoch, once that change of the id is stored.
    Respond { response: Response, topic: TopicName, epoch: u64, after: Option<(GroupName, u64)> },
    /// Was about to be denied by grants that may be stale.
    Retry(TransactionWork),
    /// This delivery has not found its topic.
    Marker(u64),
}

impl Default for Transactions {
    fn default() -> Self {
        Self {
            topics: SortedMap::new(),
            ids: SortedMap::new(),
            by_producer: SortedMap::new(),
            loads: 0,
            barriers: Deferred::new(Barrier::Transactions),
            deliveries: markers::Deliveries::default(),
            orphans: orphans::Orphans::default(),
            pauses: pause::Pauses::default(),
            handovers: SortedMap::new(),
            usage: Usage::default(),
            stats: Stats::default(),
        }
    }
}

impl Transactions {
    pub(crate) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        if let InternalEvent::Serving
        | InternalEvent::Suspended
        | InternalEvent::BecameLeader
        | InternalEvent::RoleChanged(_)
        | InternalEvent::OwnershipChanged
        | InternalEvent::ClusterChanged
        | InternalEvent::SnapshotInstalled(_) = event
        {
            self.follow_leadership(ctx);
            orphans::schedule(ctx);
        }
    }

    pub(crate) fn on_timer(&mut self, ctx: &mut Context, writer: &mut Writer, timer: TransactionsTimer) {
        match timer {
            TransactionsTimer::Id(id) => self.advance(ctx, writer, &id),
            TransactionsTimer::Reopen => self.follow_leadership(ctx),
            TransactionsTimer::Orphans => {
                if cfg!(any(test, feature = "test-hooks")) {
                    self.check_invariants();
                }
                self.orphans.check(ctx);
            }
        }
    }

    pub(crate) fn on_proposal(&mut self, ctx: &mut Context, tag: TransactionsProposal, result: VnodeResult) {
        match tag {
            TransactionsProposal::Open { topic, leadership } => {
                self.on_opened(ctx, &topic, leadership, result)
            }
            TransactionsProposal::Marker(number) => self.on_marker(ctx, number, result.is_ok()),
            TransactionsProposal::Store { id, load } => self.on_stored(ctx, &id, load, result.is_ok()),
        }
    }

    pub(crate) fn on_call(&mut self, ctx: &mut Context, tag: TransactionsCall, result: CallResult) {
        match tag {
            TransactionsCall::Marker(number) => {
                self.on_marker(ctx, number, markers::has_ended_offsets(&result))
            }
            TransactionsCall::CheckOrphan(orphan) => self.orphans.on_answer(ctx, *orphan, result),
            // The next check repeats it if necessary.
            TransactionsCall::EndOrphan => {}
        }
    }

    pub(crate) fn on_barrier(&mut self, ctx: &mut Context, scope: Scope, confirmed: bool) {
        for (_, waiter, is_fresh) in self.barriers.on_barrier(ctx, scope, confirmed) {
            match waiter {
                AfterBarrier::Respond { response, topic, epoch, after } => {
                    if is_fresh
                        && self.has_epoch(&topic, epoch)
                        && self.topics[&topic].is_current(ctx, &topic)
                    {
                        self.send_once_stored(ctx, response, after);
                    } else {
                        response.requester().fail(ctx, Error::NotCoordinator);
                    }
                }
                AfterBarrier::Retry(job) if is_fresh => self.run(ctx, job),
                AfterBarrier::Retry(job) => job.requester().fail(ctx, Error::Unavailable),
                AfterBarrier::Marker(number) => self.on_topic_checked(ctx, number, is_fresh),
            }
        }
    }

    pub(crate) fn stats(&self) -> Stats {
        let open = self.ids.values().filter(|entry| entry.row.state == State::Open).count();
        let ending = self.ids.values().filter(|entry| entry.row.marker().is_some()).count();
        Stats { ids: self.ids.len(), open, ending, ..self.stats }
    }

    fn has_epoch(&self, name: &TopicName, epoch: u64) -> bool {
        self.topics.get(name).is_some_and(|topic| topic.epoch == Some(epoch))
    }

    fn load(&mut self, ctx: &mut Context, id: &GroupName, row: Row, is_new: bool) {
        let topic = coordinator_topic(id);
        self.by_producer.extend(row.producer_ids().map(|producer| (producer, id.clone())));
        self.loads += 1;
        let entry = Entry {
            deadline: deadline(&ctx.rt, &row),
            deciders: Deciders::new(ctx.rt.now),
            row,
            topic,
            load: self.loads,
            has_expired: false,
            changed: is_new.into(),
            proposed: 0,
            stored: 0,
            store_at: ctx.rt.now,
            held: Vec::new(),
            parked: Vec::new(),
            ending: None,
        };
        let bytes = entry.row.bytes() + id.excess_bytes();
        self.pauses.commits += u64::from(entry.is_committing());
        let earlier = self.ids.insert(id.clone(), entry);
        assert!(earlier.is_none(), "an id is loaded once");
        self.charge(id, 0, bytes);
        wake(ctx, id, ctx.rt.now);
    }

    /// Forgets an id, and fails the requests that wait for it.
    fn unload(&mut self, ctx: &mut Context, id: &GroupName) {
        self.charge(id, self.ids[id].row.bytes() + id.excess_bytes(), 0);
        let Entry { row, held, parked, .. } = self.ids.remove(id).expect("it was just charged");
        for producer in row.producer_ids() {
            self.by_producer.remove(&producer);
        }
        ctx.rt.timers.cancel(TransactionsTimer::Id(id.clone()));
        for (_, response) in held {
            response.requester().fail(ctx, Error::NotCoordinator);
        }
        for job in parked {
            job.requester().fail(ctx, Error::NotCoordinator);
        }
    }

    fn step(&self, ctx: &mut Context, topic: &TopicName, owner: &str) -> Step {
        let in_topic = self.topics[topic].usage.room_to_grow(owner, limits::COORDINATOR_TOPIC_BYTES_MAX);
        let room = in_topic.min(self.usage.room_to_grow(owner, ctx.rt.config.position_bytes_max));
        Step { now: ctx.rt.wall, random: ctx.rt.random() as u64, room, has_changed: false }
    }

    /// Runs `work` on a loaded row. The changes of one batch of events share a proposal.
    fn update<T>(
        &mut self,
        ctx: &mut Context,
        id: &GroupName,
        work: impl FnOnce(&mut Row, &mut Step) -> T,
    ) -> T {
        let mut step = self.step(ctx, &self.ids[id].topic, &self.ids[id].row.owner);
        let entry = self.ids.get_mut(id).expect("looked up above");
        let before = entry.row.bytes();
        let number = entry.row.number;
        let producers = entry.row.producer_ids();
        let was_committing = entry.is_committing();
        let state = entry.row.state;
        let result = work(&mut entry.row, &mut step);
        invariants::assert_transition(state, number, &entry.row, &step);
        self.pauses.commits += u64::from(entry.is_committing() && !was_committing);
        if step.has_changed {
            entry.row.used_at = step.now;
            entry.store_at = ctx.rt.now;
            entry.changed += 1;
            if entry.row.number != number {
                entry.deadline = deadline(&ctx.rt, &entry.row);
                entry.deciders = Deciders::new(ctx.rt.now);
            }
            for producer in producers {
                self.by_producer.remove(&producer);
            }
            self.by_producer.extend(entry.row.producer_ids().map(|producer| (producer, id.clone())));
            let after = entry.row.bytes();
            self.charge(id, before, after);
            wake(ctx, id, ctx.rt.now);
        }
        result
    }

    fn charge(&mut self, id: &GroupName, before: usize, after: usize) {
        let Entry { topic, row, .. } = &self.ids[id];
        self.topics
            .get_mut(topic)
            .expect("a topic closes after its ids")
            .usage
            .replace(&row.owner, before, after);
        self.usage.replace(&row.owner, before, after);
    }

    /// Does whatever is due for an id, and sets its timer.
    fn advance(&mut self, ctx: &mut Context, writer: &mut Writer, id: &GroupName) {
        let now = ctx.rt.now;
        let entry = self.ids.get_mut(id).expect("its timer ends with it");
        let idle = Duration::from_millis(ctx.rt.confirmed_age_ms(entry.row.used_at).unwrap_or(0));
        let retention = ctx.rt.config.settings().transactional_id_retention;
        match entry.row.state {
            State::Open if now < entry.deadline => wake(ctx, id, entry.deadline),
            State::Open => {
                let change = Change::TimedOut { timeout_ms: entry.row.timeout_ms };
                self.update(ctx, id, Row::time_out);
                log(ctx, id, change);
            }
            State::Ending(_) if entry.stored < entry.changed => {}
            State::Ending(marker) => self.send_markers(ctx, writer, id, marker),
            _ if idle < retention || entry.has_expired => {
                wake(ctx, id, now.plus((retention / 10).clamp(Duration::from_secs(1), EXPIRY_INTERVAL)))
            }
            _ => {
                entry.has_expired = true;
                entry.changed += 1;
            }
        }
        let entry = &self.ids[id];
        assert!(entry.row.state != State::Open || now < entry.deadline, "an open transaction times out");
        self.resume_parked(ctx, id);
        self.store(ctx, id);
    }

    fn store(&mut self, ctx: &mut Context, id: &GroupName) {
        let entry = self.ids.get_mut(id).expect("only a proposal's result removes it");
        entry.assert_consistent();
        if entry.proposed > entry.stored || entry.proposed == entry.changed {
            return;
        } else if entry.held.is_empty() && ctx.rt.now < entry.store_at {
            return wake(ctx, id, entry.store_at);
        }
        entry.proposed = entry.changed;
        let topic = &self.topics[&entry.topic];
        let epoch = topic.epoch.expect("only an open topic has ids");
        let header = (!entry.has_expired).then(|| entry.row.to_bytes());
        let store = StoreGroup { topic: topic.id, epoch, group: id.clone(), header, members: Vec::new() };
        ctx.propose_as_leader(
            &Command::StoreGroup(store),
            TransactionsProposal::Store { id: id.clone(), load: entry.load },
        );
    }

    fn on_stored(&mut self, ctx: &mut Context, id: &GroupName, load: u64, is_stored: bool) {
        let Some(entry) = self.ids.get_mut(id).filter(|entry| entry.load == load) else { return };
        if !is_stored {
            // The row may differ from the memory now. A new epoch starts from whatever it holds.
            return self.close_and_retry(ctx, &coordinator_topic(id));
        }
        entry.stored = entry.proposed;
        let due = entry.held.extract_if(.., |(change, _)| *change <= entry.stored);
        for (_, response) in due {
            response.send(ctx);
        }
        if entry.has_expired && entry.stored == entry.changed {
            return self.unload(ctx, id);
        }
        wake(ctx, id, ctx.rt.now);
    }

    fn send_once_stored(&mut self, ctx: &mut Context, response: Response, after: Option<(GroupName, u64)>) {
        if let Some((id, change)) = after
            && let Some(entry) = self.ids.get_mut(&id)
            && (entry.stored + 1..=entry.changed).contains(&change)
        {
            entry.held.push((change, response));
            return wake(ctx, &id, ctx.rt.now);
        }
        response.send(ctx);
    }

    fn has_room_for_new_id(&self, ctx: &Context, topic: &TopicName, user: &str) -> bool {
        self.topics[topic].usage.room_for_new(user, limits::COORDINATOR_TOPIC_BYTES_MAX) >= ID_BYTES
            && self.usage.room_for_new(user, ctx.rt.config.position_bytes_max) >= ID_BYTES
    }
}

impl TopicOwner for Transactions {
    type Waiting = TransactionWork;
    const STORES_TRANSACTIONS: bool = true;
    const REOPEN: Timer = Timer::Transactions(TransactionsTimer::Reopen);

    fn topics(&mut self) -> &mut SortedMap<TopicName, Coordinated<TransactionWork>> {
        &mut self.topics
    }

    fn open_tag(topic: TopicName, leadership: (VnodeId, Term)) -> Proposal {
        TransactionsProposal::Open { topic, leadership }.into()
    }

    fn load_topic(&mut self, ctx: &mut Context, name: &TopicName, rows: &Coordinator) -> bool {
        for (id, row) in rows.groups().filter(|(id, _)| coordinator_topic(id) == *name) {
            // Starting without a row could abort half of a committed transaction.
            let Ok(row) = Row::from_bytes(row.header.clone()) else { return false };
            probe!("transactions: a new coordinator takes over an unfinished one", !row.topics.is_empty());
            self.load(ctx, id, row, false);
        }
        true
    }

    fn unload_topic(&mut self, ctx: &mut Context, name: &TopicName) {
        let ids = self.ids.iter().filter(|(_, entry)| entry.topic == *name);
        for id in Vec::from_iter(ids.map(|(id, _)| id.clone())) {
            self.unload(ctx, &id);
        }
    }

    fn resume(&mut self, ctx: &mut Context, job: TransactionWork) {
        self.run(ctx, job);
    }

    fn refuse(ctx: &mut Context, job: TransactionWork) {
        job.requester().fail(ctx, Error::NotCoordinator);
    }
}

fn log(ctx: &mut Context, id: &GroupName, change: Change) {
    ctx.log(LogEvent::KafkaTransaction { id: id.clone(), change });
}

fn wake(ctx: &mut Context, id: &GroupName, at: Instant) {
    ctx.rt.timers.set_earliest(TransactionsTimer::Id(id.clone()), at);
}

/// A clock that is wrong or in doubt may prolong a transaction, by at most its timeout, but never shortens it.
fn deadline(rt: &Runtime, row: &Row) -> Instant {
    let age_ms = rt.confirmed_age_ms(row.started_at).unwrap_or(0);
    rt.now.plus(Duration::from_millis(u64::from(row.timeout_ms).saturating_sub(age_ms)))
}
