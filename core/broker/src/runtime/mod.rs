//! Facilities that every part of the node uses: peer liveness, seeded randomness and store request tracking.

pub(crate) mod liveness;
pub(crate) mod rng;
pub(crate) mod store_waiter;
