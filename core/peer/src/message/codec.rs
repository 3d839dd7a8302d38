//! Encoding and decoding of peer messages.
//!
//! ```text
//! raft             = list<vnode:u64 message:blob>                 at least one
//! raft_bulk        = vnode:u64 message:blob
//! attributes       = control_plane:opt<u128> incarnation:u64 name:blob address:blob
//!                    list<key:blob value:blob> list<capability:blob> ring_version:u64 list<vnode:u64 term:u64>
//! clock_probe      = sent_at:u64
//! clock_sample     = probed_at:u64 wall_ms:u64 cluster_time_ms:opt<u64>
//! heartbeat        = withdrawn:bool raft_log_failed:bool full:bool leaderless:bool fault:opt<blob>
//! gossip           = packet:blob
//! forward          = session:u64 user:blob revision:u64 body:blob
//! observe          = vnode:u64 from:u64 snapshot_progress:opt<index:u64 received:u64> wait_ms:u32
//! propose          = vnode:u64 fence:opt<u64> command:blob
//! read_index       = vnode:u64
//! forward_reply    = 0 response:blob | 1 hint:opt<u128> | 2
//! observe_reply    = 0 list<term:u64 blob> | 1 index:u64 total:u64 offset:u64 bytes:blob | 2 hint:opt<u128> | 3
//! propose_reply    = 0 index:u64 reply:blob | 1 hint:opt<u128> | 2 | 3 refusal:u8
//! read_index_reply = 0 index:u64 | 1 hint:opt<u128> | 2
//! ```
//!
//! The other layouts are in the modules `replica`, `primary`, `group` and `load`. Maps and sets are sorted
//! and free of duplicates, so each value has one canonical encoding.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};
use types::{
    ControlPlaneId, FenceToken, Incarnation, Instant, NodeId, RaftIndex, Term, VnodeId, WallTime, limits,
};

use super::{
    Attributes, ClockSample, Forward, ForwardReply, Heartbeat, Kind, Message, Observe, ObserveReply, Propose,
    ProposeRefusal, ProposeReply, RaftGroupMessage, ReadIndexReply, group, load, primary, replica,
};
use crate::hello::{opt_u128, put_opt_u128, text};
use crate::rope::Rope;

/// Exclusive upper bound on Raft indexes, so that arithmetic on them cannot overflow.
const INDEX_END: u64 = 1 << 62;

impl Message {
    /// Encodes the message body, without its kind. Opaque slices are shared, not copied.
    pub fn encode(&self, out: &mut Rope) {
        match self {
            Self::Raft(batch) => {
                out.fields().put_count(batch.len());
                batch.iter().for_each(|message| message.encode(out));
            }
            Self::RaftBulk(message) => message.encode(out),
            Self::Attributes(attributes) => attributes.encode(out.fields()),
            Self::Forward(Forward { session, user, revision, body }) => {
                out.fields().put_u64(*session);
                out.fields().put_blob(user);
                out.fields().put_u64(*revision);
                put_slice(out, body);
            }
            Self::Observe(Observe { vnode, from, snapshot_progress, wait_ms }) => {
                let fields = out.fields();
                fields.put_u64(vnode.0);
                fields.put_u64(from.0);
                fields.put_bool(snapshot_progress.is_some());
                if let Some((index, received)) = snapshot_progress {
                    fields.put_u64(index.0);
                    fields.put_u64(*received);
                }
                fields.put_u32(*wait_ms);
            }
            Self::Propose(Propose { vnode, fence, command }) => {
                out.fields().put_u64(vnode.0);
                out.fields().put_bool(fence.is_some());
                if let Some(fence) = fence {
                    out.fields().put_u64(fence.0);
                }
                put_slice(out, command);
            }
            Self::ReadIndex { vnode } => out.fields().put_u64(vnode.0),
            Self::ForwardReply(reply) => encode_forward_reply(reply, out),
            Self::ObserveReply(reply) => encode_observe_reply(reply, out),
            Self::ProposeReply(reply) => encode_propose_reply(reply, out),
            Self::ReadIndexReply(reply) => encode_read_index_reply(reply, out.fields()),
            Self::Replica(request) => request.encode(out),
            Self::ReplicaReply(reply) => reply.encode(out),
            Self::Append(append) => append.encode(out),
            Self::AppendReply(reply) => reply.encode(out),
            Self::Watermark(request) => request.encode(out),
            Self::WatermarkReply(reply) => reply.encode(out),
            Self::AssignmentChanged(change) => change.encode(out.fields()),
            Self::MemberHeartbeats(heartbeats) => group::encode_heartbeats(heartbeats, out.fields()),
            Self::MemberHeartbeatReply(statuses) => group::encode_statuses(statuses, out.fields()),
            Self::MemberCommit(commit) => commit.encode(out),
            Self::CommitReply(reply) => reply.encode(out.fields()),
            Self::ReadersReply(found) => out.fields().put_bool(*found),
            Self::Members(key) | Self::Readers(key) => key.encode(out.fields()),
            Self::MembersReply(reply) => reply.encode(out.fields()),
            Self::Loads(loads) => load::encode_loads(loads, out.fields()),
            Self::ClockProbe(sent_at) => out.fields().put_u64(sent_at.0),
            Self::ClockSample(sample) => sample.encode(out.fields()),
            Self::Heartbeat(heartbeat) => heartbeat.encode(out.fields()),
            Self::TraceParent(parent) => parent.encode(out),
            Self::Gossip(packet) => out.fields().put_blob(packet),
        }
    }

    /// Decodes a message body of `kind` and rejects trailing bytes.
    pub fn decode(kind: Kind, bytes: Bytes) -> Result<Self, Error> {
        let mut reader = Reader::new(bytes);
        let message = Self::read(kind, &mut reader)?;
        reader.finish()?;
        Ok(message)
    }

    fn read(kind: Kind, reader: &mut Reader) -> Result<Self, Error> {
        Ok(match kind {
            Kind::Raft => Self::Raft(raft_batch(reader)?),
            Kind::RaftBulk => Self::RaftBulk(RaftGroupMessage::read(reader)?),
            Kind::Attributes => Self::Attributes(Attributes::read(reader)?),
            Kind::Forward => {
                let (session, user, revision) = (reader.u64()?, reader.blob()?, reader.u64()?);
                if user.len() > limits::USER_NAME_BYTES_MAX {
                    return Err(Error::Invalid("a user's name"));
                }
                Self::Forward(Forward { session, user, revision, body: reader.blob()? })
            }
            Kind::Observe => Self::Observe(read_observe(reader)?),
            Kind::Propose => Self::Propose(propose(reader)?),
            Kind::ReadIndex => Self::ReadIndex { vnode: VnodeId(reader.u64()?) },
            Kind::ForwardReply => Self::ForwardReply(match reader.u8()? {
                0 => ForwardReply::Response(reader.blob()?),
                1 => ForwardReply::NotServed { hint: node(reader)? },
                2 => ForwardReply::Overloaded,
                _ => return Err(Error::Invalid("an outcome")),
            }),
            Kind::ObserveReply => Self::ObserveReply(match reader.u8()? {
                0 => ObserveReply::Entries(entries(reader)?),
                1 => read_snapshot_chunk(reader)?,
                2 => ObserveReply::NotHosted { hint: node(reader)? },
                3 => ObserveReply::Overloaded,
                _ => return Err(Error::Invalid("an outcome")),
            }),
            Kind::ProposeReply => Self::ProposeReply(match reader.u8()? {
                0 => ProposeReply::Applied { index: index(reader)?, reply: reader.blob()? },
                1 => ProposeReply::NotLeader { hint: node(reader)? },
                2 => ProposeReply::Unknown,
                3 => ProposeReply::Refused(propose_refusal(reader)?),
                _ => return Err(Error::Invalid("an outcome")),
            }),
            Kind::ReadIndexReply => Self::ReadIndexReply(match reader.u8()? {
                0 => ReadIndexReply::Ready(index(reader)?),
                1 => ReadIndexReply::NotLeader { hint: node(reader)? },
                2 => ReadIndexReply::Overloaded,
                _ => return Err(Error::Invalid("an outcome")),
            }),
            Kind::Replica => Self::Replica(replica::ReplicaRequest::read(reader)?),
            Kind::ReplicaReply => Self::ReplicaReply(replica::Reply::read(reader)?),
            Kind::Append => Self::Append(primary::Append::read(reader)?),
            Kind::AppendReply => Self::AppendReply(primary::AppendReply::read(reader)?),
            Kind::Watermark => Self::Watermark(primary::WatermarkRequest::read(reader)?),
            Kind::WatermarkReply => Self::WatermarkReply(primary::WatermarkReply::read(reader)?),
            Kind::AssignmentChanged => Self::AssignmentChanged(group::AssignmentChanged::read(reader)?),
            Kind::MemberHeartbeats => Self::MemberHeartbeats(group::read_heartbeats(reader)?),
            Kind::MemberHeartbeatReply => Self::MemberHeartbeatReply(group::read_statuses(reader)?),
            Kind::MemberCommit => Self::MemberCommit(group::MemberCommit::read(reader)?),
            Kind::CommitReply => Self::CommitReply(group::CommitReply::read(reader)?),
            Kind::Members => Self::Members(group::GroupKey::read(reader)?),
            Kind::MembersReply => Self::MembersReply(group::MembersReply::read(reader)?),
            Kind::Readers => Self::Readers(group::GroupKey::read(reader)?),
            Kind::ReadersReply => Self::ReadersReply(reader.bool()?),
            Kind::Loads => Self::Loads(load::loads(reader)?),
            Kind::ClockProbe => Self::ClockProbe(Instant(reader.u64()?)),
            Kind::ClockSample => Self::ClockSample(ClockSample::read(reader)?),
            Kind::Heartbeat => Self::Heartbeat(Heartbeat::read(reader)?),
            Kind::TraceParent => Self::TraceParent(primary::TraceParent::read(reader)?),
            Kind::Gossip => Self::Gossip(owned_blob(reader, limits::MEMBER_PACKET_BYTES_MAX)?),
        })
    }
}

impl Heartbeat {
    fn encode(&self, out: &mut BytesMut) {
        out.put_bool(self.withdrawn);
        out.put_bool(self.raft_log_failed);
        out.put_bool(self.full);
        out.put_bool(self.leaderless);
        out.put_bool(self.fault.is_some());
        if let Some(fault) = &self.fault {
            out.put_blob(fault.as_bytes());
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, Error> {
        let mut heartbeat = Self {
            withdrawn: reader.bool()?,
            raft_log_failed: reader.bool()?,
            full: reader.bool()?,
            leaderless: reader.bool()?,
            fault: None,
        };
        if reader.bool()? {
            let bytes = reader.blob()?;
            let fault = std::str::from_utf8(&bytes).ok().filter(|text| text.len() <= Self::FAULT_BYTES_MAX);
            heartbeat.fault = Some(fault.ok_or(Error::Invalid("a fault"))?.to_owned());
        }
        Ok(heartbeat)
    }
}

impl ClockSample {
    fn encode(&self, bytes: &mut BytesMut) {
        bytes.put_u64(self.probed_at.0);
        bytes.put_u64(self.wall.0);
        bytes.put_bool(self.cluster_time.is_some());
        if let Some(time) = self.cluster_time {
            bytes.put_u64(time.0);
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, Error> {
        let (probed_at, wall) = (Instant(reader.u64()?), WallTime(reader.u64()?));
        let cluster_time = if reader.bool()? { Some(WallTime(reader.u64()?)) } else { None };
        Ok(Self { probed_at, wall, cluster_time })
    }
}

impl RaftGroupMessage {
    fn encode(&self, out: &mut Rope) {
        out.fields().put_u64(self.vnode.0);
        put_slice(out, &self.message);
    }

    fn read(reader: &mut Reader) -> Result<Self, Error> {
        let message = Self { vnode: VnodeId(reader.u64()?), message: reader.blob()? };
        let fits = message.message.len() <= limits::RAFT_MESSAGE_BYTES_MAX;
        if fits { Ok(message) } else { Err(Error::Invalid("the size of a Raft message")) }
    }
}

fn raft_batch(reader: &mut Reader) -> Result<Vec<RaftGroupMessage>, Error> {
    let count = bounded_count(reader, 8 + 4, limits::PEER_BATCH_MESSAGES_MAX)?;
    if count == 0 {
        return Err(Error::Invalid("an empty batch"));
    }
    (0..count).map(|_| RaftGroupMessage::read(reader)).collect()
}

impl Attributes {
    fn encode(&self, bytes: &mut BytesMut) {
        put_opt_u128(bytes, self.control_plane.map(|id| id.0));
        bytes.put_u64(self.incarnation.0);
        bytes.put_blob(self.name.as_bytes());
        bytes.put_blob(self.address.as_bytes());
        bytes.put_count(self.attributes.len());
        for (key, value) in &self.attributes {
            bytes.put_blob(key);
            bytes.put_blob(value);
        }
        bytes.put_count(self.capabilities.len());
        for capability in &self.capabilities {
            bytes.put_blob(capability);
        }
        bytes.put_u64(self.ring_version);
        bytes.put_count(self.led_vnodes.len());
        for (vnode, term) in &self.led_vnodes {
            bytes.put_u64(vnode.0);
            bytes.put_u64(term.0);
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, Error> {
        let control_plane = opt_u128(reader)?.map(ControlPlaneId);
        let incarnation = Incarnation(reader.u64()?);
        let name = text(reader, limits::NODE_NAME_BYTES_MAX)?;
        let address = text(reader, limits::NODE_ADDRESS_BYTES_MAX)?;
        let mut attributes = BTreeMap::new();
        for _ in 0..bounded_count(reader, 4 + 4, limits::NODE_ATTRIBUTES_MAX)? {
            let key = owned_blob(reader, limits::POLICY_NAME_BYTES_MAX)?;
            let value = owned_blob(reader, limits::NODE_ATTRIBUTE_BYTES_MAX)?;
            insert_ascending(&mut attributes, key, value)?;
        }
        let mut capabilities: Vec<Bytes> = Vec::new();
        for _ in 0..bounded_count(reader, 4, limits::NODE_ATTRIBUTES_MAX)? {
            let capability = owned_blob(reader, limits::POLICY_NAME_BYTES_MAX)?;
            if capabilities.last().is_some_and(|last| *last >= capability) {
                return Err(Error::Invalid("the sort order"));
            }
            capabilities.push(capability);
        }
        let ring_version = reader.u64()?;
        let mut led_vnodes = BTreeMap::new();
        for _ in 0..bounded_count(reader, 8 + 8, limits::NODE_LED_VNODES_MAX)? {
            insert_ascending(&mut led_vnodes, VnodeId(reader.u64()?), Term(reader.u64()?))?;
        }
        Ok(Self {
            control_plane,
            incarnation,
            name,
            address,
            attributes,
            capabilities,
            ring_version,
            led_vnodes,
        })
    }
}

fn read_observe(reader: &mut Reader) -> Result<Observe, Error> {
    let (vnode, from) = (VnodeId(reader.u64()?), index(reader)?);
    let snapshot_progress = if reader.bool()? { Some((index(reader)?, reader.u64()?)) } else { None };
    Ok(Observe { vnode, from, snapshot_progress, wait_ms: reader.u32()? })
}

fn read_snapshot_chunk(reader: &mut Reader) -> Result<ObserveReply, Error> {
    let index = index(reader)?;
    let (total, offset, bytes) = (reader.u64()?, reader.u64()?, reader.blob()?);
    let fits = offset.checked_add(bytes.len() as u64).is_some_and(|end| end <= total);
    if total > limits::RAFT_SNAPSHOT_BYTES_MAX as u64 || !fits {
        return Err(Error::Invalid("a snapshot chunk"));
    }
    Ok(ObserveReply::SnapshotChunk { index, total, offset, bytes })
}

fn entries(reader: &mut Reader) -> Result<Vec<(Term, Bytes)>, Error> {
    let count = bounded_count(reader, 8 + 4, limits::PEER_BATCH_MESSAGES_MAX)?;
    (0..count).map(|_| Ok((Term(reader.u64()?), reader.blob()?))).collect()
}

fn propose(reader: &mut Reader) -> Result<Propose, Error> {
    let vnode = VnodeId(reader.u64()?);
    let fence = if reader.bool()? { Some(FenceToken(reader.u64()?)) } else { None };
    let command = reader.blob()?;
    if command.len() > limits::RAFT_COMMAND_BYTES_MAX {
        return Err(Error::Invalid("the size of a command"));
    }
    Ok(Propose { vnode, fence, command })
}

fn encode_forward_reply(reply: &ForwardReply, out: &mut Rope) {
    match reply {
        ForwardReply::Response(body) => {
            out.fields().put_u8(0);
            put_slice(out, body);
        }
        ForwardReply::NotServed { hint } => put_hint(out.fields(), 1, *hint),
        ForwardReply::Overloaded => out.fields().put_u8(2),
    }
}

fn encode_observe_reply(reply: &ObserveReply, out: &mut Rope) {
    match reply {
        ObserveReply::Entries(entries) => {
            out.fields().put_u8(0);
            out.fields().put_count(entries.len());
            for (term, entry) in entries {
                out.fields().put_u64(term.0);
                put_slice(out, entry);
            }
        }
        ObserveReply::SnapshotChunk { index, total, offset, bytes } => {
            let fields = out.fields();
            fields.put_u8(1);
            fields.put_u64(index.0);
            fields.put_u64(*total);
            fields.put_u64(*offset);
            put_slice(out, bytes);
        }
        ObserveReply::NotHosted { hint } => put_hint(out.fields(), 2, *hint),
        ObserveReply::Overloaded => out.fields().put_u8(3),
    }
}

fn encode_propose_reply(reply: &ProposeReply, out: &mut Rope) {
    match reply {
        ProposeReply::Applied { index, reply } => {
            out.fields().put_u8(0);
            out.fields().put_u64(index.0);
            put_slice(out, reply);
        }
        ProposeReply::NotLeader { hint } => put_hint(out.fields(), 1, *hint),
        ProposeReply::Unknown => out.fields().put_u8(2),
        ProposeReply::Refused(refusal) => {
            out.fields().put_u8(3);
            out.fields().put_u8(match refusal {
                ProposeRefusal::NoVnode => 0,
                ProposeRefusal::Overloaded => 1,
                ProposeRefusal::Fenced => 2,
                ProposeRefusal::TooLarge => 3,
            });
        }
    }
}

fn propose_refusal(reader: &mut Reader) -> Result<ProposeRefusal, Error> {
    Ok(match reader.u8()? {
        0 => ProposeRefusal::NoVnode,
        1 => ProposeRefusal::Overloaded,
        2 => ProposeRefusal::Fenced,
        3 => ProposeRefusal::TooLarge,
        _ => return Err(Error::Invalid("a refusal")),
    })
}

fn encode_read_index_reply(reply: &ReadIndexReply, bytes: &mut BytesMut) {
    match reply {
        ReadIndexReply::Ready(index) => {
            bytes.put_u8(0);
            bytes.put_u64(index.0);
        }
        ReadIndexReply::NotLeader { hint } => put_hint(bytes, 1, *hint),
        ReadIndexReply::Overloaded => bytes.put_u8(2),
    }
}

fn put_slice(out: &mut Rope, slice: &Bytes) {
    out.fields().put_count(slice.len());
    out.push_shared(slice.clone());
}

fn put_hint(bytes: &mut BytesMut, tag: u8, hint: Option<NodeId>) {
    bytes.put_u8(tag);
    put_opt_u128(bytes, hint.map(|node| node.0));
}

fn node(reader: &mut Reader) -> Result<Option<NodeId>, Error> {
    Ok(opt_u128(reader)?.map(NodeId))
}

pub(super) fn index(reader: &mut Reader) -> Result<RaftIndex, Error> {
    let value = reader.u64()?;
    if value < INDEX_END { Ok(RaftIndex(value)) } else { Err(Error::Invalid("an index")) }
}

/// Reads a length-limited blob and copies it, so that a long-lived value does not pin the receive buffer.
fn owned_blob(reader: &mut Reader, bytes_max: usize) -> Result<Bytes, Error> {
    let bytes = reader.blob()?;
    if bytes.len() > bytes_max {
        return Err(Error::Invalid("the length of a name"));
    }
    Ok(Bytes::copy_from_slice(&bytes))
}

fn bounded_count(reader: &mut Reader, item_bytes_min: usize, count_max: usize) -> Result<usize, Error> {
    let count = reader.count(item_bytes_min)?;
    if count > count_max { Err(Error::Invalid("a count")) } else { Ok(count) }
}

fn insert_ascending<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V) -> Result<(), Error> {
    if map.last_key_value().is_some_and(|(last, _)| *last >= key) {
        return Err(Error::Invalid("the sort order"));
    }
    map.insert(key, value);
    Ok(())
}
