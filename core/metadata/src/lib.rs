//! The replicated metadata, as deterministic state machines.
//!
//! Each state machine defines `apply(state, entry) -> reply`. It knows nothing about replication, leadership
//! or time. Any input that depends on a choice, a clock or configuration is carried in the command.

pub mod cluster;
#[cfg(test)]
mod golden;
pub mod machine;
pub mod ring_change;
mod sections;
pub mod vnode;
