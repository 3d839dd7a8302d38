//! The native client protocol, on top of the log interface of `write` and `read`.
//!
//! Those two know only ranges and offsets. Topic names, permissions, cursors and replies belong here.

pub(crate) mod consume;
pub(crate) mod cursor_read;
pub(crate) mod fetch;
pub(crate) mod lookup;
pub(crate) mod next_records;
mod partition_ends;
pub(crate) mod positions;
pub(crate) mod produce;
pub(crate) mod routes;
pub(crate) mod scan;
mod seek;
pub(crate) mod skipped_records;
