//! Responses that list users and ACL entries.

use types::acl::Rule;
use types::codec::Codec;

use crate::Str;
use crate::request::PERMISSIONS_MAX;

/// An entry of a `list_users` response.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct User {
    pub username: Str,
    #[codec(len = ..=PERMISSIONS_MAX)]
    pub permissions: Vec<Str>,
}

/// An entry of a `list_users_v2` or `list_users_page` response.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct UserV2 {
    pub username: Str,
    /// The operator role; null if the user has none.
    pub role: Str,
    #[codec(len = ..=PERMISSIONS_MAX)]
    pub permissions: Vec<Str>,
}

/// One page of users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct UserPage {
    /// Sorted bytewise by name.
    pub users: Vec<UserV2>,
    /// Whether another page follows.
    pub more: bool,
}

/// An entry of a `describe_users` response. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct UserDetails {
    pub user: UserV2,
    pub created_at: u64,
    /// The last change of password, permissions or role.
    pub updated_at: u64,
}

/// A `describe_users` response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct UserDetailsPage {
    /// Sorted bytewise by name.
    pub users: Vec<UserDetails>,
    /// The `from` of the next page; null on the last page.
    pub next: Str,
    /// Whether this broker ignores the global `produce` and `consume` permissions.
    pub acl_strict: bool,
}

/// An entry of a `list_acls` response.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Grant {
    /// Such as `produce`, `consume`, `manage` or `group`.
    pub operation: Str,
    /// The pattern of topic or group names.
    pub pattern: Str,
}

/// A `list_rules` response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct RulePage {
    /// Sorted by their fields in order. May be empty on any page.
    pub rules: Vec<Rule>,
    /// The `after` of the next page; null on the last page.
    pub next: Option<Box<Rule>>,
}
