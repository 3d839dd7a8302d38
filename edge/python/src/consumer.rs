//! A [`StreamConsumer`] that Python reads without waiting, and can commit or close while it waits for records.

use std::fmt::Write as _;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use client::{Client, CommitMode, Error, Event, Record, Records, Selection, Start, StreamConsumer};
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use pyo3::types::{PyList, PyString};
use tokio::sync::Notify;

use crate::call::Call;
use crate::failure::{Failure, Result};
use crate::runtime::{ProcessLocal, lock};

/// The arguments of `Client.consumer`.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Settings {
    group: Option<String>,
    member: Option<String>,
    start: Position,
    key: Option<Vec<u8>>,
    last: Option<u64>,
    auto_commit: bool,
    follow: bool,
    limit: Option<u64>,
    fail_on_loss: bool,
    batch_records: u32,
    reconnect_timeout: Option<Duration>,
    processing_timeout: Duration,
}

#[derive(FromPyObject)]
pub(crate) enum Position {
    /// Unix milliseconds, where 0 is the beginning and `u64::MAX` the end.
    Time(u64),
    Record(String),
    Cursor(Vec<u8>),
}

/// The fields of `malachi.Event`.
#[derive(IntoPyObject)]
struct EventFields {
    kind: &'static str,
    message: String,
    ranges: Option<Vec<u64>>,
    count: Option<u64>,
    topic: String,
}

/// The consumer is polled on Python's thread, one call at a time. With automatic commits, each poll marks the
/// earlier records as processed, so nothing here reads ahead of Python.
#[pyclass(frozen, module = "malachi._native")]
#[derive(Clone)]
pub(crate) struct Consumer {
    shared: ProcessLocal<Arc<Shared>>,
    #[pyo3(get)]
    member: Option<String>,
}

struct Shared {
    /// Names the topics in messages.
    topics: String,
    state: Mutex<State>,
    changed: Arc<Changed>,
    /// Wakes `changed`.
    waker: Waker,
    has_many_topics: bool,
}

struct State {
    /// `None` once closed.
    consumer: Option<StreamConsumer>,
    is_stopped: bool,
    /// The error that ended the stream, which every later read raises too.
    failure: Option<Failure>,
    last: Option<Records>,
}

/// Tells a waiting reader to try again.
#[derive(Default)]
struct Changed(Notify);

impl Wake for Changed {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl Consumer {
    pub(crate) fn open(client: &Client, topic: &str, settings: Settings) -> Result<Call> {
        let mut builder = client.stream_consumer(topic);
        if settings.key.is_some() || settings.last.is_some() {
            let (since_ms, last) = match (&settings.start, settings.last) {
                (Position::Cursor(_) | Position::Record(_), _) => {
                    return Err(Failure::invalid("key and last cannot start at a cursor or a record id"));
                }
                (Position::Time(u64::MAX), Some(_)) => {
                    return Err(Failure::invalid("last cannot start at 'latest'"));
                }
                (Position::Time(u64::MAX), None) => (None, Some(0)),
                (Position::Time(at_ms), last) => (Some(*at_ms), last),
            };
            let key = settings.key.map(Into::into);
            builder = builder.select(Selection {
                key,
                since_ms,
                last,
                follow: settings.follow,
                ..Selection::default()
            });
        }
        builder = builder
            .start(match settings.start {
                Position::Time(0) => Start::Beginning,
                Position::Time(u64::MAX) => Start::End,
                Position::Time(at_ms) => Start::Time(at_ms),
                Position::Record(id) => Start::Record(id),
                Position::Cursor(cursor) => Start::Cursor(cursor.into()),
            })
            .commit_mode(if settings.auto_commit { CommitMode::Auto } else { CommitMode::Manual })
            .follow(settings.follow)
            .fail_on_loss(settings.fail_on_loss)
            .processing_timeout(settings.processing_timeout)
            .max(settings.batch_records);
        if let Some(group) = settings.group {
            builder = builder.group(group);
        }
        if let Some(member) = settings.member {
            builder = builder.member(member);
        }
        if let Some(limit) = settings.limit {
            builder = builder.limit(limit);
        }
        if let Some(timeout) = settings.reconnect_timeout {
            builder = builder.reconnect_timeout(timeout);
        }
        let topic = topic.to_owned();
        Call::spawn(async move {
            let consumer = builder.open().await.map_err(about(topic.clone()))?;
            let member = consumer.member().map(|name| String::from_utf8_lossy(name).into_owned());
            let changed = Arc::<Changed>::default();
            let has_many_topics = consumer.has_many_topics();
            let waker = Waker::from(Arc::clone(&changed));
            let state = State { consumer: Some(consumer), is_stopped: false, failure: None, last: None };
            let shared = Shared { topics: topic, state: Mutex::new(state), changed, waker, has_many_topics };
            Ok(Self { shared: ProcessLocal::new(Arc::new(shared)), member })
        })
    }
}

#[pymethods]
impl Consumer {
    /// Appends to `inbox` instead of returning, because a `KeyboardInterrupt` can discard a return value.
    fn take(&self, max: u32, inbox: &Bound<'_, PyList>) -> PyResult<Option<bool>> {
        let shared = self.shared.get()?;
        let Poll::Ready(next) = shared.poll(max) else { return Ok(None) };
        let Some((event, topic)) = next? else { return Ok(Some(false)) };
        let (ranges, count) = match event {
            Event::Records(records) => {
                append_records(&records, inbox)?;
                lock(&shared.state).last = (!shared.has_many_topics).then_some(records);
                return Ok(Some(true));
            }
            Event::Assigned { ref ranges } => (Some(ranges.clone()), None),
            Event::Lost(loss) => (None, loss.count),
            _ => (None, None),
        };
        inbox.append(EventFields { kind: event.kind(), message: event.to_string(), ranges, count, topic })?;
        Ok(Some(true))
    }

    fn changed(&self) -> Result<Call> {
        let changed = Arc::clone(&self.shared.get()?.changed);
        Ok(Call::new(async move {
            changed.0.notified().await;
            Ok(())
        }))
    }

    fn cursor(&self) -> Result<Option<Vec<u8>>> {
        let last = lock(&self.shared.get()?.state).last.clone();
        Ok(last.map(|records| records.cursor().to_vec()).filter(|cursor| !cursor.is_empty()))
    }

    fn commit(&self, id: Option<&str>) -> Result<Call> {
        let shared = self.shared.get()?;
        let state = lock(&shared.state);
        let about = about(shared.topics.clone());
        let consumer = state.consumer.as_ref().ok_or_else(|| Failure::closed("consumer"))?;
        let committed: Pin<Box<dyn Future<Output = _> + Send>> = match id {
            Some(id) => Box::pin(consumer.commit_id(id)),
            None => Box::pin(consumer.commit()),
        };
        Ok(Call::new(async move { committed.await.map_err(about) }))
    }

    fn stop(&self) -> Result<()> {
        let shared = self.shared.get()?;
        lock(&shared.state).is_stopped = true;
        shared.changed.0.notify_one();
        Ok(())
    }

    fn close(&self) -> Result<Call> {
        let shared = self.shared.get()?;
        let consumer = lock(&shared.state).consumer.take().ok_or_else(|| Failure::closed("consumer"))?;
        let about = about(shared.topics.clone());
        Ok(Call::new(async move { consumer.close().await.map_err(about) }))
    }
}

impl Shared {
    /// The next event. Unless it has records, which know their topic, it comes with that.
    fn poll(&self, max: u32) -> Poll<Result<Option<(Event, String)>>> {
        let State { consumer, is_stopped, failure, .. } = &mut *lock(&self.state);
        if let Some(failure) = failure {
            return Poll::Ready(Err(failure.clone()));
        }
        let Some(consumer) = consumer.as_mut().filter(|_| !*is_stopped) else { return Poll::Ready(Ok(None)) };
        consumer.poll_up_to(&mut Context::from_waker(&self.waker), max).map(|next| match next {
            Some(Ok(event @ Event::Records(_))) => Ok(Some((event, String::new()))),
            Some(Ok(event)) => Ok(Some((event, consumer.topic().to_owned()))),
            Some(Err(error)) => Err(failure.insert(about(consumer.topic().to_owned())(error)).clone()),
            None => Ok(None),
        })
    }
}

fn about(topic: String) -> impl FnOnce(Error) -> Failure {
    move |error| Failure::from(error).about(&format!("topic {topic:?}"))
}

/// Appends one list with the fields of each `malachi.Record`.
fn append_records(records: &Records, inbox: &Bound<'_, PyList>) -> PyResult<()> {
    let topic = PyString::new(inbox.py(), records.topic());
    let mut ids = records.page().ids();
    let fields = PyList::empty(inbox.py());
    let mut text = String::with_capacity(types::RecordId::TEXT_BYTES_MAX);
    for record in records.iter() {
        text.clear();
        let has_id = ids.next().is_some_and(|id| write!(text, "{id}").is_ok());
        fields.append(fields_of(&record, has_id.then_some(&text), &topic)?)?;
    }
    inbox.append(fields)
}

fn fields_of(record: &Record, id: Option<&str>, topic: &Bound<'_, PyString>) -> PyResult<Py<PyAny>> {
    let headers = record.nullable_headers().map(|(name, value)| (String::from_utf8_lossy(name), value));
    let key = record.key.as_deref();
    let value = &record.value[..];
    let timestamp = if record.timestamp == Record::NO_TIMESTAMP { 0 } else { record.timestamp };
    (key, value, timestamp, headers.collect::<Vec<_>>(), topic, id).into_py_any(topic.py())
}

/// Reads one record as the fields of a `malachi.Record`.
pub(crate) fn fetch_record(client: Client, topic: String, id: String) -> Result<Call> {
    Call::spawn(async move {
        let record = client.fetch_record(&topic, &id).await.map_err(about(topic.clone()))?;
        Ok(Fetched { record, topic, id })
    })
}

#[derive(Clone)]
struct Fetched {
    record: Record,
    topic: String,
    id: String,
}

impl<'py> IntoPyObject<'py> for Fetched {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        Ok(fields_of(&self.record, Some(&self.id), &PyString::new(py, &self.topic))?.into_bound(py))
    }
}
