//! Tests the client against a scripted broker (`fake`).

#![cfg(feature = "tcp")]
#![allow(clippy::unwrap_used)]

extern crate malachi_client as client;

mod admin;
mod buffered_producer;
mod cluster;
mod failover;
mod fake;
mod idempotence;
mod routes;
mod stream_consumer;
mod tcp;
