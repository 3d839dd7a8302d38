//! Fetch sessions, and the idle partitions of full fetches.
//!
//! A fetch without records reads all its partitions anyway. So most consumers here stay at offset 0 of the topic `busy`,
//! and get its record in every response.

use kafka::messages::fetch_request::ForgottenTopic;
use types::settings::FETCH_SESSIONS;

use super::*;

const BUSY: (&str, i32, i64) = ("busy", 0, 0);

#[derive(Clone, Copy)]
struct Consumer {
    connection: ConnectionId,
    id: i32,
    /// That of its last request.
    epoch: i32,
}

impl Consumer {
    fn open(it: &mut Fixture, user: &str, partitions: &[(&str, i32, i64)]) -> Self {
        let connection = it.broker.connect(user);
        let response = it.broker.call(connection, 12, fetch(partitions).with_session_epoch(0));
        assert_eq!(each(&response, |_| 1).len(), partitions.len());
        Self { connection, id: response.session_id, epoch: 0 }
    }

    fn in_session(&mut self, request: FetchRequest) -> FetchRequest {
        self.epoch += 1;
        request.with_session_id(self.id).with_session_epoch(self.epoch)
    }

    fn call(&mut self, it: &mut Fixture, request: FetchRequest) -> FetchResponse {
        let request = self.in_session(request);
        it.broker.call(self.connection, 12, request)
    }

    fn error(&mut self, it: &mut Fixture) -> Option<E> {
        E::try_from_code(self.call(it, fetch(&[])).error_code)
    }

    /// What an unchanged request returns of `t`.
    fn news(&mut self, it: &mut Fixture) -> Vec<PartitionData> {
        let response = self.call(it, fetch(&[]));
        assert_eq!((response.error_code, response.session_id), (0, self.id));
        let topics = response.responses.into_iter().filter(|topic| topic.topic.as_str() == "t");
        topics.flat_map(|topic| topic.partitions).collect()
    }

    fn codes(&mut self, it: &mut Fixture) -> Vec<i16> {
        self.news(it).iter().map(|data| data.error_code).collect()
    }
}

fn with_busy_topic(mut it: Fixture) -> Fixture {
    it.create("busy", 1, None);
    it.produce("busy", 0, Codec::None, &[1]);
    it
}

fn forget(topic: &str, partition: i32) -> FetchRequest {
    let forgotten = ForgottenTopic::default().with_topic(name(topic)).with_partitions(vec![partition]);
    fetch(&[]).with_forgotten_topics_data(vec![forgotten])
}

fn set_slots(it: &mut Fixture, slots: &'static str) {
    let settings = SettingChanges(vec![(FETCH_SESSIONS.into(), text(slots))]);
    it.run(wire::Request::Configure { scope: wire::request::ConfigScope::Cluster, settings, dry_run: false });
}

fn first_partitions(count: i32) -> Vec<(&'static str, i32, i64)> {
    (0..count).map(|partition| ("t", partition, 0)).collect()
}

#[test]
fn incremental_response_has_only_what_is_new() {
    let mut it = Fixture::new(3);
    let mut consumer = Consumer::open(&mut it, "consumer", &first_partitions(2));
    assert!(consumer.id > 0);
    assert!(consumer.call(&mut it, fetch(&[])).responses.is_empty());
    let row = |data: &PartitionData| (data.partition_index, offsets(data).len());

    it.produce("t", 1, Codec::None, &[1]);
    for _ in 0..2 {
        assert_eq!(
            each(&consumer.call(&mut it, fetch(&[])), row),
            [(1, 1)],
            "only the client moves its offset"
        );
    }
    assert_eq!(each(&consumer.call(&mut it, fetch(&[("t", 1, 1), ("t", 2, 0)])), row), [(2, 0)]);
    assert_eq!(each(&consumer.call(&mut it, fetch(&[("t", 1, 0)])), row), [(1, 1)], "a seek");
    for (partition, id) in [(1, consumer.id), (0, consumer.id), (2, 0)] {
        let response = consumer.call(&mut it, forget("t", partition));
        assert_eq!((response.error_code, response.session_id, response.responses.len()), (0, id, 0));
    }
    assert_eq!(consumer.error(&mut it), Some(E::FetchSessionIdNotFound));
}

#[test]
fn only_changed_partitions_are_read_with_or_without_a_session() {
    for has_session in [true, false] {
        let mut it = Fixture::new(100);
        for partition in [0, 7, 8] {
            it.produce("t", partition, Codec::None, &[1]);
        }
        it.broker.advance(Duration::from_secs(2));
        let mut all = first_partitions(100);
        all[7].2 = 1;
        all[8].2 = 1;
        let first = fetch(&all).with_session_epoch(if has_session { 0 } else { -1 });
        let connection = it.broker.connect("consumer");
        let id = it.broker.call(connection, 12, first).session_id;
        let mut consumer = Consumer { connection, id, epoch: 0 };
        let before = it.broker.node.gauges().fetched_partitions;

        // One changes before the fetch, and one while it waits for a second batch.
        it.produce("t", 7, Codec::None, &[1]);
        all[0].2 = 1;
        let request = if has_session { consumer.in_session(fetch(&all[..1])) } else { fetch(&all) };
        let ticket = it.broker.send(connection, 12, request.with_min_bytes(300));
        assert!(it.broker.try_receive(&ticket).is_none());
        it.produce("t", 8, Codec::None, &[1]);
        let response = it.broker.try_receive(&ticket).unwrap();
        assert_eq!(each(&response, offsets).concat(), [1, 1]);
        assert_eq!(each(&response, |data| data.error_code), vec![0; if has_session { 2 } else { 100 }]);
        assert_eq!(it.broker.node.gauges().fetched_partitions - before, 3);
    }
}

#[test]
fn many_idle_partitions_are_read_less_often() {
    let mut it = Fixture::new(600);
    it.produce("t", 0, Codec::None, &[1]);
    it.broker.advance(Duration::from_secs(2));
    let mut consumer = Consumer::open(&mut it, "consumer", &first_partitions(600));
    for expected in [1, 600] {
        it.broker.advance(Duration::from_secs(2));
        let before = it.broker.node.gauges().fetched_partitions;
        assert_eq!(consumer.codes(&mut it), [0]);
        assert_eq!(it.broker.node.gauges().fetched_partitions - before, expected);
    }
}

#[test]
fn small_responses_starve_no_partition() {
    let mut it = Fixture::new(3);
    let mut consumer = Consumer::open(&mut it, "consumer", &first_partitions(3));
    for partition in 0..3 {
        it.produce("t", partition, Codec::None, &[1]);
    }
    let mut is_served = [false; 3];
    for _ in 0..40 {
        let response = consumer.call(&mut it, fetch(&[]).with_max_bytes(1));
        for data in &response.responses[0].partitions {
            is_served[data.partition_index as usize] |= !offsets(data).is_empty();
        }
    }
    assert_eq!(is_served, [true; 3]);
}

#[test]
fn idle_partition_shows_its_new_start_and_the_end_of_its_topic() {
    let mut it = with_busy_topic(Fixture::new(1));
    it.produce("t", 0, Codec::None, &[1, 2]);
    let mut consumer = Consumer::open(&mut it, "consumer", &[BUSY]);
    let mut request = fetch(&[("t", 0, 2)]);
    request.topics[0].partitions[0].current_leader_epoch = 0;
    consumer.call(&mut it, request);
    assert!(consumer.news(&mut it).is_empty());

    assert_eq!(it.delete("admin", "t", 1), (0, 1));
    assert_eq!(consumer.news(&mut it)[0].log_start_offset, 1);
    assert!(consumer.news(&mut it).is_empty());

    it.run(wire::Request::PurgeTopic { topic: text("t"), id: None, force: false });
    it.create("t", 1, None);
    it.produce("t", 0, Codec::None, &[1, 2, 3]);
    for error in [E::NotLeaderOrFollower, E::FencedLeaderEpoch, E::FencedLeaderEpoch] {
        assert_eq!(consumer.codes(&mut it), [error.code()]);
    }
}

#[test]
fn idle_partition_shows_a_split() {
    let mut it = with_busy_topic(Fixture::with(|_| {}));
    it.run(wire::Request::CreateTopic { topic: text("t"), keyspace_bits: 16 });
    let mut consumer = Consumer::open(&mut it, "consumer", &[BUSY, ("t", 0, 0)]);
    it.run(wire::Request::SplitRange { topic: text("t"), range: 0 });
    assert_eq!(consumer.codes(&mut it), [E::NotLeaderOrFollower.code()]);
    assert_eq!(consumer.codes(&mut it), [0]);
    assert!(consumer.news(&mut it).is_empty());
}

#[test]
fn idle_partitions_show_a_revocation() {
    let mut it = with_busy_topic(Fixture::new(2));
    let acl = |topic| Acl { username: text("nobody"), operation: text("consume"), pattern: text(topic) };
    it.run(wire::Request::GrantAcl(acl("busy")));
    it.run(wire::Request::GrantAcl(acl("t")));
    let all = [BUSY, ("t", 0, 0), ("t", 1, 0)];
    let mut parked = Consumer::open(&mut it, "nobody", &all);
    let mut later = Consumer::open(&mut it, "nobody", &all);
    let request = parked.in_session(fetch(&[]).with_min_bytes(1000));
    let ticket = it.broker.send(parked.connection, 12, request);
    it.run(wire::Request::RevokeAcl(acl("t")));
    let denied = E::TopicAuthorizationFailed.code();
    assert_eq!(each(&it.broker.try_receive(&ticket).unwrap(), |data| data.error_code), [0, denied, denied]);
    for code in [E::NotLeaderOrFollower.code(), denied, denied] {
        assert_eq!(later.codes(&mut it), [code; 2]);
    }
}

#[test]
fn idle_partition_is_sent_to_its_leader() {
    let mut it = with_busy_topic(Fixture::new(2));
    it.broker.edit = crate::kafka::testing::led_elsewhere;
    let mut consumer = Consumer::open(&mut it, "consumer", &[BUSY, ("t", 0, 0), ("t", 1, 0)]);
    it.broker.advance(Duration::from_secs(2));
    assert!(consumer.news(&mut it).is_empty());
    it.broker.advance(Duration::from_secs(10));
    assert_eq!(consumer.codes(&mut it), [E::NotLeaderOrFollower.code()]);
}

#[test]
fn refused_fetch_fails_the_idle_partitions_too() {
    let mut it = with_busy_topic(Fixture::new(1));
    let mut consumer = Consumer::open(&mut it, "consumer", &[BUSY, ("t", 0, 0)]);
    it.broker.failure = Some(wire::Reason::Unavailable);
    assert_eq!(consumer.codes(&mut it), [E::NotLeaderOrFollower.code()]);
    it.broker.failure = None;
    assert_eq!(consumer.codes(&mut it), [0]);
}

#[test]
fn session_follows_its_user_to_a_new_connection_and_is_hidden_from_others() {
    let mut it = with_busy_topic(Fixture::with(|_| {}));
    let mut consumer = Consumer::open(&mut it, "consumer", &[BUSY, ("t", 0, 0)]);
    let mut thief = Consumer { connection: it.admin, ..consumer };
    assert_eq!(thief.error(&mut it), Some(E::FetchSessionIdNotFound));
    let close = fetch(&[]).with_session_id(consumer.id);
    it.broker.call(it.admin, 12, close.clone());

    it.broker.disconnect(consumer.connection);
    consumer.connection = it.broker.connect("consumer");
    assert_eq!(consumer.codes(&mut it), [E::UnknownTopicOrPartition.code()]);
    it.create("t", 1, None);
    assert_eq!(consumer.codes(&mut it), [0]);

    it.broker.call(consumer.connection, 12, close);
    assert_eq!(consumer.error(&mut it), Some(E::FetchSessionIdNotFound));
    let stats = it.broker.node.gauges().fetch_sessions;
    assert_eq!((stats.count, stats.memory.used), (0, 0));
}

#[test]
fn client_that_has_missed_a_response_cannot_continue() {
    let mut it = Fixture::new(1);
    let mut consumer = Consumer::open(&mut it, "consumer", &[("t", 0, 0)]);
    assert_eq!(consumer.error(&mut it), None);
    for epoch in [0, 2, -3] {
        let mut confused = Consumer { epoch, ..consumer };
        assert_eq!(confused.error(&mut it), Some(E::InvalidFetchSessionEpoch));
    }
    let request = consumer.in_session(fetch(&[]));
    let by_id = it.broker.call(consumer.connection, 13, request.clone());
    assert_eq!(by_id.error_code, E::FetchSessionTopicIdError.code());

    let ticket = it.broker.send(consumer.connection, 12, request);
    assert!(it.broker.try_receive(&ticket).is_none(), "the errors have left the session intact");
    it.broker.disconnect(consumer.connection);
    consumer.connection = it.broker.connect("consumer");
    assert_eq!(consumer.error(&mut it), Some(E::InvalidFetchSessionEpoch));
}

#[test]
fn full_table_evicts_only_unused_sessions() {
    let mut it = with_busy_topic(Fixture::with(|_| {}));
    set_slots(&mut it, "2");
    let open = |it: &mut Fixture| Consumer::open(it, "consumer", &[BUSY]);
    let mut active = open(&mut it);
    let closed = open(&mut it);
    assert_eq!(open(&mut it).id, 0);
    it.broker.disconnect(closed.connection);
    let mut unused = open(&mut it);
    assert_ne!(unused.id, 0);

    it.broker.advance(Duration::from_secs(120));
    assert_eq!(active.error(&mut it), None);
    assert_ne!(open(&mut it).id, 0);
    assert_eq!(unused.error(&mut it), Some(E::FetchSessionIdNotFound));

    set_slots(&mut it, "0");
    assert_eq!(active.error(&mut it), None, "a fetch in progress keeps its session");
    assert_eq!(active.error(&mut it), Some(E::FetchSessionIdNotFound));
    let stats = it.broker.node.gauges().fetch_sessions;
    assert_eq!((stats.count, stats.memory.used, stats.evicted, stats.declined), (0, 0, 4, 1));
}

#[test]
fn user_stays_within_a_share_of_the_memory() {
    let mut it = Fixture::with(|config| config.budget.fetch_session_bytes = 40_000);
    it.create("t", 100, None);
    let mut greedy = Consumer::open(&mut it, "consumer", &first_partitions(50));
    assert_ne!(greedy.id, 0);
    let used = it.broker.node.gauges().fetch_sessions.memory.used;
    assert_eq!(Consumer::open(&mut it, "consumer", &first_partitions(25)).id, 0);
    assert_eq!(it.broker.node.gauges().fetch_sessions.memory.used, used);
    assert_ne!(Consumer::open(&mut it, "admin", &first_partitions(25)).id, 0);

    let response = greedy.call(&mut it, fetch(&first_partitions(100)));
    assert_eq!(response.error_code, E::FetchSessionIdNotFound.code());
    assert!(it.broker.node.gauges().fetch_sessions.memory.used < used);
}

#[test]
fn session_cannot_outgrow_a_full_fetch() {
    let mut it = Fixture::new(1);
    let all = first_partitions(i32::try_from(kafka::ELEMENTS_MAX).unwrap() + 1);
    let mut consumer = Consumer::open(&mut it, "consumer", &all[..10]);
    assert_eq!(consumer.error(&mut it), None);
    let response = consumer.call(&mut it, fetch(&all[10..]));
    assert_eq!(response.error_code, E::FetchSessionIdNotFound.code());
}
