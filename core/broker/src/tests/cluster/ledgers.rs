//! A partition's side of Kafka transactions. The test answers the primary in place of the coordinator.

use ::kafka::batch::{self, Codec, NATIVE_BYTES_MAX};
use peer::Message;
use peer::message::transaction::{Answer, Marker};
use types::{GroupName, ProducerEpoch, ProducerId};

use super::explain::{as_explanation, explain_range, text};
use super::kafka_produce::offset;
use super::*;
use crate::api::action::SealCause;
use crate::api::kafka::produce::Error;
use crate::api::kafka::{Exchange, fetch as reads, produce as writes};
use crate::api::trace::Requester;
use crate::payload::KafkaBatch;
use crate::tests::kafka_fetch::{at, kafka_fetch, results};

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

fn transactional(base_sequence: i32, value: &str) -> Request {
    let producer = batch::Producer { id: PRODUCER.0.cast_signed(), epoch: 0, base_sequence };
    let sent = ::kafka::client::batch(
        &[batch::Record::new(0, None, Some(value.as_bytes()))],
        Codec::None,
        Some(producer),
    );
    let batch = KafkaBatch::new(batch::validate(&sent, 11, NATIVE_BYTES_MAX).unwrap());
    writes::Request::Append { topic: topic(), batches: vec![(0, batch)] }.into()
}

impl Fixture {
    fn new() -> Self {
        let mut cluster = Cluster::with_nodes(3);
        let leader = cluster.leader(FIRST_VNODE).unwrap();
        // Placement depends on the topic's random id.
        loop {
            assert_eq!(cluster.call(0, create("t")), Reply::DONE);
            assert_eq!(cluster.call(0, produce("t", &["first"])), produced(1));
            let primary = forwarding::primary(&mut cluster, "t");
            if primary != leader {
                cluster.hold(|_, _, message| matches!(message, Message::Transaction(_)));
                return Self { cluster, primary, other: 3 - primary - leader };
            }
            assert_eq!(cluster.call(0, wire::Request::DeleteTopic { topic: name("t") }), Reply::DONE);
        }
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
        let (range, marker) =
            (broker.root_range(), Marker { producer: PRODUCER, epoch: ProducerEpoch(0), number, is_commit });
        broker.node.writer.append_marker(&mut broker.node.ctx, range, marker, Requester::Overdue(0));
        broker.step(Event::Timer);
        self.cluster.advance(Duration::from_millis(100));
    }

    /// Checks the readers of both protocols on `other`.
    #[track_caller]
    fn expect(&mut self, values: &[&str], stable: u64) {
        let (cluster, node) = (&mut self.cluster, self.other);
        let list = reads::Request::ListOffsets {
            topic: topic(),
            partitions: vec![(0, reads::Target::End)],
            is_committed: true,
        };
        let listed = reads::Reply::Offsets(vec![Ok(Some(reads::Listed { offset: stable, timestamp: None }))]);
        assert_eq!(reads::Request::reply(cluster.call(node, list)), Some(listed));
        let Reply::Fetched(fetched) = cluster.call(node, Request::Fetch(fetch("t"))) else {
            panic!("no page")
        };
        assert_eq!(Page::decode(fetched).values, values);
        let reads::Request::Fetch(all) = kafka_fetch(&[at(&cluster.nodes[node], 0)], 0) else { panic!() };
        let found =
            results(cluster.call(node, reads::Request::Fetch(reads::Fetch { is_committed: true, ..all })));
        assert_eq!(found[0].map(|(count, next, _)| (count as usize, next)), Ok((values.len(), stable)));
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
    it.end(1, false);
    it.begin(2, 1, "rolled");
    it.expect(&["first", "plain"], 4);
    let broker = &mut it.cluster.nodes[it.primary];
    let range = broker.root_range();
    broker.node.writer.roll_active_segment(&mut broker.node.ctx, range, SealCause::Size);
    let actions = std::mem::take(&mut broker.node.ctx.rt.out);
    broker.perform(actions);
    it.cluster.advance(Duration::from_secs(1));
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
        text(&explained.cause) == "open_transaction" && text(&explained.text).contains("billing"),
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
