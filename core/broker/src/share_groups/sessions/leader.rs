//! A session's calls to the leader of a topic's vnode, and what this node tells that leader about the topic.

use std::time::Duration;

use metadata::vnode::{Absent, Live};
use peer::message::group::GroupKey;
use types::TopicId;

use crate::api::kafka::share::{Error, Wanted};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::runtime::CallError;
use crate::share_groups::calls::{
    Acquire, AcquireReply, Acquired, EndSession, Readable, Refusal, Settle, Verdict,
};
use crate::share_groups::{Deps, Job};

/// No fetch waits this long. But what is granted to a call that has timed out stays locked, and uses up a delivery.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(15);
/// franz-go drops its session 5 s after the wait of its fetch.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(4);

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

pub(super) async fn acquire(job: &Job, request: Acquire) -> Result<Acquired, Error> {
    match call(job, request.key.topic, request, ACQUIRE_TIMEOUT).await? {
        AcquireReply::Acquired(acquired) => Ok(acquired),
        AcquireReply::Refused(refusal) => Err(error_of_refusal(refusal)),
    }
}

/// Returns a result for each partition.
pub(super) async fn settle(job: &Job, request: Settle) -> Vec<Result<(), Error>> {
    let key = request.key.clone();
    let count = request.partitions.len();
    if count == 0 {
        return Vec::new();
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
