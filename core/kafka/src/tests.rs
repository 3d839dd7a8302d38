use bytes::{BufMut, Bytes};

use crate::bounds::Shape;
use crate::generated::REQUESTS;
use crate::messages::*;
use crate::*;

/// A value in which no field has its default. With `nulls`, those that can be null are.
pub(crate) trait Sample {
    fn sample(nulls: bool) -> Self;
}

macro_rules! samples {
    ($($module:ident::$name:ident: $($field:ident)*;)*) => {
        $(impl $crate::tests::Sample for $crate::messages::$module::$name {
            fn sample(nulls: bool) -> Self {
                let mut value = Self::default();
                $(value.$field = $crate::tests::Sample::sample(nulls);)*
                value
            }
        })*
    };
    ($($($name:ident)* = $value:expr;)*) => {
        $($(impl Sample for $name {
            fn sample(_: bool) -> Self {
                $value.into()
            }
        })*)*
    };
}
pub(crate) use samples;

samples! {
    bool = true;
    i8 i16 i32 i64 f64 = 7_i8;
    u16 = 7_u8;
    BrokerId ProducerId = 7;
    StrBytes Bytes TopicName GroupId TransactionalId = string("text");
    Uuid = Uuid::from_u128(7);
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(nulls: bool) -> Self {
        vec![T::sample(nulls), T::sample(nulls)]
    }
}

impl<T: Sample> Sample for Option<T> {
    fn sample(nulls: bool) -> Self {
        (!nulls).then(|| T::sample(nulls))
    }
}

fn header(key: ApiKey, version: i16) -> Header {
    Header { key, version, correlation_id: 9, client_id: string("c") }
}

fn frame(key: ApiKey, version: i16, body: &[u8]) -> Bytes {
    let tags = &[0][..usize::from(key.request_header_version(version) >= 2)];
    [&(key as i16).to_be_bytes()[..], &version.to_be_bytes(), b"\0\0\0\x09\0\x01c", tags, body]
        .concat()
        .into()
}

/// Encodes two elements in each array, and an unknown tagged field in each struct.
fn put_sample(out: &mut Vec<u8>, shape: &Shape, version: i16, flexible: bool) {
    match shape {
        Shape::Text | Shape::Blob | Shape::Array(_) if flexible => out.put_u8(3),
        Shape::Text => out.put_i16(2),
        Shape::Blob | Shape::Array(_) => out.put_i32(2),
        _ => {}
    }
    match shape {
        Shape::Fixed(len) => out.put_bytes(0xfe, *len),
        Shape::Text | Shape::Blob => out.put_slice(b"ab"),
        Shape::Array(element) => (0..2).for_each(|_| put_sample(out, element, version, flexible)),
        Shape::Struct(fields) => {
            for (_, shape) in fields.iter().filter(|(versions, _)| versions.contains(&version)) {
                put_sample(out, shape, version, flexible);
            }
            out.put_slice(if flexible { &[1, 99, 1, 0] } else { &[] });
        }
        Shape::Nullable(inner) => {
            out.put_u8(1);
            put_sample(out, inner, version, flexible);
        }
        Shape::Tagged(..) => {}
    }
}

#[test]
fn bounds_check_and_library_agree_on_every_request_version() {
    for (api, fields) in APIS.iter().zip(REQUESTS) {
        for version in api.min..=api.max {
            let mut body = Vec::new();
            let flexible = api.key.request_header_version(version) >= 2;
            put_sample(&mut body, &Shape::Struct(fields), version, flexible);
            let decoded = decode(frame(api.key, version, &body)).map(|it| (it.header, it.request.key()));
            assert_eq!(decoded, Ok((header(api.key, version), api.key)));
            let huge: &[u8] = if flexible { b"\xff\xff\xff\xff\x0f" } else { b"\x7f\xff\xff\xff" };
            for at in 0..body.len() {
                assert!(decode(frame(api.key, version, &body[..at])).is_err());
                // The process aborts if the library takes this for the length of an array.
                let _ = decode(frame(api.key, version, &[&body[..at], huge, &body[at..]].concat()));
            }
        }
    }
}

#[test]
fn elements_are_limited_and_charged() {
    let topics = |count: usize| {
        decode(frame(ApiKey::Metadata, 1, &[&(count as u32).to_be_bytes()[..], &vec![0; 2 * count]].concat()))
    };
    let allocated = ELEMENTS_MAX * size_of::<metadata_request::MetadataRequestTopic>();
    assert!(topics(ELEMENTS_MAX).unwrap().heap_bytes >= allocated);
    assert_eq!(topics(ELEMENTS_MAX + 1).err(), Some(DecodeError::TooManyElements));
    assert_eq!(decode(frame(ApiKey::ListGroups, 3, b"\xff\xff\x7f")), Err(DecodeError::TooManyElements));
}

#[test]
fn known_tagged_field_must_have_its_declared_size() {
    let fetch = FetchRequest::default().with_cluster_id(Some(string("id")));
    let mut frame = client::request(12, 0, &fetch)[4..].to_vec();
    assert!(decode(frame.clone().into()).is_ok());
    let size_at = frame.len() - 4;
    frame[size_at] -= 1;
    assert_eq!(decode(frame.into()), Err(DecodeError::Malformed));
}

#[test]
fn trailing_bytes_of_librdkafka_are_ignored() {
    let decoded = decode(frame(ApiKey::Metadata, 12, &[0, 0, 0, 0, 1, 0, 0])).unwrap();
    assert!(matches!(decoded.request, Request::Metadata(request) if request.topics.is_none()));
}

#[test]
fn only_api_versions_answers_an_unsupported_version() {
    let answer = |key, version| decode(frame(key, version, &[])).unwrap_err().response();
    assert_eq!(
        answer(ApiKey::ApiVersions, 6).unwrap(),
        b"\0\0\0\x10\0\0\0\x09\0\x23\0\0\0\x01\0\x12\0\0\0\x05"[..]
    );
    assert_eq!(answer(ApiKey::Produce, 2), None);
    assert_eq!(answer(ApiKey::Vote, 0), None);
    assert_eq!(api_versions()[0].min_version, 0, "librdkafka needs Produce 0 to compress");
    assert_eq!(response_prefix(&header(ApiKey::ApiVersions, 4), 1), b"\0\0\0\x05\0\0\0\x09"[..]);
    assert_eq!(response_prefix(&header(ApiKey::Fetch, 12), 1), b"\0\0\0\x06\0\0\0\x09\0"[..]);
}

#[test]
fn every_response_encodes_in_every_version_with_all_fields_set() {
    for response in [false, true].into_iter().flat_map(Response::samples) {
        let api = Api::of(response.key() as i16).unwrap();
        for version in api.min..=api.max {
            assert_eq!(encode(&header(api.key, version), response.clone()).err(), None, "{api:?} {version}");
        }
    }
}

#[test]
fn only_what_a_version_lacks_is_changed() {
    let received = |version, nulls| {
        let frame = encode(&header(ApiKey::JoinGroup, version), JoinGroupResponse::sample(nulls).into());
        client::response::<JoinGroupRequest>(version, frame.unwrap()).unwrap().1
    };
    assert_eq!(received(9, false), JoinGroupResponse::sample(false));
    assert_eq!(received(8, false), JoinGroupResponse::sample(false).with_skip_assignment(false));
    assert_eq!(received(7, true).protocol_name, None);
    assert_eq!(received(6, true).protocol_name, Some(StrBytes::new()));
}

#[test]
fn consumer_formats_are_read_in_any_version() {
    assert_eq!(consumer::subscription(&["t"]), b"\0\0\0\0\0\x01\0\x01t\xff\xff\xff\xff"[..]);
    assert_eq!(consumer::subscribed_topics(b"\0\x09\0\0\0\x01\0\x01tlater fields"), Some(vec!["t"]));
    assert_eq!(consumer::subscribed_topics(b"\0\0\x7f\xff\xff\xff"), None);
    let topics = vec![("a", vec![0, 2]), ("b", vec![])];
    let assignment = consumer::assignment(&topics);
    assert_eq!(consumer::assigned_partitions(&assignment), Some(topics));
    assert_eq!(consumer::assigned_partitions(&assignment[..15]), None);
    assert_eq!(consumer::assigned_partitions(&[]), Some(vec![]));
}
