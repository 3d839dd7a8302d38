//! On-disk formats: headers, checksums and versions. There is one module per format.

pub mod batch;
mod correction;
mod crc_shift;
pub mod index;
pub mod journal;
pub mod meta;
pub mod portable;
pub mod raft_log;
pub mod raft_snapshot;
pub mod state_log;
pub mod window;
