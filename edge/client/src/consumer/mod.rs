//! A stream consumer as state machines without I/O: its cursor, retries, commits and credit window.
//!
//! A [`Member`] in a group, or otherwise a [`Poller`], fills the [`Inbox`], and the application empties it.

mod inbox;
mod member;
mod outage;
mod poller;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use types::limits;
use wire::Str;
use wire::request::Process;

pub(crate) use self::inbox::Checkpoint;
pub use self::inbox::{Delivery, Inbox, Waiter};
pub use self::member::{CLOSE_TIMEOUT, Member, Message, Stream};
pub use self::outage::Outage;
pub use self::poller::Poller;

/// How long a broker may take over a request that needs no disk. Keepalive frames do not extend it, because
/// they still arrive when only the path to the broker is cut.
pub const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between acknowledgements while the stream has spare credit. Each one costs the brokers an
/// fsync that competes with appends.
const ACK_INTERVAL: Duration = Duration::from_millis(20);
/// The default time between a member's heartbeats: half of the shortest session timeout that brokers allow.
const MEMBER_HEARTBEAT: Duration = Duration::from_secs(1);

/// When a [`StreamConsumer`](crate::StreamConsumer) in a group commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CommitMode {
    /// In the background, once the application asks for the event after the records. This is at-least-once
    /// only if it finishes each event first, which stream adapters such as `buffered` do not.
    #[default]
    Auto,
    /// Only in [`StreamConsumer::commit`](crate::StreamConsumer::commit) and its variants.
    Manual,
}

/// The settings of a running consumer. The builder's methods describe them.
#[derive(Clone, Debug)]
pub struct Config {
    pub topic: String,
    pub group: Str,
    pub member: Str,
    pub commit_mode: CommitMode,
    pub fail_on_loss: bool,
    pub follow: bool,
    pub limit: u64,
    pub max: u32,
    pub window: Option<u32>,
    pub heartbeat: Duration,
    pub process: Process,
    /// Grows whenever the application shows that it works. All topics of a consumer share it, because they take
    /// turns.
    pub activity: Arc<AtomicU64>,
}

impl Config {
    pub fn new(topic: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            group: None,
            member: None,
            commit_mode: CommitMode::Auto,
            fail_on_loss: false,
            follow: true,
            limit: u64::MAX,
            max: limits::FETCH_RECORDS_MAX,
            window: None,
            heartbeat: MEMBER_HEARTBEAT,
            process: Process {
                started_ms: 0,
                id: 0,
                processing_timeout_ms: Process::PROCESSING_TIMEOUT_MS_DEFAULT,
            },
            activity: Arc::default(),
        }
    }
}
