//! Batches single records without a linger timer.
//!
//! Each range has a batch. All are sent as soon as nothing is in flight, or when the [`Accumulator`] is full.
//! More accumulate while a response is pending, so a lone record is sent immediately and batches grow with
//! load.
//!
//! Invariants:
//! - Records are stored in submission order, to the extent that [`Producer`] preserves it.
//! - Each receipt completes exactly once. After a failure, every later record fails with `NotSent`, so
//!   that none can overtake the failed one.

use tokio::sync::{mpsc, oneshot};
use types::record::Record;

use super::producer::ReceiptSender;
use super::{Client, Producer};
use crate::producer::Accumulator;
use crate::{Error, RecordId};

/// Queued records before `send` applies backpressure.
const QUEUE_CAPACITY: usize = 1024;

/// Batching settings for a [`BufferedProducer`].
#[derive(Clone, Copy, Debug)]
pub struct BufferOptions {
    /// Maximum size of one range's batch in bytes, capped at the frame limit. A larger record is sent alone.
    /// The batches of all ranges form a round, of at most 32 times this size. Default: 256 KiB.
    pub batch_bytes: usize,
    /// Maximum rounds in flight, at least 1. While one is in flight, only full rounds are sent. Default: 4.
    pub in_flight_max: usize,
    /// Sends all records to this partition of a fixed topic. Default: `None`, so that each key chooses.
    pub partition: Option<u32>,
}

impl Default for BufferOptions {
    fn default() -> Self {
        Self { batch_bytes: 256 * 1024, in_flight_max: 4, partition: None }
    }
}

/// Produces single records to one topic and batches them automatically. Clones share the buffer.
#[derive(Clone, Debug)]
pub struct BufferedProducer {
    commands: mpsc::Sender<Command>,
    record_bytes_max: usize,
}

/// The pending delivery result of one record. Dropping it does not cancel the send.
#[derive(Debug)]
pub struct Receipt {
    stored: oneshot::Receiver<Result<Option<RecordId>, Error>>,
}

impl Receipt {
    pub(super) fn new() -> (ReceiptSender, Self) {
        let (sender, stored) = oneshot::channel();
        (sender, Self { stored })
    }

    /// Waits until the record is stored durably or its delivery fails, and returns its id. The id is missing in
    /// the rare case that the node does not know the range that stored the record.
    pub async fn stored(self) -> Result<Option<RecordId>, Error> {
        // The sender is dropped if the producer task has exited.
        self.stored.await.unwrap_or(Err(Error::Closed))
    }
}

#[derive(Debug)]
enum Command {
    Append(Record, ReceiptSender),
    Flush(oneshot::Sender<Result<(), Error>>),
}

impl BufferedProducer {
    pub(super) fn start(client: &Client, topic: &str, producer: Producer, options: BufferOptions) -> Self {
        let (commands, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let capacity =
            client.encoding().frame_bytes_max.saturating_sub(Producer::REQUEST_OVERHEAD_BYTES + topic.len());
        let task = Task {
            producer,
            commands: receiver,
            pending: Accumulator::new(options.batch_bytes.clamp(1, capacity.max(1))),
            overflow: None,
            flushes: Vec::new(),
        };
        tokio::spawn(task.run());
        Self { commands, record_bytes_max: capacity }
    }

    /// Queues a record for sending in the background, waiting if the queue is full. A record that exceeds the
    /// frame limit fails with [`Error::TooLarge`] and does not affect other records.
    pub async fn send(&self, record: Record) -> Result<Receipt, Error> {
        let bytes = record.encoded_len();
        let max = self.record_bytes_max;
        if bytes > max {
            return Err(Error::TooLarge { bytes, max });
        }
        let (sender, receipt) = Receipt::new();
        self.commands.send(Command::Append(record, sender)).await.map_err(|_| Error::Closed)?;
        Ok(receipt)
    }

    /// Waits until all previously queued records are stored, or returns the first failure.
    pub async fn flush(&self) -> Result<(), Error> {
        let (sender, done) = oneshot::channel();
        self.commands.send(Command::Flush(sender)).await.map_err(|_| Error::Closed)?;
        done.await.unwrap_or(Err(Error::Closed))
    }
}

struct Task {
    producer: Producer,
    commands: mpsc::Receiver<Command>,
    pending: Accumulator<ReceiptSender>,
    /// A record that did not fit in the pending batch.
    overflow: Option<(Record, ReceiptSender)>,
    /// Callers waiting in `flush`.
    flushes: Vec<oneshot::Sender<Result<(), Error>>>,
}

impl Task {
    async fn run(mut self) {
        if let Err(error) = self.serve().await {
            self.fail_all(&error).await;
        }
    }

    /// Runs until all handles are dropped and all records are stored, or until a batch fails permanently.
    async fn serve(&mut self) -> Result<(), Error> {
        let mut open = true;
        loop {
            let full = self.pending.is_full();
            let should_send = (full || self.producer.pipeline.is_drained()) && self.producer.has_capacity();
            if should_send && !self.pending.is_empty() {
                self.producer.dispatch(&mut self.pending).await;
                if let Some((record, receipt)) = self.overflow.take() {
                    self.append(record, receipt);
                }
                continue;
            }
            if self.producer.is_idle() {
                // The pending batch is empty too, so all flushes are complete.
                self.flushes.drain(..).for_each(|flush| drop(flush.send(Ok(()))));
                if !open {
                    return Ok(());
                }
            }
            let accepting = open && !full && self.flushes.is_empty();
            tokio::select! {
                command = self.commands.recv(), if accepting => match command {
                    None => open = false,
                    Some(command) => self.drain_commands(command),
                },
                () = self.producer.wait_for_oldest() => {
                    self.producer.complete_oldest().await?;
                    self.pending.on_progress(&self.producer.pipeline, self.producer.clock.now());
                }
            }
        }
    }

    /// Handles `command` and any others already queued, so that their records share a batch.
    fn drain_commands(&mut self, command: Command) {
        let mut command = Some(command);
        while let Some(next) = command {
            match next {
                Command::Append(record, receipt) => self.append(record, receipt),
                Command::Flush(flush) => self.flushes.push(flush),
            }
            if self.pending.is_full() || !self.flushes.is_empty() {
                return;
            }
            command = self.commands.try_recv().ok();
        }
    }

    fn append(&mut self, record: Record, receipt: ReceiptSender) {
        if let Err(receipt) = self.pending.push(&self.producer.pipeline, &record, receipt) {
            self.overflow = Some((record, receipt));
        }
    }

    /// Fails all unsent records and every record queued from now on.
    async fn fail_all(mut self, error: &Error) {
        let not_sent = Error::NotSent(error.clone().into());
        let unsent = self.pending.into_receipts().chain(self.overflow.map(|(_, receipt)| receipt));
        // The caller may have dropped the receipt.
        unsent.for_each(|receipt| drop(receipt.send(Err(not_sent.clone()))));
        self.flushes.into_iter().for_each(|flush| drop(flush.send(Err(error.clone()))));
        while let Some(command) = self.commands.recv().await {
            match command {
                Command::Append(_, receipt) => drop(receipt.send(Err(not_sent.clone()))),
                Command::Flush(flush) => drop(flush.send(Err(error.clone()))),
            }
        }
    }
}
