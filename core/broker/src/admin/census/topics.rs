//! The questions about topics and their limits.
//!
//! A list has one item more than a page of `max`, which shows whether another page follows.

use bytes::Bytes;
use metadata::vnode::{Topic, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::{Codec, TopicId, TopicName, VnodeId};
use wire::Str;
use wire::response::TopicSummary;

use super::{Merge, Question};
use crate::admin::{inspect, page, preview, settings, text, trash};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::metadata::retention_rules::Bounds;
use crate::metadata::summaries::Summary;
use crate::runtime::scan::{Scan, Visit};

/// Renews the asking node's summaries.
#[derive(Debug, Codec)]
pub(crate) struct Summarize {}

impl Question for Summarize {
    const KIND: u8 = 0;
    const IS_LOOKUP: bool = true;
    type Answer = SortedMap<VnodeId, Summary>;
    type Progress = ();

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        _progress: &mut Self::Progress,
        _budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        found.insert(vnode, ctx.meta.vnode_state(vnode).into());
        true
    }

    fn remember(ctx: &mut Context, found: &mut Self::Answer) {
        ctx.summaries.record(&ctx.meta, ctx.rt.now, std::mem::take(found));
    }
}

#[derive(Debug, Codec)]
pub(crate) struct ListTopics {
    pub(in crate::admin) session: Session,
    pub(in crate::admin) prefix: Str,
    pub(in crate::admin) after: Str,
    pub(in crate::admin) max: u32,
}

impl Question for ListTopics {
    const KIND: u8 = 1;
    const READS_CLUSTER_STATE: bool = true;
    type Answer = SortedMap<Bytes, TopicSummary>;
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
        let size = page::size(self.max);
        let first = page::start(&self.prefix).max(page::start(&self.after));
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let after = self.after.as_deref().unwrap_or_default();
        let rows = |last| topics_after(state, first, last);
        progress.step(budget, rows, |name, (id, topic)| {
            let name = name.as_str().as_bytes();
            let last = found.last_key_value().filter(|_| found.len() > size);
            if !name.starts_with(prefix) || last.is_some_and(|(last, _)| name > &last[..]) {
                return Visit::Finish;
            }
            if name > after && auth::can_access_topic(ctx, &self.session, name) {
                let summary = inspect::summary(state, id, topic);
                found.insert(summary.name.clone(), summary);
            }
            if found.len() > size + 1 {
                found.pop_last();
            }
            Visit::Cost(1)
        })
    }
}

/// A scan of the live topics, and then of the trash.
#[derive(Debug, Default)]
pub(crate) struct TopicScan {
    live: Scan<TopicName>,
    /// Present once the live topics are done.
    trash: Option<Scan<trash::Key>>,
}

#[derive(Debug, Default, Codec)]
pub(crate) struct LiveAndTrashed<T> {
    pub(in crate::admin) live: SortedSet<Bytes>,
    pub(in crate::admin) trashed: T,
}

impl<T: Merge> Merge for LiveAndTrashed<T> {
    fn merge(&mut self, other: Self) {
        self.live.extend(other.live);
        self.trashed.merge(other.trashed);
    }
}

/// The policies that topics are bound to.
#[derive(Debug, Codec)]
pub(crate) struct BoundPolicies {}

impl Question for BoundPolicies {
    const KIND: u8 = 2;
    type Answer = LiveAndTrashed<SortedSet<Bytes>>;
    type Progress = TopicScan;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        let policy_of = |topic: &Topic| topic.policy.as_ref().map(|name| text(name.as_str()));
        let rows = |last| topics_after(state, "", last);
        let has_live = progress.trash.is_some()
            || progress.live.step(budget, rows, |_, (_, topic)| {
                found.live.extend(policy_of(topic));
                Visit::Cost(1)
            });
        let rows = |last| trash::rows_after(state, last);
        has_live
            && progress.trash.get_or_insert_default().step(budget, rows, |_, topic| {
                found.trashed.extend(policy_of(topic));
                Visit::Cost(1)
            })
    }
}

/// The topics with segments whose limits these settings lower. A trashed one comes with what it would lose.
#[derive(Debug, Codec)]
pub(crate) struct Lowered {
    pub(in crate::admin) new: settings::Shared,
}

impl Question for Lowered {
    const KIND: u8 = 20;
    const READS_CLUSTER_STATE: bool = true;
    type Answer = LiveAndTrashed<SortedMap<Bytes, Bytes>>;
    type Progress = TopicScan;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        let rows = |last| topics_after(state, "", last);
        let has_live = progress.trash.is_some()
            || progress.live.step(budget, rows, |_, (id, topic)| {
                if !preview::tightened_by(&ctx.meta, topic, &self.new).is_harmless()
                    && inspect::summary(state, id, topic).segments > 0
                {
                    found.live.insert(text(topic.name.as_str()));
                }
                Visit::Cost(1)
            });
        let rows = |last| trash::rows_after(state, last);
        has_live
            && progress.trash.get_or_insert_default().step(budget, rows, |(_, id), topic| {
                let lowered = preview::tightened_by(&ctx.meta, topic, &self.new).bounds;
                if lowered == Bounds::NONE {
                    return Visit::Cost(1);
                }
                found.trashed.extend(preview::loss_in_trash(ctx, state, id, lowered));
                Visit::Cost(1 + state.topic_totals(id).0)
            })
    }
}

#[derive(Debug, Codec)]
pub(crate) struct CountGroups {
    pub(in crate::admin) topic: TopicId,
}

impl Question for CountGroups {
    const KIND: u8 = 5;
    const IS_LOOKUP: bool = true;
    type Answer = Option<u32>;
    type Progress = ();

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        _progress: &mut Self::Progress,
        _budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        *found = state.stored(self.topic).map(|row| inspect::summary(state, self.topic, row).groups);
        true
    }

    fn topic(&self) -> Option<TopicId> {
        Some(self.topic)
    }
}

#[derive(Debug, Codec)]
pub(crate) struct ListGroups {
    pub(in crate::admin) session: Session,
    pub(in crate::admin) topic: TopicId,
    pub(in crate::admin) after: Str,
    pub(in crate::admin) max: u32,
}

impl Question for ListGroups {
    const KIND: u8 = 6;
    const READS_CLUSTER_STATE: bool = true;
    type Answer = SortedSet<Bytes>;
    type Progress = ();

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        _progress: &mut Self::Progress,
        _budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        found.extend(inspect::group_names(ctx, state, &self.session, self.topic, &self.after, self.max));
        true
    }

    fn topic(&self) -> Option<TopicId> {
        Some(self.topic)
    }
}

#[derive(Debug, Codec)]
pub(crate) struct ExportTopic {
    pub(in crate::admin) topic: TopicId,
}

impl Question for ExportTopic {
    const KIND: u8 = 7;
    type Answer = Option<Bytes>;
    type Progress = ();

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        _progress: &mut Self::Progress,
        _budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        *found = ctx
            .meta
            .vnode_state(vnode)
            .portable_export(self.topic)
            .map(|export| export.without_producers().encode());
        true
    }

    fn topic(&self) -> Option<TopicId> {
        Some(self.topic)
    }
}

/// The live topics after `last`, or from `first` on at the start of a scan.
pub(in crate::admin) fn topics_after<'a>(
    state: &'a Vnode,
    first: &str,
    last: Option<TopicName>,
) -> impl Iterator<Item = (TopicName, (TopicId, &'a Topic))> + use<'a> {
    let rows = state.topics_from(last.as_ref().map_or(first, TopicName::as_str));
    let rows = rows.filter(move |(_, topic)| Some(&topic.name) != last.as_ref());
    rows.map(|(id, topic)| (topic.name.clone(), (id, topic)))
}
