//! The error codes and descriptions that clients get, in each version.

use std::time::Duration;

use broker::ConnectionId;
use kafka::batch;
use kafka::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::txn_offset_commit_request::TxnOffsetCommitRequestPartition;

use super::*;
use crate::kafka::testing::Broker;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The producer of the id `x`, at epoch 0, and the topic `t` with two partitions.
pub(super) struct Fixture {
    pub(super) broker: Broker,
    pub(super) client: ConnectionId,
    pub(super) id: messages::ProducerId,
    /// What its batches and offsets claim as their transactional id.
    named: messages::TransactionalId,
}

pub(super) fn x() -> messages::TransactionalId {
    string("x").into()
}

fn t() -> wire::Str {
    Some("t".into())
}

fn init(timeout_ms: i32) -> InitProducerIdRequest {
    InitProducerIdRequest::default().with_transactional_id(Some(x())).with_transaction_timeout_ms(timeout_ms)
}

impl Fixture {
    pub(super) fn new() -> Self {
        let settings = wire::request::SettingChanges(Default::default());
        Self::with(wire::Request::CreateFixedTopic {
            topic: t(),
            partitions: 2,
            settings,
            dry_run: false,
            assignments: Vec::new(),
        })
    }

    fn elastic() -> Self {
        Self::with(wire::Request::CreateTopic { topic: t(), keyspace_bits: 0 })
    }

    fn with(create: wire::Request) -> Self {
        let mut broker =
            Broker::with(|config| config.set_period("kafka.transactional.id.retention.ms", 3 * DAY));
        broker.native(create);
        let client = broker.connect("admin");
        let first = broker.call(client, 5, init(60_000));
        assert_eq!((first.error_code, first.producer_epoch), (0, 0));
        Self { broker, client, id: first.producer_id, named: x() }
    }

    pub(super) fn add(&mut self, version: i16, partitions: &[i32]) -> Vec<Option<ErrorCode>> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(string("t").into())
            .with_partitions(partitions.into());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(x())
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_topics(vec![topic]);
        let topic = self.broker.call(self.client, version, request).results_by_topic_v3_and_below.remove(0);
        topic
            .results_by_partition
            .iter()
            .map(|it| ErrorCode::try_from_code(it.partition_error_code))
            .collect()
    }

    fn send_offset(&mut self, version: i16, generation: i32) -> Option<ErrorCode> {
        let partitions = vec![TxnOffsetCommitRequestPartition::default().with_committed_offset(7)];
        let topic =
            TxnOffsetCommitRequestTopic::default().with_name(string("t").into()).with_partitions(partitions);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.named.clone())
            .with_producer_id(self.id)
            .with_group_id(string("g").into())
            .with_generation_id_or_member_epoch(generation)
            .with_topics(vec![topic]);
        ErrorCode::try_from_code(
            self.broker.call(self.client, version, request).topics[0].partitions[0].error_code,
        )
    }

    pub(super) fn offsets(&mut self, must_be_stable: bool) -> Vec<(i64, i16)> {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(string("t").into())
            .with_partition_indexes(vec![0, 1]);
        let request = messages::OffsetFetchRequest::default().with_group_id(string("g").into());
        let request = request.with_topics(Some(vec![topic])).with_require_stable(must_be_stable);
        let topic = self.broker.call(self.client, 7, request).topics.remove(0);
        topic.partitions.iter().map(|it| (it.committed_offset, it.error_code)).collect()
    }

    pub(super) fn produce(&mut self, version: i16, epoch: i16) -> Option<ErrorCode> {
        let producer = batch::Producer { id: self.id.0, epoch, base_sequence: 0 };
        let records = kafka::client::batch(
            &[batch::Record::new(0, None, Some(b"v"))],
            batch::Codec::None,
            Some(producer),
        );
        self.send_batch(version, Some(self.named.clone()), records)
    }

    /// Appends to partition 0, outside the transaction.
    fn append(&mut self, count: usize) {
        for _ in 0..count {
            let record = batch::Record::new(0, None, Some(b"v"));
            let records = kafka::client::batch(&[record], batch::Codec::None, None);
            assert_eq!(self.send_batch(9, None, records), None);
        }
    }

    fn send_batch(
        &mut self,
        version: i16,
        id: Option<messages::TransactionalId>,
        records: bytes::Bytes,
    ) -> Option<ErrorCode> {
        let data = PartitionProduceData::default().with_records(Some(records));
        let topic = TopicProduceData::default().with_name(string("t").into()).with_partition_data(vec![data]);
        let request = messages::ProduceRequest::default()
            .with_transactional_id(id)
            .with_acks(-1)
            .with_topic_data(vec![topic]);
        let response = self.broker.call(self.client, version, request);
        ErrorCode::try_from_code(response.responses[0].partition_responses[0].error_code)
    }

    fn recreate_topic(&mut self) {
        let settings = wire::request::SettingChanges::default();
        for request in [
            wire::Request::PurgeTopic { topic: t(), id: None, force: false },
            wire::Request::CreateFixedTopic {
                topic: t(),
                partitions: 2,
                settings,
                dry_run: false,
                assignments: Vec::new(),
            },
        ] {
            assert_eq!(self.broker.native(request), broker::Reply::DONE);
        }
    }

    fn setup(&mut self) -> broker::Reply {
        self.broker.native(wire::Request::DescribeSetup { topic: t() })
    }

    pub(super) fn describe(&mut self) -> TransactionState {
        let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![x()]);
        self.broker.call(self.client, 0, request).transaction_states.remove(0)
    }
}

#[test]
fn partitions_are_added_together_and_listed_for_those_who_may_see_them() {
    use ErrorCode::*;
    let mut it = Fixture::new();
    assert_eq!(it.add(3, &[0, 2]), [Some(OperationNotAttempted), Some(UnknownTopicOrPartition)]);
    assert_eq!(it.add(3, &[1]), [None]);
    let described = it.describe();
    assert_eq!((&*described.transaction_state, &described.topics[0].partitions[..]), ("Ongoing", &[1][..]));
    it.broker.advance(Duration::from_secs(1));
    let cases = [
        ("admin", "Ongoing", 500, 1),
        ("admin", "Ongoing", 9000, 0),
        ("admin", "Empty", -1, 0),
        ("producer", "Ongoing", -1, 0),
    ];
    for (user, state, age_ms, count) in cases {
        let list = ListTransactionsRequest::default().with_state_filters(vec![string(state), string("?")]);
        let client = it.broker.connect(user);
        let listed = it.broker.call(client, 1, list.with_duration_filter(age_ms));
        assert_eq!(
            (listed.transaction_states.len(), listed.unknown_state_filters),
            (count, vec![string("?")])
        );
    }
    for (pattern, expected) in
        [("[x-z]", (0, 1)), ("x.", (0, 0)), ("(", (ErrorCode::InvalidRegularExpression.code(), 0))]
    {
        let list = ListTransactionsRequest::default().with_transactional_id_pattern(Some(string(pattern)));
        let listed = it.broker.call(it.client, 2, list);
        assert_eq!((listed.error_code, listed.transaction_states.len()), expected, "{pattern}");
    }
    for timeout_ms in [-1, 0, 3_600_001] {
        assert_eq!(
            it.broker.call(it.client, 4, init(timeout_ms)).error_code,
            InvalidTransactionTimeout.code()
        );
    }
    assert_eq!(it.broker.call(it.client, 0, init(1000)).error_code, 0);
    assert_eq!(
        [1, 2].map(|version| it.add(version, &[0])[0]),
        [Some(InvalidProducerEpoch), Some(ProducerFenced)]
    );
    it.client = it.broker.connect("consumer");
    assert_eq!(it.add(3, &[0]), [Some(TopicAuthorizationFailed)]);
}

#[test]
fn offsets_are_unstable_until_a_commit_that_another_connection_may_send() {
    let mut it = Fixture::new();
    assert_eq!(it.send_offset(5, 3), Some(ErrorCode::IllegalGeneration));
    assert_eq!([4, 5].map(|version| it.send_offset(version, -1)), [Some(ErrorCode::InvalidTxnState), None]);
    assert_eq!(it.offsets(true), [(-1, ErrorCode::UnstableOffsetCommit.code()), (-1, 0)]);
    assert_eq!(it.offsets(false), [(-1, 0); 2]);
    it.broker.disconnect(it.client);
    it.client = it.broker.connect("admin");
    let commit =
        EndTxnRequest::default().with_transactional_id(x()).with_producer_id(it.id).with_committed(true);
    let ended = it.broker.call(it.client, 5, commit);
    assert_eq!((ended.error_code, ended.producer_id, ended.producer_epoch), (0, it.id, 1));
    it.broker.advance(Duration::from_millis(10));
    assert_eq!(it.offsets(true), [(7, 0), (-1, 0)]);
    assert_eq!(it.send_offset(5, -1), Some(ErrorCode::InvalidProducerEpoch));
}

#[test]
fn unused_id_expires_after_its_retention() {
    let mut it = Fixture::new();
    for (days, error) in [(2, 0), (2, ErrorCode::TransactionalIdNotFound.code())] {
        it.broker.now = it.broker.now.plus(DAY * days);
        it.broker.advance(Duration::from_secs(2));
        assert_eq!(it.describe().error_code, error);
    }
    assert_eq!(it.add(3, &[0]), [Some(ErrorCode::InvalidProducerIdMapping)]);
    let again = it.broker.call(it.client, 4, init(1000).with_producer_id(it.id).with_producer_epoch(0));
    assert!(again.producer_id != it.id && again.producer_epoch == 0);
}

#[test]
fn plain_topic_grows_after_a_transaction() {
    let mut fixture = Fixture::elastic();
    assert_eq!(fixture.add(3, &[0]), [None]);
    assert_eq!(fixture.produce(9, 0), None);
    assert_eq!(fixture.send_offset(5, -1), None);
    let commit =
        EndTxnRequest::default().with_transactional_id(x()).with_producer_id(fixture.id).with_committed(true);
    assert_eq!(fixture.broker.call(fixture.client, 3, commit).error_code, 0);
    fixture.broker.advance(Duration::from_millis(10));
    assert_eq!(
        fixture.broker.native(wire::Request::MakeElastic { topic: t() }),
        broker::Reply::Failed(Reason::TopicHasTransactions)
    );
    let topic = messages::create_partitions_request::CreatePartitionsTopic::default()
        .with_name(string("t").into())
        .with_count(2)
        .with_assignments(None);
    let grow = messages::CreatePartitionsRequest::default().with_topics(vec![topic]);
    assert_eq!(fixture.broker.call(fixture.client, 3, grow).results[0].error_code, 0);
    assert_eq!(fixture.offsets(true), [(7, 0), (0, 0)], "the added partition starts at its first offset");
    assert_eq!(fixture.add(3, &[1]), [None]);
}

#[test]
fn refused_requests_leave_an_elastic_topic_as_it_is() {
    let mut fixture = Fixture::elastic();
    let before = fixture.setup();
    for user in ["consumer", "producer", "admin"] {
        fixture.client = fixture.broker.connect(user);
        assert!(fixture.send_offset(5, -1).is_some(), "{user}");
        assert!(fixture.add(3, &[0, 1]).iter().all(Option::is_some), "{user}");
        assert!(fixture.produce(9, 0).is_some(), "{user} has not added the partition");
        assert!(fixture.produce(12, 5).is_some(), "{user} has a wrong epoch");
        assert_eq!(fixture.setup(), before, "{user}");
    }
    assert_eq!(fixture.send_offset(5, -1), Some(ErrorCode::InvalidTopicException));
    fixture.broker.native(wire::Request::PinTopic { topic: t(), pinned: true });
    assert_eq!(fixture.send_offset(5, -1), None);
}

#[test]
fn refused_requests_leave_no_group_and_no_ledger() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.send_offset(4, -1), Some(ErrorCode::InvalidTxnState));
    assert_eq!(fixture.broker.call(fixture.client, 4, messages::ListGroupsRequest::default()).groups, []);
    assert!(fixture.produce(9, 0).is_some());
    assert_eq!(fixture.broker.native(wire::Request::SealTopic { topic: t() }), broker::Reply::DONE);
}

#[test]
fn existing_id_keeps_working_after_two_users_have_filled_the_table() {
    let mut broker = Broker::with(|config| config.position_bytes_max = 100_000);
    broker.native(wire::Request::CreateTopic { topic: t(), keyspace_bits: 0 });
    let [client, other] = ["admin", "producer"].map(|user| broker.connect(user));
    let id = broker.call(client, 5, init(60_000)).producer_id;
    for (prefix, connection) in [("a", client), ("b", other)] {
        let mut codes = Vec::new();
        for number in 0..40 {
            let name = string(format!("{prefix}{number}"));
            codes.push(
                broker.call(connection, 5, init(60_000).with_transactional_id(Some(name.into()))).error_code,
            );
        }
        assert_eq!([codes[0], codes[39]], [0, ErrorCode::CoordinatorNotAvailable.code()]);
    }
    assert!(broker.node.gauges().table_refusals[broker::budget::Table::TransactionalIds as usize] > 0);
    assert_eq!(Fixture { broker, client, id, named: x() }.add(3, &[0]), [None]);
}

#[test]
fn producer_without_a_member_id_must_abort_when_its_input_is_replaced() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.send_offset(5, -1), None);
    fixture.recreate_topic();
    fixture.append(7);
    assert_eq!(fixture.send_offset(5, -1), Some(ErrorCode::UnknownMemberId));
    assert_eq!(fixture.offsets(true), [(-1, 0), (-1, 0)]);
    assert_eq!(fixture.send_offset(5, -1), None);
}

#[test]
fn offset_beyond_the_end_of_a_recreated_topic_is_refused_on_any_connection() {
    let mut fixture = Fixture::new();
    fixture.recreate_topic();
    for count in [0, 6] {
        fixture.append(count);
        assert_eq!(fixture.send_offset(5, -1), Some(ErrorCode::UnknownMemberId));
        assert_eq!(fixture.offsets(true), [(-1, 0), (-1, 0)]);
    }
    fixture.append(1);
    fixture.client = fixture.broker.connect("admin");
    assert_eq!(fixture.send_offset(5, -1), None);
}

/// Otherwise the permission for any id would do for a transaction whose own id is denied.
#[test]
fn write_must_name_the_id_of_its_transaction() {
    let mut fixture = Fixture::new();
    let refused = Some(ErrorCode::InvalidProducerIdMapping);
    // By the third round, the primary has the coordinator's confirmation for this producer.
    for (named, expected) in [("y", refused), ("x", None), ("y", refused), ("x", None)] {
        fixture.named = string(named).into();
        assert_eq!([12, 9].map(|version| fixture.produce(version, 0)), [expected; 2], "{named}");
        assert_eq!([5, 4].map(|version| fixture.send_offset(version, -1)), [expected; 2], "{named}");
    }
}

#[test]
fn a_reset_of_one_partition_drops_only_its_own_pending_offset() {
    for (partition, expected) in [(0, [(0, 0), (-1, 0)]), (1, [(7, 0), (0, 0)])] {
        let mut it = Fixture::new();
        // The group has an offset in partition 0 only.
        let first = messages::offset_commit_request::OffsetCommitRequestPartition::default();
        let topic = messages::offset_commit_request::OffsetCommitRequestTopic::default()
            .with_name(string("t").into())
            .with_partitions(vec![first]);
        let commit = messages::OffsetCommitRequest::default()
            .with_group_id(string("g").into())
            .with_topics(vec![topic]);
        assert_eq!(it.broker.call(it.client, 8, commit).topics[0].partitions[0].error_code, 0);
        assert_eq!(it.send_offset(5, -1), None);

        let reset = wire::request::ResetGroup {
            topic: t(),
            group: Some("g".into()),
            cursor: None,
            source_group: None,
            force: false,
            dry_run: false,
        };
        let reply = it.broker.native(wire::Request::ResetPartition {
            reset: Box::new(reset),
            partition,
            offset: Some(0),
        });
        assert!(matches!(reply, broker::Reply::Ok(_)), "{reply:?}");
        let end = messages::EndTxnRequest::default()
            .with_transactional_id(x())
            .with_producer_id(it.id)
            .with_committed(true);
        assert_eq!(it.broker.call(it.client, 5, end).error_code, 0);
        it.broker.advance(Duration::from_secs(1));
        assert_eq!(it.offsets(true), expected);
    }
}

#[test]
fn offsets_without_a_member_are_refused_once_their_topic_has_split() {
    let pin = |pinned| wire::Request::PinTopic { topic: t(), pinned };
    let forced = vec![pin(true), wire::Request::ForceSplitRange { topic: t(), range: 0 }];
    let unpinned = vec![wire::Request::SplitRange { topic: t(), range: 0 }, pin(true)];
    let refused = Some(ErrorCode::InvalidTopicException);
    for (requests, expected) in [(vec![pin(true)], None), (forced, refused), (unpinned, refused)] {
        let mut it = Fixture::elastic();
        for request in requests {
            assert!(matches!(it.broker.native(request), broker::Reply::Ok(_)));
        }
        assert_eq!(it.send_offset(5, -1), expected);
    }
}
