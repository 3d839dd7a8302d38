//! `malachi policy`: manages retention, replica placement and automatic splitting per topic.

use std::process::ExitCode;

use client::topic_setup::Change;
use serde_json::{Map, Value, json};
use types::selector::{self, ParseError, Selector};
use views::policy::{Policies, PolicySource, TopicPolicy};

use super::consent::Consent;
use super::topic;
use crate::connect::{self, ConnectArgs};
use crate::print::{self, Table};
use crate::units;

/// Subcommands of `policy`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show a topic's effective settings and the source of each
    Get(Get),
    /// List storage policies
    #[command(visible_alias = "ls")]
    List(List),
    /// Create or replace a policy; omitted settings are left to each topic and the cluster defaults
    Define(Box<Define>),
    /// Delete a policy that no topic is bound to
    #[command(visible_alias = "rm")]
    Delete(Delete),
    /// Apply a policy to a topic
    Bind(Bind),
    /// Remove a topic's policy, so that it uses its own settings and the cluster defaults
    Unbind(Unbind),
}

/// Arguments of `policy get`.
#[derive(Debug, clap::Args)]
pub(crate) struct Get {
    /// Topic name
    topic: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `policy list`.
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `policy define`.
#[derive(Debug, clap::Args)]
pub(crate) struct Define {
    /// Policy name
    name: String,
    /// Delete sealed segments older than this, such as 7d, like retention.ms ("off" for no age limit)
    #[arg(long, value_name = "DURATION", value_parser = age)]
    max_age: Option<Value>,
    #[arg(long, hide = true, conflicts_with = "max_age", value_parser = age_ms)]
    max_age_ms: Option<Value>,
    /// Delete a range's oldest sealed segments while it is larger than this ("off" for no size limit). It
    /// replaces a topic's retention.bytes
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_bytes: Option<Value>,
    /// Like --max-bytes, but for all ranges of a topic together, however often it splits
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_topic_bytes: Option<Value>,
    /// Delete sealed segments older than this once every consumer group has read them (requires
    /// --unread-max-age)
    #[arg(long, value_name = "DURATION", value_parser = age)]
    read_max_age: Option<Value>,
    #[arg(long, hide = true, conflicts_with = "read_max_age", value_parser = age_ms)]
    read_max_age_ms: Option<Value>,
    /// Age limit for sealed segments that a consumer group has not read yet (overrides --max-age)
    #[arg(long, value_name = "DURATION", value_parser = age)]
    unread_max_age: Option<Value>,
    #[arg(long, hide = true, conflicts_with = "unread_max_age", value_parser = age_ms)]
    unread_max_age_ms: Option<Value>,
    /// Node attribute, such as rack, to spread a segment's replicas across ("off" to disable)
    #[arg(long, value_name = "KEY", value_parser = key)]
    spread_by: Option<Value>,
    /// Replicas of each segment; existing segments gain or lose replicas to match
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    replication_factor: Option<u8>,
    /// Hard constraint: place replicas only on matching nodes, such as 'disk=ssd,zone in (a,b),!spot'
    #[arg(long, value_name = "SELECTOR", value_parser = constraint)]
    require: Option<Value>,
    /// Soft constraint: use the nodes that match the most terms first
    #[arg(long, value_name = "SELECTOR", value_parser = constraint)]
    prefer: Option<Value>,
    /// Number of values of --spread-by that each segment should span ("off" for no minimum)
    #[arg(long, value_name = "N", value_parser = count)]
    min_domains: Option<Value>,
    /// Largest difference between a segment's replica counts in any two domains
    #[arg(long, value_name = "N", value_parser = count)]
    max_skew: Option<Value>,
    /// Refuse writes while --min-domains or --max-skew cannot be met, instead of reporting a violation
    #[arg(long, value_name = "on|off", value_parser = switch)]
    strict_domains: Option<Value>,
    /// Split and merge ranges automatically based on throughput and size
    #[arg(long, value_name = "on|off", value_parser = switch)]
    auto_split: Option<Value>,
    /// Upload and back up new records, if the cluster has a location
    #[arg(long, value_name = "on|off", value_parser = switch)]
    tier: Option<Value>,
    /// Remove uploaded segments older than this from the disks, like local.retention.ms (or "off")
    #[arg(long, value_name = "DURATION", value_parser = age)]
    local_max_age: Option<Value>,
    /// Evict the uploaded segments beyond this much of a range, like local.retention.bytes (or "off")
    #[arg(long, value_name = "SIZE", value_parser = size)]
    local_max_bytes: Option<Value>,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `policy delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct Delete {
    /// Policy name
    name: String,
    /// Delete even if topics are bound to it; their backups stop, their records expire only by
    /// retention.undefined.policy.ms, and placement uses the defaults
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `policy bind`.
#[derive(Debug, clap::Args)]
pub(crate) struct Bind {
    /// Topic name
    topic: String,
    /// Policy name
    name: String,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Arguments of `policy unbind`.
#[derive(Debug, clap::Args)]
pub(crate) struct Unbind {
    /// Topic name
    topic: String,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Get(args) => get(args).await,
        Command::List(args) => list(args).await,
        Command::Define(args) => define(*args).await,
        Command::Delete(args) => delete(args).await,
        Command::Bind(args) => bind(args).await,
        Command::Unbind(args) => unbind(args).await,
    }?;
    Ok(ExitCode::SUCCESS)
}

fn number(text: &str) -> Result<Value, String> {
    if text == "off" {
        return Ok(Value::Null);
    }
    text.parse::<u64>().map(Value::from).map_err(|_| "expected a non-negative integer or \"off\"".to_owned())
}

fn age(text: &str) -> Result<Value, String> {
    if text == "off" { Ok(Value::Null) } else { units::parse_millis(text).map(Value::from) }
}

/// For the older flags, whose names give the unit of a bare number.
fn age_ms(text: &str) -> Result<Value, String> {
    number(text).or_else(|_| age(text))
}

fn size(text: &str) -> Result<Value, String> {
    number(text).or_else(|_| units::parse_size(text).map(Value::from))
}

fn count(text: &str) -> Result<Value, &'static str> {
    let is_valid = |value: &Value| value.as_u64().is_none_or(|count| (1..=16).contains(&count));
    number(text).ok().filter(is_valid).ok_or("expected an integer from 1 to 16, or \"off\"")
}

fn constraint(text: &str) -> Result<Value, ParseError> {
    text.parse::<Selector>()?;
    Ok(if text == "off" { Value::Null } else { Value::from(text) })
}

fn key(text: &str) -> Result<Value, ParseError> {
    selector::check_key(text)?;
    Ok(if text == "off" { Value::Null } else { Value::from(text) })
}

pub(super) fn switch(text: &str) -> Result<Value, String> {
    match text {
        "on" => Ok(Value::Bool(true)),
        "off" => Ok(Value::Bool(false)),
        _ => Err("expected \"on\" or \"off\"".to_owned()),
    }
}

async fn get(args: Get) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let policy = TopicPolicy::parse(&client.topic_policy(&args.topic).await?)?;
    if args.json {
        return Ok(print::json(&policy)?);
    }
    let response = serde_json::to_value(&policy)?;
    let mut table = Table::new(&["SETTING", "VALUE", "SOURCE"]);
    for (name, setting) in response["settings"].as_object().into_iter().flatten() {
        let from = source_cell(serde_json::from_value(setting["from"].clone())?, policy.policy.as_deref());
        let value = units::setting_cell(name, display_value(&setting["value"]));
        table.row(vec![print::printable(name), value, from]);
    }
    for warning in policy.warnings.iter().chain(&policy.overridden) {
        print::note(&format_args!("warning: {}", print::printable(warning)));
    }
    Ok(table.print("(no settings)")?)
}

/// Says where an effective setting comes from.
pub(super) fn source_cell(source: PolicySource, policy: Option<&str>) -> String {
    let policy = print::printable(policy.unwrap_or_default());
    match source {
        PolicySource::Topic => "topic".to_owned(),
        PolicySource::Default => "default".to_owned(),
        PolicySource::Policy => format!("policy \"{policy}\""),
        PolicySource::Undefined => format!("policy \"{policy}\" (undefined)"),
    }
}

async fn list(args: List) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let response = client.list_policies().await?;
    let response: Value = serde_json::from_slice(&response)?;
    if args.json {
        return Ok(print::json(&serde_json::from_value::<Policies>(response)?.policies)?);
    }
    let mut table = Table::new(&["POLICY", "SETTINGS"]);
    for policy in response["policies"].as_array().into_iter().flatten() {
        let settings = policy["settings"].as_object().into_iter().flatten();
        let settings: Vec<String> = settings
            .map(|(name, value)| {
                format!("{}={}", print::printable(name), units::setting_cell(name, display_value(value)))
            })
            .collect();
        print_warnings(&policy["name"], policy);
        let name = policy["name"].as_str().unwrap_or_default();
        table.row(vec![print::printable(name), settings.join(" ")]);
    }
    Ok(table.print("(no policies)")?)
}

fn print_warnings(name: &Value, policy: &Value) {
    for warning in policy["warnings"].as_array().into_iter().flatten() {
        print::note(&format_args!("warning: policy \"{}\": {}", display_value(name), display_value(warning)));
    }
}

/// Formats a setting for a table cell.
fn display_value(value: &Value) -> String {
    match value {
        Value::Null => "off".to_owned(),
        Value::String(text) => print::printable(text),
        Value::Bool(on) => if *on { "on" } else { "off" }.to_owned(),
        Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

async fn define(args: Define) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    let flags = [
        ("retention.max_age_ms", args.max_age.or(args.max_age_ms)),
        ("retention.max_bytes", args.max_bytes),
        ("retention.read_max_age_ms", args.read_max_age.or(args.read_max_age_ms)),
        ("retention.unread_max_age_ms", args.unread_max_age.or(args.unread_max_age_ms)),
        ("spread_by", args.spread_by),
        ("auto_split", args.auto_split),
        ("retention.max_topic_bytes", args.max_topic_bytes),
        ("replication_factor", args.replication_factor.map(Value::from)),
        ("placement.require", args.require),
        ("placement.prefer", args.prefer),
        ("placement.min_domains", args.min_domains),
        ("placement.max_skew", args.max_skew),
        ("placement.strict_domains", args.strict_domains),
        ("tier", args.tier),
        ("retention.local_max_age_ms", args.local_max_age),
        ("retention.local_max_bytes", args.local_max_bytes),
    ];
    let settings: Map<String, Value> =
        flags.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    let json = json!(settings).to_string();
    args.consent.obtain(&client, Change::Define(&args.name, &json)).await?;
    client.define_policy(&args.name, &json).await?;
    // The policy is defined, even if it cannot be read back.
    let listed: Value =
        serde_json::from_slice(&client.list_policies().await.unwrap_or_default()).unwrap_or_default();
    for policy in listed["policies"].as_array().into_iter().flatten().filter(|it| it["name"] == args.name) {
        print_warnings(&policy["name"], policy);
    }
    Ok(print::line(&format_args!("Policy \"{}\" defined", args.name))?)
}

async fn delete(args: Delete) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    if args.force {
        args.consent.obtain(&client, Change::Undefine(&args.name)).await?;
    }
    client.delete_policy(&args.name, args.force).await?;
    if args.force {
        print::note(&"note: a topic that is still bound to it is not backed up until you unbind it");
    }
    Ok(print::line(&format_args!("Policy \"{}\" deleted", args.name))?)
}

async fn bind(args: Bind) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    args.consent.obtain(&client, Change::Bind(&args.topic, Some(&args.name))).await?;
    client.bind_policy(&args.topic, Some(&args.name)).await?;
    topic::policy(&client, &args.topic).await;
    Ok(print::line(&format_args!("Topic \"{}\" bound to policy \"{}\"", args.topic, args.name))?)
}

async fn unbind(args: Unbind) -> anyhow::Result<()> {
    let client = args.connect.open(connect::ADMIN).await?;
    args.consent.obtain(&client, Change::Bind(&args.topic, None)).await?;
    client.bind_policy(&args.topic, None).await?;
    Ok(print::line(&format_args!(
        "Topic \"{}\" now uses its own settings and the cluster defaults",
        args.topic
    ))?)
}
