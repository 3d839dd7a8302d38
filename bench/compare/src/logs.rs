//! Names and creates the logs of a workload, and assigns batches to them.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::load::{self, Target};
use crate::session::{Error, Role};
use crate::workload::Shape;

/// Timeout for creating all logs of a workload.
const CREATE_TIMEOUT: Duration = Duration::from_secs(10);

/// A topic, stream or queue, depending on the server. `Display` prints its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Log(pub(crate) u32);

impl Log {
    /// Created at server startup. Most workloads use only this log.
    pub(crate) const FIRST: Self = Self(0);

    /// The log that receives a record. Batches are assigned round-robin.
    pub(crate) fn for_record(shape: Shape, connection: u32, sequence: u64) -> Self {
        let batch = sequence / u64::from(shape.batch_records);
        let turn = batch * u64::from(shape.connections) + u64::from(connection);
        Self(u32::try_from(turn % u64::from(shape.logs)).expect("below the number of logs"))
    }
}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::FIRST { f.write_str("log") } else { write!(f, "log-{}", self.0) }
    }
}

/// Returns the record count of each non-empty log, given the records sent per connection.
pub(crate) fn record_counts(shape: Shape, sent: &[u64]) -> Vec<(Log, u64)> {
    let mut logs: Vec<_> = (0..shape.logs).map(|index| (Log(index), 0)).collect();
    for (connection, sent) in (0..).zip(sent) {
        for first in (0..*sent).step_by(shape.batch_records as usize) {
            logs[Log::for_record(shape, connection, first).0 as usize].1 += u64::from(shape.batch_records);
        }
    }
    logs.retain(|(_, records)| *records > 0);
    logs
}

/// Why a server could not create a workload's logs. This is a benchmark result and does not fail the run.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum CreateFailure {
    #[error("created only {created} of the logs in {} s", CREATE_TIMEOUT.as_secs())]
    Slow { created: u32 },
    #[error("refused to create more than {created} of the logs: {message}")]
    Refused { created: u32, message: String },
}

/// Creates all logs after the first, one at a time per connection. The error may be a [`CreateFailure`].
pub(crate) async fn create(target: &dyn Target, shape: Shape) -> anyhow::Result<()> {
    if shape.logs == 1 {
        return Ok(());
    }
    let created = Arc::new(AtomicU32::new(1));
    let mut tasks = JoinSet::new();
    for (first, mut socket) in (1..).zip(load::connect(target, shape, Role::Create).await?) {
        let created = Arc::clone(&created);
        tasks.spawn(async move {
            for index in (first..shape.logs).step_by(shape.connections as usize) {
                socket.session.create_log(Log(index));
                socket.ready().await?;
                created.fetch_add(1, Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
    }
    let (end, created) = (Instant::now() + CREATE_TIMEOUT, || created.load(Ordering::Relaxed));
    while let Some(done) =
        timeout_at(end, tasks.join_next()).await.map_err(|_| CreateFailure::Slow { created: created() })?
    {
        done?.map_err(|error| classify_error(error, created()))?;
    }
    Ok(())
}

/// Converts a server refusal into a [`CreateFailure`]. Other errors pass through.
fn classify_error(error: anyhow::Error, created: u32) -> anyhow::Error {
    let Some(Error::Refused(message)) = error.downcast_ref() else { return error };
    CreateFailure::Refused { created, message: message.clone() }.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Workload;

    #[test]
    fn batches_are_distributed_evenly() {
        let shape = Workload::Spread.shape();
        let twice_each: Vec<_> = (0..1000).map(|index| (Log(index), 200)).collect();
        assert_eq!(record_counts(shape, &[25_000; 8]), twice_each);
        assert_eq!(record_counts(shape, &[200, 0, 100]), [(Log(0), 100), (Log(2), 100), (Log(8), 100)]);
        assert_eq!(record_counts(Workload::Batches.shape(), &[200, 0, 100]), [(Log::FIRST, 300)]);
    }

    #[test]
    fn only_refusals_are_creation_failures() {
        assert!(classify_error(Error::Refused("full".into()).into(), 7).is::<CreateFailure>());
        assert!(!classify_error(Error::Protocol("noise").into(), 7).is::<CreateFailure>());
    }
}
