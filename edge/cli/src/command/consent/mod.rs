//! Asks before a command does what cannot be undone, unless it has `--yes`. This is the only prompt of that kind.
//!
//! Also shows what a change of settings would delete, or leave without effect.

#[cfg(all(test, feature = "server"))]
mod tests;

use std::io::IsTerminal;

use client::topic_setup::{self, Cause, Change, ConfigScope, Loss, SettingChanges, SetupError};
use client::{Client, Error, Reason, Request};
use views::config::{ConfigSource, LiveConfig};

use crate::failure::{self, Code};
use crate::print::{self, Progress};

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Consent {
    /// Do not ask before a change that cannot be undone (required for one when standard input is not a terminal)
    #[arg(long, short)]
    yes: bool,
}

/// Follows the consequence of every permanent change.
pub(super) const PERMANENT: &str = "This cannot be undone.";

impl Consent {
    /// Whether `--yes` was given, so that nothing has to be looked up for a question.
    pub(super) fn is_given(self) -> bool {
        self.yes
    }

    /// Says what will happen and that it cannot be undone, and asks. `consequence` is one or more sentences.
    pub(super) fn confirm_permanent(self, consequence: &str) -> anyhow::Result<()> {
        self.confirm(&format!("{consequence} {PERMANENT}"))
    }

    /// Says what will happen, and asks.
    pub(super) fn confirm(self, consequence: &str) -> anyhow::Result<()> {
        self.confirm_by_typing("yes", consequence)
    }

    /// Like [`Self::confirm`], but only `answer` confirms. Fails if nobody can be asked.
    pub(super) fn confirm_by_typing(self, answer: &str, consequence: &str) -> anyhow::Result<()> {
        if self.yes {
            return Ok(());
        }
        let consequence = print::printable(consequence);
        if !std::io::stdin().is_terminal() {
            let next_step = "If you want that, repeat the command with `--yes`.";
            let cause = format!(
                "nothing changed; this command requires --yes when standard input is not a terminal. {consequence}"
            );
            return Err(failure::error(Code { next_step, ..Code::INVALID_USAGE }, cause));
        }
        print::note(&format_args!("{consequence}\nType {answer:?} to confirm:"));
        let mut line = String::new();
        std::io::stdin().read_line(&mut line)?;
        anyhow::ensure!(
            line.trim() == answer,
            failure::error(Code::CANCELLED, "not confirmed; nothing changed")
        );
        Ok(())
    }

    /// Like [`Self::confirm_permanent`], but a script only gets a warning. This is for a command that scripts have run
    /// without `--yes` since the first release.
    pub(super) fn confirm_on_terminal(self, consequence: &str) -> anyhow::Result<()> {
        if self.yes || std::io::stdin().is_terminal() {
            return self.confirm_permanent(consequence);
        }
        print::note(&format_args!("warning: {} {PERMANENT}", print::printable(consequence)));
        Ok(())
    }

    /// Asks if the change deletes existing records. Warns of the settings that it leaves without effect.
    pub(super) async fn obtain(self, client: &Client, change: Change<'_>) -> anyhow::Result<()> {
        let progress = Progress::of("checking what the change would delete");
        let preview = Box::pin(topic_setup::preview(&mut client.clone(), change)).await;
        drop(progress);
        // The change itself fails too in the first three cases, and the audit log records that attempt.
        match preview {
            Err(SetupError::Invalid(_)) => return Ok(()),
            Err(SetupError::Failed(Error::Refused(Reason::PolicyViolation))) => {
                if let Some(text) = describe_policy(client, change).await {
                    print::note(&print::printable(&text));
                }
                return Ok(());
            }
            Err(SetupError::Failed(Error::Refused(reason)))
                if is_refused_too(client, change, reason).await =>
            {
                return Ok(());
            }
            Err(SetupError::Failed(error) | SetupError::Incomplete(error)) => {
                let problem = "cannot tell which records this change deletes";
                if !self.yes {
                    return Err(anyhow::Error::from(error).context(format!("{problem} (--yes goes ahead)")));
                }
                print::note(&format_args!("warning: {problem}: {error}"));
            }
            Ok(losses) => {
                // A change must not fail for want of a warning.
                for text in topic_setup::ignored(&mut client.clone(), change).await.unwrap_or_default() {
                    print::note(&format_args!("warning: {}", print::printable(&text)));
                }
                if losses.is_empty() {
                    return Ok(());
                }
                print_losses(&losses);
            }
        }
        self.confirm_permanent("Records will be deleted.")
    }
}

/// Whether the `reason` for which the broker has refused a preview also stops the change.
async fn is_refused_too(client: &Client, change: Change<'_>, reason: Reason) -> bool {
    let lists_topics = match change {
        Change::Configure(scope, _) => !matches!(scope, ConfigScope::Topic(_)),
        Change::Define(..) | Change::Undefine(_) => true,
        Change::Alter(..) | Change::Bind(..) | Change::FinishImport(_) => false,
    };
    match reason {
        // A user may change the settings that a topic inherits without being allowed to see that topic.
        Reason::PermissionDenied if lists_topics => {
            let settings = SettingChanges::default();
            let dry_run = Request::Configure { scope: ConfigScope::Cluster, settings, dry_run: true };
            client.call(dry_run).await.is_err_and(|error| error.reason() == Some(reason))
        }
        Reason::InvalidPolicy
        | Reason::InvalidReplicationFactor
        | Reason::InvalidSetting
        | Reason::InvalidTopicSetting
        | Reason::NoSuchPolicy
        | Reason::NoSuchTopic
        | Reason::PermissionDenied
        | Reason::TooFewNodes
        | Reason::TopicAssigned
        | Reason::UpgradePending => true,
        _ => false,
    }
}

/// `losses` are sorted by cause.
fn print_losses(losses: &[Loss]) {
    for group in losses.chunk_by(|a, b| a.cause == b.cause) {
        print::note(&format_args!("After this change, {}:", group[0].cause.effect()));
        for Loss { topic, cause, records, bytes, may_be_more } in group {
            let more = if *may_be_more { ", and perhaps more that cannot be measured" } else { "" };
            let amount = match cause {
                Cause::Retention => format!(": {records} records, {}{more}", types::readable::size(*bytes)),
                Cause::Compaction => format!(": up to {records} records{more}"),
                Cause::Tombstones => String::new(),
            };
            print::note(&format_args!("  topic \"{}\"{amount}", print::printable(topic)));
        }
    }
}

/// What the policy of the changed topic imposes. The broker's refusal has no room to say so.
async fn describe_policy(client: &Client, change: Change<'_>) -> Option<String> {
    let scope = match change {
        Change::Alter(topic, _) => ConfigScope::Topic(Some(topic.to_owned().into())),
        Change::Configure(scope, _) => scope.clone(),
        Change::Bind(..) | Change::Define(..) | Change::Undefine(_) | Change::FinishImport(_) => return None,
    };
    let json = client.describe_config(scope).await.ok()?;
    let config: LiveConfig = serde_json::from_slice(&json).ok()?;
    let policy = config.policy?;
    let mut imposed = Vec::new();
    for setting in config.settings {
        match setting.source {
            ConfigSource::Policy => imposed.push(format!("{}={}", setting.name, setting.value)),
            ConfigSource::UndefinedPolicy => {
                return Some(format!("The topic's policy {policy} is not defined."));
            }
            _ => {}
        }
    }
    Some(format!("The topic's policy {policy} sets {}.", imposed.join(", ")))
}
