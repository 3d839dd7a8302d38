//! Rebuilds the metadata from what is left of a Raft log, for the offline tools.
//!
//! Entries above the stored commit index are applied too, because that index lags after a crash. This hides
//! no acknowledged record: any proposed seal covers all of them.

use bytes::Bytes;
use metadata::cluster::{self, Cluster};
use metadata::machine::{Envelope, Version};
pub use metadata::vnode::Segment;
use metadata::vnode::{Command, Vnode};
use raft::Image;
use storage::raft_log::{SalvagedGroup, SalvagedLog};
use types::collections::SortedMap;
use types::{Offset, RaftIndex, RangeId, SegmentId, TopicId, TopicName, VnodeId};

use super::origin::Origin;
use super::state_machine::{ReplicatedState, RestoreError};
use super::{CLUSTER, group_name};

/// The metadata of the Raft groups that one node hosted. It may be stale or incomplete.
#[derive(Debug, Default)]
pub struct SalvagedCatalog {
    /// Every name found, including those of deleted topics.
    pub names: SortedMap<TopicId, TopicName>,
    pub segments: SortedMap<SegmentId, Segment>,
    /// One description per fault in the Raft directory.
    pub problems: Vec<String>,
    /// See [`SalvagedLog::corrections`].
    pub corrections: Vec<String>,
    /// Whether a newer release wrote any of the metadata.
    pub is_newer_format: bool,
    /// Empty if the node had no replica of the cluster Raft group.
    pub cluster: Cluster,
    pub(crate) vnodes: SortedMap<VnodeId, Vnode>,
}

impl SalvagedCatalog {
    #[must_use]
    pub fn new(log: SalvagedLog) -> Self {
        let SalvagedLog { groups, problems, corrections, is_newer_format } = log;
        let mut catalog = Self { problems, corrections, is_newer_format, ..Self::default() };
        if let Some(group) = groups.get(&CLUSTER) {
            catalog.cluster = catalog.rebuild(CLUSTER, group);
        }
        // The ids from `CLUSTER` up are not vnodes.
        for (id, group) in groups.range(..CLUSTER) {
            // A new member that has received nothing does not hold the vnode.
            if group.snapshot.is_none() && group.entries.is_empty() {
                continue;
            }
            let vnode: Vnode = catalog.rebuild(*id, group);
            catalog.names.extend(
                vnode.topics().chain(vnode.trash_from(None)).map(|(id, topic)| (id, topic.name.clone())),
            );
            for (id, segment) in vnode.segments() {
                // A migrating topic is in two vnodes. Keep the row that has the seal.
                if catalog.segments.get(&id).is_none_or(|known| known.end().is_none()) {
                    catalog.segments.insert(id, segment.clone());
                }
            }
            catalog.vnodes.insert(*id, vnode);
        }
        catalog
    }

    fn rebuild<M: ReplicatedState>(&mut self, id: VnodeId, group: &SalvagedGroup) -> M {
        let mut state = M::default();
        let mut reached = 0;
        let name = group_name(id);
        if let Some((index, image)) = &group.snapshot {
            let image =
                Image::decode(image.clone()).map_err(|error| RestoreError::Damaged(error.to_string()));
            let decoded = image.and_then(|image| M::decode_snapshot(Version::BUILD, image.state));
            self.is_newer_format |= matches!(decoded, Err(RestoreError::NewerFormat(_)));
            match decoded {
                Ok(decoded) => (state, reached) = (decoded, index.0),
                Err(RestoreError::NewerVersion(version)) => state.halt(version),
                Err(RestoreError::Damaged(error) | RestoreError::NewerFormat(error)) => {
                    self.problems.push(format!("snapshot of {name}: {error}"))
                }
            }
        }
        let covered = reached;
        for (index, (term, data)) in &group.entries {
            let previous = index.saturating_sub(1);
            self.report_lost_entries(id, reached, previous);
            if reached < previous
                && let Some(upgrade) = lost_upgrade(id, group, *index)
            {
                state.apply(Version::BUILD, RaftIndex(previous), Some(&upgrade));
            }
            reached = reached.max(*index);
            let entry = raft::command_of(data).and_then(|entry| Origin::decode_entry(&entry).ok());
            let Some((origin, command)) = entry else { continue };
            // After a lost entry the state machine may refuse this command, but the name is still right.
            if let Some(Command::CreateTopic(create)) = Command::read(&command).filter(|_| id != CLUSTER) {
                self.names.extend(TopicName::new(&create.name).map(|name| (create.id, name)));
            }
            if *index > covered && !origin.has_stale_term(*term) {
                state.apply(Version::BUILD, RaftIndex(*index), Some(&command));
            }
        }
        self.report_lost_entries(id, reached, group.last.0);
        if let Some(version) = state.unsupported_version() {
            self.is_newer_format = true;
            self.problems.push(format!("{name} has the newer version {}", version.0));
        }
        state
    }

    fn report_lost_entries(&mut self, id: VnodeId, after: u64, last: u64) {
        if after < last {
            let subject = if id == CLUSTER { "users, ACLs or policies" } else { "topics or positions" };
            let first = after + 1;
            let name = group_name(id);
            self.problems
                .push(format!("entries {first} to {last} of {name} are lost, with any changes to {subject}"));
        }
    }

    /// Whether nothing is left of any Raft group.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.vnodes.is_empty() && self.cluster.applied() == RaftIndex::ZERO
    }

    /// Whether the segment's topic is known, but its number was never allocated.
    #[must_use]
    pub fn predates(&self, segment: SegmentId) -> bool {
        self.has_topic(segment.range.topic) && !self.was_allocated(segment)
    }

    fn was_allocated(&self, segment: SegmentId) -> bool {
        self.vnodes.values().any(|vnode| vnode.was_allocated(segment))
    }

    /// Whether a vnode lists the topic as existing.
    #[must_use]
    pub fn has_topic(&self, topic: TopicId) -> bool {
        self.vnodes.values().any(|vnode| vnode.stored(topic).is_some())
    }

    #[must_use]
    pub fn is_trashed(&self, topic: TopicId) -> bool {
        self.vnodes.values().any(|vnode| vnode.stored(topic).is_some_and(|row| row.is_trashed()))
    }

    /// `None` unless the topic is known to be fixed.
    #[must_use]
    pub fn partition_count(&self, topic: TopicId) -> Option<u32> {
        let rows = self.vnodes.values().filter_map(|vnode| vnode.stored(topic));
        rows.filter(|row| row.is_fixed()).map(|row| row.partition_count() as u32).max()
    }

    /// Where a range continues after a segment that ends at `end`, if its next one starts at `next`.
    #[must_use]
    pub fn after_jump(&self, range: RangeId, end: Offset, next: Offset) -> Offset {
        let jump = self.vnodes.values().find_map(|vnode| vnode.jump_at(range, end));
        jump.map_or(end, |jump| jump.end.min(next))
    }

    /// Whether the segment is known to be deleted or discarded. A damaged log proves neither.
    #[must_use]
    pub fn is_deleted(&self, segment: SegmentId) -> bool {
        self.problems.is_empty()
            && self.was_allocated(segment)
            && !self
                .vnodes
                .values()
                .any(|vnode| vnode.references_segment(segment) || vnode.is_staged(segment))
    }
}

/// The upgrade that must have come before the entries from `first` on. Without it, the loss of that one entry would
/// lose every later command of the newer version.
fn lost_upgrade(id: VnodeId, group: &SalvagedGroup, first: u64) -> Option<Bytes> {
    let upgrade = |to: Version| match id {
        CLUSTER => cluster::Command::Upgrade { to }.encode(),
        _ => Command::Upgrade { to }.encode(),
    };
    let upgrade_kind = Envelope::decode(&upgrade(Version::FIRST)).ok()?.kind;
    let mut needed = Version::FIRST;
    // What follows the next hole or upgrade says nothing about this hole.
    for (_, data) in (first..=u64::MAX).map_while(|index| group.entries.get(&index)) {
        let entry = raft::command_of(data).and_then(|entry| Origin::decode_entry(&entry).ok());
        let Some(envelope) = entry.and_then(|(_, command)| Envelope::decode(&command).ok()) else { continue };
        if envelope.kind == upgrade_kind {
            break;
        }
        if envelope.version <= Version::BUILD {
            needed = needed.max(envelope.version);
        }
    }
    (needed > Version::FIRST).then(|| upgrade(needed))
}
