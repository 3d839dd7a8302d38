//! Finds the records that retention would delete right after a restore, and gives their topics new limits.
//!
//! The broker applies its own rules to one topic at a time. Only the size limit of a node spans topics.

use bytes::Bytes;
use client::topic_setup::Limit;
use metadata::machine::Version;
use metadata::vnode::{Export, Segment};
use serde_json::Value;
use types::NodeId;
use types::collections::SortedMap;
use types::settings::{RETENTION_MS, RETENTION_TOPIC_BYTES};
use wire::backup::{Expiry, Request, Response};
use wire::request::SettingChanges;

use super::plan::policy_of;
use super::{Plan, RestoreOptions};
use crate::access::{self, Policies};
use crate::{Cluster, Error, Result};

/// Applies the retention options to `plans` and to the `policies` to restore, and returns warnings. Fails if records
/// would still expire without consent. Changes nothing in the cluster.
pub(super) async fn check(
    cluster: &Cluster,
    plans: &mut [Plan],
    policies: &mut Policies,
    settings: &SettingChanges,
    options: &RestoreOptions,
) -> Result<Vec<String>> {
    if cluster.machine_version().await? < Version::FIRST {
        return Err(Error::Target(format!("the cluster {}", types::TOO_OLD)));
    }
    let mut target =
        Target { cluster, existing: access::policies(cluster).await?, policies, settings, topics: None };
    let mut warnings = Vec::new();
    let mut forecast = target.forecast(plans).await?;
    for (plan, expiry) in plans.iter_mut().zip(&forecast.topics) {
        let is_too_large = expiry.by_size > 0 || forecast.overflow.and(expiry.node_bytes_max).is_some();
        let age = options.retention_ms.filter(|_| expiry.by_age > 0);
        let size = options.retention_bytes.filter(|_| is_too_large);
        if age.or(size).is_some() {
            let limits = [(RETENTION_MS, age), (RETENTION_TOPIC_BYTES, size)].into_iter();
            plan.settings.merge(limits.filter_map(|(key, it)| Some((key.to_owned(), it?.to_setting()))));
            plan.policy = target.derive_policy(plan.policy.as_deref(), [age, size], expiry);
            let policy = plan.policy.as_deref().unwrap_or("none");
            warnings.push(format!("topic {} gets the new retention (policy: {policy})", plan.name));
        }
    }
    if !warnings.is_empty() {
        forecast = target.forecast(plans).await?;
    } else if options.retention_ms.or(options.retention_bytes).is_some() {
        warnings.push("no topic needs the new retention, so all keep their own".to_owned());
    }
    if !options.topics.is_empty() {
        target.policies.retain(|name, _| plans.iter().any(|plan| plan.policy.as_ref() == Some(name)));
    }
    let mut losses: Vec<_> =
        plans.iter().zip(forecast.topics).flat_map(|(plan, it)| describe(&plan.name, it)).collect();
    losses.extend(forecast.overflow.map(|bytes| {
        let size = types::readable::size(bytes);
        format!("the oldest records of a node with up to {size}, by size (MALACHI_RETENTION_MAX_NODE_BYTES)")
    }));
    for (name, expiry) in target.topics_that_regain_a_policy().await? {
        warnings.push(format!("topic {name} is bound to a deleted policy, which the restore defines again"));
        losses.extend(describe(&format!("{name}, whose deleted policy the restore defines again,"), expiry));
    }
    if !losses.is_empty() && !options.allow_expiry {
        return Err(Error::WouldExpire(losses));
    }
    warnings.extend(losses.iter().map(|loss| format!("retention will delete {loss}")));
    Ok(warnings)
}

fn describe(topic: &str, expiry: Expiry) -> Vec<String> {
    let causes =
        [(expiry.by_age, "age"), (expiry.by_size, "size")].into_iter().filter(|(records, _)| *records > 0);
    causes.map(|(records, cause)| format!("{records} records of topic {topic} by {cause}")).collect()
}

struct Target<'a> {
    cluster: &'a Cluster,
    existing: Policies,
    /// The restore defines those that are not in `existing`.
    policies: &'a mut Policies,
    /// What the restore sets for the cluster.
    settings: &'a SettingChanges,
    /// The cluster's own topics, once they are needed.
    topics: Option<Vec<Export>>,
}

struct Forecast {
    /// One for each plan.
    topics: Vec<Expiry>,
    /// The bytes on the fullest node, if they exceed its limit.
    overflow: Option<u64>,
}

impl Target<'_> {
    fn definition(&self, name: Option<&str>) -> Option<&Value> {
        self.existing.get(name?).or(self.policies.get(name?))
    }

    async fn preview(&self, export: Bytes, policy: Option<&str>) -> Result<Expiry> {
        let policy = self.definition(policy).map(|settings| settings.to_string().into());
        match self
            .cluster
            .step(Request::PreviewExpiry { export, policy, settings: self.settings.clone() })
            .await?
        {
            Response::Expiry(expiry) => Ok(expiry),
            _ => Err(Error::bad_response()),
        }
    }

    async fn load_topics(&mut self) -> Result<()> {
        if self.topics.is_none() {
            let topics = self.topics.insert(Vec::new());
            for name in self.cluster.topics().await? {
                topics.extend(self.cluster.export(&name).await?);
            }
        }
        Ok(())
    }

    async fn forecast(&mut self, plans: &mut [Plan]) -> Result<Forecast> {
        let mut topics = Vec::new();
        let mut by_node = SortedMap::<NodeId, u64>::new();
        let mut add = |row: &Segment| {
            row.replicas.iter().for_each(|node| *by_node.entry(*node).or_default() += row.sealed_bytes());
        };
        for plan in plans {
            let expiry = self.preview(plan.export()?, plan.policy.as_deref()).await?;
            topics.push(expiry);
            if expiry.node_bytes_max.is_none() {
                continue;
            }
            plan.place(self.cluster).await?;
            for row in &plan.rows {
                add(&row.segment);
            }
        }
        let Some(limit) = topics.iter().find_map(|expiry| expiry.node_bytes_max) else {
            return Ok(Forecast { topics, overflow: None });
        };
        self.load_topics().await?;
        for export in self.topics.iter().flatten() {
            if self.preview(export.encode(), policy_of(export)).await?.node_bytes_max.is_some() {
                export.segments().for_each(|(_, row)| add(row));
            }
        }
        let fullest = by_node.into_values().max().unwrap_or(0);
        Ok(Forecast { topics, overflow: (fullest > limit).then_some(fullest) })
    }

    fn is_new(&self, policy: &str) -> bool {
        self.policies.contains_key(policy) && !self.existing.contains_key(policy)
    }

    async fn topics_that_regain_a_policy(&mut self) -> Result<Vec<(String, Expiry)>> {
        if self.policies.keys().any(|name| self.is_new(name)) {
            self.load_topics().await?;
        }
        let mut found = Vec::new();
        for export in self.topics.iter().flatten() {
            if policy_of(export).is_some_and(|name| self.is_new(name)) {
                let expiry = self.preview(export.encode(), policy_of(export)).await?;
                found.push((export.topic().1.name.to_string(), expiry));
            }
        }
        Ok(found)
    }

    /// Adds a policy like `base` with other limits, and returns its name. Other topics may use `base` itself.
    /// The topic has the new limits itself, so the policy only has to stop overriding them.
    fn derive_policy(
        &mut self,
        base: Option<&str>,
        [age, size]: [Option<Limit>; 2],
        expiry: &Expiry,
    ) -> Option<String> {
        let mut settings = self.definition(base).and_then(Value::as_object).cloned().unwrap_or_default();
        let range_size = size.map(|size| if size == Limit::Default { size } else { Limit::Off });
        let [age, size] = [age, size].map(|limit| limit.and(Some(Limit::Default)));
        for (key, limit) in [
            ("retention.max_age_ms", age),
            ("retention.read_max_age_ms", age.and(Some(Limit::Default))),
            ("retention.unread_max_age_ms", age.and(Some(Limit::Default))),
            ("retention.max_topic_bytes", size),
            ("retention.max_bytes", expiry.range_bytes_max.and(range_size)),
        ] {
            match limit {
                None => continue,
                Some(Limit::Default) => settings.remove(key),
                Some(Limit::Off) => settings.insert(key.to_owned(), Value::Null),
                Some(Limit::Max(max)) => settings.insert(key.to_owned(), max.into()),
            };
        }
        if settings.is_empty() {
            return None;
        }
        let mut names = base
            .filter(|_| self.definition(base).is_some())
            .map(str::to_owned)
            .into_iter()
            .chain((1_u64..).map(|n| format!("restored.{n}")));
        let settings = Value::Object(settings);
        let name = names.find(|name| self.definition(Some(name)).is_none_or(|other| *other == settings))?;
        self.policies.insert(name.clone(), settings);
        Some(name)
    }
}
