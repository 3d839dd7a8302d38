//! A key's records expire oldest first, also across splits and merges, and other keys lose nothing.

use metadata::cluster::Policy;
use types::settings::{RETENTION_BYTES, RETENTION_RANGE_BYTES};
use types::{KeySpan, Offset};

use super::kafka_fetch::{at, kafka_fetch, results};
use super::retention::new_broker;
use super::*;
use crate::api::kafka::fetch::{self as api, Error, PartitionFetch};
use crate::api::maintenance_config::SkipOrigin;

const SWEEPS: Duration = Duration::from_secs(180);

/// A key of partition 0 or 1, once the topic has split.
pub(super) fn key_of(broker: &TestBroker, partition: usize) -> String {
    let topic = broker.node.ctx.meta.stored(broker.root_range().topic).unwrap();
    let half = <[KeySpan; 2]>::from(topic.keyspace.full_span().split().unwrap())[partition];
    let mut keys = (0..100).map(|number| format!("k{number}"));
    keys.find(|key| half.contains(topic.keyspace.position(topic.key_hash, key.as_bytes()))).unwrap()
}

/// Writes a segment of about 1,100 bytes for each word. Those that start with `a` are of partition 0.
fn write(broker: &mut TestBroker, words: &str) {
    for word in words.split(' ') {
        let key = key_of(broker, usize::from(!word.starts_with('a')));
        assert_eq!(broker.call(produce_keyed("t", &[(&key, &format!("{word:<1000}"))])), produced(1));
    }
}

/// The sorted values up to the end, and whether the reader was notified of expired ones.
fn read(broker: &mut TestBroker, mut request: Fetch) -> (String, bool) {
    let mut values = Vec::new();
    let mut was_told = false;
    request.format = FetchFormat::Compressed;
    loop {
        let reply = broker.call(Request::Fetch(request.clone()));
        let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
        if fetched.count == 0 && fetched.notices.expired == 0 {
            values.sort();
            return (values.join(" "), was_told);
        }
        was_told |= fetched.notices.expired > 0;
        let page = Page::decode(fetched);
        values.extend(page.values.iter().map(|value| value.trim().to_owned()));
        request.cursor = Some(page.cursor);
    }
}

fn kafka_count(broker: &mut TestBroker, partition: u32, offset: u64) -> Result<u32, Error> {
    let request = kafka_fetch(&[PartitionFetch { partition, ..at(broker, offset) }], 0);
    results(broker.call(request))[0].map(|(count, ..)| count)
}

pub(super) fn delete_below(partition: u32, offset: u64) -> Request {
    let topic = types::TopicName::new(b"t").unwrap();
    api::Request::DeleteRecords { topic, partitions: vec![(partition, Some(offset))] }.into()
}

#[test]
fn range_that_loses_a_record_expires_its_keys_in_its_ancestors() {
    let maximum = Policy::default().with(RETENTION_RANGE_BYTES, 3500);
    for rule in [
        vec![policies::alter("t", RETENTION_BYTES, "3000")],
        vec![policies::define("p", maximum), policies::bind("t", Some("p"))],
        vec![delete_below(0, 4)],
    ] {
        let broker = &mut new_broker(InMemory, |_| {});
        write(broker, "b1 a1 b2");
        let cursor = broker.fetch_page(Fetch { max: 1, ..fetch("t") }).cursor;
        assert_eq!(broker.call(commit("t", "slow", &cursor)), Reply::DONE);
        broker.call(split(0));
        write(broker, "a2 a3 a4 a5");
        for request in rule {
            broker.call(request);
        }
        broker.age(SWEEPS);
        broker.restart();

        assert_eq!(read(broker, fetch("t")), ("a3 a4 a5 b1 b2".to_owned(), false));
        assert_eq!(broker.skips(), [(3, None, SkipOrigin::Start, false), (1, None, SkipOrigin::Start, true)]);
        let slow = Fetch { group: name("slow"), ..fetch("t") };
        assert_eq!(read(broker, slow), ("a3 a4 a5 b2".to_owned(), true));
        for offset in 0..4 {
            assert_eq!(kafka_count(broker, 0, offset), Err(Error::OutOfRange), "{offset}");
        }
        assert_eq!([kafka_count(broker, 0, 4), kafka_count(broker, 1, 0)], [Ok(3), Ok(2)]);

        let span = broker.node.ctx.meta.resolve(broker.root_range().topic).unwrap().full_span();
        for (until, expected) in [(2, ""), (3, "b2")] {
            let scan = Some(crate::Scan { span: Some(span), until: Some(Offset(until)) });
            assert_eq!(read(broker, Fetch { scan, cursor: Some(cursor.clone()), ..fetch("t") }).0, expected);
        }
    }
}

#[test]
fn ancestors_go_once_every_key_has_passed_them() {
    let broker = &mut new_broker(InMemory, |_| {});
    write(broker, "a1 b1");
    broker.call(split(0));
    write(broker, "a2 b2");
    broker.call(merge(1, 2));
    write(broker, "a3 b3");
    broker.call(split(3));
    write(broker, "a4 a5 b4 b5");
    let topic = broker.root_range().topic;
    for (partition, expected, segments) in [(0, "a5 b1 b2 b3 b4 b5", 8), (1, "a5 b5", 2)] {
        broker.call(delete_below(partition, 6));
        assert_eq!(read(broker, fetch("t")), (expected.to_owned(), false));
        broker.age(SWEEPS);
        assert_eq!(read(broker, fetch("t")), (expected.to_owned(), false));
        assert_eq!(broker.node.ctx.meta.state_for(topic).topic_totals(topic).0, segments);
    }
}

#[test]
fn minimum_size_counts_along_the_chain_of_the_smallest_partition() {
    let broker = &mut new_broker(InMemory, |_| {});
    write(broker, "a1 b1 a2 b2");
    broker.call(split(0));
    assert_eq!(broker.call(policies::alter("t", RETENTION_BYTES, "2000")), Reply::DONE);
    for (words, expected) in [("a3", "a1 a2 a3 b1 b2"), ("b3", "a2 a3 b2 b3"), ("a4 b4", "a3 a4 b3 b4")] {
        write(broker, words);
        broker.age(SWEEPS);
        assert_eq!(read(broker, fetch("t")).0, expected);
    }
}
