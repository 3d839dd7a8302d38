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
//! | `diagnosis` | `explain`, the overview, lag and the list of clients. |
//! | `admin` | One handler per admin operation, and the census. |
//! | `balancer` | Measures load, and moves ranges to even it out. |
//! | `tier` | Uploads, eviction, backup rounds and the sweep. |
//! | `kafka_groups` | The coordinator of Kafka groups. |
//! | `transactions` | The coordinator of Kafka transactions. |
//! | [`control`] | Cluster bootstrap, Raft group membership, the ring and upgrades. |
//! | `maintenance` | Failover, repair, retention, scrubbing and automatic split/merge. |
//! | `groups` | Consumer groups: membership, assignment, push streams, commits and lag. |
//! | `share_groups` | Kafka's share groups: record locks, share sessions and dead letters. |
//! | `health` | Detects sick nodes and volumes. |
//! | `needs` | Checks what a request declares: its permissions, its topic and that topic's vnode. |
//! | `observations` | What the driver reports only so that operators can see it. |
//! | `native` | The native protocol: names, cursors and replies of produce and fetch. |
//! | `kafka` | The same for the Kafka protocol: partitions and their offsets. |
//! | `read` | Fetch, long polls, high watermarks and seek. |
//! | `write` | Append: admission, forwarding, offset assignment, replication and sealing. |
//! | `auth` | Logins and permission checks. |
//! | `jobs` | Runs the async functions of `tier` and `admin`, and their requests to other nodes. |
//! | `deferred` | Holds requests until a read barrier has passed. |
//! | `context` | Bundles the next three into one argument. |
//! | `replica` | The segment store, and one interface to local and remote replicas. |
//! | [`metadata`](mod@crate::metadata) | The read-only catalog, Raft groups, proposals and read barriers. |
//! | `runtime` | Timers, RPCs, scans, the event queue and peer liveness. |
//! | [`probe`] | Counts how often the simulator reaches a rare branch. |
//!
//! Below them all is the crate [`interface`], which this one re-exports. Start at its module [`api`].

// Each test has its own thread, and a thread-local location. Clippy honours this only at the crate root.
#![cfg_attr(test, allow(clippy::disallowed_macros))]

mod admin;
mod auth;
mod balancer;
mod context;
pub mod control;
mod deferred;
mod diagnosis;
mod groups;
mod health;
mod jobs;
mod kafka;
mod kafka_groups;
mod maintenance;
pub mod metadata;
mod native;
mod needs;
mod node;
mod observations;
pub mod probe;
mod read;
mod replica;
mod runtime;
mod share_groups;
mod skips;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod tier;
mod transactions;
mod write;

pub use ::metadata::cluster::{LockoutRules, Policy};
pub use ::metadata::machine::Version as MachineVersion;
pub use ::metadata::vnode::Life;
pub use admin::RangeOutline;
pub use control::{JoinCheck, Registration};
pub use groups::lag::{GroupLags, LaggingGroup};
pub use interface::*;
pub use maintenance::HeldSplit;
pub use node::Node;
#[cfg(any(test, feature = "test-hooks"))]
pub use node::test_hooks;
