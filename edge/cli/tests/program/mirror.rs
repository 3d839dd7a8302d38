//! A standby that follows another broker, through kills, stops and a promotion.
//!
//! Most of the source's topics are being imported themselves, which lets a test choose their offsets.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use client::{Client, ImportedOffset, TopicImport};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::import::{admin, append, assert_fails, parse};
use crate::process::node::{Node, runtime, start_cluster, three_nodes};
use crate::process::{Fixture, ports, wait_for, write};
use crate::security::authentication::kafka_port;
use crate::shell;

struct Regions {
    source: Fixture,
    target: Fixture,
    kafka_port: u16,
}

/// `import kafka --follow`. Dropping it sends SIGKILL.
struct Follower {
    child: Child,
    log: PathBuf,
}

impl Drop for Follower {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Follower {
    #[track_caller]
    fn wait_for_warning(&self, text: &str) {
        wait_for(text, || std::fs::read_to_string(&self.log).unwrap().contains(text));
    }
}

impl Regions {
    fn new() -> Self {
        let (source, kafka_port) = kafka_port::with_kafka(Fixture::new());
        Self { source, target: Fixture::new().with("MALACHI_DASHBOARD_AUTH_ENABLED", "false"), kafka_port }
    }

    fn line(&self, options: &str) -> String {
        format!("import kafka 127.0.0.1:{} --json {options}", self.kafka_port)
    }

    fn import(&self, options: &str) -> Result<String, String> {
        self.target.run(&self.line(options))
    }

    fn follow(&self, options: &str) -> Follower {
        self.follow_with(options, &[])
    }

    fn follow_with(&self, options: &str, env: &[(&str, &str)]) -> Follower {
        let (file, log) = tempfile::NamedTempFile::new_in(self.target.dir.path()).unwrap().keep().unwrap();
        let mut command = self.target.cli(&self.line(options));
        command.envs(env.iter().copied());
        Follower { child: command.arg("--follow").stdout(Stdio::null()).stderr(file).spawn().unwrap(), log }
    }

    /// Null if the target lacks the topic.
    fn describe(&self, topic: &str) -> Value {
        let text = self.target.run(&format!("topic describe {topic} --json")).unwrap_or_default();
        serde_json::from_str(&text).unwrap_or_default()
    }

    fn values(&self, arguments: &str) -> String {
        self.target.run(&format!("consume {arguments}")).unwrap_or_default().trim().replace('\n', " ")
    }

    #[track_caller]
    fn wait_for_values(&self, topic: &str, values: &str) {
        wait_for(&format!("{topic} to have {values}"), || self.values(topic) == values);
    }

    #[track_caller]
    fn wait_for_stop(&self, topic: &str, cause: &str) {
        wait_for(&format!("{topic} to stop as {cause}"), || {
            self.describe(topic)["mirror"]["stopped"] == cause
        });
    }

    /// Waits until the target claims to have everything that the source has now.
    #[track_caller]
    fn wait_for_checkpoint(&self, topic: &str) {
        let began = Instant::now();
        wait_for("a checkpoint", || {
            let waited = began.elapsed().as_millis();
            self.describe(topic)["mirror"]["age_ms"].as_u64().is_some_and(|age| u128::from(age) < waited)
        });
    }
}

/// An empty topic of one partition.
pub(crate) async fn create(client: &Client, name: &str, settings: &[(&str, &str)]) -> TopicImport {
    let settings = Vec::from_iter(settings.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
    let topic = client.import(name, "test");
    topic.create(&[0], &settings, false).await.unwrap();
    topic
}

async fn commit(topic: &TopicImport, offset: u64) {
    topic
        .set_offsets("g", vec![ImportedOffset { partition: 0, offset, metadata: String::new() }])
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn two_followers_survive_kills_and_change_nothing_after_the_promotion() {
    let regions = Regions::new();
    let Regions { source, target, .. } = &regions;
    let _source = source.start();
    let standby = target.start();
    let topic = create(&admin(source).await, "t", &[]).await;
    append(&topic, 0..1, "a").await;
    let first = regions.follow("--acls shop");
    regions.wait_for_values("t", "a");
    let second = regions.follow("--acls shop");
    append(&topic, 1..2, "b").await;
    regions.wait_for_values("t", "a b");
    standby.kill();
    let _standby = target.start();
    drop(second);

    topic.grow(2).await.unwrap();
    topic.append(1, 0..7, bytes::Bytes::new()).await.unwrap();
    append(&topic, 2..3, "c").await;
    commit(&topic, 1).await;
    source.run("config set --topic t max.message.bytes=5000").unwrap();
    regions.wait_for_checkpoint("t");
    shell::signal(&first.child, "-STOP");
    let promoted = parse(target.run("import force-finish --yes --json"));
    assert_eq!(promoted["mirrors"]["t"]["end_offsets"], json!([3, 7]));

    append(&topic, 3..4, "late").await;
    commit(&topic, 3).await;
    source.run("config set --topic t max.message.bytes=6000").unwrap();
    source.run("acl add deny shop all --topic t").unwrap();
    shell::signal(&first.child, "-CONT");
    first.wait_for_warning("already finished");
    first.wait_for_warning("none is promoted");
    source.run("topic create new --partitions 1").unwrap();
    first.wait_for_warning("gets no mirror");
    regions.follow("").wait_for_warning("gets no mirror");
    assert_eq!(regions.describe("new"), Value::Null);
    assert_eq!(regions.values("t --group g"), "b c");
    assert_eq!(regions.describe("t")["settings"]["max.message.bytes"], "5000");
    assert_eq!(parse(target.run("acl list --json")), json!([]));
}

#[test]
fn standby_repeats_the_jump_of_a_restore_and_makes_its_own_only_by_force() {
    let regions = Regions::new();
    let Regions { source, target, .. } = &regions;
    let _brokers = (source.start(), target.start());
    let backup = source.dir.path().join("backup").display().to_string();
    let produce = |fixture: &Fixture, topic: &str, value: &str| {
        let file = fixture.dir.path().join("input");
        std::fs::write(&file, value).unwrap();
        fixture.run(&format!("produce {topic} -k k --file {}", file.display())).unwrap();
    };
    let offsets = |fixture: &Fixture, topic: &str| -> Vec<u64> {
        let lines = fixture.run(&format!("consume {topic} --json --fail-on-loss")).unwrap();
        let offset = |line: &str| parse(Ok(line.to_owned()))["offset"].as_str().unwrap().parse().unwrap();
        lines.lines().map(offset).collect()
    };
    source.run("topic create old --partitions 1").unwrap();
    produce(source, "old", "a");
    source.run(&format!("backup create {backup}")).unwrap();
    source.run("topic create compacted --partitions 1 --compact").unwrap();
    produce(source, "compacted", "a");
    for topic in ["forced", "planned"] {
        source.run(&format!("restore {backup} --topic old --as {topic}")).unwrap();
        produce(source, topic, "b");
    }
    regions.import("--topics forced|compacted").unwrap();
    regions.import("--topics planned --finish --yes").unwrap();
    assert_eq!(offsets(target, "forced"), offsets(source, "forced"));
    produce(source, "forced", "lost");
    let lost = offsets(source, "forced")[2];

    // A restored mirror must be able to follow its source again.
    let mirrors = target.dir.path().join("backup").display().to_string();
    target.run(&format!("backup create {mirrors}")).unwrap();
    target.run("topic delete forced --purge --force --yes").unwrap();
    target.run(&format!("restore {mirrors} --topic forced")).unwrap();
    regions.import("--topics forced").unwrap();
    assert_eq!(offsets(target, "forced")[2], lost);
    produce(source, "forced", "lost");

    target.run("import force-finish --yes").unwrap();
    for topic in ["forced", "planned", "compacted"] {
        produce(target, topic, "new");
    }
    assert!(offsets(target, "forced")[3] > lost + 1);
    assert_eq!(offsets(target, "planned")[2], offsets(source, "planned")[1] + 1);
    assert_eq!(offsets(target, "compacted"), [0, 1]);
    assert_eq!(regions.describe("forced")["range_list"][0]["records"], 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn source_that_loses_its_tail_and_grows_again_stops_only_that_topic() {
    let regions = Regions::new();
    let Regions { source, target, .. } = &regions;
    let broker = source.start();
    let _standby = target.start();
    for name in ["t", "other"] {
        append(&create(&admin(source).await, name, &[]).await, 0..1, "a").await;
    }
    regions.import("").unwrap();
    broker.stop();
    let directories = [source.log_dir(), source.raft_dir()];
    for directory in &directories {
        shell::outcome(Command::new("cp").arg("-a").arg(directory).arg(directory.with_extension("old")))
            .unwrap();
    }
    let broker = source.start();
    append(&admin(source).await.import("t", "test"), 1..2, "lost").await;
    let follower = regions.follow("");
    regions.wait_for_values("t", "a lost");

    shell::signal(&follower.child, "-STOP");
    broker.kill();
    for directory in &directories {
        std::fs::remove_dir_all(directory).unwrap();
        std::fs::rename(directory.with_extension("old"), directory).unwrap();
    }
    let _broker = source.start();
    for name in ["t", "other"] {
        let topic = admin(source).await.import(name, "test");
        append(&topic, 1..2, "b").await;
        append(&topic, 2..3, "c").await;
    }
    shell::signal(&follower.child, "-CONT");
    regions.wait_for_stop("t", "diverged");
    regions.wait_for_values("other", "a b c");
    assert_eq!(regions.values("t"), "a lost");
    let metrics = target.http("/metrics").unwrap();
    for series in [r#"malachi_mirror_stopped{topic="t"} 1"#, r#"malachi_mirror_age_seconds{topic="other"}"#] {
        assert!(metrics.contains(series), "{metrics}");
    }

    admin(target).await.delete_topic("t").await.unwrap();
    regions.wait_for_values("t", "a b c");
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_that_were_deleted_or_replaced_during_a_pause_stop_and_keep_their_records() {
    let regions = Regions::new();
    let _brokers = [regions.source.start(), regions.target.start()];
    let theirs = admin(&regions.source).await;
    let names = ["deleted", "replaced"];
    for name in names {
        append(&create(&theirs, name, &[]).await, 0..1, "a").await;
    }
    regions.import("").unwrap();
    let copied_at = Instant::now();
    for name in names {
        theirs.delete_topic(name).await.unwrap();
    }
    wait_for("the name to be free", || regions.source.run("topic create replaced --partitions 1").is_ok());
    let _follower = regions.follow("");
    for name in names {
        regions.wait_for_stop(name, name);
        assert_eq!(regions.values(name), "a");
        let true_age = copied_at.elapsed().as_millis();
        assert!(u128::from(regions.describe(name)["mirror"]["records_age_ms"].as_u64().unwrap()) >= true_age);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_schemas_hold_back_the_other_topics_and_their_offsets() {
    let regions = Regions::new();
    let _brokers = [regions.source.start(), regions.target.start()];
    let theirs = admin(&regions.source).await;
    let schemas =
        create(&theirs, "_schemas", &[("cleanup.policy", "compact"), ("delete.retention.ms", "0")]).await;
    let topic = create(&theirs, "t", &[]).await;
    // No tombstone can hide between consecutive offsets.
    for offset in 0..2 {
        append(&schemas, offset..offset + 1, "schema").await;
        append(&topic, offset..offset + 1, "a").await;
        regions.import("").unwrap();
    }
    append(&schemas, 2..4, "schema").await;
    append(&topic, 2..3, "b").await;
    commit(&topic, 1).await;
    let follower = regions.follow("");
    regions.wait_for_stop("_schemas", "stale");
    follower.wait_for_warning("offsets wait for topic");
    assert_eq!(regions.values("t"), "a a");
    assert_eq!(regions.describe("t")["groups"], 0);
    drop(follower);

    assert_fails(regions.import("--finish --yes"), "import_source_changed", "--allow-stale");
    regions.import("--allow-stale").unwrap();
    assert_eq!(regions.values("t --group g"), "a b");
    assert_eq!(regions.describe("_schemas")["mirror"].get("stopped"), Some(&Value::Null));

    regions.target.run("import force-finish --yes --allow-expiry --topics _schemas").unwrap();
    append(&topic, 3..4, "c").await;
    assert_fails(regions.import(""), "import_refused", "is promoted");
    assert_eq!(regions.values("t"), "a a b");
    regions.import("--first none").unwrap();
    assert_eq!(regions.values("t"), "a a b c");
}

#[tokio::test(flavor = "multi_thread")]
async fn unchanged_offsets_are_copied_again_after_a_deletion_or_a_restore() {
    let regions = Regions::new();
    let Regions { source, target, .. } = &regions;
    let _brokers = [source.start(), target.start()];
    let theirs = admin(source).await;
    let names = ["deleted", "restored"];
    for name in names {
        let topic = create(&theirs, name, &[]).await;
        append(&topic, 0..1, "a").await;
        append(&topic, 1..2, "b").await;
        commit(&topic, 0).await;
    }
    regions.import("").unwrap();
    target.run("backup create saved").unwrap();
    for name in names {
        commit(&theirs.import(name, "test"), 1).await;
    }
    let follower = regions.follow("");
    regions.wait_for_checkpoint("restored");

    shell::signal(&follower.child, "-STOP");
    target.run("group delete deleted g --yes").unwrap();
    target.run("topic delete restored --yes").unwrap();
    wait_for("the restore", || target.run("restore saved --topic restored").is_ok());
    shell::signal(&follower.child, "-CONT");
    for name in names {
        regions.wait_for_checkpoint(name);
        assert_eq!(regions.values(&format!("{name} --group g")), "b");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn share_group_arrives_with_its_settings_and_never_ahead_of_the_records() {
    let regions = Regions::new();
    let _brokers = [regions.source.start(), regions.target.start()];
    let topic = create(&admin(&regions.source).await, "t", &[]).await;
    for (offset, value) in [(0, "a"), (1, "b"), (2, "c")] {
        append(&topic, offset..offset + 1, value).await;
    }
    let limit = "share.delivery.count.limit";
    let standby = admin(&regions.target).await;
    for (start, copied, value) in [(1, "1", Some("3")), (9, "3", None)] {
        topic.set_share_starts("jobs", &[start]).await.unwrap();
        topic.configure_group("jobs", [(limit.to_owned(), value.map(str::to_owned))].into()).await.unwrap();
        assert_eq!(parse(regions.import(""))["groups"], json!(["jobs"]));
        let group = parse(regions.target.run("group describe t jobs --json"));
        assert_eq!(group["ranges"][0]["committed_offset"], copied);
        assert_eq!(group["share"]["locked_records"], 0);
        assert!(regions.target.run("group describe t jobs").unwrap().contains("dead records are discarded"));
        assert!(regions.target.run("group list").unwrap().ends_with("\tshare\n"));
        let config = standby.describe_config(wire::request::ConfigScope::Cluster).await.unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&config).unwrap()["groups"]["jobs"][limit], json!(value));
    }
    for command in ["reset t jobs --to-start --dry-run", "split t jobs"] {
        assert_fails(regions.target.run(&format!("group {command}")), "wrong_group_kind", "share group");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn share_group_arrives_with_its_delay_and_what_it_has_finished_behind_a_waiting_job() {
    let regions = Regions::new();
    let _brokers = [regions.source.start(), regions.target.start()];
    let topic = create(&admin(&regions.source).await, "t", &[]).await;
    for offset in 0..6 {
        append(&topic, offset..offset + 1, "job").await;
    }
    let delay = "malachi.delivery.time.header=run-at malachi.delivery.delay.ms=60000";
    regions.source.run(&format!("config set --group jobs {delay}")).unwrap();
    // The last run passes the end of the copy, and the second round has fewer finished records.
    for (finished, lag) in [(vec![1..3, 4..9], 2), (vec![1..2, 5..6], 4)] {
        topic.set_share_progress("jobs", &[0], [(0, finished)].into()).await.unwrap();
        regions.import("").unwrap();
        let group = parse(regions.target.run("group describe t jobs --json"));
        assert_eq!(group["ranges"][0]["committed_offset"], "0");
        assert_eq!(group["lag"], lag, "{group:#}");
        assert!(group["share"]["delay"].is_object(), "{group:#}");
    }
    let settings = regions.target.run("config get --group jobs").unwrap();
    assert!(settings.contains("header\trun-at\t") && settings.contains("delay.ms\t60000\t"), "{settings}");
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_without_delays_refuses_a_delayed_group_and_takes_the_starts_of_another() {
    let mut regions = Regions::new();
    regions.target = regions.target.with("MALACHI_RA_MACHINE_VERSION", "6");
    let _brokers = [regions.source.start(), regions.target.start()];
    let topic = create(&admin(&regions.source).await, "t", &[]).await;
    for offset in 0..4 {
        append(&topic, offset..offset + 1, "job").await;
    }
    topic.set_share_progress("jobs", &[0], [(0, vec![1..2, 3..4])].into()).await.unwrap();
    regions.source.run("config set --group jobs malachi.delivery.time.header=run-at").unwrap();
    assert_fails(regions.import(""), "import_refused", "get them early");
    regions.source.run("config unset --group jobs malachi.delivery.time.header --yes").unwrap();
    regions.import("").unwrap();
    assert_eq!(parse(regions.target.run("group describe t jobs --json"))["lag"], 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn import_does_not_finish_without_the_settings_of_a_share_group() {
    let mut regions = Regions::new();
    regions.source = regions.source.with("MALACHI_KAFKA_ANONYMOUS_USER", "importer");
    let _brokers = [regions.source.start(), regions.target.start()];
    let source = &regions.source;
    source.run("user create importer its-password").unwrap();
    for resource in ["--topic *", "--group *", "--cluster"] {
        source.run(&format!("acl add allow importer all {resource}")).unwrap();
    }
    source.run("acl add deny importer describe_configs --group jobs").unwrap();
    let topic = create(&admin(source).await, "t", &[]).await;
    append(&topic, 0..1, "a").await;
    topic.set_share_starts("jobs", &[0]).await.unwrap();
    source
        .run("config set --group jobs errors.deadletterqueue.topic.name=dead malachi.key.order=true")
        .unwrap();
    for options in ["", "--finish --yes"] {
        assert_fails(regions.import(options), "import_refused", "could discard records");
    }
    assert!(regions.describe("t")["importing_from"].is_string());
    // A forced promotion would not skip the backlog.
    assert_eq!(
        parse(regions.target.run("group describe t jobs --json"))["ranges"][0]["committed_offset"],
        "0"
    );
    source.run("acl remove deny importer describe_configs --group jobs").unwrap();
    assert_eq!(parse(regions.import("--finish --yes"))["finished"], true);
    let settings = regions.target.run("config get --group jobs").unwrap();
    assert!(settings.contains("\tdead\t") && settings.contains("malachi.key.order\ttrue"), "{settings}");
}

#[tokio::test(flavor = "multi_thread")]
async fn ordered_group_needs_a_finalized_standby() {
    let mut regions = Regions::new();
    regions.target = regions.target.with("MALACHI_RA_MACHINE_VERSION", "5");
    let _brokers = [regions.source.start(), regions.target.start()];
    let source = &regions.source;
    let topic = create(&admin(source).await, "t", &[]).await;
    append(&topic, 0..1, "a").await;
    topic.set_share_starts("jobs", &[0]).await.unwrap();
    source.run("config set --group jobs malachi.key.order=true share.delivery.count.limit=3").unwrap();
    for options in ["", "--finish --yes"] {
        assert_fails(regions.import(options), "import_refused", "reorder them");
    }
    // The refusal does not cost the other settings.
    assert!(regions.target.run("config get --group jobs").unwrap().contains("count.limit\t3\tgroup"));
    source.run("config set --group jobs malachi.key.order=false").unwrap();
    assert_eq!(parse(regions.import("--finish --yes"))["finished"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_group_holds_up_neither_other_groups_nor_deletions() {
    let regions = Regions::new();
    let _brokers = [regions.source.start(), regions.target.start()];
    let topic = admin(&regions.source).await.import("t", "test");
    topic.create(&[0; 90], &[], false).await.unwrap();
    for (offset, value) in [(0, "a"), (1, "b"), (2, "c")] {
        append(&topic, offset..offset + 1, value).await;
    }
    regions.import("").unwrap();
    // Together, they have more metadata than fits into one commit.
    for partitions in [0..45, 45..90] {
        let offset = |partition| ImportedOffset { partition, offset: 0, metadata: "m".repeat(12_000) };
        topic.set_offsets("bulky", partitions.map(offset).collect()).await.unwrap();
    }
    commit(&topic, 2).await;
    topic.trim(&[1]).await.unwrap();
    assert_fails(regions.import(""), "unsupported", "bulky");
    assert_eq!([regions.values("t"), regions.values("t --group g")], ["b c", "c"]);
}

#[test]
fn follower_exits_once_its_standby_refuses_the_login() {
    let regions = Regions::new();
    let _source = regions.source.start();
    let mut standby = regions.target.start();
    standby.allow_log(" WARN ");
    regions.source.run("topic create t --partitions 1").unwrap();
    regions.target.run("user create importer first-password --perms admin").unwrap();
    let login = [("MALACHI_USER", "importer"), ("MALACHI_PASS", "first-password")];
    let mut follower = regions.follow_with("", &login);
    wait_for("the mirror", || regions.describe("t") != Value::Null);
    regions.target.run("user delete importer").unwrap();
    regions.source.run("topic create new --partitions 1").unwrap();
    wait_for("the exit", || follower.child.try_wait().unwrap().is_some_and(|status| !status.success()));
}

#[tokio::test(flavor = "multi_thread")]
async fn tail_comparison_covers_the_last_mebibyte() {
    let regions = Regions::new();
    let _brokers = [regions.source.start(), regions.target.start()];
    let original = create(&admin(&regions.source).await, "t", &[]).await;
    regions.import("").unwrap();
    let copy =
        admin(&regions.target).await.import("t", regions.describe("t")["importing_from"].as_str().unwrap());
    let large = "x".repeat(400_000);
    for (topic, value) in [(&original, "theirs"), (&copy, "ours")] {
        append(topic, 0..1, value).await;
        append(topic, 1..2, &large).await;
        append(topic, 2..3, &large).await;
    }
    assert_fails(regions.import("--finish --compare tail --yes"), "import_mismatch", "offset 0");
    append(&original, 3..4, &large).await;
    assert_fails(regions.import("--finish --yes"), "import_mismatch", "offset 0");
    assert_eq!(parse(regions.import("--finish --compare tail --yes"))["compared_records"], 3);
}

#[test]
fn acls_of_the_selected_users_and_of_everybody_are_made_equal() {
    let regions = Regions::new();
    let Regions { source, target, .. } = &regions;
    let _brokers = [source.start(), target.start()];
    source.run("topic create t --partitions 1").unwrap();
    for user in ["*", "shop", "other"] {
        source.run(&format!("acl add allow {user} read --topic new")).unwrap();
        target.run(&format!("acl add allow {user} read --topic old")).unwrap();
    }
    // Sorted by user.
    let names = || {
        let rules = parse(target.run("acl list --json"));
        Value::from_iter(rules.as_array().unwrap().iter().map(|rule| rule["name"].clone()))
    };
    for (option, expected) in [("--dry-run", ["old"; 3]), ("", ["new", "old", "new"])] {
        let report = parse(regions.import(&format!("--acls sh.* {option}")));
        assert_eq!(["copied", "removed"].map(|list| report["acls"][list].as_array().unwrap().len()), [2, 2]);
        assert_eq!(names(), json!(expected));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_waits_for_its_standby_and_an_undeleted_mirror_resumes_at_its_end() {
    let regions = Regions::new();
    let _source = regions.source.start();
    let topic = create(&admin(&regions.source).await, "t", &[]).await;
    append(&topic, 0..1, "a").await;
    let follower = regions.follow("");
    follower.wait_for_warning("cannot connect to");
    let _standby = regions.target.start();
    regions.wait_for_values("t", "a");
    drop(follower);

    regions.target.run("topic delete t --yes").unwrap();
    append(&topic, 1..2, "b").await;
    wait_for("the undelete", || regions.target.run("topic undelete t").is_ok());
    assert!(regions.describe("t")["importing_from"].is_string());
    assert_eq!(parse(regions.import(""))["copied_records"], 1);
    assert_eq!(regions.values("t"), "a b");
}

#[test]
fn follower_goes_on_with_the_new_leaders_while_a_broker_is_silent() {
    let kafka_ports: [u16; 3] = ports::allocate();
    let mut unused = kafka_ports.into_iter();
    let nodes = three_nodes().map(|node| Node {
        fixture: node.fixture.with("MALACHI_KAFKA_PORT", &unused.next().unwrap().to_string()),
        ..node
    });
    let mut brokers = start_cluster(&nodes);
    for broker in brokers.iter_mut().flatten() {
        broker.allow_log(" WARN ");
    }
    let regions = Regions { kafka_port: kafka_ports[0], ..Regions::new() };
    let _standby = regions.target.start();
    let source = &nodes[0].fixture;
    source.run("topic create t --partitions 3").unwrap();
    let produce_and_wait = |value: &str| {
        let input = source.dir.path().join("input");
        write(&input, value);
        for partition in 0..3 {
            source.run(&format!("produce t --partition {partition} --file {}", input.display())).unwrap();
        }
        wait_for("the copies", || regions.values("t").matches(value).count() == 3);
    };
    let _follower = regions.follow("");
    produce_and_wait("before");
    brokers[2].as_ref().unwrap().signal("-STOP");
    // The follower need not warn: if its next poll comes after the failover, it never calls that broker.
    brokers[0].as_ref().unwrap().wait_for_output("status=\"down\"");
    produce_and_wait("after");
    assert_eq!(regions.describe("t")["mirror"].get("stopped"), Some(&Value::Null));
}

#[test]
fn promotion_opens_an_unavailable_topic_last_and_fails_until_that_is_fenced() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    for broker in brokers.iter_mut().flatten() {
        broker.allow_log(" WARN ");
    }
    let standby = &nodes[0].fixture;
    runtime().block_on(async {
        let client = admin(standby).await;
        create(&client, "replicated", &[]).await;
        let fragile = client.import("fragile", "test");
        let settings = [("replication.factor".to_owned(), "1".to_owned())];
        fragile.create(&[0; 6], &settings, false).await.unwrap();
        for partition in 0..6 {
            fragile.append(partition, 0..1, bytes::Bytes::new()).await.unwrap();
        }
    });
    brokers[2].take().unwrap().kill();
    wait_for("the available topic to come first", || {
        let plan = standby.run("import force-finish --dry-run --json");
        plan.is_ok() && parse(plan)["topics"] == json!(["replicated", "fragile"])
    });
    assert_fails(standby.run("import force-finish --yes"), "timeout", "1 of them are not fenced");
    assert_eq!(parse(standby.run("import force-finish --dry-run --json"))["topics"], json!([]));
    let mut restarted = nodes[2].start();
    restarted.allow_log(" WARN ");
    wait_for("the fence", || standby.run("import force-finish --yes").is_ok());
}

/// Sits before the source. It holds up the fetches of the topic `hanging`, and damages the value `fragile`.
struct Saboteur {
    held_fetches: AtomicUsize,
    /// Closing it lets all fetches pass.
    gate: Semaphore,
}

impl Saboteur {
    async fn start() -> (Arc<Self>, Regions) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut regions = Regions::new();
        regions.source = regions.source.with("MALACHI_KAFKA_ADVERTISED_ADDRESS", &address);
        let saboteur = Arc::new(Self { held_fetches: AtomicUsize::new(0), gate: Semaphore::new(0) });
        tokio::spawn(saboteur.clone().serve(listener, regions.kafka_port));
        (saboteur, regions)
    }

    async fn serve(self: Arc<Self>, listener: TcpListener, port: u16) {
        while let Ok((importer, _)) = listener.accept().await {
            tokio::spawn(self.clone().relay(importer, port));
        }
    }

    async fn relay(self: Arc<Self>, mut importer: TcpStream, port: u16) -> std::io::Result<()> {
        let find =
            |frame: &[u8], text: &str| frame.windows(text.len()).position(|bytes| bytes == text.as_bytes());
        let mut source = TcpStream::connect(("127.0.0.1", port)).await?;
        loop {
            let request = read_frame(&mut importer).await?;
            let is_fetch = request[4..].starts_with(&(kafka::ApiKey::Fetch as i16).to_be_bytes());
            if is_fetch && find(&request, "hanging").is_some() {
                if self.held_fetches.fetch_add(1, SeqCst) == 0 {
                    // The first one fails sooner than by the importer's timeout.
                    drop(tokio::time::timeout(Duration::from_secs(2), self.gate.acquire()).await);
                    return Ok(());
                }
                drop(self.gate.acquire().await);
            }
            source.write_all(&request).await?;
            let mut response = read_frame(&mut source).await?;
            if let Some(position) = find(&response, "fragile") {
                response[position] ^= 1;
            }
            importer.write_all(&response).await?;
        }
    }
}

/// With its length.
pub(crate) async fn read_frame(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    let mut frame = length.to_be_bytes().to_vec();
    frame.resize(4 + length as usize, 0);
    stream.read_exact(&mut frame[4..]).await?;
    Ok(frame)
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_follows_while_one_hangs_and_another_has_an_invalid_batch() {
    let (saboteur, regions) = Saboteur::start().await;
    let _brokers = [regions.source.start(), regions.target.start()];
    let theirs = admin(&regions.source).await;
    let healthy = create(&theirs, "healthy", &[]).await;
    let damaged = create(&theirs, "damaged", &[]).await;
    let hanging = create(&theirs, "hanging", &[]).await;
    append(&damaged, 0..1, "a").await;
    let follower = regions.follow("");
    regions.wait_for_values("damaged", "a");
    append(&damaged, 1..2, "fragile").await;
    append(&damaged, 2..3, "c").await;
    regions.wait_for_stop("damaged", "invalid_batch");
    follower.wait_for_warning("at offset 1 ");

    append(&hanging, 0..1, "a").await;
    wait_for("the second attempt", || saboteur.held_fetches.load(SeqCst) == 2);
    for (offset, values) in [(0, "a"), (1, "a a")] {
        append(&healthy, offset..offset + 1, "a").await;
        regions.wait_for_values("healthy", values);
    }
    assert!(!std::fs::read_to_string(&follower.log).unwrap().contains("is silent"));

    saboteur.gate.close();
    append(&hanging, 1..2, "b").await;
    regions.wait_for_values("hanging", "a b");
    assert_eq!(regions.values("damaged"), "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn input_stays_unread_while_the_topic_of_its_output_has_stopped() {
    let (_saboteur, regions) = Saboteur::start().await;
    let _brokers = [regions.source.start(), regions.target.start()];
    let theirs = admin(&regions.source).await;
    let input = create(&theirs, "input", &[]).await;
    let output = create(&theirs, "output", &[]).await;
    for (offset, value) in [(0, "a"), (1, "b"), (2, "c")] {
        append(&input, offset..offset + 1, value).await;
    }
    append(&output, 0..1, "a").await;
    commit(&input, 1).await;
    regions.import("").unwrap();
    append(&output, 1..2, "fragile").await;
    commit(&input, 2).await;
    let end = ImportedOffset { partition: 0, offset: 3, metadata: String::new() };
    input.set_offsets("new", vec![end]).await.unwrap();
    input.trim(&[1]).await.unwrap();

    let _follower = regions.follow("");
    regions.wait_for_stop("output", "invalid_batch");
    wait_for("the new group", || regions.describe("input")["groups"] == 2);
    let offset = |group: &str| {
        let described = parse(regions.target.run(&format!("group describe input {group} --json")));
        described["ranges"][0]["committed_offset"].clone()
    };
    assert_eq!([offset("g"), offset("new")], ["1", "1"]);
    assert_eq!(regions.values("input"), "a b c");

    // The source has no such output any more.
    theirs.delete_topic("output").await.unwrap();
    regions.wait_for_values("input", "b c");
    assert_eq!([offset("g"), offset("new")], ["2", "3"]);
}
