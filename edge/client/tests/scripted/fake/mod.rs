//! A minimal in-memory broker with one log per topic. A script injects faults into individual requests.

#![allow(dead_code, unreachable_pub, missing_docs)]

mod admin;
pub mod cluster;
mod stream;

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use types::record::RecordScanner;
use wire::request::{Envelope, Fetch, ProduceBatch, checksum};
use wire::response::{Batch, Hello, Route, Routes};
use wire::{ApiKey, BatchPage, Payload, Reason, Request, Response, Str, VectoredBuf, features, frame};

use admin::Admin;
use cluster::Cluster;

/// Nothing listens here. A port that a test has released could go to another test's broker.
pub const CLOSED_PORT: u16 = 1;

/// How the fake broker handles one request.
pub enum ScriptAction {
    /// Handle the request normally.
    Serve,
    /// Return this error without applying the request.
    Refuse(Reason),
    /// Acknowledge this many records without storing them.
    AckWithoutStoring(u32),
    /// Apply the request, then close the connection without responding.
    ServeAndClose,
    /// Close the connection without applying the request.
    Close,
    /// Send a connection-level error (correlation id 0) and close the connection.
    CloseWithError(Reason),
    /// Never respond.
    Ignore,
    /// Respond with these bytes.
    Raw(Vec<u8>),
}

#[derive(Default)]
pub struct State {
    /// Records of each topic, each in wire encoding.
    pub topics: BTreeMap<Bytes, Vec<Bytes>>,
    /// Committed positions by topic and group.
    pub positions: BTreeMap<(Bytes, Bytes), usize>,
    /// Connections that authenticated.
    pub logins: usize,
    /// Requests in arrival order, excluding the handshake.
    pub seen: Vec<ApiKey>,
    /// Required features that `hello` omits.
    pub missing_features: u64,
    /// The error that answers `hello`, before and after the login.
    pub hello_refusal: Option<Reason>,
    /// The error that answers every login.
    pub login_refusal: Option<Reason>,
    /// Whether connections are closed at their next request.
    pub is_down: bool,
    /// The other brokers that `hello` lists.
    pub brokers: Vec<Bytes>,
    /// Responses to `hello` so far.
    pub hellos: usize,
    /// Number of producer ids issued.
    pub producers: u64,
    /// Record counts of stored idempotent requests, by producer id and sequence number.
    pub stored: BTreeMap<(u64, u32), u32>,
    /// Sequence headers in arrival order.
    pub sequences: Vec<types::ProducerSequence>,
    /// The response to routing requests. By default, one range without a known primary.
    pub routes: Option<Routes>,
    /// Whether fetched batches carry a wrong checksum.
    pub corrupt_checksums: bool,
    /// Members that left, by name.
    pub departed_members: Vec<Bytes>,
    /// The member name of each stream heartbeat.
    pub heartbeats: Vec<Str>,
    /// Ranges, users and ACL grants.
    pub admin: Admin,
    /// Nodes and the ring.
    pub cluster: Cluster,
}

/// A running fake broker. Its threads last until the test process exits.
pub struct FakeBroker {
    pub address: String,
    pub port: u16,
    pub state: Arc<Mutex<State>>,
}

type Script = Arc<Mutex<dyn FnMut(&Request) -> ScriptAction + Send>>;

impl FakeBroker {
    /// Starts a broker that serves every request.
    pub fn start() -> Self {
        Self::scripted(|_| ScriptAction::Serve)
    }

    /// Starts a broker that consults `script` for every request after the handshake.
    pub fn scripted(script: impl FnMut(&Request) -> ScriptAction + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = listener.local_addr().expect("the listener is bound");
        let state = Arc::new(Mutex::new(State::default()));
        let script: Script = Arc::new(Mutex::new(script));
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = Arc::clone(&shared);
                let script = Arc::clone(&script);
                thread::spawn(move || Connection { stream, buffer: BytesMut::new() }.serve(&state, &script));
            }
        });
        Self { address: address.to_string(), port: address.port(), state }
    }

    /// Creates a topic directly in the broker's state.
    pub fn topic(self, name: &'static str) -> Self {
        self.with(|state| state.topics.insert(name.into(), Vec::new()));
        self
    }

    /// Runs `change` with the state locked.
    pub fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(&mut self.state.lock().expect("the state lock is not poisoned"))
    }

    /// Waits up to 10 s for `condition` to hold.
    pub fn wait_until(&self, condition: impl Fn(&State) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(10);
        while !self.with(|state| condition(state)) {
            assert!(Instant::now() < deadline, "timed out waiting for the condition");
            thread::yield_now();
        }
    }

    /// Values stored in a topic, in order.
    pub fn values(&self, topic: &str) -> Vec<Bytes> {
        let record = |bytes: &Bytes| {
            types::record::Record::decode(&mut types::codec::Reader::new(bytes.clone()))
                .expect("stored records are valid")
        };
        self.with(|state| state.topics[topic.as_bytes()].iter().map(|bytes| record(bytes).value).collect())
    }
}

struct Connection {
    stream: TcpStream,
    buffer: BytesMut,
}

impl Connection {
    /// Serves requests until the connection closes or any error occurs.
    fn serve(mut self, state: &Mutex<State>, script: &Script) -> Option<()> {
        while !self.login(state)? {}
        loop {
            let (id, request) = self.next_request()??;
            state.lock().ok().filter(|state| !state.is_down).map(drop)?;
            if let Request::Hello { .. } = request {
                self.send_hello(id, features::BASELINE, state)?;
                continue;
            }
            state.lock().ok()?.seen.push(request.api_key());
            if let Request::ProduceIdempotent(idempotent) = &request {
                state.lock().ok()?.sequences.push(idempotent.sequence);
            }
            let action = (script.lock().ok()?)(&request);
            match action {
                ScriptAction::Serve => {
                    if let Request::OpenStream(subscribe) = request {
                        return self.push(id, &subscribe, state, script);
                    }
                    let response = handle(request, &mut *state.lock().ok()?);
                    self.respond(id, &response)?;
                }
                ScriptAction::Refuse(reason) => self.respond(id, &Response::Error(reason))?,
                ScriptAction::AckWithoutStoring(count) => {
                    self.respond(id, &Response::Ok(Payload::Stored(count)))?
                }
                ScriptAction::ServeAndClose => {
                    handle(request, &mut *state.lock().ok()?);
                    return None;
                }
                ScriptAction::Close => return None,
                ScriptAction::CloseWithError(reason) => return self.respond(0, &Response::Error(reason)),
                ScriptAction::Ignore => {}
                ScriptAction::Raw(bytes) => self.stream.write_all(&bytes).ok()?,
            }
        }
    }

    /// The next request; `Some(None)` when the socket's read timeout passed without one.
    fn next_request(&mut self) -> Option<Option<(u32, Request)>> {
        let body = loop {
            match frame::take(&mut self.buffer, 16 * 1024 * 1024) {
                Ok(Some(body)) => break body,
                Ok(None) => {}
                Err(_) => {
                    self.respond(0, &Response::Error(Reason::FrameTooLarge));
                    return None;
                }
            }
            let mut chunk = [0; 65536];
            match self.stream.read(&mut chunk) {
                Ok(0) => return None,
                Ok(len) => self.buffer.extend_from_slice(&chunk[..len]),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    return Some(None);
                }
                Err(_) => return None,
            }
        };
        let (envelope, payload) = Envelope::split(body)?;
        let request = Request::decode(ApiKey::from_number(envelope.api_key)?, payload).ok()?;
        Some(Some((envelope.correlation_id, request)))
    }

    /// Handles an early `hello` or the login. `None` closes the connection.
    fn login(&mut self, state: &Mutex<State>) -> Option<bool> {
        let (id, request) = self.next_request()??;
        if let Request::Hello { .. } = request {
            return self.send_hello(id, features::EARLY_HELLO | features::DEVELOPMENT, state).map(|()| false);
        }
        let (Request::Auth { password, .. } | Request::ResumeSession { token: password }) = request else {
            return None;
        };
        if password.as_deref() == Some(b"wrong") {
            self.respond(id, &Response::Error(Reason::InvalidCredentials))?;
            return None;
        }
        if let Some(reason) = state.lock().ok()?.login_refusal {
            self.respond(id, &Response::Error(reason))?;
            return None;
        }
        state.lock().ok()?.logins += 1;
        self.respond(id, &Response::Ok(Payload::Token("token".into())))?;
        Some(true)
    }

    fn send_hello(&mut self, id: u32, features: u64, state: &Mutex<State>) -> Option<()> {
        let mut state = state.lock().ok().filter(|state| !state.is_down)?;
        let missing = state.missing_features;
        let refusal = state.hello_refusal;
        state.hellos += 1;
        let hello = Hello {
            server: "fake/1".into(),
            features: features & !missing,
            frame_bytes_max: 1024 * 1024,
            fetch_records_max: 1000,
            fetch_wait_ms_max: 30_000,
            stream_window_max: 10_000,
            cluster_id: Some(types::ControlPlaneId(1)),
            brokers: state.brokers.clone(),
        };
        self.respond(id, &refusal.map_or(Response::Ok(Payload::Hello(hello)), Response::Error))
    }

    fn respond(&mut self, id: u32, response: &Response) -> Option<()> {
        let mut out = VectoredBuf::new();
        response.encode(id, &mut out);
        self.stream.write_all(&out.copy_to_bytes(out.remaining())).ok()
    }
}

fn handle(request: Request, state: &mut State) -> Response {
    match request {
        Request::CreateTopic { topic, .. } => {
            let topic = topic.unwrap_or_default();
            if state.topics.contains_key(&topic) {
                return Response::Error(Reason::AlreadyExists);
            }
            state.topics.insert(topic, Vec::new());
            Response::Ok(Payload::Empty)
        }
        Request::ProduceBatch(batch) => append(batch, state),
        Request::NewProducer { .. } => {
            state.producers += 1;
            Response::Ok(Payload::Producer { id: state.producers, now_ms: 1000, partitions: 1 })
        }
        Request::Routes { .. } => {
            let routes = vec![Route { key_end: 16, broker: None }];
            let one_range = Routes { keyspace_bits: 4, key_hash: 1, routes, ..Routes::default() };
            Response::Ok(Payload::Routes(state.routes.clone().unwrap_or(one_range)))
        }
        Request::ProduceIdempotent(idempotent) => {
            let key = (idempotent.sequence.producer.0, idempotent.sequence.first);
            let batch = idempotent.batch;
            if let Some(count) = state.stored.get(&key) {
                return Response::Ok(Payload::Stored(*count));
            }
            let count = batch.count;
            let response = append(batch, state);
            if let Response::Ok(_) = response {
                state.stored.insert(key, count);
            }
            response
        }
        Request::FetchCompressed(fetch) => read(&fetch, state)
            .map_or_else(Response::Error, |page| Response::Ok(Payload::CompressedBatches(page))),
        Request::Commit(commit) => commit_to(commit.topic, commit.group, commit.cursor, state)
            .map_or_else(Response::Error, |()| Response::Ok(Payload::Empty)),
        Request::CreateGroup(reset) | Request::ResetGroup(reset) => {
            let result =
                if reset.dry_run { Ok(()) } else { commit_to(reset.topic, reset.group, reset.cursor, state) };
            let lags = Payload::GroupReset { lag_before: 0, lag_after: 0, effect: None };
            result.map_or_else(Response::Error, |()| Response::Ok(lags))
        }
        Request::ClusterTime => {
            let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
            Response::Ok(Payload::Time(now.as_millis() as u64))
        }
        Request::SeekTime { topic, at_ms } => {
            let Some(len) = state.topics.get(&topic.unwrap_or_default()).map(Vec::len) else {
                return Response::Error(Reason::NoSuchTopic);
            };
            // The n-th record was appended at n milliseconds.
            let offset = usize::try_from(at_ms).unwrap_or(usize::MAX).min(len);
            Response::Ok(Payload::Cursor(format!("c{offset}").into()))
        }
        Request::Auth { .. }
        | Request::MtlsAuth
        | Request::TokenAuth { .. }
        | Request::ResumeSession { .. }
        | Request::Hello { .. }
        | Request::Produce(_)
        | Request::Fetch(_)
        | Request::FetchBatches(_)
        | Request::LeaveGroup { .. }
        | Request::Subscribe(_)
        | Request::StreamAck(_)
        | Request::ListSegments { .. }
        | Request::Explain(_)
        | Request::NodeNames
        | Request::SetPermissions { .. }
        | Request::ChangeOwnPassword { .. }
        | Request::ImportUser { .. }
        | Request::DescribeUsers { .. }
        | Request::CheckAccess(_)
        | Request::ListClients(_)
        | Request::AddRules { .. }
        | Request::RemoveRules { .. }
        | Request::Backup(_)
        | Request::Tier(_)
        | Request::TierStatus
        | Request::Import { .. }
        | Request::ImportAppend(_)
        | Request::RewindStream { .. }
        | Request::EvictMember { .. }
        | Request::GroupProgress { .. }
        | Request::DescribeShareGroup { .. }
        | Request::Redeliver(_)
        | Request::ListTransactions { .. }
        | Request::AbortTransaction { .. }
        | Request::DescribeWithheld { .. }
        | Request::DescribeLayout { .. }
        | Request::FetchRecord { .. }
        | Request::FetchOffset { .. }
        | Request::ListPartitions { .. }
        | Request::ResetPartition { .. }
        | Request::SeekRecord { .. }
        | Request::CreateFixedTopic { .. }
        | Request::AddPartitions { .. }
        | Request::MakeElastic { .. }
        | Request::AutoAssign { .. }
        | Request::PinTopic { .. }
        | Request::ForceSplitRange { .. }
        | Request::FetchSpan(_)
        | Request::FinalizeUpgrade
        | Request::MeasureTopics { .. }
        | Request::NextRecords { .. }
        | Request::SkipRecord { .. }
        | Request::DeleteGroup { .. } => Response::Error(Reason::UnknownApiKey),
        Request::ClusterStatus { .. }
        | Request::NodeLoads
        | Request::ChangeNode { .. }
        | Request::DescribeRing { .. }
        | Request::Reshard { .. }
        | Request::Rebalance { .. }
        | Request::UpgradeStatus { .. }
        | Request::ListFlags
        | Request::EnableFlag { .. } => cluster::handle(request, &mut state.cluster),
        administrative => admin::handle(administrative, state),
    }
}

fn append(produce: ProduceBatch, state: &mut State) -> Response {
    if produce.flags != 0 || checksum(&produce.records) != produce.crc {
        return Response::Error(Reason::MalformedRequest);
    }
    let topic = produce.topic.unwrap_or_default();
    if state.admin.is_sealed(&topic) {
        return Response::Error(Reason::Unroutable);
    }
    let Some(stored) = state.topics.get_mut(&topic) else { return Response::Error(Reason::NoSuchTopic) };
    for span in RecordScanner::new(&produce.records) {
        let span = span.expect("records were validated during decoding");
        stored.push(produce.records.slice(span.start..span.end));
    }
    Response::Ok(Payload::Stored(produce.count))
}

fn commit_to(topic: Str, group: Str, cursor: Str, state: &mut State) -> Result<(), Reason> {
    let offset = parse_cursor(cursor.as_ref()).ok_or(Reason::InvalidCursor)?;
    state.positions.insert((topic.unwrap_or_default(), group.unwrap_or_default()), offset);
    Ok(())
}

fn parse_cursor(cursor: Option<&Bytes>) -> Option<usize> {
    std::str::from_utf8(cursor?).ok()?.strip_prefix('c')?.parse().ok()
}

fn read(fetch: &Fetch, state: &State) -> Result<BatchPage, Reason> {
    let topic = fetch.topic.clone().unwrap_or_default();
    let Some(records) = state.topics.get(&topic) else {
        let next_cursor = types::cursor::Cursor::for_missing_topic().encode();
        return Ok(BatchPage { next_cursor, ..BatchPage::default() });
    };
    let position = |group: &Bytes| state.positions.get(&(topic.clone(), group.clone())).copied();
    let from = match (&fetch.member, &fetch.cursor, &fetch.group) {
        (None, Some(cursor), _) => parse_cursor(Some(cursor)).ok_or(Reason::InvalidCursor)?,
        (_, _, Some(group)) => position(group).unwrap_or(0),
        (_, _, None) => 0,
    };
    Ok(page(records, from, fetch.max_effective() as usize, state.corrupt_checksums))
}

/// Up to `max` records from `offset`, each in its own batch.
fn page(all: &[Bytes], offset: usize, max: usize, is_corrupt: bool) -> BatchPage {
    let batch = |record: &Bytes| Batch {
        compression: types::Compression::None,
        append_time: 7,
        count: 1,
        crc: checksum(record) ^ u32::from(is_corrupt),
        records: record.clone(),
    };
    let batches: Vec<Batch> = all.iter().skip(offset).take(max).map(batch).collect();
    let next_cursor = format!("c{}", offset + batches.len()).into();
    BatchPage { batches, next_cursor, ..BatchPage::default() }
}
