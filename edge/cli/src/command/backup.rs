//! `malachi backup` and `malachi restore`.

use std::num::NonZeroU64;
use std::process::ExitCode;
use types::readable;

use backup::{Cluster, CreateOptions, Created, Error, Location, Meter, RestoreOptions, Restored, Summary};
use client::topic_setup::Limit;
use serde_json::json;
use types::{TopicName, WallTime};

use super::consent::Consent;
use super::topic::{parse_age, parse_size};
use crate::connect::{self, ConnectArgs};
use crate::failure::{self, Code};
use crate::print::{self, Table};
use crate::{progress, units};

/// Subcommands of `backup`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Back up records, topics, group positions, policies, live settings, users and ACLs
    ///
    /// Includes every record that was acknowledged before the command began, and copies only those that
    /// LOCATION lacks. If it is interrupted, run it again. If some topics are unavailable, it writes a partial
    /// backup of the others, and then fails with `backup_partial`.
    Create(Create),
    /// List the finished backups, oldest first (needs no broker)
    #[command(visible_alias = "ls")]
    List(Common),
    /// Read a whole backup and check it (needs no broker)
    ///
    /// Marks the damaged objects of `backup create`, so that its next run replaces them.
    Verify(Verify),
}

/// Arguments of all these commands.
#[derive(Debug, clap::Args)]
pub(crate) struct Common {
    /// A directory on this machine, or s3://BUCKET/PREFIX (set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and
    /// AWS_REGION or AWS_ENDPOINT_URL)
    location: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
struct Transfer {
    #[command(flatten)]
    common: Common,
    /// Maximum bytes per second, such as 50MB (default: no limit)
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    rate_limit: Option<NonZeroU64>,
}

/// Arguments of `backup create`.
#[derive(Debug, clap::Args)]
pub(crate) struct Create {
    #[command(flatten)]
    transfer: Transfer,
    /// Succeed even if topics are unavailable, or records expire or prove corrupt; the backup lists them
    #[arg(long)]
    allow_gaps: bool,
    /// Report what would be copied, and write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `backup verify`.
#[derive(Debug, clap::Args)]
pub(crate) struct Verify {
    #[command(flatten)]
    transfer: Transfer,
    /// The backup to check (default: the latest)
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Accept a backup that is partial or was created with gaps
    #[arg(long)]
    allow_gaps: bool,
}

/// Arguments of `restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    transfer: Transfer,
    /// The backup to restore (default: the first that began after --to-time, or else the latest)
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Restore only these topics, with their groups and policies; the cluster may have other topics
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',')]
    topics: Vec<String>,
    /// Restore the one --topic under this name; the original may still exist, and is not changed
    #[arg(long = "as", value_name = "NAME", value_parser = parse_name)]
    new_name: Option<TopicName>,
    /// Leave out records appended after this time: RFC 3339 (2026-01-31T12:00:00Z) or a duration ago (10m)
    #[arg(long, value_name = "TIME", value_parser = units::parse_time, allow_hyphen_values = true)]
    to_time: Option<u64>,
    /// Restore what is intact of a backup that is damaged or partial, has gaps, or cannot meet --to-time
    #[arg(long)]
    allow_gaps: bool,
    /// Restore each topic as far as the backup has it, even if that splits Kafka transactions
    #[arg(long)]
    allow_partial_transactions: bool,
    /// New age limit for the topics whose restored records would expire by age, such as 90d (or "off")
    #[arg(long, value_name = "DURATION", value_parser = parse_age, allow_negative_numbers = true)]
    retention: Option<Limit>,
    /// New size limit for the topics whose restored records would expire by size, such as 10GB (or "off")
    #[arg(long, value_name = "SIZE", value_parser = parse_size, allow_negative_numbers = true)]
    retention_size: Option<Limit>,
    /// Restore even if retention then deletes records at once, or has deleted some since --to-time
    #[arg(long)]
    allow_expiry: bool,
    /// Restore even if running Kafka consumers have read an earlier topic of that name, and could skip records
    #[arg(long)]
    force: bool,
    /// Write all records to the nodes' disks, even if the cluster has a location of its own
    #[arg(long)]
    into_replicas: bool,
    /// Fence the cluster that owns LOCATION, and use its objects in place; restores everything, into a new cluster
    #[arg(long, conflicts_with_all = ["topics", "to_time", "into_replicas"])]
    take_over: bool,
    /// Accept a store that denies deletions; unused objects are still deleted if it allows
    #[arg(long, requires = "take_over")]
    without_delete: bool,
    /// Check the backup and the cluster, and write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn parse_name(text: &str) -> Result<TopicName, &'static str> {
    TopicName::new(text.as_bytes()).map_err(|_| "expected 1 to 249 characters from A-Z a-z 0-9 . _ -")
}

fn parse_rate(text: &str) -> Result<NonZeroU64, &'static str> {
    let bytes = units::parse_size(text.trim_end_matches("/s")).ok();
    bytes.and_then(NonZeroU64::new).ok_or("expected a positive size, such as 50MB")
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(args) => create(args).await,
        Command::List(args) => list(args).await,
        Command::Verify(args) => verify(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn create(args: Create) -> anyhow::Result<()> {
    let Create { transfer, allow_gaps, dry_run, connect } = args;
    let cluster = open(&connect).await?;
    let options = CreateOptions { dry_run, allow_gaps };
    let (Created { summary, new_records: new, replaced }, bytes) = transfer
        .run(async |location, meter| backup::create(&cluster, location, options, meter).await)
        .await?;
    if transfer.common.json {
        let replaced = Vec::from_iter(&replaced);
        print::json(&json!({
            "backup": summary, "new_records": new, "copied_bytes": bytes, "replaced": replaced, "dry_run": dry_run
        }))?;
    } else if dry_run {
        let new = count_text(new, summary.compacted);
        report("would create", &summary, &format!("{new} records to copy"))?;
    } else {
        replaced.iter().for_each(|path| print::note(&format_args!("replaced the damaged object {path}")));
        let new = count_text(new, summary.compacted);
        report("created", &summary, &format!("{new} new records, {} copied", readable::size(bytes)))?;
    }
    // A scheduler sees only the exit status.
    if summary.partial.is_empty() || allow_gaps {
        Ok(())
    } else {
        Err(classify(Error::Partial(summary.partial)))
    }
}

async fn verify(args: Verify) -> anyhow::Result<()> {
    let id = args.backup.as_deref();
    let (summary, bytes) =
        args.transfer.run(async |location, meter| backup::verify(location, id, meter).await).await?;
    if !summary.partial.is_empty() && !args.allow_gaps {
        return Err(classify(Error::Partial(summary.partial)));
    }
    if !summary.open_gaps.is_empty() && !args.allow_gaps {
        return Err(classify(Error::Incomplete(summary.open_gaps)));
    }
    if args.transfer.common.json {
        return Ok(print::json(&summary)?);
    }
    report("verified", &summary, &format!("{} intact", readable::size(bytes)))
}

/// The counts are those of offsets, and compaction leaves some offsets without a record.
fn count_text(offsets: u64, compacted: bool) -> String {
    format!("{}{offsets}", if compacted { "at most " } else { "" })
}

fn report(verb: &str, summary: &Summary, detail: &str) -> anyhow::Result<()> {
    let Summary { id, topics, records, users, policies, gaps, partial, .. } = summary;
    let records = count_text(*records, summary.compacted);
    let kind = if partial.is_empty() { "backup" } else { "partial backup" };
    partial.iter().chain(&summary.behind).for_each(|text| print::note(&format_args!("warning: {text}")));
    gaps.iter().for_each(|gap| print::note(&format_args!("warning: the backup lacks {gap}")));
    Ok(print::line(&format_args!(
        "{verb} {kind} {id}: {topics} topics, {records} records, {users} users, {policies} policies; {detail}"
    ))?)
}

async fn list(args: Common) -> anyhow::Result<()> {
    let (backups, damaged) = Box::pin(backup::list(&args.open()?)).await.map_err(classify)?;
    if args.json {
        print::json(&backups)?;
    } else {
        let mut table = Table::new(&["ID", "TIME", "CLUSTER", "TOPICS", "RECORDS", "SIZE", "GAPS", "SCOPE"]);
        for Summary { id, time, cluster, topics, records, compacted, bytes, gaps, partial, behind, .. } in
            backups
        {
            let scope = if behind.is_empty() { "full" } else { "behind" };
            let scope = if partial.is_empty() { scope } else { "partial" };
            let counts = [
                topics.to_string(),
                count_text(records, compacted),
                crate::units::size_cell(bytes),
                gaps.len().to_string(),
            ];
            table.row([id, time, cluster].into_iter().chain(counts).chain([scope.to_owned()]).collect());
        }
        table.print("(no backups)")?;
    }
    if damaged.is_empty() { Ok(()) } else { Err(classify(Error::Damaged(damaged))) }
}

pub(crate) async fn restore(args: Restore) -> anyhow::Result<ExitCode> {
    let Restore { transfer, backup, topics, to_time, allow_gaps, allow_expiry, dry_run, connect, .. } = args;
    let retention_ms = args.retention;
    let retention_bytes = args.retention_size;
    anyhow::ensure!(
        ![retention_ms, retention_bytes].contains(&Some(Limit::Max(0))),
        failure::usage("a retention limit of 0 would delete every record; use `off` to keep them")
    );
    anyhow::ensure!(
        args.new_name.is_none() || topics.len() == 1,
        failure::usage("--as needs exactly one --topic")
    );
    let options = RestoreOptions {
        backup,
        topics,
        new_name: args.new_name,
        until: to_time.map(WallTime),
        allow_gaps,
        retention_ms,
        retention_bytes,
        allow_expiry,
        force: args.force,
        allow_partial_transactions: args.allow_partial_transactions,
        into_replicas: args.into_replicas,
        take_over: args.take_over,
        without_delete: args.without_delete,
        dry_run,
    };
    let cluster = open(&connect).await?;
    if args.take_over && !dry_run {
        args.consent.confirm_permanent(
            "Any cluster that still uses this location stops uploading and backing up, and will lose its remote \
             records once you drop its last backup.",
        )?;
    }
    let (restored, bytes) = transfer
        .run(async |location, meter| backup::restore(&cluster, location, &options, meter).await)
        .await?;
    if transfer.common.json {
        print::json(&json!({ "restored": restored, "copied_bytes": bytes, "dry_run": dry_run }))?;
        return Ok(ExitCode::SUCCESS);
    }
    let Restored { id, topics, records, compacted, jumped_topics, users, policies, warnings } = restored;
    let records = count_text(records, compacted);
    warnings.iter().for_each(|warning| print::note(&format_args!("warning: {}", print::printable(warning))));
    let verb = if dry_run { "would restore" } else { "restored" };
    print::line(&format_args!(
        "{verb} backup {id}: {topics} topics, {records} records, {users} users, {policies} policies"
    ))?;
    if jumped_topics > 0 {
        print::note(&format_args!(
            "the offsets of {jumped_topics} topics jump, so that new records take none that a consumer may have stored"
        ));
    }
    Ok(ExitCode::SUCCESS)
}

async fn open(connect: &ConnectArgs) -> anyhow::Result<Cluster> {
    let mut options = connect.options(connect::ADMIN)?;
    Ok(Cluster::new(connect.open_with(&mut options).await?, options))
}

impl Common {
    fn open(&self) -> anyhow::Result<Location> {
        Location::open(&self.location).map_err(|error| classify(error.into()))
    }
}

impl Transfer {
    /// Runs `work` and shows its progress. Also returns the bytes that its last phase transferred.
    async fn run<T>(
        &self,
        work: impl AsyncFnOnce(&Location, &Meter) -> Result<T, Error>,
    ) -> anyhow::Result<(T, u64)> {
        let location = self.common.open()?;
        let meter = Meter::new(self.rate_limit);
        let work = progress::watch(Box::pin(work(&location, &meter)), |bar| match bar {
            Some(bar) => {
                let (phase, done, total) = meter.position();
                bar.show_status(&format_args!("{phase}: {done} records, {}", readable::size(meter.bytes())));
                bar.set(done, total);
            }
            None if self.common.json => print::note(&json!({ "progress": meter.to_string() })),
            None => print::note(&meter),
        });
        Ok((work.await.map_err(classify)?, meter.bytes()))
    }
}

fn classify(error: Error) -> anyhow::Error {
    let code = match error {
        Error::Broker(error) => return error.into(),
        Error::ConsumersMaySkip(_) => return failure::error(client::Reason::ConsumersMaySkip, error),
        Error::OldRelease => return failure::error(client::Reason::Unsupported, error),
        Error::Location(_) => Code::BACKUP_LOCATION,
        Error::NotFound(_) => Code::BACKUP_NOT_FOUND,
        Error::Damaged(_) => Code::BACKUP_DAMAGED,
        Error::Incomplete(_) => Code::BACKUP_INCOMPLETE,
        Error::Partial(_) => Code::BACKUP_PARTIAL,
        Error::NotAtTime(_) => Code::RESTORE_TIME_UNAVAILABLE,
        Error::WouldExpire(_) => Code::RESTORE_WOULD_EXPIRE,
        Error::Target(_) => Code::RESTORE_REFUSED,
    };
    failure::error(code, error)
}
