//! Load test connections that receive push streams.

use std::time::{Duration, Instant};

use client::{Client, Error, Event, Records, StreamConsumer};
use load::{Recorder, Tag};
use tokio::time::timeout_at;
use types::record::RecordScanner;

use super::stats::Tally;
use super::{Run, Scenario};

/// Receives until `deadline`. The stream scenario restarts with a new group after reading all prepopulated
/// records. The tail scenario records each record's end-to-end latency.
pub(super) async fn run(run: &Run, connection: u32, deadline: Instant) -> Tally {
    let mut tally = Tally::default();
    if let Err(error) = receive(run, connection, deadline, &mut tally).await {
        tally.record_error(error.to_string());
    }
    tally.lost_connections = u64::from(tally.error_count() > 0);
    tally
}

async fn receive(run: &Run, connection: u32, deadline: Instant, tally: &mut Tally) -> Result<(), Error> {
    let client = Client::connect_with(run.options.clone()).await?;
    let mut recorder = Recorder::new(&run.latencies);
    let is_tail = run.args.scenario == Scenario::Tail;
    for round in 0_u64.. {
        // A fresh group starts at the beginning. The tail scenario reuses its group, to resume after the
        // warm-up.
        let nonce = if is_tail { 0 } else { run.epoch.elapsed().as_nanos() };
        let group = format!("loadtest-{:08x}-{connection}-{round}-{nonce}", run.id);
        let builder = client.stream_consumer(run.read_topic(connection)).group(group);
        let mut consumer = builder.window(run.args.window).max(run.args.max).open().await?;
        let mut received = 0;
        let mut open_at = None;
        while is_tail || received < run.prepopulated_count(connection).max(1) {
            let Some(records) = next(&mut consumer, deadline, tally).await? else {
                return consumer.close().await;
            };
            let push = records.page();
            received += u64::from(push.count);
            if is_tail {
                // The producing connection counts these records.
                record_end_to_end_latency(
                    run,
                    &push.records,
                    *open_at.get_or_insert(run.epoch.elapsed()),
                    &mut recorder,
                );
                continue;
            }
            tally.operations += 1;
            tally.records += u64::from(push.count);
            tally.bytes += super::workload::value_bytes(&push.records);
        }
        consumer.close().await?;
    }
    Ok(())
}

/// Returns the next push, or `None` at the deadline. An outage counts as one error.
async fn next(
    consumer: &mut StreamConsumer,
    deadline: Instant,
    tally: &mut Tally,
) -> Result<Option<Records>, Error> {
    while Instant::now() < deadline
        && let Ok(Some(event)) = timeout_at(deadline.into(), consumer.next()).await
    {
        match event? {
            Event::Records(records) => return Ok(Some(records)),
            Event::Reconnecting(error) => tally.record_error(error.to_string()),
            _ => {}
        }
    }
    Ok(None)
}

/// Records the latency of this run's records. Skips those sent before `open_at`, whose latency includes the
/// login.
fn record_end_to_end_latency(
    run: &Run,
    records: &[bytes::Bytes],
    open_at: Duration,
    recorder: &mut Recorder<'_>,
) {
    let now = run.epoch.elapsed();
    for slice in records {
        for span in RecordScanner::new(slice).flatten() {
            let value = span.start + span.key.map_or(1, |key| 5 + key.len()) + 4;
            let Some(tag) = Tag::read(&slice[value..value + span.value_bytes]) else { continue };
            if tag.run == run.id && Duration::from_nanos(tag.nanos) >= open_at {
                recorder.add(now.saturating_sub(Duration::from_nanos(tag.nanos)));
            }
        }
    }
}
