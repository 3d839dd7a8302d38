//! File names in the Raft log directory.
//!
//! ```text
//! <sequence, 20 digits>-<salt, 8 hex digits>.wal      a log file
//! <group, 20 digits>-<index, 20 digits>.snap          a snapshot
//! <group, 20 digits>-<index, 20 digits>.snap.tmp      a snapshot being written; discarded by recovery
//! ```

use types::{RaftIndex, VnodeId};

use crate::disk::{Name, Path};
use crate::format::raft_log::FileIdentity;

/// A parsed file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
    Log(FileIdentity),
    Snapshot(VnodeId, RaftIndex),
    TempSnapshot(VnodeId, RaftIndex),
    Foreign,
}

pub(super) fn log_file(identity: FileIdentity) -> Path {
    path(&format!("{:020}-{:08x}.wal", identity.sequence, identity.salt))
}

pub(super) fn snapshot(group: VnodeId, index: RaftIndex) -> Path {
    path(&format!("{:020}-{:020}.snap", group.0, index.0))
}

pub(super) fn temp_snapshot(group: VnodeId, index: RaftIndex) -> Path {
    path(&format!("{:020}-{:020}.snap.tmp", group.0, index.0))
}

fn path(name: &str) -> Path {
    Path { dir: None, name: Name::new(name).expect("digits, a dash and a dot are allowed") }
}

/// Parses a file name. Anything that does not match a pattern exactly is foreign.
pub(super) fn parse(name: &str) -> FileKind {
    let parsed = if let Some(stem) = name.strip_suffix(".wal") {
        parse_log(stem)
    } else if let Some(stem) = name.strip_suffix(".snap") {
        parse_snapshot(stem).map(|(group, index)| FileKind::Snapshot(group, index))
    } else if let Some(stem) = name.strip_suffix(".snap.tmp") {
        parse_snapshot(stem).map(|(group, index)| FileKind::TempSnapshot(group, index))
    } else {
        None
    };
    parsed.unwrap_or(FileKind::Foreign)
}

fn parse_log(stem: &str) -> Option<FileKind> {
    let (sequence, salt) = stem.split_once('-')?;
    let hex = salt.len() == 8 && salt.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    let salt = u32::from_str_radix(salt, 16).ok().filter(|_| hex)?;
    Some(FileKind::Log(FileIdentity { sequence: parse_number(sequence)?, salt }))
}

fn parse_snapshot(stem: &str) -> Option<(VnodeId, RaftIndex)> {
    let (group, index) = stem.split_once('-')?;
    Some((VnodeId(parse_number(group)?), RaftIndex(parse_number(index)?)))
}

fn parse_number(digits: &str) -> Option<u64> {
    let canonical = digits.len() == 20 && digits.bytes().all(|b| b.is_ascii_digit());
    digits.parse().ok().filter(|_| canonical)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_others_are_foreign() {
        let identity = FileIdentity { sequence: 12, salt: 0xab };
        assert_eq!(parse(log_file(identity).name.as_str()), FileKind::Log(identity));
        let group = VnodeId(3);
        let index = RaftIndex(u64::MAX);
        assert_eq!(parse(snapshot(group, index).name.as_str()), FileKind::Snapshot(group, index));
        assert_eq!(parse(temp_snapshot(group, index).name.as_str()), FileKind::TempSnapshot(group, index));
        for foreign in [
            "lock",
            "1-000000ab.wal",
            "00000000000000000012-000000AB.wal",
            "00000000000000000012-+00000ab.wal",
            "99999999999999999999-000000ab.wal",
            "+0000000000000000012-000000ab.wal",
            "00000000000000000012.snap",
            "00000000000000000012-000000ab.wal.tmp",
        ] {
            assert_eq!(parse(foreign), FileKind::Foreign, "{foreign}");
        }
    }
}
