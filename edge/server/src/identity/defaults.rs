//! The default users, created at startup if they do not exist.
//!
//! This module selects them and validates their passwords.
//! Changing a variable does not change a password that works; see `reinstate` for those that do not.

use std::path::Path;

use broker::{Permissions, SeedUser};

use super::password::{self, Error, PASSWORD_BYTES_MAX, PasswordPolicy};
use super::{GeneratedPassword, is_valid_username};
use crate::config::drift::InitialUser;
use crate::config::{Environment, Values};

/// The standard users: name, password setting, development password, permissions.
pub(super) const STANDARD_USERS: [(&str, &str, &str, Permissions); 4] = [
    ("admin", "ADMIN_PASS", "admin123", Permissions { admin: true, produce: false, consume: false }),
    ("producer", "PRODUCER_PASS", "producer123", Permissions { admin: false, produce: true, consume: false }),
    ("consumer", "CONSUMER_PASS", "consumer123", Permissions { admin: false, produce: false, consume: true }),
    ("app", "APP_PASS", "app123", Permissions { admin: false, produce: true, consume: true }),
];

/// A user defined by the configuration.
#[derive(Clone, PartialEq, Eq)]
struct User {
    name: String,
    /// The plaintext password.
    password: String,
    permissions: Permissions,
    /// The setting that defines this user.
    setting: &'static str,
}

impl std::fmt::Debug for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, permissions, .. } = self;
        f.debug_struct("User").field("name", name).field("permissions", permissions).finish_non_exhaustive()
    }
}

/// The users to create at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DefaultUsers {
    users: Vec<User>,
    /// Whether to create an administrator with a generated password.
    pub(crate) generate_admin: bool,
}

/// The default users with hashed passwords, ready for the core.
#[derive(Debug)]
pub(crate) struct SeedUsers {
    pub(crate) users: Vec<SeedUser>,
    /// To be announced once the administrator exists.
    pub(crate) generated: Option<GeneratedPassword>,
}

/// Selects the default users. The first matching rule applies: none if disabled, the explicit list, all
/// standard users outside production, or the standard users that have a password set.
pub(crate) fn defaults(values: &mut Values, environment: Environment) -> DefaultUsers {
    let production = environment == Environment::Production;
    let mut defaults = DefaultUsers::default();
    if values.flag("DISABLE_DEFAULT_USERS") {
        return defaults;
    }
    if let Some(list) = values.text("DEFAULT_USERS").map(str::to_owned) {
        match parse_list(&list) {
            Ok(users) => defaults.users = users,
            Err(problem) => {
                values.refuse("DEFAULT_USERS", &problem);
                return defaults;
            }
        }
    } else {
        for (name, setting, dev_password, permissions) in STANDARD_USERS {
            let password = values.text(setting).or((!production).then_some(dev_password));
            defaults.users.extend(password.map(|password| User {
                name: name.to_owned(),
                password: password.to_owned(),
                permissions,
                setting,
            }));
        }
        defaults.generate_admin = production && !values.is_set("ADMIN_PASS");
    }
    check(&defaults, values, production);
    defaults
}

/// Validates the passwords. A weak one is an error in production and a warning elsewhere.
fn check(defaults: &DefaultUsers, values: &mut Values, production: bool) {
    let policy = PasswordPolicy {
        cost: password::Cost::Full,
        require_strong: values.flag("REQUIRE_STRONG_PASSWORDS"),
        chars_min: password::configured_chars_min(values),
        scram: false,
    };
    for user in &defaults.users {
        // Skip the built-in development passwords unless strong passwords are required.
        if !values.is_set(user.setting) && !policy.require_strong {
            continue;
        }
        let Some(problem) = password_problem(user, &policy) else { continue };
        if production || user.password.len() > PASSWORD_BYTES_MAX {
            values.refuse(user.setting, &problem);
        } else {
            values.warnings.push(format!("MALACHI_{}: {problem}", user.setting));
        }
    }
    if !defaults.generate_admin && !defaults.users.iter().any(|user| user.permissions.admin) {
        values.warnings.push(
            "no default user has the admin permission, and no administrator will be generated".to_owned(),
        );
    }
}

fn password_problem(user: &User, policy: &PasswordPolicy) -> Option<String> {
    let name = &user.name;
    let password = user.password.as_bytes();
    let problem = if password.len() > PASSWORD_BYTES_MAX {
        format!("it is longer than {PASSWORD_BYTES_MAX} bytes")
    } else {
        policy.weakness(name.as_bytes(), password)?
    };
    Some(format!("is not an acceptable password for {name:?}: {problem}"))
}

/// Parses `user:password:perm,perm;...`. Errors never quote an entry, because it contains a password.
fn parse_list(list: &str) -> Result<Vec<User>, String> {
    let mut users: Vec<User> = Vec::new();
    for (index, entry) in list.split(';').filter(|entry| !entry.trim().is_empty()).enumerate() {
        let number = index + 1;
        let fields = entry.split(':').collect::<Vec<_>>();
        let [name, password, permissions] = fields[..] else {
            return Err(format!("has a malformed entry {number}; expected user:password:permissions"));
        };
        let name = name.trim();
        if !is_valid_username(name.as_bytes()) {
            return Err(format!("has an invalid username in entry {number}"));
        }
        if users.iter().any(|user| user.name == name) {
            return Err(format!("lists user {name:?} twice"));
        }
        let permissions = parse_permissions(permissions).ok_or_else(|| {
            format!("gives user {name:?} an unknown permission; use admin, produce or consume")
        })?;
        let name = name.to_owned();
        let password = password.to_owned();
        users.push(User { name, password, permissions, setting: "DEFAULT_USERS" });
    }
    Ok(users)
}

fn parse_permissions(list: &str) -> Option<Permissions> {
    let mut permissions = Permissions::default();
    for permission in list.split(',').map(str::trim).filter(|permission| !permission.is_empty()) {
        match permission {
            "admin" => permissions.admin = true,
            "produce" => permissions.produce = true,
            "consume" => permissions.consume = true,
            _ => return None,
        }
    }
    Some(permissions)
}

impl DefaultUsers {
    /// The configured users, without a generated administrator.
    pub(crate) fn iter(&self) -> impl Iterator<Item = InitialUser> {
        self.users.iter().map(|user| InitialUser {
            name: user.name.clone(),
            password: user.password.clone().into(),
            permissions: (user.setting == "DEFAULT_USERS").then_some(user.permissions),
            setting: user.setting,
        })
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.users.iter().any(|user| user.name == name)
    }

    /// The first configured user who has the `admin` permission.
    pub(crate) fn administrator(&self) -> Option<&str> {
        self.users.iter().find(|user| user.permissions.admin).map(|user| user.name.as_str())
    }

    /// Hashes the passwords one at a time, because each hash takes 64 MiB. Blocks until done.
    /// A generated password is saved in `dir`.
    pub(crate) fn into_seed_users(self, policy: PasswordPolicy, dir: &Path) -> Result<SeedUsers, Error> {
        let seed = |user: User| {
            let hash = policy.hash(user.password.as_bytes())?.into();
            Ok(SeedUser { name: user.name.into(), hash, permissions: user.permissions })
        };
        let mut users = self.users.into_iter().map(seed).collect::<Result<Vec<_>, Error>>()?;
        let generated = GeneratedPassword::open(dir, self.generate_admin, policy);
        users.extend(generated.as_ref().filter(|_| self.generate_admin).map(GeneratedPassword::seed_user));
        Ok(SeedUsers { users, generated })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::password::Cost;
    use super::*;

    const LIGHT: PasswordPolicy =
        PasswordPolicy { cost: Cost::Light, require_strong: false, chars_min: 12, scram: false };

    #[test]
    fn user_list_parses_atomically_and_never_leaks_passwords() {
        let users = parse_list("alice:s3cret:produce,consume; bob::;carol:x:admin;").unwrap();
        let names: Vec<&str> = users.iter().map(|user| user.name.as_str()).collect();
        assert_eq!(names, ["alice", "bob", "carol"]);
        assert!(users[0].permissions.produce && users[0].permissions.consume && users[2].permissions.admin);
        assert!(!format!("{users:?}").contains("s3cret"));
        for bad in [
            "alice",
            "alice:s3cret",
            "alice:s3cret:produce:viewer",
            "alice:s3cret:root",
            ":s3cret:produce",
            "a\tb:s3cret:",
            "a:s3cret:;a:y:",
        ] {
            let problem = parse_list(bad).unwrap_err();
            assert!(!problem.contains("s3cret"), "{problem}");
        }
    }

    #[test]
    fn seed_users_keep_their_order_and_hashes() {
        let defaults =
            DefaultUsers { users: parse_list("a:1:;b:2:;c:3:;d:4:;e:5:").unwrap(), generate_admin: true };
        let dir = tempfile::tempdir().unwrap();
        let SeedUsers { users, generated } = defaults.into_seed_users(LIGHT, dir.path()).unwrap();
        assert_eq!(users.len(), 6);
        for (user, password) in users.iter().zip(["1", "2", "3", "4", "5"]) {
            assert!(LIGHT.verify(Some(&user.hash), password.as_bytes()), "{}", user.name);
        }
        assert!(&*users[5].name == "admin" && users[5].permissions.admin);
        assert_eq!(users[5].hash, generated.unwrap().seed_user().hash);
    }
}
