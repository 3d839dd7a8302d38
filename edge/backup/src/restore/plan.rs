//! Decides what a restored topic consists of: its id, its segments and their replicas.

use std::collections::{BTreeMap, BTreeSet};

use metadata::vnode::{Sealed, Segment, SegmentState};
use ring::digest::{SHA256, digest};
use types::{NodeId, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};
use wire::Reason;
use wire::backup::{Request, Response};

use crate::manifest::Topic;
use crate::verify::Prefix;
use crate::{Cluster, Error, Result};

/// The ids that one restore may give to one topic. They are derived, so that a repeated command finds the replicas
/// that it staged and the topics that it published. There are several, because a deleted topic's id is spent.
#[derive(Clone, Copy, Debug)]
pub(super) struct TopicIds(u128);

impl TopicIds {
    const LOW_BITS: u128 = 0xffff;

    pub(super) fn new(cluster: &str, backup: &str, topic: &Topic, until: WallTime) -> Self {
        let hash =
            digest(&SHA256, format!("{cluster} {backup} {} {}", topic.export.topic().0, until.0).as_bytes());
        Self(
            u128::from_be_bytes(*hash.as_ref().first_chunk().expect("the hash has 32 bytes"))
                & !Self::LOW_BITS,
        )
    }

    pub(super) fn contains(self, id: TopicId) -> bool {
        id.0 & !Self::LOW_BITS == self.0
    }

    /// The first id that the cluster has never used. Fails if the cluster accepts no restore.
    pub(super) async fn first_unused(self, cluster: &Cluster, topic: &Topic) -> Result<TopicId> {
        for id in (self.0..=self.0 | Self::LOW_BITS).map(TopicId) {
            let probe = SegmentId { range: RangeId { topic: id, seq: RangeSeq(0) }, seq: SegmentSeq(0) };
            match place(cluster, topic, probe).await {
                Err(error) if error.is(Reason::AlreadyExists) => {}
                result => return result.map(|_| id),
            }
        }
        Err(client::Error::Refused(Reason::AlreadyExists).into())
    }
}

pub(super) async fn place(cluster: &Cluster, topic: &Topic, segment: SegmentId) -> Result<Vec<NodeId>> {
    let policy = topic.policy().map(|name| name.to_owned().into());
    match cluster.step(Request::Place { segment, policy }).await {
        Ok(Response::Replicas(nodes)) => Ok(nodes),
        Ok(_) => Err(Error::bad_response()),
        Err(error) if error.is(Reason::Unsupported) => Err(Error::Target(
            "MALACHI_RETENTION_ORPHAN_SWEEP=delete would delete replicas while they are restored; unset it"
                .to_owned(),
        )),
        Err(error) if error.is(Reason::InsufficientDomains) => Err(Error::Target(format!(
            "the nodes cannot meet the placement rules of topic {}; add nodes, or redefine its policy ({})",
            topic.export.topic().1.name,
            topic.policy().unwrap_or("none"),
        ))),
        Err(error) => Err(error),
    }
}

/// The sealed segments to restore, by their original ids and still with their original replicas.
///
/// Nothing follows a cut, in its range or in a descendant. Each key thus keeps a prefix of its history, even if a
/// clock went backwards.
pub(super) fn segments(
    topic: &Topic,
    prefixes: &BTreeMap<SegmentId, Prefix>,
) -> BTreeMap<SegmentId, Segment> {
    let (mut kept, mut cut) = (BTreeMap::new(), BTreeSet::new());
    let mut segments = topic.segments().peekable();
    for (range, entry) in topic.export.ranges() {
        let mut is_cut = entry.parents.iter().any(|parent| cut.contains(parent));
        while let Some((id, row, content)) = segments.next_if(|(id, ..)| id.range == range) {
            if is_cut {
                continue;
            }
            let prefix = prefixes.get(&id).copied().unwrap_or_default();
            is_cut = prefix.is_cut;
            let lost = if is_cut { 0 } else { content.end - content.copied_end() + row.lost() };
            let at = row.sealed_at().filter(|_| !is_cut).unwrap_or(prefix.last_append.max(row.opened_at));
            if prefix.records + lost > 0 {
                let sealed = Sealed { length: prefix.records, byte_size: prefix.bytes, lost, at };
                kept.insert(id, Segment { state: SegmentState::Sealed(sealed), ..row.clone() });
            }
        }
        cut.extend(is_cut.then_some(range.seq));
    }
    kept
}
