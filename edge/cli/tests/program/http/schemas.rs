//! Decoding with a schema registry, in the HTTP API and on the command line.

#[path = "../../../../schema/src/tests/fake_registry.rs"]
mod fake_registry;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use self::fake_registry::FakeRegistry;
use super::client::Http;
use super::records::{FORBIDDEN, ORDERS, RECORDS, Rig, get, read, records};
use crate::backup::{command, ok, refused};
use crate::process::{Fixture, wait_for};

const NUMBER: u8 = 1;
const TEXT: u8 = 2;
/// One byte decodes to `LARGE_BYTES` of JSON.
const LARGE: u8 = 3;
const LARGE_BYTES: usize = 500_000;
const UNAVAILABLE: u8 = 4;

fn registry() -> FakeRegistry {
    FakeRegistry::start(|path| {
        // Without a subject, an id is looked up in a context that has none of these.
        let id = path.trim_start_matches("/schemas/ids/").split_once("?subject=").unwrap_or_default().0;
        let schema = match id.parse::<u8>() {
            Ok(NUMBER) => {
                json!({ "type": "record", "name": "R", "fields": [{ "name": "n", "type": "long" }] })
            }
            Ok(TEXT) => json!("string"),
            Ok(LARGE) => json!({ "type": "enum", "name": "E", "symbols": ["x".repeat(LARGE_BYTES)] }),
            Ok(UNAVAILABLE) => return (503, Value::Null),
            _ if path == "/subjects" => return (200, json!([])),
            _ => return (404, Value::Null),
        };
        (200, json!({ "schema": schema.to_string() }))
    })
}

/// The variable reaches both the broker and the CLI.
fn start() -> Rig {
    Rig::start(Fixture::new().with("MALACHI_SCHEMA_REGISTRY_URL", &registry().url))
}

fn framed(id: u8, data: &[u8]) -> String {
    STANDARD.encode([&[0, 0, 0, 0, id][..], data].concat())
}

fn number(n: u8) -> String {
    framed(NUMBER, &[2 * n])
}

fn produce(api: &Http, values: impl IntoIterator<Item = String>) {
    let key = framed(TEXT, b"\x02k");
    let all: Value =
        values.into_iter().map(|value| json!({ "key_base64": key, "value_base64": value })).collect();
    api.post(RECORDS, json!({ "records": all })).ok();
}

fn raw_fields(pages: &[Value]) -> Vec<Value> {
    let mut all: Vec<Value> = records(pages).cloned().collect();
    for record in &mut all {
        record.as_object_mut().unwrap().retain(|name, _| !name.ends_with("_decoded"));
    }
    all
}

#[test]
fn every_read_decodes_and_a_search_sees_the_json() {
    let rig = start();
    produce(&rig.admin, [number(5), number(6), framed(NUMBER, &[2, 2]), framed(UNAVAILABLE, &[])]);
    let reader = rig.admin.new_user("reader", &["consume"], None);
    let all: Vec<Value> = records(&read(&reader, "decode=true")).cloned().collect();
    assert_eq!(
        all[0]["value_decoded"],
        json!({ "schema_id": "1", "schema_type": "avro", "json": r#"{"n":5}"# })
    );
    assert_eq!(all[0]["key_decoded"]["json"], r#""k""#);
    assert_eq!(all[2]["value_decoded"]["error"], "1 byte(s) are left over");
    assert!(all[3]["value_decoded"]["error"].as_str().unwrap().contains("registry is unavailable"));

    let id = all[0]["id"].as_str().unwrap();
    assert_eq!(reader.get(&format!("{RECORDS}/{id}?decode=true")).ok(), all[0]);
    let event = reader.events(&format!("{RECORDS}/tail?from=earliest&decode=true")).next().unwrap();
    assert_eq!(event.data["records"][0], all[0]);
    for order in ORDERS {
        for filter in ["field=n&equals=6", "contains=:6"] {
            let pages = read(&reader, &format!("order={order}&{filter}&decode=true"));
            assert_eq!(records(&pages).collect::<Vec<_>>(), [&all[1]]);
            assert_eq!(pages.iter().map(|page| page["undecoded_records"].as_u64().unwrap()).sum::<u64>(), 2);
            assert_eq!(records(&read(&reader, &format!("order={order}&{filter}"))).count(), 0);
        }
    }
    assert_eq!(get(&rig.admin.new_user("writer", &["produce"], None), "decode=true").error(), FORBIDDEN);

    // What a read returns can be produced again.
    rig.cli("topic create copy --partitions 1");
    rig.admin.post("/api/v1/topics/copy/records", json!({ "records": all })).ok();
    let copy = reader.get("/api/v1/topics/copy/partitions/0/offsets/1?decode=true").ok();
    assert_eq!(copy["value_decoded"], all[1]["value_decoded"]);
}

#[test]
fn reader_gets_only_the_schemas_of_what_it_may_consume() {
    const SUBJECTS: [&str; 6] =
        ["t-value", ":.team:t-acme.Own", "news-key", "acme.Order", "payroll-value", "t-2-value"];
    let registry = FakeRegistry::start(|path| {
        let path = path.split('?').next().unwrap();
        if path.starts_with("/schemas/guids/") && path.ends_with("/ids") {
            return (200, json!([{ "context": ".", "id": if path.contains("/0000") { 0 } else { 4 } }]));
        }
        match path.trim_start_matches("/schemas/ids/").strip_suffix("/versions") {
            Some(id) => (200, json!([{ "subject": SUBJECTS[id.parse::<usize>().unwrap()], "version": 1 }])),
            None => (200, json!({ "schema": r#"{"type":"enum","name":"E","symbols":["SECRET"]}"# })),
        }
    });
    let rig = Rig::start(Fixture::new().with("MALACHI_SCHEMA_REGISTRY_URL", &registry.url));
    let by_number = (0..6).map(|id| json!({ "value_base64": framed(id, &[0]) }));
    let by_guid = [0, 0x11].map(|byte| {
        let guid = STANDARD.encode([&[1][..], &[byte; 16]].concat());
        json!({ "value_base64": "AA==", "headers_base64": [[STANDARD.encode("__value_schema_id"), guid]] })
    });
    let all: Value = by_number
        .chain(by_guid)
        .map(|mut record| {
            record["key"] = "k".into();
            record
        })
        .collect();
    rig.admin.post(RECORDS, json!({ "records": all })).ok();
    let shown = |api: &Http| {
        let pages = read(api, "order=log&decode=true");
        String::from_iter(
            records(&pages).map(|record| if record.to_string().contains("SECRET") { 'y' } else { 'n' }),
        )
    };
    assert_eq!(shown(&rig.admin), "yyyyyyyy");
    let ann = rig.admin.new_user("ann", &[], None);
    rig.cli("acl grant ann consume t");
    assert_eq!(shown(&ann), "yynnnnyn");
    rig.cli("acl grant ann consume news");
    rig.cli("acl grant ann consume acme.*");
    assert_eq!(shown(&ann), "yyyynnyn");
}

#[test]
fn pages_that_end_early_lose_and_repeat_nothing() {
    let rig = start();
    produce(&rig.admin, (100..200).map(|unknown| framed(unknown, &[])));
    produce(&rig.admin, vec![framed(LARGE, &[0]); 20]);
    produce(&rig.admin, (0..50).map(number));
    let first = get(&rig.admin, "decode=true").ok();
    assert!((1..=32).contains(&first["records"].as_array().unwrap().len()));
    for order in ORDERS {
        let pages = read(&rig.admin, &format!("order={order}&limit=1000&decode=true"));
        assert_eq!(raw_fields(&pages), raw_fields(&read(&rig.admin, &format!("order={order}"))));
        assert_eq!(records(&pages).filter(|record| record["value_decoded"].is_object()).count(), 170);
        assert!(pages.iter().all(|page| page.to_string().len() < 13 * LARGE_BYTES));
    }
}

#[test]
fn pages_that_end_early_keep_the_order_of_each_partition() {
    let rig = start();
    rig.cli("topic alter t --partitions 3 --yes");
    for partition in 0..3_u8 {
        let unknown = (0..50).map(|n| json!({ "value_base64": framed(100 + 50 * partition + n, &[]) }));
        let large = vec![json!({ "value_base64": framed(LARGE, &[0]) }); 4];
        let all: Value = unknown.chain(large).collect();
        rig.admin.post(RECORDS, json!({ "partition": partition, "records": all })).ok();
    }
    let by_partition = |query: String| {
        let mut all = raw_fields(&read(&rig.admin, &query));
        all.sort_by_key(|record| record["partition"].as_u64());
        all
    };
    for order in ORDERS {
        let decoded = by_partition(format!("order={order}&limit=1000&decode=true"));
        assert_eq!(decoded.len(), 162);
        assert_eq!(decoded, by_partition(format!("order={order}")));
    }
}

#[test]
fn a_signal_during_a_lookup_commits_no_unprinted_record() {
    let rig = start();
    produce(&rig.admin, [number(6)]);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let line = format!("consume t --decode -g g --schema-registry http://{}", silent.local_addr().unwrap());
    let mut child = command(&rig.fixture, &line).stdout(std::process::Stdio::null()).spawn().unwrap();
    let mut lookup = None;
    wait_for("the lookup", || {
        lookup = silent.accept().ok();
        lookup.is_some()
    });
    crate::shell::signal(&child, "-INT");
    child.wait().unwrap();
    assert_eq!(ok(&rig.fixture, "consume t --decode -g g"), "{\"n\":6}\n");
}

#[test]
fn consume_prints_json_and_commits_no_record_whose_schema_is_unavailable() {
    let rig = start();
    let fixture = &rig.fixture;
    produce(&rig.admin, [number(5), framed(9, b"a"), framed(9, b"b")]);
    let output = command(fixture, "consume t --decode -g g").output().unwrap();
    assert_eq!(output.stdout, b"{\"n\":5}\n\0\0\0\0\x09a\n\0\0\0\0\x09b\n");
    assert_eq!(String::from_utf8_lossy(&output.stderr).matches("has no schema 9").count(), 1);
    assert_eq!(ok(fixture, "subscribe t --decode -n 1 --format kv"), "\"k\"\t{\"n\":5}\n");
    assert_eq!(ok(fixture, "consume t --decode -n 1 --exec cat"), r#"{"n":5}"#);
    let parse = |line: &str| views::record::parse(line.as_bytes(), 0).unwrap();
    for (format, expected) in [("json", r#""json":"{\"n\":5}""#), ("json-nested", r#""json":{"n":5}"#)] {
        let line = ok(fixture, &format!("consume t --decode -n 1 --format {format}"));
        assert!(line.contains(expected), "{line}");
        assert_eq!(parse(&line), parse(&ok(fixture, "consume t -n 1 --json")));
    }

    produce(&rig.admin, [framed(UNAVAILABLE, b"kept")]);
    for line in ["consume t --decode -g g", "consume t --decode -g g --exec cat"] {
        refused(fixture, line, &["schema_registry_failed", "503"]);
    }
    assert_eq!(ok(fixture, "consume t -g g"), "\0\0\0\0\x04kept\n");
}

#[test]
fn decoding_needs_a_registry_and_a_saved_login_goes_to_no_other() {
    let rig = Rig::start(Fixture::new());
    let fixture = &rig.fixture;
    produce(&rig.admin, [number(5)]);
    assert_eq!(get(&rig.admin, "decode=true").status, 400);
    refused(fixture, "consume t --decode", &["needs --schema-registry"]);

    let saved = registry();
    let other = registry();
    let create = format!("profile create p --schema-registry {} --schema-registry-user u", saved.url);
    let output = command(fixture, &create).env("MALACHI_SCHEMA_REGISTRY_PASS", "secret").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(!ok(fixture, "profile show").contains("secret"));
    assert_eq!(ok(fixture, "consume t --decode"), "{\"n\":5}\n");
    assert!(saved.requests()[0].contains(&STANDARD.encode("u:secret")));
    ok(fixture, &format!("consume t --decode --schema-registry {}", other.url));
    assert!(!other.requests()[0].contains("Basic"));
}

#[track_caller]
fn expect_finding(fixture: &Fixture, finding: &str) {
    wait_for(finding, || {
        let output = command(fixture, "doctor").output().unwrap();
        String::from_utf8_lossy(&output.stdout)
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .contains(finding)
    });
}

#[test]
fn doctor_checks_the_registry_and_that_its_topic_cannot_expire() {
    let rig = start();
    expect_finding(&rig.fixture, "pass schemas the schema registry answers");
    rig.cli("topic create _schemas --partitions 1");
    expect_finding(&rig.fixture, "FAIL schemas retention applies to _schemas");
    rig.cli("topic alter _schemas --set cleanup.policy=compact --yes");
    expect_finding(&rig.fixture, "pass schemas nothing expires");
    rig.cli("policy define short --max-age 1h");
    rig.cli("policy bind _schemas short --yes");
    expect_finding(&rig.fixture, "FAIL schemas the policy of _schemas");

    let locked = FakeRegistry::start(|_| (401, Value::Null));
    let rig = Rig::start(Fixture::new().with("MALACHI_SCHEMA_REGISTRY_URL", &locked.url));
    expect_finding(&rig.fixture, "FAIL schemas the schema registry is unavailable: it answered 401");
}
