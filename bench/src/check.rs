//! Verifies written data by reading it back through a reopened store.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use storage::store::{Config, Reply, Request};
use types::Offset;

use crate::engine::Engine;
use crate::payload::Payloads;
use crate::replica::BenchReplica;

/// Size of each read.
const READ_BYTES: usize = 1024 * 1024;

/// The amount of data verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verified {
    pub(crate) batches: u64,
    pub(crate) bytes: u64,
}

/// Checks that `dir` contains exactly `replicas`, and that each holds exactly its acknowledged batches.
///
/// # Errors
///
/// Names the first replica that differs.
pub(crate) fn read_back(
    dir: &Path,
    payloads: &Payloads,
    replicas: &[BenchReplica],
) -> anyhow::Result<Verified> {
    let mut engine = Engine::open(dir, Config::default())?;
    ensure!(
        engine.replicas() == replicas.len(),
        "found {} replicas, expected {}",
        engine.replicas(),
        replicas.len()
    );
    let mut verified = Verified::default();
    for replica in replicas {
        let result = compare(&mut engine, payloads, replica)
            .with_context(|| format!("replica {}", replica.segment))?;
        verified.batches += result.batches;
        verified.bytes += result.bytes;
    }
    Ok(verified)
}

fn compare(engine: &mut Engine, payloads: &Payloads, replica: &BenchReplica) -> anyhow::Result<Verified> {
    ensure!(replica.submitted == replica.acknowledged, "some appends were never acknowledged");
    let segment = replica.segment;
    let reply = engine.call(Request::Inspect { segment })?;
    let Reply::Inspected(extent) = reply else { bail!("inspection: {reply:?}") };
    ensure!(
        extent.end == Offset(replica.acknowledged),
        "ends at {}, acknowledged {}",
        extent.end,
        replica.acknowledged
    );
    let mut verified = Verified::default();
    while verified.batches < replica.acknowledged {
        let from = Offset(verified.batches);
        let reply = engine.call(Request::Read { segment, from, bytes_max: READ_BYTES })?;
        let Reply::Read(batches) = reply else { bail!("read from {from}: {reply:?}") };
        for batch in batches {
            let expected = replica.batch(payloads, verified.batches);
            ensure!(batch == expected, "batch {} is not the one that was written", verified.batches);
            verified.batches += 1;
            verified.bytes += batch.header.frame_len();
        }
    }
    Ok(verified)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;
    use std::os::unix::fs::FileExt;

    use super::*;

    fn write_two_replicas(dir: &Path, payloads: &Payloads) -> Vec<BenchReplica> {
        let mut engine = Engine::open(dir, Config::default()).unwrap();
        let mut replicas = vec![BenchReplica::new(0, 1024), BenchReplica::new(1, 1024)];
        for replica in &mut replicas {
            replica.create(&mut engine, false).unwrap();
            replica.fill(&mut engine, payloads, 20).unwrap();
        }
        replicas
    }

    #[test]
    fn written_data_verifies() {
        let (dir, payloads) = (tempfile::tempdir().unwrap(), Payloads::new(&[1024]));
        let replicas = write_two_replicas(dir.path(), &payloads);
        assert_eq!(read_back(dir.path(), &payloads, &replicas).unwrap().batches, 40);
    }

    #[test]
    fn extra_replica_missing_record_and_wrong_payload_are_detected() {
        let (dir, payloads) = (tempfile::tempdir().unwrap(), Payloads::new(&[1024]));
        let replicas = write_two_replicas(dir.path(), &payloads);
        assert!(read_back(dir.path(), &payloads, &replicas[..1]).is_err(), "an unexpected replica");
        let mut more = replicas.clone();
        (more[1].submitted, more[1].acknowledged) = (21, 21);
        assert!(read_back(dir.path(), &payloads, &more).is_err(), "an acknowledged record is missing");
        let mut other = replicas.clone();
        other[1].writer = 7;
        assert!(read_back(dir.path(), &payloads, &other).is_err(), "a wrong payload");
    }

    #[test]
    fn corrupt_byte_on_disk_is_detected() {
        let (dir, payloads) = (tempfile::tempdir().unwrap(), Payloads::new(&[1024]));
        let replicas = write_two_replicas(dir.path(), &payloads);
        let log = storage::segment::layout::log(replicas[1].segment, Offset::ZERO);
        let file = fs::File::options().write(true).open(dir.path().join(log.to_string())).unwrap();
        file.write_all_at(b"?", 10 * 1096 + 500).unwrap();
        assert!(read_back(dir.path(), &payloads, &replicas).is_err());
    }
}
