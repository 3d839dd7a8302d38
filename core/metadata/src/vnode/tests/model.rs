//! A simple reference model of the vnode state machine. It uses linear scans, full ancestor sets, and one
//! committed offset per slot of a tiny keyspace. It omits the size limits, which test histories never reach.

use types::keyspace::KeyHash;

use super::view::{BITS, Model, ModelGroup, ModelRange, ModelReply, ModelTopic, SLOTS};
use super::*;

fn is_valid_replica_set(nodes: &[NodeId]) -> bool {
    let repeated = (1..nodes.len()).any(|at| nodes[..at].contains(&nodes[at]));
    !nodes.is_empty() && nodes.len() <= 255 && !repeated
}

impl Model {
    pub(super) fn topic(&self, id: TopicId) -> Option<&ModelTopic> {
        self.topics.iter().find(|topic| topic.id == id)
    }

    fn topic_mut(&mut self, id: TopicId) -> Option<&mut ModelTopic> {
        self.topics.iter_mut().find(|topic| topic.id == id)
    }

    fn range_mut(&mut self, id: RangeId) -> Option<&mut ModelRange> {
        self.topic_mut(id.topic)?.range_mut(id.seq)
    }

    fn segment_mut(&mut self, id: SegmentId) -> Option<&mut Segment> {
        let segments = &mut self.range_mut(id.range)?.segments;
        segments.iter_mut().find(|(seq, _)| *seq == id.seq.0).map(|(_, segment)| segment)
    }

    pub(super) fn owns(&self, name: &[u8]) -> bool {
        let hash = KeyHash::Xxh32.of(name);
        match self.ownership {
            Ownership::All => true,
            Ownership::Nothing => false,
            Ownership::Tokens(range) if range.after < range.upto => range.after < hash && hash <= range.upto,
            Ownership::Tokens(range) => range.after == range.upto || hash > range.after || hash <= range.upto,
        }
    }

    fn admit(&self, id: TopicId) -> Result<(), Refusal> {
        match self.topic(id) {
            Some(topic) if !self.owns(&topic.name) => Err(Refusal::NotOwner),
            Some(_) if self.fences.contains_key(&id) => Err(Refusal::Migrating),
            Some(_) | None => Ok(()),
        }
    }

    /// Applies a command and returns the expected reply. `exported` is the topic that an `InsertTopic`
    /// carries.
    pub(super) fn apply(&mut self, command: &Command, exported: Option<&ModelTopic>) -> ModelReply {
        let before = self.clone();
        let result = self.run(command, exported);
        result.unwrap_or_else(|refusal| {
            *self = before;
            ModelReply::Reply(Reply::Refused(refusal))
        })
    }

    fn run(&mut self, command: &Command, exported: Option<&ModelTopic>) -> Result<ModelReply, Refusal> {
        let reply = match command {
            Command::CreateTopic(create) => self.create(create)?,
            Command::SealTopic { topic } | Command::BeginDeletion { topic, .. } => {
                self.admit(*topic)?;
                let topic = self.topic_mut(*topic).ok_or(Refusal::NoSuchTopic)?;
                topic.sealed = true;
                topic.deleting |= matches!(command, Command::BeginDeletion { .. });
                for range in topic.ranges.iter_mut().filter(|range| range.state == RangeState::Active) {
                    range.state = RangeState::Sealed;
                }
                Reply::TopicSealed
            }
            Command::Trash { topic, step: TrashStep::Purge { .. } } => self.delete(*topic)?,
            Command::Trash { .. } => unreachable!("no step uses the trash"),
            Command::BindTopicPolicy { topic, policy } => {
                self.admit(*topic)?;
                let topic = self.topic_mut(*topic).ok_or(Refusal::NoSuchTopic)?;
                if policy.as_ref().is_some_and(|name| name.is_empty()) {
                    return Err(Refusal::InvalidPolicy);
                }
                topic.policy = policy.as_ref().map(|name| name.to_vec());
                Reply::PolicyBound
            }
            Command::SplitRange { range } => self.split(*range, false)?,
            Command::MergeRanges { a, b } => self.merge(*a, *b, false)?,
            Command::SplitByLoad { range } => self.split(*range, true)?,
            Command::MergeByLoad { a, b } => self.merge(*a, *b, true)?,
            Command::RegisterSegment(register) => self.register(register)?,
            Command::PrepareSegment(prepare) => self.prepare(prepare)?,
            Command::SealSegment(seal) => self.seal(seal)?,
            Command::SetSegmentReplicas(set) => {
                self.admit(set.segment.range.topic)?;
                let segment = self.segment_mut(set.segment).ok_or(Refusal::NoSuchSegment)?;
                if !is_valid_replica_set(&set.replicas) {
                    return Err(Refusal::InvalidReplicaSet);
                } else if segment.state == SegmentState::Active {
                    return Err(Refusal::SegmentActive);
                } else if segment.replicas != set.expected {
                    return Err(Refusal::StaleReplicaSet);
                }
                segment.replicas.clone_from(&set.replicas);
                Reply::ReplicasSet
            }
            Command::DeleteSegment { segment } => self.delete_segment(*segment)?,
            Command::ResetGroup(_) | Command::SkipRecord(_) => unreachable!("no step resets a group"),
            Command::CommitPositions { commits } => {
                Reply::PositionsCommitted(commits.iter().map(|commit| self.commit(commit)).collect())
            }
            Command::ExpireGroup(expire) => {
                self.admit(expire.topic)?;
                let groups = &mut self.topic_mut(expire.topic).ok_or(Refusal::NoSuchTopic)?.groups;
                let at = groups.iter().position(|group| group.name == expire.group[..]);
                let at = at.ok_or(Refusal::NoSuchGroup)?;
                if groups[at].at >= expire.idle_since.0 {
                    return Err(Refusal::GroupNotIdle);
                }
                groups.remove(at);
                Reply::GroupExpired
            }
            Command::BeginMigration(migration) => {
                self.check_lease(migration.lease)?;
                self.topic(migration.topic).ok_or(Refusal::NoSuchTopic)?;
                if *self.fences.entry(migration.topic).or_insert(migration.id) != migration.id {
                    return Err(Refusal::Migrating);
                }
                Reply::MigrationBegun
            }
            Command::EndMigration(migration) => {
                self.check_lease(migration.lease)?;
                if self.fences.remove(&migration.topic).is_some_and(|id| id != migration.id) {
                    return Err(Refusal::Migrating);
                }
                Reply::MigrationEnded
            }
            Command::ExtractTopic(migration) => {
                self.check_lease(migration.lease)?;
                let export = self.export(migration.topic);
                if export.is_some() && self.fences.remove(&migration.topic) != Some(migration.id) {
                    return Err(Refusal::NotFenced);
                }
                self.topics.retain(|topic| topic.id != migration.topic);
                return Ok(ModelReply::Extracted(export));
            }
            Command::InsertTopic { lease, .. } => {
                self.check_lease(*lease)?;
                self.insert(exported.expect("InsertTopic comes with its export"))?;
                Reply::TopicInserted
            }
            Command::SetOwnership(set) => {
                self.check_lease(set.lease)?;
                if set.ring_version < self.ring_version {
                    return Err(Refusal::StaleRing);
                }
                if self.ownership != set.expected && self.ownership != set.ownership {
                    return Err(Refusal::StaleRing);
                }
                (self.ring_version, self.ownership) = (set.ring_version, set.ownership);
                Reply::OwnershipSet
            }
            Command::RemoveRanges { .. } | Command::RestoreTopic(_) => return Err(Refusal::UnknownCommand),
            Command::Configure { .. }
            | Command::Recall { .. }
            | Command::AcceptLoss { .. }
            | Command::ChangeLosses { .. }
            | Command::SetPin { .. }
            | Command::HoldSplits { .. }
            | Command::AllowSplits { .. }
            | Command::CommitStarts { .. }
            | Command::Assign { .. }
            | Command::AssignAutomatically { .. }
            | Command::ReleaseAssignments(_)
            | Command::MakeFixed { .. }
            | Command::MakeElastic { .. }
            | Command::ChangeLags { .. }
            | Command::SealWithLags { .. }
            | Command::FinishImport { .. }
            | Command::ForceFinishImport { .. }
            | Command::JumpImport { .. }
            | Command::GrowImport { .. }
            | Command::GrowMirror { .. }
            | Command::ReportImport { .. }
            | Command::AddPartitions { .. }
            | Command::GrowTopic { .. }
            | Command::DeleteGroup { .. }
            | Command::ForceSplit { .. }
            | Command::ExpireSegment { .. }
            | Command::Compact { .. }
            | Command::TrimImport { .. }
            | Command::TrimRanges { .. }
            | Command::BeginReplay { .. }
            | Command::OpenLedger { .. }
            | Command::AdvanceLedger(_)
            | Command::AdvanceProducers(_)
            | Command::ForgetProducers(_)
            | Command::RecordDoubt(_)
            | Command::Testify { .. }
            | Command::SummarizeSegment { .. }
            | Command::StageTopic { .. }
            | Command::StageProducers { .. }
            | Command::RestoreStaged { .. }
            | Command::InsertStaged { .. }
            | Command::BeginRound { .. }
            | Command::InheritNames(_)
            | Command::AttachRemote(_)
            | Command::EvictSegments { .. }
            | Command::OpenCoordinator(_)
            | Command::StoreGroup(_)
            | Command::StoreOutcomes(_)
            | Command::LockRecords(_)
            | Command::EndLocks(_)
            | Command::Redeliver(_)
            | Command::RetryDead(_)
            | Command::SetShareStarts(_)
            | Command::PoliciesChanged => return Err(Refusal::UnknownCommand),
            Command::Upgrade { .. } => Reply::Upgraded(Version::FIRST),
        };
        Ok(ModelReply::Reply(reply))
    }

    fn check_lease(&mut self, lease: FenceToken) -> Result<(), Refusal> {
        if lease < self.lease {
            return Err(Refusal::StaleFence);
        }
        self.lease = lease;
        Ok(())
    }

    pub(super) fn export(&self, id: TopicId) -> Option<ModelTopic> {
        let topic = self.topic(id)?.clone();
        let last_migration = self.fences.get(&id).copied().or(topic.last_migration);
        Some(ModelTopic { last_migration, ..topic })
    }

    fn insert(&mut self, export: &ModelTopic) -> Result<(), Refusal> {
        if export.last_migration.is_none() {
            return Err(Refusal::NotFenced);
        }
        if let Some(present) = self.topic(export.id) {
            return if present == export { Ok(()) } else { Err(Refusal::StaleExport) };
        }
        if matches!(self.ownership, Ownership::Tokens(_)) && self.owns(&export.name) {
            return Err(Refusal::StaleExport);
        }
        if self.topics.iter().any(|topic| topic.name == export.name) {
            return Err(Refusal::AlreadyExists);
        }
        self.topics.push(export.clone());
        self.topics.sort_by_key(|topic| topic.id);
        Ok(())
    }

    fn create(&mut self, create: &CreateTopic) -> Result<Reply, Refusal> {
        let allowed = |b: &u8| b.is_ascii_alphanumeric() || b"._-".contains(b);
        if !self.owns(&create.name) {
            return Err(Refusal::NotOwner);
        } else if create.name.is_empty() || create.name.len() > 249 || !create.name.iter().all(allowed) {
            return Err(Refusal::InvalidTopicName);
        } else if self.topics.iter().any(|topic| topic.name == create.name[..] && topic.deleting) {
            return Err(Refusal::Deleting);
        } else if self.topics.iter().any(|t| t.name == create.name[..] || t.id == create.id) {
            return Err(Refusal::AlreadyExists);
        } else if create.keyspace_bits != BITS {
            return Err(Refusal::InvalidKeyspaceBits);
        } else if create.key_hash != 1 {
            return Err(Refusal::InvalidKeyHash);
        }
        let id = create.id;
        let name = create.name.to_vec();
        let policy = None;
        let last_migration = None;
        let ranges = Vec::new();
        let groups = Vec::new();
        let mut topic =
            ModelTopic { id, name, sealed: false, deleting: false, policy, last_migration, ranges, groups };
        let root = topic.add((0, SLOTS as u64), vec![], 0);
        self.topics.push(topic);
        self.topics.sort_by_key(|topic| topic.id);
        Ok(Reply::TopicCreated { root })
    }

    fn delete(&mut self, id: TopicId) -> Result<Reply, Refusal> {
        self.admit(id)?;
        let topic = self.topic(id).ok_or(Refusal::NoSuchTopic)?;
        if !topic.deleting {
            return Err(Refusal::DeletionChanged);
        }
        let mut segments = Vec::new();
        for (range, seq) in topic.ranges.iter().zip(0..) {
            for (number, segment) in &range.segments {
                let range = RangeId { topic: id, seq: RangeSeq(seq) };
                let segment_id = SegmentId { range, seq: SegmentSeq(*number) };
                segments.push(Removed { segment: segment_id, replicas: segment.replicas.clone() });
            }
            if let Some((number, replicas)) = &range.prepared {
                let range = RangeId { topic: id, seq: RangeSeq(seq) };
                let segment = SegmentId { range, seq: SegmentSeq(*number) };
                segments.push(Removed { segment, replicas: replicas.clone() });
            }
        }
        self.topics.retain(|topic| topic.id != id);
        Ok(Reply::TopicDeleted { segments: segments.into() })
    }

    /// The span of an active range.
    fn active_span(&mut self, id: RangeId) -> Result<(u64, u64), Refusal> {
        let range = self.range_mut(id).ok_or(Refusal::NoSuchRange)?;
        if range.state == RangeState::Active { Ok((range.start, range.end)) } else { Err(Refusal::Sealed) }
    }

    fn split(&mut self, id: RangeId, by_load: bool) -> Result<Reply, Refusal> {
        self.admit(id.topic)?;
        let (start, end) = self.active_span(id)?;
        if end - start < 2 {
            return Err(Refusal::CannotSplit);
        }
        let middle = start + (end - start) / 2;
        let load_splits = if by_load { self.range_mut(id).unwrap().load_splits + 1 } else { 0 };
        self.range_mut(id).unwrap().state = RangeState::Replaced;
        let topic = self.topic_mut(id.topic).unwrap();
        let left = topic.add((start, middle), vec![id.seq.0], load_splits);
        let right = topic.add((middle, end), vec![id.seq.0], load_splits);
        Ok(Reply::RangeSplit { left, right })
    }

    fn merge(&mut self, a: RangeId, b: RangeId, by_load: bool) -> Result<Reply, Refusal> {
        self.admit(a.topic)?;
        let a_span = self.active_span(a)?;
        let b_span = self.active_span(b)?;
        if a.topic != b.topic {
            return Err(Refusal::DifferentTopic);
        }
        let mut halves = [(a_span, a.seq.0), (b_span, b.seq.0)];
        halves.sort_unstable();
        let [((start, middle), low), ((next, end), high)] = halves;
        let size = end - start;
        if middle != next || middle - start != end - next || !start.is_multiple_of(size) {
            return Err(Refusal::NotBuddies);
        }
        let parent_splits = [a, b].map(|id| self.range_mut(id).unwrap().load_splits);
        let load_splits = match (by_load, parent_splits) {
            (false, _) => 0,
            (true, [0, _] | [_, 0]) => return Err(Refusal::NotBuddies),
            (true, [a, b]) => a.min(b) - 1,
        };
        let topic = self.topic_mut(a.topic).unwrap();
        for seq in [low, high] {
            topic.range_mut(RangeSeq(seq)).unwrap().state = RangeState::Replaced;
        }
        Ok(Reply::RangesMerged { child: topic.add((start, end), vec![low, high], load_splits) })
    }

    fn register(&mut self, register: &RegisterSegment) -> Result<Reply, Refusal> {
        let id = register.segment;
        self.admit(id.range.topic)?;
        if self.segment_mut(id).is_some() {
            return Err(Refusal::SegmentExists);
        }
        let range = self.range_mut(id.range).ok_or(Refusal::NoSuchRange)?.clone();
        let topic = self.topic(id.range.topic).unwrap();
        let ancestors = topic.ancestors(id.range.seq.0);
        let is_open = |seq: &u64| topic.ranges[usize::try_from(*seq).unwrap()].has_active_segment();
        if range.state != RangeState::Active {
            return Err(Refusal::Sealed);
        } else if id.seq.0 != range.next_segment {
            return Err(Refusal::InvalidSegmentId);
        } else if !is_valid_replica_set(&register.replicas) {
            return Err(Refusal::InvalidReplicaSet);
        } else if range.has_active_segment() || ancestors.iter().any(is_open) {
            return Err(Refusal::RangeHasActiveSegment);
        } else if register.start.0 != range.sealed_end {
            return Err(Refusal::OffsetMismatch);
        }
        let RegisterSegment { start, replicas, opened_at, .. } = register.clone();
        let range = self.range_mut(id.range).unwrap();
        range.segments.push((
            id.seq.0,
            Segment { start, replicas, opened_at, state: SegmentState::Active, remote: None },
        ));
        range.next_segment += 1;
        Ok(Reply::SegmentRegistered)
    }

    fn prepare(&mut self, prepare: &PrepareSegment) -> Result<Reply, Refusal> {
        let PrepareSegment { segment: id, replicas } = prepare.clone();
        self.admit(id.range.topic)?;
        let range = self.range_mut(id.range).ok_or(Refusal::NoSuchRange)?;
        if range.state != RangeState::Active {
            return Err(Refusal::Sealed);
        } else if range.prepared.is_some() {
            return Err(Refusal::SegmentExists);
        } else if id.seq.0 != range.next_segment {
            return Err(Refusal::InvalidSegmentId);
        }
        let active = range.segments.iter().find(|(_, segment)| segment.state == SegmentState::Active);
        let (_, active) = active.ok_or(Refusal::NoSuchSegment)?;
        if !is_valid_replica_set(&replicas) || active.replicas[0] != replicas[0] {
            return Err(Refusal::InvalidReplicaSet);
        }
        range.next_segment += 1;
        range.prepared = Some((id.seq.0, replicas));
        Ok(Reply::SegmentPrepared)
    }

    fn seal(&mut self, seal: &SealSegment) -> Result<Reply, Refusal> {
        self.admit(seal.segment.range.topic)?;
        let segment = self.segment_mut(seal.segment).ok_or(Refusal::NoSuchSegment)?;
        let SealSegment { length, byte_size, lost, sealed_at: at, .. } = *seal;
        if let SegmentState::Sealed(sealed) = segment.state {
            let same = (sealed.length, sealed.byte_size, sealed.lost) == (length, byte_size, lost);
            return if same { Ok(Reply::SegmentSealed) } else { Err(Refusal::AlreadySealed) };
        }
        segment.state = SegmentState::Sealed(Sealed { length, byte_size, lost, at, summary: None });
        let end = segment.start.0.checked_add(length + lost).ok_or(Refusal::InvalidLength)?;
        let range = self.range_mut(seal.segment.range).unwrap();
        range.sealed_end = end;
        if let (Some((number, replicas)), true) = (range.prepared.take(), seal.activate_prepared)
            && range.state == RangeState::Active
        {
            let start = Offset(end);
            let state = SegmentState::Active;
            range.segments.push((number, Segment { start, replicas, opened_at: at, state, remote: None }));
        }
        Ok(Reply::SegmentSealed)
    }

    fn delete_segment(&mut self, id: SegmentId) -> Result<Reply, Refusal> {
        self.admit(id.range.topic)?;
        let segment = self.segment_mut(id).ok_or(Refusal::NoSuchSegment)?.clone();
        let SegmentState::Sealed(sealed) = segment.state else { return Err(Refusal::SegmentActive) };
        let segments = &mut self.range_mut(id.range).unwrap().segments;
        if sealed.length + sealed.lost > 0 && segments[0].0 != id.seq.0 {
            return Err(Refusal::SegmentNotOldest);
        }
        segments.retain(|(seq, _)| *seq != id.seq.0);
        Ok(Reply::SegmentDeleted(Removed { segment: id, replicas: segment.replicas }))
    }

    fn commit(&mut self, commit: &Commit) -> Result<(), Refusal> {
        self.admit(commit.topic)?;
        let topic = self.topic_mut(commit.topic).ok_or(Refusal::NoSuchTopic)?;
        if commit.group.len() > 32_767 {
            return Err(Refusal::InvalidGroup);
        }
        let mut end = 0;
        for position in &commit.positions {
            let range = topic.range_mut(position.range).ok_or(Refusal::InvalidPosition)?;
            if position.span.start() < end
                || position.span.start() < range.start
                || position.span.end() > range.end
            {
                return Err(Refusal::InvalidPosition);
            }
            end = position.span.end();
        }
        if commit.positions.is_empty() {
            return Ok(());
        }
        let name = commit.group.to_vec();
        if !topic.groups.iter().any(|group| group.name == name) {
            topic.groups.push(ModelGroup { name: name.clone(), at: 0, slots: [None; SLOTS] });
            topic.groups.sort_by(|a, b| a.name.cmp(&b.name));
        }
        let group = topic.groups.iter_mut().find(|group| group.name == name).unwrap();
        group.at = group.at.max(commit.at.0);
        for position in &commit.positions {
            for slot in position.span.start()..position.span.end() {
                group.slots[usize::try_from(slot).unwrap()] = Some((position.range.0, position.next.0));
            }
        }
        Ok(())
    }
}
