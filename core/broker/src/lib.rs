//! A broker node as a deterministic state machine.
//!
//! [`Node::step`] takes an [`Event`] and appends [`Action`]s. A driver (the server or the simulator) performs
//! the actions and feeds their results back as new events. This crate does no I/O, reads no clock and uses
//! only seeded randomness.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`api`] | Events, actions, configuration and statistics. Start here. |
//! | [`node`] | The step function, which dispatches events to the modules below. |
//! | [`mod@write`] | Produce: partitioning, offset assignment, replication and sealing. |
//! | [`read`] | Fetch, long polls, push streams and seek. |
//! | [`groups`] | Consumer groups: membership, assignment, commits and lag. |
//! | [`auth`] | Logins, users and ACLs. |
//! | [`budget`] | Fair shares of memory, and byte-rate quotas. |
//! | `admin` | Topic and policy operations, and `explain`. |
//! | [`maintenance`] | Failover, repair, retention, scrubbing and automatic split/merge. |
//! | [`control`] | Cluster bootstrap, Raft group membership, the ring and feature flags. |
//! | [`cluster_clock`] | The time that a majority of nodes supports, which the server passes to the node. |
//! | `replica` | One interface to local and remote segment replicas. |
//! | [`metadata`](mod@crate::metadata) | Proposals, read barriers and the local view of the metadata. |
//! | `runtime` | Peer liveness, randomness and store request tracking. |

mod admin;
pub mod api;
pub mod auth;
pub mod budget;
pub mod cluster_clock;
pub mod control;
pub mod groups;
pub mod maintenance;
pub mod metadata;
pub mod mutants;
pub mod node;
pub mod read;
mod replica;
mod runtime;
#[cfg(feature = "mutants")]
pub mod test_hooks;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
pub mod write;

pub use ::metadata::cluster::{Constraints, LockoutRules, Policy, Setting};
pub use ::metadata::machine::Version as MachineVersion;
pub use ::metadata::vnode::TopicState;
pub use ::placement::place::Policy as PlacementPolicy;
pub use admin::inspect::RangeOutline;
pub use api::action::{
    Action, Actions, Credentials, EffectiveSetting, Fetched, GroupInfo, ListedPolicy, LogEvent, MemberInfo,
    RangeInfo, RangeState, RecordSlice, RegistrationConflict, Reply, SealCause, SettingSource, StopReason,
    TopicPolicy, TopicSummary, UserInfo,
};
pub use api::build::Build;
pub use api::config::{
    BootstrapMode, Config, MinDomains, NodeIdentity, OrphanPolicy, Placement, Rebalance, SeedUser, Timing,
};
pub use api::event::{
    AclGrant, AdminRequest, CallId, ClusterRequest, Commit, ConnectionId, Event, Fetch, FetchFormat, Login,
    Membership, PeerEvent, PolicyRequest, Produce, Request, RequestId, RpcId, StreamAck, Subscribe,
    UserRequest, Volume, VolumeSpace,
};
pub use api::stats::{ClusterGauges, Gauges, QuorumStats, TopicStats};
pub use api::trace::TraceEvent;
pub use auth::{LockedUser, Operation, Permissions, Role, Session};
pub use groups::lag::{GroupLags, LaggingGroup};
pub use metadata::placement_rules::DomainViolations;
pub use node::Node;
pub use node::health::HealthLogEvent;
pub use node::join_check::JoinCheck;
pub use node::readiness::Registration;
pub use read::scan::{Layout, RangeLayout, Scan};
pub use replica::disk_health::StorageFailures;
pub use write::idempotence::DedupStats;
pub use write::produce::Requester;

/// Whether any core crate contains the deliberate bugs that test the simulator.
pub const HAS_MUTANTS: bool = cfg!(feature = "mutants")
    || consensus::HAS_MUTANTS
    || membership::HAS_MUTANTS
    || raft::HAS_MUTANTS
    || storage::HAS_MUTANTS;
