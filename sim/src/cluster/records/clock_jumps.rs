//! Large clock jumps with retention by age, in some seeds of the `loss` world.
//!
//! The nodes of these seeds run [`ClusterClock`] from their first boot, as the server does. The jumps come
//! once the cluster has healed, so that progress can be required while a clock is wrong.
//!
//! - `EXPIRED-EARLY`: no segment expires before its age limit has passed in true time.
//! - `CLOCK`: seal times are right while a minority is wrong, and again after any correction.

use std::time::Duration;

use broker::cluster_clock::{ClusterClock, PROBE_INTERVAL, TOLERANCE_MS};
use broker::{Config, Event, PeerEvent};
use metadata::vnode::{Segment, Vnode};
use peer::Message;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use types::collections::SortedMap;
use types::{Instant, NodeId, SegmentId, WallTime};

use crate::cluster::world::World;
use crate::driver::{WALL_MS, peer_link};
use crate::harness::shrink::FaultKind;
use crate::invariants::{Violation, ensure};

const SECOND: u64 = 1_000_000;
const DAY_MS: i64 = 86_400_000;
const AGE_MAX_MS: u64 = 12_000;
/// A step is measured from two samples, and each may be off by half of its round trip.
const SAMPLE_ERROR_MS: u64 = 2000;

#[derive(Debug, Default)]
pub(in crate::cluster) struct Clocks {
    nodes: SortedMap<NodeId, NodeClock>,
    /// The virtual time at which each segment opened.
    pub(in crate::cluster) opened_at: SortedMap<SegmentId, u64>,
    /// Another world needs the cluster time, and has its own retention.
    is_only_time: bool,
}

#[derive(Debug, Default)]
struct NodeClock {
    clock: ClusterClock,
    error_ms: i64,
    boot_id: u64,
    is_serving: bool,
    probe_due: Instant,
}

impl Clocks {
    pub(super) fn configure(&self, config: &mut Config) {
        if self.is_only_time {
            return;
        }
        config.set_limit("retention.range.bytes", None);
        config.set("retention.ms", AGE_MAX_MS);
        // The admin workload may delete a bound policy, after which the topic would keep everything.
        config.set("retention.undefined.policy.ms", AGE_MAX_MS);
        config.segment_age = Some(Duration::from_secs(3));
    }
}

impl World {
    /// Has the nodes of another world run [`ClusterClock`]. Call it before they boot.
    pub(super) fn use_cluster_time(&mut self) {
        self.records.loss.clocks = Some(Clocks { is_only_time: true, ..Clocks::default() });
    }

    fn true_time(&self) -> u64 {
        WALL_MS + self.clock.now / 1000
    }

    /// Returns a node's cluster time and any new status, and sends due probes. `None` in other seeds.
    pub(in crate::cluster) fn read_cluster_clock(&mut self, id: NodeId) -> Option<(WallTime, Option<Event>)> {
        self.records.loss.clocks.as_ref()?;
        let now = self.clock(id);
        let true_time = self.true_time();
        let node = &self.nodes[&id];
        let process = node.process.as_ref()?;
        let own = self.records.loss.clocks.as_mut()?.nodes.entry(id).or_default();
        if own.boot_id != node.boot_id {
            let clock = ClusterClock::new(own.clock.history().clone());
            *own = NodeClock { clock, error_ms: own.error_ms, boot_id: node.boot_id, ..NodeClock::default() };
        }
        let mut connected = Vec::new();
        if now >= own.probe_due || own.is_serving != process.ready {
            (own.probe_due, own.is_serving) = (now.plus(PROBE_INTERVAL), process.ready);
            connected.extend(process.connections.keys().copied());
            if process.ready {
                own.clock.set_peers(process.node.registered_peers());
            }
        }
        let time = own.clock.read(now, WallTime(true_time.saturating_add_signed(own.error_ms))).time;
        let status = own.clock.take_status().map(Event::Clock);
        for to in own.clock.peers_to_probe(now, connected) {
            peer_link::send_message(self, id, to, &Message::ClockProbe(now));
        }
        Some((time, status))
    }

    /// Handles clock messages as the server does. Returns the event that the node gets.
    pub(in crate::cluster) fn intercept_clock_event(&mut self, id: NodeId, event: Event) -> Event {
        let now = self.clock(id);
        let Some(own) = self.node_clock(id) else { return event };
        match event {
            Event::Peer(from, PeerEvent::Up) => {
                peer_link::send_message(self, id, from, &Message::ClockProbe(now));
                return event;
            }
            Event::Peer(from, PeerEvent::Message(Message::ClockProbe(probed_at))) => {
                let sample = own.clock.sample(now, probed_at);
                peer_link::send_message(self, id, from, &Message::ClockSample(sample));
            }
            Event::Peer(from, PeerEvent::Message(Message::ClockSample(sample))) => {
                own.clock.on_sample(now, from, sample);
            }
            _ => return event,
        }
        Event::Timer
    }

    fn node_clock(&mut self, id: NodeId) -> Option<&mut NodeClock> {
        self.records.loss.clocks.as_mut()?.nodes.get_mut(&id)
    }

    pub(super) fn check_expiry_time(&self, segment: SegmentId) -> Result<(), Violation> {
        let clocks = self.records.loss.clocks.as_ref().filter(|clocks| !clocks.is_only_time);
        let opened_at = clocks.and_then(|clocks| clocks.opened_at.get(&segment));
        let Some(age_ms) = opened_at.map(|at| (self.clock.now - at) / 1000) else { return Ok(()) };
        ensure(age_ms + SAMPLE_ERROR_MS >= AGE_MAX_MS, "EXPIRED-EARLY", || {
            format!("{segment} expired {age_ms} ms after it opened")
        })
    }

    /// Sets a minority of the clocks wrong, or all of them ahead, and corrects them. Returns whether it did.
    pub(super) fn run_clock_jump(&mut self) -> Result<bool, Violation> {
        if self.records.loss.clocks.is_none() || self.options.scope.excludes(FaultKind::Clocks) {
            return Ok(false);
        }
        let mut rng = SmallRng::seed_from_u64(self.seed ^ 0x636c_6f63_6b6a_756d);
        self.wait(Self::convergence_blocker)?;
        let slowdown = std::mem::replace(&mut self.records.slowdown, 20);
        let mut wrong = self.ids();
        let count = wrong.len();
        let first = rng.random_range(0..wrong.len());
        let is_minority = count >= 3 && rng.random_bool(0.6);
        let mut error_ms = [DAY_MS / 24, 30 * DAY_MS, 3650 * DAY_MS][rng.random_range(0..3)];
        if is_minority {
            wrong.rotate_left(first);
            wrong.truncate((count - 1) / 2);
            error_ms *= if rng.random_bool(0.3) { -1 } else { 1 };
        }
        self.summary.clock_jumps += 1;
        self.write_for(6, &mut rng)?;
        self.set_clock_errors(&wrong, error_ms);
        if (is_minority || count == 1) && rng.random() {
            self.stop_process(wrong[0], true);
            self.boot(wrong[0])?;
            self.wait(Self::convergence_blocker)?;
        }
        self.write_for(5, &mut rng)?;
        if is_minority {
            self.check_time_is_right(&mut rng)?;
        }
        self.set_clock_errors(&wrong, 0);
        self.write_for(4, &mut rng)?;
        if !is_minority {
            self.check_time_is_right(&mut rng)?;
        }
        self.records.slowdown = slowdown;
        Ok(true)
    }

    pub(super) fn set_clock_errors(&mut self, ids: &[NodeId], error_ms: i64) {
        for id in ids {
            self.clock.log(|| format!("the clock of node {id} is off by {error_ms} ms"));
            self.node_clock(*id).expect("every node has booted").error_ms = error_ms;
        }
    }

    fn write_for(&mut self, seconds: u64, rng: &mut SmallRng) -> Result<(), Violation> {
        let ids = self.ids();
        for _ in 0..seconds {
            for topic in 0..self.records.topics.len() {
                self.write_every_range(ids[rng.random_range(0..ids.len())], topic)?;
            }
            self.run_until(self.clock.now + SECOND)?;
        }
        Ok(())
    }

    fn record_segments(&self) -> impl Iterator<Item = (SegmentId, &Segment)> {
        self.records.topics.iter().filter_map(|topic| self.latest_state_of(topic)).flat_map(Vnode::segments)
    }

    /// Requires that segments opened from now on are sealed at the true time, and that the sealed ones
    /// expire.
    fn check_time_is_right(&mut self, rng: &mut SmallRng) -> Result<(), Violation> {
        let since = self.true_time();
        let was_sealed: SortedMap<SegmentId, bool> =
            self.record_segments().map(|(id, segment)| (id, !segment.is_active())).collect();
        self.write_for(12, rng)?;
        let right = since - TOLERANCE_MS..self.true_time() + TOLERANCE_MS;
        for (id, segment) in self.record_segments().filter(|(id, _)| !was_sealed.contains_key(id)) {
            ensure(segment.sealed_at().is_none_or(|at| right.contains(&at.0)), "CLOCK", || {
                format!("{id} was not sealed within {right:?}: {segment:?}")
            })?;
        }
        self.wait_for(|world| {
            let kept = world.record_segments().find(|(id, _)| was_sealed.get(id) == Some(&true));
            Ok(kept.map(|(id, segment)| format!("{id} does not expire: {segment:?}")))
        })
    }
}
