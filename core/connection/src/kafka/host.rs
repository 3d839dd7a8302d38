//! What a Kafka connection shares with the others of its process: budgets, quotas, metrics and the audit log.

use std::sync::Arc;
use std::time::Duration;

use interface::budget::{Account, Charge};
use interface::{Reply, Request};
use kafka::{ApiKey, ErrorCode};
use types::TopicName;

/// The counterpart of [`crate::Host`]. No method may block. The defaults limit nothing and record nothing.
pub trait Host {
    /// Describes a change for the audit log, until its outcome is known.
    type Change;

    /// Hands over the memory that was reserved for the frame that is now complete.
    fn finish_frame(&mut self) -> Charge {
        Charge::default()
    }

    /// Whether a request that occupies `bytes` may start, in which case `memory` pays for it. After `false`,
    /// each step asks again. `is_alone` says that the connection has nothing in flight.
    fn may_start(&mut self, _bytes: usize, _memory: &mut Charge, _is_alone: bool) -> bool {
        true
    }

    /// Pays for large responses, other than the records of a Fetch. Requests must not use the same pool,
    /// because they hold their memory while they wait for this.
    fn response_memory(&self) -> Option<Account> {
        None
    }

    /// Counts a Produce against the user's request rate, or returns how long to wait before asking again.
    fn admit_produce(&mut self, _user: &Arc<str>) -> Result<(), Duration> {
        Ok(())
    }

    /// Whether the upgrade that brings share groups is finalized. ApiVersions precedes the login, and so cannot ask
    /// the node.
    fn has_share_groups(&self) -> bool {
        true
    }

    /// The quotas of this client id apply from now on.
    fn set_client_id(&mut self, _: &Arc<str>) {}

    /// An ApiVersions request has introduced the client. Before version 3, its software is empty.
    fn on_greeting(&mut self, _client_id: &[u8], _software: &str, _version: &str) {}

    /// A quota holds the connection's next request for this long.
    fn on_throttled(&mut self, _pause: Duration) {}

    /// Counts the time spent on the connection since the last call, and returns how long the client must now pause.
    fn charge_time(&mut self) -> Duration {
        Duration::ZERO
    }

    /// Whether the produce quota counts records as they are after decompression. Kafka's own does not.
    fn counts_uncompressed(&self) -> bool {
        true
    }

    /// Counts `bytes` against the user's produce quota, and returns how long the user must now pause.
    fn charge_quota(&mut self, _bytes: usize) -> Duration {
        Duration::ZERO
    }

    /// Returns `None` if the request is not audited.
    fn describe_request(&self, _: &Request) -> Option<Self::Change> {
        None
    }

    fn audit(&mut self, _: &Self::Change, _user: &str, _: ApiKey, _: &Reply) {}

    /// The response to an administrative request denies all or part of it. `target` may be empty.
    fn audit_denial(&mut self, _user: &str, _: ApiKey, _target: &str) {}

    /// Also reports a Produce that wants no response. `errors` has each code of the response once.
    fn on_response(&mut self, _: ApiKey, _elapsed: Duration, _errors: &[ErrorCode]) {}

    /// A request of this size was denied, and its response has not been written yet.
    fn on_denied(&mut self, _bytes: usize) {}

    fn on_produced(&mut self, _: &TopicName, _records: u32, _bytes: u64) {}

    /// A partition that the client reads has lost keys to a new one. A Fetch does not tell whether its client
    /// belongs to a group, or looks for new partitions.
    fn on_split(&mut self, _: &TopicName, _partition: u32, _client_id: &[u8]) {}

    /// A heartbeat of a share group, or of the `consumer` group protocol, got an error that ends its consumer.
    fn on_member_refused(&mut self, _group: &[u8], _cause: &str) {}

    fn on_consumed(&mut self, _: &TopicName, _records: u32, _bytes: u64) {}
}

impl Host for crate::Unlimited {
    type Change = ();
}
