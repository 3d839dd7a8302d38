//! Serves the steps of a backup or a restore. The client drives both, so the broker keeps only a backup's cut.
//!
//! A restore stages sealed replicas under a topic id that the cluster has never seen, and then publishes the
//! topic in one Raft entry. Until then, readers, retention and repair know nothing of it, and orphan GC keeps
//! the replicas like any others that are newer than the metadata.

use std::time::Duration;

use archive::object;
use bytes::Bytes;
use metadata::cluster::TierState;
use metadata::machine::Version;
use metadata::vnode::{Command, Export, Footprint, PageEnd, PartId, ProducerPage};
use storage::format::batch::{Batch, Seed};
use storage::format::portable;
use storage::store;
use types::collections::SharedSort;
use types::settings::{Defaults, Scope, Settings};
use types::{Codec as _, NodeId, Offset, RangeId, SegmentId, TopicId, TopicName, limits};
use wire::backup::{OBJECT_READ_BYTES_MAX, Request, Response, Write};
use wire::request::SettingChanges;
use wire::{Payload, Reason, Str};

use super::capacity::Capacity;
use super::{Outcome, PENDING, finish, propose, ready, text, topics};
use crate::api::config::OrphanPolicy;
use crate::api::event::RequestId;
use crate::api::policy;
use crate::api::session::Session;
use crate::context::Context;
use crate::control::advertised;
use crate::maintenance::preview_expiry;
use crate::metadata::{Catalog, placement_rules};
use crate::native::consume::reason_of;
use crate::read::location_error;
use crate::replica::{Attempts, EPOCH_FIRST, Source, Verdict};
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::admin::{AdminIo, TopicChange};
use crate::tier::name_guard::FindReader;
use crate::tier::pause::{self, Paused};
use crate::tier::{JobContext, Tier, requested};

const OBJECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves an authorized request from the local metadata.
pub(crate) fn serve(
    ctx: &mut Context,
    tier: &mut Tier,
    capacity: &mut Capacity,
    id: RequestId,
    session: &Session,
    request: Request,
) -> Outcome {
    match request {
        Request::Topics | Request::ReachableTopics { .. } => unreachable!("a census lists the topics"),
        Request::PasswordHashes => {
            let users = ctx.meta.cluster().users();
            let hashes = users.map(|(name, user)| (text(name.as_str()), text(&user.hash.shared())));
            reply(Response::PasswordHashes(hashes.collect()))
        }
        Request::Export { topic } => reply(export(&ctx.meta, &topic).ok_or(Reason::NoSuchTopic)?),
        Request::Read { segment, from } => {
            tier.spawn(move |job| async move {
                let outcome = read(&job, segment, from).await.and_then(|found| match found {
                    Found::Batches(batches) => {
                        reply(Response::Frames(portable::encode(&batches, Seed::of(segment))))
                    }
                    Found::Gap { .. } => Err(Reason::DataLoss),
                });
                job.with(move |ctx| finish(ctx, id, outcome)).await;
            });
            PENDING
        }
        Request::GapEnd { segment, from } => {
            tier.spawn(move |job| async move {
                let outcome = read(&job, segment, from).await.and_then(|found| match found {
                    Found::Batches(_) => reply(Response::GapEnd(from)),
                    Found::Gap { until } => reply(Response::GapEnd(until)),
                });
                job.with(move |ctx| finish(ctx, id, outcome)).await;
            });
            PENDING
        }
        Request::ReadObject { path, position, len } => {
            archive::upload::parse(&path).ok_or(Reason::MalformedRequest)?;
            let location = ctx.meta.cluster().tier().location().ok_or(Reason::ObjectUnreadable)?.to_owned();
            let range = u64::from(position)..u64::from(position) + u64::from(len.min(OBJECT_READ_BYTES_MAX));
            tier.spawn(move |job| async move {
                let store = job.store(location);
                let outcome = match job.timeout(OBJECT_TIMEOUT, object::get(&store, &path, range)).await {
                    Some(Ok(bytes)) => reply(Response::Frames(bytes)),
                    Some(Err(error)) if object::is_damage(&error) => Err(Reason::ObjectUnreadable),
                    _ => Err(Reason::ObjectStoreUnavailable),
                };
                job.with(move |ctx| finish(ctx, id, outcome)).await;
            });
            PENDING
        }
        Request::Place { segment, policy, settings, replicas } => {
            check_restorable(ctx, segment.range.topic)?;
            reply(Response::Replicas(placement_rules::place_restored(
                &ctx.meta,
                &ctx.rt.liveness,
                segment,
                &defaults_with(&ctx.meta, &settings)?,
                parse_policy(&policy)?.as_ref(),
                replicas,
            )?))
        }
        Request::Stage { segment, node, write } => stage(ctx, id, segment, node, write),
        Request::Producers { topic_id, after, .. } => reply(producers(&ctx.meta, topic_id, after)?),
        Request::StageProducers { topic, topic_id, index, page } => {
            stage_producers(ctx, id, &topic, PartId { topic: topic_id, index }, page)
        }
        Request::Publish { topic, export, pages } => {
            publish(ctx, capacity, id, session, &topic, export, pages)
        }
        Request::FindKafkaReader { topic } => {
            let name = TopicName::new(&topic).map_err(|_| Reason::InvalidTopicName)?;
            tier.find_kafka_reader(ctx, id, FindReader { name, returning: None }, move |ctx, reader| {
                finish(ctx, id, reply(Response::KafkaReader(reader)));
            });
            PENDING
        }
        Request::ConfigureGroup { .. } => unreachable!("`settings` configures the groups"),
        Request::CheckRoom { topics, ranges } => topics::rehearse(ctx, Footprint { topics, ranges }),
        Request::BeginCut if has_node_without_cuts(&ctx.meta) => Err(Reason::Unsupported),
        Request::BeginCut => reply(Response::CutBegun(tier.begin_cut(ctx)?)),
        Request::PollCut { cut } => reply(Response::Cut(tier.state.requested_cuts.poll(ctx.rt.now, cut)?)),
        Request::ReadCut { cut, vnode, position, len } => {
            tier.spawn(move |job| async move {
                let page = requested::read(&job, cut, vnode, position, len).await;
                let outcome = page.and_then(|page| reply(Response::CutPage(page)));
                job.with(move |ctx| finish(ctx, id, outcome)).await;
            });
            PENDING
        }
        Request::EndCut { cut } => {
            tier.state.requested_cuts.end(ctx.rt.now, cut);
            ready(Payload::Empty)
        }
        Request::PauseCommits { failures } => {
            let nodes = Vec::from_iter(ctx.meta.cluster().nodes().map(|(node, _)| node));
            tier.spawn(move |job| async move {
                let paused = pause::begin(&job, nodes, failures).await.map(|paused| paused.to_bytes());
                job.with(move |ctx| finish(ctx, id, reply(Response::CommitsPaused(paused)))).await;
            });
            PENDING
        }
        Request::ResumeCommits { pause } => {
            let paused = Paused::from_bytes(pause).map_err(|_| Reason::MalformedRequest)?;
            tier.spawn(move |job| async move {
                let has_held = pause::end(&job, paused).await;
                job.with(move |ctx| finish(ctx, id, reply(Response::CommitsResumed { has_held }))).await;
            });
            PENDING
        }
        Request::PauseCompaction { range } => {
            ctx.meta.state_for(range.topic).range(range).ok_or(Reason::NoSuchRange)?;
            let step = metadata::vnode::CompactionStep::Pause;
            propose(ctx, id, &Command::Compact { range, step }, TopicChange::Configure)
        }
        Request::PreviewExpiry { export, policy, settings } => {
            let export = Export::decode(export).map_err(|_| Reason::MalformedRequest)?;
            let policy = parse_policy(&policy)?;
            let defaults = defaults_with(&ctx.meta, &settings)?;
            reply(Response::Expiry(preview_expiry(ctx, export, &defaults, policy.as_ref())))
        }
    }
}

/// Whether a node runs release 0.5, which takes no part in requested cuts. One that has yet to register has version 0.
fn has_node_without_cuts(meta: &Catalog) -> bool {
    let mut builds = meta.cluster().nodes().map(|(_, node)| advertised::build_of(node, true));
    builds.any(|build| (1..Version::RELEASE_0_6.0).contains(&build.machine_version_max))
}

fn parse_policy(json: &Str) -> Result<Option<Settings>, Reason> {
    json.as_deref().map(policy::parse).transpose().map_err(|_| Reason::InvalidPolicy)
}

/// The cluster's settings once the restore has added its own.
fn defaults_with(meta: &Catalog, changes: &SettingChanges) -> Result<Defaults, Reason> {
    let mut defaults = meta.defaults().clone();
    defaults.live.merge(super::settings::parse(Scope::Cluster, changes)?);
    Ok(defaults)
}

fn reply(response: Response) -> Outcome {
    ready(Payload::Backup(response))
}

fn export(meta: &Catalog, name: &[u8]) -> Option<Response> {
    let (topic, _) = meta.topic_by_name(&TopicName::new(name).ok()?)?;
    Some(Response::Export(meta.state_for(topic).portable_export(topic)?.without_producers().encode()))
}

fn producers(meta: &Catalog, topic: TopicId, after: Option<Bytes>) -> Result<Response, Reason> {
    let after = after.map(PageEnd::from_bytes).transpose().map_err(|_| Reason::MalformedRequest)?;
    meta.stored(topic).ok_or(Reason::NoSuchTopic)?;
    let page = meta.state_for(topic).producer_page(topic, after, ProducerPage::BYTES);
    Ok(Response::Producers(page.to_bytes()))
}

enum Found {
    Batches(Vec<Batch>),
    Gap { until: Offset },
}

/// Tries the local replica, the others and then the location.
async fn read(job: &JobContext, segment: SegmentId, from: Offset) -> Result<Found, Reason> {
    let local = job.with(|ctx| Source::Node(ctx.rt.config.node)).await;
    let mut attempts = Attempts::new(segment, from);
    let mut failure = Reason::Unavailable;
    let mut is_confirmed = false;
    loop {
        let row = job.with(move |ctx| ctx.meta.segment(segment).cloned()).await.ok_or(Reason::NoSuchRange)?;
        let mut sources: Vec<Source> = row.replicas.iter().copied().map(Source::Node).collect();
        sources.shared_sort_by_key(|source| *source != local);
        if row.remote.is_some() {
            sources.push(Source::Location);
        }
        // No record of an active segment is known to be lost.
        let source = match attempts.verdict_among(&sources, row.end().unwrap_or(from)) {
            Verdict::Try(source) => source,
            Verdict::Later => return Err(failure),
            Verdict::Confirm { .. } if !is_confirmed => {
                job.current_row(segment).await.ok_or(Reason::Unavailable)?;
                is_confirmed = true;
                continue;
            }
            Verdict::Confirm { until } | Verdict::Lost { until } => return Ok(Found::Gap { until }),
        };
        let request = store::Request::Read { segment, from, bytes_max: limits::CATCH_UP_READ_BYTES_MAX };
        let response = job.replica(source, request).await;
        if let ReplicaResponse::Store(store::Reply::Read(batches)) = response {
            return Ok(Found::Batches(batches));
        }
        if source == Source::Location
            && let Some(error) = location_error(&response, attempts.have_answered(&row.replicas))
        {
            failure = reason_of(error);
        }
        attempts = job.record(attempts, source, response).await;
        is_confirmed = false;
    }
}

/// Keeps a restore away from the replicas of other topics, and from a cluster that could not complete it.
fn check_restorable(ctx: &mut Context, topic: TopicId) -> Result<(), Reason> {
    ctx.follower.want_topic(&ctx.meta, topic);
    let meta = &ctx.meta;
    let is_used = meta.owner_of(topic).is_some() || meta.stored(topic).is_some() || meta.has_tombstone(topic);
    if is_used || topic == TopicId(0) {
        Err(Reason::AlreadyExists)
    } else if !meta.is_topic_loaded(topic) {
        Err(Reason::Unavailable)
    } else if ctx.rt.config.orphans == OrphanPolicy::Delete {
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
            let mut batches = portable::decode(frames, old).ok_or(Reason::MalformedRequest)?;
            portable::reseed(&mut batches, old, Seed::of(segment));
            store::Request::Append { segment, epoch, batches }
        }
        Write::Seal { end, at } => store::Request::Seal { segment, end, at },
    };
    ctx.request_replica(node, AdminIo::Restore(id, segment), request);
    PENDING
}

pub(super) fn on_staged(
    ctx: &mut Context,
    id: RequestId,
    node: NodeId,
    segment: SegmentId,
    response: ReplicaResponse,
) -> Outcome {
    use store::{Error as E, Reply as R};
    let ReplicaResponse::Store(response) = response else { return Err(Reason::Unavailable) };
    let end = match response {
        R::Created | R::Failed(E::Exists) => {
            ctx.request_replica(node, AdminIo::Restore(id, segment), store::Request::Inspect { segment });
            return PENDING;
        }
        R::Inspected(extent) | R::Sealed(extent) => Ok(extent.end),
        R::Appended { end } | R::Failed(E::OutOfSync { end } | E::Sealed { end }) => Ok(end),
        R::Failed(E::Overloaded) => Err(Reason::Overloaded),
        _ => Err(Reason::Storage),
    };
    reply(Response::End(end?))
}

fn stage_producers(ctx: &mut Context, id: RequestId, name: &[u8], part: PartId, page: Bytes) -> Outcome {
    let name = TopicName::new(name).map_err(|_| Reason::InvalidTopicName)?;
    ProducerPage::from_bytes(page.clone()).map_err(|_| Reason::MalformedRequest)?;
    check_restorable(ctx, part.topic)?;
    propose(ctx, id, &Command::StageProducers { name, part, page }, TopicChange::Configure)
}

fn publish(
    ctx: &mut Context,
    capacity: &mut Capacity,
    id: RequestId,
    session: &Session,
    name: &[u8],
    export: Bytes,
    pages: u32,
) -> Outcome {
    let mut export = Export::decode(export).map_err(|_| Reason::MalformedRequest)?;
    if ctx.meta.cluster().version() >= Version::RELEASE_0_7 {
        export.jump(ctx.rt.wall);
    }
    let (topic, row) = export.topic();
    // The audit log records `name`.
    if row.name.as_str().as_bytes() != name {
        return Err(Reason::MalformedRequest);
    }
    check_restorable(ctx, topic)?;
    super::settings::check_version(&ctx.meta, &row.settings.to_changes())?;
    // The vnode knows only this cluster's rounds, so it cannot refuse what another owner's sweep may delete.
    let is_owner = matches!(ctx.meta.cluster().tier().state, TierState::Owner | TierState::TakingOver);
    if !is_owner && export.segments().any(|(_, segment)| segment.remote.is_some()) {
        return Err(Reason::ObjectStoreUnavailable);
    }
    let change = TopicChange::Create(row.name.clone());
    let export = Box::new(export);
    let command =
        if pages == 0 { Command::RestoreTopic(export) } else { Command::RestoreStaged { pages, export } };
    capacity.propose(ctx, id, session, command, change)
}
