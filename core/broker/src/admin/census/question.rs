//! What a census can ask of a vnode, how its state answers, and how answers add up.

use bytes::Bytes;
use metadata::vnode::{Segment, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::{Codec, NodeId, RangeId, SegmentId, TopicId, TopicName, VnodeId, quorum};
use wire::Str;
use wire::response::TopicSummary;

use crate::admin::group_offsets::{self, OffsetsQuestion};
use crate::admin::kafka::{directory, reassignments, topic_ids};
use crate::admin::{drain, inspect, overview, page, preview, settings, text, trash};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::metadata::retention_rules::Bounds;
use crate::metadata::summaries::Summary;
use crate::runtime::scan::{Scan, Visit};
use crate::write::placement::placement_needs;

/// A list has one item more than a page of `max`, which shows whether another page follows.
#[derive(Clone, Debug, Codec)]
#[repr(u8)]
pub(crate) enum Question {
    Summary = 0,
    Topics {
        session: Session,
        prefix: Str,
        after: Str,
        max: u32,
    } = 1,
    /// The policies that topics are bound to. Those of trashed topics are the keys of `rows`.
    Policies = 2,
    Usage {
        node: NodeId,
    } = 3,
    /// The segments that need `node` to keep running.
    Stop {
        node: NodeId,
    } = 4,
    Topic {
        topic: TopicId,
    } = 5,
    Groups {
        session: Session,
        topic: TopicId,
        after: Str,
        max: u32,
    } = 6,
    Export {
        topic: TopicId,
    } = 7,
    /// The topics with segments whose limits these settings lower.
    Lowered(settings::Shared) = 20,
    Offsets(OffsetsQuestion) = 40,
    /// Rows of the HTTP API's lists.
    Listing(overview::Query) = 57,
    Trash(trash::Query) = 170,
    /// Whether each vnode's topics have changed. Only Kafka requests ask this and the later questions.
    Digests = 30,
    /// A page of topics with their partitions.
    Partitions {
        after: Option<TopicName>,
    } = 31,
    Names {
        topics: SortedSet<TopicId>,
    } = 32,
    /// The topics with a reassignment, or with a leader other than the preferred one.
    Unsettled = 43,
}

/// The answers of any number of vnodes. A question fills in only its own fields.
#[derive(Debug, Default, Codec)]
pub(crate) struct Findings {
    pub(crate) summaries: SortedMap<VnodeId, Summary>,
    pub(crate) topics: SortedMap<Bytes, TopicSummary>,
    /// Policies, topics or consumer groups.
    pub(crate) names: SortedSet<Bytes>,
    pub(crate) usage: Usage,
    pub(crate) demands: Box<drain::Demands>,
    pub(crate) export: Option<Bytes>,
    /// Keys and values in the question's own encoding.
    pub(crate) rows: SortedMap<Bytes, Bytes>,
}

/// Counts of the segments that depend on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub(crate) struct Usage {
    pub(crate) at_risk: u64,
    pub(crate) replicas: u64,
    pub(crate) prepared: u64,
    pub(crate) primary: u64,
}

/// How far the answer of one vnode has got.
#[derive(Debug, Default)]
pub(super) struct Progress {
    topics: Scan<TopicName>,
    has_scanned_topics: bool,
    segments: Scan<SegmentId>,
    assignments: Scan<RangeId>,
    offsets: group_offsets::Progress,
    listing: directory::Listing,
    rows: overview::RowScan,
    /// Present once the live topics are done.
    trash: Option<Scan<trash::Key>>,
}

impl Question {
    pub(super) fn topic(&self) -> Option<TopicId> {
        match self {
            Self::Topic { topic } | Self::Groups { topic, .. } | Self::Export { topic } => Some(*topic),
            _ => None,
        }
    }

    pub(super) fn reads_cluster_state(&self) -> bool {
        matches!(
            self,
            Self::Topics { .. }
                | Self::Groups { .. }
                | Self::Lowered(_)
                | Self::Listing(_)
                | Self::Trash(_)
                | Self::Offsets(OffsetsQuestion::Groups(..))
        )
    }

    /// Adds part of the answer of `vnode` to `found`. Returns whether that was the last part.
    pub(super) fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Progress,
        budget: &mut usize,
        found: &mut Findings,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        let topics = |first: &str, last: Option<TopicName>| {
            let rows = state.topics_from(last.as_ref().map_or(first, TopicName::as_str));
            let rows = rows.filter(move |(_, topic)| Some(&topic.name) != last.as_ref());
            rows.map(|(id, topic)| (topic.name.clone(), (id, topic)))
        };
        let segments = |last| state.segments_after(last);
        match self {
            Self::Summary => drop(found.summaries.insert(vnode, state.into())),
            Self::Topics { session, prefix, after, max } => {
                let first = page::start(prefix).max(page::start(after));
                let [prefix, after] = [prefix, after].map(|name| name.as_deref().unwrap_or_default());
                let rows = |last| topics(first, last);
                return progress.topics.step(budget, rows, |name, (id, topic)| {
                    let name = name.as_str().as_bytes();
                    let last =
                        found.topics.last_key_value().filter(|_| found.topics.len() > page::size(*max));
                    if !name.starts_with(prefix) || last.is_some_and(|(last, _)| name > &last[..]) {
                        return Visit::Finish;
                    }
                    if name > after && auth::can_access_topic(ctx, session, name) {
                        found.add_topic(self, inspect::summary(state, id, topic));
                    }
                    Visit::Cost(1)
                });
            }
            Self::Offsets(question) => {
                return progress.offsets.step(ctx, (vnode, state), question, budget, found);
            }
            Self::Listing(query) => {
                return progress.rows.step(ctx, state, query, budget, &mut found.rows);
            }
            Self::Trash(query) => {
                return query.step(
                    ctx,
                    state,
                    progress.trash.get_or_insert_default(),
                    budget,
                    &mut found.rows,
                );
            }
            Self::Policies => {
                let rows = |last| topics("", last);
                let has_live = progress.trash.is_some()
                    || progress.topics.step(budget, rows, |_, (_, topic)| {
                        found.names.extend(topic.policy.as_ref().map(|name| text(name.as_str())));
                        Visit::Cost(1)
                    });
                let rows = |last| trash::rows_after(state, last);
                return has_live
                    && progress.trash.get_or_insert_default().step(budget, rows, |_, topic| {
                        found
                            .rows
                            .extend(topic.policy.as_ref().map(|name| (text(name.as_str()), Bytes::new())));
                        Visit::Cost(1)
                    });
            }
            Self::Lowered(new) => {
                let rows = |last| topics("", last);
                let has_live = progress.trash.is_some()
                    || progress.topics.step(budget, rows, |_, (id, topic)| {
                        if preview::lowered_by(&ctx.meta, topic, new) != Bounds::NONE
                            && inspect::summary(state, id, topic).segments > 0
                        {
                            found.names.insert(text(topic.name.as_str()));
                        }
                        Visit::Cost(1)
                    });
                let rows = |last| trash::rows_after(state, last);
                return has_live
                    && progress.trash.get_or_insert_default().step(budget, rows, |(_, id), topic| {
                        let lowered = preview::lowered_by(&ctx.meta, topic, new);
                        if lowered == Bounds::NONE {
                            return Visit::Cost(1);
                        }
                        found.rows.extend(preview::loss_in_trash(ctx, state, id, lowered));
                        Visit::Cost(1 + state.topic_totals(id).0)
                    });
            }
            Self::Usage { node } => {
                found.summaries.entry(vnode).or_insert_with(|| state.into());
                if !progress.has_scanned_topics {
                    found.demands.add_vnode(ctx, *node, vnode);
                    let rows = |last| topics("", last);
                    progress.has_scanned_topics = progress.topics.step(budget, rows, |_, (_, topic)| {
                        found.demands.add_topic(&ctx.meta, topic);
                        Visit::Cost(1)
                    });
                }
                return progress.has_scanned_topics
                    && progress.segments.step(budget, segments, |id, segment| {
                        if segment.replicas.contains(node) {
                            found.demands.add_segment(ctx, *node, id.range, segment);
                        }
                        found.usage.add(usage(ctx, state, *node, id.range, segment));
                        Visit::Cost(1)
                    });
            }
            Self::Stop { node } => {
                let nodes = ctx.meta.cluster().nodes().count();
                return progress.segments.step(budget, segments, |id, segment| {
                    found.usage.at_risk += u64::from(needs(ctx, *node, id.range.topic, segment));
                    Visit::Cost(if segment.is_active() { nodes } else { 1 })
                });
            }
            Self::Topic { topic } => {
                if let Some(row) = state.stored(*topic) {
                    found.add_topic(self, inspect::summary(state, *topic, row));
                }
            }
            Self::Groups { session, topic, after, max } => {
                found.names.extend(inspect::group_names(ctx, state, session, *topic, after, *max));
            }
            Self::Digests => directory::add_digest(&ctx.meta, vnode, found),
            Self::Partitions { after } => {
                return progress.listing.step(ctx, vnode, after.as_ref(), budget, found);
            }
            Self::Unsettled => {
                return reassignments::find_unsettled(ctx, state, &mut progress.assignments, budget, found);
            }
            Self::Names { topics } => topic_ids::add_names(state, topics, found),
            Self::Export { topic } => {
                found.export = state.export_for_backup(*topic).map(|export| export.encode())
            }
        }
        true
    }
}

impl Findings {
    pub(super) fn merge(&mut self, question: &Question, other: Self) {
        self.summaries.extend(other.summaries);
        other.topics.into_values().for_each(|topic| self.add_topic(question, topic));
        self.names.extend(other.names);
        self.rows.extend(other.rows);
        self.usage.add(other.usage);
        self.demands.merge(*other.demands);
        self.export = self.export.take().or(other.export);
    }

    fn add_topic(&mut self, question: &Question, topic: TopicSummary) {
        self.topics.entry(topic.name.clone()).or_insert(topic);
        if matches!(question, Question::Topics { max, .. } if self.topics.len() > page::size(*max) + 1) {
            self.topics.pop_last();
        }
    }
}

impl Usage {
    fn add(&mut self, other: Self) {
        self.at_risk = self.at_risk.saturating_add(other.at_risk);
        self.replicas = self.replicas.saturating_add(other.replicas);
        self.prepared = self.prepared.saturating_add(other.prepared);
        self.primary = self.primary.saturating_add(other.primary);
    }
}

/// A segment is at risk if its other reachable replicas are too few to be sure to have every acknowledged
/// record.
fn usage(ctx: &Context, state: &Vnode, node: NodeId, range: RangeId, segment: &Segment) -> Usage {
    let remains = |other: &&NodeId| {
        **other != node && ctx.rt.liveness.is_up(**other) && !ctx.meta.cluster().is_node_removed(**other)
    };
    let set = &segment.replicas;
    let is_active = segment.is_active();
    let needed = if is_active { quorum::seal_count(set.len()) } else { 1 };
    let is_prepared = is_active && state.prepared_segment(range).is_some_and(|(_, set)| set.contains(&node));
    Usage {
        at_risk: (set.contains(&node) && set.iter().filter(remains).count() < needed).into(),
        replicas: set.contains(&node).into(),
        prepared: is_prepared.into(),
        primary: (is_active && set.first() == Some(&node)).into(),
    }
}

/// Whether the other live replicas need not include one with every acknowledged record, or an active
/// segment's successor could not be placed. Repair may not have completed all replicas of a sealed segment.
fn needs(ctx: &Context, node: NodeId, topic: TopicId, segment: &Segment) -> bool {
    let remains = |other: &&NodeId| **other != node && ctx.rt.liveness.is_usable(**other);
    let set = &segment.replicas;
    set.contains(&node) && set.iter().filter(remains).count() < quorum::seal_count(set.len())
        || segment.is_active() && placement_needs(ctx, topic, node)
}
