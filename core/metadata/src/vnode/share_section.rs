//! The index over the rows of share groups, and the sections that store their runs and locks.
//!
//! The positions of a share group are in the ordinary table, whose layout is unchanged. A row is a share group's if
//! this section lists it. A state without share groups has no such section, so machine version 4 reads it.
//! What versions 6 and 7 have added is in further sections, in the same way.

use bytes::BytesMut;
use imbl::{OrdMap, OrdSet};
use types::codec::{Reader, Writer};
use types::collections::SortedMap;
use types::{GroupName, TopicId};

use super::position::{GroupPositions, Positions};
use super::redelivery::Redelivered;
use super::share_runs::{Extension, RunTotals, ShareRuns};
use super::tables::Tables;
use crate::sections::{Error, Sections, put_section};

/// Derived from the rows of share groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ShareIndex {
    groups: usize,
    /// Those of `groups` whose [`Extension`] is not empty.
    extended: usize,
    /// Those whose [`Redelivered`] is not empty.
    redelivered: usize,
    /// Only topics that have runs.
    totals: OrdMap<TopicId, RunTotals>,
    with_dead_records: OrdSet<(TopicId, GroupName)>,
}

impl ShareIndex {
    pub(super) fn is_empty(&self) -> bool {
        self.groups == 0
    }

    pub(super) fn has_extensions(&self) -> bool {
        self.extended > 0
    }

    pub(super) fn has_redeliveries(&self) -> bool {
        self.redelivered > 0
    }

    pub(super) fn totals_of(&self, topic: TopicId) -> RunTotals {
        self.totals.get(&topic).copied().unwrap_or_default()
    }

    pub(super) fn with_dead_records(&self) -> impl Iterator<Item = &(TopicId, GroupName)> {
        self.with_dead_records.iter()
    }

    pub(super) fn add(&mut self, topic: TopicId, group: &GroupName, row: &GroupPositions) {
        let Some(own) = row.share.as_deref().map(ShareRuns::totals) else { return };
        self.groups += 1;
        self.extended += usize::from(row.extension().is_some());
        self.redelivered += usize::from(row.redelivered().is_some());
        if own.runs > 0 {
            self.totals.entry(topic).or_default().add(own);
        }
        if own.dead_runs > 0 {
            self.with_dead_records.insert((topic, group.clone()));
        }
    }

    pub(super) fn subtract(&mut self, topic: TopicId, group: &GroupName, row: &GroupPositions) {
        let Some(own) = row.share.as_deref().map(ShareRuns::totals) else { return };
        self.groups -= 1;
        self.extended -= usize::from(row.extension().is_some());
        self.redelivered -= usize::from(row.redelivered().is_some());
        if let Some(totals) = self.totals.get_mut(&topic) {
            totals.subtract(own);
            if totals.runs == 0 {
                self.totals.remove(&topic);
            }
        }
        if own.dead_runs > 0 {
            self.with_dead_records.remove(&(topic, group.clone()));
        }
    }
}

impl GroupPositions {
    /// `None` if there is nothing to store.
    pub(super) fn extension(&self) -> Option<&Extension> {
        Some(&self.share.as_ref()?.extension).filter(|extension| !extension.is_empty())
    }

    /// `None` if there is nothing to store.
    pub(super) fn redelivered(&self) -> Option<&Redelivered> {
        Some(&self.share.as_ref()?.redelivered).filter(|redelivered| !redelivered.is_empty())
    }
}

impl Positions {
    pub(super) const SHARE_SECTION: u16 = 23;
    pub(super) const SHARE_EXTENSION_SECTION: u16 = 27;
    pub(super) const REDELIVERY_SECTION: u16 = 28;

    pub(super) fn put_redelivery_section(&self, out: &mut BytesMut) {
        if !self.shares().has_redeliveries() {
            return;
        }
        let rows = self.iter().filter_map(|(topic, group, row)| {
            let redelivered = row.redelivered()?;
            Some(((topic, group.clone()), redelivered))
        });
        put_section(out, Self::REDELIVERY_SECTION, |out| out.put_rows(self.shares().redelivered, rows));
    }

    pub(super) fn put_share_extension_section(&self, out: &mut BytesMut) {
        if !self.shares().has_extensions() {
            return;
        }
        let rows = self.iter().filter_map(|(topic, group, row)| {
            let extension = row.extension()?;
            Some(((topic, group.clone()), extension))
        });
        put_section(out, Self::SHARE_EXTENSION_SECTION, |out| out.put_rows(self.shares().extended, rows));
    }

    pub(super) fn put_share_section(&self, out: &mut BytesMut) {
        if self.shares().is_empty() {
            return;
        }
        let rows = self.iter().filter_map(|(topic, group, row)| {
            let runs = row.share.as_deref()?;
            Some(((topic, group.clone()), runs))
        });
        put_section(out, Self::SHARE_SECTION, |out| out.put_rows(self.shares().groups, rows));
    }
}

impl Tables {
    pub(super) fn read_share_section(&mut self, sections: &Sections) -> Result<(), Error> {
        let Some(rows) = sections.get(Positions::SHARE_SECTION) else { return Ok(()) };
        Reader::read_all(rows, |reader| self.decode_share_rows(reader))?;
        if self.positions.shares().is_empty() {
            return Err(Error::Inconsistent("a section has no rows"));
        }
        Ok(())
    }

    pub(super) fn read_share_extension_section(&mut self, sections: &Sections) -> Result<(), Error> {
        if sections.get(Positions::SHARE_EXTENSION_SECTION).is_none() {
            return Ok(());
        }
        let rows: SortedMap<(TopicId, GroupName), Extension> =
            sections.read(Positions::SHARE_EXTENSION_SECTION)?;
        if rows.is_empty() {
            return Err(Error::Inconsistent("a section has no rows"));
        }
        for ((topic, group), extension) in rows {
            if extension.is_empty() || self.share_runs(topic, &group).is_none() {
                return Err(Error::Inconsistent("a row of locks is empty or has no share group"));
            }
            self.update_extension(topic, &group, |stored| *stored = extension);
        }
        Ok(())
    }

    pub(super) fn read_redelivery_section(&mut self, sections: &Sections) -> Result<(), Error> {
        if sections.get(Positions::REDELIVERY_SECTION).is_none() {
            return Ok(());
        }
        let rows: SortedMap<(TopicId, GroupName), Redelivered> =
            sections.read(Positions::REDELIVERY_SECTION)?;
        if rows.is_empty() {
            return Err(Error::Inconsistent("a section has no rows"));
        }
        for ((topic, group), redelivered) in rows {
            if redelivered.is_empty() || self.share_runs(topic, &group).is_none() {
                return Err(Error::Inconsistent("a row of redeliveries is empty or has no share group"));
            }
            self.update_redelivered(topic, &group, |stored| *stored = redelivered);
        }
        Ok(())
    }

    fn decode_share_rows(&mut self, reader: &mut Reader) -> Result<(), Error> {
        for row in reader.rows()? {
            let ((topic, group), runs): ((TopicId, GroupName), ShareRuns) = row?;
            let row = self.positions.get(topic, &group).filter(|row| row.kafka.is_none());
            let row = row.ok_or(Error::Inconsistent("a share group has no positions, or has offsets"))?;
            if !runs.spans().all(|progress| row.has_position_for(progress.span)) {
                return Err(Error::Inconsistent("a share group has runs without a position"));
            }
            self.positions.update(topic, &group, |row| row.share = Some(Box::new(runs)));
        }
        Ok(())
    }
}
