//! The client against a scripted broker (`fake`).

#![cfg(feature = "tcp")]
#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm)]

extern crate malachi_client as client;

mod admin;
mod cluster;
mod consumer;
mod fake;
mod once;
mod outbox;
mod routes;
mod subscription;
mod tcp;
