//! Basic types shared by all other crates.
//!
//! Contains names and ids, keyspace, quorum and offset arithmetic, the client cursor, and a bounds-checked
//! byte codec. This crate knows nothing about protocols, files or clocks.

// Derived code names this crate as its dependents do.
extern crate self as types;

mod accepted_loss;
pub mod acl;
mod backoff;
pub mod certificate;
pub mod codec;
pub mod collections;
pub mod compression;
pub mod counters;
pub mod cursor;
pub mod dead_letter;
pub mod ids;
mod key_set;
pub mod keyspace;
pub mod limits;
pub mod lineage;
pub mod mirror;
pub mod name;
pub mod offset;
pub mod producer;
pub mod quorum;
pub mod quota;
pub mod readable;
pub mod record;
pub mod record_id;
pub mod replay;
pub mod replica;
pub mod ring;
mod rng;
mod routing;
pub mod selector;
pub mod settings;
mod terms;
pub mod text;
pub mod time;
pub mod transaction;
mod vectored;

pub use accepted_loss::{AcceptedLoss, LostOffsets, OpenGap};
pub use backoff::Backoff;
pub use codec::Codec;
pub use compression::{Compression, Encoding};
pub use counters::{Epoch, FenceToken, Generation, Incarnation, RaftIndex, ResetEpoch, Term};
pub use ids::{
    ControlPlaneId, GroupName, MemberName, NodeId, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId,
    TopicName, VnodeId,
};
pub use key_set::KeySet;
pub use keyspace::{KeySpan, Keyspace, Position};
pub use offset::Offset;
pub use producer::{ProducerEpoch, ProducerId, ProducerKey, ProducerSequence, UserTag};
pub use quorum::Acks;
pub use record_id::RecordId;
pub use ring::{Ring, TokenRange};
pub use rng::Rng;
pub use routing::Routing;
pub use terms::Terms;
pub use time::{Instant, WallTime};
pub use vectored::VectoredBuf;

/// Follows the name of a data directory, a location or a peer whose format is too old.
pub const TOO_OLD: &str = "is from a release before 0.4, whose formats this release cannot read; nothing was changed. \
    Keep using that release for it, and copy the records to a new cluster as docs/operators/upgrading.md describes";
