//! Whom the stricter defaults of release 0.7 lock out of a cluster that ran on those of 0.6. `malachi doctor` asks the
//! cluster, and `malachi config check` reads a node's Raft directory.

use std::collections::BTreeMap;

use types::acl::{Effect, Operation, ResourceType, Rule, WILDCARD};

use crate::checkup::Status::Warn;
use crate::checkup::{Check, Finding};

/// The first machine version of a cluster that can no longer run on the old defaults.
pub const MACHINE_VERSION: u16 = 7;
/// The live setting that overrides `MALACHI_GROUP_ACL_STRICT`.
pub const GROUP_SETTING: &str = "group.acl.strict";
const NAMES_MAX: usize = 100;

/// A cluster's users and what its operator has chosen.
#[derive(Debug, Default)]
pub struct Access {
    pub accounts: Vec<Account>,
    pub rules: Vec<Rule>,
    /// The variables that are set on one node. A secret has no value.
    pub variables: BTreeMap<String, Option<String>>,
    /// Whether [`GROUP_SETTING`] has a live value.
    pub has_group_setting: bool,
}

/// A user with their global permissions.
#[derive(Debug)]
pub struct Account {
    pub name: String,
    pub admin: bool,
    pub produce: bool,
    pub consume: bool,
}

impl Access {
    /// One warning for each set of clients that will be refused, with the setting that keeps the old rule.
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = self.certificates();
        if !matches!(self.value("CONFIG_ENV"), Some("dev" | "development" | "test")) {
            findings.extend(self.http());
            if !self.is_set("GROUP_ACL_STRICT") && !self.has_group_setting {
                findings.extend(self.open_names(ResourceType::Group));
                findings.extend(self.open_names(ResourceType::TransactionalId));
            }
        }
        findings
    }

    fn is_set(&self, name: &str) -> bool {
        self.variables.contains_key(&format!("MALACHI_{name}"))
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.variables.get(&format!("MALACHI_{name}"))?.as_deref()
    }

    fn http(&self) -> Vec<Finding> {
        if self.value("REQUIRE_TLS") == Some("false")
            || self.is_set("HTTP_TLS_CERTFILE")
            || self.is_set("HTTP_TLS_PROXY")
        {
            return Vec::new();
        }
        let detail = "from release 0.7, the HTTP ports refuse Prometheus, browsers, scripts and proxies that use http://, \
                      except for /health and /ready";
        Check::single("tls", Warn, detail, "move them to https://, or set MALACHI_HTTP_TLS_PROXY=true")
    }

    fn certificates(&self) -> Vec<Finding> {
        if self.value("MTLS_AUTH") != Some("true")
            || self.is_set("MTLS_POLICY")
            || self.is_set("MTLS_PRINCIPAL_MAPPING_RULES")
        {
            return Vec::new();
        }
        let names = self.accounts.iter().map(|account| account.name.as_str());
        let detail = format!(
            "from release 0.7, a certificate logs in as its whole subject on every port, and no longer as: {}",
            list(&Vec::from_iter(names.filter(|name| !name.contains('='))))
        );
        let fix =
            "give each subject, such as CN=NAME, its own user or grants, or set MALACHI_MTLS_POLICY=by_port";
        Check::single("logins", Warn, detail, fix)
    }

    /// Names the users who may be using a group or a transactional id without a rule for it.
    fn open_names(&self, kind: ResourceType) -> Vec<Finding> {
        let is_group = kind == ResourceType::Group;
        let operation = if is_group { Operation::Read } else { Operation::Write };
        let mut allowing: BTreeMap<&str, Vec<&Rule>> = BTreeMap::new();
        for rule in self.rules.iter().filter(|rule| rule.effect == Effect::Allow) {
            if let Some(user) = rule.user().filter(|_| rule.operations().contains(operation)) {
                allowing.entry(user).or_default().push(rule);
            }
        }
        let mut without_grant = Vec::new();
        let mut with_some = Vec::new();
        for account in self.accounts.iter().filter(|account| !account.admin) {
            let name = account.name.as_str();
            let rules = || allowing.get(name).into_iter().chain(allowing.get(WILDCARD)).flatten();
            let has_permission = if is_group { account.consume } else { account.produce };
            let uses_topics = has_permission || rules().any(|rule| rule.resource == ResourceType::Topic);
            if !uses_topics || rules().any(|rule| rule.resource == kind && rule.prefix() == Some("")) {
                continue;
            }
            if rules().any(|rule| rule.resource == kind) {
                with_some.push(name)
            } else {
                without_grant.push(name)
            }
        }
        let noun = if is_group { "consumer group" } else { "transactional id" };
        let grant = if is_group { "group" } else { "transaction" };
        let fix = format!("run `malachi acl grant USER {grant} NAME`, or set MALACHI_GROUP_ACL_STRICT=false");
        let mut findings = Vec::new();
        for (names, extent) in [(without_grant, ""), (with_some, " beyond their grants")] {
            if !names.is_empty() {
                let detail =
                    format!("from release 0.7, these users can use no {noun}{extent}: {}", list(&names));
                findings.extend(Check::single("acls", Warn, detail, &fix));
            }
        }
        findings
    }
}

fn list(names: &[&str]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{}, and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use types::acl::Resource;

    use super::*;

    #[test]
    fn users_are_named_until_the_operator_has_chosen() {
        let account = |name: &str| Account {
            name: name.to_owned(),
            admin: name == "root",
            produce: false,
            consume: true,
        };
        let mut access = Access {
            accounts: ["all", "none", "root", "some"].map(account).into(),
            rules: vec![
                Rule::allow("all", Operation::Read, Resource::Group(b"*")),
                Rule::allow("some", Operation::Read, Resource::Group(b"billing")),
                Rule::allow("some", Operation::Write, Resource::Topic(b"orders")),
            ],
            variables: [("MALACHI_MTLS_AUTH".to_owned(), Some("true".to_owned()))].into(),
            has_group_setting: false,
        };
        let endings = [
            "no longer as: all, none, root, some",
            "except for /health and /ready",
            "no consumer group: none",
            "no consumer group beyond their grants: some",
            "no transactional id: some",
        ];
        let findings = access.findings();
        assert_eq!(findings.len(), endings.len(), "{findings:?}");
        for (finding, ending) in findings.iter().zip(endings) {
            assert!(finding.detail.ends_with(ending), "{finding:?}");
        }
        for (name, value) in
            [("MTLS_POLICY", "by_port"), ("HTTP_TLS_PROXY", "true"), ("GROUP_ACL_STRICT", "false")]
        {
            access.variables.insert(format!("MALACHI_{name}"), Some(value.to_owned()));
        }
        assert_eq!(access.findings(), []);
    }
}
