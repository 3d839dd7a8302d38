//! A dedicated thread pool for password hashing.
//!
//! One hash takes about 100 ms and 64 MiB, so a flood of logins always outruns the pool. The order of the
//! queue decides who gets in: the best [`Priority`] first and, within it, the newest job, so that a client
//! does not wait behind a backlog from addresses that have not failed yet.

use std::cmp::Reverse;
use std::num::NonZeroUsize;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot;
use types::collections::SortedMap;

use super::password::{HASH_BYTES_MAX, PasswordPolicy};

const THREADS_MAX: usize = 4;
/// Maximum jobs waiting for a thread. Beyond it, the job that would run last is rejected.
const QUEUE_MAX: usize = 1024;
/// After a job for an address with failed logins, a thread takes no such job for this many times as long.
/// Those addresses therefore get a quarter of the pool's time.
const PAUSE_FACTOR: u32 = 3;
/// Bounds the pause after a job that was slow only because the process was stalled.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The job did not run: the queue was full, or its deadline passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many passwords are being hashed")]
pub(crate) struct Overloaded;

/// The recent history of a client address. Lower values run first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Priority {
    pub(super) has_failed: bool,
    /// Attempts that failed or found the pool overloaded.
    pub(super) attempts: u32,
}

type Position = (Priority, Reverse<u64>);

#[derive(Default)]
struct State {
    /// A job gets `false` if it is rejected after it was queued.
    jobs: SortedMap<Position, Box<dyn FnOnce(bool) + Send>>,
    submitted: u64,
    is_closed: bool,
}

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

/// The handle to the pool. Dropping it stops the threads.
pub(crate) struct HashPool {
    queue: Arc<Queue>,
    policy: PasswordPolicy,
}

impl HashPool {
    /// Starts one thread per two CPUs, as far as their hashes fit in `memory_bytes`, and at least one.
    ///
    /// # Errors
    /// Fails if a thread cannot be spawned.
    pub(crate) fn start(policy: PasswordPolicy, memory_bytes: usize) -> std::io::Result<Self> {
        let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let pool = Self { queue: Arc::default(), policy };
        for number in 0..(processors / 2).min(memory_bytes / HASH_BYTES_MAX).clamp(1, THREADS_MAX) {
            let queue = pool.queue.clone();
            std::thread::Builder::new().name(format!("password-{number}")).spawn(move || queue.work())?;
        }
        Ok(pool)
    }

    /// Runs `job` on a hashing thread, unless it cannot start by `deadline`.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        priority: Priority,
        deadline: tokio::time::Instant,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Overloaded> {
        let (sender, mut receiver) = oneshot::channel();
        let position = self.submit(priority, move |runs| drop(sender.send(runs.then(job))))?;
        let result = match tokio::time::timeout_at(deadline, &mut receiver).await {
            Ok(result) => result,
            Err(_) => {
                // Dropping the job closes the channel. A job that has started is awaited.
                self.queue.lock().jobs.remove(&position);
                receiver.await
            }
        };
        result.ok().flatten().ok_or(Overloaded)
    }

    /// Whether `password` matches `hash`, for the broker's own checks. Runs behind ordinary logins.
    pub(crate) async fn verify(&self, hash: Arc<str>, password: Bytes) -> Result<bool, Overloaded> {
        let policy = self.policy;
        self.run_behind_logins(move || policy.verify(Some(&hash), &password)).await
    }

    pub(super) async fn run_behind_logins(
        &self,
        check: impl FnOnce() -> bool + Send + 'static,
    ) -> Result<bool, Overloaded> {
        let priority = Priority { has_failed: false, attempts: 1 };
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        self.run(priority, deadline, check).await
    }

    /// Hashes a new password and calls `on_done` on any thread, with `None` on failure.
    pub(crate) fn hash(
        &self,
        password: Bytes,
        replaced: Option<Arc<str>>,
        on_done: impl FnOnce(Option<Arc<str>>) + Send + 'static,
    ) -> Result<(), Overloaded> {
        let policy = self.policy;
        let hash = move || {
            let hash = policy.hash_replacing(&password, replaced.as_deref());
            hash.inspect_err(|error| tracing::error!(reason = %error, "failed to hash password")).ok()
        };
        // Behind ordinary logins, because every user can change a password.
        let priority = Priority { has_failed: false, attempts: 1 };
        self.submit(priority, move |runs| on_done(runs.then(hash).flatten().map(Arc::from))).map(drop)
    }

    fn submit(
        &self,
        priority: Priority,
        job: impl FnOnce(bool) + Send + 'static,
    ) -> Result<Position, Overloaded> {
        let mut state = self.queue.lock();
        state.submitted += 1;
        let position = (priority, Reverse(state.submitted));
        state.jobs.insert(position, Box::new(job));
        let rejected = if state.jobs.len() > QUEUE_MAX { state.jobs.pop_last() } else { None };
        drop(state);
        match rejected {
            Some((last, _)) if last == position => return Err(Overloaded),
            Some((_, job)) => job(false),
            None => {}
        }
        // A single woken thread might be pausing.
        self.queue.changed.notify_all();
        Ok(position)
    }
}

impl Drop for HashPool {
    fn drop(&mut self) {
        self.queue.lock().is_closed = true;
        self.queue.changed.notify_all();
    }
}

impl std::fmt::Debug for HashPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HashPool").finish_non_exhaustive()
    }
}

impl Queue {
    fn work(&self) {
        let mut paused_until = Instant::now();
        let mut state = self.lock();
        while !state.is_closed {
            let Some(next) = state.jobs.first_entry() else {
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let has_failed = next.key().0.has_failed;
            let now = Instant::now();
            if has_failed && now < paused_until {
                let woken = self.changed.wait_timeout(state, paused_until - now);
                state = woken.unwrap_or_else(PoisonError::into_inner).0;
                continue;
            }
            let job = next.remove();
            drop(state);
            job(true);
            if has_failed {
                paused_until = Instant::now() + (now.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX);
            }
            state = self.lock();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::super::password::tests::LIGHT;
    use super::*;

    const NEW: Priority = Priority { has_failed: false, attempts: 0 };
    const FAILED: Priority = Priority { has_failed: true, attempts: 1 };

    /// A pool whose only thread is busy until the sender is dropped.
    fn blocked_pool() -> (HashPool, Sender<()>) {
        let pool = HashPool::start(LIGHT, HASH_BYTES_MAX).unwrap();
        let (release, released) = channel();
        let (started, has_started) = channel();
        let block = move |_| {
            started.send(()).unwrap();
            let _ = released.recv();
        };
        pool.submit(NEW, block).unwrap();
        has_started.recv().unwrap();
        (pool, release)
    }

    #[test]
    fn best_priority_runs_first_and_then_the_newest() {
        let (pool, release) = blocked_pool();
        let (sender, order) = channel();
        for (number, priority) in [NEW, FAILED, NEW, Priority { attempts: 5, ..NEW }].into_iter().enumerate()
        {
            let sender = sender.clone();
            pool.submit(priority, move |_| sender.send(number).unwrap()).unwrap();
        }
        drop((release, sender));
        assert_eq!(Vec::from_iter(order), [2, 0, 3, 1]);
    }

    #[test]
    fn full_queue_rejects_the_job_that_would_run_last() {
        let (pool, _release) = blocked_pool();
        let (sender, ran) = channel();
        pool.submit(FAILED, move |runs| sender.send(runs).unwrap()).unwrap();
        for _ in 0..QUEUE_MAX {
            pool.submit(NEW, |_| {}).unwrap();
        }
        assert_eq!(ran.try_recv(), Ok(false));
        assert_eq!(pool.submit(FAILED, |_| unreachable!()), Err(Overloaded));
    }

    #[tokio::test]
    async fn a_job_leaves_the_queue_at_its_deadline() {
        let (pool, _release) = blocked_pool();
        assert_eq!(pool.run(NEW, tokio::time::Instant::now(), || ()).await, Err(Overloaded));
        assert!(pool.queue.lock().jobs.is_empty());
    }

    #[tokio::test]
    async fn addresses_with_failures_get_a_quarter_of_the_time() {
        let pool = HashPool::start(LIGHT, 0).unwrap();
        let work = Duration::from_millis(10);
        let start = Instant::now();
        let deadline = (start + Duration::from_secs(60)).into();
        let busy = move || {
            let began = Instant::now();
            while began.elapsed() < work {}
            began
        };
        let first = pool.run(FAILED, deadline, busy).await.unwrap();
        assert!(pool.run(FAILED, deadline, Instant::now).await.unwrap() >= first + 4 * work);
    }
}
