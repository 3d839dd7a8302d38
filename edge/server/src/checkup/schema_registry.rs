//! Checks that this node reaches its schema registry.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use schema::Registry;
use tokio::runtime::Handle;
use views::checkup::{Check, Finding, Status};

/// How long a result is reported. `doctor` polls for ten seconds.
const RESULT_LIFETIME: Duration = Duration::from_secs(10);

/// Has at most one request in flight, which a report starts and a later one reads.
#[derive(Debug)]
pub(super) struct RegistryProbe {
    registry: Registry,
    /// The one that started the node. The core thread's own has no I/O driver.
    runtime: Handle,
    last: Option<Arc<OnceLock<Answer>>>,
}

#[derive(Debug)]
struct Answer {
    result: Result<(), schema::Error>,
    at: Instant,
}

impl RegistryProbe {
    pub(super) fn new(registry: Registry) -> Self {
        Self { registry, runtime: Handle::current(), last: None }
    }

    pub(super) fn check(&mut self) -> Vec<Finding> {
        let answer = self.last.as_ref().and_then(|last| last.get());
        if answer.is_some_and(|answer| answer.at.elapsed() > RESULT_LIFETIME) {
            self.last = None;
        }
        let last = self.last.get_or_insert_with(|| ask(&self.runtime, self.registry.clone()));
        match last.get().map(|answer| &answer.result) {
            None => {
                Check::single("schemas", Status::Unknown, "the schema registry has not answered yet", "retry")
            }
            Some(Ok(())) => Check::new("schemas").or_pass("the schema registry answers"),
            Some(Err(error)) => {
                let fix = "start the registry, or correct MALACHI_SCHEMA_REGISTRY_URL and its login";
                Check::single("schemas", Status::Fail, error.to_string(), fix)
            }
        }
    }
}

fn ask(runtime: &Handle, registry: Registry) -> Arc<OnceLock<Answer>> {
    let answer = Arc::new(OnceLock::<Answer>::new());
    let shared = answer.clone();
    runtime.spawn(crate::panics::isolated(async move {
        let result = registry.check().await;
        shared.get_or_init(|| Answer { result, at: Instant::now() });
    }));
    answer
}
