//! Asks the authorizer what it would decide for a user, and why.

use std::net::IpAddr;

use types::acl::{Operation, Resource, ResourceType, Rule};
use types::codec::Codec;
use types::limits;

/// May this user do that? Neither the user nor the resource has to exist.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Question {
    pub user: String,
    /// Without one, every deny rule for an address applies, and no such allow rule.
    pub address: Option<IpAddr>,
    pub operation: Operation,
    pub resource_type: ResourceType,
    /// The cluster needs none.
    pub name: String,
}

impl Question {
    /// The resource that it names, or why no request could raise this question.
    pub fn resource(&self) -> Result<Resource<'_>, String> {
        let kind = self.resource_type;
        let name = self.name.as_bytes();
        let resource = match kind {
            ResourceType::Topic => Resource::Topic(name),
            ResourceType::Group => Resource::Group(name),
            ResourceType::TransactionalId => Resource::TransactionalId(name),
            ResourceType::Cluster => Resource::Cluster,
            ResourceType::DelegationToken | ResourceType::User => {
                return Err(format!("no request acts on a {kind}"));
            }
        };
        if !kind.operations().contains(&self.operation) {
            let names = Vec::from_iter(kind.operations().iter().map(ToString::to_string));
            return Err(format!("ask about one operation of a {kind}: {}", names.join(", ")));
        }
        let is_name = match resource {
            Resource::Topic(name) => types::TopicName::new(name).is_ok(),
            _ => (1..=limits::KAFKA_ID_BYTES_MAX).contains(&resource.name().len()),
        };
        if is_name { Ok(resource) } else { Err(format!("give the exact name of one {kind}")) }
    }
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Decision {
    pub basis: Basis,
    /// One of the rules that decide, if any does.
    pub rule: Option<Rule>,
    /// What could make the answer differ from the expected one, as sentences.
    pub notes: Vec<String>,
}

/// What decides a request. The first that applies wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Basis {
    AdminPermission = 0,
    DenyRule = 1,
    AllowRule = 2,
    Role = 3,
    GlobalPermission = 4,
    /// No rule reserves the group or transactional id.
    Open = 5,
    NoRule = 6,
}

impl Basis {
    #[must_use]
    pub fn allows(self) -> bool {
        match self {
            Self::AdminPermission | Self::AllowRule | Self::Role | Self::GlobalPermission | Self::Open => {
                true
            }
            Self::DenyRule | Self::NoRule => false,
        }
    }
}
