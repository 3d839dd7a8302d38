//! The interface between a node and its driver: events in, actions out, configuration and statistics.

pub mod action;
pub mod build;
pub mod config;
pub mod event;
pub mod maintenance_config;
mod names;
pub mod stats;
pub mod trace;
