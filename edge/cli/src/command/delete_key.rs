//! `malachi topic delete-key`: writes a tombstone wherever a key is stored.
//!
//! In a fixed topic, that need not be where the key hashes to: Kafka's clients use different hashes, and a topic
//! can grow.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use bytes::Bytes;
use client::{Batch, Client, Record, Selection};
use serde_json::json;
use views::partition::{DeletedValue, Place, tombstone_effect};
use views::topic::TopicSetup;

use super::consent::Consent;
use super::partitions::Kind;
use super::topic::TopicArgs;
use crate::connect;
use crate::print::{self, Progress};

/// Arguments of `topic delete-key`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Show where the key is stored without writing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    target: TopicArgs,
    /// The record key
    key: OsString,
}

pub(super) async fn run(Args { target, key, dry_run, consent }: Args) -> anyhow::Result<()> {
    let topic = target.topic.as_str();
    let key = Bytes::from(key.into_vec());
    let mut client = target.connect.open(connect::ADMIN).await?;
    let unstable = client::partitions::unstable(&mut client, topic).await?;
    let values = Box::pin(last_values(&client, topic, key.clone())).await?;
    let compacted =
        client.describe_setup(topic).await.ok().map(|setup| TopicSetup::from(setup).is_compacted());
    let effect = tombstone_effect(compacted);
    let asks = !dry_run && !values.is_empty() && !consent.is_given();
    if asks {
        consent.confirm_permanent(&format!("This writes {} tombstone(s). {effect}", values.len()))?;
    }
    let verb = if dry_run { "would write" } else { "wrote" };
    for value in &values {
        if !dry_run {
            Box::pin(write_tombstone(&client, topic, key.clone(), value.partition)).await?;
        }
        let place = match (value.partition, &value.offset) {
            (Some(partition), Some(offset)) => format!("partition {partition}, offset {offset}"),
            _ => format!("record {}", value.id),
        };
        if !target.json {
            print::line(&format_args!("{verb} a tombstone for {place}"))?;
        }
    }
    if target.json {
        return Ok(print::json(&json!({
            "deleted": values,
            "unstable_partitions": unstable,
            "compacted": compacted,
            "effect": effect,
            "dry_run": dry_run,
        }))?);
    }
    if values.is_empty() {
        print::line(&"found no value with that key")?;
    } else if !asks {
        print::note(&effect);
    }
    if !unstable.is_empty() {
        print::note(&format_args!(
            "warning: partitions {unstable:?} were searched only up to an open transaction; repeat this once it ends"
        ));
    }
    Ok(())
}

/// The key's last record in each partition, or in an elastic topic, unless that is a tombstone.
async fn last_values(client: &Client, topic: &str, key: Bytes) -> anyhow::Result<Vec<DeletedValue>> {
    let _progress = Progress::of("searching for the key");
    let mut scanner = client.scan(topic, Selection { key: Some(key), ..Selection::default() }).await?;
    // Nobody can read a record that is lost or has expired, so it needs no tombstone.
    scanner.fail_on_loss(false);
    let is_fixed = Kind::of(client, topic).await?.is_fixed;
    let mut values = BTreeMap::new();
    while let Some(page) = scanner.next().await? {
        anyhow::ensure!(!page.runs.is_empty(), "the broker did not say where the records are stored");
        for (record, id) in page.decode_records()?.iter().zip(page.ids()) {
            let place = is_fixed.then(|| Place::in_fixed_topic(id));
            let partition = place.map(|place| place.partition);
            if record.is_tombstone() {
                values.remove(&partition);
            } else {
                let offset = place.map(|place| place.offset.to_string());
                values.insert(partition, DeletedValue { id: id.to_string(), partition, offset });
            }
        }
    }
    Ok(values.into_values().collect())
}

async fn write_tombstone(
    client: &Client,
    topic: &str,
    key: Bytes,
    partition: Option<u32>,
) -> anyhow::Result<()> {
    let timestamp = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let tombstone =
        Record { key: Some(key), value: Bytes::new(), timestamp, headers: Vec::new() }.into_tombstone();
    let mut producer = match partition {
        Some(partition) => client.partition_producer(topic, partition, 1),
        None => client.producer(topic, 1),
    };
    producer.send(Batch::from_iter([&tombstone])).await?;
    Ok(producer.flush().await?)
}
