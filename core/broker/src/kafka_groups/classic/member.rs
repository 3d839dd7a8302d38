//! A member of a classic group.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use types::{Codec, Instant, TopicName};

use crate::api::event::RequestId;
use crate::api::kafka::groups::{Client, GroupError, GroupReply};
use crate::kafka_groups::machine::Step;

#[derive(Debug)]
pub(super) struct Member {
    pub(super) row: Row,
    /// Its JoinGroup while the group prepares a rebalance, or its SyncGroup while the group completes one.
    pub(super) parked: Option<RequestId>,
    /// `None` while it waits for a reply, because its connection carries no heartbeat meanwhile.
    pub(super) expires_at: Option<Instant>,
    /// It is in no generation yet. It may not know its id, so the next coordinator must not wait for it.
    pub(super) is_new: bool,
    /// It has not asked for its assignment in this generation.
    pub(super) owes_sync: bool,
}

/// What is stored of a member.
#[derive(Clone, Debug, Codec)]
pub(in crate::kafka_groups) struct Row {
    pub(crate) user: Arc<str>,
    pub(crate) instance: Option<Arc<str>>,
    pub(crate) client: Client,
    pub(crate) session_timeout_ms: u32,
    pub(crate) rebalance_timeout_ms: u32,
    pub(crate) protocols: Vec<(Arc<str>, Bytes)>,
    pub(crate) topics: Vec<TopicName>,
    pub(crate) assignment: Bytes,
}

impl Row {
    pub(super) fn session_end(&self, now: Instant) -> Instant {
        now.plus(Duration::from_millis(self.session_timeout_ms.into()))
    }

    pub(super) fn metadata(&self, protocol: &str) -> Option<Bytes> {
        self.protocols.iter().find(|(name, _)| **name == *protocol).map(|(_, metadata)| metadata.clone())
    }

    /// Names the member in the log.
    pub(super) fn subject(&self, id: &str) -> String {
        format!("{id} at {}", self.client.host)
    }
}

impl Member {
    pub(super) fn new(row: Row) -> Self {
        Self { row, parked: None, expires_at: None, is_new: true, owes_sync: false }
    }

    pub(super) fn renew(&mut self, step: &mut Step<'_>) {
        if self.parked.is_none() {
            let end = self.row.session_end(step.now);
            step.wake_at(*self.expires_at.insert(end));
        }
    }

    /// A client that has reconnected repeats its request, which replaces the earlier one.
    pub(super) fn park(&mut self, step: &mut Step<'_>, request: RequestId) {
        self.fail(step, GroupError::RebalanceInProgress);
        (self.parked, self.expires_at) = (Some(request), None);
    }

    /// Fails its parked request, if it has one.
    pub(super) fn fail(&mut self, step: &mut Step<'_>, error: GroupError) {
        if let Some(request) = self.parked.take() {
            step.reply(request, GroupReply::Failed(error));
            self.renew(step);
        }
    }
}
