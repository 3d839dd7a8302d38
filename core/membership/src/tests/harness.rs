//! An in-memory cluster with a controllable network and clock.

use std::time::Duration;

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};
use types::{Incarnation, Instant, NodeId};

use crate::{Action, Address, Config, Event, Key, MemberView, Membership, Status, Tuning};

pub(super) const CONTROL_PLANE: u128 = 77;

pub(super) fn address(name: &str) -> Address {
    Address::new(name.as_bytes()).unwrap()
}

pub(super) fn key() -> Key {
    Key::from_secret(b"secret", CONTROL_PLANE)
}

/// The configuration of one process of `node`, at address `addr`.
pub(super) fn config(node: u128, addr: &str, incarnation: u64) -> Config {
    Config {
        node: NodeId(node),
        name: format!("node-{node}").into(),
        address: address(addr),
        incarnation: Incarnation(incarnation),
        ceiling: Incarnation(incarnation + 1023),
        control_plane: CONTROL_PLANE,
        key: key(),
        tuning: Tuning::default(),
    }
}

#[derive(Debug)]
enum SimEvent {
    Deliver(Address, Bytes),
    Wake(Address, Instant),
}

/// Processes by address.
#[derive(Default)]
pub(super) struct Cluster {
    pub(super) now: u64,
    pub(super) processes: SortedMap<Address, Membership>,
    /// The actions that each process emitted, except sends and wakeups.
    pub(super) actions: SortedMap<Address, Vec<Action>>,
    /// Addresses that can neither send nor receive.
    pub(super) isolated: SortedSet<Address>,
    /// Processes whose events are held back.
    pub(super) paused: SortedSet<Address>,
    /// Whether `Action::Reserve` completes immediately.
    pub(super) auto_persist: bool,
    wake_at: SortedMap<Address, Instant>,
    queue: SortedMap<(u64, u64), SimEvent>,
    sequence: u64,
}

impl Cluster {
    pub(super) fn new() -> Self {
        Self { now: 1_000_000, auto_persist: true, ..Self::default() }
    }

    /// Starts `count` nodes at `a1:1`, `a2:1`, ... with incarnation 10 and the first as seed, and runs until
    /// they converge.
    pub(super) fn with_nodes(count: u128) -> Self {
        let mut cluster = Self::new();
        for node in 1..=count {
            cluster.start(config(node, &format!("a{node}:1"), 10), &["a1:1"]);
        }
        cluster.run_until(30, |cluster| {
            let peer_count = usize::try_from(count).unwrap() - 1;
            cluster.processes.values().all(|process| {
                process.members().filter(|m| m.status == Status::Alive && m.digest.is_some()).count()
                    == peer_count
            })
        });
        cluster
    }

    pub(super) fn start(&mut self, config: Config, seeds: &[&str]) {
        let addr = config.address.clone();
        self.sequence += 1;
        self.processes.insert(addr.clone(), Membership::new(config, self.sequence));
        self.feed(&addr, Event::SetSeeds(seeds.iter().map(|seed| address(seed)).collect()));
        self.feed(&addr, Event::Start);
    }

    pub(super) fn kill(&mut self, addr: &str) {
        self.processes.remove(&address(addr)).expect("the process is running");
    }

    pub(super) fn feed(&mut self, addr: &Address, event: Event) -> Vec<Action> {
        let now = Instant(self.now);
        let Some(process) = self.processes.get_mut(addr) else { return vec![] };
        let mut out = Vec::new();
        process.step(now, event, &mut out);
        for action in out.clone() {
            match action {
                Action::Send { to, bytes } => {
                    if !self.isolated.contains(addr) && !self.isolated.contains(&to) {
                        self.schedule(self.now + 500, SimEvent::Deliver(to, bytes));
                    }
                }
                Action::WakeAt(due) => {
                    self.wake_at.insert(addr.clone(), due);
                    self.schedule(due.0.max(self.now), SimEvent::Wake(addr.clone(), due));
                }
                Action::Reserve(ceiling) => {
                    self.actions.entry(addr.clone()).or_default().push(action);
                    if self.auto_persist {
                        self.feed(addr, Event::Reserved(ceiling));
                    }
                }
                _ => self.actions.entry(addr.clone()).or_default().push(action),
            }
        }
        out
    }

    fn schedule(&mut self, time: u64, sim_event: SimEvent) {
        self.sequence += 1;
        self.queue.insert((time, self.sequence), sim_event);
    }

    pub(super) fn run(&mut self, duration: Duration) {
        let end = Instant(self.now).plus(duration).0;
        while let Some((&(time, sequence), _)) = self.queue.first_key_value() {
            if time > end {
                break;
            }
            let sim_event = self.queue.remove(&(time, sequence)).unwrap();
            self.now = self.now.max(time);
            let (SimEvent::Deliver(to, _) | SimEvent::Wake(to, _)) = &sim_event;
            if self.paused.contains(to) {
                // Deliver it after the process resumes.
                self.schedule(end.max(time) + 1, sim_event);
                continue;
            }
            match sim_event {
                SimEvent::Deliver(to, bytes) => {
                    self.feed(&to, Event::Packet(bytes));
                }
                SimEvent::Wake(to, due) => {
                    if self.wake_at.get(&to) == Some(&due) {
                        self.feed(&to, Event::Timer);
                    }
                }
            }
        }
        self.now = end;
    }

    /// Runs until `done` holds and returns the elapsed milliseconds. Panics after `seconds`.
    #[track_caller]
    pub(super) fn run_until(&mut self, seconds: u64, done: impl Fn(&Self) -> bool) -> u64 {
        let started_at = self.now;
        while !done(self) {
            assert!(self.now < started_at + seconds * 1_000_000, "timed out waiting for the condition");
            self.run(Duration::from_millis(10));
        }
        (self.now - started_at) / 1000
    }

    pub(super) fn view(&self, addr: &str, member: u128) -> Option<MemberView> {
        self.processes[&address(addr)].member(NodeId(member))
    }

    pub(super) fn status(&self, addr: &str, member: u128) -> Option<Status> {
        self.view(addr, member).map(|view| view.status)
    }

    pub(super) fn actions(&self, addr: &str) -> &[Action] {
        self.actions.get(&address(addr)).map_or(&[], Vec::as_slice)
    }

    /// Whether the process at `addr` ever reported `member` with this status.
    pub(super) fn saw_status(&self, addr: &str, member: u128, status: Status) -> bool {
        self.actions(addr).iter().any(
            |action| matches!(action, Action::Changed(view) if view.node == NodeId(member) && view.status == status),
        )
    }
}
