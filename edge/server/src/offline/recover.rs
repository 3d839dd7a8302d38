//! Plans a new one-node cluster from a stopped node's data, and states what that may lose.

use std::io;
use std::path::{Path, PathBuf};

use broker::metadata::recovery::{Evidence, Recovered};
use storage::segment::layout;
use types::{NodeId, RaftIndex};

use super::{Cause, Depth, NodeData, SegmentReport, Topic, files, install};
use crate::boot;
use crate::clock::Clock;

/// Something that the new cluster may lack.
#[derive(Debug)]
pub struct Risk {
    /// A stable identifier for scripts.
    pub kind: &'static str,
    pub detail: String,
}

/// A planned recovery. No other process can use the directories while this value exists.
#[derive(Debug)]
pub struct Recovery {
    /// The names of the topics that the new cluster serves.
    pub topics: Vec<String>,
    /// The local records of those topics.
    pub records: u64,
    pub users: usize,
    pub removed_nodes: Vec<String>,
    /// Damage to the Raft directory that loses nothing.
    pub corrections: Vec<String>,
    pub risks: Vec<Risk>,
    data: NodeData,
    raft_dir: PathBuf,
    recovered: Recovered,
}

impl Recovery {
    /// Reads the directories without modifying them.
    pub fn plan(log_dir: &Path, raft_dir: &Path) -> io::Result<Self> {
        let data = NodeData::load(log_dir, raft_dir, files::lock_exclusively([log_dir, raft_dir])?)?;
        let node = check_recoverable(&data, raft_dir)?;
        let catalog = &data.catalog;
        // Damaged metadata is checked against the keys in every replica.
        let depth = if catalog.problems.is_empty() { Depth::UnsealedInMetadata } else { Depth::All };
        let mut evidence = Evidence::default();
        let mut topics = Vec::new();
        for topic in data.topics() {
            let segments = data.visit(&topic, depth, |id, batch| evidence.add(id.range, batch))?;
            topics.push((topic, segments));
        }
        let segments = topics.iter().flat_map(|(_, segments)| segments);
        let replicas = segments.filter_map(|segment| Some((segment.id, segment.local.clone()?)));
        let salt = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
        let recovered =
            catalog.recover(node, replicas, &evidence, Clock::new().wall(), salt).map_err(|error| {
                io::Error::other(format!("cannot rebuild the metadata ({error}); use `malachi data export`"))
            })?;
        let name =
            |id: NodeId| catalog.cluster.node(id).map_or(id.to_string(), |row| row.name.as_str().to_owned());
        let mut plan = Self {
            topics: Vec::new(),
            records: 0,
            users: catalog.cluster.user_count(),
            removed_nodes: catalog.peers_of(node).into_iter().map(name).collect(),
            corrections: catalog.corrections.clone(),
            risks: Vec::new(),
            data,
            raft_dir: raft_dir.to_owned(),
            recovered,
        };
        plan.assess_metadata();
        for (topic, segments) in &topics {
            plan.assess_topic(topic, segments);
        }
        Ok(plan)
    }

    /// Carries out the plan. Returns the name of the backup, a subdirectory of the data directories.
    pub fn apply(self) -> io::Result<String> {
        let is_unknown = |name: &&str| {
            let segment = layout::parse_dir(name);
            segment.is_some_and(|segment| !self.recovered.segments.contains(&segment))
        };
        // A missing replica has only its entry in the state log.
        let logged = Vec::from_iter(self.data.journal.entries().keys().map(ToString::to_string));
        let unknown: Vec<&str> =
            self.data.entries.iter().chain(&logged).map(String::as_str).filter(is_unknown).collect();
        install::stage(&self.raft_dir, &self.recovered.files, &unknown)?;
        install::finish(&self.data.log_dir, &self.raft_dir)
    }

    /// Completes an interrupted [`Recovery::apply`], if there is one, and returns the name of its backup.
    pub fn resume(log_dir: &Path, raft_dir: &Path) -> io::Result<Option<String>> {
        let _locks = files::lock_exclusively([log_dir, raft_dir])?;
        if install::check_finished(raft_dir).is_ok() {
            return Ok(None);
        }
        owner(log_dir, raft_dir)?;
        install::finish(log_dir, raft_dir).map(Some)
    }

    fn assess_metadata(&mut self) {
        let catalog = &self.data.catalog;
        let mut add = |kind, detail| self.risks.push(Risk { kind, detail });
        for problem in self.data.problems.iter().filter(|problem| !catalog.corrections.contains(problem)) {
            add("damage", problem.clone());
        }
        if catalog.cluster.applied() == RaftIndex::ZERO {
            let detail = "this node has no replica of the cluster Raft group; users, ACLs and policies are lost, \
                          and so are the topics of any vnode that it did not host";
            add("cluster_state", detail.to_owned());
        }
        if catalog.cluster.tier().location.is_some() {
            add("tier", "uploads and backups, which stop until you run `malachi tier take-over`".to_owned());
        }
        for vnode in catalog.absent_vnodes() {
            add(
                "vnode",
                format!("this node has no replica of vnode {vnode}; its topics and positions are lost"),
            );
        }
        self.recovered.transactions.iter().for_each(|note| add("transaction", note.clone()));
        for note in &self.recovered.inferred_kinds {
            add("recent_changes", note.clone());
        }
        if !self.removed_nodes.is_empty() {
            add(
                "recent_changes",
                "topics, segments, users and positions that only other nodes knew".to_owned(),
            );
        }
    }

    fn assess_topic(&mut self, topic: &Topic, segments: &[SegmentReport]) {
        let mut add = |kind, detail| self.risks.push(Risk { kind, detail });
        let name = topic.name.clone().unwrap_or_else(|| topic.id.to_string());
        if !self.recovered.topics.contains(&topic.id) {
            let records: u64 = segments.iter().map(|segment| segment.records).sum();
            let cause =
                if topic.in_metadata { "does not match its metadata" } else { "is not in the metadata" };
            return add(
                "set_aside",
                format!("topic {name} {cause}; its {records} record(s) can only be exported"),
            );
        }
        for SegmentReport { id, records, sealed_end, may_lag, gaps, problems, .. } in segments {
            let segment = format!("segment {}/{} of {name}", id.range.seq.0, id.seq.number());
            if !self.recovered.segments.contains(id) {
                if *records > 0 {
                    add(
                        "set_aside",
                        format!("{segment} was deleted; its {records} record(s) can only be exported"),
                    );
                }
                continue;
            }
            self.records += records;
            problems.iter().for_each(|problem| add("damage", format!("{segment}: {problem}")));
            let has_location = self.data.catalog.cluster.tier().location.is_some();
            for gap in gaps.iter().filter(|gap| gap.cause != Cause::Remote || !has_location) {
                add(
                    if gap.cause == Cause::Damaged { "damage" } else { "no_replica" },
                    format!("{segment}: {gap}"),
                );
            }
            let is_unregistered = sealed_end.is_none() && !self.data.catalog.segments.contains_key(id);
            if *may_lag || (is_unregistered && !self.removed_nodes.is_empty()) {
                add("active_tail", format!("{segment}: any records after the {records} that this node has"));
            }
        }
        self.topics.push(name);
    }
}

fn check_recoverable(data: &NodeData, raft_dir: &Path) -> io::Result<NodeId> {
    let refuse = |reason| Err(io::Error::other(format!("{} {reason}", raft_dir.display())));
    if data.catalog.is_newer_format {
        return refuse("was written by a newer release; use that release");
    }
    if data.catalog.is_empty() {
        return refuse(
            "holds no metadata; check the path, choose another node, or use `malachi data export`",
        );
    }
    owner(&data.log_dir, raft_dir)
}

fn owner(log_dir: &Path, raft_dir: &Path) -> io::Result<NodeId> {
    match [log_dir, raft_dir].map(|dir| boot::read_marker(dir).ok().flatten()) {
        [Some(node), Some(other)] if node == other => Ok(node),
        _ => Err(io::Error::other(format!(
            "{} and {} need the same valid malachi.format; use directories from the same node",
            log_dir.display(),
            raft_dir.display()
        ))),
    }
}
