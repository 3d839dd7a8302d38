//! Predicts what compaction would remove of one topic after a change of its settings.
//!
//! Which records are superseded is known only by reading them. But each uncompacted record supersedes at most one
//! other, so their number is an upper bound.

use std::time::Duration;

use metadata::vnode::{Segment, Vnode};
use types::settings::{
    COMPACTION_LAG_MS_MAX, COMPACTION_LAG_MS_MIN, DELETE_RETENTION_MS, DIRTY_RATIO_MIN, Layers,
    SEGMENT_BYTES, SEGMENT_MS,
};
use types::{Offset, TopicId, WallTime};

use super::expiry_preview::{ActiveSizes, Loss};
use crate::context::Context;

/// How a change of settings makes compaction remove records sooner. The default is that it does not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hastened {
    /// A range becomes due for a pass if it has an uncompacted record of this age.
    due_age_ms: Option<u64>,
    /// That pass spares the younger records.
    spared_age_ms: u64,
    /// The lowered lifetime of tombstones.
    tombstone_ms: Option<u64>,
}

/// What compaction would remove sooner.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Compacted {
    /// An upper bound on the records that later ones supersede. It has no bytes.
    pub(crate) superseded: Loss,
    /// Whether a tombstone may be beyond its lowered lifetime.
    pub(crate) expires_tombstones: bool,
}

impl Hastened {
    pub(crate) fn between(before: &Layers<'_>, after: &Layers<'_>) -> Self {
        if !after.own.is_compacted() {
            return Self::default();
        }
        if !before.own.is_compacted() {
            return Self { due_age_ms: Some(0), ..Self::default() };
        }
        let number = |layers: &Layers<'_>, name: &str| layers.parse::<u64>(name).value.unwrap_or(u64::MAX);
        let lowered = |name: &str| Some(number(after, name)).filter(|new| *new < number(before, name));
        let ratio = |layers: &Layers<'_>| layers.parse::<f64>(DIRTY_RATIO_MIN).value;
        let spared_age_ms = number(after, COMPACTION_LAG_MS_MIN);
        // Only sealed segments are compacted, so whatever seals one sooner counts too.
        let is_due_at_any_age = ratio(after) < ratio(before) || lowered(SEGMENT_BYTES).is_some();
        let ages = [COMPACTION_LAG_MS_MIN, COMPACTION_LAG_MS_MAX, SEGMENT_MS].into_iter().filter_map(lowered);
        let due_age_ms = ages.chain(is_due_at_any_age.then_some(0)).min().map(|age| age.max(spared_age_ms));
        let tombstone_ms = lowered(DELETE_RETENTION_MS);
        match due_age_ms {
            Some(_) => Self { due_age_ms, spared_age_ms, tombstone_ms },
            None => Self { tombstone_ms, ..Self::default() },
        }
    }
}

/// What `hastened` lets go after the time `ahead`. An active or folded segment has the age of its first record.
pub(crate) fn preview_compaction(
    ctx: &Context,
    vnode: &Vnode,
    topic: TopicId,
    hastened: Hastened,
    active: &ActiveSizes,
    ahead: Duration,
) -> Compacted {
    let ahead_ms = ahead.as_millis().try_into().unwrap_or(u64::MAX);
    let age_ms = |at: WallTime| ctx.rt.wall.0.saturating_add(ahead_ms).saturating_sub(at.0);
    let mut compacted = Compacted::default();
    for (id, range) in vnode.ranges_of(topic) {
        let state = range.compaction();
        // `None` for an active segment whose primary has not told its end.
        let uncompacted = |row: &Segment| {
            let end = row.end().or_else(|| active.get(&id.seq.0).map(|(end, _)| Offset(*end)))?;
            Some(end.0.saturating_sub(row.start.max(state.clean).0))
        };
        let rows = vnode.segments_of(id).map(|(_, row)| row);
        let dirty = Vec::from_iter(rows.filter(|row| uncompacted(row) != Some(0)));
        if let Some(lifetime_ms) = hastened.tombstone_ms {
            let mut kept = state.tombstones.iter().filter(|(end, _)| *end > state.expired);
            compacted.expires_tombstones |= kept.any(|(_, at)| age_ms(*at) >= lifetime_ms)
                || (!dirty.is_empty() && lifetime_ms <= ahead_ms);
        }
        let oldest_ms = dirty.first().map(|row| age_ms(row.opened_at));
        if hastened.due_age_ms.is_none_or(|due_ms| oldest_ms < Some(due_ms)) {
            continue;
        }
        for row in dirty {
            let at = row.sealed_at().filter(|_| !row.is_folded()).unwrap_or(row.opened_at);
            if age_ms(at) < hastened.spared_age_ms {
                break;
            }
            let records = uncompacted(row);
            compacted.superseded.records = compacted.superseded.records.saturating_add(records.unwrap_or(0));
            compacted.superseded.may_be_more |= records.is_none();
        }
    }
    compacted
}
