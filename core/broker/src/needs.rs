//! Checks the [`Needs`] of a request against this node's metadata.
//!
//! The node's intake does so before any owner gets the request. An owner that makes it wait calls [`check`] again
//! afterwards. So handlers do not check permissions, except to filter a list or to end a long read.

use metadata::vnode::Life;
use peer::message::follow::TopicKey;
use types::{RangeId, TopicName};
use wire::Reason;
use wire::request::Routing;

use crate::api::kafka;
use crate::api::needs::{Access, Existing, Needs, Vnode};
use crate::api::session::{Operation, Role, Session};
use crate::auth;
use crate::context::Context;
use crate::deferred::Freshness;
use crate::metadata::Catalog;
use crate::native::produce::{can_route, may_use_stale_count};

/// Whether the request may run now. During a wait, a permission may have been revoked. The topic may also have been
/// evicted, or have moved to a vnode that is not loaded, and would then seem not to exist.
pub(crate) fn check(ctx: &Context, session: &Session, needs: &Needs<'_>) -> Result<(), Reason> {
    if !is_permitted(ctx, session, needs) {
        return Err(Reason::PermissionDenied);
    }
    // Not `StalePermissions`, which connections throttle as a denial. Every client tries another node after this.
    if ctx.have_permissions_expired() && !needs.access.into_iter().all(only_describes) {
        return Err(Reason::Unavailable);
    }
    if is_unavailable(ctx, needs) { Err(Reason::Unavailable) } else { Ok(()) }
}

/// Operators need descriptions and explanations from a node that is cut off.
fn only_describes(access: Access<'_>) -> bool {
    match access {
        Access::On(operation, _) | Access::OnOrRole(operation, ..) | Access::Topic(operation) => {
            matches!(operation, Operation::Describe | Operation::DescribeConfigs)
        }
        Access::Unchecked | Access::Session | Access::Role(Role::Viewer) => true,
        _ => false,
    }
}

pub(crate) fn is_permitted(ctx: &Context, session: &Session, needs: &Needs<'_>) -> bool {
    needs.access.iter().all(|access| auth::permits(ctx, session, *access, needs.topic.name()))
}

/// Whether the request could only time out or get a wrong answer.
fn is_unavailable(ctx: &Context, needs: &Needs<'_>) -> bool {
    let meta = &ctx.meta;
    if needs.vnode == Vnode::Nothing || !meta.has_partial_views() && ctx.raft.are_all_vnodes_available(meta) {
        return false;
    }
    if needs.vnode == Vnode::AllLoaded && !meta.is_fully_loaded() {
        return true;
    }
    match needs.topic.key() {
        None => false,
        Some(TopicKey::Id(topic)) => !meta.is_topic_loaded(topic),
        Some(TopicKey::Name(name)) if !meta.is_name_loaded(&name) => true,
        Some(TopicKey::Name(name)) if !ctx.raft.lacks_quorum(meta.vnode_for_name(&name)) => false,
        Some(TopicKey::Name(name)) => {
            needs.vnode == Vnode::Leader || needs.vnode == Vnode::State && meta.topic_by_name(&name).is_none()
        }
    }
}

/// The metadata that may have a permission which the session lacks here.
pub(crate) fn lacks_access<'a>(ctx: &Context, session: &Session, needs: &Needs<'a>) -> Option<Freshness<'a>> {
    // No change makes a revoked session valid again.
    (!is_permitted(ctx, session, needs) && auth::permits(ctx, session, Access::Session, &[]))
        .then_some(Freshness::Cluster)
}

/// The metadata that may have the topic, range or partition which the handler would not find here.
pub(crate) fn lacks_name<'a>(ctx: &Context, session: &Session, needs: &Needs<'a>) -> Option<Freshness<'a>> {
    (is_missing(ctx, needs) && check(ctx, session, needs).is_ok())
        .then_some(Freshness::Topic(Some(needs.topic.name())))
}

fn is_missing(ctx: &Context, needs: &Needs<'_>) -> bool {
    let name = needs.topic.name();
    let topic = match needs.existing {
        Existing::Nothing => return false,
        Existing::Kafka(request) => return is_missing_for_kafka(&ctx.meta, request.needs()),
        Existing::Topic | Existing::Range(_) | Existing::Writable(_) => {
            ctx.meta.topic_and_only_range(name).map(|(topic, _)| topic)
        }
    };
    match (topic, needs.existing) {
        // Otherwise the request gets an explanation of the outage, or is refused.
        (None, _) => TopicName::new(name).is_ok_and(|name| {
            ctx.meta.is_name_loaded(&name) && !ctx.raft.lacks_quorum(ctx.meta.vnode_for_name(&name))
        }),
        (Some(topic), Existing::Range(seq)) => !ctx.meta.knows_range(RangeId { topic, seq }),
        (Some(topic), Existing::Writable(produce)) => {
            let routing = produce.map_or(Routing::Current, |produce| produce.routing);
            !ctx.meta.resolve(topic).is_ok_and(|topic| topic.life == Life::Open && can_route(&topic, routing))
                || produce.is_some_and(|produce| may_use_stale_count(ctx, topic, produce))
        }
        (Some(_), _) => false,
    }
}

fn is_missing_for_kafka(meta: &Catalog, needs: kafka::Needs<'_>) -> bool {
    let Some(name) = needs.topic else { return false };
    let Some((id, topic)) = meta.topic_by_name(name) else { return true };
    let writes = matches!(needs.access, Access::Topic(Operation::Write) | Access::ProduceAs(_));
    !topic.life.accepts_appends()
        || writes && (topic.is_importing() || !topic.can_be_fixed())
        || needs.id.is_some_and(|meant| meant != id)
        || needs.stable && topic.can_split()
        || needs.importing.is_some_and(|source| !(topic.is_importing() && topic.comes_from(source)))
        || needs.partition.is_some_and(|partition| partition as usize >= topic.partition_count())
}
