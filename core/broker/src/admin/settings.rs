//! Admin requests that show and change the settings of the cluster, a broker, a policy, a topic or a group.
//!
//! A topic cannot be given a value that its policy would defeat. That is checked before the proposal, because the
//! two are in different Raft groups. A binding or definition that overtakes the change has the effect of one that
//! follows it: the policy wins, and the topic's value is reported as overridden.

use bytes::Bytes;
use metadata::cluster::{self, Policy, PolicyName};
use metadata::vnode::{Command, Topic};
use serde_json::{Value, json};
use types::settings::{self, Binding, Changes, Layers, Scope, Settings, Source};
use types::{Codec, GroupName, NodeId, TopicId};
use wire::request::{ConfigScope, SettingChanges};
use wire::{Payload, Reason, Str};

use super::key_order::{self, ChangeKeyOrder};
use super::{Admin, Outcome, policies, propose, propose_cluster, ready, resolve_topic};
use crate::api::event::RequestId;
use crate::api::session::Session;
use crate::api::settings::ReportedSetting;
pub(super) use crate::api::settings::parse;
use crate::auth::RecordedUser;
use crate::context::Context;
use crate::control::matching_node;
use crate::metadata::{Catalog, placement_rules, redundancy};
use crate::runtime::tags::admin::{ClusterChange, TopicChange};

/// Settings that many topics inherit, as a change would leave them.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub(crate) enum Shared {
    Cluster(Settings) = 0,
    Policy(PolicyName, Policy) = 1,
}

impl Shared {
    /// Checks a change of the cluster or a policy.
    pub(super) fn after(meta: &Catalog, scope: &ConfigScope, changes: Changes) -> Result<Self, Reason> {
        check_version(meta, &changes)?;
        match scope {
            ConfigScope::Cluster => {
                let live =
                    meta.cluster().changed_settings(changes.clone()).map_err(|_| Reason::InvalidSetting)?;
                if conflict(meta, scope, &changes).is_some() {
                    return Err(Reason::InvalidSetting);
                }
                // A cluster that has shrunk may still have topics with a higher factor.
                let in_sync_min = live.number(settings::MIN_INSYNC_REPLICAS).unwrap_or(1) as usize;
                let needed = in_sync_min.min(meta.cluster().peak_size());
                if changes.contains_key(settings::MIN_INSYNC_REPLICAS)
                    && needed > meta.cluster().active_count().max(1)
                {
                    return Err(Reason::TooFewNodes);
                }
                Ok(Self::Cluster(live))
            }
            ConfigScope::Policy(name) => {
                let name = policies::bindable_policy(meta, name.as_deref().unwrap_or_default())?;
                let policy =
                    meta.cluster().changed_policy(&name, changes).map_err(|_| Reason::InvalidPolicy)?;
                Ok(Self::Policy(name, policy))
            }
            ConfigScope::Topic(_) | ConfigScope::Broker(_) | ConfigScope::Group(_) => {
                Err(Reason::Unsupported)
            }
        }
    }
}

/// Refuses the values that a node of the previous release would not honour.
pub(super) fn check_version(meta: &Catalog, changes: &Changes) -> Result<(), Reason> {
    let lacks_share_groups = settings::changes_need_share_groups(changes) && !meta.has_share_groups();
    let lacks_release_0_6 = settings::changes_need_release_0_6(changes)
        && meta.cluster().version() < metadata::machine::Version::RELEASE_0_6;
    let lacks_release_0_7 = settings::changes_need_release_0_7(changes)
        && meta.cluster().version() < metadata::machine::Version::RELEASE_0_7;
    if lacks_share_groups || lacks_release_0_6 || lacks_release_0_7 {
        Err(Reason::UpgradePending)
    } else {
        Ok(())
    }
}

/// Says which value of `changes` the cluster or a group cannot have beside its other ones.
pub(super) fn conflict(meta: &Catalog, scope: &ConfigScope, changes: &Changes) -> Option<String> {
    let mut defaults = meta.defaults().clone();
    let mut own = Settings::default();
    match scope {
        ConfigScope::Cluster => defaults.live.merge(changes.clone()),
        ConfigScope::Group(name) => {
            own = meta.group_layers(&group_of(name).ok()?).own.clone();
            own.merge(changes.clone());
        }
        _ => return None,
    }
    defaults.layers(Binding::None, &own).conflict(scope.kind(), changes)
}

/// Checks a change of anything that the cluster's Raft group stores.
fn checked_scope(meta: &Catalog, scope: &ConfigScope, changes: &Changes) -> Result<cluster::Scope, Reason> {
    match scope {
        ConfigScope::Broker(broker) => Ok(cluster::Scope::Broker(node_of(meta, broker)?)),
        ConfigScope::Group(name) => {
            let group = group_of(name)?;
            check_version(meta, changes)?;
            if conflict(meta, scope, changes).is_some() {
                return Err(Reason::InvalidSetting);
            }
            if !meta.cluster().can_configure_group(&group, changes) {
                return Err(Reason::TooManyGroups);
            }
            Ok(cluster::Scope::Group(group))
        }
        _ => Ok(match Shared::after(meta, scope, changes.clone())? {
            Shared::Cluster(_) => cluster::Scope::Cluster,
            Shared::Policy(name, _) => cluster::Scope::Policy(name),
        }),
    }
}

fn node_of(meta: &Catalog, broker: &Str) -> Result<NodeId, Reason> {
    let text = broker.as_ref().map(lossy).unwrap_or_default();
    let by_id = text.parse().ok().and_then(|id| meta.cluster().node_of_broker(id));
    by_id.or_else(|| matching_node(meta.cluster(), &text)).ok_or(Reason::NoSuchNode)
}

fn group_of(name: &Str) -> Result<GroupName, Reason> {
    let name = name.as_deref().filter(|name| !name.is_empty() && str::from_utf8(name).is_ok());
    name.and_then(|name| GroupName::new(name).ok()).ok_or(Reason::InvalidSetting)
}

pub(crate) fn configure(
    admin: &mut Admin,
    ctx: &mut Context,
    id: RequestId,
    session: &Session,
    scope: &ConfigScope,
    changes: &SettingChanges,
    dry_run: bool,
) -> Outcome {
    let mut changes = parse(scope.kind(), changes)?;
    if directs_dead_letters(&changes) || may_copy_by_default(&ctx.meta, scope, &changes) {
        let user = RecordedUser::of(ctx, session)?;
        changes.insert(settings::DEAD_LETTER_USER.to_owned(), Some(user.to_stored(&ctx.meta)?));
    }
    if let ConfigScope::Topic(name) = scope {
        let (topic, mut row) = row_of(&ctx.meta, name)?;
        change_row(&ctx.meta, &mut row, &changes)?;
        if dry_run {
            return ready(Payload::Empty);
        }
        let command = Command::Configure { topic, changes, basis: None };
        return propose(ctx, id, &command, TopicChange::Configure);
    }
    store(admin, ctx, id, session, scope, changes, dry_run)
}

/// Checks and proposes a change of anything that the cluster's Raft group stores.
fn store(
    admin: &mut Admin,
    ctx: &mut Context,
    id: RequestId,
    session: &Session,
    scope: &ConfigScope,
    mut changes: Changes,
    dry_run: bool,
) -> Outcome {
    let scope = checked_scope(&ctx.meta, scope, &changes)?;
    if let cluster::Scope::Group(group) = &scope {
        key_order::omit_if_stored(&ctx.meta, group, &mut changes);
        if key_order::is_changed(&ctx.meta, group, &changes) {
            let change = ChangeKeyOrder { session: session.clone(), group: group.clone(), changes, dry_run };
            return admin.serve_in_share(id, session, move |job| change.send(job));
        }
    }
    if dry_run {
        return ready(Payload::Empty);
    }
    let changes_limits = changes.keys().any(|name| settings::is_retention_limit(name));
    let tag = if changes_limits { ClusterChange::Limits } else { ClusterChange::Plain };
    propose_cluster(ctx, id, &cluster::Command::Configure { scope, changes }, tag)
}

/// Gives a group the settings of a backup. Its dead letters keep their `user`, because the one who restores them may
/// have permissions that the one who configured them lacks.
pub(crate) fn restore_group(
    admin: &mut Admin,
    ctx: &mut Context,
    id: RequestId,
    session: &Session,
    group: Bytes,
    changes: &SettingChanges,
    user: &[u8],
) -> Outcome {
    let user = RecordedUser::from_backup(user).ok_or(Reason::InvalidSetting)?;
    let mut changes = parse(Scope::Group, changes)?;
    if directs_dead_letters(&changes) {
        changes.insert(settings::DEAD_LETTER_USER.to_owned(), Some(user.to_stored(&ctx.meta)?));
    }
    store(admin, ctx, id, session, &ConfigScope::Group(Some(group)), changes, false)
}

/// Whether `changes` choose where a group's dead letters go, or what they contain. The group records who chose.
fn directs_dead_letters(changes: &Changes) -> bool {
    let is_set = |name: &str| matches!(changes.get(name), Some(Some(_)));
    is_set(settings::DEAD_LETTER_TOPIC) || is_set(settings::DEAD_LETTER_COPY)
}

/// Whether `changes` may put the records into a group's dead letters by way of the default of ordered groups. Their
/// author must not get to read them with the permissions of the user who chose letters without records.
fn may_copy_by_default(meta: &Catalog, scope: &ConfigScope, changes: &Changes) -> bool {
    let ConfigScope::Group(name) = scope else { return false };
    let Ok(group) = group_of(name) else { return false };
    match meta.group_layers(&group).own.switch(settings::DEAD_LETTER_COPY) {
        Some(true) => false,
        Some(false) => changes.contains_key(settings::DEAD_LETTER_COPY),
        None => key_order::sets_order(changes) && key_order::is_changed(meta, &group, changes),
    }
}

/// Makes `changes` that were computed from the values in `expected`, unless another change has come between.
pub(super) fn configure_if(
    ctx: &mut Context,
    id: RequestId,
    name: &Str,
    changes: &SettingChanges,
    expected: &Settings,
) -> Outcome {
    let changes = parse(Scope::Topic, changes)?;
    let (topic, mut row) = row_of(&ctx.meta, name)?;
    if expected.iter().any(|(name, value)| ctx.meta.layers(&row).reported(name).value != value) {
        return Err(Reason::Unavailable);
    }
    let basis = Some(row.limits_digest());
    change_row(&ctx.meta, &mut row, &changes)?;
    propose(ctx, id, &Command::Configure { topic, changes, basis }, TopicChange::Configure)
}

/// Applies `changes` to a copy of a topic's row, or says why the topic cannot have them.
pub(super) fn change_row(meta: &Catalog, row: &mut Topic, changes: &Changes) -> Result<(), Reason> {
    check_version(meta, changes)?;
    let old_factor = row.settings.number(settings::REPLICAS);
    let old_in_sync_min = redundancy::in_sync_min_of(meta, row);
    if !defeated_by_policy(meta, row, changes)?.is_empty() {
        return Err(Reason::PolicyViolation);
    }
    if meta.layers(row).conflict(Scope::Topic, changes).is_some() {
        return Err(Reason::InvalidTopicSetting);
    }
    let factor = row.settings.number(settings::REPLICAS);
    if factor != old_factor
        && meta
            .topic_by_name(&row.name)
            .is_some_and(|(topic, _)| meta.state_for(topic).has_assignments(topic))
    {
        return Err(Reason::TopicAssigned);
    }
    if factor.is_some() && factor != old_factor {
        redundancy::check_factor(meta, &meta.config_of(row))?;
    }
    if redundancy::in_sync_min_of(meta, row) > old_in_sync_min {
        redundancy::check_in_sync_min(meta, &meta.config_of(row))?;
    }
    Ok(())
}

/// Names the policy and the settings behind a [`Reason::PolicyViolation`], or else the values that conflict.
pub(super) fn explain_violation(meta: &Catalog, row: &Topic, changes: &SettingChanges) -> Option<String> {
    let changes = parse(Scope::Topic, changes).ok()?;
    let mut row = row.clone();
    let names = defeated_by_policy(meta, &mut row, &changes).ok()?.join(", ");
    if names.is_empty() {
        return meta.layers(&row).conflict(Scope::Topic, &changes);
    }
    let policy = row.policy.as_ref()?.as_str();
    Some(format!(
        "The storage policy {policy:?} would override {names}. Change it, or run `malachi policy unbind`."
    ))
}

/// Applies `changes` to `row`, and returns the settings that would not take effect.
fn defeated_by_policy<'a>(
    meta: &Catalog,
    row: &mut Topic,
    changes: &'a Changes,
) -> Result<Vec<&'a str>, Reason> {
    let was_recalled = row.is_recalled;
    row.configure(changes.clone()).map_err(|_| Reason::InvalidTopicSetting)?;
    // A recall beats the policy, so the settings that start one must not.
    let layers = Layers { is_recalled: was_recalled && row.is_recalled, ..meta.layers(row) };
    let starts_recall = row.is_recalled && !was_recalled;
    let mut names = Vec::from_iter(changes.keys().map(String::as_str));
    if starts_recall && !changes.contains_key(settings::REMOTE_STORAGE) {
        names.push(settings::REMOTE_STORAGE);
    }
    names.retain(|name| layers.is_defeated(name));
    Ok(names)
}

pub(crate) fn describe(meta: &Catalog, scope: &ConfigScope) -> Outcome {
    let none = Settings::default();
    let row;
    let mut defaults = settings::Defaults { broker: Settings::default(), ..meta.defaults().clone() };
    let (policy, layers) = match scope {
        ConfigScope::Cluster => (None, defaults.layers(Binding::None, &none)),
        ConfigScope::Broker(broker) => {
            defaults.broker =
                meta.cluster().broker_settings(node_of(meta, broker)?).cloned().unwrap_or_default();
            (None, defaults.layers(Binding::None, &none))
        }
        ConfigScope::Group(name) => (None, meta.group_layers(&group_of(name)?)),
        ConfigScope::Policy(name) => {
            let name = policies::bindable_policy(meta, name.as_deref().unwrap_or_default())?;
            let policy = meta.cluster().policy(name.as_str()).ok_or(Reason::NoSuchPolicy)?;
            (Some(name), meta.defaults().layers(Binding::Defined(policy), &none))
        }
        ConfigScope::Topic(name) => {
            row = row_of(meta, name)?.1;
            (row.policy.clone(), meta.layers(&row))
        }
    };
    let entry = |ReportedSetting { definition, value, source }: ReportedSetting| {
        let name = definition.name;
        let overridden = match source {
            Source::Cluster => meta.defaults().environment.get(name),
            _ => layers.own.get(name).filter(|_| layers.is_defeated(name)),
        };
        let why_ignored = layers.own.why_ignored(name).filter(|_| source == Source::Topic);
        json!({
            "name": name,
            "value": value,
            "source": source.as_str(),
            "overridden": overridden,
            "has_effect": definition.has_effect && why_ignored.is_none(),
            "why_ignored": why_ignored,
            "capped_at": meta.defaults().cap(name, &value),
        })
    };
    let entries = Vec::from_iter(meta.report(scope.kind(), layers).into_iter().map(entry));
    let mut config = layers.resolve();
    config.has_constraints |= meta.defaults().live.has_constraints();
    let warnings = placement_rules::placement_warnings(meta, &config);
    let policy = policy.as_ref().map(PolicyName::as_str);
    let mut json = json!({ "policy": policy, "settings": entries, "warnings": warnings });
    if *scope == ConfigScope::Cluster {
        let state = meta.cluster();
        for (group, own) in state.group_settings() {
            let group = String::from_utf8_lossy(group.as_bytes());
            let configs = own.iter().filter(|(name, _)| *name != settings::DEAD_LETTER_USER);
            json["groups"][&*group] = Value::from_iter(configs);
            if let Some(user) = own.get(settings::DEAD_LETTER_USER) {
                json["dead_letter_users"][&*group] = user.into();
            }
        }
        for (node, row) in state.nodes() {
            if let Some(own) = state.broker_settings(node) {
                json["brokers"][row.name.as_str()] = Value::from_iter(own.iter());
            }
        }
    }
    ready(Payload::Policies(json.to_string().into()))
}

/// The own settings of a topic that is created with `changes`.
pub(crate) fn initial(changes: &SettingChanges) -> Result<Settings, Reason> {
    let mut own = Settings::default();
    own.merge(parse(Scope::Topic, changes)?);
    Ok(own)
}

pub(super) fn row_of(meta: &Catalog, name: &Str) -> Result<(TopicId, Topic), Reason> {
    let topic = resolve_topic(meta, name)?;
    Ok((topic, meta.stored(topic).ok_or(Reason::NoSuchTopic)?.clone()))
}

pub(super) fn lossy(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
