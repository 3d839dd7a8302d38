//! The requests that only the checks make.

use bytes::Bytes;
use types::limits::LIST_ITEMS_MAX;
use wire::request::ConfigScope;
use wire::response::{TopicSetup, UpgradeStatus};
use wire::{Payload, Reason, Request};

use super::Session;
use crate::config::LiveConfig;
use crate::policy::TopicPolicy;
use crate::tier::TierStatus;
use crate::{lossy, wire_name};

/// Why a check lacks what it needs. A finding quotes it.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{message}")]
    Failed { message: String, reason: Option<Reason> },
    #[error("a Raft group has no leader")]
    Leaderless,
    #[error("unexpected response")]
    Unexpected,
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

pub(super) async fn call<S: Session>(session: &mut S, request: Request) -> Result<Payload, Error> {
    let result = session.call(request).await;
    result.map_err(|error| Error::Failed { message: error.to_string(), reason: S::reason(&error) })
}

/// Sends a request whose response is JSON text.
async fn json(session: &mut impl Session, request: Request) -> Result<Bytes, Error> {
    let Payload::Policies(json) = call(session, request).await? else { return Err(Error::Unexpected) };
    Ok(json)
}

/// The names of all topics, sorted.
pub(super) async fn topic_names(session: &mut impl Session) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    let mut after = None;
    loop {
        let request =
            Request::ListTopics { prefix: wire_name(""), after: after.clone(), max: LIST_ITEMS_MAX };
        let Payload::Topics(page) = call(session, request).await? else { return Err(Error::Unexpected) };
        names.extend(page.topics.iter().map(|topic| lossy(&topic.name)));
        if !page.more {
            return Ok(names);
        }
        let last = page.topics.last().map(|topic| topic.name.clone());
        if last <= after {
            return Err(Error::Unexpected);
        }
        after = last;
    }
}

/// `None` if the topic has been deleted.
pub(super) async fn topic_policy(
    session: &mut impl Session,
    topic: &str,
) -> Result<Option<TopicPolicy>, Error> {
    match json(session, Request::GetPolicy { topic: wire_name(topic) }).await {
        Err(Error::Failed { reason: Some(Reason::NoSuchTopic), .. }) => Ok(None),
        json => Ok(Some(TopicPolicy::parse(&json?)?)),
    }
}

pub(super) async fn topic_config(session: &mut impl Session, topic: &str) -> Result<LiveConfig, Error> {
    config(session, ConfigScope::Topic(wire_name(topic))).await
}

pub(super) async fn config(session: &mut impl Session, scope: ConfigScope) -> Result<LiveConfig, Error> {
    Ok(serde_json::from_slice(&json(session, Request::DescribeConfig { scope }).await?)?)
}

pub(super) async fn topic_setup(session: &mut impl Session, topic: &str) -> Result<TopicSetup, Error> {
    let request = Request::DescribeSetup { topic: wire_name(topic) };
    let Payload::Setup(setup) = call(session, request).await? else { return Err(Error::Unexpected) };
    Ok(*setup)
}

pub(super) async fn tier_status(session: &mut impl Session) -> Result<TierStatus, Error> {
    let request = Request::TierStatus;
    let Payload::TierStatus(status) = call(session, request).await? else { return Err(Error::Unexpected) };
    Ok(TierStatus::from(*status))
}

pub(super) async fn upgrade_status(session: &mut impl Session) -> Result<UpgradeStatus, Error> {
    let request = Request::UpgradeStatus { stop: None };
    let Payload::UpgradeStatus(status) = call(session, request).await? else { return Err(Error::Unexpected) };
    Ok(*status)
}
