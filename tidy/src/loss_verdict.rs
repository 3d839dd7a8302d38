//! Leaves one place that decides whether a record is lost: `Attempts`, in the broker's `replica/attempts.rs`.

use crate::broker_layers::ROOT;
use crate::tree::{files, strip_comments_and_strings};

/// The code that tries a segment's sources in turn.
const READERS: &[&str] = &[
    "admin/backup.rs",
    "maintenance/compaction/pass.rs",
    "maintenance/repair/gap_copy.rs",
    "read/range_reader/fallback.rs",
    "read/search.rs",
    "tier/copy.rs",
    "write/range_writer/idempotence/",
];

/// Finds the store's `Error::Damaged` under any alias. Compaction's `Stall::Damaged` has named fields.
fn judges_damage(text: &str) -> bool {
    let code = strip_comments_and_strings(text);
    ["Damaged(", "DamageClass", "is_data_corruption"].iter().any(|word| code.contains(word))
}

#[test]
fn readers_leave_the_verdict_to_attempts() {
    for reader in READERS {
        let prefix = format!("{ROOT}{reader}");
        let mut is_found = false;
        for file in files().iter().filter(|file| file.path.starts_with(&prefix)) {
            assert!(!judges_damage(&file.text), "{}: pass failed reads to `Attempts::record`", file.path);
            is_found = true;
        }
        assert!(is_found, "{reader} has moved");
    }
}

#[test]
fn rule_detects_violations() {
    assert!(judges_damage("Reply::Failed(E::Damaged(_)) => true,"));
    assert!(!judges_damage("Stall::Damaged { segment, .. } // Error::Damaged(_)"));
}
