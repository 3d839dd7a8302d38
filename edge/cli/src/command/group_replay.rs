//! `malachi group replay`: gives a share group the records of its dead letters again.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use client::replay::{self, Replay, ReplayError, Selection};
use client::{Client, Error};
use types::replay::{Cause, Report};
use views::group::name_of;

use super::consent::Consent;
use super::group::or_dash;
use crate::connect::{self, ConnectArgs};
use crate::failure::{self, Code};
use crate::interrupt::Interrupt;
use crate::print::{self, Progress, Table};
use crate::units;

/// How long, and at what interval, a step that has sent nothing is tried again. That outlasts a failover.
const RETRY_TIME: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// After this many steps in a row, the replay says what it waits for.
const WAITING_STEPS_QUIET: u64 = 3;
const WAITING: &str = "note: waiting until the workers have finished some records, or a record's newest letter is \
                       written; `malachi explain group` says what holds them up";
/// A warning names no more topics than this. The table has the others.
const TOPICS_NAMED_MAX: usize = 5;

/// Arguments of `group replay`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Share group name
    group: String,
    /// Count the letters without sending any
    #[arg(long)]
    dry_run: bool,
    /// Only the records of this topic
    #[arg(long)]
    topic: Option<String>,
    /// Only the records that died in this partition
    #[arg(long)]
    partition: Option<u32>,
    /// Only the record at this offset (7), or those in this range (7-20)
    #[arg(long, value_name = "OFFSETS", value_parser = parse_offsets)]
    offset: Option<RangeInclusive<u64>>,
    /// Only the records with this key
    #[arg(long)]
    key: Option<String>,
    /// Only letters written at or after this time: a duration ago (10m) or RFC 3339 (2026-01-31T08:00:00Z)
    #[arg(long, value_name = "TIME", value_parser = units::parse_time, allow_hyphen_values = true)]
    since: Option<u64>,
    /// Only letters written before this time, written like --since
    #[arg(long, value_name = "TIME", value_parser = units::parse_time, allow_hyphen_values = true)]
    until: Option<u64>,
    /// Append the letters' copies to this topic instead, where every group sees them
    #[arg(long, value_name = "TOPIC")]
    to_topic: Option<String>,
    /// Send although the group is ordered or --to-topic is compacted; each record follows its key's newer ones
    #[arg(long)]
    force: bool,
    /// Pass the letters that cannot be sent, such as those whose records have expired; no later replay sends them
    #[arg(long)]
    skip_blocked: bool,
    #[command(flatten)]
    consent: Consent,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn parse_offsets(text: &str) -> Result<RangeInclusive<u64>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("expected an offset such as 7, or a range such as 7-20".to_owned()),
    }
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    let mut client = args.connect.open(connect::ADMIN).await?;
    let group = name_of(&args.group);
    let frame_bytes_max = client.server_info().frame_bytes_max as usize;
    let selection = Selection {
        topic: args.topic.clone(),
        partition: args.partition,
        offsets: args.offset.clone(),
        key: args.key.clone().map(Into::into),
        since_ms: args.since,
        until_ms: args.until,
    };
    let to_topic = args.to_topic.as_deref();
    let previewing =
        Replay { group: &group, selection: &selection, to_topic, consent: None, frame_bytes_max };
    let mut preview = Report::default();
    run_steps(&mut client, previewing, &mut preview, None).await?;

    let consent = replay::Consent { force: args.force, skip_blocked: args.skip_blocked };
    let permitted = consent.check::<Error>(&preview);
    let is_complete = consent.check_complete::<Error>(&preview);
    let has_work = !preview.sent.is_empty() || (!preview.skipped.is_empty() && is_complete.is_ok());
    if args.dry_run || !has_work || permitted.is_err() {
        print_report(&args, &preview, true)?;
        return permitted.and(is_complete).map_err(explain);
    }
    if !args.consent.is_given() && !args.json {
        print_report(&args, &preview, true)?;
    }
    args.consent.confirm_permanent(&consequence(&args, &preview))?;

    let interrupt = Interrupt::listen()?;
    let sending = Replay { consent: Some(consent), ..previewing };
    let mut report = Report { end: preview.end, ..Report::default() };
    let result = run_steps(&mut client, sending, &mut report, Some(&interrupt)).await;
    print_report(&args, &report, false)?;
    result
}

async fn run_steps(
    client: &mut Client,
    replay: Replay<'_>,
    report: &mut Report,
    interrupt: Option<&Interrupt>,
) -> anyhow::Result<()> {
    let verb = if replay.consent.is_some() { "sending" } else { "counting" };
    let mut progress = Progress::of(&format!("{verb} dead letters"));
    let mut failing_since = None;
    let mut waiting_steps = 0;
    loop {
        match Box::pin(replay.step(client, report)).await {
            Ok(()) if report.next.is_none() => return Ok(()),
            Ok(()) => failing_since = None,
            Err(ReplayError::Failed(error))
                if error.is_temporary()
                    && failing_since.get_or_insert_with(Instant::now).elapsed() < RETRY_TIME =>
            {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(error) => return Err(explain(error)),
        }
        if interrupt.is_some_and(Interrupt::is_set) {
            return Err(failure::error(Code::CANCELLED, "interrupted; another replay continues from here"));
        }
        waiting_steps = if report.is_waiting { waiting_steps + 1 } else { 0 };
        if waiting_steps == WAITING_STEPS_QUIET {
            print::note(&format_args!("{WAITING}"));
        }
        progress.show_status(&format_args!("{verb} dead letters: {}", report.sent_count()));
    }
}

fn consequence(args: &Args, preview: &Report) -> String {
    let mut sentences = Vec::new();
    let sent = preview.sent_count();
    if sent > 0 {
        sentences.push(match &args.to_topic {
            Some(topic) => {
                format!("{sent} record(s) will be appended to {topic}, where every group sees them.")
            }
            None => format!("{sent} record(s) will be delivered again, to this group alone."),
        });
        sentences.extend(preview.force_warning());
    }
    let passed = preview.skipped.iter().filter(|((cause, _), _)| args.skip_blocked || !cause.blocks());
    let passed: u64 = passed.map(|(_, skipped)| skipped.letters).sum();
    if passed > 0 {
        sentences.push(format!("{passed} letter(s) will be skipped, also by later replays."));
    }
    sentences.join(" ")
}

fn print_report(args: &Args, report: &Report, is_preview: bool) -> std::io::Result<()> {
    if args.json {
        return print::json(&views::replay::Replay::new(&name_of(&args.group), report, is_preview));
    }
    let source = format!("group {:?} in topic {:?}", args.group, report.dead_letter_topic);
    if is_preview && report.sent.is_empty() && report.skipped.is_empty() {
        print::line(&format_args!("no new dead letters of {source}"))?;
    } else {
        print_table(report, is_preview, args.skip_blocked)?;
        let (send, skip) = if is_preview { ("would send", "skip") } else { ("sent", "skipped") };
        let sent = report.sent_count();
        let skipped = report.skipped_count();
        print::line(&format_args!("{send} {sent} and {skip} {skipped} dead letter(s) of {source}"))?;
    }
    if report.repeated > 0 {
        print::note(&format_args!("note: {} letter(s) were replayed before", report.repeated));
    }
    if report.unselected > 0 {
        print::note(&format_args!("note: {} letter(s) are not selected", report.unselected));
    }
    if let Some(warning) = other_topics_warning(report, is_preview) {
        print::note(&format_args!("warning: {warning}"));
    }
    if report.missing_records > 0 {
        print::note(&format_args!(
            "warning: {} record(s) of the dead-letter topic expired or were lost before a replay read them",
            report.missing_records
        ));
    }
    Ok(())
}

/// Such letters are forged, or their topic has left the group. Only a person can tell which.
fn other_topics_warning(report: &Report, is_preview: bool) -> Option<String> {
    let rows = Vec::from_iter(report.skipped.iter().filter(|((cause, _), _)| *cause == Cause::OtherTopic));
    if rows.is_empty() {
        return None;
    }
    let letters: u64 = rows.iter().map(|(_, skipped)| skipped.letters).sum();
    let named = rows.iter().filter_map(|((_, topic), _)| topic.as_deref());
    let mut topics = Vec::from_iter(named.take(TOPICS_NAMED_MAX));
    if topics.len() < rows.len() {
        topics.push("...");
    }
    let finding = format!(
        "{letters} letter(s) name topics that the group does not read now, or that this user may not see: {}.",
        topics.join(", ")
    );
    let advice = if is_preview {
        "The replay will pass them, and later ones will not send them. If they are real, first restore the topic, \
         the workers' subscription or your access."
            .to_owned()
    } else {
        format!(
            "The replay has passed them. If they are real, remove the cause, go back with `malachi group reset {} {} \
             --to-time TIME`, and replay again.",
            report.dead_letter_topic,
            types::text::quote(&report.progress_group)
        )
    };
    Some(format!("{finding} {advice}"))
}

fn print_table(report: &Report, is_preview: bool, skips_blocked: bool) -> std::io::Result<()> {
    let mut table = Table::new(&["TOPIC", "LETTERS", "ACTION", "FIRST ID", "WHY"]);
    for (topic, sent) in &report.sent {
        let action = if is_preview { "send" } else { "sent" };
        table.row(vec![
            topic.clone(),
            sent.letters.to_string(),
            action.to_owned(),
            or_dash(None),
            or_dash(None),
        ]);
    }
    for ((cause, topic), skipped) in &report.skipped {
        let action = match (is_preview, cause.blocks() && !skips_blocked) {
            (_, true) => "blocked",
            (true, false) => "skip",
            (false, false) => "skipped",
        };
        table.row(vec![
            or_dash(topic.clone()),
            skipped.letters.to_string(),
            action.to_owned(),
            skipped.first_id.clone(),
            cause.description().to_owned(),
        ]);
    }
    table.print("")
}

fn explain(error: ReplayError<Error>) -> anyhow::Error {
    match error {
        ReplayError::Refused { reason, message, next_step } => {
            failure::error(Code { next_step, ..reason.into() }, message)
        }
        ReplayError::NeedsForce(warning) => {
            let next_step = "If the workers can handle that, add `--force`.";
            failure::error(Code { next_step, ..Code::INVALID_USAGE }, warning)
        }
        ReplayError::Blocked(reason, message) => {
            let next_step = "Remove the cause and replay again, send the letters' copies with `--to-topic TOPIC`, or \
                             pass such letters for good with `--skip-blocked`.";
            failure::error(Code { next_step, ..reason.into() }, message)
        }
        ReplayError::Failed(error) => error.into(),
        ReplayError::Unconfirmed(letters, error) => anyhow::Error::from(error)
            .context(format!("another replay continues, and may repeat up to {letters} letter(s)")),
    }
}
