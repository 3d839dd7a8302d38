//! Checks requests and replies at the node, where they are totally ordered.

use broker::{Fetched, Operation, Reply, RequestId};
use wire::Reason;

use super::model::CallId;
use super::workload::seal_delete::TopicOp;
use super::workload::{
    Op, ack, commit, create_topic, describe, fetch, groups, list_topics, produce, seal_delete, seek,
    split_merge, subscribe,
};
use super::world::World;
use crate::invariants::{Violation, ensure};

impl World {
    /// Records the model state when a call reaches the node, which determines its legal replies.
    pub(super) fn on_request(&mut self, id: CallId, request: RequestId) {
        let call = &mut self.calls[id];
        call.topic = call.name.and_then(|name| self.model.names[name].current);
        match &call.op {
            Op::Create { .. } => create_topic::on_request(self, id),
            Op::Produce(_) => produce::on_request(self, id),
            Op::Fetch(_) => fetch::on_request(self, id),
            Op::Commit(_) => commit::on_request(self, id),
            Op::Leave(_) => groups::on_leave_request(self, id),
            Op::Subscribe(_) => subscribe::on_request(self, id, request),
            Op::Ack(_) => ack::on_request(self, id, request),
            Op::Seek(_) => seek::on_request(self, id),
            Op::SealOrDelete(_)
            | Op::Change(_)
            | Op::List(_)
            | Op::Describe(_)
            | Op::Groups(_)
            | Op::Group(_)
            | Op::Raw
            | Op::Garbage => {}
        }
    }

    /// Checks a reply and forwards it to the client.
    pub(super) fn on_reply(&mut self, id: RequestId, reply: Reply) -> Result<(), Violation> {
        if let Some(check) = self.permission_checks.remove(&id) {
            return self.on_permission_checked(id, &check, reply);
        }
        if self.dropped.remove(&id) {
            return Ok(());
        }
        let call = self.in_flight.remove(&id);
        ensure(call.is_some(), "INV-5", || format!("{id:?} got a reply but was not pending"))?;
        let Some(call) = call else { return Ok(()) };
        self.clock.log(|| format!("   {} -> {}", self.calls[call], summarize(&reply)));
        self.summary.replies += 1;
        self.clock.mix_trace(digest(&reply));
        self.check_reply(call, id, &reply)?;
        self.send_reply(id, call, reply);
        Ok(())
    }

    /// After a crash, marks in-flight topic and range changes as possibly committed.
    pub(super) fn mark_in_flight_unknown(&mut self) {
        for call in self.in_flight.values() {
            let call = &self.calls[*call];
            let Some(topic) = call.topic.map(|topic| &mut self.model.topics[topic]) else { continue };
            match call.op {
                Op::Change(change) => topic.ranges.mark_unknown(change),
                Op::SealOrDelete(TopicOp::Seal) => topic.maybe_sealed = true,
                Op::SealOrDelete(TopicOp::Delete) => topic.maybe_deleted = true,
                _ => {}
            }
        }
    }

    fn check_reply(&mut self, id: CallId, request: RequestId, reply: &Reply) -> Result<(), Violation> {
        let call = &self.calls[id];
        if let Some(is_authorized) = self.is_authorized(id) {
            let denied = *reply == Reply::Failed(Reason::PermissionDenied);
            ensure(denied != is_authorized, "AUTH", || format!("{call} -> {}", summarize(reply)))?;
            if denied {
                return Ok(());
            }
        }
        match &call.op {
            Op::Create { .. } => create_topic::check_reply(self, id, reply),
            Op::SealOrDelete(_) => seal_delete::check_reply(self, id, reply),
            Op::Change(_) => split_merge::check_reply(self, id, reply),
            Op::Produce(_) => produce::check_reply(self, id, reply),
            Op::Fetch(_) => fetch::check_reply(self, id, reply),
            Op::Commit(_) => commit::check_reply(self, id, reply),
            Op::Leave(_) => self.expect_reply(id, reply, *reply == Reply::DONE),
            Op::Subscribe(_) => subscribe::check_reply(self, id, request, reply),
            Op::Ack(_) => ack::check_reply(self, id, reply),
            Op::Seek(_) => seek::check_reply(self, id, reply),
            Op::List(_) => list_topics::check_reply(self, id, reply),
            Op::Describe(_) => describe::check_reply(self, id, reply),
            Op::Groups(_) => groups::check_list_reply(self, id, reply),
            Op::Group(_) => groups::check_describe_reply(self, id, reply),
            Op::Raw => {
                let read = matches!(reply, Reply::Fetched(_));
                let refused = matches!(reply, Reply::Failed(reason) if self.is_expected_failure(*reason));
                self.expect_reply(id, reply, read || refused)
            }
            Op::Garbage => self.expect_reply(id, reply, false),
        }
    }

    /// Whether the client has permission for the call, or `None` if the call needs none.
    pub(super) fn is_authorized(&self, id: CallId) -> Option<bool> {
        let call = &self.calls[id];
        let client = &self.clients[call.client];
        match &call.op {
            Op::Create { .. } | Op::Produce(_) => Some(client.has_permission(Operation::Write)),
            Op::Fetch(_) | Op::Commit(_) | Op::Leave(_) | Op::Subscribe(_) | Op::Seek(_) | Op::Raw => {
                Some(client.has_permission(Operation::Read))
            }
            Op::SealOrDelete(_) | Op::Change(_) => Some(client.permissions.admin),
            Op::Describe(_) | Op::Groups(_) | Op::Group(_) => {
                Some(client.has_permission(Operation::Read) || client.has_permission(Operation::Write))
            }
            Op::Ack(_) | Op::List(_) | Op::Garbage => None,
        }
    }

    /// Reports an illegal reply unless `allowed` is true.
    pub(super) fn expect_reply(&self, id: CallId, reply: &Reply, allowed: bool) -> Result<(), Violation> {
        ensure(allowed, "REPLY", || format!("{} -> {}", self.calls[id], summarize(reply)))
    }

    /// Whether the call's topic did not exist or has since been deleted.
    pub(super) fn is_topic_missing(&self, id: CallId) -> bool {
        self.calls[id].topic.is_none_or(|topic| self.model.topics[topic].deleted)
    }

    /// Whether the call's topic existed when it started and has since been deleted. Such a call fails with
    /// `Unavailable`, because only a retry can show that no new topic has the name.
    pub(super) fn raced_with_deletion(&self, id: CallId) -> bool {
        self.calls[id].topic.is_some() && self.is_topic_missing(id)
    }

    /// Whether an injected fault or the configuration explains a server-side error.
    pub(super) fn is_expected_failure(&self, reason: Reason) -> bool {
        // Some configurations have a tiny store queue, which can overflow and block a seal.
        let tiny_queue = self.config.store.queue_max < 100;
        let [storage, overloaded] = [Reason::Storage, Reason::Overloaded].map(|known| known == reason);
        let metadata = reason == Reason::Unavailable || reason == Reason::Timeout;
        (storage && (tiny_queue || self.fault_schedule.has_faults()))
            || (reason == Reason::StorageFull && self.fault_schedule.has_faults())
            || (overloaded && (tiny_queue || self.config.records_in_flight_max.is_some()))
            || (metadata && self.fault_schedule.faulty[1])
    }
}

impl super::client::Client {
    pub(super) fn has_permission(&self, operation: Operation) -> bool {
        let permissions = self.permissions;
        let granted = match operation {
            Operation::Write => permissions.produce,
            Operation::Read => permissions.consume,
            _ => false,
        };
        permissions.admin || granted
    }
}

/// Formats a reply without its records.
pub(super) fn summarize(reply: &Reply) -> String {
    match reply {
        Reply::Fetched(page) => format!("{} records, cursor {}", page.count, page.cursor.escape_ascii()),
        other => format!("{other:?}"),
    }
}

/// Hashes the records and cursor of a page.
pub(super) fn page_digest(page: &Fetched) -> u64 {
    let mut crc = crc32fast::Hasher::new();
    page.slices
        .iter()
        .for_each(|slice| crc.update(&slice.batch.decompressed().expect("stored records decode")));
    crc.update(&page.cursor);
    u64::from(crc.finalize())
}

fn digest(reply: &Reply) -> u64 {
    match reply {
        Reply::Fetched(page) => page_digest(page),
        other => crate::harness::digest_values(other),
    }
}
