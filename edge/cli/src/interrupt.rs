//! Ctrl-C and SIGTERM: the first requests an orderly stop, and a second Ctrl-C exits immediately.

use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// How long an orderly stop may take: enough for a failover, and less than `docker stop` allows.
pub(crate) const GRACE: Duration = Duration::from_secs(8);
/// Signals this close together count as one. `timeout` signals both its child and its process group.
const REPEAT_WINDOW: Duration = Duration::from_millis(200);

/// A flag that the first signal sets.
#[derive(Clone, Debug)]
pub(crate) struct Interrupt(watch::Receiver<bool>);

impl Interrupt {
    /// Installs the signal handlers, after which neither signal kills the process.
    pub(crate) fn listen() -> std::io::Result<Self> {
        let mut ctrl_c = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let (sender, receiver) = watch::channel(false);
        tokio::spawn(async move {
            tokio::select! {
                _ = ctrl_c.recv() => {}
                _ = terminate.recv() => {}
            }
            sender.send_replace(true);
            tokio::time::sleep(REPEAT_WINDOW).await;
            if tokio::signal::ctrl_c().await.is_ok() {
                std::process::exit(130);
            }
        });
        Ok(Self(receiver))
    }

    pub(crate) fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits for the first signal.
    pub(crate) async fn wait(&mut self) {
        if self.0.wait_for(|set| *set).await.is_err() {
            // The signal task has exited, so no interrupt can arrive.
            std::future::pending::<()>().await;
        }
    }
}
