//! `StreamConsumer` and `Producer` against a real broker.

use client::{
    Batch, Client, CommitMode, Error, Event, Payload, ProduceBatch, ProduceIdempotent, Reason, Records,
    Request, Start, StreamConsumer, StreamConsumerBuilder,
};
use futures_util::{FutureExt, TryStreamExt};
use types::{ProducerEpoch, ProducerId, ProducerSequence, WallTime};

use super::{SESSION_TIMEOUT, Topic};
use crate::process::relay::{Direction, Relay};
use crate::process::{DEADLINE, Fixture, wait_for};

impl Topic {
    #[track_caller]
    pub(super) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let _context = self.runtime.enter();
        self.runtime.block_on(tokio::time::timeout(2 * DEADLINE, future)).unwrap()
    }

    pub(super) fn member(&self) -> StreamConsumerBuilder {
        self.client.stream_consumer("t").group("g")
    }

    /// A consumer without a group, and a member.
    fn both_kinds(&self, client: &Client) -> [StreamConsumer; 2] {
        let builder = client.stream_consumer("t");
        [builder.clone(), builder.group("g")].map(|builder| self.run(builder.open()).unwrap())
    }

    /// Skips events up to one of this kind, or up to the error.
    #[track_caller]
    pub(super) fn until(&self, consumer: &mut StreamConsumer, kind: &str) -> Result<Event, Error> {
        loop {
            let event = self.run(consumer.next()).unwrap()?;
            if event.kind() == kind {
                return Ok(event);
            }
        }
    }

    #[track_caller]
    fn records(&self, consumer: &mut StreamConsumer) -> Records {
        let Event::Records(records) = self.until(consumer, "records").unwrap() else { unreachable!() };
        records
    }

    #[track_caller]
    pub(super) fn read_to_end(&self, builder: StreamConsumerBuilder) -> Vec<u32> {
        let mut consumer = self.run(builder.follow(false).open()).unwrap();
        let events: Vec<Event> = self.run((&mut consumer).try_collect()).unwrap();
        self.run(consumer.close()).unwrap();
        events.iter().flat_map(numbers).collect()
    }

    fn recreate(&self) {
        self.run(self.client.delete_topic("t")).unwrap();
        self.run(self.client.create_topic("t", 0)).unwrap();
    }
}

fn numbers(event: &Event) -> Vec<u32> {
    let Event::Records(records) = event else { return Vec::new() };
    records.iter().map(|record| str::from_utf8(&record.value).unwrap().parse().unwrap()).collect()
}

#[test]
fn a_group_resumes_after_exactly_what_was_processed() {
    let fixture = Fixture::new().with(SESSION_TIMEOUT, "1h");
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    topic.produce(0..5);
    assert!(topic.read_to_end(topic.member().start(Start::End)).is_empty());
    topic.produce(5..1000);
    assert_eq!(topic.read_to_end(topic.member().start(Start::End).limit(345)), Vec::from_iter(5..350));

    for mode in [CommitMode::Auto, CommitMode::Manual] {
        let mut consumer = topic.run(topic.member().max(1).commit_mode(mode).open()).unwrap();
        let [first, _, _] = [(); 3].map(|()| topic.records(&mut consumer));
        topic.run(consumer.commit_through(&first)).unwrap();
        topic.run(consumer.close()).unwrap();
    }
    assert_eq!(topic.read_to_end(topic.member()), Vec::from_iter(350 + 2 + 1..1000));

    let dropped = topic.run(topic.member().open()).unwrap();
    topic.wait_for_members(&[1]);
    drop(dropped);
    topic.wait_for_members(&[]);
}

#[test]
fn cancelled_calls_and_a_join_neither_lose_nor_repeat_records() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 4);
    topic.produce(0..2000);
    let mut first = topic.run(topic.member().max(30).open()).unwrap();
    let mut seen = numbers(&topic.until(&mut first, "records").unwrap());
    let mut members = [first, topic.run(topic.member().open()).unwrap()];
    topic.wait_for_members(&[2, 2]);
    wait_for("all records", || {
        for member in &mut members {
            while let Some(event) = member.next().now_or_never() {
                seen.extend(numbers(&event.unwrap().unwrap()));
            }
        }
        seen.len() >= 2000
    });
    seen.sort_unstable();
    assert_eq!(seen, Vec::from_iter(0..2000));
}

#[test]
fn readers_are_told_of_a_deleted_missing_or_forbidden_topic() {
    let fixture = Fixture::new();
    let mut broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    broker.allow_log("denied");
    let client = topic.run(Client::connect(&fixture.address(), "consumer", "consumer123")).unwrap();
    let open_until = |kind| {
        topic
            .both_kinds(&client)
            .map(|mut consumer| topic.until(&mut consumer, kind).map(|_| consumer).unwrap())
    };
    let consumers = open_until("caught_up");
    topic.run(topic.client.delete_topic("t")).unwrap();
    for mut consumer in consumers {
        assert!(matches!(topic.until(&mut consumer, "records"), Err(Error::TopicDeleted)));
        assert!(topic.run(consumer.next()).is_none());
    }

    let mut consumers = open_until("waiting_for_topic");
    topic.run(topic.client.create_topic("t", 0)).unwrap();
    topic.produce(0..1);
    consumers.iter_mut().for_each(|consumer| assert_eq!(topic.records(consumer).len(), 1));
    topic.run(topic.client.set_permissions("consumer", &[])).unwrap();
    for mut consumer in consumers {
        assert_eq!(
            topic.until(&mut consumer, "records").unwrap_err().reason(),
            Some(Reason::PermissionDenied)
        );
    }
}

#[test]
fn readers_notice_a_topic_that_was_recreated_while_they_were_cut_off() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    let relay = topic.run(Relay::start(fixture.address()));
    let client =
        topic.run(Client::connect(&format!("127.0.0.1:{}", relay.port), "admin", "admin123")).unwrap();
    let mut consumers = topic.both_kinds(&client);
    consumers.iter_mut().for_each(|consumer| drop(topic.until(consumer, "caught_up").unwrap()));
    relay.set_cut(Direction::ToClient, true);
    consumers.iter_mut().for_each(|consumer| drop(topic.until(consumer, "reconnecting").unwrap()));
    topic.recreate();
    topic.produce(0..1);
    relay.set_cut(Direction::ToClient, false);
    for mut consumer in consumers {
        assert!(matches!(topic.until(&mut consumer, "records"), Err(Error::TopicDeleted)));
    }
}

#[test]
fn sequence_numbers_do_not_carry_over_to_a_recreated_topic() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    let batch = |number: u32| {
        let mut batch = Batch::default();
        batch.push_parts(Some(b"key"), number.to_string().as_bytes(), 0);
        batch
    };
    let issued = topic.run(topic.client.call(Request::NewProducer { topic: Some("t".into()) })).unwrap();
    let Payload::Producer { id, now_ms, .. } = issued else { panic!("{issued:?}") };
    let sequence = ProducerSequence {
        after: None,
        producer: ProducerId(id),
        epoch: ProducerEpoch(0),
        first: 0,
        resolved_below: 0,
        first_sent_at: WallTime(now_ms),
        is_retry: false,
    };
    let first = ProduceBatch::from_produce(batch(0).into_produce(Some("t".into())));
    let request = Request::ProduceIdempotent(ProduceIdempotent {
        sequence,
        routing: client::Routing::Count(1),
        batch: first,
    });
    let mut producer = topic.client.producer("t", 4);
    for _ in 0..2 {
        // Only the second of these is a duplicate, in each topic.
        topic.run(topic.client.call(request.clone())).unwrap();
        topic.run(topic.client.call(request.clone())).unwrap();
        (1..10).for_each(|number| topic.run(producer.send(batch(number))).unwrap());
        topic.run(producer.flush()).unwrap();
        assert_eq!(topic.read_to_end(topic.client.stream_consumer("t")), Vec::from_iter(0..10));
        topic.recreate();
    }
}

#[test]
fn a_pattern_skips_nothing_of_the_topics_that_are_created_later() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    let mut options = client::Options::new(fixture.address(), "consumer", "consumer123");
    options.discovery_interval = std::time::Duration::from_millis(20);
    let builder = topic.run(Client::connect_with(options)).unwrap().stream_consumer("t*").start(Start::End);
    let create = |name: &str, value: &str| {
        let mut batch = Batch::default();
        batch.push_parts(None, value.as_bytes(), 0);
        topic.run(topic.client.create_topic(name, 0)).unwrap();
        topic.run(topic.client.produce_batch(name, batch)).unwrap();
    };
    let expect = |consumers: &mut [StreamConsumer], name: &str, number: u32| {
        for consumer in consumers {
            let event = topic.until(consumer, "records").unwrap();
            assert_eq!((consumer.topic(), numbers(&event)), (name, vec![number]));
        }
    };
    topic.produce(0..1);
    let member = builder.clone().group("g").commit_mode(CommitMode::Manual);
    assert!(matches!(topic.run(member.clone().open()), Err(Error::InvalidUsage(_))));
    assert!(topic.read_to_end(topic.member().start(Start::End)).is_empty());
    let member = member.start(Start::Beginning);
    let mut consumers = [builder, member.clone()].map(|builder| topic.run(builder.open()).unwrap());
    create("other", "1");
    create("t2", "2");
    expect(&mut consumers, "t2", 2);
    topic.run(topic.client.delete_topic("t2")).unwrap();
    create("t2", "3");
    consumers.iter_mut().for_each(|consumer| drop(topic.until(consumer, "topic_deleted").unwrap()));
    expect(&mut consumers, "t2", 3);
    topic.produce(4..5);
    expect(&mut consumers, "t", 4);
    topic.run(consumers[1].commit()).unwrap();
    consumers.into_iter().for_each(|consumer| topic.run(consumer.close()).unwrap());

    create("t3", "5");
    assert_eq!(topic.read_to_end(member.start(Start::Time(1 << 60))), [5]);
}

#[test]
fn a_slow_member_hands_over_after_its_current_record() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 4);
    topic.produce(0..5000);
    let take_one = |member: &mut StreamConsumer| loop {
        if let [number] = numbers(&topic.run(member.next_up_to(1)).unwrap().unwrap())[..] {
            break number;
        }
    };
    let open = |group: &'static str, name: &'static str, mode| {
        topic.run(topic.member().group(group).member(name).commit_mode(mode).open()).unwrap()
    };
    // Ranges that the first member has not read from move at once, so it must hold a record of one that moves.
    let mut probe = open("probe", "a", CommitMode::Auto);
    take_one(&mut probe);
    topic.run(probe.commit()).unwrap();
    let moving = take_one(&mut open("probe", "b", CommitMode::Auto));
    topic.run(probe.close()).unwrap();
    for (group, mode) in [("g", CommitMode::Auto), ("h", CommitMode::Manual)] {
        let mut first = open(group, "a", mode);
        let mut seen = Vec::new();
        while seen.last() != Some(&moving) {
            seen.push(take_one(&mut first));
        }
        let mut second = open(group, "b", mode);
        let event = topic.run(second.next()).unwrap().unwrap();
        assert!(matches!(event, Event::WaitingForHandOver), "a record is in progress: {event}");
        if mode == CommitMode::Manual {
            topic.run(first.commit()).unwrap();
        }
        seen.extend([take_one(&mut first), take_one(&mut second)]);
        wait_for("all records", || {
            for member in [&mut first, &mut second] {
                while let Some(event) = member.next().now_or_never() {
                    seen.extend(numbers(&event.unwrap().unwrap()));
                }
            }
            seen.len() >= 5000
        });
        seen.sort_unstable();
        assert_eq!(seen, Vec::from_iter(0..5000));
    }
}

#[test]
fn only_a_member_that_finishes_no_record_is_evicted() {
    let fixture = Fixture::new();
    let mut broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    broker.allow_log("member=\"blocked\"");
    topic.produce(0..1000);
    let timeout = std::time::Duration::from_secs(4);
    let open = |topics: &str, name: &'static str, mode| {
        let builder = topic.client.stream_consumer(topics).group(name).member(name).commit_mode(mode);
        topic.run(builder.processing_timeout(timeout).open()).unwrap()
    };
    topic.run(topic.client.create_topic("empty", 0)).unwrap();
    topic.run(topic.client.create_topic("u", 0)).unwrap();
    let mut batch = Batch::default();
    batch.push_parts(None, b"0", 0);
    topic.run(topic.client.produce_batch("u", batch)).unwrap();
    let _idle = open("empty", "idle", CommitMode::Auto);
    let mut uncommitted = open("t", "uncommitted", CommitMode::Manual);
    // While it works through one topic's records, the other topic's wait.
    let mut slow = open("t,u", "slow", CommitMode::Auto);
    let batch = std::iter::repeat_with(|| topic.records(&mut slow)).find(|it| it.topic() == "t").unwrap();
    topic
        .run(topic.client.produce_batch("u", {
            let mut batch = Batch::default();
            batch.push_parts(None, b"1", 0);
            batch
        }))
        .unwrap();

    let mut blocked = open("t", "blocked", CommitMode::Auto);
    let held = topic.records(&mut blocked).len();
    wait_for("the eviction", || {
        assert!(batch.iter().next().is_some());
        drop(uncommitted.next_up_to(1).now_or_never());
        broker.output().contains("processing_timeout")
    });
    assert!(broker.output().contains("member is blocked"));
    let members = |name: &str, group: &str| {
        topic.run(topic.client.describe_group(name, group.as_bytes())).map_or(0, |group| group.members.len())
    };
    let counts = [("empty", "idle"), ("t", "uncommitted"), ("t", "slow"), ("u", "slow"), ("t", "blocked")];
    assert_eq!(counts.map(|(name, group)| members(name, group)), [1, 1, 1, 1, 0]);
    drop((slow, uncommitted));
    assert!(matches!(topic.until(&mut blocked, "evicted"), Ok(Event::Evicted(Reason::ProcessingTimeout))));
    let again = topic.until(&mut blocked, "records").unwrap();
    assert_eq!(numbers(&again), Vec::from_iter(0..held.div_ceil(10) as u32), "a smaller batch may succeed");
}
