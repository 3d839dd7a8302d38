//! Measures what compaction leaves on disk, its memory, and its effect on producers: `make bench NAME=compaction`.
//!
//! Each case has a new broker with one range. Afterwards, the topic must hold exactly the last value of each key.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use client::topic_setup::TopicSettings;
use client::{Batch, Client, Error, Fetch};
use kafka::batch::{Codec, Producer, Record};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{InitProducerIdRequest, ProduceRequest};
use load::Stat;

use crate::broker::Broker;
use crate::probe::print_line;
use crate::{loadtest, retry, setting};

const TOPIC: &str = "table";
const BATCH_RECORDS: usize = 100;
const KEY_BYTES: usize = size_of::<u64>();
const IN_FLIGHT: usize = 5;
const MEMORY_LIMIT: u64 = 512_000_000;
/// The load whose latency is measured, on another topic.
const PRODUCERS: &str = "--connections 64 --record-size 100";

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let scale = setting("SCALE", 1).clamp(1, 100_000);
    let only = std::env::var("ONLY").unwrap_or_default();
    let records = 10_000_000 / scale;
    if "size".contains(&only) {
        size(program, records, false).await?;
        size(program, records, true).await?;
    }
    if "memory".contains(&only) {
        memory(program, records).await?;
    }
    if "latency".contains(&only) {
        latency(program, records / 2, 4_u64.div_ceil(scale)).await?;
    }
    Ok(())
}

async fn size(program: &str, records: u64, is_kafka: bool) -> Result<(), Error> {
    let case = Case::start(program, random_keys(records, records / 100), 100, &[]).await;
    case.alter("cleanup.policy", "compact").await;
    if is_kafka {
        case.produce_kafka().expect("the Kafka connection failed");
    } else {
        case.produce().await?;
    }
    let seconds = case.compact().await;
    let keys = case.verify().await?;
    let live = keys * (KEY_BYTES + case.value_bytes);
    let disk = replica_bytes(&case.broker.dir().join("log"), false);
    print_line(&format!(
        "size, {}: {records} records over {keys} keys, clean {seconds:.0} s after the last; {live} bytes live, \
         {disk} on disk: {:.2} times (target 2)",
        if is_kafka { "Kafka" } else { "native" },
        disk as f64 / live as f64,
    ));
    Ok(())
}

async fn memory(program: &str, keys: u64) -> Result<(), Error> {
    // The updates make the last passes rewrite every segment.
    let all = (0..keys).chain(random_keys(keys / 50, keys)).collect();
    let case = Case::start(program, all, 16, &[("MALACHI_MEMORY_LIMIT", &MEMORY_LIMIT.to_string())]).await;
    case.produce().await?;
    let seconds = case.compact().await;
    let keys = case.verify().await?;
    let [peak, limit] = [case.broker.process().peak_resident_bytes(), MEMORY_LIMIT].map(|it| it / 1_000_000);
    print_line(&format!("memory: {keys} distinct keys in {seconds:.0} s, peak {peak} MB (target {limit})"));
    Ok(())
}

/// Nearly half of the records survive, so the passes write as well as read.
async fn latency(program: &str, records: u64, seconds: u64) -> Result<(), Error> {
    let case = Case::start(program, random_keys(records, records / 2), 100, &[]).await;
    case.produce().await?;
    let load = |rate: u64| {
        let arguments = format!("{PRODUCERS} --topic beside{rate} --warmup 1 --rate {rate}");
        loadtest::run(program, case.broker.port(), seconds, &arguments)
    };
    let rate = (load(0).number("/ops_per_s") as u64).div_ceil(4);
    let p99 = || load(rate).number("/latency_ms/p99");
    let mut alone = vec![p99(), p99()];
    let mut during = Vec::new();
    case.make_due().await;
    let is_running = || case.broker.metric("malachi_compaction_due_ranges") > 0.0;
    retry("a pass", async || (is_running() || case.clean().await.is_ok()).then_some(()).ok_or(())).await;
    for _ in 0..10 {
        let ms = p99();
        // A round counts only if compaction has outlasted it.
        if case.clean().await.is_ok() {
            break;
        }
        during.push(ms);
    }
    case.compact().await;
    alone.extend([p99(), p99()]);
    case.verify().await?;
    let verdict = match during.is_empty() {
        true => "compaction ended within the first round".to_owned(),
        false => format!(
            "{:.2} times by the medians (target 1.5)",
            Stat::of(&during).median / Stat::of(&alone).median
        ),
    };
    print_line(&format!(
        "latency at {rate} requests/s, a quarter of the peak: p99 {alone:.2?} ms alone, {during:.2?} ms beside \
         compaction: {verdict}"
    ));
    Ok(())
}

fn random_keys(count: u64, keys: u64) -> Vec<u64> {
    let mut rng = types::Rng::new(47);
    (0..count).map(|_| rng.u64() % keys).collect()
}

/// The blocks of all replicas with their indexes. The node's journal and its pool of spare files do not count.
fn replica_bytes(dir: &Path, is_replica: bool) -> u64 {
    let bytes = |entry: std::fs::DirEntry| {
        let is_replica = is_replica || entry.file_name().to_string_lossy().contains("-r0-s");
        let own = entry.metadata().ok().filter(|_| is_replica).map_or(0, |it| it.blocks() * 512);
        own + replica_bytes(&entry.path(), is_replica)
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).sum()
}

struct Case {
    broker: Broker,
    client: Client,
    kafka_port: u16,
    /// The key of each record. All are below the number of records.
    keys: Vec<u64>,
    value_bytes: usize,
}

impl Case {
    async fn start(
        program: &str,
        keys: Vec<u64>,
        value_bytes: usize,
        settings: &[(&'static str, &str)],
    ) -> Self {
        let [port, metrics, kafka_port] = load::free_ports().expect("no port is free");
        let mut broker = Broker::on_ports(program, [port, metrics]);
        broker.set(&[
            ("MALACHI_KAFKA_PORT", &kafka_port.to_string()),
            ("MALACHI_KAFKA_ANONYMOUS_USER", "admin"),
            ("MALACHI_AUTO_SPLIT", "false"),
        ]);
        broker.set(settings);
        let client = broker.start().await;
        retry("the topic", async || client.create_topic(TOPIC, 0).await).await;
        Self { broker, client, kafka_port, keys, value_bytes }
    }

    async fn alter(&self, name: &str, value: &str) {
        let settings =
            TopicSettings { named: vec![(name.into(), Some(value.into()))], ..TopicSettings::default() };
        retry(name, async || self.client.alter_topic(TOPIC, settings.clone()).await).await;
    }

    fn record(&self, number: usize) -> ([u8; KEY_BYTES], Vec<u8>) {
        let mut value = vec![number as u8; self.value_bytes];
        value[..size_of::<usize>()].copy_from_slice(&number.to_be_bytes());
        (self.keys[number].to_be_bytes(), value)
    }

    fn batches(&self) -> impl Iterator<Item = Vec<([u8; KEY_BYTES], Vec<u8>)>> {
        let batch = |first| (first..self.keys.len()).take(BATCH_RECORDS).map(|at| self.record(at)).collect();
        (0..self.keys.len()).step_by(BATCH_RECORDS).map(batch)
    }

    async fn produce(&self) -> Result<(), Error> {
        let mut producer = self.client.producer(TOPIC, 64);
        for records in self.batches() {
            let mut batch = Batch::with_capacity(BATCH_RECORDS * (self.value_bytes + 32));
            for (key, value) in &records {
                batch.push_parts(Some(key), value, 0);
            }
            producer.send(batch).await?;
        }
        producer.flush().await
    }

    /// Writes as an idempotent producer.
    fn produce_kafka(&self) -> std::io::Result<()> {
        let socket = TcpStream::connect(("127.0.0.1", self.kafka_port))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(Duration::from_secs(60)))?;
        let receive = || {
            let mut len = [0; 4];
            (&socket).read_exact(&mut len)?;
            let mut frame = len.to_vec();
            (&socket)
                .take(u32::from_be_bytes(len).into())
                .read_to_end(&mut frame)
                .map(|_| bytes::Bytes::from(frame))
        };
        let init = InitProducerIdRequest::default().with_transactional_id(None);
        (&socket).write_all(&kafka::client::request(4, 0, &init))?;
        let (_, init) = kafka::client::response::<InitProducerIdRequest>(4, receive()?).expect("a response");
        assert_eq!(init.error_code, 0, "no producer id");
        let acknowledge = || {
            let (_, response) = kafka::client::response::<ProduceRequest>(9, receive()?).expect("a response");
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0, "a batch was refused");
            std::io::Result::Ok(())
        };
        let mut in_flight = 0;
        for (base_sequence, records) in (0..).step_by(BATCH_RECORDS).zip(self.batches()) {
            let records =
                Vec::from_iter(records.iter().map(|(key, value)| Record::new(0, Some(key), Some(value))));
            let producer = Producer { id: init.producer_id.0, epoch: init.producer_epoch, base_sequence };
            let batch = kafka::client::batch(&records, Codec::None, Some(producer));
            let mut topic = TopicProduceData::default().with_name(kafka::string(TOPIC).into());
            topic.partition_data = vec![PartitionProduceData::default().with_records(Some(batch))];
            let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000);
            (&socket).write_all(&kafka::client::request(9, 0, &request.with_topic_data(vec![topic])))?;
            match in_flight + 1 == IN_FLIGHT {
                true => acknowledge()?,
                false => in_flight += 1,
            }
        }
        (0..in_flight).try_for_each(|_| acknowledge())
    }

    /// The lag seals the active segment, and overrides the dirty ratio.
    async fn make_due(&self) {
        self.alter("max.compaction.lag.ms", "1000").await;
        self.alter("cleanup.policy", "compact").await;
    }

    /// Fails with the broker's explanation until every record is compacted.
    async fn clean(&self) -> Result<(), String> {
        let facts = format!("{:?}", self.client.explain_range(TOPIC, 0).await.map(|it| it.facts));
        facts.contains(&format!("clean, up to offset {},", self.keys.len())).then_some(()).ok_or(facts)
    }

    /// Returns the seconds that it took.
    async fn compact(&self) -> f64 {
        let started = Instant::now();
        self.make_due().await;
        retry("compaction", async || {
            let result = self.clean().await;
            // After the last pass, this also lets the node delete the old replicas.
            tokio::time::sleep(Duration::from_secs(1)).await;
            result
        })
        .await;
        started.elapsed().as_secs_f64()
    }

    /// Returns the number of keys.
    async fn verify(&self) -> Result<usize, Error> {
        let mut last = vec![0; self.keys.len()];
        self.keys.iter().enumerate().for_each(|(number, key)| last[*key as usize] = number);
        let live = (0..self.keys.len()).filter(|number| last[self.keys[*number] as usize] == *number);
        let count = live.clone().count();
        let mut expected = live.map(|number| self.record(number));
        let mut fetch = Fetch { topic: Some(TOPIC.into()), max: 1000, wait_ms: 1000, ..Fetch::default() };
        loop {
            let page = self.client.fetch(fetch.clone()).await?;
            if page.count == 0 && fetch.cursor.as_ref() == Some(&page.next_cursor) {
                assert_eq!(expected.next(), None, "a record is missing");
                return Ok(count);
            }
            for record in page.decode_records().expect("a malformed page") {
                let (key, value) = expected.next().expect("too many records");
                assert_eq!((record.key.as_deref(), &record.value[..]), (Some(&key[..]), &value[..]));
            }
            fetch.cursor = Some(page.next_cursor);
        }
    }
}
