//! Load generation and reporting, shared by the benchmarks and `malachi loadtest`.
//!
//! A load writes values that carry a [`Tag`], on the schedule of a [`pacer`], and records [`Latencies`]. A
//! [`Verifier`] then compares what is read back with the [`Ledger`] of acknowledgements. Each figure is a
//! [`Stat`] of several rounds, measured next to a [`baseline`] and shown in a [`Table`] or a [`chart`].
//!
//! This crate knows no broker's protocol.

pub mod baseline;
pub mod chart;
mod latency;
mod machine;
pub mod pacer;
mod payload;
mod process;
mod rounds;
pub mod s3;
mod table;
mod verify;

pub use latency::{Latencies, Recorder, Summary, ms};
pub use machine::{Machine, device_written_bytes, free_ports};
pub use payload::{Tag, random_bytes};
pub use process::Process;
pub use rounds::{Ratios, Stat, shuffled};
pub use table::{Table, number};
pub use verify::{Ledger, Verification, Verifier};
