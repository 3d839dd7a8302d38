//! The Rust client for Malachi.
//!
//! Connect with [`Client::connect`], then pick the type that fits the task:
//!
//! | task | type |
//! |---|---|
//! | produce single records | [`BufferedProducer`]: automatic batching, one [`Receipt`] per record |
//! | produce prepared batches | [`Producer`]: pipelined requests, exact delivery counts |
//! | poll for records | [`Consumer`]: from a cursor, or in a consumer group |
//! | receive pushed records | [`Subscription`]: automatic flow control, commits and heartbeats |
//! | manage topics, ranges, groups, users and the cluster | [`Client`] |
//!
//! `examples/` has a runnable program for each. Records, cursors and group names are bytes; topic and user
//! names are strings.
//!
//! [`Error::effect`] reports whether a failed request may have been applied. After [`Effect::None`], a retry
//! cannot create duplicates.
//!
//! The `tcp` feature provides [`Client`] and the types above, and the `tls` feature provides [`Tls`]. Both
//! are on by default. [`link`] and [`backoff`] are deterministic and do no I/O, so the simulator can drive
//! them.

#![warn(missing_docs)]

pub mod backoff;
pub mod batch;
pub mod batch_codec;
mod error;
pub mod link;
#[cfg(feature = "tcp")]
mod partitioner;
#[cfg(feature = "tcp")]
mod sequencer;
#[cfg(feature = "tcp")]
mod tcp;

pub use batch::Batch;
pub use error::{ClusterMismatch, Error};
#[cfg(feature = "tcp")]
pub use tcp::{
    BufferOptions, BufferedProducer, Client, Consumer, ConsumerBuilder, Credentials, GroupReset, Options,
    Producer, Progress, Push, Receipt, ResetTarget, RetryState, Subscription, SubscriptionBuilder,
    TokenSource, Transport,
};
#[cfg(feature = "tls")]
pub use tcp::{Tls, TlsConfigError, TlsFiles};
pub use types::Compression;
pub use types::record::{Header, Record};
pub use types::{ControlPlaneId as ClusterId, NodeId, VnodeId};
pub use wire::request::{Depth, Fetch, NodeChange, Produce, ProduceBatch, ProduceIdempotent, Subject};
pub use wire::response::{
    BatchPage, ClusterNode, ClusterStatus, Explanation, Flag, FlagEnabled, Flags, FormatFlag, Grant,
    GroupInfo, GroupLag, GroupNames, Hello, MemberInfo, NodeBuild, NodeChanged, NodeHealth, NodeState, Page,
    RaftGroupStatus, RaftMemberInfo, RaftMemberState, RangeInfo, RangeLag, RangeState, Rebalancing,
    ReplicaHealth, ReplicaInfo, Resharding, RingPage, RingStep, SegmentInfo, SegmentPage, TopicInfo,
    TopicState, TopicSummaries, TopicSummary, UpgradeBlocker, UpgradeStatus, User, UserDetails,
    UserDetailsPage, UserPage, UserV2, Verdict, VnodeInfo, VnodeMove,
};
pub use wire::{Effect, Payload, Reason, Request, Response, Retry, Str, features};
