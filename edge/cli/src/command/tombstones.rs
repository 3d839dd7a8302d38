//! Copies the tombstones of `malachi produce` to the other partitions that hold their keys.
//!
//! A search reads the whole topic, so it runs beside the producer, and serves all tombstones that have waited for it.

use anyhow::Context;
use client::tombstones::KeySearch;
use client::{Batch, Client, Options, Producer, Reason, Record, Selection};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use views::partition::Place;

use crate::{connect, print};

/// The producer waits if the tombstones of this many batches do.
const BATCHES_WAITING_MAX: usize = 64;
const FAILURE: &str =
    "the tombstones may have missed the keys that another client's hash has placed; repeat them";

/// Takes the tombstones that go to the partitions that their keys hash to.
pub(super) struct Copier {
    client: Client,
    /// For the connection that searches.
    reading: Options,
    topic: String,
    running: Option<Running>,
    /// Whether records that name their partitions may be in flight, where a search would miss them.
    follows_placed_records: bool,
}

struct Running {
    queue: mpsc::Sender<Vec<Record>>,
    task: JoinHandle<anyhow::Result<()>>,
}

impl Copier {
    /// `options` are those of `client`.
    pub(super) fn new(client: Client, options: Options, topic: String) -> Self {
        let reading = connect::for_reading(options);
        Self { client, reading, topic, running: None, follows_placed_records: false }
    }

    /// Call this before `producer` gets `batch`, which has these `tombstones`. The copies keep the order of the input.
    pub(super) async fn prepare(
        &mut self,
        producer: &mut Producer,
        batch: &Batch,
        tombstones: Vec<Record>,
    ) -> anyhow::Result<()> {
        if batch.has_partitions() {
            self.follows_placed_records = true;
            return producer.drive_until(self.finish()).await?;
        }
        if tombstones.is_empty() {
            return Ok(());
        }
        if std::mem::take(&mut self.follows_placed_records) {
            producer.flush().await?;
        }
        let running = self.running.get_or_insert_with(|| {
            let (queue, waiting) = mpsc::channel(BATCHES_WAITING_MAX);
            let work = copy_all(self.client.clone(), self.reading.clone(), self.topic.clone(), waiting);
            Running { queue, task: tokio::spawn(work) }
        });
        let has_failed = producer.drive_until(running.queue.send(tombstones)).await?.is_err();
        if has_failed { self.finish().await } else { Ok(()) }
    }

    /// Waits until every copy so far is acknowledged.
    pub(super) async fn finish(&mut self) -> anyhow::Result<()> {
        let Some(Running { queue, task }) = self.running.take() else { return Ok(()) };
        drop(queue);
        task.await?.context(FAILURE)
    }
}

async fn copy_all(
    mut client: Client,
    reading: Options,
    topic: String,
    mut waiting: mpsc::Receiver<Vec<Record>>,
) -> anyhow::Result<()> {
    let mut batches = Vec::new();
    let mut may_read = true;
    while waiting.recv_many(&mut batches, BATCHES_WAITING_MAX).await > 0 {
        let tombstones = Vec::from_iter(batches.drain(..).flatten());
        if !may_read {
            continue;
        }
        let Some(mut search) = KeySearch::begin(&mut client, &topic, &tombstones).await? else { continue };
        match Box::pin(read(reading.clone(), &topic, &mut search)).await {
            Ok(()) => Box::pin(write(&client, &topic, search)).await?,
            Err(error) if is_denial(&error) => {
                may_read = false;
                print::note(
                    &"warning: this user may not consume the topic, so tombstones reach only the partitions that \
                      Java's hash chooses, and keys that another hash has placed remain",
                );
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn is_denial(error: &anyhow::Error) -> bool {
    let reason = error.downcast_ref().and_then(client::Error::reason);
    matches!(reason, Some(Reason::PermissionDenied | Reason::InvalidCredentials))
}

async fn read(options: Options, topic: &str, search: &mut KeySearch) -> anyhow::Result<()> {
    let mut client = Client::connect_with(options).await?;
    let mut scanner =
        client.scan(topic, Selection { key: search.only_key().cloned(), ..Selection::default() }).await?;
    warn_of_unstable(&client::partitions::unstable(&mut client, topic).await?);
    // Nobody can read a record that is lost or has expired, so it needs no tombstone.
    scanner.fail_on_loss(false);
    while let Some(page) = scanner.next().await? {
        for (record, id) in page.decode_records()?.iter().zip(page.ids()) {
            search.observe(Place::in_fixed_topic(id).partition, record);
        }
    }
    Ok(())
}

/// For the partitions whose ends a search for a key could not see.
pub(super) fn warn_of_unstable(partitions: &[u32]) {
    if !partitions.is_empty() {
        print::note(&format_args!(
            "warning: partitions {partitions:?} were searched only up to an open transaction; repeat this once it ends"
        ));
    }
}

async fn write(client: &Client, topic: &str, search: KeySearch) -> anyhow::Result<()> {
    let batch_bytes_max = client.server_info().frame_bytes_max as usize / 2;
    let mut count = 0;
    for (partition, tombstones) in search.into_copies() {
        let mut producer = client.partition_producer(topic, partition, 1);
        let mut batch = Batch::default();
        for tombstone in &tombstones {
            if !batch.is_empty() && batch.bytes() + tombstone.encoded_len() > batch_bytes_max {
                producer.send(std::mem::take(&mut batch)).await?;
            }
            batch.push(tombstone);
        }
        producer.send(batch).await?;
        producer.flush().await?;
        count += tombstones.len();
    }
    if count > 0 {
        print::note(&format_args!(
            "note: wrote {count} more tombstone(s) to other partitions that held their keys"
        ));
    }
    Ok(())
}
