//! `explain range`: why a range is or is not accepting writes.
//!
//! Every state of the range writer, the sealer and replication has its own description. The matches are
//! exhaustive, so a new state does not compile without one.

#![warn(clippy::wildcard_enum_match_arm, reason = "every writer state needs an explanation")]

use std::time::Duration;

use metadata::vnode::RangeState;
use replication::primary::FollowerActivity;
use storage::store::{State as ReplicaState, Status};
use types::{NodeId, Offset, RangeId, SegmentId, Terms, TopicId, VnodeId, quorum, readable};
use wire::response::Explanation;

use super::assignment::explain_assignment;
use super::cause::Cause;
use super::closing::cause_of_closing;
use super::compaction::explain_compaction;
use super::faults::{FREE_SPACE, local_disk_cause, sickness};
use super::gaps::{cause_of_loss, cause_of_stopped_reads};
use super::mirror::explain_mirror;
use super::range_facts::{describe_limit, facts_of_range};
use super::transaction::{cause_of_refused_transactions, cause_of_unstable_records};
use super::view::View;
use crate::admin::segments::describe_failure;
use crate::api::maintenance_config::SplitLimit;
use crate::maintenance::{SealProgress, SplitStatus, auto_split_status};
use crate::metadata::{nodes, placement_rules, redundancy};
use crate::write::placement::{lacks_domains, possible_replicas, preferred_primary};
use crate::write::{InFlightAppend, OpenSegment, PrimaryLocation, ReplicaSet, SealStep, Sealer, WriterState};

pub(super) const PRIMARY_NOT_RESPONDING: &str = "primary_not_responding";
/// An append in flight for less than this is considered normal.
const SLOW_APPEND_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of related ranges listed.
const NAMED_MAX: usize = 16;

/// A segment's replica count, the number needed to seal it, and the replicas unreachable from this node.
struct SealQuorum {
    total: usize,
    needed: usize,
    unreachable: Vec<NodeId>,
}

/// Explains a range from local state.
pub(super) fn explain_range(view: &View<'_>, id: RangeId) -> Explanation {
    let mut facts = facts_of_range(view, id);
    facts.extend(super::tier::describe_tiers(view, id).map(|text| ("tiers", text)));
    if let Some(cause) = cause_of_closing(view, id.topic) {
        return view.conclude(cause, facts);
    }
    let cause = cause_of_range(view, id).outranked_by(cause_beyond_range(view, id), &mut facts);
    let cause = cause.outranked_by(cause_of_refused_transactions(view, id), &mut facts);
    let in_sync = cause_of_too_few_replicas(view, id).filter(|_| cause.is_progressing());
    let cause = cause.outranked_by(in_sync, &mut facts);
    let retries = cause_of_refused_retries(view, id).filter(|_| cause.is_progressing());
    let cause = cause.outranked_by(retries, &mut facts);
    let producers = cause_of_refused_producers(view, id).filter(|_| cause.is_progressing());
    let cause = cause.outranked_by(producers, &mut facts);
    // A problem with writes is the more urgent one.
    let reads = cause_of_stopped_reads(view, id, types::Offset::ZERO).filter(|_| cause.is_progressing());
    let cause = cause.outranked_by(reads, &mut facts);
    let unstable = cause_of_unstable_records(view, id, &mut facts).filter(|_| cause.is_progressing());
    let cause = cause.outranked_by(unstable, &mut facts);
    let placement = cause_of_unmet_placement(view, id).filter(|_| cause.is_progressing());
    let cause = cause.outranked_by(placement, &mut facts);
    let compaction = explain_compaction(view, id, &mut facts).filter(|_| cause.is_progressing());
    let cause = cause.outranked_by(compaction, &mut facts);
    // A compaction that has stalled at the loss says more about it.
    let loss = cause_of_loss(view, id, types::Offset::ZERO, true).filter(|_| cause.is_progressing());
    let cause = cause.outranked_by(loss, &mut facts);
    let reassignment = explain_assignment(view, id, &mut facts).filter(|_| cause.is_progressing());
    let cause = cause.outranked_by(reassignment, &mut facts);
    let import = explain_mirror(view, id, &mut facts).filter(|_| cause.is_progressing());
    let cause = cause.outranked_by(import, &mut facts);
    view.conclude(cause, facts)
}

fn cause_of_refused_retries(view: &View<'_>, id: RangeId) -> Option<Cause> {
    let meta = &view.ctx.meta;
    let awaited = view.writer.awaited_seal(view.ctx, id)?;
    let segment = awaited.segment;
    let replicas = &meta.segment(segment)?.replicas;
    let needed = redundancy::complete_min(meta, segment.range, replicas.len());
    let (reachable, unreachable): (Vec<NodeId>, Vec<NodeId>) =
        replicas.iter().copied().partition(|node| view.is_up(*node));
    let mut text = format!(
        "producers' retries are refused until {needed} replicas have all of sealed segment {} of {}",
        segment.seq.0,
        view.range_name(segment.range)
    );
    if !unreachable.is_empty() {
        text = format!("{text}; unreachable: {}", view.node_names(unreachable));
    }
    let mut spare = possible_replicas(view.ctx, &placement_rules::segment_rules(meta, id.topic));
    spare.retain(|node| !replicas.contains(node));
    let cause = if reachable.is_empty() || reachable.len() + spare.len() < needed {
        Cause::stalled(
            "completing_seal",
            text,
            "bring back a replica that `malachi segment ls` names, or add a node",
        )
    } else {
        let next = "the vnode leader copies the segment at full speed; if this persists, see its log";
        Cause::waiting("completing_seal", text, next)
    };
    Some(cause.since(Some(view.ctx.rt.now.since(awaited.since))))
}

fn cause_of_refused_producers(view: &View<'_>, id: RangeId) -> Option<Cause> {
    let segment = view.writer.range(id)?.unreachable_tail(view.ctx)?;
    let text = format!(
        "Kafka producers that are older than the seal of segment {} are refused, because it cannot be read and \
         may hold their last batches",
        segment.seq.0
    );
    let next =
        "bring back a replica that `malachi segment ls` names; a producer that restarts can write meanwhile";
    Some(Cause::stalled("producers_unreadable", text, next))
}

fn cause_of_too_few_replicas(view: &View<'_>, id: RangeId) -> Option<Cause> {
    let meta = &view.ctx.meta;
    let needed = redundancy::in_sync_min_of_appends(meta, id);
    let possible = possible_replicas(view.ctx, &placement_rules::segment_rules(meta, id.topic));
    if needed == 1 || possible.len() >= needed || !meta.is_range_active(id) {
        return None;
    }
    let text =
        format!("min.insync.replicas is {needed}, but only {} node(s) can store records", possible.len());
    let next = "restore the nodes that are down or full, add one, or lower the setting";
    Some(Cause::stalled("not_enough_replicas", text, next))
}

fn cause_of_unmet_placement(view: &View<'_>, id: RangeId) -> Option<Cause> {
    let warnings = placement_rules::placement_warnings(&view.ctx.meta, &view.ctx.meta.config(id.topic));
    let text = format!("the topic's placement cannot be met: {}", warnings.join("; "));
    let next = "add matching nodes, or change the topic or its policy; see `malachi policy get`";
    (!warnings.is_empty()).then(|| match lacks_domains(view.ctx, id.topic) {
        true => Cause::stalled("unmet_constraint", text, next),
        false => Cause::waiting("unmet_constraint", text, next),
    })
}

/// A fault of the disks or the metadata, which the range's own state shows late or only as a symptom.
fn cause_beyond_range(view: &View<'_>, id: RangeId) -> Option<Cause> {
    let is_active = view.ctx.meta.state_for(id.topic).range(id)?.state == RangeState::Active;
    let primary = view.active_primary(id).or_else(|| is_active.then(|| preferred_primary(view.ctx, id)))?;
    let sick = sickness(view, primary).filter(|_| view.is_up(primary));
    sick.or_else(|| view.vnode_quorum_cause(id.topic)).or_else(|| {
        let full = nodes::is_cluster_full(&view.ctx.rt, &view.ctx.meta)
            .then(|| view.node_names(nodes::full_nodes(&view.ctx.rt, &view.ctx.meta)))?;
        Some(Cause::stalled("full", format!("the cluster is full: no space on {full}"), FREE_SPACE))
    })
}

fn cause_of_range(view: &View<'_>, id: RangeId) -> Cause {
    let vnode = view.ctx.meta.state_for(id.topic);
    let range_state = vnode.range(id).map(|range| range.state);
    let active = vnode.active_segment(id);
    if active.is_none() {
        match range_state {
            Some(RangeState::Active) => {}
            Some(RangeState::Replaced) => {
                let children = vnode.children_of(id).iter().map(|seq| seq.0.to_string());
                let children = children.take(NAMED_MAX).collect::<Vec<_>>().join(", ");
                let text = format!("the range was split or merged; its keys now belong to range {children}");
                return Cause::progressing(
                    "replaced",
                    text,
                    "run `malachi explain range` on its successors; its existing records remain \
                     readable",
                );
            }
            Some(RangeState::Sealed) | None => {
                return Cause::progressing(
                    "topic_sealed",
                    "the topic is sealed and accepts no more writes",
                    "no action needed",
                );
            }
        }
    }
    let writer = view.writer.range(id);
    // Without followers, every wait is for the local disk, and advice about quorums would mislead.
    let replica_set =
        writer.and_then(|it| it.replica_set.as_deref()).filter(|set| set.primary.has_followers());
    match writer.map(|range| &range.state) {
        None | Some(WriterState::Idle) => match active {
            Some((segment, entry)) => cause_of_remote_primary(view, segment, entry.replicas.first().copied()),
            None => cause_of_idle(view, id),
        },
        Some(WriterState::Blocked) => {
            let since = writer.and_then(|range| range.paused_at);
            cause_of_blocked(view, id).since(since.map(|since| view.ctx.rt.now.since(since)))
        }
        Some(WriterState::Registering) => {
            cause_of_metadata_wait(view, id.topic, "registering", "registering the next segment")
        }
        Some(WriterState::CreateFailed { segment, retry_at, .. }) => {
            let create_failed = || cause_of_failed_create(view, *segment, *retry_at <= view.ctx.rt.now);
            local_disk_cause(view).unwrap_or_else(create_failed)
        }
        Some(WriterState::Creating { segment, .. }) => cause_of_creating(view, *segment, replica_set),
        Some(WriterState::Open(open)) => cause_of_open(view, id, open, replica_set),
        Some(WriterState::Stale { .. }) => {
            let text = format!(
                "the last segment was left open when {} restarted and is queued for sealing",
                view.local_name()
            );
            Cause::waiting(
                "restart_recovery",
                text,
                "it is sealed in the background, or immediately on the next write",
            )
        }
        Some(WriterState::Sealing(seal)) => {
            let since = replica_set.map(|replica_set| view.ctx.rt.now.since(replica_set.since));
            cause_of_sealing(view, id, seal, replica_set).since(since)
        }
        Some(WriterState::Stopped) => cause_of_stopped(view, id),
    }
}

fn cause_of_idle(view: &View<'_>, id: RangeId) -> Cause {
    match view.writer.primary_of(view.ctx, id) {
        PrimaryLocation::Unavailable => cause_of_blocked(view, id),
        PrimaryLocation::Local | PrimaryLocation::Remote(_) if view.leaderless_vnode(id.topic).is_some() => {
            cause_of_metadata_wait(view, id.topic, "registering", "registering the next segment")
        }
        PrimaryLocation::Local | PrimaryLocation::Remote(_)
            if nodes::reachable_active_nodes(&view.ctx.rt, &view.ctx.meta).count()
                < placement_rules::replicas_min(
                    &view.ctx.meta,
                    placement_rules::replication_factor(&view.ctx.meta, id),
                ) =>
        {
            let text = "too few nodes can accept a new segment: the others are unreachable or draining";
            Cause::stalled(
                "no_eligible_node",
                text,
                "restart or undrain a node; see `malachi cluster status`",
            )
        }
        PrimaryLocation::Local | PrimaryLocation::Remote(_) if lacks_domains(view.ctx, id.topic) => {
            if let Some(cause) = cause_of_unmet_placement(view, id) {
                return cause;
            }
            let text =
                "the eligible nodes are too few, or span too few failure domains, for the placement rules";
            Cause::stalled(
                "insufficient_domains",
                text,
                "add a node in another failure domain, or lower MALACHI_MIN_DOMAINS",
            )
        }
        PrimaryLocation::Local => cause_of_idle_on(view, id.topic, view.ctx.rt.config.node),
        PrimaryLocation::Remote(node) => cause_of_idle_on(view, id.topic, node),
    }
}

fn cause_of_idle_on(view: &View<'_>, topic: TopicId, node: NodeId) -> Cause {
    let next = format!("the next write opens a segment on {}", view.node_name(node));
    let text = format!("the {} has no open segment and no pending writes", view.terms(topic).range);
    Cause::progressing("idle", text, next)
}

/// Explains a range whose active segment is on another primary.
fn cause_of_remote_primary(view: &View<'_>, segment: SegmentId, primary: Option<NodeId>) -> Cause {
    let topic = segment.range.topic;
    let Some(primary) = primary else { return cause_of_idle_on(view, topic, view.ctx.rt.config.node) };
    let Terms { range, primary: role } = view.terms(topic);
    let name = view.node_name(primary);
    if view.is_up(primary) {
        let text = format!("the {role} {name} is connected but did not report the {range}'s state");
        return Cause::waiting(
            PRIMARY_NOT_RESPONDING,
            text,
            format!("retry; if this persists, run `malachi explain node` on the {role}"),
        );
    }
    let since = view.dead_for(primary);
    let reason = match view.health.fault_of(primary) {
        Some(fault) => format!("the {role} {name} has withdrawn ({fault})"),
        None => format!("the {role} {name} is unreachable"),
    };
    let cause = if view.maintenance.repair().seal_progress(segment).is_some() {
        cause_of_failover(view, segment, &reason)
    } else {
        cause_of_remote_failover(view, segment, reason)
    };
    cause.since(since)
}

/// Explains a failover that the vnode leader has to perform.
fn cause_of_remote_failover(view: &View<'_>, segment: SegmentId, reason: String) -> Cause {
    let next = match view.topic_leader(segment.range.topic) {
        Some(leader) => {
            format!(
                "{} will seal the segment from the remaining replicas, and writes will resume on a \
                 new segment",
                view.node_name(leader)
            )
        }
        None => "the leader of the topic's vnode, which this node does not know, has to seal the segment"
            .to_owned(),
    };
    let SealQuorum { total, needed, unreachable } = seal_quorum_of(view, segment);
    if total - unreachable.len() >= needed {
        return Cause::waiting("primary_unreachable", reason, next);
    }
    let unreachable = view.node_names(unreachable);
    let text = format!(
        "{reason}: sealing the segment requires {needed} of {total} replicas; unreachable: \
         {unreachable}"
    );
    Cause::stalled(
        "too_few_replicas",
        text,
        format!("restart or reconnect the unreachable nodes; then {next}"),
    )
}

fn seal_quorum_of(view: &View<'_>, segment: SegmentId) -> SealQuorum {
    let entry = view.ctx.meta.state_for(segment.range.topic).segment(segment);
    let replicas = entry.map(|entry| entry.replicas.clone()).unwrap_or_default();
    let total = replicas.len();
    let needed = quorum::seal_count(replicas.len().max(1));
    let unreachable = replicas.into_iter().filter(|node| !view.is_up(*node)).collect();
    SealQuorum { total, needed, unreachable }
}

/// Explains a range that is waiting for its ancestors' segments to be sealed.
fn cause_of_blocked(view: &View<'_>, id: RangeId) -> Cause {
    let vnode = view.ctx.meta.state_for(id.topic);
    let parents = vnode.open_ancestors_of(id);
    let describe = |parent: &RangeId| {
        let active = vnode.active_segment(*parent).and_then(|(_, entry)| entry.replicas.first().copied());
        let primary = active.map_or_else(|| "none".to_owned(), |node| view.node_name(node));
        format!("range {} (primary {primary})", parent.seq.0)
    };
    let names: Vec<String> = parents.iter().take(NAMED_MAX).map(describe).collect();
    let text = format!(
        "after a split or merge, writes are paused until the parent ranges are sealed: {}",
        names.join(", ")
    );
    let next = match parents.first() {
        Some(parent) => format!(
            "writes resume automatically; if this persists, run `malachi explain range` on range {}",
            parent.seq.0
        ),
        None => "the parents are sealed and a segment is about to open".to_owned(),
    };
    Cause::waiting("waiting_for_parents", text, next)
}

fn cause_of_metadata_wait(view: &View<'_>, topic: TopicId, code: &'static str, operation: &str) -> Cause {
    if let Some(vnode) = view.leaderless_vnode(topic) {
        return view.leaderless_cause(vnode);
    }
    let text = format!("{operation} is waiting for a metadata commit by the vnode leader");
    Cause::waiting(code, text, "it completes once a majority of the vnode's members have stored the entry")
}

fn cause_of_failed_create(view: &View<'_>, segment: SegmentId, due: bool) -> Cause {
    let text = format!(
        "the replica of segment {} could not be created on {}: the disk is full or failing",
        segment.seq.0,
        view.local_name()
    );
    let next = if due {
        "check the disk; the next write retries"
    } else {
        "check the disk; writes are refused until the next retry"
    };
    Cause::stalled("replica_create_failed", text, next)
}

fn cause_of_creating(view: &View<'_>, segment: SegmentId, replica_set: Option<&ReplicaSet>) -> Cause {
    let Some(replica_set) = replica_set else {
        let text = format!("segment {} waits for its turn, because many are being created", segment.seq.0);
        return Cause::waiting("creating_replicas", text, "writes resume once its replicas exist");
    };
    let replicas = replica_set.replicas();
    let missing: Vec<NodeId> = replicas_behind(replica_set, None);
    let text = format!(
        "creating the replicas of segment {}: {} of {} required; waiting for {}",
        segment.seq.0,
        quorum::ack_count(replicas.len()),
        replicas.len(),
        view.node_names(missing)
    );
    let since = view.ctx.rt.now.since(replica_set.since);
    Cause::waiting(
        "creating_replicas",
        text,
        "writes resume once a quorum exists; after 5 s, other nodes are tried",
    )
    .since(Some(since))
}

fn cause_of_open(
    view: &View<'_>,
    id: RangeId,
    open: &OpenSegment,
    replica_set: Option<&ReplicaSet>,
) -> Cause {
    let now = view.ctx.rt.now;
    let range = view.terms(id.topic).range;
    let oldest = open.in_flight.front().filter(|append| now.since(append.at) >= SLOW_APPEND_AFTER);
    let Some(replica_set) = replica_set else {
        return match oldest {
            Some(append) => cause_of_slow_disk(view, append),
            None => cause_of_split_limit(view, id).unwrap_or_else(|| {
                Cause::progressing("open", format!("the {range} is accepting writes"), "no action needed")
            }),
        };
    };
    if let Some(append) = oldest {
        return cause_of_no_quorum(view, append, replica_set);
    }
    let SealQuorum { total, unreachable, .. } = seal_quorum_of(view, open.segment);
    let needed = quorum::ack_count(total.max(1));
    if total - unreachable.len() < needed {
        let unreachable = view.node_names(unreachable);
        let text = format!("an append requires {needed} of {total} replicas; unreachable: {unreachable}");
        return Cause::stalled("no_quorum", text, "restart or reconnect the unreachable nodes");
    }
    let lagging: Vec<NodeId> = out_of_sync_followers(replica_set);
    if lagging.is_empty() {
        return cause_of_split_limit(view, id).unwrap_or_else(|| {
            Cause::progressing(
                "open",
                format!("the {range} is accepting writes and all replicas are in sync"),
                "no action needed",
            )
        });
    }
    let text = format!(
        "the {range} is accepting writes with a quorum; out-of-sync replicas: {}",
        view.node_names(lagging)
    );
    let next = "check those nodes; they catch up automatically, or the next segment is placed on healthier \
         ones";
    Cause::progressing("degraded", text, next).since(Some(replica_set.primary.status(now).follower_lag))
}

/// Explains a range that is over the split threshold but cannot be split.
fn cause_of_split_limit(view: &View<'_>, id: RangeId) -> Option<Cause> {
    let (_, status) = auto_split_status(view.ctx, view.writer, id)?;
    let SplitStatus::Limited(_, limit) = status else { return None };
    let range = view.terms(id.topic).range;
    let text = format!(
        "the {range} is accepting writes above the split threshold but cannot be split \
             automatically: {}",
        describe_limit(limit)
    );
    let next = match limit {
        SplitLimit::OneKey => {
            "spread the writes over more keys; all records with one key must stay in one range to \
             keep their order"
        }
        SplitLimit::SingleSlot => {
            "use a topic with a wider keyspace; this range is already as small as possible"
        }
        SplitLimit::Pinned => {
            "run `malachi topic alter TOPIC --unpin`, unless a reader of the topic stores its own offsets"
        }
        SplitLimit::UngroupedReader => {
            "if every Kafka consumer of the topic subscribes as a group by now, run `malachi topic alter TOPIC \
             --unpin`; otherwise split the range manually, and then restart the others"
        }
        SplitLimit::UnverifiedReader => "check that the topic's Kafka groups are stable",
        SplitLimit::Fixed => "add partitions with `malachi topic alter --partitions`",
        SplitLimit::Topic => "raise MALACHI_AUTO_SPLIT_TOPIC_RANGES_MAX, or split the range manually",
        SplitLimit::Cluster => "raise MALACHI_AUTO_SPLIT_CLUSTER_RANGES_MAX, or split the range manually",
        SplitLimit::History => {
            "split the range manually; automatic splits resume when retention has emptied the oldest \
             retired ranges"
        }
    };
    Some(Cause::progressing("split_limit", text, next))
}

fn cause_of_slow_disk(view: &View<'_>, append: &InFlightAppend) -> Cause {
    let text = format!("the oldest in-flight append is waiting for an fsync on {}", view.local_name());
    let since = view.ctx.rt.now.since(append.at);
    Cause::waiting(
        "slow_fsync",
        text,
        "check disk latency on that node; the append is acknowledged when the fsync completes",
    )
    .since(Some(since))
}

fn cause_of_no_quorum(view: &View<'_>, append: &InFlightAppend, replica_set: &ReplicaSet) -> Cause {
    let total = replica_set.replicas().len();
    let missing = replicas_behind(replica_set, Some(append.batch.end()));
    let have = total - missing.len();
    let needed = quorum::ack_count(total);
    let text = format!(
        "{have} of {total} replicas have stored the oldest append, but {needed} are required; \
         waiting for {}",
        view.node_names(missing)
    );
    let can_seal = replica_set.primary.status(view.ctx.rt.now).responsive >= quorum::seal_count(total);
    let since = Some(view.ctx.rt.now.since(append.at));
    if can_seal {
        let next = "if this persists, the segment is sealed from the reachable replicas and writes move to \
             a new segment";
        Cause::waiting("no_quorum", text, next).since(since)
    } else {
        let next = format!(
            "bring the missing nodes back; failover needs {} reachable replicas to determine where \
             the segment ends",
            quorum::seal_count(total)
        );
        Cause::stalled("no_quorum", text, next).since(since)
    }
}

fn cause_of_sealing(view: &View<'_>, id: RangeId, seal: &Sealer, replica_set: Option<&ReplicaSet>) -> Cause {
    let local_name = view.local_name();
    match seal.step {
        SealStep::Draining { .. } => match (seal.in_flight.front(), replica_set) {
            (Some(append), Some(replica_set)) => {
                let missing = view.node_names(replicas_behind(replica_set, Some(append.batch.end())));
                let text = format!(
                    "the segment is rolling; {} in-flight appends are waiting for {missing}",
                    seal.in_flight.len()
                );
                Cause::waiting("draining", text, "the next segment opens once they are durable")
            }
            (Some(_), None) => {
                let text = format!(
                    "the segment is rolling; {} in-flight appends are waiting for the disk on \
                     {local_name}",
                    seal.in_flight.len()
                );
                Cause::waiting("draining", text, "the next segment opens once they are durable")
            }
            (None, _) => Cause::waiting(
                "draining",
                "the segment is rolling",
                "the next segment opens once this one is sealed",
            ),
        },
        SealStep::Fencing | SealStep::Sealing => {
            let text = format!("the segment is rolling; the replica on {local_name} is being sealed");
            Cause::waiting("sealing", text, "the next segment opens once the seal is committed")
        }
        SealStep::Verifying => {
            let text = format!(
                "the segment's only replica, on {local_name}, is corrupt and is being scanned to \
                 find what was lost"
            );
            Cause::waiting(
                "assessing_data_loss",
                text,
                "writes resume after the last offset that the segment may have held",
            )
        }
        SealStep::Committing(_) => {
            cause_of_metadata_wait(view, id.topic, "committing_seal", "sealing the segment")
        }
        SealStep::Backoff => local_disk_cause(view).unwrap_or_else(|| {
            let text = format!("sealing the segment on {local_name} has failed {} times", seal.failures());
            let next =
                format!("the seal is retried; if it keeps failing, check the disk and restart {local_name}");
            Cause::stalled("seal_failing", text, next)
        }),
        SealStep::Delegated { .. } => {
            cause_of_failover(view, seal.segment, &format!("{local_name} cannot seal the segment on its own"))
        }
    }
}

/// Explains a failover seal that is running or about to start.
fn cause_of_failover(view: &View<'_>, segment: SegmentId, reason: &str) -> Cause {
    let SealQuorum { total, needed, unreachable } = seal_quorum_of(view, segment);
    let unreachable_note = if unreachable.is_empty() {
        String::new()
    } else {
        format!("; unreachable: {}", view.node_names(unreachable))
    };
    let next = "writes resume on a new segment once the seal is committed";
    match view.maintenance.repair().seal_progress(segment) {
        Some(SealProgress::Fencing(awaiting)) if !awaiting.is_empty() => {
            let text = format!(
                "{reason}: sealing the segment requires {needed} of {total} replicas; waiting for \
                 {}{unreachable_note}",
                view.node_names(awaiting)
            );
            Cause::waiting("failing_over", text, next)
        }
        Some(SealProgress::Fencing(_)) => Cause::waiting(
            "failing_over",
            format!("{reason}: replicas are being backfilled to the segment's end{unreachable_note}"),
            next,
        ),
        Some(SealProgress::Committing) => {
            cause_of_metadata_wait(view, segment.range.topic, "committing_seal", "sealing the segment")
        }
        Some(SealProgress::Queued) => Cause::waiting(
            "failover_queued",
            format!("{reason}: the failover is queued behind other segments{unreachable_note}"),
            next,
        ),
        Some(SealProgress::Backoff { torn_until: Some(until), .. }) if until > view.ctx.rt.now => {
            Cause::stalled(
                "torn_tail",
                format!(
                    "{reason}: a replica dropped a torn write that may have been acknowledged{unreachable_note}"
                ),
                format!(
                    "bring the other replicas back within {}, or the segment is sealed with a gap",
                    readable::duration(until.since(view.ctx.rt.now))
                ),
            )
        }
        Some(SealProgress::Backoff { attempts, at, .. }) => {
            let text = format!(
                "{reason}: sealing the segment requires {needed} of {total} replicas, and too few \
                 were usable in {attempts} attempts{unreachable_note}"
            );
            let wait = readable::duration(at.since(view.ctx.rt.now));
            let action = if unreachable_note.is_empty() {
                "every replica is reachable, so check the disks with `malachi explain node`"
            } else {
                "restart or reconnect the unreachable nodes"
            };
            let next = format!("{action}; next retry in {wait}");
            // If every node is reachable, the disks are at fault, and the others may share the local
            // disk's problem.
            local_disk_cause(view)
                .filter(|_| unreachable_note.is_empty())
                .unwrap_or_else(|| Cause::stalled("too_few_replicas", text, next))
        }
        None => Cause::waiting(
            "failing_over",
            format!("{reason}: failover is about to start{unreachable_note}"),
            next,
        ),
    }
}

fn cause_of_stopped(view: &View<'_>, id: RangeId) -> Cause {
    let active = view.ctx.meta.state_for(id.topic).active_segment(id).map(|(segment, _)| segment);
    let status = active.and_then(|segment| view.ctx.replicas.local(segment));
    let reason = match status {
        Some(Status::Present(extent)) => match extent.state {
            ReplicaState::Quarantined(reason) | ReplicaState::Stopped(reason) => describe_failure(reason),
            ReplicaState::Active | ReplicaState::Sealed => "it could not be sealed",
        },
        Some(Status::Unreadable) => "its metadata is unreadable",
        Some(Status::Creating | Status::MetaPending | Status::Deleting) | None => "it is missing",
    };
    let text = format!("the segment's only replica, on {}, has failed: {reason}", view.local_name());
    let next = if matches!(status, Some(Status::Unreadable)) {
        super::gaps::REBUILD_META
    } else {
        "see the node's log, repair the disk and restart the node; writes then resume, and records that \
         no file holds are reported as lost"
    };
    Cause::stalled("only_replica_failed", text, next)
}

/// The range's primary, or the vnode leader that will fail it over if the primary is unreachable. `None`
/// means this node.
pub(super) fn range_responder(view: &View<'_>, id: RangeId) -> Option<NodeId> {
    if cause_of_closing(view, id.topic).is_some() {
        return view.topic_leader(id.topic);
    }
    if view.writer.range(id).is_some_and(|range| range.segment().is_some()) {
        return None;
    }
    let leader = view.ctx.meta.owner_of(id.topic).and_then(|vnode| {
        let leader = view.ctx.raft.leader(vnode);
        leader.or_else(|| reachable_vnode_member(view, vnode))
    });
    let active = view.ctx.meta.state_for(id.topic).active_segment(id);
    match (
        active.and_then(|(_, entry)| entry.replicas.first().copied()),
        view.writer.primary_of(view.ctx, id),
    ) {
        (Some(primary), _) if view.is_up(primary) => Some(primary),
        (Some(_), _) => leader,
        (None, PrimaryLocation::Remote(node)) if view.is_up(node) => Some(node),
        (None, PrimaryLocation::Local | PrimaryLocation::Remote(_) | PrimaryLocation::Unavailable) => None,
    }
}

/// A connected member of the vnode's Raft group, unless this node is a member itself.
fn reachable_vnode_member(view: &View<'_>, vnode: VnodeId) -> Option<NodeId> {
    let topology = view.ctx.meta.cluster().topology().filter(|_| view.ctx.raft.group(vnode).is_none())?;
    let members = topology.placements.get(&vnode)?;
    members.iter().copied().find(|node| view.is_up(*node))
}

/// Replicas that have not reached `end`. With `None`, the replicas that are not yet known to exist.
fn replicas_behind(replica_set: &ReplicaSet, end: Option<Offset>) -> Vec<NodeId> {
    let is_behind = |replica: &usize| match (replica_set.primary.matched(*replica), end) {
        (Some(matched), Some(end)) => matched < end,
        (Some(_), None) => false,
        (None, _) => true,
    };
    let replicas = replica_set.replicas();
    (0..replicas.len()).filter(is_behind).map(|replica| replicas[replica]).collect()
}

fn out_of_sync_followers(replica_set: &ReplicaSet) -> Vec<NodeId> {
    let is_in_sync = |follower: usize| {
        replica_set.primary.follower_activity(follower) == Some(FollowerActivity::Replicating)
    };
    let replicas = replica_set.replicas().iter().enumerate().skip(1);
    replicas.filter(|(follower, _)| !is_in_sync(*follower)).map(|(_, node)| *node).collect()
}
