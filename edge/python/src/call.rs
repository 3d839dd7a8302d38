//! A Rust future that Python polls, and the descriptor that tells Python when to poll again.

use std::io::{Read as _, Write as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Wake, Waker};

use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use tokio::task::JoinSet;

use crate::failure::{Failure, Result};
use crate::runtime::{ProcessLocal, lock, runtime};

/// A result that Python can read repeatedly, so that a `KeyboardInterrupt` cannot lose it.
type Output = Box<dyn Fn(Python<'_>) -> PyResult<Py<PyAny>> + Send + Sync>;
type Pending = Pin<Box<dyn Future<Output = Output> + Send>>;

pub(crate) trait Value: for<'py> IntoPyObject<'py> + Clone + Send + Sync + 'static {}
impl<T: for<'py> IntoPyObject<'py> + Clone + Send + Sync + 'static> Value for T {}

/// An operation in progress, with one waiter.
#[pyclass(frozen, module = "malachi._native")]
pub(crate) struct Call {
    future: ProcessLocal<Mutex<Option<Pending>>>,
    output: OnceLock<Output>,
}

impl Call {
    /// Wraps a future that only waits for other tasks. It runs under the GIL, outside the runtime.
    pub(crate) fn new<T: Value>(future: impl Future<Output = Result<T>> + Send + 'static) -> Self {
        let future: Pending = Box::pin(async {
            let result = future.await;
            Box::new(move |py: Python<'_>| result.clone()?.into_py_any(py)) as Output
        });
        Self { future: ProcessLocal::new(Mutex::new(Some(future))), output: OnceLock::new() }
    }

    /// Runs a future on the runtime until it completes or the call is cancelled.
    pub(crate) fn spawn<T: Value>(future: impl Future<Output = Result<T>> + Send + 'static) -> Result<Self> {
        let mut task = JoinSet::new();
        task.spawn_on(future, runtime()?.handle());
        Ok(Self::new(async move { task.join_all().await.remove(0) }))
    }
}

#[pymethods]
impl Call {
    fn poll(&self, wakeups: &Wakeups, token: u64) -> Result<bool> {
        let waker = Waker::from(Arc::new(Waiter { queue: Arc::clone(&wakeups.0), token }));
        let mut slot = lock(self.future.get()?);
        if let Some(future) = slot.as_mut()
            && let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker))
        {
            self.output.get_or_init(|| output);
            *slot = None;
        }
        Ok(slot.is_none())
    }

    fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.output.get().ok_or_else(|| Failure::invalid("the call has not completed"))?(py)
    }

    fn cancel(&self) {
        if let Ok(future) = self.future.get() {
            *lock(future) = None;
        }
    }
}

/// The tokens of the calls that should be polled again. Its descriptor is readable while there are any.
#[pyclass(frozen, module = "malachi._native")]
pub(crate) struct Wakeups(Arc<Queue>);

struct Queue {
    tokens: Mutex<Vec<u64>>,
    /// Holds one byte exactly while `tokens` is not empty, so neither end ever blocks.
    reader: UnixStream,
    writer: UnixStream,
}

#[pymethods]
impl Wakeups {
    #[new]
    fn new() -> PyResult<Self> {
        let (reader, writer) = UnixStream::pair()?;
        Ok(Self(Arc::new(Queue { tokens: Mutex::default(), reader, writer })))
    }

    fn fileno(&self) -> RawFd {
        self.0.reader.as_raw_fd()
    }

    fn take(&self) -> std::io::Result<Vec<u64>> {
        let mut tokens = lock(&self.0.tokens);
        if !tokens.is_empty() {
            (&self.0.reader).read_exact(&mut [0])?;
        }
        Ok(std::mem::take(&mut tokens))
    }
}

struct Waiter {
    queue: Arc<Queue>,
    token: u64,
}

impl Wake for Waiter {
    fn wake(self: Arc<Self>) {
        let mut tokens = lock(&self.queue.tokens);
        if !tokens.is_empty() || (&self.queue.writer).write_all(&[0]).is_ok() {
            tokens.push(self.token);
        }
    }
}
