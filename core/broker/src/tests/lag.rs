//! What groups have not read: how much, for how long, and when they lose it.

use types::WallTime;
use wire::request::Subject;
use wire::response::{Explanation, GroupLag, RangeLag};

use super::*;
use crate::event::OfCluster;

pub(super) fn lag_of(group: &'static str) -> Request {
    Request::Admin(Admin::GroupLag { topic: name("t"), group: name(group), from_range: 0, max: 0 })
}

impl Bench {
    fn lag_told(&mut self, group: &'static str) -> GroupLag {
        let reply = self.ask(lag_of(group));
        let Reply::GroupLag(lag) = reply else { panic!("{reply:?}") };
        *lag
    }

    fn group_explained(&mut self, group: &'static str) -> Explanation {
        let subject = Subject::Group { topic: name("t"), group: name(group) };
        let reply = self.ask(Request::Cluster(OfCluster::Explain(subject)));
        let Reply::Explained(told) = reply else { panic!("{reply:?}") };
        *told
    }

    fn later(&mut self, ms: u64) {
        self.wall = WallTime(self.wall.0 + ms);
        self.pass(Duration::from_millis(ms));
    }

    fn read_as(&mut self, group: &'static str, member: Option<&'static str>, max: u32) -> usize {
        let member = member.and_then(name);
        let page = self.page(Fetch { group: name(group), member, max, ..fetch("t") });
        assert_eq!(self.ask(commit("t", group, &page.cursor)), Reply::Committed);
        page.values.len()
    }
}

fn facts<'a>(told: &'a Explanation, of: &str) -> Vec<std::borrow::Cow<'a, str>> {
    let facts = told.facts.iter().filter(|(name, _)| name == of.as_bytes());
    facts.map(|(_, value)| String::from_utf8_lossy(value)).collect()
}

fn put_keyed(bench: &mut Bench, numbers: std::ops::Range<usize>) {
    let keys: Vec<(String, String)> = numbers.map(|n| (format!("k{n}"), n.to_string())).collect();
    for pair in keys.chunks(7) {
        let records: Vec<(&str, &str)> = pair.iter().map(|(key, value)| (&**key, &**value)).collect();
        assert_eq!(
            bench.ask(produce_keyed("t", &records)),
            Reply::Stored(u32::try_from(records.len()).unwrap())
        );
    }
}

#[test]
fn the_oldest_unread_record_says_for_how_long() {
    let mut bench = Bench::with_topic();
    for value in ["0", "1", "2"] {
        assert_eq!(bench.ask(produce("t", &[value])), Reply::Stored(1));
        bench.later(1000);
    }
    let lag = bench.lag_told("g");
    assert_eq!((lag.records, lag.exact, lag.oldest_ms, lag.loses_in_ms), (3, true, Some(3000), None));
    let range = RangeLag { range: 0, records: 3, exact: true, oldest_ms: Some(3000), loses_in_ms: None };
    assert_eq!((lag.ranges, lag.more), (vec![range], false));
    assert_eq!(bench.read_as("g", None, 2), 2);
    let lag = bench.lag_told("g");
    assert_eq!((lag.records, lag.oldest_ms), (1, Some(1000)));
    assert_eq!(bench.read_as("g", None, 2), 1);
    let lag = bench.lag_told("g");
    assert_eq!((lag.records, lag.exact, lag.oldest_ms), (0, true, None));
    assert_eq!(bench.ask_as(NOBODY, lag_of("g")), failed(Reason::PermissionDenied));
}

#[test]
fn what_slices_of_a_split_range_lack_is_counted_record_by_record() {
    let mut bench = Bench::with_topic();
    put_keyed(&mut bench, 0..100);
    assert_eq!(bench.ask(split(0)), Reply::Split { left: 1, right: 2 });
    put_keyed(&mut bench, 100..150);
    let all = bench.lag_told("g");
    assert_eq!((all.records, all.exact), (150, true));
    // Each member owns one side, reads from where the parent begins, and gets on at its own pace.
    for who in ["a", "b", "c", "d"] {
        bench.page(Fetch { group: name("g"), member: name(who), max: 1, ..fetch("t") });
    }
    let (mut read, mut turn) = (0, 0_u32);
    while read < 150 {
        turn += 1;
        assert!(turn < 500, "{read} of 150");
        let who = ["a", "b", "c", "d", "a", "a"][turn as usize % 6];
        read += bench.read_as("g", Some(who), 1 + turn % 5);
        let lag = bench.lag_told("g");
        assert_eq!((lag.records, lag.exact), (150 - read as u64, true), "turn {turn}");
        assert_eq!(lag.ranges.iter().map(|range| range.records).sum::<u64>(), lag.records);
        assert_eq!(lag.oldest_ms.is_some(), lag.records > 0);
    }
    assert_eq!(bench.ask(merge(1, 2)), Reply::Merged { child: 3 });
    put_keyed(&mut bench, 150..160);
    let lag = bench.lag_told("g");
    assert_eq!((lag.records, lag.exact), (10, true));
    // Only some ranges are wanted.
    let reply = bench.ask(Request::Admin(Admin::GroupLag {
        topic: name("t"),
        group: name("g"),
        from_range: 3,
        max: 0,
    }));
    let Reply::GroupLag(lag) = reply else { panic!("{reply:?}") };
    assert_eq!(lag.ranges.iter().map(|range| (range.range, range.records)).collect::<Vec<_>>(), [(3, 10)]);
}

#[test]
fn a_group_is_told_when_retention_takes_what_it_has_not_read() {
    let mut bench = Bench::with(|config| {
        config.retention.age_ms_max = Some(3_600_000);
        config.segment_age = Some(Duration::from_secs(60));
    });
    assert_eq!(bench.ask(create("t")), Reply::Created);
    assert_eq!(bench.ask(produce("t", &["0", "1"])), Reply::Stored(2));
    assert_eq!(bench.lag_told("g").loses_in_ms, Some(3_660_000), "its segment ends, and is kept");
    bench.later(120_000);
    let left = bench.lag_told("g").loses_in_ms.unwrap();
    assert!((3_480_000..=3_600_000).contains(&left), "it ended before: {left}");
    assert_eq!(bench.read_as("g", None, 10), 2);
    assert_eq!(bench.lag_told("g").loses_in_ms, None, "it has read everything");
}

#[test]
fn the_furthest_behind_are_told_of_by_name_and_the_rest_as_a_number() {
    let mut bench = Bench::with(|config| config.lag.groups_max = 2);
    assert_eq!(bench.ask(create("t")), Reply::Created);
    assert_eq!(bench.ask(produce("t", &["0", "1", "2", "3", "4", "5"])), Reply::Stored(6));
    for (group, max) in [("one", 5), ("two", 4), ("three", 3), ("none", 6)] {
        assert_eq!(bench.read_as(group, None, max), max as usize);
    }
    assert_eq!(*bench.node.group_lags(), crate::GroupLags::default(), "nobody has looked yet");
    bench.later(20_000);
    let lags = bench.node.group_lags();
    let named: Vec<(&str, u64, Option<u64>)> =
        lags.groups.iter().map(|of| (&*of.group, of.lag.records, of.lag.oldest_ms)).collect();
    assert_eq!(
        named.iter().map(|(group, records, _)| (*group, *records)).collect::<Vec<_>>(),
        [("three", 3), ("two", 2)]
    );
    assert!(named.iter().all(|(_, _, age)| age.is_some()), "{named:?}");
    assert_eq!(lags.others, (2, 1));
    // Who reads and never commits is behind by everything.
    bench.page(Fetch { group: name("never"), member: name("m"), ..fetch("t") });
    bench.later(20_000);
    let lags = bench.node.group_lags();
    assert_eq!((&*lags.groups[0].group, lags.groups[0].lag.records), ("never", 6));
    assert_eq!(lags.others, (3, 3));
}

#[test]
fn a_group_that_reads_more_slowly_than_records_go_is_falling_behind() {
    let mut bench = Bench::with(|config| {
        config.retention.age_ms_max = Some(100_000);
        config.segment_age = Some(Duration::from_secs(30));
    });
    assert_eq!(bench.ask(create("t")), Reply::Created);
    for _ in 0..20 {
        assert_eq!(bench.ask(produce("t", &["x"; 50])), Reply::Stored(50));
    }
    let mut read = 0;
    for _ in 0..60 {
        bench.later(1000);
        read += bench.read_as("g", Some("m"), 1);
    }
    let lag = bench.lag_told("g");
    assert_eq!((lag.records, lag.exact), (1000 - read as u64, true));
    let pace = lag.pace.unwrap();
    assert!((900..=1100).contains(&pace), "a record in a second: {pace}");
    let told = bench.group_explained("g");
    assert_eq!(&told.cause[..], b"falling_behind", "{told:?}");
    assert_eq!(facts(&told, "loses_records_in_ms").len(), 1);
}

#[test]
fn who_waits_is_told_of_with_since_when_and_for_what() {
    let mut bench = Bench::with_topic();
    assert_eq!(bench.ask(produce("t", &["0"])), Reply::Stored(1));
    bench.read_as("g", Some("m"), 10);
    let waiting = Fetch { group: name("g"), member: name("m"), wait_ms: 20_000, ..fetch("t") };
    let id = bench.send(Request::Fetch(waiting));
    bench.settle();
    bench.later(3000);
    let told = bench.group_explained("g");
    assert_eq!(facts(&told, "parked"), ["m: for 3000 ms, 17000 ms left: it has read everything there is"]);
    assert_eq!(
        facts(&told, "member"),
        ["m: 1 ranges, has had a poll or stream open at node for 3000 ms, given records 3000 ms ago"]
    );
    // Records of another topic wake nobody, and those of its own end the wait.
    assert_eq!(bench.ask(produce("t", &["1"])), Reply::Stored(1));
    assert!(bench.reply(id).is_some());
    let told = bench.group_explained("g");
    assert_eq!(facts(&told, "parked"), [""; 0]);
    assert_eq!(facts(&told, "member"), ["m: 1 ranges, silent for 0 ms, given records 0 ms ago"]);
    assert_eq!(facts(&told, "unread"), ["range 0: 1 records, the oldest for 0 ms"]);
}
