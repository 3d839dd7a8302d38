//! Topics, ranges, segments, consumer groups and settings over `/api/v1`, on a single broker.

use client::{Client, Record};
use serde_json::{Value, json};

use super::client::{Http, with_console};
use crate::process::node::runtime;
use crate::process::{Fixture, wait_for};

/// Reads a list in pages of `limit`. `path` ends with `?` or `&`.
pub(super) fn all(api: &Http, path: &str, limit: usize) -> Vec<Value> {
    let mut items = Vec::new();
    let mut after = String::new();
    loop {
        let page = api.get(&format!("/api/v1{path}limit={limit}&after={after}")).ok();
        assert!(page["items"].as_array().unwrap().len() <= limit, "{page}");
        items.extend_from_slice(page["items"].as_array().unwrap());
        let Some(next) = page["next"].as_str() else { return items };
        assert_ne!(next, after);
        after = next.to_owned();
    }
}

pub(super) fn column(items: &[Value], key: &str) -> Value {
    items.iter().map(|item| item[key].clone()).collect()
}

pub(super) fn records(count: u32) -> Vec<Record> {
    let record = |key: u32| Record {
        key: Some(key.to_string().into()),
        value: "v".into(),
        timestamp: 0,
        headers: Vec::new(),
    };
    (0..count).map(record).collect()
}

fn cli(fixture: &Fixture, arguments: &str) -> Value {
    let output = fixture.cli(arguments).arg("--json").output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

async fn connect(fixture: &Fixture) -> Client {
    Client::connect(&fixture.address(), "admin", "admin123").await.unwrap()
}

#[test]
fn operator_manages_a_topic_and_the_api_agrees_with_the_cli() {
    let (fixture, api) = with_console(Fixture::new().with("MALACHI_APP_PASS", "s3cret-of-the-shop"));
    let _broker = fixture.start();
    let api = api.login("admin", "admin123").new_user("olga", &[], Some("operator"));
    let get = |path: &str| api.get(&format!("/api/v1{path}")).ok();
    let post = |path: &str, body| api.post(&format!("/api/v1{path}"), body).ok();
    for topic in ["t", "u", "t2", "a"] {
        assert_eq!(api.post("/api/v1/topics", json!({ "topic": topic })).status, 201);
    }
    assert_eq!(post("/topics", json!({ "topic": "t", "if_not_exists": true }))["created"], false);
    assert_eq!(column(&all(&api, "/topics?prefix=t&", 1), "topic"), json!(["t", "t2"]));
    post("/topics", json!({ "topic": "u2", "partitions": 1 }));
    let kinds = || column(&all(&api, "/topics?prefix=u&", 1), "kind");
    wait_for("the kinds", || kinds() == json!(["elastic", "fixed"]));

    let produce =
        || runtime().block_on(async { connect(&fixture).await.produce("t", &records(20)).await.unwrap() });
    produce();
    assert_eq!(post("/topics/t/ranges/split", json!({ "range": 0 }))["right"], 2);
    assert_eq!(post("/topics/t/ranges/merge", json!({ "a": 1, "b": 2 }))["child"], 3);
    produce();
    assert_eq!(post("/topics/t/ranges/split", json!({ "key": "k" }))["range"], 3);
    produce();
    assert_eq!(column(&all(&api, "/topics/t/ranges?", 1), "range"), json!([4, 5]));
    let history = all(&api, "/topics/t/ranges?all=true&", 4);
    assert_eq!(column(&history, "parents"), json!([[], [0], [0], [1, 2], [3], [3]]));
    assert_eq!(history.iter().filter_map(|range| range["end_offset"].as_u64()).sum::<u64>(), 60);
    assert_eq!(column(&all(&api, "/topics/t/segments?range=3&", 1), "end"), json!([20]));
    let verified = post("/topics/t/ranges/0/segments/0/verify", json!({}));
    assert!(verified["replicas"][0]["detail"].as_str().unwrap().starts_with("20 records"), "{verified}");
    post("/topics/t/groups/g", json!({ "to": "end" }));

    // Background work, such as a Raft entry, can change a value between the two reads.
    let same =
        |command: &str, read: &dyn Fn() -> Value| wait_for(command, || cli(&fixture, command) == read());
    same("topic list", &|| {
        let mut topics = all(&api, "/topics?", 3);
        let is_http_only = |key: &str| matches!(key, "records_per_s" | "bytes_per_s" | "retention");
        topics.iter_mut().for_each(|it| it.as_object_mut().unwrap().retain(|key, _| !is_http_only(key)));
        topics.into()
    });
    same("range list t", &|| all(&api, "/topics/t/ranges?", 1).into());
    same("segment ls t", &|| all(&api, "/topics/t/segments?", 3).into());
    same("config show", &|| all(&api, "/settings?", 70).into());
    same("group describe t g", &|| get("/topics/t/groups/g"));
    same("explain range a 0", &|| get("/topics/a/ranges/0/explain"));
    same("cluster status", &|| get("/cluster"));
    same("flag list", &|| get("/flags"));
    same("upgrade status", &|| get("/upgrade"));
    same("reshard --to 3 --dry-run", &|| post("/cluster/reshard", json!({ "to": 3, "dry_run": true })));
    same("rebalance --dry-run", &|| post("/cluster/rebalance", json!({ "dry_run": true })));
    assert_eq!(get("/settings?prefix=MALACHI_APP_PASS")["items"][0]["value"], "***");
    assert!(!get("/settings?limit=1000").to_string().contains("s3cret"));

    post("/topics/t/seal", json!({}));
    assert_eq!(get("/topics/t")["state"], "sealed");
    api.delete("/api/v1/topics/t").ok();
    assert_eq!(api.get("/api/v1/topics/t").error(), "404 errors.topic.no_such_topic");
}

#[test]
fn groups_named_like_urls_are_listed_reset_and_deleted() {
    let (fixture, api) = with_console(Fixture::new());
    let _broker = fixture.start();
    let api = api.login("admin", "admin123");
    let names: [&[u8]; 4] = [b"../..", b"//host", b"a/b+c", b"x@y:z"];
    runtime().block_on(async {
        let client = connect(&fixture).await;
        for (topic, names) in [("a", &names[..]), ("b", &[]), ("c", &names[..1])] {
            client.create_topic(topic, 0).await.unwrap();
            client.produce(topic, &records(5)).await.unwrap();
            for name in names {
                client.commit(topic, name, client.seek_time(topic, 0).await.unwrap()).await.unwrap();
            }
        }
    });
    for limit in [1, 3, 4, 100] {
        let listed = column(&all(&api, "/groups?", limit), "group");
        assert_eq!(listed, json!(["../..", "//host", "a/b+c", "x@y:z", "../.."]));
    }
    assert_eq!(column(&all(&api, "/groups?prefix=c&", 1), "lag"), json!([5]));
    wait_for("the lag in time", || {
        api.get("/api/v1/topics/a/groups/a%2Fb%2Bc").ok()["oldest_age_ms"].is_u64()
    });

    for group in all(&api, "/topics/a/groups?", 1) {
        let path = format!("/api/v1/topics/a/groups/{}", group["id"].as_str().unwrap());
        let reset = |body| {
            (
                api.post(&format!("{path}/reset"), body).ok()["lag_after"].take(),
                api.get(&path).ok()["lag"].take(),
            )
        };
        assert_eq!(reset(json!({ "to": "end", "dry_run": true })), (json!(0), json!(5)));
        assert_eq!(reset(json!({ "to": "end" })), (json!(0), json!(0)));
        let copy = json!({ "to": "group", "source_group": group["id"], "dry_run": true });
        assert_eq!(api.post("/api/v1/topics/a/groups/copy", copy).ok()["lag_after"], 0);
        assert_eq!(reset(json!({ "to": "time", "time_ms": 1 })), (json!(5), json!(5)));
        api.delete(&path).ok();
        assert_eq!(api.get(&path).error(), "404 errors.group.no_such_group");
    }
    assert_eq!(column(&all(&api, "/groups?", 100), "topic"), json!(["c"]));

    let create = || api.post("/api/v1/topics/b/groups/billing", json!({ "to": "end" }));
    assert_eq!((create().status, create().status), (200, 409));
    let path = "/api/v1/topics/b/groups/biling";
    for response in
        [api.post(&format!("{path}/reset"), json!({ "to": "end" })), api.get(path), api.delete(path)]
    {
        assert_eq!(response.json()["message"], "Topic b has no such group: biling. Did you mean billing?");
    }
}

#[test]
fn deleted_topics_are_listed_undeleted_and_purged() {
    use crate::backup::{json, ok, refused};
    let (fixture, anonymous) = with_console(Fixture::new());
    let broker = fixture.start();
    ok(&fixture, "produce t --sample 3 --create");
    ok(&fixture, "consume t --group g");
    assert!(ok(&fixture, "topic delete t -y").contains("malachi topic undelete t"));
    let id = json(&fixture, "topic trash")[0]["id"].as_str().unwrap().to_owned();
    ok(&fixture, "topic create t");
    refused(&fixture, "topic undelete t", &["already_exists"]);
    ok(&fixture, "topic delete t -y");
    refused(&fixture, "topic undelete t", &["--id"]);
    broker.kill();

    let broker = fixture.start();
    let admin = anonymous.login("admin", "admin123");
    assert_eq!(column(&all(&admin, "/trash?", 1), "topic"), json!(["t", "t"]));
    assert!(all(&admin, "/groups?", 1).is_empty() && all(&admin, "/topics?", 1).is_empty());
    admin.send("POST", &format!("/api/v1/trash/t/{id}/undelete"), "").ok();
    ok(&fixture, "topic purge t -y");
    ok(&fixture, "produce t --sample 1");
    assert_eq!(["consume t", "consume t --group g"].map(|line| ok(&fixture, line).lines().count()), [4, 1]);
    ok(&fixture, "topic delete t -y --purge");
    refused(&fixture, "topic undelete t", &["no_such_topic", "restore --topic"]);
    assert!(broker.wait_for_output("topic_purged").contains("topic_undeleted"));
}

/// One request per line: status, method, path and body.
const BAD_REQUESTS: &str = r#"400 GET /topics?limit=0
400 GET /groups?limit=1001
400 GET /topics?sort=lag
400 GET /topics?sort=size&after=t
400 GET /groups?sort=lag&after=-1:t/g
404 GET /topics/nothing/groups
400 GET /topics/t/ranges?after=18446744073709551615
400 GET /topics/t/segments?after=x
400 GET /cluster/ring?after=-1
400 GET /topics/%ff
404 GET /topics/%3Cscript%3E
404 GET /topics/t/segments?range=9
404 GET /topics/t/ranges/9/explain
404 GET /cluster/nodes/nobody
400 POST /topics {"topic":"<script>"}
400 POST /topics {"topic":"x","keyspace_bits":33}
400 POST /topics {"topic":"x","shards":3}
409 POST /topics {"topic":"t"}
400 DELETE /topics/t?dry_run=true
400 GET /trash?after=t
400 DELETE /trash/t/1
400 POST /topics/t/seal {"dry_run":true}
400 POST /topics/t/ranges/split {"range":0,"key":"k"}
409 POST /topics/t/ranges/merge {"a":0,"b":0}
404 POST /topics/t/ranges/0/segments/7/verify
404 POST /topics/t/groups/h/evict {"member":"absent"}
400 POST /topics/t/groups/h/reset {"to":"time"}
400 POST /topics/t/groups/h/reset {"to":"end","dryrun":true}
400 POST /cluster/reshard {"to":4097}
400 POST /cluster/reshard?dry_run=true {"to":2}
409 POST /cluster/nodes/n/drain {}
409 POST /flags/unknown/enable {}"#;

const VIEWER_REQUESTS: &str = r#"200 GET /topics/t/ranges
200 GET /topics/t/segments
200 GET /topics/t/groups/g
200 GET /topics/t/groups/g/explain
200 GET /topics/t/groups/g/history
200 GET /groups?sort=state
200 GET /metrics/history?scope=cluster&since_ms=18446744073709551615
200 GET /cluster/nodes/n/explain
200 GET /cluster/balance/explain
200 GET /cluster/join
200 POST /cluster/nodes/n/drain {"dry_run":true}
403 POST /topics {"topic":"x"}
403 DELETE /topics/t
200 GET /trash
403 DELETE /trash/t/00000000000000000000000000000001
403 POST /trash/t/00000000000000000000000000000001/undelete
403 POST /topics/t/seal
403 POST /topics/t/ranges/split {"range":0}
403 POST /topics/t/ranges/merge {"a":0,"b":1}
403 POST /topics/t/groups/h/reset {"to":"group","source_group":"g"}
403 DELETE /topics/t/groups/g
403 POST /cluster/nodes/n/drain {}
403 POST /cluster/nodes/n/remove {"force":true}
403 POST /cluster/reshard {"to":2}
403 POST /cluster/rebalance {}
403 POST /upgrade/finalize {}
403 POST /flags/unknown/enable {}"#;

#[test]
fn bad_input_and_viewers_change_nothing() {
    let (fixture, anonymous) = with_console(Fixture::new().with("MALACHI_NODE_NAME", "n"));
    let _broker = fixture.start();
    let admin = anonymous.login("admin", "admin123");
    let viewer = admin.new_user("vera", &[], Some("viewer"));
    admin.post("/api/v1/topics", json!({ "topic": "t" })).ok();
    admin.post("/api/v1/topics/t/groups/g", json!({ "to": "end" })).ok();
    let before = all(&admin, "/topics?", 100);
    for (api, requests) in
        [(&admin, BAD_REQUESTS), (&viewer, VIEWER_REQUESTS), (&anonymous, "401 GET /settings")]
    {
        for line in requests.lines() {
            let mut words = line.split(' ');
            let [status, method, path, body] = [(); 4].map(|()| words.next().unwrap_or_default());
            let response = api.send(method, &format!("/api/v1{path}"), body);
            assert_eq!(response.status.to_string(), status, "{line}: {response:?}");
            assert!(status == "200" || response.error().contains(" errors."), "{line}");
        }
    }
    assert_eq!(all(&viewer, "/topics?", 100), before);
    assert_eq!(all(&viewer, "/cluster/ring?", 100).len(), 1);
}
