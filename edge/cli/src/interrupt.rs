//! Ctrl-C handling: the first requests a graceful stop, and the second exits immediately.

use tokio::sync::watch;

/// A flag that the first Ctrl-C sets.
#[derive(Clone, Debug)]
pub(crate) struct Interrupt(watch::Receiver<bool>);

impl Interrupt {
    /// Installs the signal handler, after which Ctrl-C no longer kills the process.
    pub(crate) fn listen() -> Self {
        let (sender, receiver) = watch::channel(false);
        tokio::spawn(async move {
            if tokio::signal::ctrl_c().await.is_ok() {
                // The task never returns, so the sender stays alive and receivers never see a closed channel.
                sender.send_replace(true);
                if tokio::signal::ctrl_c().await.is_ok() {
                    std::process::exit(130);
                }
            }
            std::future::pending::<()>().await;
        });
        Self(receiver)
    }

    pub(crate) fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits for the first Ctrl-C.
    pub(crate) async fn wait(&mut self) {
        if self.0.wait_for(|set| *set).await.is_err() {
            // The signal task has exited, so no interrupt can arrive.
            std::future::pending::<()>().await;
        }
    }
}
