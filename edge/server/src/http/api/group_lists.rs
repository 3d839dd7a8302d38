//! Lists consumer groups with their lag, for one topic or for the whole cluster.
//!
//! Each row is a measurement that may wait for other nodes, so a page ends early when its time is up.

use std::time::{Duration, Instant};

use bytes::Bytes;
use types::limits::LIST_ITEMS_MAX;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::group::{GroupSummary, name_of};
use views::{Page, Source, wire_name};
use wire::{Reason, Request};

use super::params::{Paging, Prefix, TopicPath};
use super::source::ask;
use super::{ApiError, Caller, Json, Path, Query, Shared};

/// No further row is measured after this time.
const PAGE_TIME: Duration = Duration::from_millis(750);

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(list_topic_groups)).routes(routes!(list_groups))
}

/// List a topic's consumer groups
///
/// A group is listed once it has committed a position.
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}/groups", tag = "groups",
    params(TopicPath, Paging),
    responses((status = 200, description = "Groups, sorted by name", body = Page<GroupSummary>)),
)]
async fn list_topic_groups(
    caller: Caller,
    Path(TopicPath { topic }): Path<TopicPath>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<GroupSummary>>, ApiError> {
    let mut rows = Rows::new(caller, paging.limit()?);
    let after = paging.after.as_deref().map(name_of);
    let more = rows.add(&topic, after).await?;
    Ok(Json(Page::new(rows.items, more, |last| last.id.clone())))
}

/// List the consumer groups of all topics
///
/// `prefix` applies to the topic's name. A group is listed once it has committed a position.
#[utoipa::path(
    get, path = "/api/v1/groups", tag = "groups",
    params(Prefix, Paging),
    responses((status = 200, description = "Groups, sorted by topic and name", body = Page<GroupSummary>)),
)]
async fn list_groups(
    caller: Caller,
    Query(Prefix { prefix }): Query<Prefix>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<GroupSummary>>, ApiError> {
    let mut rows = Rows::new(caller, paging.limit()?);
    let more = rows.add_topics(&prefix.unwrap_or_default(), &paging.after.unwrap_or_default()).await?;
    Ok(Json(Page::new(rows.items, more, |last| format!("{}/{}", last.topic, last.id))))
}

/// A page being filled. Its methods return whether they had to leave a group out.
struct Rows {
    caller: Caller,
    items: Vec<GroupSummary>,
    limit: u32,
    deadline: Instant,
}

impl Rows {
    fn new(caller: Caller, limit: u32) -> Self {
        Self { caller, items: Vec::new(), limit, deadline: Instant::now() + PAGE_TIME }
    }

    /// Adds the groups that follow `after`, which is `TOPIC/GROUP_ID` or empty.
    async fn add_topics(&mut self, prefix: &str, after: &str) -> Result<bool, ApiError> {
        let (topic, group) = after.split_once('/').unwrap_or((after, ""));
        if !topic.is_empty()
            && topic.starts_with(prefix)
            && self.add_if_exists(topic, Some(name_of(group))).await?
        {
            return Ok(true);
        }
        let mut after = wire_name(topic);
        loop {
            let request = Request::ListTopics { prefix: wire_name(prefix), after, max: LIST_ITEMS_MAX };
            let page = ask!(self.caller, request, Topics)?;
            for topic in &page.topics {
                if topic.groups > 0 && self.add_if_exists(&String::from_utf8_lossy(&topic.name), None).await?
                {
                    return Ok(true);
                }
            }
            if !page.more {
                return Ok(false);
            }
            after = page.topics.last().map(|last| last.name.clone());
        }
    }

    /// A topic can be deleted while the list is read.
    async fn add_if_exists(&mut self, topic: &str, after: Option<Bytes>) -> Result<bool, ApiError> {
        match self.add(topic, after).await {
            Err(error) if error.is(Reason::NoSuchTopic) => Ok(false),
            result => result,
        }
    }

    async fn add(&mut self, topic: &str, after: Option<Bytes>) -> Result<bool, ApiError> {
        let request = Request::ListGroups { topic: wire_name(topic), after, max: self.limit };
        let page = ask!(self.caller, request, Groups)?;
        for name in &page.names {
            let is_late = !self.items.is_empty() && Instant::now() >= self.deadline;
            if is_late || self.items.len() == self.limit as usize {
                return Ok(true);
            }
            // One unavailable coordinator must not hide the other groups.
            let request = Request::DescribeGroup { topic: wire_name(topic), group: wire_name(name) };
            let info = ask!(self.caller, request, Group).ok();
            let request =
                Request::GroupLag { topic: wire_name(topic), group: wire_name(name), from_range: 0, max: 1 };
            let lag = ask!(self.caller, request, GroupLag).ok();
            let progress = self.caller.group_progress(topic, name).await;
            self.items.push(GroupSummary::new(topic, name, info.as_ref(), lag.as_ref(), progress.as_ref()));
        }
        Ok(page.more)
    }
}
