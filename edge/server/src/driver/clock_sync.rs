//! Drives [`ClusterClock`]: exchanges clock samples with peers, and reports skew and retention holds.

use std::time::Duration;

use broker::cluster_clock::{ClusterClock, PROBE_INTERVAL, Reading, Step, TOLERANCE_MS};
use broker::{Actions, Event, Node, PeerEvent};
use peer::Message;
use types::collections::SortedSet;
use types::{Instant, NodeId, WallTime};

use crate::boot::clock_steps::ClockSteps;
use crate::cluster::PeerRouter;
use crate::metrics::MaintenanceSeries;

/// Minimum interval between repeats of a warning. A shorter hold is normal while nodes restart.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The source of the node's wall-clock time.
#[derive(Debug, Default)]
pub(super) struct ClockSync {
    clock: ClusterClock,
    steps: ClockSteps,
    /// The local clocks at the start of the current batch.
    now: Instant,
    wall: WallTime,
    /// The reading that the node last received.
    reading: Reading,
    connected: SortedSet<NodeId>,
    /// Whether the node has started serving, and so knows the registered nodes.
    is_serving: bool,
    tick_due: Instant,
    skew_warning_due: Instant,
    /// `None` unless retention is held.
    hold_warning_due: Option<Instant>,
    logged_step: Option<Step>,
    /// The last confirmed time less the monotonic clock, which changes only in a step.
    logged_origin: Option<u64>,
}

impl ClockSync {
    pub(super) fn new(steps: ClockSteps) -> Self {
        let clock = ClusterClock::new(steps.saved().clone());
        let logged_step = steps.saved().steps.last().copied();
        Self { clock, steps, logged_step, ..Self::default() }
    }

    pub(super) fn set_local_clocks(&mut self, now: Instant, wall: WallTime) {
        (self.now, self.wall) = (now, wall);
        if let Some(downtime_ms) = self.steps.take_downtime_ms() {
            self.clock.set_downtime(now, downtime_ms);
        }
    }

    /// Passes the cluster time to the node.
    pub(super) fn update_node(&mut self, node: &mut Node, actions: &mut Actions) {
        let reading = self.clock.read(self.now, self.wall);
        node.step(self.now, Event::WallClock(reading.time), actions);
        if let Some(status) = self.clock.take_status() {
            node.step(self.now, Event::Clock(status), actions);
        }
        self.steps.record(self.clock.history());
        self.reading = reading;
    }

    pub(super) fn reading(&self) -> Reading {
        self.reading
    }

    pub(super) fn on_serving(&mut self, node: &Node) {
        (self.is_serving, self.tick_due) = (true, self.now);
        self.on_peers_changed(node);
    }

    pub(super) fn on_peers_changed(&mut self, node: &Node) {
        if self.is_serving {
            self.clock.set_peers(node.registered_peers());
        }
    }

    /// Handles and removes the clock messages in `events`. Returns whether there was a sample among them.
    pub(super) fn intercept(&mut self, events: &mut Vec<Event>, router: &mut PeerRouter) -> bool {
        let mut sampled = false;
        events.retain(|event| match event {
            Event::Peer(node, PeerEvent::Up) => {
                // This probe precedes the node's own requests, so that a starting node learns the time first.
                router.send(*node, Message::ClockProbe(self.now));
                self.connected.insert(*node);
                true
            }
            Event::Peer(node, PeerEvent::Down) => {
                self.connected.remove(node);
                true
            }
            Event::Peer(node, PeerEvent::Message(Message::ClockProbe(probed_at))) => {
                router.send(*node, Message::ClockSample(self.clock.sample(self.now, *probed_at)));
                false
            }
            Event::Peer(node, PeerEvent::Message(Message::ClockSample(sample))) => {
                self.clock.on_sample(self.now, *node, sample.clone());
                sampled = true;
                false
            }
            _ => true,
        });
        sampled
    }

    /// When [`Self::tick`] next has work.
    pub(super) fn next_tick(&self) -> Instant {
        self.tick_due
    }

    /// Probes the peers and reports the last reading, if that is due.
    pub(super) fn tick(&mut self, router: &mut PeerRouter, metrics: &MaintenanceSeries) {
        if self.now < self.tick_due {
            return;
        }
        self.tick_due = self.now.plus(PROBE_INTERVAL);
        for node in self.clock.peers_to_probe(self.now, self.connected.iter().copied()) {
            router.send(node, Message::ClockProbe(self.now));
        }
        metrics.clock_skew.set(self.reading.skew_ms as f64 / 1000.0);
        metrics.retention_held.set((!self.reading.is_confirmed).into());
        if self.is_serving {
            self.log();
        }
    }

    fn log(&mut self) {
        let Reading { skew_ms, is_confirmed, .. } = self.reading;
        let retention_held = !is_confirmed;
        let next = self.now.plus(WARNING_INTERVAL);
        if skew_ms.unsigned_abs() > TOLERANCE_MS && self.now >= self.skew_warning_due {
            self.skew_warning_due = next;
            tracing::warn!(skew_ms, retention_held, "wall clock is skewed; using the cluster time instead");
        }
        if !retention_held {
            self.hold_warning_due = None;
            let step = self.clock.history().steps.last().copied();
            let logged = std::mem::replace(&mut self.logged_step, step);
            // A step back shortens earlier steps, which is no news.
            if let Some(step) = step.filter(|step| logged.is_none_or(|logged| step.to > logged.to)) {
                tracing::warn!(step_ms = step.by_ms, "time moved ahead; retention does not count the step");
            }
            let elapsed_ms = self.now.0 / 1000;
            let origin = self.reading.time.0.saturating_sub(elapsed_ms);
            if self.logged_origin.replace(origin).is_some_and(|before| before.abs_diff(origin) > TOLERANCE_MS)
            {
                tracing::info!(time_ms = self.reading.time.0, "cluster time stepped");
            }
        } else if self.now >= *self.hold_warning_due.get_or_insert(next) {
            self.hold_warning_due = Some(next);
            let connected_peers = self.connected.len();
            tracing::warn!(skew_ms, connected_peers, "retention by age is held; the time is unconfirmed");
        }
    }
}
