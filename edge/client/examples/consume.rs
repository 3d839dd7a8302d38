//! Reads a topic from the beginning without a consumer group:
//! `cargo run -p malachi-client --example consume`.
//!
//! Connects to `MALACHI_ADDRESS` (default `localhost:4040`) as the development user `consumer`.

extern crate malachi_client as client;

use std::time::Duration;

use client::{Client, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let address = std::env::var("MALACHI_ADDRESS").unwrap_or_else(|_| "localhost:4040".to_owned());
    let client = Client::connect(&address, "consumer", "consumer123").await?;

    let mut consumer = client.consumer("orders").max(500).wait(Duration::ZERO).open().await?;
    let mut count = 0;
    loop {
        let page = consumer.poll().await?;
        if page.count == 0 {
            break;
        }
        for record in page.decode_records().map_err(|error| Error::Protocol(error.to_string()))? {
            count += usize::from(!record.value.is_empty());
        }
    }

    // A cursor is an opaque string. Store it anywhere to resume from it in a later run.
    let cursor = consumer.position().cloned();
    if let Some(cursor) = cursor {
        let mut resumed = client.consumer("orders").cursor(cursor).wait(Duration::ZERO).open().await?;
        assert_eq!(resumed.poll().await?.count, 0, "everything was read");
    }

    // Seek by time to read the records of the last hour.
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now_ms = now.map_or(0, |now| u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
    consumer.seek_time(now_ms.saturating_sub(3_600_000)).await?;
    assert!(consumer.poll().await?.count as usize <= count);
    Ok(())
}
