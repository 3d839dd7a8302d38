//! A simulated machine: its two disks, its clocks and its current process.

use std::collections::VecDeque;

use broker::{Event, Priority};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, WallTime};

use super::peer_link::PeerLinks;
use crate::disk::{Faults, SimDisk};

/// Wall-clock time at the start of a run, in Unix milliseconds.
pub(crate) const WALL_MS: u64 = 1_700_000_000_000;

/// One process of a node, as (node id, boot id).
pub(crate) type ProcessId = (NodeId, u64);

/// A node. Its disks outlive its processes. `N` and `P` are what its world keeps about it and about its process.
pub(crate) struct Machine<N, P> {
    /// Incremented on each boot, so events for earlier processes can be dropped.
    pub(crate) boot_id: u64,
    /// Indexed by [`broker::Volume`].
    pub(crate) disks: [SimDisk; 2],
    pub(crate) process: Option<Process<P>>,
    /// Virtual time until which the process is paused.
    pub(crate) paused_until: u64,
    /// Virtual time until which each disk does nothing.
    pub(crate) hung_until: [u64; 2],
    /// Wall-clock skew in milliseconds.
    pub(crate) skew_ms: i64,
    pub(crate) state: N,
}

/// A running process.
pub(crate) struct Process<P> {
    pub(crate) node: broker::Node,
    pub(crate) ready: bool,
    /// The node stopped with a fatal error.
    pub(crate) stopped: bool,
    /// An event batch is open, and its buffered work has not been flushed. The world opens it.
    pub(crate) is_batching: bool,
    /// The virtual time of the node's latest timer.
    pub(crate) wake_at: Option<u64>,
    /// The peers that the node wants connections to.
    pub(crate) peers: SortedSet<NodeId>,
    /// Number of the current connection to each peer, as this process sees it.
    pub(crate) connections: SortedMap<NodeId, u64>,
    pub(crate) state: P,
    /// Offset of the node's monotonic clock from virtual time.
    pub(super) clock_offset: u64,
    pub(super) links: PeerLinks,
    /// What the world has sent during a pause, oldest first.
    pub(super) input: VecDeque<Event>,
    /// Whether each disk has a step in the queue.
    pub(super) is_disk_busy: [bool; 2],
    /// Number of disk completions not yet delivered to the node.
    pub(super) completions: usize,
    /// Number of unfinished tasks that readers wait for.
    read_tasks: usize,
    other_tasks: usize,
}

impl<N, P> Machine<N, P> {
    /// A machine with empty disks and no process. `seed` drives its disks, and `run_seed` picks their threads.
    pub(crate) fn new(seed: u64, run_seed: u64, faults: &Faults, state: N) -> Self {
        let disk = |disk_seed| SimDisk::new(disk_seed, faults.clone()).with_ordering_for_seed(run_seed);
        Self {
            boot_id: 0,
            disks: [disk(seed), disk(!seed)],
            process: None,
            paused_until: 0,
            hung_until: [0; 2],
            skew_ms: 0,
            state,
        }
    }

    /// Starts a process, whose first event must be [`broker::Event::Start`].
    pub(crate) fn boot(&mut self, node: broker::Node, clock_offset: u64, state: P) {
        self.boot_id += 1;
        self.paused_until = 0;
        self.process = Some(Process {
            node,
            ready: false,
            stopped: false,
            is_batching: false,
            wake_at: None,
            peers: SortedSet::new(),
            connections: SortedMap::new(),
            state,
            clock_offset,
            links: PeerLinks::default(),
            input: VecDeque::new(),
            is_disk_busy: [false; 2],
            completions: 0,
            read_tasks: 0,
            other_tasks: 0,
        });
    }

    /// Cuts the power or kills the process. Returns the process, if there was one.
    pub(crate) fn crash(&mut self, power_loss: bool) -> Option<Process<P>> {
        for disk in &mut self.disks {
            if power_loss {
                disk.crash();
            } else {
                disk.kill();
            }
        }
        self.process.take()
    }

    /// Ends the injected errors and delays. What a power loss does to directories belongs to the disk, and stays.
    pub(crate) fn clear_disk_faults(&mut self) {
        for disk in &mut self.disks {
            disk.clear_injections();
            let dir_entry_loss = disk.faults_mut().dir_entry_loss;
            *disk.faults_mut() = Faults { dir_entry_loss, ..Faults::none() };
        }
    }

    /// Reads the wall clock at virtual time `now`.
    pub(crate) fn wall(&self, now: u64) -> WallTime {
        WallTime((WALL_MS + now / 1000).saturating_add_signed(self.skew_ms))
    }

    /// Whether the process waits for a disk job, or for a task that a reader needs.
    pub(crate) fn awaits_io(&self) -> bool {
        let has_jobs = self.disks.iter().any(|disk| disk.outstanding() > 0);
        self.process.as_ref().is_some_and(|process| has_jobs || process.completions + process.read_tasks > 0)
    }

    /// Whether the process waits for any disk job or task.
    pub(crate) fn is_busy(&self) -> bool {
        self.awaits_io() || self.process.as_ref().is_some_and(|process| process.other_tasks > 0)
    }
}

impl<P> Process<P> {
    /// Reads the monotonic clock at virtual time `now`.
    pub(crate) fn instant(&self, now: u64) -> Instant {
        Instant(self.clock_offset + now)
    }

    pub(super) fn task_count(&mut self, priority: Priority) -> &mut usize {
        if priority == Priority::Read { &mut self.read_tasks } else { &mut self.other_tasks }
    }
}
