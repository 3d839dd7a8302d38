//! Decodes records in short turns: looks up their schemas, and then hands them to the worker thread.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::time::timeout;
use types::record::Record;

use crate::cache::{self, Cache, Found, Key};
use crate::limits::{LOOKUP_TIMEOUT, LOOKUPS_MAX, REQUEST_TIMEOUT, REQUESTS_MAX};
use crate::worker::{Worker, catch_panic};
use crate::{Error, Format, Frame, Registry, Result, Schema, SchemaId};

/// A turn ends at the first of these, so that readers share the thread and hold little memory.
const TURN_RECORDS: usize = 256;
const TURN_JSON_BYTES: usize = 1024 * 1024;
const TURN_TIME: Duration = Duration::from_millis(20);
/// A turn keeps its schemas alive even if the cache evicts them.
const TURN_SCHEMA_BYTES: usize = 4 * 1024 * 1024;

/// Decodes for any number of concurrent readers.
#[derive(Debug)]
pub struct Decoder {
    registry: Registry,
    cache: Mutex<Cache>,
    /// A lookup makes one request at a time, and keeps its permit until the schema is compiled.
    permits: Semaphore,
    worker: Worker,
}

/// A part is `None` if it names no schema.
#[derive(Clone, Debug, Default)]
pub struct DecodedRecord {
    pub key: Option<Decoded>,
    pub value: Option<Decoded>,
}

/// The outcome for a key or value.
#[derive(Clone, Debug)]
pub struct Decoded {
    pub id: SchemaId,
    /// `None` without a usable schema.
    pub format: Option<Format>,
    /// One line.
    pub json: Result<String>,
}

/// Counts what one page has asked of the registry.
#[derive(Debug, Default)]
pub struct Lookups {
    count: usize,
    elapsed: Duration,
}

impl Lookups {
    /// Whether the page should end.
    pub fn are_spent(&self) -> bool {
        self.count >= LOOKUPS_MAX || self.elapsed >= REQUEST_TIMEOUT
    }
}

impl Decoder {
    /// Starts the thread. `isolate` must call its argument, such that a panic in it does not end the process.
    pub fn start(registry: Registry, isolate: fn(&mut dyn FnMut())) -> io::Result<Self> {
        let worker = Worker::start(isolate)?;
        Ok(Self { registry, cache: Mutex::default(), permits: Semaphore::new(REQUESTS_MAX), worker })
    }

    /// Decodes the first of `records`, and as many of the following as fit in one turn and in `lookups`.
    /// Their subjects are named after `topic`, as Kafka's serializers do by default.
    pub async fn decode_some(
        &self,
        topic: &str,
        records: &[&Record],
        lookups: &mut Lookups,
    ) -> Vec<DecodedRecord> {
        let subjects: [Arc<str>; 2] = ["key", "value"].map(|part| format!("{topic}-{part}").into());
        let mut turn = Turn::default();
        let mut schema_bytes = 0;
        'records: for record in records.iter().take(TURN_RECORDS) {
            let frames = [Frame::of_key(record), Frame::of_value(record)];
            for ((frame, schemas), subject) in frames.iter().zip(&mut turn.schemas).zip(&subjects) {
                let Some(Frame { id, .. }) = *frame else { continue };
                if schemas.contains_key(&id) {
                    continue;
                }
                let key = Key::new(id, subject);
                let may_end = !turn.frames.is_empty();
                let found = match self.cached(&key) {
                    _ if may_end && schema_bytes >= TURN_SCHEMA_BYTES => break 'records,
                    Some(found) => found,
                    None if may_end && lookups.are_spent() => break 'records,
                    None => {
                        let started = Instant::now();
                        let found = Box::pin(self.look_up(key)).await;
                        lookups.count += 1;
                        lookups.elapsed += started.elapsed();
                        found
                    }
                };
                schema_bytes += cache::bytes_of(&found);
                schemas.insert(id, found);
            }
            turn.frames.push(frames);
        }
        if turn.schemas.iter().all(BTreeMap::is_empty) {
            return vec![DecodedRecord::default(); turn.frames.len()];
        }
        self.worker.run(move || turn.run()).await
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().expect("the cache does not panic")
    }

    fn cached(&self, key: &Key) -> Option<Found> {
        self.cache().get(key, Instant::now())
    }

    async fn look_up(&self, key: Key) -> Found {
        let Ok(_permit) = timeout(LOOKUP_TIMEOUT, self.permits.acquire()).await else {
            return Err(Error::Unavailable("too many lookups are waiting for it".to_owned()));
        };
        if let Some(found) = self.cached(&key) {
            return found;
        }
        let found = match self.registry.fetch(&key).await {
            Ok(source) => {
                self.worker.run(move || catch_panic(|| Schema::compile(&source))).await.map(Arc::new)
            }
            Err(error) => Err(error),
        };
        self.cache().insert(key, found.clone(), Instant::now());
        found
    }
}

#[derive(Default)]
struct Turn {
    /// The key and value of each record.
    frames: Vec<[Option<Frame>; 2]>,
    /// Those of the keys, and those of the values.
    schemas: [BTreeMap<SchemaId, Found>; 2],
}

impl Turn {
    fn run(self) -> Vec<DecodedRecord> {
        let started = Instant::now();
        let mut records = Vec::with_capacity(self.frames.len());
        let mut bytes = 0;
        for frames in &self.frames {
            let [key, value] = [0, 1].map(|part| Some(self.decode(part, frames[part].as_ref()?)));
            let record = DecodedRecord { key, value };
            bytes += record.bytes();
            records.push(record);
            if bytes >= TURN_JSON_BYTES || started.elapsed() >= TURN_TIME {
                break;
            }
        }
        records
    }

    fn decode(&self, part: usize, frame: &Frame) -> Decoded {
        let id = frame.id;
        match &self.schemas[part][&id] {
            Ok(schema) => {
                Decoded { id, format: Some(schema.format()), json: catch_panic(|| schema.decode(frame)) }
            }
            Err(error) => Decoded { id, format: None, json: Err(error.clone()) },
        }
    }
}

impl DecodedRecord {
    pub fn parts(&self) -> impl Iterator<Item = &Decoded> {
        self.key.iter().chain(&self.value)
    }

    /// The key's JSON, if it was decoded.
    pub fn key_json(&self) -> Option<&[u8]> {
        Some(self.key.as_ref()?.json.as_ref().ok()?.as_bytes())
    }

    /// The value's JSON, if it was decoded.
    pub fn value_json(&self) -> Option<&[u8]> {
        Some(self.value.as_ref()?.json.as_ref().ok()?.as_bytes())
    }

    /// The size of the JSON and of the errors.
    pub fn bytes(&self) -> usize {
        let length = |part: &Decoded| match &part.json {
            Ok(text) | Err(Error::Invalid(text) | Error::Unavailable(text)) => text.len(),
        };
        self.parts().map(length).sum()
    }
}
