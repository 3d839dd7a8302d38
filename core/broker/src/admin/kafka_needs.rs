//! The counterpart of `requirements` for Kafka requests, each of which declares its own [`Needs`].

use crate::api::kafka::{Access, Needs};
use crate::api::session::{Operation, Session};
use crate::auth;
use crate::context::Context;
use crate::deferred::Freshness;

pub(crate) fn is_permitted(ctx: &Context, session: &Session, needs: Needs<'_>) -> bool {
    let topic = needs.topic.map_or("", |name| name.as_str()).as_bytes();
    auth::user_info(&ctx.meta, session).is_some()
        && match needs.access {
            Access::Session => true,
            Access::Role(role) => auth::has_role(&ctx.meta, session, role),
            Access::Describe => auth::can_access_topic(ctx, session, topic),
            Access::Manage => auth::can_manage_topic(ctx, session, topic),
            Access::Topic(operation) => auth::is_authorized(ctx, session, operation, topic),
            Access::ConsumeAs(group) => auth::can_consume(ctx, session, topic, Some(group)),
            Access::Settings => auth::can_read_settings(ctx, session, topic),
            Access::DescribeCluster => auth::can_describe_cluster(ctx, session),
            Access::Group(group) => auth::can_use_group(ctx, session, group),
            Access::DescribeGroup(group) => auth::can_describe_group(ctx, session, group),
            Access::Transaction(id) => auth::can_use_transactional_id(ctx, session, id),
            Access::DescribeTransaction(id) => {
                auth::can_use_transactional_id(ctx, session, id)
                    || auth::monitors_transactional_id(ctx, session, id)
            }
        }
}

/// Predicts that the handler will not find its topic or partition, which may be new.
pub(super) fn lacks_topic<'a>(ctx: &Context, session: &Session, needs: Needs<'a>) -> Option<Freshness<'a>> {
    let name = needs.topic.filter(|_| needs.existing)?;
    let is_present = ctx.meta.topic_by_name(name).is_some_and(|(_, topic)| {
        topic.life.accepts_appends()
            && !(matches!(needs.access, Access::Topic(Operation::Produce))
                && (topic.is_importing() || !topic.can_be_fixed()))
            && !(needs.stable && topic.can_split())
            && needs.importing.is_none_or(|source| topic.is_importing() && topic.comes_from(source))
            && needs.partition.is_none_or(|partition| (partition as usize) < topic.partition_count())
    });
    (!is_present && is_permitted(ctx, session, needs) && !is_unavailable(ctx, session, needs))
        .then_some(Freshness::Topic(Some(name.as_str().as_bytes())))
}

/// Whether the request could only time out or get a wrong answer.
pub(super) fn is_unavailable(ctx: &Context, session: &Session, needs: Needs<'_>) -> bool {
    let (meta, Some(name)) = (&ctx.meta, needs.topic) else { return false };
    let is_unavailable = !meta.is_name_loaded(name)
        || ctx.raft.lacks_quorum(meta.vnode_for_name(name))
            && (needs.leader || meta.topic_by_name(name).is_none());
    is_unavailable && is_permitted(ctx, session, needs)
}
