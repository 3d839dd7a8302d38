//! The share sessions of this node's connections: passes their requests to the leaders that hold the locks.
//!
//! Invariants:
//! - A session ends only after all its calls to leaders have. Otherwise its end would release, as delivered, offsets
//!   that a call was about to return or accept.
//! - Offsets count as delivered only once the connection has concluded their fetch.
//! - If a call is lost, the leader's timeout ends the locks.
//! - A session does nothing before a read barrier has confirmed its group's config. A node that had missed
//!   `malachi.key.order` would deliver records out of order.
//! - The end of a session leaves the delivered records of an ordered group locked, because its worker may still run.

mod fetch;
mod leader;
mod leaving;
mod lines;
mod narrowing;
mod waiting;

use std::collections::VecDeque;

use futures_util::future::join_all;
use metadata::vnode::Claim;
use peer::message::group::GroupKey;
use types::collections::{SortedMap, SortedSet};
use types::{GroupName, Instant, TopicId, TopicName};
use wire::Reason;

use self::fetch::Fetch;
use self::leaving::{Departure, Led};
use self::lines::Lines;
use self::narrowing::Narrowing;
use super::calls::{Action, EndSession, Holder, Settle, Settlement};
use super::ordered::calls::MemberLeft;
use super::{Deps, Job, ShareGroups, deliverers};
use crate::api::event::{ConnectionId, RequestId};
use crate::api::kafka::share::{Error, Member, Partition, Reply, Request};
use crate::api::session::Session;
use crate::budget::{Account, Charge, Pool, Table};
use crate::context::Context;
use crate::metadata::{CLUSTER, Catalog};
use crate::runtime::InternalEvent;

type Jobs = crate::jobs::Jobs<ShareGroups>;

/// The fetches and calls to leaders in progress, at which new requests are refused.
const SLOTS_MAX: usize = 65_536;
/// Sessions may take this fraction of the memory limit of groups.
const MEMORY_DIVISOR: usize = 4;
/// An estimate for a session without its group's name, here and in its connection.
const SESSION_BYTES: usize = 2048;

#[derive(Debug)]
pub(super) struct Sessions {
    connections: SortedMap<ConnectionId, SortedMap<Member, Entry>>,
    fetches: SortedMap<RequestId, Fetch>,
    /// Those that take turns with their member's other sessions.
    in_turn: SortedMap<Member, SortedSet<RequestId>>,
    lines: Lines,
    led: Led,
    /// The fetches that may be able to go on.
    due: VecDeque<RequestId>,
    /// Created by the first session.
    memory: Option<Pool>,
    slots: Pool,
}

#[derive(Clone, Debug)]
struct Key {
    connection: ConnectionId,
    member: Member,
}

#[derive(Debug)]
struct Entry {
    holder: Holder,
    /// As of its last request.
    login: Session,
    is_ordered: bool,
    /// Whether a read barrier has passed since its client last opened it.
    is_confirmed: bool,
    /// For its next call that asks for the records of an ordered group.
    next_claim: Claim,
    /// Those in which it may hold locks that end with it. Its connection pays for them.
    topics: SortedSet<TopicId>,
    /// The calls that would return the offsets of its last fetch, until that is concluded.
    undelivered: Vec<Settle>,
    /// Where its reads of keys have met lost records since its last fetch, which the next one reports.
    stopped: SortedSet<Partition>,
    departure: Departure,
    /// When a fetch last ended because its member had records elsewhere.
    sent_away_at: Option<Instant>,
    narrowing: Narrowing,
    /// Those in progress.
    jobs: usize,
    is_ending: bool,
    /// The request that waits for the end.
    closer: Option<RequestId>,
    slots: Account,
    memory: Charge,
}

impl Default for Sessions {
    fn default() -> Self {
        Self {
            connections: SortedMap::new(),
            fetches: SortedMap::new(),
            in_turn: SortedMap::new(),
            lines: Lines::default(),
            led: Led::default(),
            due: VecDeque::new(),
            memory: None,
            slots: Pool::new(SLOTS_MAX),
        }
    }
}

impl Sessions {
    pub(super) fn on_request(
        &mut self,
        deps: &mut Deps<'_>,
        jobs: &mut Jobs,
        id: RequestId,
        login: &Session,
        request: Request,
    ) {
        let key = |member| Key { connection: id.connection, member };
        let started = match request {
            Request::Begin { member, opens } => self.begin(deps.ctx, jobs, id, login, &key(member), opens),
            Request::Acknowledge { member, name, topic, partitions } => {
                check_name(&deps.ctx.meta, &name, topic)
                    .and_then(|()| self.acknowledge(deps.ctx, jobs, id, &key(member), topic, partitions))
            }
            Request::Assignment(_) => unreachable!("`admin` asks the coordinator"),
            Request::Narrow(request) => self.narrow(deps.ctx, jobs, id, login, request),
            Request::Acquire(request) => self.start_fetch(deps, id, login, request),
            Request::Conclude { member, unused } => self.conclude(deps.ctx, jobs, id, &key(member), unused),
            Request::Close(member) => self.close(jobs, &key(member), Some(id)),
            Request::Deliverers(topics) => return deliverers::on_request(deps.ctx, jobs, id, &topics),
        };
        if let Err(error) = started {
            deps.ctx.reply(id, Reply::Refused(error));
        }
        self.advance_due(deps, jobs);
    }

    pub(super) fn on_event(&mut self, deps: &mut Deps<'_>, jobs: &mut Jobs, event: &InternalEvent) {
        match *event {
            InternalEvent::ClientDisconnected(connection) => {
                self.abandon_fetches(deps, jobs, connection);
                let members = self.connections.get(&connection).into_iter().flat_map(SortedMap::keys);
                for member in members.cloned().collect::<Vec<_>>() {
                    _ = self.close(jobs, &Key { connection, member }, None);
                }
            }
            InternalEvent::OrderedMemberLeft { ref group, ref member, ref user, ref topics } => {
                for &topic in topics {
                    // Without a slot, the locks time out.
                    let Some(slot) = self.slots.account(user).try_take_slot() else { break };
                    let key = GroupKey { topic, group: group.clone() };
                    let request = MemberLeft { key, member: member.clone(), user: user.clone() };
                    jobs.spawn(move |job| async move {
                        leader::report_leave(&job, request).await;
                        drop(slot);
                    });
                }
            }
            InternalEvent::TopicDeleted { topic, .. } => self.led.forget(topic),
            InternalEvent::AccessChanged => self.check_all_topics(deps.ctx),
            InternalEvent::Suspended | InternalEvent::ShuttingDown => self.end_waits(deps.ctx),
            _ => return,
        }
        self.advance_due(deps, jobs);
    }

    /// The login of a session of this node.
    pub(super) fn login_of(&self, group: &GroupName, holder: &Holder) -> Option<Session> {
        let member = Member { group: group.clone(), id: holder.member.clone() };
        let entry = self.connections.get(&ConnectionId(holder.connection))?.get(&member)?;
        (entry.holder == *holder).then(|| entry.login.clone())
    }

    /// The leader of an ordered group locks nothing beyond keys that it cannot read, so no read of records would fail.
    pub(super) fn on_keys_lost(&mut self, group: &GroupName, holder: &Holder, partition: Partition) {
        let member = Member { group: group.clone(), id: holder.member.clone() };
        if let Some(entry) = self.entry(&Key { connection: ConnectionId(holder.connection), member }) {
            entry.stopped.insert(partition);
        }
    }

    fn entry(&mut self, key: &Key) -> Option<&mut Entry> {
        self.connections.get_mut(&key.connection)?.get_mut(&key.member)
    }

    /// The session, if it may start more work. What it has locked can always be given up.
    fn admit(&mut self, key: &Key) -> Result<&mut Entry, Error> {
        let may_start = |entry: &&mut Entry| {
            entry.is_confirmed && !entry.is_ending && entry.slots.try_take_slot().is_some()
        };
        self.entry(key).filter(may_start).ok_or(Error::Unavailable)
    }

    fn begin(
        &mut self,
        ctx: &mut Context,
        jobs: &mut Jobs,
        id: RequestId,
        login: &Session,
        key: &Key,
        opens: bool,
    ) -> Result<(), Error> {
        if !ctx.meta.has_share_groups() {
            return Err(Error::Unsupported);
        }
        if opens && self.entry(key).is_none() {
            self.open(ctx, login, key)?;
        }
        let Some(entry) = self.entry(key) else {
            self.reply_begun(ctx, id, key);
            return Ok(());
        };
        entry.login = login.clone();
        entry.is_confirmed &= !opens;
        if entry.is_confirmed {
            self.reply_begun(ctx, id, key);
            return Ok(());
        }
        let opened = key.clone();
        self.spawn(jobs, key, move |job| async move {
            let has_passed = job.barrier(vec![CLUSTER]).await;
            job.with_env(move |env| {
                env.share.sessions.on_barrier_ended(env.deps.ctx, id, &opened, has_passed)
            })
            .await;
        });
        Ok(())
    }

    fn on_barrier_ended(&mut self, ctx: &mut Context, id: RequestId, key: &Key, has_passed: bool) {
        self.entry(key).expect("a session outlasts its jobs").is_confirmed = has_passed;
        if has_passed {
            self.reply_begun(ctx, id, key);
        } else {
            ctx.reply(id, crate::api::reply::Reply::Failed(Reason::Unavailable));
        }
    }

    fn reply_begun(&mut self, ctx: &mut Context, id: RequestId, key: &Key) {
        let config = ctx.meta.share_config(&key.member.group);
        let mut memory = Charge::default();
        if let Some(entry) = self.entry(key) {
            entry.is_ordered = config.is_ordered;
            memory = entry.memory.account().map_or(memory, |account| account.take(0));
        }
        ctx.reply(
            id,
            Reply::Begun { lock_duration: config.lock_duration, is_ordered: config.is_ordered, memory },
        );
    }

    fn open(&mut self, ctx: &mut Context, login: &Session, key: &Key) -> Result<(), Error> {
        let capacity = ctx.rt.config.position_bytes_max / MEMORY_DIVISOR;
        let account = self.memory.get_or_insert_with(|| Pool::new(capacity)).account(&login.user);
        let bytes = SESSION_BYTES + key.member.group.as_bytes().len();
        if bytes > account.room() {
            ctx.rt.refuse_entry(Table::KafkaGroups, &login.user);
            return Err(Error::Full);
        }
        let holder = Holder {
            node: ctx.rt.config.node,
            connection: key.connection.0,
            member: key.member.id.clone(),
            user: login.user.clone(),
        };
        let broker = ctx.meta.cluster().broker_id(holder.node).unwrap_or(-1);
        let entry = Entry {
            holder,
            login: login.clone(),
            is_ordered: false,
            is_confirmed: false,
            next_claim: Claim::first(broker.cast_unsigned(), ctx.rt.random() as u32),
            topics: SortedSet::new(),
            undelivered: Vec::new(),
            stopped: SortedSet::new(),
            departure: Departure::default(),
            sent_away_at: None,
            narrowing: Narrowing::default(),
            jobs: 0,
            is_ending: false,
            closer: None,
            slots: self.slots.account(&login.user),
            memory: account.take(bytes),
        };
        self.connections.entry(key.connection).or_default().insert(key.member.clone(), entry);
        Ok(())
    }

    fn acknowledge(
        &mut self,
        ctx: &Context,
        jobs: &mut Jobs,
        id: RequestId,
        key: &Key,
        topic: TopicId,
        mut partitions: Vec<Settlement>,
    ) -> Result<(), Error> {
        let entry = self.admit(key)?;
        let holder = entry.holder.clone();
        let claim = entry.claim();
        let can_renew = ctx.meta.share_config(&key.member.group).can_renew;
        let is_allowed = |it: &Settlement| can_renew || it.items.iter().all(|it| it.action != Action::Renew);
        let allowed: Vec<bool> = partitions.iter().map(is_allowed).collect();
        partitions.retain(is_allowed);
        entry.departure.on_settled(topic, &partitions, ctx.rt.now);
        let request = Settle { key: key.on(topic), holder, partitions };
        self.spawn(jobs, key, move |job| async move {
            let mut settled = leader::settle(&job, request, claim).await.into_iter();
            let mut results = Vec::new();
            for is_allowed in allowed {
                let result = if is_allowed { settled.next() } else { Some(Err(Error::RenewalDisabled)) };
                results.push(result.unwrap_or(Err(Error::Unknown)));
            }
            job.with(move |ctx| ctx.reply(id, Reply::Acknowledged(results))).await;
        });
        Ok(())
    }

    fn conclude(
        &mut self,
        ctx: &Context,
        jobs: &mut Jobs,
        id: RequestId,
        key: &Key,
        unused: SortedMap<TopicId, Vec<Settlement>>,
    ) -> Result<(), Error> {
        let entry = self.entry(key).ok_or(Error::Unavailable)?;
        entry.undelivered.clear();
        let claim = entry.claim();
        let mut requests = Vec::new();
        for (topic, partitions) in unused {
            entry.departure.on_settled(topic, &partitions, ctx.rt.now);
            requests.push(Settle { key: key.on(topic), holder: entry.holder.clone(), partitions });
        }
        self.spawn(jobs, key, move |job| async move {
            let results =
                join_all(requests.into_iter().map(|request| leader::settle(&job, request, claim))).await;
            let error = results.into_iter().flatten().find_map(Result::err);
            job.with(move |ctx| ctx.reply(id, error.map_or(Reply::Done, Reply::Refused))).await;
        });
        Ok(())
    }

    fn close(&mut self, jobs: &mut Jobs, key: &Key, closer: Option<RequestId>) -> Result<(), Error> {
        let entry = self.entry(key).filter(|entry| !entry.is_ending).ok_or(Error::Unavailable)?;
        entry.is_ending = true;
        entry.closer = closer;
        self.end_if_due(jobs, key);
        Ok(())
    }

    /// Starts a job that the end of the session waits for.
    fn spawn<F: Future<Output = ()> + 'static>(
        &mut self,
        jobs: &mut Jobs,
        key: &Key,
        work: impl FnOnce(Job) -> F + 'static,
    ) {
        let Some(entry) = self.entry(key) else { return };
        entry.jobs += 1;
        let slot = entry.slots.take(1);
        let key = key.clone();
        jobs.spawn(move |job| async move {
            work(job.clone()).await;
            drop(slot);
            job.with_env(move |env| env.share.sessions.on_job_ended(&mut env.share.jobs, &key)).await;
        });
    }

    fn on_job_ended(&mut self, jobs: &mut Jobs, key: &Key) {
        self.entry(key).expect("a session outlasts its jobs").jobs -= 1;
        self.end_if_due(jobs, key);
    }

    fn end_if_due(&mut self, jobs: &mut Jobs, key: &Key) {
        let Some(members) = self.connections.get_mut(&key.connection) else { return };
        if !members.get(&key.member).is_some_and(|entry| entry.is_ending && entry.jobs == 0) {
            return;
        }
        let entry = members.remove(&key.member).expect("looked up above");
        if members.is_empty() {
            self.connections.remove(&key.connection);
        }
        let key = key.clone();
        jobs.spawn(move |job| end(job, key, entry));
    }
}

impl Entry {
    /// The next one, if its group is ordered.
    fn claim(&self) -> Option<Claim> {
        self.is_ordered.then_some(self.next_claim)
    }
}

impl Key {
    fn on(&self, topic: TopicId) -> GroupKey {
        GroupKey { topic, group: self.member.group.clone() }
    }
}

/// The session keeps its memory until this returns, which bounds the number of these jobs.
async fn end(job: Job, key: Key, mut entry: Entry) {
    let undelivered = std::mem::take(&mut entry.undelivered);
    join_all(undelivered.into_iter().map(|request| leader::settle(&job, request, entry.claim()))).await;
    let request = |topic: &TopicId| EndSession { key: key.on(*topic), holder: entry.holder.clone() };
    join_all(entry.topics.iter().map(|topic| leader::end_session(&job, request(topic)))).await;
    if let Some(id) = entry.closer {
        job.with(move |ctx| ctx.reply(id, Reply::Done)).await;
    }
}

/// The request was authorized for `name`, which may have passed to another topic.
fn check_name(meta: &Catalog, name: &TopicName, topic: TopicId) -> Result<(), Error> {
    let found = meta.resolve_for_kafka(name).map_err(leader::error_of_absent)?;
    if found.id() == topic { Ok(()) } else { Err(Error::NoTopic) }
}
