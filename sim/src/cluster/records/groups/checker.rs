//! Checks a consumer group's deliveries against its commits.
//!
//! A group behaves like one reader that may receive uncommitted records again. It must receive each key's
//! records in the common order, without gaps (INV-10, INV-42). The checker knows nothing of ranges; it only
//! requires that committed records are not redelivered.
//!
//! - A standalone consumer never receives a committed record again from a node that must know of the commit.
//! - A member's commit does not apply to spans that have been reassigned. A record committed in one
//!   generation may therefore recur in a later one, or in the same one if a later generation exists.
//! - A commit with an unknown outcome may apply late, so redelivery checks are suspended until that is
//!   impossible.

use types::NodeId;
use types::collections::SortedMap;
use types::cursor::{Cursor, SpanPosition};
use types::record::Record;

use super::super::model::{Model, Progress, RecordId, record_label};
use crate::invariants::{Violation, delivery, ensure};

/// How long a commit with an unknown outcome may remain in flight, in microseconds. This exceeds every RPC
/// timeout and network delay.
const UNKNOWN_COMMIT_WINDOW: u64 = 30_000_000;
/// Time for a commit to reach every node of a healthy cluster, in microseconds.
const PROPAGATION_DELAY: u64 = 10_000_000;
/// Shift and mask of the vnode id in a generation number, which the coordinator derives from its vnode and
/// term.
const VNODE_BITS: (u32, u64) = (24, 0xff);

/// Extracts the low bits of the vnode id from a generation number.
fn vnode_of(generation: u64) -> u64 {
    (generation >> VNODE_BITS.0) & VNODE_BITS.1
}

/// The process that sent a reply, and the time of the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Responder {
    pub(super) node: NodeId,
    pub(super) boot_id: u64,
    pub(super) started_at: u64,
    pub(super) now: u64,
    /// Faults have stopped and the cluster has converged.
    pub(super) is_healed: bool,
}

/// An acknowledged commit that covers a record.
#[derive(Clone, Copy, Debug)]
struct AckedCommit {
    generation: u64,
    acked_at: u64,
    node: NodeId,
    boot_id: u64,
}

impl AckedCommit {
    /// Whether the responding process must know of this commit.
    fn is_visible_to(&self, responder: Responder) -> bool {
        let is_same = self.node == responder.node && self.boot_id == responder.boot_id;
        is_same
            || responder.started_at > self.acked_at
            || (responder.is_healed && responder.now > self.acked_at + PROPAGATION_DELAY)
    }
}

/// A delivered page that can be committed.
#[derive(Clone, Debug)]
pub(super) struct Page {
    pub(super) cursor: bytes::Bytes,
    pub(super) generation: u64,
    pub(super) record_ids: Vec<RecordId>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub(super) topic: usize,
    pub(super) name: String,
    /// All records delivered to any consumer of the group.
    pub(super) progress: Progress,
    commits: SortedMap<RecordId, AckedCommit>,
    /// The group's positions according to its acknowledged commits.
    committed_positions: Vec<SpanPosition>,
    uncertain_until: u64,
    /// Each member's key spans, by generation.
    assignments: SortedMap<u64, SortedMap<String, Vec<(u64, u64)>>>,
    /// The highest generation seen from each vnode.
    latest: SortedMap<u64, u64>,
    /// Records redelivered in the generation that committed them, which is legal only if a later generation
    /// exists.
    suspect_redeliveries: Vec<(RecordId, u64, String)>,
    /// Number of redelivered records.
    pub(super) redelivered: u64,
}

impl Group {
    pub(super) fn new(topic: usize, name: String) -> Self {
        Self { topic, name, ..Self::default() }
    }

    pub(super) fn observe_generation(&mut self, generation: u64) {
        let latest = self.latest.entry(vnode_of(generation)).or_default();
        *latest = generation.max(*latest);
    }

    /// Checks a page delivered to a consumer of the group and returns its record ids.
    pub(super) fn check_page(
        &mut self,
        model: &mut Model,
        caller: &str,
        cursor: &Cursor,
        records: &[Record],
        responder: Responder,
    ) -> Result<Vec<RecordId>, Violation> {
        let generation = cursor.member.as_ref().map_or(0, |member| member.generation.0);
        if let Some(member) = &cursor.member {
            let name = String::from_utf8_lossy(member.member.as_bytes()).into_owned();
            self.observe_generation(generation);
            self.check_assignment(generation, name, &cursor.positions)?;
        }
        let mut record_ids = Vec::with_capacity(records.len());
        let mut last_index: SortedMap<&[u8], usize> = SortedMap::new();
        for record in records {
            let (id, redelivered) = model.read_for_group(self.topic, &mut self.progress, record)?;
            if redelivered {
                self.check_redelivery(caller, id, generation, responder)?;
            }
            if let (Some(key), Some(index)) = (&record.key, model.order_index(id)) {
                let before = last_index.insert(key, index);
                ensure(before.is_none_or(|before| before < index), "INV-10", || {
                    format!("{} was read after a record that was sent later", record_label(id))
                })?;
            }
            record_ids.push(id);
        }
        Ok(record_ids)
    }

    /// Checks that each key span has one owner within a generation (P-20).
    fn check_assignment(
        &mut self,
        generation: u64,
        member: String,
        positions: &[SpanPosition],
    ) -> Result<(), Violation> {
        let mut spans: Vec<(u64, u64)> = Vec::new();
        for span in positions.iter().map(|position| (position.span.start(), position.span.end())) {
            match spans.last_mut().filter(|last| last.1 == span.0) {
                Some(last) => last.1 = span.1,
                None => spans.push(span),
            }
        }
        let owners = self.assignments.entry(generation).or_default();
        for (other, other_spans) in owners.iter() {
            let is_same = *other == member;
            let overlaps = other_spans.iter().any(|a| spans.iter().any(|b| a.0 < b.1 && b.0 < a.1));
            ensure(if is_same { *other_spans == spans } else { !overlaps }, "MEMBERS", || {
                format!(
                    "in generation {generation} of {}, {member} reads {spans:?} and {other} reads \
                     {other_spans:?}",
                    self.name
                )
            })?;
        }
        owners.insert(member, spans);
        Ok(())
    }

    fn check_redelivery(
        &mut self,
        caller: &str,
        id: RecordId,
        generation: u64,
        responder: Responder,
    ) -> Result<(), Violation> {
        self.redelivered += 1;
        let Some(commit) = self.commits.get(&id).filter(|commit| commit.is_visible_to(responder)) else {
            return Ok(());
        };
        if generation == 0 {
            return Err(delivery::delivered_twice(caller, record_label(id)));
        }
        if vnode_of(generation) == vnode_of(commit.generation) && generation <= commit.generation {
            self.suspect_redeliveries.push((id, commit.generation, caller.to_owned()));
        }
        Ok(())
    }

    /// Marks a page's records as committed. The last commit wins, so committing a page from a node that
    /// missed an earlier commit moves the group backwards.
    pub(super) fn on_commit_acked(&mut self, page: &Page, responder: Responder) {
        let positions = Cursor::decode(&page.cursor).map_or_else(|_| Vec::new(), |cursor| cursor.positions);
        let overlap = |a: &SpanPosition, b: &SpanPosition| {
            a.span.start() < b.span.end() && b.span.start() < a.span.end()
        };
        // Child ranges have higher numbers than their parents.
        let rewinds = |new: &SpanPosition, old: &SpanPosition| {
            overlap(new, old) && (new.range, new.next) < (old.range, old.next)
        };
        if positions.iter().any(|new| self.committed_positions.iter().any(|old| rewinds(new, old))) {
            self.commits.clear();
            self.suspect_redeliveries.clear();
        }
        self.committed_positions.retain(|old| !positions.iter().any(|new| overlap(new, old)));
        self.committed_positions.extend(positions);
        if responder.now < self.uncertain_until {
            return;
        }
        let commit = AckedCommit {
            generation: page.generation,
            acked_at: responder.now,
            node: responder.node,
            boot_id: responder.boot_id,
        };
        for id in &page.record_ids {
            self.commits.insert(*id, commit);
        }
    }

    /// Suspends redelivery checks after a commit with an unknown outcome.
    pub(super) fn on_unknown_commit(&mut self, now: u64) {
        self.commits.clear();
        self.suspect_redeliveries.clear();
        self.uncertain_until = now + UNKNOWN_COMMIT_WINDOW;
    }

    /// Resolves the suspect redeliveries at the end of the run, when all generations are known.
    pub(super) fn check_suspect_redeliveries(&self) -> Result<(), Violation> {
        for (id, generation, caller) in &self.suspect_redeliveries {
            let was_superseded =
                self.latest.get(&vnode_of(*generation)).is_some_and(|latest| latest > generation);
            let changed_vnode = self.latest.len() > 1;
            if !was_superseded && !changed_vnode {
                return Err(delivery::redelivered(caller, record_label(*id)));
            }
        }
        Ok(())
    }
}
