//! Tests of the membership state machine through its public interface.

mod duplicate_ids;
mod harness;
mod hostile;
mod liveness;
mod renewal;
