//! Listing a group's next records and skipping one, on any node and while its members run.

use types::RecordId;
use types::collections::SortedSet;
use wire::response::NextRecord;

use super::hand_over::{Subscriber, describe, on_every_node};
use super::members::{as_member, fetch_page, numbers, produce_numbered};
use super::*;

pub(super) fn list(cluster: &mut Cluster, node: usize) -> Vec<NextRecord> {
    let request =
        wire::Request::NextRecords { topic: name("t"), group: name("g"), ranges: Vec::new(), from_range: 0 };
    match cluster.call(node, request) {
        Reply::Ok(Payload::NextRecords(page)) if page.unknown.is_empty() => page.records,
        reply => panic!("{reply:?}"),
    }
}

fn skip_request(id: RecordId) -> wire::Request {
    wire::Request::SkipRecord { topic: name("t"), group: name("g"), id: Some(id.to_string().into()) }
}

/// Whether the group has moved.
pub(super) fn skip(cluster: &mut Cluster, node: usize, id: RecordId) -> Result<bool, Reason> {
    match cluster.call(node, skip_request(id)) {
        Reply::Ok(Payload::Skipped(record)) => Ok(record.is_some()),
        Reply::Failed(reason) => Err(reason),
        reply => panic!("{reply:?}"),
    }
}

fn number(record: &NextRecord) -> usize {
    str::from_utf8(&record.preview.as_ref().unwrap().value).unwrap().parse().unwrap()
}

fn as_group(max: u32) -> Fetch {
    Fetch { group: name("g"), max, ..fetch("t") }
}

fn uncommitted(cluster: &mut Cluster, node: usize) -> SortedSet<usize> {
    numbers(&[fetch_page(cluster, node, &as_group(1000))]).into_iter().collect()
}

/// Commits the group's next `count` records.
pub(super) fn consume(cluster: &mut Cluster, node: usize, count: u32) {
    let cursor = fetch_page(cluster, node, &as_group(count)).cursor;
    assert_eq!(cluster.call(node, commit("t", "g", &cursor)), Reply::DONE);
}

#[test]
fn each_skip_passes_exactly_its_record_through_splits_and_merges() {
    let mut cluster = Cluster::with_nodes_on(InMemory, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    produce_numbered(&mut cluster, 0, 0..10);
    for (round, change) in [split(0), split(1), merge(3, 4), split(2), merge(6, 7), merge(5, 8), split(9)]
        .into_iter()
        .enumerate()
    {
        assert!(matches!(cluster.call(0, change), Reply::Ok(_)));
        cluster.advance(Duration::from_secs(1));
        produce_numbered(&mut cluster, 0, 10 + 6 * round..16 + 6 * round);
    }
    consume(&mut cluster, 0, 2);
    let mut left = uncommitted(&mut cluster, 0);
    assert_eq!(left.len(), 50);
    for step in 0.. {
        let next = list(&mut cluster, step % 3);
        // Always taking the last one lets some keys run far ahead of the others.
        let Some(record) = next.last() else { break };
        assert_eq!(next.iter().map(number).collect::<SortedSet<_>>().len(), next.len());
        assert_eq!(skip(&mut cluster, (step + 1) % 3, record.id), Ok(true));
        assert_eq!(skip(&mut cluster, (step + 2) % 3, record.id), Ok(false));
        assert!(left.remove(&number(record)));
        assert_eq!(uncommitted(&mut cluster, step % 3), left);
    }
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn other_ids_change_nothing() {
    on_every_node(|cluster, node, other| {
        consume(cluster, node, 1);
        let before = uncommitted(cluster, node);
        let id = list(cluster, node)[0].id;
        let refused = [
            (RecordId { offset: id.offset.plus(1), ..id }, Reason::NotNextRecord),
            (RecordId { offset: id.offset.plus(1000), ..id }, Reason::NoSuchRecord),
            (RecordId { range: types::RangeSeq(99), ..id }, Reason::NoSuchRecord),
            (RecordId { topic: types::TopicId(1), ..id }, Reason::InvalidRecordId),
        ];
        for (id, reason) in refused {
            assert_eq!(skip(cluster, other, id), Err(reason));
        }
        assert_eq!(uncommitted(cluster, node), before);
    });
}

#[test]
fn only_the_member_with_the_record_restarts_and_no_longer_gets_it() {
    on_every_node(|cluster, node, other| {
        let mut first = Subscriber::open(cluster, node, "a");
        first.ack(cluster);
        let second = Subscriber::open(cluster, other, "b");
        first.read(cluster);
        produce_numbered(cluster, 0, 40..80);
        let mut members = [first, second];
        members.iter_mut().for_each(|member| member.records = 0);
        let pushed = members.each_mut().map(|member| member.read(cluster).records);
        let next = list(cluster, other);
        assert_eq!(next.len(), 4);
        assert_eq!(skip(cluster, node, next[0].id), Ok(true));
        let after = members.each_mut().map(|member| (member.read(cluster).resets, member.records));
        let holder = usize::from(after[1].0 > 0);
        assert_eq!(
            (after[holder], after[1 - holder]),
            ((1, 2 * pushed[holder] - 1), (0, pushed[1 - holder]))
        );
        members.iter().for_each(|member| member.ack(cluster));
        assert_eq!(describe(cluster, node).lag, 0);
        // The heir of the range has not read it from before the skip.
        let [a, b] = members;
        let (leaving, mut heir) = if holder == 0 { (a, b) } else { (b, a) };
        cluster.call(leaving.node, Request::CloseStream { stream: leaving.stream.number });
        heir.read(cluster);
        Subscriber::open(cluster, node, "c");
        assert_eq!(heir.read(cluster).resets, 0);
    });
}

#[test]
fn late_commit_keeps_the_skip_and_its_other_ranges() {
    for member in [None, name("a")] {
        on_every_node(|cluster, node, other| {
            consume(cluster, node, 1);
            let late = fetch_page(cluster, node, &Fetch { member: member.clone(), max: 1, ..as_member("a") });
            let mut left = uncommitted(cluster, other);
            let read = numbers(std::slice::from_ref(&late))[0];
            let record = list(cluster, other).into_iter().find(|record| number(record) != read).unwrap();
            assert_eq!(skip(cluster, other, record.id), Ok(true));
            assert_eq!(cluster.call(node, commit("t", "g", &late.cursor)), Reply::DONE);
            left.retain(|it| ![read, number(&record)].contains(it));
            assert_eq!((uncommitted(cluster, other), left.len()), (left.clone(), 37));
        });
    }
}

#[test]
fn skip_does_not_rewind_a_commit_that_overtakes_it() {
    let mut cluster = super::members::cluster_with_four_ranges(InMemory);
    produce_numbered(&mut cluster, 0, 0..40);
    let leader = super::members::coordinator(&cluster);
    let node = (leader + 1) % 3;
    consume(&mut cluster, leader, 1);
    let id = list(&mut cluster, node)[0].id;
    let all = fetch_page(&mut cluster, leader, &as_group(1000)).cursor;
    cluster.hold(move |from, _, message| from == node && matches!(message, peer::Message::Propose(_)));
    let request = cluster.nodes[node].send(skip_request(id));
    cluster.wait_until("the skip is proposed", |cluster| !cluster.held.is_empty());
    assert_eq!(cluster.call(leader, commit("t", "g", &all)), Reply::DONE);
    cluster.release();
    cluster.advance(Duration::from_secs(1));
    assert_eq!(cluster.nodes[node].reply(request), Some(Payload::Skipped(None).into()));
    assert_eq!(describe(&mut cluster, leader).lag, 0);
}

/// Runs a request, and counts how often it has to wait for other nodes.
fn round_trips(cluster: &mut Cluster, node: usize, request: impl Into<Request>) -> (usize, Reply) {
    let request = cluster.nodes[node].send(request);
    for count in 0..1000 {
        cluster.hold(move |_, to, _| to == node);
        cluster.deliver_all();
        if let Some(reply) = cluster.nodes[node].reply(request) {
            return (count, reply);
        }
        cluster.release();
    }
    panic!("no reply");
}

#[test]
fn list_and_lag_of_many_ranges_take_few_round_trips() {
    let mut cluster = Cluster::with_nodes_on(InMemory, 3);
    assert_eq!(cluster.call(0, create("t")), Reply::DONE);
    (0..63).for_each(|range| drop(cluster.call(0, split(range))));
    produce_numbered(&mut cluster, 0, 0..1000);
    consume(&mut cluster, 0, 1);
    // It has no replica, so every read is remote.
    let node = cluster.join();
    cluster.wait_until("the node is ready", |cluster| cluster.nodes[node].ready);
    cluster.use_topics(&["t"]);
    describe(&mut cluster, node);
    let request =
        wire::Request::NextRecords { topic: name("t"), group: name("g"), ranges: Vec::new(), from_range: 0 };
    let (for_list, reply) = round_trips(&mut cluster, node, request);
    let Reply::Ok(Payload::NextRecords(page)) = reply else { panic!("{reply:?}") };
    assert!(page.records.iter().map(|record| record.range).eq(63..127), "{page:?}");
    let request = wire::Request::GroupLag { topic: name("t"), group: name("g"), from_range: 0, max: 1000 };
    let (for_lag, reply) = round_trips(&mut cluster, node, request);
    let Reply::Ok(Payload::GroupLag(lag)) = reply else { panic!("{reply:?}") };
    assert_eq!((lag.records, lag.ranges.iter().filter_map(|range| range.oldest_ms).count()), (999, 64));
    assert!(for_list <= 8 && for_lag <= 8, "{for_list} and {for_lag} round trips");
}
