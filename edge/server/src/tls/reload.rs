//! Reloads a listener's files when their contents change, and on SIGHUP.
//!
//! Comparing contents once per second, unlike inotify or modification times, also works for swapped symbolic
//! links, bind mounts and network file systems.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tokio::signal::unix::{SignalKind, signal};

use super::files::Files;
use super::{Severity, Tls, TlsError, checks};
use crate::metrics::CertificateSeries;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const EXPIRY_LOG_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Keeps SIGHUP from ending the process from now on. Call it as early as possible, outside any runtime.
///
/// # Errors
/// Fails if the process has no file descriptors left.
pub fn survive_sighup() -> io::Result<()> {
    // Tokio never removes a handler, even when its runtime is gone.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    runtime.block_on(async { signal(SignalKind::hangup()).map(drop) })
}

/// Spawns the task that keeps `tls` and its metrics up to date. It ends with the runtime.
pub(crate) fn watch(tls: Arc<Tls>, series: CertificateSeries) -> io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    let mut reloader = Reloader::new(tls, series);
    tokio::spawn(async move {
        loop {
            let is_forced = tokio::time::timeout(POLL_INTERVAL, hangup.recv()).await.is_ok();
            // This may be the core thread, which must not wait for a file system.
            let polled = tokio::task::spawn_blocking(move || {
                reloader.poll(is_forced, SystemTime::now());
                reloader
            });
            let Ok(polled) = polled.await else { return };
            reloader = polled;
        }
    });
    Ok(())
}

pub(super) struct Reloader {
    tls: Arc<Tls>,
    series: CertificateSeries,
    /// What the previous poll read.
    seen: Result<Files, TlsError>,
    /// Why the files on disk are refused.
    failure: Option<TlsError>,
    next_expiry_log: Instant,
}

impl Reloader {
    pub(super) fn new(tls: Arc<Tls>, series: CertificateSeries) -> Self {
        for result in ["success", "failure"] {
            series.reloads.with_label_values(&[tls.settings.listener.label(), result]).reset();
        }
        let seen = Ok(tls.current().files.clone());
        let mut reloader = Self { tls, series, seen, failure: None, next_expiry_log: Instant::now() };
        reloader.report(SystemTime::now());
        reloader
    }

    /// Applies changed files once two polls have read the same contents, or at once if `is_forced`. Refused
    /// files are tried on every poll, because a certificate may become valid later.
    pub(super) fn poll(&mut self, is_forced: bool, now: SystemTime) {
        let files = Files::read(&self.tls.settings);
        let is_settled = std::mem::replace(&mut self.seen, files.clone()) == files;
        if !is_forced && files.as_ref() == Ok(&self.tls.current().files) {
            self.failure = None;
        } else if is_forced || is_settled {
            let failure = files.and_then(|files| self.tls.replace(files, now)).err();
            let listener = self.tls.settings.listener.label();
            match &failure {
                None => {
                    self.series.reloads.with_label_values(&[listener, "success"]).inc();
                    self.next_expiry_log = Instant::now();
                    tracing::info!(listener, "certificates reloaded");
                }
                Some(error) if is_forced || failure != self.failure => {
                    self.series.reloads.with_label_values(&[listener, "failure"]).inc();
                    tracing::error!(listener, reason = error.0, "failed to reload certificates");
                }
                Some(_) => {}
            }
            self.failure = failure;
        }
        self.report(now);
    }

    fn report(&mut self, now: SystemTime) {
        let listener = self.tls.settings.listener.label();
        let current = self.tls.current();
        self.series.expiry.with_label_values(&[listener]).set(current.not_after);
        self.series.failing.with_label_values(&[listener]).set(self.failure.is_some().into());
        if Instant::now() < self.next_expiry_log {
            return;
        }
        self.next_expiry_log = Instant::now() + EXPIRY_LOG_INTERVAL;
        match checks::expiry(&current, now) {
            None => {}
            Some((Severity::Warn, detail)) => tracing::warn!(listener, detail, "certificate expires soon"),
            Some((Severity::Error | Severity::Fatal, detail)) => {
                tracing::error!(listener, detail, "certificate is about to expire or is not valid");
            }
        }
    }
}
