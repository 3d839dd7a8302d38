//! The thread that compiles and decodes, so that neither delays the caller's other tasks.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use tokio::sync::{mpsc, oneshot};

use crate::{Result, invalid};

/// The deepest schemas and records must fit even in an unoptimised build. Only what they touch is resident.
const STACK_BYTES: usize = 16 * 1024 * 1024;

type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs in the order of their arrival. The thread ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Worker(mpsc::Sender<Job>);

impl Worker {
    pub(crate) fn start(isolate: fn(&mut dyn FnMut())) -> io::Result<Self> {
        let (sender, mut jobs) = mpsc::channel::<Job>(1);
        let mut work = move || {
            while let Some(job) = jobs.blocking_recv() {
                job();
            }
        };
        let thread = std::thread::Builder::new().name("schema".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(move || isolate(&mut work))?;
        Ok(Self(sender))
    }

    /// `job` must wrap whatever reads untrusted bytes in [`catch_panic`].
    pub(crate) async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (reply, result) = oneshot::channel();
        drop(self.0.send(Box::new(move || drop(reply.send(job())))).await);
        result.await.expect("jobs catch their panics, so the thread outlives its sender")
    }
}

pub(crate) fn catch_panic<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    // Schemas are immutable, so a panic leaves nothing half changed.
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(invalid("the decoder panicked, which is a bug")))
}
