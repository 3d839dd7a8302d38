//! The interface between a node and its driver: events in, actions out, configuration and statistics.

pub mod action;
pub mod append;
pub mod build;
pub mod certificate;
pub mod config;
pub mod dispatch;
pub mod event;
pub mod health_log;
pub mod kafka;
pub mod maintenance_config;
pub mod needs;
pub mod overview;
pub mod policy;
pub mod repair_log;
pub mod reply;
pub mod request;
pub mod session;
pub mod settings;
pub mod share_log;
pub mod stats;
pub mod task;
pub mod tier;
pub mod trace;
