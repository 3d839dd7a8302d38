//! Load reports from range primaries to the vnode leader.
//!
//! A range that becomes idle is reported once more. It keeps being reported while its topic has other ranges,
//! because only ranges known to be quiet are merged.

use std::collections::BTreeMap;
use std::time::Duration;

use metadata::vnode::RangeState;
use peer::Message;
use peer::message::load::Load;
use types::record::RecordScanner;
use types::{Instant, NodeId, Position, RangeId, RangeSeq, limits};

use super::decide::load_of;
use super::meter::Rate;
use super::{AutoSplitter, is_enabled_for};
use crate::api::action::Action;
use crate::node::Node;
use crate::write::range_writer::WriterState;

/// How long a report is used for decisions.
const REPORT_TTL: Duration = Duration::from_secs(30);
/// How long a report is kept in memory.
const EVICT_AFTER: Duration = Duration::from_secs(120);
/// Key samples are omitted below this load, in thousandths of the per-range limit.
const KEY_SAMPLES_LOAD_MIN: u64 = 100;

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
}

impl Node {
    /// Samples the key of the record at `index` in a batch.
    pub(crate) fn sample_record_key(&mut self, id: RangeId, index: usize, records: &[u8]) {
        let Some(topic) = self.ctx.meta.state_for(id.topic).topic(id.topic) else { return };
        let Some(Ok(record)) = RecordScanner::new(records).nth(index) else { return };
        let position = record.key.map(|key| topic.keyspace.position(topic.key_hash, key));
        if let Some(range) = self.ranges.get_mut(&id) {
            range.meter.record_sample(position);
        }
    }

    /// Reports the load of this primary's ranges, if a report is due.
    pub(super) fn report_loads(&mut self) {
        let (now, every) = (self.ctx.now, self.ctx.config.auto_split.report_interval);
        let (next, last) = *self.auto_split.report.get_or_insert((now.plus(every), now));
        if next > now {
            return;
        }
        self.auto_split.report = Some((now.plus(every), now));
        for (leader, loads) in self.loads_since(last) {
            if leader == self.ctx.config.node {
                self.on_load_report(loads);
                continue;
            }
            for loads in loads.chunks(limits::LOADS_PER_MESSAGE_MAX).take(limits::LOADS_MESSAGES_MAX) {
                self.ctx.out.push(Action::Send { to: leader, message: Message::Loads(loads.to_vec()) });
            }
        }
    }

    /// Range loads grouped by vnode leader, highest first.
    fn loads_since(&mut self, last: Instant) -> BTreeMap<NodeId, Vec<Load>> {
        let (meta, config) = (&self.ctx.meta, &self.ctx.config.auto_split);
        let elapsed = self.ctx.now.since(last);
        let mut loads: BTreeMap<NodeId, Vec<Load>> = BTreeMap::new();
        for (id, range) in &mut self.ranges {
            let WriterState::Open(_) = range.state else { continue };
            let before = std::mem::take(&mut range.meter.rate);
            let rate = range.meter.finish_interval(elapsed);
            let is_quiet = before == Rate::default() && rate == before;
            // An active root range has no sibling, so the metadata lookup can be skipped.
            if is_quiet
                && (id.seq == RangeSeq(0)
                    || meta.state_for(id.topic).active_ranges_of(id.topic).nth(1).is_none())
            {
                continue;
            }
            let entry = meta.state_for(id.topic).topic(id.topic);
            if !entry.is_some_and(|entry| is_enabled_for(meta.cluster(), config, entry)) {
                continue;
            }
            let Some(leader) = meta.owner_of(id.topic).and_then(|vnode| meta.leader(vnode)) else { continue };
            let include_keys = load_of(config, rate) >= KEY_SAMPLES_LOAD_MIN;
            loads.entry(leader).or_default().push(Load {
                range: *id,
                records: rate.records,
                bytes: rate.bytes,
                keyless: range.meter.keyless(),
                keys: if include_keys { range.meter.keys() } else { Vec::new() },
            });
        }
        for loads in loads.values_mut() {
            // Truncation then drops the quietest ranges, which is safe because unknown ranges are not merged.
            loads.sort_by_key(|load| std::cmp::Reverse((load.records, load.bytes)));
        }
        loads
    }

    /// Stores the reports for active ranges whose vnode this node leads.
    pub(crate) fn on_load_report(&mut self, loads: Vec<Load>) {
        let at = self.ctx.now;
        for Load { range, records, bytes, keyless, keys } in loads {
            let meta = &self.ctx.meta;
            let leads = meta.owner_of(range.topic).is_some_and(|vnode| meta.leads(vnode));
            let state = meta.state_for(range.topic).range(range).map(|range| range.state);
            if leads && state == Some(RangeState::Active) {
                let rate = Rate { records, bytes };
                self.auto_split.loads.insert(range, ReportedLoad { rate, keys, keyless, at });
            }
        }
    }
}
