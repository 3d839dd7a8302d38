//! Situations that the random operator reaches in only a few seeds of a hundred. The clients and the checks are
//! those of its world.

use std::time::Duration;

use broker::Reply;
use types::settings::{MIN_INSYNC_REPLICAS, RETENTION_BYTES, RETENTION_RANGE_BYTES};
use types::{Offset, RangeId, RangeSeq};
use wire::Request;
use wire::request::{ConfigScope, NodeChange};

use super::super::impatient::Protocol;
use super::commands::{Target, text};
use super::outage::DETECTION;
use super::settings::{Changes, encode};
use super::writers::{FIRST_IDEMPOTENT, FIRST_TRANSACTIONAL};
use super::{AUDITOR, Careless, Checked, SECOND, state, world_without_nodes};
use crate::cluster::records::topic_name;
use crate::cluster::world::{SimEvent, World};
use crate::harness::shrink::FaultKind;
use crate::harness::{Options, Outcome, Simulation};
use crate::invariants::control::rack;
use crate::invariants::{Violation, ensure};

/// One of three nodes is down, and the operator drains another.
pub fn drain_during_outage(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world| {
        world.create_scripted_topic(Some(2), &Changes::new())?;
        world.run_clients(SECOND)?;
        let mut nodes = world.ids();
        nodes.rotate_left((seed % 3) as usize);
        world.stop_process(nodes[0], false);
        world.run_clients(DETECTION)?;
        world.carry_out(Request::ChangeNode { node: nodes[1], change: NodeChange::Drain, dry_run: false })?;
        world.run_clients(6 * SECOND)
    })
}

/// One of four nodes is down, and the operator moves replicas to it. Most seeds also lower the factor.
pub fn reassign_during_outage(seed: u64, options: Options) -> Outcome {
    run(seed, options, 4, |world| {
        let topic =
            world.create_scripted_topic(Some(1), &Changes::from([(MIN_INSYNC_REPLICAS, Some("2"))]))?;
        world.run_clients(SECOND)?;
        let mut nodes = world.ids();
        nodes.rotate_left((seed % 4) as usize);
        world.stop_process(nodes[0], false);
        world.run_clients(DETECTION)?;
        let target = &nodes[..=(seed % 3) as usize];
        world.reassign_partition(Target { client: AUDITOR, node: nodes[1], topic }, 0, Some(target))?;
        world.run_clients(6 * SECOND)?;
        let stored = state(world).model.topics[topic].stored.as_ref();
        let is_listed = stored.is_some_and(|stored| {
            stored.vnode.is_reassigning(RangeId { topic: stored.id, seq: RangeSeq(0) })
        });
        ensure(is_listed, "ASSIGNED", || format!("no reassignment waits for node {}", nodes[0]))
    })
}

/// Kafka producers retry after their originals have expired and all nodes have restarted.
pub fn retry_after_expiry(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world| {
        let topic = world.create_scripted_topic(Some(1), &Changes::from([(RETENTION_BYTES, Some("0"))]))?;
        let retrying = FIRST_IDEMPOTENT..FIRST_TRANSACTIONAL;
        for writer in &mut world.careless().writers[retrying.clone()] {
            writer.misses_next_ack = true;
        }
        world.wait(|world| {
            let writer = state(world).writers[retrying.clone()].iter().find(|writer| writer.misses_next_ack);
            writer.map(|writer| format!("{writer:?} has stored nothing"))
        })?;
        let places = state(world).model.writes.iter().filter_map(|write| write.place);
        let last = places.max().map_or(Offset::ZERO, |place| place.offset);
        world.wait_for_expiry(topic, RangeSeq(0), last)?;
        for id in world.ids() {
            world.stop_for(id, SECOND / 2);
        }
        world.run_clients(SECOND)
    })
}

/// A range outgrows the cluster's maximum while its parent is within it. Another topic outgrows its minimum.
pub fn expiry_by_size(seed: u64, options: Options) -> Outcome {
    run(seed, options, 3, |world| {
        let maximum = Changes::from([(RETENTION_RANGE_BYTES, Some("5000"))]);
        world.careless().model.cluster.add(&maximum);
        let settings = encode(&maximum);
        world.carry_out(Request::Configure { scope: ConfigScope::Cluster, settings, dry_run: false })?;
        // A Kafka write before the split would make the topic a fixed one.
        world.idle_kafka_writers(u64::MAX);
        let elastic = world.create_scripted_topic(None, &Changes::new())?;
        world.run_clients(2 * SECOND)?;
        world.carry_out(Request::SplitRange { topic: text(&topic_name(elastic)), range: 0 })?;
        world.wait_for_expiry(elastic, RangeSeq(1), Offset::ZERO)?;
        world.idle_kafka_writers(0);
        let fixed =
            world.create_scripted_topic(Some(1), &Changes::from([(RETENTION_BYTES, Some("2000"))]))?;
        world.wait_for_expiry(fixed, RangeSeq(0), Offset::ZERO)
    })
}

/// The outage that ends every run takes two of five nodes, and leaves most partitions healthy.
pub fn stuck_beside_healthy(seed: u64, options: Options) -> Outcome {
    run(seed, options, 5, |world| {
        world.create_scripted_topic(Some(10), &Changes::new())?;
        world.run_clients(SECOND)
    })
}

/// One node after another is paused or cut off while it has the request of an impatient producer. Even seeds have
/// native producers, and odd ones Kafka's.
pub fn abandoned_writes(seed: u64, options: Options) -> Outcome {
    run(seed, options, 4, |world| {
        for writer in &mut world.careless().writers {
            writer.idle_until = u64::MAX;
        }
        world.create_scripted_topic(Some(1), &Changes::new())?;
        let protocol = if seed.is_multiple_of(2) { Protocol::Native } else { Protocol::Kafka };
        world.add_impatient_producers(&[protocol; 3]);
        for _ in 0..4 {
            world.run_clients(2 * SECOND)?;
            world.stall_impatient_producer()?;
        }
        ensure(world.summary.impatient_writes > 0, "SCENARIO", || "no write was acknowledged".to_owned())
    })
}

/// Up to nine nodes start in three zones. The smallest zone is away until its voters are replaced, and returns.
pub fn zone_returns(seed: u64, options: Options) -> Outcome {
    const AWAY: u128 = 2;
    let layouts: [&[u128]; 4] =
        [&[0, 0, 1, 2], &[0, 0, 0, 0, 1, 1, 2], &[0, 0, 0, 0, 1, 2], &[0, 0, 0, 1, 1, 1, 2, 2, 2]];
    let mut world = scripted_world(seed, options);
    world.add_nodes_in_zones(layouts[seed as usize % layouts.len()]);
    world.setup.vnode_replicas = world.pick(&[3, 3, 5]);
    world.setup.replace_after = Duration::from_secs(2);
    world.careless().sets_spread_by = true;
    run_scripted(world, |world| {
        world.check_zones()?;
        world.create_scripted_topic(Some(2), &Changes::new())?;
        for id in world.ids().into_iter().filter(|id| rack(*id) == AWAY) {
            world.stop_process(id, false);
        }
        world.run_clients(DETECTION + 6 * SECOND)
    })
}

/// One of four nodes dies, and then the others restart, in even seeds all at once. They must still replace it.
pub fn restarts_during_outage(seed: u64, options: Options) -> Outcome {
    let mut world = scripted_world(seed, options);
    for _ in 0..4 {
        world.add_node();
    }
    world.setup.vnode_replicas = 3;
    world.setup.replace_after = Duration::from_secs(10);
    run_scripted(world, |world| {
        world.create_scripted_topic(Some(4), &Changes::new())?;
        world.run_clients(2 * SECOND)?;
        let mut others = world.ids();
        let dead = others.remove((seed / 2 % 4) as usize);
        world.stop_process(dead, false);
        let at_once = if seed.is_multiple_of(2) { others.len() } else { 1 };
        for nodes in others.chunks(at_once) {
            for id in nodes {
                world.stop_process(*id, false);
            }
            for id in nodes {
                world.boot(*id)?;
            }
            world.run_clients(3 * SECOND)?;
        }
        world.wait(|world| {
            let has_remains = !world.is_drained(dead);
            has_remains.then(|| format!("node {dead} is not replaced: {}", world.describe_replicas(dead)))
        })
    })
}

fn run(seed: u64, options: Options, nodes: usize, script: impl FnOnce(&mut World) -> Checked) -> Outcome {
    let mut world = scripted_world(seed, options);
    for _ in 0..nodes {
        world.add_node();
    }
    run_scripted(world, script)
}

/// A world without nodes, whose operator issues no commands at random.
fn scripted_world(seed: u64, mut options: Options) -> World {
    options.scope = options.scope.without(FaultKind::Operator);
    let mut world = world_without_nodes(seed, options);
    world.setup.vnode_replicas = 5;
    if let Some(settings) = &mut world.records.settings {
        settings.segment_bytes = 1400;
        settings.segment_age = None;
        settings.split_rate = None;
    }
    world.kafka().careless = Some(Careless::new());
    world
}

fn run_scripted(mut world: World, script: impl FnOnce(&mut World) -> Checked) -> Outcome {
    world.run_script(|world| {
        world.boot_all();
        world.wait(World::convergence_blocker)?;
        world.clock.schedule_in(1, SimEvent::KafkaTick);
        script(world)?;
        world.heal_after_operator()
    })
}

impl World {
    fn run_clients(&mut self, micros: u64) -> Checked {
        self.run_until(self.clock.now + micros)
    }

    pub(in super::super) fn carry_out(&mut self, request: Request) -> Checked {
        let request = request.into();
        let reply = self.call_until_done(&request)?;
        ensure(!matches!(reply, Reply::Failed(_)), "SCENARIO", || format!("{request:?} gets {reply:?}"))
    }

    /// Without `partitions`, the topic is elastic.
    fn create_scripted_topic(
        &mut self,
        partitions: Option<u32>,
        changes: &Changes,
    ) -> Result<usize, Violation> {
        let index = self.reserve_topic(changes).expect("a scenario has few topics");
        let topic = text(&topic_name(index));
        let settings = encode(changes);
        self.carry_out(match partitions {
            Some(partitions) => Request::CreateFixedTopic {
                topic,
                partitions,
                settings,
                dry_run: false,
                assignments: Vec::new(),
            },
            None => Request::CreateTopicWith { topic, keyspace_bits: 16, ranges: 1, settings },
        })?;
        Ok(index)
    }

    fn idle_kafka_writers(&mut self, until: u64) {
        for writer in &mut self.careless().writers[FIRST_IDEMPOTENT..] {
            writer.idle_until = until;
        }
    }

    fn wait_for_expiry(&mut self, topic: usize, seq: RangeSeq, offset: Offset) -> Checked {
        self.wait(|world| {
            let stored = state(world).model.topics[topic].stored.as_ref();
            let start = stored.map(|stored| stored.vnode.start_of(RangeId { topic: stored.id, seq }));
            (start <= Some(offset)).then(|| format!("{seq:?} of {} keeps offset {offset}", topic_name(topic)))
        })
    }
}
