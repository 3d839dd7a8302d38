//! Lets the HTTP ports and the metrics read node state that has no request in the client protocol.

use std::time::Duration;

use broker::control::recovery;
use broker::{Node, RangeOutline};
use tokio::sync::oneshot;
use wire::Reason;

use super::{Disks, Driver, Input, WeakCoreHandle};
use crate::metrics::CoreStats;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Short, because the metrics fall back to their previous values.
const METRICS_TIMEOUT: Duration = Duration::from_millis(500);
const LOAD_ATTEMPTS: usize = 40;
const LOAD_PAUSE: Duration = Duration::from_millis(50);

/// A read that runs on the core thread, between two events.
pub(super) type Inspection = Box<dyn FnOnce(&mut Driver) + Send>;

impl WeakCoreHandle {
    /// Runs `read` on the core thread, so it must be quick. Returns `None` if the core is stopped or stuck.
    pub async fn inspect<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Option<T> {
        self.read_within(TIMEOUT, |driver| read(&driver.node)).await
    }

    /// Like [`inspect`](Self::inspect), but gives up after `METRICS_TIMEOUT`.
    pub(crate) async fn sample<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Node, &Disks) -> T + Send + 'static,
    ) -> Option<T> {
        self.read_within(METRICS_TIMEOUT, |driver| read(&driver.node, &driver.disks)).await
    }

    /// Calls [`Node::topic_outline`] until the node has loaded the topic.
    pub async fn topic_outline(&self, name: &str) -> Result<Option<Vec<RangeOutline>>, Reason> {
        for _ in 0..LOAD_ATTEMPTS {
            let name = name.to_owned();
            match self.read_within(TIMEOUT, move |driver| driver.node.topic_outline(&name)).await {
                Some(Err(Reason::Unavailable)) => tokio::time::sleep(LOAD_PAUSE).await,
                Some(result) => return result,
                None => break,
            }
        }
        Err(Reason::Unavailable)
    }

    /// Calls [`Node::record_activity`], unless the core is stopped or stuck.
    pub(crate) async fn record_activity(&self, sample: bytes::Bytes) {
        self.read_within(METRICS_TIMEOUT, move |driver| driver.node.record_activity(sample)).await;
    }

    /// Calls [`Node::record_clients`], unless the core is stopped or stuck.
    pub(crate) async fn record_clients(&self, rows: Vec<wire::clients::Row>) {
        self.read_within(TIMEOUT, move |driver| driver.node.record_clients(rows)).await;
    }

    /// Calls [`Node::poll_recovery`]. Returns `None` if the core is stopped or stuck.
    pub(crate) async fn poll_recovery(
        &self,
        request: Option<recovery::Request>,
        timeout: Duration,
    ) -> Option<Option<recovery::Outcome>> {
        self.read_within(timeout, |driver| driver.node.poll_recovery(request)).await
    }

    /// Samples the core and disk statistics, in time linear in the number of ranges and replicas.
    pub async fn stats(&self) -> Option<CoreStats> {
        self.read_within(METRICS_TIMEOUT, |driver| driver.stats()).await
    }

    async fn read_within<T: Send + 'static>(
        &self,
        timeout: Duration,
        read: impl FnOnce(&mut Driver) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply_tx, reply_rx) = oneshot::channel();
        // The caller may have timed out.
        let inspection: Inspection = Box::new(move |driver| drop(reply_tx.send(read(driver))));
        let request = async {
            self.inputs.upgrade()?.send(Input::Inspect(inspection)).await.ok()?;
            reply_rx.await.ok()
        };
        tokio::time::timeout(timeout, request).await.ok().flatten()
    }
}
