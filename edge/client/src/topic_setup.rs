//! Creates and alters a topic with a range count, retention and a replication factor.
//!
//! A topic is created with all of these in one request. Adding ranges later takes one request each. A failure among
//! those is [`SetupError::Incomplete`] and is not rolled back, because producers may already have written to the topic.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;
use serde_json::Value;
use types::Keyspace;
use types::limits::{ACTIVE_RANGES_PER_TOPIC_MAX, LIST_ITEMS_MAX};
use types::settings::{self, CLEANUP_POLICY, OFF, REPLICAS, RETENTION_MS, RETENTION_TOPIC_BYTES, Settings};
pub use wire::request::{ConfigScope, SettingChanges};
use wire::request::{Depth, PreviewRetention, RetentionChange};
use wire::response::{RangeState, TopicKind, TopicState, TopicSummary};
use wire::{Payload, Reason, Request, Str};

/// What to set on a topic. `None` leaves a setting as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicSettings {
    /// Number of an elastic topic's active ranges, from 1 to 16,384. Ranges split in half, so unless this is a
    /// power of two, some are twice as wide as others.
    pub ranges: Option<u32>,
    /// Age at which records are deleted, in milliseconds.
    pub retention_ms: Option<Limit>,
    /// Size of one replica of the whole topic above which its oldest records are deleted, in bytes.
    pub retention_bytes: Option<Limit>,
    /// Replicas of each segment, from 1 to 16.
    pub replicas: Option<u8>,
    /// Returns to the cluster's replication factor.
    pub default_replicas: bool,
    /// Number of a fixed topic's partitions, which can be added but neither split nor merge. Adding some makes an
    /// elastic topic fixed, if it has only ever had one range.
    pub partitions: Option<u32>,
    /// Makes a topic elastic again that has become fixed, unless it has grown or holds a transaction.
    pub elastic: bool,
    /// Lets the cluster choose the nodes of an existing topic's manually assigned partitions. The topic's factor rises to
    /// that of its widest partition.
    pub auto_assign: bool,
    /// Stops an existing topic's splits and merges, for readers that store their own offsets, or allows them again.
    pub pinned: Option<bool>,
    /// Whether to keep only the last record of each key. A compacted topic expires no records, unless a
    /// retention limit is given together with this.
    pub compact: Option<bool>,
    /// Whether new records are uploaded and backed up, if the cluster has a location.
    pub tier: Option<bool>,
    /// Age at which uploaded segments leave the disks, in milliseconds.
    pub local_max_age_ms: Option<Limit>,
    /// Size of a range above which its oldest uploaded segments leave the disks, in bytes.
    pub local_max_bytes: Option<Limit>,
    /// Further settings by Kafka's names, such as `cleanup.policy`. `None` returns one to its default.
    pub named: Vec<(String, Option<String>)>,
}

/// A retention limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The cluster's default.
    Default,
    /// No limit.
    Off,
    /// This limit. 0 is refused, because other systems use it for "no limit".
    Max(u64),
}

impl Limit {
    /// The value of a topic setting with this limit, or `None` to remove the setting.
    #[must_use]
    pub fn to_setting(self) -> Option<String> {
        match self {
            Self::Default => None,
            Self::Off => Some(OFF.to_owned()),
            Self::Max(number) => Some(number.to_string()),
        }
    }

    /// Parses `default`, `off` (also Kafka's `-1`), or whatever `number` accepts.
    pub fn parse(text: &str, number: impl FnOnce(&str) -> Option<u64>) -> Option<Self> {
        match text {
            "default" => Some(Self::Default),
            "off" | "-1" => Some(Self::Off),
            _ => number(text).map(Self::Max),
        }
    }
}

/// A failure to create or alter a topic.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SetupError<E> {
    /// The settings cannot apply to this topic. Nothing changed.
    #[error("{0}")]
    Invalid(String),
    /// A request failed, and no earlier one changed the topic.
    #[error("{0}")]
    Failed(E),
    /// The topic exists with only some of the settings. Altering it with the same settings finishes the work.
    #[error("the topic exists, but not all settings were applied; alter it to finish: {0}")]
    Incomplete(E),
}

impl<E> From<E> for SetupError<E> {
    fn from(error: E) -> Self {
        Self::Failed(error)
    }
}

/// A logged-in session with a broker: `Client`, or a caller of the broker's HTTP API.
pub trait Requester: Send {
    /// A failed request.
    type Error: Send;

    /// Sends one request and waits for its response.
    fn send(&mut self, request: Request) -> impl Future<Output = Result<Payload, Self::Error>> + Send;
    /// The error that stands for a broker's refusal.
    fn refusal(reason: Reason) -> Self::Error;
    /// Whether `error` is that refusal.
    fn is_refusal(error: &Self::Error, reason: Reason) -> bool;
}

impl TopicSettings {
    fn changes(&self) -> SettingChanges {
        let replicas = self
            .replicas
            .map(|count| Limit::Max(count.into()))
            .or(self.default_replicas.then_some(Limit::Default));
        let all = [
            (RETENTION_MS, self.retention_ms),
            (RETENTION_TOPIC_BYTES, self.retention_bytes),
            (REPLICAS, replicas),
            (settings::LOCAL_RETENTION_MS, self.local_max_age_ms),
            (settings::LOCAL_RETENTION_BYTES, self.local_max_bytes),
        ];
        let given = all
            .into_iter()
            .filter_map(|(name, limit)| Some((name.into(), limit?.to_setting().map(Bytes::from))));
        let named = self.named.iter().cloned().map(|(name, value)| (name.into(), value.map(Bytes::from)));
        let has_limit =
            [self.retention_ms, self.retention_bytes].iter().any(|it| matches!(it, Some(Limit::Max(_))));
        let policy = Bytes::from(if has_limit { "compact,delete" } else { "compact" });
        let policy = self.compact.map(|compact| (CLEANUP_POLICY.into(), compact.then_some(policy)));
        // The second one would turn `tier: false` into a recall.
        let tier = self.tier.into_iter().flat_map(|is_on| {
            [
                (settings::REMOTE_STORAGE.into(), Some(is_on.to_string().into())),
                (settings::DELETE_ON_DISABLE.into(), None),
            ]
        });
        SettingChanges(given.chain(named).chain(policy).chain(tier).collect())
    }

    /// A named setting that is also given in another way, or named again.
    fn repeated_setting(&self) -> Option<&str> {
        let changes = self.changes();
        let count_of = |name: &str| changes.0.iter().filter(|(other, _)| other == name).count();
        self.named.iter().map(|(name, _)| name.as_str()).find(|name| count_of(name) > 1)
    }

    fn check<E>(&self, keyspace_bits: u8) -> Result<(), SetupError<E>> {
        for (name, value) in &self.named {
            settings::check(settings::Scope::Topic, name, value.as_deref())
                .map_err(|it| SetupError::<E>::Invalid(it.to_string()))?;
        }
        let keyspace = Keyspace::requested(keyspace_bits);
        let max = keyspace.map_or(0, |keyspace| keyspace.size().min(ACTIVE_RANGES_PER_TOPIC_MAX as u64));
        Err(SetupError::Invalid(if keyspace.is_none() {
            "keyspace_bits must be between 0 and 32".to_owned()
        } else if self.ranges.is_some_and(|count| !(1..=max).contains(&count.into())) {
            format!("this topic can have 1 to {max} ranges")
        } else if self.partitions.is_some_and(|count| !(1..=Keyspace::FIXED.size()).contains(&count.into())) {
            format!("a topic can have 1 to {} partitions", Keyspace::FIXED.size())
        } else if self.partitions.is_some() && (self.ranges.is_some() || self.elastic) {
            "a topic is either fixed, with partitions, or elastic, with ranges".to_owned()
        } else if self.replicas.is_some_and(|count| !(1..=16).contains(&count)) {
            "a topic can have 1 to 16 replicas".to_owned()
        } else if self.compact.is_some() && self.named.iter().any(|(name, _)| name == CLEANUP_POLICY) {
            "give compact or cleanup.policy, not both".to_owned()
        } else if let Some(name) = self.repeated_setting() {
            format!("{name} is given twice")
        } else if self.replicas.is_some() && self.default_replicas {
            "give a number of replicas or the default, not both".to_owned()
        } else if [self.retention_ms, self.retention_bytes].contains(&Some(Limit::Max(0))) {
            "a retention limit of 0 would delete every record; turn the limit off to keep them".to_owned()
        } else {
            return Ok(());
        }))
    }
}

/// Creates a topic. Any setting but a single range or fixed partitions needs an administrator.
pub async fn create<R: Requester>(
    broker: &mut R,
    topic: &str,
    keyspace_bits: u8,
    settings: TopicSettings,
) -> Result<(), SetupError<R::Error>> {
    settings.check::<R::Error>(keyspace_bits)?;
    let ranges = settings.ranges.unwrap_or(1);
    let mut changes = settings.changes();
    changes.0.retain(|(_, value)| value.is_some());
    if settings.pinned.is_some() {
        return Err(SetupError::Invalid("only an existing topic can be pinned".to_owned()));
    }
    if let Some(partitions) = settings.partitions {
        if keyspace_bits != 0 {
            return Err(SetupError::Invalid("only an elastic topic has keyspace_bits".to_owned()));
        }
        let request = Request::CreateFixedTopic {
            topic: text(topic),
            partitions,
            settings: changes,
            dry_run: false,
            assignments: Vec::new(),
        };
        return Ok(broker.send(request).await.map(drop)?);
    }
    let has_limits = !changes.0.is_empty();
    if ranges > 1 || has_limits {
        let request =
            Request::CreateTopicWith { topic: text(topic), keyspace_bits, ranges, settings: changes };
        return Ok(broker.send(request).await.map(drop)?);
    }
    broker.send(Request::CreateTopic { topic: text(topic), keyspace_bits }).await?;
    Ok(())
}

/// Changes the given settings and keeps the others. Refuses fewer ranges than the topic has. After a change of
/// limits, returns a sentence for each earlier one that the topic's policy overrides. A new one that it would
/// override is refused. `on_split` is as in [`split`].
pub async fn alter<R: Requester>(
    broker: &mut R,
    topic: &str,
    settings: TopicSettings,
    on_split: impl FnMut(u32),
) -> Result<Vec<String>, SetupError<R::Error>> {
    check_permissions(broker, topic, &settings).await?;
    let (summary, _) = active_ranges(broker, topic).await?;
    settings.check::<R::Error>(summary.keyspace_bits)?;
    if (settings.ranges.is_some() || settings.pinned == Some(true)) && summary.state != TopicState::Active {
        return Err(SetupError::Invalid("a sealed topic cannot be split or pinned".to_owned()));
    }
    let added = check_kind(broker, topic, summary.active_ranges, &settings).await?;
    if settings.ranges.is_some_and(|count| count < summary.active_ranges) {
        let count = summary.active_ranges;
        return Err(SetupError::Invalid(format!(
            "the topic already has {count} ranges; merge ranges to get fewer"
        )));
    }
    let changes = settings.changes();
    let get = Request::GetPolicy { topic: text(topic) };
    let mut overridden = Vec::new();
    let failure = |error, is_partial| {
        if is_partial { SetupError::Incomplete(error) } else { SetupError::Failed(error) }
    };
    // Manual assignments would refuse both another factor and the elastic kind.
    if settings.auto_assign {
        broker.send(Request::AutoAssign { topic: text(topic) }).await?;
    }
    // This comes before the settings, because only the attempt shows whether the topic holds a transaction.
    if settings.elastic {
        let request = Request::MakeElastic { topic: text(topic) };
        broker.send(request).await.map_err(|error| failure(error, settings.auto_assign))?;
    }
    let has_changed_shape = settings.auto_assign || settings.elastic;
    let has_changed = has_changed_shape || !changes.0.is_empty();
    if !changes.0.is_empty() {
        broker
            .send(Request::AlterTopic { topic: text(topic), settings: changes })
            .await
            .map_err(|error| failure(error, has_changed_shape))?;
        // The topic is altered, even if it cannot be read back.
        overridden = strings(&read_json(broker, get).await.unwrap_or_default()["overridden"]);
    }
    let pin = |pinned| Request::PinTopic { topic: text(topic), pinned };
    if settings.pinned == Some(false) {
        broker.send(pin(false)).await.map_err(|error| failure(error, has_changed))?;
    }
    if let Some(total) = added {
        let request =
            Request::AddPartitions { topic: text(topic), total, dry_run: false, assignments: Vec::new() };
        broker.send(request).await.map_err(|error| failure(error, has_changed))?;
    }
    let ranges = settings.ranges.filter(|count| *count > summary.active_ranges);
    if let Some(total) = ranges {
        split(broker, topic, total, on_split).await.map_err(SetupError::Incomplete)?;
    }
    if settings.pinned == Some(true) {
        let is_partial = has_changed || added.or(ranges).is_some();
        broker.send(pin(true)).await.map_err(|error| failure(error, is_partial))?;
    }
    Ok(overridden)
}

/// A topic's shape needs `Alter`, and its settings `AlterConfigs`. A user who has only one of them must not get half
/// of a change, so dry runs ask for both first.
async fn check_permissions<R: Requester>(
    broker: &mut R,
    topic: &str,
    settings: &TopicSettings,
) -> Result<(), R::Error> {
    let mut dry_runs = Vec::new();
    if settings.elastic
        || settings.auto_assign
        || settings.pinned.is_some()
        || settings.ranges.or(settings.partitions).is_some()
    {
        let topic = text(topic);
        dry_runs.push(Request::AddPartitions { topic, total: 0, dry_run: true, assignments: Vec::new() });
    }
    if !settings.changes().0.is_empty() {
        let scope = ConfigScope::Topic(text(topic));
        dry_runs.push(Request::Configure { scope, settings: SettingChanges::default(), dry_run: true });
    }
    // The broker gives any other refusal only to a user who has the permission.
    let reasons = [Reason::PermissionDenied, Reason::StalePermissions, Reason::Unavailable];
    for request in dry_runs {
        if let Err(error) = broker.send(request).await
            && reasons.iter().any(|reason| R::is_refusal(&error, *reason))
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Refuses a count that the topic cannot have, before anything changes. Returns the partition count if it rises.
async fn check_kind<R: Requester>(
    broker: &mut R,
    topic: &str,
    active_ranges: u32,
    settings: &TopicSettings,
) -> Result<Option<u32>, SetupError<R::Error>> {
    if settings.ranges.is_none() && settings.partitions.is_none() {
        return Ok(None);
    }
    let Payload::Setup(setup) = broker.send(Request::DescribeSetup { topic: text(topic) }).await? else {
        return Err(R::refusal(Reason::InternalError).into());
    };
    let is_fixed = setup.kind == TopicKind::Fixed;
    match settings.partitions {
        None if is_fixed && !settings.elastic => Err(R::refusal(Reason::TopicFixed).into()),
        None if setup.pin.is_some()
            && settings.pinned != Some(false)
            && settings.ranges > Some(active_ranges) =>
        {
            Err(R::refusal(Reason::TopicPinned).into())
        }
        None => Ok(None),
        Some(total) if is_fixed && total == setup.partitions => Ok(None),
        Some(1) if setup.partitions == 1 => {
            let advice =
                "the topic has 1 partition already; pin it to keep it so until its first Kafka write";
            Err(SetupError::Invalid(advice.to_owned()))
        }
        Some(total) if total <= setup.partitions => Err(SetupError::Invalid(format!(
            "partitions can only be added, and the topic already has {}",
            setup.partitions
        ))),
        Some(total) => {
            broker
                .send(Request::AddPartitions {
                    topic: text(topic),
                    total,
                    dry_run: true,
                    assignments: Vec::new(),
                })
                .await?;
            Ok(Some(total))
        }
    }
}

/// Splits the widest range until the topic has at least `count` active ones, and returns how many it has.
/// `on_split` receives the range count after each split.
pub async fn split<R: Requester>(
    broker: &mut R,
    topic: &str,
    count: u32,
    mut on_split: impl FnMut(u32),
) -> Result<u32, R::Error> {
    let (_, mut ranges) = active_ranges(broker, topic).await?;
    let mut conflicts = 0..count;
    while ranges.len() < count as usize {
        let (width, Reverse(range)) = ranges.pop().ok_or_else(|| R::refusal(Reason::Sealed))?;
        match broker.send(Request::SplitRange { topic: text(topic), range }).await {
            Ok(Payload::Split { left, right }) => {
                ranges.extend([left, right].map(|id| (width / 2, Reverse(id))))
            }
            Ok(_) => return Err(R::refusal(Reason::InternalError)),
            // Someone else split or merged that range first.
            Err(error) if R::is_refusal(&error, Reason::Sealed) && conflicts.next().is_some() => {
                ranges = active_ranges(broker, topic).await?.1;
            }
            Err(error) => return Err(error),
        }
        on_split(ranges.len() as u32);
    }
    Ok(ranges.len() as u32)
}

/// Widths and ids of ranges. Ties go to the oldest, so that concurrent callers pick the same range.
type WidestFirst = BinaryHeap<(u64, Reverse<u64>)>;

async fn active_ranges<R: Requester>(
    broker: &mut R,
    topic: &str,
) -> Result<(TopicSummary, WidestFirst), R::Error> {
    let mut ranges = BinaryHeap::new();
    let mut from_range = 0;
    loop {
        let request = Request::DescribeTopic { topic: text(topic), from_range, max: LIST_ITEMS_MAX };
        let Payload::Topic(page) = broker.send(request).await? else {
            return Err(R::refusal(Reason::InternalError));
        };
        let active = page.ranges.iter().filter(|range| range.state == RangeState::Active);
        ranges.extend(
            active.map(|range| (range.key_end.saturating_sub(range.key_start), Reverse(range.range))),
        );
        match page.ranges.last().map(|last| last.range.saturating_add(1)) {
            Some(next) if page.more && next > from_range => from_range = next,
            _ => return Ok((page.summary, ranges)),
        }
    }
}

/// A change that may make retention or compaction delete records.
#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    /// Alters the named topic.
    Alter(&'a str, &'a TopicSettings),
    /// Binds the named topic to a policy, or unbinds it.
    Bind(&'a str, Option<&'a str>),
    /// Defines the named policy from this JSON.
    Define(&'a str, &'a str),
    /// Deletes the named policy by force, which leaves its topics on an undefined one.
    Undefine(&'a str),
    /// Changes settings of the cluster, a policy or a topic.
    Configure(&'a ConfigScope, &'a SettingChanges),
    /// Opens the named topic, whose limits do not apply while it is imported.
    FinishImport(&'a str),
}

/// What deletes the records of a [`Loss`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// They are beyond a lowered limit.
    Retention,
    /// Later ones have their keys. The count is an upper bound, and the size is unknown.
    Compaction,
    /// They are tombstones beyond a lowered `delete.retention.ms`. Count and size are unknown.
    Tombstones,
}

impl Cause {
    /// Continues the words "After this change,".
    #[must_use]
    pub fn effect(self) -> &'static str {
        match self {
            Self::Retention => {
                "retention permanently deletes these records, even if a group has not read them"
            }
            Self::Compaction => {
                "compaction permanently deletes all but the last record of each key, even if a group has not read them"
            }
            Self::Tombstones => {
                "compaction permanently deletes older tombstones, so a reader that has not seen one keeps its key"
            }
        }
    }
}

/// The records of one topic that a change lets go for one cause. An active segment counts as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The topic's name, followed by its id if it is in the trash.
    pub topic: String,
    /// What deletes them.
    pub cause: Cause,
    /// Number of records.
    pub records: u64,
    /// Their size in one replica.
    pub bytes: u64,
    /// A primary did not report its active segment, the topic becomes subject to the size limit of nodes, or the
    /// cause has no count.
    pub may_be_more: bool,
}

/// Lists the topics that would lose records to a change, sorted by cause, without making it.
pub async fn preview<R: Requester>(
    broker: &mut R,
    change: Change<'_>,
) -> Result<Vec<Loss>, SetupError<R::Error>> {
    let mut losses = Vec::new();
    let (topics, change) = match change {
        Change::Alter(topic, settings) => {
            settings.check::<R::Error>(32)?;
            if settings.changes().0.is_empty() {
                return Ok(Vec::new());
            }
            (vec![topic.to_owned()], RetentionChange::Alter(settings.changes()))
        }
        Change::Bind(topic, policy) => (vec![topic.to_owned()], RetentionChange::Bind(policy.and_then(text))),
        Change::FinishImport(topic) => (vec![topic.to_owned()], RetentionChange::FinishImport),
        Change::Define(name, json) => {
            let json = Bytes::copy_from_slice(json.as_bytes());
            let request = Request::PreviewPolicy { name: text(name), json: json.clone() };
            (lowered_topics(broker, request, &mut losses).await?, RetentionChange::Define(json))
        }
        Change::Undefine(name) => {
            let Some(json) = stand_in_for_undefined_policy(broker).await? else { return Ok(losses) };
            let request = Request::PreviewPolicy { name: text(name), json };
            (lowered_topics(broker, request, &mut losses).await?, RetentionChange::Undefine)
        }
        Change::Configure(ConfigScope::Topic(topic), changes) => {
            (vec![lossy(topic.as_deref().unwrap_or_default())], RetentionChange::Alter(changes.clone()))
        }
        Change::Configure(ConfigScope::Broker(_) | ConfigScope::Group(_), _) => return Ok(losses),
        // The list of topics needs more permissions than the change.
        Change::Configure(_, changes) if !changes.0.iter().any(|(name, _)| may_delete(&lossy(name))) => {
            return Ok(losses);
        }
        Change::Configure(scope, changes) => {
            let request = Request::PreviewConfigure { scope: scope.clone(), settings: changes.clone() };
            let topics = lowered_topics(broker, request, &mut losses).await?;
            (topics, RetentionChange::Configure(scope.clone(), changes.clone()))
        }
    };
    let is_listed = matches!(
        change,
        RetentionChange::Define(_) | RetentionChange::Undefine | RetentionChange::Configure(..)
    );
    for topic in topics {
        match losses_of(broker, topic, &change).await {
            Err(error) if is_listed && R::is_refusal(&error, Reason::NoSuchTopic) => {}
            found => losses.extend(found?),
        }
    }
    losses.retain(|loss| loss.records > 0 || loss.may_be_more);
    losses.sort_by_key(|loss| loss.cause);
    Ok(losses)
}

/// Returns a sentence for each setting of a topic that a change sets to no effect, or leaves without one.
pub async fn ignored<R: Requester>(broker: &mut R, change: Change<'_>) -> Result<Vec<String>, R::Error> {
    let (topic, changes) = match change {
        Change::Alter(topic, settings) => (text(topic), settings.changes()),
        Change::Configure(ConfigScope::Topic(topic), changes) => (topic.clone(), changes.clone()),
        _ => return Ok(Vec::new()),
    };
    if changes.0.is_empty() {
        return Ok(Vec::new());
    }
    let Payload::Setup(setup) = broker.send(Request::DescribeSetup { topic }).await? else {
        return Err(R::refusal(Reason::InternalError));
    };
    let mut before = Settings::default();
    before.merge(setup.settings.into_iter().map(|(name, value)| (name, Some(value))));
    let mut after = before.clone();
    after.merge(changes.0.iter().map(|(name, value)| (lossy(name), value.as_deref().map(lossy))));
    let is_new = |name: &&str| {
        before.why_ignored(name).is_none() || changes.0.iter().any(|(changed, _)| changed == name.as_bytes())
    };
    let names = after.iter().map(|(name, _)| name).filter(is_new);
    Ok(names.filter_map(|name| after.why_ignored(name)).collect())
}

/// A definition with the one limit of a topic whose policy is undefined. `None` if such a topic keeps all records.
async fn stand_in_for_undefined_policy<R: Requester>(broker: &mut R) -> Result<Option<Bytes>, R::Error> {
    let config = read_json(broker, Request::DescribeConfig { scope: ConfigScope::Cluster }).await?;
    let mut all = config["settings"].as_array().into_iter().flatten();
    let limit = all.find(|setting| setting["name"] == settings::UNDEFINED_POLICY_RETENTION_MS);
    let age_ms = limit.and_then(|setting| setting["value"].as_str()?.parse::<u64>().ok());
    Ok(age_ms.map(|age_ms| {
        let limits = serde_json::json!({
            "retention.max_age_ms": age_ms,
            "retention.max_bytes": null,
            "retention.max_topic_bytes": null,
        });
        limits.to_string().into()
    }))
}

/// Returns the topics whose limits a change lowers. Adds the losses of trashed ones, which have no name to ask by.
async fn lowered_topics<R: Requester>(
    broker: &mut R,
    request: Request,
    losses: &mut Vec<Loss>,
) -> Result<Vec<String>, R::Error> {
    let lowered = read_json(broker, request).await?;
    for (label, loss) in lowered["trash"].as_object().into_iter().flatten() {
        losses.push(parse_loss::<R>(label.clone(), loss)?);
    }
    Ok(strings(&lowered["topics"]))
}

async fn losses_of<R: Requester>(
    broker: &mut R,
    topic: String,
    change: &RetentionChange,
) -> Result<[Loss; 3], R::Error> {
    let request = |active| {
        Request::PreviewRetention(PreviewRetention { topic: text(&topic), change: change.clone(), active })
    };
    let mut loss = read_json(broker, request(Vec::new())).await?;
    if loss["may_be_more"] == true || loss["compaction"]["may_be_more"] == true {
        let active = active_segments(broker, &topic).await?;
        loss = read_json(broker, request(active)).await?;
    }
    let compaction = &loss["compaction"];
    // A node of release 0.6 does not look at compaction, which must not pass for the answer that nothing goes.
    if compaction.is_null() && names_compaction(change) {
        return Err(R::refusal(Reason::Unsupported));
    }
    let superseded = Loss {
        topic: topic.clone(),
        cause: Cause::Compaction,
        records: compaction["records"].as_u64().unwrap_or(0),
        bytes: 0,
        may_be_more: compaction["may_be_more"] == true,
    };
    let may_be_more = compaction["tombstones"] == true;
    let tombstones = Loss { cause: Cause::Tombstones, records: 0, may_be_more, ..superseded.clone() };
    Ok([parse_loss::<R>(topic, &loss)?, superseded, tombstones])
}

/// Whether a value of the cluster or of a policy decides when records are deleted.
fn may_delete(name: &str) -> bool {
    settings::is_retention_limit(name)
        || settings::OF_COMPACTION.contains(&name)
        || matches!(name, settings::SEGMENT_MS | settings::SEGMENT_BYTES)
}

fn names_compaction(change: &RetentionChange) -> bool {
    let (RetentionChange::Alter(changes) | RetentionChange::Configure(_, changes)) = change else {
        return false;
    };
    let is_named = |setting: &str| changes.0.iter().any(|(name, _)| name == setting);
    is_named(CLEANUP_POLICY) || settings::OF_COMPACTION.into_iter().any(is_named)
}

fn parse_loss<R: Requester>(topic: String, loss: &Value) -> Result<Loss, R::Error> {
    let number = |key: &str| loss[key].as_u64().ok_or_else(|| R::refusal(Reason::InternalError));
    Ok(Loss {
        topic,
        cause: Cause::Retention,
        records: number("records")?,
        bytes: number("bytes")?,
        may_be_more: loss["may_be_more"] == true,
    })
}

/// The range number, end offset and bytes of each active segment whose primary answers.
async fn active_segments<R: Requester>(
    broker: &mut R,
    topic: &str,
) -> Result<Vec<(u64, u64, u64)>, R::Error> {
    let mut active = Vec::new();
    let mut from = (0, 0);
    loop {
        let (from_range, from_segment) = from;
        let max = LIST_ITEMS_MAX;
        let depth = Depth::Bounds;
        let request = Request::ListSegments { topic: text(topic), from_range, from_segment, max, depth };
        let Payload::Segments(page) = broker.send(request).await? else {
            return Err(R::refusal(Reason::InternalError));
        };
        for segment in page.segments.iter().filter(|segment| segment.end.is_none()) {
            active.extend(segment.replicas.first().and_then(|it| Some((segment.range, it.end?, it.bytes))));
        }
        match page.segments.last().map(|last| (last.range, last.segment.saturating_add(1))) {
            Some(next) if page.more && next > from => from = next,
            _ => return Ok(active),
        }
    }
}

async fn read_json<R: Requester>(broker: &mut R, request: Request) -> Result<Value, R::Error> {
    let Payload::Policies(json) = broker.send(request).await? else {
        return Err(R::refusal(Reason::InternalError));
    };
    serde_json::from_slice(&json).map_err(|_| R::refusal(Reason::InternalError))
}

fn strings(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn text(text: &str) -> Str {
    Some(Bytes::copy_from_slice(text.as_bytes()))
}
