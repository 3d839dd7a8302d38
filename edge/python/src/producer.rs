//! A [`BufferedProducer`] behind a buffer that is bounded in bytes and accepts records without waiting.
//!
//! Invariants:
//! - A record holds its share of the buffer until its outcome is known, which bounds both channels.
//! - Outcomes are set in send order, so a flush only has to wait for the newest record.

use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use bytes::Bytes;
use client::{BufferOptions, BufferedProducer, Client, Effect, Error, Header, Record, RecordId, RetryFilter};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyMemoryView, PyString};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SetOnce, mpsc};

use crate::call::Call;
use crate::connect::Notice;
use crate::failure::{Failure, Result};
use crate::runtime::{ProcessLocal, lock, runtime};

/// The approximate memory of a queued record beyond its encoding.
const RECORD_OVERHEAD_BYTES: usize = 256;

type Outcome = Arc<SetOnce<Result<Option<RecordId>, Error>>>;
type Queued = (Record, Outcome, OwnedSemaphorePermit);

#[pyclass(frozen, module = "malachi._native")]
pub(crate) struct Producer(ProcessLocal<Arc<Shared>>);

struct Shared {
    /// Names the topic in messages.
    context: String,
    record_bytes_max: usize,
    buffer_bytes: u32,
    room: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` once closed.
    queue: Option<mpsc::UnboundedSender<Queued>>,
    newest: Option<Outcome>,
    pending: u64,
    first_error: Option<Error>,
    failed: u64,
    /// Whether any failed record may have been stored.
    uncertain: bool,
}

#[derive(IntoPyObject)]
enum Sent {
    Queued(Delivery),
    /// Nothing was queued. The call completes when it is worth trying again.
    Full(Call),
}

impl Producer {
    pub(crate) fn start(
        client: &Client,
        topic: &str,
        partition: Option<u32>,
        buffer_bytes: u32,
        notices: mpsc::Sender<Notice>,
    ) -> Result<Self> {
        let _runtime = runtime()?.enter();
        let (queue, queued) = mpsc::unbounded_channel();
        let frame_bytes = client.server_info().frame_bytes_max as usize;
        let context = format!("topic {topic:?}");
        let shared = Arc::new(Shared {
            context: context.clone(),
            record_bytes_max: frame_bytes
                .saturating_sub(client::Producer::REQUEST_OVERHEAD_BYTES + topic.len()),
            buffer_bytes,
            room: Arc::new(Semaphore::new(buffer_bytes as usize)),
            state: Mutex::new(State { queue: Some(queue), ..State::default() }),
        });
        let mut filter = RetryFilter::default();
        let options = BufferOptions { partition, ..BufferOptions::default() };
        let producer = client.buffered_producer_observed(topic, options, move |event| {
            if filter.is_news(event) {
                drop(notices.try_send(Notice::Warning(format!("{context}: {event}"))));
            }
        });
        tokio::spawn(deliver(producer, queued, Arc::clone(&shared)));
        Ok(Self(ProcessLocal::new(shared)))
    }
}

#[pymethods]
impl Producer {
    fn send(
        &self,
        value: Data,
        key: Option<Data>,
        headers: Option<Vec<(Data, Option<Data>)>>,
        timestamp_ms: Option<u64>,
    ) -> Result<Sent> {
        let shared = self.0.get()?;
        let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let headers = headers.into_iter().flatten().map(|(name, value)| (name.0, value.map(|value| value.0)));
        let record = Record {
            key: key.map(|key| key.0),
            value: value.0,
            timestamp: timestamp_ms.unwrap_or_else(now),
            headers: Header::from_nullable(headers),
        };
        shared.enqueue(record).map_err(|failure| failure.about(&shared.context))
    }

    fn flush(&self) -> Result<Call> {
        let shared = Arc::clone(self.0.get()?);
        let newest = lock(&shared.state).newest.clone();
        Ok(Call::new(async move {
            if let Some(newest) = newest {
                newest.wait().await;
            }
            let state = lock(&shared.state);
            let Some(mut failure) = state.first_error.clone().map(Failure::from) else { return Ok(()) };
            failure.may_have_happened = state.uncertain;
            Err(failure.about(&format!("{}: {} of the records failed", shared.context, state.failed)))
        }))
    }

    fn pending(&self) -> Result<u64> {
        Ok(lock(&self.0.get()?.state).pending)
    }

    fn is_finished(&self) -> Result<bool> {
        let state = lock(&self.0.get()?.state);
        Ok(state.queue.is_none() && state.pending == 0)
    }

    fn close(&self) {
        if let Ok(shared) = self.0.get() {
            lock(&shared.state).queue = None;
            shared.room.close();
        }
    }
}

impl Shared {
    fn enqueue(&self, record: Record) -> Result<Sent> {
        let bytes = record.encoded_len();
        let max = self.record_bytes_max;
        if bytes > max {
            return Err(Error::TooLarge { bytes, max }.into());
        }
        let mut state = lock(&self.state);
        let queue = state.queue.as_ref().ok_or_else(|| Failure::closed("producer"))?;
        if let Some(error) = state.first_error.clone() {
            return Err(Failure::from(Error::NotSent(Arc::new(error))).about("an earlier record failed"));
        }
        // A record that is larger than the buffer has it to itself.
        let share = ((bytes + RECORD_OVERHEAD_BYTES) as u32).min(self.buffer_bytes);
        let Ok(permit) = Arc::clone(&self.room).try_acquire_many_owned(share) else {
            let room = Arc::clone(&self.room);
            return Ok(Sent::Full(Call::new(async move { Ok(room.acquire_many(share).await.is_ok()) })));
        };
        let outcome = Outcome::default();
        queue.send((record, Arc::clone(&outcome), permit)).map_err(|_| Failure::closed("producer"))?;
        state.newest = Some(Arc::clone(&outcome));
        state.pending += 1;
        Ok(Sent::Queued(Delivery(outcome)))
    }
}

/// Runs until the producer is closed and every record has its outcome.
async fn deliver(
    producer: BufferedProducer,
    mut queued: mpsc::UnboundedReceiver<Queued>,
    shared: Arc<Shared>,
) {
    let (receipts, mut awaited) = mpsc::unbounded_channel();
    let forward = async move {
        while let Some((record, outcome, permit)) = queued.recv().await {
            drop(receipts.send((producer.send(record).await, outcome, permit)));
        }
    };
    let complete = async {
        while let Some((receipt, outcome, _permit)) = awaited.recv().await {
            let result = async { receipt?.stored().await }.await;
            let mut state = lock(&shared.state);
            state.pending -= 1;
            if let Err(error) = &result {
                state.failed += 1;
                state.uncertain |= error.effect() == Effect::Unknown;
                state.first_error.get_or_insert_with(|| error.clone());
            }
            drop(outcome.set(result));
        }
    };
    tokio::join!(forward, complete);
}

#[pyclass(frozen, module = "malachi._native")]
pub(crate) struct Delivery(Outcome);

#[pymethods]
impl Delivery {
    fn done(&self) -> bool {
        self.0.initialized()
    }

    /// Takes the producer to detect a fork, which would otherwise cost two more system calls per record.
    fn stored(&self, producer: &Producer) -> Result<Call> {
        let outcome = Arc::clone(&self.0);
        let shared = Arc::clone(producer.0.get()?);
        Ok(Call::new(async move {
            let id =
                outcome.wait().await.clone().map_err(|error| Failure::from(error).about(&shared.context))?;
            Ok(id.map(|id| id.to_string()))
        }))
    }
}

/// A copy of a bytes-like object, or of a string in UTF-8.
struct Data(Bytes);

impl FromPyObject<'_, '_> for Data {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        if let Ok(bytes) = object.cast::<PyBytes>() {
            Ok(Self(Bytes::copy_from_slice(bytes.as_bytes())))
        } else if let Ok(text) = object.cast::<PyString>() {
            Ok(Self(Bytes::copy_from_slice(text.to_str()?.as_bytes())))
        } else if object.is_instance_of::<PyByteArray>() || object.is_instance_of::<PyMemoryView>() {
            Ok(Self(PyByteArray::from(&object)?.to_vec().into()))
        } else {
            Err(PyTypeError::new_err(format!("expected bytes or str, not {}", object.get_type().name()?)))
        }
    }
}
