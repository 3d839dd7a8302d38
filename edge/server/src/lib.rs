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

pub mod audit;
mod boot;
pub mod budget;
mod checkup;
pub mod clock;
mod cluster;
pub mod config;
pub mod core_client;
pub mod disk;
mod driver;
pub mod fd_limit;
pub mod http_ports;
pub mod identity;
mod inbox;
mod log_events;
mod log_limit;
pub mod metrics;
pub mod offline;
pub mod panics;
pub mod peer;
pub mod readiness;
pub mod recovery;
mod run;
mod stderr;
pub mod tcp;
pub mod telemetry;
mod tls;
mod traces;

pub use broker::Build;
pub use run::{Options, run};
pub use tls::survive_sighup;
