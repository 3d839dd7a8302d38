//! The read routes, which `MALACHI_DASHBOARD_AUTH_ENABLED=false` opens to everyone.

use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, header};
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use broker::{Operation, RangeOutline};
use serde_json::{Value, json};
use tokio::time::MissedTickBehavior;
use wire::Reason;

use super::admit_reader;
use crate::auth::Visitor;
use crate::error::ApiError;
use crate::extract::{Json, Query};
use crate::metrics::{exposition, snapshot};
use crate::{Shared, api};

const STREAM_INTERVAL: Duration = Duration::from_secs(1);
const NO_CACHE: [(HeaderName, &str); 1] = [(header::CACHE_CONTROL, "no-cache")];

pub(super) async fn metrics(
    State(shared): State<Shared>,
    visitor: Visitor,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let caller = if visitor.is_scraper() { None } else { admit_reader(visitor).await? };
    let is_text = |accept: &str| accept.contains("text/plain") || accept.contains("openmetrics");
    Ok(if headers.get_all(header::ACCEPT).iter().any(|accept| accept.to_str().is_ok_and(is_text)) {
        let text = exposition(&shared, caller.as_ref()).await?;
        (NO_CACHE, [(header::CONTENT_TYPE, server::metrics::CONTENT_TYPE)], text).into_response()
    } else {
        (NO_CACHE, Json(snapshot(&shared, caller.as_ref()).await?)).into_response()
    })
}

/// Sends the JSON metrics every second, for as long as the session is valid.
pub(super) async fn stream(State(shared): State<Shared>, visitor: Visitor) -> Result<Response, ApiError> {
    let caller = admit_reader(visitor).await?;
    let mut timer = tokio::time::interval(STREAM_INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let user = caller.as_ref().map_or(server::budget::ANONYMOUS, |caller| &caller.user.name).to_owned();
    let state = (shared.clone(), caller, timer);
    shared.event_stream(
        &user,
        futures_util::stream::unfold(state, |(shared, mut caller, mut timer)| async move {
            timer.tick().await;
            if let Some(caller) = &mut caller {
                caller.recheck().await.ok()?;
                caller.check_deny_rules(Operation::Describe).await.ok()?;
            }
            let json = serde_json::to_string(&snapshot(&shared, caller.as_ref()).await.ok()?).ok()?;
            Some((Event::default().data(json), (shared, caller, timer)))
        }),
    )
}

pub(super) async fn rate_limits(
    State(shared): State<Shared>,
    visitor: Visitor,
) -> Result<Response, ApiError> {
    admit_reader(visitor).await?;
    Ok((NO_CACHE, Json(api::rate_limits::report(&shared))).into_response())
}

/// Hashing encodes all metadata, so this needs more than the viewer role.
pub(super) async fn state_hashes(
    State(shared): State<Shared>,
    visitor: Visitor,
) -> Result<Response, ApiError> {
    if shared.config.http.requires_login {
        let caller = super::Caller::admit(visitor, Some(super::Role::Operator)).await?;
        caller.check_deny_rules(Operation::Describe).await?;
    }
    let groups = shared.core.inspect(broker::Node::state_hashes).await.ok_or(wire::Reason::Unavailable)?;
    let groups = tokio::task::spawn_blocking(|| Vec::from_iter(groups))
        .await
        .map_err(|_| wire::Reason::Unavailable)?;
    let groups = groups.into_iter().map(|broker::StateHash { group, applied, hash, bytes, capped_lists }| {
        let lists = Vec::from_iter(capped_lists.iter().map(|it| {
            serde_json::json!({
                "name": it.name, "entries": it.entries, "entries_max": it.entries_max, "bytes": it.bytes,
            })
        }));
        let hash = format!("{hash:016x}");
        let state = serde_json::json!({
            "applied": applied.0, "hash": hash, "bytes": bytes, "capped_lists": lists,
        });
        (group, state)
    });
    Ok(Json(groups.collect::<serde_json::Value>()).into_response())
}

#[derive(serde::Deserialize)]
pub(super) struct TopicQuery {
    #[serde(default)]
    name: String,
}

/// Describes every range and segment of a topic.
pub(super) async fn topic(
    State(shared): State<Shared>,
    visitor: Visitor,
    Query(query): Query<TopicQuery>,
) -> Result<Response, ApiError> {
    if let Some(mut caller) = admit_reader(visitor).await? {
        // Unlike the outline, a description waits for the changes that other nodes have acknowledged.
        let topic = Some(query.name.clone().into());
        match caller.request(wire::Request::DescribeTopic { topic, from_range: 0, max: 1 }).await {
            Err(error) if !error.is(Reason::NoSuchTopic) => return Err(error),
            _ => {}
        }
    }
    let ranges = shared.core.topic_outline(&query.name).await?.ok_or_else(ApiError::not_found)?;
    // A topic can have tens of thousands of ranges.
    let describe = move || ranges.iter().map(range_json).collect::<Value>();
    let ranges = tokio::task::spawn_blocking(describe).await.map_err(|_| Reason::ServerShutdown)?;
    Ok((NO_CACHE, Json(json!({ "name": query.name, "ranges": ranges }))).into_response())
}

fn range_json(range: &RangeOutline) -> Value {
    let state = |is_active| if is_active { "active" } else { "sealed" };
    let segments = range.segments.iter().map(|(start, sealed)| {
        json!({
            "state": state(sealed.is_none()),
            "start_offset": start.0,
            "length": sealed.map(|sealed| sealed.length),
            "byte_size": sealed.map(|sealed| sealed.byte_size),
            "sealed_at": sealed.map(|sealed| sealed.at.0),
        })
    });
    json!({
        "seq": range.info.range,
        "key_start": range.info.key_start,
        "key_end": range.info.key_end,
        "state": state(range.info.state == wire::response::RangeState::Active),
        "parents": range.ancestor_count,
        "segments": segments.collect::<Value>(),
    })
}
