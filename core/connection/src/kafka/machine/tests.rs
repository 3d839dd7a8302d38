//! The machine alone. The tests play the node, so they choose the order of its replies.

use broker::api::kafka::produce::{Error, Reply as Produced, Stored};
use broker::budget::{Account, Pool};
use broker::{ConnectionId, Reply, Request, Session};
use bytes::{Buf, Bytes};
use kafka::batch::{Codec, Producer, Record};
use kafka::client;
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::{
    ApiVersionsRequest, FetchRequest, InitProducerIdRequest, ProduceRequest, SaslAuthenticateRequest,
    SaslHandshakeRequest,
};

use super::*;
use crate::ClientEvent;
use crate::kafka::testing::{SETTINGS, take_frames};

const SECOND: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_secs(600);

#[derive(Default)]
struct TestHost {
    lacks_memory: bool,
    responses: Option<Account>,
    quota_delay: Duration,
    charged: usize,
    denied: usize,
    errors: Vec<ErrorCode>,
}

impl Host for TestHost {
    type Change = ();

    fn has_share_groups(&self) -> bool {
        false
    }

    fn may_start(&mut self, _: usize, _: &mut Charge, _: bool) -> bool {
        !self.lacks_memory
    }

    fn response_memory(&self) -> Option<Account> {
        self.responses.clone()
    }

    fn charge_quota(&mut self, bytes: usize) -> Duration {
        self.charged += bytes;
        self.quota_delay
    }

    fn on_denied(&mut self, bytes: usize) {
        self.denied += bytes;
    }

    fn on_response(&mut self, _: ApiKey, _: Duration, errors: &[ErrorCode]) {
        self.errors.extend(errors);
    }
}

struct Client {
    connection: Connection<TestHost>,
    now: Instant,
    last_id: i32,
    jobs: Vec<ComputeJob>,
    credential: Option<Credential>,
    /// The numbers of the node requests so far, except permission checks, which get `permission` at once.
    asked: Vec<u64>,
    announcements: usize,
    /// How many of them the node had at each [`Event::InputFlushed`].
    flushed: Vec<usize>,
    permission: Reply,
    table: interface::payload::RouteTable,
}

impl Client {
    fn new() -> Self {
        let now = Instant(0);
        let settings = Settings { idle_timeout: IDLE, ..SETTINGS };
        let connection = Connection::new(settings, "192.0.2.1".into(), TestHost::default(), now);
        let (jobs, asked) = Default::default();
        let table = crate::tests::route_table();
        let permission = Reply::Routes(table.share());
        Self {
            connection,
            now,
            last_id: 0,
            jobs,
            credential: None,
            asked,
            announcements: 0,
            flushed: Vec::new(),
            permission,
            table,
        }
    }

    fn logged_in(expires_at: Option<Instant>) -> Self {
        let mut client = Self::new();
        client.offer("PLAIN", "\0ann\0secret");
        client.accept("ann", expires_at);
        client.last_id = 0;
        assert_eq!(client.answered(), [2]);
        client
    }

    fn run(&mut self) {
        loop {
            match self.connection.step(self.now) {
                Step::Blocked if self.connection.events().is_empty() => return,
                Step::Blocked | Step::Progress => {}
                Step::Run(job) => self.jobs.push(job),
                Step::Verify(credential) => self.credential = Some(credential),
            }
            for event in std::mem::take(self.connection.events()) {
                if let Event::ProducePending { .. } = event {
                    self.announcements += 1;
                    continue;
                } else if let Event::InputFlushed { .. } = event {
                    self.flushed.push(self.asked.len());
                    continue;
                }
                let Event::Request { id, request, .. } = event else {
                    assert!(matches!(event, Event::ClientClosed(_)), "{event:?}");
                    continue;
                };
                if let Request::CheckProduce { .. } = request {
                    self.connection
                        .on_event(ClientEvent::Reply { number: id.number, reply: self.permission.clone() });
                } else {
                    self.asked.push(id.number);
                }
            }
        }
    }

    fn write(&mut self, bytes: &[u8]) {
        self.connection.incoming().0.extend_from_slice(bytes);
        self.connection.on_arrival(bytes.len(), self.now);
        self.connection.on_read(self.now);
        self.run();
    }

    fn send(&mut self, version: i16, request: impl client::Request) {
        self.last_id += 1;
        self.write(&client::request(version, self.last_id, &request));
    }

    /// Asks for the batches that have arrived so far.
    fn flush(&mut self) {
        self.now = self.now.plus(Duration::from_millis(1));
        self.connection.on_event(ClientEvent::FlushInput { before: self.now });
        self.run();
    }

    fn ping(&mut self) {
        self.send(0, ApiVersionsRequest::default());
    }

    fn response<R: client::Request>(&mut self, version: i16) -> R::Response {
        let [frame] = take_frames(&mut self.connection).try_into().unwrap();
        client::response::<R>(version, frame).unwrap().1
    }

    /// The correlation ids of the new responses.
    fn answered(&mut self) -> Vec<i32> {
        take_frames(&mut self.connection).iter().map(|frame| (&frame[4..]).get_i32()).collect()
    }

    fn reply(&mut self, index: usize, reply: Reply) {
        self.connection.on_event(ClientEvent::Reply { number: self.asked[index], reply });
        self.run();
    }

    fn store(&mut self, index: usize) {
        self.reply(
            index,
            Produced::Appended(vec![Ok(Stored { base: 0, log_start: 0, append_time: None })]).into(),
        );
    }

    /// Returns how long that took.
    fn wait_for_deadline(&mut self) -> Duration {
        let before = std::mem::replace(&mut self.now, self.connection.deadline().unwrap());
        self.run();
        self.now.since(before)
    }

    fn handshake(&mut self, version: i16, mechanism: &'static str) -> i16 {
        self.send(version, SaslHandshakeRequest::default().with_mechanism(mechanism.into()));
        self.response::<SaslHandshakeRequest>(version).error_code
    }

    fn offer(&mut self, mechanism: &'static str, message: &'static str) {
        assert_eq!(self.handshake(1, mechanism), 0);
        self.send(2, SaslAuthenticateRequest::default().with_auth_bytes(message.into()));
    }

    fn judge(&mut self, verdict: Verdict) {
        self.credential.take().unwrap();
        self.connection.on_verdict(verdict, self.now);
        self.run();
    }

    fn accept(&mut self, user: &str, expires_at: Option<Instant>) {
        let session = Session::new(user.into(), 0);
        self.judge(Verdict::Accepted(
            Login { session, connection: ConnectionId(1), expires_at },
            Bytes::new(),
        ));
    }
}

/// One record with a key of `len` bytes.
fn produce_of(len: usize, codec: Codec) -> ProduceRequest {
    let batch = client::batch(&[Record::new(1, Some(&vec![0; len]), None)], codec, None);
    let partitions = vec![PartitionProduceData::default().with_records(Some(batch))];
    let topic =
        TopicProduceData::default().with_name(kafka::string("t").into()).with_partition_data(partitions);
    ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic])
}

fn produce() -> ProduceRequest {
    produce_of(1, Codec::None)
}

fn numbered(base_sequence: i32) -> ProduceRequest {
    let mut request = produce();
    let producer = Some(Producer { id: 7, epoch: 0, base_sequence });
    let batch = client::batch(&[Record::new(1, None, None)], Codec::None, producer);
    request.topic_data[0].partition_data[0].records = Some(batch);
    request
}

#[test]
fn acknowledgements_leave_no_gap_whatever_the_order_of_the_replies() {
    let mut client = Client::logged_in(None);
    // Batch 3 follows the retry of 0, as when Java has not yet read the responses to 1 and 2.
    [0, 1, 2, 0, 3, 1, 2, 3].into_iter().for_each(|at| client.send(9, numbered(at)));
    (1..8).rev().for_each(|index| client.store(index));
    client.reply(0, Produced::Appended(vec![Err(Error::Unknown(Reason::NoQuorum))]).into());
    let acknowledged = take_frames(&mut client.connection).into_iter().map(|frame| {
        client::response::<ProduceRequest>(9, frame).unwrap().1.responses[0].partition_responses[0].error_code
            == 0
    });
    assert_eq!(Vec::from_iter(acknowledged), [false, false, false, true, false, true, true, true]);
}

#[test]
fn metadata_request_behind_a_produce_does_not_hold_up_the_next() {
    let mut client = Client::logged_in(None);
    client.send(9, produce());
    client.send(1, kafka::messages::MetadataRequest::default());
    client.send(9, produce());
    client.store(1);
    assert_eq!((client.asked.len(), client.answered()), (2, vec![]));
    client.store(0);
    assert_eq!((client.asked.len(), client.answered()), (3, vec![1]));
    client.reply(2, Reply::Failed(Reason::Unavailable));
    assert!(client.answered().is_empty(), "the client would take the last response for the missing one");
    assert_eq!(client.connection.exit(), Some(Close::Stopped(Reason::Unavailable)));
}

#[test]
fn flush_waits_for_a_produce_behind_a_request_of_another_kind() {
    let mut client = Client::logged_in(None);
    client.send(0, InitProducerIdRequest::default());
    client.send(9, produce());
    client.flush();
    assert!(client.flushed.is_empty());
    client.reply(0, Reply::Failed(Reason::Unavailable));
    assert_eq!(client.flushed, [2], "the batch comes first, and needs no result");
}

#[test]
fn flush_does_not_wait_for_the_results_of_a_full_pipeline() {
    let limit = crate::in_flight::IN_FLIGHT_MAX;
    let mut client = Client::logged_in(None);
    (0..limit + 2).for_each(|_| client.send(9, produce()));
    assert_eq!(client.asked.len(), limit);
    client.flush();
    assert_eq!(client.flushed, [limit + 2]);
    client.send(9, produce());
    assert_eq!(client.asked.len(), limit + 2);
}

#[test]
fn timeout_of_a_produce_leaves_its_outcome_unknown_and_its_successor_unacknowledged() {
    let mut client = Client::logged_in(None);
    client.send(9, numbered(0).with_timeout_ms(1000));
    assert_eq!(client.wait_for_deadline(), SECOND);
    client.send(9, numbered(1).with_timeout_ms(1000));
    client.store(0);
    client.store(1);
    assert_eq!(client.connection.host.errors, [ErrorCode::RequestTimedOut; 2]);
    client.send(9, numbered(0).with_timeout_ms(1000));
    client.store(2);
    assert_eq!((client.answered(), client.connection.host.errors.len()), (vec![1, 2, 3], 2));
}

#[test]
fn produce_that_has_timed_out_counts_as_in_flight_until_its_result() {
    let limit = crate::in_flight::IN_FLIGHT_MAX;
    let mut client = Client::logged_in(None);
    for _ in 0..limit {
        client.send(9, produce().with_timeout_ms(1));
        client.wait_for_deadline();
    }
    client.send(9, produce());
    assert_eq!(client.asked.len(), limit);
    client.store(0);
    assert_eq!(client.asked.len(), limit + 1);
}

#[test]
fn first_produce_that_cannot_start_is_announced_once() {
    let mut half_sent = Client::logged_in(None);
    half_sent.write(&client::request(9, 1, &produce())[..10]);
    assert_eq!(half_sent.announcements, 1);

    let mut blocked = Client::logged_in(None);
    blocked.send(0, InitProducerIdRequest::default());
    assert_eq!(blocked.announcements, 0);
    blocked.send(9, produce());
    blocked.send(9, produce());
    assert_eq!(blocked.announcements, 1);
}

#[test]
fn flush_waits_for_a_produce_that_a_quota_holds_up() {
    let mut client = Client::logged_in(None);
    client.connection.host().quota_delay = SECOND;
    client.send(9, produce());
    client.flush();
    assert!(client.flushed.is_empty());
    client.wait_for_deadline();
    assert_eq!(client.flushed, [1]);
}

#[test]
fn flush_waits_only_briefly_for_the_rest_of_a_half_sent_request() {
    let mut client = Client::logged_in(None);
    let request = client::request(9, 1, &produce());
    client.write(&request[..request.len() / 2]);
    client.flush();
    assert!(client.flushed.is_empty());
    assert!(client.wait_for_deadline() <= HALF_SENT_WAIT_MAX);
    assert_eq!(client.flushed, [0]);
}

#[test]
fn flush_waits_for_the_socket_but_not_for_later_input() {
    let mut client = Client::logged_in(None);
    client.connection.set_unread_input(true);
    client.flush();
    assert!(client.flushed.is_empty());
    client.send(9, produce());
    assert_eq!(client.flushed, [1]);
}

#[test]
fn stored_batch_is_not_acknowledged_before_its_predecessor() {
    let mut client = Client::logged_in(None);
    let mut is_acknowledged = |base_sequence, is_stored| {
        client.send(9, numbered(base_sequence));
        let index = client.asked.len() - 1;
        if is_stored {
            client.store(index);
        } else {
            client.reply(index, Produced::Appended(vec![Err(Error::Unknown(Reason::NoQuorum))]).into());
        }
        client.response::<ProduceRequest>(9).responses[0].partition_responses[0].error_code == 0
    };
    assert_eq!([0, 1, 2].map(|at| is_acknowledged(at, at > 0)), [false; 3]);
    assert_eq!([0, 1, 2, 3].map(|at| is_acknowledged(at, true)), [true; 4]);
    // The retry of batch 4 goes through another connection.
    assert_eq!([4, 5, 5].map(|at| is_acknowledged(at, at > 4)), [false, false, true]);
}

#[test]
fn produces_overlap_and_responses_keep_their_order() {
    let mut client = Client::logged_in(None);
    client.send(9, produce());
    client.send(9, produce());
    client.send(4, FetchRequest::default());
    client.send(9, produce());
    client.store(1);
    assert_eq!((client.asked.len(), client.answered()), (2, vec![]));
    client.store(0);
    assert_eq!((client.asked.len(), client.answered()), (3, vec![1, 2]));
    client.reply(2, Reply::Failed(Reason::Unavailable));
    assert_eq!((client.asked.len(), client.answered()), (4, vec![3]));
}

#[test]
fn produce_does_not_overtake_one_that_is_being_validated() {
    let mut client = Client::logged_in(None);
    client.send(9, produce_of(100_000, Codec::Lz4));
    client.send(9, produce());
    assert!(client.asked.is_empty() && client.connection.host.charged < 10_000);
    client.connection.on_job_done(client.jobs.pop().unwrap().run());
    client.run();
    client.store(0);
    assert_eq!((client.asked.len(), client.answered()), (2, vec![1]));
    assert!((100_000..100_300).contains(&client.connection.host.charged), "quotas count uncompressed bytes");
}

#[test]
fn refused_batch_counts_against_the_quota_with_what_was_decompressed() {
    let mut client = Client::logged_in(None);
    client.send(9, produce_of(SETTINGS.node.batch_bytes_max, Codec::Zstd));
    while let Some(job) = client.jobs.pop() {
        client.connection.on_job_done(job.run());
        client.run();
    }
    assert_eq!(client.connection.host.errors, [ErrorCode::MessageTooLarge]);
    assert!(client.connection.host.charged >= SETTINGS.node.batch_bytes_max);
}

#[test]
fn denied_produce_is_not_decompressed() {
    let mut client = Client::logged_in(None);
    client.send(9, produce());
    client.permission = Reply::Failed(Reason::PermissionDenied);
    client.reply(0, client.permission.clone());
    client.send(9, produce_of(100_000, Codec::Lz4));
    assert!(client.jobs.is_empty() && client.connection.host.denied > 0);
    assert_eq!(client.connection.host.errors, [ErrorCode::TopicAuthorizationFailed; 2]);
}

#[test]
fn acks_0_is_silent_outlasts_the_socket_and_closes_on_failure() {
    for (fails, cause) in
        [(false, Close::Finished), (true, Close::ProduceFailed(ErrorCode::NotEnoughReplicas))]
    {
        let mut client = Client::logged_in(None);
        client.connection.host.lacks_memory = true;
        (0..2).for_each(|_| client.send(9, produce().with_acks(0)));
        client.connection.on_eof();
        client.run();
        assert_eq!((client.asked.len(), client.connection.exit()), (0, None));
        client.connection.host.lacks_memory = false;
        client.run();
        if fails {
            client.reply(0, Reply::Failed(Reason::Unavailable))
        } else {
            client.store(0)
        }
        assert_eq!(client.connection.exit(), None);
        client.store(1);
        assert_eq!((client.answered(), client.connection.exit()), (vec![], Some(cause)));
    }
}

#[test]
fn requests_at_the_node_are_bounded_and_stay_in_order() {
    let mut client = Client::logged_in(None);
    let mut request = produce_of(0, Codec::None);
    request.topic_data = vec![request.topic_data[0].clone(); NODE_REQUESTS_MAX + 2];
    client.send(9, request);
    while let Some(job) = client.jobs.pop() {
        client.connection.on_job_done(job.run());
        client.run();
    }
    assert_eq!(client.asked.len(), NODE_REQUESTS_MAX);
    (0..3).for_each(|index| client.store(index));
    assert!(client.asked.len() == NODE_REQUESTS_MAX + 2 && client.asked.is_sorted());
}

#[test]
fn throttled_client_is_answered_at_once_and_its_next_request_waits() {
    let mut client = Client::logged_in(None);
    client.connection.host.quota_delay = 3 * SECOND;
    client.send(9, produce());
    assert!(client.asked.is_empty(), "a new connection first waits out its user's debt");
    client.wait_for_deadline();
    client.now = client.now.plus(SECOND);
    client.store(0);
    assert_eq!(client.response::<ProduceRequest>(9).throttle_time_ms, 2000);
    client.send(9, produce());
    assert_eq!((client.asked.len(), client.wait_for_deadline(), client.asked.len()), (1, 2 * SECOND, 2));
    assert_eq!(client.connection.host.errors, []);
}

#[test]
fn batch_that_has_waited_is_dropped_after_a_close_unless_it_has_a_sequence_number() {
    for lacks_memory in [true, false] {
        for (request, has_closed, is_sent) in
            [(produce(), true, false), (produce(), false, true), (numbered(0), true, true)]
        {
            let mut client = Client::logged_in(None);
            client.connection.host.lacks_memory = lacks_memory;
            client.connection.host.quota_delay = if lacks_memory { Duration::ZERO } else { SECOND };
            let batch_bytes = request.topic_data[0].partition_data[0].records.as_ref().unwrap().len();
            client.send(9, request);
            assert_eq!(client.connection.wants_input(), lacks_memory, "a quota's pause reads nothing");
            if has_closed {
                client.connection.on_hangup();
            }
            client.connection.host.lacks_memory = false;
            client.now = client.now.plus(SECOND);
            client.run();
            assert_eq!(client.asked.len(), usize::from(is_sent));
            assert_eq!(client.connection.host.charged >= batch_bytes, is_sent);
        }
    }
}

#[test]
fn batch_behind_a_request_that_hung_is_dropped_after_a_close() {
    for (wait, is_sent) in [(SECOND / 2, true), (2 * SECOND, false)] {
        let mut client = Client::logged_in(None);
        client.send(0, InitProducerIdRequest::default().with_transactional_id(None));
        client.send(9, produce());
        client.connection.on_eof();
        client.now = client.now.plus(wait);
        client.reply(0, Reply::Failed(Reason::Unavailable));
        assert_eq!(client.asked.len(), 1 + usize::from(is_sent));
    }
}

#[test]
fn batch_that_has_not_waited_outlasts_its_socket() {
    let mut client = Client::logged_in(None);
    client.connection.on_hangup();
    client.send(9, produce());
    assert_eq!(client.asked.len(), 1);
}

#[test]
fn long_debt_holds_produces_only_until_the_quota_is_corrected() {
    let mut client = Client::logged_in(None);
    client.connection.host.quota_delay = 100_000 * SECOND;
    client.send(9, produce());
    assert_eq!((client.wait_for_deadline(), client.asked.len()), (60 * SECOND, 0));
    client.connection.host.quota_delay = Duration::ZERO;
    assert_eq!((client.wait_for_deadline(), client.asked.len()), (60 * SECOND, 1));
}

#[test]
fn parked_request_needs_no_memory_and_stops_the_idle_timeout() {
    let mut client = Client::logged_in(None);
    client.connection.host.lacks_memory = true;
    client.send(4, FetchRequest::default());
    assert_eq!(client.connection.deadline(), None);
    client.now = client.now.plus(2 * IDLE);
    client.reply(0, Reply::Failed(Reason::Unavailable));
    assert_eq!((client.wait_for_deadline(), client.connection.exit()), (IDLE, Some(Close::Idle)));
}

#[test]
fn closing_waits_for_a_produce_but_not_for_a_fetch() {
    let mut client = Client::logged_in(None);
    client.send(9, produce());
    client.connection.on_event(ClientEvent::SessionRevoked);
    client.send(9, produce());
    assert_eq!((client.asked.len(), client.connection.exit()), (1, None));
    client.reply(0, Reply::Failed(Reason::PermissionDenied));
    assert_eq!((client.answered(), client.connection.exit()), (vec![1], Some(Close::Revoked)));
    assert!(client.connection.host.errors[0].is_retriable());

    let mut client = Client::logged_in(None);
    client.send(4, FetchRequest::default());
    client.connection.stop(Reason::ServerShutdown);
    assert_eq!(client.connection.exit(), Some(Close::Stopped(Reason::ServerShutdown)));
}

#[test]
fn api_versions_suits_old_and_future_clients() {
    let mut client = Client::new();
    client.write(&[0, 0, 0, 11, 0, 18, 0, 99, 0, 0, 0, 7, 0, 0, 0]);
    assert_eq!(client.response::<ApiVersionsRequest>(0).error_code, ErrorCode::UnsupportedVersion.code());
    let request = ApiVersionsRequest::default().with_client_software_name("a-b".into());
    client.send(3, request.clone());
    assert_eq!(client.response::<ApiVersionsRequest>(3).error_code, ErrorCode::InvalidRequest.code());
    for version in [3, 4] {
        client.send(version, request.clone().with_client_software_version("1.0".into()));
        let response = client.response::<ApiVersionsRequest>(version);
        assert_eq!(response.supported_features.iter().any(|it| it.min_version == 0), version == 4);
        assert!(response.finalized_features.iter().any(|it| it.name.as_str() == "metadata.version"));
        assert_eq!(
            response.supported_features.iter().any(|it| it.name.as_str() == "share.version"),
            version == 4
        );
        assert!(response.finalized_features.iter().all(|it| it.name.as_str() != "share.version"));
        assert_eq!(response.finalized_features_epoch, 0);
    }
    let request = request.with_client_software_version("1".into()).with_node_id(1);
    let own = kafka::string("AAAAAAAAAAAAAAAAAAAAAQ");
    for (cluster, error) in [
        (Some(own), None),
        (Some("other".into()), Some(ErrorCode::RebootstrapRequired)),
        (None, Some(ErrorCode::InvalidRequest)),
    ] {
        client.send(5, request.clone().with_cluster_id(cluster));
        assert_eq!(ErrorCode::try_from_code(client.response::<ApiVersionsRequest>(5).error_code), error);
    }
}

#[test]
fn bad_input_closes_without_a_response() {
    for (input, cause) in [
        (&[0x16, 3, 1, 2, 0, 1][..], "TLS"),
        (b"GET / HTTP/1.1", "the limit is 65536"),
        (&[0, 1, 0, 1, 0, 18], "the limit is 65536"),
        (&[0, 0, 0, 10, 0, 200, 0, 0, 0, 0, 0, 1, 0, 0], "200"),
        (&[0, 0, 0, 0, 0, 18], ""),
    ] {
        let mut client = Client::new();
        client.write(input);
        assert!(
            client.connection.exit().unwrap().to_string().contains(cause) && client.answered().is_empty()
        );
    }
}

#[test]
fn client_without_sasl_is_judged_before_its_first_request() {
    for is_accepted in [true, false] {
        let mut client = Client::new();
        client.send(9, produce_of(100_000, Codec::None));
        assert!(matches!(client.credential, Some(Credential::Implicit)) && client.asked.is_empty());
        if is_accepted {
            client.accept("ann", None)
        } else {
            client.judge(Verdict::Refused(Reason::AuthRequired))
        }
        assert_eq!(client.asked.len(), usize::from(is_accepted));
        assert_eq!(client.connection.exit(), (!is_accepted).then_some(Close::LoginRequired));
    }
}

#[test]
fn login_timeout_spares_only_a_client_that_needs_no_sasl() {
    let [mut silent, mut stalled, mut early] = [(); 3].map(|()| Client::new());
    stalled.handshake(1, "PLAIN");
    for client in [&mut silent, &mut stalled] {
        assert_eq!(client.wait_for_deadline(), SETTINGS.login_timeout);
        assert_eq!(client.connection.exit(), Some(Close::LoginFailed(Reason::Timeout)));
    }
    early.ping();
    early.wait_for_deadline();
    early.accept("ann", None);
    assert_eq!(early.connection.exit(), None);

    // It needs SASL after all. The Java client would give up on `ILLEGAL_SASL_STATE`.
    early.send(1, SaslHandshakeRequest::default().with_mechanism(kafka::string("PLAIN")));
    assert!(early.connection.host.errors.is_empty());
    assert_eq!(early.connection.exit(), Some(Close::LoginFailed(Reason::Timeout)));
}

#[test]
fn failed_or_abandoned_login_never_falls_back() {
    let failed = [ErrorCode::SaslAuthenticationFailed];
    for (reason, errors) in [(Reason::InvalidCredentials, &failed[..]), (Reason::Overloaded, &[])] {
        let mut client = Client::new();
        client.offer("PLAIN", "ann\0ann\0wrong");
        client.judge(Verdict::Refused(reason));
        client.send(9, produce());
        assert_eq!((client.answered().len(), &client.connection.host.errors[..]), (errors.len(), errors));
        assert!(client.credential.is_none() && client.connection.exit() == Some(Close::LoginFailed(reason)));
    }
    let starts: [fn(&mut Client); 4] = [
        |client| assert_eq!(client.handshake(1, "PLAIN"), 0),
        |client| assert_eq!(client.handshake(1, "GSSAPI"), ErrorCode::UnsupportedSaslMechanism.code()),
        |client| client.offer("PLAIN", "admin\0ann\0secret"),
        |client| client.send(2, SaslAuthenticateRequest::default()),
    ];
    for start in starts {
        let mut client = Client::new();
        start(&mut client);
        client.send(9, produce());
        assert!(client.credential.is_none() && client.asked.is_empty() && client.connection.exit().is_some());
    }
}

#[test]
fn api_versions_within_a_login_is_told_why_the_connection_ends() {
    let mut client = Client::new();
    assert_eq!(client.handshake(1, "PLAIN"), 0);
    client.ping();
    assert_eq!(client.response::<ApiVersionsRequest>(0).error_code, ErrorCode::IllegalSaslState.code());
    assert!(client.connection.exit().is_some());
}

#[test]
fn messages_after_handshake_0_have_no_header() {
    let mut client = Client::new();
    assert_eq!(client.handshake(0, "SCRAM-SHA-512"), 0);
    client.write(b"\0\0\0\x01a");
    client.judge(Verdict::Challenge("b".into()));
    client.write(b"\0\0\0\x01c");
    assert!(matches!(&client.credential, Some(Credential::Scram(_, message)) if message == "c"));
    client.accept("ann", None);
    assert_eq!(take_frames(&mut client.connection).concat(), b"\0\0\0\x01b\0\0\0\0");
    client.ping();
    assert_eq!(client.answered(), [2]);
}

#[test]
fn expired_token_allows_only_another_login() {
    let mut client = Client::new();
    for _ in 0..2 {
        client.offer("OAUTHBEARER", "n,,\x01auth=Bearer a.b.c\x01x=y\x01\x01");
        assert!(matches!(&client.credential, Some(Credential::Jwt(token)) if token == "a.b.c"));
        client.accept("ann", Some(client.now.plus(SECOND)));
        assert_eq!(client.response::<SaslAuthenticateRequest>(2).session_lifetime_ms, 1000);
        client.ping();
        assert_eq!(client.answered().len(), 1);
        client.now = client.now.plus(SECOND);
    }
    client.send(9, produce());
    assert_eq!((client.asked.len(), client.connection.exit()), (0, Some(Close::Expired)));
}

#[test]
fn second_login_keeps_the_user_and_the_mechanism() {
    let mut client = Client::logged_in(Some(Instant(1)));
    client.offer("PLAIN", "\0bob\0secret");
    client.accept("bob", None);
    assert_eq!(client.connection.exit(), Some(Close::LoginFailed(Reason::PermissionDenied)));
    assert_eq!(Client::logged_in(None).handshake(1, "OAUTHBEARER"), ErrorCode::IllegalSaslState.code());
}

#[test]
fn commits_overlap_only_each_other() {
    use kafka::messages::offset_commit_request::{OffsetCommitRequest, OffsetCommitRequestTopic};
    let mut client = Client::logged_in(None);
    let topic = OffsetCommitRequestTopic::default().with_name(kafka::string("t").into());
    (0..2).for_each(|_| client.send(8, OffsetCommitRequest::default().with_topics(vec![topic.clone(); 40])));
    client.send(9, produce());
    assert_eq!(client.asked.len(), 80);
}

#[test]
fn large_responses_are_paid_for_until_they_are_written() {
    use kafka::messages::{DescribeConfigsRequest, FindCoordinatorRequest, MetadataRequest};
    let account = Pool::new(1 << 20).account("ann");
    let [mut slow, mut unforeseen, mut configs, mut metadata] = [(); 4].map(|()| {
        let mut client = Client::logged_in(None);
        client.connection.host.responses = Some(account.clone());
        client
    });
    let keys = vec![kafka::string("x".repeat(30_000)); 15];
    let echo = FindCoordinatorRequest::default().with_key_type(2).with_coordinator_keys(keys);
    slow.send(4, echo.clone());
    unforeseen.send(4, echo);
    assert!(unforeseen.answered().is_empty());
    assert_eq!(unforeseen.connection.exit(), Some(Close::Stopped(Reason::Overloaded)));

    configs.send(4, DescribeConfigsRequest::default().with_resources(vec![Default::default(); 10]));
    let topic = kafka::messages::metadata_request::MetadataRequestTopic::default();
    let invalid = (0..700).map(|it| topic.clone().with_name(Some(kafka::string(format!("?{it}")).into())));
    metadata.send(9, MetadataRequest::default().with_topics(Some(invalid.collect())));
    // Metadata looks at the nodes before it knows its size, and again afterwards.
    let mut node = crate::kafka::testing::Broker::start();
    let session = node.session("admin");
    let request = broker::api::kafka::admin::Request::Cluster(SETTINGS.listener).into();
    metadata.reply(0, node.ask(|id| Event::Request { id, session, request }));
    assert_eq!([configs.asked.len(), metadata.asked.len()], [0, 1]);
    assert!(account.is_contended());
    assert_eq!((slow.answered(), account.held()), (vec![1], 0));
    for (mut client, asked) in [(configs, 1), (metadata, 2)] {
        client.wait_for_deadline();
        assert!(client.asked.len() == asked && account.held() > 0);
    }
}

#[test]
fn librdkafka_is_sent_to_this_node_while_its_group_has_no_coordinator() {
    use kafka::messages::FindCoordinatorRequest;
    let mut node = crate::kafka::testing::Broker::start();
    let session = node.session("admin");
    let request = broker::api::kafka::admin::Request::Cluster(SETTINGS.listener).into();
    let cluster = node.ask(|id| Event::Request { id, session, request });
    for (software, port) in [("librdkafka", 9092), ("java", -1)] {
        let mut client = Client::logged_in(None);
        let hello = ApiVersionsRequest::default().with_client_software_name(software.into());
        client.send(3, hello.with_client_software_version("1".into()));
        client.answered();
        client.send(2, FindCoordinatorRequest::default().with_key("g".into()));
        client.reply(0, Reply::Failed(Reason::Unavailable));
        (1..client.asked.len()).for_each(|index| client.reply(index, cluster.clone()));
        assert_eq!(client.response::<FindCoordinatorRequest>(2).port, port);
    }
}

#[test]
fn batch_is_refused_for_now_while_the_codec_of_its_topic_is_unknown() {
    let mut client = Client::logged_in(None);
    client.permission = Reply::Failed(Reason::Unavailable);
    client.send(9, numbered(0));
    let code = client.response::<ProduceRequest>(9).responses[0].partition_responses[0].error_code;
    assert!(kafka::ErrorCode::try_from_code(code).unwrap().is_retriable());
    assert!(client.asked.is_empty());

    client.table = crate::tests::route_table().with_compression(types::settings::TopicCompression::Snappy);
    client.permission = Reply::Routes(client.table.share());
    client.send(9, numbered(0));
    assert_eq!(client.jobs.len(), 1, "a job compresses the retry");
}

#[test]
fn batch_that_its_topic_decompresses_waits_for_memory() {
    let table = crate::tests::route_table().with_compression(types::settings::TopicCompression::Uncompressed);
    let account = Pool::new(1 << 20).account("ann");
    let mut client = Client::logged_in(None);
    client.permission = Reply::Routes(table.share());
    client.connection.host.responses = Some(account.clone());
    let run_jobs = |client: &mut Client| {
        while let Some(job) = client.jobs.pop() {
            client.connection.on_job_done(job.run());
            client.run();
        }
    };
    for _ in 0..2 {
        client.send(9, produce_of(400_000, Codec::Zstd).with_acks(0));
    }
    run_jobs(&mut client);
    assert_eq!((client.asked.len(), account.held() / 100_000), (1, 3));
    client.store(0);
    client.wait_for_deadline();
    run_jobs(&mut client);
    client.store(1);
    assert_eq!((account.held(), client.connection.exit()), (0, None));
}
