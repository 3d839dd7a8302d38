//! Named situations that random weather seldom makes, with records: three nodes, three copies, and one that lacks what
//! the other two have.

use std::time::Duration;

use broker::witness::CLUSTER_GROUP;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use storage::segment::layout;
use types::{NodeId, SegmentId};

use super::model::Model;
use super::once::Once;
use super::plot::Plot;
use super::produce::Producer;
use super::{Records, platter};
use crate::cluster::client::Op;
use crate::cluster::world::{Happening, Setup, World};
use crate::cluster::{Failure, Options, Summary, tell};
use crate::disk::Side;
use crate::invariants::{Violation, ensure};

const STEP: u64 = 20_000;
/// How many requests a copy that lags has.
const LAGS_AT: usize = 4;
/// Bytes of a frame in front of what is in it.
const HEADER: u64 = storage::format::batch::HEADER_BYTES as u64;

/// Three nodes, one topic, one client.
pub(super) fn three(seed: u64, options: Options) -> World {
    let setup = Setup {
        vnodes: 1,
        vnode_replicas: 3,
        snapshot_entries: 1000,
        log_file_bytes: 256 * 1024,
        nodes_max: 3,
        burst_micros: 0,
        replace_after: Duration::from_secs(300),
    };
    let rng = SmallRng::seed_from_u64(seed);
    let mut world = World::with(seed, options, setup, rng, SmallRng::seed_from_u64(!seed), 3);
    world.is_story = true;
    let mut records = Records::new(seed);
    let mix = records.mix.as_mut().expect("it was just made");
    (mix.factor, mix.segment_bytes, mix.segment_age, mix.audits) = (3, 1 << 20, None, 1);
    let mut rng = SmallRng::seed_from_u64(seed);
    records.topics.truncate(1);
    records.readers.clear();
    records.producers = vec![Producer::new(0, 1, &mut rng)];
    records.model = Model::default();
    // Whoever tells the story counts requests: its client says each once.
    records.once = Once::default();
    records.plot = Plot::default();
    world.records = records;
    world
}

impl World {
    /// Lets time pass until something holds.
    fn until(&mut self, what: &str, holds: impl Fn(&mut Self) -> bool) -> Result<(), Violation> {
        let deadline = self.now + 30_000_000;
        while !holds(self) {
            ensure(self.now < deadline, "STORY", || format!("{what} never comes: {}", self.describe()))?;
            let until = self.now + STEP;
            self.run_until(until)?;
        }
        Ok(())
    }

    /// So many requests are acknowledged, one after another.
    fn store(&mut self, via: NodeId, requests: usize) -> Result<(), Violation> {
        for _ in 0..requests {
            let before = self.summary.records_acknowledged;
            self.produce_on(via, 0)?;
            self.until("an answer", |world| world.records.producers[0].is_idle())?;
            let last = self.records.producers[0].last.clone();
            let is_more = self.summary.records_acknowledged > before;
            ensure(is_more, "STORY", || format!("a client is told {last}"))?;
        }
        Ok(())
    }

    /// A topic, the segment that takes its records, and its copies, the primary first.
    pub(super) fn one_segment(&mut self) -> Result<(SegmentId, [NodeId; 3]), Violation> {
        self.boot_all();
        self.wait(Self::is_settled)?;
        let first = self.ids()[0];
        self.request(first, Op::Create("r0".to_owned()))?;
        self.until("the topic", |world| world.tables_of("r0").is_some())?;
        self.until("the topic everywhere", |world| world.is_settled().is_none())?;
        self.store(first, LAGS_AT)?;
        let tables = self.tables_of("r0").and_then(|tables| {
            let (segment, listed) = tables.segments().find(|(_, listed)| listed.is_active())?;
            Some((segment, listed.replicas.clone().try_into().ok()?))
        });
        tables.ok_or_else(|| Violation::new("STORY", "there is to be a segment with three copies"))
    }
}

/// One follower lags, the other loses its copy's directory while it is stopped, and the primary loses power: before
/// that follower is back, or at some moment while its copy is made anew. Whatever the two say, nothing that was
/// acknowledged may be lost once the primary is back.
pub fn one_lags_one_is_deleted(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = three(seed, options);
    tell(&mut world, |world| {
        let (_, [primary, deleted]) = world.one_lags_one_is_deleted()?;
        if seed.is_multiple_of(2) {
            world.end(primary, true);
            world.boot(deleted)?;
        } else {
            world.boot(deleted)?;
            world.until("the connection", |world| {
                let process = world.nodes[&primary].process.as_ref();
                process.is_some_and(|process| process.up.contains_key(&deleted))
            })?;
            let moment = world.chaos.random_range(0..30_000);
            let until = world.now + moment;
            world.run_until(until)?;
            world.end(primary, true);
        }
        world.calm_network();
        let until = world.now + 15_000_000;
        world.run_until(until)?;
        world.later(1, Happening::Boot(primary));
        world.heal()
    })
}

/// One follower lags, the other one's copy rots while it is stopped, behind what the first has and before its own end,
/// and the primary loses power. The rotten one is out of service, and where it can be read to is no end.
pub fn one_lags_one_is_rotten(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = three(seed, options);
    tell(&mut world, |world| {
        let (segment, [primary, rotten]) = world.one_lags()?;
        world.end(rotten, true);
        let inside = format!("{}/", layout::dir(segment).as_str());
        let held = platter::held_of(&world.nodes[&rotten], segment)?;
        let disk = &mut world.node(rotten).disks[0];
        let behind = held.iter().flat_map(|held| &held.batches).take(LAGS_AT + 2);
        let at: u64 = behind.map(|batch| batch.payload.len() as u64 + HEADER).sum();
        for (path, _) in disk.list(Side::Platter) {
            if path.strip_prefix(&inside).is_some_and(layout::is_log) {
                disk.corrupt(&path, at - 8, &[4]);
            }
        }
        world.records.harmed.insert((rotten, segment));
        world.boot(rotten)?;
        world.until("the rotten copy's node", |world| {
            world.nodes[&rotten].process.as_ref().is_some_and(|process| process.ready)
        })?;
        world.end(primary, true);
        world.calm_network();
        let until = world.now + 15_000_000;
        world.run_until(until)?;
        world.later(1, Happening::Boot(primary));
        world.heal()
    })
}

/// A segment ends empty while its primary is cut off, and its other copies are removed, and with them the fences on
/// them. The primary comes back with a request in its hands, and the first that it hears from the others must not be
/// that it may begin again.
pub fn one_comes_back_to_what_ended_empty(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = three(seed, options);
    if let Some(mix) = &mut world.records.mix {
        mix.segment_bytes = 4000;
    }
    tell(&mut world, |world| {
        let (_, [primary, ..]) = world.one_segment()?;
        let mut stored = LAGS_AT;
        let empty = loop {
            let tables = world.tables_of("r0");
            let open = tables.and_then(|tables| tables.segments().find(|(_, listed)| listed.is_active()));
            let empty = open.filter(|(_, listed)| {
                listed.start.0 > 0 && listed.start.0 == world.summary.records_acknowledged
            });
            if let Some((segment, _)) = empty.filter(|(_, listed)| listed.replicas[0] == primary) {
                break segment;
            }
            ensure(stored < 60, "STORY", || "no segment is ever empty".to_owned())?;
            world.store(primary, 1)?;
            stored += 1;
        };
        for other in world.ids().into_iter().filter(|other| *other != primary) {
            world.network.links.cut.extend([(primary, other), (other, primary)]);
        }
        world.notice_cuts();
        world.until("the end of the empty one", |world| {
            world.tables_of("r0").is_some_and(|tables| tables.segment(empty).is_none())
        })?;
        let until = world.now + 1_000_000 + world.chaos.random_range(0..2_000_000);
        world.run_until(until)?;
        world.produce_on(primary, 0)?;
        let until = world.now + world.chaos.random_range(0..500_000);
        world.run_until(until)?;
        world.calm_network();
        world.heal()
    })
}

/// Topics come into being while one node hears only a node that says nothing of topics, and asks it to make copies of
/// them; then it hears nobody, for longer than a search for copies that nobody lists takes. Its tables are no ground to
/// remove what it was given.
pub fn one_is_given_what_it_has_not_heard_of(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = three(seed, options);
    tell(&mut world, |world| {
        let (segment, _) = world.one_segment()?;
        let group = world.groups().into_iter().find(|group| *group != CLUSTER_GROUP);
        let leader = group.and_then(|group| world.leader(group)).map(|(id, _)| id);
        let mut others = world.ids().into_iter().filter(|id| Some(*id) != leader);
        let (Some(leader), Some(alone), Some(other)) = (leader, others.next(), others.next()) else {
            return Err(Violation::new("STORY", format!("nobody leads the vnode of {segment}")));
        };
        world.network.links.cut.extend([(leader, alone), (alone, leader), (alone, other)]);
        for number in 0..12 {
            let topic = format!("t{seed}-{number}");
            world.request(other, Op::Create(topic.clone()))?;
            let until = world.now + STEP;
            world.run_until(until)?;
            world.request(other, Op::Produce(topic))?;
        }
        world.until("a copy of a topic that was not heard of", |world| world.holds_unheard(alone))?;
        world.network.links.cut.insert((other, alone));
        world.notice_cuts();
        let until = world.now + 40_000_000;
        world.run_until(until)?;
        world.calm_network();
        world.heal()
    })
}

/// The same, and the primary loses power while the copy that was deleted is there again and lacks what its predecessor
/// held. Beside one that lags it must not be taken for one that never held more.
pub fn one_lags_one_is_made_anew(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = three(seed, options);
    tell(&mut world, |world| {
        let (segment, [primary, deleted]) = world.one_lags_one_is_deleted()?;
        let dir = layout::dir(segment).as_str().to_owned();
        world.boot(deleted)?;
        let deadline = world.now + 20_000_000;
        while !world.is_made_anew(deleted, segment, &dir)? {
            ensure(world.now < deadline, "STORY", || "the copy is never made anew".to_owned())?;
            let until = world.now + 100;
            world.run_until(until)?;
        }
        world.end(primary, true);
        world.calm_network();
        let until = world.now + 15_000_000;
        world.run_until(until)?;
        world.later(1, Happening::Boot(primary));
        world.heal()
    })
}

/// A copy of an ended segment is gone, and the volume it was on stays full. That is counted, and a fourth node gets one.
pub fn one_has_no_room_for_what_it_lost(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut world = three(seed, options);
    if let Some(mix) = &mut world.records.mix {
        (mix.segment_bytes, mix.much) = (4000, None);
    }
    tell(&mut world, |world| {
        let (segment, [primary, full, _]) = world.one_segment()?;
        while world.records.known.end_of(segment).is_none() {
            world.store(primary, 1)?;
        }
        let fourth = world.add_node();
        world.boot(fourth)?;
        world.wait(World::is_settled)?;
        world.wait_for(|world| world.unsettled(3))?;
        world.end(full, false);
        world.node(full).disks[0].uproot(layout::dir(segment).as_str());
        world.records.harmed.insert((full, segment));
        world.boot(full)?;
        world.node(full).disks[0].faults_mut().capacity_bytes = Some(0);
        let short = |world: &World| {
            let processes = world.nodes.values().filter_map(|node| node.process.as_ref());
            processes.map(|process| process.node.gauges().under_replicated_segments).sum::<usize>()
        };
        world.until("the count of it", |world| short(world) > 0)?;
        world.wait_for(|world| {
            let is_moved = world.records.known.replicas_of(segment).contains(&fourth);
            Ok((!is_moved).then(|| format!("{segment} stays with two copies")))
        })?;
        world.calm_disks(full);
        world.wait_for(|world| Ok((short(world) > 0).then(|| "it is still counted".to_owned())))?;
        world.heal()
    })
}

impl World {
    /// One follower of a segment is cut off from its primary while more is stored. Gives the primary and the other.
    fn one_lags(&mut self) -> Result<(SegmentId, [NodeId; 2]), Violation> {
        let (segment, [primary, other, lags]) = self.one_segment()?;
        for (from, to) in [(primary, lags), (lags, primary)] {
            self.network.links.cut.insert((from, to));
        }
        self.store(primary, 5)?;
        Ok((segment, [primary, other]))
    }

    /// The same, and the other stands still and has lost its copy's directory.
    fn one_lags_one_is_deleted(&mut self) -> Result<(SegmentId, [NodeId; 2]), Violation> {
        let (segment, [primary, deleted]) = self.one_lags()?;
        self.end(deleted, true);
        self.node(deleted).disks[0].uproot(layout::dir(segment).as_str());
        self.records.harmed.insert((deleted, segment));
        Ok((segment, [primary, deleted]))
    }

    /// Whether a node's disk has a copy again that would be there after a power cut.
    fn is_made_anew(&self, id: NodeId, segment: SegmentId, dir: &str) -> Result<bool, Violation> {
        let disk = &self.nodes[&id].disks[0];
        let is_named = disk.list(Side::Platter).keys().any(|path| path.starts_with(dir));
        Ok(is_named && platter::held(&self.nodes[&id])?.contains_key(&segment))
    }
}
