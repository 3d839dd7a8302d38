//! Updates the model from the node's log events, and checks that an injected fault explains each logged
//! error.

use broker::LogEvent;
use broker::api::maintenance_config;
use broker::test_hooks::TestHooks;
use storage::disk::ErrorKind;
use storage::store;
use types::{RangeId, SegmentId};

use super::audit::AuditTrigger;
use super::workload::Op;
use super::workload::create_topic;
use super::workload::seal_delete::{self, TopicOp};
use super::world::World;
use crate::invariants::{Violation, ensure};

impl World {
    /// Compares a group's assignment in `generation` with the one before.
    fn check_stickiness(
        &mut self,
        topic: usize,
        group: &bytes::Bytes,
        generation: u64,
    ) -> Result<(), Violation> {
        let (Some(process), Ok(name)) = (&self.machine.process, types::GroupName::new(group)) else {
            return Ok(());
        };
        let topic = &mut self.model.topics[topic];
        topic.group(group).members.is_handing_over = process.node.is_handing_over(topic.id, name.clone());
        let (current, shares) = process.node.group_assignment(topic.id, name);
        crate::invariants::delivery::balanced(&shares)?;
        let after = (current == generation).then_some(shares);
        let known = &mut topic.group(group).members.shares;
        match (std::mem::replace(known, after), known) {
            (Some(before), Some(after)) => crate::invariants::delivery::sticky(&before, after),
            _ => Ok(()),
        }
    }

    pub(super) fn on_log_event(&mut self, log_event: &LogEvent) -> Result<(), Violation> {
        self.clock.log(|| format!("   {log_event:?}"));
        match log_event {
            LogEvent::TopicCreated { topic, range } => {
                create_topic::on_log_event(self, topic, range.topic)?;
                self.started_ops.topics.insert(range.topic);
                self.schedule_audit();
            }
            LogEvent::TopicDeleting { topic } => {
                seal_delete::on_deleting(self, topic)?;
                self.schedule_audit();
            }
            LogEvent::TopicSealed { topic } => {
                seal_delete::on_log_event(self, topic, TopicOp::Seal)?;
                self.schedule_audit();
            }
            LogEvent::TopicDeleted { topic, .. } => {
                seal_delete::on_log_event(self, topic, TopicOp::Delete)?;
                self.schedule_audit();
            }
            LogEvent::RangeReplaced { range } => {
                self.started_ops.replaced.insert(*range);
                let is_handover = self.model.segments.active(*range).is_some();
                self.sometimes_crash_if(17, |_| is_handover);
                self.schedule_audit();
            }
            LogEvent::GroupRebalanced { topic, group, generation, members } => {
                let Some(name) = self.model.index_of(topic.as_bytes()) else { return Ok(()) };
                if let Some(index) = self.model.names[name].current {
                    self.model.on_assignment(index, group, *generation, *members);
                    self.reassign_fetches(index, group);
                    self.check_stickiness(index, group, *generation)?;
                } else {
                    // Members that were waiting for the topic get an assignment before its creation is
                    // reported.
                    self.model.names[name].early_assignments.push((group.clone(), *generation, *members));
                }
            }
            LogEvent::SegmentOpened { segment, base, .. } => {
                let ancestors = self.ancestors(segment.range);
                self.model.segments.on_opened(*segment, *base, &ancestors)?;
            }
            LogEvent::SegmentSealed { segment, end, .. } => self.model.segments.on_sealed(*segment, *end)?,
            LogEvent::MetadataStopped { detail } => {
                ensure(self.fault_schedule.faulty[1], "INV-27", || {
                    format!("the metadata log stopped without an injected fault: {detail}")
                })?;
                if let Some(process) = &mut self.machine.process {
                    process.state.metadata_stopped = true;
                }
            }
            LogEvent::RegistrationConflict(mismatch) => {
                return Err(Violation::new(
                    "INV-50",
                    format!("a single node disagrees with its own node list: {mismatch:?}"),
                ));
            }
            LogEvent::OffsetsExpired { .. } | LogEvent::ReshardStalled { .. } => {}
            LogEvent::VnodeMoved { .. }
            | LogEvent::LeadershipTransfer { .. }
            | LogEvent::RingGrowing { .. }
            | LogEvent::ReshardRolledBack { .. } => {}
            LogEvent::TopicTrashed { .. }
            | LogEvent::TopicUndeleted { .. }
            | LogEvent::TrashPurged { .. }
            | LogEvent::TableFull { .. }
            | LogEvent::Tier(_) => {
                unreachable!("this world has neither a trash nor a location")
            }
            LogEvent::SettingOverridden(_)
            | LogEvent::SettingAgreed { .. }
            | LogEvent::LogLevelChanged(_) => {
                return Err(Violation::new("INV-50", "a single node does not use its own settings"));
            }
            LogEvent::RaftReplicaLost { group } => {
                return Err(Violation::new("INV-27", format!("the only Raft replica of {group} was lost")));
            }
            // This world injects no corruption, but a `copy.meta` that was unreadable at startup counts as
            // damaged until the next boot.
            LogEvent::RangeStopped { range, detail } => {
                ensure(self.fault_schedule.faulty[0], "INV-22", || {
                    format!("{range} stopped without an injected fault: {detail}")
                })?;
                self.mark_out_of_service();
            }
            LogEvent::RecordsLost { segment, end, resumes_at } => {
                ensure(false, "INV-22", || {
                    format!("{segment} lost offsets {end} to {resumes_at} without injected corruption")
                })?;
            }
            LogEvent::SegmentStuck { segment, detail } => self.check_stuck_segment(*segment, detail)?,
            LogEvent::Store(store::LogEvent::MetaUnreadable { segment, detail }) => {
                ensure(self.fault_schedule.faulty[0], "INV-27", || {
                    format!("{segment} is unreadable without an injected fault: {detail}")
                })?;
                self.mark_out_of_service();
            }
            LogEvent::ReadFailed { segment, offset, detail } => {
                // A read may fail if it races with the deletion of its topic.
                let topic = self.model.by_id(segment.range.topic);
                let is_deleted = topic.is_none_or(|topic| {
                    self.model.topics[topic].deleted || self.is_in_flight(topic, TopicOp::Delete)
                });
                ensure(is_deleted || self.fault_schedule.faulty[0], "INV-27", || {
                    format!("reading {segment} at {offset} failed without an injected fault: {detail}")
                })?;
            }
            LogEvent::SeedFailed { detail } => {
                ensure(self.fault_schedule.faulty[1], "INV-27", || {
                    format!("seeding users failed without an injected fault: {detail}")
                })?;
                self.logins.seed_failed = true;
            }
            // This world has no upgrades, Kafka clients or stream consumers, and a single node never withdraws.
            LogEvent::UnsupportedVersion { .. }
            | LogEvent::Health(_)
            | LogEvent::KafkaGroup { .. }
            | LogEvent::KafkaTransaction { .. }
            | LogEvent::ShareGroup { .. }
            | LogEvent::TransactionLost { .. }
            | LogEvent::MemberInTrouble { .. }
            | LogEvent::TopicFixed { .. }
            | LogEvent::ElasticTopicRefused { .. } => {
                return Err(Violation::new("P-37", format!("unexpected log event: {log_event:?}")));
            }
            LogEvent::ReplicaDeleteFailed { segment, detail } => {
                let is_expected = self.fault_schedule.has_faults() || self.config.store.queue_max < 100;
                ensure(is_expected, "P-37", || {
                    format!("removing {segment} failed without an injected fault: {detail}")
                })?;
                // After a failed directory fsync, only the next boot can finish the removal.
                if detail.contains(&ErrorKind::Poisoned.to_string()) {
                    self.mark_out_of_service();
                }
            }
            LogEvent::OrphansFound { replicas, .. } => self.summary.orphans += *replicas as u64,
            LogEvent::Maintenance(maintenance_config::LogEvent::ReplicaDamaged {
                segment, detail, ..
            }) => {
                ensure(self.fault_schedule.faulty[0], "INV-27", || {
                    format!("{segment} is reported damaged without an injected fault: {detail}")
                })?;
            }
            LogEvent::AccountLocked { .. }
            | LogEvent::UserProvisioned { .. }
            | LogEvent::SegmentMissing { .. }
            | LogEvent::Store(_)
            | LogEvent::RaftLog(_)
            | LogEvent::Maintenance(_)
            | LogEvent::Repair(_)
            | LogEvent::UnknownFiles { .. } => {}
        }
        Ok(())
    }

    fn schedule_audit(&mut self) {
        self.audit.trigger = self.audit.trigger.or(Some(AuditTrigger::Change));
    }

    fn check_stuck_segment(&mut self, segment: SegmentId, detail: &str) -> Result<(), Violation> {
        let is_blocked = self.fault_schedule.blocked_range == Some(segment.range);
        let is_expected = is_blocked || self.fault_schedule.has_faults() || self.config.store.queue_max < 100;
        ensure(is_expected, "INV-27", || format!("{segment} is stuck without an injected fault: {detail}"))?;
        if detail.contains(&ErrorKind::Poisoned.to_string()) {
            self.mark_out_of_service();
        }
        Ok(())
    }

    fn mark_out_of_service(&mut self) {
        if let Some(process) = &mut self.machine.process {
            process.state.out_of_service = true;
        }
    }

    /// Returns the ranges that previously held this range's keys.
    fn ancestors(&self, id: RangeId) -> Vec<RangeId> {
        let Some(topic) = self.model.by_id(id.topic) else { return Vec::new() };
        let topic = &self.model.topics[topic];
        topic.ranges.ancestors(id.seq.0).into_iter().map(|number| topic.range_id(number)).collect()
    }

    /// After a rebalance, pending member fetches may restart from the group's committed position.
    fn reassign_fetches(&mut self, index: usize, group: &bytes::Bytes) {
        let committed = self.model.topics[index].possible_position(group);
        for call in self.in_flight.values() {
            let call = &mut self.calls[*call];
            if call.name == Some(self.model.topics[index].name)
                && let Op::Fetch(fetch) = &mut call.op
                && fetch.member.is_some()
                && fetch.group.as_ref() == Some(group)
            {
                fetch.allow_start_at(call.topic, index, &committed);
            }
        }
    }
}
