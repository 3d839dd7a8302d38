//! Serves the steps of a backup or a restore. The client drives both, so the broker keeps no state for them.
//!
//! A restore stages sealed replicas under a topic id that the cluster has never seen, and then publishes the
//! topic in one Raft entry. Until then, readers, retention and repair know nothing of it, and orphan GC keeps
//! the replicas like any others that are newer than the metadata.

use bytes::Bytes;
use metadata::vnode::Export;
use storage::format::batch::Seed;
use storage::format::portable;
use storage::store;
use types::{NodeId, Offset, RangeId, SegmentId, TopicId, TopicName, limits};
use wire::Reason;
use wire::backup::{Request, Response, Write};

use crate::MachineVersion;
use crate::api::action::Reply;
use crate::api::config::OrphanPolicy;
use crate::api::event::RequestId;
use crate::auth::{Role, Session};
use crate::metadata::stale_wait::DeferredRequest;
use crate::node::{Context, Node, StoreWaiter};
use crate::replica::ReplicaResponse;
use crate::write::range_writer::EPOCH_FIRST;

/// The version that introduced `RestoreTopic`.
const RESTORE_VERSION: MachineVersion = MachineVersion(2);

/// A response, or `None` if a replica or a proposal will provide it.
type Outcome = Result<Option<Response>, Reason>;

/// A read that tries a segment's replicas in turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Read {
    segment: SegmentId,
    from: Offset,
    failures: u8,
    /// Whether one of the failures may be temporary.
    may_recover: bool,
}

pub(crate) fn on_request(node: &mut Node, id: RequestId, session: &Session, request: Request) {
    if !node.has_role(session, Role::Admin) {
        return node.ctx.reply(id, Reply::Failed(Reason::PermissionDenied));
    }
    let needs_barrier = match &request {
        Request::Topics | Request::PasswordHashes | Request::Export { .. } => true,
        Request::Read { segment, .. } => !node.ctx.meta.contains_segment(*segment),
        Request::Place { .. } | Request::Stage { .. } | Request::Publish { .. } => false,
    };
    if needs_barrier && node.metadata_may_be_stale() {
        return node.defer_until_fresh(id, DeferredRequest::Backup(request));
    }
    serve(&mut node.ctx, id, request);
}

/// Serves an authorized request from the local metadata.
pub(crate) fn serve(ctx: &mut Context, id: RequestId, request: Request) {
    let text = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let outcome = match request {
        Request::Topics if !ctx.meta.covers_ring() => Err(Reason::Migrating),
        Request::Topics => {
            let names = ctx.meta.all_topics().map(|(_, _, topic)| text(topic.name.as_str()));
            Ok(Some(Response::Topics(names.collect())))
        }
        Request::PasswordHashes => {
            let users = ctx.meta.cluster().users();
            let hashes = users.map(|(name, user)| (text(name.as_str()), text(&user.hash.shared())));
            let others = ctx.meta.cluster().grantees_without_account().map(|name| (text(name), Bytes::new()));
            Ok(Some(Response::PasswordHashes(hashes.chain(others).collect())))
        }
        Request::Export { topic } => export(ctx, &topic).map(Some).ok_or(Reason::NoSuchTopic),
        Request::Read { segment, from } => {
            start_read(ctx, id, Read { segment, from, failures: 0, may_recover: false })
        }
        Request::Place { segment, policy } => check_restorable(ctx, segment.range.topic)
            .and_then(|()| ctx.place_restored(segment, policy.as_deref()))
            .map(|nodes| Some(Response::Replicas(nodes))),
        Request::Stage { segment, node, write } => stage(ctx, id, segment, node, write),
        Request::Publish { topic, export } => publish(ctx, id, &topic, export),
    };
    finish(ctx, id, outcome);
}

fn finish(ctx: &mut Context, id: RequestId, outcome: Outcome) {
    if let Some(result) = outcome.transpose() {
        ctx.reply(id, result.map_or_else(Reply::Failed, Reply::Backup));
    }
}

fn export(ctx: &Context, name: &[u8]) -> Option<Response> {
    let (topic, _) = ctx.meta.topic_by_name(&TopicName::new(name).ok()?)?;
    Some(Response::Export(ctx.meta.state_for(topic).export(topic)?.encode()))
}

fn start_read(ctx: &mut Context, id: RequestId, read: Read) -> Outcome {
    let Read { segment, from, .. } = read;
    let row = ctx.meta.state_for(segment.range.topic).segment(segment).ok_or(Reason::NoSuchRange)?;
    let mut replicas = row.replicas.clone();
    replicas.sort_by_key(|node| *node != ctx.config.node);
    let failure = if read.may_recover || row.is_active() { Reason::Unavailable } else { Reason::DataLoss };
    let node = *replicas.get(usize::from(read.failures)).ok_or(failure)?;
    let request = store::Request::Read { segment, from, bytes_max: limits::CATCH_UP_READ_BYTES_MAX };
    ctx.request_replica(node, StoreWaiter::Backup { id, read }, request);
    Ok(None)
}

pub(crate) fn on_read(
    ctx: &mut Context,
    id: RequestId,
    node: NodeId,
    mut read: Read,
    response: ReplicaResponse,
) {
    use store::Error as E;
    read.may_recover |= match response.into_store_reply() {
        store::Reply::Read(batches) => {
            let frames = portable::encode(&batches, Seed::of(read.segment));
            return ctx.reply(id, Reply::Backup(Response::Frames(frames)));
        }
        store::Reply::Failed(E::Damaged(_) | E::EndOfData { .. } | E::NoSuchSegment) => false,
        _ => !ctx.meta.cluster().is_node_removed(node),
    };
    read.failures += 1;
    let outcome = start_read(ctx, id, read);
    finish(ctx, id, outcome);
}

/// Keeps a restore away from the replicas of other topics, and from a cluster that could not complete it.
fn check_restorable(ctx: &Context, topic: TopicId) -> Result<(), Reason> {
    let meta = &ctx.meta;
    let is_used = meta.owner_of(topic).is_some()
        || meta.state_for(topic).topic(topic).is_some()
        || meta.has_tombstone(topic);
    if is_used || topic == TopicId(0) {
        Err(Reason::AlreadyExists)
    } else if meta.cluster().version() < RESTORE_VERSION {
        Err(Reason::UpgradePending)
    } else if ctx.config.orphans == OrphanPolicy::Delete {
        Err(Reason::Unsupported)
    } else {
        Ok(())
    }
}

fn stage(ctx: &mut Context, id: RequestId, segment: SegmentId, node: NodeId, write: Write) -> Outcome {
    check_restorable(ctx, segment.range.topic)?;
    // Like a backfill, which the store flushes without delay.
    let epoch = EPOCH_FIRST.next();
    let request = match write {
        Write::Open { base } => {
            store::Request::Create { segment, base, epoch, expect_full: false, rebuilding: false }
        }
        Write::Append { source, frames } => {
            let old = Seed::of(SegmentId { range: RangeId { topic: source, ..segment.range }, ..segment });
            let new = Seed::of(segment);
            let mut batches = portable::decode(frames, old).ok_or(Reason::MalformedRequest)?;
            for header in batches.iter_mut().map(|batch| &mut batch.header) {
                let len = header.payload_len.into();
                header.payload_crc = new.combine(old.unseeded(header.payload_crc, len), len);
            }
            store::Request::Append { segment, epoch, batches }
        }
        Write::Seal { end, at } => store::Request::Seal { segment, end, at },
    };
    ctx.request_replica(node, StoreWaiter::Restore { id, segment }, request);
    Ok(None)
}

pub(crate) fn on_staged(
    ctx: &mut Context,
    id: RequestId,
    node: NodeId,
    segment: SegmentId,
    response: ReplicaResponse,
) {
    use store::{Error as E, Reply as R};
    let ReplicaResponse::Store(reply) = response else {
        return ctx.reply(id, Reply::Failed(Reason::Unavailable));
    };
    let end = match reply {
        R::Created | R::Failed(E::Exists) => {
            let inspect = store::Request::Inspect { segment };
            return ctx.request_replica(node, StoreWaiter::Restore { id, segment }, inspect);
        }
        R::Inspected(extent) | R::Sealed(extent) => Ok(extent.end),
        R::Appended { end } | R::Failed(E::OutOfSync { end } | E::Sealed { end }) => Ok(end),
        R::Failed(E::Overloaded) => Err(Reason::Overloaded),
        _ => Err(Reason::Storage),
    };
    finish(ctx, id, end.map(|end| Some(Response::End(end))));
}

fn publish(ctx: &mut Context, id: RequestId, name: &[u8], export: Bytes) -> Outcome {
    let export = Export::decode(export).map_err(|_| Reason::MalformedRequest)?;
    let (topic, row) = export.topic();
    // The audit log records `name`.
    if row.name.as_str().as_bytes() != name {
        return Err(Reason::MalformedRequest);
    }
    check_restorable(ctx, topic)?;
    if ctx.meta.topic_count() >= ctx.config.budget.topics {
        return Err(Reason::TooManyTopics);
    }
    // A vnode follows the cluster's version after a short delay.
    if ctx.meta.vnode_state(ctx.meta.vnode_for_name(&row.name)).version() < RESTORE_VERSION {
        return Err(Reason::Unavailable);
    }
    ctx.restore_topic(id, export);
    Ok(None)
}
