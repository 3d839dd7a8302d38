//! Kafka batches keep their order and their offsets through marks, forwarding, growth and failovers.

use ::kafka::batch::{self, Codec, NATIVE_BYTES_MAX};
use peer::Message;
use types::settings::{LOCAL_RETENTION_MS, REMOTE_STORAGE, TIMESTAMP_AFTER_MS};

use super::write_order::with_primary;
use super::*;
use crate::api::kafka::Exchange;
use crate::api::kafka::produce::{self as api, Error};
use crate::payload::KafkaBatch;
use crate::tests::ranges::low_and_high_keys;

const NO_LIMIT: &str = "9223372036854775807";

/// A batch of producer 0 if `first` is set. Each record has its value as its key.
pub(super) fn batch_of(first: Option<i32>, values: &[&str]) -> KafkaBatch {
    batch_at(0, first, values)
}

fn batch_at(timestamp: u64, first: Option<i32>, values: &[&str]) -> KafkaBatch {
    let fields = values.iter().map(|value| Some(value.as_bytes()));
    let records: Vec<_> =
        fields.map(|field| batch::Record::new(timestamp.cast_signed(), field, field)).collect();
    let producer = first.map(|base_sequence| batch::Producer { id: 0, epoch: 0, base_sequence });
    let sent = ::kafka::client::batch(&records, Codec::None, producer);
    KafkaBatch::new(batch::validate(&sent, 11, NATIVE_BYTES_MAX).unwrap())
}

pub(super) fn to(partition: u32, batch: KafkaBatch) -> Request {
    api::Request::Append { topic: types::TopicName::new(b"t").unwrap(), batches: vec![(partition, batch)] }
        .into()
}

pub(super) fn numbered(first: i32, values: &[&str]) -> Request {
    to(0, batch_of(Some(first), values))
}

#[track_caller]
pub(super) fn offset(reply: Reply) -> Result<u64, Error> {
    let Some(api::Reply::Appended(results)) = api::Request::reply(reply.clone()) else { panic!("{reply:?}") };
    results[0].map(|stored| stored.base)
}

fn values(cluster: &mut Cluster, node: usize) -> Vec<String> {
    let Reply::Fetched(fetched) = cluster.call(node, Request::Fetch(fetch("t"))) else { panic!("no page") };
    Page::decode(fetched).values
}

#[test]
fn pipelined_batches_keep_their_order_through_a_mark_and_forwarding() {
    let (mut cluster, primary) = with_primary();
    let node = (primary + 1) % 3;
    let ids = ["a", "b", "c"].map(|value| cluster.nodes[node].send(to(0, batch_of(None, &[value]))));
    assert_eq!(ids.map(|id| offset(cluster.await_reply(node, id))), [1, 2, 3].map(Ok));
    assert_eq!(values(&mut cluster, node), ["first", "a", "b", "c"]);
}

#[test]
fn batch_that_arrives_with_the_mark_does_not_overtake_a_held_one() {
    let mut broker = TestBroker::with_topic();
    let held = broker.send(to(0, batch_of(None, &["a"])));
    // Apply the mark without the flush that releases the held batch.
    while let Some(completion) = broker.raft.run_one() {
        let mut actions = Actions::new();
        broker.node.step(broker.now, Event::Disk(Volume::Raft, completion), &mut actions);
        broker.perform(actions);
    }
    let topic = broker.root_range().topic;
    assert!(broker.node.ctx.meta.resolve(topic).unwrap().is_fixed());
    assert_eq!(offset(broker.call(to(0, batch_of(None, &["b"])))), Ok(1));
    assert_eq!(broker.reply(held).map(offset), Some(Ok(0)));
}

#[test]
fn batch_whose_mark_does_not_arrive_fails_and_is_never_stored() {
    let (mut cluster, _) = with_primary();
    let node = (cluster.leader(FIRST_VNODE).unwrap() + 1) % 3;
    cluster.hold(|_, _, message| matches!(message, Message::Propose { .. }));
    let id = cluster.nodes[node].send(numbered(0, &["a"]));
    cluster.advance(Duration::from_secs(11));
    assert_eq!(cluster.nodes[node].reply(id).map(offset), Some(Err(Error::Transient(Reason::Unavailable))));
    cluster.release();
    assert_eq!(offset(cluster.call(node, to(0, batch_of(None, &["b"])))), Ok(1));
}

#[test]
fn retry_gets_its_original_offset_after_a_failover_and_the_first_growth() {
    let (mut cluster, primary) = with_primary();
    let node = (primary + 1) % 3;
    assert_eq!(offset(cluster.call(node, numbered(0, &["a", "b"]))), Ok(1));
    assert_eq!(offset(cluster.call(node, numbered(3, &["x"]))), Err(Error::WrongSequence));
    cluster.isolate(primary);
    cluster.advance(Duration::from_secs(10));
    assert_eq!(offset(cluster.call(node, numbered(0, &["a", "b"]))), Ok(1));
    assert_eq!(offset(cluster.call(node, numbered(2, &["c"]))), Ok(3));
    let grow =
        wire::Request::AddPartitions { topic: name("t"), total: 2, dry_run: false, assignments: Vec::new() };
    assert_eq!(cluster.call(node, grow), Reply::DONE);
    assert_eq!(offset(cluster.call(node, numbered(2, &["c"]))), Ok(3));
    assert_eq!(offset(cluster.call(node, numbered(3, &["d"]))), Ok(4));
    let added = to(1, batch_of(Some(0), &["e", "f"]));
    assert_eq!(offset(cluster.call(node, added)), Ok(0), "a new partition has sequences of its own");
}

#[test]
fn retry_is_recognized_after_many_batches_through_another_node() {
    for fails_over in [false, true] {
        let (mut cluster, primary) = with_primary();
        let node = (primary + 1) % 3;
        (0..5).for_each(|at| assert!(offset(cluster.call(primary, numbered(at, &["a"]))).is_ok()));
        if fails_over {
            cluster.isolate(primary);
            cluster.advance(Duration::from_secs(10));
        }
        (5..35).for_each(|at| assert!(offset(cluster.call(node, numbered(at, &["b"]))).is_ok()));
        let retries = [0, 4].map(|at| offset(cluster.call(node, numbered(at, &["a"]))));
        assert_eq!(retries, [Ok(1), Ok(5)]);
        assert_eq!(offset(cluster.call(node, numbered(0, &["other"]))), Err(Error::WrongSequence));
    }
}

#[test]
fn late_retry_is_recognized_after_the_codec_has_changed() {
    use types::settings::TopicCompression::{Gzip, Snappy};
    let first = |value: &str, codec| to(0, batch_of(Some(0), &[value]).recompressed(codec).unwrap());
    let (mut cluster, primary) = with_primary();
    let node = (primary + 1) % 3;
    assert_eq!(offset(cluster.call(primary, first("a", Snappy))), Ok(1));
    cluster.isolate(primary);
    cluster.advance(Duration::from_secs(10));
    for sequence in 1..10 {
        assert!(offset(cluster.call(node, numbered(sequence, &["b"]))).is_ok());
    }
    assert_eq!(offset(cluster.call(node, first("a", Gzip { level: 1 }))), Ok(1));
    assert_eq!(offset(cluster.call(node, numbered(0, &["a"]))), Ok(1));
    assert_eq!(offset(cluster.call(node, first("x", Snappy))), Err(Error::WrongSequence));
}

#[test]
fn deposed_primary_does_not_call_the_next_batch_out_of_sequence() {
    let (mut cluster, primary) = with_primary();
    assert_eq!(offset(cluster.call(primary, numbered(0, &["a"]))), Ok(1));
    cluster.isolate(primary);
    // It cannot know whether the others have stored the batch in between.
    let refusal = offset(cluster.call(primary, numbered(2, &["c"])));
    assert_eq!(refusal, Err(Error::Transient(Reason::Unavailable)));
}

#[test]
fn duplicate_is_acknowledged_only_with_its_original() {
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(offset(broker.call(numbered(0, &["a"]))), Ok(0));
    let ids = [(); 2].map(|()| broker.send(numbered(1, &["b"])));
    assert_eq!(ids.map(|id| broker.reply(id)), [None, None]);
    broker.run_to_idle();
    assert_eq!(ids.map(|id| broker.reply(id).map(offset)), [Some(Ok(1)); 2]);
}

#[test]
fn retry_during_recovery_is_not_taken_for_the_next_batch() {
    let large = "x".repeat(150_000);
    // With so uneven sizes, the last chunk takes several reads.
    let requests = [1000, 1001, 1002, 1003].map(|first| numbered(first, &[&large]));
    let mut broker = TestBroker::with_topic_on(OnDisk);
    assert_eq!(offset(broker.call(numbered(0, &["a"; 1000]))), Ok(0));
    requests.iter().for_each(|request| assert!(offset(broker.call(request.clone())).is_ok()));
    broker.restart();
    let mut sent = Vec::new();
    while sent.is_empty() || broker.run_jobs(1) == 0 {
        sent.push(requests.clone().map(|request| broker.send(request)));
    }
    broker.run_to_idle();
    for ids in sent {
        assert_eq!(ids.map(|id| offset(broker.reply(id).unwrap())), [1000, 1001, 1002, 1003].map(Ok));
    }
}

#[test]
fn retry_is_recognized_after_a_long_outage_or_much_other_data() {
    let other = to(0, batch_of(None, &[&"x".repeat(500_000)]));
    let cases = [
        (0, 20, false, 0),
        (3, 20, true, 0),
        (3, 20, true, 60_000),
        (3, 20, true, 1 << 50),
        (70, 1, true, 0),
    ];
    for (megabytes, minutes, restarts, lead_ms) in cases {
        let mut broker = TestBroker::with_topic_on(OnDisk);
        assert_eq!(
            broker.call(crate::tests::policies::alter("t", TIMESTAMP_AFTER_MS, NO_LIMIT)),
            Reply::DONE
        );
        let request = to(0, batch_at(broker.wall.0 + lead_ms, Some(0), &["a"]));
        assert_eq!(offset(broker.call(request.clone())), Ok(0));
        (0..megabytes).for_each(|_| assert!(offset(broker.call(other.clone())).is_ok()));
        broker.advance(Duration::from_secs(60 * minutes));
        if restarts {
            broker.restart();
        }
        assert_eq!(offset(broker.call(request)), Ok(0), "{megabytes} MB, {minutes} min, {lead_ms} ms ahead");
    }
}

/// A restarted node, an hour after it stored the returned batch at offset 4. Only the location has that batch.
fn with_evicted_batch(lead_ms: u64, configure: impl Fn(&mut Config)) -> (Cluster, Request) {
    location::store().objects().clear();
    let mut cluster = Cluster::tiered(InMemory, 1, configure);
    cluster.configure_topic(TIMESTAMP_AFTER_MS, NO_LIMIT);
    let request = to(0, batch_at(cluster.nodes[0].wall.0 + lead_ms, Some(0), &["a"]));
    for at in 0..16 {
        let next = if at == 4 { request.clone() } else { to(0, batch_of(None, &["other"])) };
        assert_eq!(offset(cluster.call(0, next)), Ok(at));
    }
    cluster.restart(0);
    cluster.configure_topic(LOCAL_RETENTION_MS, "0");
    cluster.wait_until("all records are evicted", |it| {
        it.segments(0, "t").iter().all(|(_, row)| row.is_evicted() || row.start.0 == 16)
    });
    cluster.advance(Duration::from_secs(4));
    cluster.nodes[0].wall.0 += 3_600_000;
    (cluster, request)
}

#[test]
fn retry_of_an_evicted_batch_needs_no_location() {
    for (fold_rows, lead_ms) in [(64, 0), (2, 0), (64, 86_400_000), (2, 1 << 50)] {
        let (mut cluster, request) = with_evicted_batch(lead_ms, |config| config.tier.fold_rows = fold_rows);
        let (_, row) = cluster.segments(0, "t").into_iter().rfind(|(_, row)| row.start.0 <= 4).unwrap();
        assert_eq!(row.is_folded(), fold_rows == 2);
        location::refuse(|it| matches!(it, archive::Request::Get { .. }));
        assert_eq!(offset(cluster.call(0, request)), Ok(4));
        assert_eq!(offset(cluster.call(0, numbered(1, &["b"]))), Ok(16));
        location::refuse(|_| false);
    }
}

#[test]
fn retry_is_recognized_by_a_primary_that_has_missed_the_eviction() {
    let prefer = |cluster: &mut Cluster, primary: usize| {
        for broker in &mut cluster.nodes {
            for node in 0..3 {
                let duration = Duration::from_secs(if node == primary { 0 } else { 60 });
                broker.node.ctx.replicas.avoid(broker.node.ctx.rt.now, id(node), duration);
            }
        }
    };
    for barrier_fails in [false, true] {
        location::store().objects().clear();
        let mut cluster = Cluster::tiered(InMemory, 3, |it| {
            it.set("replication.factor", 1);
            it.segment_bytes = 1 << 20;
        });
        [CLUSTER, FIRST_VNODE].into_iter().for_each(|group| races::make_leader(&mut cluster, group, 0));
        cluster.configure_topic(REMOTE_STORAGE, "false");
        let old = 1;
        let stale = 2;
        let retry = numbered(0, &["a"]);
        prefer(&mut cluster, old);
        assert_eq!(offset(cluster.call(old, retry.clone())), Ok(0));
        cluster.restart(old);
        cluster.wait_until("the segment is sealed", |it| !it.segments(stale, "t")[0].1.is_active());
        prefer(&mut cluster, stale);
        cluster.hold(move |from, _, message| from == stale && matches!(message, Message::Replica(_)));
        let request = cluster.nodes[stale].send(retry.clone());
        cluster.wait_until("the new primary reads the segment", |it| !it.held.is_empty());
        let reads = std::mem::take(&mut cluster.held);

        admin_order::lag(&mut cluster, stale);
        cluster.configure_topic(REMOTE_STORAGE, "true");
        cluster.configure_topic(LOCAL_RETENTION_MS, "0");
        let segment = cluster.segments(0, "t")[0].0;
        cluster.wait_until("the replica is deleted", |it| it.extent(old, segment).is_none());
        assert_eq!(cluster.segments(stale, "t")[0].1.remote, None);
        reads.into_iter().for_each(|(from, read)| cluster.route(from, read));
        cluster.deliver_all();
        assert_eq!(cluster.nodes[stale].reply(request), None);
        if barrier_fails {
            assert!(matches!(offset(cluster.await_reply(stale, request)), Err(Error::Transient(_))));
            cluster.release();
            cluster.advance(Duration::from_secs(4));
            assert_eq!(offset(cluster.call(stale, retry)), Ok(0));
        } else {
            cluster.release();
            assert_eq!(offset(cluster.await_reply(stale, request)), Ok(0));
        }
    }
}

#[test]
fn segment_of_tiny_records_stays_within_the_offsets_that_its_loss_reserves() {
    let count = (8 << 20) / types::limits::RECORD_BYTES_MIN;
    let sent =
        ::kafka::client::batch(&vec![batch::Record::new(0, None, Some(b"")); count], Codec::Zstd, None);
    let request = to(0, KafkaBatch::new(batch::validate(&sent, 11, NATIVE_BYTES_MAX).unwrap()));
    let mut broker = TestBroker::with(|config| config.frame_bytes_max = 2 << 20);
    let settings = wire::request::SettingChanges([("max.message.bytes".into(), name("2000000"))].into());
    broker.call(wire::Request::CreateFixedTopic {
        topic: name("t"),
        partitions: 1,
        settings,
        dry_run: false,
        assignments: Vec::new(),
    });
    (0..16).for_each(|index| assert_eq!(offset(broker.call(request.clone())), Ok(index * count as u64)));
    let range = broker.root_range();
    let (_, first) = broker.node.ctx.meta.state_for(range.topic).segments_of(range).next().unwrap();
    assert!(first.end().unwrap().0 <= crate::write::replica_records_max(&broker.config));
}

#[test]
fn repair_copies_kafka_frames() {
    let (mut cluster, primary) = with_primary();
    let absent = (primary + 1) % 3;
    cluster.isolate(absent);
    cluster.advance(Duration::from_secs(10));
    assert_eq!(offset(cluster.call(primary, numbered(0, &["a", "b", "c"]))), Ok(1));
    assert_eq!(cluster.call(primary, wire::Request::SealTopic { topic: name("t") }), Reply::DONE);
    cluster.advance(Duration::from_secs(10));
    cluster.reconnect(absent);
    cluster.wait_until("the replica is repaired", |it| it.is_fully_replicated(primary, "t", 3));
    assert_eq!(cluster.read_all(absent, "t"), ["first", "a", "b", "c"]);
}

#[test]
fn scan_fills_a_window_that_ends_inside_a_kafka_batch() {
    let mut broker = TestBroker::with_topic();
    [numbered(0, &["a", "b"]), numbered(2, &["c", "d"])].into_iter().for_each(|it| _ = broker.call(it));
    let scan = Some(crate::Scan { span: None, until: Some(types::Offset(3)) });
    assert_eq!(broker.fetch_page(Fetch { scan, ..fetch("t") }).values, ["a", "b", "c"]);
}

#[test]
fn native_stream_divides_a_kafka_batch() {
    let mut broker = TestBroker::with_topic();
    assert_eq!(offset(broker.call(numbered(0, &["a", "b", "c"]))), Ok(0));
    let stream = broker.subscribe(Membership { topic: name("t"), group: name("g"), member: None }, 10, 2);
    assert_eq!(broker.take_push().unwrap().values, ["a", "b"]);
    broker.step(Event::Pushed { stream });
    broker.run_to_idle();
    assert_eq!(broker.take_push().unwrap().values, ["c"]);
}

#[test]
fn batch_for_a_retired_range_is_not_repartitioned() {
    let (mut cluster, primary) = with_primary();
    let node = (primary + 1) % 3;
    assert_eq!(offset(cluster.call(node, numbered(0, &["a"]))), Ok(1));
    cluster.hold(|_, _, message| matches!(message, Message::Append(_)));
    let (low, high) = low_and_high_keys();
    let id = cluster.nodes[node].send(numbered(1, &[&low, &high]));
    assert_eq!(cluster.call(primary, wire::Request::MakeElastic { topic: name("t") }), Reply::DONE);
    assert!(matches!(cluster.call(primary, split(0)), Reply::Ok(_)));
    cluster.release();
    assert_eq!(offset(cluster.await_reply(node, id)), Err(Error::Transient(Reason::Unavailable)));
    assert!(matches!(offset(cluster.call(node, numbered(1, &[&low, &high]))), Err(Error::NotWritable(_))));
    assert_eq!(values(&mut cluster, node), ["first", "a"]);
}

#[test]
fn batch_whose_mark_loses_to_a_split_is_refused() {
    let (mut cluster, _) = with_primary();
    let leader = cluster.leader(FIRST_VNODE).unwrap();
    let node = (leader + 1) % 3;
    cluster.hold(|_, _, message| matches!(message, Message::Propose { .. }));
    let id = cluster.nodes[node].send(numbered(0, &["a"]));
    assert!(matches!(cluster.call(leader, split(0)), Reply::Ok(_)));
    cluster.release();
    assert!(matches!(offset(cluster.await_reply(node, id)), Err(Error::NotWritable(_))));
    assert_eq!(values(&mut cluster, node), ["first"]);
}

#[test]
fn restore_stages_a_kafka_frame() {
    use storage::format::batch::{Batch, Flags, Header, Seed};
    use wire::backup::{Request::Stage, Response::End, Write};
    let range = types::RangeId { topic: types::TopicId(7), seq: types::RangeSeq(0) };
    let segment = types::SegmentId { range, seq: types::SegmentSeq(0) };
    let seed = Seed::of(segment);
    let base = types::Offset::ZERO;
    let payload = batch_of(None, &["a"]).stored;
    let blank = Batch::gap(seed, base, 1, payload.len() as u32).header;
    let header =
        Header { flags: Flags::KAFKA, epoch: types::Epoch(1), payload_crc: seed.crc(&payload), ..blank };
    let frames = storage::format::portable::encode(&[Batch { header, payload }], seed);
    let mut broker = TestBroker::with(|config| config.orphans = crate::OrphanPolicy::Known);
    let node = broker.config.node;
    let mut stage = |write| broker.call(wire::Request::Backup(Stage { segment, node, write }));
    assert_eq!(stage(Write::Open { base }), Payload::Backup(End(base)).into());
    assert_eq!(
        stage(Write::Append { source: range.topic, frames }),
        Payload::Backup(End(base.plus(1))).into()
    );
}

#[test]
fn large_batch_is_forwarded_repaired_and_read() {
    let (mut cluster, primary) = with_primary();
    let settings = wire::request::SettingChanges([("max.message.bytes".into(), name("50000000"))].into());
    assert_eq!(cluster.call(primary, wire::Request::AlterTopic { topic: name("t"), settings }), Reply::DONE);
    let absent = (primary + 1) % 3;
    cluster.isolate(absent);
    cluster.advance(Duration::from_secs(10));
    // It is both the key and the value.
    let large = "x".repeat(9 << 20);
    assert_eq!(offset(cluster.call((primary + 2) % 3, numbered(0, &["a", &large, "b"]))), Ok(1));
    assert_eq!(cluster.call(primary, wire::Request::SealTopic { topic: name("t") }), Reply::DONE);
    cluster.advance(Duration::from_secs(10));
    cluster.reconnect(absent);
    cluster.wait_until("the replica is repaired", |it| it.is_fully_replicated(primary, "t", 3));
    let lengths = Vec::from_iter(cluster.read_all(absent, "t").iter().map(String::len));
    assert_eq!(lengths, ["first".len(), 1, large.len(), 1]);
}
