//! Computations whose time grows with the metadata or with records. The driver runs them off the core thread.
//!
//! A task owns its input and has no effects, so tasks may finish late and in any order.
//!
//! Reads come before snapshots and background work, which share half of the threads. A consumer's task is paid for from
//! its user's share of the reply memory until it ends, which bounds the queue.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use metadata::vnode::Vnode;
use raft::SnapshotMark;
use types::VnodeId;

/// See [`Action::Compute`](crate::Action::Compute).
#[derive(Clone)]
pub struct Task(Arc<dyn Work>);

/// Who waits for a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// A reader. These tasks go first.
    Read,
    /// A vnode. Its tasks run one at a time and in order, because each holds a copy of all its state.
    Snapshot(VnodeId),
    /// Compaction, tiered storage, or nobody.
    Background,
}

trait Work: Send + Sync {
    fn run(self: Arc<Self>) -> Output;
}

/// The input is copied only if the driver has kept a clone of the task.
impl<F: FnOnce() -> Output + Clone + Send + Sync> Work for F {
    fn run(self: Arc<Self>) -> Output {
        Arc::unwrap_or_clone(self)()
    }
}

/// See [`Event::Computed`](crate::Event::Computed).
#[derive(Clone)]
pub struct TaskOutput(pub Box<Output>);

#[derive(Clone)]
pub enum Output {
    Nothing,
    /// The number of a compaction pass and its state, whose type this layer cannot name.
    Compaction(u64, Arc<dyn std::any::Any + Send + Sync>),
    /// The same for a reader and its batches.
    Batches(Arc<dyn std::any::Any + Send + Sync>),
    /// The same for a job of tiered storage, with its tag.
    Job(u64, Arc<dyn std::any::Any + Send + Sync>),
    /// The same for the verified content of a download, with its number.
    Download(u64, Arc<dyn std::any::Any + Send + Sync>),
    EncodedForObservers {
        vnode: VnodeId,
        snapshot: (types::RaftIndex, Bytes),
    },
    /// A snapshot that this node has fetched as an observer.
    Observed {
        vnode: VnodeId,
        snapshot: (types::RaftIndex, Bytes),
        state: Option<Box<Vnode>>,
    },
    /// A snapshot of the local replica, to save.
    Encoded {
        vnode: VnodeId,
        mark: SnapshotMark,
        image: Bytes,
    },
    /// A leader's snapshot, to install. `state` is `None` if it cannot be decoded.
    Decoded {
        vnode: VnodeId,
        incarnation: u64,
        bytes: Bytes,
        state: Option<Box<Vnode>>,
    },
}

impl Task {
    pub fn new(work: impl FnOnce() -> Output + Clone + Send + Sync + 'static) -> Self {
        Self(Arc::new(work))
    }

    /// Computes the output and frees the input. May take seconds.
    #[must_use]
    pub fn run(self) -> TaskOutput {
        TaskOutput(Box::new(self.0.run()))
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Task")
    }
}

impl fmt::Debug for TaskOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TaskOutput")
    }
}
