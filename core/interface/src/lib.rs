//! What a broker node shares with its drivers and its connections.
//!
//! This is a crate of its own so that connections compile beside the broker, and not again after each edit of it.
//! `api` imports from the other modules, of which only `payload` imports another, `arrival`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`api`] | Events, actions, configuration and statistics. Start here. |
//! | [`arrival`] | When a batch without a sequence number reached the node. |
//! | [`budget`] | Fair shares of memory, and byte-rate quotas. |
//! | [`cluster_clock`] | The time that a majority of nodes supports, which the server passes to the node. |
//! | [`payload`] | Record encodings: partitioning, slicing and filtering. |

pub mod api;
pub mod arrival;
pub mod budget;
pub mod cluster_clock;
pub mod payload;

pub use api::action::{Action, Actions, LogEvent, RegistrationConflict, SealCause, StopReason};
pub use api::build::Build;
pub use api::config::{BootstrapMode, Config, NodeIdentity, OrphanPolicy, Rebalance, SeedUser, Timing};
pub use api::dispatch::Dispatch;
pub use api::event::{CallId, ConnectionId, Event, PeerEvent, RequestId, RpcId, Volume, VolumeSpace};
pub use api::health_log::HealthLogEvent;
pub use api::policy::{ListedPolicy, TopicPolicy};
pub use api::reply::{Credentials, Fetched, RecordSlice, Reply};
pub use api::request::{
    Fetch, FetchFormat, Login, Membership, NewPassword, Produce, Request, Scan, Subscribe,
};
pub use api::session::{LockedUser, Operation, Permissions, Role, Session, UserInfo};
pub use api::settings::OverriddenSetting;
pub use api::stats::{
    AbandonedStats, ClusterGauges, DedupStats, DomainViolations, Gauges, QuorumStats, StateHash,
    StorageFailures, SwitchStats, TopicStats,
};
pub use api::task::{Priority, Task, TaskOutput};
pub use api::tier::{TierConfig, TierGauges, TierLog, TierStats};
pub use api::trace::{Requester, TraceEvent};
