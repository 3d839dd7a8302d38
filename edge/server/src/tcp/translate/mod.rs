//! Translates between wire messages and the core's requests and replies.
//!
//! The order of checks depends on the operation. For topic operations, a decoding error comes first. For
//! admin operations, the permission check comes first. Only the core knows permissions, so even an invalid
//! admin request goes through it.

#![warn(clippy::wildcard_enum_match_arm, reason = "every request and reply needs a wire form")]

pub(crate) mod policies;
mod records;
mod topics;
mod users;

use broker::{AdminRequest, ClusterRequest, FetchFormat, Reply, Request};
use bytes::Bytes;
use types::limits;
use wire::response::Hello;
use wire::{ApiKey, Payload, Reason, Response, features};

use crate::identity::PasswordChange;

pub(super) use records::{fetch_response, validate_compressed};
pub(crate) use users::{NewPassword, role_name, with_role};

/// How the connection should handle a request.
#[derive(Debug)]
pub(crate) enum Dispatch {
    /// Send it to the core, and encode any returned records in this form.
    Core(Request, FetchFormat),
    /// Check that the session is an administrator, hash the password, then send the change to the core.
    HashPassword(NewPassword, Bytes),
    /// Verify the current password, hash the new one, then send the change to the core.
    OwnPassword(PasswordChange),
    /// Respond with this error if the session is an administrator, and with the core's error otherwise.
    Refuse(Reason),
    /// Respond locally. Also carries the client's feature bits.
    Hello(Hello, u64),
}

/// Decodes a request on a connection that has no exclusive stream.
pub(super) fn request(api_key: u16, payload: Bytes, frame_bytes_max: usize) -> Result<Dispatch, Reason> {
    let key = ApiKey::from_number(api_key).ok_or(Reason::UnknownApiKey)?;
    // The client is already authenticated and has no exclusive stream, so these keys are invalid whatever
    // their payload.
    if key.is_authentication() || key == ApiKey::StreamAck {
        return Err(Reason::UnknownApiKey);
    }
    match wire::Request::decode(key, payload) {
        Ok(request) => from_wire(request, frame_bytes_max),
        Err(_) if users::requires_admin(key) => Ok(Dispatch::Refuse(Reason::MalformedRequest)),
        Err(_) => Err(Reason::MalformedRequest),
    }
}

/// Translates a decoded request, from the client port or from an HTTP handler.
pub(crate) fn from_wire(request: wire::Request, frame_bytes_max: usize) -> Result<Dispatch, Reason> {
    use wire::Request as R;
    match request {
        R::Produce(produce) => Ok(to_core(records::produce(produce))),
        R::ProduceBatch(batch) => records::produce_batch(batch).map(to_core),
        R::ProduceIdempotent(idempotent) => records::produce_idempotent(idempotent).map(to_core),
        R::NewProducer { topic } => Ok(to_core(Request::NewProducer { topic })),
        R::Routes { topic } => Ok(to_core(Request::Routes { topic })),
        R::Fetch(fetch) => Ok(to_core(records::fetch(fetch, FetchFormat::Records))),
        R::FetchBatches(fetch) => {
            Ok(Dispatch::Core(records::fetch(fetch, FetchFormat::Batches), FetchFormat::Batches))
        }
        R::Commit(commit) => Ok(to_core(records::commit(commit))),
        R::Subscribe(subscribe) => Ok(to_core(Request::Subscribe(records::subscribe(subscribe)))),
        R::DescribeLayout { topic } => Ok(to_core(Request::Admin(AdminRequest::Layout { topic }))),
        R::FetchSpan(fetch) => Ok(Dispatch::Core(records::fetch_span(fetch)?, FetchFormat::Compressed)),
        R::FetchCompressed(fetch) => {
            Ok(Dispatch::Core(records::fetch(fetch, FetchFormat::Compressed), FetchFormat::Compressed))
        }
        R::OpenStream(subscribe) => Ok(to_core(Request::OpenStream(records::subscribe(subscribe)))),
        // The connection later replaces the client's stream id with the core's.
        R::AckStream { stream, cursor, count } => {
            Ok(to_core(Request::AckStream { stream: stream.into(), cursor, count }))
        }
        R::CloseStream { stream } => Ok(to_core(Request::CloseStream { stream: stream.into() })),
        R::LeaveGroup { topic, group, member } => Ok(to_core(records::leave(topic, group, member))),
        R::CreateTopic { topic, keyspace_bits } => Ok(to_core(Request::CreateTopic { topic, keyspace_bits })),
        R::ListTopics { prefix, after, max } => Ok(admin(AdminRequest::ListTopics { prefix, after, max })),
        R::DescribeTopic { topic, from_range, max } => {
            Ok(admin(AdminRequest::DescribeTopic { topic, from_range, max }))
        }
        R::SealTopic { topic } => Ok(admin(AdminRequest::SealTopic { topic })),
        R::DeleteTopic { topic } => Ok(admin(AdminRequest::DeleteTopic { topic })),
        R::SplitRange { topic, range } => Ok(admin(AdminRequest::SplitRange { topic, range })),
        R::MergeRanges { topic, a, b } => Ok(admin(AdminRequest::MergeRanges { topic, a, b })),
        R::SeekTime { topic, at_ms } => Ok(admin(AdminRequest::SeekTime { topic, at_ms })),
        R::ListGroups { topic, after, max } => Ok(admin(AdminRequest::ListGroups { topic, after, max })),
        R::ResetGroup(reset) => Ok(admin(AdminRequest::ResetGroup(reset))),
        R::CreateGroup(create) => Ok(admin(AdminRequest::CreateGroup(create))),
        R::DeleteGroup { topic, group, .. } => Ok(admin(AdminRequest::DeleteGroup { topic, group })),
        R::GroupLag { topic, group, from_range, max } => {
            Ok(admin(AdminRequest::GroupLag { topic, group, from_range, max }))
        }
        R::DescribeGroup { topic, group } => Ok(admin(AdminRequest::DescribeGroup { topic, group })),
        R::CreateUser { username, password, permissions } => {
            Ok(users::create(username, password, &permissions))
        }
        R::ChangePassword { username, new_password } => Ok(users::change_password(username, new_password)),
        R::DeleteUser { username } => Ok(users::delete(username)),
        R::ListUsers => Ok(users::list()),
        R::GrantAcl(acl) => Ok(users::grant(acl)),
        R::RevokeAcl(acl) => Ok(users::revoke(acl)),
        R::ListAcls { username } => Ok(users::list_grants(username)),
        R::Hello { client, features } => {
            tracing::debug!(
                client = crate::telemetry::to_bounded_string(&client.unwrap_or_default()),
                "hello"
            );
            Ok(Dispatch::Hello(hello(frame_bytes_max), features))
        }
        R::SetPermissions { username, permissions } => Ok(users::set_permissions(username, &permissions)),
        R::ChangeOwnPassword { current_password, new_password } => {
            Ok(Dispatch::OwnPassword(PasswordChange::new(current_password, new_password)))
        }
        R::ImportUser { username, password_hash, role, permissions } => {
            Ok(users::import(username, password_hash, role, &permissions))
        }
        R::DescribeUsers { from, max } => Ok(users::describe(from, max)),
        R::SetRole { username, role } => Ok(users::set_role(username, role)),
        R::DefinePolicy { name, json } => Ok(policies::define(name, &json)),
        R::DeletePolicy { name, force } => Ok(policies::delete(name, force)),
        R::BindTopicPolicy { topic, name } => Ok(policies::bind(topic, name)),
        R::GetPolicy { topic } => Ok(policies::get(topic)),
        R::ListPolicies => Ok(policies::list()),
        R::ListUsersV2 => Ok(users::list_roles()),
        R::ListUsersPage { after, max } => Ok(users::list_page(after, max)),
        R::UnlockUser { username, address } => Ok(users::unlock(username, address)),
        R::ClusterStatus { after, max } => Ok(cluster(ClusterRequest::Status { after, max })),
        R::ChangeNode { node, change, dry_run } => {
            Ok(cluster(ClusterRequest::ChangeNode { node, change, dry_run }))
        }
        R::DescribeRing { from_token, max } => Ok(cluster(ClusterRequest::Ring { from_token, max })),
        R::Reshard { to, dry_run } => Ok(cluster(ClusterRequest::Reshard { to, dry_run })),
        R::Rebalance { dry_run } => Ok(cluster(ClusterRequest::Rebalance { dry_run })),
        R::Backup(step) => Ok(to_core(Request::Backup(step))),
        R::ListFlags => Ok(cluster(ClusterRequest::ListFlags)),
        R::UpgradeStatus { stop } => Ok(cluster(ClusterRequest::UpgradeStatus { stop })),
        R::FinalizeUpgrade => Ok(cluster(ClusterRequest::FinalizeUpgrade)),
        R::EnableFlag { flag, dry_run } => Ok(cluster(ClusterRequest::EnableFlag { flag, dry_run })),
        R::ListSegments { topic, from_range, from_segment, max, depth } => {
            Ok(cluster(ClusterRequest::Segments { topic, from: (from_range, from_segment), max, depth }))
        }
        R::Explain(subject) => Ok(cluster(ClusterRequest::Explain(subject))),
        // Already rejected by API key in `request`.
        R::Auth { .. } | R::MtlsAuth | R::TokenAuth { .. } | R::ResumeSession { .. } | R::StreamAck(_) => {
            Err(Reason::UnknownApiKey)
        }
    }
}

fn to_core(request: Request) -> Dispatch {
    Dispatch::Core(request, FetchFormat::Records)
}

fn cluster(request: ClusterRequest) -> Dispatch {
    to_core(Request::Cluster(request))
}

fn admin(admin: AdminRequest) -> Dispatch {
    to_core(Request::Admin(admin))
}

/// Decodes the only message valid on an exclusive stream. The error's flag says whether to echo the
/// correlation id.
pub(super) fn stream_ack(api_key: u16, payload: Bytes) -> Result<Request, (Reason, bool)> {
    if ApiKey::from_number(api_key) != Some(ApiKey::StreamAck) {
        return Err((Reason::UnexpectedFrame, true));
    }
    match wire::Request::decode(ApiKey::StreamAck, payload) {
        Ok(wire::Request::StreamAck(ack)) => Ok(records::stream_ack(ack)),
        Ok(_) | Err(_) => Err((Reason::MalformedRequest, false)),
    }
}

fn hello(frame_bytes_max: usize) -> Hello {
    let server = concat!("malachi/", env!("CARGO_PKG_VERSION"));
    Hello {
        server: Bytes::from_static(server.as_bytes()),
        features: features::TOPIC_ADMIN
            | features::BATCHES
            | features::SEEK_TIME
            | features::GROUP_ADMIN
            | features::ROLES
            | features::USER_ADMIN
            | features::CLUSTER_ADMIN
            | features::EXPLAIN
            | features::POLICIES
            | features::IDEMPOTENCE
            | features::GROUP_RESET
            | features::PLACEMENT
            | features::UPGRADES
            | features::SCANS
            | features::ROUTES
            | features::GROUP_LAG
            | features::COMPRESSION
            | features::STREAMS
            | features::ORDERED_PRODUCE
            | features::LOSS_REPORTING
            | features::READER_NOTICES
            | features::GROUP_CREATE
            | features::CLUSTER_ID
            | features::KEEPALIVE
            | features::ACCESS_CONTROL
            | features::LOGIN_RETRY
            | features::STORAGE_FULL
            | features::BROKER_DISCOVERY,
        cluster_id: None,
        brokers: Vec::new(),
        frame_bytes_max: u32::try_from(frame_bytes_max).unwrap_or(u32::MAX),
        fetch_records_max: limits::FETCH_RECORDS_MAX,
        fetch_wait_ms_max: limits::FETCH_WAIT_MS_MAX,
        stream_window_max: limits::STREAM_WINDOW_MAX,
    }
}

/// Converts a core reply to a wire response. Returns `None` if the protocol sends nothing for it.
pub(crate) fn response(reply: Reply, form: FetchFormat) -> Option<Response> {
    let payload = match reply {
        Reply::Created | Reply::Committed | Reply::LeftGroup | Reply::Done => Payload::Empty,
        Reply::Stored(count) => Payload::Stored(count),
        Reply::Producer { id, now } => Payload::Producer { id: id.0, now_ms: now.0 },
        Reply::Routes(routes) => Payload::Routes(routes),
        Reply::Fetched(fetched) => return Some(records::fetch_response(fetched, form)),
        Reply::Topics(topics, more) => topics::topics(topics, more),
        Reply::Topic(summary, ranges, more) => topics::topic(summary, ranges, more),
        Reply::Split { left, right } => Payload::Split { left, right },
        Reply::Merged { child } => Payload::Merged(child),
        Reply::Cursor(cursor) => Payload::Cursor(cursor),
        Reply::Groups(names, more) => topics::groups(names, more),
        Reply::Group(group) => topics::group(group),
        Reply::GroupLag(lag) => Payload::GroupLag(*lag),
        Reply::GroupReset { lag_before, lag_after } => Payload::GroupReset { lag_before, lag_after },
        Reply::Users(users) => users::users(users),
        Reply::UsersAndRoles(users) => users::users_and_roles(users),
        Reply::UserPage(users, more) => users::user_page(users, more),
        Reply::UserDetails { users, next, acl_strict } => users::details(users, next, acl_strict),
        Reply::Policy(policy) => policies::policy(*policy),
        Reply::Policies(policies) => policies::policies(policies),
        Reply::Unlocked(addresses) => Payload::Unlocked(addresses),
        Reply::AclGrants(grants) => users::grants(grants),
        Reply::ClusterStatus(status) => Payload::ClusterStatus(status),
        Reply::NodeChanged(changed) => Payload::NodeChanged(changed),
        Reply::Ring(page) => Payload::Ring(page),
        Reply::Resharding(resharding) => Payload::Resharding(resharding),
        Reply::Rebalancing(rebalancing) => Payload::Rebalancing(rebalancing),
        Reply::Backup(result) => Payload::Backup(result),
        Reply::Flags(flags) => Payload::Flags(flags),
        Reply::FlagEnabled(enabled) => Payload::FlagEnabled(enabled),
        Reply::UpgradeStatus(status) => Payload::UpgradeStatus(status),
        Reply::Segments(page) => Payload::Segments(page),
        Reply::Explained(explanation) => Payload::Explanation(explanation),
        Reply::Failed(reason) => return Some(Response::Error(reason)),
        // A successful subscribe or stream acknowledgement has no response.
        Reply::Subscribed | Reply::Acked => return None,
        Reply::Layout(layout) => Payload::Layout(Box::new(layout)),
        // The handshake consumes all login replies.
        Reply::Credentials(_) | Reply::Authenticated(_) => {
            return Some(Response::Error(Reason::InternalError));
        }
    };
    Some(Response::Ok(payload))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    fn translate(api_key: u16, payload: &[u8]) -> Result<Dispatch, Reason> {
        request(api_key, Bytes::copy_from_slice(payload), 1024)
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
            assert_eq!(translate(topic_operation, b"garbage").unwrap_err(), Reason::MalformedRequest);
        }
        for admin_operation in
            [8, 9, 10, 14, 15, 16, 32, 34, 35, 36, 37, 51, 52, 53, 54, 55, 56, 57, 58, 64, 66, 74, 76, 77]
        {
            assert!(matches!(
                translate(admin_operation, b"garbage"),
                Ok(Dispatch::Refuse(Reason::MalformedRequest))
            ));
        }
        for unknown in [0, 6, 12, 13, 17, 39, 63, 99, 65535] {
            assert_eq!(translate(unknown, b"garbage").unwrap_err(), Reason::UnknownApiKey, "{unknown}");
        }
        for list in [11, 33] {
            assert!(
                matches!(translate(list, b"garbage"), Ok(Dispatch::Core(Request::Users(_), _))),
                "the payload is ignored"
            );
        }
    }

    #[test]
    fn exclusive_stream_accepts_only_acks() {
        let refused =
            |api_key, payload: &[u8]| stream_ack(api_key, Bytes::copy_from_slice(payload)).unwrap_err();
        for other in [0, 2, 5, 7, 31, 99] {
            assert_eq!(refused(other, b""), (Reason::UnexpectedFrame, true));
        }
        assert_eq!(refused(6, b"garbage"), (Reason::MalformedRequest, false));
        let ack = wire::request::StreamAck {
            topic: Some("t".into()),
            group: Some("g".into()),
            member: None,
            cursor: None,
            count: 3,
        };
        let request = stream_ack(6, payload(&wire::Request::StreamAck(ack))).unwrap();
        assert!(matches!(request, Request::StreamAck(ack) if ack.count == 3 && ack.cursor.is_none()));
    }

    #[test]
    fn batch_with_a_bad_checksum_is_rejected() {
        let record = types::record::Record { key: None, value: "v".into(), timestamp: 1, headers: vec![] };
        let good = wire::request::ProduceBatch::from_produce(wire::request::Produce::new(b"t", &[record]));
        let translate_batch = |batch: &wire::request::ProduceBatch| {
            translate(46, &payload(&wire::Request::ProduceBatch(batch.clone())))
        };
        assert!(matches!(translate_batch(&good), Ok(Dispatch::Core(Request::Produce(_), _))));
        let wrong = wire::request::ProduceBatch { crc: good.crc ^ 1, ..good.clone() };
        assert_eq!(translate_batch(&wrong).unwrap_err(), Reason::MalformedRequest);
        let compressed = wire::request::ProduceBatch { flags: 3, ..good.clone() };
        assert_eq!(translate_batch(&compressed).unwrap_err(), Reason::Unsupported);

        let (producer, epoch) = (types::ProducerId(1), types::ProducerEpoch(2));
        let sequence = types::ProducerSequence {
            after: None,
            producer,
            epoch,
            first: 3,
            resolved_below: 2,
            first_sent_at: types::WallTime(4),
        };
        let idempotent = |batch| {
            translate(
                60,
                &payload(&wire::Request::ProduceIdempotent(wire::request::ProduceIdempotent {
                    sequence,
                    batch,
                })),
            )
        };
        let result = idempotent(good);
        assert!(
            matches!(result, Ok(Dispatch::Core(Request::Produce(produce), _)) if produce.sequence == Some(sequence))
        );
        assert_eq!(idempotent(wrong).unwrap_err(), Reason::MalformedRequest);
    }

    #[test]
    fn hello_returns_broker_features_and_limits() {
        let hello = wire::Request::Hello { client: Some("test".into()), features: 0 };
        let Ok(Dispatch::Hello(hello, _)) = translate(31, &payload(&hello)) else {
            panic!("expected a local response")
        };
        assert_eq!(
            (hello.frame_bytes_max, hello.features),
            (1024, 0b1_0000_1100_0100_0011_1111_1111_0111_1111_1111 | 0b11 << 40 | 1 << 45)
        );
    }
}
