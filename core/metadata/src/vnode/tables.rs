//! The topic, range, segment and position tables as one value. A vnode uses it for all its topics, and an
//! export for one.
//!
//! Rows are in strictly increasing key order and the decoder requires it, so equal tables give equal bytes.
//! Derived indexes are not stored. The decoder also checks consistency between rows, so that no later command
//! runs on invalid state.

use bytes::BytesMut;
use types::codec::Reader;
use types::collections::SharedSort;
use types::{RangeId, SegmentId, TopicId, limits};

use super::automatic::AutoAssignments;
use super::jumps::Jumps;
use super::lags::Lags;
use super::losses::Losses;
use super::overlay::is_canonical;
use super::pending_offsets::PendingOffsets;
use super::position::{GroupPositions, Positions};
use super::range::{Prepared, RangeState, Ranges};
use super::segment_table::{RemovedSegments, Segments};
use super::split_holds::SplitHolds;
use super::table::{Table, put_table, read_table};
use super::topic::Topics;
use super::{Range, Removed, Sealed, Segment, SegmentState, Topic};
use crate::machine::Version;
use crate::sections::{Error, Sections};

/// Declares [`Tables`] with the operations that visit every table, so that none of them can miss one.
macro_rules! tables {
    ($($name:ident: $table:ty,)*) => {
        /// The rows of a set of topics, with their indexes.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub(super) struct Tables {
            $(pub(super) $name: $table,)*
        }

        impl Tables {
            pub(super) fn has_section(number: u16) -> bool {
                let of_groups = [
                    Positions::FLOOR_SECTION,
                    Positions::SHARE_SECTION,
                    Positions::MARK_SECTION,
                    Positions::SHARE_EXTENSION_SECTION,
                    Positions::REDELIVERY_SECTION,
                ];
                [$(<$table>::SECTION),*].contains(&number) || of_groups.contains(&number)
            }

            pub(super) fn encode(&self, out: &mut BytesMut) {
                // Sections must ascend, and the groups' own lie between those of the tables.
                $(if <$table>::SECTION < Positions::FLOOR_SECTION {
                    put_table(out, &self.$name);
                })*
                self.positions.put_floor_section(out);
                self.positions.put_share_section(out);
                self.positions.put_mark_section(out);
                $(if (Positions::MARK_SECTION..Positions::SHARE_EXTENSION_SECTION).contains(&<$table>::SECTION) {
                    put_table(out, &self.$name);
                })*
                self.positions.put_share_extension_section(out);
                self.positions.put_redelivery_section(out);
                $(if <$table>::SECTION > Positions::REDELIVERY_SECTION {
                    put_table(out, &self.$name);
                })*
            }

            pub(super) fn decode(sections: &Sections) -> Result<Self, Error> {
                let mut tables = Self::default();
                $(read_table::<$table>(sections, &mut tables)?;)*
                tables.check_contiguity()?;
                tables.positions.read_floor_section(sections)?;
                tables.read_share_section(sections)?;
                tables.read_share_extension_section(sections)?;
                tables.read_redelivery_section(sections)?;
                tables.positions.read_mark_section(sections)?;
                Ok(tables)
            }

            /// The size of a topic's export, without the framing of its sections.
            pub(super) fn bytes_of(&self, topic: TopicId) -> usize {
                [$(self.$name.bytes_of(topic)),*].iter().sum()
            }

            /// The lowest machine version that can hold the rows.
            pub(super) fn version(&self) -> Version {
                let mut version = Version::FIRST;
                $(if !self.$name.is_empty() {
                    version = version.max(<$table>::SINCE);
                })*
                if self.positions.shares().has_redeliveries() {
                    version = version.max(Version::RELEASE_0_7);
                }
                if !self.positions.shares().is_empty() {
                    version = version.max(Version::SHARE_GROUPS);
                }
                if self.positions.has_marks() || self.positions.shares().has_extensions() {
                    version = version.max(Version::RELEASE_0_6);
                }
                if self.has_deaths_of_release_0_7() {
                    version = version.max(Version::RELEASE_0_7);
                }
                version
            }

            /// Empties each table that partial states do not have.
            pub(super) fn make_partial(&mut self) {
                $(if !<$table>::IS_IN_PARTIAL_STATES {
                    self.$name = <$table>::default();
                })*
            }

            fn add_rows(&mut self, from: &Self, topic: TopicId) {
                $(self.$name.copy_topic(&from.$name, topic);)*
            }

            fn remove_rows(&mut self, topic: TopicId) {
                $(self.$name.remove_topic(topic);)*
            }
        }
    };
}

// In the order of their sections.
tables! {
    topics: Topics,
    ranges: Ranges,
    segments: Segments,
    positions: Positions,
    pending_offsets: PendingOffsets,
    automatic: AutoAssignments,
    lags: Lags,
    losses: Losses,
    jumps: Jumps,
    split_holds: SplitHolds,
}

impl Tables {
    /// Copies one topic's rows. The result is empty for an unknown topic.
    pub(super) fn copy_topic(&self, id: TopicId) -> Self {
        let mut copy = Self::default();
        copy.add_rows(self, id);
        copy
    }

    /// Empties the tables that describe this cluster's nodes, and so mean nothing in another cluster.
    pub(super) fn make_portable(&mut self) {
        self.automatic = AutoAssignments::default();
        self.lags = Lags::default();
    }

    /// Adds the rows of `other`. Its topic ids and names must not be in use.
    pub(super) fn extend(&mut self, other: Self) {
        for (id, _) in other.topics.iter() {
            self.add_rows(&other, id);
        }
    }

    /// Removes all of a topic's rows. Returns its registered, prepared and staged segments, sorted by id.
    pub(super) fn remove_topic(&mut self, id: TopicId) -> RemovedSegments {
        let prepared = self.ranges.of_topic(id).filter_map(|(range, row)| {
            let Prepared { seq, replicas } = row.prepared.as_deref()?;
            Some(Removed { segment: SegmentId { range, seq: *seq }, replicas: replicas.clone() })
        });
        let staged = self.ranges.of_topic(id).filter_map(|(range, row)| {
            Some(Removed {
                segment: SegmentId { range, seq: row.compaction().staged? },
                replicas: Vec::new(),
            })
        });
        let mut others: Vec<Removed> = prepared.chain(staged).collect();
        others.shared_sort_by_key(|it| it.segment);
        let removed = self.segments.to_removed(id, others.into());
        self.remove_rows(id);
        removed
    }

    pub(super) fn decode_topics(&mut self, reader: &mut Reader) -> Result<(), Error> {
        for row in reader.rows()? {
            let (id, topic): (_, Topic) = row?;
            if topic.name.is_internal() != topic.coordinator.is_some() {
                return Err(Error::Inconsistent("a topic's name does not fit its kind"));
            }

            if !self.topics.insert(id, topic) {
                return Err(Error::Inconsistent("duplicate topic name"));
            }
        }
        Ok(())
    }

    pub(super) fn decode_ranges(&mut self, reader: &mut Reader) -> Result<(), Error> {
        for row in reader.rows()? {
            let (id, range) = row?;
            self.check_range(id, &range)?;
            self.topics.get_mut(id.topic).expect("checked above").on_range_added(&range);
            self.ranges.insert(id, range);
        }
        let has_all_ranges = |(id, topic): (TopicId, &Topic)| {
            if topic.name.is_internal() {
                return self.ranges.of_topic(id).next().is_none();
            }
            let roots = self.ranges.of_topic(id).filter(|(_, range)| range.parents.is_empty());
            let partitions = topic.partitions();
            self.ranges.of_topic(id).count() as u64 == topic.range_count()
                && self.ranges.of_topic(id).all(|(range, _)| range.seq < topic.next_range_seq)
                && roots.map(|(_, root)| root.span.size()).sum::<u64>() == topic.covered_size()
                && self.fits_kind(id, topic)
                && self.fits_ledgers(id, &topic.ledgers)
                && partitions.enumerate().last().map(|(at, last)| (at + 1, last.span.end()))
                    == Some((topic.partition_count(), topic.covered_size()))
        };
        if !self.topics.iter().all(has_all_ranges) {
            return Err(Error::Inconsistent("ranges of a topic are missing"));
        }
        let children_valid = |(id, range): (RangeId, &Range)| self.has_valid_children(id, range);
        if !self.ranges.iter().all(children_valid) {
            return Err(Error::Inconsistent("a range's children do not cover it"));
        }
        Ok(())
    }

    /// Validates a range against its topic and parents. Children are checked once all ranges are decoded.
    fn check_range(&self, id: RangeId, range: &Range) -> Result<(), Error> {
        let topic = self.topics.get(id.topic).ok_or(Error::Inconsistent("a range has no topic"))?;
        // Parents have lower numbers than their children, so they are already decoded.
        let parent = |at: usize| {
            let parent = self.ranges.get(RangeId { topic: id.topic, seq: range.parents[at] })?;
            (parent.state == RangeState::Replaced).then_some(parent.span)
        };
        let span_valid = match range.parents.len() {
            0 => topic.has_span(range.span) && topic.partitions_in(range.span).all(|it| it.root == id.seq),
            1 => parent(0)
                .and_then(types::KeySpan::split)
                .is_some_and(|(low, high)| range.span == low || range.span == high),
            2 => parent(0)
                .zip(parent(1))
                .is_some_and(|(low, high)| low.start() < high.start() && low.merge(high) == Some(range.span)),
            _ => false,
        };
        let state_valid = match range.state {
            RangeState::Active => topic.life.accepts_appends(),
            RangeState::Sealed => !topic.life.accepts_appends(),
            RangeState::Replaced => true,
        };
        // Stored partitions already reflect every split.
        let partitions_valid = topic.removed_ranges() == 0 || topic.has_span(range.span);
        if span_valid && state_valid && partitions_valid {
            Ok(())
        } else {
            Err(Error::Inconsistent("a range does not fit its topic"))
        }
    }

    /// Whether a replaced range has its two halves, or one merged range, as children. `check_range` has
    /// already verified that a leaf has none.
    fn has_valid_children(&self, id: RangeId, range: &Range) -> bool {
        let child = |seq| self.ranges.get(RangeId { topic: id.topic, seq });
        match self.ranges.children(id) {
            [] => range.is_leaf(),
            [merged] => child(*merged).is_some_and(|merged| merged.parents.len() == 2),
            [low, high] => child(*low)
                .zip(child(*high))
                .is_some_and(|(low, high)| low.parents.len() == 1 && low.span.start() < high.span.start()),
            _ => false,
        }
    }

    pub(super) fn decode_segments(&mut self, reader: &mut Reader) -> Result<(), Error> {
        for row in reader.rows()? {
            let (id, segment): (SegmentId, Segment) = row?;
            let overflows = matches!(segment.state, SegmentState::Sealed(Sealed { length, lost, .. })
                if segment.start.checked_add(length).and_then(|end| end.checked_add(lost)).is_none());
            if overflows || !segment.has_valid_tiers() {
                return Err(Error::Inconsistent("invalid segment extent or replica set"));
            }
            let range = self.ranges.get(id.range).ok_or(Error::Inconsistent("a segment has no range"))?;
            if !range.has_allocated(id.seq) || range.compaction().staged == Some(id.seq) {
                return Err(Error::Inconsistent("a segment does not fit its range"));
            }
            if segment.is_active() && segment.start != range.sealed_end {
                return Err(Error::Inconsistent("an active segment does not start where its range ends"));
            }
            self.segments.insert(id, segment);
        }
        let prepared_valid = |(id, range): (RangeId, &Range)| {
            let active = self.segments.active(id);
            range.prepared.as_ref().is_none_or(|next| active.is_some_and(|(id, _)| id.seq < next.seq))
        };
        if self.ranges.iter().all(prepared_valid) {
            Ok(())
        } else {
            Err(Error::Inconsistent("prepared segment has no active predecessor"))
        }
    }

    /// Checks that only jumps lie between a range's segments, and between the last one and its `sealed_end`.
    fn check_contiguity(&self) -> Result<(), Error> {
        let mut segments = self.segments.iter().peekable();
        while let Some((id, segment)) = segments.next() {
            let leads_to =
                |start| segment.next_start().is_some_and(|end| self.jumps.lead(id.range, end, start));
            if let Some((_, next)) = segments.peek().filter(|(next, _)| next.range == id.range) {
                if !leads_to(next.start) {
                    return Err(Error::Inconsistent("a segment does not fit its range"));
                }
            } else if !segment.is_active()
                && !self.ranges.get(id.range).is_some_and(|range| leads_to(range.sealed_end))
            {
                return Err(Error::Inconsistent("a range does not end where its last segment does"));
            }
        }
        Ok(())
    }

    pub(super) fn decode_positions(&mut self, reader: &mut Reader) -> Result<(), Error> {
        for row in reader.rows()? {
            let ((topic, group), committed): (_, GroupPositions) = row?;
            if !(1..=limits::CURSOR_POSITIONS_MAX).contains(&committed.positions.len()) {
                return Err(Error::Inconsistent("group has no positions or too many"));
            }
            if !self.are_valid_positions(topic, &committed.positions) || !is_canonical(&committed.positions) {
                return Err(Error::Inconsistent("a position does not fit its topic"));
            }
            self.positions.set(topic, group, committed);
        }
        Ok(())
    }
}
