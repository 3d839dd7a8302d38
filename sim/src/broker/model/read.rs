//! Checks the pages that readers receive and updates the model from them.
//!
//! Each record must be the next one for its key from the reader's position, with no duplicates and no
//! required record skipped. The first reader to reach a record with an unknown outcome fixes that outcome
//! permanently.

use std::fmt::Display;
use std::rc::Rc;

use bytes::Bytes;

use super::BootId;
use super::keyspace::{Span, contains};
use super::log::{Log, Outcome, RecordId};
use super::position::{KeylessState, Position};
use crate::invariants::{Violation, delivery, ensure, recovery, segments};

/// Where a reader's start position comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum ReaderKind {
    /// A cursor, or the beginning of the topic.
    Cursor,
    /// A consumer group's committed position.
    Group,
    /// The previous push on a stream.
    Stream,
}

/// A delivered page and its context.
pub(in super::super) struct Page<'a> {
    pub(in super::super) caller: &'a dyn Display,
    pub(in super::super) reader: ReaderKind,
    pub(in super::super) start: &'a Position,
    /// The encoded records.
    pub(in super::super) records: &'a [Bytes],
    /// The append time of each record, if reported.
    pub(in super::super) times: Option<Vec<u64>>,
    /// The key spans assigned to the reader. `None` means the whole keyspace.
    pub(in super::super) covers: Option<Rc<[Span]>>,
    /// The topic never had more than one range.
    pub(in super::super) single_range: bool,
    pub(in super::super) boot_id: BootId,
    pub(in super::super) power_lost: Option<BootId>,
}

/// The positions before and after a page, narrowed by its contents.
pub(in super::super) struct PageBounds {
    pub(in super::super) start: Position,
    pub(in super::super) end: Position,
}

impl Log {
    /// Checks a page and resolves the unknown outcomes it reveals.
    pub(in super::super) fn read(&mut self, page: &Page<'_>) -> Result<PageBounds, Violation> {
        let mut bounds = PageBounds {
            start: page.start.clone(),
            end: page.start.clone().restricted_to(page.covers.clone()),
        };
        let mut last = None;
        for (nth, record) in page.records.iter().enumerate() {
            let id = self.find(record);
            let id = id.ok_or_else(|| {
                Violation::new(
                    "INV-3",
                    format!("{}: record {nth} was never produced to this topic", page.caller),
                )
            })?;
            let entry = self.entry(id);
            let order = (entry.batch, entry.index);
            ensure(!(page.single_range && last.is_some_and(|last| last > order)), "INV-10", || {
                format!("{} was read after a record that was sent later", self.label(id))
            })?;
            last = Some(order);
            self.check_assigned(page, id)?;
            match id {
                RecordId::Keyed { key, at } => self.read_keyed(page, &mut bounds, key, at)?,
                RecordId::Keyless(at) => self.read_keyless(page, &mut bounds, at)?,
            }
            if let Some(times) = &page.times {
                self.check_append_time(id, times[nth])?;
            }
        }
        if page.records.is_empty() {
            self.check_empty_page(page, &mut bounds)?;
        }
        Ok(bounds)
    }

    fn check_assigned(&self, page: &Page<'_>, id: RecordId) -> Result<(), Violation> {
        let (Some(covers), Some(key_hash)) = (&page.covers, self.key_hash_of(id)) else { return Ok(()) };
        ensure(covers.iter().any(|span| contains(*span, key_hash)), "INV-42", || {
            format!("{} received {}, whose key is outside its assignment", page.caller, self.label(id))
        })
    }

    fn read_keyed(
        &mut self,
        page: &Page<'_>,
        bounds: &mut PageBounds,
        key: usize,
        at: usize,
    ) -> Result<(), Violation> {
        let id = RecordId::Keyed { key, at };
        let candidates = bounds.end.candidates(key).to_vec();
        let legal: Vec<usize> = candidates
            .iter()
            .copied()
            .filter(|candidate| *candidate <= at && self.may_skip(key, *candidate, at))
            .collect();
        let Some(&latest) = legal.last() else {
            return Err(self.order_violation(page, key, &candidates, at));
        };
        for entry in &mut self.keys[key].entries[latest..at] {
            match entry.outcome {
                Outcome::Pending => entry.skipped = true,
                Outcome::Unknown(_) => entry.outcome = Outcome::Absent(None),
                Outcome::Acked(_) | Outcome::Present | Outcome::Absent(_) => {}
            }
        }
        self.mark_read(page, id)?;
        if bounds.start.candidates(key) == candidates {
            bounds.start.set_candidates(key, legal);
        }
        bounds.end.set_candidates(key, vec![at + 1]);
        Ok(())
    }

    /// Whether a reader may skip records `from..to` of a key.
    fn may_skip(&self, key: usize, from: usize, to: usize) -> bool {
        let entries = &self.keys[key].entries;
        let batch = entries[to].batch;
        entries[from..to].iter().all(|entry| !entry.outcome.is_required() && entry.batch != batch)
    }

    /// Builds the violation for a record that is not the next one for its key.
    fn order_violation(&self, page: &Page<'_>, key: usize, candidates: &[usize], at: usize) -> Violation {
        let label = self.label(RecordId::Keyed { key, at });
        let from = candidates.iter().rev().find(|candidate| **candidate <= at);
        let Some(&from) = from else { return duplicate_violation(page, label) };
        let batch = self.keys[key].entries[at].batch;
        let skipped = (from..at).find(|at| {
            let entry = &self.keys[key].entries[*at];
            entry.outcome.is_required() || entry.batch == batch
        });
        self.missing_violation(page, RecordId::Keyed { key, at: skipped.unwrap_or(from) })
    }

    /// Builds the most specific violation for a skipped required record.
    fn missing_violation(&self, page: &Page<'_>, id: RecordId) -> Violation {
        let label = self.label(id);
        let acked = match self.entry(id).outcome {
            Outcome::Acked(boot_id) => Some(boot_id),
            _ => None,
        };
        let lost = acked.is_some_and(|boot_id| page.power_lost.is_some_and(|lost| lost >= boot_id));
        let checks = [
            segments::survives_power_loss(label, acked.is_some(), lost && page.reader == ReaderKind::Cursor),
            ensure(page.reader != ReaderKind::Group, "INV-42", || {
                format!("{} skipped {label}, which its group never received", page.caller)
            }),
            ensure(!self.entry(id).read, "INV-43", || {
                format!("{} skipped {label}, which has been read before", page.caller)
            }),
            ensure(false, "INV-3", || format!("{label} was acknowledged but is missing")),
        ];
        checks.into_iter().find_map(Result::err).expect("the last check always fails")
    }

    fn read_keyless(&mut self, page: &Page<'_>, bounds: &mut PageBounds, at: usize) -> Result<(), Violation> {
        let id = RecordId::Keyless(at);
        if bounds.end.keyless(at) == KeylessState::Read {
            return Err(duplicate_violation(page, self.label(id)));
        }
        self.mark_read(page, id)?;
        if bounds.start.keyless(at) == KeylessState::Either {
            bounds.start.set_keyless(at, KeylessState::Unread);
        }
        bounds.end.mark_keyless_delivered(at);
        Ok(())
    }

    /// Checks that a record may be visible. It then becomes required, along with all records stored
    /// atomically with it.
    fn mark_read(&mut self, page: &Page<'_>, id: RecordId) -> Result<(), Violation> {
        let label = self.label(id);
        let entry = self.entry_mut(id);
        entry.read = true;
        let batch = entry.batch;
        let outcome = entry.outcome;
        let atomic = self.batches[batch].atomic || page.single_range;
        match outcome {
            Outcome::Acked(_) | Outcome::Present => return Ok(()),
            Outcome::Pending => {
                ensure(!atomic, "INV-41", || format!("{label} was read before it was acknowledged"))?
            }
            Outcome::Unknown(_) => {}
            Outcome::Absent(reason) => {
                delivery::refused_is_absent(label, reason)?;
                ensure(false, "INV-41", || format!("{label} was read after it had been found absent"))?;
            }
        }
        for sibling in self.batches[batch].records.clone() {
            let together = atomic || key_of(sibling) == key_of(id);
            if together {
                let label = self.label(sibling);
                let entry = self.entry_mut(sibling);
                let absent = matches!(entry.outcome, Outcome::Absent(_)) || entry.skipped;
                ensure(!absent, "INV-3", || {
                    format!("{label} is absent, but another record of the same atomic write was read")
                })?;
                entry.outcome = Outcome::Present;
            }
        }
        Ok(())
    }

    /// Checks that no required record remains after an empty page.
    fn check_empty_page(&mut self, page: &Page<'_>, bounds: &mut PageBounds) -> Result<(), Violation> {
        for key in 0..self.keys.len() {
            if !bounds.end.covers_hash(self.key_hashes[key]) {
                continue;
            }
            let entries = &mut self.keys[key].entries;
            let end =
                entries.iter().rposition(|entry| entry.outcome.is_required()).map_or(0, |last| last + 1);
            let legal: Vec<usize> =
                bounds.end.candidates(key).iter().copied().filter(|candidate| *candidate >= end).collect();
            let Some(&latest) = legal.last() else {
                let label = self.label(RecordId::Keyed { key, at: end - 1 });
                return Err(recovery::premature_end(page.caller, label));
            };
            for entry in entries.iter_mut().skip(latest) {
                resolve_as_absent(&mut entry.outcome, page.boot_id);
            }
            bounds.start.set_candidates(key, legal.clone());
            bounds.end.set_candidates(key, legal);
        }
        if page.covers.is_some() {
            // The model does not know which keyless records are assigned to this reader.
            return Ok(());
        }
        for at in 0..self.keyless.len() {
            let required = self.keyless[at].outcome.is_required();
            match bounds.end.keyless(at) {
                KeylessState::Unread if required => {
                    return Err(recovery::premature_end(page.caller, self.label(RecordId::Keyless(at))));
                }
                KeylessState::Unread => resolve_as_absent(&mut self.keyless[at].outcome, page.boot_id),
                KeylessState::Either if required => {
                    bounds.start.set_keyless(at, KeylessState::Read);
                    bounds.end.set_keyless(at, KeylessState::Read);
                }
                KeylessState::Either | KeylessState::Read => {}
            }
        }
        Ok(())
    }

    /// Whether a reader at `position` certainly has records left to read.
    pub(in super::super) fn has_more(&self, position: &Position) -> bool {
        let keyed =
            (0..self.keys.len()).filter(|key| position.covers_hash(self.key_hashes[*key])).any(|key| {
                let latest = position.candidates(key).last().copied().unwrap_or(0);
                self.keys[key].entries.iter().skip(latest).any(|entry| entry.outcome.is_required())
            });
        let unread = |(at, entry): (usize, &super::log::Entry)| {
            entry.outcome.is_required() && position.keyless(at) == KeylessState::Unread
        };
        keyed || (position.covers().is_none() && self.keyless.iter().enumerate().any(unread))
    }

    /// Counts the required records at or after `position`. Returns `None` if the position is uncertain.
    pub(in super::super) fn lag(&self, position: &Position) -> Option<usize> {
        let mut count = 0;
        for (key, history) in self.keys.iter().enumerate() {
            let [candidate] = position.candidates(key) else { return None };
            count +=
                history.entries.iter().skip(*candidate).filter(|entry| entry.outcome.is_required()).count();
        }
        for (at, entry) in self.keyless.iter().enumerate() {
            match position.keyless(at) {
                KeylessState::Unread if entry.outcome.is_required() => count += 1,
                KeylessState::Unread | KeylessState::Read => {}
                KeylessState::Either => return None,
            }
        }
        Some(count)
    }
}

/// Recovery exposes everything that earlier boots stored, so an unknown record from one of them that is still
/// unread is absent.
fn resolve_as_absent(outcome: &mut Outcome, boot_id: BootId) {
    if let Outcome::Unknown(unknown_since) = outcome
        && *unknown_since < boot_id
    {
        *outcome = Outcome::Absent(None);
    }
}

fn key_of(id: RecordId) -> Option<usize> {
    match id {
        RecordId::Keyed { key, .. } => Some(key),
        RecordId::Keyless(_) => None,
    }
}

fn duplicate_violation(page: &Page<'_>, label: impl Display) -> Violation {
    match page.reader {
        ReaderKind::Group => delivery::redelivered(page.caller, label),
        ReaderKind::Cursor | ReaderKind::Stream => delivery::delivered_twice(page.caller, label),
    }
}
