//! The one driver of [`broker::Node`]: it does for a simulated node what the server does for a real one.
//!
//! The driver owns processes, event batches, timers, disks, tasks and peer links. A world implements [`Host`] to
//! choose the delays and to check what its nodes do, and passes each [`DriverEvent`] from its queue to [`handle`].
//!
//! A paused process gets no step, or it would not notice its pause. What a world passes to [`deliver`] waits for it.
//!
//! - [`mod@machine`] is the state of a node and its process.
//! - [`actions`] is the only file that performs a node's actions.
//! - [`peer_link`] runs the production link at each end of a connection.

mod actions;
mod host;
mod machine;
pub(crate) mod peer_link;

use broker::{Actions, Event, Priority, Task, Volume};
use bytes::Bytes;
use storage::disk::Completion;
use types::{Instant, NodeId};

pub(crate) use self::actions::{announces_ready, perform_all};
pub(crate) use self::host::{Host, check_stop};
pub(crate) use self::machine::{Machine, Process, ProcessId, WALL_MS};
use self::peer_link::LinkId;
use crate::invariants::Violation;

/// What the driver puts in its world's queue.
#[derive(Debug)]
pub(crate) enum DriverEvent {
    /// Waits while the process is paused, and is dropped if it has ended.
    Process(ProcessId, ProcessEvent),
    /// Frames arrive.
    Deliver(LinkId, Bytes),
    LinkTimer(LinkId),
    /// A core takes the events of its links.
    PeerEvents(NodeId),
}

#[derive(Debug)]
pub(crate) enum ProcessEvent {
    /// The timer for this virtual time fires, unless the node has replaced it.
    Wake(u64),
    /// The event batch ends.
    Flush,
    /// The process takes the oldest input that has waited for it.
    Input,
    DiskStep(Volume),
    DiskDone(Volume, Completion),
    Compute(Task, Priority),
}

pub(crate) fn handle<H: Host>(host: &mut H, event: DriverEvent) -> Result<(), Violation> {
    match event {
        DriverEvent::Process(process_id, event) => match runs_at(host, process_id) {
            Some(at) if at > host.event_queue().now => {
                host.event_queue().schedule_at(at, DriverEvent::Process(process_id, event).into());
                Ok(())
            }
            Some(_) => run_process(host, process_id.0, event),
            None => Ok(()),
        },
        DriverEvent::Deliver(link, frames) => peer_link::on_frames(host, link, &frames),
        DriverEvent::LinkTimer(link) => peer_link::on_timer(host, link),
        DriverEvent::PeerEvents(id) => peer_link::deliver_events(host, id),
    }
}

/// The virtual time at which the process can take an event: now, or after its pause. `None` if it has ended.
pub(crate) fn runs_at<H: Host>(host: &mut H, (id, boot_id): ProcessId) -> Option<u64> {
    let now = host.event_queue().now;
    let machine = host.machine(id).filter(|machine| machine.boot_id == boot_id)?;
    machine.process.is_some().then_some(machine.paused_until.max(now))
}

fn run_process<H: Host>(host: &mut H, id: NodeId, event: ProcessEvent) -> Result<(), Violation> {
    match event {
        ProcessEvent::Wake(at) if process(host, id).wake_at == Some(at) => host.step_node(id, Event::Timer),
        ProcessEvent::Wake(_) => Ok(()),
        ProcessEvent::Flush => flush(host, id),
        ProcessEvent::Input => {
            let event = process(host, id).input.pop_front().expect("each input has one event");
            host.step_node(id, event)
        }
        ProcessEvent::DiskStep(volume) => {
            step_disk(host, id, volume);
            Ok(())
        }
        ProcessEvent::DiskDone(volume, completion) => {
            process(host, id).completions -= 1;
            host.step_node(id, Event::Disk(volume, completion))
        }
        ProcessEvent::Compute(task, priority) => {
            *process(host, id).task_count(priority) -= 1;
            host.step_node(id, Event::Computed(task.run()))
        }
    }
}

/// Gives a node an event from its world: at once, or after its pause and in the order of arrival.
pub(crate) fn deliver<H: Host>(host: &mut H, id: NodeId, event: Event) -> Result<(), Violation> {
    let is_paused = is_paused(host, id);
    match host.machine(id).and_then(|machine| machine.process.as_mut()) {
        Some(process) if is_paused || !process.input.is_empty() => {
            process.input.push_back(event);
            schedule_in(host, id, 0, ProcessEvent::Input);
            Ok(())
        }
        _ => host.step_node(id, event),
    }
}

fn is_paused<H: Host>(host: &mut H, id: NodeId) -> bool {
    let now = host.event_queue().now;
    host.machine(id).is_some_and(|machine| machine.process.is_some() && now < machine.paused_until)
}

/// Tells a node the time and calls `operation` on it. Returns its actions, or `None` if it is not running.
pub(crate) fn feed<H: Host>(
    host: &mut H,
    id: NodeId,
    operation: impl FnOnce(&mut broker::Node, Instant, &mut Actions),
) -> Option<Actions> {
    assert!(!is_paused(host, id), "the simulator steps node {id} during its pause");
    let now = host.event_queue().now;
    let own_wall = host.machine(id)?.wall(now);
    let (wall, clock_status) = host.read_wall_clock(id, own_wall);
    let process = host.machine(id)?.process.as_mut()?;
    let now = process.instant(now);
    let mut actions = Actions::new();
    process.node.step(now, Event::WallClock(wall), &mut actions);
    if let Some(status) = clock_status {
        process.node.step(now, status, &mut actions);
    }
    operation(&mut process.node, now, &mut actions);
    Some(actions)
}

/// Feeds one event to a node, if it is running, and performs its actions. The event batch stays open.
pub(crate) fn step<H: Host>(host: &mut H, id: NodeId, event: Event) -> Result<(), Violation> {
    let Some(actions) = feed(host, id, |node, now, actions| node.step(now, event, actions)) else {
        return Ok(());
    };
    perform_all(host, id, actions)
}

/// Ends the event batch of a running node.
pub(crate) fn flush<H: Host>(host: &mut H, id: NodeId) -> Result<(), Violation> {
    assert!(!is_paused(host, id), "the simulator flushes node {id} during its pause");
    let process = process(host, id);
    process.is_batching = false;
    let mut actions = Actions::new();
    process.node.flush(&mut actions);
    perform_all(host, id, actions)
}

/// Ends the event batch that is open in `micros`.
pub(crate) fn flush_in<H: Host>(host: &mut H, id: NodeId, micros: u64) {
    schedule_in(host, id, micros, ProcessEvent::Flush);
}

/// Lets a disk make one system call. Its completions reach the node when that call would have returned.
fn step_disk<H: Host>(host: &mut H, id: NodeId, volume: Volume) {
    let now = host.event_queue().now;
    let index = volume as usize;
    let hung_until = machine(host, id).hung_until[index];
    if now < hung_until {
        return schedule_in(host, id, hung_until - now, ProcessEvent::DiskStep(volume));
    }
    let elapsed = machine(host, id).disks[index].step();
    let micros = elapsed.map_or(0, |elapsed| u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX));
    let micros = micros.max(H::DISK_MICROS_MIN);
    while let Some(completion) = machine(host, id).disks[index].pop_completion() {
        process(host, id).completions += 1;
        schedule_in(host, id, micros, ProcessEvent::DiskDone(volume, completion));
    }
    process(host, id).is_disk_busy[index] = elapsed.is_some();
    if elapsed.is_some() {
        schedule_in(host, id, micros, ProcessEvent::DiskStep(volume));
    }
}

/// Schedules an event for the node's current process.
fn schedule_in<H: Host>(host: &mut H, id: NodeId, micros: u64, event: ProcessEvent) {
    let process_id = (id, machine(host, id).boot_id);
    host.event_queue().schedule_in(micros, DriverEvent::Process(process_id, event).into());
}

fn machine<H: Host>(host: &mut H, id: NodeId) -> &mut Machine<H::NodeState, H::ProcessState> {
    host.machine(id).expect("the node exists")
}

pub(crate) fn process<H: Host>(host: &mut H, id: NodeId) -> &mut Process<H::ProcessState> {
    machine(host, id).process.as_mut().expect("the node is running")
}
