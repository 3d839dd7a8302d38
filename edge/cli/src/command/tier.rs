//! `malachi tier`: the cluster's location for remote segments and continuous backups.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use client::Client;
use client::tier::{Request as Step, Response};
use client::tier_status::TierState;
use views::tier::{TierStatus, describe_refusal};

use super::consent::Consent;
use crate::connect::{self, ConnectArgs};
use crate::failure::{self, Code};
use crate::print::{self, Progress, Table};
use crate::units::{self, duration_cell, size_cell};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Enough for a small cluster. A large one continues in the background.
const FIRST_BACKUP_WAIT: Duration = Duration::from_secs(15);

/// Subcommands of `tier`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Test a location from every node, and start uploads and backups
    ///
    /// The nodes use their own credentials, from the AWS_* variables or their instance's role. All topics are
    /// tiered, except those with `--tier off`.
    Enable {
        /// `s3://BUCKET/PREFIX`, or the absolute path of a directory that all nodes share
        location: String,
        /// Accept a store that denies deletions; unused objects are still deleted if it allows
        #[arg(long)]
        without_delete: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Show sizes, the upload backlog, the last backup and any problems
    Status(Common),
    /// Back up now; exit with status 1 unless the backup has everything that was acknowledged before
    Backup {
        /// How long to wait
        #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = units::parse_duration)]
        wait: Duration,
        #[command(flatten)]
        common: Common,
    },
    /// Turn a topic's tiering off, and copy its remote segments back to the disks
    Recall {
        /// Topic name
        topic: String,
        #[command(flatten)]
        risky: Risky,
    },
    /// Stop uploads and backups, once all topics are recalled; deletes no object
    Disable(Risky),
    /// Make a fenced cluster the owner of its location again, such as after `data recover`
    ///
    /// To rebuild a lost cluster from its location, use `malachi restore --take-over` instead.
    TakeOver {
        /// The location, if the recovery has lost the cluster's record of it
        location: Option<String>,
        #[command(flatten)]
        risky: Risky,
    },
    /// Give up a protected backup, which is the last one of a previous owner of the location
    DropManifest {
        /// Its number, from `protected` in `malachi tier status`
        round: u64,
        #[command(flatten)]
        risky: Risky,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Common {
    /// Print the resulting status as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Risky {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    common: Common,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    use Command as C;
    let common = match &command {
        C::Enable { common, .. } | C::Status(common) | C::Backup { common, .. } => common,
        C::Recall { risky, .. }
        | C::Disable(risky)
        | C::TakeOver { risky, .. }
        | C::DropManifest { risky, .. } => &risky.common,
    };
    let client = common.connect.open(connect::ADMIN).await?;
    let outcome = match &command {
        C::Status(_) => None,
        C::Enable { location, without_delete, .. } => Some(enable(&client, location, *without_delete).await?),
        C::Backup { wait, .. } => Some(back_up(&client, *wait).await?),
        C::Recall { topic, risky } => Some(recall(&client, topic, risky).await?),
        C::TakeOver { location, risky } => Some(take_over(&client, location.clone(), risky).await?),
        C::Disable(risky) => {
            risky.consent.confirm("The cluster will no longer be backed up.")?;
            perform(&client, Step::Disable).await?;
            Some("Tiered storage disabled; the objects remain in the location".to_owned())
        }
        C::DropManifest { round, risky } => {
            risky.consent.confirm_permanent(
                "Records that only this backup has will be permanently deleted, even if a fenced cluster \
                 serves them.",
            )?;
            perform(&client, Step::DropManifest { round: *round }).await?;
            Some(format!("Backup {round} is no longer protected"))
        }
    };
    match outcome {
        _ if common.json => print::json(&TierStatus::from(client.tier_status().await?))?,
        Some(text) => print::line(&print::printable(&text))?,
        None => show(&client.tier_status().await?.into())?,
    }
    Ok(ExitCode::SUCCESS)
}

fn refused(cause: String) -> anyhow::Error {
    failure::error(Code::TIER_REFUSED, cause)
}

async fn perform(client: &Client, step: Step) -> anyhow::Result<Response> {
    let _progress = Progress::of("waiting for the nodes");
    match client.tier(step).await? {
        Response::Refused(problems) => Err(refused(print::printable(&describe_refusal(&problems)))),
        response => Ok(response),
    }
}

async fn enable(client: &Client, location: &str, without_delete: bool) -> anyhow::Result<String> {
    let had_location = client.tier_status().await.is_ok_and(|it| it.location.is_none() && it.next_round > 1);
    perform(client, Step::Enable { location: location.to_owned(), without_delete }).await?;
    if had_location {
        print::note(
            &"warning: recalled topics are not backed up until `malachi topic alter TOPIC --tier on`",
        );
    }
    let (Ok(backup) | Err(backup)) = await_backup(client, 0, FIRST_BACKUP_WAIT).await?;
    Ok(format!("Tiered storage enabled at {location}; {backup}"))
}

async fn back_up(client: &Client, wait: Duration) -> anyhow::Result<String> {
    let Response::Round(round) = perform(client, Step::BackUpNow).await? else {
        anyhow::bail!(failure::error(Code::BAD_RESPONSE, "the broker named no round"));
    };
    await_backup(client, round, wait).await?.map_err(refused)
}

/// Describes the first backup from `round` on. The inner result says whether it is complete.
async fn await_backup(client: &Client, round: u64, wait: Duration) -> anyhow::Result<Result<String, String>> {
    let started = Instant::now();
    let _progress = Progress::of("backing up");
    let mut has_warned = false;
    loop {
        let status = client.tier_status().await?;
        if let Some(backup) = status.last_backup.filter(|it| it.round >= round) {
            let text = format!("backup {} written", backup.round);
            return Ok(match backup.behind {
                0 => Ok(text),
                count => Err(format!("{text}, but it lacks recent records of {count} topic(s) or vnode(s)")),
            });
        }
        if let Some(error) = status.backup_error.filter(|_| !std::mem::replace(&mut has_warned, true)) {
            print::note(&format_args!("warning: the last attempt failed: {}", print::printable(&error)));
        }
        if status.state == TierState::Fenced {
            return Ok(Err("no backup was written, because another cluster owns the location".to_owned()));
        }
        if started.elapsed() >= wait {
            return Ok(Err("the backup is not written yet, and continues in the background".to_owned()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn recall(client: &Client, topic: &str, risky: &Risky) -> anyhow::Result<String> {
    let bytes = client.describe_setup(topic).await?.extras.remote.map_or(0, |it| it.evicted);
    let size = types::readable::size(bytes);
    risky
        .consent
        .confirm(&format!("Each replica needs {size} more disk space, and the topic's backups end."))?;
    perform(client, Step::Recall { topic: Some(topic.to_owned().into()) }).await?;
    Ok(format!("Recalling {size}; it is done when `malachi topic describe {topic}` shows a remote_size of 0"))
}

async fn take_over(client: &Client, location: Option<String>, risky: &Risky) -> anyhow::Result<String> {
    let own = client.tier_status().await?.location;
    let location = location.filter(|it| Some(it) != own.as_ref());
    risky.consent.confirm_permanent(
        "Any other cluster that uses this location stops uploading and backing up, and will lose its remote \
         records once you drop its last backup. An unfinished `restore --take-over` ends.",
    )?;
    let response = perform(client, Step::TakeOver { location, without_delete: false }).await?;
    perform(client, Step::FinishTakeOver).await?;
    Ok(match response {
        Response::TakenOver { pinned: Some(round) } => {
            format!(
                "This cluster owns the location; backup {round} stays until `malachi tier drop-manifest {round}`"
            )
        }
        _ => "This cluster owns the location".to_owned(),
    })
}

/// The lines that `cluster status` shows too. Empty without a location.
pub(super) fn summary(status: &TierStatus) -> Vec<(&'static str, String)> {
    let Some(location) = &status.location else { return Vec::new() };
    vec![
        ("location", location.clone()),
        ("local_size", size_cell(status.local_bytes)),
        ("remote_size", size_cell(status.remote_bytes)),
        ("upload_backlog", size_cell(status.backlog_bytes)),
        ("last_backup_age", optional_duration(status.last_backup.as_ref().map(|it| it.age_ms))),
    ]
}

fn optional_duration(millis: Option<u64>) -> String {
    millis.map_or_else(|| "-".to_owned(), duration_cell)
}

fn show(status: &TierStatus) -> std::io::Result<()> {
    let mut table = Table::new(&["FIELD", "VALUE"]);
    let mut field = |name: &str, value: String| table.row(vec![name.to_owned(), value]);
    field("state", status.state.name().to_owned());
    if status.location.is_none() {
        print::note(&"note: the cluster has no location; see `malachi tier enable --help`");
        return table.print("");
    }
    summary(status).into_iter().for_each(|(name, value)| field(name, value));
    if let Some(backup) = &status.last_backup {
        field("last_backup", backup.round.to_string());
        field("oldest_topic_backup_age", duration_cell(backup.oldest_topic_age_ms));
        field("kept_backups", backup.kept.to_string());
    }
    for round in &status.protected {
        field("protected", round.to_string());
    }
    field("last_sweep_age", optional_duration(status.sweep_age_ms));
    field("trash_topics", status.trash_topics.to_string());
    field("trash_size", size_cell(status.trash_bytes));
    field(
        "erasure_within",
        format!("{}, plus any versioning or Object Lock", duration_cell(status.erasure_ms)),
    );
    for exception in &status.erasure_exceptions {
        field("erasure_exception", exception.clone());
    }
    for problem in &status.problems {
        field(if problem.critical { "problem" } else { "warning" }, problem.detail.clone());
        field("fix", problem.fix.clone());
    }
    table.print("")?;
    let mut table =
        Table::new(&["NODE", "PUTS", "GETS", "LISTS", "DELETES", "FAILED", "DISK FULL IN", "ERROR"]);
    for node in &status.nodes {
        let mut row = vec![node.name.clone()];
        row.extend([node.puts, node.gets, node.lists, node.deletes, node.failed].map(|it| it.to_string()));
        row.extend([optional_duration(node.full_in_ms), node.error.clone().unwrap_or_default()]);
        table.row(row);
    }
    print::line(&"")?;
    table.print("(no node answered)")
}
