//! Sends backup steps to a broker, and repeats them through failovers.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use client::{Client, Options};
use futures_util::future::try_join_all;
use metadata::vnode::Export;
use tokio::time::{Instant, sleep};
use wire::backup::{Request, Response};
use wire::{Payload, Reason, Retry};

use crate::{Error, Result, WORKERS, text};

const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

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

    pub(crate) fn id(&self) -> String {
        self.client.cluster_id().to_string()
    }

    /// Sends a request that is safe to repeat.
    pub(crate) async fn call(&self, request: wire::Request) -> Result<Payload> {
        retry(async || self.client.call(request.clone()).await).await
    }

    pub(crate) async fn step(&self, step: Request) -> Result<Response> {
        match self.call(wire::Request::Backup(step)).await? {
            Payload::Backup(response) => Ok(response),
            _ => Err(Error::bad_response()),
        }
    }

    pub(crate) async fn topics(&self) -> Result<BTreeSet<String>> {
        let Response::Topics(names) = self.step(Request::Topics).await? else {
            return Err(Error::bad_response());
        };
        Ok(names.iter().map(|name| text(name)).collect())
    }

    /// A topic's current metadata, or `None` if it does not exist.
    pub(crate) async fn export(&self, topic: &str) -> Result<Option<Export>> {
        match self.step(Request::Export { topic: topic.to_owned().into() }).await {
            Ok(Response::Export(bytes)) => Export::decode(bytes).map(Some).map_err(|_| Error::bad_response()),
            Ok(_) => Err(Error::bad_response()),
            Err(error) if error.is(Reason::NoSuchTopic) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Starts the jobs in order, on up to [`WORKERS`] connections: a broker serves one step per connection at a time.
    pub(crate) async fn for_each<J>(
        &self,
        jobs: Vec<J>,
        work: impl AsyncFn(&Self, J) -> Result<()>,
    ) -> Result<()> {
        let workers = WORKERS.min(jobs.len());
        let jobs = RefCell::new(jobs.into_iter());
        let next = || jobs.borrow_mut().next();
        let drain = async |cluster: &Self| -> Result<()> {
            while let Some(job) = next() {
                work(cluster, job).await?;
            }
            Ok(())
        };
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

/// Repeats `attempt` while it fails temporarily, for up to [`RETRY_TIMEOUT`].
pub(crate) async fn retry<T, E: Into<Error>>(
    attempt: impl AsyncFn() -> std::result::Result<T, E>,
) -> Result<T> {
    let is_temporary = |error: &client::Error| {
        error.is_connection_lost()
            || error.reason().is_some_and(|reason| matches!(reason.retry(), Retry::BackOff | Retry::Soon))
    };
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match Box::pin(attempt()).await.map_err(Into::into) {
            Err(Error::Broker(error)) if is_temporary(&error) && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}
