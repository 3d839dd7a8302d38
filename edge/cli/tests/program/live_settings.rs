//! `malachi config get`, `set` and `unset`, and their HTTP routes, on real brokers.

use serde_json::{Value, json};

use crate::backup::{json, ok, refused};
use crate::http::client::with_console;
use crate::process::node::{create_topic, runtime, start_cluster, three_nodes};
use crate::process::{Fixture, wait_for};

#[test]
fn every_interface_shows_the_value_in_effect() {
    let fixture = Fixture::new().with("MALACHI_RETENTION_MAX_AGE_MS", "9d");
    let audit = fixture.dir.path().join("audit.log");
    let (fixture, http) = &with_console(fixture.with("MALACHI_AUDIT_LOG_FILE", audit.to_str().unwrap()));
    let mut broker = fixture.start();
    broker.allow_log("a live value overrides");
    let api = http.login("admin", "admin123");
    ok(fixture, "policy define p --max-age 1h");
    for (line, ms, source) in [
        ("topic create t", 777_600_000, "environment"),
        ("config set retention.ms=2d", 172_800_000, "cluster"),
        ("config set --topic t retention.ms 1d", 86_400_000, "topic"),
        ("config unset --topic t retention.ms", 172_800_000, "cluster"),
        ("config unset MALACHI_RETENTION_MAX_AGE_MS", 777_600_000, "environment"),
        ("policy bind t p", 3_600_000, "policy \"p\""),
        ("config set --policy p retention.ms=2h", 7_200_000, "policy \"p\""),
    ] {
        ok(fixture, line);
        assert_eq!(
            ok(fixture, "config get --topic t retention.ms"),
            format!("retention.ms\t{ms}\t{source}\n")
        );
        assert_eq!(api.get("/api/v1/config?topic=t").ok(), json(fixture, "config get --topic t"));
        assert_eq!(json(fixture, "policy get t")["settings"]["retention.max_age_ms"]["value"], ms);
    }
    broker.wait_for_output("a live value overrides this node's environment");
    refused(
        fixture,
        "config set --topic t retention.ms=-1",
        &["policy_violation", "policy p sets retention.ms=7200000"],
    );
    refused(fixture, "config set typo=1", &["no live setting"]);
    refused(fixture, "config set cleanup.policy=compact", &["--topic"]);
    refused(fixture, "config set replication.factor=0", &["at least 1"]);
    refused(fixture, "config set trash.retention.ms=0", &["--yes"]);

    let body = json!({ "settings": { "retention.ms": "-1" } }).to_string();
    assert_eq!(api.send("PATCH", "/api/v1/config?topic=t", &body).status, 409);
    let operator = api.new_user("olga", &[], Some("operator"));
    operator.get("/api/v1/config").ok();
    assert_eq!(operator.send("PATCH", "/api/v1/config", &body).status, 403);
    api.send("PATCH", "/api/v1/config", &body).ok();
    assert_eq!(ok(fixture, "config get retention.ms"), "retention.ms\t-1\tcluster\n");
    wait_for("the audit event", || {
        let log = std::fs::read_to_string(&audit).unwrap();
        log.lines().any(|line| line.contains("cluster_configured") && line.contains("retention.ms=172800000"))
    });
}

#[test]
fn retention_default_changes_without_a_restart_while_a_node_is_down() {
    let nodes = three_nodes().map(|mut node| {
        node.fixture = node.fixture.with("MALACHI_RETENTION_INTERVAL_MS", "1000");
        node
    });
    let mut brokers = start_cluster(&nodes);
    for broker in brokers.iter_mut().flatten() {
        broker.allow_log(" WARN ");
    }
    let fixture = &nodes[0].fixture;
    create_topic(&nodes[0], "t", &runtime());
    ok(fixture, "produce t --sample 10");
    ok(fixture, "topic seal t --yes");
    refused(fixture, "config set retention.ms=1", &["topic \"t\": 10 records", "--yes"]);

    brokers[2].take().unwrap().kill();
    wait_for("the change", || fixture.run("config set retention.ms=1 --yes").is_ok());
    wait_for("the records to expire", || {
        let topic = fixture.run("topic describe t --json");
        topic.is_ok_and(|topic| serde_json::from_str::<Value>(&topic).unwrap()["segments"] == 0)
    });
    let mut returned = nodes[2].start();
    returned.allow_log(" WARN ");
    assert_eq!(ok(&nodes[2].fixture, "config get retention.ms"), "retention.ms\t1\tcluster\n");
}

#[test]
fn restore_brings_back_the_live_settings_and_forecasts_by_them() {
    let source = Fixture::new();
    let target = Fixture::new().with("MALACHI_RETENTION_MAX_AGE_MS", "1");
    let mut brokers = [source.start(), target.start()];
    brokers[1].allow_log("a live value overrides");
    let dir = source.dir.path().join("backup").display().to_string();
    ok(&source, "config set acl.strict=true retention.ms=off trash.retention.ms=2d vnode.prefer=old");
    ok(&source, "config set tier.backup.interval.ms=1m message.max.bytes=5MB");
    ok(&source, "config set --node 1 message.max.bytes=7MB");
    ok(&source, "config set --group g consumer.session.timeout.ms=50s");
    ok(&source, "topic create t");
    ok(&source, "produce t --sample 10");
    ok(&source, &format!("backup create {dir}"));
    ok(&target, "config set trash.retention.ms=3d");

    refused(&target, &format!("restore {dir} --topic t"), &["10 records of topic t by age"]);
    ok(&target, &format!("restore {dir} --dry-run"));
    assert_eq!(ok(&target, "config get acl.strict"), "acl.strict\tfalse\tdefault\n");
    let warnings = json(&target, &format!("restore {dir}"))["restored"]["warnings"].to_string();
    assert!(
        warnings.contains("trash.retention.ms=172800000") && warnings.contains("vnode.prefer=old"),
        "{warnings}"
    );
    for (name, expected) in [
        ("acl.strict", "true\tcluster"),
        ("max.message.bytes", "5000000\tcluster"),
        ("retention.ms", "-1\tcluster"),
        ("tier.backup.interval.ms", "60000\tcluster"),
        ("trash.retention.ms", "259200000\tcluster"),
        ("vnode.prefer", "-\tdefault"),
    ] {
        assert_eq!(ok(&target, &format!("config get {name}")), format!("{name}\t{expected}\n"));
    }
    assert!(ok(&target, "config get --group g").contains("consumer.session.timeout.ms\t50000\tgroup"));
}

#[tokio::test(flavor = "multi_thread")]
async fn share_group_is_never_restored_without_its_dead_letter_topic_or_its_order() {
    let source = Fixture::new();
    let target = Fixture::new();
    let unfinalized = Fixture::new().with("MALACHI_RA_MACHINE_VERSION", "5");
    let _brokers = [source.start(), target.start(), unfinalized.start()];
    let dir = source.dir.path().join("backup").display().to_string();
    let topic = crate::mirror::create(&crate::import::admin(&source).await, "t", &[]).await;
    crate::import::append(&topic, 0..1, "job").await;
    topic.set_share_starts("jobs", &[0]).await.unwrap();
    ok(&source, "config set --group jobs errors.deadletterqueue.topic.name=dead");
    ok(&source, "config set --group jobs share.record.lock.duration.ms=2000 malachi.key.order=true");
    ok(&source, "config set --group jobs malachi.delivery.time.header=run-at");
    ok(&source, &format!("backup create {dir}"));
    let restore = format!("restore {dir} --topic t");

    // The group keeps the settings that it has.
    ok(&target, "config set --group jobs share.delivery.count.limit=3");
    refused(&target, &format!("{restore} --dry-run"), &["would discard its dead records"]);
    ok(&target, "config set --group jobs errors.deadletterqueue.topic.name=dead");
    refused(&target, &restore, &["would get its records early"]);
    ok(&target, "config set --group jobs malachi.delivery.time.header=run-at");
    refused(&target, &restore, &["would lose its key order"]);
    ok(&target, "config unset --group jobs malachi.delivery.time.header --yes");
    ok(
        &target,
        "config unset --group jobs share.delivery.count.limit errors.deadletterqueue.topic.name --yes",
    );

    refused(&unfinalized, "config set --group jobs malachi.key.order=true", &["upgrade_pending"]);
    for line in [&restore, &format!("restore {dir}")] {
        refused(&unfinalized, line, &["malachi upgrade finalize", "nothing was changed"]);
    }

    // The cluster refuses those of the backup.
    ok(&target, "config set group.share.min.record.lock.duration.ms=5000");
    refused(&target, &restore, &["would discard its dead records"]);
    refused(&target, "topic describe t", &["no_such_topic"]);
    ok(&target, "config unset group.share.min.record.lock.duration.ms");

    ok(&target, &restore);
    assert!(ok(&target, "config get --group jobs").contains("deadletterqueue.topic.name\tdead\tgroup"));
    let ordered = "malachi.key.order\ttrue\tgroup\n";
    assert_eq!(ok(&target, "config get --group jobs malachi.key.order"), ordered);
    assert!(ok(&target, "config get --group jobs").contains("time.header\trun-at\tgroup"));
    let backoff = ok(&target, "config get --group jobs malachi.retry.backoff.ms");
    assert_eq!(backoff, "malachi.retry.backoff.ms\t1000\tdefault\n");
    ok(&target, "topic delete t --yes");
    ok(&target, "topic undelete t");
    assert!(json(&target, "group describe t jobs")["share"].is_object());
    assert_eq!(ok(&target, "config get --group jobs malachi.key.order"), ordered);
}

#[test]
fn placement_that_stops_writes_is_warned_of() {
    let fixture = &Fixture::new();
    let _broker = fixture.start();
    assert_eq!(json(fixture, "config get")["warnings"], json!([]));
    ok(fixture, "policy define p --max-age 1h");
    for line in [
        "config set --policy p placement.require=disk=none",
        "config set placement.min.domains=3 placement.strict.domains=on",
    ] {
        let warnings = json(fixture, line)["warnings"].to_string();
        assert!(warnings.contains("writes are refused"), "{line}: {warnings}");
    }
}

#[test]
fn log_level_changes_while_the_node_runs() {
    let fixture = &Fixture::new().with("MALACHI_RETENTION_INTERVAL_MS", "1000");
    let mut broker = fixture.start();
    broker.allow_log("DEBUG");
    assert_eq!(ok(fixture, "config set --node 1 log.level=debug"), "log.level\tDEBUG\tbroker\n");
    broker.wait_for_output("retention sweep completed");
    assert_eq!(ok(fixture, "config get log.level"), "log.level\tINFO\tdefault\n");
    refused(fixture, "config set --node 2 log.level=debug", &["no_such_node"]);
}

#[test]
fn node_is_selected_by_its_short_name() {
    let fixture = &Fixture::new().with("MALACHI_NODE_NAME", "n1@127.0.0.1");
    let _broker = fixture.start();
    let set = ok(fixture, "config set --node n1 max.connections.per.ip=50");
    assert_eq!(set, "max.connections.per.ip\t50\tbroker\n");
}

#[test]
fn topic_inherits_broker_configs_and_marks_those_without_effect() {
    let fixture =
        &Fixture::new().with("MALACHI_KAFKA_BROKER_CONFIG", "log.retention.hours=1 log.retention.bytes=9");
    let _broker = fixture.start();
    ok(fixture, "topic create t --set flush.ms=5");
    assert_eq!(
        ok(fixture, "config get --topic t flush.ms retention.bytes retention.ms"),
        "flush.ms\t5\ttopic (no effect)\nretention.bytes\t9\tenvironment\nretention.ms\t3600000\tenvironment\n"
    );
    let described = ok(fixture, "topic describe t");
    assert!(described.contains("retention.bytes\t9 (default)\nflush.ms\t5 (no effect)"), "{described}");
}

#[test]
fn http_takes_units_and_previews_the_risks_that_the_cli_asks_about() {
    let (fixture, api) = with_console(Fixture::new());
    let mut broker = fixture.start();
    broker.allow_log("a live value overrides");
    let api = api.login("admin", "admin123");
    let change = |value: &str| json!({ "settings": { "trash.retention.ms": value } });
    api.send("PATCH", "/api/v1/config", &change("2h").to_string()).ok();
    assert!(fixture.run("config get trash.retention.ms").unwrap().contains("7200000"));

    let preview = |value: &str| api.post("/api/v1/config/preview", change(value)).ok();
    assert_eq!(preview("1h")["risks"], json!(["older topics in the trash are permanently deleted"]));
    assert!(preview("3h")["risks"].is_null());

    api.send("PATCH", "/api/v1/config", &change("30d").to_string()).ok();
    let reset = json!({ "settings": { "trash.retention.ms": null } });
    assert!(api.post("/api/v1/config/preview", reset).ok()["risks"].is_array());
}

#[test]
fn delay_needs_a_value_in_its_range_and_a_finalized_cluster() {
    let finalized = Fixture::new();
    let unfinalized = Fixture::new().with("MALACHI_RA_MACHINE_VERSION", "6");
    let _brokers = [finalized.start(), unfinalized.start()];
    for setting in ["malachi.delivery.delay.ms=31536000000", "malachi.delivery.time.header=run-at"] {
        let line = format!("config set --group jobs {setting}");
        ok(&finalized, &line);
        refused(&unfinalized, &line, &["upgrade_pending"]);
    }
    for value in ["-1", "31536000001", "soon"] {
        let line = format!("config set --group jobs malachi.delivery.delay.ms={value}");
        refused(&finalized, &line, &["malachi.delivery.delay.ms", "0 to 31536000000 milliseconds"]);
    }
}
