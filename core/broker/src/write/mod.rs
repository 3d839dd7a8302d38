//! The write path, from a produce request to its acknowledgement.
//!
//! 1. [`produce`] authorizes the request and applies admission control.
//! 2. [`partitioner`] splits its records by key into one sub-batch per range.
//! 3. [`forwarder`] sends a sub-batch to the range's primary if that is another node.
//! 4. [`range_writer`] assigns offsets and appends to the active segment; [`idempotence`] filters duplicates.
//! 5. [`replication`] sends the batch to the followers and commits it once a quorum has fsynced it.
//!
//! [`sealer`] seals a full or failed segment, and [`replica_placement`] chooses the nodes for the next one.

pub(crate) mod data_loss;
pub(crate) mod forwarder;
pub(crate) mod idempotence;
pub(crate) mod partitioner;
pub(crate) mod prepared_segment;
pub mod produce;
pub(crate) mod range_writer;
pub(crate) mod records;
pub(crate) mod replica_placement;
pub(crate) mod replication;
pub(crate) mod sealer;
pub(crate) mod time_rewind;
