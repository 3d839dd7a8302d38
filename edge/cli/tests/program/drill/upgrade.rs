//! The upgrade drill: from the previous release to this build, back and forward again, with native and Kafka clients.
//! It then finalizes, which must end the way back. It repeats that from this build to the canary, which also raises
//! the format.
//!
//! `make drill-upgrade` builds the other binaries. The `canary` feature adds a machine version, a
//! command, a cluster flag and an on-disk format.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::load::Load;
use super::rig::{Rig, Volumes, assert_available_during};
use super::{DrillConfig, Random, metadata};
use crate::kafka_clients::install::python;
use crate::process::node::Node;
use crate::process::{Fixture, wait_for};

const CURRENT: &str = env!("CARGO_BIN_EXE_malachi");
const CAP: &str = "MALACHI_RA_MACHINE_VERSION";
const DELAY: &str = "MALACHI_BALANCE_DELAY_MS";
/// A vnode for each node, and the cluster's own.
const RAFT_GROUPS: usize = 4;
const CANARY_RELEASE: &str = concat!(env!("CARGO_PKG_VERSION"), "-canary");
const CANARY_COMMAND: &str = "flag enable canary-command --yes";
const CANARY_FLAG: &str = "flag enable canary";

pub(crate) fn run(config: DrillConfig) {
    let new = std::env::var("DRILL_NEW_BINARY").expect("run `make drill-upgrade`");
    let mut order = [0, 1, 2];
    Random::new(config.seed).shuffle(&mut order);
    let old = std::env::var("DRILL_OLD_BINARY").expect("run `make drill-upgrade`");
    let mut rig = Rig::start_with(&[], Volumes::Plain, |fixture| {
        fixture.binary = Some(old.clone());
        fixture.env.push((DELAY.to_owned(), "5s".to_owned()));
        with_kafka_port(fixture);
    });
    wait_for("a vnode for each node", || {
        rig.nodes.iter().all(|node| node.metric("malachi_raft_groups") == Some(RAFT_GROUPS as u64))
    });
    let load = rig.load();
    let mut kafka = KafkaClients::start(&rig);
    upgrade_from_previous(&mut rig, &load, &mut kafka, order, &old);
    finalize_current(&mut rig, &load, &mut kafka, order[0], &old);
    kafka.check("finish");
    drop(kafka);
    upgrade_to_canary(&mut rig, &load, order, &new);
    rig.finish(load, "Upgrade", config);
}

fn upgrade_from_previous(rig: &mut Rig, load: &Load, kafka: &mut KafkaClients, order: [usize; 3], old: &str) {
    let original_formats = formats(rig);
    let version = status(rig)["machine_version"].as_u64().unwrap();
    kafka.check("progress");
    kafka.check("share groups");
    for binary in [CURRENT, old, CURRENT] {
        for index in order {
            roll(rig, load, &[index], binary);
            kafka.check("progress");
        }
        // The nodes are compared at one index of their logs, which each transaction moves.
        kafka.check("pause");
        assert_eq!(status(rig)["machine_version"], version);
        assert_eq!(formats(rig), original_formats);
        assert_eq!(metadata::assert_equal(&rig.nodes), RAFT_GROUPS);
    }
}

/// This release changes no file format, so the previous one still starts. It must serve no client.
fn finalize_current(rig: &mut Rig, load: &Load, kafka: &mut KafkaClients, index: usize, old: &str) {
    assert_eq!(status(rig)["rollback_free"], true);
    kafka.check("progress");
    raise_version(rig, index);
    assert_eq!(status(rig)["rollback_free"], false);
    rig.await_recovery(load, "finalized".to_owned(), Duration::ZERO, Duration::ZERO);
    kafka.check("progress");

    let began = Instant::now();
    rig.stop(index);
    let installed = rig.nodes[index].fixture.binary.replace(old.to_owned());
    assert_refuses_to_serve(&rig.nodes[index], load);
    rig.nodes[index].fixture.binary = installed;
    rig.start_node(index);
    let description = format!("{} refused to serve after a rollback", rig.nodes[index].name);
    rig.await_recovery(load, description, began.elapsed(), Duration::ZERO);
    kafka.check("progress");
}

/// Runs a stopped node for a while. It must find that the metadata is too new, and must not disturb the others.
fn assert_refuses_to_serve(node: &Node, load: &Load) {
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut broker = node.fixture.spawn_with_stderr(log.reopen().unwrap());
    wait_for("the refusal", || {
        let output = std::fs::read_to_string(log.path()).unwrap();
        assert!(!broker.has_exited() && !node.is_ready(), "{} exited or serves: {output}", node.name);
        output.contains("stopped applying entries")
    });
    assert_available_during(load, Duration::from_secs(1), "a rollback is refused");
    let readiness = node.fixture.http("/ready").unwrap();
    assert!(readiness.contains("version_mismatch"), "{readiness}");
    broker.kill();
}

fn upgrade_to_canary(rig: &mut Rig, load: &Load, order: [usize; 3], new: &str) {
    let [first, second, last] = order;
    let original_formats = formats(rig);
    let version = status(rig)["machine_version"].as_u64().unwrap();
    rig.cli(first, "topic create limited --retention 90d --retention-size 1GiB").unwrap();
    rig.nodes[first].fixture.env.push((CAP.to_owned(), version.to_string()));
    roll(rig, load, &[first, second], new);
    assert_blocked_by(rig, second, last);
    // The old node now receives a command and a peer message that it does not know.
    assert!(rig.cli(second, CANARY_COMMAND).is_err());
    roll(rig, load, &[last], new);
    for index in order {
        for command in ["upgrade finalize --yes", CANARY_COMMAND] {
            let refusal = rig.cli(index, command).unwrap_err();
            assert!(refusal.contains("upgrade_pending"), "{command}: {refusal}");
        }
    }
    assert_rollback_is_free(rig, version, &original_formats);
    roll(rig, load, &order, CURRENT);
    await_limits(rig);
    roll(rig, load, &order, new);

    rig.nodes[first].fixture.env.pop();
    wait_for("a safe moment to stop", || {
        rig.cli(second, &format!("upgrade check {}", rig.nodes[first].name)).is_ok()
    });
    rig.restart(load, first, "without its version cap");
    finalize(rig, load, first);
    rig.cli(second, CANARY_COMMAND).unwrap();
    assert_rollback_is_refused(rig, load, last);
    await_limits(rig);
}

fn assert_blocked_by(rig: &Rig, via: usize, old_node: usize) {
    let old_node = &rig.nodes[old_node].name;
    for (command, cause) in [
        (CANARY_FLAG, format!("that flag: {old_node}.")),
        ("upgrade finalize --yes", format!("{old_node} runs release")),
    ] {
        let refusal = rig.cli(via, command).unwrap_err();
        assert!(refusal.contains(&cause), "{command}: {refusal}");
    }
}

/// Returns the output of `upgrade finalize`.
fn raise_version(rig: &Rig, via: usize) -> String {
    let version = status(rig)["machine_version"].as_u64();
    let original_formats = formats(rig);
    wait_for("nothing to block the upgrade", || rig.cli(via, "upgrade check").is_ok());
    let output = rig.cli(via, "upgrade finalize --yes").unwrap();
    wait_for("the new machine version", || status(rig)["machine_version"].as_u64() > version);
    assert_eq!(formats(rig), original_formats, "finalizing changes no format");
    output
}

/// Raises the machine version and then the format, to those of the canary.
fn finalize(rig: &mut Rig, load: &Load, via: usize) {
    assert!(raise_version(rig, via).contains(CANARY_FLAG));
    rig.cli(via, &format!("{CANARY_FLAG} --yes")).unwrap();
    let is_raised = |marker: &String| marker.ends_with(&format!("requires={CANARY_RELEASE}\n"));
    wait_for("every marker to require the new release", || markers(rig).iter().all(is_raised));
    let description = format!("finalized {CANARY_RELEASE}, and raised the format");
    rig.await_recovery(load, description, Duration::ZERO, Duration::ZERO);
}

fn assert_rollback_is_refused(rig: &mut Rig, load: &Load, index: usize) {
    let began = Instant::now();
    rig.stop(index);
    let installed = rig.nodes[index].fixture.binary.replace(CURRENT.to_owned());
    rig.assert_refuses_to_start(index, 78, &format!("{CANARY_RELEASE} or newer"));
    assert_available_during(load, Duration::from_secs(1), "a rollback is refused");
    rig.nodes[index].fixture.binary = installed;
    rig.start_node(index);
    let description = format!("{} refused a rollback with exit 78", rig.nodes[index].name);
    rig.await_recovery(load, description, began.elapsed(), Duration::ZERO);
}

fn await_limits(rig: &Rig) {
    let has_limits = |policy: String| policy.contains("7776000000") && policy.contains("1073741824");
    wait_for("every node to show 90 days and 1 GiB", || {
        (0..3).all(|index| rig.cli(index, "policy get limited --json").is_ok_and(has_limits))
    });
}

fn roll(rig: &mut Rig, load: &Load, nodes: &[usize], binary: &str) {
    for index in nodes {
        // As the guide says: this release's command line, also against nodes of the previous one.
        let mut wait = crate::shell::binary();
        wait.args(["cluster", "wait", "--timeout", "3m", "--user", "admin", "--brokers"]);
        wait.arg(rig.nodes[*index].fixture.address()).env("MALACHI_PASS", "admin123");
        crate::shell::outcome(&mut wait).unwrap();
        rig.nodes[*index].fixture.binary = Some(binary.to_owned());
        rig.restart(load, *index, &format!("as {}", binary.rsplit('/').next().unwrap()));
    }
}

fn status(rig: &Rig) -> Value {
    serde_json::from_str(&rig.cli(0, "upgrade status --json").unwrap()).unwrap()
}

fn markers(rig: &Rig) -> Vec<String> {
    let dirs = rig.nodes.iter().flat_map(|node| [node.fixture.log_dir(), node.fixture.raft_dir()]);
    dirs.map(|dir| std::fs::read_to_string(dir.join("malachi.format")).unwrap()).collect()
}

fn formats(rig: &Rig) -> Vec<String> {
    markers(rig).iter().map(|marker| marker.lines().next().unwrap().to_owned()).collect()
}

#[track_caller]
fn assert_rollback_is_free(rig: &Rig, version: u64, original_formats: &[String]) {
    let status = status(rig);
    assert!(status["machine_version"] == version && status["rollback_free"] == true, "{status}");
    assert_eq!(formats(rig), original_formats);
    metadata::assert_equal(&rig.nodes);
}

fn with_kafka_port(fixture: &mut Fixture) {
    let address = kafka_address(fixture);
    fixture.env.push(("MALACHI_KAFKA_PORT".to_owned(), "9092".to_owned()));
    fixture.env.push(("MALACHI_KAFKA_ADVERTISED_ADDRESS".to_owned(), address));
}

fn kafka_address(fixture: &Fixture) -> String {
    format!("[{}]:9092", fixture.host)
}

/// Runs `kafka_clients/upgrade.py` until it is dropped.
struct KafkaClients(Child);

impl KafkaClients {
    fn start(rig: &Rig) -> Self {
        for topic in ["input", "output"] {
            rig.cli(0, &format!("topic create {topic} --partitions 1")).unwrap();
        }
        let bootstrap = rig.nodes.each_ref().map(|node| kafka_address(&node.fixture)).join(",");
        let mut command = python();
        command.args(["-B", "tests/program/kafka_clients/upgrade.py", &bootstrap]);
        Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    #[track_caller]
    fn check(&mut self, name: &str) {
        writeln!(self.0.stdin.as_mut().unwrap(), "{name}").expect("the Kafka clients have not failed");
        let mut reply = String::new();
        BufReader::new(self.0.stdout.as_mut().unwrap()).read_line(&mut reply).unwrap();
        assert_eq!(reply, "ok\n", "the Kafka clients' check {name:?} failed");
    }
}

impl Drop for KafkaClients {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}
