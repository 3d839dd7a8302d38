//! Reads a topic as a member of a consumer group. Run several instances, each with its own member name:
//! `cargo run -p malachi-client --example group -- m1`.
//!
//! Connects to `MALACHI_ADDRESS` (default `localhost:4040`) as the development user `consumer`. Exits after
//! five seconds without records.

extern crate malachi_client as client;

use std::time::Duration;

use client::{Client, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let address = std::env::var("MALACHI_ADDRESS").unwrap_or_else(|_| "localhost:4040".to_owned());
    let member = std::env::args().nth(1).unwrap_or_else(|| "m1".to_owned());
    let client = Client::connect(&address, "consumer", "consumer123").await?;

    let builder = client.consumer("orders").group("workers").member(member);
    let mut consumer = builder.wait(Duration::from_secs(5)).open().await?;
    loop {
        let page = consumer.poll().await?;
        if page.count == 0 {
            break;
        }
        // Process first, then commit. A crash in between redelivers the page (at-least-once).
        let records = page.decode_records().map_err(|error| Error::Protocol(error.to_string()))?;
        assert_eq!(records.len(), page.count as usize);
        consumer.commit().await?;
    }
    // Leaving triggers a rebalance immediately instead of after the 30 s session timeout.
    consumer.leave().await
}
