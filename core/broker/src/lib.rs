//! A broker node as a deterministic state machine.
//!
//! [`Node::step`] takes an [`Event`] and appends [`Action`]s. A driver (the server or the simulator) performs
//! the actions and feeds their results back as new events. This crate does no I/O, reads no clock and uses
//! only seeded randomness.
//!
//! Each module below imports only from those listed after it. Results and events travel back up through a
//! queue in `runtime`, which `node` drains.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `node` | The step function, which only dispatches. |
//! | `admin` | One handler per admin operation, and `explain`. |
//! | `tier` | Uploads, eviction, backup rounds and the sweep. |
//! | `kafka_groups` | The coordinator of Kafka groups. |
//! | `transactions` | The coordinator of Kafka transactions. |
//! | [`control`] | Cluster bootstrap, Raft group membership, the ring and upgrades. |
//! | `maintenance` | Failover, repair, retention, scrubbing and automatic split/merge. |
//! | `groups` | Consumer groups: membership, assignment, push streams, commits and lag. |
//! | `health` | Detects sick nodes and volumes. |
//! | `native` | The native protocol: names, permissions, cursors and replies of produce and fetch. |
//! | `kafka` | The same for the Kafka protocol: partitions and their offsets. |
//! | `read` | Fetch, long polls, high watermarks and seek. |
//! | `write` | Append: admission, forwarding, offset assignment, replication and sealing. |
//! | `auth` | Logins and permission checks. |
//! | `deferred` | Holds requests until a read barrier has passed. |
//! | `context` | Bundles the next three into one argument. |
//! | `replica` | The segment store, and one interface to local and remote replicas. |
//! | [`metadata`](mod@crate::metadata) | The read-only catalog, Raft groups, proposals and read barriers. |
//! | `runtime` | Timers, RPCs, scans, the event queue and peer liveness. |
//! | [`api`] | Events, actions, configuration and statistics. Start here. |
//! | [`budget`] | Fair shares of memory, and byte-rate quotas. |
//! | [`cluster_clock`] | The time that a majority of nodes supports, which the server passes to the node. |
//! | [`payload`] | Record encodings: partitioning, slicing and filtering. |
//! | [`probe`] | Counts how often the simulator reaches a rare branch. |

// Each test has its own thread, and a thread-local location. Clippy honours this only at the crate root.
#![cfg_attr(test, allow(clippy::disallowed_macros))]

mod admin;
pub mod api;
mod auth;
pub mod budget;
pub mod cluster_clock;
mod context;
pub mod control;
mod deferred;
mod groups;
mod health;
mod kafka;
mod kafka_groups;
mod maintenance;
pub mod metadata;
mod native;
mod node;
pub mod payload;
pub mod probe;
mod read;
mod replica;
mod runtime;
mod skips;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod tier;
mod transactions;
mod write;

pub use ::metadata::cluster::{Constraints, LockoutRules, Policy, Setting};
pub use ::metadata::machine::Version as MachineVersion;
pub use ::metadata::vnode::Life;
pub use ::placement::place::Policy as PlacementPolicy;
pub use admin::RangeOutline;
pub use api::action::{Action, Actions, LogEvent, RegistrationConflict, SealCause, StopReason};
pub use api::build::Build;
pub use api::cluster_settings::OverriddenSetting;
pub use api::config::{
    BootstrapMode, Config, MinDomains, NodeIdentity, OrphanPolicy, Placement, Rebalance, SeedUser, Timing,
};
pub use api::dispatch::Dispatch;
pub use api::event::{CallId, ConnectionId, Event, PeerEvent, RequestId, RpcId, Volume, VolumeSpace};
pub use api::health_log::HealthLogEvent;
pub use api::policy::{EffectiveSetting, ListedPolicy, SettingSource, TopicPolicy};
pub use api::reply::{Credentials, Fetched, RecordSlice, Reply};
pub use api::request::{
    Fetch, FetchFormat, Login, Membership, NewPassword, Produce, Request, Scan, Subscribe,
};
pub use api::session::{LockedUser, Operation, Permissions, Role, Session, UserInfo};
pub use api::stats::{
    ClusterGauges, DedupStats, DomainViolations, Gauges, QuorumStats, StateHash, StorageFailures, TopicStats,
};
pub use api::task::{Task, TaskOutput};
pub use api::tier::{TierConfig, TierGauges, TierLog, TierStats};
pub use api::trace::{Requester, TraceEvent};
pub use control::{JoinCheck, Registration};
pub use groups::lag::{GroupLags, LaggingGroup};
pub use node::Node;
#[cfg(any(test, feature = "test-hooks"))]
pub use node::test_hooks;
