//! `malachi import`.

use std::cell::Cell;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use import::{
    Comparison, Error, ForceOptions, Importer, Mode, Options, Pattern, Properties, Report, Selection, Source,
    StopCause,
};
use serde_json::json;
use views::topic::Mirror;

use super::consent::Consent;
use crate::connect::{self, ConnectArgs};
use crate::failure::{self, Code};
use crate::interrupt::Interrupt;
use crate::print::{self, Table};
use crate::{progress, units};

/// Subcommands of `import`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Copy a live Kafka cluster's topics, settings and committed offsets; every record keeps its offset
    ///
    /// Only reads Kafka, up to the ends that it has when the command starts. If it is interrupted, run it again
    /// with the same selection. The topics refuse producers until --finish succeeds.
    Kafka(Box<Kafka>),
    /// Copy all of a Kafka cluster's ACLs, and print them
    ///
    /// Removes no rule here. Run it before you take access away in Kafka for the cutover.
    Acls(Box<Acls>),
    /// Open imported topics to producers when their source is lost for good
    ///
    /// Compares nothing, and cannot be undone. The topics may lack recent records and parts of transactions,
    /// and groups may read records again.
    ForceFinish(Box<ForceFinish>),
}

#[derive(Debug, clap::Args)]
struct Common {
    /// Only the topics whose whole name matches (default: all but Kafka's internal ones)
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    /// Leave out the topics whose whole name matches
    #[arg(long, value_name = "REGEX")]
    exclude_topics: Option<String>,
    /// Open the topics even if retention then deletes records within ten minutes
    #[arg(long)]
    allow_expiry: bool,
    /// Report what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, clap::Args)]
struct SourceArgs {
    /// Kafka's bootstrap servers, separated by commas
    #[arg(required = true, value_name = "HOST:PORT", value_delimiter = ',')]
    source: Vec<String>,
    /// Kafka client properties for TLS and SASL, under Java's or librdkafka's names; KAFKA_SASL_PASSWORD
    /// overrides the password
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// Set one client property, such as security.protocol=SSL
    #[arg(long, short = 'X', value_name = "KEY=VALUE")]
    source_property: Vec<String>,
}

/// Arguments of `import acls`.
#[derive(Debug, clap::Args)]
pub(crate) struct Acls {
    #[command(flatten)]
    kafka: SourceArgs,
    /// Print Kafka's ACLs, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `import kafka`.
#[derive(Debug, clap::Args)]
pub(crate) struct Kafka {
    #[command(flatten)]
    kafka: SourceArgs,
    /// Keep copying until Ctrl-C or SIGTERM, through outages of any length
    #[arg(long, conflicts_with_all = ["dry_run", "finish", "retry_timeout"])]
    follow: bool,
    /// Check that Kafka's clients have stopped, copy the rest, compare the records, and open the topics
    #[arg(long, conflicts_with = "dry_run")]
    finish: bool,
    /// Only compare the existing copies with Kafka, record by record; they may be following or finished
    #[arg(long, conflicts_with_all = ["dry_run", "follow", "finish", "compare", "acls"])]
    verify: bool,
    /// What --finish compares: full (the default), or tail for the last 1 MiB of each partition
    #[arg(long, value_name = "EXTENT", requires = "finish", conflicts_with_all = ["dry_run", "follow"], value_parser = parse_comparison)]
    compare: Option<Comparison>,
    /// The selected topics that must never be behind the others, such as a schema registry's
    #[arg(long, value_name = "REGEX", default_value = "_schemas")]
    first: String,
    /// Add and remove ACLs, so that the matching users and `User:*` have the same as in Kafka
    #[arg(long, value_name = "REGEX", conflicts_with = "finish")]
    acls: Option<String>,
    /// Continue when a tombstone may have expired before it was copied
    #[arg(long)]
    allow_stale: bool,
    /// Continue when Kafka deletes records that are not copied yet
    #[arg(long)]
    allow_gaps: bool,
    /// Copy another Malachi cluster's elastic topics of several partitions, although their keys change partitions
    #[arg(long)]
    allow_rekey: bool,
    /// Import even if running Kafka consumers have read an earlier topic of that name here, and could skip records
    #[arg(long)]
    force: bool,
    /// Fail when an outage of either cluster prevents progress for this long
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = units::parse_duration)]
    retry_timeout: Duration,
    /// Only the consumer groups whose whole name matches (default: all with offsets on the topics)
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,
    /// Leave out the consumer groups whose whole name matches
    #[arg(long, value_name = "REGEX")]
    exclude_groups: Option<String>,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    common: Common,
}

/// Arguments of `import force-finish`.
#[derive(Debug, clap::Args)]
pub(crate) struct ForceFinish {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    common: Common,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Kafka(args) => Box::pin(from_kafka(&args)).await,
        Command::Acls(args) => copy_acls(&args).await,
        Command::ForceFinish(args) => force_finish(&args.common, args.consent).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn from_kafka(args: &Kafka) -> anyhow::Result<()> {
    let Kafka { common, .. } = args;
    let modes = [
        (common.dry_run, Mode::DryRun),
        (args.follow, Mode::Follow),
        (args.finish, Mode::Finish),
        (args.verify, Mode::Verify),
    ];
    let options = Options {
        mode: modes.iter().find(|it| it.0).map_or(Mode::Copy, |it| it.1),
        topics: select([&common.topics, &common.exclude_topics])?,
        groups: select([&args.groups, &args.exclude_groups])?,
        first: compile(&args.first)?,
        acls: args.acls.as_deref().map(compile).transpose()?,
        comparison: args.compare.unwrap_or(Comparison::Full),
        allow_stale: args.allow_stale,
        allow_gaps: args.allow_gaps,
        allow_expiry: common.allow_expiry,
        allow_rekey: args.allow_rekey,
        force: args.force,
        retry_timeout: args.retry_timeout,
        on_warning: warn,
    };
    let source = source(&args.kafka)?;
    let mut target = common.connect.options(connect::ADMIN)?;
    let meter = Cell::default();
    if args.follow {
        Box::pin(import::wait_for_target(&target, warn)).await;
    }
    let client = common.connect.open_with(&mut target).await?;
    if args.finish {
        args.consent
            .confirm_permanent("The topics will accept producers, and nothing more can be copied to them.")?;
    }
    let importer = Importer::new(source, (client, target), options, &meter).await;
    let mut interrupt = Interrupt::listen()?;
    let last_phase = Cell::new("");
    let work = progress::watch(importer.run(), |bar| {
        let import::Progress { phase, done, total, bytes, .. } = meter.get();
        let status = format!("{phase}: {} copied", types::readable::size(bytes));
        let is_same_phase = last_phase.replace(phase) == phase;
        match bar {
            Some(bar) => {
                bar.show_status(&status);
                bar.set(done, total);
            }
            None if common.json => print::note(&json!({ "progress": meter.get() })),
            // A standby follows for months, and these lines would bury its warnings.
            None if is_same_phase && phase == "following" => {}
            None => print::note(&format!("{status}, {done} of {total} offsets")),
        }
    });
    tokio::select! {
        result = work => result.map_err(if args.verify { classify_verification } else { classify })?,
        () = interrupt.wait() => {
            anyhow::ensure!(args.follow, failure::error(Code::CANCELLED, "the import is incomplete"));
        }
    }
    let report = importer.report();
    Ok(if common.json { print::json(&report) } else { print_report(report) }?)
}

async fn copy_acls(args: &Acls) -> anyhow::Result<()> {
    let rules = source(&args.kafka)?.acls().await.map_err(classify)?;
    if !args.dry_run {
        let client = args.connect.open(connect::ADMIN).await?;
        client.add_rules(&rules).await?;
        if rules.iter().any(|rule| rule.user() == Some(types::acl::ANONYMOUS)) {
            super::acl::warn_about_anonymous(&client).await;
        }
    }
    if !args.json {
        print::note(
            &"Note: groups and transactional ids without a rule are open if MALACHI_GROUP_ACL_STRICT is false",
        );
        print::note(
            &"Note: a topic without a rule is closed, also if Kafka had allow.everyone.if.no.acl.found. Open \
              such topics by name: a rule for User:* on '*' would also open those that these rules protect",
        );
    }
    super::acl::print_rules(&rules, args.json)
}

fn source(args: &SourceArgs) -> anyhow::Result<Source> {
    let mut properties = Properties::default();
    if let Some(path) = &args.source_config {
        let bytes = std::fs::File::open(path).and_then(types::text::read_bytes);
        let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
        properties
            .read(&String::from_utf8_lossy(&bytes))
            .map_err(|error| failure::usage(format_args!("{}: {error}", path.display())))?;
    }
    let password = std::env::var("KAFKA_SASL_PASSWORD").map(|it| format!("sasl.password={it}"));
    password
        .iter()
        .chain(&args.source_property)
        .try_for_each(|it| properties.set(it))
        .map_err(failure::usage)?;
    let source = Source::new(&args.source, &mut properties).map_err(failure::usage)?;
    properties.unused().for_each(|key| warn(&format!("the client property {key} has no effect")));
    Ok(source)
}

fn parse_comparison(text: &str) -> Result<Comparison, &'static str> {
    match text {
        "full" => Ok(Comparison::Full),
        "tail" => Ok(Comparison::Tail),
        _ => Err("expected full or tail"),
    }
}

fn compile(text: &str) -> anyhow::Result<Pattern> {
    Pattern::new(text).map_err(|error| failure::usage(format_args!("{error}: {text:?}")))
}

fn select(expressions: [&Option<String>; 2]) -> anyhow::Result<Selection> {
    let [include, exclude] = expressions.map(|it| it.as_deref().map(compile).transpose());
    Ok(Selection { include: include?, exclude: exclude? })
}

fn warn(text: &str) {
    if failure::reports_json() {
        print::note(&json!({ "warning": text }));
    } else {
        print::note(&format_args!("warning: {}", print::printable(text)));
    }
}

fn print_report(report: Report) -> std::io::Result<()> {
    let Report { copied_records, compared_records, remaining_offsets, .. } = report;
    let mut table = Table::new(&["TOPIC", "PARTITIONS", "STATE", "REMAINING"]);
    for it in report.topics {
        table.row(vec![
            it.name,
            it.partitions.to_string(),
            it.state.to_owned(),
            it.remaining_offsets.to_string(),
        ]);
    }
    table.print("(no topics)")?;
    if report.verified {
        return print::line(&format_args!("compared {compared_records} records, and found no difference"));
    }
    let groups = if report.groups.is_empty() { "(none)".to_owned() } else { report.groups.join(", ") };
    print::line(&format_args!("groups: {}", print::printable(&groups)))?;
    if let Some(acls) = &report.acls {
        let removed = if report.dry_run { "would remove acl" } else { "removed acl" };
        for (label, rules) in [("acl", &acls.copied), (removed, &acls.removed)] {
            for rule in rules {
                print::line(&format_args!("{label}: {}", print::printable(rule)))?;
            }
        }
    }
    print::line(&if report.dry_run {
        format!("would copy up to {remaining_offsets} records")
    } else if report.finished {
        format!(
            "copied {copied_records} records and compared {compared_records}; the topics accept producers"
        )
    } else {
        format!("copied {copied_records} records; to cut over, stop Kafka's clients and use --finish")
    })
}

async fn force_finish(args: &Common, consent: Consent) -> anyhow::Result<()> {
    let options = ForceOptions {
        topics: select([&args.topics, &args.exclude_topics])?,
        allow_expiry: args.allow_expiry,
        dry_run: args.dry_run,
        on_warning: warn,
    };
    let client = args.connect.open(connect::ADMIN).await?;
    if !args.dry_run {
        consent
            .confirm_permanent("The import will end, and everything that is not copied yet will be lost.")?;
    }
    let promotion = import::force_finish(&client, &options).await.map_err(classify)?;
    // Also before a failure, because a second run no longer shows these end offsets.
    print_promoted(args, &promotion.topics)?;
    if promotion.unfenced.is_empty() {
        return Ok(());
    }
    let count = promotion.unfenced.len();
    let problem = format!("all topics are open, but {count} of them are not fenced; repeat this command");
    Err(failure::error(client::Reason::Timeout, problem))
}

fn print_promoted(args: &Common, topics: &[import::Promoted]) -> anyhow::Result<()> {
    if args.json {
        let names = Vec::from_iter(topics.iter().map(|topic| &topic.name));
        let mut mirrors = serde_json::Map::new();
        for topic in topics {
            let mut mirror = serde_json::to_value(Mirror::from(&topic.import))?;
            mirror["end_offsets"] = json!(topic.ends);
            mirrors.insert(topic.name.clone(), mirror);
        }
        return Ok(print::json(&json!({ "topics": names, "mirrors": mirrors, "dry_run": args.dry_run }))?);
    }
    let mut table = Table::new(&["TOPIC", "AGE", "RECORDS_AGE", "STOPPED", "END_OFFSETS"]);
    for topic in topics {
        let mirror = Mirror::from(&topic.import);
        let ends = topic.ends.as_ref().map(|ends| Vec::from_iter(ends.iter().map(u64::to_string)).join(","));
        table.row(vec![
            topic.name.clone(),
            age_cell(mirror.age_ms),
            age_cell(mirror.records_age_ms),
            mirror.stopped.unwrap_or_else(|| "-".to_owned()),
            ends.unwrap_or_else(|| "unknown".to_owned()),
        ]);
    }
    table.print("(no selected topic is being imported)")?;
    let verb = if args.dry_run { "would open" } else { "opened" };
    Ok(topics.iter().try_for_each(|topic| print::line(&format_args!("{verb} topic {:?}", topic.name)))?)
}

/// A mirror's age, rounded up to seconds.
pub(super) fn age_cell(age_ms: Option<u64>) -> String {
    age_ms.map_or_else(
        || "unknown".to_owned(),
        |ms| units::duration_cell(ms.div_ceil(1000).saturating_mul(1000)),
    )
}

/// A verified topic may be promoted, and then has records that no import brings back.
fn classify_verification(error: Error) -> anyhow::Error {
    let Error::Mismatch(_) = error else { return classify(error) };
    let next_step = "Delete a topic that is still importing, and import it again. For a finished one, export the \
                     missing records from Kafka, and produce those that are still current.";
    failure::error(Code { next_step, ..Code::IMPORT_MISMATCH }, error)
}

fn classify(error: Error) -> anyhow::Error {
    let code = match error {
        Error::Target(context, error) if error.reason() == Some(client::Reason::PermissionDenied) => {
            return anyhow::Error::from(error)
                .context(format!("{context} (an import needs an administrator)"));
        }
        Error::Target(context, error) => return anyhow::Error::from(error).context(context),
        Error::Unavailable(_) | Error::Source(_) => Code::IMPORT_SOURCE_FAILED,
        Error::Stopped(StopCause::InvalidBatch, _) => Code {
            next_step: "Deal with that batch in the source and run the command again, or leave the topic out with \
                        `--exclude-topics`.",
            ..Code::IMPORT_SOURCE_FAILED
        },
        Error::Mismatch(_) | Error::Stopped(StopCause::Diverged | StopCause::DataLoss, _) => {
            Code::IMPORT_MISMATCH
        }
        Error::Changed(_) | Error::Stopped(..) => Code::IMPORT_SOURCE_CHANGED,
        Error::NoAuthorizer => Code {
            next_step: "Import without ACLs, and give each user access here with `malachi acl grant`.",
            ..Code::IMPORT_SOURCE_FAILED
        },
        Error::Active(_) => Code::IMPORT_SOURCE_ACTIVE,
        Error::Refused(_) | Error::GroupSettings(_) => Code::IMPORT_REFUSED,
        Error::WouldExpire(_) => Code::IMPORT_WOULD_EXPIRE,
        Error::ConsumersMaySkip(_) => return failure::error(client::Reason::ConsumersMaySkip, error),
    };
    failure::error(code, error)
}
