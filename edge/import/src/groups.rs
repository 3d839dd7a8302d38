//! Copies the committed offsets of consumer groups. Each broker lists the groups that it coordinates.
//!
//! A consumer without an offset follows `auto.offset.reset` when it restarts on the copy, and by default skips all that
//! the partition holds. Where a group has not committed in a topic that it consumes, it therefore gets the partition's
//! first retained offset. Only a group that has never committed anything is left out: it may not use offsets at all.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use bytes::Bytes;
use client::{ImportedOffset, Reason};
use kafka::ErrorCode;
use kafka::consumer::assigned_partitions;
use kafka::messages::list_groups_response::ListedGroup;
use kafka::messages::offset_fetch_response::OffsetFetchResponsePartition;
use kafka::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, ListGroupsRequest, OffsetFetchRequest,
};
use types::collections::SharedSort;
use types::mirror::FinishedRuns;

use crate::attach::describe_mirror;
use crate::entries::Status;
use crate::share_groups::{ShareSettings, finished_within, is_share_group};
use crate::source::check;
use crate::topic::Topic;
use crate::{Error, Importer, Mode, Result, cannot, concurrently};

/// The first version of `OffsetFetch` that reports open transactions.
const STABLE_OFFSETS_VERSION: i16 = 7;
/// No ACL is expected to name this group, so only a grant on all groups shows it.
const PROBE_GROUP: &str = "~malachi-import-probe";

/// What one group has committed on one topic of the source.
#[derive(Clone)]
pub(crate) struct GroupOffsets {
    pub(crate) group: String,
    pub(crate) topic: Rc<str>,
    /// Sorted by partition.
    pub(crate) offsets: Vec<ImportedOffset>,
    /// What a share group has finished above its `offsets`.
    pub(crate) finished: FinishedRuns,
    /// Set for a share group, whose `offsets` are its start offsets.
    pub(crate) share_settings: Option<Rc<ShareSettings>>,
}

/// Hashes of what the target last got for a group on a topic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sent {
    commits: u64,
    /// Of the partitions without a commit.
    starts: u64,
}

impl Importer<'_> {
    pub(crate) async fn read_groups(&self) -> Result<Vec<GroupOffsets>> {
        if self.source.lacks_coordinator.get() {
            return Err(Error::Unavailable(
                "a partition of __consumer_offsets has no leader in Kafka".to_owned(),
            ));
        }
        self.check_groups_are_visible().await?;
        let mut all = Vec::new();
        for broker in &self.source.brokers() {
            let list = self.source.call(broker, |_| ListGroupsRequest::default()).await?;
            check(list.error_code, &"the list of groups")?;
            let selected = list.groups.iter().filter(|it| self.options.groups.contains(&it.group_id));
            let read = concurrently(selected.map(|group| self.read_group(broker, group))).await?;
            all.extend(read.into_iter().flatten());
        }
        Ok(all)
    }

    /// Unless the user may describe the cluster, Kafka silently leaves out the groups that it may not describe.
    async fn check_groups_are_visible(&self) -> Result<()> {
        let may_describe_cluster = self.source.may_describe_cluster().await?;
        if may_describe_cluster == Some(true) {
            return Ok(());
        }
        let problem =
            "Kafka hides the groups that this user may not describe, and their offsets are not copied";
        let needs_all = self.options.mode == Mode::Finish && self.options.groups.include.is_none();
        if needs_all && (may_describe_cluster == Some(false) || self.is_probe_denied().await?) {
            return Err(Error::Refused(format!(
                "{problem} (grant Describe on the cluster and the groups, or accept the visible ones with --groups '.*')"
            )));
        }
        self.warn(format!("{problem}; Describe on the cluster shows all"));
        Ok(())
    }

    /// Kafka checks the permission before it looks for the group's coordinator.
    async fn is_probe_denied(&self) -> Result<bool> {
        let request =
            OffsetFetchRequest::default().with_group_id(kafka::string(PROBE_GROUP).into()).with_topics(None);
        let response = self.source.call(&self.source.any_broker()?, |_| request).await?;
        Ok(response.error_code == ErrorCode::GroupAuthorizationFailed.code())
    }

    async fn read_group(&self, broker: &str, group: &ListedGroup) -> Result<Vec<GroupOffsets>> {
        let name = group.group_id.as_str();
        let is_final = self.options.mode == Mode::Finish;
        let subject = format!("group {name:?}");
        if is_share_group(group) {
            return Box::pin(self.read_share_group(broker, group)).await;
        }
        // A member may not have committed yet, so the members are read first.
        let assigned = self.assigned_topics(broker, group, &subject).await?;
        if is_final && let Some(topic) = assigned.iter().flatten().next() {
            return Err(active(&subject, topic));
        }
        let request = OffsetFetchRequest::default().with_group_id(group.group_id.clone()).with_topics(None);
        let request = |version| request.with_require_stable(is_final && version >= STABLE_OFFSETS_VERSION);
        let response = self.source.call(broker, request).await?;
        if response.error_code != ErrorCode::GroupIdNotFound.code() {
            check(response.error_code, &subject)?;
        }
        let has_commits =
            response.topics.iter().flat_map(|it| &it.partitions).any(|it| it.committed_offset >= 0);
        let mut all = Vec::new();
        for committed in response.topics {
            let Some(topic) = self.unfinished_topic(&committed.name) else { continue };
            let offsets = valid_offsets(&subject, committed.partitions)?;
            if is_final && assigned.is_some() {
                return Err(active(&subject, &topic));
            }
            if !offsets.is_empty() {
                all.push(GroupOffsets {
                    group: name.to_owned(),
                    topic,
                    offsets,
                    finished: FinishedRuns::new(),
                    share_settings: None,
                });
            }
        }
        for topic in assigned.into_iter().flatten() {
            if has_commits && !all.iter().any(|read| read.topic == topic) {
                all.push(GroupOffsets {
                    group: name.to_owned(),
                    topic,
                    offsets: Vec::new(),
                    finished: FinishedRuns::new(),
                    share_settings: None,
                });
            }
        }
        Ok(all)
    }

    /// Sends the offsets to the target, unless they are unchanged or this is a dry run.
    pub(crate) async fn store_group(&self, topic: &Topic, read: &GroupOffsets) -> Result<()> {
        let is_final = self.options.mode == Mode::Finish;
        let subject = format!("group {:?}", read.group);
        let mut offsets = self.within_copy(&subject, topic, &read.offsets);
        let starts = self.starts_without_commit(&subject, topic, &offsets)?;
        let is_share = read.share_settings.is_some();
        // First, so that the group never runs here without its dead-letter topic.
        let mut configured = Ok(());
        if let Some(settings) = &read.share_settings {
            match Box::pin(self.store_share_settings(topic, &read.group, settings)).await {
                Err(error @ Error::GroupSettings(_)) => configured = Err(error),
                result => result?,
            }
        }
        let key = (read.group.clone(), topic.name.clone());
        let finished = finished_within(topic, &read.finished);
        let sent = Sent { commits: hash((is_share, &finished), &offsets), starts: hash(is_share, &starts) };
        let last_sent = self.groups.borrow().get(&key).copied();
        // A consumer that assigns its own partitions is no member, and shows only by its commits.
        if is_final && last_sent.is_some_and(|last| last.commits != sent.commits) {
            return Err(active(&subject, &topic.name));
        }
        if last_sent != Some(sent) && self.options.mode != Mode::DryRun {
            offsets.extend(starts);
            offsets.shared_sort_by_key(|it| it.partition);
            let target = topic.at(&self.checkpoint_client);
            let result = if is_share {
                let starts = Vec::from_iter(offsets.iter().map(|it| it.offset));
                Box::pin(self.store_share_progress(&target, &read.group, &starts, finished)).await
            } else {
                target.set_offsets(&read.group, offsets).await
            };
            if let Some(obstacle) = result.as_ref().err().and_then(|error| obstacle(error, topic, is_share)) {
                let problem = format!("{subject} {obstacle}, so its offsets are not copied");
                if is_final {
                    return Err(Error::Refused(problem));
                }
                self.warn(problem);
                self.groups.borrow_mut().remove(&key);
                return Ok(());
            }
            result.map_err(cannot("set the offsets of", &subject))?;
        }
        self.groups.borrow_mut().insert(key, sent);
        configured
    }

    /// The first retained offset of each partition that the `sorted` commits lack. A lower one would be out of range,
    /// which is as bad as none.
    fn starts_without_commit(
        &self,
        group: &str,
        topic: &Topic,
        sorted: &[ImportedOffset],
    ) -> Result<Vec<ImportedOffset>> {
        let mut starts = Vec::new();
        let mut with_records = Vec::new();
        for partition in &topic.partitions {
            let log = &partition.log;
            if sorted.binary_search_by_key(&partition.index(), |commit| commit.partition).is_ok() {
                continue;
            }
            if let Some(error) = &log.error {
                return Err(error.clone());
            }
            let offset = log.start.min(partition.copied.get());
            starts.push(ImportedOffset { partition: partition.index(), offset, metadata: String::new() });
            if log.start < log.last_stable {
                with_records.push(log.index);
            }
        }
        if let Some(first) = with_records.first()
            && matches!(self.options.mode, Mode::DryRun | Mode::Finish)
        {
            let count = with_records.len();
            self.warn(format!(
                "{group} has no commit in {count} partition(s) of {topic}, such as {first}, and gets all their records"
            ));
        }
        Ok(starts)
    }

    /// No offset passes the copy's end. If the source were lost, the group would skip new records up to it.
    fn within_copy(&self, group: &str, topic: &Topic, committed: &[ImportedOffset]) -> Vec<ImportedOffset> {
        let is_final = self.options.mode == Mode::Finish;
        let mut all = Vec::new();
        for commit in committed {
            let Some(partition) = topic.partitions.get(commit.partition as usize) else { continue };
            let end = partition.copied.get();
            if is_final && commit.offset > end {
                self.warn(format!("{group} is beyond the end of {}, and resumes at that end", partition.log));
            } else if is_final && commit.offset < end && topic.is_compacted {
                self.warn(format!(
                    "{group} has not read all of {topic}, whose overwritten values may be compacted sooner than in Kafka"
                ));
            }
            all.push(ImportedOffset { offset: commit.offset.min(end), ..commit.clone() });
        }
        all
    }

    /// The unfinished topics that the group's members are assigned. `None` if it has no members.
    async fn assigned_topics(
        &self,
        broker: &str,
        group: &ListedGroup,
        subject: &str,
    ) -> Result<Option<BTreeSet<Rc<str>>>> {
        if matches!(group.group_state.as_str(), "Empty" | "Dead") {
            return Ok(None);
        } else if group.group_type.eq_ignore_ascii_case("consumer") {
            return self.topics_of_consumers(broker, group, subject).await.map(Some);
        }
        let request = DescribeGroupsRequest::default().with_groups(vec![group.group_id.clone()]);
        let found = self.source.call(broker, |_| request).await?.groups.pop().unwrap_or_default();
        if found.error_code != ErrorCode::GroupIdNotFound.code() {
            check(found.error_code, &subject)?;
        }
        let assigned = found.members.iter().filter_map(|it| assigned_partitions(&it.member_assignment));
        let topics = assigned.flatten().filter_map(|it| self.unfinished_topic(it.0)).collect();
        // Before Kafka 2.6, the list has no states.
        Ok((!group.group_state.is_empty() || !found.members.is_empty()).then_some(topics))
    }

    /// `DescribeGroups` omits the members of a KIP-848 group.
    async fn topics_of_consumers(
        &self,
        broker: &str,
        group: &ListedGroup,
        subject: &str,
    ) -> Result<BTreeSet<Rc<str>>> {
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![group.group_id.clone()]);
        let found = self.source.call(broker, |_| request).await?.groups.pop().unwrap_or_default();
        match ErrorCode::try_from_code(found.error_code) {
            Some(ErrorCode::GroupIdNotFound) => {}
            // Another application's group must not block the import.
            Some(ErrorCode::TopicAuthorizationFailed) => {
                self.warn(format!("{subject} has members, but this user may not describe all their topics"));
            }
            _ => check(found.error_code, &subject)?,
        }
        let assignments = found.members.iter().flat_map(|it| [&it.assignment, &it.target_assignment]);
        let topics = assignments.flat_map(|it| &it.topic_partitions);
        Ok(topics.filter_map(|it| self.unfinished_topic(&it.topic_name)).collect())
    }

    pub(crate) fn unfinished_topic(&self, name: &str) -> Option<Rc<str>> {
        let entries = self.entries.borrow();
        entries
            .get(name)
            .filter(|entry| entry.status != Status::Finished)
            .map(|entry| entry.original.name.clone())
    }

    /// Has the offsets sent again that the target has lost by the deletion of a group, or by a restore.
    pub(crate) async fn forget_lost_groups(&self, topic: &Topic, wanted: &[GroupOffsets]) -> Result<()> {
        if self.options.mode != Mode::Follow || wanted.is_empty() {
            return Ok(());
        }
        let client = &self.checkpoint_client;
        let stored = client.groups(&topic.name).await.map_err(cannot("list the groups of", topic))?;
        let mirror = describe_mirror(client, &topic.name).await?;
        let may_be_restored = mirror.is_some_and(|import| import.progress.checkpoint_at.is_none());
        for GroupOffsets { group, .. } in wanted {
            if may_be_restored {
                self.share_settings.borrow_mut().remove(group);
            }
            if may_be_restored || stored.binary_search(&Bytes::from(group.clone())).is_err() {
                self.groups.borrow_mut().remove(&(group.clone(), topic.name.clone()));
            }
        }
        Ok(())
    }

    /// Has all offsets on the topic sent again.
    pub(crate) fn forget_groups(&self, name: &str) {
        self.groups.borrow_mut().retain(|(_, topic), _| &**topic != name);
        self.share_settings.borrow_mut().clear();
    }
}

fn hash(context: impl Hash, offsets: &[ImportedOffset]) -> u64 {
    let mut hasher = DefaultHasher::new();
    context.hash(&mut hasher);
    for ImportedOffset { partition, offset, metadata } in offsets {
        (partition, offset, metadata).hash(&mut hasher);
    }
    hasher.finish()
}

/// Describes a refusal that lasts until the operator acts.
fn obstacle(error: &client::Error, topic: &Topic, is_share: bool) -> Option<String> {
    match error.reason()? {
        Reason::GroupActive | Reason::WrongGroupKind => Some(format!("already consumes {topic} here")),
        // Release 0.4 cannot decode the request.
        Reason::UpgradePending | Reason::MalformedRequest if is_share => {
            Some("is a share group, which needs a finalized upgrade to release 0.5 or later".to_owned())
        }
        _ => None,
    }
}

fn valid_offsets(group: &str, committed: Vec<OffsetFetchResponsePartition>) -> Result<Vec<ImportedOffset>> {
    let mut all = Vec::new();
    for commit in committed {
        check(commit.error_code, &group)?;
        let Ok(offset) = u64::try_from(commit.committed_offset) else { continue };
        let metadata = commit.metadata.unwrap_or_default().to_string();
        all.push(ImportedOffset { partition: commit.partition_index.cast_unsigned(), offset, metadata });
    }
    all.shared_sort_by_key(|commit| commit.partition);
    Ok(all)
}

pub(crate) fn active(group: &str, topic: &str) -> Error {
    Error::Active(format!("{group} still consumes topic {topic:?} in Kafka"))
}
