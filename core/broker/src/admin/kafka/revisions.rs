//! The questions with which the directory finds and fetches the topics that have changed. They belong to machine
//! version 6.

use std::sync::Arc;

use metadata::machine;
use metadata::vnode;
use types::collections::{SortedMap, SortedSet};
use types::settings::Source;
use types::{Codec, RaftIndex, TopicId, TopicName, VnodeId};

use super::describe;
use super::directory::{Page, page_share};
use crate::admin::census::Question;
use crate::admin::census::topics::topics_after;
use crate::admin::count;
use crate::api::kafka::admin::Topic;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::scan::{Scan, Visit};

/// Says for which states of its vnode a topic has the same description. Any member can judge another's revision,
/// because they share their log.
#[derive(Clone, Copy, Debug, Codec)]
pub(crate) struct Revision {
    vnode: VnodeId,
    /// The topic has not changed from this index up to and including `through`.
    since: RaftIndex,
    through: RaftIndex,
    /// A digest of what a description depends on besides the topic's own commands.
    basis: u64,
    pub(super) partitions: u32,
}

impl Revision {
    /// `shared` is the vnode's [`shared_basis`].
    fn of(ctx: &Context, vnode: VnodeId, shared: u64, id: TopicId, row: &vnode::Topic) -> Self {
        let factor = ctx.meta.config(id).replicas;
        let own = (id, (factor.value as u64, factor.source == Source::Policy));
        Self {
            vnode,
            since: ctx.last_change(vnode, id),
            through: ctx.meta.vnode_state(vnode).applied(),
            basis: shared ^ machine::digest(&own.to_bytes()),
            partitions: count(row.partition_count()),
        }
    }

    /// Whether a description at this revision is at least as recent as one at `listed`. If so, extends this revision.
    pub(super) fn confirm(&mut self, listed: &Self) -> bool {
        let is_current =
            self.vnode == listed.vnode && self.basis == listed.basis && listed.since <= self.through;
        if is_current {
            self.through = self.through.max(listed.through);
        }
        is_current
    }
}

/// Descriptions name brokers by their ids, and a vnode's version decides whether they have copies.
fn shared_basis(meta: &Catalog, vnode: VnodeId) -> u64 {
    let cluster = meta.cluster();
    let ids = cluster.nodes().filter_map(|(node, _)| Some((node, cluster.broker_id(node)?.cast_unsigned())));
    machine::digest(&(meta.vnode_state(vnode).version(), Vec::from_iter(ids)).to_bytes())
}

/// A page of topics without their partitions.
#[derive(Debug, Codec)]
pub(crate) struct ListRevisions {
    pub(super) after: Option<TopicName>,
}

#[derive(Debug, Default)]
pub(crate) struct Listing {
    scan: Scan<TopicName>,
    topic_count: usize,
}

impl Question for ListRevisions {
    const KIND: u8 = 93;
    type Answer = Page<Revision>;
    type Progress = Listing;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        found.add_digest(&ctx.meta, vnode);
        let state = ctx.meta.vnode_state(vnode);
        let shared = shared_basis(&ctx.meta, vnode);
        let topics_max = page_share(ctx);
        let rows = |last: Option<TopicName>| topics_after(state, "", last.or_else(|| self.after.clone()));
        progress.scan.step(budget, rows, |name, (id, row)| {
            if row.life.is_deleted() {
                return Visit::Cost(1);
            }
            found.topics.insert(name.clone(), Revision::of(ctx, vnode, shared, id, row));
            progress.topic_count += 1;
            if progress.topic_count < topics_max {
                return Visit::Cost(1);
            }
            found.end_by(Some(name));
            Visit::Finish
        })
    }
}

/// These topics with their partitions.
#[derive(Clone, Debug, Codec)]
pub(crate) struct Describe {
    pub(super) names: SortedSet<TopicName>,
}

#[derive(Debug, Codec)]
pub(crate) struct Described {
    pub(super) revision: Revision,
    pub(super) topic: Arc<Topic>,
}

impl Question for Describe {
    const KIND: u8 = 94;
    type Answer = SortedMap<TopicName, Described>;
    type Progress = Scan<TopicName>;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        let shared = shared_basis(&ctx.meta, vnode);
        let rows = |last: Option<TopicName>| {
            let rest = self.names.iter().filter(move |name| Some(*name) > last.as_ref());
            rest.filter_map(|name| Some((name.clone(), state.topic_by_name(name)?)))
        };
        progress.step(budget, rows, |name, (id, row)| {
            let Some(topic) = describe(&ctx.meta, state, id, row) else { return Visit::Cost(1) };
            let cost = topic.partitions.len();
            let revision = Revision::of(ctx, vnode, shared, id, row);
            found.insert(name, Described { revision, topic: Arc::new(topic) });
            Visit::Cost(cost)
        })
    }
}
