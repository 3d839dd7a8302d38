//! Opens and closes coordinator topics as this node gains and loses the vnodes that own them.

use std::time::Duration;

use metadata::vnode::{self, Command, Coordinator, OpenCoordinator};
use types::{Term, TopicId, TopicName, VnodeId};

use super::access::Usage;
use super::group::Group;
use super::machine::Machine;
use super::{KafkaGroups, fail};
use crate::api::event::RequestId;
use crate::api::kafka::groups::{GroupError, Request};
use crate::api::session::Session;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::probe::probe;
use crate::runtime::VnodeResult;
use crate::runtime::tags::Proposal;
use crate::runtime::tags::kafka_groups::{KafkaGroupsProposal, KafkaGroupsTimer};

pub(crate) const REOPEN_DELAY: Duration = Duration::from_secs(1);
/// Requests that wait for one coordinator topic to open.
pub(crate) const WAITING_MAX: usize = 4096;

/// A coordinator topic during one term of this node.
#[derive(Debug)]
pub(crate) struct Coordinated<W = (RequestId, Session, Request)> {
    pub(crate) id: TopicId,
    pub(crate) leadership: (VnodeId, Term),
    /// `None` until the topic is open.
    pub(crate) epoch: Option<u64>,
    /// The requests that have arrived until then. Not every request may get an error that says so.
    pub(crate) waiting: Vec<W>,
    pub(crate) usage: Usage,
}

impl Coordinated {
    pub(super) fn wait(&mut self, ctx: &mut Context, id: RequestId, session: &Session, request: Request) {
        if self.waiting.len() >= WAITING_MAX {
            return fail(ctx, id, GroupError::Unavailable);
        }
        self.waiting.push((id, session.clone(), request));
    }
}

impl<W> Coordinated<W> {
    /// Proposes a new epoch, and creates the topic if necessary.
    pub(crate) fn open(
        ctx: &mut Context,
        name: &TopicName,
        leadership: (VnodeId, Term),
        tag: impl Into<Proposal>,
    ) -> Self {
        let existing = ctx.meta.vnode_state(leadership.0).coordinator(name).map(|(id, _)| id);
        let id = existing.unwrap_or_else(|| TopicId(ctx.rt.random()));
        let open = Command::OpenCoordinator(OpenCoordinator { name: name.clone(), id, now: ctx.rt.wall });
        ctx.propose_as_leader(&open, tag);
        Self { id, leadership, epoch: None, waiting: Vec::new(), usage: Usage::default() }
    }

    pub(crate) fn rows<'a>(&self, meta: &'a Catalog, name: &TopicName) -> Option<&'a Coordinator> {
        meta.vnode_state(self.leadership.0).coordinator(name).map(|(_, rows)| rows)
    }

    /// A topic can also leave the vnode and return within one term, which its epoch shows.
    pub(crate) fn is_current(&self, ctx: &Context, name: &TopicName) -> bool {
        leadership(ctx, name) == Some(self.leadership)
            && (self.epoch.is_none() || self.epoch == self.rows(&ctx.meta, name).map(Coordinator::epoch))
    }
}

/// The vnode and term in which this node may coordinate the topic.
pub(crate) fn leadership(ctx: &Context, name: &TopicName) -> Option<(VnodeId, Term)> {
    let vnode = ctx.meta.vnode_for_name(name);
    let is_ready =
        ctx.rt.is_serving() && ctx.raft.is_ready_leader(vnode) && ctx.meta.vnode_state(vnode).owns(name);
    Some((vnode, ctx.raft.serving_term(vnode).filter(|_| is_ready)?))
}

/// The coordinator topics that have rows, in the vnodes that this node leads.
pub(crate) fn used_topics(ctx: &Context) -> Vec<TopicName> {
    let led = ctx.raft.led_groups().flat_map(|vnode| ctx.meta.vnode_state(vnode).coordinators());
    led.filter(|(_, rows)| rows.groups().next().is_some()).map(|(name, _)| name.clone()).collect()
}

impl KafkaGroups {
    /// Opens the topics that have groups without waiting for a request, because their sessions must expire.
    pub(super) fn follow_leadership(&mut self, ctx: &mut Context) {
        let lost = self.topics.iter().filter(|(name, topic)| !topic.is_current(ctx, name));
        for name in Vec::from_iter(lost.map(|(name, _)| name.clone())) {
            self.close(ctx, &name);
        }
        for name in used_topics(ctx).into_iter().filter(|name| !name.stores_transactions()) {
            self.open(ctx, &name);
        }
    }

    /// Starts to open or create the topic if necessary. Returns `None` unless this node may coordinate it.
    pub(super) fn open(&mut self, ctx: &mut Context, name: &TopicName) -> Option<&mut Coordinated> {
        let leadership = leadership(ctx, name)?;
        Some(self.topics.entry(name.clone()).or_insert_with(|| {
            Coordinated::open(
                ctx,
                name,
                leadership,
                KafkaGroupsProposal::Open { topic: name.clone(), leadership },
            )
        }))
    }

    pub(super) fn on_opened(
        &mut self,
        ctx: &mut Context,
        name: &TopicName,
        leadership: (VnodeId, Term),
        result: VnodeResult,
    ) {
        let Some(topic) = self.topics.get_mut(name).filter(|it| it.leadership == leadership) else { return };
        let (Ok(vnode::Reply::CoordinatorOpened { topic: id, epoch }), None, Some(rows)) =
            (result, topic.epoch, topic.rows(&ctx.meta, name).cloned())
        else {
            return self.close_and_retry(ctx, name);
        };
        (topic.id, topic.epoch) = (id, Some(epoch));
        let waiting = std::mem::take(&mut topic.waiting);
        for (group, row) in rows.groups() {
            probe!("kafka: a new coordinator takes over members", !row.members.is_empty());
            self.groups.insert(group.clone(), Group::load(&ctx.rt, group, row));
            self.update(ctx, group, Machine::on_timer);
        }
        for (id, session, request) in waiting {
            self.on_request(ctx, id, &session, request);
        }
    }

    pub(super) fn close_and_retry(&mut self, ctx: &mut Context, name: &TopicName) {
        self.close(ctx, name);
        ctx.rt.timers.set_earliest(KafkaGroupsTimer::Reopen, ctx.rt.now.plus(REOPEN_DELAY));
    }

    fn close(&mut self, ctx: &mut Context, name: &TopicName) {
        let groups = self.groups.iter().filter(|(_, group)| group.topic == *name);
        for group in Vec::from_iter(groups.map(|(group, _)| group.clone())) {
            self.unload(ctx, &group);
        }
        for (id, ..) in self.topics.remove(name).into_iter().flat_map(|topic| topic.waiting) {
            fail(ctx, id, GroupError::NotCoordinator);
        }
    }
}
