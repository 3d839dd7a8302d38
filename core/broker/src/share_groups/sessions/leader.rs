//! A session's calls to the leader of a topic's vnode, and what this node tells that leader about the topic.

use std::time::Duration;

use metadata::vnode::{Absent, Claim, Live};
use peer::message::group::GroupKey;
use types::{Backoff, Instant, TopicId};

use crate::api::kafka::share::{Error, Wanted};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::runtime::CallError;
use crate::share_groups::calls::{
    Acquire, AcquireReply, Acquired, EndSession, Readable, Refusal, Settle, Verdict,
};
use crate::share_groups::ordered::calls::{
    AcquireDelayed, AcquireInOrder, AcquireInTurn, MemberLeft, SettleInOrder, TurnReply, Withdraw,
};
use crate::share_groups::{Deps, Job};

/// No fetch waits this long. But what is granted to a call that has timed out stays locked, and uses up a delivery.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(15);
/// franz-go drops its session 5 s after the wait of its fetch.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(4);
/// The first pause before a call for an ordered group is repeated. It doubles up to the second.
const RETRY: Backoff = Backoff { initial: Duration::from_millis(10), max: Duration::from_millis(250) };

/// The topic, if this node can serve it and the user may consume it as the group.
pub(super) fn check<'a>(ctx: &'a Context, login: &Session, key: &GroupKey) -> Result<Live<'a>, Error> {
    if !ctx.rt.is_serving() || ctx.have_permissions_expired() {
        return Err(Error::Unavailable);
    }
    let topic = ctx.meta.resolve_for_kafka(key.topic).map_err(error_of_absent)?;
    if auth::can_consume(ctx, login, topic.name.as_str().as_bytes(), Some(key.group.as_bytes())) {
        Ok(topic)
    } else {
        Err(Error::Denied)
    }
}

/// The committed ends of the wanted partitions that this node knows. The reader's waits are woken when one moves.
pub(super) fn readable(deps: &mut Deps<'_>, wanted: &Wanted, is_committed: bool) -> Vec<Readable> {
    let mut partitions = Vec::new();
    for &partition in wanted.partitions.iter() {
        let topic = deps.ctx.meta.resolve(wanted.topic).ok();
        let Some(chain) = topic.and_then(|topic| topic.chain(partition)) else { continue };
        let span = chain.span();
        let tail = chain.tail();
        let mut end = deps.reader.bounds(deps.ctx, deps.writer, tail.range).committed;
        if is_committed && let Some(stable) = deps.reader.stable(deps.ctx, deps.writer, tail.range) {
            end = end.min(stable.end);
        }
        deps.reader.follow_end(deps.ctx, tail.range);
        partitions.push(Readable { partition, span, end: tail.partition_offset(end) });
    }
    partitions
}

/// An ordered group has a `claim`.
pub(super) async fn acquire(job: &Job, request: Acquire, claim: Option<Claim>) -> Result<Acquired, Error> {
    let topic = request.key.topic;
    let group = request.key.group.clone();
    let delay = job.with(move |ctx| ctx.meta.share_config(&group).delay).await;
    let reply = match (delay, claim) {
        (Some(delay), _) => {
            let request = AcquireDelayed { acquire: request, claim, delay };
            call(job, topic, request, ACQUIRE_TIMEOUT).await?.ok_or(Error::Unknown)?
        }
        (None, Some(claim)) => {
            let request = AcquireInOrder { acquire: request, claim };
            call(job, topic, request, ACQUIRE_TIMEOUT).await?.ok_or(Error::Unknown)?
        }
        (None, None) => call(job, topic, request, ACQUIRE_TIMEOUT).await?,
    };
    result_of_acquire(reply)
}

/// `None` if the member must wait.
pub(super) async fn acquire_in_turn(job: &Job, request: AcquireInTurn) -> Result<Option<Acquired>, Error> {
    match call(job, request.request.acquire.key.topic, request, ACQUIRE_TIMEOUT).await? {
        TurnReply::Answered(reply) => result_of_acquire(reply.ok_or(Error::Unknown)?).map(Some),
        TurnReply::Wait => Ok(None),
    }
}

fn result_of_acquire(reply: AcquireReply) -> Result<Acquired, Error> {
    match reply {
        AcquireReply::Acquired(acquired) => Ok(acquired),
        AcquireReply::Refused(refusal) => Err(error_of_refusal(refusal)),
    }
}

/// Returns a result for each partition. An ordered group has a `next_claim`.
pub(super) async fn settle(job: &Job, request: Settle, next_claim: Option<Claim>) -> Vec<Result<(), Error>> {
    let key = request.key.clone();
    let count = request.partitions.len();
    if count == 0 {
        return Vec::new();
    }
    if let Some(next_claim) = next_claim {
        return settle_in_order(job, SettleInOrder { settle: request, next_claim, is_repeat: false }).await;
    }
    let verdicts = match call(job, key.topic, request, SETTLE_TIMEOUT).await {
        Ok(verdicts) => verdicts,
        Err(error) => return vec![Err(error); count],
    };
    if verdicts.contains(&Verdict::Done) {
        wake(job, key).await;
    }
    verdicts.into_iter().map(result_of).collect()
}

/// Stored locks outlive their leader, so the request follows them to the next one. Clients do not repeat theirs.
async fn settle_in_order(job: &Job, mut request: SettleInOrder) -> Vec<Result<(), Error>> {
    let topic = request.settle.key.topic;
    let count = request.settle.partitions.len();
    let mut attempts = Attempts::new(job).await;
    loop {
        let results = match call(job, topic, request.clone(), attempts.time_left).await {
            Ok(verdicts) => verdicts.into_iter().map(result_of).collect(),
            Err(error) => vec![Err(error); count],
        };
        request.is_repeat |= results.contains(&Err(Error::Unknown));
        let may_succeed =
            results.contains(&Err(Error::Unknown)) || results.contains(&Err(Error::Unavailable));
        if may_succeed && attempts.pause(job).await {
            continue;
        }
        // An earlier attempt may be what has ended the locks.
        let in_doubt = |error| if request.is_repeat { Error::Unknown } else { error };
        return results.into_iter().map(|result| result.map_err(in_doubt)).collect();
    }
}

/// Tries for a few seconds. After that, the locks time out.
pub(super) async fn withdraw(job: &Job, request: Withdraw) {
    let mut attempts = Attempts::new(job).await;
    loop {
        let is_done = call(job, request.key.topic, request.clone(), attempts.time_left).await == Ok(true);
        if is_done || !attempts.pause(job).await {
            return;
        }
    }
}

pub(super) async fn report_leave(job: &Job, request: MemberLeft) {
    _ = call(job, request.key.topic, request, SETTLE_TIMEOUT).await;
}

/// The attempts at one call, which share [`SETTLE_TIMEOUT`].
struct Attempts {
    deadline: Instant,
    time_left: Duration,
    failures: u32,
}

impl Attempts {
    async fn new(job: &Job) -> Self {
        let deadline = job.with(|ctx| ctx.rt.now.plus(SETTLE_TIMEOUT)).await;
        Self { deadline, time_left: SETTLE_TIMEOUT, failures: 0 }
    }

    /// Returns whether there is time for another attempt.
    async fn pause(&mut self, job: &Job) -> bool {
        job.sleep(RETRY.delay(self.failures)).await;
        self.failures += 1;
        self.time_left = self.deadline.since(job.with(|ctx| ctx.rt.now).await);
        !self.time_left.is_zero()
    }
}

pub(super) async fn end_session(job: &Job, request: EndSession) {
    let key = request.key.clone();
    if call(job, key.topic, request, SETTLE_TIMEOUT).await.is_ok() {
        wake(job, key).await;
    }
}

/// Records may have been released, or the group may be below its limit on locks again.
async fn wake(job: &Job, key: GroupKey) {
    job.with_env(move |env| env.share.sessions.wake_group(&mut env.deps, &mut env.share.jobs, &key)).await;
}

async fn call<C: Call>(job: &Job, topic: TopicId, request: C, timeout: Duration) -> Result<C::Reply, Error> {
    let vnode = job.with(move |ctx| ctx.meta.owner_of(topic).filter(|it| !ctx.raft.lacks_quorum(*it))).await;
    match job.try_call_leader(vnode.ok_or(Error::Unavailable)?, request, timeout).await {
        Ok((_, reply)) => Ok(reply),
        Err(CallError::NoLeader | CallError::Overloaded) => Err(Error::Unavailable),
        Err(CallError::Unknown) => Err(Error::Unknown),
    }
}

fn result_of(verdict: Verdict) -> Result<(), Error> {
    match verdict {
        Verdict::Done => Ok(()),
        Verdict::NotHeld => Err(Error::NotHeld),
        Verdict::Unknown => Err(Error::Unknown),
        Verdict::Refused(refusal) => Err(error_of_refusal(refusal)),
    }
}

fn error_of_refusal(refusal: Refusal) -> Error {
    match refusal {
        Refusal::Unavailable => Error::Unavailable,
        Refusal::NoTopic => Error::NoTopic,
        Refusal::NoGroup => Error::NoGroup,
        Refusal::WrongGroupKind => Error::WrongGroupKind,
    }
}

pub(super) fn error_of_absent(absent: Absent) -> Error {
    match absent {
        Absent::Gone => Error::NoTopic,
        Absent::NotLoaded => Error::Unavailable,
    }
}
