//! Admin requests that define, bind and show storage policies.
//!
//! Policies and topics live in different Raft groups, so this module makes the two checks that span both: a
//! topic binds only to an existing policy, and deleting a policy in use requires `force`.
//!
//! - In a cluster, requests wait for a read barrier, so they see changes acknowledged by other nodes.
//! - The checks precede the proposal, so concurrent requests can still leave a topic bound to a deleted
//!   policy. Such a topic retains all data, up to a dedicated fallback limit.

use bytes::Bytes;
use metadata::cluster::{Command, Policy, PolicyName, Setting};
use metadata::vnode::Topic;
use types::limits;
use wire::Reason;

use crate::api::action::{EffectiveSetting, Reply, SettingSource, TopicPolicy};
use crate::api::event::{PolicyRequest, RequestId};
use crate::auth::{Role, Session};
use crate::metadata::MetadataError;
use crate::metadata::stale_wait::DeferredRequest;
use crate::node::Node;
use crate::node::cluster_events::Continuation;

/// Size of an empty list response.
const LIST_BYTES: usize = 64;
/// Upper bound on one encoded policy: a fixed part, plus a name and an attribute that escaping may double in
/// size.
const POLICY_BYTES: usize = 256 + 2 * 2 * limits::POLICY_NAME_BYTES_MAX;

fn required_role(request: &PolicyRequest) -> Role {
    match request {
        PolicyRequest::Get { .. } | PolicyRequest::List => Role::Viewer,
        PolicyRequest::Bind { .. } => Role::Operator,
        PolicyRequest::Define { .. } | PolicyRequest::Delete { .. } => Role::Admin,
    }
}

impl Node {
    pub(crate) fn on_policy_request(&mut self, id: RequestId, session: &Session, request: PolicyRequest) {
        if !self.has_role(session, required_role(&request)) {
            return self.ctx.reply(id, Reply::Failed(Reason::PermissionDenied));
        }
        if self.metadata_may_be_stale() && !matches!(request, PolicyRequest::Define { .. }) {
            return self.defer_until_fresh(id, DeferredRequest::Policies(session.clone(), request));
        }
        self.policies_with_fresh_metadata(id, session, request);
    }

    /// Handles a policy request without waiting for the metadata to catch up.
    pub(crate) fn policies_with_fresh_metadata(
        &mut self,
        id: RequestId,
        session: &Session,
        request: PolicyRequest,
    ) {
        let reply = if self.has_role(session, required_role(&request)) {
            self.execute_policy_request(id, request)
        } else {
            Err(Reason::PermissionDenied)
        };
        if let Some(reply) = reply.unwrap_or_else(|reason| Some(Reply::Failed(reason))) {
            self.ctx.reply(id, reply);
        }
    }

    /// Returns `None` if the reply follows when a proposal completes.
    fn execute_policy_request(
        &mut self,
        id: RequestId,
        request: PolicyRequest,
    ) -> Result<Option<Reply>, Reason> {
        match request {
            PolicyRequest::Define { name, policy } => {
                let parsed = PolicyName::new(&name).map_err(|_| Reason::InvalidPolicy)?;
                // An existing policy may be older than the rule for names.
                let is_name_usable = types::name::is_valid(&name, limits::POLICY_NAME_BYTES_MAX)
                    || self.ctx.meta.cluster().policy(parsed.as_str()).is_some();
                if !is_name_usable || !policy.is_valid() {
                    return Err(Reason::InvalidPolicy);
                }
                self.ctx.propose_cluster(&Command::DefinePolicy { name, policy }, Continuation::Policy(id));
                Ok(None)
            }
            PolicyRequest::Delete { name, force } => {
                let parsed = PolicyName::new(&name).map_err(|_| Reason::NoSuchPolicy)?;
                self.ctx.meta.cluster().policy(parsed.as_str()).ok_or(Reason::NoSuchPolicy)?;
                if !force && self.is_policy_bound(&parsed) {
                    return Err(Reason::PolicyInUse);
                }
                // An unloaded vnode may have a topic that uses the policy.
                if !force && !self.ctx.meta.is_fully_loaded() {
                    return Err(Reason::Unavailable);
                }
                self.ctx.propose_cluster(&Command::DeletePolicy { name }, Continuation::Policy(id));
                Ok(None)
            }
            PolicyRequest::Bind { topic, name } => {
                let topic = topic.and_then(|name| self.topic(&name)).ok_or(Reason::NoSuchTopic)?;
                if let Some(name) = &name {
                    let name = PolicyName::new(name).map_err(|_| Reason::NoSuchPolicy)?;
                    self.ctx.meta.cluster().policy(name.as_str()).ok_or(Reason::NoSuchPolicy)?;
                }
                self.ctx.bind_policy(id, topic, name);
                Ok(None)
            }
            PolicyRequest::Get { topic } => {
                let topic = topic.and_then(|name| self.topic(&name)).ok_or(Reason::NoSuchTopic)?;
                let topic = self.ctx.meta.state_for(topic).topic(topic).ok_or(Reason::NoSuchTopic)?;
                Ok(Some(Reply::Policy(Box::new(self.effective_policy(topic)))))
            }
            PolicyRequest::List => self.list_policies().map(Some),
        }
    }

    /// Whether any topic is bound to the policy. Scans all topics.
    fn is_policy_bound(&self, name: &PolicyName) -> bool {
        self.ctx.meta.all_topics().any(|(_, _, topic)| topic.policy.as_ref() == Some(name))
    }

    fn list_policies(&self) -> Result<Reply, Reason> {
        let cluster = self.ctx.meta.cluster();
        let bytes = LIST_BYTES + cluster.policies().count() * POLICY_BYTES;
        if bytes > self.ctx.config.frame_bytes_max {
            return Err(Reason::Unsupported);
        }
        let row = |(name, policy): (&PolicyName, &Policy)| (name.as_str().to_owned(), policy.clone());
        Ok(Reply::Policies(cluster.policies().map(row).collect()))
    }

    fn effective_policy(&self, topic: &Topic) -> TopicPolicy {
        let defaults = &self.ctx.config.retention;
        let spread_by = self.ctx.config.placement.spread_by.as_ref();
        let spread_by = spread_by.map(|key| Bytes::copy_from_slice(key.as_bytes()));
        let splits = self.ctx.config.auto_split.enabled;
        let name = topic.policy.as_ref().map(|name| name.as_str().to_owned());
        let policy = name.as_ref().and_then(|name| self.ctx.meta.cluster().policy(name));
        let is_defined = policy.is_some();
        if let (Some(name), None) = (&name, policy) {
            // The policy does not exist. Only the fallback age limit applies, and placement uses the
            // defaults.
            let unlimited = || EffectiveSetting { value: None, source: SettingSource::Undefined };
            let age_ms_max =
                EffectiveSetting { value: defaults.unresolved_age_ms_max, source: SettingSource::Undefined };
            return TopicPolicy {
                name: Some(name.clone()),
                is_defined,
                age_ms_max,
                bytes_max: unlimited(),
                read_age_ms_max: unlimited(),
                unread_age_ms_max: unlimited(),
                spread_by: EffectiveSetting { value: spread_by, source: SettingSource::Default },
                auto_split: EffectiveSetting { value: Some(splits), source: SettingSource::Default },
            };
        }
        let policy = policy.cloned().unwrap_or_default();
        // Auto split is always either on or off, never unset.
        let auto_split = EffectiveSetting {
            value: Some(policy.auto_split_enabled(splits)),
            source: effective(policy.auto_split, None).source,
        };
        TopicPolicy {
            name,
            is_defined,
            age_ms_max: effective(policy.age_ms_max, defaults.age_ms_max),
            bytes_max: effective(policy.bytes_max, defaults.bytes_max),
            read_age_ms_max: effective(policy.read_age_ms_max, None),
            unread_age_ms_max: effective(policy.unread_age_ms_max, None),
            spread_by: effective(policy.spread_by, spread_by),
            auto_split,
        }
    }

    pub(crate) fn on_policy_bound(&mut self, id: RequestId, result: Result<(), MetadataError>) {
        let reply = result.map_or_else(|error| Reply::Failed(reason(error)), |()| Reply::Done);
        self.ctx.reply(id, reply);
    }
}

fn effective<T>(setting: Setting<T>, default: Option<T>) -> EffectiveSetting<T> {
    match setting {
        Setting::Inherit => EffectiveSetting { value: default, source: SettingSource::Default },
        Setting::Off => EffectiveSetting { value: None, source: SettingSource::Policy },
        Setting::Value(value) => EffectiveSetting { value: Some(value), source: SettingSource::Policy },
    }
}

fn reason(error: MetadataError) -> Reason {
    match error {
        MetadataError::NoSuchTopic => Reason::NoSuchTopic,
        MetadataError::Unknown => Reason::Timeout,
        MetadataError::Unavailable => Reason::Unavailable,
        MetadataError::Migrating => Reason::Migrating,
        MetadataError::AlreadyExists
        | MetadataError::InvalidTopicName
        | MetadataError::Sealed
        | MetadataError::NoSuchRange
        | MetadataError::CannotSplit
        | MetadataError::NotBuddies
        | MetadataError::TooManyRanges
        | MetadataError::TooManyGroups
        | MetadataError::InsufficientDomains
        | MetadataError::Refused => Reason::InternalError,
    }
}
