//! Asks a cluster whose upgrade is not finalized for what [`crate::lockouts`] needs.

use types::limits::LIST_ITEMS_MAX;
use wire::request::ConfigScope;
use wire::response::ClusterStatus;
use wire::{Payload, Request};

use super::Session;
use super::queries::{self, Error, call};
use crate::checkup::{Check, Finding, Status};
use crate::config::ConfigSource;
use crate::join::JoinSettings;
use crate::lockouts::{Access, Account, GROUP_SETTING, MACHINE_VERSION};
use crate::lossy;

pub(super) async fn check(session: &mut impl Session, status: &ClusterStatus) -> Vec<Finding> {
    // Another check reports a failure to read this.
    if !queries::upgrade_status(session).await.is_ok_and(|upgrade| upgrade.machine_version < MACHINE_VERSION)
    {
        return Vec::new();
    }
    match read(session, status).await {
        Ok(access) => access.findings(),
        Err(error) => {
            let detail = format!("cannot tell whom release 0.7 locks out: {error}");
            Check::single("acls", Status::Warn, detail, "run this as an administrator")
        }
    }
}

async fn read(session: &mut impl Session, status: &ClusterStatus) -> Result<Access, Error> {
    let mut access = Access::default();
    let mut from = None;
    loop {
        let request = Request::DescribeUsers { from, max: LIST_ITEMS_MAX };
        let Payload::UserDetails(page) = call(session, request).await? else { return Err(Error::Unexpected) };
        for details in &page.users {
            let has = |name: &str| details.user.permissions.iter().flatten().any(|it| it == name);
            let name = details.user.username.as_ref().map(|name| lossy(name)).unwrap_or_default();
            access.accounts.push(Account {
                name,
                admin: has("admin"),
                produce: has("produce"),
                consume: has("consume"),
            });
        }
        from = page.next;
        if from.is_none() {
            break;
        }
    }
    let mut after = None;
    loop {
        let request = Request::ListRules { filter: Box::default(), after };
        let Payload::Rules(page) = call(session, request).await? else { return Err(Error::Unexpected) };
        access.rules.extend(page.rules);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    let settings = JoinSettings::gather(session, status).await.ok().and_then(|join| join.settings);
    access.variables = settings.ok_or(Error::Unexpected)?.into_iter().map(|it| (it.name, it.value)).collect();
    let live = queries::config(session, ConfigScope::Cluster).await?;
    access.has_group_setting =
        live.settings.iter().any(|it| it.name == GROUP_SETTING && matches!(it.source, ConfigSource::Cluster));
    Ok(access)
}
