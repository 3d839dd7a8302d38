//! Finds where a Kafka member begins to read the partitions in which OffsetFetch gives it no offset.
//!
//! The broker does not know a member's `auto.offset.reset`, and neither ListOffsets nor Fetch names a group. So before
//! the coordinator sends that answer, it has all nodes watch what the member's user and client id do next in those
//! partitions. It keeps the result in `kafka_groups::starts`.
//!
//! Every failure leaves the start unknown, and another consumer of that name can only lower the member's own.
//!
//! A member may be slow to begin, so a start counts only once there are more resets than other groups that are being
//! watched under that name. A further consumer, such as one without a group, can still pass for a silent member: the
//! nodes see the same requests, because clients fetch on other connections than the one to their coordinator.

use std::time::Duration;

use types::collections::{SortedMap, SortedSet};
use types::quota::Client;
use types::{Codec, GroupName, NodeId};

use super::job::{Job, NODE_TIMEOUT};
use super::ungrouped_readers::kafka_nodes;
use super::{Admin, Outcome, ready};
use crate::api::event::RequestId;
use crate::api::kafka::offsets::{Fetched, Reply};
use crate::budget::{Charge, Pool};
use crate::jobs::calls::Call;
use crate::runtime::InternalEvent;
use crate::runtime::start_watches::{Lookup, Observed, Partition, Start};

/// The pauses before each look at a watch. The first soon stores the starts, and the second lowers those that another
/// consumer has set.
const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_millis(2500)];
/// Follows those if a partition still has no start, as when its leader was unavailable.
const LAST_PAUSE: Duration = Duration::from_secs(10);
/// Outlasts all looks.
const WATCH_PERIOD: Duration = Duration::from_secs(20);
/// Of one coordinator.
const WATCHES_MAX: usize = 2048;

#[derive(Clone, Debug, Codec)]
pub(crate) struct WatchStarts {
    ticket: u64,
    client: Client,
    group: GroupName,
    partitions: Vec<Partition>,
}

impl Call for WatchStarts {
    const KIND: u8 = 198;
    type Host = Admin;
    type Reply = bool;

    async fn serve(self, job: &Job) -> bool {
        let Self { ticket, client, group, partitions } = self;
        let watched = partitions.clone();
        job.with(move |ctx| ctx.rt.start_watches.begin(ticket, &client, &group, &watched)).await;
        job.spawn(move |job| async move {
            job.sleep(WATCH_PERIOD).await;
            job.with(move |ctx| ctx.rt.start_watches.end(ticket, &partitions)).await;
        });
        true
    }
}

#[derive(Clone, Debug, Codec)]
pub(crate) struct ReadTraces {
    ticket: u64,
    partitions: Vec<Partition>,
}

impl Call for ReadTraces {
    const KIND: u8 = 199;
    type Host = Admin;
    /// `None` if the node is not watching, as after a restart.
    type Reply = Option<SortedMap<Partition, Observed>>;

    async fn serve(self, job: &Job) -> Self::Reply {
        job.with(move |ctx| {
            let watches = &ctx.rt.start_watches;
            self.partitions.iter().map(|it| Some((*it, watches.observed(self.ticket, *it)?))).collect()
        })
        .await
    }
}

/// A member that is about to learn that its group has no offsets in these partitions.
pub(super) struct Beginner {
    pub(super) group: GroupName,
    pub(super) client: Client,
    pub(super) lookup: Lookup,
    pub(super) partitions: Vec<Partition>,
}

/// The watches that this node has begun as a coordinator.
#[derive(Debug)]
pub(super) struct Watches {
    /// Each user's share. These are no jobs of clients, because they outlast their requests.
    shares: Pool,
    running: SortedMap<(GroupName, u64), Watch>,
}

#[derive(Clone, Debug)]
pub(super) struct Watch {
    group: GroupName,
    lookup: Lookup,
    nodes: Vec<NodeId>,
    request: ReadTraces,
}

impl Watches {
    pub(super) fn new() -> Self {
        Self { shares: Pool::new(WATCHES_MAX), running: SortedMap::new() }
    }

    /// The group's watches of any of these partitions.
    pub(super) fn of_group(&self, group: &GroupName, partitions: &SortedSet<Partition>) -> Vec<Watch> {
        let all = self.running.range((group.clone(), 0)..=(group.clone(), u64::MAX));
        let is_wanted = |watch: &&Watch| watch.request.partitions.iter().any(|it| partitions.contains(it));
        all.map(|(_, watch)| watch).filter(is_wanted).cloned().collect()
    }
}

impl Admin {
    /// Replies with `fetched` once the nodes are watching.
    pub(super) fn watch_starts(&mut self, id: RequestId, beginner: Beginner, fetched: Fetched) -> Outcome {
        let Some(slot) = self.start_watches.shares.account(&beginner.client.user).try_take_slot() else {
            return ready(Reply::Fetched(fetched));
        };
        self.serve_admitted(id, move |job| async move {
            let Beginner { group, client, lookup, partitions } = beginner;
            let ticket = job.with(|ctx| ctx.rt.random() as u64).await;
            let nodes = job.with(|ctx| kafka_nodes(ctx)).await;
            let begin = WatchStarts { ticket, client, group: group.clone(), partitions: partitions.clone() };
            if job.ask_each(nodes.clone(), begin, NODE_TIMEOUT).await.missing.is_empty() {
                let watch = Watch { group, lookup, nodes, request: ReadTraces { ticket, partitions } };
                job.spawn(move |job| follow(job, watch, slot));
            }
            ready(Reply::Fetched(fetched))
        })
    }
}

async fn follow(job: Job, watch: Watch, _slot: Charge) {
    let key = (watch.group.clone(), watch.request.ticket);
    let entry = (key.clone(), watch.clone());
    job.with_env(move |env| env.admin.start_watches.running.extend([entry])).await;
    let mut has_all = false;
    for pause in PAUSES {
        job.sleep(pause).await;
        has_all = watch.look(&job).await;
    }
    if !has_all {
        job.sleep(LAST_PAUSE).await;
        watch.look(&job).await;
    }
    job.with_env(move |env| env.admin.start_watches.running.remove(&key)).await;
}

impl Watch {
    /// Gives the coordinator the starts that are known by now. Returns whether all are.
    pub(super) async fn look(&self, job: &Job) -> bool {
        let Some(starts) = self.read_starts(job).await else { return false };
        let has_all = starts.len() == self.request.partitions.len();
        let group = self.group.clone();
        let lookup = self.lookup;
        job.with(move |ctx| ctx.emit(InternalEvent::GroupStartsFound(group, lookup, starts))).await;
        has_all
    }

    /// `None` unless every node tells, because the member may be at the one that does not.
    async fn read_starts(&self, job: &Job) -> Option<Vec<(Partition, Start)>> {
        let replies = job.ask_each(self.nodes.clone(), self.request.clone(), NODE_TIMEOUT).await;
        if !replies.missing.is_empty() {
            return None;
        }
        let mut all: SortedMap<Partition, Observed> = SortedMap::new();
        for (_, of_node) in replies.answers {
            for (partition, observed) in of_node? {
                all.entry(partition).or_default().merge(observed);
            }
        }
        Some(all.iter().filter_map(|(partition, observed)| Some((*partition, observed.start()?))).collect())
    }
}
