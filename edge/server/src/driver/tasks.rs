//! Runs the node's tasks on a blocking thread, one at a time, so that they take at most one CPU.
//!
//! The node bounds the queue: each vnode has only a few tasks outstanding.

use std::collections::VecDeque;

use broker::{Task, TaskOutput};
use tokio::task::{JoinHandle, spawn_blocking};

#[derive(Default)]
pub(super) struct Tasks {
    waiting: VecDeque<Task>,
    running: Option<JoinHandle<TaskOutput>>,
}

impl Tasks {
    pub(super) fn submit(&mut self, task: Task) {
        self.waiting.push_back(task);
    }

    /// Runs the oldest task, or returns `None` if there is none. Cancelling the future loses nothing.
    pub(super) async fn next_output(&mut self) -> Option<TaskOutput> {
        if self.running.is_none() {
            let task = self.waiting.pop_front()?;
            self.running = Some(spawn_blocking(|| task.run()));
        }
        let result = self.running.as_mut()?.await;
        self.running = None;
        match result {
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // A task is cancelled only when the runtime shuts down.
            result => result.ok(),
        }
    }
}
