//! ShareFetch and ShareAcknowledge as a client sees them.

use std::time::Duration;

use broker::api::kafka::{Exchange, fetch as reads};
use broker::{ConnectionId, Reply};
use bytes::Bytes;
use kafka::batch::{Codec, Record};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::share_acknowledge_request::{AcknowledgePartition, AcknowledgeTopic};
use kafka::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ForgottenTopic,
};
use kafka::messages::share_fetch_response::PartitionData;
use kafka::messages::{
    DeleteTopicsRequest, MetadataRequest, ProduceRequest, ShareAcknowledgeRequest, ShareFetchRequest,
    ShareFetchResponse, ShareGroupHeartbeatRequest, share_acknowledge_request,
};
use kafka::{ErrorCode as E, Uuid, client, string};
use wire::request::{Acl, SettingChanges};

use crate::kafka::testing::Broker;

mod bytes_sent;
mod members;

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const RENEW: i8 = 4;

/// The first and the last offset, and the types.
type Acknowledged<'a> = (i64, i64, &'a [i8]);

/// The share group `g` on the topic `t`, which has two partitions. Partition 0 has batches of 3, 3 and 4 records.
struct Fixture {
    broker: Broker,
    topic: Uuid,
    admin: ConnectionId,
}

/// The session of the member `m`.
struct Consumer {
    connection: ConnectionId,
    topic: Uuid,
    epoch: i32,
}

fn text(text: &'static str) -> Option<Bytes> {
    Some(text.into())
}

impl Fixture {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(configure: impl FnOnce(&mut broker::Config)) -> Self {
        let create = wire::Request::CreateFixedTopic {
            topic: text("t"),
            partitions: 2,
            settings: SettingChanges(Vec::new()),
            dry_run: false,
            assignments: Vec::new(),
        };
        let mut it = Self::empty(Broker::with(configure), create);
        for count in [3, 3, 4] {
            it.produce(0, count);
        }
        it
    }

    fn empty(mut broker: Broker, create: wire::Request) -> Self {
        let admin = broker.connect("admin");
        let mut it = Self { broker, topic: Uuid::nil(), admin };
        it.run(create);
        it.topic = it.broker.call(admin, 12, MetadataRequest::default().with_topics(None)).topics[0].topic_id;
        it.assign();
        it
    }

    /// The group's first assignment creates its positions.
    fn assign(&mut self) {
        self.assign_topics(&["t"]);
    }

    fn assign_topics(&mut self, names: &[&str]) {
        let mut epoch = 0;
        for _ in 0..20 {
            let request = ShareGroupHeartbeatRequest::default()
                .with_group_id(string("g").into())
                .with_member_id(string("m"))
                .with_member_epoch(epoch)
                .with_subscribed_topic_names(Some(names.iter().map(|name| string(*name).into()).collect()));
            let response = self.broker.call(self.admin, 1, request);
            if response.assignment.is_some_and(|it| it.topic_partitions.len() == names.len()) {
                return;
            }
            epoch = if response.error_code == 0 { response.member_epoch } else { 0 };
            self.broker.advance(Duration::from_millis(500));
        }
        panic!("the group is never assigned its topic");
    }

    fn run(&mut self, request: wire::Request) {
        let reply = self.broker.native(request);
        assert!(matches!(reply, Reply::Ok(_)), "{reply:?}");
    }

    fn produce(&mut self, partition: i32, count: i64) {
        let records: Vec<_> = (0..count).map(|at| Record::new(at, None, Some(&[7; 100]))).collect();
        self.produce_batch(partition, client::batch(&records, Codec::None, None));
    }

    fn produce_batch(&mut self, partition: i32, batch: Bytes) {
        self.produce_to("t", partition, batch);
    }

    fn produce_to(&mut self, topic: &str, partition: i32, batch: Bytes) {
        let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
        let topic =
            TopicProduceData::default().with_name(string(topic).into()).with_partition_data(vec![data]);
        let request =
            ProduceRequest::default().with_acks(-1).with_timeout_ms(5000).with_topic_data(vec![topic]);
        let response = self.broker.call(self.admin, 9, request);
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }

    fn consumer(&mut self, user: &str) -> Consumer {
        Consumer { connection: self.broker.connect(user), topic: self.topic, epoch: 0 }
    }

    /// The result of partition 0.
    fn fetch(
        &mut self,
        consumer: &mut Consumer,
        records: i32,
        batches: &[Acknowledged<'_>],
    ) -> PartitionData {
        first(self.broker.call(consumer.connection, 2, consumer.fetch(records, batches)))
    }

    /// The error of the request, or else that of partition 0.
    fn acknowledge(&mut self, consumer: &mut Consumer, batches: &[Acknowledged<'_>]) -> Option<E> {
        let response = self.broker.call(consumer.connection, 2, consumer.acknowledge(batches));
        E::try_from_code(response.error_code)
            .or_else(|| E::try_from_code(response.responses[0].partitions[0].error_code))
    }
}

impl Consumer {
    fn next_epoch(&mut self) -> i32 {
        self.epoch += 1;
        self.epoch - 1
    }

    fn fetch(&mut self, records: i32, batches: &[Acknowledged<'_>]) -> ShareFetchRequest {
        let batch = |&(first, last, types): &Acknowledged<'_>| {
            AcknowledgementBatch::default()
                .with_first_offset(first)
                .with_last_offset(last)
                .with_acknowledge_types(types.to_vec())
        };
        let partition =
            FetchPartition::default().with_acknowledgement_batches(batches.iter().map(batch).collect());
        ShareFetchRequest::default()
            .with_group_id(Some(string("g").into()))
            .with_member_id(Some(string("m")))
            .with_share_session_epoch(self.next_epoch())
            .with_max_wait_ms(5000)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_max_records(records)
            .with_topics(vec![
                FetchTopic::default().with_topic_id(self.topic).with_partitions(vec![partition]),
            ])
    }

    fn acknowledge(&mut self, batches: &[Acknowledged<'_>]) -> ShareAcknowledgeRequest {
        let batch = |&(first, last, types): &Acknowledged<'_>| {
            share_acknowledge_request::AcknowledgementBatch::default()
                .with_first_offset(first)
                .with_last_offset(last)
                .with_acknowledge_types(types.to_vec())
        };
        let partition =
            AcknowledgePartition::default().with_acknowledgement_batches(batches.iter().map(batch).collect());
        let topic = AcknowledgeTopic::default().with_topic_id(self.topic).with_partitions(vec![partition]);
        ShareAcknowledgeRequest::default()
            .with_group_id(Some(string("g").into()))
            .with_member_id(Some(string("m")))
            .with_share_session_epoch(self.next_epoch())
            .with_topics(vec![topic])
    }
}

fn first(mut response: ShareFetchResponse) -> PartitionData {
    assert_eq!(E::try_from_code(response.error_code), None);
    response.responses.remove(0).partitions.remove(0)
}

/// The first and the last offset, and the delivery count.
fn acquired(data: &PartitionData) -> Vec<(i64, i64, i16)> {
    data.acquired_records.iter().map(|it| (it.first_offset, it.last_offset, it.delivery_count)).collect()
}

fn offsets(data: &PartitionData) -> Vec<i64> {
    let fetched = client::fetched(data.records.as_ref().expect("records are never null"));
    fetched.expect("the batches are valid").records.iter().map(|record| record.offset).collect()
}

#[test]
fn fetch_acquires_exactly_its_records_and_sends_few_others() {
    for version in [1, 2] {
        let mut it = Fixture::new();
        let mut consumer = it.consumer("consumer");
        let before = it.broker.now;
        let response = it.broker.call(consumer.connection, version, consumer.fetch(4, &[]));
        assert_eq!(response.acquisition_lock_timeout_ms, 30_000);
        let data = first(response);
        assert_eq!(acquired(&data), [(0, 3, 1)]);
        assert_eq!(offsets(&data), [0, 1, 2, 3]);
        assert_eq!(it.acknowledge(&mut consumer, &[(0, 3, &[ACCEPT, RELEASE, ACCEPT, 3])]), None);
        let data = it.fetch(&mut consumer, 2, &[]);
        assert_eq!(acquired(&data), [(1, 1, 2), (4, 4, 1)]);
        assert_eq!(offsets(&data), [1, 4]);
        // A batch stays whole if the member gets most of it.
        assert_eq!(offsets(&it.fetch(&mut consumer, 4, &[])), [5, 6, 7, 8, 9]);
        assert!(it.broker.now.since(before) < Duration::from_millis(400));
    }
}

#[test]
fn acquired_records_are_listed_by_the_batch_size() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    let response = it.broker.call(consumer.connection, 2, consumer.fetch(100, &[]).with_batch_size(4));
    assert_eq!(acquired(&first(response)), [(0, 3, 1), (4, 7, 1), (8, 9, 1)]);
}

#[test]
fn fetch_waits_for_its_minimum_in_all_partitions_together() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    let mut request = consumer.fetch(100, &[]).with_min_bytes(3000);
    request.topics[0].partitions.push(FetchPartition::default().with_partition_index(1));
    let ticket = it.broker.send(consumer.connection, 2, request);
    let before = it.broker.now;
    for partition in [0, 1] {
        it.broker.advance(Duration::from_secs(1));
        assert!(it.broker.try_receive(&ticket).is_none());
        it.produce(partition, 10);
    }
    let rows = it.broker.receive(&ticket).responses.remove(0).partitions;
    assert_eq!(Vec::from_iter(rows.iter().map(acquired)), [[(0, 19, 1)], [(0, 9, 1)]]);
    assert!(it.broker.now.since(before) < Duration::from_secs(3));
}

#[test]
fn fetch_below_its_minimum_holds_no_locks_and_gets_what_is_left_at_its_deadline() {
    let mut it = Fixture::new();
    let mut patient = it.consumer("consumer");
    let mut hasty = it.consumer("consumer");
    let before = it.broker.now;
    let ticket = it.broker.send(patient.connection, 2, patient.fetch(100, &[]).with_min_bytes(i32::MAX));
    it.broker.advance(Duration::from_secs(1));
    assert_eq!(acquired(&it.fetch(&mut hasty, 4, &[])), [(0, 3, 1)]);
    assert_eq!(acquired(&first(it.broker.receive(&ticket))), [(4, 9, 1)]);
    assert_eq!(it.broker.now.since(before).as_secs(), 5);
}

#[test]
fn full_fetch_does_not_wait_for_its_minimum() {
    for (records, bytes, last) in [(10, 1 << 20, 9), (4, 1 << 20, 3), (100, 500, 2)] {
        let mut it = Fixture::new();
        let mut consumer = it.consumer("consumer");
        let before = it.broker.now;
        let request = consumer.fetch(records, &[]).with_max_bytes(bytes).with_min_bytes(i32::MAX);
        assert_eq!(acquired(&first(it.broker.call(consumer.connection, 2, request))), [(0, last, 1)]);
        assert!(it.broker.now.since(before) < Duration::from_millis(400));
    }
}

#[test]
fn fetch_that_has_used_up_its_quota_keeps_its_records() {
    let mut it = Fixture::new();
    it.broker.edit = |reply| {
        let Some(reads::Reply::Fetched(fetched)) = reads::Request::reply(reply.clone()) else { return reply };
        reads::Reply::Fetched(reads::Fetched { throttle: Duration::from_millis(1), ..fetched }).into()
    };
    let mut consumer = it.consumer("consumer");
    let before = it.broker.now;
    let request = consumer.fetch(100, &[]).with_min_bytes(i32::MAX);
    assert_eq!(acquired(&first(it.broker.call(consumer.connection, 2, request))), [(0, 9, 1)]);
    assert!(it.broker.now.since(before) < Duration::from_millis(400));
}

#[test]
fn offsets_that_do_not_fit_keep_their_count() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    for expected in [(0, 2, 1), (3, 5, 1), (6, 9, 1)] {
        let response = it.broker.call(consumer.connection, 2, consumer.fetch(100, &[]).with_max_bytes(1));
        assert_eq!(acquired(&first(response)), [expected]);
    }
}

#[test]
fn fetch_of_no_bytes_locks_nothing() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    let request = consumer.fetch(100, &[]).with_max_bytes(0).with_max_wait_ms(0);
    let data = first(it.broker.call(consumer.connection, 2, request));
    assert_eq!(data.error_code, 0);
    assert!(data.acquired_records.is_empty());
    assert_eq!(acquired(&it.fetch(&mut consumer, 100, &[])), [(0, 9, 1)]);
}

#[test]
fn failed_read_uses_no_delivery_and_loses_no_acknowledgement() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    it.fetch(&mut consumer, 3, &[]);
    it.broker.edit = |reply| {
        let Some(reads::Reply::Fetched(mut fetched)) = reads::Request::reply(reply.clone()) else {
            return reply;
        };
        fetched.partitions.fill(Err(reads::Error::Storage));
        reads::Reply::Fetched(fetched).into()
    };
    let data = it.fetch(&mut consumer, 100, &[(0, 2, &[ACCEPT])]);
    assert_eq!([data.error_code, data.acknowledge_error_code], [E::KafkaStorageError.code(), 0]);
    assert_eq!(acquired(&data), []);
    it.broker.edit = |reply| reply;
    assert_eq!(acquired(&it.fetch(&mut consumer, 100, &[])), [(3, 9, 1)]);
}

#[test]
fn fetch_that_finds_only_holes_goes_on() {
    let mut it = Fixture::new();
    // As if compaction had removed the first two batches.
    it.broker.edit = |reply| {
        let Some(reads::Reply::Fetched(mut fetched)) = reads::Request::reply(reply.clone()) else {
            return reply;
        };
        for data in fetched.partitions.iter_mut().flatten().filter(|data| data.next <= 6) {
            data.frames = interface::payload::Frames::default();
            data.next = 6;
        }
        reads::Reply::Fetched(fetched).into()
    };
    let mut consumer = it.consumer("consumer");
    let data = it.fetch(&mut consumer, 1, &[]);
    assert_eq!(acquired(&data), [(6, 6, 1)]);
    it.broker.edit = |reply| reply;
    assert_eq!(acquired(&it.fetch(&mut consumer, 100, &[])), [(7, 9, 1)]);
}

#[test]
fn bad_acknowledgement_changes_nothing() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    let mut other = it.consumer("consumer");
    it.fetch(&mut other, 2, &[]);
    it.fetch(&mut consumer, 4, &[]);
    let valid: Acknowledged<'_> = (2, 2, &[ACCEPT]);
    let invalid: [Acknowledged<'_>; 10] = [
        (4, 3, &[ACCEPT]),
        (2, 3, &[ACCEPT]),
        (-1, 3, &[ACCEPT]),
        (3, 6, &[ACCEPT]),
        (3, i64::MAX, &[ACCEPT]),
        (3, 5, &[]),
        (3, 5, &[ACCEPT, ACCEPT]),
        (3, 4, &[ACCEPT, 5]),
        (3, 3, &[-1]),
        (3, 3, &[RENEW]),
    ];
    for batch in invalid {
        assert_eq!(it.acknowledge(&mut consumer, &[valid, batch]), Some(E::InvalidRequest), "{batch:?}");
    }
    assert_eq!(it.acknowledge(&mut consumer, &[(1, 5, &[ACCEPT])]), Some(E::InvalidRecordState));
    assert_eq!(it.acknowledge(&mut consumer, &[(2, 5, &[RELEASE])]), None);
    assert_eq!(acquired(&it.fetch(&mut consumer, 4, &[])), [(2, 5, 2)]);
}

#[test]
fn bad_request_leaves_the_session_as_it_was() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    assert_eq!(it.acknowledge(&mut consumer, &[]), Some(E::InvalidShareSessionEpoch));
    assert_eq!(it.acknowledge(&mut consumer, &[]), Some(E::ShareSessionNotFound));
    consumer.epoch = 0;
    it.fetch(&mut consumer, 1, &[]);
    let request = consumer.fetch(1, &[(0, 0, &[ACCEPT])]);
    let edited = || request.clone();
    for (bad, error) in [
        (edited().with_share_session_epoch(0), E::InvalidRequest),
        (edited().with_share_session_epoch(2), E::InvalidShareSessionEpoch),
        (edited().with_share_session_epoch(-2), E::InvalidShareSessionEpoch),
        (edited().with_member_id(Some(string("other"))), E::ShareSessionNotFound),
        (edited().with_member_id(Some(string("m".repeat(37)))), E::InvalidRequest),
        (edited().with_member_id(None), E::InvalidRequest),
        (edited().with_group_id(None), E::InvalidRequest),
        (edited().with_is_renew_ack(true), E::InvalidRequest),
        (edited().with_share_acquire_mode(2), E::InvalidRequest),
    ] {
        assert_eq!(it.broker.call(consumer.connection, 2, bad).error_code, error.code());
    }
    let stranger = it.broker.connect("consumer");
    assert_eq!(it.broker.call(stranger, 2, edited()).error_code, E::ShareSessionNotFound.code());
    let data = first(it.broker.call(consumer.connection, 2, request));
    assert_eq!(data.acknowledge_error_code, 0);
    assert_eq!(acquired(&data), [(1, 1, 1)]);
}

#[test]
fn renewal_outlasts_the_lock_duration() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    it.fetch(&mut consumer, 2, &[]);
    it.broker.advance(Duration::from_secs(20));
    let renewal = consumer.fetch(0, &[(1, 1, &[RENEW])]).with_is_renew_ack(true);
    let renewal = renewal.with_max_wait_ms(0).with_min_bytes(0).with_max_bytes(0);
    let data = first(it.broker.call(consumer.connection, 2, renewal));
    assert_eq!(data.acknowledge_error_code, 0);
    assert_eq!(acquired(&data), []);
    it.broker.advance(Duration::from_secs(20));
    assert_eq!(it.acknowledge(&mut consumer, &[(0, 0, &[ACCEPT])]), Some(E::InvalidRecordState));
    assert_eq!(it.acknowledge(&mut consumer, &[(1, 1, &[ACCEPT])]), None);
}

#[test]
fn final_epoch_acknowledges_and_then_releases_the_rest() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    it.fetch(&mut consumer, 3, &[]);
    consumer.epoch = -1;
    assert_eq!(it.acknowledge(&mut consumer, &[(1, 1, &[ACCEPT])]), None);
    consumer.epoch = 1;
    assert_eq!(it.acknowledge(&mut consumer, &[]), Some(E::ShareSessionNotFound));
    consumer.epoch = 0;
    assert_eq!(acquired(&it.fetch(&mut consumer, 3, &[])), [(0, 0, 2), (2, 2, 2), (3, 3, 1)]);
    consumer.epoch = -1;
    assert_eq!(acquired(&it.fetch(&mut consumer, 3, &[(0, 0, &[ACCEPT])])), []);
    consumer.epoch = 0;
    assert_eq!(acquired(&it.fetch(&mut consumer, 2, &[])), [(2, 2, 3), (3, 3, 2)]);
}

#[test]
fn accept_that_may_be_for_a_delivery_before_a_split_is_not_confirmed() {
    let create = wire::Request::CreateTopic { topic: text("t"), keyspace_bits: 16 };
    let mut it = Fixture::empty(Broker::with(|_| {}), create);
    // A Kafka producer would pin the topic.
    it.broker.produce_native("t", 0..10);
    let mut consumer = it.consumer("consumer");
    assert_eq!(acquired(&it.fetch(&mut consumer, 100, &[])), [(0, 9, 1)]);
    it.run(wire::Request::SplitRange { topic: text("t"), range: 0 });
    let again = (0..5).find_map(|_| acquired(&it.fetch(&mut consumer, 100, &[])).first().copied());
    let (first, last, _) = again.expect("the lower half has some of the keys");
    assert_eq!(it.acknowledge(&mut consumer, &[(first, last, &[ACCEPT])]), Some(E::RequestTimedOut));
    // It has taken effect in this half.
    assert_eq!(it.acknowledge(&mut consumer, &[(first, last, &[RELEASE])]), Some(E::InvalidRecordState));
}

#[test]
fn forgotten_partition_is_not_fetched_but_can_be_acknowledged() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    it.fetch(&mut consumer, 2, &[]);
    it.produce(1, 1);
    let forgotten = ForgottenTopic::default().with_topic_id(it.topic).with_partitions(vec![0]);
    let mut request = consumer.fetch(100, &[]).with_forgotten_topics_data(vec![forgotten]);
    request.topics[0].partitions =
        [-1, 1, 2].map(|it| FetchPartition::default().with_partition_index(it)).into();
    let response = it.broker.call(consumer.connection, 2, request);
    let row = |it: &PartitionData| (it.partition_index, E::try_from_code(it.error_code), acquired(it).len());
    let unknown = Some(E::UnknownTopicOrPartition);
    let rows: Vec<_> = response.responses[0].partitions.iter().map(row).collect();
    assert_eq!(rows, [(1, None, 1), (2, unknown, 0), (-1, unknown, 0)]);
    assert_eq!(it.acknowledge(&mut consumer, &[(0, 1, &[ACCEPT])]), None);
}

#[test]
fn parked_fetch_gets_the_records_of_a_closed_connection() {
    let mut it = Fixture::new();
    let mut holder = it.consumer("consumer");
    let mut waiter = it.consumer("consumer");
    it.fetch(&mut holder, 100, &[]);
    let ticket = it.broker.send(waiter.connection, 2, waiter.fetch(100, &[]));
    assert!(it.broker.try_receive(&ticket).is_none());
    let before = it.broker.now;
    it.broker.disconnect(holder.connection);
    assert_eq!(acquired(&first(it.broker.receive(&ticket))), [(0, 9, 2)]);
    assert!(it.broker.now.since(before) < Duration::from_millis(400));
}

#[test]
fn permissions_are_checked_in_every_request_and_during_a_wait() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("nobody");
    assert_eq!(it.fetch(&mut consumer, 100, &[]).error_code, E::TopicAuthorizationFailed.code());
    let acl = Acl { username: text("nobody"), operation: text("consume"), pattern: text("t") };
    it.run(wire::Request::GrantAcl(acl.clone()));
    assert_eq!(acquired(&it.fetch(&mut consumer, 100, &[])), [(0, 9, 1)]);
    let ticket = it.broker.send(consumer.connection, 2, consumer.fetch(100, &[]));
    it.run(wire::Request::RevokeAcl(acl));
    let response = it.broker.try_receive(&ticket).expect("the revocation ends the wait");
    assert_eq!(first(response).error_code, E::TopicAuthorizationFailed.code());
    assert_eq!(it.acknowledge(&mut consumer, &[(0, 9, &[ACCEPT])]), Some(E::TopicAuthorizationFailed));

    let mut it = Fixture::with(|config| config.set("group.acl.strict", true));
    let mut consumer = it.consumer("consumer");
    let response = it.broker.call(consumer.connection, 2, consumer.fetch(1, &[]));
    assert_eq!(response.error_code, E::GroupAuthorizationFailed.code());
    assert_eq!(it.acknowledge(&mut consumer, &[]), Some(E::GroupAuthorizationFailed));
}

#[test]
fn deleted_topic_is_unknown() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    it.fetch(&mut consumer, 2, &[]);
    let delete =
        DeleteTopicsRequest::default().with_topic_names(vec![string("t").into()]).with_timeout_ms(5000);
    it.broker.call(it.admin, 5, delete);
    assert_eq!(it.acknowledge(&mut consumer, &[(0, 0, &[ACCEPT])]), Some(E::UnknownTopicId));
    let data = it.fetch(&mut consumer, 2, &[(1, 1, &[ACCEPT])]);
    assert_eq!([data.error_code, data.acknowledge_error_code], [E::UnknownTopicId.code(); 2]);
}

#[test]
fn unavailable_node_fails_each_partition_after_a_pause() {
    let mut it = Fixture::new();
    let mut consumer = it.consumer("consumer");
    it.broker.failure = Some(wire::Reason::Unavailable);
    let before = it.broker.now;
    let data = it.fetch(&mut consumer, 1, &[]);
    assert_eq!(data.error_code, E::NotLeaderOrFollower.code());
    assert_eq!(data.current_leader.leader_id, -1);
    assert_eq!(it.broker.now.since(before), super::ERROR_WAIT);
}

#[test]
fn sessions_are_limited_by_their_memory() {
    let mut it = Fixture::with(|config| config.position_bytes_max = 1 << 20);
    let mut consumer = it.consumer("consumer");
    let mut large = consumer.fetch(0, &[]);
    large.topics[0].partitions =
        (0..2000).map(|it| FetchPartition::default().with_partition_index(it)).collect();
    let limit = E::ShareSessionLimitReached.code();
    assert_eq!(it.broker.call(consumer.connection, 2, large).error_code, limit);
    let open = |it: &mut Fixture, consumer: &mut Consumer, member: usize| {
        consumer.epoch = 0;
        let request = consumer.fetch(0, &[]).with_member_id(Some(string(member.to_string())));
        it.broker.call(consumer.connection, 2, request).error_code
    };
    let refused = (0..100).find(|member| open(&mut it, &mut consumer, *member) == limit);
    assert!(refused.is_some_and(|member| member > 20), "{refused:?}");
    let mut other_user = it.consumer("admin");
    assert_eq!(open(&mut it, &mut other_user, 0), 0);
    it.broker.disconnect(consumer.connection);
    let mut next = it.consumer("consumer");
    assert_eq!(open(&mut it, &mut next, 0), 0);
}

/// A topic of `partitions` that have `batches` of one record each.
fn with_backlog(partitions: i32, batches: usize) -> Fixture {
    let create = wire::Request::CreateFixedTopic {
        topic: text("t"),
        partitions: partitions.cast_unsigned(),
        settings: SettingChanges(Vec::new()),
        dry_run: false,
        assignments: Vec::new(),
    };
    let mut fixture = Fixture::empty(Broker::start(), create);
    for partition in 0..partitions {
        for _ in 0..batches {
            fixture.produce(partition, 1);
        }
    }
    fixture
}

/// Fetches from these partitions, and returns those that have delivered records.
fn delivering(fixture: &mut Fixture, consumer: &mut Consumer, partitions: &[i32], records: i32) -> Vec<i32> {
    let mut request = consumer.fetch(records, &[]).with_max_bytes(1);
    request.topics[0].partitions =
        partitions.iter().map(|number| FetchPartition::default().with_partition_index(*number)).collect();
    let response = fixture.broker.call(consumer.connection, 2, request);
    let results = response.responses.iter().flat_map(|topic| &topic.partitions);
    results.filter(|data| !data.acquired_records.is_empty()).map(|data| data.partition_index).collect()
}

#[test]
fn locked_partitions_take_turns_in_a_response_that_holds_one_batch() {
    let mut fixture = with_backlog(10, 10);
    let mut consumer = fixture.consumer("consumer");
    let all = Vec::from_iter(0..10);
    let mut served = Vec::new();
    for _ in 0..10 {
        served.extend(delivering(&mut fixture, &mut consumer, &all, 500));
    }
    served.sort_unstable();
    assert_eq!(served, all);
}

/// As a worker does whose partitions have two leaders.
#[test]
fn partitions_take_turns_for_two_sessions_that_alternate() {
    let mut fixture = with_backlog(4, 2);
    let mut even = fixture.consumer("consumer");
    let mut odd = fixture.consumer("consumer");
    let mut served = Vec::new();
    for _ in 0..2 {
        served.extend(delivering(&mut fixture, &mut even, &[0, 2], 1));
        served.extend(delivering(&mut fixture, &mut odd, &[1, 3], 1));
    }
    served.sort_unstable();
    assert_eq!(served, [0, 1, 2, 3]);
}
