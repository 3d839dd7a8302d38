//! Performs a node's actions. No other file in the simulator does, which `tidy` checks.

use broker::{Action, Actions, Priority, Task, TraceEvent, Volume};
use storage::disk::{Disk, DiskJob};
use types::{Instant, NodeId};

use super::host::unexpected;
use super::{Host, ProcessEvent, machine, peer_link, process, schedule_in};
use crate::invariants::Violation;

/// Performs the actions of one step of a running node.
pub(crate) fn perform_all<H: Host>(host: &mut H, id: NodeId, mut actions: Actions) -> Result<(), Violation> {
    host.before_actions(id, &mut actions)?;
    let traces = process(host, id).node.take_trace_events();
    for action in actions {
        perform(host, id, action, &traces)?;
    }
    host.after_actions(id)
}

/// Whether the node finished its recovery in the step that returned `actions`.
pub(crate) fn announces_ready(actions: &Actions) -> bool {
    actions.iter().any(|action| matches!(action, Action::Ready))
}

fn perform<H: Host>(
    host: &mut H,
    id: NodeId,
    action: Action,
    traces: &[TraceEvent],
) -> Result<(), Violation> {
    match action {
        Action::Reply { id: request, reply } => host.replied(id, request, reply, traces),
        Action::Push { stream, fetched } => host.pushed(stream, fetched),
        Action::StreamEnded { stream, reason } => host.ended_stream(stream, reason),
        Action::Redirect { connection } => {
            host.redirected(connection);
            Ok(())
        }
        Action::FlushInput { connection, before } => host.asked_for_input(connection, before),
        Action::Disk(volume, job) => submit_job(host, id, volume, job),
        Action::Compute { task, priority } => {
            start_task(host, id, task, priority);
            Ok(())
        }
        Action::Object { id: number, request, .. } => host.requested_object(id, number, request),
        Action::WakeAt(at) => set_timer(host, id, at),
        Action::Send { to, message } => {
            let message = host.check_message(id, to, message)?;
            peer_link::send_message(host, id, to, &message);
            Ok(())
        }
        Action::SendRequest { to, rpc, message, timeout, send_by } => {
            let now = host.event_queue().now;
            if send_by.is_some_and(|send_by| process(host, id).instant(now) > send_by) {
                peer_link::fail_unsent_request(host, id, to, rpc);
            } else {
                let message = host.check_message(id, to, message)?;
                peer_link::send_request(host, id, to, rpc, &message, timeout);
            }
            Ok(())
        }
        Action::SendResponse { to, call, message } => {
            let message = host.check_message(id, to, message)?;
            peer_link::send_response(host, id, to, call, message)
        }
        Action::WatchPeer(peer) => {
            peer_link::watch(host, id, peer);
            Ok(())
        }
        Action::SetPeers(peers) => {
            host.event_queue().log(|| format!("node {id} requests connections to {peers:?}"));
            process(host, id).peers = peers.into_iter().map(|(peer, _)| peer).collect();
            if H::HAS_PEERS { Ok(()) } else { unexpected("a single node tried to contact a peer") }
        }
        Action::Ready => {
            host.event_queue().log(|| format!("node {id} is ready"));
            process(host, id).ready = true;
            host.became_ready(id)
        }
        Action::Stop(reason) => {
            host.event_queue().log(|| format!("node {id} STOPS: {reason}"));
            process(host, id).stopped = true;
            host.stopped(id, &reason)
        }
        Action::Log(event) => host.logged(id, event),
        Action::UserSeeded { user } => host.seeded_user(user),
        Action::HandoffComplete => host.completed_handoff(id),
        Action::Suspended => host.suspended(id),
        Action::RaiseFormat(format) => host.raised_format(id, format),
        // No simulated connection is subject to these.
        Action::SetQuotas(_) => allow_if(H::CHANGES_QUOTAS, &action),
        Action::LimitConnections(_) | Action::SessionRenewed { .. } | Action::SessionsRevoked { .. } => {
            allow_if(H::CHANGES_SESSIONS, &action)
        }
    }
}

fn submit_job<H: Host>(host: &mut H, id: NodeId, volume: Volume, job: DiskJob) -> Result<(), Violation> {
    host.before_disk_job(volume, &job)?;
    machine(host, id).disks[volume as usize].submit(job);
    let was_busy = std::mem::replace(&mut process(host, id).is_disk_busy[volume as usize], true);
    if !was_busy {
        schedule_in(host, id, H::DISK_MICROS_MIN, ProcessEvent::DiskStep(volume));
    }
    Ok(())
}

fn start_task<H: Host>(host: &mut H, id: NodeId, task: Task, priority: Priority) {
    *process(host, id).task_count(priority) += 1;
    let micros = host.task_micros(priority);
    schedule_in(host, id, micros, ProcessEvent::Compute(task, priority));
}

fn set_timer<H: Host>(host: &mut H, id: NodeId, at: Instant) -> Result<(), Violation> {
    let now = host.event_queue().now;
    let at = at.0.saturating_sub(process(host, id).clock_offset).max(now);
    host.set_timer(id, at - now)?;
    process(host, id).wake_at = Some(at);
    schedule_in(host, id, at - now, ProcessEvent::Wake(at));
    Ok(())
}

fn allow_if(is_expected: bool, action: &Action) -> Result<(), Violation> {
    if is_expected { Ok(()) } else { unexpected(&format!("unexpected action {action:?}")) }
}
