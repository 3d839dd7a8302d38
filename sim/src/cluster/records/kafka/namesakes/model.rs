//! What was written under each name, and where the final reads found it. A record's value is its number.
//!
//! - INV-1: an acknowledged record is in some topic, unless its transaction did not commit.
//! - `NAMESAKE`: that topic had the name at some moment between the request and its acknowledgement.
//! - INV-10: a record is stored once, and a writer's acknowledged records are in send order.
//! - `TXN-ATOMIC`: a transaction is visible in all of its topics or in none, whichever were in the trash when it
//!   ended.

use types::TopicId;
use types::collections::{SortedMap, SortedSet};

use super::{Checked, NAMES};
use crate::invariants::{Violation, ensure};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Partition {
    pub(super) name: usize,
    pub(super) number: i32,
}

/// Whether readers must see a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Visibility {
    Forbidden,
    Allowed,
    Required,
}

#[derive(Debug)]
pub(super) struct Write {
    client: usize,
    pub(super) partition: Partition,
    pub(super) visibility: Visibility,
    /// Indexes into the name's holders.
    holder_at_send: usize,
    holder_at_ack: Option<usize>,
    pub(super) found: Option<Place>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) topic: TopicId,
    /// The number of visible records before this one in its partition.
    pub(super) index: usize,
}

#[derive(Default)]
pub(super) struct Model {
    /// The topics that have had each name, in turn. `None` follows an acknowledged deletion.
    holders: [Vec<Option<TopicId>>; NAMES],
    pub(super) writes: Vec<Write>,
    /// The records of each transaction that was asked to commit.
    pub(super) transactions: Vec<Vec<usize>>,
    logs: SortedMap<(TopicId, Partition), Vec<usize>>,
}

impl Model {
    pub(super) fn set_holder(&mut self, name: usize, holder: Option<TopicId>) {
        if self.holders[name].last() != Some(&holder) {
            self.holders[name].push(holder);
        }
    }

    /// The topics that have had the name, oldest first.
    pub(super) fn topics_of(&self, name: usize) -> Vec<TopicId> {
        let mut seen = SortedSet::new();
        self.holders[name].iter().flatten().copied().filter(|topic| seen.insert(*topic)).collect()
    }

    fn current_holder(&self, name: usize) -> usize {
        self.holders[name].len().saturating_sub(1)
    }

    /// Returns the record's number.
    pub(super) fn on_send(&mut self, client: usize, partition: Partition, visibility: Visibility) -> usize {
        let holder_at_send = self.current_holder(partition.name);
        self.writes.push(Write {
            client,
            partition,
            visibility,
            holder_at_send,
            holder_at_ack: None,
            found: None,
        });
        self.writes.len() - 1
    }

    pub(super) fn on_ack(&mut self, record: usize) {
        self.writes[record].holder_at_ack = Some(self.current_holder(self.writes[record].partition.name));
    }

    pub(super) fn set_visibility(&mut self, records: &[usize], visibility: Visibility) {
        for record in records {
            self.writes[*record].visibility = visibility;
        }
    }

    /// The number of a record that was read.
    pub(super) fn identify(&self, value: &[u8]) -> Result<usize, Violation> {
        let number = str::from_utf8(value).ok().and_then(|text| text.parse::<usize>().ok());
        let Some(record) = number.filter(|number| *number < self.writes.len()) else {
            return Err(Violation::new("INV-3", format!("nobody wrote {value:?}")));
        };
        let write = &self.writes[record];
        ensure(write.visibility != Visibility::Forbidden, "INV-3", || {
            format!("record {record} was refused or never committed, but is read: {write:?}")
        })?;
        Ok(record)
    }

    /// Takes the next record of a topic's final read.
    pub(super) fn on_found(&mut self, topic: TopicId, partition: Partition, value: &[u8]) -> Checked {
        let record = self.identify(value)?;
        let write = &self.writes[record];
        let holders = &self.holders[partition.name];
        let describe =
            || format!("record {record} is in {partition:?} of {topic}: {write:?}; holders {holders:?}");
        ensure(write.found.is_none() && write.partition == partition, "INV-10", describe)?;
        let last = write.holder_at_ack.unwrap_or(holders.len() - 1);
        ensure(holders[write.holder_at_send..=last].contains(&Some(topic)), "NAMESAKE", describe)?;
        let log = self.logs.entry((topic, partition)).or_default();
        let is_overtaken =
            log.iter().any(|other| *other > record && self.writes[*other].client == write.client);
        ensure(write.holder_at_ack.is_none() || !is_overtaken, "INV-10", describe)?;
        self.writes[record].found = Some(Place { topic, index: log.len() });
        log.push(record);
        Ok(())
    }

    pub(super) fn check_writes(&self) -> Checked {
        for records in &self.transactions {
            let found = records.iter().filter(|record| self.writes[**record].found.is_some()).count();
            ensure(found == 0 || found == records.len(), "TXN-ATOMIC", || {
                format!("only {found} of the records {records:?} are visible")
            })?;
        }
        for (record, write) in self.writes.iter().enumerate() {
            ensure(write.found.is_some() || write.visibility != Visibility::Required, "INV-1", || {
                format!("no topic has record {record}: {write:?}")
            })?;
        }
        Ok(())
    }
}
