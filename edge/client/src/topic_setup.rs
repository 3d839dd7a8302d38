//! Creates and alters a topic with a range count, retention and a replication factor.
//!
//! That takes several requests, because topics and policies live in different Raft groups. Everything that
//! can be checked is checked before the topic changes. A later failure is [`SetupError::Incomplete`] and is
//! not rolled back, because producers may already have written to the topic.
//!
//! The limits are stored in a policy that is named after its content, such as `auto.age-7d`. Defining it
//! therefore never changes another topic, and topics with equal limits share one policy.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;
use serde_json::{Map, Value};
use types::limits::{ACTIVE_RANGES_PER_TOPIC_MAX, LIST_ITEMS_MAX};
use types::{Keyspace, TopicName};
use wire::response::{RangeState, TopicState, TopicSummary};
use wire::{Payload, Reason, Request, Str};

const POLICY_PREFIX: &str = "auto.";
/// The policy settings that this module manages, each with its label in the policy's name.
const SETTINGS: [(&str, &str); 3] = [
    ("retention.max_age_ms", "age"),
    ("retention.max_topic_bytes", "bytes"),
    ("replication_factor", "replicas"),
];

/// What to set on a topic. `None` leaves a setting as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicSettings {
    /// Number of active ranges, from 1 to 16,384. Ranges split in half, so unless this is a power of two,
    /// some are twice as wide as others.
    pub ranges: Option<u32>,
    /// Age at which records are deleted, in milliseconds.
    pub retention_ms: Option<Limit>,
    /// Size of one replica of the whole topic above which its oldest records are deleted, in bytes.
    pub retention_bytes: Option<Limit>,
    /// Replicas of each segment, from 1 to 16.
    pub replicas: Option<u8>,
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
    /// In the order of `SETTINGS`.
    fn limits(self) -> [Option<Limit>; 3] {
        [self.retention_ms, self.retention_bytes, self.replicas.map(|count| Limit::Max(count.into()))]
    }

    fn check<E>(self, keyspace_bits: u8) -> Result<(), SetupError<E>> {
        let keyspace = Keyspace::requested(keyspace_bits);
        let max = keyspace.map_or(0, |keyspace| keyspace.size().min(ACTIVE_RANGES_PER_TOPIC_MAX as u64));
        Err(SetupError::Invalid(if keyspace.is_none() {
            "keyspace_bits must be between 0 and 32".to_owned()
        } else if self.ranges.is_some_and(|count| !(1..=max).contains(&count.into())) {
            format!("this topic can have 1 to {max} ranges")
        } else if self.replicas.is_some_and(|count| !(1..=16).contains(&count)) {
            "a topic can have 1 to 16 replicas".to_owned()
        } else if self.limits().contains(&Some(Limit::Max(0))) {
            "a retention limit of 0 would delete every record; turn the limit off to keep them".to_owned()
        } else {
            return Ok(());
        }))
    }
}

/// Creates a topic. Any setting but a single range needs an administrator. `on_split` receives the range
/// count after each split.
pub async fn create<R: Requester>(
    broker: &mut R,
    topic: &str,
    keyspace_bits: u8,
    settings: TopicSettings,
    on_split: impl FnMut(u32),
) -> Result<(), SetupError<R::Error>> {
    settings.check::<R::Error>(keyspace_bits)?;
    let ranges = settings.ranges.filter(|count| *count > 1);
    if ranges.is_some() || settings.limits() != [None; 3] {
        TopicName::new(topic.as_bytes()).map_err(|_| R::refusal(Reason::InvalidTopicName))?;
        // This also stops a producer, who could create the topic but not finish it.
        match broker.send(Request::GetPolicy { topic: text(topic) }).await {
            Err(error) if R::is_refusal(&error, Reason::NoSuchTopic) => {}
            Err(error) => return Err(error.into()),
            Ok(_) => return Err(R::refusal(Reason::AlreadyExists).into()),
        }
    }
    let name = define_policy(broker, settings.limits()).await?;
    broker.send(Request::CreateTopic { topic: text(topic), keyspace_bits }).await?;
    if name.is_some() {
        broker
            .send(Request::BindTopicPolicy { topic: text(topic), name })
            .await
            .map_err(SetupError::Incomplete)?;
    }
    if let Some(count) = ranges {
        split(broker, topic, count, on_split).await.map_err(SetupError::Incomplete)?;
    }
    Ok(())
}

/// Changes the given settings and keeps the others. Refuses fewer ranges than the topic has, and limits for a
/// topic that is bound to a policy of the operator's. `on_split` is as in [`create`].
pub async fn alter<R: Requester>(
    broker: &mut R,
    topic: &str,
    settings: TopicSettings,
    on_split: impl FnMut(u32),
) -> Result<(), SetupError<R::Error>> {
    let (summary, _) = active_ranges(broker, topic).await?;
    settings.check::<R::Error>(summary.keyspace_bits)?;
    if settings.ranges.is_some() && summary.state == TopicState::Sealed {
        return Err(SetupError::Invalid("a sealed topic cannot be split".to_owned()));
    }
    if settings.ranges.is_some_and(|count| count < summary.active_ranges) {
        let count = summary.active_ranges;
        return Err(SetupError::Invalid(format!(
            "the topic already has {count} ranges; merge ranges to get fewer"
        )));
    }
    // Read even for a split alone, to find a missing permission before anything changes.
    let Payload::Policies(policy) = broker.send(Request::GetPolicy { topic: text(topic) }).await? else {
        return Err(R::refusal(Reason::InternalError).into());
    };
    if settings.limits() != [None; 3] {
        let policy = serde_json::from_slice(&policy).map_err(|_| R::refusal(Reason::InternalError))?;
        let limits = merge(settings.limits(), &policy).map_err(SetupError::<R::Error>::Invalid)?;
        let name = define_policy(broker, limits).await?;
        broker.send(Request::BindTopicPolicy { topic: text(topic), name }).await?;
    }
    if let Some(count) = settings.ranges {
        split(broker, topic, count, on_split).await.map_err(SetupError::Incomplete)?;
    }
    Ok(())
}

/// Splits the widest range until the topic has at least `count` active ones, and returns how many it has.
/// `on_split` is as in [`create`].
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
    let (mut ranges, mut from_range) = (BinaryHeap::new(), 0);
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

/// Fills the gaps in `limits` from a topic's effective policy.
fn merge(mut limits: [Option<Limit>; 3], policy: &Value) -> Result<[Option<Limit>; 3], String> {
    let Some(name) = policy["policy"].as_str() else { return Ok(limits) };
    let foreign =
        || format!("the topic uses the policy {name:?}; change that policy, or unbind the topic first");
    let settings = policy["settings"].as_object().filter(|_| name.starts_with(POLICY_PREFIX));
    for (key, setting) in
        settings.ok_or_else(foreign)?.iter().filter(|(_, setting)| setting["from"] == "policy")
    {
        let index = SETTINGS.iter().position(|(known, _)| known == key).ok_or_else(foreign)?;
        limits[index].get_or_insert(setting["value"].as_u64().map_or(Limit::Off, Limit::Max));
    }
    Ok(limits)
}

/// Defines the policy for `limits` and returns its name, or `None` if they are all defaults.
async fn define_policy<R: Requester>(broker: &mut R, limits: [Option<Limit>; 3]) -> Result<Str, R::Error> {
    let mut settings = Map::new();
    for ((key, _), limit) in SETTINGS.into_iter().zip(limits) {
        let value = match limit {
            None | Some(Limit::Default) => continue,
            Some(Limit::Off) => Value::Null,
            Some(Limit::Max(number)) => number.into(),
        };
        settings.insert(key.to_owned(), value);
    }
    let Some(name) = policy_name(&settings).as_deref().map(text) else { return Ok(None) };
    let json = Value::Object(settings).to_string().into();
    broker.send(Request::DefinePolicy { name: name.clone(), json }).await?;
    Ok(name)
}

/// The name under which [`alter`] manages a policy with these settings. `None` if there are none, or any that
/// [`TopicSettings`] cannot express.
#[must_use]
pub fn policy_name(settings: &Map<String, Value>) -> Option<String> {
    let part = |(key, label): (&str, &str)| {
        Some(match settings.get(key)?.as_u64() {
            None => format!("{label}-off"),
            Some(millis) if label == "age" => format!("{label}-{}", in_largest_unit(millis)),
            Some(number) => format!("{label}-{number}"),
        })
    };
    let parts: Vec<_> = SETTINGS.into_iter().filter_map(part).collect();
    (!parts.is_empty() && parts.len() == settings.len())
        .then(|| format!("{POLICY_PREFIX}{}", parts.join(".")))
}

fn in_largest_unit(millis: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| millis.is_multiple_of(*size)).unwrap_or((1, "ms"));
    format!("{}{unit}", millis / size)
}

fn text(text: &str) -> Str {
    Some(Bytes::copy_from_slice(text.as_bytes()))
}
