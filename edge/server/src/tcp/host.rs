//! Gives a connection's state machine the server's budgets, password rules, metrics and audit log.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use broker::budget::Charge;
use broker::{Fetched, NewPassword, Reply, Request};
use bytes::Bytes;
use connection::{Host, Produced};
use wire::ApiKey;

use super::Shared;
use super::recv_budget::RecvBudget;
use crate::audit::Change;
use crate::clock::Clock;
use crate::metrics::{ConnectionState, GaugeGuard};

pub(super) struct ServerHost<'a> {
    pub(super) shared: &'a Shared,
    pub(super) client: IpAddr,
    pub(super) clock: Clock,
    pub(super) budget: RecvBudget,
    /// Counts this connection in `malachi_connections`.
    pub(super) gauge: GaugeGuard,
}

impl Host for ServerHost<'_> {
    type Change = Box<Change>;

    fn finish_frame(&mut self) -> Charge {
        self.budget.finish_frame()
    }

    fn may_start(&mut self, request: &Request, bytes: usize, memory: &mut Charge, is_alone: bool) -> bool {
        self.budget.may_start(request, bytes, memory, is_alone)
    }

    fn cancel_start(&mut self) {
        self.budget.cancel_start();
    }

    fn may_refuse_produce(&mut self, bytes: usize) -> bool {
        self.budget.may_occupy(0, bytes, &mut Charge::default(), true)
    }

    fn is_rate_limited(&mut self, user: &Arc<str>, received_at: types::Instant) -> bool {
        let Some(limiter) = &self.shared.auth.produce_limiter else { return false };
        let acquired = limiter.acquire(user, self.clock.to_tokio(received_at));
        acquired.inspect_err(|_| self.shared.metrics.record_rate_limited("publish")).is_err()
    }

    fn allows_password(&self, username: &[u8], password: &[u8]) -> bool {
        self.shared.auth.passwords.allows(username, password)
    }

    fn importable_hash<'a>(&self, hash: &'a [u8]) -> Option<&'a str> {
        crate::identity::importable_hash(hash)
    }

    fn address(&self) -> Option<IpAddr> {
        Some(self.client)
    }

    fn other_brokers(&self) -> Vec<Bytes> {
        self.shared.readiness.other_brokers()
    }

    fn describe_request(&self, request: &Request) -> Option<Self::Change> {
        Change::from_request(request).or_else(|| Change::if_denied(request)).map(Box::new)
    }

    fn describe_password(&self, change: &NewPassword) -> Option<Self::Change> {
        Some(Box::new(Change::of_password(change)))
    }

    fn audit(&mut self, change: &Self::Change, user: &str, operation: ApiKey, reply: &Reply) {
        change.log_reply(user, self.client, operation.name(), reply);
    }

    fn on_hello(&mut self, client_id: &Arc<str>, software: &str) {
        self.budget.quotas.set_client_id(client_id);
        self.budget.activity.set_client_id(client_id);
        self.budget.activity.set_software(if software.is_empty() { client_id } else { software });
        tracing::debug!(client = crate::telemetry::to_bounded_string(client_id.as_bytes()), "hello");
    }

    fn on_request(&mut self, operation: ApiKey) {
        self.shared.metrics.record_request(operation);
    }

    fn on_reply(&mut self, operation: ApiKey, reply: &Reply, elapsed: Duration, produced: Option<&Produced>) {
        self.shared.metrics.record_reply(operation, reply, elapsed);
        // Counted here, because `on_request` misses what the connection itself refuses.
        self.budget.activity.on_request();
        self.budget.activity.on_reply(reply, produced);
        if let (Reply::Ok(payload), Some(produced)) = (reply, produced)
            && let Some(count) = payload.stored_count()
        {
            self.shared.metrics.record_produced(produced, count);
        }
    }

    fn on_denied(&mut self, bytes: usize) {
        self.budget.on_denied(bytes);
    }

    fn on_push(&mut self, fetched: &Fetched) {
        self.shared.metrics.record_consumed(fetched);
        self.budget.activity.on_fetched(fetched);
    }

    fn on_streaming(&mut self, is_streaming: bool) {
        let state = if is_streaming { ConnectionState::Streaming } else { ConnectionState::Serving };
        self.gauge = self.shared.metrics.track_connection(state);
    }
}
