//! Counts what clients have had this node append and serve since the balancer last took the counts.
//!
//! Only a range with traffic has an entry. Repairs, tiering and compaction pass neither entry point.

use placement::plan::RangeLoad;
use types::collections::SortedMap;
use types::{Codec, RangeId};

/// What a batch costs beside its bytes. Handling a request takes about as long as copying this many.
const REQUEST_BYTES: u64 = 1024;
/// Further ranges count as [`Traffic::immovable`] until the counts are taken. The busiest are seldom among them.
const RANGES_MAX: usize = 32_768;

#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// Of the ranges that this node leads.
    pub(crate) ranges: SortedMap<RangeId, Flow>,
    /// What this node has served of other ranges.
    pub(crate) led_by_others: SortedMap<RangeId, Flow>,
    /// What would stay on this node whichever ranges it led.
    pub(crate) immovable: Flow,
}

/// Bytes, or bytes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub(crate) struct Flow {
    /// Every replica of the range has this work.
    pub(crate) appended: u64,
    /// Only the primary has this. It includes the cost of all requests.
    pub(crate) served: u64,
}

impl Traffic {
    pub(crate) fn on_appended(&mut self, range: RangeId, bytes: usize) {
        let flow = self.flow_of(range, true);
        flow.appended = flow.appended.saturating_add(bytes as u64);
        flow.served = flow.served.saturating_add(REQUEST_BYTES);
    }

    pub(crate) fn on_served(&mut self, range: RangeId, is_primary: bool, bytes: usize) {
        let flow = self.flow_of(range, is_primary);
        flow.served = flow.served.saturating_add(bytes as u64 + REQUEST_BYTES);
    }

    fn flow_of(&mut self, range: RangeId, is_primary: bool) -> &mut Flow {
        let flows = if is_primary { &mut self.ranges } else { &mut self.led_by_others };
        if flows.len() >= RANGES_MAX && !flows.contains_key(&range) {
            return &mut self.immovable;
        }
        flows.entry(range).or_default()
    }
}

impl From<Flow> for RangeLoad {
    fn from(Flow { appended, served }: Flow) -> Self {
        Self { appended, served }
    }
}

impl Flow {
    pub(crate) fn total(self) -> u64 {
        self.appended.saturating_add(self.served)
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// Multiplies by a fraction, and rounds down.
    pub(crate) fn scaled(self, numerator: u64, denominator: u64) -> Self {
        let scale = |value: u64| {
            let scaled = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
            u64::try_from(scaled).unwrap_or(u64::MAX)
        };
        Self { appended: scale(self.appended), served: scale(self.served) }
    }

    pub(crate) fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            appended: operation(self.appended, other.appended),
            served: operation(self.served, other.served),
        }
    }
}
