//! Both HTTP ports, on real broker processes.

mod access;
pub(crate) mod client;
mod cluster;
mod compaction;
mod console;
mod dashboard;
mod lists;
mod metrics;
mod offsets;
mod prometheus;
mod record_ids;
pub(crate) mod records;
mod schemas;
mod skip;
mod tier;
mod topics;
mod traces;
mod undelete;
