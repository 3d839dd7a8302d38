//! The steps of the `backup` operation, which copies topics out of a cluster and into one.
//!
//! Exports and frames are in their storage encodings, and are opaque here. Offsets have the peer protocol's
//! bound, because the broker passes them on to other nodes.
//!
//! The command line of release 0.5 makes its own cut. Only it still sends `PauseCommits`, `ResumeCommits` and
//! `Producers`, and seeks to [`SEEK_HIGH_WATERMARK`].

use bytes::Bytes;
use types::codec::Codec;
use types::{NodeId, Offset, SegmentId, TopicId, VnodeId, WallTime};

use crate::Str;
use crate::request::SettingChanges;

/// The time that seeks to the high watermark. `u64::MAX` stops before an open Kafka transaction, and so before
/// records that a backup must have.
pub const SEEK_HIGH_WATERMARK: u64 = u64::MAX - 2;

/// One step. All need the admin permission, and all may be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Request {
    /// Lists every topic that was created before this request.
    Topics = 0,
    /// Lists every user's password hash.
    PasswordHashes = 1,
    /// Returns a topic's current metadata, without the rows of its producer snapshots.
    Export { topic: Bytes } = 2,
    /// Reads whole batches, which may include uncommitted ones. `no_such_range` if the segment is deleted.
    Read {
        segment: SegmentId,
        #[codec(valid = Offset::is_bounded)]
        from: Offset,
    } = 3,
    /// Chooses the replicas of a segment to restore. `already_exists` if its topic id was ever used.
    Place {
        segment: SegmentId,
        /// The definition of the topic's policy, in JSON.
        policy: Str,
        /// Changes of the cluster's settings to assume.
        settings: SettingChanges,
        /// The topic's own replication factor.
        #[codec(trailing)]
        replicas: Option<u8>,
    } = 4,
    /// Writes to a replica of a topic that is not published yet.
    Stage { segment: SegmentId, node: NodeId, write: Write } = 5,
    /// Creates a topic from an export whose segments are all staged and sealed, or in the cluster's location.
    /// `pages` is the number of its `StageProducers` steps. `unavailable` if they have to be repeated.
    Publish { topic: Bytes, export: Bytes, pages: u32 } = 6,
    /// Lists the topics of the vnodes that answer. Without `needs_quorum`, any member's last state counts.
    ReachableTopics { needs_quorum: bool } = 7,
    /// Predicts what the next retention sweep would delete of an export. `policy` is a definition in JSON that
    /// takes the place of the topic's own, and `settings` are changes of the cluster's to assume.
    PreviewExpiry { export: Bytes, policy: Str, settings: SettingChanges } = 8,
    /// Finds the end of the lost records at which a `Read` has failed with `data_loss`.
    GapEnd {
        segment: SegmentId,
        #[codec(valid = Offset::is_bounded)]
        from: Offset,
    } = 9,
    /// Stops the compaction of the range's whole topic for [`COMPACTION_PAUSE`]. The reply is empty.
    PauseCompaction { range: types::RangeId } = 20,
    /// Reads up to [`OBJECT_READ_BYTES_MAX`] of an upload in the cluster's location. The reply is `Frames`.
    ReadObject { path: String, position: u32, len: u32 } = 21,
    /// Finds a Kafka consumer that has an offset under this name, and would apply it to a restored or imported topic.
    FindKafkaReader { topic: Bytes } = 30,
    /// Delays the commits of Kafka transactions, for at most 2 s. That doubles with each of up to 3 `failures`.
    PauseCommits { failures: u32 } = 33,
    /// Ends the pause that [`Response::CommitsPaused`] has described.
    ResumeCommits { pause: Bytes } = 31,
    /// Fails like a creation unless the cluster's limits allow this many more topics and ranges. The reply is empty.
    CheckRoom { topics: u64, ranges: u64 } = 32,
    /// Reads a page of the rows that `Export` leaves out. `after` is the end of the previous one.
    Producers { topic: Bytes, topic_id: TopicId, after: Option<Bytes> } = 34,
    /// Stores such a page for `Publish`, counting from 0. The reply is empty.
    StageProducers { topic: Bytes, topic_id: TopicId, index: u32, page: Bytes } = 35,
    /// Like `configure` for a group, whose dead letters then have the permissions of `dead_letter_user` instead of the
    /// caller's. The reply is empty.
    ConfigureGroup { group: Bytes, settings: SettingChanges, dead_letter_user: Bytes } = 36,
    /// Has this node coordinate a cut of all topics outside the trash. `overloaded` if it has too many, and
    /// `unsupported` while a node runs release 0.5.
    ///
    /// The next three steps must go to the same node. It forgets a cut after [`CUT_LEASE`] without one of them.
    BeginCut = 37,
    /// Asks whether the cut is made. `unavailable` if it has failed or is forgotten: the client then begins another.
    PollCut { cut: CutId } = 38,
    /// Reads up to `len` bytes, and at most [`CUT_PAGE_BYTES_MAX`], of the encoding of a vnode's topics. It fails like
    /// `PollCut`.
    ReadCut { cut: CutId, vnode: VnodeId, position: u64, len: u32 } = 39,
    /// Forgets the cut. The reply is empty.
    EndCut { cut: CutId } = 40,
}

/// Names a cut at the node that coordinates it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct CutId(pub u128);

/// How long the cluster keeps a cut that nobody asks for.
pub const CUT_LEASE: std::time::Duration = std::time::Duration::from_secs(30);

/// Limits one [`Request::ReadCut`].
pub const CUT_PAGE_BYTES_MAX: u32 = 512 * 1024;

/// Limits one [`Request::ReadObject`].
pub const OBJECT_READ_BYTES_MAX: u32 = 1024 * 1024;

/// How long [`Request::PauseCompaction`] lasts, so that a backup that has died holds up nothing.
pub const COMPACTION_PAUSE: std::time::Duration = std::time::Duration::from_secs(20);

/// A change to a staged replica. The reply is the replica's end, even if the change does not fit there.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Write {
    /// Creates the replica unless it exists.
    Open {
        #[codec(valid = Offset::is_bounded)]
        base: Offset,
    } = 0,
    /// Appends frames that were read from the same range and segment number of the topic `source`.
    Append { source: TopicId, frames: Bytes } = 1,
    Seal {
        #[codec(valid = Offset::is_bounded)]
        end: Offset,
        at: WallTime,
    } = 2,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Response {
    Topics(Vec<Bytes>) = 0,
    /// User names with their PHC strings.
    PasswordHashes(Vec<(Bytes, Bytes)>) = 1,
    Export(Bytes) = 2,
    Frames(Bytes) = 3,
    Replicas(Vec<NodeId>) = 4,
    /// The exclusive end of a staged replica.
    End(#[codec(valid = Offset::is_bounded)] Offset) = 5,
    ReachableTopics {
        names: Vec<Bytes>,
        missing: Vec<VnodeId>,
    } = 7,
    Expiry(Expiry) = 8,
    GapEnd(#[codec(valid = Offset::is_bounded)] Offset) = 9,
    KafkaReader(Option<KafkaReader>) = 30,
    /// `None` if a vnode has no leader, or a commit does not finish.
    CommitsPaused(Option<Bytes>) = 33,
    CommitsResumed {
        /// Whether no transaction has committed during the pause.
        has_held: bool,
    } = 31,
    Producers(Bytes) = 34,
    CutBegun(CutId) = 37,
    /// `None` until it is made.
    Cut(Option<Cut>) = 38,
    CutPage(CutPage) = 39,
}

/// Where a backup ends: every topic's metadata and group positions, and the ends of its segments.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Cut {
    /// Those whose topics [`Request::ReadCut`] returns.
    pub vnodes: Vec<VnodeId>,
    /// Those that had no quorum.
    pub missing: Vec<VnodeId>,
    /// Whether it has each Kafka transaction with all its records and offsets, or leaves it open.
    pub is_atomic: bool,
}

/// A part of the encoding of one vnode's topics.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct CutPage {
    pub bytes: Bytes,
    pub is_last: bool,
}

/// An open connection of a Kafka consumer.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct KafkaReader {
    pub user: String,
    /// The name of the node that it is connected to.
    pub node: String,
}

impl KafkaReader {
    /// Why `topic` should not get other records now.
    #[must_use]
    pub fn objection(&self, topic: &str) -> String {
        let Self { user, node } = self;
        format!(
            "a Kafka consumer of user {user:?} at node {node} has read an earlier topic named {topic:?}, and could \
             continue at that offset"
        )
    }
}

/// What retention would delete of one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Expiry {
    /// Records beyond an age limit.
    pub by_age: u64,
    /// Records beyond the size limit of their range or topic. They may count in `by_age` too.
    pub by_size: u64,
    /// The size limit of each range.
    pub range_bytes_max: Option<u64>,
    /// The size limit of each node, if the topic counts toward it. The client must add up all topics.
    pub node_bytes_max: Option<u64>,
}
