//! A sans-I/O Raft group member.
//!
//! This crate manages terms, votes, the commit index, membership and apply order. It takes an [`Event`] and
//! returns [`Action`]s, leaving command semantics, storage, transport and time to the caller. It wraps
//! raft-rs (see `engine`) without exposing its types.
//!
//! Callers must not assume a group size: a follower can refuse a proposal, an outcome can remain unknown, and
//! a read may have to wait for a quorum. A single-member group needs no ticks and has a leader as soon as its
//! first write is durable.
//!
//! Besides performing actions in order, the hosting node must follow these rules:
//! - On the first message for a replica id higher than any it has hosted ([`Message::to`],
//!   [`Config::replica`]), it becomes that replica and discards its previous one.
//! - It stores the highest id it has hosted outside the group's own storage, and never restarts that or a
//!   lower id from empty state. A replica that loses its storage is removed and rejoins under a new id.
//! - A removed replica keeps responding until a leader confirms that it can be dropped
//!   ([`Group::may_forget`]).
//! - A [`Persist`] with a snapshot is durable before any later one starts.

mod engine;
mod entry;
pub mod event;
pub mod group;
pub mod image;
pub mod members;
pub mod message;
#[cfg(test)]
mod tests;

pub use entry::command_of;
pub use event::{
    Action, Entry, EntryId, Event, HardState, Persist, PersistId, ProposalId, ReadId, Refusal, Role,
    SafetyViolation, Snapshot, SnapshotMark, SnapshotRequest,
};
pub use group::{Config, Error, Group, PeerView, Recovered};
pub use image::Image;
pub use members::{Change, InvalidChange, Member, MemberRole, Members, ReplicaId};
pub use message::{Body, Message};
