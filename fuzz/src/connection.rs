//! The input is everything that one client sends to a real server, which runs in this process.
//!
//! The first byte says whether the client logs in first, as a user who may produce and consume. The server
//! must send only well-formed frames, and go on serving another connection. It keeps its data from one input
//! to the next, so a failure may need earlier inputs to reproduce.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use types::record::Record;
use wire::request::{Commit, Envelope, Fetch, Produce, ProduceBatch, StreamAck, Subscribe};
use wire::response::Reply;
use wire::{ApiKey, Payload, Request, Response, frame};

use crate::cursor;

/// In no seed, so that no input locks this user out or changes its password.
const USER: &str = "fuzz-7c1e04b9";
const TIMEOUT: Duration = Duration::from_secs(45);
const FRAME_BYTES: usize = types::limits::FRAME_BYTES_DEFAULT;
/// Where a cursor's body holds the topic id.
const TOPIC_ID: std::ops::Range<usize> = 1..17;

struct Server {
    port: u16,
    kafka_port: u16,
    bystander: TcpStream,
    /// The body of a cursor of topic `t`.
    cursor: Vec<u8>,
}

static SERVER: LazyLock<Server> = LazyLock::new(|| {
    let dir = std::env::current_exe().unwrap().with_extension("data");
    drop(std::fs::remove_dir_all(&dir));
    std::fs::create_dir(&dir).unwrap();
    let listeners = [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [port, kafka_port, dashboard, console] =
        listeners.map(|listener| listener.local_addr().unwrap().port());
    let file = dir.join("malachi.toml");
    let log = dir.join("log");
    let raft = dir.join("raft");
    let settings = format!(
        "config_env = 'dev'
         tcp_port = {port}
         kafka_port = {kafka_port}
         kafka_anonymous_user = '{USER}-admin'
         kafka_group_initial_delay_ms = 0
         kafka_group_retention_ms = 1000
         dashboard_port = {dashboard}
         console_port = {console}
         log_data_dir = {log:?}
         ra_data_dir = {raft:?}
         default_users = '{USER}:{USER}:produce,consume;{USER}-admin:{USER}:admin;ann:ann-secret:consume'
         # The bystander is silent while other targets run.
         idle_timeout_ms = 86400000
         audit_log_output = 'none'
         rate_limit_enabled = false
         connection_limit_enabled = false"
    );
    std::fs::write(&file, settings).unwrap();
    let fuzzer_hook = std::panic::take_hook();
    let options = server::Options { config_file: Some(file), ..Default::default() };
    let thread = std::thread::spawn(move || server::run(options, &http::Ports::default()));
    let started = Instant::now();
    while TcpStream::connect(("127.0.0.1", port)).is_err() {
        assert!(!thread.is_finished() && started.elapsed().as_secs() < 60, "the server did not start");
        std::thread::sleep(Duration::from_millis(10));
    }
    // The server's hook survives a panic in a connection. Here, that is a finding.
    std::panic::set_hook(fuzzer_hook);
    let bystander = connect(port, true);
    call(&bystander, &Request::CreateTopic { topic: text("t"), keyspace_bits: 16 });
    let Payload::Page(page) = call(&bystander, &Request::Fetch(fetch())) else { panic!("not a page") };
    Server { port, kafka_port, bystander, cursor: cursor::body(&page.next_cursor) }
});

fn text(text: &'static str) -> Option<Bytes> {
    Some(text.into())
}

fn fetch() -> Fetch {
    Fetch { topic: text("t"), max: 3, ..Fetch::default() }
}

fn encode(requests: &[Request]) -> BytesMut {
    let mut frames = BytesMut::new();
    (1..).zip(requests).for_each(|(id, request)| request.encode(id, &mut frames));
    frames
}

fn connect(port: u16, logs_in: bool) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    if logs_in {
        call(&stream, &Request::Auth { username: text(USER), password: text(USER) });
    }
    stream
}

/// Sends a request that must succeed.
fn call(mut stream: &TcpStream, request: &Request) -> Payload {
    stream.write_all(&encode(std::slice::from_ref(request))).unwrap();
    let mut prefix = [0; 4];
    stream.read_exact(&mut prefix).unwrap();
    let mut body = vec![0; u32::from_be_bytes(prefix) as usize];
    stream.read_exact(&mut body).unwrap();
    match Reply::split(body.into()).unwrap().decode(request.api_key()).unwrap() {
        Response::Ok(payload) => payload,
        refusal => panic!("{request:?}: {refusal:?}"),
    }
}

/// Completes a request's cursor with the topic id and checksum, as a forger would, and shortens long polls.
fn rewrite(body: Bytes) -> Option<BytesMut> {
    let (envelope, payload) = Envelope::split(body)?;
    let mut request = Request::decode(ApiKey::from_number(envelope.api_key)?, payload).ok()?;
    let token = match &mut request {
        Request::Fetch(fetch) | Request::FetchBatches(fetch) => {
            fetch.wait_ms = fetch.wait_ms.min(1);
            &mut fetch.cursor
        }
        Request::Commit(Commit { cursor, .. }) | Request::StreamAck(StreamAck { cursor, .. }) => cursor,
        _ => return None,
    };
    if let Some(token) = token.as_mut().filter(|token| token.len() >= TOPIC_ID.end) {
        let mut body = token.to_vec();
        body[TOPIC_ID].copy_from_slice(&SERVER.cursor[TOPIC_ID]);
        *token = cursor::token(&body).into();
    }
    let mut frame = BytesMut::new();
    request.encode(envelope.correlation_id, &mut frame);
    Some(frame)
}

pub(crate) fn run(input: &[u8]) -> bool {
    let Some((mode, mut rest)) = input.split_first() else { return false };
    let mut sent = Vec::new();
    while let Some(prefix) = rest.first_chunk()
        && let Some((frame, after)) = rest.split_at_checked(4 + u32::from_be_bytes(*prefix) as usize)
    {
        sent.extend_from_slice(rewrite(Bytes::copy_from_slice(&frame[4..])).as_deref().unwrap_or(frame));
        rest = after;
    }
    sent.extend_from_slice(rest);
    let replies = finish(connect(SERVER.port, mode % 8 != 0), &sent, Vec::new());
    replies.iter().for_each(|body| drop(Reply::split(body.clone()).unwrap()));
    !replies.is_empty()
}

pub(crate) fn connect_to_kafka_port() -> TcpStream {
    connect(SERVER.kafka_port, false)
}

/// Sends the client's last bytes. Returns the bodies of the frames in `received`, and of those that the server
/// sends until it closes the connection.
pub(crate) fn finish(mut stream: TcpStream, sent: &[u8], mut received: Vec<u8>) -> Vec<Bytes> {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    // The server may close the connection at any point.
    drop(stream.write_all(sent));
    drop(stream.shutdown(Shutdown::Write));
    let ending = stream.read_to_end(&mut received).map_err(|error| error.kind());
    assert_ne!(ending, Err(std::io::ErrorKind::WouldBlock), "the server never closed the connection");
    let mut received = BytesMut::from(&received[..]);
    let replies = std::iter::from_fn(|| frame::take(&mut received, FRAME_BYTES).unwrap()).collect();
    assert!(ending.is_err() || received.is_empty(), "the last frame is incomplete");
    call(&SERVER.bystander, &Request::ListTopics { prefix: None, after: None, max: 1 });
    replies
}

/// Typical sessions, and one session for each of the protocol's golden vectors.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let topic = || text("t");
    let group = || text("g");
    let cursor = || Some(SERVER.cursor.clone().into());
    let produce =
        Produce::new(b"t", &[Record { key: text("k"), value: "v".into(), timestamp: 1, headers: vec![] }]);
    let sessions = [
        encode(&[
            Request::Produce(produce.clone()),
            Request::ProduceBatch(ProduceBatch::from_produce(produce)),
        ]),
        encode(&[Request::Fetch(Fetch { cursor: cursor(), ..fetch() }), Request::FetchBatches(fetch())]),
        encode(&[
            Request::Commit(Commit { topic: topic(), group: group(), cursor: cursor() }),
            Request::Fetch(Fetch { group: group(), member: text("m"), ..fetch() }),
        ]),
        encode(&[
            Request::Subscribe(Subscribe {
                topic: topic(),
                group: group(),
                member: None,
                window: 2,
                max: 1,
                process: None,
            }),
            Request::StreamAck(StreamAck {
                topic: topic(),
                group: group(),
                member: None,
                cursor: cursor(),
                count: 1,
            }),
        ]),
    ];
    let golden = include_str!("../../core/wire/tests/golden.txt")
        .lines()
        .filter_map(|line| Some(BytesMut::from(&crate::from_hex(line.split_once(' ')?.1)?[..])));
    let hello =
        encode(&[Request::Hello { client: text("fuzz"), features: u64::MAX, software: String::new() }]);
    sessions.into_iter().chain(golden).map(|frames| [&[1], &hello[..], &frames[..]].concat()).collect()
}
