//! What a read may return, given what was acknowledged before it was sent.
//!
//! Always:
//! - `FALSE-END`: a reader gets an empty page only if it has every record acknowledged before its request.
//! - `SEEK`: a seek to the end passes the records acknowledged before it, and none sent after its reply.
//! - INV-42: a group's members process every record, and again after a reset to the start.
//!
//! While the run is calm:
//! - INV-44: a fetch or stream, on any node, starts after the commits acknowledged before it was sent.
//! - P-38: members get a record again only if it went to one that left without committing it.
//! - `HAND-OVER`: a member gets a key only once the others have committed their records of that key.
//!
//! Times are the world's request numbers, which order events more finely than its clock.

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};
use types::record::Record;

use super::super::model::{Model, Progress, RecordId, record_label};
use crate::invariants::{Violation, delivery, ensure};

#[derive(Default)]
pub(super) struct Checker {
    /// A time by which each record had been acknowledged or read.
    required_at: SortedMap<RecordId, u64>,
    /// What the standalone consumer has received, and when the commit of each record was acknowledged.
    pub(super) standalone: Progress,
    committed_at: SortedMap<RecordId, u64>,
    members: Progress,
    /// The key of each record that members have received but not begun to commit, and its member unless that
    /// has left.
    uncommitted: SortedMap<RecordId, (Option<Bytes>, Option<usize>)>,
    /// The latest delivery of each record that a member went on to commit.
    processed_at: SortedMap<RecordId, u64>,
    /// When the acknowledged reset was sent.
    pub(super) reset_at: u64,
}

impl Checker {
    /// Must precede every request.
    pub(super) fn note_required(&mut self, required: &SortedSet<RecordId>, now: u64) {
        if required.len() > self.required_at.len() {
            required.iter().for_each(|id| _ = self.required_at.entry(*id).or_insert(now));
        }
    }

    /// Checks the end that a request sent at `sent_at` reports. The reader needs no record that `is_done`.
    pub(super) fn check_end(
        &self,
        caller: &str,
        sent_at: u64,
        is_done: impl Fn(RecordId) -> bool,
    ) -> Result<(), Violation> {
        let missing = self.required_at.iter().find(|(id, at)| **at < sent_at && !is_done(**id));
        missing.map_or(Ok(()), |(id, _)| {
            let detail = format!("{caller} was notified that the topic ends before {}", record_label(*id));
            Err(Violation::new("FALSE-END", detail))
        })
    }

    /// Checks a record that follows the cursor of a seek to the end.
    pub(super) fn check_after_seek(&self, caller: &str, sent_at: u64, id: RecordId) -> Result<(), Violation> {
        ensure(self.required_at.get(&id).is_none_or(|at| *at > sent_at), "SEEK", || {
            format!("{caller} sought the end, but stopped before {}", record_label(id))
        })
    }

    pub(super) fn on_standalone_commit(&mut self, ids: &[RecordId], now: u64) {
        ids.iter().for_each(|id| _ = self.committed_at.entry(*id).or_insert(now));
    }

    /// Checks a record of a read that started at the standalone consumer's committed positions.
    pub(super) fn check_uncommitted(
        &self,
        caller: &str,
        sent_at: u64,
        id: RecordId,
    ) -> Result<(), Violation> {
        match self.committed_at.get(&id) {
            Some(at) if *at < sent_at => Err(delivery::redelivered(caller, record_label(id))),
            _ => Ok(()),
        }
    }

    pub(super) fn on_member_record(
        &mut self,
        model: &mut Model,
        (member, caller): (usize, &str),
        record: &Record,
        is_calm: bool,
    ) -> Result<(), Violation> {
        let (id, is_repeated) = model.read_for_group(0, &mut self.members, record)?;
        let before = self.uncommitted.insert(id, (record.key.clone(), Some(member)));
        if !is_calm {
            return Ok(());
        }
        if is_repeated && !matches!(before, Some((_, None))) {
            return Err(delivery::delivered_twice(caller, record_label(id)));
        }
        let earlier = self.uncommitted.iter().find(|(other, (key, holder))| {
            key.is_some()
                && *key == record.key
                && *holder != Some(member)
                && model.order_index(**other) < model.order_index(id)
        });
        earlier.map_or(Ok(()), |(other, (_, holder))| {
            let id = record_label(id);
            let other = record_label(*other);
            let detail =
                format!("{caller} received {id}, but {other} of its key is uncommitted at {holder:?}");
            Err(Violation::new("HAND-OVER", detail))
        })
    }

    /// A member begins to commit the records that it received at `received_at`.
    pub(super) fn on_processed(&mut self, ids: &[RecordId], received_at: u64) {
        for id in ids {
            self.uncommitted.remove(id);
            let at = self.processed_at.entry(*id).or_default();
            *at = received_at.max(*at);
        }
    }

    pub(super) fn on_member_left(&mut self, member: usize) {
        self.uncommitted.values_mut().for_each(|(_, holder)| _ = holder.take_if(|it| *it == member));
    }

    pub(super) fn find_unprocessed(&self, required: &SortedSet<RecordId>) -> Option<String> {
        let is_missing = |id: &&RecordId| self.processed_at.get(id).is_none_or(|at| *at < self.reset_at);
        let id = record_label(*required.iter().find(is_missing)?);
        Some(format!("no member has processed {id} since request {}", self.reset_at))
    }
}
