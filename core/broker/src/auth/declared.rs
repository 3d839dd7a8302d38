//! Puts the [`Access`] that a request declares to the authorizer.

use types::settings::{self, Scope, Settings};
use wire::request::SettingChanges;

use super::access::{can_consume, has_role, session_user};
use super::authorizer::{
    authorize, authorize_any_topic, authorize_with_role, is_denied, is_explicit, is_granted,
};
use crate::api::needs::Access;
use crate::api::session::{Operation, Resource, Role, Session};
use crate::api::settings::parse;
use crate::context::Context;

/// `topic` is the request's, or empty.
pub(crate) fn permits(ctx: &Context, session: &Session, access: Access<'_>, topic: &[u8]) -> bool {
    let on_topic = |operation| authorize(ctx, session, operation, Resource::Topic(topic));
    let has = |role| has_role(&ctx.meta, session, role);
    let reads_or_operates =
        || authorize_with_role(ctx, session, Operation::Read, Resource::Topic(topic), Role::Operator);
    match access {
        Access::Unchecked => true,
        Access::Session | Access::AlterOwnUser => session_user(&ctx.meta, session).is_some(),
        Access::Superuser => session_user(&ctx.meta, session).is_some_and(|user| user.permissions.admin),
        Access::Role(role) => has(role),
        Access::On(operation, resource) => authorize(ctx, session, operation, resource),
        Access::OnOrRole(operation, resource, role) => {
            authorize_with_role(ctx, session, operation, resource, role)
        }
        Access::Topic(operation) => on_topic(operation),
        Access::NotDenied(operation) => !is_denied(ctx, session, operation, Resource::Topic(topic)),
        Access::CreateTopic(name) => on_topic_or_cluster(ctx, session, Operation::Create, name),
        // Kafka lets nobody delete a topic that a rule hides from them.
        Access::DeleteTopic => {
            on_topic_or_cluster(ctx, session, Operation::Delete, topic)
                && !is_denied(ctx, session, Operation::Describe, Resource::Topic(topic))
        }
        Access::DescribeEpochs => {
            on_topic(Operation::Describe)
                || is_granted(ctx, session, Operation::ClusterAction, Resource::Cluster)
                    && !is_denied(ctx, session, Operation::Describe, Resource::Topic(topic))
        }
        Access::FixedSetup(changes) => {
            can_choose_settings(ctx, session, topic) || are_open_to_creators(ctx, changes)
        }
        Access::ElasticSetup(changes) => {
            can_choose_settings(ctx, session, topic) || changes.0.is_empty() && has(Role::Operator)
        }
        Access::Preview => has(Role::Viewer) || on_topic(Operation::AlterConfigs),
        Access::ProduceAs(id) => {
            on_topic(Operation::Write)
                && authorize(ctx, session, Operation::Write, Resource::TransactionalId(id))
        }
        Access::IdempotentWrite => {
            authorize(ctx, session, Operation::IdempotentWrite, Resource::Cluster)
                || authorize_any_topic(ctx, session, Operation::Write)
        }
        Access::ConsumeAs(group) => can_consume(ctx, session, topic, Some(group)),
        Access::CreateGroup(group) => {
            reads_or_operates()
                && authorize_with_role(ctx, session, Operation::Read, Resource::Group(group), Role::Operator)
        }
        Access::MoveGroup(group) => {
            permits(ctx, session, Access::CreateGroup(group), topic)
                && (has(Role::Operator) || is_granted(ctx, session, Operation::Read, Resource::Group(group)))
        }
        Access::DeleteOffsets(group) => {
            reads_or_operates() && authorize(ctx, session, Operation::Delete, Resource::Group(group))
        }
        // Kafka's `Delete` on a group covers all its topics, and a `group` grant those that the user may read.
        Access::DeleteGroup(group) => {
            is_explicit(ctx, session, Operation::Delete, Resource::Group(group))
                || permits(ctx, session, Access::DeleteOffsets(group), topic)
        }
    }
}

fn on_topic_or_cluster(ctx: &Context, session: &Session, operation: Operation, name: &[u8]) -> bool {
    let topic = Resource::Topic(name);
    authorize(ctx, session, operation, topic)
        || is_granted(ctx, session, operation, Resource::Cluster)
            && !is_denied(ctx, session, operation, topic)
}

/// Whether a topic's creator may give it any of Kafka's settings. One who may only `produce` cannot escape the
/// default retention.
fn can_choose_settings(ctx: &Context, session: &Session, name: &[u8]) -> bool {
    authorize(ctx, session, Operation::AlterConfigs, Resource::Topic(name))
        || is_explicit(ctx, session, Operation::Create, Resource::Topic(name))
        || is_explicit(ctx, session, Operation::Create, Resource::Cluster)
}

/// In Kafka, a user who may create a topic may choose its settings. Turning retention off, or raising a limit
/// above the default, would let a producer fill the disks, so that is kept for those who manage the topic.
fn are_open_to_creators(ctx: &Context, changes: &SettingChanges) -> bool {
    // Invalid ones are refused as such.
    let Ok(changes) = parse(Scope::Topic, changes) else { return true };
    let config = &ctx.rt.config;
    let mut own = Settings::default();
    own.merge(changes);
    let is_kafka =
        |name: &str| name == settings::REPLICAS || settings::definition(name).is_some_and(|it| it.is_kafka);
    let is_within = |name: &str, default: Option<u64>| {
        own.get(name).is_none() || own.number(name).is_some_and(|it| it <= default.unwrap_or(it))
    };
    own.iter().all(|(name, _)| config.kafka.address.is_some() && is_kafka(name))
        && own.expires_records()
        && !own.asks_for_recall()
        && is_within(settings::RETENTION_MS, config.settings().age_ms_max)
        && is_within(settings::RETENTION_BYTES, config.settings().range_bytes_max)
        && is_within(settings::RETENTION_BYTES, ctx.meta.defaults().number(settings::RETENTION_BYTES))
        // It would replace this maximum, for any number of partitions.
        && (own.get(settings::RETENTION_BYTES).is_none() || config.settings().topic_bytes_max.is_none())
}
