//! Who may start to use a group that has no members. Its first member keeps other users out, so that must be
//! the group's last user, or a consumer of one of its topics.
//!
//! The coordinator's row usually settles this. It may be missing, as after a restore, or list only some topics.
//! A census then finds those on which the group has positions.

use std::sync::Arc;

use types::collections::SortedMap;
use types::{GroupName, TopicName};

use super::requests::Checked;
use super::{KafkaGroups, access, fail};
use crate::api::event::{ConnectionId, RequestId};
use crate::api::kafka::groups::{GroupError, GroupRequest};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::runtime::InternalEvent;
use crate::runtime::tags::kafka_groups::GroupTopics;

/// Requests that wait for one census. `admin` limits the censuses of each user.
const WAITING_MAX: usize = 1024;

type Waiting = Vec<(RequestId, Session, GroupRequest)>;

/// The requests that wait for a census, by group and user.
#[derive(Debug, Default)]
pub(super) struct Claims(SortedMap<(GroupName, Arc<str>), Waiting>);

impl Claims {
    pub(super) fn wait(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        name: &GroupName,
        request: GroupRequest,
    ) -> Result<(), GroupError> {
        let waiting = self.0.entry((name.clone(), session.user.clone())).or_insert_with(|| {
            ctx.emit(InternalEvent::GroupTopicsWanted(name.clone(), session.user.clone()));
            Vec::new()
        });
        if waiting.len() >= WAITING_MAX {
            return Err(GroupError::Unavailable);
        }
        waiting.push((id, session.clone(), request));
        Ok(())
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.0.values_mut().for_each(|waiting| waiting.retain(|(id, ..)| id.connection != connection));
    }
}

impl KafkaGroups {
    /// Whether the group is free for the session. `None` if only a complete census can tell.
    pub(super) fn may_claim(
        &self,
        ctx: &Context,
        session: &Session,
        name: &GroupName,
        found: Option<&GroupTopics>,
    ) -> Option<bool> {
        // A commit must not overtake those that wait.
        if self.claims.0.contains_key(&(name.clone(), session.user.clone())) {
            return None;
        }
        let consumes = |topic: &TopicName| auth::can_consume(ctx, session, topic.as_str().as_bytes(), None);
        let group = self.groups.get(name);
        if group.is_some_and(|it| {
            !it.is_empty() || it.payer == session.user || it.used.names.iter().any(consumes)
        }) || access::consumes_all(ctx, session)
            || access::has_grant(ctx, session, name)
        {
            return Some(true);
        }
        let GroupTopics { kafka, native, is_complete } = found?;
        if kafka.iter().any(consumes) {
            return Some(true);
        }
        // Anyone can commit natively under this name on a topic of its own, so that takes no Kafka group away.
        let has_row = self.group(name).is_some();
        let is_taken = has_row || !kafka.is_empty();
        let is_open = native.is_empty() || native.iter().any(consumes);
        is_complete.then_some(is_open && !is_taken)
    }

    pub(super) fn on_topics_found(
        &mut self,
        ctx: &mut Context,
        name: &GroupName,
        user: &Arc<str>,
        found: &Arc<GroupTopics>,
    ) {
        for (id, session, request) in self.claims.0.remove(&(name.clone(), user.clone())).unwrap_or_default()
        {
            let checked = Checked { has_fresh_grants: false, found: Some(found.clone()) };
            self.dispatch(ctx, id, &session, request, checked).unwrap_or_else(|error| fail(ctx, id, error));
        }
    }
}
