//! Records that go: by retention, or because more was destroyed than the promise survives.
//!
//! Exactly the records of the segments concerned are forfeit. Everything else is judged as ever: nothing else is missing,
//! nothing is made up or given twice, no offset is used again, every node starts, and ranges go on taking records. And
//! nothing goes silently: whoever was not given an acknowledged record was counted as moved over it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use broker::{Config, Notice, upkeep};
use metadata::vnode::Vnode;
use rand::Rng;
use types::{Offset, RangeId, SegmentId};

use super::consume::Reader;
use super::damage::Harm;
use super::model::{Name, shown};
use super::platter;
use crate::cluster::world::World;
use crate::invariants::Violation;

/// See the module.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Loss {
    /// What a range keeps, where records expire.
    bytes_max: Option<u64>,
    /// Segments are destroyed.
    pub(in crate::cluster) ruins: bool,
    /// Where sealed segments end, and what is in them.
    sealed: BTreeMap<SegmentId, (Offset, BTreeSet<Name>)>,
    pub(super) ruined: BTreeSet<SegmentId>,
    /// Those of them of which every copy was removed.
    uprooted: BTreeSet<SegmentId>,
    /// Where the records lay that are forfeit.
    lay_in: BTreeMap<Name, RangeId>,
    /// Ranges in which a node has told that it moved a reader.
    told: BTreeSet<RangeId>,
}

impl Loss {
    pub(super) fn new(seed: u64) -> Self {
        let bytes_max = [None, Some(0), None, Some(3000), Some(20_000)][(seed % 5) as usize];
        Self { bytes_max, ruins: bytes_max.is_none(), ..Self::default() }
    }

    pub(in crate::cluster) fn is_on(&self) -> bool {
        self.ruins || self.bytes_max.is_some()
    }

    pub(super) fn configure(&self, config: &mut Config) {
        if self.bytes_max.is_some() {
            config.retention.bytes_max = self.bytes_max;
            config.retention.every = Duration::from_secs(2);
        }
    }

    pub(in crate::cluster) fn heard(&mut self, notice: &Notice) {
        if let Notice::Upkeep(upkeep::Notice::Skipped { range, .. }) = notice {
            self.told.insert(*range);
        }
    }

    /// Sealed segments that tables which know of their end do not list any more.
    pub(super) fn expired(&mut self, tables: &Vnode) -> Vec<(SegmentId, BTreeSet<Name>)> {
        let is_gone = |(segment, (end, _)): &(&SegmentId, &(Offset, _))| {
            tables.range(segment.range).is_some_and(|range| range.sealed_end >= *end)
                && tables.segment(**segment).is_none()
        };
        let gone: Vec<SegmentId> = self.sealed.iter().filter(is_gone).map(|(segment, _)| *segment).collect();
        gone.into_iter().filter_map(|segment| Some((segment, self.sealed.remove(&segment)?.1))).collect()
    }
}

impl World {
    /// The records that any disk holds of a segment, up to its end if it has one.
    fn names_in(&self, segment: SegmentId, end: Option<Offset>) -> Result<BTreeSet<Name>, Violation> {
        let mut names = BTreeSet::new();
        for node in self.nodes.values() {
            if let Some(held) = platter::held_of(node, segment)? {
                let placed = (held.extent.base.0..).zip(&held.names);
                names.extend(
                    placed.filter(|(at, _)| end.is_none_or(|end| *at < end.0)).map(|(_, name)| *name),
                );
            }
        }
        Ok(names)
    }

    /// A segment is sealed, and may expire from now on.
    pub(super) fn may_expire(&mut self, segment: SegmentId, end: Offset) -> Result<(), Violation> {
        if self.records.loss.bytes_max.is_some() {
            let names = self.names_in(segment, Some(end))?;
            self.records.loss.sealed.insert(segment, (end, names));
        }
        Ok(())
    }

    pub(super) fn forfeit(&mut self, segment: SegmentId, names: BTreeSet<Name>) {
        for name in names {
            self.records.model.forfeit(name);
            self.records.loss.lay_in.insert(name, segment.range);
            self.summary.forfeited += 1;
        }
    }

    /// Every node that holds some segment loses power, and its copy is damaged.
    pub(super) fn ruin_something(&mut self) -> Result<(), Violation> {
        let tables = self.records.topics.iter().filter_map(|topic| self.tables_of(topic));
        let all: Vec<_> = tables.flat_map(Vnode::segments).map(|(id, listed)| (id, listed.clone())).collect();
        if all.is_empty() {
            return Ok(());
        }
        let (segment, listed) = &all[self.records.rng.random_range(0..all.len())];
        listed.replicas.iter().for_each(|id| self.end(*id, true));
        let names = self.names_in(*segment, listed.end())?;
        self.records.model.traceless.extend(names.iter().filter(|_| listed.is_active()));
        self.forfeit(*segment, names);
        self.records.loss.ruined.insert(*segment);
        let mut is_left = false;
        for (at, id) in listed.replicas.iter().enumerate() {
            // The last flush of a log that takes records is not told from one that never completed. Readers wait for
            // a sealed segment of which no copy at all is there.
            let held = platter::held_of(&self.nodes[id], *segment)?;
            let is_sealed = held.is_some_and(|held| held.extent.state == storage::store::State::Sealed);
            let harm = if (listed.is_active() && !is_sealed) || (at > 0 && self.records.rng.random_bool(0.3))
            {
                Harm::Remove
            } else {
                [Harm::Rot, Harm::Cut][self.records.rng.random_range(0..2)]
            };
            is_left |= harm != Harm::Remove;
            self.harm(*id, *segment, harm);
        }
        self.records.loss.uprooted.extend((!is_left).then_some(*segment));
        Ok(())
    }

    /// Whether a reader is refused for good, as it must be before a sealed segment without any copy: its seal
    /// was on its way when all were removed.
    pub(super) fn is_barred(&self, reader: &Reader) -> bool {
        let name = &self.records.topics[reader.topic];
        reader.last.ends_with("Failed(Storage)")
            && self.records.loss.uprooted.iter().any(|id| {
                self.tables_of(name).is_some_and(|tables| {
                    tables.topic(id.range.topic).is_some_and(|row| row.name.as_str() == name)
                        && tables.segment(*id).is_some_and(|listed| listed.end() > Some(listed.start))
                })
            })
    }

    /// A record that was acknowledged, that a reader was not given, and of which nobody has told.
    pub(super) fn untold(&self) -> Option<String> {
        let records = &self.records;
        let mut silent = records.loss.lay_in.iter().filter(|(_, range)| !records.loss.told.contains(range));
        silent.find_map(|(name, range)| {
            let topic = records.model.acknowledged_in(*name)?;
            let lacks = records.readers.iter().find(|reader| {
                reader.topic == topic && !reader.progress.seen.contains(name) && !self.is_barred(reader)
            })?;
            Some(format!("{} of {range:?} is gone, and nobody says so: {}", shown(*name), lacks.last))
        })
    }
}
