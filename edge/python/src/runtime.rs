//! The Tokio runtime of this process, and protection from `fork`, which does not copy its threads.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::runtime::{Builder, Runtime};

use crate::failure::{Failure, Result};

/// Returns the runtime, starting one on the first call in each process.
pub(crate) fn runtime() -> Result<&'static Runtime> {
    // Locked only under the GIL, and therefore never during `os.fork`.
    static CURRENT: Mutex<Option<(u32, &'static Runtime)>> = Mutex::new(None);
    let mut current = lock(&CURRENT);
    let pid = std::process::id();
    if let Some((_, runtime)) = current.filter(|(owner, _)| *owner == pid) {
        return Ok(runtime);
    }
    // One thread keeps up with one interpreter.
    let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("malachi").enable_all().build();
    let runtime =
        runtime.map_err(|error| Failure::new("connect_failed", format!("cannot start: {error}")))?;
    Ok(current.insert((pid, Box::leak(Box::new(runtime)))).1)
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A value that only the process that created it may use.
#[derive(Clone)]
pub(crate) struct ProcessLocal<T> {
    pid: u32,
    value: Option<T>,
}

impl<T> ProcessLocal<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { pid: std::process::id(), value: Some(value) }
    }

    pub(crate) fn get(&self) -> Result<&T> {
        let message = "this object was created before fork(); call connect() again in the child process";
        let value = self.value.as_ref().filter(|_| self.pid == std::process::id());
        value.ok_or_else(|| Failure::new("forked", message))
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        // In a child, a destructor could wait forever for a lock that one of the parent's threads held.
        if self.pid != std::process::id() {
            std::mem::forget(self.value.take());
        }
    }
}
