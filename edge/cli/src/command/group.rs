//! `malachi group`: inspects consumer groups and manages their committed positions.

use std::io::IsTerminal;
use std::process::ExitCode;

use client::{Client, Error, GroupInfo, GroupLag, GroupProgress, GroupRow, Reason, topic_setup};
use futures_util::{StreamExt, stream};
use serde_json::json;
use types::Terms;
use views::group::{ConsumerGroup, Group, GroupSummary, GroupType, Member, MemberEvicted, name_of};

use super::consent::Consent;
use super::group_topics::GroupTopics;
use super::{group_position, group_share};
use crate::connect::{self, ConnectArgs};
use crate::failure::{self, Code};
use crate::print::{self, Table};
use crate::source::Remote;
use crate::units;

/// `group list` measures up to this many rows itself. A longer list shows the coordinators' last measurements.
const MEASURED_ROWS_MAX: usize = 100;
const TOPICS_NAMED_MAX: usize = 4;
/// Rows that `group list` measures at a time.
const QUERIES_IN_FLIGHT: usize = 16;

/// Subcommands of `group`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the consumer groups of all topics, or of one, with their members and lag
    #[command(visible_alias = "ls", alias = "report")]
    List(List),
    /// Show a consumer group's lag, and its members with their partitions or ranges
    #[command(alias = "info")]
    Describe(GroupTopics),
    /// Create a consumer group at a position (default: the start) before its consumers run
    ///
    /// This is optional: the first consumer that names a group creates it.
    #[command(alias = "add")]
    Create(group_position::Create),
    /// Move a consumer group's committed position to the start, the end, a time or another group's position
    ///
    /// Without a topic, the group moves in all of its topics. The command checks them all first, and asks once.
    ///
    /// With --partition, only that partition of a fixed topic moves, and it can also move to an offset.
    #[command(alias = "seek", mut_arg("all_topics", |option| option.hide(false)))]
    Reset(group_position::Reset),
    /// List each partition's or range's next uncommitted record, or move a consumer group past one of them
    ///
    /// A skip drops no other record, and works while native members run. Repeating it changes nothing. In a share
    /// group, it lists the records that have failed, and rejects one as a worker would, while the workers run.
    Skip(super::group_skip::Args),
    /// Give a share group the records of its dead letters again; no other group sees them
    ///
    /// It counts the letters, asks, and stops at the end that it counted to. A record is sent once for each of its
    /// deaths. The command fails if one is gone. It needs `consume` on the group's topics and its dead-letter topic.
    Replay(super::group_replay::Args),
    /// Remove a blocked member, so that its partitions or ranges move to the others
    ///
    /// Its uncommitted records are delivered again. It rejoins when its application next reads.
    Evict(Evict),
    /// Split the topic until it has a range for every member of the group
    Split(Change),
    /// Delete a consumer group and its committed position; its consumers must be stopped
    #[command(visible_alias = "rm", mut_arg("all_topics", |option| option.hide(false)))]
    Delete(Change),
}

/// Arguments of `group list`.
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// Topic name (default: all topics)
    topic: Option<String>,
    /// List only this group, with a row for each of its topics
    #[arg(long)]
    group: Option<String>,
    /// Print a row for each topic of each group
    #[arg(long)]
    by_topic: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of the commands that act on one group in one topic.
#[derive(Debug, clap::Args)]
pub(crate) struct GroupArgs {
    /// Topic name
    pub(super) topic: String,
    /// Consumer group name
    pub(super) group: String,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
}

/// Arguments of `group split` and `group delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct Change {
    #[command(flatten)]
    pub(super) consent: Consent,
    #[command(flatten)]
    pub(super) target: GroupTopics,
}

/// Arguments of `group evict`.
#[derive(Debug, clap::Args)]
pub(crate) struct Evict {
    #[command(flatten)]
    target: GroupArgs,
    /// Member name, as `group describe` shows it
    member: String,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List(args) => list(args).await,
        Command::Describe(args) => describe(args).await,
        Command::Create(args) => group_position::create(args).await,
        Command::Reset(args) => group_position::reset(args).await,
        Command::Skip(args) => super::group_skip::run(args).await,
        Command::Replay(args) => Box::pin(super::group_replay::run(args)).await,
        Command::Evict(args) => evict(args).await,
        Command::Split(args) => split(args).await,
        Command::Delete(args) => group_position::delete(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

/// Prints every group that can be listed, and then fails if anything is missing from the table.
async fn list(args: List) -> anyhow::Result<()> {
    let client = &args.connect.open(connect::ADMIN).await?;
    let group = args.group.as_deref().map(name_of);
    let mut rows = client.group_states(args.topic.as_deref(), group.as_deref()).await?;
    if rows.len() <= MEASURED_ROWS_MAX {
        stream::iter(&mut rows).for_each_concurrent(QUERIES_IN_FLIGHT, |row| refresh(client, row)).await;
    }
    if args.by_topic || args.topic.is_some() || args.group.is_some() {
        let summaries = Vec::from_iter(rows.iter().map(GroupSummary::from));
        if args.json { print::json(&summaries) } else { print_by_topic(summaries) }?;
    } else {
        let groups = Vec::from_iter(rows.chunk_by(|a, b| a.group == b.group).map(ConsumerGroup::new));
        if args.json { print::json(&groups) } else { print_groups(groups) }?;
    }
    if rows.iter().any(|row| row.members.is_none()) {
        return Err(failure::error(
            Reason::Unavailable,
            "some lag is unknown, because a coordinator did not answer",
        ));
    }
    Ok(())
}

/// Measures the group now. If that fails, the row keeps the last measurement.
async fn refresh(client: &Client, row: &mut GroupRow) {
    // Its coordinator has just failed to answer, and each further request would be retried for seconds.
    if row.members.is_none() {
        return;
    }
    let Ok(lag) = client.group_lag(&row.topic, &row.group).await else { return };
    let measured = client.group_progress(&row.topic, &row.group).await.ok();
    let progress = measured.or(row.progress.take()).unwrap_or_default();
    row.progress = Some(GroupProgress { lag: lag.records, lag_exact: lag.exact, ..progress });
    row.oldest_ms = lag.oldest_ms;
}

fn print_groups(groups: Vec<ConsumerGroup>) -> std::io::Result<()> {
    let columns = ["GROUP", "TOPICS", "MEMBERS", "LAG", "OLDEST UNREAD", "STATE", "TYPE"];
    let has_types = groups.iter().any(|group| is_share(group.group_type));
    let mut table = Table::new(&columns);
    for group in groups {
        let mut topics =
            Vec::from_iter(group.topics.iter().take(TOPICS_NAMED_MAX).map(|row| row.topic.clone()));
        if group.topics.len() > TOPICS_NAMED_MAX {
            topics.push(format!("+{} more", group.topics.len() - TOPICS_NAMED_MAX));
        }
        table.row(vec![
            name_cell(group.group, group.id),
            topics.join(","),
            or_dash(group.members.map(|count| count.to_string())),
            or_dash(group.lag.map(|lag| lag_cell(lag, group.lag_exact))),
            or_dash(group.oldest_age_ms.map(units::duration_cell)),
            group.state.name().to_owned(),
            type_cell(group.group_type, has_types),
        ]);
    }
    table.filled_columns(&columns).print("(no groups)")
}

fn print_by_topic(rows: Vec<GroupSummary>) -> std::io::Result<()> {
    let columns = ["GROUP", "TOPIC", "MEMBERS", "LAG", "OLDEST UNREAD", "STATE", "TYPE"];
    let has_types = rows.iter().any(|row| is_share(row.group_type));
    let mut table = Table::new(&columns);
    for row in rows {
        table.row(vec![
            name_cell(row.group, row.id),
            row.topic,
            or_dash(row.members.map(|count| count.to_string())),
            or_dash(row.lag.map(|lag| lag_cell(lag, row.lag_exact))),
            or_dash(row.oldest_age_ms.map(units::duration_cell)),
            row.progress.state.name().to_owned(),
            type_cell(row.group_type, has_types),
        ]);
    }
    table.filled_columns(&columns).print("(no groups)")
}

fn is_share(group_type: Option<GroupType>) -> bool {
    group_type.is_some_and(|group_type| group_type != GroupType::Consumer)
}

/// Only a list with a share group has this column.
fn type_cell(group_type: Option<GroupType>, has_types: bool) -> String {
    if has_types { or_dash(group_type.map(|group_type| group_type.name().to_owned())) } else { String::new() }
}

/// A name that cannot be printed or typed is listed by its id, which the other subcommands accept.
fn name_cell(name: String, id: String) -> String {
    if name_of(&id) == print::printable(&name) { name } else { id }
}

pub(super) async fn measure(
    client: &Client,
    topic: &str,
    group: &[u8],
) -> Result<(GroupInfo, GroupLag), Error> {
    Ok((client.describe_group(topic, group).await?, client.group_lag(topic, group).await?))
}

/// Scripts get a plain number, and can read `lag_exact` from the JSON.
fn lag_cell(records: u64, is_exact: bool) -> String {
    if is_exact || !std::io::stdout().is_terminal() {
        records.to_string()
    } else {
        format!("about {records}")
    }
}

pub(super) fn or_dash(cell: Option<String>) -> String {
    cell.filter(|text| !text.is_empty()).unwrap_or_else(|| "-".to_owned())
}

async fn describe(args: GroupTopics) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let name = args.name();
    let show = async |topic: &str| {
        let (info, lag) = measure(&client, topic, &name).await?;
        let group = Group::gather(&mut Remote(&client), topic, &name, &info, &lag).await;
        if args.json {
            return Ok(Some(group));
        }
        print_group(&group)?;
        print_advice(&group, args.group());
        Ok(None)
    };
    args.show_each(&client, show).await
}

/// `typed_name` is the group's name on the command line.
fn print_advice(group: &Group, typed_name: &str) {
    let topic = &group.topic;
    let unit = terms(group).range;
    for member in group.members.iter().filter(|member| member.blocked) {
        print::note(&print::printable(&format!(
            "warning: member {0} holds records and has finished none for {1}; to move its {unit}s now, run \
             `malachi group evict {topic} {2} {3}`",
            member.member,
            types::readable::millis(member.held_ms.unwrap_or(0)),
            types::text::quote(typed_name),
            types::text::quote(&member.member)
        )));
    }
    if group.idle_members > 0 && group.members.iter().all(|member| member.kafka.is_none()) {
        let command = if has_partitions(group) {
            format!("topic alter {topic} --partitions {}", group.members.len())
        } else {
            format!("group split {topic} {}", types::text::quote(typed_name))
        };
        print::note(&format_args!(
            "note: the group has more members than the topic has {unit}s, which leaves {} idle; to give each \
             a {unit}, run `malachi {command}`",
            group.idle_members
        ));
    }
}

fn has_partitions(group: &Group) -> bool {
    group.ranges.iter().any(|range| range.partition.is_some())
}

pub(super) fn terms(group: &Group) -> Terms {
    Terms::of(has_partitions(group))
}

fn print_group(group: &Group) -> anyhow::Result<()> {
    let mut table = Table::new(&["FIELD", "VALUE"]);
    let progress = &group.progress;
    let fields = [
        ("state", Some(progress.state.name().to_owned())),
        ("lag", Some(lag_cell(group.lag, group.lag_exact))),
        ("withheld_records", (progress.withheld_records > 0).then(|| progress.withheld_records.to_string())),
        ("oldest_age_ms", group.oldest_age_ms.map(|age| age.to_string())),
        ("appended_records_per_s", progress.appended_records_per_s.map(|rate| rate.to_string())),
        ("committed_records_per_s", progress.committed_records_per_s.map(|rate| rate.to_string())),
        ("catch_up_ms", progress.catch_up_ms.map(|left| left.to_string())),
        ("lost_records", (progress.lost_records > 0).then(|| progress.lost_records.to_string())),
        ("retention_headroom_ms", progress.retention_headroom_ms.map(|headroom| headroom.to_string())),
        ("headroom_cause", progress.headroom_cause.map(|cause| cause.name().to_owned())),
        ("generation", Some(group.generation.to_string())),
        ("kafka_state", group.kafka.as_ref().map(|kafka| kafka.state.clone())),
        ("kafka_protocol", group.kafka.as_ref().map(|kafka| or_dash(Some(kafka.protocol.clone())))),
        ("kafka_assignor", group.kafka.as_ref().map(|kafka| or_dash(Some(kafka.assignor.clone())))),
    ];
    fields
        .into_iter()
        .chain(group.share.iter().flat_map(group_share::fields))
        .filter_map(|(name, value)| Some(units::field(name, &value?)))
        .for_each(|(name, value)| table.row(vec![name, value]));
    table.print("")?;
    print::empty_placeholder("")?;

    let order = group.share.as_ref().and_then(|share| share.key_order.as_ref());
    if let Some(order) = order.filter(|order| !order.blocked_keys.is_empty()) {
        group_share::print_blocked_keys(&order.blocked_keys)?;
        print::empty_placeholder("")?;
    }

    print_members(&group.members, has_partitions(group))?;
    print::empty_placeholder("")?;

    if has_partitions(group) {
        return Ok(print_partitions(&group.ranges)?);
    }
    let mut table = Table::new(&["RANGE", "LAG", "OLDEST UNREAD", "RETENTION HEADROOM"]);
    for range in group.ranges.iter().filter(|range| range.lag > 0) {
        table.row(vec![
            range.range.to_string(),
            lag_cell(range.lag, range.lag_exact),
            or_dash(range.oldest_age_ms.map(units::duration_cell)),
            or_dash(range.retention_headroom_ms.map(units::duration_cell)),
        ]);
    }
    Ok(table.print("(no unread records)")?)
}

fn print_partitions(partitions: &[views::group::RangeLag]) -> std::io::Result<()> {
    let mut table =
        Table::new(&["PARTITION", "COMMITTED", "END", "LAG", "OLDEST UNREAD", "RETENTION HEADROOM"]);
    for partition in partitions {
        table.row(vec![
            partition.range.to_string(),
            or_dash(partition.committed_offset.clone()),
            or_dash(partition.end_offset.clone()),
            lag_cell(partition.lag, partition.lag_exact),
            or_dash(partition.oldest_age_ms.map(units::duration_cell)),
            or_dash(partition.retention_headroom_ms.map(units::duration_cell)),
        ]);
    }
    table.print("")
}

fn print_members(members: &[Member], is_fixed: bool) -> std::io::Result<()> {
    let [count, ids, kafka_ids] = if is_fixed {
        ["PARTITIONS", "ASSIGNMENT", "KAFKA ASSIGNMENT"]
    } else {
        ["RANGES", "RANGE IDS", "PARTITIONS"]
    };
    let columns = [
        "MEMBER",
        count,
        "LAST HEARTBEAT",
        ids,
        "USER",
        "ADDRESS",
        "NO PROGRESS FOR",
        kafka_ids,
        "CLIENT ID",
    ];
    let width = if members.iter().any(|member| member.kafka.is_some()) { columns.len() } else { 7 };
    let mut table = Table::new(&columns[..width]);
    for member in members {
        let kafka = member.kafka.as_ref();
        let ids: Vec<_> = member.assignment.iter().flatten().map(u64::to_string).collect();
        let partitions: Vec<_> = kafka.iter().flat_map(|it| &it.partitions).map(u32::to_string).collect();
        let cells = [
            member.member.clone(),
            member.ranges.to_string(),
            units::duration_cell(member.idle_ms),
            or_dash(Some(ids.join(","))),
            or_dash(member.user.clone()),
            or_dash(member.address.clone()),
            or_dash(member.held_ms.filter(|held| *held > 0).map(units::duration_cell)),
            or_dash(Some(partitions.join(","))),
            or_dash(kafka.map(|it| it.client_id.clone())),
        ];
        table.row(cells.into_iter().take(width).collect());
    }
    // In a fixed topic the two assignments are the same. Scripts count the fields, so they get both.
    if is_fixed && !members.is_empty() && std::io::stdout().is_terminal() {
        table = table.filled_columns(&Vec::from_iter(columns.into_iter().filter(|name| *name != kafka_ids)));
    }
    table.print("(no members)")
}

async fn evict(Evict { target, member }: Evict) -> anyhow::Result<()> {
    let GroupArgs { topic, group, json, connect } = target;
    connect.open(connect::ADMIN).await?.evict_member(&topic, &name_of(&group), member.as_bytes()).await?;
    if json {
        return Ok(print::json(&MemberEvicted { topic, group, member })?);
    }
    Ok(print::line(&format_args!("evicted member {member:?} from group {group:?} on topic {topic:?}"))?)
}

async fn split(Change { consent, target }: Change) -> anyhow::Result<()> {
    let mut client = target.connect.open(connect::ADMIN).await?;
    let topic = target.only_topic(&client, "a split").await?;
    target.require_clear_target(&client, consent, std::slice::from_ref(&topic)).await?;
    let group = target.group();
    // A broker of release 0.4 does not know this request.
    if let Ok(Some(_)) = client.describe_share_group(&topic, &name_of(group)).await {
        let next_step = "To split the topic anyway, see `malachi range split`.";
        let code = Code { next_step, ..Reason::WrongGroupKind.into() };
        return Err(failure::error(code, "Every member of a share group already reads the whole topic."));
    }
    let members = u32::try_from(client.describe_group(&topic, &name_of(group)).await?.members.len())?;
    if members > 1 && !consent.is_given() {
        super::range::confirm_split(consent, &topic, &client.describe_setup(&topic).await?.into())?;
    }
    let progress = super::topic::split_progress(Some(members));
    let ranges = topic_setup::split(&mut client, &topic, members, progress).await?;
    if target.json {
        let view = json!({ "topic": topic, "group": group, "members": members, "ranges": ranges });
        return Ok(target.print_json(&[view])?);
    }
    let unit = super::partitions::terms_of(&client, &topic).await.range;
    Ok(print::line(&format_args!("Topic {topic:?} has {ranges} {unit}(s) for {members} member(s)"))?)
}
