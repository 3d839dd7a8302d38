//! Reads and restores users, their ACL entries, and storage policies.

use archive::manifest::{self, User, Users};
use client::UserV2;
use serde_json::Value;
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
        let acls = acls(cluster, &name).await?;
        let permissions = user.permissions.into_iter().map(string).collect();
        users.insert(name, User { password_hash, permissions, role: user.role.as_deref().map(text), acls });
    }
    // These have no account yet, but their entries already keep others out of a group.
    for (name, _) in hashes.into_iter().filter(|(_, hash)| hash.is_empty()) {
        let acls = acls(cluster, &name).await?;
        users.insert(name, User { acls, ..User::default() });
    }
    Ok(users)
}

async fn acls(cluster: &Cluster, name: &str) -> Result<SortedSet<(String, String)>> {
    let grants = retry(async || cluster.client.list_acls(name).await).await?;
    Ok(grants.into_iter().map(|grant| (string(grant.operation), string(grant.pattern))).collect())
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

/// Creates or replaces users. Administrators who exist are kept, since one of them is running the restore.
/// Returns a warning for each who differs from the backup.
pub(crate) async fn restore_users(cluster: &Cluster, wanted: &Users, dry_run: bool) -> Result<Vec<String>> {
    let existing = if wanted.is_empty() { Users::new() } else { users(cluster).await? };
    let extra = existing.keys().filter(|name| !wanted.contains_key(*name));
    let mut warnings: Vec<_> =
        extra.map(|name| format!("user {name} is not in the backup, and is kept")).collect();
    for (name, user) in wanted.iter().filter(|(name, user)| existing.get(*name) != Some(*user)) {
        let old = existing.get(name);
        if old.is_some_and(|old| old.permissions.contains("admin")) {
            warnings.push(format!("administrator {name} exists, and keeps the current password"));
        } else if !dry_run && !user.password_hash.is_empty() {
            retry(async || replace_user(cluster, name, user).await).await?;
        }
        for (operation, pattern) in user.acls.iter().filter(|_| !dry_run) {
            retry(async || cluster.client.grant_acl(name, operation, pattern).await).await?;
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
