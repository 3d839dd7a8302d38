//! Answers the calls of ordered groups on the leader of their vnode: runs the proposals and the reads of keys that a
//! queue asks for, and tells it their results.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use metadata::vnode::{Command, EndLocks, LockHolder, LockPlace, LockRecords, PartitionOutcomes, Run};
use peer::message::group::GroupKey;
use types::collections::SortedSet;

use super::calls::{AcquireInOrder, KeysReply, MemberLeft, SettleInOrder, Wake, Withdraw};
use super::deadlines::Leaver;
use super::delay::{Clock, Schedule};
use super::queue::{Acquisition, Ends, Memory, OrderedQueue, Read, Room, stored_locks};
use super::scan::READ_WAIT;
use super::turns;
use crate::budget::Table;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::tags::share_groups::ShareTimer;
use crate::runtime::{ProposalError, ProposalFailure};
use crate::share_groups::calls::{Acquire, AcquireReply, Acquired, Action, Refusal, Verdict};
use crate::share_groups::locks::Ticket;
use crate::share_groups::queue::View;
use crate::share_groups::queues::{self, Access, Outcomes};
use crate::share_groups::{Job, ShareGroups};

/// Bounds the sweeps of a queue whose locks and backoffs all end at different times.
const SWEEP_PAUSE: Duration = Duration::from_millis(100);
/// A node that is paused holds up the look-ahead of a partition this long. After each failure it doubles, a few times,
/// so that a slow node gets through a huge batch.
const READ_TIMEOUT: Duration = READ_WAIT.saturating_add(Duration::from_secs(1));
const READ_DOUBLINGS_MAX: u32 = 4;
pub(super) const WAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// Like [`queues::Queues::update`]. It also wakes the nodes that wait, and has the queue swept when that is due.
fn update<T>(
    share: &mut ShareGroups,
    ctx: &mut Context,
    key: &GroupKey,
    user: Option<&Arc<str>>,
    work: impl FnOnce(&mut Access<'_>, &mut Vec<PartitionOutcomes>) -> T,
) -> Result<(T, Option<Outcomes>), Refusal> {
    let updated = share.queues.update(ctx, key, user, |mut access, _, outcomes| {
        let result = work(&mut access, outcomes);
        (result, access.entry.ordered.take_wakeups(), access.entry.ordered.next_due(access.view.step))
    });
    // A queue that has missed the end of a proposal or a read would wait for it forever.
    let ((result, wakeups, due), outcomes) = updated.inspect_err(|_| share.queues.remove(key))?;
    for node in wakeups {
        let wake = Wake { key: key.clone() };
        share.jobs.spawn(move |job| async move { _ = job.call(node, wake, WAKE_TIMEOUT).await });
    }
    if let Some(due) = due {
        ctx.rt.timers.set_earliest(ShareTimer::Locks(key.clone()), due.max(ctx.rt.now.plus(SWEEP_PAUSE)));
    }
    Ok((result, outcomes))
}

/// An [`update`] without a fetch and without outcomes.
pub(super) fn change<T>(
    share: &mut ShareGroups,
    ctx: &mut Context,
    key: &GroupKey,
    work: impl FnOnce(&mut OrderedQueue, View<'_>) -> T,
) -> Result<T, Refusal> {
    let (result, _) = update(share, ctx, key, None, |access, _| {
        let (queue, view) = access.ordered();
        work(queue, view)
    })?;
    Ok(result)
}

/// `None` if the locks may be stored.
pub(super) async fn acquire(job: &Job, request: AcquireInOrder) -> Option<AcquireReply> {
    let key = request.acquire.key.clone();
    let (acquired, command) = match job.with_env(move |env| choose(env.share, env.deps.ctx, &request)).await {
        Ok(chosen) => chosen,
        Err(refusal) => return Some(AcquireReply::Refused(refusal)),
    };
    if command.partitions.is_empty() {
        return Some(AcquireReply::Acquired(acquired));
    }
    let proposed = propose(job, Command::LockRecords(command.clone())).await;
    job.with_env(move |env| {
        _ = change(env.share, env.deps.ctx, &key, |queue, view| {
            queue.on_grant_ended(view, &command, proposed == Proposed::Stored)
        });
        match proposed {
            Proposed::Stored => env.share.queues.count_granted(&acquired.grants),
            Proposed::Failed => return Some(AcquireReply::Refused(Refusal::Unavailable)),
            Proposed::Unknown => return None,
        }
        Some(AcquireReply::Acquired(acquired))
    })
    .await
}

/// Returns the grants, and the command that must succeed before they leave.
fn choose(
    share: &mut ShareGroups,
    ctx: &mut Context,
    request: &AcquireInOrder,
) -> Result<(Acquired, LockRecords), Refusal> {
    let key = &request.acquire.key;
    let holder = &request.acquire.holder;
    visit(share, ctx, &request.acquire, |access, memory| {
        // This node's config is behind, or locks from before its change are left.
        if !access.view.is_ordered || access.entry.queue.locked() > 0 {
            return Err(Refusal::Unavailable);
        }
        let mut acquisition = take_ready(access, &request.acquire, memory);
        let Access { entry, view, .. } = access;
        let command = LockRecords {
            topic: key.topic,
            group: key.group.clone(),
            reset_epoch: entry.queue.reset_epoch,
            holder: LockHolder {
                user: holder.user.clone(),
                member: holder.member.clone(),
                session: request.claim.session,
            },
            number: request.claim.number,
            duration_ms: view.step.rules.lock_duration.as_millis().try_into().unwrap_or(u32::MAX),
            partitions: std::mem::take(&mut acquisition.records),
        };
        Ok((acquisition, command))
    })
}

/// Locks the due records of an unordered group in memory. A read barrier must pass before they leave.
pub(in crate::share_groups) fn lock_due(
    share: &mut ShareGroups,
    ctx: &mut Context,
    request: &Acquire,
) -> Result<Acquired, Refusal> {
    let (acquired, ()) = visit(share, ctx, request, |access, memory| {
        // The serving node's config is behind.
        if access.view.is_ordered {
            return Err(Refusal::Unavailable);
        }
        access.entry.queue.open(access.view, &request.partitions);
        let acquisition = take_ready(access, request, memory);
        access.entry.queue.lock(&acquisition.acquired.grants, &request.holder, access.view.step);
        let (queue, view) = access.ordered();
        queue.end_grants(view, &acquisition.records, true);
        Ok((acquisition, ()))
    })?;
    Ok(acquired)
}

fn take_ready(access: &mut Access<'_>, request: &Acquire, memory: &Memory) -> Acquisition {
    let room = Room { free: access.room, used: access.entry.charge() as u64 };
    let (queue, view) = access.ordered();
    queue.acquire(view, request, room, memory)
}

/// Has `take` choose the records of a fetch, and starts the reads and proposals that its next ones need.
fn visit<T>(
    share: &mut ShareGroups,
    ctx: &mut Context,
    request: &Acquire,
    take: impl FnOnce(&mut Access<'_>, &Memory) -> Result<(Acquisition, T), Refusal>,
) -> Result<(Acquired, T), Refusal> {
    let Acquire { key, holder, .. } = request;
    let mut memory = Memory { account: share.queues.key_memory(ctx, &holder.user), largest: 0 };
    let lender = if memory.is_short() { share.queues.largest_lookahead(&holder.user, key) } else { None };
    memory.largest = lender.as_ref().map_or(0, |(_, keys)| *keys);
    let (chosen, expired) = update(share, ctx, key, Some(&holder.user), |access, outcomes| {
        take(access, &memory).map(|(mut acquisition, result)| {
            access.entry.pass_expired(&mut acquisition.expired, outcomes);
            (acquisition, result, access.view.step.ticket)
        })
    })?;
    let (acquisition, result, ticket) = chosen?;
    if let Some((lender, _)) = lender.filter(|_| acquisition.borrowed > 0) {
        _ = change(share, ctx, &lender, |queue, _| queue.give_back(acquisition.borrowed));
    }
    if let Some(expired) = expired {
        share.jobs.spawn(move |job| async move { _ = queues::commit(&job, expired.of_expired()).await });
    }
    for read in acquisition.reads {
        share.jobs.spawn(move |job| read_keys(job, read, ticket));
    }
    if acquisition.lacks_room {
        ctx.rt.refuse_entry(Table::RecordLocks, &holder.user);
    }
    Ok((acquisition.acquired, result))
}

async fn read_keys(job: Job, Read { request: read, failures }: Read, ticket: Ticket) {
    let timeout = READ_TIMEOUT * (1 << failures.min(READ_DOUBLINGS_MAX));
    let mut reply = job.call(read.holder.node, read.clone(), timeout).await;
    let mut schedule = None;
    if let Some(KeysReply::Keys(keys)) = reply.clone() {
        let read = read.clone();
        let judged = job.with_env(move |env| {
            env.share.queues.update(env.deps.ctx, &read.key, None, |access, ctx, outcomes| {
                // After a reset, a split or a change of the delay, the queue no longer waits for this read.
                if !access.entry.ordered.is_reading(read.partition, ticket) {
                    return None;
                }
                access.entry.ordered.judge(access.view, &read, &keys, Clock::of(ctx), outcomes)
            })
        });
        let mut is_stored = true;
        if let Ok((found, outcomes)) = judged.await {
            schedule = found;
            if let Some(outcomes) = outcomes {
                probe!("share: a read of keys finds holes");
                is_stored = queues::commit(&job, outcomes).await;
            }
        }
        if schedule.is_none() || !is_stored {
            reply = None;
        }
    }
    let schedule: Schedule = schedule.unwrap_or_default();
    job.with_env(move |env| {
        _ = change(env.share, env.deps.ctx, &read.key, |queue, view| {
            queue.on_read_ended(view, read.partition, ticket, reply, &schedule);
        });
    })
    .await;
}

pub(super) async fn settle(job: &Job, request: SettleInOrder) -> Vec<Verdict> {
    let request = Arc::new(request);
    let key = request.settle.key.clone();
    let asked = request.clone();
    let settled = job.with_env(move |env| {
        let leadership = queues::check(env.deps.ctx, &asked.settle.key)?;
        change(env.share, env.deps.ctx, &asked.settle.key, |queue, view| {
            let mut verdicts = Vec::new();
            let mut ends = Ends::new();
            for settlement in &asked.settle.partitions {
                let result = queue.settle(view, &asked, settlement);
                verdicts.push(if result.is_ok() { Verdict::Done } else { Verdict::NotHeld });
                ends.extend(result.unwrap_or_default());
            }
            (leadership, verdicts, Ending::new(view, ends))
        })
    });
    let (leadership, mut verdicts, ending) = match settled.await {
        Ok(settled) => settled,
        Err(refusal) => return vec![Verdict::Refused(refusal); request.settle.partitions.len()],
    };
    let mut items = request.settle.partitions.iter().flat_map(|settlement| &settlement.items);
    // A deposed leader must not confirm a renewal that its successor knows nothing of. A commit proves as much.
    let needs_barrier = ending.locks.is_empty() && items.any(|item| item.action == Action::Renew);
    let proposed = if needs_barrier {
        let has_passed = job.barrier(vec![leadership.0]).await;
        let still_leads = job.with(move |ctx| queues::check(ctx, &key) == Ok(leadership)).await;
        if has_passed && still_leads { Proposed::Stored } else { Proposed::Failed }
    } else {
        end_locks(job, key, ending).await
    };
    for verdict in verdicts.iter_mut().filter(|verdict| **verdict == Verdict::Done) {
        *verdict = match proposed {
            Proposed::Stored => Verdict::Done,
            Proposed::Failed => Verdict::Refused(Refusal::Unavailable),
            Proposed::Unknown => Verdict::Unknown,
        };
    }
    job.with_env(move |env| {
        env.share.queues.count_settled(&request.settle, &verdicts);
        verdicts
    })
    .await
}

pub(super) async fn withdraw(job: &Job, Withdraw { key, claim }: Withdraw) -> bool {
    let asked = key.clone();
    let vnode = job.with(move |ctx| queues::check(ctx, &asked)).await;
    // A deposed leader may not have seen the locks.
    let Ok((vnode, _)) = vnode else { return vnode != Err(Refusal::Unavailable) };
    if !job.barrier(vec![vnode]).await {
        return false;
    }
    let asked = key.clone();
    let found = job.with_env(move |env| {
        change(env.share, env.deps.ctx, &asked, |_, view| {
            Ending::new(view, OrderedQueue::withdraw(view, claim))
        })
    });
    let Ok(ending) = found.await else { return false };
    probe!("share: a stored grant is withdrawn", !ending.locks.is_empty());
    end_locks(job, key, ending).await == Proposed::Stored
}

pub(super) fn on_member_left(share: &mut ShareGroups, ctx: &mut Context, request: &MemberLeft) {
    let leaver = Leaver { user: request.user.clone(), member: request.member.clone() };
    _ = change(share, ctx, &request.key, |queue, view| {
        queue.deadlines.on_left(leaver, stored_locks(view), view.step);
    });
}

/// The dead letters of these runs may be written, which frees their keys.
pub(in crate::share_groups) fn on_dead_records_finished(
    share: &mut ShareGroups,
    ctx: &mut Context,
    key: &GroupKey,
    partition: u32,
    runs: &[Run],
) {
    if share.queues.is_ordered(key) {
        _ = change(share, ctx, key, |queue, view| queue.on_dead_records_finished(view, partition, runs));
    }
}

/// These offsets, each with its partition, have an outcome now or have lost their lock in memory.
pub(in crate::share_groups) fn on_unlocked(
    share: &mut ShareGroups,
    ctx: &mut Context,
    key: &GroupKey,
    offsets: impl Iterator<Item = (u32, Range<u64>)>,
) {
    if !share.queues.is_ordered(key) {
        return;
    }
    let offsets = Vec::from_iter(offsets);
    if !offsets.is_empty() {
        _ = change(share, ctx, key, |queue, view| queue.on_unlocked(view, &offsets));
    }
}

/// Ends the locks, backoffs and delays whose time is over.
pub(in crate::share_groups) fn on_timer(share: &mut ShareGroups, ctx: &mut Context, key: &GroupKey) {
    if !share.queues.is_ordered(key) {
        return;
    }
    let swept = change(share, ctx, key, |queue, view| Ending::new(view, queue.sweep(view)));
    let Some(ending) = swept.ok().filter(|ending| !ending.locks.is_empty()) else { return };
    probe!("share: a stored lock times out");
    let key = key.clone();
    share.jobs.spawn(move |job| async move {
        let count = ending.locks.len() as u64;
        let is_stored = end_locks(&job, key.clone(), ending).await == Proposed::Stored;
        job.with_env(move |env| {
            env.share.queues.count_timed_out(if is_stored { count } else { 0 });
            _ = change(env.share, env.deps.ctx, &key, |queue, _| queue.is_timing_out = false);
        })
        .await;
    });
}

/// Locks that are about to end.
struct Ending {
    ends: Ends,
    /// Each with the hash of its key, which is no longer stored afterwards.
    locks: Vec<(LockPlace, Option<u64>)>,
    members: SortedSet<Leaver>,
}

impl Ending {
    fn new(view: View<'_>, ends: Ends) -> Self {
        let key_at = |place| stored_locks(view).get(place).and_then(|lock| lock.key);
        let held = ends.keys().filter_map(|place| stored_locks(view).get(*place));
        let members = held.map(|lock| Leaver::of(&lock.holder)).collect();
        Self { locks: ends.keys().map(|place| (*place, key_at(*place))).collect(), members, ends }
    }
}

async fn end_locks(job: &Job, key: GroupKey, Ending { ends, locks, members }: Ending) -> Proposed {
    if ends.is_empty() {
        return Proposed::Stored;
    }
    let at = job.with(|ctx| ctx.rt.wall).await;
    let command = EndLocks { topic: key.topic, group: key.group.clone(), at, locks: ends };
    let proposed = propose(job, Command::EndLocks(command)).await;
    job.with_env(move |env| {
        _ = change(env.share, env.deps.ctx, &key, |queue, view| {
            queue.on_locks_ended(view, &locks, proposed == Proposed::Stored)
        });
        turns::on_locks_ended(env.share, env.deps.ctx, &key, members);
    })
    .await;
    proposed
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proposed {
    Stored,
    /// Nothing has changed.
    Failed,
    Unknown,
}

/// The command takes effect only within this node's current term as the leader.
async fn propose(job: &Job, command: Command) -> Proposed {
    let result: crate::runtime::VnodeResult =
        job.wait(move |env, tag| env.deps.ctx.propose_as_leader(&command, tag)).await;
    match result {
        Ok(_) => Proposed::Stored,
        Err(ProposalError::Refused(_) | ProposalError::Lost(ProposalFailure::NotCommitted)) => {
            Proposed::Failed
        }
        Err(ProposalError::Lost(_)) => Proposed::Unknown,
    }
}
