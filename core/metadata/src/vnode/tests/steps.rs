//! Generators for random histories. A step selects its target by index from what exists when it runs, so most
//! steps succeed. Some steps are deliberately invalid.

use proptest::prelude::*;

use super::view::{BITS, SLOTS};
use super::*;

#[derive(Clone, Debug)]
pub(super) enum Step {
    Create {
        name: u8,
        bits: u8,
        known_id: Option<usize>,
    },
    SealTopic(usize),
    DeleteTopic(usize),
    Bind {
        topic: usize,
        policy: Option<&'static str>,
    },
    Split(usize),
    /// Splits any range, including replaced and sealed ones.
    SplitAny(usize),
    Merge(usize),
    MergeAny(usize, usize),
    Segment(SegmentStep),
    Commit(Vec<CommitSpec>),
    Expire {
        topic: usize,
        group: u8,
        idle_since: u64,
    },
    Begin(MigrationSpec),
    End(MigrationSpec),
    Extract(MigrationSpec),
    /// Saves a topic's export for a later insert. Produces no log entry.
    Export(usize),
    Insert {
        export: usize,
        lease: u8,
    },
    SetOwnership {
        ring_version: u64,
        ownership: Ownership,
        lease: u8,
    },
    Upgrade(u16),
    /// A command whose envelope has a future version.
    Gated(usize),
    Garbage(Vec<u8>),
}

#[derive(Clone, Debug)]
pub(super) enum SegmentStep {
    Open { range: usize, defect: Defect },
    Prepare { range: usize, defect: Defect },
    SealActive { segment: usize, length: u64 },
    SealAny { segment: usize, length: u64 },
    DeleteAny(usize),
    Replicas { segment: usize, stale: bool, nodes: u8 },
}

/// The field to make invalid in a segment registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    Nothing,
    Start,
    Number,
    Replicas,
}

#[derive(Clone, Debug)]
pub(super) struct CommitSpec {
    topic: usize,
    group: u8,
    at: u64,
    positions: Vec<(usize, u8, u64, u64)>,
    well_formed: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct MigrationSpec {
    topic: usize,
    id: u8,
    lease: u8,
}

fn pick() -> impl Strategy<Value = usize> {
    0..1000_usize
}

fn any_migration() -> impl Strategy<Value = MigrationSpec> {
    (pick(), 0..2_u8, any_lease()).prop_map(|(topic, id, lease)| MigrationSpec { topic, id, lease })
}

/// Usually the highest token, so that most steps are accepted.
fn any_lease() -> impl Strategy<Value = u8> {
    prop_oneof![1 => 0..3_u8, 9 => Just(3)]
}

fn any_commit() -> impl Strategy<Value = CommitSpec> {
    let position = (pick(), 0..=BITS, 0..SLOTS as u64, 0..3_u64);
    let positions = prop::collection::vec(position, 0..6);
    (pick(), 0..3_u8, 0..9_u64, positions, prop::bool::weighted(0.9)).prop_map(
        |(topic, group, at, positions, well_formed)| CommitSpec { topic, group, at, positions, well_formed },
    )
}

fn any_ownership() -> impl Strategy<Value = Ownership> {
    let tokens =
        (any::<u32>(), any::<u32>()).prop_map(|(after, upto)| Ownership::Tokens(TokenRange { after, upto }));
    prop_oneof![6 => Just(Ownership::All), 2 => tokens, 1 => Just(Ownership::Nothing)]
}

fn any_step() -> impl Strategy<Value = Step> {
    let policy = prop_oneof![Just(None), Just(Some("")), Just(Some("archive")), Just(Some("hot"))];
    let defect = prop_oneof![
        8 => Just(Defect::Nothing), 1 => Just(Defect::Start), 1 => Just(Defect::Number), 1 => Just(Defect::Replicas)
    ];
    let prepare_defect = defect.clone();
    let known = prop::option::weighted(0.1, pick());
    let bits = prop_oneof![9 => Just(BITS), 1 => prop_oneof![Just(0_u8), Just(33)]];
    let segment_steps = prop_oneof![
        8 => (pick(), defect).prop_map(|(range, defect)| SegmentStep::Open { range, defect }),
        4 => (pick(), prepare_defect).prop_map(|(range, defect)| SegmentStep::Prepare { range, defect }),
        5 => (pick(), 0..5_u64).prop_map(|(segment, length)| SegmentStep::SealActive { segment, length }),
        1 => (pick(), 0..3_u64).prop_map(|(segment, length)| SegmentStep::SealAny { segment, length }),
        5 => pick().prop_map(SegmentStep::DeleteAny),
        2 => (pick(), any::<bool>(), 0..4_u8)
            .prop_map(|(segment, stale, nodes)| SegmentStep::Replicas { segment, stale, nodes }),
    ];
    let tables = prop_oneof![
        4 => (0..4_u8, bits, known).prop_map(|(name, bits, known_id)| Step::Create { name, bits, known_id }),
        1 => pick().prop_map(Step::SealTopic),
        2 => pick().prop_map(Step::DeleteTopic),
        1 => (pick(), policy).prop_map(|(topic, policy)| Step::Bind { topic, policy }),
        8 => pick().prop_map(Step::Split),
        2 => pick().prop_map(Step::SplitAny),
        6 => pick().prop_map(Step::Merge),
        1 => (pick(), pick()).prop_map(|(a, b)| Step::MergeAny(a, b)),
        23 => segment_steps.prop_map(Step::Segment),
        9 => prop::collection::vec(any_commit(), 0..4).prop_map(Step::Commit),
        2 => (pick(), 0..3_u8, 0..12_u64)
            .prop_map(|(topic, group, idle_since)| Step::Expire { topic, group, idle_since }),
    ];
    let migrations = prop_oneof![
        2 => any_migration().prop_map(Step::Begin),
        3 => any_migration().prop_map(Step::End),
        2 => any_migration().prop_map(Step::Extract),
        4 => pick().prop_map(Step::Export),
        4 => (pick(), any_lease()).prop_map(|(export, lease)| Step::Insert { export, lease }),
        1 => (0..3_u64, any_ownership(), any_lease())
            .prop_map(|(ring_version, ownership, lease)| Step::SetOwnership { ring_version, ownership, lease }),
    ];
    let others = prop_oneof![
        (0..2_u16).prop_map(Step::Upgrade),
        pick().prop_map(Step::Gated),
        prop::collection::vec(any::<u8>(), 0..40).prop_map(Step::Garbage),
    ];
    prop_oneof![12 => tables, 2 => migrations, 1 => others]
}

/// Creates three topics and then runs random steps.
pub(super) fn any_history(steps: std::ops::Range<usize>) -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(any_step(), steps).prop_map(|steps| {
        let create = |name| Step::Create { name, bits: BITS, known_id: None };
        (0..3).map(create).chain(steps).collect()
    })
}

/// Generator state kept outside the state machine.
#[derive(Debug, Default)]
pub(super) struct HistoryContext {
    exports: Vec<Export>,
    last_topic_id: u128,
}

fn choose<T>(from: impl Iterator<Item = T>, pick: usize) -> Option<T> {
    let mut all: Vec<T> = from.collect();
    (!all.is_empty()).then(|| all.swap_remove(pick % all.len()))
}

/// Usually an existing topic.
fn choose_topic(vnode: &Vnode, at: usize) -> TopicId {
    let known = choose(vnode.topics().map(|(id, _)| id), at / 16);
    known.filter(|_| !at.is_multiple_of(16)).unwrap_or(TopicId(0))
}

fn all_ranges(vnode: &Vnode) -> impl Iterator<Item = (RangeId, &Range)> {
    vnode.topics().flat_map(|(id, _)| vnode.ranges_of(id))
}

fn active_ranges(vnode: &Vnode) -> impl Iterator<Item = (RangeId, &Range)> {
    vnode.topics().flat_map(|(id, _)| vnode.active_ranges_of(id))
}

fn buddies(vnode: &Vnode) -> impl Iterator<Item = (RangeId, RangeId)> {
    let active: Vec<(RangeId, KeySpan)> = active_ranges(vnode).map(|(id, range)| (id, range.span)).collect();
    let pair = |(a, b): ((RangeId, KeySpan), (RangeId, KeySpan))| {
        (a.0.topic == b.0.topic && a.1.is_buddy_of(b.1)).then_some((a.0, b.0))
    };
    let pairs: Vec<_> =
        active.iter().flat_map(|a| active.iter().filter_map(move |b| pair((*a, *b)))).collect();
    pairs.into_iter()
}

/// The log entry for a step. `None` if the step produces no entry or has no target.
pub(super) fn entry_of(step: &Step, vnode: &Vnode, context: &mut HistoryContext) -> Option<Bytes> {
    let command = match step {
        Step::Gated(at) => {
            let mut entry = Command::SealTopic { topic: choose_topic(vnode, *at) }.encode().to_vec();
            entry[1] += 1;
            return Some(entry.into());
        }
        Step::Garbage(bytes) => return Some(bytes.clone().into()),
        Step::Export(at) => {
            let fenced = choose(vnode.migrating().map(|(id, _)| id), at / 4);
            let topic = fenced.filter(|_| !at.is_multiple_of(4)).unwrap_or_else(|| choose_topic(vnode, *at));
            context.exports.extend(vnode.export(topic));
            return None;
        }
        Step::Create { name, bits, known_id } => {
            context.last_topic_id += 1;
            let fresh_id = TopicId(context.last_topic_id);
            let id = known_id.map_or(fresh_id, |at| choose_topic(vnode, at));
            Some(create(["a", "b", "c", "no name"][usize::from(*name)], id, *bits))
        }
        Step::SealTopic(at) => Some(Command::SealTopic { topic: choose_topic(vnode, *at) }),
        Step::DeleteTopic(at) => {
            // A deletion that has begun comes first, or few names would become free again.
            let begun = choose(vnode.topics().filter(|(_, row)| row.life.is_deleted()), *at);
            let topic = begun.map_or_else(|| choose_topic(vnode, *at), |(id, _)| id);
            let is_early = at % 7 == 0;
            Some(if begun.is_some() || is_early {
                purge(topic)
            } else {
                Command::BeginDeletion { topic, purges: true }
            })
        }
        Step::Bind { topic, policy } => {
            let policy = policy.map(|name| Bytes::from_static(name.as_bytes()));
            Some(Command::BindTopicPolicy { topic: choose_topic(vnode, *topic), policy })
        }
        Step::Split(at) if at % 2 == 0 => {
            choose(active_ranges(vnode), at / 2).map(|(range, _)| Command::SplitByLoad { range })
        }
        Step::Split(at) => choose(active_ranges(vnode), *at).map(|(range, _)| Command::SplitRange { range }),
        Step::SplitAny(at) => choose(all_ranges(vnode), *at).map(|(range, _)| Command::SplitRange { range }),
        Step::Merge(at) if at % 2 == 0 => {
            choose(buddies(vnode), at / 2).map(|(a, b)| Command::MergeByLoad { a, b })
        }
        Step::Merge(at) => choose(buddies(vnode), *at).map(|(a, b)| Command::MergeRanges { a, b }),
        Step::MergeAny(a, b) => choose(all_ranges(vnode), *a)
            .zip(choose(all_ranges(vnode), *b))
            .map(|((a, _), (b, _))| Command::MergeRanges { a, b }),
        Step::Upgrade(to) => Some(Command::Upgrade { to: Version(*to) }),
        Step::Segment(step) => segment_command(step, vnode),
        Step::Commit(commits) => {
            Some(Command::CommitPositions { commits: commits.iter().map(|c| c.resolve(vnode)).collect() })
        }
        Step::Expire { topic, group, idle_since } => Some(Command::ExpireGroup(ExpireGroup {
            topic: choose_topic(vnode, *topic),
            group: vec![b'g', *group].into(),
            idle_since: WallTime(*idle_since),
        })),
        Step::Begin(spec) => Some(Command::BeginMigration(spec.resolve(vnode))),
        Step::End(spec) => Some(Command::EndMigration(spec.resolve_in_progress(vnode))),
        Step::Extract(spec) => {
            let migration = spec.resolve_in_progress(vnode);
            context.exports.extend(vnode.export(migration.topic));
            Some(Command::ExtractTopic(migration))
        }
        Step::Insert { export, lease } => {
            let absent = context.exports.iter().filter(|export| vnode.stored(export.topic().0).is_none());
            let absent = choose(absent, *export).filter(|_| !export.is_multiple_of(4));
            absent.or_else(|| choose(context.exports.iter(), *export)).map(|export| {
                let lease = FenceToken(u64::from(*lease));
                Command::InsertTopic { export: Box::new(export.clone()), lease }
            })
        }
        Step::SetOwnership { ring_version, ownership, lease } => {
            let ring_version = *ring_version;
            let ownership = *ownership;
            // Sometimes use a wrong or stale expected value.
            let expected = if ring_version == 1 { Ownership::Nothing } else { vnode.ownership() };
            Some(Command::SetOwnership(SetOwnership {
                ring_version,
                expected,
                ownership,
                lease: FenceToken(u64::from(*lease)),
            }))
        }
    };
    command.map(|command| command.encode())
}

fn segment_command(step: &SegmentStep, vnode: &Vnode) -> Option<Command> {
    let any = |at: usize| choose(vnode.segments(), at);
    let seal = |(segment, _): (SegmentId, &Segment), length: u64| {
        // Some seals record lost offsets.
        let byte_size = length * 10;
        let lost = length.saturating_sub(2);
        let sealed_at = WallTime(length);
        let activate_prepared = length % 2 == 1;
        Command::SealSegment(SealSegment { segment, length, byte_size, lost, sealed_at, activate_prepared })
    };
    match step {
        SegmentStep::Open { range, defect } => choose(active_ranges(vnode), *range).map(|(id, range)| {
            let skew = |which| u64::from(*defect == which);
            let seq = SegmentSeq(range.next_segment_seq.0 + skew(Defect::Number));
            let start = Offset(range.sealed_end.0 + skew(Defect::Start));
            let replicas = vec![NodeId(1), NodeId(if *defect == Defect::Replicas { 1 } else { 2 })];
            let segment = SegmentId { range: id, seq };
            let opened_at = WallTime(start.0);
            Command::RegisterSegment(RegisterSegment { segment, start, replicas, opened_at })
        }),
        // Choose from all ranges, including those with no active segment or with one already prepared.
        SegmentStep::Prepare { range, defect } => choose(all_ranges(vnode), *range).map(|(id, range)| {
            let skew = u64::from(*defect == Defect::Number);
            let segment = SegmentId { range: id, seq: SegmentSeq(range.next_segment_seq.0 + skew) };
            let (primary, other) = match defect {
                Defect::Nothing | Defect::Number => (1, 3),
                Defect::Start => (3, 1),
                Defect::Replicas => (1, 1),
            };
            let replicas = vec![NodeId(primary), NodeId(other)];
            Command::PrepareSegment(PrepareSegment { segment, replicas })
        }),
        SegmentStep::SealActive { segment, length } => {
            let active = vnode.segments().filter(|(_, segment)| segment.is_active());
            choose(active, *segment).map(|found| seal(found, *length))
        }
        SegmentStep::SealAny { segment, length } => any(*segment).map(|found| seal(found, *length)),
        SegmentStep::DeleteAny(at) => any(*at).map(|(segment, _)| Command::DeleteSegment { segment }),
        SegmentStep::Replicas { segment, stale, nodes } => any(*segment).map(|(segment, found)| {
            let mut expected = found.replicas.clone();
            if *stale {
                expected.push(NodeId(9));
            }
            let replicas = (0..u128::from(*nodes)).map(NodeId).collect();
            Command::SetSegmentReplicas(SetSegmentReplicas { segment, expected, replicas })
        }),
    }
}

impl MigrationSpec {
    /// Usually a migration that a topic is currently fenced for.
    fn resolve_in_progress(&self, vnode: &Vnode) -> Migration {
        let fallback = self.resolve(vnode);
        let fenced = choose(vnode.migrating(), self.topic).filter(|_| !self.topic.is_multiple_of(4));
        fenced.map_or(fallback, |(topic, id)| Migration { topic, id, ..fallback })
    }

    fn resolve(&self, vnode: &Vnode) -> Migration {
        let id = MigrationId(u128::from(self.id) + 1);
        Migration { topic: choose_topic(vnode, self.topic), id, lease: FenceToken(u64::from(self.lease)) }
    }
}

impl CommitSpec {
    /// Builds positions in arbitrary ranges of the topic. They are usually sorted and disjoint.
    fn resolve(&self, vnode: &Vnode) -> Commit {
        let topic = choose_topic(vnode, self.topic);
        let position = |&(range, bits, slot, next): &(usize, u8, u64, u64)| {
            let (id, range) = choose(vnode.ranges_of(topic), range)?;
            let size = (1_u64 << bits).min(if self.well_formed { range.span.size() } else { SLOTS as u64 });
            let start = (range.span.start() + slot % range.span.size()) / size * size;
            let span = KeySpan::new(start, start + size).unwrap();
            Some(SpanPosition { range: id.seq, span, next: Offset(next) })
        };
        let mut positions: Vec<SpanPosition> = self.positions.iter().filter_map(position).collect();
        if self.well_formed {
            positions.sort_by_key(|position| (position.span.start(), position.span.end()));
            let mut end = 0;
            positions.retain(|position| {
                let keep = position.span.start() >= end;
                end = if keep { position.span.end() } else { end };
                keep
            });
        }
        Commit::new(topic, vec![b'g', self.group].into(), positions, WallTime(self.at))
    }
}
