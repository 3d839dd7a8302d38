//! Compares the Python package with the Rust client: `make bench NAME=python RECORDS=1000000 ROUNDS=3`.
//!
//! Each client sends keyed records of 100 bytes one by one. It then reads them back in a consumer group, and
//! checks every value. `PYTHON` names an interpreter that has the package.

use std::process::{Command, Stdio};
use std::time::Instant;

use bytes::Bytes;
use client::{Client, Error, Event, Record};
use load::{Stat, shuffled};

use crate::broker::Broker;
use crate::probe::print_line;
use crate::setting;

const CLIENTS: [&str; 3] = ["rust", "blocking", "asyncio"];

/// The time for producing and for consuming.
type Seconds = [f64; 2];

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let (records, rounds) = (setting("RECORDS", 1_000_000), setting("ROUNDS", 3).max(1));
    let mut broker = Broker::new(program);
    // With one range, the records come back in the order of their numbers.
    broker.set(&[("MALACHI_AUTO_SPLIT", "false")]);
    let client = broker.start().await;
    let mut samples = CLIENTS.map(|_| Vec::new());
    for round in 0..rounds {
        for (name, samples) in shuffled(CLIENTS.into_iter().zip(&mut samples), round) {
            let topic = format!("{name}-{round}");
            client.create_topic(&topic, 0).await?;
            samples.push(match name {
                "rust" => with_rust(&client, &topic, records).await?,
                api => with_python(api, broker.port(), &topic, records),
            });
            client.delete_topic(&topic).await?;
        }
    }
    let rates = samples.map(|samples| {
        [0, 1].map(|phase| {
            Stat::from_iter(samples.iter().map(|seconds| records as f64 / seconds[phase])).median
        })
    });
    print_line(&format!("{records} records of 100 bytes, all read back; median of {rounds} rounds"));
    print_line("client    produced/s  of Rust  consumed/s  of Rust");
    for (name, rate) in CLIENTS.into_iter().zip(rates) {
        let columns =
            [0, 1].map(|phase| format!("{:>12.0}{:>9.2}", rate[phase], rate[phase] / rates[0][phase]));
        print_line(&format!("{name:<8}{}", columns.concat()));
    }
    Ok(())
}

fn value(number: u64) -> [u8; 100] {
    let mut value = [b'x'; 100];
    value[..8].copy_from_slice(&number.to_be_bytes());
    value
}

async fn with_rust(client: &Client, topic: &str, records: u64) -> Result<Seconds, Error> {
    let keys: Vec<Bytes> = (0..1000).map(|number| number.to_string().into()).collect();
    let (started, producer) = (Instant::now(), client.buffered_producer(topic));
    for (number, key) in (0..records).zip(keys.iter().cycle()) {
        let value = Bytes::copy_from_slice(&value(number));
        producer.send(Record { key: Some(key.clone()), value, timestamp: 0, headers: Vec::new() }).await?;
    }
    producer.flush().await?;
    let (produced, mut read) = (Instant::now(), 0);
    let mut consumer =
        client.stream_consumer(topic).group("bench").follow(false).limit(records).open().await?;
    while let Some(event) = consumer.next().await {
        let Event::Records(batch) = event? else { continue };
        for record in batch.iter() {
            assert_eq!(record.value[..], value(read));
            read += 1;
        }
    }
    consumer.close().await?;
    assert_eq!(read, records, "records are missing");
    Ok([produced - started, produced.elapsed()].map(|time| time.as_secs_f64()))
}

fn with_python(api: &str, port: u16, topic: &str, records: u64) -> Seconds {
    let output = Command::new(std::env::var("PYTHON").as_deref().unwrap_or("python3"))
        .args(["-c", include_str!("../python.py"), api, &format!("127.0.0.1:{port}"), topic])
        .arg(records.to_string())
        .stderr(Stdio::inherit())
        .output()
        .expect("failed to start Python");
    let output = String::from_utf8_lossy(&output.stdout);
    let seconds: Vec<f64> = output.split_whitespace().flat_map(str::parse).collect();
    seconds.try_into().expect("the Python client failed")
}
