//! The program as a process: against real brokers (`process`) and a scripted one (`shell`). One test program, so that what
//! they share is built once.

#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm)]

#[cfg(feature = "server")]
mod broker;
#[cfg(feature = "server")]
mod cluster;
mod commands;
#[cfg(feature = "server")]
mod connections;
#[cfg(feature = "server")]
mod damage;
#[cfg(feature = "server")]
mod drill;
#[cfg(feature = "server")]
mod drills;
#[cfg(feature = "server")]
mod explain;
#[cfg(feature = "server")]
mod garbage;
#[cfg(feature = "server")]
mod hosts;
mod loadtest;
mod manage;
mod nodes;
#[cfg(feature = "server")]
mod once;
#[cfg(feature = "server")]
mod operator;
mod packed;
#[cfg(feature = "server")]
mod policies;
#[cfg(feature = "server")]
mod process;
#[cfg(feature = "server")]
mod processes;
#[cfg(feature = "server")]
mod restart;
#[cfg(feature = "server")]
mod routes;
mod shell;
#[cfg(feature = "server")]
mod strangers;
#[cfg(feature = "server")]
mod streaming;
mod streams;
#[cfg(feature = "server")]
mod users;
#[cfg(feature = "server")]
mod volumes;
