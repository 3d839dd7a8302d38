//! A dedicated thread pool for password hashing.
//!
//! One hash takes about 100 ms and 64 MiB, so both the thread count and the queue are small. When the queue
//! is full, a request is rejected before any work is done.

use std::num::NonZeroUsize;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::password::PasswordPolicy;

const THREADS_MAX: usize = 4;
/// Maximum jobs waiting for a thread.
const QUEUE_MAX: usize = 64;

type Job = Box<dyn FnOnce() + Send>;

/// The hashing queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many passwords are being hashed")]
pub(crate) struct Overloaded;

/// The handle to the pool. Dropping it stops the threads.
#[derive(Debug)]
pub(crate) struct HashPool {
    jobs: SyncSender<Job>,
    policy: PasswordPolicy,
}

impl HashPool {
    /// Starts one thread per two CPUs, up to `THREADS_MAX`.
    ///
    /// # Errors
    /// Fails if a thread cannot be spawned.
    pub(crate) fn start(policy: PasswordPolicy) -> std::io::Result<Self> {
        let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self::with_threads(policy, processors.div_ceil(2).min(THREADS_MAX))
    }

    fn with_threads(policy: PasswordPolicy, threads: usize) -> std::io::Result<Self> {
        let (jobs, queue) = sync_channel::<Job>(QUEUE_MAX);
        let queue = Arc::new(Mutex::new(queue));
        for number in 0..threads {
            let queue = queue.clone();
            std::thread::Builder::new()
                .name(format!("password-{number}"))
                .spawn(move || run_worker(&queue))?;
        }
        Ok(Self { jobs, policy })
    }

    /// Whether `password` matches `hash`. Takes the same time if there is no hash.
    pub(crate) async fn verify(
        &self,
        hash: Option<Arc<str>>,
        password: Option<Bytes>,
    ) -> Result<bool, Overloaded> {
        let policy = self.policy;
        let (result_tx, result_rx) = oneshot::channel();
        self.submit(move || {
            let candidate = password.as_deref().unwrap_or_default();
            let is_valid = policy.verify(hash.as_deref(), candidate) && password.is_some();
            // The client may have disconnected.
            let _ = result_tx.send(is_valid);
        })?;
        Ok(result_rx.await.unwrap_or(false))
    }

    /// Hashes a new password and calls `on_done` on the hashing thread, with `None` on failure.
    pub(crate) fn hash(
        &self,
        password: Bytes,
        on_done: impl FnOnce(Option<Arc<str>>) + Send + 'static,
    ) -> Result<(), Overloaded> {
        let policy = self.policy;
        self.submit(move || match policy.hash(&password) {
            Ok(hash) => on_done(Some(hash.into())),
            Err(error) => {
                tracing::error!(reason = %error, "failed to hash password");
                on_done(None);
            }
        })
    }

    fn submit(&self, job: impl FnOnce() + Send + 'static) -> Result<(), Overloaded> {
        match self.jobs.try_send(Box::new(job)) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => Err(Overloaded),
        }
    }
}

fn run_worker(queue: &Mutex<Receiver<Job>>) {
    loop {
        // One idle worker holds the lock while it waits for a job; the others wait for the lock.
        let next = queue.lock().unwrap_or_else(PoisonError::into_inner).recv();
        match next {
            Ok(job) => job(),
            Err(_) => return,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::password::Cost;
    use super::*;

    const LIGHT: PasswordPolicy = PasswordPolicy { cost: Cost::Light, require_strong: false, chars_min: 12 };

    #[tokio::test]
    async fn pool_verifies_passwords_and_rejects_null() {
        let pool = HashPool::start(LIGHT).unwrap();
        let hash: Arc<str> = LIGHT.hash(b"").unwrap().into();
        assert_eq!(pool.verify(Some(hash.clone()), None).await, Ok(false));
        let (result_tx, result_rx) = oneshot::channel();
        pool.hash(Bytes::from_static(b"secret"), move |hash| drop(result_tx.send(hash))).unwrap();
        let hash = result_rx.await.unwrap();
        assert_eq!(pool.verify(hash.clone(), Some("secret".into())).await, Ok(true));
        assert_eq!(pool.verify(hash, Some("other".into())).await, Ok(false));
        assert_eq!(pool.verify(None, Some("secret".into())).await, Ok(false));
    }

    #[test]
    fn full_queue_rejects_without_hashing() {
        let pool = HashPool::with_threads(LIGHT, 1).unwrap();
        let (release_tx, release_rx) = sync_channel::<()>(0);
        let (started, has_started) = sync_channel::<()>(0);
        pool.submit(move || {
            started.send(()).unwrap();
            let _ = release_rx.recv();
        })
        .unwrap();
        has_started.recv().unwrap();
        for _ in 0..QUEUE_MAX {
            pool.submit(|| {}).unwrap();
        }
        assert_eq!(pool.submit(|| unreachable!("a rejected job never runs")), Err(Overloaded));
        drop(release_tx);
    }
}
