//! Tests that an acknowledged change holds on every node, and that a node without a quorum refuses logins.

use client::{Batch, Client, Options, Reason};
use serde_json::json;

use crate::http::client::enable_console;
use crate::policies::malachi;
use crate::process::node::{Node, runtime, start_cluster, three_nodes};
use crate::process::{Fixture, wait_for};

#[test]
fn changes_hold_at_once_on_other_nodes() {
    let mut nodes = three_nodes();
    let console = enable_console(&mut nodes[2].fixture);
    let _brokers = start_cluster(&nodes);
    let runtime = runtime();
    runtime.block_on(async {
        let admin = nodes[0].admin().await;
        admin.create_user("ann", "test-password", &[]).await.unwrap();
        let ann = Client::connect(&nodes[1].fixture.address(), "ann", "test-password").await.unwrap();
        let browser = console.login("ann", "test-password");
        for number in 0..20 {
            let topic = format!("t{number}");
            // Whichever comes last is the one that the other node may lack.
            for creates in [number % 2 == 0, number % 2 == 1] {
                match creates {
                    true => admin.create_topic(&topic, 0).await.unwrap(),
                    false => admin.grant_acl("ann", "produce", &topic).await.unwrap(),
                }
            }
            let mut batch = Batch::default();
            batch.push_parts(None, b"value", 1);
            assert_eq!(ann.produce_batch(&topic, batch).await.unwrap(), 1);
        }
        assert_eq!(browser.get("/api/v1/topics").error(), "403 errors.auth.insufficient_permissions");
        admin.set_role("ann", Some("viewer")).await.unwrap();
        assert_eq!(browser.get("/api/v1/topics/t19").ok()["topic"], json!("t19"));
    });
}

#[test]
fn node_without_a_quorum_refuses_logins_and_gives_its_sessions_only_descriptions() {
    let mut nodes = three_nodes();
    let console = enable_console(&mut nodes[2].fixture);
    let [a, b, c] = nodes;
    let nodes = [a, b, Node { fixture: c.fixture.with("MALACHI_PERMISSIONS_MAX_AGE_MS", "2s"), ..c }];
    let mut brokers = start_cluster(&nodes);
    let runtime = runtime();
    brokers.iter_mut().flatten().for_each(|broker| broker.allow_log(" WARN "));
    let session = runtime.block_on(nodes[2].admin());
    let browser = console.login("admin", "admin123");
    let log_in = |fallback_addresses| {
        let options = Options::new(nodes[2].fixture.address(), "admin", "admin123");
        runtime.block_on(Client::connect_with(Options { fallback_addresses, ..options })).map(drop)
    };

    runtime.block_on(async { nodes[0].admin().await.create_topic("t", 0).await.unwrap() });
    let records = "/api/v1/topics/t/records";
    // The permission is checked before the body is parsed, and neither step needs a quorum.
    let post_malformed = || browser.send("POST", records, "{");
    wait_for("the body to be parsed", || post_malformed().status == 400);

    brokers[..2].iter_mut().for_each(|broker| broker.take().unwrap().kill());
    wait_for("a refusal", || log_in(vec![]).is_err_and(|it| it.reason() == Some(Reason::StalePermissions)));
    assert_eq!(console.try_login("admin", "admin123").error(), "503 errors.auth.stale_permissions");
    wait_for("the session's permissions to expire", || post_malformed().status == 503);
    assert_eq!(post_malformed().error(), "503 errors.cluster.unavailable");
    assert_eq!(browser.get(records).error(), "503 errors.cluster.unavailable");
    runtime.block_on(session.users()).unwrap();
    browser.get("/api/v1/users").ok();

    // A client moves on, but reports the cause if its other brokers are down.
    let error = log_in(vec![nodes[1].fixture.address()]).unwrap_err();
    assert_eq!(error.reason(), Some(Reason::StalePermissions));
    let fallback = Fixture::new();
    let _fallback = fallback.start();
    log_in(vec![fallback.address()]).unwrap();

    let mut restarted = nodes[0].spawn();
    restarted.allow_log(" WARN ");
    wait_for("a login", || log_in(vec![]).is_ok());
    wait_for("the session to work again", || post_malformed().status == 400);
}

#[test]
fn deletion_waits_for_an_unreachable_primary_unless_it_is_forced() {
    let mut nodes = three_nodes();
    let console = enable_console(&mut nodes[0].fixture);
    let mut brokers = start_cluster(&nodes);
    let runtime = runtime();
    let run = |line: &str| malachi(&nodes[0].fixture, "admin", &line.split(' ').collect::<Vec<_>>());
    // With this many ranges, every node has the only replica of one.
    for topic in ["waits", "forced"] {
        run(&format!("topic create {topic} --ranges 32 --replicas 1")).unwrap();
        let mut batch = Batch::default();
        (0..500_u32).for_each(|key| batch.push_parts(Some(&key.to_be_bytes()), b"value", 1));
        runtime.block_on(async { nodes[0].admin().await.produce_batch(topic, batch).await.unwrap() });
    }
    brokers
        .iter_mut()
        .flatten()
        .for_each(|it| [" WARN ", " ERROR "].into_iter().for_each(|level| it.allow_log(level)));
    brokers[2].take().unwrap().kill();

    std::thread::scope(|scope| {
        scope.spawn(|| run("topic delete forced --yes --force").unwrap());
        let error = run("topic delete waits --yes").unwrap_err();
        assert!(error.contains("topic_deleting"), "{error}");
    });
    assert!(run("topic list").is_ok_and(|list| list.contains("deleting") && !list.contains("forced")));
    assert_eq!(
        console.login("admin", "admin123").get("/api/v1/topics/waits").ok()["state"],
        json!("deleting")
    );
    assert!(run("topic create waits --if-not-exists").unwrap_err().contains("topic_deleting"));
    let (Ok(report) | Err(report)) = run("explain range waits 40");
    assert!(report.contains("waiting for c"), "{report}");

    let mut restarted = nodes[2].spawn();
    restarted.allow_log(" WARN ");
    wait_for("the name to be free", || run("topic create waits").is_ok());
}
