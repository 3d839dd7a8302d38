//! Encoding and decoding of request payloads.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Reader, Writer};

use super::cluster::{node, opt_node, put_opt_node};
use super::{
    Acl, Commit, Depth, Fetch, NodeChange, Produce, ProduceBatch, ProduceIdempotent, Request, ResetGroup,
    StreamAck, Subject, Subscribe, decode_strings, put_strings,
};
use crate::frame::PREFIX_BYTES;
use crate::{ApiKey, Malformed};

impl Request {
    /// Decodes an operation's payload and rejects trailing bytes. `list_users`, `list_users_v2`,
    /// `list_policies` and `mtls_auth` ignore their payload.
    pub fn decode(api_key: ApiKey, payload: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(payload);
        let r = &mut reader;
        let request = match api_key {
            ApiKey::ListUsers => return Ok(Self::ListUsers),
            ApiKey::ListUsersV2 => return Ok(Self::ListUsersV2),
            ApiKey::ListPolicies => return Ok(Self::ListPolicies),
            ApiKey::MtlsAuth => return Ok(Self::MtlsAuth),
            ApiKey::Auth => Self::Auth { username: r.opt_blob()?, password: r.opt_blob()? },
            ApiKey::CreateTopic => Self::CreateTopic { topic: r.opt_blob()?, keyspace_bits: r.u8()? },
            ApiKey::Produce => Self::Produce(Produce::decode(r)?),
            ApiKey::Fetch => Self::Fetch(Fetch::decode(r)?),
            ApiKey::Commit => Self::Commit(Commit::decode(r)?),
            ApiKey::Subscribe => Self::Subscribe(Subscribe::decode(r)?),
            ApiKey::StreamAck => Self::StreamAck(StreamAck::decode(r)?),
            ApiKey::LeaveGroup => {
                Self::LeaveGroup { topic: r.opt_blob()?, group: r.opt_blob()?, member: r.opt_blob()? }
            }
            ApiKey::CreateUser => Self::CreateUser {
                username: r.opt_blob()?,
                password: r.opt_blob()?,
                permissions: decode_strings(r)?,
            },
            ApiKey::DeleteUser => Self::DeleteUser { username: r.opt_blob()? },
            ApiKey::ChangePassword => {
                Self::ChangePassword { username: r.opt_blob()?, new_password: r.opt_blob()? }
            }
            ApiKey::ResumeSession => Self::ResumeSession { token: r.opt_blob()? },
            ApiKey::TokenAuth => Self::TokenAuth { jwt: r.opt_blob()? },
            ApiKey::GrantAcl => Self::GrantAcl(Acl::decode(r)?),
            ApiKey::RevokeAcl => Self::RevokeAcl(Acl::decode(r)?),
            ApiKey::ListAcls => Self::ListAcls { username: r.opt_blob()? },
            ApiKey::Hello => Self::Hello { client: r.opt_blob()?, features: r.u64()? },
            ApiKey::SetPermissions => {
                Self::SetPermissions { username: r.opt_blob()?, permissions: decode_strings(r)? }
            }
            ApiKey::ChangeOwnPassword => {
                Self::ChangeOwnPassword { current_password: r.opt_blob()?, new_password: r.opt_blob()? }
            }
            ApiKey::ImportUser => Self::ImportUser {
                username: r.opt_blob()?,
                password_hash: r.opt_blob()?,
                role: r.opt_blob()?,
                permissions: decode_strings(r)?,
            },
            ApiKey::DescribeUsers => Self::DescribeUsers { from: r.opt_blob()?, max: r.u32()? },
            ApiKey::SetRole => Self::SetRole { username: r.opt_blob()?, role: r.opt_blob()? },
            ApiKey::DefinePolicy => Self::DefinePolicy { name: r.opt_blob()?, json: r.blob()? },
            ApiKey::DeletePolicy => Self::DeletePolicy { name: r.opt_blob()?, force: r.bool()? },
            ApiKey::BindTopicPolicy => Self::BindTopicPolicy { topic: r.opt_blob()?, name: r.opt_blob()? },
            ApiKey::GetPolicy => Self::GetPolicy { topic: r.opt_blob()? },
            ApiKey::ListTopics => {
                Self::ListTopics { prefix: r.opt_blob()?, after: r.opt_blob()?, max: r.u32()? }
            }
            ApiKey::DescribeTopic => {
                Self::DescribeTopic { topic: r.opt_blob()?, from_range: r.u64()?, max: r.u32()? }
            }
            ApiKey::SealTopic => Self::SealTopic { topic: r.opt_blob()? },
            ApiKey::DeleteTopic => Self::DeleteTopic { topic: r.opt_blob()? },
            ApiKey::SplitRange => Self::SplitRange { topic: r.opt_blob()?, range: r.u64()? },
            ApiKey::MergeRanges => Self::MergeRanges { topic: r.opt_blob()?, a: r.u64()?, b: r.u64()? },
            ApiKey::ProduceBatch => Self::ProduceBatch(ProduceBatch::decode(r)?),
            ApiKey::FetchBatches => Self::FetchBatches(Fetch::decode(r)?),
            ApiKey::FetchCompressed => Self::FetchCompressed(Fetch::decode(r)?),
            ApiKey::DescribeLayout => Self::DescribeLayout { topic: r.opt_blob()? },
            ApiKey::FetchSpan => Self::FetchSpan(crate::scan::FetchSpan::decode(r)?),
            ApiKey::OpenStream => Self::OpenStream(Subscribe::decode(r)?),
            ApiKey::AckStream => Self::AckStream { stream: r.u32()?, cursor: r.opt_blob()?, count: r.u32()? },
            ApiKey::CloseStream => Self::CloseStream { stream: r.u32()? },
            ApiKey::SeekTime => Self::SeekTime { topic: r.opt_blob()?, at_ms: r.u64()? },
            ApiKey::ListGroups => {
                Self::ListGroups { topic: r.opt_blob()?, after: r.opt_blob()?, max: r.u32()? }
            }
            ApiKey::DescribeGroup => Self::DescribeGroup { topic: r.opt_blob()?, group: r.opt_blob()? },
            ApiKey::GroupLag => Self::GroupLag {
                topic: r.opt_blob()?,
                group: r.opt_blob()?,
                from_range: r.u64()?,
                max: r.u32()?,
            },
            ApiKey::CreateGroup => Self::CreateGroup(ResetGroup::decode(r)?),
            ApiKey::ResetGroup => Self::ResetGroup(ResetGroup::decode(r)?),
            ApiKey::DeleteGroup => {
                Self::DeleteGroup { topic: r.opt_blob()?, group: r.opt_blob()?, force: r.bool()? }
            }
            ApiKey::UnlockUser => Self::UnlockUser { username: r.opt_blob()?, address: r.opt_blob()? },
            ApiKey::ListUsersPage => Self::ListUsersPage { after: r.opt_blob()?, max: r.u32()? },
            ApiKey::ClusterStatus => Self::ClusterStatus { after: opt_node(r)?, max: r.u32()? },
            ApiKey::ChangeNode => {
                Self::ChangeNode { node: node(r)?, change: NodeChange::decode(r)?, dry_run: r.bool()? }
            }
            ApiKey::DescribeRing => Self::DescribeRing { from_token: r.u32()?, max: r.u32()? },
            ApiKey::Reshard => Self::Reshard { to: r.u32()?, dry_run: r.bool()? },
            ApiKey::Rebalance => Self::Rebalance { dry_run: r.bool()? },
            ApiKey::Backup => Self::Backup(crate::backup::Request::decode(r)?),
            ApiKey::ListFlags => Self::ListFlags,
            ApiKey::UpgradeStatus => Self::UpgradeStatus { stop: opt_node(r)? },
            ApiKey::FinalizeUpgrade => Self::FinalizeUpgrade,
            ApiKey::EnableFlag => Self::EnableFlag { flag: r.opt_blob()?, dry_run: r.bool()? },
            ApiKey::ListSegments => Self::ListSegments {
                topic: r.opt_blob()?,
                from_range: r.u64()?,
                from_segment: r.u64()?,
                max: r.u32()?,
                depth: Depth::decode(r)?,
            },
            ApiKey::Explain => Self::Explain(Subject::decode(r)?),
            ApiKey::NewProducer => Self::NewProducer { topic: r.opt_blob()? },
            ApiKey::Routes => Self::Routes { topic: r.opt_blob()? },
            ApiKey::ProduceIdempotent => Self::ProduceIdempotent(ProduceIdempotent::decode(r, false)?),
            ApiKey::ProduceAfter => Self::ProduceIdempotent(ProduceIdempotent::decode(r, true)?),
        };
        reader.finish()?;
        Ok(request)
    }

    /// Appends the whole frame to `out`, length prefix included.
    pub fn encode(&self, correlation_id: u32, out: &mut BytesMut) {
        let start = out.len();
        out.put_u32(0);
        out.put_u16(self.api_key().number());
        out.put_u32(correlation_id);
        self.encode_payload(out);
        let length = u32::try_from(out.len() - start - PREFIX_BYTES).expect("frames are limited below 4 GiB");
        out[start..start + PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    }

    fn encode_payload(&self, out: &mut BytesMut) {
        match self {
            Self::Auth { username, password } => put_strings(out, [username, password]),
            Self::CreateTopic { topic, keyspace_bits } => {
                put_strings(out, [topic]);
                out.put_u8(*keyspace_bits);
            }
            Self::Produce(produce) => produce.encode(out),
            Self::ProduceBatch(batch) => batch.encode(out),
            Self::Fetch(fetch) | Self::FetchBatches(fetch) | Self::FetchCompressed(fetch) => {
                fetch.encode(out)
            }
            Self::Commit(commit) => commit.encode(out),
            Self::Subscribe(subscribe) | Self::OpenStream(subscribe) => subscribe.encode(out),
            Self::AckStream { stream, cursor, count } => {
                out.put_u32(*stream);
                put_strings(out, [cursor]);
                out.put_u32(*count);
            }
            Self::CloseStream { stream } => out.put_u32(*stream),
            Self::StreamAck(ack) => ack.encode(out),
            Self::LeaveGroup { topic, group, member } => put_strings(out, [topic, group, member]),
            Self::CreateUser { username, password, permissions } => {
                put_strings(out, [username, password]);
                out.put_count(permissions.len());
                put_strings(out, permissions);
            }
            Self::ChangePassword { username, new_password } => put_strings(out, [username, new_password]),
            Self::ListUsers | Self::ListUsersV2 | Self::ListPolicies | Self::MtlsAuth => {}
            Self::ResumeSession { token } => put_strings(out, [token]),
            Self::TokenAuth { jwt } => put_strings(out, [jwt]),
            Self::GrantAcl(Acl { username, operation, pattern })
            | Self::RevokeAcl(Acl { username, operation, pattern }) => {
                put_strings(out, [username, operation, pattern]);
            }
            Self::DeleteUser { username } | Self::ListAcls { username } => put_strings(out, [username]),
            Self::Hello { client, features } => {
                put_strings(out, [client]);
                out.put_u64(*features);
            }
            Self::SetPermissions { username, permissions } => {
                put_strings(out, [username]);
                out.put_count(permissions.len());
                put_strings(out, permissions);
            }
            Self::ChangeOwnPassword { current_password, new_password } => {
                put_strings(out, [current_password, new_password])
            }
            Self::ImportUser { username, password_hash, role, permissions } => {
                put_strings(out, [username, password_hash, role]);
                out.put_count(permissions.len());
                put_strings(out, permissions);
            }
            Self::SetRole { username, role } => put_strings(out, [username, role]),
            Self::DefinePolicy { name, json } => {
                put_strings(out, [name]);
                out.put_blob(json);
            }
            Self::DeletePolicy { name, force } => {
                put_strings(out, [name]);
                out.put_bool(*force);
            }
            Self::BindTopicPolicy { topic, name } => put_strings(out, [topic, name]),
            Self::GetPolicy { topic } => put_strings(out, [topic]),
            Self::ListTopics { prefix: first, after, max }
            | Self::ListGroups { topic: first, after, max } => {
                put_strings(out, [first, after]);
                out.put_u32(*max);
            }
            Self::DescribeTopic { topic, from_range, max } => {
                put_strings(out, [topic]);
                out.put_u64(*from_range);
                out.put_u32(*max);
            }
            Self::SealTopic { topic }
            | Self::DeleteTopic { topic }
            | Self::NewProducer { topic }
            | Self::Routes { topic } => put_strings(out, [topic]),
            Self::SplitRange { topic, range: number } | Self::SeekTime { topic, at_ms: number } => {
                put_strings(out, [topic]);
                out.put_u64(*number);
            }
            Self::MergeRanges { topic, a, b } => {
                put_strings(out, [topic]);
                out.put_u64(*a);
                out.put_u64(*b);
            }
            Self::DescribeGroup { topic, group } => put_strings(out, [topic, group]),
            Self::GroupLag { topic, group, from_range, max } => {
                put_strings(out, [topic, group]);
                out.put_u64(*from_range);
                out.put_u32(*max);
            }
            Self::ResetGroup(reset) | Self::CreateGroup(reset) => reset.encode(out),
            Self::DeleteGroup { topic, group, force } => {
                put_strings(out, [topic, group]);
                out.put_bool(*force);
            }
            Self::UnlockUser { username, address } => put_strings(out, [username, address]),
            Self::ListUsersPage { after: start, max } | Self::DescribeUsers { from: start, max } => {
                put_strings(out, [start]);
                out.put_u32(*max);
            }
            Self::ClusterStatus { after, max } => {
                put_opt_node(out, *after);
                out.put_u32(*max);
            }
            Self::ChangeNode { node, change, dry_run } => {
                out.put_u128(node.0);
                out.put_u8(change.number());
                out.put_bool(*dry_run);
            }
            Self::DescribeRing { from_token, max } => {
                out.put_u32(*from_token);
                out.put_u32(*max);
            }
            Self::Reshard { to, dry_run } => {
                out.put_u32(*to);
                out.put_bool(*dry_run);
            }
            Self::Rebalance { dry_run } => out.put_bool(*dry_run),
            Self::ListFlags | Self::FinalizeUpgrade => {}
            Self::Backup(step) => step.encode(out),
            Self::DescribeLayout { topic } => out.put_opt_blob(topic.as_deref()),
            Self::FetchSpan(fetch) => fetch.encode(out),
            Self::UpgradeStatus { stop } => put_opt_node(out, *stop),
            Self::EnableFlag { flag, dry_run } => {
                put_strings(out, [flag]);
                out.put_bool(*dry_run);
            }
            Self::ListSegments { topic, from_range, from_segment, max, depth } => {
                put_strings(out, [topic]);
                out.put_u64(*from_range);
                out.put_u64(*from_segment);
                out.put_u32(*max);
                out.put_u8(depth.number());
            }
            Self::Explain(subject) => subject.encode(out),
            Self::ProduceIdempotent(produce) => produce.encode(out),
        }
    }
}
