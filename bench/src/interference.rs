//! Measures producer latency while the broker does unrelated work. Part of `make bench NAME=speed`.
//!
//! Each case uses a new broker. The producer runs once alone and once with the interference, and its records
//! are read back.

use std::time::Duration;

use client::Error;
use load::Ratios;

use crate::broker::Broker;
use crate::loadtest::{self, Report};

const PRODUCER: &str = "--connections 1 --record-size 1000 --rate 1000";
const SECONDS: u64 = 3;
/// Time for the producer to get going before the interference starts.
const HEAD_START: Duration = Duration::from_millis(300);

const FIRST_RECORDS: &str = "--topic many --topics 3000 --connections 8 --rate 6000 --record-size 100";
const PREPOPULATE: &str =
    "--scenario fetch --topic old --connections 1 --record-size 1000 --prepopulate 2000000";
const COLD_READER: &str =
    "--scenario fetch --topic old --connections 1 --max 1000 --prepopulate 0 --no-verify";
/// With 1 MiB segments, this load rolls 100 segments per second.
const ROLLING: &str = "--topic rolling --connections 4 --batch 100 --record-size 1000 --rate 1000";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Interference {
    FirstRecords,
    Rolls,
    Deletion,
    /// Fetches of 1 MB per second, or 0 for no limit.
    ColdReader(u32),
}

pub(crate) async fn measure(program: &str, only_cold_reader: bool, table: &mut Ratios) -> Result<(), Error> {
    for (interference, name) in [
        (Interference::FirstRecords, "first writes to 3,000 topics"),
        (Interference::Rolls, "100 segment rolls per second"),
        (Interference::Deletion, "the deletion of 2 GB"),
        (Interference::ColdReader(0), "a read from disk at full speed"),
        (Interference::ColdReader(200), "a read from disk at 200 MB/s"),
    ] {
        if only_cold_reader && interference != Interference::ColdReader(0) {
            continue;
        }
        let [alone, contended] = run_pair(program, interference, table).await?;
        for percentile in ["p90", "p99"] {
            let ms = |report: &Report| report.number(&format!("/latency_ms/{percentile}"));
            table.add(
                &format!("produce latency during {name}, {percentile}, ms"),
                ms(&contended),
                "alone",
                ms(&alone),
            );
        }
    }
    Ok(())
}

async fn run_pair(
    program: &str,
    interference: Interference,
    table: &mut Ratios,
) -> Result<[Report; 2], Error> {
    let mut broker = Broker::new(program);
    if interference == Interference::Rolls {
        broker.set(&[("MALACHI_SEGMENT_MAX_BYTES", "1048576")]);
    }
    let client = broker.start().await;
    let port = broker.port();
    let run = |seconds, load: String| {
        let program = program.to_owned();
        tokio::task::spawn_blocking(move || loadtest::run(&program, port, seconds, &load))
    };
    let report = async |run: tokio::task::JoinHandle<Report>| run.await.expect("the load test failed");
    if matches!(interference, Interference::Deletion | Interference::ColdReader(_)) {
        report(run(1, PREPOPULATE.to_owned())).await;
        load::baseline::disk::evict(broker.dir());
    }
    let alone = report(run(SECONDS, format!("{PRODUCER} --topic alone --warmup 2"))).await;
    let contended = run(SECONDS, format!("{PRODUCER} --topic beside --warmup 0"));
    tokio::time::sleep(HEAD_START).await;
    let mut reader = None;
    match interference {
        // Skip verification, because its reads would add interference.
        Interference::FirstRecords => {
            drop(report(run(1, format!("{FIRST_RECORDS} --warmup 0 --no-verify"))).await)
        }
        Interference::Rolls => drop(report(run(SECONDS, format!("{ROLLING} --warmup 0 --no-verify"))).await),
        Interference::ColdReader(rate) => {
            reader = Some(report(run(SECONDS, format!("{COLD_READER} --rate {rate}"))).await)
        }
        Interference::Deletion => client.purge_topic("old", false).await?,
    }
    let contended = report(contended).await;
    // A low latency is worth little if it starves the reader.
    if let (Some(reader), Interference::ColdReader(0)) = (reader, interference) {
        // Without a restart, the broker would cache the files for their second reader.
        broker.kill();
        broker.start().await;
        load::baseline::disk::evict(broker.dir());
        let limit = report(run(1, COLD_READER.to_owned())).await.number("/mb_per_s");
        table.add("a read from disk beside the producer, MB/s", reader.number("/mb_per_s"), "alone", limit);
    }
    Ok([alone, contended])
}
