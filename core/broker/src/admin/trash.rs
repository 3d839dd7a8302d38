//! Lists, undeletes and purges trashed topics. The permissions are those on the name that a topic had.

use metadata::vnode::{Command, Topic, TrashStep, Vnode};
use types::collections::SortedMap;
use types::{Codec, TopicId, TopicName, VnodeId};
use wire::trash::{TrashPage, TrashedTopic};
use wire::{Payload, Reason, Str};

use super::census::Question;
use super::job::{Job, NODE_TIMEOUT};
use super::{Admin, Outcome, PENDING, finish, page, propose, ready, text};
use crate::api::event::RequestId;
use crate::api::needs::Access;
use crate::api::session::{Role, Session};
use crate::auth;
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::metadata::Catalog;
use crate::runtime::InternalEvent;
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::admin::{Closure, TopicChange};
use crate::tier::Tier;
use crate::tier::name_guard::FindReader;

pub(super) type Key = (TopicName, TopicId);

/// A census question for one page of the trash.
#[derive(Clone, Debug, Codec)]
pub(crate) struct Query {
    pub(super) session: Session,
    pub(super) name: Option<TopicName>,
    pub(super) after: Option<Key>,
    pub(super) max: u32,
}

impl Question for Query {
    const KIND: u8 = 170;
    const READS_CLUSTER_STATE: bool = true;
    type Answer = SortedMap<Key, TrashedTopic>;
    type Progress = Scan<Key>;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        scan: &mut Scan<Key>,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        let start = self.after.clone().max(self.name.clone().map(|name| (name, TopicId(0))));
        let rows = |last: Option<Key>| rows_after(state, last.or(start));
        scan.step(budget, rows, |(name, id), row| {
            if self.name.as_ref().is_some_and(|wanted| *wanted != name) {
                return Visit::Finish;
            }
            let name = text(name.as_str());
            let may_restore = auth::permits(ctx, &self.session, Access::DeleteTopic, &name);
            if auth::can_access_topic(ctx, &self.session, &name)
                && (may_restore || auth::has_role(&ctx.meta, &self.session, Role::Viewer))
            {
                let key = (row.name.clone(), id);
                let deleted_at_ms = row.trashed_at().unwrap_or_default().0;
                found.insert(
                    key.clone(),
                    TrashedTopic { name, id, bytes: state.topic_totals(id).1, deleted_at_ms },
                );
                if found.len() > page::size(self.max) + 1
                    && found.pop_last().is_some_and(|(last, _)| last == key)
                {
                    return Visit::Finish;
                }
            }
            Visit::Cost(1)
        })
    }
}

pub(super) fn rows_after(state: &Vnode, last: Option<Key>) -> impl Iterator<Item = (Key, &Topic)> {
    let rows = state.trash_from(last.clone()).map(|(id, row)| ((row.name.clone(), id), row));
    rows.filter(move |(key, _)| Some(key) != last.as_ref())
}

impl Admin {
    pub(super) fn list_trash(
        &mut self,
        ctx: &Context,
        id: RequestId,
        query: Query,
        found: SortedMap<Key, TrashedTopic>,
    ) -> Outcome {
        let Query { session, name, max, .. } = query;
        let (topics, more) = page::take(found.into_values(), max);
        let period_ms =
            u64::try_from(ctx.rt.config.settings().trash_retention.as_millis()).unwrap_or(u64::MAX);
        let mut listed = TrashPage { topics, more, period_ms, full_nodes: Vec::new() };
        let may_delete =
            |name: &TopicName| auth::permits(ctx, &session, Access::DeleteTopic, name.as_str().as_bytes());
        let Some(name) = name.filter(may_delete) else { return ready(Payload::Trash(listed)) };
        self.serve_in_share(id, &session, move |job| async move {
            let answers = job.ask_nodes(LacksRoom { name }, NODE_TIMEOUT).await.answers;
            listed.full_nodes = answers.into_iter().filter_map(|(_, node)| node).collect();
            ready(Payload::Trash(listed))
        })
    }
}

/// A node replies with its own name if it has no room for this topic in the trash.
#[derive(Clone, Debug, Codec)]
pub(crate) struct LacksRoom {
    name: TopicName,
}

impl Call for LacksRoom {
    const KIND: u8 = 180;
    type Host = Admin;
    type Reply = Option<String>;

    async fn serve(self, job: &Job) -> Option<String> {
        job.with_env(move |env| {
            let ctx: &Context = env.deps.ctx;
            let (topic, _) = ctx.meta.topic_by_name(&self.name)?;
            let lacks_room = env.deps.maintenance.trash().lacks_room_for(ctx, topic);
            lacks_room.then(|| ctx.rt.config.identity.name.to_string())
        })
        .await
    }
}

/// An id counts only with its own name, because the permissions were checked for that.
fn find<'a>(meta: &'a Catalog, name: &Str, id: Option<TopicId>) -> Result<(TopicId, &'a Topic), Reason> {
    let name = TopicName::new(name.as_deref().unwrap_or_default()).map_err(|_| Reason::NoSuchTopic)?;
    let named = meta.vnode_state(meta.vnode_for_name(&name)).topics_named(&name);
    let matching = named.filter(|(it, _)| id.is_none_or(|id| id == *it));
    matching.max_by_key(|(_, row)| row.trashed_at()).ok_or(Reason::NoSuchTopic)
}

pub(crate) fn undelete(
    ctx: &mut Context,
    tier: &mut Tier,
    id: RequestId,
    name: &Str,
    wanted: Option<TopicId>,
    forces: bool,
) -> Outcome {
    let (topic, row) = find(&ctx.meta, name, wanted)?;
    match ctx.meta.topic_by_name(&row.name) {
        Some((_, live)) if live.life.is_deleted() => Err(Reason::TopicDeleting),
        // A retry after a lost reply.
        Some((live, _)) if wanted == Some(live) => ready(Payload::Empty),
        Some(_) => Err(Reason::AlreadyExists),
        // The vnode knows only of the consumers that commit.
        None if row.deletions.was_name_reused && !forces => {
            let search = FindReader { name: row.name.clone(), returning: Some(topic) };
            let undone = row.deletions.undone;
            tier.find_kafka_reader(ctx, id, search, move |ctx, reader| {
                if reader.is_some() {
                    finish(ctx, id, Err(Reason::ConsumersMaySkip));
                } else if ctx.meta.stored(topic).is_some_and(|row| row.deletions.undone == undone) {
                    ctx.emit(InternalEvent::TopicClosed(id, topic, Closure::Undelete { forces }));
                } else {
                    finish(ctx, id, Err(Reason::Unavailable));
                }
            });
            PENDING
        }
        None => {
            ctx.emit(InternalEvent::TopicClosed(id, topic, Closure::Undelete { forces }));
            PENDING
        }
    }
}

pub(crate) fn purge(ctx: &mut Context, id: RequestId, name: &Str, topic: TopicId) -> Outcome {
    let (_, row) = find(&ctx.meta, name, Some(topic))?;
    row.trashed_at().ok_or(Reason::NoSuchTopic)?;
    let step = TrashStep::Purge { undone: row.deletions.undone };
    let change = TopicChange::Purge(row.name.clone(), topic);
    propose(ctx, id, &Command::Trash { topic, step }, change)
}
