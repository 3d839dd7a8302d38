//! Lets a job run `archive`'s procedures, which the node shares with the CLI.

use std::sync::Arc;

use super::JobContext;

impl JobContext {
    pub(crate) fn store(&self, location: impl Into<Arc<str>>) -> JobStore {
        JobStore { job: self.clone(), location: location.into() }
    }
}

/// A location, as a job reaches it.
#[derive(Clone)]
pub(crate) struct JobStore {
    job: JobContext,
    location: Arc<str>,
}

impl archive::Store for JobStore {
    async fn perform(&self, request: archive::Request) -> Result<archive::Reply, archive::StoreError> {
        let location = self.location.clone();
        self.job.wait(|env, tag| env.ctx.rt.object(tag, location, request)).await
    }

    async fn compute<T: Send + Sync + 'static>(
        &self,
        work: impl FnOnce() -> T + Clone + Send + Sync + 'static,
    ) -> T {
        self.job.compute(work).await
    }
}
