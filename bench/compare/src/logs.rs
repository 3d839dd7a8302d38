//! The logs of a load: what they are called, which batch goes to which, and making them in time.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::cell::Shape;
use crate::load::{self, Target};
use crate::session::{Error, Role};

/// Longest wait for all the logs of a load to be made.
const MAKING_MAX: Duration = Duration::from_secs(10);

/// A topic, a stream or a queue, as the server calls it. Displayed, it is its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Log(pub(crate) u32);

impl Log {
    /// Made when a server starts; most loads have no other.
    pub(crate) const FIRST: Self = Self(0);

    /// Where that record of a connection goes: the connections deal their batches out in turn.
    pub(crate) fn of(shape: Shape, connection: u32, sequence: u64) -> Self {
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

/// The logs that hold records, and how many, once each connection has sent so many.
pub(crate) fn filled(shape: Shape, sent: &[u64]) -> Vec<(Log, u64)> {
    let mut logs: Vec<_> = (0..shape.logs).map(|index| (Log(index), 0)).collect();
    for (connection, sent) in (0..).zip(sent) {
        for first in (0..*sent).step_by(shape.batch_records as usize) {
            logs[Log::of(shape, connection, first).0 as usize].1 += u64::from(shape.batch_records);
        }
    }
    logs.retain(|(_, records)| *records > 0);
    logs
}

/// Why a server does not have the logs of a load: a finding about it, and no failure of the run.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Unmade {
    #[error("created only {made} of the logs in {} s", MAKING_MAX.as_secs())]
    Slow { made: u32 },
    #[error("refused to create more than {made} of the logs: {words}")]
    Refused { made: u32, words: String },
}

/// Makes the logs behind the first, one at a time on each of the load's connections. The error may be an [`Unmade`].
pub(crate) async fn make(target: &dyn Target, shape: Shape) -> anyhow::Result<()> {
    if shape.logs == 1 {
        return Ok(());
    }
    let made = Arc::new(AtomicU32::new(1));
    let mut tasks = JoinSet::new();
    for (first, mut socket) in (1..).zip(load::connect(target, shape, Role::Make).await?) {
        let made = Arc::clone(&made);
        tasks.spawn(async move {
            for index in (first..shape.logs).step_by(shape.connections as usize) {
                socket.session.make(Log(index));
                socket.ready().await?;
                made.fetch_add(1, Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
    }
    let (end, made) = (Instant::now() + MAKING_MAX, || made.load(Ordering::Relaxed));
    while let Some(done) =
        timeout_at(end, tasks.join_next()).await.map_err(|_| Unmade::Slow { made: made() })?
    {
        done?.map_err(|error| as_finding(error, made()))?;
    }
    Ok(())
}

/// A refusal is a finding; whatever else went wrong stays a failure.
fn as_finding(error: anyhow::Error, made: u32) -> anyhow::Error {
    let Some(Error::Refused(words)) = error.downcast_ref() else { return error };
    Unmade::Refused { made, words: words.clone() }.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cell::Cell;

    #[test]
    fn batches_are_dealt_out_evenly() {
        let shape = Cell::Spread.shape();
        let twice_each: Vec<_> = (0..1000).map(|index| (Log(index), 200)).collect();
        assert_eq!(filled(shape, &[25_000; 8]), twice_each);
        assert_eq!(filled(shape, &[200, 0, 100]), [(Log(0), 100), (Log(2), 100), (Log(8), 100)]);
        assert_eq!(filled(Cell::Batches.shape(), &[200, 0, 100]), [(Log::FIRST, 300)]);
    }

    #[test]
    fn only_a_refusal_is_a_finding() {
        assert!(as_finding(Error::Refused("full".into()).into(), 7).is::<Unmade>());
        assert!(!as_finding(Error::Protocol("noise").into(), 7).is::<Unmade>());
    }
}
