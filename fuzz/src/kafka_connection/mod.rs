//! The input is everything that one client sends to the Kafka port of the server in `connection`.
//!
//! The client is an administrator unless it uses SASL. The server must send only whole frames and valid
//! batches, answer in request order, and go on serving another connection.
//!
//! The target fills in what the fuzzer cannot guess: checksums, and the ids that the server hands out.

mod sessions;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka::messages::{DeleteTopicsRequest, FetchRequest, JoinGroupRequest, MetadataRequest};
use kafka::{ApiKey, Decoded, Request, Uuid, client};

pub(crate) use self::sessions::{frames, seeds};
use crate::connection::{connect_to_kafka_port, finish};

/// Stands for a group that no earlier input has used.
const NEW_GROUP: &str = "group-00000000";
/// These stand for the ids in the latest InitProducerId, Fetch, JoinGroup and Metadata responses.
const PRODUCER_ID: i64 = i64::from_be_bytes(*b"PRODUCER");
const FETCH_SESSION_ID: i32 = i32::from_be_bytes(*b"FSID");
const MEMBER_ID: &str = "test-00000000-0000-0000-0000-000000000000";
const TOPIC_ID: Uuid = Uuid::from_bytes(*b"the id of topic.");
/// How long a request may park before the client goes on. No seed parks.
const PARKED_MAX: Duration = Duration::from_millis(if cfg!(test) { 45_000 } else { 200 });
/// Topics that pile up would slow down every later input.
const INPUTS_PER_CLEANUP: u32 = 256;
/// The key and version of the request after which frames have no correlation id.
const HANDSHAKE_0: [u8; 4] = [0, 17, 0, 0];

/// Returns whether every request was answered.
pub(crate) fn run(mut input: &[u8]) -> bool {
    static INPUTS: AtomicU32 = AtomicU32::new(0);
    let number = INPUTS.fetch_add(1, Relaxed);
    if number.is_multiple_of(INPUTS_PER_CLEANUP) {
        delete_topics();
    }
    let mut client = Client::connect();
    let group = format!("group-{number:08x}");
    let mut member = kafka::string(MEMBER_ID);
    let mut topic = TOPIC_ID;
    let mut producer = PRODUCER_ID;
    let mut fetch_session = FETCH_SESSION_ID;
    while let Some(frame) = frame_len(input).and_then(|len| input.split_off(..len)) {
        let mut frame = frame.to_vec();
        replace(&mut frame, NEW_GROUP.as_bytes(), group.as_bytes());
        replace(&mut frame, MEMBER_ID.as_bytes(), member.as_bytes());
        replace(&mut frame, TOPIC_ID.as_bytes(), topic.as_bytes());
        replace(&mut frame, &PRODUCER_ID.to_be_bytes(), &producer.to_be_bytes());
        replace(&mut frame, &FETCH_SESSION_ID.to_be_bytes(), &fetch_session.to_be_bytes());
        let Some((key, version, response)) = client.send(frame) else { continue };
        if key == ApiKey::JoinGroup {
            member = decode::<JoinGroupRequest>(version, response).member_id;
        } else if key == ApiKey::InitProducerId {
            producer = decode::<kafka::messages::InitProducerIdRequest>(version, response).producer_id.0;
        } else if key == ApiKey::Metadata {
            topic = decode::<MetadataRequest>(version, response).topics.pop().map_or(topic, |it| it.topic_id);
        } else if key == ApiKey::Fetch {
            let response = decode::<FetchRequest>(version, response);
            if response.session_id != 0 {
                fetch_session = response.session_id;
            }
            for partition in response.responses.into_iter().flat_map(|it| it.partitions) {
                let fetched = client::fetched(&partition.records.unwrap()).unwrap();
                assert!(fetched.next_offset <= Some(partition.high_watermark));
            }
        }
    }
    let responses = finish(client.stream, input, client.received.to_vec());
    responses.iter().for_each(|body| client.due.on_response(body));
    client.due.ids.is_empty()
}

struct Client {
    stream: TcpStream,
    received: BytesMut,
    due: Due,
    has_given_up: bool,
}

/// The correlation ids of the responses to come.
#[derive(Default)]
struct Due {
    ids: Vec<Vec<u8>>,
    is_unframed: bool,
}

impl Due {
    fn on_response(&mut self, body: &[u8]) {
        assert!(self.is_unframed || body.starts_with(&self.ids.remove(0)), "a response is out of order");
    }
}

impl Client {
    fn connect() -> Self {
        let stream = connect_to_kafka_port();
        stream.set_nodelay(true).and(stream.set_read_timeout(Some(PARKED_MAX))).unwrap();
        Self { stream, received: BytesMut::new(), due: Due::default(), has_given_up: false }
    }

    /// Most requests are pipelined. This waits for those whose response has an id, and for those that the server
    /// would abandon at the end of the input.
    fn send(&mut self, mut frame: Vec<u8>) -> Option<(ApiKey, i16, Bytes)> {
        let decoded = kafka::decode(Bytes::copy_from_slice(&frame[4..])).ok();
        let is_answered = decoded.as_ref().is_none_or(|it| complete(&mut frame, it));
        self.due.ids.extend(frame.get(8..12).filter(|_| is_answered).map(<[u8]>::to_vec));
        self.due.is_unframed |= frame[4..].starts_with(&HANDSHAKE_0);
        self.stream.write_all(&frame).ok()?;
        let kafka::Header { key, version, .. } = decoded?.header;
        let waits = matches!(
            key,
            ApiKey::Metadata
                | ApiKey::Fetch
                | ApiKey::ShareFetch
                | ApiKey::JoinGroup
                | ApiKey::SyncGroup
                | ApiKey::InitProducerId
        );
        while waits && !self.has_given_up && !self.due.is_unframed {
            if let Some(len) = frame_len(&self.received) {
                let response = self.received.split_to(len).freeze();
                self.due.on_response(&response[4..]);
                if self.due.ids.is_empty() {
                    return Some((key, version, response));
                }
            } else {
                let mut buffer = [0; 4096];
                let len = match self.stream.read(&mut buffer) {
                    Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                    result => result.unwrap_or(0),
                };
                self.received.extend_from_slice(&buffer[..len]);
                self.has_given_up = len == 0;
            }
        }
        None
    }
}

/// Corrects checksums and shortens long polls. Returns whether the request has a response.
fn complete(frame: &mut Vec<u8>, Decoded { header, request, .. }: &Decoded) -> bool {
    match request {
        Request::Produce(produce) => {
            let partitions = produce.topic_data.iter().flat_map(|topic| &topic.partition_data);
            for batch in partitions.flat_map(|it| &it.records).filter(|batch| batch.len() > 21) {
                let crc = crc32c::crc32c(&batch[21..]).to_be_bytes();
                replace(frame, &batch[17..], &[&crc, &batch[21..]].concat());
            }
            return produce.acks != 0;
        }
        Request::Fetch(fetch) if fetch.max_wait_ms > 1 => {
            let fetch = fetch.clone().with_max_wait_ms(1);
            *frame = client::request(header.version, header.correlation_id, &fetch).into();
        }
        Request::ShareFetch(fetch) if fetch.max_wait_ms > 1 => {
            let fetch = fetch.clone().with_max_wait_ms(1);
            *frame = client::request(header.version, header.correlation_id, &fetch).into();
        }
        _ => {}
    }
    true
}

/// Keeps the topic of the native target.
fn delete_topics() {
    let mut client = Client::connect();
    let list = client::request(1, 0, &MetadataRequest::default().with_topics(None));
    client.stream.set_read_timeout(None).unwrap();
    let Some((_, version, response)) = client.send(list.into()) else { return };
    let names = decode::<MetadataRequest>(version, response).topics.into_iter().flat_map(|it| it.name);
    let delete =
        DeleteTopicsRequest::default().with_topic_names(names.filter(|it| it.as_str() != "t").collect());
    finish(client.stream, &client::request(1, 1, &delete), Vec::new());
}

fn decode<R: client::Request>(version: i16, frame: Bytes) -> R::Response {
    client::response::<R>(version, frame).expect("the response is well-formed").1
}

/// The length of the first frame with its prefix, if it is complete.
fn frame_len(bytes: &[u8]) -> Option<usize> {
    Some(4 + u32::from_be_bytes(*bytes.first_chunk()?) as usize).filter(|len| *len <= bytes.len())
}

/// Does nothing if the lengths differ.
fn replace(frame: &mut [u8], old: &[u8], new: &[u8]) {
    for at in (4..frame.len()).filter(|_| old.len() == new.len()) {
        if frame[at] == old[0] && frame[at..].starts_with(old) {
            frame[at..at + new.len()].copy_from_slice(new);
        }
    }
}
