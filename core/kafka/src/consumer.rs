//! The subscriptions and assignments that consumers exchange through a classic group.
//!
//! ```text
//! subscription = version:i16  topics:[string]  user data:bytes  ...
//! assignment   = version:i16  topics:[name:string partitions:[i32]]  user data:bytes  ...
//! ```
//!
//! Later versions only append fields, so every version is read alike.

use bytes::{BufMut, Bytes};

use crate::ELEMENTS_MAX;
use crate::reader::Reader;

/// The protocol type of groups whose members use these formats.
pub const PROTOCOL_TYPE: &str = "consumer";

/// The topics in a member's JoinGroup metadata, or `None` if it is malformed.
#[must_use]
pub fn subscribed_topics(metadata: &[u8]) -> Option<Vec<&str>> {
    array(&mut after_version(metadata)?, string)
}

/// The partitions in a member's assignment, by topic, or `None` if it is malformed. No bytes mean no
/// partitions.
#[must_use]
pub fn assigned_partitions(assignment: &[u8]) -> Option<Vec<(&str, Vec<i32>)>> {
    if assignment.is_empty() {
        return Some(Vec::new());
    }
    array(&mut after_version(assignment)?, |reader| Some((string(reader)?, array(reader, Reader::i32)?)))
}

/// Encodes a subscription in version 0.
#[must_use]
pub fn subscription(topics: &[&str]) -> Bytes {
    encode(topics, |out, topic| put_string(out, topic))
}

/// Encodes an assignment in version 0.
#[must_use]
pub fn assignment(topics: &[(&str, Vec<i32>)]) -> Bytes {
    encode(topics, |out, (topic, partitions)| {
        put_string(out, topic);
        out.put_i32(partitions.len() as i32);
        partitions.iter().for_each(|partition| out.put_i32(*partition));
    })
}

fn after_version(bytes: &[u8]) -> Option<Reader<'_>> {
    let mut reader = Reader(bytes);
    (reader.i16()? >= 0).then_some(reader)
}

/// The vector grows with the elements that are present, not with the declared count.
fn array<'a, T>(reader: &mut Reader<'a>, element: fn(&mut Reader<'a>) -> Option<T>) -> Option<Vec<T>> {
    let count = usize::try_from(reader.i32()?).ok().filter(|count| *count <= ELEMENTS_MAX)?;
    (0..count).map(|_| element(reader)).collect()
}

fn string<'a>(reader: &mut Reader<'a>) -> Option<&'a str> {
    let len = usize::try_from(reader.i16()?).ok()?;
    str::from_utf8(reader.take(len)?).ok()
}

fn encode<T>(topics: &[T], put: fn(&mut Vec<u8>, &T)) -> Bytes {
    let mut out = Vec::new();
    out.put_i16(0);
    out.put_i32(topics.len() as i32);
    topics.iter().for_each(|topic| put(&mut out, topic));
    out.put_i32(-1);
    out.into()
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.put_i16(text.len() as i16);
    out.put_slice(text.as_bytes());
}
