//! Reads records with the Rust client.

use client::{Client, Error, Event, Record, Records, StreamConsumer};
use tokio::time::timeout;

use super::DEADLINE;

/// Skips all other events.
pub(crate) async fn next_records(consumer: &mut StreamConsumer) -> Result<Records, Error> {
    loop {
        if let Event::Records(records) = consumer.next().await.expect("the stream has ended")? {
            return Ok(records);
        }
    }
}

/// Reads a topic to its end, and so returns every record that was acknowledged before the call.
pub(crate) async fn read_all(client: &Client, topic: &str) -> Vec<Record> {
    let mut consumer = client.stream_consumer(topic).follow(false).fail_on_loss(true).open().await.unwrap();
    let mut all = Vec::new();
    while let Some(event) = timeout(DEADLINE, consumer.next()).await.expect("the consumer stalled") {
        if let Event::Records(records) = event.unwrap() {
            all.extend(records.iter());
        }
    }
    all
}

/// The output of `consume --json` without the record ids, which differ between topics.
pub(crate) fn without_ids(lines: &str) -> String {
    let strip =
        |line: &str| format!("{{{}\n", line.strip_prefix(r#"{"id":"#).unwrap().split_once(',').unwrap().1);
    lines.lines().map(strip).collect()
}
