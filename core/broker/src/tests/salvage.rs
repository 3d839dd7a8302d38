//! Tests the metadata that the offline tools rebuild from a compacted Raft log.

use storage::raft_log::SalvagedLog;

use super::{TestBroker, create, produce};
use crate::Reply;
use crate::metadata::salvage::SalvagedCatalog;

#[test]
fn snapshots_and_log_files_stand_in_for_each_other() {
    let mut broker = TestBroker::with(|config| config.snapshot_entries = 10);
    assert_eq!(broker.call(create("t")), Reply::DONE);
    for range in 0..12 {
        broker.call(produce("t", &["a", "b"]));
        broker.call(super::split(range));
    }
    let files = broker.raft.read_all();
    let without = |suffix: &str| {
        let names = files.keys().filter(|name| !name.ends_with(suffix)).cloned().collect();
        SalvagedCatalog::new(SalvagedLog::parse(names, |name| files[name].clone()))
    };
    let [intact, log_only, snapshots_only] = [".tmp", ".snap", ".wal"].map(without);
    assert_eq!(intact.problems, [""; 0]);
    assert_eq!(log_only.segments, intact.segments);
    for catalog in [log_only, snapshots_only] {
        assert!(!catalog.problems.is_empty());
        let (id, first) = catalog.segments.first_key_value().unwrap();
        assert_eq!((catalog.names[&id.range.topic].as_str(), first.end()), ("t", Some(types::Offset(2))));
    }
}
