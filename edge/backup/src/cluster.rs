//! Sends backup steps to a broker, and repeats them through failovers.

use std::cell::RefCell;
use std::time::Duration;

use archive::{ErrorKind, StoreError};
use client::{Client, Options};
use futures_util::future::try_join_all;
use metadata::vnode::Export;
use storage::format::batch::{Batch, Seed};
use storage::format::portable;
use tokio::time::{Instant, sleep};
use types::collections::SortedSet;
use types::{Offset, SegmentId};
use wire::backup::{OBJECT_READ_BYTES_MAX, Request, Response};
use wire::{Payload, Reason};

use crate::{Error, Result, WORKERS, text};

pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// An administrator's connection to the cluster that is backed up or restored.
#[derive(Debug)]
pub struct Cluster {
    pub(crate) client: Client,
    options: Options,
}

impl Cluster {
    /// `options` must open further connections like `client`.
    #[must_use]
    pub fn new(client: Client, options: Options) -> Self {
        Self { client, options }
    }

    /// Sends a request that is safe to repeat.
    pub(crate) async fn call(&self, request: wire::Request) -> Result<Payload> {
        retry(async || self.client.call(request.clone()).await).await
    }

    pub(crate) async fn step(&self, step: Request) -> Result<Response> {
        self.step_within(RETRY_TIMEOUT, step).await
    }

    /// Accepts the broker's refusal after `timeout`.
    pub(crate) async fn step_within(&self, timeout: Duration, step: Request) -> Result<Response> {
        let request = wire::Request::Backup(step);
        match retry_within(timeout, async || self.client.call(request.clone()).await).await? {
            Payload::Backup(response) => Ok(response),
            _ => Err(Error::bad_response()),
        }
    }

    /// Reads at least one batch, the first of which starts at `from`.
    pub(crate) async fn read(
        &self,
        segment: SegmentId,
        from: Offset,
        timeout: Duration,
    ) -> Result<Vec<Batch>> {
        let Response::Frames(frames) = self.step_within(timeout, Request::Read { segment, from }).await?
        else {
            return Err(Error::bad_response());
        };
        let batches = portable::decode(frames, Seed::of(segment));
        let batches = batches.filter(|batches| batches[0].header.base_offset == from);
        batches.ok_or_else(Error::bad_response)
    }

    pub(crate) async fn machine_version(&self) -> Result<metadata::machine::Version> {
        match self.call(wire::Request::UpgradeStatus { stop: None }).await? {
            wire::Payload::UpgradeStatus(status) => Ok(metadata::machine::Version(status.machine_version)),
            _ => Err(Error::bad_response()),
        }
    }

    pub(crate) async fn topics(&self) -> Result<SortedSet<String>> {
        let Response::Topics(names) = self.step(Request::Topics).await? else {
            return Err(Error::bad_response());
        };
        Ok(names.iter().map(|name| text(name)).collect())
    }

    /// A topic's current metadata without its producers, or `None` if it does not exist.
    pub(crate) async fn export(&self, topic: &str) -> Result<Option<Export>> {
        match self.step(Request::Export { topic: topic.to_owned().into() }).await {
            Ok(Response::Export(bytes)) => Export::decode(bytes).map(Some).map_err(|error| {
                Error::Target(format!(
                    "cannot read topic {topic} ({error}); use the binary of the broker's release"
                ))
            }),
            Ok(_) => Err(Error::bad_response()),
            Err(error) if error.is(Reason::NoSuchTopic) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Shares the jobs, in order, among up to [`WORKERS`] connections: each serves one step at a time.
    pub(crate) async fn share<J>(
        &self,
        jobs: Vec<J>,
        work: impl AsyncFn(&Self, &mut dyn Iterator<Item = J>) -> Result<()>,
    ) -> Result<()> {
        let workers = WORKERS.min(jobs.len());
        let jobs = RefCell::new(jobs.into_iter());
        let next = || jobs.borrow_mut().next();
        let drain = async |cluster: &Self| work(cluster, &mut std::iter::from_fn(next)).await;
        let worker = async |number: usize| {
            if number == 0 {
                return drain(self).await;
            }
            // Do not wait out a login rate limit: the other workers can take the jobs.
            let mut options = self.options.clone();
            options.reconnect_timeout = Duration::ZERO;
            let Ok(client) = Box::pin(Client::connect_with(options.clone())).await else { return Ok(()) };
            drain(&Self { client, options }).await
        };
        try_join_all((0..workers).map(|number| Box::pin(worker(number)))).await.map(drop)
    }
}

/// Reads the uploads in the cluster's own location through the broker, which has the credentials.
impl archive::Store for Cluster {
    async fn perform(&self, request: archive::Request) -> archive::Result<archive::Reply> {
        let archive::Request::Get { path, range } = request else {
            return Err(StoreError::new(ErrorKind::Denied, "a broker only reads for its clients"));
        };
        let [start, end] = [range.start, range.end].map(|at| u32::try_from(at).unwrap_or(u32::MAX));
        let failure = |kind, error: Error| {
            Err(StoreError::new(kind, format!("the broker cannot read {path}: {error}")))
        };
        let mut data = Vec::new();
        for position in (start..end).step_by(OBJECT_READ_BYTES_MAX as usize) {
            let step = Request::ReadObject { path: path.clone(), position, len: end - position };
            match self.step(step).await {
                Ok(Response::Frames(bytes)) => data.extend_from_slice(&bytes),
                Ok(_) => return failure(ErrorKind::Unavailable, Error::bad_response()),
                Err(error) if !error.is_gone() => return failure(ErrorKind::Unavailable, error),
                Err(error) if data.is_empty() => return failure(ErrorKind::Corrupt, error),
                // The object ends within the range.
                Err(_) => break,
            }
        }
        Ok(archive::Reply::Data(data.into()))
    }
}

/// Repeats `attempt` while it fails temporarily, for up to [`RETRY_TIMEOUT`].
pub(crate) async fn retry<T, E: Into<Error>>(
    attempt: impl AsyncFn() -> std::result::Result<T, E>,
) -> Result<T> {
    retry_within(RETRY_TIMEOUT, attempt).await
}

/// Like [`retry`], but accepts the broker's refusal after `timeout`.
pub(crate) async fn retry_within<T, E: Into<Error>>(
    timeout: Duration,
    attempt: impl AsyncFn() -> std::result::Result<T, E>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        match Box::pin(attempt()).await.map_err(Into::<Error>::into) {
            Err(Error::Broker(error)) if error.is_connection_lost() && started.elapsed() < RETRY_TIMEOUT => {}
            Err(error) if error.is_temporary_refusal() && started.elapsed() < timeout => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}
