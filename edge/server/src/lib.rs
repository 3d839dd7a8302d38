//! The broker server: sockets, disks, timers and threads around one sans-I/O node.
//!
//! [`run()`] is the entry point. It loads the configuration, runs the startup checks, opens the data
//! directories, recovers, serves clients and shuts down on a signal. The crates in `core/` make every
//! decision; this crate performs the I/O.
//!
//! ```text
//! tcp (tasks) ──▶ driver (core thread: node.step) ──▶ disk (storage threads)
//!      ◀── replies ──┘        ◀── completions ────────────┘
//! ```

mod audit;
mod boot;
mod budget;
mod checkup;
mod clock;
mod cluster;
pub mod config;
mod core_client;
pub mod disk;
mod driver;
mod fd_limit;
mod http;
mod identity;
mod inbox;
mod log_events;
mod log_limit;
mod metrics;
pub mod offline;
mod panics;
pub mod peer;
mod readiness;
pub mod recovery;
mod run;
mod stderr;
mod tcp;
mod telemetry;
mod tls;
mod traces;

pub use broker::Build;
pub use http::EmbeddedFiles;
pub use run::{Options, run};
pub use tls::survive_sighup;
