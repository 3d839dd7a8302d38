//! `explain range`: why a range is or is not accepting writes.
//!
//! Every state of the range writer, the sealer and replication has its own description. The matches are
//! exhaustive, so a new state does not compile without one.

#![warn(clippy::wildcard_enum_match_arm, reason = "every writer state needs an explanation")]

use std::time::Duration;

use metadata::vnode::RangeState;
use replication::primary::FollowerActivity;
use storage::store::{State as ReplicaState, Status};
use types::{NodeId, Offset, RangeId, SegmentId, TopicId, VnodeId, quorum};
use wire::response::Explanation;

use super::cause::Cause;
use super::range_facts::describe_limit;
use super::replicas::describe_failure;
use crate::api::maintenance_config::SplitLimit;
use crate::maintenance::auto_split::SplitStatus;
use crate::maintenance::repair::SealProgress;
use crate::metadata::lookup::PrimaryLocation;
use crate::node::Node;
use crate::replica::disk_health::FREE_SPACE;
use crate::write::range_writer::{InFlightAppend, OpenSegment, WriterState};
use crate::write::replication::ReplicaSet;
use crate::write::sealer::{SealStep, Sealer};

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

impl Node {
    /// Explains a range from local state.
    pub(super) fn explain_range(&self, id: RangeId) -> Explanation {
        let mut facts = self.facts_of_range(id);
        let cause = self.cause_of_range(id).outranked_by(self.cause_beyond_range(id), &mut facts);
        // A problem with writes is the more urgent one.
        let reads = self.cause_of_stopped_reads(id, types::Offset::ZERO).filter(|_| cause.is_progressing());
        let cause = cause.outranked_by(reads, &mut facts);
        let placement = self.cause_of_unmet_placement(id).filter(|_| cause.is_progressing());
        let cause = cause.outranked_by(placement, &mut facts);
        self.conclude(cause, facts)
    }

    fn cause_of_unmet_placement(&self, id: RangeId) -> Option<Cause> {
        let warnings = self.ctx.placement_warnings(self.ctx.policy_of(id.topic));
        let text = format!("the topic's policy cannot be met: {}", warnings.join("; "));
        let next = "add matching nodes, or change the policy; see `malachi policy get`";
        (!warnings.is_empty()).then(|| match self.ctx.lacks_domains(id.topic) {
            true => Cause::stalled("unmet_constraint", text, next),
            false => Cause::waiting("unmet_constraint", text, next),
        })
    }

    /// A fault of the disks or the metadata, which the range's own state shows late or only as a symptom.
    fn cause_beyond_range(&self, id: RangeId) -> Option<Cause> {
        let is_active = self.ctx.meta.state_for(id.topic).range(id)?.state == RangeState::Active;
        let primary = self.active_primary(id).or_else(|| is_active.then(|| self.preferred_primary(id)))?;
        let sick = self.sickness(primary).filter(|_| self.ctx.liveness.is_up(primary));
        sick.or_else(|| self.vnode_quorum_cause(id.topic)).or_else(|| {
            let full = self.is_cluster_full().then(|| self.node_names(self.full_nodes()))?;
            Some(Cause::stalled("full", format!("the cluster is full: no space on {full}"), FREE_SPACE))
        })
    }

    pub(super) fn active_primary(&self, id: RangeId) -> Option<NodeId> {
        self.ctx.meta.state_for(id.topic).active_segment(id)?.1.replicas.first().copied()
    }

    fn cause_of_range(&self, id: RangeId) -> Cause {
        let vnode = self.ctx.meta.state_for(id.topic);
        let range_state = vnode.range(id).map(|range| range.state);
        let active = vnode.active_segment(id);
        if active.is_none() {
            match range_state {
                Some(RangeState::Active) => {}
                Some(RangeState::Replaced) => {
                    let children = vnode.children_of(id).iter().map(|seq| seq.0.to_string());
                    let children = children.take(NAMED_MAX).collect::<Vec<_>>().join(", ");
                    let text =
                        format!("the range was split or merged; its keys now belong to range {children}");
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
        let writer = self.ranges.get(&id);
        match writer.map(|range| &range.state) {
            None | Some(WriterState::Idle) => match active {
                Some((segment, entry)) => {
                    self.cause_of_remote_primary(segment, entry.replicas.first().copied())
                }
                None => self.cause_of_idle(id),
            },
            Some(WriterState::Blocked) => {
                let since = writer.and_then(|range| range.paused_at);
                self.cause_of_blocked(id).since(since.map(|since| self.ctx.now.since(since)))
            }
            Some(WriterState::Registering) => {
                self.cause_of_metadata_wait(id.topic, "registering", "registering the next segment")
            }
            Some(WriterState::CreateFailed { segment, retry_at, .. }) => {
                let create_failed = || self.cause_of_failed_create(*segment, *retry_at <= self.ctx.now);
                self.local_disk_cause().unwrap_or_else(create_failed)
            }
            Some(WriterState::Creating { segment, .. }) => {
                self.cause_of_creating(*segment, writer.and_then(|range| range.replica_set.as_deref()))
            }
            Some(WriterState::Open(open)) => {
                self.cause_of_open(id, open, writer.and_then(|range| range.replica_set.as_deref()))
            }
            Some(WriterState::Stale { .. }) => {
                let text = format!(
                    "the last segment was left open when {} restarted and is queued for sealing",
                    self.node_name(self.ctx.config.node)
                );
                Cause::waiting(
                    "restart_recovery",
                    text,
                    "it is sealed in the background, or immediately on the next write",
                )
            }
            Some(WriterState::Sealing(seal)) => {
                let replica_set = writer.and_then(|range| range.replica_set.as_deref());
                let since = replica_set.map(|replica_set| self.ctx.now.since(replica_set.since));
                self.cause_of_sealing(id, seal, replica_set).since(since)
            }
            Some(WriterState::Stopped) => self.cause_of_stopped(id),
        }
    }

    fn cause_of_idle(&self, id: RangeId) -> Cause {
        match self.primary_of(id) {
            PrimaryLocation::Unavailable => self.cause_of_blocked(id),
            PrimaryLocation::Local | PrimaryLocation::Remote(_)
                if self.leaderless_vnode(id.topic).is_some() =>
            {
                self.cause_of_metadata_wait(id.topic, "registering", "registering the next segment")
            }
            PrimaryLocation::Local | PrimaryLocation::Remote(_)
                if self.reachable_active_nodes().count()
                    < self.ctx.replicas_min(self.ctx.replication_factor(id.topic)) =>
            {
                let text = "too few nodes can accept a new segment: the others are unreachable or draining";
                Cause::stalled(
                    "no_eligible_node",
                    text,
                    "restart or undrain a node; see `malachi cluster status`",
                )
            }
            PrimaryLocation::Local | PrimaryLocation::Remote(_) if self.ctx.lacks_domains(id.topic) => {
                if let Some(cause) = self.cause_of_unmet_placement(id) {
                    return cause;
                }
                let text = "the eligible nodes are too few, or span too few failure domains, for the placement rules";
                Cause::stalled(
                    "insufficient_domains",
                    text,
                    "add a node in another failure domain, or lower MALACHI_MIN_DOMAINS",
                )
            }
            PrimaryLocation::Local => self.cause_of_idle_on(self.ctx.config.node),
            PrimaryLocation::Remote(node) => self.cause_of_idle_on(node),
        }
    }

    fn cause_of_idle_on(&self, node: NodeId) -> Cause {
        let next = format!("the next write opens a segment on {}", self.node_name(node));
        Cause::progressing("idle", "the range has no open segment and no pending writes", next)
    }

    /// Explains a range whose active segment is on another primary.
    fn cause_of_remote_primary(&self, segment: SegmentId, primary: Option<NodeId>) -> Cause {
        let Some(primary) = primary else { return self.cause_of_idle_on(self.ctx.config.node) };
        let name = self.node_name(primary);
        if self.ctx.liveness.is_up(primary) {
            let text = format!("the primary {name} is connected but did not report the range's state");
            return Cause::waiting(
                PRIMARY_NOT_RESPONDING,
                text,
                "retry; if this persists, run `malachi explain node` on the primary",
            );
        }
        let since = self.ctx.liveness.dead_since(primary).map(|since| self.ctx.now.since(since));
        let reason = match self.fault_of(primary) {
            Some(fault) => format!("the primary {name} has withdrawn ({fault})"),
            None => format!("the primary {name} is unreachable"),
        };
        let cause = if self.repair.seal_progress(segment).is_some() {
            self.cause_of_failover(segment, &reason)
        } else {
            self.cause_of_remote_failover(segment, reason)
        };
        cause.since(since)
    }

    /// Explains a failover that the vnode leader has to perform.
    fn cause_of_remote_failover(&self, segment: SegmentId, reason: String) -> Cause {
        let next = match self.topic_leader(segment.range.topic) {
            Some(leader) => {
                format!(
                    "{} will seal the segment from the remaining replicas, and writes will resume on a \
                     new segment",
                    self.node_name(leader)
                )
            }
            None => "the leader of the range's vnode, which this node does not know, has to seal the segment"
                .to_owned(),
        };
        let SealQuorum { total, needed, unreachable } = self.seal_quorum_of(segment);
        if total - unreachable.len() >= needed {
            return Cause::waiting("primary_unreachable", reason, next);
        }
        let unreachable = self.node_names(unreachable);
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

    fn seal_quorum_of(&self, segment: SegmentId) -> SealQuorum {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let replicas = entry.map(|entry| entry.replicas.clone()).unwrap_or_default();
        let (total, needed) = (replicas.len(), quorum::seal_count(replicas.len().max(1)));
        let unreachable = replicas.into_iter().filter(|node| !self.ctx.liveness.is_up(*node)).collect();
        SealQuorum { total, needed, unreachable }
    }

    /// Explains a range that is waiting for its ancestors' segments to be sealed.
    fn cause_of_blocked(&self, id: RangeId) -> Cause {
        let vnode = self.ctx.meta.state_for(id.topic);
        let parents = vnode.open_ancestors_of(id);
        let describe = |parent: &RangeId| {
            let active = vnode.active_segment(*parent).and_then(|(_, entry)| entry.replicas.first().copied());
            let primary = active.map_or_else(|| "none".to_owned(), |node| self.node_name(node));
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

    pub(super) fn topic_leader(&self, topic: TopicId) -> Option<NodeId> {
        self.ctx.meta.owner_of(topic).and_then(|vnode| self.ctx.meta.leader(vnode))
    }

    fn cause_of_metadata_wait(&self, topic: TopicId, code: &'static str, operation: &str) -> Cause {
        if let Some(vnode) = self.leaderless_vnode(topic) {
            return self.leaderless_cause(vnode);
        }
        let text = format!("{operation} is waiting for a metadata commit by the vnode leader");
        Cause::waiting(
            code,
            text,
            "it completes once a majority of the vnode's members have stored the entry",
        )
    }

    /// The topic's vnode, if its local replica has no leader. A node without a replica may simply not know it.
    pub(super) fn leaderless_vnode(&self, topic: TopicId) -> Option<VnodeId> {
        let meta = &self.ctx.meta;
        meta.owner_of(topic).filter(|vnode| meta.group(*vnode).is_some() && meta.leader(*vnode).is_none())
    }

    fn cause_of_failed_create(&self, segment: SegmentId, due: bool) -> Cause {
        let text = format!(
            "the replica of segment {} could not be created on {}: the disk is full or failing",
            segment.seq.0,
            self.node_name(self.ctx.config.node)
        );
        let next = if due {
            "check the disk; the next write retries"
        } else {
            "check the disk; writes are refused until the next retry"
        };
        Cause::stalled("replica_create_failed", text, next)
    }

    fn cause_of_creating(&self, segment: SegmentId, replica_set: Option<&ReplicaSet>) -> Cause {
        let Some(replica_set) = replica_set else {
            let text = format!("the local replica of segment {} is being created", segment.seq.0);
            return Cause::waiting("creating_replicas", text, "writes resume once it exists");
        };
        let replicas = replica_set.replicas();
        let missing: Vec<NodeId> = replicas_behind(replica_set, None);
        let text = format!(
            "creating the replicas of segment {}: {} of {} required; waiting for {}",
            segment.seq.0,
            quorum::ack_count(replicas.len()),
            replicas.len(),
            self.node_names(missing)
        );
        let since = self.ctx.now.since(replica_set.since);
        Cause::waiting(
            "creating_replicas",
            text,
            "writes resume once a quorum exists; after 5 s, other nodes are tried",
        )
        .since(Some(since))
    }

    fn cause_of_open(&self, id: RangeId, open: &OpenSegment, replica_set: Option<&ReplicaSet>) -> Cause {
        let now = self.ctx.now;
        let oldest = open.in_flight.front().filter(|append| now.since(append.at) >= SLOW_APPEND_AFTER);
        let Some(replica_set) = replica_set else {
            return match oldest {
                Some(append) => self.cause_of_slow_disk(append),
                None => self.cause_of_split_limit(id).unwrap_or_else(|| {
                    Cause::progressing("open", "the range is accepting writes", "no action needed")
                }),
            };
        };
        if let Some(append) = oldest {
            return self.cause_of_no_quorum(append, replica_set);
        }
        let SealQuorum { total, unreachable, .. } = self.seal_quorum_of(open.segment);
        let needed = quorum::ack_count(total.max(1));
        if total - unreachable.len() < needed {
            let unreachable = self.node_names(unreachable);
            let text = format!("an append requires {needed} of {total} replicas; unreachable: {unreachable}");
            return Cause::stalled("no_quorum", text, "restart or reconnect the unreachable nodes");
        }
        let lagging: Vec<NodeId> = out_of_sync_followers(replica_set);
        if lagging.is_empty() {
            return self.cause_of_split_limit(id).unwrap_or_else(|| {
                Cause::progressing(
                    "open",
                    "the range is accepting writes and all replicas are in sync",
                    "no action needed",
                )
            });
        }
        let text = format!(
            "the range is accepting writes with a quorum; out-of-sync replicas: {}",
            self.node_names(lagging)
        );
        let next = "check those nodes; they catch up automatically, or the next segment is placed on healthier \
             ones";
        Cause::progressing("degraded", text, next).since(Some(replica_set.primary.status(now).follower_lag))
    }

    /// Explains a range that is over the split threshold but cannot be split.
    fn cause_of_split_limit(&self, id: RangeId) -> Option<Cause> {
        let (_, status) = self.auto_split_status(id)?;
        let SplitStatus::Limited(_, limit) = status else { return None };
        let text = format!(
            "the range is accepting writes above the split threshold but cannot be split \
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
            SplitLimit::Topic => "raise MALACHI_AUTO_SPLIT_TOPIC_RANGES_MAX, or split the range manually",
            SplitLimit::Cluster => "raise MALACHI_AUTO_SPLIT_CLUSTER_RANGES_MAX, or split the range manually",
            SplitLimit::History => {
                "split the range manually; half of a topic's lifetime limit of 65,536 ranges is reserved \
                 for that"
            }
        };
        Some(Cause::progressing("split_limit", text, next))
    }

    fn cause_of_slow_disk(&self, append: &InFlightAppend) -> Cause {
        let text = format!(
            "the oldest in-flight append is waiting for an fsync on {}",
            self.node_name(self.ctx.config.node)
        );
        let since = self.ctx.now.since(append.at);
        Cause::waiting(
            "slow_fsync",
            text,
            "check disk latency on that node; the append is acknowledged when the fsync completes",
        )
        .since(Some(since))
    }

    fn cause_of_no_quorum(&self, append: &InFlightAppend, replica_set: &ReplicaSet) -> Cause {
        let total = replica_set.replicas().len();
        let missing = replicas_behind(replica_set, Some(append.end));
        let (have, needed) = (total - missing.len(), quorum::ack_count(total));
        let text = format!(
            "{have} of {total} replicas have stored the oldest append, but {needed} are required; \
             waiting for {}",
            self.node_names(missing)
        );
        let can_seal = replica_set.primary.status(self.ctx.now).responsive >= quorum::seal_count(total);
        let since = Some(self.ctx.now.since(append.at));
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

    fn cause_of_sealing(&self, id: RangeId, seal: &Sealer, replica_set: Option<&ReplicaSet>) -> Cause {
        let local_name = self.node_name(self.ctx.config.node);
        match seal.step {
            SealStep::Draining { .. } => match (seal.in_flight.front(), replica_set) {
                (Some(append), Some(replica_set)) => {
                    let missing = self.node_names(replicas_behind(replica_set, Some(append.end)));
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
                self.cause_of_metadata_wait(id.topic, "committing_seal", "sealing the segment")
            }
            SealStep::Backoff => self.local_disk_cause().unwrap_or_else(|| {
                let text =
                    format!("sealing the segment on {local_name} has failed {} times", seal.failures());
                let next = format!(
                    "the seal is retried; if it keeps failing, check the disk and restart {local_name}"
                );
                Cause::stalled("seal_failing", text, next)
            }),
            SealStep::Delegated { .. } => self
                .cause_of_failover(seal.segment, &format!("{local_name} cannot seal the segment on its own")),
        }
    }

    /// Explains a failover seal that is running or about to start.
    fn cause_of_failover(&self, segment: SegmentId, reason: &str) -> Cause {
        let SealQuorum { total, needed, unreachable } = self.seal_quorum_of(segment);
        let unreachable_note = if unreachable.is_empty() {
            String::new()
        } else {
            format!("; unreachable: {}", self.node_names(unreachable))
        };
        let next = "writes resume on a new segment once the seal is committed";
        match self.repair.seal_progress(segment) {
            Some(SealProgress::Fencing(awaiting)) if !awaiting.is_empty() => {
                let text = format!(
                    "{reason}: sealing the segment requires {needed} of {total} replicas; waiting for \
                     {}{unreachable_note}",
                    self.node_names(awaiting)
                );
                Cause::waiting("failing_over", text, next)
            }
            Some(SealProgress::Fencing(_)) => Cause::waiting(
                "failing_over",
                format!("{reason}: replicas are being backfilled to the segment's end{unreachable_note}"),
                next,
            ),
            Some(SealProgress::Committing) => {
                self.cause_of_metadata_wait(segment.range.topic, "committing_seal", "sealing the segment")
            }
            Some(SealProgress::Queued) => Cause::waiting(
                "failover_queued",
                format!("{reason}: the failover is queued behind other segments{unreachable_note}"),
                next,
            ),
            Some(SealProgress::Backoff { attempts, at }) => {
                let text = format!(
                    "{reason}: sealing the segment requires {needed} of {total} replicas, and too few \
                     were usable in {attempts} attempts{unreachable_note}"
                );
                let ms = at.since(self.ctx.now).as_millis();
                let action = if unreachable_note.is_empty() {
                    "every replica is reachable, so check the disks with `malachi explain node`"
                } else {
                    "restart or reconnect the unreachable nodes"
                };
                let next = format!("{action}; next retry in {ms} ms");
                // If every node is reachable, the disks are at fault, and the others may share the local
                // disk's problem.
                self.local_disk_cause()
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

    fn cause_of_stopped(&self, id: RangeId) -> Cause {
        let active = self.ctx.meta.state_for(id.topic).active_segment(id).map(|(segment, _)| segment);
        let status = active.and_then(|segment| self.ctx.local_replica(segment));
        let reason = match status {
            Some(Status::Present(extent)) => match extent.state {
                ReplicaState::Quarantined(reason) | ReplicaState::Stopped(reason) => describe_failure(reason),
                ReplicaState::Active | ReplicaState::Sealed => "it could not be sealed",
            },
            Some(Status::Unreadable) => "its metadata is unreadable",
            Some(Status::Creating | Status::MetaPending | Status::Deleting) | None => "it is missing",
        };
        let text = format!(
            "the segment's only replica, on {}, has failed: {reason}",
            self.node_name(self.ctx.config.node)
        );
        let next = if matches!(status, Some(Status::Unreadable)) {
            "stop the node, save the records with `malachi data export`, move the segment's directory away \
             and restart; writes then resume, and readers are told of the gap"
        } else {
            "see the node's log, repair the disk and restart the node; writes then resume, and records that \
             no file holds are reported as lost"
        };
        Cause::stalled("only_replica_failed", text, next)
    }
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
