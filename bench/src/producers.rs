//! Measures what the state of idempotent producers costs: `make bench NAME=producers BASELINE=path`.
//!
//! A new three-node cluster gets 100,000 Kafka batches of one record in one partition, from 256 or from 100,000
//! producers. Then its primary is killed three times. Every record must be read back once, at the offset that was
//! acknowledged. The two binaries take turns. Requests are encoded beforehand, so the client costs little.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant, SystemTime};

use client::{Client, Error, Fetch};
use kafka::batch::{Codec, Producer, Record};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{InitProducerIdRequest, ProduceRequest};
use load::{Stat, Table};

use crate::cluster::{Cluster, NODES};
use crate::probe::print_line;
use crate::{loadtest, retry, setting};

pub(crate) const TOPIC: &str = "t";
const VALUE_BYTES: usize = 1000;
const CONNECTIONS: u64 = 4;
/// Requests in flight on each connection.
const WINDOW: usize = 64;
const KILLS: u64 = 3;

/// In this version a request ends with its batch, and a response has a fixed size.
const PRODUCE_VERSION: i16 = 3;
const ERROR_AT: usize = 22 + TOPIC.len();
const OFFSET_AT: usize = ERROR_AT + 2;
const RESPONSE_BYTES: usize = OFFSET_AT + 20;

/// The values of each measurement, for the binary under test and for the baseline.
type Results = BTreeMap<String, [Vec<f64>; 2]>;

/// Request `n` has one record with the key `n`, and belongs to connection `n % CONNECTIONS`.
pub(crate) struct Workload {
    producers: u64,
    batches: u64,
    /// What precedes the batch in every request.
    prefix: Vec<u8>,
    request_bytes: usize,
    by_connection: Vec<Vec<u8>>,
}

/// Real ids are random.
fn id_of(producer: u64) -> i64 {
    ((producer + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 2) as i64
}

fn request_id(mut socket: &TcpStream) -> i64 {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    socket.write_all(&kafka::client::request(0, 0, &request)).expect("failed to send");
    // The length, correlation id, throttle time, error, producer id and epoch.
    let mut response = [0; 24];
    socket.read_exact(&mut response).expect("failed to receive");
    assert_eq!(response[12..14], [0, 0], "InitProducerId failed");
    i64::from_be_bytes(*response[14..].first_chunk().expect("the response has an id"))
}

fn batch(number: u64, id: i64, sequence: u64) -> bytes::Bytes {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("the clock is before 1970").as_millis() as i64;
    let key = number.to_be_bytes();
    let records = [Record::new(now, Some(&key), Some(&[7; VALUE_BYTES]))];
    kafka::client::batch(
        &records,
        Codec::None,
        Some(Producer { id, epoch: 0, base_sequence: sequence as i32 }),
    )
}

impl Workload {
    pub(crate) fn new(producers: u64, batches: u64) -> Self {
        let producers = producers.next_multiple_of(CONNECTIONS);
        let sample = batch(0, 0, 0);
        let mut topic = TopicProduceData::default().with_name(kafka::string(TOPIC).into());
        topic.partition_data = vec![PartitionProduceData::default().with_records(Some(sample.clone()))];
        let request = ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic]);
        let request = kafka::client::request(PRODUCE_VERSION, 0, &request);
        let prefix = request[..request.len() - sample.len()].to_vec();
        let mut by_connection = vec![Vec::new(); CONNECTIONS as usize];
        for number in 0..batches {
            let requests = &mut by_connection[(number % CONNECTIONS) as usize];
            requests.extend_from_slice(&prefix);
            requests.extend_from_slice(&batch(number, id_of(number % producers), number / producers));
        }
        Self { producers, batches, prefix, request_bytes: request.len(), by_connection }
    }

    /// Returns the offset of each request.
    pub(crate) fn send_all(&self, port: u16) -> Vec<u64> {
        let send = |requests: &[u8]| {
            let socket = connect(port);
            let mut offsets = Vec::new();
            for window in requests.chunks(WINDOW * self.request_bytes) {
                offsets.extend(self.deliver(&socket, window));
            }
            offsets
        };
        let offsets: Vec<Vec<u64>> = std::thread::scope(|scope| {
            let threads =
                Vec::from_iter(self.by_connection.iter().map(|requests| scope.spawn(move || send(requests))));
            threads.into_iter().map(|thread| thread.join().expect("a connection failed")).collect()
        });
        (0..self.batches)
            .map(|number| offsets[(number % CONNECTIONS) as usize][(number / CONNECTIONS) as usize])
            .collect()
    }

    /// Adds one record, and its offset to `offsets`.
    fn send_one(&self, socket: &TcpStream, producer: i64, sequence: u64, offsets: &mut Vec<u64>) {
        let request = [&self.prefix[..], &batch(offsets.len() as u64, producer, sequence)[..]].concat();
        offsets.extend(self.deliver(socket, &request));
    }

    /// Repeats the requests until all are acknowledged, and returns their offsets.
    fn deliver(&self, mut socket: &TcpStream, requests: &[u8]) -> Vec<u64> {
        let started = Instant::now();
        let mut responses = vec![0; requests.len() / self.request_bytes * RESPONSE_BYTES];
        loop {
            socket.write_all(requests).expect("failed to send");
            socket.read_exact(&mut responses).expect("failed to receive");
            let mut errors = responses.chunks(RESPONSE_BYTES).map(|response| &response[ERROR_AT..OFFSET_AT]);
            let Some(error) = errors.find(|error| **error != [0, 0]) else { break };
            assert!(started.elapsed() < Duration::from_secs(30), "a batch keeps failing with {error:?}");
            std::thread::sleep(Duration::from_millis(2));
        }
        let offsets =
            responses.chunks(RESPONSE_BYTES).filter_map(|response| response[OFFSET_AT..].first_chunk());
        offsets.map(|offset| u64::from_be_bytes(*offset)).collect()
    }
}

fn connect(port: u16) -> TcpStream {
    let socket = TcpStream::connect(("127.0.0.1", port)).expect("failed to connect");
    socket.set_nodelay(true).expect("failed to configure the socket");
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("failed to configure the socket");
    socket
}

pub(crate) async fn read_back(client: &Client, offsets: &[u64]) -> Result<(), Error> {
    let mut fetch = Fetch { topic: Some(TOPIC.into()), max: 1000, ..Fetch::default() };
    let mut offset = 0;
    let mut found = 0;
    loop {
        let page = client.fetch(fetch.clone()).await?;
        if page.count == 0 {
            assert_eq!(found, offsets.len(), "records are missing");
            return Ok(());
        }
        for record in page.decode_records().expect("failed to decode the records") {
            // The keyless records were sent only to locate the primary.
            if let Some(key) = record.key.as_ref().and_then(|key| key.first_chunk()) {
                assert_eq!(
                    offsets[u64::from_be_bytes(*key) as usize],
                    offset,
                    "a record is at another offset"
                );
                found += 1;
            }
            offset += 1;
        }
        fetch.cursor = Some(page.next_cursor);
    }
}

async fn measure(program: &str, workload: &Workload, mut report: impl FnMut(&str, f64)) -> Result<(), Error> {
    let mut cluster = Cluster::new(program);
    let ports: [u16; NODES] = load::free_ports().expect("no port is free");
    for (node, port) in cluster.nodes.iter_mut().zip(ports) {
        node.set(&[("MALACHI_KAFKA_PORT", &port.to_string()), ("MALACHI_KAFKA_ANONYMOUS_USER", "admin")]);
    }
    cluster.start().await;
    let first_primary = cluster.create_replicated_topic(TOPIC).await[0];
    let cpu_before: f64 = cluster.cpu_seconds().iter().sum();
    let started = Instant::now();
    let mut offsets = workload.send_all(ports[first_primary]);
    report("Kafka batches/s", workload.batches as f64 / started.elapsed().as_secs_f64());
    let cpu_seconds = cluster.cpu_seconds().iter().sum::<f64>() - cpu_before;
    report("CPU per batch, µs", cpu_seconds * 1e6 / workload.batches as f64);

    let running = id_of(workload.producers);
    for kill in 0..KILLS {
        workload.send_one(&connect(ports[0]), running, 2 * kill, &mut offsets);
        let primary = retry("a primary", async || {
            cluster.active_replicas(TOPIC).first().copied().ok_or("no segment is active")
        })
        .await;
        let role =
            if cluster.leader().await == primary { "primary and vnode leader" } else { "primary only" };
        let socket = connect(ports[(primary + 1) % NODES]);
        let killed = Instant::now();
        cluster.nodes[primary].kill();
        workload.send_one(&socket, running, 2 * kill + 1, &mut offsets);
        report(&format!("pause, ms ({role})"), killed.elapsed().as_secs_f64() * 1e3);
        if kill == 0 {
            let resumed = Instant::now();
            workload.send_one(&socket, request_id(&socket), 0, &mut offsets);
            report("further wait of a new producer, ms", resumed.elapsed().as_secs_f64() * 1e3);
            let resumed = Instant::now();
            workload.send_one(&socket, id_of(0), workload.batches.div_ceil(workload.producers), &mut offsets);
            report("further wait of the first producer, ms", resumed.elapsed().as_secs_f64() * 1e3);
        }
        cluster.nodes[primary].spawn();
        cluster.wait_until_healthy().await;
    }
    read_back(&cluster.client(0).await?, &offsets).await?;
    let native =
        loadtest::run(program, cluster.nodes[0].port(), 2, "--connections 64 --record-size 100 --warmup 1");
    report("native requests/s", native.number("/ops_per_s"));
    Ok(())
}

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let baseline = std::env::var("BASELINE").ok().filter(|path| !path.is_empty());
    let mut programs = Vec::from_iter([program].into_iter().chain(baseline.as_deref()).enumerate());
    let scale = setting("SCALE", 1);
    let mut results = Results::new();
    for producers in [256, 100_000 / scale] {
        // With more batches, a baseline that forgets producers would be slowed by its own refusals.
        let workload = Workload::new(producers, 100_000 / scale);
        for _ in 0..setting("ROUNDS", 3) {
            for &(column, program) in &programs {
                let report = |name: &str, value: f64| {
                    results.entry(format!("{producers} producers: {name}")).or_default()[column].push(value);
                };
                measure(program, &workload, report).await?;
            }
            programs.reverse();
        }
    }
    let mut table = Table::new(["measurement", ">median (min to max)", ">baseline", ">ratio"]);
    for (name, values) in results {
        let [own, baseline] = values.map(|values| Stat::of(&values));
        table.row([
            name,
            own.to_string(),
            baseline.to_string(),
            format!("{:.2}", own.median / baseline.median),
        ]);
    }
    print_line(&format!("{table}\nEvery acknowledged record was read back once, at its offset"));
    Ok(())
}
