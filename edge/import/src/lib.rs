//! Copies a live Kafka cluster's topics and committed offsets, as a client of both clusters.
//!
//! An import runs in rounds. Each lists the source's topics and offsets, and copies what the target lacks. After a
//! temporary error, the next round starts from the target's ends, just as a new process does.
//!
//! - The importer can send the source only the requests in [`kafka::source::versions`]. None changes anything.
//! - Memory for records depends on the number of workers, not on that of partitions.
//! - No topic is opened before all are compared and have their groups' offsets.
//! - A group's offsets are never ahead of the copy of what its application wrote before it committed them.

mod acls;
mod checkpoint;
mod compare;
mod connection;
mod expiry;
mod fetch;
mod groups;
mod importer;
mod sasl;
mod security;
mod source;
mod topic;

use std::fmt::Display;
use std::time::Duration;

use client::{Reason, Retry};
pub use importer::{ForceOptions, Importer, force_finish};
pub use kafka::Pattern;
pub use security::Properties;
use serde::Serialize;
pub use source::Source;

/// When an import ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// After the checks, without a change.
    DryRun,
    /// At the ends that the source had when it began.
    Copy,
    /// Never.
    Follow,
    /// When the copy equals the idle source, and accepts producers.
    Finish,
}

/// Chooses topics or groups by name.
#[derive(Debug)]
pub struct Selection {
    pub include: Option<Pattern>,
    pub exclude: Option<Pattern>,
}

impl Selection {
    fn contains(&self, name: &str) -> bool {
        self.include.as_ref().is_none_or(|it| it.matches(name))
            && !self.exclude.as_ref().is_some_and(|it| it.matches(name))
    }
}

/// What to import, and how.
#[derive(Debug)]
pub struct Options {
    pub mode: Mode,
    pub topics: Selection,
    pub groups: Selection,
    /// Whether to continue when the source deletes records that are not copied yet.
    pub allow_gaps: bool,
    /// Turns [`Error::WouldExpire`] into warnings.
    pub allow_expiry: bool,
    /// Whether to copy an elastic topic of several partitions, whose keys then move to other partitions.
    pub allow_rekey: bool,
    /// Overrides [`Error::ConsumersMaySkip`].
    pub force: bool,
    /// How long temporary errors may prevent all progress.
    pub retry_timeout: Duration,
    /// Receives each warning, and the cause of each retry.
    pub on_warning: fn(&str),
}

/// How far an import is. `done` and `total` count the phase's offsets; the rest is what this process has copied.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Progress {
    pub phase: &'static str,
    pub done: u64,
    pub total: u64,
    pub records: u64,
    pub bytes: u64,
}

/// What this process has done.
#[derive(Debug, Serialize)]
pub struct Report {
    pub topics: Vec<TopicReport>,
    pub groups: Vec<String>,
    pub copied_records: u64,
    pub copied_bytes: u64,
    pub compared_records: u64,
    pub remaining_offsets: u64,
    pub finished: bool,
    pub dry_run: bool,
    pub warnings: Vec<String>,
}

/// One topic of a [`Report`].
#[derive(Debug, Serialize)]
pub struct TopicReport {
    pub name: String,
    pub partitions: usize,
    /// `new`, `importing` or `finished`.
    pub state: &'static str,
    pub remaining_offsets: u64,
}

/// Why an import stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// What the importer asked of the target, and the error.
    #[error("{0}: {1}")]
    Target(String, client::Error),
    /// The source may answer later.
    #[error("{0}")]
    Unavailable(String),
    /// The source refuses the importer, or sends what cannot be imported.
    #[error("{0}")]
    Source(String),
    /// The source no longer continues the copy.
    #[error("{0}")]
    Changed(String),
    /// The source still has clients.
    #[error("{0}")]
    Active(String),
    /// The selection is empty, or conflicts with the target's content.
    #[error("{0}")]
    Refused(String),
    /// The target would delete records soon after the topics are opened.
    #[error("no topic was opened, because {0}")]
    WouldExpire(String),
    /// A Kafka consumer of the target has an offset in an earlier topic of an imported name.
    #[error("{0}")]
    ConsumersMaySkip(String),
    /// The clusters have different records.
    #[error("{0}")]
    Mismatch(String),
}

type Result<T> = std::result::Result<T, Error>;

impl Error {
    fn is_temporary(&self) -> bool {
        let Self::Target(_, error) = self else { return matches!(self, Self::Unavailable(_)) };
        error.is_connection_lost()
            || error.reason().is_some_and(|reason| {
                // An earlier attempt may have created the topic.
                matches!(reason, Reason::AlreadyExists | Reason::RateLimitExceeded)
                    || matches!(reason.retry(), Retry::BackOff | Retry::Soon)
            })
    }
}

/// Describes an error of the target.
fn cannot(verb: &'static str, object: impl Display) -> impl FnOnce(client::Error) -> Error {
    move |error| Error::Target(format!("cannot {verb} {object}"), error)
}
