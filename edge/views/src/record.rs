//! A record as JSON, for the HTTP API and for `--format json` of `consume` and `produce`.
//!
//! ```text
//! {"key":"k","value":"v","timestamp":1700000000000,"headers":[["name","value"]]}
//! ```
//!
//! Fields that are not valid UTF-8 use `key_base64`, `value_base64` and `headers_base64`. A header's value may be
//! null. On input, `headers` may also be an object. `key` and `value` may also be JSON other than a string, which
//! stands for its own text: numbers, spacing and the order of fields stay as written.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::value::RawValue;
use types::record::{Header, Record};
use utoipa::ToSchema;

/// A record. The key, the value and the headers each appear as text or as base64, never both.
#[derive(Debug, Default, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JsonRecord {
    /// Names the record for as long as its topic keeps it. Set by HTTP reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Set by reads of a fixed topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// The offset in `partition`. It is a string, because JavaScript rounds large numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<String>,
    /// The number of the topic's partitions. Set by reads of a fixed topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition_count: Option<u32>,
    /// Absent if the record has no key, which differs from an empty key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// Present unless `value_base64` is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The producer's timestamp, by convention in Unix milliseconds. -1 means none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<i64>)]
    pub timestamp: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers: Option<RecordHeaders>,
    /// `[name, value]` pairs, with both parts in base64. A value may be null.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers_base64: Option<Vec<(String, Option<String>)>>,
    /// Whether the record deletes its key. It then has an empty value, and the header `malachi-tombstone`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tombstone: bool,
    /// When the broker stored the record, in Unix milliseconds. Set by HTTP reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub append_time: Option<u64>,
    /// The range that stores the record. Set by HTTP reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range: Option<u64>,
    /// Set by reads that decode, if the key appears to name a schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Decoded>)]
    pub key_decoded: Option<Box<Decoded>>,
    /// Likewise for the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Decoded>)]
    pub value_decoded: Option<Box<Decoded>>,
}

/// A record's timestamp, which is -1 in JSON for [`Record::NO_TIMESTAMP`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamp(pub u64);

impl Serialize for Timestamp {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Record::NO_TIMESTAMP => serializer.serialize_i64(-1),
            time => serializer.serialize_u64(time),
        }
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let number = serde_json::Number::deserialize(deserializer)?;
        let time = if number.as_i64() == Some(-1) { Some(Record::NO_TIMESTAMP) } else { number.as_u64() };
        time.map(Self).ok_or_else(|| de::Error::custom("a timestamp must be a whole number, and at least -1"))
    }
}

/// What a registry's schema makes of a key or value. It has either `json` or `error`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Decoded {
    /// A number or a GUID.
    schema_id: String,
    /// `avro`, `protobuf` or `json`. Absent without a usable schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_type: Option<String>,
    /// The JSON as text, because JavaScript would round its large numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    json: Option<String>,
    /// Why there is no JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Decoded {
    pub fn boxed(
        id: impl ToString,
        schema_type: Option<&str>,
        json: &Result<String, impl ToString>,
    ) -> Box<Self> {
        Box::new(Self {
            schema_id: id.to_string(),
            schema_type: schema_type.map(str::to_owned),
            json: json.as_ref().ok().cloned(),
            error: json.as_ref().err().map(ToString::to_string),
        })
    }
}

/// `[name, value]` pairs. A value may be null, which differs from an empty one. Input may use an object instead.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(untagged, expecting = "headers must be [name, value] pairs or an object of strings")]
pub enum RecordHeaders {
    List(Vec<(String, Option<String>)>),
    Map(BTreeMap<String, Option<String>>),
}

/// Why JSON is not a valid record.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Invalid JSON, or JSON that does not match the schema.
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    #[error("{field}: {error}")]
    Base64 { field: &'static str, error: base64::DecodeError },
    /// A field appears both as text and as base64.
    #[error("{0} and {0}_base64 are mutually exclusive")]
    ConflictingFields(&'static str),
    /// The value is absent or null. An empty value must be written as `""`.
    #[error("value is missing or null; to delete a key, set \"tombstone\": true")]
    MissingValue,
    #[error("a tombstone cannot have a value")]
    TombstoneWithValue,
    #[error("a record cannot choose its partition; name one for the whole request")]
    OwnPartition,
}

/// A record to produce. The key, the value and the headers each appear as JSON or as base64, never both.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "an object with a `value`")]
pub struct NewRecord {
    /// A string is stored without its quotes, and other JSON exactly as written. Null means no key.
    #[serde(default, deserialize_with = "as_written")]
    #[schema(value_type = Option<serde_json::Value>)]
    key: Option<String>,
    key_base64: Option<String>,
    /// A string is stored without its quotes, and other JSON exactly as written. May be absent or null only
    /// with `value_base64` or `tombstone`.
    #[serde(default, deserialize_with = "as_written")]
    #[schema(value_type = Option<serde_json::Value>)]
    value: Option<String>,
    value_base64: Option<String>,
    /// The producer's timestamp, by convention in Unix milliseconds. Defaults to the current time. -1 means none.
    #[schema(value_type = Option<i64>)]
    timestamp: Option<Timestamp>,
    headers: Option<RecordHeaders>,
    /// `[name, value]` pairs, with both parts in base64. A value may be null.
    headers_base64: Option<Vec<(String, Option<String>)>>,
    /// Deletes the key from a compacted topic. Kafka consumers see a null value.
    #[serde(default)]
    tombstone: bool,
    /// Ignored, so that a record that was read can be produced again.
    #[serde(rename = "append_time")]
    _append_time: Option<u64>,
    /// Ignored: the key decides the range.
    #[serde(rename = "range")]
    _range: Option<u64>,
    /// Where the record was read. It keeps that partition if the topic has `partition_count` of them, and otherwise
    /// its key chooses. Refused without `offset`.
    partition: Option<u32>,
    /// Ignored: a new record gets a new offset.
    offset: Option<String>,
    /// The number of partitions of the topic that the record was read from.
    partition_count: Option<u32>,
    /// Ignored: a new record gets a new id.
    #[serde(rename = "id")]
    _id: Option<String>,
    /// Ignored. `consume` prints it when it reads several topics.
    #[serde(rename = "topic")]
    #[schema(ignore)]
    _topic: Option<String>,
    /// Ignored. Reads that decode add it beside the raw key.
    #[serde(rename = "key_decoded")]
    #[schema(value_type = Option<serde_json::Value>)]
    _key_decoded: Option<de::IgnoredAny>,
    /// Ignored. Reads that decode add it beside the raw value.
    #[serde(rename = "value_decoded")]
    #[schema(value_type = Option<serde_json::Value>)]
    _value_decoded: Option<de::IgnoredAny>,
}

/// What a line says about its record's partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partition {
    /// The line's author wants the record there.
    Chosen(u32),
    /// The record was read from there, in a topic with `count` partitions.
    Source { number: u32, count: Option<u32> },
}

/// Parses one line. `now` is the default timestamp.
pub fn parse(line: &[u8], now: u64) -> Result<Record, Error> {
    parse_with_partition(line, now).map(|(record, _)| record)
}

/// Like [`parse`], and also returns the partition that the line names.
pub fn parse_with_partition(line: &[u8], now: u64) -> Result<(Record, Option<Partition>), Error> {
    let mut record: NewRecord = serde_json::from_slice(line)?;
    let partition = record.partition.take().map(|number| match (&record.offset, record.partition_count) {
        (None, None) => Partition::Chosen(number),
        (_, count) => Partition::Source { number, count },
    });
    Ok((record.into_record(now)?, partition))
}

fn as_written<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Option::<&RawValue>::deserialize(deserializer)?.map(unquote).transpose().map_err(de::Error::custom)
}

/// The content of a string, or the text of any other JSON.
fn unquote(json: &RawValue) -> serde_json::Result<String> {
    if json.get().starts_with('"') { serde_json::from_str(json.get()) } else { Ok(json.get().to_owned()) }
}

/// The text of a field of a JSON object, without quotes. In `path`, dots separate the names of nested
/// fields. `None` if the field is absent or null, or `object` is not a JSON object.
#[must_use]
pub fn field(object: &[u8], path: &str) -> Option<String> {
    let (name, rest) = path.split_once('.').unzip();
    let mut parser = serde_json::Deserializer::from_slice(object);
    let [found, outer] = parser.deserialize_map(FieldsNamed([Some(path), name])).ok()?;
    parser.end().ok()?;
    match (found, name) {
        (Some(found), _) => unquote(found).ok(),
        // `jq` starts a path with a dot.
        (None, Some("")) => field(object, rest?),
        (None, _) => field(outer?.get().as_bytes(), rest?),
    }
}

/// Picks two fields from an object. Unlike a map, it needs no memory for the others.
struct FieldsNamed<'a>([Option<&'a str>; 2]);

impl<'de> de::Visitor<'de> for FieldsNamed<'_> {
    type Value = [Option<&'de RawValue>; 2];

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let mut found = [None; 2];
        while let Some((name, value)) = fields.next_entry::<String, Option<&RawValue>>()? {
            if let Some(index) = self.0.iter().position(|wanted| *wanted == Some(name.as_str())) {
                found[index] = value;
            }
        }
        Ok(found)
    }
}

impl JsonRecord {
    /// One line, without the newline.
    #[must_use]
    pub fn into_line(self) -> String {
        serde_json::to_string(&self).expect("strings, numbers and lists always serialize")
    }

    /// Like [`into_line`](Self::into_line), but nests decoded JSON, and a value that is a JSON object or array if
    /// [`parse`] restores it exactly.
    #[must_use]
    pub fn into_nested_line(mut self) -> String {
        let value = self.value.as_deref().and_then(nestable);
        if value.is_some() {
            self.value = None;
        }
        let key_decoded = self.key_decoded.take().map(|decoded| NestedDecoded::new(*decoded));
        let value_decoded = self.value_decoded.take().map(|decoded| NestedDecoded::new(*decoded));
        let nested = NestedRecord { rest: self, value, key_decoded, value_decoded };
        serde_json::to_string(&nested).expect("valid JSON always serializes")
    }
}

fn nestable(text: &str) -> Option<Box<RawValue>> {
    let json: Box<RawValue> = serde_json::from_str(text).ok()?;
    let is_exact = json.get().len() == text.len();
    (is_exact && text.starts_with(['{', '[']) && !text.contains(['\n', '\r'])).then_some(json)
}

#[derive(Serialize)]
struct NestedRecord {
    #[serde(flatten)]
    rest: JsonRecord,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_decoded: Option<NestedDecoded>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_decoded: Option<NestedDecoded>,
}

#[derive(Serialize)]
struct NestedDecoded {
    #[serde(flatten)]
    rest: Decoded,
    #[serde(skip_serializing_if = "Option::is_none")]
    json: Option<Box<RawValue>>,
}

impl NestedDecoded {
    fn new(mut rest: Decoded) -> Self {
        let json = rest.json.take().and_then(|text| RawValue::from_string(text).ok());
        Self { rest, json }
    }
}

/// Encodes a record as one line, without the newline.
#[must_use]
pub fn encode(
    record: &Record,
    place: Option<crate::partition::Place>,
    partition_count: Option<u32>,
) -> String {
    let partition = place.map(|place| place.partition);
    let offset = place.map(|place| place.offset.to_string());
    JsonRecord { partition, offset, partition_count, ..JsonRecord::from(record) }.into_line()
}

impl NewRecord {
    /// The partition that the record was read from, and how many its topic had.
    #[must_use]
    pub fn source(&self) -> Option<(u32, u32)> {
        self.partition.zip(self.partition_count)
    }

    /// Decodes the fields. `now` is the default timestamp.
    pub fn into_record(self, now: u64) -> Result<Record, Error> {
        if self.partition.is_some() && self.offset.is_none() {
            return Err(Error::OwnPartition);
        }
        let value = decode_field("value", self.value, self.value_base64)?;
        let record = Record {
            key: decode_field("key", self.key, self.key_base64)?,
            value: value.or_else(|| self.tombstone.then(Bytes::new)).ok_or(Error::MissingValue)?,
            timestamp: self.timestamp.map_or(now, |time| time.0),
            headers: decode_headers(self.headers, self.headers_base64)?,
        };
        match self.tombstone {
            true if record.value.is_empty() => Ok(record.into_tombstone()),
            true => Err(Error::TombstoneWithValue),
            false => Ok(record),
        }
    }
}

impl From<&Record> for JsonRecord {
    fn from(record: &Record) -> Self {
        let mut json = Self {
            timestamp: Some(Timestamp(record.timestamp)),
            tombstone: record.is_tombstone(),
            ..Self::default()
        };
        (json.key, json.key_base64) = record.key.as_deref().map_or((None, None), text_or_base64);
        (json.value, json.value_base64) = text_or_base64(&record.value);
        if !record.headers.is_empty() {
            let as_text = record.nullable_headers().map(|(name, value)| match value {
                Some(value) => Some((text(name)?, Some(text(value)?))),
                None => Some((text(name)?, None)),
            });
            let as_base64 = record
                .nullable_headers()
                .map(|(name, value)| (STANDARD.encode(name), value.map(|value| STANDARD.encode(value))));
            match as_text.collect() {
                Some(list) => json.headers = Some(RecordHeaders::List(list)),
                None => json.headers_base64 = Some(as_base64.collect()),
            }
        }
        json
    }
}

/// The bytes of a field that is given as text, as base64 or not at all. `field` names it in errors.
pub fn decode_field(
    field: &'static str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, Error> {
    match (text, base64) {
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => decode_base64(field, &base64).map(Some),
        (Some(_), Some(_)) => Err(Error::ConflictingFields(field)),
    }
}

fn decode_base64(field: &'static str, text: &str) -> Result<Bytes, Error> {
    STANDARD.decode(text).map(Bytes::from).map_err(|error| Error::Base64 { field, error })
}

fn decode_headers(
    text: Option<RecordHeaders>,
    base64: Option<Vec<(String, Option<String>)>>,
) -> Result<Vec<Header>, Error> {
    let plain = |(name, value): (String, Option<String>)| (Bytes::from(name), value.map(Bytes::from));
    let encoded = |(name, value): (String, Option<String>)| {
        Ok((decode_base64("headers", &name)?, value.map(|it| decode_base64("headers", &it)).transpose()?))
    };
    let pairs: Vec<_> = match (text, base64) {
        (None, None) => Vec::new(),
        (Some(RecordHeaders::List(list)), None) => list.into_iter().map(plain).collect(),
        (Some(RecordHeaders::Map(map)), None) => map.into_iter().map(plain).collect(),
        (None, Some(list)) => list.into_iter().map(encoded).collect::<Result<_, Error>>()?,
        (Some(_), Some(_)) => return Err(Error::ConflictingFields("headers")),
    };
    Ok(Header::from_nullable(pairs))
}

fn text(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).ok().map(str::to_owned)
}

fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match text(bytes) {
        Some(text) => (Some(text), None),
        None => (None, Some(STANDARD.encode(bytes))),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn utf8_record_round_trips_as_text() {
        let line = br#"{"key":"k","value":"a\nb","timestamp":5,"headers":[["n","v"],["n",null],["n",""]]}"#;
        let record = parse(line, 0).unwrap();
        assert_eq!((&record.key.as_deref(), &record.value[..]), (&Some(&b"k"[..]), &b"a\nb"[..]));
        assert_eq!(encode(&record, None, None).as_bytes(), line);
    }

    #[test]
    fn tombstone_round_trips_and_has_no_value() {
        let record = parse(br#"{"key":"k","tombstone":true}"#, 9).unwrap();
        assert_eq!(record, Record::tombstone("k", 9));
        assert_eq!(parse(encode(&record, None, None).as_bytes(), 0).unwrap(), record);
        assert!(parse(br#"{"key":"k","value":"v","tombstone":true}"#, 9).is_err());
    }

    #[test]
    fn omitted_fields_get_defaults() {
        let record = parse(br#"{"value":""}"#, 9).unwrap();
        assert_eq!(record, Record { key: None, value: Bytes::new(), timestamp: 9, headers: Vec::new() });
        let record = parse(br#"{"key":null,"value":"","headers":{"b":"2","a":"1"}}"#, 9).unwrap();
        assert_eq!((record.key, record.headers.len()), (None, 2));
    }

    #[test]
    fn malformed_or_ambiguous_lines_are_rejected() {
        let bad: [&[u8]; 8] = [
            b"",
            b"{}",
            b"[]",
            br#"{"value":null}"#,
            br#"{"value":"a","value_base64":"YQ=="}"#,
            br#"{"value_base64":"?"}"#,
            br#"{"value":"a","kee":"k"}"#,
            br#"{"value":"a"} x"#,
        ];
        for line in bad {
            assert!(parse(line, 0).is_err(), "{}", line.escape_ascii());
        }
    }

    #[test]
    fn nested_json_is_kept_as_written() {
        let value = r#"{"z": 123456789012345678901234567890,"a":[1.10,1e400,-0]}"#;
        let record = parse(format!(r#"{{"key":7, "value": {value} }}"#).as_bytes(), 1).unwrap();
        assert_eq!(
            JsonRecord::from(&record).into_nested_line(),
            format!(r#"{{"key":"7","timestamp":1,"value":{value}}}"#)
        );
        for value in [value, " {}", "{} ", "[\n]", "{", "\"a\"", "null"] {
            let record = Record { value: value.into(), ..record.clone() };
            let line = JsonRecord::from(&record).into_nested_line();
            assert_eq!((parse(line.as_bytes(), 0).unwrap(), line.lines().count()), (record, 1));
        }
    }

    #[test]
    fn fields_are_found_by_path() {
        let object = br#"{"a":{"b":"x\ty","n":null},"c.d":1.50}"#;
        let found = ["a.b", ".a.b", "c.d", "a.n", "a.b.c", "b"].map(|path| field(object, path));
        let expected = [Some("x\ty"), Some("x\ty"), Some("1.50"), None, None, None];
        assert_eq!(found.each_ref().map(Option::as_deref), expected);
    }

    fn any_bytes() -> impl Strategy<Value = Bytes> {
        let text = any::<String>().prop_map(String::into_bytes);
        prop_oneof![text, any::<Vec<u8>>()].prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn every_record_survives_the_round_trip(
            key in prop::option::of(any_bytes()), value in any_bytes(), timestamp in any::<u64>(),
            headers in prop::collection::vec((any_bytes(), prop::option::of(any_bytes())), 0..3),
        ) {
            let headers = Header::from_nullable(headers);
            let record = Record { key, value, timestamp, headers };
            let line = encode(&record, None, None);
            prop_assert!(!line.contains('\n'));
            prop_assert_eq!(parse(line.as_bytes(), 0).unwrap(), record);
        }
    }
}
