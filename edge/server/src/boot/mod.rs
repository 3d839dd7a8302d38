//! Startup checks on the data directories.
//!
//! A refused startup neither creates nor modifies a directory, so the next attempt sees the same state.
//!
//! Each directory has a [`marker`] with its on-disk format and the owning node's id.

mod adoption;
pub(crate) mod atomic_file;
pub(crate) mod clock_steps;
pub(crate) mod cluster_id_file;
pub(crate) mod cluster_name;
pub(crate) mod incarnation;
pub(crate) mod joining;
pub(crate) mod marker;
pub(crate) mod restart_on_free_space;
mod without_log;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use broker::Build;
use broker::control::bootstrap;
use membership::incarnation::Reservation;
use storage::segment::layout;
use types::NodeId;

pub(crate) use broker::control::bootstrap::ClusterIdentity;

use crate::config::{Config, Storage};
use crate::disk;
use crate::driver::{Disks, LogDisk, Queues};

pub(crate) const MARKER: &str = "malachi.format";
/// File name suffixes of the Raft log.
const RAFT_SUFFIXES: [&str; 2] = [".wal", ".snap"];

/// An error that prevents startup or terminates the node. Displayed as one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FatalError {
    /// A configuration or environment problem; exit status 1.
    #[error("{0}")]
    General(String),
    /// Running on these data directories would be unsafe; exit status 78.
    #[error("REFUSING TO START (exit 78): {0}")]
    UnsafeData(String),
}

impl FatalError {
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::General(_) => 1,
            Self::UnsafeData(_) => 78,
        }
    }
}

/// Both data directories, open and locked, and the identity stored in them.
#[derive(Debug)]
pub(crate) struct DataDirs {
    pub(crate) disks: Disks,
    /// Holds the small files that the process keeps writing: the log directory, unless that is unusable.
    pub(crate) state_dir: PathBuf,
    pub(crate) node: NodeId,
    pub(crate) build: Build,
    pub(crate) markers: marker::Markers,
    /// The lower format of the two directories, so that an interrupted raise is repeated.
    pub(crate) format: u16,
    /// The incarnation numbers reserved for this process.
    pub(crate) incarnations: Reservation,
    /// The cluster that the data belongs to, or `None` before the node has joined one.
    pub(crate) cluster_identity: Option<ClusterIdentity>,
}

/// Opens, locks and identifies both data directories.
pub(crate) fn open(config: &Config, build: Build, queues: &Queues) -> Result<DataDirs, FatalError> {
    if let Some(raft_alone) = without_log::open(config, build, queues)? {
        return Ok(raft_alone);
    }
    let storage = &config.storage;
    let Storage { log_dir, raft_dir, .. } = storage;
    let to_fatal = |error: std::io::Error| FatalError::General(error.to_string());
    // `inspect_dir` reports a path that is no directory as a configuration error.
    let format_of = |dir: &Path| if dir.is_dir() { marker::check(dir, build) } else { Ok(None) };
    let check_format = || Ok::<_, FatalError>(format_of(log_dir)?.min(format_of(raft_dir)?));
    let check_recovery = || {
        crate::offline::check_finished(raft_dir).map_err(|error| FatalError::UnsafeData(error.to_string()))
    };
    check_format()?;
    check_recovery()?;
    cluster_name::check(config)?;
    // Check first: opening creates missing directories, and a refused startup must not.
    let should_adopt =
        || Ok::<_, FatalError>(storage.adopt_orphaned_log_dir && adoption::is_needed(log_dir, raft_dir)?);
    if !should_adopt()? {
        check_ownership(log_dir, raft_dir)?;
        cluster_id_file::load(log_dir, raft_dir, has_raft_log(raft_dir)?)?;
    } else if config.cluster.peering_enabled && config.cluster.seeds.is_empty() {
        return Err(FatalError::UnsafeData(
            "adopting this log directory would bootstrap a second cluster; list another node of the \
             existing cluster in MALACHI_SEED_NODES"
                .to_owned(),
        ));
    }
    let options = disk::Options {
        readers: crate::budget::Cpus::available().disk_readers(),
        read_buffer_bytes: config.memory.read_buffer_bytes(),
        direct_io: storage.direct_io,
        backlog_read_percent: storage.backlog_read_percent,
        headroom_bytes: types::limits::HEADROOM_BYTES,
        ..disk::Options::default()
    };
    let mut log = queues.open_disk(broker::Volume::Log, log_dir, &options).map_err(to_fatal)?;
    let mut raft =
        queues.open_disk(broker::Volume::Raft, raft_dir, &raft_disk_options()).map_err(to_fatal)?;
    check_format()?;
    check_recovery()?;
    if should_adopt()? {
        adoption::adopt(log_dir, raft_dir)?;
    }
    let node = load_or_create_node_id(log_dir, raft_dir, build)?;
    let format = check_format()?.unwrap_or(Build::FORMAT_MIN);
    let markers = marker::Markers { dirs: vec![raft_dir.clone(), log_dir.clone()], node, build };
    // Check again now that the directories are locked.
    let has_log = has_raft_log(raft_dir)?;
    let known = cluster_id_file::load(log_dir, raft_dir, has_log)?;
    let incarnations = incarnation::reserve(log_dir, raft_dir)?;
    let cluster_identity = match known {
        // Both copies of the cluster id file are lost. A single node can go on under a new id.
        None if has_log => Some(cluster_id_file::generate()?),
        known => known,
    };
    let cluster_identity =
        cluster_identity.map(|known| ClusterIdentity { initialized: known.initialized || has_log, ..known });
    if let Some(known) = cluster_identity {
        cluster_id_file::persist(log_dir, raft_dir, known)?;
    }
    // Records are unreachable without the metadata that describes their segments.
    log.depend_on(&raft);
    log.monitor().and_then(|()| raft.monitor()).map_err(to_fatal)?;
    let disks = Disks { log: LogDisk::Open(log), raft };
    Ok(DataDirs {
        disks,
        state_dir: log_dir.clone(),
        node,
        build,
        markers,
        format,
        incarnations,
        cluster_identity,
    })
}

/// Raft appends are not block-aligned. Zeros preallocated with direct I/O would have to be read into the page cache
/// before each append.
fn raft_disk_options() -> disk::Options {
    disk::Options { direct_io: false, ..disk::Options::default() }
}

/// Persists the identity of the discovered cluster, or of a new one. Must run before any cluster data is
/// written.
pub(crate) fn persist_cluster_identity(
    storage: &Storage,
    found: bootstrap::Discovery,
) -> Result<ClusterIdentity, FatalError> {
    let cluster_identity = match found {
        bootstrap::Discovery::Create => cluster_id_file::generate()?,
        bootstrap::Discovery::ResumeCreate(identity) => identity,
        bootstrap::Discovery::Join(control_plane) => {
            joining::create(&storage.raft_dir)?;
            ClusterIdentity::joined(control_plane)
        }
    };
    cluster_id_file::persist(&storage.log_dir, &storage.raft_dir, cluster_identity)?;
    Ok(cluster_identity)
}

/// Records that a Raft log exists. From now on, a missing Raft log prevents startup.
pub(crate) fn mark_initialized(
    storage: &Storage,
    cluster_identity: ClusterIdentity,
) -> Result<(), FatalError> {
    let initialized = ClusterIdentity { initialized: true, ..cluster_identity };
    cluster_id_file::persist(&storage.log_dir, &storage.raft_dir, initialized)
}

fn has_raft_log(raft_dir: &Path) -> Result<bool, FatalError> {
    inspect_dir(raft_dir, is_raft_file).map(|found| found.has_data)
}

pub(crate) fn is_raft_file(name: &str) -> bool {
    RAFT_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

/// Returns the id of the node that owns the directories, generating one if they are new.
///
/// The Raft directory's marker is written first. A marker in the log directory therefore proves that a Raft
/// directory existed.
fn load_or_create_node_id(log_dir: &Path, raft_dir: &Path, build: Build) -> Result<NodeId, FatalError> {
    // Check again now that the directories are locked.
    let node = match check_ownership(log_dir, raft_dir)? {
        Ownership::Node(node) => return Ok(node),
        Ownership::PartiallyClaimed(node) => node,
        Ownership::Unclaimed => {
            let mut bytes = [0; 16];
            getrandom::fill(&mut bytes)
                .map_err(|error| FatalError::General(format!("cannot generate random bytes: {error}")))?;
            let node = NodeId(u128::from_be_bytes(bytes));
            marker::write(raft_dir, node, Build::FORMAT_MIN, build)?;
            node
        }
    };
    marker::write(log_dir, node, Build::FORMAT_MIN, build)?;
    Ok(node)
}

/// Which node owns the data directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ownership {
    Node(NodeId),
    /// The first startup was interrupted before it wrote both markers.
    PartiallyClaimed(NodeId),
    Unclaimed,
}

/// Checks that the directories are safe to run on. Read-only; either directory may be missing.
fn check_ownership(log_dir: &Path, raft_dir: &Path) -> Result<Ownership, FatalError> {
    let log = inspect_dir(log_dir, |name| layout::parse_dir(name).is_some())?;
    let raft = inspect_dir(raft_dir, is_raft_file)?;
    let log_path = log_dir.display();
    let raft_path = raft_dir.display();
    let refuse = |reason: String| Err(FatalError::UnsafeData(reason));
    match (log.marker, raft.marker) {
        (Some(log), Some(raft)) if log != raft && log_dir.join(format!("orphaned-{raft}")).exists() => {
            refuse(format!(
                "{log_path} was adopted by node {log}; the log directory of {raft_path} is orphaned-{raft} inside it"
            ))
        }
        (Some(log), Some(raft)) if log != raft => refuse(format!(
            "{log_path} belongs to node {log} but {raft_path} belongs to node {raft}; use directories \
             from the same node"
        )),
        // Starting with empty metadata would orphan every segment.
        _ if log.has_data && !raft.has_data => refuse(format!(
            "{log_path} holds records that are unknown to {raft_path}; restore the matching Raft \
             directory, or save the records with `malachi data export`{}",
            rejoin_hint(log_dir)
        )),
        (Some(node), Some(_)) => Ok(Ownership::Node(node)),
        (Some(node), None) if !raft.has_data => refuse(format!(
            "{log_path} belongs to node {node}, which is unknown to {raft_path}; restore the matching \
             Raft directory{}",
            rejoin_hint(log_dir)
        )),
        (None, Some(node)) if !log.has_data && !raft.has_data => Ok(Ownership::PartiallyClaimed(node)),
        // A copied marker would make the node start on an empty mount point.
        (None, Some(node)) if !log.has_data && !log_dir.join(cluster_id_file::FILE).exists() => {
            refuse(format!(
                "{log_path} has no {MARKER} and no records, but {raft_path} belongs to node {node}; mount that \
             node's log directory, or correct MALACHI_LOG_DATA_DIR{}",
                rejoin_hint(raft_dir)
            ))
        }
        (None, Some(_)) => Err(marker::missing(log_dir, raft_dir)),
        (Some(_), None) => Err(marker::missing(raft_dir, log_dir)),
        (None, None) if raft.has_data => Err(marker::both_missing(raft_dir)),
        (None, None) => Ok(Ownership::Unclaimed),
    }
}

/// An error suffix that explains how to rejoin as a new node. Empty if the node never belonged to a cluster.
pub(crate) fn rejoin_hint(dir: &Path) -> String {
    let marker = marker::owner(dir).ok().flatten();
    let Some(node) = marker.filter(|_| dir.join(cluster_id_file::FILE).exists()) else {
        return String::new();
    };
    format!(
        "; or, if other nodes serve the cluster and `malachi cluster remove {node} --force --dry-run` warns \
         of no loss, set both directories aside and replace the node"
    )
}

#[derive(Clone, Copy, Debug, Default)]
struct DirContents {
    marker: Option<NodeId>,
    /// Whether the directory contains a segment replica or a Raft log file.
    has_data: bool,
}

/// Reads a directory's marker and checks for data. A missing directory counts as empty.
fn inspect_dir(dir: &Path, is_data: impl Fn(&str) -> bool) -> Result<DirContents, FatalError> {
    let to_fatal =
        |error| FatalError::General(format!("cannot read the data directory {}: {error}", dir.display()));
    let mut entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(DirContents::default()),
        Err(error) => return Err(to_fatal(error)),
    };
    let has_data = entries
        .try_fold(false, |found, entry| Ok(found || entry?.file_name().to_str().is_some_and(&is_data)));
    Ok(DirContents { marker: marker::owner(dir)?, has_data: has_data.map_err(to_fatal)? })
}

/// The owner of a directory that the offline tools can read, or `None` if it has no marker.
pub(crate) fn read_marker(dir: &Path) -> Result<Option<NodeId>, FatalError> {
    marker::check(dir, Build::CURRENT)?;
    marker::owner(dir)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn load_or_create_node_id(log_dir: &Path, raft_dir: &Path) -> Result<NodeId, FatalError> {
        super::load_or_create_node_id(log_dir, raft_dir, Build::CURRENT)
    }

    fn dirs() -> (tempfile::TempDir, tempfile::TempDir) {
        (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap())
    }

    #[test]
    fn fresh_directories_get_one_identity_and_keep_it() {
        let (log, raft) = dirs();
        let node = load_or_create_node_id(log.path(), raft.path()).unwrap();
        assert_eq!(load_or_create_node_id(log.path(), raft.path()), Ok(node));
        std::fs::remove_file(log.path().join(MARKER)).unwrap();
        std::fs::write(log.path().join("malachi.format.new"), "mal").unwrap();
        assert_eq!(
            load_or_create_node_id(log.path(), raft.path()),
            Ok(node),
            "an interrupted startup resumes"
        );
        assert_eq!(check_ownership(log.path(), raft.path()), Ok(Ownership::Node(node)));
    }

    #[test]
    fn new_directories_of_a_newer_build_can_be_rolled_back() {
        let (log, raft) = dirs();
        super::load_or_create_node_id(log.path(), raft.path(), Build::CANARY).unwrap();
        for dir in [log, raft] {
            assert!(marker::check(dir.path(), Build::CURRENT).unwrap().is_some());
        }
    }

    /// Covers every combination of markers and data.
    #[test]
    fn inconsistent_markers_and_data_are_refused() {
        let replica = "0123456789abcdef0123456789abcdef-r0-s0";
        let wal = "00000000000000000001-0000abcd.wal";
        let marker = true;
        let none = false;
        let node = NodeId(7);
        // Columns: log marker, has a replica, Raft marker, has a Raft log, expected result.
        let cases = [
            (none, false, none, false, Ok(Ownership::Unclaimed)),
            (none, false, marker, false, Ok(Ownership::PartiallyClaimed(node))),
            (marker, false, marker, false, Ok(Ownership::Node(node))),
            (marker, false, marker, true, Ok(Ownership::Node(node))),
            (marker, true, marker, true, Ok(Ownership::Node(node))),
            (marker, true, marker, false, Err("unknown to")),
            (marker, true, none, false, Err("unknown to")),
            (marker, false, none, false, Err("unknown to")),
            (none, true, none, false, Err("unknown to")),
            (none, true, marker, false, Err("unknown to")),
            (none, false, marker, true, Err("mount that")),
            (none, true, marker, true, Err("`cp -p ")),
            (marker, true, none, true, Err("`cp -p ")),
            (marker, false, none, true, Err("`cp -p ")),
            (none, true, none, true, Err("`printf ")),
            (none, false, none, true, Err("`printf ")),
        ];
        for (log_marker, has_replica, raft_marker, has_wal, expected) in cases {
            let (log, raft) = dirs();
            for (dir, has_marker) in [(&log, log_marker), (&raft, raft_marker)] {
                std::fs::create_dir(dir.path().join("lost+found")).unwrap();
                if has_marker {
                    marker::write(dir.path(), node, Build::FORMAT_MIN, Build::CURRENT).unwrap();
                }
            }
            if has_replica {
                std::fs::create_dir(log.path().join(replica)).unwrap();
            }
            if has_wal {
                std::fs::write(raft.path().join(wal), "").unwrap();
            }
            let case = (log_marker, has_replica, raft_marker, has_wal);
            match (check_ownership(log.path(), raft.path()), expected) {
                (Err(error), Err(part)) => {
                    assert!(error.exit_code() == 78 && error.to_string().contains(part), "{case:?}: {error}");
                    assert_eq!(
                        load_or_create_node_id(log.path(), raft.path()),
                        Err(error),
                        "{case:?}: nothing changed"
                    );
                }
                (actual, expected) => assert_eq!(actual.ok(), expected.ok(), "{case:?}"),
            }
        }
    }

    #[test]
    fn cluster_member_gets_the_rejoin_hint() {
        let (log, raft) = dirs();
        let node = load_or_create_node_id(log.path(), raft.path()).unwrap();
        let line = |raft: &Path| check_ownership(log.path(), raft).unwrap_err().to_string();
        let empty = tempfile::tempdir().unwrap();
        assert!(!line(empty.path()).contains("cluster remove"), "the node never joined a cluster");
        let cluster_identity =
            ClusterIdentity { initialized: true, ..ClusterIdentity::joined(types::ControlPlaneId(1)) };
        cluster_id_file::persist(log.path(), raft.path(), cluster_identity).unwrap();
        let remedy = format!("malachi cluster remove {node} --force");
        assert!(line(empty.path()).contains(&remedy), "{}", line(empty.path()));
        std::fs::create_dir(log.path().join("0123456789abcdef0123456789abcdef-r0-s0")).unwrap();
        assert!(line(empty.path()).contains(&remedy), "with segments, too");
        assert_eq!(line(empty.path()).lines().count(), 1);
    }

    #[test]
    fn directories_of_different_nodes_are_refused() {
        let (log, raft) = dirs();
        let (other_log, other_raft) = dirs();
        load_or_create_node_id(log.path(), raft.path()).unwrap();
        load_or_create_node_id(other_log.path(), other_raft.path()).unwrap();
        assert_eq!(load_or_create_node_id(log.path(), other_raft.path()).unwrap_err().exit_code(), 78);
        std::fs::write(raft.path().join("00000000000000000001-0000abcd.wal"), "").unwrap();
        let empty = tempfile::tempdir().unwrap();
        let error = load_or_create_node_id(empty.path(), raft.path()).unwrap_err();
        assert_eq!(error.exit_code(), 78);
        assert!(error.to_string().starts_with("REFUSING TO START (exit 78): "));
        assert!(!empty.path().join(MARKER).exists(), "a refusal writes nothing");
    }

    #[test]
    fn unreadable_or_unwritable_marker_exits_78() {
        let (log, raft) = dirs();
        std::fs::create_dir(raft.path().join("malachi.format.new")).unwrap();
        let error = load_or_create_node_id(log.path(), raft.path()).unwrap_err();
        assert!(error.exit_code() == 78 && error.to_string().contains("cannot write"), "{error}");
        assert!(!raft.path().join(MARKER).exists() && !log.path().join(MARKER).exists());
        std::fs::create_dir(log.path().join(MARKER)).unwrap();
        let error = check_ownership(log.path(), raft.path()).unwrap_err();
        assert!(error.exit_code() == 78 && error.to_string().contains("cannot read"), "{error}");
    }
}
