//! Load test connections that receive push streams.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use client::{Client, Error, Subscription};
use load::{Recorder, Tag};
use types::record::RecordScanner;

use super::stats::Tally;
use super::{Run, Scenario};

/// Receives until `deadline`. The stream scenario restarts with a new group after reading all prepopulated
/// records. The tail scenario records each record's end-to-end latency.
pub(super) async fn run(run: &Run, connection: u32, deadline: Instant) -> Tally {
    let mut tally = Tally::default();
    let (retry, retried) = mpsc::channel();
    if let Err(error) = receive(run, connection, deadline, &mut tally, retry).await {
        tally.record_error(error.to_string());
    }
    retried.try_iter().for_each(|reason| tally.record_error(reason));
    tally.lost_connections = u64::from(tally.error_count() > 0);
    tally
}

/// Subscriptions reconnect automatically, so their errors are reported through `retry`.
async fn receive(
    run: &Run,
    connection: u32,
    deadline: Instant,
    tally: &mut Tally,
    retry: mpsc::Sender<String>,
) -> Result<(), Error> {
    let client = Client::connect_with(run.options.clone()).await?;
    let mut recorder = Recorder::new(&run.latencies);
    let is_tail = run.args.scenario == Scenario::Tail;
    for round in 0_u64.. {
        // A fresh group starts at the beginning. The tail scenario reuses its group, to resume after the
        // warm-up.
        let nonce = if is_tail { 0 } else { run.epoch.elapsed().as_nanos() };
        let group = format!("loadtest-{:08x}-{connection}-{round}-{nonce}", run.id);
        let builder = client.subscription(run.read_topic(connection), group.as_bytes()).all_ranges();
        let retry = retry.clone();
        let on_retry = move |error: &Error| drop(retry.send(error.to_string()));
        let mut subscription = builder.window(run.args.window).max(run.args.max).open_with(on_retry);
        let (mut received, mut open_at) = (0, None);
        while is_tail || received < run.prepopulated_count(connection).max(1) {
            let Some(push) = next(&mut subscription, deadline).await? else {
                subscription.close().await;
                return Ok(());
            };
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
        subscription.close().await;
    }
    Ok(())
}

/// Returns the next push, or `None` at the deadline.
async fn next(subscription: &mut Subscription, deadline: Instant) -> Result<Option<client::Push>, Error> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    if remaining == Duration::ZERO {
        return Ok(None);
    }
    tokio::time::timeout(remaining, subscription.next()).await.ok().transpose()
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
