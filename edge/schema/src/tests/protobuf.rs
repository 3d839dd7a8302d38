//! Protobuf's imports, message indexes and limits.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::{Message as _, encoding};

use super::{assert_refused, compile, decode};
use crate::{Format, Result, Schema};

fn proto3(text: &str) -> Result<Schema> {
    compile(Format::Protobuf, &format!("syntax = 'proto3'; {text}"), &[])
}

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encoding::bytes::encode(number, &content.to_vec(), &mut bytes);
    bytes
}

fn first_message(schema: &Schema, data: &[u8]) -> Result<String> {
    decode(schema, &[&[0], data].concat())
}

#[test]
fn text_and_descriptors_decode_alike() {
    let text = r#"// It's a comment [
        syntax = "proto3"; package shop; option go_package = "a//b/*";
        import "google/protobuf/timestamp.proto"; import "google/type/date.proto"; import "confluent/meta.proto";
        message Order {
            int64 order_id = 1 [(confluent.field_meta) = { tags: ["]"] }, json_name = "x"];
            google.protobuf.Timestamp at = 2; google.type.Date day = 3; /* " */ State state = 4;
            optional string note = 5; map<string, bytes> tags = 6;
            enum State { NEW = 0; }
        }
        message Outer { message A {} message B { repeated sint32 n = 1; } }"#;
    let descriptor = STANDARD.encode(protox_parse::parse("order.proto", text).unwrap().encode_to_vec());
    for text in [text, &descriptor] {
        let schema = compile(Format::Protobuf, text, &[]).unwrap();
        let order = first_message(&schema, b"\x08\x07\x12\x02\x08\x01\x1a\x02\x10\x03\x32\x03\x12\x01\xff");
        let expected = concat!(
            r#"{"order_id":"7","at":"1970-01-01T00:00:01Z","day":{"year":0,"month":3,"day":0},"#,
            r#""state":"NEW","tags":{"":"/w=="}}"#
        );
        assert_eq!(order.unwrap(), expected);
        assert_eq!(decode(&schema, b"\x04\x02\x02\x0a\x02\x01\x02\x08\x04").unwrap(), r#"{"n":[-1,1,2]}"#);
        assert_refused(first_message(&schema, b"\x30\0"), "wrong wire type");
        assert_refused(decode(&schema, b"\x02\x04"), "no message");
        assert_refused(first_message(&schema, b"\x78\x01"), "shop.Order has no field 15");
    }
}

#[test]
fn every_bundled_file_compiles() {
    let names =
        include_str!("../protobuf/bundled.txt").lines().filter_map(|line| line.strip_prefix("// file: "));
    let imports: Vec<String> = names.map(|name| format!("import '{name}';")).collect();
    assert!(imports.len() > 20);
    proto3(
        &(imports.concat()
            + "import 'google/protobuf/struct.proto'; import 'google/protobuf/descriptor.proto';"),
    )
    .unwrap();
}

#[test]
fn imports_are_followed_through_public_ones_but_not_in_a_cycle() {
    let text = "import '0'; message M { optional N n = 1; }";
    let link = |last| compile(Format::Protobuf, text, &["import public '1';", "import public '2';", last]);
    assert_eq!(first_message(&link("message N {}").unwrap(), b"\x0a\0").unwrap(), r#"{"n":{}}"#);
    assert_refused(link("import public '0';"), "cycle");
    assert_refused(link("import 'Cargo.toml';"), "not among its references");
}

#[test]
fn an_any_may_hold_a_well_known_type_that_is_not_imported() {
    let schema =
        proto3("import 'google/protobuf/any.proto'; message M { google.protobuf.Any a = 1; }").unwrap();
    let holding = |name: &[u8]| first_message(&schema, &field(1, &field(1, name)));
    let expected = r#"{"a":{"@type":"/google.protobuf.BoolValue","value":false}}"#;
    assert_eq!(holding(b"/google.protobuf.BoolValue").unwrap(), expected);
    let other = field(1, &[field(1, b"/Other"), field(2, b"\xff")].concat());
    assert_eq!(first_message(&schema, &other).unwrap(), r#"{"a":{"@type":"/Other","value":"/w=="}}"#);
}

#[test]
fn editions_are_refused_by_name() {
    for text in ["// New.\nedition = \"2023\";", &STANDARD.encode(field(12, b"editions"))] {
        assert_refused(compile(Format::Protobuf, text, &[]), "editions are not supported");
    }
}

#[test]
fn a_small_record_cannot_cost_much() {
    let text = "import 'google/protobuf/any.proto';
        message M { google.protobuf.Any any = 1; repeated M more = 2; repeated bool bits = 3; }";
    let schema = proto3(text).unwrap();
    let wrap = |inner: Vec<u8>, _| field(1, &[field(1, b"/M"), field(2, &inner)].concat());
    assert!(first_message(&schema, &(0..49).fold(Vec::new(), wrap)).is_ok());
    let deep = (0..60).fold(Vec::new(), wrap);
    assert_refused(first_message(&schema, &deep), "100 levels");
    assert_refused(first_message(&schema, &[0x13; 1000]), "100 levels");
    assert_refused(first_message(&schema, &field(1, b"").repeat(250_000)), "16 MiB");
    assert_refused(first_message(&schema, &field(3, &vec![0; 800_000])), "4 MiB");
}

#[test]
fn a_small_schema_cannot_cost_much() {
    assert_refused(proto3(&"message M {".repeat(1000)), "cannot be used");
    assert_refused(proto3(&"$".repeat(80_000)), "cannot be used");
    assert_refused(proto3(&"message M {}".repeat(30_000)), "16 MiB");
    assert_refused(compile(Format::Protobuf, &STANDARD.encode(field(4, b"").repeat(100_000)), &[]), "16 MiB");
    assert_refused(proto3(&format!("package {}a;", "a.".repeat(1000))), "longer than");
    assert_refused(proto3(&format!("extend {}a {{}}", "a.".repeat(1000))), "longer than");
    proto3(&format!("option (x) = {}{};", "{a".repeat(10_000), "}".repeat(10_000))).unwrap();
    assert_refused(proto3("message E { option map_entry = true; }"), "not a valid map entry");
    let endless = proto3("package google.protobuf; message ListValue { ListValue v = 1; }").unwrap();
    assert_refused(first_message(&endless, b""), "100 levels");
}

#[test]
fn repeated_occurrences_extend_merge_or_replace() {
    let text = "message M { int32 n = 1; repeated int32 list = 2; map<int32, bool> pairs = 3;
        oneof choice { P point = 4; bool flag = 5; } } message P { int32 x = 1; int32 y = 2; }";
    let schema = proto3(text).unwrap();
    let shuffled = b"\x1a\x02\x08\x02\x10\x01\x08\x01\x22\x02\x08\x07\x1a\x02\x08\x01\
        \x08\x02\x12\x02\x02\x03\x1a\x04\x10\x01\x08\x02\x22\x02\x10\x08";
    let expected = r#"{"n":2,"list":[1,2,3],"pairs":{"1":false,"2":true},"point":{"x":7,"y":8}}"#;
    assert_eq!(first_message(&schema, shuffled).unwrap(), expected);
    assert_refused(first_message(&schema, b"\x2a\0\x22\0"), "wrong wire type");
    let cleared = first_message(&schema, b"\x22\x02\x08\x07\x28\x01\x22\x02\x10\x08");
    assert_eq!(cleared.unwrap(), r#"{"n":0,"list":[],"pairs":{},"point":{"x":0,"y":8}}"#);
}

#[test]
fn an_impossible_time_is_shown_as_its_fields() {
    let schema =
        proto3("import 'google/protobuf/duration.proto'; message M { google.protobuf.Duration d = 1; }")
            .unwrap();
    let with_nanos = |nanos: i64| {
        let mut duration = vec![0x08, 10];
        encoding::int64::encode(2, &nanos, &mut duration);
        first_message(&schema, &field(1, &duration)).unwrap()
    };
    assert_eq!(with_nanos(0), r#"{"d":"10s"}"#);
    assert_eq!(with_nanos(1 << 32), with_nanos(0));
    assert_eq!(with_nanos(500_000_000), r#"{"d":"10.500s"}"#);
    assert_eq!(with_nanos(-1), r#"{"d":{"seconds":"10","nanos":-1}}"#);
}

#[test]
fn a_map_entry_has_an_index_only_where_the_schema_spells_it_out() {
    let implied = "syntax = 'proto3'; message M { map<bool, bool> m = 1; message N { int32 n = 1; } }";
    let descriptor = STANDARD.encode(protox_parse::parse("m.proto", implied).unwrap().encode_to_vec());
    let written = "syntax = 'proto3'; message M { repeated MEntry m = 1;
        message MEntry { option map_entry = true; bool key = 1; bool value = 2; } message N { int32 n = 1; } }";
    for (text, index) in [(implied, 0), (descriptor.as_str(), 1), (written, 1)] {
        let schema = compile(Format::Protobuf, text, &[]).unwrap();
        assert_eq!(decode(&schema, &[4, 0, 2 * index]).unwrap(), r#"{"n":0}"#);
        assert_refused(decode(&schema, &[4, 0, 2 * (1 - index)]), "no message");
    }
}
