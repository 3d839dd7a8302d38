//! SWIM-based membership and failure detection, as a sans-I/O state machine.
//!
//! The crate takes an [`Event`] and returns [`Action`]s; it opens no socket and reads no clock. It owns the
//! member table, the packet format and [`incarnation`] numbers. Gossip is the slow path of failure detection:
//! a node that is sending to a failed peer notices sooner.
//!
//! The engine is `foca` 2, which is private to this crate. It provides shuffled round-robin probes (including
//! suspects, so the time to a probe is bounded), indirect probes, suspicion with refutation, and piggybacked
//! updates. This crate adds:
//!
//! - **Identity.** A node is identified by its id. A higher incarnation replaces a lower one immediately, at
//!   any address. An equal or lower one at another address is refused, and both sides are notified
//!   ([`Action::Duplicate`], [`Action::Superseded`]).
//! - **Direct confirmation.** Every suspect gets a local deadline, even if a peer suspected it. Until then
//!   it is repeatedly contacted and told that it is suspected. This keeps false positives rare on a lossy
//!   network.
//! - **Pause tolerance.** Time during which this process did not run is not counted, so a paused node does
//!   not declare its peers dead.
//! - **Rejoining.** A node wrongly declared dead returns with a higher incarnation and discards the deaths it
//!   recorded while it was isolated.
//! - **Partition recovery.** Seeds are only addresses, and become members when they reply. Dead members and
//!   seeds with no live member are contacted periodically, so the two sides of a partition merge again.
//! - **Authentication.** Packets carry a MAC and a sequence number. Forged and replayed packets are ignored.
//! - **Digests.** A small [`Digest`] of each member is piggybacked. The full data is exchanged elsewhere.
//!
//! Invariants:
//! - A member's known incarnation never decreases (C-9), and a node never exceeds its persisted ceiling.
//! - Placement may avoid a suspect, but only [`Status::Down`] justifies an irreversible action.
//! - Memory is proportional to the member count, which is bounded for any input.
//! - Wakeups carry no data, so a stale timer is harmless.

pub mod address;
pub mod config;
pub mod digest;
mod engine;
pub mod event;
pub mod incarnation;
mod machine;
mod packet;
#[cfg(test)]
mod tests;

pub use address::Address;
pub use config::{Config, Key, Tuning};
pub use digest::Digest;
pub use event::{Action, Event, MemberView, Status};
pub use machine::{Counters, Membership, TableSizes};
