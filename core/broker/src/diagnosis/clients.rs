//! Answers `list_clients`: asks every node for its largest clients, and adds them up.
//!
//! The driver measures the clients, and hands this node a new table every few seconds.

use std::cmp::Reverse;
use std::sync::Arc;

use types::Codec;
use types::collections::{SharedSort, SortedMap};
use types::quota::Kind;
use wire::clients::{Identity, List, Origin, Query, Row, TOPICS_MAX};
use wire::{Payload, Reason};

use crate::admin::job::{Job, NODE_TIMEOUT, REQUESTS_MAX};
use crate::admin::{Admin, Outcome, page, ready};
use crate::api::event::RequestId;
use crate::api::session::{Operation, Resource, Session};
use crate::auth;
use crate::context::Context;
use crate::jobs::calls::{Call, NodeAnswers};

/// A node reports this many rows more than were asked for, because a client's rank differs between the nodes.
const SPARE_ROWS: usize = 200;
const ANSWER_BYTES_MAX: usize = 512 * 1024;
const ROWS_PER_STEP: usize = 256;

pub(crate) fn list(
    admin: &mut Admin,
    ctx: &Context,
    id: RequestId,
    session: &Session,
    mut query: Query,
) -> Outcome {
    query.check().map_err(|_| Reason::MalformedRequest)?;
    if !sees_all(ctx, session) {
        if query.user.as_deref().is_some_and(|user| user != &*session.user) {
            return Err(Reason::PermissionDenied);
        }
        // Tenants must not use up the jobs, just when an operator looks for one of them.
        if admin.jobs.client_count() >= REQUESTS_MAX / 32 {
            return Err(Reason::Overloaded);
        }
        query.user = Some(session.user.to_string());
    }
    let session = session.clone();
    admin.serve(id, move |job| gather(job, session, query))
}

fn sees_all(ctx: &Context, session: &Session) -> bool {
    auth::authorize(ctx, session, Operation::Describe, Resource::Cluster)
}

async fn gather(job: Job, session: Session, query: Query) -> Outcome {
    let NodeAnswers { answers, missing } = job.ask_nodes(Largest(query.clone()), NODE_TIMEOUT).await;
    let more = answers.iter().any(|(_, answer)| answer.more);
    let rows = Vec::from_iter(answers.into_iter().flat_map(|(_, answer)| answer.rows));
    let order_only = Query { order: query.order, ..Query::default() };
    let rows = select(&job, Arc::new(rows), order_only).await;
    let mut list = List { rows, more, missing_nodes: missing };
    let rows_max = page::size(query.max);
    job.with(move |ctx| {
        // The permission may have been revoked during the wait.
        if !sees_all(ctx, &session) {
            list.rows.retain(|row| row.identity.user == session.user);
        }
        for row in list.rows.iter_mut().take(rows_max) {
            row.topics.retain(|topic| auth::can_access_topic(ctx, &session, topic.as_bytes()));
            add_quotas(ctx, &session, row);
        }
        shorten(&mut list, rows_max, ctx.rt.config.frame_bytes_max);
        ready(Payload::Clients(Box::new(list)))
    })
    .await
}

/// A live quota replaces the rate from the environment, which the client's node has reported.
fn add_quotas(ctx: &Context, session: &Session, row: &mut Row) {
    let may_see = row.identity.user == session.user
        || auth::authorize(ctx, session, Operation::DescribeConfigs, Resource::Cluster);
    if may_see && !row.identity.user.is_empty() {
        let client = row.identity.client();
        let rate = |kind| ctx.meta.cluster().quotas().limit(&client, kind).map(|limit| limit.rate as u64);
        row.producer_byte_rate = rate(Kind::ProducedBytes).or(row.producer_byte_rate);
        row.consumer_byte_rate = rate(Kind::ConsumedBytes).or(row.consumer_byte_rate);
    } else {
        row.producer_byte_rate = None;
        row.consumer_byte_rate = None;
    }
}

fn shorten(list: &mut List, rows_max: usize, bytes_max: usize) {
    let mut bytes = page::REPLY_OVERHEAD_BYTES + list.missing_nodes.encoded_len();
    let mut count = 0;
    for row in list.rows.iter().take(rows_max) {
        bytes += row.encoded_len();
        if bytes > bytes_max {
            break;
        }
        count += 1;
    }
    list.more |= count < list.rows.len();
    list.rows.truncate(count);
}

/// Asks one node for its own clients.
#[derive(Clone, Debug, Codec)]
pub(crate) struct Largest(Query);

impl Call for Largest {
    const KIND: u8 = 140;
    const CONCURRENT_MAX: usize = 256;
    type Host = Admin;
    type Reply = List;

    async fn serve(self, job: &Job) -> List {
        let rows_max = page::size(self.0.max) + SPARE_ROWS;
        let table = job.with_env(|env| env.deps.observations.clients.clone()).await;
        let mut list = List { rows: select(job, table, self.0).await, ..List::default() };
        shorten(&mut list, rows_max, ANSWER_BYTES_MAX);
        list
    }
}

/// A pass over rows, which sums the matching ones by their identity.
struct Selection {
    rows: Arc<Vec<Row>>,
    next: usize,
    query: Query,
    sums: SortedMap<Identity, Row>,
}

/// The largest come first.
async fn select(job: &Job, rows: Arc<Vec<Row>>, query: Query) -> Vec<Row> {
    let order = query.order;
    let selection = Selection { rows, next: 0, query, sums: SortedMap::new() };
    let selection = job.scan(selection, |selection, _| selection.step()).await;
    let mut rows = Vec::from_iter(selection.sums.into_values());
    rows.shared_sort_by_key(|row| Reverse((order.measure(&row.rates, row.connections), row.rates.load())));
    rows
}

impl Selection {
    /// Returns whether it has finished.
    fn step(&mut self) -> bool {
        let end = self.rows.len().min(self.next + ROWS_PER_STEP);
        for row in &self.rows[self.next..end] {
            if !selects(&self.query, row) {
                continue;
            }
            let mut identity = row.identity.clone();
            if self.query.by_user {
                identity.origin = None;
            }
            let sum = self.sums.entry(identity.clone()).or_insert_with(|| Row { identity, ..Row::default() });
            include(sum, row);
        }
        self.next = end;
        end == self.rows.len()
    }
}

fn selects(query: &Query, row: &Row) -> bool {
    let Identity { user, origin } = &row.identity;
    let has_text = |text: &str| {
        user.contains(text)
            || has_state(row, text)
            || origin.as_ref().is_some_and(|origin| mentions(origin, text))
    };
    query.user.as_deref().is_none_or(|wanted| wanted == &**user)
        && query.topic.as_deref().is_none_or(|wanted| row.topics.iter().any(|topic| wanted == &**topic))
        && query.search.as_deref().is_none_or(has_text)
}

/// A throttled client is no longer among the largest, so only a search finds it.
fn has_state(row: &Row, state: &str) -> bool {
    (row.is_throttled && state == "throttled") || row.last_error.as_deref() == Some(state)
}

fn mentions(origin: &Origin, text: &str) -> bool {
    origin.client_id.contains(text)
        || origin.software.contains(text)
        || origin.address.to_string().contains(text)
}

fn include(sum: &mut Row, row: &Row) {
    let mut other_topics = row.topics.clone();
    // The busier side's topics get the places first.
    if row.rates.load() > sum.rates.load() {
        std::mem::swap(&mut sum.topics, &mut other_topics);
    }
    for topic in other_topics {
        if sum.topics.len() < TOPICS_MAX && !sum.topics.contains(&topic) {
            sum.topics.push(topic);
        }
    }
    if row.rates.errors > sum.rates.errors {
        sum.last_error.clone_from(&row.last_error);
    }
    sum.connections = sum.connections.saturating_add(row.connections);
    sum.rates.include(&row.rates);
    sum.is_throttled |= row.is_throttled;
    sum.producer_byte_rate = sum.producer_byte_rate.max(row.producer_byte_rate);
    sum.consumer_byte_rate = sum.consumer_byte_rate.max(row.consumer_byte_rate);
}
