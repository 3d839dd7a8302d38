//! The steps of the `backup` operation, which copies topics out of a cluster and into one.
//!
//! Exports and frames are in their storage encodings, and are opaque here.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};
use types::{NodeId, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

use crate::Str;

/// One step. All need the admin permission, and all may be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Lists every topic that was created before this request.
    Topics,
    /// Lists every user's password hash.
    PasswordHashes,
    /// Returns a topic's current metadata.
    Export { topic: Bytes },
    /// Reads whole batches, which may include uncommitted ones. `no_such_range` if the segment is deleted.
    Read { segment: SegmentId, from: Offset },
    /// Chooses the replicas of a segment to restore. `already_exists` if its topic id was ever used.
    Place { segment: SegmentId, policy: Str },
    /// Writes to a replica of a topic that is not published yet.
    Stage { segment: SegmentId, node: NodeId, write: Write },
    /// Creates a topic from an export whose segments are all staged and sealed.
    Publish { topic: Bytes, export: Bytes },
}

/// A change to a staged replica. The reply is the replica's end, even if the change does not fit there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Creates the replica unless it exists.
    Open {
        base: Offset,
    },
    /// Appends frames that were read from the same range and segment number of the topic `source`.
    Append {
        source: TopicId,
        frames: Bytes,
    },
    Seal {
        end: Offset,
        at: WallTime,
    },
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Topics(Vec<Bytes>),
    /// User names with their PHC strings. The string is empty for a name that has only ACL entries.
    PasswordHashes(Vec<(Bytes, Bytes)>),
    Export(Bytes),
    Frames(Bytes),
    Replicas(Vec<NodeId>),
    /// The exclusive end of a staged replica.
    End(Offset),
}

impl Request {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Topics => out.put_u8(0),
            Self::PasswordHashes => out.put_u8(1),
            Self::Export { topic } => {
                out.put_u8(2);
                out.put_blob(topic);
            }
            Self::Read { segment, from } => {
                out.put_u8(3);
                out.put_slice(&segment.to_bytes());
                out.put_u64(from.0);
            }
            Self::Place { segment, policy } => {
                out.put_u8(4);
                out.put_slice(&segment.to_bytes());
                out.put_opt_blob(policy.as_deref());
            }
            Self::Stage { segment, node, write } => {
                out.put_u8(5);
                out.put_slice(&segment.to_bytes());
                out.put_u128(node.0);
                write.encode(out);
            }
            Self::Publish { topic, export } => {
                out.put_u8(6);
                out.put_blob(topic);
                out.put_blob(export);
            }
        }
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(match r.u8()? {
            0 => Self::Topics,
            1 => Self::PasswordHashes,
            2 => Self::Export { topic: r.blob()? },
            3 => Self::Read { segment: segment(r)?, from: offset(r)? },
            4 => Self::Place { segment: segment(r)?, policy: r.opt_blob()? },
            5 => Self::Stage { segment: segment(r)?, node: NodeId(r.u128()?), write: Write::decode(r)? },
            6 => Self::Publish { topic: r.blob()?, export: r.blob()? },
            _ => return Err(Error::Invalid("a backup step")),
        })
    }
}

impl Write {
    fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Open { base } => {
                out.put_u8(0);
                out.put_u64(base.0);
            }
            Self::Append { source, frames } => {
                out.put_u8(1);
                out.put_u128(source.0);
                out.put_blob(frames);
            }
            Self::Seal { end, at } => {
                out.put_u8(2);
                out.put_u64(end.0);
                out.put_u64(at.0);
            }
        }
    }

    fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(match r.u8()? {
            0 => Self::Open { base: offset(r)? },
            1 => Self::Append { source: TopicId(r.u128()?), frames: r.blob()? },
            2 => Self::Seal { end: offset(r)?, at: WallTime(r.u64()?) },
            _ => return Err(Error::Invalid("a staged write")),
        })
    }
}

impl Response {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Topics(names) => {
                out.put_u8(0);
                out.put_count(names.len());
                names.iter().for_each(|name| out.put_blob(name));
            }
            Self::PasswordHashes(users) => {
                out.put_u8(1);
                out.put_count(users.len());
                users.iter().flat_map(|(name, hash)| [name, hash]).for_each(|text| out.put_blob(text));
            }
            Self::Export(export) => {
                out.put_u8(2);
                out.put_blob(export);
            }
            Self::Frames(frames) => {
                out.put_u8(3);
                out.put_blob(frames);
            }
            Self::Replicas(nodes) => {
                out.put_u8(4);
                out.put_count(nodes.len());
                nodes.iter().for_each(|node| out.put_u128(node.0));
            }
            Self::End(end) => {
                out.put_u8(5);
                out.put_u64(end.0);
            }
        }
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, Error> {
        Ok(match r.u8()? {
            0 => Self::Topics(list(r, Reader::blob)?),
            1 => Self::PasswordHashes(list(r, |r| Ok((r.blob()?, r.blob()?)))?),
            2 => Self::Export(r.blob()?),
            3 => Self::Frames(r.blob()?),
            4 => Self::Replicas(list(r, |r| r.u128().map(NodeId))?),
            5 => Self::End(offset(r)?),
            _ => return Err(Error::Invalid("a backup result")),
        })
    }
}

pub(crate) fn list<T>(r: &mut Reader, item: fn(&mut Reader) -> Result<T, Error>) -> Result<Vec<T>, Error> {
    (0..r.count(4)?).map(|_| item(r)).collect()
}

fn segment(r: &mut Reader) -> Result<SegmentId, Error> {
    let range = RangeId { topic: TopicId(r.u128()?), seq: RangeSeq(r.u64()?) };
    Ok(SegmentId { range, seq: SegmentSeq(r.u64()?) })
}

/// Applies the peer protocol's bound, because the broker passes offsets on to other nodes.
fn offset(r: &mut Reader) -> Result<Offset, Error> {
    Some(Offset(r.u64()?)).filter(|offset| offset.0 < 1 << 62).ok_or(Error::Invalid("an offset"))
}
