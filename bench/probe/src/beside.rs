//! What a producer waits for while the broker does something else for others: a part of `make speed`.
//!
//! Each disturbance has a new broker. The producer runs twice, alone and beside it, and its records are read back.

use std::time::Duration;

use client::Error;

use crate::broker::Broker;
use crate::load::{self, Report};
use crate::speed::Table;

const PRODUCER: &str = "--connections 1 --record-size 1000 --rate 1000";
const SECONDS: u64 = 3;
/// The producer is under way by then.
const HEAD_START: Duration = Duration::from_millis(300);

const FIRST_RECORDS: &str = "--topic many --topics 3000 --connections 8 --rate 6000 --record-size 100";
const OLD: &str = "--scenario fetch --topic old --connections 1 --record-size 1000 --prepopulate 2000000";
/// In segments of 1 MiB, so that 100 end in a second.
const ROLLING: &str = "--topic rolling --connections 4 --batch 100 --record-size 1000 --rate 1000";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Disturbance {
    FirstRecords,
    Rolls,
    Deletion,
}

pub(crate) async fn measure(program: &str, table: &mut Table) -> Result<(), Error> {
    for (disturbance, name) in [
        (Disturbance::FirstRecords, "3,000 topics that get their first record"),
        (Disturbance::Rolls, "100 segments that end in a second"),
        (Disturbance::Deletion, "the deletion of 2 GB"),
    ] {
        let [alone, beside] = both(program, disturbance).await?;
        for share in ["p90", "p99"] {
            let ms = |told: &Report| told.number(&format!("/latency_ms/{share}"));
            table.add(&format!("a producer beside {name}, {share}, ms"), ms(&beside), "alone", ms(&alone));
        }
    }
    Ok(())
}

async fn both(program: &str, disturbance: Disturbance) -> Result<[Report; 2], Error> {
    let mut broker = Broker::new(program);
    broker
        .settings
        .extend((disturbance == Disturbance::Rolls).then_some(("MALACHI_SEGMENT_MAX_BYTES", "1048576")));
    let (client, port) = (broker.start().await, broker.port());
    let run = |seconds, load: String| {
        let program = program.to_owned();
        tokio::task::spawn_blocking(move || load::run(&program, port, seconds, &load))
    };
    let report = async |run: tokio::task::JoinHandle<Report>| run.await.expect("the load is not void");
    if disturbance == Disturbance::Deletion {
        report(run(1, OLD.to_owned())).await;
    }
    let alone = report(run(SECONDS, format!("{PRODUCER} --topic alone --warmup 2"))).await;
    let beside = run(SECONDS, format!("{PRODUCER} --topic beside --warmup 0"));
    tokio::time::sleep(HEAD_START).await;
    match disturbance {
        // Their reading back would be one more disturbance.
        Disturbance::FirstRecords => {
            drop(report(run(1, format!("{FIRST_RECORDS} --warmup 0 --no-verify"))).await)
        }
        Disturbance::Rolls => drop(report(run(SECONDS, format!("{ROLLING} --warmup 0 --no-verify"))).await),
        Disturbance::Deletion => client.delete_topic("old").await?,
    }
    Ok([alone, report(beside).await])
}
