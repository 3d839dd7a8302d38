//! Deletes and recreates one topic name over and over, and produces to it through every node.
//!
//! A produce that begins after an acknowledged deletion and creation must neither be acknowledged into an
//! earlier topic of that name, nor be refused as if there were no writable one (`ADMIN-ORDER`).

use broker::test_hooks::TestHooks;
use broker::{Reply, Request};
use types::collections::SortedSet;
use types::{NodeId, SegmentId, TopicId, TopicName};
use wire::Reason;

use super::{bytes, durable_image};
use crate::cluster::client::{Op, one_record};
use crate::cluster::world::{SimEvent, World};
use crate::invariants::{Violation, ensure};

pub(in crate::cluster) const TOPIC: &str = "x";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Step {
    Create,
    /// `number` is the record's value. `deletions` had been requested before it was sent.
    Produce {
        number: u64,
        deletions: u64,
    },
    Delete,
}

#[derive(Debug, Default)]
pub(in crate::cluster) struct Recreation {
    /// A creation was acknowledged, and no deletion since.
    pub(super) exists: bool,
    /// A deletion was requested since that creation.
    is_deleting: bool,
    deletions: u64,
    /// The segments seen since the creation, and those of the last deleted topic that had any.
    segments: SortedSet<SegmentId>,
    deleted_segments: SortedSet<SegmentId>,
    /// The topics that were deleted with segments, each with the number of deletions requested by then.
    deleted: Vec<(TopicId, u64)>,
}

fn value(number: u64) -> String {
    format!("<record {number}>")
}

impl World {
    /// Takes the cycle one step further through node `id`.
    pub(in crate::cluster) fn advance_recreation(&mut self, id: NodeId) -> Result<(), Violation> {
        let Recreation { exists, is_deleting, .. } = self.clients.recreation;
        if self.clients.has_pending(|op| matches!(op, Op::Recreate(Step::Create | Step::Delete))) {
            Ok(())
        } else if !exists {
            self.request(id, Op::Recreate(Step::Create))
        } else if is_deleting || self.next_number().is_multiple_of(3) {
            self.request(id, Op::Recreate(Step::Delete))
        } else {
            self.produce_to_recreated()
        }
    }

    /// Produces one record through every node.
    pub(in crate::cluster) fn produce_to_recreated(&mut self) -> Result<(), Violation> {
        for id in self.ids() {
            let node = &self.nodes[&id];
            let Recreation { exists, is_deleting, deletions, .. } = &self.clients.recreation;
            let is_serving =
                node.paused_until <= self.clock.now && node.process.as_ref().is_some_and(|it| it.ready);
            if is_serving && *exists && !is_deleting {
                let step = Step::Produce { deletions: *deletions, number: self.next_number() };
                self.request(id, Op::Recreate(step))?;
            }
        }
        Ok(())
    }

    pub(in crate::cluster) fn recreation_request(&mut self, step: Step) -> Request {
        let topic = Some(bytes(TOPIC));
        match step {
            Step::Create => wire::Request::CreateTopic { topic, keyspace_bits: 16 }.into(),
            Step::Produce { number, .. } => Request::Produce(one_record(TOPIC, &value(number))),
            Step::Delete => {
                let active: Vec<_> = self.recreated_segments().into_iter().map(|(id, _)| id).collect();
                let cycle = &mut self.clients.recreation;
                cycle.segments.extend(active);
                (cycle.is_deleting, cycle.deletions) = (true, cycle.deletions + 1);
                wire::Request::DeleteTopic { topic }.into()
            }
        }
    }

    /// The active segments of the current topic, with their replicas.
    pub(super) fn recreated_segments(&self) -> Vec<(SegmentId, Vec<NodeId>)> {
        let name = TopicName::new(TOPIC.as_bytes()).expect("the name is valid");
        let active = self
            .latest_state_of(TOPIC)
            .and_then(|it| Some(it.active_segments_of(it.topic_by_name(&name)?.0)));
        active.into_iter().flatten().map(|(id, row)| (id, row.replicas.clone())).collect()
    }

    pub(in crate::cluster) fn on_recreation_reply(
        &mut self,
        id: NodeId,
        step: Step,
        reply: &Reply,
    ) -> Result<(), Violation> {
        let cycle = &mut self.clients.recreation;
        match (step, reply) {
            (Step::Create, Reply::Ok(_) | Reply::Failed(Reason::AlreadyExists)) => {
                (cycle.exists, cycle.is_deleting) = (true, false);
                self.clock.schedule_in(1, SimEvent::TopicCreated(TOPIC.to_owned()));
            }
            (Step::Delete, Reply::Ok(_) | Reply::Failed(Reason::NoSuchTopic)) => {
                cycle.exists = false;
                if let Some(segment) = cycle.segments.first() {
                    cycle.deleted.push((segment.range.topic, cycle.deletions));
                    cycle.deleted_segments = std::mem::take(&mut cycle.segments);
                }
            }
            (Step::Produce { number, deletions }, Reply::Ok(_)) => {
                return self.check_stored_in_successor(id, number, deletions);
            }
            (
                Step::Produce { deletions, .. },
                Reply::Failed(Reason::NoSuchTopic | Reason::Unroutable | Reason::TopicDeleting),
            ) => {
                return ensure(deletions < cycle.deletions, "ADMIN-ORDER", || {
                    format!(
                        "node {id} answers {reply:?} to {step:?}, which followed an acknowledged creation"
                    )
                });
            }
            _ => {}
        }
        Ok(())
    }

    fn check_stored_in_successor(&self, id: NodeId, number: u64, deletions: u64) -> Result<(), Violation> {
        let cycle = &self.clients.recreation;
        let value = value(number);
        let is_earlier = |topic| cycle.deleted.iter().any(|(it, at)| *it == topic && *at <= deletions);
        let describe =
            || format!("node {id} acknowledged {value} into a topic that was deleted before it was sent");
        // The old replicas may be gone already. But a node that lists only deleted topics cannot have used another.
        let name = TopicName::new(TOPIC.as_bytes()).expect("the name is valid");
        let listed = |vnode| {
            Some(self.nodes[&id].process.as_ref()?.node.vnode_metadata(vnode)?.topic_by_name(&name)?.0)
        };
        let groups = self.groups_of(id);
        let topics: Vec<TopicId> = groups.iter().copied().filter_map(listed).collect();
        let is_stale = !topics.is_empty() && topics.into_iter().all(is_earlier);
        ensure(!is_stale || self.ring.has_changed(), "ADMIN-ORDER", describe)?;
        for segment in cycle.deleted_segments.iter().filter(|it| is_earlier(it.range.topic)) {
            for node in self.nodes.values() {
                let Some(image) = durable_image::replica(node, *segment)? else { continue };
                let mut windows = image.batches.iter().flat_map(|batch| batch.payload.windows(value.len()));
                ensure(!windows.any(|window| window == value.as_bytes()), "ADMIN-ORDER", describe)?;
            }
        }
        Ok(())
    }

    /// Whether a topic of this name may rightly disappear.
    pub(in crate::cluster) fn is_delete_requested(&self, name: &str) -> bool {
        name == TOPIC && self.clients.recreation.deletions > 0
            || self.model.topics.get(name).is_some_and(|topic| topic.delete_requested)
    }

    /// Names a node that still lists an unfinished deletion or seal.
    pub(in crate::cluster) fn unfinished_deletion(&self) -> Option<String> {
        self.nodes.iter().find_map(|(id, node)| {
            let deleting = |vnode| node.process.as_ref()?.node.vnode_metadata(vnode)?.closing_topics().next();
            let topic = self.groups().into_iter().find_map(deleting)?;
            Some(format!("node {id} lists {topic} as closing"))
        })
    }
}
