//! Produce requests: resolves and authorizes the topic, appends the records, and replies with the result.
//!
//! Order, in-flight limits and rerouting belong to `write`, because all protocols share them.

use bytes::Bytes;
use metadata::vnode::Topic;
use types::collections::SortedMap;
use types::{RangeId, RecordId, TopicId, UserTag};
use wire::request::Routing;
use wire::response::{Run, StoredAt};
use wire::{Effect, Payload, Reason};

use crate::api::append::{Appended, Cause, Failure, Outcome, StoredBatch};
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::api::request::Produce;
use crate::api::session::Session;
use crate::api::trace::{Requester, TraceEvent};
use crate::context::Context;
use crate::metadata::{Catalog, nodes, retriable_if_stale};
use crate::payload::{KeyLayout, Partitioned, Records, may_have_keys};
use crate::probe::probe;
use crate::runtime::abandonment::Receipt;
use crate::write::{Origin, Writer};

/// The requests in flight whose clients want record ids, with the key layout that partitioned them.
#[derive(Debug, Default)]
pub(crate) struct IdRequests(SortedMap<RequestId, (TopicId, KeyLayout)>);

/// Handles a produce request. The reply follows once the records are durable, or immediately on refusal.
pub(crate) fn produce(
    ctx: &mut Context,
    (writer, wanted): (&mut Writer, &mut IdRequests),
    id: RequestId,
    session: &Session,
    request: Produce,
) {
    if let Err(reason) = submit(ctx, (writer, wanted), id, session, request) {
        wanted.0.remove(&id);
        ctx.reply(id, Reply::Failed(reason));
    }
}

fn submit(
    ctx: &mut Context,
    (writer, wanted): (&mut Writer, &mut IdRequests),
    id: RequestId,
    session: &Session,
    request: Produce,
) -> Result<(), Reason> {
    let Produce {
        topic,
        records,
        compression,
        count,
        crc,
        sequence,
        routing,
        mut partitioned,
        wants_ids,
        arrival,
    } = request;
    let (topic, only_range) = writable_topic(&ctx.meta, &topic.unwrap_or_default())?;
    let user = sequence.map_or(UserTag::NONE, |_| UserTag::of(&session.user));
    for sub_batch in partitioned.iter_mut().flat_map(|partitioned| &mut partitioned.sub_batches) {
        sub_batch.records.user = user;
    }
    let records = Records {
        records,
        encoding: compression.into(),
        count,
        crc,
        sequence,
        user,
        sample: None,
        transaction: None,
        import: None,
        acks: types::Acks::All,
    };
    let live = ctx.meta.resolve(topic).map_err(|_| Reason::Unavailable)?;
    if live.is_importing() {
        return Err(Reason::TopicImporting);
    }
    if !can_route(&live, routing) {
        return Err(Reason::NoSuchPartition);
    }
    check_records(ctx, &live, &records, partitioned.as_deref())?;
    let receipt = arrival.map(|arrival| Receipt::of_client(id.connection, arrival));
    let origin = Origin { requester: Requester::Client(id), receipt };
    if wants_ids && count > 0 {
        wanted.0.insert(id, (topic, KeyLayout::of(&live).for_request(routing)));
    }
    if count == 0 {
        ctx.reply(id, Reply::Ok(Payload::Stored(0)));
    } else if let (Some(range), None) = (only_range, &partitioned) {
        writer.append(ctx, range, records, origin);
    } else {
        let partitioned = partitioned.map(|boxed| *boxed);
        let sub_batches =
            writer.partition(live.vnode(), topic, records, routing, partitioned).map_err(Cause::reason)?;
        writer.append_all(ctx, sub_batches, origin);
    }
    Ok(())
}

/// Refuses a request that has a record which its topic does not take.
fn check_records(
    ctx: &Context,
    topic: &Topic,
    records: &Records,
    partitioned: Option<&Partitioned>,
) -> Result<(), Reason> {
    let needs_keys = topic.settings.is_compacted();
    // Kafka's applications take a timestamp for milliseconds. In other topics, its meaning is the producer's own.
    let bounds_time = topic.is_fixed() || topic.pin.is_some();
    if !needs_keys && !bounds_time {
        return Ok(());
    }
    let scan = || records.decode().map(|decoded| decoded.extremes()).unwrap_or_default();
    let extremes = partitioned.map_or_else(scan, |partitioned| partitioned.extremes);
    if needs_keys && extremes.has_null_key {
        return Err(Reason::KeyRequired);
    }
    let newest = i64::try_from(extremes.timestamp_max).unwrap_or(i64::MAX);
    if bounds_time && newest > ctx.rt.timestamp_max(&ctx.meta.config_of(topic)) {
        return Err(Reason::InvalidTimestamp);
    }
    Ok(())
}

/// Whether the topic has the partitions that a request relies on.
pub(crate) fn can_route(topic: &Topic, routing: Routing) -> bool {
    match routing {
        Routing::Current => true,
        Routing::Unstated => topic.key_hash.partitions() == 1,
        Routing::Count(count) => count <= topic.key_hash.partitions(),
        Routing::Partition(number) => topic.is_fixed() && number < topic.key_hash.partitions(),
    }
}

/// Whether a request needs a read barrier, because this node would hash its keys over a count that may have grown.
pub(crate) fn may_use_stale_count(ctx: &Context, topic: TopicId, request: &Produce) -> bool {
    let Ok(live) = ctx.meta.resolve(topic) else { return false };
    // An elastic topic may have become fixed. Its writes wait for metadata only if a misplaced key would stay for good.
    let needs_count = live.is_fixed() || (live.can_be_fixed() && live.settings.is_compacted());
    if request.routing != Routing::Current || !needs_count {
        return false;
    }
    let Some(vnode) = ctx.meta.owner_of(topic) else { return false };
    // A vnode without a quorum adds no partitions, and its open segments must keep taking writes.
    if ctx.barriers.knows_partition_counts(&ctx.raft, vnode, ctx.rt.now) || ctx.raft.lacks_quorum(vnode) {
        return false;
    }
    may_have_keys(&request.records, request.compression)
}

/// Replies to a produce request.
pub(crate) fn on_appended(
    ctx: &mut Context,
    wanted: &mut IdRequests,
    id: RequestId,
    result: Result<Appended, Failure>,
) {
    let wanted = wanted.0.remove(&id);
    match result {
        Ok(Appended { count, batches }) => {
            batches.iter().for_each(|&batch| ctx.rt.trace(|| TraceEvent::Stored { id, batch }));
            let located = wanted.and_then(|topic| locate(&ctx.meta, topic, count, batches));
            ctx.reply(
                id,
                Reply::Ok(located.map_or(Payload::Stored(count), |it| Payload::StoredAt(it.into()))),
            );
        }
        Err(failure) => {
            let reason = reason_of(failure);
            let reason = nodes::produce_failure_reason(&ctx.rt, &ctx.meta, reason);
            ctx.reply(id, Reply::Failed(retriable_if_stale(reason)));
        }
    }
}

/// Returns `None` unless `batches` account for all `count` records.
fn locate(
    meta: &Catalog,
    (topic, KeyLayout { keyspace, hash }): (TopicId, KeyLayout),
    count: u32,
    mut batches: Vec<StoredBatch>,
) -> Option<StoredAt> {
    // After a split, each part of a retry finds the same original.
    batches.sort_unstable_by_key(|batch| (batch.range, batch.base));
    batches.dedup_by_key(|batch| (batch.range, batch.base));
    let live = meta.resolve(topic).ok()?;
    let run = |StoredBatch { range, base, count, .. }| {
        let span = live.range(range).filter(|_| count > 0)?.span;
        Some(Run { first: RecordId { topic, range, offset: base }, count, span })
    };
    let runs = batches.into_iter().map(run).collect::<Option<_>>()?;
    Some(StoredAt { count, keyspace, hash, runs }).filter(StoredAt::is_valid)
}

/// A native error has no field for the outcome: each reason implies one. A cause whose reason promises that
/// nothing was stored must therefore go by another name if something may be.
fn reason_of(Failure { cause, outcome }: Failure) -> Reason {
    if outcome == Outcome::NotStored || cause.reason().effect() == Effect::Unknown {
        return cause.reason();
    }
    probe!("write: a refused request is partly stored");
    match cause {
        // Deleting a topic deletes the stored sub-batches too.
        Cause::NoSuchTopic => Reason::NoSuchTopic,
        Cause::Unroutable => Reason::Sealed,
        Cause::OutOfOrder => Reason::Unavailable,
        Cause::ProducerForgotten | Cause::ClockAhead(_) | Cause::Fenced => Reason::OutOfWindow,
        // This points the operator to a slow node, not to a failed disk.
        Cause::Overloaded => Reason::Timeout,
        _ => Reason::Storage,
    }
}

/// Replies with the routes of a topic that the session may produce to, if it has any.
pub(crate) fn check_produce(ctx: &mut Context, writer: &mut Writer, id: RequestId, topic: Option<Bytes>) {
    let reply = match writable_topic(&ctx.meta, &topic.unwrap_or_default()) {
        Ok((topic, _)) => {
            let routes = writer.routes(&ctx.meta, topic);
            routes.map_or(Reply::DONE, Reply::Routes)
        }
        Err(_) => Reply::DONE,
    };
    ctx.reply(id, reply);
}

/// Allocates a producer id and its time base.
pub(crate) fn new_producer(ctx: &mut Context, writer: &Writer, id: RequestId, topic: Option<Bytes>) {
    let result = writable_topic(&ctx.meta, &topic.unwrap_or_default()).map(|(topic, _)| {
        // Zero marks a batch without a producer.
        let producer = ((ctx.rt.random() >> 64) as u64).max(1);
        let partitions = ctx.meta.resolve(topic).map_or(1, |row| row.key_hash.partitions());
        Payload::Producer { id: producer, now_ms: writer.producer_time_base(ctx, topic).0, partitions }
    });
    ctx.reply(id, result);
}

/// Resolves a topic that is not being deleted, and its active range if it has exactly one.
fn writable_topic(meta: &Catalog, name: &[u8]) -> Result<(TopicId, Option<RangeId>), Reason> {
    match meta.topic_and_only_range(name).ok_or(Reason::NoSuchTopic)? {
        (topic, None) if meta.resolve(topic).is_ok_and(|topic| topic.life.is_deleted()) => {
            Err(Reason::TopicDeleting)
        }
        found => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_write_never_reports_not_stored() {
        for (cause, partial) in [
            (Cause::Overloaded, Reason::Timeout),
            (Cause::TooLarge, Reason::Storage),
            (Cause::Unroutable, Reason::Sealed),
            (Cause::OutOfOrder, Reason::Unavailable),
            (Cause::ProducerForgotten, Reason::OutOfWindow),
            (Cause::ClockAhead(1), Reason::OutOfWindow),
            (Cause::Fenced, Reason::OutOfWindow),
            (Cause::Timeout, Reason::Timeout),
        ] {
            assert_eq!(reason_of(cause.into()), cause.reason());
            assert_eq!(reason_of(Failure { cause, outcome: Outcome::Unknown }), partial);
            assert_eq!(partial.effect(), Effect::Unknown);
        }
    }
}
