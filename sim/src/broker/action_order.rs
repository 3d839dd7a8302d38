//! Puts the actions of one step in the order in which the model must see them. It performs none.

use broker::{Action, LogEvent, Reply};
use types::cursor::Cursor;
use wire::{Payload, Reason};

/// The model learns of a topic's creation or deletion from its log event, which the node emits just after it
/// has woken the topic's consumers. Moves that event in front of what they were sent.
pub(super) fn causes_first(actions: &mut [Action]) {
    let is_effect = |action: &&Action| match action {
        Action::Reply { reply, .. } => {
            matches!(reply, Reply::Fetched(_) | Reply::Failed(Reason::InvalidCursor | Reason::NoSuchTopic))
        }
        Action::Log(event) => matches!(event, LogEvent::GroupRebalanced { .. }),
        _ => matches!(
            action,
            Action::StreamEnded { .. } | Action::Push { .. } | Action::Disk(..) | Action::Compute { .. }
        ),
    };
    for at in 0..actions.len() {
        if let Action::Log(LogEvent::TopicCreated { .. } | LogEvent::TopicDeleted { .. }) = actions[at] {
            // A removal is acknowledged before it is logged.
            let is_removal = matches!(actions[at], Action::Log(LogEvent::TopicDeleted { .. }));
            let is_ack = |action: &Action| {
                is_removal && matches!(action, Action::Reply { reply, .. } if *reply == Reply::DONE)
            };
            let effects = actions[..at].iter().rev().take_while(|it| is_effect(it) || is_ack(it)).count();
            // The model learns a new topic's keyspace from the reply that follows.
            let len = match actions[at..] {
                [Action::Log(LogEvent::TopicCreated { .. }), Action::Reply { .. }, ..] => 2,
                _ => 1,
            };
            actions[at - effects..at + len].rotate_right(len);
        }
    }
    new_ranges_first(actions);
}

/// The model learns of a split or merge from its reply, which likewise follows the pages of the consumers
/// that it woke. Moves the pages whose cursors name a new range behind that reply.
fn new_ranges_first(actions: &mut [Action]) {
    for at in 1..actions.len() {
        let [Action::Log(LogEvent::RangeReplaced { range }), Action::Reply { reply, .. }] =
            &actions[at - 1..=at]
        else {
            continue;
        };
        let Reply::Ok(Payload::Split { left: first, .. } | Payload::Merged(first)) = reply else { continue };
        let topic = range.topic;
        let first = *first;
        let names_new_range = |cursor: &bytes::Bytes| {
            Cursor::decode(cursor).is_ok_and(|cursor| {
                cursor.topic == topic && cursor.positions.iter().any(|position| position.range.0 >= first)
            })
        };
        actions[..=at].sort_by_key(|action| match action {
            Action::Reply { reply: Reply::Fetched(page), .. } => names_new_range(&page.cursor),
            Action::Push { fetched, .. } => names_new_range(&fetched.cursor),
            _ => false,
        });
    }
}
