//! `retention.bytes` keeps the newest records of a partition, and no older ones beyond a hole.

use crate::backup::ok;
use crate::process::{Fixture, wait_for};

#[test]
fn deleted_value_does_not_outlast_its_tombstone() {
    let fixture =
        &Fixture::new().with("MALACHI_SEGMENT_MAX_BYTES", "1").with("MALACHI_RETENTION_INTERVAL_MS", "100");
    let mut broker = fixture.start();
    broker.allow_log("retention");
    let input = tempfile::NamedTempFile::new().unwrap();
    let produce = |value: &str| {
        std::fs::write(&input, format!("k\t{value}\n")).unwrap();
        ok(fixture, &format!("produce t --format kv --tombstones --file {}", input.path().display()));
    };
    ok(fixture, "topic create t --set cleanup.policy=compact,delete --set min.compaction.lag.ms=3600000");
    produce("deleted");
    ok(fixture, "range split t 0 --yes");
    produce("");
    for value in ["first", "second", "third"] {
        produce(&format!("{value:.<1000}"));
    }
    ok(fixture, "topic alter t --set retention.bytes=1500 --yes");
    wait_for("retention", || !ok(fixture, "consume t").contains("first"));
    let output = ok(fixture, "consume t");
    assert_eq!(["deleted", "second", "third"].map(|value| output.contains(value)), [false, true, true]);
}
