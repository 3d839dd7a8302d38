//! Reads the data directories of a stopped node, for `malachi data`. Only `install` and `rebuild_meta` write.
//!
//! Only the log directory is required. The Raft directory adds topic names and sealed lengths.

mod files;
mod install;
mod lockouts;
mod rebuild_meta;
mod recover;
mod topic;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use broker::metadata::salvage::SalvagedCatalog;
use storage::format::batch::{HEADER_BYTES, Header};
use storage::format::meta::Meta;
use storage::format::state_log::{self, Health};
use storage::raft_log::SalvagedLog;
use storage::salvage::Journal;
use storage::segment::layout;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{NodeId, SegmentId, TopicId};

pub(crate) use install::check_finished;
pub(crate) use lockouts::lockouts;
pub(crate) use rebuild_meta::rebuild_lost_metas;
pub use rebuild_meta::rebuild_meta;
pub use recover::{Recovery, Risk};
pub use topic::{Cause, Depth, Gap, SegmentReport};

use crate::boot;

/// A stopped node's data. No broker can start on it while this value exists.
#[derive(Debug)]
pub struct NodeData {
    pub node: Option<NodeId>,
    /// Faults that belong to no single segment.
    pub problems: Vec<String>,
    log_dir: PathBuf,
    /// The names in the log directory.
    entries: SortedSet<String>,
    catalog: SalvagedCatalog,
    journal: Journal,
    journal_unreadable: bool,
    _locks: [Option<File>; 2],
}

/// A topic that the metadata or the log directory knows.
#[derive(Debug)]
pub struct Topic {
    pub id: TopicId,
    pub name: Option<String>,
    /// Whether the metadata lists the topic. If not, missing segments can go unnoticed.
    pub in_metadata: bool,
    pub is_trashed: bool,
    segments: Vec<SegmentId>,
}

impl NodeData {
    /// Fails if a broker is running, or if `log_dir` cannot be listed or is not a log directory.
    pub fn open(log_dir: &Path, raft_dir: &Path) -> io::Result<Self> {
        Self::load(log_dir, raft_dir, [files::lock(log_dir)?, files::lock(raft_dir)?])
    }

    fn load(log_dir: &Path, raft_dir: &Path, _locks: [Option<File>; 2]) -> io::Result<Self> {
        check_finished(raft_dir)?;
        let entries: SortedSet<String> = files::list(log_dir)?.into_iter().collect();
        let mut problems = Vec::new();
        let state = read_state_log(log_dir);
        let journal =
            Journal::parse(state.entries, |path| files::load(log_dir.join(path.to_string()), &mut problems));
        let journal_unreadable = !problems.is_empty();
        if journal.has_unknown_loss() {
            problems.push("the journal is corrupt; unsealed replicas may lack their last records".to_owned());
        }
        match state.health {
            Health::Intact => {}
            // A partial copy of a directory needs no state log.
            Health::Absent if !state_log::FILES.iter().any(|name| entries.contains(*name)) => {}
            Health::Degraded => {
                problems
                    .push("one state log file is damaged, which the broker repairs at startup".to_owned());
            }
            Health::Lost | Health::Absent => problems.push(
                "the state log is corrupt; recent seals may be unknown, and damage may pass for a torn write"
                    .to_owned(),
            ),
        }
        let [node, raft_node] = [log_dir, raft_dir].map(|dir| {
            let marker = boot::read_marker(dir).ok().flatten();
            if marker.is_none() {
                problems.push(format!("{} has no malachi.format that this build can read", dir.display()));
            }
            if boot::cluster_id_file::read(dir).is_err() {
                problems.push(format!("{} has a malachi.cluster that this build cannot read", dir.display()));
            }
            marker
        });
        let has_replicas = entries.iter().any(|name| layout::parse_dir(name).is_some());
        if !has_replicas && (node.is_none() || entries.iter().any(|name| boot::is_raft_file(name))) {
            return Err(io::Error::other(format!("{} is not a log directory", log_dir.display())));
        }
        if let Some((node, other)) = node.zip(raft_node).filter(|(node, other)| node != other) {
            problems.push(format!("the log directory is from node {node}, the Raft directory from {other}"));
        }
        let names =
            files::list(raft_dir).map_err(|error| problems.push(error.to_string())).unwrap_or_default();
        let catalog = SalvagedCatalog::new(SalvagedLog::parse(names, |name| {
            files::load(raft_dir.join(name), &mut problems)
        }));
        problems.extend_from_slice(&catalog.corrections);
        problems.extend_from_slice(&catalog.problems);
        // In a cluster, a node's metadata may lag behind its replicas without any fault.
        if node.is_some_and(|node| catalog.peers_of(node).is_empty()) {
            let newer =
                entries.iter().filter_map(|name| layout::parse_dir(name)).find(|id| catalog.predates(*id));
            problems.extend(newer.map(|id| format!("the Raft log is outdated or incomplete: it lacks {id}")));
        }
        let log_dir = log_dir.to_owned();
        Ok(Self { node, problems, log_dir, entries, catalog, journal, journal_unreadable, _locks })
    }

    /// A replica's state: the `decoded` contents of its `copy.meta`, with what only the state log has.
    fn current_meta(&self, id: SegmentId, decoded: Option<Meta>) -> Option<Meta> {
        let Some(entry) = self.journal.entries().get(&id) else { return decoded };
        decoded
            .map(|meta| entry.apply_to(meta))
            .or_else(|| entry.unwritten_meta().filter(|it| self.is_own(it)))
    }

    /// Whether a directory without `copy.meta` holds this replica. An operator may have put another node's there.
    fn is_own(&self, meta: &Meta) -> bool {
        let path = |path: storage::disk::Path| self.log_dir.join(path.to_string());
        let mut first = [0; HEADER_BYTES];
        files::Source::open(path(layout::log(meta.segment, meta.base))).read(0, &mut first);
        path(layout::log(meta.segment, meta.base)).exists()
            && !path(layout::meta(meta.segment)).exists()
            && (first == [0; HEADER_BYTES] || Header::decode(&first, meta.identity()).is_ok())
    }

    /// Reports on every topic.
    pub fn read_all(&self, depth: Depth) -> io::Result<Vec<(Topic, Vec<SegmentReport>)>> {
        let read = |topic: Topic| self.visit(&topic, depth, |_, _| {}).map(|segments| (topic, segments));
        self.topics().into_iter().map(read).collect()
    }

    /// All topics, sorted by name and then id.
    #[must_use]
    pub fn topics(&self) -> Vec<Topic> {
        let catalog = &self.catalog;
        let listed = catalog.names.keys().filter(|id| catalog.has_topic(**id));
        let mut segments: SortedMap<_, _> = listed.map(|id| (*id, SortedSet::new())).collect();
        let local = self
            .entries
            .iter()
            .filter_map(|name| layout::parse_dir(name))
            .chain(self.journal.entries().keys().copied());
        for id in local.filter(|id| !catalog.is_deleted(*id)).chain(catalog.segments.keys().copied()) {
            segments.entry(id.range.topic).or_default().insert(id);
        }
        let mut topics: Vec<Topic> = segments
            .into_iter()
            .map(|(id, segments)| Topic {
                id,
                name: catalog.names.get(&id).map(ToString::to_string),
                in_metadata: catalog.has_topic(id),
                is_trashed: catalog.is_trashed(id),
                segments: segments.into_iter().collect(),
            })
            .collect();
        topics.shared_sort_by(|a, b| a.name.cmp(&b.name));
        topics
    }
}

/// A read error shows in the result's health.
fn read_state_log(log_dir: &Path) -> state_log::Contents {
    state_log::Contents::read(&state_log::FILES.map(|name| files::load(log_dir.join(name), &mut Vec::new())))
}
