//! Compares the node's topics with the model after each boot and after each topic or range change.
//!
//! While the node runs, every change gets a reply, so descriptions must match the model exactly. After a
//! crash, the audit discovers which unanswered requests took effect.

use broker::{Event, Permissions, Reply, Request, RequestId, Session};
use bytes::Bytes;
use types::TopicId;
use types::cursor::Cursor;
use wire::response::{RangeInfo, TopicInfo, TopicState, TopicSummary};
use wire::{Payload, Reason};

use super::model::Range;
use super::network::{ConnId, request_id};
use super::workload::{TOPICS, describe};
use super::world::World;
use crate::invariants::{Violation, ensure};

/// Reserved for the audit; clients start at 1.
const CONNECTION: ConnId = ConnId(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AuditTrigger {
    /// The node became ready.
    Start,
    /// Topics or ranges changed.
    Change,
}

/// A topic and all its ranges, or `None` if it does not exist.
type TopicDescription = Option<(TopicSummary, Vec<RangeInfo>)>;

/// State of the audit client.
#[derive(Debug, Default)]
pub(super) struct Audit {
    pub(super) trigger: Option<AuditTrigger>,
    /// Reply to the current request, which the node answers synchronously.
    pub(super) reply: Option<Reply>,
    session: Option<Session>,
    request_count: u64,
    in_progress: bool,
}

impl Audit {
    /// Whether the audit could log in, which requires the seed users to exist.
    pub(super) fn has_session(&self) -> bool {
        self.session.is_some()
    }

    pub(super) fn on_crash(&mut self) {
        (self.trigger, self.reply, self.session, self.in_progress) = (None, None, None, false);
    }
}

impl World {
    pub(super) fn is_audit(id: RequestId) -> bool {
        id.connection.0 == CONNECTION.0
    }

    /// Runs the audit if one was triggered.
    pub(super) fn audit_changes(&mut self) -> Result<(), Violation> {
        if self.audit.in_progress {
            return Ok(());
        }
        let Some(trigger) = self.audit.trigger.take() else { return Ok(()) };
        self.audit.in_progress = true;
        if trigger == AuditTrigger::Start {
            let admin = Permissions { admin: true, ..Permissions::default() };
            self.audit.session = self.log_in_as(admin, CONNECTION)?;
        }
        for name in 0..TOPICS.len() {
            match trigger {
                AuditTrigger::Start => self.audit_start(name)?,
                AuditTrigger::Change => self.audit_topic(name)?,
            }
        }
        self.audit.in_progress = false;
        Ok(())
    }

    fn admin_request(&mut self, admin: wire::Request) -> Result<Option<Reply>, Violation> {
        let Some(session) = self.audit.session.clone() else { return Ok(None) };
        self.audit.request_count += 1;
        let id = request_id(CONNECTION, self.audit.request_count);
        self.step(Event::Request { id, session, request: Request::Wire(admin) })?;
        let reply = self.audit.reply.take();
        ensure(reply.is_some(), "INV-5", || "admin request got no immediate reply".to_owned())?;
        Ok(reply)
    }

    /// Describes a topic across all pages. Returns `None` if the audit has no session.
    fn describe_topic(&mut self, name: usize) -> Result<Option<TopicDescription>, Violation> {
        let mut ranges: Vec<RangeInfo> = Vec::new();
        loop {
            let from_range = ranges.last().map_or(0, |last| last.range + 1);
            let topic = Some(Bytes::from_static(TOPICS[name].as_bytes()));
            match self.admin_request(wire::Request::DescribeTopic { topic, from_range, max: 100 })? {
                None => return Ok(None),
                Some(Reply::Failed(Reason::NoSuchTopic)) => return Ok(Some(None)),
                Some(Reply::Ok(Payload::Topic(TopicInfo { summary, ranges: page, more: has_more }))) => {
                    ranges.extend(page);
                    if !has_more {
                        return Ok(Some(Some((summary, ranges))));
                    }
                }
                Some(other) => {
                    return Err(Violation::new(
                        "REPLY",
                        format!("unexpected reply to DescribeTopic: {other:?}"),
                    ));
                }
            }
        }
    }

    fn fetch_topic_id(&mut self, name: usize) -> Result<Option<TopicId>, Violation> {
        let topic = Some(Bytes::from_static(TOPICS[name].as_bytes()));
        match self.admin_request(wire::Request::SeekTime { topic, at_ms: 0 })? {
            Some(Reply::Ok(Payload::Cursor(cursor))) => {
                Ok(Cursor::decode(&cursor).ok().map(|cursor| cursor.topic))
            }
            other => Err(Violation::new("REPLY", format!("unexpected reply to SeekTime: {other:?}"))),
        }
    }

    /// Checks a topic after a boot and resolves the model's unknown outcomes for it.
    fn audit_start(&mut self, name: usize) -> Result<(), Violation> {
        let Some(found) = self.describe_topic(name)? else { return Ok(()) };
        let id = if found.is_some() { self.fetch_topic_id(name)? } else { None };
        let known = self.model.names[name].current;
        let known_id = known.map(|topic| self.model.topics[topic].id);
        let deleted =
            known.map(|topic| &self.model.topics[topic]).is_none_or(|it| it.maybe_deleted || it.deleting);
        let requested_bits = std::mem::take(&mut self.model.names[name].unknown_creates);
        let allowed = id == known_id || (deleted && (id.is_none() || !requested_bits.is_empty()));
        ensure(allowed, "INV-12", || format!("topic {} has id {id:?}, expected {known_id:?}", TOPICS[name]))?;
        if id != known_id {
            if let Some(known) = known {
                self.model.delete_topic(known);
            }
            if let (Some(id), Some((summary, _))) = (id, &found) {
                let bits = summary.keyspace_bits;
                let matches_request = |requested_bits: &u8| {
                    *requested_bits == bits || (bits == 16 && !(1..=32).contains(requested_bits))
                };
                ensure(requested_bits.iter().any(matches_request), "INV-12", || {
                    format!(
                        "topic {} has {bits} keyspace bits, expected one of {requested_bits:?}",
                        TOPICS[name]
                    )
                })?;
                self.model.create_topic(name, id, bits)?;
            }
        }
        if let (Some(topic), Some((summary, ranges))) = (self.model.names[name].current, &found) {
            let known = &mut self.model.topics[topic];
            known.deleting |=
                std::mem::take(&mut known.maybe_deleted) && summary.state == TopicState::Deleting;
            let reported: Vec<Range> = ranges.iter().map(describe::range).collect();
            known.ranges.reconcile(&reported);
            let is_sealed = std::mem::take(&mut known.maybe_sealed) && summary.state == TopicState::Sealed;
            if (is_sealed || known.deleting) && !known.sealed {
                known.sealed = true;
                known.ranges.seal();
            }
            self.compare(topic, summary, ranges)?;
        }
        Ok(())
    }

    /// Checks that the description of a topic matches the model.
    fn audit_topic(&mut self, name: usize) -> Result<(), Violation> {
        let Some(found) = self.describe_topic(name)? else { return Ok(()) };
        let current = self.model.names[name].current;
        ensure(found.is_some() == current.is_some(), "REPLY", || {
            format!(
                "topic {} (exists in the model: {}) is described as {found:?}",
                TOPICS[name],
                current.is_some()
            )
        })?;
        match (current, found) {
            (Some(topic), Some((summary, ranges))) => self.compare(topic, &summary, &ranges),
            (_, _) => Ok(()),
        }
    }

    fn compare(
        &mut self,
        topic: usize,
        summary: &TopicSummary,
        ranges: &[RangeInfo],
    ) -> Result<(), Violation> {
        let reported: Vec<Range> = ranges.iter().map(describe::range).collect();
        let known = &self.model.topics[topic];
        ensure(reported == known.ranges.as_slice(), "RANGES", || {
            format!("topic {} has ranges {reported:?}, expected {:?}", known.log_name(), known.ranges)
        })?;
        describe::check_summary(self, topic, summary, ranges)
    }
}
