//! Produces single records and batches: `cargo run -p malachi-client --example produce`.
//!
//! Connects to `MALACHI_ADDRESS` (default `localhost:4040`) as the development user `producer`.

use malachi_client::{Batch, Client, Effect, Error, Reason, Record};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let address = std::env::var("MALACHI_ADDRESS").unwrap_or_else(|_| "localhost:4040".to_owned());
    run(&address).await
}

pub(crate) async fn run(address: &str) -> Result<(), Error> {
    let client = Client::connect(address, "producer", "producer123").await?;
    match client.create_topic("orders", 0).await {
        Ok(()) | Err(Error::Refused(Reason::AlreadyExists)) => {}
        Err(error) => return Err(error),
    }

    // Single records are batched automatically, with no linger delay.
    let buffered = client.buffered_producer("orders");
    let mut receipts = Vec::new();
    for n in 0..1000_u32 {
        let key = Some(format!("user-{}", n % 10).into());
        let value = format!("order {n}").into();
        receipts.push(buffered.send(Record { key, value, timestamp: 0, headers: Vec::new() }).await?);
    }
    for receipt in receipts {
        if let Err(error) = receipt.stored().await {
            // After `Effect::Unknown` the record may be stored, so resending it may create a duplicate.
            assert!(error.effect() == Effect::None, "{error}");
            return Err(error);
        }
    }

    // Explicit batches, up to eight in flight.
    let mut producer = client.producer("orders", 8);
    for n in 0..100_u32 {
        let mut batch = Batch::default();
        (0..50_u32).for_each(|m| batch.push_parts(None, format!("{n}/{m}").as_bytes(), 0));
        producer.send(batch).await?;
    }
    producer.flush().await?;
    assert_eq!(producer.progress().stored, 5000);
    Ok(())
}
