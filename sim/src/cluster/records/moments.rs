//! Short scenes of three nodes, with one fault at every moment of them: nothing is left to the weather.
//!
//! A *moment* is whatever a node waits for: a message, a step of a disk, its completion. The fault strikes that node just
//! before. Then the scene is played to its end, everything heals, and the judges are those of every run with records.
//!
//! ```text
//! seed = ((take × scenes + scene) × MOMENTS_MAX + moment) × faults + fault
//! ```
//!
//! So [`SEEDS_OF_A_TAKE`] seeds in a row leave nothing out; the next take has other sizes, delays and torn writes. A scene
//! that has more moments than there is room for fails, so that none is passed over in silence.

use rand::Rng;
use storage::disk::ErrorKind;
use types::NodeId;

use super::damage::Harm;
use super::once::Once;
use super::stories::three;
use crate::cluster::client::Op;
use crate::cluster::node::Node;
use crate::cluster::world::{Happening, World};
use crate::cluster::{Failure, Options, Summary, tell};
use crate::disk::{Class, Injection};
use crate::invariants::{Violation, ensure};

/// What is played.
#[derive(Clone, Copy, Debug)]
enum Scene {
    /// A segment fills up and the next takes records.
    Roll,
    /// A range is split while records come.
    Split,
    /// A primary is killed and another goes on.
    Failover,
    /// A copy of a sealed segment is gone and is made anew.
    Mend,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    PowerCut,
    PowerCutOfAll,
    Kill,
    Isolation,
    Pause,
    /// The next write of records fails.
    Write,
    /// The next sync of records does.
    Sync,
}

const SCENES: [Scene; 4] = [Scene::Roll, Scene::Split, Scene::Failover, Scene::Mend];
const FAULTS: [Fault; 7] = {
    use Fault::*;
    [PowerCut, PowerCutOfAll, Kill, Isolation, Pause, Write, Sync]
};
const MOMENTS_MAX: u64 = 800;
/// Every fault at every moment of every scene.
pub const SEEDS_OF_A_TAKE: u64 = SCENES.len() as u64 * MOMENTS_MAX * FAULTS.len() as u64;

/// How long a scene may take, and a fault lasts: long enough for the others to go on. Microseconds.
const LASTS: u64 = 7_000_000;
/// Between two requests.
const BEAT: u64 = 4_000;

/// A fault that waits for its moment.
#[derive(Clone, Copy, Debug)]
pub(in crate::cluster) struct Ambush {
    fault: Fault,
    /// Which moment is its own.
    moment: u64,
    /// Those there were since the scene began.
    passed: u64,
}

/// Runs one seed. One whose moment lies behind the end of its scene does nothing: it counts no lifetimes.
pub fn run(seed: u64, options: Options) -> Result<Summary, Failure> {
    let (rest, fault) = pick(seed, &FAULTS);
    let (rest, moment) = (rest / MOMENTS_MAX, rest % MOMENTS_MAX);
    let (take, scene) = pick(rest, &SCENES);
    let mut world = three(take, options);
    if let Some(mix) = &mut world.records.mix {
        (mix.segment_bytes, mix.much) = (2500, None);
    }
    let mut is_met = true;
    let told = tell(&mut world, |world| {
        world.say(|| format!("{scene:?}, take {take}: {fault:?} at moment {moment}"));
        let passed = world.play(scene, take, Ambush { fault, moment, passed: 0 })?;
        is_met = passed > moment;
        ensure(moment + 1 < MOMENTS_MAX || !is_met, "STORY", || {
            format!("{scene:?} has more moments than there is room for")
        })?;
        if is_met { world.heal() } else { Ok(()) }
    });
    let summary = told.map_err(|failure| Failure { world: "moments", seed, ..failure })?;
    Ok(if is_met { summary } else { Summary::default() })
}

/// The last digit of a number says which of those; the others are left.
fn pick<T: Copy>(number: u64, of: &[T]) -> (u64, T) {
    let count = of.len() as u64;
    (number / count, of[usize::try_from(number % count).expect("below a length")])
}

impl World {
    /// Sets the stage and plays. Gives how many moments there were.
    fn play(&mut self, scene: Scene, take: u64, ambush: Ambush) -> Result<u64, Violation> {
        let (segment, [primary, follower, third]) = self.one_segment()?;
        let is_sealed = move |world: &Self| world.records.known.end_of(segment).is_some();
        let via = if take.is_multiple_of(2) && !matches!(scene, Scene::Failover) { primary } else { third };
        match scene {
            Scene::Roll => {}
            Scene::Split => self.request(via, Op::Split("r0".to_owned()))?,
            Scene::Failover => {
                self.end(primary, false);
                self.later(LASTS / 2, Happening::Boot(primary));
            }
            Scene::Mend => {
                self.produce_until(via, is_sealed)?;
                self.wait_for(|world| world.unsettled(3))?;
                self.end(follower, false);
                self.harm(follower, segment, Harm::Remove);
                // Nothing but heartbeats until the leader looks through its tables.
                let mends = |node: &Node| {
                    node.process.as_ref().is_some_and(|it| it.node.gauges().mending_segments > 0)
                };
                let until = self.now + 3 * LASTS;
                while self.nodes[&follower].process.as_ref().is_none_or(|process| !process.ready)
                    || !self.nodes.values().any(mends)
                {
                    ensure(self.now < until, "STORY", || "nobody looks for the copy".to_owned())?;
                    self.run_until(self.now + BEAT / 8)?;
                }
            }
        }
        if self.records.producers[0].is_idle() {
            self.records.once = Once::new(take, 1);
        }
        self.records.ambush = Some(ambush);
        if matches!(scene, Scene::Mend) {
            let until = self.now + LASTS;
            while self.now < until && self.unsettled(3)?.is_some() {
                self.run_until(self.now + 5 * BEAT)?;
            }
        } else {
            self.produce_until(via, is_sealed)?;
            let before = self.summary.records_acknowledged;
            self.produce_until(via, |world| world.summary.records_acknowledged > before)?;
        }
        Ok(self.records.ambush.take().map_or(0, |ambush| ambush.passed))
    }

    /// A client writes, through another node while that one is not there, until something holds or time is up.
    fn produce_until(&mut self, via: NodeId, holds: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        let until = self.now + LASTS;
        while self.now < until && !holds(self) {
            let is_there = self.nodes[&via].process.as_ref().is_some_and(|process| process.ready);
            if self.records.producers[0].is_idle()
                && let Some(id) = if is_there { Some(via) } else { self.some_running() }
            {
                self.produce_on(id, 0)?;
            }
            self.run_until(self.now + BEAT)?;
        }
        Ok(())
    }

    /// Something is about to happen to a node: the fault strikes if this is its moment.
    pub(in crate::cluster) fn meet_ambush(&mut self, happening: &Happening) {
        let Some(ambush) = &mut self.records.ambush else { return };
        let (Happening::Deliver(life, ..) | Happening::DiskStep(life, _) | Happening::DiskDone(life, ..)) =
            happening
        else {
            return;
        };
        if self.nodes[&life.0].life != life.1 || self.nodes[&life.0].process.is_none() {
            return;
        }
        ambush.passed += 1;
        if ambush.passed == ambush.moment + 1 {
            let fault = ambush.fault;
            self.say(|| format!("{fault:?} strikes node {}", life.0));
            self.strike(life.0, fault);
        }
    }

    fn strike(&mut self, id: NodeId, fault: Fault) {
        match fault {
            Fault::PowerCut | Fault::Kill => {
                self.end(id, matches!(fault, Fault::PowerCut));
                // At once, or when the others have gone on.
                let delay = [50_000, LASTS / 2][self.chaos.random_range(0..2)];
                self.later(delay, Happening::Boot(id));
            }
            Fault::PowerCutOfAll => self.ids().into_iter().for_each(|id| self.strike(id, Fault::PowerCut)),
            Fault::Isolation => {
                let ids = self.ids();
                self.network.links.isolate(&mut self.chaos, &ids, id);
                self.notice_cuts();
            }
            Fault::Pause => self.node(id).paused_until = self.now + LASTS / 2,
            Fault::Write | Fault::Sync => {
                let class = if matches!(fault, Fault::Write) { Class::Write } else { Class::Sync };
                self.operator.faulty.insert(id, self.nodes[&id].life);
                self.node(id).disks[0].inject(Injection::next(class, ErrorKind::Io));
            }
        }
    }
}
