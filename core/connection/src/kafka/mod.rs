//! The broker's side of a Kafka client's connection, as a state machine without I/O.
//!
//! ```text
//! bytes ─▶ machine ─▶ dispatch ─▶ handler ─▶ node requests, in the node's own types
//! bytes ◀─ machine ◀─ response ◀─ handler ◀─ replies
//! ```
//!
//! `machine` has framing, SASL, order and timeouts. Each family of requests has a module of handlers, which only
//! translate: records, offsets and permissions are the node's business. To write one, start at `call`.

mod admin;
mod api_versions;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod authorization_tests;
mod call;
mod consumer_groups;
mod credentials;
mod dispatch;
mod fetch;
mod groups;
mod host;
mod machine;
mod mailbox;
mod offsets;
mod produce;
mod redirects;
mod repeats;
pub mod scram;
mod share_fetch;
mod share_groups;
#[cfg(test)]
mod testing;
mod topic_ids;
mod transactions;
mod zones;

use call::Call;
pub use host::Host;
pub use machine::{
    Close, Connection, Credential, Login, Mechanisms, NODE_REQUESTS_MAX, Settings, Step, Verdict,
};
pub use mailbox::{ComputeJob, JobResult};
