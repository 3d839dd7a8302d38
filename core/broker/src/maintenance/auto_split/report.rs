//! Load reports from range primaries to the vnode leader.
//!
//! A range that becomes idle is reported once more. After that, it is not even visited, unless it could be merged:
//! only ranges known to be quiet are.

use std::time::Duration;

use metadata::vnode::RangeState;
use peer::Message;
use peer::message::load::Load;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Instant, NodeId, Position, RangeId, limits};

use super::decide::load_of;
use super::{AutoSplitter, is_enabled_for, is_from_auto_split};
use crate::api::action::Action;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::InternalEvent;
use crate::runtime::scan::{STEP_PAUSE, Scan};
use crate::runtime::tags::maintenance::MaintenanceTimer;
use crate::write::{Rate, Writer};

/// How long a report is used for decisions.
const REPORT_TTL: Duration = Duration::from_secs(30);
/// How long a report is kept in memory.
const EVICT_AFTER: Duration = Duration::from_secs(120);
/// Key samples are omitted below this load, in thousandths of the per-range limit.
const KEY_SAMPLES_LOAD_MIN: u64 = 100;

/// The report that this primary is collecting.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// The ranges that have advanced since their last quiet interval, and those that could be merged.
    watched: SortedSet<RangeId>,
    scan: Scan<RangeId>,
    /// The time between the start of the previous report and of this one.
    elapsed: Duration,
    by_recipient: SortedMap<NodeId, Vec<Load>>,
}

impl Report {
    pub(super) fn on_event(&mut self, meta: &Catalog, event: &InternalEvent) {
        let range = match *event {
            InternalEvent::RangeAdvanced(range) => range,
            InternalEvent::SegmentRegistered(segment) if may_merge(meta, segment.range) => segment.range,
            _ => return,
        };
        self.watched.insert(range);
    }
}

fn may_merge(meta: &Catalog, id: RangeId) -> bool {
    meta.state_for(id.topic).range(id).is_some_and(is_from_auto_split)
}

/// The latest report for a range.
#[derive(Debug)]
pub(super) struct ReportedLoad {
    pub(super) rate: Rate,
    pub(super) keys: Vec<Position>,
    pub(super) keyless: u16,
    at: Instant,
}

impl ReportedLoad {
    pub(super) fn is_fresh(&self, now: Instant) -> bool {
        now.since(self.at) < REPORT_TTL
    }
}

impl AutoSplitter {
    pub(super) fn evict_stale_loads(&mut self, now: Instant) {
        self.loads.retain(|_, load| now.since(load.at) < EVICT_AFTER);
    }

    /// Reports the load of this primary's ranges.
    pub(crate) fn report_loads(&mut self, ctx: &mut Context, writer: &mut Writer) {
        ctx.rt.after(ctx.rt.config.auto_split.report_interval, MaintenanceTimer::LoadReport);
        let is_first_step = self.report.scan.last().is_none();
        if is_first_step {
            self.report.elapsed = ctx.rt.now.since(std::mem::replace(&mut self.reported_at, ctx.rt.now));
        }
        if !collect_loads(ctx, writer, &mut self.report) {
            return ctx.rt.after(STEP_PAUSE, MaintenanceTimer::LoadReport);
        }
        for (to, mut loads) in std::mem::take(&mut self.report.by_recipient) {
            // Truncation then drops the quietest ranges, which is safe because unknown ranges are not merged.
            loads.shared_sort_by_key(|load| std::cmp::Reverse((load.records, load.bytes)));
            if to == ctx.rt.config.node {
                self.on_load_report(ctx, loads);
                continue;
            }
            for loads in loads.chunks(limits::LOADS_PER_MESSAGE_MAX).take(limits::LOADS_MESSAGES_MAX) {
                ctx.rt.out.push(Action::Send { to, message: Message::Loads(loads.to_vec()) });
            }
        }
    }

    /// Stores the reports for active ranges whose vnode this node leads.
    pub(crate) fn on_load_report(&mut self, ctx: &Context, loads: Vec<Load>) {
        let at = ctx.rt.now;
        for Load { range, records, bytes, keyless, keys } in loads {
            let meta = &ctx.meta;
            let leads = meta.owner_of(range.topic).is_some_and(|vnode| ctx.raft.leads(vnode));
            let state = meta.state_for(range.topic).range(range).map(|range| range.state);
            if leads && state == Some(RangeState::Active) {
                let rate = Rate { records, bytes };
                self.loads.insert(range, ReportedLoad { rate, keys, keyless, at });
            }
        }
    }
}

/// Adds the loads of the next ranges. Returns whether the report is complete.
fn collect_loads(ctx: &Context, writer: &mut Writer, report: &mut Report) -> bool {
    let meta = &ctx.meta;
    let config = &ctx.rt.config.auto_split;
    let watched = &mut report.watched;
    let (ids, is_finished) =
        report.scan.next_keys(ctx.rt.config.scan_batch_max, |rest| watched.range(rest).copied());
    for id in ids {
        let Some(meter) = writer.open_meter_mut(id) else {
            if !may_merge(meta, id) {
                watched.remove(&id);
            }
            continue;
        };
        let before = std::mem::take(&mut meter.rate);
        let rate = meter.finish_interval(report.elapsed);
        let is_quiet = before == Rate::default() && rate == before;
        if is_quiet && !may_merge(meta, id) {
            watched.remove(&id);
            continue;
        }
        if !is_enabled_for(&ctx.meta, id.topic) {
            continue;
        }
        let Some(vnode) = meta.owner_of(id.topic) else { continue };
        let include_keys = load_of(config, rate) >= KEY_SAMPLES_LOAD_MIN;
        let load = Load {
            range: id,
            records: rate.records,
            bytes: rate.bytes,
            keyless: meter.keyless(),
            keys: if include_keys { meter.keys() } else { Vec::new() },
        };
        // A non-member does not learn of elections, and a report has no reply that could correct it.
        let recipients = if ctx.raft.hosts_group(vnode) {
            Vec::from_iter(ctx.raft.leader(vnode))
        } else {
            meta.placement(vnode).to_vec()
        };
        recipients.into_iter().for_each(|to| report.by_recipient.entry(to).or_default().push(load.clone()));
    }
    is_finished
}
