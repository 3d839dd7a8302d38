//! `malachi group create`, `reset` and `delete`: change a consumer group's committed positions.
//!
//! The broker changes one topic at a time. So a command for several checks them all before it changes the first, asks
//! once, and says how far it came if it fails.

use bytes::Bytes;
use client::{Client, Error, GroupMoved, GroupReset, Reason, ResetTarget};
use serde_json::json;
use views::group::{GroupDeleted, ResetEffect, name_of};

use super::consent::Consent;
use super::group::{Change, GroupArgs};
use super::group_topics::{GroupTopics, list};
use crate::failure::{self, Code};
use crate::{connect, print, units};

#[derive(Debug, clap::Args)]
#[group(id = "to", multiple = false)]
struct Position {
    /// The earliest retained record
    #[arg(long, alias = "to-earliest")]
    to_start: bool,
    /// After the latest record
    #[arg(long, alias = "to-latest")]
    to_end: bool,
    /// The first record appended at or after this time: a duration ago (10m) or RFC 3339
    /// (2026-01-31T08:00:00Z)
    #[arg(long, alias = "to-datetime", value_name = "TIME", value_parser = units::parse_time)]
    #[arg(allow_hyphen_values = true)]
    to_time: Option<u64>,
    /// The record with this id. The keys of other ranges start at its append time
    #[arg(long, value_name = "ID")]
    to_id: Option<String>,
    /// The position of another consumer group on this topic
    #[arg(long, value_name = "GROUP")]
    to_group: Option<String>,
}

/// Arguments of `group create`.
#[derive(Debug, clap::Args)]
pub(crate) struct Create {
    #[command(flatten)]
    position: Position,
    #[command(flatten)]
    target: GroupArgs,
}

/// Arguments of `group reset`.
#[derive(Debug, clap::Args)]
#[command(mut_group("to", |group| group.required(true)))]
pub(crate) struct Reset {
    #[command(flatten)]
    position: Position,
    /// The next offset to read in --partition
    #[arg(long, value_name = "OFFSET", group = "to", requires = "partition")]
    to_offset: Option<u64>,
    /// Move only this partition of a fixed topic
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Reset even if the group has native members; they continue from the new position
    #[arg(long)]
    force: bool,
    /// Show how many records the group would skip and repeat, without changing the position
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    target: GroupTopics,
}

impl Position {
    /// The other group's name, or a cursor, for [`Self::target`] to borrow.
    async fn resolve(&self, client: &Client, topic: &str) -> Result<Bytes, Error> {
        match (&self.to_group, &self.to_id) {
            (Some(group), _) => Ok(name_of(group)),
            (_, Some(id)) => client.seek_record(topic, id).await,
            _ => {
                client.seek_time(topic, self.to_time.unwrap_or(if self.to_end { u64::MAX } else { 0 })).await
            }
        }
    }

    fn target<'a>(&self, resolved: &'a [u8]) -> ResetTarget<'a> {
        if self.to_group.is_some() { ResetTarget::Group(resolved) } else { ResetTarget::Cursor(resolved) }
    }
}

pub(super) async fn create(Create { position, target }: Create) -> anyhow::Result<()> {
    let GroupArgs { topic, group, json, connect } = target;
    let client = connect.open(connect::ADMIN).await?;
    let resolved = position.resolve(&client, &topic).await?;
    let lag = match client.create_group(&topic, &name_of(&group), position.target(&resolved)).await {
        Err(Error::Refused(reason @ Reason::AlreadyExists)) => {
            let code = Code { next_step: "Move it with `malachi group reset`.", ..reason.into() };
            return Err(failure::error(code, "The consumer group already exists."));
        }
        lag => lag?,
    };
    if json {
        return Ok(print::json(&json!({ "topic": topic, "group": group, "lag": lag }))?);
    }
    Ok(print::line(&format_args!("created group {group:?} on topic {topic:?}: lag {lag}"))?)
}

/// Where a reset takes the group in one topic.
struct Destination {
    topic: String,
    /// From [`Position::resolve`].
    resolved: Bytes,
}

pub(super) async fn reset(args: Reset) -> anyhow::Result<()> {
    let target = &args.target;
    let client = target.connect.open(connect::ADMIN).await?;
    let topics = match args.option_for_one_topic() {
        Some(option) => vec![target.only_topic(&client, option).await?],
        None => target.topics(&client).await?,
    };
    if !args.dry_run {
        target.require_clear_target(&client, args.consent, &topics).await?;
    }
    let needs_preview = args.dry_run || !args.consent.is_given() || topics.len() > 1;
    let mut destinations = Vec::new();
    let mut previews = Vec::new();
    for topic in &topics {
        let refuse = |error| unchanged(target, topic, error);
        let destination = args.destination(&client, topic).await.map_err(refuse)?;
        if needs_preview {
            previews.push(args.send(&client, &destination, true).await.map_err(refuse)?);
        }
        destinations.push(destination);
    }
    if args.dry_run {
        for preview in &previews {
            args.print_line(preview)?;
        }
        return Ok(target.print_json(&previews)?);
    }
    if !args.consent.is_given() {
        args.confirm(&previews)?;
    }
    let mut results = Vec::new();
    for destination in &destinations {
        match args.send(&client, destination, false).await {
            Ok(result) => {
                args.print_line(&result)?;
                results.push(result);
            }
            Err(error) => {
                target.print_json(&results)?;
                return Err(stopped(target, "reset", &topics, results.len(), error));
            }
        }
    }
    Ok(target.print_json(&results)?)
}

impl Reset {
    /// A given option whose value has a meaning in only one topic.
    fn option_for_one_topic(&self) -> Option<&'static str> {
        if self.partition.is_some() {
            Some("--partition")
        } else {
            self.position.to_id.is_some().then_some("--to-id")
        }
    }

    async fn destination(&self, client: &Client, topic: &str) -> anyhow::Result<Destination> {
        let resolved = self.position.resolve(client, topic).await?;
        if let Some(partition) = self.partition {
            super::partitions::check_position(client, topic, partition, self.to_offset).await?;
        }
        // A reset counts from the high watermarks that the node knows. A measurement refreshes them.
        client.group_lag(topic, &self.target.name()).await?;
        Ok(Destination { topic: topic.to_owned(), resolved })
    }

    async fn send(
        &self,
        client: &Client,
        Destination { topic, resolved }: &Destination,
        dry_run: bool,
    ) -> anyhow::Result<views::group::GroupReset> {
        let to = self.to_offset.map_or(self.position.target(resolved), ResetTarget::Offset);
        let request = GroupReset { to, force: self.force, dry_run };
        let name = self.target.name();
        let GroupMoved { lag_before, lag_after, effect } =
            client.move_group(topic, &name, self.partition, request).await?;
        let group = self.target.group().to_owned();
        let effect = effect.map(ResetEffect::from);
        Ok(views::group::GroupReset { topic: topic.clone(), group, lag_before, lag_after, effect, dry_run })
    }

    fn confirm(&self, previews: &[views::group::GroupReset]) -> anyhow::Result<()> {
        let group = self.target.group();
        let before = previews.iter().map(|preview| preview.lag_before).fold(0, u64::saturating_add);
        let after = previews.iter().map(|preview| preview.lag_after).fold(0, u64::saturating_add);
        let mut place = String::new();
        if self.target.topic().is_none() {
            let topics = Vec::from_iter(previews.iter().map(|preview| preview.topic.clone()));
            place = format!(" on {}", list(&topics));
        }
        // Standard output is for what was done.
        if previews.len() > 1 && !self.target.json {
            for preview in previews {
                print::note(&self.describe(preview));
            }
        }
        let effect = match ResetEffect::total(previews) {
            Some(effect) => format!("The reset {effect}."),
            None => {
                "A broker of release 0.6 cannot tell how many records the reset skips and repeats.".to_owned()
            }
        };
        self.consent.confirm_permanent(&format!(
            "{effect} The lag of group {group:?}{place} will go from {before} to {after}, and its present position \
             will be forgotten."
        ))
    }

    fn print_line(&self, result: &views::group::GroupReset) -> std::io::Result<()> {
        if self.target.json { Ok(()) } else { print::line(&self.describe(result)) }
    }

    fn describe(&self, result: &views::group::GroupReset) -> String {
        let views::group::GroupReset { topic, group, lag_before, lag_after, effect, dry_run } = result;
        let verb = if *dry_run { "would reset" } else { "reset" };
        let part = self.partition.map(|partition| format!("partition {partition} of ")).unwrap_or_default();
        let effect = effect.map(|effect| format!("; {effect}")).unwrap_or_default();
        format!(
            "{verb} group {group:?} on {part}topic {topic:?}: lag {lag_before} before, {lag_after} after{effect}"
        )
    }
}

pub(super) async fn delete(Change { consent, target }: Change) -> anyhow::Result<()> {
    let client = target.connect.open(connect::ADMIN).await?;
    let group = target.group();
    let name = target.name();
    let topics = target.topics(&client).await?;
    target.require_clear_target(&client, consent, &topics).await?;
    let mut unread = 0_u64;
    if !consent.is_given() || topics.len() > 1 {
        for topic in &topics {
            // Report a misspelt name before asking, and running consumers before the first deletion.
            let described = client.describe_group(topic, &name).await;
            let info = described.map_err(|error| unchanged(&target, topic, error.into()))?;
            if topics.len() > 1 && !info.members.is_empty() {
                return Err(unchanged(&target, topic, Error::Refused(Reason::GroupActive).into()));
            }
            unread = unread.saturating_add(info.lag);
        }
    }
    consent.confirm_permanent(&format!(
        "Group {group:?} will lose its committed position on {}. By default, its next Kafka consumer starts at the \
         end and skips {unread} unread record(s), and a native one starts at the earliest record.",
        list(&topics)
    ))?;
    let mut results = Vec::new();
    for topic in &topics {
        if let Err(error) = client.delete_group(topic, &name).await {
            target.print_json(&results)?;
            return Err(stopped(&target, "deleted", &topics, results.len(), error.into()));
        }
        if !target.json {
            print::line(&format_args!("deleted group {group:?} on topic {topic:?}"))?;
        }
        results.push(GroupDeleted { topic: topic.clone(), group: group.to_owned(), deleted: true });
    }
    Ok(target.print_json(&results)?)
}

/// The error of a check that precedes all changes.
fn unchanged(target: &GroupTopics, topic: &str, error: anyhow::Error) -> anyhow::Error {
    let error = target.locate(topic, error);
    if target.topic().is_some() { error } else { error.context("nothing changed") }
}

/// The error of the change that followed `done_count` others. `participle` says what was done to those.
fn stopped(
    target: &GroupTopics,
    participle: &str,
    topics: &[String],
    done_count: usize,
    error: anyhow::Error,
) -> anyhow::Error {
    let (done, rest) = topics.split_at(done_count);
    let error = target.locate(&rest[0], error);
    let mut progress = Vec::new();
    if !done.is_empty() {
        progress.push(format!("the group was {participle} on {}", list(done)));
    }
    if rest.len() > 1 {
        progress.push(format!("it is unchanged on {}", list(&rest[1..])));
    }
    if progress.is_empty() {
        return error;
    }
    error.context(format!("stopped partway ({}; --topic continues with one topic)", progress.join("; ")))
}
