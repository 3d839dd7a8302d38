//! Shows what a change of retention limits would delete, and asks before it is made.

use std::io::IsTerminal;

use client::topic_setup::{self, Change, Loss, SetupError};
use client::{Client, Error, Reason};

use crate::failure::{self, Code};
use crate::print::{self, Progress};

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Consent {
    /// Do not ask before a change that deletes records (required for one when standard input is not a terminal)
    #[arg(long, short)]
    yes: bool,
}

impl Consent {
    pub(super) async fn obtain(self, client: &Client, change: Change<'_>) -> anyhow::Result<()> {
        use Reason::{InvalidPolicy, NoSuchPolicy, NoSuchTopic, PermissionDenied, UpgradePending};
        let progress = Progress::of("checking what the change would delete");
        let preview = Box::pin(topic_setup::preview(&mut client.clone(), change)).await;
        drop(progress);
        match preview {
            Ok(losses) if losses.is_empty() => return Ok(()),
            Ok(losses) => {
                print::note(&"After this change, retention permanently deletes:");
                for Loss { topic, records, bytes, may_be_more } in losses {
                    let more = if may_be_more { ", and perhaps more that cannot be measured" } else { "" };
                    let topic = print::printable(&topic);
                    print::note(&format_args!("  topic \"{topic}\": {records} records, {bytes} bytes{more}"));
                }
            }
            // The change itself fails alike, and the audit log records that attempt.
            Err(
                SetupError::Invalid(_)
                | SetupError::Failed(Error::Refused(
                    InvalidPolicy | NoSuchPolicy | NoSuchTopic | PermissionDenied | UpgradePending,
                )),
            ) => return Ok(()),
            Err(SetupError::Failed(Error::Refused(Reason::UnknownApiKey))) => {
                print::note(&"warning: a broker of release 0.2 cannot tell which records a change deletes");
                return Ok(());
            }
            Err(SetupError::Failed(error) | SetupError::Incomplete(error)) => {
                let problem = "cannot tell which records this change deletes";
                if !self.yes {
                    return Err(anyhow::Error::from(error).context(format!("{problem} (--yes goes ahead)")));
                }
                print::note(&format_args!("warning: {problem}: {error}"));
            }
        }
        if self.yes { Ok(()) } else { ask() }
    }
}

fn ask() -> anyhow::Result<()> {
    anyhow::ensure!(
        std::io::stdin().is_terminal(),
        failure::usage(
            "nothing changed; deleting records requires --yes when standard input is not a terminal"
        )
    );
    print::note(&"Type \"yes\" to confirm:");
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    anyhow::ensure!(line.trim() == "yes", failure::error(Code::CANCELLED, "not confirmed; nothing changed"));
    Ok(())
}
