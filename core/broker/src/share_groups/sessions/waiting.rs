//! Runs the fetches: makes their calls, and hands each wake-up of a line to one of its fetches.
//!
//! A wake-up is never dropped. A fetch passes it on if it ends or fails without asking again, and also if the leader has
//! more offsets than it takes.

use std::time::Duration;

use metadata::vnode::Claim;
use peer::message::group::GroupKey;
use types::{Instant, limits};

use super::fetch::{Fetch, Step, Topic};
use super::leaving::Screened;
use super::lines::{Demand, Seat};
use super::{Jobs, Key, Sessions, leader};
use crate::api::event::{ConnectionId, RequestId, requests_of};
use crate::api::kafka::share::{self, Error, Reply};
use crate::api::session::Session;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::tags::share_groups::ShareTimer;
use crate::share_groups::calls::{Acquire, Acquired, Grant};
use crate::share_groups::ordered::calls::Withdraw;
use crate::share_groups::queues::returning;
use crate::share_groups::{Deps, Job};

const WAIT_MAX: Duration = Duration::from_millis(limits::FETCH_WAIT_MS_MAX as u64);

/// Who has made a call to a leader. The fetch may end before the call does.
struct Caller {
    seat: Seat,
    session: Key,
    group: GroupKey,
    /// Set if the group is ordered.
    claim: Option<Claim>,
    asked_at: Instant,
}

impl Sessions {
    pub(super) fn start_fetch(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        login: &Session,
        request: share::Acquire,
    ) -> Result<(), Error> {
        let key = Key { connection: id.connection, member: request.member };
        let slot = self.admit(&key)?.slots.take(1);
        let mut topics = Vec::new();
        for (index, wanted) in request.topics.into_iter().enumerate() {
            let demand = Demand { key: key.on(wanted.topic), partitions: wanted.partitions.clone() };
            let mut topic = Topic::new(wanted);
            if let Ok(live) = leader::check(deps.ctx, login, &demand.key) {
                let line = self.lines.join(live, demand, Seat { fetch: id, topic: index });
                self.lines.watch(deps, line);
                topic.line = Some(line);
                if deps.ctx.follower.tracks_interest() {
                    deps.ctx.follower.want_topic(&deps.ctx.meta, topic.wanted.topic);
                }
            }
            topics.push(topic);
        }
        let fetch = Fetch {
            login: login.clone(),
            topics,
            is_committed: deps.ctx.meta.share_config(&key.member.group).is_committed,
            key,
            records_left: request.records_max,
            has_grants: false,
            locked_after: None,
            deadline: deps.ctx.rt.now.plus(request.wait.min(WAIT_MAX)),
            turn: 0,
            _slot: slot,
        };
        self.fetches.insert(id, fetch);
        self.check_topics(deps.ctx, id);
        self.due.push_back(id);
        Ok(())
    }

    pub(in crate::share_groups) fn on_fetch_timer(
        &mut self,
        deps: &mut Deps<'_>,
        jobs: &mut Jobs,
        id: RequestId,
    ) {
        self.due.push_back(id);
        self.advance_due(deps, jobs);
    }

    pub(in crate::share_groups) fn on_poll_ended(&mut self, deps: &mut Deps<'_>, jobs: &mut Jobs, line: u64) {
        self.lines.on_poll_ended(line);
        self.on_line_timer(deps, jobs, line);
    }

    pub(in crate::share_groups) fn on_line_timer(&mut self, deps: &mut Deps<'_>, jobs: &mut Jobs, line: u64) {
        self.lines.watch(deps, line);
        self.lines.restart_timer(deps.ctx, line);
        self.wake(line, deps.ctx.rt.now);
        self.advance_due(deps, jobs);
    }

    pub(in crate::share_groups) fn wake_group(
        &mut self,
        deps: &mut Deps<'_>,
        jobs: &mut Jobs,
        key: &GroupKey,
    ) {
        for line in self.lines.of_group(key) {
            self.wake(line, deps.ctx.rt.now);
        }
        self.advance_due(deps, jobs);
    }

    /// Wakes the line's oldest idle fetch. If all are busy, the oldest asks again afterwards.
    fn wake(&mut self, line: u64, now: Instant) {
        let is_idle = |seat: &Seat| self.fetches[&seat.fetch].is_idle(seat.topic, now);
        let is_sound = |seat: &Seat| self.fetches[&seat.fetch].topics[seat.topic].error.is_none();
        let found = self.lines.seats(line).find(is_idle).or_else(|| self.lines.seats(line).find(is_sound));
        let Some(seat) = found else { return };
        self.fetches.get_mut(&seat.fetch).expect("a seat has its fetch").topics[seat.topic].is_woken = true;
        self.due.push_back(seat.fetch);
    }

    pub(super) fn check_all_topics(&mut self, ctx: &Context) {
        for id in self.fetches.keys().copied().collect::<Vec<_>>() {
            self.check_topics(ctx, id);
            self.due.push_back(id);
        }
    }

    /// Fails the topics that the fetch may not read, or no longer.
    fn check_topics(&mut self, ctx: &Context, id: RequestId) {
        for topic in 0..self.fetches[&id].topics.len() {
            let fetch = &self.fetches[&id];
            let key = fetch.key.on(fetch.topics[topic].wanted.topic);
            if let Err(error) = leader::check(ctx, &fetch.login, &key) {
                self.fail(Seat { fetch: id, topic }, error, ctx.rt.now);
            }
        }
    }

    fn fail(&mut self, seat: Seat, error: Error, now: Instant) {
        let Some(fetch) = self.fetches.get_mut(&seat.fetch) else { return };
        let is_news = fetch.topics[seat.topic].error.is_none();
        fetch.fail(seat.topic, error, now);
        if is_news && let Some(line) = fetch.topics[seat.topic].line {
            self.wake(line, now);
        }
    }

    pub(super) fn end_waits(&mut self, ctx: &Context) {
        for fetch in self.fetches.values_mut() {
            fetch.deadline = fetch.deadline.min(ctx.rt.now);
        }
        self.check_all_topics(ctx);
    }

    pub(super) fn abandon_fetches(&mut self, deps: &mut Deps<'_>, jobs: &mut Jobs, connection: ConnectionId) {
        for id in self.fetches.range(requests_of(connection)).map(|(id, _)| *id).collect::<Vec<_>>() {
            self.remove_fetch(deps, jobs, id);
        }
    }

    /// Call before returning to `Node`.
    pub(super) fn advance_due(&mut self, deps: &mut Deps<'_>, jobs: &mut Jobs) {
        while let Some(id) = self.due.pop_front() {
            let Some(fetch) = self.fetches.get(&id) else { continue };
            match fetch.next_step(deps.ctx.rt.now) {
                Step::Ask(topic) => {
                    self.ask(deps, jobs, Seat { fetch: id, topic });
                    self.due.push_back(id);
                }
                Step::WaitUntil(at) => deps.ctx.rt.timers.set(ShareTimer::Fetch(id), at),
                Step::Reply => {
                    // The state may be ahead of its events.
                    self.check_topics(deps.ctx, id);
                    let result = self.result_of(id);
                    deps.ctx.reply(id, Reply::Acquired(result));
                    self.remove_fetch(deps, jobs, id);
                }
            }
        }
    }

    fn result_of(&mut self, id: RequestId) -> share::Acquired {
        let mut result = self.fetches[&id].result();
        let key = self.fetches[&id].key.clone();
        let stopped = self.entry(&key).map(|entry| std::mem::take(&mut entry.stopped));
        for partition in stopped.into_iter().flatten() {
            let is_asked = |(topic, it): &(_, share::Readable)| {
                (*topic, it.partition) == (partition.topic, partition.number)
            };
            if result.asked.iter().any(is_asked) && result.locked.iter().all(|it| it.partition() != partition)
            {
                result.failed.entry(partition).or_insert(Error::Lost);
            }
        }
        result
    }

    fn ask(&mut self, deps: &mut Deps<'_>, jobs: &mut Jobs, seat: Seat) {
        let now = deps.ctx.rt.now;
        let fetch = self.fetches.get_mut(&seat.fetch).expect("the caller has found it");
        let session = fetch.key.clone();
        let topic = &fetch.topics[seat.topic];
        let key = session.on(topic.wanted.topic);
        if let Err(error) = leader::check(deps.ctx, &fetch.login, &key) {
            return self.fail(seat, error, now);
        }
        if let Some(line) = topic.line {
            self.lines.restart_timer(deps.ctx, line);
        }
        let partitions = leader::readable(deps, &topic.wanted, fetch.is_committed);
        let Screened { kept, granted: partitions, is_any_withheld } =
            self.screen(deps.ctx, &session, key.topic, partitions);
        let fetch = self.fetches.get_mut(&seat.fetch).expect("the caller has found it");
        fetch.on_asked(seat.topic, kept, now);
        if is_any_withheld && partitions.is_empty() {
            fetch.on_acquired(seat.topic, Acquired::default(), now);
            return;
        }
        let records_max = fetch.records_left;
        let may_be_alone = !fetch.has_grants;
        let Some(entry) = self.entry(&session) else { return self.fail(seat, Error::Unavailable, now) };
        let holder = entry.holder.clone();
        let claim = entry.claim();
        entry.next_claim.number += 1;
        let request = Acquire { key: key.clone(), holder, records_max, may_be_alone, partitions };
        let caller = Caller { seat, session: session.clone(), group: key, claim, asked_at: now };
        self.spawn(jobs, &session, move |job| call(job, caller, request));
    }

    fn on_answer(
        &mut self,
        ctx: &Context,
        jobs: &mut Jobs,
        caller: &Caller,
        answer: Result<Acquired, Error>,
    ) {
        let Caller { seat, session, group, claim, asked_at } = caller;
        let may_hold = answer.as_ref().map_or_else(|it| *it == Error::Unknown, |it| !it.grants.is_empty());
        if may_hold
            && claim.is_none()
            && let Some(entry) = self.entry(session)
        {
            entry.topics.insert(group.topic);
        }
        if answer == Err(Error::Unknown) {
            self.withdraw(jobs, caller);
        }
        self.due.push_back(seat.fetch);
        let acquired = match answer {
            Ok(acquired) => acquired,
            Err(error) => return self.fail(*seat, error, ctx.rt.now),
        };
        let has_more = acquired.has_more;
        let unused = match self.fetches.get_mut(&seat.fetch) {
            Some(fetch) => {
                if !acquired.grants.is_empty() {
                    fetch.locked_after = Some(fetch.locked_after.map_or(*asked_at, |at| at.min(*asked_at)));
                }
                fetch.on_acquired(seat.topic, acquired, ctx.rt.now)
            }
            None => acquired.grants,
        };
        probe!("share: offsets are granted too late for their fetch", !unused.is_empty());
        if claim.is_none() {
            self.give_back(jobs, session, group.clone(), &unused);
        } else if !unused.is_empty() {
            self.withdraw(jobs, caller);
        }
        let line = self.fetches.get(&seat.fetch).and_then(|fetch| fetch.topics[seat.topic].line);
        if has_more && let Some(line) = line {
            self.wake(line, ctx.rt.now);
        }
    }

    /// The grants of its sound topics pass to the session, until the connection concludes the fetch.
    fn remove_fetch(&mut self, deps: &mut Deps<'_>, jobs: &mut Jobs, id: RequestId) {
        let Some(fetch) = self.fetches.remove(&id) else { return };
        deps.ctx.rt.timers.cancel(ShareTimer::Fetch(id));
        for (index, topic) in fetch.topics.iter().enumerate() {
            if let Some(line) = topic.line {
                self.lines.leave(deps, line, Seat { fetch: id, topic: index });
            }
        }
        let mut undelivered = Vec::new();
        for topic in &fetch.topics {
            let key = fetch.key.on(topic.wanted.topic);
            if topic.is_woken
                && let Some(line) = topic.line
            {
                self.wake(line, deps.ctx.rt.now);
            }
            if topic.error.is_some() {
                self.give_back(jobs, &fetch.key, key, &topic.grants);
            } else if let Some(entry) = self.entry(&fetch.key).filter(|_| !topic.grants.is_empty()) {
                entry.departure.on_granted(key.topic, &topic.grants, deps.ctx.rt.now);
                undelivered.push(returning(key, entry.holder.clone(), &topic.grants));
            }
        }
        if let Some(entry) = self.entry(&fetch.key) {
            entry.undelivered = undelivered;
        }
    }

    fn give_back(&mut self, jobs: &mut Jobs, session: &Key, key: GroupKey, grants: &[Grant]) {
        let Some(entry) = self.entry(session).filter(|_| !grants.is_empty()) else { return };
        let request = returning(key, entry.holder.clone(), grants);
        let claim = entry.claim();
        self.spawn(jobs, session, move |job| async move { _ = leader::settle(&job, request, claim).await });
    }

    /// Gives up whatever an ordered group's call has locked. The session's later calls keep their locks.
    fn withdraw(&mut self, jobs: &mut Jobs, caller: &Caller) {
        let Some(claim) = caller.claim else { return };
        let request = Withdraw { key: caller.group.clone(), claim };
        self.spawn(jobs, &caller.session, move |job| async move {
            leader::withdraw(&job, request).await;
        });
    }
}

async fn call(job: Job, caller: Caller, request: Acquire) {
    let answer = leader::acquire(&job, request, caller.claim).await;
    job.with_env(move |env| {
        let share = &mut *env.share;
        share.sessions.on_answer(env.deps.ctx, &mut share.jobs, &caller, answer);
        share.sessions.advance_due(&mut env.deps, &mut share.jobs);
    })
    .await;
}
