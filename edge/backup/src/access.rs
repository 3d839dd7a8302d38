//! Reads and restores users, ACL rules and storage policies.

use archive::manifest::{self, Manifest, User, Users};
use client::UserV2;
use serde_json::Value;
use types::acl::{Effect, Filter, Rule};
use types::collections::{SortedMap, SortedSet};
use wire::backup::{Request, Response};
use wire::{Reason, Str};

use crate::cluster::{Cluster, retry};
use crate::{Error, Result, text};

/// Each policy's settings, as `define_policy` takes them.
pub(crate) type Policies = SortedMap<String, Value>;

pub(crate) fn encode_policies(policies: Policies) -> manifest::Policies {
    policies.into_iter().map(|(name, settings)| (name, settings.to_string())).collect()
}

pub(crate) fn decode_policies(policies: &manifest::Policies) -> Result<Policies> {
    let decode = |(name, json): (&String, &String)| match serde_json::from_str(json) {
        Ok(settings) => Ok((name.clone(), settings)),
        Err(error) => Err(Error::Damaged(vec![format!("policy {name}: {error}")])),
    };
    policies.iter().map(decode).collect()
}

pub(crate) async fn users(cluster: &Cluster) -> Result<Users> {
    let Response::PasswordHashes(hashes) = cluster.step(Request::PasswordHashes).await? else {
        return Err(Error::bad_response());
    };
    let mut hashes: SortedMap<_, _> = hashes.iter().map(|(name, hash)| (text(name), text(hash))).collect();
    let mut users = Users::new();
    for user in retry(async || cluster.client.users().await).await? {
        let name = string(user.username);
        // Skip a user who was created just now.
        let Some(password_hash) = hashes.remove(&name) else { continue };
        let permissions = user.permissions.into_iter().map(string).collect();
        users.insert(name, User { password_hash, permissions, role: user.role.as_deref().map(text) });
    }
    Ok(users)
}

pub(crate) async fn rules(cluster: &Cluster) -> Result<SortedSet<Rule>> {
    let filter = Filter::default();
    Ok(retry(async || cluster.client.rules(&filter).await).await?.into_iter().collect())
}

fn string(bytes: Str) -> String {
    text(&bytes.unwrap_or_default())
}

pub(crate) async fn policies(cluster: &Cluster) -> Result<Policies> {
    let json = retry(async || cluster.client.list_policies().await).await?;
    let json: Value = serde_json::from_slice(&json).map_err(|_| Error::bad_response())?;
    let entry = |row: &Value| Some((row["name"].as_str()?.to_owned(), row["settings"].clone()));
    json["policies"]
        .as_array()
        .and_then(|rows| rows.iter().map(entry).collect())
        .ok_or_else(Error::bad_response)
}

/// Restores the users and the ACL rules, and returns warnings. Deny rules are in force before the users that they limit.
pub(crate) async fn restore(cluster: &Cluster, backup: &Manifest, dry_run: bool) -> Result<Vec<String>> {
    if backup.users.is_empty() {
        return Ok(Vec::new());
    }
    add_rules(cluster, backup, Effect::Deny, dry_run).await?;
    // Replacing a user removes their allow rules.
    let mut warnings = restore_users(cluster, &backup.users, dry_run).await?;
    add_rules(cluster, backup, Effect::Allow, dry_run).await?;
    let extra = rules(cluster).await?.difference(&backup.rules).count();
    if extra > 0 {
        warnings
            .push(format!("{extra} ACL rules are not in the backup, and are kept (see `malachi acl list`)"));
    }
    Ok(warnings)
}

async fn add_rules(cluster: &Cluster, backup: &Manifest, effect: Effect, dry_run: bool) -> Result<()> {
    if !dry_run {
        let rules = Vec::from_iter(backup.rules.iter().filter(|rule| rule.effect == effect).cloned());
        retry(async || cluster.client.add_rules(&rules).await).await?;
    }
    Ok(())
}

/// Creates or replaces users. Administrators who exist are kept, since one of them is running the restore.
/// Returns a warning for each who differs from the backup.
async fn restore_users(cluster: &Cluster, wanted: &Users, dry_run: bool) -> Result<Vec<String>> {
    let existing = users(cluster).await?;
    let extra = existing.keys().filter(|name| !wanted.contains_key(*name));
    let mut warnings: Vec<_> =
        extra.map(|name| format!("user {name} is not in the backup, and is kept")).collect();
    for (name, user) in wanted.iter().filter(|(name, user)| existing.get(*name) != Some(*user)) {
        let old = existing.get(name);
        if old.is_some_and(|old| old.permissions.contains("admin")) {
            warnings.push(format!("administrator {name} exists, and keeps the current password"));
        } else if !dry_run {
            retry(async || replace_user(cluster, name, user).await).await?;
        }
    }
    Ok(warnings)
}

async fn replace_user(cluster: &Cluster, name: &str, user: &User) -> Result<()> {
    let string = |text: &str| -> Str { Some(text.to_owned().into()) };
    let permissions = user.permissions.iter().map(|name| string(name)).collect();
    let entry = UserV2 { username: string(name), role: user.role.as_deref().and_then(string), permissions };
    match cluster.client.import_user(entry.clone(), &user.password_hash).await {
        Err(client::Error::Refused(Reason::UserExists)) => cluster.client.delete_user(name).await?,
        result => return Ok(result?),
    }
    Ok(cluster.client.import_user(entry, &user.password_hash).await?)
}

/// Defines the missing policies. Existing ones are kept, so that an operator can adapt them to the new cluster.
/// Returns a warning for each that differs from the backup.
pub(crate) async fn restore_policies(
    cluster: &Cluster,
    wanted: &Policies,
    dry_run: bool,
) -> Result<Vec<String>> {
    let existing = policies(cluster).await?;
    let mut warnings = Vec::new();
    for (name, settings) in wanted {
        match existing.get(name) {
            Some(old) if old != settings => {
                warnings.push(format!("policy {name} exists, and keeps its current settings"))
            }
            None if !dry_run => {
                retry(async || cluster.client.define_policy(name, &settings.to_string()).await).await?
            }
            Some(_) | None => {}
        }
    }
    Ok(warnings)
}
