//! Lookups, the cache and the worker thread.

use std::sync::Arc;
use std::time::Instant;

use serde_json::{Value, json};
use types::record::{Header, Record};

use super::fake_registry::FakeRegistry;
use super::{assert_refused, compile, record};
use crate::cache::{Cache, Key};
use crate::limits::{FAILURE_LIFETIME, LOOKUPS_MAX, SCHEMA_BYTES_MAX, SCHEMA_LIFETIME};
use crate::worker::{Worker, catch_panic};
use crate::{Decoder, Error, Format, Frame, Lookups, Registry, Result, SchemaId, Settings, invalid};

fn decoder(url: &str) -> Decoder {
    let settings = Settings { url, user: Some("u"), password: Some("p"), ca_file: None };
    Decoder::start(Registry::new(settings).unwrap(), |work| work()).unwrap()
}

async fn value(decoder: &Decoder, record: Record) -> Result<String> {
    decoder.decode_some("t", &[&record], &mut Lookups::default()).await.remove(0).value.unwrap().json
}

fn referring(schema: &str, subjects: &[&str]) -> (u16, Value) {
    let references =
        subjects.iter().map(|subject| json!({ "name": subject, "subject": subject, "version": 1 }));
    (200, json!({ "schema": schema, "references": references.collect::<Value>() }))
}

#[tokio::test]
async fn a_schema_and_each_of_its_references_are_fetched_once() {
    let registry = FakeRegistry::start(|path| match path {
        "/api/schemas/ids/1?subject=t-value" => referring(r#"["R","E"]"#, &["a/r", "e"]),
        "/api/subjects/a%2Fr/versions/1?deleted=true" => {
            referring(r#"{"type":"record","name":"R","fields":[{"name":"e","type":"E"}]}"#, &["e"])
        }
        "/api/subjects/e/versions/1?deleted=true" => {
            referring(r#"{"type":"enum","name":"E","symbols":["A"]}"#, &[])
        }
        _ => (404, Value::Null),
    });
    let decoder = decoder(&format!("{}/api/", registry.url));
    assert_eq!(value(&decoder, record(1, &[0, 0])).await.unwrap(), r#"{"e":"A"}"#);
    assert_eq!(value(&decoder, record(1, &[2, 0])).await.unwrap(), r#""A""#);
    assert_eq!(registry.requests().iter().filter(|head| head.contains("Basic dTpw")).count(), 3);
}

#[tokio::test]
async fn an_id_means_the_schema_in_the_context_of_its_subject() {
    let symbol = |name: &str| json!({ "type": "enum", "name": "E", "symbols": [name] }).to_string();
    let registry = FakeRegistry::start(move |path| match path {
        "/schemas/ids/1" => referring(&symbol("DEFAULT"), &[]),
        "/schemas/ids/1?subject=a-key" => referring(&symbol("KEY"), &[]),
        "/schemas/ids/1?subject=a-value" => {
            let (status, mut document) = referring(r#""E""#, &["e"]);
            document["subject"] = ":.team:a-value".into();
            (status, document)
        }
        "/subjects/:.team:e/versions/1?deleted=true" => referring(&symbol("VALUE"), &[]),
        _ => (404, json!({ "error_code": 40403 })),
    });
    let decoder = decoder(&registry.url);
    let mut record = record(1, &[0]);
    record.key = Some(record.value.clone());
    for (topic, expected) in [("a", ["KEY", "VALUE"]), ("b", ["DEFAULT"; 2]), ("a", ["KEY", "VALUE"])] {
        let decoded = decoder.decode_some(topic, &[&record], &mut Lookups::default()).await.remove(0);
        let found = Vec::from_iter(decoded.parts().map(|part| part.json.as_ref().unwrap().trim_matches('"')));
        assert_eq!(found, expected);
    }
}

#[tokio::test]
async fn a_header_has_the_guid_and_the_message_indexes() {
    let registry = FakeRegistry::start(|path| {
        assert_eq!(path, "/schemas/guids/abababab-abab-abab-abab-abababababab");
        (
            200,
            json!({ "schemaType": "PROTOBUF", "schema": "message A {} message B { optional int32 n = 1; }" }),
        )
    });
    let id = [&[1][..], &[0xab; 16], &[2, 2]].concat();
    let headers = vec![Header { name: "__value_schema_id".into(), value: id.into() }];
    let full = Record { key: Some("k".into()), value: "\x08\x05".into(), timestamp: 0, headers };
    let empty = Record { value: "".into(), ..full.clone() };
    assert!(Frame::of_key(&full).is_none() && Frame::of_value(&empty.clone().into_tombstone()).is_none());
    let decoder = decoder(&registry.url);
    assert_eq!(value(&decoder, full).await.unwrap(), r#"{"n":5}"#);
    assert_eq!(value(&decoder, empty).await.unwrap(), "{}");
}

#[tokio::test]
async fn an_outage_is_told_apart_from_a_bad_schema() {
    let registry = FakeRegistry::start(|path| {
        match path.trim_end_matches("?subject=t-value").split('/').collect::<Vec<_>>()[2..] {
            ["ids", "1"] | ["cycle", ..] => referring("", &["cycle"]),
            ["ids", "2"] => referring("", &["x"]),
            ["ids", "3"] => referring("", &["large"]),
            [subject, ..] if subject.starts_with("large") => {
                referring(&" ".repeat(SCHEMA_BYTES_MAX / 16), &[&format!("{subject}x")])
            }
            ["ids", status] => (status.parse().unwrap(), json!({ "error_code": 40403 })),
            ref endless => referring("", &[&format!("{}x", endless[0])]),
        }
    });
    let decoder = decoder(&registry.url);
    for (id, reason) in [(1, "cycle"), (2, "256 references"), (3, "larger than"), (404, "no schema 404")] {
        let result = value(&decoder, record(id, &[])).await;
        assert!(matches!(result, Err(Error::Invalid(_))), "{result:?}");
        assert_refused(result, reason);
    }
    for status in [302, 401, 429, 503] {
        assert_refused(
            value(&decoder, record(status, &[])).await,
            &format!("unavailable: it answered {status}"),
        );
    }
}

#[tokio::test]
async fn a_wrong_url_does_not_pass_for_an_unknown_schema() {
    let registry = FakeRegistry::start(|path| match path {
        "/api/subjects" => (200, json!([])),
        _ => (404, json!({ "error_code": 404 })),
    });
    assert_refused(
        value(&decoder(&format!("{}/api", registry.url)), record(1, &[])).await,
        "has no schema 1",
    );
    let wrong = decoder(&registry.url);
    assert_refused(value(&wrong, record(1, &[])).await, "unavailable: it answered 404");
    assert_refused(value(&wrong, record(u32::MAX, &[])).await, "no registry has");
}

#[tokio::test]
async fn a_silent_registry_ends_the_page_after_one_lookup() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let decoder = decoder(&format!("http://{}", listener.local_addr().unwrap()));
    let mut decoded =
        decoder.decode_some("t", &[&record(1, &[]), &record(2, &[])], &mut Lookups::default()).await;
    assert_eq!(decoded.len(), 1);
    assert_refused(decoded.remove(0).value.unwrap().json, "unavailable");
}

#[tokio::test]
async fn unknown_ids_end_a_page_but_never_stall_it() {
    let registry = FakeRegistry::start(|_| (404, json!({ "error_code": 40403 })));
    let decoder = decoder(&registry.url);
    let records: Vec<Record> = (0..50).map(|id| record(id, &[])).collect();
    let records: Vec<&Record> = records.iter().collect();
    let mut lookups = Lookups::default();
    decoder.decode_some("t", &records, &mut lookups).await;
    assert!(lookups.are_spent() && registry.requests().len() <= 2 * LOOKUPS_MAX);
    assert_eq!(decoder.decode_some("t", &records[40..], &mut lookups).await.len(), 1);
}

#[test]
fn entries_expire_and_failures_do_not_displace_schemas() {
    let now = Instant::now();
    let mut cache = Cache::default();
    let key = |id| Key::new(SchemaId::Number(id), &"t-value".into());
    cache.insert(key(0), compile(Format::Json, "{}", &[]).map(Arc::new), now);
    for id in 1..=20_000 {
        cache.insert(key(id), Err(invalid("unknown")), now);
    }
    let present = |at| [0, 1, 20_000].map(|id| cache.get(&key(id), at).is_some());
    assert_eq!(present(now), [true, false, true]);
    assert_eq!(present(now + FAILURE_LIFETIME), [true, false, false]);
    assert_eq!(present(now + SCHEMA_LIFETIME), [false; 3]);
}

#[tokio::test]
async fn the_thread_outlives_a_panic() {
    let worker = Worker::start(|work| work()).unwrap();
    assert_refused(worker.run(|| catch_panic::<()>(|| panic!("deliberate failure"))).await, "panicked");
    assert_eq!(worker.run(|| 7).await, 7);
}

#[test]
fn settings_that_would_be_ignored_are_refused() {
    for url in [
        "registry:8081",
        "http://localhost:secret@localhost",
        "http://localhost/,http://localhost",
        "http://localhost/?x",
    ] {
        assert!(Registry::new(Settings { url, ..Settings::default() }).is_err(), "{url}");
    }
    let plain = Settings { url: "http://localhost", ..Settings::default() };
    let ca_file = Some("Cargo.toml".as_ref());
    assert!(Registry::new(plain).is_ok());
    assert!(Registry::new(Settings { password: Some("p"), ..plain }).is_err());
    assert!(Registry::new(Settings { ca_file, ..plain }).is_err());
    assert!(Registry::new(Settings { url: "https://localhost", ca_file, ..plain }).is_err());
}
