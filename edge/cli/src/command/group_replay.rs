//! `malachi group replay`: sends a share group's dead letters back to their topics.

use std::time::{Duration, Instant};

use client::replay::{self, Replay, ReplayError};
use client::{Client, Error};
use types::replay::{Cause, Report};
use views::group::name_of;

use super::consent::Consent;
use super::group::or_dash;
use crate::connect::{self, ConnectArgs};
use crate::failure::{self, Code};
use crate::interrupt::Interrupt;
use crate::print::{self, Progress, Table};

/// How long, and at what interval, a step that has sent nothing is tried again. That outlasts a failover.
const RETRY_TIME: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

const SEEN_AGAIN: &str = "Every group of those topics will see the records again. Ordered groups among them get \
                          each record after its key's newer ones.";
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
    /// Send although the group is ordered or a topic is compacted; each record follows its key's newer ones
    #[arg(long)]
    force: bool,
    /// Pass the letters that cannot be sent now, such as those of a sealed topic; no later replay sends them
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

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    let mut client = args.connect.open(connect::ADMIN).await?;
    let group = name_of(&args.group);
    let frame_bytes_max = client.server_info().frame_bytes_max as usize;
    let previewing = Replay { group: &group, consent: None, frame_bytes_max };
    let mut preview = Report::default();
    run_steps(&mut client, previewing, &mut preview, None).await?;

    let consent = replay::Consent { force: args.force, skip_blocked: args.skip_blocked };
    let permitted = consent.check::<Error>(&preview).map_err(explain);
    let is_empty = preview.sent.is_empty() && preview.skipped.is_empty();
    if args.dry_run || is_empty || permitted.is_err() {
        print_report(&args, &preview, true)?;
        return permitted;
    }
    if !args.consent.is_given() && !args.json {
        print_report(&args, &preview, true)?;
    }
    args.consent.confirm_permanent(&consequence(&preview))?;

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
        progress.show_status(&format_args!("{verb} dead letters: {}", report.sent_count()));
    }
}

fn consequence(preview: &Report) -> String {
    let mut sentences = Vec::new();
    if !preview.sent.is_empty() {
        let topics = preview.sent.len();
        sentences.push(format!("{} dead letter(s) will go back to {topics} topic(s).", preview.sent_count()));
        sentences.push(SEEN_AGAIN.to_owned());
        sentences.extend(preview.force_warning());
    }
    if !preview.skipped.is_empty() {
        sentences.push(format!("{} will be skipped, also by later replays.", preview.skipped_count()));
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
        print_table(report, is_preview)?;
        let (send, skip) = if is_preview { ("would send", "skip") } else { ("sent", "skipped") };
        let sent = report.sent_count();
        let skipped = report.skipped_count();
        print::line(&format_args!("{send} {sent} and {skip} {skipped} dead letter(s) of {source}"))?;
    }
    // A question says this itself.
    if !report.sent.is_empty() && (args.dry_run || (args.consent.is_given() && !is_preview)) {
        print::note(&format_args!("note: {SEEN_AGAIN}"));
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
             --to-time TIME`, and replay again. That also repeats the other letters since TIME.",
            report.dead_letter_topic,
            types::text::quote(&report.progress_group)
        )
    };
    Some(format!("{finding} {advice}"))
}

fn print_table(report: &Report, is_preview: bool) -> std::io::Result<()> {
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
        let action = match (is_preview, cause.blocks()) {
            (true, true) => "blocked",
            (true, false) => "skip",
            (false, _) => "skipped",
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
            let next_step =
                "Remove the cause and replay again, or pass such letters for good with `--skip-blocked`.";
            failure::error(Code { next_step, ..reason.into() }, message)
        }
        ReplayError::Failed(error) => error.into(),
        ReplayError::Unconfirmed(letters, error) => anyhow::Error::from(error)
            .context(format!("another replay continues, and may repeat up to {letters} letter(s)")),
    }
}
