//! Builds the files of a Raft directory that holds only snapshots, for offline recovery.

use bytes::{Bytes, BytesMut};
use types::{RaftIndex, VnodeId};

use super::{SnapshotMark, names};
use crate::format::raft_log::{self, FileIdentity, LogPosition, RecordContext, Update};
use crate::format::raft_snapshot::{self, Id};

/// Returns the name and content of each file. Every group's log ends at `mark`. `salt` must be random.
#[must_use]
pub fn fresh_directory(
    snapshots: &[(VnodeId, Bytes)],
    mark: SnapshotMark,
    salt: u32,
) -> Vec<(String, Bytes)> {
    let identity = FileIdentity { sequence: 1, salt };
    let SnapshotMark { index, term } = mark;
    let update = Update {
        term,
        voted_for: None,
        commit: index,
        snapshot_index: index,
        snapshot_term: term,
        last: index,
        first: RaftIndex::ZERO,
        entries: Vec::new(),
    };
    let context = |at: usize, serial, group| {
        let durable_before = LogPosition { file: identity.sequence, at: at as u64 };
        RecordContext { identity, at: at as u64, serial, group, group_serial: 1, durable_before }
    };
    let mut files = Vec::new();
    let mut log = BytesMut::new();
    for (serial, (group, payload)) in (1..).zip(snapshots) {
        raft_log::encode_update(context(log.len(), serial, *group), &update, &mut log);
        let header = raft_snapshot::encode_header(Id { group: *group, index, term }, payload);
        files.push((names::snapshot(*group, index).to_string(), [&header[..], &payload[..]].concat().into()));
    }
    // Without the mark, damage to the last record would pass for a torn write.
    raft_log::encode_mark(context(log.len(), snapshots.len() as u64 + 1, raft_log::MARK_GROUP), &mut log);
    files.push((names::log_file(identity).to_string(), log.freeze()));
    files
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_log::SalvagedLog;

    #[test]
    fn salvage_corrects_any_one_byte_but_not_two() {
        let mark = SnapshotMark { index: RaftIndex(2), term: types::Term(1) };
        let files = fresh_directory(&[(VnodeId(0), "state".into())], mark, 7);
        let parse = |damaged: &str, positions: &[usize], error: u8| {
            let files: types::collections::SortedMap<_, _> = files.iter().cloned().collect();
            SalvagedLog::parse(files.keys().cloned().collect(), |name| {
                let mut bytes = files[name].to_vec();
                positions.iter().filter(|_| name == damaged).for_each(|at| bytes[*at] ^= error);
                bytes.into()
            })
        };
        for (name, bytes) in &files {
            for (at, error) in (0..bytes.len()).flat_map(|at| [1, 0x80, 0xff].map(|error| (at, error))) {
                let log = parse(name, &[at], error);
                assert_eq!((log.problems.len(), log.corrections.len()), (0, 1), "{name} at {at}: {log:?}");
                assert!(log.corrections[0].contains(&format!("byte {at},")));
                assert_eq!(log.groups[&VnodeId(0)].snapshot, Some((mark.index, "state".into())));
            }
            let log = parse(name, &[45, 46], 1);
            assert!(log.corrections.is_empty() && !log.problems.is_empty(), "{log:?}");
        }
    }
}
