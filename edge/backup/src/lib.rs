//! Backs up a running cluster to a directory or S3, and restores it, through the client port.
//!
//! Batches are copied as they are stored, so offsets, append times and group positions stay exact.
//!
//! - The format and the restore plan are those of `archive`, which the broker's backup rounds use too.
//! - A backup copies only what the location lacks, which makes it both incremental and resumable.
//! - The manifest is written last. Without one, there is no backup.
//! - A restore verifies every object that it copies before it writes anything.
//! - A restored topic appears at once, with all its records and positions, or not at all. The broker then has its
//!   offsets jump above those that the original may have used.

mod access;
mod catalog;
mod cluster;
mod compaction;
mod create;
mod meter;
mod quotas;
mod repair;
mod restore;
mod settings;
mod topics;
mod uploader;
mod verify;

pub use catalog::{Summary, list};
pub use cluster::Cluster;
pub use create::{CreateOptions, Created, create};
pub use location::Location;
pub use meter::Meter;
pub use restore::{RestoreOptions, Restored, restore};
pub use verify::verify;

/// Segments in progress at once. Each holds one part of an upload in memory.
const WORKERS: usize = 6;
/// Most objects or segments that one error names.
const NAMES_MAX: usize = 100;

/// Why a backup, a verification or a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Broker(#[from] client::Error),
    /// The cluster cannot make a cut.
    #[error(
        "a node of this cluster runs release 0.5; until all are upgraded, create backups with the 0.5 binary"
    )]
    OldRelease,
    /// The directory or bucket cannot be used.
    #[error("{0}")]
    Location(String),
    /// The location has no such backup, or the backup no such topic.
    #[error("{0}")]
    NotFound(String),
    /// Names each missing or corrupt object, and the records that are lost with it.
    #[error("the backup is damaged: {}", join(.0))]
    Damaged(Vec<String>),
    /// Names the records that were deleted or corrupt when the backup came to copy them.
    #[error("records were deleted or corrupt before they could be copied: {}", join(.0))]
    Incomplete(Vec<String>),
    /// Says what an outage kept out of the backup.
    #[error("the backup is partial: {}", join(.0))]
    Partial(Vec<String>),
    /// Says what the backups lack of the chosen point in time.
    #[error("nothing was restored, because the backups lack the state at that time: {}", join(.0))]
    NotAtTime(Vec<String>),
    /// Names the records that the target cluster's retention would delete right after the restore.
    #[error("nothing was restored, because retention would delete {}", join(.0))]
    WouldExpire(Vec<String>),
    /// Names a Kafka consumer that has an offset in an earlier topic of a restored name.
    #[error("{0}")]
    ConsumersMaySkip(String),
    /// The target cluster's content or settings prevent the restore.
    #[error("{0}")]
    Target(String),
}

type Result<T> = std::result::Result<T, Error>;

impl Error {
    fn is(&self, reason: wire::Reason) -> bool {
        matches!(self, Self::Broker(error) if error.reason() == Some(reason))
    }

    /// Whether a read failed because the cluster no longer has the records.
    fn is_gone(&self) -> bool {
        self.is(wire::Reason::NoSuchRange)
            || self.is(wire::Reason::DataLoss)
            || self.is(wire::Reason::ObjectUnreadable)
    }

    /// Whether the broker answered, and may answer differently soon.
    fn is_temporary_refusal(&self) -> bool {
        let Self::Broker(error) = self else { return false };
        error
            .reason()
            .filter(|reason| *reason != wire::Reason::ObjectUnreadable)
            .is_some_and(|reason| matches!(reason.retry(), wire::Retry::BackOff | wire::Retry::Soon))
    }

    fn bad_response() -> Self {
        client::Error::Protocol("unexpected result of a backup step".to_owned()).into()
    }
}

impl From<archive::StoreError> for Error {
    fn from(error: archive::StoreError) -> Self {
        Self::Location(error.detail)
    }
}

fn wall_time(time: std::time::SystemTime) -> types::WallTime {
    let millis = time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_millis();
    types::WallTime(millis.try_into().unwrap_or(u64::MAX))
}

fn join(names: &[String]) -> String {
    match names.split_at(names.len().min(NAMES_MAX)) {
        (all, []) => all.join("; "),
        (first, rest) => format!("{}; and {} more", first.join("; "), rest.len()),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
