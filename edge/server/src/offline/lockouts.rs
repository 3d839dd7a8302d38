//! Finds the users in a Raft directory whom a configuration locks out, for `malachi config check`.
//!
//! It takes no lock, because the node usually runs meanwhile. So it may miss the latest changes, and reports no damage.

use broker::metadata::CLUSTER;
use broker::metadata::salvage::SalvagedCatalog;
use storage::raft_log::SalvagedLog;
use views::lockouts::{Access, Account, GROUP_SETTING, MACHINE_VERSION};
use views::setting::SettingOrigin;

use super::files;
use crate::config::Config;
use crate::identity::has_development_password;

/// One line for each set of users.
pub(crate) fn lockouts(config: &Config) -> Vec<String> {
    let dir = &config.storage.raft_dir;
    let names = match files::list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Vec::new(),
        Err(error) => return vec![format!("the stored users were not checked: {error}")],
    };
    let mut log = SalvagedLog::parse(names, |name| files::load(dir.join(name), &mut Vec::new()));
    log.groups.retain(|group, _| *group == CLUSTER);
    let cluster = SalvagedCatalog::new(log).cluster;

    let mut lines = Vec::new();
    let identity = &config.identity;
    if !identity.is_development {
        for stored in
            cluster.stored_hashes().filter(|stored| has_development_password(identity.passwords, stored))
        {
            let outcome = if identity.defaults.contains(&stored.user) {
                "the configured one replaces it"
            } else if stored.is_administrator {
                "run `malachi user passwd`, or set MALACHI_ADMIN_PASS"
            } else {
                "run `malachi user passwd`"
            };
            let user = &stored.user;
            lines.push(format!(
                "user {user:?} has a development password, which production refuses; {outcome}"
            ));
        }
    }
    if cluster.user_count() > 0 && cluster.version().0 < MACHINE_VERSION {
        let accounts = cluster.users().map(|(name, user)| {
            let broker::Permissions { admin, produce, consume } = user.permissions;
            Account { name: name.as_str().to_owned(), admin, produce, consume }
        });
        // The mode's default depends on the build.
        let chosen = config.settings.iter().filter(|setting| {
            !matches!(setting.origin, SettingOrigin::Default) || setting.name == "MALACHI_CONFIG_ENV"
        });
        let access = Access {
            accounts: accounts.collect(),
            rules: cluster.rules().all().iter().cloned().collect(),
            variables: chosen.map(|setting| (setting.name.clone(), setting.value.clone())).collect(),
            has_group_setting: cluster.live_settings().get(GROUP_SETTING).is_some(),
        };
        for finding in access.findings() {
            lines.push(format!("{}; {}", finding.detail, finding.fix.unwrap_or_default()));
        }
    }
    lines
}
