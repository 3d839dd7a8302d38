//! Reads a topic from the beginning without a consumer group:
//! `cargo run -p malachi-client --example consume`.
//!
//! Connects to `MALACHI_ADDRESS` (default `localhost:4040`) as the development user `consumer`.

#![allow(clippy::print_stdout)]

use futures_util::TryStreamExt;
use malachi_client::{Client, Error, Event, Start};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let address = std::env::var("MALACHI_ADDRESS").unwrap_or_else(|_| "localhost:4040".to_owned());
    println!("read {} records", run(&address).await?);
    Ok(())
}

pub(crate) async fn run(address: &str) -> Result<usize, Error> {
    let client = Client::connect(address, "consumer", "consumer123").await?;
    let builder = client.stream_consumer("orders").follow(false).fail_on_loss(true);

    let mut consumer = builder.clone().limit(10).open().await?;
    let mut count = 0;
    let mut position = Start::Beginning;
    while let Some(event) = consumer.try_next().await? {
        if let Event::Records(records) = event {
            records.iter().for_each(|record| println!("{:?} {:?}", record.key, record.value));
            count += records.len();
            // A cursor is an opaque string. Store it anywhere to resume from it in a later run.
            position = Start::Cursor(records.cursor());
        }
    }

    // The consumer is a `Stream`, so the usual adapters work.
    let rest = builder.start(position).open().await?;
    rest.try_fold(count, async |count, event| match event {
        Event::Records(records) => Ok(count + records.len()),
        _ => Ok(count),
    })
    .await
}
