//! Receives records over a push stream: `cargo run -p malachi-client --example subscribe`.
//!
//! Connects to `MALACHI_ADDRESS` (default `localhost:4040`) as the development user `consumer`. Exits after
//! 100 records.

use malachi_client::{Client, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let address = std::env::var("MALACHI_ADDRESS").unwrap_or_else(|_| "localhost:4040".to_owned());
    run(&address).await
}

pub(crate) async fn run(address: &str) -> Result<(), Error> {
    let client = Client::connect(address, "consumer", "consumer123").await?;

    // Flow control: at most 50 records are unacknowledged, however large the backlog is.
    let mut subscription = client.subscription("orders", b"live").window(50).max(10).open();
    let mut count = 0;
    while count < 100 {
        // `next` acknowledges and commits the previous push.
        let push = subscription.next().await?;
        count += push.count;
    }
    subscription.ack().await?;
    subscription.close().await;
    Ok(())
}
