//! The process lifecycle: boots the node, feeds it events, performs its actions and crashes it.

use broker::test_hooks::TestHooks;
use broker::{Action, Actions, Event, LogEvent, Node, Priority, Reply, Volume};
use rand::Rng;
use storage::disk::{Completion, Disk};
use types::cursor::Cursor;
use types::{Instant, WallTime, limits};
use wire::{Payload, Reason};

use super::audit::AuditTrigger;
use super::model::BootId;
use super::world::{SimEvent, World};
use crate::disk::SimDisk;
use crate::invariants::{Violation, delivery, ensure, resources};

/// Allowance for disk jobs not caused by a request: opens, zero fills, end checkpoints, and two jobs for each
/// of up to 64 concurrent replica removals.
const BACKGROUND_JOBS_MAX: usize = 100 + 2 * 64;

/// A running process.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) node: Node,
    /// Offset of the node's monotonic clock from virtual time, chosen at random on each boot.
    clock_offset: u64,
    pub(super) ready: bool,
    /// Startup disk jobs still outstanding when the node became ready.
    start_jobs: usize,
    /// The node stopped with a fatal error.
    pub(super) stopped: bool,
    /// The metadata log failed, which requires a restart.
    pub(super) metadata_stopped: bool,
    /// A replica or directory is unusable until the next boot, because a `copy.meta` was unreadable at
    /// startup or a directory fsync failed.
    pub(super) out_of_service: bool,
    wake_at: Option<u64>,
    /// Whether each disk has a step in the queue.
    busy: [bool; 2],
    /// Number of disk completions not yet delivered to the node.
    completions: usize,
    /// Number of unfinished tasks that readers wait for.
    read_tasks: usize,
    /// Events were handled since the last flush.
    batching: bool,
}

impl Process {
    pub(super) fn needs_restart(&self) -> bool {
        self.stopped || self.metadata_stopped || self.out_of_service
    }
}

/// Wall-clock time at the start of a run, in Unix milliseconds.
const WALL_MS: u64 = 1_700_000_000_000;

impl World {
    pub(super) fn start_process(&mut self) -> Result<(), Violation> {
        if self.process.is_some() {
            return Ok(());
        }
        self.choose_faults();
        let mut config = self.config.clone();
        config.seed = self.fault_rng.random();
        config.store.seed = self.fault_rng.random();
        config.raft_log.seed = self.fault_rng.random();
        self.clock.log(|| format!("== boot {}", self.model.boot_id));
        self.process = Some(Process {
            node: Node::new(config),
            clock_offset: self.fault_rng.random_range(0..1 << 40),
            ready: false,
            start_jobs: 0,
            stopped: false,
            metadata_stopped: false,
            out_of_service: false,
            wake_at: None,
            busy: [false; 2],
            completions: 0,
            read_tasks: 0,
            batching: false,
        });
        self.step(Event::Start)
    }

    /// Crashes the process if `boot_id` is still the current boot.
    pub(super) fn crash_if_current(&mut self, boot_id: BootId) {
        if self.healing || self.model.boot_id != boot_id {
            return;
        }
        let Some(process) = &self.process else { return };
        // The last process may survive into the heal phase, where it must recover without a restart.
        if self.boots_left == 1
            && process.ready
            && !process.needs_restart()
            && self.fault_rng.random_bool(0.6)
        {
            self.boots_left = 0;
        } else {
            self.crash();
        }
    }

    /// Ends the process with a power loss or a kill, and schedules the next boot.
    pub(super) fn crash(&mut self) {
        let power_loss = self.fault_rng.random_bool(0.6);
        self.clock.log(|| {
            format!("== {} in boot {}", if power_loss { "POWER LOSS" } else { "KILL" }, self.model.boot_id)
        });
        for disk in &mut self.disks {
            if power_loss {
                disk.crash();
            } else {
                disk.kill();
            }
        }
        self.record_crash_point();
        self.process = None;
        self.mark_in_flight_unknown();
        self.in_flight.clear();
        self.dropped.clear();
        self.close_all();
        self.model.on_crash(power_loss);
        self.logins.on_crash();
        self.audit.on_crash();
        self.summary.boots += 1;
        self.boots_left = self.boots_left.saturating_sub(1);
        let pause = self.fault_rng.random_range(0..2_000_000);
        self.clock.schedule_in(pause, SimEvent::Start);
    }

    /// Feeds one event to the node and performs the resulting actions.
    pub(super) fn step(&mut self, event: Event) -> Result<(), Violation> {
        let wall = self.wall_ms();
        self.model.wall_max = self.model.wall_max.max(wall);
        let Some(process) = &mut self.process else { return Ok(()) };
        let now = Instant(process.clock_offset + self.clock.now);
        let mut actions = Actions::new();
        process.node.step(now, Event::WallClock(WallTime(wall)), &mut actions);
        process.node.step(now, event, &mut actions);
        let batching = std::mem::replace(&mut process.batching, true);
        for action in causes_first(actions) {
            self.perform(action)?;
        }
        self.audit_changes()?;
        if self.rng.random_bool(0.6) {
            return self.flush();
        }
        // Leave the batch open for more events.
        if !batching {
            let delay = self.rng.random_range(0..30);
            self.clock.schedule_in(delay, SimEvent::Flush(self.model.boot_id));
        }
        self.check_idle()
    }

    /// Ends the event batch if `boot_id` is still the current boot.
    pub(super) fn flush_if_current(&mut self, boot_id: BootId) -> Result<(), Violation> {
        if self.model.boot_id == boot_id { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Violation> {
        let Some(process) = &mut self.process else { return Ok(()) };
        process.batching = false;
        let mut actions = Actions::new();
        process.node.flush(&mut actions);
        for action in causes_first(actions) {
            self.perform(action)?;
        }
        self.audit_changes()?;
        self.check_idle()
    }

    /// The node's wall-clock time in milliseconds.
    pub(super) fn wall_ms(&self) -> u64 {
        (WALL_MS + self.clock.now / 1000).saturating_add_signed(self.fault_schedule.skew_ms)
    }

    fn perform(&mut self, action: Action) -> Result<(), Violation> {
        let Some(process) = &mut self.process else { return Ok(()) };
        match action {
            Action::Reply { id, reply } if Self::is_login(id) => return self.on_login_reply(id, reply),
            Action::Reply { id, reply } if Self::is_audit(id) => self.audit.reply = Some(reply),
            Action::Reply { id, reply } => return self.on_reply(id, reply),
            Action::Disk(volume, job) => {
                let volume = index(volume);
                self.disks[volume].submit(job);
                // Startup inspects every replica, so its jobs are exempt from the bound.
                let ready = process.ready;
                let start_jobs = process.start_jobs;
                if !process.busy[volume] {
                    process.busy[volume] = true;
                    self.clock.schedule_in(0, SimEvent::DiskStep(volume, self.model.boot_id));
                }
                if ready {
                    let requests = self.in_flight.len() + self.dropped.len() + self.model.streams.len();
                    let ranges: u64 = self.model.topics.iter().map(|topic| topic.ranges.len()).sum();
                    let jobs_max = start_jobs + BACKGROUND_JOBS_MAX + 4 * (requests + ranges as usize);
                    resources::jobs(self.disks[volume].outstanding(), jobs_max)?;
                }
            }
            Action::Compute { task, priority } => {
                // Each task has its own delay, so they finish in any order. One page may need many.
                let is_read = priority == Priority::Read;
                process.read_tasks += usize::from(is_read);
                let micros = 1 << self.rng.random_range(0..if is_read { 12 } else { 19 });
                self.clock.schedule_in(micros, SimEvent::Compute(self.model.boot_id, task, priority));
            }
            Action::WakeAt(at) => {
                let at = at.0.saturating_sub(process.clock_offset).max(self.clock.now);
                process.wake_at = Some(at);
                self.clock.schedule_at(at, SimEvent::Wake(self.model.boot_id, at));
            }
            Action::Ready => {
                process.ready = true;
                process.start_jobs = self.disks.iter().map(SimDisk::outstanding).sum();
                self.clock.log(|| "   ready".to_owned());
                self.model.on_ready();
                self.audit.trigger = Some(AuditTrigger::Start);
            }
            Action::Send { .. }
            | Action::SendRequest { .. }
            | Action::SendResponse { .. }
            | Action::SetPeers(_) => {
                return Err(Violation::new("REPLY", "a single node tried to contact a peer"));
            }
            Action::HandoffComplete => {
                return Err(Violation::new("REPLY", "the node left without a shutdown request"));
            }
            Action::Object { .. } => unreachable!("this world has no location"),
            Action::Suspended | Action::RaiseFormat(_) => {
                return Err(Violation::new("REPLY", "the node suspended service without an upgrade"));
            }
            Action::Stop(stop) => {
                process.stopped = true;
                self.clock.log(|| format!("   STOP {stop}"));
                ensure(self.fault_schedule.has_faults(), "START", || {
                    format!("the node stopped without an injected fault: {stop}")
                })?;
                self.clock.schedule_in(1000, SimEvent::Crash(self.model.boot_id));
            }
            Action::Log(log_event) => self.on_log_event(&log_event)?,
            Action::UserSeeded { user } => self.on_user_seeded(user)?,
            Action::Push { stream, fetched } => self.on_push(stream, fetched)?,
            Action::StreamEnded { stream, reason } => self.on_stream_ended(stream, reason)?,
            Action::SetQuotas(_)
            | Action::LimitConnections(_)
            | Action::SessionRenewed { .. }
            | Action::SessionsRevoked { .. } => {
                return Err(Violation::new("REPLY", format!("unexpected action {action:?}")));
            }
        }
        Ok(())
    }

    /// Runs one disk step. A scheduled crash occurs between the step and the delivery of its completion.
    pub(super) fn disk_step(&mut self, volume: usize, boot_id: BootId) -> Result<(), Violation> {
        let Some(process) = self.process.as_mut().filter(|_| self.model.boot_id == boot_id) else {
            return Ok(());
        };
        let elapsed = self.disks[volume].step();
        let elapsed = elapsed.map(|elapsed| u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX));
        let mut completed = Vec::new();
        while let Some(completion) = self.disks[volume].pop_completion() {
            completed.push(completion);
        }
        process.busy[volume] = elapsed.is_some();
        process.completions += completed.len();
        let elapsed = elapsed.unwrap_or(0);
        for completion in completed {
            self.clock.schedule_in(elapsed, SimEvent::DiskDone(volume, boot_id, completion));
        }
        if self.process.as_ref().is_some_and(|process| process.busy[volume]) {
            self.clock.schedule_in(elapsed, SimEvent::DiskStep(volume, boot_id));
        }
        for line in self.disks[volume].take_trace() {
            self.clock.log(|| format!("      {volume}: {line}"));
        }
        if let Some(remaining) = &mut self.fault_schedule.steps_left {
            *remaining = remaining.saturating_sub(1);
            if *remaining == 0 {
                self.crash_if_current(boot_id);
            }
        }
        // The last completion may have been delivered before the disk was found idle.
        self.check_idle()
    }

    pub(super) fn on_disk_completion(
        &mut self,
        volume: usize,
        boot_id: BootId,
        completion: Completion,
    ) -> Result<(), Violation> {
        let Some(process) = self.process.as_mut().filter(|_| self.model.boot_id == boot_id) else {
            return Ok(());
        };
        process.completions -= 1;
        let volume = if volume == 0 { Volume::Log } else { Volume::Raft };
        self.step(Event::Disk(volume, completion))?;
        // Spurious timer events must be harmless.
        if self.rng.random_bool(0.01) { self.step(Event::Timer) } else { Ok(()) }
    }

    pub(super) fn compute(
        &mut self,
        boot_id: BootId,
        task: broker::Task,
        priority: Priority,
    ) -> Result<(), Violation> {
        let Some(process) = &mut self.process else { return Ok(()) };
        if self.model.boot_id != boot_id {
            return Ok(());
        }
        process.read_tasks -= usize::from(priority == Priority::Read);
        self.step(Event::Computed(task.run()))
    }

    /// Fires the node's timer unless it has been superseded.
    pub(super) fn wake(&mut self, boot_id: BootId, at: u64) -> Result<(), Violation> {
        let current = self.process.as_ref().is_some_and(|process| process.wake_at == Some(at));
        if self.model.boot_id != boot_id || !current {
            return Ok(());
        }
        self.step(Event::Timer)
    }

    /// Checks that only a bounded number of long polls are pending while the disks are idle.
    fn check_idle(&self) -> Result<(), Violation> {
        let Some(process) = &self.process else { return Ok(()) };
        let is_idle = process.completions == 0
            && process.read_tasks == 0
            && !process.batching
            && self.disks.iter().all(|disk| disk.outstanding() == 0);
        if !is_idle || process.stopped || !process.ready {
            return Ok(());
        }
        if let (Some(at), Some(interval)) = (process.node.next_flush(), self.config.store.interval) {
            // The node never sets a timer less than 1 ms ahead.
            let has_timer = process.wake_at.is_some_and(|wake| process.clock_offset + wake <= at.0 + 1000);
            let within_interval = at <= Instant(process.clock_offset + self.clock.now).plus(interval.period);
            return ensure(has_timer && within_interval, "INV-5", || {
                "appends are waiting longer than the flush interval".to_owned()
            });
        }
        let stuck = self.in_flight.values().find(|call| {
            let call = &self.calls[**call];
            !call.may_wait(self.clock.now)
                || call.has_records_available(&self.model, self.clock.now)
                || call.member_has_left(&self.model)
        });
        let stuck = stuck.copied().or_else(|| self.stuck_stream());
        delivery::all_answered(stuck.map(|call| &self.calls[call]))?;
        ensure(self.logins.is_idle(), "INV-5", || "a login got no reply".to_owned())?;
        let streams = self.model.streams.values().filter(|stream| stream.may_push()).count();
        let long_polls = self.in_flight.len() + streams;
        resources::long_polls(long_polls, self.config.long_polls_max.min(limits::PENDING_FETCHES_MAX))
    }
}

fn index(volume: Volume) -> usize {
    match volume {
        Volume::Log => 0,
        Volume::Raft => 1,
    }
}

/// The model learns of a topic's creation or deletion from its log event, which the node emits just after it
/// has woken the topic's consumers. Moves that event in front of what they were sent.
fn causes_first(mut actions: Actions) -> Actions {
    let is_effect = |action: &&Action| match action {
        Action::Reply { reply, .. } => {
            matches!(reply, Reply::Fetched(_) | Reply::Failed(Reason::InvalidCursor | Reason::NoSuchTopic))
        }
        Action::Log(event) => matches!(event, LogEvent::GroupRebalanced { .. }),
        _ => matches!(
            action,
            Action::StreamEnded { .. } | Action::Push { .. } | Action::Disk(..) | Action::Compute { .. }
        ),
    };
    for at in 0..actions.len() {
        if let Action::Log(LogEvent::TopicCreated { .. } | LogEvent::TopicDeleted { .. }) = actions[at] {
            // A removal is acknowledged before it is logged.
            let is_removal = matches!(actions[at], Action::Log(LogEvent::TopicDeleted { .. }));
            let is_ack = |action: &Action| {
                is_removal && matches!(action, Action::Reply { reply, .. } if *reply == Reply::DONE)
            };
            let effects = actions[..at].iter().rev().take_while(|it| is_effect(it) || is_ack(it)).count();
            // The model learns a new topic's keyspace from the reply that follows.
            let len = match actions[at..] {
                [Action::Log(LogEvent::TopicCreated { .. }), Action::Reply { .. }, ..] => 2,
                _ => 1,
            };
            actions[at - effects..at + len].rotate_right(len);
        }
    }
    new_ranges_first(&mut actions);
    actions
}

/// The model learns of a split or merge from its reply, which likewise follows the pages of the consumers
/// that it woke. Moves the pages whose cursors name a new range behind that reply.
fn new_ranges_first(actions: &mut [Action]) {
    for at in 1..actions.len() {
        let [Action::Log(LogEvent::RangeReplaced { range }), Action::Reply { reply, .. }] =
            &actions[at - 1..=at]
        else {
            continue;
        };
        let Reply::Ok(Payload::Split { left: first, .. } | Payload::Merged(first)) = reply else { continue };
        let topic = range.topic;
        let first = *first;
        let names_new_range = |cursor: &bytes::Bytes| {
            Cursor::decode(cursor).is_ok_and(|cursor| {
                cursor.topic == topic && cursor.positions.iter().any(|position| position.range.0 >= first)
            })
        };
        actions[..=at].sort_by_key(|action| match action {
            Action::Reply { reply: Reply::Fetched(page), .. } => names_new_range(&page.cursor),
            Action::Push { fetched, .. } => names_new_range(&fetched.cursor),
            _ => false,
        });
    }
}
