//! The compute pool, which runs the node's tasks on blocking threads.
//!
//! The node bounds the queues: a read pays for its task from the reply pool, and each vnode, compaction pass and
//! job has only a few tasks outstanding.
//!
//! Invariants:
//! - A free thread takes a read first. Other tasks take at most half of the threads, because they can run for seconds.
//! - Reads leave one thread to the other tasks. Without snapshots, a Raft log would grow without limit.
//! - The tasks of one vnode run one at a time, and their outputs arrive in order.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use broker::{Priority, Task, TaskOutput};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::spawn_blocking;

/// The outputs that one event batch takes. Each may fill a reply.
const OUTPUTS_MAX: usize = 32;

/// An output, or the task's panic.
type Outcome = std::thread::Result<TaskOutput>;

pub(super) struct Tasks {
    shared: Arc<Shared>,
    outcomes: UnboundedReceiver<Outcome>,
}

impl Tasks {
    pub(super) fn new(threads: usize) -> Self {
        let (sender, outcomes) = unbounded_channel();
        let shared = Shared { schedule: Mutex::new(Schedule::new(threads)), outcomes: sender };
        Self { shared: Arc::new(shared), outcomes }
    }

    pub(super) fn submit(&self, task: Task, priority: Priority) {
        let started = self.shared.lock().submit(Job { task, priority });
        if let Some(job) = started {
            let shared = self.shared.clone();
            drop(spawn_blocking(move || shared.run_jobs(job)));
        }
    }

    /// Waits for the next output. Cancelling the future loses nothing.
    pub(super) async fn next_output(&mut self) -> Option<TaskOutput> {
        self.outcomes.recv().await.map(output_of)
    }

    /// Takes outputs without waiting.
    pub(super) fn ready_outputs(&mut self) -> Vec<TaskOutput> {
        std::iter::from_fn(|| self.outcomes.try_recv().ok()).take(OUTPUTS_MAX).map(output_of).collect()
    }

    /// The number of tasks that wait for a thread.
    pub(super) fn waiting(&self) -> usize {
        let schedule = self.shared.lock();
        schedule.reads.len() + schedule.others.len()
    }
}

/// A task's panic continues on the core thread, which would otherwise wait for its output for ever.
fn output_of(outcome: Outcome) -> TaskOutput {
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

struct Shared {
    schedule: Mutex<Schedule>,
    outcomes: UnboundedSender<Outcome>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Schedule> {
        // No task runs under the lock.
        self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Goes on until no job may start, so that a busy core thread leaves no thread idle.
    fn run_jobs(&self, first: Job) {
        let mut next = Some(first);
        while let Some(Job { task, priority }) = next {
            let outcome = catch_unwind(AssertUnwindSafe(move || task.run()));
            if self.outcomes.send(outcome).is_err() {
                // The core has stopped.
                return;
            }
            next = self.lock().finish(priority);
        }
    }
}

struct Job {
    task: Task,
    priority: Priority,
}

/// Decides which job runs next. No waiting job could start, so each change starts at most one.
struct Schedule {
    threads: usize,
    reads: VecDeque<Job>,
    others: VecDeque<Job>,
    running: Vec<Priority>,
}

impl Schedule {
    fn new(threads: usize) -> Self {
        assert!(threads >= 2, "reads and other tasks each need a thread");
        Self { threads, reads: VecDeque::new(), others: VecDeque::new(), running: Vec::new() }
    }

    fn submit(&mut self, job: Job) -> Option<Job> {
        match job.priority {
            Priority::Read => self.reads.push_back(job),
            Priority::Snapshot(_) | Priority::Background => self.others.push_back(job),
        }
        self.start_next()
    }

    fn finish(&mut self, priority: Priority) -> Option<Job> {
        let index = self.running.iter().position(|running| *running == priority);
        self.running.swap_remove(index.expect("only a running job finishes"));
        self.start_next()
    }

    fn start_next(&mut self) -> Option<Job> {
        if self.running.len() == self.threads {
            return None;
        }
        let running_reads = self.running.iter().filter(|running| **running == Priority::Read).count();
        let running_others = self.running.len() - running_reads;
        let job = if !self.reads.is_empty() && running_reads < self.threads - 1 {
            self.reads.pop_front()?
        } else if running_others < self.threads / 2 {
            let index = self.others.iter().position(|job| !self.awaits_its_vnode(job))?;
            self.others.remove(index)?
        } else {
            return None;
        };
        self.running.push(job.priority);
        Some(job)
    }

    fn awaits_its_vnode(&self, job: &Job) -> bool {
        matches!(job.priority, Priority::Snapshot(_)) && self.running.contains(&job.priority)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Barrier;

    use broker::Priority::{Background, Read, Snapshot};
    use broker::api::task::Output;
    use types::VnodeId;

    use super::*;

    /// Returns whether the job starts at once.
    fn submit(schedule: &mut Schedule, priority: Priority) -> bool {
        schedule.submit(Job { task: Task::new(|| Output::Nothing), priority }).is_some()
    }

    fn finish(schedule: &mut Schedule, priority: Priority) -> Option<Priority> {
        schedule.finish(priority).map(|job| job.priority)
    }

    #[test]
    fn reads_go_first_but_leave_one_thread() {
        let mut schedule = Schedule::new(4);
        assert_eq!([Background; 3].map(|priority| submit(&mut schedule, priority)), [true, true, false]);
        assert_eq!([Read; 4].map(|priority| submit(&mut schedule, priority)), [true, true, false, false]);
        assert_eq!(finish(&mut schedule, Background), Some(Read));
        assert_eq!(finish(&mut schedule, Background), Some(Background));
        assert_eq!(finish(&mut schedule, Background), None);
        assert_eq!(finish(&mut schedule, Read), Some(Read));
    }

    #[test]
    fn a_snapshot_waits_only_for_its_own_vnode() {
        let mut schedule = Schedule::new(8);
        let first = Snapshot(VnodeId(1));
        let second = Snapshot(VnodeId(2));
        assert_eq!(
            [first, first, second].map(|priority| submit(&mut schedule, priority)),
            [true, false, true]
        );
        assert_eq!(finish(&mut schedule, second), None);
        assert_eq!(finish(&mut schedule, first), Some(first));
    }

    async fn next_number(tasks: &mut Tasks) -> u64 {
        let output = tasks.next_output().await.unwrap();
        let Output::Job(number, _) = *output.0 else { panic!("the output has no number") };
        number
    }

    #[tokio::test]
    async fn a_read_overtakes_snapshots_which_stay_in_order() {
        let mut tasks = Tasks::new(8);
        let gate = Arc::new(Barrier::new(2));
        for number in 0..4_u64 {
            let gate = gate.clone();
            let task = Task::new(move || {
                if number == 0 {
                    gate.wait();
                }
                Output::Job(number, Arc::new(()))
            });
            tasks.submit(task, if number == 3 { Read } else { Snapshot(VnodeId(1)) });
        }
        let mut order = vec![next_number(&mut tasks).await];
        let waiting = tasks.waiting();
        gate.wait();
        for _ in 0..3 {
            order.push(next_number(&mut tasks).await);
        }
        assert_eq!(order, [3, 0, 1, 2]);
        assert_eq!(waiting, 2);
    }

    #[tokio::test]
    #[should_panic(expected = "the task has failed")]
    async fn a_panic_reaches_the_core() {
        let mut tasks = Tasks::new(2);
        tasks.submit(Task::new(|| panic!("the task has failed")), Background);
        next_number(&mut tasks).await;
    }
}
