//! Records encoded by hand, and hostile input. `compat/parts/schemas.py` compares with Confluent's serializers.

mod avro;
mod decoder;
mod fake_registry;
mod protobuf;

use types::record::Record;

use crate::{Format, Frame, Result, Schema, Source};

fn record(id: u32, data: &[u8]) -> Record {
    let value = [&[0][..], &id.to_be_bytes(), data].concat().into();
    Record { key: None, value, timestamp: 0, headers: Vec::new() }
}

/// Each reference is named by its index.
fn compile(format: Format, text: &str, references: &[&str]) -> Result<Schema> {
    let names = (0..references.len()).map(|index| (index.to_string(), index)).collect();
    let references = references.iter().map(ToString::to_string).collect();
    Schema::compile(&Source { format, text: text.to_owned(), references, names })
}

fn decode(schema: &Schema, data: &[u8]) -> Result<String> {
    schema.decode(&Frame::of_value(&record(1, data)).unwrap())
}

#[track_caller]
fn assert_refused<T>(result: Result<T>, reason: &str) {
    let Err(error) = result else { panic!("not refused with {reason:?}") };
    assert!(error.to_string().contains(reason), "{error} lacks {reason:?}");
}

#[test]
fn json_loses_only_its_white_space() {
    let schema = compile(Format::Json, "{}", &[]).unwrap();
    let json = decode(&schema, b"{\"z\": [1.10, 123456789012345678901],\n \"a\": \"\\\" [\\\\\" }");
    assert_eq!(json.unwrap(), r#"{"z":[1.10,123456789012345678901],"a":"\" [\\"}"#);
    assert_refused(decode(&schema, b"1 2"), "not JSON");
    assert_refused(decode(&schema, b"\"\xff\""), "utf-8");
    assert_refused(decode(&schema, &[b'['; 101]), "100 levels");
}
