//! Reads the source's ACLs, and makes those of selected users equal to them.

use std::collections::BTreeSet;

use client::Reason;
use kafka::messages::DescribeAclsRequest;
use kafka::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use types::acl::{Effect, Filter, Operation, PatternType, ResourceType, Rule};
use types::collections::SharedSort;

use crate::source::check;
use crate::{AclReport, Error, Importer, Mode, Result, Source, cannot};

/// In a filter, selects every value.
const ANY: i8 = 1;

impl Source {
    /// All ACLs, sorted. Fails if one cannot be enforced here, because it may deny what the others allow.
    pub async fn acls(&self) -> Result<Vec<Rule>> {
        let request = |_| {
            DescribeAclsRequest::default()
                .with_resource_type_filter(ANY)
                .with_resource_name_filter(None)
                .with_pattern_type_filter(ANY)
                .with_principal_filter(None)
                .with_host_filter(None)
                .with_operation(ANY)
                .with_permission_type(ANY)
        };
        let broker = self.metadata().await?.brokers.swap_remove(0);
        let response = self.call(&format!("{}:{}", broker.host, broker.port), request).await?;
        check(response.error_code, &"its ACLs")?;
        let mut rules = Vec::new();
        for resource in &response.resources {
            for acl in &resource.acls {
                let Some(rule) = rule_of(resource, acl) else {
                    return Err(Error::Refused(format!(
                        "an ACL of {:?} from host {:?} on {:?} cannot be enforced here; nothing was copied",
                        acl.principal.as_str(),
                        acl.host.as_str(),
                        resource.resource_name.as_str()
                    )));
                };
                rules.push(rule);
            }
        }
        rules.shared_sort();
        Ok(rules)
    }
}

impl Importer<'_> {
    pub(crate) async fn copy_acls(&self) -> Result<()> {
        let Some(users) = &self.options.acls else { return Ok(()) };
        let client = &self.checkpoint_client;
        let is_selected = |rule: &Rule| rule.user().is_some_and(|user| user == "*" || users.matches(user));
        let theirs: BTreeSet<Rule> = self.source.acls().await?.into_iter().filter(is_selected).collect();
        let ours = client.rules(&Filter::default()).await.map_err(cannot("list", "the ACLs"))?;
        let mut missing = theirs.clone();
        let mut extra = Vec::new();
        for rule in ours.into_iter().filter(is_selected) {
            // Kafka's protocol does not show the grant that a rule belongs to.
            let plain = Rule { grant: None, ..rule.clone() };
            missing.remove(&plain);
            if !theirs.contains(&plain) {
                extra.push(rule);
            }
        }
        let are_equal = missing.is_empty() && extra.is_empty();
        if !are_equal
            && self.options.mode != Mode::DryRun
            && !self.change_acls(&Vec::from_iter(missing), &extra).await?
        {
            self.remind(
                "ACLs are copied only while a selected topic is followed, and none is promoted".to_owned(),
            );
            return Ok(());
        }
        self.acls.set(Some(AclReport {
            copied: theirs.iter().map(Rule::to_string).collect(),
            removed: extra.iter().map(Rule::to_string).collect(),
        }));
        Ok(())
    }

    /// Returns false if the target is no standby.
    ///
    /// After a promotion, the operator takes access away in the source. That must not arrive here.
    async fn change_acls(&self, added: &[Rule], removed: &[Rule]) -> Result<bool> {
        let Some(topic) = self.attached().pop() else { return Ok(false) };
        match self.guarded(topic.at(&self.checkpoint_client)).change_rules(added, removed).await {
            Ok(()) => Ok(true),
            Err(error) if error.reason() == Some(Reason::NotImporting) => Ok(false),
            Err(error) => Err(cannot("change", "ACLs")(error)),
        }
    }
}

fn rule_of(resource: &DescribeAclsResource, acl: &AclDescription) -> Option<Rule> {
    let rule = Rule {
        principal: acl.principal.as_str().into(),
        resource: ResourceType::from_code(resource.resource_type)?,
        name: resource.resource_name.as_str().into(),
        pattern: PatternType::from_code(resource.pattern_type)?,
        operation: Operation::from_code(acl.operation)?,
        effect: Effect::from_code(acl.permission_type)?,
        host: acl.host.as_str().into(),
        grant: None,
    };
    // The source may have a plugin that knows other principals than users.
    let is_void_denial = rule.effect == Effect::Deny && rule.user().is_none();
    (rule.validate().is_ok() && !is_void_denial).then_some(rule)
}
