//! The subscriptions and assignments that consumers exchange through a classic group.
//!
//! ```text
//! subscription = version:i16  topics:[string]  user data:bytes  owned:[name:string partitions:[i32]]  ...
//! assignment   = version:i16  topics:[name:string partitions:[i32]]  user data:bytes  ...
//! ```
//!
//! Later versions only append fields, so every version is read alike.

use bytes::{BufMut, Bytes};

use crate::ELEMENTS_MAX;
use crate::reader::Reader;

/// The protocol type of groups whose members use these formats.
pub const PROTOCOL_TYPE: &str = "consumer";
/// Up to this version, all assignments have the same fields.
const VERSION_MAX: i16 = 3;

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
    array(&mut after_version(assignment)?, topic_partitions)
}

/// The partitions that a cooperative member has kept while it joins, or `None` if its metadata is malformed.
#[must_use]
pub fn owned_partitions(metadata: &[u8]) -> Option<Vec<(&str, Vec<i32>)>> {
    let mut reader = after_version(metadata)?;
    array(&mut reader, string)?;
    user_data(&mut reader)?;
    // Some clients name a later version without sending its fields.
    if metadata.starts_with(&[0, 0]) || reader.0.is_empty() {
        return Some(Vec::new());
    }
    array(&mut reader, topic_partitions)
}

/// Whether an assignment tells its member more than its partitions, as that of Kafka Streams does.
#[must_use]
pub fn has_user_data(assignment: &[u8]) -> bool {
    let Some(mut reader) = after_version(assignment) else { return false };
    array(&mut reader, topic_partitions).is_some()
        && user_data(&mut reader).is_some_and(|data| !data.is_empty())
}

/// Encodes an assignment in the version of the member's subscription.
#[must_use]
pub fn assignment_for(metadata: &[u8], topics: &[(&str, Vec<i32>)]) -> Bytes {
    let version = Reader(metadata).i16().unwrap_or(0).clamp(0, VERSION_MAX);
    [&version.to_be_bytes()[..], &assignment(topics)[2..]].concat().into()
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

fn topic_partitions<'a>(reader: &mut Reader<'a>) -> Option<(&'a str, Vec<i32>)> {
    Some((string(reader)?, array(reader, Reader::i32)?))
}

/// Null counts as empty.
fn user_data<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = usize::try_from(reader.i32()?).unwrap_or(0);
    reader.take(len)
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
