//! The state machine of one vnode (metadata shard): topics, ranges, segments and committed positions.
//!
//! All of a topic's metadata lives in the vnode that its name hashes to, so every command and read involves
//! one vnode.
//!
//! A command is checked in this order: version gate, ownership, migration fence, and then its own
//! preconditions. The first failure determines the refusal.
//!
//! Ids are never reused. A recreated topic gets a new id, and ranges and segments are numbered within their
//! topic. A bounded set of tombstones distinguishes a recently deleted topic from an unknown one.
//!
//! Invariants (the property tests check them after every step):
//! - M-1, M-15: the active ranges of an active topic partition its keyspace, as do the leaf ranges of any
//!   topic. In a fixed topic they cover only as many positions as it has partitions.
//! - M-2, M-3: every range belongs to a topic and is numbered below its `next_range_seq`. Every segment
//!   belongs to a range and is numbered below its `next_segment_seq`.
//! - M-4: the derived indexes (names, leaves, children, segment starts) match a full rescan. They are rebuilt
//!   when a snapshot is decoded.
//! - M-5, M-9: only an undelete makes a sealed range active again. The values of a segment's seal never change.
//! - M-6: the same log yields the same state, byte for byte. A refused command changes no table.
//! - M-7, M-8: a range has at most one active segment, and none while an ancestor has one. Its segments are
//!   contiguous up to `sealed_end`, except for offsets recorded as lost or jumped.
//! - A prepared segment follows an active one and has the range's highest segment number.
//! - M-11, M-12, M-17: a fenced topic does not change. An export is inserted unmodified. Every topic is
//!   within the vnode's token range unless it is migrating.
//! - M-13: a committed position is removed only by an overlapping commit, group expiry or topic deletion.
//! - M-14: a range's parents are older than it, and change only by being removed together.
//! - A group's positions are sorted, disjoint and coalesced, and each is within the span of the range it
//!   names.

mod added_partitions;
mod assignment;
mod automatic;
mod chain;
mod command;
mod compaction;
mod coordinator;
mod create;
mod doubt;
mod erasure;
mod expired;
mod fold;
mod footprint;
mod forced;
mod group_deletion;
mod holders;
mod import;
mod jumps;
mod kafka_offsets;
mod kind;
mod lags;
mod layout;
mod ledger;
mod life;
mod live;
mod losses;
mod lost_swaps;
mod migration;
mod name_epoch;
mod overlay;
mod overview;
mod ownership;
mod partial;
mod partitions;
mod pending_offsets;
mod position;
mod producer_pages;
mod producers;
mod range;
mod range_removal;
mod read;
mod recovery;
mod redelivery;
mod refusal;
mod release;
mod remote;
mod replays;
mod reply;
mod reset;
mod restore;
mod runs;
mod scope;
mod segment;
mod segment_table;
mod settings;
mod share;
mod share_locks;
mod share_runs;
mod share_section;
mod shared_uploads;
mod skip;
mod snapshot;
mod split_holds;
mod split_merge;
mod summary;
mod table;
mod tables;
#[cfg(test)]
mod tests;
mod topic;
mod trash;
mod trim;
mod usage;

use bytes::Bytes;
use types::collections::SortedMap;
use types::{FenceToken, RaftIndex, TopicId, cursor};

pub use assignment::{Assignment, AssignmentChange, Reassignment};
pub use automatic::{AssignedCounts, AutoAssignment, AutoChange};
pub use chain::{Chain, Link};
pub use command::Command;
pub use compaction::{Compaction, CompactionStep, Replacement, Stall};
pub use coordinator::{Coordinator, OpenCoordinator, StoreGroup, StoredGroup};
pub use create::{CreateTopic, ImportStart};
pub use cursor::SpanPosition;
pub use doubt::{Doubt, Testimony};
pub use erasure::Erased;
pub use fold::Fold;
pub use footprint::Footprint;
pub use forced::Inventory;
pub use group_deletion::GroupBasis;
pub use holders::Holders;
pub use import::Origin;
pub use kafka_offsets::{CommitOrder, CommittedOffset, OffsetChanges};
pub use kind::{Attribution, RangeKind};
pub use lags::{Lag, LagChange, LagStep, RangeReplica};
pub use layout::Layout;
pub use ledger::{Aborts, AdvanceLedger, Ledger, Ledgers};
pub use life::{Former, Life, LifeProgress};
pub use live::{Absent, Live};
pub use losses::{LossState, LossStep};
pub use migration::{Export, Migration, MigrationId, PartId};
pub use name_epoch::UsedNames;
pub use overview::TopicOverview;
pub use ownership::{Ownership, SetOwnership};
pub use partial::Audience;
pub use partitions::Partition;
pub use pending_offsets::{OffsetsStep, TransactionKey};
pub use position::{Commit, ExpireGroup, PositionUsage};
pub use producer_pages::{PageEnd, ProducerPage};
pub use producers::{AdvanceProducers, ForgetProducers, ProducerRow, ProducerRows, ProducerSnapshot};
pub use range::{Prepared, Range, RangeState};
pub use recovery::{LocalReplica, Survivor};
pub use redelivery::{Obstacle, Redeliver, Redelivery, RetryDead};
pub use refusal::Refusal;
pub use release::ReleaseAssignments;
pub use remote::{AttachRemote, Remote, RemoteChange, Span, TierTotals, UploadName};
pub use replays::Replay;
pub use reply::{Removed, Reply};
pub use reset::Resets;
pub use runs::{DeadCause, OffsetCounts, Run, RunState, Runs};
pub use scope::Scope;
pub use segment::{
    PrepareSegment, REPLICAS_MAX, RegisterSegment, SealSegment, Sealed, Segment, SegmentState,
    SetSegmentReplicas,
};
pub use segment_table::RemovedSegments;
pub use settings::{AcceptedLosses, ExpiryBasis};
pub use share::{PartitionOutcomes, SetShareStarts, SharePartition, StoreOutcomes};
pub use share_locks::{
    Claim, EndLocks, Lock, LockEnd, LockHolder, LockPlace, LockRecords, PartitionLocks, PartitionRecords,
    RecordToLock, ShareLocks,
};
pub use shared_uploads::{Remainder, Sharing};
pub use skip::SkipRecord;
pub use snapshot::Error as SnapshotError;
pub use summary::Summary;
pub use topic::Topic;
pub use trash::{Deletions, TrashStep};
pub use types::TokenRange;
pub use types::settings::Settings;
pub use usage::Usage;

use crate::machine::{Envelope, Version};
use name_epoch::Tombstone;
use split_merge::Trigger;

/// Deleted topics that one vnode remembers.
const TOMBSTONES_MAX: usize = 16_384;

/// The replicated state of one vnode. Cloning is cheap, because its maps are copy-on-write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vnode {
    version: Version,
    /// Set once the Raft group upgrades to a version that this build does not support. This is not replicated
    /// state: the upgrade entry counts as unapplied.
    unsupported_version: Option<Version>,
    /// Not replicated state. See [`Vnode::is_partial`].
    is_partial: bool,
    applied: RaftIndex,
    ring_view: ownership::RingView,
    /// The highest lease token seen in an ownership or migration command.
    lease: FenceToken,
    /// The fenced topics and their migrations. All of them are present in `tables`.
    migrating: SortedMap<TopicId, MigrationId>,
    /// The exports that are arriving in parts. A change of ownership discards them.
    staged: SortedMap<PartId, Bytes>,
    /// The encoded [`ProducerPage`]s of the one topic that is about to be restored.
    staged_producers: SortedMap<PartId, Bytes>,
    tables: tables::Tables,
    /// The most recently deleted topics.
    tombstones: SortedMap<TopicId, Tombstone>,
    used_names: UsedNames,
    /// See [`Vnode::policy_epoch`].
    policy_epoch: u64,
    /// See [`Vnode::round`].
    round: u64,
}

impl Vnode {
    /// Creates an empty state at the Raft group's initial version.
    #[must_use]
    pub fn new(version: Version) -> Self {
        Self {
            version,
            unsupported_version: None,
            is_partial: false,
            applied: RaftIndex::ZERO,
            ring_view: ownership::RingView::default(),
            lease: FenceToken::ZERO,
            migrating: SortedMap::new(),
            staged: SortedMap::new(),
            staged_producers: SortedMap::new(),
            tables: tables::Tables::default(),
            tombstones: SortedMap::new(),
            used_names: UsedNames::default(),
            policy_epoch: 0,
            round: 0,
        }
    }

    /// Applies the entry at `index` and returns the result.
    ///
    /// Never panics on bad input: an undecodable entry is refused. A refusal only advances the applied index.
    /// An index that was already applied is refused and changes nothing. Gaps are allowed, because the Raft
    /// log also holds entries that are not commands.
    ///
    /// An upgrade to an unsupported version halts the state machine before that entry. See
    /// [`Vnode::unsupported_version`].
    pub fn apply(&mut self, index: RaftIndex, entry: &Bytes) -> Reply {
        self.apply_up_to(Version::BUILD, index, entry)
    }

    /// Refuses all further entries, because the group is known to run at an unsupported `version`.
    pub fn halt(&mut self, version: Version) {
        self.unsupported_version = Some(version);
    }

    /// Like [`apply`](Self::apply), for a build whose highest version is `supported`.
    pub fn apply_up_to(&mut self, supported: Version, index: RaftIndex, entry: &Bytes) -> Reply {
        if self.unsupported_version.is_some() {
            return Reply::Refused(Refusal::UnsupportedVersion);
        }
        if index <= self.applied {
            return Reply::Refused(Refusal::AlreadyApplied);
        }
        let mut entry = entry.clone();
        // An earlier version does not know layouts, and refuses the entry as an unknown command.
        let layout =
            if self.version >= Version::RELEASE_0_6 { layout::take_layout(&mut entry) } else { None };
        let ceiling = footprint::take_ceiling(&mut entry);
        let command = self.decode(&entry);
        if let Ok(Command::Upgrade { to }) = command
            && to > supported
        {
            self.unsupported_version = Some(to);
            return Reply::Refused(Refusal::UnsupportedVersion);
        }
        self.applied = index;
        let name_taker = command.as_ref().ok().and_then(Command::name_taker);
        let was_trashed = name_taker.is_some_and(|topic| self.is_trashed(topic));
        let new_ranges = match (&command, &layout) {
            (Ok(command), Some(_)) => self.tables.new_ranges_of(command),
            _ => None,
        };
        let result = command.and_then(|command| self.execute_within(command, ceiling));
        if let (Ok(_), Some(new_ranges), Some(layout)) = (&result, new_ranges, &layout) {
            self.tables.lay_out(new_ranges, layout);
        }
        if let (Ok(_), Some(topic)) = (&result, name_taker) {
            self.on_name_taken(topic, was_trashed);
        }
        result.unwrap_or_else(Reply::Refused)
    }

    /// Skips the entry at `index`, whose command was decided by a leader of an earlier term than the entry's.
    /// A coordinator's decisions take effect only while it leads (C-13). Only the applied index changes.
    pub fn refuse_stale_term(&mut self, index: RaftIndex) -> Reply {
        let refusal = match (self.unsupported_version, index <= self.applied) {
            (Some(_), _) => Refusal::UnsupportedVersion,
            (None, true) => Refusal::AlreadyApplied,
            (None, false) => {
                self.applied = index;
                Refusal::StaleTerm
            }
        };
        Reply::Refused(refusal)
    }

    fn decode(&self, entry: &Bytes) -> Result<Command, Refusal> {
        let envelope = Envelope::decode(entry).map_err(|_| Refusal::UnknownCommand)?;
        if envelope.version > self.version {
            return Err(Refusal::UnknownCommand);
        }
        Command::decode(envelope)
    }

    fn delete_topic(&mut self, topic: TopicId) -> Result<Reply, Refusal> {
        let tombstone = Tombstone::new(self.stored(topic).ok_or(Refusal::NoSuchTopic)?, self.applied);
        let reply = self.writable_tables(topic)?.delete_topic(topic)?;
        self.tombstones.insert(topic, tombstone);
        if self.tombstones.len() > TOMBSTONES_MAX {
            self.drop_oldest_tombstone();
        }
        Ok(reply)
    }

    /// Whether this vnode is known to have deleted the topic. That tells a node which caught up by snapshot
    /// that its replicas are garbage, and not data that is newer than the metadata.
    #[must_use]
    pub fn has_deleted(&self, topic: TopicId) -> bool {
        self.tombstones.contains_key(&topic)
    }

    fn execute(&mut self, command: Command) -> Result<Reply, Refusal> {
        // The proposer may have resolved a name before its topic was deleted.
        if let Scope::Client(topic) | Scope::Positions(Some(topic)) = command.scope()
            && self.is_trashed(topic)
        {
            return Err(Refusal::NoSuchTopic);
        }
        match command {
            Command::CreateTopic(create) => {
                // Only ownership of the name is checked: another topic's migration does not block creation.
                let is_owned = self.ring_view.covers(&create.name);
                if is_owned { self.tables.create_topic(create) } else { Err(Refusal::NotOwner) }
            }
            Command::FinishImport { topic } => self.writable_tables(topic)?.finish_import(topic),
            Command::ForceFinishImport { topic, next } => {
                self.writable_tables(topic)?.force_finish_import(topic, next)
            }
            Command::JumpImport { range, offsets } => {
                self.writable_tables(range.topic)?.jump_import(range, offsets)
            }
            Command::TrimImport { topic, starts } => self.writable_tables(topic)?.trim_import(topic, &starts),
            Command::GrowImport { topic, total, by } => {
                self.writable_tables(topic)?.grow_import(topic, total, by)
            }
            Command::GrowMirror { topic, total, by } => {
                self.writable_tables(topic)?.grow_mirror(topic, total, by)
            }
            Command::ReportImport { topic, report, changes, now } => {
                self.writable_tables(topic)?.report_import(topic, *report, changes, now)
            }
            Command::SealTopic { topic } => {
                self.writable_tables(topic)?.without_ledgers(topic)?.seal_topic(topic)
            }
            Command::BeginDeletion { topic, purges } => self.begin_deletion(topic, purges),
            Command::Trash { topic, step } => self.trash_step(topic, step),
            Command::Configure { topic, changes, basis } => self.configure(topic, changes, basis),
            Command::Recall { topic } => self.recall(topic),
            Command::AcceptLoss { topic, loss } => self.accept_loss(topic, loss),
            Command::ChangeLosses { topic, step, offsets } => {
                self.writable_tables(topic)?.change_losses(topic, step, &offsets)
            }
            Command::ExpireSegment { segment, basis } => self.expire_segment(segment, basis),
            Command::PoliciesChanged => {
                self.policy_epoch = self.policy_epoch.saturating_add(1);
                Ok(Reply::PolicyEpochRaised)
            }
            Command::BindTopicPolicy { topic, policy } => {
                self.writable_tables(topic)?.bind_topic_policy(topic, policy)
            }
            Command::SplitRange { range } => {
                self.writable_tables(range.topic)?.split_range(range, Trigger::Manual)
            }
            Command::ForceSplit { range } => self.writable_tables(range.topic)?.force_split(range),
            Command::SetPin { topic, pin } => self.writable_tables(topic)?.set_pin(topic, pin),
            Command::HoldSplits { topic, reader } => self.writable_tables(topic)?.hold_splits(topic, reader),
            Command::AllowSplits { topic } => self.writable_tables(topic)?.allow_splits(topic),
            Command::CommitStarts { topic, group, partitions, offsets } => {
                self.writable_tables(topic)?.commit_starts(topic, &group, partitions, &offsets)
            }
            Command::MakeFixed { topic, by } => {
                let reply = self.writable_tables(topic)?.make_fixed(topic, by)?;
                Ok(self.tables.start_producers_if_marked(reply))
            }
            Command::MakeElastic { topic } => self.writable_tables(topic)?.make_elastic(topic),
            Command::Assign { topic, changes } => self.writable_tables(topic)?.assign(topic, changes),
            Command::AssignAutomatically { topic, changes } => {
                self.writable_tables(topic)?.assign_automatically(topic, changes)
            }
            Command::ReleaseAssignments(release) => self.release_assignments(release),
            Command::AddPartitions { topic, total, by, assignments } => {
                let reply =
                    self.writable_tables(topic)?.add_partitions(topic, total.into(), by, assignments)?;
                Ok(self.tables.start_producers_if_marked(reply))
            }
            Command::GrowTopic { topic, total, by, assignments } => {
                self.grow_topic(topic, total, by, assignments)
            }
            Command::ChangeLags { topic, changes } => {
                self.writable_tables(topic)?.change_lags(topic, &changes)
            }
            Command::SealWithLags { seal, lagging } => {
                self.writable_tables(seal.segment.range.topic)?.seal_with_lags(seal, &lagging)
            }
            Command::MergeRanges { a, b } => {
                self.writable_tables(a.topic)?.merge_ranges(a, b, Trigger::Manual)
            }
            Command::SplitByLoad { range } => {
                self.writable_tables(range.topic)?.split_range(range, Trigger::Load)
            }
            Command::MergeByLoad { a, b } => self.writable_tables(a.topic)?.merge_ranges(a, b, Trigger::Load),
            Command::RemoveRanges { topic, below } => {
                self.writable_tables(topic)?.remove_ranges(topic, below)
            }
            Command::TrimRanges { topic, starts } => self.writable_tables(topic)?.trim_ranges(topic, &starts),
            Command::BeginReplay { topic, user, partitions } => {
                self.writable_tables(topic)?.begin_replay(topic, user, &partitions)
            }
            Command::SummarizeSegment { segment, summary } => {
                self.writable_tables(segment.range.topic)?.summarize_segment(segment, summary)
            }
            Command::RecordDoubt(doubt) => {
                self.writable_tables(doubt.segment.range.topic)?.record_doubt(doubt)
            }
            Command::Testify { segment, node, testimony } => {
                self.writable_tables(segment.range.topic)?.testify(segment, node, testimony)
            }
            Command::RegisterSegment(register) => {
                self.writable_tables(register.segment.range.topic)?.register_segment(register)
            }
            Command::PrepareSegment(prepare) => {
                self.writable_tables(prepare.segment.range.topic)?.prepare_segment(prepare)
            }
            Command::SealSegment(seal) => self.writable_tables(seal.segment.range.topic)?.seal_and_jump(seal),
            Command::SetSegmentReplicas(set) => {
                self.writable_tables(set.segment.range.topic)?.set_segment_replicas(set)
            }
            Command::BeginRound { round } => Ok(self.begin_round(round)),
            Command::AttachRemote(attach) => self.attach_remote(attach),
            Command::EvictSegments { range, rows } => {
                self.writable_tables(range.topic)?.evict_segments(range, rows)
            }
            Command::Compact { range, step } => {
                if let CompactionStep::Fold(fold) = &step {
                    self.check_upload(fold.list.upload)?;
                }
                self.writable_tables(range.topic)?.compact(range, step)
            }
            Command::DeleteSegment { segment } => {
                self.writable_tables(segment.range.topic)?.delete_segment(segment)
            }
            Command::OpenLedger { range } => self.writable_tables(range.topic)?.open_ledger(range),
            Command::AdvanceLedger(it) => self.writable_tables(it.range.topic)?.advance_ledger(it),
            Command::AdvanceProducers(advance) => {
                self.writable_tables(advance.range.topic)?.advance_producers(&advance)
            }
            Command::ForgetProducers(forget) => {
                self.writable_tables(forget.range.topic)?.forget_producers(forget)
            }
            Command::ResetGroup(to) => self.reset_group(to),
            Command::DeleteGroup { topic, group, basis } => {
                self.delete_group_if_unchanged(topic, &group, &basis)
            }
            Command::SkipRecord(skip) => self.skip_record(skip),
            Command::CommitPositions { commits } => {
                let commit = |commit: Commit| self.commit_or_hold(commit);
                Ok(Reply::PositionsCommitted(commits.into_iter().map(commit).collect()))
            }
            Command::ExpireGroup(expire) => self.writable_tables(expire.topic)?.expire_group(&expire),
            Command::StoreOutcomes(outcomes) => self.store_outcomes(&outcomes),
            Command::LockRecords(request) => self.lock_records(&request),
            Command::EndLocks(request) => self.end_locks(&request),
            Command::Redeliver(request) => self.redeliver(&request),
            Command::RetryDead(request) => self.retry_dead(&request),
            Command::SetShareStarts(set) => self.set_share_starts(&set),
            Command::OpenCoordinator(open) => self.open_coordinator(open),
            Command::StoreGroup(store) => self.store_group(store),
            Command::BeginMigration(migration) => self.begin_migration(migration),
            Command::EndMigration(migration) => self.end_migration(migration),
            Command::ExtractTopic(migration) => self.extract_topic(migration),
            Command::InsertTopic { export, lease } => self.insert_topic(lease, *export),
            Command::StageTopic { lease, part, bytes } => self.stage_topic(lease, part, &bytes),
            Command::InsertStaged { lease, topic, parts, .. } => self.insert_staged(lease, topic, parts),
            Command::RestoreTopic(export) => self.restore_topic(*export),
            Command::StageProducers { name, part, page } => self.stage_producers(&name, part, &page),
            Command::RestoreStaged { pages, export } => self.restore_staged(*export, pages),
            Command::InheritNames(names) => Ok(self.inherit_names(names)),
            Command::SetOwnership(set) => self.set_ownership(set),
            Command::Upgrade { to } => {
                self.version = self.version.max(to);
                Ok(Reply::Upgraded(self.version))
            }
        }
    }

    /// Returns the tables if the topic is owned and not fenced. An unknown topic is left to the command's own
    /// checks.
    fn writable_tables(&mut self, id: TopicId) -> Result<&mut tables::Tables, Refusal> {
        let topic = self.tables.topics.get(id);
        if topic.is_some_and(|topic| !self.ring_view.covers(topic.name.as_str().as_bytes())) {
            return Err(Refusal::NotOwner);
        }
        if self.migrating.contains_key(&id) {
            return Err(Refusal::Migrating);
        }
        Ok(&mut self.tables)
    }
}

impl Default for Vnode {
    /// The state before the first log entry.
    fn default() -> Self {
        Self::new(Version::FIRST)
    }
}
