//! Warns about settings that apply only when something is created, and now differ from the cluster metadata:
//! the vnode count and the default users.

use std::sync::Arc;

use broker::{Node, Permissions};
use bytes::Bytes;

use super::{ConfigError, Values};
use crate::driver::WeakCoreHandle;
use crate::identity::{Auth, DefaultUsers};

const NO_EFFECT: &str = "has no effect";

/// What the operator asked for explicitly, each with the start of its warning.
#[derive(Clone, Default)]
pub(crate) struct InitialState {
    vnodes: Option<(usize, ConfigError)>,
    users: Vec<(InitialUser, ConfigError)>,
}

/// A default user as configured.
#[derive(Clone)]
pub(crate) struct InitialUser {
    pub(crate) name: String,
    pub(crate) password: Bytes,
    /// `None` if the setting gives only a password.
    pub(crate) permissions: Option<Permissions>,
    pub(crate) setting: &'static str,
}

impl std::fmt::Debug for InitialState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InitialState")
    }
}

impl InitialState {
    pub(super) fn new(values: &Values, users: &DefaultUsers) -> Self {
        let warning = |name: &str| values.is_set(name).then(|| values.message(name, NO_EFFECT));
        Self {
            vnodes: warning("INITIAL_VNODES").map(|warning| (values.count("INITIAL_VNODES"), warning)),
            users: users
                .iter()
                .filter_map(|user| warning(user.setting).map(|warning| (user, warning)))
                .collect(),
        }
    }

    /// Logs each difference. Call it once the node serves, in the background: each user costs a password hash.
    pub(crate) async fn report_drift(self, core: WeakCoreHandle, auth: Arc<Auth>) {
        let warn = |detail: String| tracing::warn!(detail, "configuration");
        if let Some((configured, warning)) = self.vnodes
            && let Some(Some(actual)) = core.inspect(Node::vnode_count).await
            // A ring grows by itself.
            && actual < configured
        {
            warn(format!("{warning}, because the cluster already exists, with {actual} vnode(s)"));
        }
        for (InitialUser { name, password, permissions, .. }, warning) in self.users {
            let user = name.clone();
            let Some(Some((hash, stored))) = core.inspect(move |node| node.stored_user(&user)).await else {
                continue;
            };
            if permissions.is_some_and(|permissions| permissions != stored) {
                warn(format!("{warning} on user {name}, who already exists with other permissions"));
            }
            if auth.pool.verify(hash, password).await == Ok(false) {
                warn(format!(
                    "{warning} on user {name}, who already exists with another password; change it with \
                     `malachi user passwd`"
                ));
            }
        }
    }
}
