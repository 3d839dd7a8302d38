//! The `queues` world: the clients and checks of `operator`, with commands and faults that matter to share groups.
//!
//! - The operator splits, merges, grows, reshards and deletes topics, aborts transactions, and resets the groups.
//!   It also has records delivered again.
//! - Half of the seeds compact their topics. A third limit their size, and another third delete records.
//! - Three seeds in four aim faults at the leaders that hold the locks, step the clocks, and stop nodes in good order.
//!   Most of them delay deliveries. The rest have the faults of `operator`.

use rand::RngExt;
use types::settings::{CLEANUP_POLICY, DELETE_RETENTION_MS, DIRTY_RATIO_MIN, RETENTION_BYTES};
use wire::ApiKey;

use super::super::commands::{self, procedure};
use super::super::{Careless, SECOND, idle_records, kafka_commands};
use super::{Checked, LOOSE, ORDERED, STRICT, WORKERS_PER_GROUP, is_consumable, queues, redeliveries};
use crate::cluster::fault_schedule::CLOCK_STEP_MS;
use crate::cluster::world::World;
use crate::harness::shrink::FaultKind;
use crate::harness::{Options, Outcome};

const FAULT_PHASE: u64 = 22 * SECOND;
const COMMANDS: [ApiKey; 7] = [
    ApiKey::SplitRange,
    ApiKey::MergeRanges,
    ApiKey::AddPartitions,
    ApiKey::Reshard,
    ApiKey::Rebalance,
    ApiKey::DeleteTopic,
    ApiKey::AbortTransaction,
];
/// Slows the operator down to about one command per ten seconds for each unit of weight.
const IDLE_WEIGHT: usize = 80;

/// Runs one seed.
pub fn run(seed: u64, options: Options) -> Outcome {
    let mut world = World::new(seed, options);
    world.records = idle_records(seed);
    let segment_bytes = world.pick(&[1400, 4000]);
    if let Some(settings) = &mut world.records.settings {
        settings.segment_bytes = segment_bytes;
        settings.split_rate = None;
    }
    while world.nodes.len() < 3 {
        world.add_node();
    }
    let mut careless = Careless::new();
    if seed.is_multiple_of(2) {
        careless.settings.extend([CLEANUP_POLICY, DIRTY_RATIO_MIN, DELETE_RETENTION_MS]);
    }
    if seed % 3 == 1 {
        careless.settings.push(RETENTION_BYTES);
    }
    world.kafka().careless = Some(careless);
    world.add_queues(0.9);
    world.queues_mut().buffering_count = world.pick(&[1, 2, 3, 5]);
    let has_queue_faults = seed % 4 != 3;
    if has_queue_faults && world.chance(0.6) {
        world.queues_mut().has_delays = true;
        world.use_cluster_time();
    }
    if world.chance(0.8) {
        world.queues_mut().has_redeliveries = true;
        world.add_command(procedure(6, redeliveries::redeliver));
    }
    world.add_command(procedure(IDLE_WEIGHT, |_, _| Ok(())));
    for key in COMMANDS {
        if world.chance(0.8) {
            world.add_command(commands::role(key));
        }
    }
    if seed % 3 == 2 {
        world.add_command(kafka_commands::role(kafka::ApiKey::DeleteRecords));
    }
    world.run_with_operator(if has_queue_faults {
        World::run_queue_faults
    } else {
        World::run_careless_faults
    })
}

impl World {
    fn run_queue_faults(&mut self) -> Checked {
        let scope = self.options.scope;
        let end = (self.clock.now + FAULT_PHASE).min(scope.until.unwrap_or(u64::MAX));
        while self.clock.now < end {
            self.run_until(self.clock.now + SECOND)?;
            let is_whole = self.nodes.values().all(|node| node.process.is_some());
            match self.records.rng.random_range(0..10) {
                0..3 if is_whole && !scope.excludes(FaultKind::Partitions) => self.depose_lock_holder()?,
                3 if !scope.excludes(FaultKind::Clocks) => self.step_wall_clock(),
                4..7 => self.run_one_fault()?,
                7..9 if is_whole && !scope.excludes(FaultKind::Crashes) => self.plan_stop(),
                _ => {}
            }
        }
        Ok(())
    }

    /// Cuts off a vnode's leader that has records to deliver. One of its own workers asks for them only when a
    /// successor may have finished them. Another, of the ordered group, goes on renewing its locks there.
    fn depose_lock_holder(&mut self) -> Checked {
        let topic = self.pick_topic(is_consumable);
        let Some(leader) = topic.and_then(|topic| self.vnode_leader_of(topic)) else { return Ok(()) };
        let straggler = self.pick(&[STRICT, LOOSE]) * WORKERS_PER_GROUP;
        for index in [straggler, ORDERED * WORKERS_PER_GROUP] {
            self.drop_share_session(index);
            self.worker(index).next_node = Some(leader);
            self.worker(index).idle_until = 0;
        }
        self.run_until(self.clock.now + SECOND / 2)?;

        let cut_at = self.clock.now + SECOND / 2;
        for worker in self.queues_mut().workers.iter_mut().filter(|worker| worker.group != ORDERED) {
            worker.idle_until = worker.idle_until.max(cut_at);
        }
        let delay = self.records.rng.random_range(SECOND / 4..2 * SECOND);
        self.worker(straggler).idle_until = cut_at + delay;
        self.run_until(cut_at)?;

        self.clock.log(|| format!("node {leader} is cut off, with worker {straggler}"));
        for other in self.ids().into_iter().filter(|other| *other != leader) {
            self.network.links.cut.extend([(leader, other), (other, leader)]);
        }
        self.disconnect_all(leader, 50_000);
        self.summary.partitions += 1;
        self.run_until(cut_at + delay + SECOND / 2)?;
        self.heal_network();
        Ok(())
    }

    fn step_wall_clock(&mut self) {
        self.careless().model.has_clock_steps = true;
        if queues(self).has_delays {
            // The cluster time follows a majority, which must stay right.
            let error_ms = self.pick(&[-CLOCK_STEP_MS, -60_000, 0, 60_000, CLOCK_STEP_MS]);
            self.set_clock_errors(&self.ids()[..1], error_ms);
            return;
        }
        let id = self.pick(&self.ids());
        let skew_ms = self.records.rng.random_range(-CLOCK_STEP_MS..CLOCK_STEP_MS);
        self.clock.log(|| format!("the clock of node {id} is skewed by {skew_ms} ms"));
        self.node(id).skew_ms = skew_ms;
    }
}
