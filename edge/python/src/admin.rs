//! Administration. Results are the JSON of the CLI's `--json` output.

use client::topic_setup::{Limit, TopicSettings};
use client::{
    Client, ClusterStatus, Depth, Error, Explanation, GroupReset, ResetTarget, RingPage, SegmentPage, Subject,
};
use pyo3::prelude::*;
use views::access::{AclEntry, User};
use views::cluster::Cluster;
use views::group::Group;
use views::next_records::NextRecords;
use views::topic::{Range, Topic, TopicWithRanges};

use crate::call::Call;
use crate::consumer::Position;
use crate::failure::{Failure, Result};
use crate::runtime::ProcessLocal;

#[pyclass(frozen, module = "malachi._native")]
pub(crate) struct Admin(ProcessLocal<Client>);

/// Ranges, retention in milliseconds, retention in bytes, replicas, compaction, and settings by name.
/// A limit of `u64::MAX` means none.
#[derive(FromPyObject)]
struct Settings(
    Option<u32>,
    Option<u64>,
    Option<u64>,
    Option<u8>,
    Option<bool>,
    Vec<(String, Option<String>)>,
);

impl From<Settings> for TopicSettings {
    fn from(Settings(ranges, age_ms, bytes, replicas, compact, named): Settings) -> Self {
        let limit = |max| if max == u64::MAX { Limit::Off } else { Limit::Max(max) };
        Self {
            ranges,
            retention_ms: age_ms.map(limit),
            retention_bytes: bytes.map(limit),
            replicas,
            compact,
            named,
            ..Self::default()
        }
    }
}

impl Admin {
    pub(crate) fn new(client: Client) -> Self {
        Self(ProcessLocal::new(client))
    }

    fn run<T: serde::Serialize, F>(&self, request: impl FnOnce(Client) -> F) -> Result<Call>
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let response = request(self.0.get()?.clone());
        Call::spawn(async { serde_json::to_string(&response.await?).map_err(Failure::invalid) })
    }
}

#[pymethods]
impl Admin {
    fn create_topic(&self, topic: String, settings: Settings, partitions: Option<u32>) -> Result<Call> {
        let settings = TopicSettings { partitions, ..settings.into() };
        self.run(|client| async move { Ok(client.create_topic_with(&topic, 0, settings).await?) })
    }

    fn alter_topic(
        &self,
        topic: String,
        settings: Settings,
        partitions: Option<u32>,
        pinned: Option<bool>,
        elastic: bool,
    ) -> Result<Call> {
        let settings = TopicSettings { partitions, pinned, elastic, ..settings.into() };
        self.run(|client| async move { Ok(client.alter_topic(&topic, settings).await?) })
    }

    fn delete_topic(&self, topic: String) -> Result<Call> {
        self.run(|client| async move { Ok(client.delete_topic(&topic).await?) })
    }

    fn purge_topic(&self, topic: String) -> Result<Call> {
        self.run(|client| async move { Ok(client.purge_topic(&topic, false).await?) })
    }

    fn undelete_topic(&self, topic: String, force: bool) -> Result<Call> {
        if force {
            return self.run(|client| async move { Ok(client.force_undelete_topic(&topic, None).await?) });
        }
        self.run(|client| async move { Ok(client.undelete_topic(&topic, None).await?) })
    }

    fn list_topics(&self, prefix: String) -> Result<Call> {
        self.run(|client| async move {
            Ok(Vec::from_iter(client.topics(&prefix).await?.iter().map(|topic| text(&topic.name))))
        })
    }

    fn describe_topic(&self, topic: String) -> Result<Call> {
        self.run(|client| async move {
            let (summary, ranges) = client.topic(&topic).await?;
            let setup = client.describe_setup(&topic).await?.into();
            let range_list = Range::gather(&mut Remote(client), &topic, &ranges).await;
            Ok(TopicWithRanges { topic: Topic::from(&summary), setup, range_list })
        })
    }

    fn split_range(&self, topic: String, range: u64) -> Result<Call> {
        self.run(|client| async move { Ok(client.split_range(&topic, range).await?) })
    }

    fn merge_ranges(&self, topic: String, a: u64, b: u64) -> Result<Call> {
        self.run(|client| async move { Ok(client.merge_ranges(&topic, a, b).await?) })
    }

    fn list_groups(&self, topic: String) -> Result<Call> {
        self.run(|client| async move { Ok(Vec::from_iter(client.groups(&topic).await?.iter().map(text))) })
    }

    fn describe_group(&self, topic: String, group: String) -> Result<Call> {
        self.run(|client| async move { describe_group(client, &topic, group.as_bytes()).await })
    }

    fn next_records(&self, topic: String, group: String) -> Result<Call> {
        self.run(|client| async move {
            let found = client.next_records(&topic, group.as_bytes()).await?;
            Ok(NextRecords::new(&describe_group(client, &topic, group.as_bytes()).await?, found, usize::MAX))
        })
    }

    fn skip_record(&self, topic: String, group: String, id: String) -> Result<Call> {
        self.run(
            |client| async move { Ok(client.skip_record(&topic, group.as_bytes(), &id).await?.is_some()) },
        )
    }

    fn reset_group(
        &self,
        topic: String,
        group: String,
        to: Position,
        force: bool,
        dry_run: bool,
    ) -> Result<Call> {
        self.run(|client| async move {
            let cursor = match to {
                Position::Time(at_ms) => client.seek_time(&topic, at_ms).await?,
                Position::Record(id) => client.seek_record(&topic, &id).await?,
                Position::Cursor(cursor) => cursor.into(),
            };
            let reset = GroupReset { to: ResetTarget::Cursor(&cursor), force, dry_run };
            Ok(client.reset_group(&topic, group.as_bytes(), reset).await?.1)
        })
    }

    fn evict_member(&self, topic: String, group: String, member: String) -> Result<Call> {
        self.run(|client| async move {
            Ok(client.evict_member(&topic, group.as_bytes(), member.as_bytes()).await?)
        })
    }

    fn delete_group(&self, topic: String, group: String) -> Result<Call> {
        self.run(|client| async move { Ok(client.delete_group(&topic, group.as_bytes()).await?) })
    }

    fn create_user(&self, user: String, password: String, permissions: Vec<String>) -> Result<Call> {
        self.run(|client| async move {
            let permissions: Vec<&str> = permissions.iter().map(String::as_str).collect();
            Ok(client.create_user(&user, &password, &permissions).await?)
        })
    }

    fn change_password(&self, user: String, password: String) -> Result<Call> {
        self.run(|client| async move { Ok(client.change_password(&user, &password).await?) })
    }

    fn delete_user(&self, user: String) -> Result<Call> {
        self.run(|client| async move { Ok(client.delete_user(&user).await?) })
    }

    fn list_users(&self) -> Result<Call> {
        self.run(
            |client| async move { Ok(Vec::from_iter(client.users().await?.into_iter().map(User::from))) },
        )
    }

    fn grant_acl(&self, user: String, operation: String, pattern: String) -> Result<Call> {
        self.run(|client| async move { Ok(client.grant_acl(&user, &operation, &pattern).await?) })
    }

    fn revoke_acl(&self, user: String, operation: String, pattern: String) -> Result<Call> {
        self.run(|client| async move { Ok(client.revoke_acl(&user, &operation, &pattern).await?) })
    }

    fn list_acls(&self, user: String) -> Result<Call> {
        self.run(|client| async move {
            Ok(Vec::from_iter(client.list_acls(&user).await?.into_iter().map(AclEntry::from)))
        })
    }

    fn describe_cluster(&self) -> Result<Call> {
        self.run(|client| async move {
            let status = client.cluster().await?;
            let id = Some(client.cluster_id());
            Ok(Cluster::gather(&mut Remote(client), &status, id).await?)
        })
    }
}

async fn describe_group(client: Client, topic: &str, group: &[u8]) -> Result<Group> {
    let info = client.describe_group(topic, group).await?;
    let lag = client.group_lag(topic, group).await?;
    Ok(Group::gather(&mut Remote(client), topic, group, &info, &lag).await)
}

fn text(name: &bytes::Bytes) -> String {
    String::from_utf8_lossy(name).into_owned()
}

struct Remote(Client);

impl views::Source for Remote {
    type Error = Error;

    async fn cluster(&mut self) -> Result<ClusterStatus, Error> {
        self.0.cluster().await
    }

    async fn node_loads(&mut self) -> Vec<client::NodeLoadInfo> {
        self.0.node_loads().await.unwrap_or_default()
    }

    async fn ring(&mut self) -> Result<RingPage, Error> {
        self.0.ring().await
    }

    async fn explain(&mut self, subject: Subject) -> Result<Explanation, Error> {
        self.0.explain(subject).await
    }

    async fn clients(&mut self, query: client::clients::Query) -> Result<client::clients::List, Error> {
        self.0.list_clients(query).await
    }

    async fn kafka_group(&mut self, topic: &str, group: &[u8]) -> Result<Option<client::KafkaGroup>, Error> {
        self.0.describe_kafka_group(topic, group).await
    }

    async fn group_progress(&mut self, topic: &str, group: &[u8]) -> Option<client::GroupProgress> {
        self.0.group_progress(topic, group).await.ok()
    }

    async fn share_group(&mut self, topic: &str, group: &[u8]) -> Option<client::ShareGroup> {
        self.0.describe_share_group(topic, group).await.ok().flatten()
    }

    async fn segments(
        &mut self,
        topic: &str,
        from: (u64, u64),
        max: u32,
        depth: Depth,
    ) -> Result<SegmentPage, Error> {
        self.0.list_segments(topic, from, max, depth).await
    }
}
