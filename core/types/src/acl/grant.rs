//! Native grants, each of which is short for one or more allow rules.

use super::{CLUSTER_NAME, Effect, Operation, PatternType, Resource, ResourceType, Rule, WILDCARD, named};
use crate::{Codec, TopicName, limits};

named! {
    /// What `malachi acl grant` can give.
    GrantKind {
        Produce = 1 "produce",
        Consume = 2 "consume",
        Group = 3 "group",
        Manage = 4 "manage",
        Create = 5 "create",
        Describe = 6 "describe",
        DescribeConfigs = 7 "describe_configs",
        DescribeGroup = 8 "describe_group",
        DescribeCluster = 9 "describe_cluster",
        DescribeGroupConfigs = 10 "describe_group_configs",
        DescribeClusterConfigs = 11 "describe_cluster_configs",
        IdempotentWrite = 12 "idempotent_write",
        Transaction = 13 "transaction",
        DescribeTransaction = 14 "describe_transaction",
    }
}

/// A pattern that no valid name can match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a pattern must be a name, or a name prefix followed by *")]
pub struct InvalidPattern;

impl GrantKind {
    /// The first is the one that the grant is mainly for.
    #[must_use]
    pub fn operations(self) -> &'static [Operation] {
        use Operation as O;
        match self {
            Self::Produce => &[O::Write, O::Create, O::DescribeConfigs],
            Self::Consume => &[O::Read, O::DescribeConfigs],
            Self::Group => &[O::Read, O::Delete, O::DescribeConfigs],
            Self::Manage => &[O::Delete, O::Create, O::Alter, O::AlterConfigs],
            Self::Create => &[O::Create],
            Self::Describe | Self::DescribeGroup | Self::DescribeCluster | Self::DescribeTransaction => {
                &[O::Describe]
            }
            Self::DescribeConfigs | Self::DescribeGroupConfigs | Self::DescribeClusterConfigs => {
                &[O::DescribeConfigs]
            }
            Self::IdempotentWrite => &[O::IdempotentWrite],
            Self::Transaction => &[O::Write],
        }
    }

    /// The resource of this name that the grant can apply to.
    #[must_use]
    pub fn resource(self, name: &[u8]) -> Resource<'_> {
        match self {
            Self::Produce
            | Self::Consume
            | Self::Manage
            | Self::Create
            | Self::Describe
            | Self::DescribeConfigs => Resource::Topic(name),
            Self::Group | Self::DescribeGroup | Self::DescribeGroupConfigs => Resource::Group(name),
            Self::Transaction | Self::DescribeTransaction => Resource::TransactionalId(name),
            Self::DescribeCluster | Self::DescribeClusterConfigs | Self::IdempotentWrite => Resource::Cluster,
        }
    }

    /// The rules of a grant. Its pattern is a name, or a prefix followed by `*`. The cluster has only the pattern `*`.
    pub fn rules(self, user: &str, pattern: &str) -> Result<Vec<Rule>, InvalidPattern> {
        let is_name = |name: &str| match self.resource(name.as_bytes()) {
            Resource::Cluster => false,
            Resource::Topic(name) => TopicName::new(name).is_ok(),
            // An inner star is far more likely a mistaken wildcard than part of a name.
            Resource::Group(_) | Resource::TransactionalId(_) => {
                !matches!(name, "" | "." | "..")
                    && !name.contains('*')
                    && crate::name::is_printable(name.as_bytes(), limits::KAFKA_ID_BYTES_MAX)
            }
        };
        let (pattern, name) = match pattern.strip_suffix('*') {
            Some("") => (PatternType::Literal, WILDCARD),
            Some(prefix @ ("." | "..")) if is_name("...") => (PatternType::Prefixed, prefix),
            Some(prefix) if is_name(prefix) => (PatternType::Prefixed, prefix),
            None if is_name(pattern) => (PatternType::Literal, pattern),
            None | Some(_) => return Err(InvalidPattern),
        };
        let operations = self.operations();
        let first = Rule::allow(user, operations[0], self.resource(name.as_bytes()));
        let grant = self.mark();
        Ok(operations.iter().map(|&operation| Rule { pattern, operation, grant, ..first.clone() }).collect())
    }

    /// A grant of one rule is only another name for it.
    fn mark(self) -> Option<Self> {
        (self.operations().len() > 1).then_some(self)
    }
}

impl Rule {
    /// The kind and the pattern of the grant whose first rule this is, provided that all its rules are stored.
    #[must_use]
    pub fn as_grant(&self, is_stored: impl Fn(&Self) -> bool) -> Option<(GrantKind, String)> {
        let kind = GrantKind::ALL.into_iter().find(|kind| {
            self.effect == Effect::Allow
                && kind.mark() == self.grant
                && kind.operations()[0] == self.operation
                && kind.resource(b"").kind() == self.resource
        })?;
        let pattern = match self.prefix() {
            Some(prefix) => format!("{prefix}*"),
            None if self.resource == ResourceType::Cluster && &*self.name == CLUSTER_NAME => {
                WILDCARD.to_owned()
            }
            None => self.name.to_string(),
        };
        let rules = kind.rules(self.user()?, &pattern).ok()?;
        (rules[0] == *self && rules.iter().all(is_stored)).then_some((kind, pattern))
    }
}
