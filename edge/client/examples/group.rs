//! Reads a topic as a member of a consumer group: `cargo run -p malachi-client --example group`. Instances that
//! run together share the topic's ranges, and a later one resumes where they stopped.
//!
//! Connects to `MALACHI_ADDRESS` (default `localhost:4040`) as the development user `consumer`.

#![allow(clippy::print_stdout)]

use malachi_client::{Client, Error, Event};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let address = std::env::var("MALACHI_ADDRESS").unwrap_or_else(|_| "localhost:4040".to_owned());
    println!("read {} records", run(&address).await?);
    Ok(())
}

pub(crate) async fn run(address: &str) -> Result<usize, Error> {
    let client = Client::connect(address, "consumer", "consumer123").await?;

    // Without `follow(false)`, the consumer would wait for new records.
    let mut consumer = client.stream_consumer("orders").group("workers").follow(false).open().await?;
    let mut count = 0;
    // Asking for an event commits the previous record. After a crash, the group resumes at the record in hand.
    while let Some(event) = consumer.next_record().await {
        match event? {
            Event::Record(record) => count += usize::from(!record.value.is_empty()),
            // Assignments, reconnects, and records that retention removed.
            other => println!("{other}"),
        }
    }
    consumer.close().await?;
    Ok(count)
}
