//! Lists users and ACL grants within the frame size limit.
//!
//! An unpaginated reply cannot signal truncation, so a list that does not fit in one frame fails with
//! `Unsupported`. The client must then use pages.

use metadata::cluster::{User, UserName};
use types::limits;
use wire::Reason;

use crate::api::action::{Reply, UserInfo};
use crate::auth::{Operation, Permissions, Role};
use crate::node::Context;

/// Size of a reply's envelope and item count.
const LIST_OVERHEAD_BYTES: usize = 6 + 4;
/// Size of a non-null string's presence flag and length.
const STRING_OVERHEAD_BYTES: usize = 1 + 4;
const ROLE_BYTES_MAX: usize = "operator".len();
/// Upper bound on one entry of a `describe_users` reply, and on everything else in that reply.
const DETAILS_BYTES_MAX: usize = 256;

impl Context {
    /// All users, if they fit in one frame. `bytes` returns a user's encoded size.
    pub(super) fn all_users(&self, bytes: fn(&UserInfo) -> usize) -> Result<Vec<UserInfo>, Reason> {
        let mut budget = self.config.frame_bytes_max.saturating_sub(LIST_OVERHEAD_BYTES);
        let mut users = Vec::new();
        for (name, user) in self.meta.cluster().users() {
            let user = info(name, user);
            budget = budget.checked_sub(bytes(&user)).ok_or(Reason::Unsupported)?;
            users.push(user);
        }
        Ok(users)
    }

    /// A page of the users that sort after `after`, and whether more remain. Holds at least one user if any
    /// exists.
    pub(super) fn user_page(&self, after: Option<&[u8]>, max: u32) -> (Vec<UserInfo>, bool) {
        let max = wire::request::list_max_effective(max);
        let mut budget = self.config.frame_bytes_max.saturating_sub(LIST_OVERHEAD_BYTES + 1);
        // Names are ASCII, so a cursor that is not valid UTF-8 is compared by its valid prefix.
        let after = after.map(|after| match std::str::from_utf8(after) {
            Ok(after) => after,
            Err(error) => std::str::from_utf8(&after[..error.valid_up_to()]).unwrap_or_default(),
        });
        let (mut users, mut more) = (Vec::new(), false);
        // Every name sorts after the empty string.
        for (name, user) in self.meta.cluster().users_after(after.unwrap_or_default()) {
            let user = info(name, user);
            let bytes = user_and_role_bytes(&user);
            if users.len() >= max as usize || (bytes > budget && !users.is_empty()) {
                more = true;
                break;
            }
            budget = budget.saturating_sub(bytes);
            users.push(user);
        }
        (users, more)
    }

    /// A page of users that starts at the name `from`, which need not exist.
    pub(super) fn user_details(&self, from: &[u8], max: u32) -> Reply {
        let fitting = self.config.frame_bytes_max / DETAILS_BYTES_MAX - 1;
        let max = fitting.min(wire::request::list_max_effective(max) as usize);
        let from = from.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let mut rest = self.meta.cluster().users_from(from);
        let page = rest.by_ref().take(max);
        let users = page.map(|(name, user)| (info(name, user), user.created_at, user.updated_at)).collect();
        let next = rest.next().map(|(name, _)| name.shared());
        Reply::UserDetails { users, next, acl_strict: self.config.acl_strict }
    }

    /// A user's ACL grants, if they fit in one frame.
    pub(super) fn acl_grants_of(&self, user: &[u8]) -> Result<Vec<(&'static str, String)>, Reason> {
        let user = std::str::from_utf8(user).unwrap_or_default();
        let mut budget = self.config.frame_bytes_max.saturating_sub(LIST_OVERHEAD_BYTES);
        let mut grants = Vec::new();
        for (operation, pattern) in self.meta.cluster().grants_of(user) {
            let (operation, pattern) = (operation_name(operation), pattern.to_string());
            let bytes = 2 * STRING_OVERHEAD_BYTES + operation.len() + pattern.len();
            budget = budget.checked_sub(bytes).ok_or(Reason::Unsupported)?;
            grants.push((operation, pattern));
        }
        Ok(grants)
    }
}

const _: () = {
    // The smallest frame fits the largest user, so pagination always makes progress.
    let permissions = "admin".len() + "produce".len() + "consume".len() + 3 * STRING_OVERHEAD_BYTES;
    let user = STRING_OVERHEAD_BYTES
        + limits::USER_NAME_BYTES_MAX
        + STRING_OVERHEAD_BYTES
        + ROLE_BYTES_MAX
        + 4
        + permissions;
    assert!(LIST_OVERHEAD_BYTES + 1 + user <= limits::FRAME_BYTES_MIN);
    assert!(user + 2 * 8 <= DETAILS_BYTES_MAX && 2 * DETAILS_BYTES_MAX <= limits::FRAME_BYTES_MIN);
};

fn info(name: &UserName, user: &User) -> UserInfo {
    UserInfo { name: name.shared(), permissions: user.permissions, role: user.role }
}

/// Encoded size of a listed user.
pub(super) fn user_bytes(user: &UserInfo) -> usize {
    let Permissions { admin, produce, consume } = user.permissions;
    let all = [("admin", admin), ("produce", produce), ("consume", consume)];
    let granted = all.iter().filter(|(_, granted)| *granted);
    STRING_OVERHEAD_BYTES
        + user.name.len()
        + 4
        + granted.map(|(name, _)| STRING_OVERHEAD_BYTES + name.len()).sum::<usize>()
}

/// Upper bound on the encoded size of a listed user with its role.
pub(super) fn user_and_role_bytes(user: &UserInfo) -> usize {
    let role = match user.role {
        None => 1,
        Some(Role::Viewer | Role::Operator | Role::Admin) => STRING_OVERHEAD_BYTES + ROLE_BYTES_MAX,
    };
    user_bytes(user) + role
}

fn operation_name(operation: Operation) -> &'static str {
    match operation {
        Operation::Produce => "produce",
        Operation::Consume => "consume",
        Operation::Group => "group",
    }
}
