//! Ends the process when a task or thread panics, so that the node never runs with a part missing.
//!
//! Every task and thread is essential unless it opts out through [`isolated`]. Essential ones return only on
//! shutdown or after reporting a fatal error, so a panic is the only way for one to die unnoticed.

use std::backtrace::{Backtrace, BacktraceStatus};

use crate::stderr;

tokio::task_local! {
    static ISOLATED: ();
}

/// Replaces the default panic hook, which also blocks on standard error.
pub(crate) fn install_hook() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        stderr::write_important(&format!("thread '{}' {panic}\n", thread.name().unwrap_or("unnamed")));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            stderr::write_important(&format!("{backtrace}\n"));
        }
        if ISOLATED.try_with(|()| ()).is_err() {
            tracing::error!("essential task failed; exiting");
            crate::audit::flush();
            stderr::flush();
            std::process::exit(1);
        }
    }));
}

/// Wraps the task of one accepted connection, so that a panic closes only that connection.
pub fn isolated<F: Future>(task: F) -> impl Future<Output = F::Output> {
    ISOLATED.scope((), task)
}

/// Like [`isolated`], for the body of a thread that catches its own panics.
pub fn isolated_thread(work: &mut dyn FnMut()) {
    ISOLATED.sync_scope((), work);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::process::Command;

    use super::*;

    /// The hook is global, so the test runs itself in a child process with this variable set.
    const VICTIM: &str = "PANIC_TEST_VICTIM";

    #[tokio::test]
    async fn only_an_isolated_panic_is_survived() {
        if let Ok(victim) = std::env::var(VICTIM) {
            stderr::start().unwrap();
            install_hook();
            let fail: fn() = || panic!("deliberate failure");
            match victim.as_str() {
                "thread" => drop(std::thread::spawn(fail).join()),
                "decoder" => {
                    let mut work = fail;
                    drop(std::thread::spawn(move || isolated_thread(&mut work)).join());
                }
                "task" => drop(tokio::spawn(async move { fail() }).await),
                _ => drop(tokio::spawn(isolated(async move { fail() })).await),
            }
            return stderr::flush();
        }
        for (victim, code) in [("thread", 1), ("task", 1), ("connection", 0), ("decoder", 0)] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            let output =
                child.arg("only_an_isolated_panic_is_survived").env(VICTIM, victim).output().unwrap();
            assert_eq!(output.status.code(), Some(code), "{victim}: {output:?}");
            assert!(String::from_utf8_lossy(&output.stderr).contains("deliberate failure"), "{output:?}");
        }
    }
}
