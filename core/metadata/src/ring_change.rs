//! Computes the next step of a ring change from the metadata.
//!
//! This module keeps no state between steps, so a new lease holder resumes wherever the previous one stopped.
//! The caller executes the step, waits for its outcome and calls again. It also creates Raft groups and
//! removes those of vnodes that left the ring.
//!
//! The caller's view of a vnode may lag, but must not go backwards while a fence token is in use. A view that
//! contains the token also contains everything applied before it.
//!
//! ```text
//! ring       old ───────────────────────────────────────────────────────▶ new (old after a rollback)
//! donor      owner ──▶ not owner ─ fence ─ copy ─ remove ─▶ empty
//! recipient  not owner ─────────────────── insert ────────▶ unfence ─▶ owner
//! ```
//!
//! A new vnode takes a token range from one vnode, and a departing vnode hands its whole range to one vnode.
//! A change therefore involves two vnodes and one token range. A rollback is the same procedure with the
//! roles swapped.
//!
//! Invariants:
//! - Both vnodes record the fence token first, so in-flight commands from an earlier lease holder are
//!   refused.
//! - While topics are being moved, neither vnode accepts commands for them. Both never accept them at once.
//! - A topic is removed only if the other vnode has an identical copy, so it always exists on at least one of
//!   them.
//! - The change finishes when every topic in the token range is unfenced on its final vnode and that vnode
//!   owns the range.
//!
//! A fence token is valid for one change in one direction. Before starting another change or a rollback, the
//! holder releases and reacquires the lease, because commands sent under the old token may still arrive.

use bytes::Bytes;
use types::keyspace::KeyHash;
use types::{FenceToken, NodeId, Ring, TokenRange, TopicId, VnodeId};

use crate::cluster::{ChangeRing, Intent, RingAction, RingChange, Topology};
use crate::vnode::{Command, Export, Migration, MigrationId, Ownership, PartId, SetOwnership, Topic, Vnode};

/// Maximum number of commands in one step.
const COMMANDS_MAX: usize = 1024;
/// A step stops adding topic exports once they total this many bytes.
const COPIED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Likewise for the ranges of the topics that it has visited. Copying and comparing them holds up the leader's node.
const VISITED_RANGES_MAX: u64 = 8192;
/// A larger export travels in parts of this size.
const PART_BYTES: usize = 1024 * 1024;

/// Whether to complete a ring change or undo it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Move to the new ring.
    Forward,
    /// Restore the old ring. Used when the change cannot complete, because a topic is too large to move or a
    /// vnode is full.
    Rollback,
}

/// The next step of a ring change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// Create the vnode's Raft group, unless it is already running.
    CreateGroup {
        vnode: VnodeId,
        /// The members, preferred leader first.
        nodes: Vec<NodeId>,
    },
    /// Fetch the vnode's state, which is needed to compute the next step.
    Read(VnodeId),
    /// Propose the commands to the vnode in order, stopping at the first refusal.
    Propose {
        vnode: VnodeId,
        /// At least one.
        commands: Vec<Command>,
    },
    /// Record that the change is complete or rolled back.
    Finish(ChangeRing),
    /// The two vnodes have different versions of the topic, or different topics with its name. Needs operator
    /// action.
    Conflict(TopicId),
}

/// The transfer of one token range between two vnodes.
struct Transfer {
    start_version: u64,
    /// Unique to this change and direction.
    id: MigrationId,
    donor: VnodeId,
    recipient: VnodeId,
    token_range: TokenRange,
    /// Each vnode's ownership without the token range.
    donor_narrowed: Ownership,
    recipient_narrowed: Ownership,
    /// The recipient's ownership including the token range.
    recipient_final: Ownership,
}

/// Returns the next step of the pending ring change, or `None` if there is no such change.
///
/// `vnode` returns the last state read from a vnode, or `None` if it is unavailable.
pub fn next_step<'a>(
    topology: &Topology,
    fence: FenceToken,
    direction: Direction,
    vnode: impl Fn(VnodeId) -> Option<&'a Vnode>,
) -> Option<NextStep> {
    let intent = topology.pending.as_ref()?;
    let transfer = Transfer::new(topology, intent, direction)?;
    let (donor, recipient) = match (vnode(transfer.donor), vnode(transfer.recipient)) {
        (Some(donor), Some(recipient)) => (donor, recipient),
        (Some(_), None) => return Some(on_unavailable_vnode(intent, transfer.recipient)),
        (None, _) => return Some(on_unavailable_vnode(intent, transfer.donor)),
    };
    let next = install_fence_token(&transfer, fence, donor, recipient)
        .or_else(|| carry_round(&transfer, donor, recipient))
        .or_else(|| carry_names(&transfer, donor, recipient))
        .or_else(|| finish(&transfer, fence, direction, topology.version, donor, recipient))
        .or_else(|| narrow_ownership(&transfer, fence, donor, recipient))
        .or_else(|| fence_topics(&transfer, fence, donor))
        .unwrap_or_else(|| copy_and_remove(&transfer, fence, donor, recipient));
    Some(next)
}

impl Transfer {
    /// Returns `None` if the intent does not match the ring, which the cluster state machine prevents.
    fn new(topology: &Topology, intent: &Intent, direction: Direction) -> Option<Self> {
        let old = &topology.ring;
        let new = topology.ring_after();
        let ownership = |ring: &Ring, vnode| ring.token_range(vnode).ok().map(Ownership::Tokens);
        let (source, target, token_range) = match &intent.change {
            RingChange::Split { vnode, token, .. } => {
                (old.route(*token)?, *vnode, new.token_range(*vnode).ok()?)
            }
            RingChange::Merge { vnode } => (*vnode, old.successor(*vnode)?, old.token_range(*vnode).ok()?),
        };
        // The source's ownership after the change and the target's before it. A vnode that is not on the ring
        // owns nothing.
        let source_narrowed = ownership(&new, source).unwrap_or(Ownership::Nothing);
        let target_narrowed = ownership(old, target).unwrap_or(Ownership::Nothing);
        let id = |rollback: bool| migration_id(intent.start_version, rollback);
        let start_version = intent.start_version;
        Some(match direction {
            Direction::Forward => Self {
                start_version,
                id: id(false),
                donor: source,
                recipient: target,
                token_range,
                donor_narrowed: source_narrowed,
                recipient_narrowed: target_narrowed,
                recipient_final: ownership(&new, target)?,
            },
            Direction::Rollback => Self {
                start_version,
                id: id(true),
                donor: target,
                recipient: source,
                token_range,
                donor_narrowed: target_narrowed,
                recipient_narrowed: source_narrowed,
                recipient_final: ownership(old, source)?,
            },
        })
    }

    fn contains(&self, topic: &Topic) -> bool {
        self.token_range.covers(KeyHash::Xxh32.of(topic.name.as_str().as_bytes()))
    }

    /// The vnode's topics in the token range, sorted by name.
    fn topics<'a>(&'a self, vnode: &'a Vnode) -> impl Iterator<Item = (TopicId, &'a Topic)> {
        vnode.all_topics().filter(|(_, topic)| self.contains(topic))
    }

    fn has_ownership(&self, vnode: &Vnode, ownership: Ownership) -> bool {
        vnode.ownership() == ownership && vnode.ring_version() >= self.start_version
    }

    fn set_ownership(
        &self,
        vnode: VnodeId,
        state: &Vnode,
        ownership: Ownership,
        lease: FenceToken,
    ) -> NextStep {
        let set =
            SetOwnership { ring_version: self.start_version, expected: state.ownership(), ownership, lease };
        propose(vnode, vec![Command::SetOwnership(set)])
    }
}

pub(crate) fn migration_id(start_version: u64, rollback: bool) -> MigrationId {
    MigrationId(u128::from(start_version) * 2 + u128::from(rollback))
}

fn propose(vnode: VnodeId, commands: Vec<Command>) -> NextStep {
    NextStep::Propose { vnode, commands }
}

/// The step for a vnode whose state is unavailable. A new vnode must be created even for a rollback, because
/// only its own state can show that it is empty.
fn on_unavailable_vnode(intent: &Intent, missing: VnodeId) -> NextStep {
    match &intent.change {
        RingChange::Split { vnode, nodes, .. } if *vnode == missing => {
            NextStep::CreateGroup { vnode: missing, nodes: nodes.clone() }
        }
        RingChange::Split { .. } | RingChange::Merge { .. } => NextStep::Read(missing),
    }
}

/// Records the fence token on both vnodes, without changing their ownership.
fn install_fence_token(
    transfer: &Transfer,
    lease: FenceToken,
    donor: &Vnode,
    recipient: &Vnode,
) -> Option<NextStep> {
    let (vnode, state) = [(transfer.donor, donor), (transfer.recipient, recipient)]
        .into_iter()
        .find(|(_, state)| state.lease() < lease)?;
    let set = SetOwnership {
        ring_version: state.ring_version(),
        expected: state.ownership(),
        ownership: state.ownership(),
        lease,
    };
    Some(propose(vnode, vec![Command::SetOwnership(set)]))
}

/// Makes the recipient refuse the uploads that the donor does.
fn carry_round(transfer: &Transfer, donor: &Vnode, recipient: &Vnode) -> Option<NextStep> {
    let begin = Command::BeginRound { round: donor.round() };
    (recipient.round() < donor.round()).then(|| propose(transfer.recipient, vec![begin]))
}

/// Tells the recipient the epochs of the purged topics, once the donor can purge no more of them.
fn carry_names(transfer: &Transfer, donor: &Vnode, recipient: &Vnode) -> Option<NextStep> {
    if !transfer.has_ownership(donor, transfer.donor_narrowed) {
        return None;
    }
    let names = donor.used_names_for(recipient, transfer.token_range)?;
    Some(propose(transfer.recipient, vec![Command::InheritNames(names)]))
}

/// Once all topics have moved: unfences them, assigns the token range to the recipient and finishes the
/// change.
fn finish(
    transfer: &Transfer,
    fence: FenceToken,
    direction: Direction,
    expected: u64,
    donor: &Vnode,
    recipient: &Vnode,
) -> Option<NextStep> {
    if !transfer.has_ownership(donor, transfer.donor_narrowed) || transfer.topics(donor).next().is_some() {
        return None;
    }
    let fenced = recipient
        .migrating()
        .filter(|(id, _)| recipient.stored(*id).is_some_and(|topic| transfer.contains(topic)));
    let unfence = |(topic, id)| Command::EndMigration(Migration { topic, id, lease: fence });
    let commands: Vec<Command> = fenced.take(COMMANDS_MAX).map(unfence).collect();
    if !commands.is_empty() {
        return Some(propose(transfer.recipient, commands));
    }
    if !transfer.has_ownership(recipient, transfer.recipient_final) {
        return Some(transfer.set_ownership(transfer.recipient, recipient, transfer.recipient_final, fence));
    }
    let action = match direction {
        Direction::Forward => RingAction::Commit,
        Direction::Rollback => RingAction::Abort,
    };
    Some(NextStep::Finish(ChangeRing { expected, fence, action }))
}

/// Removes the token range from both vnodes' ownership.
fn narrow_ownership(
    transfer: &Transfer,
    fence: FenceToken,
    donor: &Vnode,
    recipient: &Vnode,
) -> Option<NextStep> {
    if !transfer.has_ownership(donor, transfer.donor_narrowed) {
        return Some(transfer.set_ownership(transfer.donor, donor, transfer.donor_narrowed, fence));
    }
    (!transfer.has_ownership(recipient, transfer.recipient_narrowed))
        .then(|| transfer.set_ownership(transfer.recipient, recipient, transfer.recipient_narrowed, fence))
}

/// Fences every topic in the token range for this migration. A fence left by the opposite direction is
/// removed first.
fn fence_topics(transfer: &Transfer, lease: FenceToken, donor: &Vnode) -> Option<NextStep> {
    let command = |(topic, _): (TopicId, &Topic)| match donor.migration_of(topic) {
        Some(id) if id == transfer.id => None,
        Some(id) => Some(Command::EndMigration(Migration { topic, id, lease })),
        None => Some(Command::BeginMigration(Migration { topic, id: transfer.id, lease })),
    };
    let commands: Vec<Command> = transfer.topics(donor).filter_map(command).take(COMMANDS_MAX).collect();
    (!commands.is_empty()).then(|| propose(transfer.donor, commands))
}

/// Copies the topics that the recipient lacks, then removes the copied ones from the donor.
fn copy_and_remove(transfer: &Transfer, lease: FenceToken, donor: &Vnode, recipient: &Vnode) -> NextStep {
    let mut inserts = Vec::new();
    let mut bytes = 0;
    let mut ranges = 0;
    let mut removals = Vec::new();
    for (topic, row) in transfer.topics(donor) {
        ranges += row.range_count();
        let Some(export) = donor.export(topic) else { return NextStep::Conflict(topic) };
        match recipient.export(topic) {
            None if !row.is_trashed() && recipient.topic_by_name(&row.name).is_some() => {
                return NextStep::Conflict(topic);
            }
            // The donor's version shows that the cluster has finalized it.
            None if recipient.version() < export.version() => {
                return propose(transfer.recipient, vec![Command::Upgrade { to: export.version() }]);
            }
            None => {
                let encoded = export.encode();
                bytes += encoded.len();
                if encoded.len() > PART_BYTES {
                    inserts.extend(insert_in_parts(recipient, &export, &encoded, lease));
                } else {
                    inserts.push(insert(export, lease));
                }
            }
            Some(existing) if !existing.is_same_topic(&export) => return NextStep::Conflict(topic),
            Some(_) => {
                removals.push(Command::ExtractTopic(Migration { topic, id: transfer.id, lease }));
            }
        }
        let commands = inserts.len().max(removals.len());
        if bytes >= COPIED_BYTES_MAX || ranges >= VISITED_RANGES_MAX || commands >= COMMANDS_MAX {
            break;
        }
    }
    if inserts.is_empty() { propose(transfer.donor, removals) } else { propose(transfer.recipient, inserts) }
}

fn insert(export: Export, lease: FenceToken) -> Command {
    Command::InsertTopic { export: Box::new(export), lease }
}

/// Stages the parts that the recipient lacks, and then inserts them. The topic is fenced and its encoding is
/// canonical, so the parts of several steps fit together.
pub(crate) fn insert_in_parts(
    recipient: &Vnode,
    export: &Export,
    encoded: &Bytes,
    lease: FenceToken,
) -> Vec<Command> {
    let (topic, row) = export.topic();
    let mut commands = Vec::new();
    for (index, chunk) in (0..).zip(encoded.chunks(PART_BYTES)) {
        let part = PartId { topic, index };
        if !recipient.has_part(part) {
            commands.push(Command::StageTopic { lease, part, bytes: encoded.slice_ref(chunk) });
        }
    }
    let parts = encoded.len().div_ceil(PART_BYTES) as u32;
    commands.push(Command::InsertStaged { lease, topic, name: row.name.clone(), parts });
    commands
}
