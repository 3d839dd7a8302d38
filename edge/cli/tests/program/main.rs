//! End-to-end tests of the `malachi` binary, against real brokers (`process`) and a scripted one (`shell`).
//! They form one test binary, so that the shared helpers compile once.

#![allow(clippy::unwrap_used)]

// The client's examples use its published name.
#[cfg(feature = "server")]
extern crate client as malachi_client;

#[cfg(feature = "server")]
mod abandoned_writes;
#[cfg(feature = "server")]
mod addresses;
mod admin;
mod admin_order;
#[cfg(feature = "server")]
mod assignments;
#[cfg(feature = "server")]
mod backup;
#[cfg(feature = "server")]
mod broker;
#[cfg(feature = "server")]
mod client_examples;
#[cfg(feature = "server")]
mod clocks;
#[cfg(feature = "server")]
mod cluster;
#[cfg(feature = "server")]
mod cluster_wait;
mod commands;
mod compression;
#[cfg(feature = "server")]
mod connections;
#[cfg(feature = "server")]
mod consent;
#[cfg(feature = "server")]
mod consumer_groups;
#[cfg(feature = "server")]
mod corruption;
#[cfg(feature = "server")]
mod dead_vnode;
#[cfg(feature = "server")]
mod debug_bundle;
#[cfg(feature = "server")]
mod disk_faults;
#[cfg(feature = "server")]
mod doctor;
#[cfg(feature = "server")]
mod drill;
#[cfg(feature = "server")]
mod drills;
#[cfg(feature = "server")]
mod erasure;
mod errors;
#[cfg(feature = "server")]
mod everyday;
#[cfg(feature = "server")]
mod expiry_order;
#[cfg(feature = "server")]
mod explain;
#[cfg(feature = "server")]
mod fetch_sessions;
#[cfg(feature = "server")]
mod first_guesses;
#[cfg(feature = "server")]
mod from_kafka;
#[cfg(feature = "server")]
mod fuzz;
#[cfg(feature = "server")]
mod guides;
#[cfg(feature = "server")]
mod http;
#[cfg(feature = "server")]
mod idempotence;
#[cfg(feature = "server")]
mod import;
mod import_completeness;
#[cfg(feature = "server")]
mod kafka_clients;
#[cfg(feature = "server")]
mod kafka_offsets;
#[cfg(feature = "server")]
mod kafka_producers;
#[cfg(feature = "server")]
mod kafka_words;
#[cfg(feature = "server")]
mod large_records;
#[cfg(feature = "server")]
mod late_ends;
mod live_settings;
mod loadtest;
#[cfg(feature = "server")]
mod local_cluster;
#[cfg(feature = "server")]
mod lost_records;
#[cfg(feature = "server")]
mod lost_zone;
#[cfg(feature = "server")]
mod mirror;
#[cfg(feature = "server")]
mod name_reuse;
mod nodes;
#[cfg(feature = "server")]
mod offline;
#[cfg(feature = "server")]
mod older_requests;
#[cfg(feature = "server")]
mod operator;
#[cfg(feature = "server")]
mod partitions;
#[cfg(feature = "server")]
mod peer_auth;
#[cfg(feature = "server")]
mod planned_stop;
#[cfg(feature = "server")]
mod policies;
#[cfg(feature = "server")]
mod previews;
#[cfg(feature = "server")]
mod process;
#[cfg(feature = "server")]
mod processes;
#[cfg(feature = "server")]
mod readiness;
#[cfg(feature = "server")]
mod records;
#[cfg(feature = "server")]
mod redundancy;
#[cfg(feature = "server")]
mod replay;
#[cfg(feature = "server")]
mod restart;
#[cfg(feature = "server")]
mod routes;
#[cfg(feature = "server")]
mod saved_files;
#[cfg(feature = "server")]
mod scale_down;
mod scattered_damage;
mod security;
mod shell;
#[cfg(feature = "server")]
mod slow_disk;
#[cfg(feature = "server")]
mod state_log;
#[cfg(feature = "server")]
mod stderr;
mod streaming;
mod subscribe;
#[cfg(feature = "server")]
mod upgrade;
#[cfg(feature = "server")]
mod users;
#[cfg(feature = "server")]
mod volumes;
#[cfg(feature = "server")]
mod wrong_ports;
#[cfg(feature = "server")]
mod zones;
