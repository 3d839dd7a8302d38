//! Control plane algorithms: replica placement, ring resharding and the cluster lease.
//!
//! Everything here is deterministic and free of side effects. The same inputs give the same result on every
//! node, in whatever order they were learned. The broker supplies the metadata and carries out the decisions.

pub mod balance;
pub mod disk_balance;
pub mod domains;
pub mod leaders;
pub mod lease;
pub mod load;
pub mod place;
pub mod plan;
pub mod rank;
pub mod rebalance;
pub mod repair;
pub mod reshard;
pub mod rules;
pub mod vnodes;
pub mod voters;
