//! A task that owns a [`StreamConsumer`], so that Python can commit or close while it waits for records.
//!
//! The task reads only on request, because with automatic commits a read marks earlier batches as processed.

use std::sync::Arc;
use std::time::Duration;

use client::{Client, CommitMode, Error, Event, Records, Selection, Start, StreamConsumer};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyString};
use tokio::sync::{SetOnce, mpsc, oneshot};

use crate::call::{Call, Value};
use crate::failure::{Failure, Result};
use crate::runtime::ProcessLocal;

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
}

#[derive(FromPyObject)]
pub(crate) enum Position {
    /// Unix milliseconds, where 0 is the beginning and `u64::MAX` the end.
    Time(u64),
    Cursor(Vec<u8>),
}

type Reply<T> = oneshot::Sender<Result<T>>;

enum Command {
    Next(Reply<Option<Item>>),
    Commit(Records, Reply<()>),
    Close(Reply<()>),
}

#[derive(Clone, IntoPyObject)]
enum Item {
    Batch(Batch),
    /// The fields of `malachi.Event`.
    Event {
        kind: &'static str,
        message: String,
        ranges: Option<Vec<u64>>,
        count: Option<u64>,
        topic: String,
    },
}

impl Item {
    fn new(event: Event, topic: &str) -> Self {
        let (ranges, count) = match &event {
            Event::Records(records) => return Self::Batch(Batch(records.clone())),
            Event::Assigned { ranges } => (Some(ranges.clone()), None),
            Event::Lost(loss) => (None, loss.count),
            _ => (None, None),
        };
        Self::Event { kind: event.kind(), message: event.to_string(), ranges, count, topic: topic.to_owned() }
    }
}

#[pyclass(frozen, module = "malachi._native")]
#[derive(Clone)]
pub(crate) struct Consumer {
    commands: ProcessLocal<mpsc::Sender<Command>>,
    stopped: Arc<SetOnce<()>>,
    #[pyo3(get)]
    member: Option<String>,
    /// Whether a batch's cursor is the position of the whole consumer.
    #[pyo3(get)]
    has_cursor: bool,
}

impl Consumer {
    pub(crate) fn open(client: &Client, topic: &str, settings: Settings) -> Result<Call> {
        let mut builder = client.stream_consumer(topic);
        let selects = settings.key.is_some() || settings.last.is_some();
        if selects {
            let (since_ms, last) = match (&settings.start, settings.last) {
                (Position::Cursor(_), _) => {
                    return Err(Failure::invalid("key and last cannot start at a cursor"));
                }
                (Position::Time(u64::MAX), Some(_)) => {
                    return Err(Failure::invalid("last cannot start at 'latest'"));
                }
                (Position::Time(u64::MAX), None) => (None, Some(0)),
                (Position::Time(at_ms), last) => (Some(*at_ms), last),
            };
            let key = settings.key.map(Into::into);
            builder =
                builder.select(Selection { key, since_ms, until_ms: None, last, follow: settings.follow });
        }
        builder = builder
            .start(match settings.start {
                Position::Time(0) => Start::Beginning,
                Position::Time(u64::MAX) => Start::End,
                Position::Time(at_ms) => Start::Time(at_ms),
                Position::Cursor(cursor) => Start::Cursor(cursor.into()),
            })
            .commit_mode(if settings.auto_commit { CommitMode::Auto } else { CommitMode::Manual })
            .follow(settings.follow)
            .fail_on_loss(settings.fail_on_loss)
            .max(settings.batch_records)
            // Small batches suggest slow processing, where reading far ahead would delay a rebalance.
            .window(if settings.batch_records < 100 { settings.batch_records * 2 } else { 0 });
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
            let consumer = builder.open().await.map_err(about(&topic))?;
            let has_cursor = !selects && !consumer.has_many_topics();
            let member = consumer.member().map(|name| String::from_utf8_lossy(name).into_owned());
            let ((commands, receiver), stopped) = (mpsc::channel(16), Arc::default());
            tokio::spawn(serve(consumer, topic, receiver, Arc::clone(&stopped)));
            Ok(Self { commands: ProcessLocal::new(commands), stopped, member, has_cursor })
        })
    }

    fn request<T: Value>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Result<Call> {
        let (reply, replied) = oneshot::channel();
        let (commands, command) = (self.commands.get()?.clone(), command(reply));
        Ok(Call::new(async move {
            drop(commands.send(command).await);
            replied.await.map_err(|_| Failure::closed("consumer"))?
        }))
    }
}

#[pymethods]
impl Consumer {
    fn next(&self) -> Result<Call> {
        self.request(Command::Next)
    }

    fn commit(&self, through: &Batch) -> Result<Call> {
        self.request(|reply| Command::Commit(through.0.clone(), reply))
    }

    fn stop(&self) -> Result<()> {
        self.commands.get()?;
        // Stopping twice is harmless.
        let _ = self.stopped.set(());
        Ok(())
    }

    fn close(&self) -> Result<Call> {
        self.request(Command::Close)
    }
}

fn about(topic: &str) -> impl FnOnce(Error) -> Failure {
    move |error| Failure::from(error).about(&format!("topic {topic:?}"))
}

async fn serve(
    mut consumer: StreamConsumer,
    topics: String,
    mut commands: mpsc::Receiver<Command>,
    stopped: Arc<SetOnce<()>>,
) {
    let mut reader: Option<Reply<Option<Item>>> = None;
    loop {
        let event = tokio::select! {
            biased;
            event = consumer.next(), if reader.is_some() => event,
            _ = stopped.wait(), if reader.is_some() => None,
            command = commands.recv() => {
                match command {
                    Some(Command::Next(reply)) => reader = Some(reply),
                    Some(Command::Commit(records, mut reply)) => tokio::select! {
                        biased;
                        result = consumer.commit_through(&records) => {
                            drop(reply.send(result.map_err(about(records.topic()))));
                        }
                        () = reply.closed() => {}
                    },
                    Some(Command::Close(reply)) => {
                        return drop(reply.send(consumer.close().await.map_err(about(&topics))));
                    }
                    None => return,
                }
                continue;
            }
        };
        // A batch that is dropped here stays uncommitted, because Python reads no more after the end.
        let event = event.filter(|_| !stopped.initialized());
        if let Some(reader) = reader.take() {
            let event = event.transpose().map_err(about(consumer.topic()));
            drop(reader.send(event.map(|event| event.map(|event| Item::new(event, consumer.topic())))));
        }
    }
}

#[pyclass(frozen, module = "malachi._native")]
#[derive(Clone)]
pub(crate) struct Batch(Records);

/// The fields of `malachi.Record`.
type Fields<'py> =
    (Option<Bound<'py, PyBytes>>, Bound<'py, PyBytes>, u64, Vec<(String, Vec<u8>)>, Bound<'py, PyString>);

#[pymethods]
impl Batch {
    fn records<'py>(&self, py: Python<'py>) -> Vec<Fields<'py>> {
        let topic = PyString::new(py, self.0.topic());
        let records = self.0.iter().map(|record| {
            let headers = record.headers.iter();
            let headers =
                headers.map(|header| (String::from_utf8_lossy(&header.name).into(), header.value.to_vec()));
            let key = record.key.map(|key| PyBytes::new(py, &key));
            (key, PyBytes::new(py, &record.value), record.timestamp, headers.collect(), topic.clone())
        });
        records.collect()
    }

    fn topic(&self) -> &str {
        self.0.topic()
    }

    fn cursor(&self) -> &[u8] {
        self.0.cursor()
    }

    fn __len__(&self) -> usize {
        self.0.len()
    }
}
