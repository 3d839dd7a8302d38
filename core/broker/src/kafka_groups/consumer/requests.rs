//! Authorizes the requests of the `consumer` protocol, and takes them to the machine.

use types::GroupName;

use super::Consumer;
use crate::api::event::RequestId;
use crate::api::kafka::consumer_groups::Heartbeat;
use crate::api::kafka::groups::{GroupError, GroupReply};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::kafka_groups::machine::Machine;
use crate::kafka_groups::{KafkaGroups, access};

impl KafkaGroups {
    pub(in crate::kafka_groups) fn consumer_heartbeat(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        name: &GroupName,
        mut beat: Heartbeat,
    ) -> Result<(), GroupError> {
        if !beat.topics.iter().flatten().all(|topic| access::may_subscribe(ctx, session, name, topic)) {
            return Err(GroupError::TopicDenied);
        }
        if let Some((_, matched)) = &mut beat.matched {
            matched.retain(|topic| access::may_subscribe(ctx, session, name, topic));
        }
        if beat.member.id.is_empty() {
            beat.member.id = kafka::Uuid::from_u128(ctx.rt.random()).to_string().into();
        }
        self.ensure_group(ctx, session, name)?;
        let is_admitted =
            self.update(ctx, name, |machine, step| machine.admit(step, id, &session.user, &beat))?;
        if !is_admitted {
            return Ok(());
        }
        // The first update has looked up new topics, so a member can get partitions in its first reply.
        self.update(ctx, name, |machine, step| match machine {
            Machine::Consumer(group) => group.reconcile(step, id, &beat),
            Machine::Classic(_) | Machine::Share(_) => {
                unreachable!("the group has a member of the consumer protocol")
            }
        })
    }

    /// The group, if it uses the `consumer` protocol.
    pub(in crate::kafka_groups) fn consumers(&self, name: &GroupName) -> Option<&Consumer> {
        if let Machine::Consumer(group) = &self.group(name)?.machine { Some(group) } else { None }
    }

    /// `NotFound` makes clients ask again with DescribeGroups.
    pub(in crate::kafka_groups) fn describe_consumers(
        &self,
        ctx: &Context,
        session: &Session,
        name: &GroupName,
    ) -> Result<GroupReply, GroupError> {
        let group = self.consumers(name).ok_or(GroupError::NotFound)?;
        if !auth::monitors_group(ctx, session, name.as_bytes())
            && !access::may_take_part(ctx, session, name, &group.roster)
        {
            return Err(GroupError::Denied);
        }
        if !group.roster.topics().all(|it| auth::can_access_topic(ctx, session, it.as_str().as_bytes())) {
            return Err(GroupError::TopicDenied);
        }
        Ok(GroupReply::Consumers { details: group.details() })
    }
}
