//! The client behind a member: who runs it, which of two processes keeps its name, and whether it is blocked.

use std::time::Duration;

use peer::message::group::{Dismissal, GroupKey, Profile};
use types::{Instant, MemberName};
use wire::Reason;
use wire::request::Process;
use wire::response::MemberClient;

use crate::api::session::Session;

/// With the heartbeats that carry the report, a blocked member is named within 30 s.
const BLOCKED_AFTER_MS: u32 = 20_000;

/// A client of this node that must be notified that it is no longer a member.
#[derive(Debug)]
pub(crate) struct Dismissed {
    pub(super) key: GroupKey,
    pub(super) member: MemberName,
    pub(super) process: Option<(u64, u64)>,
    pub(super) cause: Dismissal,
}

pub(super) fn new(session: &Session, process: Option<Process>, now: Instant) -> Profile {
    Profile {
        user: session.user.clone(),
        address: session.address.map(|address| address.to_string().into()).unwrap_or_default(),
        process: process.map(|it| (it.started_ms, it.id)),
        processing_timeout_ms: process.map_or(0, |it| it.processing_timeout_ms.max(1)),
        held_ms: 0,
        joined_at: now,
    }
}

/// Whether `challenger` replaces `incumbent`. Clients that do not name their process share a name.
pub(super) fn replaces(challenger: &Profile, incumbent: &Profile) -> Result<bool, Dismissal> {
    match challenger.process.zip(incumbent.process) {
        Some((new, old)) if new != old && challenger.user != incumbent.user => Err(Dismissal::NameTaken),
        Some((new, old)) if new < old => Err(Dismissal::Fenced),
        Some((new, old)) => Ok(new > old),
        None => Ok(false),
    }
}

/// A client that does not name its process must not hide one that does, which could then not be fenced.
pub(super) fn update(known: &mut Profile, latest: &Profile) {
    if latest.process.is_some() || known.process.is_none() {
        known.clone_from(latest);
    }
}

pub(super) fn reason(cause: Dismissal) -> Reason {
    match cause {
        Dismissal::Fenced => Reason::MemberFenced,
        Dismissal::NameTaken => Reason::MemberNameTaken,
        Dismissal::Evicted => Reason::MemberEvicted,
    }
}

pub(super) fn is_blocked(profile: &Profile) -> bool {
    profile.held_ms >= BLOCKED_AFTER_MS.min(profile.processing_timeout_ms / 2).max(1)
}

/// How much longer than the hand-over timeout a member may take, because it has asked for more time per record.
pub(super) fn extra_time(profile: &Profile) -> Duration {
    let extra = profile.processing_timeout_ms.saturating_sub(Process::PROCESSING_TIMEOUT_MS_DEFAULT);
    Duration::from_millis(extra.into())
}

pub(super) fn describe(profile: &Profile) -> MemberClient {
    MemberClient {
        user: profile.user.to_string(),
        address: profile.address.to_string(),
        held_ms: profile.process.map(|_| profile.held_ms.into()),
        is_blocked: is_blocked(profile),
    }
}
