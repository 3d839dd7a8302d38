//! Implements `malachi config check` and `malachi config show`.
//!
//! Neither command locks or changes the data directories, or opens a port. Secrets are masked.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use views::setting::{Setting, SettingEffect, SettingOrigin};

use super::list::{PREFIX, SECTIONS, Section};
use super::setting::Effect;
use super::sources::{Origin, Sources};
use super::values::Resolved;
use super::{environment_variables, evaluate, load_from};

/// Validates the configuration as startup would and prints one line per problem or warning. Returns status 0
/// if it is valid and 1 otherwise.
///
/// # Errors
/// Fails if writing to `out` fails.
pub fn check(file: Option<&Path>, out: &mut dyn Write) -> std::io::Result<ExitCode> {
    match load_from(Sources::read(environment_variables(), file)) {
        Ok(loaded) => {
            for warning in loaded.warnings.iter().chain(&crate::offline::lockouts(&loaded.config)) {
                writeln!(out, "warning: {warning}")?;
            }
            if let Err(error) = crate::boot::cluster_name::check(&loaded.config) {
                writeln!(out, "{error}")?;
                return Ok(ExitCode::FAILURE);
            }
            writeln!(out, "the configuration is valid")?;
            Ok(ExitCode::SUCCESS)
        }
        Err(problems) => {
            for problem in problems {
                writeln!(out, "{problem}")?;
            }
            Ok(ExitCode::FAILURE)
        }
    }
}

/// What [`show`] prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// The basic settings and any others that are set, as tab-separated lines.
    Basic,
    /// Every setting, as tab-separated lines.
    All,
    /// Every setting, as a JSON array.
    Json,
}

/// Prints the name, value and source of each setting in `listing`.
///
/// An unset or invalid value is empty (`null` in JSON). Problems go to standard error and make the status 1.
///
/// # Errors
/// Fails if writing to `out` fails.
pub fn show(file: Option<&Path>, listing: Listing, out: &mut dyn Write) -> std::io::Result<ExitCode> {
    let (_, values) = evaluate(&Sources::read(environment_variables(), file));
    if listing == Listing::Json {
        let settings: Vec<_> = values.visible().map(view).collect();
        serde_json::to_writer_pretty(&mut *out, &settings)?;
        writeln!(out)?;
    } else {
        let is_listed = |resolved: &&Resolved| {
            listing == Listing::All || !resolved.setting.advanced || resolved.origin() != Origin::Default
        };
        for resolved in values.visible().filter(is_listed) {
            let value = resolved.display_value().unwrap_or_default();
            writeln!(out, "{}\t{value}\t{}", resolved.setting.variable(), resolved.origin().as_str())?;
        }
    }
    for problem in &values.problems {
        writeln!(std::io::stderr(), "{problem}")?;
    }
    Ok(if values.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The `configured` settings, with the cluster's value in place of each overridden one.
pub fn effective(configured: &[Setting], overridden: &[broker::OverriddenSetting]) -> Vec<Setting> {
    let mut settings = configured.to_vec();
    for setting in &mut settings {
        if let Some(found) =
            overridden.iter().find(|other| setting.name.strip_prefix(PREFIX) == Some(other.variable))
            && found.variable != broker::api::settings::BROKER_CONFIG
        {
            setting.value = (!found.effective.is_empty()).then(|| found.effective.clone());
            setting.origin = SettingOrigin::Cluster;
        }
    }
    settings
}

pub(super) fn view(resolved: &Resolved) -> Setting {
    let setting = resolved.setting;
    let owns = |section: &&Section| section.settings.iter().any(|listed| listed.name == setting.name);
    let section = SECTIONS.iter().find(owns).expect("every setting is in a section");
    Setting {
        name: setting.variable(),
        value: resolved.display_value(),
        origin: match resolved.origin() {
            Origin::Default => SettingOrigin::Default,
            Origin::File => SettingOrigin::File,
            Origin::Environment => SettingOrigin::Environment,
        },
        default: setting.default_value().to_text(),
        accepts: setting.value_type.accepts(),
        secret: setting.secret,
        advanced: setting.advanced,
        section: section.title.to_owned(),
        description: setting.doc.to_owned(),
        effect: match setting.effect {
            Effect::Active => SettingEffect::Active,
            Effect::Ignored => SettingEffect::Ignored,
        },
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn file(text: &str) -> (tempfile::TempDir, std::path::PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("settings.toml");
        std::fs::write(&path, text).unwrap();
        (dir, path)
    }

    /// Captures a command's output. It inherits the test's environment, so assert only on values from the
    /// file.
    fn capture(run: impl FnOnce(&mut Vec<u8>) -> std::io::Result<ExitCode>) -> (String, bool) {
        let mut out = Vec::new();
        let code = run(&mut out).unwrap();
        (String::from_utf8(out).unwrap(), code == ExitCode::SUCCESS)
    }

    #[test]
    fn check_reports_every_problem() {
        let (_dir, path) = file("session_timeout_sec = 0\nlockout_duration_ms = 0\n");
        let (text, valid) = capture(|out| check(Some(&path), out));
        assert!(!valid && text.lines().count() == 2, "{text}");
        assert!(text.contains("MALACHI_SESSION_TIMEOUT_SEC: \"0\" from ") && text.contains("settings.toml"));
    }

    #[test]
    fn show_prints_value_and_origin_and_masks_secrets() {
        let (_dir, path) = file("app_pass = \"s3cret\"\nshutdown_grace_ms = 7\n");
        let (text, _) = capture(|out| show(Some(&path), Listing::Basic, out));
        assert!(text.contains("MALACHI_SHUTDOWN_GRACE_MS\t7\tfile\n"), "{text}");
        assert!(text.contains("MALACHI_APP_PASS\t***\tfile\n") && !text.contains("s3cret"), "{text}");
        let (text, _) = capture(|out| show(Some(&path), Listing::Json, out));
        let settings: Vec<serde_json::Value> = serde_json::from_str(&text).unwrap();
        let find = |name: &str| settings.iter().find(|setting| setting["name"] == name).unwrap().clone();
        assert_eq!(find("MALACHI_SHUTDOWN_GRACE_MS")["value"], "7");
        assert_eq!(find("MALACHI_RETENTION_MAX_BYTES")["value"], serde_json::Value::Null);
    }

    #[test]
    fn show_omits_advanced_settings_unless_they_are_set_or_requested() {
        let (_dir, path) = file("scrub_interval_ms = 7\n");
        let listed = |listing| {
            let (text, _) = capture(|out| show(Some(&path), listing, out));
            ["MALACHI_SPREAD_BY\t", "MALACHI_SCRUB_INTERVAL_MS\t", "MALACHI_LEASE_DURATION_MS\t"]
                .map(|name| text.contains(name))
        };
        assert_eq!(listed(Listing::Basic), [true, true, false]);
        assert_eq!(listed(Listing::All), [true, true, true]);
    }
}
