//! Follows the guides: takes the commands from their pages, and runs them in Bash against real brokers.
//!
//! `deploy/check` does the same for containers and Kubernetes. A unit test parses the commands of all pages.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::kafka_clients::install;
use crate::process::ports::{self, Block};
use crate::process::{Fixture, wait_until, write};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const KAFKA_ADDRESS: &str = "127.0.0.1:9092";
const LAG: &str = "docs/developers/consumer-groups.md";
const TUTORIAL: &str = "docs/developers/tutorial.md";

/// The code blocks between a heading and the next one. Of a `console` block, only what the reader types.
fn blocks(page: &str, heading: &str) -> Vec<String> {
    let text = fs::read_to_string(Path::new(REPOSITORY).join(page)).unwrap();
    let section = text.split_once(&format!("# {heading}\n")).expect(heading).1.split("\n##").next().unwrap();
    let typed = |block: &str| {
        let (language, code) = block.split_once('\n').unwrap();
        let code = code.replace("\\\n", "");
        let prompt = if language == "console" { "$ " } else { "" };
        let lines = code.lines().filter_map(|line| line.strip_prefix(prompt));
        lines.map(|line| line.split("  # ").next().unwrap().to_owned() + "\n").collect()
    };
    section.split("```").skip(1).step_by(2).map(typed).collect()
}

fn commands(page: &str, heading: &str) -> String {
    blocks(page, heading).concat()
}

/// Adapts a script to the test. Fails if the page no longer has that text.
#[track_caller]
fn replace(script: &str, old: &str, new: &str) -> String {
    assert!(script.contains(old), "no {old} in\n{script}");
    script.replace(old, new)
}

/// A running script. Dropping it kills every process that it started.
struct Shell {
    child: Child,
    output: tempfile::NamedTempFile,
}

impl Shell {
    /// Runs `script` with the variables and the directory of `model`, and with the binary on its path.
    fn start(model: &Command, script: &str) -> Self {
        assert!(!script.contains("://") && !script.contains(KAFKA_ADDRESS), "leaves the test:\n{script}");
        let mut bash = Command::new("bash");
        for (name, value) in model.get_envs() {
            match value {
                Some(value) => bash.env(name, value),
                None => bash.env_remove(name),
            };
        }
        let binaries = Path::new(env!("CARGO_BIN_EXE_malachi")).parent().unwrap();
        bash.env("PATH", format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap()));
        let output = tempfile::NamedTempFile::new().unwrap();
        let file = File::options().append(true).open(&output).unwrap();
        bash.args(["-euo", "pipefail", "-c", script]).current_dir(model.get_current_dir().unwrap());
        bash.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        Self { child: bash.process_group(0).spawn().unwrap(), output }
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    #[track_caller]
    fn wait_for_output(&mut self, text: &str) -> String {
        wait_until(|| self.child.try_wait().unwrap().is_some() || self.output().contains(text));
        let output = self.output();
        assert!(output.contains(text), "no {text} in\n{output}");
        output
    }

    /// Returns the output once all commands have succeeded. They take longer than one wait may.
    #[track_caller]
    fn finish(mut self) -> String {
        let has_ended = (0..3).any(|_| wait_until(|| self.child.try_wait().unwrap().is_some()));
        assert!(has_ended && self.child.wait().unwrap().success(), "{}", self.output());
        self.output()
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        drop(Command::new("kill").args(["-KILL", "--", &format!("-{}", self.child.id())]).output());
        drop(self.child.wait());
    }
}

/// Runs `script`, whose output must contain `expected`.
#[track_caller]
fn follow(fixture: &Fixture, script: &str, expected: &str) -> String {
    let output = Shell::start(&fixture.cli(""), script).finish();
    assert!(output.contains(expected), "no {expected} in\n{output}");
    output
}

fn python() -> String {
    shlex::try_quote(install::python().get_program().to_str().unwrap()).unwrap().into_owned()
}

#[test]
#[ignore = "needs kcat, python"]
fn readme_keeps_keys_in_order_through_a_kill_in_a_queue_and_in_an_elastic_topic() {
    let fixture = Fixture::new();
    let ports = Block::claim();
    let kafka_port = ports.first() + 100;
    let kafka = format!("127.0.0.1:{kafka_port}");
    let mut model = crate::shell::binary();
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("MALACHI_")) {
        model.env_remove(name);
    }
    model.current_dir(&fixture.dir).env("MALACHI_KAFKA_PORT", kafka_port.to_string());
    model.envs(["MALACHI_PORT", "MALACHI_TCP_PORT"].map(|name| (name, ports.first().to_string())));

    let split = blocks("README.md", "Watch a topic split");
    let mut cluster =
        Shell::start(&model, &replace(&split[0], "make run", "malachi cluster local run --nodes 3"));
    cluster.wait_for_output("cluster local start");

    // The keys count to 20 instead of 600.
    let script = commands("README.md", "Grow a cluster, and kill a node") + &split[1];
    let script = replace(&replace(&script, "seq 600", "seq 20"), "300000", "10000");
    let output = Shell::start(&model, &replace(&script, KAFKA_ADDRESS, &kafka)).finish();
    assert_eq!(output.matches("10000 records, 0 out of order").count(), 2, "{output}");

    let script = commands("README.md", "Run more workers than partitions, in key order");
    let script = replace(&script, "python3 -m venv .venv && .venv/bin/pip install -q confluent-kafka", "");
    let script = replace(&script, ".venv/bin/python ", &format!("{} -B \"$REPOSITORY\"/", python()));
    model.env("REPOSITORY", REPOSITORY);
    let scheduled_at = Instant::now();
    let mut ledger = Shell::start(&model, &replace(&script, KAFKA_ADDRESS, &kafka));
    ledger.wait_for_output("bob:interest accept");
    assert!(scheduled_at.elapsed() >= Duration::from_secs(10), "the scheduled job has run early");
    let output = ledger.wait_for_output("ann:close    accept");
    let (before_close, _) = output.split_once("ann:close").unwrap();
    assert!(
        before_close.contains("ann:deposit  release") && before_close.contains("ann:deposit  accept"),
        "{output}"
    );
}

#[test]
#[ignore = "needs python"]
fn queue_guide_gives_a_job_to_its_worker() {
    const PAGE: &str = "docs/developers/queues.md";
    let [kafka_port] = ports::allocate();
    let fixture = Fixture::new()
        .with("MALACHI_KAFKA_PORT", &kafka_port.to_string())
        .with("MALACHI_KAFKA_ANONYMOUS_USER", "admin");
    let _broker = fixture.start();
    let [setup, worker] = &blocks(PAGE, "Run a queue")[..] else { panic!("expected a script and a worker") };
    follow(&fixture, setup, "Appended 1 record");
    let options = ["Retry with a pause", "Run long jobs", "Keep the jobs that fail"];
    follow(&fixture, &options.map(|heading| commands(PAGE, heading)).concat(), "dlq.images");

    write(
        &fixture.dir.path().join("worker.py"),
        &replace(worker, KAFKA_ADDRESS, &format!("127.0.0.1:{kafka_port}")),
    );
    let mut worker = Shell::start(&fixture.cli(""), &format!("{} -u worker.py", python()));
    worker.wait_for_output("resizing b'photo-1.png'");
    follow(&fixture, &commands(PAGE, "Find out why a queue is slow"), "dead_letter_topic");
    follow(&fixture, &blocks(PAGE, "Replay dead letters")[0], "no new dead letters");
}

#[test]
fn backup_guide_restores_a_cluster_and_a_topic_with_their_group() {
    const PAGE: &str = "docs/operators/backup.md";
    let location = tempfile::tempdir().unwrap();
    let [old, new] = [(); 2].map(|()| Fixture::new().with("BACKUPS", location.path().to_str().unwrap()));
    let _brokers = [old.start(), new.start()];
    let script = |heading, location| replace(&commands(PAGE, heading), location, "\"$BACKUPS\"");
    follow(&old, &commands(TUTORIAL, "Produce and consume"), "Appended 3 record");
    old.run("topic create payments").unwrap();
    follow(&old, &script("Create a backup", "/mnt/backups"), "verified backup 1: 2 topics, 3 records");

    follow(
        &new,
        &script("Copy into a new cluster", "/mnt/backups"),
        "restored backup 1: 2 topics, 3 records",
    );
    assert_eq!(new.run("consume orders --group billing").unwrap().lines().count(), 1);

    old.run("topic delete payments --purge --yes").unwrap();
    let chosen = script("Chosen topics, or a point in time", "s3://tier/production");
    follow(&old, &replace(&chosen, "2027-01-02T08:28:00Z", "now"), "1 topics, 3 records");
    assert_eq!(old.run("consume orders-before").unwrap().lines().count(), 3);
}

#[test]
fn lag_guide_finds_the_unread_record_and_skips_it() {
    let fixture = Fixture::new();
    let _broker = fixture.start();
    follow(&fixture, &commands(TUTORIAL, "Produce and consume"), "Appended 3 record");
    follow(&fixture, &commands(LAG, "Find out why a group lags"), "\nlag\t1\n");

    let script = commands(LAG, "Skip a record");
    let (list, skip) = script.split_once('\n').unwrap();
    let listed = follow(&fixture, list, "\t");
    let id = listed.split('\t').next().unwrap();
    follow(&fixture, &replace(skip, "000vyjvp7r", &format!("{id} --yes")), id);
    assert_eq!(fixture.run("consume orders --group billing").unwrap(), "");

    let script = commands(LAG, "Reset or delete a group");
    follow(&fixture, script.lines().next().unwrap(), "repeats 3");
}

#[test]
fn access_guides_grant_and_deny_what_they_say() {
    const PAGE: &str = "docs/operators/authorization.md";
    const LOGINS: &str = "docs/operators/authentication.md";
    let fixture = Fixture::new();
    let _broker = fixture.start();
    for file in ["password.txt", "shop.password", "new.password"] {
        write(&fixture.dir.path().join(file), &format!("{file}-k3vq81zx\n"));
    }
    let grants = commands(PAGE, "Give access to topics") + &commands(PAGE, "Protect consumer groups");
    follow(&fixture, &(grants + &blocks(PAGE, "Check what a user may do")[0]), "allowed: a consume grant");

    follow(&fixture, &commands(PAGE, "Kafka ACLs"), "deny User:reports");
    assert!(fixture.run("acl check reports consume public.news --from 10.0.0.8").is_ok());
    assert!(fixture.run("acl check reports consume public.news --from 10.0.0.7").is_err());

    follow(&fixture, &commands(LOGINS, "Passwords"), "shop");
    let mut login = fixture.cli("topic list");
    login.env("MALACHI_USER", "shop").env("MALACHI_PASS", "new.password-k3vq81zx");
    crate::shell::outcome(&mut login).unwrap();
    follow(&fixture, &commands(LOGINS, "Stop a certificate"), "deny User:CN=bob,O=Acme");
}
