//! Frames in, and requests and responses out, with the test in the place of the node.

use broker::budget::Charge;
use broker::payload::{KeyLayout, RouteTable};
use broker::{ConnectionId, Event, Reply, RequestId, Session};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use types::{ControlPlaneId, Instant, ProducerEpoch, ProducerId, ProducerSequence, WallTime, limits};
use wire::request::{Produce, ProduceBatch, ProduceIdempotent, StreamAck, Subscribe};
use wire::{ApiKey, Payload, Reason, Request, Response};

use crate::{ClientEvent, Connection, Handshake, Settings, Step, Unlimited};

const ID: u32 = 7;

struct Client {
    connection: Connection<Unlimited>,
    jobs: usize,
}

fn accept<H: crate::Host>(host: H) -> Connection<H> {
    let settings = Settings {
        frame_bytes_max: 1 << 24,
        batch_bytes_max: 1 << 25,
        cluster_id: ControlPlaneId(1),
        is_development: false,
    };
    let session = Session::new("u".into(), 1);
    let first = RequestId { connection: ConnectionId(1), number: 0 };
    Handshake::new(settings).accept("token".into(), session, first, host, Instant(0))
}

impl Client {
    fn new() -> Self {
        let mut client = Self { connection: accept(Unlimited), jobs: 0 };
        client.response(ApiKey::Auth);
        client
    }

    fn send(&mut self, request: &Request) {
        request.encode(ID, self.connection.incoming().0);
    }

    fn run(&mut self) {
        loop {
            match self.connection.step() {
                Step::Progress => {}
                Step::Run(job) => {
                    self.jobs += 1;
                    self.connection.on_job_done(job.run());
                }
                _ => return,
            }
        }
    }

    /// Answers the one request that has reached the node, and returns it.
    fn reply(&mut self, reply: Reply) -> broker::Request {
        self.run();
        let events = std::mem::take(self.connection.events());
        let [Event::Request { id, request, .. }] = &events[..] else { panic!("{} events", events.len()) };
        self.connection.on_event(ClientEvent::Reply { number: id.number, reply }, Instant(0));
        request.clone()
    }

    fn response(&mut self, key: ApiKey) -> (u32, Response) {
        self.run();
        let out = self.connection.outgoing().0;
        let length = out.get_u32() as usize;
        let reply = wire::response::Reply::split(out.copy_to_bytes(length)).unwrap();
        (reply.correlation_id, reply.decode(key).unwrap())
    }
}

fn empty_records(count: u32) -> Produce {
    let records = BytesMut::zeroed(count as usize * limits::RECORD_BYTES_MIN).freeze();
    Produce { topic: Some("t".into()), records, count }
}

pub(crate) fn route_table() -> RouteTable {
    let keyspace = types::Keyspace::from_bits(1).unwrap();
    let layout = KeyLayout { keyspace, hash: types::keyspace::KeyHash::Xxh32 };
    RouteTable::new(types::TopicId(1), layout, vec![(keyspace.full_span(), types::RangeSeq(0))]).unwrap()
}

fn is_permission_check(request: &broker::Request) -> bool {
    matches!(request, broker::Request::CheckProduce { topic: Some(topic), .. } if topic == "t")
}

#[test]
fn costly_produce_is_denied_without_validating_its_records() {
    let batch = ProduceBatch::from_produce(empty_records(100_000));
    let idempotent = |after, count| {
        let producer = ProducerId(1);
        let epoch = ProducerEpoch(0);
        let first_sent_at = WallTime(1);
        let sequence = ProducerSequence {
            after,
            producer,
            epoch,
            first: 1,
            resolved_below: 0,
            first_sent_at,
            is_retry: false,
        };
        Request::ProduceIdempotent(ProduceIdempotent {
            sequence,
            routing: wire::request::Routing::Count(count),
            batch: batch.clone(),
        })
    };
    let mut client = Client::new();
    let mut is_first = true;
    let table = route_table();
    for request in [
        Request::Produce(empty_records(100_000)),
        // Validation would find the wrong count.
        Request::Produce(Produce { count: 1, ..empty_records(1000) }),
        Request::ProduceBatch(batch.clone()),
        Request::ProduceBatch(ProduceBatch { flags: 1, ..ProduceBatch::from_produce(empty_records(1)) }),
        Request::ProducePartition { partition: 0, batch: batch.clone() },
        idempotent(None, 1),
        idempotent(Some(0), 1),
        idempotent(Some(0), 2),
    ] {
        // Permission for another topic must not count.
        client.send(&Request::Produce(Produce { topic: Some("own".into()), ..empty_records(1000) }));
        if std::mem::take(&mut is_first) {
            client.reply(Reply::Routes(table.share()));
        }
        assert!(matches!(client.reply(Payload::Stored(1000).into()), broker::Request::Produce(_)));
        client.response(ApiKey::Produce);
        client.send(&request);
        assert!(is_permission_check(&client.reply(Reply::Failed(Reason::PermissionDenied))));
        assert_eq!(client.response(ApiKey::Produce), (ID, Response::Error(Reason::PermissionDenied)));
    }
    assert_eq!(client.jobs, 0);
}

#[test]
fn produce_is_refused_for_now_while_the_codec_of_its_topic_is_unknown() {
    let mut client = Client::new();
    client.send(&Request::Produce(empty_records(1000)));
    assert!(is_permission_check(&client.reply(Reply::Failed(Reason::Unavailable))));
    assert_eq!(client.response(ApiKey::Produce), (ID, Response::Error(Reason::Unavailable)));
}

#[test]
fn import_is_validated_only_for_an_administrator() {
    let target = wire::import::Target { topic: "t".into(), source: "s".into() };
    let mut client = Client::new();
    let offsets = types::Offset(0)..types::Offset(1);
    let append =
        Request::ImportAppend(wire::import::Append { target, partition: 0, offsets, batches: "".into() });
    for reply in [Reply::Failed(Reason::PermissionDenied), Reply::Failed(Reason::Unavailable), Reply::DONE] {
        client.send(&append);
        assert!(matches!((client.reply(reply), client.jobs), (broker::Request::CheckAdmin, 0)));
    }
    client.send(&append);
    client.run();
    assert_eq!((client.connection.events().len(), client.jobs), (2, 2), "both are in flight");
}

#[test]
fn permission_is_checked_once_and_again_after_a_denial() {
    let mut client = Client::new();
    let large = Request::Produce(empty_records(100_000));
    client.send(&large);
    let table = route_table();
    assert!(is_permission_check(&client.reply(Reply::Routes(table.share()))));
    for reply in [Payload::Stored(100_000).into(), Reply::Failed(Reason::PermissionDenied)] {
        assert!(matches!(client.reply(reply), broker::Request::Produce(_)));
        client.send(&large);
    }
    // A cheap request must not overtake the one that awaits permission.
    client.send(&Request::Produce(empty_records(1)));
    assert!(is_permission_check(&client.reply(Reply::Failed(Reason::PermissionDenied))));
    assert_eq!(client.response(ApiKey::Produce), (ID, Response::Ok(Payload::Stored(100_000))));
    assert_eq!(client.jobs, 4, "two requests were parsed and partitioned");
}

#[test]
fn connection_partitions_and_asks_for_routes_whenever_it_has_none() {
    let mut client = Client::new();
    for table in [None, Some(route_table()), Some(route_table())] {
        client.send(&Request::Produce(empty_records(1000)));
        let routes = table.as_ref().map_or(Reply::DONE, |table| Reply::Routes(table.share()));
        assert!(is_permission_check(&client.reply(routes)));
        let broker::Request::Produce(produce) = client.reply(Payload::Stored(1000).into()) else { panic!() };
        assert_eq!(produce.partitioned.is_some(), table.is_some());
    }
}

#[test]
fn records_are_not_decompressed_before_their_memory_is_paid_for() {
    struct Pool(usize);
    impl crate::Host for Pool {
        type Change = ();

        fn may_start(&mut self, _: &broker::Request, bytes: usize, _: &mut Charge, _: bool) -> bool {
            bytes <= self.0
        }
    }
    let mut connection = accept(Pool(999));
    let records = Bytes::from([&1000_u32.to_be_bytes()[..], &[0; 10]].concat());
    let batch = ProduceBatch::from_produce(Produce { records, ..empty_records(1) });
    Request::ProduceBatch(ProduceBatch { flags: 1, ..batch }).encode(ID, connection.incoming().0);
    connection.step();
    connection.on_event(ClientEvent::Reply { number: 0, reply: Reply::DONE }, Instant(0));
    assert!(matches!(connection.step(), Step::Blocked));
    connection.host().0 = 1000;
    assert!(matches!(connection.step(), Step::Run(_)));
}

#[test]
fn produce_that_has_waited_is_dropped_after_a_close() {
    struct Quota {
        is_exceeded: bool,
    }
    impl crate::Host for Quota {
        type Change = ();
        fn may_start(&mut self, _: &broker::Request, _: usize, _: &mut Charge, _: bool) -> bool {
            !self.is_exceeded
        }
    }
    for (has_waited, has_closed) in [(true, true), (true, false), (false, true)] {
        let mut connection = accept(Quota { is_exceeded: true });
        Request::Produce(empty_records(1)).encode(ID, connection.incoming().0);
        if has_waited {
            assert!(matches!(connection.step(), Step::Blocked));
        }
        if has_closed {
            connection.on_eof();
        }
        connection.host().is_exceeded = false;
        while matches!(connection.step(), Step::Progress) {}
        assert_eq!(connection.events().is_empty(), has_waited && has_closed);
    }
}

#[test]
fn unconfirmed_denial_skips_validation_and_is_retriable_for_every_client() {
    let cases = [(wire::features::STALE_PERMISSIONS, Reason::StalePermissions), (0, Reason::Unavailable)];
    for (features, expected) in cases {
        let mut client = Client::new();
        let hello = Request::Hello { client: None, features, software: String::new() };
        client.send(&hello);
        client.response(ApiKey::Hello);
        for count in [1, 100_000] {
            client.send(&Request::Produce(empty_records(count)));
            client.reply(Reply::Failed(Reason::StalePermissions));
            assert_eq!(client.response(ApiKey::Produce), (ID, Response::Error(expected)));
        }
        assert_eq!(client.jobs, 0);

        let settings = Settings {
            frame_bytes_max: 1 << 24,
            batch_bytes_max: 1 << 25,
            cluster_id: ControlPlaneId(1),
            is_development: false,
        };
        let mut handshake = Handshake::new(settings);
        hello.encode(ID, handshake.incoming());
        assert_eq!(handshake.refusal(Reason::StalePermissions, None).1.reason, expected);
    }
}

#[test]
fn read_stops_at_loss_unless_its_response_can_report_it() {
    let topic = Some(Bytes::from("t"));
    let fetch = wire::request::Fetch {
        topic: topic.clone(),
        cursor: None,
        group: None,
        member: None,
        max: 0,
        wait_ms: 0,
    };
    let stream = Subscribe { topic, group: None, member: None, window: 0, max: 0, process: None };
    for (request, can_report) in [
        (Request::Fetch(fetch.clone()), false),
        (Request::FetchBatches(fetch.clone()), false),
        (Request::FetchCompressed(fetch), true),
        (Request::Subscribe(stream.clone()), false),
        (Request::OpenStream(stream), true),
    ] {
        for features in [0, wire::features::LOSS_REPORTING] {
            let mut client = Client::new();
            client.send(&Request::Hello { client: None, features, software: String::new() });
            client.response(ApiKey::Hello);
            client.send(&request);
            let stops = match client.reply(Reply::Failed(Reason::DataLoss)) {
                broker::Request::Fetch(fetch) => fetch.stops_at_loss,
                broker::Request::Subscribe(it) | broker::Request::OpenStream(it) => it.stops_at_loss,
                other => panic!("{other:?}"),
            };
            assert_eq!(stops, features == 0 || !can_report, "{request:?}");
        }
    }
}

#[test]
fn exclusive_stream_accepts_only_acks() {
    let mut client = Client::new();
    let name = || Some(Bytes::from("n"));
    client.send(&Request::Subscribe(Subscribe {
        topic: name(),
        group: name(),
        member: None,
        window: 0,
        max: 0,
        process: None,
    }));
    client.reply(Reply::Subscribed);
    for api_key in [0, 2, 5, 6, 7, 31, 99] {
        let input = client.connection.incoming().0;
        input.put_u32(6);
        input.put_u16(api_key);
        input.put_u32(ID);
        let (id, reason) =
            if api_key == 6 { (0, Reason::MalformedRequest) } else { (ID, Reason::UnexpectedFrame) };
        assert_eq!(client.response(ApiKey::StreamAck), (id, Response::Error(reason)));
    }
    let ack =
        Request::StreamAck(StreamAck { topic: name(), group: name(), member: None, cursor: None, count: 3 });
    client.send(&ack);
    assert!(matches!(client.reply(Reply::Acked), broker::Request::Wire(request) if request == ack));
}

#[test]
fn hello_returns_broker_features_and_limits() {
    let mut client = Client::new();
    client.send(&Request::Hello { client: Some("test".into()), features: 0, software: String::new() });
    let (_, Response::Ok(Payload::Hello(hello))) = client.response(ApiKey::Hello) else { panic!("refused") };
    assert_eq!(
        (hello.frame_bytes_max, hello.features),
        (1 << 24, 0b1_0000_1100_0100_0011_1111_1111_0111_1111_1111 | 0b11 << 40 | 1 << 45 | 1 << 55)
    );
}

#[test]
fn older_client_sees_a_deleting_topic_as_sealed() {
    use wire::response::{TopicState, TopicSummaries, TopicSummary};
    let page = |state| {
        let name = "t".into();
        let keyspace_bits = 16;
        let topic = TopicSummary {
            name,
            state,
            keyspace_bits,
            ranges: 1,
            active_ranges: 0,
            segments: 0,
            bytes: 0,
            groups: 0,
        };
        Payload::Topics(TopicSummaries { topics: vec![topic], more: false })
    };
    for (features, state) in [(wire::features::TOPIC_DELETING, TopicState::Deleting), (0, TopicState::Sealed)]
    {
        let mut client = Client::new();
        client.send(&Request::Hello { client: None, features, software: String::new() });
        client.response(ApiKey::Hello);
        client.send(&Request::ListTopics { prefix: None, after: None, max: 0 });
        client.reply(Reply::Ok(page(TopicState::Deleting)));
        assert_eq!(client.response(ApiKey::ListTopics), (ID, Response::Ok(page(state))));
    }
}

#[test]
fn older_client_gets_neither_the_types_of_groups_nor_the_details_of_a_share_group() {
    use wire::response::{GroupRow, GroupRows, GroupType, ShareDetails, ShareGroup};

    let list = |is_new: bool| {
        let row = GroupRow { group_type: is_new.then_some(GroupType::Share), ..GroupRow::default() };
        Payload::GroupRows(Box::new(GroupRows { rows: vec![row], next: None }))
    };
    let description = |is_new: bool| {
        let group = ShareGroup { details: is_new.then(ShareDetails::default), ..ShareGroup::default() };
        Payload::ShareGroup(Some(Box::new(group)))
    };
    for (features, is_new) in [(wire::features::SHARE_DETAILS, true), (0, false)] {
        let mut client = Client::new();
        client.send(&Request::Hello { client: None, features, software: String::new() });
        client.response(ApiKey::Hello);
        client.send(&Request::ListGroupStates { topic: None, group: None, from: None });
        client.reply(Reply::Ok(list(true)));
        assert_eq!(client.response(ApiKey::ListGroupStates), (ID, Response::Ok(list(is_new))));
        client.send(&Request::DescribeShareGroup { topic: None, group: None });
        client.reply(Reply::Ok(description(true)));
        assert_eq!(client.response(ApiKey::DescribeShareGroup), (ID, Response::Ok(description(is_new))));
    }
}

#[test]
fn only_a_client_that_asks_learns_of_held_splits() {
    let setup = |are_splits_held: bool| {
        Payload::Setup(Box::new(wire::response::TopicSetup {
            kind: wire::response::TopicKind::Elastic,
            partitions: 1,
            pin: None,
            fixed_by: None,
            settings: Vec::new(),
            import: None,
            extras: wire::response::SetupExtras { remote: None, are_splits_held },
        }))
    };
    for (features, is_new) in [(wire::features::HELD_SPLITS, true), (0, false)] {
        let mut client = Client::new();
        client.send(&Request::Hello { client: None, features, software: String::new() });
        client.response(ApiKey::Hello);
        client.send(&Request::DescribeSetup { topic: None });
        client.reply(Reply::Ok(setup(true)));
        assert_eq!(client.response(ApiKey::DescribeSetup), (ID, Response::Ok(setup(is_new))));
    }
}

#[test]
fn only_a_client_that_asks_learns_what_a_reset_skips() {
    let reset = |is_new: bool| Payload::GroupReset {
        lag_before: 1,
        lag_after: 1,
        effect: is_new.then(wire::response::ResetEffect::default),
    };
    for (features, is_new) in [(wire::features::RESET_EFFECT, true), (0, false)] {
        let mut client = Client::new();
        client.send(&Request::Hello { client: None, features, software: String::new() });
        client.response(ApiKey::Hello);
        client.send(&Request::ResetGroup(wire::request::ResetGroup {
            topic: None,
            group: None,
            cursor: None,
            source_group: None,
            force: false,
            dry_run: true,
        }));
        client.reply(Reply::Ok(reset(true)));
        assert_eq!(client.response(ApiKey::ResetGroup), (ID, Response::Ok(reset(is_new))));
    }
}

#[test]
fn older_client_gets_no_layout_in_which_it_would_miss_a_key() {
    let topic = types::TopicId(1);
    let keyspace = types::Keyspace::FIXED;
    let hash = types::keyspace::KeyHash::Xxh32;
    let layout = wire::scan::Layout { topic, keyspace, hash, ranges: [].into(), has_unrouted_keys: true };
    let layout = Payload::Layout(Box::new(layout));
    for (features, expected) in [
        (wire::features::UNROUTED_KEYS, Response::Ok(layout.clone())),
        (0, Response::Error(Reason::Unsupported)),
    ] {
        let mut client = Client::new();
        client.send(&Request::Hello { client: None, features, software: String::new() });
        client.response(ApiKey::Hello);
        client.send(&Request::DescribeLayout { topic: None });
        client.reply(Reply::Ok(layout.clone()));
        assert_eq!(client.response(ApiKey::DescribeLayout), (ID, expected));
    }
}
