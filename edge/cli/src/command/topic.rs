//! `malachi topic`: creates, lists, describes, alters, seals and deletes topics.

use std::io::IsTerminal;
use std::process::ExitCode;

use client::topic_setup::{self, Change, Limit, SetupError, TopicSettings};
use client::{Client, Error, RangeState, Reason, TopicMeasure, TopicSummary};
use futures_util::{StreamExt, stream};
use views::config::plain_value;
use views::policy::TopicPolicy;
use views::quantity;
use views::topic::{
    ListedTopic, Range, Topic, TopicCreated, TopicKind, TopicSealed, TopicSetup, TopicWithRanges,
};

use super::config::live::inherited_retention_bytes;
use super::consent::Consent;
use super::policy::source_cell;
use super::trash;
use crate::connect::{self, ConnectArgs};
use crate::failure::{self, Code};
use crate::print::{self, Progress, Table};
use crate::source::Remote;
use crate::units;

/// Topics that `topic list` measures at a time, with a broker of release 0.5.
const QUERIES_IN_FLIGHT: usize = 16;
/// How long it asks such a broker for kinds, so that neither a vnode without a quorum nor a long list holds it up.
const KINDS_TIME: std::time::Duration = std::time::Duration::from_secs(5);

/// Subcommands of `topic`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List topics
    #[command(visible_alias = "ls")]
    List(List),
    /// Show a topic's state, kind, size and settings, and count its partitions or ranges
    #[command(alias = "info")]
    Describe(TopicArgs),
    /// List a topic's partitions as Kafka clients see them, with their offsets, leaders and replicas
    Partitions(TopicArgs),
    /// Create a topic
    ///
    /// With --partitions, the topic is fixed: it has Kafka's partitions and offsets, and suits any producer.
    /// Otherwise it is elastic: its ranges split and merge with the load, which suits only Malachi's own producers.
    ///
    /// By default, a topic starts with one range, and has the cluster's
    /// retention and replication factor. That needs the `produce` or `create` grant, and setting any of these needs
    /// `manage`. The partition count of a fixed topic does not, up to 1,024.
    #[command(alias = "add")]
    Create(Create),
    /// Change a topic's ranges, partitions, kind, pin, retention or other settings
    ///
    /// Settings that you omit stay as they are. If the change lets retention or compaction delete existing records, the
    /// command shows how many and asks first. It also asks before it adds partitions or first splits the topic, which cannot be
    /// undone. A setting that a bound policy would override is refused.
    #[command(aliases = ["edit", "update"])]
    Alter(Alter),
    /// Make a topic permanently read-only
    Seal(Seal),
    /// Move a topic to the trash, with its records and its consumer groups' positions
    ///
    /// `topic undelete` brings it back, by default for 24 h. A node that runs short of space purges it earlier.
    #[command(visible_alias = "rm")]
    Delete(trash::Delete),
    /// Delete a key from a compacted topic, with a tombstone in each partition that stores it
    ///
    /// This reads all of a fixed topic, because a key need not be in the partition that it hashes to.
    DeleteKey(super::delete_key::Args),
    /// List the deleted topics that can be undeleted
    Trash(trash::List),
    /// Take a topic out of the trash
    Undelete(trash::Undelete),
    /// Permanently remove a deleted topic from the trash
    Purge(trash::Purge),
    /// Give up records that cannot be read any more, so that readers and compaction go on without them
    ///
    /// Lists the topic's gaps, at which Kafka consumers stop, and accepts them all. A loss that is found later stops
    /// them again. First try to restore a replica or the object, or to start the nodes that are down.
    AcceptLoss(super::accept_loss::Args),
}

/// Arguments of `topic list`.
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// List only topics whose names start with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of the commands that act on one topic.
#[derive(Debug, clap::Args)]
pub(crate) struct TopicArgs {
    /// Topic name
    pub(super) topic: String,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
}

/// Arguments of `topic create`.
#[derive(Debug, clap::Args)]
pub(crate) struct Create {
    /// Topic name: 1 to 249 characters from `A-Z a-z 0-9 . _ -`
    topic: String,
    #[command(flatten)]
    settings: SettingArgs,
    /// Size of the key hash space in bits, which limits how often a range can split (1 to 32; 0 means 16)
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=32))]
    keyspace_bits: u8,
    /// Succeed if the topic already exists, and leave it as it is
    #[arg(long)]
    if_not_exists: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `topic alter`.
#[derive(Debug, clap::Args)]
pub(crate) struct Alter {
    #[command(flatten)]
    settings: SettingArgs,
    /// Stop splits and merges, for readers that store their own offsets or commit them in Kafka transactions
    #[arg(long, conflicts_with = "unpin")]
    pin: bool,
    /// Let the ranges split and merge again, also by themselves after a Kafka consumer has read them without a group
    #[arg(long)]
    unpin: bool,
    /// Make a topic elastic again that a Kafka write made fixed, unless it has grown or holds a transaction
    #[arg(long, conflicts_with = "partitions")]
    elastic: bool,
    /// Let the cluster place manually assigned partitions again. The topic keeps the factor of its widest partition
    #[arg(long)]
    auto_assign: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    target: TopicArgs,
}

/// Arguments of `topic seal`.
#[derive(Debug, clap::Args)]
pub(crate) struct Seal {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    target: TopicArgs,
}

#[derive(Debug, clap::Args)]
struct SettingArgs {
    /// Number of partitions of a fixed topic, which Kafka producers can write to (1 to 16384)
    #[arg(long, short, value_name = "N", conflicts_with = "ranges")]
    partitions: Option<u32>,
    /// Number of ranges of an elastic topic, which split under load (1 to 16384). A power of two makes them equally wide
    #[arg(long, value_name = "N")]
    ranges: Option<u32>,
    /// Delete records older than this, such as 7d ("off" for no limit, "default" for the cluster's)
    #[arg(long, alias = "max-age", value_name = "DURATION", value_parser = parse_age, allow_negative_numbers = true)]
    retention: Option<Limit>,
    /// Delete the oldest records while the whole topic is larger than this, such as 10GB (or "off", "default")
    #[arg(long, alias = "retention-bytes", value_name = "SIZE", value_parser = parse_size, allow_negative_numbers = true)]
    retention_size: Option<Limit>,
    /// Replicas of each segment (1 to 16, or "default")
    #[arg(long, short, alias = "replication-factor", value_name = "N", value_parser = parse_replicas)]
    replicas: Option<Limit>,
    /// Keep only the last record of each key. Records then expire only if this command also gives a retention
    /// limit. --compact=false returns to plain retention
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    compact: Option<bool>,
    /// Upload and back up new records, if the cluster has a location
    #[arg(long, value_name = "on|off", value_parser = super::policy::switch)]
    tier: Option<serde_json::Value>,
    /// Remove uploaded segments older than this from the disks, such as 6h (or "off", "default")
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    local_max_age: Option<Limit>,
    /// Evict the uploaded segments beyond this much of each range (or "off", "default")
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    local_max_bytes: Option<Limit>,
    /// A setting by Kafka's name, such as retention.ms=3600000 ("default" removes it). Repeatable
    #[arg(long, alias = "set", value_name = "NAME=VALUE", value_parser = parse_named)]
    config: Vec<(String, Option<String>)>,
}

impl From<SettingArgs> for TopicSettings {
    fn from(args: SettingArgs) -> Self {
        let SettingArgs { ranges, retention, retention_size, replicas, compact, config, .. } = args;
        let default_replicas = replicas == Some(Limit::Default);
        let replicas = if let Some(Limit::Max(count)) = replicas {
            Some(count.try_into().unwrap_or(u8::MAX))
        } else {
            None
        };
        Self {
            ranges,
            partitions: args.partitions,
            retention_ms: retention,
            retention_bytes: retention_size,
            replicas,
            default_replicas,
            compact,
            named: config,
            tier: args.tier.and_then(|it| it.as_bool()),
            local_max_age_ms: args.local_max_age,
            local_max_bytes: args.local_max_bytes,
            ..Self::default()
        }
    }
}

fn parse_named(text: &str) -> Result<(String, Option<String>), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    let name = name.trim();
    let value = value.trim();
    let plain = types::settings::definition(name).map(|definition| plain_value(definition, value));
    Ok((name.to_owned(), (value != "default").then(|| plain.unwrap_or_else(|| value.to_owned()))))
}

fn parse_replicas(text: &str) -> Result<Limit, &'static str> {
    Limit::parse(text, |text| text.parse().ok())
        .filter(|it| *it != Limit::Off)
        .ok_or("expected a number or default")
}

pub(super) fn parse_age(text: &str) -> Result<Limit, &'static str> {
    Limit::parse(text, quantity::explicit_millis)
        .ok_or("expected a duration with a unit such as 7d, off or default; for a size, use --retention-size")
}

pub(super) fn parse_size(text: &str) -> Result<Limit, &'static str> {
    Limit::parse(text, quantity::bytes).ok_or("expected a size such as 10GB, off or default")
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List(args) => list(args).await,
        Command::Describe(args) => describe(args).await,
        Command::Partitions(args) => super::partitions::list(args).await,
        Command::Create(args) => create(args).await,
        Command::Alter(args) => alter(args).await,
        Command::Seal(args) => seal(args).await,
        Command::Delete(args) => trash::delete(args).await,
        Command::DeleteKey(args) => super::delete_key::run(args).await,
        Command::Trash(args) => trash::list(args).await,
        Command::Undelete(args) => trash::undelete(args).await,
        Command::Purge(args) => trash::purge(args).await,
        Command::AcceptLoss(args) => super::accept_loss::run(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

async fn list(args: List) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let topics: Vec<ListedTopic> = match client.measure_topics(&args.prefix).await {
        Ok(topics) => topics.iter().map(listed).collect(),
        // A broker of release 0.5 must be asked about each topic.
        Err(error) if error.reason() == Some(Reason::UnknownApiKey) => {
            with_kinds(&client, measure(&client, &client.topics(&args.prefix).await?).await).await
        }
        Err(error) => return Err(error.into()),
    };
    if args.json {
        return Ok(print::json(&topics)?);
    }
    let mut columns = vec!["TOPIC", "STATE", count_heading(&topics), "SEGMENTS", "SIZE", "GROUPS", "KIND"];
    if topics.iter().any(|row| row.topic.remote_bytes.is_some()) {
        columns.extend(["LOCAL", "REMOTE", "BACKUP AGE"]);
    }
    // These come last, so that the columns that scripts read keep their places.
    let width_before_health = columns.len();
    if topics.iter().any(|row| row.health.is_some()) {
        columns.extend(["REPLICAS", "HEALTH"]);
    }
    let mut table = Table::new(&columns);
    for ListedTopic { topic, kind, health } in &topics {
        let mut row = vec![
            topic.topic.clone(),
            topic.state.name().to_owned(),
            topic.active_ranges.to_string(),
            topic.segments.to_string(),
            units::size_cell(topic.bytes),
            topic.groups.to_string(),
            kind.map_or("-", |kind| kind.name()).to_owned(),
        ];
        row.extend([topic.local_bytes, topic.remote_bytes].into_iter().flatten().map(units::size_cell));
        row.extend(topic.backup_age_ms.map(units::duration_cell));
        row.resize(width_before_health, "-".to_owned());
        if let Some(health) = health {
            row.extend([health.replication_factor.to_string(), health.status.name().to_owned()]);
        }
        row.resize(columns.len(), "-".to_owned());
        table.row(row);
    }
    Ok(table.print("(no topics)")?)
}

/// Names what the topics consist of.
fn count_heading(topics: &[ListedTopic]) -> &'static str {
    match topics.iter().filter(|row| row.kind == Some(TopicKind::Fixed)).count() {
        0 => "ACTIVE RANGES",
        fixed if fixed == topics.len() => "PARTITIONS",
        _ => "PARTITIONS/RANGES",
    }
}

fn listed(measured: &TopicMeasure) -> ListedTopic {
    let mut topic = Topic::from(&measured.summary);
    topic.bytes = topic.bytes.saturating_add(measured.active_bytes);
    topic.set_tiers(measured.remote);
    ListedTopic { topic, kind: measured.kind.map(Into::into), health: measured.health.map(Into::into) }
}

async fn with_kinds(client: &Client, topics: Vec<Topic>) -> Vec<ListedTopic> {
    let mut rows: Vec<_> =
        topics.into_iter().map(|topic| ListedTopic { topic, kind: None, health: None }).collect();
    let queries = stream::iter(&mut rows).for_each_concurrent(QUERIES_IN_FLIGHT, |row| async move {
        if let Ok(setup) = client.describe_setup(&row.topic.topic).await {
            row.kind = Some(setup.kind.into());
            row.topic.set_tiers(setup.extras.remote);
        }
    });
    if tokio::time::timeout(KINDS_TIME, queries).await.is_err() {
        print::note(&"note: some kinds were not reported in time; give a prefix to list fewer topics");
    }
    rows
}

/// Adds the active segments to the size of each topic.
async fn measure(client: &Client, topics: &[TopicSummary]) -> Vec<Topic> {
    let _progress = Progress::of("measuring sizes");
    let gather = |topic| async move { Topic::gather(&mut Remote(client), topic).await };
    stream::iter(topics).map(gather).buffered(QUERIES_IN_FLIGHT).collect().await
}

async fn describe(args: TopicArgs) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let (topic, ranges) = client.topic(&args.topic).await?;
    let ranges = Range::gather(&mut Remote(&client), &args.topic, &ranges).await;
    let mut topic = measure(&client, &[topic]).await.remove(0);
    let policy = policy(&client, &args.topic).await;
    let setup = client.describe_setup(&args.topic).await?;
    topic.set_tiers(setup.extras.remote);
    let setup = TopicSetup::from(setup);
    // The count of a range includes the records that compaction has removed.
    let counted = if setup.is_compacted() { "offsets" } else { "records" };
    // A user who may not read the policy would only be denied again.
    let inherited_bytes =
        if policy.is_some() { inherited_retention_bytes(&client, &args.topic).await } else { None };
    if args.json {
        let mut view = serde_json::to_value(TopicWithRanges { topic, setup, range_list: ranges })?;
        view["policy"] = serde_json::to_value(policy)?;
        if let Some(bytes) = inherited_bytes {
            view["default_retention_bytes"] = bytes.into();
        }
        return Ok(print::json(&view)?);
    }
    let mut table = Table::new(&["FIELD", "VALUE"]);
    let mut field = |name: &str, value: String| table.row(vec![name.to_owned(), value]);
    field("topic", topic.topic.clone());
    field("state", topic.state.name().to_owned());
    let TopicSetup { kind, partitions, pin, fixed_by, importing_from, .. } = &setup;
    if let Some(source) = importing_from {
        field("importing_from", source.clone());
    }
    if let Some(mirror) = &setup.mirror {
        field("mirror_age", super::import::age_cell(mirror.age_ms));
        field("mirror_records_age", super::import::age_cell(mirror.records_age_ms));
        if let (Some(cause), Some(detail)) = (&mirror.stopped, &mirror.stop_detail) {
            field("mirror_stopped", format!("{cause}: {detail}"));
        }
    }
    field("kind", kind.name().to_owned());
    field("partitions", partitions.to_string());
    if let Some(pin) = pin {
        field("pinned_by", pin.user.clone());
    }
    if setup.splits_held {
        let remedy = format!("`malachi topic alter {} --unpin` lifts that", topic.topic);
        field("splits_held", format!("a Kafka consumer has read the topic without a group; {remedy}"));
    }
    if let Some(by) = fixed_by {
        field("fixed_by", by.user.clone());
    }
    if *kind == TopicKind::Elastic {
        field("keyspace_bits", topic.keyspace_bits.to_string());
        field("active_ranges", topic.active_ranges.to_string());
        field("inactive_ranges", topic.ranges.saturating_sub(topic.active_ranges).to_string());
    }
    field("segments", topic.segments.to_string());
    field(counted, ranges.iter().map(|range| range.records).sum::<u64>().to_string());
    field("size", units::size_cell(topic.bytes));
    if let Some((local, remote)) = topic.local_bytes.zip(topic.remote_bytes) {
        field("local_size", units::size_cell(local));
        field("remote_size", units::size_cell(remote));
        field("backup_age", topic.backup_age_ms.map_or_else(|| "-".to_owned(), units::duration_cell));
    }
    field("groups", topic.groups.to_string());
    if let Some(TopicPolicy { policy, settings, .. }) = policy {
        let off = || "off".to_owned();
        // This limit replaces the general one.
        let age = Some(&settings.unread_max_age_ms).filter(|unread| unread.value.is_some());
        let age = age.unwrap_or(&settings.max_age_ms);
        field("retention", age.value.map_or_else(off, units::duration_cell));
        field("retention_size", settings.max_topic_bytes.value.map_or_else(off, units::size_cell));
        field("replicas", settings.replication_factor.value.unwrap_or(1).to_string());
        if topic.remote_bytes.is_some() {
            field("tier", if settings.tier.value == Some(true) { "on".to_owned() } else { off() });
            field("local_max_age", settings.local_max_age_ms.value.map_or_else(off, units::duration_cell));
            field("local_max_bytes", settings.local_max_bytes.value.map_or_else(off, units::size_cell));
        }
        field("retention_from", source_cell(age.from, policy.as_deref()));
        field("retention_size_from", source_cell(settings.max_topic_bytes.from, policy.as_deref()));
        field("replicas_from", source_cell(settings.replication_factor.from, policy.as_deref()));
        field("policy", policy.unwrap_or_else(|| "-".to_owned()));
    }
    if let Some(bytes) = inherited_bytes {
        field(types::settings::RETENTION_BYTES, format!("{} (default)", units::size_cell(bytes)));
    }
    for (name, value) in setup.settings {
        let mark = if setup.settings_without_effect.contains(&name) { " (no effect)" } else { "" };
        field(&name, units::setting_cell(&name, value) + mark);
    }
    Ok(table.print("")?)
}

/// Reads the topic's settings and prints their warnings. `None` if this user cannot read them.
pub(super) async fn policy(client: &Client, topic: &str) -> Option<TopicPolicy> {
    let policy = TopicPolicy::parse(&client.topic_policy(topic).await.ok()?).ok()?;
    for warning in policy.warnings.iter().chain(&policy.overridden) {
        print::note(&format_args!("warning: {}", print::printable(warning)));
    }
    Some(policy)
}

/// Prints a warning for each of the topic's settings that has no effect.
async fn warn_of_ignored(client: &Client, topic: &str) {
    // The change has succeeded, even if the settings cannot be read back.
    let Ok(setup) = client.describe_setup(topic).await else { return };
    for text in TopicSetup::from(setup).ignored {
        print::note(&format_args!("warning: {}", print::printable(&text)));
    }
}

/// Prints a note if the active ranges get different shares of the keys.
async fn note_uneven_ranges(client: &Client, topic: &str) {
    // The change has succeeded, even if the ranges cannot be read back.
    let Ok((_, ranges)) = client.topic(topic).await else { return };
    let active = ranges.iter().filter(|range| range.state == RangeState::Active);
    let widths: Vec<_> = active.map(|range| range.key_end.saturating_sub(range.key_start).max(1)).collect();
    if let (Some(min), Some(max)) = (widths.iter().min(), widths.iter().max())
        && min < max
    {
        print::note(&format_args!(
            "note: the ranges differ in width: {} of {} will get {} times as many keys as the narrowest, so load \
             may be uneven; {} ranges would be equal, as are any number of --partitions",
            widths.iter().filter(|width| *width == max).count(),
            widths.len(),
            max / min,
            widths.iter().sum::<u64>() / min,
        ));
    }
}

/// A callback that draws the progress toward `target` ranges.
pub(super) fn split_progress(target: Option<u32>) -> impl FnMut(u32) {
    let mut progress = Progress::start(true);
    move |count| {
        progress.set(count.into(), target.unwrap_or(count).into());
        progress.show_status(&format_args!("{count} ranges"));
    }
}

/// Runs `setup`. If it stops halfway, even by Ctrl-C, the error says how to finish.
async fn set_up<T>(
    topic: &str,
    setup: impl Future<Output = Result<T, SetupError<Error>>>,
) -> anyhow::Result<T> {
    let advice = format!("`malachi topic alter {topic}` with the same options finishes it");
    tokio::select! {
        result = setup => result.map_err(|error| match error {
            SetupError::Invalid(problem) => failure::usage(problem),
            SetupError::Failed(error) => error.into(),
            SetupError::Incomplete(error) => {
                anyhow::Error::from(error).context(format!("the topic is only partly set up ({advice})"))
            }
        }),
        Ok(()) = tokio::signal::ctrl_c() => {
            let code = Code { next_step: "See `malachi topic describe TOPIC`.", ..Code::CANCELLED };
            Err(failure::error(code, format!("the topic may be partly set up; {advice}")))
        }
    }
}

async fn create(args: Create) -> anyhow::Result<()> {
    let settings = TopicSettings::from(args.settings);
    let has_settings = settings != TopicSettings::default();
    let mut client = args.connect.open(if has_settings { connect::ADMIN } else { connect::PRODUCER }).await?;
    let setup = topic_setup::create(&mut client, &args.topic, args.keyspace_bits, settings.clone());
    let exists =
        |error: &anyhow::Error| matches!(error.downcast_ref(), Some(Error::Refused(Reason::AlreadyExists)));
    let created = match set_up(&args.topic, Box::pin(setup)).await {
        Ok(()) => true,
        Err(error) if args.if_not_exists && exists(&error) => false,
        Err(error) => return Err(error),
    };
    if has_settings && !created {
        print::note(&"note: the existing topic keeps its settings; `malachi topic alter` changes them");
    } else if settings.replicas.is_some() {
        policy(&client, &args.topic).await;
    }
    if created && has_settings {
        warn_of_ignored(&client, &args.topic).await;
    }
    if created && settings.ranges.is_some() {
        note_uneven_ranges(&client, &args.topic).await;
    }
    let has_default_kind = created && settings.partitions.is_none() && settings.ranges.is_none();
    let note = has_default_kind.then(|| TopicCreated::explain_default("--partitions"));
    if args.json {
        print::json(&TopicCreated { topic: args.topic, created, note })?;
    } else if created {
        print::line(&format_args!("Topic \"{}\" created", args.topic))?;
        if let Some(note) = note.filter(|_| std::io::stderr().is_terminal()) {
            print::note(&note);
        }
    } else {
        print::line(&format_args!("Topic \"{}\" already exists", args.topic))?;
    }
    Ok(())
}

async fn alter(
    Alter { settings, pin, unpin, elastic, auto_assign, consent, target }: Alter,
) -> anyhow::Result<()> {
    let settings =
        TopicSettings { pinned: (pin || unpin).then_some(pin), elastic, auto_assign, ..settings.into() };
    let topic = &target.topic;
    anyhow::ensure!(
        settings != TopicSettings::default(),
        failure::usage(
            "give --partitions, --ranges, --retention, --retention-size, --replicas, --config or another option from --help"
        )
    );
    let mut client = target.connect.open(connect::ADMIN).await?;
    consent.obtain(&client, Change::Alter(topic, &settings)).await?;
    confirm_layout(&client, consent, topic, &settings).await?;
    let progress = split_progress(settings.ranges);
    let setup = topic_setup::alter(&mut client, topic, settings.clone(), progress);
    set_up(topic, Box::pin(setup)).await?;
    if settings.ranges.is_some() {
        note_uneven_ranges(&client, topic).await;
    }
    if settings.partitions.is_some() {
        print::note(&"note: added partitions take over keys, but not their earlier records or their order");
        print::note(&"note: Kafka consumers with auto.offset.reset=latest may skip their first records");
    }
    policy(&client, topic).await;
    let summary = client.describe_topic(topic, 0, 1).await?.summary;
    print_result(&target, "altered", &Topic::gather(&mut Remote(&client), &summary).await)
}

/// Asks if the change adds partitions, or splits the topic for the first time.
async fn confirm_layout(
    client: &Client,
    consent: Consent,
    topic: &str,
    settings: &TopicSettings,
) -> anyhow::Result<()> {
    let may_split = settings.ranges.is_some_and(|count| count > 1);
    if consent.is_given() || (settings.partitions.is_none() && !may_split) {
        return Ok(());
    }
    let mut setup = TopicSetup::from(client.describe_setup(topic).await?);
    if settings.elastic {
        setup.kind = TopicKind::Elastic;
    }
    match settings.partitions {
        Some(total) if total > setup.partitions => consent.confirm_permanent(&format!(
            "\"{topic}\" will grow from {} to {total} partitions. Keys will move to other partitions, and lose their \
             order with their earlier records. Kafka consumers with auto.offset.reset=latest may skip the first records \
             of the new partitions.",
            setup.partitions
        )),
        Some(_) => Ok(()),
        None => super::range::confirm_split(consent, topic, &setup),
    }
}

async fn seal(Seal { consent, target }: Seal) -> anyhow::Result<()> {
    let client = target.connect.open(connect::ADMIN).await?;
    let topic = &target.topic;
    if !consent.is_given() {
        // Report a misspelt name before asking.
        client.describe_topic(topic, 0, 1).await?;
        consent.confirm_permanent(&format!("\"{topic}\" will never accept a record again."))?;
    }
    client.seal_topic(topic).await?;
    print_result(&target, "sealed", &TopicSealed { topic: topic.clone(), sealed: true })
}

pub(super) fn print_result(
    args: &TopicArgs,
    action: &str,
    view: &impl serde::Serialize,
) -> anyhow::Result<()> {
    if args.json {
        return Ok(print::json(view)?);
    }
    Ok(print::line(&format_args!("Topic \"{}\" {action}", args.topic))?)
}
