//! Planned stops, which must cost the workers no acknowledgement.
//!
//! `QUEUE-STOP`: a node that is stopping grants no record. It does not end before its grace period is nearly over,
//! while a worker runs a job that it has delivered.

use types::NodeId;

use super::super::SECOND;
use super::{Checked, queues};
use crate::cluster::world::{SimEvent, World};
use crate::driver::ProcessId;
use crate::invariants::ensure;

/// Of a grace period of five seconds.
const ACKNOWLEDGEMENT_WAIT: u64 = 4 * SECOND;

#[derive(Clone, Copy)]
pub(super) struct Stop {
    process: ProcessId,
    began_at: u64,
}

impl World {
    /// Favours a node that has delivered a job which is still running.
    pub(super) fn plan_stop(&mut self) {
        let busy = self.ids().into_iter().find(|id| self.find_worker_of(*id).is_some());
        let id = busy.unwrap_or_else(|| self.pick(&self.ids()));
        if !self.is_stopping(id) {
            let process = (id, self.nodes[&id].boot_id);
            self.queues_mut().stop = Some(Stop { process, began_at: self.clock.now });
            self.clock.schedule_in(1, SimEvent::StartShutdown(process));
        }
    }

    pub(super) fn is_stopping(&self, id: NodeId) -> bool {
        let process = self.nodes.get(&id).and_then(|node| node.process.as_ref());
        process.is_some_and(|process| process.state.is_leaving)
    }

    /// The node is about to close its ports.
    pub(in crate::cluster) fn check_planned_stop(&mut self, id: NodeId) -> Checked {
        let process = (id, self.nodes[&id].boot_id);
        let stop = self.records.kafka.careless.as_ref().and_then(|careless| careless.queues.stop);
        let Some(stop) = stop.filter(|stop| stop.process == process) else { return Ok(()) };
        self.summary.queue_stops += 1;
        let may_end = self.clock.now >= stop.began_at + ACKNOWLEDGEMENT_WAIT;
        let Some(worker) = self.find_worker_of(id) else { return Ok(()) };
        ensure(may_end, "QUEUE-STOP", || {
            format!("node {id} has stopped, although worker {worker} runs one of its jobs")
        })
    }

    fn find_worker_of(&mut self, id: NodeId) -> Option<usize> {
        (0..queues(self).workers.len()).find(|index| self.runs_job_from(*index, id))
    }
}
