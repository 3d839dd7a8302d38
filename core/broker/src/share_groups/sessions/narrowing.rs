//! Chooses the partitions of a member that asks one node at a time, as librdkafka does. It waits a minute for a frozen
//! node, so it should be assigned that node's partitions only if it is needed there.
//!
//! The partitions are grouped by their preferred leader. Members with the same topics divide these nodes among them as
//! their *homes*, which rotate, so that a member with a long job starves no partition. A member whose homes have no
//! record also gets the nodes that have a backlog.
//!
//! A node that does not answer keeps its members and gets no others, even after its partitions have moved. Their
//! clients may not have heard of that, whereas those that are stuck will look the leaders up. This does not apply after
//! a planned stop, which closes the connections, or when the members change and so may have left its partitions.
//!
//! Nothing is stored, and nothing is revoked: a member may finish the records of a partition that it loses.

use std::time::Duration;

use futures_util::future::join_all;
use metadata::machine::Version;
use metadata::vnode::Assignment;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, TopicId};

use super::{Jobs, Key, Sessions, leader};
use crate::api::event::RequestId;
use crate::api::kafka::share::{Error, Narrow, Reply, Wanted};
use crate::api::kafka::share_groups::{Place, Topic};
use crate::api::session::Session;
use crate::context::Context;
use crate::metadata::{Catalog, assignments};
use crate::share_groups::Job;
use crate::share_groups::calls::Acquire;
use crate::share_groups::ordered::calls::WakeMember;

const ROTATION_MS: u64 = 20_000;
/// How long a member keeps a former home, until the next one has heard of it. A new member has all nodes this long.
const HOME_TIME: Duration = Duration::from_millis(1500);
/// How long it keeps another node after it was last needed there. Its own work may be what hides the backlog.
const BACKLOG_TIME: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_millis(250);
/// librdkafka's `socket.timeout.ms`. The partitions of a node that is down for longer are assigned like any others.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);

/// What a session of the member's heartbeats remembers.
#[derive(Debug, Default)]
pub(super) struct Narrowing {
    /// The nodes whose partitions the member has, and until when. `None` while it has all.
    held: Option<SortedMap<NodeId, Instant>>,
    peers: u32,
    /// The nodes that were giving their work away when they were last up.
    stopping: SortedSet<NodeId>,
    is_running: bool,
}

/// For each of a member's topics, the preferred leader of each partition. One without any goes to every member.
struct Partitions(Vec<(TopicId, Vec<Option<NodeId>>)>);

impl Partitions {
    fn new(meta: &Catalog, topics: &[Topic]) -> Self {
        let preferred = |topic: &Topic, number| {
            let range = meta.resolve(topic.id).ok()?.chain(number)?.tail().range;
            let manual = assignments::of(meta, range).map(Assignment::preferred_leader);
            manual.or_else(|| Some(assignments::automatic(meta, range)?.preferred_leader()))
        };
        let leaders = |topic: &Topic| (0..topic.partitions).map(|number| preferred(topic, number)).collect();
        Self(topics.iter().map(|topic| (topic.id, leaders(topic))).collect())
    }

    fn nodes(&self) -> SortedSet<NodeId> {
        self.0.iter().flat_map(|(_, leaders)| leaders).flatten().copied().collect()
    }

    fn select(&self, is_wanted: impl Fn(Option<NodeId>) -> bool) -> Vec<Wanted> {
        let mut topics = Vec::new();
        for (topic, leaders) in &self.0 {
            let wanted = (0..).zip(leaders).filter(|(_, leader)| is_wanted(**leader));
            topics.push(Wanted { topic: *topic, partitions: wanted.map(|(number, _)| number).collect() });
        }
        topics.retain(|wanted| !wanted.partitions.is_empty());
        topics
    }

    fn of(&self, nodes: &[NodeId]) -> Vec<Wanted> {
        self.select(|leader| leader.is_some_and(|node| nodes.contains(&node)))
    }
}

impl Sessions {
    pub(super) fn narrow(
        &mut self,
        ctx: &mut Context,
        jobs: &mut Jobs,
        id: RequestId,
        login: &Session,
        request: Narrow,
    ) -> Result<(), Error> {
        let key = Key { connection: id.connection, member: request.member };
        let partitions = Partitions::new(&ctx.meta, &request.topics);
        let nodes = partitions.nodes();
        if nodes.len() < 2 || request.place.peers < 2 || ctx.meta.cluster().version() < Version::RELEASE_0_7 {
            if let Some(entry) = self.entry(&key) {
                entry.narrowing.held = None;
            }
            ctx.reply(id, Reply::Narrowed(None));
            return Ok(());
        }
        if self.entry(&key).is_none() {
            self.open(ctx, login, &key)?;
        }
        let entry = self.entry(&key).filter(|it| !it.is_ending && !it.narrowing.is_running);
        let entry = entry.ok_or(Error::Unavailable)?;
        entry.login = login.clone();
        entry.narrowing.is_running = true;
        let now = ctx.rt.now;
        let is_first = entry.narrowing.held.is_none();
        let all = || nodes.iter().map(|node| (*node, now.plus(HOME_TIME))).collect();
        let mut held: SortedMap<NodeId, Instant> = entry.narrowing.held.take().unwrap_or_else(all);
        held.retain(|node, _| nodes.contains(node));
        let homes = homes(&nodes, request.place, ctx.rt.wall.0 / ROTATION_MS);
        if std::mem::replace(&mut entry.narrowing.peers, request.place.peers) != request.place.peers {
            for home in &homes {
                held.entry(*home).or_insert(now);
            }
        }
        let liveness = &ctx.rt.liveness;
        entry.narrowing.stopping.retain(|node| nodes.contains(node) && !liveness.is_up(*node));
        entry.narrowing.stopping.extend(liveness.slow_nodes().filter(|node| liveness.is_up(*node)));
        let session = key.clone();
        self.spawn(jobs, &key, move |job| async move {
            follow_needs(&job, &session, &mut held, &homes, now, HOME_TIME).await;
            // The keys of a new member's homes may not have been read yet.
            if !is_first {
                let backlogs = find_backlogs(&job, &session, &partitions, &homes, &held).await;
                follow_needs(&job, &session, &mut held, &backlogs, now, BACKLOG_TIME).await;
            }
            let assigned = partitions.select(|leader| leader.is_none_or(|node| held.contains_key(&node)));
            job.with_env(move |env| {
                let entry = env.share.sessions.entry(&session).expect("a session outlasts its jobs");
                entry.narrowing.held = Some(held);
                entry.narrowing.is_running = false;
                env.deps.ctx.reply(id, Reply::Narrowed(Some(assigned)));
            })
            .await;
        });
        Ok(())
    }
}

/// Each node is the home of at least one of the peers, and each of them has at least one.
fn homes(nodes: &SortedSet<NodeId>, place: Place, rotation: u64) -> Vec<NodeId> {
    let count = u64::from(place.peers).min(nodes.len() as u64);
    let own = (u64::from(place.rank) + rotation) % count;
    (0..).zip(nodes).filter(|(index, _): &(u64, _)| index % count == own).map(|(_, node)| *node).collect()
}

/// The other nodes that have a backlog, unless the member has work at home.
async fn find_backlogs(
    job: &Job,
    key: &Key,
    partitions: &Partitions,
    homes: &[NodeId],
    held: &SortedMap<NodeId, Instant>,
) -> Vec<NodeId> {
    let held_homes = Vec::from_iter(homes.iter().copied().filter(|node| held.contains_key(node)));
    let others = Vec::from_iter(partitions.nodes().into_iter().filter(|node| !homes.contains(node)));
    if has_backlog(job, key, partitions.of(&held_homes)).await
        || !has_backlog(job, key, partitions.of(&others)).await
    {
        return Vec::new();
    }
    let found = join_all(others.iter().map(|node| has_backlog(job, key, partitions.of(&[*node])))).await;
    others.into_iter().zip(found).filter_map(|(node, has_backlog)| has_backlog.then_some(node)).collect()
}

/// Has the member keep the `needed` nodes for `time`, and give up those whose time is over.
async fn follow_needs(
    job: &Job,
    key: &Key,
    held: &mut SortedMap<NodeId, Instant>,
    needed: &[NodeId],
    now: Instant,
    time: Duration,
) {
    let mut changes = Vec::from_iter(needed.iter().copied().filter(|node| !held.contains_key(node)));
    for (node, until) in &mut *held {
        if needed.contains(node) {
            *until = now.plus(time).max(*until);
        } else if *until <= now {
            changes.push(*node);
        }
    }
    let verdicts = join_all(changes.iter().map(|node| may_change_hands(job, key, *node))).await;
    for (node, _) in changes.into_iter().zip(verdicts).filter(|(_, may_change)| *may_change) {
        if needed.contains(&node) {
            held.insert(node, now.plus(time));
        } else {
            held.remove(&node);
        }
    }
}

/// A frozen node is declared down only after seconds, in which its backlog would draw every idle member.
async fn may_change_hands(job: &Job, key: &Key, node: NodeId) -> bool {
    let session = key.clone();
    let is_gone = job.with_env(move |env| {
        let rt = &env.deps.ctx.rt;
        let has_stopped =
            env.share.sessions.entry(&session).is_some_and(|it| it.narrowing.stopping.contains(&node));
        !rt.liveness.is_up(node)
            && (has_stopped || !rt.liveness.went_down_within(node, rt.now, CLIENT_TIMEOUT))
    });
    let ping = WakeMember { group: key.member.group.clone(), member: key.member.id.clone() };
    is_gone.await || job.call(node, ping, PING_TIMEOUT).await.is_some()
}

/// Whether a fetch would get a record now. None is locked.
async fn has_backlog(job: &Job, key: &Key, topics: Vec<Wanted>) -> bool {
    let ask = |wanted: Wanted| {
        let key = key.clone();
        async move {
            let prepared = job.with_env(move |env| {
                let group = key.on(wanted.topic);
                let entry = env.share.sessions.entry(&key)?;
                leader::check(env.deps.ctx, &entry.login, &group).ok()?;
                let config = env.deps.ctx.meta.share_config(&group.group);
                let partitions = leader::readable(&mut env.deps, &wanted, config.is_committed);
                let holder = entry.holder.clone();
                let request = Acquire { key: group, holder, records_max: 0, may_be_alone: false, partitions };
                Some((request, config.is_ordered.then_some(entry.next_claim)))
            });
            let Some((request, claim)) = prepared.await else { return false };
            leader::acquire(job, request, claim).await.is_ok_and(|acquired| acquired.has_more)
        }
    };
    join_all(topics.into_iter().map(ask)).await.contains(&true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_is_a_home_at_all_times_and_that_of_each_member_in_turn() {
        for (node_count, peers) in [(3, 2), (3, 3), (3, 7), (7, 3)] {
            let nodes: SortedSet<NodeId> = (1..=node_count).map(NodeId).collect();
            let homes_of = |rank, rotation| homes(&nodes, Place { rank, peers }, rotation);
            for rotation in 0..7 {
                let covered: SortedSet<NodeId> =
                    (0..peers).flat_map(|rank| homes_of(rank, rotation)).collect();
                assert_eq!(covered, nodes);
                assert!((1..nodes.len()).contains(&homes_of(0, rotation).len()));
            }
            let visited: SortedSet<NodeId> = (0..3).flat_map(|rotation| homes_of(1, rotation)).collect();
            assert_eq!(visited, nodes);
        }
    }
}
