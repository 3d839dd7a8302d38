//! The retry of an idempotent Kafka batch gets its first offset, whatever has happened in between.

use std::net::TcpStream;

use kafka::batch::{Codec, Producer, Record};
use kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{DeleteRecordsRequest, ProduceRequest, TopicName};

use crate::process::{Broker, Fixture, wait_for};
use crate::security::authentication::kafka_port::{Client, connect, with_kafka};

struct Partition {
    broker: Broker,
    fixture: Fixture,
    port: u16,
    client: Client<TcpStream>,
}

impl Partition {
    /// Producer 0 has stored its first batch at offset 0.
    fn start(fixture: Fixture) -> Self {
        let (fixture, port) = with_kafka(fixture.with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
        let broker = fixture.start();
        crate::backup::ok(&fixture, "topic create t --partitions 1");
        let mut partition = Self { broker, fixture, port, client: connect(port) };
        assert_eq!(partition.produce(0..1, 0, b"first"), 0);
        partition
    }

    fn restart(self) -> Self {
        self.broker.kill();
        let broker = self.fixture.start();
        Self { broker, client: connect(self.port), ..self }
    }

    /// Sends a record with an old timestamp from each producer, and returns the first offset.
    fn produce(&mut self, producers: std::ops::Range<i64>, base_sequence: i32, value: &[u8]) -> i64 {
        let mut topic = TopicProduceData::default().with_name(TopicName("t".into()));
        for id in producers {
            let producer = Producer { id, epoch: 0, base_sequence };
            let batch =
                kafka::client::batch(&[Record::new(1, None, Some(value))], Codec::None, Some(producer));
            topic.partition_data.push(PartitionProduceData::default().with_records(Some(batch)));
        }
        let response =
            self.client.call(ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic])).unwrap();
        let results = &response.responses[0].partition_responses;
        assert!(results.iter().all(|result| result.error_code == 0), "{results:?}");
        results[0].base_offset
    }
}

#[test]
fn retry_after_70_megabytes_and_a_restart() {
    let mut partition = Partition::start(Fixture::new());
    let large = vec![0; 1_000_000];
    for sequence in 0..70 {
        partition.produce(1..2, sequence, &large);
    }
    assert_eq!(partition.restart().produce(0..1, 0, b"first"), 0);
}

#[test]
fn retry_after_delete_records_and_a_restart() {
    let fixture = Fixture::new().with("MALACHI_RETENTION_INTERVAL_MS", "100");
    // The restart seals the segment.
    let mut partition = Partition::start(fixture).restart();
    let mut topic = DeleteRecordsTopic::default().with_name(TopicName("t".into()));
    topic.partitions.push(DeleteRecordsPartition::default().with_offset(1));
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    wait_for("DeleteRecords", || {
        partition.client.call(request.clone()).unwrap().topics[0].partitions[0].error_code == 0
    });
    partition.broker.wait_for_output("segment expired");
    wait_for("the removal of the segment's files", || {
        let mut entries = std::fs::read_dir(partition.fixture.log_dir()).unwrap().flatten();
        !entries.any(|entry| entry.file_name().to_string_lossy().contains("-r0-s0"))
    });
    assert_eq!(partition.restart().produce(0..1, 0, b"first"), 0);
}

#[test]
fn retry_after_4100_other_producers() {
    let mut partition = Partition::start(Fixture::new());
    for first in (1..=4100).step_by(100) {
        partition.produce(first..first + 100, 0, b"other");
    }
    assert_eq!(partition.produce(0..1, 0, b"first"), 0);
}

#[test]
fn next_batch_is_stored_although_another_user_has_sent_its_sequence() {
    let mut partition = Partition::start(Fixture::new());
    partition.client = connect(partition.port);
    partition.client.offer("PLAIN", "\0producer\0producer123".to_owned()).unwrap();
    partition.produce(0..1, 0, b"forged");
    let forged = partition.produce(0..1, 1, b"forged");
    assert_eq!(partition.restart().produce(0..1, 1, b"own"), forged + 1);
}
