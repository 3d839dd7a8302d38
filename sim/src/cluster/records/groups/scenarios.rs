//! Slow and blocked members with the default timeouts, on a healthy cluster.

use super::Groups;
use crate::cluster::client::Op;
use crate::cluster::records::scenarios::three_node_world;
use crate::cluster::world::World;
use crate::harness::{Options, Outcome, Simulation};
use crate::invariants::{Violation, ensure};

const SECOND: u64 = 1_000_000;

/// Two members need 4 s per record. The second starts within about that time, and no record is repeated. Then the
/// first blocks: it loses its ranges after 5 minutes, and rejoins only when it reads again.
pub fn slow_and_blocked_members(seed: u64, options: Options) -> Outcome {
    let mut world = three_node_world(seed, options);
    world.run_script(|world| {
        let (_, [node, ..]) = world.setup_segment()?;
        for range in 0..3 {
            let split = wire::Request::SplitRange { topic: Some("r0".into()), range };
            world.send_request(node, Op::Split("r0".to_owned()), broker::Request::Wire(split))?;
            world.run_members(1)?;
        }
        expect(world.pipeline_ranges().len() == 4, "the topic has not split")?;
        for _ in 0..15 {
            let keys = (0..100).map(|key| Some(key.to_string().into())).collect();
            world.produce_keys(node, 0, keys)?;
            world.wait_for(|world| {
                Ok((!world.records.producers[0].is_idle()).then(|| "producing".to_owned()))
            })?;
        }
        world.records.groups = Groups::of_applications(2, 0);
        world.records.groups.seats.iter_mut().for_each(|seat| seat.record_micros = Some(4 * SECOND));
        world.records.groups.seats[1].is_stopped = true;
        world.run_members(10 + seed % 4)?;
        world.records.groups.seats[1].is_stopped = false;
        world.run_members(6)?;
        expect(world.records.groups.seats[1].received > 0, "the second member has not started")?;
        world.run_members(330)?;
        expect(world.summary.redelivered == 0, "a record was repeated")?;
        expect(
            world.records.groups.seats.iter().all(|seat| seat.evictions == 0),
            "a slow member was evicted",
        )?;

        world.block_first_member(u64::MAX);
        world.run_members(290)?;
        expect(!world.records.groups.running[&0].inbox.is_paused(), "the member was evicted early")?;
        world.records.groups.seats[1].record_micros = None;
        world.run_members(20)?;
        expect(world.records.groups.running[&0].inbox.is_paused(), "the blocked member was not evicted")?;
        world.run_members(100)?;
        expect(world.find_undelivered().is_none(), "the other member has not taken over")?;
        expect(world.summary.redelivered == 1, "not only the record that blocked was repeated")?;

        world.block_first_member(0);
        world.run_members(2)?;
        let groups = &world.records.groups;
        expect(groups.seats[0].evictions == 1 && !groups.running[&0].inbox.is_paused(), "it has not rejoined")
    })
}

fn expect(holds: bool, otherwise: &str) -> Result<(), Violation> {
    ensure(holds, "SCENARIO", || otherwise.to_owned())
}

impl World {
    fn block_first_member(&mut self, until: u64) {
        self.records.groups.running.get_mut(&0).expect("it runs").busy_until = until;
    }

    fn run_members(&mut self, seconds: u64) -> Result<(), Violation> {
        for _ in 0..seconds * 20 {
            self.run_until(self.clock.now + SECOND / 20)?;
            self.members_tick()?;
        }
        Ok(())
    }
}
