//! Lists users and ACL grants within the frame size limit.
//!
//! An unpaginated reply cannot signal truncation, so a list that does not fit in one frame fails with
//! `Unsupported`. The client must then use pages.

use metadata::cluster::{self, UserName};
use types::{Codec, limits};
use wire::response::{Grant, User, UserDetails, UserDetailsPage, UserPage, UserV2};
use wire::{Payload, Reason, Str};

use super::{Outcome, page, ready, text};
use crate::context::Context;

/// Size of a reply's envelope and item count.
const LIST_OVERHEAD_BYTES: usize = 6 + 4;
/// Size of a non-null string's presence flag and length.
const STRING_OVERHEAD_BYTES: usize = 1 + 4;
const ROLE_BYTES_MAX: usize = "operator".len();
/// Upper bound on one entry of a `describe_users` reply.
const DETAILS_BYTES_MAX: usize = limits::USER_NAME_BYTES_MAX + 128;
/// Upper bound on everything else in that reply.
const DETAILS_OVERHEAD_BYTES: usize = 256;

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
    assert!(
        user + 2 * 8 <= DETAILS_BYTES_MAX
            && DETAILS_OVERHEAD_BYTES + DETAILS_BYTES_MAX <= limits::FRAME_BYTES_MIN
    );
};

pub(crate) fn without_roles(ctx: &Context) -> Outcome {
    let users = ctx.meta.cluster().users().map(listed);
    let users = users.map(|UserV2 { username, permissions, .. }| User { username, permissions });
    ready(Payload::Users(take_all(ctx, users, User::encoded_len)?))
}

pub(crate) fn with_roles(ctx: &Context) -> Outcome {
    ready(Payload::UsersV2(take_all(ctx, ctx.meta.cluster().users().map(listed), max_encoded_len)?))
}

pub(crate) fn page(ctx: &Context, after: &Str, max: u32) -> Outcome {
    let users = ctx.meta.cluster().users_after(page::start(after)).map(listed);
    let budget = ctx.rt.config.frame_bytes_max.saturating_sub(LIST_OVERHEAD_BYTES + 1);
    let (users, more) = page::take_fitting(users, max, budget, max_encoded_len)?;
    ready(Payload::UserPage(UserPage { users, more }))
}

/// A page of users that starts at the name `from`, which need not exist.
pub(crate) fn details(ctx: &Context, from: &Str, max: u32) -> Outcome {
    let max =
        page::size(max).min((ctx.rt.config.frame_bytes_max - DETAILS_OVERHEAD_BYTES) / DETAILS_BYTES_MAX);
    let mut rest = ctx.meta.cluster().users_from(page::start(from)).map(|(name, user)| UserDetails {
        user: listed((name, user)),
        created_at: user.created_at.0,
        updated_at: user.updated_at.0,
    });
    let users = rest.by_ref().take(max).collect();
    let next = rest.next().and_then(|details| details.user.username);
    ready(Payload::UserDetails(UserDetailsPage {
        users,
        next,
        acl_strict: ctx.rt.config.settings().acl_strict,
    }))
}

pub(crate) fn grants(ctx: &Context, user: &Str) -> Outcome {
    let user = std::str::from_utf8(user.as_deref().unwrap_or_default()).unwrap_or_default();
    let grants = ctx.meta.cluster().rules().grants_of(user).into_iter().map(|(operation, pattern)| Grant {
        operation: Some(text(operation.name())),
        pattern: Some(pattern.into()),
    });
    ready(Payload::Grants(take_all(ctx, grants, Grant::encoded_len)?))
}

/// All items, if they fit in one frame.
fn take_all<T>(
    ctx: &Context,
    items: impl Iterator<Item = T>,
    bytes: fn(&T) -> usize,
) -> Result<Vec<T>, Reason> {
    let mut budget = ctx.rt.config.frame_bytes_max.saturating_sub(LIST_OVERHEAD_BYTES);
    let fitting = items.map(|item| {
        budget = budget.checked_sub(bytes(&item)).ok_or(Reason::Unsupported)?;
        Ok(item)
    });
    fitting.collect()
}

fn listed((name, user): (&UserName, &cluster::User)) -> UserV2 {
    crate::auth::describe_user(name.shared(), user).to_wire()
}

/// Counts every role as the longest one.
fn max_encoded_len(user: &UserV2) -> usize {
    user.encoded_len() + user.role.as_ref().map_or(0, |role| ROLE_BYTES_MAX - role.len())
}
