//! A vnode without a quorum affects only its own topics.

use types::VnodeId;
use wire::request::Subject;

use super::explain::{as_explanation, text};
use super::repair::node_index;
use super::*;
use crate::api::config::OrphanPolicy;
use crate::runtime::{InternalEvent, Phase};

const UNAVAILABLE: Reply = Reply::Failed(Reason::Unavailable);

/// Five nodes, of which the two in `down` are a majority of one vnode and not of another.
pub(super) struct Outage {
    pub(super) cluster: Cluster,
    down: Vec<usize>,
    pub(super) up: Vec<usize>,
    dead: VnodeId,
    /// Topics of the dead vnode, with one record each.
    pub(super) lost: Vec<&'static str>,
    /// A name of the dead vnode that no topic has.
    unused: &'static str,
    /// Empty topics of a vnode that keeps its quorum.
    pub(super) healthy: Vec<&'static str>,
}

impl Outage {
    pub(super) fn prepare(backend: Backend) -> Self {
        let mut cluster = Cluster::with_nodes_on(backend, 5);
        cluster.wait_until("there are five voters", |cluster| cluster.voters(CLUSTER) == 5);
        cluster.reshard(4);
        cluster.advance(Duration::from_secs(5));
        let meta = &cluster.nodes[0].node.ctx.meta;
        let dead = FIRST_VNODE;
        let placements = &meta.cluster().topology().unwrap().placements;
        let mut members = meta.placement(dead).to_vec();
        let (other, others) =
            placements.iter().find(|(_, nodes)| nodes.iter().any(|node| !members.contains(node))).unwrap();
        members.sort_by_key(|node| others.contains(node));
        let down: Vec<usize> = members[..2].iter().copied().map(node_index).collect();
        let names = |vnode: VnodeId| -> Vec<&'static str> {
            let is_owned =
                |name: &String| meta.vnode_for_name(&TopicName::new(name.as_bytes()).unwrap()) == vnode;
            (0..).map(|n| format!("t{n}")).filter(is_owned).take(12).map(|name| &*name.leak()).collect()
        };
        let mut lost = names(dead);
        let healthy = names(*other);
        let unused = lost.pop().unwrap();
        for topic in lost.iter().chain(&healthy) {
            assert_eq!(cluster.call(0, create(topic)), Reply::DONE);
        }
        for topic in &lost {
            assert_eq!(cluster.call(0, produce(topic, &["old"])), produced(1));
        }
        let up = (0..5).filter(|node| !down.contains(node)).collect();
        Self { cluster, down, up, dead, lost, unused, healthy }
    }

    pub(super) fn begin(&mut self) {
        self.down.iter().for_each(|node| self.cluster.isolate(*node));
        self.cluster.deliver_all();
    }

    fn restart(&mut self, node: usize) {
        self.cluster.restart(node);
        self.begin();
    }

    /// Ends the outage, and checks that every node serves all of the dead vnode's records.
    fn end(&mut self) {
        self.down.iter().for_each(|node| self.cluster.reconnect(*node));
        self.cluster.advance(Duration::from_secs(15));
        for (index, topic) in self.lost.iter().enumerate() {
            (0..5).for_each(|node| assert_eq!(self.cluster.read_all(node, topic), ["old"]));
            // An observer that receives its own registration in a snapshot asks the client to retry.
            let mut replies = (0..2).map(|_| self.cluster.call(index % 5, produce(topic, &["new"])));
            assert_eq!(replies.find(|reply| *reply != UNAVAILABLE), Some(produced(1)));
        }
    }

    #[track_caller]
    fn call_promptly(&mut self, node: usize, request: Request) -> Reply {
        let started = self.cluster.nodes[node].now;
        let label = format!("{request:?} on {node}");
        let reply = self.cluster.call(node, request);
        assert!(self.cluster.nodes[node].now.since(started) < Duration::from_secs(1), "{label}: {reply:?}");
        reply
    }

    fn use_healthy_topics(&mut self, node: usize) {
        for topic in self.healthy.clone() {
            self.cluster.nodes[node].send(group_fetch(self.lost[0]));
            assert_eq!(self.call_promptly(node, produce(topic, &["a"])), produced(1));
            let reply = self.call_promptly(node, group_fetch(topic));
            let Reply::Fetched(fetched) = reply else { panic!("{reply:?}") };
            assert_eq!(fetched.count, 1);
            assert_eq!(self.call_promptly(node, commit(topic, "g", &fetched.cursor)), Reply::DONE);
        }
    }

    fn assert_unavailable(&mut self, node: usize, topic: &'static str) {
        let requests = [
            create(topic),
            produce(topic, &["refused"]),
            Request::Fetch(Fetch { wait_ms: 5000, ..fetch(topic) }),
            group_fetch(topic),
            Request::Wire(wire::Request::Routes { topic: name(topic) }),
            Request::Wire(wire::Request::NewProducer { topic: name(topic) }),
            Request::OpenStream(subscription(Membership { topic: name(topic), ..member("g", "m") }, 1, 1)),
            Request::Wire(wire::Request::DescribeTopic { topic: name(topic), from_range: 0, max: 1 }),
            Request::Wire(wire::Request::DeleteTopic { topic: name(topic) }),
        ];
        for request in requests {
            assert_eq!(self.call_promptly(node, request.clone()), UNAVAILABLE, "{request:?}");
        }
        let explain = wire::Request::Explain(Subject::Range { topic: name(topic), range: 0 });
        let explanation = as_explanation(self.call_promptly(node, Request::Wire(explain)));
        assert!(
            text(&explanation.text).starts_with(&format!("vnode {} has no quorum", self.dead)),
            "{explanation:?}"
        );
    }
}

fn group_fetch(topic: &'static str) -> Request {
    Request::Fetch(Fetch { group: name("g"), ..fetch(topic) })
}

#[test]
fn healthy_topics_never_wait_for_the_dead_vnode() {
    let mut outage = Outage::prepare(OnDisk);
    outage.begin();
    // First before the nodes have given up on the vnode, then after.
    for wait_ms in [1000, 30_000] {
        outage.cluster.advance(Duration::from_millis(wait_ms));
        outage.up.clone().into_iter().for_each(|node| outage.use_healthy_topics(node));
    }
    for topic in &outage.healthy {
        assert_eq!(outage.cluster.segments(outage.up[0], topic).len(), 1, "no primary has stepped down");
    }
    outage.end();
}

#[test]
fn requests_that_need_the_dead_vnode_fail_promptly() {
    let mut outage = Outage::prepare(InMemory);
    let mut topics = outage.lost.iter().copied();
    let orphaned =
        topics.find(|topic| outage.down.contains(&forwarding::primary(&mut outage.cluster, topic))).unwrap();
    outage.begin();
    outage.cluster.advance(Duration::from_secs(5));
    for node in outage.up.clone() {
        outage.assert_unavailable(node, outage.unused);
        assert_eq!(outage.call_promptly(node, produce(orphaned, &["refused"])), UNAVAILABLE);
        assert_eq!(outage.call_promptly(node, group_fetch(orphaned)), UNAVAILABLE);
    }
    outage.end();
}

#[test]
fn restarted_member_or_observer_serves_the_other_vnodes() {
    for index in 0..3 {
        let mut outage = Outage::prepare(OnDisk);
        outage.begin();
        outage.cluster.advance(Duration::from_secs(5));
        let node = outage.up[index];
        outage.restart(node);
        outage.cluster.advance(Duration::from_secs(6));
        assert!(outage.cluster.nodes[node].ready);
        outage.up.clone().into_iter().for_each(|node| outage.use_healthy_topics(node));
        outage.assert_unavailable(node, outage.lost[0]);
        let list = wire::Request::ListTopics { prefix: None, after: None, max: 100 };
        assert_eq!(outage.call_promptly(node, Request::Wire(list)), UNAVAILABLE);
        outage.end();
    }
}

#[test]
fn list_of_kafka_groups_fails_rather_than_omit_those_of_the_dead_vnode() {
    let list = || Request::from(crate::api::kafka::offsets::Request::Groups);
    let mut outage = Outage::prepare(InMemory);
    let failures = |outage: &mut Outage| {
        outage.up.iter().filter(|node| outage.cluster.call(**node, list()) == UNAVAILABLE).count()
    };
    assert_eq!(failures(&mut outage), 0);
    outage.begin();
    outage.cluster.advance(Duration::from_secs(30));
    assert!(failures(&mut outage) > 0);
}

#[test]
fn every_node_serves_a_backup_of_the_healthy_topics() {
    use wire::backup::{Request as Step, Response};
    let mut outage = Outage::prepare(OnDisk);
    let topic = outage.healthy[0];
    let dead = outage.dead;
    let lost = Bytes::from(outage.lost[0]);
    outage.begin();
    outage.cluster.advance(Duration::from_secs(5));
    assert_eq!(outage.cluster.call(outage.up[0], produce(topic, &["a"])), produced(1));
    for restarts in [false, true] {
        for node in outage.up.clone() {
            if restarts {
                outage.restart(node);
                outage.cluster.advance(Duration::from_secs(10));
            }
            let mut call = |step: Step| match outage.cluster.call(node, wire::Request::Backup(step.clone())) {
                Reply::Ok(Payload::Backup(response)) => Some(response),
                Reply::Failed(Reason::Unavailable) => None,
                reply => panic!("{step:?}: {reply:?}"),
            };
            assert_eq!([call(Step::Topics), call(Step::Export { topic: lost.clone() })], [None, None]);
            assert!(call(Step::PasswordHashes).is_some());
            for needs_quorum in [true, false] {
                let list = call(Step::ReachableTopics { needs_quorum });
                let Some(Response::ReachableTopics { names, missing }) = list else { panic!("{list:?}") };
                assert!(names.contains(&Bytes::from(topic)));
                assert_ne!(names.contains(&lost), missing.contains(&dead));
                // A restarted survivor has no state of the vnode to show.
                assert!(missing.contains(&dead) == needs_quorum || restarts && !needs_quorum);
            }
            let Some(Response::Export(export)) = call(Step::Export { topic: topic.into() }) else { panic!() };
            let segment = metadata::vnode::Export::decode(export).unwrap().segments().next().unwrap().0;
            assert!(call(Step::Read { segment, from: types::Offset::ZERO }).is_some());
        }
    }
}

/// The dead vnode's last member declines to open its segments, which says nothing about other topics.
#[test]
fn refusals_for_the_dead_vnode_exclude_no_node_from_placement() {
    let mut outage = Outage::prepare(InMemory);
    for topic in &outage.lost {
        let split = wire::Request::SplitRange { topic: name(topic), range: 0 };
        assert!(matches!(outage.cluster.call(0, split), Reply::Ok(Payload::Split { .. })));
    }
    outage.cluster.advance(Duration::from_secs(1));
    outage.begin();
    outage.cluster.advance(Duration::from_secs(5));
    for node in outage.up.clone() {
        for topic in outage.lost.clone() {
            assert_eq!(outage.call_promptly(node, produce(topic, &["refused"])), UNAVAILABLE);
        }
        assert_eq!(eligible_nodes(&outage.cluster.nodes[node].node.ctx).len(), 3);
    }
}

#[test]
fn new_segments_avoid_a_connected_node_that_does_not_serve() {
    let mut outage = Outage::prepare(InMemory);
    outage.begin();
    outage.cluster.advance(Duration::from_secs(5));
    let rt = &mut outage.cluster.nodes[outage.up[0]].node.ctx.rt;
    rt.phase = Phase::Suspended;
    rt.emit(InternalEvent::Suspended);
    for topic in outage.healthy.clone() {
        assert_eq!(outage.call_promptly(outage.up[1], produce(topic, &["a"])), produced(1));
        // Ends the avoidance that an earlier refusal would have caused.
        let ctx = &mut outage.cluster.nodes[outage.up[1]].node.ctx;
        ctx.replicas.avoid(ctx.rt.now, id(outage.up[0]), Duration::ZERO);
    }
}

/// The restarted observer gets no state of the dead vnode, so all of that vnode's replicas look like orphans.
#[test]
fn replicas_of_an_unloaded_vnode_are_not_collected() {
    let mut outage = Outage::prepare(InMemory);
    let dead = outage.dead;
    let nodes = &mut outage.cluster.nodes;
    let node = *outage.up.iter().find(|node| !nodes[**node].node.ctx.raft.hosts_group(dead)).unwrap();
    let config = &mut nodes[node].config;
    config.orphans = OrphanPolicy::Delete;
    (config.orphan_sweep.interval, config.orphan_sweep.min_age) = (Duration::from_secs(1), Duration::ZERO);
    outage.cluster.unobservable = Some(dead);
    outage.restart(node);
    let replicas = outage.cluster.nodes[node].node.ctx.replicas.store().replicas().count();
    outage.cluster.advance(Duration::from_secs(60));
    let broker = &outage.cluster.nodes[node];
    assert!(broker.ready && replicas > 0);
    assert_eq!(broker.node.count_orphan_replicas(), replicas);
    assert!(format!("{:?}", broker.log_events).contains("a vnode is unavailable"));
    outage.cluster.unobservable = None;
    outage.end();
}

#[test]
fn segment_that_keeps_its_majority_is_not_rolled_when_the_vnode_loses_its_own() {
    let mut outage = Outage::prepare(InMemory);
    // Younger segments are never moved.
    outage.cluster.advance(outage.cluster.nodes[0].config.follower_lag_max);
    let meta = &outage.cluster.nodes[outage.down[0]].node.ctx.meta;
    let is_down = |node: NodeId| outage.down.contains(&node_index(node));
    let mut writable = Vec::new();
    for &name in &outage.lost {
        let topic = meta.topic(&name.into()).unwrap();
        let (_, segment) = meta.state_for(topic).active_segments_of(topic).next().unwrap();
        if !is_down(segment.replicas[0]) && is_down(segment.replicas[1]) != is_down(segment.replicas[2]) {
            writable.push((name, node_index(segment.replicas[0])));
        }
    }
    assert!(!writable.is_empty());
    outage.begin();
    outage.cluster.advance(Duration::from_secs(5));
    for (name, primary) in writable {
        assert_eq!(outage.call_promptly(primary, produce(name, &["new"])), produced(1), "{name}");
    }
}
