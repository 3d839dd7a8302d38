//! What a question to the vnodes declares: how one vnode's state answers it, and how answers add up.

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, TopicId, VnodeId};

use crate::context::Context;

pub(crate) trait Question: Codec + 'static {
    /// Identifies the question in `node::questions`. Never reused.
    const KIND: u8;
    /// Whether the answer needs no scan, so that a short timeout will do.
    const IS_LOOKUP: bool = false;
    /// Whether the answer depends on permissions or settings, which must be as recent as the asking node's.
    const READS_CLUSTER_STATE: bool = false;
    /// Whether only a voter of the vnode can answer in full.
    const NEEDS_MEMBERS: bool = false;
    /// The answer of any number of vnodes.
    type Answer: Merge;
    /// How far the answer of one vnode has got.
    type Progress: Default + 'static;

    /// A topic without which a vnode must not answer.
    fn topic(&self) -> Option<TopicId> {
        None
    }

    /// Adds part of the answer of `vnode` to `found`. Returns whether that was the last part.
    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool;

    /// Lets the asking node cache a part of the merged answer.
    fn remember(_ctx: &mut Context, _found: &mut Self::Answer) {}
}

pub(crate) trait Merge: Codec + Default + 'static {
    /// Adds the answer of other vnodes.
    fn merge(&mut self, other: Self);

    /// Adds an earlier answer of the same vnodes. Counts must not double.
    fn merge_round(&mut self, earlier: Self) {
        self.merge(earlier);
    }
}

impl<K: Codec + Ord + Clone + 'static, V: Codec + 'static> Merge for SortedMap<K, V> {
    fn merge(&mut self, other: Self) {
        self.extend(other);
    }
}

impl<K: Codec + Ord + Clone + 'static> Merge for SortedSet<K> {
    fn merge(&mut self, other: Self) {
        self.extend(other);
    }
}

/// For a question that one vnode answers.
impl<T: Codec + 'static> Merge for Option<T> {
    fn merge(&mut self, other: Self) {
        *self = self.take().or(other);
    }
}

/// Adds up the encoded answers of one round. `None` if one of them is invalid.
pub(super) fn merge_all<A: Merge>(parts: Vec<Bytes>) -> Option<A> {
    let mut parts = parts.into_iter().map(|part| A::from_bytes(part).ok());
    let Some(first) = parts.next() else { return Some(A::default()) };
    let mut found = first?;
    for part in parts {
        found.merge(part?);
    }
    Some(found)
}
