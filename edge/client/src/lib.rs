//! The Rust client for Malachi.
//!
//! Connect with [`Client::connect`], then pick the type that fits the task:
//!
//! | task | type |
//! |---|---|
//! | produce single records | [`BufferedProducer`]: automatic batching, one [`Receipt`] per record |
//! | produce prepared batches | [`Producer`]: pipelined requests, exact delivery counts |
//! | consume, alone or in a group | [`StreamConsumer`]: a `Stream` of records and other [`Event`]s |
//! | read one key, a period or the newest records | [`Scanner`]: reads only what can match |
//! | manage topics, ranges, groups, users and the cluster | [`Client`] |
//!
//! `examples/` has runnable programs. Records, cursors and group names are bytes; topic and user
//! names are strings. The broker must run release 0.4 or later.
//!
//! [`Error::effect`] reports whether a failed request may have been applied. After [`Effect::None`], a retry
//! cannot create duplicates.
//!
//! The `tcp` feature provides [`Client`] and the types above, and the `tls` feature provides [`Tls`]. Both
//! are on by default. [`link`] and [`backoff`] are deterministic and do no I/O. Neither do the hidden
//! modules `producer` and `consumer`, which hold the logic of [`Producer`] and [`StreamConsumer`]. They are
//! public only so that the simulator can drive them, and may change in any release.

#![warn(missing_docs)]

pub mod backoff;
pub mod batch;
pub mod batch_codec;
#[doc(hidden)]
pub mod consumer;
mod error;
mod event;
pub mod link;
pub mod partitions;
#[doc(hidden)]
pub mod producer;
pub mod replay;
#[cfg(feature = "tcp")]
mod tcp;
pub mod topic_setup;

/// Compiles the example in the README.
#[cfg(all(doctest, feature = "tcp"))]
#[doc = include_str!("../README.md")]
struct Readme;

pub use batch::Batch;
pub use consumer::CommitMode;
pub use error::{ClusterMismatch, Error, Loss, LossCause};
pub use event::{Consumed, Event, ProducerEvent, Records};
pub use producer::Progress;
#[cfg(feature = "tcp")]
pub use tcp::{
    BufferOptions, BufferedProducer, Client, Credentials, GroupMoved, GroupReset, ImportedOffset, Options,
    Producer, Receipt, ResetTarget, RetryFilter, Scanner, Selection, Start, StreamConsumer,
    StreamConsumerBuilder, TokenSource, TopicImport, Transport,
};
#[cfg(feature = "tls")]
pub use tcp::{Tls, TlsConfigError, TlsFiles};
pub use types::Compression;
pub use types::acl;
pub use types::record::{Header, Record};
pub use types::{ControlPlaneId as ClusterId, NodeId, RecordId, Terms, TopicId, VnodeId};
pub use wire::request::{
    AUTOMATIC_VNODES, Depth, Fetch, NodeChange, Produce, ProduceBatch, ProduceIdempotent, Routing, Subject,
    Subscribe,
};
pub use wire::response::{
    BatchPage, BlockedKey, Blocker, ClusterNode, ClusterStatus, DeadLetterTopic, Explanation, Flag,
    FlagEnabled, Flags, FormatFlag, Grant, GroupInfo, GroupLag, GroupNames, GroupProgress, GroupRow,
    GroupState, GroupType, Headroom, HeadroomCause, Hello, ImportInfo, KafkaGroup, KafkaMember, KeyOrder,
    LagOffsets, MemberClient, MemberInfo, NextRecord, NextRecords, NodeBuild, NodeChanged, NodeHealth,
    NodeLoadInfo, NodeState, Page, Preview, RaftGroupStatus, RaftMemberInfo, RaftMemberState, RangeInfo,
    RangeLag, RangeState, Rebalancing, RecordLock, ReplicaHealth, ReplicaInfo, ResetEffect, Resharding,
    RingPage, RingStep, SegmentInfo, SegmentPage, ShareDetails, ShareGroup, TopicInfo, TopicMeasure,
    TopicState, TopicSummaries, TopicSummary, UnreadableRecord, UpgradeBlocker, UpgradeStatus, UserDetails,
    UserDetailsPage, UserPage, UserV2, Verdict, VnodeInfo, VnodeMove, WrongPort,
};
pub use wire::transactions::{Transaction, TransactionList, Withheld, WithheldPartition};
pub use wire::trash::{TrashPage, TrashedTopic};
pub use wire::{
    Effect, Payload, Reason, Request, Response, Retry, Str, access, clients, features, tier, tier_status,
};
