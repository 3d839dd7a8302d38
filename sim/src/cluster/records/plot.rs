//! What random weather brings together once in many thousand seeds: several faults, each at the worst moment for one
//! segment.
//!
//! In a share of the seeds such plots follow each other, with random moments in between, and there is no other weather
//! of the network while one runs. Those about the ring come without records, too. None asks for more than is promised: one copy is lost at most, of a segment whose
//! other copies are as a seal needs them, and whoever loses power comes back with its disks. Everything of it is drawn
//! from a stream of its own.

use broker::witness::CLUSTER_GROUP;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use storage::disk::ErrorKind;
use storage::segment::layout;
use types::{NodeId, SegmentId, VnodeId};

use super::consume::Reader;
use super::platter;
use crate::cluster::client::Op;
use crate::cluster::least::Kind;
use crate::cluster::world::{Happening, World};
use crate::disk::{Chance, Class, Found, Injection, Side};
use crate::invariants::Violation;

/// One seed of so many has plots.
const SHARE: u64 = 3;
/// How often it is looked whether the moment has come, microseconds.
const LOOK: u64 = 1_500;

/// Who plays which part.
#[derive(Clone, Copy, Debug)]
struct Parts {
    segment: SegmentId,
    topic: usize,
    /// It loses power.
    primary: NodeId,
    /// What happens to a copy happens to its.
    victim: NodeId,
    /// It does not hear the primary.
    lags: Option<NodeId>,
}

/// What comes next.
#[derive(Clone, Copy, Debug)]
enum Scene {
    /// Somebody is chosen.
    Begin,
    /// A follower's copy is lost, or taken out of service, while another one lags.
    Harm(Parts),
    /// Whoever has more than the primary has on its disk is read from.
    Read(Parts, u32),
    /// The primary loses power; the victim may be cut off from everybody.
    Fall(Parts, bool),
    /// Everybody is back.
    Return(NodeId),
    /// A node that does not hear a leader waits to be given a copy that its tables do not know, until then.
    Wait(NodeId, u64),
    /// A node that hears nobody but the leader of a vnode changes that one's topics, until then.
    Change(NodeId, VnodeId, u64),
    /// It is heard again.
    Heard,
}

/// See the module.
#[derive(Debug)]
pub(in crate::cluster) struct Plot {
    rng: SmallRng,
    scene: Option<Scene>,
    /// There are no records.
    only_ring: bool,
}

impl Default for Plot {
    fn default() -> Self {
        Self { rng: SmallRng::seed_from_u64(0), scene: None, only_ring: false }
    }
}

impl Plot {
    pub(super) fn new(seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed.rotate_left(41) ^ 0x706c_6f74_7300_0000);
        Self { rng, scene: (seed % SHARE == 1).then_some(Scene::Begin), only_ring: false }
    }

    /// Those that need no records.
    pub(in crate::cluster) fn of_ring(seed: u64) -> Self {
        Self { only_ring: true, ..Self::new(seed) }
    }
}

impl World {
    /// The first plot of a run comes, if there are any.
    pub(in crate::cluster) fn begin_plots(&mut self) {
        if self.options.part.lacks(Kind::Plots) {
            self.records.plot.scene = None;
        }
        if self.records.plot.scene.is_some() {
            let delay = self.records.plot.rng.random_range(4_000_000..10_000_000);
            self.later(delay, Happening::Plot);
        }
    }

    /// Whether one is under way: the weather of the network waits.
    pub(in crate::cluster) fn plots(&self) -> bool {
        !matches!(self.records.plot.scene, None | Some(Scene::Begin))
    }

    /// What was planned happens.
    pub(in crate::cluster) fn go_on_plotting(&mut self) -> Result<(), Violation> {
        let Some(scene) = self.records.plot.scene.take().filter(|_| !self.healing) else { return Ok(()) };
        let (next, delay) = match scene {
            Scene::Begin => self.plot_begins()?,
            Scene::Harm(parts) => self.plot_harms(parts)?,
            Scene::Read(parts, left) => self.plot_reads(parts, left)?,
            Scene::Fall(parts, hides) => self.plot_falls(parts, hides),
            Scene::Return(primary) => {
                self.say(|| format!("plot: {primary} comes back"));
                self.calm_network();
                self.boot(primary)?;
                (Scene::Begin, self.records.plot.rng.random_range(3_000_000..8_000_000))
            }
            Scene::Wait(node, until) => self.plot_waits(node, until),
            Scene::Change(node, group, until) => self.plot_changes(node, group, until)?,
            Scene::Heard => {
                self.calm_network();
                (Scene::Begin, self.records.plot.rng.random_range(3_000_000..8_000_000))
            }
        };
        self.records.plot.scene = Some(next);
        self.later(delay, Happening::Plot);
        Ok(())
    }

    fn plot_begins(&mut self) -> Result<(Scene, u64), Violation> {
        let again = (Scene::Begin, 400_000);
        if self.nodes.values().any(|node| node.process.as_ref().is_none_or(|process| !process.ready)) {
            return Ok(again);
        }
        self.calm_network();
        if self.records.plot.only_ring || self.records.plot.rng.random_bool(0.2) {
            return Ok(self.plot_ring()?.unwrap_or(again));
        }
        if self.records.plot.rng.random_bool(0.25) {
            return Ok(self.plot_unheard().unwrap_or(again));
        }
        let Some(parts) = self.plot_parts()? else { return Ok(again) };
        self.say(|| format!("plot: {parts:?}"));
        if let Some(lags) = parts.lags {
            self.cut_pair(parts.primary, lags);
        }
        if self.records.plot.rng.random_bool(0.5) {
            let delay = self.records.plot.rng.random_range(300_000..1_500_000);
            return Ok((Scene::Harm(parts), delay));
        }
        let life = self.nodes[&parts.primary].life;
        self.operator.faulty.insert(parts.primary, life);
        let faults = self.node(parts.primary).disks[0].faults_mut();
        (faults.slow, faults.slow_max) = (Chance::one_in(1), std::time::Duration::from_secs(3));
        Ok((Scene::Read(parts, 12), 50_000))
    }

    /// A segment that takes records, two of its copies, and one that is to lag where there are three; all of them whole.
    fn plot_parts(&mut self) -> Result<Option<Parts>, Violation> {
        let mut all = Vec::new();
        for (topic, name) in self.records.topics.iter().enumerate() {
            let segments = self.tables_of(name).into_iter().flat_map(|tables| tables.segments());
            let able = segments.filter(|(_, listed)| listed.is_active() && listed.replicas.len() > 1);
            all.extend(able.map(|(segment, listed)| (topic, segment, listed.clone())));
        }
        if all.is_empty() {
            return Ok(None);
        }
        let (topic, segment, listed) = all[self.records.plot.rng.random_range(0..all.len())].clone();
        let followers = listed.replicas.len() - 1;
        let at = self.records.plot.rng.random_range(0..followers);
        let victim = listed.replicas[1 + at];
        let lags = listed.replicas[1..].iter().copied().find(|other| *other != victim);
        let disks = self.disks()?;
        let may = listed.replicas.iter().all(|id| self.nodes.contains_key(id))
            && self.may_spare(victim, segment, &listed, &disks);
        let parts = Parts { segment, topic, primary: listed.replicas[0], victim, lags };
        Ok(may.then_some(parts))
    }

    fn cut_pair(&mut self, a: NodeId, b: NodeId) {
        self.network.links.cut.extend([(a, b), (b, a)]);
    }

    /// With one more lost, and the primary away, nobody may say where the segment ends.
    fn plot_harms(&mut self, parts: Parts) -> Result<(Scene, u64), Violation> {
        let Parts { segment, victim, .. } = parts;
        let disks = self.disks()?;
        let tables = self.tables_of(&self.records.topics[parts.topic].clone());
        let listed = tables.and_then(|tables| tables.segment(segment)).filter(|listed| listed.is_active());
        let may = listed.is_some_and(|listed| self.may_spare(victim, segment, listed, &disks));
        if !may || parts.lags.is_none() || self.nodes.get(&victim).is_none_or(|node| node.process.is_none()) {
            return Ok((Scene::Heard, 1));
        }
        let held = platter::held_of(&self.nodes[&victim], segment)?;
        let batches = held.map_or(0, |held| held.batches.len());
        let kind = self.records.plot.rng.random_range(0..3);
        self.say(|| format!("plot: the copy of {segment} on node {victim} is harmed: {kind}"));
        self.summary.damaged += 1;
        let dir = layout::dir(segment).as_str().to_owned();
        match kind {
            0 => {
                let life = self.nodes[&victim].life;
                self.operator.faulty.insert(victim, life);
                let disk = &mut self.node(victim).disks[0];
                disk.inject(Injection { skip: 0, ..Injection::next(Class::Sync, ErrorKind::Io) });
                let delay = self.records.plot.rng.random_range(8_000_000..15_000_000);
                self.later(delay, Happening::Restart((victim, life)));
            }
            1 if batches >= 3 => self.plot_rots(victim, segment)?,
            _ => {
                self.end(victim, true);
                self.calm_disks(victim);
                self.node(victim).disks[0].uproot(&dir);
            }
        }
        self.records.harmed.insert((victim, segment));
        if self.nodes[&victim].process.is_none() {
            let delay = self.records.plot.rng.random_range(0..300_000);
            self.later(delay, Happening::Boot(victim));
        }
        let delay = self.records.plot.rng.random_range(0..500_000);
        Ok((Scene::Fall(parts, false), delay))
    }

    /// A node loses power, and a bit of the first records of its copy flips. Not when they came with its last flush: that
    /// is taken for a torn end, and is beyond the promise (docs/replication.md). The `store` world judges which is which.
    fn plot_rots(&mut self, victim: NodeId, segment: SegmentId) -> Result<(), Violation> {
        self.end(victim, true);
        self.calm_disks(victim);
        let inside = format!("{}/", layout::dir(segment).as_str());
        let mut files = self.nodes[&victim].disks[0].list(Side::Platter).into_iter();
        let log = files.find(|(path, _)| path.strip_prefix(&inside).is_some_and(layout::is_log));
        let Some((path, Found::File(len))) = log else { return Ok(()) };
        let flip = |world: &mut Self| world.node(victim).disks[0].corrupt(&path, (len / 8).min(40), &[4]);
        flip(self);
        if platter::held_of(&self.nodes[&victim], segment)?
            .is_some_and(|held| held.is_intact() && held.batches.is_empty())
        {
            flip(self);
        }
        Ok(())
    }

    /// A client reads on from the follower that may have what nobody else has.
    fn plot_reads(&mut self, parts: Parts, left: u32) -> Result<(Scene, u64), Violation> {
        let (topic, victim) = (parts.topic, parts.victim);
        let mut readers = self.records.readers.iter();
        let at = readers.position(|reader| reader.topic == topic && reader.only == Some(victim));
        let at = at.unwrap_or_else(|| {
            self.records.readers.push(Reader::of_node(topic, victim));
            self.records.readers.len() - 1
        });
        let is_there = self.nodes.get(&victim).is_some_and(|node| node.process.is_some());
        if is_there && !self.records.readers[at].waits {
            self.read_on(victim, at)?;
        }
        let delay = self.records.plot.rng.random_range(10_000..90_000);
        Ok(if left > 0 { (Scene::Read(parts, left - 1), delay) } else { (Scene::Fall(parts, true), 1) })
    }

    fn plot_falls(&mut self, parts: Parts, hides: bool) -> (Scene, u64) {
        let Parts { primary, victim, .. } = parts;
        if !self.nodes.contains_key(&primary) {
            return (Scene::Heard, 1);
        }
        self.say(|| format!("plot: {primary} loses power"));
        self.end(primary, true);
        self.calm_disks(primary);
        self.calm_network();
        if !hides {
            let delay = self.records.plot.rng.random_range(6_000_000..14_000_000);
            return (Scene::Return(primary), delay);
        }
        for other in self.ids().into_iter().filter(|other| *other != victim) {
            self.cut_pair(victim, other);
        }
        self.notice_cuts();
        let soon = self.records.plot.rng.random_range(0..400_000);
        self.later(soon, Happening::Boot(primary));
        (Scene::Heard, self.records.plot.rng.random_range(6_000_000..12_000_000))
    }

    /// Some node does not hear who leads a vnode, so that it learns late what is decided there.
    fn plot_unheard(&mut self) -> Option<(Scene, u64)> {
        let groups = self.groups();
        let rng = &mut self.records.plot.rng;
        let group = *groups.get(rng.random_range(0..groups.len().max(1)))?;
        let (leader, _) = self.leader(group)?;
        let others: Vec<NodeId> = self.ids().into_iter().filter(|id| *id != leader).collect();
        let rng = &mut self.records.plot.rng;
        let node = *others.get(rng.random_range(0..others.len().max(1)))?;
        self.say(|| format!("plot: {node} does not hear {leader}"));
        self.cut_pair(node, leader);
        Some((Scene::Wait(node, self.now + 6_000_000), LOOK))
    }

    /// The ring changes while some node hears of it from nobody, and still hears whoever leads a vnode.
    fn plot_ring(&mut self) -> Result<Option<(Scene, u64)>, Violation> {
        let groups: Vec<VnodeId> =
            self.groups().into_iter().filter(|group| *group != CLUSTER_GROUP).collect();
        let rng = &mut self.records.plot.rng;
        let Some(group) = groups.get(rng.random_range(0..groups.len().max(1))).copied() else {
            return Ok(None);
        };
        let to = 1 + (u32::try_from(groups.len()).unwrap_or(1) + rng.random_range(0..3)) % 5;
        let (Some((holder, _)), Some((leader, _))) = (self.leader(CLUSTER_GROUP), self.leader(group)) else {
            return Ok(None);
        };
        let others = self.ids().into_iter().filter(|id| *id != leader && *id != holder);
        let others: Vec<NodeId> = others.collect();
        let rng = &mut self.records.plot.rng;
        let Some(node) = others.get(rng.random_range(0..others.len().max(1))).copied() else {
            return Ok(None);
        };
        if holder == leader {
            return Ok(None);
        }
        self.say(|| format!("plot: the ring changes, and {node} hears only {leader}"));
        for other in self.ids().into_iter().filter(|other| *other != node && *other != leader) {
            self.cut_pair(node, other);
        }
        self.request(holder, Op::Reshard(to))?;
        Ok(Some((Scene::Change(node, group, self.now + 2_500_000), 1000)))
    }

    /// Somebody who does not know that a topic moves wants it changed.
    fn plot_changes(&mut self, node: NodeId, group: VnodeId, until: u64) -> Result<(Scene, u64), Violation> {
        let process = self.nodes.get(&node).and_then(|node| node.process.as_ref());
        let tables = process.and_then(|process| process.node.vnode_tables(group));
        if self.now > until || tables.is_none() {
            return Ok((Scene::Heard, 1));
        }
        let topics = tables.into_iter().flat_map(|tables| tables.topics());
        let names: Vec<String> = topics.map(|(_, topic)| topic.name.as_str().to_owned()).collect();
        let rng = &mut self.records.plot.rng;
        let name = names.get(rng.random_range(0..names.len().max(1))).cloned();
        let (splits, delay) = (rng.random_bool(0.4), rng.random_range(1000..40_000));
        if let Some(name) = name {
            let number = self.number();
            let op = if splits { Op::Split(name) } else { Op::Seek(name, format!("g{number}")) };
            self.request(node, op)?;
        }
        Ok((Scene::Change(node, group, until), delay))
    }

    /// Once it holds a copy that it does not know of, it is cut off for so long that it would look for what nobody lists.
    fn plot_waits(&mut self, node: NodeId, until: u64) -> (Scene, u64) {
        if self.now > until || !self.nodes.contains_key(&node) {
            return (Scene::Heard, 1);
        }
        if !self.holds_unheard(node) {
            return (Scene::Wait(node, until), LOOK);
        }
        self.say(|| format!("plot: {node} holds what it does not know of and is cut off"));
        for other in self.ids().into_iter().filter(|other| *other != node) {
            self.cut_pair(node, other);
        }
        self.notice_cuts();
        (Scene::Heard, self.records.plot.rng.random_range(18_000_000..25_000_000))
    }

    /// Whether a node has a copy that somebody lists with it, of a topic that its own tables do not know.
    pub(super) fn holds_unheard(&self, id: NodeId) -> bool {
        let Some(process) = self.nodes.get(&id).and_then(|node| node.process.as_ref()) else { return false };
        let own: Vec<_> =
            self.groups_of(id).into_iter().filter_map(|group| process.node.vnode_tables(group)).collect();
        let disk = &self.nodes[&id].disks[0];
        let others = self.nodes.iter().filter(|(other, _)| **other != id);
        let others = others.filter_map(|(other, node)| Some((*other, node.process.as_ref()?)));
        let mut tables = others.flat_map(|(other, process)| {
            self.groups_of(other).into_iter().filter_map(|group| process.node.vnode_tables(group))
        });
        tables.any(|tables| {
            tables.segments().any(|(segment, listed)| {
                let topic = segment.range.topic;
                listed.replicas.contains(&id)
                    && own.iter().all(|tables| tables.topic(topic).is_none())
                    && disk.has_dir(layout::dir(segment).as_str())
            })
        })
    }
}
