//! Benchmarks the storage engine against raw system calls on the same machine.
//!
//! Each case does the same work with plain system calls (*raw*) and through [`storage::store::Store`] on the
//! server's disk layer (*ours*). The two alternate, so background load affects both. A reopened store then
//! reads back everything that was acknowledged, and any difference fails the run.
//!
//! Any tuning goes through [`storage::store::Config`] and appears in the row's name.
//!
//! - No result is reported for data that was not read back.
//! - Payloads come from a seeded generator and are incompressible.
//! - Payload checksums, which a server computes on its connection tasks, are computed before the clock
//!   starts.

mod cases;
mod check;
mod engine;
pub mod longest_step;
mod payload;
mod replica;
mod report;
pub mod step;

pub use cases::{Case, Plan, run};
pub use report::{Goal, Report, Row};
