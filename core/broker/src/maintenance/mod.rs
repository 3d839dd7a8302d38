//! Background tasks: failover and repair, retention, orphan collection, scrubbing and automatic split/merge.
//!
//! Each task derives its work from the metadata, so none needs state of its own after a restart.

pub(crate) mod auto_split;
mod byte_budgets;
pub(crate) mod orphan_gc;
mod policy_purge;
pub mod repair;
pub(crate) mod retention;
pub(crate) mod scrub;
