//! ShareGroupHeartbeat.
//!
//! ```text
//! heartbeat ─▶ find or create the row on each topic ─▶ repeat the heartbeat, with the topics that are ready
//! ```
//!
//! A member must not learn of a topic before the row exists. With `latest`, the group would otherwise skip what is
//! produced in between. The rows of assigned topics are checked too, so a group recovers if one is deleted by force.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use interface::api::kafka::consumer_groups::{JOINING, LEAVING};
use interface::api::kafka::groups::{GroupError, GroupReply};
use interface::api::kafka::share::{self, Member, Narrow, Wanted};
use interface::api::kafka::share_groups::{Evidence, Heartbeat, Membership, Op};
use interface::api::kafka::share_offsets::{Error, Row};
use kafka::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka::messages::{GroupId, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use kafka::{ErrorCode, Uuid, string};
use types::acl::{Operation, Resource};
use types::collections::SortedSet;
use types::{GroupName, TopicId, TopicName};
use wire::Reason;

use super::{ask, cause, find_evidence, message, rows};
use crate::kafka::Call;
use crate::kafka::groups::{FAN_OUT, authorize, client, code, text};

/// The topics of one heartbeat that are checked at a time.
const CHECKS_MAX: usize = 32;
/// How long a heartbeat waits for the checks of its topics.
const PATIENCE: Duration = Duration::from_millis(500);
/// How long it waits for the first new topic, which may have many partitions, but never more than its interval.
const LONG_PATIENCE: Duration = Duration::from_secs(5);
/// The longest interval of a member that is sent only some partitions. A backlog elsewhere waits this long for it.
const NARROWED_INTERVAL: Duration = Duration::from_millis(500);
/// How long a heartbeat waits for the choice of those partitions.
const NARROWING_PATIENCE: Duration = Duration::from_secs(1);

pub(in crate::kafka) async fn share_group_heartbeat(
    cx: &Call,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let response = ShareGroupHeartbeatResponse::default();
    let result = match violation(&request) {
        None => heartbeat(cx, &request).await,
        Some(violation) => match check_permissions(cx, &request).await {
            Ok(()) => {
                cx.report_refused_member(request.group_id.as_bytes(), violation);
                return response
                    .with_error_code(ErrorCode::InvalidRequest.code())
                    .with_error_message(Some(string(violation)));
            }
            Err(error) => Err(error),
        },
    };
    let membership = match result {
        Ok(membership) => membership,
        Err(error) => {
            if let Some(cause) = cause(error) {
                cx.report_refused_member(request.group_id.as_bytes(), cause);
            }
            return response
                .with_error_code(code(error))
                .with_error_message(message(&request.group_id, error));
        }
    };
    // A client sends its subscription when it joins, and after a request has failed.
    let may_lack_assignment =
        membership.epoch != request.member_epoch || request.subscribed_topic_names.is_some();
    let mut assigned =
        (may_lack_assignment && membership.epoch != LEAVING).then(|| all_partitions(&membership));
    let mut interval = membership.interval;
    if membership.epoch != LEAVING && cx.state(|state| state.is_librdkafka) {
        // librdkafka follows a new assignment also without a new epoch.
        match narrow(cx, &request, &membership).await {
            Some(share::Reply::Narrowed(None)) => assigned = Some(all_partitions(&membership)),
            reply => {
                interval = interval.min(NARROWED_INTERVAL);
                if let Some(share::Reply::Narrowed(narrowed)) = reply {
                    assigned = narrowed;
                }
            }
        }
    }
    response
        .with_member_id(Some(request.member_id))
        .with_member_epoch(membership.epoch)
        .with_heartbeat_interval_ms(interval.as_millis() as i32)
        .with_assignment(assigned.as_deref().map(assignment))
}

/// `None` if it fails or takes too long. The member then keeps what it has.
async fn narrow(
    cx: &Call,
    request: &ShareGroupHeartbeatRequest,
    membership: &Membership,
) -> Option<share::Reply> {
    let member = Member { group: rows::group_name(&request.group_id).ok()?, id: text(&request.member_id) };
    let topics = membership.assigned.values().copied().collect();
    let reply = cx.send(share::Request::Narrow(Narrow { member, topics, place: membership.place }));
    match select(reply, cx.sleep_until(cx.now().plus(NARROWING_PATIENCE))).await {
        Either::Left((reply, _)) => reply.ok(),
        Either::Right(_) => None,
    }
}

fn all_partitions(membership: &Membership) -> Vec<Wanted> {
    let topics = membership.assigned.values();
    topics.map(|topic| Wanted { topic: topic.id, partitions: (0..topic.partitions).collect() }).collect()
}

fn assignment(topics: &[Wanted]) -> Assignment {
    let topics = topics.iter().map(|wanted| {
        TopicPartitions::default()
            .with_topic_id(Uuid::from_u128(wanted.topic.0))
            .with_partitions(wanted.partitions.iter().map(|number| number.cast_signed()).collect())
    });
    Assignment::default().with_topic_partitions(topics.collect())
}

fn violation(request: &ShareGroupHeartbeatRequest) -> Option<&'static str> {
    let subscribes = request.subscribed_topic_names.as_ref().is_some_and(|names| !names.is_empty());
    let rules = [
        (request.member_id.trim().is_empty(), "the member id is empty"),
        (request.group_id.trim().is_empty(), "the group id is empty"),
        (request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()), "the rack id is empty"),
        (request.member_epoch < LEAVING, "the member epoch is invalid"),
        (request.member_epoch == JOINING && !subscribes, "a join needs topic names"),
    ];
    rules.into_iter().find_map(|(is_broken, message)| is_broken.then_some(message))
}

/// Kafka reports a missing permission before an invalid request.
async fn check_permissions(cx: &Call, request: &ShareGroupHeartbeatRequest) -> Result<(), GroupError> {
    authorize(cx, Operation::Read, &request.group_id).await?;
    let topics = request.subscribed_topic_names.as_deref().unwrap_or_default();
    for topic in &topics[..topics.len().min(FAN_OUT)] {
        let permitted = cx.authorize(Operation::Describe, Resource::Topic(topic.as_bytes())).await;
        if permitted == Err(Reason::PermissionDenied) {
            return Err(GroupError::TopicDenied);
        }
    }
    Ok(())
}

async fn heartbeat(cx: &Call, request: &ShareGroupHeartbeatRequest) -> Result<Membership, GroupError> {
    let group = &request.group_id;
    let beat = translate(cx, request);
    let mut membership = match send(cx, group, beat.clone(), Evidence::Unchecked).await {
        Err(GroupError::NotFound) => {
            let evidence = find_evidence(cx, group).await?;
            send(cx, group, beat.clone(), evidence).await?
        }
        result => result?,
    };
    let checked = check_rows(cx, &rows::group_name(group)?, &membership).await;
    if !checked.ready.is_empty() {
        let repeat = Heartbeat { rack: None, topics: None, ready: checked.ready, ..beat };
        membership = send(cx, group, repeat, Evidence::Unchecked).await?;
    }
    // Nothing else would tell the application why it gets no records of a topic. News go first, so that the member
    // reads its other topics.
    match checked.refusal {
        Some(error) if membership.epoch == request.member_epoch => Err(error),
        _ => Ok(membership),
    }
}

fn translate(cx: &Call, request: &ShareGroupHeartbeatRequest) -> Heartbeat {
    // An invalid name is like that of a topic that nobody creates.
    let topics = request
        .subscribed_topic_names
        .as_ref()
        .map(|names| names.iter().filter_map(|name| TopicName::new(name.as_bytes()).ok()).collect());
    Heartbeat {
        member: text(&request.member_id),
        epoch: request.member_epoch,
        client: client(cx),
        rack: request.rack_id.as_ref().map(text),
        topics,
        ready: SortedSet::new(),
    }
}

async fn send(
    cx: &Call,
    group: &GroupId,
    beat: Heartbeat,
    evidence: Evidence,
) -> Result<Membership, GroupError> {
    match ask(cx, group, Op::Heartbeat(beat, evidence)).await? {
        GroupReply::ShareMember(membership) => Ok(membership),
        _ => Err(GroupError::Unavailable),
    }
}

/// One topic of a heartbeat.
struct Check {
    row: Row,
    is_assigned: bool,
}

#[derive(Default)]
struct Checked {
    /// The withheld topics that have a row now.
    ready: SortedSet<TopicId>,
    /// Why one of the others will not get one without somebody's help.
    refusal: Option<GroupError>,
}

/// Gives up on the topics that take too long. The next heartbeat tries them again.
async fn check_rows(cx: &Call, group: &GroupName, membership: &Membership) -> Checked {
    let mut checks = Vec::new();
    // The withheld topics are at the end, and so are taken first.
    for (topics, is_assigned) in [(&membership.assigned, true), (&membership.withheld, false)] {
        for (name, topic) in topics {
            let row = Row { group: group.clone(), topic: name.clone(), id: Some(topic.id) };
            checks.push(Check { row, is_assigned });
        }
    }
    let started = cx.now();
    let mut checked = Checked::default();
    let mut withheld = membership.withheld.len();
    let mut running = FuturesUnordered::new();
    loop {
        while running.len() < CHECKS_MAX
            && let Some(check) = checks.pop()
        {
            running.push(ensure_row(cx, check));
        }
        let awaits_news = withheld > 0 && checked.ready.is_empty();
        let patience = if awaits_news { LONG_PATIENCE.min(membership.interval) } else { PATIENCE };
        let deadline = cx.sleep_until(started.plus(patience));
        let Either::Left((Some((check, result)), _)) = select(running.next(), deadline).await else {
            return checked;
        };
        if check.is_assigned {
            continue;
        }
        withheld -= 1;
        match result {
            Ok(()) => checked.ready.extend(check.row.id),
            Err(Error::Denied) => checked.refusal = Some(GroupError::TopicDenied),
            Err(Error::WrongKind) => checked.refusal = Some(GroupError::WrongKind),
            Err(_) => {}
        }
    }
}

async fn ensure_row(cx: &Call, check: Check) -> (Check, Result<(), Error>) {
    let result = match rows::find(cx, &check.row, check.is_assigned).await {
        Ok(found) => rows::create_if_missing(cx, &check.row, found).await,
        Err(error) => Err(error),
    };
    (check, result)
}
