//! Prepares a wire request for the node. Drivers run this on the thread that received the request.
//!
//! The order of checks depends on the operation. For topic operations, a decoding error comes first. For
//! admin operations, the permission check comes first. Only the node knows permissions, so even an invalid
//! admin request goes through it.

use std::net::IpAddr;

use bytes::Bytes;
use types::cursor::Cursor;
use types::{Compression, ProducerSequence};
use wire::request::{ProduceBatch, Routing, checksum};
use wire::scan::FetchSpan;
use wire::{ApiKey, Reason, Str};

use crate::api::kafka::import;
use crate::api::policy;
use crate::api::request::{Fetch, FetchFormat, Membership, NewPassword, Produce, Request, Scan, Subscribe};
use crate::api::session::parse_permissions;
use crate::payload::{self, Decoded, Records, Routes};

/// Overhead of an uncompressed produce request, excluding the topic name and records.
const PLAIN_REQUEST_BYTES: usize = wire::request::ENVELOPE_BYTES + 5 + 4;

/// How a driver handles a request of an authenticated client.
#[derive(Debug)]
pub enum Dispatch {
    /// Send it to the node.
    Core(Request),
    /// Check that the session is an administrator, hash the password, then send [`Request::SetPassword`].
    HashPassword(NewPassword, Bytes),
    /// Send [`Request::SetPassword`] if this hash is acceptable. Otherwise refuse with `InvalidPassword`.
    ImportHash(NewPassword, Bytes),
    /// Verify the current password, hash the new one, then send [`Request::SetPassword`].
    OwnPassword { current: Str, new: Str },
    /// Respond with this error if [`Request::CheckAdmin`] succeeds, and with the node's error otherwise.
    Refuse(Reason),
    /// Respond without the node.
    Hello { client: Str, features: u64, software: String },
}

impl Dispatch {
    /// Decodes a request on a connection that has no exclusive stream.
    pub fn decode(api_key: u16, payload: Bytes) -> Result<Self, Reason> {
        let is_valid_here = |key: &ApiKey| !key.is_authentication() && *key != ApiKey::StreamAck;
        let key = ApiKey::from_number(api_key).filter(is_valid_here).ok_or(Reason::UnknownApiKey)?;
        match wire::Request::decode(key, payload) {
            Ok(request) => Self::from_wire(request),
            Err(_) => Self::invalid(key, Reason::MalformedRequest),
        }
    }

    /// An error is the response to the client.
    pub fn from_wire(request: wire::Request) -> Result<Self, Reason> {
        let key = request.api_key();
        Self::prepare(request).or_else(|reason| Self::invalid(key, reason))
    }

    fn invalid(key: ApiKey, reason: Reason) -> Result<Self, Reason> {
        if key.requires_admin() { Ok(Self::Refuse(reason)) } else { Err(reason) }
    }

    fn prepare(request: wire::Request) -> Result<Self, Reason> {
        use wire::Request as Wire;
        Ok(Self::Core(match request {
            Wire::Produce(wire::request::Produce { topic, records, count }) => {
                Request::Produce(Produce::new(topic, records, count))
            }
            Wire::ProduceBatch(batch) => verify_batch(batch, None, Routing::Current)?,
            Wire::ProducePartition { partition, batch } => {
                verify_batch(batch, None, Routing::Partition(partition))?
            }
            Wire::ProduceIdempotent(produce) => {
                verify_batch(produce.batch, Some(produce.sequence), produce.routing)?
            }
            Wire::Fetch(request) => fetch(request, FetchFormat::Records),
            Wire::FetchBatches(request) => fetch(request, FetchFormat::Batches),
            Wire::FetchCompressed(request) => fetch(request, FetchFormat::Compressed),
            Wire::FetchSpan(request) => fetch_span(request)?,
            Wire::Subscribe(request) => Request::Subscribe(subscribe(request)),
            Wire::OpenStream(request) => Request::OpenStream(subscribe(request)),
            // The connection later replaces the client's stream id with the node's.
            Wire::AckStream { stream, cursor, count, held_ms } => {
                Request::AckStream { stream: stream.into(), cursor, count, held_ms }
            }
            Wire::RewindStream { stream, cursor } => Request::RewindStream { stream: stream.into(), cursor },
            Wire::CloseStream { stream } => Request::CloseStream { stream: stream.into() },
            Wire::Hello { client, features, software } => {
                return Ok(Self::Hello { client, features, software });
            }
            Wire::CreateUser { username, password, permissions } => {
                let permissions = parse_permissions(&permissions)?;
                let change = NewPassword::Create { username: username.unwrap_or_default(), permissions };
                return Ok(Self::HashPassword(change, password.ok_or(Reason::InvalidPassword)?));
            }
            Wire::CreateUserWithRole { username, password, role, permissions } => {
                let permissions = parse_permissions(&permissions)?;
                let change =
                    NewPassword::CreateWithRole { username: username.unwrap_or_default(), permissions, role };
                return Ok(Self::HashPassword(change, password.ok_or(Reason::InvalidPassword)?));
            }
            Wire::ImportUser { username, password_hash, role, permissions } => {
                let permissions = parse_permissions(&permissions)?;
                let change =
                    NewPassword::CreateWithRole { username: username.unwrap_or_default(), permissions, role };
                return Ok(Self::ImportHash(change, password_hash.ok_or(Reason::InvalidPassword)?));
            }
            Wire::ChangePassword { username, new_password } => {
                let change = NewPassword::Change { username: username.unwrap_or_default() };
                return Ok(Self::HashPassword(change, new_password.ok_or(Reason::InvalidPassword)?));
            }
            Wire::ChangeOwnPassword { current_password: current, new_password: new } => {
                return Ok(Self::OwnPassword { current, new });
            }
            Wire::SetPermissions { ref permissions, .. } => {
                parse_permissions(permissions)?;
                request.into()
            }
            Wire::UnlockUser { username, address: Some(address) } => {
                let address = canonical_address(&address).ok_or(Reason::MalformedRequest)?;
                Wire::UnlockUser { username, address: Some(address) }.into()
            }
            Wire::DefinePolicy { name, json } => {
                let policy = policy::parse(&json).map_err(|_| Reason::InvalidPolicy)?;
                Request::DefinePolicy { name: name.unwrap_or_default(), policy }
            }
            Wire::Import { target, step } => import::Request::new(target, import::Op::Step(step))?.into(),
            Wire::ImportAppend(append) => import::Request::append(append)?.into(),
            request => Request::Wire(request),
        }))
    }
}

impl Produce {
    /// An uncompressed request without a producer sequence. Computes the checksum.
    #[must_use]
    pub fn new(topic: Option<Bytes>, records: Bytes, count: u32) -> Self {
        let compression = Compression::None;
        let crc = checksum(&records);
        Self {
            topic,
            records,
            compression,
            count,
            crc,
            sequence: None,
            routing: Routing::Current,
            partitioned: None,
            wants_ids: false,
            arrival: None,
        }
    }

    /// The declared size of the records once they are decompressed. A compressed batch must also fit an
    /// uncompressed request, because clients without compression support receive it decompressed.
    pub fn uncompressed_len(&self, frame_bytes_max: usize) -> Result<usize, Reason> {
        let overhead = PLAIN_REQUEST_BYTES + self.topic.as_ref().map_or(0, Bytes::len);
        payload::declared_len(self.compression, &self.records, frame_bytes_max.saturating_sub(overhead))
            .map_err(|_| Reason::MalformedRequest)
    }

    /// Validates compressed records, and partitions the request unless `routes` is withdrawn. Returns the
    /// total length of the values. The time that this takes grows with the request.
    pub fn prepare(&mut self, routes: &Routes) -> Result<usize, Reason> {
        let Self { compression, count, crc, sequence, .. } = *self;
        let records = Records {
            records: self.records.clone(),
            encoding: compression.into(),
            count,
            crc,
            sequence,
            sample: None,
            transaction: None,
            import: None,
            user: types::UserTag::NONE,
            acks: types::Acks::All,
        };
        let (decoded, value_bytes) = Decoded::of_request(&records).map_err(|_| Reason::MalformedRequest)?;
        self.partitioned = routes.partition(&records, &decoded, self.routing).map(Box::new);
        Ok(value_bytes)
    }
}

/// Verifies the client's checksum, which is then stored unchanged.
fn verify_batch(
    batch: ProduceBatch,
    sequence: Option<ProducerSequence>,
    routing: Routing,
) -> Result<Request, Reason> {
    let ProduceBatch { topic, flags, crc, records, count } = batch;
    let compression = Compression::from_id(flags).ok_or(Reason::Unsupported)?;
    if checksum(&records) != crc {
        return Err(Reason::MalformedRequest);
    }
    Ok(Request::Produce(Produce {
        topic,
        records,
        compression,
        count,
        crc,
        sequence,
        routing,
        partitioned: None,
        wants_ids: false,
        arrival: None,
    }))
}

fn fetch(fetch: wire::request::Fetch, format: FetchFormat) -> Request {
    let wire::request::Fetch { topic, cursor, group, member, max, wait_ms } = fetch;
    Request::Fetch(Fetch {
        topic,
        cursor,
        group,
        member,
        max,
        wait_ms,
        format,
        scan: None,
        stops_at_loss: false,
    })
}

/// The span comes from the cursor, which the node checks against the topic's ranges.
fn fetch_span(fetch: FetchSpan) -> Result<Request, Reason> {
    let FetchSpan { topic, cursor, until, max, wait_ms } = fetch;
    let decoded = Cursor::decode(&cursor).map_err(|_| Reason::InvalidCursor)?;
    let [position] = decoded.positions[..] else { return Err(Reason::InvalidCursor) };
    let scan = Some(Scan { span: Some(position.span), until });
    let wait_ms = if until.is_some() { 0 } else { wait_ms };
    let cursor = Some(cursor);
    let format = FetchFormat::Compressed;
    Ok(Request::Fetch(Fetch {
        topic,
        cursor,
        group: None,
        member: None,
        max,
        wait_ms,
        format,
        scan,
        stops_at_loss: false,
    }))
}

fn subscribe(subscribe: wire::request::Subscribe) -> Subscribe {
    let wire::request::Subscribe { topic, group, member, window, max, process } = subscribe;
    Subscribe {
        consumer: Membership { topic, group, member },
        window,
        max,
        notices: false,
        stops_at_loss: false,
        process,
    }
}

/// The form by which failed logins are keyed.
fn canonical_address(address: &[u8]) -> Option<Bytes> {
    let address: IpAddr = std::str::from_utf8(address).ok()?.parse().ok()?;
    Some(address.to_canonical().to_string().into())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    fn decode(api_key: u16, payload: &[u8]) -> Result<Dispatch, Reason> {
        Dispatch::decode(api_key, Bytes::copy_from_slice(payload))
    }

    /// Encodes a request and strips its length prefix and envelope.
    fn payload(request: &wire::Request) -> Bytes {
        let mut frame = BytesMut::new();
        request.encode(1, &mut frame);
        frame.freeze().slice(4 + wire::request::ENVELOPE_BYTES..)
    }

    #[test]
    fn checks_run_in_the_documented_order() {
        for topic_operation in [1, 2, 3, 4, 5, 7, 40, 46, 47, 59, 60, 61, 62, 67, 68] {
            assert_eq!(decode(topic_operation, b"garbage").unwrap_err(), Reason::MalformedRequest);
        }
        for admin_operation in
            [8, 9, 10, 14, 15, 16, 32, 34, 35, 36, 37, 51, 52, 53, 54, 55, 56, 57, 58, 64, 66, 74, 76, 77]
        {
            assert!(matches!(
                decode(admin_operation, b"garbage"),
                Ok(Dispatch::Refuse(Reason::MalformedRequest))
            ));
        }
        for unknown in [0, 6, 12, 13, 17, 39, 63, 99, 65535] {
            assert_eq!(decode(unknown, b"garbage").unwrap_err(), Reason::UnknownApiKey, "{unknown}");
        }
        for list in [11, 33] {
            assert!(
                matches!(decode(list, b"garbage"), Ok(Dispatch::Core(Request::Wire(_)))),
                "the payload is ignored"
            );
        }
    }

    #[test]
    fn batch_with_a_bad_checksum_is_rejected() {
        let record = types::record::Record { key: None, value: "v".into(), timestamp: 1, headers: vec![] };
        let good = wire::request::ProduceBatch::from_produce(wire::request::Produce::new(b"t", &[record]));
        let decode_batch = |batch: &wire::request::ProduceBatch| {
            decode(46, &payload(&wire::Request::ProduceBatch(batch.clone())))
        };
        assert!(matches!(decode_batch(&good), Ok(Dispatch::Core(Request::Produce(_)))));
        let wrong = wire::request::ProduceBatch { crc: good.crc ^ 1, ..good.clone() };
        assert_eq!(decode_batch(&wrong).unwrap_err(), Reason::MalformedRequest);
        let compressed = wire::request::ProduceBatch { flags: 3, ..good.clone() };
        assert_eq!(decode_batch(&compressed).unwrap_err(), Reason::Unsupported);

        let producer = types::ProducerId(1);
        let epoch = types::ProducerEpoch(2);
        let sequence = types::ProducerSequence {
            after: None,
            producer,
            epoch,
            first: 3,
            resolved_below: 2,
            first_sent_at: types::WallTime(4),
            is_retry: false,
        };
        let idempotent = |batch| {
            decode(
                wire::ApiKey::ProduceRouted.number(),
                &payload(&wire::Request::ProduceIdempotent(wire::request::ProduceIdempotent {
                    sequence,
                    routing: Routing::Count(3),
                    batch,
                })),
            )
        };
        let Ok(Dispatch::Core(Request::Produce(produce))) = idempotent(good) else { panic!("refused") };
        assert_eq!(produce.sequence, Some(sequence));
        assert_eq!(produce.routing, Routing::Count(3));
        assert_eq!(idempotent(wrong).unwrap_err(), Reason::MalformedRequest);
    }

    #[test]
    fn validation_errors_go_through_the_admin_check() {
        let create = |password: Option<&'static str>, permission: &'static str| {
            let password = password.map(Bytes::from);
            let permissions = vec![Some(permission.into())];
            Dispatch::from_wire(wire::Request::CreateUser { username: None, password, permissions }).unwrap()
        };
        assert!(matches!(create(Some("p"), "admin"), Dispatch::HashPassword(NewPassword::Create { .. }, _)));
        assert!(matches!(create(Some("p"), "x"), Dispatch::Refuse(Reason::InvalidPermissions)));
        assert!(matches!(create(None, "admin"), Dispatch::Refuse(Reason::InvalidPassword)));
    }

    #[test]
    fn unlock_address_is_canonicalized() {
        let unlock = |address: Option<&'static str>| wire::Request::UnlockUser {
            username: Some("u".into()),
            address: address.map(Bytes::from),
        };
        let cases = [("::ffff:192.0.2.7", "192.0.2.7"), ("2001:DB8::1", "2001:db8::1")];
        for (input, canonical) in cases.map(Some).into_iter().chain([None]).map(Option::unzip) {
            let Ok(Dispatch::Core(Request::Wire(request))) = Dispatch::from_wire(unlock(input)) else {
                panic!("{input:?}")
            };
            assert_eq!(request, unlock(canonical));
        }
        let refused = Dispatch::from_wire(unlock(Some("somewhere")));
        assert!(matches!(refused, Ok(Dispatch::Refuse(Reason::MalformedRequest))));
    }
}
