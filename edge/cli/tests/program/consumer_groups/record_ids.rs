//! Record ids, and commits after any record.

use std::io::Read;
use std::process::Stdio;

use client::{Client, CommitMode, Compression, Consumed, Event, Options, Record, Start, StreamConsumer};

use super::Topic;
use super::command_line::command;
use crate::process::node::{start_cluster, three_nodes};
use crate::process::{Fixture, wait_for};

impl Topic {
    fn next_record(&self, consumer: &mut StreamConsumer) -> Option<Consumed> {
        loop {
            if let Event::Record(record) = self.run(consumer.next_record())?.unwrap() {
                return Some(record);
            }
        }
    }
}

fn number(record: &Record) -> u32 {
    str::from_utf8(&record.value).unwrap().parse().unwrap()
}

#[test]
fn a_consumer_that_crashes_at_record_350_resumes_there() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    topic.produce(0..1000);
    for (group, mode) in [("auto", CommitMode::Auto), ("manual", CommitMode::Manual)] {
        let builder = topic.client.stream_consumer("t").group(group).commit_mode(mode);
        for first in [0, 350, 350] {
            let mut consumer = topic.run(builder.clone().open()).unwrap();
            for expected in first..=350 {
                let record = topic.next_record(&mut consumer).unwrap();
                assert_eq!(number(&record), expected, "{group}");
                if mode == CommitMode::Manual && expected < 350 {
                    topic.run(consumer.commit_record(&record)).unwrap();
                }
            }
            topic.run(consumer.close()).unwrap();
        }
    }
}

#[test]
fn every_record_gives_a_cursor_and_a_commit_that_neither_skip_nor_repeat() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    topic.produce(0..8);
    topic.run(topic.client.split_range("t", 0)).unwrap();
    topic.produce(8..16);
    topic.run(topic.client.merge_ranges("t", 1, 2)).unwrap();
    topic.produce(16..24);
    let builder = topic.client.stream_consumer("t").follow(false);
    let mut consumer = topic.run(builder.clone().open()).unwrap();
    let mut seen = Vec::new();
    while let Some(record) = topic.next_record(&mut consumer) {
        seen.push(number(&record));
        let mut all = topic.read_to_end(builder.clone().start(Start::Cursor(record.cursor().unwrap())));
        all.extend(&seen);
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter(0..24), "after {seen:?}");
    }
    let mut committed = Vec::from_iter((0..24).map(|_| {
        let mut member = topic.run(topic.member().commit_mode(CommitMode::Manual).open()).unwrap();
        let record = topic.next_record(&mut member).unwrap();
        topic.run(member.commit_id(&record.id.unwrap().to_string())).unwrap();
        topic.run(member.close()).unwrap();
        number(&record)
    }));
    committed.sort_unstable();
    assert_eq!((seen.len(), committed), (24, Vec::from_iter(0..24)));
}

#[test]
fn forwarded_requests_for_many_ranges_are_acknowledged_with_ids() {
    let nodes = three_nodes();
    let _brokers = start_cluster(&nodes);
    let topic = Topic::create(&nodes[0].fixture, 4);
    let record = |n: u32| {
        let key = (!n.is_multiple_of(5)).then(|| n.to_string().into());
        Record { key, value: format!("{n:0300}").into(), timestamp: 0, headers: Vec::new() }
    };
    let records = Vec::from_iter((0..20).map(record));
    for node in &nodes {
        let options = Options::new(node.fixture.address(), "admin", "admin123");
        let options = Options { compression: Compression::Lz4, direct_routing: false, ..options };
        let client = topic.run(Client::connect_with(options)).unwrap();
        let mut producer = client.producer("t", 1);
        let receipts = topic.run(producer.send_with_receipts(records.iter().collect())).unwrap();
        topic.run(producer.flush()).unwrap();
        let mut ids = Vec::from_iter(receipts.into_iter().filter_map(|it| topic.run(it.stored()).unwrap()));
        ids.extend(topic.run(client.produce_with_ids("t", &records)).unwrap());
        let fetch =
            |id: &client::RecordId| topic.run(topic.client.fetch_record("t", &id.to_string())).unwrap();
        assert_eq!(Vec::from_iter(ids.iter().map(fetch)), [&records[..]; 2].concat());
    }
}

#[test]
fn a_pattern_goes_on_without_a_topic_that_may_only_be_described() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    let admin = &topic.client;
    topic.run(admin.create_topic("t2", 0)).unwrap();
    topic.run(admin.create_user("reader", "reader-password", &[])).unwrap();
    topic.run(admin.grant_acl("reader", "consume", "t")).unwrap();
    topic.run(admin.grant_acl("reader", "describe", "t2")).unwrap();
    let mut options = Options::new(fixture.address(), "reader", "reader-password");
    options.discovery_interval = std::time::Duration::from_millis(5);
    let builder =
        topic.run(Client::connect_with(options)).unwrap().stream_consumer("t*").start(Start::Time(1));
    let mut consumers = [builder.clone(), builder.group("g")].map(|it| topic.run(it.open()).unwrap());
    for consumer in &mut consumers {
        topic.until(consumer, "topic_denied").unwrap();
        assert_eq!(consumer.topic(), "t2");
    }
    let mut read = |name: &str| {
        let record = Record { key: None, value: "v".into(), timestamp: 0, headers: Vec::new() };
        topic.run(admin.produce(name, &[record])).unwrap();
        for consumer in &mut consumers {
            let events = std::iter::repeat_with(|| topic.run(consumer.next()).unwrap().unwrap().kind());
            assert!(events.take_while(|kind| *kind != "records").all(|kind| kind != "topic_denied"));
            assert_eq!(consumer.topic(), name);
        }
    };
    (0..30).for_each(|_| read("t"));
    topic.run(admin.grant_acl("reader", "consume", "t2")).unwrap();
    read("t2");
    topic.run(consumers[1].commit()).unwrap();
}

#[test]
fn the_command_line_prints_reads_and_starts_from_ids() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let _topic = Topic::create(&fixture, 1);
    let output = |line: &str| command(&fixture, fixture.port, line).output().unwrap();
    let lines = |line: &str| {
        let output = output(line);
        assert!(output.status.success(), "{line}: {output:?}");
        Vec::from_iter(String::from_utf8(output.stdout).unwrap().lines().map(String::from))
    };
    let ids = lines("produce t --sample 5 --print-ids");
    let values = lines("consume t");
    let expected = Vec::from_iter((0..5).map(|at| format!("{}\t{}", ids[at], values[at])));
    assert_eq!(lines("consume t --print-ids"), expected);
    assert_eq!(lines("consume t --print-ids --last 2"), expected[3..]);
    assert_eq!(lines(&format!("consume t --print-ids --id {}", ids[2])), expected[2..3]);
    assert_eq!(lines(&format!("consume t --from-id {}", ids[2])), values[2..]);
    assert!(lines("consume t --json")[4].starts_with(&format!(r#"{{"id":"{}","#, ids[4])));
    assert_eq!(lines(&format!("consume t --group g --from-id {}", ids[3])), values[3..]);
    lines(&format!("group reset t g --to-id {} --yes", ids[1]));
    assert_eq!(lines("consume t --group g"), values[1..]);
    let typo = output(&format!("consume t --id {}0", ids[2]));
    assert!(String::from_utf8_lossy(&typo.stderr).contains("invalid_record_id"), "{typo:?}");
}

#[test]
fn a_group_does_not_commit_what_the_reader_of_its_pipe_has_not_finished() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    let topic = Topic::create(&fixture, 1);
    topic.produce(1000..2000);
    let lag =
        |group: &str| topic.run(topic.client.group_lag("t", group.as_bytes())).map_or(0, |it| it.records);
    let spawn = |line: &str| {
        let mut reader = command(&fixture, fixture.port, line);
        let mut child = reader.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        (child.stdout.take().unwrap(), child)
    };
    // This reader may have read ahead, and handled none.
    let (mut pipe, child) = spawn("consume t --group failed");
    pipe.read_exact(&mut [0; 351 * 5]).unwrap();
    drop(pipe);
    let output = child.wait_with_output().unwrap();
    let again = command(&fixture, fixture.port, "consume t --group failed --limit 1").output().unwrap();
    assert_eq!(String::from_utf8(again.stdout).unwrap(), "1000\n");
    let warning = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && warning.contains("are not committed"), "{warning}");

    // A follower commits what its reader has outlived, and nothing of a burst that ends the reader.
    let (mut pipe, child) = spawn("consume t --group exact --follow");
    pipe.read_exact(&mut [0; 1000 * 5]).unwrap();
    wait_for("the commit", || {
        topic.run(topic.client.group_lag("t", b"exact")).is_ok_and(|it| it.records == 0)
    });
    topic.produce(2000..2100);
    pipe.read_exact(&mut [0; 50 * 5]).unwrap();
    drop(pipe);
    let warning = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
    assert!(warning.contains("commits 1000 record"), "{warning}");
    let advice = warning.rsplit("`malachi ").next().unwrap().trim_end_matches(['`', '\n']);
    assert!(command(&fixture, fixture.port, advice).output().unwrap().stdout.starts_with(b"1000\n"));
    assert_eq!(lag("exact"), 100);

    // This reader outlives the command, which therefore cannot see it fail.
    let outlived = command(&fixture, fixture.port, "consume t --group ahead --limit 7").output().unwrap();
    let warning = String::from_utf8(outlived.stderr).unwrap();
    assert!(warning.contains("still running. The group commits 7 record(s)"), "{warning}");
    assert_eq!(lag("ahead"), 1093);
    let full = std::fs::File::create("/dev/full").unwrap();
    assert!(
        !command(&fixture, fixture.port, "consume t --group exact")
            .stdout(full)
            .output()
            .unwrap()
            .status
            .success()
    );
    assert_eq!(lag("exact"), 100);
}
