//! A loaded group: its machine, how far that is stored, and the replies that wait.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use metadata::vnode::{Command, StoreGroup, StoredGroup};
use types::codec::Codec;
use types::collections::SortedSet;
use types::{GroupName, Instant, TopicName, WallTime};

use super::leadership::Coordinated;
use super::machine::{Machine, SHARE_KIND};
use super::splits::Splits;
use super::starts::Starts;
use crate::api::event::RequestId;
use crate::api::kafka::groups::{Description, GroupError, GroupReply};
use crate::context::Context;
use crate::runtime::Runtime;
use crate::runtime::tags::kafka_groups::KafkaGroupsProposal;

/// Estimated memory of a group without members, with its name and its row.
pub(super) const OVERHEAD_BYTES: usize = 1024;
/// The topics that a group remembers, and the estimated memory of one apart from its name.
const USED_TOPICS_MAX: usize = 128;
const USED_TOPIC_BYTES: usize = 48;
/// The bit of [`Header::kind`] that stores [`Group::is_deleting`].
const DELETING: u8 = 0x80;

#[derive(Debug)]
pub(crate) struct Group {
    pub(super) machine: Machine,
    pub(super) splits: Splits,
    pub(super) starts: Starts,
    /// When this node last stored a change of the members or their assignments.
    pub(super) changed_at: Option<Instant>,
    /// Its coordinator topic.
    pub(super) topic: TopicName,
    /// The user whose share of memory the group uses, and how much of it.
    pub(super) payer: Arc<str>,
    pub(super) charged: usize,
    pub(super) used: UsedTopics,
    /// Whether a deletion has begun, which keeps out joins and commits.
    pub(super) is_deleting: bool,
    /// Whether it has a row, or is about to.
    exists: bool,
    empty_since: Option<WallTime>,
    /// The number of changes that were made, proposed and stored. One proposal is in flight at a time.
    changed: u64,
    proposed: u64,
    stored: u64,
    /// The numbers of the offset commits in flight.
    commits: SortedSet<u64>,
    next_commit: u64,
    held: VecDeque<Held>,
}

/// The first topics that a group has subscribed to or sent a commit to.
#[derive(Clone, Debug, Default, Codec)]
pub(super) struct UsedTopics {
    pub(super) names: SortedSet<TopicName>,
    bytes: u32,
    /// Whether another one has not fitted.
    is_incomplete: bool,
}

impl UsedTopics {
    /// Adds those that fit in `room` bytes. Returns whether anything has changed.
    pub(super) fn add<'a>(&mut self, topics: impl IntoIterator<Item = &'a TopicName>, room: usize) -> bool {
        let before = self.bytes();
        let was_incomplete = self.is_incomplete;
        for topic in topics {
            if self.names.contains(topic) {
                continue;
            }
            let after = self.bytes() + USED_TOPIC_BYTES + topic.as_str().len();
            if self.names.len() >= USED_TOPICS_MAX || after - before > room {
                self.is_incomplete = true;
                break;
            }
            self.names.insert(topic.clone());
            self.bytes = after as u32;
        }
        self.bytes() > before || self.is_incomplete != was_incomplete
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes as usize
    }
}

/// A reply that waits for the changes and commits that preceded it.
#[derive(Debug)]
struct Held {
    id: RequestId,
    reply: GroupReply,
    changed: u64,
    next_commit: u64,
}

/// The contents of [`StoredGroup::header`].
#[derive(Codec)]
struct Header {
    payer: Arc<str>,
    empty_since: Option<WallTime>,
    used: UsedTopics,
    kind: u8,
    machine: Bytes,
    splits: Splits,
    starts: Starts,
}

pub(crate) fn splits_of(row: &StoredGroup) -> Splits {
    Header::from_bytes(row.header.clone()).map(|header| header.splits).unwrap_or_default()
}

pub(crate) fn is_share_group(row: &StoredGroup) -> bool {
    Header::from_bytes(row.header.clone()).is_ok_and(|header| header.kind & !DELETING == SHARE_KIND)
}

impl Group {
    pub(super) fn new(name: &GroupName, payer: Arc<str>) -> Self {
        Self {
            machine: Machine::default(),
            splits: Splits::default(),
            starts: Starts::default(),
            changed_at: None,
            topic: name.coordinator_topic(),
            payer,
            charged: 0,
            used: UsedTopics::default(),
            is_deleting: false,
            exists: false,
            empty_since: None,
            changed: 0,
            proposed: 0,
            stored: 0,
            commits: SortedSet::new(),
            next_commit: 0,
            held: VecDeque::new(),
        }
    }

    /// Every session timer restarts. A row that does not decode gives an empty group, which its members rejoin.
    pub(super) fn load(rt: &Runtime, name: &GroupName, row: &StoredGroup) -> Self {
        let mut group = Self { exists: true, ..Self::new(name, Arc::default()) };
        if let Ok(Header { payer, empty_since, used, kind, machine, splits, starts }) =
            Header::from_bytes(row.header.clone())
        {
            let row = StoredGroup { header: machine, members: row.members.clone() };
            group.machine = Machine::from_row(kind & !DELETING, row, rt.now).unwrap_or_default();
            group.is_deleting = kind & DELETING != 0;
            (group.payer, group.empty_since, group.used) = (payer, empty_since, used);
            group.splits = splits;
            group.starts = starts;
        }
        if group.is_empty() != group.empty_since.is_some() {
            group.mark_changed(rt.wall);
        }
        group
    }

    pub(super) fn exists(&self) -> bool {
        self.exists
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.machine.roster().len() == 0
    }

    /// Whether it is a share group whose offsets or key order are being changed.
    pub(super) fn is_held(&self) -> bool {
        matches!(&self.machine, Machine::Share(group) if group.is_held())
    }

    /// Whether its row only stores a hold. It belongs to no user, admits nobody, and is deleted when the hold ends.
    pub(super) fn is_placeholder(&self) -> bool {
        self.payer.is_empty() && matches!(self.machine, Machine::Share(_))
    }

    /// Fails if the group has members, or is held.
    pub(super) fn check_deletable(&self) -> Result<(), GroupError> {
        if !self.is_empty() {
            Err(GroupError::NonEmpty)
        } else if self.is_held() {
            Err(GroupError::Unavailable)
        } else {
            Ok(())
        }
    }

    /// When the last member left, or the group was created without one.
    pub(crate) fn empty_since(&self) -> Option<WallTime> {
        self.empty_since
    }

    pub(crate) fn is_subscribed(&self, topic: &TopicName) -> bool {
        self.machine.roster().has_topic(topic)
    }

    pub(super) fn may_be_subscribed(&self, topic: &TopicName) -> bool {
        self.is_subscribed(topic)
            || matches!(&self.machine, Machine::Classic(group) if group.has_unreadable_subscription())
    }

    pub(crate) fn protocol_type(&self) -> Arc<str> {
        self.machine.protocol_type()
    }

    pub(crate) fn describe(&self) -> Description {
        Description {
            used_topics: self.used.names.clone(),
            has_used_others: self.used.is_incomplete,
            is_deleting: self.is_deleting,
            ..self.machine.describe()
        }
    }

    pub(super) fn mark_changed(&mut self, now: WallTime) {
        self.exists = true;
        self.changed += 1;
        self.empty_since = self.is_empty().then(|| self.empty_since.unwrap_or(now));
    }

    pub(super) fn mark_deleted(&mut self) {
        (self.exists, self.empty_since, self.machine) = (false, None, Machine::default());
        self.used = UsedTopics::default();
        self.splits = Splits::default();
        self.starts = Starts::default();
        self.is_deleting = false;
        self.changed += 1;
    }

    /// Proposes the difference between the machine and its rows, unless a proposal is in flight.
    pub(super) fn store(&mut self, ctx: &mut Context, name: &GroupName, topic: &Coordinated) {
        if self.proposed > self.stored || self.proposed == self.changed {
            return;
        }
        self.proposed = self.changed;
        let (kind, StoredGroup { header: machine, members }) = self.machine.to_row();
        let header = Header {
            payer: self.payer.clone(),
            empty_since: self.empty_since,
            used: self.used.clone(),
            kind: if self.is_deleting { kind | DELETING } else { kind },
            machine,
            splits: self.splits.clone(),
            starts: self.starts.clone(),
        };
        let none = StoredGroup::default();
        let before =
            &topic.rows(&ctx.meta, &self.topic).and_then(|rows| rows.group(name)).unwrap_or(&none).members;
        let removed = before.keys().filter(|id| !members.contains_key(*id)).map(|id| (id.clone(), None));
        let changed = members.iter().filter(|(id, row)| before.get(*id) != Some(*row));
        let epoch = topic.epoch.expect("only an open topic has groups");
        let command = Command::StoreGroup(StoreGroup {
            topic: topic.id,
            epoch,
            group: name.clone(),
            header: self.exists.then(|| header.to_bytes()),
            members: removed.chain(changed.map(|(id, row)| (id.clone(), Some(row.clone())))).collect(),
        });
        ctx.propose_as_leader(&command, KafkaGroupsProposal::Store { group: name.clone(), epoch });
    }

    pub(super) fn on_stored(&mut self) {
        self.stored = self.proposed;
    }

    pub(super) fn begin_commit(&mut self) -> u64 {
        self.commits.insert(self.next_commit);
        self.next_commit += 1;
        self.next_commit - 1
    }

    pub(super) fn end_commit(&mut self, number: u64) {
        self.commits.remove(&number);
    }

    pub(super) fn hold(&mut self, id: RequestId, reply: GroupReply) {
        self.held.push_back(Held { id, reply, changed: self.changed, next_commit: self.next_commit });
    }

    /// Sends the replies that are due. Returns whether that included the last one.
    pub(super) fn release(&mut self, ctx: &mut Context) -> bool {
        let oldest_commit = *self.commits.first().unwrap_or(&self.next_commit);
        let due =
            self.held.partition_point(|it| it.changed <= self.stored && it.next_commit <= oldest_commit);
        self.held.drain(..due).for_each(|held| ctx.reply(held.id, held.reply));
        due > 0 && self.held.is_empty()
    }

    /// The requests that have no reply yet.
    pub(super) fn waiting(&self) -> impl Iterator<Item = RequestId> {
        self.held.iter().map(|held| held.id).chain(self.machine.parked())
    }

    pub(super) fn is_unused(&self) -> bool {
        let is_busy = self.is_deleting || self.stored < self.changed || !self.commits.is_empty();
        !self.exists && !is_busy && self.machine.is_vacant()
    }
}
