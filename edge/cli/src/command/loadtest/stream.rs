//! Connections that have records pushed.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use client::{Client, Error, Subscription};
use types::record::Walk;

use super::mark::Mark;
use super::stats::{Recorder, Tally};
use super::{Run, Scenario};

/// Receives until the time is over. A stream that has had everything written in advance is begun again for
/// another group; one that follows appends tells how old each record is when it comes.
pub(super) async fn run(run: &Run, connection: u32, until: Instant) -> Tally {
    let mut tally = Tally::default();
    let (retry, retried) = mpsc::channel();
    if let Err(error) = receive(run, connection, until, &mut tally, retry).await {
        tally.fail(error.to_string());
    }
    retried.try_iter().for_each(|why| tally.fail(why));
    tally.lost = u64::from(tally.error_count() > 0);
    tally
}

/// A subscription opens its stream again by itself: `retry` is told why.
async fn receive(
    run: &Run,
    connection: u32,
    until: Instant,
    tally: &mut Tally,
    retry: mpsc::Sender<String>,
) -> Result<(), Error> {
    let client = Client::connect_with(run.options.clone()).await?;
    let mut recorder = Recorder::new(&run.latencies);
    let follows = run.args.scenario == Scenario::Tail;
    for round in 0_u64.. {
        // A group of its own each time, so that nothing is committed yet; who follows goes on behind the warm-up.
        let since = if follows { 0 } else { run.epoch.elapsed().as_nanos() };
        let group = format!("loadtest-{:08x}-{connection}-{round}-{since}", run.id);
        let builder = client.subscription(run.read_topic(connection), group.as_bytes());
        let retry = retry.clone();
        let told = move |error: &Error| drop(retry.send(error.to_string()));
        let mut subscription = builder.window(run.args.window).max(run.args.max).open_with(told);
        let (mut received, mut open_at) = (0, None);
        while follows || received < run.filled_of(connection).max(1) {
            let Some(push) = next(&mut subscription, until).await? else {
                subscription.close().await;
                return Ok(());
            };
            received += u64::from(push.count);
            if follows {
                // These records are counted by who appended them.
                ages(run, &push.records, *open_at.get_or_insert(run.epoch.elapsed()), &mut recorder);
                continue;
            }
            tally.operations += 1;
            tally.records += u64::from(push.count);
            tally.bytes += super::work::value_bytes(&push.records);
        }
        subscription.close().await;
    }
    Ok(())
}

/// The next push; `None` when the time is over.
async fn next(subscription: &mut Subscription, until: Instant) -> Result<Option<client::Push>, Error> {
    let left = until.saturating_duration_since(Instant::now());
    if left == Duration::ZERO {
        return Ok(None);
    }
    tokio::time::timeout(left, subscription.next()).await.ok().transpose()
}

/// How long this run's records were on their way; not those from before the stream was open, which waited for a login.
fn ages(run: &Run, records: &[bytes::Bytes], open_at: Duration, recorder: &mut Recorder<'_>) {
    let now = run.epoch.elapsed();
    for slice in records {
        for span in Walk::new(slice).flatten() {
            let value = span.start + span.key.map_or(1, |key| 5 + key.len()) + 4;
            let Some(mark) = Mark::read(&slice[value..value + span.value_bytes]) else { continue };
            if mark.run == run.id && Duration::from_nanos(mark.nanos) >= open_at {
                recorder.add(now.saturating_sub(Duration::from_nanos(mark.nanos)));
            }
        }
    }
}
