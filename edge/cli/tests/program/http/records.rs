//! Producing, reading, searching and tailing records over HTTP.

use std::collections::BTreeMap;
use std::ops::Range;

use client::{Client, Compression, Options, Record};
use serde_json::{Value, json};

use super::client::{Event, Http, Response, enable_console, with_console};
use crate::process::{Broker, Fixture, node, wait_for};

pub(crate) const RECORDS: &str = "/api/v1/topics/t/records";
pub(super) const ORDERS: [&str; 3] = ["log", "oldest", "newest"];
pub(super) const FORBIDDEN: &str = "403 errors.auth.insufficient_permissions";
const KEYS: usize = 17;

/// A broker with the topic `t`.
pub(super) struct Rig {
    broker: Broker,
    pub(super) fixture: Fixture,
    pub(super) admin: Http,
}

impl Rig {
    pub(super) fn start(fixture: Fixture) -> Self {
        let (fixture, api) = with_console(fixture);
        let rig = Self { broker: fixture.start(), fixture, admin: api.login("admin", "admin123") };
        rig.cli("topic create t");
        rig
    }

    #[track_caller]
    pub(super) fn cli(&self, line: &str) {
        self.fixture.run(line).unwrap();
    }

    /// Stores each list of values as one compressed batch.
    fn produce_compressed(&self, compression: Compression, batches: &[Vec<String>]) {
        let options = Options { compression, ..Options::new(self.fixture.address(), "admin", "admin123") };
        let record =
            |value: &String| Record { key: None, value: value.clone().into(), timestamp: 0, headers: vec![] };
        node::runtime().block_on(async {
            let client = Client::connect_with(options).await.unwrap();
            for values in batches {
                client.produce("t", &values.iter().map(record).collect::<Vec<_>>()).await.unwrap();
            }
        });
    }
}

pub(super) fn produce(api: &Http, numbers: Range<usize>) -> Response {
    let record = |n| json!({ "key": format!("k{}", n % KEYS), "value": format!("{n} is the number") });
    api.post(RECORDS, json!({ "records": numbers.map(record).collect::<Value>() }))
}

pub(super) fn get(api: &Http, query: &str) -> Response {
    api.get(&format!("{RECORDS}?{query}"))
}

fn cursor(page: &Value) -> &str {
    page["cursor"].as_str().unwrap()
}

/// Reads to the end, taking each page from the next node.
fn read_across(nodes: &[&Http], query: &str) -> Vec<Value> {
    let mut pages: Vec<Value> = Vec::new();
    while pages.last().is_none_or(|page| page["more"] == true) {
        assert!(pages.len() < 500, "{query} does not end");
        let resume = pages.last().map(|page| format!("&cursor={}", cursor(page))).unwrap_or_default();
        wait_for("a page", || {
            let response = get(nodes[pages.len() % nodes.len()], &format!("{query}{resume}"));
            (response.status != 503).then(|| pages.push(response.ok())).is_some()
        });
    }
    pages
}

pub(crate) fn read(api: &Http, query: &str) -> Vec<Value> {
    read_across(&[api], query)
}

pub(crate) fn records(pages: &[Value]) -> impl Iterator<Item = &Value> {
    pages.iter().flat_map(|page| page["records"].as_array().unwrap())
}

/// The number that each value starts with.
pub(super) fn numbers(pages: &[Value]) -> Vec<usize> {
    records(pages)
        .map(|it| it["value"].as_str().unwrap().split(' ').next().unwrap().parse().unwrap())
        .collect()
}

fn total(pages: &[Value], field: &str) -> u64 {
    pages.iter().map(|page| page[field].as_u64().unwrap()).sum()
}

/// Checks that exactly the expected records were read, and each key's in order.
#[track_caller]
fn assert_read(pages: &[Value], order: &str, expected: impl IntoIterator<Item = usize>) {
    let by_key = |numbers: Vec<usize>| {
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        numbers.into_iter().for_each(|n| keys.entry(n % KEYS).or_default().push(n));
        keys
    };
    let mut actual = numbers(pages);
    let mut times: Vec<_> = records(pages).map(|record| record["append_time"].as_u64().unwrap()).collect();
    if order == "newest" {
        actual.reverse();
        times.reverse();
    }
    assert_eq!(by_key(actual), by_key(expected.into_iter().collect()), "{order}");
    assert!(order == "log" || times.is_sorted(), "{order}: {times:?}");
}

#[test]
fn records_round_trip_and_bad_requests_change_nothing() {
    let rig = Rig::start(Fixture::new().with("MALACHI_MAX_FRAME_SIZE", "4096"));
    let sent = json!([
        { "key": "", "value": "é\n<b>", "timestamp": u64::MAX - 1, "headers": [["a", "1"], ["a", "needle"]] },
        { "key_base64": "gICA", "value_base64": "AP8=", "timestamp": 0, "headers_base64": [["/w==", ""]] },
        { "value": "", "timestamp": 1 },
    ]);
    let post = |records: Value| rig.admin.post(RECORDS, json!({ "records": records }));
    assert_eq!(post(sent.clone()).ok()["stored"], 3);
    for bad in [json!([]), json!([{ "value": "good" }, { "value_base64": "?" }]), json!([{ "valu": "" }])] {
        assert_eq!(post(bad).error(), "400 errors.request.invalid_request");
    }
    assert_eq!(post(json!([{ "value": "x".repeat(4096) }])).error(), "413 errors.request.frame_too_large");

    let stored = |query| -> Value {
        let strip = |mut record: Value| {
            record
                .as_object_mut()
                .unwrap()
                .retain(|name, _| !["id", "append_time", "range"].contains(&&**name));
            record
        };
        records(&read(&rig.admin, query)).cloned().map(strip).collect()
    };
    assert_eq!(stored("from=earliest"), sent);
    assert_eq!(stored("key="), json!([sent[0]]));
    assert_eq!(stored("contains=needle"), json!([sent[0]]));
    assert_eq!(stored("key_base64=gICA"), json!([sent[1]]));

    for bad in ["limit=0", "limit=1001", "from=x", "order=newest&wait_ms=1", "group=g&key=k", "kee=k"] {
        assert_eq!(get(&rig.admin, bad).error(), "400 errors.request.invalid_request", "{bad}");
    }
    let other = "/api/v1/topics/other/records";
    assert_eq!(rig.admin.get(other).error(), "404 errors.topic.no_such_topic");
    rig.cli("topic create other");
    // Until the first split, the cursor of one key covers all.
    rig.cli("range split t 0 --yes");
    for page in [rig.admin.get(other), get(&rig.admin, "key=k"), get(&rig.admin, "order=newest")] {
        for order in ["log", "oldest"] {
            let response = get(&rig.admin, &format!("order={order}&cursor={}", cursor(&page.ok())));
            assert_eq!(response.error(), "400 errors.records.invalid_cursor");
        }
    }
}

#[test]
fn json_from_ordinary_clients_is_stored_as_written_and_found_by_field() {
    let rig = Rig::start(Fixture::new());
    let values = [
        r#"{"id":9007199254740993,"price":1.10}"#,
        "{ \"z\": {\"a\": \"\\u0078\"},\n \"id\": 9007199254740992 }",
        "[1e400, null]",
        "-0",
        "true",
    ];
    let list = values.map(|json| format!(r#"{{"key":{json},"value": {json} }}"#)).join(",");
    let chunks = ["\u{feff}{\"records\":[", &list, "]}", ""].map(|it| format!("{:x}\r\n{it}\r\n", it.len()));
    let chunked = rig
        .admin
        .with("Transfer-Encoding", "chunked")
        .with("Content-Type", "application/json; charset=UTF-8");
    assert_eq!(chunked.post_after_continue(RECORDS, &chunks.concat()), "HTTP/1.1 200 OK");
    assert!(rig.admin.with("Content-Length", "2000000").post_after_continue(RECORDS, "").contains("413"));
    assert_eq!(rig.admin.with("Content-Encoding", "br").send("POST", RECORDS, "{}").status, 415);
    assert_eq!(rig.admin.send("POST", RECORDS, r#"{"records":[{"value":null}]}"#).status, 400);

    let found = |query: &str, part: &str| -> Value {
        records(&read(&rig.admin, query)).map(|it| it[part].clone()).collect()
    };
    assert_eq!([found("limit=9", "key"), found("limit=9", "value")], [json!(values), json!(values)]);
    assert_eq!(found("field=id&limit=1", "value"), json!(values[..2]));
    for order in ORDERS {
        assert_eq!(
            found(&format!("order={order}&field=id&equals=9007199254740993"), "value"),
            json!([values[0]])
        );
    }
    let event = rig.admin.events(&format!("{RECORDS}/tail?from=earliest&field=z.a&equals=x")).next().unwrap();
    assert_eq!(event.data["records"][0]["value"], values[1]);
    for bad in ["equals=1", "field=", "field=........"] {
        assert_eq!(get(&rig.admin, bad).status, 400, "{bad}");
    }
    // Some clients also send the absence of a body in chunks.
    assert!(chunked.post_after_continue("/api/v1/topics/t/seal", "0\r\n\r\n").contains("200"));
}

#[test]
fn every_order_pages_through_splits_and_merges() {
    let rig = Rig::start(Fixture::new());
    let changes = ["split t 0 --yes", "split t 1", "merge t 3 4", "merge t 5 2", "split t 6", "split t 8"];
    for (round, change) in changes.into_iter().enumerate() {
        produce(&rig.admin, round * 40..round * 40 + 20).ok();
        produce(&rig.admin, round * 40 + 20..round * 40 + 40).ok();
        rig.cli(&format!("range {change}"));
    }
    let all = read(&rig.admin, "limit=1000");
    let times: BTreeMap<_, _> =
        numbers(&all).into_iter().zip(records(&all).map(|it| it["append_time"].as_u64().unwrap())).collect();
    let ranges: Vec<_> = records(&all).filter(|it| it["key"] == "k3").map(|it| &it["range"]).collect();
    let in_ranges_of_key = records(&all).filter(|it| ranges.contains(&&it["range"])).count() as u64;
    assert!(in_ranges_of_key < 240);
    for order in ORDERS {
        let read = |query: &str| read(&rig.admin, &format!("order={order}&{query}"));
        assert_read(&read("limit=13"), order, 0..240);
        assert_read(&read("contains=7+is&limit=3"), order, (7..240).step_by(10));
        assert_read(&read("key=k3&limit=2"), order, (3..240).step_by(KEYS));
        assert_eq!(total(&read("key=k3"), "scanned_records"), in_ranges_of_key, "{order}");
        for from in [times[&100], times[&150]] {
            let expected = (0..240).filter(|n| (times[n] < from) == (order == "newest"));
            assert_read(&read(&format!("from={from}")), order, expected);
        }
    }

    // A read towards older records is unaffected by what happens at the new end.
    let first = get(&rig.admin, "order=newest&limit=5").ok();
    assert!(first["scanned_records"].as_u64().unwrap() < 20, "{first}");
    produce(&rig.admin, 240..260).ok();
    rig.cli("range split t 7");
    let mut pages = vec![first];
    while let Some(page) = pages.last().filter(|page| page["more"] == true) {
        let body = json!({ "order": "newest", "cursor": cursor(page) });
        pages.push(rig.admin.post(&format!("{RECORDS}/search"), body).ok());
    }
    assert_read(&pages, "newest", 0..240);
}

#[test]
fn search_of_large_compressed_records_takes_several_bounded_requests() {
    let rig = Rig::start(Fixture::new());
    // The small records at both ends let a window grow beyond what one fetch can return.
    let value = |n| format!("{n} {}", " ".repeat(if (20..92).contains(&n) { 1 << 20 } else { 100 }));
    let batches: Vec<Vec<_>> = (0..56).map(|n| vec![value(2 * n), value(2 * n + 1)]).collect();
    rig.produce_compressed(Compression::Lz4, &batches[..10]);
    rig.produce_compressed(Compression::Zstd, &batches[10..]);
    for order in ORDERS {
        let pages = read(&rig.admin, &format!("order={order}&contains=11"));
        assert_read(&pages, order, [11, 110, 111]);
        assert!(total(&pages, "scanned_bytes") > 72 << 20);
        assert!(pages.iter().all(|page| page["scanned_bytes"].as_u64().unwrap() <= 68 << 20));
    }
    assert!(get(&rig.admin, "order=newest&limit=1000").body.len() < 6 << 20);
}

#[test]
fn group_reads_from_its_commit_and_long_poll_gets_the_next_record() {
    let rig = Rig::start(Fixture::new());
    produce(&rig.admin, 0..5).ok();
    let page = get(&rig.admin, "group=g&limit=2").ok();
    assert_eq!(numbers(&read(&rig.admin, "group=g")), [0, 1, 2, 3, 4]);
    let commit = json!({ "group": "g", "cursor": cursor(&page) });
    assert_eq!(rig.admin.post(&format!("{RECORDS}/commit"), commit).status, 204);
    assert_eq!(numbers(&read(&rig.admin, "group=g")), [2, 3, 4]);

    let end = get(&rig.admin, "from=latest").ok();
    std::thread::scope(|scope| {
        let poll =
            scope.spawn(|| get(&rig.admin, &format!("key=k6&wait_ms=30000&cursor={}", cursor(&end))).ok());
        produce(&rig.admin, 5..6).ok();
        rig.cli("range split t 0 --yes");
        produce(&rig.admin, 6..7).ok();
        assert_eq!(numbers(&[poll.join().unwrap()]), [6]);
    });
}

#[test]
fn expired_and_lost_records_are_reported_once_in_every_order() {
    let Rig { mut broker, mut fixture, mut admin } = Rig::start(Fixture::new());
    // Each restart seals a segment. The first is too large for the retention limit.
    for batches in
        [[0..200, 200..299, 299..300], [300..301, 301..304, 304..305], [305..306, 306..307, 307..308]]
    {
        let is_last = batches[0].start == 305;
        batches.into_iter().for_each(|batch| drop(produce(&admin, batch).ok()));
        assert!(broker.stop().success());
        if is_last {
            fixture.corrupt_record(b"302 is the number");
            fixture = fixture
                .with("MALACHI_RETENTION_MAX_BYTES", "4096")
                .with("MALACHI_RETENTION_INTERVAL_MS", "100");
        }
        broker = fixture.start();
        admin = admin.login("admin", "admin123");
    }
    ["corrupt", "no intact replica", "quarantined", "retention"]
        .into_iter()
        .for_each(|part| broker.allow_log(part));
    broker.wait_for_output("segment expired");
    for (order, limit) in ORDERS.into_iter().flat_map(|order| [(order, 1), (order, 100)]) {
        let pages = read(&admin, &format!("order={order}&limit={limit}"));
        assert_read(&pages, order, [300, 304, 305, 306, 307]);
        assert_eq!((total(&pages, "expired"), total(&pages, "lost")), (300, 3), "{order}");
    }
    broker.kill();
}

#[test]
fn cursors_groups_and_backups_outlast_their_removed_ranges() {
    use crate::backup::{json, ok};
    let Rig { broker, fixture, admin } = Rig::start(Fixture::new());
    let dir = fixture.dir.path().join("backup").display().to_string();
    produce(&admin, 0..10).ok();
    let saved = [("log", 4), ("log", 10), ("oldest", 4), ("oldest", 10), ("newest", 4)]
        .map(|(order, limit)| (order, limit, get(&admin, &format!("order={order}&limit={limit}")).ok()));
    let backup = format!("backup create {dir}");
    for line in
        ["consume t --group idle", &backup, "range split t 0 --yes", "range merge t 1 2", "range split t 3"]
    {
        ok(&fixture, line);
    }
    assert!(broker.stop().success());
    let fixture =
        fixture.with("MALACHI_RETENTION_MAX_BYTES", "0").with("MALACHI_RETENTION_INTERVAL_MS", "100");
    let mut broker = fixture.start();
    let admin = admin.login("admin", "admin123");
    broker.allow_log("retention");
    wait_for("the removal", || json(&fixture, "topic describe t")["ranges"] == 2);
    produce(&admin, 10..30).ok();
    for (order, limit, page) in saved {
        let pages = [get(&admin, &format!("order={order}&limit=100&cursor={}", cursor(&page))).ok()];
        assert_read(&pages, order, if order == "newest" { 0..0 } else { 10..30 });
        assert_eq!(total(&pages, "expired"), 10 - limit, "{order}");
    }
    for order in ORDERS {
        assert_read(&read(&admin, &format!("order={order}&limit=7")), order, 10..30);
        assert_read(&read(&admin, &format!("order={order}&key=k11")), order, [11, 28]);
    }
    ok(&fixture, &backup);
    let target = Fixture::new();
    let _broker = target.start();
    ok(&target, &format!("restore {dir}"));
    for options in ["--group idle", "--group new", "--last 25"] {
        for fixture in [&fixture, &target] {
            let output = ok(fixture, &format!("consume t --fail-on-loss {options}"));
            assert_eq!(output.matches("is the number").count(), 20, "{options}");
        }
    }
}

#[test]
fn acls_and_the_rate_limit_apply_whatever_the_role() {
    let limited = Fixture::new().with("MALACHI_PUBLISH_RATE_LIMIT", "1");
    let rig = Rig::start(limited.with("MALACHI_PUBLISH_RATE_WINDOW_MS", "3600000"));
    let operator = rig.admin.new_user("olga", &[], Some("operator"));
    let writer = rig.admin.new_user("walt", &[], None);
    rig.admin.post("/api/v1/users/walt/acls", json!({ "operation": "produce", "pattern": "t" })).ok();
    assert_eq!(produce(&operator, 0..1).error(), FORBIDDEN);
    produce(&writer, 1..2).ok();
    assert_eq!(produce(&writer, 2..3).error(), "429 errors.request.rate_limited");
    let pages = read(&rig.admin, "order=log");
    assert_eq!(numbers(&pages), [1]);
    for (user, may_produce) in [(operator, false), (writer, true)] {
        for path in ["", "?order=newest", "/tail"] {
            assert_eq!(user.get(&format!("{RECORDS}{path}")).error(), FORBIDDEN);
        }
        let commit = json!({ "group": "g", "cursor": cursor(&pages[0]) });
        assert_eq!(user.post(&format!("{RECORDS}/commit"), commit).error(), FORBIDDEN);
        assert_eq!(
            user.get(&format!("{RECORDS}/access")).ok(),
            json!({ "produce": may_produce, "consume": false })
        );
    }
}

/// The numbers and the id of the next event that has records.
fn next_records(events: &mut impl Iterator<Item = Event>) -> (Vec<usize>, String) {
    let event = events.find(|event| event.data["records"][0].is_object()).unwrap();
    (numbers(&[event.data]), event.id)
}

#[test]
fn tail_resumes_and_ends_with_the_acl_the_session_or_the_topic() {
    let rig = Rig::start(Fixture::new());
    let path = format!("{RECORDS}/tail");
    let acls = "/api/v1/users/rita/acls";
    let grant = json!({ "operation": "consume", "pattern": "t" });
    let reader = rig.admin.new_user("rita", &[], None);
    rig.admin.post(acls, grant.clone()).ok();
    produce(&rig.admin, 0..1).ok();
    let mut events = reader.events(&path);
    produce(&rig.admin, 1..3).ok();
    let (received, id) = next_records(&mut events);
    assert_eq!(received, [1, 2]);
    drop(events);

    rig.cli("range split t 0 --yes");
    produce(&rig.admin, 3..4).ok();
    let mut by_acl = reader.with("Last-Event-ID", &id).events(&path);
    assert_eq!(next_records(&mut by_acl).0, [3]);
    assert_eq!(reader.with("Last-Event-ID", "x").get(&path).error(), "400 errors.records.invalid_cursor");

    let session = rig.admin.login("admin", "admin123");
    let by_session = session.events(&path);
    rig.admin.send("DELETE", acls, &grant.to_string()).ok();
    session.post("/api/v1/logout", json!({})).ok();
    produce(&rig.admin, 4..5).ok();
    let assert_ends = |events, reason: &str| {
        let rest: Vec<Event> =
            Iterator::filter(events, |event: &Event| event.data["records"] != json!([])).collect();
        assert!(matches!(&rest[..], [end] if end.name == "end" && end.data["reason"] == reason), "{rest:?}");
    };
    assert_ends(by_acl, "errors.auth.insufficient_permissions");
    assert_ends(by_session, "errors.auth.invalid_session");
    let by_topic = rig.admin.events(&path);
    rig.cli("topic delete t --yes");
    assert_ends(by_topic, "errors.topic.no_such_topic");
}

#[test]
fn any_node_serves_any_page_and_checks_any_commit() {
    let mut nodes = node::three_nodes();
    let apis = nodes.each_mut().map(|node| enable_console(&mut node.fixture));
    let mut brokers = node::start_cluster(&nodes);
    // A starved machine may cause elections and failovers, which this test must survive.
    brokers.iter_mut().flatten().for_each(|broker| broker.allow_log(" WARN "));
    let apis = apis.map(|api| api.login("admin", "admin123"));
    let runtime = node::runtime();
    node::create_topic(&nodes[0], "t", &runtime);
    let mut attempts = 0;
    for (index, api) in apis.iter().enumerate() {
        node::wait_for_topic(&nodes[index], "t", &runtime);
        wait_for("a produce", || {
            attempts += 1;
            produce(api, attempts * 20..attempts * 20 + 20).status == 200
        });
        wait_for("a split", || {
            runtime.block_on(async {
                let admin = nodes[index].admin().await;
                drop(admin.split_range("t", index as u64).await);
                admin.topic("t").await.is_ok_and(|(_, ranges)| ranges.len() == 2 * index + 3)
            })
        });
    }
    // A failed attempt may have stored records too.
    let mut stored = numbers(&read(&apis[0], "order=log"));
    stored.sort_unstable();
    assert!((60..=attempts * 20).contains(&stored.len()), "{stored:?}");
    for order in ORDERS {
        assert_read(&read_across(&apis.each_ref(), &format!("order={order}&limit=7")), order, stored.clone());
    }
    let pages = read(&apis[0], "order=log");
    let end = types::cursor::Cursor::decode(cursor(pages.last().unwrap()).as_bytes()).unwrap();
    let mut beyond = end.clone();
    beyond.positions[0].next.0 = 1_000_000;
    for (cursor, status) in [(beyond, 400), (end, 204)] {
        let body = json!({ "group": "g", "cursor": String::from_utf8_lossy(&cursor.encode()) });
        for api in &apis {
            wait_for("the commit's result", || {
                api.post(&format!("{RECORDS}/commit"), body.clone()).status == status
            });
        }
    }
}

#[test]
fn topic_serves_after_many_splits_and_merges() {
    let rig = Rig::start(Fixture::new());
    produce(&rig.admin, 0..5).ok();
    node::runtime().block_on(async {
        let client =
            Client::connect_with(Options::new(rig.fixture.address(), "admin", "admin123")).await.unwrap();
        // Each cycle goes to eight ranges and back, and adds 21 ranges.
        for root in (0..16).map(|cycle| cycle * 21) {
            for range in root..root + 7 {
                client.split_range("t", range).await.unwrap();
            }
            for low in (root + 7..root + 21).step_by(2) {
                client.merge_ranges("t", low, low + 1).await.unwrap();
            }
        }
    });
    produce(&rig.admin, 5..10).ok();
    for order in ORDERS {
        assert_read(&read(&rig.admin, &format!("order={order}&limit=3")), order, 0..10);
    }
}

#[test]
fn reader_neither_undoes_a_reset_nor_waits_beyond_the_end() {
    let rig = Rig::start(Fixture::new());
    let api = &rig.admin;
    produce(api, 0..5).ok();
    let page = || api.get(&format!("{RECORDS}?group=g")).ok();
    let commit =
        |cursor: &str| api.post(&format!("{RECORDS}/commit"), json!({ "group": "g", "cursor": cursor }));
    let old = page();
    assert_eq!(commit(cursor(&old)).status, 204);
    wait_for("the reset", || {
        api.post("/api/v1/topics/t/groups/g/reset", json!({ "to": "start" })).status == 200
    });
    assert_eq!(commit(cursor(&old)).error(), "409 errors.group.group_reset");
    let replay = page();
    assert_eq!((&replay["records"], commit(cursor(&replay)).status), (&old["records"], 204));

    let mut beyond = types::cursor::Cursor::decode(cursor(&replay).as_bytes()).unwrap();
    beyond.positions[0].next.0 += 1;
    let path = format!("{RECORDS}?cursor={}", String::from_utf8_lossy(&beyond.encode()));
    assert_eq!(api.get(&path).error(), "400 errors.records.position_beyond_end");
}

#[test]
fn cursor_of_a_fixed_topic_outlasts_added_partitions() {
    let rig = Rig::start(Fixture::new());
    let api = &rig.admin;
    api.delete("/api/v1/topics/t").ok();
    api.post("/api/v1/topics", json!({ "topic": "t", "partitions": 3 })).ok();
    produce(api, 0..3 * KEYS).ok();
    let firsts = ORDERS.map(|order| get(api, &format!("order={order}&key=k1&limit=1")).ok());
    assert_eq!(api.send("PATCH", "/api/v1/topics/t", r#"{"partitions":5}"#).ok()["partitions"], 5);
    for (order, first) in ORDERS.iter().zip(&firsts) {
        let rest = get(api, &format!("order={order}&key=k1&cursor={}", cursor(first))).ok();
        assert_eq!(rest["records"].as_array().unwrap().len(), 2, "{order}");
        let token = cursor(&rest).split('.').next().unwrap();
        assert_eq!(types::cursor::Cursor::decode(token.as_bytes()).unwrap().positions.len(), 5);
    }
}

#[test]
fn cursor_of_one_key_outlasts_the_first_growth() {
    let rig = Rig::start(Fixture::new());
    let api = &rig.admin;
    produce(api, 0..2 * KEYS).ok();
    let firsts = ORDERS.map(|order| get(api, &format!("order={order}&key=k1&limit=1")).ok());
    rig.cli("topic alter t --partitions 4 --yes");
    let moved = json!({ "partition": 3, "records": [{ "key": "k1", "value": "99" }] });
    api.post(RECORDS, moved).ok();
    for (order, first) in ORDERS.into_iter().zip(&firsts) {
        let rest = get(api, &format!("order={order}&key=k1&cursor={}", cursor(first))).ok();
        let mut found = numbers(&[rest]);
        found.sort_unstable();
        let expected = if order == "newest" { vec![1] } else { vec![1 + KEYS, 99] };
        assert_eq!(found, expected, "{order}");
    }
}
