//! Performs the node's requests to a location, on a thread that starts with the first one.
//!
//! Every request gets exactly one completion. Nothing waits for the thread, not even shutdown. The queues need no
//! limit of their own, because the node bounds its requests in flight.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use archive::{ErrorKind, Reply, Request, Store as _, StoreError};
use broker::Event;
use location::Location;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// Short, because the node repeats failed work itself, and readers should see the store's error.
const RETRY_PERIOD: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Objects {
    data_dirs: [PathBuf; 2],
    thread: Option<UnboundedSender<Work>>,
    completions: (UnboundedSender<Event>, UnboundedReceiver<Event>),
}

struct Work {
    location: Arc<str>,
    /// The location is being checked, and is not yet the cluster's.
    is_new: bool,
    request: Request,
    completion: Completion,
}

/// Reports on drop, and so also after a panic or if the thread cannot start.
struct Completion {
    id: u64,
    result: Option<Result<Reply, StoreError>>,
    to: UnboundedSender<Event>,
}

impl Completion {
    fn finish(mut self, result: Result<Reply, StoreError>) {
        self.result = Some(result);
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        let failed = || {
            Err(StoreError::new(ErrorKind::Unavailable, "this node could not run a request to the location"))
        };
        drop(self.to.send(Event::Object { id: self.id, result: self.result.take().unwrap_or_else(failed) }));
    }
}

impl Objects {
    pub(crate) fn new(data_dirs: [PathBuf; 2]) -> Self {
        Self { data_dirs, thread: None, completions: unbounded_channel() }
    }

    /// `current` is the cluster's location.
    pub(super) fn submit(&mut self, id: u64, location: Arc<str>, request: Request, current: Option<&str>) {
        let completion = Completion { id, result: None, to: self.completions.0.clone() };
        let thread = self.thread.get_or_insert_with(|| {
            let (sender, queue) = unbounded_channel();
            let data_dirs = self.data_dirs.clone();
            drop(std::thread::Builder::new().name("location".to_owned()).spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.map(|runtime| runtime.block_on(serve(queue, data_dirs)))
            }));
            sender
        });
        if thread.send(Work { is_new: current != Some(&*location), location, request, completion }).is_err() {
            self.thread = None;
        }
    }

    /// Cancelling the future loses nothing.
    pub(super) async fn next_completion(&mut self) -> Option<Event> {
        self.completions.1.recv().await
    }
}

async fn serve(mut queue: UnboundedReceiver<Work>, data_dirs: [PathBuf; 2]) {
    let mut latest: Option<Location> = None;
    while let Some(Work { location: name, is_new, request, completion }) = queue.recv().await {
        let known = latest.take().filter(|location| *location.name() == *name);
        let opened = known.map_or_else(|| Location::open(&name), Ok);
        latest = opened.clone().ok();
        let data_dirs = is_new.then(|| data_dirs.clone());
        let perform = async move {
            let location = opened?.with_retry_period(RETRY_PERIOD);
            // The cluster's own directory is never set up again: an empty one is an unmounted volume.
            if let Some(data_dirs) = data_dirs {
                location.check_outside(data_dirs).await?;
                if matches!(request, Request::Put { .. }) {
                    location.create().await?;
                } else if matches!(request, Request::List { .. }) && location.is_blank().await? {
                    return Ok(Reply::Listed(Vec::new()));
                }
            }
            location.perform(request).await
        };
        tokio::spawn(crate::panics::isolated(async move { completion.finish(perform.await) }));
    }
}
