//! Share groups on the operator's topics. They run in the [`world`] `queues`, and in odd seeds of `operator`.
//!
//! [`workers`] join the groups, and fetch and acknowledge in [`sessions`]. The operator has further [`commands`]. The
//! run records what the workers saw, each group's stored [`progress`], and the [`dead_letters`] on the disks. At the
//! end, [`heal`] drains the queues and applies [`crate::invariants::queues`] to every record.
//!
//! | Group | Starts at | Reads | Dead records |
//! |---|---|---|---|
//! | [`STRICT`] | the earliest offset | committed records | always need a dead letter |
//! | [`LOOSE`] | the latest offset | all records | need one at times |
//! | [`LATE`] | the earliest offset, once the faults have ended | committed records | do not occur |
//! | [`ORDERED`] | the earliest offset | either | need a dead letter in most seeds |
//! | [`BUFFERED`] | the earliest offset | either | need a dead letter in some seeds |
//!
//! [`ORDERED`] keeps its [`keys`] in order, and so does [`LATE`] in some seeds. Below machine version 6, neither does.
//! Only the world `queues` has [`BUFFERED`], which is ordered too. Its workers are [`buffering`].
//! That world also has [`delays`], [`redeliveries`] and planned [`stops`].

mod buffering;
mod commands;
mod dead_letters;
mod delays;
mod doubts;
mod heal;
mod keys;
mod progress;
mod redeliveries;
mod requests;
mod sessions;
mod stops;
mod workers;
pub mod world;

use std::rc::Rc;

use kafka::messages::GroupId;
use metadata::machine::Version;
use metadata::vnode::{Life, Topic, Vnode};
use types::GroupName;
use types::collections::{SortedMap, SortedSet};
use types::settings::{
    DEAD_LETTER_COPY, DEAD_LETTER_TOPIC, KEY_ORDER, RETRY_BACKOFF_MS, SHARE_DELIVERY_LIMIT,
    SHARE_HEARTBEAT_MS, SHARE_ISOLATION, SHARE_LOCK_MS, SHARE_LOCKS, SHARE_OFFSET_RESET, SHARE_RENEWAL,
    SHARE_SESSION_MS,
};
use wire::Request;
use wire::request::ConfigScope;

use self::dead_letters::DeadLetters;
use self::progress::Snapshot;
use self::requests::Slot;
use self::stops::Stop;
use self::workers::Worker;
use super::super::transactions::group_id;
use super::commands::Role;
use super::settings::{Asked, Changes, encode};
use super::{Checked, SECOND, state};
use crate::cluster::world::World;
use crate::invariants::queues::{Letters, Rules, Story};

const STRICT: usize = 0;
const LOOSE: usize = 1;
const LATE: usize = 2;
const ORDERED: usize = 3;
const BUFFERED: usize = 4;
/// The groups of every run with queues.
const GROUPS: [usize; 4] = [STRICT, LOOSE, LATE, ORDERED];
/// The groups that the operator changes.
const EARLY_GROUPS: [usize; 3] = [STRICT, LOOSE, ORDERED];
/// Above the numbers of the ordinary groups.
const FIRST_GROUP_NUMBER: usize = 100;
/// [`ORDERED`] has twice as many.
const WORKERS_PER_GROUP: usize = 3;
const SESSION_MS: &str = "3000";
const HEARTBEAT_MS: &str = "1000";
/// The default of an ordered group.
const ORDERED_BACKOFF: u64 = SECOND;
const READ_COMMITTED: &str = "read_committed";

/// It has no groups in a run without queues.
#[derive(Default)]
pub(super) struct Queues {
    groups: Vec<Group>,
    workers: Vec<Worker>,
    by_id: SortedMap<QueueId, Queue>,
    /// By holder: see [`doubts`].
    doubts: Vec<u64>,
    /// By topic, the one stem of [`keys`] that has the empty key.
    empty_key_stems: SortedMap<usize, String>,
    dead_letters: DeadLetters,
    /// Workers pause when the faults end, and go on only while this is set.
    draining_since: Option<u64>,
    /// How many workers [`BUFFERED`] is to have.
    buffering_count: usize,
    has_delays: bool,
    has_redeliveries: bool,
    /// The last one that was planned.
    stop: Option<Stop>,
    /// The first lock that a member has held unseen, without a fault to excuse it.
    hidden_lock: Option<String>,
}

struct Group {
    name: GroupName,
    asked: Asked,
    /// Its members stay away until then, so that the operator can change its offsets.
    closed_until: u64,
    may_be_reset: bool,
}

/// One group on one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueId {
    group: usize,
    topic: usize,
}

#[derive(Default)]
struct Queue {
    snapshots: Vec<Snapshot>,
    /// When it was reset or deleted.
    resets: Vec<u64>,
    /// By record.
    stories: SortedMap<usize, Story>,
    letters: Letters,
    /// The start offsets that the operator has asked for, in any partition.
    chosen_starts: SortedSet<u64>,
    /// By partition, the offset after the highest that was delivered.
    delivered_ends: SortedMap<i32, i64>,
    /// By record, where it was first delivered.
    slots: SortedMap<usize, Slot>,
}

impl Queue {
    /// The records that the operator has asked to have delivered again.
    fn redelivered(&self) -> impl Iterator<Item = usize> {
        self.stories.iter().filter(|(_, story)| !story.redeliveries.is_empty()).map(|(record, _)| *record)
    }
}

impl Group {
    fn new(index: usize) -> Self {
        let name = GroupName::new(id_of(index).as_bytes()).expect("the name is valid");
        Self { name, asked: Asked::default(), closed_until: 0, may_be_reset: false }
    }

    fn is_ordered(&self) -> bool {
        !self.asked.was_unset(KEY_ORDER)
    }

    fn reads_committed(&self) -> bool {
        self.asked.values(SHARE_ISOLATION).all(|level| level == READ_COMMITTED)
    }

    fn lowest(&self, setting: &'static str) -> u64 {
        self.asked.numbers(setting).min().expect("the group starts with this setting")
    }

    fn highest(&self, setting: &'static str) -> u64 {
        self.asked.numbers(setting).max().expect("the group starts with this setting")
    }
}

impl Queues {
    fn rules(&self, index: usize) -> Rules {
        let group = &self.groups[index];
        let has_default_backoff = group.is_ordered() && group.asked.values(RETRY_BACKOFF_MS).next().is_none();
        Rules {
            backoff_min: if has_default_backoff { ORDERED_BACKOFF } else { 0 },
            keeps_exhausted: group.is_ordered() && group.asked.was_unset(DEAD_LETTER_TOPIC),
            lock_min: 1000 * group.lowest(SHARE_LOCK_MS),
            limit_min: group.lowest(SHARE_DELIVERY_LIMIT) as u16,
            limit_max: group.highest(SHARE_DELIVERY_LIMIT) as u16,
            may_discard: index == LOOSE || group.asked.was_unset(DEAD_LETTER_TOPIC),
            starts_at_end: index == LOOSE,
            sees_every_delivery: index == LATE,
            is_ordered: group.is_ordered(),
        }
    }

    fn group_of(&self, worker: usize) -> &Group {
        &self.groups[self.workers[worker].group]
    }

    fn queue(&mut self, id: QueueId) -> &mut Queue {
        self.by_id.entry(id).or_default()
    }
}

fn id_of(group: usize) -> GroupId {
    group_id(FIRST_GROUP_NUMBER + group)
}

fn is_consumable(topic: &Topic) -> bool {
    matches!(topic.life, Life::Open | Life::Sealed)
}

/// The trash hides a topic's progress, including the last changes if they are applied in the same step as its entry.
fn is_progress_visible(world: &World, topic: usize) -> bool {
    state(world).model.row(topic).is_some_and(|row| !row.is_trashed())
}

fn queues(world: &World) -> &Queues {
    &state(world).queues
}

impl World {
    fn queues_mut(&mut self) -> &mut Queues {
        &mut self.careless().queues
    }

    /// Gives the run its share groups, and the operator each of their commands with this probability.
    pub(super) fn add_queues(&mut self, probability: f64) {
        let count = (GROUPS.len() + 1) * WORKERS_PER_GROUP;
        let workers = (0..count).map(|index| Worker::new(ORDERED.min(index / WORKERS_PER_GROUP)));
        self.queues_mut().workers = workers.collect();
        self.queues_mut().groups = GROUPS.map(Group::new).into();
        for role in commands::roles() {
            if self.chance(probability) {
                self.add_command(role);
            }
        }
    }

    fn add_command(&mut self, role: Role) {
        if let Role::Operator { weight, command } = role {
            self.careless().commands.extend(std::iter::repeat_n(command, weight));
        }
    }

    /// The checks assume that every node has the first configs before any worker starts.
    pub(super) fn set_up_queues(&mut self) -> Checked {
        if queues(self).groups.is_empty() {
            return Ok(());
        }
        let minima = Changes::from([
            ("group.share.min.session.timeout.ms", Some(SESSION_MS)),
            ("group.share.min.heartbeat.interval.ms", Some(HEARTBEAT_MS)),
        ]);
        let settings = encode(&minima);
        self.carry_out(Request::Configure { scope: ConfigScope::Cluster, settings, dry_run: false })?;
        // A node that lacks the minima would refuse the groups' values.
        self.wait(Self::convergence_blocker)?;
        let is_current = self.newest_cluster().is_some_and(|it| it.version() >= Version::RELEASE_0_7);
        let Queues { groups, workers, buffering_count, has_delays, .. } = self.queues_mut();
        *has_delays &= is_current;
        if is_current && *buffering_count > 0 {
            groups.push(Group::new(BUFFERED));
            workers.extend((0..*buffering_count).map(|_| Worker::new(BUFFERED)));
        }
        for group in 0..queues(self).groups.len() {
            let changes = self.first_share_config(group);
            self.queues_mut().groups[group].asked.add(&changes);
            let scope = ConfigScope::Group(Some(id_of(group).0.into_bytes()));
            self.carry_out(Request::Configure { scope, settings: encode(&changes), dry_run: false })?;
        }
        // A small table of topics may have no room for it later.
        if state(self).has_small_tables || self.chance(0.6) {
            let request = self.dead_letter_topic_creation();
            self.call_until_done(&request.into())?;
        }
        self.wait(Self::convergence_blocker)
    }

    fn first_share_config(&mut self, group: usize) -> Changes {
        let reads_all = group == LOOSE || group >= ORDERED && self.chance(0.4);
        let isolation = if reads_all { "read_uncommitted" } else { READ_COMMITTED };
        let mut changes = Changes::from([
            (SHARE_OFFSET_RESET, Some(if group == LOOSE { "latest" } else { "earliest" })),
            (SHARE_ISOLATION, Some(isolation)),
            (SHARE_SESSION_MS, Some(SESSION_MS)),
            (SHARE_HEARTBEAT_MS, Some(HEARTBEAT_MS)),
        ]);
        let has_order = self.newest_cluster().is_some_and(|it| it.version() >= Version::RELEASE_0_6);
        if has_order && (group >= ORDERED || group == LATE && self.chance(0.3)) {
            changes.insert(KEY_ORDER, Some("true"));
        }
        if group == LATE {
            changes.insert(SHARE_LOCK_MS, Some("60000"));
            changes.insert(SHARE_DELIVERY_LIMIT, Some("5"));
            changes.insert(SHARE_LOCKS, Some("100"));
            return changes;
        }
        for (name, values) in commands::CONFIGS {
            changes.insert(name, Some(self.pick(values)));
        }
        if group == BUFFERED {
            changes.insert(SHARE_LOCK_MS, Some(self.pick(&["2000", "4000"])));
            changes.retain(|name, _| ![SHARE_RENEWAL, RETRY_BACKOFF_MS, DEAD_LETTER_COPY].contains(name));
        }
        self.choose_delay(&mut changes);
        if group == STRICT || self.chance(if group == ORDERED { 0.8 } else { 0.3 }) {
            changes.insert(DEAD_LETTER_TOPIC, Some(dead_letters::TOPIC));
        }
        changes
    }

    pub(super) fn queues_tick(&mut self) -> Checked {
        self.note_doubts();
        for index in 0..queues(self).workers.len() {
            let Queues { workers, draining_since, .. } = queues(self);
            let group = workers[index].group;
            let is_active = if self.healing { draining_since.is_some() } else { group != LATE };
            if is_active && self.chance(0.1) {
                self.run_worker(index)?;
            }
            if is_active && group == BUFFERED && self.chance(0.5) {
                self.run_buffering_worker(index)?;
            }
        }
        Ok(())
    }

    /// Takes the newest state of a vnode, once the model has it.
    pub(super) fn observe_queues(&mut self, vnode: &Rc<Vnode>) -> Checked {
        if queues(self).groups.is_empty() {
            return Ok(());
        }
        for topic in 0..state(self).model.topics.len() {
            let stored = state(self).model.topics[topic].stored.clone();
            let Some(stored) = stored.filter(|stored| Rc::ptr_eq(&stored.vnode, vnode)) else { continue };
            for group in 0..queues(self).groups.len() {
                self.observe_progress(QueueId { group, topic }, &stored)?;
            }
        }
        self.collect_dead_letters(vnode)
    }
}
