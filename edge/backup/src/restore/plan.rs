//! Decides what a restored topic consists of: its id, its segments and their replicas.

use std::collections::{BTreeMap, BTreeSet};

use metadata::vnode::{Sealed, Segment, SegmentState};
use ring::digest::{SHA256, digest};
use types::{NodeId, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, TopicName, WallTime};
use wire::Reason;
use wire::backup::{Request, Response};

use crate::manifest::{Content, Topic};
use crate::verify::{Prefix, Run};
use crate::{Cluster, Error, Result};

/// The ids that one restore may give to one topic. They are derived, so that a repeated command finds the replicas
/// that it staged and the topics that it published. There are several, because a deleted topic's id is spent.
#[derive(Clone, Copy, Debug)]
pub(super) struct TopicIds(u128);

impl TopicIds {
    const LOW_BITS: u128 = 0xffff;
    /// The low bits, and 32 that depend on the gaps.
    const VARIABLE_BITS: u128 = 0xffff_ffff_ffff;

    pub(super) fn new(
        cluster: &str,
        backup: &str,
        topic: &Topic,
        until: WallTime,
        new_name: Option<&TopicName>,
    ) -> Self {
        // Restores under different names must not share an id: each vnode could accept one of them.
        let name = new_name.map(|name| format!(" {name}")).unwrap_or_default();
        let hash = digest(
            &SHA256,
            format!("{cluster} {backup} {} {}{name}", topic.export.topic().0, until.0).as_bytes(),
        );
        Self(
            u128::from_be_bytes(*hash.as_ref().first_chunk().expect("the hash has 32 bytes"))
                & !Self::LOW_BITS,
        )
    }

    pub(super) fn contains(self, id: TopicId) -> bool {
        (id.0 ^ self.0) & !Self::VARIABLE_BITS == 0
    }

    /// The backup may decay or be repaired between two runs. The replicas of the first then do not fit.
    pub(super) fn with_gaps(self, pieces: &[Piece<'_>]) -> Self {
        let mut crc = crc32fast::Hasher::new();
        for Piece { original, row, .. } in pieces.iter().filter(|piece| piece.row.lost() > 0) {
            crc.update(format!("{original} {} {};", row.end().unwrap_or(row.start), row.lost()).as_bytes());
        }
        Self(self.0 ^ (u128::from(crc.finalize()) << Self::LOW_BITS.count_ones()))
    }

    /// The first id that the cluster has never used. Fails if the cluster accepts no restore.
    pub(super) async fn first_unused(self, cluster: &Cluster, topic: &Topic) -> Result<TopicId> {
        for id in (self.0..=self.0 | Self::LOW_BITS).map(TopicId) {
            let probe = SegmentId { range: RangeId { topic: id, seq: RangeSeq(0) }, seq: SegmentSeq(0) };
            match place(cluster, topic, topic.policy(), None, probe).await {
                Err(error) if error.is(Reason::AlreadyExists) => {}
                result => return result.map(|_| id),
            }
        }
        Err(client::Error::Refused(Reason::AlreadyExists).into())
    }
}

pub(super) async fn place(
    cluster: &Cluster,
    topic: &Topic,
    policy: Option<&str>,
    replicas: Option<u8>,
    segment: SegmentId,
) -> Result<Vec<NodeId>> {
    match cluster
        .step(Request::Place { segment, replicas, policy: policy.map(|name| name.to_owned().into()) })
        .await
    {
        Ok(Response::Replicas(nodes)) => Ok(nodes),
        Ok(_) => Err(Error::bad_response()),
        Err(error) if error.is(Reason::Unsupported) => Err(Error::Target(
            "MALACHI_RETENTION_ORPHAN_SWEEP=delete would delete replicas while they are restored; unset it"
                .to_owned(),
        )),
        Err(error) if error.is(Reason::InsufficientDomains) => Err(Error::Target(format!(
            "the nodes cannot meet the placement rules of topic {}; add nodes, or redefine its policy ({})",
            topic.export.topic().1.name,
            policy.unwrap_or("none"),
        ))),
        Err(error) => Err(error),
    }
}

/// A segment to restore. Only the end of a segment can be lost, so a gap in the original starts a new one.
pub(super) struct Piece<'a> {
    pub(super) original: SegmentId,
    pub(super) content: &'a Content,
    pub(super) seq: SegmentSeq,
    /// Sealed, and with the original's replicas until it is placed.
    pub(super) row: Segment,
}

impl Piece<'_> {
    pub(super) fn id_in(&self, topic: TopicId) -> SegmentId {
        SegmentId { range: RangeId { topic, ..self.original.range }, seq: self.seq }
    }
}

/// The segments to restore.
///
/// Nothing follows a cut, in its range or in a descendant. Each key thus keeps a prefix of its history, even if a
/// clock went backwards.
pub(super) fn pieces<'a>(topic: &'a Topic, prefixes: &BTreeMap<SegmentId, Prefix>) -> Vec<Piece<'a>> {
    let (mut kept, mut cut) = (Vec::new(), BTreeSet::new());
    let mut segments = topic.segments().peekable();
    for (range, entry) in topic.export.ranges() {
        let mut is_cut = entry.parents.iter().any(|parent| cut.contains(parent));
        let mut unused = SegmentSeq(0);
        while let Some((original, row, content)) = segments.next_if(|(id, ..)| id.range == range) {
            if is_cut {
                continue;
            }
            let prefix = prefixes.get(&original).cloned().unwrap_or_default();
            is_cut = prefix.cut.is_some();
            for row in split_at_gaps(row, Offset(content.end), prefix) {
                let seq = unused.max(original.seq.with_revision(0));
                unused = SegmentSeq(seq.0 + 1);
                kept.push(Piece { original, content, seq, row });
            }
        }
        cut.extend(is_cut.then_some(range.seq));
    }
    kept
}

/// One sealed segment for each run of `row`, which ends at `end`. A gap just before the cut counts as lost, because
/// its append times are unknown.
fn split_at_gaps(row: &Segment, end: Offset, Prefix { mut runs, cut, .. }: Prefix) -> Vec<Segment> {
    if runs.first().is_none_or(|first| first.start > row.start) {
        runs.insert(0, Run::empty(row.start, row.opened_at));
    }
    let (mut pieces, mut opened_at) = (Vec::new(), row.opened_at);
    for (index, run) in runs.iter().enumerate() {
        let (next_start, at) = match (runs.get(index + 1), cut) {
            (Some(next), _) => (next.start, next.first_append.max(opened_at)),
            (None, Some(cut)) => (cut, run.last_append.max(opened_at)),
            (None, None) => (end.plus(row.lost()), row.sealed_at().unwrap_or(run.last_append.max(opened_at))),
        };
        if next_start > run.start {
            let (length, lost) = (run.end.since(run.start), next_start.since(run.end));
            let state = SegmentState::Sealed(Sealed {
                length,
                byte_size: run.bytes,
                lost,
                at,
                summary: row.summary(),
            });
            pieces.push(Segment { start: run.start, opened_at, state, replicas: row.replicas.clone() });
        }
        opened_at = at;
    }
    pieces
}
