//! Admin API for topics, ranges, consumer groups, users and ACLs, with helpers that follow pagination.

use std::net::IpAddr;

use bytes::Bytes;
use types::TopicId;
use wire::request::{Acl, ResetGroup};
use wire::response::{
    Grant, GroupInfo, GroupLag, GroupNames, GroupProgress, GroupRow, KafkaGroup, NextRecord, NextRecords,
    RangeInfo, ResetEffect, ShareGroup, TopicInfo, TopicMeasure, TopicSummaries, TopicSummary, UserDetails,
    UserDetailsPage, UserPage, UserV2,
};
use wire::trash::TrashPage;
use wire::{Payload, Reason, Request, Str};

use super::Client;
use super::client::string;
use crate::Error;
use crate::link::unexpected_payload;
use crate::topic_setup::{self, Requester, SetupError, TopicSettings};

/// Items requested per page when fetching a complete list.
pub(super) const PAGE_SIZE: u32 = 1000;

/// The result of [`Client::move_group`], or of its dry run. It covers all partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupMoved {
    /// Upper bound on the lag before the reset, in records.
    pub lag_before: u64,
    /// Upper bound on the lag after it.
    pub lag_after: u64,
    /// `None` if the broker is of release 0.6.
    pub effect: Option<ResetEffect>,
}

/// Parameters of [`Client::reset_group`].
#[derive(Clone, Copy, Debug)]
pub struct GroupReset<'a> {
    /// The new committed position.
    pub to: ResetTarget<'a>,
    /// Reset the group even if it has active members.
    pub force: bool,
    /// Report the resulting lag without changing the position.
    pub dry_run: bool,
}

impl GroupReset<'_> {
    fn into_request(self, topic: &str, group: &[u8]) -> ResetGroup {
        let Self { to, force, dry_run } = self;
        let (cursor, source_group) = match to {
            ResetTarget::Cursor(cursor) => (string(cursor), None),
            ResetTarget::Group(other) => (None, string(other)),
            ResetTarget::Offset(_) => (None, None),
        };
        ResetGroup { topic: text(topic), group: string(group), cursor, source_group, force, dry_run }
    }
}

/// The position that a consumer group is reset to.
#[derive(Clone, Copy, Debug)]
pub enum ResetTarget<'a> {
    /// The next offset to read. Only [`Client::reset_partition`] accepts it.
    Offset(u64),
    /// A cursor of the same topic. It must not have been issued to a group member.
    Cursor(&'a [u8]),
    /// The committed position of another consumer group on the same topic.
    Group(&'a [u8]),
}

impl crate::replay::Timer for Client {
    async fn sleep(duration: std::time::Duration) {
        tokio::time::sleep(duration).await;
    }
}

impl Requester for Client {
    type Error = Error;

    async fn send(&mut self, request: Request) -> Result<Payload, Error> {
        self.call(request).await
    }

    fn refusal(reason: Reason) -> Error {
        Error::Refused(reason)
    }

    fn is_refusal(error: &Error, reason: Reason) -> bool {
        error.reason() == Some(reason)
    }
}

impl Client {
    /// Creates a topic whose keys hash to `2^keyspace_bits` tokens. Pass 0 for the broker's default.
    pub async fn create_topic(&self, topic: &str, keyspace_bits: u8) -> Result<(), Error> {
        self.call_empty(Request::CreateTopic { topic: text(topic), keyspace_bits }).await
    }

    /// Creates a topic with a range count, retention or a replication factor. See [`topic_setup::create`].
    pub async fn create_topic_with(
        &self,
        topic: &str,
        keyspace_bits: u8,
        settings: TopicSettings,
    ) -> Result<(), SetupError<Error>> {
        topic_setup::create(&mut self.clone(), topic, keyspace_bits, settings).await
    }

    /// Changes the given settings of a topic and keeps the others. See [`topic_setup::alter`].
    pub async fn alter_topic(
        &self,
        topic: &str,
        settings: TopicSettings,
    ) -> Result<Vec<String>, SetupError<Error>> {
        topic_setup::alter(&mut self.clone(), topic, settings, drop).await
    }

    /// Splits a topic's widest ranges until it has at least `ranges` active ones. Returns how many it has.
    pub async fn split_topic(&self, topic: &str, ranges: u32) -> Result<u32, Error> {
        topic_setup::split(&mut self.clone(), topic, ranges, drop).await
    }

    /// Returns one page of the topics that start with `prefix`, sorted by name. `after` is exclusive; a `max`
    /// of 0 uses the broker's default.
    pub async fn list_topics(
        &self,
        prefix: &str,
        after: Option<&[u8]>,
        max: u32,
    ) -> Result<TopicSummaries, Error> {
        let request = Request::ListTopics { prefix: text(prefix), after: after.and_then(string), max };
        let Payload::Topics(topics) = self.call(request).await? else { return Err(unexpected_payload()) };
        Ok(topics)
    }

    /// Returns all topics that start with `prefix`, sorted by name.
    pub async fn topics(&self, prefix: &str) -> Result<Vec<TopicSummary>, Error> {
        let mut all: Vec<TopicSummary> = Vec::new();
        loop {
            let after = all.last().map(|topic| topic.name.clone());
            let page = self.list_topics(prefix, after.as_deref(), PAGE_SIZE).await?;
            let more = has_next_page(page.more, after, page.topics.last().map(|topic| topic.name.clone()))?;
            all.extend(page.topics);
            if !more {
                return Ok(all);
            }
        }
    }

    /// Like [`topics`](Self::topics), with each topic's kind and the size of its active segments. A broker of
    /// release 0.5 answers `unknown_api_key`.
    pub async fn measure_topics(&self, prefix: &str) -> Result<Vec<TopicMeasure>, Error> {
        let name_of = |topic: &TopicMeasure| topic.summary.name.clone();
        let mut all: Vec<TopicMeasure> = Vec::new();
        loop {
            let after = all.last().map(name_of);
            let request = Request::MeasureTopics { prefix: text(prefix), after: after.clone() };
            let Payload::TopicMeasures(page) = self.call(request).await? else {
                return Err(unexpected_payload());
            };
            let more = has_next_page(page.more, after, page.topics.last().map(name_of))?;
            all.extend(page.topics);
            if !more {
                return Ok(all);
            }
        }
    }

    /// Returns a topic's summary and one page of its ranges. `from_range` is inclusive; a `max` of 0 uses the
    /// broker's default.
    pub async fn describe_topic(&self, topic: &str, from_range: u64, max: u32) -> Result<TopicInfo, Error> {
        let request = Request::DescribeTopic { topic: text(topic), from_range, max };
        let Payload::Topic(topic) = self.call(request).await? else { return Err(unexpected_payload()) };
        Ok(topic)
    }

    /// Returns a topic's summary and all of its ranges, sorted by range id.
    pub async fn topic(&self, topic: &str) -> Result<(TopicSummary, Vec<RangeInfo>), Error> {
        let mut all: Vec<RangeInfo> = Vec::new();
        let mut from: u64 = 0;
        loop {
            let page = self.describe_topic(topic, from, PAGE_SIZE).await?;
            let last = page.ranges.last().map(|range| range.range);
            all.extend(page.ranges);
            match last.and_then(|last| last.checked_add(1)) {
                Some(next) if page.more && next > from => from = next,
                Some(_) | None if page.more => return Err(pagination_stalled()),
                Some(_) | None => return Ok((page.summary, all)),
            }
        }
    }

    /// Returns a topic's kind, partition count, pin and own settings.
    pub async fn describe_setup(&self, topic: &str) -> Result<wire::response::TopicSetup, Error> {
        match self.call(Request::DescribeSetup { topic: text(topic) }).await? {
            Payload::Setup(setup) => Ok(*setup),
            _ => Err(unexpected_payload()),
        }
    }

    /// Makes a topic permanently read-only.
    pub async fn seal_topic(&self, topic: &str) -> Result<(), Error> {
        self.call_empty(Request::SealTopic { topic: text(topic) }).await
    }

    /// Lets the cluster choose the nodes of a topic's manually assigned partitions again. The topic's factor rises to
    /// that of its widest partition. Fails with `reassigning` during a reassignment.
    pub async fn auto_assign(&self, topic: &str) -> Result<(), Error> {
        self.call_empty(Request::AutoAssign { topic: text(topic) }).await
    }

    /// Moves a topic to the [trash](Self::trash), with its records and its consumer groups' committed positions.
    ///
    /// Fails with `topic_deleting` if, after 10 s, an unreachable node may still write to the topic.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), Error> {
        self.call_empty(Request::DeleteTopic { topic: text(topic) }).await
    }

    /// Like [`delete_topic`](Self::delete_topic), but frees the name after 10 s in any case. A node that is
    /// cut off but running can then still acknowledge records into the deleted topic, and those are lost.
    pub async fn force_delete_topic(&self, topic: &str) -> Result<(), Error> {
        self.call_empty(Request::ForceDeleteTopic { topic: text(topic) }).await
    }

    /// Deletes a topic permanently. For `force`, see [`force_delete_topic`](Self::force_delete_topic).
    pub async fn purge_topic(&self, topic: &str, force: bool) -> Result<(), Error> {
        self.call_empty(Request::PurgeTopic { topic: text(topic), id: None, force }).await
    }

    /// Permanently removes a topic from the trash.
    pub async fn purge_trashed_topic(&self, topic: &str, id: TopicId) -> Result<(), Error> {
        self.call_empty(Request::PurgeTopic { topic: text(topic), id: Some(id), force: false }).await
    }

    /// Takes a topic out of the trash: without `id`, the last one that had this name. Fails with `already_exists` if
    /// the name is taken, and with `topic_deleting` while unreachable nodes keep a segment from being sealed.
    pub async fn undelete_topic(&self, topic: &str, id: Option<TopicId>) -> Result<(), Error> {
        self.call_empty(Request::UndeleteTopic { topic: text(topic), id, force: false }).await
    }

    /// Like [`undelete_topic`](Self::undelete_topic), but never fails with `consumers_may_skip`. Stop the
    /// topic's Kafka consumers first: any that still run may skip records.
    pub async fn force_undelete_topic(&self, topic: &str, id: Option<TopicId>) -> Result<(), Error> {
        self.call_empty(Request::UndeleteTopic { topic: text(topic), id, force: true }).await
    }

    /// Returns all deleted topics that can be undeleted, or those that had the name `topic`.
    pub async fn trash(&self, topic: Option<&str>) -> Result<TrashPage, Error> {
        let last = |page: &TrashPage| page.topics.last().map(|it| (it.name.clone(), it.id));
        let mut all = TrashPage { more: true, ..TrashPage::default() };
        while all.more {
            let request =
                Request::ListTrash { topic: topic.and_then(text), after: last(&all), max: PAGE_SIZE };
            let Payload::Trash(page) = self.call(request).await? else { return Err(unexpected_payload()) };
            (all.more, all.period_ms) = (has_next_page(page.more, last(&all), last(&page))?, page.period_ms);
            all.full_nodes = page.full_nodes;
            all.topics.extend(page.topics);
        }
        Ok(all)
    }

    /// Splits a range in half. Returns the ids of the lower and the upper child.
    pub async fn split_range(&self, topic: &str, range: u64) -> Result<(u64, u64), Error> {
        self.call_split(Request::SplitRange { topic: text(topic), range }).await
    }

    /// Like [`split_range`](Self::split_range), also in a pinned topic.
    pub async fn force_split_range(&self, topic: &str, range: u64) -> Result<(u64, u64), Error> {
        self.call_split(Request::ForceSplitRange { topic: text(topic), range }).await
    }

    async fn call_split(&self, request: Request) -> Result<(u64, u64), Error> {
        let Payload::Split { left, right } = self.call(request).await? else {
            return Err(unexpected_payload());
        };
        Ok((left, right))
    }

    /// Merges two buddy ranges (the halves of one aligned key block). Returns the id of the new range.
    pub async fn merge_ranges(&self, topic: &str, a: u64, b: u64) -> Result<u64, Error> {
        let request = Request::MergeRanges { topic: text(topic), a, b };
        let Payload::Merged(child) = self.call(request).await? else { return Err(unexpected_payload()) };
        Ok(child)
    }

    /// Returns one page of a topic's consumer group names, sorted. `after` is exclusive; a `max` of 0 uses
    /// the broker's default.
    pub async fn list_groups(
        &self,
        topic: &str,
        after: Option<&[u8]>,
        max: u32,
    ) -> Result<GroupNames, Error> {
        let request = Request::ListGroups { topic: text(topic), after: after.and_then(string), max };
        let Payload::Groups(groups) = self.call(request).await? else { return Err(unexpected_payload()) };
        Ok(groups)
    }

    /// Returns the names of all consumer groups on a topic, sorted.
    pub async fn groups(&self, topic: &str) -> Result<Vec<Bytes>, Error> {
        let mut all: Vec<Bytes> = Vec::new();
        loop {
            let after = all.last().cloned();
            let page = self.list_groups(topic, after.as_deref(), PAGE_SIZE).await?;
            let more = has_next_page(page.more, after, page.names.last().cloned())?;
            all.extend(page.names);
            if !more {
                return Ok(all);
            }
        }
    }

    /// Returns a consumer group's members and total lag.
    pub async fn describe_group(&self, topic: &str, group: &[u8]) -> Result<GroupInfo, Error> {
        let request = Request::DescribeGroup { topic: text(topic), group: string(group) };
        let Payload::Group(group) = self.call(request).await? else { return Err(unexpected_payload()) };
        Ok(group)
    }

    /// Returns a consumer group's Kafka state and its Kafka members on `topic`, or `None` if Kafka clients do
    /// not use the group.
    pub async fn describe_kafka_group(&self, topic: &str, group: &[u8]) -> Result<Option<KafkaGroup>, Error> {
        match self.call(Request::DescribeKafkaGroup { topic: text(topic), group: string(group) }).await? {
            Payload::KafkaGroup(group) => Ok(group.map(|group| *group)),
            _ => Err(unexpected_payload()),
        }
    }

    /// Returns a share group's locks, redeliveries and dead records on `topic`, or `None` if it is no share group.
    /// A broker before release 0.5 refuses this with `unknown_api_key`.
    pub async fn describe_share_group(&self, topic: &str, group: &[u8]) -> Result<Option<ShareGroup>, Error> {
        match self.call(Request::DescribeShareGroup { topic: text(topic), group: string(group) }).await? {
            Payload::ShareGroup(group) => Ok(group.map(|group| *group)),
            _ => Err(unexpected_payload()),
        }
    }

    /// Returns the last measured states of all consumer groups, or of those with this topic or name. A group has a
    /// row for each of its topics. They are sorted by group and then by topic.
    pub async fn group_states(
        &self,
        topic: Option<&str>,
        group: Option<&[u8]>,
    ) -> Result<Vec<GroupRow>, Error> {
        let mut rows = Vec::new();
        let mut from: Option<(Bytes, Bytes)> = None;
        loop {
            let request = Request::ListGroupStates {
                topic: topic.and_then(text),
                group: group.and_then(string),
                from: from.clone().map(Box::new),
            };
            let Payload::GroupRows(page) = self.call(request).await? else {
                return Err(unexpected_payload());
            };
            rows.extend(page.rows);
            if !has_next_page(page.next.is_some(), from.as_ref(), page.next.as_ref())? {
                return Ok(rows);
            }
            from = page.next;
        }
    }

    /// Returns a consumer group's measured state and rates.
    pub async fn group_progress(&self, topic: &str, group: &[u8]) -> Result<GroupProgress, Error> {
        match self.call(Request::GroupProgress { topic: text(topic), group: string(group) }).await? {
            Payload::GroupProgress(progress) => Ok(*progress),
            _ => Err(unexpected_payload()),
        }
    }

    /// Returns a consumer group's lag for every range that it is reading or has yet to read. The totals come
    /// from the first page.
    pub async fn group_lag(&self, topic: &str, group: &[u8]) -> Result<GroupLag, Error> {
        let mut lag = self.group_lag_page(topic, group, 0, PAGE_SIZE).await?;
        while lag.more {
            let last = lag.ranges.last().ok_or_else(pagination_stalled)?.range;
            let page = self
                .group_lag_page(topic, group, last.checked_add(1).ok_or_else(pagination_stalled)?, PAGE_SIZE)
                .await?;
            lag.more = page.more && !page.ranges.is_empty();
            lag.ranges.extend(page.ranges);
        }
        Ok(lag)
    }

    /// Returns a consumer group's total lag and one page of per-range lag. `from_range` is inclusive; a `max`
    /// of 0 uses the broker's default.
    pub async fn group_lag_page(
        &self,
        topic: &str,
        group: &[u8],
        from_range: u64,
        max: u32,
    ) -> Result<GroupLag, Error> {
        let request = Request::GroupLag { topic: text(topic), group: string(group), from_range, max };
        let Payload::GroupLag(lag) = self.call(request).await? else { return Err(unexpected_payload()) };
        Ok(lag)
    }

    /// Resets a consumer group's committed position to a cursor (see [`seek_time`](Self::seek_time)) or to
    /// another group's position. Returns the lag in records before and after the reset.
    ///
    /// Fails with `group_active` if the group has members, unless [`GroupReset::force`] is set.
    pub async fn reset_group(
        &self,
        topic: &str,
        group: &[u8],
        reset: GroupReset<'_>,
    ) -> Result<(u64, u64), Error> {
        let moved = self.move_group(topic, group, None, reset).await?;
        Ok((moved.lag_before, moved.lag_after))
    }

    /// Like [`reset_group`](Self::reset_group), for one partition of a fixed topic. The lags cover all partitions.
    pub async fn reset_partition(
        &self,
        topic: &str,
        group: &[u8],
        partition: u32,
        reset: GroupReset<'_>,
    ) -> Result<(u64, u64), Error> {
        let moved = self.move_group(topic, group, Some(partition), reset).await?;
        Ok((moved.lag_before, moved.lag_after))
    }

    /// Resets a consumer group in one partition or in the whole topic, and says how many records it skips and repeats.
    pub async fn move_group(
        &self,
        topic: &str,
        group: &[u8],
        partition: Option<u32>,
        reset: GroupReset<'_>,
    ) -> Result<GroupMoved, Error> {
        let offset = if let ResetTarget::Offset(offset) = reset.to { Some(offset) } else { None };
        let reset = reset.into_request(topic, group);
        let request = match partition {
            Some(partition) => Request::ResetPartition { reset: Box::new(reset), partition, offset },
            None => Request::ResetGroup(reset),
        };
        self.position_group(request).await
    }

    /// Creates a consumer group at a position, before its consumers start. Returns its lag in records. Fails
    /// with `already_exists` if the group has a position or members.
    pub async fn create_group(&self, topic: &str, group: &[u8], to: ResetTarget<'_>) -> Result<u64, Error> {
        let request = GroupReset { to, force: false, dry_run: false }.into_request(topic, group);
        Ok(self.position_group(Request::CreateGroup(request)).await?.lag_after)
    }

    async fn position_group(&self, request: Request) -> Result<GroupMoved, Error> {
        let Payload::GroupReset { lag_before, lag_after, effect } = self.call(request).await? else {
            return Err(unexpected_payload());
        };
        Ok(GroupMoved { lag_before, lag_after, effect })
    }

    /// Returns the next uncommitted record of each range in which a consumer group lags.
    pub async fn next_records(&self, topic: &str, group: &[u8]) -> Result<NextRecords, Error> {
        let mut all = NextRecords::default();
        let mut from = Some(0);
        while let Some(from_range) = from {
            let request = Request::NextRecords {
                topic: text(topic),
                group: string(group),
                ranges: Vec::new(),
                from_range,
            };
            let Payload::NextRecords(page) = self.call(request).await? else {
                return Err(unexpected_payload());
            };
            from = page.next_range;
            if from.is_some_and(|next| next <= from_range) {
                return Err(pagination_stalled());
            }
            all.records.extend(page.records);
            all.unknown.extend(page.unknown);
        }
        Ok(all)
    }

    /// Moves a consumer group past one of its [`next_records`](Self::next_records), also while native members
    /// run. Returns the record, or `None` if the group had already passed it, so a retry is harmless.
    ///
    /// Fails with `not_next_record` if uncommitted records come first, and with `group_active` while the group
    /// has Kafka members.
    pub async fn skip_record(
        &self,
        topic: &str,
        group: &[u8],
        id: &str,
    ) -> Result<Option<NextRecord>, Error> {
        let request = Request::SkipRecord { topic: text(topic), group: string(group), id: text(id) };
        let Payload::Skipped(record) = self.call(request).await? else { return Err(unexpected_payload()) };
        Ok(record.map(|record| *record))
    }

    /// Deletes a consumer group and its committed position. Fails with `group_active` if the group has
    /// members.
    pub async fn delete_group(&self, topic: &str, group: &[u8]) -> Result<(), Error> {
        self.call_empty(Request::DeleteGroup { topic: text(topic), group: string(group), force: false }).await
    }

    /// Removes a member from its group, so that its ranges move at once and its uncommitted records are
    /// delivered again. A stream consumer rejoins when its application next reads.
    ///
    /// Needs the same permissions as a reset. Fails with `no_such_member`, also for a Kafka member.
    pub async fn evict_member(&self, topic: &str, group: &[u8], member: &[u8]) -> Result<(), Error> {
        let topic = text(topic);
        let group = string(group);
        let member = string(member);
        self.call_empty(Request::EvictMember { topic, group, member }).await
    }

    /// Creates a user with any of the permissions `admin`, `produce` and `consume`. Without TLS, the password
    /// is sent in plaintext.
    pub async fn create_user(
        &self,
        username: &str,
        password: &str,
        permissions: &[&str],
    ) -> Result<(), Error> {
        let permissions = permissions.iter().map(|permission| text(permission)).collect();
        let username = text(username);
        let password = text(password);
        self.call_empty(Request::CreateUser { username, password, permissions }).await
    }

    /// Creates a user and gives them the role `viewer`, `operator` or `admin`, both or neither.
    pub async fn create_user_with_role(
        &self,
        username: &str,
        password: &str,
        permissions: &[&str],
        role: &str,
    ) -> Result<(), Error> {
        self.call_empty(Request::CreateUserWithRole {
            username: text(username),
            password: text(password),
            role: text(role),
            permissions: permissions.iter().map(|permission| text(permission)).collect(),
        })
        .await
    }

    /// Deletes a user with their ACL grants and sessions. Succeeds if the user does not exist.
    pub async fn delete_user(&self, username: &str) -> Result<(), Error> {
        self.call_empty(Request::DeleteUser { username: text(username) }).await
    }

    /// Sets a user's password. Without TLS, the password is sent in plaintext.
    pub async fn change_password(&self, username: &str, new_password: &str) -> Result<(), Error> {
        let username = text(username);
        let new_password = text(new_password);
        self.call_empty(Request::ChangePassword { username, new_password }).await
    }

    /// Changes the password of the logged-in user, who needs no permission for it. A wrong `current` fails
    /// with `invalid_credentials` and counts toward the lockout.
    ///
    /// This client keeps its old credentials and cannot reconnect with them, so connect again afterwards.
    pub async fn change_own_password(&self, current: &str, new: &str) -> Result<(), Error> {
        self.call_empty(Request::ChangeOwnPassword {
            current_password: text(current),
            new_password: text(new),
        })
        .await
    }

    /// Replaces a user's permissions on all topics. Open streams and long polls that lose access fail.
    pub async fn set_permissions(&self, username: &str, permissions: &[&str]) -> Result<(), Error> {
        let permissions = permissions.iter().map(|permission| text(permission)).collect();
        self.call_empty(Request::SetPermissions { username: text(username), permissions }).await
    }

    /// Creates a user from an Argon2 hash in PHC format. Fails with `user_exists`, or with `invalid_password`
    /// if the hash is malformed or too costly to verify.
    pub async fn import_user(&self, user: UserV2, password_hash: &str) -> Result<(), Error> {
        let UserV2 { username, role, permissions } = user;
        self.call_empty(Request::ImportUser {
            username,
            password_hash: text(password_hash),
            role,
            permissions,
        })
        .await
    }

    /// Returns one page of users with their times, sorted by name. `from` is inclusive; a `max` of 0 uses the
    /// broker's default.
    pub async fn describe_users(&self, from: &[u8], max: u32) -> Result<UserDetailsPage, Error> {
        let payload = self.call(Request::DescribeUsers { from: string(from), max }).await?;
        let Payload::UserDetails(page) = payload else { return Err(unexpected_payload()) };
        Ok(page)
    }

    /// Returns all users with their times, sorted by name, following pagination. Hashes are never included.
    pub async fn export_users(&self) -> Result<Vec<UserDetails>, Error> {
        let mut all = Vec::new();
        let mut from = None::<Bytes>;
        loop {
            let page = self.describe_users(from.as_deref().unwrap_or_default(), PAGE_SIZE).await?;
            all.extend(page.users);
            if !has_next_page(page.next.is_some(), from, page.next.clone())? {
                return Ok(all);
            }
            from = page.next;
        }
    }

    /// Returns one page of users with their roles, sorted by name. `after` is exclusive; a `max` of 0 uses
    /// the broker's default.
    pub async fn list_users_page(&self, after: Option<&[u8]>, max: u32) -> Result<UserPage, Error> {
        let request = Request::ListUsersPage { after: after.and_then(string), max };
        let Payload::UserPage(page) = self.call(request).await? else { return Err(unexpected_payload()) };
        Ok(page)
    }

    /// Returns all users with their roles, sorted by name, following pagination.
    pub async fn users(&self) -> Result<Vec<UserV2>, Error> {
        let mut all: Vec<UserV2> = Vec::new();
        loop {
            let name = |user: &UserV2| user.username.clone().unwrap_or_default();
            let after = all.last().map(name);
            let page = self.list_users_page(after.as_deref(), PAGE_SIZE).await?;
            let more = has_next_page(page.more, after, page.users.last().map(name))?;
            all.extend(page.users);
            if !more {
                return Ok(all);
            }
        }
    }

    /// Clears a user's failed logins from one address, or from all if `address` is `None`. Returns the number
    /// of addresses cleared.
    pub async fn unlock_user(&self, username: &str, address: Option<IpAddr>) -> Result<u32, Error> {
        let address = address.and_then(|address| text(&address.to_string()));
        let payload = self.call(Request::UnlockUser { username: text(username), address }).await?;
        let Payload::Unlocked(addresses) = payload else { return Err(unexpected_payload()) };
        Ok(addresses)
    }

    /// Sets a user's role, which counts on every protocol. `None` removes the role.
    pub async fn set_role(&self, username: &str, role: Option<&str>) -> Result<(), Error> {
        self.call_empty(Request::SetRole { username: text(username), role: role.and_then(text) }).await
    }

    /// Allows a user to perform `operation` on the names that match `pattern`: `produce`, `consume` or
    /// `manage` on topics, or `group` on consumer groups.
    pub async fn grant_acl(&self, username: &str, operation: &str, pattern: &str) -> Result<(), Error> {
        self.call_empty(Request::GrantAcl(acl(username, operation, pattern))).await
    }

    /// Revokes an ACL grant. Succeeds if the grant does not exist.
    pub async fn revoke_acl(&self, username: &str, operation: &str, pattern: &str) -> Result<(), Error> {
        self.call_empty(Request::RevokeAcl(acl(username, operation, pattern))).await
    }

    /// Returns a user's ACL grants, unsorted. [`Client::rules`] also has the rules that are no grant.
    pub async fn list_acls(&self, username: &str) -> Result<Vec<Grant>, Error> {
        let payload = self.call(Request::ListAcls { username: text(username) }).await?;
        let Payload::Grants(grants) = payload else { return Err(unexpected_payload()) };
        Ok(grants)
    }
}

fn acl(username: &str, operation: &str, pattern: &str) -> Acl {
    Acl { username: text(username), operation: text(operation), pattern: text(pattern) }
}

pub(super) fn text(text: &str) -> Str {
    string(text.as_bytes())
}

/// Whether to request another page. Fails if the broker sets `more` without advancing, which would loop
/// forever.
fn has_next_page<K: Ord>(more: bool, after: Option<K>, last: Option<K>) -> Result<bool, Error> {
    if more && last <= after { Err(pagination_stalled()) } else { Ok(more) }
}

pub(super) fn pagination_stalled() -> Error {
    Error::Protocol("pagination did not advance".to_owned())
}
