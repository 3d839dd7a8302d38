//! Admin requests that define, bind and show storage policies.
//!
//! Policies and topics live in different Raft groups, so this module makes the two checks that span both: a
//! topic binds only to an existing policy, and deleting a policy in use requires `force`.
//!
//! - In a cluster, requests wait for a read barrier, so they see changes acknowledged by other nodes.
//! - The checks precede the proposal, so a bind can race a delete. Deletion therefore only retires the policy,
//!   which keeps applying to its topics (see `maintenance::policy_purge`).

use bytes::Bytes;
use metadata::cluster::{Command, Policy, PolicyName, Setting};
use metadata::vnode::Topic;
use types::limits;
use wire::Reason;

use crate::api::action::{EffectiveSetting, ListedPolicy, Reply, SettingSource, TopicPolicy};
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
/// Upper bound on what constraints add to that.
const CONSTRAINT_BYTES: usize = 256 + 2 * types::selector::SELECTOR_BYTES_MAX;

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
                let parsed = self.bindable_policy(&name)?;
                if !force && self.is_policy_bound(&parsed) {
                    return Err(Reason::PolicyInUse);
                }
                // An unloaded vnode may have a topic that uses the policy.
                if !force && !self.ctx.meta.is_fully_loaded() {
                    return Err(Reason::Unavailable);
                }
                let retire = Command::RetirePolicy { name: name.clone() };
                let can_retire = retire.version() <= self.ctx.meta.cluster().version();
                let command = if can_retire { retire } else { Command::DeletePolicy { name } };
                self.ctx.propose_cluster(&command, Continuation::Policy(id));
                Ok(None)
            }
            PolicyRequest::Bind { topic, name } => {
                let topic = topic.and_then(|name| self.topic(&name)).ok_or(Reason::NoSuchTopic)?;
                if let Some(name) = &name {
                    self.bindable_policy(name)?;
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
        let (mut bytes, mut rows) = (LIST_BYTES, Vec::new());
        for (name, policy) in cluster.policies().filter(|(name, _)| cluster.is_policy_bindable(name.as_str()))
        {
            let warnings = self.ctx.placement_warnings(policy);
            bytes += POLICY_BYTES + usize::from(policy.is_extended()) * CONSTRAINT_BYTES;
            bytes += warnings.iter().map(|warning| 2 * warning.len()).sum::<usize>();
            if bytes > self.ctx.config.frame_bytes_max {
                return Err(Reason::Unsupported);
            }
            rows.push(ListedPolicy { name: name.to_string(), policy: policy.clone(), warnings });
        }
        Ok(Reply::Policies(rows))
    }

    fn bindable_policy(&self, name: &[u8]) -> Result<PolicyName, Reason> {
        let name = PolicyName::new(name).ok();
        name.filter(|name| self.ctx.meta.cluster().is_policy_bindable(name.as_str()))
            .ok_or(Reason::NoSuchPolicy)
    }

    fn effective_policy(&self, topic: &Topic) -> TopicPolicy {
        let (config, cluster) = (&self.ctx.config, self.ctx.meta.cluster());
        let name = topic.policy.as_ref().map(ToString::to_string);
        let definition = name.as_ref().and_then(|name| cluster.policy(name));
        let policy = definition.unwrap_or(Policy::inherit());
        let mut warnings = self.ctx.placement_warnings(policy);
        if definition.is_some() && name.as_ref().is_some_and(|name| !cluster.is_policy_bindable(name)) {
            warnings.push("the policy was deleted; its settings apply until the topic is unbound".to_owned());
        }
        // If the policy does not exist, only the fallback age limit applies, and placement uses the defaults.
        let is_undefined = name.is_some() && definition.is_none();
        let limit = |setting: &Setting<u64>, default, fallback| match is_undefined {
            true => EffectiveSetting { value: fallback, source: SettingSource::Undefined },
            false => effective(setting, default),
        };
        let count = |setting: &Setting<u8>, default| effective(&setting.map(|it| usize::from(*it)), default);
        let switch = |setting: &Setting<bool>, default| {
            let EffectiveSetting { value, source } = effective(setting, Some(default));
            EffectiveSetting { value: value.or(Some(false)), source }
        };
        let (retention, placement) = (&config.retention, &policy.placement);
        TopicPolicy {
            name,
            is_defined: definition.is_some(),
            age_ms_max: limit(&policy.age_ms_max, retention.age_ms_max, retention.unresolved_age_ms_max),
            bytes_max: limit(&policy.bytes_max, retention.bytes_max, None),
            topic_bytes_max: limit(&policy.topic_bytes_max, retention.topic_bytes_max, None),
            read_age_ms_max: limit(&policy.read_age_ms_max, None, None),
            unread_age_ms_max: limit(&policy.unread_age_ms_max, None, None),
            spread_by: effective(
                &policy.spread_by,
                config.placement.spread_by.as_ref().map(|key| Bytes::from(key.to_string())),
            ),
            auto_split: switch(&policy.auto_split, config.auto_split.enabled),
            replicas: count(&placement.replicas, Some(config.segment_replicas)),
            require: effective(&placement.require.map(ToString::to_string), None),
            prefer: effective(&placement.prefer.map(ToString::to_string), None),
            min_domains: count(&placement.min_domains, config.placement.min_domains.map(|min| min.count)),
            max_skew: count(&placement.max_skew, None),
            strict_domains: switch(&placement.strict_domains, config.placement.is_strict()),
            warnings,
        }
    }

    pub(crate) fn on_policy_bound(&mut self, id: RequestId, result: Result<(), MetadataError>) {
        let reply = result.map_or_else(|error| Reply::Failed(reason(error)), |()| Reply::Done);
        self.ctx.reply(id, reply);
    }
}

fn effective<T: Clone>(setting: &Setting<T>, default: Option<T>) -> EffectiveSetting<T> {
    let source = if let Setting::Inherit = setting { SettingSource::Default } else { SettingSource::Policy };
    EffectiveSetting { value: setting.or(default), source }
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
