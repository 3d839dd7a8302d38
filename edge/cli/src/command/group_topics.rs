//! Finds the topics on which a command acts that names a consumer group, with or without a topic.
//!
//! A group has a position in each of its topics, and the broker has one request for each. Without a topic, JSON output
//! is an array, also for one topic, so that its shape does not depend on what the group reads.

use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use client::{Client, Error, Reason};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::consent::Consent;
use crate::connect::ConnectArgs;
use crate::{failure, print};

/// A message names no more topics than this.
const TOPICS_NAMED_MAX: usize = 20;
/// In a cluster with more topics, a group without a position is found only by naming its topic.
const TOPICS_SEARCHED_MAX: u32 = 500;
const QUERIES_IN_FLIGHT: usize = 16;

/// Arguments of the commands that act on a group in one or all of its topics.
#[derive(Debug, clap::Args)]
pub(crate) struct GroupTopics {
    /// Consumer group name. `TOPIC GROUP` is short for `GROUP --topic TOPIC`
    #[arg(value_parser = parse_first_name)]
    group: String,
    /// With this, the first name is the topic's.
    #[arg(hide = true, value_name = "GROUP", conflicts_with_all = ["topic", "all_topics"])]
    group_after_topic: Option<String>,
    /// Only this topic (default: all topics of the group)
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    topic: Option<String>,
    /// All topics of the group. With --yes, a group that has several needs this or a topic
    #[arg(long, hide = true, conflicts_with = "topic")]
    all_topics: bool,
    /// Print JSON. Without a topic, that is an array with an object for each topic
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
}

impl GroupTopics {
    /// The group's name or id, as it was typed.
    pub(super) fn group(&self) -> &str {
        self.group_after_topic.as_ref().unwrap_or(&self.group)
    }

    /// The group's name for requests.
    pub(super) fn name(&self) -> Bytes {
        views::group::name_of(self.group())
    }

    /// The topic, if the command line names one.
    pub(super) fn topic(&self) -> Option<&str> {
        if self.group_after_topic.is_some() { Some(&self.group) } else { self.topic.as_deref() }
    }

    /// The named topic, or else those of the group that the user may see, sorted. Fails if there is none.
    pub(super) async fn topics(&self, client: &Client) -> anyhow::Result<Vec<String>> {
        if let Some(topic) = self.topic() {
            return Ok(vec![topic.to_owned()]);
        }
        let rows = client.group_states(None, Some(&self.name())).await?;
        let mut topics = Vec::from_iter(rows.into_iter().map(|row| row.topic));
        if topics.is_empty() {
            topics = topics_with_members(client, &self.name()).await?;
        }
        if topics.is_empty() { Err(Error::Refused(Reason::NoSuchGroup).into()) } else { Ok(topics) }
    }

    /// Fails if `--yes` would change `topics` although the one name may be what an empty variable has left of
    /// `TOPIC GROUP`. Without `--yes`, the question names the group and its topics.
    pub(super) async fn require_clear_target(
        &self,
        client: &Client,
        consent: Consent,
        topics: &[String],
    ) -> anyhow::Result<()> {
        if !consent.is_given() || self.topic().is_some() || self.all_topics {
            return Ok(());
        }
        let group = self.group();
        anyhow::ensure!(
            topics.len() == 1,
            failure::usage(format!(
                "nothing changed; group {group:?} has {}, so --yes needs --topic or --all-topics",
                list(topics)
            ))
        );
        let first_with_prefix = client.list_topics(group, None, 1).await?.topics;
        anyhow::ensure!(
            first_with_prefix.iter().all(|topic| topic.name != group),
            failure::usage(format!(
                "nothing changed; {group:?} names both a topic and a group, so --yes needs a second name. The \
                 group has {}; if you mean it, add --topic",
                list(topics)
            ))
        );
        Ok(())
    }

    /// Like [`Self::topics`], but fails if there are several. `subject` is the command or option that needs one.
    pub(super) async fn only_topic(&self, client: &Client, subject: &str) -> anyhow::Result<String> {
        let mut topics = self.topics(client).await?;
        anyhow::ensure!(
            topics.len() == 1,
            failure::usage(format!(
                "{subject} applies to one topic, and group {:?} has {}; choose one with --topic",
                self.group(),
                list(&topics)
            ))
        );
        Ok(topics.remove(0))
    }

    /// Says on which topic `error` occurred, unless the command line does.
    pub(super) fn locate(&self, topic: &str, error: impl Into<anyhow::Error>) -> anyhow::Error {
        let error = error.into();
        if self.topic().is_some() { error } else { error.context(format!("on topic {topic:?}")) }
    }

    /// Calls `show` for each topic, which prints text under a line with the topic, or returns its JSON.
    ///
    /// A topic that fails does not hide the others. The first failure is returned at the end.
    pub(super) async fn show_each<View: serde::Serialize>(
        &self,
        client: &Client,
        show: impl AsyncFn(&str) -> anyhow::Result<Option<View>>,
    ) -> anyhow::Result<()> {
        let mut views = Vec::new();
        let mut first_failure = None;
        for (index, topic) in self.topics(client).await?.iter().enumerate() {
            if self.topic().is_none() && !self.json {
                if index > 0 {
                    print::empty_placeholder("")?;
                }
                print::line(&format_args!("topic{}{}", print::separator(), print::printable(topic)))?;
            }
            match show(topic).await {
                Ok(view) => views.extend(view),
                Err(error) if first_failure.is_none() => first_failure = Some(self.locate(topic, error)),
                Err(error) => print::note(&format_args!("warning: {:#}", self.locate(topic, error))),
            }
        }
        self.print_json(&views)?;
        first_failure.map_or(Ok(()), Err)
    }

    /// With `--json`, prints the results of the topics that have one.
    pub(super) fn print_json(&self, views: &[impl serde::Serialize]) -> std::io::Result<()> {
        match views.first() {
            Some(view) if self.json && self.topic().is_some() => print::json(view),
            Some(_) if self.json => print::json(&views),
            _ => Ok(()),
        }
    }
}

/// An empty one comes from a script's variable. The group whose name is empty needs the form `TOPIC ''`.
fn parse_first_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        Err("the first name, a group's or a topic's, cannot be empty")
    } else {
        Ok(text.to_owned())
    }
}

/// No list has a group before its first commit, which is just when its owner asks why nothing happens. So this asks
/// each topic, or warns that there are too many. Fails if a topic cannot say.
async fn topics_with_members(client: &Client, group: &[u8]) -> anyhow::Result<Vec<String>> {
    let page = client.list_topics("", None, TOPICS_SEARCHED_MAX).await?;
    if page.more {
        print::note(&format_args!(
            "warning: among more than {TOPICS_SEARCHED_MAX} topics, a group that has yet to commit is found only with \
             --topic"
        ));
        return Ok(Vec::new());
    }
    let check = |topic: String| async move {
        match client.describe_group(&topic, group).await {
            Ok(_) => Ok(Some(topic)),
            Err(Error::Refused(Reason::NoSuchGroup | Reason::NoSuchTopic | Reason::PermissionDenied)) => {
                Ok(None)
            }
            Err(error) => {
                let context =
                    format!("cannot tell whether the group reads topic {topic:?} (--topic asks only one)");
                Err(anyhow::Error::from(error).context(context))
            }
        }
    };
    let names = page.topics.iter().map(|topic| print::lossy(&topic.name));
    let found: Vec<Option<String>> =
        stream::iter(names).map(check).buffered(QUERIES_IN_FLIGHT).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// For example, `topic "a"` or `topics "a", "b"`.
pub(super) fn list(topics: &[String]) -> String {
    let mut names = Vec::from_iter(topics.iter().take(TOPICS_NAMED_MAX).map(|topic| format!("{topic:?}")));
    if topics.len() > TOPICS_NAMED_MAX {
        names.push(format!("and {} more", topics.len() - TOPICS_NAMED_MAX));
    }
    let noun = if topics.len() == 1 { "topic" } else { "topics" };
    format!("{noun} {}", names.join(", "))
}
