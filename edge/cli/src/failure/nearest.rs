//! Adds the nearest existing name to the error about a missing topic or consumer group.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Reason};

use super::{Failure, Invocation};

/// The longest that a suggestion may delay the error.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

static CLIENT: OnceLock<Client> = OnceLock::new();

/// Keeps the command's connection for the lookup, which thus sees only the names that the user may list.
pub(crate) fn set_client(client: &Client) {
    CLIENT.get_or_init(|| client.clone());
}

/// Rewords `no_such_topic` and `no_such_group`. Returns any other error as it is.
pub(crate) async fn suggest(error: anyhow::Error) -> anyhow::Error {
    let failure = Failure::classify(&error);
    match tokio::time::timeout(LOOKUP_TIMEOUT, cause(&failure)).await {
        Ok(Some(cause)) => Failure { cause, ..failure }.into(),
        _ => error,
    }
}

async fn cause(failure: &Failure) -> Option<String> {
    // A cause with more detail is worth more than a suggestion.
    let client = CLIENT.get().filter(|_| failure.cause == failure.code.description)?;
    let target = |kind: &str| Invocation::get().target.iter().find(|it| it.0 == kind).map(|it| it.1.as_str());
    let topic = target("topic")?;
    if failure.code == Reason::NoSuchTopic.into() {
        let topics = client.topics("").await.ok()?;
        let hint = did_you_mean(topic, topics.iter().map(|topic| topic.name.clone()));
        Some(format!("no such topic {topic:?}.{hint}"))
    } else if failure.code == Reason::NoSuchGroup.into() {
        let groups = client.groups(topic).await.ok()?;
        let mut named = ["to_group", "group"].into_iter().filter_map(target);
        let group = named.find(|name| !groups.contains(&views::group::name_of(name)))?;
        let hint = did_you_mean(group, groups);
        Some(format!("no such group {group:?} on topic {topic:?}.{hint}"))
    } else {
        None
    }
}

/// A sentence, after a space, that offers the candidate nearest to `name`. Empty if none is near.
pub(crate) fn did_you_mean(name: &str, candidates: impl IntoIterator<Item = impl Into<Bytes>>) -> String {
    let candidates: Vec<Bytes> = candidates.into_iter().map(Into::into).collect();
    let nearest = views::group::nearest(name.as_bytes(), &candidates);
    nearest.map(|name| format!(" Did you mean {name:?}?")).unwrap_or_default()
}
