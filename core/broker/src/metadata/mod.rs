//! This node's view of the replicated metadata, and the owners that keep it current.
//!
//! | Owner | Responsibility |
//! |---|---|
//! | `Catalog` | The applied state, and how much of it this node has. Read-only outside this module. |
//! | `RaftGroups` | The local Raft replicas, and what is known about each group's leader and quorum. |
//! | `LeaderCalls` | Requests to a Raft group's leader, for this module and those above it. |
//! | `Proposals` | This node's commands, until each has an outcome. |
//! | `Barriers` | Read barriers and quorum probes. |
//! | `PermissionExpiry` | How long open sessions may rely on the local users and grants. |
//! | `Follower` | Fetches from peers the state that no local Raft replica supplies. |
//! | `PeerService` | Answers the proposals, barriers and polls of other nodes. |
//! | `Bootstrap`, `StartupBarrier` | When the Raft groups may start, and when their state may be served. |
//!
//! A call to an owner only queues work. Once the caller's handler has returned, `Dispatcher` runs that work
//! and hands committed entries to `Applier`, which emits their events in log order.

pub(crate) mod admission;
mod apply;
pub(crate) mod assignments;
pub(crate) mod barriers;
mod bootstrap;
pub(crate) mod brokers;
mod catalog;
mod dispatcher;
mod error;
mod feed;
pub(crate) mod follower;
pub(crate) mod forced;
mod forwarding;
mod isolated_replica;
pub(crate) mod layouts;
pub(crate) mod leader_calls;
#[cfg(any(test, feature = "test-hooks"))]
mod leader_history;
pub(crate) mod nodes;
mod observer;
mod origin;
mod partial_view;
mod peer_service;
pub(crate) mod permission_expiry;
pub(crate) mod placement_rules;
pub(crate) mod positions;
mod proposals;
mod raft_groups;
pub mod recovery;
mod redirect;
pub(crate) mod redundancy;
pub(crate) mod retention_rules;
mod rpc_handlers;
pub mod salvage;
mod skipped_proposals;
mod snapshots;
mod startup_barrier;
mod state_machine;
mod stats;
pub(crate) mod summaries;
mod transaction_recovery;
pub(crate) mod transaction_row;
mod version_mismatch;
pub(crate) mod zone_loss;

use types::VnodeId;

pub(crate) use barriers::{Barriers, retriable_if_stale};
pub(crate) use bootstrap::Bootstrap;
pub(crate) use catalog::{Catalog, Coverage, absent_reason, cover_all, token_of};
pub(crate) use dispatcher::Dispatcher;
pub use error::MetadataError;
pub(crate) use error::cluster_error_reason;
#[cfg(any(test, feature = "test-hooks"))]
pub use leader_history::LeaderDecision;
#[cfg(any(test, feature = "test-hooks"))]
pub(crate) use origin::Origin;
pub(crate) use peer_service::PeerService;
pub(crate) use proposals::Proposals;
pub(crate) use raft_groups::{Env, RaftGroups};
pub(crate) use startup_barrier::StartupBarrier;
pub(crate) use stats::{cluster_gauges, is_lagging};

/// Id of the cluster Raft group, which holds cluster-wide metadata. No vnode uses this id.
pub const CLUSTER: VnodeId = VnodeId(u64::MAX - 2);
/// The vnode that a new ring starts with.
pub(crate) const FIRST_VNODE: VnodeId = VnodeId(0);

/// A Raft group's name for logs and error messages.
pub(crate) fn group_name(group: VnodeId) -> String {
    if group == CLUSTER { "the cluster Raft group".to_owned() } else { format!("vnode {group}") }
}
