//! Whatever a schema makes of a record must be one line of JSON, within the limit on its size.
//!
//! The input is a letter for the format, a reference named `r`, the schema and the record, with separators between
//! the last three. For `d`, the target encodes the schemas in base64, so that the fuzzer mutates descriptors.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schema::{Format, Frame, Schema, Source};
use types::record::Record;

const SEPARATOR: u8 = b'|';

pub(crate) fn run(input: &[u8]) -> bool {
    let Some(json) = decode(input) else { return false };
    assert!(json.len() <= schema::limits::JSON_BYTES_MAX && !json.contains('\n'));
    serde_json::from_str::<&serde_json::value::RawValue>(&json).unwrap();
    true
}

fn decode(input: &[u8]) -> Option<String> {
    let (&letter, rest) = input.split_first()?;
    let format = match letter {
        b'a' => Format::Avro,
        b'j' => Format::Json,
        _ => Format::Protobuf,
    };
    let as_text = |bytes: &[u8]| match letter {
        b'd' => STANDARD.encode(bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    let mut parts = rest.splitn(3, |byte| *byte == SEPARATOR);
    let references = vec![as_text(parts.next()?)];
    let source =
        Source { format, text: as_text(parts.next()?), references, names: [("r".to_owned(), 0)].into() };
    let value = [&[0, 0, 0, 0, 1], parts.next()?].concat().into();
    let frame = Frame::of_value(&Record { key: None, value, timestamp: 0, headers: Vec::new() })?;
    Schema::compile(&source).ok()?.decode(&frame).ok()
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let avro = br#"a{"type":"enum","name":"n.E","symbols":["A","B"]}|{"type":"record","name":"R","namespace":"n",
        "fields":[{"name":"e","type":{"type":"map","values":{"type":"array","items":"E"}}},
        {"name":"d","type":{"type":"bytes","logicalType":"decimal","scale":2}},
        {"name":"t","type":{"type":"long","logicalType":"timestamp-micros"}},{"name":"r","type":["null","R"]}]}|"#;
    let text = br#"pmessage G { optional group H = 1 { repeated int64 n = 2 [packed=true]; } extensions 5 to 9; }
        extend G { optional bool x = 5; }|syntax = "proto3"; import public "r"; import "google/protobuf/any.proto";
        message M { map<int32, E> m = 1; oneof o { G g = 2; } google.protobuf.Any a = 3; enum E { Z = 0; } }|"#;
    // message M { map<int32, M> m = 1; }
    let descriptor =
        b"d|\x22\x39\x0a\x01M\x12\x0c\x0a\x01m\x18\x01\x20\x03\x28\x0b\x32\x01E\x1a\x26\x0a\x01E\
        \x12\x0b\x0a\x03key\x18\x01\x20\x01\x28\x05\x12\x10\x0a\x05value\x18\x02\x20\x01\x28\x0b\x32\x01M\
        \x3a\x02\x38\x01|";
    vec![
        [&avro[..], b"\x02\x02k\x02\x02\0\0\x02\x85\x07\0"].concat(),
        [&text[..], b"\0\x0a\x02\x08\x01\x12\x06\x0b\x10\x07\x0c\x28\x01\x1a\x08\x0a\x02/G\x12\x02\x28\x01"]
            .concat(),
        [&descriptor[..], b"\0\x0a\x04\x08\x01\x12\0"].concat(),
        br#"j||{"a": [1.50, "\" "]}"#.to_vec(),
    ]
}
