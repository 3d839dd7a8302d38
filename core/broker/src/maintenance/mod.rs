//! Background tasks: failover and repair, retention, compaction, orphan collection, scrubbing and automatic
//! split/merge.
//!
//! Each task derives its work from the metadata, so none needs state of its own after a restart.

mod auto_split;
mod byte_budgets;
mod closer;
pub(crate) mod compaction;
mod compaction_preview;
mod consumed;
mod expiry_preview;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod fold_tests;
mod minimum_size;
mod orphan_gc;
mod range_removal;
pub(crate) mod repair;
mod retention;
mod scrub;
mod trash;

use peer::message::load::Load;
use storage::store::Reply;
use types::TopicId;

pub(crate) use self::closer::confirm_closed;
use self::compaction::Input;
use crate::context::Context;
use crate::read::Reader;
use crate::replica::Source;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::maintenance::{MaintenanceIo, MaintenanceProposal, MaintenanceTimer};
use crate::runtime::{InternalEvent, ReplicaResponse, VnodeResult};
use crate::write::Writer;

pub use auto_split::HeldSplit;
pub(crate) use auto_split::{SplitStatus, auto_split_status};
pub(crate) use compaction_preview::{Hastened, preview_compaction};
pub(crate) use expiry_preview::{preview_expiry, preview_loss};
pub(crate) use orphan_gc::check_stale_metadata;
pub(crate) use repair::witness::ask_if_witness;
pub(crate) use repair::{SealProgress, quarantine_replica};

/// The lower owners that maintenance calls.
pub(crate) struct Deps<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) writer: &'a mut Writer,
    pub(crate) reader: &'a mut Reader,
}

/// Passes each event and result to its task.
#[derive(Debug, Default)]
pub(crate) struct Maintenance {
    repair: repair::Repair,
    closer: closer::Closer,
    trash: trash::Trash,
    compactor: compaction::Compactor,
    retention: retention::Retention,
    range_removal: range_removal::RangeRemoval,
    orphans: orphan_gc::OrphanGc,
    scrubber: scrub::Scrubber,
    auto_split: auto_split::AutoSplitter,
    #[cfg(test)]
    pub(crate) scan_visits: usize,
}

impl Maintenance {
    pub(crate) fn repair(&self) -> &repair::Repair {
        &self.repair
    }

    pub(crate) fn repair_mut(&mut self) -> &mut repair::Repair {
        &mut self.repair
    }

    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn retention(&self) -> &retention::Retention {
        &self.retention
    }

    pub(crate) fn closer(&self) -> &closer::Closer {
        &self.closer
    }

    pub(crate) fn closer_mut(&mut self) -> &mut closer::Closer {
        &mut self.closer
    }

    pub(crate) fn trash(&self) -> &trash::Trash {
        &self.trash
    }

    pub(crate) fn trash_mut(&mut self) -> &mut trash::Trash {
        &mut self.trash
    }

    pub(crate) fn compactor(&self) -> &compaction::Compactor {
        &self.compactor
    }

    pub(crate) fn held_splits(&self, ctx: &Context) -> Vec<HeldSplit> {
        self.auto_split.held_splits(ctx)
    }

    pub(crate) fn orphans(&self) -> &orphan_gc::OrphanGc {
        &self.orphans
    }

    pub(crate) fn scrubber(&self) -> &scrub::Scrubber {
        &self.scrubber
    }

    #[cfg(test)]
    pub(crate) fn scrubber_mut(&mut self) -> &mut scrub::Scrubber {
        &mut self.scrubber
    }

    pub(crate) fn on_event(&mut self, Deps { ctx, writer, .. }: &mut Deps<'_>, event: &InternalEvent) {
        self.repair.on_event(ctx, writer, event);
        if let InternalEvent::ClusterChanged = event {
            self.retention.on_cluster_changed(ctx);
        }
        self.closer.on_event(ctx, event);
        self.trash.on_event(ctx, event);
        self.compactor.on_event(ctx, event);
        self.auto_split.on_event(&ctx.meta, event);
        match event {
            InternalEvent::Serving => {
                // Delay the first sweep, because the wall clock may be wrong right after boot.
                ctx.rt.after(ctx.rt.config.retention.interval, MaintenanceTimer::RetentionSweep);
                ctx.rt.after(ctx.rt.config.compaction.interval, MaintenanceTimer::CompactionScan);
                self.orphans.start(ctx);
                scrub::Scrubber::schedule_pass(ctx);
                self.scrubber.verify_next(ctx);
                self.auto_split.start(ctx);
            }
            InternalEvent::TopicDeleted { topic, segments, .. } => {
                self.retention.forget_topic(*topic);
                self.auto_split.forget_topic(*topic);
                self.orphans.on_topic_deleted(ctx, *topic, segments.clone());
            }
            InternalEvent::SplitChecked { topic, is_safe } => {
                self.auto_split.on_split_checked(ctx, *topic, *is_safe)
            }
            InternalEvent::SegmentDeleted(segment) => self.orphans.on_segment_deleted(ctx, *segment),
            InternalEvent::CompactionPaused(topic) => {
                ctx.rt.compaction_pauses.insert(*topic, ctx.rt.now.plus(wire::backup::COMPACTION_PAUSE));
            }
            InternalEvent::SegmentsReplaced(old) => {
                old.iter().for_each(|segment| self.orphans.on_segment_deleted(ctx, *segment));
            }
            InternalEvent::TopicLoaded(topic) => self.orphans.on_topic_loaded(ctx, *topic),
            InternalEvent::ReplicaUnused(segment) => self.orphans.remove_replica(ctx, *segment),
            InternalEvent::ReplicaDeleted => self.scrubber.prune_findings(ctx),
            InternalEvent::ReadFailed(segment) => self.scrubber.prioritize(ctx, *segment),
            InternalEvent::VerificationPassed(segment, records, bytes) => {
                self.scrubber.on_found_intact(ctx, *segment, (*records, *bytes));
            }
            _ => {}
        }
    }

    pub(crate) fn on_timer(&mut self, Deps { ctx, writer, .. }: &mut Deps<'_>, timer: MaintenanceTimer) {
        #[cfg(test)]
        let visits_before = crate::runtime::scan::visits::total();
        match timer {
            MaintenanceTimer::RetentionSweep => {
                self.range_removal.start_pass(ctx);
                self.retention.start_sweep(ctx);
            }
            MaintenanceTimer::RangeRemoval => self.range_removal.step(ctx),
            MaintenanceTimer::RetentionStep => self.retention.step(ctx),
            MaintenanceTimer::CompactionScan => self.compactor.scan(ctx),
            MaintenanceTimer::CompactionStep(pass) => self.compactor.advance(ctx, pass, Input::Timer),
            MaintenanceTimer::ScrubPass => self.scrubber.start_pass(ctx),
            MaintenanceTimer::ScrubRead => self.scrubber.verify_next(ctx),
            MaintenanceTimer::OrphanScan => self.orphans.step(ctx),
            MaintenanceTimer::DeletedTopics => self.orphans.step_deleted_topics(ctx),
            MaintenanceTimer::RetryRemovals => self.orphans.start_removals(ctx),
            MaintenanceTimer::Repair(timer) => self.repair.on_timer(ctx, writer, &self.scrubber, timer),
            MaintenanceTimer::Trash => self.trash.step(ctx),
            MaintenanceTimer::Close(topic) => self.closer.step(ctx, topic),
            MaintenanceTimer::LoadReport => self.auto_split.report_loads(ctx, writer),
            MaintenanceTimer::AutoSplitScan => self.auto_split.step(ctx),
        }
        #[cfg(test)]
        {
            self.scan_visits += crate::runtime::scan::visits::total() - visits_before;
        }
    }

    pub(crate) fn on_replica(
        &mut self,
        deps: &mut Deps<'_>,
        source: Source,
        tag: MaintenanceIo,
        response: ReplicaResponse,
    ) {
        use MaintenanceIo::{Compaction, Quarantine, Remove, Repair, Scrub};
        use ReplicaResponse::Store;
        match (tag, response) {
            (Compaction(pass), response) => {
                self.compactor.advance(deps.ctx, pass, Input::Replica(source, response))
            }
            (Repair(tag), response) => self.repair.on_replica(deps, source, tag, response),
            (Scrub(id), Store(Reply::Verified(report))) => {
                self.scrubber.on_verified(deps.ctx, id, Ok(report))
            }
            (Scrub(id), Store(Reply::Failed(error))) => self.scrubber.on_verified(deps.ctx, id, Err(error)),
            (Remove(id), Store(Reply::Deleted)) => {
                self.scrubber.forget(id);
                self.orphans.on_removed(deps.ctx, id, Ok(()));
            }
            (Remove(id), Store(Reply::Failed(error))) => self.orphans.on_removed(deps.ctx, id, Err(error)),
            (Scrub(_) | Remove(_), reply) => unreachable!("unexpected store reply for {tag:?}: {reply:?}"),
            // The replica now records the damage itself.
            (Quarantine(id), Store(Reply::Quarantined)) => self.scrubber.forget(id),
            (Quarantine(_), _) => {}
        }
    }

    pub(crate) fn on_proposal(&mut self, deps: &mut Deps<'_>, tag: MaintenanceProposal, result: VnodeResult) {
        let Deps { ctx, writer, .. } = deps;
        match tag {
            MaintenanceProposal::Expire(id) => self.retention.on_expired(ctx, id, result),
            MaintenanceProposal::Compaction(pass) => {
                self.compactor.advance(ctx, pass, Input::Proposal(result))
            }
            MaintenanceProposal::DeleteTopic(topic) => self.closer.on_proposal(ctx, topic, result),
            MaintenanceProposal::Purge(topic) => self.trash.on_proposal(ctx, topic, result.is_ok()),
            MaintenanceProposal::Testimony(segment, end) => {
                if result.is_ok() {
                    repair::witness::on_testified(ctx, segment, end);
                }
            }
            MaintenanceProposal::Lags(topic) => self.repair.on_lags_result(ctx, topic, &result),
            MaintenanceProposal::FailoverSeal(id) => self.repair.on_seal_result(ctx, writer, id),
            MaintenanceProposal::SetReplicas(id) => {
                self.repair.on_replica_set_result(ctx, id, result.is_ok())
            }
            MaintenanceProposal::Upkeep(topic) => self.repair.upkeep.on_result(ctx, topic, &result),
            MaintenanceProposal::RemoveRanges(topic) => {
                self.range_removal.on_result(ctx, topic.filter(|_| result.is_ok()))
            }
            MaintenanceProposal::Split(range) => self.auto_split.on_split_result(ctx, range, result),
            MaintenanceProposal::Merge(ranges) => self.auto_split.on_merge_result(ctx, ranges, result),
        }
    }

    pub(crate) fn on_barrier(&mut self, ctx: &mut Context, tag: Barrier, confirmed: bool) {
        match tag {
            Barrier::Retention => self.retention.on_barrier(ctx, confirmed),
            Barrier::OrphanGc => self.orphans.on_barrier(ctx, confirmed),
            _ => unreachable!("{tag:?} belongs to another owner"),
        }
    }

    pub(crate) fn on_computed(
        &mut self,
        ctx: &mut Context,
        pass: u64,
        work: std::sync::Arc<dyn std::any::Any + Send + Sync>,
    ) {
        self.compactor.advance(ctx, pass, Input::Computed(work));
    }

    pub(crate) fn on_load_report(&mut self, ctx: &Context, loads: Vec<Load>) {
        self.auto_split.on_load_report(ctx, loads);
    }
}

/// Whether this node is the fully caught-up leader of the topic's vnode.
fn is_led(ctx: &Context, topic: TopicId) -> bool {
    ctx.meta.owner_of(topic).is_some_and(|vnode| ctx.raft.is_ready_leader(vnode))
}
