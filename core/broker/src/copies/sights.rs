//! A copy is removed only for a node that has seen it as it is.
//!
//! A leader decides that a copy may go, and stands still before it says so. The next one takes that very copy into the
//! set again, and lets another go for it. The first one's word must count for nothing when it arrives. No epoch can say
//! that, since a copy that is made anew forgets its own; so this works like load-linked and store-conditional:
//!
//! - whoever inspects or fences a copy has seen it, and a healer does so before it decides;
//! - whoever fences a copy or reads it through may rely on it from then on, and nobody else has seen that.
//!
//! Forgetting is safe, by a restart too: the removal is refused, and asked for again after another look.

use std::collections::{BTreeMap, BTreeSet};

use storage::store::Request;
use types::{NodeId, SegmentId, limits};

/// Who has seen which of the copies here.
#[derive(Debug, Default)]
pub(super) struct Sights {
    recent: BTreeMap<SegmentId, BTreeSet<NodeId>>,
    /// Forgotten when `recent` is full the next time.
    earlier: BTreeMap<SegmentId, BTreeSet<NodeId>>,
}

impl Sights {
    /// Takes note of what a node, this one or another, asks of a copy here. `false` for a removal that must not be.
    pub(super) fn admits(&mut self, node: NodeId, request: &Request) -> bool {
        match request {
            Request::Inspect { segment } => self.of(*segment).extend([node]),
            Request::Fence { segment, .. } => *self.of(*segment) = BTreeSet::from([node]),
            Request::Verify { segment } => self.of(*segment).retain(|other| *other == node),
            Request::Delete { segment } => return self.of(*segment).contains(&node),
            Request::Create { .. }
            | Request::Append { .. }
            | Request::Read { .. }
            | Request::SeekTime { .. }
            | Request::Seal { .. }
            | Request::Latch { .. }
            | Request::Rebuilt { .. } => {}
        }
        true
    }

    fn of(&mut self, segment: SegmentId) -> &mut BTreeSet<NodeId> {
        if self.recent.len() >= limits::COPY_SIGHTS_MAX / 2 {
            self.earlier = std::mem::take(&mut self.recent);
        }
        self.recent.entry(segment).or_insert_with(|| self.earlier.remove(&segment).unwrap_or_default())
    }
}
