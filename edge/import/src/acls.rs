//! Reads the source's ACLs.

use kafka::messages::DescribeAclsRequest;
use kafka::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use types::acl::{Effect, Operation, PatternType, ResourceType, Rule};
use types::collections::SharedSort;

use crate::source::check;
use crate::{Error, Result, Source};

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
