//! The node's side of Kafka reads: lost records, memory, summaries, and how a deletion affects native readers.

use super::corruption::broker_with_sealed_segment;
use super::*;
use crate::api::kafka::Exchange;
use crate::api::kafka::fetch::{self as api, Error, PartitionFetch, Target};

/// A first fetch of partition 0 of `t`.
pub(super) fn at(broker: &TestBroker, offset: u64) -> PartitionFetch {
    let topic = broker.root_range().topic;
    PartitionFetch {
        topic,
        partition: 0,
        offset,
        until: u64::MAX,
        bytes_max: 1 << 20,
        span: None,
        continues: false,
        turn: 0,
    }
}

pub(super) fn kafka_fetch(partitions: &[PartitionFetch], wait_ms: u64) -> api::Request {
    let partitions = partitions.to_vec();
    let wait = Duration::from_millis(wait_ms);
    api::Request::Fetch(api::Fetch {
        partitions,
        idle: api::Idle::default(),
        wait,
        bytes_min: 1,
        bytes_max: usize::MAX,
        accepts_zstd: true,
        is_committed: false,
        is_metered: true,
        stops_at_corruption: false,
    })
}

pub(super) fn as_fetched(reply: Reply) -> api::Fetched {
    let Some(api::Reply::Fetched(fetched)) = api::Request::reply(reply) else { panic!("no fetch reply") };
    fetched
}

/// The fetch that follows `request` and its `reply`, which must have left the first partition idle.
pub(super) fn with_first_idle(request: api::Request, reply: Reply) -> api::Request {
    let api::Request::Fetch(mut next) = request else { panic!("no fetch") };
    let fetched = as_fetched(reply);
    let data = fetched.partitions[0].as_ref().unwrap();
    let asked = PartitionFetch { span: Some(data.span), continues: true, ..next.partitions.remove(0) };
    let partitions = [((data.idle_in.unwrap(), asked.partition), asked)].into();
    let topic = api::IdleTopic { id: asked.topic, partitions, keys: None };
    next.idle = api::Idle { topics: vec![topic.into()], last_change: fetched.last_change };
    api::Request::Fetch(next)
}

pub(super) fn list(target: Target) -> api::Request {
    api::Request::ListOffsets {
        topic: types::TopicName::new(b"t").unwrap(),
        partitions: vec![(0, target)],
        is_committed: false,
    }
}

/// Each partition's number of records, next offset and high watermark.
pub(super) fn results(reply: Reply) -> Vec<Result<(u32, u64, u64), Error>> {
    let fetched = as_fetched(reply);
    let row = |it: api::PartitionData| (it.frames.serve(true).unwrap().count, it.next, it.bounds.end);
    fetched.partitions.into_iter().map(|result| result.map(row)).collect()
}

impl TestBroker {
    fn fetch_partition(&mut self, offset: u64) -> Result<(u32, u64, u64), Error> {
        results(self.call(kafka_fetch(&[at(self, offset)], 0)))[0]
    }

    fn first_segment(&self) -> &metadata::vnode::Segment {
        let range = self.root_range();
        self.node.ctx.meta.state_for(range.topic).segments_of(range).next().unwrap().1
    }
}

#[test]
fn lost_records_stop_a_consumer_until_their_loss_is_accepted() {
    let mut broker = broker_with_sealed_segment();
    broker.corrupt_batch(2, 80);
    let results =
        [0, 4, 4].map(|offset| broker.fetch_partition(offset).map(|(count, next, _)| (count, next)));
    assert_eq!(results, [Ok((4, 4)), Err(Error::Lost), Err(Error::Lost)]);
    assert_eq!(broker.log_events.iter().filter(|it| format!("{it:?}").contains("accept-loss")).count(), 1);
    assert_eq!(broker.skipped_offsets(), []);
    let intact = types::LostOffsets::new(types::RangeSeq(0), types::Offset(4)..types::Offset(7));
    let too_much = wire::Request::AcceptGaps { topic: name("t"), gaps: vec![intact] };
    assert_eq!(broker.call(too_much), failed(Reason::NoSuchLoss));
    assert_eq!(accept_gaps(|request| broker.call(request)), 1);
    assert_eq!((broker.fetch_partition(4), broker.skipped_offsets()), (Ok((5, 11, 11)), vec![(4, 6)]));

    let withdraw = wire::Request::AcceptLoss { topic: name("t"), loss: types::AcceptedLoss::Nothing };
    assert_eq!(broker.call(withdraw), Reply::DONE);
    assert_eq!(broker.fetch_partition(4), Err(Error::Lost));
}

pub(super) fn open_gaps(reply: Reply) -> Vec<types::OpenGap> {
    let Reply::Ok(wire::Payload::Gaps(gaps)) = reply else { panic!("{reply:?}") };
    gaps
}

/// Does what `malachi topic accept-loss t` does, and returns the number of gaps.
pub(super) fn accept_gaps(mut call: impl FnMut(wire::Request) -> Reply) -> usize {
    let open = open_gaps(call(wire::Request::ListGaps { topic: name("t") }));
    let gaps = open.iter().map(|gap| gap.lost).collect();
    assert_eq!(call(wire::Request::AcceptGaps { topic: name("t"), gaps }), Reply::DONE);
    open.len()
}

#[test]
fn each_user_that_skips_lost_records_is_logged_once() {
    use crate::api::maintenance_config::LogEvent::Skipped;
    let mut broker = broker_with_sealed_segment();
    broker.corrupt_batch(2, 80);
    assert_eq!(broker.fetch_partition(4), Err(Error::Lost));
    accept_gaps(|request| broker.call(request));
    let users = [true, false].map(|admin| Permissions { admin, produce: false, consume: true });
    for user in users.into_iter().chain(users) {
        let request = kafka_fetch(&[at(&broker, 4)], 0);
        assert_eq!(results(broker.call_as(user, request.into())), [Ok((5, 11, 11))]);
    }
    let logged = broker.log_events.iter().filter_map(|event| match event {
        LogEvent::Maintenance(Skipped { user, suppressed: Some(_), .. }) => user.clone(),
        _ => None,
    });
    assert_eq!(Vec::from_iter(logged), users.map(user_with));
}

#[test]
fn search_summarizes_only_a_segment_that_it_has_read_completely() {
    for is_intact in [true, false] {
        let mut broker = broker_with_sealed_segment();
        if !is_intact {
            broker.corrupt_batch(2, 80);
            let stopped = api::Reply::Offsets { results: vec![Err(Error::Lost)], leader_epoch: 0 };
            assert_eq!(broker.call(list(Target::Time(1 << 60))), stopped.into());
            accept_gaps(|request| broker.call(request));
        }
        assert_eq!(broker.first_segment().summary(), None);
        assert_eq!(
            broker.call(list(Target::Time(1 << 60))),
            api::Reply::Offsets { results: vec![Ok(None)], leader_epoch: 0 }.into()
        );
        assert_eq!(broker.first_segment().summary().is_some(), is_intact);
    }
}

#[test]
fn scans_run_as_short_tasks_and_are_not_repeated() {
    let mut broker = TestBroker::with_topic();
    (0..10).for_each(|_| _ = broker.call(produce("t", &[&"x".repeat(500_000)])));
    let search = |at| list(Target::Time(at));
    let nothing = Reply::from(api::Reply::Offsets { results: vec![Ok(None)], leader_epoch: 0 });
    broker.holds_tasks = true;
    let ids = [1, 2].map(|at| broker.send(search(at)));
    // Each batch takes a task.
    for _ in 0..10 {
        assert_eq!(ids.map(|id| broker.reply(id)), [None, None]);
        broker.run_held_tasks();
    }
    assert_eq!(ids.map(|id| broker.reply(id)), [Some(nothing.clone()), Some(nothing.clone())]);
    assert_eq!(broker.call(search(3)), nothing, "it needs no task");
    broker.holds_tasks = false;
    let Some(api::Reply::Offsets { results: found, .. }) =
        api::Request::reply(broker.call(list(Target::Time(0))))
    else {
        panic!()
    };
    assert_eq!(found[0].unwrap().map(|it| it.offset), Some(0));
}

fn delete_below(broker: &mut TestBroker, offset: u64) {
    let topic = types::TopicName::new(b"t").unwrap();
    broker.call(api::Request::DeleteRecords { topic, partitions: vec![(0, Some(offset))] });
}

#[test]
fn only_a_replay_passes_expired_records() {
    let mut broker = TestBroker::with_topic();
    let write = |broker: &mut TestBroker| (0..4).for_each(|_| _ = broker.call(produce("t", &["k"])));
    write(&mut broker);
    let topic = types::TopicName::new(b"t").unwrap();
    broker.call(api::Request::BeginReplay { topic, partitions: vec![(0, 1)] });
    write(&mut broker);
    delete_below(&mut broker, 6);
    let passed = Ok((2, 8, 8));
    let refused = Err(Error::OutOfRange);
    assert_eq!(
        [0, 1, 3, 4, 9].map(|it| broker.fetch_partition(it)),
        [refused, passed, passed, refused, refused]
    );
    assert!(broker.log_events.iter().any(|it| format!("{it:?}").contains("offsets: 5, lost: 0")));
}

fn found_at(offset: Option<u64>) -> Reply {
    api::Reply::Offsets {
        results: vec![Ok(offset.map(|offset| api::Listed { offset, timestamp: Some(0) }))],
        leader_epoch: 0,
    }
    .into()
}

#[test]
fn search_that_is_always_interrupted_finishes() {
    let mut broker = TestBroker::with_topic();
    (0..6).for_each(|_| _ = broker.call(produce("t", &[&"x".repeat(500_000)])));
    // A segment that has lost its first record gets no summary.
    delete_below(&mut broker, 1);
    for (target, offset) in [(Target::Time(1), None), (Target::MaxTimestamp, Some(1))] {
        let answered = (0..20).find_map(|attempt| {
            broker.advance(Duration::from_millis(100));
            broker.call(produce("t", &["more"]));
            broker.holds_tasks = true;
            let id = broker.send(list(target));
            broker.run_held_tasks();
            broker.run_held_tasks();
            let reply = broker.reply(id);
            broker.step(Event::Disconnected(id.connection));
            let used = broker.node.gauges().reads.replies.used;
            assert_eq!(used > 0, reply.is_none(), "a task is paid for although its client has gone");
            broker.holds_tasks = false;
            broker.run_held_tasks();
            assert_eq!(broker.node.gauges().reads.replies.used, 0);
            reply.map(|reply| (attempt > 0, reply))
        });
        assert_eq!(answered, Some((true, found_at(offset))));
    }
}

#[test]
fn repeated_search_sees_appends_and_deletions() {
    let mut broker = TestBroker::with_topic();
    let expect = |broker: &mut TestBroker, offset| {
        for target in [Target::Time(0), Target::MaxTimestamp] {
            assert_eq!(broker.call(list(target)), found_at(offset));
        }
    };
    expect(&mut broker, None);
    for _ in 0..2 {
        broker.call(produce("t", &["a", "b"]));
        expect(&mut broker, Some(0));
    }
    delete_below(&mut broker, 1);
    expect(&mut broker, Some(1));
}

#[test]
fn native_readers_and_retention_obey_a_deletion() {
    let mut broker = broker_with_sealed_segment();
    let cursor = Some(broker.fetch_page(Fetch { max: 1, ..fetch("t") }).cursor);
    for (below, left, first_stored) in [(7, 4, 0), (10, 1, 10)] {
        let topic = types::TopicName::new(b"t").unwrap();
        broker.call(api::Request::DeleteRecords { topic, partitions: vec![(0, Some(below))] });
        for (cursor, expired) in [(None, 0), (cursor.clone(), below - 1)] {
            let request = Fetch { cursor, format: crate::FetchFormat::Compressed, ..fetch("t") };
            let Reply::Fetched(fetched) = broker.call(Request::Fetch(request)) else { panic!() };
            assert_eq!((fetched.count, fetched.notices.expired), (left, expired));
        }
        let Node { ctx, writer, reader, .. } = &broker.node;
        assert_eq!(reader.bounds(ctx, writer, broker.root_range()).start.0, below, "lag counts from here");
        broker.advance(2 * broker.config.retention.interval);
        assert_eq!(broker.first_segment().start.0, first_stored);
    }
}

#[test]
fn unread_replies_stay_within_the_share_of_their_user() {
    let mut broker = TestBroker::with(|config| config.budget.reply_bytes = 8 << 20);
    broker.call(create("t"));
    broker.call(produce("t", &[&"x".repeat(500_000)]));
    (0..10).for_each(|_| _ = broker.send(kafka_fetch(&[at(&broker, 0); 8], 10_000)));
    let mut served = 0;
    while served < 10 {
        broker.advance(Duration::from_millis(50));
        let used = broker.node.gauges().reads.replies.used;
        assert!((1_000_000..5 << 20).contains(&used), "{used}");
        for (_, reply) in broker.replies.drain(..) {
            let results = results(reply);
            assert!(results.contains(&Ok((1, 1, 1))) && results.iter().all(Result::is_ok), "{results:?}");
            served += 1;
        }
    }
    assert_eq!(broker.node.gauges().reads.replies.used, 0);
}

#[test]
fn primary_summarizes_only_a_segment_of_kafka_batches() {
    use ::kafka::batch::{self, Codec};
    for is_mixed in [false, true] {
        let mut broker = TestBroker::with(|config| config.segment_bytes = 1000);
        broker.call(create("t"));
        let newest = broker.wall.0 + 40;
        for timestamp in [newest, 5] {
            let record = batch::Record::new(timestamp as i64, None, Some(&[0; 500]));
            let valid = batch::validate(&::kafka::client::batch(&[record], Codec::None, None), 11, 1000);
            let batches = vec![(0, crate::payload::KafkaBatch::new(valid.unwrap()))];
            let topic = types::TopicName::new(b"t").unwrap();
            broker.call(crate::api::kafka::produce::Request::Append { topic, batches });
            if is_mixed {
                broker.call(produce("t", &["native"]));
            }
        }
        let segment = broker.first_segment();
        let summary = metadata::vnode::Summary { timestamp_max: newest, lead_ms_max: 40 };
        assert_eq!((segment.is_active(), segment.summary()), (false, (!is_mixed).then_some(summary)));
    }
}
