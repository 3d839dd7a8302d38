//! Turns the core's log events into log lines and metrics. Messages are constant; values go in fields.
//!
//! `range`, `segment` and `node` are ids. They are accompanied by the names `topic` and `node_name`, unless
//! this node does not know the name.

#![warn(clippy::wildcard_enum_match_arm, reason = "every event needs a log line")]

mod kafka_groups;
mod kafka_transactions;
mod maintenance;
pub(crate) mod names;
mod repair;
mod share_groups;
#[cfg(test)]
mod tests;
mod tier;

use std::time::{Duration, Instant};

use broker::api::repair_log::RepairLogEvent;
use broker::{HealthLogEvent, LogEvent, RegistrationConflict, Volume};
use storage::segment::layout;
use storage::{raft_log, store};
use types::NodeId;

use self::names::{NameCache, NameSource, Names, join};
use crate::audit::{self, Kind};
use crate::metrics::{Metrics, seal_cause_label};
use crate::telemetry::truncate;

/// How long after startup store events may wait for the metadata.
const DEFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum deferred events. Further ones are logged at once.
const DEFERRED_MAX: usize = 1024;

/// Logs the core's events, with names beside the ids.
///
/// The store can finish recovery before the metadata that names its segments, so its events are deferred
/// until startup ends or `DEFER_TIMEOUT` passes.
#[derive(Debug)]
pub(crate) struct EventLogger {
    cache: NameCache,
    deferred: Vec<LogEvent>,
    defer_until: Option<Instant>,
}

impl EventLogger {
    pub(crate) fn new() -> Self {
        Self {
            cache: NameCache::default(),
            deferred: Vec::new(),
            defer_until: Some(Instant::now() + DEFER_TIMEOUT),
        }
    }

    pub(crate) fn log(&mut self, event: LogEvent, source: &dyn NameSource) {
        let can_defer = self.defer_until.is_some() && self.deferred.len() < DEFERRED_MAX;
        if can_defer && matches!(event, LogEvent::Store(_)) {
            self.deferred.push(event);
        } else {
            log(&event, &mut Names { source, cache: &mut self.cache });
        }
    }

    /// Logs the deferred events and stops deferring.
    pub(crate) fn flush(&mut self, source: &dyn NameSource) {
        self.defer_until = None;
        for event in std::mem::take(&mut self.deferred) {
            self.log(event, source);
        }
    }

    /// Flushes if startup is taking too long, for example because there is no quorum.
    pub(crate) fn flush_if_due(&mut self, source: &dyn NameSource) {
        if self.defer_until.is_some_and(|deadline| deadline <= Instant::now()) {
            self.flush(source);
        }
    }
}

/// Logs an event at the appropriate level.
fn log(event: &LogEvent, names: &mut Names<'_>) {
    match event {
        LogEvent::TopicCreated { topic, range } => {
            // The lookup also caches the name for events that follow the topic's deletion.
            let topic = names.topic(*range).unwrap_or_else(|| topic.clone());
            tracing::info!(topic, %range, "topic created");
        }
        LogEvent::TopicSealed { topic } => tracing::info!(topic, "topic sealed"),
        LogEvent::TopicFixed { topic, user, cause } => {
            tracing::info!(topic, user, cause, "the topic is now fixed, and no longer splits");
            audit::Event::new(Kind::TopicAltered, cause)
                .user(user)
                .with("target", topic.as_str())
                .with("kind", "fixed")
                .emit();
        }
        LogEvent::ElasticTopicRefused { topic, user, reason } => {
            tracing::warn!(topic, user, reason, "refused a Kafka producer")
        }
        LogEvent::TopicDeleting { topic } => tracing::info!(topic, "topic deletion started"),
        LogEvent::TopicDeleted { topic, segments } => tracing::info!(topic, segments, "topic deleted"),
        LogEvent::TopicTrashed { topic, id } => tracing::info!(topic, %id, "topic moved to the trash"),
        LogEvent::TopicUndeleted { topic, id } => tracing::info!(topic, %id, "topic undeleted"),
        LogEvent::TableFull { table, user, suppressed } => {
            tracing::warn!(table = table.name(), user, suppressed, "table is full; refusing new entries")
        }
        LogEvent::TrashPurged { topic, id, cause } => {
            tracing::info!(topic, %id, cause, "topic purged from the trash")
        }
        LogEvent::RangeReplaced { range } => {
            tracing::info!(topic = names.topic(*range), %range, "range split or merged");
        }
        LogEvent::SegmentOpened { segment, base, replicas, paused, rolled } => {
            let [paused_ms, rolled_ms] =
                [paused, rolled].map(|time| time.map(|time| time.as_secs_f64() * 1000.0));
            tracing::info!(
                topic = names.topic(segment.range), %segment, offset = %base, replicas, paused_ms, rolled_ms,
                "segment opened"
            );
        }
        LogEvent::GroupRebalanced { topic, group, generation, members } => {
            let group = String::from_utf8_lossy(group);
            tracing::info!(topic, group = truncate(&group), generation, members, "consumer group rebalanced");
        }
        LogEvent::MemberInTrouble { topic, group, member, user, address, held_ms, reason } => {
            let [group, member] = [group, member].map(|name| String::from_utf8_lossy(name));
            let group = truncate(&group);
            let member = truncate(&member);
            match reason.map(wire::Reason::as_str) {
                // Usually its connection has broken, which is routine.
                Some("timeout") => {
                    tracing::info!(topic, group, member, user, address, "silent member removed")
                }
                None => tracing::warn!(topic, group, member, user, address, held_ms, "member is blocked"),
                Some(reason) => {
                    tracing::warn!(topic, group, member, user, address, held_ms, reason, "member removed");
                }
            }
        }
        LogEvent::UserProvisioned { user, role, is_new } => {
            audit::Event::new(if *is_new { Kind::UserCreated } else { Kind::RoleChanged }, "sso_login")
                .user(user)
                .with("target", &**user)
                .with("role", role.map_or("none", broker::api::session::role_name))
                .emit();
        }
        LogEvent::AccountLocked { user, address, failures, duration_ms, until } => {
            tracing::warn!(
                user = &**user,
                client = &**address,
                failures,
                until_ms = until.0,
                "account locked"
            );
            audit::Event::new(Kind::AuthLockout, "account_locked")
                .user(user)
                .client(address.parse::<std::net::IpAddr>().ok())
                .with("attempt_count", *failures)
                .with("lockout_duration_ms", *duration_ms)
                .with("locked_until", until.0)
                .emit();
        }
        LogEvent::SettingOverridden(setting) if setting.is_live && setting.has_default => {
            tracing::info!(
                setting = setting.name,
                effective = &*setting.effective,
                "using a live value of a setting"
            );
        }
        LogEvent::SettingOverridden(setting) if setting.is_live => tracing::warn!(
            setting = format!("MALACHI_{}", setting.variable),
            configured = &*setting.configured,
            effective = &*setting.effective,
            "a live value overrides this node's environment until `malachi config unset` removes it"
        ),
        LogEvent::SettingOverridden(setting) => tracing::warn!(
            setting = format!("MALACHI_{}", setting.variable),
            configured = &*setting.configured,
            effective = &*setting.effective,
            "using the cluster's value of a setting until every node is started with the same new one"
        ),
        LogEvent::SettingAgreed { variable } => {
            tracing::info!(setting = format!("MALACHI_{variable}"), "cluster-wide setting changed");
        }
        LogEvent::LogLevelChanged(level) => {
            let shown = level.clone().unwrap_or_else(crate::telemetry::initial_level);
            tracing::info!(to = shown, "changing the log level");
            crate::telemetry::set_level(level.as_deref());
        }
        LogEvent::OffsetsExpired { topic, group, lag: 0 } => {
            tracing::info!(topic, group, "deleting the offsets of an expired Kafka group")
        }
        LogEvent::OffsetsExpired { topic, group, lag } => {
            tracing::warn!(topic, group, lag, "offsets of a lagging Kafka group have expired")
        }
        LogEvent::SeedFailed { detail } => tracing::warn!(reason = detail, "failed to create default users"),
        LogEvent::SegmentSealed { segment, end, cause } => {
            tracing::info!(
                topic = names.topic(segment.range), %segment, offset = %end, cause = seal_cause_label(*cause),
                "segment sealed"
            );
        }
        LogEvent::SegmentStuck { segment, detail } => {
            tracing::warn!(
                topic = names.topic(segment.range), %segment, reason = detail,
                "segment failed in storage"
            );
        }
        LogEvent::RangeStopped { range, detail } => {
            tracing::error!(
                topic = names.topic(*range), %range, reason = detail,
                "range stopped accepting writes because its replica is out of service"
            );
        }
        LogEvent::RecordsLost { segment, end, resumes_at } => match resumes_at.since(*end) {
            types::limits::RESERVED_OFFSETS_MIN.. => tracing::error!(
                topic = names.topic(segment.range), %segment, offset = %end,
                "records may be lost: too few replicas are left to tell where the segment ended"
            ),
            records => tracing::error!(
                topic = names.topic(segment.range), %segment, offset = %end, %resumes_at, records,
                "records lost: no intact replica has these offsets"
            ),
        },
        LogEvent::SegmentMissing { segment } => {
            tracing::warn!(
                topic = names.topic(segment.range), %segment,
                "segment replica is missing; sealed the segment as empty"
            );
        }
        LogEvent::ReadFailed { segment, offset, detail } => {
            tracing::error!(
                topic = names.topic(segment.range), %segment, %offset, reason = detail,
                "read failed"
            );
        }
        LogEvent::Store(event) => log_store(event, names),
        LogEvent::RaftLog(event) => log_raft(event),
        LogEvent::UnknownFiles { count, names: directories } => {
            tracing::warn!(
                volume = volume(Volume::Log),
                count,
                directories = directories.join(","),
                "ignored unrecognized directories in the data directory"
            );
        }
        LogEvent::OrphansFound { replicas, names: segments, removing } => {
            let topics = join(segments.iter().map(|segment| names.topic(layout::parse_dir(segment)?.range)));
            tracing::warn!(
                replicas,
                topics,
                segments = segments.join(","),
                removing,
                "found orphaned segment replicas"
            );
        }
        LogEvent::ReplicaDeleteFailed { segment, detail } => {
            let (node, reason) =
                split_node_prefix(detail).map_or((None, &**detail), |(node, reason)| (Some(node), reason));
            let node_name = node.and_then(|node| names.node(node));
            tracing::warn!(
                topic = names.topic(segment.range), %segment, node = node.map(display), node_name, reason,
                "failed to delete segment replica"
            );
        }
        LogEvent::Maintenance(event) => maintenance::log(event, names),
        LogEvent::Repair(event) => repair::log(event, names),
        LogEvent::Tier(event) => tier::log(event, names),
        LogEvent::UnsupportedVersion { group, version, build } => {
            tracing::error!(
                vnode = group,
                version,
                build,
                "stopped applying entries: the metadata version is newer than this build supports; \
                 upgrade this node to resume serving"
            );
        }
        LogEvent::RaftReplicaLost { group } => {
            tracing::error!(
                vnode = group,
                hint = "if no other node has the group, stop this one and run `malachi data recover`",
                "Raft replica is corrupt or was rolled back; its Raft group will replace it"
            );
        }
        LogEvent::KafkaGroup { group, change } => kafka_groups::log(group, change),
        LogEvent::TransactionLost { range, producer, offset } => tracing::error!(
            topic = names.topic(*range), range = range.seq.0, producer = producer.0, %offset,
            "the outcome of a kafka transaction is lost; readers skip its records, which may have been committed"
        ),
        LogEvent::ShareGroup { topic, group, event } => share_groups::log(topic, group, event),
        LogEvent::KafkaTransaction { id, change } => kafka_transactions::log(id, change),
        LogEvent::Health(HealthLogEvent::Withdrew { reason }) => {
            tracing::error!(reason, "withdrawing from the cluster")
        }
        LogEvent::Health(HealthLogEvent::Slow { reason }) => {
            tracing::warn!(reason, "disk is slow; handing over primaries and Raft leaderships")
        }
        LogEvent::Health(HealthLogEvent::NoLongerSlow) => {
            tracing::info!("accepting primaries and Raft leaderships again")
        }
        LogEvent::Health(HealthLogEvent::Paused { length }) => {
            tracing::info!(elapsed_ms = length.as_millis() as u64, "node was paused")
        }
        LogEvent::Health(HealthLogEvent::Returned) => tracing::info!("returning to the cluster"),
        LogEvent::Health(HealthLogEvent::PeerExcluded { name, reason }) => {
            tracing::warn!(node_name = name, reason, "peer is out of service")
        }
        LogEvent::Health(HealthLogEvent::PeerReturned { name }) => {
            tracing::info!(node_name = name, "peer is back in service")
        }
        LogEvent::Health(HealthLogEvent::StartedPartially { unloaded }) => {
            tracing::warn!(unloaded, "starting without the topics of unavailable vnodes")
        }
        LogEvent::Health(HealthLogEvent::VnodeLoaded { vnode }) => {
            tracing::info!(%vnode, "vnode loaded")
        }
        LogEvent::VnodeMoved { vnode, members, reason } => {
            tracing::info!(%vnode, members, reason, "moving a vnode");
        }
        LogEvent::LeadershipTransfer { group, to } => {
            tracing::info!(group, node = %to, "transferring raft leadership");
        }
        LogEvent::RingGrowing { vnodes } => tracing::info!(vnodes, "adding a vnode"),
        LogEvent::ReshardRolledBack { cause } => tracing::warn!(reason = cause, "rolling back a reshard"),
        LogEvent::ReshardStalled { topic, id } => {
            tracing::warn!(topic, %id, "resharding is stalled: two vnodes disagree about a topic");
        }
        LogEvent::MetadataStopped { detail } => {
            tracing::error!(reason = detail, "metadata is read-only until the node restarts");
        }
        LogEvent::RegistrationConflict(RegistrationConflict::Removed) => tracing::error!(
            "this node was permanently removed from the cluster; to join as a new node, set its data \
             directories aside: after a forced removal, `malachi data export` may still need them"
        ),
        LogEvent::RegistrationConflict(RegistrationConflict::NameTaken { by }) => tracing::error!(
            node = %by,
            node_name = names.node(*by),
            "cannot join the cluster: another node has the same name; remove that node with --force if \
             it is dead, or change MALACHI_NODE_NAME"
        ),
        LogEvent::RegistrationConflict(RegistrationConflict::BrokerIdTaken { by }) => tracing::error!(
            node = %by,
            node_name = names.node(*by),
            "cannot join the cluster: another node has the same broker id; remove that node with --force if \
             it is dead, or change MALACHI_KAFKA_BROKER_ID"
        ),
        LogEvent::RegistrationConflict(RegistrationConflict::BrokerIdChanged { registered }) => {
            tracing::error!(
                broker_id = *registered,
                "a node cannot change its broker id; set MALACHI_KAFKA_BROKER_ID back, or unset it"
            )
        }
        LogEvent::RegistrationConflict(RegistrationConflict::Renamed { registered }) => tracing::warn!(
            node_name = truncate(registered),
            "MALACHI_NODE_NAME is ignored: a node keeps the name it first registered with"
        ),
    }
}

fn log_store(event: &store::LogEvent, names: &mut Names<'_>) {
    match event {
        store::LogEvent::StateLogDegraded => {
            tracing::warn!("one state log file is corrupt or missing; rewriting it from the other");
        }
        store::LogEvent::StateLogLost => {
            tracing::error!("the state log is corrupt or missing; active segments will be sealed");
        }
        store::LogEvent::StateLogFailed { detail } => {
            tracing::warn!(detail, "cannot write the state log; retrying");
        }
        store::LogEvent::TornTail { segment, position, bytes } => {
            tracing::info!(
                topic = names.topic(segment.range), %segment, position, bytes,
                "torn tail dropped"
            );
        }
        store::LogEvent::Quarantined { segment, reason, detail } => {
            tracing::error!(
                topic = names.topic(segment.range), %segment, reason = fail_reason_label(*reason), detail,
                "segment failed in storage; replica quarantined"
            );
        }
        store::LogEvent::Stopped { segment, reason, detail } => {
            tracing::error!(
                topic = names.topic(segment.range), %segment, reason = fail_reason_label(*reason), detail,
                "segment failed in storage; replica no longer accepts writes"
            );
        }
        store::LogEvent::OpenFailed { segment, reason, detail } => {
            tracing::error!(
                topic = names.topic(segment.range), %segment, reason = fail_reason_label(*reason), detail,
                "failed to open segment"
            );
        }
        store::LogEvent::MetaUnreadable { segment, detail } => {
            tracing::error!(
                topic = names.topic(segment.range), %segment, detail,
                "replica metadata is unreadable; replica left untouched"
            );
        }
        store::LogEvent::MetaRecovered { segment } => {
            tracing::info!(topic = names.topic(segment.range), %segment, "replica metadata is readable again")
        }
        store::LogEvent::MetaCorrected { segment } => {
            tracing::warn!(%segment, "corrected a flipped bit in copy.meta; check the disk");
        }
        store::LogEvent::MetaRewritten { segment } => {
            tracing::warn!(
                topic = names.topic(segment.range), %segment,
                "rewrote corrupt replica metadata file copy.meta"
            );
        }
        store::LogEvent::LeftoversRemoved { directories } => {
            tracing::info!(directories, "deleted partially created segment replicas");
        }
        store::LogEvent::ErasureFailed { detail } => {
            tracing::warn!(%detail, "deleted records are not erased yet");
        }
        store::LogEvent::IndexRebuilt { segment } => {
            tracing::info!(topic = names.topic(segment.range), %segment, "index rebuilt");
        }
    }
}

/// Splits `on <node id>: <reason>`, the form in which the core reports a failure on another node.
fn split_node_prefix(detail: &str) -> Option<(NodeId, &str)> {
    let (node, reason) = detail.strip_prefix("on ")?.split_once(": ")?;
    Some((NodeId(u128::from_str_radix(node, 16).ok()?), reason))
}

fn fail_reason_label(reason: store::FailReason) -> &'static str {
    match reason {
        store::FailReason::Enospc => "enospc",
        store::FailReason::Eio => "eio",
        store::FailReason::Erofs => "erofs",
        store::FailReason::Other => "other",
    }
}

fn log_raft(event: &raft_log::LogEvent) {
    match event {
        raft_log::LogEvent::TornTail { file, position } => {
            tracing::info!(file, position, "raft log torn tail dropped")
        }
        raft_log::LogEvent::Damage { file, position, records } => {
            tracing::error!(file, position, records, "raft log is corrupt");
        }
        raft_log::LogEvent::GroupDamaged { group, detail } => {
            tracing::error!(vnode = %group, detail, "raft group is corrupt")
        }
        raft_log::LogEvent::SnapshotCorrected { group, position } => {
            tracing::warn!(vnode = %group, position, "corrected a flipped bit in a raft snapshot; check the disk");
        }
        raft_log::LogEvent::UnlistedGroupsPossible => {
            tracing::error!("raft log corruption may have erased entire raft groups");
        }
        raft_log::LogEvent::Failed { detail } => tracing::error!(reason = detail, "raft log failed"),
        raft_log::LogEvent::PreallocationFailed { detail } => {
            tracing::warn!(reason = detail, "failed to preallocate the next raft log file; will retry");
        }
        raft_log::LogEvent::RemovalFailed { detail } => {
            tracing::warn!(reason = detail, "failed to delete old raft log file")
        }
    }
}

/// Updates the metrics for an event.
#[allow(clippy::wildcard_enum_match_arm, reason = "few events have a metric of their own")]
pub(crate) fn count(event: &LogEvent, metrics: &Metrics) {
    metrics.record_log_event(kind(event));
    match event {
        LogEvent::SegmentOpened { paused, rolled, .. } => metrics.record_segment_opened(*paused, *rolled),
        LogEvent::SegmentSealed { cause, .. } => metrics.record_segment_sealed(*cause),
        LogEvent::AccountLocked { .. } => {
            metrics.lockouts.inc();
        }
        LogEvent::OffsetsExpired { lag: 1.., .. } => metrics.maintenance.expiries_with_lag.inc(),
        LogEvent::Maintenance(event) => metrics.record_maintenance(event),
        LogEvent::Repair(RepairLogEvent::Moved { reason, .. }) => {
            metrics.maintenance.record_segment_move(*reason)
        }
        _ => {}
    }
}

/// The event's `kind` metric label.
fn kind(event: &LogEvent) -> &'static str {
    match event {
        LogEvent::TopicCreated { .. } => "topic_created",
        LogEvent::TopicSealed { .. } => "topic_sealed",
        LogEvent::TopicFixed { .. } => "topic_fixed",
        LogEvent::ElasticTopicRefused { .. } => "elastic_topic_refused",
        LogEvent::TopicDeleting { .. } => "topic_deleting",
        LogEvent::TopicDeleted { .. } => "topic_deleted",
        LogEvent::TopicTrashed { .. } => "topic_trashed",
        LogEvent::TopicUndeleted { .. } => "topic_undeleted",
        LogEvent::TrashPurged { .. } => "trash_purged",
        LogEvent::TableFull { .. } => "table_full",
        LogEvent::RangeReplaced { .. } => "range_replaced",
        LogEvent::SegmentOpened { .. } => "segment_opened",
        LogEvent::SegmentSealed { .. } => "segment_sealed",
        LogEvent::GroupRebalanced { .. } => "group_assigned",
        LogEvent::MemberInTrouble { reason: None, .. } => "member_blocked",
        LogEvent::MemberInTrouble { .. } => "member_removed",
        LogEvent::UserProvisioned { .. } => "user_provisioned",
        LogEvent::AccountLocked { .. } => "account_locked",
        LogEvent::SettingOverridden(_) => "setting_overridden",
        LogEvent::SettingAgreed { .. } | LogEvent::LogLevelChanged(_) => "setting_changed",
        LogEvent::OffsetsExpired { .. } => "offsets_expired",
        LogEvent::SeedFailed { .. } => "default_users_failed",
        LogEvent::SegmentStuck { .. } => "segment_stuck",
        LogEvent::RangeStopped { .. } => "range_stopped",
        LogEvent::RecordsLost { .. } => "records_lost",
        LogEvent::SegmentMissing { .. } => "segment_missing",
        LogEvent::ReadFailed { .. } => "read_failed",
        LogEvent::UnknownFiles { .. } => "unrecognized_directories",
        LogEvent::OrphansFound { .. } => "orphans_found",
        LogEvent::ReplicaDeleteFailed { .. } => "replica_delete_failed",
        LogEvent::Maintenance(event) => maintenance::kind(event),
        LogEvent::Repair(event) => repair::kind(event),
        LogEvent::Tier(event) => tier::kind(event),
        LogEvent::UnsupportedVersion { .. } => "version_mismatch",
        LogEvent::RaftReplicaLost { .. } => "raft_replica_lost",
        LogEvent::MetadataStopped { .. } => "metadata_stopped",
        LogEvent::KafkaGroup { change, .. } => kafka_groups::kind(change),
        LogEvent::TransactionLost { .. } => "kafka_transaction_lost",
        LogEvent::ShareGroup { event, .. } => share_groups::kind(event),
        LogEvent::KafkaTransaction { change, .. } => kafka_transactions::kind(change),
        LogEvent::VnodeMoved { .. } => "vnode_moved",
        LogEvent::LeadershipTransfer { .. } => "leadership_transfer",
        LogEvent::RingGrowing { .. } => "ring_growing",
        LogEvent::ReshardRolledBack { .. } => "reshard_rolled_back",
        LogEvent::ReshardStalled { .. } => "reshard_stalled",
        LogEvent::Health(_) => "node_health",
        LogEvent::RegistrationConflict(_) => "registration_conflict",
        LogEvent::Store(event) => match event {
            store::LogEvent::StateLogDegraded => "state_log_degraded",
            store::LogEvent::StateLogLost => "state_log_lost",
            store::LogEvent::StateLogFailed { .. } => "state_log_failed",
            store::LogEvent::TornTail { .. } => "torn_tail",
            store::LogEvent::Quarantined { .. } => "replica_quarantined",
            store::LogEvent::Stopped { .. } => "replica_stopped",
            store::LogEvent::OpenFailed { .. } => "replica_open_failed",
            store::LogEvent::MetaUnreadable { .. } => "replica_meta_unreadable",
            store::LogEvent::ErasureFailed { .. } => "erasure_failed",
            store::LogEvent::IndexRebuilt { .. } => "index_rebuilt",
            store::LogEvent::MetaRecovered { .. } => "replica_meta_readable",
            store::LogEvent::MetaRewritten { .. } => "replica_meta_rewritten",
            store::LogEvent::MetaCorrected { .. } => "replica_meta_corrected",
            store::LogEvent::LeftoversRemoved { .. } => "partial_replicas_deleted",
        },
        LogEvent::RaftLog(event) => match event {
            raft_log::LogEvent::TornTail { .. } => "raft_torn_tail",
            raft_log::LogEvent::Damage { .. } => "raft_log_corrupt",
            raft_log::LogEvent::GroupDamaged { .. } => "raft_group_corrupt",
            raft_log::LogEvent::SnapshotCorrected { .. } => "raft_snapshot_corrected",
            raft_log::LogEvent::UnlistedGroupsPossible => "raft_groups_possibly_lost",
            raft_log::LogEvent::Failed { .. } => "raft_failed",
            raft_log::LogEvent::RemovalFailed { .. } => "raft_file_delete_failed",
            raft_log::LogEvent::PreallocationFailed { .. } => "raft_prealloc_failed",
        },
    }
}

/// The name of a data directory in logs.
pub(crate) fn volume(volume: Volume) -> &'static str {
    match volume {
        Volume::Log => "log",
        Volume::Raft => "raft",
    }
}
