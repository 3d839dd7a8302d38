//! Whether all of an ended segment lies on a quorum, for whoever is about to acknowledge something out of it.
//!
//! A seal leaves everything below its end on *R* copies. Of an odd number of copies that is a quorum; of an even number it
//! is one less, until the segment is mended. Then the copies are asked, and nothing waits for them: whoever wanted to know
//! is told no, and comes again.

use std::collections::BTreeSet;

use metadata::vnode::Segment;
use storage::store::{Reply, Request, State};
use types::quorum::{ack_count, seal_count};
use types::{NodeId, SegmentId};

use super::What;
use crate::copies::CopyAnswer;
use crate::node::Node;

/// Copies that are asked at one time, and as many that are remembered; what is forgotten is asked again.
const COPIES_MAX: usize = 65_536;

/// What copies of such segments have said.
#[derive(Debug, Default)]
pub(super) struct Quorums {
    asked: BTreeSet<(SegmentId, NodeId)>,
    whole: BTreeSet<(SegmentId, NodeId)>,
}

impl Node {
    /// Whether it is known that a quorum holds all of an ended segment; if not, that is being found out.
    pub(crate) fn lies_on_a_quorum(&mut self, segment: SegmentId) -> bool {
        let Some(listed) = self.core.meta.of(segment.range.topic).segment(segment) else { return true };
        let (all, mut unknown) = (listed.replicas.len(), listed.replicas.clone());
        unknown.retain(|node| !self.healing.quorums.whole.contains(&(segment, *node)));
        if seal_count(all).max(all - unknown.len()) >= ack_count(all) {
            return true;
        }
        for node in unknown {
            let asked = &mut self.healing.quorums.asked;
            if asked.len() < COPIES_MAX && asked.insert((segment, node)) {
                self.heal_ask(node, What::Holds { segment, node }, false, Request::Inspect { segment });
            }
        }
        false
    }

    /// A copy said how far it reaches, or did not.
    pub(super) fn holds_answered(&mut self, segment: SegmentId, node: NodeId, answer: &CopyAnswer) {
        let Quorums { asked, whole } = &mut self.healing.quorums;
        asked.remove(&(segment, node));
        let CopyAnswer::Store(Reply::Inspected(extent)) = answer else { return };
        let end = self.core.meta.of(segment.range.topic).segment(segment).and_then(Segment::end);
        let answers = !extent.rebuilding && !matches!(extent.state, State::Latched(_));
        if answers && end.is_some_and(|end| extent.end >= end) {
            if whole.len() == COPIES_MAX {
                whole.clear();
            }
            whole.insert((segment, node));
        }
    }
}
