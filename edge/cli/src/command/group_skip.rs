//! `malachi group skip`: lists the records that a consumer group reads next, or moves it past one. In a share
//! group, those are the records that have failed.

use client::{Client, Error, Preview, Reason, Terms};
use views::group::{Group, name_of};
use views::next_records::{BlockingRecord, NextRecords, RecordSkipped};

use super::consent::Consent;
use super::group::{GroupArgs, measure, or_dash};
use crate::connect;
use crate::failure::{self, Code};
use crate::print::{self, Table};
use crate::source::Remote;

/// The characters of a key and of a value that the table shows. JSON has more.
const PREVIEW_CHARS_MAX: usize = 60;

/// Arguments of `group skip`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    target: GroupArgs,
    /// The record to skip (default: list the records that can be skipped)
    #[arg(value_name = "RECORD_ID")]
    record: Option<String>,
}

pub(super) async fn run(Args { target, record, consent }: Args) -> anyhow::Result<()> {
    let client = target.connect.open(connect::ADMIN).await?;
    match record {
        Some(id) => {
            consent.confirm_permanent(&format!(
                "Group {:?} will not get record {id}. Only a reset returns to it, which repeats all later records.",
                target.group
            ))?;
            skip(&client, &target, &id).await
        }
        None => list(&client, &target).await,
    }
}

async fn list(client: &Client, GroupArgs { topic, group, json, .. }: &GroupArgs) -> anyhow::Result<()> {
    let name = name_of(group);
    let (info, lag) = measure(client, topic, &name).await?;
    let described = Group::gather(&mut Remote(client), topic, &name, &info, &lag).await;
    let terms = super::group::terms(&described);
    let next = NextRecords::new(&described, client.next_records(topic, &name).await?, usize::MAX);
    if *json {
        print::json(&next)?;
    } else {
        let unit = if terms == Terms::FIXED { "PARTITION" } else { "RANGE" };
        let mut table = Table::new(&["RECORD ID", unit, "LAG", "MEMBER", "APPENDED", "KEY", "VALUE"]);
        next.records.iter().for_each(|record| table.row(row(record)));
        table.print(if described.share.is_some() {
            "(no failed records)"
        } else {
            "(no uncommitted records)"
        })?;
        if next.records.iter().any(|it| it.record.preview.is_none()) {
            print::note(
                &"note: keys and values are hidden, because this user may not consume the topic, or the node \
                  cannot confirm its permissions",
            );
        }
    }
    if next.unknown_ranges.is_empty() {
        return Ok(());
    }
    let next_step = "Retry, or see `malachi explain topic TOPIC`. A skip by id needs no list.";
    let cause = format!("The next records of {}s {:?} could not be found.", terms.range, next.unknown_ranges);
    Err(failure::error(Code { next_step, ..Reason::Unavailable.into() }, cause))
}

fn row(BlockingRecord { record, lag, member }: &BlockingRecord) -> Vec<String> {
    let time = crate::units::time_cell(record.append_time);
    let preview = record.preview.as_ref();
    vec![
        record.id.clone(),
        record.range.to_string(),
        lag.to_string(),
        or_dash(member.clone()),
        or_dash(time),
        or_dash(preview.and_then(|it| Some(shorten(it.key.as_ref()?, it.key_bytes)))),
        or_dash(preview.map(|it| shorten(&it.value, it.value_bytes))),
    ]
}

fn shorten(start: &str, bytes: u64) -> String {
    let shown: String = start.chars().take(PREVIEW_CHARS_MAX).collect();
    let is_whole = shown.len() == start.len() && bytes <= Preview::BYTES_MAX as u64;
    if is_whole { shown } else { format!("{shown}... ({})", types::readable::size(bytes)) }
}

async fn skip(
    client: &Client,
    GroupArgs { topic, group, json, .. }: &GroupArgs,
    id: &str,
) -> anyhow::Result<()> {
    let result = match client.skip_record(topic, &name_of(group), id).await {
        Err(Error::Refused(reason @ Reason::GroupActive)) => {
            let code =
                Code { next_step: "Stop them, skip the record, and start them again.", ..reason.into() };
            return Err(failure::error(
                code,
                "The group has Kafka consumers, which keep their own position.",
            ));
        }
        skipped => RecordSkipped::from(skipped?),
    };
    if *json {
        return Ok(print::json(&result)?);
    }
    let group = format!("group {group:?} on topic {topic:?}");
    let Some(record) = result.record else {
        return Ok(print::line(&format_args!("{group} has already passed record {id}; nothing changed"))?);
    };
    if record.missing_before > 0 {
        print::note(&format_args!(
            "note: {} unread record(s) before it had expired or were lost",
            record.missing_before
        ));
    }
    let unit = super::partitions::terms_of(client, topic).await.range;
    Ok(print::line(&format_args!("{group} skipped record {id} in {unit} {}", record.range))?)
}
