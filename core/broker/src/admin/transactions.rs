//! Lists the unfinished Kafka transactions of all coordinators, aborts one, and finds what they withhold.

use std::cmp::Reverse;
use std::time::Duration;

use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Codec, GroupName, RaftIndex, TopicId, VnodeId, limits};
use wire::transactions::{Transaction, TransactionList, Withheld, WithheldPartition};
use wire::{Payload, Reason, Str};

use super::job::{Job, NODE_TIMEOUT};
use super::{Admin, Deps, Outcome, ready, resolve_topic};
use crate::api::event::RequestId;
use crate::api::kafka::transactions::{Error, coordinator_topic};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::jobs::calls::{Call, NodeAnswers};
use crate::metadata::leader_calls::Retry;
use crate::metadata::transaction_row::Row;
use crate::metadata::{CLUSTER, Catalog};
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::Barrier;
use crate::transactions::may_see;

const LIST_BYTES_MAX: usize = 256 * 1024;
const TOPICS_NAMED_MAX: usize = 16;
/// Allows for loading the id and storing the decision.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

impl Admin {
    pub(crate) fn list_transactions(
        &mut self,
        meta: &Catalog,
        id: RequestId,
        session: &Session,
        topic: &Str,
        wanted: Str,
    ) -> Outcome {
        let request = List {
            session: session.clone(),
            cluster_index: meta.cluster().applied(),
            topic: if topic.is_some() { Some(resolve_topic(meta, topic)?) } else { None },
            id: wanted.map(|name| transactional_id(&name)).transpose()?,
        };
        let mut list = TransactionList { missing: meta.all_vnodes(), ..TransactionList::default() };
        self.serve_in_share(id, session, move |job| async move {
            for (_, listed) in job.ask_nodes(request, NODE_TIMEOUT).await.answers {
                list.missing.retain(|vnode| !listed.vnodes.contains(vnode));
                list.more |= listed.more;
                list.transactions.extend(listed.transactions);
            }
            // A deposed coordinator may still report an earlier transaction of the same id.
            list.transactions.shared_sort_by(|a, b| a.id.cmp(&b.id).then(b.number.cmp(&a.number)));
            list.transactions.dedup_by(|a, b| a.id == b.id);
            list.more |= keep_oldest(&mut list.transactions);
            ready(Payload::Transactions(Box::new(list)))
        })
    }

    pub(crate) fn abort_transaction(
        &mut self,
        meta: &Catalog,
        id: RequestId,
        session: &Session,
        name: &Str,
        number: u64,
    ) -> Outcome {
        let name = transactional_id(name.as_deref().unwrap_or_default())?;
        let vnode = meta.vnode_for_name(&coordinator_topic(&name));
        let request = Abort { session: session.clone(), id: name, number };
        self.serve_in_share(id, session, move |job| async move {
            match job.call_leader(vnode, request, ABORT_TIMEOUT).await.map(|(_, reply)| reply) {
                Some(AbortReply::Aborted) => ready(Payload::Empty),
                Some(AbortReply::NotOpen) => Err(Reason::NoSuchTransaction),
                Some(AbortReply::Denied) => Err(Reason::PermissionDenied),
                Some(AbortReply::Unknown) | None => Err(Reason::Unavailable),
            }
        })
    }

    pub(crate) fn describe_withheld(
        &mut self,
        ctx: &Context,
        id: RequestId,
        session: &Session,
        topic: &Str,
    ) -> Outcome {
        let topic = resolve_topic(&ctx.meta, topic)?;
        let state = ctx.meta.state_for(topic);
        // This node knows as much as any other about the ranges that have no primary.
        let mut nodes = SortedSet::from([ctx.rt.config.node]);
        for (range, _) in state.leaf_ranges_of(topic).filter(|(range, _)| state.ledger(*range).is_some()) {
            nodes.extend(state.active_segment(range).and_then(|(_, row)| row.replicas.first().copied()));
        }
        self.serve_in_share(id, session, move |job| async move {
            let NodeAnswers { answers, missing } =
                job.ask_each(Vec::from_iter(nodes), FindWithheld { topic }, NODE_TIMEOUT).await;
            let mut found = SortedMap::new();
            for row in answers.into_iter().flat_map(|(_, rows)| rows) {
                found.insert(row.partition, row);
            }
            ready(Payload::Withheld(Withheld { partitions: found.into_values().collect(), missing }))
        })
    }
}

fn transactional_id(name: &[u8]) -> Result<GroupName, Reason> {
    GroupName::new(name).map_err(|_| Reason::NoSuchTransaction)
}

/// Sorts by age and keeps what fits a reply. Returns whether that dropped any.
fn keep_oldest(transactions: &mut Vec<Transaction>) -> bool {
    transactions.shared_sort_by_key(|transaction| Reverse(transaction.age_ms));
    let before = transactions.len();
    transactions.truncate(limits::LIST_ITEMS_MAX as usize);
    let mut bytes = 0;
    transactions.retain(|transaction| {
        bytes += transaction.encoded_len();
        bytes <= LIST_BYTES_MAX
    });
    transactions.len() < before
}

#[derive(Clone, Debug, Codec)]
pub(crate) struct List {
    session: Session,
    /// The asking node's index in the cluster Raft group. An older state may lack the session's permissions.
    cluster_index: RaftIndex,
    topic: Option<TopicId>,
    id: Option<GroupName>,
}

#[derive(Debug, Default, Codec)]
pub(crate) struct Listed {
    /// Those whose ids the node has coordinated throughout its scan.
    vnodes: SortedSet<VnodeId>,
    transactions: Vec<Transaction>,
    more: bool,
}

impl Call for List {
    const KIND: u8 = 133;
    type Host = Admin;
    type Reply = Listed;

    async fn serve(self, job: &Job) -> Listed {
        let is_behind = job.with(|ctx| ctx.meta.cluster().applied()).await < self.cluster_index;
        if is_behind && !job.barrier_as(Barrier::Census, vec![CLUSTER]).await {
            return Listed::default();
        }
        let vnodes = job.with(|ctx| SortedSet::from_iter(ctx.meta.all_vnodes())).await;
        let scan =
            ListScan { request: self, ids: Scan::default(), found: Listed { vnodes, ..Listed::default() } };
        job.scan(scan, |scan, env| scan.step(&mut env.deps)).await.found
    }
}

struct ListScan {
    request: List,
    ids: Scan<GroupName>,
    found: Listed,
}

impl ListScan {
    fn step(&mut self, deps: &mut Deps<'_>) -> bool {
        let loaded = deps.transactions.loaded_vnodes(deps.ctx);
        self.found.vnodes.retain(|vnode| loaded.contains(vnode));
        let ctx = &*deps.ctx;
        let coordinator = &*deps.transactions;
        let mut budget = ctx.rt.config.scan_batch_max;
        let rows = |after| coordinator.rows_after(after);
        let is_finished = self.ids.step(&mut budget, rows, |id, row| {
            self.found.transactions.extend(self.request.describe(ctx, &id, row));
            Visit::Cost(1 + row.topics.len())
        });
        self.found.more |= keep_oldest(&mut self.found.transactions);
        is_finished
    }
}

impl List {
    fn describe(&self, ctx: &Context, id: &GroupName, row: &Row) -> Option<Transaction> {
        let description = row.describe(ctx.rt.wall);
        let (_, age_ms) = description.started?;
        let is_wanted = self.topic.is_none_or(|topic| row.topics.contains_key(&topic))
            && self.id.as_ref().is_none_or(|wanted| wanted == id);
        if !is_wanted || !may_see(ctx, &self.session, id, row) {
            return None;
        }
        let topics = row.topics.values().map(|(name, _)| name.as_str());
        let topics = topics.filter(|name| auth::can_access_topic(ctx, &self.session, name.as_bytes()));
        Some(Transaction {
            id: String::from_utf8_lossy(id.as_bytes()).into_owned(),
            number: row.number,
            state: description.state.to_owned(),
            user: row.user.to_string(),
            producer: row.producer.id.0,
            age_ms,
            timeout_ms: row.timeout_ms,
            topics: topics.take(TOPICS_NAMED_MAX).map(str::to_owned).collect(),
        })
    }
}

#[derive(Debug, Codec)]
pub(crate) struct Abort {
    session: Session,
    id: GroupName,
    number: u64,
}

#[derive(Clone, Copy, Debug, Codec)]
pub(crate) enum AbortReply {
    Aborted = 0,
    NotOpen = 1,
    Denied = 2,
    Unknown = 3,
}

impl Call for Abort {
    const KIND: u8 = 134;
    const RETRY: Retry = Retry::Idempotent;
    type Host = Admin;
    type Reply = AbortReply;

    async fn serve(self, job: &Job) -> AbortReply {
        let Self { session, id, number } = self;
        let result: Result<(), Error> = job
            .wait(move |env, tag| env.deps.transactions.start_abort(env.deps.ctx, tag, session, id, number))
            .await;
        match result {
            Ok(()) => AbortReply::Aborted,
            Err(Error::NotFound) => AbortReply::NotOpen,
            Err(Error::Denied) => AbortReply::Denied,
            Err(_) => AbortReply::Unknown,
        }
    }
}

/// A node answers for the ranges that have no other primary.
#[derive(Clone, Debug, Codec)]
pub(crate) struct FindWithheld {
    topic: TopicId,
}

impl Call for FindWithheld {
    const KIND: u8 = 135;
    type Host = Admin;
    type Reply = Vec<WithheldPartition>;

    async fn serve(self, job: &Job) -> Self::Reply {
        job.with_env(move |env| withheld_here(&env.deps, self.topic)).await
    }
}

fn withheld_here(deps: &Deps<'_>, topic: TopicId) -> Vec<WithheldPartition> {
    let ctx = &*deps.ctx;
    let mut found = Vec::new();
    for (range, _) in ctx.meta.state_for(topic).leaf_ranges_of(topic) {
        if !ctx.meta.has_remote_primary(range)
            && let Some(withheld) = deps.reader.withheld(ctx, deps.writer, range)
        {
            // Only fixed topics have transactions, and their ranges are their partitions.
            found.push(WithheldPartition {
                partition: range.seq.0,
                offset: withheld.from.0,
                records: withheld.offsets,
                producer: withheld.by.producer.0,
                age_ms: ctx.rt.wall.0.saturating_sub(withheld.by.since.0),
            });
        }
    }
    found
}
