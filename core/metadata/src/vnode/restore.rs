//! Turns a backed-up export into a new topic.
//!
//! The topic gets a new id. It continues differently from the original, so the original's cursors and
//! replicas must not match it.

use bytes::Bytes;
use types::collections::SortedMap;
use types::{
    GroupName, NodeId, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, TopicName, WallTime, limits,
};

use super::table::Table;
use super::tables::Tables;
use super::{Export, Life, Range, Refusal, Reply, Segment, SpanPosition, Topic, Vnode};
use crate::cluster::PolicyName;

impl Segment {
    /// This row for another location. It keeps a placeholder if it has no replicas.
    #[must_use]
    pub fn without_remote(&self) -> Self {
        let replicas = if self.is_evicted() { vec![NodeId(0)] } else { self.replicas.clone() };
        Self { replicas, remote: None, ..*self }
    }

    /// This row with `remote` in place of its replicas.
    #[must_use]
    pub fn evicted_to(&self, remote: super::Remote) -> Self {
        Self { replicas: Vec::new(), remote: Some(Box::new(remote)), ..*self }
    }
}

impl Export {
    /// Replaces or adds rows. Each range must keep its offsets.
    pub fn set_segments(&mut self, rows: Vec<(SegmentId, Segment)>) {
        rows.into_iter().for_each(|(id, row)| self.tables.segments.insert(id, row));
    }

    /// Only the topic's own row has the name. The others refer to its id.
    pub fn rename(&mut self, name: TopicName) {
        self.tables.topics.update(self.topic().0, |topic| topic.name = name);
    }

    /// Takes a restored topic out of the trash.
    pub fn undelete(&mut self, now: WallTime) -> Result<(), Refusal> {
        self.tables.undelete(self.topic().0, now).map(drop)
    }

    /// The topic's ranges, parents first.
    pub fn ranges(&self) -> impl Iterator<Item = (RangeId, &Range)> {
        self.tables.ranges.iter()
    }

    /// A range's segments, in offset order.
    pub fn segments_of(&self, range: RangeId) -> impl Iterator<Item = (SegmentId, &Segment)> {
        self.tables.segments.of_range(range)
    }

    /// All segments, sorted by id.
    pub fn segments(&self) -> impl Iterator<Item = (SegmentId, &Segment)> {
        self.tables.segments.iter()
    }

    /// Gives a restored topic its own settings. Losses were accepted for the original only: here, that round may still
    /// be to come.
    pub fn set_settings(&mut self, settings: super::Settings) {
        let (id, _) = self.topic();
        let topic = self.tables.topics.get_mut(id).expect("an export has its topic");
        topic.settings = settings;
        topic.accepted_losses = super::AcceptedLosses::default();
    }

    /// Takes the group positions that the topic had in an earlier state, which may be none.
    pub fn use_positions_in(&mut self, earlier: &Vnode) {
        let (id, _) = self.topic();
        let state = self.clone().into_vnode();
        self.tables.positions = Default::default();
        self.tables.positions.copy_topic(&earlier.tables.positions, id);
        for group in earlier.tables.positions.groups(id) {
            self.tables
                .positions
                .update(id, group, |row| state.cover_added_partitions(id, group, row, &earlier.tables));
        }
        self.tables.narrow_positions(id);
    }

    /// Takes the group positions of an earlier export, or none if that is of another topic.
    pub fn use_positions_of(&mut self, earlier: Self) {
        self.use_positions_in(&earlier.into_vnode());
    }

    /// Whether transactions have written records or committed offsets here, and so link the topic to others.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        !self.topic().1.ledgers.is_empty() || self.has_transactional_offsets()
    }

    #[must_use]
    pub fn has_transactional_offsets(&self) -> bool {
        self.tables.positions.iter().any(|(.., row)| row.is_transactional())
    }

    /// The groups whose last commit was at or after `time`, except those that commit in transactions.
    #[must_use]
    pub fn plain_groups_since(&self, time: WallTime) -> Vec<GroupName> {
        let plain = self.tables.positions.iter().filter(|(.., row)| !row.is_transactional());
        plain.filter(|(.., row)| row.committed_at >= time).map(|(_, group, _)| group.clone()).collect()
    }

    /// Gives `groups` their positions in an `earlier` export. One that has none there starts from the beginning.
    pub fn move_groups_back(&mut self, groups: &[GroupName], earlier: Option<&Self>) {
        let (id, _) = self.topic();
        let state = self.clone().into_vnode();
        let at_start = |root: SpanPosition| SpanPosition {
            next: state.start_of_keys(RangeId { topic: id, seq: root.range }, root.span),
            ..root
        };
        for group in groups {
            if let Some(earlier) = earlier
                && let Some(mut row) = earlier.tables.positions.get(id, group).cloned()
            {
                state.cover_added_partitions(id, group, &mut row, &earlier.tables);
                self.tables.positions.set(id, group.clone(), row);
                continue;
            }
            // The row stays if it can, because a Kafka consumer without one might start at the end.
            let moved = self.tables.positions.update(id, group, |row| {
                let roots = row.positions.iter().flat_map(|position| state.roots_in(id, position.span));
                let starts = Vec::from_iter(roots.map(at_start));
                row.merge(&starts, row.committed_at)
            });
            if matches!(moved, Some(Err(_))) {
                self.tables.positions.remove(id, group);
            }
        }
        self.tables.narrow_positions(id);
    }

    /// Moves the topic into the trash, or with `None` out of it, without the effects of a command.
    pub fn set_trashed_at(&mut self, at: Option<WallTime>) {
        let (id, row) = self.topic();
        let leaves = u32::try_from(self.tables.ranges.leaf_count(id)).unwrap_or(u32::MAX);
        let life = at.map_or(row.life.undeleted(), |at| Life::Trashed { was: row.life.former(), at, leaves });
        self.tables.set_life(id, life);
    }

    /// Has these transactions commit if they are open in the restored topic. The other open ones abort.
    pub fn set_commits(&mut self, commits: impl Iterator<Item = super::TransactionKey>) {
        let outcomes = commits.map(|transaction| (transaction, true)).collect();
        self.tables.topics.update(self.topic().0, |topic| topic.deletions.outcomes = outcomes);
    }

    /// Encodes this topic under the id `topic`, with `policy` and `segments` in place of its own. The segments
    /// must be sealed and cover a prefix of each range. Positions beyond them move back to the end.
    #[must_use]
    pub fn encode_restored(
        &self,
        topic: TopicId,
        policy: Option<PolicyName>,
        segments: &SortedMap<SegmentId, Segment>,
    ) -> Bytes {
        let mut tables = Tables::default();
        // A deletion that began during the backup must not go on in the restored topic.
        // One with transactions must accept the markers that abort the open ones.
        let (_, backed_up) = self.topic();
        let life = match backed_up.life.undeleted() {
            _ if backed_up.is_trashed() => backed_up.life,
            Life::Sealed if !backed_up.ledgers.is_empty() => Life::Open,
            undeleted => undeleted,
        };
        let origin = backed_up.origin.as_ref().map(|origin| Box::new(origin.restored()));
        tables
            .topics
            .insert(topic, Topic { life, policy, origin, last_migration: None, ..backed_up.clone() });
        for (original, row) in self.ranges() {
            let range = RangeId { topic, ..original };
            let mut sealed_end =
                self.segments_of(original).next().map_or(row.sealed_end, |(_, first)| first.start);
            let mut last_start = sealed_end;
            let mut next_segment_seq = row.next_segment_seq;
            let from_first = segments.range(SegmentId { range, seq: SegmentSeq(0) }..);
            for (id, segment) in from_first.take_while(|(id, _)| id.range == range) {
                last_start = segment.start;
                sealed_end = segment.next_start().unwrap_or(segment.start);
                next_segment_seq = next_segment_seq.max(id.seq.next());
                if segment.is_folded()
                    && let Some((old, _)) = self.tables.segments.at_or_after(original, segment.start)
                {
                    // The rows in its list are renumbered with it.
                    let shift = id.seq.number().saturating_sub(old.seq.number());
                    next_segment_seq =
                        next_segment_seq.max(SegmentSeq(row.next_segment_seq.number() + shift));
                }
                tables.segments.insert(*id, segment.clone());
            }
            let sealed_end = tables.jumps.restore(&self.tables.jumps, original, range, sealed_end);
            tables.ranges.insert(
                range,
                Range {
                    state: if row.is_leaf() { life.leaf_state() } else { row.state },
                    start: row.start.min(sealed_end),
                    sealed_end,
                    next_segment_seq,
                    prepared: None,
                    // It names the nodes of the original cluster.
                    assignment: None,
                    producers: row.producers.as_ref().map(|snapshot| snapshot.cut_at(sealed_end, last_start)),
                    // A cut may lie below the clean offset, so compaction starts over.
                    compaction: row.compaction.as_ref().map(|it| {
                        let revision = it.revision;
                        let folds = it.folds;
                        super::Compaction { revision, folds, restored_end: sealed_end, ..Default::default() }
                            .into()
                    }),
                    ..row.clone()
                },
            );
            tables.rewind_ledger(range, sealed_end);
            if sealed_end < row.sealed_end {
                // The cut may have left a part of a committed transaction.
                tables.topics.update(topic, |it| it.deletions.outcomes.clear());
            }
        }
        for removed in self.tables.jumps.ranges().filter(|id| self.tables.ranges.get(*id).is_none()) {
            tables.jumps.restore(&self.tables.jumps, removed, RangeId { topic, ..removed }, Offset(u64::MAX));
        }
        let row = tables.topics.get_mut(topic).expect("inserted above");
        row.deletions.purges = false;
        if row.can_be_fixed() {
            row.restored_ends = tables.ranges.iter().map(|(id, it)| (id.seq, it.sealed_end)).collect();
        }
        for (original, group, committed) in self.tables.positions.iter().take(limits::GROUPS_PER_TOPIC_MAX) {
            let end_of = |range: RangeId| Some(tables.ranges.get(RangeId { topic, ..range })?.sealed_end);
            let mut row = committed.rewound(&self.tables, original, end_of);
            row.kafka.iter_mut().for_each(|kafka| kafka.on_restored());
            tables.positions.set(topic, group.clone(), row);
        }
        tables.forget_offset_deletions();
        Self { tables }.encode()
    }
}

impl Vnode {
    pub(super) fn restore_topic(&mut self, mut export: Export) -> Result<Reply, Refusal> {
        let (id, topic) = export.topic();
        if topic.name.is_internal() {
            return Err(Refusal::InvalidTopicName);
        }
        if !self.ring_view.covers(topic.name.as_str().as_bytes()) {
            return Err(Refusal::NotOwner);
        }
        if !topic.is_trashed() {
            self.tables.topics.check_name_is_free(&topic.name)?;
        }
        if self.stored(id).is_some() || self.has_deleted(id) {
            return Err(Refusal::AlreadyExists);
        }
        if export.segments().any(|(_, segment)| segment.is_active()) {
            return Err(Refusal::SegmentActive);
        }
        let remotes = export.segments().filter_map(|(_, segment)| segment.remote.as_deref());
        remotes.map(|remote| remote.upload).try_for_each(|upload| self.check_upload(upload))?;
        if self.tables.topics.live_count() >= limits::TOPICS_MAX {
            return Err(Refusal::TooManyTopics);
        }
        // A client has supplied the export, and its rows could name any node. The entry's layout assigns the ranges.
        export.tables.make_portable();
        self.add_tables(export.tables);
        Ok(Reply::TopicCreated { root: RangeId { topic: id, seq: RangeSeq(0) } })
    }
}
