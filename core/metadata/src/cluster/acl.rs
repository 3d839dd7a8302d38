//! Topic ACLs. There are only grants, and no deny rules.
//!
//! A grant may name a user or topic that does not exist. The caller decides from the user's global
//! permissions whether a grant is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use types::{TopicName, limits};

use super::{Cluster, Grant, Refusal, Reply, UserName};

/// The operation that a grant allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Create the topic and append records.
    Produce,
    /// Read records and commit positions.
    Consume,
}

impl Operation {
    pub(super) fn to_byte(self) -> u8 {
        match self {
            Self::Produce => 1,
            Self::Consume => 2,
        }
    }

    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Produce),
            2 => Some(Self::Consume),
            _ => None,
        }
    }
}

/// The topics that a grant applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pattern {
    /// One topic.
    Exact(TopicName),
    /// Every topic whose name has this prefix. The empty prefix matches all topics. Contains only characters
    /// that are valid in topic names.
    Prefix(Arc<str>),
}

/// A pattern that no topic name can match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a pattern must be a topic name, or a name prefix followed by *")]
pub struct InvalidPattern;

impl Pattern {
    /// Parses a pattern. A trailing `*` makes it a prefix.
    pub fn new(pattern: &[u8]) -> Result<Self, InvalidPattern> {
        let Some(prefix) = pattern.strip_suffix(b"*") else {
            return TopicName::new(pattern).map(Self::Exact).map_err(|_| InvalidPattern);
        };
        let allowed = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if prefix.len() > limits::TOPIC_NAME_BYTES_MAX || !prefix.iter().all(allowed) {
            return Err(InvalidPattern);
        }
        let prefix = std::str::from_utf8(prefix).map_err(|_| InvalidPattern)?;
        Ok(Self::Prefix(prefix.into()))
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(topic) => topic.fmt(f),
            Self::Prefix(prefix) => write!(f, "{prefix}*"),
        }
    }
}

/// Patterns of one user for one operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Patterns {
    exact: BTreeSet<TopicName>,
    prefixes: BTreeSet<Arc<str>>,
}

impl Patterns {
    fn insert(&mut self, pattern: Pattern) -> bool {
        match pattern {
            Pattern::Exact(topic) => self.exact.insert(topic),
            Pattern::Prefix(prefix) => self.prefixes.insert(prefix),
        }
    }

    fn remove(&mut self, pattern: &Pattern) -> bool {
        match pattern {
            Pattern::Exact(topic) => self.exact.remove(topic),
            Pattern::Prefix(prefix) => self.prefixes.remove(prefix),
        }
    }

    fn contains(&self, pattern: &Pattern) -> bool {
        match pattern {
            Pattern::Exact(topic) => self.exact.contains(topic),
            Pattern::Prefix(prefix) => self.prefixes.contains(prefix),
        }
    }

    /// Iterates in the sort order of [`Pattern`].
    fn iter(&self) -> impl Iterator<Item = Pattern> {
        let exact = self.exact.iter().cloned().map(Pattern::Exact);
        exact.chain(self.prefixes.iter().cloned().map(Pattern::Prefix))
    }

    fn matches(&self, topic: &TopicName) -> bool {
        self.exact.contains(topic) || self.has_prefix_of(topic.as_str())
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
            let shared = rest.bytes().zip(found.bytes()).take_while(|(a, b)| a == b).count();
            if shared == found.len() {
                return true;
            }
            rest = &rest[..shared];
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct UserGrants {
    produce: Patterns,
    consume: Patterns,
    count: usize,
}

impl UserGrants {
    fn patterns(&self, operation: Operation) -> &Patterns {
        match operation {
            Operation::Produce => &self.produce,
            Operation::Consume => &self.consume,
        }
    }

    fn patterns_mut(&mut self, operation: Operation) -> &mut Patterns {
        match operation {
            Operation::Produce => &mut self.produce,
            Operation::Consume => &mut self.consume,
        }
    }
}

/// The ACL table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Grants {
    by_user: BTreeMap<UserName, UserGrants>,
    count: usize,
}

impl Grants {
    pub(super) fn matches(&self, user: &str, operation: Operation, topic: &TopicName) -> bool {
        self.by_user.get(user).is_some_and(|grants| grants.patterns(operation).matches(topic))
    }

    /// A user's grants, sorted by operation (`produce` first) and then by pattern.
    pub(super) fn for_user(&self, user: &str) -> impl Iterator<Item = (Operation, Pattern)> {
        self.by_user.get(user).into_iter().flat_map(|grants| {
            [Operation::Produce, Operation::Consume].into_iter().flat_map(move |operation| {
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
        }
        if grants.count == 0 {
            self.by_user.remove(user);
        }
    }

    pub(super) fn remove_user(&mut self, user: &str) {
        if let Some(grants) = self.by_user.remove(user) {
            self.count -= grants.count;
        }
    }
}

impl Cluster {
    pub(super) fn grant(&mut self, grant: &Grant) -> Result<Reply, Refusal> {
        let user = UserName::new(&grant.user).map_err(|_| Refusal::InvalidUserName)?;
        let pattern = Pattern::new(&grant.pattern).map_err(|_| Refusal::InvalidPattern)?;
        let inserted = self.grants.insert(user, grant.operation, pattern);
        if inserted { Ok(Reply::Granted) } else { Err(Refusal::TooManyGrants) }
    }

    pub(super) fn revoke(&mut self, grant: &Grant) -> Result<Reply, Refusal> {
        let user = UserName::new(&grant.user).map_err(|_| Refusal::InvalidUserName)?;
        let pattern = Pattern::new(&grant.pattern).map_err(|_| Refusal::InvalidPattern)?;
        self.grants.remove(&user, grant.operation, &pattern);
        Ok(Reply::Revoked)
    }
}
