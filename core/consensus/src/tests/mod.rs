//! Deterministic tests that drive hosts with an in-memory disk, network and clock.

#![allow(clippy::unwrap_used)]

mod damage;
#[allow(dead_code, reason = "the broker's tests use more of it")]
#[path = "../../../broker/src/tests/disk.rs"]
mod disk;
mod invalid_messages;
mod lifecycle;
mod members;
mod outcomes;
mod world;
