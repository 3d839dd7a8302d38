//! Gives a share group the records of its dead letters again, or appends their copies to a topic. The CLI and the HTTP
//! API share this.
//!
//! A replay consists of ordinary requests, so it has exactly its caller's permissions. It is divided into steps that
//! each take about a second, unless the broker makes them wait. A preview only counts, and fixes the end at which the
//! replay then stops.
//!
//! A replay begins at the position of a consumer group on the dead-letter topic, one for each share group. A step that
//! sends is a member of that group, which is how two replays notice each other. The share group itself remembers the
//! records that were sent last, so a letter may be read twice.
//!
//! Invariants:
//! - The position passes a letter only once it is sent, or is counted as skipped. It passes none that is not selected.
//! - It passes a letter whose cause [blocks](Cause::blocks) only with [`Consent::skip_blocked`]. The later letters are
//!   sent all the same.
//! - An interruption repeats no redelivery, and at most one batch of copies.

mod letter;
mod progress;
mod resend;
mod send;
mod target;
mod walk;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use serde_json::Value;
use types::cursor::Cursor;
use types::dead_letter::REPLAYS_REMEMBERED;
use types::replay::{Cause, ORDER_WARNING, Report};
use types::settings::{DEAD_LETTER_TOPIC, KEY_ORDER, is_true};
use wire::request::ConfigScope;
use wire::scan::Layout;
use wire::{Payload, Reason, Request, Str};

use self::letter::Letter;
use self::progress::Progress;
pub use self::resend::Timer;
use self::send::Sender;
use self::target::Target;
use self::walk::{Hold, Walk};
use crate::topic_setup::Requester;

/// A group's kind is the same on all its topics, unless a name was reused. So a few of them decide.
const TOPICS_CHECKED_MAX: usize = 16;

/// Whose letters to replay, and how.
#[derive(Clone, Copy, Debug)]
pub struct Replay<'a> {
    /// The share group.
    pub group: &'a [u8],
    /// Which of its letters.
    pub selection: &'a Selection,
    /// Appends the letters' copies to this topic, instead of having their records delivered again.
    pub to_topic: Option<&'a str>,
    /// `None` for a preview.
    pub consent: Option<Consent>,
    /// The broker's limit on a request.
    pub frame_bytes_max: usize,
}

/// The letters that meet all of these conditions. The default selects every letter.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The topic of the record.
    pub topic: Option<String>,
    /// The partition in which the record died.
    pub partition: Option<u32>,
    /// The record's offset there.
    pub offsets: Option<RangeInclusive<u64>>,
    /// The record's key. The letter need not have it.
    pub key: Option<Bytes>,
    /// The earliest time of the letter, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// The letter is older than this.
    pub until_ms: Option<u64>,
}

impl Selection {
    /// The broker checks the key of a record that the letter has no copy of.
    fn includes(&self, letter: &Letter) -> bool {
        let source = letter.source;
        self.topic.as_ref().is_none_or(|topic| *topic == letter.topic)
            && self.partition.is_none_or(|partition| partition == source.partition)
            && self.offsets.as_ref().is_none_or(|offsets| offsets.contains(&source.offset))
            && self.since_ms.is_none_or(|since| since <= source.written_at_ms)
            && self.until_ms.is_none_or(|until| source.written_at_ms < until)
            && (self.key.is_none() || letter.copy.as_ref().ok().is_none_or(|copy| copy.key == self.key))
    }
}

/// What the caller accepts beyond an ordinary replay.
#[derive(Clone, Copy, Debug)]
pub struct Consent {
    /// That records follow newer ones of their keys, in an ordered group or as copies in a compacted topic.
    pub force: bool,
    /// That the letters which cannot be sent now are passed for good.
    pub skip_blocked: bool,
}

/// Why a step has ended early. Its report still has all that it did.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError<E> {
    /// The replay cannot run.
    #[error("{message}")]
    Refused {
        /// The error code.
        reason: Reason,
        /// The cause, for people.
        message: String,
        /// What they can do about it.
        next_step: &'static str,
    },
    /// The replay lacks [`Consent::force`].
    #[error("{0}")]
    NeedsForce(String),
    /// Letters cannot be sent now, and the replay lacks [`Consent::skip_blocked`]. A step fails with this at the end.
    #[error("{1}")]
    Blocked(Reason, String),
    /// A request failed, and another step repeats nothing.
    #[error("{0}")]
    Failed(E),
    /// A request failed before a batch with this many copies was confirmed. Another step sends them again.
    #[error("{1}")]
    Unconfirmed(u64, E),
}

impl<E> From<E> for ReplayError<E> {
    fn from(error: E) -> Self {
        Self::Failed(error)
    }
}

type Outcome<T, B> = Result<T, ReplayError<<B as Requester>::Error>>;

impl Replay<'_> {
    /// Runs one step and adds its counts to `report`. Repeat it until the report has no `next`.
    ///
    /// A preview starts with an empty report. A replay that sends starts with one that has only the preview's `end`.
    pub async fn step<B: Requester + Timer>(self, broker: &mut B, report: &mut Report) -> Outcome<(), B> {
        self.read_config(broker, report).await?;
        let progress = Progress::new(self.group, &report.dead_letter_topic);
        report.progress_group = progress.group.clone();
        let ends = Ends::find(broker, report).await?;
        let Some(consent) = self.consent else { return self.walk(broker, report, &progress, &ends).await };
        if report.is_ordered && !consent.force {
            return Err(ReplayError::NeedsForce(ORDER_WARNING.to_owned()));
        }
        let result = self.walk(broker, report, &progress, &ends).await;
        progress.leave(broker).await;
        result
    }

    async fn walk<B: Requester + Timer>(
        self,
        broker: &mut B,
        report: &mut Report,
        progress: &Progress,
        ends: &Ends,
    ) -> Outcome<(), B> {
        let target = match self.to_topic {
            Some(name) => Some(Target::find(broker, name, self.consent).await?),
            None => None,
        };
        if self.consent.is_some() {
            progress.join_alone(broker).await?;
        }
        let next = report.next.clone();
        let (hold, position) = match next.as_deref().map(Hold::read) {
            Some((hold, token)) if self.consent.is_none() || hold != Hold::None => {
                (hold, ends.decode::<B>(token)?)
            }
            // A position that will be committed must not come from the caller.
            Some(_) | None => (Hold::None, progress.read(broker, report).await?),
        };
        let sender = Sender { replay: self, broker, progress, target, topics: BTreeMap::new() };
        Walk::new(sender, report, position, hold).run(ends).await
    }

    /// Fills in the dead-letter topic and the order. The first step also checks the group's kind.
    async fn read_config<B: Requester>(self, broker: &mut B, report: &mut Report) -> Outcome<(), B> {
        let name = types::name::escape(self.group);
        let request = Request::DescribeConfig { scope: ConfigScope::Group(string(self.group)) };
        let json = match broker.send(request).await {
            Err(error) if B::is_refusal(&error, Reason::PermissionDenied) => {
                let message = format!("This user may not read the configs of group {name}.");
                return Err(refused(Reason::PermissionDenied, message, GRANT_GROUP));
            }
            Ok(Payload::Policies(json)) => json,
            Ok(_) => return Err(unexpected::<B>()),
            Err(error) => return Err(error.into()),
        };
        let config: Value = serde_json::from_slice(&json).map_err(|_| unexpected::<B>())?;
        report.dead_letter_topic = setting(&config, DEAD_LETTER_TOPIC).to_owned();
        report.is_ordered = is_true(setting(&config, KEY_ORDER));
        let has_letters = !report.dead_letter_topic.is_empty();

        if report.end.is_none() {
            let topics = list_topics(broker, self.group).await?;
            // Otherwise the letters say what has become of their topics.
            if topics.is_empty() && !has_letters {
                return Err(no_topics(self.group));
            }
            if !topics.is_empty() && !is_share_group_on_any(broker, &topics, self.group).await? {
                let message = format!("Group {name} is not a share group, so it has no dead letters.");
                let next_step = "To make a consumer group read records again, reset its position.";
                return Err(refused(Reason::WrongGroupKind, message, next_step));
            }
        }
        if !has_letters {
            let message = format!("Group {name} has no dead-letter topic, so it discards its dead records.");
            let next_step = "To keep future ones, set the group's `errors.deadletterqueue.topic.name`.";
            return Err(refused(Reason::NoSuchTopic, message, next_step));
        }
        Ok(())
    }
}

impl Consent {
    /// Fails if a replay with this consent must not begin.
    pub fn check<E>(self, preview: &Report) -> Result<(), ReplayError<E>> {
        // The next replay would read these letters again, and the group would not remember them all.
        if preview.sent_count() + preview.repeated > REPLAYS_REMEMBERED as u64 {
            self.check_complete::<E>(preview)?;
        }
        match preview.force_warning() {
            Some(warning) if !self.force && preview.sent_count() > 0 => Err(ReplayError::NeedsForce(warning)),
            _ => Ok(()),
        }
    }

    /// Fails as a replay with this consent would at its end, if it leaves blocked letters.
    pub fn check_complete<E>(self, preview: &Report) -> Result<(), ReplayError<E>> {
        let has_blocked = preview.skipped.keys().any(|(cause, _)| cause.blocks());
        if has_blocked && !self.skip_blocked { Err(blocked(preview)) } else { Ok(()) }
    }
}

/// The ranges of the dead-letter topic, and where the replay stops in them.
struct Ends {
    layout: Layout,
    end: Cursor,
}

impl Ends {
    async fn find<B: Requester>(broker: &mut B, report: &mut Report) -> Outcome<Self, B> {
        let topic = report.dead_letter_topic.clone();
        let explain = |error: B::Error| {
            if B::is_refusal(&error, Reason::PermissionDenied) {
                let message = format!("This user may not consume the dead-letter topic {topic}.");
                refused(Reason::PermissionDenied, message, "Ask an administrator to grant `consume` on it.")
            } else if B::is_refusal(&error, Reason::NoSuchTopic) {
                let message = format!("The group's dead-letter topic {topic} does not exist.");
                refused(Reason::NoSuchTopic, message, "Create it, or undelete it.")
            } else {
                ReplayError::Failed(error)
            }
        };
        let token = match report.end.clone() {
            Some(token) => token,
            None => {
                let seek = Request::SeekTime { topic: string(&topic), at_ms: u64::MAX };
                let Payload::Cursor(token) = broker.send(seek).await.map_err(&explain)? else {
                    return Err(unexpected::<B>());
                };
                String::from_utf8_lossy(&token).into_owned()
            }
        };
        let describe = Request::DescribeLayout { topic: string(&topic) };
        let Payload::Layout(layout) = broker.send(describe).await.map_err(&explain)? else {
            return Err(unexpected::<B>());
        };
        let end = decode_in::<B>(&layout, &token)?;
        report.end = Some(token);
        let newest_known = layout.ranges.keys().next_back().copied();
        if end.positions.iter().any(|at| Some(at.range) > newest_known) {
            // Another node has issued the end, and this one is behind.
            return Err(B::refusal(Reason::Unavailable).into());
        }
        Ok(Self { layout: *layout, end })
    }

    fn decode<B: Requester>(&self, token: &str) -> Outcome<Cursor, B> {
        decode_in::<B>(&self.layout, token)
    }
}

fn decode_in<B: Requester>(layout: &Layout, token: &str) -> Outcome<Cursor, B> {
    let cursor = Cursor::decode(token.as_bytes()).ok().filter(|cursor| cursor.topic == layout.topic);
    cursor.ok_or_else(|| {
        let message = "The preview was not made of the group's present dead-letter topic.".to_owned();
        refused(Reason::InvalidCursor, message, "Preview the replay again.")
    })
}

fn setting<'a>(config: &'a Value, name: &str) -> &'a str {
    let mut settings = config["settings"].as_array().into_iter().flatten();
    settings
        .find(|setting| setting["name"] == name)
        .and_then(|setting| setting["value"].as_str())
        .unwrap_or("")
}

/// The first page of the group's topics that the caller may see.
async fn list_topics<B: Requester>(broker: &mut B, group: &[u8]) -> Outcome<Vec<String>, B> {
    match broker.send(Request::ListGroupStates { topic: None, group: string(group), from: None }).await? {
        Payload::GroupRows(page) => Ok(page.rows.into_iter().map(|row| row.topic).collect()),
        _ => Err(unexpected::<B>()),
    }
}

async fn is_share_group_on_any<B: Requester>(
    broker: &mut B,
    topics: &[String],
    group: &[u8],
) -> Result<bool, B::Error> {
    for topic in topics.iter().take(TOPICS_CHECKED_MAX) {
        if is_share_group_on(broker, topic, group).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn is_share_group_on<B: Requester>(
    broker: &mut B,
    topic: &str,
    group: &[u8],
) -> Result<bool, B::Error> {
    match broker.send(Request::DescribeShareGroup { topic: string(topic), group: string(group) }).await? {
        Payload::ShareGroup(status) => Ok(status.is_some()),
        _ => Err(B::refusal(Reason::InternalError)),
    }
}

const GRANT_GROUP: &str = "Ask an administrator for a `group` grant on that name.";

fn no_topics<E>(group: &[u8]) -> ReplayError<E> {
    let message =
        format!("Group {} does not exist on any topic that this user may see.", types::name::escape(group));
    refused(
        Reason::NoSuchGroup,
        message,
        "Check the name. A share group exists once a worker has subscribed.",
    )
}

/// Names one of the report's blocked letters. It has none if it counts only the last step.
fn blocked<E>(report: &Report) -> ReplayError<E> {
    let Some(((cause, topic), skipped)) = report.skipped.iter().find(|((cause, _), _)| cause.blocks()) else {
        let message = "Some dead letters cannot be replayed. A preview lists them.".to_owned();
        return ReplayError::Blocked(Reason::NoSuchRecord, message);
    };
    let reason = match cause {
        Cause::PermissionDenied => Reason::PermissionDenied,
        Cause::NoSuchTopic | Cause::OtherTopic | Cause::EarlierTopic => Reason::NoSuchTopic,
        Cause::KeyRequired => Reason::KeyRequired,
        Cause::TooLarge => Reason::FrameTooLarge,
        Cause::Removed | Cause::Uncommitted | Cause::NotCopied | Cause::PartlyCopied | Cause::Malformed => {
            Reason::NoSuchRecord
        }
    };
    let source = topic.as_ref().map_or(String::new(), |topic| format!(" of topic {topic}"));
    let message =
        format!("Dead letter {}{source} cannot be replayed. {}", skipped.first_id, cause.description());
    ReplayError::Blocked(reason, message)
}

fn refused<E>(reason: Reason, message: String, next_step: &'static str) -> ReplayError<E> {
    ReplayError::Refused { reason, message, next_step }
}

fn unexpected<B: Requester>() -> ReplayError<B::Error> {
    ReplayError::Failed(B::refusal(Reason::InternalError))
}

fn string(name: impl AsRef<[u8]>) -> Str {
    Some(Bytes::copy_from_slice(name.as_ref()))
}
