//! The adapter for the Raft engine, raft-rs (`raft` 0.7). Only this module and `group` use its types.
//!
//! It converts between our types and the engine's, and provides the in-memory log that the engine reads. It
//! contains no protocol logic.
//!
//! Notes on the dependency:
//! - raft-rs pulls in `protobuf` 2 (RUSTSEC-2024-0437: unbounded recursion on untrusted input) and `fxhash`
//!   (RUSTSEC-2025-0057: unmaintained). Neither parses network or disk bytes here, because all messages and
//!   entries use our own codec. The only protobuf parse is the leader reading back a membership change that
//!   the engine just encoded. Dependency audits should exempt both for this reason.
//! - `raft-proto` bundles its protobuf compiler, so none needs to be installed.
//! - raft-rs draws election timeouts from an unseeded generator. We set the range to a single unreachable
//!   value, and `group::election` starts elections with seeded timeouts instead.
//! - Its logging is compiled out.

mod convert;
mod log;

pub(crate) use convert::{
    ToEngine, conf_change_to_engine, entry_from_engine, message_from_engine, message_to_engine,
    snapshot_message,
};
pub(crate) use log::Log;
pub(crate) use raft_engine::eraftpb;
pub(crate) use raft_engine::{ProgressState, SnapshotStatus, StateRole};

use raft_engine::{Config, RawNode, ReadOnlyOption};
use types::limits;

use crate::members::ReplicaId;

/// The id that raft-rs uses for "no replica".
pub(crate) const NO_REPLICA: u64 = 0;

/// The engine of one group.
pub(crate) type Engine = RawNode<Log>;

pub(crate) struct Settings {
    pub(crate) replica: ReplicaId,
    pub(crate) applied: u64,
    pub(crate) election_ticks: usize,
    pub(crate) heartbeat_ticks: usize,
}

/// Creates an engine from the state in `log`.
pub(crate) fn new_engine(settings: &Settings, log: Log) -> Result<Engine, raft_engine::Error> {
    let config = Config {
        id: settings.replica.0,
        applied: settings.applied,
        election_tick: settings.election_ticks,
        heartbeat_tick: settings.heartbeat_ticks,
        // A single value that is never reached, which disables the engine's own election timer.
        min_election_tick: usize::MAX - 1,
        max_election_tick: usize::MAX,
        max_size_per_msg: limits::RAFT_APPEND_BYTES as u64,
        max_inflight_msgs: limits::RAFT_APPENDS_IN_FLIGHT_MAX,
        max_uncommitted_size: limits::RAFT_UNCOMMITTED_BYTES_MAX as u64,
        check_quorum: true,
        pre_vote: true,
        read_only_option: ReadOnlyOption::Safe,
        ..Config::default()
    };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(&config, log, &logger)
}
