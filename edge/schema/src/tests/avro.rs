//! Avro's types, names and limits.

use prost_reflect::prost::encoding::encode_varint;
use serde_json::{Value, json};

use super::{assert_refused, compile, decode};
use crate::{Format, Result};

fn avro(schema: Value, data: &[u8]) -> Result<String> {
    decode(&compile(Format::Avro, &schema.to_string(), &[])?, data)
}

fn long(number: i64) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), &mut bytes);
    bytes
}

#[test]
fn each_type_has_its_json() {
    let logical = |base: &str, name: &str| json!({ "type": base, "logicalType": name, "scale": 3 });
    let fixed =
        |size: u32, name: &str| json!({ "type": "fixed", "name": "f", "size": size, "logicalType": name });
    let cases: &[(Value, &[u8], &str)] = &[
        (json!("long"), &long(i64::MIN), "-9223372036854775808"),
        (json!("float"), &0.1_f32.to_le_bytes(), "0.1"),
        (json!("double"), &f64::NAN.to_le_bytes(), r#""NaN""#),
        (json!("bytes"), b"\x02\xff", r#""/w==""#),
        (json!(["null", "string"]), b"\x02\x04a\n", r#""a\n""#),
        (json!({ "type": "array", "items": "int" }), b"\x02\x01\x03\x04\x02\x04\0", "[-1,1,2]"),
        (json!({ "type": "map", "values": "boolean" }), b"\x04\x02z\x01\0\0\0", r#"{"z":true,"":false}"#),
        (logical("bytes", "decimal"), b"\x02\xf6", r#""-0.010""#),
        (logical("bytes", "big-decimal"), b"\x06\x02\x07\x03", r#""7e2""#),
        (logical("int", "date"), &long(-1), r#""1969-12-31""#),
        (logical("int", "time-millis"), &long(3_600_001), r#""01:00:00.001""#),
        (logical("long", "timestamp-micros"), &long(-1), r#""1969-12-31T23:59:59.999999Z""#),
        (logical("long", "local-timestamp-nanos"), &long(0), r#""1970-01-01T00:00:00""#),
        (logical("long", "timestamp-millis"), &long(i64::MAX), "9223372036854775807"),
        (logical("long", "date"), &long(5), "5"),
        (fixed(16, "uuid"), &[0x11; 16], r#""11111111-1111-1111-1111-111111111111""#),
        (fixed(12, "duration"), b"\x01\0\0\0\x02\0\0\0\x03\x04\0\0", r#""P1M2DT1.027S""#),
    ];
    for (schema, data, expected) in cases {
        assert_eq!(avro(schema.clone(), data).as_deref(), Ok(*expected));
        assert!(avro(schema.clone(), &data[..data.len() - 1]).is_err(), "{schema}");
        assert_refused(avro(schema.clone(), &[*data, &[0]].concat()), "left over");
    }
}

#[test]
fn names_are_found_in_the_enclosing_namespace_and_in_references() {
    let references = [
        r#"{"type":"enum","name":"E","symbols":["PLAIN"]}"#,
        r#"{"type":"enum","name":"E","namespace":"a","symbols":["A"]}"#,
        r#"{"type":"enum","name":"b.E","namespace":"a","symbols":["B"]}"#,
    ];
    // Registries accept a default of the wrong type.
    let text = r#"{"type":"record","name":"a.R","fields":[{"name":"x","type":"E","default":7},
        {"name":"y","type":{"type":"b.E"}}]}"#;
    let schema = compile(Format::Avro, text, &references).unwrap();
    assert_eq!(decode(&schema, &[0, 0]).unwrap(), r#"{"x":"A","y":"B"}"#);
    assert_refused(decode(&schema, &[0, 2]), "no entry 1");
    assert_refused(compile(Format::Avro, text, &references[..2]), "b.E is not defined");
}

#[test]
fn a_small_input_cannot_cost_much() {
    let list = json!({ "type": "record", "name": "L", "fields": [{ "name": "n", "type": ["null", "L"] }] });
    assert!(avro(list.clone(), &[&[2; 99][..], &[0]].concat()).is_ok());
    assert_refused(avro(list, &[&[2; 100][..], &[0]].concat()), "100 levels");
    assert_refused(avro(json!({ "type": "array", "items": "null" }), &long(i64::MAX)), "larger than 4 MiB");
    assert_refused(avro(json!("string"), &long(i64::MAX)), "ends too early");
    let decimal = json!({ "type": "bytes", "logicalType": "decimal", "scale": i64::MAX });
    assert_eq!(avro(decimal, &[2, 1]).unwrap(), r#""1e-9223372036854775807""#);
    assert_refused(compile(Format::Avro, &"[".repeat(1000), &[]), "recursion");
    assert_refused(compile(Format::Avro, &r#"[{"":0},"#.repeat(30_000), &[]), "16 MiB");
}
