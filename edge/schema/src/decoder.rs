//! Decodes records in short turns: looks up their schemas, and then hands them to the worker thread.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::time::timeout;
use types::record::Record;

use crate::cache::{self, Cache, Cached, Found, Key};
use crate::limits::{LOOKUP_TIMEOUT, LOOKUPS_MAX, REQUEST_TIMEOUT, REQUESTS_MAX};
use crate::worker::{Worker, catch_panic};
use crate::{Error, Format, Frame, Owners, Registry, Result, Rights, Schema, SchemaId, invalid};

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
    schemas: Mutex<Cache<Schema>>,
    owners: Mutex<Cache<Owners>>,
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
        Ok(Self {
            registry,
            schemas: Mutex::default(),
            owners: Mutex::default(),
            permits: Semaphore::new(REQUESTS_MAX),
            worker,
        })
    }

    /// Decodes the first of `records`, and as many of the following as fit in one turn and in `lookups`.
    /// Their subjects are named after `topic`, as Kafka's serializers do by default.
    pub async fn decode_some(
        &self,
        topic: &str,
        records: &[&Record],
        lookups: &mut Lookups,
    ) -> Vec<DecodedRecord> {
        self.decode_some_for(None, topic, records, lookups).await
    }

    /// Like [`decode_some`](Self::decode_some), but only with the schemas that belong to `topic`, or to one that
    /// `rights` allow. `None` allows every schema.
    pub async fn decode_some_for(
        &self,
        rights: Option<&dyn Rights>,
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
                let may_end = !turn.frames.is_empty();
                if may_end && schema_bytes >= TURN_SCHEMA_BYTES {
                    break 'records;
                }
                let wanted = Wanted { id, topic, subject, rights, may_ask: !may_end || !lookups.are_spent() };
                let Some(found) = Box::pin(self.find(wanted, lookups)).await else { break 'records };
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

    /// `None` if that takes a lookup, and there may be none.
    async fn find(&self, wanted: Wanted<'_>, lookups: &mut Lookups) -> Option<Found> {
        let Wanted { id, topic, subject, rights, may_ask } = wanted;
        // First, because even an error can quote the schema.
        if let Some(rights) = rights {
            // With the subject also for a GUID, since a schema gains owners as further topics begin to use it.
            let key = Key { id, subject: Some(subject.clone()) };
            let fetch = self.registry.fetch_owners(id, subject);
            let owners = match self.look_up(&self.owners, &key, fetch, may_ask, lookups).await? {
                Ok(owners) => owners,
                Err(error) => return Some(Err(error)),
            };
            if !owners.contains(topic) && !rights.may_read_any(owners).await {
                return Some(Err(invalid(format!(
                    "schema {id} belongs to no topic that you may consume; a subject that is a record's name needs \
                     a grant on that name"
                ))));
            }
        }
        let key = Key::new(id, subject);
        self.look_up(&self.schemas, &key, self.compile(&key), may_ask, lookups).await
    }

    async fn compile(&self, key: &Key) -> Result<Schema> {
        let source = self.registry.fetch(key).await?;
        self.worker.run(move || catch_panic(|| Schema::compile(&source))).await
    }

    /// Runs `fetch` unless `cache` has the answer.
    async fn look_up<T: Cached>(
        &self,
        cache: &Mutex<Cache<T>>,
        key: &Key,
        fetch: impl Future<Output = Result<T>>,
        may_ask: bool,
        lookups: &mut Lookups,
    ) -> Option<Found<T>> {
        let started = Instant::now();
        let cached = lock(cache).get(key, started);
        if cached.is_some() || !may_ask {
            return cached;
        }
        let found = self.fetch_once(cache, key, fetch).await;
        lookups.count += 1;
        lookups.elapsed += started.elapsed();
        Some(found)
    }

    async fn fetch_once<T: Cached>(
        &self,
        cache: &Mutex<Cache<T>>,
        key: &Key,
        fetch: impl Future<Output = Result<T>>,
    ) -> Found<T> {
        let Ok(_permit) = timeout(LOOKUP_TIMEOUT, self.permits.acquire()).await else {
            return Err(Error::Unavailable("too many lookups are waiting for it".to_owned()));
        };
        let cached = lock(cache).get(key, Instant::now());
        if let Some(found) = cached {
            return found;
        }
        let found = fetch.await.map(Arc::new);
        lock(cache).insert(key.clone(), found.clone(), Instant::now());
        found
    }
}

fn lock<T>(cache: &Mutex<Cache<T>>) -> MutexGuard<'_, Cache<T>> {
    cache.lock().expect("the cache does not panic")
}

/// A schema that a record of `topic` names.
#[derive(Clone, Copy)]
struct Wanted<'a> {
    id: SchemaId,
    topic: &'a str,
    subject: &'a Arc<str>,
    rights: Option<&'a dyn Rights>,
    /// Whether the registry may be asked.
    may_ask: bool,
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
