//! Answers the node requests behind Kafka's Metadata and administration requests.

pub(crate) mod automatic;
mod configs;
pub(crate) mod directory;
pub(crate) mod directory_0_5;
pub(crate) mod native_members;
pub(crate) mod partitions;
pub(crate) mod reassignments;
pub(crate) mod revisions;
pub(crate) mod topic_ids;

use std::sync::Arc;
use std::time::Duration;

use metadata::cluster::NodeState;
use metadata::machine::Version;
use metadata::vnode::{self, Vnode};
use storage::store::Status;
use types::collections::SortedSet;
use types::settings::AUTO_LEADER_REBALANCE;
use types::{SegmentId, TopicId, TopicName};
use wire::Reason;

use super::census::Barriers;
use super::raft_status::PartialReply;
use super::{Admin, Deps, Outcome, ready, text, topics};
use crate::api::event::{RequestId, VolumeSpace};
use crate::api::kafka::Listener;
use crate::api::kafka::admin::{Cluster, LogDir, Member, Partition, Reply, Request, Topic, VisibleTopic};
use crate::api::kafka::automatic::Copies;
use crate::api::session::{Operation, Resource, Session};
use crate::auth;
use crate::context::Context;
use crate::metadata::{Catalog, assignments, brokers, placement_rules};
use crate::runtime::tags::admin::Deletion;

/// How long librdkafka caches an unused coordinator by default.
const COORDINATOR_CACHE_AGE: Duration = Duration::from_secs(15 * 60);
/// How long Metadata waits for a vnode to store a stand-in, which may take an election of its own. After that, this
/// node may be the only one that misses the leader.
const STAND_IN_WAIT: Duration = Duration::from_secs(5);

impl Admin {
    pub(crate) fn dispatch_kafka(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) -> Outcome {
        let ctx = &mut *deps.ctx;
        match request {
            Request::Cluster(listener) => ready(Reply::Cluster(cluster(ctx, session, listener)?)),
            Request::Quorum => self.add_raft_status(ctx, deps.health, id, PartialReply::Quorum),
            Request::Topic(name) => ready(topic(ctx, session, &name)),
            Request::LedElsewhere(listener, topics) => ready(led_elsewhere(ctx, session, listener, topics)?),
            Request::ReadReplicas { listener, rack, topics } => {
                ready(read_replicas(ctx, session, listener, &rack, topics)?)
            }
            Request::MutationDelay => {
                ready(Reply::MutationDelay(self.capacity.mutations.delay(ctx, session)))
            }
            Request::AllTopics => self.directory.list(&mut self.jobs, id, Some(session)),
            Request::UnfilteredTopics => self.directory.list(&mut self.jobs, id, None),
            Request::TopicNames { ids, has_batches } => {
                let request = topic_ids::Pending { id, session: session.clone(), topics: ids, has_batches };
                self.topic_ids.resolve(ctx, &mut self.jobs, request)
            }
            Request::DeleteTopic(name, topic) => {
                ctx.meta.topic_by_name(&name).filter(|(it, _)| *it == topic).ok_or(Reason::NoSuchTopic)?;
                topics::delete(
                    ctx,
                    &mut self.capacity,
                    id,
                    session,
                    &Some(text(name.as_str())),
                    Deletion::default(),
                )
            }
            Request::Settings { topic, .. } => {
                let topic = ctx.meta.resolve_for_kafka(&topic).map_err(|_| Reason::NoSuchTopic)?;
                ready(configs::of_topic(&ctx.meta, Some(topic.row())))
            }
            Request::ConfigureIf { topic, changes, expected } => {
                super::settings::configure_if(ctx, id, &Some(text(topic.as_str())), &changes, &expected)
            }
            Request::Violation(topic, changes) => {
                let topic = ctx.meta.resolve_for_kafka(&topic).map_err(|_| Reason::NoSuchTopic)?;
                ready(Reply::Violation(super::settings::explain_violation(&ctx.meta, topic.row(), &changes)))
            }
            Request::DefaultSettings => ready(configs::of_topic(&ctx.meta, None)),
            Request::BrokerSettings => {
                ready(configs::of_broker(ctx, &cluster(ctx, session, Listener::Main)?))
            }
            Request::GroupSettings(group) => ready(configs::of_group(&ctx.meta, &group)),
            Request::ConfiguredGroups => {
                ready(Reply::ConfiguredGroups(ctx.meta.cluster().group_settings().keys().cloned().collect()))
            }
            Request::Conflict(scope, changes) => {
                let changes = super::settings::parse(scope.kind(), &changes)?;
                ready(Reply::Violation(super::settings::conflict(&ctx.meta, &scope, &changes)))
            }
            Request::MayPlace => ready(Reply::Obstacles(Default::default())),
            Request::Unsettled { to_change: true }
                if ctx.meta.cluster().version() >= Version::RELEASE_0_6 =>
            {
                self.after_census(id, automatic::Electable {}, Barriers::All, None, |_, _, answers| {
                    ready(Reply::Unsettled(answers.complete()?))
                })
            }
            Request::Unsettled { .. } => {
                // A partial list would tell the operator that a reassignment has ended.
                self.after_census(id, reassignments::Unsettled {}, Barriers::All, None, |_, _, answers| {
                    ready(Reply::Unsettled(answers.complete()?))
                })
            }
            Request::Placement { topic, .. } => reassignments::placement(&ctx.meta, &topic),
            Request::Place(topic, changes) => reassignments::place(ctx, id, &topic, changes),
            Request::LogDir { after } => ready(log_dir(ctx, session, after, deps.observations.log_space())),
            Request::Rules { filter, after, .. } => {
                ready(Reply::Rules(super::acls::list(&ctx.meta, &filter, after.as_deref(), usize::MAX)?))
            }
            Request::Authorize(..) => ready(Reply::Authorize),
            Request::Operations(resource) => {
                ready(Reply::Operations(auth::operations(ctx, session, resource.get())))
            }
        }
    }
}

fn cluster(ctx: &Context, session: &Session, listener: Listener) -> Result<Cluster, Reason> {
    let state = ctx.meta.cluster();
    let config = &ctx.rt.config;
    let are_returns_on = ctx.meta.defaults().is_on(AUTO_LEADER_REBALANCE);
    let members = state.nodes().filter(|(node, row)| row.state != NodeState::Joining || *node == config.node);
    let members = members.filter_map(|(node, row)| {
        let is_up = ctx.rt.liveness.is_up(node);
        let is_draining = row.state == NodeState::Draining;
        let slow_for = ctx.rt.liveness.slow_since(node).map(|since| ctx.rt.now.since(since));
        let can_lead = assignments::can_take_clients(&ctx.rt, &ctx.meta, node);
        let is_audited = ctx.rt.liveness.is_audited(node);
        let awaits_stand_ins =
            !are_returns_on && ctx.rt.liveness.went_down_within(node, ctx.rt.now, STAND_IN_WAIT);
        let id = state.broker_id(node)?;
        Some((node, Member { id, is_up, is_draining, slow_for, can_lead, awaits_stand_ins, is_audited }))
    });
    let nodes: types::collections::SortedMap<_, _> = members.collect();
    let peers = nodes.iter().filter(|(node, member)| member.is_up && **node != config.node);
    let peers = peers.filter_map(|(node, _)| brokers::broker(&ctx.meta, *node, listener as u8));
    let is_recent = |node| {
        ctx.rt.liveness.unreachable_since(node).is_none_or(|at| ctx.rt.now.since(at) < COORDINATOR_CACHE_AGE)
    };
    let is_in_minority =
        2 * nodes.keys().filter(|node| ctx.raft.reaches_vote_of(**node)).count() <= nodes.len();
    let down = nodes.iter().filter(|(node, member)| !member.is_up && (is_in_minority || is_recent(**node)));
    // This node serves before it has registered a changed address.
    let own =
        brokers::broker_at(&ctx.meta, config.node, &brokers::addresses_of(&config.kafka), listener as u8);
    let allowed = auth::operations(ctx, session, Resource::Cluster);
    Ok(Cluster {
        local: state.broker_id(config.node).ok_or(Reason::Unavailable)?,
        brokers: peers.chain(own).map(|broker| (broker.id, broker)).collect(),
        recently_down: down
            .filter_map(|(node, _)| brokers::broker(&ctx.meta, *node, listener as u8))
            .collect(),
        down: nodes
            .iter()
            .filter(|(_, member)| !member.is_up)
            .filter_map(|(node, _)| brokers::broker(&ctx.meta, *node, listener as u8))
            .collect(),
        is_in_minority,
        partitions: config.settings().partitions,
        replication_factor: config.settings().segment_replicas.max(1).min(nodes.len()),
        allowed: if allowed.contains(Operation::Describe) { allowed.0 } else { 0 },
        nodes,
    })
}

fn topic(ctx: &Context, session: &Session, name: &TopicName) -> Reply {
    let Some((id, row)) = ctx.meta.topic_by_name(name) else {
        return Reply::Missing { may_create: ctx.rt.config.settings().auto_create };
    };
    match describe(&ctx.meta, ctx.meta.state_for(id), id, row) {
        Some(topic) => {
            Reply::Topic(VisibleTopic { topic: topic.into(), allowed: allowed(ctx, session, name.as_str()) })
        }
        None => Reply::Missing { may_create: false },
    }
}

/// Amends the reply to a request whose read barrier has failed.
pub(crate) fn mark_unconfirmed(reply: &mut crate::api::reply::Reply) {
    if let crate::api::reply::Reply::Kafka(reply) = reply
        && let crate::api::kafka::Reply::Admin(Reply::Topic(visible)) = &mut **reply
    {
        Arc::make_mut(&mut visible.topic).mark_unconfirmed();
    }
}

fn led_elsewhere(
    ctx: &Context,
    session: &Session,
    listener: Listener,
    topics: Vec<(TopicName, Vec<u32>)>,
) -> Result<Reply, Reason> {
    let cluster = cluster(ctx, session, listener)?;
    // Behind one shared address, a client could not choose the leader.
    let address_of = |id: i32| cluster.brokers.get(&id).map(|broker| (&broker.host, broker.port));
    let mut found = types::collections::SortedMap::new();
    for (name, numbers) in topics {
        let Some(topic) = describe_visible(ctx, session, &name, &numbers) else { continue };
        let mut elsewhere = SortedSet::new();
        for (number, partition) in numbers.into_iter().zip(&topic.partitions) {
            let leader = cluster.replicas(&topic, partition).leader;
            if leader.is_some_and(|leader| address_of(leader) != address_of(cluster.local)) {
                elsewhere.insert(number);
            }
        }
        found.insert(name, elsewhere);
    }
    Ok(Reply::LedElsewhere(found))
}

fn read_replicas(
    ctx: &mut Context,
    session: &Session,
    listener: Listener,
    rack: &str,
    topics: Vec<(TopicName, Vec<u32>)>,
) -> Result<Reply, Reason> {
    let cluster = cluster(ctx, session, listener)?;
    let is_in_rack = brokers::rack(&ctx.meta, ctx.rt.config.node) == Some(rack);
    let mut found = types::collections::SortedMap::new();
    for (name, numbers) in topics {
        let Some(topic) = describe_visible(ctx, session, &name, &numbers) else { continue };
        if is_in_rack {
            ctx.replicas.on_consumer_in_zone(ctx.rt.now, topic.id);
        }
        for (number, partition) in numbers.into_iter().zip(&topic.partitions) {
            if let Some(replica) = cluster.read_replica(&cluster.replicas(&topic, partition), rack) {
                found.insert((name.clone(), number), replica);
            }
        }
    }
    Ok(Reply::ReadReplicas(found))
}

/// Some partitions of a topic, if it is loaded and the session may see it.
fn describe_visible(ctx: &Context, session: &Session, name: &TopicName, numbers: &[u32]) -> Option<Topic> {
    let is_visible = auth::can_access_topic(ctx, session, name.as_str().as_bytes());
    let (id, row) = ctx.meta.topic_by_name(name).filter(|_| is_visible)?;
    describe_partitions(&ctx.meta, ctx.meta.state_for(id), id, row, numbers.iter().copied())
}

fn allowed(ctx: &Context, session: &Session, topic: &str) -> i32 {
    auth::operations(ctx, session, Resource::Topic(topic.as_bytes())).0
}

/// `None` for a topic that is being deleted, which Kafka does not show.
fn describe(meta: &Catalog, state: &Vnode, id: TopicId, row: &vnode::Topic) -> Option<Topic> {
    describe_partitions(meta, state, id, row, 0..)
}

/// Lists the partitions with these numbers, up to the first that does not exist.
fn describe_partitions(
    meta: &Catalog,
    state: &Vnode,
    id: TopicId,
    row: &vnode::Topic,
    numbers: impl Iterator<Item = u32>,
) -> Option<Topic> {
    if row.life.is_deleted() {
        return None;
    }
    let factor = meta.config(id).replicas.value;
    let partition = |number| {
        let chain = state.chain(id, number)?;
        let range = chain.leaf();
        let assignment = reassignments::describe(state, range);
        let automatic = automatic::describe(state, range);
        // An assignment is shorter than the factor if the cluster or a hard rule allows no more nodes.
        let wanted = match (&assignment, &automatic) {
            (_, Some(automatic)) => Some(factor.min(automatic.replicas.len())),
            (Some(manual), None) if !manual.is_reassigning => {
                Some(placement_rules::replication_factor(meta, range).min(manual.replicas.len()))
            }
            // A reassignment has its own rule for the ISR.
            (_, None) => None,
        };
        // An empty segment does not follow a reassignment.
        let counts = |segment: &vnode::Segment| assignment.is_none() || segment.end() != Some(segment.start);
        let newest = state.segments_of(range).rfind(|(_, segment)| counts(segment));
        let nodes = newest.into_iter().flat_map(|(_, it)| it.replicas.iter());
        let replicas = nodes.filter_map(|node| meta.cluster().broker_id(*node)).map(i32::cast_unsigned);
        Some(Partition {
            range: range.seq,
            replicas: replicas.collect(),
            is_active: state.active_segment(range).is_some(),
            assignment,
            automatic,
            copies: wanted.map_or_else(Copies::default, |wanted| automatic::copies(state, chain, wanted)),
        })
    };
    Some(Topic {
        name: row.name.clone(),
        id,
        replication_factor: factor.try_into().unwrap_or(u8::MAX),
        is_fixed: row.is_fixed(),
        leader_epoch: row.name_epoch,
        partitions: numbers.map_while(partition).collect(),
    })
}

fn log_dir(ctx: &Context, session: &Session, after: Option<SegmentId>, space: Option<VolumeSpace>) -> Reply {
    let max = ctx.rt.config.scan_batch_max;
    let page: Vec<_> = ctx.replicas.store().replicas_after(after).take(max).collect();
    let replica = |(SegmentId { range, .. }, status): &(SegmentId, Status)| {
        let (state, Status::Present(extent)) = (ctx.meta.state_for(range.topic), status) else { return None };
        let topic = state.resolve(range.topic).ok()?;
        let partition = topic.partitions_in(state.range(*range)?.span).next()?;
        let is_visible = !auth::is_denied(
            ctx,
            session,
            Operation::Describe,
            Resource::Topic(topic.name.as_str().as_bytes()),
        );
        is_visible.then(|| (topic.name.clone(), partition.number, extent.bytes))
    };
    Reply::LogDir(LogDir {
        path: ctx.rt.config.directories[0].clone(),
        space,
        replicas: page.iter().filter_map(replica).collect(),
        next: page.last().filter(|_| page.len() == max).map(|(segment, _)| *segment),
    })
}
