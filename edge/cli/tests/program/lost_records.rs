//! What readers and operators see of lost records, before and after `topic accept-loss`.

use std::process::Command;

use crate::backup::{ok, refused};
use crate::explain::wait_told;
use crate::kafka_clients::install;
use crate::process::{Broker, Fixture, ports, wait_for};
use crate::shell::{outcome, text};

/// A broker whose topic `t` has three partitions. One bit has flipped in the only copy of a batch of partitions 0 and 2.
struct Damaged {
    // Stops before its directory is removed.
    _broker: Broker,
    fixture: Fixture,
    kafka: String,
}

impl Damaged {
    fn start() -> Self {
        let [port] = ports::allocate();
        let fixture = Fixture::new().with("MALACHI_KAFKA_PORT", &port.to_string());
        let broker = fixture.start();
        ok(&fixture, "topic create t --partitions 3");
        for partition in 0..3 {
            for value in ["before", "middle", "after"] {
                crate::process::write(&fixture.dir.path().join("input"), &format!("{value}-{partition}\n"));
                fixture
                    .run(&format!("produce t --partition {partition} --file input --compression none"))
                    .unwrap();
            }
        }
        assert!(broker.stop().success());
        fixture.corrupt_record(b"middle-0");
        fixture.corrupt_record(b"middle-2");
        let mut broker = fixture.start();
        broker.allow_log("malachi_server::log_events");
        let kafka = format!("{}:{port}", fixture.host);
        Self { _broker: broker, fixture, kafka }
    }

    /// The broker finds both batches by itself, because their segments were open when it stopped.
    fn await_failed_health(&self) {
        wait_for("the cluster to be unhealthy", || {
            let health = self.fixture.cli("cluster health").output().unwrap();
            !health.status.success() && format!("{health:?}").contains("of partition 0, and has 1 more gap")
        });
    }

    fn accept(&self) {
        self.await_failed_health();
        let report = ok(&self.fixture, "topic accept-loss t --yes");
        for line in ["1 record(s) at offset 1 of partition 0", "offset 1 of partition 2", "2 gap(s)"] {
            assert!(report.contains(line), "{report}");
        }
    }
}

fn sorted_lines(output: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(output.lines());
    lines.sort_unstable();
    lines
}

const INTACT: [&str; 7] = ["after-0", "after-1", "after-2", "before-0", "before-1", "before-2", "middle-1"];

#[test]
fn consume_and_health_fail_until_the_loss_is_accepted() {
    let damaged = Damaged::start();
    let fixture = &damaged.fixture;
    let consumed = fixture.cli("consume t").output().unwrap();
    assert_eq!(sorted_lines(&text(&consumed.stdout)), INTACT);
    assert!(!consumed.status.success() && text(&consumed.stderr).contains("accept-loss"), "{consumed:?}");
    damaged.await_failed_health();
    wait_told(fixture, "topic list", &["offline"]);
    wait_told(fixture, "explain topic t", &["2 stalled", "data_loss"]);
    refused(fixture, "topic accept-loss t", &["requires --yes"]);

    damaged.accept();
    let consumed = fixture.cli("consume t").output().unwrap();
    assert!(consumed.status.success() && text(&consumed.stderr).contains("lost"), "{consumed:?}");
    wait_for("the cluster to be healthy", || fixture.run("cluster health").is_ok());
    assert!(ok(fixture, "topic accept-loss t").contains("no known gap"));
}

#[test]
fn import_does_not_finish_without_the_lost_records() {
    let damaged = Damaged::start();
    let target = Fixture::new();
    let _broker = target.start();
    let import = format!("import kafka {} --finish --yes", damaged.kafka);
    target.run(&import).unwrap_err();
    damaged.accept();
    target.run(&import).unwrap();
    assert_eq!(sorted_lines(&ok(&target, "consume t")), INTACT);
}

#[test]
fn accepted_loss_fails_no_backup_or_restore() {
    let damaged = Damaged::start();
    let location = damaged.fixture.dir.path().join("location");
    let create = format!("backup create {}", location.display());
    refused(&damaged.fixture, &create, &["partition 0", "partition 2"]);
    damaged.accept();
    let created = damaged.fixture.cli(&create).output().unwrap();
    assert!(created.status.success() && text(&created.stderr).contains("the backup lacks"), "{created:?}");
    ok(&damaged.fixture, &format!("backup verify {}", location.display()));
    let target = Fixture::new();
    let mut broker = target.start();
    broker.allow_log("consumer skipped records");
    ok(&target, &format!("restore {}", location.display()));
    assert_eq!(sorted_lines(&ok(&target, "consume t")), INTACT);
}

#[test]
fn restore_keeps_a_loss_that_a_tiering_round_has_recorded() {
    let damaged = Damaged::start();
    let source = &damaged.fixture;
    let location = source.dir.path().join("location");
    std::fs::create_dir(&location).unwrap();
    ok(source, &format!("tier enable {}", location.display()));
    ok(source, "topic alter t --tier on");
    let restore = format!("restore {} --allow-gaps", location.display());
    let target = Fixture::new();
    let mut broker = target.start();
    broker.allow_log("consumer skipped records");
    wait_for("a backup with all records", || {
        let _ = source.run("tier backup");
        target.run(&format!("{restore} --dry-run --json")).is_ok_and(|plan| plan.contains("\"records\":7"))
    });
    ok(&target, &restore);
    assert!(target.run("consume t").unwrap_err().contains("accept-loss"));
    assert!(ok(&target, "topic accept-loss t --yes").contains("2 gap(s)"));
    assert_eq!(sorted_lines(&ok(&target, "consume t")), INTACT);
}

#[test]
#[ignore = "needs kcat"]
fn kcat_stops_at_a_corrupt_batch_until_the_loss_is_accepted() {
    let damaged = Damaged::start();
    let kcat = |partition: &str| {
        let mut kcat = Command::new("kcat");
        kcat.args(["-b", &damaged.kafka, "-C", "-t", "t", "-p", partition, "-e", "-q"]).output().unwrap()
    };
    for partition in ["0", "2"] {
        let read = kcat(partition);
        assert_eq!(text(&read.stdout), format!("before-{partition}\n"));
        assert!(!read.status.success() && text(&read.stderr).contains("Invalid message"), "{read:?}");
    }
    assert_eq!(text(&kcat("1").stdout), "before-1\nmiddle-1\nafter-1\n");
    damaged.accept();
    assert_eq!(text(&kcat("0").stdout), "before-0\nafter-0\n");
}

#[test]
#[ignore = "needs java, python"]
fn java_consumers_throw_at_a_corrupt_batch_and_go_on_once_the_loss_is_accepted() {
    let damaged = Damaged::start();
    damaged.await_failed_health();
    ok(&damaged.fixture, "config set --group workers share.auto.offset.reset=earliest");
    ok(
        &damaged.fixture,
        "config set --group ordered share.auto.offset.reset=earliest malachi.key.order=true",
    );
    let accept = damaged.fixture.cli("topic accept-loss t --yes");
    let mut java = install::java();
    java.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/program/kafka_clients/LostRecords.java"));
    java.arg(&damaged.kafka).arg(accept.get_program()).args(accept.get_args());
    java.envs(accept.get_envs().filter_map(|(name, value)| Some((name, value?))));
    outcome(&mut java).unwrap();
}
