//! Finds the Kafka consumers that read an elastic topic without a group, and holds its automatic splits for them.
//!
//! A Fetch names no group, so it is matched with the live members by its user and client id, at two moments:
//! - When a connection first fetches the topic, its client must be a member of some group that subscribes to it.
//! - Before each split, no partition may have more readers of one client than that client has owners of it. This finds
//!   a consumer that shares a default client id with a member, or that has outlived its membership.
//!
//! Only a proof puts a hold on the topic, which lasts until its owner lifts it. A doubt postpones the split.

use std::time::Duration;

use futures_util::future::join_all;
use metadata::vnode::Command;
use types::collections::{SortedMap, SortedSet};
use types::quota::Client;
use types::{Codec, NodeId, TopicId, TopicName, VnodeId, limits};

use super::Admin;
use super::job::{Job, NODE_TIMEOUT};
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::kafka_groups::Subscribers;
use crate::metadata::Catalog;
use crate::metadata::leader_calls::Retry;
use crate::runtime::InternalEvent;
use crate::runtime::elastic_readers::{OBSERVATION_PERIOD, Observation, Readers};

/// Bounds the size of an answer.
const TOPICS_PER_QUERY: usize = 16;
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, Codec)]
pub(crate) struct FindSubscribers {
    vnode: VnodeId,
    topics: SortedSet<TopicName>,
}

impl Call for FindSubscribers {
    const KIND: u8 = 195;
    const RETRY: Retry = Retry::Idempotent;
    type Host = Admin;
    type Reply = Subscribers;

    async fn serve(self, job: &Job) -> Subscribers {
        let Self { vnode, topics } = self;
        let found =
            job.with_env(move |env| env.deps.kafka_groups.subscribers(env.deps.ctx, vnode, &topics)).await;
        // A deposed coordinator lacks the members that have joined its successor.
        if job.barrier(vec![vnode]).await { found } else { Subscribers::default() }
    }
}

#[derive(Clone, Debug, Codec)]
pub(crate) struct ObserveReaders {
    topic: TopicId,
}

impl Call for ObserveReaders {
    const KIND: u8 = 196;
    type Host = Admin;
    type Reply = Observation;

    async fn serve(self, job: &Job) -> Observation {
        let topic = self.topic;
        if job.with(move |ctx| ctx.rt.elastic_readers.begin_observation(ctx.rt.now, topic)).await {
            job.sleep(OBSERVATION_PERIOD).await;
        }
        job.with(move |ctx| ctx.rt.elastic_readers.observation(topic)).await
    }
}

/// The nodes that can have Kafka clients.
pub(super) fn kafka_nodes(ctx: &Context) -> Vec<NodeId> {
    let cluster = ctx.meta.cluster();
    let nodes = cluster.nodes().map(|(node, _)| node);
    nodes.filter(|node| cluster.kafka_address(*node, 0).is_some() && ctx.rt.liveness.is_up(*node)).collect()
}

/// The topic's name, unless a reader could no longer put a hold on it.
fn name_if_unheld(meta: &Catalog, topic: TopicId) -> Option<TopicName> {
    let live = meta.resolve(topic).ok()?;
    live.vnode().can_hold_splits(topic).then(|| live.name.clone())
}

async fn find_subscribers(job: &Job, topics: SortedSet<TopicName>) -> Subscribers {
    let coordinators = (0..limits::COORDINATOR_TOPICS).map(TopicName::coordinator);
    let vnodes: SortedSet<VnodeId> =
        job.with(move |ctx| coordinators.map(|name| ctx.meta.vnode_for_name(&name)).collect()).await;
    let ask = |vnode| job.call_leader(vnode, FindSubscribers { vnode, topics: topics.clone() }, NODE_TIMEOUT);
    let mut found = Subscribers::default();
    for (_, answer) in join_all(vnodes.into_iter().map(ask)).await.into_iter().flatten() {
        found.merge(answer);
    }
    found
}

/// Runs until a member or a hold accounts for each of this node's new readers.
pub(super) async fn match_new_readers(job: Job) {
    loop {
        let by_topic = job.with(unmatched_readers).await;
        if by_topic.is_empty() {
            return;
        }
        let rounds = by_topic.chunks(TOPICS_PER_QUERY).map(|topics| match_readers(&job, topics));
        if join_all(rounds).await.contains(&false) {
            job.sleep(RETRY_DELAY).await;
        }
    }
}

struct NewReaders {
    topic: TopicId,
    name: TopicName,
    clients: Vec<Client>,
}

fn unmatched_readers(ctx: &mut Context) -> Vec<NewReaders> {
    let meta = &ctx.meta;
    let is_unheld =
        |topic: TopicId| meta.resolve(topic).is_ok_and(|live| live.vnode().can_hold_splits(topic));
    let unmatched = ctx.rt.elastic_readers.keep_unmatched(|(topic, _)| is_unheld(*topic));
    let by_topic = unmatched.chunk_by(|a, b| a.0 == b.0).map(|readers| NewReaders {
        topic: readers[0].0,
        name: name_if_unheld(&ctx.meta, readers[0].0).expect("the others were dropped"),
        clients: readers.iter().map(|(_, client)| client.clone()).collect(),
    });
    by_topic.collect()
}

/// Returns whether all are accounted for.
async fn match_readers(job: &Job, topics: &[NewReaders]) -> bool {
    let members = find_subscribers(job, topics.iter().map(|it| it.name.clone()).collect()).await;
    let mut is_settled = true;
    for NewReaders { topic, name, clients } in topics {
        let topic = *topic;
        let stranger = clients.iter().find(|client| members.get(name, client).is_none());
        let is_held = match stranger.filter(|_| members.is_complete()) {
            Some(reader) => job.propose(Command::HoldSplits { topic, reader: reader.clone() }).await.is_ok(),
            None => false,
        };
        is_settled &= stranger.is_none() || is_held;
        for client in clients.iter().filter(|client| is_held || members.get(name, client).is_some()).cloned()
        {
            job.with(move |ctx| ctx.rt.elastic_readers.on_matched(topic, client)).await;
        }
    }
    is_settled
}

/// Answers [`InternalEvent::SplitWanted`].
pub(super) async fn check_split(job: Job, topic: TopicId) {
    let verdict = examine(&job, topic).await;
    let is_safe = verdict == Verdict::AllAreMembers;
    if let Verdict::Ungrouped(reader) = verdict {
        // If this fails, the next attempt to split finds the reader again.
        _ = job.propose(Command::HoldSplits { topic, reader }).await;
    }
    job.with(move |ctx| ctx.emit(InternalEvent::SplitChecked { topic, is_safe })).await;
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    AllAreMembers,
    Unsure,
    Ungrouped(Client),
}

async fn examine(job: &Job, topic: TopicId) -> Verdict {
    let Some(name) = job.with(move |ctx| name_if_unheld(&ctx.meta, topic)).await else {
        return Verdict::Unsure;
    };
    let before = find_subscribers(job, [name.clone()].into()).await;
    let nodes = job.with(|ctx| kafka_nodes(ctx)).await;
    let observed = job.ask_each(nodes, ObserveReaders { topic }, OBSERVATION_PERIOD + NODE_TIMEOUT).await;
    let after = find_subscribers(job, [name.clone()].into()).await;

    let mut is_unsure = !observed.missing.is_empty();
    let mut in_cluster: SortedMap<&Client, Readers> = SortedMap::new();
    let nobody = Readers::default();
    for (_, observation) in &observed.answers {
        is_unsure |= observation.has_newcomer;
        for (client, connections) in &observation.clients {
            let members = after.get(&name, client);
            let is_steady =
                members == before.get(&name, client) && !members.is_some_and(|it| it.is_rebalancing);
            let members = members.map_or(&nobody, |it| &it.readers);
            if is_steady && before.is_complete() && after.is_complete() && connections.outnumber(members) {
                return Verdict::Ungrouped(client.clone());
            }
            // Neither sum is a proof: a silent connection may be a former member's, and a member may change nodes.
            let everywhere = in_cluster.entry(client).or_default();
            everywhere.merge(connections);
            is_unsure |= !is_steady || connections.total > members.total || everywhere.outnumber(members);
        }
    }
    if is_unsure { Verdict::Unsure } else { Verdict::AllAreMembers }
}
