//! Moves the records that a handler rejects to a dead-letter topic, so that they do not block their group:
//! `cargo run -p malachi-client --example dead_letters`.
//!
//! Connects to `MALACHI_ADDRESS` (default `localhost:4040`) as the development user `admin`.

#![allow(clippy::print_stdout)]

use malachi_client::{Client, Error, Event, Header, Reason};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let address = std::env::var("MALACHI_ADDRESS").unwrap_or_else(|_| "localhost:4040".to_owned());
    println!("moved {} records", run(&address).await?);
    Ok(())
}

fn handle(value: &[u8]) -> Result<(), &'static str> {
    if value.ends_with(b"order 350") { Err("no such customer") } else { Ok(()) }
}

pub(crate) async fn run(address: &str) -> Result<usize, Error> {
    let client = Client::connect(address, "admin", "admin123").await?;
    match client.create_topic("orders.dead", 0).await {
        Ok(()) | Err(Error::Refused(Reason::AlreadyExists)) => {}
        Err(error) => return Err(error),
    }
    let dead_letters = client.buffered_producer("orders.dead");
    let mut moved = 0;
    let mut consumer = client.stream_consumer("orders").group("shipping").follow(false).open().await?;
    while let Some(event) = consumer.next_record().await {
        match event? {
            Event::Record(failed) => {
                let Err(error) = handle(&failed.value) else { continue };
                let mut letter = failed.record;
                letter.headers.push(Header { name: "error".into(), value: error.into() });
                letter
                    .headers
                    .extend(failed.id.map(|id| Header { name: "id".into(), value: id.to_string().into() }));
                // Asking for the next record commits this one, so the copy must be durable first.
                dead_letters.send(letter).await?.stored().await?;
                moved += 1;
            }
            other => println!("{other}"),
        }
    }
    consumer.close().await?;
    Ok(moved)
}
