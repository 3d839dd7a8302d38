//! Replays scanned records to find the end of the log, each group's state, and the groups affected by lost
//! records.
//!
//! Gaps in the log-wide serials give the number of lost records, and gaps in a group's own serials attribute
//! them to that group. If every lost record is attributed, no other group is affected.
//!
//! Otherwise the loss may include a newer record of any group whose last record precedes it, or records of an
//! unknown group. A group is unaffected if its latest record and all its live entries follow the loss.

use std::collections::VecDeque;

use bytes::Bytes;
use types::collections::SortedMap;
use types::{Term, VnodeId};

use super::super::group::StoredEntry;
use super::super::request::{HardState, LogEvent, SnapshotMark};
use super::scan::{Item, Scan};
use crate::format::raft_log::{Header, Kind, LogPosition, MARK_GROUP, Update};

/// The result of replaying the log.
#[derive(Debug, Default)]
pub(super) struct ReplayOutcome {
    /// Position of the next record, or `None` if the log has no bytes.
    pub(super) end: Option<LogPosition>,
    /// Everything below was durable before the log was read.
    pub(super) durable: LogPosition,
    /// Whether anything but zeros was dropped at the end.
    pub(super) torn: bool,
    /// Serial of the last record, lost ones included.
    pub(super) serial: u64,
    /// Group serial of the last mark record.
    pub(super) mark_serial: u64,
    pub(super) groups: SortedMap<VnodeId, ReplayedGroup>,
    pub(super) damage: Vec<LogEvent>,
    /// Serial of the last lost record; 0 when none was lost.
    pub(super) lost_upto: u64,
    pub(super) unlisted_possible: bool,
}

/// One group's state, rebuilt from its records.
#[derive(Debug, Default)]
pub(super) struct ReplayedGroup {
    hard: HardState,
    snapshot: SnapshotMark,
    last: u64,
    entries: SortedMap<u64, ReplayedEntry>,
    /// Group serial of the group's last record. `serial` and `file` describe the same record.
    pub(super) group_serial: u64,
    pub(super) serial: u64,
    pub(super) file: u64,
    /// Group serial of the last record known to be lost, or 0.
    missing_upto: u64,
    /// The last record is a forget record.
    pub(super) forgotten: bool,
    /// Why the group's state cannot be trusted, if it is damaged.
    pub(super) damage: Option<String>,
}

#[derive(Debug)]
struct ReplayedEntry {
    term: Term,
    data: Bytes,
    group_serial: u64,
    file: u64,
}

/// The state of an intact group.
pub(super) struct RecoveredState {
    pub(super) hard: HardState,
    pub(super) snapshot: SnapshotMark,
    pub(super) entries: VecDeque<StoredEntry>,
}

/// Replays the scanned items.
pub(super) fn replay(scan: Scan) -> ReplayOutcome {
    let tail_start = find_tail_start(&scan);
    let mut outcome = ReplayOutcome { durable: scan.durable, ..ReplayOutcome::default() };
    let (kept, dropped) = scan.items.split_at(tail_start);
    outcome.end = dropped.first().map(Item::start).or_else(|| kept.last().map(end_of));
    outcome.torn = dropped.iter().any(|item| match item {
        Item::Gap { zero, .. } => !zero,
        Item::Record { .. } | Item::CorruptPayload { .. } => true,
    });
    let mut losses = LossTracker::default();
    for (at, item) in kept.iter().enumerate() {
        match item {
            Item::Gap { start, .. } => {
                let next = scan.items[at..].iter().find_map(Item::header);
                losses.on_gap(*start, next.map(|header| header.serial));
            }
            Item::CorruptPayload { start, header } => {
                losses.on_header(header, *start);
                let file = start.file;
                let position = start.at;
                outcome.damage.push(LogEvent::Damage { file, position, records: Some(1) });
                losses.attributed += outcome.advance_serial(header, start.file);
                outcome.group(header).missing_upto = header.group_serial;
            }
            Item::Record { start, header, update } => {
                losses.on_header(header, *start);
                losses.attributed += outcome.advance_serial(header, start.file);
                outcome.apply(header, update.as_ref(), start.file);
            }
        }
    }
    outcome.finish(losses);
    outcome
}

fn end_of(item: &Item) -> LogPosition {
    let start = item.start();
    let len = item.header().map_or(0, |header| header.record_len() as u64);
    LogPosition { at: start.at + len, ..start }
}

/// Index of the first item that belongs to an incomplete flush or to the unused space at the end of the log.
fn find_tail_start(scan: &Scan) -> usize {
    let starts_tail = |(at, item): (usize, &Item)| {
        let durable = item.start() < scan.durable;
        !item.is_intact() && !durable && !is_file_padding(&scan.items, at)
    };
    scan.items.iter().enumerate().position(starts_tail).unwrap_or(scan.items.len())
}

/// Whether a gap is the unused end of a file after a roll, in which case the next file continues with the
/// next serial. Such a gap starts exactly at the `durable_before` of the next file's first record.
fn is_file_padding(items: &[Item], at: usize) -> bool {
    let is_gap = items[at].header().is_none();
    let prev_serial = items[..at].iter().rev().find_map(Item::header).map(|header| header.serial);
    let next = items[at + 1..].iter().find(|item| item.header().is_some());
    let continues = next.is_some_and(|next| {
        let later_file = next.start().file > items[at].start().file;
        later_file
            && next.header().map(|header| header.serial) == prev_serial.map(|serial| serial.saturating_add(1))
    });
    is_gap && continues
}

/// Counts the records missing between decoded records.
#[derive(Default)]
struct LossTracker {
    last_serial: Option<u64>,
    /// Where the gap before the next record begins.
    gap: Option<LogPosition>,
    /// Serial of the first record after a gap that ends the retained items.
    next: Option<u64>,
    count: u64,
    unknown: bool,
    upto: u64,
    attributed: u64,
    log_events: Vec<LogEvent>,
}

impl LossTracker {
    fn on_gap(&mut self, start: LogPosition, next_serial: Option<u64>) {
        self.gap.get_or_insert(start);
        self.next = next_serial;
    }

    fn on_header(&mut self, header: &Header, start: LogPosition) {
        let gap = self.gap.take();
        self.next = None;
        self.count_lost_before(header.serial, gap, start);
        self.last_serial = Some(header.serial);
    }

    fn count_lost_before(&mut self, serial: u64, gap: Option<LogPosition>, start: LogPosition) {
        let at = gap.unwrap_or(start);
        let records = match self.last_serial {
            Some(last) if serial == last.saturating_add(1) => return,
            Some(last) => Some(serial.saturating_sub(last).saturating_sub(1)),
            // The oldest file may begin with any serial, but not with a gap.
            None if gap.is_none() => return,
            None => None,
        };
        self.count += records.unwrap_or_default();
        self.unknown |= records.is_none();
        self.upto = serial.saturating_sub(1);
        self.log_events.push(LogEvent::Damage { file: at.file, position: at.at, records });
    }

    /// Accounts for a gap below the durable position that ends the retained items. The record after it
    /// belongs to a torn flush.
    fn finish(&mut self) {
        if let (Some(gap), Some(next)) = (self.gap, self.next) {
            self.count_lost_before(next, Some(gap), gap);
            self.last_serial = Some(next.saturating_sub(1));
        }
    }
}

impl ReplayOutcome {
    fn group(&mut self, header: &Header) -> &mut ReplayedGroup {
        self.groups.entry(header.group).or_default()
    }

    /// Advances a group to this record, and returns how many of its records are missing immediately before
    /// it.
    fn advance_serial(&mut self, header: &Header, file: u64) -> u64 {
        let known = self.groups.contains_key(&header.group);
        let group = self.group(header);
        let missing = header.group_serial.saturating_sub(group.group_serial.saturating_add(1));
        group.group_serial = header.group_serial;
        group.serial = header.serial;
        group.file = file;
        // A group's earlier records may simply have been deleted with an old file.
        if !known || missing == 0 {
            return 0;
        }
        group.missing_upto = header.group_serial - 1;
        missing
    }

    fn apply(&mut self, header: &Header, update: Option<&Update>, file: u64) {
        let serial = header.group_serial;
        let group = self.group(header);
        match (header.kind, update) {
            (Kind::Update, Some(update)) => group.update(update, serial, file),
            (Kind::Forget, _) => {
                let ReplayedGroup { group_serial, serial, file, .. } = *group;
                *group =
                    ReplayedGroup { group_serial, serial, file, forgotten: true, ..ReplayedGroup::default() };
            }
            (Kind::Update, None) | (Kind::Mark, _) => {}
        }
    }

    fn finish(&mut self, mut losses: LossTracker) {
        losses.finish();
        self.serial = losses.last_serial.unwrap_or_default();
        self.lost_upto = losses.upto;
        self.damage.append(&mut losses.log_events);
        self.mark_serial = self.groups.remove(&MARK_GROUP).map_or(0, |marks| marks.group_serial);
        self.unlisted_possible = losses.unknown || losses.count > losses.attributed;
        for group in self.groups.values_mut() {
            let may_miss_later = self.unlisted_possible && group.serial < losses.upto;
            group.damage = group.find_damage(may_miss_later);
        }
    }
}

impl ReplayedGroup {
    fn update(&mut self, update: &Update, group_serial: u64, file: u64) {
        self.forgotten = false;
        let Update { term, voted_for, commit, .. } = *update;
        self.hard = HardState { term, voted_for, commit };
        self.snapshot = SnapshotMark { index: update.snapshot_index, term: update.snapshot_term };
        self.last = update.last.0;
        if !update.entries.is_empty() {
            self.entries.split_off(&update.first.0);
            for (index, (term, data)) in (update.first.0..).zip(&update.entries) {
                let term = *term;
                let data = data.clone();
                self.entries.insert(index, ReplayedEntry { term, data, group_serial, file });
            }
        }
        if let Some(past) = self.last.checked_add(1) {
            self.entries.split_off(&past);
        }
        self.entries = self.entries.split_off(&(self.snapshot.index.0.saturating_add(1)));
    }

    fn find_damage(&self, may_miss_later: bool) -> Option<String> {
        if may_miss_later {
            return Some("its latest record may have been lost".to_owned());
        }
        if self.missing_upto == self.group_serial {
            return Some("its last record is damaged".to_owned());
        }
        if let Some((index, _)) = self.entries.iter().find(|(_, e)| e.group_serial <= self.missing_upto) {
            return Some(format!("a record after the one containing entry {index} is lost"));
        }
        let expected = self.snapshot.index.0 + 1..=self.last;
        if !self.entries.keys().copied().eq(expected) {
            return Some(format!("entries between {} and {} are lost", self.snapshot.index, self.last));
        }
        None
    }

    /// Extracts an intact group's state. Entries are copied so that they do not keep whole files in memory.
    pub(super) fn to_state(&self) -> RecoveredState {
        let stored = |e: &ReplayedEntry| StoredEntry {
            term: e.term,
            data: Bytes::copy_from_slice(&e.data),
            file: e.file,
        };
        RecoveredState {
            hard: self.hard,
            snapshot: self.snapshot,
            entries: self.entries.values().map(stored).collect(),
        }
    }

    pub(super) fn snapshot(&self) -> SnapshotMark {
        self.snapshot
    }
}
