//! A directory or S3-compatible storage as an [`archive::Store`], for the server and the CLI.
//!
//! - Every request ends by its deadline, even on a hung mount, and never blocks the async runtime.
//! - Each kind of request has its own concurrency limit, so hung uploads do not delay reads.
//! - `NotFound` means that the location is there and the object is not.

mod bucket;
mod directory;
mod google;
mod refusal;
#[cfg(test)]
mod tests;
mod transport;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use archive::{ErrorKind, Reply, Request, Store, StoreError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::bucket::Bucket;
use crate::directory::Directory;

/// A connection that is silent for this long is abandoned.
const STALL: Duration = Duration::from_secs(10);
/// The slowest transfer that deadlines allow for: 16 MiB take 128 s.
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;
/// Concurrent GETs, PUTs and other requests. A node's uploads take up to 8 PUTs, and a backup must not queue behind
/// them.
const CONCURRENCY: [usize; 3] = [64, 16, 16];

/// An open location. Clones share connections and limits.
#[derive(Clone, Debug)]
pub struct Location {
    name: Arc<str>,
    backend: Backend,
    limits: [Arc<Semaphore>; 3],
    retry_period: Duration,
}

#[derive(Clone, Debug)]
enum Backend {
    Directory(Arc<Directory>),
    Bucket(Arc<Bucket>),
}

impl Location {
    /// Opens a directory, or `s3://BUCKET/PREFIX` with the `AWS_*` environment variables. Accesses neither.
    pub fn open(name: &str) -> Result<Self, StoreError> {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        Self::open_with(name, variables)
    }

    /// Like [`Self::open`], with `variables` in place of the environment.
    pub fn open_with(
        name: &str,
        variables: impl IntoIterator<Item = (impl Into<String>, String)>,
    ) -> Result<Self, StoreError> {
        let path = name.strip_prefix("file://").unwrap_or(name);
        let backend = if !path.is_empty() && !path.contains("://") && !path.to_lowercase().starts_with("s3:")
        {
            Ok(Backend::Directory(Arc::new(Directory::new(path.into()))))
        } else if name.contains(['@', '?', '#']) {
            // The name is not repeated, because errors are logged.
            return Err(denied("a location cannot contain credentials or options; set the AWS_* variables"));
        } else if let Some(rest) = name.strip_prefix("s3://") {
            let variables = variables.into_iter().map(|(name, value)| (name.into(), value));
            Bucket::open(rest, variables.collect()).map(|bucket| Backend::Bucket(Arc::new(bucket)))
        } else {
            Err("expected a directory or s3://BUCKET/PREFIX; AWS_ENDPOINT_URL selects the provider".into())
        };
        Ok(Self {
            backend: backend.map_err(|error| denied(format!("cannot use {name:?}: {error}")))?,
            name: name.into(),
            limits: CONCURRENCY.map(|permits| Arc::new(Semaphore::new(permits))),
            retry_period: Duration::from_secs(30),
        })
    }

    /// Sets how long a request is repeated after throttling and network errors. The default is 30 s.
    #[must_use]
    pub fn with_retry_period(self, retry_period: Duration) -> Self {
        Self { retry_period, ..self }
    }

    /// The name that it was opened with.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Makes a missing or empty directory usable. Requests never do, because it may be an unmounted volume.
    pub async fn create(&self) -> Result<(), StoreError> {
        self.with_directory(Directory::create).await
    }

    /// Whether this is a directory that fails every request until [`Self::create`].
    pub async fn is_blank(&self) -> Result<bool, StoreError> {
        self.with_directory(Directory::is_blank).await
    }

    /// Refuses a directory that is missing, relative or inside one of a node's `data_dirs`.
    pub async fn check_outside(&self, data_dirs: [PathBuf; 2]) -> Result<(), StoreError> {
        self.with_directory(move |directory| directory.check_outside(&data_dirs)).await
    }

    async fn with_directory<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&Directory) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let Backend::Directory(directory) = self.backend.clone() else { return Ok(T::default()) };
        let [.., others] = &self.limits;
        let done =
            within(3 * STALL, async { on_thread(acquire(others).await, move || work(&directory)).await?.0 });
        done.await.map_err(|error| StoreError::new(error.kind, format!("{}: {error}", self.name)))
    }
}

impl Store for Location {
    async fn perform(&self, request: Request) -> Result<Reply, StoreError> {
        let [gets, puts, others] = &self.limits;
        let (verb, path, limit, bytes) = match &request {
            Request::Get { path, range } => ("GET", path, gets, range.end.saturating_sub(range.start)),
            Request::Put { path, data } => {
                ("PUT", path, puts, data.iter().map(|part| part.len() as u64).sum())
            }
            Request::List { directory, .. } => ("LIST", directory, others, 0),
            Request::Delete { path } => ("DELETE", path, others, 0),
        };
        let subject = format!("{verb} {}/{path}", self.name.trim_end_matches('/'));
        // Paths also come from manifests, which are not trusted.
        let is_inside =
            Path::new(path).components().all(|part| matches!(part, std::path::Component::Normal(_)));
        let work = Box::pin(async {
            if !is_inside {
                return Err(denied("invalid path"));
            }
            let permit = acquire(limit).await;
            match self.backend.clone() {
                Backend::Directory(directory) => {
                    on_thread(permit, move || directory.perform(&request)).await?.0
                }
                Backend::Bucket(bucket) => bucket.perform(&request, permit, self.retry_period).await,
            }
        });
        let result = within(self.retry_period + 3 * STALL + transfer_time(bytes), work).await;
        result.map_err(|error| StoreError::new(error.kind, format!("{subject}: {error}")))
    }
}

fn transfer_time(bytes: u64) -> Duration {
    Duration::from_secs(bytes.min(64 << 20) / BYTES_PER_SECOND_MIN)
}

async fn within<T>(
    time: Duration,
    work: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    let result = tokio::time::timeout(time, work).await;
    result.unwrap_or_else(|_| Err(unavailable(format!("no answer within {} s", time.as_secs()))))
}

async fn acquire(limit: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    limit.clone().acquire_owned().await.expect("the semaphore is never closed")
}

/// The thread keeps `permit` beyond a timeout, which bounds the threads that a hung mount can hold. It is not from
/// tokio's pool, for which a runtime waits at exit.
async fn on_thread<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<(T, OwnedSemaphorePermit), StoreError> {
    let (sender, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("location-work".to_owned());
    thread
        .spawn(move || drop(sender.send((work(), permit))))
        .map_err(|error| unavailable(format!("cannot start a thread: {error}")))?;
    result.await.map_err(|_| unavailable("the request's thread failed"))
}

fn unavailable(detail: impl Into<String>) -> StoreError {
    StoreError::new(ErrorKind::Unavailable, detail)
}

fn denied(detail: impl Into<String>) -> StoreError {
    StoreError::new(ErrorKind::Denied, detail)
}
