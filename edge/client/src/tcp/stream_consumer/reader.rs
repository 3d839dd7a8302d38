//! One background task of a stream consumer, with its inbox.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;

use super::{Shared, member, poller};
use crate::consumer::{Config, Inbox, Member, Outage, Poller};
use crate::{Error, Options, Str};

pub(super) struct Reader {
    pub(super) topic: Arc<str>,
    pub(super) shared: Arc<Shared>,
    /// How many events with records or a loss the application has received.
    pub(super) received: u64,
    /// Dropping this tells the task to finish.
    _open: oneshot::Sender<()>,
    pub(super) task: JoinHandle<Result<(), Error>>,
}

/// What all readers of a consumer have in common.
pub(super) struct Spawner {
    pub(super) config: Config,
    pub(super) reconnect_timeout: Duration,
    /// The application may poll the consumer outside the runtime.
    pub(super) runtime: Handle,
}

impl Spawner {
    /// Starts reading at the group's position, or else at `cursor`, or else at the beginning.
    pub(super) fn read(&self, topic: &str, cursor: Str, options: Arc<Options>) -> Reader {
        let outage = Outage::new(self.reconnect_timeout, options.seed);
        if self.config.member.is_some() {
            self.spawn(topic, |shared, closed| member::run(Member::new(outage), options, shared, closed))
        } else {
            self.until_closed(topic, |shared| poller::run(Poller::new(outage, cursor), options, shared))
        }
    }

    /// Starts a task that has nothing to finish when the consumer closes.
    pub(super) fn until_closed<F>(&self, topic: &str, run: impl FnOnce(Arc<Shared>) -> F) -> Reader
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        self.spawn(topic, |shared, closed| {
            let work = Box::pin(run(Arc::clone(&shared)));
            async move {
                tokio::select! {
                    Err(error) = work => shared.inbox().fail(error),
                    _ = closed => {}
                }
                Ok(())
            }
        })
    }

    fn spawn<F>(&self, topic: &str, run: impl FnOnce(Arc<Shared>, oneshot::Receiver<()>) -> F) -> Reader
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let inbox = Inbox::new(Config { topic: topic.to_owned(), ..self.config.clone() });
        let shared =
            Arc::new(Shared { inbox: Mutex::new(inbox), changed: Notify::new(), settled: AtomicU64::new(0) });
        let (open, closed) = oneshot::channel();
        let task = self.runtime.spawn(run(Arc::clone(&shared), closed));
        Reader { topic: topic.into(), shared, received: 0, _open: open, task }
    }
}
