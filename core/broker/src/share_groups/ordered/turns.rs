//! Gives a member one batch of records at a time, and lets the nodes that it fetches from take turns.
//!
//! Java fetches from all its nodes at once, and goes on fetching while it renews a job. Its application cannot see or
//! renew a second batch. Those locks would end, their keys would go on, and the stale records would run later.
//!
//! So a member is refused while it is *busy*: it has locks, or a call that may get some. The refused node *waits*, and
//! is woken when the member is free. Nothing here ends a lock, and a new leader needs only the stored ones.
//!
//! Locks that the member has given up must not stop it for their whole duration. A session says when it has nothing
//! left to acknowledge. And a client that fetches while it works also asks the node of its job, so a session that stays
//! silent meanwhile is gone.

use std::sync::Arc;
use std::time::Duration;

use metadata::vnode::ShareLocks;
use peer::message::group::GroupKey;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId};

use super::calls::{AcquireDelayed, AcquireInTurn, TurnReply, WakeMember};
use super::deadlines::Leaver;
use super::leader::{self, WAKE_TIMEOUT};
use super::queue::stored_locks;
use crate::api::kafka::share::Purpose;
use crate::context::Context;
use crate::jobs::calls::Call as _;
use crate::probe::probe;
use crate::share_groups::calls::{AcquireReply, Acquired};
use crate::share_groups::{Job, ShareGroups};

/// A node that has waited this long goes next. The others wait as long for it to ask, and then ask again.
pub(in crate::share_groups) const TURN: Duration = Duration::from_millis(100);
/// A session is gone if it is silent while its member begins fetches elsewhere for this long.
const SILENCE: Duration = Duration::from_secs(2);
/// A member that has not asked for this long has stopped fetching.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Turns {
    members: SortedMap<Leaver, Member>,
}

#[derive(Debug, Default)]
struct Member {
    /// The session of each call that may be locking records.
    granting: Vec<u64>,
    /// The sessions whose locks the member no longer works on.
    done: SortedSet<u64>,
    /// Oldest first.
    waiters: Vec<Waiter>,
    /// Since when it has been refused, without a word from the session that has the locks.
    silent_since: Option<Instant>,
    /// The time of its last grant or renewal.
    locked_at: Option<Instant>,
    /// A job that is being renewed may outlast its session. It counts as running until its next renewal is overdue.
    renews_before: Option<Instant>,
    asked_at: Option<Instant>,
}

#[derive(Debug)]
struct Waiter {
    node: NodeId,
    since: Instant,
    /// When another node was first refused for its sake.
    offered_at: Option<Instant>,
    is_woken: bool,
}

/// One call, as far as it matters here.
#[derive(Clone, Copy, Debug)]
struct Asker {
    node: NodeId,
    session: u64,
    purpose: Purpose,
    is_holding: bool,
    /// Since its fetch began.
    waited: Duration,
}

impl Turns {
    pub(super) fn on_renewed(&mut self, id: Leaver, now: Instant) {
        let member = self.members.entry(id).or_default();
        let interval = member.locked_at.replace(now).map_or(SILENCE, |before| now.since(before));
        member.renews_before = member.renews_before.max(Some(now.plus(interval.saturating_mul(2))));
    }

    pub(super) fn sweep(&mut self, locks: &ShareLocks, now: Instant) {
        self.members.retain(|id, member| {
            let holders = locks.sessions_of(&id.user, &id.member);
            member.done.retain(|session| holders.contains(session));
            !holders.is_empty() || !member.granting.is_empty() || member.is_fetching(now)
        });
    }
}

impl Member {
    fn is_fetching(&self, now: Instant) -> bool {
        self.asked_at.is_some_and(|at| now.since(at) < PAUSE)
    }

    /// `holders` are its sessions that have stored locks. Adds the nodes to wake.
    fn admits(&mut self, asker: Asker, holders: &[u64], now: Instant, wakeups: &mut Vec<NodeId>) -> bool {
        self.hear(asker, holders, now);
        let is_busy = self.is_busy(holders);
        let must_yield =
            !is_busy && asker.purpose != Purpose::Confirm && self.offer(asker.node, now, wakeups);
        probe!("share: a busy member gets no second batch", is_busy);
        if is_busy || must_yield {
            match self.waiters.iter_mut().find(|waiter| waiter.node == asker.node) {
                Some(waiter) => waiter.is_woken = false,
                None => self.waiters.push(Waiter {
                    node: asker.node,
                    since: now,
                    offered_at: None,
                    is_woken: false,
                }),
            }
            return false;
        }
        self.waiters.retain(|waiter| waiter.node != asker.node);
        match asker.purpose {
            Purpose::Take => self.granting.push(asker.session),
            // The others stay asleep until it has had the time to lock the records of its own topic.
            Purpose::Await => {}
            Purpose::Confirm => wakeups.extend(self.take_wakeups(holders)),
        }
        true
    }

    /// Finds out which locks the member has given up.
    fn hear(&mut self, asker: Asker, holders: &[u64], now: Instant) {
        if asker.is_holding {
            self.done.remove(&asker.session);
        } else if holders.contains(&asker.session) {
            self.done.insert(asker.session);
        }
        if asker.is_holding || !self.is_fetching(now) || !self.is_busy(holders) {
            self.silent_since = None;
        }
        self.asked_at = Some(now);
        let silent_since = *self.silent_since.get_or_insert(now);
        let is_renewing = self.renews_before.is_some_and(|at| now < at);
        if now.since(silent_since) >= SILENCE.saturating_add(asker.waited) && !is_renewing {
            self.done.extend(holders.iter().copied());
        }
    }

    fn is_busy(&self, holders: &[u64]) -> bool {
        !self.granting.is_empty() || holders.iter().any(|session| !self.done.contains(session))
    }

    /// Returns whether it is the turn of another node than `asker`.
    fn offer(&mut self, asker: NodeId, now: Instant, wakeups: &mut Vec<NodeId>) -> bool {
        self.waiters.retain(|waiter| waiter.offered_at.is_none_or(|at| now.since(at) < TURN));
        let oldest = self.waiters.first_mut();
        let Some(next) = oldest.filter(|it| it.node != asker && now.since(it.since) >= TURN) else {
            return false;
        };
        next.offered_at.get_or_insert(now);
        if !std::mem::replace(&mut next.is_woken, true) {
            wakeups.push(next.node);
        }
        true
    }

    fn on_answered(&mut self, session: u64, may_have_locked: bool, now: Instant) {
        if let Some(index) = self.granting.iter().position(|granting| *granting == session) {
            self.granting.swap_remove(index);
        }
        if may_have_locked {
            self.done.remove(&session);
            self.silent_since = None;
            self.locked_at = Some(now);
            self.renews_before = None;
        }
    }

    fn take_wakeups(&mut self, holders: &[u64]) -> Vec<NodeId> {
        let mut nodes = Vec::new();
        if !self.is_busy(holders) {
            for waiter in self.waiters.iter_mut().filter(|waiter| !waiter.is_woken) {
                waiter.is_woken = true;
                nodes.push(waiter.node);
            }
        }
        nodes
    }
}

pub(super) async fn acquire(job: &Job, request: AcquireInTurn) -> TurnReply {
    let AcquireInTurn { request, delay, purpose, is_holding, waited_ms } = request;
    let key = request.acquire.key.clone();
    let holder = &request.acquire.holder;
    let id = Leaver { user: holder.user.clone(), member: holder.member.clone() };
    let waited = Duration::from_millis(waited_ms.into());
    let asker = Asker { node: holder.node, session: request.claim.session, purpose, is_holding, waited };
    let admitted = job.with_env({
        let key = key.clone();
        let id = id.clone();
        move |env| {
            let mut wakeups = Vec::new();
            let admitted = leader::change(env.share, env.deps.ctx, &key, |queue, view| {
                let holders = stored_locks(view).sessions_of(&id.user, &id.member);
                let member = queue.turns.members.entry(id.clone()).or_default();
                member.admits(asker, &holders, view.step.now, &mut wakeups)
            });
            wake(env.share, &key, &id.member, wakeups);
            admitted
        }
    });
    match admitted.await {
        Err(refusal) => return TurnReply::Answered(Some(AcquireReply::Refused(refusal))),
        Ok(false) => return TurnReply::Wait,
        Ok(true) if purpose == Purpose::Take => {}
        Ok(true) => return TurnReply::Answered(Some(AcquireReply::Acquired(Acquired::default()))),
    }
    let reply = match delay {
        Some(delay) => {
            AcquireDelayed { acquire: request.acquire, claim: Some(request.claim), delay }.serve(job).await
        }
        None => request.serve(job).await,
    };
    let may_have_locked = match &reply {
        Some(AcquireReply::Acquired(acquired)) => !acquired.grants.is_empty(),
        Some(AcquireReply::Refused(_)) => false,
        None => true,
    };
    job.with_env(move |env| {
        let now = env.deps.ctx.rt.now;
        change_and_wake(env.share, env.deps.ctx, &key, [id], |member| {
            member.on_answered(asker.session, may_have_locked, now);
        });
    })
    .await;
    TurnReply::Answered(reply)
}

pub(super) fn on_locks_ended(
    share: &mut ShareGroups,
    ctx: &mut Context,
    key: &GroupKey,
    members: SortedSet<Leaver>,
) {
    change_and_wake(share, ctx, key, members, |_| {});
}

/// Wakes the waiters of those members that are free afterwards.
fn change_and_wake(
    share: &mut ShareGroups,
    ctx: &mut Context,
    key: &GroupKey,
    members: impl IntoIterator<Item = Leaver>,
    work: impl Fn(&mut Member),
) {
    let mut wakeups = Vec::new();
    _ = leader::change(share, ctx, key, |queue, view| {
        for id in members {
            let Some(member) = queue.turns.members.get_mut(&id) else { continue };
            work(member);
            let nodes = member.take_wakeups(&stored_locks(view).sessions_of(&id.user, &id.member));
            wakeups.push((id.member, nodes));
        }
    });
    for (member, nodes) in wakeups {
        wake(share, key, &member, nodes);
    }
}

fn wake(share: &mut ShareGroups, key: &GroupKey, member: &Arc<str>, nodes: Vec<NodeId>) {
    for node in nodes {
        let wake = WakeMember { group: key.group.clone(), member: member.clone() };
        share.jobs.spawn(move |job| async move { _ = job.call(node, wake, WAKE_TIMEOUT).await });
    }
}
