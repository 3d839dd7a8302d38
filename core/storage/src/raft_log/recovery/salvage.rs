//! Collects the intact entries and snapshots of a possibly damaged Raft directory, for the offline tools.
//!
//! The result may have holes and uncommitted entries, so no Raft replica may ever start from it.

use bytes::Bytes;
use types::collections::{SharedSort, SortedMap};
use types::{RaftIndex, Term, VnodeId};

use super::super::names::{self, FileKind};
use super::super::request::LogEvent;
use super::replay::replay;
use super::scan::{Item, Scan};
use crate::format::raft_log::{self, Kind};
use crate::format::raft_snapshot;

/// What is left of a Raft directory.
#[derive(Debug, Default)]
pub struct SalvagedLog {
    pub groups: SortedMap<VnodeId, SalvagedGroup>,
    /// One description per fault. A torn tail is not a fault.
    pub problems: Vec<String>,
    /// One description per damaged byte that was corrected in memory. A broker still rejects the file.
    pub corrections: Vec<String>,
    /// Whether a newer release wrote any file.
    pub is_newer_format: bool,
}

/// What is left of one Raft group.
#[derive(Debug, Default)]
pub struct SalvagedGroup {
    /// The last included index and the payload of the newest intact snapshot.
    pub snapshot: Option<(RaftIndex, Bytes)>,
    /// Entries by index. Compacted entries are included, because they can replace a corrupt snapshot.
    pub entries: SortedMap<u64, (Term, Bytes)>,
    /// The last index according to the last intact record.
    pub last: RaftIndex,
}

impl SalvagedLog {
    /// Parses the directory whose file names are `files`. `load` returns a file's content.
    pub fn parse(mut files: Vec<String>, mut load: impl FnMut(&str) -> Bytes) -> Self {
        let mut log = Self::default();
        let mut scan = Scan::default();
        files.shared_sort();
        for name in &files {
            match names::parse(name) {
                FileKind::Log(identity) => {
                    let bytes = log.correct(name, load(name), |file| raft_log::correct(identity, file));
                    if let Err(version) = scan.scan_file(identity, &bytes) {
                        log.is_newer_format = true;
                        log.problems.push(format!("Raft log file {name} has the newer format {version}"));
                    }
                }
                FileKind::Snapshot(..) => log.add_snapshot(name, load(name)),
                FileKind::TempSnapshot(..) | FileKind::Foreign => {}
            }
        }
        scan.items.iter().for_each(|item| log.add(item));
        log.check(scan);
        log
    }

    fn correct(&mut self, name: &str, bytes: Bytes, correct: impl Fn(&mut [u8]) -> Vec<usize>) -> Bytes {
        let mut bytes = Vec::from(bytes);
        let describe = |at| format!("Raft file {name} is corrupt at byte {at}, which its checksum corrects");
        self.corrections.extend(correct(&mut bytes).into_iter().map(describe));
        bytes.into()
    }

    fn add_snapshot(&mut self, name: &str, bytes: Bytes) {
        match raft_snapshot::decode_any(&self.correct(name, bytes, raft_snapshot::correct)) {
            Ok((id, payload)) => {
                self.groups.entry(id.group).or_default().snapshot = Some((id.index, payload))
            }
            Err(error) => {
                self.is_newer_format |= matches!(error, raft_snapshot::Error::NewerVersion(_));
                self.problems.push(format!("Raft snapshot {name}: {error}"));
            }
        }
    }

    fn add(&mut self, item: &Item) {
        match item {
            Item::Record { header, update: Some(update), .. } => {
                let SalvagedGroup { entries, last, .. } = self.groups.entry(header.group).or_default();
                *last = update.last;
                entries.extend((update.first.0..=update.last.0).zip(update.entries.iter().cloned()));
                entries.split_off(&(update.last.0 + 1));
            }
            Item::Record { header, .. } if header.kind == Kind::Forget => {
                self.groups.entry(header.group).or_default().entries.clear();
            }
            Item::Record { .. } | Item::CorruptPayload { .. } | Item::Gap { .. } => {}
        }
    }

    /// Reports the damage that startup would find.
    fn check(&mut self, scan: Scan) {
        if !scan.items.iter().any(Item::is_intact) {
            self.problems.push("the Raft log is missing or has no intact record".to_owned());
        }
        let outcome = replay(scan);
        for event in outcome.damage {
            if let LogEvent::Damage { file, position, .. } = event {
                self.problems.push(format!("Raft log file {file} is corrupt at byte {position}"));
            }
        }
        for (id, group) in outcome.groups {
            let snapshot = self.groups.get(&id).and_then(|group| group.snapshot.as_ref());
            let needed = group.snapshot().index;
            if snapshot.map_or(RaftIndex::ZERO, |(index, _)| *index) < needed {
                self.problems.push(format!("Raft group {id} has no intact snapshot at index {needed}"));
            }
            if group.forgotten {
                self.groups.remove(&id);
            }
            self.problems.extend(group.damage.map(|detail| format!("Raft group {id} is damaged: {detail}")));
        }
    }
}
