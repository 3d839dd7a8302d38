//! Copies a live Kafka cluster's topics and committed offsets, as a client of both clusters.
//!
//! An import has three kinds of work. With `--follow` they run concurrently, and otherwise in turn.
//!
//! 1. *Attaching* a topic reads its settings and its ends in the target. Every error detaches the topic, which then
//!    starts again just as in a new process. If the error took long, a follower does that in *quarantine*.
//! 2. A *round* lists the source's topics and offsets, and copies what the attached topics lack.
//! 3. A *checkpoint* copies the groups' offsets and the settings, and tells the target how far behind it is.
//!
//! - The importer can send the source only the requests in [`kafka::source::versions`]. None changes anything.
//! - Memory for records depends on the number of workers, not on that of partitions.
//! - No topic is opened before all are compared and have their groups' offsets.
//! - A group's offsets are never ahead of the copy of what its application wrote before it committed them.
//! - No record is copied before all that the topics of `--first` had when it was written.
//! - Everything runs in one task. No `RefCell` is borrowed across an `await`.

mod acls;
mod attach;
mod checkpoint;
mod compare;
mod connection;
mod copy;
mod entries;
mod expiry;
mod fetch;
mod finish;
mod follow;
mod groups;
mod importer;
mod jumps;
mod moment;
mod quarantine;
mod sasl;
mod security;
mod settings;
mod share_groups;
mod source;
mod topic;
mod verify;

use std::fmt::Display;
use std::time::Duration;

use client::{Reason, Retry};
pub use finish::{ForceOptions, Promoted, Promotion, force_finish};
pub use follow::wait_for_target;
use futures_util::{StreamExt, TryStreamExt, stream};
pub use importer::Importer;
pub use kafka::Pattern;
pub use security::Properties;
use serde::Serialize;
pub use source::Source;
pub use types::mirror::StopCause;

/// How many topics, partitions or groups one step handles at once.
const JOBS_MAX: usize = 8;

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
    /// When the existing copies are compared in full, without a change.
    Verify,
}

/// Which records [`Mode::Finish`] compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Full,
    /// At least the last 1 MiB of each partition.
    Tail,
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
    /// Those of `topics` that are never behind the others, such as a registry's schemas.
    pub first: Pattern,
    /// The users whose ACLs are made equal to the source's, together with those of `User:*`.
    pub acls: Option<Pattern>,
    pub comparison: Comparison,
    /// Whether to continue when a tombstone may have expired before it was copied.
    pub allow_stale: bool,
    /// Whether to continue when the source deletes records that are not copied yet.
    pub allow_gaps: bool,
    /// Turns [`Error::WouldExpire`] into warnings.
    pub allow_expiry: bool,
    /// Whether to copy an elastic topic of several partitions, whose keys then move to other partitions.
    pub allow_rekey: bool,
    /// Overrides [`Error::ConsumersMaySkip`].
    pub force: bool,
    /// How long temporary errors may prevent all progress. [`Mode::Follow`] has no limit.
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
    /// `None` unless ACLs are selected.
    pub acls: Option<AclReport>,
    pub copied_records: u64,
    pub copied_bytes: u64,
    pub compared_records: u64,
    pub remaining_offsets: u64,
    pub finished: bool,
    pub dry_run: bool,
    /// Whether the copies were only compared.
    pub verified: bool,
    pub warnings: Vec<String>,
}

/// The ACLs of a [`Report`], at the last checkpoint.
#[derive(Debug, Serialize)]
pub struct AclReport {
    /// The source's selected rules.
    pub copied: Vec<String>,
    /// The target's selected rules that the source lacks.
    pub removed: Vec<String>,
}

/// One topic of a [`Report`].
#[derive(Debug, Serialize)]
pub struct TopicReport {
    pub name: String,
    pub partitions: usize,
    /// `new`, `importing`, `waiting`, `stopped` or `finished`.
    pub state: &'static str,
    pub remaining_offsets: u64,
}

/// Why an import stopped.
#[derive(Clone, Debug, thiserror::Error)]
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
    /// The source does not check permissions.
    #[error("Kafka has no authorizer, so it has no ACLs to copy")]
    NoAuthorizer,
    /// The source no longer continues the copy.
    #[error("{0}")]
    Changed(String),
    /// One topic cannot go on. The target records the cause.
    #[error("{1}")]
    Stopped(StopCause, String),
    /// The source still has clients.
    #[error("{0}")]
    Active(String),
    /// The selection is empty, or conflicts with the target's content.
    #[error("{0}")]
    Refused(String),
    /// A share group lacks a setting here that decides which records it gives up.
    #[error("{0}")]
    GroupSettings(String),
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
    /// The target's error code.
    fn reason(&self) -> Option<Reason> {
        if let Self::Target(_, error) = self { error.reason() } else { None }
    }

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

/// Returns the results in any order. The first error cancels the other jobs.
async fn concurrently<T, F: Future<Output = Result<T>>>(jobs: impl Iterator<Item = F>) -> Result<Vec<T>> {
    stream::iter(jobs).buffer_unordered(JOBS_MAX).try_collect().await
}
