//! Reads the start offsets and the settings of share groups. A checkpoint stores the starts like committed offsets.
//!
//! Kafka's protocol does not show what a group has finished above its start, so a copy of Kafka repeats those records.
//! Malachi adds them in a tagged field, because one job that waits for a week holds its start. Deliveries are counted
//! anew.

use std::rc::Rc;

use bytes::Bytes;
use client::{ImportedOffset, Reason, TopicImport};
use kafka::ErrorCode;
use kafka::messages::DescribeShareGroupOffsetsRequest;
use kafka::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponsePartition, DescribeShareGroupOffsetsResponseTopic,
};
use kafka::messages::list_groups_response::ListedGroup;
use types::Codec;
use types::collections::SharedSort;
use types::mirror::{FINISHED_RUNS_TAG, FinishedRuns};
use types::settings::{self, Changes, Scope};

use crate::groups::{GroupOffsets, active};
use crate::source::check;
use crate::topic::Topic;
use crate::{Error, Importer, Mode, Result, cannot};

/// The config source of a group's own settings.
const GROUP_CONFIG: i8 = 8;
/// These decide when a record is given up, so the source's broker defaults are copied too, if they differ from ours.
const INHERITED: [&str; 2] = [settings::SHARE_DELIVERY_LIMIT, settings::SHARE_LOCK_MS];
/// Release 0.5 or 0.6 does not know these names, and so has no such setting to remove.
const NEWER: [&str; 3] = [settings::KEY_ORDER, settings::DELIVERY_DELAY_MS, settings::DELIVERY_TIME_HEADER];
/// Without one of these, a group could skip, discard or reorder a record that it would not in the source, or get it
/// early.
const ESSENTIAL: [&str; 8] = [
    settings::DELIVERY_DELAY_MS,
    settings::DELIVERY_TIME_HEADER,
    settings::KEY_ORDER,
    settings::SHARE_OFFSET_RESET,
    settings::SHARE_ISOLATION,
    settings::SHARE_DELIVERY_LIMIT,
    settings::DEAD_LETTER_TOPIC,
    settings::DEAD_LETTER_COPY,
];

/// The target can refuse a single setting for one of these. The last three concern the key order.
const REFUSALS: [Reason; 4] =
    [Reason::InvalidSetting, Reason::UpgradePending, Reason::GroupActive, Reason::WrongGroupKind];

/// A share group's settings in the source.
#[derive(Default)]
pub(crate) struct ShareSettings {
    changes: Rc<Changes>,
    /// Why `changes` may lack one of [`ESSENTIAL`].
    problem: Option<String>,
}

/// A classic group can have any protocol type, so that counts only if the list has no group types.
pub(crate) fn is_share_group(group: &ListedGroup) -> bool {
    let kind = if group.group_type.is_empty() { &group.protocol_type } else { &group.group_type };
    kind.eq_ignore_ascii_case("share")
}

impl Importer<'_> {
    pub(crate) async fn read_share_group(
        &self,
        broker: &str,
        group: &ListedGroup,
    ) -> Result<Vec<GroupOffsets>> {
        let name = group.group_id.as_str();
        let subject = format!("share group {name:?}");
        let mut all = match self.read_starts(broker, group, &subject).await {
            // The source may be too old to describe them. That must not hold up the other groups.
            Err(Error::Source(cause)) if self.options.mode != Mode::Finish => {
                self.warn(format!("{subject} is not copied: {cause}"));
                return Ok(Vec::new());
            }
            result => result?,
        };
        if all.is_empty() {
            return Ok(all);
        }
        let warn = |cause: String| self.warn(format!("a setting of {subject} is not copied: {cause}"));
        let found = Rc::new(match self.source.group_configs(name).await {
            Ok(configs) => settings_of(&configs, warn),
            Err(Error::Source(cause)) => ShareSettings { problem: Some(cause), ..ShareSettings::default() },
            Err(error) => return Err(error),
        });
        for read in &mut all {
            read.share_settings = Some(Rc::clone(&found));
        }
        Ok(all)
    }

    /// Leaves the settings empty.
    async fn read_starts(
        &self,
        broker: &str,
        group: &ListedGroup,
        subject: &str,
    ) -> Result<Vec<GroupOffsets>> {
        let topics = self.describe_starts(broker, group, subject).await?;
        if topics.is_empty() {
            self.warn(format!("{subject} has no topic that this user may describe, and is not copied"));
        }
        // A topic is listed from its first assignment on.
        let has_members = !matches!(group.group_state.as_str(), "Empty" | "Dead");
        let mut all = Vec::new();
        for described in topics {
            let Some(topic) = self.unfinished_topic(&described.topic_name) else { continue };
            if has_members && self.options.mode == Mode::Finish {
                return Err(active(subject, &topic));
            }
            let offsets = valid_starts(subject, &described.partitions)?;
            let name = group.group_id.as_str().to_owned();
            let finished = finished_runs(subject, &described)?;
            all.push(GroupOffsets {
                group: name,
                topic,
                offsets,
                finished,
                share_settings: Some(Rc::default()),
            });
        }
        Ok(all)
    }

    async fn describe_starts(
        &self,
        broker: &str,
        group: &ListedGroup,
        subject: &str,
    ) -> Result<Vec<DescribeShareGroupOffsetsResponseTopic>> {
        let asked = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(group.group_id.clone())
            .with_topics(None)
            .with_unknown_tagged_field(FINISHED_RUNS_TAG, Bytes::new());
        let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![asked]);
        let found = self.source.call(broker, |_| request).await?.groups.pop().unwrap_or_default();
        if found.error_code != ErrorCode::GroupIdNotFound.code() {
            check(found.error_code, &subject)?;
        }
        Ok(found.topics)
    }

    /// Sends a group's start offsets to the target, and its `finished` runs if the target can take them.
    pub(crate) async fn store_share_progress(
        &self,
        target: &TopicImport,
        group: &str,
        starts: &[u64],
        finished: FinishedRuns,
    ) -> std::result::Result<(), client::Error> {
        if !finished.is_empty() {
            match target.set_share_progress(group, starts, finished).await {
                Err(error)
                    if matches!(error.reason(), Some(Reason::UpgradePending | Reason::MalformedRequest)) =>
                {
                    self.warn(format!(
                        "share group {group:?} repeats here what it has finished above its start offsets, until this \
                         cluster has a finalized upgrade to release 0.7"
                    ));
                }
                result => return result,
            }
        }
        target.set_share_starts(group, starts).await
    }

    /// Sends the settings to the target. After [`Error::GroupSettings`], the caller should still store the starts:
    /// without them, a forced promotion would skip the group's whole backlog.
    pub(crate) async fn store_share_settings(
        &self,
        topic: &Topic,
        group: &str,
        found: &ShareSettings,
    ) -> Result<()> {
        let problem = match self.store_changes(topic, group, &found.changes).await {
            Ok(()) => found.problem.clone(),
            Err(error) if error.is_temporary() => return Err(error),
            Err(error) => Some(error.to_string()),
        };
        let Some(problem) = problem else { return Ok(()) };
        Err(Error::GroupSettings(format!(
            "share group {group:?} lacks its settings here, and could discard records, reorder them or \
             get them early: {problem} (remove that cause, or leave the group out with --exclude-groups)"
        )))
    }

    /// Does nothing if they are unchanged or this is a dry run.
    async fn store_changes(&self, topic: &Topic, group: &str, changes: &Rc<Changes>) -> Result<()> {
        if changes.is_empty() || self.share_settings.borrow().get(group) == Some(changes) {
            return Ok(());
        }
        if let Some(Some(target)) = changes.get(settings::DEAD_LETTER_TOPIC)
            && !target.is_empty()
        {
            self.warn(format!(
                "share group {group:?} writes its dead letters with the permissions of this import's user, and \
                 needs topic {target:?} here"
            ));
        }
        if self.options.mode == Mode::DryRun {
            return Ok(());
        }
        let target = topic.at(&self.checkpoint_client);
        let mut result = target.configure_group(group, Changes::clone(changes)).await;
        // One value that this cluster refuses must not cost the others.
        if result.as_ref().is_err_and(is_refusal) {
            result = self.store_each_setting(topic, group, changes).await;
        }
        result.map_err(cannot("configure", format!("{group:?}")))?;
        self.share_settings.borrow_mut().insert(group.to_owned(), Rc::clone(changes));
        Ok(())
    }

    async fn store_each_setting(
        &self,
        topic: &Topic,
        group: &str,
        changes: &Changes,
    ) -> std::result::Result<(), client::Error> {
        let target = topic.at(&self.checkpoint_client);
        let mut essential = Ok(());
        for (name, value) in changes {
            match target.configure_group(group, Changes::from([(name.clone(), value.clone())])).await {
                // A group that stays ordered does no harm either.
                Err(error) if is_refusal(&error) && NEWER.contains(&name.as_str()) && value.is_none() => {}
                Err(error) if is_refusal(&error) => {
                    self.warn(format!("this cluster refuses the {name} of share group {group:?}"));
                    if ESSENTIAL.contains(&name.as_str()) {
                        essential = Err(error);
                    }
                }
                result => result?,
            }
        }
        essential
    }
}

fn is_refusal(error: &client::Error) -> bool {
    error.reason().is_some_and(|reason| REFUSALS.contains(&reason))
}

/// Empty unless the source is Malachi.
fn finished_runs(subject: &str, topic: &DescribeShareGroupOffsetsResponseTopic) -> Result<FinishedRuns> {
    let Some(field) = topic.unknown_tagged_fields.get(&FINISHED_RUNS_TAG) else {
        return Ok(FinishedRuns::new());
    };
    FinishedRuns::from_bytes(field.clone())
        .map_err(|error| Error::Source(format!("the finished records of {subject} cannot be read: {error}")))
}

/// The part of `finished` that the copy has. The offsets after its end may go to other records, if the source is lost.
pub(crate) fn finished_within(topic: &Topic, finished: &FinishedRuns) -> FinishedRuns {
    let mut within = FinishedRuns::new();
    for (&number, runs) in finished {
        let end = topic.partitions.get(number as usize).map_or(0, |partition| partition.copied.get());
        let copied = runs.iter().filter(|run| run.start < end);
        let runs = Vec::from_iter(copied.map(|run| run.start..run.end.min(end)));
        if !runs.is_empty() {
            within.insert(number, runs);
        }
    }
    within
}

fn valid_starts(
    subject: &str,
    partitions: &[DescribeShareGroupOffsetsResponsePartition],
) -> Result<Vec<ImportedOffset>> {
    let mut all = Vec::new();
    for partition in partitions {
        check(partition.error_code, &subject)?;
        let Ok(offset) = u64::try_from(partition.start_offset) else { continue };
        let partition = partition.partition_index.cast_unsigned();
        all.push(ImportedOffset { partition, offset, metadata: String::new() });
    }
    all.shared_sort_by_key(|start| start.partition);
    Ok(all)
}

/// What makes a share group's settings here equal to the source's `configs`. Those that the source lacks stay.
fn settings_of(configs: &[DescribeConfigsResourceResult], mut warn: impl FnMut(String)) -> ShareSettings {
    let mut changes = Changes::new();
    let mut problem = None;
    if !configs.iter().any(|config| config.name.as_str() == settings::SHARE_DELIVERY_LIMIT) {
        warn(format!("Kafka shows no {}, so compare that of its brokers", settings::SHARE_DELIVERY_LIMIT));
    }
    for config in configs {
        let name = config.name.as_str();
        let value = config.value.as_deref().unwrap_or_default().trim();
        if !settings::needs_share_groups(name, value) {
            continue;
        }
        let default = settings::definition(name).map(|definition| definition.default);
        let is_set = if name == settings::KEY_ORDER {
            // A cluster whose upgrade is not finalized would refuse even `false`.
            settings::is_true(value)
        } else {
            config.config_source == GROUP_CONFIG || INHERITED.contains(&name) && default != Some(value)
        };
        let wanted = is_set.then_some(value);
        match settings::check(Scope::Group, name, wanted) {
            Ok(()) => _ = changes.insert(name.to_owned(), wanted.map(str::to_owned)),
            Err(error) if is_set && ESSENTIAL.contains(&name) => problem = Some(error.to_string()),
            Err(error) if is_set => warn(error.to_string()),
            Err(_) => {}
        }
    }
    ShareSettings { changes: Rc::new(changes), problem }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT_CONFIG: i8 = 5;

    fn config(name: &'static str, value: &'static str, source: i8) -> DescribeConfigsResourceResult {
        DescribeConfigsResourceResult::default()
            .with_name(name.into())
            .with_value(Some(value.into()))
            .with_config_source(source)
    }

    #[test]
    fn own_and_unusual_values_are_set_and_the_other_share_settings_removed() {
        let configs = [
            config(settings::DEAD_LETTER_TOPIC, "dead", GROUP_CONFIG),
            config(settings::SHARE_DELIVERY_LIMIT, "9", DEFAULT_CONFIG),
            config(settings::SHARE_LOCK_MS, "30000", DEFAULT_CONFIG),
            config(settings::SHARE_LOCKS, "1", GROUP_CONFIG),
            config("share.unknown", "1", DEFAULT_CONFIG),
            config(settings::CONSUMER_SESSION_MS, "50000", GROUP_CONFIG),
        ];
        let mut warnings = Vec::new();
        let found = settings_of(&configs, |text| warnings.push(text));
        let expected = Changes::from([
            (settings::DEAD_LETTER_TOPIC.to_owned(), Some("dead".to_owned())),
            (settings::SHARE_DELIVERY_LIMIT.to_owned(), Some("9".to_owned())),
            (settings::SHARE_LOCK_MS.to_owned(), None),
        ]);
        assert_eq!(*found.changes, expected);
        assert_eq!(found.problem, None);
        assert_eq!(warnings.len(), 1, "{warnings:?}");
    }

    #[test]
    fn key_order_is_set_only_if_it_is_on() {
        for (value, expected) in [("true", Some("true")), ("false", None)] {
            let found = settings_of(&[config(settings::KEY_ORDER, value, GROUP_CONFIG)], drop);
            assert_eq!(found.changes[settings::KEY_ORDER].as_deref(), expected);
        }
    }

    #[test]
    fn invalid_value_that_decides_about_dead_records_is_more_than_a_warning() {
        let configs = [config(settings::SHARE_DELIVERY_LIMIT, "100000", GROUP_CONFIG)];
        let found = settings_of(&configs, |text| panic!("{text}"));
        assert!(found.problem.is_some_and(|text| text.contains(settings::SHARE_DELIVERY_LIMIT)));
    }
}
