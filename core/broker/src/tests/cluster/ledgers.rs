//! A partition's side of Kafka transactions. The test answers the primary in place of the coordinator.

use ::kafka::batch::{self, Codec, NATIVE_BYTES_MAX};
use peer::Message;
use peer::message::transaction::{Answer, Marker};
use types::{GroupName, ProducerEpoch, ProducerId};

use super::explain::{as_explanation, explain_range, text};
use super::kafka_produce::offset;
use super::transactions::Client;
use super::*;
use crate::api::action::SealCause;
use crate::api::kafka::produce::Error;
use crate::api::kafka::transactions::Producer;
use crate::api::kafka::{Exchange, fetch as reads, produce as writes};
use crate::api::trace::Requester;
use crate::metadata::recovery::{Outcome, Outcomes};
use crate::payload::KafkaBatch;
use crate::tests::kafka_fetch::{as_fetched, at, kafka_fetch, results, with_first_idle};

const PRODUCER: ProducerId = ProducerId(ProducerId::TRANSACTIONAL | 7);

/// The topic `t` with the record `first`. Neither node leads a vnode.
struct Fixture {
    cluster: Cluster,
    primary: usize,
    other: usize,
}

fn topic() -> TopicName {
    TopicName::new(b"t").unwrap()
}

fn open(number: u64) -> Answer {
    Answer::Open { number, id: GroupName::new(b"billing").unwrap(), remaining_ms: 60_000 }
}

pub(super) fn batch_of(by: Producer, base_sequence: i32, value: &str, may_add: bool) -> KafkaBatch {
    batch_at(0, by, base_sequence, value, may_add)
}

fn batch_at(timestamp: i64, by: Producer, base_sequence: i32, value: &str, may_add: bool) -> KafkaBatch {
    let producer = batch::Producer { id: by.id.0.cast_signed(), epoch: by.epoch.0 as i16, base_sequence };
    let sent = ::kafka::client::batch(
        &[batch::Record::new(timestamp, Some(b"key"), Some(value.as_bytes()))],
        Codec::None,
        Some(producer),
    );
    let mut batch = KafkaBatch::new(batch::validate(&sent, 11, NATIVE_BYTES_MAX).unwrap());
    batch.may_add = may_add;
    batch
}

fn transactional(base_sequence: i32, value: &str) -> Request {
    let batch = batch_of(Producer { id: PRODUCER, epoch: ProducerEpoch(0) }, base_sequence, value, false);
    writes::Request::Append { topic: topic(), batches: vec![(0, batch)] }.into()
}

impl Fixture {
    fn new() -> Self {
        let mut cluster = Cluster::with_nodes(3);
        // As if there were many idle ranges: nothing here may depend on a pass over all of them.
        for node in &mut cluster.nodes {
            node.node.ctx.rt.config.idle_scan_items = 0;
        }
        // Leadership first moves to the vnode's preferred member. A primary that leads would ask no other node.
        cluster.advance(Duration::from_secs(15));
        let leader = cluster.leader(FIRST_VNODE).unwrap();
        // Placement depends on the topic's random id.
        loop {
            assert_eq!(cluster.call(0, create("t")), Reply::DONE);
            assert_eq!(cluster.call(0, produce("t", &["first"])), produced(1));
            let primary = forwarding::primary(&mut cluster, "t");
            if primary != leader {
                cluster.hold(|_, _, message| matches!(message, Message::Transaction(_)));
                let mut fixture = Self { cluster, primary, other: 3 - primary - leader };
                fixture.open_ledger();
                return fixture;
            }
            assert_eq!(cluster.call(0, wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
        }
    }

    /// Until the range has a ledger, the node that takes a batch asks the coordinator too. That is no grant.
    fn open_ledger(&mut self) {
        let id = self.cluster.nodes[self.other].send(transactional(0, "refused"));
        self.answer(open(0));
        self.answer(Answer::NotIncluded);
        assert_eq!(offset(self.cluster.await_reply(self.other, id)), Err(Error::NotInTransaction));
    }

    fn await_question(&mut self) {
        self.cluster.wait_until("the coordinator is asked", |it| !it.held.is_empty());
    }

    fn answer(&mut self, answer: Answer) {
        self.await_question();
        let (node, Action::SendRequest { to, rpc, .. }) = self.cluster.held.remove(0) else { panic!() };
        let message = Message::TransactionReply(answer);
        self.cluster.in_flight.push_back((node, to, PeerEvent::Response { rpc, message }));
        self.cluster.deliver_all();
    }

    fn begin(&mut self, number: u64, sequence: i32, value: &str) {
        let id = self.cluster.nodes[self.other].send(transactional(sequence, value));
        self.answer(open(number));
        offset(self.cluster.await_reply(self.other, id)).unwrap();
    }

    fn end(&mut self, number: u64, is_commit: bool) {
        let broker = &mut self.cluster.nodes[self.other];
        let range = broker.root_range();
        let marker = Marker { producer: PRODUCER, epoch: ProducerEpoch(0), number, is_commit };
        broker.node.writer.append_marker(&mut broker.node.ctx, range, marker, Requester::Overdue(0));
        broker.step(Event::Timer);
        self.cluster.advance(Duration::from_millis(100));
    }

    fn roll(&mut self, cause: SealCause) {
        let broker = &mut self.cluster.nodes[self.primary];
        let range = broker.root_range();
        broker.node.writer.roll_active_segment(&mut broker.node.ctx, range, cause);
        let actions = std::mem::take(&mut broker.node.ctx.rt.out);
        broker.perform(actions);
        self.cluster.advance(Duration::from_secs(1));
    }

    fn seek(&mut self, at_ms: u64) -> u64 {
        let reply = self.cluster.call(self.other, wire::Request::SeekTime { topic: name("t"), at_ms });
        let Reply::Ok(Payload::Cursor(cursor)) = reply else { panic!("{reply:?}") };
        types::cursor::Cursor::decode(&cursor).unwrap().positions[0].next.0
    }

    /// Checks the readers of both protocols on `other`.
    #[track_caller]
    fn expect(&mut self, values: &[&str], stable: u64) {
        let cluster = &mut self.cluster;
        let node = self.other;
        let list = reads::Request::ListOffsets {
            topic: topic(),
            partitions: vec![(0, reads::Target::End)],
            is_committed: true,
        };
        let reply = reads::Request::reply(cluster.call(node, list));
        let Some(reads::Reply::Offsets { results: listed, .. }) = reply else { panic!("{reply:?}") };
        assert_eq!(listed, [Ok(Some(reads::Listed { offset: stable, timestamp: None }))]);
        let Reply::Fetched(fetched) = cluster.call(node, Request::Fetch(fetch("t"))) else {
            panic!("no page")
        };
        assert_eq!(Page::decode(fetched).values, values);
        let reads::Request::Fetch(all) = kafka_fetch(&[at(&cluster.nodes[node], 0)], 0) else { panic!() };
        let found =
            results(cluster.call(node, reads::Request::Fetch(reads::Fetch { is_committed: true, ..all })));
        assert_eq!(found[0].map(|(count, next, _)| (count as usize, next)), Ok((values.len(), stable)));
        assert_eq!(self.seek(u64::MAX), stable);
    }

    fn partition_at(&mut self, node: usize) -> wire::partitions::PartitionInfo {
        let reply =
            self.cluster.call(node, wire::Request::ListPartitions { topic: name("t"), from: 0, max: 0 });
        let Reply::Ok(Payload::Partitions(mut page)) = reply else { panic!("{reply:?}") };
        page.partitions.remove(0)
    }

    fn fetch_offset(&mut self, offset: u64) -> Reply {
        self.cluster.call(self.other, wire::Request::FetchOffset { topic: name("t"), partition: 0, offset })
    }
}

#[test]
fn readers_see_only_committed_records_through_a_roll_and_a_failover() {
    let mut it = Fixture::new();
    it.begin(1, 0, "aborted");
    assert_eq!(it.cluster.call(it.other, produce("t", &["plain"])), produced(1));
    it.expect(&["first"], 1);
    let all = kafka_fetch(&[at(&it.cluster.nodes[it.other], 0)], 0);
    assert_eq!(results(it.cluster.call(it.other, all)), [Ok((3, 3, 3))], "read_uncommitted");
    assert_eq!(it.seek(wire::backup::SEEK_HIGH_WATERMARK), 3);
    it.end(1, false);
    it.begin(2, 1, "rolled");
    it.expect(&["first", "plain"], 4);
    it.roll(SealCause::Size);
    it.expect(&["first", "plain"], 4);
    it.end(2, true);
    it.begin(3, 2, "aborted too");
    it.end(3, false);
    it.begin(4, 3, "scanned");
    it.cluster.isolate(it.primary);
    it.cluster.advance(Duration::from_secs(2));
    it.expect(&["first", "plain", "rolled"], 8);
    it.end(4, true);
    it.expect(&["first", "plain", "rolled", "scanned"], 10);
}

/// What `data export` makes of a batch in the original of its segment, on a node that lacks the marker.
pub(super) fn exported(vnode: &::metadata::vnode::Vnode, range: types::RangeId, at: u64) -> Outcome {
    use storage::format::batch::{Batch, Flags, Seed};
    let at = types::Offset(at);
    let mut outcomes = Outcomes::default();
    let (mut segment, _) = vnode.segment_at(range, at).unwrap();
    segment.seq = segment.seq.with_revision(0);
    let mut batch = Batch::gap(Seed::of(segment), at, 1, 0);
    batch.header.flags = Flags::KAFKA;
    batch.payload = batch_of(Producer { id: PRODUCER, epoch: ProducerEpoch(0) }, 0, "", false).stored;
    outcomes.add(segment, &batch);
    outcomes.complete_from(vnode);
    outcomes.of(range, &batch)
}

#[test]
fn topic_that_is_not_compacted_sheds_its_aborts_and_nothing_else() {
    let mut it = Fixture::new();
    let first_scan = it.cluster.nodes[0].config.compaction.interval;
    super::compaction::configure(&mut it.cluster, |config| {
        (config.segment_bytes, config.compaction.aborts_max) = (1, 2);
        config.compaction.interval = Duration::from_secs(1);
    });
    it.cluster.advance(first_scan);
    for (number, value) in (0..).zip(["aborted", "a", "b", "aborted"]) {
        it.begin(number, number as i32, value);
        it.end(number, value != "aborted");
    }
    it.begin(4, 4, "open");
    // Once it is overdue, the vnode leader would abort it: the real coordinator does not know it.
    it.cluster.advance(Duration::from_secs(3));
    let broker = &it.cluster.nodes[it.other];
    let range = broker.root_range();
    let vnode = broker.node.ctx.meta.state_for(range.topic);
    assert_eq!(vnode.ledger(range).unwrap().aborts.count(), 0);
    assert_eq!(vnode.range(range).unwrap().compaction().clean.0, 0, "no key was mapped");
    assert!(matches!(
        [1, 3].map(|at| exported(vnode, range, at)),
        [Outcome::Unknown(..), Outcome::Committed]
    ));
    it.end(4, true);
    it.expect(&["first", "a", "b", "open"], 11);
}

#[test]
fn late_marker_ends_no_newer_transaction() {
    let mut it = Fixture::new();
    it.begin(1, 0, "a");
    it.end(1, true);
    it.begin(2, 1, "b");
    it.end(1, true);
    it.expect(&["first", "a"], 3);
}

#[test]
fn marker_voids_a_confirmation_that_is_in_flight() {
    let mut it = Fixture::new();
    let id = it.cluster.nodes[it.primary].send(transactional(0, "late"));
    it.await_question();
    it.end(1, false);
    it.answer(open(1));
    it.answer(Answer::NotIncluded);
    assert_eq!(offset(it.cluster.await_reply(it.primary, id)), Err(Error::NotInTransaction));
    it.expect(&["first"], 2);
}

#[test]
fn refusal_of_a_late_batch_is_not_final_for_the_next_transaction() {
    let mut it = Fixture::new();
    it.begin(1, 0, "a");
    it.end(1, true);
    let late = it.cluster.nodes[it.primary].send(transactional(0, "a"));
    it.await_question();
    let next = it.cluster.nodes[it.other].send(transactional(1, "b"));
    let primary = it.primary;
    let range = it.cluster.nodes[it.primary].root_range();
    it.cluster.wait_until("both batches wait", |cluster| {
        cluster.nodes[primary].node.writer.range(range).unwrap().waiting.len() == 2
    });
    it.answer(Answer::NotIncluded);
    assert_eq!(offset(it.cluster.await_reply(it.primary, late)), Err(Error::NotInTransaction));
    let result = offset(it.cluster.await_reply(it.other, next));
    assert!(matches!(result, Err(Error::Transient(_))), "{result:?}");
    it.begin(2, 1, "b");
    it.end(2, true);
    it.expect(&["first", "a", "b"], 5);
}

#[test]
fn grant_serves_only_the_user_who_got_it() {
    let mut it = Fixture::new();
    it.begin(1, 0, "a");
    let thief = Permissions { admin: false, produce: true, consume: false };
    let id = it.cluster.nodes[it.other].send_as(thief, transactional(1, "forged"));
    it.answer(Answer::Denied);
    assert_eq!(offset(it.cluster.await_reply(it.other, id)), Err(Error::ForeignProducer));
    assert_eq!(offset(it.cluster.call(it.other, transactional(1, "b"))), Ok(2), "needs no confirmation");
}

#[test]
fn overdue_transaction_is_named_and_aborted_if_its_coordinator_has_lost_it() {
    let mut it = Fixture::new();
    it.begin(1, 0, "a");
    it.answer(open(1));
    let explained = as_explanation(it.cluster.call(it.other, explain_range(0)));
    assert!(
        text(&explained.cause) == "open_transaction" && explained.facts.iter().any(|(_, id)| id == "billing"),
        "{explained:?}"
    );
    let describe = reads::Request::DescribeProducers { topic: topic(), partitions: vec![0] };
    let Some(reads::Reply::Producers(found)) = reads::Request::reply(it.cluster.call(it.primary, describe))
    else {
        panic!()
    };
    let found = found[0].as_ref().unwrap()[0];
    assert_eq!((found.id, found.last_sequence, found.transaction_start), (PRODUCER, Some(0), Some(1)));
    it.answer(Answer::Unavailable);
    it.expect(&["first"], 1);
    assert!(it.cluster.nodes[it.primary].node.gauges().transaction_age_max >= Duration::from_secs(5));
    // The range then has no primary, as after a restore, and the real coordinator is asked.
    it.cluster.isolate(it.primary);
    it.cluster.advance(Duration::from_secs(15));
    it.expect(&["first"], 3);
}

#[test]
fn every_node_names_the_transaction_that_blocks_an_idle_range() {
    let mut it = Fixture::new();
    it.cluster.hold = None;
    Client::new(&mut it.cluster, "billing").write(&mut it.cluster, "t", 0, "a");
    it.roll(SealCause::Age);
    it.cluster.advance(Duration::from_secs(7));
    assert!(it.cluster.segments(0, "t").iter().all(|(_, segment)| !segment.is_active()));
    for node in 0..3 {
        let explained = as_explanation(it.cluster.call(node, explain_range(0)));
        assert!(explained.facts.contains(&("transactional_id".into(), "billing".into())), "{explained:?}");
        // A reader of the topic learns why it waits, but not the name of another user's transaction.
        let reader = crate::Permissions { consume: true, ..Default::default() };
        let explained = as_explanation(it.cluster.call_as(node, reader, explain_range(0)));
        assert_eq!(text(&explained.cause), "open_transaction");
        assert!(!format!("{explained:?}").contains("billing"), "{explained:?}");
    }
}

#[test]
fn lost_marker_is_written_again_if_the_coordinator_knows_of_the_commit_and_else_logged() {
    for is_commit in [true, false] {
        let cluster = &mut Cluster::new_on(OnDisk, |_| {});
        assert_eq!(cluster.call(0, create("t")), Reply::DONE);
        let client = Client::new(cluster, "x");
        client.write(cluster, "t", 0, "a");
        cluster.restart(0);
        cluster.advance(Duration::from_secs(2));
        client.end(cluster, is_commit).unwrap();
        cluster.advance(Duration::from_secs(1));
        client.write(cluster, "t", 1, "lost");
        client.end(cluster, true).unwrap();
        cluster.advance(Duration::from_secs(3));
        let (with_markers, _) = cluster.segments(0, "t")[1];
        cluster.nodes[0].log.remove(&with_markers.to_string());
        cluster.restart(0);
        cluster.advance(Duration::from_secs(12));
        assert_eq!(cluster.call(0, produce("t", &["b"])), produced(1));
        assert_eq!(cluster.read_all(0, "t"), ["a", "b"][usize::from(!is_commit)..]);
        let is_loss =
            |it: &LogEvent| matches!(it, LogEvent::TransactionLost { offset: types::Offset(0), .. });
        assert_eq!(cluster.nodes[0].log_events.iter().any(is_loss), !is_commit);
    }
}

#[test]
fn stop_at_loss_holds_only_the_readers_before_a_sealed_gap() {
    for is_commit in [true, false] {
        let cluster = &mut Cluster::new_on(OnDisk, |config| config.set("stop.at.data.loss", true));
        assert_eq!(cluster.call(0, create("t")), Reply::DONE);
        let client = Client::new(cluster, "x");
        client.write(cluster, "t", 0, "a");
        cluster.restart(0);
        cluster.advance(Duration::from_secs(2));
        client.end(cluster, is_commit).unwrap();
        cluster.advance(Duration::from_secs(4));
        let (with_marker, _) = cluster.segments(0, "t")[1];
        cluster.nodes[0].log.remove(&with_marker.to_string());
        cluster.restart(0);
        cluster.advance(Duration::from_secs(12));
        assert_eq!(cluster.call(0, produce("t", &["b"])), produced(1));
        let after_gap = cluster.segments(0, "t")[1].1.next_start().unwrap().0;
        let counts = [0, 1, after_gap].map(|from| {
            let reads::Request::Fetch(all) = kafka_fetch(&[at(&cluster.nodes[0], from)], 0) else { panic!() };
            let request = reads::Request::Fetch(reads::Fetch { is_committed: true, ..all });
            results(cluster.call(0, request))[0].map(|(count, ..)| count)
        });
        assert_eq!(counts, [Ok(u32::from(is_commit)), Err(reads::Error::Lost), Ok(1)]);
    }
}

#[test]
fn committed_search_by_time_ends_at_the_stable_offset_also_after_an_uncommitted_one() {
    let mut fixture = Fixture::new();
    let late = fixture.cluster.nodes[fixture.other].wall.0 + 600_000;
    let batch = batch_at(late as i64, Producer { id: PRODUCER, epoch: ProducerEpoch(0) }, 0, "open", false);
    let id = fixture.cluster.nodes[fixture.other]
        .send(writes::Request::Append { topic: topic(), batches: vec![(0, batch)] });
    fixture.answer(open(1));
    assert_eq!(offset(fixture.cluster.await_reply(fixture.other, id)), Ok(1));
    for node in [fixture.primary, fixture.other] {
        for target in [reads::Target::Time(late), reads::Target::MaxTimestamp] {
            for (is_committed, expected) in [(true, None), (false, Some(1)), (true, None)] {
                let request = reads::Request::ListOffsets {
                    topic: topic(),
                    partitions: vec![(0, target)],
                    is_committed,
                };
                let reply = reads::Request::reply(fixture.cluster.call(node, request));
                let Some(reads::Reply::Offsets { results: found, .. }) = reply else { panic!("{reply:?}") };
                assert_eq!(
                    found[0].unwrap().map(|listed| listed.offset),
                    expected,
                    "{target:?} {is_committed}"
                );
            }
        }
    }
}

#[test]
fn end_of_a_transaction_wakes_an_idle_partition() {
    for is_commit in [true, false] {
        let mut it = Fixture::new();
        it.begin(1, 0, "open");
        let node = it.other;
        let reads::Request::Fetch(all) = kafka_fetch(&[at(&it.cluster.nodes[node], 1)], 500) else {
            panic!()
        };
        let blocked = reads::Request::Fetch(reads::Fetch { is_committed: true, ..all });
        let reply = it.cluster.call(node, blocked.clone());
        let parked = it.cluster.nodes[node].send(with_first_idle(blocked, reply));
        it.end(1, is_commit);
        let data = as_fetched(it.cluster.nodes[node].reply(parked).unwrap()).partitions.remove(0).unwrap();
        assert_eq!((data.frames.serve(true).unwrap().count, data.stable), (u32::from(is_commit), 3));
    }
}

#[test]
fn an_offset_reveals_no_open_or_aborted_record_and_the_partition_table_has_both_ends() {
    let mut it = Fixture::new();
    it.begin(1, 0, "aborted");
    assert_eq!(it.cluster.call(it.other, produce("t", &["plain"])), produced(1));
    let row = it.partition_at(it.other);
    assert_eq!((row.start, row.stable_end, row.end), (0, Some(1), Some(3)));
    let leader = row.replicas.iter().find(|replica| Some(replica.broker) == row.leader).unwrap();
    assert_eq!(leader.node, it.cluster.nodes[it.primary].node.ctx.rt.config.node);
    assert_eq!(it.partition_at(it.primary), row);
    for offset in [1, 2] {
        assert_eq!(it.fetch_offset(offset), Reply::Failed(Reason::NoSuchRecord));
    }
    it.end(1, false);
    for offset in [1, 3] {
        assert_eq!(it.fetch_offset(offset), Reply::Failed(Reason::RecordExpired));
    }
    assert!(matches!(it.fetch_offset(2), Reply::Fetched(fetched) if fetched.count == 1));
}
