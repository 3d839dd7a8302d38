//! Appends that wait for the end of the burst, so that those to one copy go together.
//!
//! Owns nothing but that wait, which is no time: whoever drives the node flushes it after each burst of events. A burst
//! of small requests costs a copy one request, whether it is here or on another node, and its primary one answer.
//!
//! - Appends to one copy keep their order, and whatever else is asked of it goes behind them.
//! - Other nodes are sent theirs first: the own disk answers whatever it takes to reach them.

use std::collections::BTreeMap;

use storage::format::batch::Batch;
use storage::store::Request;
use types::{NodeId, SegmentId, limits};

use crate::node::{Core, Owner};
use crate::segments::EPOCH_FIRST;

/// Room that a group begins with, so that it is not moved again and again while a burst fills it.
const GROUP_BATCHES_USUAL: usize = 32;

/// Appends on their way to copies.
#[derive(Debug, Default)]
pub(crate) struct Gathered {
    groups: BTreeMap<(NodeId, SegmentId), Group>,
}

/// Those to one copy.
#[derive(Debug)]
struct Group {
    /// Of all of them.
    owner: Owner,
    batches: Vec<Batch>,
    bytes: u64,
}

impl Group {
    /// Makes another batch one of these, as far as their owner and their bytes go, if it may be.
    fn admits(&mut self, owner: Owner, bytes: u64) -> bool {
        let bytes = self.bytes.saturating_add(bytes);
        let has_room =
            self.batches.len() < limits::APPEND_GROUP_BATCHES && bytes <= limits::APPEND_GROUP_BYTES;
        let Some(owner) = self.owner.joined(owner).filter(|_| has_room) else { return false };
        (self.owner, self.bytes) = (owner, bytes);
        true
    }
}

impl Gathered {
    /// Whether anything waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }
}

impl Core {
    /// Has a batch appended to a copy, here or on another node, under the epoch that registrations give. The answer
    /// comes to `owner`, or to the owner of all that it goes with.
    pub(crate) fn append_to_copy(&mut self, holder: NodeId, owner: Owner, segment: SegmentId, batch: Batch) {
        let (copy, bytes) = ((holder, segment), batch.header.frame_len());
        let admitted =
            self.gathered.groups.get_mut(&copy).and_then(|group| group.admits(owner, bytes).then_some(group));
        let group = match admitted {
            Some(group) => group,
            None => {
                self.send_gathered_to(holder, segment);
                let new = Group { owner, batches: Vec::with_capacity(GROUP_BATCHES_USUAL), bytes };
                self.gathered.groups.entry(copy).or_insert(new)
            }
        };
        group.batches.push(batch);
        if group.bytes >= limits::APPEND_GROUP_BYTES {
            self.send_gathered_to(holder, segment);
        }
    }

    /// Sends what waits for one copy.
    pub(crate) fn send_gathered_to(&mut self, holder: NodeId, segment: SegmentId) {
        if let Some(group) = self.gathered.groups.remove(&(holder, segment)) {
            self.send_group(holder, segment, group);
        }
    }

    /// Sends everything that waits.
    pub(crate) fn send_gathered(&mut self) {
        if self.gathered.is_empty() {
            return;
        }
        let own = self.config.node;
        let (here, there): (Vec<_>, Vec<_>) = std::mem::take(&mut self.gathered.groups)
            .into_iter()
            .partition(|((holder, _), _)| *holder == own);
        for ((holder, segment), group) in there.into_iter().chain(here) {
            self.send_group(holder, segment, group);
        }
    }

    fn send_group(&mut self, holder: NodeId, segment: SegmentId, Group { owner, batches, .. }: Group) {
        self.ask_copy(holder, owner, Request::Append { segment, epoch: EPOCH_FIRST, batches });
    }
}
