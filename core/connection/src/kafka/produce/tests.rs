//! Produce and InitProducerId, from the bytes of the request to those of the response.

use std::time::Duration;

use kafka::batch::{Codec, Producer};
use kafka::messages::produce_request::PartitionProduceData;
use types::{ProducerEpoch, ProducerId, ProducerSequence};

use super::*;
use crate::kafka::testing::{Broker, led_elsewhere};

/// Creates the topic `t` with two partitions.
fn create(broker: &mut Broker, settings: &[(&'static str, &'static str)]) {
    let settings = settings.iter().map(|&(name, value)| (name.into(), Some(value.into())));
    let topic = Some("t".into());
    let settings = wire::request::SettingChanges(settings.collect());
    let reply = broker.native(wire::Request::CreateFixedTopic {
        topic,
        partitions: 2,
        settings,
        dry_run: false,
        assignments: Vec::new(),
    });
    assert_eq!(reply, broker::Reply::DONE);
}

fn with_topic(settings: &[(&'static str, &'static str)]) -> Broker {
    let mut broker = Broker::start();
    create(&mut broker, settings);
    broker
}

/// A batch of one record whose value has `len` bytes.
fn sized(len: usize, codec: Codec) -> Bytes {
    kafka::client::batch(&[Record::new(1, None, Some(&vec![0; len]))], codec, None)
}

fn numbered(epoch: i16, base_sequence: i32) -> ProduceRequest {
    let producer = Some(Producer { id: 7, epoch, base_sequence });
    request([("t", 0, kafka::client::batch(&[Record::new(1, None, None)], Codec::None, producer))])
}

fn request<const N: usize>(batches: [(&str, i32, Bytes); N]) -> ProduceRequest {
    let topics = batches.chunk_by(|a, b| a.0 == b.0).map(|batches| {
        let partitions = batches.iter().map(|(_, index, records)| {
            PartitionProduceData::default().with_index(*index).with_records(Some(records.clone()))
        });
        TopicProduceData::default()
            .with_name(kafka::string(batches[0].0).into())
            .with_partition_data(partitions.collect())
    });
    ProduceRequest::default().with_acks(-1).with_topic_data(topics.collect())
}

fn offsets(response: &ProduceResponse) -> Vec<Result<i64, ErrorCode>> {
    let result = |entry: &PartitionProduceResponse| {
        assert_eq!(entry.error_code != 0, entry.base_offset == -1);
        ErrorCode::try_from_code(entry.error_code).map_or(Ok(entry.base_offset), Err)
    };
    response.responses.iter().flat_map(|topic| &topic.partition_responses).map(result).collect()
}

#[test]
fn each_partition_gets_its_own_result_in_every_version() {
    let mut broker = with_topic(&[]);
    let good = || sized(1, Codec::Gzip);
    let client = broker.connect("producer");
    let mut corrupt = good().to_vec();
    corrupt[30] ^= 1;
    let mixed = request([
        ("missing", 0, good()),
        ("t", 0, corrupt.into()),
        ("t", 1, good()),
        ("t", 2, good()),
        ("t", -1, good()),
        ("not a name", 0, good()),
    ]);
    let unknown = Err(ErrorCode::UnknownTopicOrPartition);
    for (offset, version) in (0..).zip(3..=11) {
        let expected = [unknown, Err(ErrorCode::CorruptMessage), Ok(offset), unknown, unknown, unknown];
        assert_eq!(offsets(&broker.call(client, version, mixed.clone())), expected);
    }
}

#[test]
fn refused_requests_store_nothing() {
    let mut broker = with_topic(&[]);
    let good = || request([("t", 0, sized(1, Codec::None))]);
    // A plain batch with a transactional producer's id, which could otherwise fence that producer.
    let thief = kafka::batch::Producer { id: 1 << 62, epoch: 9, base_sequence: 0 };
    let mut unmarked =
        kafka::client::batch(&[kafka::batch::Record::new(0, None, None)], Codec::None, Some(thief)).to_vec();
    unmarked[22] &= !0x10;
    unmarked[17..21].copy_from_slice(&0x8bf4_6f45_u32.to_be_bytes());
    // The transactional attribute, and the checksum that goes with it.
    let mut marked = sized(1, Codec::None).to_vec();
    marked[22] |= 0x10;
    marked[17..21].copy_from_slice(&0xd01e_df80_u32.to_be_bytes());
    for (user, request, expected) in [
        ("producer", request([("t", 0, marked.into())]), Err(ErrorCode::InvalidProducerIdMapping)),
        ("consumer", good(), Err(ErrorCode::TopicAuthorizationFailed)),
        ("producer", good().with_acks(2), Err(ErrorCode::InvalidRequiredAcks)),
        ("producer", request([("t", 0, unmarked.into())]), Err(ErrorCode::InvalidTxnState)),
        ("producer", good().with_acks(1), Ok(0)),
    ] {
        let client = broker.connect(user);
        assert_eq!(offsets(&broker.call(client, 11, request)), [expected]);
    }
    assert_eq!(broker.native(wire::Request::SealTopic { topic: Some("t".into()) }), broker::Reply::DONE);
    let client = broker.connect("producer");
    assert_eq!(offsets(&broker.call(client, 11, good())), [Err(ErrorCode::InvalidTopicException)]);
}

#[test]
fn both_the_sent_and_the_converted_size_are_limited() {
    let mut broker = with_topic(&[("max.message.bytes", "1070")]);
    let client = broker.connect("producer");
    assert_eq!(sized(1000, Codec::None).len(), 1070);
    for (len, codec, expected) in [
        (1001, Codec::None, Err(ErrorCode::MessageTooLarge)),
        (1000, Codec::None, Ok(0)),
        (broker.settings.node.batch_bytes_max, Codec::Zstd, Err(ErrorCode::MessageTooLarge)),
        (ORDINARY_NATIVE_BYTES_MAX, Codec::Zstd, Ok(1)),
        (9 << 20, Codec::Zstd, Ok(2)),
    ] {
        assert_eq!(offsets(&broker.call(client, 11, request([("t", 0, sized(len, codec))]))), [expected]);
    }
}

#[test]
fn existing_topic_follows_the_defaults_of_the_cluster() {
    let mut broker = with_topic(&[]);
    let client = broker.connect("producer");
    let defaults = [("max.message.bytes", "1000"), ("message.timestamp.type", "LogAppendTime")];
    let settings = wire::request::SettingChanges(
        defaults.map(|(name, value)| (name.into(), Some(value.into()))).to_vec(),
    );
    broker.native(wire::Request::Configure {
        scope: wire::request::ConfigScope::Cluster,
        settings,
        dry_run: false,
    });
    let response = broker.call(client, 11, request([("t", 0, sized(2000, Codec::None))]));
    assert_eq!(offsets(&response), [Err(ErrorCode::MessageTooLarge)]);
    let response = broker.call(client, 11, request([("t", 0, sized(500, Codec::None))]));
    assert!(response.responses[0].partition_responses[0].log_append_time_ms > 0, "{response:?}");
}

#[test]
fn oversized_request_is_answered_and_its_postponed_batch_is_not_overtaken() {
    let mut broker = with_topic(&[]);
    broker.settings.node.frame_bytes_max = 1024;
    broker.settings.node.batch_bytes_max = 5000;
    let client = broker.connect("producer");
    let producer = Some(Producer { id: 7, epoch: 0, base_sequence: 1 });
    let second = kafka::client::batch(&[Record::new(1, None, Some(&[0; 3000]))], Codec::None, producer);
    let oversized = request([
        ("t", 1, sized(2 << 20, Codec::None)),
        ("t", 1, sized(3000, Codec::None)),
        ("t", 0, second.clone()),
    ]);
    let too_large = Err(ErrorCode::MessageTooLarge);
    let retry = Err(ErrorCode::NotEnoughReplicas);
    for (request, expected) in [
        (numbered(0, 0), &[Ok(0)][..]),
        (oversized, &[too_large, Ok(0), retry]),
        (numbered(0, 2), &[retry]),
        (request([("t", 0, second)]), &[Ok(1)]),
        (numbered(0, 2), &[Ok(2)]),
        (request([("t", 0, sized(5000, Codec::None))]), &[too_large]),
    ] {
        assert_eq!(offsets(&broker.call(client, 11, request)), expected);
    }
}

#[test]
fn sizes_are_limited_before_and_after_recompression() {
    let limit = ("max.message.bytes", "1070");
    let record_limit = ("max.decompressed.message.bytes", "1007");
    for (settings, codec, expected) in [
        (&[limit, ("compression.type", "zstd")][..], Codec::None, Err(ErrorCode::MessageTooLarge)),
        (&[limit, ("compression.type", "uncompressed")], Codec::Zstd, Err(ErrorCode::MessageTooLarge)),
        (&[record_limit], Codec::Zstd, Err(ErrorCode::InvalidRecord)),
        (&[record_limit], Codec::None, Ok(0)),
    ] {
        let mut broker = with_topic(settings);
        let client = broker.connect("producer");
        let request = request([("t", 0, sized(1000, codec)), ("t", 1, sized(1001, codec))]);
        assert_eq!(offsets(&broker.call(client, 11, request)), [Ok(0), expected], "{settings:?}");
    }
}

#[test]
fn records_that_break_a_setting_are_named() {
    let records =
        [Record::new(1, Some(b"k"), None), Record::new(-1, None, None), Record::new(1 << 60, None, None)];
    let request = request([("t", 0, kafka::client::batch(&records, Codec::Lz4, None))]);
    let before = ("message.timestamp.before.max.ms", "0");
    let after = ("message.timestamp.after.max.ms", "0");
    let never = ("message.timestamp.after.max.ms", "9223372036854775807");
    for (settings, expected, named) in [
        (&[("cleanup.policy", "compact"), never][..], Err(ErrorCode::InvalidRecord), &[1, 2][..]),
        (&[], Err(ErrorCode::InvalidTimestamp), &[2]),
        (&[never], Ok(0), &[]),
        (&[after], Err(ErrorCode::InvalidTimestamp), &[2]),
        (&[after, before], Err(ErrorCode::InvalidTimestamp), &[0, 2]),
        (&[after, ("message.timestamp.type", "LogAppendTime")], Ok(0), &[]),
    ] {
        let mut broker = with_topic(settings);
        let client = broker.connect("producer");
        let response = broker.call(client, 11, request.clone());
        let entry = &response.responses[0].partition_responses[0];
        assert_eq!(offsets(&response), [expected]);
        assert_eq!(entry.log_append_time_ms > 0, settings.iter().any(|(_, value)| *value == "LogAppendTime"));
        assert_eq!(Vec::from_iter(entry.record_errors.iter().map(|it| it.batch_index)), named);
        assert!(entry.record_errors.iter().all(|error| error.batch_index_error_message.is_some()));
    }
}

#[test]
fn successor_of_a_failed_batch_is_not_stored_before_it() {
    let mut broker = Broker::start();
    let client = broker.connect("producer");
    assert_eq!(offsets(&broker.call(client, 11, numbered(0, 0))), [Err(ErrorCode::UnknownTopicOrPartition)]);
    create(&mut broker, &[]);
    for (epoch, sequence, expected) in [
        (0, 1, Err(ErrorCode::NotEnoughReplicas)),
        (0, 2, Err(ErrorCode::NotEnoughReplicas)),
        (0, 0, Ok(0)),
        (0, 1, Ok(1)),
        (0, 0, Ok(0)),
        (0, 3, Err(ErrorCode::OutOfOrderSequenceNumber)),
        (1, 0, Ok(2)),
        (0, 2, Err(ErrorCode::InvalidProducerEpoch)),
    ] {
        assert_eq!(
            offsets(&broker.call(client, 11, numbered(epoch, sequence))),
            [expected],
            "{epoch} {sequence}"
        );
    }
}

#[test]
fn unknown_producer_starts_beyond_zero_only_with_a_retry() {
    let early = Err(ErrorCode::NotEnoughReplicas);
    let overtaken_on_another_connection = [(1, 1, early), (0, 0, Ok(0)), (1, 1, Ok(1))];
    let forgotten = [(0, 5, early), (0, 6, early), (0, 5, Ok(0))];
    for steps in [overtaken_on_another_connection, forgotten] {
        let mut broker = with_topic(&[]);
        let clients = [(); 2].map(|()| broker.connect("producer"));
        for (client, sequence, expected) in steps {
            assert_eq!(offsets(&broker.call(clients[client], 11, numbered(0, sequence))), [expected]);
        }
    }
}

#[test]
fn batch_that_is_retried_without_its_predecessor_does_not_wait_for_it() {
    let mut sent = Unacknowledged::default();
    let topic = TopicName::new(b"t").unwrap();
    let links = [0, 1, 1, 2, 1, 3].map(|first| {
        let mut sequence = ProducerSequence::kafka(ProducerId(7), ProducerEpoch(0), first);
        sent.on_send(&topic, 0, &mut sequence);
        sequence.after
    });
    assert_eq!(links, [None, Some(0), None, Some(1), None, Some(1)]);
}

#[test]
fn producer_is_sent_to_the_leader_once_a_minute_with_its_pipelined_batches() {
    let mut broker = with_topic(&[]);
    broker.edit = led_elsewhere;
    let client = broker.connect("producer");
    let both = |len| request([0, 1].map(|partition| ("t", partition, sized(len, Codec::None))));
    let moved = Err(ErrorCode::NotLeaderOrFollower);
    for (seconds, len, expected) in [
        (0, 1, [Ok(0), Ok(0)]),
        (2, 2, [Ok(1), Ok(1)]),
        (9, 3, [Ok(2), Ok(2)]),
        (1, 4, [moved, Ok(3)]),
        (0, 5, [moved, Ok(4)]),
        // The client retries here.
        (0, 4, [Ok(3), Ok(5)]),
        (0, 5, [Ok(4), Ok(6)]),
        (59, 6, [Ok(5), Ok(7)]),
        (1, 7, [moved, Ok(8)]),
        // It has given that batch up.
        (1, 8, [Ok(6), Ok(9)]),
    ] {
        broker.advance(Duration::from_secs(seconds));
        assert_eq!(offsets(&broker.call(client, 11, both(len))), expected, "{len}");
    }
    broker.advance(Duration::from_secs(60));
    broker.send(client, 11, both(9).with_acks(0));
    for (sequence, expected) in [(0, moved), (1, moved), (0, Ok(8)), (1, Ok(9))] {
        assert_eq!(offsets(&broker.call(client, 11, numbered(0, sequence))), [expected]);
    }
}

#[test]
fn producer_without_sequence_numbers_is_not_redirected_while_it_pipelines() {
    let mut broker = with_topic(&[]);
    broker.edit = led_elsewhere;
    let client = broker.connect("producer");
    let batch = |len| request([("t", 0, sized(len, Codec::None))]);
    let mut next = 0;
    // The redirect is due from the third round on.
    for (seconds, count) in [(0, 1), (2, 1), (10, 3), (5, 1)] {
        broker.advance(Duration::from_secs(seconds));
        let tickets: Vec<_> = (0..count).map(|len| broker.write(client, 11, batch(len))).collect();
        for ticket in tickets {
            assert_eq!(offsets(&broker.receive(&ticket)), [Ok(next)]);
            next += 1;
        }
    }
    broker.advance(Duration::from_secs(5));
    assert_eq!(offsets(&broker.call(client, 11, batch(1))), [Err(ErrorCode::NotLeaderOrFollower)]);
}

#[test]
fn producer_ids_are_new() {
    let mut broker = Broker::start();
    let client = broker.connect("producer");
    let mut ids = Vec::new();
    let request = |id: Option<&str>| {
        InitProducerIdRequest::default().with_transactional_id(id.map(|id| kafka::string(id).into()))
    };
    for version in 0..=4 {
        let response = broker.call(client, version, request(None));
        assert_eq!((response.error_code, response.producer_epoch), (0, 0));
        assert!(response.producer_id.0 > 0 && !ids.contains(&response.producer_id));
        ids.push(response.producer_id);
    }
    for (request, error) in [
        (request(Some("")), ErrorCode::InvalidRequest),
        (request(None).with_producer_epoch(0), ErrorCode::InvalidRequest),
    ] {
        let response = broker.call(client, 4, request);
        assert_eq!((response.error_code, response.producer_id.0), (error.code(), -1));
    }
}

#[test]
fn idle_producer_is_forgotten_after_its_retention() {
    let mut broker = Broker::with(|config| config.set("producer.id.expiration.ms", 20_000));
    create(&mut broker, &[]);
    let client = broker.connect("producer");
    for (idle_seconds, offset) in [(0, 0), (10, 0), (30, 1)] {
        broker.advance(Duration::from_secs(idle_seconds));
        assert_eq!(offsets(&broker.call(client, 11, numbered(0, 0))), [Ok(offset)]);
    }
}

#[test]
fn oversized_request_without_acks_is_stored_in_turn() {
    let mut broker = with_topic(&[]);
    broker.settings.node.frame_bytes_max = 1024;
    broker.settings.node.batch_bytes_max = 2 << 20;
    let client = broker.connect("producer");
    let batch = || sized(900_000, Codec::None);
    // The failure of the first batch closes the connection, but only after the last.
    let batches = [7, 0, 1, 0, 1, 0, 1, 0].map(|partition| ("t", partition, batch()));
    broker.send(client, 11, request(batches).with_acks(0));
    broker.advance(Duration::from_secs(1));
    assert!(broker.is_closed(client));
    let client = broker.connect("producer");
    let response = broker.call(client, 11, request([("t", 0, batch()), ("t", 1, batch())]));
    assert_eq!(offsets(&response), [Ok(4), Ok(3)]);
}
