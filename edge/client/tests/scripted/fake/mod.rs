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
use wire::request::{Envelope, Fetch, Produce, checksum};
use wire::response::{Batch, Hello, Routes};
use wire::{ApiKey, BatchPage, Page, Payload, Reason, Request, Response, Str, VectoredBuf, frame};

use admin::Admin;
use cluster::Cluster;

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
    /// Features advertised in `hello`. `None` imitates a broker that predates `hello`.
    pub features: Option<u64>,
    /// Number of producer ids issued.
    pub producers: u64,
    /// Record counts of stored idempotent requests, by producer id and sequence number.
    pub stored: BTreeMap<(u64, u32), u32>,
    /// Sequence headers in arrival order.
    pub sequences: Vec<types::ProducerSequence>,
    /// The response to routing requests.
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
                let (state, script) = (Arc::clone(&shared), Arc::clone(&script));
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

    /// Enables `hello` and advertises these features.
    pub fn features(self, features: u64) -> Self {
        self.with(|state| state.features = Some(features));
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
            if let Request::Hello { .. } = request {
                let features = state.lock().ok()?.features;
                self.send_hello(id, features)?;
                continue;
            }
            state.lock().ok()?.seen.push(request.api_key());
            if let Request::ProduceIdempotent(idempotent) = &request {
                state.lock().ok()?.sequences.push(idempotent.sequence);
            }
            let action = (script.lock().ok()?)(&request);
            match action {
                ScriptAction::Serve => {
                    if let Request::Subscribe(subscribe) = request {
                        return self.push(id, subscribe, state, script);
                    }
                    if let Request::OpenStream(subscribe) = request {
                        return self.push_batches(id, &subscribe, state, script);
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

    /// Handles an early `hello` or the `auth` request. `None` closes the connection.
    fn login(&mut self, state: &Mutex<State>) -> Option<bool> {
        let (id, request) = self.next_request()??;
        if let Request::Hello { .. } = request {
            return self.send_hello(id, Some(wire::features::DEVELOPMENT)).map(|()| false);
        }
        let Request::Auth { password, .. } = request else { return None };
        if password.as_deref() == Some(b"wrong") {
            self.respond(id, &Response::Error(Reason::InvalidCredentials))?;
            return None;
        }
        state.lock().ok()?.logins += 1;
        self.respond(id, &Response::Ok(Payload::Token("token".into())))?;
        Some(true)
    }

    fn send_hello(&mut self, id: u32, features: Option<u64>) -> Option<()> {
        let hello = features.map(|features| Hello {
            server: "fake/1".into(),
            features,
            frame_bytes_max: 1024 * 1024,
            fetch_records_max: 1000,
            fetch_wait_ms_max: 30_000,
            stream_window_max: 10_000,
            cluster_id: None,
            brokers: Vec::new(),
        });
        let response =
            hello.map_or(Response::Error(Reason::UnknownApiKey), |h| Response::Ok(Payload::Hello(h)));
        self.respond(id, &response)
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
        Request::Produce(produce) => append(produce, state),
        Request::ProduceBatch(batch) => {
            if batch.flags != 0 {
                return Response::Error(Reason::Unsupported);
            }
            if checksum(&batch.records) != batch.crc {
                return Response::Error(Reason::MalformedRequest);
            }
            append(Produce { topic: batch.topic, records: batch.records, count: batch.count }, state)
        }
        Request::NewProducer { .. } => {
            state.producers += 1;
            Response::Ok(Payload::Producer { id: state.producers, now_ms: 1000 })
        }
        Request::Routes { .. } => {
            let routes = state.routes.clone();
            routes
                .map_or(Response::Error(Reason::NoSuchTopic), |routes| Response::Ok(Payload::Routes(routes)))
        }
        Request::ProduceIdempotent(idempotent) => {
            let (key, batch) =
                ((idempotent.sequence.producer.0, idempotent.sequence.first), idempotent.batch);
            if let Some(count) = state.stored.get(&key) {
                return Response::Ok(Payload::Stored(*count));
            }
            let count = batch.count;
            let response = append(Produce { topic: batch.topic, records: batch.records, count }, state);
            if let Response::Ok(_) = response {
                state.stored.insert(key, count);
            }
            response
        }
        Request::Fetch(fetch) => match read(&fetch, state) {
            Ok((records, next_cursor)) => {
                let count = u32::try_from(records.len()).expect("a page is small");
                Response::Ok(Payload::Page(Page { count, records, next_cursor, lost: 0 }))
            }
            Err(reason) => Response::Error(reason),
        },
        Request::FetchBatches(fetch) => match read(&fetch, state) {
            Ok((records, next_cursor)) => {
                let corruption = u32::from(state.corrupt_checksums);
                let batch = |records: Bytes| Batch {
                    compression: types::Compression::None,
                    append_time: 7,
                    count: 1,
                    crc: checksum(&records) ^ corruption,
                    records,
                };
                let batches = records.into_iter().map(batch).collect();
                Response::Ok(Payload::Batches(BatchPage { batches, next_cursor, ..BatchPage::default() }))
            }
            Err(reason) => Response::Error(reason),
        },
        Request::Commit(commit) => commit_to(commit.topic, commit.group, commit.cursor, state)
            .map_or_else(Response::Error, |()| Response::Ok(Payload::Empty)),
        Request::LeaveGroup { member, .. } => {
            state.departed_members.extend(member);
            Response::Ok(Payload::Empty)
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
        | Request::Subscribe(_)
        | Request::StreamAck(_)
        | Request::ListSegments { .. }
        | Request::Explain(_)
        | Request::SetPermissions { .. }
        | Request::ChangeOwnPassword { .. }
        | Request::ImportUser { .. }
        | Request::DescribeUsers { .. }
        | Request::UpgradeStatus { .. }
        | Request::Backup(_)
        | Request::DescribeLayout { .. }
        | Request::FetchSpan(_)
        | Request::FinalizeUpgrade
        | Request::ResetGroup(_)
        | Request::CreateGroup(_)
        | Request::GetPolicy { .. }
        | Request::DeleteGroup { .. } => Response::Error(Reason::UnknownApiKey),
        Request::ClusterStatus { .. }
        | Request::ChangeNode { .. }
        | Request::DescribeRing { .. }
        | Request::Reshard { .. }
        | Request::Rebalance { .. }
        | Request::ListFlags
        | Request::EnableFlag { .. } => cluster::handle(request, &mut state.cluster),
        administrative => admin::handle(administrative, state),
    }
}

fn append(produce: Produce, state: &mut State) -> Response {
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

fn read(fetch: &Fetch, state: &State) -> Result<(Vec<Bytes>, Bytes), Reason> {
    let topic = fetch.topic.clone().unwrap_or_default();
    let Some(records) = state.topics.get(&topic) else {
        return Ok((Vec::new(), types::cursor::Cursor::for_missing_topic().encode()));
    };
    let position = |group: &Bytes| state.positions.get(&(topic.clone(), group.clone())).copied();
    let from = match (&fetch.member, &fetch.cursor, &fetch.group) {
        (None, Some(cursor), _) => parse_cursor(Some(cursor)).ok_or(Reason::InvalidCursor)?,
        (_, _, Some(group)) => position(group).unwrap_or(0),
        (_, _, None) => 0,
    };
    let page: Vec<Bytes> = records.iter().skip(from).take(fetch.max_effective() as usize).cloned().collect();
    let next_cursor = format!("c{}", from + page.len()).into();
    Ok((page, next_cursor))
}
