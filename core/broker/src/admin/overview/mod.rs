//! Gathers the HTTP API's lists and charts: rows from a census of the vnodes (`rows`), and figures from a poll
//! of the nodes (`answer`), because only primaries and coordinators have those.
//!
//! Neither loads a topic, and a node gets one request however many topics and groups there are. A report
//! names the vnodes and nodes that did not answer.

mod answer;
mod rows;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use types::collections::{Entry, SortedMap};
use types::{Codec, GroupName, NodeId, TopicName, WallTime};
use wire::Reason;

use super::census::{Barriers, Census, Question, Tally};
use super::cluster_wide::Waiter;
use super::{Outcome, PENDING, forward, ready};
use crate::api::event::{ConnectionId, RequestId};
use crate::api::overview::{ACTIVITY_SAMPLES_MAX, Poll, Report, Request, Subject};
use crate::api::reply::Reply;
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::tags::admin::AdminRpc;

pub(super) use rows::{Query, RowScan};

/// First byte of the forwarded body, followed by the session and a [`Poll`].
pub(super) const TAG: u8 = 0x95;
const POLLS_MAX: usize = 256;
/// Short, because a page waits for a node that hangs.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Overview {
    /// Each with the number of nodes that have yet to answer or fail.
    polls: SortedMap<RequestId, (usize, Report)>,
    jobs: VecDeque<answer::OverviewScan>,
    /// The driver's samples, in ascending order of time.
    activity: VecDeque<(WallTime, Bytes)>,
}

impl Overview {
    pub(super) fn start(
        &mut self,
        ctx: &mut Context,
        census: &mut Census<Waiter>,
        id: RequestId,
        session: &Session,
        request: Request,
    ) -> Outcome {
        let meta = &ctx.meta;
        let local = ctx.rt.config.node;
        let (nodes, poll) = match request {
            Request::List(listing) => {
                let vnodes = match &listing.subject {
                    Subject::Groups(Some(topic)) => {
                        let owner = meta.topic_by_name(topic).and_then(|(topic, _)| meta.owner_of(topic));
                        Some(vec![owner.unwrap_or_else(|| meta.vnode_for_name(topic))])
                    }
                    _ => None,
                };
                let question = Question::Listing(Query { session: session.clone(), listing });
                census.start(ctx, Waiter::Listing(id), question, Barriers::Peers, vnodes);
                return PENDING;
            }
            Request::Poll(poll) => {
                let nodes = match &poll {
                    Poll::LagHistory { topic, .. } => meta.placement(meta.vnode_for_name(topic)),
                    _ => meta.cluster().nodes().map(|(node, _)| node).collect(),
                };
                (nodes, poll)
            }
            Request::Local(poll) => (vec![local], poll),
        };
        if self.polls.len() >= POLLS_MAX {
            return Err(Reason::Overloaded);
        }
        let (asked, absent): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| *node == local || ctx.raft.is_connected(*node));
        let missing_nodes = absent.into_iter().map(|node| name_of(&ctx.meta, node)).collect();
        let report = Report { missing_nodes, ..Report::default() };
        if asked.is_empty() {
            return ready(Reply::Overview(Box::new(report)));
        }
        self.polls.insert(id, (asked.len(), report));
        let body = (TAG, session.clone(), poll).to_bytes();
        for node in asked {
            ctx.rt.call(node, AdminRpc::Overview(id), forward(body.clone()), POLL_TIMEOUT);
        }
        PENDING
    }

    pub(super) fn on_reply(&mut self, ctx: &mut Context, id: RequestId, from: NodeId, body: Option<Bytes>) {
        let Entry::Occupied(mut entry) = self.polls.entry(id) else { return };
        let (waiting, report) = entry.get_mut();
        match body {
            Some(answer) => report.answers.push(answer),
            None => report.missing_nodes.push(name_of(&ctx.meta, from)),
        }
        *waiting -= 1;
        if *waiting == 0 {
            ctx.reply(id, Reply::Overview(Box::new(entry.remove().1)));
        }
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.polls.retain(|id, _| id.connection != connection);
    }

    pub(super) fn record_activity(&mut self, at: WallTime, sample: Bytes) {
        // Times must ascend even if the clock was set back.
        self.activity.truncate(self.activity.partition_point(|(other, _)| *other < at));
        if self.activity.len() == ACTIVITY_SAMPLES_MAX {
            self.activity.pop_front();
        }
        self.activity.push_back((at, sample));
    }
}

pub(super) fn on_listed(Tally { found, failure, missing }: Tally) -> Outcome {
    if let Some(reason) = failure.filter(|reason| *reason != Reason::Unavailable || missing.is_empty()) {
        return Err(reason);
    }
    // The others may have covered the ring without a vnode that is being added or removed.
    let missing_vnodes = missing.into_iter().filter(|_| failure.is_some()).collect();
    ready(Reply::Overview(Box::new(Report { rows: found.rows, missing_vnodes, ..Report::default() })))
}

fn shows_group(ctx: &Context, session: &Session, topic: &TopicName, group: &GroupName) -> bool {
    auth::can_access_topic(ctx, session, topic.as_str().as_bytes())
        && auth::can_describe_group(ctx, session, group.as_bytes())
}

fn name_of(meta: &Catalog, node: NodeId) -> String {
    meta.cluster().node(node).map_or_else(|| node.to_string(), |it| it.name.as_str().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn activity_is_bounded_and_ascends_after_the_clock_is_set_back() {
        let mut overview = Overview::default();
        (1..=1000).for_each(|at| overview.record_activity(WallTime(at), Bytes::new()));
        assert_eq!(overview.activity.len(), ACTIVITY_SAMPLES_MAX);
        overview.record_activity(WallTime(102), Bytes::new());
        assert_eq!(Vec::from_iter(overview.activity.iter().map(|(at, _)| at.0)), [101, 102]);
    }
}
