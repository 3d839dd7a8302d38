//! ACLs on topics, consumer groups and transactional ids. There are only grants, and no deny rules.
//!
//! A grant may name a user or topic that does not exist. The caller decides from the user's global
//! permissions whether a grant is needed.

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use types::codec::Codec;
use types::collections::{SortedMap, SortedSet};
use types::{TopicName, limits};

use super::{Cluster, Grant, Refusal, Reply, UserName};

/// The operation that a grant allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub enum Operation {
    /// Create the topic and append records.
    Produce = 1,
    /// Read records and commit positions.
    Consume = 2,
    /// Use, reset and delete a consumer group. The pattern matches group names, on every topic.
    Group = 3,
    /// Create, grow, configure and delete the topic, and delete its records.
    Manage = 4,
    /// Create the topic.
    Create = 5,
    /// See the topic's partitions and offsets.
    Describe = 6,
    /// See the topic's settings.
    DescribeConfigs = 7,
    /// See a consumer group's members and positions. Reserves nothing.
    DescribeGroup = 8,
    /// List ACLs, SCRAM users and consumer groups on the Kafka port.
    DescribeCluster = 9,
    /// Open to every user. Stored because Kafka tools read their ACLs back.
    DescribeGroupConfigs = 10,
    /// Open to every user. Stored because Kafka tools read their ACLs back.
    DescribeClusterConfigs = 11,
    /// Open to every user. Stored because Kafka tools read their ACLs back.
    IdempotentWrite = 12,
    /// Use a transactional id, and fence its producer.
    Transaction = 13,
    /// See a transactional id's state. Reserves nothing.
    DescribeTransaction = 14,
}

/// What the pattern of a grant names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Topic,
    Group,
    TransactionalId,
    /// Its only pattern is `*`.
    Cluster,
}

impl Operation {
    /// The name in requests and lists.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Produce => "produce",
            Self::Consume => "consume",
            Self::Group => "group",
            Self::Manage => "manage",
            Self::Create => "create",
            Self::Describe => "describe",
            Self::DescribeConfigs => "describe_configs",
            Self::DescribeGroup => "describe_group",
            Self::DescribeCluster => "describe_cluster",
            Self::DescribeGroupConfigs => "describe_group_configs",
            Self::DescribeClusterConfigs => "describe_cluster_configs",
            Self::IdempotentWrite => "idempotent_write",
            Self::Transaction => "transaction",
            Self::DescribeTransaction => "describe_transaction",
        }
    }

    #[must_use]
    pub fn resource(self) -> Resource {
        match self {
            Self::Produce
            | Self::Consume
            | Self::Manage
            | Self::Create
            | Self::Describe
            | Self::DescribeConfigs => Resource::Topic,
            Self::Group | Self::DescribeGroup | Self::DescribeGroupConfigs => Resource::Group,
            Self::Transaction | Self::DescribeTransaction => Resource::TransactionalId,
            Self::DescribeCluster | Self::DescribeClusterConfigs | Self::IdempotentWrite => Resource::Cluster,
        }
    }
}

/// The topics or consumer groups that a grant applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
#[repr(u8)]
pub enum Pattern {
    /// One name.
    Exact(Arc<str>) = 1,
    /// Every name with this prefix, which may be empty. Contains only characters that are valid in a name.
    Prefix(Arc<str>) = 2,
}

/// A pattern that no valid name can match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a pattern must be a name, or a name prefix followed by *")]
pub struct InvalidPattern;

impl Pattern {
    /// Parses a pattern for the kind of name that `operation` applies to. A trailing `*` makes it a prefix.
    pub fn new(operation: Operation, pattern: &[u8]) -> Result<Self, InvalidPattern> {
        if operation.resource() == Resource::Cluster && pattern != b"*" {
            return Err(InvalidPattern);
        }
        let is_name = |name: &str| match operation.resource() {
            Resource::Cluster => false,
            Resource::Topic => TopicName::new(name.as_bytes()).is_ok(),
            Resource::Group | Resource::TransactionalId => {
                // An inner star is far more likely a mistaken wildcard than part of a name.
                !matches!(name, "" | "." | "..")
                    && !name.contains('*')
                    && types::name::is_printable(name.as_bytes(), limits::GROUP_NAME_BYTES_MAX)
            }
        };
        let pattern = std::str::from_utf8(pattern).map_err(|_| InvalidPattern)?;
        match pattern.strip_suffix('*') {
            None if is_name(pattern) => Ok(Self::Exact(pattern.into())),
            Some(prefix) if matches!(prefix, "" | "." | "..") || is_name(prefix) => {
                Ok(Self::Prefix(prefix.into()))
            }
            None | Some(_) => Err(InvalidPattern),
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(name) => name.fmt(f),
            Self::Prefix(prefix) => write!(f, "{prefix}*"),
        }
    }
}

/// Patterns of one user for one operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Patterns {
    exact: SortedSet<Arc<str>>,
    prefixes: SortedSet<Arc<str>>,
}

impl Patterns {
    fn insert(&mut self, pattern: Pattern) -> bool {
        match pattern {
            Pattern::Exact(name) => self.exact.insert(name),
            Pattern::Prefix(prefix) => self.prefixes.insert(prefix),
        }
    }

    fn remove(&mut self, pattern: &Pattern) -> bool {
        match pattern {
            Pattern::Exact(name) => self.exact.remove(name),
            Pattern::Prefix(prefix) => self.prefixes.remove(prefix),
        }
    }

    fn contains(&self, pattern: &Pattern) -> bool {
        match pattern {
            Pattern::Exact(name) => self.exact.contains(name),
            Pattern::Prefix(prefix) => self.prefixes.contains(prefix),
        }
    }

    /// Iterates in the sort order of [`Pattern`].
    fn iter(&self) -> impl Iterator<Item = Pattern> {
        let exact = self.exact.iter().cloned().map(Pattern::Exact);
        exact.chain(self.prefixes.iter().cloned().map(Pattern::Prefix))
    }

    fn matches(&self, name: &str) -> bool {
        self.exact.contains(name) || self.has_prefix_of(name)
    }

    /// Whether any stored prefix matches `name`.
    ///
    /// The greatest stored prefix `<= name` either matches, or every possible match is a prefix of the part
    /// that the two share. Each lookup therefore shortens the search key.
    fn has_prefix_of(&self, name: &str) -> bool {
        let mut rest = name;
        loop {
            let up_to = (Bound::Unbounded, Bound::Included(rest));
            let Some(found) = self.prefixes.range::<str, _>(up_to).next_back() else { return false };
            let shared = rest.chars().zip(found.chars()).take_while(|(a, b)| a == b);
            let shared: usize = shared.map(|(it, _)| it.len_utf8()).sum();
            if shared == found.len() {
                return true;
            }
            rest = &rest[..shared];
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct UserGrants {
    /// Indexed by the operation's number, less one.
    by_operation: [Patterns; Operation::ALL.len()],
    count: usize,
}

impl UserGrants {
    fn patterns(&self, operation: Operation) -> &Patterns {
        &self.by_operation[operation as usize - 1]
    }

    fn patterns_mut(&mut self, operation: Operation) -> &mut Patterns {
        &mut self.by_operation[operation as usize - 1]
    }
}

/// The patterns of all users for one operation. Derived, so that a fetch need not search every user's grants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Reserved {
    patterns: Patterns,
    holder_counts: SortedMap<Pattern, usize>,
}

impl Reserved {
    fn insert(&mut self, pattern: &Pattern) {
        // Granting `*` to one user must not stop every other application.
        if !matches!(pattern, Pattern::Prefix(prefix) if prefix.is_empty()) {
            *self.holder_counts.entry(pattern.clone()).or_default() += 1;
            self.patterns.insert(pattern.clone());
        }
    }

    fn remove(&mut self, pattern: &Pattern) {
        let Some(count) = self.holder_counts.get_mut(pattern) else { return };
        *count -= 1;
        if *count == 0 {
            self.holder_counts.remove(pattern);
            self.patterns.remove(pattern);
        }
    }
}

/// The grants that close the matching names to users without one.
const RESERVING: [Operation; 2] = [Operation::Group, Operation::Transaction];

/// The ACL table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Grants {
    by_user: SortedMap<UserName, UserGrants>,
    /// For each of [`RESERVING`].
    reserved: [Reserved; 2],
    count: usize,
}

impl Grants {
    pub(super) fn grantees(&self) -> impl Iterator<Item = &str> {
        self.by_user.keys().map(UserName::as_str)
    }

    pub(super) fn matches(&self, user: &str, operation: Operation, name: &str) -> bool {
        self.by_user.get(user).is_some_and(|grants| grants.patterns(operation).matches(name))
    }

    pub(super) fn reserves(&self, operation: Operation, name: &str) -> bool {
        RESERVING.binary_search(&operation).is_ok_and(|at| self.reserved[at].patterns.matches(name))
    }

    /// A user's grants, sorted by operation (`produce` first) and then by pattern.
    pub(super) fn for_user(&self, user: &str) -> impl Iterator<Item = (Operation, Pattern)> {
        self.by_user.get(user).into_iter().flat_map(|grants| {
            Operation::ALL.into_iter().flat_map(move |operation| {
                grants.patterns(operation).iter().map(move |pattern| (operation, pattern))
            })
        })
    }

    /// The users that have a grant, sorted bytewise.
    pub(super) fn users(&self) -> impl Iterator<Item = &UserName> {
        self.by_user.keys()
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Adds a grant idempotently. Returns `false` and changes nothing if a limit would be exceeded.
    pub(super) fn insert(&mut self, user: UserName, operation: Operation, pattern: Pattern) -> bool {
        let grants = self.by_user.get(user.as_str());
        if grants.is_some_and(|grants| grants.patterns(operation).contains(&pattern)) {
            return true;
        }
        let count = grants.map_or(0, |grants| grants.count);
        if count >= limits::GRANTS_PER_USER_MAX || self.count >= limits::GRANTS_MAX {
            return false;
        }
        if let Ok(at) = RESERVING.binary_search(&operation) {
            self.reserved[at].insert(&pattern);
        }
        let grants = self.by_user.entry(user).or_default();
        grants.patterns_mut(operation).insert(pattern);
        grants.count += 1;
        self.count += 1;
        true
    }

    fn remove(&mut self, user: &UserName, operation: Operation, pattern: &Pattern) {
        let Some(grants) = self.by_user.get_mut(user) else { return };
        if grants.patterns_mut(operation).remove(pattern) {
            grants.count -= 1;
            self.count -= 1;
            if let Ok(at) = RESERVING.binary_search(&operation) {
                self.reserved[at].remove(pattern);
            }
        }
        if grants.count == 0 {
            self.by_user.remove(user);
        }
    }

    pub(super) fn remove_user(&mut self, user: &str) {
        if let Some(grants) = self.by_user.remove(user) {
            self.count -= grants.count;
            for (operation, reserved) in RESERVING.into_iter().zip(&mut self.reserved) {
                grants.patterns(operation).iter().for_each(|pattern| reserved.remove(&pattern));
            }
        }
    }
}

impl Cluster {
    pub(super) fn grant(&mut self, grant: &Grant) -> Result<Reply, Refusal> {
        let user = UserName::new(&grant.user).map_err(|_| Refusal::InvalidUserName)?;
        let pattern = Pattern::new(grant.operation, &grant.pattern).map_err(|_| Refusal::InvalidPattern)?;
        let inserted = self.grants.insert(user, grant.operation, pattern);
        if inserted { Ok(Reply::Granted) } else { Err(Refusal::TooManyGrants) }
    }

    pub(super) fn revoke(&mut self, grant: &Grant) -> Result<Reply, Refusal> {
        let user = UserName::new(&grant.user).map_err(|_| Refusal::InvalidUserName)?;
        let pattern = Pattern::new(grant.operation, &grant.pattern).map_err(|_| Refusal::InvalidPattern)?;
        self.grants.remove(&user, grant.operation, &pattern);
        Ok(Reply::Revoked)
    }
}
