//! Runs the fetches: makes their calls, and hands each wake-up of a line to one of its fetches.
//!
//! A wake-up is never dropped. A fetch passes it on if it ends or fails without asking again, and also if the leader has
//! more offsets than it takes.

use std::time::Duration;

use metadata::machine::Version;
use metadata::vnode::Claim;
use peer::message::group::GroupKey;
use types::{Instant, limits};

use super::fetch::{Fetch, Step, Topic};
use super::leaving::Screened;
use super::lines::{Demand, Seat};
use super::narrowing::CLIENT_TIMEOUT;
use super::{Jobs, Key, Sessions, leader};
use crate::api::event::{ConnectionId, RequestId, requests_of};
use crate::api::kafka::share::{self, Error, Member, Reply, Sharing};
use crate::api::session::Session;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::tags::share_groups::ShareTimer;
use crate::share_groups::Deps;
use crate::share_groups::calls::{Acquire, Acquired, Grant};
use crate::share_groups::ordered::calls::{AcquireInOrder, AcquireInTurn, Withdraw};
use crate::share_groups::queues::returning;

const WAIT_MAX: Duration = Duration::from_millis(limits::FETCH_WAIT_MS_MAX as u64);
/// The least time between two fetches of a session that end for records elsewhere. Its client may not reach them.
const SEND_AWAY_INTERVAL: Duration = Duration::from_millis(2);
/// The same after a node has gone down, whose partitions the member may not be assigned for a while.
const SEND_AWAY_INTERVAL_IN_OUTAGE: Duration = Duration::from_millis(50);

/// Who has made a call to a leader. The fetch may end before the call does.
struct Caller {
    seat: Seat,
    session: Key,
    group: GroupKey,
    /// Set if the group is ordered.
    claim: Option<Claim>,
    asked_at: Instant,
    /// Whether the call uses a wake-up of the line.
    is_woken: bool,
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
        let is_finalized = deps.ctx.meta.cluster().version() >= Version::RELEASE_0_7;
        let sharing = if is_finalized { request.sharing } else { Sharing::default() };
        let own = request.topics.into_iter().map(Topic::new);
        let mut topics = Vec::new();
        for (index, mut topic) in own.chain(sharing.elsewhere.into_iter().map(Topic::elsewhere)).enumerate() {
            let demand =
                Demand { key: key.on(topic.wanted.topic), partitions: topic.wanted.partitions.clone() };
            if !demand.partitions.is_empty()
                && let Ok(live) = leader::check(deps.ctx, login, &demand.key)
            {
                let line = self.lines.join(live, demand, Seat { fetch: id, topic: index });
                self.lines.watch(deps, line);
                topic.line = Some(line);
                if deps.ctx.follower.tracks_interest() {
                    deps.ctx.follower.want_topic(&deps.ctx.meta, topic.wanted.topic);
                }
            }
            topics.push(topic);
        }
        if sharing.turn.is_some() {
            self.in_turn.entry(key.member.clone()).or_default().insert(id);
        }
        let fetch = Fetch {
            login: login.clone(),
            topics,
            is_committed: deps.ctx.meta.share_config(&key.member.group).is_committed,
            key,
            records_left: request.records_max,
            has_grants: false,
            locked_after: None,
            began_at: deps.ctx.rt.now,
            member_turn: sharing.turn,
            needs_leader: sharing.needs_leader,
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

    pub(in crate::share_groups) fn wake_member(
        &mut self,
        deps: &mut Deps<'_>,
        jobs: &mut Jobs,
        member: &Member,
    ) {
        for id in self.in_turn.get(member).into_iter().flatten() {
            for topic in &mut self.fetches.get_mut(id).expect("removed together").topics {
                topic.is_member_free = true;
            }
            self.due.push_back(*id);
        }
        self.advance_due(deps, jobs);
    }

    /// Wakes the line's oldest idle fetch. If all are busy, the oldest asks again afterwards.
    fn wake(&mut self, line: u64, now: Instant) {
        let is_idle = |seat: &Seat| self.fetches[&seat.fetch].is_idle(seat.topic, now);
        let is_sound = |seat: &Seat| self.fetches[&seat.fetch].topics[seat.topic].heeds_line();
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
        if let Some(line) = topic.line.filter(|_| topic.heeds_line()) {
            self.lines.restart_timer(deps.ctx, line);
        }
        let is_woken = topic.is_woken;
        let needs_leader = fetch.needs_leader;
        let is_elsewhere = topic.is_elsewhere;
        let turn = fetch.member_turn.filter(|_| !is_elsewhere);
        let waited_ms = now.since(fetch.began_at).as_millis().try_into().unwrap_or(u32::MAX);
        let partitions = leader::readable(deps, &topic.wanted, fetch.is_committed);
        let records_max = if is_elsewhere || !fetch.takes_records() { 0 } else { fetch.records_left };
        let Screened { kept, granted: partitions, is_any_withheld } = if records_max > 0 {
            self.screen(deps.ctx, &session, key.topic, partitions, needs_leader)
        } else {
            Screened { kept: partitions.clone(), granted: partitions, is_any_withheld: false }
        };
        let fetch = self.fetches.get_mut(&seat.fetch).expect("the caller has found it");
        fetch.on_asked(seat.topic, kept, now);
        // The leader must go on hearing from a session that has a job.
        let is_holding = turn.is_some_and(|turn| turn.holding_for.is_some());
        if is_any_withheld && partitions.is_empty() && !is_holding {
            fetch.on_acquired(seat.topic, Acquired::default(), now);
            return;
        }
        let may_be_alone = !fetch.has_grants;
        let Some(entry) = self.entry(&session) else { return self.fail(seat, Error::Unavailable, now) };
        let holder = entry.holder.clone();
        let claim = entry.claim();
        entry.next_claim.number += 1;
        let request = Acquire { key: key.clone(), holder, records_max, may_be_alone, partitions };
        let caller = Caller { seat, session: session.clone(), group: key, claim, asked_at: now, is_woken };
        self.spawn(jobs, &session, move |job| async move {
            let answer = match claim.zip(turn) {
                Some((claim, turn)) => {
                    let group = request.key.group.clone();
                    let request = AcquireInTurn {
                        request: AcquireInOrder { acquire: request, claim },
                        delay: job.with(move |ctx| ctx.meta.share_config(&group).delay).await,
                        purpose: turn.purpose,
                        is_holding,
                        waited_ms,
                    };
                    leader::acquire_in_turn(&job, request).await
                }
                None => leader::acquire(&job, request, claim).await.map(Some),
            };
            job.with_env(move |env| {
                let share = &mut *env.share;
                let now = env.deps.ctx.rt.now;
                match answer.transpose() {
                    Some(answer) if is_elsewhere => {
                        share.sessions.on_looked_elsewhere(
                            env.deps.ctx,
                            &caller,
                            answer.is_ok_and(|it| it.has_more),
                        );
                    }
                    Some(answer) => share.sessions.on_answer(env.deps.ctx, &mut share.jobs, &caller, answer),
                    None => share.sessions.on_held_up(&caller, now),
                }
                share.sessions.advance_due(&mut env.deps, &mut share.jobs);
            })
            .await;
        });
    }

    /// The line's wake-ups go to the fetches of other members meanwhile.
    fn on_held_up(&mut self, caller: &Caller, now: Instant) {
        let seat = caller.seat;
        let Some(fetch) = self.fetches.get_mut(&seat.fetch) else { return };
        fetch.on_held_up(seat.topic, now);
        self.due.push_back(seat.fetch);
        let topic = &mut fetch.topics[seat.topic];
        let has_wakeup = std::mem::take(&mut topic.is_woken) || caller.is_woken;
        if has_wakeup && let Some(line) = topic.line {
            self.wake(line, now);
        }
    }

    fn on_looked_elsewhere(&mut self, ctx: &Context, caller: &Caller, has_record: bool) {
        let now = ctx.rt.now;
        let seat = caller.seat;
        let mut leave_at = None;
        if has_record && let Some(entry) = self.entry(&caller.session) {
            let mut nodes = ctx.meta.cluster().nodes();
            let is_outage =
                nodes.any(|(node, _)| ctx.rt.liveness.went_down_within(node, now, CLIENT_TIMEOUT));
            let interval = if is_outage { SEND_AWAY_INTERVAL_IN_OUTAGE } else { SEND_AWAY_INTERVAL };
            let earliest = entry.sent_away_at.map_or(now, |at| at.min(now).plus(interval));
            leave_at = Some(earliest.max(now));
            entry.sent_away_at = leave_at;
        }
        let Some(fetch) = self.fetches.get_mut(&seat.fetch) else { return };
        fetch.on_looked_elsewhere(seat.topic, leave_at);
        self.due.push_back(seat.fetch);
        if has_record && let Some(line) = fetch.topics[seat.topic].line {
            self.wake(line, now);
        }
    }

    fn on_answer(
        &mut self,
        ctx: &Context,
        jobs: &mut Jobs,
        caller: &Caller,
        answer: Result<Acquired, Error>,
    ) {
        let Caller { seat, session, group, claim, asked_at, .. } = caller;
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
        if let Some(ids) = self.in_turn.get_mut(&fetch.key.member) {
            ids.remove(&id);
            if ids.is_empty() {
                self.in_turn.remove(&fetch.key.member);
            }
        }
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
        if let Some(entry) = self.entry(&fetch.key).filter(|_| fetch.takes_records()) {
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
