//! Deterministic tests that drive hosts with an in-memory disk, network and clock.

#![allow(clippy::unwrap_used)]

mod damage;
mod disk;
mod invalid_messages;
mod lifecycle;
mod members;
mod outcomes;
mod world;
