//! The life of a worker: it joins its group, changes its topics, stalls with records in hand, and crashes.
//!
//! Its heartbeats have their own connections. It keeps its last assignment whatever becomes of its membership, so
//! some workers go on as zombies while the operator resets their group. A member of an ordered group also leaves
//! with records in hand, and works on for a moment.

use kafka::ErrorCode;
use kafka::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use types::NodeId;
use types::collections::SortedMap;

use super::super::super::transactions::GROUP;
use super::super::super::{name_of, unexpected};
use super::super::{Client, SECOND, state};
use super::buffering::Consumer;
use super::requests::{Assigned, Slot};
use super::sessions::{Held, Session};
use super::{
    BUFFERED, Checked, FIRST_GROUP_NUMBER, QueueId, WORKERS_PER_GROUP, id_of, is_consumable,
    is_progress_visible, queues,
};
use crate::cluster::world::World;
use crate::invariants::ensure;

/// The special member epochs.
const JOINING: i32 = 0;
const LEAVING: i32 = -1;
const HEARTBEAT_INTERVAL: u64 = SECOND / 2;

#[derive(Debug)]
pub(super) struct Worker {
    pub(super) group: usize,
    pub(super) member: Member,
    pub(super) session: Option<Session>,
    /// It sends only heartbeats until then.
    pub(super) idle_until: u64,
    /// Where its next session is to be.
    pub(super) next_node: Option<NodeId>,
}

/// What one process of a worker knows of its group.
#[derive(Debug, Default)]
pub(super) struct Member {
    /// Empty until its first turn.
    pub(super) id: String,
    /// By topic.
    pub(super) assignment: SortedMap<usize, Assigned>,
    /// What holds its locks in an ordered group.
    pub(super) holder: usize,
    /// The records of an ordered group that its last session has left to its next.
    pub(super) kept: SortedMap<Slot, Option<Held>>,
    /// Takes the place of the worker's session in [`BUFFERED`].
    pub(super) consumer: Consumer,
    /// Set while it is leaving. It then restarts, or joins again with the same id.
    leaves_until: Option<u64>,
    epoch: i32,
    topics: Vec<usize>,
    /// Whether its last heartbeat has succeeded. Otherwise the next one repeats the subscription.
    is_confirmed: bool,
    beat_at: u64,
}

impl Worker {
    pub(super) fn new(group: usize) -> Self {
        Self { group, member: Member::default(), session: None, idle_until: 0, next_node: None }
    }
}

impl World {
    pub(super) fn worker(&mut self, index: usize) -> &mut Worker {
        &mut self.queues_mut().workers[index]
    }

    pub(super) fn run_worker(&mut self, index: usize) -> Checked {
        let Some(node) = self.random_serving_node() else { return Ok(()) };
        let now = self.clock.now;
        if self.is_unlucky(0.01) {
            self.crash_worker(index);
        }
        if queues(self).group_of(index).is_ordered() {
            self.consider_leaving(index);
        }
        if self.worker(index).member.id.is_empty() {
            let id = format!("worker-{index}-{}", self.next_number());
            self.worker(index).member.id = id;
            self.worker(index).member.holder = self.add_holder();
        }
        let group = self.worker(index).group;
        let is_closed = now < queues(self).groups[group].closed_until;
        if now >= self.worker(index).member.beat_at
            && self.requests_in_flight(Client::ShareMember(index)) == 0
        {
            let leaves = is_closed || self.worker(index).member.leaves_until.is_some();
            self.send_share_heartbeat(index, node, leaves)?;
        }
        let is_idle = now < self.worker(index).idle_until || is_closed && index.is_multiple_of(2);
        if is_idle || group == BUFFERED || self.requests_in_flight(Client::Worker(index)) > 0 {
            return Ok(());
        }
        if self.is_unlucky(0.02) {
            let micros = self.pick(&[SECOND / 2, SECOND + SECOND / 2, 3 * SECOND]);
            self.worker(index).idle_until = now + micros;
            return Ok(());
        }
        self.continue_share_session(index, node)
    }

    fn consider_leaving(&mut self, index: usize) {
        let now = self.clock.now;
        let leaves_until = self.worker(index).member.leaves_until;
        if leaves_until.is_none() && self.is_unlucky(0.004) {
            let micros = self.pick(&[SECOND / 4, SECOND, 3 * SECOND]);
            self.worker(index).member.leaves_until = Some(now + micros);
            self.worker(index).member.beat_at = now;
        } else if leaves_until.is_some_and(|until| until <= now) {
            self.worker(index).member.leaves_until = None;
            if self.is_unlucky(0.8) {
                self.crash_worker(index);
            }
        }
    }

    fn crash_worker(&mut self, index: usize) {
        self.clock.log(|| format!("worker {index} crashes"));
        self.drop_share_session(index);
        self.close_sockets_of(Client::ShareMember(index));
        self.worker(index).member = Member::default();
    }

    /// Every third worker takes all topics. So do the others once the faults have ended.
    fn choose_subscription(&mut self, index: usize) -> Vec<usize> {
        let all = state(self).model.topics_where(is_consumable);
        if self.healing || index.is_multiple_of(WORKERS_PER_GROUP) || all.is_empty() {
            return all;
        }
        let current = self.worker(index).member.topics.clone();
        let stays = current.first().is_some_and(|topic| all.contains(topic)) && !self.chance(0.05);
        if stays { current } else { vec![self.pick(&all)] }
    }

    fn send_share_heartbeat(&mut self, index: usize, node: NodeId, leaves: bool) -> Checked {
        let topics = self.choose_subscription(index);
        let now = self.clock.now;
        let Worker { group, member, .. } = self.worker(index);
        let group = *group;
        if member.epoch == JOINING && (leaves || topics.is_empty()) {
            return Ok(());
        }
        let subscribes = !leaves && (!member.is_confirmed || topics != member.topics);
        let names = subscribes.then(|| topics.iter().copied().map(name_of).collect());
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(id_of(group))
            .with_member_id(kafka::string(member.id.clone()))
            .with_member_epoch(if leaves { LEAVING } else { member.epoch })
            .with_subscribed_topic_names(names);
        member.topics = topics;
        member.is_confirmed = false;
        member.beat_at = now + HEARTBEAT_INTERVAL;
        if leaves {
            let holder = member.holder;
            self.doubt_holder(holder);
        }
        let client = Client::ShareMember(index);
        self.with_coordinator((client, node), GROUP, FIRST_GROUP_NUMBER + group, move |world, coordinator| {
            world.ask((client, coordinator), 1, request, move |world, response| {
                world.on_share_heartbeat(index, &response)
            })
        })
    }

    fn on_share_heartbeat(&mut self, index: usize, response: &ShareGroupHeartbeatResponse) -> Checked {
        let member = &mut self.worker(index).member;
        match ErrorCode::try_from_code(response.error_code) {
            None if response.member_epoch != LEAVING => {
                member.epoch = response.member_epoch;
                member.is_confirmed = true;
            }
            None | Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch) => member.epoch = JOINING,
            Some(error) if error.is_retriable() => {}
            Some(_) => return unexpected(response),
        }
        let Some(assignment) = &response.assignment else { return Ok(()) };
        let group = self.worker(index).group;
        let mut views = SortedMap::new();
        for assigned in &assignment.topic_partitions {
            let mut topics = state(self).model.topics.iter();
            let id = assigned.topic_id.as_u128();
            let found =
                topics.position(|topic| topic.stored.as_ref().is_some_and(|stored| stored.id.0 == id));
            // It has been purged otherwise.
            let Some(topic) = found else { continue };
            let queue = QueueId { group, topic };
            let has_had_row = self.queues_mut().queue(queue).has_had_row();
            ensure(has_had_row || !is_progress_visible(self, topic), "QUEUE-LOST", || {
                format!("{queue:?} is assigned before it has a start, and could skip the next records")
            })?;
            views.insert(topic, Assigned { id: assigned.topic_id, partitions: assigned.partitions.clone() });
        }
        self.worker(index).member.assignment = views;
        Ok(())
    }
}
