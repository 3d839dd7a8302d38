//! Runs a large cluster with the default settings, and limits the work of each node.
//!
//! Real nodes in three zones run with their disks, peer links and gossip. The cluster forms, rests, drains a node for a
//! while and takes a load. Then a node joins, one dies, and a zone loses its power for two minutes. The run ends once
//! the dead node has been replaced and every record has been read back.
//!
//! A violated invariant is a panic. Too much work is a [`Figure`] above its limit.

mod checks;
mod cluster;
mod figures;
mod gossip;
mod network;
mod workload;

use broker::test_hooks::{CLUSTER_GROUP, TestHooks};
use broker::{Config, Reply};
use peer::message::Kind;
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, VnodeId};
use wire::request::NodeChange;

use self::checks::Leader;
use self::cluster::{Cluster, Process, Work, index};
pub use self::figures::Figure;
use self::figures::Figures;
use self::workload::{Outcome, Workload};
use crate::invariants::control::rack;

/// The size against which a larger cluster's work is compared. It is also the smallest that a run may have.
pub const SMALL_CLUSTER: u32 = 12;

const LOADED_ROUNDS: u32 = 6;
const IDLE_MS: u64 = 20_000;
/// After this long, dialing must have slowed down. It is then counted for as long again.
const OUTAGE_MS: u64 = 60_000;
/// A node keeps following a topic for up to two minutes after its last use.
const COOL_DOWN_MS: u64 = 130_000;
/// What a node sends to every peer, whatever its load. The limit on idle packets covers these.
const MESH_KINDS: [Kind; 5] =
    [Kind::Heartbeat, Kind::ReplicasAudited, Kind::DiskSpeed, Kind::ClockProbe, Kind::ClockSample];

const FIRST_REQUEST_MS_MAX: f64 = 2000.0;
/// A node may ask one member that does not lead, which names the one that does.
const MISDIRECTED_PER_REQUEST_MAX: f64 = 1.0;
/// The members are asked ten times a second while they elect their first leader.
const MISDIRECTED_PER_ELECTION_MAX: f64 = 20.0;
/// For each second and each peer that shares no Raft group with the sender.
const IDLE_PACKETS_MAX: f64 = 1.5;
const BUSIEST_OVER_MEDIAN_MAX: f64 = 3.0;
const IDLE_OVER_EMPTY_MAX: f64 = 2.0;
/// A silent death takes a link's timeout, an election with a split vote, and a failover.
const PAUSE_MS_MAX: f64 = 8000.0;
const DIALS_PER_SECOND_MAX: f64 = 3.0;
const RECONNECT_MS_MAX: f64 = 2000.0;

#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub seed: u64,
    pub nodes: u32,
    /// Print every event to stderr.
    pub verbose: bool,
}

struct Run<'a> {
    nodes: usize,
    cluster: Cluster,
    workload: Workload,
    figures: Figures<'a>,
}

/// Returns the figures of one run, and passes each to `on_figure` as soon as it is known. `smaller` has those of a
/// [`SMALL_CLUSTER`], or is empty.
pub fn run(setup: Setup, smaller: &[Figure], on_figure: &mut dyn FnMut(&Figure)) -> Vec<Figure> {
    assert!(setup.nodes >= SMALL_CLUSTER, "a run needs at least {SMALL_CLUSTER} nodes");
    let nodes = setup.nodes as usize;
    let mut cluster = Cluster::new(setup.seed, setup.verbose);
    let workload = Workload::new(&mut cluster, nodes);
    let mut run = Run { nodes, cluster, workload, figures: Figures { all: Vec::new(), smaller, on_figure } };
    run.form();
    let empty_events = run.rest("empty");
    let drained = run.move_vnodes();
    run.send_first_requests();
    run.apply_load();
    run.change_node(drained, NodeChange::Undrain);
    run.settle();
    let joined = run.join();
    let died_ms = run.cluster.now_ms();
    let dead = run.kill_a_leader();
    run.lose_zone(rack(dead));
    let written_ms = run.cluster.now_ms();
    run.await_replacement(dead, died_ms, joined);
    run.cluster.run_until(written_ms + COOL_DOWN_MS);
    let idle_events = run.rest("idle");
    run.figures.limit(
        "idle: events, over the empty cluster's",
        idle_events / empty_events,
        IDLE_OVER_EMPTY_MAX,
    );
    run.read_back();
    run.figures.all
}

impl Run<'_> {
    fn form(&mut self) {
        for _ in 0..self.nodes {
            self.cluster.add_node();
            // Nodes whose timers fire together would share more packets than real ones.
            self.cluster.run_for(37);
        }
        self.cluster.wait_until(|it| it.find_unready_node().or_else(|| it.find_missing_connection()));
        self.figures.note("start: until every node is ready, s", seconds(self.cluster.now_ms()));
        self.reset_work();
        self.settle();
        self.figures.note("start: until the vnodes are spread, s", seconds(self.cluster.now_ms()));
        let misdirected = self.per_node(|process| process.state.work.misdirected).max;
        let per_vnode = misdirected / self.cluster.placements().count() as f64;
        let name = "start: misdirected messages for each new vnode, busiest node";
        self.figures.limit(name, per_vnode, MISDIRECTED_PER_ELECTION_MAX);
    }

    fn settle(&mut self) {
        let vnodes = self.nodes.min(defaults().automatic_vnodes_max);
        self.cluster.wait_until(|it| it.find_unsettled_group(vnodes).or_else(|| it.find_imbalance()));
        self.compare_states();
    }

    /// Measures the cluster without clients. Returns the events that the median node handles in a second.
    fn rest(&mut self, phase: &str) -> f64 {
        self.reset_work();
        self.cluster.run_for(IDLE_MS);
        let packets = self.packets_per_unrelated_peer() / seconds(IDLE_MS);
        self.figures.limit(&format!("{phase}: packets/s for each peer"), packets, IDLE_PACKETS_MAX);
        let events = self.per_node(|process| process.state.work.events);
        let median = events.median / seconds(IDLE_MS);
        self.figures.note(&format!("{phase}: events/s, median node"), median);
        let name = format!("{phase}: events, busiest node over the median");
        self.figures.limit(&name, events.max / events.median, BUSIEST_OVER_MEDIAN_MAX);
        self.note_messages(phase, IDLE_MS);
        median
    }

    /// Drains the leader of a vnode, so that the others remember a leader that is no member any more.
    fn move_vnodes(&mut self) -> NodeId {
        let (_, members) = self.cluster.placements().last().expect("the ring has vnodes");
        let drained = members[0];
        self.change_node(drained, NodeChange::Drain);
        self.cluster.wait_until(|it| {
            let (vnode, _) = it.placements().find(|(_, members)| members.contains(&drained))?;
            Some(format!("{vnode} is still on the drained node"))
        });
        self.cluster.wait_until(|it| it.find_unsettled_group(1));
        drained
    }

    fn change_node(&mut self, node: NodeId, change: NodeChange) {
        let request = wire::Request::ChangeNode { node, change, dry_run: false };
        let answers = self.cluster.call_all(0, [(node, request.into())].into_iter());
        assert!(matches!(answers[0].reply, Reply::Ok(_)), "{:?}", answers[0].reply);
    }

    /// No node has needed a vnode's leader for a client since the vnodes moved.
    fn send_first_requests(&mut self) {
        self.reset_work();
        let lookups = self.workload.find_coordinators(&mut self.cluster);
        let creations = self.workload.create_topics(&mut self.cluster);
        let writes = self.workload.write_busy_topics(&mut self.cluster);
        let all = lookups.and(creations).and(writes);
        self.figures.limit("first requests: failed", all.failures as f64, 0.0);
        self.figures.limit("first requests: longest, ms", all.longest_ms as f64, FIRST_REQUEST_MS_MAX);
        let misdirected = self.per_node(|process| process.state.work.misdirected).mean;
        let per_request = misdirected * self.nodes as f64 / all.requests as f64;
        let name = "first requests: misdirected messages for each";
        self.figures.limit(name, per_request, MISDIRECTED_PER_REQUEST_MAX);
    }

    fn apply_load(&mut self) {
        // The first round waits for the consumer groups to form.
        let mut outcome = self.workload.run_round(&mut self.cluster);
        self.reset_work();
        let start_ms = self.cluster.now_ms();
        for _ in 0..LOADED_ROUNDS {
            outcome = outcome.and(self.workload.run_round(&mut self.cluster));
        }
        let commands = self.per_node(|process| process.node.take_applied_count());
        self.figures
            .limit_growth("load: commands applied in a round", commands.mean / f64::from(LOADED_ROUNDS));
        let messages = self.per_node(|process| {
            let kinds = process.state.work.messages.iter().filter(|(kind, _)| !MESH_KINDS.contains(kind));
            kinds.map(|(_, count)| count).sum()
        });
        self.figures.limit_growth("load: messages sent in a round", messages.mean / f64::from(LOADED_ROUNDS));
        self.note_messages("load", self.cluster.now_ms() - start_ms);
        let vnodes: Vec<VnodeId> = self.cluster.placements().map(|(vnode, _)| *vnode).collect();
        let segments = self.per_node(|process| {
            let states = vnodes.iter().filter_map(|vnode| process.node.vnode_metadata(*vnode));
            states.map(|state| state.segments().count() as u64).sum()
        });
        self.figures.limit_growth("load: segments in a node's metadata", segments.mean);
        // These come last. A node holds all metadata of a topic that has a replica on it, so its share of the wide
        // topics grows until the cluster has more nodes than such a topic has replicas.
        outcome = outcome.and(self.workload.write_wide_topics(&mut self.cluster));
        self.figures.limit("load: failed requests", outcome.failures as f64, 0.0);
        self.compare_states();
    }

    fn join(&mut self) -> NodeId {
        let id = self.cluster.add_node();
        let ms =
            self.cluster.wait_until(|it| it.find_unready_node().or_else(|| it.find_missing_connection()));
        self.figures.limit("join: until the node is ready, ms", ms as f64, FIRST_REQUEST_MS_MAX);
        id
    }

    /// Kills the leader of the cluster Raft group, which also holds the lease.
    fn kill_a_leader(&mut self) -> NodeId {
        let leaders = self.cluster.leaders();
        let leader = leaders.iter().find(|leader| leader.group == CLUSTER_GROUP);
        let victim = leader.expect("the cluster has a leader").node;
        self.kill("dead node", &[victim]);
        victim
    }

    fn lose_zone(&mut self, zone: u128) {
        let lost: Vec<NodeId> =
            self.cluster.processes().map(|(id, _)| id).filter(|id| rack(*id) == zone).collect();
        let lost_ms = self.cluster.now_ms();
        self.kill("lost zone", &lost);
        self.cluster.run_until(lost_ms + OUTAGE_MS);
        self.reset_work();
        self.cluster.run_for(OUTAGE_MS);
        let dials = self.per_node(|process| process.state.work.failed_dials).max / seconds(OUTAGE_MS);
        self.figures.limit("lost zone: dials/s after a minute, busiest node", dials, DIALS_PER_SECOND_MAX);
        self.note_messages("lost zone", OUTAGE_MS);
        self.compare_states();

        for id in lost {
            self.cluster.boot(id);
            self.cluster.run_for(7);
        }
        let connected_ms = self.cluster.wait_until(Cluster::find_missing_connection);
        self.figures.limit(
            "zone returns: until all are connected, ms",
            connected_ms as f64,
            RECONNECT_MS_MAX,
        );
        let ready_ms = connected_ms + self.cluster.wait_until(Cluster::find_unready_node);
        self.figures.note("zone returns: until all are ready, ms", ready_ms as f64);
        let busy = self.workload.write_busy_topics(&mut self.cluster);
        let outcome = busy.and(self.workload.write_wide_topics(&mut self.cluster));
        self.figures.limit("zone returns: longest write, ms", outcome.longest_ms as f64, PAUSE_MS_MAX);
    }

    /// Cuts the power of some nodes, and writes at once to the busy topics.
    fn kill(&mut self, phase: &str, victims: &[NodeId]) {
        let before = self.cluster.leaders();
        for victim in victims {
            self.cluster.kill(*victim);
        }
        let Outcome { longest_ms, .. } = self.workload.write_busy_topics(&mut self.cluster);
        self.figures.limit(&format!("{phase}: longest write, ms"), longest_ms as f64, PAUSE_MS_MAX);
        self.cluster.wait_until(|it| {
            let led: SortedSet<VnodeId> = it.leaders().iter().map(|leader| leader.group).collect();
            let Leader { group, .. } = before.iter().find(|leader| !led.contains(&leader.group))?;
            Some(format!("{group} has no leader"))
        });
        let after = self.cluster.leaders();
        let deposed = before.difference(&after).filter(|leader| !victims.contains(&leader.node)).count();
        self.figures.limit(&format!("{phase}: running leaders deposed"), deposed as f64, 0.0);
    }

    fn await_replacement(&mut self, dead: NodeId, died_ms: u64, joined: NodeId) {
        assert!(self.cluster.duties_of(dead) > 0, "the dead node has nothing to replace");
        self.cluster.run_until(died_ms + defaults().replace_after.as_millis() as u64);
        self.cluster.wait_until(|it| {
            let count = it.duties_of(dead);
            (count > 0).then(|| format!("the dead node {dead} still has {count} replicas and assignments"))
        });
        self.figures.note("dead node: until it is replaced, s", seconds(self.cluster.now_ms() - died_ms));
        self.settle();
        self.figures.note("dead node: until all is balanced, s", seconds(self.cluster.now_ms() - died_ms));
        assert!(self.cluster.duties_of(joined) > 0, "the node that joined has got no work");
    }

    fn read_back(&mut self) {
        let outcome = self.workload.read_back(&mut self.cluster);
        self.figures.limit("read-back: failed requests", outcome.failures as f64, 0.0);
        self.compare_states();
        self.figures.note("the whole run, s", seconds(self.cluster.now_ms()));
    }

    fn compare_states(&self) {
        if let Err(violation) = self.cluster.compare_states() {
            panic!("{violation}");
        }
    }
}

/// One count, over the running nodes.
struct PerNode {
    mean: f64,
    median: f64,
    max: f64,
}

/// The counts of work.
impl Run<'_> {
    fn reset_work(&mut self) {
        for process in self.cluster.processes_mut() {
            process.node.take_applied_count();
            process.state.work = Work::default();
        }
    }

    fn per_node(&mut self, count: impl Fn(&mut Process) -> u64) -> PerNode {
        let mut counts: Vec<u64> = self.cluster.processes_mut().map(count).collect();
        counts.sort_unstable();
        PerNode {
            mean: counts.iter().sum::<u64>() as f64 / counts.len() as f64,
            median: counts[counts.len() / 2] as f64,
            max: counts[counts.len() - 1] as f64,
        }
    }

    /// The mean over all pairs of running nodes that share no Raft group. Zero if the cluster is too small for one.
    fn packets_per_unrelated_peer(&self) -> f64 {
        let mut related = SortedSet::new();
        for (_, members) in self.cluster.groups() {
            for (member, _) in &members {
                related.extend(members.iter().map(|(other, _)| (*member, *other)));
            }
        }
        let mut pairs = 0_u64;
        let mut packets = 0;
        for (from, process) in self.cluster.processes() {
            for (to, _) in self.cluster.processes() {
                if from != to && !related.contains(&(from, to)) {
                    pairs += 1;
                    packets += process.state.work.packets.get(index(to)).copied().unwrap_or(0);
                }
            }
        }
        packets as f64 / pairs.max(1) as f64
    }

    /// Notes the kinds of which the mean node sends at least one a second, to explain the other figures.
    fn note_messages(&mut self, phase: &str, elapsed_ms: u64) {
        let mut totals: SortedMap<Kind, u64> = SortedMap::new();
        for (kind, count) in self.cluster.processes().flat_map(|(_, process)| &process.state.work.messages) {
            *totals.entry(*kind).or_default() += count;
        }
        let nodes = self.cluster.processes().count() as f64;
        for (kind, total) in totals {
            let rate = total as f64 / nodes / seconds(elapsed_ms);
            if rate >= 1.0 {
                self.figures.note(&format!("{phase}: {kind:?} sent/s"), rate);
            }
        }
    }
}

fn defaults() -> Config {
    Config::new(NodeId(1), 0)
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}
